//! `one_writer`: of all volumes that ever had one name, at most one is written to: by one process, or by
//! processes that all declare it as shared.
//!
//! - A host never starts a writer of a volume that its plan has fenced.
//! - A volume is created empty once per name; later volumes of that name come only from restores and moves.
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

/// Checks that no volume has conflicting writers, judging by the machines and not by the control plane's state.
///
/// `written_off` lists the instances whose hosts an operator has declared to be off.
pub(crate) fn check(machines: &[Machine], written_off: &BTreeSet<InstanceId>) -> Result<(), Violation> {
    let mut writers_by_label = BTreeMap::new();
    let mut writers_by_volume = BTreeMap::new();
    let mut created_empty = BTreeMap::new();

    for Machine { name: host, processes, disks, .. } in machines {
        // A volume may start empty only once. A second time would mean that its data was lost.
        for (id, disk) in disks.iter().filter(|(_, disk)| disk.origin == Some(Origin::Empty)) {
            if let Some(other) = created_empty.insert(&disk.label, id) {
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

                // Record this writer under its volume's id and under its label. A restored copy of a volume has another
                // id, but the same label. Each `insert` returns the writer that was recorded there before, if any.
                let writer = (id, host, mount);
                let previous_of_volume = writers_by_volume.insert(mount.volume, writer);
                let previous_of_label = if written_off.contains(id) {
                    None
                } else {
                    writers_by_label.insert(&disk.label, writer)
                };

                // Two writers conflict if they write to different copies, or to one copy that they may not share.
                for previous_writer in [previous_of_volume, previous_of_label] {
                    let Some((other, other_host, other_mount)) = previous_writer else { continue };
                    let is_other_copy = other_mount.volume != mount.volume;
                    if is_other_copy || other_mount.excludes(mount) {
                        return broken(format!(
                            "{other} on {other_host} and {id} on {host} write to {}",
                            disk.label
                        ));
                    }
                }
            }
        }
    }
    Ok(())
}

fn broken(what: String) -> Result<(), Violation> {
    Err(Violation::new(NAME, what))
}
