//! Applies that would put an app on an empty volume, and leave its data behind in another one.
//!
//! The reasons are in docs/internals/deploys.md.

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
    pub with_data: Name,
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
        let manifest = &self.with_adopted(Some(env), manifest.clone());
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

    /// Finds the volumes that `manifest` would create empty while an existing volume with data goes unused. That
    /// usually means that a volume was renamed by accident.
    ///
    /// Unlike [`Self::left_behind`], this expects the manifest's declared renames to be applied already.
    fn left_behind_by_names(&self, env: EnvId, manifest: &Manifest) -> Vec<LeftBehind> {
        let names_with_data = self.names_with_data(env);
        let serving = self.envs.get(&env).and_then(|env| self.release_of(env.serving)).map(AsRef::as_ref);

        // Collect the volumes with data that the manifest drops, unless the user has already moved on from them.
        let mut dropped = Vec::new();
        for name in names_with_data.iter().copied() {
            if !declares(manifest, name) && !self.has_successor(env, name, serving) {
                dropped.push(name);
            }
        }

        let mut left_behind = Vec::new();
        for new in &manifest.volumes {
            // Skip volumes that are not new. A volume can be declared but not exist, if its process has no replicas.
            let is_already_declared =
                serving.is_some_and(|release| release.declared_volume(&new.name).is_some());
            if is_already_declared || self.has_volume(env, &new.name) {
                continue;
            }

            // Guess which old volume the new one stands for: the one at the same mount path, or else a dropped volume
            // of the same kind, or else any dropped volume.
            let is_database = manifest.databases().any(|(name, _)| *name == new.name);
            let at_same_path = serving
                .and_then(|release| displaced_by(release, new))
                .filter(|name| names_with_data.contains(name));
            let same_kind =
                dropped.iter().copied().find(|name| self.holds_database(env, name) == is_database);
            let any_dropped = dropped.first().copied();
            let Some(old_name) = at_same_path.or(same_kind).or(any_dropped) else { continue };

            let can_rename =
                !declares(manifest, old_name) && self.holds_database(env, old_name) == is_database;
            left_behind.push(LeftBehind { empty: new.name.clone(), with_data: old_name.clone(), can_rename });
        }
        left_behind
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
    fn has_successor(&self, env: EnvId, name: &Name, serving: Option<&Release>) -> bool {
        let Some(serving) = serving else { return false };
        if serving.declared_volume(name).is_some() {
            return false;
        }

        let mut present =
            serving.manifest.volumes.iter().map(|it| serving.volume_names.current_name(&it.name));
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
    Some(release.volume_names.current_name(&old.name))
}
