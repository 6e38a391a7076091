//! A leader whose disk hangs: a real file system that is frozen under it, while clients write.

use crate::cluster::faulty_disk::Disk;
use holdfast_testkit::cluster::ledger::{Reported, Writers, write};
use holdfast_testkit::cluster::{Cluster, NAMES, TIMEOUT};
use holdfast_testkit::wait_for;
use serde_json::Value;
use std::time::{Duration, Instant};

const ALL: [usize; 3] = [0, 1, 2];
/// So many rounds are a test run's share; `HOLDFAST_HANGS` makes that many.
const SHARE: usize = 3;

#[test]
fn fm_cfg10_leader_with_hung_disk_steps_down_without_loss() {
    let rounds = std::env::var("HOLDFAST_HANGS").ok().and_then(|count| count.parse().ok()).unwrap_or(SHARE);
    let disks = ALL.map(|_| Disk::device());
    let mut cluster = Cluster::machines(3);
    ALL.iter().for_each(|at| cluster.set_data_dir(*at, disks[*at].data()));
    cluster.bootstrap(&[]);
    cluster.join(1);
    cluster.join(2);
    cluster.wait_voters(3);
    let writers = Writers::start(&cluster, &ALL);
    let mut frozen = Vec::new();
    for round in 0..rounds {
        writers.wait_executed(20);
        let leader = cluster.wait_leader(&ALL);
        disks[leader].freeze();
        frozen.push(Instant::now());
        let rest: Vec<usize> = ALL.into_iter().filter(|at| *at != leader).collect();
        let next = cluster.wait_leader(&rest);
        writers.wait_executed(20);
        if round == 0 {
            is_told(&cluster, leader, next);
        }
        disks[leader].thaw();
        wait_for("the disk to answer", TIMEOUT, || trouble(&cluster, next, leader)?.is_null().then_some(()))
            .unwrap_or_else(|error| panic!("{error}: {:?}", cluster.status(next)));
        // It takes part again: the next round may need its vote.
        cluster.caught_up_to(leader, cluster.head(next).expect("a head"));
    }
    writers.wait_executed(10);
    let ledger = writers.stop();
    let mut gaps: Vec<Duration> =
        frozen.iter().map(|frozen| ledger.first_after(*frozen).expect("writes went on") - *frozen).collect();
    gaps.sort();
    let count = ledger.verify(&cluster, &ALL);
    let (median, longest) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    println!(
        "{rounds} rounds: writes went on after {median:?} in the median, {longest:?} at most; {count:?}"
    );
    // How short it is where nothing else runs, only a long run tells: here the machine is full of tests.
    let bound = if rounds > SHARE { 2 } else { 5 };
    assert!(median <= Duration::from_secs(bound), "{gaps:?}");
}

/// What a member says is wrong with another one.
fn trouble(cluster: &Cluster, observer: usize, of: usize) -> Option<Value> {
    let status = cluster.status(observer)?;
    let rows = status["members"].as_array()?;
    Some(rows.iter().find(|row| row["name"] == NAMES[of])?["trouble"].clone())
}

/// The one that hangs says so itself, others say so of it, and through each of them writes are done.
fn is_told(cluster: &Cluster, hangs: usize, leads: usize) {
    let silent = "has not answered for";
    let ready = cluster.get(hangs, "/health/ready").expect("an answer");
    assert!(ready.status == 200 && ready.body["reason"].to_string().contains(silent), "{ready:?}");
    let report = trouble(cluster, leads, hangs).expect("a status");
    assert!(report.to_string().contains(silent), "{report}");
    for at in ALL {
        let line = write(cluster, at);
        assert!(matches!(line.reported, Reported::Executed(_)), "through {}: {line:?}", NAMES[at]);
    }
}
