//! A writer that panics: no caller hangs, and the process is told to exit.
#![allow(clippy::disallowed_methods, reason = "it waits for a real thread")]

use crate::alone;
use crate::hooked_disk;

use bytes::Bytes;
use holdfast_log::{AppendError, Batch, Log, wal::Options};
use holdfast_rt::{Operation, SimDisk};
use holdfast_types::EventId;
use hooked_disk::HookedDisk;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

#[test]
fn a_writer_that_panics_ends_the_process() {
    let sprung = Arc::new(AtomicBool::new(false));
    let trap = Arc::clone(&sprung);
    // As a bug in the writer would.
    let disk = HookedDisk::new(SimDisk::new(1), move |operation, _| {
        assert!(operation != Operation::Write || !trap.load(Ordering::SeqCst), "the trap is sprung");
    });
    let (log, deaths) = alone::open(&disk, Options::default());
    let append = || log.append(log.head().event, Batch::new(vec![Bytes::from_static(b"x")]));
    append().wait().expect("all is well");
    sprung.store(true, Ordering::SeqCst);
    let waiting = append();
    let deadline = Instant::now() + Duration::from_secs(20);
    while deaths.lock().expect("no panic").is_empty() {
        assert!(Instant::now() < deadline, "the process goes on");
        std::thread::yield_now();
    }
    log.close();
    assert_eq!(waiting.wait(), Err(AppendError::Unknown), "it may have been written");
    let deaths = deaths.lock().expect("no panic");
    assert_eq!(deaths.len(), 1, "{deaths:?}");
    assert!(deaths[0].contains("panicked"), "{deaths:?}");
    assert_eq!(append().wait(), Err(AppendError::Stopped));
    assert_eq!(log.read(EventId::ZERO, 10).expect("reads go on").len(), 1);
}
