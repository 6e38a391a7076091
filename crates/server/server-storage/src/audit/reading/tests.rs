use super::*;
use crate::audit::{LogPosition, Note};
use holdfast_os::{Disk, SimDisk};
use std::path::Path;

/// A journal of one line of ann and then so many of bob, each a millisecond after the one before.
fn journal(bob_entries: u64) -> Arc<Journal> {
    let disk = SimDisk::new(1);
    disk.create_dir(Path::new("/data")).expect("a directory");
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let (journal, _) = Journal::open(&disk, Path::new("/data")).expect("a journal");
    let line = |seq: u64| {
        let actor = if seq == 1 { "ann" } else { "bob" };
        let note = Note::new(AuditType::Denied, actor, AuditRequest::default(), Outcome::NotExecuted);
        (Timestamp::from_ms(seq), LogPosition::default(), note)
    };
    let all: Vec<u64> = (1..=bob_entries + 1).collect();
    for some in all.chunks(500) {
        journal.append_all(some.iter().copied().map(line).collect()).expect("written");
    }
    Arc::new(journal)
}

#[test]
fn reports_unscanned_lines_unless_none_can_match() {
    let ann = Filter { actor: Some("ann".into()), ..Filter::default() };
    let bob = Filter { actor: Some("bob".into()), ..Filter::default() };
    let window = limits::AUDIT_SCAN as u64;
    let scan = |journal: &_, filter: &Filter| {
        let page = last(journal, 50, filter).expect("a piece");
        (page.rows.len(), page.cut)
    };
    let within = journal(window - 1);
    assert_eq!(scan(&within, &ann), (1, false), "all of it was looked at");
    let behind = journal(window);
    assert_eq!(scan(&behind, &ann), (0, true));
    assert_eq!(scan(&behind, &bob), (50, false), "they are the last, whatever was before");
    assert_eq!(scan(&behind, &Filter::default()), (50, false));
    let since = |at: u64| Filter { since: Some(Timestamp::from_ms(at)), ..ann.clone() };
    assert_eq!(scan(&behind, &since(1)), (0, true));
    assert_eq!(scan(&behind, &since(2)), (0, false), "what was not looked at is older");
}
