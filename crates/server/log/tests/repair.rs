//! A damaged log is repaired from running members: the leader first proves its leadership, and damage found
//! by a read is repaired at the next start.

use crate::{
    fixtures::{DIR, files, used_length, verify, wait_until},
    in_process::{Network, TestCluster, options, other_than, write},
};
use futures_util::{FutureExt, future::BoxFuture};
use holdfast_log::{
    Log, ReadError,
    cluster::{Failover, Member, Options, Others, Question, RepairResponse, TransportError, repair},
    wal::{self, Repaired},
};
use holdfast_types::{EventId, NodeId};
use std::path::{Path, PathBuf};

/// The other members, as seen by the node that is repaired.
struct Peers<'a>(&'a Network, NodeId);

impl Others for Peers<'_> {
    fn ask(
        &self,
        to: NodeId,
        _member: &Member,
        question: &Question,
    ) -> BoxFuture<'static, Result<RepairResponse, TransportError>> {
        let peer = self.0.reach(self.1, to);
        let question = question.clone();
        async move { peer?.answer(question).await.map_err(TransportError::Refused) }.boxed()
    }

    fn report_status(&self, _how: &str) {}
}

fn start() -> TestCluster {
    let wal = wal::Options {
        segment_bytes: 2048,
        reserve_bytes: 1024,
        recent_bytes: 300,
        ..wal::Options::default()
    };
    TestCluster::on_sim_disks(3, Options { wal, ..options(Failover::Automatic) })
}

/// Writes events and waits until every running member has them.
fn write_events(cluster: &TestCluster, count: usize) {
    let leader = cluster.leader();
    (0..count).for_each(|number| write(&leader, &format!("event {number} {}", "x".repeat(100))));
    cluster.wait_for_replication(&leader);
}

fn last_file(cluster: &TestCluster, node: NodeId, suffix: &str) -> PathBuf {
    files(&cluster.disks[&node], suffix).into_iter().max().expect("such a file").0
}

/// Repairs the one damaged file of a stopped member.
fn repair_one(cluster: &TestCluster, node: NodeId) -> Repaired {
    let disk = cluster.disk(node);
    let peers = Peers(&cluster.network, node);
    let repaired = cluster.block_on(repair(&disk, Path::new(DIR), &cluster.options.wal, &peers));
    let mut repaired = repaired.expect("repaired");
    assert_eq!(repaired.len(), 1, "{repaired:?}");
    repaired.remove(0)
}

#[track_caller]
fn assert_catches_up(cluster: &TestCluster, node: NodeId) {
    let leader = cluster.leader();
    cluster.wait_for_replication(&leader);
    let [own, leaders] =
        [cluster.member(node), leader].map(|log| log.read(EventId::ZERO, usize::MAX).expect("reads"));
    assert_eq!(own, leaders);
}

#[test]
fn fm_cfg6_corrupt_tail_is_repaired_from_confirmed_leader() {
    let cluster = start();
    write_events(&cluster, 40);
    let follower = other_than(cluster.leader().node());
    cluster.stop(follower);
    let path = last_file(&cluster, follower, ".seg");
    let end = used_length(&cluster.disks[&follower], &path) - 1;
    cluster.disks[&follower].damage(&path, |bytes| bytes[end] ^= 1);
    let error = cluster.try_start(follower).expect_err("damaged");
    assert!(error.is_damage(), "{error}");
    write_events(&cluster, 10);
    // An isolated leader does not claim to lead.
    let leader = cluster.leader();
    cluster.network.cut(leader.node());
    let result = cluster.block_on(leader.answer(Question::Lead));
    assert!(result.is_err(), "{result:?}");
    cluster.network.heal();

    let repaired = repair_one(&cluster, follower);
    cluster.start(follower);
    write_events(&cluster, 10);
    assert_catches_up(&cluster, follower);
    assert_eq!(wal::quarantined(&*cluster.disk(follower), Path::new(DIR)).expect("lists"), repaired.kept);
}

#[test]
fn fm_cfg6_corruption_found_by_read_is_repaired_on_restart() {
    check_repair_of_archive(|log| log.read(EventId::ZERO, usize::MAX).expect_err("damaged"));
}

#[test]
fn fm_cfg6_corruption_found_by_scrub_is_repaired_on_restart() {
    check_repair_of_archive(|log| {
        let mut after = holdfast_types::Index::ZERO;
        loop {
            let scrubbed = log.scrub(after).expect("a segment is damaged");
            after = scrubbed.end;
            if let Err(error) = scrubbed.result {
                return error;
            }
        }
    });
}

/// Damages an archived segment of a follower. When `find` has found the damage, the next start repairs it.
fn check_repair_of_archive(find: impl Fn(&holdfast_log::cluster::ClusterLog) -> ReadError) {
    let cluster = start();
    write_events(&cluster, 60);
    let follower = other_than(cluster.leader().node());
    let log = cluster.member(follower);
    log.save_snapshot(log.head().event, Box::new(|out| out.write_all(b"state"))).expect("saved");
    write_events(&cluster, 5);
    log.save_snapshot(log.head().event, Box::new(|out| out.write_all(b"state"))).expect("saved");
    cluster.stop(follower);
    let path = last_file(&cluster, follower, ".zst");
    cluster.disks[&follower].damage(&path, |bytes| {
        let middle = bytes.len() / 2 + 84;
        bytes[middle] ^= 0x55;
    });
    // Startup does not need the archive; the first read of it is a fatal error.
    cluster.start(follower);
    let log = cluster.member(follower);
    wait_until("the members to be known", || log.status().members.len() == 3);
    let error = find(&log);
    assert!(matches!(&error, ReadError::Damaged { path: named, .. } if *named == path), "{error}");
    let errors = cluster.fatal_errors();
    assert!(errors.len() == 1 && errors[0].1.contains("damaged"), "{errors:?}");
    drop(log);
    cluster.stop(follower);

    let error = cluster.try_start(follower).expect_err("the damage was recorded");
    assert!(error.is_damage(), "{error}");
    repair_one(&cluster, follower);
    cluster.start(follower);
    assert_catches_up(&cluster, follower);
    let report = verify(&cluster.disks[&follower]);
    assert!(report.is_good(), "{:?}", report.problems);
}

/// The last membership before the damage names the founder alone.
#[test]
fn founder_with_damage_before_the_joins_is_repaired() {
    let cluster = start();
    let founder = crate::fixtures::id(1);
    write_events(&cluster, 3);
    cluster.stop(founder);
    let (path, _) = files(&cluster.disks[&founder], ".seg").into_iter().min().expect("a segment");
    // After the header of the segment and the first entry.
    cluster.disks[&founder].damage(&path, |bytes| bytes[400] ^= 1);
    repair_one(&cluster, founder);
    cluster.start(founder);
    assert_catches_up(&cluster, founder);
}
