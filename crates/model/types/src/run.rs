//! Runs: instances whose exit is their result.

use crate::{DurationMs, EnvId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What makes an instance a run. Its agent starts it at most once, and never again when it has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunSpec {
    /// How long its program may run before the agent stops it.
    pub timeout: DurationMs,
    /// False when it has started, or is no longer wanted. That does not stop a program that runs.
    pub may_start: bool,
    /// The run's program is started by an exec session, and has the streams of that instead of a log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached: Option<Attached>,
    /// For a [build](crate::build): the environment that it builds for, and that has its log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub builds_for: Option<EnvId>,
}

/// The streams of an attached run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attached {
    /// Standard input, output and error.
    Pipes,
    Terminal,
}

/// Whether a user's command gets the volumes that a process has to itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RunVolumes {
    /// The process stops and hands its volumes to the run. It starts again when the run has ended.
    With,
    /// The process keeps running. What the command writes to the paths of the volumes is thrown away.
    Without,
}

/// The verdict on a run. Stored: a new one is added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "RunOutcome")]
pub enum Outcome {
    /// The program exited with 0 by itself.
    Succeeded,
    /// The run's program ended in another way, or was never started.
    Failed,
    /// The run's program may have run, and its end is not known.
    Unknown,
    /// The scheduled instant has passed without a run.
    Missed,
}

/// How a run ended. Stored in events: its shape must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunEnd {
    pub outcome: Outcome,
    /// The exit status of its program, if that is known; 128 plus the signal if it was killed.
    pub code: Option<i32>,
    pub detail: String,
}

impl RunEnd {
    /// An end without an exit status.
    pub fn new(outcome: Outcome, detail: impl Into<String>) -> Self {
        Self { outcome, code: None, detail: detail.into() }
    }
}
