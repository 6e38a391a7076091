//! The data of a process that an apply renames. A process counts as renamed if it is gone, and a new one has its image.

use super::{DataChange, DataEvent, DataRefusal, Obstacle};
use crate::{event::Event, state::State};
use holdfast_types::{
    EnvId, Name, Timestamp,
    layer::DataPath,
    manifest::{Manifest, Process},
};

/// The events that let adopted volumes follow their processes from one manifest to the next.
///
/// # Errors
/// A renamed process would start without its data.
pub(super) fn follow(
    state: &State,
    env: EnvId,
    old: &Manifest,
    new: &Manifest,
    now: Timestamp,
) -> Result<Vec<Event>, DataRefusal> {
    let mut events = Vec::new();
    for (name, process) in only_in(old, new) {
        let successors: Vec<_> =
            only_in(new, old).filter(|(_, other)| other.image == process.image).collect();
        let Some(&(new_name, successor)) = successors.first() else { continue };
        let still_needed = |data: &DataPath| data.without(successor.disposable.iter().map(String::as_str));

        let holders = state.data_holders(env, old, name, now);
        let running = holders.iter().filter(|holder| holder.is_present);
        let found: Vec<DataPath> = running.flat_map(|holder| &holder.data).filter_map(still_needed).collect();
        if !found.is_empty() {
            return Err(DataRefusal::cannot_adopt(name, &found, Obstacle::Renamed));
        }

        let volumes = state.envs[&env].data.adopted.iter().filter(|adopted| adopted.declared_by.is_none());
        let left = volumes.filter(|adopted| adopted.is_of(name) && adopted.process_in(new).is_none());
        let adopted: Vec<DataPath> = left.filter_map(|adopted| still_needed(&adopted.data)).collect();
        if adopted.is_empty() {
            continue;
        }

        let predecessors = only_in(old, new).filter(|(_, other)| other.image == process.image);
        if successors.len() > 1 || predecessors.count() > 1 {
            return Err(DataRefusal::cannot_adopt(name, &adopted, Obstacle::SeveralSuccessors));
        }
        let change = DataChange::ProcessRenamed { from: name.clone(), to: new_name.clone() };
        events.push(Event::Data(DataEvent { env, change }));
    }
    Ok(events)
}

/// The processes that one manifest has and the other lacks, without databases.
fn only_in<'a>(one: &'a Manifest, other: &Manifest) -> impl Iterator<Item = (&'a Name, &'a Process)> {
    one.processes
        .iter()
        .filter(|(name, process)| process.database.is_none() && !other.processes.contains_key(*name))
}
