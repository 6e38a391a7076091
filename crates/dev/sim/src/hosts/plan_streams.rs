//! Plans that travel as deltas, over streams that lose, delay, repeat and reorder them.
//!
//! TCP does none of that within one connection. The simulator does, to show that the digests alone keep a node from acting
//! on a plan that no server has made.

use super::Tally;
use crate::{Violation, invariants::plans_arrive_intact};
use holdfast_api::delta::{Document, Replica, Update};
use holdfast_os::SimRandom;
use holdfast_types::Generation;
use serde::{Serialize, de::DeserializeOwned};
use std::{collections::VecDeque, fmt::Debug};

/// A node opens a new stream when it has been behind for so many ticks without a message, as an edge does after three
/// leases.
const SILENT_TICKS_MAX: u32 = 12;

/// Both ends of the stream of one role.
#[derive(Debug)]
pub(super) struct PlanStream<P> {
    /// The plan that the server has sent last, and its generation.
    sent: Option<(Generation, Document)>,
    /// Each update with the plan that the server has made it from.
    in_flight: VecDeque<(Update, P)>,
    replica: Replica,
    silent_ticks: u32,
}

impl<P> Default for PlanStream<P> {
    fn default() -> Self {
        Self { sent: None, in_flight: VecDeque::new(), replica: Replica::default(), silent_ticks: 0 }
    }
}

impl<P: Clone + Debug + PartialEq + Serialize + DeserializeOwned> PlanStream<P> {
    /// Sends the newest plan, unless that was done before. Returns the plan that the node reads in this tick, if any.
    pub(super) fn transfer(
        &mut self,
        generation: Generation,
        newest: P,
        random: &SimRandom,
        tally: &mut Tally,
    ) -> Result<Option<P>, Violation> {
        self.send(generation, newest);
        self.disturb(random, tally);

        let is_delayed = random.percent(30);
        let arrived = if is_delayed { None } else { self.in_flight.pop_front() };
        let Some((update, original)) = arrived else {
            self.silent_ticks += 1;
            if self.silent_ticks >= SILENT_TICKS_MAX {
                *self = Self::default();
            }
            return Ok(None);
        };

        self.silent_ticks = 0;
        let is_delta = matches!(update, Update::Delta(_));
        let Ok(document) = self.replica.apply(update) else {
            // The node opens a new stream, which begins with a whole plan.
            tally.deltas_refused += 1;
            *self = Self::default();
            return Ok(None);
        };
        tally.deltas_applied += u64::from(is_delta);
        plans_arrive_intact::check(document, &original).map(Some)
    }

    fn send(&mut self, generation: Generation, plan: P) {
        if self.sent.as_ref().is_some_and(|(sent, _)| *sent == generation) {
            return;
        }

        let document = Document::of(&plan);
        let update = document.update_from(self.sent.as_ref().map(|(_, base)| base));
        self.in_flight.push_back((update, plan));
        self.sent = Some((generation, document));
    }

    fn disturb(&mut self, random: &SimRandom, tally: &mut Tally) {
        match random.below(20) {
            0 if self.in_flight.pop_front().is_some() => tally.updates_lost += 1,
            1 => self.in_flight.extend(self.in_flight.front().cloned()),
            2..8 if self.in_flight.len() >= 2 => {
                self.in_flight.swap(0, 1);
                tally.updates_reordered += 1;
            }
            _ => {}
        }
    }
}
