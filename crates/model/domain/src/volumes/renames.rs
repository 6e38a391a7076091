//! Renamed volumes. The reasons are in docs/internals/deploys.md.
//!
//! A volume has the name that the release declares for which instances are placed. So it gets its new name when a
//! deploy with `renamed_from` begins, and its old name back when that deploy fails or is rolled back. It keeps its id,
//! and with that its writer, its snapshots, its backups and its archived WAL.
//!
//! Invariant: a rename exchanges two names in all records and all releases of an environment. So a rename does not
//! change which data a release means, and two volumes never have one name.

use super::{VolumeRefusal, mounts::mounted, replica_name};
use crate::{
    decide::Rejection,
    event::{DeployKind, Envelope, Event},
    state::{Release, State},
};
use holdfast_types::{
    EnvId, Name, NodeId, ReleaseId, SecretKey, VolumeId,
    database::login_secrets,
    manifest::{self, Manifest},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The names that the volumes of one manifest have now, by their declared names. Equal names are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeNames(BTreeMap<Name, Name>);

impl VolumeNames {
    /// The name that a declared volume has now.
    pub fn current_name<'a>(&'a self, declared: &'a Name) -> &'a Name {
        self.0.get(declared).unwrap_or(declared)
    }

    /// These names of the volumes of `manifest`, after `one` and `other` were exchanged.
    fn exchanged(&self, manifest: &Manifest, one: &Name, other: &Name) -> Self {
        let mut names = BTreeMap::new();
        for volume in &manifest.volumes {
            let present = exchange(self.current_name(&volume.name), one, other);
            if *present != volume.name {
                names.insert(volume.name.clone(), present.clone());
            }
        }
        Self(names)
    }
}

impl Release {
    /// What the release declares of the volume that has this name now. The declaration may have another name.
    pub fn declared_volume(&self, name: &Name) -> Option<&manifest::Volume> {
        self.manifest.volumes.iter().find(|declared| self.volume_names.current_name(&declared.name) == name)
    }

    /// Whether the names that a process mounts mean the same data in another release.
    pub(crate) fn means_same_volumes(&self, other: &Self, process: &Name) -> bool {
        let mounts = mounted(&self.manifest, process);
        mounts.values().all(|mount| {
            self.volume_names.current_name(mount.name) == other.volume_names.current_name(mount.name)
        })
    }
}

impl State {
    /// Whether a volume of any replica has this name in an environment.
    pub fn has_volume(&self, env: EnvId, name: &Name) -> bool {
        self.volumes.of_env(env).any(|(_, volume)| volume.is_current() && volume.name == *name)
    }

    /// The present names of the volumes that an apply of this manifest would rename.
    pub fn volume_names_for(&self, env: EnvId, manifest: &Manifest) -> VolumeNames {
        let serving = self.envs.get(&env).and_then(|env| self.release_of(env.serving));
        let mut taken: BTreeSet<&Name> = manifest.volumes.iter().map(|volume| &volume.name).collect();

        let mut names = BTreeMap::new();
        for declared in &manifest.volumes {
            // The deploy that this apply supersedes may have renamed a volume of the release that serves.
            let in_serving = serving.and_then(|release| release.volume_names.0.get(&declared.name));
            let mut sources = in_serving.into_iter().chain(&declared.renamed_from);
            let Some(source) = sources.find(|name| !taken.contains(name) && self.has_volume(env, name))
            else {
                continue;
            };

            if !self.has_volume(env, &declared.name) {
                taken.insert(source);
                names.insert(declared.name.clone(), source.clone());
            }
        }
        VolumeNames(names)
    }

    /// This state with the volumes named as an apply of the manifest would name them, for checks before that apply.
    pub fn with_renames(&self, env: EnvId, manifest: &Manifest) -> Self {
        let mut renamed = self.clone();
        for (declared, present) in &self.volume_names_for(env, manifest).0 {
            renamed.exchange_names(env, declared, present);
        }
        renamed
    }

    /// This state with the volumes named as a rollback to the release would name them.
    pub fn with_names_of(&self, release: ReleaseId) -> Self {
        let mut renamed = self.clone();
        renamed.name_volumes_as(release);
        renamed
    }

    /// The secret whose value a login secret of the manifest takes over, because its database is renamed.
    pub fn login_before_rename(
        &self,
        env: EnvId,
        manifest: &Manifest,
        secret: &SecretKey,
    ) -> Option<SecretKey> {
        let names = self.volume_names_for(env, manifest);
        let mut databases = manifest.databases().map(|(name, _)| name);
        let earlier = databases.find_map(|name| same_login(secret, name, names.0.get(name)?))?;

        if self.has_secret(Some(env), &earlier) { Some(earlier) } else { None }
    }

    /// The secrets in which kept releases have this login, because they declare its database under another name. They
    /// change together with it, so that no rollback brings back a password that was rotated.
    pub fn logins_under_other_names(&self, env: EnvId, secret: &SecretKey) -> BTreeSet<SecretKey> {
        let mut others = BTreeSet::new();
        for id in self.envs.get(&env).into_iter().flat_map(|env| &env.releases) {
            let Some(release) = self.releases.get(id) else { continue };
            for (declared, present) in &release.volume_names.0 {
                if release.database_server(declared).is_some() && !self.has_volume(env, declared) {
                    others.extend(same_login(secret, present, declared));
                }
            }
        }
        others
    }

    /// Notes which volumes the release of a deploy means. A rollback means those that its release had before.
    pub(crate) fn record_volumes_of_deploy(&mut self, envelope: &Envelope) {
        let Event::DeployStarted { env, release: id, kind, .. } = envelope.event else { return };
        let Some(release) = self.releases.get(&id).cloned() else { return };
        let names = match kind {
            DeployKind::Apply => self.volume_names_for(env, &release.manifest),
            DeployKind::Rollback => release.volume_names.clone(),
            DeployKind::Restart | DeployKind::Secrets => return,
        };

        let mounted =
            release.manifest.volumes.iter().map(|volume| (names.current_name(&volume.name).clone(), id));
        self.with_env(env, envelope, |env| env.volume_releases.extend(mounted));
        self.set_volume_names(id, names);
    }

    /// Gives the volumes of a release the names that it declares. Returns the nodes of those that were renamed.
    pub(crate) fn name_volumes_as(&mut self, id: ReleaseId) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        let Some(release) = self.releases.get(&id).cloned() else { return nodes };

        for declared in release.volume_names.0.keys() {
            // An earlier exchange may have changed the present name.
            let present = self.releases[&id].volume_names.current_name(declared).clone();
            nodes.extend(self.exchange_names(release.env, declared, &present));
        }
        nodes
    }

    /// Exchanges two names in an environment. Returns the nodes of the volumes that had one of them.
    fn exchange_names(&mut self, env: EnvId, one: &Name, other: &Name) -> BTreeSet<NodeId> {
        let Some(record) = self.envs.get_mut(&env).map(Arc::make_mut) else { return BTreeSet::new() };
        for (name, release) in std::mem::take(&mut record.volume_releases) {
            record.volume_releases.insert(exchange(&name, one, other).clone(), release);
        }

        if record.data.of_volume(one).or(record.data.of_volume(other)).is_some() {
            Arc::make_mut(&mut record.data).exchange_names(one, other);
        }

        for id in record.releases.clone() {
            let Some(release) = self.releases.get(&id) else { continue };
            self.set_volume_names(id, release.volume_names.exchanged(&release.manifest, one, other));
        }

        self.exchange_names_of_records(env, one, other)
    }

    /// Fenced and deleted volumes are renamed too, because they hold the earlier backups of a name.
    fn exchange_names_of_records(&mut self, env: EnvId, one: &Name, other: &Name) -> BTreeSet<NodeId> {
        let affected = self.volumes.of_env(env).filter(|(_, volume)| [one, other].contains(&&volume.name));
        let ids: Vec<VolumeId> = affected.map(|(id, _)| id).collect();
        let env_label = self.env_label(env);

        let mut nodes = BTreeSet::new();
        let mut holders = Vec::new();
        for id in ids {
            let Some(volume) = self.volumes.edit(id) else { continue };
            let old_key = (env, volume.name.clone(), volume.replica);
            volume.name = exchange(&volume.name, one, other).clone();
            volume.label = format!("{env_label}/{}", replica_name(&volume.name, volume.replica));

            if !volume.is_gone() {
                nodes.insert(volume.node);
            }
            if volume.is_current() {
                holders.push(((env, volume.name.clone(), volume.replica), id));
                self.volumes.names.remove(&old_key);
            }
        }

        self.volumes.names.extend(holders);
        nodes
    }

    fn set_volume_names(&mut self, id: ReleaseId, names: VolumeNames) {
        if self.releases.get(&id).is_some_and(|release| release.volume_names != names) {
            Arc::make_mut(&mut self.releases[&id]).volume_names = names;
        }
    }
}

/// Rejects a new `renamed_from` that cannot be followed, because volumes of both names exist.
pub(super) fn check(state: &State, env: EnvId, manifest: &Manifest) -> Result<(), Rejection> {
    let current = state.envs.get(&env).and_then(|env| state.release_of(env.target()));
    for declared in &manifest.volumes {
        let Some(old) = &declared.renamed_from else { continue };
        let name = &declared.name;

        let known = current.and_then(|release| release.declared_volume(name));
        let is_done = known.is_some_and(|known| known.renamed_from == declared.renamed_from);
        if is_done || !state.has_volume(env, old) || !state.has_volume(env, name) {
            continue;
        }

        let is = format!("cannot be renamed to {name}, because a volume {name} exists too");
        let instead = format!(
            "to use the data of {name}, remove renamed_from. To use that of {old}, apply the manifest with the name \
             {old} first, and then run: holdfast volumes delete {name}"
        );
        return Err(VolumeRefusal::Busy { volume: old.to_string(), is, instead }.into());
    }
    Ok(())
}

/// The name that `name` becomes when `one` and `other` are exchanged.
fn exchange<'a>(name: &'a Name, one: &'a Name, other: &'a Name) -> &'a Name {
    if name == one {
        other
    } else if name == other {
        one
    } else {
        name
    }
}

/// If a secret is the user or the password of the database `of`: the same secret of the database `other`.
fn same_login(secret: &SecretKey, of: &Name, other: &Name) -> Option<SecretKey> {
    let index = login_secrets(of).iter().position(|login| login == secret)?;
    login_secrets(other).into_iter().nth(index)
}
