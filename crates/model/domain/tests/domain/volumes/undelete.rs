//! Volumes that are kept after their deletion, or after that of their environment.

use super::*;
use crate::quotas::{MIB, set, used};
use holdfast_domain::{
    undelete::{KeptId, UndeleteRefusal},
    volumes::{Restore, Source},
};
use holdfast_types::quota::Resource::VolumeSpace;

impl Fixture {
    /// Creates a volume on `home`, and has it reported ready.
    fn spare(&mut self, volume_name: &str, size: u64) -> VolumeId {
        let id = self.create(volume_name, size, Some(self.home)).expect("created");
        self.ready(id);
        self.lease();
        id
    }

    /// Deletes a volume, and keeps it.
    fn keep(&mut self, volume: VolumeId) -> Outcome {
        let shown = Content::of_volume(&self.sim.state, volume);
        let confirmed = self.sim.confirmed(&[]);
        self.sim.keep(Command::Volume(VolumeCommand::Delete { volume, force: true, shown, confirmed }))
    }

    fn planned(&self, volume: VolumeId) -> DesiredVolume {
        self.plan(self.home).volumes[&volume].desired
    }

    fn delete_app_and_wait(&mut self) {
        self.sim.keep_app_of(self.env).expect("deleted");
        self.seconds(60);
        assert_eq!(self.sim.state.instances_of(self.env).count(), 0);
    }
}

#[test]
fn app_comes_back_on_its_own_volume() {
    let mut fixture = Fixture::new();
    let data = fixture.data;
    fixture.delete_app_and_wait();

    let kept = &fixture.plan(fixture.home).volumes[&data];
    assert_eq!((kept.desired, kept.writer), (DesiredVolume::Active, None));
    assert_eq!(kept.backup, database().volumes[0].backup, "its last writes are still backed up");
    assert_eq!(used(&fixture.sim, VolumeSpace), 0);

    fixture.sim.undelete(KeptId::Env(fixture.env), None).expect("undeleted");
    fixture.seconds(20);
    assert!(fixture.plan(fixture.home).volumes[&data].writer.is_some());
    assert_eq!(fixture.sim.state.volumes.all.len(), 1, "no empty volume was made");
    assert_eq!(used(&fixture.sim, VolumeSpace), 64 * MIB);
    fixture.sim.assert_replays();
}

#[test]
fn purge_has_the_node_remove_the_volumes() {
    let mut fixture = Fixture::new();
    let earlier = fixture.spare("earlier", 16);
    fixture.keep(earlier).expect("deleted");
    fixture.delete_app_and_wait();
    let before = fixture.plan(fixture.home).generation;

    fixture.sim.purge(KeptId::Env(fixture.env));
    assert_eq!([fixture.planned(fixture.data), fixture.planned(earlier)], [DesiredVolume::Deleted; 2]);
    assert!(fixture.plan(fixture.home).generation > before);
    assert!(fixture.sim.state.kept.is_empty() && fixture.sim.state.envs.is_empty());
}

#[test]
fn disposable_volume_goes_at_once_unless_it_had_lasting_data() {
    let mut fixture = Fixture::new();
    let mut disposable = database();
    let mut cache = disposable.volumes[0].clone();
    cache.name = name("cache");
    cache.path = Some("/cache".into());
    disposable.volumes.push(cache);
    for volume in &mut disposable.volumes {
        volume.backup = None;
        volume.disposable = true;
    }
    fixture.sim.apply(disposable).expect("accepted");
    fixture.seconds(3);
    let (cache, _) = fixture.sim.state.volumes.named(fixture.env, &name("cache"), 0).expect("it is placed");
    fixture.ready(cache);
    fixture.seconds(20);
    assert!(!fixture.sim.state.envs[&fixture.env].is_unsettled(), "the deploy succeeds");

    fixture.delete_app_and_wait();
    assert_eq!(fixture.planned(cache), DesiredVolume::Deleted);
    assert_eq!(fixture.planned(fixture.data), DesiredVolume::Active, "one apply is no way round a purge");

    let events = fixture.sim.undelete(KeptId::Env(fixture.env), None).expect("undeleted");
    assert!(!kinds(&events).contains(&"environment.stopped"), "it starts with an empty one");
}

#[test]
fn volume_comes_back_under_its_name_or_another() {
    let mut fixture = Fixture::new();
    let old = fixture.spare("files", 16);
    fixture.keep(old).expect("deleted");
    assert_eq!(fixture.planned(old), DesiredVolume::Active);
    fixture.sim.undelete(KeptId::Volume(old), None).expect("undeleted");
    assert!(fixture.volume(old).is_current());

    fixture.keep(old).expect("deleted");
    fixture.spare("files", 16);
    let refused = fixture.sim.undelete(KeptId::Volume(old), None);
    assert_rejected!(refused, Rejection::Undelete(UndeleteRefusal::NameTaken { .. }));

    fixture.sim.undelete(KeptId::Volume(old), Some("files-old")).expect("the advised name is free");
    assert_eq!(fixture.sim.state.volumes.named(fixture.env, &name("files-old"), 0).map(|it| it.0), Some(old));
    assert_eq!(fixture.plan(fixture.home).volumes[&old].label, "acme/shop/prod/files-old");
    fixture.sim.assert_replays();
}

#[test]
fn volume_that_was_deleted_earlier_stays_deleted_with_its_app_back() {
    let mut fixture = Fixture::new();
    let earlier = fixture.spare("earlier", 16);
    fixture.keep(earlier).expect("deleted");
    fixture.delete_app_and_wait();

    let refused = fixture.sim.undelete(KeptId::Volume(earlier), None);
    assert_rejected!(refused, Rejection::Undelete(UndeleteRefusal::EnvDeleted { .. }));
    fixture.sim.undelete(KeptId::Env(fixture.env), None).expect("undeleted");
    assert!(!fixture.volume(earlier).is_current());
    fixture.sim.undelete(KeptId::Volume(earlier), None).expect("undeleted");
}

#[test]
fn org_keeps_as_much_again_as_its_quota() {
    let mut fixture = Fixture::new();
    set(&mut fixture.sim, VolumeSpace, 164 * MIB);
    let first = fixture.spare("files", 100);
    fixture.keep(first).expect("deleted");
    let second = fixture.spare("files", 100);

    assert_rejected!(fixture.keep(second), Rejection::Undelete(UndeleteRefusal::Quota { .. }));
    assert!(fixture.volume(first).is_kept(), "nothing is pushed out");
    assert_rejected!(fixture.sim.undelete(KeptId::Volume(first), Some("old")), Rejection::Quota(_));

    fixture.sim.purge(KeptId::Volume(first));
    fixture.keep(second).expect("there is room now");
}

#[test]
fn creating_and_deleting_does_not_fill_a_node() {
    let mut fixture = Fixture::new();
    let mut kept = 0;
    loop {
        let volume = fixture.spare("files", 100);
        match fixture.keep(volume) {
            Ok(_) => kept += 100,
            Err(Rejection::Undelete(UndeleteRefusal::Room { .. })) => break,
            Err(other) => panic!("{other}"),
        }
    }
    assert_eq!(kept, 400, "of 960 MiB");

    let refused = fixture.create("large", 500, Some(fixture.home)).expect_err("no room");
    assert!(refused.to_string().contains("holdfast undelete NAME --purge"), "{refused}");
}

#[test]
fn node_with_a_kept_volume_is_not_removed() {
    let mut fixture = Fixture::new();
    fixture.delete_app_and_wait();
    fixture.sim.disable(fixture.home).expect("disabled");

    let refused = fixture.sim.remove(fixture.home, &[]).expect_err("it keeps a volume");
    assert!(refused.to_string().contains(&fixture.env.to_string()), "{refused}");
    fixture.sim.purge(KeptId::Env(fixture.env));
    fixture.sim.remove(fixture.home, &[]).expect("removed");
}

#[test]
fn app_whose_volume_was_lost_comes_back_stopped() {
    let mut fixture = Fixture::new();
    let backup = fixture.prove(1);
    let earlier = fixture.spare("earlier", 16);
    fixture.keep(earlier).expect("deleted");
    fixture.delete_app_and_wait();

    // A recovery of the cluster abandons its old nodes.
    fixture.abandon_home();
    assert_eq!(fixture.sim.state.kept.keys().collect::<Vec<_>>(), [&KeptId::Env(fixture.env)]);
    fixture.sim.undelete(KeptId::Env(fixture.env), None).expect("undeleted");
    fixture.seconds(30);
    assert!(
        fixture.sim.state.volumes.all.values().all(|volume| volume.is_gone()),
        "no empty volume was made"
    );

    let env = fixture.env;
    let from = Source::Backup(backup.id.clone());
    let restore =
        Restore { env, name: name("data"), replica: 0, of: Some(fixture.data), from, to: None, size: None };
    let rooms = fixture.rooms();
    let shown = restore.plan(&fixture.sim.state, &rooms).expect("planned").content;
    let confirmed = fixture.sim.confirmed(&[]);
    fixture.send(VolumeCommand::Restore { restore, rooms, shown, confirmed }).expect("started");

    let (restored, _) = fixture.sim.state.volumes.named(env, &name("data"), 0).expect("it has the name");
    fixture.ready(restored);
    fixture.sim.ok(Command::Deploy(DeployCommand::Start { env, processes: Default::default() }));
    fixture.seconds(20);
    assert!(fixture.sim.state.writer(restored).is_some());
}
