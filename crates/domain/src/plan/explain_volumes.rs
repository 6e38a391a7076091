//! Explains what is wrong with a volume, each with the way on.

use super::{
    Difference,
    environment_inventory::{Group, Inventory},
};
use crate::{
    short_list::ALERT_LISTED_NODES_MAX,
    state::{Deploy, State},
    volumes::{Rooms, Volume},
};
use holdfast_types::{
    ByteSize, DurationMs, EnvHealth, Name, NodeId, VolumeId,
    env_fault::{EnvFault, VolumeFault},
    volume::Condition,
};

/// How far a node's clock may be behind for its snapshot to count as one of a deploy.
const CLOCK_SKEW: DurationMs = DurationMs::from_secs(5);

/// Why instances of a process stay on a draining node.
pub(super) fn staying_text(inventory: &Inventory<'_>, group: &Group<'_>, node: NodeId) -> Option<String> {
    let mut here = group.keep.iter().chain(&group.old).filter(|it| it.instance.node == node);
    let state = inventory.state;
    let stays = here.find(|it| {
        state.is_pinned(it.id, it.instance) || (group.shares_volumes && state.has_volumes(it.id))
    })?;
    let name = state.volumes.of_instance(stays.id).next()?.1.short_name();
    let users = if group.shares_volumes { "all that share it" } else { "it" };
    let process = if group.shares_volumes { String::new() } else { format!(" {}", stays.instance.process) };
    Some(format!(
        "it stays, because volume {name} is on this node; to move it, stop {users} with holdfast stop{process}, run \
         holdfast volumes backup {name}, then holdfast volumes restore {name} --backup latest --to NODE, then \
         holdfast start{process}"
    ))
}

/// The snapshots from before a deploy's release got its volumes.
pub(super) fn snapshots_text(state: &State, deploy: &Deploy) -> Option<String> {
    let number = state.releases.get(&deploy.release)?.number;
    let own = state.volumes.of_env(deploy.env).filter(|(_, volume)| volume.is_current());
    let commands = own.filter_map(|(_, volume)| {
        let taken = volume.report.snapshots.iter().filter(|it| it.at.plus(CLOCK_SKEW) >= deploy.started);
        let snapshot = taken.rev().find(|it| it.before_release == Some(number))?;
        Some(format!("holdfast volumes restore {} --snapshot {}", volume.short_name(), snapshot.number))
    });
    let commands: Vec<String> = commands.take(ALERT_LISTED_NODES_MAX).collect();
    (!commands.is_empty())
        .then(|| format!("to undo what release {number} wrote: {}", commands.join(", and ")))
}

/// The volumes of wanted replicas that cannot be used, or do not have their size.
pub(super) fn volume_lines(inventory: &Inventory<'_>) -> Vec<Difference> {
    let unplaced = inventory.unplaced_shared_volume().map(|(name, why)| {
        let state = VolumeFault::NotCreated;
        let fault = EnvFault::Volume { name: name.to_string(), volume: None, state, detail: why.to_string() };
        inventory.line(EnvHealth::Degraded, fault)
    });
    let mut lines = Vec::from_iter(unplaced);
    for declared in inventory.release.iter().flat_map(|release| &release.manifest.volumes) {
        let Some((process, _)) = declared.users().next() else { continue };
        for replica in 0..declared.count(&inventory.state.wanted(inventory.env)) {
            let Some((id, volume)) = inventory.state.volumes.named(inventory.env_id, &declared.name, replica)
            else {
                continue;
            };
            let size = declared.size.max(volume.size);
            let trouble = unusable(inventory.state, id, volume, process);
            let too_small = VolumeFault::TooSmall { desired: size, actual: volume.report.size };
            let small = || Some((too_small, small(inventory, volume, size)?));
            let is_new = volume.report.condition == Condition::Creating;
            let health = if is_new { EnvHealth::Deploying } else { EnvHealth::Degraded };
            lines.extend(trouble.or_else(small).map(|(state, detail)| {
                let name = volume.short_name();
                inventory.line(health, EnvFault::Volume { name, volume: Some(id), state, detail })
            }));
        }
    }
    lines
}

fn unusable(state: &State, id: VolumeId, volume: &Volume, process: &Name) -> Option<(VolumeFault, String)> {
    let name = volume.short_name();
    let node = state.node_name(volume.node);
    let restore = |to: &str| match (
        state.volumes.replacement(id),
        volume.last_proven(),
        volume.report.backups.last(),
    ) {
        (Some((_, new)), ..) => match &new.report.condition {
            Condition::Failed(why) => format!("its restore on {} failed: {why}", state.node_name(new.node)),
            _ => format!("it is being restored on {}", state.node_name(new.node)),
        },
        (None, Some(backup), _) => {
            let at = backup.at;
            let id = backup.id.get(..8).unwrap_or(&backup.id);
            format!("its last proven backup is from {at}: holdfast volumes restore {name} --backup {id}{to}")
        }
        (None, None, Some(backup)) => {
            let at = backup.at;
            let id = backup.id.get(..8).unwrap_or(&backup.id);
            format!(
                "its last backup is from {at}, and is not proven: holdfast volumes restore {name} --backup \
                 {id}{to}"
            )
        }
        (None, None, None) => format!("it has no backup (holdfast volumes show {name})"),
    };
    Some(match &volume.report.condition {
        _ if !state.is_reachable(volume.node) => (
            if state.scheduler.is_lost(volume.node) {
                VolumeFault::OnLostNode
            } else {
                VolumeFault::OnOfflineNode
            },
            format!(
                "{process} is not started elsewhere, and resumes when {node} returns; if that host is \
                 gone, {}",
                restore(" --to NODE")
            ),
        ),
        Condition::Damaged(why) => {
            (VolumeFault::Damaged, format!("{why}; it is kept as it is; {}", restore("")))
        }
        Condition::Failed(why) => {
            (VolumeFault::NotCreated, format!("{why}; the agent of {node} tries again"))
        }
        Condition::Creating => {
            (VolumeFault::BeingCreated, format!("{process} starts when it is ready on {node}"))
        }
        Condition::Deleted => {
            (VolumeFault::Gone, format!("nothing of it is left on {node}; {}", restore("")))
        }
        Condition::Ready => return None,
    })
}

/// Why a volume has not grown to this size.
fn small(inventory: &Inventory<'_>, volume: &Volume, size: ByteSize) -> Option<String> {
    if size == volume.size {
        return volume.report.grow_error.clone();
    }
    let more = ByteSize::from_bytes(size.bytes() - volume.size.bytes());
    Some(Rooms::of(inventory.observed).fits(inventory.state, volume.node, more).err()?.to_string())
}
