//! How much an org may keep. Kept volumes count against no quota, so these limits stop a tenant from filling a host by
//! creating and deleting.
//!
//! Each limit admits one deletion of any size while nothing else counts against it. That deletion takes no more than was
//! in use before, and a first slip is always kept.

use super::{KeptId, UndeleteRefusal};
use crate::{
    decide::Rejection,
    state::{App, State},
    volumes::{Rooms, Volume},
};
use holdfast_types::{ByteSize, EnvId, Name, NodeId, OrgId, quota::Resource};
use std::collections::BTreeSet;

/// The deleted environments and volumes that one org keeps. Every server has them in memory.
pub const KEPT_MAX: usize = 200;
/// The share of that for one app, so that its operators cannot stop the deletions of the other apps.
pub const KEPT_PER_APP_MAX: usize = 40;

/// Rejects a deletion that would keep more than its org may. All `ids` are of one app.
///
/// # Errors
/// The org would keep too many, or its kept volumes would take more than a quota, or more than their node has free.
pub fn check_limits(state: &State, ids: &[KeptId], rooms: &Rooms) -> Result<(), Rejection> {
    let env = ids.first().and_then(|id| state.env_of_kept(*id));
    let Some(app) = env.and_then(|env| state.apps.get(&state.envs.get(&env)?.app)) else { return Ok(()) };

    check_counts(state, app, ids.len())?;

    let mut volumes = Volumes { kept: Vec::new(), new: Vec::new() };
    for volume in state.volumes.all.values() {
        if volume.org == app.org && volume.is_kept() {
            volumes.kept.push(volume);
        }
    }
    for id in ids {
        volumes.new.extend(volumes_to_keep(state, *id));
    }

    check_quota(state, &volumes, app.org, Some(&app.name))?;
    check_quota(state, &volumes, app.org, None)?;
    check_nodes(state, &volumes, rooms)
}

fn check_counts(state: &State, app: &App, added: usize) -> Result<(), Rejection> {
    let mut of_org = 0;
    let mut of_app = 0;
    for (id, kept) in &state.kept {
        if kept.org != app.org {
            continue;
        }
        of_org += 1;
        if state.env_of_kept(*id).and_then(|env| app_name(state, env)) == Some(&app.name) {
            of_app += 1;
        }
    }

    if of_app > 0 && of_app + added > KEPT_PER_APP_MAX {
        return Err(UndeleteRefusal::Count { holder: "an app", max: KEPT_PER_APP_MAX }.into());
    }
    if of_org > 0 && of_org + added > KEPT_MAX {
        return Err(UndeleteRefusal::Count { holder: "an org", max: KEPT_MAX }.into());
    }
    Ok(())
}

/// The volumes that an org keeps, and those that a deletion adds.
struct Volumes<'a> {
    kept: Vec<&'a Volume>,
    new: Vec<&'a Volume>,
}

impl Volumes<'_> {
    /// The space that the volumes which `counts` selects would take, if that is more than a limit admits.
    fn excess(&self, limit: ByteSize, counts: impl Fn(&Volume) -> bool) -> Option<ByteSize> {
        let kept = space(&self.kept, &counts);
        let new = space(&self.new, &counts);
        let needed = kept.saturating_add(new);
        if kept == 0 || new == 0 || needed <= limit.bytes() {
            return None;
        }
        Some(ByteSize::from_bytes(needed))
    }
}

/// The bytes that volumes can take. As in a quota, a snapshot that a user took counts as much as its volume.
fn space(volumes: &[&Volume], counts: impl Fn(&Volume) -> bool) -> u64 {
    let mut bytes: u64 = 0;
    for volume in volumes.iter().filter(|volume| counts(volume)) {
        let snapshots = volume.report.snapshots.iter().filter(|snapshot| snapshot.is_manual());
        let copies = 1 + snapshots.count() as u64;
        bytes = bytes.saturating_add(volume.size.bytes().saturating_mul(copies));
    }
    bytes
}

fn volumes_to_keep(state: &State, id: KeptId) -> Vec<&Volume> {
    match id {
        KeptId::Volume(id) => state.volumes.get(id).map(|volume| &**volume).into_iter().collect(),
        KeptId::Env(env) => {
            let volumes = state.volumes.of_env(env).map(|(_, volume)| &**volume);
            volumes.filter(|volume| volume.is_worth_keeping()).collect()
        }
    }
}

/// An org or an app may keep as much again as its quota for volumes.
fn check_quota(
    state: &State,
    volumes: &Volumes<'_>,
    org: OrgId,
    app: Option<&Name>,
) -> Result<(), Rejection> {
    let Some(limit) = state.limits(org, app).get(&Resource::VolumeSpace).copied() else { return Ok(()) };
    let limit = ByteSize::from_bytes(limit);

    let Some(needed) = volumes.excess(limit, |volume| app.is_none() || app_name(state, volume.env) == app)
    else {
        return Ok(());
    };
    let holder = match app {
        Some(app) => format!("app {app}"),
        None => "this org".to_owned(),
    };
    Err(UndeleteRefusal::Quota { holder, limit, needed }.into())
}

fn app_name(state: &State, env: EnvId) -> Option<&Name> {
    Some(&state.apps.get(&state.envs.get(&env)?.app)?.name)
}

/// On each node, an org may keep as much as is still free there. So it always leaves as much to others as it keeps.
fn check_nodes(state: &State, volumes: &Volumes<'_>, rooms: &Rooms) -> Result<(), Rejection> {
    let nodes: BTreeSet<NodeId> = volumes.new.iter().map(|volume| volume.node).collect();
    for node in nodes {
        // A node whose room is unknown takes no new volumes either.
        let Ok(room) = rooms.fits(state, node, ByteSize::default()) else { continue };
        if let Some(needed) = volumes.excess(room, |volume| volume.node == node) {
            return Err(UndeleteRefusal::Room { needed }.into());
        }
    }
    Ok(())
}
