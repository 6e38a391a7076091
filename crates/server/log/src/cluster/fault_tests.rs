//! Faults visible only from inside: who waits for whom when a log is dropped.

#![expect(clippy::disallowed_methods, reason = "a test that waits for a real thread, and for real time")]

use super::log::ClusterLog;
use crate::fixtures::open_alone;
use holdfast_os::SimDisk;
use std::{
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(10);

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
fn dropped_log_opens_again_while_consensus_holds_a_handle() {
    let disk = SimDisk::new(1);
    let log = open_alone(&disk);
    let borrowed = ClusterLog::borrowed(Arc::clone(&log.0));
    assert_finishes("the drop", move || drop(log));
    let reopened = open_alone(&disk);
    assert_eq!(reopened.node(), borrowed.node());
    assert_finishes("the drop of the borrowed handle", move || drop(borrowed));
}
