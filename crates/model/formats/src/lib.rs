//! Configuration values as JSON, YAML, TOML and dotenv: one reader and one writer of each format, for the command line,
//! the server and clients.
//!
//! Invariants:
//! - what is written is read back unchanged, also by common parsers. If dotenv has no such notation for a value,
//!   [`Written::lost`] names it.
//! - numbers keep their spelling: one that would be written differently is text, as `3.10` and `0644`. In JSON it stays a
//!   number, and [`Read::respelled`] lists it.
//!
//! Read in this order: `number`, `json`, `yaml`, `toml`, `dotenv`, `levels`, `annotated`.

mod number;

pub mod dotenv;
mod json;
mod toml;
mod yaml;

mod annotated;
mod nested_keys;

pub use annotated::{Annotated, is_annotated};
pub use nested_keys::levels;
pub use number::number;

use holdfast_types::ValueKind;
use serde_json::{Map, Value as Json};
use std::{fmt, str::FromStr};

/// The format of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A JSON object.
    Json,
    /// A YAML mapping.
    Yaml,
    /// A TOML document.
    Toml,
    /// Lines of `NAME=value`.
    Env,
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "json" => Ok(Self::Json),
            "yaml" => Ok(Self::Yaml),
            "toml" => Ok(Self::Toml),
            "env" | "dotenv" => Ok(Self::Env),
            _ => Err("must be env, json, yaml or toml".to_owned()),
        }
    }
}

/// Values by their keys.
pub type Fields = Map<String, Json>;

/// A parsed document.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Read {
    /// The document's values. Integers of JSON that do not fit into 64 bits are marked, see
    /// [`holdfast_api::exact_json`].
    pub fields: Fields,
    /// Numbers and booleans that would be written differently.
    pub respelled: Vec<Respelled>,
}

/// A number or boolean that would be written differently than it is in the document.
#[derive(Clone, Debug, PartialEq)]
pub struct Respelled {
    /// The value's key, with a slash between levels; in JSON only the last name.
    pub key: String,
    /// The value's line, from 1.
    pub line: usize,
    /// The value's spelling in the document.
    pub spelled: String,
    pub value: Json,
}

impl Respelled {
    /// A text in a document, if common parsers read it as a number or boolean.
    pub fn of(key: impl FnOnce() -> String, line: usize, spelled: &str) -> Option<Self> {
        let value = match spelled.to_ascii_lowercase().as_str() {
            "yes" | "on" => true.into(),
            "no" | "off" => false.into(),
            _ => number::parsed(spelled).filter(|number| number.to_string() != spelled)?.into(),
        };
        Some(Self { key: key(), line, spelled: spelled.to_owned(), value })
    }
}

/// A text is not a valid document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Fault {
    /// Line and column, from 1.
    pub position: Option<(usize, usize)>,
    /// The error.
    pub what: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.position {
            Some((line, column)) => write!(f, "line {line}, column {column}: {}", self.what),
            None => f.write_str(&self.what),
        }
    }
}

impl Fault {
    fn new(what: impl Into<String>) -> Self {
        Self { position: None, what: what.into() }
    }

    /// An error at a byte of a text.
    fn at(text: &str, byte: usize, what: impl Into<String>) -> Self {
        let before = &text.as_bytes()[..byte.min(text.len())];
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        let column = before.iter().rev().take_while(|byte| **byte != b'\n').count() + 1;
        Self { position: Some((line, column)), what: what.into() }
    }
}

/// Converts byte offsets in `line` to lines.
fn with_lines(text: &str, mut respelled: Vec<Respelled>) -> Vec<Respelled> {
    if !respelled.is_empty() {
        let line_ends: Vec<usize> = text.match_indices('\n').map(|(index, _)| index).collect();
        for value in &mut respelled {
            let offset = value.line;
            value.line = line_ends.partition_point(|end| *end < offset) + 1;
        }
    }
    respelled
}

/// Parses a document. Variables are text; [`dotenv::read`] also tells which are quoted.
///
/// # Errors
/// It is invalid, or has a duplicate key.
pub fn read(format: Format, text: &str) -> Result<Read, Fault> {
    match format {
        Format::Json => json::read(text),
        Format::Yaml => yaml::read(text),
        Format::Toml => toml::read(text),
        Format::Env => {
            let fields = dotenv::read(text)?
                .into_iter()
                .map(|variable| (variable.name, variable.text.into()))
                .collect();
            Ok(Read { fields, respelled: Vec::new() })
        }
    }
}

/// The maximum number of names in a message.
const LISTED_NAMES_MAX: usize = 10;

/// A document as text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Written {
    pub text: String,
    /// Variables that only a POSIX shell reads correctly; a comment in the text says so.
    pub shell_only: Vec<String>,
    /// Variables that are left out, because some parsers would read their lines as other variables; also a comment.
    pub left_out: Vec<String>,
}

impl Written {
    /// Messages about values that not every parser reads correctly.
    pub fn lost(&self) -> Vec<String> {
        let mut lost = Vec::new();
        if !self.shell_only.is_empty() {
            lost.push(format!("only a POSIX shell reads {} correctly", short_list(&self.shell_only)));
        }
        if !self.left_out.is_empty() {
            let why = "parsers of .env files would read their lines as other variables";
            lost.push(format!("left out: {}; {why}", short_list(&self.left_out)));
        }
        lost
    }
}

fn short_list(names: &[String]) -> String {
    match names.len() {
        0..=LISTED_NAMES_MAX => names.join(", "),
        count => format!("{} and {} more", names[..LISTED_NAMES_MAX].join(", "), count - LISTED_NAMES_MAX),
    }
}

/// Writes values as a document.
///
/// # Errors
/// The format cannot represent them.
pub fn write(format: Format, fields: &Fields) -> Result<Written, Unwritable> {
    let text = match format {
        Format::Json => serde_json::to_string_pretty(fields).expect("JSON is written as JSON") + "\n",
        Format::Yaml => yaml::write(fields),
        Format::Toml => toml::write(fields)?,
        Format::Env => return dotenv::write(fields),
    };
    Ok(Written { text, ..Written::default() })
}

/// A format cannot represent some values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unwritable {
    /// Two keys are one variable.
    #[error("{one} and {other} would both be {name}; select one with a prefix")]
    SameVariable {
        name: String,
        /// One key.
        one: String,
        other: String,
    },
    /// A key has a value, and is also a level with other keys.
    #[error("{outer} has a value and {inner} is inside of it; select one with a prefix")]
    Inside {
        /// The value.
        outer: String,
        /// What is inside of it.
        inner: String,
    },
    /// A value that variables cannot represent.
    #[error("{0} contains a NUL byte, which variables cannot hold")]
    ZeroByte(String),
    /// A value that TOML cannot represent.
    #[error("{key} cannot be written as TOML: {why}")]
    Toml { key: String, why: String },
}

/// The detected type of a value in a document.
pub fn kind(value: &Json) -> ValueKind {
    match value {
        Json::String(text) if text.contains(char::is_control) => ValueKind::Text,
        Json::String(_) => ValueKind::String,
        Json::Number(_) => ValueKind::Number,
        Json::Bool(_) => ValueKind::Boolean,
        Json::Null | Json::Array(_) | Json::Object(_) => ValueKind::Json,
    }
}

/// A value from a file or a pipe, without the line end of a single line: `echo` and editors add it, and it is no part of a
/// password or a number. Text with more lines, as a private key, and binary values are unchanged.
pub fn without_line_end(bytes: &[u8]) -> &[u8] {
    let Some(line) = bytes.strip_suffix(b"\n") else { return bytes };
    let is_single_line_of_text =
        !line.contains(&b'\n') && !line.contains(&0) && std::str::from_utf8(line).is_ok();
    if !is_single_line_of_text {
        return bytes;
    }
    line.strip_suffix(b"\r").unwrap_or(line)
}
