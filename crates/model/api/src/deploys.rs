//! Releases and deploys.

use crate::state_label::{StateClass, StateLabel};
use crate::tasks::RunState;
use crate::{
    Difference,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{
    ByteSize, DeployId, DurationMs, InstanceId, Name, ReleaseId, SecretKey, Timestamp,
    answers::DeployAnswers,
    named_enum,
    plan::{PinnedImage, Reason},
    wait::DeployWait,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// A release: a manifest with pinned images, which can be deployed again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseRow {
    /// The id of the release, as in `rel_…`.
    pub id: ReleaseId,
    /// The release's number within its app: 1, 2, 3, …
    pub number: u64,
    /// The app's image or, if nothing runs that, one of `images`.
    pub image: PinnedImage,
    /// The image of each process and task, if any has its own.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<Name, PinnedImage>,
    /// The processes and tasks in `images` whose image differs from that in the kept release before this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed_images: Vec<Name>,
    /// Whether each process and task has its own image, so that a deploy of an image has to name one of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_only_own_images: bool,
    /// The time at which the release was created.
    pub created: Timestamp,
    /// The user or token that created it.
    #[serde(default)]
    pub author: String,
    /// The commit that it was built from, if a push has deployed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<holdfast_types::git::Commit>,
    /// The point that the release has reached in its lifecycle.
    pub state: ReleaseState,
    /// Why a deploy of it has failed, if one has since it last served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Whether the environment runs it or is deploying it.
    pub current: bool,
}

impl ReleaseRow {
    /// The release's state, or `failed`.
    pub fn label(&self) -> StateLabel {
        if self.failure.is_some() { DeployState::Failed.into() } else { self.state.into() }
    }

    /// The images of the release, each once.
    pub fn distinct_images(&self) -> Vec<&PinnedImage> {
        let mut all = vec![&self.image];
        for image in self.images.values() {
            if !all.contains(&image) {
                all.push(image);
            }
        }
        all
    }

    /// The references of the release's images, joined by commas.
    pub fn references(&self) -> String {
        self.distinct_images().iter().map(|image| image.reference.as_str()).collect::<Vec<_>>().join(",")
    }
}

named_enum! {
    /// The lifecycle state of a release.
    #[derive(JsonSchema)]
    pub enum ReleaseState {
        /// The release is recorded.
        Created = "created",
        /// The release can be deployed.
        Available = "available",
        /// A deploy of it has succeeded, and it serves.
        Promoted = "promoted",
        /// A newer release serves.
        Superseded = "superseded",
        /// A rollback has replaced it.
        RolledBack = "rolled_back",
    }
}

impl From<ReleaseState> for StateLabel {
    fn from(state: ReleaseState) -> Self {
        let class = match state {
            // Users know "promote" only as something that they do to a server or a rollout.
            ReleaseState::Promoted => return Self { word: "deployed", class: StateClass::Good },
            ReleaseState::Created
            | ReleaseState::Available
            | ReleaseState::Superseded
            | ReleaseState::RolledBack => StateClass::Idle,
        };
        Self { word: state.as_str(), class }
    }
}

named_enum! {
    /// What started a deploy.
    #[derive(JsonSchema)]
    pub enum DeployKind {
        /// A manifest was applied, or an image was deployed.
        Deploy = "deploy",
        /// The deploy goes back to an earlier release.
        Rollback = "rollback",
        /// The deploy replaces the instances of the same release.
        Restart = "restart",
        /// The deploy gives the same release new secrets.
        Secrets = "secrets",
    }
}

named_enum! {
    /// The lifecycle state of a deploy.
    #[derive(JsonSchema)]
    pub enum DeployState {
        /// Accepted.
        Started = "started",
        /// Instances are being replaced.
        Rolling = "rolling",
        /// The new instances are ready; the old ones drain.
        Cutover = "cutover",
        /// Done.
        Succeeded = "succeeded",
        /// Failed; see `reason` and `way_back`.
        Failed = "failed",
    }
}

impl DeployState {
    /// Whether the state is final.
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

impl From<DeployState> for StateLabel {
    fn from(state: DeployState) -> Self {
        let class = match state {
            DeployState::Started | DeployState::Rolling | DeployState::Cutover => StateClass::Busy,
            DeployState::Succeeded => StateClass::Good,
            DeployState::Failed => StateClass::Bad,
        };
        Self { word: state.as_str(), class }
    }
}

/// A deploy, which moves an environment to a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeployRow {
    /// The id of the deploy, as in `dep_…`.
    pub id: DeployId,
    /// What started it.
    pub kind: DeployKind,
    /// The user or token that started it; empty if this server does not know yet.
    #[serde(default)]
    pub by: String,
    /// The number of the release that the deploy brings out.
    pub release: u64,
    /// The point that the deploy has reached in its lifecycle.
    pub state: DeployState,
    /// The time at which the deploy started.
    pub started: Timestamp,
    /// The time at which the deploy fails if it has not succeeded.
    pub deadline: Timestamp,
    /// The time at which the deploy succeeded or failed.
    pub ended: Option<Timestamp>,
    /// Failures of its instances so far.
    pub failures: u32,
    /// The number of instance failures at which the deploy fails.
    pub attempts: u32,
    /// The reason why the deploy failed, what it waits for, or that its instances have crashed since it succeeded.
    pub reason: Option<String>,
    /// If it failed, or its instances crash or fail requests: what is serving, and the command to roll back.
    pub way_back: Option<String>,
    /// How long new instances must stay ready to count as stable.
    #[serde(default)]
    pub stable: DurationMs,
    /// The instance that failed last. Its log has details.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failed: Option<FailedInstance>,
    /// The newer deploy that took its place, if that is why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<DeployId>,
    /// What is wrong with the answers of its instances, if they have stopped it or it has just succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answers: Option<DeployAnswers>,
    /// A sentence for each process whose old instances had to be killed at the end of their `stop_grace`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub killed: Vec<String>,
    /// The old instances that are about to stop, just after the deploy has succeeded. They may still join `killed`.
    #[serde(default)]
    pub stopping: u32,
    /// Progress so far, and the next step.
    pub steps: Vec<DeployStep>,
    /// What it waits for now, a cause before what depends on it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<DeployWait>,
}

/// Something that a deploy has done, or does next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum DeployStep {
    /// The deploy was accepted.
    Decided {
        /// When it was accepted.
        at: Timestamp,
    },
    /// A task of the deploy has a run. Each attempt is a step.
    Task {
        /// The task.
        task: Name,
        /// The run.
        run: InstanceId,
        /// The state of the run.
        state: RunState,
    },
    /// New instances are being started.
    Instances {
        /// The new instances that are ready.
        ready: u32,
        /// The instances that the deploy needs.
        desired: u32,
        /// The new instances that have a node.
        placed: u32,
    },
    /// Instances of the deploy have failed.
    Failures {
        /// The failures so far.
        failures: u32,
        /// The number of failures at which the deploy fails.
        attempts: u32,
    },
    /// Old instances are draining.
    Draining {
        /// How many are draining.
        count: u32,
    },
    /// A volume has passed to a new instance.
    HandedOver {
        /// The name of the volume, with its replica.
        volume: String,
        /// How long no instance had the volume.
        gap: DurationMs,
    },
    /// The deploy goes on when a user has set secrets.
    SetSecrets {
        /// The missing secrets.
        names: Vec<SecretKey>,
    },
    /// The deploy goes on when a host has memory for a new instance.
    WaitForRoom {
        /// The process of that instance.
        process: Name,
        /// What the instance needs.
        memory: ByteSize,
    },
    /// Next, the first new instances are placed.
    Place,
    /// Next, routes switch to the new instances.
    CutOver {
        /// How long those must have been ready.
        stable: DurationMs,
    },
    /// Next, edges let go of the old instances.
    Drain,
    /// The deploy has succeeded.
    Done,
    /// The deploy has failed.
    GivenUp {
        /// What serves now, for people.
        detail: String,
    },
}

impl fmt::Display for DeployStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Decided { at } => write!(f, "decided at {at}"),
            Self::Task { task, run, state } => write!(f, "task {task} ({run}): {state}"),
            Self::Instances { ready, desired, placed } => {
                write!(f, "{ready} of {desired} instances are ready, {placed} placed")
            }
            Self::Failures { failures, attempts } => write!(f, "{failures} of {attempts} attempts failed"),
            Self::Draining { count: 1 } => write!(f, "1 old instance is draining"),
            Self::Draining { count } => write!(f, "{count} old instances are draining"),
            Self::HandedOver { volume, gap } => {
                let gap = crate::rounded_duration(*gap);
                write!(f, "the process with volume {volume} was down for at least {gap} while it restarted")
            }
            Self::SetSecrets { names } => {
                let names: Vec<&str> = names.iter().map(SecretKey::as_str).collect();
                write!(f, "waits for: holdfast secrets set {}", names.join(" "))
            }
            Self::WaitForRoom { process, memory } => {
                write!(f, "waits for {memory} of free memory for {process}")
            }
            Self::Place => f.write_str("next: place the first new instances"),
            Self::CutOver { stable } => {
                write!(f, "next: cut over when all new instances have stayed ready for {stable}")
            }
            Self::Drain => f.write_str("next: done when every edge has drained the old instances"),
            Self::Done => f.write_str("done"),
            Self::GivenUp { detail } => write!(f, "given up; {detail}"),
        }
    }
}

/// The deploy that brought the release which serves. Later restarts and new secrets do not count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Deployed {
    /// The number of the release.
    pub release: u64,
    /// The id of the deploy.
    pub deploy: DeployId,
    /// The user or token that started it.
    pub by: String,
    /// The time at which the deploy started.
    pub at: Timestamp,
}

/// What a deploy changed, and what its instances and runs did while it lasted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeployTimeline {
    /// The time at which the deploy started.
    pub from: Timestamp,
    /// The time at which the deploy ended, or the present time while it runs.
    pub to: Timestamp,
    /// The instances and runs that it placed or drained, in that order.
    pub bars: Vec<TimelineBar>,
    /// Whether there were more bars or phases than are kept.
    pub is_partial: bool,
    /// If it failed: the instance or run whose output most likely tells why.
    pub failed: Option<InstanceId>,
    /// The number of the release that served when it started.
    pub previous_release: Option<u64>,
    /// Whether `changes` is empty only because one of the two releases is no longer kept.
    pub are_changes_forgotten: bool,
    /// Differences from that release.
    pub changes: Vec<Difference>,
}

/// One instance or run in a deploy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimelineBar {
    /// The instance or run that the bar shows.
    pub instance: InstanceId,
    /// The process or task of the instance.
    pub process: Name,
    /// The name of the instance's node, or its id if the node was removed.
    pub node: String,
    /// The number of the instance's release.
    pub release: u64,
    /// Whether the instance is the run of a task.
    pub is_task: bool,
    /// Whether the instance is of an earlier deploy. Its bar begins when it drains.
    pub is_old: bool,
    /// The phases that the instance went through, oldest first.
    pub phases: Vec<TimelinePhase>,
    /// The reason why the instance last failed or waited.
    pub reason: Option<String>,
}

named_enum! {
    /// What an instance or run does in a phase of a deploy.
    #[derive(JsonSchema)]
    pub enum PhaseKind {
        /// The instance is placed, and its node has not begun.
        Waiting = "waiting",
        /// The instance's node fetches the image.
        Pulling = "pulling",
        /// The instance's program runs and is not ready.
        Starting = "starting",
        /// The program of a task runs.
        Running = "running",
        /// The instance answers its probe.
        Ready = "ready",
        /// The instance has been ready for long enough.
        Stable = "stable",
        /// The instance has crashed or cannot start.
        Failed = "failed",
        /// The instance takes no new connections.
        Draining = "draining",
    }
}

/// One phase of an instance or run, by the time at which its reports were recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimelinePhase {
    /// What the instance or run did.
    pub name: PhaseKind,
    /// The time at which the phase began.
    pub from: Timestamp,
    /// The time at which the phase ended, or the timeline does.
    pub to: Timestamp,
}

/// An instance of a deploy that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailedInstance {
    /// The id of the instance that failed.
    pub id: InstanceId,
    /// The reason that the agent reported for the failure.
    pub reason: Reason,
    /// More about the reason.
    pub detail: String,
}

/// Set the number of instances of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScaleRequest {
    /// The process whose number of instances is set.
    pub process: Name,
    /// The number of instances. A stopped process gets them when it is started.
    pub replicas: u32,
    /// The numbers of instances of other processes. All numbers are set together, or none is.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub others: std::collections::BTreeMap<Name, u32>,
}

/// The processes to stop, to start or to update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProcessSelection {
    /// The processes. Without any, the request is about the whole environment with its schedules.
    #[serde(default)]
    pub processes: Vec<Name>,
}

/// Replace instances with new ones of the same release, one at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestartRequest {
    /// The process to restart; absent means all.
    #[serde(default)]
    pub process: Option<Name>,
}

/// Roll back to an earlier release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RollbackRequest {
    /// A release id or number. Defaults to the last successful release before the current one.
    #[serde(default)]
    pub release: Option<String>,
    /// Also restores the secrets and variables with which that release last served.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_secrets: bool,
    /// Also removes the logins, passwords and allowed ranges that routes have got since that release.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reopen: bool,
}

/// The release of a planned rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackQuery {
    /// The release to roll back to, like `release` of [`RollbackRequest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// Like `reopen` of [`RollbackRequest`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reopen: bool,
}

/// The changes that a rollback would make; nothing has changed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RollbackPlan {
    /// The release that the rollback would deploy.
    pub release: ReleaseRow,
    /// Differences from the current declaration.
    pub changes: Vec<Difference>,
    /// The secrets and variables that have changed since the release served. They stay, unless `with_secrets` is set.
    pub changed_secrets: Vec<holdfast_types::SecretKey>,
    /// Warnings to show before asking for confirmation.
    pub warnings: Vec<String>,
}

/// Deploy another image with the current manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeployRequest {
    /// The image reference, as in a manifest.
    pub image: String,
    /// The process or task that gets it; absent means those that run the app's image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<Name>,
}

impl Listed for ReleaseRow {
    const EMPTY: &'static str = "no releases";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Release", |release, _| {
            Cell::text(format!("{}{}", release.number, if release.current { "*" } else { "" }))
        }),
        ("State", |release, _| Cell::State(release.label())),
        ("Created", |release, _| Cell::Time(release.created)),
        ("By", |release, _| Cell::text(&release.author)),
        ("Image", |release, _| Cell::text(release.references())),
        ("Digest", |release, _| Cell::id(&release.image.digest)),
        ("Id", |release, _| Cell::id(release.id)),
        ("New images", |release, _| {
            Cell::text(release.changed_images.iter().map(Name::as_str).collect::<Vec<_>>().join(", "))
        }),
        ("Commit", |release, _| Cell::maybe(release.commit.as_ref())),
    ];

    fn wide_columns(releases: &[Self]) -> &'static [&'static str] {
        if releases.iter().any(|release| release.commit.is_some()) {
            return &["By", "Image", "Digest", "Id", "New images"];
        }
        // Of several images only the first would fit, and that is often the database's, which never changes.
        if releases.iter().any(|release| release.distinct_images().len() > 1) {
            return &["Image", "Digest", "Id", "Commit"];
        }
        &["Id", "New images", "Commit"]
    }
}
