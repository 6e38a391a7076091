//! Verdicts of requests, kept until the horizon passes them.
//!
//! Request ids sort by their creation time, so the horizon passes the first verdicts of the map, and a forgotten id is
//! refused by its age and cannot run twice. The horizon moves back only when the log's time is corrected, and never
//! past a forgotten id unless that id is recorded as voided. All principals share one horizon, because a request may be
//! resent with another token or voided by another server.

use super::Verdict;
use crate::{
    event::{Actor, Envelope, Event},
    state::State,
};
use holdfast_types::{DurationMs, EventId, RequestId, Timestamp};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A verdict and where it stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decided {
    /// The actor that sent the request.
    pub principal: Actor,
    /// SHA-256 of what was asked.
    pub body: [u8; 32],
    pub verdict: Verdict,
    /// The event that holds the verdict.
    pub event: EventId,
    pub at: Timestamp,
}

/// A verdict as it is kept in memory: encoded, which takes a third of the room. Many are kept and few are asked
/// for again. In a snapshot it has the form of [`Decided`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Decided", into = "Decided")]
struct EncodedVerdict(Arc<[u8]>);

impl From<Decided> for EncodedVerdict {
    fn from(decided: Decided) -> Self {
        Self(postcard::to_vec(&decided).expect("a verdict has no type that postcard refuses").into())
    }
}

impl From<EncodedVerdict> for Decided {
    fn from(kept: EncodedVerdict) -> Self {
        postcard::from_bytes(&kept.0).expect("it was encoded here")
    }
}

/// Verdicts by request, and how many each principal has.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Requests {
    decided: OrdMap<RequestId, EncodedVerdict>,
    per_principal: OrdMap<Actor, u64>,
    horizon: Timestamp,
    /// The latest creation time of an id whose verdict was forgotten.
    forgotten: Timestamp,
}

impl Requests {
    /// The verdict on `request`, if it is remembered.
    pub fn get(&self, request: RequestId) -> Option<Decided> {
        self.decided.get(&request).cloned().map(Decided::from)
    }

    /// Ids born before this are refused.
    pub const fn horizon(&self) -> Timestamp {
        self.horizon
    }

    /// The latest creation time of an id whose verdict was forgotten: such an id may never run again.
    pub const fn forgotten(&self) -> Timestamp {
        self.forgotten
    }

    /// Whether a verdict on `request` may have been forgotten.
    pub fn may_have_forgotten(&self, request: RequestId) -> bool {
        request.time() < self.horizon
    }

    /// Counts the remembered verdicts of `principal`.
    pub fn count(&self, principal: Actor) -> u64 {
        self.per_principal.get(&principal).copied().unwrap_or(0)
    }

    pub fn len(&self) -> usize {
        self.decided.len()
    }

    /// Whether none is remembered.
    pub fn is_empty(&self) -> bool {
        self.decided.is_empty()
    }

    /// Where the horizon has to be for at most `max` verdicts to be left; none if there are no more.
    pub fn horizon_for(&self, max: usize) -> Option<Timestamp> {
        let excess = self.len().checked_sub(max).filter(|excess| *excess > 0)?;
        let youngest = self.decided.keys().nth(excess - 1)?;
        Some(youngest.time().plus(DurationMs::from_ms(1)))
    }

    /// Whether `max` verdicts or more are remembered, and `principal` has an equal share of them or more.
    pub fn are_crowded_by(&self, principal: Actor, max: usize) -> bool {
        let all = self.len() as u64;
        let principals = self.per_principal.len() as u64;
        all >= max as u64 && self.count(principal) * principals >= all
    }

    pub(crate) fn insert(&mut self, request: RequestId, decided: Decided) {
        *self.per_principal.entry(decided.principal).or_insert(0) += 1;
        self.decided.insert(request, decided.into());
    }

    /// Sets the horizon back to there, if it is later.
    pub(crate) fn set_horizon_back(&mut self, to: Timestamp) {
        self.horizon = self.horizon.min(to);
    }

    pub(crate) fn move_horizon(&mut self, to: Timestamp) {
        self.horizon = self.horizon.max(to);
        while let Some((request, kept)) = self.decided.get_min().map(|(id, kept)| (*id, kept.clone())) {
            if request.time() >= self.horizon {
                break;
            }
            self.decided.remove(&request);
            self.forgotten = self.forgotten.max(request.time());
            let principal = Decided::from(kept).principal;
            if let Some(count) = self.per_principal.get_mut(&principal) {
                *count = count.saturating_sub(1);
            }
            if self.count(principal) == 0 {
                self.per_principal.remove(&principal);
            }
        }
    }
}

impl State {
    pub(crate) fn apply_request(&mut self, envelope: &Envelope, id: RequestId) {
        if let Event::RequestDecided { principal, body, verdict, .. } = envelope.event.clone() {
            let event = envelope.id;
            let at = envelope.at;
            self.requests.insert(id, Decided { principal, body, verdict, event, at });
        }
    }
}
