//! Runs the conformance suite on each log implementation. For several members, see `cluster.rs`.

use crate::{
    conformance_suite as conformance,
    fixtures::{create, open_leader},
};
use holdfast_log::{Batch, Log, MemoryLog, Record, cluster::ClusterLog, wal::Options};
use holdfast_types::EventId;
use std::sync::Arc;

/// Everything small, so that segments rotate, nothing is served from memory, and much is archived.
fn tight() -> Options {
    Options { segment_bytes: 4096, reserve_bytes: 1024, recent_bytes: 0, ..Options::default() }
}

#[test]
fn memory_log() {
    conformance::all(&|| Arc::new(MemoryLog::new()));
}

#[test]
fn single_member_cluster_with_small_limits() {
    conformance::all(&|| Arc::new(open_leader(&create(1), tight()).0));
}

/// The same history from memory, from segments and from the archive, across restarts.
#[test]
fn history_matches_across_memory_segments_and_archive() {
    let disk = create(2);
    let (log, _) = open_leader(&disk, Options::default());
    conformance::reads_large_histories(&log);
    let head = log.head().event;
    let read = |log: &ClusterLog| {
        let mut all: Vec<Record> = Vec::new();
        loop {
            let more = log.read(all.last().map_or(EventId::ZERO, |record| record.id), 100).expect("reads");
            if more.is_empty() {
                return all;
            }
            all.extend(more);
        }
    };
    let from_memory = read(&log);
    drop(log);
    let (log, _) = open_leader(&disk, tight());
    assert_eq!(log.head().event, head);
    assert_eq!(read(&log), from_memory);
    // After two snapshots at the head, all but the last segment are archived.
    for at in [head.get(), head.get() + 1] {
        let next = log.append(log.head().event, Batch::new(vec!["more".into()]));
        next.wait().expect("is appended");
        log.save_snapshot(EventId::new(at), Box::new(|out| out.write_all(b"state"))).expect("is saved");
    }
    let archived = disk.files().iter().filter(|(path, _)| path.starts_with("/log/archive")).count();
    assert!(archived > 0, "{:?}", disk.files());
    assert_eq!(read(&log)[..from_memory.len()], from_memory[..]);
    drop(log);
    let (log, _) = open_leader(&disk, tight());
    assert_eq!(log.read(EventId::ZERO, usize::MAX).expect("reads")[..from_memory.len()], from_memory[..]);
}
