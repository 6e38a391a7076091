//! Deploys: apply, scale, restart, roll back, and the releases they bring out.

mod crash_counts;
mod deadline_extension;
pub(crate) mod decide;
pub(crate) mod kept_images;
mod progress;
pub(crate) mod recent_changes;
pub(crate) mod release_draft;
pub(crate) mod releases;
mod replica_counts;
pub(crate) mod requirements;
pub(crate) mod retention;
pub(crate) mod shared_files;
mod split_data;
pub(crate) mod state;
pub(crate) mod stops;

use crate::routes::ports::Ports;
use holdfast_types::{
    DeployId, EnvId, InstanceId, Name, OrgId, ReleaseId, RouteId,
    answers::AnswerRegression,
    image::Pins,
    manifest::Manifest,
    plan::Reason,
    run::{Outcome, RunEnd},
    web_port::{PortSetting, WrongPort},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeployFailure {
    /// The instances failed as often as the deploy allows.
    Attempts {
        /// The reason with which the last attempt failed.
        reason: Reason,
        detail: String,
    },
    /// The deploy was not done in time.
    Deadline {
        /// What the deploy was still waiting for at its deadline.
        waiting: String,
    },
    /// Another deploy of the environment took its place.
    Superseded { by: DeployId },
    /// The environment of the deploy was deleted.
    Deleted,
    /// A task with `when = "deploy"` did not succeed.
    Task {
        task: Name,
        /// The run that failed. Its output says more.
        run: InstanceId,
        end: RunEnd,
    },
    /// The new instances failed clearly more HTTP requests than the old ones.
    Answers(AnswerRegression),
    /// A new instance answers HTTP, but not where its route leads.
    WrongPort { process: Name, instance: InstanceId, port: WrongPort, setting: PortSetting },
}

impl DeployFailure {
    /// Whether version 1.0 cannot read this failure.
    pub(crate) const fn is_new_in_1_1(&self) -> bool {
        matches!(self, Self::Answers(_) | Self::WrongPort { .. })
    }

    /// Why a deploy failed, as users read it.
    pub fn description(&self) -> String {
        match self {
            Self::Attempts { reason, detail } => format!("an instance {}", reason.predicate(detail)),
            Self::Deadline { waiting } => format!("it timed out: {waiting}"),
            Self::WrongPort { process, port, setting, .. } => port.with_advice(process, *setting),
            Self::Superseded { by } => {
                format!("it was superseded by deploy {}", holdfast_types::short_id(by))
            }
            Self::Answers(regression) => regression.to_string(),
            Self::Deleted => "its environment was deleted".to_owned(),
            Self::Task { task, run, end } if end.outcome == Outcome::Unknown => format!(
                "the outcome of task {task} is unknown: {}; check what it did, and confirm that with holdfast tasks \
                 confirm {run} failed|succeeded",
                end.detail
            ),
            Self::Task { task, run, end } => {
                format!("task {task} failed: {} (run {})", end.detail, run.short())
            }
        }
    }
}

/// Commands about deploys. `ports` is what the server knows of the ports that new routes may take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeployCommand {
    /// Brings an environment to a manifest; creates app and environment if they are new.
    Apply { org: OrgId, env: Name, manifest: Box<Manifest>, images: Pins, ports: Ports },
    /// Sets the number of instances of one process.
    Scale { env: EnvId, process: Name, replicas: u32 },
    /// Sets the numbers of instances of several processes: all of them, or none.
    ScaleTogether { env: EnvId, counts: BTreeMap<Name, u32> },
    /// Stops processes and keeps their scale. Without any it stops the environment, and its schedules too.
    Stop { env: EnvId, processes: BTreeSet<Name> },
    /// Starts stopped processes at their earlier scale. Without any it starts the environment and all its processes.
    Start { env: EnvId, processes: BTreeSet<Name> },
    /// Keeps the schedule of a task from firing.
    PauseSchedule { env: EnvId, task: Name },
    /// Lets a paused schedule go on with its next instant.
    ResumeSchedule { env: EnvId, task: Name },
    /// Replaces all instances by new ones of the same release.
    Restart { env: EnvId, ports: Ports },
    /// Replaces the instances of one process, and keeps those of the others.
    RestartProcess { env: EnvId, process: Name, ports: Ports },
    /// Goes back to the named release; without one to what serves, if something newer is under way or has
    /// failed, else to the release promoted before it.
    Rollback { env: EnvId, release: Option<ReleaseId>, restrictions: Restrictions, ports: Ports },

    // From the rollout planner.
    /// The first instances of the deploy are being placed.
    StartRolling { deploy: DeployId },
    /// All its instances serve: routes take their new form.
    CutOver { deploy: DeployId },
    /// Edges have dropped the old instances.
    Succeed { deploy: DeployId },
    /// Gives it up. What serves keeps serving.
    Fail { deploy: DeployId, failure: DeployFailure },
    /// Every edge has the newest form of the route.
    ActivateRoute { route: RouteId },
}

/// What a rollback does with the logins, passwords and allowed ranges that routes have got since its release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Restrictions {
    #[default]
    Keep,
    Remove,
}
