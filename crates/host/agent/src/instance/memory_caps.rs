//! Which containers have the memory cap of the plan. The control plane gives the rest of a lowered cap to others.
//!
//! Invariant: a cap counts as applied only if the container has that limit, or has no control group and will be created
//! with that limit. Nothing is stored, so a new agent applies every cap again before it acknowledges any.

use crate::sleep::Sleepers;
use holdfast_types::{
    ByteSize, InstanceId,
    plan::{InstanceSpec, NodePlan},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};
use tokio::sync::watch;

type Plans = watch::Sender<Option<Arc<NodePlan>>>;
type Sizes = BTreeMap<InstanceId, ByteSize>;

/// The caps of this host's containers.
#[derive(Debug, Default)]
pub(crate) struct MemoryCaps(Mutex<Caps>);

#[derive(Debug, Default)]
struct Caps {
    planned: Sizes,
    /// Those of the planned caps that are applied.
    applied: Sizes,
    /// The containers that are being created.
    creating: BTreeSet<InstanceId>,
}

/// While this lives, the runtime may still write the limit with which a container is created.
pub(super) struct Creation<'a> {
    caps: &'a MemoryCaps,
    id: InstanceId,
}

impl MemoryCaps {
    /// Notes the limit of a container that an earlier agent has started. It keeps that until there is room for a higher one.
    pub(crate) fn adopt(&self, id: InstanceId, limit: ByteSize) {
        self.0.lock().planned.entry(id).or_insert(limit);
    }

    /// Gives a container that is about to be created its present cap. Its supervisor may still have an earlier one.
    pub(super) fn begin_creation(&self, id: InstanceId, spec: &mut Arc<InstanceSpec>) -> Creation<'_> {
        let mut caps = self.0.lock();
        if let Some(cap) = caps.planned.get(&id).filter(|cap| **cap != spec.memory) {
            Arc::make_mut(spec).memory = *cap;
        }
        caps.creating.insert(id);
        Creation { caps: self, id }
    }

    /// Calls `set_limit` for each memory cap of the newest plan that is not applied yet. A cap is raised only when
    /// `sleepers` confirms that the memory is free. Only one call may run at a time.
    pub(crate) fn apply(
        &self,
        plans: &Plans,
        sleepers: &Sleepers,
        set_limit: impl Fn(InstanceId, ByteSize) -> io::Result<()>,
    ) {
        let mut caps = self.0.lock();
        // The plan is read under the lock, so that an older plan cannot raise a limit that was just acknowledged.
        let Some(plan) = plans.borrow().clone() else { return };

        // An instance keeps its previous cap until there is memory for a higher one.
        let mut allowed = Sizes::new();
        for (id, cap) in caps_of(&plan) {
            let previous = caps.planned.get(&id).copied();
            let needs_no_more = previous.is_some_and(|previous| cap <= previous);
            if needs_no_more || sleepers.may_grow(&plan, id) {
                allowed.insert(id, cap);
            } else if let Some(previous) = previous {
                allowed.insert(id, previous);
            }
        }
        caps.planned.clone_from(&allowed);

        // A cap that has changed no longer counts as applied.
        caps.applied.retain(|id, cap| allowed.get(id) == Some(cap));

        // Skip containers that are being created, because the runtime may still overwrite their limit.
        let mut due = allowed;
        due.retain(|id, _| !caps.applied.contains_key(id) && !caps.creating.contains(id));
        drop(caps);

        for (id, cap) in due {
            match set_limit(id, cap) {
                Ok(()) => {
                    self.0.lock().applied.insert(id, cap);
                }
                Err(error) => {
                    tracing::debug!(instance = %id, %cap, %error, "cannot apply its memory cap yet")
                }
            }
        }
    }

    /// The containers that may have another limit than the newest plan says.
    pub(crate) fn unapplied(&self, plans: &Plans) -> Vec<InstanceId> {
        let caps = self.0.lock();
        let Some(plan) = plans.borrow().clone() else { return Vec::new() };
        caps_of(&plan).filter(|(id, cap)| caps.applied.get(id) != Some(cap)).map(|(id, _)| id).collect()
    }
}

impl Drop for Creation<'_> {
    fn drop(&mut self) {
        self.caps.0.lock().creating.remove(&self.id);
    }
}

/// The cap of a microVM never changes.
fn caps_of(plan: &NodePlan) -> impl Iterator<Item = (InstanceId, ByteSize)> {
    let containers = plan.instances.iter().filter(|(_, planned)| planned.spec.microvm.is_none());
    containers.map(|(id, planned)| (*id, planned.spec.memory))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn cap_is_acknowledged_only_when_no_higher_limit_can_apply() {
        let id = InstanceId::from_u128(1);
        let lower = ByteSize::from_mib(8);
        let mut plan = fixtures::plan(1, &[1]);
        plan.instances.values_mut().for_each(|planned| planned.spec.memory = lower);
        let plans = Plans::new(Some(Arc::new(plan)));
        let caps = MemoryCaps::default();
        let mut spec = Arc::new(fixtures::spec(1));

        let creation = caps.begin_creation(id, &mut spec);
        caps.apply(&plans, &Sleepers::default(), |_, _| Ok(()));
        assert_eq!(caps.unapplied(&plans), [id], "it is being created with the old cap");
        drop(creation);
        caps.apply(&plans, &Sleepers::default(), |_, _| Err(io::ErrorKind::ResourceBusy.into()));
        assert_eq!(caps.unapplied(&plans), [id]);
        caps.apply(&plans, &Sleepers::default(), |_, _| Ok(()));
        assert!(caps.unapplied(&plans).is_empty());

        drop(caps.begin_creation(id, &mut spec));
        assert_eq!(spec.memory, lower, "a late supervisor starts it with the new cap");
    }
}
