//! A leader whose disk hangs: its file system is frozen while clients write.

use crate::cluster::{ALL, faulty_disk::Disk, others};
use holdfast_testkit::cluster::ledger::{Writers, assert_writable};
use holdfast_testkit::cluster::{Cluster, wait_some};
use serde_json::Value;
use std::time::{Duration, Instant};

/// The default number of rounds; `HOLDFAST_HANGS` overrides it.
const ROUNDS: usize = 3;

#[test]
fn fm_cfg10_leader_with_hung_disk_steps_down_without_loss() {
    let rounds = std::env::var("HOLDFAST_HANGS").ok().and_then(|count| count.parse().ok()).unwrap_or(ROUNDS);
    let disks = ALL.map(|_| Disk::device());
    let mut cluster = Cluster::machines(3);
    ALL.iter().for_each(|at| cluster.set_data_dir(*at, disks[*at].data()));
    cluster.form(3, &[]);
    let writers = Writers::start(&cluster, &ALL);
    let mut frozen = Vec::new();
    for round in 0..rounds {
        writers.wait_executed(20);
        let leader = cluster.wait_leader(&ALL);
        disks[leader].freeze();
        frozen.push(Instant::now());
        let next = cluster.wait_leader(&others(leader));
        writers.wait_executed(20);
        if round == 0 {
            assert_hang_is_reported(&cluster, leader, next);
        }
        disks[leader].thaw();
        wait_some("the disk to answer", || trouble(&cluster, next, leader)?.is_null().then_some(()));
        // Let it catch up: the next round may need its vote.
        cluster.caught_up_to(leader, cluster.head(next).expect("a head"));
    }
    writers.wait_executed(10);
    let ledger = writers.stop();
    let mut gaps: Vec<Duration> =
        frozen.iter().map(|frozen| ledger.first_after(*frozen).expect("a later write") - *frozen).collect();
    gaps.sort();
    let count = ledger.verify(&cluster, &ALL);
    let median = gaps[gaps.len() / 2];
    let longest = gaps[gaps.len() - 1];
    println!(
        "{rounds} rounds: writes went on after {median:?} in the median, {longest:?} at most; {count:?}"
    );
    // The tight bound is for long runs only; a default run shares the machine with other tests.
    let bound = if rounds > ROUNDS { 2 } else { 5 };
    assert!(median <= Duration::from_secs(bound), "{gaps:?}");
}

/// The problem that `observer` reports for member `of`.
fn trouble(cluster: &Cluster, observer: usize, of: usize) -> Option<Value> {
    Some(cluster.member_status(observer, of)?["trouble"].clone())
}

/// Asserts that the hung member and the leader report the hang, and that every member accepts writes.
fn assert_hang_is_reported(cluster: &Cluster, hangs: usize, leads: usize) {
    let silent = "has not answered for";
    let ready = cluster.response(hangs, "/health/ready");
    assert!(ready.status == 200 && ready.body["reason"].to_string().contains(silent), "{ready:?}");
    let report = trouble(cluster, leads, hangs).expect("a status");
    assert!(report.to_string().contains(silent), "{report}");
    for at in ALL {
        assert_writable(cluster, at);
    }
}
