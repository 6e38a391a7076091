//! Environments that sleep on a simulated host. The production pool decides which are awake.

use super::{Machine, Stage, random_time_within};
use holdfast_os::{
    SimRandom,
    sleep_pool::{Activity, SleepPool},
};
use holdfast_types::{EnvId, InstanceId, Timestamp, plan::NodePlan};
use std::collections::{BTreeMap, BTreeSet};

/// What an agent knows of its sleepers.
#[derive(Debug, Default)]
pub(crate) struct Sleepers {
    /// Lost with the power.
    pub pool: SleepPool,
    /// Until when edges hold each environment.
    held_until: BTreeMap<EnvId, Timestamp>,
    /// The instances whose last report is *ready*.
    pub ready: BTreeSet<InstanceId>,
    /// A deliberate bug: instances start before sleepers have left their memory.
    pub ignores_smaller_pool: bool,
}

impl Sleepers {
    /// Whether there is memory for an instance of the plan.
    pub fn has_room_for(&self, plan: &NodePlan, id: InstanceId) -> bool {
        if !is_in_pool(plan, id) {
            return self.ignores_smaller_pool || self.pool.fits(&plan.sleep);
        }
        self.admits(plan, id) && self.pool.may_grow(&plan.sleep, plan.instances[&id].spec.env_id, id)
    }

    fn admits(&self, plan: &NodePlan, id: InstanceId) -> bool {
        self.pool.grant(plan.instances[&id].spec.env_id).is_some_and(|grant| grant.admitted.contains(&id))
    }

    /// Whether the start of an instance is not reported.
    pub fn wakes_quietly(&self, plan: &NodePlan, id: InstanceId) -> bool {
        self.ready.contains(&id) && is_in_pool(plan, id)
    }
}

fn is_in_pool(plan: &NodePlan, id: InstanceId) -> bool {
    plan.sleep.envs.values().any(|env| env.instances.contains_key(&id))
}

impl Machine {
    /// Lets requests arrive. Any environment may get one, because an edge may have any old plan.
    pub(crate) fn receive_requests(&mut self, now: Timestamp, random: &SimRandom) {
        let Some(plan) = &self.plan else { return };
        for env in plan.sleep.envs.keys() {
            if random.percent(8) {
                self.sleepers.held_until.insert(*env, random_time_within(now, 6, random));
            }
        }
    }

    /// Lets the pool decide, and stops the instances that it no longer admits.
    pub(super) fn follow_pool(&mut self, now: Timestamp, random: &SimRandom) {
        let Some(plan) = &self.plan else { return };
        self.processes
            .retain(|_, process| !matches!(process.stage, Stage::FallingAsleep { until } if now >= until));

        let Sleepers { pool, held_until, ready, .. } = &mut self.sleepers;
        let activity = |env: EnvId| {
            let instances = &plan.sleep.envs[&env].instances;
            Activity {
                is_held: held_until.get(&env).is_some_and(|until| now < *until),
                has_new_instance: instances
                    .keys()
                    .any(|id| !ready.contains(id) && !self.collected.contains(id)),
                has_processes: instances.keys().any(|id| self.processes.contains_key(id)),
                ..Activity::default()
            }
        };
        pool.step(&plan.sleep, activity, now);

        for (id, process) in &mut self.processes {
            let is_replica = matches!(process.stage, Stage::Booting { .. } | Stage::Ready);
            if is_replica && is_in_pool(plan, *id) && !self.sleepers.admits(plan, *id) {
                process.stage = Stage::FallingAsleep { until: random_time_within(now, 3, random) };
            }
        }
    }
}
