//! Restores and deletes volumes. Both are guarded, and their explanations say which writes are lost.
//!
//! A confirmation is bound to the texts of its explanation. So they have times, never ages.

use super::{
    VolumeName, VolumeRef, backup_store, rooms,
    to_api::{handle, node_name},
};
use crate::keeping::{Choice, Keeping, later};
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
use holdfast_types::{RoleScope, Timestamp, VolumeId, volume::Origin};
use serde_json::json;

const HAS_ONE_WRITER: &str = "one_writer";

/// `POST …/volumes/{volume}/restore`
pub(crate) async fn restore(write: Write<VolumeRestoreRequest>, volume: VolumeName) -> Result<GuardedAction> {
    let state = &write.state;
    let request = &write.body;
    let VolumeName { env, name, replica, id } = volume;
    let act = format!("volumes restore {}/{}", state.env_label(env.id), replica_name(&name, replica));
    let is_of_deleted_env = id.and_then(|id| state.volumes.get(id)).is_some_and(|it| it.env != env.id);
    if request.repository.is_some() || is_of_deleted_env {
        // A node opens a repository with the rights of the machine. Of a deleted environment it is no longer known who may
        // pull the image that filled its volumes.
        write.caller.must_reach(state, Some(RoleScope::Cluster))?;
    }
    let from = source(request, write.http.core.cluster_id())?;
    let to = request.to.as_ref().map(|text| lookup::node_named(state, text)).transpose()?;
    let restore = Restore { env: env.id, name, replica, of: id, from, to, size: request.size };
    let rooms = rooms(&write.http);
    let planned = restore.plan(state, &rooms).map_err(|rejection| would_be_refused(&rejection));
    let shown = planned.as_ref().map(|planned| planned.content.clone()).unwrap_or_default();
    let command =
        move |confirmed| Command::Volume(VolumeCommand::Restore { restore, rooms, shown, confirmed });
    let observed = write.http.core.heartbeats().snapshot();
    let explained = planned.map(|planned| restoring(state, &observed, &planned));
    Ok(GuardedAction::new(act, explained, command))
}

fn source(request: &VolumeRestoreRequest, cluster: String) -> Result<Source> {
    if request.replay_wal && (request.backup.is_none() || request.repository.is_some()) {
        let detail = "replay_wal needs a backup that the cluster knows";
        return Err(refused(Code::InvalidRequest, detail).with_path("replay_wal"));
    }

    match (request.snapshot, request.backup.clone(), request.repository.clone(), request.foreign) {
        (None, None, None, false) => Ok(request.at.map_or(Source::Default, Source::Time)),
        _ if request.at.is_some() => {
            Err(refused(Code::InvalidRequest, "a time needs no other source").with_path("at"))
        }
        (Some(number), None, None, false) => Ok(Source::Snapshot(number)),
        (None, Some(id), None, false) if request.replay_wal => Ok(Source::BackupAndWal(id)),
        (None, Some(id), None, false) => Ok(Source::Backup(id)),
        (None, id, Some(url), is_foreign) => {
            backup_store::check_url("repository", &url)?;
            Ok(Source::Repository { url, id, cluster: (!is_foreign).then_some(cluster) })
        }
        (.., None, true) => {
            Err(refused(Code::InvalidRequest, "foreign needs a repository").with_path("foreign"))
        }
        _ => {
            Err(refused(Code::InvalidRequest, "name a snapshot or a backup, not both").with_path("snapshot"))
        }
    }
}

/// What a new volume is filled with.
fn origin(planned: &Restoration) -> String {
    let new = &planned.new;
    match (&new.origin, &planned.copy) {
        (Origin::Empty, _) => "nothing".to_owned(),
        (Origin::Copy { volume } | Origin::Upgrade { volume }, _) => volume.to_string(),
        (Origin::Snapshot { volume, number }, _) => {
            let time = new.as_of.map(|at| format!(" of {at}")).unwrap_or_default();
            format!("snapshot {number}{time} of {volume}")
        }
        // A newer base backup may be made or proven before the user confirms, which changes nothing of the result.
        (Origin::Backup { replay: Some(replay), .. }, Some(_)) => match new.as_of {
            Some(at) if !replay.is_open_ended() => format!("a backup and the archived WAL, up to {at}"),
            _ => "a backup and the archived WAL, up to its end".to_owned(),
        },
        (Origin::Backup { .. }, Some(copy)) => copy.clone(),
        (Origin::Backup { id, repository, cluster, replay }, None) => {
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

fn restoring(state: &State, observed: &Observed, planned: &Restoration) -> ActionPreview {
    let Restoration { new, loss, abandons, content, .. } = planned;
    let name = replica_name(&new.name, new.replica);
    let node = node_name(state, new.node);
    let mut shown = ActionPreview {
        will: vec![format!(
            "This creates a volume of {} on {node}, and fills it from {}.",
            new.size,
            origin(planned)
        )],
        touches: vec![format!("Only the volume {}/{name} is affected.", state.env_label(new.env))],
        facts: json!({
            "volume": name,
            "restores": origin(planned),
            "integrity": planned.integrity,
            "node": node,
            "lost_from": loss.and_then(|loss| loss.from),
            "lost_to": loss.and_then(|loss| loss.to),
        }),
        remarks: remarks(planned),
        state: bound(content),
        ..ActionPreview::default()
    };
    // The backup's node has reported the place, and may have chosen any.
    shown.will.extend(
        new.source.iter().map(|backup| format!("{node} reads the backup from {}.", backup.repository)),
    );
    shown.will.extend(abandons.map(|id| format!("The failed restore {id} is deleted.")));
    let old = new.replaces.and_then(|id| Some((id, state.volumes.get(id)?)));
    match old.zip(*loss) {
        Some(((id, old), loss)) => replacing(state, (id, old), new, loss, &mut shown),
        None => {
            shown.will.push(format!("The volume gets the name {name}, which is free, so nothing is lost."))
        }
    }
    shown.will.extend(for_process(state, new, &node));
    shown.will.extend(for_runtime(state, observed, new, &node));
    shown
}

/// What a restore means if a microVM has written its copy, or gets the new volume.
fn for_runtime(state: &State, observed: &Observed, new: &Restored, node: &str) -> Vec<String> {
    let microvm = || {
        let manifest = &state.release_of(state.envs.get(&new.env)?.target())?.manifest;
        let process = manifest.volumes.iter().find(|it| it.name == new.name)?.process.as_ref()?;
        manifest.workload(process)?.microvm(state.required_microvm(new.env))
    };
    let microvm = microvm();
    let name = replica_name(&new.name, new.replica);
    let copy = match (state.is_guest_written(new), microvm) {
        (true, None) => Some(format!(
            "A microVM has written this copy, so no container gets it until you run: holdfast volumes trust {name}"
        )),
        (false, Some(_)) => Some(
            "A microVM gets the volume at once. To keep it for a container, first run: holdfast stop PROCESS"
                .to_owned(),
        ),
        _ => None,
    };
    let obstacle = microvm.and_then(|microvm| observed.microvm_obstacle(new.node, microvm));
    copy.into_iter()
        .chain(obstacle.map(|why| format!("Its process cannot start for now: {node} {why}.")))
        .collect()
}

/// What a restore means for the processes that mount the volume.
fn for_process(state: &State, new: &Restored, node: &str) -> Option<String> {
    let declared = |name| state.declared_volume(new.env, name);
    let users: std::collections::BTreeSet<&str> =
        declared(&new.name)?.users().map(|(user, _)| user.as_str()).collect();
    let is_shared = declared(&new.name)?.is_shared();
    let own = state.volumes.of_env(new.env).map(|(_, it)| it).filter(|it| {
        it.is_current()
            && declared(&it.name).is_some_and(|other| {
                let is_beside = is_shared || other.is_shared() || it.replica == new.replica;
                is_beside && other.users().any(|(user, _)| users.contains(user.as_str()))
            })
    });
    let process = users.iter().copied().collect::<Vec<_>>().join(", ");
    let process = if is_shared { format!("each of {process}") } else { process };
    let apart = own.filter(|it| it.name != new.name && it.node != new.node);
    let apart: Vec<String> = apart.map(|it| it.short_name()).collect();
    Some(if apart.is_empty() {
        format!("From then on {process} runs on {node}, with the new volume.")
    } else {
        format!("{process} is then down until you restore these volumes to {node} too: {}.", apart.join(", "))
    })
}

/// What a restore means for the volume that has the name.
fn replacing(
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
    let has_all_wal =
        matches!(new.origin, Origin::Backup { replay: Some(replay), .. } if replay.is_open_ended());
    shown.irreversible.push(match (loss.from, loss.to) {
        (Some(from), Some(_)) if has_all_wal => format!(
            "You lose the commits that had not reached the store. It has at least those up to {from}."
        ),
        (Some(_), None) if has_all_wal => {
            "You lose what is not archived now, and all that is written until the new volume is ready."
                .to_owned()
        }
        (None, _) => "You lose all that was written after that backup. Its time is not known yet.".to_owned(),
        (Some(from), None) => {
            let exact = from.to_string();
            let second = exact.trim_end_matches('Z').split('.').next().unwrap_or_default();
            format!(
                "You lose everything written since {second}Z, up to the moment when the new volume is ready."
            )
        }
        (Some(from), Some(to)) => format!("You lose all that was written from {from} to {to}."),
    });
    shown.irreversible.push(format!(
        "No instance can use the old volume {id} again. It keeps its data and its disk space on {node} until you delete it."
    ));
    if old.offline.is_none() {
        let why = format!("{node} is online, and stops the old instance before the new one starts");
        return shown.invariants.push(proof(HAS_ONE_WRITER, why));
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
        let mut preview = ActionPreview { state: bound(&shown), ..deleting(state, id, &record, loss) };
        if keeping.keeps(KeptId::Volume(id)) {
            preview.irreversible = preview.irreversible.iter().map(|loss| later(loss)).collect();
        }
        keeping.explain(state, &id.to_string(), &mut preview);
        Ok(preview)
    });

    let command = move |confirmed| {
        keeping.command(Command::Volume(VolumeCommand::Delete { volume: id, force, shown, confirmed }))
    };
    Ok(GuardedAction::new(format!("volumes delete {}", record.label), explained, command))
}

fn deleting(state: &State, id: VolumeId, volume: &Volume, loss: Loss) -> ActionPreview {
    let name = volume.short_name();
    let node = node_name(state, volume.node);
    let when = if volume.offline.is_some() { ", as soon as that host is back" } else { "" };
    let proven = volume.last_proven();
    let mut shown = ActionPreview {
        will: vec![format!("This deletes the volume {name} ({}) from {node}{when}.", volume.size)],
        touches: vec![format!("Only the volume {} ({id}) is affected.", volume.label)],
        facts: json!({
            "volume": handle(id, volume),
            "snapshots": volume.report.snapshots.len(),
            "backups": volume.report.backups.len(),
            "last_proven": proven.map(|backup| format!("{:.8} of {}", backup.id, backup.at)),
            "lost_from": loss.from,
            "lost_to": loss.to,
        }),
        ..ActionPreview::default()
    };
    if volume.is_pending {
        shown
            .will
            .push(format!("The restore is abandoned. The volume that is in use as {name} stays as it is."));
        return shown;
    }
    if volume.replaced_by.is_some() {
        shown
            .will
            .push(format!("It is the old copy that a restore replaced. The restored {name} stays as it is."));
    }
    if state.is_preview(volume.env) && !volume.report.backups.is_empty() {
        shown.will.push("Its backups stay in the store until the preview expires or is deleted.".to_owned());
    } else if volume.replaced_by.is_some() && !volume.report.backups.is_empty() {
        shown.will.push(format!("Its backups stay in the store until they expire with those of {name}."));
    } else if proven.is_some() || !volume.report.backups.is_empty() {
        shown
            .will
            .push(format!("Its backups stay in the store. Restore one with: holdfast volumes restore {id}"));
    }
    if volume.is_current() {
        shown
            .will
            .push(format!("A later deploy, rollback or scale that needs {name} gets a new, empty volume."));
    }
    shown.irreversible =
        vec![deleted_writes(loss.from, loss.to), "Its snapshots are deleted too.".to_owned()];
    match proven {
        Some(backup) => {
            let why = format!("a backup in {} was restored and checked", backup.repository);
            shown.invariants.push(proof(HAS_PROVEN_COPY, why));
        }
        None => {
            shown
                .overrides
                .push(Override { invariant: HAS_PROVEN_COPY.to_owned(), type_this: format!("lose {name}") });
        }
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
