//! `move_loses_nothing`: the new volume of a move begins with every durable write that the old one ever gets.
//!
//! This holds from the moment at which the log gives the new volume the name, or a process has it. There is no
//! exception for a host that returns with an old plan. What a move must not leave behind is part of [`super::converges`].

use crate::{
    Violation,
    machine::{Disk, Machine},
};
use holdfast_domain::State;
use holdfast_types::{VolumeId, volume::Origin};

/// The invariant's name.
pub const NAME: &str = "move_loses_nothing";

/// Compares the content of the two volumes of each move, as their machines have it.
pub(crate) fn check(state: &State, machines: &[Machine]) -> Result<(), Violation> {
    for (id, volume) in &state.volumes.all {
        let Origin::Move { volume: source_id } = volume.origin else { continue };
        let is_in_use = machines.iter().any(|machine| machine.is_in_use(*id));
        if volume.is_unfinished_move() && !is_in_use {
            continue;
        }

        let written = find_disk(machines, source_id).map(|disk| disk.writes);
        let arrived = find_disk(machines, *id).and_then(|disk| disk.moves.received).map(|round| round.writes);
        if arrived.is_none() || arrived != written {
            let label = &volume.label;
            let what =
                format!("{label} has {written:?} writes as {source_id}, and {id} began with {arrived:?}");
            return Err(Violation::new(NAME, what));
        }
    }
    Ok(())
}

fn find_disk(machines: &[Machine], id: VolumeId) -> Option<&Disk> {
    machines.iter().find_map(|machine| machine.disks.get(&id))
}
