//! Schemas of namespaces.

use holdfast_types::NamespacePath;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Set or remove the JSON Schema (2020-12) of a namespace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SchemaRequest {
    /// The JSON Schema for the values; with `null`, the namespace inherits its schema.
    pub schema: serde_json::Value,
    /// The reason, recorded in the log if confirmation is required.
    #[serde(default)]
    pub reason: String,
    /// The acknowledgement text from the explanation, if existing values violate the schema.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledge: Vec<String>,
}

/// The effective schema of a namespace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SchemaAnswer {
    /// The namespace that defines it; absent if there is no schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of: Option<NamespacePath>,
    /// The schema, or `null`.
    pub schema: serde_json::Value,
}
