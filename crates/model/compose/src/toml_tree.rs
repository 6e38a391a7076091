//! The values, keys and tables of the manifest that is being made, each with the place that it comes from.

use crate::yaml::At;

/// The heading of a table whose keys stand at the top of the manifest, before all other tables.
pub(crate) const TOP: &str = "";

/// A value of the manifest.
#[derive(Clone)]
pub(crate) enum Toml {
    /// A number or a boolean.
    Raw(String),
    Text(String),
    /// A text that can have references, and passwords that are not yet hidden.
    Template(String),
    /// The same for a command.
    Words(Vec<String>),
    /// The same for a file, in which only known passwords are hidden.
    Content(String),
    /// The name of the secret in a reference of the form `secrets.KEY`.
    SecretName(String),
    List(Vec<Self>),
    Table(Vec<(String, Self)>),
    /// A list with a line for each item.
    Lines(Vec<Key>),
    /// A line of comment, which stands in the place of its key.
    Comment(String),
}

impl Toml {
    pub fn raw(value: impl ToString) -> Self {
        Self::Raw(value.to_string())
    }

    pub fn text(value: impl ToString) -> Self {
        Self::Text(value.to_string())
    }

    pub fn table<'a>(entries: impl IntoIterator<Item = (&'a str, Self)>) -> Self {
        Self::Table(entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
    }

    /// The texts in it that can have references.
    pub fn templates(&self) -> Vec<&str> {
        match self {
            Self::Template(text) | Self::Content(text) => vec![text],
            Self::Words(words) => words.iter().map(String::as_str).collect(),
            Self::Table(entries) => entries.iter().flat_map(|(_, value)| value.templates()).collect(),
            Self::Lines(lines) => lines.iter().flat_map(|line| line.value.templates()).collect(),
            Self::Raw(_) | Self::Text(_) | Self::SecretName(_) | Self::List(_) | Self::Comment(_) => {
                Vec::new()
            }
        }
    }
}

/// A key with its value.
#[derive(Clone)]
pub(crate) struct Key {
    pub name: String,
    pub value: Toml,
    pub at: At,
    pub comment: &'static str,
}

impl Key {
    pub fn new(name: &str, value: Toml, at: &At) -> Self {
        Self { name: name.to_owned(), value, at: at.clone(), comment: "" }
    }

    pub fn with_comment(self, comment: &'static str) -> Self {
        Self { comment, ..self }
    }
}

/// A table with its heading.
#[derive(Clone)]
pub(crate) struct Table {
    pub heading: String,
    pub keys: Vec<Key>,
    pub at: At,
    /// Whether it is only shown.
    pub is_comment: bool,
}

impl Table {
    pub fn new(heading: &str, keys: Vec<(&str, Toml)>, at: &At) -> Self {
        let keys = keys.into_iter().map(|(name, value)| Key::new(name, value, at)).collect();
        Self { heading: heading.to_owned(), keys, at: at.clone(), is_comment: false }
    }
}
