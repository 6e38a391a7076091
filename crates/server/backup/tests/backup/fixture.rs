//! The test fixture: a log directory with a backup store next to it.

use bytes::Bytes;
use holdfast_backup::{
    Archiver, BackupDestination, BackupError, Directory, Done, Id, Key, Listed, NewIdentity, Pruned,
    RestoreError, Restored, Reuse, Source, To, Verified, VerifyError, backup, list, prune, restore, verify,
};
use holdfast_log::{
    Head, Log, Record,
    cluster::{self, Alone, ClusterLog, Failover},
    wal::{Options, RawEntry, Wal},
};
use holdfast_os::{Disk, DiskError, RealDisk, SystemClock, ThreadSpawner};
use holdfast_types::{DurationMs, EventId, NodeId, Timestamp};
use std::{
    fs,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
};
use tempfile::TempDir;

pub const CLUSTER: &str = "the old cluster";
pub const OTHER_CLUSTER: &str = "another cluster";

pub fn disk() -> Arc<dyn Disk> {
    Arc::new(RealDisk)
}

pub fn key() -> Key {
    Key::new([7; 32])
}

pub fn other_key() -> Key {
    Key::new([8; 32])
}

/// Small segments, so that every log here has several.
pub fn options() -> Options {
    Options { segment_bytes: 32 << 10, reserve_bytes: 4 << 10, recent_bytes: 4 << 10, ..Options::default() }
}

/// An event with this timestamp, padded with incompressible bytes.
pub fn event(time_ms: u64, size: usize) -> Bytes {
    let mut bytes = time_ms.to_le_bytes().to_vec();
    let mut noise = time_ms ^ 0x9E37_79B9_7F4A_7C15;
    while bytes.len() < size {
        noise ^= noise << 13;
        noise ^= noise >> 7;
        noise ^= noise << 17;
        bytes.extend_from_slice(&noise.to_le_bytes());
    }
    bytes.into()
}

pub fn time_of(record: &Record) -> Option<Timestamp> {
    Some(Timestamp::from_ms(u64::from_le_bytes(record.bytes[..8].try_into().expect("eight bytes"))))
}

pub struct BackupFixture {
    pub tmp: TempDir,
    pub log: PathBuf,
    pub objects: PathBuf,
    pub store: BackupDestination,
}

impl BackupFixture {
    /// An empty log.
    pub fn new() -> Self {
        Self::of(CLUSTER, NodeId::from_u128(1))
    }

    /// Another cluster, with an empty log and a store of its own.
    pub fn other_cluster() -> Self {
        Self::of(OTHER_CLUSTER, NodeId::from_u128(2))
    }

    fn of(cluster: &str, node: NodeId) -> Self {
        let tmp = tempfile::tempdir().expect("a directory");
        let log = tmp.path().join("log");
        let objects = tmp.path().join("store");
        Wal::create(&disk(), &log, cluster, node).expect("a log");
        let store = BackupDestination::directory(&objects).expect("a store");
        Self { tmp, log, objects, store }
    }

    pub fn open(&self) -> Wal {
        Wal::open(disk(), &self.log, options()).expect("the log").0
    }

    pub fn source(&self) -> Arc<dyn Source> {
        Arc::new(Directory::new(disk(), &self.log))
    }

    pub async fn backup(&self) -> Done {
        self.backup_of(self.source(), &key()).await.expect("a backup")
    }

    /// Backs up any log into this store.
    pub async fn backup_of(&self, source: Arc<dyn Source>, key: &Key) -> Result<Done, BackupError> {
        backup(&self.store, key, source, &SystemClock, Reuse::Objects).await
    }

    pub async fn archiver(&self) -> Archiver {
        Archiver::start(self.store.clone(), key(), self.source()).await.expect("starts")
    }

    pub async fn list(&self) -> Vec<Listed> {
        list(&self.store).await.expect("lists")
    }

    pub async fn verify(&self, id: Option<Id>) -> Result<Verified, VerifyError> {
        verify(&self.store, &key(), id).await
    }

    /// Prunes without a grace period.
    pub async fn prune(&self, keep: usize) -> Pruned {
        let keep = NonZeroUsize::new(keep).expect("not zero");
        prune(&self.store, &key(), &SystemClock, keep, DurationMs::from_ms(0)).await.expect("prunes")
    }

    pub fn dir(&self, name: &str) -> PathBuf {
        self.tmp.path().join(name)
    }

    pub async fn restore(&self, name: &str, to: To) -> Result<Restored, RestoreError> {
        self.restore_into(&self.dir(name), to).await
    }

    pub async fn restore_into(&self, dir: &Path, to: To) -> Result<Restored, RestoreError> {
        restore(&self.store, &key(), None, disk(), dir, to, &new_identity(), time_of).await
    }

    /// The names of all objects in the store.
    pub fn stored(&self) -> Vec<String> {
        let mut found = Vec::new();
        for folder in ["objects", "manifests", "log"] {
            let Ok(list) = fs::read_dir(self.objects.join(folder)) else { continue };
            for entry in list {
                let name = entry.expect("an entry").file_name().into_string().expect("a name");
                found.push(format!("{folder}/{name}"));
            }
        }
        found.sort();
        found
    }

    pub fn first_stored(&self, prefix: &str) -> String {
        self.stored().into_iter().find(|name| name.starts_with(prefix)).expect("such an object")
    }
}

/// Opens a log as a single server does, and waits until it leads.
pub async fn open_leader(dir: &Path, failover: Failover) -> ClusterLog {
    let options = cluster::Options { failover, wal: options(), ..cluster::Options::default() };
    let fatal = Box::new(|error: &DiskError| panic!("{error}"));
    let log =
        ClusterLog::open(disk(), dir, options, &ThreadSpawner, Arc::new(Alone), fatal).expect("opens").0;
    log.authority().wait_for(Option::is_some).await.expect("it leads");
    log
}

pub fn new_identity() -> NewIdentity {
    NewIdentity { cluster: "the new cluster".into(), node: NodeId::from_u128(9) }
}

/// Appends batches of one to four events; event n has the timestamp n * 100 ms. Returns the head after each
/// batch.
pub fn append(wal: &mut Wal, batches: u64, size: usize) -> Vec<Head> {
    let mut heads = Vec::new();
    for _ in 0..batches {
        let first = wal.head().event.get() + 1;
        let count = 1 + wal.head().index.get() % 4;
        let events: Vec<_> = (first..first + count).map(|id| event(id * 100, size)).collect();
        let entry = RawEntry::batch(wal.tail().term, wal.node(), &events);
        wal.append(&[entry]).expect("an append");
        wal.commit();
        heads.push(wal.head());
    }
    heads
}

pub fn save_snapshot(wal: &Wal, at: EventId) {
    let content = format!("the state at {at}");
    wal.save_snapshot(at, Box::new(move |to| to.write_all(content.as_bytes()))).expect("a snapshot");
}

/// Every event of the log in `dir`.
pub fn events(dir: &Path) -> (Head, Vec<Record>) {
    let (wal, _) = Wal::open(disk(), dir, Options::default()).expect("the log opens");
    let mut all: Vec<Record> = Vec::new();
    loop {
        let page = wal.read(all.last().map_or(EventId::ZERO, |last| last.id), 1000).expect("reads");
        if page.is_empty() {
            let head = wal.head();
            wal.close().expect("closes");
            return (head, all);
        }
        all.extend(page);
    }
}

/// Asserts that `dir` cannot be opened as a log.
pub fn assert_no_log(dir: &Path) {
    assert!(!dir.join("format").exists(), "{} holds a log", dir.display());
    assert!(Wal::open(disk(), dir, Options::default()).is_err());
}
