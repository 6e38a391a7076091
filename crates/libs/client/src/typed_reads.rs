//! Typed reads: one value, a group of them as one structure, or everything.

use crate::{
    document::Document,
    snapshot::{Config, Snapshot, Source},
};
use holdfast_types::{ConfigKey, EventId};
use serde::de::DeserializeOwned;
use serde_json::{Map, Number, Value};

/// What was read, and what it is worth.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer<T> {
    /// The value that was read, in the requested type.
    pub value: T,
    /// The origin of the value.
    pub source: Source,
    /// The last event that the value reflects.
    pub event: EventId,
}

/// The reasons why a typed read returns no value.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Nothing is known yet.
    #[error("no server has answered yet, and there is no cached configuration and no bootstrap file")]
    Nothing,
    /// There is no such value.
    #[error("{0} has no value")]
    Missing(String),
    /// The value does not have the requested type.
    #[error("{key} has an unexpected type or value: {source}")]
    Unfit {
        /// Which key, or the beginning of several.
        key: String,
        /// The error that converting the value to the requested type gave.
        source: serde_json::Error,
    },
}

impl Snapshot {
    /// One value as the requested type. Binary values are base64, and a secret is `null`. Numeric text can be read as a
    /// number: `0.50` is stored as text to keep its spelling.
    ///
    /// # Errors
    /// There is none, or it is something else.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Answer<T>, ReadError> {
        let row = self.loaded()?.values.get(key).ok_or_else(|| ReadError::Missing(key.to_owned()))?;
        let value = T::deserialize(&row.value).or_else(|source| {
            let number = row.value.as_str().and_then(|text| text.parse::<Number>().ok());
            number.and_then(|number| T::deserialize(number).ok()).ok_or(source)
        });
        self.answer(value.map_err(|source| ReadError::Unfit { key: key.to_owned(), source })?)
    }

    /// All values whose keys begin with a prefix as one structure: what follows the prefix names the fields.
    ///
    /// # Errors
    /// They do not fit.
    pub fn group<T: DeserializeOwned>(&self, prefix: &str) -> Result<Answer<T>, ReadError> {
        let found = self.loaded()?.under(prefix);
        let fields: Map<String, Value> = found.map(|(key, value)| (key.to_owned(), value.clone())).collect();
        let value = T::deserialize(Value::Object(fields));
        self.answer(value.map_err(|source| ReadError::Unfit { key: prefix.to_owned(), source })?)
    }

    fn loaded(&self) -> Result<&Document, ReadError> {
        if self.source == Source::Nothing { Err(ReadError::Nothing) } else { Ok(&self.document) }
    }

    fn answer<T>(&self, value: T) -> Result<Answer<T>, ReadError> {
        Ok(Answer { value, source: self.source, event: self.document.event })
    }
}

impl Config {
    /// See [`Snapshot::get`].
    ///
    /// # Errors
    /// There is none, or it is something else.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Answer<T>, ReadError> {
        self.snapshot().get(key)
    }

    /// See [`Snapshot::group`].
    ///
    /// # Errors
    /// They do not fit.
    pub fn group<T: DeserializeOwned>(&self, prefix: &str) -> Result<Answer<T>, ReadError> {
        self.snapshot().group(prefix)
    }
}

impl Document {
    /// The values whose keys begin with a prefix, each by what follows it.
    pub fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Value)> + 'a {
        let found =
            self.values.range::<str, _>((std::ops::Bound::Included(prefix), std::ops::Bound::Unbounded));
        found.map_while(move |(key, row)| Some((key_after(key, prefix)?, &row.value)))
    }
}

fn key_after<'a>(key: &'a ConfigKey, prefix: &str) -> Option<&'a str> {
    key.as_str().strip_prefix(prefix)
}
