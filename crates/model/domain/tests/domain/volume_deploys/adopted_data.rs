//! Data that instances have written outside of volumes, and the volumes that adopt it.

use super::*;
use crate::sim_cluster::{apply_command, image};
use holdfast_domain::{
    Feature, Rejection,
    adopted_data::{DataCommand, DataRefusal},
};
use holdfast_types::{
    image::{Pins, ResolvedImage},
    layer::{DataKind, DataPath},
    manifest::{Process, Task, When},
};

fn web(tag: &str, replicas: u32) -> Manifest {
    manifest("shop", tag, &[("web", replicas, 64)], Some("shop.example"))
}

fn database() -> DataPath {
    DataPath { files: ["db.sqlite".to_owned()].into(), ..DataPath::whole("/app", DataKind::Database) }
}

fn uploads() -> DataPath {
    DataPath::whole("/app/files", DataKind::Uploads)
}

impl Fixture {
    /// Release 1 serves, and each of its instances has reported this data.
    fn with_data(hosts: usize, replicas: u32, data: &[DataPath]) -> Self {
        let mut fixture = Self::with(hosts, web("1", replicas));
        fixture.pools.values_mut().for_each(|pool| *pool = 10_000);
        for (_, id) in fixture.ready() {
            fixture.sim.report(id, Change::Wrote(data.to_vec()));
        }
        fixture.seconds(1);
        fixture
    }

    fn apply_adopting(&mut self, apply: Command, disposable: &[&str]) -> Result<(), Rejection> {
        let rooms = Rooms::of(&self.sim.observed);
        let disposable = disposable.iter().map(ToString::to_string).collect();
        self.sim
            .submit(Command::Data(DataCommand::Apply { apply: Box::new(apply), disposable, rooms }))
            .map(drop)
    }

    fn ship(&mut self, manifest: Manifest, disposable: &[&str]) -> Result<DeployState, Rejection> {
        self.apply_adopting(apply_command(self.sim.org, manifest, Ports::default()), disposable)?;
        Ok(self.finish())
    }

    /// For each process that exists: its release, and the data that its volumes hold.
    fn adopted(&self) -> Vec<(u32, Vec<String>)> {
        let mut all = Vec::new();
        for (_, spec) in self.running.values() {
            let data = spec.volumes.iter().filter_map(|mount| mount.adopted.as_ref());
            all.push((spec.release.unwrap_or(0), data.flat_map(|data| data.paths()).collect()));
        }
        all
    }

    fn reasons(&self) -> String {
        self.sim.verdict(self.env()).reasons.iter().map(|line| line.fault.why() + "\n").collect()
    }

    #[track_caller]
    fn assert_reason(&self, part: &str) {
        assert!(self.reasons().contains(part), "{}", self.reasons());
    }

    fn roll_back(&mut self) -> DeployState {
        self.sim.ok(Command::Deploy(DeployCommand::Rollback {
            restrictions: Default::default(),
            env: self.env(),
            release: None,
            ports: Ports::default(),
        }));
        self.finish()
    }
}

fn holding(release: u32, paths: &[&str]) -> (u32, Vec<String>) {
    (release, paths.iter().map(ToString::to_string).collect())
}

#[test]
fn deploy_adopts_data_and_rollbacks_and_failures_keep_it() {
    let mut fixture = Fixture::with_data(2, 1, &[database(), uploads()]);
    fixture.assert_reason("no volume holds /app/db.sqlite, /app/files");
    let old = fixture.ready()[0].1;
    let node = fixture.sim.state.instances[&old].node;

    fixture
        .apply_adopting(apply_command(fixture.sim.org, web("2", 1), Ports::default()), &[])
        .expect("accepted");
    let sources: Vec<_> = fixture.plan(node).volumes.into_values().map(|volume| volume.filled_from).collect();
    assert_eq!(sources, [[old], [old]]);
    assert_eq!(fixture.finish(), DeployState::Succeeded, "{}", fixture.explained());
    let both = ["/app/db.sqlite", "/app/files"];
    assert_eq!(fixture.adopted(), [holding(2, &both)]);
    assert!(fixture.plan(node).volumes.values().all(|volume| volume.filled_from.is_empty()));

    assert_eq!(fixture.roll_back(), DeployState::Succeeded);
    assert_eq!(fixture.adopted(), [holding(1, &both)]);
    assert_ne!(fixture.ship(web("broken", 1), &[]), Ok(DeployState::Succeeded));
    assert_eq!(fixture.adopted(), [holding(1, &both)]);
    fixture.sim.assert_replays();
}

#[test]
fn whatever_replaces_an_instance_adopts_its_data() {
    let replacements: [fn(&mut Fixture); 4] =
        [
            |fixture| {
                drop(fixture.sim.ok(Command::Deploy(DeployCommand::Restart {
                    env: fixture.env(),
                    ports: Ports::default(),
                })))
            },
            |fixture| drop(fixture.sim.apply(web("2", 1))),
            |fixture| {
                let node = fixture.sim.state.instances[&fixture.ready()[0].1].node;
                fixture.sim.ok(Command::Node(NodeCommand::Drain { node }));
            },
            |fixture| {
                fixture.sim.ok(scale(fixture.env(), "web", 0));
                fixture.seconds(40);
                fixture.sim.ok(scale(fixture.env(), "web", 1));
            },
        ];
    for (index, replace) in replacements.into_iter().enumerate() {
        let mut fixture = Fixture::with_data(2, 1, &[database()]);
        replace(&mut fixture);
        fixture.finish();
        let held: Vec<_> = fixture.adopted().into_iter().map(|(_, paths)| paths).collect();
        assert_eq!(held, [["/app/db.sqlite"]], "replacement {index}: {}", fixture.explained());
    }
}

#[test]
fn adopted_uploads_are_shared_and_a_database_is_not_split() {
    let mut fixture = Fixture::with_data(2, 1, &[uploads()]);
    fixture.sim.ok(scale(fixture.env(), "web", 2));
    fixture.finish();
    assert_eq!(fixture.adopted(), [holding(1, &["/app/files"]), holding(1, &["/app/files"])]);
    assert_eq!(fixture.ship(web("2", 1), &[]), Ok(DeployState::Succeeded));
    assert!(fixture.least_ready > 0, "the deploy was not rolling");

    let mut fixture = Fixture::with_data(1, 1, &[database()]);
    assert_rejected!(
        fixture.sim.submit(scale(fixture.env(), "web", 2)),
        Rejection::Data(DataRefusal::WouldSplit { .. })
    );
}

#[test]
fn data_that_cannot_be_adopted_stops_a_deploy_and_no_rollback() {
    let mut fixture = Fixture::with_data(1, 2, &[]);
    assert_eq!(fixture.ship(web("2", 2), &[]), Ok(DeployState::Succeeded));
    for (_, id) in fixture.ready() {
        fixture.sim.report(id, Change::Wrote(vec![database()]));
    }
    assert_rejected!(fixture.ship(web("3", 2), &[]), Rejection::Data(DataRefusal::CannotAdopt { .. }));

    assert_eq!(fixture.roll_back(), DeployState::Succeeded);
    fixture.assert_reason("holdfast layers copy-out");
    assert_eq!(fixture.ship(web("3", 2), &["/app/db.sqlite"]), Ok(DeployState::Succeeded));
    assert_eq!(fixture.reasons(), "");
}

#[test]
fn undone_adoption_is_not_repeated() {
    let mut fixture = Fixture::with_data(1, 1, &[uploads()]);
    let env = fixture.env();
    let rooms = Rooms::of(&fixture.sim.observed);
    fixture.sim.ok(Command::Data(DataCommand::Adopt { env, process: None, rooms, ports: Ports::default() }));
    assert_eq!(fixture.finish(), DeployState::Succeeded);
    assert_eq!(fixture.adopted(), [holding(1, &["/app/files"])]);

    fixture.sim.ok(Command::Data(DataCommand::Undo {
        env,
        volume: name("web-files"),
        ports: Ports::default(),
    }));
    assert_eq!(fixture.finish(), DeployState::Succeeded);
    fixture.sim.report(fixture.ready()[0].1, Change::Wrote(vec![uploads()]));
    assert_eq!(fixture.ship(web("2", 1), &[]), Ok(DeployState::Succeeded));
    assert_eq!(fixture.adopted(), [holding(2, &[])]);
    assert!(fixture.sim.state.volumes.named(env, &name("web-files"), 0).is_some(), "it keeps its data");

    fixture.sim.ok(Command::Data(DataCommand::Redo {
        env,
        volume: name("web-files"),
        ports: Ports::default(),
    }));
    assert_eq!(fixture.finish(), DeployState::Succeeded);
    assert_eq!(fixture.adopted(), [holding(2, &["/app/files"])]);
    assert!(fixture.sim.state.envs[&env].data.disposable.is_empty());
}

#[test]
fn migration_gets_the_adopted_database_after_its_instance_has_stopped() {
    let mut fixture = Fixture::with_data(1, 1, &[database()]);
    let mut app = web("2", 1);
    app.tasks.insert(name("migrate"), Task { when: Some(When::Deploy), ..Task::new(Process::new(mib(64))) });
    fixture.apply_adopting(apply_command(fixture.sim.org, app, Ports::default()), &[]).expect("accepted");
    fixture.seconds(40);

    assert!(fixture.running.values().all(|(_, spec)| spec.run.is_some()), "{}", fixture.explained());
    assert_eq!(fixture.adopted(), [holding(2, &["/app/db.sqlite"])]);
}

#[test]
fn lost_host_holds_up_a_database_and_no_uploads() {
    for (data, ready_count) in [(database(), 0), (uploads(), 1)] {
        let mut fixture = Fixture::with_data(3, 1, &[data]);
        assert_eq!(fixture.ship(web("2", 1), &[]), Ok(DeployState::Succeeded));
        let node = fixture.sim.state.instances[&fixture.ready()[0].1].node;
        fixture.sim.machine(node).up = false;
        fixture.running.clear();
        fixture.seconds(200);

        assert_eq!(fixture.running.len(), ready_count, "{}", fixture.explained());
        if ready_count > 0 {
            fixture.assert_reason("the files in /app/files stayed in volume web-files");
            fixture.sim.machine(node).up = true;
            fixture.seconds(80);
            assert_eq!(fixture.adopted(), [holding(2, &["/app/files"])], "{}", fixture.explained());
        }
    }
}

#[test]
fn volume_of_an_image_gets_a_volume_for_one_instance() {
    for (replicas, format, expected) in
        [(1, Feature::V1_2, &["/var/lib/db"][..]), (2, Feature::V1_2, &[]), (1, Feature::V1_1, &[])]
    {
        let mut fixture = Fixture::new(1);
        fixture.sim.state.format = format.format();
        fixture.pools.values_mut().for_each(|pool| *pool = 10_000);
        fixture.seconds(1);

        let manifest = web("1", replicas);
        let images = Pins::new(&manifest, |_, reference| {
            let mut resolved = ResolvedImage::from(image(reference));
            resolved.defaults.volumes = ["/tmp".to_owned(), "/var/lib/db".to_owned()].into();
            Arc::new(resolved)
        });
        let org = fixture.sim.org;
        let manifest = Box::new(manifest);
        let apply =
            DeployCommand::Apply { org, env: name("prod"), manifest, images, ports: Ports::default() };
        fixture.apply_adopting(Command::Deploy(apply), &[]).expect("accepted");
        assert_eq!(fixture.finish(), DeployState::Succeeded, "{}", fixture.explained());
        assert_eq!(fixture.adopted()[0], holding(1, expected));
    }
}

#[test]
fn adopted_data_follows_a_renamed_process_and_its_rollback() {
    let named = |names: &[&str]| {
        let processes: Vec<_> = names.iter().map(|name| (*name, 1, 64)).collect();
        manifest("shop", "2", &processes, None)
    };
    let mut fixture = Fixture::with_data(1, 1, &[database(), uploads()]);
    let refusal = fixture.ship(named(&["site"]), &[]).expect_err("the data has no volume yet");
    assert!(refusal.to_string().contains("holdfast volumes adopt"), "{refusal}");

    assert_eq!(fixture.ship(web("2", 1), &[]), Ok(DeployState::Succeeded));
    let refusal = fixture.ship(named(&["site", "worker"]), &[]).expect_err("either could be it");
    assert!(refusal.to_string().contains("a deploy of its own"), "{refusal}");

    let both = ["/app/db.sqlite", "/app/files"];
    assert_eq!(fixture.ship(named(&["site"]), &[]), Ok(DeployState::Succeeded), "{}", fixture.explained());
    assert_eq!(fixture.adopted(), [holding(3, &both)]);
    assert_eq!(fixture.roll_back(), DeployState::Succeeded);
    assert_eq!(fixture.adopted(), [holding(2, &both)]);
    fixture.sim.assert_replays();
}
