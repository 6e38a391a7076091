//! Restores and deletes volumes. Both are guarded, and their explanations say which writes are lost.
//!
//! A confirmation is bound to the texts of its explanation. So they have times, never ages.

use super::{
    VolumeName, VolumeRef, backup_store, rooms,
    to_api::{name_or_id, node_name},
};
use crate::keeping::{Choice, Keeping, after_retention};
use holdfast_api::{Code, Override, VolumeDeleteRequest, VolumeRestoreRequest};
use holdfast_domain::{
    Command, Content, PARTIAL_VIEW_REMOVES_NOTHING, State,
    plan::Observed,
    undelete::KeptId,
    volumes::{
        self, HAS_PROVEN_COPY, Loss, Restoration, Restore, Restored, Source, Volume, VolumeCommand,
        replica_name,
    },
};
use holdfast_server_http::{
    ActionPreview, GuardedAction, Result, Write, bound, lookup, proof, refused, submission::would_be_refused,
};
use holdfast_types::{RoleScope, Timestamp, VolumeId, microvm::MicroVm, volume::Origin};
use serde_json::json;
use std::collections::BTreeSet;

const HAS_ONE_WRITER: &str = "one_writer";

/// `POST …/volumes/{volume}/restore`: restores a snapshot or backup into a new volume, once the user has confirmed.
pub(crate) async fn restore(write: Write<VolumeRestoreRequest>, volume: VolumeName) -> Result<GuardedAction> {
    let state = &write.state;
    let request = &write.body;
    let VolumeName { env, name, replica, id } = volume;
    let act = format!("volumes restore {}/{}", state.env_label(env.id), replica_name(&name, replica));

    // Two cases need a role on the whole cluster. A repository that the request names is opened with the rights of the
    // node's machine. And the volume of a deleted environment may hold files from an image that the caller may not
    // pull.
    let is_of_deleted_env =
        id.and_then(|id| state.volumes.get(id)).is_some_and(|volume| volume.env != env.id);
    if request.repository.is_some() || is_of_deleted_env {
        write.caller.must_reach(state, Some(RoleScope::Cluster))?;
    }

    let from = requested_source(request, write.http.core.cluster_id())?;
    let to = request.to.as_ref().map(|text| lookup::node_named(state, text)).transpose()?;
    let restore = Restore { env: env.id, name, replica, of: id, from, to, size: request.size };
    let rooms = rooms(&write.http);

    // `shown` records what the user confirms, so that the command is refused if that has changed in the meantime.
    let (shown, preview) = match restore.plan(state, &rooms) {
        Ok(planned) => {
            let observed = write.http.core.heartbeats().snapshot();
            let preview = preview_restore(state, &observed, &planned);
            (planned.content, Ok(preview))
        }
        Err(rejection) => (Content::default(), Err(would_be_refused(&rejection))),
    };
    Ok(GuardedAction::new(act, preview, move |confirmed| {
        Command::Volume(VolumeCommand::Restore { restore, rooms, shown, confirmed })
    }))
}

/// Determines what a request wants to restore from, and refuses options that contradict each other.
fn requested_source(request: &VolumeRestoreRequest, cluster: String) -> Result<Source> {
    let names_own_backup = request.backup.is_some() && request.repository.is_none();
    if request.replay_wal && !names_own_backup {
        let detail = "replay_wal needs a backup that the cluster knows";
        return Err(refused(Code::InvalidRequest, detail).with_path("replay_wal"));
    }

    let names_source = request.snapshot.is_some() || request.backup.is_some() || request.repository.is_some();
    if let Some(release) = request.before_release {
        if names_source || request.foreign || request.at.is_some() {
            let detail = "a release needs no other source";
            return Err(refused(Code::InvalidRequest, detail).with_path("before_release"));
        }
        return Ok(Source::BeforeRelease(release));
    }
    if !names_source && !request.foreign {
        return Ok(request.at.map_or(Source::Default, Source::Time));
    }
    if request.at.is_some() {
        return Err(refused(Code::InvalidRequest, "a time needs no other source").with_path("at"));
    }
    if request.foreign && request.repository.is_none() {
        return Err(refused(Code::InvalidRequest, "foreign needs a repository").with_path("foreign"));
    }

    match (request.snapshot, request.backup.clone(), request.repository.clone()) {
        (Some(number), None, None) => Ok(Source::Snapshot(number)),
        (None, Some(id), None) if request.replay_wal => Ok(Source::BackupAndWal(id)),
        (None, Some(id), None) => Ok(Source::Backup(id)),
        (None, id, Some(url)) => {
            backup_store::check_url("repository", &url)?;
            // `foreign` also accepts backups that another cluster has made.
            let cluster = if request.foreign { None } else { Some(cluster) };
            Ok(Source::Repository { url, id, cluster })
        }
        _ => {
            Err(refused(Code::InvalidRequest, "name a snapshot or a backup, not both").with_path("snapshot"))
        }
    }
}

/// Describes the source of a restored volume, to complete the sentence "… and fills it from".
fn describe_origin(planned: &Restoration) -> String {
    let new = &planned.new;
    let backup_description = &planned.copy;
    match (&new.origin, backup_description) {
        (Origin::Empty, _) => "nothing".to_owned(),
        (
            Origin::Copy { volume }
            | Origin::Upgrade { volume }
            | Origin::Move { volume }
            | Origin::Standby { volume },
            _,
        ) => volume.to_string(),
        (Origin::Snapshot { volume, number }, _) => {
            let time = new.as_of.map(|at| format!(" of {at}")).unwrap_or_default();
            format!("snapshot {number}{time} of {volume}")
        }
        // The base backup is not named, because a newer one may appear before the user confirms. Either one restores
        // the same data.
        (Origin::Backup { replay: Some(replay), .. }, Some(_)) => match new.as_of {
            Some(at) if !replay.is_open_ended() => format!("a backup and the archived WAL, up to {at}"),
            _ => "a backup and the archived WAL, up to its end".to_owned(),
        },
        (Origin::Backup { .. }, Some(description)) => description.clone(),
        (Origin::Backup { id, repository, cluster, replay, .. }, None) => {
            let by = if cluster.is_some() { "if this cluster made it" } else { "whichever cluster made it" };
            let wal = if replay.is_some() { " and the WAL that was archived after it" } else { "" };
            if id == holdfast_types::volume::PREFERRED_BACKUP {
                format!(
                    "the newest backup in {repository} that was not found damaged{wal}, proven or not, {by}"
                )
            } else {
                format!("backup {id} in {repository} (not proven), {by}")
            }
        }
    }
}

/// What may change until the user confirms: the base backup of a database, and the newer copies that are not taken.
fn remarks(planned: &Restoration) -> Vec<String> {
    let mut remarks = Vec::new();
    if let (Origin::Backup { replay: Some(_), .. }, Some(copy)) = (&planned.new.origin, &planned.copy) {
        remarks.push(format!("It restores {copy}."));
    }
    remarks.extend(planned.passed_over.iter().map(ToString::to_string));
    remarks
}

/// Describes a restore for the user who has to confirm it.
fn preview_restore(state: &State, observed: &Observed, planned: &Restoration) -> ActionPreview {
    let Restoration { new, loss, abandons: failed_restore, content, .. } = planned;
    let name = replica_name(&new.name, new.replica);
    let node = node_name(state, new.node);
    let mut shown = ActionPreview {
        will: vec![format!(
            "This creates a volume of {} on {node}, and fills it from {}.",
            new.size,
            describe_origin(planned)
        )],
        touches: vec![format!("Only the volume {}/{name} is affected.", state.env_label(new.env))],
        facts: json!({
            "volume": name,
            "restores": describe_origin(planned),
            "integrity": planned.integrity,
            "node": node,
            "lost_from": loss.and_then(|loss| loss.from),
            "lost_to": loss.and_then(|loss| loss.to),
        }),
        remarks: remarks(planned),
        state: bound(content),
        ..ActionPreview::default()
    };

    // Show the repository so that the user can check it. Its name comes from a node's report, which may be false.
    if let Some(backup) = &new.source
        && !matches!(new.origin, Origin::Snapshot { .. })
    {
        shown.will.push(format!("{node} reads the backup from {}.", backup.repository));
    }
    if new.database.is_some() && matches!(new.origin, Origin::Backup { .. }) {
        shown.will.push("Unlogged tables are empty afterwards, as after a crash.".to_owned());
    }
    if let Some(id) = failed_restore {
        shown.will.push(format!("The failed restore {id} is deleted."));
    }

    if let Some(old_id) = new.replaces
        && let Some(old) = state.volumes.get(old_id)
        && let Some(loss) = *loss
    {
        describe_replacement(state, (old_id, old), new, loss, &mut shown);
    } else {
        shown.will.push(format!("The volume gets the name {name}, which is free, so nothing is lost."));
    }

    shown.will.extend(effect_on_processes(state, new, &node));
    shown.will.extend(effects_of_microvms(state, observed, new, &node));
    shown
}

/// Says what a restore means if a microVM has written its copy, or gets the new volume.
fn effects_of_microvms(state: &State, observed: &Observed, new: &Restored, node: &str) -> Vec<String> {
    let is_guest_written = state.is_guest_written(new);
    let mut effects = Vec::new();

    let Some(microvm) = microvm_of_user(state, new) else {
        if is_guest_written {
            let name = replica_name(&new.name, new.replica);
            effects.push(format!(
                "A microVM has written this copy, so no container gets it until you run: holdfast volumes trust {name}"
            ));
        }
        return effects;
    };

    if !is_guest_written {
        effects.push(
            "A microVM gets the volume at once. To keep it for a container, first run: holdfast stop PROCESS"
                .to_owned(),
        );
    }
    if let Some(why) = observed.microvm_obstacle(new.node, microvm) {
        effects.push(format!("Its process cannot start for now: {node} {why}."));
    }
    effects
}

/// The microVM of the process that gets a restored volume; none if that runs in a container.
fn microvm_of_user(state: &State, new: &Restored) -> Option<MicroVm> {
    let env = state.envs.get(&new.env)?;
    let manifest = &state.release_of(env.target())?.manifest;
    let declared = manifest.volumes.iter().find(|volume| volume.name == new.name)?;
    let process = manifest.workload(declared.process.as_ref()?)?;
    process.microvm(state.required_microvm(new.env))
}

/// Says what a restore means for the processes that mount the volume.
fn effect_on_processes(state: &State, new: &Restored, node: &str) -> Option<String> {
    let declared = state.declared_volume(new.env, &new.name)?;
    let users: BTreeSet<&str> = declared.users().map(|(user, _)| user.as_str()).collect();

    // An instance needs all its volumes on one node, so look for volumes of the same instances on other nodes.
    let mut elsewhere = Vec::new();
    for (_, other) in state.volumes.of_env(new.env) {
        if !other.is_current() || other.name == new.name || other.node == new.node {
            continue;
        }
        let Some(other_declared) = state.declared_volume(new.env, &other.name) else { continue };
        let has_common_user = other_declared.users().any(|(user, _)| users.contains(user.as_str()));
        let has_common_replica =
            declared.is_shared() || other_declared.is_shared() || other.replica == new.replica;
        if has_common_user && has_common_replica {
            elsewhere.push(other.short_name());
        }
    }

    let names = Vec::from_iter(users).join(", ");
    let process = if declared.is_shared() { format!("each of {names}") } else { names };
    let Some(first) = elsewhere.first() else {
        return Some(format!("From then on {process} runs on {node}, with the new volume."));
    };
    Some(format!(
        "From then on {process} is down, until these volumes are on {node} too: {}. To move them with their present data, \
         run: holdfast move --volume {first} --to {node}",
        elsewhere.join(", ")
    ))
}

/// Tells the user which writes a restore loses. `loss` is the time span of those writes.
fn replaced_writes(new: &Restored, loss: Loss) -> String {
    let Some(from) = loss.from else {
        return "You lose all that was written after that backup. Its time is not known yet.".to_owned();
    };

    // A database that replays its write-ahead log to the end loses only what was not archived.
    let has_all_wal =
        matches!(new.origin, Origin::Backup { replay: Some(replay), .. } if replay.is_open_ended());
    match loss.to {
        Some(_) if has_all_wal => {
            format!(
                "You lose the commits that had not reached the store. It has at least those up to {from}."
            )
        }
        None if has_all_wal => {
            "You lose what is not archived now, and all that is written until the new volume is ready."
                .to_owned()
        }
        Some(to) => format!("You lose all that was written from {from} to {to}."),
        None => {
            // The time is shown without the fraction of its second.
            let exact = from.to_string();
            let second = exact.trim_end_matches('Z').split('.').next().unwrap_or_default();
            format!(
                "You lose everything written since {second}Z, up to the moment when the new volume is ready."
            )
        }
    }
}

/// Adds to a preview what happens to the old volume when the restored one takes its name.
fn describe_replacement(
    state: &State,
    (id, old): (VolumeId, &Volume),
    new: &Restored,
    loss: Loss,
    shown: &mut ActionPreview,
) {
    let name = old.short_name();
    let node = node_name(state, old.node);
    shown.will.push(format!(
        "When the new volume is ready, it takes the name {name}, and the instance with the old volume is \
         stopped. If the restore fails, nothing changes, and it is tried again until you delete the new volume."
    ));
    if let (Some(present), Some(restored)) = (&old.database, &new.database)
        && restored.database.version < present.database.version
    {
        let version = restored.database.version;
        shown.will.push(format!(
            "That data is from before an upgrade, so the database runs PostgreSQL {version} until you upgrade it again."
        ));
    }

    if state.standby_mode(old).is_some() {
        shown.will.push("The standby is deleted too, and the restored database gets a new one.".to_owned());
    }
    if old.offline.is_some()
        && let Some(command) = state.takeover_advice(old)
    {
        shown.remarks.push(format!(
            "The standby has every acknowledged commit. To lose none, run this instead: {command}"
        ));
    }

    shown.irreversible.push(replaced_writes(new, loss));
    shown.irreversible.push(format!(
        "No instance can use the old volume {id} again. It keeps its data and its disk space on {node} until you delete it."
    ));

    // An online node stops the old instance itself. If the node is offline, the user has to vouch that it is off.
    if old.offline.is_none() {
        let why = format!("{node} is online, and stops the old instance before the new one starts");
        shown.invariants.push(proof(HAS_ONE_WRITER, why));
        return;
    }
    shown.irreversible.push(format!(
        "{node} cannot be reached, and may still be running the old instance. If so, the app runs twice \
         until {node} returns, and all that it writes there is lost too."
    ));
    let invariant = PARTIAL_VIEW_REMOVES_NOTHING.to_owned();
    shown.overrides.push(Override { invariant, type_this: format!("{node} is off") });
}

/// `POST …/volumes/{volume}/delete`
pub(crate) async fn delete(write: Write<VolumeDeleteRequest>, volume: VolumeRef) -> Result<GuardedAction> {
    let state = &write.state;
    let force = write.body.force;
    let VolumeRef { id, record, .. } = volume;
    let shown = Content::of_volume(state, id);
    let choice = if write.body.purge { Choice::Purge } else { Choice::Keep };
    let keeping = Keeping::new(&write.http, state, vec![KeptId::Volume(id)], choice);

    let loss = volumes::deletion(state, id, force).map_err(|rejection| would_be_refused(&rejection));
    let explained = loss.and_then(|loss| {
        keeping.check(&write.http, state, &write.caller)?;
        let mut preview =
            ActionPreview { state: bound(&shown), ..preview_deletion(state, id, &record, loss) };
        if keeping.keeps(KeptId::Volume(id)) {
            preview.irreversible = preview.irreversible.iter().map(|loss| after_retention(loss)).collect();
        }
        keeping.explain(state, &id.to_string(), &mut preview);
        Ok(preview)
    });

    Ok(GuardedAction::new(format!("volumes delete {}", record.label), explained, move |confirmed| {
        keeping.command(Command::Volume(VolumeCommand::Delete { volume: id, force, shown, confirmed }))
    }))
}

/// Describes the deletion of a volume for the user who has to confirm it.
fn preview_deletion(state: &State, id: VolumeId, volume: &Volume, loss: Loss) -> ActionPreview {
    let name = volume.short_name();
    let node = node_name(state, volume.node);
    let when = if volume.offline.is_some() { ", as soon as that host is back" } else { "" };
    let proven = volume.last_proven();
    let mut shown = ActionPreview {
        will: vec![format!("This deletes the volume {name} ({}) from {node}{when}.", volume.size)],
        touches: vec![format!("Only the volume {} ({id}) is affected.", volume.label)],
        facts: json!({
            "volume": name_or_id(id, volume),
            "snapshots": volume.report.snapshots.len(),
            "backups": volume.report.backups.len(),
            "last_proven": proven.map(|backup| format!("{:.8} of {}", backup.id, backup.at)),
            "lost_from": loss.from,
            "lost_to": loss.to,
        }),
        ..ActionPreview::default()
    };

    let will = &mut shown.will;
    if volume.is_pending {
        will.push(format!("The restore is abandoned. The volume that is in use as {name} stays as it is."));
        return shown;
    }
    if volume.has_moved_intact() {
        will.push(format!(
            "It is the old copy from before a move. All its data has arrived in {name}, which stays as it is."
        ));
        shown.irreversible = vec!["Its snapshots are deleted too.".to_owned()];
        shown
            .invariants
            .push(proof(HAS_PROVEN_COPY, "both hosts of its move have reported the same hash".to_owned()));
        return shown;
    }
    let is_replaced = volume.replaced_by.is_some();
    if volume.is_former_primary() {
        will.push(format!(
            "It is the former primary, whose standby was promoted. The database {name} stays as it is."
        ));
    } else if volume.move_check.is_some() {
        will.push(format!("It is the old copy from before a move, and is not known to have arrived. The moved {name} stays as it is."));
    } else if is_replaced {
        will.push(format!("It is the old copy that a restore replaced. The restored {name} stays as it is."));
    }

    let has_backups = !volume.report.backups.is_empty();
    if has_backups && state.is_preview(volume.env) {
        will.push("Its backups stay in the store until the preview expires or is deleted.".to_owned());
    } else if has_backups && is_replaced {
        will.push(format!("Its backups stay in the store until they expire with those of {name}."));
    } else if has_backups || proven.is_some() {
        will.push(format!("Its backups stay in the store. Restore one with: holdfast volumes restore {id}"));
    }
    if volume.is_current() {
        will.push(format!("A later deploy, rollback or scale that needs {name} gets a new, empty volume."));
    }

    // Without a proven backup, the user has to acknowledge the loss.
    let present = state.volumes.named(volume.env, &volume.name, volume.replica);
    let has_sound_successor =
        present.is_some_and(|(_, present)| present.replaces == Some(id) && !state.needs_recovery(present));
    let lost = if volume.is_former_primary() && has_sound_successor {
        format!(
            "The rows of its unlogged tables are lost. Every commit that it had acknowledged is in {name}."
        )
    } else {
        deleted_writes(loss.from, loss.to)
    };
    shown.irreversible = vec![lost, "Its snapshots are deleted too.".to_owned()];
    if let Some(backup) = proven {
        let why = format!("a backup in {} was restored and checked", backup.repository);
        shown.invariants.push(proof(HAS_PROVEN_COPY, why));
    } else {
        let type_this = format!("lose {name}");
        shown.overrides.push(Override { invariant: HAS_PROVEN_COPY.to_owned(), type_this });
    }
    shown
}

/// Says which writes the deletion of a volume loses.
pub(crate) fn deleted_writes(from: Option<Timestamp>, to: Option<Timestamp>) -> String {
    match (from, to) {
        (None, _) => "It has no proven backup, so its files will be lost for good.".to_owned(),
        (Some(from), Some(to)) => format!("You lose all that was written from {from} to {to}."),
        (Some(from), None) => format!("You lose all that was written after {from}."),
    }
}
