//! Runs that borrow the volumes which a process has to itself, such as a migration of its SQLite file.
//!
//! ```text
//!   the run is placed and prepared ─▶ the process stops ─▶ snapshot ─▶ the run ─▶ its host reports the end ─▶ the process
//! ```
//! The first half is an ordinary [hand-over](crate::instances::volume_handover). There is no hand-over back: the process gets no
//! instance while the run may be running, so nothing but its timeout or a user interrupts the run.

use super::{Cause, NewRun, RunRefusal};
use crate::{
    decide::{Context, Rejection, conflict},
    event::Event,
    instances::{
        decide::Placement,
        shared_volumes::Sharer,
        volume_handover::{self, Predecessors, ReplicaSlot},
    },
    microvms,
    sleep::MemorySource,
    state::State,
    volumes::VolumeEvent,
};
use holdfast_types::{ByteSize, Name, NodeId, manifest::Manifest, run::RunVolumes};

/// The volumes that a run borrows from a process.
#[derive(Clone, Copy)]
pub(crate) struct Loan<'a> {
    /// The only replica of the process.
    pub(crate) lender: ReplicaSlot<'a>,
    /// The task or the process whose workload the run has.
    name: &'a Name,
    cause: Cause,
}

impl<'a> Loan<'a> {
    /// What a run borrows in a release with this manifest; none if it gets no volumes from a process.
    pub(crate) fn of(run: &'a NewRun, manifest: &'a Manifest) -> Option<Self> {
        if run.volumes == Some(RunVolumes::Without) {
            return None;
        }
        let process = manifest.volume_holder(&run.name)?;
        let lender = ReplicaSlot { env: run.env, manifest, process, replica: 0 };
        Some(Self { lender, name: &run.name, cause: run.cause })
    }

    /// Rejects a process with several replicas: the run would change the data of only one.
    pub(crate) fn check_replicas(self, state: &State) -> Result<(), RunRefusal> {
        let ReplicaSlot { env, process, .. } = self.lender;
        let replicas =
            state.envs.get(&env).and_then(|env| state.scale_of(env).get(process).copied()).unwrap_or(0);
        if replicas > 1 {
            return Err(RunRefusal::SeveralReplicas { process: process.clone(), replicas });
        }
        Ok(())
    }

    /// Returns the instances that must stop before the run can borrow their volumes on `node`.
    ///
    /// Fails if the run cannot get the volumes on that node now.
    pub(crate) fn predecessors(self, state: &State, node: NodeId) -> Result<Predecessors, Rejection> {
        let ReplicaSlot { env, manifest, process, .. } = self.lender;

        // During a deploy, only the deploy's own tasks may borrow volumes. Other runs would use the old release on data
        // that may already have been migrated.
        let is_deploying = state.envs.get(&env).is_some_and(|env| env.rolling.is_some());
        if is_deploying && self.cause != Cause::Deploy {
            return Err(conflict(format!("process {process}"), "being deployed", "lend its volumes yet"));
        }

        self.check_replicas(state)?;
        self.lender.check_mounts(state)?;
        for (_, volume) in self.lender.volumes(state) {
            microvms::check_mount(state, manifest, self.name, volume)?;
        }

        let affinity = self.lender.affinity(state)?;
        volume_handover::check_node(state, self.lender.rules(), &affinity, node)?;
        if let Some(shared_node) = self.sharer().node(state)?
            && shared_node != node
        {
            let situation = format!("not on the node of the volumes of {process}");
            return Err(conflict(
                format!("a shared volume of {}", self.name),
                situation,
                "be mounted with them",
            ));
        }

        let mut blockers = self.lender.blockers(state)?;
        blockers.extend(self.sharer().blockers(state)?);
        // Older instances that have no volumes are not in the way, and keep serving, unless their layers fill one.
        blockers.retain(|id| state.has_volumes(*id) || state.fills_volume_of(*id, env, process));
        blockers.sort();
        blockers.dedup();

        // The run can reuse the memory of an instance that stops for it, if both draw on the same memory pool.
        let source = MemorySource::of_run(manifest);
        let candidate = self.lender.predecessors(state, &blockers, node).memory_of;
        let memory_donor =
            candidate.filter(|id| blockers.contains(id) && source.is_shared_with(&state.instances[id]));
        let reused_bytes = memory_donor.map_or(0, |id| state.instances[&id].memory.bytes());

        let required = state.required_microvm(env);
        let run_bytes =
            manifest.workload(self.name).map_or(0, |workload| workload.host_memory(required).bytes());
        let increase = ByteSize::from_bytes(run_bytes.saturating_sub(reused_bytes));
        let wanted = state.memory_cost(node, env, increase, source);
        let free = state.nodes[&node].free();
        if free < wanted {
            return Err(Rejection::NoMemory { node: state.node_name(node), free, wanted });
        }
        Ok(Predecessors { awaited: blockers, memory_of: memory_donor })
    }

    /// The events that place the run with its volumes. In a first deploy they create the volumes.
    pub(crate) fn place(
        self,
        state: &State,
        placement: Placement<'_>,
        context: &Context,
    ) -> Result<Vec<Event>, Rejection> {
        let Placement { instance, env, process, release, deploy, node } = placement;
        let predecessors = self.predecessors(state, node)?;

        let mut attached = volume_handover::attach_own_volumes(state, self.lender, instance, node, context)?;
        let last_own_volume = volume_handover::last_attached_volume(&attached);
        for (volume, _) in self.sharer().volumes(state) {
            attached.push(VolumeEvent::Attached { volume, instance });
        }
        if !predecessors.awaited.is_empty()
            && let Some(volume) = last_own_volume
        {
            attached.push(VolumeEvent::Queued { volume, instance, predecessors });
        }

        let mut events: Vec<Event> = attached.into_iter().map(Event::Volume).collect();
        let process = process.clone();
        let address = state.nodes[&node].address_of(instance);
        events.push(Event::InstanceAllocated { instance, env, process, release, deploy, node, address });
        Ok(events)
    }

    /// The run as a user of shared volumes.
    fn sharer(self) -> Sharer<'a> {
        Sharer { env: self.lender.env, manifest: self.lender.manifest, name: self.name }
    }
}
