//! A deleted environment or volume is kept for [`KEPT_FOR`], and can be brought back until then. The reasons are in
//! docs/internals/deploys.md.
//!
//! ```text
//!   in use ── deleted ──▶ kept ── its time is over, or a user purges it ──▶ purged
//!     ▲  │                 │                                                  ▲
//!     └──┼── undeleted ────┘                                                  │
//!        └── deleted with --purge; a preview; a disposable volume ────────────┘
//! ```
//! An app is kept as its environments. A kept environment stays in the state without a name, as one does whose instances
//! still stop.
//!
//! Invariant `no_purge_comes_early`: what is kept goes only when its [lifetime](crate::lifetimes) is over, or by a purge
//! that names it or its environment. No limit makes room by purging. A deletion that would exceed one is refused.

mod bring_back;
mod keep;
mod left_roles;
mod limits;
mod state;

pub(crate) use left_roles::end_roles_on_apps;
pub use limits::{KEPT_MAX, KEPT_PER_APP_MAX, check_limits};
pub use state::{Kept, KeptEnv};

use crate::{
    confirmation::Confirmed,
    decide::{Command, Context, Decision, Rejection},
    event::Subject,
    routes::ports::Ports,
    state::State,
    volumes::Rooms,
};
use holdfast_types::{AppId, ByteSize, DurationMs, EnvId, EventId, Name, VolumeId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The hours for which a deleted environment or volume is kept.
pub const KEPT_HOURS: u64 = 48;
/// The same as a duration.
pub const KEPT_FOR: DurationMs = DurationMs::from_secs(KEPT_HOURS * 3600);

/// Something that is kept after its deletion. The volumes of a kept environment are a part of that environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeptId {
    Env(EnvId),
    Volume(VolumeId),
}

impl KeptId {
    const fn subject(self) -> Subject {
        match self {
            Self::Env(id) => Subject::Environment(id),
            Self::Volume(id) => Subject::Volume(id),
        }
    }
}

impl fmt::Display for KeptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Env(id) => id.fmt(f),
            Self::Volume(id) => id.fmt(f),
        }
    }
}

/// Events about what is kept after a deletion. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UndeleteEvent {
    /// The environment is kept for this long, as it is now. The events that delete it follow in the same command.
    EnvKept { env: EnvId, left: DurationMs, with_app: bool },
    /// The volume is kept for this long. The event that deletes it follows in the same command.
    VolumeKept { volume: VolumeId, left: DurationMs },
    /// What is kept has this much time left.
    Aged { id: KeptId, left: DurationMs },
    /// What was kept is removed for good. There is no confirmation if its time was over.
    Purged { id: KeptId, confirmed: Option<Confirmed> },
    /// The app has its name again. The event of one of its environments follows.
    AppUndeleted { app: AppId },
    /// The environment is back with this name in this app, with all that was kept of it. Its routes and a deploy follow.
    EnvUndeleted { env: EnvId, app: AppId, name: Name },
    /// The volume is back with this name. One that was fenced is fenced again, and takes no name.
    VolumeUndeleted { volume: VolumeId, name: Name },
}

impl UndeleteEvent {
    /// The stable name of the event, and its aggregate.
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::EnvKept { env, .. } => ("environment.kept", Subject::Environment(*env)),
            Self::VolumeKept { volume, .. } => ("volume.kept", Subject::Volume(*volume)),
            Self::Aged { id: id @ KeptId::Env(_), .. } => ("environment.purge_scheduled", id.subject()),
            Self::Aged { id, .. } => ("volume.purge_scheduled", id.subject()),
            Self::Purged { id: id @ KeptId::Env(_), .. } => ("environment.purged", id.subject()),
            Self::Purged { id, .. } => ("volume.purged", id.subject()),
            Self::AppUndeleted { app } => ("app.undeleted", Subject::App(*app)),
            Self::EnvUndeleted { env, .. } => ("environment.undeleted", Subject::Environment(*env)),
            Self::VolumeUndeleted { volume, .. } => ("volume.undeleted", Subject::Volume(*volume)),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UndeleteCommand {
    /// Decides `delete`, which deletes an app, an environment or a volume, and keeps what it deletes. By itself, that
    /// command purges.
    Keep { delete: Box<Command>, rooms: Rooms },
    /// Brings back all of these, or none. `name` is another name, for only one of them.
    BringBack { ids: Vec<KeptId>, name: Option<Name>, taken_routes: TakenRoutes, ports: Ports },
    /// Removes all of these for good.
    Purge { ids: Vec<KeptId>, confirmed: Confirmed },
    /// From [`crate::Countdown`]: this much steady time has passed since the event `since` set the time that is left.
    Age { id: KeptId, since: EventId, passed: DurationMs },
}

/// What an undelete does if the environment cannot have one of its routes again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakenRoutes {
    Refuse,
    /// The environment comes back without them.
    Skip,
}

/// The way on when a deletion would keep too much.
const MAKE_ROOM: &str = "nothing was deleted. Add --purge to keep nothing of this, or wait until earlier deletions \
                         expire, or purge one of them (holdfast undelete lists them)";

/// The rule that forbids keeping something, or bringing it back.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UndeleteRefusal {
    #[error("{holder} keeps at most {max} deleted environments and volumes, so {MAKE_ROOM}")]
    Count { holder: &'static str, max: usize },
    #[error(
        "the deleted volumes of {holder} may take as much as its quota of {limit}, and would take {needed}, so {MAKE_ROOM}"
    )]
    Quota { holder: String, limit: ByteSize, needed: ByteSize },
    #[error(
        "the deleted volumes of this org would take {needed} on one node, which is more than that node has free, so \
         {MAKE_ROOM}"
    )]
    Room { needed: ByteSize },
    #[error(
        "{label} exists again. Delete that one first, or bring the old one back beside it with: holdfast undelete {id} \
         --as {free_name}"
    )]
    NameTaken { label: String, id: KeptId, free_name: String },
    #[error(
        "another app has the name {app} now. Delete that one first, or make the old environment a part of it with: \
         holdfast undelete {id} --as {free_name}"
    )]
    AppTaken { app: Name, id: KeptId, free_name: String },
    #[error(
        "{label} cannot have these routes again, because their names or ports are taken: {routes}. Remove them from \
         the other environment, or leave them out with: holdfast undelete {id} --skip-taken-routes"
    )]
    RoutesTaken { label: String, id: KeptId, routes: String },
    #[error(
        "{old_label} must run in microVMs, and {label} need not. Bring it back under its own name, or have an operator \
         of the cluster require the same of {label}"
    )]
    LeavesMicrovms { old_label: String, label: String },
    #[error("the environment of volume {label} is deleted too; first run: holdfast undelete {env}")]
    EnvDeleted { label: String, env: EnvId },
    #[error("volume {label} is no longer on its node; restore a backup with: holdfast volumes restore {id}")]
    VolumeLost { label: String, id: VolumeId },
    #[error(
        "--as names one environment or volume; bring them back one by one (holdfast undelete lists them)"
    )]
    OneName,
    #[error(
        "this is too much for one command; bring the environments back one by one (holdfast undelete lists them)"
    )]
    TooLarge,
}

impl UndeleteRefusal {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Count { .. } | Self::TooLarge => "too_many",
            Self::Quota { .. }
            | Self::Room { .. }
            | Self::LeavesMicrovms { .. }
            | Self::EnvDeleted { .. }
            | Self::VolumeLost { .. } => "conflict",
            Self::NameTaken { .. } | Self::AppTaken { .. } => "name_taken",
            Self::RoutesTaken { .. } => "route_taken",
            Self::OneName => "invalid_request",
        }
    }
}

/// Decides a command about what is kept after a deletion.
pub(crate) fn decide(
    state: &State,
    command: &UndeleteCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        UndeleteCommand::Keep { delete, rooms } => keep::keep(state, delete, rooms, context),
        UndeleteCommand::BringBack { ids, name, taken_routes, ports } => {
            let options = bring_back::Options { name: name.as_ref(), taken_routes: *taken_routes, ports };
            bring_back::decide(state, ids, &options, context)
        }
        UndeleteCommand::Purge { ids, confirmed } => keep::purge(state, ids, confirmed),
        UndeleteCommand::Age { id, since, passed } => Ok(keep::age(state, *id, *since, *passed, context)),
    }
}
