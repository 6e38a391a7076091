//! Runs of tasks: instances whose exit is their result.
//!
//! ```text
//!   pending ─▶ placed ─▶ started ─▶ succeeded | failed | unknown
//!      └─────────┴─▶ withdrawn ─▶ failed                   └─▶ succeeded | failed, when its host or a user tells
//! ```
//! A run has the id of its instance, and is placed once. A run that is withdrawn must not start any more; if it has
//! started already, it goes on. So no decision that races with a start interrupts a program.
//!
//! Invariant `task_starts_once`: a cause (a release, a scheduled instant, a request) gets another run only after a
//! failure, and then only by `retries` or a new apply. The agent starts a run at most once. No two migrations (runs of
//! tasks with `when = "deploy"`) of an environment run at once, nor two runs of a task without `overlap`.

pub(crate) mod builds;
pub(crate) mod decide;
pub(crate) mod deploy_tasks;
pub(crate) mod lent_volumes;
mod retention;
pub(crate) mod schedule;
mod state;

pub use builds::Build;
pub use retention::RUNS_KEPT;
pub use state::{Run, Runs};

use crate::{
    alert_kinds::Alert,
    event::{Event, Subject},
};
use holdfast_types::{
    DeployId, DurationMs, EnvId, InstanceId, Name, NodeId, OrgId, ReleaseId, Timestamp,
    build::BuildLimits,
    limits,
    manifest::EnvLabel,
    run::{Attached, Outcome, RunEnd, RunVolumes},
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The release of the task is being deployed.
    Deploy,
    /// This instant of the task's schedule has come.
    Schedule(Timestamp),
    /// A user asked for it.
    Request,
}

/// What a run is created with. Stored as text, so it may get new fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRun {
    pub env: EnvId,
    /// The task, or the process whose workload it runs.
    pub name: Name,
    /// The release. A task that waits for a node gets the one that serves when it is placed; a command does not.
    pub release: ReleaseId,
    pub cause: Cause,
    /// 1, or more for a retry.
    pub attempt: u32,
    /// What runs instead of the declared command; empty if that runs.
    pub command: Vec<String>,
    /// Whether `command` runs by itself, and is not given to the entry point of the image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_entrypoint: bool,
    /// See [`holdfast_types::run::RunSpec::attached`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached: Option<Attached>,
    /// Whether its `command` gets the volumes of the process. None for a task, which declares that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<RunVolumes>,
    /// The longest time that the program may run.
    pub timeout: DurationMs,
    /// How long after its creation it may still start.
    pub start_within: DurationMs,
    /// Present if it is a build, which has no release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<Build>,
}

/// Events of runs. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunEvent {
    /// The new run waits for a node.
    Created {
        run: InstanceId,
        #[serde(with = "crate::codec::as_text")]
        new: NewRun,
    },
    /// The instants from that of its cause until `through` get no run.
    Missed {
        run: InstanceId,
        #[serde(with = "crate::codec::as_text")]
        new: NewRun,
        through: Timestamp,
        why: String,
    },
    /// The run must not start any more, and is not retried.
    Withdrawn { run: InstanceId, why: String },
    /// A verdict that is not its agent's: its host is silent, or a user has confirmed how it ended.
    Judged { run: InstanceId, end: RunEnd },
    /// The last scheduled run of a task went wrong.
    AlertRaised { env: EnvId, task: Name, alert: Alert, text: String },
    /// The task has succeeded since, or has no schedule any more.
    AlertCleared { env: EnvId, task: Name },
    /// A build gets these limits on the node where it is placed next.
    Limited { run: InstanceId, limits: BuildLimits },
}

fn withdrawn(run: InstanceId, why: &str) -> Event {
    Event::Run(RunEvent::Withdrawn { run, why: why.chars().take(limits::DETAIL_CHARS).collect() })
}

impl RunEvent {
    /// Whether version 1.0 would misread the event.
    pub(crate) const fn is_new_in_1_1(&self) -> bool {
        matches!(self, Self::Created { new, .. } if new.skips_entrypoint)
    }

    /// The stable name of the event, and its aggregate.
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::Created { run, .. } => ("run.created", Subject::Instance(*run)),
            Self::Missed { run, .. } => ("run.missed", Subject::Instance(*run)),
            Self::Withdrawn { run, .. } => ("run.withdrawn", Subject::Instance(*run)),
            Self::Limited { run, .. } => ("run.limited", Subject::Instance(*run)),
            Self::Judged { run, .. } => ("run.judged", Subject::Instance(*run)),
            Self::AlertRaised { env, .. } => ("alert.raised", Subject::Environment(*env)),
            Self::AlertCleared { env, .. } => ("alert.cleared", Subject::Environment(*env)),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunCommand {
    /// Runs a task or, with a command, the workload of a task or a process.
    Start {
        env: EnvId,
        name: Name,
        command: Vec<String>,
        /// See [`NewRun::skips_entrypoint`]. It needs a command.
        skips_entrypoint: bool,
        timeout: Option<DurationMs>,
        attached: Option<Attached>,
        /// A command needs this choice if the process has volumes of its own.
        volumes: Option<RunVolumes>,
    },
    /// Starts a build; see [`Build::push`].
    Build { org: OrgId, label: EnvLabel, push: Option<(EnvId, u64)> },
    /// Withdraws a run, and stops its program.
    Stop { run: InstanceId, why: String },
    /// A user has found out how an unknown run ended.
    Confirm { run: InstanceId, outcome: Outcome },

    // From the rollout planner.
    /// Creates the run of a task that the deploy waits for.
    Migrate { deploy: DeployId, task: Name },
    /// Records the instants of a task that have come, or retries its last scheduled run.
    Schedule { env: EnvId, task: Name },
    /// Places a run on a node.
    Place { run: InstanceId, node: NodeId },
    /// Places a build on a node that offers these limits.
    PlaceBuild { run: InstanceId, node: NodeId, limits: BuildLimits },
    /// The run must not start any more.
    Withdraw { run: InstanceId, why: String },
    /// The run's host is silent, so the outcome is unknown until the host reports it.
    Lose { run: InstanceId, why: String },
    /// Raises or clears the alert of a task.
    Alert { env: EnvId, task: Name },
}

/// The rule that forbids a command about runs, or a deploy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunRefusal {
    #[error("{name} is a process, not a task; to run it once, give it a command")]
    NoCommand { name: Name },
    #[error(
        "{process} has a volume that only one instance can use. To use it while {process} runs: holdfast exec {process} -- COMMAND. To stop {process} while the command has the volume, add --with-volumes. If the command does not need the volume, add --without-volumes"
    )]
    VolumesUndecided { process: Name },
    #[error(
        "{process} is stopped, and has a volume. To give the volume to the command, add --with-volumes. If the command does not need the volume, add --without-volumes"
    )]
    VolumesOfStoppedUndecided { process: Name },
    #[error(
        "each of the {replicas} replicas of {process} has its own volumes, and a run could change only those of one; use holdfast exec --instance ID -- COMMAND in each instance, or scale {process} to 1"
    )]
    SeveralReplicas { process: Name, replicas: u32 },
    #[error(
        "task {task} does not overlap, and its run {run} has not ended; wait, or: holdfast tasks stop {run}; if its host is off: holdfast nodes confirm-lost NODE"
    )]
    Overlap { task: Name, run: InstanceId },
    #[error("an earlier run of task {task} still waits to start; see why with: holdfast tasks runs {task}")]
    StillPending { task: Name },
    #[error(
        "the outcome of task {task} in an earlier deploy is unknown; check what it did, confirm that with holdfast tasks confirm {run} failed|succeeded, and apply again"
    )]
    Unconfirmed { task: Name, run: InstanceId },
    #[error(
        "task {task} has not succeeded for release {release}, and a rollback does not run it; use holdfast apply"
    )]
    Unmigrated { task: Name, release: u32 },
    #[error("{what} is stopped, so it cannot {cannot}. Start it with: {start}")]
    Stopped { what: String, cannot: String, start: String },
}
