//! Which images an apply keeps, although their tags may have moved.
//!
//! A newer image restarts its process, and may convert the data in its volume. So an image with data keeps its digest until
//! its reference changes or a user asks. The app's own image is what an apply is meant to bring, and follows its tag.
//! Processes and tasks with the same reference stay together, so that a worker never runs ahead of its server.

use crate::state::{Environment, Release, State};
use holdfast_types::{
    DurationMs, Name, Timestamp,
    image::ResolvedImage,
    manifest::{Manifest, Process, PullPolicy},
    registry::Repository,
};
use std::sync::Arc;

/// One of [`Manifest::images`] that stays as it is deployed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptImage {
    /// The process or task that names the image; none for the app's image.
    pub key: Option<Name>,
    /// A process or task that runs the image.
    pub workload: Name,
    pub image: Arc<ResolvedImage>,
    /// Whether the manifest asks for that with `pull`.
    pub is_declared: bool,
}

impl State {
    /// The images that an apply of a manifest takes over from the release under way, or else from the one that serves.
    pub fn kept_images(&self, env: &Environment, manifest: &Manifest, now: Timestamp) -> Vec<KeptImage> {
        let releases: Vec<&Release> = [env.rolling, env.serving]
            .into_iter()
            .filter_map(|id| self.release_of(id))
            .map(Arc::as_ref)
            .collect();

        let mut kept: Vec<KeptImage> = Vec::new();
        for (name, workload) in manifest.workloads() {
            let key = workload.image.as_ref().map(|_| name.clone());
            let reference = manifest.reference_of(workload);
            let names_digest = reference.contains('@');
            if names_digest || kept.iter().any(|other| other.key == key) {
                continue;
            }
            let Some(image) = deployed_image(&releases, name, reference) else { continue };

            let policy = declared_policy(manifest, workload);
            let is_kept = match policy {
                Some(PullPolicy::Always) => false,
                Some(PullPolicy::Missing) => true,
                Some(PullPolicy::After(age)) => self.is_newer_than(env, image, age, now),
                None => workload.database.is_some() || is_kept_for_volume(manifest, &releases, reference),
            };
            if is_kept {
                let image = Arc::clone(image);
                kept.push(KeptImage { key, workload: name.clone(), image, is_declared: policy.is_some() });
            }
        }
        kept
    }

    /// Whether an environment got an image less than `age` ago. One that is older than all kept releases counts as old.
    fn is_newer_than(
        &self,
        env: &Environment,
        image: &ResolvedImage,
        age: DurationMs,
        now: Timestamp,
    ) -> bool {
        let releases = env.releases.iter().filter_map(|id| self.releases.get(id));
        for (index, release) in releases.enumerate() {
            if release.images.all().any(|other| other.pinned == image.pinned) {
                let may_be_older = index == 0 && release.number > 1;
                return !may_be_older && now < release.created.plus(age);
            }
        }
        false
    }
}

/// The image that a workload has for a reference. A new or renamed workload gets that of another one.
fn deployed_image<'a>(
    releases: &[&'a Release],
    name: &Name,
    reference: &str,
) -> Option<&'a Arc<ResolvedImage>> {
    for release in releases {
        let mut names: Vec<&Name> = release.manifest.workloads().map(|(other, _)| other).collect();
        names.retain(|other| release.image_of(other).reference == reference);
        if let Some(user) = names.iter().find(|other| **other == name).or(names.first()) {
            return Some(release.images.get(Some(user)));
        }
    }
    None
}

/// The `pull` of a workload, or else of another one with its reference. A managed database has only its own.
fn declared_policy(manifest: &Manifest, workload: &Process) -> Option<PullPolicy> {
    if workload.pull.is_some() || workload.database.is_some() {
        return workload.pull;
    }
    let reference = manifest.reference_of(workload);
    let mut others = manifest.app_workloads().filter(|(_, other)| manifest.reference_of(other) == reference);
    others.find_map(|(_, other)| other.pull)
}

/// Whether a reference is not the app's own, and runs with a volume. A release can have volumes that no file names.
fn is_kept_for_volume(manifest: &Manifest, releases: &[&Release], reference: &str) -> bool {
    if reference == manifest.image.reference || Repository::of(reference).is_some() {
        return false;
    }

    for (name, workload) in manifest.workloads() {
        let has_volume = manifest.mounts_of(name).next().is_some()
            || releases.iter().any(|release| release.manifest.mounts_of(name).next().is_some());
        if has_volume && manifest.reference_of(workload) == reference {
            return true;
        }
    }
    false
}
