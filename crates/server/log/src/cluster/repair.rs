//! Repairs the damaged log of a member with entries from the other members.
//!
//! ```text
//!   damage ─► at the end ─► is there a leader? ─► fetch entries up to the end of its log ──┐
//!      │                       │ no                                                       ├─► start consensus
//!      │                       └─► fetch entries up to the readable end of this log ──────┤
//!      └─► in the middle ─► fetch entries up to the next readable one, from any member ───┘
//! ```
//!
//! Consensus does not run during a repair, so this node neither votes nor acknowledges entries. `docs/internals/log.md` explains why
//! it may do so afterwards.

use super::{
    log::ClusterLog,
    transport::TransportError,
    type_config::{Member, decode_members},
};
use crate::{
    Head,
    wal::{Export, Options, Repair, RepairError, Repaired},
};
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use holdfast_os::{Disk, Failpoint};
use holdfast_types::{Backoff, DurationMs, Index, NodeId};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// Approximate bytes of entries that a peer sends at once for a repair; at least one entry.
const REPAIR_CHUNK_BYTES: usize = 4 << 20;
/// The timeout for a leader to confirm its leadership and sync its log.
const REPAIR_LEADER_SYNC_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// How long a repair looks for a leader; after that, readable entries beyond the damage are proof enough.
const REPAIR_LEADER_WAIT: DurationMs = DurationMs::from_secs(3);
/// A member with a damaged log gives up if no peer responds for this long.
const REPAIR_NO_PEER_TIMEOUT: DurationMs = DurationMs::from_secs(30);
/// Damaged regions of a log that are repaired in one start.
const REPAIR_REGIONS_MAX: usize = 64;

/// A request from a member with a damaged log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Whether the receiver leads, and the end of its log.
    Lead,
    /// The entries after `after`, up to `until`.
    Entries {
        /// The head before the first wanted entry, as encoded by [`Head::to_bytes`].
        after: Vec<u8>,
        /// The last wanted entry.
        until: Index,
    },
}

/// The response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairResponse {
    /// The receiver leads. The end of its log, as encoded by [`Head::to_bytes`].
    Leads(Vec<u8>),
    /// Entries, as encoded by [`crate::wal::ExportedEntry::put`].
    Entries(Vec<u8>),
    /// The receiver has a different entry at `after`.
    Differs,
    /// The log of the receiver ends earlier.
    Short,
}

/// Connections to the other members.
pub trait Others: Send + Sync {
    /// Sends a request to a member, which has `REPAIR_RESPONSE_TIMEOUT` to respond.
    fn ask(
        &self,
        to: NodeId,
        member: &Member,
        question: &Question,
    ) -> BoxFuture<'static, Result<RepairResponse, TransportError>>;

    /// Reports progress.
    fn report_status(&self, how: &str);
}

/// Why a damaged log was not repaired. The damaged files are unchanged, and fetched entries are kept for
/// the next attempt.
#[derive(Debug, thiserror::Error)]
pub enum NotRepaired {
    /// There is no other member.
    #[error("{what}; there is no other member to repair it from")]
    Alone {
        /// The damage.
        what: String,
    },
    /// No member answered.
    #[error("{what}; no other member answered within {}: {why}", REPAIR_NO_PEER_TIMEOUT)]
    NoAnswer {
        /// The damage.
        what: String,
        /// The result of each request.
        why: String,
    },
    /// The repair is not possible.
    #[error("{what}; it cannot be repaired")]
    Failed {
        /// The damage.
        what: String,
        /// The reason.
        #[source]
        source: RepairError,
    },
    /// The damaged part cannot be determined.
    #[error(transparent)]
    Unread(RepairError),
    /// More parts are damaged than are repaired in one start.
    #[error("more than {} regions of the log are damaged; check the disk", REPAIR_REGIONS_MAX)]
    Endless {
        /// The log directory.
        dir: PathBuf,
    },
}

/// Repairs the log of a stopped member with entries from the other members, and resumes an interrupted
/// repair. Does nothing if the log opens.
///
/// Retries as long as any member answers; drop the future to cancel.
///
/// # Errors
/// See [`NotRepaired`].
pub async fn repair(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    options: &Options,
    others: &dyn Others,
) -> Result<Vec<Repaired>, NotRepaired> {
    repair_within(disk, dir, options, others, &RepairTimeouts::default()).await
}

/// Timeouts of a repair.
#[derive(Clone, Copy, Debug)]
pub(super) struct RepairTimeouts {
    pub leader: Duration,
    pub alone: Duration,
}

impl Default for RepairTimeouts {
    fn default() -> Self {
        Self { leader: REPAIR_LEADER_WAIT.into(), alone: REPAIR_NO_PEER_TIMEOUT.into() }
    }
}

/// Repairs the log in `dir` with entries from the other members, one damaged range at a time, until it can be opened.
pub(super) async fn repair_within(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    options: &Options,
    others: &dyn Others,
    waits: &RepairTimeouts,
) -> Result<Vec<Repaired>, NotRepaired> {
    let mut repaired = Vec::new();
    for _ in 0..REPAIR_REGIONS_MAX {
        let Some(work) = Repair::begin(disk, dir, options).map_err(NotRepaired::Unread)? else {
            return Ok(repaired);
        };
        let what = work.problem().to_string();
        let failed = |source| NotRepaired::Failed { what: what.clone(), source };

        let own_id = work.node();
        let members = work.members().map_err(|error| failed(error.into()))?;
        let members = members.and_then(|members| decode_members(&members).ok());
        let nodes = members.iter().flat_map(|members| members.nodes());
        let peers: BTreeMap<NodeId, Member> = nodes
            .filter(|(node, _)| **node != own_id)
            .map(|(node, member)| (*node, member.clone()))
            .collect();
        if peers.is_empty() {
            return Err(NotRepaired::Alone { what });
        }

        Failpoint::RepairBegun.reached();
        others.report_status(&what);
        tracing::warn!(%what, members = peers.len(),
            "damaged record; fetching the lost entries from other members");

        let run = RepairRun { others, peers, what: what.clone(), waits: *waits };
        let outcome = run.restore(work).await?;
        let (first_entry, last_entry) = outcome.entries;
        tracing::warn!(%what, first = %first_entry, last = %last_entry, kept = ?outcome.kept,
            "log repaired; the damaged files are kept");
        repaired.push(outcome);
    }
    Err(NotRepaired::Endless { dir: dir.into() })
}

/// The repair of one damaged range.
struct RepairRun<'a> {
    others: &'a dyn Others,
    peers: BTreeMap<NodeId, Member>,
    what: String,
    waits: RepairTimeouts,
}

/// The result of fetching entries from one member.
enum Fetched {
    /// All entries up to the goal were fetched.
    All,
    /// The member has different entries before the damage.
    Differs,
    /// The member did not return the entries.
    Failed(String),
}

/// When a member last answered, and the last result of each.
struct Replies {
    last_answer_at: Instant,
    answers: BTreeMap<NodeId, String>,
}

impl Replies {
    fn record(&mut self, node: NodeId, answer: Result<&str, &TransportError>) {
        let answered = matches!(answer, Ok(_) | Err(TransportError::Refused(_)));
        if answered {
            self.last_answer_at = Instant::now();
        }
        let text = answer.map_or_else(ToString::to_string, str::to_owned);
        self.answers.insert(node, text);
    }

    fn text(&self) -> String {
        let each = self.answers.iter().map(|(node, text)| format!("{node}: {text}"));
        each.collect::<Vec<_>>().join("; ")
    }
}

impl RepairRun<'_> {
    /// Fetches the lost entries of one damaged range from the other members, and completes its repair.
    ///
    /// It retries until it succeeds, or until no member has answered for too long.
    async fn restore(&self, mut work: Repair) -> Result<Repaired, NotRepaired> {
        let failed = |source| NotRepaired::Failed { what: self.what.clone(), source };
        let started_at = Instant::now();
        let mut replies = Replies { last_answer_at: started_at, answers: BTreeMap::new() };
        let mut backoff = Backoff::peer();
        loop {
            // Damage at the end of the log is repaired from the leader, if there is one.
            if work.is_end()
                && let Some((leader, end)) =
                    self.fetch_from_leader(&mut work, &mut replies).await.map_err(failed)?
            {
                return work.finish(&end, Some(leader)).map_err(failed);
            }

            // Otherwise any member can supply the entries up to `work.target()`, which the undamaged records show.
            // If the end of the log is damaged, first wait some time for a leader to appear.
            let is_within_leader_wait = started_at.elapsed() < self.waits.leader;
            let awaits_leader = work.is_end() && is_within_leader_wait;
            if let Some(end) = work.target().filter(|_| !awaits_leader)
                && self.fetch_from_any_member(&mut work, end, &mut replies).await.map_err(failed)?
            {
                return work.finish(&end, None).map_err(failed);
            }

            if replies.last_answer_at.elapsed() >= self.waits.alone {
                return Err(NotRepaired::NoAnswer { what: self.what.clone(), why: replies.text() });
            }
            self.others.report_status(&format!(
                "{}; requesting the lost entries: {}",
                self.what,
                replies.text()
            ));
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }

    /// Fetches everything up to the end of the current leader's log. Returns the leader and that end.
    async fn fetch_from_leader(
        &self,
        work: &mut Repair,
        replies: &mut Replies,
    ) -> Result<Option<(NodeId, Head)>, RepairError> {
        let Some((node, end)) = self.leader(replies).await else { return Ok(None) };
        loop {
            match self.fetch(work, node, &end, replies).await? {
                Fetched::All => return Ok(Some((node, end))),
                Fetched::Differs => work.step_back()?,
                Fetched::Failed(why) => {
                    replies.answers.insert(node, why);
                    return Ok(None);
                }
            }
        }
    }

    /// Fetches everything up to an end that the readable part of the local log proves, from any
    /// member.
    async fn fetch_from_any_member(
        &self,
        work: &mut Repair,
        end: Head,
        replies: &mut Replies,
    ) -> Result<bool, RepairError> {
        let mut differ = 0;
        for node in self.peers.keys() {
            match self.fetch(work, *node, &end, replies).await? {
                Fetched::All => return Ok(true),
                Fetched::Differs => {
                    replies.record(*node, Ok("its log has diverged"));
                    differ += 1;
                }
                Fetched::Failed(why) => {
                    replies.answers.insert(*node, why);
                }
            }
        }
        if differ == self.peers.len() && work.extend_damage_to_end()? {
            tracing::warn!(
                what = self.what,
                "no member has the entries after the damage: they were never committed"
            );
        }
        Ok(false)
    }

    /// Finds the current leader and the end of its log.
    async fn leader(&self, replies: &mut Replies) -> Option<(NodeId, Head)> {
        let requests = self.peers.iter().map(|(node, member)| {
            let answer = self.others.ask(*node, member, &Question::Lead);
            async move { (*node, answer.await) }
        });
        let mut leader = None;
        for (node, answer) in join_all(requests).await {
            match answer {
                Ok(RepairResponse::Leads(end)) => {
                    replies.record(node, Ok("it leads"));
                    let end = end.try_into().ok().map(|end| Head::from_bytes(&end));
                    leader = leader.or(end.map(|end| (node, end)));
                }
                Ok(_) => replies.record(node, Ok("unexpected response")),
                Err(error) => replies.record(node, Err(&error)),
            }
        }
        leader
    }

    /// Fetches the entries up to `target` from the member `node`, and adds them to the repair `work`.
    async fn fetch(
        &self,
        work: &mut Repair,
        node: NodeId,
        target: &Head,
        replies: &mut Replies,
    ) -> Result<Fetched, RepairError> {
        let member = &self.peers[&node];

        // An earlier attempt may have fetched beyond this target.
        if work.head().index > target.index {
            work.start_over()?;
        }

        loop {
            let head = work.head();
            let has_fetched_entries = work.has_begun();
            if head.index >= target.index {
                // Enough entries are there. If they end at another head than `target`, any fetched ones are dropped.
                let is_at_target = head == *target;
                return match (is_at_target, has_fetched_entries) {
                    (true, _) => Ok(Fetched::All),
                    (false, true) => {
                        work.start_over()?;
                        Ok(Fetched::Failed("its entries do not end at the expected entry".into()))
                    }
                    (false, false) => Ok(Fetched::Differs),
                };
            }

            let question = Question::Entries { after: head.to_bytes().to_vec(), until: target.index };
            let answer = self.others.ask(node, member, &question).await;
            replies.record(node, answer.as_ref().map(|_| "it answers"));
            match answer {
                Ok(RepairResponse::Entries(entries)) if !entries.is_empty() => {
                    match work.take(Bytes::from(entries)) {
                        Ok(()) => self.others.report_status(&format!(
                            "{}; recovered entry {} of {}",
                            self.what,
                            work.head().index,
                            target.index
                        )),
                        Err(RepairError::Foreign(why)) => {
                            work.start_over()?;
                            return Ok(Fetched::Failed(why));
                        }
                        Err(error) => return Err(error),
                    }
                }
                // The member's log does not have the entries that were fetched so far. The cluster may have
                // truncated them since, so drop them and ask again.
                Ok(RepairResponse::Differs) if has_fetched_entries => work.start_over()?,
                Ok(RepairResponse::Differs) => return Ok(Fetched::Differs),
                Ok(RepairResponse::Short) => return Ok(Fetched::Failed("its log is too short".into())),
                Ok(_) => return Ok(Fetched::Failed("unexpected response".into())),
                Err(error) => return Ok(Fetched::Failed(error.to_string())),
            }
        }
    }
}

impl ClusterLog {
    /// Answers a request from another member that is repairing its damaged log.
    ///
    /// # Errors
    /// The request cannot be answered. The message is sent to the other member.
    pub async fn answer(&self, question: Question) -> Result<RepairResponse, String> {
        match question {
            Question::Lead => {
                let confirmation =
                    tokio::time::timeout(REPAIR_LEADER_SYNC_TIMEOUT.into(), self.end_of_leader()).await;
                let end =
                    confirmation.map_err(|_| "it did not confirm its leadership in time".to_owned())??;
                Ok(RepairResponse::Leads(end.to_bytes().to_vec()))
            }
            Question::Entries { after, until } => {
                let after: [u8; Head::BYTES] =
                    after.try_into().map_err(|_| "invalid log head length".to_owned())?;
                let cluster_log = self.clone();
                let after = Head::from_bytes(&after);
                let export_task = holdfast_os::blocking(move || {
                    let member_log = &cluster_log.0.log;
                    let exported = member_log.export(&after, until, REPAIR_CHUNK_BYTES);
                    // If this member's own log is damaged too, note that for a repair at its next start.
                    exported.inspect_err(|error| member_log.note_damage(error))
                });
                match export_task.await.map_err(|error| error.to_string())? {
                    Ok(Export::Entries(entries)) => Ok(RepairResponse::Entries(entries)),
                    Ok(Export::Differs) => Ok(RepairResponse::Differs),
                    Ok(Export::Short) => Ok(RepairResponse::Short),
                    Err(error) => Err(error.to_string()),
                }
            }
        }
    }

    /// The end of this log, if this node leads: a majority has confirmed it since the request, and
    /// all entries are durable.
    async fn end_of_leader(&self) -> Result<Head, String> {
        self.linearizable().await?;
        let log = &self.0.log;
        let newest = log.newest();
        let mut durable = log.durable();
        durable.wait_for(|index| *index >= newest).await.map_err(|_| "its log has stopped".to_owned())?;
        let end = log.tail();
        if end.index < newest { Err("it is no longer the leader".into()) } else { Ok(end) }
    }
}
