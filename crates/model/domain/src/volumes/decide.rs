//! Decisions about volumes.

use super::{
    Loss, Rooms, Volume, VolumeCommand, VolumeEvent, VolumeRefusal, agent_reports, cluster_recovery,
    databases, microvm_trust, preview_backups, replica_name,
};
use crate::{
    confirmation::{Confirmed, Content},
    decide::{Context, Decision, Rejection, applied, at_most, conflict, done, missing},
    environments::{Target, check_env_exists, resolve_target},
    event::Event,
    quotas::shares::Tenant,
    requests::Done,
    state::State,
};
use holdfast_types::{
    ByteSize, DeployId, EnvId, Name, NodeId, VolumeId,
    advice::Advice,
    limits,
    volume::{Condition, DesiredVolume, Origin, Task},
};
use std::{collections::BTreeMap, sync::Arc};

/// Volumes of one environment that are not deleted.
const ENV_VOLUMES: usize = 4096;
/// Bytes of the URL of a backup store or a repository.
pub(super) const BACKUP_STORE_URL_BYTES: usize = 1000;

/// Decides a command about volumes.
pub(crate) fn decide(
    state: &State,
    command: &VolumeCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        VolumeCommand::Create { env, name, replica, size, node, rooms } => {
            let new = NewVolume { env: *env, name, replica: *replica, size: *size, node: *node };
            create(state, new, rooms, context)
        }
        VolumeCommand::CreateWithEnv { org, label, name, size, node, rooms } => {
            let new_env = EnvId::from_parts(context.now, context.random_bits(1));
            let Target { app, env, mut events } =
                resolve_target(state, *org, (&label.app, &label.env), new_env, context)?;
            Tenant { org: *org, app, env }.check_environments(state, &events)?;

            let new = NewVolume { env, name, replica: 0, size: *size, node: *node };
            let creation = create(&applied(state, &events, context), new, rooms, context)?;
            events.extend(creation.events);

            let summary = format!("{}, in the new environment {label}", creation.done.summary);
            Ok(Decision { events, done: Done { summary, ..creation.done } })
        }
        VolumeCommand::Grow { volume, size, rooms } => grow(state, *volume, *size, rooms),
        VolumeCommand::Request { volume, task } => request(state, *volume, *task),
        VolumeCommand::Report { node, volume, report } => {
            agent_reports::decide(state, *node, *volume, report)
        }
        VolumeCommand::Restore { restore, rooms, shown, confirmed } => {
            restore.decide(state, rooms, shown, confirmed, context)
        }
        VolumeCommand::RestoreBeside { apply, restore, rooms } => {
            databases::restore_beside(state, apply, restore, rooms, context)
        }
        VolumeCommand::Move(command) => super::moves::decide(state, command, context),
        VolumeCommand::Pair(command) => super::standby::decide(state, command, context),
        VolumeCommand::Point(command) => super::env_points::decide(state, command, context),
        VolumeCommand::Delete { volume, force, shown, confirmed } => {
            delete(state, *volume, *force, shown, confirmed)
        }
        VolumeCommand::Trust { volume, shown, confirmed } => {
            microvm_trust::trust(state, *volume, shown, confirmed, context)
        }
        VolumeCommand::SetStore { org, url, sealed } => {
            state.check_org_exists(*org)?;
            check_url("the store's URL", url)?;
            let event = VolumeEvent::StoreSet { org: *org, url: url.clone(), sealed: sealed.clone() };
            Ok(done(vec![Event::Volume(event)], format!("volumes are backed up to {url}")))
        }
        VolumeCommand::SetClusterStore { url, sealed } => cluster_recovery::set_store(url, sealed),
        VolumeCommand::Rehearse { of: original_cluster } => Ok(cluster_recovery::rehearse(original_cluster)),
        VolumeCommand::AbandonNode { node, confirmed } => {
            cluster_recovery::abandon_node(state, *node, confirmed)
        }
        VolumeCommand::Recover { volume, node, stored, confirmed } => {
            cluster_recovery::recover(state, *volume, *node, stored, confirmed, context)
        }
        VolumeCommand::ExpireBackups { volume } => preview_backups::expire(state, *volume, context),
        VolumeCommand::RecordRemoval { volume, was_gone } => {
            // Fail if the volume's record has already been dropped.
            find(state, *volume)?;
            let event = VolumeEvent::RepositoriesRemoved { volume: *volume, was_gone: *was_gone };
            Ok(done(vec![Event::Volume(event)], "noted"))
        }
        VolumeCommand::Alert { volume, alert, text } => {
            let volume = *volume;
            let alert = *alert;

            // A text raises the alert, and no text clears it.
            let is_raised = find(state, volume)?.alerts.contains_key(&alert);
            let event = match text {
                Some(text) if !is_raised => VolumeEvent::AlertRaised { volume, alert, text: text.clone() },
                None if is_raised => VolumeEvent::AlertCleared { volume, alert },
                _ => return Ok(Decision::default()),
            };
            Ok(done(vec![Event::Volume(event)], "noted"))
        }
    }
}

pub(super) fn find(state: &State, id: VolumeId) -> Result<&Arc<Volume>, Rejection> {
    state.volumes.get(id).ok_or_else(|| missing(format!("volume {id}")))
}

/// A decision that names the environment, so that its org sees the answer.
pub(super) fn decision_for_env(
    state: &State,
    env: EnvId,
    events: Vec<VolumeEvent>,
    summary: String,
) -> Decision {
    let mut decision = done(events.into_iter().map(Event::Volume).collect(), summary);
    decision.done.app = state.envs.get(&env).map(|env| env.app);
    decision.done.env = Some(env);
    decision
}

pub(super) fn busy(volume: &Volume, is: impl Into<String>, instead: impl Into<String>) -> Rejection {
    VolumeRefusal::Busy { volume: volume.short_name(), is: is.into(), instead: instead.into() }.into()
}

pub(crate) fn database_refusal(name: &Name, is: impl Into<String>, instead: impl Into<String>) -> Rejection {
    VolumeRefusal::Database { name: name.clone(), is: is.into(), instead: instead.into() }.into()
}

pub(super) fn check_url(what: &str, url: &str) -> Result<(), Rejection> {
    at_most(format!("bytes of {what}"), url.len(), BACKUP_STORE_URL_BYTES)?;
    let path = url.strip_prefix("s3://").or_else(|| url.strip_prefix('/')).unwrap_or_default();
    if path.is_empty() || path.contains(char::is_control) || path.split('/').any(|part| part == "..") {
        let why = "must be an absolute directory or s3://BUCKET/PREFIX, without ..";
        return Err(Rejection::Invalid { what: what.to_owned(), why });
    }
    Ok(())
}

fn check_size(size: ByteSize) -> Result<(), Rejection> {
    if (limits::VOLUME_MIN..=limits::VOLUME_MAX).contains(&size) {
        Ok(())
    } else {
        Err(VolumeRefusal::Size { size }.into())
    }
}

/// Rejects one more volume of this size in an environment, wherever it would be.
pub(crate) fn may_create(state: &State, env: EnvId, size: ByteSize) -> Result<(), Rejection> {
    check_env_exists(state, env)?;
    check_size(size)?;
    let kept = state.volumes.of_env(env).filter(|(_, volume)| volume.desired != DesiredVolume::Deleted);
    at_most("volumes of an environment", kept.count() + 1, ENV_VOLUMES)
}

/// Rejects a replica that no process can have.
pub(super) fn check_replica(replica: u32) -> Result<(), Rejection> {
    at_most("the replica of a volume", replica, limits::REPLICAS - 1)
}

/// A volume to create. Without `node`, one is chosen.
struct NewVolume<'a> {
    env: EnvId,
    name: &'a Name,
    replica: u32,
    size: ByteSize,
    node: Option<NodeId>,
}

fn create(
    state: &State,
    new: NewVolume<'_>,
    rooms: &Rooms,
    context: &Context,
) -> Result<Decision, Rejection> {
    let NewVolume { env, name, replica, size, node } = new;
    may_create(state, env, size)?;
    check_replica(replica)?;
    if state.volumes.named(env, name, replica).is_some() {
        return Err(Rejection::NameTaken { what: "volume", name: name.clone() });
    }

    let node = match node {
        Some(node) => node,
        None => rooms.choose(state, env, replica, size)?,
    };
    rooms.takes(state, node, size)?;

    let volume = VolumeId::from_parts(context.now, context.random_bits(0));
    let short = replica_name(name, replica);
    let on = state.node_name(node);
    let created = VolumeEvent::Created { volume, env, name: name.clone(), replica, node, size };
    Ok(decision_for_env(state, env, vec![created], format!("created volume {short} of {size} on {on}"))
        .with_node(node))
}

/// A volume that has its name and is not damaged.
fn find_usable<'a>(
    state: &'a State,
    id: VolumeId,
    cannot: &'static str,
) -> Result<&'a Arc<Volume>, Rejection> {
    let volume = find(state, id)?;
    let is = match (volume.desired, &volume.report.condition) {
        (DesiredVolume::Deleted, _) | (_, Condition::Deleted) => "deleted",
        (DesiredVolume::Fenced, _) => "fenced",
        (_, Condition::Damaged(_)) => "damaged",
        _ if volume.is_unfinished_move() => "being moved",
        _ if volume.is_standby() => "a standby",
        _ if volume.is_pending => "being restored",
        _ => return Ok(volume),
    };
    Err(conflict(format!("volume {}", volume.short_name()), is, cannot))
}

fn grow(state: &State, id: VolumeId, size: ByteSize, rooms: &Rooms) -> Result<Decision, Rejection> {
    let volume = find_usable(state, id, "grow")?;
    let name = volume.short_name();
    if size < volume.size {
        let used = rooms.usage(volume.node, id).map(|usage| usage.used);
        return Err(VolumeRefusal::Smaller { volume: name, size: volume.size, used, wanted: size }.into());
    }
    if size == volume.size {
        return Ok(decision_for_env(
            state,
            volume.env,
            Vec::new(),
            format!("volume {name} is already {size}"),
        ));
    }
    check_size(size)?;
    rooms.fits(state, volume.node, ByteSize::from_bytes(size.bytes() - volume.size.bytes()))?;
    let resized = VolumeEvent::Resized { volume: id, size };
    Ok(decision_for_env(state, volume.env, vec![resized], format!("volume {name} grows to {size}")))
}

/// Finds an unfinished restore that reads from a volume: from the snapshot with this number, or else from any part of
/// it.
pub(super) fn restore_reading_from(state: &State, id: VolumeId, snapshot: Option<u32>) -> Option<VolumeId> {
    let node = state.volumes.get(id)?.node;
    for (other_id, other) in state.volumes.on_node(node) {
        let reads_volume = match other.origin {
            Origin::Snapshot { volume, number } => {
                volume == id && snapshot.is_none_or(|requested| requested == number)
            }
            Origin::Copy { volume } => volume == id && snapshot.is_none(),
            _ => false,
        };
        let is_being_filled = other.planned() == DesiredVolume::Active && other.ready.is_none();
        if reads_volume && is_being_filled {
            return Some(other_id);
        }
    }
    None
}

/// Queues a task, such as a snapshot or a backup, for the agent of a volume.
fn request(state: &State, id: VolumeId, task: Task) -> Result<Decision, Rejection> {
    let volume = find(state, id)?;

    // A damaged volume may still have its backups verified, and its snapshots deleted to make room for a restore.
    let is_allowed_if_damaged = volume.is_current() && matches!(task, Task::Verify | Task::DeleteSnapshot(_));
    if !is_allowed_if_damaged {
        // The volume was found above, so this only checks that it is usable.
        find_usable(state, id, "do this")?;
    }
    if volume.offline.is_some() {
        let situation = format!("is on node {}, which is offline", state.node_name(volume.node));
        return Err(busy(volume, situation, "try again when the node is back"));
    }
    if state.is_paused(id, volume) {
        return Err(busy(volume, "is in the last round of its move", "try again when that has ended"));
    }
    at_most("tasks that wait for one volume", volume.tasks.len() + 1, limits::VOLUME_TASKS)?;

    let name = volume.short_name();
    let report = &volume.report;
    let what = match task {
        Task::Snapshot => {
            let taken = report.snapshots.iter().filter(|snapshot| snapshot.is_manual()).count();
            let waiting = volume.tasks.values().filter(|task| **task == Task::Snapshot).count();
            at_most("snapshots of one volume", taken + waiting + 1, limits::VOLUME_SNAPSHOTS)?;
            "a snapshot".to_owned()
        }
        Task::DeleteSnapshot(number) => {
            let Some(snapshot) = report.snapshots.iter().find(|snapshot| snapshot.number == number) else {
                return Err(missing(format!("snapshot {number} of volume {name}")));
            };
            if let Some(restore) = restore_reading_from(state, id, Some(number)) {
                return Err(restore_in_progress(state, volume, restore));
            }
            match snapshot.point {
                Some(_) => format!("the deletion of the whole recovery point that has snapshot {number}"),
                None => format!("the deletion of snapshot {number}"),
            }
        }
        Task::Backup | Task::Verify if state.volumes.store_of(volume.org).is_none() => {
            return Err(VolumeRefusal::NoStore.into());
        }
        Task::Backup => "a backup".to_owned(),
        Task::Verify => {
            let awaits_backup = volume.tasks.values().any(|task| *task == Task::Backup);
            if report.backups.is_empty() && !awaits_backup {
                return Err(busy(
                    volume,
                    "has no backup",
                    format!("make one with holdfast volumes backup {name}"),
                ));
            }
            "a verification".to_owned()
        }
    };

    let requested =
        VolumeEvent::TaskRequested { volume: id, number: volume.last_task.saturating_add(1), task };
    Ok(decision_for_env(state, volume.env, vec![requested], format!("requested {what} of volume {name}")))
}

/// The refusal for a volume that the unfinished volume `restore` reads or replaces.
pub(super) fn restore_in_progress(state: &State, volume: &Volume, restore: VolumeId) -> Rejection {
    if let Some(new) = state.volumes.get(restore).filter(|new| new.is_unfinished_move()) {
        let is = format!("is being moved to {}", state.node_name(new.node));
        return busy(volume, is, format!("wait for that, or cancel it with {}", Advice::CancelMove));
    }
    let instead = format!("wait for that, or abandon it with holdfast volumes delete {restore}");
    busy(volume, "is being restored", instead)
}

/// The process that has a volume, or would get an empty one in its place.
fn attached_to<'a>(state: &'a State, volume: &Volume) -> Option<&'a Name> {
    if volume.is_current()
        && let Some(env) = state.envs.get(&volume.env)
    {
        if let Some(process) = declared_user(state, volume, env.serving, &env.scale) {
            return Some(process);
        }
        if let Some(rolling) = env.rolling.and_then(|id| state.deploys.get(&id))
            && let Some(process) = declared_user(state, volume, env.rolling, &rolling.scale)
        {
            return Some(process);
        }
    }

    // An instance that is told to stop on an offline node stops before its agent removes the volume.
    let mut instances = volume.instances.iter().filter_map(|id| state.instances.get(id));
    let instance = instances.find(|instance| instance.is_live() || volume.offline.is_none())?;
    Some(&instance.process)
}

/// The first process that mounts a volume in the release of a deploy, if this scale includes the volume's replica.
fn declared_user<'a>(
    state: &'a State,
    volume: &Volume,
    deploy: Option<DeployId>,
    scale: &BTreeMap<Name, u32>,
) -> Option<&'a Name> {
    let declared = state.release_of(deploy)?.declared_volume(&volume.name)?;
    let (user, _) = declared.users().next()?;
    if volume.replica < declared.count(scale) { Some(user) } else { None }
}

/// Checks that a volume may be deleted, and returns the data that would be lost: everything written since its last
/// verified backup.
///
/// # Errors
/// Fails if the volume is attached, if a restore needs it, or if it has no verified backup and `force` is not set.
pub fn deletion(state: &State, id: VolumeId, force: bool) -> Result<Loss, Rejection> {
    let volume = find(state, id)?;
    let name = volume.short_name();
    if volume.desired == DesiredVolume::Deleted {
        return Err(conflict(format!("volume {name}"), "deleted", "be deleted again"));
    }

    if volume.is_unfinished_move() {
        return Err(restore_in_progress(state, volume, id));
    }
    if volume.is_standby() {
        let instead = format!("to remove it, take standby out of [databases.{name}] and apply the manifest");
        return Err(busy(volume, "is a standby", instead));
    }
    if let Some(process) = attached_to(state, volume) {
        let instead = if volume.is_current() && volume.database.is_some() {
            format!("remove [databases.{name}] from the manifest and apply it, which keeps the data")
        } else if volume.is_current() {
            format!(
                "run holdfast volumes detach {name}, which deploys the app without the volume at once and keeps its \
                 data, or wait until its instance has stopped"
            )
        } else {
            "wait until its instance has stopped".to_owned()
        };
        return Err(busy(volume, format!("is attached to process {process}"), instead));
    }

    if let Some((restore, _)) = state.volumes.replacement(id) {
        return Err(restore_in_progress(state, volume, restore));
    }
    let any_snapshot = None;
    if let Some(restore) = restore_reading_from(state, id, any_snapshot) {
        return Err(restore_in_progress(state, volume, restore));
    }

    if volume.lacks_proven_copy() && !force {
        let instead = if volume.is_current() && state.volumes.store_of(volume.org).is_none() {
            "the org has no backup store. To keep a backup, first run holdfast volumes store set URL; to lose its \
             data, use --force"
                .to_owned()
        } else if volume.is_current() {
            format!(
                "run holdfast volumes backup {name} and holdfast volumes verify {name}, or lose its data with --force"
            )
        } else {
            "to lose its data, use --force".to_owned()
        };
        return Err(VolumeRefusal::Unproven { volume: name, instead }.into());
    }
    Ok(volume.deletion_loss())
}

fn delete(
    state: &State,
    id: VolumeId,
    forced: bool,
    shown: &Content,
    confirmed: &Confirmed,
) -> Result<Decision, Rejection> {
    confirmed.check()?;
    let volume = find(state, id)?;
    Content::of_volume(state, id).unchanged_since(shown)?;
    deletion(state, id, forced)?;
    let name = volume.short_name();
    let node = state.node_name(volume.node);
    let summary = match (volume.is_pending, volume.offline) {
        (true, _) => format!("abandoned the restore of volume {name}"),
        (false, Some(_)) => format!("deleted volume {name}; node {node} removes it when it is back"),
        (false, None) => format!("deleted volume {name}"),
    };
    let deleted = VolumeEvent::Deleted { volume: id, forced, confirmed: confirmed.clone() };
    Ok(decision_for_env(state, volume.env, vec![deleted], summary))
}

impl Content {
    /// What the deletion of a volume is bound to. A newer backup only makes the loss smaller, so it changes nothing.
    pub fn of_volume(state: &State, id: VolumeId) -> Self {
        let mut content = Self::default();
        if let Some(volume) = state.volumes.get(id) {
            let desired = format!("{:?}", volume.desired).to_lowercase();
            content.add("volume", id.to_string());
            content.add("state", if volume.is_pending { "being restored".to_owned() } else { desired });
            content.add("copy", volume.proof_text());
            content.add("last use", volume.detached.map_or_else(|| "none".to_owned(), |at| at.to_string()));
        }
        content
    }
}

fn remaining<'a>(
    what: String,
    volumes: impl Iterator<Item = (VolumeId, &'a Arc<Volume>)>,
    instead: String,
) -> Result<(), Rejection> {
    let kept = volumes.filter(|(_, volume)| volume.desired != DesiredVolume::Deleted);
    let names =
        kept.map(
            |(id, volume)| {
                if volume.is_current() { volume.label.clone() } else { format!("{} ({id})", volume.label) }
            },
        );
    match crate::short_list::listed(names) {
        Some(volumes) => Err(VolumeRefusal::Remaining { what, volumes, instead }.into()),
        None => Ok(()),
    }
}

impl State {
    /// Rejects the removal of a node that has volumes. Fenced and kept ones go with an offline node, and a
    /// volume that is both goes with any node. So do a standby, a former primary, and the old volume of a move that has
    /// arrived intact.
    ///
    /// # Errors
    /// One of its volumes is not deleted, or is kept for an undelete.
    pub fn node_has_no_volumes(&self, node: NodeId) -> Result<(), Rejection> {
        let mut blocking = Vec::new();
        let mut uncompared = Vec::new();
        for (id, volume) in self.volumes.on_node(node) {
            let goes_with_node = volume.desired != DesiredVolume::Active && volume.offline.is_some();
            let is_replaceable =
                volume.is_standby() || (volume.is_former_primary() && self.is_passing_copy(volume));
            if goes_with_node || is_replaceable || volume.has_moved_intact() {
                continue;
            }
            if volume.is_being_compared() {
                uncompared.push((id, volume));
            } else {
                blocking.push((id, volume));
            }
        }

        let what = format!("node {}", self.node_name(node));
        let wait = "they have moved, and are still being compared with their new copies. Try again when that is done";
        remaining(what.clone(), uncompared.into_iter(), wait.to_owned())?;

        let drain = Advice::MoveDataOff { node: self.node_name(node) };
        let mut instead = format!("move those in use with {drain}, and delete the others");
        if blocking.iter().all(|(_, volume)| !volume.is_current()) {
            instead =
                "none of them is in use. Delete each with holdfast volumes delete ID --app APP --env ENV"
                    .to_owned();
        } else if self.is_disabled(node) {
            instead = format!("first run holdfast nodes activate {}. Then {instead}", self.node_name(node));
        }
        remaining(what.clone(), blocking.into_iter(), instead)?;
        self.check_no_lasting_snapshots(node)?;

        let mut deleted = Vec::new();
        for (id, volume) in self.volumes.on_node(node) {
            if let Some(keeper) = self.keeper_of(id)
                && volume.planned() == DesiredVolume::Active
                && volume.offline.is_none()
            {
                deleted.push(format!("{} ({keeper})", volume.label));
            }
        }
        let Some(volumes) = crate::short_list::listed(deleted.into_iter()) else { return Ok(()) };
        let instead = "they are deleted, and kept for an undelete. Wait until they expire, or give each up with holdfast \
                       undelete ID --purge";
        Err(VolumeRefusal::Remaining { what, volumes, instead: instead.to_owned() }.into())
    }
}
