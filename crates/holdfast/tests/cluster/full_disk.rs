//! A member whose disk is full, on a real small file system.

use crate::cluster::{
    ALL,
    config_consistency::{Followed, write_much},
    faulty_disk::Disk,
    reviews::Review,
};
use holdfast_testkit::cluster::ledger::{Ledger, Reported, Writers, assert_writable, wait_writable, write};
use holdfast_testkit::cluster::{Cluster, TIMEOUT, wait_some};
use holdfast_testkit::wait_for;
use std::path::PathBuf;

/// Three members; the first is the leader and has the small disk.
fn on(disk: &Disk, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::machines(3);
    cluster.set_data_dir(0, disk.data());
    cluster.form(3, flags);
    cluster
}

/// Whether `observer` reports member `of` as short of disk space.
fn short(cluster: &Cluster, observer: usize, of: usize) -> Option<bool> {
    cluster.member_status(observer, of)?["short_of_space"].as_bool()
}

/// Writes until the member with the full disk has used its reserve. Returns the reported outcomes.
fn use_up(cluster: &Cluster) -> Ledger {
    let writers = Writers::eager(cluster, &[1, 1, 1, 2, 2, 2, 0, 0]);
    let noticed = wait_for("the full disk to be noticed", TIMEOUT, || {
        write_much(cluster, 1);
        short(cluster, 1, 0).filter(|short| *short)
    });
    let ledger = writers.stop();
    assert!(noticed.is_ok(), "{noticed:?} after {} writes: {:?}", ledger.0.len(), cluster.status(1));
    ledger
}

fn recovers(cluster: &Cluster, disk: &Disk) {
    assert_eq!(cluster.response(0, "/v1/nodes").status, 200, "reads still work");
    disk.clear();
    wait_some("space to be noticed", || short(cluster, 1, 0).filter(|short| !short));
    wait_writable(cluster, &ALL);
}

#[test]
fn fm_cfg6_leader_with_full_disk_hands_over_and_recovers() {
    let disk = Disk::new(24);
    let cluster = on(&disk, &[]);
    assert_eq!(cluster.wait_leader(&ALL), 0);
    let review = Review::begin(&cluster, 0, "shop");
    let mut followed = Followed::begin(&cluster, &ALL);
    disk.fill();
    let ledger = use_up(&cluster);
    let next = cluster.wait_leader(&[1, 2]);
    assert_ne!(next, 0);
    assert_writable(&cluster, next);
    followed.write_and_read(&cluster, &[1, 2]);
    followed.assert_stale_reads(&cluster, &ALL);
    recovers(&cluster, &disk);
    followed.finish(&cluster, &ALL);
    ledger.verify(&cluster, &ALL);
    review.finish(&cluster, &ALL);
}

#[test]
fn fm_cfg6_full_primary_rejects_writes_and_requests_handover() {
    let disk = Disk::new(24);
    let cluster = on(&disk, &["--failover", "operator"]);
    let review = Review::begin(&cluster, 0, "shop");
    let followed = Followed::begin(&cluster, &ALL);
    disk.fill();
    let ledger = use_up(&cluster);
    followed.assert_stale_reads(&cluster, &ALL);
    for at in ALL {
        let record = write(&cluster, at);
        assert_eq!(record.reported, Reported::NotExecuted, "{record:?}");
        assert!(record.detail.starts_with("507 storage_full"), "{record:?}");
    }
    assert_eq!(review.approve(&cluster, 1), Reported::NotExecuted, "approvals fail too");
    assert_eq!(cluster.leader_of(&ALL), Some(0), "no member takes over by itself");
    let ready = cluster.response(0, "/health/ready");
    let body = ready.body.to_string();
    assert!(body.contains("disk") && body.contains("handover"), "it asks for a handover: {ready:?}");
    recovers(&cluster, &disk);
    followed.finish(&cluster, &ALL);
    ledger.verify(&cluster, &ALL);
    review.finish(&cluster, &ALL);
}

#[test]
fn fm_cfg7_snapshot_write_or_read_failure_loses_nothing() {
    let disk = Disk::new(24);
    let mut cluster = on(&disk, &[]);
    let review = Review::begin(&cluster, 0, "shop");
    let snapshot = |cluster: &Cluster| {
        assert_writable(cluster, 0);
        cluster.cli(0, &["cluster", "snapshot", "--json"])
    };
    for _ in 0..2 {
        snapshot(&cluster).executed().expect("a snapshot");
    }
    // A failed snapshot reports why, and writes continue.
    disk.fill();
    let refused = snapshot(&cluster);
    assert!([1, 6].contains(&refused.code) && refused.stderr.contains("space"), "{refused:?}");
    assert_writable(&cluster, 0);
    disk.clear();
    // If the newest snapshot is corrupt, the previous one is used and nothing is lost.
    cluster.stop(0);
    let snapshots = std::fs::read_dir(disk.data().join("log/snapshots")).expect("snapshots");
    let mut paths: Vec<PathBuf> = snapshots.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    assert_eq!(paths.len(), 2, "the last two are kept: {paths:?}");
    let mut bytes = std::fs::read(&paths[1]).expect("read");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&paths[1], bytes).expect("written");
    cluster.start(0);
    cluster.wait_voters(3);
    review.finish(&cluster, &ALL);
    snapshot(&cluster).executed().expect("a snapshot");
}
