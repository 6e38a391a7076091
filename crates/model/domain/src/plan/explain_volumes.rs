//! Explains what is wrong with a volume, and what the user can do about it.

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
    advice::{Advice, VolumeSource},
    env_fault::{EnvFault, VolumeFault},
    volume::Condition,
};

/// How far a node's clock may be behind for its snapshot to count as one of a deploy.
const CLOCK_SKEW: DurationMs = DurationMs::from_secs(5);

/// Why instances of a process stay on a draining node.
pub(super) fn staying_text(inventory: &Inventory<'_>, group: &Group<'_>, node: NodeId) -> Option<String> {
    let state = inventory.state;
    let mut on_node = group.staying.iter().chain(&group.old).filter(|replica| replica.instance.node == node);
    let staying = on_node.find(|replica| {
        state.is_pinned(replica.id, replica.instance)
            || (group.shares_volumes && state.has_volumes(replica.id))
    })?;

    let (id, volume) = state.volumes.of_instance(staying.id).next()?;
    if state.volumes.replacement(id).is_some_and(|(_, new)| new.is_unfinished_move()) {
        return None;
    }
    let name = volume.short_name();
    let command = Advice::MoveDataOff { node: state.node_name(node) };
    if volume.standby().is_some() && state.promotion_obstacle(volume).is_none() {
        let promote = Advice::Promote { database: name.clone() };
        if let Some(loss) = inventory.switchover_loss(&volume.name) {
            return Some(format!(
                "it stays, because a switchover would {loss} of {name}; to move it with them, \
                 run {command}; to lose them, run {promote}"
            ));
        }
        return Some(format!(
            "it stays, because volume {name} is on this node; to let its standby take over, run {promote}; to move it, run {command}"
        ));
    }
    Some(format!("it stays, because volume {name} is on this node; to move it, run {command}"))
}

/// The snapshots from before a deploy's release got its volumes.
pub(super) fn snapshots_text(state: &State, deploy: &Deploy) -> Option<String> {
    let number = state.releases.get(&deploy.release)?.number;

    let mut commands = Vec::new();
    for (_, volume) in state.volumes.of_env(deploy.env).filter(|(_, volume)| volume.is_current()) {
        let mut handovers = volume.report.snapshots.iter().filter(|snapshot| snapshot.is_of_handover());
        let last_handover = handovers.rfind(|snapshot| {
            snapshot.at.plus(CLOCK_SKEW) >= deploy.started && snapshot.before_release == Some(number)
        });

        // A hand-over comes after the migration, and the release may have changed the data by then.
        if let Some(snapshot) = state.snapshot_before_migration(volume, number).or(last_handover) {
            let from = VolumeSource::Snapshot(snapshot.number);
            commands.push(Advice::RestoreVolume { volume: volume.short_name(), from, to: None }.to_string());
        }
    }
    if commands.is_empty() {
        return None;
    }

    commands.truncate(ALERT_LISTED_NODES_MAX);
    Some(format!("to undo what release {number} wrote: {}", commands.join(", and ")))
}

/// Reports each volume of an environment that is missing, cannot be used, or is smaller than its declared size.
pub(super) fn volume_lines(inventory: &Inventory<'_>) -> Vec<Difference> {
    let mut lines = Vec::new();
    if let Some((name, detail)) = inventory.unplaced_shared_volume() {
        let fault =
            EnvFault::Volume { name: name.to_string(), volume: None, state: VolumeFault::NotCreated, detail };
        lines.push(inventory.problem_line(EnvHealth::Degraded, fault));
    }

    let Some(release) = inventory.release else { return lines };
    for declared in &release.manifest.volumes {
        let Some((process, _)) = declared.users().next() else { continue };
        let replica_counts = inventory.state.wanted(inventory.env);
        for replica in 0..declared.count(&replica_counts) {
            let Some((id, volume)) = inventory.state.volumes.named(inventory.env_id, &declared.name, replica)
            else {
                continue;
            };

            let Some((kind, detail)) = volume_fault(inventory, id, volume, process, declared.size) else {
                continue;
            };

            let is_new = volume.report.condition == Condition::Creating;
            let health = if is_new { EnvHealth::Deploying } else { EnvHealth::Degraded };
            let fault = EnvFault::Volume { name: volume.short_name(), volume: Some(id), state: kind, detail };
            lines.push(inventory.problem_line(health, fault));
        }
    }
    lines
}

/// Returns what is wrong with a volume, and a text that explains it. Being unusable outweighs being too small.
fn volume_fault(
    inventory: &Inventory<'_>,
    id: VolumeId,
    volume: &Volume,
    process: &Name,
    declared_size: ByteSize,
) -> Option<(VolumeFault, String)> {
    if let Some(fault) = unusable(inventory, id, volume, process) {
        return Some(fault);
    }

    // A volume grows by itself long before it is full. If that has to wait, only its alert makes it a problem.
    if volume.report.size >= declared_size && inventory.state.grows_by_itself(volume) {
        return None;
    }

    let desired = declared_size.max(volume.size);
    let why = growth_obstacle(inventory, volume, desired)?;
    Some((VolumeFault::TooSmall { desired, actual: volume.report.size }, why))
}

/// Says why a process cannot use its volume, and what the user can do about it. Returns `None` for a usable volume.
fn unusable(
    inventory: &Inventory<'_>,
    id: VolumeId,
    volume: &Volume,
    process: &Name,
) -> Option<(VolumeFault, String)> {
    let state = inventory.state;
    let node = state.node_name(volume.node);

    if !state.is_reachable(volume.node) {
        let is_lost = state.scheduler.is_lost(volume.node);
        let fault = if is_lost { VolumeFault::OnLostNode } else { VolumeFault::OnOfflineNode };
        let recovery_advice = recovery_advice(inventory, id, volume);
        let detail = format!(
            "{process} is not started elsewhere, and resumes when {node} returns; if that host is gone, {recovery_advice}"
        );
        return Some((fault, detail));
    }

    Some(match &volume.report.condition {
        Condition::Damaged(why) => (
            VolumeFault::Damaged,
            format!("{why}; it is kept as it is; {}", recovery_advice(inventory, id, volume)),
        ),
        Condition::Failed(why) if !volume.report.damage.is_empty() => {
            (VolumeFault::NotCreated, format!("{why}; {}", recovery_advice(inventory, id, volume)))
        }
        Condition::Failed(why) => {
            (VolumeFault::NotCreated, format!("{why}; the agent of {node} tries again"))
        }
        Condition::Creating => {
            (VolumeFault::BeingCreated, format!("{process} starts when it is ready on {node}"))
        }
        Condition::Deleted => (
            VolumeFault::Gone,
            format!("nothing of it is left on {node}; {}", recovery_advice(inventory, id, volume)),
        ),
        Condition::Ready => return None,
    })
}

/// How far the restore of a lost or damaged volume has got, or how to start one.
fn recovery_advice(inventory: &Inventory<'_>, id: VolumeId, volume: &Volume) -> String {
    let state = inventory.state;
    let advice = state.recovery_advice(id, volume, &Rooms::of(inventory.observed));
    let Some((_, new)) = state.volumes.replacement(id) else { return advice.to_string() };

    let node = state.node_name(new.node);
    if new.is_unfinished_move() {
        return format!("first cancel its move to {node} with {}; {advice}", Advice::CancelMove);
    }
    match &new.report.condition {
        Condition::Failed(why) if new.report.damage.is_empty() => {
            format!("its restore on {node} failed: {why}")
        }
        Condition::Failed(why) | Condition::Damaged(why) => {
            format!("its restore on {node} failed: {why}; {advice}")
        }
        _ => format!("it is being restored on {node}"),
    }
}

/// Why a volume has not grown to this size.
fn growth_obstacle(inventory: &Inventory<'_>, volume: &Volume, size: ByteSize) -> Option<String> {
    if size == volume.size {
        return volume.report.grow_error.clone();
    }
    let more = ByteSize::from_bytes(size.bytes() - volume.size.bytes());
    let rejection = Rooms::of(inventory.observed).fits(inventory.state, volume.node, more).err()?;
    Some(rejection.to_string())
}
