//! Rounds of hosts: simulated agents and edges under the production decisions, state, planners and plans.
//!
//! ```text
//!   faults, operators ──▶ control plane ── plans ──▶ machines: what really runs, and what edges really route
//!                              ▲                         │
//!                              └──── leases, reports ────┘
//! ```
//! A round has [`FAULTS`] of faults and changes. Then everything is repaired, except in some rounds one host,
//! and the cluster has to converge within [`CONVERGENCE`]. If volumes have moved, it has to do so again a day later,
//! without their old copies. Invariants are checked on the machines, which the control plane sees only through messages.
//!
//! The log is assumed to be sound; [`crate::cluster`] tests it. Every planner runs at every tick, so the
//! server's choice of environments to look at is not tested here.

mod control;
mod faults;
mod memory_caps;
mod moves;
pub mod pairs;
mod plan_streams;
mod sim_hosts;
mod tasks;
mod volumes;
mod workload;

use crate::{Violation, cluster::coverage_counters::tally};
use holdfast_types::DurationMs;
use sim_hosts::SimHosts;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// One step of simulated time.
const TICK: DurationMs = DurationMs::from_ms(500);
/// How long faults are injected.
const FAULTS: DurationMs = DurationMs::from_secs(150);
/// How long the cluster may take to converge after the last fault.
const CONVERGENCE: DurationMs = DurationMs::from_secs(300);

/// A deliberate bug of the control plane or of agents, which an invariant has to detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// An instance gets the lowest free address of its node.
    AddressesReused,
    /// An instance's memory is freed as soon as it is told to stop.
    FreedWhenReleased,
    /// A new leader treats nodes that it has not heard from yet as timed out.
    SilenceInherited,
    /// A node whose lease expired is treated as switched off.
    OfflineIsLost,
    /// A node that returns gets no new plan.
    ReturnIgnored,
    /// The volumes of a node whose lease expired are restored elsewhere, as if it were switched off.
    RestoredWhenOffline,
    /// An unused volume is deleted when its node goes offline, and later recreated empty.
    RecreatedWhenOffline,
    /// A run whose host is silent is treated as failed, and so it is retried.
    UnknownIsFailed,
    /// An agent starts an instance while sleepers still have the memory that was lent to them.
    SmallerPoolIgnored,
    /// An agent sends the last round of a move while the app is still stopping.
    LastRoundSentEarly,
}

tally! {
    power_losses,
    /// Of these, of all machines at once.
    power_losses_of_all,
    /// Machines that never returned.
    deaths,
    /// Lower memory caps that a host has applied to an instance.
    caps_acknowledged,
    /// Instances that a returning host started from a plan that was out of date.
    stale_starts,
    /// Old plans that arrived late and were refused.
    old_plans_refused,
    /// Plans that a node has put together from a delta.
    deltas_applied,
    /// Deltas that did not fit, after which the node has asked for the whole plan.
    deltas_refused,
    updates_lost,
    updates_reordered,
    cuts,
    /// Times that the control plane was cut off from most hosts.
    cuts_of_most,
    /// Times that a host was cut off from the other hosts, and not from the control plane.
    overlay_cuts,
    wrong_clocks,
    leader_changes,
    crashes,
    /// Instances that were started after they had slept.
    wakes,
    deploys_succeeded,
    deploys_failed,
    deletions,
    drains,
    nodes_offline,
    suspicions,
    losses_confirmed,
    instances_placed,
    /// Of these, of a unique process.
    unique_placed,
    instances_lost,
    volumes_created,
    volumes_grown,
    /// Instances that were stopped for a successor that was prepared.
    handovers,
    /// Volumes that a restore replaced.
    volumes_fenced,
    /// Of these, on a node that was declared off.
    volumes_fenced_off,
    moves_requested,
    /// Of these, by a drain.
    moves_of_drains,
    /// Times that an operator has accepted a long pause.
    pauses_allowed,
    /// Moves whose new volumes took the names.
    moves_finished,
    moves_abandoned,
    /// Of these, after the app was told to stop.
    pauses_abandoned,
    /// Old volumes of moves that were deleted by themselves.
    move_sources_deleted,
    runs_placed,
    /// Of these, after a failure for the same cause.
    runs_retried,
    /// Runs whose host went silent.
    runs_unknown,
    /// Unknown runs that an operator has confirmed.
    runs_confirmed,
    /// Steps that were refused because the state had changed since they were planned.
    steps_refused,
    events,
}

impl Tally {
    /// The counters that are zero. Over many rounds, that indicates a gap in the harness.
    pub fn never(&self) -> Vec<&'static str> {
        self.each().into_iter().filter(|(_, count)| *count == 0).map(|(name, _)| name).collect()
    }
}

/// The result of one round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    /// The first invariant that was broken.
    pub violation: Option<Violation>,
    /// A human-readable log of the round.
    pub timeline: Vec<String>,
    /// The coverage counters.
    pub tally: Tally,
}

/// Runs one round. The same seed gives the same round.
pub fn hosts_round(seed: u64, mistake: Option<Mistake>) -> Round {
    let mut hosts = SimHosts::new(seed, mistake);
    let violation = match catch_unwind(AssertUnwindSafe(|| hosts.run())) {
        Ok(result) => result.err(),
        Err(_) => Some(Violation::new("nothing_panics", "see the message above")),
    };
    Round { violation, timeline: hosts.control.timeline, tally: hosts.control.tally }
}
