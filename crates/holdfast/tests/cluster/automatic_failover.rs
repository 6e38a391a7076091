//! Members that elect their leader: `failover = automatic`.

use crate::cluster::{ALL, config_consistency::Followed, others, reviews::Review};
use holdfast_golden::assert_wording;
use holdfast_testkit::cluster::ledger::{self, Reported, Writers, assert_writable, wait_writable, write};
use holdfast_testkit::cluster::{Cluster, ClusterOptions, NAMES, STABLE_LEADER, retry, wait_some};
use holdfast_testkit::net::Direction;
use std::time::{Duration, Instant, SystemTime};

#[test]
fn a_cluster_of_three_forms_serves_and_forwards() {
    let mut cluster =
        Cluster::of(ClusterOptions { members: 3, flags: STABLE_LEADER, ..ClusterOptions::default() });
    let leader = cluster.wait_leader(&ALL);
    let follower = others(leader)[0];
    for at in ALL {
        assert_writable(&cluster, at);
    }
    cluster.caught_up(&ALL);
    reads_are_labelled(&cluster, leader, follower);
    cluster.assert_consistent(&ALL);

    // Restart all members at once, twice.
    for _ in 0..2 {
        cluster.kill_all(&ALL);
        cluster.start_all(&ALL);
    }
    cluster.wait_voters(3);
    wait_writable(&cluster, &[follower]);
    let events = cluster.assert_consistent(&ALL);
    let founded = events.iter().filter(|event| event["kind"] == "cluster.created").count();
    assert_eq!(founded, 1, "one history");
    assert_views_verified(&cluster, follower, None);
    let stopped = others(follower)[0];
    cluster.stop(stopped);
    assert_views_verified(&cluster, follower, Some(stopped));
    ALL.iter().filter(|at| **at != stopped).for_each(|at| cluster.stop(*at));
}

/// `views verify` has a row for each member and view, and fails if a member is stopped.
fn assert_views_verified(cluster: &Cluster, at: usize, stopped: Option<usize>) {
    let verdict = |member: usize| if Some(member) == stopped { "unverified" } else { "equal" };
    let row = |member: usize| ["apps", "config"].map(|view| [NAMES[member], view, verdict(member)]);
    let mut expected: Vec<[&str; 3]> = ALL.into_iter().flat_map(row).collect();
    expected.sort_unstable();
    // A member that was unreachable is tried again after a pause.
    let output = retry("every running member to verify its views", || {
        let output = cluster.cli(at, &["views", "verify", "--json"]);
        let rows = output.json().unwrap_or_default();
        let rows = rows.as_array().into_iter().flatten();
        let found: Vec<[&str; 3]> = rows
            .map(|row| ["server", "view", "verdict"].map(|key| row[key].as_str().unwrap_or("")))
            .collect();
        if found == expected { Ok(output) } else { Err(output) }
    });
    assert_eq!(output.code == 0, stopped.is_none(), "{output:?}");
    let is_named = |member: usize| output.stderr.contains(&format!("on {} is unverified", NAMES[member]));
    assert!(stopped.is_none_or(is_named), "{output:?}");
}

fn reads_are_labelled(cluster: &Cluster, leader: usize, follower: usize) {
    let own = cluster.response(leader, "/v1/tokens");
    assert_eq!((own.status, own.header("holdfast-age")), (200, None), "{own:?}");
    let copy = cluster.response(follower, "/v1/tokens");
    let age: u64 = copy.header("holdfast-age").expect("an age").parse().expect("milliseconds");
    assert!(copy.status == 200 && age < 10_000, "{copy:?}");
    for consistency in ["leader", "linearizable", "stale"] {
        let answer = cluster.response(follower, &format!("/v1/tokens?consistency={consistency}"));
        assert_eq!(answer.status, 200, "{consistency}: {answer:?}");
        assert!(answer.header("holdfast-event").is_some(), "{consistency}: {answer:?}");
        let is_local = answer.header("holdfast-age").is_some();
        assert_eq!(is_local, consistency == "stale", "{consistency}: {answer:?}");
    }
    let wrong = cluster.response(follower, "/v1/tokens?consistency=eventual");
    assert_eq!(wrong.status, 400, "{wrong:?}");

    let id = ledger::new_request_id().to_string();
    let headers = [("idempotency-key", id.as_str()), ("holdfast-forward", "redirect")];
    let sent_on = cluster.post(follower, "/v1/tokens", &headers, &ledger::token());
    let there = format!("{}/v1/tokens", cluster.api(leader));
    assert_eq!((sent_on.status, sent_on.header("location")), (307, Some(there.as_str())), "{sent_on:?}");

    for at in ALL {
        assert_eq!(cluster.response(at, "/health/live").status, 200);
        let ready = cluster.response(at, "/health/ready");
        let role = if at == leader { "leader" } else { "follower" };
        assert_eq!((ready.status, ready.body["role"].as_str()), (200, Some(role)), "{ready:?}");
    }
}

#[test]
fn fm_cfg2_leader_failover_keeps_acknowledged_writes() {
    let mut cluster = Cluster::with_default_timeouts();
    let leader = cluster.wait_leader(&ALL);
    let rest = others(leader);
    let reviewed = Review::begin(&cluster, leader, "shop");
    let scheduled = Review::begin(&cluster, rest[0], "later");
    let writers = Writers::start(&cluster, &rest);
    let mut followed = Followed::begin(&cluster, &ALL);
    writers.wait_executed(30);
    let due = scheduled.schedule(&cluster, rest[0], Duration::from_secs(10));
    let killed = Instant::now();
    cluster.kill(leader);
    assert!(SystemTime::now() < due, "the leader is gone before the change is due");
    let next = cluster.wait_leader(&rest);
    assert_ne!(next, leader);
    writers.wait_executed(30);
    // Reads still work.
    assert_eq!(cluster.response(rest[0], "/v1/nodes").status, 200);
    followed.write_and_read(&cluster, &rest);
    cluster.start(leader);
    cluster.wait_voters(3);
    followed.finish(&cluster, &ALL);
    writers.wait_executed(10);
    let ledger = writers.stop();
    let count = ledger.verify(&cluster, &ALL);
    assert!(count.executed >= 70, "{count:?}");
    reviewed.finish(&cluster, &ALL);
    scheduled.was_published(&cluster, &ALL);
    // A loose bound, since other tests load the machine; `make bench` measures the real gap.
    let gap = ledger.first_after(killed).expect("a later write") - killed;
    assert!(gap < Duration::from_secs(5), "{gap:?} without a write");
}

/// Kills `victims` followers in a cluster of `members`, under load.
fn minority(members: usize, victims: usize) {
    // `STABLE_LEADER` prevents spurious elections when five servers share a few busy cores.
    let mut cluster =
        Cluster::of(ClusterOptions { members, flags: STABLE_LEADER, ..ClusterOptions::default() });
    let all: Vec<usize> = (0..members).collect();
    let leader = cluster.wait_leader(&all);
    let followers: Vec<usize> = all.iter().copied().filter(|at| *at != leader).collect();
    let (gone, left) = followers.split_at(victims);
    let alive = [&[leader], left].concat();
    let review = Review::begin(&cluster, leader, "shop");
    let writers = Writers::start(&cluster, &alive);
    let mut followed = Followed::begin(&cluster, &all);
    writers.wait_executed(20);
    cluster.kill_all(gone);
    writers.wait_executed(30);
    for at in &alive {
        assert_eq!(cluster.response(*at, "/v1/nodes").status, 200, "reads still work");
        assert_eq!(cluster.response(*at, "/health/ready").status, 200);
        assert!(review.approve(&cluster, *at).is_executed(), "reviews still work");
    }
    followed.write_and_read(&cluster, &alive);
    gone.iter().for_each(|at| cluster.start(*at));
    cluster.wait_voters(members);
    followed.finish(&cluster, &all);
    writers.wait_executed(10);
    let ledger = writers.stop();
    let count = ledger.verify(&cluster, &all);
    let first = ledger.0.iter().find(|record| !record.reported.is_executed());
    assert_eq!((count.not_executed, count.unknown), (0, 0), "{first:?}");
    review.finish(&cluster, &all);
}

#[test]
fn fm_cfg1_follower_minority_loss_does_not_affect_writes() {
    minority(3, 1);
}

#[test]
fn fm_cfg1_losing_two_of_five_does_not_affect_writes() {
    minority(5, 2);
}

#[test]
fn write_waits_for_a_short_stall_of_the_majority() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.wait_leader(&ALL);
    let dead = others(leader)[0];
    let follower = others(leader)[1];
    cluster.kill(dead);
    wait_writable(&cluster, &[leader]);
    cluster.signal(follower, libc::SIGSTOP);
    // Longer than the leader's lease, which nothing outside shows.
    std::thread::sleep(Duration::from_millis(600));
    let pid = cluster.pid(follower);
    let resume = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(400));
        holdfast_testkit::kill(pid, libc::SIGCONT);
    });
    let record = write(&cluster, leader);
    resume.join().expect("no panic");
    // On a starved machine the stall can outlast the wait.
    let has_waited = record.answered - record.sent >= Duration::from_secs(2);
    assert!(record.reported != Reported::NotExecuted || has_waited, "{record:?}");
}

#[test]
fn fm_cfg3_quorum_loss_blocks_writes_stale_reads_are_opt_in() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.wait_leader(&ALL);
    let rest = others(leader);
    let review = Review::begin(&cluster, leader, "shop");
    let writers = Writers::start(&cluster, &[leader]);
    let followed = Followed::begin(&cluster, &ALL);
    writers.wait_executed(20);
    cluster.kill_all(&rest);
    let refused = wait_some("a write that is refused for lack of a majority", || {
        let record = write(&cluster, leader);
        assert!(!record.reported.is_executed(), "{record:?}");
        (record.reported == Reported::NotExecuted).then_some(record)
    });
    assert!(refused.detail.starts_with("503") && refused.detail.contains("majority"), "{refused:?}");
    assert_eq!(review.approve(&cluster, leader), Reported::NotExecuted, "approvals fail too");
    let wait_unavailable = |path: &str| {
        wait_some(&format!("503 for {path}"), || {
            cluster.get(leader, path).ok().filter(|answer| answer.status == 503)
        })
    };
    let ready = wait_unavailable("/health/ready");
    assert_eq!(ready.code(), "no_quorum", "{ready:?}");
    let linearizable = cluster.response(leader, "/v1/tokens?consistency=linearizable");
    assert_eq!(linearizable.status, 503, "{linearizable:?}");
    assert_eq!(wait_unavailable("/v1/tokens").code(), "no_quorum", "plain reads become too old");
    let stale = cluster.response(leader, "/v1/tokens?consistency=stale");
    assert!(stale.status == 200 && stale.header("holdfast-age").is_some(), "{stale:?}");
    followed.assert_stale_reads(&cluster, &[leader]);

    cluster.start_all(&rest);
    cluster.wait_voters(3);
    followed.finish(&cluster, &ALL);
    writers.wait_executed(10);
    writers.stop().verify(&cluster, &ALL);
    review.finish(&cluster, &ALL);
    assert_eq!(cluster.response(leader, "/health/ready").status, 200);
}

/// Partitions the leader and its clients from the majority, which keeps serving.
fn cut_off(direction: Direction) {
    let cluster = Cluster::of_three();
    let leader = cluster.wait_leader(&ALL);
    let rest = others(leader);
    let review = Review::begin(&cluster, leader, "shop");
    let inside = Writers::start(&cluster, &[leader]);
    let outside = Writers::start(&cluster, &rest);
    let mut followed = Followed::begin(&cluster, &ALL);
    inside.wait_executed(10);
    outside.wait_executed(10);
    cluster.host(leader).cut(direction);
    let next = cluster.wait_leader(&rest);
    outside.wait_executed(20);
    followed.write_and_read(&cluster, &rest);
    let started = Instant::now();
    let read = cluster.response(leader, "/v1/tokens?consistency=linearizable");
    assert_eq!(read.status, 503, "{} leads, was {}: {read:?}", NAMES[next], NAMES[leader]);
    assert!(started.elapsed() < Duration::from_secs(6), "the read took {:?} to fail", started.elapsed());
    let stale = cluster.response(leader, "/v1/tokens?consistency=stale");
    assert!(stale.status == 200 && stale.header("holdfast-age").is_some(), "{stale:?}");
    let known = cluster.cli(leader, &["tokens", "list", "--stale"]);
    assert_eq!(known.code, 0, "{known:?}");
    // The age before it may or may not be known.
    let (_, warning) = known.stderr.rsplit_once("; ").expect("a note");
    assert_wording!("stale read", warning);
    let lost = review.approve(&cluster, leader);
    assert!(!lost.is_executed(), "nothing is approved without a quorum: {lost:?}");
    followed.assert_stale_reads(&cluster, &[leader]);
    let cut = Instant::now();
    cluster.host(leader).heal();
    cluster.wait_voters(3);
    wait_writable(&cluster, &[leader]);
    followed.finish(&cluster, &ALL);
    outside.wait_executed(5);
    let inside = inside.stop();
    let outside = outside.stop();
    review.finish(&cluster, &ALL);
    assert!(outside.count(|record| record.sent > cut) > 0, "writes continued");
    let count = inside.verify(&cluster, &ALL);
    eprintln!(
        "{direction:?}: {next} took over; inside {count:?}, outside {:?}",
        outside.verify(&cluster, &ALL)
    );
}

#[test]
fn fm_cfg4_isolated_leader_is_replaced_and_writes_resolve() {
    cut_off(Direction::Both);
}

#[test]
fn fm_cfg4_leader_that_cannot_send_is_replaced() {
    cut_off(Direction::Out);
}

#[test]
fn fm_cfg4_leader_that_cannot_receive_is_replaced() {
    cut_off(Direction::In);
}

/// A process's resident memory in KiB.
fn resident(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("a figure");
    line.trim().trim_end_matches(" kB").parse().expect("kibibytes")
}

#[test]
fn fm_cfg5_paused_follower_costs_bounded_memory_and_recovers() {
    let mut cluster = Cluster::of(ClusterOptions { members: 3, spare: 1, flags: STABLE_LEADER });
    let leader = cluster.wait_leader(&ALL);
    let [slow, other] = others(leader)[..] else { panic!("two followers") };
    let review = Review::begin(&cluster, leader, "shop");
    let writers = Writers::start(&cluster, &[leader, leader, other, other]);
    let mut followed = Followed::begin(&cluster, &ALL);
    writers.wait_executed(50);
    let before = resident(cluster.pid(leader));
    cluster.signal(slow, libc::SIGSTOP);
    writers.wait_executed(600);
    let grown = resident(cluster.pid(leader)).saturating_sub(before);
    assert!(grown < 64 << 10, "the leader took {grown} KiB more");
    wait_some("the lag to be shown", || {
        cluster.member_status(leader, slow).filter(|row| row["trouble"].is_string())
    });
    assert!(review.approve(&cluster, other).is_executed(), "without the slow one");
    followed.write_and_read(&cluster, &[leader, other]);
    cluster.signal(slow, libc::SIGCONT);
    cluster.caught_up_to(slow, cluster.head(leader).expect("a head"));

    // A member that joins late gets the whole log, even though there are snapshots.
    cluster.run(leader, &["cluster", "snapshot"]);
    let secret = cluster.join_token(leader);
    cluster.try_join(3, NAMES[3], leader, &secret).executed().expect("joined");
    cluster.start(3);
    cluster.wait_voters(4);
    followed.finish(&cluster, &[0, 1, 2, 3]);
    writers.wait_executed(10);
    let count = writers.stop().verify(&cluster, &[0, 1, 2, 3]);
    assert!(count.executed >= 650, "{count:?}");
    review.finish(&cluster, &[0, 1, 2, 3]);
    cluster.assert_consistent(&[0, 1, 2, 3]);
}
