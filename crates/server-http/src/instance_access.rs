//! The one check for whatever lets a caller read what an instance can read.
//!
//! An instance reads its secrets, its image and the namespaces of configuration that its release binds. A command in the
//! instance reads them too, and so may a connection to a port that it opens only on its own `localhost`. Its volumes are no
//! different: it may run a file that was copied or restored into one, and may have written there what it has read.

use crate::{
    caller::Caller,
    image_access,
    permissions::Permission,
    response::{Result, missing},
    state::Http,
};
use holdfast_domain::{State, state::Release, volumes::VolumeNames};
use holdfast_types::{EnvId, Name, image::Pins, manifest::Manifest};
use std::sync::Arc;

/// The way in which a caller gets at instances.
#[derive(Clone, Copy)]
pub enum Through<'a> {
    /// A command or a connection in an instance of this release.
    Instance(&'a Release),
    /// The files of the volume with this name.
    Volume(&'a Name),
}

/// Fails unless the caller may read all that it could read in this way in an environment.
///
/// # Errors
/// `forbidden` if it lacks the permission for `exec`, a role on a namespace, or access to an image. `image_unavailable` if
/// the registry of an image that an operator chose does not answer.
pub async fn check(http: &Http, caller: &Caller, env: EnvId, through: Through<'_>) -> Result<()> {
    let state = http.core.state();
    // The volumes of a deleted environment have no instances, and their handlers have checked the caller's role.
    let Some((org, scope)) = state.org_of(env).zip(state.env_scope(env)) else { return Ok(()) };
    caller.must(&state, Permission::Exec, &scope)?;
    match through {
        Through::Instance(release) => {
            check_namespaces(&state, caller, release)?;
            image_access::check_release(http, caller, org, release).await
        }
        Through::Volume(name) => {
            for release in releases_with_volume(&state, env, name) {
                check_namespaces(&state, caller, &release)?;
                let images = image_access::mounting_in(&release, name);
                image_access::check_images(http, caller, org, &release, images).await?;
            }
            Ok(())
        }
    }
}

/// Fails if a deploy of this manifest would give the caller's programs a volume that is closed to the caller. They would
/// read its files, and the release that serves would get the files that they write if the deploy fails.
///
/// # Errors
/// As [`check`].
pub async fn check_manifest(
    http: &Http,
    caller: &Caller,
    env: EnvId,
    manifest: &Manifest,
    images: &Pins,
    names: &VolumeNames,
) -> Result<()> {
    let state = http.core.state();
    for volume in &manifest.volumes {
        for release in releases_with_volume(&state, env, names.present(&volume.name)) {
            check_namespaces(&state, caller, &release)?;
        }
    }
    image_access::check_manifest(http, caller, env, manifest, images, names).await
}

/// Fails unless the caller may read the namespaces of the releases that would get new secrets of an environment. A secret
/// becomes a variable, and a variable such as `NODE_OPTIONS` can make a program run other code.
///
/// # Errors
/// `forbidden`, with the role that is missing.
pub fn check_variables(state: &State, caller: &Caller, env: EnvId) -> Result<()> {
    let Some(env) = state.envs.get(&env) else { return Ok(()) };
    for deploy in [env.serving, env.rolling] {
        if let Some(release) = state.release_of(deploy) {
            check_namespaces(state, caller, release)?;
        }
    }
    Ok(())
}

fn check_namespaces(state: &State, caller: &Caller, release: &Release) -> Result<()> {
    let org = state.org_of(release.env).ok_or_else(|| missing("the org"))?;
    for path in &release.manifest.config.namespaces {
        let scope = state.named_namespace_scope(org, path).ok_or_else(|| missing("the org"))?;
        caller.must(state, Permission::Read, &scope)?;
    }
    Ok(())
}

/// The release that had a volume last, and those that have it or get it back: the one that serves and the one under way.
fn releases_with_volume(state: &State, env: EnvId, name: &Name) -> Vec<Arc<Release>> {
    let Some(env) = state.envs.get(&env) else { return Vec::new() };
    let last = env.volume_releases.get(name).and_then(|id| state.releases.get(id));
    let mut releases: Vec<Arc<Release>> = Vec::new();
    for release in [last, state.release_of(env.serving), state.release_of(env.rolling)].into_iter().flatten()
    {
        let has_volume = release.declared_volume(name).is_some();
        if has_volume && releases.iter().all(|other| other.number != release.number) {
            releases.push(Arc::clone(release));
        }
    }
    releases
}
