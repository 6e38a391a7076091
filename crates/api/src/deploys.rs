//! Releases and deploys.

use crate::{
    Difference,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{
    DeployId, DurationMs, InstanceId, Name, ReleaseId, Timestamp,
    plan::{PinnedImage, Reason},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReleaseRow {
    /// Its id.
    pub id: ReleaseId,
    /// Its number within its app: 1, 2, 3, …
    pub number: u64,
    /// The app's image or, if nothing runs that, one of `images`.
    pub image: PinnedImage,
    /// The image of each process and task, if any has its own.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<Name, PinnedImage>,
    /// When it was created.
    pub created: Timestamp,
    /// The user or token that created it.
    #[serde(default)]
    pub author: String,
    /// Its lifecycle state.
    pub state: String,
    /// Why a deploy of it has failed, if one has since it last served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Whether the environment runs it or is deploying it.
    pub current: bool,
}

impl ReleaseRow {
    /// Its state, or `failed`.
    pub fn state_text(&self) -> &str {
        if self.failure.is_some() { "failed" } else { &self.state }
    }

    /// Its images, each once.
    pub fn distinct_images(&self) -> Vec<&PinnedImage> {
        let mut all = vec![&self.image];
        for image in self.images.values() {
            if !all.contains(&image) {
                all.push(image);
            }
        }
        all
    }

    /// The references of its images, joined by commas.
    pub fn references(&self) -> String {
        self.distinct_images().iter().map(|image| image.reference.as_str()).collect::<Vec<_>>().join(",")
    }
}

/// The lifecycle state of a deploy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeployState {
    /// Accepted.
    Started,
    /// Instances are being replaced.
    Rolling,
    /// The new instances are ready; the old ones drain.
    Cutover,
    /// Done.
    Succeeded,
    /// Failed; see `reason` and `way_back`.
    Failed,
}

impl DeployState {
    /// Whether the state is final.
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }

    /// Its name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Rolling => "rolling",
            Self::Cutover => "cutover",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
        }
    }
}

impl std::fmt::Display for DeployState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A deploy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeployRow {
    /// Its id.
    pub id: DeployId,
    /// What started it: `deploy`, `rollback`, `restart` or `scale`.
    pub kind: String,
    /// The user or token that started it; empty if this server does not know yet.
    #[serde(default)]
    pub by: String,
    /// The number of its release.
    pub release: u64,
    /// Its lifecycle state.
    pub state: DeployState,
    /// When it started.
    pub started: Timestamp,
    /// When it fails if it has not succeeded.
    pub deadline: Timestamp,
    /// When it succeeded or failed.
    pub ended: Option<Timestamp>,
    /// Failures of its instances so far.
    pub failures: u32,
    /// The number of instance failures at which the deploy fails.
    pub attempts: u32,
    /// Why it failed, what it waits for, or that its instances have crashed since it succeeded.
    pub reason: Option<String>,
    /// If it failed or its instances crash: what is serving, and the command to roll back.
    pub way_back: Option<String>,
    /// How long new instances must stay ready to count as stable.
    #[serde(default)]
    pub stable: DurationMs,
    /// The instance that failed last. Its log has details.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failed: Option<FailedInstance>,
    /// Progress so far and the next step, as readable lines.
    pub steps: Vec<String>,
}

/// The deploy that brought the release which serves. Later restarts and new secrets do not count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Deployed {
    /// The number of the release.
    pub release: u64,
    /// The deploy.
    pub deploy: DeployId,
    /// The user or token that started it.
    pub by: String,
    /// When it started.
    pub at: Timestamp,
}

/// What a deploy changed, and what its instances and runs did while it lasted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeployTimeline {
    /// When it started.
    pub from: Timestamp,
    /// When it ended, or now.
    pub to: Timestamp,
    /// The instances and runs that it placed or drained, in that order.
    pub bars: Vec<TimelineBar>,
    /// Whether there were more bars or phases than are kept.
    pub is_partial: bool,
    /// If it failed: the instance or run whose output most likely tells why.
    pub failed: Option<InstanceId>,
    /// The number of the release that served when it started.
    pub previous_release: Option<u64>,
    /// Differences from that release.
    pub changes: Vec<Difference>,
}

/// One instance or run in a deploy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TimelineBar {
    /// Its id.
    pub instance: InstanceId,
    /// Its process or task.
    pub process: Name,
    /// The name of its node, or its id if the node was removed.
    pub node: String,
    /// The number of its release.
    pub release: u64,
    /// Whether it is the run of a task.
    pub is_task: bool,
    /// Whether it is of an earlier deploy. Its bar begins when it drains.
    pub is_old: bool,
    /// Its phases, oldest first.
    pub phases: Vec<TimelinePhase>,
    /// Why it last failed or waited.
    pub reason: Option<String>,
}

/// One phase of an instance or run, by the time at which its reports were recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TimelinePhase {
    /// `waiting`, `pulling`, `starting`, `ready`, `stable`, `running` (a task), `failed` or `draining`.
    pub name: String,
    /// When it began.
    pub from: Timestamp,
    /// When it ended, or the timeline does.
    pub to: Timestamp,
}

/// An instance of a deploy that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailedInstance {
    /// Its id.
    pub id: InstanceId,
    /// The reason.
    pub reason: Reason,
    /// More about the reason.
    pub detail: String,
}

/// Set the number of instances of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ScaleRequest {
    /// The process.
    pub process: Name,
    /// The number of instances; 0 stops the process.
    pub replicas: u32,
}

/// Replace instances with new ones of the same release, one at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestartRequest {
    /// Only this process; absent means all.
    #[serde(default)]
    pub process: Option<Name>,
}

/// Roll back to an earlier release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RollbackRequest {
    /// A release id or number. Defaults to the last successful release before the current one.
    #[serde(default)]
    pub release: Option<String>,
}

/// The release of a planned rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackQuery {
    /// As `release` of [`RollbackRequest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}

/// What a rollback would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RollbackPlan {
    /// The release that it deploys.
    pub release: ReleaseRow,
    /// Differences from the current declaration.
    pub changes: Vec<Difference>,
    /// Warnings to show before asking for confirmation.
    pub warnings: Vec<String>,
}

/// Deploy another image with the current manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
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
        ("State", |release, _| Cell::text(release.state_text())),
        ("Created", |release, _| Cell::Time(release.created)),
        ("By", |release, _| Cell::text(&release.author)),
        ("Image", |release, _| Cell::text(release.references())),
        ("Digest", |release, _| Cell::id(&release.image.digest)),
        ("Id", |release, _| Cell::id(release.id)),
    ];
}
