//! The order of processes in a deploy (`depends_on`).
//!
//! A process that is held back gets no instance of the new release, and keeps its old ones. Only `recreate` stops those
//! all the same, because nothing starts before they have stopped. Nothing is held back outside of a deploy, and agents
//! know no order.

use super::environment_inventory::{Group, Inventory, Mode};
use crate::state::InstanceState;
use holdfast_types::{DeployId, Name, Timestamp, limits::STARTED_DEPENDENCY_WAIT, wait::ProcessWait};

impl Inventory<'_> {
    /// Notes in each group what it waits for.
    pub(super) fn hold_back(&mut self) {
        let waits: Vec<_> = self.groups.keys().map(|name| self.held_back(name)).collect();
        for (group, wait) in self.groups.values_mut().zip(waits) {
            group.awaits_task = matches!(wait, Some(ProcessWait::Task { .. } | ProcessWait::RecoveryPoint));
            group.held_back = wait;
        }
    }

    /// What a process waits for before the deploy gives it new instances; none if it does not wait.
    pub(super) fn held_back(&self, name: &Name) -> Option<ProcessWait> {
        let Mode::Rolling(deploy, _) = self.mode else { return None };
        if self.is_cut_over() {
            return None;
        }
        let wait = match self.awaited_task(name) {
            _ if self.awaits_point() => ProcessWait::RecoveryPoint,
            Some(task) => ProcessWait::Task { task: task.clone() },
            None => ProcessWait::Dependency { on: self.pending_dependency(name)?.clone() },
        };
        if self.is_unchanged(name, deploy) { None } else { Some(wait) }
    }

    /// The first process or task that another depends on, and that is not deployed and ready, or has not succeeded.
    pub(super) fn pending_dependency(&self, name: &Name) -> Option<&Name> {
        let manifest = &self.release?.manifest;
        manifest.dependencies(name).into_iter().find(|dependency| {
            let is_task = self.process(dependency).is_none();
            if is_task {
                return self.migrations().iter().any(|(task, _)| task == dependency);
            }
            let Some(group) = self.groups.get(*dependency) else { return false };
            let start_is_enough = group.has_started(self.now) && !manifest.needs_ready(name, dependency);
            !group.is_deployed() && !start_is_enough
        })
    }

    /// The times at which the wait for a dependency in `needs_only_started` ends.
    pub(super) fn dependency_wakes(&self) -> Vec<Timestamp> {
        let workloads = self.release.into_iter().flat_map(|release| release.manifest.workloads());
        let names = workloads.flat_map(|(_, workload)| &workload.needs_only_started);
        let replicas = names.filter_map(|name| self.groups.get(name)).flat_map(|group| &group.staying);
        replicas.map(|replica| replica.instance.since.plus(STARTED_DEPENDENCY_WAIT)).collect()
    }

    /// Whether a deploy leaves the instances of a process as they are. More of them are then no part of the deploy.
    fn is_unchanged(&self, name: &Name, deploy: DeployId) -> bool {
        let own = self.state.replicas_of(self.env_id).map(|(_, instance)| instance);
        let mut earlier = own
            .filter(|instance| instance.process == *name && instance.is_live() && instance.deploy != deploy)
            .peekable();
        earlier.peek().is_some() && earlier.all(|instance| self.state.is_as_of(instance, deploy))
    }
}

impl Group<'_> {
    /// Whether all wanted instances of the target have run for [`STARTED_DEPENDENCY_WAIT`] or are ready, and one of them
    /// is not ready.
    fn has_started(&self, now: Timestamp) -> bool {
        let booting = self.staying.iter().filter(|replica| replica.instance.state == InstanceState::Booting);
        let overdue = booting
            .filter(|replica| now >= replica.instance.since.plus(STARTED_DEPENDENCY_WAIT))
            .count() as u32;
        let ready = self.staying.iter().filter(|replica| replica.is_ready()).count() as u32;
        overdue > 0 && overdue + ready >= self.desired
    }

    /// Whether all wanted instances are of the target and ready, and no old one serves that could have gone by now.
    fn is_deployed(&self) -> bool {
        let wanted =
            self.staying.iter().filter(|replica| replica.index.is_none_or(|index| index < self.desired));
        let ready = wanted.filter(|replica| replica.is_ready()).count() as u32;
        self.desired == 0 || (ready >= self.desired && (self.old.is_empty() || self.keeps_old_until_cutover))
    }
}
