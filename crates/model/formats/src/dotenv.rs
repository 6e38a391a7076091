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

/// Parses generated and handwritten files. Nothing is expanded: `${HOME}` is unchanged.
///
/// # Errors
/// A line is invalid, or a name is duplicate. Errors do not quote the text, because it may be a secret.
pub fn read(text: &str) -> Result<Vec<Variable>, Fault> {
    let mut variables: BTreeMap<String, Variable> = BTreeMap::new();
    let mut rest = text;
    let mut line = 1;
    let mut previous_line = "";

    while !rest.is_empty() {
        let (current_line, mut after) = rest.split_once('\n').unwrap_or((rest, ""));
        let content = current_line.trim();
        if !content.is_empty() && !content.starts_with('#') {
            let (variable, after_value) =
                assignment(rest, line, previous_line).map_err(|what| fault_in(line, what))?;
            if variables.insert(variable.name.clone(), variable).is_some() {
                return Err(fault_in(line, "duplicate name"));
            }
            // A quoted value may span several lines.
            after = after_value;
        }

        let consumed = &rest[..rest.len() - after.len()];
        line += consumed.matches('\n').count();
        previous_line = current_line;
        rest = after;
    }
    Ok(variables.into_values().collect())
}

/// Parses the `NAME=value` that a text begins with. Returns the variable, and the text after its last line.
fn assignment<'a>(
    text: &'a str,
    line: usize,
    previous_line: &str,
) -> Result<(Variable, &'a str), &'static str> {
    let trimmed = text.trim_start();
    let statement = trimmed.strip_prefix("export ").unwrap_or(trimmed);
    let (name, after_sign) = match statement.split_once('=') {
        Some((name, after_sign)) if !name.contains('\n') => (name.trim().to_owned(), after_sign),
        _ => return Err("missing ="),
    };

    let value = after_sign.trim_start_matches([' ', '\t']);
    let quote = match value.chars().next() {
        Some(quote @ ('\'' | '"')) => Some(quote),
        _ if previous_line.starts_with(FOR_SHELL) => Some('\''),
        _ => None,
    };
    if quote.is_some() {
        let (text, rest) = parse_quoted_value(value)?;
        return Ok((Variable { name, text, quote, line }, rest));
    }

    let (unquoted, rest) = after_sign.split_once('\n').unwrap_or((after_sign, ""));
    let without_comment = unquoted.split_once(" #").map_or(unquoted, |(value, _)| value);
    Ok((Variable { name, text: without_comment.trim().to_owned(), quote: None, line }, rest))
}

fn fault_in(line: usize, what: &str) -> Fault {
    Fault { position: Some((line, 1)), what: what.to_owned() }
}

/// The variables that were left out of a generated file: they are absent, but not deleted.
pub fn left_out(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| line.strip_prefix("# ")?.strip_suffix(LEFT_OUT))
}

/// Parses the quoted value at the start of `text` by the rules of a shell. Returns the value, and the lines that follow
/// it.
///
/// Unlike in a shell, `\n` inside double quotes means a newline. Other `.env` parsers read it the same way.
fn parse_quoted_value(text: &str) -> Result<(String, &str), &'static str> {
    let mut value = String::new();
    let mut quote = None;
    let mut after_word = "";

    let mut letters = text.char_indices();
    while let Some((index, letter)) = letters.next() {
        match (quote, letter) {
            (None, '\'' | '"') => quote = Some(letter),
            (Some(open), letter) if open == letter => quote = None,
            // Unquoted whitespace ends the value.
            (None, ' ' | '\t' | '\n' | '\r') => {
                after_word = &text[index..];
                break;
            }
            // A backslash escapes the next character, except inside single quotes.
            (None | Some('"'), '\\') => match letters.next() {
                Some((_, escaped)) if quote.is_none() => value.push(escaped),
                Some((_, escaped)) => push_escaped_in_quotes(&mut value, escaped),
                None => value.push('\\'),
            },
            (_, letter) => value.push(letter),
        }
    }
    if quote.is_some() {
        return Err("unclosed quote");
    }

    // Only a comment may follow the value on its last line.
    let (rest_of_line, next_lines) = after_word.split_once('\n').unwrap_or((after_word, ""));
    let trailing = rest_of_line.trim();
    if !trailing.is_empty() && !trailing.starts_with('#') {
        return Err("unexpected text after the closing quote");
    }
    Ok((value, next_lines))
}

/// Adds what a backslash and this letter stand for in double quotes.
fn push_escaped_in_quotes(value: &mut String, letter: char) {
    match letter {
        'n' => value.push('\n'),
        'r' => value.push('\r'),
        't' => value.push('\t'),
        '"' | '\\' | '$' | '`' | '\'' => value.push(letter),
        _ => value.extend(['\\', letter]),
    }
}
