//! Random histories of one database, against the production decisions.
//!
//! The agents and the store are models that know every row. So a brute-force search can say what the best recovery is, and
//! each recovery that follows Holdfast's advice is compared with that. `HOLDFAST_HISTORIES` is the number of histories.

mod agent;
mod promotions;

use crate::sim_cluster::{SimCluster, image, manifest, name};
use agent::{DatabaseModel, Row};
use holdfast_domain::{
    Command, Event, NodeCommand, PARTIAL_VIEW_REMOVES_NOTHING, Rejection,
    volumes::{Restore, Rooms, Source, Volume, VolumeCommand, VolumeEvent, VolumeRecovery},
};
use holdfast_types::{
    ByteSize, DurationMs, EnvId, NodeId, Timestamp, VolumeId,
    advice::{Advice, DatabaseSource},
    database::{DatabaseUsage, Replay},
    manifest::{self, BackupPolicy, Database, Engine},
    plan::Change,
    volume::{Condition, DesiredVolume, NodeVolumes, Origin, Usage},
};
use proptest::prelude::*;
use std::{collections::BTreeMap, sync::Arc};

const SIZE: ByteSize = ByteSize::from_mib(1024);

#[derive(Clone, Copy, Debug)]
enum Action {
    Write,
    /// Writes a row that the store does not get yet.
    WriteUnarchived,
    BackUp,
    /// Makes a backup with a row that the archive has not got.
    BackUpAheadOfArchive,
    Prove,
    /// A proof cannot be run.
    FailToProve,
    /// Spoils one of the backups, counted from the newest. Nobody knows that yet.
    CorruptBackup(usize),
    /// Spoils one of the archived commits in the same way.
    CorruptWal(usize),
    /// WAL is given up, and a new series begins.
    Gap,
    /// The database sleeps for an hour, and a new leader has no lease that tells how far its archive has got.
    Sleep,
    Snapshot,
    SetClockBack,
    /// The user goes back to the time of one of the rows, counted from the newest.
    RestoreToTime(usize),
    RestoreBackup(usize),
    RestoreSnapshot,
    RestoreDefault,
    Upgrade,
    LoseHost,
    DamageVolume,
    /// All is lost but the store.
    LoseCluster,
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        8 => Just(Action::Write),
        1 => Just(Action::WriteUnarchived),
        5 => Just(Action::BackUp),
        1 => Just(Action::BackUpAheadOfArchive),
        3 => Just(Action::Prove),
        1 => Just(Action::FailToProve),
        1 => (0..3_usize).prop_map(Action::CorruptBackup),
        1 => (0..4_usize).prop_map(Action::CorruptWal),
        1 => Just(Action::Gap),
        1 => Just(Action::Sleep),
        1 => Just(Action::Snapshot),
        1 => Just(Action::SetClockBack),
        1 => (0..4_usize).prop_map(Action::RestoreToTime),
        1 => (0..3_usize).prop_map(Action::RestoreBackup),
        1 => Just(Action::RestoreSnapshot),
        1 => Just(Action::RestoreDefault),
        1 => Just(Action::Upgrade),
        2 => Just(Action::LoseHost),
        1 => Just(Action::DamageVolume),
        1 => Just(Action::LoseCluster),
    ]
}

/// A cluster with one database.
struct Fixture {
    sim: SimCluster,
    env: EnvId,
    /// Every volume that has had the name.
    volumes: BTreeMap<VolumeId, DatabaseModel>,
    current: VolumeId,
    last_row: u64,
    /// How far the clocks of all nodes are behind that of the log.
    clock_lag: DurationMs,
    /// A restore to a time is ambiguous once a clock has gone back.
    has_clock_jumped: bool,
}

/// The data cannot be brought back, since no copy of it is left. The history ends there.
struct NothingLeft;

impl Fixture {
    fn new() -> Self {
        let mut sim = SimCluster::new();
        sim.add_agent("first", 4096);
        sim.ok(Command::Volume(VolumeCommand::SetClusterStore {
            url: "/store".into(),
            sealed: vec![1].into(),
        }));
        sim.apply(shop()).expect("accepted");

        let env = sim.env("shop", "prod");
        let mut fixture = Self {
            sim,
            env,
            volumes: BTreeMap::new(),
            current: VolumeId::from_u128(0),
            last_row: 0,
            clock_lag: DurationMs::from_ms(0),
            has_clock_jumped: false,
        };
        fixture.run(3);

        let (id, _) = fixture.sim.state.volumes.named(env, &name("db"), 0).expect("it is placed");
        fixture.start(id, DatabaseModel::new(id, Vec::new()));
        fixture.apply(Action::BackUp).ok().expect("a backup loses nothing");
        fixture
    }

    fn apply(&mut self, action: Action) -> Result<(), NothingLeft> {
        let now = self.tick();
        let row = self.new_row(now);
        let database = self.volumes.get_mut(&self.current).expect("the current volume");

        match action {
            Action::Write => {
                database.write(row);
                database.archive(now);
            }
            Action::WriteUnarchived => database.write(row),
            Action::BackUp => database.back_up(now),
            Action::BackUpAheadOfArchive => {
                database.write(row);
                database.back_up_ahead_of_archive(now);
            }
            Action::Prove => database.prove(now),
            Action::FailToProve => database.fail_to_prove(now),
            Action::CorruptBackup(nth) => database.corrupt_backup(nth),
            Action::CorruptWal(nth) => database.corrupt_wal(nth),
            Action::Gap => {
                database.write(row);
                database.give_up_wal();
            }
            Action::Sleep => {
                database.archive(now);
                database.lease = None;
                self.sim.wait(DurationMs::from_secs(3600));
            }
            Action::Snapshot => {
                database.take_snapshot(now);
                self.report(self.current);

                // Only the search could know that a later backup has the same rows as the snapshot.
                return self.apply(Action::WriteUnarchived);
            }
            Action::SetClockBack => {
                self.clock_lag = DurationMs::from_ms(self.clock_lag.as_ms() + 86_400_000);
                self.has_clock_jumped = true;
            }
            Action::RestoreToTime(nth) => {
                let time = database.rows.iter().rev().nth(nth).map(|row| row.at);
                if let (Some(time), false) = (time, self.has_clock_jumped) {
                    self.go_back(Source::Time(time));
                }
            }
            Action::RestoreBackup(nth) => {
                if let Some(id) =
                    database.report.backups.iter().rev().nth(nth).map(|backup| backup.id.clone())
                {
                    self.go_back(Source::Backup(id));
                }
            }
            Action::RestoreSnapshot => {
                if let Some(number) = database.report.snapshots.last().map(|snapshot| snapshot.number) {
                    self.go_back(Source::Snapshot(number));
                }
            }
            Action::RestoreDefault => self.go_back(Source::Default),
            Action::Upgrade => self.upgrade(),
            Action::LoseHost => return self.lose_host(),
            Action::DamageVolume => {
                self.report_condition(self.current, Condition::Damaged("bad superblock".to_owned()));
                return self.follow_advice(None);
            }
            Action::LoseCluster => return self.lose_cluster(),
        }
        self.report(self.current);
        Ok(())
    }

    /// Restores a healthy database in its place. The old one writes and archives until the new one is ready.
    fn go_back(&mut self, from: Source) {
        let Ok(id) = self.start_restore(from, None) else { return };
        let filled = self.fill(id);
        let old = self.current;
        self.write_abandoned_row(old);
        self.report(old);

        let Some(database) = filled else { return self.abandon(id) };
        self.start(id, database);
        self.volumes.get_mut(&old).expect("a volume").stop_archiving();
        self.report(old);
    }

    fn upgrade(&mut self) {
        let mut server = self.record(self.current).database.clone().expect("a database");
        server.database.version += 1;
        server.image = image("postgres:next");
        let id = self.start_restore(Source::Upgrade(server), None).expect("it can be upgraded");

        let now = self.tick();
        let old = self.volumes.get_mut(&self.current).expect("the current volume");
        old.back_up(now);
        let mut new = old.child(id, old.rows.clone());
        self.report(self.current);

        new.back_up_before_its_start(self.tick());
        self.start(id, new);
    }

    fn lose_host(&mut self) -> Result<(), NothingLeft> {
        let node = self.record(self.current).node;
        let spare = self.add_node();
        self.sim.machine(node).up = false;
        self.sim.wait(DurationMs::from_secs(60));
        self.run(20);
        assert!(self.record(self.current).offline.is_some());

        // The host is only cut off from the servers, and still reaches the store.
        let old = self.current;
        self.follow_advice(Some(spare))?;
        self.write_abandoned_row(old);
        Ok(())
    }

    /// Runs the restore that `status` advises, until one succeeds.
    fn follow_advice(&mut self, to: Option<NodeId>) -> Result<(), NothingLeft> {
        let present = self.volumes[&self.current].rows.clone();
        loop {
            let rooms = self.rooms();
            let advice = self.sim.state.recovery_advice(self.current, self.record(self.current), &rooms);
            let Some(Advice::RestoreDatabase { from: DatabaseSource::Default, .. }) = advice.command else {
                assert_eq!(self.best_recovery(&present), None, "{advice}");
                return Err(NothingLeft);
            };

            let planned =
                self.request(Source::Default, to).plan(&self.sim.state, &rooms).expect("it is advised");
            let copy = planned.copy.expect("the log knows the copy");
            assert!(advice.finding.ends_with(&copy), "advised: {advice}; planned: {copy}");

            let id = self.start_restore(Source::Default, to).expect("it is advised");
            if let Some(database) = self.fill(id) {
                self.check_recovery(&present, &database.rows, id, &copy);
                self.start(id, database);
                return Ok(());
            }
        }
    }

    fn lose_cluster(&mut self) -> Result<(), NothingLeft> {
        let volume = self.current;
        let present = self.volumes[&volume].rows.clone();
        let stored = self.volumes[&volume].stored_copies();

        let node = self.add_node();
        let old_node = self.record(volume).node;
        let confirmed = self.sim.confirmed(&[]);
        self.sim.machine(old_node).up = false;
        self.sim.ok(Command::Node(NodeCommand::Revoke { node: old_node, confirmed: confirmed.clone() }));
        self.sim
            .ok(Command::Volume(VolumeCommand::AbandonNode { node: old_node, confirmed: confirmed.clone() }));

        let Ok(recovery) = VolumeRecovery::plan(&self.sim.state, volume, node, &stored) else {
            assert_eq!(self.best_recovery(&present), None);
            return Err(NothingLeft);
        };
        let id =
            started(self.sim.ok(Command::Volume(VolumeCommand::Recover { volume, node, stored, confirmed })));

        if let Some(database) = self.fill(id) {
            self.check_recovery(&present, &database.rows, id, &recovery.copy);
            self.start(id, database);
            return Ok(());
        }

        // The volume has the name already, and `status` advises the next copy for it.
        self.volumes.get_mut(&id).expect("it has reported").rows = present;
        self.current = id;
        self.follow_advice(None)
    }

    fn check_recovery(&self, present: &[Row], recovered: &[Row], id: VolumeId, copy: &str) {
        // The log knows only the time of a snapshot or a backup, and not its place in the WAL (docs/internals/volume-backups.md).
        let replay_ends_at_time = matches!(
            self.record(id).origin,
            Origin::Backup { replay: Some(Replay { until: Some(_), .. }), .. }
        );
        if self.has_clock_jumped && replay_ends_at_time {
            return;
        }

        assert!(present.starts_with(recovered), "{copy} has abandoned rows: {recovered:?} of {present:?}");
        if self.has_clock_jumped && self.is_placed_by_time(id) {
            return;
        }

        let best = self.best_recovery(present).unwrap_or(0);
        assert!(recovered.len() >= best, "{copy} has {} rows, and {best} could be had", recovered.len());

        if !self.has_clock_jumped {
            // Times have one width, so their texts compare as they do.
            let announced = copy.rsplit(' ').find(|word| word.ends_with('Z')).expect("it names a time");
            let first_missing = present.get(recovered.len());
            assert!(
                first_missing.is_none_or(|row| *row.at.to_string() > *announced),
                "{copy} lacks {first_missing:?}"
            );
        }
    }

    /// Whether only a time could tell how far the WAL of a restore may go: it has a break, or a fork at a snapshot or a backup.
    fn is_placed_by_time(&self, id: VolumeId) -> bool {
        let has_breaks =
            self.sim.state.volumes.all.values().any(|volume| !volume.report.damage.wal.is_empty());
        let forks_without_wal = self.sim.state.volumes.all.iter().any(|(other, volume)| {
            *other != id
                && matches!(volume.origin, Origin::Snapshot { .. } | Origin::Backup { replay: None, .. })
        });
        has_breaks || forks_without_wal
    }

    /// The most rows of the present history that any backup and its WAL still give; `None` without a usable backup.
    fn best_recovery(&self, present: &[Row]) -> Option<usize> {
        let ancestry = std::iter::successors(Some(self.current), |id| self.volumes[id].parent);
        ancestry.filter_map(|id| self.volumes[&id].longest_stored_prefix(present)).max()
    }

    fn request(&self, from: Source, to: Option<NodeId>) -> Restore {
        Restore { env: self.env, name: name("db"), replica: 0, of: None, from, to, size: None }
    }

    fn start_restore(&mut self, from: Source, to: Option<NodeId>) -> Result<VolumeId, Rejection> {
        let restore = self.request(from, to);
        let rooms = self.rooms();
        let shown = restore.plan(&self.sim.state, &rooms)?.content;
        let confirmed = self.sim.confirmed(&[PARTIAL_VIEW_REMOVES_NOTHING]);
        Ok(started(self.sim.submit(Command::Volume(VolumeCommand::Restore {
            restore,
            rooms,
            shown,
            confirmed,
        }))?))
    }

    /// Does what the agent of a new volume does with its origin. A failure is reported.
    fn fill(&mut self, id: VolumeId) -> Option<DatabaseModel> {
        let origin = &self.record(id).origin;
        let source = self.volumes.values().find(|database| database.has(origin)).expect("the origin exists");
        let database = source.restore(id, origin);
        if database.report.condition == Condition::Creating {
            return Some(database);
        }

        self.volumes.insert(id, database);
        self.report(id);
        None
    }

    /// Has a new volume reported ready, and its database started.
    fn start(&mut self, id: VolumeId, mut database: DatabaseModel) {
        database.report.condition = Condition::Ready;
        database.report.size = SIZE;
        self.volumes.insert(id, database);
        self.current = id;
        self.report(id);
        self.run(8);
    }

    fn abandon(&mut self, volume: VolumeId) {
        let shown = holdfast_domain::Content::of_volume(&self.sim.state, volume);
        let confirmed = self.sim.confirmed(&[]);
        self.sim.ok(Command::Volume(VolumeCommand::Delete { volume, force: false, shown, confirmed }));
    }

    fn write_abandoned_row(&mut self, volume: VolumeId) {
        let now = self.tick();
        let row = self.new_row(now);
        let database = self.volumes.get_mut(&volume).expect("a volume");
        database.write(row);
        database.archive(now);
    }

    fn new_row(&mut self, at: Timestamp) -> Row {
        self.last_row += 1;
        Row { id: self.last_row, at }
    }

    /// Lets a moment pass, and returns the time of the nodes.
    fn tick(&mut self) -> Timestamp {
        self.sim.wait(DurationMs::from_ms(100));
        self.sim.now.minus(self.clock_lag)
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.sim.wait(DurationMs::from_secs(1));
            self.renew_leases();
            self.sim.agents(&mut |_, _| Change::Ready);
            self.sim.plan();
        }
    }

    fn renew_leases(&mut self) {
        self.sim.lease_all();
        for node in self.sim.observed.nodes.clone().keys() {
            let status = &mut self.sim.observed.nodes[node];
            let mut volumes = NodeVolumes { room: ByteSize::from_mib(1 << 20), ..NodeVolumes::default() };
            for (id, _) in self.sim.state.volumes.on_node(*node) {
                let archived = self.volumes.get(&id).and_then(|database| database.lease);
                let database = Some(DatabaseUsage { archived, ..DatabaseUsage::default() });
                volumes.usage.insert(id, Usage { database, free: SIZE, ..Usage::default() });
            }

            if self.sim.machines.get(node).is_some_and(|machine| machine.up) {
                status.agent.as_mut().expect("an agent").volumes = Some(Arc::new(volumes));
            }
        }
    }

    fn report(&mut self, volume: VolumeId) {
        let node = self.record(volume).node;
        let database = self.volumes.get_mut(&volume).expect("a volume");
        database.report.sequence += 1;
        let report = Box::new(database.report.clone());
        self.sim.ok(Command::Volume(VolumeCommand::Report { node, volume, report }));
        self.renew_leases();
    }

    fn report_condition(&mut self, volume: VolumeId, condition: Condition) {
        let database = self.volumes.entry(volume).or_insert_with(|| DatabaseModel::new(volume, Vec::new()));
        database.report.condition = condition;
        self.report(volume);
    }

    fn add_node(&mut self) -> NodeId {
        let node = self.sim.add_agent(&format!("node-{}", self.last_row), 4096);
        self.renew_leases();
        node
    }

    fn record(&self, id: VolumeId) -> &Volume {
        &self.sim.state.volumes.all[&id]
    }

    fn rooms(&self) -> Rooms {
        Rooms::of(&self.sim.observed)
    }
}

fn shop() -> manifest::Manifest {
    let mut shop = manifest("shop", "1", &[("db", 1, 256)], None);
    shop.processes.get_mut(&name("db")).expect("the process").database = Some(Database {
        engine: Engine::Postgres,
        version: 17,
        extensions: Vec::new(),
        settings: BTreeMap::new(),
        copy_from: None,
        copy_to_previews: false,
        isolated: false,
        standby: None,
    });

    let policy = BackupPolicy { every: DurationMs::from_secs(86_400), keep: 7, ..BackupPolicy::default() };
    let volume = manifest::Volume::new(name("db"), name("db"), "/var/lib/postgresql".into(), SIZE);
    shop.volumes.push(manifest::Volume { backup: Some(policy), ..volume });
    shop
}

/// The volume whose restore these events start.
fn started(mut events: Vec<Event>) -> VolumeId {
    match events.pop() {
        Some(Event::Volume(VolumeEvent::RestoreStarted { volume, .. })) => volume,
        other => panic!("no restore has started: {other:?}"),
    }
}

#[test]
fn backup_that_the_archive_has_not_reached_is_newer_than_a_proven_one() {
    let mut fixture = Fixture::new();
    for action in [Action::Prove, Action::Write, Action::BackUpAheadOfArchive, Action::LoseHost] {
        fixture.apply(action).ok().expect("a copy is left");
    }

    assert_eq!(fixture.volumes[&fixture.current].rows.len(), 2);
}

#[test]
fn backup_after_the_fork_stays_abandoned_although_its_clock_was_behind() {
    let mut fixture = Fixture::new();
    for action in [Action::Write, Action::SetClockBack, Action::BackUp, Action::RestoreBackup(1)] {
        fixture.apply(action).ok().expect("nothing is lost");
    }
    fixture.apply(Action::LoseCluster).ok().expect("a copy is left");

    assert_eq!(fixture.volumes[&fixture.current].rows, []);
}

#[test]
fn restore_to_the_end_of_a_backup_does_not_say_that_the_archive_has_reached_it() {
    let mut fixture = Fixture::new();
    for action in [Action::Write, Action::BackUpAheadOfArchive, Action::DamageVolume] {
        fixture.apply(action).ok().expect("a copy is left");
    }
    for action in [Action::BackUpAheadOfArchive, Action::RestoreToTime(1), Action::LoseHost] {
        fixture.apply(action).ok().expect("a copy is left");
    }

    assert_eq!(fixture.volumes[&fixture.current].rows.len(), 2);
}

#[test]
fn each_attempt_passes_over_the_snapshots_that_earlier_ones_found_damaged() {
    let mut fixture = Fixture::new();
    for action in [Action::Gap, Action::Snapshot, Action::Snapshot] {
        fixture.apply(action).ok().expect("nothing is lost");
    }
    fixture.report_condition(fixture.current, Condition::Damaged("bad superblock".to_owned()));

    let mut origins = Vec::new();
    for _ in 0..3 {
        let attempt = fixture.start_restore(Source::Default, None).expect("a copy is left");
        origins.push(fixture.record(attempt).origin.clone());

        // The agent removes the attempt that this one has replaced.
        let abandoned = fixture.volumes.keys().find(|id| {
            let volume = fixture.record(**id);
            volume.desired == DesiredVolume::Deleted && volume.report.condition != Condition::Deleted
        });
        if let Some(&abandoned) = abandoned {
            fixture.report_condition(abandoned, Condition::Deleted);
        }
        fixture.report_condition(attempt, Condition::Damaged("bad superblock".to_owned()));
    }

    assert!(
        matches!(
            origins[..],
            [Origin::Snapshot { number: 2, .. }, Origin::Snapshot { number: 1, .. }, Origin::Backup { .. }]
        ),
        "{origins:?}"
    );
}

#[test]
fn restored_volume_that_goes_missing_says_nothing_of_its_backup() {
    let mut fixture = Fixture::new();
    let backup = fixture.record(fixture.current).report.backups[0].id.clone();
    let restored = fixture.start_restore(Source::Backup(backup), None).expect("it can be restored");
    fixture.report_condition(restored, Condition::Damaged(Condition::MISSING.to_owned()));

    let history = fixture.sim.state.history(fixture.current, &fixture.rooms());
    assert!(history.newest_stored().is_some(), "{history:?}");
}

fn config() -> ProptestConfig {
    let cases = std::env::var("HOLDFAST_HISTORIES").map_or(20, |count| count.parse().expect("a number"));
    ProptestConfig { cases, max_shrink_iters: 300, failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn advised_recovery_has_every_commit_that_is_left(actions in prop::collection::vec(action(), 1..40)) {
        let mut fixture = Fixture::new();
        for action in actions.into_iter().chain([Action::LoseHost]) {
            if fixture.apply(action).is_err() {
                break;
            }
        }
    }
}
