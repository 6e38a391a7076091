//! Reads the code and the configuration of a program, and finds the values in them.
//!
//! The code is not parsed. So a rule that uses it must do no harm if it is wrong, or must tell the user what it did.

pub(crate) use crate::code_files::File;
use crate::{
    code_files,
    source::{Source, lines},
    syntax::is_variable_name,
};

/// A longer text is no path, address or name.
const VALUE_BYTES_MAX: usize = 200;
/// The number of lines after the name of a variable in which its default is expected.
const DEFAULT_LINES_MAX: usize = 2;

const CONFIG_FILES: &str = "config.yaml config.yml config.toml config/config.yaml config/config.yml \
                            config/config.toml configs/config.yaml configs/config.yml";

/// The code of a project, without its tests. The files nearest to the root come first.
#[derive(Default)]
pub(crate) struct Code {
    pub files: Vec<File>,
    /// The paths of all entries that were seen, whatever their kind.
    pub paths: Vec<String>,
    pub values: Vec<Value>,
}

/// A string in the code, or a value in a file of configuration.
pub(crate) struct Value {
    pub text: String,
    /// The file that has it.
    pub path: String,
    /// The setting of which it is the default, in the form `HTTP_PORT`. It is empty if there is none.
    pub key: String,
    /// The variable that overrides it.
    pub variable: Option<String>,
}

impl Code {
    /// Reads the files whose names end with `ending`.
    pub fn read(source: &Source<'_>, ending: &str) -> Self {
        let paths = code_files::walk(source, "");
        let files = code_files::read(source, &paths, ending);
        let values = files.iter().flat_map(|file| string_literals(&file.path, &file.text)).collect();
        let mut code = Self { files, paths, values };

        if let Some(path) = source.existing_paths(CONFIG_FILES).first() {
            let mut values = config_values(path, &source.text(path).unwrap_or_default());
            for value in &mut values {
                value.variable = code.viper_variable(&value.key);
            }
            code.values.extend(values);
        }
        code
    }

    pub fn has_literal(&self, text: &str) -> bool {
        self.values.iter().any(|value| value.text == text)
    }

    /// Whether a line of code has this text, if the spaces after its commas are ignored.
    pub fn has_call(&self, call: &str) -> bool {
        let spaced = call.replace(',', ", ");
        let mut files =
            self.files.iter().filter(|file| file.text.contains(call) || file.text.contains(&spaced));
        files.any(|file| lines(&file.text).any(|line| line.contains(call) || line.contains(&spaced)))
    }

    /// The variable with which Viper, the usual library of Go, overrides a key of the configuration.
    fn viper_variable(&self, key: &str) -> Option<String> {
        let setup = &self.files.iter().find(|file| file.text.contains(".AutomaticEnv()"))?.text;
        if key.contains('_') && !setup.contains(".SetEnvKeyReplacer(") {
            return None;
        }

        let Some((_, rest)) = setup.split_once(".SetEnvPrefix(") else { return Some(key.to_owned()) };
        let prefix = rest.strip_prefix('"')?.split('"').next()?;
        let variable = format!("{}_{key}", prefix.to_ascii_uppercase());
        if is_variable_name(&variable) { Some(variable) } else { None }
    }
}

/// The strings in double quotes. One that closely follows the name of a variable is taken for its default.
fn string_literals(path: &str, code: &str) -> Vec<Value> {
    let mut values = Vec::new();
    let mut last_name = "";
    let mut last_name_line = 0;
    for (number, line) in lines(code).enumerate() {
        for text in line.split('"').skip(1).step_by(2) {
            if text.is_empty() || text.len() > VALUE_BYTES_MAX {
                continue;
            }

            let mut value =
                Value { text: text.into(), path: path.into(), key: String::new(), variable: None };
            if is_variable_name(text) {
                last_name = text;
                last_name_line = number;
            } else if !last_name.is_empty() && number <= last_name_line + DEFAULT_LINES_MAX {
                value.key = last_name.to_owned();
                value.variable = Some(last_name.to_owned());
            }
            values.push(value);
        }
    }
    values
}

/// The plain values in the first two levels of a file of YAML or TOML.
fn config_values(path: &str, config: &str) -> Vec<Value> {
    let is_toml = path.ends_with(".toml");
    let mut values = Vec::new();
    let mut section = "";
    let mut section_indent = None;
    for line in config.lines() {
        let trimmed = line.trim();
        if is_toml && trimmed.starts_with('[') {
            section = trimmed.trim_matches(['[', ']']);
        }
        let Some((name, text)) = trimmed.split_once(if is_toml { '=' } else { ':' }) else { continue };
        if trimmed.starts_with('#') {
            continue;
        }
        let text = text.split(" #").next().unwrap_or_default().trim().trim_matches(['"', '\'']);

        // In YAML, a line without indentation begins a section, whose first line shows the indentation of its keys.
        let indent = line.len() - line.trim_start().len();
        if !is_toml && indent == 0 {
            section = if text.is_empty() { name } else { "" };
            section_indent = None;
        } else if !is_toml && *section_indent.get_or_insert(indent) != indent {
            continue;
        }

        let key = format!("{section}_{}", name.trim()).trim_start_matches('_').to_ascii_uppercase();
        if is_variable_name(&key) && !text.is_empty() && text.len() <= VALUE_BYTES_MAX {
            values.push(Value { text: text.into(), path: path.into(), key, variable: None });
        }
    }
    values
}

impl Value {
    /// Whether it is the default of one of these settings of the app itself, such as `PORT` for `HTTP_PORT`. The port
    /// of a database is not. The names are separated by spaces.
    pub fn is_setting(&self, names: &str) -> bool {
        let own_sections = ["APP_", "HTTP_", "SERVER_", "WEB_", "LISTEN_", "BIND_"];
        let mut key = self.key.as_str();
        for section in own_sections {
            key = key.strip_prefix(section).unwrap_or(key);
        }
        names.split(' ').any(|name| name == key)
    }
}
