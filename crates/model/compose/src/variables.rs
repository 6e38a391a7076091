//! Interpolation, files of variables, and the variables that Coolify makes up.

use crate::yaml::ValueProblem;
use crate::{
    LoadError, Translator, name_of,
    passwords::{MARK, reference},
    yaml::{self, At, ENTRIES_MAX, Node, Value},
};
use std::collections::{BTreeMap, BTreeSet};

/// Defaults inside defaults.
const NESTING_MAX: usize = 16;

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

impl Translator<'_> {
    /// Interpolates all values of a file.
    pub(crate) fn interpolate_file(&mut self, root: &mut Node, text: &str) {
        // A first pass over a copy finds the values that a template gives its variables.
        if is_coolify_template(text) {
            self.variables.is_template = true;
            let mut copy = root.clone();
            self.interpolate_node(&mut copy, "");

            let lists =
                copy.entries_of("services").iter().flat_map(|(_, service)| service.items_of("environment"));
            for (name, value) in lists.filter_map(|item| item.text()?.split_once('=')) {
                self.variables.from_template.entry(name.to_owned()).or_insert_with(|| value.to_owned());
            }
        }

        self.interpolate_node(root, "");
    }

    fn interpolate_node(&mut self, node: &mut Node, parent: &str) {
        match &mut node.value {
            Value::Text(text) => {
                node.value = self.interpolate(text, 0).map_or_else(Value::Invalid, Value::Text)
            }
            Value::List(items) => items.iter_mut().for_each(|item| self.interpolate_node(item, parent)),
            Value::Map(entries) => {
                // Coolify writes the content of a mount as it is.
                for (key, value) in
                    entries.iter_mut().filter(|(key, _)| parent != "volumes" || key != "content")
                {
                    self.interpolate_node(value, key);
                }
            }
            Value::Null | Value::Invalid(_) => {}
        }
    }

    fn interpolate(&mut self, mut rest: &str, depth: usize) -> Result<String, BTreeSet<ValueProblem>> {
        let mut done = String::new();
        let mut problems = BTreeSet::new();
        while let Some((before, after)) = rest.split_once('$') {
            done.push_str(before);
            let (expression, after) = match (after.strip_prefix('{'), name_length(after)) {
                (Some(inner), _) => braced(inner)
                    .ok_or_else(|| ValueProblem::only("a ${ is not closed; for the text itself write $${"))?,
                (None, 0) => {
                    done.push('$');
                    rest = after.strip_prefix('$').unwrap_or(after);
                    continue;
                }
                (None, length) => after.split_at(length),
            };
            match self.evaluate(expression, depth) {
                Ok(value) => done.push_str(&value),
                Err(new_problems) => problems.extend(new_problems),
            }
            rest = after;
        }
        if problems.is_empty() { Ok(done + rest) } else { Err(problems) }
    }

    /// Evaluates the `expression` between `${` and `}`, and returns its value with passwords replaced by references.
    ///
    /// The expression is a variable name, optionally followed by `-default`, `+replacement` or `?message`. `depth` is
    /// the number of expressions in which this one is nested.
    fn evaluate(&mut self, expression: &str, depth: usize) -> Result<String, BTreeSet<ValueProblem>> {
        let (name, rest) = expression.split_at(name_length(expression));
        let has_colon = rest.starts_with(':');
        let modifier = rest.strip_prefix(':').unwrap_or(rest);
        let is_valid = rest.is_empty() || modifier.starts_with(['-', '+', '?']);
        if name.is_empty() || !is_valid || depth > NESTING_MAX {
            return Err(ValueProblem::only(
                "expected ${NAME} or ${NAME:-default}; for the text itself write $${",
            ));
        }

        let mut current = self.variable(name).map_err(|error| ValueProblem::only(error.to_string()))?;
        if current.is_none() && name == "COMPOSE_PROJECT_NAME" {
            current = self.variables.project_name.clone();
        }
        // With a colon, as in `${NAME:-default}`, an empty value counts as not set.
        if has_colon && current.as_deref() == Some("") {
            current = None;
        }

        let operator_and_argument = modifier.split_at_checked(1);
        let value = match (operator_and_argument, current) {
            (Some(("+", replacement)), Some(_)) => self.interpolate(replacement, depth + 1)?,
            (Some(("+", _)), None) => String::new(),
            (_, Some(value)) => value,
            (Some(("-", default)), None) => {
                let value = self.interpolate(default, depth + 1)?;
                // In a Coolify template, a default also applies to later uses of the variable that have no default.
                if self.variables.is_template {
                    self.variables.from_template.entry(name.to_owned()).or_insert_with(|| value.clone());
                }
                value
            }
            // The only remaining operator is `?`, which makes an unset variable an error.
            (Some((_, message)), None) => {
                let why = if message.is_empty() { String::new() } else { format!(" ({message})") };
                let problem = ValueProblem::unset(name, &format!("{why}; add {name}=VALUE to .env"));
                return Err([problem].into());
            }
            // The variable is not set, and the expression has no operator.
            (None, None) => match self.variables.from_template.get(name) {
                Some(template_default) => template_default.clone(),
                None => {
                    let advice = format!("; add {name}=VALUE to .env, or {name}= to leave it empty");
                    return Err([ValueProblem::unset(name, &advice)].into());
                }
            },
        };

        self.charge_bytes(value.len()).map_err(|error| ValueProblem::only(error.to_string()))?;
        Ok(self.secrets.hide_variable(name, value))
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
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        // `MARK` is the NUL character, which only a binary file contains.
        let is_binary = text.contains(MARK);

        let mut variables = Vec::new();
        let mut rest = text.as_str();
        let mut line = 1;
        while !rest.is_empty() {
            let at = start.on(line);
            // A binary file and a file with too many variables get the same error as a line that cannot be parsed.
            let is_refused = is_binary || variables.len() >= ENTRIES_MAX;
            let statement = if is_refused { None } else { next_statement(rest, quoting) };
            let Some(statement) = statement else {
                self.refuse(
                    &at,
                    format!("expected up to {ENTRIES_MAX} lines of NAME=value, with closed quotes"),
                );
                break;
            };

            let consumed = &rest[..rest.len() - statement.rest.len()];
            line += consumed.matches('\n').count();
            rest = statement.rest;

            // Blank lines and comments have no name.
            let Some(name) = statement.name else { continue };
            let value = match statement.template {
                Some(template) => {
                    let nesting_depth = 0;
                    match self.interpolate(&template, nesting_depth) {
                        Ok(text) => Value::Text(text),
                        Err(problems) => Value::Invalid(problems),
                    }
                }
                // A line with only a name takes the value that the variable already has, if any.
                None => match self.variable(name) {
                    Ok(Some(text)) => Value::Text(text),
                    Ok(None) => continue,
                    Err(problem) => Value::Invalid(ValueProblem::only(problem.to_string())),
                },
            };
            let node = Node::new(&at, value);
            self.variables.from_files.insert(name.to_owned(), node.clone());
            yaml::set(&mut variables, name.to_owned(), node);
        }
        variables
    }
}

/// Whether quotes and `$` mean anything in a file of variables.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quoting {
    Shell,
    Raw,
}

/// One line of a file of variables, or several if a quoted value spans them.
struct Statement<'a> {
    /// None for a comment or an empty line.
    name: Option<&'a str>,
    /// The text to interpolate, if the name has a value.
    template: Option<String>,
    /// The text after the statement.
    rest: &'a str,
}

/// Parses the first statement in the `text` of a file such as `.env`. A statement is a blank line, a comment, a bare
/// name or an assignment. Returns `None` if the statement is invalid.
fn next_statement(text: &str, quoting: Quoting) -> Option<Statement<'_>> {
    let (whole_line, rest) = text.split_once('\n').unwrap_or((text, ""));
    let line = whole_line.trim_start();
    if line.is_empty() || line.starts_with('#') {
        return Some(Statement { name: None, template: None, rest });
    }

    let assignment = line.strip_prefix("export ").unwrap_or(line);
    let (name, value) = match assignment.split_once(['=', ':']) {
        Some((name, value)) => (name.trim(), Some(value)),
        None => (assignment.trim(), None),
    };
    if name.is_empty() || name.contains(char::is_whitespace) {
        return None;
    }

    let mut statement = Statement { name: Some(name), template: None, rest };
    let Some(value) = value else { return Some(statement) };

    // The template is interpolated later. A raw value must stay as it is, so escape its dollar signs.
    if quoting == Quoting::Raw {
        statement.template = Some(value.replace('$', "$$"));
        return Some(statement);
    }

    let value = value.trim_start();
    if value.starts_with(['"', '\'']) {
        // The closing quote may be on a later line, so continue in the whole text from where the value starts.
        let value_start = whole_line.len() - value.len();
        let (template, after_quote) = unquote(&text[value_start..])?;
        statement.template = Some(template);
        statement.rest = after_quote;
    } else {
        let without_comment = value.split(" #").next().unwrap_or(value);
        statement.template = Some(without_comment.trim_end().to_owned());
    }
    Some(statement)
}

/// The template in the quotes that a text begins with, and the text after them; none if they are not closed.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let quote = chars.next()?;

    let mut value = String::new();
    loop {
        match (chars.next()?, quote) {
            (char, _) if char == quote => break,
            ('$', '\'') => value.push_str("$$"),
            ('\\', _) => match (chars.next()?, quote) {
                (char, _) if char == quote => value.push(char),
                ('n', '"') => value.push('\n'),
                ('r', '"') => value.push('\r'),
                ('t', '"') => value.push('\t'),
                ('\\', '"') => value.push('\\'),
                ('$', '"') => value.push_str("$$"),
                ('$', _) => value.push_str("\\$$"),
                (char, _) => value.extend(['\\', char]),
            },
            (char, _) => value.push(char),
        }
    }
    Some((value, chars.as_str()))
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

pub(crate) const fn is_name_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || char == '_'
}

/// The length of the name of a variable that a text begins with.
fn name_length(text: &str) -> usize {
    let length = text.find(|char| !is_name_char(char)).unwrap_or(text.len());
    if text.starts_with(|first: char| first.is_ascii_digit()) { 0 } else { length }
}

/// What is before and after the brace that closes an open one.
fn braced(text: &str) -> Option<(&str, &str)> {
    let mut depth = 1;
    for (index, char) in text.char_indices() {
        match char {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some((&text[..index], &text[index + 1..]));
        }
    }
    text.rsplit_once('}')
}
