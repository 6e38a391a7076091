//! Reports of agents.

use super::*;

#[test]
fn a_report_becomes_the_events_of_what_has_changed() {
    let mut scene = Scene::new();
    let (data, now) = (scene.data, scene.world.now);
    assert_eq!(
        scene.report(data, |it| it.backups = (1..=3).map(|nth| backup(nth, now)).collect()),
        ["volume.backed_up"]
    );
    assert_eq!(scene.report(data, |it| it.backups[2] = proven(3, now)), ["volume.verified"]);
    let rotated = scene.report(data, |it| {
        it.backups.remove(0);
        // The node's clock was set back.
        it.backups.push(proven(4, now.minus(DurationMs::from_secs(9))));
    });
    assert_eq!(rotated, ["volume.backed_up", "volume.verified", "volume.backup_removed"]);
    let written = serde_json::to_string(&scene.world.log[scene.world.log.len() - 3..]).expect("json");
    assert!(!written.contains(&backup(2, now).id), "what has not changed is not written again");
    let failure = Failure { at: now, error: "bad hash".into() };
    let found_bad = scene.report(data, |it| (it.backups[2].proof, it.verify_failure) = (None, Some(failure)));
    assert_eq!(found_bad, ["volume.proof_withdrawn", "volume.verify_failed"]);
    assert_eq!(scene.volume(data).last_proven(), Some(&proven(3, now)));
    scene.grow(100).expect("grows");
    assert_eq!(scene.report(data, |it| it.grow_error = Some("no room".into())), ["volume.grow_failed"]);
    assert_eq!(scene.report(data, |it| (it.size, it.grow_error) = (mib(100), None)), ["volume.grown"]);
    assert_eq!(scene.volume(data).report, scene.reports[&data]);
    assert!(scene.report(data, |_| {}).is_empty());
}

#[test]
fn reports_that_are_late_or_from_another_node_change_nothing() {
    let mut scene = Scene::new();
    let (volume, late) = (scene.data, Box::new(scene.reports[&scene.data].clone()));
    scene.prove(1);
    let damaged = VolumeReport { sequence: 99, condition: Condition::Damaged("x".into()), ..*late.clone() };
    for (node, volume, report) in [
        (scene.home, volume, late),
        (scene.other, volume, Box::new(damaged.clone())),
        (scene.home, VolumeId::from_u128(1), Box::new(damaged)),
    ] {
        assert_eq!(scene.send(VolumeCommand::Report { node, volume, report }), Ok(vec![]));
    }
}

#[test]
fn an_agent_that_lost_its_record_erases_no_backup_and_makes_no_empty_volume() {
    for sequence in [1, 1 << 40] {
        let mut scene = Scene::new();
        let (data, made) = (scene.data, scene.prove(1));
        assert!(
            scene.report(data, |it| *it = VolumeReport { sequence, ..VolumeReport::default() }).is_empty()
        );
        assert_eq!(scene.plan(scene.home).volumes[&data].origin, None);
        assert_eq!(
            scene.report(data, |it| it.condition = Condition::Damaged("gone".into())),
            ["volume.damaged"]
        );
        assert_eq!(scene.volume(data).last_proven(), Some(&made));
    }
}

#[test]
fn a_log_that_was_restored_uses_no_number_of_a_task_again() {
    let mut scene = Scene::new();
    scene.report(scene.data, |it| it.results = [(7, TaskResult::Snapshot(1))].into());
    scene.request(Task::Backup).expect("asked");
    assert_eq!(scene.plan(scene.home).volumes[&scene.data].tasks, [(8, Task::Backup)].into());
}

#[test]
fn a_long_report_is_cut_and_keeps_its_proven_backup() {
    let mut scene = Scene::new();
    let (data, now) = (scene.data, scene.world.now);
    scene.report(data, |report| {
        let many = (0..5000).map(|nth| Backup { id: format!("{nth:064x}"), ..backup(2, now) });
        report.backups = [proven(1, now)].into_iter().chain(many).collect();
        report.backup_failure = Some(Failure { at: now, error: "€".repeat(9000) });
    });
    let known = scene.volume(data);
    assert_eq!((known.report.backups.len(), known.last_proven()), (801, Some(&proven(1, now))));
    assert!(
        known.report.backup_failure.as_ref().is_some_and(|it| it.error.len() <= limits::VOLUME_ERROR_BYTES)
    );
}
