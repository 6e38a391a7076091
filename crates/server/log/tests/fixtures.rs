//! Helpers for all tests: logs on a simulated disk, and waiting.

#![allow(clippy::disallowed_methods, reason = "tests wait for real threads in real time")]

use bytes::Bytes;
use holdfast_log::{
    Batch, Log,
    cluster::{self, Alone, ClusterLog},
    wal::{self, Fatal, Report, Wal},
};
use holdfast_os::{Disk, DiskError, SimDisk, ThreadSpawner};
use holdfast_testkit::Postgres;
use holdfast_types::NodeId;
use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

pub const CLUSTER: &str = "test cluster";
pub const DIR: &str = "/log";
pub const TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than [`TIMEOUT`], so that a poll can retry a call that timed out.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);

pub const fn id(number: u128) -> NodeId {
    NodeId::from_u128(number)
}

/// A batch of one event.
pub fn event(text: &str) -> Batch {
    Batch::new(vec![Bytes::copy_from_slice(text.as_bytes())])
}

/// Polls until there is a value.
#[track_caller]
pub fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + POLL_TIMEOUT;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}

#[track_caller]
pub fn wait_for_authority(log: &ClusterLog) {
    wait_until("authority", || log.authority().borrow().is_some());
}

pub fn start_postgres() -> Postgres {
    Postgres::primary(None, &Postgres::memory_dir()).expect("PostgreSQL starts")
}

pub fn share(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

/// A disk with a new standalone log of node 1.
pub fn create(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    Wal::create(&share(&disk), Path::new(DIR), CLUSTER, id(1)).expect("creates");
    disk
}

/// A disk with the empty log of a joining member.
pub fn create_member(seed: u64, node: NodeId) -> SimDisk {
    let disk = SimDisk::new(seed);
    Wal::create_member(&share(&disk), Path::new(DIR), CLUSTER, node).expect("creates");
    disk
}

#[track_caller]
pub fn open_wal(disk: &SimDisk, options: wal::Options) -> Wal {
    Wal::open(share(disk), Path::new(DIR), options).expect("opens").0
}

#[track_caller]
pub fn verify(disk: &SimDisk) -> Report {
    wal::verify(disk, Path::new(DIR)).expect("verifies")
}

/// The paths and sizes of the files with this suffix.
pub fn files(disk: &SimDisk, suffix: &str) -> Vec<(PathBuf, u64)> {
    disk.files().into_iter().filter(|(path, _)| path.to_string_lossy().ends_with(suffix)).collect()
}

/// The length of a file without its trailing zeroes.
pub fn used_length(disk: &SimDisk, path: &Path) -> usize {
    disk.read(path).expect("reads").iter().rposition(|byte| *byte != 0).expect("has content") + 1
}

/// Records the errors that would end the process.
#[derive(Clone, Debug, Default)]
pub struct FatalErrors(Arc<Mutex<Vec<String>>>);

impl FatalErrors {
    pub fn handler(&self) -> Fatal {
        let errors = Arc::clone(&self.0);
        Box::new(move |error: &DiskError| errors.lock().expect("no panic").push(error.to_string()))
    }

    pub fn all(&self) -> Vec<String> {
        self.0.lock().expect("no panic").clone()
    }

    pub fn count(&self) -> usize {
        self.all().len()
    }
}

/// Opens the log as a member that reaches no peer.
pub fn open_alone(
    disk: &(impl Disk + Clone + 'static),
    options: cluster::Options,
) -> (ClusterLog, FatalErrors) {
    let errors = FatalErrors::default();
    let disk = Arc::new(disk.clone());
    let dir = Path::new(DIR);
    let opened = ClusterLog::open(disk, dir, options, &ThreadSpawner, Arc::new(Alone), errors.handler());
    (opened.expect("opens").0, errors)
}

/// Opens the log of a single server and waits until it accepts appends.
pub fn open_leader(disk: &(impl Disk + Clone + 'static), wal: wal::Options) -> (ClusterLog, FatalErrors) {
    let (log, errors) = open_alone(disk, cluster::Options { wal, ..cluster::Options::default() });
    wait_for_authority(&log);
    (log, errors)
}
