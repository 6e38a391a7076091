//! Recovery points of whole environments: before migrations and ready-made images, and daily.

use super::*;
use crate::previews::preview;
use holdfast_domain::{Feature, volumes::EnvPoint};
use holdfast_types::{
    EnvHealth, Timestamp,
    env_fault::{EnvFault, VolumeFault},
    manifest::{Database, Engine, Process, Task, When},
    volume::{self, Origin, PointFailure, WantedPoint},
};

const DAY: DurationMs = DurationMs::from_secs(24 * 3600);

impl Fixture {
    /// Lets the agents take and delete the parts that their plans ask for. Returns whether they did anything.
    pub(super) fn follow_points(&mut self) -> bool {
        let mut has_changed = false;
        for node in self.nodes.clone() {
            if !self.sim.machines[&node].up || self.slow_with_points.contains(&node) {
                continue;
            }
            for (id, planned) in self.plan(node).volumes {
                let before = &self.sim.state.volumes.all[&id].report.snapshots;
                let number = before.last().map_or(1, |last| last.number + 1);
                let mut snapshots = before.clone();
                snapshots.retain(|snapshot| !planned.points.dropped.contains(&snapshot.number));

                if let Some(WantedPoint { at, before_release, .. }) = planned.points.wanted
                    && snapshots.iter().all(|snapshot| snapshot.point != Some(at))
                {
                    let pause = DurationMs::from_ms(1);
                    snapshots.push(Snapshot {
                        number,
                        at,
                        before_release,
                        point: Some(at),
                        size: mib(1),
                        pause,
                    });
                }
                if snapshots != *before {
                    self.report(id, |report| report.snapshots = snapshots);
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    fn id_of(&self, volume: &str) -> VolumeId {
        self.sim.state.volumes.named(self.env(), &name(volume), 0).expect("it exists").0
    }

    fn node_of(&self, volume: &str) -> NodeId {
        self.sim.state.volumes.all[&self.id_of(volume)].node
    }

    /// The release of each point that is kept.
    fn points(&self) -> Vec<Option<u32>> {
        self.sim.state.env_points(self.env()).iter().map(|point| point.before_release).collect()
    }

    /// The points that a volume has parts of.
    fn parts(&self, volume: &str) -> Vec<Timestamp> {
        let snapshots = &self.sim.state.volumes.all[&self.id_of(volume)].report.snapshots;
        snapshots.iter().filter_map(|snapshot| snapshot.point).collect()
    }

    fn wanted_on(&self, node: NodeId) -> Option<WantedPoint> {
        self.plan(node).volumes.into_values().find_map(|planned| planned.points.wanted)
    }

    /// What the verdict says of points.
    fn notices(&self) -> Vec<(VolumeFault, String)> {
        let mut notices = Vec::new();
        for reason in self.sim.verdict(self.env()).reasons {
            if let EnvFault::Volume { state, detail, .. } = reason.fault
                && state.is_about_points()
            {
                assert_eq!(reason.health, EnvHealth::Healthy);
                notices.push((state, detail));
            }
        }
        notices
    }

    fn pass_day(&mut self) {
        self.sim.wait(DAY);
        self.lease();
        for step in plan::daily_points(&self.sim.state, &self.sim.observed, self.sim.now) {
            self.sim.step(step);
        }
        self.seconds(1);
    }
}

/// A database, and `web` with uploads and a cache. They do not fit on one host.
fn shop(tag: &str) -> Manifest {
    let mut app = manifest("shop", tag, &[("web", 1, 600), ("db", 1, 600)], None);
    let database = app.processes.get_mut("db").expect("declared");
    database.image = Some("registry.test/postgres:18".to_owned());
    database.database = Some(Database {
        engine: Engine::Postgres,
        version: 18,
        extensions: Vec::new(),
        settings: Default::default(),
        copy_from: None,
        copy_to_previews: false,
        isolated: false,
        standby: None,
    });

    let of_web = |text: &str| Volume::new(name(text), name("web"), format!("/{text}"), mib(100));
    app.volumes = vec![of_web("uploads"), Volume { disposable: true, ..of_web("cache") }, volume("db", 1024)];
    app
}

fn migrating() -> Manifest {
    let mut app = shop("1");
    app.tasks.insert(name("migrate"), Task { when: Some(When::Deploy), ..Task::new(Process::new(mib(64))) });
    app
}

fn with_shop() -> Fixture {
    let mut fixture = Fixture::new(2);
    for pool in fixture.pools.values_mut() {
        *pool = 8192;
    }
    assert_eq!(fixture.deploy(shop("1")), DeployState::Succeeded, "{}", fixture.explained());
    assert_ne!(fixture.node_of("db"), fixture.node_of("uploads"));
    fixture
}

fn has_migrated(fixture: &Fixture) -> bool {
    fixture.sim.state.restore_points(fixture.env()).contains_key(&2)
}

#[test]
fn migration_waits_for_all_hosts_with_databases_first() {
    let mut fixture = with_shop();
    let [of_database, of_uploads] = ["db", "uploads"].map(|volume| fixture.node_of(volume));
    fixture.slow_with_points = [of_database, of_uploads].into();
    fixture.sim.apply(migrating()).expect("accepted");
    fixture.seconds(5);
    assert_eq!(fixture.wanted_on(of_database).expect("a point").volumes, [fixture.id_of("db")]);
    assert_eq!(fixture.wanted_on(of_uploads), None);

    let generation = fixture.plan(of_uploads).generation;
    fixture.slow_with_points.remove(&of_database);
    fixture.seconds(5);
    assert_eq!(fixture.wanted_on(of_uploads).expect("its turn").volumes, [fixture.id_of("uploads")]);
    assert!(fixture.plan(of_uploads).generation > generation);
    assert!(!has_migrated(&fixture) && fixture.points().is_empty());

    fixture.slow_with_points.clear();
    fixture.seconds(3);
    assert!(has_migrated(&fixture), "{}", fixture.explained());
    let EnvPoint { at, volumes, .. } =
        fixture.sim.state.point_before_release(fixture.env(), 2).expect("kept");
    assert_eq!(*volumes, [fixture.id_of("db"), fixture.id_of("uploads")]);
    assert_eq!(
        [fixture.parts("db"), fixture.parts("uploads"), fixture.parts("cache")],
        [vec![*at], vec![*at], vec![]]
    );
}

#[test]
fn only_a_new_ready_made_image_gets_a_point() {
    let mut fixture = with_shop();
    let mut same_images = shop("1");
    same_images.processes.get_mut("web").expect("declared").command = vec!["serve".to_owned()];
    assert_eq!((fixture.deploy(same_images), fixture.points()), (DeployState::Succeeded, vec![]));

    // The old instance serves until the point is complete.
    let before = fixture.ready();
    fixture.slow_with_points.insert(fixture.node_of("db"));
    let mut recreating = shop("2");
    recreating.deploy.strategy = Strategy::Recreate;
    fixture.sim.apply(recreating).expect("accepted");
    fixture.seconds(10);
    assert_eq!((fixture.ready(), fixture.sim.state.instances.len()), (before, 2));
    fixture.slow_with_points.clear();
    assert_eq!((fixture.finish(), fixture.points()), (DeployState::Succeeded, vec![Some(3)]));

    let ports = Ports::known(&fixture.sim.state, &fixture.sim.observed);
    fixture.sim.ok(Command::Deploy(DeployCommand::Rollback {
        restrictions: Default::default(),
        env: fixture.env(),
        release: None,
        ports,
    }));
    assert_eq!((fixture.finish(), fixture.points()), (DeployState::Succeeded, vec![Some(3)]));
}

#[test]
fn previews_and_clusters_before_finalising_get_none() {
    let mut fixture = Fixture::new(1);
    for tag in ["1", "2"] {
        fixture.sim.ok(preview(&fixture.sim, "pr-1", db(tag, 1)));
        fixture.seconds(20);
    }
    assert_eq!(fixture.writers()[0].0, 2);
    fixture.pass_day();
    assert!(fixture.sim.state.volumes.points.is_empty());

    let mut fixture = with_shop();
    fixture.sim.state.format = Feature::V1_1.format() as _;
    assert_eq!(fixture.deploy(shop("2")), DeployState::Succeeded);
    fixture.pass_day();
    assert!(fixture.sim.state.volumes.points.is_empty());
}

#[test]
fn point_without_room_is_skipped_and_its_parts_go() {
    let mut fixture = with_shop();
    fixture.slow_with_points.insert(fixture.node_of("uploads"));
    fixture.sim.apply(shop("2")).expect("accepted");
    fixture.seconds(2);
    let point = fixture.parts("db")[0];

    let failure = PointFailure { point, error: "not enough space".to_owned() };
    fixture.report(fixture.id_of("uploads"), |report| report.point_failure = Some(failure));
    assert_eq!(fixture.finish(), DeployState::Succeeded);
    assert_eq!((fixture.points(), fixture.parts("db")), (vec![], vec![]));
    let [(VolumeFault::PointSkipped, detail)] = &fixture.notices()[..] else { panic!("one notice") };
    assert!(detail.contains("before release 2") && detail.contains("not enough space"), "{detail}");

    fixture.slow_with_points.clear();
    fixture.pass_day();
    assert_eq!((fixture.points(), fixture.notices()), (vec![None], vec![]));
}

#[test]
fn deploy_outlasts_a_host_that_never_takes_its_part() {
    let mut fixture = with_shop();
    fixture.slow_with_points.insert(fixture.node_of("uploads"));
    fixture.sim.apply(shop("2")).expect("accepted");
    // The wait is longer than the deadline of the deploy.
    fixture.seconds(100);
    assert_eq!(fixture.finish(), DeployState::Succeeded, "{}", fixture.explained());
    assert_eq!(fixture.notices()[0].0, VolumeFault::PointSkipped);
}

#[test]
fn silent_host_does_not_hold_up_a_deploy() {
    let mut fixture = with_shop();
    let node = fixture.node_of("db");
    fixture.sim.machines.get_mut(&node).expect("a host").up = false;
    fixture.sim.apply(shop("2")).expect("accepted");
    fixture.seconds(45);
    assert!(fixture.writers().iter().any(|(release, _)| *release == 2), "{}", fixture.explained());
    assert_eq!(fixture.points(), []);
}

#[test]
fn daily_points_are_kept_for_two_weeks() {
    let mut fixture = with_shop();
    assert_eq!(plan::daily_points(&fixture.sim.state, &fixture.sim.observed, fixture.sim.now), []);
    assert_eq!(fixture.deploy(shop("2")), DeployState::Succeeded);

    for _ in 0..13 {
        fixture.pass_day();
    }
    assert_eq!((fixture.points()[0], fixture.points().len()), (Some(2), 14));
    for _ in 0..3 {
        fixture.pass_day();
    }
    assert_eq!(fixture.points(), [None; 14]);
    assert_eq!((fixture.parts("db").len(), fixture.parts("uploads")), (14, fixture.parts("db")));
    assert_eq!(plan::daily_points(&fixture.sim.state, &fixture.sim.observed, fixture.sim.now), []);
    assert_eq!(fixture.notices(), []);
}

#[test]
fn point_that_loses_a_part_goes_whole() {
    let mut fixture = with_shop();
    for _ in 0..3 {
        fixture.pass_day();
    }
    let parts = fixture.parts("db");
    let uploads = fixture.id_of("uploads");

    // A user deletes a part.
    let task = volume::Task::DeleteSnapshot(2);
    fixture.sim.ok(Command::Volume(VolumeCommand::Request { volume: uploads, task }));
    fixture.report(uploads, |report| report.snapshots.retain(|snapshot| snapshot.number != 2));
    fixture.seconds(1);
    assert_eq!((fixture.parts("db"), fixture.notices()), (vec![parts[0], parts[2]], vec![]));

    // A host makes room.
    fixture.report(uploads, |report| report.snapshots.retain(|snapshot| snapshot.number != 1));
    fixture.seconds(1);
    assert_eq!(fixture.parts("db"), [parts[2]]);
    assert_eq!(fixture.notices()[0].0, VolumeFault::PointsRemoved);
}

#[test]
fn point_before_a_release_outlives_a_restore() {
    let mut fixture = with_shop();
    assert_eq!(fixture.deploy(shop("2")), DeployState::Succeeded);
    let original = fixture.id_of("db");

    for _ in 0..2 {
        let rooms = Rooms::of(&fixture.sim.observed);
        let from = Source::BeforeRelease(2);
        let restore = Restore {
            env: fixture.env(),
            name: name("db"),
            replica: 0,
            of: None,
            from,
            to: None,
            size: None,
        };
        let planned = restore.plan(&fixture.sim.state, &rooms).expect("possible");
        assert_eq!(planned.new.origin, Origin::Snapshot { volume: original, number: 1 });

        let confirmed = fixture.sim.confirmed(&[]);
        fixture.sim.ok(Command::Volume(VolumeCommand::Restore {
            restore,
            rooms,
            shown: planned.content,
            confirmed,
        }));
        fixture.seconds(20);
        assert_ne!(fixture.id_of("db"), original);
        assert_eq!(fixture.points(), [Some(2)]);
    }
}
