//! The cluster's store, and the recovery of a lost machine.

use super::*;
use holdfast_domain::{
    Feature, NodeCommand, Ports,
    volumes::{Source, StoredCopies},
};
use holdfast_types::volume::Origin;

impl Fixture {
    pub(super) fn abandon_home(&mut self) {
        let node = self.home;
        let confirmed = self.sim.confirmed(&[]);
        let abandon = Command::Volume(VolumeCommand::AbandonNode { node, confirmed: confirmed.clone() });
        self.sim.submit(abandon.clone()).expect_err("it is not revoked");
        self.sim.machine(node).up = false;
        self.sim.ok(Command::Node(NodeCommand::Revoke { node, confirmed }));
        self.sim.ok(abandon);
    }

    fn recover(&mut self, found: Vec<Backup>, failed: &[&Backup]) -> Outcome {
        let damaged = failed.iter().map(|backup| backup.id.clone()).collect();
        let stored = StoredCopies { backups: found, damaged, wal: Vec::new() };
        let volume = self.data;
        let node = self.other;
        let confirmed = self.sim.confirmed(&[]);
        self.send(VolumeCommand::Recover { volume, node, stored, confirmed })
    }
}

#[test]
fn cluster_store_schedules_volumes_that_declare_no_backups() {
    let mut fixture = Fixture::new();
    fixture.sim.state.volumes.stores.clear();
    let before = fixture.create("before", 64, Some(fixture.home)).expect("created");
    let set = VolumeCommand::SetClusterStore { url: "/store".into(), sealed: vec![1].into() };
    fixture.send(set.clone()).expect("set");
    let after = fixture.create("after", 64, Some(fixture.home)).expect("created");
    let hours = |fixture: &Fixture, id: VolumeId| {
        fixture.plan(fixture.home).volumes[&id].backup.as_ref().map(|it| it.every.as_ms() / 3_600_000)
    };
    assert_eq!([before, after, fixture.data].map(|id| hours(&fixture, id)), [Some(24), Some(24), Some(1)]);
    let planned = fixture.plan(fixture.home).volumes[&after].clone();
    assert_eq!(planned.backup.expect("a policy").counts(), [7, 0, 0, 4, 6]);
    fixture.request(Task::Backup).expect("the org has the cluster's store");
    let mut manifest = database();
    manifest.volumes[0].backup = None;
    fixture.deploy(manifest.clone());
    assert_eq!(hours(&fixture, fixture.data), Some(24));

    manifest.volumes[0].disposable = true;
    fixture.deploy(manifest);
    fixture.send(set).expect("set again");
    assert_eq!([before, fixture.data].map(|id| hours(&fixture, id)), [Some(24), None]);
}

#[test]
fn recovery_restores_a_backup_that_is_newer_than_the_log() {
    let mut fixture = Fixture::new();
    let recorded = fixture.prove(1);
    let newer = backup(2, fixture.sim.now.plus(DurationMs::from_secs(60)));
    let found = vec![Backup { proof: None, ..recorded.clone() }, newer.clone()];
    fixture.recover(found.clone(), &[]).expect_err("its node is still there");
    fixture.abandon_home();
    fixture.recover(Vec::new(), &[]).expect_err("it is never made empty");
    fixture.recover(found.clone(), &[]).expect("recovered");
    fixture.recover(found, &[]).expect_err("its name is taken");
    assert_eq!(fixture.volume(fixture.data).report.backups, [recorded, newer.clone()]);

    fixture.seconds(5);
    let plan = fixture.plan(fixture.other);
    let (id, volume) = plan.volumes.first_key_value().expect("the new volume");
    assert_ne!(*id, fixture.data, "it has a repository of its own");
    let origin = Origin::Backup {
        repository: newer.repository,
        id: newer.id,
        cluster: None,
        replay: None,
        sequels: Vec::new(),
    };
    assert_eq!(volume.origin, Some(origin));
    assert!(volume.writer.is_some(), "the app is placed with it");
    assert_eq!(fixture.sim.state.volumes.all.len(), 2, "no empty volume was created");
}

#[test]
fn recovery_passes_over_a_backup_that_was_found_bad() {
    for (all_failed, restored) in [(false, 0), (true, 1)] {
        let mut fixture = Fixture::new();
        let found = [1, 2].map(|nth| Backup { proof: None, ..fixture.prove(nth) });
        let failed = if all_failed { vec![&found[0], &found[1]] } else { vec![&found[1]] };
        fixture.abandon_home();
        fixture.recover(found.to_vec(), &failed).expect("recovered");
        let (_, new) = fixture.sim.state.volumes.named(fixture.env, &name("data"), 0).expect("a volume");
        let source = new.source.as_ref().expect("a backup");
        assert_eq!((&source.id, source.proof.is_some()), (&found[restored].id, !all_failed));
    }
}

#[test]
fn rehearsal_schedules_no_backups() {
    let mut fixture = Fixture::new();
    fixture.send(VolumeCommand::Rehearse { of: "running".into() }).expect("started");
    assert_eq!(fixture.plan(fixture.home).volumes[&fixture.data].backup, None);
}

#[test]
fn store_of_an_org_schedules_backups_from_version_1_2_on() {
    let mut fixture = Fixture::new();
    let is_scheduled = |fixture: &Fixture, id| fixture.plan(fixture.home).volumes[&id].backup.is_some();
    let after = fixture.create("after", 64, Some(fixture.home)).expect("created");
    assert!(is_scheduled(&fixture, after));

    fixture.sim.state.volumes.stores.clear();
    let before = fixture.create("before", 64, Some(fixture.home)).expect("created");
    assert!(!is_scheduled(&fixture, before));
    let set = VolumeCommand::SetStore { org: fixture.sim.org, url: "/store".into(), sealed: vec![1].into() };
    fixture.send(set.clone()).expect("set");
    assert!(is_scheduled(&fixture, before));

    fixture.sim.state.format = Feature::V1_1.format();
    let old = fixture.create("old", 64, Some(fixture.home)).expect("created");
    fixture.send(set).expect("set again");
    assert!(!is_scheduled(&fixture, old));

    let mut raised = fixture.sim.log.last().expect("an event").clone();
    raised.id = raised.id.next();
    raised.event = Event::FormatRaised { format: Feature::V1_2.format() };
    raised.sequence = fixture.sim.state.next_sequence(raised.event.subject());
    fixture.sim.state.apply(&raised);
    assert!(is_scheduled(&fixture, old));
}

/// [`database`], with a backup every six hours of which the eight newest are kept.
fn more_often(keep_monthly: Option<u32>) -> Manifest {
    let every = DurationMs::from_secs(6 * 3600);
    let mut manifest = database();
    manifest.volumes[0].backup =
        Some(BackupPolicy { every, keep: 8, keep_monthly, ..BackupPolicy::default() });
    manifest
}

impl Fixture {
    /// The database, with the default policy and a backup.
    fn with_default_history() -> Self {
        let mut fixture = Self::new();
        fixture.deploy(Manifest { volumes: vec![unscheduled()], ..bare() });
        fixture.prove(1);
        fixture
    }

    fn kept_counts(&self, id: VolumeId) -> [u32; 5] {
        self.plan(self.volume(id).node).volumes[&id].backup.as_ref().expect("a policy").counts()
    }
}

fn unscheduled() -> manifest::Volume {
    manifest::Volume { backup: None, ..database().volumes[0].clone() }
}

#[test]
fn only_a_lower_number_shortens_the_history() {
    let mut fixture = Fixture::with_default_history();
    fixture.deploy(more_often(None));
    assert_eq!(fixture.kept_counts(fixture.data), [8, 0, 7, 4, 6]);
    fixture.deploy(more_often(Some(0)));
    assert_eq!(fixture.kept_counts(fixture.data), [8, 0, 7, 4, 0]);
    fixture.deploy(more_often(Some(24)));

    let rollback = DeployCommand::Rollback {
        restrictions: Default::default(),
        env: fixture.env,
        release: None,
        ports: Ports::default(),
    };
    fixture.sim.ok(Command::Deploy(rollback));
    fixture.seconds(20);
    assert!(!fixture.sim.state.envs[&fixture.env].is_unsettled());
    assert_eq!(fixture.kept_counts(fixture.data), [8, 0, 7, 4, 24]);

    fixture.deploy(Manifest { volumes: vec![unscheduled()], ..bare() });
    assert_eq!(fixture.kept_counts(fixture.data), [7, 0, 7, 4, 24]);
    fixture.sim.assert_replays();
}

#[test]
fn restored_volume_keeps_the_inherited_history() {
    let mut fixture = Fixture::with_default_history();
    fixture.deploy(more_often(None));
    fixture.try_restore_from(Source::Default, None).expect("accepted");
    let (new, _) = fixture.sim.state.volumes.replacement(fixture.data).expect("a restore");
    assert_eq!(fixture.kept_counts(new), [8, 0, 7, 4, 6]);
}

#[test]
fn history_is_not_inherited_before_the_upgrade() {
    let mut fixture = Fixture::with_default_history();
    fixture.sim.state.format = Feature::V1_1.format();
    fixture.deploy(more_often(None));
    assert_eq!(fixture.kept_counts(fixture.data), [8, 0, 0, 0, 0]);
}

#[test]
fn first_schedule_deletes_no_manual_backup() {
    for (count, kept) in [(30, Some(30)), (101, None)] {
        let mut fixture = Fixture::new();
        fixture.sim.state.format = Feature::V1_1.format();
        fixture.deploy(Manifest { volumes: vec![unscheduled()], ..bare() });
        for nth in 1..=count {
            let made = backup(nth, fixture.sim.now);
            fixture.request(Task::Backup).expect("requested");
            fixture.report(fixture.data, |report| {
                report.results = [(u64::from(nth), TaskResult::Backup(made.id.clone()))].into();
                report.backups.push(made);
            });
            fixture.sim.wait(DurationMs::from_secs(3600));
        }

        fixture.sim.state.format = Feature::V1_2.format();
        let set =
            VolumeCommand::SetStore { org: fixture.sim.org, url: "/store".into(), sealed: vec![1].into() };
        fixture.send(set).expect("set");
        assert_eq!(fixture.volume(fixture.data).backup.as_ref().map(|policy| policy.keep), kept);
    }
}
