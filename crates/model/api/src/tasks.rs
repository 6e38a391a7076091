//! Tasks and their runs.

use crate::pagination::{Cell, Column, Listed};
use crate::state_label::{StateClass, StateLabel};
use holdfast_types::{DurationMs, InstanceId, Name, Timestamp, named_enum, run::RunVolumes};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A task of an environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskRow {
    /// The name of the task in the manifest.
    pub name: Name,
    /// What starts it.
    pub trigger: TaskTrigger,
    /// The next instant of its schedule; absent while the schedule is paused or the environment is stopped.
    pub next: Option<Timestamp>,
    /// Whether a user has paused its schedule.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// The newest run of the task, if it has one.
    pub last: Option<RunRow>,
    /// The name of the task's raised alert.
    pub alert: Option<String>,
}

/// The schedule to pause or to resume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TaskSelection {
    /// The task that has the schedule.
    pub task: Name,
}

/// What starts a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TaskTrigger {
    /// The task runs in each deploy, before the release serves.
    Deploy,
    /// The task runs only when a user asks.
    Request,
    /// The task runs on a schedule.
    Schedule {
        /// The schedule, as the manifest has it.
        cron: String,
        /// The time zone of the schedule.
        timezone: String,
    },
}

impl std::fmt::Display for TaskTrigger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Deploy => f.write_str("deploy"),
            Self::Request => f.write_str("request"),
            Self::Schedule { cron, timezone } => write!(f, "{cron} {timezone}"),
        }
    }
}

named_enum! {
    /// Why a run exists.
    #[derive(JsonSchema)]
    pub enum RunCause {
        /// A deploy waits for it.
        Deploy = "deploy",
        /// The scheduled instant of the task has come.
        Schedule = "schedule",
        /// A user has asked for it.
        Request = "request",
    }
}

named_enum! {
    /// The lifecycle state of a run.
    #[derive(JsonSchema)]
    pub enum RunState {
        /// The run waits for a node.
        Pending = "pending",
        /// The node prepares the run.
        Starting = "starting",
        /// The program of the run has started.
        Running = "running",
        /// The program exited with 0.
        Succeeded = "succeeded",
        /// The program ended in another way, or was never started.
        Failed = "failed",
        /// The run's program may have run. The host may still report how it ended.
        Unknown = "unknown",
        /// The scheduled instant has passed without a run.
        Missed = "missed",
    }
}

impl RunState {
    /// Whether the run has a verdict.
    pub const fn has_ended(self) -> bool {
        !matches!(self, Self::Pending | Self::Starting | Self::Running)
    }
}

impl From<RunState> for StateLabel {
    fn from(state: RunState) -> Self {
        let class = match state {
            RunState::Pending | RunState::Starting | RunState::Running => StateClass::Busy,
            RunState::Succeeded => StateClass::Good,
            RunState::Failed => StateClass::Bad,
            RunState::Unknown | RunState::Missed => StateClass::Warning,
        };
        Self { word: state.as_str(), class }
    }
}

/// A run of a task, or of another command in the workload of a task or a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunRow {
    /// The run's id, which is also that of its instance and its log.
    pub id: InstanceId,
    /// The task or the process.
    pub name: Name,
    /// The reason why the run exists.
    pub cause: RunCause,
    /// The scheduled time that the run is for, if a schedule caused it.
    pub instant: Option<Timestamp>,
    /// 1, or more for a retry.
    pub attempt: u32,
    /// The number of the run's release; 0 for a build, which has none.
    pub release: u64,
    /// What runs instead of the declared command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// The name of the run's node, once it is placed.
    pub node: Option<Name>,
    /// The point that the run has reached in its lifecycle.
    pub state: RunState,
    /// The exit status of its program; 128 plus the signal if it was killed.
    pub exit_code: Option<i32>,
    /// How it ended, or what it waits for.
    pub detail: Option<String>,
    /// The time at which the run was created.
    pub created: Timestamp,
    /// The time at which the agent reported the start of the run.
    pub started: Option<Timestamp>,
    /// The time at which the run got its verdict.
    pub ended: Option<Timestamp>,
}

/// The request to start a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunRequest {
    /// A task or, with `command`, a process; absent means the only process, or `web`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<Name>,
    /// What to run instead of the declared command. It needs the permission for exec.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Whether `command` runs by itself, and is not given to the entry point of the image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_entrypoint: bool,
    /// How long it may run; absent means the task's timeout, or an hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<DurationMs>,
    /// The run's program waits for an exec session that attaches to it, and its output goes there instead of to its
    /// log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub attached: bool,
    /// Whether an `attached` run has a terminal instead of pipes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub terminal: bool,
    /// Whether `command` gets the volumes that the process has to itself. Required if there are such volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<RunVolumes>,
}

/// Confirm how an unknown run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunConfirmRequest {
    /// `failed` or `succeeded`. The next apply runs a failed task of a deploy again.
    pub outcome: RunState,
}

impl Listed for TaskRow {
    const EMPTY: &'static str = "no tasks";
    const COLUMNS: &'static [Column<Self>] =
        &[
            ("Task", |task, _| Cell::text(&task.name)),
            ("When", |task, _| Cell::text(&task.trigger)),
            ("Next", |task, _| {
                if task.paused { Cell::text("paused") } else { task.next.map_or(Cell::None, Cell::Time) }
            }),
            ("Last run", |task, _| task.last.as_ref().map_or(Cell::None, |run| Cell::id(run.id))),
            ("State", |task, _| task.last.as_ref().map_or(Cell::None, |run| Cell::state(run.state))),
            ("Created", |task, _| task.last.as_ref().map_or(Cell::None, |run| Cell::Ago(run.created))),
            ("Alert", |task, _| Cell::maybe(task.alert.as_ref())),
            ("Why", |task, _| Cell::maybe(task.last.as_ref().and_then(|run| run.detail.as_ref()))),
        ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Last run"]
    }
}

impl Listed for RunRow {
    const EMPTY: &'static str = "no runs";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Run", |run, _| Cell::id(run.id)),
        ("Task", |run, _| Cell::text(format!("{} {}", run.name, run.command.join(" ")).trim_end())),
        ("Cause", |run, _| match run.attempt {
            1 => Cell::text(run.cause),
            attempt => Cell::text(format!("{}, attempt {attempt}", run.cause)),
        }),
        ("Release", |run, _| Cell::maybe((run.release > 0).then_some(run.release))),
        ("Node", |run, _| Cell::maybe(run.node.as_ref())),
        ("State", |run, _| Cell::state(run.state)),
        ("Created", |run, _| Cell::Ago(run.created)),
        ("Took", |run, now| Cell::maybe(run.started.map(|at| run.ended.unwrap_or(now).since(at).roughly()))),
        ("Why", |run, _| Cell::maybe(run.detail.as_ref())),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Node"]
    }
}
