//! The secrets of an environment. Users can read a value only with a reveal request.

use crate::{
    instances::InstanceState,
    pagination::{Cell, Column, Listed},
    secret_text::SecretText,
};
use holdfast_types::{DeployId, EnvId, InstanceId, Name, SecretKey, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Create the next version of an environment's secrets, atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretsRequest {
    /// The secrets to set, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<SecretKey, SecretText>,
    /// The secrets to remove.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unset: BTreeSet<SecretKey>,
    /// Also gives the values that are set to processes as variables, unless the manifest says where they go.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variables: Option<VariableOptions>,
}

/// How the values of a request become variables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VariableOptions {
    /// Whether everyone who may read the environment may read the values.
    #[serde(default)]
    pub plain: bool,
    /// The processes and tasks that get the values. If there are none, a variable keeps the processes that it has, and a new
    /// one goes to all. In an app with several images, a new plain variable is then refused and a new secret goes to none.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub processes: BTreeSet<Name>,
    /// Gives the values to builds on the cluster, and to no process or task. A later value of the same name stays so,
    /// unless its request names processes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub build_only: bool,
}

/// A value that was set as a variable, without a change to the manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VariableRow {
    /// The name of the variable.
    pub name: SecretKey,
    /// The value; absent if it is a secret, or if this server lacks the master key.
    pub value: Option<String>,
    /// The processes and tasks that get it as a variable, besides those that refer to it.
    pub processes: Vec<Name>,
    /// Whether the manifest refers to it.
    pub referenced: bool,
    /// Whether only builds get it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub build_only: bool,
}

/// Restore an earlier version as a new version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretsRollbackRequest {
    /// The version to restore. Defaults to the previous one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
}

/// Show one value. Only for a service principal with the scope `secrets:reveal`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevealRequest {
    /// The name of the secret whose value is revealed.
    pub name: SecretKey,
}

/// The secrets of an environment, without values, and the version that each instance has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretsStatus {
    /// The newest version; zero if there is none.
    pub version: u32,
    /// The secrets in that version.
    pub secrets: Vec<SecretRow>,
    /// Missing secrets that a deploy waits for.
    pub missing: Vec<SecretKey>,
    /// The deploy that is rolling out the newest version, if any.
    pub deploy: Option<DeployId>,
    /// Instances, each with the version it has.
    pub instances: Vec<SecretsInstance>,
    /// The values that were set as variables, plain or secret.
    pub variables: Vec<VariableRow>,
    /// The processes and tasks among which a user chooses for a new variable; empty if the app has one image.
    pub process_choices: Vec<Name>,
}

/// One secret of an environment; its value is never listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretRow {
    /// The name by which users and commands refer to the secret.
    pub name: SecretKey,
    /// The version that it was last set in.
    pub version: u32,
    /// The user or token that set the secret.
    pub by: String,
    /// The time at which the secret was set.
    pub at: Timestamp,
    /// Whether the desired release requires it.
    pub required: bool,
}

/// An instance and the secrets it has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretsInstance {
    /// The id of the instance, as in `ins_…`.
    pub id: InstanceId,
    /// The process that the instance runs.
    pub process: Name,
    /// The name of the node that the instance runs on.
    pub node: Name,
    /// The point that the instance has reached in its lifecycle.
    pub state: InstanceState,
    /// The newest version that gives it the secrets that it has; absent if it was placed before there was one.
    pub version: Option<u32>,
}

/// One version of an environment's secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretsVersionRow {
    /// The version's number.
    pub version: u32,
    /// The user or token that created the version.
    pub by: String,
    /// The time at which the version was created.
    pub at: Timestamp,
    /// The names of the secrets in the version.
    pub names: Vec<SecretKey>,
    /// The secrets that this version set.
    pub set: Vec<SecretKey>,
    /// The secrets that got an earlier value back with this version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restored: Vec<SecretKey>,
    /// The earlier version that it restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub back_to: Option<u32>,
    /// How many instances have it now.
    pub instances: u32,
}

/// The result of a key rotation: all data keys are wrapped by the newest master key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyRotated {
    /// The name of that master key.
    pub master_key: String,
    /// How many data keys there are.
    pub keys: u64,
    /// How many of them were rewrapped.
    pub anew: u64,
    /// Members that lack the key or did not respond. They cannot decrypt secrets without it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacking: Vec<String>,
}

/// A node's request for the secrets of one of its instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSecretsQuery {
    /// The environment whose secrets the agent needs.
    pub env: EnvId,
    /// The version in the instance's plan.
    pub version: u32,
}

/// One version of an environment's secrets, with their values, for a node that has an instance with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeSecrets {
    /// The values by name.
    pub secrets: BTreeMap<SecretKey, SecretText>,
}

impl Listed for SecretRow {
    const EMPTY: &'static str = "no secrets; set one with: holdfast secrets set NAME";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Secret", |secret, _| Cell::text(&secret.name)),
        ("Since version", |secret, _| Cell::text(secret.version)),
        ("Set by", |secret, _| Cell::text(&secret.by)),
        ("At", |secret, _| Cell::Time(secret.at)),
        ("Required", |secret, _| Cell::text(if secret.required { "yes" } else { "no" })),
    ];
}

impl VariableRow {
    /// The value for a table.
    pub fn value_text(&self) -> &str {
        self.value.as_deref().unwrap_or("(hidden)")
    }

    /// The processes for a table.
    pub fn processes_text(&self) -> String {
        if self.build_only {
            return "none, only builds".to_owned();
        }

        let mut parts: Vec<&str> = self.processes.iter().map(Name::as_str).collect();
        parts.extend(self.referenced.then_some("those that refer to it"));
        if parts.is_empty() { "none".to_owned() } else { parts.join(", ") }
    }
}

impl Listed for VariableRow {
    const EMPTY: &'static str =
        "no variables besides those of the manifest; set one with: holdfast vars set NAME=value";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Variable", |row, _| Cell::text(&row.name)),
        ("Value", |row, _| Cell::Text(row.value_text().to_owned())),
        ("Processes", |row, _| Cell::Text(row.processes_text())),
    ];
}

impl Listed for SecretsInstance {
    const EMPTY: &'static str = "no instances";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Instance", |instance, _| Cell::id(instance.id)),
        ("Process", |instance, _| Cell::text(&instance.process)),
        ("Node", |instance, _| Cell::text(&instance.node)),
        ("State", |instance, _| Cell::state(instance.state)),
        ("Version", |instance, _| Cell::maybe(instance.version)),
    ];
}

/// A version of secrets with what it changed, as a row of the history.
#[derive(Clone, Debug)]
pub struct SecretsChange {
    version: SecretsVersionRow,
    what: String,
}

impl SecretsChange {
    /// The rows for versions that are ordered newest first.
    pub fn of(versions: &[SecretsVersionRow]) -> Vec<Self> {
        let mut changes = Vec::new();
        for (index, version) in versions.iter().enumerate() {
            let older = versions.get(index + 1);
            changes.push(Self { version: version.clone(), what: what(version, older) });
        }
        changes
    }
}

impl std::fmt::Display for SecretsChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Version {} ({})", self.version.version, self.what)
    }
}

impl Listed for SecretsChange {
    const EMPTY: &'static str = "no secrets were ever set";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Version", |row, _| Cell::text(row.version.version)),
        ("At", |row, _| Cell::Time(row.version.at)),
        ("By", |row, _| Cell::Text(row.version.by.clone())),
        ("Instances", |row, _| Cell::text(row.version.instances)),
        ("What", |row, _| Cell::Text(row.what.clone())),
        ("Has", |row, _| Cell::Text(named(&row.version.names))),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Has"]
    }
}

fn named(names: &[SecretKey]) -> String {
    names.iter().map(SecretKey::as_str).collect::<Vec<_>>().join(" ")
}

/// The difference between a version and the previous one.
fn what(row: &SecretsVersionRow, older: Option<&SecretsVersionRow>) -> String {
    let mut unset: Vec<SecretKey> = Vec::new();
    if let Some(older) = older {
        unset.extend(older.names.iter().filter(|name| !row.names.contains(name)).cloned());
    }

    let mut parts = Vec::new();
    for (verb, names) in [("set", &row.set), ("restored", &row.restored), ("unset", &unset)] {
        if !names.is_empty() {
            parts.push(format!("{verb} {}", named(names)));
        }
    }

    let text = if parts.is_empty() { "no new values".to_owned() } else { parts.join(", ") };
    match row.back_to {
        Some(0) => format!("back to none: {text}"),
        Some(earlier) => format!("back to version {earlier}: {text}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_summarizes_its_changes() {
        let keys = |names: &[&str]| -> Vec<SecretKey> {
            names.iter().map(|name| name.parse().expect("a name")).collect()
        };
        let row = |names: &[&str], set: &[&str], back_to| SecretsVersionRow {
            version: 1,
            by: String::new(),
            at: holdfast_types::Timestamp::from_ms(0),
            names: keys(names),
            set: keys(set),
            restored: Vec::new(),
            back_to,
            instances: 0,
        };
        let first = row(&["A", "B"], &["A", "B"], None);
        assert_eq!(what(&first, None), "set A B");
        assert_eq!(what(&row(&["A"], &[], None), Some(&first)), "unset B");
        assert_eq!(what(&row(&["A", "C"], &["C"], None), Some(&first)), "set C, unset B");
        let back = SecretsVersionRow { restored: keys(&["A"]), ..row(&["A"], &[], Some(1)) };
        assert_eq!(what(&back, Some(&first)), "back to version 1: restored A, unset B");
        assert_eq!(what(&row(&[], &[], Some(0)), Some(&first)), "back to none: unset A B");
    }
}
