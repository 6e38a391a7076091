//! `cluster fence --data-dir`: fences a stopped member on its disk.

use super::*;
use crate::support::next_step;
use holdfast_os::{Disk, RealDisk};
use holdfast_server::{Ended, Entry, Journal};
use std::path::Path;

/// No server is contacted: nothing listens there.
const NO_SERVER: &str = "http://127.0.0.1:9";

fn journal(dir: &Path) -> Vec<Entry> {
    let mut entries = Vec::new();
    Journal::read(&RealDisk, dir, |entry| entries.push(entry)).expect("a valid journal");
    entries
}

#[test]
fn offline_fence_is_written_after_confirmation() {
    let dir = temp_dir();
    let path = dir.path().to_str().expect("text");
    let init = ["cluster", "init", "--data-dir", path, "--name", "one", "--peer", "127.0.0.1:7071"];
    holdfast(NO_SERVER, &init).success();
    let before = journal(dir.path()).len();
    let command = ["cluster", "fence", "--data-dir", path, "--reason", "cut off"];
    let fence = |flags: &[&str]| holdfast(NO_SERVER, &[&command[..], flags].concat());
    fence(&["--explain"]).success().stdout_has(&["accepts no writes", "durable here"]);

    let unconfirmed = fence(&["--yes"]).exits(5).stderr;
    let token = next_step(&unconfirmed).rsplit(' ').next().expect("a token");
    assert!(token.starts_with("off_"), "{unconfirmed}");
    fence(&["--confirm", "off_other"]).exits(5);
    assert_eq!(journal(dir.path()).len(), before, "nothing was done so far");

    let lock = Journal::open(&(Arc::new(RealDisk) as Arc<dyn Disk>), dir.path()).expect("opened");
    assert_wording!("directory of a running server", fence(&["--confirm", token]).exits(6).hint());
    drop(lock);

    fence(&["--confirm", token]).success().stdout_has(&["is fenced in epoch", "its log ends at entry"]);
    let written = journal(dir.path()).split_off(before);
    let outcomes: Vec<Ended> = written.iter().map(|entry| entry.ended).collect();
    assert_eq!(outcomes, [Ended::Confirmed, Ended::Executed]);
    assert_eq!(written[0].reason, "cut off");
    assert!(written.iter().all(|entry| entry.actor.starts_with("user ")), "{written:?}");

    let position = fence(&["--json"]).expect_json();
    assert!(position["fenced"].is_u64() && position["tail"]["chain"].is_string(), "{position}");
    assert_eq!(journal(dir.path()).len(), before + 2, "doing it again does nothing");
}

#[test]
fn a_directory_without_a_log_is_not_fenced_nor_written_to() {
    let dir = temp_dir();
    let path = dir.path().to_str().expect("text");
    holdfast(NO_SERVER, &["cluster", "fence", "--data-dir", path]).exits(4);
    assert_eq!(std::fs::read_dir(dir.path()).expect("there").count(), 0);
}
