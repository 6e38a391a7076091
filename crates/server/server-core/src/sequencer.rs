//! The sequencer: turns a queue of commands into one batch of events.
//!
//! It decides every command on the durable state plus the decisions that the log has not confirmed yet. Readers never
//! see those. It is plain data and functions: the server runs it in a task, the simulator in a loop over a faulty
//! disk.
//!
//! Invariants:
//! - `request_runs_once`: request ids are checked against the uncommitted state, so duplicates in one batch are found
//!   too.
//! - A command may be answered only once the log is durable up to `watermark`; this includes refusals and repeated
//!   answers.
//! - A batch always fits into the log: the size of one command's events is bounded.

use crate::command_result::CommandResult;
use holdfast_domain::{
    Actor, Command, Context, Envelope, Event, Handled, Rejection, State, Verdict, codec, handle,
};
use holdfast_log::Batch;
use holdfast_types::{Epoch, EventId, RequestId, Timestamp, limits};

/// Commands decided into one batch of the log.
pub(crate) const BATCH_COMMANDS: usize = 512;
/// The largest encoded event: one that holds all the values a request body can bring, with room for the rest.
const EVENT_BYTES: usize = (2 << 20) + (64 << 10);

/// A command in the queue.
#[derive(Clone, Debug)]
pub struct Proposal {
    pub command: Command,
    /// Who submitted it.
    pub actor: Actor,
    /// The last event of the state on which the caller was authorized; none for internal commands.
    pub judged: Option<EventId>,
    /// The request id and the SHA-256 of the body, for commands from outside.
    pub request: Option<(RequestId, [u8; 32])>,
    /// The event that a reconciler reacts to.
    pub cause: Option<EventId>,
}

/// A batch and the results of its commands.
#[derive(Clone, Debug)]
pub struct Decided {
    /// The head that the log must have.
    pub expected_head: EventId,
    /// The encoded events; empty if nothing is written.
    pub batch: Batch,
    /// The decoded events.
    pub envelopes: Vec<Envelope>,
    /// One answer for each proposal, in order; valid once the log is durable up to the last event.
    pub answers: Vec<CommandResult>,
    /// The state after the batch; published once it is durable.
    pub state: State,
}

/// The single writer. See the module documentation.
#[derive(Clone, Debug)]
pub struct Sequencer {
    pending_state: State,
    epoch: Epoch,
}

/// An event in its envelope, and its encoding for the log.
struct SealedEvent {
    envelope: Envelope,
    bytes: Vec<u8>,
}

impl Sequencer {
    /// Continues from `durable` in this epoch.
    pub fn new(durable: State, epoch: Epoch) -> Self {
        Self { pending_state: durable, epoch }
    }

    /// Discards uncommitted decisions and continues from `durable`.
    pub fn reset(&mut self, durable: State) {
        self.pending_state = durable;
    }

    /// The time of the newest decided event.
    pub fn time(&self) -> Timestamp {
        self.pending_state.at
    }

    /// Decides proposals in order until the batch is full.
    ///
    /// The result has one answer for each proposal that was decided. The caller keeps the rest for the next batch.
    pub fn decide<'p>(
        &mut self,
        proposals: impl IntoIterator<Item = &'p Proposal>,
        now: Timestamp,
        random: impl Fn() -> u128,
    ) -> Decided {
        let state_before = self.pending_state.clone();
        // The log's time never goes back, except by an explicit correction.
        let mut now = now.max(self.pending_state.at);

        let proposals = proposals.into_iter().take(BATCH_COMMANDS);
        let (capacity, _) = proposals.size_hint();
        let mut envelopes: Vec<Envelope> = Vec::with_capacity(capacity);
        let mut encoded_events = Vec::with_capacity(capacity);
        let mut answers = Vec::with_capacity(capacity);
        let mut batch_bytes = 0;

        for proposal in proposals {
            // One command may write up to half a batch, so the next one might not fit.
            if batch_bytes > limits::BATCH_BYTES / 2 {
                break;
            }

            let context = Context {
                now,
                actor: proposal.actor,
                judged: proposal.judged,
                request: proposal.request,
                cause: proposal.cause,
                random: random(),
            };
            let (events, outcome) = match handle(&self.pending_state, &proposal.command, &context) {
                Handled::Decided { events, outcome } => (events, outcome),
                Handled::Repeated(earlier) => {
                    // The client has resent a request, and gets the answer of the first attempt.
                    answers.push(repeated(earlier.verdict, earlier.event));
                    continue;
                }
                // This kind of rejection leaves no trace in the log.
                Handled::Rejected(rejection) => {
                    answers.push(refused(&rejection, None));
                    continue;
                }
            };

            let sealed_events = match self.apply_and_encode(events, &context) {
                Ok(sealed_events) => sealed_events,
                Err(rejection) => {
                    // Undo the command's changes by replaying the batch up to here. This is rare, so it is cheaper
                    // than copying the state before every command.
                    self.pending_state = state_before.clone();
                    for envelope in &envelopes {
                        self.pending_state.apply(envelope);
                    }
                    answers.push(refused(&rejection, None));
                    continue;
                }
            };

            let has_events = !sealed_events.is_empty();
            let last_event = has_events.then_some(self.pending_state.head);

            // An event may have corrected the log's time. The next command continues from the corrected time.
            if has_events {
                now = self.pending_state.at;
            }

            // Add the events to the batch. The answer to a client's request also lists the events that it caused.
            let mut caused = Vec::new();
            for SealedEvent { envelope, bytes } in sealed_events {
                if proposal.request.is_some() {
                    caused.push(envelope.clone());
                }
                batch_bytes += bytes.len();
                encoded_events.push(bytes.into());
                envelopes.push(envelope);
            }

            // The `outcome` of a decided command can still be a refusal. That refusal is recorded in the log, so that
            // a resent request gets the same answer.
            let answer = match outcome {
                Ok(done) => {
                    CommandResult::Executed { done, event: self.pending_state.head, replayed: false, caused }
                }
                Err(rejection) => refused(&rejection, last_event),
            };
            answers.push(answer);
        }

        let batch = Batch::new(encoded_events);
        let expected_head = state_before.head;
        Decided { expected_head, batch, envelopes, answers, state: self.pending_state.clone() }
    }

    /// Applies and encodes the events of one command. On an error the uncommitted state must be restored.
    fn apply_and_encode(
        &mut self,
        events: Vec<Event>,
        context: &Context,
    ) -> Result<Vec<SealedEvent>, Rejection> {
        let mut sealed_events = Vec::with_capacity(events.len());
        let mut command_bytes = 0;
        let epoch = self.epoch;

        for envelope in self.pending_state.record(events, |state, event| seal(state, epoch, event, context)) {
            let bytes = codec::encode(&envelope);
            command_bytes += bytes.len();
            if bytes.len() > EVENT_BYTES || command_bytes > limits::BATCH_BYTES / 2 {
                let what = "bytes written by one command".to_owned();
                return Err(Rejection::TooMany { what, limit: EVENT_BYTES as u64 });
            }
            sealed_events.push(SealedEvent { envelope, bytes });
        }
        Ok(sealed_events)
    }
}

/// The envelope of the event that follows `state`, without its scope.
fn seal(state: &State, epoch: Epoch, event: Event, context: &Context) -> Envelope {
    Envelope {
        id: state.head.next(),
        epoch,
        at: match event {
            Event::ClockCorrected { to, .. } => to,
            _ => context.now,
        },
        actor: context.actor,
        request: context.request.map(|(request, _)| request),
        cause: context.cause,
        sequence: state.next_sequence(event.subject()),
        scope: None,
        event,
    }
}

fn refused(rejection: &Rejection, event: Option<EventId>) -> CommandResult {
    CommandResult::Refused {
        code: rejection.code().into(),
        text: rejection.to_string(),
        path: rejection.path(),
        event,
        replayed: false,
        retry_after: rejection.retry_after(),
    }
}

fn repeated(verdict: Verdict, event: EventId) -> CommandResult {
    match verdict {
        Verdict::Executed(done) => {
            CommandResult::Executed { done, event, replayed: true, caused: Vec::new() }
        }
        Verdict::Refused { code, text, path } => {
            CommandResult::Refused { code, text, path, event: Some(event), replayed: true, retry_after: None }
        }
        Verdict::Voided => unreachable!("a voided request is unacceptable, never repeated"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::create_namespace;
    use holdfast_domain::{
        ClusterCommand, NewToken,
        config::{ConfigCommand, Edit, Inherits, Put, Value},
    };
    use holdfast_types::ValueKind;
    use std::sync::Arc;

    fn begin(cluster: String) -> Proposal {
        let owner = NewToken { name: "owner".parse().expect("a name"), hash: [1; 32], expires: None };
        let org = "main".parse().expect("a name");
        let command = Command::Cluster(ClusterCommand::Bootstrap { cluster, org, owner });
        Proposal { command, actor: Actor::System, judged: None, request: None, cause: None }
    }

    #[test]
    fn rejects_oversized_event_without_side_effects() {
        let mut sequencer = Sequencer::new(State::default(), Epoch::new(1));
        let large = begin("x".repeat(EVENT_BYTES));
        let decided = sequencer.decide(&[large, begin("small".into())], Timestamp::from_ms(1), || 7);
        assert!(
            matches!(&decided.answers[0], CommandResult::Refused { code, event: None, .. } if code == "too_many")
        );
        assert!(matches!(decided.answers[1], CommandResult::Executed { .. }), "{:?}", decided.answers);
        assert_eq!((decided.state.cluster.as_str(), decided.envelopes[0].id), ("small", EventId::new(1)));
    }

    #[test]
    fn oversized_command_does_not_undo_earlier_commands() {
        let mut sequencer = Sequencer::new(State::default(), Epoch::new(1));
        let proposal = |command| Proposal { command: Command::Config(command), ..begin(String::new()) };
        let counter = std::cell::Cell::new(0);
        let mut decide = |proposals: &[Proposal], ms| {
            sequencer.decide(proposals, Timestamp::from_ms(ms), || counter.replace(counter.get() + 1))
        };
        let org = *decide(&[begin("small".into())], 1).state.orgs.keys().next().expect("an org");
        let create = |path: &str| proposal(create_namespace(org, path, Inherits::Front));
        let state = decide(&[create("a")], 2).state;
        let namespace = *state.config.namespaces.keys().next().expect("a namespace");
        // Two of the largest values are all that one write may have, and there is no room for so many long keys.
        let edit = |nth: usize| {
            let size = if nth < 2 { limits::CONFIG_VALUE_BYTES } else { 0 };
            let value = Value::new(ValueKind::Binary, &vec![0; size], "", &[]).expect("a value");
            let key = format!("{nth:03}{}", "k".repeat(limits::CONFIG_KEY_BYTES - 3)).parse().expect("a key");
            Edit { key, put: Put::Set(Arc::new(value)), expect: None }
        };
        let edits = (0..limits::CONFIG_KEYS_PER_WRITE_MAX).map(edit).collect();
        let large = proposal(ConfigCommand::Write { namespace, edits, note: "".into() });
        let decided = decide(&[create("b"), large, create("c")], 3);
        assert!(matches!(&decided.answers[1], CommandResult::Refused { code, .. } if code == "too_many"));
        let namespaces = &decided.state.config.namespaces;
        assert_eq!((namespaces.len(), namespaces[&namespace].values, decided.envelopes.len()), (3, 0, 2));
    }
}
