//! Connects the environments that [sleep](crate::sleep) to the plan, the lease and the metrics.

use super::AgentState;
use crate::{metrics::SleepGauges, sleep::listener};
use holdfast_types::{
    ByteSize, DurationMs, InstanceId, InstanceNote, limits, microvm,
    plan::{InstanceSpec, NodePlan},
};
use std::{collections::BTreeMap, sync::Arc};

/// However often environments wake, that renews the lease at most once in this time.
const SLEEP_REPORT_INTERVAL: DurationMs = DurationMs::from_ms(500);

impl AgentState {
    /// Gives the pool a plan. `listed` has the instances that the runtime has found, and whether each runs.
    pub(super) fn follow_sleep_plan(&self, plan: &Arc<NodePlan>, listed: &BTreeMap<InstanceId, bool>) {
        let shared = &self.shared;
        for (id, planned) in plan.instances.iter().filter(|(id, _)| listed.get(id) == Some(&true)) {
            let spec = &planned.spec;
            // The last agent may not have applied the cap of the plan yet.
            let memory = match spec.microvm {
                Some(_) => microvm::with_overhead(spec.memory, spec.microvm),
                None => {
                    let limit =
                        shared.runtime.memory_limit(*id).unwrap_or(spec.memory).min(limits::MEMORY_MAX);
                    shared.caps.adopt(*id, limit);
                    limit
                }
            };
            shared.sleepers.adopt(plan, *id, memory, shared.journal.last(*id));
        }
        shared.sleepers.follow(plan, |id| shared.journal.last(id));
    }

    /// Answers edges, as soon as the pool knows what runs.
    pub(super) async fn answer_edge_holds(self: Arc<Self>) {
        self.is_reconciled.subscribe().wait_for(|done| *done).await.expect("the sender lives in self");
        listener::run(Arc::clone(&self.shared.sleepers), self.plan.subscribe()).await;
    }

    /// Renews the lease when an environment has woken or fallen asleep.
    pub(super) async fn report_sleep(self: Arc<Self>) {
        loop {
            self.shared.sleepers.changed.notified().await;
            self.renew_lease.notify_one();
            tokio::time::sleep(SLEEP_REPORT_INTERVAL.into()).await;
        }
    }

    /// The note for an instance that waits because the pool is full.
    pub(super) fn pool_note(&self, id: InstanceId, spec: &InstanceSpec) -> Option<InstanceNote> {
        let text = "it waits for memory, until another of your org's apps with sleep_after is idle";
        self.shared.sleepers.lacks_room(spec.env_id, id).then(|| InstanceNote::info(text))
    }

    pub(super) fn sleep_gauges(&self) -> SleepGauges {
        let mut gauges = SleepGauges { counts: self.shared.sleepers.counts(), ..SleepGauges::default() };
        let Some(plan) = self.plan.borrow().clone() else { return gauges };
        let asleep = self.shared.sleepers.asleep();
        gauges.pool = ByteSize::from_bytes(plan.sleep.parts.values().map(|part| part.bytes()).sum());
        for spec in plan
            .instances
            .values()
            .map(|instance| &instance.spec)
            .filter(|spec| plan.sleep.envs.contains_key(&spec.env_id))
        {
            gauges.is_asleep.insert(
                [&spec.org, &spec.app, &spec.env].map(Clone::clone),
                asleep.contains_key(&spec.env_id),
            );
        }
        gauges
    }
}
