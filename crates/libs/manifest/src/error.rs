//! Errors of a manifest: what is wrong, where, and how to correct it.
//!
//! The TOML parser reports errors as text. They are recognised here by their first words and explained; others are
//! shown unchanged.

use super::spans::Spans;
use crate::database_keys::{DATABASE_PROCESS_KEYS, DATABASE_VOLUME_KEYS};
use holdfast_types::{
    limits,
    manifest::{ValidationError, schema},
};
use std::{collections::BTreeSet, fmt, ops::Range};
use unicode_width::UnicodeWidthStr as _;

/// The errors of a manifest, in the order of their lines: at least one, at most [`limits::MANIFEST_ERRORS`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestErrors(pub Vec<ManifestError>);

/// An error in a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestError {
    /// The name of the file.
    pub file: String,
    /// The position, if it has one.
    pub at: Option<Box<Location>>,
    /// The path of the key, as in `processes.web.memory`.
    pub path: Option<String>,
    /// What is wrong.
    pub what: String,
    /// How to correct it.
    pub next: Option<String>,
}

/// A position in a text, counted from 1, in characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The line.
    pub line: usize,
    /// The column.
    pub column: usize,
    /// The text of the line.
    pub text: String,
    /// The columns that the marked text takes on a terminal, at least 1.
    pub width: usize,
}

impl Location {
    fn of(text: &str, span: &Range<usize>) -> Box<Self> {
        let mut start = span.start.min(text.len());
        while !text.is_char_boundary(start) {
            start -= 1;
        }
        let line_start = text[..start].rfind('\n').map_or(0, |index| index + 1);
        let line_end = text[start..].find('\n').map_or(text.len(), |index| start + index);
        let mut end = span.end.clamp(start, line_end);
        while !text.is_char_boundary(end) {
            end -= 1;
        }

        Box::new(Self {
            line: text[..start].matches('\n').count() + 1,
            column: text[line_start..start].chars().count() + 1,
            text: text[line_start..line_end].trim_end_matches('\r').to_owned(),
            width: text[start..end].trim_end().width().max(1),
        })
    }
}

impl fmt::Display for ManifestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(location) = &self.at else {
            let next = self.next.as_ref().map_or_else(String::new, |next| format!("\n  next: {next}"));
            return write!(f, "{}: {}{next}", self.file, self.what);
        };

        let number = location.line.to_string();
        let margin = " ".repeat(number.len());
        // Tabs are kept, so that the caret is aligned at any tab width.
        let before: String = location.text.chars().take(location.column - 1).collect();
        let blanks: Vec<String> = before.split('\t').map(|part| " ".repeat(part.width())).collect();
        let indent = blanks.join("\t");

        writeln!(f, "{}:{}:{}: {}", self.file, location.line, location.column, self.what)?;
        writeln!(f, "{margin} |")?;
        writeln!(f, "{number} | {}", location.text)?;
        let next = self.next.as_ref().map_or_else(String::new, |next| format!(" {next}"));
        write!(f, "{margin} | {indent}{}{next}", "^".repeat(location.width))
    }
}

impl fmt::Display for ManifestErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&all.join("\n\n"))?;
        match all.len() {
            1 => Ok(()),
            limits::MANIFEST_ERRORS => write!(f, "\n\n{} errors; there may be more", all.len()),
            count => write!(f, "\n\n{count} errors"),
        }
    }
}

impl std::error::Error for ManifestErrors {}

impl ManifestErrors {
    /// An error of the whole file.
    pub fn of_file(file: &str, what: String, next: &str) -> Self {
        let next = Some(next.to_owned());
        Self(vec![ManifestError { file: file.to_owned(), at: None, path: None, what, next }])
    }

    /// The text is not TOML.
    pub(super) fn syntax(file: &str, text: &str, error: &toml::de::Error) -> Self {
        let at = error.span().map(|span| Location::of(text, &span));
        let what = match error.message() {
            "duplicate key" => "duplicate key".to_owned(),
            message => format!("invalid TOML: {message}"),
        };
        Self(vec![ManifestError { file: file.to_owned(), at, path: None, what, next: None }])
    }
}

/// Collects the errors of one file. What `like` or an environment repeats is reported once.
pub(super) struct Report<'a> {
    file: &'a str,
    pub(super) text: &'a str,
    /// The environment that is being checked, if it is not the chosen one.
    pub(super) env: Option<String>,
    spans: Spans,
    /// The start and the message of each error.
    seen: BTreeSet<(Option<usize>, String)>,
    errors: Vec<ManifestError>,
}

impl<'a> Report<'a> {
    pub(super) const fn new(file: &'a str, text: &'a str, spans: Spans) -> Self {
        Self { file, text, env: None, spans, seen: BTreeSet::new(), errors: Vec::new() }
    }

    /// Reports an error of serde about the value at `span`.
    pub(super) fn add_serde_error(&mut self, span: &Range<usize>, message: &str) {
        let path = self.spans.path_at(span).map(str::to_owned);
        let explained = explain(message, path.as_deref());
        self.add(Some(span), path, message, explained);
    }

    /// Reports a problem of the value at `span`.
    pub(super) fn add_problem(&mut self, span: &Range<usize>, problem: String) {
        // Finding the path takes a pass over the whole tree.
        if self.is_full() {
            return;
        }
        let path = self.spans.path_at(span).unwrap_or_default().to_owned();
        self.add_broken_rule(Some(span.clone()), &ValidationError { path, problem });
    }

    /// The path of what is written at a position.
    pub(super) fn path_at(&self, span: &Range<usize>) -> Option<String> {
        if self.is_full() { None } else { self.spans.path_at(span).map(str::to_owned) }
    }

    /// Reports a rule that the manifest breaks.
    pub(super) fn add_broken_rule(&mut self, span: Option<Range<usize>>, error: &ValidationError) {
        let explanation = Explanation { what: error.to_string(), next: None };
        self.add(span.as_ref(), Some(error.path.clone()), &error.problem, explanation);
    }

    fn add(
        &mut self,
        span: Option<&Range<usize>>,
        path: Option<String>,
        message: &str,
        Explanation { mut what, next }: Explanation,
    ) {
        if self.is_full() || !self.seen.insert((span.map(|span| span.start), message.to_owned())) {
            return;
        }

        if let Some(env) = &self.env
            && !what.contains("environments.")
        {
            what.push_str(&format!(" (in environment {env})"));
        }
        let at = span.map(|span| Location::of(self.text, span));
        self.errors.push(ManifestError { file: self.file.to_owned(), at, path, what, next });
    }

    pub(super) const fn is_full(&self) -> bool {
        self.errors.len() >= limits::MANIFEST_ERRORS
    }

    pub(super) fn finish(mut self) -> Result<(), ManifestErrors> {
        self.errors.sort_by_key(|error| error.at.as_ref().map(|at| (at.line, at.column)));
        if self.errors.is_empty() { Ok(()) } else { Err(ManifestErrors(self.errors)) }
    }
}

/// The keys of a table that serde does not name when it meets an unknown one.
fn other_keys(table: Option<&str>) -> Vec<&'static str> {
    let keys: Vec<&str> = table.into_iter().flat_map(|path| path.split(['.', '['])).collect();
    match keys[..] {
        [] => vec!["databases", "environments"],
        [.., "databases", _] => [&DATABASE_PROCESS_KEYS[..], &DATABASE_VOLUME_KEYS, &["variable"]].concat(),
        [.., "files", _] => vec!["source"],
        [.., "processes", _] => vec!["like"],
        [.., "tasks", _] => schema::TASK_KEYS.iter().map(String::as_str).chain(["like"]).collect(),
        _ => Vec::new(),
    }
}

/// An error in the words of the manifest.
struct Explanation {
    what: String,
    /// How to correct it.
    next: Option<String>,
}

/// Rewrites an error `message` from serde for the author of a manifest, and adds advice where possible. `path` is the
/// dotted path of the key that caused the error, if it is known.
fn explain(message: &str, path: Option<&str>) -> Explanation {
    let prefix = path.map(|path| format!("{path}: ")).unwrap_or_default();
    let key = path.and_then(|path| path.rsplit('.').next()).unwrap_or_default();

    // Serde puts the offending name in backticks, followed by the valid names.
    if let Some((given, mut valid_keys)) = quoted_after(message, "unknown field ") {
        let table = table_of(path, &given);
        valid_keys.extend(other_keys(table).into_iter().map(str::to_owned));
        let within = table.map(|table| format!(" in {table}")).unwrap_or_default();
        let what = format!("unknown key `{given}`{within}");
        return Explanation { what, next: Some(suggest_nearest(&given, &valid_keys)) };
    }

    if let Some((given, valid_values)) = quoted_after(message, "unknown variant ") {
        let what = format!("{prefix}invalid value `{given}`");
        return Explanation { what, next: Some(suggest_nearest(&given, &valid_values)) };
    }

    if let Some((missing, _)) = quoted_after(message, "missing field ") {
        let table = path.unwrap_or("the manifest");
        let what = format!("{table} is missing the required key `{missing}`");
        return Explanation { what, next: Some(format!("add {missing} = {}", example(&missing))) };
    }

    if let Some(rest) = message.strip_prefix("invalid type: ") {
        let (actual, expected) = rest.split_once(", expected ").unwrap_or((rest, "something else"));
        let next = match unit_example(key) {
            Some(example) => format!("expected a whole number and a unit in quotes, as in {example}"),
            None => format!("expected {}", in_toml_terms(expected)),
        };
        return Explanation { what: format!("{prefix}is {}", in_toml_terms(actual)), next: Some(next) };
    }

    if let Some(rest) = message.strip_prefix("invalid value: ") {
        let (actual, expected) = rest.split_once(", expected ").unwrap_or((rest, "something else"));
        let next =
            format!("expected {}", valid_range(key, expected).unwrap_or_else(|| in_toml_terms(expected)));
        return Explanation { what: format!("{prefix}is {}", in_toml_terms(actual)), next: Some(next) };
    }

    // Compose allows underscores in the name of a service, but a manifest does not allow them in the name of a process.
    // Suggest a valid name, and keep the old one as an alias.
    let is_process_name = path.and_then(|path| path.strip_prefix("processes.")) == Some(key);
    let next = if is_process_name && key.contains('_') {
        Some(format!("name it {}, with aliases = [{key:?}]", key.replace('_', "-")))
    } else {
        None
    };
    Explanation { what: format!("{prefix}{message}"), next }
}

/// The table of a key, from the path of the error: that can be the key itself or, for a table with a heading, something
/// below it.
fn table_of<'a>(path: Option<&'a str>, key: &str) -> Option<&'a str> {
    let path = path?;

    let mut rest = path;
    while let Some((table, last)) = rest.rsplit_once('.') {
        if last == key {
            return Some(table);
        }
        rest = table;
    }

    let is_at_top = rest == key;
    if is_at_top { None } else { path.rsplit_once('.').map(|(table, _)| table) }
}

/// The valid range of a number; the parser knows only its type.
fn valid_range(key: &str, wanted: &str) -> Option<String> {
    match (key, wanted) {
        ("port" | "listen", "u16") => Some("a whole number from 1 to 65535".to_owned()),
        ("replicas", "u32") => Some(format!("a whole number from 0 to {}", limits::REPLICAS)),
        (_, "u16") => Some(format!("a whole number from 0 to {}", u16::MAX)),
        (_, "u32") => Some(format!("a whole number from 0 to {}", u32::MAX)),
        (_, "u64" | "usize") => Some("a whole number, 0 or greater".to_owned()),
        _ => None,
    }
}

/// Serde's names of types in terms of TOML.
fn in_toml_terms(words: &str) -> String {
    let renamed = match words {
        "a string" | "a borrowed string" => "text in quotes",
        "u16" | "u32" | "u64" | "usize" => "a whole number",
        "f64" => "a number",
        "a sequence" => "a list: [ … ]",
        "a map" => "a table: { … }",
        "sequence" => "a list",
        "map" => "a table",
        _ => match words.strip_prefix("struct ") {
            Some(_) => "a table: { … }",
            None => words,
        },
    };
    match renamed.split_once(' ') {
        Some(("integer", value)) => format!("the number {value}"),
        Some(("floating", value)) => format!("the number {}", value.trim_start_matches("point ")),
        Some(("boolean", value)) => value.to_owned(),
        Some(("string", value)) => format!("the text {value}"),
        _ => renamed.to_owned(),
    }
}

fn unit_example(key: &str) -> Option<&'static str> {
    match key {
        "memory" | "default_memory" | "size" => Some("\"256Mi\""),
        "interval" | "timeout" | "grace" | "stop_grace" | "deadline" | "every" => Some("\"5s\""),
        _ => None,
    }
}

fn example(key: &str) -> &'static str {
    match key {
        "app" => "\"shop\"",
        "ref" => "\"registry.example/shop:1.4\"",
        "image" => "{ ref = \"registry.example/shop:1.4\" }",
        "name" => "\"http\"",
        "process" => "\"web\"",
        "content" => "\"…\", or source = \"local.ini\"",
        "port" => "…, as one of the process's ports",
        "type" => "\"http\" or \"tcp\"",
        _ => unit_example(key).unwrap_or("…"),
    }
}

/// From "unknown field `a`, expected one of `b`, `c`": a, and b and c.
fn quoted_after(message: &str, start: &str) -> Option<(String, Vec<String>)> {
    let mut quoted = message.strip_prefix(start)?.split('`').skip(1).step_by(2).map(str::to_owned);
    Some((quoted.next()?, quoted.collect()))
}

/// Suggests the valid word that is nearest to a misspelt one, or else lists all valid words.
fn suggest_nearest(given: &str, valid: &[String]) -> String {
    let mut close_words = Vec::new();
    for word in valid {
        let distance = strsim::damerau_levenshtein(given, word);
        let tolerance = (word.len().max(given.len()) / 3).max(1);
        if distance <= tolerance || word.starts_with(given) {
            close_words.push((distance, word));
        }
    }

    match close_words.iter().min() {
        Some((_, word)) => format!("did you mean `{word}`?"),
        None => format!("expected one of: {}", valid.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn carets_stand_below_wide_characters() {
        let at = Some(Location::of("\t日本 = 語", &(10..13)));
        let error = ManifestError { file: "a".into(), at, path: None, what: "wrong".into(), next: None };
        assert_eq!(error.to_string(), "a:1:7: wrong\n  |\n1 | \t日本 = 語\n  | \t       ^^");
    }
}
