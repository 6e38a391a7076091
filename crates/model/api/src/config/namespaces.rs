//! Configuration namespaces and their settings.

use crate::TokenRole;
use holdfast_types::{ByteSize, EventId, Name, NamespaceId, NamespacePath};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The reviewers or writers of a namespace: users with one of the roles, and the named users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReviewersBody {
    /// The roles whose holders may review changes.
    #[serde(default)]
    pub roles: Vec<TokenRole>,
    /// The names of the users who may review changes.
    #[serde(default)]
    pub people: Vec<Name>,
}

/// The settings of a namespace. Absent settings are inherited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NamespaceSettings {
    /// Whether values may be written without a reviewed change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub direct: Option<bool>,
    /// How many approvals a change needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approvals: Option<u8>,
    /// Whether only users may approve, and never their own changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub four_eyes: Option<bool>,
    /// The users and roles that may approve and publish changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reviewers: Option<ReviewersBody>,
    /// Who may write values, and draft, edit and submit changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writers: Option<ReviewersBody>,
    /// The maximum number of values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entries: Option<u32>,
    /// The maximum total size of values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<ByteSize>,
}

impl NamespaceSettings {
    /// Describes how values are written under these settings.
    pub fn written(&self) -> String {
        // The four-eyes rule requires at least one approval.
        let min = u8::from(self.four_eyes == Some(true));
        match (self.direct, self.approvals.unwrap_or_default().max(min)) {
            (Some(true), _) => "directly".to_owned(),
            (_, 0) => "as changes, without an approval".to_owned(),
            (_, 1) => "after 1 approval".to_owned(),
            (_, needed) => format!("after {needed} approvals"),
        }
    }
}

/// One of the settings, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "each is named after its setting")]
pub enum SettingName {
    Direct,
    Approvals,
    FourEyes,
    Reviewers,
    Writers,
    Entries,
    Bytes,
    Inherits,
}

/// The request to create a configuration namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NamespaceRequest {
    /// The namespace's path, such as `shop/prod/eu`. The parent must exist.
    pub path: NamespacePath,
    /// The namespace to inherit from. Defaults to the parent, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherits: Option<NamespacePath>,
    /// The namespace's description.
    #[serde(default)]
    pub description: String,
    /// The settings that the namespace has itself; it inherits the others.
    #[serde(default)]
    pub settings: NamespaceSettings,
}

/// Update a namespace. Absent fields are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NamespaceChange {
    /// The namespace to inherit from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherits: Option<NamespacePath>,
    /// The namespace's description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The settings to change; the others stay as they are.
    #[serde(default)]
    pub settings: NamespaceSettings,
    /// Settings to inherit again. `inherits` resets the inheritance to the parent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inherit: Vec<SettingName>,
}

/// A configuration namespace, with its settings and its size.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NamespaceRow {
    /// The id of the namespace, as in `ns_…`.
    pub id: NamespaceId,
    /// The path of the namespace, as in `shop/prod`.
    pub path: NamespacePath,
    /// The namespace from which this one inherits values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherits: Option<NamespacePath>,
    /// The namespace's description.
    pub description: String,
    /// The settings that the namespace has itself, without inherited ones.
    pub settings: NamespaceSettings,
    /// The namespace's effective settings, own and inherited. All fields are present.
    pub effective: NamespaceSettings,
    /// The namespace whose schema applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema_of: Option<NamespacePath>,
    /// The number of the namespace's newest release; zero before the first.
    pub release: u32,
    /// Why the rollout of that release is paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// The number of the namespace's own values.
    pub values: u32,
    /// The total size of the namespace's values in bytes.
    pub bytes: u64,
    /// The number of open changes in the namespace.
    pub open_changes: u32,
    /// The event that last changed its settings, schema or inheritance, used in `If-Match`.
    pub changed: EventId,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_eyes_requires_at_least_one_approval() {
        let settings = |direct, approvals, four_eyes| NamespaceSettings {
            direct: Some(direct),
            approvals: Some(approvals),
            four_eyes: Some(four_eyes),
            ..NamespaceSettings::default()
        };
        for (settings, written) in [
            (settings(true, 2, true), "directly"),
            (settings(false, 0, false), "as changes, without an approval"),
            (settings(false, 0, true), "after 1 approval"),
            (settings(false, 2, true), "after 2 approvals"),
        ] {
            assert_eq!(settings.written(), written);
        }
    }
}
