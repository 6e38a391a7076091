//! Recovery points of a whole environment: one snapshot of each of its volumes, from the same moment.
//!
//! ```text
//!   requested ──▶ hosts with databases ──▶ the other hosts ──▶ kept ──▶ expired, or a part was removed
//!       └────────────────┴───────────────────────┴──▶ skipped                 │
//!                                                        └──▶ dropped ◀───────┘   hosts delete the remaining parts
//! ```
//! Each host takes its parts in one freeze. Databases come first, because their rows name files: a file without its row
//! does no harm, and a row without its file does.
//!
//! Invariant `goes_whole`: when a volume loses a part, the other parts are deleted too. Only the deletion or the loss of
//! a volume itself leaves them, since that must not take the way back from the other volumes.

use super::{Volume, VolumeChange, VolumeEvent, decide::decision_for_env, decide::restore_reading_from};
use crate::{
    decide::{Context, Decision, Rejection, missing},
    event::{DeployKind, Envelope},
    feature_gates::Feature,
    state::{Deploy, DeployState, State},
};
use holdfast_types::{
    DeployId, DurationMs, EnvId, Timestamp, VolumeId, limits,
    registry::Repository,
    volume::{Condition, PointsPlan, Snapshot, Task, WantedPoint},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// How long a point is kept.
pub(crate) const POINT_RETENTION: DurationMs = DurationMs::from_secs(14 * 24 * 3600);
/// The dropped points that are remembered, for parts that are reported late.
const DROPPED_POINTS_MAX: usize = 64;

/// A recovery point of an environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvPoint {
    /// When it was requested. That names it in its environment, and is the [`Snapshot::point`] of its parts.
    pub at: Timestamp,
    /// The number of the release whose deploy has waited for it; `None` for a daily point.
    pub before_release: Option<u32>,
    /// The volumes that have its parts, databases first. Some may have been replaced or deleted since.
    pub volumes: Vec<VolumeId>,
}

/// A step of a point. Stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PointChange {
    /// Hosts are to take it, in place of any that they have not finished.
    Requested { point: EnvPoint, deploy: Option<DeployId> },
    /// It is given up before it was complete.
    Skipped { point: Timestamp, why: String },
    /// It is too old.
    Expired { point: Timestamp },
}

/// From planners: a step of a point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PointCommand {
    /// Asks for the point that a deploy waits for, or else for a daily one.
    Request { env: EnvId, deploy: Option<DeployId> },
    /// Gives up the point that is being taken.
    Skip { env: EnvId, point: Timestamp, why: String },
    /// Drops a point that is too old.
    Expire { env: EnvId, point: Timestamp },
}

/// What the log knows of the points of one environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvPoints {
    /// The points that were completed, oldest first.
    pub kept: Vec<EnvPoint>,
    /// The point that hosts are taking.
    pub pending: Option<EnvPoint>,
    /// The last point, if it was given up, with the reason.
    pub skipped: Option<(EnvPoint, String)>,
    /// When a host last removed a point to make room.
    pub evicted: Option<Timestamp>,
    /// When the last daily point was requested.
    pub(crate) last_daily: Option<Timestamp>,
    /// The last deploy that a point was requested for.
    last_deploy: Option<DeployId>,
    dropped: BTreeSet<Timestamp>,
}

impl PointChange {
    pub(super) const fn kind(&self) -> &'static str {
        match self {
            Self::Requested { .. } => "volume.recovery_point_requested",
            Self::Skipped { .. } => "volume.recovery_point_skipped",
            Self::Expired { .. } => "volume.recovery_point_expired",
        }
    }
}

impl Volume {
    /// Its part of a point.
    pub fn part_of(&self, point: &EnvPoint) -> Option<&Snapshot> {
        self.report.snapshots.iter().find(|snapshot| snapshot.point == Some(point.at))
    }

    /// Whether it holds data that the points of its environment keep.
    pub(crate) fn belongs_in_points(&self) -> bool {
        self.is_current() && self.ready.is_some() && !self.is_disposable
    }

    /// Whether its host could take a snapshot of it, as far as the log knows.
    pub(crate) fn is_available(&self) -> bool {
        self.offline.is_none() && self.report.condition == Condition::Ready
    }
}

impl EnvPoints {
    fn is_live(&self, at: Timestamp) -> bool {
        self.kept.iter().chain(&self.pending).any(|point| point.at == at)
    }

    /// Whether the parts of a point are to be deleted. A restored log may not know a point. Its parts then stay for as
    /// long as they would have.
    fn is_dropped(&self, at: Timestamp) -> bool {
        let is_too_old = self.last_daily.is_some_and(|last| last.since(at) >= POINT_RETENTION);
        self.dropped.contains(&at) || (is_too_old && !self.is_live(at))
    }

    fn drop_point(&mut self, at: Timestamp) {
        self.kept.retain(|point| point.at != at);
        if self.dropped.len() >= DROPPED_POINTS_MAX {
            self.dropped.pop_first();
        }
        self.dropped.insert(at);
    }

    /// Adds a complete point. Frequent deploys displace their own points, and not the daily ones.
    fn keep(&mut self, point: EnvPoint) {
        self.skipped = None;
        self.kept.push(point);
        if self.kept.len() > limits::ENV_POINTS {
            let oldest = self.kept.iter().find(|point| point.before_release.is_some());
            self.drop_point(oldest.unwrap_or(&self.kept[0]).at);
        }
    }
}

/// Decides a step of a point. One that is no longer needed has no events.
pub(super) fn decide(
    state: &State,
    command: &PointCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    let (env, change) = match command {
        PointCommand::Request { env, deploy } => (*env, request(state, *env, *deploy, context.now)),
        PointCommand::Skip { env, point, why } => {
            let is_pending = state.pending_point(*env).is_some_and(|pending| pending.at == *point);
            (*env, is_pending.then(|| PointChange::Skipped { point: *point, why: why.clone() }))
        }
        PointCommand::Expire { env, point } => {
            let is_kept = state.env_points(*env).iter().any(|kept| kept.at == *point);
            (*env, is_kept.then_some(PointChange::Expired { point: *point }))
        }
    };
    let Some(change) = change else { return Ok(Decision::default()) };

    // The event has to name a volume, which leads to the environment.
    let subject = state.volumes.of_env(env).max_by_key(|(_, volume)| volume.is_current());
    let (volume, _) = subject.ok_or_else(|| missing(format!("a volume of environment {env}")))?;
    Ok(decision_for_env(state, env, vec![VolumeEvent::Point { volume, change }], "noted".to_owned()))
}

fn request(state: &State, env: EnvId, deploy: Option<DeployId>, now: Timestamp) -> Option<PointChange> {
    let volumes = state.volumes_for_point(env);
    let is_wanted = match deploy {
        Some(deploy) => state.lacks_point(deploy),
        None => !volumes.is_empty() && state.pending_point(env).is_none(),
    };
    if !is_wanted {
        return None;
    }

    let mut at = now;
    if let Some(points) = state.volumes.points.get(&env) {
        while points.is_live(at) || points.dropped.contains(&at) {
            at = at.plus(DurationMs::from_ms(1));
        }
    }
    let before_release = state.release_of(deploy).map(|release| release.number);
    Some(PointChange::Requested { point: EnvPoint { at, before_release, volumes }, deploy })
}

impl State {
    /// The complete recovery points of an environment, oldest first.
    pub fn env_points(&self, env: EnvId) -> &[EnvPoint] {
        self.volumes.points.get(&env).map_or(&[], |points| &points.kept)
    }

    /// The point with the data from before a release changed it. If the release was deployed several times, that is the
    /// last point before its first migration.
    pub fn point_before_release(&self, env: EnvId, release: u32) -> Option<&EnvPoint> {
        let first_migration = self.restore_points(env).get(&release).copied();
        self.env_points(env).iter().rfind(|point| {
            point.before_release == Some(release) && first_migration.is_none_or(|began| point.at <= began)
        })
    }

    /// The snapshot that a volume has from before the migration of a release; `None` if no migration has run.
    pub fn snapshot_before_migration<'a>(&self, volume: &'a Volume, release: u32) -> Option<&'a Snapshot> {
        if !self.restore_points(volume.env).contains_key(&release) {
            return None;
        }
        volume.part_of(self.point_before_release(volume.env, release)?)
    }

    /// The point that the hosts of an environment are taking.
    pub fn pending_point(&self, env: EnvId) -> Option<&EnvPoint> {
        self.volumes.points.get(&env)?.pending.as_ref()
    }

    /// The volumes that a point would have now, databases first. There are none if the environment gets no points.
    pub(crate) fn volumes_for_point(&self, env: EnvId) -> Vec<VolumeId> {
        if !self.supports(Feature::V1_2) || self.is_preview(env) || self.is_deleted(env) {
            return Vec::new();
        }

        // A detached volume that is out of reach must not cost the others their point.
        let mut volumes: Vec<_> = self.volumes.of_env(env).collect();
        volumes.retain(|(_, volume)| {
            volume.belongs_in_points()
                && (volume.is_available() || self.declared_volume(env, &volume.name).is_some())
        });
        volumes.sort_by_key(|(_, volume)| volume.database.is_none());
        volumes.into_iter().map(|(id, _)| id).collect()
    }

    /// Whether a deploy needs a point that has not been requested yet.
    pub(crate) fn lacks_point(&self, id: DeployId) -> bool {
        let Some(deploy) = self.deploys.get(&id) else { return false };
        let was_requested =
            self.volumes.points.get(&deploy.env).is_some_and(|points| points.last_deploy == Some(id));
        deploy.state == DeployState::Started
            && !was_requested
            && !self.volumes_for_point(deploy.env).is_empty()
            && self.may_change_data(deploy)
    }

    /// Whether a deploy must not start anything yet, because its point is neither complete nor given up.
    pub(crate) fn awaits_point(&self, id: DeployId) -> bool {
        let Some(deploy) = self.deploys.get(&id) else { return false };
        let is_being_taken = self.volumes.points.get(&deploy.env).is_some_and(|points| {
            let is_of_deploy = points.pending.as_ref().is_some_and(|point| point.before_release.is_some());
            is_of_deploy && points.last_deploy == Some(id)
        });
        is_being_taken || self.lacks_point(id)
    }

    /// Whether a deploy runs a migration, or a new ready-made image: many of those migrate their data when they start.
    fn may_change_data(&self, deploy: &Deploy) -> bool {
        let Some(release) = self.releases.get(&deploy.release) else { return false };
        if deploy.kind == DeployKind::Rollback {
            return false;
        }
        if !self.unmigrated(deploy.env, deploy.release, &release.manifest).is_empty() {
            return true;
        }

        // Only the images in the cluster's own registry are known to be built from the app's source.
        let serving = self.envs.get(&deploy.env).and_then(|env| self.release_of(env.serving));
        release.manifest.workloads().any(|(name, _)| {
            let image = release.image_of(name);
            let is_serving = serving.is_some_and(|serving| {
                serving.manifest.workload(name).is_some() && serving.image_of(name).digest == image.digest
            });
            !is_serving && Repository::of(&image.reference).is_none()
        })
    }

    /// What the node of a volume has to do about points.
    pub(super) fn points_plan(&self, id: VolumeId, volume: &Volume) -> PointsPlan {
        let Some(points) = self.volumes.points.get(&volume.env) else { return PointsPlan::default() };

        let mut dropped = BTreeSet::new();
        for snapshot in &volume.report.snapshots {
            if snapshot.point.is_some_and(|at| points.is_dropped(at))
                && restore_reading_from(self, id, Some(snapshot.number)).is_none()
            {
                dropped.insert(snapshot.number);
            }
        }

        let pending = points.pending.as_ref().filter(|point| point.volumes.contains(&id));
        PointsPlan { wanted: pending.and_then(|point| self.share_of_host(point, volume)), dropped }
    }

    /// The parts that the host of a volume takes; `None` while it waits for the databases of other hosts.
    fn share_of_host(&self, point: &EnvPoint, volume: &Volume) -> Option<WantedPoint> {
        let mut volumes = Vec::new();
        let mut has_database = false;
        let mut are_databases_taken = true;
        for &id in &point.volumes {
            let member = self.volumes.get(id)?;
            if member.node == volume.node {
                volumes.push(id);
                has_database |= member.database.is_some();
            } else if member.database.is_some() {
                are_databases_taken &= member.part_of(point).is_some();
            }
        }

        if !has_database && !are_databases_taken {
            return None;
        }
        Some(WantedPoint { at: point.at, before_release: point.before_release, volumes })
    }

    /// Applies a step of a point.
    pub(super) fn apply_point(&mut self, envelope: &Envelope, env: EnvId, change: PointChange) {
        match change {
            PointChange::Requested { point, deploy } => {
                let points = self.edit_points(env);
                if deploy.is_some() {
                    points.last_deploy = deploy;
                } else {
                    points.last_daily = Some(point.at);
                }
                if let Some(unfinished) = points.pending.replace(point) {
                    points.drop_point(unfinished.at);
                }
            }
            PointChange::Skipped { point, why } => {
                let pending = self.end_wait_for_point(envelope, env);
                let points = self.edit_points(env);
                points.skipped = pending.map(|pending| (pending, why));
                points.drop_point(point);
            }
            PointChange::Expired { point } => self.edit_points(env).drop_point(point),
        }
        self.touch_volumes_of(envelope, env);
    }

    /// Updates the points of an environment after a change of one of its volumes was applied.
    pub(super) fn follow_points(&mut self, envelope: &Envelope, id: VolumeId, change: &VolumeChange) {
        let Some(volume) = self.volumes.get(id).cloned() else { return };
        if !self.volumes.points.contains_key(&volume.env) {
            return;
        }

        match change {
            VolumeChange::SnapshotsTaken(_) => self.complete_point(envelope, volume.env),
            VolumeChange::SnapshotsRemoved(numbers) if volume.report.condition == Condition::Ready => {
                self.drop_broken_points(envelope, id, &volume, numbers);
            }
            VolumeChange::Condition(Condition::Deleted)
                if self.volumes.of_env(volume.env).all(|(_, other)| other.is_gone()) =>
            {
                self.volumes.points.remove(&volume.env);
            }
            _ => {}
        }
    }

    /// Keeps the pending point if all its parts are there.
    fn complete_point(&mut self, envelope: &Envelope, env: EnvId) {
        let Some(point) = self.pending_point(env) else { return };
        let is_complete = point
            .volumes
            .iter()
            .all(|id| self.volumes.get(*id).is_some_and(|volume| volume.part_of(point).is_some()));
        if is_complete && let Some(point) = self.end_wait_for_point(envelope, env) {
            self.edit_points(env).keep(point);
        }

        // Otherwise it may be the turn of the hosts without databases.
        self.touch_volumes_of(envelope, env);
    }

    /// Drops the points that have lost their part when the snapshots `removed` of a volume went.
    fn drop_broken_points(&mut self, envelope: &Envelope, id: VolumeId, volume: &Volume, removed: &[u32]) {
        let mut broken = Vec::new();
        for point in self.env_points(volume.env) {
            if point.volumes.contains(&id) && volume.part_of(point).is_none() {
                broken.push(point.at);
            }
        }
        if broken.is_empty() {
            return;
        }

        let was_requested =
            volume.tasks.values().any(|task| matches!(task, Task::DeleteSnapshot(n) if removed.contains(n)));
        let points = self.edit_points(volume.env);
        if !was_requested {
            points.evicted = Some(envelope.at);
        }
        for at in broken {
            points.drop_point(at);
        }
        self.touch_volumes_of(envelope, volume.env);
    }

    /// Takes the pending point. The deploy that has waited for it gets that time back, so a point never makes it fail.
    fn end_wait_for_point(&mut self, envelope: &Envelope, env: EnvId) -> Option<EnvPoint> {
        let points = self.edit_points(env);
        let point = points.pending.take()?;
        if point.before_release.is_some()
            && let Some(id) = points.last_deploy
            && let Some(deploy) = self.deploys.get_mut(&id)
        {
            let deploy = Arc::make_mut(deploy);
            deploy.deadline = deploy.deadline.plus(envelope.at.since(point.at));
        }
        Some(point)
    }

    fn edit_points(&mut self, env: EnvId) -> &mut EnvPoints {
        Arc::make_mut(self.volumes.points.entry(env).or_default())
    }
}
