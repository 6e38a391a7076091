//! Restores.

use super::*;
use holdfast_domain::{
    state::InstanceState,
    volumes::{Loss, Restoration, Restore, Source},
};
use holdfast_types::{
    plan::Desired,
    volume::{Integrity, Origin},
};

impl Fixture {
    fn restore_request(&self, from: Source, to: Option<NodeId>) -> Restore {
        Restore { env: self.env, name: name("data"), replica: 0, of: None, from, to, size: None }
    }

    fn explain(&self, restore: &Restore) -> Restoration {
        restore.plan(&self.sim.state, &self.rooms()).expect("allowed")
    }

    fn confirm(&mut self, restore: Restore, shown: Content, acknowledged: &[&str]) -> Outcome {
        let rooms = self.rooms();
        let confirmed = self.sim.confirmed(acknowledged);
        self.send(VolumeCommand::Restore { restore, rooms, shown, confirmed })
    }

    fn try_restore(&mut self, restore: Restore) -> Outcome {
        let shown = restore.plan(&self.sim.state, &self.rooms())?.content;
        self.confirm(restore, shown, &[PARTIAL_VIEW_REMOVES_NOTHING])
    }

    pub(super) fn try_restore_from(&mut self, from: Source, to: Option<NodeId>) -> Outcome {
        self.try_restore(self.restore_request(from, to))
    }

    fn restore(&mut self, restore: Restore) -> VolumeId {
        match self.try_restore(restore).expect("started").pop() {
            Some(Event::Volume(VolumeEvent::RestoreStarted { volume, .. })) => volume,
            other => panic!("{other:?}"),
        }
    }

    /// The node on which a ready instance writes to a volume.
    fn serves(&self, volume: VolumeId) -> Option<NodeId> {
        let writer = &self.sim.state.instances[&self.sim.state.writer(volume)?];
        (writer.state == InstanceState::Ready).then_some(writer.node)
    }
}

#[test]
fn restore_from_lost_node_fences_old_volume_permanently() {
    for is_unique in [false, true] {
        let mut fixture = Fixture::new();
        let old = fixture.data;
        let home = fixture.home;
        let other = fixture.other;
        let mut app = database();
        app.processes.values_mut().for_each(|process| process.unique = is_unique);
        fixture.deploy(app);
        let made = fixture.prove(1);
        let instance = fixture.sim.state.writer(old).expect("runs");
        fixture.power(home, false);
        assert_refused!(fixture.try_restore_from(Source::Default, None), "restore on an offline node");
        let request = fixture.restore_request(Source::Default, Some(other));
        let shown = fixture.explain(&request);
        assert!(matches!(shown.loss, Some(Loss { from, to }) if from == Some(made.at) && to > from));
        assert_refused!(
            fixture.confirm(request.clone(), shown.content, &[]),
            "restore without confirming the loss"
        );
        let new = fixture.restore(request);
        assert_eq!(fixture.ready(new)[..2], ["volume.ready", "volume.fenced"]);
        fixture.seconds(10);
        assert_eq!((fixture.serves(new), fixture.volume(new).last_proven()), (Some(other), Some(&made)));
        let plan = fixture.plan(home);
        let fenced = &plan.volumes[&old];
        assert_eq!((fenced.desired, fenced.writer, &fenced.backup), (DesiredVolume::Fenced, None, &None));
        assert_eq!(plan.instances[&instance].desired, Desired::Stopped);
        assert_eq!(fixture.alerts(), []);
        let mut removed = fixture.sim.clone();
        removed.disable(home).expect("disabled");
        removed.remove(home, &[PARTIAL_VIEW_REMOVES_NOTHING]).expect("a fenced volume does not hold it");
        assert!(removed.state.volumes.all[&old].is_gone());
        fixture.power(home, true);
        assert_eq!((fixture.serves(old), fixture.serves(new)), (None, Some(other)));
        assert_refused!(fixture.request(Task::Backup), "task of a fenced volume");
    }
}

#[test]
fn a_restore_that_fails_leaves_the_old_volume_in_service() {
    let mut fixture = Fixture::new();
    let old = fixture.data;
    let request = fixture.restore_request(Source::Default, None);
    fixture.prove(1);
    let first = fixture.restore(request.clone());
    assert_refused!(
        fixture.try_restore(request.clone()),
        "earlier volume is in the way",
        &format!("holdfast volumes delete {first}")
    );
    fixture.report(first, |report| report.condition = Condition::Failed("wrong key".into()));
    let second = fixture.restore(request);
    assert_eq!(fixture.volume(first).desired, DesiredVolume::Deleted);
    fixture.delete(second, false).expect("abandoned");
    assert_eq!(fixture.ready(second), ["volume.ready"], "too late to take the name");
    fixture.seconds(5);
    assert_eq!(fixture.serves(old), Some(fixture.home));
}

#[test]
fn unverified_backup_is_restored_only_by_id() {
    let mut fixture = Fixture::new();
    let now = fixture.sim.now;
    fixture.report(fixture.data, |report| report.backups = vec![backup(1, now), backup(2, now)]);
    assert_refused!(fixture.try_restore_from(Source::Default, None), "no proven backup", "ab020000");
    assert_refused!(fixture.try_restore_from(Source::Backup("ab".into()), None), "ambiguous backup");
    assert_rejected!(fixture.try_restore_from(Source::Backup("cd".into()), None), Rejection::NotFound { .. });
    let latest = fixture.explain(&fixture.restore_request(Source::Backup("latest".into()), None));
    assert_eq!(latest.new.source, Some(backup(2, now)));
    let new = fixture.restore(fixture.restore_request(Source::Backup("ab01".into()), None));
    assert_eq!(
        (&fixture.volume(new).source, fixture.volume(new).last_proven()),
        (&Some(backup(1, now)), None)
    );
}

#[test]
fn a_clock_that_is_ahead_does_not_hide_lost_writes() {
    let mut fixture = Fixture::new();
    let ahead = fixture.sim.now.plus(holdfast_types::DurationMs::from_secs(3600));
    fixture.report(fixture.data, |report| report.backups = vec![backup(1, ahead)]);
    fixture.power(fixture.home, false);
    let shown = fixture.explain(&fixture.restore_request(Source::Backup("ab01".into()), Some(fixture.other)));
    assert_eq!((shown.loss, shown.must_declare_off), (Some(Loss { from: Some(ahead), to: None }), true));
}

#[test]
fn confirmation_survives_new_backup_not_lost_verification() {
    let mut fixture = Fixture::new();
    let data = fixture.data;
    let request = fixture.restore_request(Source::Default, None);
    fixture.prove(1);
    let shown = fixture.explain(&request).content;
    fixture.prove(2);
    assert_eq!(fixture.explain(&request).content, shown);
    fixture.report(data, |report| report.backups[1].proof = None);
    assert_refused!(fixture.confirm(request, shown, &[]), "another backup since the confirmation");
}

#[test]
fn a_snapshot_is_restored_on_its_node_and_kept_until_then() {
    let mut fixture = Fixture::new();
    let old = fixture.data;
    let before = fixture.prove(1);
    fixture.report(old, |report| report.snapshots.push(snapshot(1, before.at)));
    fixture.prove(2);
    assert_refused!(
        fixture.try_restore_from(Source::Snapshot(1), Some(fixture.other)),
        "snapshot on another node"
    );
    let new = fixture.restore(fixture.restore_request(Source::Snapshot(1), None));
    assert_eq!(
        fixture.plan(fixture.home).volumes[&new].origin,
        Some(Origin::Snapshot { volume: old, number: 1 })
    );
    assert_refused!(fixture.request(Task::DeleteSnapshot(1)), "deletion of a snapshot in use");
    fixture.ready(new);
    fixture.seconds(10);
    assert_eq!((fixture.serves(new), fixture.volume(new).last_proven()), (Some(fixture.home), Some(&before)));
    // The restore itself can be undone.
    let back = fixture.explain(&Restore { of: Some(old), ..fixture.restore_request(Source::Default, None) });
    assert_eq!((back.new.replaces, back.new.as_of > Some(before.at)), (Some(new), true));
}

#[test]
fn a_copy_does_not_claim_a_backup_that_was_pruned() {
    let mut fixture = Fixture::new();
    let data = fixture.data;
    let first = fixture.prove(1);
    let request = fixture.restore_request(Source::Default, None);
    let copy = fixture.restore(Restore { name: name("copy"), of: Some(data), ..request });
    assert_eq!(fixture.volume(copy).last_proven(), Some(&first));
    fixture.prove(2);
    fixture.report(data, |report| drop(report.backups.remove(0)));
    assert_eq!(fixture.volume(copy).last_proven(), None);
}

#[test]
fn deleted_volume_and_repository_restore_under_unused_name() {
    let mut fixture = Fixture::new();
    fixture.prove(1);
    fixture.deploy(bare());
    fixture.delete(fixture.data, false).expect("deleted");
    let again = fixture.restore(fixture.restore_request(Source::Default, None));
    assert!(fixture.volume(again).is_current());
    let from = |url: &str| Source::Repository { url: url.into(), id: None, cluster: None };
    let found = |url| Restore { name: name("found"), ..fixture.restore_request(from(url), None) };
    let valid = found("s3://bucket/a");
    let invalid = found("/store/../etc");
    assert_refused!(fixture.try_restore(invalid), "relative repository");
    assert_refused!(fixture.try_restore(valid.clone()), "restore without a size");
    let found = fixture.restore(Restore { size: Some(mib(32)), ..valid });
    assert!(fixture.volume(found).is_current());
}

#[test]
fn revoked_node_cannot_prevent_a_restore_by_a_false_size() {
    let mut fixture = Fixture::new();
    let old = fixture.data;
    let home = fixture.home;
    let other = fixture.other;
    fixture.prove(1);
    fixture.report(old, |report| report.size = mib(1 << 20));
    fixture.sim.revoke_node(home);
    fixture.sim.observed.nodes.remove(&home);
    fixture.seconds(5);
    let request = fixture.restore_request(Source::Default, Some(other));
    assert!(fixture.try_restore(request.clone()).is_err(), "no node has that much room");
    let new = fixture.restore(Restore { size: Some(mib(64)), ..request });
    fixture.ready(new);
    fixture.seconds(10);
    assert_eq!((fixture.serves(old), fixture.serves(new)), (None, Some(other)));
}

#[test]
fn instance_on_a_lost_node_does_not_count_as_ready() {
    let mut fixture = Fixture::new();
    let ready = |fixture: &Fixture| {
        let state = &fixture.sim.state;
        state.replicas_of(fixture.env).filter(|(_, it)| state.counts_as_ready(it)).count()
    };
    assert_eq!(ready(&fixture), 1);
    fixture.power(fixture.home, false);
    assert_eq!(ready(&fixture), 0);
}

#[test]
fn manual_backups_of_a_deleted_predecessor_stay() {
    let mut fixture = Fixture::new();
    let old = fixture.data;
    let manual = proven(1, fixture.sim.now);
    fixture.request(Task::Backup).expect("requested");
    fixture.report(old, |report| {
        report.backups.push(manual.clone());
        report.results.insert(1, TaskResult::Backup(manual.id.clone()));
    });
    let new = fixture.restore(fixture.restore_request(Source::Default, None));
    fixture.ready(new);
    fixture.seconds(10);
    fixture.data = new;
    let expired = |fixture: &Fixture| fixture.sim.state.expired_earlier_backups(new).len();
    fixture.prove(2);
    fixture.delete(old, false).expect("deleted");
    let counts = fixture.volume(new).backup.as_ref().expect("a policy").counts();
    for nth in 1..counts.into_iter().max().expect("five rules") {
        fixture.prove(2 + u8::try_from(nth).expect("a small policy"));
    }
    assert_eq!(expired(&fixture), 0);

    fixture.sim.state.format = holdfast_domain::Feature::V1_1.format();
    assert_eq!(expired(&fixture), 1);
}

#[test]
fn retention_follows_the_name_through_a_restore() {
    let mut fixture = Fixture::new();
    let old = fixture.data;
    let ids: Vec<String> = (1..=3).map(|nth| fixture.prove(nth).id).collect();
    let new = fixture.restore(fixture.restore_request(Source::Default, None));
    fixture.ready(new);
    fixture.seconds(10);
    let expired = |fixture: &Fixture| -> Vec<String> {
        fixture.sim.state.expired_earlier_backups(new).iter().map(|(_, it)| it.id.clone()).collect()
    };
    let read = fixture.sim.state.backup_to_read(old, "ab02").map(|(reader, it)| (reader, it.id.clone()));
    assert_eq!(read, Ok((new, ids[1].clone())));
    let now = fixture.sim.now;
    fixture.report(new, |report| report.backups = vec![backup(4, now)]);
    assert!(expired(&fixture).is_empty(), "not before the new volume has a proven copy");

    fixture.data = new;
    fixture.request(Task::Backup).expect("requested");
    fixture.report(new, |report| {
        report.backups.push(proven(5, now));
        report.results.insert(1, TaskResult::Backup(backup(5, now).id));
    });
    assert_eq!(expired(&fixture), ids[..1], "a manual backup displaces none");
    fixture.report(new, |report| report.backups.iter_mut().for_each(|it| it.repository = "/moved/a".into()));
    assert_eq!(expired(&fixture), ids[..1], "nor after the store was moved");
    fixture.prove(6);
    fixture.prove(7);
    assert_eq!(expired(&fixture), ids[..2], "the fenced volume keeps its last proven copy");
    assert_eq!(fixture.report(new, |report| report.forgotten = ids.clone()), ["volume.backup_removed"]);
    assert!(fixture.report(old, |_| ()).is_empty(), "its own agent still lists them");
    assert_eq!(fixture.sim.state.earlier_backups(new).len(), 1);
    fixture.delete(old, false).expect("deleted");
    assert_eq!(expired(&fixture), ids[2..]);
    fixture.deploy(bare());
    assert!(expired(&fixture).is_empty(), "only a manifest's policy expires them");
}

#[test]
fn lost_volume_gets_its_newest_undamaged_backup_and_healthy_one_its_proven() {
    let mut fixture = Fixture::new();
    let proven = fixture.prove(1);
    // The clock of its node goes back.
    let newer = backup(2, Timestamp::from_ms(2000));
    let damaged = backup(3, Timestamp::from_ms(3000));
    fixture.report(fixture.data, |report| {
        report.backups.extend([newer.clone(), damaged.clone()]);
        report.damage.backups.insert(damaged.id.clone());
    });
    let commands = |planned: &Restoration| -> Vec<String> {
        planned.passed_over.iter().map(|passed| passed.command.to_string()).collect()
    };

    let healthy = fixture.explain(&fixture.restore_request(Source::Default, None));
    assert_eq!(healthy.new.source, Some(proven));
    assert_eq!(
        commands(&healthy),
        [
            "holdfast volumes restore data --backup ab030000",
            "holdfast volumes restore data --backup ab020000"
        ]
    );

    fixture.power(fixture.home, false);
    let lost = fixture.explain(&fixture.restore_request(Source::Default, Some(fixture.other)));
    assert_eq!((&lost.new.source, lost.integrity), (&Some(newer), Some(Integrity::Unproven)));
    assert_eq!(commands(&lost), ["holdfast volumes restore data --backup ab030000 --to other"]);
}

#[test]
fn snapshot_is_the_default_only_while_its_node_can_read_it() {
    let mut fixture = Fixture::new();
    let data = fixture.data;
    let proven = fixture.prove(1);
    fixture.report(data, |report| report.snapshots.push(snapshot(1, Timestamp::from_ms(1000))));
    fixture.report(data, |report| report.condition = Condition::Damaged("bad superblock".into()));
    let damaged = fixture.explain(&fixture.restore_request(Source::Default, None));
    assert_eq!(damaged.new.origin, Origin::Snapshot { volume: data, number: 1 });

    // The snapshot has the damage too.
    let first = fixture.restore(fixture.restore_request(Source::Default, None));
    fixture.report(first, |report| report.condition = Condition::Damaged("bad superblock".into()));
    let second = fixture.explain(&fixture.restore_request(Source::Default, None));
    assert!(matches!(&second.new.origin, Origin::Backup { id, .. } if *id == proven.id));
    fixture.delete(first, false).expect("abandoned");
    fixture.report(first, |report| report.condition = Condition::Deleted);

    fixture.power(fixture.home, false);
    let lost = fixture.explain(&fixture.restore_request(Source::Default, Some(fixture.other)));
    assert!(matches!(lost.new.origin, Origin::Backup { .. }));
    assert_eq!(lost.passed_over[0].only_on.as_deref(), Some("home"));
}

#[test]
fn damage_waits_for_the_gate_and_a_failed_proof_stands_in_for_it() {
    let mut fixture = Fixture::new();
    fixture.sim.state.format = 1;
    let proven = fixture.prove(1);
    let bad = backup(2, fixture.sim.now);
    let kinds = fixture.report(fixture.data, |report| {
        report.backups.push(bad.clone());
        report.damage.backups.insert(bad.id.clone());
        report.verify_failure = Some(Failure { at: bad.at, error: "e2fsck has failed".into() });
    });
    assert_eq!(kinds, ["volume.backed_up", "volume.verify_failed"]);

    fixture.power(fixture.home, false);
    let lost = fixture.explain(&fixture.restore_request(Source::Default, Some(fixture.other)));
    assert_eq!((lost.new.source, lost.passed_over.len()), (Some(proven), 1));
}
