//! Health checks between members: clock, disk, fitness to lead, and how far the leader has committed.
//!
//! Every answer is dated by the time its request was sent, on a monotonic clock. So an answer that waited
//! in a buffer while this process was stopped never looks newer than it is.

use super::{
    log::{ClusterLog, Inner, lock},
    transport::{Message, TransportError},
    type_config::{Member, TypeConfig},
};
use crate::{
    Clocks,
    cluster_time::{ClockReadings, Reading},
    wal::Mistake,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use holdfast_types::{DurationMs, EventId, NodeId, Timestamp, limits};
use openraft::{ServerState, alias::WatchReceiverOf, async_runtime::watch::WatchReceiver as _};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};
use tokio::time::Instant;

/// How long a leader may take to report its commit index. Its own disk must have stored the entries
/// first: at most two syncs, and a disk that needs longer than [`limits::DISK_STALL_THRESHOLD`] for one counts as
/// hanging.
const LEADER_RESPONSE_TIMEOUT: Duration = Duration::from_millis(2 * limits::DISK_STALL_THRESHOLD.as_ms());

/// The reasons why a member should not lead, as a bit set. Releases that do not know a bit still see that
/// it is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfit(u32);

impl Unfit {
    /// The disk of the log is full.
    pub const SPACE: Self = Self(1);
    /// The disk of the log does not answer.
    pub const DISK: Self = Self(1 << 1);
    /// The clock differs from that of the majority.
    pub const CLOCK: Self = Self(1 << 2);
    /// The master key for secrets is missing.
    pub const KEYS: Self = Self(1 << 3);
    /// The member has entries that the database lacks. No member leads meanwhile.
    pub const HISTORY: Self = Self(1 << 4);
    const DESCRIPTIONS: [(Self, &str); 5] = [
        (Self::SPACE, "the disk of its log is full"),
        (Self::DISK, "the disk of its log does not answer"),
        (Self::CLOCK, "its clock is wrong"),
        (Self::KEYS, "it lacks the master key"),
        (Self::HISTORY, "it has entries that the database lacks"),
    ];

    /// Whether the set is empty.
    pub const fn is_none(self) -> bool {
        self.0 == 0
    }

    /// Whether all of `those` are set.
    pub const fn has(self, bits: Self) -> bool {
        self.0 & bits.0 == bits.0
    }

    /// Sets or clears these bits.
    #[must_use]
    pub const fn set(self, bits: Self, holds: bool) -> Self {
        Self(if holds { self.0 | bits.0 } else { self.0 & !bits.0 })
    }
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let descriptions = Self::DESCRIPTIONS.into_iter().filter(|(flag, _)| self.has(*flag));
        let descriptions: Vec<_> = descriptions.map(|(_, description)| description).collect();
        f.write_str(if descriptions.is_empty() { "unknown reason" } else { "" })?;
        f.write_str(&descriptions.join("; "))
    }
}

/// A member's answer to a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// The time by its clock.
    pub clock: Timestamp,
    /// The last committed event at the time of the request, or a later one. Only set by a leader that
    /// a majority has confirmed since.
    pub committed: Option<EventId>,
    /// Why it should not lead.
    pub unfit: Unfit,
}

/// The last health check that another member answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checked {
    /// When the request was sent.
    pub requested_at: Instant,
    /// How long the answer took.
    pub took: Duration,
    /// The steady time ([`holdfast_os::Clock::steady`]) when the answer arrived.
    pub steady: Timestamp,
    /// The answer.
    pub health: Health,
}

/// Health of the other members, and the reasons why this one should not lead.
#[derive(Debug, Default)]
pub(super) struct Monitor {
    checked: BTreeMap<NodeId, Checked>,
    /// The event format that each other member reads; members that have not answered are missing.
    formats: BTreeMap<NodeId, u32>,
    members: BTreeSet<NodeId>,
    unfit: Unfit,
    /// The last cluster time that this member knew as a voter, and the steady time then.
    last_time: Option<(Timestamp, Timestamp)>,
    /// Members whose clocks were off at the last check.
    off: BTreeSet<NodeId>,
    /// A deliberate mistake, for tests.
    mistake: Option<Mistake>,
}

impl Monitor {
    pub(super) fn new(mistake: Option<Mistake>) -> Self {
        Self { mistake, ..Self::default() }
    }

    /// Computes cluster time from this member's wall clock and the clocks that the other members have reported.
    ///
    /// `own` is the current wall-clock time of this member, and `steady` is its current monotonic time.
    fn clocks(
        &mut self,
        node: NodeId,
        voters: &BTreeSet<NodeId>,
        own: Timestamp,
        steady: Timestamp,
    ) -> Clocks {
        // A `Mistake` is a deliberate bug, which only tests turn on.
        if self.mistake == Some(Mistake::OwnTime) {
            return Clocks::of_one(own);
        }

        let to_duration_ms = |span: Duration| DurationMs::from_ms(span.as_millis() as u64);
        let current_reading = |checked: &Checked| {
            // Estimate what the member's clock shows now, by adding the monotonic time since its report. The monotonic
            // clock keeps running while this machine is suspended.
            Reading {
                reached: checked.health.clock.plus(steady.since(checked.steady)),
                uncertainty: to_duration_ms(checked.took),
            }
        };

        let mut all: BTreeMap<_, _> =
            self.checked.iter().map(|(id, checked)| (*id, current_reading(checked))).collect();
        all.insert(node, Reading { reached: own, uncertainty: DurationMs::default() });

        let previously_off = &self.off;
        let mut clocks = Clocks::of(&ClockReadings { node, all, voters, previously_off });
        self.off.clone_from(&clocks.off);

        // Only a voter remembers the last cluster time.
        if !voters.contains(&node) {
            self.last_time = None;
        } else if let Some(time) = clocks.time {
            self.last_time = Some((time, steady));
        } else {
            // Too few voters have reported their clocks, as happens when a voter is new. Use the last cluster time
            // plus the monotonic time that has passed since.
            clocks.time = self.last_time.map(|(time, steady_then)| time.plus(steady.since(steady_then)));
        }
        clocks
    }
}

impl ClusterLog {
    /// The last health check of every other member that has answered one. Removed members are
    /// dropped.
    pub fn peer_health(&self) -> BTreeMap<NodeId, Checked> {
        lock(&self.0.monitor).checked.clone()
    }

    /// The reasons why another member should not lead, if it has answered a health check lately.
    pub(super) fn unfit_of(&self, node: NodeId) -> Option<Unfit> {
        let recent = 2 * (Duration::from(limits::MEMBER_HEALTH_CHECK_INTERVAL) + self.0.rpc_timeout);
        let checked = lock(&self.0.monitor).checked.get(&node).copied()?;
        (checked.requested_at.elapsed() <= recent).then_some(checked.health.unfit)
    }

    /// Why this member should not lead: what the log detects itself, and what the server reported.
    pub fn unfit(&self) -> Unfit {
        let reported = lock(&self.0.monitor).unfit;
        let log = &self.0.log;
        let hangs = log.busy().is_some_and(|busy| busy > limits::DISK_STALL_THRESHOLD.into());
        reported
            .set(Unfit::SPACE, log.is_short_of_space())
            .set(Unfit::DISK, hangs)
            .set(Unfit::CLOCK, self.read_clocks().is_off)
    }

    /// The clocks of all members, as far as they are known.
    pub(super) fn read_clocks(&self) -> Clocks {
        // Not cached: a change of the voters takes effect as soon as it is appended.
        let voters = self.0.backend.metrics().borrow_watched().membership_config.voter_ids().collect();
        let clock = &self.0.clock;
        let own = clock.now();
        let steady = clock.steady();
        lock(&self.0.monitor).clocks(self.node(), &voters, own, steady)
    }

    /// Sets or clears a reason that the log cannot detect itself.
    pub fn note_unfit(&self, why: Unfit, holds: bool) {
        let mut monitor = lock(&self.0.monitor);
        monitor.unfit = monitor.unfit.set(why, holds);
    }

    /// Stores the current members, and drops removed ones.
    fn set_members(&self, members: &BTreeMap<NodeId, Member>) {
        let mut monitor = lock(&self.0.monitor);
        monitor.members = members.keys().copied().collect();
        monitor.checked.retain(|node, _| members.contains_key(node));
        monitor.formats.retain(|node, _| members.contains_key(node));
    }

    /// Whether every member reads events of this format.
    pub(super) fn members_read(&self, format: u32) -> bool {
        let monitor = lock(&self.0.monitor);
        let reads = |node: &NodeId| {
            if *node == self.node() {
                format <= limits::EVENT_FORMAT
            } else {
                monitor.formats.get(node).is_some_and(|reads| format <= *reads)
            }
        };
        !monitor.members.is_empty() && monitor.members.iter().all(reads)
    }

    /// Asks a member which event format it reads, unless it already reads the current one.
    async fn ask_format(&self, node: NodeId, member: &Member) {
        if lock(&self.0.monitor).formats.get(&node).is_some_and(|reads| *reads >= limits::EVENT_FORMAT) {
            return;
        }
        let answer: Result<u32, TransportError> =
            self.call_within(self.0.rpc_timeout, node, member, Message::Format, &()).await;
        if let Ok(format) = answer {
            lock(&self.0.monitor).formats.insert(node, format);
        }
    }

    /// This member's health now.
    pub(super) async fn health(&self) -> Health {
        let committed = self.confirmed().await;
        Health { clock: self.0.clock.now(), committed, unfit: self.unfit() }
    }

    /// The last committed event, if this member leads and a majority confirms it now.
    async fn confirmed(&self) -> Option<EventId> {
        let leads = self.0.backend.metrics().borrow_watched().state == ServerState::Leader;
        // This waits until earlier commits are stored here. A slow disk needs time; a hanging one
        // would block forever.
        let timeout = if self.0.log.hangs() { self.0.rpc_timeout / 2 } else { LEADER_RESPONSE_TIMEOUT };
        if leads { tokio::time::timeout(timeout, self.linearizable()).await.ok()?.ok() } else { None }
    }

    /// Sends a health check to another member. A leader gets more time to answer.
    async fn check(&self, node: NodeId, member: &Member, leads: bool) {
        let requested_at = Instant::now();
        let begun = self.0.clock.steady();
        let more = if leads { LEADER_RESPONSE_TIMEOUT } else { Duration::ZERO };
        let timeout = self.0.rpc_timeout + more;
        let answer: Result<Health, TransportError> =
            self.call_within(timeout, node, member, Message::HealthCheck, &()).await;
        let steady = self.0.clock.steady();
        let took = requested_at.elapsed().max(steady.since(begun).into());
        let has_answered = answer.is_ok();
        self.note_health(node, requested_at, took, steady, answer);
        if has_answered {
            self.ask_format(node, member).await;
        }
    }

    /// Stores the result of a health check: when it was sent, how long it took, and the steady time
    /// at the answer.
    fn note_health(
        &self,
        node: NodeId,
        requested_at: Instant,
        took: Duration,
        steady: Timestamp,
        answer: Result<Health, TransportError>,
    ) {
        let mut monitor = lock(&self.0.monitor);
        match answer {
            Ok(health) => {
                monitor.checked.insert(node, Checked { requested_at, took, steady, health });
                let ages_when_read = monitor.mistake == Some(Mistake::AgedWhenRead);
                let requested_at = if ages_when_read { Instant::now() } else { requested_at };
                drop(monitor);
                health.committed.into_iter().for_each(|event| self.record_contact(requested_at, event));
            }
            // The member may return with another release.
            Err(_) => drop(monitor.formats.remove(&node)),
        }
    }
}

/// Sends health checks to all members periodically, and at once when the leader changes. A member with a
/// pending check is not asked again, and does not delay the others.
pub(super) async fn check_others<M: Send + Sync>(
    mut metrics: WatchReceiverOf<TypeConfig, M>,
    leader_of: fn(&M) -> Option<NodeId>,
    weak_inner: Arc<OnceLock<Weak<Inner>>>,
) {
    let mut leader = None;
    let mut in_flight = BTreeSet::new();
    let mut answers = FuturesUnordered::new();
    loop {
        // The next round begins when the leader changes or the interval ends. Until then `collect_answers` drives the
        // pending checks. It never ends.
        let leader_changed = async {
            while leader_of(&metrics.borrow_watched()) == leader {
                if metrics.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        let collect_answers = async {
            while let Some(node) = answers.next().await {
                in_flight.remove(&node);
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = collect_answers => {}
            () = leader_changed => {}
            () = tokio::time::sleep(limits::MEMBER_HEALTH_CHECK_INTERVAL.into()) => {}
        }

        leader = leader_of(&metrics.borrow_watched());
        let Some(inner) = weak_inner.get().and_then(Weak::upgrade) else { continue };
        let log = ClusterLog::borrowed(inner);
        let members = log.status().members;
        log.set_members(&members);

        // `insert` returns false for a member whose previous check is still pending.
        for (node, member) in members.into_iter().filter(|(node, _)| in_flight.insert(*node)) {
            let is_leader = leader == Some(node);
            answers.push(check_member(log.clone(), node, member, is_leader));
        }
    }
}

/// Checks one member. A leader checks itself too: it may have been replaced without knowing.
async fn check_member(log: ClusterLog, node: NodeId, member: Member, leads: bool) -> NodeId {
    if node == log.node() {
        log.confirmed().await;
    } else {
        log.check(node, &member, leads).await;
    }
    node
}
