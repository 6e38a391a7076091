//! Which releases the state keeps. The log has all of them.
//!
//! An environment forgets releases only when it gets a new one. No decision writes an event about a release that nothing
//! refers to, so the sequence of a forgotten release is never needed again.

use crate::state::{Environment, Release, State};
use holdfast_types::{Digest, EnvId, ReleaseId, plan::PinnedImage, registry::Repository};
use imbl::OrdSet;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeSet, sync::Arc};

/// The releases that served last and are kept for rollbacks, unless `deploy.keep_images` asks for more.
pub const SERVED_RELEASES_KEPT: usize = 25;
/// The newest releases that are kept, whether they have served or not.
pub const NEWEST_RELEASES_KEPT: usize = 10;
/// The forgotten releases whose numbers are kept. That is enough for all deploys that the history shows.
const FORGOTTEN_NUMBERS_KEPT: usize = 100;

/// What the rules of access still need to know of the images of an environment's forgotten releases.
///
/// Each fact is a fingerprint of eight bytes. Facts only ever deny something, so a collision opens nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForgottenImages(OrdSet<u64>);

impl ForgottenImages {
    /// Whether a forgotten release had an image with this digest from a registry.
    pub(crate) fn has_digest(&self, digest: &Digest) -> bool {
        self.0.contains(&fingerprint("", digest))
    }

    /// Whether this image was restricted in a forgotten release.
    pub(crate) fn was_restricted(&self, image: &PinnedImage) -> bool {
        self.0.contains(&fingerprint(&image.reference, &image.digest))
    }

    /// Notes the images of a release. Pushed images need no note: they are always restricted, and closed by default.
    fn note(&mut self, release: &Release) {
        for image in release.images.all().map(|image| &image.pinned) {
            if Repository::of(&image.reference).is_some() {
                continue;
            }
            self.0.insert(fingerprint("", &image.digest));
            if release.restricted.contains(image) {
                self.0.insert(fingerprint(&image.reference, &image.digest));
            }
        }
    }
}

fn fingerprint(reference: &str, digest: &Digest) -> u64 {
    let mut hasher = Sha256::new_with_prefix(digest.as_str());
    hasher.update(reference);
    let hash: [u8; 32] = hasher.finalize().into();
    u64::from_be_bytes(std::array::from_fn(|index| hash[index]))
}

impl State {
    /// The number of an environment's newest release, which is always kept. It is zero before the first.
    pub fn last_release_number(&self, env: &Environment) -> u32 {
        env.releases.last().and_then(|id| self.releases.get(id)).map_or(0, |release| release.number)
    }

    /// The number of a release of an environment, also of one that was forgotten lately.
    pub fn release_number(&self, env: EnvId, release: ReleaseId) -> Option<u32> {
        if let Some(kept) = self.releases.get(&release) {
            return Some(kept.number);
        }
        let forgotten = &self.envs.get(&env)?.forgotten_numbers;
        forgotten.iter().find(|(id, _)| *id == release).map(|(_, number)| *number)
    }

    /// Forgets the releases of an environment that are no longer kept, with all that is known only for them.
    pub(super) fn forget_old_releases(&mut self, id: EnvId) {
        let Some(env) = self.envs.get(&id).filter(|env| env.releases.len() > NEWEST_RELEASES_KEPT) else {
            return;
        };
        let kept = self.kept_releases(id, env);
        let Some(env) = self.envs.get_mut(&id).map(Arc::make_mut) else { return };
        for old in env.releases.iter().filter(|release| !kept.contains(*release)) {
            if let Some(release) = self.releases.remove(old) {
                env.forgotten_images.note(&release);
                env.forgotten_numbers.push((*old, release.number));
            }
        }
        let excess = env.forgotten_numbers.len().saturating_sub(FORGOTTEN_NUMBERS_KEPT);
        env.forgotten_numbers.drain(..excess);
        env.releases.retain(|release| kept.contains(release));
        env.promoted.retain(|release| kept.contains(release));
        env.volume_releases.retain(|_, release| kept.contains(&*release));
        if let Some(bundle) = self.secrets.bundles.get_mut(&id) {
            Arc::make_mut(bundle).served.retain(|release, _| kept.contains(release));
        }
        self.runs.keep_migrations_of(id, &kept);
    }

    fn kept_releases(&self, id: EnvId, env: &Environment) -> BTreeSet<ReleaseId> {
        let mut kept = BTreeSet::<ReleaseId>::new();
        kept.extend(env.releases.iter().rev().take(NEWEST_RELEASES_KEPT).copied());
        // Failed deploys do not displace the releases that have worked.
        let served = SERVED_RELEASES_KEPT.max(self.images_kept(id));
        kept.extend(env.promoted.iter().rev().take(served).copied());
        // Nor do releases that were rolled back displace the goal of the next rollback.
        kept.extend(self.release_before(env));
        let deploys = [env.serving, env.rolling, env.latest].into_iter().flatten();
        kept.extend(deploys.filter_map(|deploy| self.deploys.get(&deploy)).map(|deploy| deploy.release));
        kept.extend(self.instances_of(id).map(|(_, instance)| instance.release));
        kept.extend(self.runs.of(id).map(|(_, run)| run.of.release));
        // The release that had a volume last decides who may read it, and in which image its backups are verified.
        kept.extend(
            self.volumes.of_env(id).filter_map(|(_, volume)| env.volume_releases.get(&volume.name).copied()),
        );
        kept
    }
}
