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
        let highest = taken.iter().map(|each| each.generation.next()).max().unwrap_or_default();
        let since = self.generation_of(event).max(highest);
        self.adoptions.insert(event, since);
        for each in taken {
            let before = self.taken.iter().position(|old| old.cluster == each.cluster);
            let before = before.map(|at| self.taken.remove(at));
            let upto = before.map_or(each.generation, |old| old.generation.max(each.generation));
            self.taken.push_back(AdoptedLog { generation: upto, ..each.clone() });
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
        let of = if held.cluster.is_empty() { identity } else { &held.cluster };
        let found = self.plan_history.taken.iter().find(|each| each.cluster == of);
        found.is_some_and(|each| held.generation <= each.generation)
    }

    /// Which log a plan comes from; `identity` is that of this log.
    pub fn plan_origin(&self, identity: &str, held: &PlanVersion) -> PlanOrigin {
        let is_own = held.cluster.is_empty() || held.cluster == identity;
        if is_own {
            let event = self.event_of(held.generation).filter(|event| *event <= self.head);
            let same = |event: &EventId| held.epoch == Epoch::ZERO || self.epoch_of(*event) == held.epoch;
            if held.generation == Generation::ZERO || event.filter(same).is_some() {
                return PlanOrigin::Own;
            }
        }
        if self.has_adopted(identity, held) {
            return PlanOrigin::Adopted;
        }
        PlanOrigin::Foreign(match is_own {
            false => ForeignReason::OtherLog,
            true if held.generation > self.generation_of(self.head) => ForeignReason::Ahead,
            true => ForeignReason::Branch,
        })
    }

    /// Applies an adoption: all plans get a generation above those that nodes have, and agents report their
    /// instances again. `absent` instances were ready here and do not run.
    pub(crate) fn apply_adopted(&mut self, envelope: &Envelope, taken: &[AdoptedLog], absent: &[InstanceId]) {
        let since = self.plan_history.adopt(envelope.id, taken);
        self.cluster_sequence = envelope.sequence;
        let nodes: Vec<_> = self.nodes.keys().copied().collect();
        for id in nodes {
            if let Some(node) = self.nodes.get_mut(&id) {
                Arc::make_mut(node).generation = since;
            }
        }
        self.edge_generation = since;
        let absent: BTreeSet<InstanceId> = absent.iter().copied().collect();
        let instances: Vec<InstanceId> = self.instances.keys().copied().collect();
        for id in instances {
            let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) else { continue };
            // Agents have discarded the reports that the other log confirmed, and continue counting from there.
            instance.report = 0;
            let is_doubtful = match instance.state {
                InstanceState::Allocated | InstanceState::Preparing => true,
                InstanceState::Ready => absent.contains(&id),
                _ => false,
            };
            if is_doubtful {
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
    let held = |each: &AdoptedLog| PlanVersion {
        cluster: each.cluster.clone(),
        ..PlanVersion::from(each.generation)
    };
    let is_log = |held: &PlanVersion| held.is_valid() && !held.cluster.is_empty();
    let own = PlanVersion { cluster: cluster.to_owned(), ..PlanVersion::default() };
    if !is_log(&own) || !taken.iter().all(|each| is_log(&held(each))) {
        let what = "the name of a plan".to_owned();
        return Err(Rejection::Invalid { what, why: "must have a log identity and a valid generation" });
    }
    if taken.iter().all(|each| state.has_adopted(cluster, &held(each))) {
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
