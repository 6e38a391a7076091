//! The write outage when the leader is killed. Three servers with default settings run in separate network
//! namespaces, clients write continuously through the followers, and the leader gets SIGKILL, fifty times.
//!
//! The gap is the time from the signal until the first write sent after it is acknowledged. Afterwards every
//! request is checked against every member's log: no acknowledged write may be lost, and no request may have
//! run twice. Then the same is done with the log on PostgreSQL, which runs on a fourth machine.

use holdfast_testkit::Postgres;
use holdfast_testkit::cluster::Cluster;
use holdfast_testkit::cluster::ledger::{Ledger, Writers};
use serde_json::Value;
use std::time::{Duration, Instant};

const KILLS: usize = 50;
const ALL: [usize; 3] = [0, 1, 2];

fn main() {
    // Do nothing under `cargo test --benches`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let mut report = measure(Cluster::with_default_timeouts());
    let mut cluster = Cluster::machines(ALL.len() + 1);
    let database =
        Postgres::primary(Some(cluster.host(ALL.len())), &std::env::temp_dir()).expect("PostgreSQL");
    cluster.use_default_timeouts();
    cluster.form(ALL.len(), &["--log", &database.url()]);
    let on_postgres = measure(cluster);
    let median = |figures: &Value| figures["median_ms"].as_f64().expect("a number");
    let ratio = (median(&on_postgres) / median(&report) * 100.0).round() / 100.0;
    report["what"] =
        "no write is acknowledged after SIGKILL of the leader of three members, in milliseconds".into();
    report["postgres"] = on_postgres;
    report["ratio_postgres_to_embedded"] = ratio.into();
    holdfast_testkit::bench::report("write-gap", &report);
}

fn measure(mut cluster: Cluster) -> Value {
    let kills = std::env::var("HOLDFAST_KILLS").ok().and_then(|text| text.parse().ok()).unwrap_or(KILLS);
    let mut gaps = Vec::new();
    let mut all = Ledger::default();
    while gaps.len() < kills {
        let leader = cluster.wait_leader(&ALL);
        let (gap, ledger) = kill(&mut cluster, leader);
        all.0.extend(ledger.0);
        // Skip the round if leadership moved before the kill.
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
    serde_json::json!({
        "kills": gaps.len(),
        "median_ms": ms(0.5).round(),
        "p95_ms": ms(0.95).round(),
        "worst_ms": ms(1.0).round(),
        "writes_executed": count.executed,
        "writes_refused": count.not_executed,
        "writes_unknown_then_certain": count.unknown,
        "acknowledged_and_lost": 0,
        "run_twice": 0,
    })
}

/// Kills the leader under load, and restarts it. Returns the gap and the clients' records.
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
    let first = ledger.first_after(killed).expect("writes resume after the kill");
    cluster.caught_up(&ALL);
    (Some(first - killed), ledger)
}
