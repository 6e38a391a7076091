//! Grows the volumes whose size nobody has stated, well before they are full.
//!
//! Invariants:
//! - A volume never grows beyond half of the room that its host has for it. So other apps keep the other half, and a
//!   restore of the volume fits beside it. The same holds on the host of its standby, which follows it.
//! - Growth is an ordinary [`VolumeCommand::Grow`], so quotas bound it.

use super::{Observed, PLAN_STEPS, Step, fresh};
use crate::{
    decide::Command,
    quotas,
    state::State,
    volumes::{Rooms, Volume, VolumeCommand, room},
};
use holdfast_types::{
    ByteSize, Timestamp, VolumeId,
    database::wal_size,
    limits,
    quota::Resource,
    volume::{Condition, Usage},
};
use std::collections::BTreeSet;

/// The free space that a volume keeps for a burst of writes. A small one keeps half of itself, and a large one a fifth.
const BURST_ROOM: ByteSize = ByteSize::from_mib(4096);
/// A volume also grows when it has used this share of its inodes, in percent.
const INODES_PERCENT: u64 = 70;
/// The smallest step. Without it a volume at its bound would grow whenever its host frees a few blocks.
const STEP_MIN: ByteSize = ByteSize::from_mib(16);

/// The volumes to grow: one on each host, so that the next pass sees what room is left.
pub fn volume_growth(state: &State, observed: &Observed, now: Timestamp) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut nodes = BTreeSet::new();
    for (&id, volume) in &state.volumes.all {
        let Some(usage) = observed.volume_usage(id, volume) else { continue };
        if !is_filling(volume, usage) || nodes.contains(&volume.node) || !may_grow(state, id, volume, usage) {
            continue;
        }
        let Some(size) = next_size(state, observed, volume, now) else { continue };

        nodes.insert(volume.node);
        let command = Command::Volume(VolumeCommand::Grow { volume: id, size, rooms: Rooms::of(observed) });
        steps.push(Step { command, cause: state.head, why: format!("it is {} % full", usage.percent()) });
    }
    steps.truncate(PLAN_STEPS);
    steps
}

impl State {
    /// Whether a volume grows by itself.
    pub fn grows_by_itself(&self, volume: &Volume) -> bool {
        volume.is_current()
            && !self.is_preview(volume.env)
            && self.declared_volume(volume.env, &volume.name).is_some_and(|declared| declared.grows)
    }
}

/// Whether a volume is short of space or of inodes.
///
/// A lease may have been measured before the last growth, so its free space says nothing here, and its inodes count only
/// if its capacity fits the volume's size.
fn is_filling(volume: &Volume, usage: &Usage) -> bool {
    let wal = if volume.database.is_some() { wal_size(volume.size).bytes() } else { 0 };
    let capacity = volume.size.bytes().saturating_sub(wal);

    let wanted_free = BURST_ROOM.bytes().clamp(capacity / 5, capacity / 2);
    let is_of_present_size = usage.capacity().bytes() >= capacity / 3 * 2;
    usage.used.bytes() > capacity - wanted_free
        || (is_of_present_size && usage.inode_percent() >= INODES_PERCENT)
}

fn may_grow(state: &State, id: VolumeId, volume: &Volume, usage: &Usage) -> bool {
    let has_its_size = volume.report.condition == Condition::Ready && volume.report.size >= volume.size;
    if !has_its_size || !state.grows_by_itself(volume) {
        return false;
    }

    // Growth makes a move fail, which only a volume that is nearly full is worth.
    state.volumes.replacement(id).is_none() || volume.fullness(usage).is_some()
}

/// The size that a volume grows to; `None` if its bounds leave no step that is worth it.
fn next_size(state: &State, observed: &Observed, volume: &Volume, now: Timestamp) -> Option<ByteSize> {
    let present = volume.size.bytes();
    let step = BURST_ROOM.bytes().clamp(present / 2, present);
    let mut size = (present + step).min(limits::VOLUME_MAX.bytes());
    size = size.min(half_of_disk(state, observed, volume, now)?);

    // A standby whose host is silent follows later, and must not keep its primary from growing.
    if let Some(standby) = volume.standby().and_then(|standby| state.volumes.get(standby.volume))
        && let Some(bound) = half_of_disk(state, observed, standby, now)
    {
        size = size.min(bound);
    }

    let least = present + STEP_MIN.bytes().max(present / 50);
    if size >= least {
        size = size.min(present.saturating_add(quota_left(state, volume)));
    }
    if size >= least { Some(ByteSize::from_mib(size >> 20)) } else { None }
}

/// Half of the room that the host of a volume would have without it; `None` if the host does not report.
fn half_of_disk(state: &State, observed: &Observed, volume: &Volume, now: Timestamp) -> Option<u64> {
    let agent = observed.agent(volume.node);
    if !fresh(agent, now) {
        return None;
    }
    let left = room(state, volume.node, agent?.volumes.as_ref()?);
    Some(left.bytes().saturating_add(volume.size.bytes()) / 2)
}

/// The bytes by which the quotas of its app and its org let a volume grow.
fn quota_left(state: &State, volume: &Volume) -> u64 {
    let Some(env) = state.envs.get(&volume.env) else { return 0 };
    let Some(app) = state.apps.get(&env.app) else { return 0 };

    let mut left = u64::MAX;
    for holder in [None, Some(app.name.clone())] {
        if let Some(limit) = state.limits(app.org, holder.as_ref()).get(&Resource::VolumeSpace) {
            let usage = quotas::usage(state, app.org);
            let used = usage.get(&holder).and_then(|amounts| amounts.get(&Resource::VolumeSpace));
            left = left.min(limit.saturating_sub(used.copied().unwrap_or(0)));
        }
    }

    // A standby and each manual snapshot count as much as the volume.
    let has_standby = volume.standby().is_some()
        || state.release_of(env.target()).is_some_and(|release| {
            state.declared_standby(volume.env, &release.manifest, &volume.name).is_some()
        });
    left / (1 + u64::from(has_standby) + volume.snapshot_space(1))
}
