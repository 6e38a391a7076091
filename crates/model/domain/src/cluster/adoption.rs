//! The history of plans: how their generations are counted, and which other logs were adopted.
//!
//! Invariants:
//! - a generation is its event's number plus the offset of the last adoption, which puts it above every adopted plan.
//!   So generations never decrease or repeat within a log, or for a node that comes from another log.
//! - a plan is of this log if its event is here and was written in the epoch that its name says.

use crate::{
    confirmation::Confirmed,
    decide::{Decision, Rejection, at_most, done},
    event::{Envelope, Event},
    state::{InstanceState, State},
};
use holdfast_types::{
    Epoch, EventId, Generation, InstanceId,
    plan_lineage::{Adoption, PlanVersion},
};
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// Logs that one log can have adopted plans of; past that the first adopted are forgotten.
pub const ADOPTED_LOGS: usize = 64;
/// Instances that an adoption can name as not running.
const ADOPT_ABSENT_INSTANCES_MAX: usize = 16_384;

/// An adopted log, and how far its plans were adopted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AdoptedLog {
    /// The identity of its log.
    pub cluster: String,
    /// The furthest plan of it that any node held.
    pub generation: Generation,
    /// The epoch of that plan, for people.
    pub epoch: Epoch,
}

/// The epochs and adoptions of this log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PlanHistory {
    /// Every epoch that has events, by its first.
    epochs: OrdMap<EventId, Epoch>,
    /// Every adoption, with its generation.
    adoptions: OrdMap<EventId, Generation>,
    /// The furthest of each log that was adopted, the last adopted last.
    taken: Vector<AdoptedLog>,
}

/// Which log a plan on a node comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlanOrigin {
    /// This log made it, or the node has no plan.
    Own,
    /// An adopted log made it: the newest plan replaces it.
    Adopted,
    /// Neither this log nor an adopted one made the plan.
    Foreign(ForeignReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignReason {
    /// Another log made it.
    OtherLog,
    /// The plan is newer than this log.
    Ahead,
    /// The plan's event has another epoch here: the log lost that event, and has grown since.
    Branch,
}

impl PlanHistory {
    pub(crate) fn note_epoch(&mut self, envelope: &Envelope) {
        if self.epochs.get_max().is_none_or(|(_, epoch)| *epoch != envelope.epoch) {
            self.epochs.insert(envelope.id, envelope.epoch);
        }
    }

    /// Notes an adoption and gives its generation.
    fn adopt(&mut self, event: EventId, taken: &[AdoptedLog]) -> Generation {
        let highest = taken.iter().map(|log| log.generation.next()).max().unwrap_or_default();
        let since = self.generation_of(event).max(highest);
        self.adoptions.insert(event, since);

        for log in taken {
            let mut generation = log.generation;
            if let Some(index) = self.taken.iter().position(|old| old.cluster == log.cluster) {
                let old = self.taken.remove(index);
                generation = generation.max(old.generation);
            }
            self.taken.push_back(AdoptedLog { generation, ..log.clone() });
        }
        while self.taken.len() > ADOPTED_LOGS {
            self.taken.pop_front();
        }
        since
    }

    fn generation_of(&self, event: EventId) -> Generation {
        let last = self.adoptions.get_prev(&event);
        let lift = last.map_or(0, |(event, since)| since.get() - event.get());
        Generation::new(event.get() + lift)
    }

    fn event_of(&self, generation: Generation) -> Option<EventId> {
        let last = self.adoptions.iter().rev().find(|(_, since)| **since <= generation);
        let (lift, end) = match last {
            None => (0, self.adoptions.get_min().map(|(event, _)| *event)),
            Some((event, since)) => {
                let next = self.adoptions.get_next(&event.next()).map(|(event, _)| *event);
                (since.get() - event.get(), next)
            }
        };
        let event = EventId::new(generation.get() - lift);
        end.is_none_or(|end| event < end).then_some(event)
    }
}

impl State {
    /// The generation of a plan that this event changed last.
    pub fn generation_of(&self, event: EventId) -> Generation {
        self.plan_history.generation_of(event)
    }

    /// The event of a generation of this log; none if it counted past that number.
    pub fn event_of(&self, generation: Generation) -> Option<EventId> {
        self.plan_history.event_of(generation)
    }

    /// The epoch that an event was written in; zero before the first.
    pub fn epoch_of(&self, event: EventId) -> Epoch {
        self.plan_history.epochs.get_prev(&event).map_or(Epoch::ZERO, |(_, epoch)| *epoch)
    }

    /// What has been adopted, as plans say it.
    pub fn adoption(&self) -> Option<Adoption> {
        let (event, since) = self.plan_history.adoptions.get_max()?;
        let of = self.plan_history.taken.iter().map(|each| (each.cluster.clone(), each.generation)).collect();
        Some(Adoption { event: *event, since: *since, of })
    }

    /// No plan of before the last adoption has a generation as high as this.
    pub fn adopted_since(&self) -> Generation {
        self.plan_history.adoptions.get_max().map_or(Generation::ZERO, |(_, since)| *since)
    }

    /// Whether a plan that the log of this identity never made was taken over by it.
    pub fn has_adopted(&self, identity: &str, held: &PlanVersion) -> bool {
        let cluster = if held.cluster.is_empty() { identity } else { &held.cluster };
        let adopted = self.plan_history.taken.iter().find(|log| log.cluster == cluster);
        adopted.is_some_and(|log| held.generation <= log.generation)
    }

    /// Which log a plan comes from; `identity` is that of this log.
    pub fn plan_origin(&self, identity: &str, held: &PlanVersion) -> PlanOrigin {
        let is_own = held.cluster.is_empty() || held.cluster == identity;
        if is_own && self.has_made_plan(held) {
            PlanOrigin::Own
        } else if self.has_adopted(identity, held) {
            PlanOrigin::Adopted
        } else if !is_own {
            PlanOrigin::Foreign(ForeignReason::OtherLog)
        } else if held.generation > self.generation_of(self.head) {
            PlanOrigin::Foreign(ForeignReason::Ahead)
        } else {
            PlanOrigin::Foreign(ForeignReason::Branch)
        }
    }

    /// Whether the event of a plan is in this log, and was written in the epoch that the plan names.
    fn has_made_plan(&self, plan: &PlanVersion) -> bool {
        if plan.generation == Generation::ZERO {
            return true;
        }
        let Some(event) = self.event_of(plan.generation) else { return false };
        event <= self.head && (plan.epoch == Epoch::ZERO || self.epoch_of(event) == plan.epoch)
    }

    /// Takes over nodes whose current plans came from another log, as happens after a restore.
    ///
    /// `absent` lists the instances that this log records as ready, but that are not running.
    pub(crate) fn apply_adopted(&mut self, envelope: &Envelope, taken: &[AdoptedLog], absent: &[InstanceId]) {
        let new_generation = self.plan_history.adopt(envelope.id, taken);
        self.cluster_sequence = envelope.sequence;

        // Give every plan the new generation, which is higher than any that the nodes have seen.
        let nodes: Vec<_> = self.nodes.keys().copied().collect();
        for id in nodes {
            if let Some(node) = self.nodes.get_mut(&id) {
                Arc::make_mut(node).generation = new_generation;
            }
        }
        self.edge_generation = new_generation;

        let absent: BTreeSet<InstanceId> = absent.iter().copied().collect();
        let instances: Vec<InstanceId> = self.instances.keys().copied().collect();
        for id in instances {
            let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) else { continue };

            // Reset the report counter, because the agent has been numbering its reports for the other log.
            instance.report = 0;

            // If the recorded state may be wrong, treat the instance as booting until its agent reports again.
            let is_state_uncertain = match instance.state {
                InstanceState::Allocated | InstanceState::Preparing => true,
                InstanceState::Ready => absent.contains(&id),
                _ => false,
            };
            if is_state_uncertain {
                self.step_instance(envelope, id, InstanceState::Booting);
            }
        }
    }
}

/// Adopts the plans that nodes have of other logs, up to the named generations.
pub(super) fn adopt(
    state: &State,
    cluster: &str,
    taken: &[AdoptedLog],
    absent: &[InstanceId],
    confirmed: &Confirmed,
) -> Result<Decision, Rejection> {
    confirmed.check()?;
    at_most("logs to adopt", taken.len(), ADOPTED_LOGS)?;
    at_most("instances that do not run", absent.len(), ADOPT_ABSENT_INSTANCES_MAX)?;

    let plans: Vec<PlanVersion> = taken.iter().map(furthest_plan).collect();
    let own = PlanVersion { cluster: cluster.to_owned(), ..PlanVersion::default() };
    if !names_a_log(&own) || !plans.iter().all(names_a_log) {
        let what = "the name of a plan".to_owned();
        return Err(Rejection::Invalid { what, why: "must have a log identity and a valid generation" });
    }
    if plans.iter().all(|plan| state.has_adopted(cluster, plan)) {
        return Ok(done(Vec::new(), "already adopted"));
    }

    let adopted = Event::ClusterAdopted {
        cluster: cluster.to_owned(),
        taken: taken.to_vec(),
        absent: absent.to_vec(),
        confirmed: confirmed.clone(),
    };
    Ok(done(vec![adopted], "adopted the plans of the nodes"))
}

fn furthest_plan(log: &AdoptedLog) -> PlanVersion {
    PlanVersion { cluster: log.cluster.clone(), ..PlanVersion::from(log.generation) }
}

fn names_a_log(plan: &PlanVersion) -> bool {
    plan.is_valid() && !plan.cluster.is_empty()
}
