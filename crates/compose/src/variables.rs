//! Interpolation, files of variables, and the variables that Coolify makes up.

use crate::yaml::ValueProblem;
use crate::{
    Translator, name_of,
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
    pub of_files: BTreeMap<String, Node>,
    /// In Coolify, a value that a template gives a variable in one place counts everywhere.
    of_template: BTreeMap<String, String>,
    is_template: bool,
    /// The value of `COMPOSE_PROJECT_NAME` if nothing sets that variable.
    pub project_name: Option<String>,
    /// The names that the shell had a value for.
    pub of_shell: BTreeSet<String>,
}

impl Translator<'_> {
    /// Interpolates all values of a file.
    pub(crate) fn interpolate_file(&mut self, root: &mut Node, text: &str) {
        let marks = ["SERVICE_URL_", "SERVICE_FQDN_", "SERVICE_PASSWORD_"];
        let is_start = |index: usize| !text[..index].ends_with(is_name_char);
        if marks.iter().any(|mark| text.match_indices(mark).any(|(index, _)| is_start(index))) {
            self.variables.is_template = true;
            let mut first = root.clone();
            self.interpolate_node(&mut first, "");
            let lists = first.entries_of("services").iter().flat_map(|(_, it)| it.items_of("environment"));
            for (name, value) in lists.filter_map(|item| item.text()?.split_once('=')) {
                self.variables.of_template.entry(name.to_owned()).or_insert_with(|| value.to_owned());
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
                Err(found) => problems.extend(found),
            }
            rest = after;
        }
        if problems.is_empty() { Ok(done + rest) } else { Err(problems) }
    }

    /// The value of what is between the braces.
    fn evaluate(&mut self, expression: &str, depth: usize) -> Result<String, BTreeSet<ValueProblem>> {
        let (name, rest) = expression.split_at(name_length(expression));
        let (operator, needs_text) = rest.strip_prefix(':').map_or((rest, false), |rest| (rest, true));
        let is_valid = rest.is_empty() || operator.starts_with(['-', '+', '?']);
        if name.is_empty() || !is_valid || depth > NESTING_MAX {
            return Err(ValueProblem::only(
                "expected ${NAME} or ${NAME:-default}; for the text itself write $${",
            ));
        }
        let implied = self.variables.project_name.clone().filter(|_| name == "COMPOSE_PROJECT_NAME");
        let value = self
            .variable(name)
            .map_err(ValueProblem::only)?
            .or(implied)
            .filter(|value| !needs_text || !value.is_empty());
        let value = match (operator.split_at_checked(1), value) {
            (Some(("+", other)), Some(_)) => self.interpolate(other, depth + 1)?,
            (Some(("+", _)), None) => String::new(),
            (_, Some(value)) => value,
            (Some(("-", default)), None) => {
                let value = self.interpolate(default, depth + 1)?;
                if self.variables.is_template {
                    self.variables.of_template.entry(name.to_owned()).or_insert_with(|| value.clone());
                }
                value
            }
            (Some((_, why)), None) => {
                let why = if why.is_empty() { String::new() } else { format!(" ({why})") };
                return Err([ValueProblem::unset(name, &format!("{why}; add {name}=VALUE to .env"))].into());
            }
            (None, None) => self.variables.of_template.get(name).cloned().ok_or_else(|| {
                [ValueProblem::unset(
                    name,
                    &format!("; add {name}=VALUE to .env, or {name}= to leave it empty"),
                )]
            })?,
        };
        self.spend(value.len()).map_err(ValueProblem::only)?;
        Ok(self.secrets.hide_variable(name, value))
    }

    /// The value of a variable, if it is set.
    pub(crate) fn variable(&mut self, name: &str) -> Result<Option<String>, String> {
        let copied = self.variables.of_files.get(name).and_then(Node::text).map_or(0, str::len);
        self.spend(copied)?;
        // A stranger's file must not get the token of this very command.
        let of_shell = self.input.folder.variable(name).filter(|_| !name.starts_with("HOLDFAST_"));
        if let Some(value) = of_shell.filter(|value| !value.contains(MARK)) {
            // The same folder must give the same release wherever it is.
            if name == "PWD" {
                return Ok(Some(".".to_owned()));
            }
            self.variables.of_shell.insert(name.to_owned());
            return Ok(Some(value));
        }
        match self.variables.of_files.get(name) {
            Some(Node { value: Value::Invalid(_), at, .. }) => Err(format!(
                "the value of {name} at {}:{} needs a variable that is not set; if its $ is text, use single quotes",
                at.file, at.line
            )),
            Some(node) => Ok(node.text().map(str::to_owned)),
            None => Ok(self.coolify_variable(name)),
        }
    }

    /// `SERVICE_PASSWORD_DB`, `SERVICE_URL_WEB_8000` and their like.
    fn coolify_variable(&mut self, name: &str) -> Option<String> {
        let (kind, id) =
            name.strip_prefix("SERVICE_").filter(|_| self.variables.is_template)?.split_once('_')?;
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

    /// Reads a file of variables. Each one is known to the lines below it, and stays in `of_files`.
    pub(crate) fn read_variables(&mut self, text: &str, start: &At, quoting: Quoting) -> Vec<(String, Node)> {
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let is_text = !text.contains(MARK);
        let mut all = Vec::new();
        let mut rest = text.as_str();
        let mut line = 1;
        while !rest.is_empty() {
            let at = start.on(line);
            let found = assignment(rest, quoting).filter(|_| is_text && all.len() < ENTRIES_MAX);
            let Some((assigned, after)) = found else {
                self.refuse(
                    &at,
                    format!("expected up to {ENTRIES_MAX} lines of NAME=value, with closed quotes"),
                );
                break;
            };
            line += rest[..rest.len() - after.len()].matches('\n').count();
            rest = after;
            let Some((name, template)) = assigned else { continue };
            let value = match template {
                Some(template) => self.interpolate(&template, 0).map(Some),
                None => self.variable(name).map_err(ValueProblem::only),
            };
            if let Some(value) = value.transpose() {
                let node = Node::new(&at, value.map_or_else(Value::Invalid, Value::Text));
                self.variables.of_files.insert(name.to_owned(), node.clone());
                yaml::set(&mut all, name.to_owned(), node);
            }
        }
        all
    }
}

/// Whether quotes and `$` mean anything in a file of variables.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quoting {
    Shell,
    Raw,
}

/// A name, and the text to interpolate for it if it has one.
type Assignment<'a> = (&'a str, Option<String>);

/// The assignment that a text begins with, unless that is a comment or empty, and the text after it.
fn assignment(text: &str, quoting: Quoting) -> Option<(Option<Assignment<'_>>, &str)> {
    let (whole, next) = text.split_once('\n').unwrap_or((text, ""));
    let line = whole.trim_start();
    if line.is_empty() || line.starts_with('#') {
        return Some((None, next));
    }
    let line = line.strip_prefix("export ").unwrap_or(line);
    let (name, value) = line.split_once(['=', ':']).map_or((line, None), |(name, value)| (name, Some(value)));
    let name = Some(name.trim()).filter(|name| !name.is_empty() && !name.contains(char::is_whitespace))?;
    let Some(value) = value else { return Some((Some((name, None)), next)) };
    if quoting == Quoting::Raw {
        return Some((Some((name, Some(value.replace('$', "$$")))), next));
    }
    let value = value.trim_start();
    let Some(quote) = value.chars().next().filter(|first| matches!(first, '"' | '\'')) else {
        let value = value.split(" #").next().unwrap_or(value).trim_end();
        return Some((Some((name, Some(value.to_owned()))), next));
    };
    let mut chars = text[whole.len() - value.len() + 1..].chars();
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
    Some((Some((name, Some(value))), chars.as_str()))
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
    let closes = |char| {
        depth += i32::from(char == '{') - i32::from(char == '}');
        depth == 0
    };
    text.split_once(closes).or_else(|| text.rsplit_once('}'))
}
