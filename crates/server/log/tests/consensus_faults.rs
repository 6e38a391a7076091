//! Members with full or slow disks, replication lag, slow links, or stale data directories.

#![allow(
    clippy::disallowed_methods,
    reason = "real members on real threads: a test waits for them in real time"
)]

use crate::{
    fixtures::{DIR, TIMEOUT, event, id, open_alone, wait_for, wait_until},
    in_process::{ELECTION, TestCluster, options, other_than, write},
};
use holdfast_log::{
    Log,
    cluster::{Failover, Member, Options},
    wal::OpenError,
};
use holdfast_os::SimDisk;
use holdfast_types::{ByteSize, EventId, NodeId};
use std::time::{Duration, Instant};

fn start(count: u128) -> TestCluster {
    TestCluster::on_sim_disks(count, options(Failover::Automatic))
}

/// The members that exited because they were rejected as stale copies.
fn rejected(cluster: &TestCluster) -> Vec<(NodeId, String)> {
    cluster.fatal_errors().into_iter().filter(|(_, why)| why.contains("copy of its directory")).collect()
}

#[test]
fn fm_cfg6_a_follower_whose_disk_is_full_votes() {
    let cluster = start(3);
    let old = cluster.replicate("before");
    let gone = old.node();
    let full = other_than(old.node());
    cluster.disks[&full].set_capacity(Some(0));
    drop(old);
    // An unclean stop, without a handover.
    cluster.kill(gone);
    let next = cluster.leader();
    assert_ne!(next.node(), gone);
    write(&next, "without it");
}

#[test]
fn slow_metadata_writes_do_not_cost_leadership() {
    let cluster = start(3);
    let leader = cluster.replicate("before");
    let term = leader.status().term;
    cluster.block_syncs(leader.node(), &["committed", "fence", "incarnation"]);
    // Each step syncs a blocked file: a membership change, a peer's restart, and a fence.
    let other = other_than(leader.node());
    let address = Member { api: "http://elsewhere".into(), ..Member::default() };
    let changed = cluster.block_on(leader.readdress(other, address, Duration::from_millis(100)));
    assert!(changed.is_err(), "it waits for the disk");
    cluster.stop(other);
    cluster.start(other);
    let fencing = leader.clone();
    let fencing = std::thread::spawn(move || fencing.fence());
    let since = Instant::now();
    while since.elapsed() < 3 * ELECTION.1 {
        let begun = Instant::now();
        let status = leader.status();
        assert!(begun.elapsed() < Duration::from_secs(1), "status() waits for the disk");
        assert_eq!((status.term, status.fenced), (term, None));
        assert_eq!(status.leader, Some(leader.node()), "it still leads");
        std::thread::sleep(Duration::from_millis(20));
    }
    cluster.unblock_syncs();
    fencing.join().expect("no panics").expect("fenced");
    cluster.next_leader(&leader);
}

/// A peer's new incarnation is persisted before its messages are accepted, so they wait for the disk.
#[test]
fn member_blocked_on_disk_does_not_block_others() {
    let cluster = start(3);
    let leader = cluster.replicate("before");
    let again = other_than(leader.node());
    let third = (1..=3).map(id).find(|node| ![again, leader.node()].contains(node)).expect("a third");
    cluster.block_syncs(leader.node(), &["incarnation"]);
    cluster.stop(again);
    cluster.start(again);
    let since = tokio::time::Instant::now();
    wait_for("health checks of the third member to continue", || {
        (leader.peer_health().get(&third)?.requested_at > since + Duration::from_secs(2)).then_some(())
    });
}

/// A member restored from a disk snapshot of its current incarnation starts with one that its peers have not
/// seen. So does a copy that was started many times.
#[test]
fn stale_copy_is_rejected_at_any_incarnation() {
    for starts in [0, 5] {
        let mut cluster = start(3);
        let leader = cluster.replicate("before");
        let node = other_than(leader.node());
        let copy = cluster.disks[&node].copy();
        for _ in 0..starts {
            let (log, errors) = open_alone(&copy, Options::default());
            log.close();
            assert_eq!(errors.count(), 0);
        }
        write(&leader, "it acknowledges this");
        cluster.wait_for_replication(&leader);
        wait_until("its acknowledgement", || {
            leader.status().matched.get(&node) >= Some(&leader.head().index)
        });
        cluster.kill(node);
        cluster.disks.insert(node, copy);
        cluster.start(node);
        let (refused, why) = wait_for("the copy's rejection", || rejected(&cluster).pop());
        assert_eq!(refused, node);
        assert!(why.contains("older copy of its directory: it had"), "{why}");
        cluster.stop(node);
        let again = cluster.try_start(node).expect_err("a stale copy").to_string();
        assert!(again.contains("must not be started again"), "{again}");
        write(&leader, "without it");
        assert_eq!(rejected(&cluster).len(), 1, "no other member is rejected");
    }
}

#[test]
fn killed_member_is_never_rejected_as_stale() {
    let cluster = start(3);
    for round in 0..6_u64 {
        let leader = cluster.leader();
        let node = if round % 3 == 2 { leader.node() } else { other_than(leader.node()) };
        let writer = leader.clone();
        let writing = std::thread::spawn(move || {
            for number in 0..50 {
                let head = writer.head().event;
                if writer.append(head, event(&format!("{round} {number}"))).wait().is_err() {
                    return;
                }
            }
        });
        wait_until("some writes", || leader.head().event.get() >= round * 5);
        cluster.kill(node);
        drop(leader);
        writing.join().expect("no panics");
        cluster.start(node);
        cluster.replicate("after");
    }
    assert_eq!(rejected(&cluster), []);
}

#[test]
fn catch_up_is_throttled_and_not_reported_current() {
    let options = Options { catch_up: ByteSize::from_mib(2), ..options(Failover::Automatic) };
    let mut cluster = TestCluster::on_sim_disks(1, options);
    let leader = cluster.leader();
    let large = "x".repeat(64 << 10);
    for _ in 0..16 * 10 {
        write(&leader, &large);
    }
    cluster.disks.insert(id(2), SimDisk::new(7));
    cluster.start_new(id(2));
    let adding = leader.clone();
    let since = Instant::now();
    cluster.runtime.spawn(async move { adding.add_learner(id(2), Member::default(), TIMEOUT).await });
    let follower = cluster.member(id(2));
    let head = leader.head().event;
    let mut slowest = Duration::ZERO;
    while follower.head().event < head {
        let begun = Instant::now();
        write(&leader, "new");
        slowest = slowest.max(begun.elapsed());
        let status = follower.status();
        if status.event < head {
            assert_eq!(follower.age(status.event), None, "it is behind every known commit");
        }
        assert!(since.elapsed() < TIMEOUT);
        std::thread::sleep(Duration::from_millis(10));
    }
    let took = since.elapsed();
    println!("10 MiB at 2 MiB/s took {took:?}; the slowest write meanwhile {slowest:?}");
    // The first message and the final stretch are not throttled.
    assert!(took > Duration::from_secs(2), "{took:?}");
    assert!(slowest < Duration::from_secs(1), "{slowest:?}");
    let head = leader.head();
    wait_until("the follower to catch up", || follower.head() == head);
    wait_for("a fresh follower", || {
        follower.age(follower.head().event).filter(|age| *age < Duration::from_secs(1))
    });
    assert!(follower.status().last_contact.is_some());
}

/// The delay exceeds the heartbeat interval, but is below the message timeout.
#[test]
fn entries_replicate_over_slow_link() {
    let cluster = start(2);
    let leader = cluster.leader();
    cluster.network.delay(Duration::from_millis(200));
    write(&leader, "over a long way");
    assert_eq!(leader.head().event, EventId::new(1));
}

#[test]
fn startup_refusal_reports_full_reason() {
    let why = "node 2 was started from an older copy of its directory".to_owned();
    let error = OpenError::Refused { dir: DIR.into(), why };
    let text = "/log must not be started again: node 2 was started from an older copy of its directory";
    assert_eq!(error.to_string(), text);
}
