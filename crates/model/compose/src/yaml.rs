//! YAML as Compose reads it: a tree with lines, anchors, merge keys, `!reset` and `!override`.

use crate::{Message, Topic, passwords::MARK};
use granit_parser::{Event, Marker, Parser, ScalarStyle, Tag};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

/// Lists and mappings inside each other.
const DEPTH_MAX: usize = 32;
/// Entries of one list or mapping.
pub(crate) const ENTRIES_MAX: usize = 1024;
/// The bytes that anchors and aliases may copy.
const COPIED_BYTES_MAX: usize = 8 << 20;

/// A position in a file.
#[derive(Clone, Debug, Default)]
pub(crate) struct At {
    pub file: Rc<str>,
    /// Where the file's relative paths begin, relative to the folder.
    pub directory: Rc<str>,
    pub line: usize,
    pub column: usize,
    /// Whether the value here has text from a file of variables or from the shell, which is not in the repository.
    pub has_private_text: bool,
}

impl At {
    pub fn new(file: &str, directory: &str) -> Self {
        Self { file: file.into(), directory: directory.into(), line: 1, column: 1, has_private_text: false }
    }

    pub fn on(&self, line: usize) -> Self {
        Self { line, ..self.clone() }
    }

    pub fn message(&self, text: &str) -> Message {
        let file = self.file.to_string();
        let text = text.replace(MARK, "");
        Message { file, lines: vec![self.line], column: self.column, text, topic: Topic::Other }
    }
}

/// Why a text cannot be interpolated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ValueProblem {
    pub text: String,
    pub topic: Topic,
}

impl ValueProblem {
    /// This text as the only problem of a value.
    pub fn only(text: impl Into<String>) -> BTreeSet<Self> {
        [Self { text: text.into(), topic: Topic::Other }].into()
    }

    /// The problem that a variable has no value. `advice` goes on from "is not set".
    pub fn unset(name: &str, advice: &str) -> Self {
        Self {
            text: format!("the variable {name} is not set{advice}"),
            topic: Topic::MissingVariable(name.to_owned()),
        }
    }
}

/// A value. That of a mapping has the line of its key.
#[derive(Clone, Default)]
pub(crate) struct Node {
    pub at: At,
    pub value: Value,
    /// Whether it replaces the value of an earlier file, instead of being merged into it.
    pub replaces: bool,
}

#[derive(Clone, Default)]
pub(crate) enum Value {
    #[default]
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
    /// A text that cannot be interpolated, and why. That is an error only if it is used.
    Invalid(BTreeSet<ValueProblem>),
}

impl Node {
    pub fn new(at: &At, value: Value) -> Self {
        Self { at: at.clone(), value, replaces: false }
    }

    pub const fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    pub fn text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    pub fn is_true(&self) -> bool {
        self.text().is_some_and(|text| ["true", "yes", "on", "y"].contains(&&*text.to_lowercase()))
    }

    /// The entries of a mapping; none of anything else.
    pub fn entries(&self) -> &[(String, Self)] {
        if let Value::Map(entries) = &self.value { entries } else { &[] }
    }

    pub fn entries_mut(&mut self) -> &mut [(String, Self)] {
        if let Value::Map(entries) = &mut self.value { entries } else { &mut [] }
    }

    /// The items of a list. Any other value is its own only item.
    pub fn items(&self) -> &[Self] {
        match &self.value {
            Value::Null => &[],
            Value::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    /// The value of a key, even if it is null.
    pub fn entry(&self, key: &str) -> Option<&Self> {
        self.entries().iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub fn get(&self, key: &str) -> Option<&Self> {
        self.entry(key).filter(|value| !value.is_null())
    }

    pub fn text_of(&self, key: &str) -> Option<&str> {
        self.get(key)?.text()
    }

    pub fn items_of(&self, key: &str) -> &[Self] {
        self.get(key).map_or(&[], Self::items)
    }

    pub fn entries_of(&self, key: &str) -> &[(String, Self)] {
        self.get(key).map_or(&[], Self::entries)
    }

    pub fn take(&mut self, key: &str) -> Option<Self> {
        let Value::Map(entries) = &mut self.value else { return None };
        Some(entries.remove(entries.iter().position(|(name, _)| name == key)?).1)
    }

    pub fn weight(&self) -> Weight {
        let mut weight = Weight { bytes: 64, depth: 0 };
        match &self.value {
            Value::Null => {}
            Value::Text(text) => weight.bytes += text.len(),
            Value::Invalid(problems) => {
                weight.bytes += problems.iter().map(|problem| problem.text.len()).sum::<usize>()
            }
            Value::List(items) => {
                for item in items {
                    weight.add_child(item);
                }
            }
            Value::Map(entries) => {
                for (key, value) in entries {
                    weight.bytes += key.len();
                    weight.add_child(value);
                }
            }
        }
        weight
    }
}

/// The approximate size of a node, and the levels below it.
pub(crate) struct Weight {
    pub bytes: usize,
    depth: usize,
}

impl Weight {
    fn add_child(&mut self, child: &Node) {
        let child = child.weight();
        self.bytes += child.bytes;
        self.depth = self.depth.max(child.depth + 1);
    }
}

/// Sets a key, which keeps its place if it has one.
pub(crate) fn set(entries: &mut Vec<(String, Node)>, key: String, value: Node) {
    match entries.iter_mut().find(|(name, _)| *name == key) {
        Some((_, earlier)) => *earlier = value,
        None => entries.push((key, value)),
    }
}

/// A text is not YAML that Compose reads.
#[derive(Debug, thiserror::Error)]
pub(crate) enum YamlError {
    /// The parser refuses the text.
    #[error("invalid YAML: {detail}")]
    Syntax { detail: String },
    /// The file is empty, or its top is not a mapping.
    #[error("expected a mapping with `services`")]
    NoMapping,
    /// The file has a second document.
    #[error("more than one document; put each into a file, and name them all with -f")]
    SeveralDocuments,
    /// A scalar contains [`MARK`].
    #[error("a NUL character")]
    Nul,
    /// A tag is not one of YAML or of Compose.
    #[error("unknown tag {name}; put the value in quotes")]
    UnknownTag { name: String },
    /// An alias is inside the value of its anchor.
    #[error("an alias refers to a value that contains it")]
    RecursiveAlias,
    /// Lists and mappings exceed [`DEPTH_MAX`].
    #[error("nested too deeply")]
    TooDeep,
    /// Anchors and aliases copy too much, or too deep a value.
    #[error("too large once its aliases are expanded")]
    TooLarge,
    /// A list or a mapping exceeds [`ENTRIES_MAX`].
    #[error("too many entries (maximum {ENTRIES_MAX})")]
    TooManyEntries,
    /// A mapping has a key twice.
    #[error("duplicate key {key}; remove one")]
    DuplicateKey { key: String },
    /// A key is a list, a mapping or null.
    #[error("only text can be a key")]
    KeyNotText,
    /// The value of `<<` cannot be merged.
    #[error("<< needs a mapping, or a list of mappings")]
    InvalidMerge,
}

/// Parses the file that begins at `start`.
pub(crate) fn parse(text: &str, start: &At) -> Result<Node, (At, YamlError)> {
    let mut builder = Builder::default();
    for event in Parser::new_from_str(text.trim_start_matches('\u{feff}')) {
        let (event, span) = event.map_err(|error| {
            (position(start, error.marker()), YamlError::Syntax { detail: error.info().to_string() })
        })?;
        let at = position(start, &span.start);
        builder.add_event(event, &at).map_err(|problem| (at, problem))?;
    }

    let root = builder.root.filter(|root| matches!(root.value, Value::Map(_)));
    root.ok_or_else(|| (start.clone(), YamlError::NoMapping))
}

fn position(file: &At, marker: &Marker) -> At {
    At { column: marker.col() + 1, ..file.on(marker.line()) }
}

#[derive(Default)]
struct Builder {
    root: Option<Node>,
    open: Vec<Open>,
    anchors: BTreeMap<usize, Node>,
    copied_bytes: usize,
}

/// An unfinished list or mapping.
struct Open {
    node: Node,
    anchor: usize,
    is_reset: bool,
    key: Option<Node>,
}

impl Open {
    fn new(at: &At, value: Value, anchor: usize, tag: Option<&Tag>) -> Result<Self, YamlError> {
        let custom_tag = tag.map(ToString::to_string).filter(|name| !name.starts_with("tag:yaml.org,"));
        if let Some(name) = &custom_tag
            && name != "!reset"
            && name != "!override"
        {
            return Err(YamlError::UnknownTag { name: name.clone() });
        }

        let is_reset = custom_tag.as_deref() == Some("!reset");
        let node = Node { at: at.clone(), value, replaces: custom_tag.is_some() };
        Ok(Self { node, anchor, is_reset, key: None })
    }

    const fn expects_key(&self) -> bool {
        self.key.is_none() && matches!(self.node.value, Value::Map(_))
    }
}

impl Builder {
    /// Adds one event of the YAML parser to the tree. `self.open` is the stack of lists and mappings that have started
    /// and not yet ended.
    fn add_event(&mut self, event: Event<'_>, at: &At) -> Result<(), YamlError> {
        match event {
            Event::DocumentStart { .. } if self.root.is_some() => {
                return Err(YamlError::SeveralDocuments);
            }
            Event::Scalar { value, .. } if value.contains(MARK) => return Err(YamlError::Nul),
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                let is_key = self.open.last().is_some_and(Open::expects_key);
                let is_tagged_as_text = tag.as_deref().and_then(Tag::core_suffix) == Some("str");
                let is_quoted = !matches!(style, ScalarStyle::Plain { .. });
                let is_verbatim = is_key || is_tagged_as_text || is_quoted;
                let value =
                    if is_verbatim { Value::Text(value.into_owned()) } else { parse_unquoted(&value) };

                // A scalar can have an anchor and a tag, so it is opened and closed like a list or a mapping.
                let scalar = Open::new(at, value, anchor_id, tag.as_deref())?;
                self.close(scalar)?;
            }
            Event::SequenceStart { anchor_id, tag, .. } => {
                let list = Open::new(at, Value::List(Vec::new()), anchor_id, tag.as_deref())?;
                self.open.push(list);
            }
            Event::MappingStart { anchor_id, tag, .. } => {
                let mapping = Open::new(at, Value::Map(Vec::new()), anchor_id, tag.as_deref())?;
                self.open.push(mapping);
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let finished = self.open.pop().expect("what ends has begun");
                self.close(finished)?;
            }
            Event::Alias { anchor_id, .. } => {
                // An anchor is recorded only when its value ends. If it is unknown, this alias is inside that value.
                let Some(node) = self.anchors.get(&anchor_id).cloned() else {
                    return Err(YamlError::RecursiveAlias);
                };
                self.count_copy(&node)?;
                self.add_to_parent(node)?;
            }
            _ => {}
        }

        if self.open.len() > DEPTH_MAX {
            return Err(YamlError::TooDeep);
        }
        Ok(())
    }

    fn close(&mut self, Open { mut node, anchor, is_reset, .. }: Open) -> Result<(), YamlError> {
        if let Some(merged) = node.take("<<") {
            merge_key(&mut node, merged)?;
        }
        if is_reset {
            node.value = Value::Null;
        }
        if anchor > 0 {
            self.count_copy(&node)?;
            self.anchors.insert(anchor, node.clone());
        }
        self.add_to_parent(node)
    }

    fn count_copy(&mut self, copy: &Node) -> Result<(), YamlError> {
        let Weight { bytes, depth } = copy.weight();
        self.copied_bytes += bytes;
        let is_small = self.copied_bytes <= COPIED_BYTES_MAX && depth <= DEPTH_MAX;
        if is_small { Ok(()) } else { Err(YamlError::TooLarge) }
    }

    fn add_to_parent(&mut self, node: Node) -> Result<(), YamlError> {
        let Some(open) = self.open.last_mut() else {
            self.root = Some(node);
            return Ok(());
        };
        if open.node.items().len().max(open.node.entries().len()) >= ENTRIES_MAX {
            return Err(YamlError::TooManyEntries);
        }
        match (&mut open.node.value, open.key.take()) {
            (Value::List(items), _) => items.push(node),
            (Value::Map(entries), Some(Node { at, value: Value::Text(key), .. })) => {
                if entries.iter().any(|(name, _)| *name == key) {
                    return Err(YamlError::DuplicateKey { key });
                }
                entries.push((key, Node { at, ..node }));
            }
            (_, None) if node.text().is_some() => open.key = Some(node),
            _ => return Err(YamlError::KeyNotText),
        }
        Ok(())
    }
}

/// Adds the entries of `<<` that a mapping lacks.
fn merge_key(node: &mut Node, merged: Node) -> Result<(), YamlError> {
    let Value::Map(entries) = &mut node.value else { return Ok(()) };
    if merged.items().iter().all(|item| matches!(item.value, Value::Map(_))) {
        let mut all = Vec::new();
        for (key, value) in merged.items().iter().rev().flat_map(Node::entries).chain(&*entries) {
            set(&mut all, key.clone(), value.clone());
            if all.len() > ENTRIES_MAX {
                return Err(YamlError::TooManyEntries);
            }
        }
        *entries = all;
    } else if entries.is_empty() {
        // Coolify's parser also merges a list.
        node.value = merged.value;
    } else {
        return Err(YamlError::InvalidMerge);
    }
    Ok(())
}

/// An unquoted value as Compose passes it on: `0022` is 18, and `1.10` is 1.1.
fn parse_unquoted(text: &str) -> Value {
    let digits = text.replace('_', "");
    let radix = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    let integer = radix
        .iter()
        .find_map(|(prefix, radix)| i64::from_str_radix(digits.strip_prefix(prefix)?, *radix).ok());
    let is_decimal =
        text.contains('.') && text.len() < 16 && text.bytes().all(|byte| b"0123456789.-".contains(&byte));
    Value::Text(match (text, integer, text.parse::<f64>()) {
        ("" | "~" | "null" | "Null" | "NULL", ..) => return Value::Null,
        ("True" | "TRUE" | "False" | "FALSE", ..) => text.to_lowercase(),
        (_, Some(integer), _) if text.bytes().skip(1).all(|byte| byte != b'-') && !text.starts_with('_') => {
            integer.to_string()
        }
        (_, _, Ok(number)) if is_decimal => number.to_string(),
        _ => text.to_owned(),
    })
}
