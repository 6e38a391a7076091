//! Volumes: list, create, grow, attach and detach, and tasks for their agents.
//!
//! Usage and room come from leases, which only the leader has. So it answers these reads too.

pub(crate) mod agent_api;
pub mod backup_store;
pub(crate) mod copy;
pub(crate) mod empty_starts;
pub(crate) mod hidden_files;
pub(crate) mod moves;
mod problems;
mod repositories;
pub(crate) mod restore_delete;
pub mod store_check;
pub mod to_api;
pub(crate) mod trust;
pub(crate) mod uncovered;
pub mod warnings;

use crate::{deploy_command, manifest_diff};
use holdfast_api::{
    ApplyRequest, Code, Page, VolumeAttachRequest, VolumeGrowRequest, VolumeRequest, VolumeRow,
    VolumeTaskRequest, VolumesQuery,
};
use holdfast_domain::{
    Command, State,
    adopted_data::DataCommand,
    state::Release,
    volumes::{Rooms, Volume, VolumeCommand},
};
use holdfast_server_http::{
    Caller, FromPath, Http, Order, PathParams, Read, Result, Write,
    lookup::{self, EnvironmentRef},
    missing, page, refused,
};
use holdfast_types::{
    EventId, Name, OrgId, RoleScope, VolumeId,
    image::Pins,
    manifest::{self, EnvLabel, Manifest},
};
use std::sync::Arc;
use to_api::Rows;

/// A volume that a path names.
pub(crate) struct VolumeRef {
    pub(crate) env: EnvironmentRef,
    pub(crate) id: VolumeId,
    pub(crate) record: Arc<Volume>,
}

impl FromPath for VolumeRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let VolumeName { env, name, replica, id } = VolumeName::find(state, caller, path)?;
        let id = id.or_else(|| state.volumes.named(env.id, &name, replica).map(|(id, _)| id));
        if let Some(id) = id
            && let Some(record) = state.volumes.get(id)
        {
            return Ok(Self { env, id, record: record.clone() });
        }
        Err(no_volume(&env, path))
    }
}

/// A name in an environment, which no volume needs to have.
pub(crate) struct VolumeName {
    env: EnvironmentRef,
    name: Name,
    replica: u32,
    /// The volume, if the path has its id.
    id: Option<VolumeId>,
}

impl FromPath for VolumeName {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let env = EnvironmentRef::find(state, caller, path)?;
        let text = &path["volume"];
        if let Ok(id) = text.parse()
            && let Some(volume) = state.volumes.get(id)
            && is_reached_through(state, caller, &env, volume)
        {
            return Ok(Self { env, name: volume.name.clone(), replica: volume.replica, id: Some(id) });
        }

        let (name, replica) = text.split_once('.').unwrap_or((text, "0"));
        match (name.parse(), replica.parse()) {
            (Ok(name), Ok(replica)) => Ok(Self { env, name, replica, id: None }),
            _ => Err(no_volume(&env, path)),
        }
    }
}

/// Whether a path with this environment may name a volume by its id. The backups of a deleted environment are reached
/// through any other of the org, with a role on both.
fn is_reached_through(state: &State, caller: &Caller, env: &EnvironmentRef, volume: &Volume) -> bool {
    if volume.env == env.id {
        return true;
    }
    volume.org == env.org && state.is_deleted(volume.env) && caller.reaches(state, scope_of(state, volume))
}

/// The environment of a new volume.
pub(crate) enum TargetEnv {
    Existing(EnvironmentRef),
    /// The environment is created with the volume.
    New(OrgId, EnvLabel),
}

impl FromPath for TargetEnv {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let org = OrgId::find(state, caller, path)?;
        if let Ok(app) = path["app"].parse::<Name>()
            && let Ok(env) = path["env"].parse::<Name>()
        {
            let label = EnvLabel { app, env };
            if state.env_of(org, &label).is_none() {
                // A role on previews may name a new environment, but must not create one that stays.
                caller.must_reach(state, state.named_env_scope(org, &label.app, &label.env))?;
                return Ok(Self::New(org, label));
            }
        }
        EnvironmentRef::find(state, caller, path).map(Self::Existing)
    }

    fn version(&self) -> Option<EventId> {
        match self {
            Self::Existing(env) => env.version(),
            Self::New(..) => None,
        }
    }
}

/// The scope of a volume's environment, also if that was deleted.
fn scope_of(state: &State, volume: &Volume) -> Option<RoleScope> {
    let (app, env) = to_api::app_and_env(volume)?;
    state.env_scope(volume.env).or_else(|| state.named_env_scope(volume.org, &app, &env))
}

fn no_volume(env: &EnvironmentRef, path: &PathParams) -> holdfast_server_http::ApiError {
    missing(format_args!("volume {} of {}/{}", &path["volume"], env.app, env.record.name))
        .with_hint("holdfast volumes list")
}

/// The room on the nodes, by their newest leases.
pub(crate) fn rooms(http: &Http) -> Rooms {
    Rooms::of(&http.core.heartbeats().snapshot())
}

/// `GET /v1/orgs/{org}/volumes`
pub(crate) async fn list(read: Read<VolumesQuery>, org: OrgId) -> Result<Page<VolumeRow>> {
    let (observed, now) = read.http.core.observed();
    let wanted = read.state.volumes.all.iter().filter(|(_, volume)| is_listed(&read, org, volume));
    let keyed = wanted.map(|(id, volume)| (format!("{} {id}", volume.label), (*id, volume)));
    let Page { rows: volumes, next } = page(keyed, &read.query.page(), Order::Ascending);

    let source = Rows::new(&read.state, &observed, now);
    let rows = volumes.into_iter().filter_map(|(id, volume)| source.summary_row(id, volume)).collect();
    Ok(Page { rows, next })
}

/// Whether a volume matches the query, and the caller may see it.
fn is_listed(read: &Read<VolumesQuery>, org: OrgId, volume: &Volume) -> bool {
    let query = &read.query;
    if volume.org != org || (volume.is_gone_or_kept() && !query.deleted) {
        return false;
    }

    let Some((app, env)) = to_api::app_and_env(volume) else { return false };
    query.app.as_ref().is_none_or(|wanted| *wanted == app)
        && query.env.as_ref().is_none_or(|wanted| *wanted == env)
        && read.caller.reaches(&read.state, scope_of(&read.state, volume))
}

/// `GET …/volumes/{volume}`
pub(crate) async fn show(read: Read, volume: VolumeRef) -> Result<VolumeRow> {
    let (observed, now) = read.http.core.observed();
    let row = Rows::new(&read.state, &observed, now).full(volume.id, &volume.record);
    row.ok_or_else(|| no_volume(&volume.env, &read.path))
}

/// `POST …/volumes`
pub(crate) async fn create(write: Write<VolumeRequest>, target: TargetEnv) -> Result<Command> {
    let VolumeRequest { name, size, node } = write.body;
    let node = node.map(|text| lookup::node_named(&write.state, &text)).transpose()?;
    let rooms = rooms(&write.http);
    Ok(Command::Volume(match target {
        TargetEnv::Existing(env) => {
            VolumeCommand::Create { env: env.id, name, replica: 0, size, node, rooms }
        }
        TargetEnv::New(org, label) => VolumeCommand::CreateWithEnv { org, label, name, size, node, rooms },
    }))
}

/// `POST …/volumes/{volume}/grow`
pub(crate) async fn grow(write: Write<VolumeGrowRequest>, volume: VolumeRef) -> Result<Command> {
    let size = write.body.size;
    let rooms = rooms(&write.http);
    Ok(Command::Volume(VolumeCommand::Grow { volume: volume.id, size, rooms }))
}

/// `POST …/volumes/{volume}/tasks`
pub(crate) async fn request(write: Write<VolumeTaskRequest>, volume: VolumeRef) -> Result<Command> {
    Ok(Command::Volume(VolumeCommand::Request { volume: volume.id, task: write.body.task }))
}

/// `POST …/volumes/{volume}/attach`: deploys the current manifest with an entry for the volume, or adopts it again.
pub(crate) async fn attach(write: Write<VolumeAttachRequest>, volume: VolumeRef) -> Result<Command> {
    let state = &write.state;
    let VolumeRef { env, id, record } = volume;
    let VolumeAttachRequest { process, path } = write.body;
    let name = &record.name;
    check_holds_name(state, Some(id), record.replica)?;

    let release = current_release(state, &env)?;
    let mut manifest = release.declared().clone();
    if !manifest.processes.contains_key(&process) {
        return Err(refused(Code::NoSuchProcess, format!("no process {process} in this environment")));
    }

    let is_declared = manifest.volumes.iter().any(|declared| declared.name == *name);
    if !is_declared && env.record.data.undone_at(name, &process, &path).is_some() {
        let ports = crate::routes::ports::now(&write.http);
        return Ok(Command::Data(DataCommand::Redo { env: env.id, volume: name.clone(), ports }));
    }

    if let Some(declared) = manifest.volumes.iter().find(|declared| declared.name == *name) {
        let is_attached_as_asked = declared.users().any(|user| user == (&process, &path));
        if !is_attached_as_asked {
            let users: Vec<_> = declared.users().map(|(user, path)| format!("{user} at {path}")).collect();
            let detail = format!("volume {name} is attached to {}", users.join(", "));
            let hint = format!("holdfast volumes detach {name}; or share it, with mounts in the manifest");
            return Err(refused(Code::Conflict, detail).with_hint(hint));
        }
    } else {
        // The volume keeps its backup and snapshot policies. A default backup policy need not be spelled out.
        let has_default_backup = record.backup == state.default_backup(env.id, name);
        manifest.volumes.push(manifest::Volume {
            owner: last_owner(state, &env, name, &process),
            backup: if has_default_backup { None } else { record.backup.clone() },
            snapshot: record.snapshot.clone(),
            grows: was_growing(state, &env, name),
            ..manifest::Volume::new(name.clone(), process, path, record.size)
        });
    }

    let request = apply_request(&env, manifest)?;
    deploy_command::check_volumes(&write.http, env.org, &request)?;
    deploy_command::derived_command(&write.http, env.org, request, release.images.clone()).await
}

/// `POST …/volumes/{volume}/detach`: deploys the current manifest without the volume and the folders that fill it,
/// or undoes its adoption.
pub(crate) async fn detach(write: Write, volume: VolumeName) -> Result<Command> {
    let state = &write.state;
    let VolumeName { env, name, replica, id } = volume;
    check_holds_name(state, id, replica)?;

    let release = current_release(state, &env)?;
    let is_declared = release.declared().volumes.iter().any(|declared| declared.name == name);
    if !is_declared && env.record.data.of_volume(&name).is_some() {
        let ports = crate::routes::ports::now(&write.http);
        return Ok(Command::Data(DataCommand::Undo { env: env.id, volume: name, ports }));
    }

    let manifest = without_volume(release.declared(), &name);
    if manifest == *release.declared() && state.volumes.named(env.id, &name, replica).is_none() {
        return Err(no_volume(&env, &write.path));
    }

    // The images stay pinned. The layers of the folders that are removed with the volume are dropped.
    let images = Pins::new(&manifest, |workload, _| release.images.get(workload).clone());
    let request = apply_request(&env, manifest)?;
    deploy_command::derived_command(&write.http, env.org, request, images).await
}

/// A manifest without a volume and the folders that fill it. Left alone, such a folder would be mounted in the volume's
/// place, and the app would serve its first files as if they were its data.
pub fn without_volume(before: &Manifest, volume: &Name) -> Manifest {
    let mut after = before.clone();
    after.volumes.retain(|declared| declared.name != *volume);
    for (name, workload) in after.workloads_mut() {
        let folders = std::mem::take(&mut workload.folders);
        let (removed, remaining): (Vec<_>, Vec<_>) = folders.into_iter().partition(|folder| {
            before.volume_filled_by(name, folder).is_some_and(|filled| filled.name == *volume)
        });

        // A file belongs to the innermost folder above it, which may be another folder inside the volume.
        workload.files.retain(|file| {
            innermost_length(&removed, &file.path) <= innermost_length(&remaining, &file.path)
        });
        workload.folders = remaining;
    }
    after
}

/// The length of the path of the innermost folder that contains a file; none if no folder does.
fn innermost_length(folders: &[manifest::Folder], file: &str) -> Option<usize> {
    folders.iter().filter(|folder| folder.below(file).is_some()).map(|folder| folder.path.len()).max()
}

/// Refuses a volume that a manifest cannot name. A name in a manifest stands for all replicas, and for the volume that
/// has that name now.
fn check_holds_name(state: &State, id: Option<VolumeId>, replica: u32) -> Result<()> {
    let detail = if replica > 0 {
        "the volumes of all replicas are attached and detached together".to_owned()
    } else if let Some(id) = id
        && state.volumes.get(id).is_none_or(|volume| !volume.is_current())
    {
        format!("volume {id} is fenced, deleted or still being restored")
    } else {
        return Ok(());
    };
    Err(refused(Code::Conflict, detail).with_hint("name the volume as the manifest does"))
}

/// The owner of a volume in the newest release in which a process mounts it.
fn last_owner(state: &State, env: &EnvironmentRef, name: &Name, process: &Name) -> Option<String> {
    let releases = env.record.releases.iter().filter_map(|id| state.releases.get(id));
    let declarations = releases.filter_map(|release| {
        let mut volumes = release.manifest.volumes.iter();
        let volume =
            volumes.find(|volume| volume.name == *name && volume.users().any(|(user, _)| user == process))?;
        Some((release.number, volume))
    });
    let (_, newest) = declarations.max_by_key(|(number, _)| *number)?;
    newest.owner.clone()
}

/// Whether a volume grew by itself in the last release that had it.
fn was_growing(state: &State, env: &EnvironmentRef, name: &Name) -> bool {
    let release = env.record.volume_releases.get(name).and_then(|id| state.releases.get(id));
    release.and_then(|release| release.declared_volume(name)).is_some_and(|declared| declared.grows)
}

fn current_release<'a>(state: &'a State, env: &EnvironmentRef) -> Result<&'a Release> {
    manifest_diff::target(state, &env.record).ok_or_else(|| {
        let detail = format!("{}/{} has no release yet", env.app, env.record.name);
        refused(Code::Conflict, detail).with_hint("holdfast apply")
    })
}

/// The request to apply a changed manifest. Its images stay pinned, so a tag that has moved changes nothing.
fn apply_request(env: &EnvironmentRef, manifest: Manifest) -> Result<ApplyRequest> {
    deploy_command::check(&manifest)?;
    Ok(ApplyRequest::new(env.record.name.clone(), manifest))
}
