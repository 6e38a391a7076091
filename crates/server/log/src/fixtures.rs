//! Logs on a simulated disk, for the unit tests.

use crate::{
    cluster::{self, Alone, ClusterLog},
    wal::{MemberLog, OnDurable, OpenError, Options, RawEntry, Wal},
};
use bytes::Bytes;
use holdfast_os::{Disk, DiskError, SimDisk, ThreadSpawner};
use holdfast_types::NodeId;
use std::{
    path::Path,
    sync::{Arc, mpsc},
};

pub(crate) const DIR: &str = "/log";

pub(crate) fn id(number: u128) -> NodeId {
    NodeId::from_u128(number)
}

pub(crate) fn small() -> Options {
    Options { segment_bytes: 1500, reserve_bytes: 200, recent_bytes: 300, ..Options::default() }
}

pub(crate) fn share(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

/// A disk with an empty log directory.
pub(crate) fn empty_disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_dir(Path::new(DIR)).expect("creates");
    disk
}

/// A disk with the empty log of a joining member.
pub(crate) fn create_member(seed: u64, node: NodeId) -> SimDisk {
    let disk = SimDisk::new(seed);
    Wal::create_member(&share(&disk), Path::new(DIR), "test", node).expect("creates");
    disk
}

pub(crate) fn open_member(disk: &SimDisk, options: Options) -> Result<MemberLog, OpenError> {
    let fatal = Box::new(|_: &DiskError| {});
    let opened =
        MemberLog::open(share(disk), Path::new(DIR), options, Bytes::new(), 7, &ThreadSpawner, fatal);
    opened.map(|(log, _)| log)
}

/// Opens a cluster of one, which is created if the disk has no log.
pub(crate) fn open_alone(disk: &SimDisk) -> ClusterLog {
    let dir = Path::new(DIR);
    let options = cluster::Options::default();
    if !Wal::exists(disk, dir).expect("reads") {
        Wal::create(&share(disk), dir, "test", id(1)).expect("creates");
    }
    let fatal = Box::new(|_: &DiskError| {});
    ClusterLog::open(share(disk), dir, options, &ThreadSpawner, Arc::new(Alone), fatal).expect("opens").0
}

/// Starts a write and waits until it is durable.
pub(crate) fn durable(start: impl FnOnce(OnDurable)) {
    let (sender, receiver) = mpsc::sync_channel(1);
    start(Box::new(move |result| sender.send(result).expect("the test waits")));
    assert_eq!(receiver.recv(), Ok(Ok(())));
}

pub(crate) fn append(log: &MemberLog, entries: Vec<RawEntry>) {
    durable(|done| log.append(entries, done).expect("valid entries"));
}
