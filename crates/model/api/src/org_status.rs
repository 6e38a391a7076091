//! The status of all environments of an org, in one row each.

use crate::{
    Deployed,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{EnvHealth, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The status of an environment in short. What comes from heartbeats may be two seconds old.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnvSummary {
    /// The name of the app that the environment belongs to.
    pub app: Name,
    /// The name of the environment.
    pub env: Name,
    /// The verdict on the environment, as in healthy or degraded.
    pub health: EnvHealth,
    /// Ready instances of all processes.
    pub ready: u32,
    /// Desired instances of all processes.
    pub desired: u32,
    /// The release that serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving: Option<Deployed>,
    /// What its instances use together; absent if none is measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<EnvUsage>,
    /// The environment's first URL or, without one, the host name or port of its first route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

impl Listed for EnvSummary {
    const EMPTY: &'static str = "no apps; deploy one with: holdfast apply";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Environment", |row, _| Cell::Environments(vec![(row.app.clone(), row.env.clone())])),
        ("Status", |row, _| Cell::text(row.health)),
        ("Ready", |row, _| Cell::text(format!("{}/{}", row.ready, row.desired))),
        ("Release", |row, _| Cell::maybe(row.serving.as_ref().map(|serving| serving.release))),
        ("Address", |row, _| Cell::maybe(row.address.as_ref())),
    ];
}

/// What the instances of an environment use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnvUsage {
    /// The memory that the environment's instances use, in bytes.
    pub memory_bytes: u64,
    /// The sum of their memory limits.
    pub memory_limit_bytes: u64,
    /// CPU in use; 1000 is one core.
    pub cpu_millicores: u64,
}

/// Tells a client whether to read the status again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatusDigest {
    /// Changes within two seconds of a change of the verdicts, or of the health of nodes, that the caller may read.
    pub digest: String,
}
