//! `[tasks.NAME]`: commands that run to their end.

use super::{Process, is_default};
use crate::DurationMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A task. Without `when` and `schedule` it runs only on request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Task {
    /// What runs. A task has no replicas, ports or health check.
    #[serde(flatten)]
    pub process: Process,
    /// The event that starts it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub when: Option<When>,
    /// A cron expression of five fields.
    #[serde(default, skip_serializing_if = "is_default")]
    pub schedule: Option<String>,
    /// The IANA time zone of the schedule; absent means UTC.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timezone: Option<String>,
    /// How long a run may take.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: Option<DurationMs>,
    /// How often a failed run is repeated.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retries: u32,
}

/// An event that starts a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum When {
    /// Once for each release, after what the task depends on is ready, and before the other processes.
    Deploy,
}
