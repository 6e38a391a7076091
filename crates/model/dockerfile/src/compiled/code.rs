//! Reads the code and the configuration of a program, and finds the values in them.
//!
//! The code is not parsed. So a rule that uses it must do no harm if it is wrong, or must tell the user what it did.

use crate::source::{Source, lines};
use std::collections::VecDeque;

/// The directories that are listed.
const DIRECTORIES_MAX: usize = 400;
/// The files of code that are read.
const FILES_MAX: usize = 600;
/// The bytes of code after which no further file is read.
const CODE_BYTES_MAX: usize = 8 << 20;
/// A longer text is no path, address or name.
const VALUE_BYTES_MAX: usize = 200;
/// The number of lines after the name of a variable in which its default is expected.
const DEFAULT_LINES_MAX: usize = 2;

const SKIPPED_DIRECTORIES: &str =
    "vendor target node_modules venv tmp test tests testdata examples example benches docs";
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

pub(crate) struct File {
    pub path: String,
    pub text: String,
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
        let mut code = Self { paths: walk(source), ..Self::default() };

        let mut bytes = 0;
        for path in &code.paths {
            if code.files.len() >= FILES_MAX || bytes > CODE_BYTES_MAX {
                break;
            }
            let Some(stem) = path.strip_suffix(ending) else { continue };
            if stem.ends_with("_test") || stem.ends_with("tests") {
                continue;
            }

            // A file that is too large to read is generated, and has no settings.
            let text = source.text(path).unwrap_or_default();
            bytes += text.len();
            code.values.extend(string_literals(path, &text));
            code.files.push(File { path: path.clone(), text });
        }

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

/// Lists the project level by level. A name with a dot is taken for a file, so that no image is read to find that out.
fn walk(source: &Source<'_>) -> Vec<String> {
    let mut paths = Vec::new();
    let mut prefixes = VecDeque::from([String::new()]);
    for _ in 0..DIRECTORIES_MAX {
        let Some(prefix) = prefixes.pop_front() else { break };
        for name in source.list(&prefix) {
            let is_skipped = SKIPPED_DIRECTORIES.split(' ').any(|skipped| skipped == name);
            if !is_skipped && !name.contains('.') {
                prefixes.push_back(format!("{prefix}{name}/"));
            }
            paths.push(format!("{prefix}{name}"));
        }
    }
    paths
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

fn is_variable_name(text: &str) -> bool {
    text.starts_with(|char: char| char.is_ascii_uppercase())
        && text.chars().all(|char| char.is_ascii_uppercase() || char.is_ascii_digit() || char == '_')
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
