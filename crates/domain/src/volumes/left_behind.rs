//! Applies that would put an app on an empty volume, and leave its data behind in another one.
//!
//! The reasons are in docs/decisions/0176-safe-applies.md.

use super::{Volume, VolumeRefusal};
use crate::{
    decide::Rejection,
    state::{Release, State},
};
use holdfast_types::{
    EnvId, Name, ReleaseId, VolumeId,
    manifest::{self, Manifest},
    volume::Origin,
};
use std::collections::BTreeSet;

/// A volume that an apply would create, and a used one whose place it may take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftBehind {
    /// The volume that would start empty.
    pub empty: Name,
    /// The present name of the volume that has the data.
    pub used: Name,
    /// Whether `renamed_from` can give that data to the new name: both are databases or neither is, and the manifest
    /// has no other use for the old name.
    pub can_rename: bool,
}

impl Volume {
    /// Whether it may hold data of an app: it was restored, or an instance has had it.
    fn is_used(&self) -> bool {
        self.origin != Origin::Empty || !self.instances.is_empty() || self.detached.is_some()
    }
}

impl State {
    /// Whether a volume of any replica has this name, and data that must not be lost.
    pub fn has_data_in(&self, env: EnvId, name: &Name) -> bool {
        self.names_with_data(env).contains(name)
    }

    /// The volumes that an apply of this manifest would create while it leaves data behind, in the manifest's order.
    pub fn left_behind(&self, env: EnvId, manifest: &Manifest) -> Vec<LeftBehind> {
        self.with_renames(env, manifest).left_behind_by_names(env, manifest)
    }

    /// Rejects a rollback that would create a volume while it leaves data behind. That happens once a volume of its release
    /// has been deleted.
    pub(crate) fn check_rollback_has_its_data(&self, id: ReleaseId) -> Result<(), Rejection> {
        let Some(release) = self.releases.get(&id) else { return Ok(()) };
        let found = self.with_names_of(id).left_behind_by_names(release.env, &release.manifest);
        let Some(LeftBehind { empty, .. }) = found.first() else { return Ok(()) };

        let is = format!(
            "of release {} no longer exists, so the app would start on an empty one and leave its present data behind",
            release.number
        );
        let instead =
            "apply the manifest of that release instead, which says how to keep the data".to_owned();
        Err(VolumeRefusal::Busy { volume: empty.to_string(), is, instead }.into())
    }

    /// As [`Self::left_behind`], if the volumes have the manifest's names already.
    fn left_behind_by_names(&self, env: EnvId, manifest: &Manifest) -> Vec<LeftBehind> {
        let with_data = self.names_with_data(env);
        let serving = self.envs.get(&env).and_then(|env| self.release_of(env.serving)).map(AsRef::as_ref);

        let mut unclaimed = Vec::new();
        for name in with_data.iter().copied() {
            if !declares(manifest, name) && !self.is_succeeded(env, name, serving) {
                unclaimed.push(name);
            }
        }

        let mut found = Vec::new();
        for new in &manifest.volumes {
            // A process without replicas has no volume yet, although its release serves.
            let is_known = serving.is_some_and(|release| release.declared_volume(&new.name).is_some());
            if is_known || self.has_volume(env, &new.name) {
                continue;
            }

            let is_database = manifest.databases().any(|(name, _)| *name == new.name);
            let displaced = serving.and_then(|release| displaced_by(release, new));
            let displaced = displaced.filter(|name| with_data.contains(name));
            let alike = unclaimed.iter().find(|name| self.holds_database(env, name) == is_database);
            let Some(used) = displaced.or(alike.or(unclaimed.first()).copied()) else { continue };

            let can_rename = !declares(manifest, used) && self.holds_database(env, used) == is_database;
            found.push(LeftBehind { empty: new.name.clone(), used: used.clone(), can_rename });
        }
        found
    }

    /// The data of a preview is never kept for long, so a preview has none of these.
    fn names_with_data(&self, env: EnvId) -> BTreeSet<&Name> {
        let mut names = BTreeSet::new();
        for (_, volume) in self.volumes.of_env(env) {
            if volume.is_current() && volume.is_used() && !volume.is_disposable && !volume.is_of_preview {
                names.insert(&volume.name);
            }
        }
        names
    }

    /// Whether the app has got another volume since it last had this one. The user has then decided already to go on
    /// without its data.
    fn is_succeeded(&self, env: EnvId, name: &Name, serving: Option<&Release>) -> bool {
        let Some(serving) = serving else { return false };
        if serving.declared_volume(name).is_some() {
            return false;
        }

        let mut present = serving.manifest.volumes.iter().map(|it| serving.volume_names.present(&it.name));
        match self.envs.get(&env).and_then(|env| self.releases.get(env.volume_releases.get(name)?)) {
            Some(last) => present.any(|other| last.declared_volume(other).is_none()),
            // No release has had it under this name, as after `undelete --as`. Ids sort by their time.
            None => present.any(|other| self.first_volume_id(env, other) > self.first_volume_id(env, name)),
        }
    }

    fn first_volume_id(&self, env: EnvId, name: &Name) -> Option<VolumeId> {
        self.volumes.named(env, name, 0).map(|(id, _)| id)
    }

    fn holds_database(&self, env: EnvId, name: &Name) -> bool {
        self.volumes.named(env, name, 0).is_some_and(|(_, volume)| volume.database.is_some())
    }
}

fn declares(manifest: &Manifest, name: &Name) -> bool {
    manifest.volumes.iter().any(|volume| volume.name == *name)
}

/// The present name of the volume that a release mounts where a new one would be: in the same process, at the same path.
fn displaced_by<'a>(release: &'a Release, new: &manifest::Volume) -> Option<&'a Name> {
    let mut volumes = release.manifest.volumes.iter();
    let old = volumes.find(|old| old.users().any(|mount| new.users().any(|other| other == mount)))?;
    Some(release.volume_names.present(&old.name))
}
