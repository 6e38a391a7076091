//! YAML, for which parsers use three dialects: 1.1 (PyYAML), 1.2 (Node's `yaml`) and mixtures (Go's `yaml.v3`, `js-yaml`).
//!
//! The output is the same in all of them: text that any parser could read differently is quoted. Unquoted input is text,
//! unless it is a number that keeps its spelling, or a boolean or null in all dialects: `NO`, `0644`, `3.10`, `12:30:45` and
//! `2026-12-24` are text.

use crate::{Fault, Fields, Read, Respelled, number};
use granit_parser::{Event, Marker, Parser, ScalarStyle, Tag};
use holdfast_types::limits;
use serde_json::{Number, Value as Json};
use std::{borrow::Cow, collections::BTreeMap, fmt::Write as _};

/// The maximum length of a simple key in bytes: parsers look for its colon within 1024 characters. A longer one is written
/// with a question mark.
const SIMPLE_KEY_BYTES: usize = 1000;

/// The parser's number for a value that has no anchor.
const NO_ANCHOR: usize = 0;

/// Words that some parser reads as a boolean or null, in any case.
const RESERVED_WORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

pub(crate) fn read(text: &str) -> Result<Read, Fault> {
    let mut builder = Builder::default();
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| fault(*error.marker(), error.info()))?;
        builder.add_event(event, span.start).map_err(|what| fault(span.start, what))?;
    }
    match builder.root {
        Some(Json::Object(fields)) => Ok(Read { fields, respelled: builder.respelled }),
        _ => Err(Fault::new("it is not a mapping")),
    }
}

fn fault(at: Marker, what: String) -> Fault {
    Fault { position: Some((at.line(), at.col() + 1)), what }
}

/// Builds a document from the events of the parser.
#[derive(Default)]
struct Builder {
    root: Option<Json>,
    open: Vec<Open>,
    /// The values of anchors by their numbers.
    anchors: BTreeMap<usize, Json>,
    /// The bytes that aliases have added.
    copied_bytes: usize,
    respelled: Vec<Respelled>,
}

/// An unfinished list or mapping.
struct Open {
    anchor: usize,
    inner: Inner,
}

enum Inner {
    List(Vec<Json>),
    Mapping { fields: Fields, key: Option<Key>, merged: Vec<Json> },
}

enum Key {
    Name(String),
    /// `<<`: merges the fields of its value, except those that exist.
    Merge,
}

impl Builder {
    /// Adds one event of the YAML parser to the document.
    fn add_event(&mut self, event: Event<'_>, at: Marker) -> Result<(), String> {
        match event {
            Event::DocumentStart { .. } if self.root.is_some() => {
                return Err("there is more than one document".into());
            }
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                let is_unquoted = matches!(style, ScalarStyle::Plain { .. });

                // If the enclosing mapping expects a key, this scalar is that key.
                if let Some(key_slot) = self.next_key_slot() {
                    let is_merge = is_unquoted && value == "<<";
                    *key_slot = Some(if is_merge { Key::Merge } else { Key::Name(value.into_owned()) });
                    return self.check_key();
                }

                // A tag says whether the scalar is text. Without a tag, a quoted scalar is text.
                let is_text = match core_tag(tag.as_deref())? {
                    Some(name) => name == "str",
                    None => !is_unquoted,
                };
                let value = if is_text { value.into_owned().into() } else { self.parse_unquoted(&value, at) };
                self.add_to_parent(value, anchor_id)?;
            }
            Event::SequenceStart { anchor_id, tag, .. } => {
                check_tag(tag.as_deref())?;
                self.begin(anchor_id, Inner::List(Vec::new()))?;
            }
            Event::MappingStart { anchor_id, tag, .. } => {
                check_tag(tag.as_deref())?;
                let mapping = Inner::Mapping { fields: Fields::new(), key: None, merged: Vec::new() };
                self.begin(anchor_id, mapping)?;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let Open { anchor, inner } = self.open.pop().expect("what ends has begun");
                self.add_to_parent(inner.into_json()?, anchor)?;
            }
            Event::Alias { anchor_id, .. } => self.put_copy_of(anchor_id)?,
            _ => {}
        }
        Ok(())
    }

    fn put_copy_of(&mut self, anchor: usize) -> Result<(), String> {
        let value = self.anchors.get(&anchor).ok_or("an alias refers to a value that contains it")?;
        self.copied_bytes += weight(value);
        if self.copied_bytes > limits::CONFIG_BYTES.bytes() as usize {
            return Err("it exceeds the namespace size limit once its aliases are expanded".into());
        }
        self.add_to_parent(value.clone(), NO_ANCHOR)
    }

    /// The slot for the next key, if a key comes next.
    fn next_key_slot(&mut self) -> Option<&mut Option<Key>> {
        match &mut self.open.last_mut()?.inner {
            Inner::Mapping { key, .. } if key.is_none() => Some(key),
            _ => None,
        }
    }

    /// Refuses a duplicate key.
    fn check_key(&self) -> Result<(), String> {
        match self.open.last().map(|open| &open.inner) {
            Some(Inner::Mapping { fields, key: Some(Key::Name(name)), .. }) if fields.contains_key(name) => {
                Err(format!("duplicate key {name}"))
            }
            _ => Ok(()),
        }
    }

    fn begin(&mut self, anchor: usize, inner: Inner) -> Result<(), String> {
        match self.next_key_slot() {
            Some(_) => Err("a list or mapping cannot be a key".into()),
            None => {
                self.open.push(Open { anchor, inner });
                Ok(())
            }
        }
    }

    fn add_to_parent(&mut self, value: Json, anchor: usize) -> Result<(), String> {
        if anchor != NO_ANCHOR {
            self.anchors.insert(anchor, value.clone());
        }
        match self.open.last_mut().map(|open| &mut open.inner) {
            None => self.root = Some(value),
            Some(Inner::List(items)) => items.push(value),
            Some(Inner::Mapping { fields, key, merged }) => match (key.take(), value) {
                (Some(Key::Name(name)), value) => drop(fields.insert(name, value)),
                (Some(Key::Merge), Json::Array(all)) => merged.extend(all),
                (Some(Key::Merge), value) => merged.push(value),
                (None, Json::String(name)) => {
                    *key = Some(Key::Name(name));
                    return self.check_key();
                }
                (None, _) => return Err("only text can be a key".into()),
            },
        }
        Ok(())
    }

    /// Reads an unquoted scalar.
    fn parse_unquoted(&mut self, text: &str, at: Marker) -> Json {
        match text {
            "" | "~" | "null" | "Null" | "NULL" => return Json::Null,
            "true" | "True" | "TRUE" => return true.into(),
            "false" | "False" | "FALSE" => return false.into(),
            _ => {}
        }

        // Some numbers are written in another spelling than JSON has, and those are read back as numbers too.
        let number = number(text)
            .or_else(|| crate::number::parsed(text).filter(|number| format_number(number) == text));
        if let Some(number) = number {
            return number.into();
        }

        self.respelled.extend(Respelled::of(|| key_path(&self.open), at.line(), text));
        text.into()
    }
}

/// The keys that lead to the next value, with slashes between them.
fn key_path(open: &[Open]) -> String {
    let mut names = Vec::new();
    for level in open {
        if let Inner::Mapping { key: Some(Key::Name(name)), .. } = &level.inner {
            names.push(name.as_str());
        }
    }
    names.join("/")
}

impl Inner {
    fn into_json(self) -> Result<Json, String> {
        let (mut fields, merged) = match self {
            Self::List(items) => return Ok(items.into()),
            Self::Mapping { fields, merged, .. } => (fields, merged),
        };
        for more in merged {
            let Json::Object(more) = more else {
                return Err("<< needs a mapping, or a list of mappings".into());
            };
            for (name, value) in more {
                fields.entry(name).or_insert(value);
            }
        }
        Ok(fields.into())
    }
}

/// The name of a tag, as in `str`. Refuses a tag that is not of the core schema.
fn core_tag(tag: Option<&Tag>) -> Result<Option<&str>, String> {
    let Some(tag) = tag else { return Ok(None) };
    match tag.core_suffix() {
        Some(name) => Ok(Some(name)),
        None => Err(format!("unknown tag {tag}")),
    }
}

/// Refuses a tag that is not of the core schema.
fn check_tag(tag: Option<&Tag>) -> Result<(), String> {
    core_tag(tag).map(|_name| ())
}

/// The approximate size of a value in bytes.
fn weight(value: &Json) -> usize {
    16 + match value {
        Json::String(text) => text.len(),
        Json::Array(items) => items.iter().map(weight).sum(),
        Json::Object(fields) => fields.iter().map(|(name, value)| name.len() + weight(value)).sum(),
        Json::Null | Json::Bool(_) | Json::Number(_) => 0,
    }
}

pub(crate) fn write(fields: &Fields) -> String {
    let mut out = String::new();
    if fields.is_empty() {
        out.push_str("{}\n")
    } else {
        write_mapping(&mut out, fields, 0)
    }
    out
}

fn write_mapping(out: &mut String, fields: &Fields, indent: usize) {
    for (name, value) in fields {
        let name = quote_if_needed(name);
        let _infallible = if name.len() > SIMPLE_KEY_BYTES {
            write!(out, "{:indent$}? {name}\n{:indent$}:", "", "")
        } else {
            write!(out, "{:indent$}{name}:", "")
        };
        write_value(out, value, indent + 2);
    }
}

/// Appends `value` as YAML to `out`, followed by a newline. `out` must end with the colon of a key or the dash of a
/// list item. Nested lines are indented by `indent` spaces.
fn write_value(out: &mut String, value: &Json, indent: usize) {
    match value {
        Json::Object(fields) if !fields.is_empty() => {
            out.push('\n');
            write_mapping(out, fields, indent);
        }
        Json::Array(items) if !items.is_empty() => {
            out.push('\n');
            for item in items {
                let _infallible = write!(out, "{:indent$}-", "");
                write_value(out, item, indent + 2);
            }
        }
        Json::String(value) if is_block(value) => {
            // In a block scalar, `|-` means no final newline, `|` means exactly one, and `|+` keeps all of them.
            let chomp = match value.strip_suffix('\n') {
                None => "-",
                Some(rest) if rest.ends_with('\n') => "+",
                Some(_) => "",
            };
            let _infallible = writeln!(out, " |{chomp}");
            for line in value.split_terminator('\n') {
                let _infallible =
                    if line.is_empty() { writeln!(out) } else { writeln!(out, "{:indent$}{line}", "") };
            }
        }
        Json::String(value) => out.extend([" ", &quote_if_needed(value), "\n"]),
        Json::Number(value) => out.extend([" ", &format_number(value), "\n"]),
        // Booleans, null and empty collections are written as in JSON.
        value => out.extend([" ", &value.to_string(), "\n"]),
    }
}

/// A number for all parsers: YAML 1.1 needs a point and a sign before an exponent.
fn format_number(number: &Number) -> String {
    let text = number.to_string();
    let Some((front, exponent)) = text.split_once('e') else { return text };
    let point = if front.contains('.') { "" } else { ".0" };
    let sign = if exponent.starts_with(['-', '+']) { "" } else { "+" };
    format!("{front}{point}e{sign}{exponent}")
}

/// Whether a text can be written as a literal block.
fn is_block(text: &str) -> bool {
    let has_line_of_spaces = text.split('\n').any(|line| !line.is_empty() && line.trim().is_empty());
    text.contains('\n')
        && !text.starts_with(char::is_whitespace)
        && text.chars().all(|letter| letter == '\n' || is_printed(letter))
        && !has_line_of_spaces
}

/// Whether a character needs no escape: no control character, line end of YAML 1.1 or byte order mark.
fn is_printed(letter: char) -> bool {
    match letter {
        '\t' => true,
        '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => false,
        letter => !letter.is_control(),
    }
}

/// A text, quoted unless all parsers read it as text without quotes.
fn quote_if_needed(text: &str) -> Cow<'_, str> {
    let is_plain = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b" _./@%+,=:-".contains(&byte))
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !RESERVED_WORDS.iter().any(|word| text.eq_ignore_ascii_case(word));
    if is_plain {
        return text.into();
    }

    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for letter in text.chars() {
        match letter {
            '"' | '\\' => quoted.extend(['\\', letter]),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            letter if is_printed(letter) => quoted.push(letter),
            letter => {
                let _infallible = write!(quoted, "\\u{:04x}", u32::from(letter));
            }
        }
    }
    quoted.push('"');
    quoted.into()
}
