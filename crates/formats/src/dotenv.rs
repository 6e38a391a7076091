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
use holdfast_types::ValueKind;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Begins the comment above a value for a shell; also makes [`read`] parse it like a shell.
const FOR_SHELL: &str = "# Only a POSIX shell reads ";

/// Ends the comment that replaces a value that is left out.
const LEFT_OUT: &str = " is left out: its lines would be read as other variables.";

/// A variable in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Variable {
    pub name: String,
    pub text: String,
    /// The quote that it begins with. Quoted values are text.
    pub quote: Option<char>,
    /// The variable's line, from 1.
    pub line: usize,
}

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
    let mut found: BTreeMap<String, (&String, &Json)> = BTreeMap::new();
    for (key, value) in fields {
        let name = variable(key);
        if value.as_str().is_some_and(|text| text.contains('\0')) {
            return Err(Unwritable::ZeroByte(key.clone()));
        }
        if let Some((one, _)) = found.insert(name.clone(), (key, value)) {
            return Err(Unwritable::SameVariable { name, one: one.clone(), other: key.clone() });
        }
    }
    Ok(found)
}

pub(crate) fn write(fields: &Fields) -> Result<Written, Unwritable> {
    let mut written = Written::default();
    for (name, (_, value)) in named(fields)? {
        let text = plain(value);
        let alike = match value {
            Json::Number(_) | Json::Bool(_) | Json::Null => Some(text.clone()),
            _ => quoted(&text),
        };
        if let Some(value) = alike {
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
    let is_clear = |byte: u8| byte.is_ascii_alphanumeric() || b"_./:@%+,=-".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_clear) && !is_typed(text) {
        return Some(text.to_owned());
    }
    let is_kept = if text.contains('\'') {
        !text.contains(['"', '$', '`', '\\'])
    } else {
        !text.contains("${") && !text.contains(r"\\") && !text.ends_with('\\')
    };
    let quote = if text.contains('\'') { '"' } else { '\'' };
    (is_kept && !text.contains('\r')).then(|| format!("{quote}{text}{quote}"))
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

/// Parses generated and handwritten files. Nothing is expanded: `${HOME}` is unchanged.
///
/// # Errors
/// A line is invalid, or a name is duplicate. Errors do not quote the text, because it may be a secret.
pub fn read(text: &str) -> Result<Vec<Variable>, Fault> {
    let mut found: BTreeMap<String, Variable> = BTreeMap::new();
    let mut rest = text;
    let mut line = 1;
    let mut is_for_shell = false;
    while !rest.is_empty() {
        let fault = |what: &str| Fault { position: Some((line, 1)), what: what.to_owned() };
        let (first, mut after) = rest.split_once('\n').unwrap_or((rest, ""));
        if !first.trim().is_empty() && !first.trim_start().starts_with('#') {
            let start = rest.trim_start();
            let start = start.strip_prefix("export ").unwrap_or(start);
            let (name, value) = start.split_once('=').unwrap_or((start, ""));
            let name = name.trim();
            let unquoted = value.split('\n').next().unwrap_or_default();
            let value = value.trim_start_matches([' ', '\t']);
            if !first.contains('=') {
                return Err(fault("missing ="));
            }
            let quote = value.chars().next().filter(|first| ['\'', '"'].contains(first));
            let quote = quote.or(is_for_shell.then_some('\''));
            let text = match quote {
                Some(_) => {
                    let (text, next) = word(value).map_err(fault)?;
                    after = next;
                    text
                }
                None => unquoted.split_once(" #").map_or(unquoted, |(value, _)| value).trim().to_owned(),
            };
            let variable = Variable { name: name.to_owned(), text, quote, line };
            if found.insert(name.to_owned(), variable).is_some() {
                return Err(fault("duplicate name"));
            }
        }
        is_for_shell = first.starts_with(FOR_SHELL);
        line += rest[..rest.len() - after.len()].matches('\n').count();
        rest = after;
    }
    Ok(found.into_values().collect())
}

/// The variables that were left out of a generated file: they are absent, but not deleted.
pub fn left_out(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| line.strip_prefix("# ")?.strip_suffix(LEFT_OUT))
}

/// Parses a quoted value like a shell; gives it and the text after its line. In double quotes `\n` is a line end, as for all
/// parsers except a shell.
fn word(text: &str) -> Result<(String, &str), &'static str> {
    let mut value = String::new();
    let mut quote = None;
    let mut letters = text.char_indices();
    let mut end = text.len();
    while let Some((at, letter)) = letters.next() {
        match (quote, letter) {
            (None, '\'' | '"') => quote = Some(letter),
            (Some(open), letter) if open == letter => quote = None,
            (None, ' ' | '\t' | '\n' | '\r') => {
                end = at;
                break;
            }
            (None | Some('"'), '\\') => match (quote, letters.next().map(|(_, next)| next)) {
                (Some(_), Some('n')) => value.push('\n'),
                (Some(_), Some('r')) => value.push('\r'),
                (Some(_), Some('t')) => value.push('\t'),
                (None, Some(next)) | (_, Some(next @ ('"' | '\\' | '$' | '`' | '\''))) => value.push(next),
                (_, next) => value.extend(std::iter::once('\\').chain(next)),
            },
            (_, letter) => value.push(letter),
        }
    }
    if quote.is_some() {
        return Err("unclosed quote");
    }
    let (end, after) = text[end..].split_once('\n').unwrap_or((&text[end..], ""));
    match end.trim() {
        end if end.is_empty() || end.starts_with('#') => Ok((value, after)),
        _ => Err("unexpected text after the closing quote"),
    }
}
