//! Instances.

use crate::{
    pagination::{Cell, Column, Listed},
    rounded_size,
};
use holdfast_types::{ByteSize, InstanceId, InstanceUsage, Name, Timestamp, plan::Reason};
use serde::{Deserialize, Serialize};
use std::net::Ipv6Addr;
use utoipa::ToSchema;

/// An instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InstanceRow {
    /// Its id.
    pub id: InstanceId,
    /// The app's name.
    pub app: Name,
    /// The environment's name.
    pub env: Name,
    /// The process's name.
    pub process: Name,
    /// The number of its release.
    pub release: u64,
    /// The name of the node it is on.
    pub node: Name,
    /// Whether it runs in a microVM.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_microvm: bool,
    /// Its lifecycle state.
    pub state: String,
    /// Why it does not run, if it does not.
    pub reason: Option<Reason>,
    /// More about the reason.
    pub detail: Option<String>,
    /// How often its process was restarted.
    pub restarts: u32,
    /// Its address.
    pub address: Ipv6Addr,
    /// When it entered that state.
    pub since: Timestamp,
    /// The version of its environment's secrets that it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets: Option<u32>,
    /// Notes on the running instance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// What it uses, measured within the last seconds. Absent unless it runs on a node that is online.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<InstanceUsage>,
}

/// The instances of a node that hold memory, as far as the caller may read their environments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeInstances {
    /// The node's name.
    pub node: Name,
    /// Its instances, oldest first.
    pub instances: Vec<PlacedInstance>,
}

/// An instance on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlacedInstance {
    /// The org of its app.
    pub org: Name,
    /// The memory that it holds on the node, with the overhead of a microVM.
    pub memory: ByteSize,
    /// The instance.
    pub instance: InstanceRow,
}

impl Listed for InstanceRow {
    const EMPTY: &'static str = "no instances";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Instance", |instance, _| Cell::id(instance.id)),
        ("Process", |instance, _| Cell::text(&instance.process)),
        ("Release", |instance, _| Cell::text(instance.release)),
        ("Node", |instance, _| Cell::text(&instance.node)),
        ("State", |instance, _| Cell::text(&instance.state)),
        ("Restarts", |instance, _| Cell::text(instance.restarts)),
        ("CPU", |instance, _| Cell::maybe(instance.usage.map(|usage| percent(usage.cpu_millicores, 1000)))),
        ("Memory", |instance, _| {
            Cell::maybe(instance.usage.map(|usage| rounded_size(ByteSize::from_bytes(usage.memory_bytes))))
        }),
        ("Since", |instance, _| Cell::Ago(instance.since)),
        ("Address", |instance, _| Cell::id(instance.address)),
        ("Why", |instance, _| match (&instance.reason, &instance.detail) {
            (Some(reason), Some(detail)) if !detail.is_empty() => Cell::text(format!("{reason}: {detail}")),
            (Some(reason), _) => Cell::text(reason),
            (None, Some(detail)) => Cell::text(detail),
            (None, None) => Cell::text(instance.notes.join("; ")),
        }),
    ];
}

/// A part of a whole, as in `12.5%`.
pub fn percent(part: u64, whole: u64) -> String {
    format!("{:.1}%", part as f64 * 100.0 / whole.max(1) as f64)
}
