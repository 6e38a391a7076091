//! A member with a corrupt log record fetches the lost data from its peers, and does not vote until it is
//! repaired.

use crate::cluster::{ALL, assert_contains, config_consistency::Followed, others, reviews::Review};
use holdfast_os::Failpoint::{self, *};
use holdfast_testkit::cluster::ledger::{Writers, assert_writable};
use holdfast_testkit::cluster::{Cluster, ClusterOptions, wait_some, wait_until};
use holdfast_testkit::net::Direction;
use std::path::PathBuf;

/// The failpoints of a repair, in order.
pub const REPAIR: [Failpoint; 6] =
    [RepairBegun, RepairTaken, RepairKept, RepairMarked, RepairReplaced, RepairDone];

/// The path and content of a member's last log segment, and the offset where its records end.
fn segment(cluster: &Cluster, at: usize) -> (PathBuf, Vec<u8>, usize) {
    let found = std::fs::read_dir(cluster.data(at).join("log")).expect("a log");
    let segments = found
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|end| end == "seg"));
    let path = segments.max().expect("a segment");
    let bytes = std::fs::read(&path).expect("read");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("has content");
    (path, bytes, end)
}

/// Flips a bit in a stopped member's log, at fraction `part` of its records.
fn flip(cluster: &Cluster, at: usize, part: f64) {
    let (path, mut bytes, end) = segment(cluster, at);
    let offset = 128 + ((end - 128) as f64 * part) as usize;
    bytes[offset] ^= 0x10;
    std::fs::write(path, bytes).expect("written");
}

/// Returns a cluster of three with some history, one of its followers, and a change in review.
fn fixture() -> (Cluster, usize, Review) {
    let cluster = Cluster::of_three();
    let follower = others(cluster.wait_leader(&ALL))[0];
    let writers = Writers::start(&cluster, &ALL);
    writers.wait_executed(100);
    writers.stop();
    let review = Review::begin(&cluster, follower, "shop");
    cluster.caught_up(&ALL);
    (cluster, follower, review)
}

/// The problem that `observer` reports for member `of`.
fn trouble(cluster: &Cluster, observer: usize, of: usize) -> Option<String> {
    cluster.member_status(observer, of)?["trouble"].as_str().map(str::to_owned)
}

fn why_not_ready(cluster: &Cluster, at: usize) -> Option<String> {
    let answer = cluster.get(at, "/health/ready").ok()?;
    (answer.status == 503).then(|| answer.body.to_string())
}

fn assert_repaired(cluster: &Cluster, at: usize) {
    cluster.wait_voters(3);
    for observer in ALL {
        wait_some("the damage to be reported", || {
            trouble(cluster, observer, at)
                .filter(|text| text.contains("was damaged") && text.contains("quarantine"))
        });
    }
    let kept = std::fs::read_dir(cluster.data(at).join("log/quarantine")).expect("kept").count();
    assert!(kept > 0, "the damaged file is kept");
    for via in [at, others(at)[0]] {
        assert_writable(cluster, via);
    }
    cluster.assert_consistent(&ALL);
    cluster.run(at, &["log", "verify", "--data-dir", &cluster.data(at).display().to_string()]);
}

#[test]
fn fm_cfg6_any_corrupt_record_is_repaired_from_peers() {
    let (mut cluster, damaged, review) = fixture();
    let mut followed = Followed::begin(&cluster, &ALL);
    for part in [0.5, 0.0, 1.0, 0.97] {
        cluster.stop(damaged);
        flip(&cluster, damaged, part);
        // The other members keep accepting writes.
        let leader = cluster.wait_leader(&others(damaged));
        for _ in 0..5 {
            assert_writable(&cluster, leader);
        }
        followed.write_and_read(&cluster, &[leader]);
        cluster.start(damaged);
        wait_until("the repair", || why_not_ready(&cluster, damaged).is_none());
        assert_repaired(&cluster, damaged);
        assert!(cluster.log(damaged).contains("log repaired"), "{}", cluster.log_tail(damaged));
    }
    review.finish(&cluster, &ALL);
    followed.finish(&cluster, &ALL);
}

#[test]
fn fm_cfg6_killed_repair_resumes_and_does_not_vote_until_done() {
    let (mut cluster, damaged, review) = fixture();
    cluster.stop(damaged);
    flip(&cluster, damaged, 1.0);
    // Each start resumes the repair that the previous kill interrupted.
    for boundary in REPAIR {
        cluster.arm(damaged, boundary, 1);
        cluster.launch(damaged).expect("a process");
        cluster.wait_killed(damaged, boundary);
    }
    cluster.start(damaged);
    assert_repaired(&cluster, damaged);
    cluster.stop(damaged);
    flip(&cluster, damaged, 0.6);
    // No peer is reachable: it reports that and does not participate.
    cluster.host(damaged).cut(Direction::Both);
    cluster.start(damaged);
    wait_some("the repair to be reported", || {
        let why = why_not_ready(&cluster, damaged)?;
        (why.contains("repairing its log") && why.contains("is damaged at offset")).then_some(())
    });
    cluster.kill(damaged);
    cluster.host(damaged).heal();
    cluster.start(damaged);
    assert_repaired(&cluster, damaged);
    review.finish(&cluster, &ALL);
}

#[test]
fn fm_cfg6_corrupt_member_waits_for_leader_without_voting() {
    let (mut cluster, damaged, review) = fixture();
    let rest = others(damaged);
    cluster.stop(damaged);
    let before = cluster.events(rest[0]);
    cluster.stop(rest[0]);
    // The last record is corrupt, so the member cannot tell without a leader how much it lost.
    flip(&cluster, damaged, 1.0);
    cluster.start(damaged);
    let is_reported = |cluster: &Cluster| {
        trouble(cluster, rest[1], damaged).is_some_and(|text| text.contains("is damaged at offset"))
            && why_not_ready(cluster, damaged).is_some()
    };
    wait_until("both to report the damage", || is_reported(&cluster));
    assert_eq!(cluster.leader_of(&[damaged, rest[1]]), None, "it does not vote");
    let status = cluster.status(rest[1]).expect("a status");
    assert_eq!(status["quorum"], false, "it does not count: {status}");
    // The repair resumes after a clean shutdown.
    cluster.stop(damaged);
    cluster.start(damaged);
    wait_until("both to report it again", || is_reported(&cluster));
    cluster.start(rest[0]);
    assert_repaired(&cluster, damaged);
    let after = cluster.events(damaged);
    assert_eq!(after[..before.len()], before[..], "no acknowledged event is lost");
    review.finish(&cluster, &ALL);
}

#[test]
fn fm_cfg6_corrupt_log_without_peers_exits_with_error() {
    let mut cluster = Cluster::of(ClusterOptions { members: 1, ..ClusterOptions::default() });
    for _ in 0..20 {
        assert_writable(&cluster, 0);
    }
    cluster.stop(0);
    flip(&cluster, 0, 0.5);
    let data = cluster.data(0).display().to_string();
    let output = cluster.cli(0, &["server", "--listen", "127.0.0.1:7070", "--data-dir", &data]);
    assert_eq!(output.code, 1, "{output:?}");
    assert_contains(&output.stderr, &["is damaged at offset", ".seg", "next: holdfast log verify"]);
    assert!(!cluster.data(0).join("log/quarantine").exists(), "nothing was changed");
}
