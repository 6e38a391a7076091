//! The node of a replica with volumes, and whether a manifest's volumes can work at all.
//!
//! Volumes that exist decide the node. New ones go to the best node of [`super::placement`] that has memory for the
//! instance and room for all of them.

use super::{
    ALERT_LISTED_NODES_MAX, Observed,
    environment_inventory::Survey,
    fresh,
    placement::{Ask, Fleet, Unplaced},
};
use crate::{
    instances::handover::{Home, Seat, check_node},
    rejection::Rejection,
    state::State,
    volumes::{Rooms, VolumeRefusal, decide::may_create},
};
use holdfast_types::{
    ByteSize, EnvId, InstanceId, Name, NodeId, OrgId, limits, manifest::Manifest, plan::NodeRole,
    volume::Condition,
};
use std::{collections::BTreeMap, sync::Arc};

/// The room for volumes on each node. Placing takes from it.
pub(super) struct Sites {
    rooms: Rooms,
    /// Bytes that were promised since the state was read.
    promised: BTreeMap<NodeId, u64>,
}

impl Sites {
    pub(super) fn new(observed: &Observed) -> Self {
        Self { rooms: Rooms::of(observed), promised: BTreeMap::new() }
    }

    /// Chooses the node of a replica, or says why there is none. `chosen` has the replicas that were just placed.
    pub(super) fn take(
        &mut self,
        survey: &Survey<'_>,
        fleet: &mut Fleet,
        seat: Seat<'_>,
        chosen: &[(u32, NodeId)],
    ) -> Result<NodeId, String> {
        let (state, text) = (survey.state, |rejection: Rejection| rejection.to_string());
        let home = seat.home(state).map_err(text)?;
        let volumes = seat.volumes(state);
        if let Some((_, it)) = volumes
            .iter()
            .find(|(_, it)| matches!(it.report.condition, Condition::Damaged(_) | Condition::Deleted))
        {
            return Err(format!("volume {} is damaged", it.short_name()));
        }
        if home.missing.bytes() > 0 {
            may_create(state, seat.env, limits::VOLUME_MIN).map_err(text)?;
        }
        if let Some(node) = home.node {
            let bound =
                |why| format!("it runs only on the node of volume {}: {why}", volumes[0].1.short_name());
            check_node(state, seat, &home, node).map_err(text).map_err(bound)?;
            let rivals = seat.rivals(state).map_err(text)?;
            check_agent(survey, node, &rivals).map_err(bound)?;
            return self.take_on(state, fleet, (seat, &home, &rivals), node).map_err(bound);
        }
        let rivals = seat.rivals(state).map_err(text)?;
        let mut kept: BTreeMap<u32, NodeId> = chosen.iter().copied().collect();
        let declared = |name: &Name| seat.manifest.volumes_of(seat.process).any(|it| it.name == *name);
        let siblings = state.volumes.of_env(seat.env).filter(|(_, it)| it.is_current() && declared(&it.name));
        kept.extend(siblings.map(|(_, it)| (it.replica, it.node)));
        let ask = Ask::new(seat.env, seat.process, &seat.manifest.processes[seat.process], 1);
        // What it needs of memory depends on the node, where it may take over from a predecessor.
        let ask = Ask { kept: kept.into_values().collect(), memory: ByteSize::default(), ..ask };
        let mut reasons = Vec::new();
        for (node, excluded) in fleet.verdicts(state, &ask) {
            let excluded = excluded.map(|why| Err(format!("{} {why}", state.node_name(node))));
            match excluded.unwrap_or_else(|| self.take_on(state, fleet, (seat, &home, &rivals), node)) {
                Ok(node) => return Ok(node),
                Err(why) => reasons.push(why),
            }
        }
        Err(Unplaced::of(reasons).to_string())
    }

    /// Takes the memory and the room that a replica needs on a node.
    fn take_on(
        &mut self,
        state: &State,
        fleet: &mut Fleet,
        (seat, home, rivals): (Seat<'_>, &Home, &[InstanceId]),
        node: NodeId,
    ) -> Result<NodeId, String> {
        let (slot, found) = (fleet.find(node), &state.nodes[&node]);
        let memory = seat.charge(state, &seat.predecessors(state, rivals, node));
        let free = slot.map_or(found.free(), |slot| ByteSize::from_bytes(fleet.slots[slot].free));
        if free < memory {
            return Err(format!("{} has {free} of memory left and {memory} is required", found.name));
        }
        self.reserve(state, node, home.missing).map_err(|rejection| rejection.to_string())?;
        if let Some(slot) = slot {
            let ask = Ask::new(seat.env, seat.process, &seat.manifest.processes[seat.process], 1);
            fleet.slots[slot].take(&Ask { memory, ..ask });
        }
        Ok(node)
    }

    /// Takes room for new volumes. Without any, it only rejects an agent that cannot mount volumes.
    fn reserve(&mut self, state: &State, node: NodeId, size: ByteSize) -> Result<(), Rejection> {
        if size.bytes() == 0 {
            return self.rooms.fits(state, node, size).map(drop);
        }
        let promised = self.promised.entry(node).or_default();
        self.rooms.takes(state, node, ByteSize::from_bytes(*promised + size.bytes()))?;
        *promised += size.bytes();
        Ok(())
    }
}

/// Rejects a silent agent, and one under pressure unless the replica is down: it can run nowhere else.
fn check_agent(survey: &Survey<'_>, node: NodeId, rivals: &[InstanceId]) -> Result<(), String> {
    let (agent, name) = (survey.observed.agent(node), survey.state.node_name(node));
    match agent.and_then(|seen| seen.pressure) {
        _ if !fresh(agent, survey.now) => Err(format!("{name} has not reported yet")),
        Some(pressure) if rivals.iter().any(|id| survey.state.instances[id].is_live()) => {
            Err(format!("{name} is short of resources ({pressure})"))
        }
        _ => Ok(()),
    }
}

/// Rejects a manifest whose volumes cannot work by what the leases say. What is declared already is not checked again,
/// and a node that has not been heard of may have room.
///
/// # Errors
/// A size is below what is used, a node has no room, or the volumes of a replica are on different nodes.
pub fn check_volumes(
    state: &State,
    observed: &Observed,
    (org, env): (OrgId, &Name),
    manifest: &Manifest,
) -> Result<(), Rejection> {
    let app = state.app_names.get(&(org, manifest.app.clone()));
    let env = app.and_then(|app| state.env_names.get(&(*app, env.clone()))).copied();
    // An environment that does not exist yet has no volumes.
    let env = env.unwrap_or(EnvId::from_u128(0));
    let counts = state.replicas(state.envs.get(&env).map(Arc::as_ref), manifest);
    let mut sites = Sites::new(observed);
    for (process, count) in counts.iter().filter(|(name, _)| manifest.volumes_of(name).next().is_some()) {
        for replica in 0..*count {
            let seat = Seat { env, manifest, process, replica };
            sites.check_sizes(state, observed, seat)?;
            sites.check_room(state, observed, seat)?;
        }
    }
    Ok(())
}

impl Sites {
    fn check_sizes(&mut self, state: &State, observed: &Observed, seat: Seat<'_>) -> Result<(), Rejection> {
        for declared in seat.manifest.volumes_of(seat.process) {
            let is_new =
                state.declared_volume(seat.env, &declared.name).is_none_or(|it| it.size != declared.size);
            let found = state.volumes.named(seat.env, &declared.name, seat.replica).filter(|_| is_new);
            let Some((id, volume)) = found else { continue };
            let Some(seen) = observed.agent(volume.node).and_then(|agent| agent.volumes.as_ref()) else {
                continue;
            };
            let (used, wanted) = (seen.usage.get(&id).map(|usage| usage.used), declared.size);
            if used.is_some_and(|used| used > wanted) {
                return Err(VolumeRefusal::Smaller {
                    volume: volume.short_name(),
                    size: volume.size,
                    used,
                    wanted,
                }
                .into());
            }
            if wanted > volume.size {
                let promised = self.promised.entry(volume.node).or_default();
                *promised += wanted.bytes() - volume.size.bytes();
                self.rooms.fits(state, volume.node, ByteSize::from_bytes(*promised))?;
            }
        }
        Ok(())
    }

    fn check_room(&mut self, state: &State, observed: &Observed, seat: Seat<'_>) -> Result<(), Rejection> {
        let Home { node: home, missing } = seat.home(state)?;
        let rules = &seat.manifest.processes[seat.process].placement;
        let nodes = state.nodes.iter().filter(|(id, node)| match home {
            Some(home) => home == **id,
            None => node.roles.contains(&NodeRole::Agent) && rules.allows(&node.labels),
        });
        let mut refusals = Vec::new();
        for (id, _) in nodes.filter(|_| missing.bytes() > 0) {
            match self.reserve(state, *id, missing) {
                Err(refusal) if observed.agent(*id).is_some() || !state.is_reachable(*id) => {
                    refusals.push(refusal.to_string());
                }
                _ => return Ok(()),
            }
        }
        refusals.truncate(ALERT_LISTED_NODES_MAX);
        if refusals.is_empty() {
            Ok(())
        } else {
            Err(VolumeRefusal::NoNode { wanted: missing, why: refusals.join(". ") }.into())
        }
    }
}
