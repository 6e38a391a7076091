//! Which records of deleted volumes the state keeps.
//!
//! A record is *spent* when nothing of its volume is left on a node or in a store, and no other volume of its name needs
//! it. Every decision about a volume looks it up first, so no event follows for one that is forgotten.

use super::{Volume, state::Repositories};
use crate::state::State;
use holdfast_types::{EnvId, Name, NodeId, OrgId, Timestamp, VolumeId, volume::RepositoryName};
use std::collections::{BTreeMap, BTreeSet};

/// Spent records that are kept of each org on each node. Users see that a deletion has ended, and the revocation of a
/// node still names the backup store of every org that had a volume there.
pub const SPENT_VOLUMES_KEPT: usize = 16;

impl State {
    /// Forgets the oldest spent records. Called when a volume is added.
    pub(super) fn forget_spent_volumes(&mut self) {
        if self.volumes.count_gone() <= SPENT_VOLUMES_KEPT {
            return;
        }
        // Fences and the history of backups go through all volumes that had one name.
        let mut needed = BTreeSet::<(EnvId, &Name)>::new();
        for (id, volume) in &self.volumes.all {
            if !self.has_nothing_left(*id, volume) {
                needed.insert((volume.env, &volume.name));
            }
        }
        let mut spent = BTreeMap::<(OrgId, NodeId), Vec<(Option<Timestamp>, VolumeId)>>::new();
        for (id, volume) in &self.volumes.all {
            if !needed.contains(&(volume.env, &volume.name)) {
                spent.entry((volume.org, volume.node)).or_default().push((volume.ended, *id));
            }
        }
        for mut records in spent.into_values() {
            records.sort_unstable();
            for (_, id) in records.into_iter().rev().skip(SPENT_VOLUMES_KEPT) {
                self.keep_loan_of(id);
                self.volumes.forget(id);
            }
        }
    }

    fn has_nothing_left(&self, id: VolumeId, volume: &Volume) -> bool {
        let awaits_removal = volume.is_of_preview
            && volume.repositories != Repositories::RemovedForGood
            && self.volumes.store_of(volume.org).is_some();
        volume.is_gone()
            && volume.kept_as.is_none()
            && volume.report.backups.is_empty()
            && volume.alerts.is_empty()
            && !awaits_removal
            && self.declared_volume(volume.env, &volume.name).is_none()
            && !self.is_in_plan_of_instance(id, volume.env)
    }

    /// Whether an instance has a volume. One that has stopped is still in the plan of its node, with its volumes.
    fn is_in_plan_of_instance(&self, id: VolumeId, env: EnvId) -> bool {
        self.instances_of(env)
            .flat_map(|(instance, _)| self.volumes.of_instance(instance))
            .any(|(other, _)| other == id)
    }

    /// If a volume was restored from the backup of another node, notes with the owner that its password was lent.
    fn keep_loan_of(&mut self, id: VolumeId) {
        let Some(reader) = self.volumes.get(id).cloned() else { return };
        for name in reader.origin.repositories().into_iter().filter_map(RepositoryName::of) {
            if let Some(owner) = self.volumes.edit(name.volume)
                && owner.org == reader.org
                && owner.node != reader.node
            {
                owner.forgotten_loans += 1;
            }
        }
    }
}
