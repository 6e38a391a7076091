//! Backup notes in the log: written only by the platform, bounded, and only on a change.

use crate::sim_cluster::SimCluster;
use holdfast_domain::{Actor, BackupNote, Command, Event, Handled, Rejection};
use holdfast_types::{BackupStep, EventId, TokenId, limits};

fn note(sim: &mut SimCluster, note: BackupNote) -> Vec<Event> {
    sim.ok(Command::Backup(note))
}

fn made(event: u64) -> BackupNote {
    BackupNote::Made { id: format!("b{event}"), place: "/backups".into(), event: EventId::new(event) }
}

#[test]
fn backup_results_persist_for_next_leader() {
    let mut sim = SimCluster::new();
    assert_eq!(note(&mut sim, made(1)).len(), 1);
    let drilled = BackupNote::Drilled { id: "b1".into(), event: EventId::new(2), fingerprint: "ab".into() };
    note(&mut sim, drilled);
    let backups = &sim.state.backups;
    assert_eq!(backups.made.as_ref().map(|made| (made.event, made.at)), Some((EventId::new(1), sim.now)));
    assert_eq!(backups.drilled.as_ref().map(|drilled| drilled.id.as_str()), Some("b1"));

    let step = BackupStep::Archive;
    assert!(note(&mut sim, BackupNote::Recovered { step }).is_empty(), "it had not failed");
    note(&mut sim, BackupNote::Failed { step, why: "gone".into() });
    assert!(sim.state.backups.is_failing(step));
    assert_eq!(note(&mut sim, BackupNote::Recovered { step }).len(), 1);
    assert!(!sim.state.backups.is_failing(step));
    let failed = &sim.state.backups.failed[&step];
    assert_eq!((failed.why.as_str(), failed.over), ("gone", Some(sim.now)), "it is remembered");

    // A successful backup clears the failure.
    note(&mut sim, BackupNote::Failed { step: BackupStep::Backup, why: "gone".into() });
    note(&mut sim, made(9));
    assert!(!sim.state.backups.is_failing(BackupStep::Backup));
}

#[test]
fn backup_records_are_platform_only_and_bounded() {
    let mut sim = SimCluster::new();
    let command = Command::Backup(made(1));
    let token = Actor::Token(TokenId::from_u128(1));
    match sim.submit_as(token, &command, None, None) {
        Handled::Decided { events, .. } => assert!(events.is_empty(), "{events:?}"),
        other => panic!("{other:?}"),
    }
    assert!(sim.state.backups.made.is_none());
    let why = "x".repeat(limits::BACKUP_TEXT_CHARS + 1);
    let long = Command::Backup(BackupNote::Failed { step: BackupStep::Drill, why });
    assert!(matches!(sim.submit(long), Err(Rejection::TooMany { .. })));
}
