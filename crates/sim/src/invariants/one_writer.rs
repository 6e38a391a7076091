//! `one_writer`: of all volumes that ever had one name, at most one is written to: by one process, or by
//! processes that all declare it as shared.
//!
//! - A host never starts a writer of a volume that its plan has fenced.
//! - A volume is created empty once per name; later volumes of that name come only from restores.
//!
//! Exception: a host that was declared off and is switched on again runs its stored plan until it gets a new
//! one. It then writes to a fenced volume, which no other instance uses.

use crate::{
    Violation,
    machine::{Machine, Stage},
};
use holdfast_types::{InstanceId, volume::Origin};
use std::collections::{BTreeMap, BTreeSet};

/// The invariant's name.
pub const NAME: &str = "one_writer";

/// Checks the running processes and the disks, regardless of the control plane's state.
pub(crate) fn check(machines: &[Machine], written_off: &BTreeSet<InstanceId>) -> Result<(), Violation> {
    let broken = |what: String| Err(Violation::new(NAME, what));
    let mut by_name = BTreeMap::new();
    let mut by_id = BTreeMap::new();
    let mut empty = BTreeMap::new();
    for Machine { name: host, processes, disks, .. } in machines {
        for (id, disk) in disks.iter().filter(|(_, disk)| disk.origin == Origin::Empty) {
            if let Some(other) = empty.insert(&disk.label, id) {
                return broken(format!("{} was created empty as {other} and as {id}", disk.label));
            }
        }
        for (id, process) in processes {
            for mount in &process.spec.volumes {
                let Some(disk) = disks.get(&mount.volume) else {
                    return broken(format!("{id} runs on {host}, which does not have {}", mount.volume));
                };
                if disk.is_fenced && !matches!(process.stage, Stage::Stopping { .. }) {
                    return broken(format!("{id} writes to {} on {host}, which is fenced", disk.label));
                }
                let user = (id, host, mount);
                let namesake = (!written_off.contains(id)).then(|| by_name.insert(&disk.label, user));
                let mut others = by_id.insert(mount.volume, user).into_iter().chain(namesake.flatten());
                if let Some((other, there, _)) =
                    others.find(|(.., it)| it.volume != mount.volume || it.excludes(mount))
                {
                    return broken(format!("{other} on {there} and {id} on {host} write to {}", disk.label));
                }
            }
        }
    }
    Ok(())
}
