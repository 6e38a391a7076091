//! Failpoints: points in an operation at which a test may kill or stop this process.
//!
//! Between two failpoints lies one step that may or may not have happened when a process dies. In builds with debug
//! assertions, `HOLDFAST_KILL_AT` names a file. If it holds the name of a failpoint, the process that reaches it
//! removes the file and sends itself SIGKILL. A number after the name sets how often it is reached first, and a final
//! `stop` sends SIGSTOP instead. A final `panic` or `hang` affects only the thread: it hangs until a file of the same
//! name with the extension `wake` appears, which it removes. Release builds contain none of this.
//!
//! ```text
//! promotion.told 3        the third answer of a voter kills
//! handover.caught_up stop the process stops there until it gets SIGCONT
//! ```
//!
//! The `fail` crate does not fit: it has no action that kills, its points are unchecked strings, and it reads its
//! configuration once at startup, so each failpoint would need its own processes.

macro_rules! boundaries {
    ($($(#[$what:meta])* $variant:ident = $name:literal,)*) => {
        /// A failpoint; see the module documentation.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Failpoint {
            $($(#[$what])* $variant,)*
        }

        impl Failpoint {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The failpoint's name in tests.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

boundaries! {
    /// The candidate of a promotion is about to ask the first voter.
    PromotionAsked = "promotion.asked",
    /// One more voter has answered the candidate, or is silent.
    PromotionAnswered = "promotion.told",
    /// A majority would vote for the candidate.
    PromotionValidated = "promotion.validated",
    /// The candidate's epoch is committed, but not reported yet.
    PromotionSucceeded = "promotion.succeeded",
    /// A voter is asked whether it would vote.
    PromiseAsked = "promise.asked",
    /// A confirmation is in the journal, and the act has not started.
    ActConfirmed = "act.confirmed",
    /// The outcome of an act is in the journal, but not reported yet.
    ActEnded = "act.ended",
    /// A candidate's own vote is not durable yet.
    VoteOwn = "vote.own",
    /// A candidate's own vote is durable, and no other vote was requested yet.
    VoteOwnDurable = "vote.own.durable",
    /// A voter's vote for another is not durable yet.
    VoteGiven = "vote.given",
    /// A vote for another member is durable, and was not answered.
    VoteGivenDurable = "vote.given.durable",
    /// An election is won, and the entry that opens the epoch is not submitted.
    EpochOpening = "epoch.opening",
    /// The epoch's entry is submitted to the new leader's log, and not durable anywhere.
    EpochAppended = "epoch.appended",
    /// The epoch's entry is durable at the new leader, and not known to be committed.
    EpochDurable = "epoch.durable",
    /// The epoch's entry is durable at another member, and not acknowledged.
    EpochCopied = "epoch.copied",
    /// The epoch's entry is committed, as the new leader knows.
    EpochCommitted = "epoch.committed",
    /// The epoch's entry is committed, as another member has learnt.
    EpochLearned = "epoch.learned",
    /// The target of a handover knows why it is to lead.
    HandoverAnnounced = "handover.told",
    /// The target has noted why it is to lead, and not answered.
    HandoverExpected = "handover.expected",
    /// The old leader has answered its requests in flight and accepts no new ones.
    HandoverDrained = "handover.drained",
    /// The target has caught up.
    HandoverCaughtUp = "handover.caught_up",
    /// The target is asked to start an election, and has not begun.
    HandoverTaking = "handover.taking",
    /// The target has confirmed that it starts an election.
    HandoverAsked = "handover.asked",
    /// The epoch of the target is committed at the old leader.
    HandoverTaken = "handover.taken",
    /// A damaged record is detected, and no peer was asked for it yet.
    RepairBegun = "repair.begun",
    /// Some lost entries are fetched and staged.
    RepairTaken = "repair.taken",
    /// All lost entries are fetched, and the damaged files are quarantined.
    RepairKept = "repair.kept",
    /// The marker for replacing the damaged files is durable.
    RepairMarked = "repair.marked",
    /// One of them is replaced.
    RepairReplaced = "repair.replaced",
    /// All are replaced, and the marker still exists.
    RepairDone = "repair.done",
    /// A joining server is a member, but was not told yet.
    MemberAdmitted = "member.admitted",
    /// A write is parsed and authorized, and not submitted to the sequencer.
    WriteReceived = "write.received",
    /// A batch with a request is decided, and not handed to the log.
    WriteDecided = "write.decided",
    /// Such a batch is durable, but not acknowledged yet.
    WriteDurable = "write.durable",
    /// The verdict on a write is known to its handler, and not answered.
    WriteAnswered = "write.answered",
    /// An act was explained, and its token is not handed out yet.
    ActExplained = "act.explained",
    /// The token of an act is consumed, and the confirmation is not recorded yet.
    ActJudged = "act.judged",
    /// An act is executed, and its outcome is not in the journal yet.
    ActDone = "act.done",
    /// A webhook has accepted an event, and the delivery is not recorded yet.
    WebhookArrived = "webhook.arrived",
    /// Edges answer a challenge, and the CA was not told.
    ChallengeOffered = "challenge.offered",
    /// The CA has issued a certificate, and the log does not have it.
    CertificateReceived = "certificate.received",
    /// A data key is wrapped by the newest master key, and others may not be.
    KeyWrapped = "key.wrapped",
    /// A planner has placed instances, and nothing of it is submitted.
    PlacementPlanned = "placement.planned",
    /// The command line has a request id for a write, and has sent nothing.
    CallBegun = "call.begun",
    /// The command line has the explanation of an act, and has not confirmed it.
    CallExplained = "call.explained",
    /// The command line has the outcome of a write, and has not printed it.
    CallAnswered = "call.answered",
}

impl Failpoint {
    /// Marks this failpoint as reached, which may kill or stop the process.
    #[inline]
    pub fn reached(self) {
        #[cfg(debug_assertions)]
        armed::trigger(self);
    }
}

#[cfg(debug_assertions)]
mod armed {
    use super::Failpoint;
    use rustix::process::{Signal, getpid, kill_process};
    use std::{
        fs,
        path::PathBuf,
        sync::{Mutex, OnceLock, PoisonError},
    };

    /// Parses the file: the failpoint, its count, and what to do instead of kill.
    fn parse(text: &str) -> Option<(&str, u32, &str)> {
        let mut words = text.split_whitespace();
        let name = words.next()?;
        let rest: Vec<&str> = words.collect();
        let times = rest.iter().find_map(|word| word.parse().ok()).unwrap_or(1);
        let action = rest.into_iter().find(|word| ["stop", "panic", "hang"].contains(word));
        Some((name, times, action.unwrap_or_default()))
    }

    /// Injects a fault if a test has armed `failpoint`.
    ///
    /// The variable `HOLDFAST_KILL_AT` names a file that holds a failpoint's name, a count and an action. Each call
    /// for that failpoint counts down. The last call performs the action: it kills, stops, hangs or panics.
    pub(super) fn trigger(failpoint: Failpoint) {
        static FILE: OnceLock<Option<PathBuf>> = OnceLock::new();
        // Serializes the counting of failpoints that are reached concurrently.
        static COUNTING: Mutex<()> = Mutex::new(());
        let Some(file) = FILE.get_or_init(|| std::env::var_os("HOLDFAST_KILL_AT").map(PathBuf::from)) else {
            return;
        };

        let counting = COUNTING.lock().unwrap_or_else(PoisonError::into_inner);
        let text = fs::read_to_string(file).unwrap_or_default();
        let Some((name, remaining, action)) = parse(&text) else { return };
        if name != failpoint.name() {
            return;
        }

        if remaining > 1 {
            fs::write(file, format!("{name} {} {action}", remaining - 1))
                .expect("the failpoint file is writable");
            return;
        }

        fs::remove_file(file).expect("the failpoint file is writable");
        if matches!(action, "panic" | "hang") {
            drop(counting);
            if action == "panic" {
                panic!("a test panics at {name}");
            }

            // Hang until the test creates the file with the extension `wake`. Removing it fails while it is missing.
            while fs::remove_file(file.with_extension("wake")).is_err() {
                std::thread::park_timeout(std::time::Duration::from_millis(20));
            }
            return;
        }

        let stops = action == "stop";
        tracing::warn!(boundary = name, stops, "a test ends this process here");
        let signal = if stops { Signal::STOP } else { Signal::KILL };
        kill_process(getpid(), signal).expect("a process may signal itself");
    }

    #[cfg(test)]
    mod tests {
        use super::*;
        use std::collections::BTreeSet;

        #[test]
        fn parses_failpoint_name_count_and_action() {
            assert_eq!(parse(""), None);
            assert_eq!(parse("vote.own\n"), Some(("vote.own", 1, "")));
            assert_eq!(parse("promotion.told 3"), Some(("promotion.told", 3, "")));
            assert_eq!(parse("act.ended 2 stop"), Some(("act.ended", 2, "stop")));
        }

        #[test]
        fn failpoint_names_are_unique() {
            let names: BTreeSet<&str> = Failpoint::ALL.iter().map(|boundary| boundary.name()).collect();
            assert_eq!(names.len(), Failpoint::ALL.len());
        }
    }
}
