//! The replicated log, with its members in one process. Most use a directory on the real disk; messages
//! are passed in memory.

#![allow(
    clippy::disallowed_methods,
    reason = "real members on real threads: a test waits for them in real time"
)]

use crate::{
    conformance_suite as conformance,
    fixtures::{CLUSTER, TIMEOUT, event, id, wait_for, wait_for_authority, wait_until},
    in_process::{TestCluster, options, other_than},
    member::durable,
};
use bytes::Bytes;
use holdfast_log::{
    AppendError, AppendFuture, Batch, Kind, Log,
    cluster::{
        ChangeError, ClusterLog, Denied, Failover, HandOverError, Member, PreVote, Promotion, TransportError,
        Unfit, recover,
    },
    wal,
};
use holdfast_os::{RealDisk, ThreadSpawner};
use holdfast_types::{Epoch, EventId, NodeId, Term};
use std::{collections::BTreeSet, time::Duration};

pub fn texts(log: &ClusterLog) -> Vec<String> {
    let records = log.read(EventId::ZERO, 10_000).expect("it reads");
    conformance::assert_gapless(&records);
    records.iter().map(|record| String::from_utf8_lossy(&record.bytes).into_owned()).collect()
}

/// Retries until the old primary's lease has expired; until then its followers deny the promotion.
pub fn promote(cluster: &TestCluster, log: &ClusterLog, reason: &[u8]) -> Epoch {
    wait_for("a promotion", || match cluster.block_on(log.promote(reason)) {
        Promotion::Succeeded(epoch) => Some(epoch),
        Promotion::Denied(Denied::PrimaryAlive { .. }) => None,
        other => panic!("{other:?}"),
    })
}

#[test]
fn member_resumes_after_restart() {
    let cluster = TestCluster::on_real_disk(1, options(Failover::Automatic));
    for number in 0..10 {
        let log = cluster.leader();
        let epoch = log.head().epoch;
        let appended = log.append(EventId::new(number), event(&number.to_string())).wait();
        assert_eq!(appended.expect("written").last.get(), number + 1);
        drop(log);
        cluster.stop(id(1));
        cluster.start(id(1));
        let log = cluster.leader();
        assert!(log.head().epoch > epoch, "elected again, never simply resumed");
        assert_eq!(log.head().event.get(), number + 1);
        assert_eq!(texts(&log).len() as u64, number + 1);
    }
}

#[test]
fn acknowledged_writes_survive_leader_loss() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Automatic));
    let mut written = 0;
    for round in 0..5 {
        let leader = cluster.leader();
        for _ in 0..20 {
            let head = leader.head().event;
            leader.append(head, event(&format!("{written}"))).wait().expect("a majority is up");
            written += 1;
        }
        let gone = leader.node();
        drop(leader);
        cluster.stop(gone);
        let next = cluster.leader();
        assert_ne!(next.node(), gone, "round {round}");
        let expected: Vec<String> = (0..written).map(|number: i32| number.to_string()).collect();
        assert_eq!(texts(&next), expected);
        drop(next);
        cluster.start(gone);
    }
    let head = cluster.leader().head().event;
    for number in 1..=3 {
        let member = cluster.member(id(number));
        wait_until("all members to catch up", || member.head().event == head);
    }
}

#[test]
fn fm_p7_a_leader_that_is_cut_off_cannot_commit() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Automatic));
    let old = cluster.leader();
    old.append(EventId::ZERO, event("before")).wait().expect("written");
    cluster.network.cut(old.node());
    let lonely = old.append(EventId::new(1), event("lonely"));
    let new = cluster.next_leader(&old);
    let refused = old.append(EventId::new(2), event("later"));
    new.append(EventId::new(1), event("after")).wait().expect("the majority writes");
    cluster.network.heal();
    assert_eq!(lonely.wait(), Err(AppendError::Unknown), "the outcome is unknown");
    assert!(refused.wait().is_err());
    wait_until("the old leader to follow", || old.head().event.get() == 2);
    assert_eq!(texts(&old), ["before", "after"]);
    assert!(old.authority().borrow().is_none());
}

#[test]
fn manual_failover_never_elects_automatically() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Operator));
    let old = cluster.replicate("before");
    let gone = old.node();
    drop(old);
    cluster.stop(gone);
    // Wait several election timeouts to show that no election starts.
    std::thread::sleep(Duration::from_secs(6));
    for number in (1..=3).map(id).filter(|node| *node != gone) {
        let member = cluster.member(number);
        assert!(member.authority().borrow().is_none());
        let refused = member.append(EventId::new(1), event("no")).wait();
        assert!(matches!(refused, Err(AppendError::NoAuthority { .. })), "{refused:?}");
        assert_eq!(texts(&member), ["before"], "reads work");
    }
    let chosen = cluster.member(other_than(gone));
    let promoted = cluster.block_on(chosen.promote(b"the first is on fire"));
    assert!(matches!(promoted, Promotion::Succeeded(_)), "{promoted:?}");
    assert_eq!(cluster.leader().node(), chosen.node());
    assert_eq!(chosen.sequencer(), Some(chosen.node()));
    chosen.append(EventId::new(1), event("after")).wait().expect("the promoted one writes");
}

#[test]
fn promotion_is_denied_harmlessly_while_primary_is_alive() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Operator));
    let old = cluster.leader();
    let before = old.position();
    let other = cluster.member(other_than(old.node()));
    for _ in 0..3 {
        let denied = cluster.block_on(other.promote(b"because"));
        assert!(matches!(denied, Promotion::Denied(Denied::PrimaryAlive { .. })), "{denied:?}");
    }
    let after = old.position();
    assert_eq!(
        (after.term, after.epoch, after.leads),
        (before.term, before.epoch, true),
        "the attempts changed nothing"
    );
    old.append(EventId::ZERO, event("still")).wait().expect("the primary writes");
}

#[test]
fn fm_p6_promotion_without_quorum_is_denied_with_reason() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Operator));
    let old = cluster.replicate("before");
    let gone = old.node();
    let chosen = other_than(old.node());
    drop(old);
    cluster.stop(gone);
    cluster.network.cut(chosen);
    let chosen = cluster.member(chosen);
    let epoch = chosen.position().epoch;
    let denied = cluster.block_on(chosen.promote(b"because"));
    let missing = Denied::MajorityMissing { promised: 1, voters: 3, needed: 2 };
    assert_eq!(denied, Promotion::Denied(missing));
    assert_eq!(chosen.position().epoch, epoch);
    assert_eq!(cluster.block_on(chosen.promote(b"again")), denied, "asking again changes nothing");
}

#[test]
fn fm_p3_old_primary_follows_after_failover_and_failback() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Operator));
    for round in 0..4_u64 {
        let old = cluster.leader();
        let head = old.head().event;
        assert_eq!(head.get(), round);
        old.append(head, event(&format!("{round}"))).wait().expect("written");
        cluster.wait_for_replication(&old);
        let gone = old.node();
        drop(old);
        cluster.stop(gone);
        let next = cluster.member(if gone == id(1) { id(2) } else { id(1) });
        let promoted = promote(&cluster, &next, format!("round {round}").as_bytes());
        assert_eq!(next.position().epoch, promoted);
        cluster.start(gone);
        let back = cluster.member(gone);
        wait_until("the old primary to follow", || back.sequencer() == Some(next.node()));
        assert_eq!(back.position().epoch, promoted);
        assert!(back.authority().borrow().is_none(), "it does not take authority back");
    }
}

/// Regression: a promotion that won and then lost its epoch was reported as not won, although another leader
/// later committed that epoch.
#[test]
fn fm_p2_promotion_with_in_doubt_epoch_reports_unknown() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Operator));
    let old = cluster.replicate("before");
    // A blank entry of the new leader comes first. It may be sent alone, so its response must not be lost.
    let epoch_index = old.position().last.expect("it has entries").index + 2;
    drop(old);
    cluster.stop(id(1));
    let chosen = cluster.member(id(2));
    let third = cluster.member(id(3));
    cluster.network.mute(Some((third.node(), epoch_index)));
    let promoted = {
        let chosen = chosen.clone();
        // Retry until the stopped primary's lease has expired.
        cluster.runtime.spawn(async move {
            loop {
                match chosen.promote(b"lost meanwhile").await {
                    Promotion::Denied(Denied::PrimaryAlive { .. }) => {}
                    other => return other,
                }
            }
        })
    };
    wait_until("the epoch at another member", || {
        third.position().last.is_some_and(|it| it.index >= epoch_index)
    });
    cluster.network.cut(id(2));
    cluster.network.mute(None);
    cluster.start(id(1));
    promote(&cluster, &third, b"instead");
    cluster.network.heal();
    assert_eq!(cluster.block_on(promoted).expect("no panics"), Promotion::Unknown);
    wait_until("it to follow", || chosen.sequencer() == Some(third.node()));
    drop((chosen, third));
    cluster.stop(id(2));
    assert!(epochs(&cluster, id(2)).ends_with(&["lost meanwhile".to_owned(), "instead".to_owned()]));
}

/// The reason of each epoch in the log of a stopped member.
fn epochs(cluster: &TestCluster, node: NodeId) -> Vec<String> {
    let mut epochs = Vec::new();
    let scanned = wal::scan(&*cluster.disk(node), &cluster.path(node), EventId::ZERO, |header, parts| {
        if header.kind == Kind::Epoch {
            epochs.push(String::from_utf8_lossy(&parts[0][16..]).into_owned());
        }
    });
    scanned.expect("it reads");
    epochs
}

/// The reason of the latest epoch.
fn why(cluster: &TestCluster, node: NodeId) -> String {
    epochs(cluster, node).pop().unwrap_or_default()
}

#[test]
fn handover_loses_nothing_and_records_reason() {
    for failover in [Failover::Automatic, Failover::Operator] {
        hand_over_under_writes(&TestCluster::on_real_disk(3, options(failover)));
    }
}

pub fn hand_over_under_writes(cluster: &TestCluster) {
    let old = cluster.leader();
    let next = cluster.member(other_than(old.node()));
    let writer = old.clone();
    let writing = std::thread::spawn(move || {
        let mut written = 0;
        loop {
            match writer.append(EventId::new(written), event(&written.to_string())).wait() {
                Ok(_) => written += 1,
                Err(AppendError::NoAuthority { .. }) => return written,
                Err(error) => panic!("{error}"),
            }
        }
    });
    wait_until("some writes", || old.head().event.get() > 20);
    let before = old.head().epoch;
    let handed = cluster.block_on(old.hand_over(next.node(), b"a new disk", TIMEOUT));
    let handed = handed.expect("handed over");
    println!("{:?}: nothing could be written for {:?}", cluster.options.failover, handed.gap);
    let written = writing.join().expect("no panics");
    assert!(handed.epoch > before);
    assert_eq!((old.sequencer(), old.head().epoch), (Some(next.node()), handed.epoch));
    wait_for_authority(&next);
    assert_eq!(next.head().event.get(), written, "certainly not executed, and nothing lost");
    next.append(EventId::new(written), event("after")).wait().expect("the next one writes");
    assert!(old.authority().borrow().is_none());
    let refused = cluster.block_on(old.hand_over(next.node(), b"again", TIMEOUT));
    assert_eq!(refused, Err(HandOverError::NotPrimary));
    cluster.wait_for_replication(&next);
    let node = old.node();
    drop((old, next));
    cluster.stop(node);
    assert_eq!(why(cluster, node), "a new disk");
}

/// Found by the simulator: an automatic epoch repeated the reason of an earlier one.
#[test]
fn handover_reason_applies_to_one_epoch() {
    let cluster = TestCluster::on_real_disk(2, options(Failover::Automatic));
    let first = cluster.leader();
    let next = cluster.member(other_than(first.node()));
    for (from, to, why) in [(&first, &next, b"there"), (&next, &first, b"back.")] {
        cluster.block_on(from.hand_over(to.node(), why, TIMEOUT)).expect("handed over");
        wait_for_authority(to);
    }
    first.fence().expect("fenced");
    wait_for_authority(&next);
    let node = next.node();
    drop((first, next));
    cluster.stop(node);
    assert_eq!(why(&cluster, node), "elected");
}

#[test]
fn a_handover_that_fails_leaves_the_old_primary_writing() {
    for failover in [Failover::Automatic, Failover::Operator] {
        let cluster = TestCluster::on_real_disk(3, options(failover));
        let old = cluster.leader();
        let before = old.position();
        let next = other_than(old.node());
        let mut written = 0;
        let mut write = |what: &str| {
            old.append(EventId::new(written), event(what)).wait().expect("the old primary writes");
            written += 1;
        };
        let hand_over =
            |to, why: &[u8], ms| cluster.block_on(old.hand_over(to, why, Duration::from_millis(ms)));
        write("before");
        cluster.network.cut(next);
        write("it lacks this");
        assert!(matches!(
            hand_over(next, b"cut off", 300),
            Err(HandOverError::NotTaken { .. } | HandOverError::Behind { .. })
        ));
        write("after");
        cluster.network.heal();
        assert_eq!(hand_over(id(9), b"unknown", 300), Err(HandOverError::NotAVoter { to: id(9) }));
        assert_eq!(hand_over(old.node(), b"itself", 300), Err(HandOverError::NotAVoter { to: old.node() }));
        assert!(matches!(hand_over(next, &[0; 5000], 300), Err(HandOverError::Reason { .. })));
        cluster.member(next).fence().expect("fenced");
        let refused = wait_for("an answer", || match hand_over(next, b"fenced", 2000) {
            Err(HandOverError::NotTaken { source: TransportError::Refused(why), .. }) => Some(why),
            Err(HandOverError::NotTaken { .. } | HandOverError::Behind { .. }) => None,
            other => panic!("{other:?}"),
        });
        assert!(refused.contains("fenced"), "{refused}");
        write("after all");
        assert_eq!((old.position().term, old.position().epoch), (before.term, before.epoch));
    }
}

#[test]
fn stopping_leader_hands_over_with_automatic_failover() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Automatic));
    let old = cluster.replicate("before");
    let gone = old.node();
    let term = old.status().term;
    drop(old);
    cluster.stop(gone);
    let led = (1..=3).map(id).filter(|node| *node != gone).any(|node| {
        let status = cluster.member(node).status();
        status.leader.is_some_and(|leader| leader != gone) && status.term > term
    });
    assert!(led, "another leads before the old one is gone");
}

#[test]
fn fenced_primary_stops_writing_and_deposes_no_leader() {
    for failover in [Failover::Automatic, Failover::Operator] {
        fence_the_leader(&TestCluster::on_real_disk(3, options(failover)));
    }
}

pub fn fence_the_leader(cluster: &TestCluster) {
    let old = cluster.replicate("before");
    let fenced = old.fence().expect("fenced");
    assert_eq!(old.fence().expect("again"), fenced);
    assert_eq!((old.status().fenced, fenced), (Some(fenced), old.head().epoch));
    wait_until("the primary to step down", || old.authority().borrow().is_none());
    let refused = old.append(EventId::new(1), event("no")).wait();
    assert!(matches!(refused, Err(AppendError::NoAuthority { .. })), "{refused:?}");
    let denied = cluster.block_on(old.promote(b"me"));
    assert!(matches!(denied, Promotion::Denied(Denied::Fenced | Denied::IsPrimary)), "{denied:?}");
    let next = match cluster.options.failover {
        Failover::Automatic => cluster.leader(),
        Failover::Operator => {
            let next = cluster.member(other_than(old.node()));
            promote(cluster, &next, b"fenced");
            next
        }
    };
    assert_ne!(next.node(), old.node());
    next.append(EventId::new(1), event("after")).wait().expect("the next one writes");
    wait_until("the old one to follow", || old.head().event.get() == 2);
    wait_until("the fence to be lifted", || old.fenced().is_none());
    cluster.block_on(next.hand_over(old.node(), b"back", TIMEOUT)).expect("it may lead again");
}

/// Found by the simulator: the later term was taken for a live leader, and denied every promotion.
#[test]
fn promotion_succeeds_after_failed_election() {
    for lost_elections in [1, 3] {
        let cluster = TestCluster::on_real_disk(3, options(Failover::Operator));
        let old = cluster.replicate("before");
        let leader = old.node();
        let term = old.status().term;
        drop(old);
        let loser = other_than(leader);
        let next = (1..=3).map(id).find(|node| ![leader, loser].contains(node)).expect("a third member");
        cluster.stop(leader);
        cluster.stop(loser);
        let disk = cluster.disk(loser);
        let path = cluster.path(loser);
        let fatal = Box::new(|_: &_| ());
        let opened =
            wal::MemberLog::open(disk, &path, <_>::default(), Bytes::new(), 7, &ThreadSpawner, fatal);
        let (log, _) = opened.expect("opens");
        let vote = wal::Vote { term: Term::new(term.get() + lost_elections), voted_for: Some(loser) };
        durable(|done| log.save_vote(vote, done)).expect("saves");
        log.close();
        drop(log);
        cluster.start(loser);

        let next = cluster.member(next);
        // With the long timeouts of these tests, the first promotion may end when it has only adopted the term.
        wait_until("a promotion", || {
            matches!(cluster.block_on(next.promote(b"gone")), Promotion::Succeeded(_))
        });
        assert!(next.status().term > vote.term);
        next.append(EventId::new(1), event("after")).wait().expect("the promoted member writes");
    }
}

#[test]
fn follower_fence_is_local_and_survives_restarts() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Automatic));
    let old = cluster.replicate("before");
    let leader = old.node();
    let term = old.status().term;
    let node = other_than(leader);
    cluster.stop(node);
    let found = wal::fence(&cluster.disk(node), &cluster.path(node)).expect("fenced offline");
    assert_eq!((found.fenced, found.committed.event.get()), (Some(old.head().epoch), 1));
    assert_eq!(wal::fence(&cluster.disk(node), &cluster.path(node)).expect("again"), found);
    cluster.start(node);
    let member = cluster.member(node);
    assert_eq!(member.fenced(), found.fenced);
    old.append(EventId::new(1), event("after")).wait().expect("the primary writes");
    cluster.wait_for_replication(&old);
    assert_eq!((old.status().term, old.authority().borrow().is_some()), (term, true), "it still leads");
    // The fenced member still votes; the other voter alone is no majority.
    drop(old);
    cluster.stop(leader);
    let next = cluster.leader();
    assert!(next.node() != node && next.node() != leader);
    wait_until("the fence to be lifted", || member.fenced().is_none());
    drop(member);
    cluster.stop(node);
    cluster.start(node);
    assert_eq!(cluster.member(node).fenced(), None, "lifted for good");
}

#[test]
fn fm_p3_partitioned_primarys_divergent_writes_are_saved() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Automatic));
    let old = cluster.replicate("before");
    cluster.network.cut(old.node());
    let lonely = [old.append(EventId::new(1), event("lonely")), old.append(EventId::new(2), event("too"))];
    let new = cluster.next_leader(&old);
    new.append(EventId::new(1), event("after")).wait().expect("the majority writes");
    cluster.network.heal();
    assert_eq!(lonely.map(AppendFuture::wait), [Err(AppendError::Unknown), Err(AppendError::Unknown)]);
    wait_until("the old leader to follow", || old.head().event.get() == 2);
    let aside = old.status().aside;
    assert_eq!(aside.len(), 1);
    let mut kept = Vec::new();
    let scanned = wal::scan_truncated(&RealDisk, &aside[0].path, |header, parts| {
        kept.extend(parts.iter().map(|part| String::from_utf8_lossy(part).into_owned()));
        assert!((aside[0].first..=aside[0].last).contains(&header.index));
    });
    scanned.expect("it reads");
    assert_eq!(kept, ["lonely", "too"]);
    assert_eq!(wal::aside(&RealDisk, &cluster.path(old.node())).expect("lists"), aside);
    assert_eq!(texts(&old), ["before", "after"]);
}

#[test]
fn fm_cfg3_quorum_loss_is_recovered_as_new_cluster() {
    let mut cluster = TestCluster::on_real_disk(3, options(Failover::Automatic));
    let leader = cluster.leader();
    for number in 0..5 {
        leader.append(EventId::new(number), event(&number.to_string())).wait().expect("written");
    }
    cluster.wait_for_replication(&leader);
    drop(leader);
    (1..=3).map(id).for_each(|node| cluster.stop(node));
    let disk = cluster.disk(id(1));
    let dir = cluster.path(id(1));
    let before = wal::position(&disk, &dir).expect("reads");
    assert_eq!((before.cluster.as_str(), before.tail.event.get()), (CLUSTER, 5));
    let anew = |name, node| recover(&disk, &dir, name, node, Member::default(), b"two machines burnt");
    assert!(anew(CLUSTER, id(7)).is_err(), "the cluster name must be new");
    assert!(anew("another", id(1)).is_err(), "the node id must be new");
    assert_eq!(wal::position(&disk, &dir).expect("reads"), before, "nothing was changed");
    let found = anew("another", id(7)).expect("recovered");
    assert_eq!((found.cluster.as_str(), found.node, found.committed), ("another", id(7), found.tail));
    assert_eq!(found.tail.epoch, before.tail.epoch.plus(1));
    assert_eq!(anew("another", id(7)).expect("again"), found);
    assert_eq!(why(&cluster, id(1)), "two machines burnt");
    std::fs::rename(&dir, cluster.path(id(7))).expect("moves");
    cluster.options.failover = Failover::Operator;
    cluster.start(id(7));
    let log = cluster.leader();
    assert_eq!((log.node(), log.status().voters), (id(7), BTreeSet::from([id(7)])));
    log.append(EventId::new(5), event("5")).wait().expect("written");
    assert_eq!(texts(&log), ["0", "1", "2", "3", "4", "5"]);
}

#[test]
fn rejects_member_with_stale_data_dir() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Automatic));
    let leader = cluster.leader();
    let node = other_than(leader.node());
    cluster.stop(node);
    let dir = cluster.path(node);
    let copy = cluster.dir.path().join("copy");
    let copied = std::process::Command::new("cp").arg("-r").args([&dir, &copy]).status();
    assert!(copied.expect("cp runs").success());
    cluster.start(node);
    leader.append(EventId::ZERO, event("it acknowledges this")).wait().expect("written");
    cluster.wait_for_replication(&leader);
    // The member's peers know of its later incarnation.
    let pre_votes = cluster.block_on(cluster.member(node).validate()).answers;
    assert!(pre_votes.values().all(|pre_votes| !matches!(pre_votes, PreVote::Silent(_))), "{pre_votes:?}");
    cluster.stop(node);
    std::fs::remove_dir_all(&dir).expect("removed");
    std::fs::rename(&copy, &dir).expect("moved");
    cluster.start(node);
    let stale = cluster.member(node);
    // The copy has the same incarnation count as the original, so its peers reject it as a duplicate.
    let pre_votes = cluster.block_on(stale.validate()).answers;
    for pre_votes in pre_votes.values() {
        let PreVote::Silent(TransportError::Refused(why)) = pre_votes else { panic!("{pre_votes:?}") };
        assert!(why.contains("copy of its directory"), "{why}");
    }
    leader.append(EventId::new(1), event("without it")).wait().expect("the others are a majority");
}

#[test]
fn fm_cfg6_a_leader_without_space_hands_over_and_serves_reads() {
    let cluster = TestCluster::on_sim_disks(3, options(Failover::Automatic));
    let old = cluster.replicate("before");
    let disk = &cluster.disks[&old.node()];
    disk.set_capacity(Some(disk.used()));
    let large = Batch::new(vec![Bytes::from(vec![b'x'; 3 << 20])]);
    let mut written = 1;
    let next = wait_for("another leader", || {
        match old.append(EventId::new(written), large.clone()).wait() {
            Ok(_) => written += 1,
            Err(AppendError::NoSpace | AppendError::NoAuthority { .. } | AppendError::Unknown) => {}
            Err(error) => panic!("{error}"),
        }
        let leader = cluster.leader();
        (leader.node() != old.node()).then_some(leader)
    });
    let head = next.head().event;
    next.append(head, event("after")).wait().expect("the others have space");
    assert_eq!(texts(&old)[0], "before", "reads work");
    disk.set_capacity(None);
    wait_until("the old leader to catch up", || old.head().event == head.next());
    wait_until("the space shortage to end", || !old.status().short_of_space);
    assert_eq!(cluster.fatal_errors(), []);
}

#[test]
fn fm_cfg10_leader_with_hung_disk_learns_of_new_leader() {
    let cluster = TestCluster::on_sim_disks(3, options(Failover::Automatic));
    let old = cluster.replicate("before");
    let hangs = cluster.disks[&old.node()].hang();
    let doubted = old.append(EventId::new(1), event("under way"));
    let next = cluster.next_leader(&old);
    assert_eq!(doubted.wait(), Err(AppendError::Unknown), "answered while its disk hangs");
    next.append(EventId::new(2), event("after")).wait().expect("the others are a majority");
    assert_eq!(texts(&next), ["before", "under way", "after"], "the others had it");
    wait_until("the old leader to learn of the new one", || old.status().leader == Some(next.node()));
    assert!(old.unfit().has(Unfit::DISK) && old.status().state == holdfast_types::MemberRole::Follower);
    assert_eq!(texts(&old), ["before"], "reads return what is durable locally");
    drop(hangs);
    wait_until("the old leader to catch up", || old.head() == next.head());
    assert!(old.unfit().is_none());
    assert_eq!(cluster.fatal_errors(), []);
}

/// If both standbys had an entry that the primary lost in a crash, it could not be re-elected, and with
/// manual failover no other member campaigns.
#[test]
fn a_primary_sends_only_durable_entries_until_its_disk_hangs() {
    let cluster = TestCluster::on_sim_disks(3, options(Failover::Operator));
    let primary = cluster.replicate("before");
    let before = primary.position().last;
    let standby = cluster.member(id(2));
    let hangs = cluster.disks[&primary.node()].hang();
    let write = primary.append(EventId::new(1), event("under way"));
    wait_until("a standby to have the entry", || standby.position().last > before);
    assert!(primary.unfit().has(Unfit::DISK), "it was sent before it was durable");
    drop(hangs);
    write.wait().expect("written when the disk answers");
    assert_eq!(cluster.fatal_errors(), []);
}

#[test]
fn removes_members_once_and_never_last_voter() {
    let cluster = TestCluster::on_real_disk(3, options(Failover::Automatic));
    let leader = cluster.leader();
    let status = leader.status();
    assert_eq!((status.epoch, status.committed), (leader.head().epoch, leader.head().index));
    assert!(status.last_contact.is_some_and(|age| age < TIMEOUT));
    cluster.network.cut(leader.node());
    let added = leader.add_learner(id(9), Member::default(), Duration::from_millis(300));
    let added = cluster.block_on(added);
    assert!(matches!(added, Err(ChangeError::NotInTime { .. })), "{added:?}");
    cluster.network.heal();
    let leader = wait_for("the removal of the possibly added learner", || {
        let leader = cluster.leader();
        cluster.block_on(leader.remove(id(9), TIMEOUT)).ok().map(|()| leader)
    });
    let others: Vec<NodeId> = (1..=3).map(id).filter(|node| *node != leader.node()).collect();
    for node in &others {
        wait_for("a follower to hear the leader", || cluster.member(*node).status().last_contact);
        for _ in 0..2 {
            cluster.block_on(leader.remove(*node, TIMEOUT)).expect("removed");
        }
        assert!(!leader.status().members.contains_key(node));
    }
    let last = cluster.block_on(leader.remove(leader.node(), TIMEOUT));
    assert_eq!(last, Err(ChangeError::LastVoter { node: leader.node() }));
}
