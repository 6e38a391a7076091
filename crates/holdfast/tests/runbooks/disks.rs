//! Pages about disks of members: full, damaged, rolled back.

use crate::cluster::faulty_disk::Disk;
use crate::runbooks::{At, page::Page};
use holdfast_testkit::cluster::http_client::{self, Call};
use holdfast_testkit::cluster::ledger::{Reported, Writers, write};
use holdfast_testkit::cluster::{Cluster, NAMES, REQUEST_TIMEOUT, TIMEOUT};
use holdfast_testkit::wait_for;
use std::{
    path::{Path, PathBuf},
    process::Command,
};

const ALL: [usize; 3] = [0, 1, 2];

fn executed(cluster: &Cluster, at: usize) {
    let line = wait_for("a write", TIMEOUT, || {
        Some(write(cluster, at)).filter(|line| matches!(line.reported, Reported::Executed(_)))
    });
    line.expect("executed");
}

#[test]
fn runbook_full_disk() {
    let disk = Disk::new(24);
    let mut cluster = Cluster::machines(3);
    cluster.set_data_dir(0, disk.data());
    cluster.bootstrap(&["--failover", "operator"]);
    cluster.join(1);
    cluster.join(2);
    cluster.wait_voters(3);
    let mut page = Page::read("disk-full");
    let data = disk.data().display().to_string();
    let words = [("DATA", data.as_str()), ("NODE", NAMES[1])];
    disk.fill();
    let writers = Writers::eager(&cluster, &[1, 1, 1, 2, 2, 2, 0, 0]);
    let looked = wait_for("the full disk to be noticed", 3 * TIMEOUT, || {
        Some(page.output("look", &At(&cluster, 0), &words)).filter(|output| output.contains("short of space"))
    });
    writers.stop();
    looked.expect("told");
    let refused = write(&cluster, 1);
    assert!(refused.detail.starts_with("507 storage_full"), "{refused:?}");
    // On a completely full disk the confirmation cannot be recorded.
    page.run("full", &At(&cluster, 1), &words);
    ease(&disk, 512 << 10);
    page.run("handover", &At(&cluster, 1), &words);
    assert_eq!(cluster.wait_leader(&ALL), 1);
    executed(&cluster, 1);
    disk.clear();
    wait_for("space to be noticed", TIMEOUT, || {
        let output = page.output("over", &At(&cluster, 0), &words);
        (!output.contains("short of space")).then_some(())
    })
    .expect("by itself");
    executed(&cluster, 0);
    cluster.assert_consistent(&ALL);
}

#[test]
fn runbook_hung_disk() {
    let disk = Disk::device();
    let mut cluster = Cluster::machines(3);
    cluster.set_data_dir(0, disk.data());
    cluster.bootstrap(&["--failover", "operator"]);
    cluster.join(1);
    cluster.join(2);
    cluster.wait_voters(3);
    let mut page = Page::read("disk-hangs");
    let words = [("NODE", NAMES[1])];
    disk.freeze();
    let writers = Writers::start(&cluster, &[0]);
    wait_for("the disk to be missed", TIMEOUT, || {
        Some(page.output("look", &At(&cluster, 2), &words))
            .filter(|output| output.contains("has not answered for"))
    })
    .expect("told");
    assert_eq!(cluster.leader_of(&ALL), Some(0), "nobody takes authority by itself");
    let ready = cluster.get(0, "/health/ready").expect("an answer").body.to_string();
    assert!(ready.contains("has not answered for") && ready.contains("handover"), "{ready}");
    wait_for("the others to know", TIMEOUT, || {
        cluster.get(2, "/health/ready").ok().filter(|answer| answer.status == 503)
    })
    .expect("that nothing can be written");
    let refused = write(&cluster, 2);
    assert_eq!(refused.reported, Reported::NotExecuted, "{refused:?}");
    assert!(refused.detail.contains("its disk does not answer"), "{refused:?}");
    page.run("handover", &At(&cluster, 2), &words);
    assert_eq!(cluster.wait_leader(&[1, 2]), 1);
    executed(&cluster, 2);
    // It follows, and still cannot be written to.
    executed(&cluster, 0);
    disk.thaw();
    wait_for("the disk to be found", TIMEOUT, || {
        let output = page.output("over", &At(&cluster, 0), &words);
        (!output.contains("has not answered for")).then_some(())
    })
    .expect("by itself");
    writers.stop().verify(&cluster, &ALL);
}

/// Gives so many bytes of a disk that was filled back.
fn ease(disk: &Disk, bytes: u64) {
    let fill = disk.data().with_file_name("fill");
    let file = std::fs::File::options().write(true).open(fill).expect("it was filled");
    let size = file.metadata().expect("known").len();
    file.set_len(size.saturating_sub(bytes)).expect("cut");
}

/// Flips a byte in the middle of the records of the last segment below a data directory.
fn flip(data: &Path) {
    let found = std::fs::read_dir(data.join("log")).expect("a log").flatten().map(|entry| entry.path());
    let segments = found.filter(|path| path.extension().is_some_and(|end| end == "seg"));
    let path: PathBuf = segments.max().expect("a segment");
    let mut bytes = std::fs::read(&path).expect("read");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("has content");
    bytes[128 + (end - 128) / 2] ^= 0x10;
    std::fs::write(path, bytes).expect("written");
}

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status().expect("cp");
    assert!(status.success());
}

#[test]
fn runbooks_corrupt_record_and_stale_data_dir() {
    let mut cluster = Cluster::of_three();
    for at in ALL {
        executed(&cluster, at);
    }
    let leader = cluster.wait_leader(&ALL);
    let (hurt, old) = ((leader + 1) % 3, (leader + 2) % 3);
    damaged(&mut cluster, hurt);
    rolled_back(&mut cluster, old, hurt);
    cluster.assert_consistent(&ALL);
}

fn damaged(cluster: &mut Cluster, hurt: usize) {
    let mut page = Page::read("damaged-record");
    cluster.caught_up(&ALL);
    cluster.stop(hurt);
    let alone = cluster.dir().join("alone");
    copy(cluster.data(hurt), &alone);
    flip(&alone);
    let alone = alone.display().to_string();
    let output = page.output("alone", &At(cluster, hurt), &[("DATA", &alone)]);
    assert!(output.contains("DAMAGED"), "{output}");
    flip(cluster.data(hurt));
    cluster.start(hurt);
    cluster.wait_voters(3);
    let (data, aside) = (cluster.data(hurt).display().to_string(), cluster.dir().join("kept"));
    let aside = aside.display().to_string();
    let words = [("DATA", data.as_str()), ("ASIDE", &aside)];
    let looked = page.output("look", &At(cluster, hurt), &words);
    assert!(looked.contains("its log was damaged"), "{looked}");
    let cleared = page.output("clear", &At(cluster, hurt), &words);
    assert!(!cleared.contains("damaged"), "{cleared}");
}

/// A member's machine goes back to an older state of its disk.
fn rolled_back(cluster: &mut Cluster, old: usize, works: usize) {
    let mut page = Page::read("older-copy");
    cluster.stop(old);
    let (data, before) = (cluster.data(old).to_owned(), cluster.dir().join("before"));
    copy(&data, &before);
    cluster.start(old);
    cluster.wait_voters(3);
    for _ in 0..5 {
        executed(cluster, old);
    }
    cluster.caught_up(&ALL);
    cluster.kill(old);
    std::fs::remove_dir_all(&data).expect("rolled back");
    std::fs::rename(&before, &data).expect("rolled back");
    cluster.launch(old).expect("a process");
    wait_for("the copy to be refused", TIMEOUT, || data.join("log/refused").exists().then_some(()))
        .unwrap_or_else(|error| panic!("{error}: {}", cluster.log_tail(old)));
    wait_for("it to end", TIMEOUT, || (!cluster.runs(old)).then_some(())).expect("it takes no part");
    let (text, peer, member) = (data.display().to_string(), cluster.peer(old), cluster.peer(works));
    let node = [("NODE", NAMES[old])];
    page.run("remove", &At(cluster, works), &node);
    page.run("aside", &At(cluster, old), &[("DATA", &text)]);
    // The secret is of a member that works; the rest is typed on the machine of the new one.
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
    let (data, aside) = (disk.data().display().to_string(), cluster.dir().join("kept").display().to_string());
    let words = [("DATA", data.as_str()), ("ASIDE", &aside)];
    denied(&cluster);
    disk.fill();
    // What is left of the journal's last block takes a few lines more.
    wait_for("the audit not to be written", TIMEOUT, || {
        denied(&cluster);
        let ready = cluster.get(0, "/health/ready").ok()?;
        ready.body["reason"].is_string().then_some(())
    })
    .expect("it is noticed");
    let looked = page.output("look", &At(&cluster, 0), &words);
    assert!(looked.contains("the audit log cannot be written, and guarded actions are refused"), "{looked}");
    disk.clear();
    wait_for("the gap to be written", TIMEOUT, || {
        page.output("space", &At(&cluster, 0), &words).contains("attempts between").then_some(())
    })
    .expect("by itself");
    cluster.stop(0);
    let path = disk.data().join("audit/journal");
    let mut bytes = std::fs::read(&path).expect("a journal");
    bytes[40] ^= 1;
    std::fs::write(&path, bytes).expect("written");
    cluster.start(0);
    let damaged = page.output("damaged", &At(&cluster, 0), &words);
    assert!(damaged.contains("at entry 1"), "{damaged}");
    cluster.stop(0);
    page.run("aside", &At(&cluster, 0), &words);
    cluster.start(0);
    denied(&cluster);
    let over = page.output("over", &At(&cluster, 0), &words);
    assert!(over.contains("1-1") && over.contains("intact"), "{over}");
    assert!(Path::new(&aside).join("journal").exists());
}

/// Makes a denied request.
fn denied(cluster: &Cluster) {
    let headers = [("authorization", "Bearer hf_guessed")];
    let call = Call { method: "POST", path: "/v1/tokens", headers: &headers, body: None };
    assert_eq!(http_client::call(cluster.host(0), &call, REQUEST_TIMEOUT).expect("an answer").status, 401);
}
