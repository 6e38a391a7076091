//! The externally visible history of a cluster: leadership claims, events returned to readers, and calls with
//! their responses.

use crate::{
    Violation,
    invariants::{ages_are_true, append_only, gapless_order, one_authority},
};
use holdfast_log::{Authority, Head, Record, cluster::Promotion};
use holdfast_os::Process;
use holdfast_server_core::{CommandResult, Proposal};
use holdfast_types::{Epoch, EventId, NodeId, Term};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// One client call. Retries are separate calls with the same request.
#[derive(Clone, Debug)]
pub struct Call {
    /// The request.
    pub proposal: Proposal,
    /// The last event known to any client when the call began.
    pub known_event: EventId,
    /// The last epoch of a promotion that was known to have succeeded when it began.
    pub known_epoch: Epoch,
    /// The response, if there was one.
    pub answer: Option<CommandResult>,
}

/// A claim of leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub node: NodeId,
    /// The claimant's incarnation.
    pub process: Process,
    /// The term it led.
    pub term: Term,
}

/// A requested promotion.
#[derive(Clone, Debug)]
pub struct PromotionRequest {
    /// The node to promote.
    pub node: NodeId,
    /// The reason for the entry that opens its epoch.
    pub why: String,
    /// The result; none without a response, or for a handover.
    pub result: Option<Promotion>,
}

/// Everything that clients have observed.
#[derive(Debug, Default)]
pub struct Observations {
    /// Every event that any member has shown to a reader, in order.
    pub events_read: Vec<Record>,
    /// The last event that was acknowledged or returned by a linearizable read.
    pub last_known_event: EventId,
    /// When each value of `last_known_event` became known.
    pub acknowledgement_times: ages_are_true::AcknowledgementTimes,
    /// The epoch of the last promotion that succeeded.
    pub last_promoted_epoch: Epoch,
    pub calls: Vec<Call>,
    /// The leadership claim for each epoch.
    pub claims: BTreeMap<Epoch, Claim>,
    /// The leader and its incarnation, for each term that had a working leader.
    pub terms: BTreeMap<Term, (NodeId, Process)>,
    /// The node that an operator fenced and, once the fence is durable, its epoch.
    pub fence: Option<(NodeId, Option<Epoch>)>,
    /// Promotions, in the order in which they were asked for.
    pub promotions: Vec<PromotionRequest>,
    /// Confirmed member removals: the reason and the member.
    pub removals: BTreeMap<String, NodeId>,
    /// The node that recovered the log of a lost cluster.
    pub recovering_node: Option<NodeId>,
}

impl Observations {
    /// Records a promotion request for this node. Returns its index and the reason for the entry.
    pub fn wanted(&mut self, node: NodeId) -> (usize, String) {
        let index = self.promotions.len();
        let why = format!("an operator asked, number {index}");
        self.promotions.push(PromotionRequest { node, why: why.clone(), result: None });
        (index, why)
    }

    /// Returns the observations that stay valid after `node` has recovered a new cluster from a surviving log.
    ///
    /// Only the events up to `kept` are certain to survive. Later events and all leadership claims are dropped.
    #[must_use]
    pub fn after_recovery(&self, node: NodeId, kept: Head) -> Self {
        // A promotion whose epoch was lost, and a call whose events were lost, have an unknown outcome.
        let mut promotions = self.promotions.clone();
        for request in &mut promotions {
            if let Some(Promotion::Succeeded(epoch)) = request.result
                && epoch > kept.epoch
            {
                request.result = None;
            }
        }
        let mut calls = self.calls.clone();
        for call in &mut calls {
            if let Some(
                CommandResult::Executed { event, .. } | CommandResult::Refused { event: Some(event), .. },
            ) = call.answer
                && event > kept.event
            {
                call.answer = None;
            }
        }

        Self {
            calls,
            events_read: self.events_read.iter().take(kept.event.get() as usize).cloned().collect(),
            last_known_event: self.last_known_event.min(kept.event),
            acknowledgement_times: vec![(Instant::now(), self.last_known_event.min(kept.event))],
            last_promoted_epoch: self.last_promoted_epoch.min(kept.epoch),
            promotions,
            removals: self.removals.clone(),
            recovering_node: Some(node),
            ..Self::default()
        }
    }

    /// Records the start of a call and returns its index.
    pub fn called(&mut self, proposal: Proposal) -> usize {
        let call = Call {
            proposal,
            known_event: self.last_known_event,
            known_epoch: self.last_promoted_epoch,
            answer: None,
        };
        self.calls.push(call);
        self.calls.len() - 1
    }

    /// Records the response to a call.
    pub fn answered(&mut self, call: usize, answer: CommandResult) {
        let event = match &answer {
            CommandResult::Executed { event, .. } => Some(*event),
            CommandResult::Refused { event, .. } => *event,
            CommandResult::Unavailable { .. } | CommandResult::Unknown { .. } => None,
        };
        self.knows(event.unwrap_or(EventId::ZERO));
        self.calls[call].answer = Some(answer);
    }

    /// Records that a client knows everything up to this event to be acknowledged.
    pub fn knows(&mut self, event: EventId) {
        if event > self.last_known_event {
            self.last_known_event = event;
            self.acknowledgement_times.push((Instant::now(), event));
        }
    }

    /// Records a node's claim of leadership.
    ///
    /// # Errors
    /// Another node, or another incarnation of this one, has claimed the same epoch.
    pub fn claimed(&mut self, node: NodeId, process: Process, held: Authority) -> Result<(), Violation> {
        let claim = Claim { node, process, term: held.term };
        let known = *self.claims.entry(held.epoch).or_insert(claim);
        if known != claim {
            let what = format!("epoch {} was claimed by {known:?}, and now by {claim:?}", held.epoch);
            return Err(Violation::new(one_authority::NAME, what));
        }
        if let Some((fenced, Some(at))) = self.fence
            && fenced == node
            && held.epoch == at.plus(1)
        {
            let what = format!("{node} was fenced in epoch {at} and sequences in {}", held.epoch);
            return Err(Violation::new(one_authority::NAME, what));
        }
        // One leader per term; a restarted leader must be elected again.
        let led = *self.terms.entry(held.term).or_insert((node, process));
        if led != (node, process) {
            let what = format!("term {} was led by {led:?}, and now by {:?}", held.term, (node, process));
            return Err(Violation::new(one_authority::NAME, what));
        }
        Ok(())
    }

    /// Records events that a member returned to a reader that had read all earlier ones.
    ///
    /// # Errors
    /// An event differs from an earlier read, or there is a gap.
    pub fn saw(&mut self, node: NodeId, records: &[Record]) -> Result<(), Violation> {
        for record in records {
            let index = record.id.get() as usize;
            match self.events_read.get(index.wrapping_sub(1)) {
                Some(known) if known == record => {}
                Some(known) => {
                    let what = format!("event {index} was {known:?}, and {node} gives {record:?}");
                    return Err(Violation::new(append_only::NAME, what));
                }
                None if index == self.events_read.len() + 1 => self.events_read.push(record.clone()),
                None => {
                    let what =
                        format!("{node} gives event {index} where {} follows", self.events_read.len() + 1);
                    return Err(Violation::new(gapless_order::NAME, what));
                }
            }
        }
        Ok(())
    }
}
