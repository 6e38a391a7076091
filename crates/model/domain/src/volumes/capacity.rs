//! Room for volumes: what leases say, less what the log has promised since.

use super::VolumeRefusal;
use crate::{
    decide::{Rejection, missing},
    observed::Observed,
    short_list::distinct_obstacles,
    state::{Node, State},
};
use holdfast_types::{
    ByteSize, EnvId, NodeId, VolumeId,
    plan::{NodeRole, Reason},
    standby::PairStatus,
    volume::{DesiredVolume, NodeVolumes, Usage},
};
use std::{collections::BTreeMap, sync::Arc};

/// The room that is left on a node: what its lease says, less the volumes and the growth that it does not count yet.
pub fn room(state: &State, node: NodeId, seen: &NodeVolumes) -> ByteSize {
    let wanted = state.volumes.on_node(node).filter(|(_, volume)| volume.planned() == DesiredVolume::Active);
    let promised = wanted.map(|(id, volume)| match (seen.usage.contains_key(&id), volume.ready) {
        (true, Some(_)) => volume.size.bytes().saturating_sub(volume.report.size.bytes()),
        (true, None) => 0,
        (false, Some(_)) if volume.report.condition != holdfast_types::volume::Condition::Ready => 0,
        (false, _) => volume.size.bytes(),
    });
    ByteSize::from_bytes(promised.fold(seen.room.bytes(), u64::saturating_sub))
}

/// What the leases of agents said of their disks when a command was made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rooms(BTreeMap<NodeId, DiskReport>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct DiskReport {
    volumes: Option<Arc<NodeVolumes>>,
    has_disk_pressure: bool,
}

impl Rooms {
    /// Computes the room of each node from the newest leases.
    pub fn of(observed: &Observed) -> Self {
        let mut disks = BTreeMap::new();
        for (id, reports) in &observed.nodes {
            let Some(agent) = &reports.agent else { continue };
            let has_disk_pressure = agent.pressure == Some(Reason::DiskFull);
            disks.insert(*id, DiskReport { volumes: agent.volumes.clone(), has_disk_pressure });
        }
        Self(disks)
    }

    /// How full a volume on this node is.
    pub(super) fn usage(&self, node: NodeId, volume: VolumeId) -> Option<&Usage> {
        self.0.get(&node)?.volumes.as_ref()?.usage.get(&volume)
    }

    /// What the agent of a node sees of a database that has a role in a pair.
    pub(super) fn pair_status(&self, node: NodeId, volume: VolumeId) -> Option<PairStatus> {
        self.0.get(&node)?.volumes.as_ref()?.pairs.get(&volume).copied()
    }

    /// The room on a node, whether it takes new volumes or not.
    fn left(&self, state: &State, id: NodeId, node: &Node) -> Result<ByteSize, VolumeRefusal> {
        let why = match self.0.get(&id).map(|seen| seen.volumes.as_deref()) {
            _ if node.health != crate::NodeHealth::Reachable => "it is offline",
            Some(Some(NodeVolumes { unsupported: Some(why), .. })) => why,
            Some(Some(seen)) => return Ok(room(state, id, seen)),
            Some(None) => "its agent has not reported its room for volumes yet; try again",
            None => "its agent has not renewed its lease with this server yet; try again",
        };
        Err(VolumeRefusal::Node { node: node.name.clone(), why: why.to_owned() })
    }

    /// Rejects a node on which a volume cannot grow by `wanted`. Gives the node's room.
    ///
    /// # Errors
    /// The node is unknown, offline, without support for volumes, or too full.
    pub fn fits(&self, state: &State, id: NodeId, wanted: ByteSize) -> Result<ByteSize, Rejection> {
        let node = state.nodes.get(&id).ok_or_else(|| missing(format!("node {id}")))?;
        let room = self.left(state, id, node)?;
        if room >= wanted {
            return Ok(room);
        }

        let node = node.name.clone();
        let kept = state.volumes.on_node(id).filter(|(_, volume)| volume.is_kept());
        let kept = ByteSize::from_bytes(kept.map(|(_, volume)| volume.size.bytes()).sum());
        if kept.bytes() > 0 {
            return Err(VolumeRefusal::RoomIsKept { node, room, wanted, kept }.into());
        }
        Err(VolumeRefusal::NoRoom { node, room, wanted }.into())
    }

    /// Rejects a node that takes no new volume of this size. Gives the node's room.
    ///
    /// # Errors
    /// As [`Self::fits`]; or the node is not active, or under disk pressure.
    pub fn takes(&self, state: &State, id: NodeId, wanted: ByteSize) -> Result<ByteSize, Rejection> {
        let node = state.nodes.get(&id).ok_or_else(|| missing(format!("node {id}")))?;
        let why = if !node.roles.contains(&NodeRole::Agent) {
            "it has no agent".to_owned()
        } else if node.state != crate::state::NodeState::Active {
            format!("it is {:?}", node.state).to_lowercase()
        } else if self.0.get(&id).is_some_and(|seen| seen.has_disk_pressure) {
            "its disk is nearly full".to_owned()
        } else {
            return self.fits(state, id, wanted);
        };
        Err(VolumeRefusal::Node { node: node.name.clone(), why }.into())
    }

    /// A refusal of [`Self::takes`] as a sentence without its subject. It has neither the node's name nor its room.
    pub(crate) fn obstacle(refusal: &Rejection) -> String {
        match refusal {
            Rejection::Volume(VolumeRefusal::NoRoom { wanted, .. }) => {
                format!(
                    "has less than {wanted} of room for volumes (delete snapshots or volumes, or free its disk)"
                )
            }
            Rejection::Volume(VolumeRefusal::RoomIsKept { wanted, .. }) => format!(
                "has less than {wanted} of room for volumes, and keeps deleted ones (holdfast undelete lists yours, and \
                 holdfast undelete NAME --purge frees their room)"
            ),
            Rejection::Volume(VolumeRefusal::Node { why, .. }) => format!("cannot take volumes: {why}"),
            _ => "cannot take volumes".to_owned(),
        }
    }

    /// The node for a new volume that no instance waits for. Volumes of one replica stay together, since one process
    /// may mount them all; other replicas are avoided; then the most room wins.
    pub(super) fn choose(
        &self,
        state: &State,
        env: EnvId,
        replica: u32,
        wanted: ByteSize,
    ) -> Result<NodeId, Rejection> {
        let mut fitting = Vec::new();
        let mut refusals = Vec::new();
        for (id, _) in state.nodes.iter().filter(|(_, node)| node.roles.contains(&NodeRole::Agent)) {
            match self.takes(state, *id, wanted) {
                Ok(room) => {
                    let replicas_on_node: Vec<u32> = state
                        .volumes
                        .of_env(env)
                        .filter(|(_, volume)| volume.is_current() && volume.node == *id)
                        .map(|(_, volume)| volume.replica)
                        .collect();
                    let has_same_replica = replicas_on_node.contains(&replica);
                    let has_no_other_replica = replicas_on_node.iter().all(|other| *other == replica);
                    fitting.push((has_same_replica, has_no_other_replica, room, *id));
                }
                Err(refusal) => refusals.push(Self::obstacle(&refusal)),
            }
        }
        if let Some((.., best)) = fitting.into_iter().max() {
            return Ok(best);
        }

        let refusals = distinct_obstacles(refusals);
        let why = if refusals.is_empty() { "no node has an agent".to_owned() } else { refusals.join(". ") };
        Err(VolumeRefusal::NoNode { wanted, why }.into())
    }
}
