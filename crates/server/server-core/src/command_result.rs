//! The result of a command, and the channel that returns it.

use holdfast_domain::{Done, Envelope};
use holdfast_types::{DurationMs, EventId};
use std::{any::Any, sync::Arc};
use tokio::sync::oneshot;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandResult {
    /// Executed and durable.
    Executed {
        /// What it created.
        done: Done,
        /// The last event that the command caused.
        event: EventId,
        /// The request had been executed before.
        replayed: bool,
        /// The events it wrote; empty for a repeated request and for commands without a request id.
        caused: Vec<Envelope>,
    },
    /// Refused by a rule.
    Refused {
        /// The problem code.
        code: String,
        /// The message.
        text: String,
        /// The field of the request that is wrong, if one is.
        path: Option<String>,
        /// The event that records the refusal; none if the request id was invalid or the command cannot be decided
        /// yet.
        event: Option<EventId>,
        /// The request had been refused before.
        replayed: bool,
        /// The time after which the same command may succeed, if that is known.
        retry_after: Option<DurationMs>,
    },
    /// Certainly not executed.
    Unavailable {
        /// The log's disk has no space.
        storage_full: bool,
        /// The reason, for people.
        why: String,
    },
    /// The result is unknown until the log answers again.
    Unknown {
        /// The reason, for people.
        why: String,
    },
}

impl CommandResult {
    /// Why the command was not executed, or may not have been; none if it was.
    pub fn failure(self) -> Option<String> {
        match self {
            Self::Executed { .. } => None,
            Self::Refused { text: why, .. } | Self::Unavailable { why, .. } | Self::Unknown { why } => {
                Some(why)
            }
        }
    }
}

/// Kept alive until the command is answered or dropped.
pub type Guard = Arc<dyn Any + Send + Sync>;

/// Returns the result to the caller, which may be gone: the log has the result.
pub(crate) struct Responder {
    // Declared before the sender, so that it is dropped first.
    guard: Option<Guard>,
    answer: oneshot::Sender<CommandResult>,
}

impl Responder {
    /// A responder and the receiver of its answer.
    pub(crate) fn new(guard: Option<Guard>) -> (Self, oneshot::Receiver<CommandResult>) {
        let (answer, answered) = oneshot::channel();
        (Self { guard, answer }, answered)
    }

    /// Releases what was kept, then sends the answer.
    pub(crate) fn respond(self, answer: CommandResult) {
        drop(self.guard);
        let _gone = self.answer.send(answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::sync::oneshot::error::TryRecvError;

    /// Looks for the answer when it is let go of.
    struct DropProbe {
        answered: Mutex<Option<oneshot::Receiver<CommandResult>>>,
        is_first: Arc<AtomicBool>,
    }

    impl Drop for DropProbe {
        fn drop(&mut self) {
            let mut answered = self.answered.lock().take().expect("it was given one");
            self.is_first.store(answered.try_recv() == Err(TryRecvError::Empty), Ordering::SeqCst);
        }
    }

    /// Ends a responder, and returns whether its guard was dropped before the caller saw the outcome.
    fn goes_first(end: impl FnOnce(Responder)) -> bool {
        let is_first = Arc::new(AtomicBool::new(false));
        let probe = Arc::new(DropProbe { answered: Mutex::new(None), is_first: is_first.clone() });
        let (responder, answered) = Responder::new(Some(probe.clone()));
        *probe.answered.lock() = Some(answered);
        drop(probe);
        end(responder);
        is_first.load(Ordering::SeqCst)
    }

    #[test]
    fn request_is_no_longer_in_flight_once_answered() {
        let full = CommandResult::Unavailable { storage_full: true, why: "no space".to_owned() };
        assert!(goes_first(|responder| responder.respond(full)));
        assert!(goes_first(drop), "dropped without a response");
    }
}
