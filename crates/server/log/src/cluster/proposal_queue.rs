//! Turns appends into proposals, in the order of their heads.
//!
//! ```text
//!   append ─► check head, authority, size ─► queue ─► all waiting appends ─► one entry ─► openraft
//!                                              ▲                                            │
//!                                              └──────────── entry is committed ◄───────────┘
//! ```
//!
//! The cost of an entry hardly depends on its number of events. So appends that wait while
//! [`ENTRIES_IN_FLIGHT`] entries are in flight share the next entry. The entry is proposed on the head of its first
//! append, and takes effect as a whole or not at all.
//!
//! `core::group_commit` of the server also batches, but earlier: it collects commands so that they are decided
//! together. This queue batches appends while a sync is running, for every user of the log.
//!
//! Invariants:
//!
//! - Queued appends were not proposed. They are certainly not written if the authority ends, an earlier entry fails, or
//!   the log is closed.
//! - Only one thread proposes at a time, so the order is preserved. It holds no lock meanwhile, because openraft may
//!   call back immediately.

use super::{
    backend::Backend,
    log::{describe, lock},
    raft_storage::StateMachine,
    type_config::{Applied, Callback, Data, Leader, TypeConfig, from_raft_index},
};
use crate::{
    AppendError, AppendFuture, Appended, Authority, Batch, Kind, Pending,
    entry::{self, FRAME, PROPOSAL},
};
use bytes::Bytes;
use futures_util::FutureExt;
use holdfast_types::{EventId, NodeId, limits};
use openraft::{
    Raft,
    errors::ClientWriteError,
    raft::{ClientWriteResponse, ClientWriteResult},
};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, Weak},
};

/// Entries in consensus and not yet settled; batches that arrive meanwhile share the next entry.
const ENTRIES_IN_FLIGHT: usize = 4;

/// The appends that wait or are in flight, and the authority under which they may be proposed.
#[derive(Debug, Default)]
pub(super) struct ProposalQueue {
    /// The term that this node leads, and its epoch.
    pub(super) authority: Option<(Authority, Leader)>,
    /// Appends without an answer, queued or proposed.
    pub(super) in_flight: usize,
    /// Leadership is being transferred to this node, so new appends are refused.
    pub(super) transfer_target: Option<NodeId>,
    closed: bool,
    /// The head after all proposed entries are committed.
    proposed_head: EventId,
    /// The head after the queue is committed too.
    queued_head: EventId,
    queue: VecDeque<Waiting>,
    /// Proposed entries without a result.
    pending_entries: usize,
    /// How many appends the last finished entry contained. Their callers often append again at once.
    last_entry_appends: usize,
    /// Another thread is proposing entries, and checks the queue again before it returns.
    sending: bool,
    /// The appends in proposed entries.
    under_way: Vec<Weak<Parts>>,
}

/// The appends in one entry, until they are answered.
type Parts = Mutex<Vec<Part>>;

#[derive(Debug)]
struct Waiting {
    events: Vec<Bytes>,
    pending: Pending,
}

/// An entry to propose.
pub(super) struct Next {
    pub(super) payload: Bytes,
    leader: Leader,
    parts: Vec<Part>,
}

/// One append in an entry.
#[derive(Debug)]
struct Part {
    events: u64,
    pending: Pending,
}

/// Answers to send after the lock is released: a caller may append again at once.
#[must_use]
pub(super) struct Answers(Vec<(Pending, Result<Appended, AppendError>)>);

impl Answers {
    pub(super) fn send(self) {
        for (pending, answer) in self.0 {
            pending.answer(answer);
        }
    }
}

impl ProposalQueue {
    /// Sets the authority. Queued appends of an earlier one are refused.
    pub(super) fn set_authority(&mut self, held: Option<(Authority, Leader)>) -> Answers {
        self.authority = held;
        self.refuse(&AppendError::NoAuthority {
            why: "leadership was lost before the write was proposed".into(),
        })
    }

    /// Refuses all further appends.
    pub(super) fn close(&mut self) -> Answers {
        self.closed = true;
        self.refuse(&AppendError::Stopped)
    }

    /// Refuses everything in the queue: none of it was written.
    fn refuse(&mut self, error: &AppendError) -> Answers {
        self.in_flight -= self.queue.len();
        self.queued_head = self.proposed_head;
        Answers(self.queue.drain(..).map(|waiting| (waiting.pending, Err(error.clone()))).collect())
    }

    /// Answers *unknown* to all appends that are proposed. Their entries still finish later.
    pub(super) fn answer_unknown(&mut self) -> Answers {
        let under_way = std::mem::take(&mut self.under_way);
        let parts =
            under_way.iter().filter_map(Weak::upgrade).flat_map(|parts| std::mem::take(&mut *lock(&parts)));
        let answers = Answers(parts.map(|part| (part.pending, Err(AppendError::Unknown))).collect());
        self.in_flight -= answers.0.len();
        answers
    }

    /// Queues `batch` to be appended directly after the event `expected_head`, and returns a future for the result.
    ///
    /// `committed_head` returns the last committed event. `describe_leader` returns the explanation for the error if
    /// this node is not the leader.
    pub(super) fn take(
        &mut self,
        expected_head: EventId,
        batch: Batch,
        committed_head: impl FnOnce() -> EventId,
        describe_leader: impl FnOnce() -> String,
    ) -> Result<AppendFuture, AppendError> {
        if self.closed {
            return Err(AppendError::Stopped);
        }
        if self.authority.is_none() {
            return Err(AppendError::NoAuthority { why: describe_leader() });
        }
        if let Some(to) = self.transfer_target {
            return Err(AppendError::NoAuthority {
                why: format!("leadership is being transferred to node {to}"),
            });
        }

        // With no append in flight, the queue ends where the committed log ends.
        if self.in_flight == 0 {
            self.proposed_head = committed_head();
            self.queued_head = self.proposed_head;
        }
        if expected_head != self.queued_head {
            return Err(AppendError::HeadMoved { head: self.queued_head });
        }
        if self.in_flight >= limits::BATCHES_IN_FLIGHT {
            return Err(AppendError::Busy { waiting: self.in_flight });
        }

        let (pending, future) = AppendFuture::pending();
        self.in_flight += 1;
        self.queued_head = expected_head.plus(batch.events.len() as u64);
        self.queue.push_back(Waiting { events: batch.events, pending });
        Ok(future)
    }

    /// Takes as many queued appends as fit into one entry.
    fn next(&mut self) -> Option<Next> {
        let (authority, leader) = self.authority?;
        // While an entry is in flight, wait for as many appends as the last one had: a sync takes
        // about as long for one append as for all of them.
        let has_company = self.pending_entries == 0 || self.queue.len() >= self.last_entry_appends;
        if self.pending_entries >= ENTRIES_IN_FLIGHT || self.queue.is_empty() || !has_company {
            return None;
        }

        let mut events = Vec::new();
        let mut parts = Vec::new();
        let mut bytes = PROPOSAL + FRAME;
        while let Some(waiting) = self.queue.front() {
            bytes += entry::payload_size(&waiting.events);
            if bytes > limits::BATCH_BYTES && !parts.is_empty() {
                break;
            }
            let Some(waiting) = self.queue.pop_front() else { break };
            parts.push(Part { events: waiting.events.len() as u64, pending: waiting.pending });
            events.extend(waiting.events);
        }

        let payload = entry::proposal(self.proposed_head, authority.epoch, &events);
        self.proposed_head = self.proposed_head.plus(events.len() as u64);
        self.pending_entries += 1;
        Some(Next { payload, leader, parts })
    }

    /// The next entry, and the answers that are owed for it. `gate` is the lock of this queue; release it before
    /// the answers are dropped.
    pub(super) fn begin<B: Backend + Clone>(
        &mut self,
        gate: &Arc<Mutex<Self>>,
        backend: &B,
    ) -> Option<(Next, PendingAnswers<B>)> {
        let mut next = self.next()?;
        let parts = Arc::new(Mutex::new(std::mem::take(&mut next.parts)));
        self.under_way.retain(|parts| parts.strong_count() > 0);
        self.under_way.push(Arc::downgrade(&parts));
        Some((
            next,
            PendingAnswers { parts, is_settled: false, gate: Arc::clone(gate), backend: backend.clone() },
        ))
    }
}

/// Proposes queued appends. Never blocks, and does not hold the lock while it proposes.
pub(super) fn hand_over(gate: &Arc<Mutex<ProposalQueue>>, raft: &Raft<TypeConfig, StateMachine>) {
    loop {
        let (next, answers) = {
            let mut queue = lock(gate);
            if queue.sending {
                return;
            }
            let Some(begun) = queue.begin(gate, raft) else { return };
            queue.sending = true;
            begun
        };

        let call = Callback(Box::new(move |result| answers.settle(result)) as Box<dyn FnOnce(_) + Send>);
        let data = Data { code: Kind::Proposal.code(), payload: next.payload };
        // The channel to openraft has room for more entries than may be in flight, so this never
        // waits.
        let request = raft.write(data).responder(call).with_leader(next.leader).into_future();
        // Outside of tokio's cooperative budget: with a spent budget the future would be pending
        // although the channel has room.
        match tokio::task::coop::unconstrained(request).now_or_never() {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::error!(%error, "consensus has stopped"),
            None => tracing::error!("consensus did not accept the request"),
        }
        lock(gate).sending = false;
    }
}

/// The answers owed for an entry. If it is dropped without a result, they are *unknown*.
pub(super) struct PendingAnswers<B: Backend> {
    parts: Arc<Parts>,
    is_settled: bool,
    gate: Arc<Mutex<ProposalQueue>>,
    backend: B,
}

impl<B: Backend> PendingAnswers<B> {
    fn settle(mut self, result: ClientWriteResult<TypeConfig>) {
        let answer = match result {
            Ok(ClientWriteResponse { data: Applied { last, events: 0 }, .. }) => {
                Err(AppendError::HeadMoved { head: last })
            }
            Ok(ClientWriteResponse { log_id, data: Applied { last, events }, .. }) => {
                Ok((EventId::new(last.get() - events), from_raft_index(log_id.index)))
            }
            Err(ClientWriteError::ForwardToLeader(other)) => {
                Err(AppendError::NoAuthority { why: describe(other.leader_id) })
            }
            Err(
                ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            ) => Err(AppendError::Unknown),
        };
        self.answer(answer);
    }

    /// Sends the result of one log entry to all the appends that were combined into it. A second call does nothing.
    ///
    /// On success, `answer` holds the last event before the entry, and the index of the entry.
    pub(super) fn answer(&mut self, answer: Result<(EventId, holdfast_types::Index), AppendError>) {
        let was_settled = std::mem::replace(&mut self.is_settled, true);
        if was_settled {
            return;
        }

        // If the entry has failed, the appends that are queued behind it are refused too.
        let (parts, refusals) = {
            let mut gate = lock(&self.gate);
            let parts = std::mem::take(&mut *lock(&self.parts));
            gate.pending_entries -= 1;
            gate.last_entry_appends = parts.len();
            gate.in_flight -= parts.len();
            let refusals = match &answer {
                Ok(_) => Answers(Vec::new()),
                Err(AppendError::HeadMoved { head }) => gate.refuse(&AppendError::HeadMoved { head: *head }),
                Err(_) => gate.refuse(&AppendError::NoAuthority {
                    why: "an earlier append was not written on this node".into(),
                }),
            };
            (parts, refusals)
        };

        // Each append gets its own range of the entry's event ids.
        let mut answers = Vec::with_capacity(parts.len());
        let mut previous_event = answer.as_ref().map_or(EventId::ZERO, |(event, _)| *event);
        for part in parts {
            let last = previous_event.plus(part.events);
            let appended =
                answer.clone().map(|(_, index)| Appended { first: previous_event.next(), last, index });
            previous_event = last;
            answers.push((part.pending, appended));
        }
        Answers(answers).send();
        refusals.send();

        // Propose the appends that were queued in the meantime.
        self.backend.propose(&self.gate);
    }
}

impl<B: Backend> Drop for PendingAnswers<B> {
    fn drop(&mut self) {
        self.answer(Err(AppendError::Unknown));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Log, fixtures::open_alone};
    use holdfast_os::SimDisk;
    use holdfast_types::{Epoch, Term};
    use std::time::Duration;

    fn gate(head: u64) -> ProposalQueue {
        let leader = Leader { term: 3, node: NodeId::from_u128(1) };
        let authority = Authority { epoch: Epoch::new(2), term: Term::new(3) };
        let head = EventId::new(head);
        ProposalQueue {
            authority: Some((authority, leader)),
            proposed_head: head,
            queued_head: head,
            ..ProposalQueue::default()
        }
    }

    fn take(
        gate: &mut ProposalQueue,
        expected_head: u64,
        sizes: &[usize],
    ) -> Result<AppendFuture, AppendError> {
        let events = sizes.iter().map(|size| Bytes::from(vec![7; *size])).collect();
        let head = gate.proposed_head;
        gate.take(EventId::new(expected_head), Batch::new(events), || head, String::new)
    }

    #[test]
    fn queued_appends_are_batched_up_to_size_limit() {
        let mut gate = gate(10);
        let _one = take(&mut gate, 10, &[100]).expect("is taken");
        let first = gate.next().expect("is handed over at once");
        assert_eq!(first.parts.len(), 1);
        let _two = take(&mut gate, 11, &[100, 100]).expect("is taken");
        let _three = take(&mut gate, 13, &[100]).expect("is taken");
        let second = gate.next().expect("there is room");
        assert_eq!(second.payload[..8], 11_u64.to_le_bytes(), "on the head of its first append");
        assert_eq!(second.parts.iter().map(|part| part.events).collect::<Vec<_>>(), [2, 1]);
        let half = limits::BATCH_BYTES / 2;
        let _four = take(&mut gate, 14, &[half]).expect("is taken");
        let _five = take(&mut gate, 15, &[half]).expect("is taken");
        assert_eq!(gate.next().expect("there is room").parts.len(), 1, "both are more than an entry takes");
        assert_eq!(gate.next().expect("there is room").parts.len(), 1);
        let _six = take(&mut gate, 16, &[1]).expect("is taken");
        assert!(gate.next().is_none(), "{} entries are under way", ENTRIES_IN_FLIGHT);
        assert_eq!(gate.in_flight, 6);
    }

    #[test]
    fn batch_waits_for_previous_size_while_entry_in_flight() {
        let mut gate = gate(0);
        gate.last_entry_appends = 3;
        let _one = take(&mut gate, 0, &[1]).expect("is taken");
        assert!(gate.next().is_some(), "nothing is under way");
        let _two = take(&mut gate, 1, &[1]).expect("is taken");
        let _three = take(&mut gate, 2, &[1]).expect("is taken");
        assert!(gate.next().is_none(), "a third is on its way");
        let _four = take(&mut gate, 3, &[1]).expect("is taken");
        assert_eq!(gate.next().expect("all are there").parts.len(), 3);
        let _five = take(&mut gate, 4, &[1]).expect("is taken");
        gate.pending_entries = 0;
        assert_eq!(gate.next().expect("nothing is under way").parts.len(), 1);
    }

    #[test]
    fn unproposed_appends_fail_definitely_on_leadership_loss() {
        let mut gate = gate(0);
        let sent = take(&mut gate, 0, &[1]).expect("is taken");
        let _sent = gate.next().expect("is handed over");
        let waits = take(&mut gate, 1, &[1]).expect("is taken");
        let held = gate.authority;
        gate.set_authority(None).send();
        assert!(matches!(waits.wait(), Err(AppendError::NoAuthority { .. })));
        assert_eq!(gate.in_flight, 1, "what is under way is still owed");
        gate.set_authority(held).send();
        let moved = take(&mut gate, 2, &[1]).map(|_| ());
        assert_eq!(moved, Err(AppendError::HeadMoved { head: EventId::new(1) }));
        let _follows = take(&mut gate, 1, &[1]).expect("follows what is under way");
        drop(sent);
    }

    #[test]
    fn in_doubt_append_is_answered_once_and_stays_in_flight() {
        let mut gate = gate(0);
        let first = take(&mut gate, 0, &[1]).expect("is taken");
        let parts = Arc::new(Mutex::new(gate.next().expect("is handed over").parts));
        gate.under_way.push(Arc::downgrade(&parts));
        let second = take(&mut gate, 1, &[1]).expect("waits");
        gate.answer_unknown().send();
        assert_eq!(first.wait(), Err(AppendError::Unknown));
        assert_eq!((gate.in_flight, gate.pending_entries), (1, 1), "one waits, and an entry is not settled");
        assert!(lock(&parts).is_empty(), "no append is answered twice");
        gate.set_authority(None).send();
        assert!(matches!(second.wait(), Err(AppendError::NoAuthority { .. })), "it was never written");
    }

    #[test]
    fn append_that_consensus_never_received_is_answered_when_it_dies() {
        let log = open_alone(&SimDisk::new(1));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            log.authority().wait_for(Option::is_some).await.expect("it leads");
            let backend: &dyn std::any::Any = &*log.0.backend;
            let raft = backend.downcast_ref::<Raft<TypeConfig, StateMachine>>().expect("the default");

            let answer = take(&mut lock(&log.0.gate), 0, &[1]).expect("is taken");
            let _stuck_in_channel = lock(&log.0.gate).begin(&log.0.gate, raft).expect("is handed over");
            raft.shutdown().await.expect("stops");

            let answer = tokio::time::timeout(Duration::from_secs(10), answer).await;
            assert_eq!(answer.expect("is answered"), Err(AppendError::Unknown));
        });
    }

    #[test]
    fn append_returns_after_consensus_dies() {
        let log = open_alone(&SimDisk::new(1));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            log.authority().wait_for(Option::is_some).await.expect("it leads");
            let backend: &dyn std::any::Any = &*log.0.backend;
            let raft = backend.downcast_ref::<Raft<TypeConfig, StateMachine>>().expect("the default");
            raft.shutdown().await.expect("stops");
            // As if the append had arrived just before the authority ended.
            lock(&log.0.gate).set_authority(gate(0).authority).send();
            let head = log.head().event;
            let answer = log.append(head, Batch::new(vec![Bytes::from_static(b"late")]));
            let answer = tokio::time::timeout(Duration::from_secs(10), answer).await;
            assert!(answer.expect("is answered").is_err());
        });
    }
}
