//! Lines of `NAME=value`. There is no standard: a POSIX shell, `python-dotenv`, and `dotenv` and `--env-file` of Node read
//! the same line in four ways.
//!
//! In single quotes all of them read every character literally, except a single quote and, for `python-dotenv`, `${…}` and a
//! backslash before another one or at the end. Double quotes can contain a single quote, if there is nothing that some
//! parser expands. Node reads `\r` as `\n`.
//!
//! Other values are written for a shell, below a comment, if no other parser can read a part of them as another variable;
//! otherwise they are left out, with a comment.

use crate::{Fault, Fields, Unwritable, Written, number};
use holdfast_api::env_var_names::variable;
use holdfast_types::{
    ValueKind,
    env_file::{self, FOR_SHELL, Variable},
};
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Ends the comment that replaces a value that is left out.
const LEFT_OUT: &str = " is left out: its lines would be read as other variables.";

/// A value for a variable: a string of type JSON stays JSON.
pub fn value(kind: ValueKind, value: &Json) -> Json {
    if kind == ValueKind::Json && value.is_string() { value.to_string().into() } else { value.clone() }
}

/// Values as variables by their names: text unchanged, everything else as JSON.
///
/// # Errors
/// Two keys have the same variable, or a value cannot be in one.
pub fn variables(fields: &Fields) -> Result<BTreeMap<String, String>, Unwritable> {
    Ok(named(fields)?.into_iter().map(|(name, (_, value))| (name, plain(value))).collect())
}

fn plain(value: &Json) -> String {
    match value {
        Json::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn named(fields: &Fields) -> Result<BTreeMap<String, (&String, &Json)>, Unwritable> {
    let mut by_variable: BTreeMap<String, (&String, &Json)> = BTreeMap::new();
    for (key, value) in fields {
        let name = variable(key);
        if value.as_str().is_some_and(|text| text.contains('\0')) {
            return Err(Unwritable::ZeroByte(key.clone()));
        }
        if let Some((one, _)) = by_variable.insert(name.clone(), (key, value)) {
            return Err(Unwritable::SameVariable { name, one: one.clone(), other: key.clone() });
        }
    }
    Ok(by_variable)
}

pub(crate) fn write(fields: &Fields) -> Result<Written, Unwritable> {
    let mut written = Written::default();
    for (name, (_, value)) in named(fields)? {
        let text = plain(value);
        let for_all_parsers = match value {
            Json::Number(_) | Json::Bool(_) | Json::Null => Some(text.clone()),
            _ => quoted(&text),
        };
        if let Some(value) = for_all_parsers {
            written.text.extend([&name, "=", &value, "\n"]);
        } else if let Some(value) = for_shell(&text) {
            written.text.push_str(&format!("{FOR_SHELL}{name} as it is:\n{name}={value}\n"));
            written.shell_only.push(name);
        } else {
            written.text.extend(["# ", &name, LEFT_OUT, "\n"]);
            written.left_out.push(name);
        }
    }
    Ok(written)
}

/// The notation of a text that all parsers read correctly, if there is one. Unquoted only if it is read as text.
fn quoted(text: &str) -> Option<String> {
    let has_only_plain_bytes =
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_./:@%+,=-".contains(&byte));
    if !text.is_empty() && has_only_plain_bytes && !is_typed(text) {
        return Some(text.to_owned());
    }
    if text.contains('\r') {
        return None;
    }

    if text.contains('\'') {
        let may_be_expanded = text.contains(['"', '$', '`', '\\']);
        return if may_be_expanded { None } else { Some(format!("\"{text}\"")) };
    }

    let is_changed_by_python = text.contains("${") || text.contains(r"\\") || text.ends_with('\\');
    if is_changed_by_python { None } else { Some(format!("'{text}'")) }
}

/// The notation for a shell, if no other parser reads beyond its end.
fn for_shell(text: &str) -> Option<String> {
    if !text.contains('\'') && !text.ends_with('\\') {
        return Some(format!("'{text}'"));
    }
    if text.contains(['\n', '\r']) {
        return None;
    }
    // Without quotes no parser looks for their end on another line.
    let mut word = String::new();
    for letter in text.chars() {
        if letter.is_ascii() && !letter.is_ascii_alphanumeric() {
            word.push('\\');
        }
        word.push(letter);
    }
    Some(word)
}

/// Whether a text would be read as a number or boolean.
fn is_typed(text: &str) -> bool {
    matches!(text, "true" | "false") || number(text).is_some()
}

/// Parses generated and handwritten files, by the rules of [`env_file`].
///
/// # Errors
/// A line is invalid. Errors do not quote the text, because it may be a secret.
pub fn read(text: &str) -> Result<Vec<Variable>, Fault> {
    env_file::read(text).map_err(|error| Fault { position: Some((error.line, 1)), what: error.problem })
}

/// The variables that were left out of a generated file: they are absent, but not deleted.
pub fn left_out(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| line.strip_prefix("# ")?.strip_suffix(LEFT_OUT))
}
