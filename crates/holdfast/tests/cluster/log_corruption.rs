//! A member whose log has a damaged record: it asks the others for what is lost, and takes no part until
//! it is back.

use crate::cluster::{config_consistency::Followed, reviews::Review};
use holdfast_rt::Failpoint::{self, *};
use holdfast_testkit::cluster::ledger::{Reported, Writers, write};
use holdfast_testkit::cluster::{Cluster, ClusterOptions, NAMES, TIMEOUT};
use holdfast_testkit::net::Direction;
use holdfast_testkit::wait_for;
use std::path::PathBuf;

const ALL: [usize; 3] = [0, 1, 2];

/// What a repair comes to, one after the other.
pub const REPAIR: [Failpoint; 6] =
    [RepairBegun, RepairTaken, RepairKept, RepairMarked, RepairReplaced, RepairDone];

/// The last segment of a member's log, and where its records end.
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

/// Flips a byte of a stopped member's log at this part of its records.
fn flip(cluster: &Cluster, at: usize, part: f64) {
    let (path, mut bytes, end) = segment(cluster, at);
    let place = 128 + ((end - 128) as f64 * part) as usize;
    bytes[place] ^= 0x10;
    std::fs::write(path, bytes).expect("written");
}

/// Three members with some history; a follower; and a change that is in review.
fn scene() -> (Cluster, usize, Review) {
    let cluster = Cluster::of_three();
    let follower = ALL.into_iter().find(|at| *at != cluster.wait_leader(&ALL)).expect("one of them");
    let writers = Writers::start(&cluster, &ALL);
    writers.wait_executed(100);
    writers.stop();
    let review = Review::begin(&cluster, follower, "shop");
    cluster.caught_up(&ALL);
    (cluster, follower, review)
}

/// What the others say of a member.
fn trouble(cluster: &Cluster, observer: usize, of: usize) -> Option<String> {
    let status = cluster.status(observer)?;
    let rows = status["members"].as_array()?;
    rows.iter().find(|row| row["name"] == NAMES[of])?["trouble"].as_str().map(str::to_owned)
}

fn why_not_ready(cluster: &Cluster, at: usize) -> Option<String> {
    cluster
        .get(at, "/health/ready")
        .ok()
        .filter(|answer| answer.status == 503)
        .map(|answer| answer.body.to_string())
}

fn is_repaired(cluster: &Cluster, at: usize) {
    cluster.wait_voters(3);
    let others: Vec<usize> = ALL.into_iter().filter(|other| *other != at).collect();
    for observer in ALL {
        let told = || trouble(cluster, observer, at).unwrap_or_default();
        wait_for("the damage to be told", TIMEOUT, || {
            let told = told();
            (told.contains("was damaged") && told.contains("quarantine")).then_some(())
        })
        .unwrap_or_else(|error| panic!("{error}: {}", told()));
    }
    let kept = std::fs::read_dir(cluster.data(at).join("log/quarantine")).expect("kept").count();
    assert!(kept > 0, "the damaged file is kept");
    for via in [at, others[0]] {
        let line = write(cluster, via);
        assert!(matches!(line.reported, Reported::Executed(_)), "{line:?}");
    }
    cluster.assert_consistent(&ALL);
    let verified = cluster.cli(at, &["log", "verify", "--data-dir", &cluster.data(at).display().to_string()]);
    assert_eq!(verified.code, 0, "{verified:?}");
}

#[test]
fn fm_cfg6_any_corrupt_record_is_repaired_from_peers() {
    let (mut cluster, hurt, review) = scene();
    let mut followed = Followed::begin(&cluster, &ALL);
    for part in [0.5, 0.0, 1.0, 0.97] {
        cluster.stop(hurt);
        flip(&cluster, hurt, part);
        // The others go on meanwhile.
        let leader = cluster.wait_leader(&ALL.into_iter().filter(|at| *at != hurt).collect::<Vec<_>>());
        for _ in 0..5 {
            let line = write(&cluster, leader);
            assert!(matches!(line.reported, Reported::Executed(_)), "{line:?}");
        }
        followed.goes_on(&cluster, &[leader]);
        cluster.start(hurt);
        wait_for("the repair", TIMEOUT, || why_not_ready(&cluster, hurt).is_none().then_some(()))
            .unwrap_or_else(|error| panic!("{error}: {}", cluster.log_tail(hurt)));
        is_repaired(&cluster, hurt);
        assert!(cluster.log(hurt).contains("log repaired"), "{}", cluster.log_tail(hurt));
    }
    review.ends(&cluster, &ALL);
    followed.ends(&cluster, &ALL);
}

#[test]
fn fm_cfg6_killed_repair_resumes_and_does_not_vote_until_done() {
    let (mut cluster, hurt, review) = scene();
    cluster.stop(hurt);
    flip(&cluster, hurt, 1.0);
    // Each goes on where the one before was killed, to the end.
    for boundary in REPAIR {
        cluster.arm(hurt, boundary, 1);
        cluster.launch(hurt).expect("a process");
        cluster.wait_killed(hurt, boundary);
    }
    cluster.start(hurt);
    is_repaired(&cluster, hurt);
    cluster.stop(hurt);
    flip(&cluster, hurt, 0.6);
    // No peer is reachable: it reports that and does not participate.
    cluster.host(hurt).cut(Direction::Both);
    cluster.start(hurt);
    wait_for("the repair to be told", TIMEOUT, || {
        let why = why_not_ready(&cluster, hurt)?;
        (why.contains("repairing its log") && why.contains("is damaged at offset")).then_some(())
    })
    .unwrap_or_else(|error| panic!("{error}: {:?}", why_not_ready(&cluster, hurt)));
    cluster.kill(hurt);
    cluster.host(hurt).heal();
    cluster.start(hurt);
    is_repaired(&cluster, hurt);
    review.ends(&cluster, &ALL);
}

#[test]
fn fm_cfg6_corrupt_member_waits_for_leader_without_voting() {
    let (mut cluster, hurt, review) = scene();
    let others: Vec<usize> = ALL.into_iter().filter(|at| *at != hurt).collect();
    cluster.stop(hurt);
    let before = cluster.events(others[0]);
    cluster.stop(others[0]);
    // What is damaged reaches the end, so nothing here proves that all of it is back.
    flip(&cluster, hurt, 1.0);
    cluster.start(hurt);
    let told = |cluster: &Cluster| {
        let told = trouble(cluster, others[1], hurt).filter(|told| told.contains("is damaged at offset"));
        told.and(why_not_ready(cluster, hurt)).map(drop)
    };
    wait_for("both to tell", TIMEOUT, || told(&cluster)).unwrap_or_else(|error| {
        panic!("{error}: {:?} {}", cluster.status(others[1]), cluster.log_tail(hurt))
    });
    assert_eq!(cluster.leader_of(&[hurt, others[1]]), None, "it votes for nobody");
    let status = cluster.status(others[1]).expect("a status");
    assert_eq!(status["quorum"], false, "it does not count: {status}");
    // An orderly end, and the next start goes on.
    cluster.stop(hurt);
    cluster.start(hurt);
    wait_for("both to tell", TIMEOUT, || told(&cluster)).expect("as before");
    cluster.start(others[0]);
    is_repaired(&cluster, hurt);
    let after = cluster.events(hurt);
    assert_eq!(after[..before.len()], before[..], "nothing that was told is lost");
    review.ends(&cluster, &ALL);
}

#[test]
fn fm_cfg6_corrupt_log_without_peers_exits_with_error() {
    let mut cluster = Cluster::of(ClusterOptions { members: 1, ..ClusterOptions::default() });
    for _ in 0..20 {
        let line = write(&cluster, 0);
        assert!(matches!(line.reported, Reported::Executed(_)), "{line:?}");
    }
    cluster.stop(0);
    flip(&cluster, 0, 0.5);
    let data = cluster.data(0).display().to_string();
    let output = cluster.cli(0, &["server", "--listen", "127.0.0.1:7070", "--data-dir", &data]);
    assert_eq!(output.code, 1, "{output:?}");
    let words = ["is damaged at offset", ".seg", "next: holdfast log verify"];
    words.iter().for_each(|word| assert!(output.stderr.contains(word), "{word:?} is not said: {output:?}"));
    assert!(!cluster.data(0).join("log/quarantine").exists(), "nothing was changed");
}
