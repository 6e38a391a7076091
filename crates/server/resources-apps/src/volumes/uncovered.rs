//! Processes that keep their data beside the volume that was meant for it: PostgreSQL 18 with a volume for 17, or an app
//! that is not told of the new path of its volume.

use crate::{deploy_command::existing_env_id, manifest_diff};
use holdfast_api::{ApplyRequest, Code, UncoveredPath, shell::quoted};
use holdfast_domain::{Feature, State, state::Release};
use holdfast_server_http::{Result, refused};
use holdfast_types::{
    EnvId, Name, OrgId,
    image::Pins,
    manifest::{Manifest, Volume},
};
use std::path::Path;

/// Finds the "uncovered" paths of a manifest: paths that are on no volume, so that a deploy would lose their files.
///
/// Paths that the request allows to be ephemeral are left out.
pub(crate) fn paths(state: &State, org: OrgId, request: &ApplyRequest, images: &Pins) -> Vec<UncoveredPath> {
    let env = existing_env_id(state, org, request);
    let manifest = &state.with_adopted(env, request.manifest.clone());
    let replicas = state.replicas(env.map(|env| &*state.envs[&env]), manifest);
    let current = env.and_then(|env| manifest_diff::target(state, state.envs.get(&env)?));
    let renamed_state = match env {
        Some(env) => state.with_renames(env, manifest),
        None => state.clone(),
    };

    let mut uncovered = Vec::new();
    for process in manifest.processes.keys() {
        // A path that is uncovered in the current release was accepted before.
        let accepted = match current {
            Some(release) => paths_outside_volumes(&release.manifest, &release.images, process),
            None => Vec::new(),
        };
        let has_data = env.is_some_and(|env| writes_existing_volume(&renamed_state, env, manifest, process));

        // A `VOLUME` gets a volume of its own. That is no help if the data that belongs there is in another one.
        let is_single = replicas.get(process).is_none_or(|count| *count <= 1);
        let has_moved =
            has_data && current.is_some_and(|release| has_dropped_volume(release, images, process));
        let mut covered = Vec::new();
        if state.supports(Feature::V1_2) && is_single && !has_moved {
            covered = manifest.image_volume_paths(images, process);
        }

        for path in paths_outside_volumes(manifest, images, process) {
            let is_covered = covered.contains(&path.trim_end_matches('/'));
            if !is_covered && !accepted.contains(&path) && !request.allow_ephemeral.contains(path) {
                let process = process.clone();
                uncovered.push(UncoveredPath { process, path: path.to_owned(), moved_to: None, has_data });
            }
        }
    }

    // Moving the mount point of an existing volume can leave a path uncovered too.
    let Some(env) = env else { return uncovered };
    for volume in &manifest.volumes {
        for moved in moved_mounts(&renamed_state, env, manifest, images, volume) {
            let is_listed =
                uncovered.iter().any(|listed| listed.process == moved.process && listed.path == moved.path);
            if !is_listed && !request.allow_ephemeral.contains(&moved.path) {
                uncovered.push(moved);
            }
        }
    }
    uncovered
}

/// Whether the next image of a process no longer declares a `VOLUME` at which the process has a volume now.
fn has_dropped_volume(current: &Release, images: &Pins, process: &Name) -> bool {
    if !current.manifest.processes.contains_key(process) {
        return false;
    }
    let next = &images.get(Some(process)).defaults.volumes;
    let mut dropped = current.images.get(Some(process)).defaults.volumes.difference(next);
    dropped.any(|path| current.manifest.mounts_of(process).any(|(_, mount)| Volume::overlap(mount, path)))
}

fn writes_existing_volume(state: &State, env: EnvId, manifest: &Manifest, process: &Name) -> bool {
    written_volumes(manifest, process)
        .iter()
        .any(|volume| state.volumes.named(env, &volume.name, 0).is_some())
}

/// The paths from which a volume with data moves, in processes that seem to know nothing of its new path. `state` has
/// the volumes under the names of the manifest.
fn moved_mounts(
    state: &State,
    env: EnvId,
    manifest: &Manifest,
    images: &Pins,
    volume: &Volume,
) -> Vec<UncoveredPath> {
    let current = state.envs.get(&env).and_then(|env| manifest_diff::target(state, env));
    let Some(before) = current.and_then(|release| release.declared_volume(&volume.name)) else {
        return Vec::new();
    };

    let mut moved = Vec::new();
    for (process, path) in before.users() {
        let Some((_, new_path)) = volume.users().find(|(user, _)| *user == process) else { continue };
        let is_covered = manifest.mounts_of(process).any(|(_, mount)| Path::new(path).starts_with(mount));
        if is_covered
            || knows_path(manifest, images, process, new_path)
            || !state.has_data_in(env, &volume.name)
        {
            continue;
        }

        let moved_to = Some(new_path.to_owned());
        moved.push(UncoveredPath {
            process: process.clone(),
            path: path.to_owned(),
            moved_to,
            has_data: true,
        });
    }
    moved
}

/// Whether the image of a process keeps data below a path, or its command or a variable names that path.
fn knows_path(manifest: &Manifest, images: &Pins, name: &Name, path: &str) -> bool {
    let Some(process) = manifest.workload(name) else { return false };
    let declared = &images.get(Some(name)).defaults.volumes;
    let mut settings = process.command.iter().chain(&process.args).chain(process.env.values());

    declared.iter().any(|data| Path::new(data).starts_with(path)) || settings.any(|text| text.contains(path))
}

/// Refuses a deploy after which a process may no longer find the data in its volume.
pub(crate) fn check(state: &State, org: OrgId, request: &ApplyRequest, images: &Pins) -> Result<()> {
    let first = paths(state, org, request, images).into_iter().find(|uncovered| uncovered.has_data);
    let Some(uncovered) = first else { return Ok(()) };
    let detail = format!("{}; it may start without its data, and lose what it writes", uncovered.problem());
    let path = uncovered.path;
    let hint = format!(
        "put the image into the manifest, mount a volume at {path}, and run holdfast apply; if the files in {path} may \
         be lost: holdfast apply --allow-ephemeral {}",
        quoted(&path)
    );
    Err(refused(Code::ConfirmationRequired, detail).with_hint(hint))
}

/// The uncovered paths of a process that writes to a volume. A process without one only gets a warning.
fn paths_outside_volumes<'a>(manifest: &Manifest, images: &'a Pins, process: &Name) -> Vec<&'a str> {
    if written_volumes(manifest, process).is_empty() {
        return Vec::new();
    }
    manifest.ephemeral_paths(images, process)
}

/// The volumes that a process can write to.
fn written_volumes<'a>(manifest: &'a Manifest, process: &'a Name) -> Vec<&'a Volume> {
    let shared = manifest
        .shared_volumes_of(process)
        .filter(|volume| volume.mounts.iter().any(|mount| mount.process == *process && !mount.read_only));
    manifest.volumes_of(process).chain(shared).collect()
}
