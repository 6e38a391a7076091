//! A writer that panics: no caller hangs, and the process is told to exit.

use crate::{
    fixtures::{create, event, open_leader, wait_until},
    hooked_disk::HookedDisk,
};
use holdfast_log::{AppendError, Log, wal::Options};
use holdfast_os::Operation;
use holdfast_types::EventId;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

#[test]
fn a_writer_that_panics_ends_the_process() {
    let sprung = Arc::new(AtomicBool::new(false));
    let trap = Arc::clone(&sprung);
    // Simulates a bug in the writer.
    let disk = HookedDisk::new(create(1), move |operation, _| {
        assert!(operation != Operation::Write || !trap.load(Ordering::SeqCst), "the trap is sprung");
    });
    let (log, errors) = open_leader(&disk, Options::default());
    let append = || log.append(log.head().event, event("x"));
    append().wait().expect("appends");
    sprung.store(true, Ordering::SeqCst);
    let waiting = append();
    wait_until("a fatal error", || errors.count() > 0);
    log.close();
    assert_eq!(waiting.wait(), Err(AppendError::Unknown), "it may have been written");
    let errors = errors.all();
    assert_eq!(errors.len(), 1, "{errors:?}");
    assert!(errors[0].contains("panicked"), "{errors:?}");
    assert_eq!(append().wait(), Err(AppendError::Stopped));
    assert_eq!(log.read(EventId::ZERO, 10).expect("reads work").len(), 1);
}
