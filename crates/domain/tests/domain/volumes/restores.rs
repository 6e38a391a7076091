//! Restores.

use super::*;
use holdfast_domain::{
    state::InstanceState,
    volumes::{Loss, Restoration, Restore, Source},
};
use holdfast_types::{plan::Desired, volume::Origin};

impl Scene {
    fn asked(&self, from: Source, to: Option<NodeId>) -> Restore {
        Restore { env: self.env, name: name("data"), replica: 0, of: None, from, to, size: None }
    }

    fn explain(&self, restore: &Restore) -> Restoration {
        restore.plan(&self.world.state, &self.rooms()).expect("allowed")
    }

    fn confirm(&mut self, restore: Restore, shown: Content, acknowledged: &[&str]) -> Outcome {
        let (rooms, confirmed) = (self.rooms(), self.world.confirmed(acknowledged));
        self.send(VolumeCommand::Restore { restore, rooms, shown, confirmed })
    }

    fn try_restore(&mut self, restore: Restore) -> Outcome {
        let shown = restore.plan(&self.world.state, &self.rooms())?.content;
        self.confirm(restore, shown, &[PARTIAL_VIEW_REMOVES_NOTHING])
    }

    fn restore(&mut self, restore: Restore) -> VolumeId {
        match self.try_restore(restore).expect("started").pop() {
            Some(Event::Volume(VolumeEvent::RestoreStarted { volume, .. })) => volume,
            other => panic!("{other:?}"),
        }
    }

    /// The node on which a ready instance writes to a volume.
    fn serves(&self, volume: VolumeId) -> Option<NodeId> {
        let writer = &self.world.state.instances[&self.world.state.writer(volume)?];
        (writer.state == InstanceState::Ready).then_some(writer.node)
    }
}

#[test]
fn the_volume_of_a_lost_node_is_restored_elsewhere_and_the_old_one_fenced_for_ever() {
    for is_unique in [false, true] {
        let mut scene = Scene::new();
        let (old, home, other, mut app) = (scene.data, scene.home, scene.other, database());
        app.processes.values_mut().for_each(|process| process.unique = is_unique);
        scene.deploy(app);
        let (made, instance) = (scene.prove(1), scene.world.state.writer(old).expect("runs"));
        scene.power(home, false);
        refused(scene.try_restore(scene.asked(Source::LastProven, None)), "name another node with --to");
        let asked = scene.asked(Source::LastProven, Some(other));
        let shown = scene.explain(&asked);
        assert!(matches!(shown.loss, Some(Loss { from, to }) if from == Some(made.at) && to > from));
        refused(scene.confirm(asked.clone(), shown.content, &[]), "confirm that the node is off");
        let new = scene.restore(asked);
        assert_eq!(scene.ready(new)[..2], ["volume.ready", "volume.fenced"]);
        scene.seconds(10);
        assert_eq!((scene.serves(new), scene.volume(new).last_proven()), (Some(other), Some(&made)));
        let plan = scene.plan(home);
        let fenced = &plan.volumes[&old];
        assert_eq!((fenced.desired, fenced.writer, &fenced.backup), (DesiredVolume::Fenced, None, &None));
        assert_eq!(plan.instances[&instance].desired, Desired::Stopped);
        assert_eq!(scene.alerts(), []);
        let mut removed = scene.world.clone();
        removed.disable(home).expect("disabled");
        removed.remove(home, &[PARTIAL_VIEW_REMOVES_NOTHING]).expect("a fenced volume does not hold it");
        assert!(removed.state.volumes.all[&old].is_gone());
        scene.power(home, true);
        assert_eq!((scene.serves(old), scene.serves(new)), (None, Some(other)));
        refused(scene.request(Task::Backup), "fenced");
    }
}

#[test]
fn a_restore_that_fails_leaves_the_old_volume_in_service() {
    let mut scene = Scene::new();
    let (old, asked) = (scene.data, scene.asked(Source::LastProven, None));
    scene.prove(1);
    let first = scene.restore(asked.clone());
    refused(scene.try_restore(asked.clone()), &format!("holdfast volumes delete {first}"));
    scene.report(first, |report| report.condition = Condition::Failed("wrong key".into()));
    let second = scene.restore(asked);
    assert_eq!(scene.volume(first).desired, DesiredVolume::Deleted);
    scene.delete(second, false).expect("abandoned");
    assert_eq!(scene.ready(second), ["volume.ready"], "too late to take the name");
    scene.seconds(5);
    assert_eq!(scene.serves(old), Some(scene.home));
}

#[test]
fn a_backup_that_is_not_proven_is_restored_only_by_its_id() {
    let mut scene = Scene::new();
    let now = scene.world.now;
    scene.report(scene.data, |report| report.backups = vec![backup(1, now), backup(2, now)]);
    refused(scene.try_restore(scene.asked(Source::LastProven, None)), "--backup: ab020000 of");
    refused(scene.try_restore(scene.asked(Source::Backup("ab".into()), None)), "matches several");
    refused(scene.try_restore(scene.asked(Source::Backup("cd".into()), None)), "does not exist");
    let latest = scene.explain(&scene.asked(Source::Backup("latest".into()), None));
    assert_eq!(latest.new.source, Some(backup(2, now)));
    let new = scene.restore(scene.asked(Source::Backup("ab01".into()), None));
    assert_eq!((&scene.volume(new).source, scene.volume(new).last_proven()), (&Some(backup(1, now)), None));
}

#[test]
fn a_clock_that_is_ahead_does_not_hide_lost_writes() {
    let mut scene = Scene::new();
    let ahead = scene.world.now.plus(holdfast_types::DurationMs::from_secs(3600));
    scene.report(scene.data, |report| report.backups = vec![backup(1, ahead)]);
    scene.power(scene.home, false);
    let shown = scene.explain(&scene.asked(Source::Backup("ab01".into()), Some(scene.other)));
    assert_eq!((shown.loss, shown.must_declare_off), (Some(Loss { from: Some(ahead), to: None }), true));
}

#[test]
fn a_confirmation_outlives_a_new_backup_but_not_a_lost_proof() {
    let mut scene = Scene::new();
    let (data, asked) = (scene.data, scene.asked(Source::LastProven, None));
    scene.prove(1);
    let shown = scene.explain(&asked).content;
    scene.prove(2);
    assert_eq!(scene.explain(&asked).content, shown);
    scene.report(data, |report| report.backups[1].proof = None);
    refused(scene.confirm(asked, shown, &[]), "and is an older backup");
}

#[test]
fn a_snapshot_is_restored_on_its_node_and_kept_until_then() {
    let mut scene = Scene::new();
    let (old, before) = (scene.data, scene.prove(1));
    scene.report(old, |report| report.snapshots.push(snapshot(1, before.at)));
    scene.prove(2);
    refused(scene.try_restore(scene.asked(Source::Snapshot(1), Some(scene.other))), "snapshot's own");
    let new = scene.restore(scene.asked(Source::Snapshot(1), None));
    assert_eq!(
        scene.plan(scene.home).volumes[&new].origin,
        Some(Origin::Snapshot { volume: old, number: 1 })
    );
    refused(scene.request(Task::DeleteSnapshot(1)), "is being restored");
    scene.ready(new);
    scene.seconds(10);
    assert_eq!((scene.serves(new), scene.volume(new).last_proven()), (Some(scene.home), Some(&before)));
    // The restore itself can be undone.
    let back = scene.explain(&Restore { of: Some(old), ..scene.asked(Source::LastProven, None) });
    assert_eq!((back.new.replaces, back.new.as_of > Some(before.at)), (Some(new), true));
}

#[test]
fn a_copy_does_not_claim_a_backup_that_was_pruned() {
    let mut scene = Scene::new();
    let (data, first) = (scene.data, scene.prove(1));
    let copy = scene.restore(Restore {
        name: name("copy"),
        of: Some(data),
        ..scene.asked(Source::LastProven, None)
    });
    assert_eq!(scene.volume(copy).last_proven(), Some(&first));
    scene.prove(2);
    scene.report(data, |report| drop(report.backups.remove(0)));
    assert_eq!(scene.volume(copy).last_proven(), None);
}

#[test]
fn a_deleted_volume_and_a_repository_are_restored_under_a_free_name() {
    let mut scene = Scene::new();
    scene.prove(1);
    scene.deploy(bare());
    scene.delete(scene.data, false).expect("deleted");
    let again = scene.restore(scene.asked(Source::LastProven, None));
    assert!(scene.volume(again).is_current());
    let from = |url: &str| Source::Repository { url: url.into(), id: None, cluster: None };
    let found = |url| Restore { name: name("found"), ..scene.asked(from(url), None) };
    let (sound, unsound) = (found("s3://bucket/a"), found("/store/../etc"));
    refused(scene.try_restore(unsound), "must be an absolute directory");
    refused(scene.try_restore(sound.clone()), "needs a size");
    let found = scene.restore(Restore { size: Some(mib(32)), ..sound });
    assert!(scene.volume(found).is_current());
}
