//! The position of each key and value in a TOML text.

use std::{collections::BTreeMap, ops::Range};
use toml::de::DeValue;

/// A value with its position.
pub(crate) type Value<'a> = toml::Spanned<DeValue<'a>>;

/// The position of a key or an element, in bytes.
#[derive(Clone, Debug)]
struct Position {
    /// The key; for an element of an array, the element.
    key: Range<usize>,
    /// The value.
    value: Range<usize>,
    /// Whether the value is a table.
    is_table: bool,
}

/// The positions in a text, by path: `processes.web.replicas`, `routes[1].process`.
#[derive(Debug)]
pub(super) struct Spans {
    root: Range<usize>,
    all: BTreeMap<String, Position>,
}

/// The path of a key in the table at `path`.
pub(super) fn child(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// A path and those above it.
fn upwards(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(&path[..path.rfind(['.', '['])?]))
}

impl Spans {
    pub(super) fn of(root: &Value<'_>) -> Self {
        let mut spans = Self { root: root.span(), all: BTreeMap::new() };
        spans.walk("", root);
        spans
    }

    fn walk(&mut self, path: &str, parent: &Value<'_>) {
        match parent.get_ref() {
            DeValue::Table(table) => {
                for (key, value) in table {
                    self.add(child(path, key.get_ref()), key.span(), value);
                }
            }
            DeValue::Array(array) => {
                for (index, element) in array.iter().enumerate() {
                    self.add(format!("{path}[{index}]"), element.span(), element);
                }
            }
            _ => {}
        }
    }

    /// Records the positions of a value and of all that is in it.
    fn add(&mut self, path: String, key: Range<usize>, value: &Value<'_>) {
        self.walk(&path, value);
        let position = Position { key, value: value.span(), is_table: value.get_ref().is_table() };
        self.all.insert(path, position);
    }

    /// Whether the text has a value at this path, and it is no table.
    pub(super) fn is_plain_value(&self, path: &str) -> bool {
        self.all.get(path).is_some_and(|position| !position.is_table)
    }

    /// The positions of the value at this path and of all that contain it.
    pub(super) fn enclosing(&self, path: &str) -> impl Iterator<Item = Range<usize>> {
        upwards(path).filter_map(|path| Some(self.all.get(path)?.value.clone())).chain([self.root.clone()])
    }

    /// The position of the value at this path or, if there is none, of the nearest key above it.
    pub(super) fn nearest_span(&self, path: &str) -> Option<Range<usize>> {
        if let Some(position) = self.all.get(path) {
            return Some(position.value.clone());
        }
        let nearest = upwards(path).find_map(|path| self.all.get(path))?;
        Some(nearest.key.clone())
    }

    /// The path of the innermost key or value at this position.
    pub(super) fn path_at(&self, span: &Range<usize>) -> Option<&str> {
        if *span == self.root {
            return None;
        }

        let enclosing = self
            .all
            .iter()
            .filter(|(_, position)| covers(&position.key, span.start) || covers(&position.value, span.start));
        enclosing.map(|(path, _)| path.as_str()).max_by_key(|path| path.len())
    }
}

/// Whether a range has this byte. An empty range counts as one byte long.
fn covers(range: &Range<usize>, offset: usize) -> bool {
    range.start <= offset && offset < range.end.max(range.start + 1)
}
