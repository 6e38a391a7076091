//! Values: reads, writes and their history.

use holdfast_types::{ClientId, ConfigKey, EventId, Name, NamespacePath, Timestamp, ValueKind, named_enum};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A value to write.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with the value in it, as in {\"value\": 5}")]
pub struct ValueBody {
    /// The value's type. By default JSON strings, numbers and booleans keep their type, strings with line breaks are
    /// text, and anything else is JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<ValueKind>,
    /// The value to store, as JSON.
    pub value: serde_json::Value,
    /// The value's description; unchanged if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The value's tags; unchanged if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<Vec<Name>>,
}

/// An operation on a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PutBody {
    /// The edit sets the key to this value.
    Set(ValueBody),
    /// Delete the value and hide any inherited one.
    Delete,
    /// Remove the override, so that the inherited value applies.
    Inherit,
}

/// The edit of one key in a write or a change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EditBody {
    /// The key that the edit changes.
    pub key: ConfigKey,
    /// The operation that the edit applies to the key.
    pub put: PutBody,
    /// The expected current version; zero if the key must have no value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<u32>,
}

/// A precondition on another key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConditionBody {
    /// The key that the condition is about.
    pub key: ConfigKey,
    /// The expected current version; zero if the key must have no value.
    pub expect: u32,
}

/// Write values atomically without review.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WriteRequest {
    /// The edits of the write; all of them take effect, or none.
    pub edits: Vec<EditBody>,
    /// A note for the history.
    #[serde(default)]
    pub note: String,
    /// Preconditions on keys that are not written. If one fails, nothing is written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub only_if: Vec<ConditionBody>,
}

/// The effective value of a key in a namespace, own or inherited.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ValueRow {
    /// The key under which the value is stored.
    pub key: ConfigKey,
    /// The value's type.
    pub kind: ValueKind,
    /// The value itself, as JSON.
    pub value: serde_json::Value,
    /// The value's description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The value's tags.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<Name>,
    /// The namespace that defines the value; it differs if the value is inherited.
    pub from: NamespacePath,
    /// The value's version there: 1, 2, 3, …
    pub version: u32,
    /// The release of that namespace that published it.
    pub release: u32,
    /// The event that published it, used in `ETag` and `If-Match`.
    pub event: EventId,
    /// The namespace whose value this one overrides. Present in lists of values only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shadows: Option<NamespacePath>,
}

/// Filters, paging and the point in time for reading values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValuesQuery {
    /// The `next` of the page before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The maximum number of rows in the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// Limits the list to keys that begin with this text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Limits the list to the values with this tag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// Limits the list to keys, descriptions and readable values that contain this text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<String>,
    /// The effective values, including inherited ones, when this release was published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
    /// The effective values at this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<EventId>,
    /// The client id. During a staged rollout it selects the release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<ClientId>,
    /// `rows`, or a document format: `json`, `yaml`, `toml`, `dotenv`. Defaults to the `Accept` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    /// Wait until the view has reached this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_least: Option<EventId>,
}

/// A search for values in all namespaces of an org.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchQuery {
    /// The `next` of the page before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The maximum number of rows in the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// The text to search for in keys, descriptions and readable values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<String>,
    /// Limits the search to the values with this tag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// Wait until the view has reached this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_least: Option<EventId>,
}

/// Parameters for explaining a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExplainQuery {
    /// The client whose view of a rollout is explained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<ClientId>,
    /// Wait until the view has reached this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_least: Option<EventId>,
}

/// Parameters for reading one value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueQuery {
    /// This version of the namespace's own value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// The effective value at this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<EventId>,
    /// The client whose view of a rollout is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<ClientId>,
    /// `row`, or `raw` for the bare value. Defaults to the `Accept` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    /// Wait until the view has reached this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_least: Option<EventId>,
}

/// Parameters for writing one value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueWriteQuery {
    /// The type of a body that is not JSON. Defaults to `string` or `text` for text, otherwise `binary`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<ValueKind>,
    /// A note for the history.
    #[serde(default)]
    pub note: String,
    /// Whether a deletion restores the inherited value instead of hiding it.
    #[serde(default)]
    pub inherit: bool,
}

/// The state of a key in one namespace of the inheritance chain.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LayerRow {
    /// The namespace that this layer stands for.
    pub namespace: NamespacePath,
    /// The effect that the namespace has on the key.
    pub effect: LayerEffect,
    /// The value that this namespace has for the key, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<ValueRow>,
}

/// The effect of a namespace on a key in an inheritance chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LayerEffect {
    /// The value of this namespace is the effective one.
    Holds,
    /// A nearer namespace overrides the value of this one.
    Shadowed,
    /// The namespace hides the inherited value.
    Deletes,
    /// The override of the namespace was removed.
    Inherits,
    /// The namespace never set the key.
    Nothing,
}

impl LayerEffect {
    /// The name of the effect, as tables show it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Holds => "in effect",
            Self::Shadowed => "overridden",
            Self::Deletes => "no value, and none inherited",
            Self::Inherits => "override removed",
            Self::Nothing => "nothing",
        }
    }
}

/// The user or program that performed an action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ByWhom {
    /// The id of the author, as events name it.
    pub id: String,
    /// The name of the user or token.
    pub name: String,
}

named_enum! {
    /// What a version did to its key.
    #[derive(JsonSchema)]
    pub enum VersionKind {
        /// The version gave the key a value.
        Set = "set",
        /// The version deleted the key.
        Deleted = "deleted",
        /// The version made the key inherit from the parent namespace.
        Inherited = "inherited",
    }
}

/// One version of a key of a namespace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VersionRow {
    /// 1, 2, 3, …
    pub version: u32,
    /// The number of the release that published the version.
    pub release: u32,
    /// The operation.
    pub became: VersionKind,
    /// The type of the value, if one was set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<ValueKind>,
    /// The size of the value in bytes.
    pub bytes: u32,
    /// The SHA-256 of the value in hexadecimal; absent if there is no value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// The event that published the version.
    pub event: EventId,
    /// The time at which the version was published.
    pub at: Timestamp,
    /// The user or token that wrote or published the version.
    pub by: ByWhom,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_value_error_shows_expected_format() {
        let error = serde_json::from_str::<ValueBody>("5").expect_err("no object");
        assert!(error.to_string().contains(r#"expected an object with the value in it, as in {"value": 5}"#));
    }
}
