//! Search for resources by name, address or id.

use holdfast_types::{Name, NamespacePath, ResourceKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A resource of any type, and where it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResourceRef {
    /// The type of an event's subject, or `run`, `channel`, `key` or `event`.
    #[serde(rename = "type")]
    pub kind: ResourceKind,
    /// The id of the resource; for a key this is its name, and for an event its number.
    pub id: String,
    /// The name by which users know the resource.
    pub name: String,
    /// The app that the resource belongs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<Name>,
    /// The environment that the resource belongs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env: Option<Name>,
    /// The configuration namespace that the resource belongs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<NamespacePath>,
    /// Whether the resource was deleted.
    #[serde(default)]
    pub deleted: bool,
}

/// What to search for in an org.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrgSearchQuery {
    /// Parts of a name or an address, a URL, at least six characters of an id, or the number of an event.
    #[serde(default)]
    pub q: String,
    /// Limits the search to resources of this type.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<ResourceKind>,
    /// The maximum number of matches of each type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
}

/// The result of a search.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SearchResults {
    /// One group for each type with a match, that with the best match first.
    pub groups: Vec<SearchGroup>,
}

/// The matches of a search among the resources of one type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SearchGroup {
    /// The type of the resources in this group.
    #[serde(rename = "type")]
    pub kind: ResourceKind,
    /// The number of all matches.
    pub total: u64,
    /// The best of them, best first.
    pub rows: Vec<ResourceRef>,
}
