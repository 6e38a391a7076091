//! A volume is filled from the image only once. This module says when a new image brings files that the volume hides.

use crate::manifest_diff;
use holdfast_domain::State;
use holdfast_server_http::{
    Caller, Http,
    image_files::{self, Comparison},
};
use holdfast_types::{EnvId, Name, OrgId, image::Pins, manifest::Manifest, plan::PinnedImage};
use std::time::Duration;
use tokio::time::Instant;

/// How long a plan waits for all its comparisons of images.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(5);

/// A process that gets another image, and keeps volumes that exist.
struct ImageChange {
    process: Name,
    old: PinnedImage,
    new: PinnedImage,
    /// Where it mounts those volumes.
    paths: Vec<String>,
}

/// The warnings for a manifest with these images. `env` is the environment, if it exists.
pub(crate) async fn of_apply(
    http: &Http,
    caller: &Caller,
    org: OrgId,
    env: Option<EnvId>,
    manifest: &Manifest,
    images: &Pins,
) -> Vec<String> {
    let Some(env) = env else { return Vec::new() };
    let changes = image_changes(&http.core.state(), env, manifest, images);
    let deadline = Instant::now() + COMPARISON_TIMEOUT;
    let mut warnings = Vec::new();
    for ImageChange { process, old, new, paths } in changes {
        let all = paths.join(", ");
        match image_files::compare(http, caller, org, [&old, &new], paths, deadline).await {
            Comparison::Changed(changed) if !changed.is_empty() => warnings.push(format!(
                "the new image of {process} has other files in {}, but a volume hides them, and {process} keeps the \
                 files of the volume; to get the new files, mount the volume only where the app writes its data",
                changed.join(", ")
            )),
            Comparison::Incomplete => warnings.push(format!(
                "if the new image of {process} has other files in {all}, a volume hides them; the images could not be \
                 compared within the limits of a plan"
            )),
            Comparison::Changed(_) | Comparison::Unavailable => {}
        }
    }
    warnings
}

fn image_changes(state: &State, env: EnvId, manifest: &Manifest, images: &Pins) -> Vec<ImageChange> {
    let Some(current) = state.envs.get(&env).and_then(|env| manifest_diff::target(state, env)) else {
        return Vec::new();
    };
    let shows_image =
        |name| state.envs[&env].data.of_volume(name).is_some_and(|adopted| adopted.declared_by.is_none());

    let mut changes = Vec::new();
    for process in manifest.processes.keys().filter(|name| current.manifest.processes.contains_key(*name)) {
        let old = current.images.of(process);
        let new = images.of(process);
        let existing = manifest
            .mounts_of(process)
            .filter(|(volume, _)| state.volumes.named(env, &volume.name, 0).is_some())
            .filter(|(volume, _)| !shows_image(&volume.name));
        let paths: Vec<String> = existing.map(|(_, path)| path.to_owned()).collect();
        if old.digest != new.digest && !paths.is_empty() && manifest.processes[process].database.is_none() {
            changes.push(ImageChange { process: process.clone(), old: old.clone(), new: new.clone(), paths });
        }
    }
    changes
}
