//! Images that keep their data beside the volume that was meant for it, as PostgreSQL 18 does with a volume for 17.

use crate::{deploy_command::existing_id, manifest_diff};
use holdfast_api::{ApplyRequest, Code, UncoveredPath, shell::quoted};
use holdfast_domain::State;
use holdfast_server_http::{Result, refused};
use holdfast_types::{
    Name, OrgId,
    image::Pins,
    manifest::{Manifest, Volume},
};

/// The paths that a request has to ask about. A path that is uncovered in the current release was accepted before.
pub(crate) fn paths(state: &State, org: OrgId, request: &ApplyRequest, images: &Pins) -> Vec<UncoveredPath> {
    let env = existing_id(state, org, request);
    let current = env.and_then(|env| manifest_diff::target(state, state.envs.get(&env)?));
    let manifest = &request.manifest;
    let mut found = Vec::new();
    for process in manifest.processes.keys() {
        let accepted = current.map_or_else(Vec::new, |it| beside_volumes(&it.manifest, &it.images, process));
        let has_data = written_volumes(manifest, process)
            .iter()
            .any(|volume| env.is_some_and(|env| state.volumes.named(env, &volume.name, 0).is_some()));
        for path in beside_volumes(manifest, images, process) {
            if !accepted.contains(&path) && !request.allow_ephemeral.contains(path) {
                found.push(UncoveredPath { process: process.clone(), path: path.to_owned(), has_data });
            }
        }
    }
    found
}

/// Refuses a deploy after which a process may no longer find the data in its volume.
pub(crate) fn check(state: &State, org: OrgId, request: &ApplyRequest, images: &Pins) -> Result<()> {
    let first = paths(state, org, request, images).into_iter().find(|it| it.has_data);
    let Some(UncoveredPath { process, path, .. }) = first else { return Ok(()) };
    let detail = format!(
        "the image of {process} keeps data in {path}, but {process} has its volume at another path; it may start \
         without its data, and lose what it writes"
    );
    let hint = format!(
        "put the image into the manifest, mount a volume at {path}, and run holdfast apply; if the files in {path} may \
         be lost: holdfast apply --allow-ephemeral {}",
        quoted(&path)
    );
    Err(refused(Code::ConfirmationRequired, detail).with_hint(hint))
}

/// The uncovered paths of a process that writes to a volume. A process without one only gets a warning.
fn beside_volumes<'a>(manifest: &Manifest, images: &'a Pins, process: &Name) -> Vec<&'a str> {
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
