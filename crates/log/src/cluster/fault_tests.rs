//! Faults visible only from inside: who waits for whom when a log is dropped.

#![expect(clippy::disallowed_methods, reason = "a test that waits for a real thread, and for real time")]

use super::log::Borrowed;
use crate::fixtures::{DIR, open_alone};
use holdfast_rt::{Disk, SimDisk};
use std::{
    path::Path,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

const TIMEOUT: Duration = Duration::from_secs(10);

#[allow(clippy::disallowed_methods, reason = "real threads: waited for in real time, bounded")]
fn wait_until(what: &str, mut is: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is() {
        assert!(Instant::now() < deadline, "waited too long for {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn assert_finishes<T: Send + 'static>(what: &str, act: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        let _gone = sender.send(act());
    });
    match receiver.recv_timeout(TIMEOUT) {
        Ok(result) => result,
        Err(RecvTimeoutError::Timeout) => panic!("{what} does not end"),
        Err(RecvTimeoutError::Disconnected) => panic!("{what} panics"),
    }
}

#[test]
fn log_held_by_consensus_closes_on_last_handle_drop() {
    let disk = SimDisk::new(1);
    let mut log = open_alone(&disk);
    for _ in 0..5 {
        drop(Borrowed::of(Arc::clone(&log.0)));
        assert_finishes("the drop", move || drop(log));
        log = open_alone(&disk);
    }
}

/// As the consensus thread does when all other handles are gone.
#[test]
fn consensus_dropping_last_handle_does_not_deadlock() {
    let disk = SimDisk::new(1);
    let log = open_alone(&disk);
    let borrowed = Borrowed::of(Arc::clone(&log.0));
    let thread = Arc::clone(&log.0);
    drop(log);
    drop(thread);
    assert_finishes("letting go", move || drop(borrowed));
    // The member's thread ends by itself, and gives the directory back.
    wait_until("the directory to be free", || disk.lock(&Path::new(DIR).join("lock"), "a test").is_ok());
}
