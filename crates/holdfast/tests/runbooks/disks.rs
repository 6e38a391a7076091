//! Runbooks about the disks of members: full, hung, corrupted, rolled back.

use crate::cluster::{config_consistency::write_much, faulty_disk::Disk};
use crate::runbooks::{ALL, At, page::Page, send_denied, write_through};
use crate::support::{copy_dir, eventually, flip_bit, log_segments, wait_until};
use holdfast_testkit::cluster::ledger::{Reported, Writers, write};
use holdfast_testkit::cluster::{Cluster, NAMES, TIMEOUT};
use holdfast_testkit::wait_for;
use std::path::Path;

/// Three members with manual failover. The first leads, and has its data on `disk`.
fn cluster_with_leader_on(disk: &Disk) -> Cluster {
    let mut cluster = Cluster::machines(3);
    cluster.set_data_dir(0, disk.data());
    cluster.bootstrap(&["--failover", "operator"]);
    cluster.join(1);
    cluster.join(2);
    cluster.wait_voters(3);
    cluster
}

#[test]
fn runbook_full_disk() {
    let disk = Disk::new(24);
    let cluster = cluster_with_leader_on(&disk);
    let mut page = Page::read("disk-full");
    let data = disk.data().display().to_string();
    let words = [("DATA", data.as_str()), ("NODE", NAMES[1])];
    disk.fill();
    let writers = Writers::eager(&cluster, &[1, 1, 1, 2, 2, 2, 0, 0]);
    let looked = wait_for("the full disk to be noticed", 3 * TIMEOUT, || {
        write_much(&cluster, 1);
        Some(page.output("look", &At(&cluster, 0), &words)).filter(|output| output.contains("short of space"))
    });
    writers.stop();
    looked.expect("it is reported");
    let refused = write(&cluster, 1);
    assert!(refused.detail.starts_with("507 storage_full"), "{refused:?}");
    // On a completely full disk the confirmation cannot be recorded.
    page.run("full", &At(&cluster, 1), &words);
    free_space(&disk, 512 << 10);
    page.run("handover", &At(&cluster, 1), &words);
    assert_eq!(cluster.wait_leader(&ALL), 1);
    write_through(&cluster, 1);
    disk.clear();
    wait_until("space to be noticed", || {
        !page.output("over", &At(&cluster, 0), &words).contains("short of space")
    });
    write_through(&cluster, 0);
    cluster.assert_consistent(&ALL);
}

#[test]
fn runbook_hung_disk() {
    let disk = Disk::device();
    let cluster = cluster_with_leader_on(&disk);
    let mut page = Page::read("disk-hangs");
    let words = [("NODE", NAMES[1])];
    disk.freeze();
    let writers = Writers::start(&cluster, &[0]);
    wait_until("the hang to be reported", || {
        page.output("look", &At(&cluster, 2), &words).contains("has not answered for")
    });
    assert_eq!(cluster.leader_of(&ALL), Some(0), "no automatic failover");
    let ready = cluster.get(0, "/health/ready").expect("a response").body.to_string();
    assert!(ready.contains("has not answered for") && ready.contains("handover"), "{ready}");
    eventually("a follower to be unready", || {
        cluster.get(2, "/health/ready").ok().filter(|answer| answer.status == 503)
    });
    let refused = write(&cluster, 2);
    assert_eq!(refused.reported, Reported::NotExecuted, "{refused:?}");
    assert!(refused.detail.contains("its disk does not answer"), "{refused:?}");
    page.run("handover", &At(&cluster, 2), &words);
    assert_eq!(cluster.wait_leader(&[1, 2]), 1);
    write_through(&cluster, 2);
    // The old leader is now a follower: writes through it succeed although its disk still hangs.
    write_through(&cluster, 0);
    disk.thaw();
    wait_until("the disk to recover", || {
        !page.output("over", &At(&cluster, 0), &words).contains("has not answered for")
    });
    writers.stop().verify(&cluster, &ALL);
}

/// Frees `bytes` on a disk that was filled.
fn free_space(disk: &Disk, bytes: u64) {
    let fill = disk.data().with_file_name("fill");
    let file = std::fs::File::options().write(true).open(fill).expect("it was filled");
    let size = file.metadata().expect("known").len();
    file.set_len(size.saturating_sub(bytes)).expect("cut");
}

/// Flips a byte in the middle of the records of the last segment below a data directory.
fn flip(data: &Path) {
    let path = log_segments(data).pop().expect("a segment");
    let mut bytes = std::fs::read(&path).expect("read");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("has content");
    bytes[128 + (end - 128) / 2] ^= 0x10;
    std::fs::write(path, bytes).expect("written");
}

#[test]
fn runbooks_corrupt_record_and_stale_data_dir() {
    let mut cluster = Cluster::of_three();
    for at in ALL {
        write_through(&cluster, at);
    }
    let leader = cluster.wait_leader(&ALL);
    let victim = (leader + 1) % 3;
    let old = (leader + 2) % 3;
    damaged(&mut cluster, victim);
    rolled_back(&mut cluster, old, victim);
    cluster.assert_consistent(&ALL);
}

fn damaged(cluster: &mut Cluster, victim: usize) {
    let mut page = Page::read("damaged-record");
    cluster.caught_up(&ALL);
    cluster.stop(victim);
    let alone = cluster.dir().join("alone");
    copy_dir(cluster.data(victim), &alone);
    flip(&alone);
    let alone = alone.display().to_string();
    let output = page.output("alone", &At(cluster, victim), &[("DATA", &alone)]);
    assert!(output.contains("DAMAGED"), "{output}");
    flip(cluster.data(victim));
    cluster.start(victim);
    cluster.wait_voters(3);
    let data = cluster.data(victim).display().to_string();
    let aside = cluster.dir().join("kept");
    let aside = aside.display().to_string();
    let words = [("DATA", data.as_str()), ("ASIDE", &aside)];
    let looked = page.output("look", &At(cluster, victim), &words);
    assert!(looked.contains("its log was damaged"), "{looked}");
    let cleared = page.output("clear", &At(cluster, victim), &words);
    assert!(!cleared.contains("damaged"), "{cleared}");
}

/// A member's disk is rolled back to an older state.
fn rolled_back(cluster: &mut Cluster, old: usize, works: usize) {
    let mut page = Page::read("older-copy");
    cluster.stop(old);
    let data = cluster.data(old).to_owned();
    let before = cluster.dir().join("before");
    copy_dir(&data, &before);
    cluster.start(old);
    cluster.wait_voters(3);
    for _ in 0..5 {
        write_through(cluster, old);
    }
    cluster.caught_up(&ALL);
    cluster.kill(old);
    std::fs::remove_dir_all(&data).expect("rolled back");
    std::fs::rename(&before, &data).expect("rolled back");
    cluster.launch(old).expect("a process");
    wait_for("the copy to be refused", TIMEOUT, || data.join("log/refused").exists().then_some(()))
        .unwrap_or_else(|error| panic!("{error}: {}", cluster.log_tail(old)));
    wait_until("the member to exit", || !cluster.runs(old));
    let text = data.display().to_string();
    let peer = cluster.peer(old);
    let member = cluster.peer(works);
    let node = [("NODE", NAMES[old])];
    page.run("remove", &At(cluster, works), &node);
    page.run("aside", &At(cluster, old), &[("DATA", &text)]);
    // The join secret comes from a healthy member; the join runs on the new member's machine.
    let secret = cluster.join_token(works);
    let words = [
        ("MEMBER", member.as_str()),
        ("SECRET", &secret),
        ("DATA", &text),
        ("NAME", "fresh"),
        ("HOST:PORT", &peer),
    ];
    page.run("secret", &At(cluster, works), &[]);
    page.run("join", &At(cluster, old), &words);
    cluster.start(old);
    cluster.wait_voters(3);
    assert!(page.output("over", &At(cluster, works), &[]).contains("fresh "));
}

#[test]
fn runbook_unwritable_audit_log() {
    let disk = Disk::new(24);
    let mut cluster = Cluster::machines(1);
    cluster.set_data_dir(0, disk.data());
    cluster.bootstrap(&[]);
    let mut page = Page::read("audit-unwritable");
    let data = disk.data().display().to_string();
    let aside = cluster.dir().join("kept").display().to_string();
    let words = [("DATA", data.as_str()), ("ASIDE", &aside)];
    send_denied(&cluster, 1);
    disk.fill();
    // A few more lines still fit into the journal's last block.
    eventually("audit writes to fail", || {
        send_denied(&cluster, 1);
        let ready = cluster.get(0, "/health/ready").ok()?;
        ready.body["reason"].is_string().then_some(())
    });
    let looked = page.output("look", &At(&cluster, 0), &words);
    assert!(looked.contains("the audit log cannot be written, and guarded actions are refused"), "{looked}");
    disk.clear();
    wait_until("the gap to be written", || {
        page.output("space", &At(&cluster, 0), &words).contains("attempts between")
    });
    cluster.stop(0);
    flip_bit(&disk.data().join("audit/journal"), 40);
    cluster.start(0);
    let damaged = page.output("damaged", &At(&cluster, 0), &words);
    assert!(damaged.contains("at entry 1"), "{damaged}");
    cluster.stop(0);
    page.run("aside", &At(&cluster, 0), &words);
    cluster.start(0);
    send_denied(&cluster, 1);
    let over = page.output("over", &At(&cluster, 0), &words);
    assert!(over.contains("1-1") && over.contains("intact"), "{over}");
    assert!(Path::new(&aside).join("journal").exists());
}
