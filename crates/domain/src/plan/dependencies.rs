//! The order of processes in a deploy (`depends_on`).
//!
//! A process that is held back gets no new instance, and keeps its old ones. Only `recreate` stops those all the same,
//! because nothing starts before they have stopped. Nothing is held back outside of a deploy, and agents know no order.

use super::environment_inventory::{Group, Inventory, Mode};
use holdfast_types::{DeployId, Name};

impl Inventory<'_> {
    /// What a process waits for before the deploy gives it new instances; none if it does not wait.
    pub(super) fn held_back(&self, name: &Name) -> Option<String> {
        let Mode::Rolling(deploy, _) = self.mode else { return None };
        if self.is_cut_over() {
            return None;
        }
        let awaited = self.pending_dependency(name).filter(|_| !self.is_unchanged(name, deploy))?;
        Some(format!("waits until {awaited} is deployed and ready (depends_on)"))
    }

    /// The first process that a process or a task depends on, and that is not deployed and ready.
    pub(super) fn pending_dependency(&self, name: &Name) -> Option<&Name> {
        let mut dependencies = self.release?.manifest.dependencies(name).into_iter();
        dependencies.find(|other| self.groups.get(*other).is_some_and(|group| !group.is_deployed()))
    }

    /// Whether a deploy leaves the instances of a process as they are. More of them are then no part of the deploy.
    fn is_unchanged(&self, name: &Name, deploy: DeployId) -> bool {
        let own = self.state.instances_of(self.env_id).map(|(_, instance)| instance);
        let mut earlier =
            own.filter(|it| it.process == *name && it.is_live() && it.deploy != deploy).peekable();
        earlier.peek().is_some() && earlier.all(|instance| self.state.is_as_of(instance, deploy))
    }
}

impl Group<'_> {
    /// Whether all wanted instances are of the target and ready, and no old one serves that could have gone by now.
    fn is_deployed(&self) -> bool {
        let wanted = self.keep.iter().filter(|it| it.index.is_none_or(|index| index < self.desired));
        let ready = wanted.filter(|it| it.ready()).count() as u32;
        self.desired == 0 || (ready >= self.desired && (self.old.is_empty() || self.held))
    }
}
