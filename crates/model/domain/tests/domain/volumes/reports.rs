//! Reports of agents.

use super::*;

#[test]
fn report_emits_events_for_changes() {
    let mut fixture = Fixture::new();
    let data = fixture.data;
    let now = fixture.sim.now;
    assert_eq!(
        fixture.report(data, |it| it.backups = (1..=3).map(|nth| backup(nth, now)).collect()),
        ["volume.backed_up"]
    );
    assert_eq!(fixture.report(data, |it| it.backups[2] = proven(3, now)), ["volume.verified"]);
    let rotated = fixture.report(data, |it| {
        it.backups.remove(0);
        // The node's clock was set back.
        it.backups.push(proven(4, now.minus(DurationMs::from_secs(9))));
    });
    assert_eq!(rotated, ["volume.backed_up", "volume.verified", "volume.backup_removed"]);
    let written = serde_json::to_string(&fixture.sim.log[fixture.sim.log.len() - 3..]).expect("json");
    assert!(!written.contains(&backup(2, now).id), "what has not changed is not written again");
    let failure = Failure { at: now, error: "bad hash".into() };
    let found_bad =
        fixture.report(data, |it| (it.backups[2].proof, it.verify_failure) = (None, Some(failure)));
    assert_eq!(found_bad, ["volume.proof_withdrawn", "volume.verify_failed"]);
    assert_eq!(fixture.volume(data).last_proven(), Some(&proven(3, now)));
    fixture.grow(100).expect("grows");
    assert_eq!(fixture.report(data, |it| it.grow_error = Some("no room".into())), ["volume.grow_failed"]);
    assert_eq!(fixture.report(data, |it| (it.size, it.grow_error) = (mib(100), None)), ["volume.grown"]);
    assert_eq!(fixture.volume(data).report, fixture.reports[&data]);
    assert!(fixture.report(data, |_| {}).is_empty());
}

#[test]
fn log_follows_backups_to_a_moved_store() {
    let mut fixture = Fixture::new();
    let data = fixture.data;
    let made = fixture.prove(1);
    let moved = Backup { repository: "/moved/a".into(), ..made };
    fixture.report(data, |it| it.backups = vec![moved.clone()]);
    assert_eq!(fixture.volume(data).report.backups, [moved]);
}

#[test]
fn ignores_stale_reports_and_reports_from_other_nodes() {
    let mut fixture = Fixture::new();
    let volume = fixture.data;
    let late = Box::new(fixture.reports[&fixture.data].clone());
    fixture.prove(1);
    let damaged = VolumeReport { sequence: 99, condition: Condition::Damaged("x".into()), ..*late.clone() };
    for (node, volume, report) in [
        (fixture.home, volume, late),
        (fixture.other, volume, Box::new(damaged.clone())),
        (fixture.home, VolumeId::from_u128(1), Box::new(damaged)),
    ] {
        assert_eq!(fixture.send(VolumeCommand::Report { node, volume, report }), Ok(vec![]));
    }
}

#[test]
fn agent_state_loss_keeps_backups_and_creates_no_volume() {
    for sequence in [1, 1 << 40] {
        let mut fixture = Fixture::new();
        let data = fixture.data;
        let made = fixture.prove(1);
        assert!(
            fixture.report(data, |it| *it = VolumeReport { sequence, ..VolumeReport::default() }).is_empty()
        );
        assert_eq!(fixture.plan(fixture.home).volumes[&data].origin, None);
        assert_eq!(
            fixture.report(data, |it| it.condition = Condition::Damaged("gone".into())),
            ["volume.damaged"]
        );
        assert_eq!(fixture.volume(data).last_proven(), Some(&made));
    }
}

#[test]
fn restored_log_does_not_reuse_task_numbers() {
    let mut fixture = Fixture::new();
    fixture.report(fixture.data, |it| it.results = [(7, TaskResult::Snapshot(1))].into());
    fixture.request(Task::Backup).expect("requested");
    assert_eq!(fixture.plan(fixture.home).volumes[&fixture.data].tasks, [(8, Task::Backup)].into());
}

#[test]
fn long_report_is_truncated_but_keeps_verified_backup() {
    let mut fixture = Fixture::new();
    let data = fixture.data;
    let now = fixture.sim.now;
    fixture.report(data, |report| {
        let many = (0..5000).map(|nth| Backup { id: format!("{nth:064x}"), ..backup(2, now) });
        report.backups = [proven(1, now)].into_iter().chain(many).collect();
        report.backup_failure = Some(Failure { at: now, error: "€".repeat(9000) });
    });
    let known = fixture.volume(data);
    assert_eq!((known.report.backups.len(), known.last_proven()), (801, Some(&proven(1, now))));
    assert!(
        known.report.backup_failure.as_ref().is_some_and(|it| it.error.len() <= limits::VOLUME_ERROR_BYTES)
    );
}
