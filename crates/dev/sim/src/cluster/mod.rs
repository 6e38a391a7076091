//! Clusters of one, three and five members on simulated time, network and disks.
//!
//! ```text
//!   form ──► faults: crashes, partitions, pauses, … ──► heal ──► converge ──► check invariants
//!             └─► in some rounds: lose quorum, recover, inject more faults
//!   clients write and read throughout; every response and event is recorded for the checks
//! ```
//!
//! In some rounds the leader's disk then hangs for minutes, and writes must continue on another member.
//!
//! Membership changes meanwhile: operators record the changes in the log, and the leader applies them to
//! consensus, as in production.
//!
//! A round is one seed. Everything runs on one thread: the production log, consensus, sequencer and state of
//! each member as the tasks of a simulated process, which can be killed, stopped and started again; the time
//! is tokio's, paused, and advances when all tasks are idle.

mod client;
mod clock;
pub(crate) mod coverage_counters;
mod disk;
mod faults;
mod hanging_disk;
mod interrupted_promotion;
mod members;
mod net;
mod recovery;
mod round;
mod server;
mod sim_cluster;
mod slow_epoch;

pub use crate::invariants::observations::{Call, Claim, Observations, PromotionRequest};
pub use coverage_counters::Tally;
pub use interrupted_promotion::{Cut, CutShort, Victim, When, cut_short};
pub use slow_epoch::{SlowEpoch, slow_epoch};

use crate::Violation;
use holdfast_log::{cluster::Failover, wal};
use holdfast_os::{SimRandom, SimTasks};
use sim_cluster::SimCluster;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// A deliberate bug, to prove that the invariants detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// Syncs of the log do nothing, so acknowledged writes are not durable.
    AckBeforeSync,
    /// A vote is granted but not persisted.
    VoteNotStored,
    /// A leader decides commands before its epoch is committed.
    EpochNotChecked,
    /// Entries that another leader has replaced are not truncated.
    TailKept,
    /// A leader serves linearizable reads without confirming that it still leads.
    LeaseTrusted,
    /// A restarted leader resumes its old term.
    LeaderResumes,
    /// The leader's clock alone determines the cluster's time.
    TimeOfOne,
    /// A leader with a hanging disk keeps leading.
    LiveWithoutDisk,
    /// A leader's health check response is timestamped when it is read.
    AgedWhenRead,
}

impl Mistake {
    /// The corresponding bug in the log crate, if there is one.
    fn of_log(self) -> Option<wal::Mistake> {
        match self {
            Self::EpochNotChecked => Some(wal::Mistake::EpochNotAwaited),
            Self::TailKept => Some(wal::Mistake::SuffixNotCut),
            Self::LeaderResumes => Some(wal::Mistake::LeaderResumes),
            Self::TimeOfOne => Some(wal::Mistake::OwnTime),
            Self::LiveWithoutDisk => Some(wal::Mistake::HangingLeads),
            Self::AgedWhenRead => Some(wal::Mistake::AgedWhenRead),
            Self::AckBeforeSync | Self::VoteNotStored | Self::LeaseTrusted => None,
        }
    }
}

/// The numbers of the faults to inject in a round; none means all.
pub type FaultSelection = Option<BTreeSet<u64>>;

/// The parameters of a round that are fixed at its start.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub members: u8,
    pub failover: Failover,
    pub election: (Duration, Duration),
    pub heartbeat: Duration,
    pub wal: wal::Options,
    /// The normal write latency.
    pub lag: Duration,
    /// How long faults are injected.
    pub trouble: Duration,
    /// Which faults are injected.
    pub only: FaultSelection,
    /// Whether the majority is lost and recovered.
    pub loses_majority: bool,
    /// The approximate pause between two faults.
    pub pause_ms: u64,
    /// About how long a client waits between two calls.
    pub pace_ms: u64,
    /// Whether the last leader's disk hangs for minutes.
    pub stalls_leader_disk: bool,
    /// Whether many clients read concurrently from any member, including paused ones.
    pub readers: bool,
    pub mistake: Option<Mistake>,
    pub begun: tokio::time::Instant,
}

/// The result of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    /// The coverage counters.
    pub tally: Tally,
    /// A hash of every step: the same for the same seed.
    pub trace: u64,
    /// The first invariant violation, if any.
    pub violation: Option<Violation>,
    /// What happened, line by line.
    pub timeline: Vec<String>,
}

/// Runs one round.
pub fn cluster_round(seed: u64, mistake: Option<Mistake>, only: &FaultSelection) -> Round {
    let readers = [1, 2, 4].contains(&(seed % 5));
    play(
        seed,
        |random| {
            let mut plan = Plan { only: only.clone(), readers, mistake, ..plan(random) };
            plan.wal.mistake = mistake.and_then(Mistake::of_log);
            plan
        },
        round::run,
    )
}

/// Runs a scenario on simulated time, in a cluster with the plan that `make_plan` draws from the seed.
fn play<F>(
    seed: u64,
    make_plan: impl FnOnce(&SimRandom) -> Plan,
    scenario: impl FnOnce(Arc<SimCluster>) -> F,
) -> Round
where
    F: Future<Output = ()> + 'static,
{
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without input and output needs nothing from the system");
    let _within = runtime.enter();

    let random = SimRandom::new(seed ^ 0x00C1_5732_0000_0000);
    let plan = make_plan(&random);
    let begun = plan.begun;
    let cluster = Arc::new(SimCluster::new(plan, random.u64()));
    let tasks = SimTasks::new(random.u64());

    // Panics of tasks are recorded elsewhere. The scheduler itself panics if a task never yields.
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        runtime.block_on(tasks.run(scenario(Arc::clone(&cluster))));
    }));
    if result.is_err() {
        cluster.record_violation(Violation::new("terminates", "a task never waits"));
    }

    // The simulated clock can be read only inside its runtime.
    let simulated_ms = runtime.block_on(async { begun.elapsed().as_millis() as u64 });
    cluster.count(|tally| {
        tally.polls = tasks.polls();
        tally.ms = simulated_ms;
        tally.disk_faults = cluster.disk_faults();
    });
    let round = Round {
        tally: cluster.tally(),
        trace: tasks.trace(),
        violation: cluster.violation(),
        timeline: cluster.timeline(),
    };

    cluster.end();
    tasks.clear();
    cluster.drop_processes();
    round
}

fn plan(random: &SimRandom) -> Plan {
    let pace = 1 + random.below(2);
    let members = [1, 3, 3, 3, 5][random.below(5) as usize];
    Plan {
        members,
        loses_majority: members > 1 && random.percent(20),
        stalls_leader_disk: members > 1 && random.percent(25),
        failover: if random.percent(50) { Failover::Automatic } else { Failover::Operator },
        election: (Duration::from_millis(150 * pace), Duration::from_millis(300 * pace)),
        heartbeat: Duration::from_millis(50 * pace),
        wal: wal::Options {
            segment_bytes: 3000 + random.below(12_000),
            reserve_bytes: random.below(3) * 1500,
            recent_bytes: random.below(2) as usize * 20_000,
            mistake: None,
        },
        lag: Duration::from_millis(random.below(4)),
        trouble: Duration::from_millis(1500 + random.below(3000)),
        only: None,
        pause_ms: 50 + random.below(300),
        pace_ms: 20 + random.below(120),
        readers: false,
        mistake: None,
        begun: tokio::time::Instant::now(),
    }
}

/// Shrinks the faults of this seed to those needed to break the invariant: first to the shortest prefix, then
/// by dropping single faults. Returns the remaining ones.
pub fn shrink(seed: u64, mistake: Option<Mistake>, invariant: &str) -> (Vec<u64>, Round) {
    let full_round = cluster_round(seed, mistake, &None);
    let fault_count = full_round.tally.troubles;

    let shortest_prefix = (0..=fault_count).find_map(|count| {
        let faults = (0..count).collect();
        reproduce(seed, mistake, invariant, &faults).map(|round| (faults, round))
    });
    let Some((mut faults, mut round)) = shortest_prefix else {
        return ((0..fault_count).collect(), full_round);
    };

    for fault in faults.clone() {
        let mut fewer = faults.clone();
        fewer.remove(&fault);
        if let Some(smaller_round) = reproduce(seed, mistake, invariant, &fewer) {
            faults = fewer;
            round = smaller_round;
        }
    }
    (faults.into_iter().collect(), round)
}

/// Runs a round with only these faults, and returns it if it still breaks the invariant.
fn reproduce(seed: u64, mistake: Option<Mistake>, invariant: &str, faults: &BTreeSet<u64>) -> Option<Round> {
    let round = cluster_round(seed, mistake, &Some(faults.clone()));
    let is_broken = round.violation.as_ref().is_some_and(|violation| violation.invariant == invariant);
    is_broken.then_some(round)
}
