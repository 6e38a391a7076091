//! Values in files: documents, dotenv files and directories.
//!
//! Invariant: exported values are imported unchanged, with their types, descriptions and tags, if the format can represent
//! them. If it cannot, the export reports it.

mod directory;
mod document;
mod dotenv;
#[cfg(test)]
mod round_trips;

use super::{edits, parse_value};
use crate::failure::Failure;
use clap::ValueEnum;
use holdfast_api::{Code, Problem, ValueBody, exact_json};
use holdfast_client::render::Keys;
use holdfast_domain::config::InvalidValue;
use holdfast_formats::{Respelled, without_line_end};
use holdfast_types::{ConfigKey, ParseError, ValueKind, limits};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

pub use directory::write as write_folder;

/// The format of exported and imported values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// A directory with one file per key
    Dir,
    /// A JSON object
    Json,
    /// A YAML mapping
    Yaml,
    /// A TOML document
    Toml,
    /// Lines of NAME=value
    Dotenv,
}

/// Values by their keys, each with its type.
pub type Values = BTreeMap<ConfigKey, ValueBody>;

/// Imported values.
#[derive(Debug, Default)]
pub struct Source {
    /// The valid values.
    pub values: Values,
    /// Invalid keys and values.
    pub rejected: Vec<InvalidEntry>,
    /// Keys that have an invalid value, or may have a value: they are not absent.
    pub possibly_present: BTreeSet<ConfigKey>,
    /// Keys whose type is a guess, because the source has none.
    pub keys_with_guessed_type: BTreeSet<ConfigKey>,
    /// Whether the keys are names of variables, and the types are unknown.
    pub has_variable_names: bool,
    /// Unquoted numbers and booleans that became text, because they would be written differently.
    pub respelled: BTreeMap<ConfigKey, Vec<Respelled>>,
    /// Messages about values that may be read differently than expected.
    pub notes: Vec<String>,
}

/// The message for a number or boolean that is written differently.
pub fn respelled_note(key: &str, each: &Respelled) -> String {
    let location = if each.line > 0 { format!("line {}: ", each.line) } else { String::new() };
    format!(
        "{location}{key}: {} is a {} and becomes {}; quote it to keep its spelling",
        each.spelled,
        holdfast_formats::kind(&each.value),
        each.value
    )
}

/// An invalid key or value.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct InvalidEntry {
    /// The entry's source: a file, or a key of etcd.
    pub at: String,
    /// The reason.
    pub why: String,
}

/// Why a key or a value is not imported.
#[derive(Debug, thiserror::Error)]
pub enum EntryError {
    /// The key is invalid.
    #[error(transparent)]
    Key(#[from] ParseError),
    /// A key of etcd is not text.
    #[error("its key is not UTF-8")]
    KeyNotUtf8,
    /// A key of etcd consists of the prefix alone.
    #[error("it is empty without the prefix")]
    EmptyKey,
    /// The file with the value cannot be read.
    #[error("{0}")]
    Unreadable(io::Error),
    /// The type, description or tags of the value are invalid.
    #[error("{0}")]
    Annotations(serde_json::Error),
    /// The value does not have its type.
    #[error(transparent)]
    Value(#[from] InvalidValue),
    /// The value has a number that cannot be kept exactly.
    #[error("{}", exact_json::LOST)]
    LongNumber,
    /// A binary value cannot be decoded.
    #[error("it is not base64")]
    NotBase64,
    /// The type needs a string, and the document has something else.
    #[error("a value of type {kind} must be a string")]
    NotString { kind: ValueKind },
}

impl Source {
    /// Whether a key may have a value. An invalid one can be a directory with more keys.
    pub fn has(&self, key: &ConfigKey) -> bool {
        let mut above = key.as_str().match_indices('/').map(|(end, _)| &key.as_str()[..end]);
        self.values.contains_key(key)
            || self.possibly_present.contains(key)
            || above.any(|part| self.possibly_present.contains(part))
    }

    /// Adds a value, or rejects an invalid or duplicate one.
    pub fn add(&mut self, at: &str, key: Result<ConfigKey, EntryError>, body: Result<ValueBody, EntryError>) {
        match (key, body) {
            (Ok(key), Ok(_)) if self.values.contains_key(&key) => {
                self.rejected.push(InvalidEntry { at: at.to_owned(), why: format!("duplicate key {key}") });
            }
            (Ok(key), Ok(body)) => {
                if body.kind.is_none() {
                    self.keys_with_guessed_type.insert(key.clone());
                }
                self.values.insert(key, ValueBody { kind: Some(kind(&body)), ..body });
            }
            (Ok(key), Err(why)) => {
                self.possibly_present.insert(key);
                self.rejected.push(InvalidEntry { at: at.to_owned(), why: why.to_string() });
            }
            (Err(why), _) => self.rejected.push(InvalidEntry { at: at.to_owned(), why: why.to_string() }),
        }
    }

    /// Adds a value without a type, and without the line end of a single line.
    pub fn add_untyped(&mut self, at: &str, key: Result<ConfigKey, EntryError>, bytes: &[u8]) {
        let bytes = without_line_end(bytes);
        self.add_text(at, key, parse_value::detect_kind(bytes), bytes, 0);
    }

    /// Adds unquoted text with a detected type. The type is not kept, because the server detects the same one, except for
    /// binary values, which are base64 text.
    fn add_text(
        &mut self,
        at: &str,
        key: Result<ConfigKey, EntryError>,
        kind: ValueKind,
        bytes: &[u8],
        line: usize,
    ) {
        let text = std::str::from_utf8(bytes).unwrap_or_default();
        if kind == ValueKind::String
            && let Ok(key) = &key
            && let Some(number) = Respelled::of(|| at.to_owned(), line, text)
        {
            self.respelled.insert(key.clone(), vec![number]);
        }

        let kept_kind = if kind == ValueKind::Binary { Some(kind) } else { None };
        let body = match parse_value::body(kind, bytes) {
            Ok(body) => Ok(ValueBody { kind: kept_kind, ..body }),
            Err(error) => Err(EntryError::Value(error)),
        };
        self.add(at, key, body);
    }
}

/// The format of a file or directory, from its name.
pub fn format_of(path: &Path) -> Option<Format> {
    if path.is_dir() || path.as_os_str().to_string_lossy().ends_with('/') {
        return Some(Format::Dir);
    }
    let name = path.file_name()?.to_string_lossy().to_lowercase();
    if name == ".env" || name.starts_with(".env.") {
        return Some(Format::Dotenv);
    }
    match name.rsplit_once('.') {
        Some((_, "json")) => Some(Format::Json),
        Some((_, "yaml" | "yml")) => Some(Format::Yaml),
        Some((_, "toml")) => Some(Format::Toml),
        Some((_, "env")) => Some(Format::Dotenv),
        _ => None,
    }
}

/// Reads the values in a file or a directory. If `format` is `None`, the format is detected from `path`.
pub fn read(path: &Path, format: Option<Format>, keys: Keys) -> Result<Source, Failure> {
    let Some(format) = format.or_else(|| format_of(path)) else {
        let what = format!("cannot detect the format of {} from its name", path.display());
        return Err(Failure::usage(what, "--format dir, json, yaml, toml or dotenv"));
    };
    if keys == Keys::Levels && matches!(format, Format::Dir | Format::Dotenv) {
        let what = format!("{} cannot be nested: --nested is for JSON, YAML and TOML", path.display());
        return Err(Failure::usage(what, "leave --nested out"));
    }
    if format == Format::Dir {
        return directory::read(path);
    }

    // A file is larger than the values in it, so allow twice the size of a namespace.
    let bytes = edits::read_file(path, 2 * limits::CONFIG_BYTES.bytes())?;
    let file_name =
        if path.as_os_str() == "-" { "standard input".to_owned() } else { path.display().to_string() };
    let text = String::from_utf8(bytes).map_err(|error| {
        let what = format!("{file_name} is not UTF-8 at byte {}", error.utf8_error().valid_up_to());
        Failure::from(Problem::new(Code::InvalidRequest, what))
    })?;

    // Some editors begin a file with a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    let source = match document_of(format) {
        Some(document_format) => document::read(document_format, text, keys),
        None => dotenv::read(text),
    };
    source.map_err(|fault| {
        let what = match fault.position {
            Some((line, column)) => format!("{file_name}:{line}:{column}: {}", fault.what),
            None => format!("{file_name}: {}", fault.what),
        };
        Failure::from(Problem::new(Code::InvalidValue, what))
    })
}

/// The format of a document; none for directories and dotenv files.
fn document_of(format: Format) -> Option<holdfast_formats::Format> {
    match format {
        Format::Json => Some(holdfast_formats::Format::Json),
        Format::Yaml => Some(holdfast_formats::Format::Yaml),
        Format::Toml => Some(holdfast_formats::Format::Toml),
        Format::Dotenv | Format::Dir => None,
    }
}

/// An exported document.
#[derive(Debug)]
pub struct Written {
    /// The document.
    pub bytes: Vec<u8>,
    /// Messages about what it cannot represent.
    pub losses: Vec<String>,
}

/// Exports values as one document.
///
/// # Errors
/// The format cannot represent them.
pub fn write(values: &Values, format: Format) -> Result<Written, Failure> {
    match (document_of(format), format) {
        (Some(format), _) => {
            let written = holdfast_formats::write(format, &document::fields(values)).map_err(unwritable)?;
            Ok(Written { bytes: written.text.into_bytes(), losses: Vec::new() })
        }
        (None, Format::Dir) => {
            Err(Failure::usage("a directory is not a document", "name a directory to write to"))
        }
        (None, _) => dotenv::write(values).map_err(unwritable),
    }
}

fn unwritable(why: holdfast_formats::Unwritable) -> Failure {
    Failure::usage(why.to_string(), "--format json or yaml")
}

/// The type of a value.
pub fn kind(body: &ValueBody) -> ValueKind {
    body.kind.unwrap_or_else(|| holdfast_formats::kind(&body.value))
}

#[cfg(test)]
pub(super) mod samples {
    use super::*;

    /// A value of every kind, and some that are easily confused with others.
    pub fn values() -> Values {
        let of = |kind, bytes: &[u8]| parse_value::body(kind, bytes).expect("a value");
        let mut values: Values = [
            ("a", of(ValueKind::String, b"x")),
            ("a/b", of(ValueKind::String, b" # 'quoted' \"twice\" $HOME \\ ")),
            ("a/number-like", of(ValueKind::String, b"20")),
            ("a/version", of(ValueKind::String, b"1.10")),
            ("a/yes", of(ValueKind::String, b"yes")),
            ("a/null", of(ValueKind::String, b"null")),
            ("a/empty", of(ValueKind::String, b"")),
            ("b.c", of(ValueKind::Number, b"20")),
            ("b.d", of(ValueKind::Number, b"-1.5")),
            ("b.e", of(ValueKind::Boolean, b"true")),
            ("c", of(ValueKind::Json, br#"{"value":[1,null,"a"],"kind":"x"}"#)),
            ("d", of(ValueKind::Json, b"\"a string of JSON\"")),
            ("e", of(ValueKind::Text, "one\n  two: ä\n\n".as_bytes())),
            ("f", of(ValueKind::Text, b"one line")),
            ("g", of(ValueKind::Text, b"\n\ttab\r\n# end")),
            ("long", of(ValueKind::String, "many words  and two blanks ".repeat(20).as_bytes())),
            ("longer", of(ValueKind::Text, "many words  and two blanks \n".repeat(20).as_bytes())),
            ("h", of(ValueKind::Binary, &[0, 159, 146, 150])),
            ("i", of(ValueKind::Secret, b"db/password")),
            (".hidden", of(ValueKind::Number, b"1")),
        ]
        .into_iter()
        .map(|(key, body)| (key.parse().expect("a key"), body))
        .collect();
        let described = values.get_mut("b.c").expect("there");
        described.description = Some("connections, \"at most\"\nsecond line".to_owned());
        described.tags = Some(vec!["db".parse().expect("a tag")]);
        values
    }

    /// The same with all optional fields.
    pub fn complete(values: &Values) -> Values {
        let mut values = values.clone();
        for body in values.values_mut() {
            body.kind = Some(kind(body));
            body.description.get_or_insert_default();
            body.tags.get_or_insert_default();
        }
        values
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_file(name: &str, text: &str) -> Source {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("written");
        read(&path, None, Keys::Whole).expect(name)
    }

    #[test]
    fn ignores_byte_order_mark() {
        for (name, text) in [("a.json", "{\"pool\": 8}"), ("a.yaml", "pool: 8\r\n"), ("a.env", "pool=8\r\n")]
        {
            let source = read_file(name, &format!("\u{feff}{text}"));
            assert_eq!(source.values.get("pool").map(kind), Some(ValueKind::Number), "{name}");
        }
    }

    #[test]
    fn undeclared_types_are_marked_as_guessed() {
        let annotated = r#"{"a": "x\ty", "b": 1, "c": {"kind": "string", "value": ""}, "d": {"value": ""}}"#;
        let all = [
            ("a.json", annotated, "a b d"),
            ("a.yaml", annotated, "a b d"),
            ("a.env", "a='x\ty'\nb=1\nc=\nd=", "a b c d"),
        ];
        for (name, text, guessed) in all {
            let source = read_file(name, text);
            let found: Vec<&str> = source.keys_with_guessed_type.iter().map(ConfigKey::as_str).collect();
            assert_eq!(found.join(" "), guessed, "{name}");
            let kinds: Vec<_> = source.values.values().map(|body| body.kind).collect();
            let wanted = [ValueKind::Text, ValueKind::Number, ValueKind::String, ValueKind::String];
            assert_eq!(kinds, wanted.map(Some), "{name}");
        }
    }

    #[test]
    fn detects_format_from_file_name() {
        for (name, format) in [
            ("a.json", Some(Format::Json)),
            ("b/a.YML", Some(Format::Yaml)),
            (".env", Some(Format::Dotenv)),
            (".env.local", Some(Format::Dotenv)),
            ("prod.env", Some(Format::Dotenv)),
            ("new/", Some(Format::Dir)),
            ("/tmp", Some(Format::Dir)),
            ("new", None),
            ("-", None),
        ] {
            assert_eq!(format_of(Path::new(name)), format, "{name}");
        }
    }
}
