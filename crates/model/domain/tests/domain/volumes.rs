//! Volumes: lifecycle, agent reports, restores, and alerts.

mod env_deletion;
pub mod event_encoding;
mod frequent_backups;
mod preview_backups;
mod quotas;
mod recovery;
mod reports;
mod restores;
mod undelete;

use crate::sim_cluster::{SimCluster, kinds, manifest, name};
use holdfast_domain::{
    Alert, Command, Content, DeployCommand, Event, NodeHealth, PARTIAL_VIEW_REMOVES_NOTHING, Rejection,
    node_plans, plan,
    volumes::VolumeRefusal,
    volumes::{Rooms, Volume, VolumeCommand, VolumeEvent},
    webhooks::{Channel, ChannelKind, WebhookCommand},
};
use holdfast_types::{
    ByteSize, Digest, DurationMs, EnvId, NodeId, Timestamp, VolumeId, limits,
    manifest::{self, BackupPolicy, Manifest},
    plan::{Change, NodePlan, Reason},
    volume::{
        Backup, Condition, DesiredVolume, Failure, NodeVolumes, Proof, Snapshot, Task, TaskResult, Usage,
        VolumeReport,
    },
};
use std::{collections::BTreeMap, sync::Arc};

type Outcome = Result<Vec<Event>, Rejection>;

const fn mib(count: u64) -> ByteSize {
    ByteSize::from_mib(count)
}

fn backup(nth: u8, at: Timestamp) -> Backup {
    Backup {
        wal: None,
        id: format!("ab{nth:02x}{}", "0".repeat(60)),
        repository: "/store/a".into(),
        at,
        size: mib(64),
        added: mib(1),
        took: DurationMs::from_secs(2),
        content: Digest::from_sha256([nth; 32]),
        proof: None,
    }
}

fn proven(nth: u8, at: Timestamp) -> Backup {
    let proof = Proof { at, restored_in: DurationMs::from_secs(41), with_command: false };
    Backup { proof: Some(proof), ..backup(nth, at) }
}

fn snapshot(number: u32, at: Timestamp) -> Snapshot {
    Snapshot { number, at, before_release: None, point: None, size: mib(64), pause: DurationMs::from_ms(9) }
}

fn bare() -> Manifest {
    manifest("shop", "1", &[("db", 1, 64)], None)
}

/// One process with the volume `data`, which is backed up and verified each hour.
fn database() -> Manifest {
    let every = DurationMs::from_secs(3600);
    let data = manifest::Volume {
        backup: Some(BackupPolicy { every, keep: 3, verify_every: Some(every), ..BackupPolicy::default() }),
        ..manifest::Volume::new(name("data"), name("db"), "/data".into(), mib(64))
    };
    Manifest { volumes: vec![data], ..bare() }
}

/// Three nodes with a pool of 1 GiB each, and the database on the first, `home`.
struct Fixture {
    sim: SimCluster,
    env: EnvId,
    data: VolumeId,
    home: NodeId,
    other: NodeId,
    /// The last report of each volume.
    reports: BTreeMap<VolumeId, VolumeReport>,
    /// How much of each volume is used, in MiB.
    used: u64,
    /// How many of its 100 inodes are used.
    inodes: u64,
}

impl Fixture {
    fn new() -> Self {
        let mut sim = SimCluster::new();
        let [home, other, _] = ["home", "other", "third"].map(|it| sim.add_agent(it, 512));
        sim.apply(bare()).expect("accepted");
        let org = sim.org;
        let env = sim.env("shop", "prod");
        let mut fixture = Self {
            sim,
            env,
            data: VolumeId::from_u128(0),
            home,
            other,
            reports: BTreeMap::new(),
            used: 10,
            inodes: 1,
        };
        fixture.seconds(10);
        let sealed = vec![1].into();
        fixture.send(VolumeCommand::SetStore { org, url: "/store".into(), sealed }).expect("set");
        fixture.data = fixture.create("data", 64, Some(home)).expect("created");
        fixture.ready(fixture.data);
        fixture.deploy(database());
        fixture
    }

    fn lease(&mut self) {
        self.sim.lease_all();
        for node in self.sim.observed.nodes.clone().keys() {
            let seen = &mut self.sim.observed.nodes[node];
            let ready = self.sim.state.volumes.on_node(*node).filter(|(_, it)| it.ready.is_some());
            let ready: BTreeMap<_, _> = ready.map(|(id, it)| (id, it.report.size.bytes() >> 20)).collect();
            let usage = |size: u64| Usage {
                used: mib(self.used),
                free: mib(size - self.used),
                inodes_used: self.inodes,
                inodes_free: 100 - self.inodes,
                ..Usage::default()
            };
            let volumes = NodeVolumes {
                room: mib(1024 - ready.values().sum::<u64>()),
                unsupported: None,
                usage: ready.into_iter().map(|(id, size)| (id, usage(size))).collect(),
                pairs: Default::default(),
            };
            seen.agent.as_mut().expect("an agent").volumes = Some(Arc::new(volumes));
        }
    }

    fn seconds(&mut self, count: u32) {
        for _ in 0..count {
            self.sim.wait(DurationMs::from_secs(1));
            self.lease();
            self.sim.agents(&mut |_, _| Change::Ready);
            let alerts = plan::alerts(&self.sim.state, &self.sim.observed, self.sim.now);
            alerts.into_iter().for_each(|step| drop(self.sim.step(step)));
            self.sim.plan();
        }
    }

    fn deploy(&mut self, manifest: Manifest) {
        self.sim.apply(manifest).expect("accepted");
        self.seconds(20);
        assert!(!self.sim.state.envs[&self.env].is_unsettled(), "the deploy succeeds");
    }

    fn plan(&self, node: NodeId) -> NodePlan {
        node_plans::node_plan(&self.sim.state, "test", node).expect("a node")
    }

    /// Sends a command, and checks that a node's plan generation rises exactly when its content changes.
    fn send(&mut self, command: VolumeCommand) -> Outcome {
        let before: Vec<NodePlan> = self.sim.state.nodes.keys().map(|node| self.plan(*node)).collect();
        let outcome = self.sim.submit(Command::Volume(command));
        for old in before {
            let new = self.plan(old.node);
            let differs =
                (&old.volumes, &old.instances, &old.remote) != (&new.volumes, &new.instances, &new.remote);
            assert_eq!(new.generation > old.generation, differs, "{outcome:?}");
        }
        outcome
    }

    fn rooms(&self) -> Rooms {
        Rooms::of(&self.sim.observed)
    }

    fn volume(&self, id: VolumeId) -> &Volume {
        &self.sim.state.volumes.all[&id]
    }

    fn create(&mut self, volume_name: &str, size: u64, node: Option<NodeId>) -> Result<VolumeId, Rejection> {
        let env = self.env;
        let name = name(volume_name);
        let size = mib(size);
        let rooms = self.rooms();
        match self.send(VolumeCommand::Create { env, name, replica: 0, size, node, rooms })?[0] {
            Event::Volume(VolumeEvent::Created { volume, .. }) => Ok(volume),
            ref other => panic!("{other:?}"),
        }
    }

    /// The volume's agent changes its record and reports it.
    fn report(&mut self, volume: VolumeId, change: impl FnOnce(&mut VolumeReport)) -> Vec<&'static str> {
        let node = self.volume(volume).node;
        let report = self.reports.entry(volume).or_default();
        report.sequence += 1;
        change(report);
        let report = Box::new(report.clone());
        kinds(&self.send(VolumeCommand::Report { node, volume, report }).expect("noted"))
    }

    fn ready(&mut self, volume: VolumeId) -> Vec<&'static str> {
        let size = self.volume(volume).size;
        self.report(volume, |report| (report.condition, report.size) = (Condition::Ready, size))
    }

    /// Adds a verified backup of the database, a second later.
    fn prove(&mut self, nth: u8) -> Backup {
        self.seconds(1);
        let made = proven(nth, self.sim.now);
        self.report(self.data, |report| report.backups.push(made.clone()));
        made
    }

    fn grow(&mut self, size: u64) -> Outcome {
        self.send(VolumeCommand::Grow { volume: self.data, size: mib(size), rooms: self.rooms() })
    }

    fn request(&mut self, task: Task) -> Outcome {
        self.send(VolumeCommand::Request { volume: self.data, task })
    }

    fn delete(&mut self, volume: VolumeId, force: bool) -> Outcome {
        let shown = Content::of_volume(&self.sim.state, volume);
        let confirmed = self.sim.confirmed(&[]);
        self.send(VolumeCommand::Delete { volume, force, shown, confirmed })
    }

    fn power(&mut self, node: NodeId, up: bool) {
        self.sim.machine(node).up = up;
        self.seconds(if up { 10 } else { 60 });
        assert_eq!(self.sim.state.nodes[&node].health == NodeHealth::Reachable, up);
    }

    fn alerts(&mut self) -> Vec<Alert> {
        self.seconds(1);
        self.volume(self.data).alerts.keys().copied().collect()
    }
}

#[test]
fn the_plan_has_the_volume_its_policy_and_its_writer() {
    let fixture = Fixture::new();
    let plan = fixture.plan(fixture.home);
    let volume = &plan.volumes[&fixture.data];
    let (id, instance) = plan.instances.first_key_value().expect("one");
    assert_eq!((&*volume.label, volume.writer, &volume.origin), ("acme/shop/prod/data", Some(*id), &None));
    assert_eq!(volume.backup, database().volumes[0].backup);
    assert_eq!((instance.spec.volumes[0].volume, &*instance.spec.volumes[0].path), (fixture.data, "/data"));
}

#[test]
fn path_change_restarts_process_but_size_or_policy_do_not() {
    let mut fixture = Fixture::new();
    let writer = fixture.sim.state.writer(fixture.data);
    let mut next = database();
    next.volumes[0].size = mib(128);
    next.volumes[0].backup = None;
    fixture.deploy(next.clone());
    let planned = fixture.plan(fixture.home).volumes[&fixture.data].clone();
    assert_eq!((planned.writer, planned.size), (writer, mib(128)));
    assert!(
        planned.backup.is_some() && planned.backup != database().volumes[0].backup,
        "the store's default"
    );
    next.volumes[0].path = Some("/var/data".into());
    fixture.deploy(next);
    assert!(fixture.sim.state.writer(fixture.data).is_some_and(|new| Some(new) != writer));
}

#[test]
fn a_deploy_that_fails_changes_no_retention() {
    let mut fixture = Fixture::new();
    let mut next = database();
    next.image.reference.push('1');
    next.volumes[0].backup.as_mut().expect("a policy").keep = 1;
    fixture.sim.apply(next).expect("accepted");
    fixture.seconds(1);
    let deploy = fixture.sim.state.envs[&fixture.env].rolling.expect("under way");
    let failure = holdfast_domain::DeployFailure::Deadline { waiting: "an instance".into() };
    fixture.sim.ok(Command::Deploy(DeployCommand::Fail { deploy, failure }));
    fixture.seconds(10);
    assert_eq!(fixture.plan(fixture.home).volumes[&fixture.data].backup, database().volumes[0].backup);
}

#[test]
fn reserved_space_is_not_allocated_twice() {
    let mut fixture = Fixture::new();
    let home = fixture.home;
    let other = fixture.other;
    let big = fixture.create("big", 900, None).expect("fits");
    assert_eq!(fixture.volume(big).node, home, "beside the other volume of its replica");
    assert_rejected!(fixture.create("more", 100, Some(home)), Rejection::Volume(VolumeRefusal::NoRoom { room, wanted, .. }) if (room.bytes() >> 20, wanted) == (60, mib(100)));
    fixture.grow(124).expect("all that is left");
    assert_rejected!(fixture.grow(125), Rejection::Volume(VolumeRefusal::NoRoom { room, .. }) if room < mib(1));
    assert_rejected!(fixture.create("huge", 2000, None), Rejection::Volume(VolumeRefusal::NoNode { wanted, .. }) if wanted == mib(2000));
    assert_rejected!(fixture.create("tiny", 1, None), Rejection::Volume(VolumeRefusal::Size { .. }));
    assert_rejected!(fixture.create("data", 64, Some(other)), Rejection::NameTaken { .. });
    fixture.sim.agent_status(other).pressure = Some(Reason::DiskFull);
    assert_refused!(fixture.create("more", 64, Some(other)), "node under pressure");
    fixture.sim.lease(other);
    assert_refused!(fixture.create("more", 64, Some(other)), "node without a pool");
}

#[test]
fn a_volume_never_shrinks() {
    let mut fixture = Fixture::new();
    let shrunk = fixture.grow(32);
    assert_rejected!(shrunk, Rejection::Volume(VolumeRefusal::Smaller { size, used: Some(_), .. }) if size == mib(64));
    assert_eq!(fixture.grow(64), Ok(vec![]));
}

#[test]
fn tasks_are_bounded_and_end_with_their_results() {
    let mut fixture = Fixture::new();
    assert_refused!(fixture.request(Task::Verify), "verification without a backup");
    assert_rejected!(fixture.request(Task::DeleteSnapshot(1)), Rejection::NotFound { .. });
    (0..limits::VOLUME_TASKS).for_each(|_| drop(fixture.request(Task::Snapshot).expect("waits")));
    assert_refused!(fixture.request(Task::Backup), "too many tasks");
    let now = fixture.sim.now;
    let events = fixture.report(fixture.data, |report| {
        report.snapshots.push(snapshot(1, now));
        report.results.insert(2, TaskResult::Snapshot(1));
    });
    assert_eq!(events, ["volume.snapshot_taken", "volume.task_ended"]);
    let tasks = &fixture.plan(fixture.home).volumes[&fixture.data].tasks;
    assert!(tasks.contains_key(&1) && !tasks.contains_key(&2));
    assert_refused!(fixture.request(Task::Snapshot), "too many snapshots");
    fixture.sim.state.volumes.stores.clear();
    assert_rejected!(fixture.request(Task::Backup), Rejection::Volume(VolumeRefusal::NoStore));
}

#[test]
fn delete_needs_detached_verified_volume_and_keeps_backups() {
    let mut fixture = Fixture::new();
    let data = fixture.data;
    let env = fixture.env;
    let home = fixture.home;
    assert_refused!(fixture.delete(data, true), "deletion while attached");
    fixture.deploy(bare());
    assert_eq!(fixture.plan(home).volumes[&data].desired, DesiredVolume::Active, "detaching deletes nothing");
    assert_rejected!(fixture.delete(data, false), Rejection::Volume(VolumeRefusal::Unproven { .. }));
    let made = fixture.prove(1);
    let loss = holdfast_domain::volumes::deletion(&fixture.sim.state, data, false).expect("allowed");
    assert_eq!(loss.from, Some(made.at));
    fixture.power(home, false);
    fixture.delete(data, false).expect("deleted");
    fixture.sim.delete_env(env).expect("deleted");
    fixture.power(home, true);
    assert_eq!(fixture.plan(home).volumes[&data].desired, DesiredVolume::Deleted);
    let removed = VolumeReport { sequence: 1, condition: Condition::Deleted, ..VolumeReport::default() };
    assert_eq!(fixture.report(data, |report| *report = removed), ["volume.removed"]);
    assert!(fixture.plan(home).volumes.is_empty());
    assert_eq!(fixture.volume(data).last_proven(), Some(&made));
}

#[test]
fn a_node_with_a_volume_is_not_removed() {
    let mut fixture = Fixture::new();
    fixture.power(fixture.home, false);
    fixture.sim.disable(fixture.home).expect("disabled");
    let removed = fixture.sim.remove(fixture.home, &[PARTIAL_VIEW_REMOVES_NOTHING]);
    assert_rejected!(removed, Rejection::Volume(VolumeRefusal::Remaining { .. }));
}

#[test]
fn alerts_begin_and_end_with_their_conditions() {
    let mut fixture = Fixture::new();
    let data = fixture.data;
    let failure = Some(Failure { at: fixture.sim.now, error: "no bucket".into() });
    assert_eq!(fixture.alerts(), []);
    fixture.report(data, |report| report.backup_failure = failure.clone());
    assert_eq!(fixture.alerts(), [Alert::VolumeBackupFailed]);
    fixture.report(data, |report| (report.backup_failure, report.verify_failure) = (None, failure));
    assert_eq!(fixture.alerts(), [Alert::VolumeUnproven]);
    fixture.report(data, |report| report.verify_failure = None);
    assert_eq!(fixture.alerts(), []);
    // Backups that silently stop.
    fixture.sim.wait(DurationMs::from_secs(5 * 3600));
    assert_eq!(fixture.alerts(), [Alert::VolumeUnproven]);
    fixture.prove(1);
    for (used, alerts) in [(57, &[][..]), (58, &[Alert::VolumeFull]), (57, &[Alert::VolumeFull]), (50, &[])] {
        fixture.used = used;
        assert_eq!(fixture.alerts(), alerts, "{used} of 64");
    }
    for (inodes, alerts) in [(90, &[Alert::VolumeFull][..]), (50, &[])] {
        fixture.inodes = inodes;
        assert_eq!(fixture.alerts(), alerts, "{inodes} inodes");
    }
    fixture.power(fixture.home, false);
    assert_eq!(fixture.alerts(), [Alert::VolumeNodeLost]);
    fixture.power(fixture.home, true);
    fixture.report(data, |report| report.condition = Condition::Damaged("bad block".into()));
    assert_eq!(fixture.alerts(), [Alert::VolumeDamaged]);
    fixture.sim.agent_status(fixture.other).pressure = Some(Reason::DiskFull);
    let steps = plan::alerts(&fixture.sim.state, &fixture.sim.observed, fixture.sim.now);
    assert_eq!(steps.iter().map(|step| &*step.why).collect::<Vec<_>>(), ["disk.pressure"]);
}

#[test]
fn the_alert_of_one_volume_does_not_hide_that_of_another() {
    let mut fixture = Fixture::new();
    // Before an upgrade is finalised there are no incidents, and the event is the alert.
    fixture.sim.state.format = 1;
    fixture.sim.ok(Command::Webhook(WebhookCommand::CreateChannel {
        org: fixture.sim.org,
        name: name("ops"),
        url: "https://hooks.example/…".into(),
        alerts: vec!["volume.damaged".into()],
        channel: Channel { kind: ChannelKind::Slack, target: vec![1].into() },
        app: None,
    }));
    let more = fixture.create("more", 64, None).expect("created");
    for volume in [fixture.data, more] {
        fixture.report(volume, |report| report.condition = Condition::Damaged("bad block".into()));
        fixture.seconds(3);
    }
    assert_eq!(fixture.sim.state.webhooks.all.values().map(|it| it.waiting.len()).sum::<usize>(), 2);
}
