//! A simulated host: an agent and an edge that follow their stored plans, with or without a control plane.

use super::volumes::Disk;
use holdfast_rt::SimRandom;
use holdfast_types::{
    ByteSize, DurationMs, InstanceId, Name, NodeId, Timestamp, VolumeId,
    plan::{Change, Desired, EdgePlan, InstanceSpec, NodePlan, NodeRole, Reason, Transition},
    run::Outcome,
};
use std::collections::{BTreeMap, BTreeSet};

/// The tag of images whose processes never become ready.
pub(super) const BROKEN: &str = "broken";

/// One host.
#[derive(Debug)]
pub(crate) struct Machine {
    pub id: NodeId,
    pub name: Name,
    pub roles: BTreeSet<NodeRole>,
    pub memory: ByteSize,
    /// It is powered off until this time.
    pub off_until: Timestamp,
    /// The connection of each role to the control plane.
    pub links: BTreeMap<NodeRole, Link>,
    /// How far its clock is ahead, in milliseconds.
    pub clock_ahead: i64,
    /// The stored plan of its agent.
    pub plan: Option<NodePlan>,
    /// The previous plan, which may be delivered again.
    pub earlier_plan: Option<NodePlan>,
    /// The stored plan of its edge.
    pub routes: EdgePlan,
    /// The running processes.
    pub processes: BTreeMap<InstanceId, Process>,
    /// Its volumes.
    pub disks: BTreeMap<VolumeId, Disk>,
    /// The runs that it has started or given up, and how each has really ended. They survive a loss of power.
    pub runs: BTreeMap<InstanceId, Option<Outcome>>,
    /// The last reported wait reason of each instance.
    waits: BTreeMap<InstanceId, Reason>,
    /// Reports that are not acknowledged. Like the two fields below, they survive a loss of power.
    pub outbox: Vec<Transition>,
    sequences: BTreeMap<InstanceId, u64>,
    collected: BTreeSet<InstanceId>,
}

/// The connection of one role to the control plane.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Link {
    /// All messages are dropped until this time.
    pub cut_until: Timestamp,
    /// Until this time, lease renewals and reports are delivered, but responses and plans are dropped.
    pub deaf_until: Timestamp,
    /// When the lease is renewed next.
    pub renews: Timestamp,
}

/// A running instance.
#[derive(Debug)]
pub(crate) struct Process {
    pub spec: InstanceSpec,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Booting {
        until: Timestamp,
    },
    Ready,
    /// The program of a run, which exits by itself.
    Running {
        until: Timestamp,
    },
    Stopping {
        until: Timestamp,
    },
}

impl Machine {
    pub(crate) fn new(id: NodeId, name: Name, roles: BTreeSet<NodeRole>, memory: ByteSize) -> Self {
        Self {
            id,
            name,
            links: roles.iter().map(|role| (*role, Link::default())).collect(),
            roles,
            memory,
            off_until: Timestamp::ZERO,
            clock_ahead: 0,
            plan: None,
            earlier_plan: None,
            routes: EdgePlan::default(),
            processes: BTreeMap::new(),
            disks: BTreeMap::new(),
            runs: BTreeMap::new(),
            waits: BTreeMap::new(),
            outbox: Vec::new(),
            sequences: BTreeMap::new(),
            collected: BTreeSet::new(),
        }
    }

    pub(crate) fn is_on(&self, now: Timestamp) -> bool {
        now >= self.off_until
    }

    /// Whether its edge would send connections to an instance.
    pub(crate) fn routes_to(&self, instance: InstanceId) -> bool {
        self.routes.routes.values().flat_map(|route| &route.backends).any(|to| to.instance == instance)
    }

    pub(super) fn lose_power(&mut self, until: Timestamp) {
        self.off_until = until;
        self.processes.clear();
        self.waits.clear();
    }

    /// Crashes a ready process. Returns whether there was one.
    pub(super) fn crash(&mut self, now: Timestamp, random: &SimRandom) -> bool {
        let ready = self.processes.iter_mut().find(|(_, process)| process.stage == Stage::Ready);
        let Some((&id, process)) = ready else { return false };
        process.stage = Stage::Booting { until: random_time_within(now, 4, random) };
        self.report(id, crashed(), now);
        true
    }

    /// Brings each instance one step closer to the stored plan. Returns those that it started.
    pub(super) fn supervise(&mut self, now: Timestamp, random: &SimRandom) -> Vec<InstanceId> {
        self.reconcile_volumes(random);
        self.end_runs(now, random);
        let Some(plan) = &self.plan else { return Vec::new() };
        let mut started = Vec::new();
        let mut changes = Vec::new();
        for (id, wanted) in &plan.instances {
            if self.processes.contains_key(id) || self.collected.contains(id) {
                continue;
            }
            if wanted.desired == Desired::Stopped {
                changes.extend([(*id, Change::Stopped), (*id, Change::Collected)]);
                continue;
            }
            if self.runs.contains_key(id) {
                continue;
            }
            if let Some(reason) = self.volume_wait(*id, &wanted.spec) {
                if self.waits.insert(*id, reason) != Some(reason) {
                    changes.extend([
                        (*id, Change::Preparing),
                        (*id, Change::Waiting { reason, detail: String::new() }),
                    ]);
                }
                continue;
            }
            let stage = if let Some(run) = wanted.spec.run {
                self.runs.insert(*id, None);
                Stage::Running { until: random_time_within(now, 15, random).min(now.plus(run.timeout)) }
            } else {
                Stage::Booting { until: random_time_within(now, 3, random) }
            };
            self.processes.insert(*id, Process { spec: wanted.spec.clone(), stage });
            changes.extend([(*id, Change::Preparing), (*id, Change::Booting)]);
            started.push(*id);
        }
        self.processes.retain(|id, process| {
            let is_wanted = plan.instances.get(id).is_some_and(|wanted| wanted.desired == Desired::Running);
            match process.stage {
                // `end_runs` ends a run.
                Stage::Stopping { until } if now >= until && process.spec.run.is_none() => {
                    changes.extend([(*id, Change::Stopped), (*id, Change::Collected)]);
                    return false;
                }
                Stage::Stopping { .. } => {}
                _ if !is_wanted => {
                    process.stage = Stage::Stopping { until: random_time_within(now, 8, random) }
                }
                Stage::Running { .. } => {}
                Stage::Booting { until }
                    if now >= until && process.spec.image.reference.ends_with(BROKEN) =>
                {
                    process.stage = Stage::Booting { until: random_time_within(now, 8, random) };
                    changes.push((*id, crashed()));
                }
                Stage::Booting { until } if now >= until => {
                    process.stage = Stage::Ready;
                    changes.push((*id, Change::Ready));
                }
                Stage::Booting { .. } | Stage::Ready => {}
            }
            true
        });
        changes.into_iter().for_each(|(id, change)| self.report(id, change, now));
        started
    }

    pub(super) fn report(&mut self, instance: InstanceId, change: Change, now: Timestamp) {
        if change == Change::Collected {
            self.collected.insert(instance);
        }
        let sequence = self.sequences.entry(instance).or_default();
        *sequence += 1;
        let at = Timestamp::from_ms(now.as_ms().saturating_add_signed(self.clock_ahead));
        self.outbox.push(Transition { instance, sequence: *sequence, at, change });
    }
}

/// A random time within the next `seconds`.
pub(super) fn random_time_within(now: Timestamp, seconds: u64, random: &SimRandom) -> Timestamp {
    now.plus(DurationMs::from_ms(random.below(seconds * 1000)))
}

fn crashed() -> Change {
    Change::Crashed { reason: Reason::Exited, detail: String::new(), restarts: 1 }
}
