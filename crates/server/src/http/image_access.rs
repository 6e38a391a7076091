//! Keeps an image from users who may not pull it, where a request does not name it.
//!
//! An empty volume is filled from the image, files in it may be run there, and `backup.verify` runs in the image that had
//! it last. So a volume is as closed as the image that it was last deployed with.

use super::{Caller, Http, Result, image_resolver};
use holdfast_api::Code;
use holdfast_domain::state::Release;
use holdfast_oci::repository_of;
use holdfast_types::{Digest, EnvId, Name, OrgId, manifest::Manifest};
use std::{collections::BTreeMap, sync::Arc};

/// Fails unless the caller may pull the image of a release. Its source is asked only if an operator made the release.
pub(crate) async fn check_release(http: &Http, caller: &Caller, org: OrgId, release: &Release) -> Result<()> {
    if release.is_restricted || http.core.state().operates_cluster(caller.actor()) {
        return Ok(());
    }
    let (reference, digest) = (&release.image.reference, Some(release.image.digest.clone()));
    let Err(mut error) = image_resolver::resolve(http, caller, org, reference, digest).await else {
        return Ok(());
    };
    let detail = format!(
        "this could expose the image of release {}, so you must be able to pull it: {}",
        release.number, error.problem.detail
    );
    if error.problem.code == Code::ImageUnavailable {
        error.problem.detail = detail;
        return Err(error);
    }
    Err(super::refused(Code::Forbidden, detail).with_hint("ask an owner, admin or operator to do it"))
}

/// Fails unless the caller may pull the image that a volume was last deployed with.
pub(crate) async fn check_volume(http: &Http, caller: &Caller, env: EnvId, volume: &Name) -> Result<()> {
    match last_release(http, env, volume) {
        Some((org, release)) => check_release(http, caller, org, &release).await,
        None => Ok(()),
    }
}

/// The same for those volumes of a manifest that were last deployed from another repository than its own.
pub(crate) async fn check_manifest(
    http: &Http,
    caller: &Caller,
    env: EnvId,
    manifest: &Manifest,
) -> Result<()> {
    let (own, mut others) = (repository_of(&manifest.image.reference), BTreeMap::new());
    for volume in &manifest.volumes {
        let last = last_release(http, env, &volume.name);
        if let Some((org, release)) = last.filter(|(_, it)| repository_of(&it.image.reference) != own) {
            others.insert(release.number, (org, release));
        }
    }
    for (org, release) in others.into_values() {
        check_release(http, caller, org, &release).await?;
    }
    Ok(())
}

/// Fails if an image that is closed to developers would fill a volume of a developer's release. That release gets the
/// volume back if the deploy fails.
pub(crate) async fn check_fallback(
    http: &Http,
    env: EnvId,
    manifest: &Manifest,
    digest: Option<Digest>,
) -> Result<()> {
    let (state, reference) = (http.core.state(), &manifest.image.reference);
    let (Some(org), Some(env)) = (state.org_of(env), state.envs.get(&env)) else { return Ok(()) };
    let running = [env.serving, env.rolling].into_iter().filter_map(|deploy| state.release_of(deploy));
    let exposed = running
        .filter(|it| it.is_restricted && repository_of(&it.image.reference) != repository_of(reference))
        .flat_map(|it| &it.manifest.volumes)
        .find(|volume| manifest.volumes.iter().any(|own| own.name == volume.name));
    let Some(volume) = exposed else { return Ok(()) };
    match image_resolver::resolve_for_developers(http, org, reference, digest).await {
        Err(error) if error.problem.code != Code::ImageUnavailable => {
            let detail = format!(
                "developers may not pull {reference}, and their release would get the volume {} back, with files of \
                 that image, if this deploy fails",
                volume.name
            );
            let hint = format!("first: holdfast volumes detach {}", volume.name);
            Err(super::refused(Code::Forbidden, detail).with_hint(hint))
        }
        other => other.map(drop),
    }
}

fn last_release(http: &Http, env: EnvId, volume: &Name) -> Option<(OrgId, Arc<Release>)> {
    let state = http.core.state();
    let id = state.envs.get(&env)?.volume_releases.get(volume)?;
    Some((state.org_of(env)?, state.releases.get(id)?.clone()))
}
