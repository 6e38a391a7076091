//! The write outage when the leader is killed: three servers with default settings, each in a network namespace of its
//! own, clients that write all the time through the members that are left, and SIGKILL for the leader, fifty times.
//!
//! The gap is the time from the signal to the first answer *executed* to a write that was sent after it.
//! Nothing that was acknowledged may be lost and no request may have run twice: afterwards every
//! request is looked for in the log of every member.

use holdfast_testkit::cluster::Cluster;
use holdfast_testkit::cluster::ledger::{Ledger, Writers};
use std::time::{Duration, Instant};

const KILLS: usize = 50;
const ALL: [usize; 3] = [0, 1, 2];

fn main() {
    // `cargo test --benches` only wants to know that it starts.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let kills = std::env::var("HOLDFAST_KILLS").ok().and_then(|text| text.parse().ok()).unwrap_or(KILLS);
    let mut cluster = Cluster::of_three();
    let (mut gaps, mut all) = (Vec::new(), Ledger::default());
    while gaps.len() < kills {
        let leader = cluster.wait_leader(&ALL);
        let (gap, ledger) = kill(&mut cluster, leader);
        all.0.extend(ledger.0);
        // None where another led by then: that was no kill of a leader.
        let Some(gap) = gap else { continue };
        gaps.push(gap);
        eprintln!("kill {}: {} ms", gaps.len(), gap.as_millis());
    }
    let count = all.verify(&cluster, &ALL);
    gaps.sort();
    let ms = |share: f64| {
        let last = gaps.len() - 1;
        gaps[((last as f64) * share).ceil() as usize].as_secs_f64() * 1000.0
    };
    let report = serde_json::json!({
        "what": "no write is acknowledged after SIGKILL of the leader of three members, in milliseconds",
        "kills": gaps.len(),
        "median_ms": ms(0.5).round(),
        "p95_ms": ms(0.95).round(),
        "worst_ms": ms(1.0).round(),
        "writes_executed": count.executed,
        "writes_refused": count.not_executed,
        "writes_unknown_then_certain": count.unknown,
        "acknowledged_and_lost": 0,
        "run_twice": 0,
    });
    holdfast_testkit::bench::report("write-gap", &report);
}

/// Kills the leader under load, and brings it back. The gap, and what clients were told.
fn kill(cluster: &mut Cluster, leader: usize) -> (Option<Duration>, Ledger) {
    let rest: Vec<usize> = ALL.into_iter().filter(|at| *at != leader).collect();
    let writers = Writers::start(cluster, &rest);
    writers.wait_executed(20);
    if !cluster.leads(leader) {
        return (None, writers.stop());
    }
    let killed = Instant::now();
    cluster.signal(leader, libc::SIGKILL);
    writers.wait_executed(20);
    cluster.kill(leader);
    cluster.start(leader);
    cluster.wait_voters(3);
    writers.wait_executed(20);
    let ledger = writers.stop();
    let first = ledger.first_after(killed).expect("writes went on");
    cluster.caught_up(&ALL);
    (Some(first - killed), ledger)
}
