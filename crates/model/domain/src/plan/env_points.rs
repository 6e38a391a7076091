//! When an environment gets a [recovery point](crate::volumes::EnvPoint), and when one is given up or expires.
//!
//! Invariant: a deploy waits for its point for a bounded time, and never fails because of it.

use super::{
    Difference, Observed, PLAN_STEPS, Step,
    environment_inventory::{Inventory, Mode},
    fresh,
    rollout::Pass,
};
use crate::{
    decide::Command,
    feature_gates::Feature,
    state::State,
    volumes::{EnvPoint, POINT_RETENTION, PointCommand, Volume, VolumeCommand},
};
use holdfast_types::{
    DurationMs, EnvHealth, EnvId, NodeId, Timestamp,
    env_fault::{EnvFault, VolumeFault},
    limits,
    volume::Condition,
};
use std::collections::BTreeSet;

const DAY: DurationMs = DurationMs::from_secs(24 * 3600);
/// How long hosts may take for a point, beyond the time of the app's snapshot commands.
const POINT_TIMEOUT: DurationMs = DurationMs::from_secs(120);
/// The time after which a daily point that was skipped is tried again.
const DAILY_POINT_RETRY: DurationMs = DurationMs::from_secs(3600);
/// How long the verdict says that a host has removed a point to make room.
const EVICTION_NOTICE: DurationMs = DurationMs::from_secs(2 * 24 * 3600);

/// The daily points to request, and the points that have expired.
pub fn daily_points(state: &State, observed: &Observed, now: Timestamp) -> Vec<Step> {
    if !state.supports(Feature::V1_2) {
        return Vec::new();
    }

    let mut steps = Vec::new();
    let mut busy_nodes = BTreeSet::new();
    for (&env, points) in &state.volumes.points {
        if let Some(pending) = &points.pending {
            busy_nodes.extend(volumes_of(state, pending).map(|volume| volume.node));
        }
        if let Some(oldest) = points.kept.first()
            && now.since(oldest.at) >= POINT_RETENTION
            && !state.is_deleted(env)
        {
            steps.push(step(state, PointCommand::Expire { env, point: oldest.at }, "it is too old"));
        }
    }

    // A host takes one daily point at a time, since they all become due together after an upgrade or a downtime.
    let due = state.volumes.all.values().filter(|volume| is_daily_due(state, volume, now));
    for env in due.map(|volume| volume.env).collect::<BTreeSet<_>>() {
        if let Some(nodes) = nodes_for_daily_point(state, observed, env, now)
            && nodes.is_disjoint(&busy_nodes)
        {
            busy_nodes.extend(nodes);
            steps.push(step(state, PointCommand::Request { env, deploy: None }, "a day has passed"));
        }
    }

    steps.truncate(PLAN_STEPS);
    steps
}

fn step(state: &State, command: PointCommand, why: &str) -> Step {
    Step { command: Command::Volume(VolumeCommand::Point(command)), cause: state.head, why: why.to_owned() }
}

fn volumes_of<'a>(state: &'a State, point: &'a EnvPoint) -> impl Iterator<Item = &'a Volume> {
    point.volumes.iter().filter_map(|id| state.volumes.get(*id).map(AsRef::as_ref))
}

/// Whether a volume has gone for a day without a daily point.
fn is_daily_due(state: &State, volume: &Volume, now: Timestamp) -> bool {
    if !volume.belongs_in_points() || volume.is_of_preview {
        return false;
    }
    let points = state.volumes.points.get(&volume.env);
    let Some(last) = points.and_then(|points| points.last_daily) else {
        return now.since(volume.created) >= DAY;
    };

    let was_taken = state.env_points(volume.env).iter().rev().any(|point| point.at == last);
    let interval = if was_taken { DAY } else { DAILY_POINT_RETRY };
    let was_clock_set_back = last.since(now) > DAY;
    now.since(last) >= interval || was_clock_set_back
}

/// The hosts that would take the daily point of an environment; `None` if this is no good moment.
fn nodes_for_daily_point(
    state: &State,
    observed: &Observed,
    env: EnvId,
    now: Timestamp,
) -> Option<BTreeSet<NodeId>> {
    if state.pending_point(env).is_some() || state.is_moving(env) {
        return None;
    }

    let mut nodes = BTreeSet::new();
    for id in state.volumes_for_point(env) {
        let volume = state.volumes.get(id)?;
        if !volume.is_available() || !fresh(observed.agent(volume.node), now) {
            return None;
        }
        nodes.insert(volume.node);
    }
    if nodes.is_empty() { None } else { Some(nodes) }
}

impl Pass<'_, '_> {
    /// Requests the point that the deploy under way needs, and gives up a point that cannot be completed.
    pub(super) fn reconcile_point(&mut self) {
        let inventory = self.inventory;
        let Inventory { state, env_id: env, .. } = *inventory;

        if let Mode::Rolling(deploy, _) = inventory.mode
            && state.lacks_point(deploy)
        {
            let command = PointCommand::Request { env, deploy: Some(deploy) };
            self.push_point(command, "the deploy may change the data");
        } else if let Some(point) = state.pending_point(env)
            && let Some(why) = inventory.point_obstacle(point)
        {
            self.push_point(PointCommand::Skip { env, point: point.at, why: why.clone() }, why);
        }
    }

    fn push_point(&mut self, command: PointCommand, why: impl Into<String>) {
        self.push(Command::Volume(VolumeCommand::Point(command)), self.inventory.env.changed, why);
    }
}

impl Inventory<'_> {
    /// Whether the deploy under way waits for its point.
    pub(super) fn awaits_point(&self) -> bool {
        matches!(self.mode, Mode::Rolling(deploy, _) if self.state.awaits_point(deploy))
    }

    /// The times at which a pending point is given up without an event.
    pub(super) fn point_wakes(&self) -> Vec<Timestamp> {
        let Some(point) = self.state.pending_point(self.env_id) else { return Vec::new() };
        let mut times = vec![point.at.plus(self.point_timeout(point))];
        for volume in volumes_of(self.state, point) {
            times.push(self.observed.expiry(self.observed.agent(volume.node)));
        }
        times
    }

    fn point_timeout(&self, point: &EnvPoint) -> DurationMs {
        let mut total_ms = POINT_TIMEOUT.as_ms();
        for volume in volumes_of(self.state, point).filter(|volume| !volume.snapshot.before.is_empty()) {
            let timeout = volume.snapshot.timeout.unwrap_or(limits::SNAPSHOT_COMMAND_TIMEOUT);
            total_ms = total_ms.saturating_add(timeout.as_ms());
        }
        DurationMs::from_ms(total_ms)
    }

    /// Why a pending point will not be completed.
    fn point_obstacle(&self, point: &EnvPoint) -> Option<String> {
        let Self { state, observed, now, .. } = *self;
        for volume in volumes_of(state, point).filter(|volume| volume.part_of(point).is_none()) {
            if let Some(failure) = &volume.report.point_failure
                && failure.point == point.at
            {
                return Some(format!("on {}: {}", state.node_name(volume.node), failure.error));
            }
            if !volume.is_current() || volume.report.condition != Condition::Ready {
                return Some(format!("volume {} was not usable", volume.short_name()));
            }
            if volume.offline.is_some() || now >= observed.expiry(observed.agent(volume.node)) {
                return Some(format!("node {} did not report", state.node_name(volume.node)));
            }
        }

        // The clock may have been set back since the request.
        let timeout = self.point_timeout(point);
        if now.since(point.at).max(point.at.since(now)) >= timeout {
            return Some(format!("it was not complete after {timeout}"));
        }
        None
    }

    /// Says that the last point was skipped, and that points were removed to make room. The app is as well as before.
    pub(super) fn point_lines(&self) -> Vec<Difference> {
        let state = self.state;
        let Some(points) = state.volumes.points.get(&self.env_id) else { return Vec::new() };
        let Some(&id) = state.volumes_for_point(self.env_id).first() else { return Vec::new() };

        let mut notices = Vec::new();
        if let Some((point, why)) = &points.skipped {
            let which = match point.before_release {
                Some(release) => format!("recovery point before release {release}"),
                None => "daily recovery point".to_owned(),
            };
            notices.push((VolumeFault::PointSkipped, format!("the {which} was skipped: {why}")));
        }
        if points.evicted.is_some_and(|at| self.now.since(at) < EVICTION_NOTICE) {
            let left = match points.kept.first() {
                Some(oldest) => format!("the oldest one left is from {}", oldest.at),
                None => "none is left".to_owned(),
            };
            let detail = format!(
                "the oldest recovery points were removed to make room, and {left}; to keep more, free disk space on \
                 the app's hosts"
            );
            notices.push((VolumeFault::PointsRemoved, detail));
        }

        let mut lines = Vec::new();
        for (fault, detail) in notices {
            let name = state.volumes.all[&id].short_name();
            let fault = EnvFault::Volume { name, volume: Some(id), state: fault, detail };
            lines.push(self.info_line(EnvHealth::Healthy, fault));
        }
        lines
    }
}
