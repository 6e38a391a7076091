//! Interpolation, files of variables, and the variables that Coolify makes up.

use crate::{
    LoadError, Purpose, Translator, name_of,
    passwords::{MARK, can_be_password, has_literal, has_word, reference},
    yaml::{self, At, ENTRIES_MAX, Node, Value, ValueProblem},
};
use holdfast_types::{
    env_file::{self, Problem, Quoting, Scope, Statement, is_name_char},
    passwords::{is_distinct, is_public_name},
};
use std::collections::{BTreeMap, BTreeSet};

/// The keys whose values reach the programs of a service.
const PROGRAM_KEYS: &str = "environment command entrypoint test args content x-holdfast";

/// What interpolation takes values from, besides the shell.
#[derive(Default)]
pub(crate) struct Variables {
    /// From `.env` and its like.
    pub from_files: BTreeMap<String, Node>,
    /// In Coolify, a value that a template gives a variable in one place counts everywhere.
    from_template: BTreeMap<String, String>,
    is_template: bool,
    /// The value of `COMPOSE_PROJECT_NAME` if nothing sets that variable.
    pub project_name: Option<String>,
    /// The names that the shell had a value for.
    pub names_from_shell: BTreeSet<String>,
}

impl Variables {
    /// Whether a variable of the project's files has this value.
    pub fn has_value(&self, value: &str) -> bool {
        self.from_files.values().any(|node| node.text() == Some(value))
    }
}

/// Where a value goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    /// Into the description of a service, as its image or its ports do.
    Structure,
    /// To a program.
    Program,
    /// Into another value of a file of variables.
    Variable,
}

/// The variables as one text sees them.
struct TextScope<'t, 'a> {
    translator: &'t mut Translator<'a>,
    usage: Use,
    has_private_text: bool,
}

impl Scope for TextScope<'_, '_> {
    fn value(&mut self, name: &str) -> Result<Option<String>, String> {
        let translator = &mut *self.translator;
        let value = match self.usage {
            Use::Program => translator.variable_for_program(name),
            Use::Structure | Use::Variable => translator.variable(name),
        };

        let project_name =
            translator.variables.project_name.as_ref().filter(|_| name == "COMPOSE_PROJECT_NAME");
        Ok(value.map_err(|error| error.to_string())?.or_else(|| project_name.cloned()))
    }

    fn implied_value(&mut self, name: &str) -> Option<String> {
        let from_template = self.translator.variables.from_template.get(name).cloned();
        from_template.or_else(|| self.translator.preview.lacks(name).then(String::new))
    }

    fn note_default(&mut self, name: &str, default: &str) {
        let variables = &mut self.translator.variables;
        if variables.is_template {
            variables.from_template.entry(name.to_owned()).or_insert_with(|| default.to_owned());
        }
    }

    fn inserted(&mut self, name: &str, result: String) -> Result<String, String> {
        let translator = &mut *self.translator;
        translator.charge_bytes(result.len()).map_err(|error| error.to_string())?;

        // The values of a preview's files stay whole until it is decided which of them the preview gets.
        if self.usage == Use::Variable && translator.is_preview() {
            return Ok(result);
        }
        let is_private = translator.is_private(name);
        let text = translator.hide_value(name, result, is_private && self.usage == Use::Program);
        self.has_private_text |= is_private && has_literal(&text);
        Ok(text)
    }
}

impl Translator<'_> {
    /// Interpolates all values of a file.
    pub(crate) fn interpolate_file(&mut self, root: &mut Node, text: &str) {
        // A first pass over a copy finds the values that a template gives its variables.
        if is_coolify_template(text) {
            self.variables.is_template = true;
            let mut copy = root.clone();
            self.interpolate_node(&mut copy, "", Use::Structure);

            let lists =
                copy.entries_of("services").iter().flat_map(|(_, service)| service.items_of("environment"));
            for (name, value) in lists.filter_map(|item| item.text()?.split_once('=')) {
                self.variables.from_template.entry(name.to_owned()).or_insert_with(|| value.to_owned());
            }
        }

        self.interpolate_node(root, "", Use::Structure);
    }

    fn interpolate_node(&mut self, node: &mut Node, parent: &str, usage: Use) {
        match &mut node.value {
            Value::Text(text) => {
                let mut scope = TextScope { translator: self, usage, has_private_text: false };
                let result = env_file::interpolate(text, &mut scope);
                node.at.has_private_text = scope.has_private_text;
                node.value = result.map_or_else(|problems| self.invalid(&problems, None), Value::Text);
            }
            Value::List(items) => {
                items.iter_mut().for_each(|item| self.interpolate_node(item, parent, usage));
                node.at.has_private_text = items.iter().any(|item| item.at.has_private_text);
            }
            Value::Map(entries) => {
                // Coolify writes the content of a mount as it is.
                for (key, value) in
                    entries.iter_mut().filter(|(key, _)| parent != "volumes" || key != "content")
                {
                    let is_for_program = parent != "services" && has_word(PROGRAM_KEYS, key);
                    self.interpolate_node(value, key, if is_for_program { Use::Program } else { usage });
                }
            }
            Value::Null | Value::Invalid(_) => {}
        }
    }

    /// The value for a text that cannot be interpolated. `assigned` is its variable if it is in a file of variables.
    ///
    /// What follows a `$` may be the rest of a password. So it is named only if it looks like a variable of a Compose file.
    fn invalid(&self, problems: &[Problem], assigned: Option<&str>) -> Value {
        let is_stray = |problem: &Problem| match problem {
            Problem::Unset { name, has_braces: false } => {
                assigned.is_some() || name.contains(char::is_lowercase)
            }
            _ => false,
        };
        if problems.iter().any(is_stray) {
            let in_compose_file =
                "a $ here begins no variable which is set; if it belongs to the value, write $$ for each $";
            return Value::Invalid(ValueProblem::only(
                assigned.map_or_else(|| in_compose_file.to_owned(), env_file::stray_dollar),
            ));
        }
        Value::Invalid(problems.iter().flat_map(|problem| self.value_problem(problem)).collect())
    }

    fn value_problem(&self, problem: &Problem) -> BTreeSet<ValueProblem> {
        match problem {
            Problem::Required { name, .. } if self.preview.lacks(name) => ValueProblem::only(format!(
                "{name} is required, and a preview takes it from .env only if you name it; pass --secret {name}"
            )),
            Problem::Required { name, message } => {
                let why = if message.is_empty() { String::new() } else { format!(" ({message})") };
                [ValueProblem::unset(name, &format!("{why}; add {name}=VALUE to .env"))].into()
            }
            Problem::Unset { name, has_braces } => {
                let literal =
                    if *has_braces { "" } else { ". If the $ belongs to the value, write $$ instead" };
                let advice = format!("; add {name}=VALUE to .env, or {name}= to leave it empty{literal}");
                [ValueProblem::unset(name, &advice)].into()
            }
            Problem::Unclosed | Problem::Malformed | Problem::Refused(_) => {
                ValueProblem::only(problem.to_string())
            }
        }
    }

    /// Whether a variable that was looked up has its value from a file of variables or from the user's shell.
    pub(crate) fn is_private(&self, name: &str) -> bool {
        let is_from_shell = self.variables.names_from_shell.contains(name);
        if is_from_shell {
            !self.input.folder.is_commit()
        } else {
            self.variables.from_files.contains_key(name)
        }
    }

    /// The value of a variable, or a reference if it becomes a secret. Passwords do. So does a long private value in a
    /// manifest that is saved, since that file may be committed.
    pub(crate) fn hide_value(&mut self, name: &str, value: String, is_private: bool) -> String {
        let is_saved = is_private && matches!(self.input.purpose, Purpose::Save);
        if is_saved && is_distinct(&value) && can_be_password(&value) && !is_public_name(name) {
            return self.secrets.hide(name, value);
        }
        self.secrets.hide_variable(name, value)
    }

    /// The value of a variable as a program gets it, which for a preview is not always that of the project.
    pub(crate) fn variable_for_program(&mut self, name: &str) -> Result<Option<String>, LoadError> {
        let Some(value) = self.variable(name)? else { return Ok(None) };
        let is_from_file =
            self.variables.from_files.contains_key(name) && !self.variables.names_from_shell.contains(name);
        Ok(if is_from_file || self.is_named(name) {
            self.value_for_preview(name, value)
        } else {
            Some(value)
        })
    }

    /// The value of a variable, if it is set.
    pub(crate) fn variable(&mut self, name: &str) -> Result<Option<String>, LoadError> {
        let copied = self.variables.from_files.get(name).and_then(Node::text).map_or(0, str::len);
        self.charge_bytes(copied)?;

        // A commit has no shell, but it has a folder.
        if name == "PWD" && self.input.folder.is_commit() {
            return Ok(Some(".".to_owned()));
        }

        // A stranger's file must not get the token of this very command.
        if let Some(value) = self.input.folder.variable(name)
            && !name.starts_with("HOLDFAST_")
            && !value.contains(MARK)
        {
            // The same folder must give the same release wherever it is.
            if name == "PWD" {
                return Ok(Some(".".to_owned()));
            }
            self.variables.names_from_shell.insert(name.to_owned());
            return Ok(Some(value));
        }

        match self.variables.from_files.get(name) {
            Some(Node { value: Value::Invalid(_), at, .. }) => Err(LoadError::InvalidVariable {
                name: name.to_owned(),
                file: at.file.to_string(),
                line: at.line,
            }),
            Some(node) => Ok(node.text().map(str::to_owned)),
            None => Ok(self.coolify_variable(name)),
        }
    }

    /// `SERVICE_PASSWORD_DB`, `SERVICE_URL_WEB_8000` and their like.
    fn coolify_variable(&mut self, name: &str) -> Option<String> {
        if !self.variables.is_template {
            return None;
        }

        let (kind, id) = name.strip_prefix("SERVICE_")?.split_once('_')?;
        let size = id.split_once('_').map(|(size, _)| size);
        let format = match (kind, size) {
            ("URL" | "FQDN", _) => return Some(reference(&format!("{kind}.{id}"))),
            ("NAME", _) => return Some(name_of(id).to_string()),
            // Databases limit the length, and reserve names like `root` and `mysql`.
            ("USER" | "LOWERCASEUSER", _) => {
                return Some(format!("{:.12}user", name_of(id).as_str().replace('-', "")));
            }
            ("REALBASE64", Some("64" | "128")) => Some("base64_64"),
            ("REALBASE64", _) => Some("base64_32"),
            ("PASSWORD" | "PASSWORDWITHSYMBOLS" | "BASE64" | "HEX", Some("64")) => None,
            ("BASE64" | "HEX", Some("128")) => Some("hex128"),
            ("PASSWORD" | "PASSWORDWITHSYMBOLS" | "BASE64" | "HEX", _) => Some("hex32"),
            _ => return None,
        };
        Some(self.secrets.generate(name, format))
    }

    /// Parses the `text` of a file such as `.env`, and returns its variables. Each variable is also added to the
    /// project's variables, so that later lines can refer to it.
    pub(crate) fn read_variables(&mut self, text: &str, start: &At, quoting: Quoting) -> Vec<(String, Node)> {
        let mut variables = Vec::new();
        for statement in env_file::statements(text, quoting) {
            // A binary file, which has the NUL of `MARK`, and one with too many variables get the error of a bad line.
            let line = statement.as_ref().map_or_else(|error| error.line, |statement| statement.line);
            let is_refused = variables.len() >= ENTRIES_MAX || (variables.is_empty() && text.contains(MARK));
            let Some(Statement { name, value, .. }) = statement.ok().filter(|_| !is_refused) else {
                let problem = format!("expected up to {ENTRIES_MAX} lines of NAME=value, with closed quotes");
                self.refuse(&start.on(line), problem);
                break;
            };

            let value = match value {
                Some(value) => {
                    let mut scope =
                        TextScope { translator: self, usage: Use::Variable, has_private_text: false };
                    let result = env_file::interpolate(&value.template, &mut scope);
                    result.map_or_else(|problems| self.invalid(&problems, Some(name)), Value::Text)
                }
                // A line with only a name takes the value that the variable already has, if any.
                None => match self.variable(name) {
                    Ok(Some(text)) => Value::Text(text),
                    Ok(None) => continue,
                    Err(problem) => Value::Invalid(ValueProblem::only(problem.to_string())),
                },
            };
            let node = Node::new(&At { has_private_text: true, ..start.on(line) }, value);
            self.variables.from_files.insert(name.to_owned(), node.clone());
            yaml::set(&mut variables, name.to_owned(), node);
        }
        variables
    }
}

/// Whether a file uses one of the variables that Coolify makes up.
fn is_coolify_template(text: &str) -> bool {
    for prefix in ["SERVICE_URL_", "SERVICE_FQDN_", "SERVICE_PASSWORD_"] {
        for (index, _) in text.match_indices(prefix) {
            let begins_name = !text[..index].ends_with(is_name_char);
            if begins_name {
                return true;
            }
        }
    }
    false
}
