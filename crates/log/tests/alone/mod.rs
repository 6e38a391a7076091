//! A cluster of one on a simulated disk: the log that a single server has.

#![allow(
    clippy::disallowed_methods,
    reason = "real threads over a simulated disk: a test waits for them in real time"
)]

use holdfast_log::{
    Log,
    cluster::{Alone, ClusterLog, Options},
    wal::{self, Wal},
};
use holdfast_rt::{Disk, DiskError, ThreadSpawner};
use holdfast_types::NodeId;
use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

pub const DIR: &str = "/log";

/// What the process was told to end of.
pub type Deaths = Arc<Mutex<Vec<String>>>;

/// Opens the log on this disk, made if there is none, and waits until it takes appends.
pub fn open<D: Disk + Clone + 'static>(disk: &D, wal: wal::Options) -> (ClusterLog, Deaths) {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    if !Wal::exists(&*disk, Path::new(DIR)).expect("answers") {
        Wal::create(&disk, Path::new(DIR), "alone", NodeId::from_u128(1)).expect("creates");
    }
    let deaths = Deaths::default();
    let recorded = deaths.clone();
    let fatal = Box::new(move |error: &DiskError| recorded.lock().expect("no panic").push(error.to_string()));
    let options = Options { wal, ..Options::default() };
    let opened = ClusterLog::open(disk, Path::new(DIR), options, &ThreadSpawner, Arc::new(Alone), fatal);
    let log = opened.expect("opens").0;
    let deadline = Instant::now() + Duration::from_secs(20);
    while log.authority().borrow().is_none() {
        assert!(Instant::now() < deadline, "it never leads");
        std::thread::sleep(Duration::from_millis(1));
    }
    (log, deaths)
}
