//! The keys that version 1.1 cannot read, and that a Compose file gets without asking for them.

use super::{Manifest, Sandbox};
use std::collections::BTreeSet;

impl Manifest {
    /// Leaves those keys out for a cluster that runs as version 1.1, so that a file which deployed there still does.
    /// Returns the names of the keys that it had.
    pub fn remove_keys_of_1_2(&mut self) -> BTreeSet<&'static str> {
        let mut removed = BTreeSet::new();
        for (_, workload) in self.workloads_mut() {
            if workload.pull.take().is_some() {
                removed.insert("pull");
            }
            if std::mem::take(&mut workload.sandbox) != Sandbox::default() {
                removed.insert("sandbox");
            }
            if !std::mem::take(&mut workload.hidden).is_empty() {
                removed.insert("hidden");
            }
        }

        // Such volumes keep their first sizes, as all do in version 1.1.
        for volume in &mut self.volumes {
            volume.grows = false;
        }
        removed
    }

    /// Whether it has any key that version 1.1 cannot read.
    pub fn is_new_in_1_2(&self) -> bool {
        let has_new_key = self.workloads().any(|(_, workload)| {
            workload.pull.is_some()
                || workload.sandbox != Sandbox::default()
                || !workload.hidden.is_empty()
                || !workload.disposable.is_empty()
        });
        has_new_key || self.volumes.iter().any(super::Volume::is_new_in_1_2)
    }
}

/// The warning about the keys that [`Manifest::remove_keys_of_1_2`] has removed, if there were any.
pub fn removed_keys_warning(keys: &BTreeSet<&str>) -> Option<String> {
    let names = keys.iter().map(|key| format!("`{key}`")).collect::<Vec<_>>().join(", ");
    (!keys.is_empty())
        .then(|| format!("these keys have no effect until the upgrade to version 1.2 is finalised: {names}"))
}
