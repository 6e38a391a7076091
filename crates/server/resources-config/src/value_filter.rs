//! Which values a list or a document has, by the query of its request.

use crate::namespace_requests::no_cursor;
use holdfast_api::{Code, ValuesQuery};
use holdfast_domain::config::Value;
use holdfast_server_http::{Result, refused};
use holdfast_types::{ConfigKey, Name, ValueKind};

/// The filter of a query.
pub struct ValueFilter<'q> {
    tag: Option<Name>,
    search: Option<String>,
    pub prefix: &'q str,
    pub after: Option<ConfigKey>,
}

impl<'q> ValueFilter<'q> {
    pub fn of(query: &'q ValuesQuery) -> Result<Self> {
        let tag = query.tag.as_ref().map(|tag| tag.parse::<Name>()).transpose();
        let tag = tag.map_err(|error| refused(Code::InvalidRequest, error.to_string()))?;
        let after =
            query.cursor.as_ref().map(|text| text.parse().map_err(|_| no_cursor(text))).transpose()?;
        Ok(Self {
            tag,
            search: query.search.as_ref().map(|text| text.to_lowercase()),
            prefix: query.prefix.as_deref().unwrap_or_default(),
            after,
        })
    }

    pub fn matches(&self, key: &ConfigKey, value: &Value) -> bool {
        let is_tagged = self.tag.as_ref().is_none_or(|tag| value.tags.contains(tag));
        is_tagged && self.search.as_ref().is_none_or(|text| is_in(text, key, value))
    }
}

/// Whether a lower-case text occurs in the readable parts of a value.
fn is_in(text: &str, key: &ConfigKey, value: &Value) -> bool {
    let content = match value.kind {
        ValueKind::Binary | ValueKind::Secret => "",
        _ => std::str::from_utf8(value.bytes.as_bytes()).unwrap_or_default(),
    };
    [key.as_str(), &value.description, content].iter().any(|part| part.to_lowercase().contains(text))
}
