//! Keeps an image from users who may not pull it, where a request does not name it.
//!
//! An empty volume is filled from an image, files in it may be run there, and `backup.verify` runs in the image that had
//! it last. So a volume is as closed as the images that it was last deployed with.

use crate::{
    caller::Caller,
    image_pinning::{self, WantedImage},
    response::{ApiError, Result, refused},
    state::Http,
};
use holdfast_api::Code;
use holdfast_domain::{state::Release, volumes::VolumeNames};
use holdfast_oci::repository_of;
use holdfast_types::{EnvId, Name, OrgId, image::Pins, manifest::Manifest, plan::PinnedImage};
use std::{collections::BTreeSet, sync::Arc};

/// Fails unless the caller may pull all images of a release.
pub(crate) async fn check_release(http: &Http, caller: &Caller, org: OrgId, release: &Release) -> Result<()> {
    let images = release.images.all().map(|image| &image.pinned).collect();
    check_images(http, caller, org, release, images).await
}

/// Fails unless the caller may pull these images of a release. Sources are asked only for those that an operator pinned.
pub(crate) async fn check_images(
    http: &Http,
    caller: &Caller,
    org: OrgId,
    release: &Release,
    mut images: BTreeSet<&PinnedImage>,
) -> Result<()> {
    if caller.pulls_as_operator(&http.core.state()) {
        return Ok(());
    }

    images.retain(|image| !release.restricted.contains(image));
    let wanted = images
        .into_iter()
        .map(|image| WantedImage { reference: image.reference.clone(), digest: Some(image.digest.clone()) });
    let Err((_, mut error)) = image_pinning::resolve_all(http, caller, org, wanted.collect()).await else {
        return Ok(());
    };

    let detail = format!(
        "this could expose an image of release {}, so you must be able to pull it: {}",
        release.number, error.problem.detail
    );
    if error.problem.code == Code::ImageUnavailable {
        error.problem.detail = detail;
        return Err(error);
    }
    Err(refused(Code::Forbidden, detail).with_hint("ask an owner, admin or operator to do it"))
}

/// Fails if a manifest gives a volume to an image of another repository, and the caller may not pull the images that the
/// volume was last deployed with.
pub(crate) async fn check_manifest(
    http: &Http,
    caller: &Caller,
    env: EnvId,
    manifest: &Manifest,
    images: &Pins,
    names: &VolumeNames,
) -> Result<()> {
    for volume in &manifest.volumes {
        let name = names.current_name(&volume.name);
        let Some((org, last)) = last_release(http, env, name) else { continue };
        let next = images_mounting(manifest, images, &volume.name);
        let mut exposed = release_images_mounting(&last, name);
        exposed.retain(|image| next.iter().any(|other| is_other_repository(image, other)));
        check_images(http, caller, org, &last, exposed).await?;
    }
    Ok(())
}

/// Checks that a deploy does not leak the files of a private image to developers through a volume.
///
/// An operator's image can copy its files into a volume. A developer's image can read those files in two cases: it
/// shares the volume, or it gets the volume back after the deploy fails. In both cases the deploy is allowed only if
/// developers may pull the operator's image anyway.
///
/// `chosen_by_developers` lists the images in `images` that developers have chosen. All others count as an operator's.
pub(crate) async fn check_fallback(
    http: &Http,
    env_id: EnvId,
    manifest: &Manifest,
    images: &Pins,
    names: &VolumeNames,
    chosen_by_developers: &[PinnedImage],
) -> Result<()> {
    let state = http.core.state();
    let Some(org) = state.org_of(env_id) else { return Ok(()) };
    let Some(env) = state.envs.get(&env_id) else { return Ok(()) };

    for volume in &manifest.volumes {
        // A volume can be renamed, so its current name may differ from the one that the manifest declares.
        let declared_name = &volume.name;
        let current_name = names.current_name(declared_name);

        let mounting_images = images_mounting(manifest, images, declared_name);
        let (developer_images, operator_images): (Vec<_>, Vec<_>) =
            mounting_images.into_iter().partition(|image| chosen_by_developers.contains(image));

        // Find the developers' images in the current releases, which get the volume back if this deploy fails.
        let mut fallback_images = Vec::new();
        for deploy in [env.serving, env.rolling] {
            let Some(release) = state.release_of(deploy) else { continue };
            for image in release_images_mounting(release, current_name) {
                let is_developer_image = release.restricted.contains(image);
                if is_developer_image {
                    fallback_images.push(image);
                }
            }
        }

        for image in operator_images {
            let is_shared = developer_images.iter().any(|other| is_other_repository(image, other));
            let has_fallback = fallback_images.iter().any(|other| is_other_repository(image, other));
            if !is_shared && !has_fallback {
                continue;
            }

            // Developers could read the files of this image. That is harmless only if they may pull the image.
            match image_pinning::resolve_for_developers(http, org, image).await {
                Ok(()) => {}
                Err(error) if error.problem.code == Code::ImageUnavailable => return Err(error),
                Err(_) if is_shared => return Err(shared_volume_error(image, current_name)),
                Err(_) => return Err(fallback_volume_error(image, current_name)),
            }
        }
    }
    Ok(())
}

/// The refusal of a deploy in which a developer's image would share a volume with the operator's private `image`.
fn shared_volume_error(image: &PinnedImage, volume: &Name) -> ApiError {
    let detail = format!(
        "developers may not pull {}, and an image of theirs would share the volume {volume}, with files of that image",
        image.reference
    );
    refused(Code::Forbidden, detail)
        .with_hint("do not share the volume, or use images that developers may pull")
}

/// The refusal of a deploy whose failure would hand a volume of the operator's private `image` to developers.
fn fallback_volume_error(image: &PinnedImage, volume: &Name) -> ApiError {
    let detail = format!(
        "developers may not pull {}, and their release would get the volume {volume} back, with files of that image, \
         if this deploy fails",
        image.reference
    );
    refused(Code::Forbidden, detail).with_hint(format!("first: holdfast volumes detach {volume}"))
}

/// The images of a release that mount the volume which has this name now.
pub(crate) fn release_images_mounting<'a>(release: &'a Release, name: &Name) -> BTreeSet<&'a PinnedImage> {
    let Some(declared) = release.declared_volume(name) else { return BTreeSet::new() };
    images_mounting(&release.manifest, &release.images, &declared.name)
}

/// The images of the processes and tasks that mount a volume.
fn images_mounting<'a>(manifest: &Manifest, images: &'a Pins, volume: &Name) -> BTreeSet<&'a PinnedImage> {
    let mut mounting_images = BTreeSet::new();
    for (name, _) in manifest.workloads() {
        if manifest.mounts_of(name).any(|(mounted, _)| mounted.name == *volume) {
            mounting_images.insert(images.of(name));
        }
    }
    mounting_images
}

fn is_other_repository(one: &PinnedImage, other: &PinnedImage) -> bool {
    repository_of(&one.reference) != repository_of(&other.reference)
}

fn last_release(http: &Http, env: EnvId, volume: &Name) -> Option<(OrgId, Arc<Release>)> {
    let state = http.core.state();
    let id = state.envs.get(&env)?.volume_releases.get(volume)?;
    Some((state.org_of(env)?, state.releases.get(id)?.clone()))
}
