//! Writes a history into the data directory of a single server, on a thread of its own.

use bytes::Bytes;
use holdfast_log::{
    Log as _,
    wal::{Options, RawEntry, Wal},
};
use holdfast_os::{OsRandom, RealDisk, SystemClock};
use holdfast_server::{Core, cluster::Cluster};
use std::{
    fs, mem,
    path::Path,
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread::{self, JoinHandle},
};
use tokio::runtime::Handle;

/// Batches that share one sync. Each is an entry of its own in the log, as in production.
const BATCHES_PER_SYNC: usize = 1000;
/// Jobs that may wait, so that the simulation goes on while a snapshot is made.
const JOBS_MAX: usize = 128;

enum Job {
    Append(Vec<Vec<Bytes>>),
    Snapshot,
}

/// The writer of a data directory.
pub struct Storage {
    /// The id of the cluster.
    pub cluster: String,
    batches: Vec<Vec<Bytes>>,
    jobs: SyncSender<Job>,
    thread: JoinHandle<()>,
}

impl Storage {
    /// Creates the directory of a new cluster, without any event.
    pub fn create(data: &Path, runtime: &Handle) -> Self {
        fs::create_dir(data).expect("a directory");
        let member = open_member(data, runtime);
        let cluster = member.name().to_owned();
        member.log().close();
        drop(member);
        let (jobs, waiting) = sync_channel(JOBS_MAX);
        let data = data.to_owned();
        let runtime = runtime.clone();
        let thread = thread::spawn(move || run(&data, &runtime, &waiting));
        Self { cluster, batches: Vec::new(), jobs, thread }
    }

    /// Appends the encoded events of one command.
    pub fn append(&mut self, events: Vec<Bytes>) {
        self.batches.push(events);
        if self.batches.len() >= BATCHES_PER_SYNC {
            self.flush();
        }
    }

    /// Starts the core of a server on the log, and has it write a snapshot. That begins a term, as every restart does.
    pub fn snapshot(&mut self) {
        self.flush();
        self.jobs.send(Job::Snapshot).expect("the writer runs");
    }

    /// Writes the rest, and leaves the directory as SIGKILL does: without a last snapshot, and without a clean stop.
    pub fn finish(mut self) {
        self.flush();
        drop(self.jobs);
        self.thread.join().expect("the history is written");
    }

    fn flush(&mut self) {
        self.jobs.send(Job::Append(mem::take(&mut self.batches))).expect("the writer runs");
    }
}

fn run(data: &Path, runtime: &Handle, jobs: &Receiver<Job>) {
    let mut wal = open_wal(data);
    for job in jobs {
        match job {
            Job::Append(batches) => {
                let term = wal.tail().term;
                let node = wal.node();
                let entries: Vec<RawEntry> =
                    batches.iter().map(|events| RawEntry::batch(term, node, events)).collect();
                wal.append(&entries).expect("the disk has room");
                wal.commit();
                wal.note_committed().expect("the disk has room");
            }
            Job::Snapshot => {
                drop(wal);
                save_snapshot(data, runtime);
                wal = open_wal(data);
            }
        }
    }
}

fn open_wal(data: &Path) -> Wal {
    Wal::open(Arc::new(RealDisk), &data.join("log"), Options::default()).expect("the log opens").0
}

/// Opens the member, and waits until it leads.
fn open_member(data: &Path, runtime: &Handle) -> Cluster {
    let member = Cluster::open(data, runtime.clone(), None).expect("the member opens");
    let mut authority = member.log().authority();
    let is_elected = runtime.block_on(authority.wait_for(Option::is_some)).is_ok();
    assert!(is_elected, "a single member elects itself");
    member
}

fn save_snapshot(data: &Path, runtime: &Handle) {
    let member = open_member(data, runtime);
    let opened = Core::open(Arc::new(member.log().clone()), Arc::new(SystemClock), Arc::new(OsRandom));
    let (core, _driver) = opened.expect("the log replays");
    core.save_snapshot().expect("the snapshot is saved");
    member.log().close();
}
