//! What a deploy, a process or a task waits for.
//!
//! The planner finds these, the API sends them as they are, and `Display` gives the sentence that users read. A field
//! called `detail` is only ever shown.

use crate::{HostPattern, InstanceId, Name, SecretKey, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// One thing that keeps a deploy from its next state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "for", rename_all = "snake_case")]
pub enum DeployWait {
    /// The release requires secrets that are not set.
    Secrets { names: Vec<SecretKey> },
    /// No node can take a shared volume.
    Volume { volume: Name, detail: String },
    /// Hosts are taking the recovery point of the environment's data.
    RecoveryPoint,
    /// A task with `when = "deploy"` has not succeeded yet.
    Task { task: Name, wait: TaskWait },
    /// A process has fewer stable new instances than it should.
    Process { process: Name, available: u32, desired: u32, waits: Vec<ProcessWait> },
    /// A TLS route serves the host until the HTTP route that replaces it has a certificate.
    Certificate { host: HostPattern },
    /// After the cutover, old instances still have to drain.
    OldInstances { process: Name, count: u32 },
    /// After the cutover, a process has more instances than it should.
    Surplus { process: Name, count: u32 },
    /// An edge has not acknowledged the new routes.
    Edge { detail: String },
    /// Nothing is in the way, and the planner has not run yet.
    Planner,
}

/// How far a task of a deploy has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum TaskWait {
    /// The run of the task is about to be created.
    Due,
    /// The task starts when another process or task is ready.
    Dependency {
        on: Name,
    },
    /// The run of the task cannot be placed or started.
    Blocked {
        run: InstanceId,
        detail: String,
    },
    Starting {
        run: InstanceId,
    },
    Running {
        run: InstanceId,
    },
    Failed {
        run: InstanceId,
        detail: String,
    },
    /// The task's program may have run, and an operator has to confirm the outcome.
    Unknown {
        run: InstanceId,
        detail: String,
    },
}

/// One thing that keeps a process from running as declared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "for", rename_all = "snake_case")]
pub enum ProcessWait {
    /// An instance is not stable yet, or has not stopped yet.
    Instance { instance: InstanceId, detail: String },
    /// More instances wait than are listed.
    MoreInstances { count: u32 },
    /// The recovery point of the deploy has to be taken first.
    RecoveryPoint,
    /// A task of the deploy has to succeed first.
    Task { task: Name },
    /// A process of its `depends_on` has to be ready first.
    Dependency { on: Name },
    /// The process's instances have failed repeatedly, so the next one is delayed.
    Backoff { failures: u32, until: Timestamp },
    /// No node can take a new instance.
    Room { detail: String },
    /// No node can take a new instance beside the old ones, but one could in their place.
    RoomBesideOld { detail: String },
    /// No node could take a new instance even if the old ones stopped.
    RoomWithoutOld { detail: String },
    /// No node can take a replica together with its volumes.
    RoomForReplica { replica: u32, detail: String },
    /// With the strategy `recreate`, the old instances of other processes stop first.
    OtherProcesses,
    /// The old instance keeps its volumes until the new one can take them.
    HandOver { old: InstanceId, new: InstanceId, detail: String },
    /// The old instance is stopping, and the new one then gets its volumes.
    Predecessor { old: InstanceId, new: InstanceId },
    /// The process is `unique`, and its last instance is not known to have stopped.
    Unique { instance: InstanceId, node: Name, is_offline: bool },
    /// The drain of a node already moves as many instances as it may.
    DrainTurn { node: Name, parallel: u32 },
    /// An instance must leave a node that has another one (`one_per_host`).
    SharedHost { instance: InstanceId, node: Name },
    /// An instance must leave a node that lacks required labels.
    MissingLabels { instance: InstanceId, node: Name, labels: String },
    /// Instances are on offline nodes. Those with volumes are not replaced.
    OfflineNodes { count: u32, has_volumes: bool },
    /// Old instances have yet to be replaced.
    OldInstances { count: u32 },
}

/// Waits as one line of text.
pub fn joined(waits: &[impl fmt::Display]) -> String {
    waits.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// A number with a noun whose plural ends in `s`: `1 instance`, `2 instances`.
pub fn counted(count: impl fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

impl fmt::Display for DeployWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Secrets { names } => write!(f, "it waits for the secrets {}", SecretKey::list(names)),
            Self::Volume { volume, detail } => write!(f, "volume {volume} cannot be created: {detail}"),
            Self::RecoveryPoint => f.write_str("a recovery point of the data is being taken"),
            Self::Task { task, wait } => write!(f, "task {task} {wait}"),
            Self::Process { process, available, desired, waits } => {
                write!(f, "{process} has {available} of {desired} new instances in service")?;
                if waits.is_empty() { Ok(()) } else { write!(f, ": {}", joined(waits)) }
            }
            Self::Certificate { host } => {
                write!(
                    f,
                    "{host} has no certificate yet, and its tls route serves until it has (holdfast certs)"
                )
            }
            Self::OldInstances { process, count } => {
                write!(f, "{process} still has {} to stop", counted(*count, "old instance"))
            }
            Self::Surplus { process, count } => {
                write!(f, "{process} still has {} to stop", counted(*count, "extra instance"))
            }
            Self::Edge { detail } => f.write_str(detail),
            Self::Planner => f.write_str("its next step is about to begin"),
        }
    }
}

/// The text follows the name of the task.
impl fmt::Display for TaskWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Due => f.write_str("is about to start"),
            Self::Dependency { on } => write!(f, "starts when {on} is ready"),
            Self::Blocked { run, detail } => write!(f, "({}) is waiting: {detail}", run.short()),
            Self::Starting { run } => write!(f, "({}) is starting", run.short()),
            Self::Running { run } => write!(f, "({}) is running", run.short()),
            Self::Failed { run, detail } => write!(f, "({}) failed: {detail}", run.short()),
            Self::Unknown { run, detail } => write!(f, "({run}) has an unknown outcome: {detail}"),
        }
    }
}

impl fmt::Display for ProcessWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Instance { instance, detail } => write!(f, "{} {detail}", instance.short()),
            Self::MoreInstances { count } => {
                write!(f, "there is more to report about {}", counted(*count, "other instance"))
            }
            Self::RecoveryPoint => f.write_str("it starts after the recovery point"),
            Self::Task { task } => write!(f, "it starts when task {task} has succeeded"),
            Self::Dependency { on } => write!(f, "it starts when {on} is deployed and ready (depends_on)"),
            Self::Backoff { failures, until } => {
                write!(f, "after {} in a row, the next attempt is at {until}", counted(*failures, "failure"))
            }
            Self::Room { detail } => f.write_str(detail),
            Self::RoomBesideOld { detail } => write!(
                f,
                "{detail}; to stop the old instances first and make room, set strategy = \"recreate\" below [deploy]"
            ),
            Self::RoomWithoutOld { detail } => {
                write!(f, "even without the old instances, which keep running, {detail}")
            }
            Self::RoomForReplica { replica, detail } => write!(f, "replica {replica}: {detail}"),
            Self::OtherProcesses => f.write_str("old instances of other processes stop first (recreate)"),
            Self::HandOver { old, new, detail } => {
                write!(f, "{} keeps running until {} can take over: {detail}", old.short(), new.short())
            }
            Self::Predecessor { old, new } => {
                write!(f, "{} starts when {} has stopped", new.short(), old.short())
            }
            Self::Unique { instance, node, is_offline } => {
                write!(
                    f,
                    "it is unique: the next starts when {node} reports that {} stopped",
                    instance.short()
                )?;
                if *is_offline {
                    write!(f, ", or, if it is off, after holdfast nodes confirm-lost {node}")?;
                }
                Ok(())
            }
            Self::DrainTurn { node, parallel } => {
                write!(f, "it waits for its turn, because the drain of {node} moves {parallel} at a time")
            }
            Self::SharedHost { instance, node } => {
                write!(f, "{} must leave {node}, which has another instance (one_per_host)", instance.short())
            }
            Self::MissingLabels { instance, node, labels } => {
                write!(f, "{} must leave {node}, which lacks the required {labels}", instance.short())
            }
            Self::OfflineNodes { count, has_volumes: true } => {
                write!(
                    f,
                    "it has {} on offline nodes, and an instance with volumes is not started elsewhere",
                    counted(*count, "instance")
                )
            }
            Self::OfflineNodes { count, has_volumes: false } => {
                write!(
                    f,
                    "it has {} on offline nodes, and traffic still goes there until a replacement runs",
                    counted(*count, "instance")
                )
            }
            Self::OldInstances { count } => {
                write!(f, "it has {} left to replace", counted(*count, "old instance"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn deploy_wait_has_nested_json_and_one_sentence() {
        let json = json!({
            "for": "process", "process": "web", "available": 0, "desired": 2,
            "waits": [{ "for": "dependency", "on": "db" }, { "for": "old_instances", "count": 2 }],
        });
        let wait: DeployWait = serde_json::from_value(json.clone()).expect("a wait");
        assert_eq!(serde_json::to_value(&wait).expect("JSON"), json);
        assert_eq!(
            wait.to_string(),
            "web has 0 of 2 new instances in service: it starts when db is deployed and ready (depends_on); it has 2 \
             old instances left to replace"
        );
    }
}
