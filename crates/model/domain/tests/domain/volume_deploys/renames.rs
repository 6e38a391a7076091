//! `renamed_from`, and applies that would leave data behind.

use super::*;
use crate::previews::preview;
use holdfast_domain::{
    Rejection,
    volumes::{LeftBehind, VolumeCommand},
};
use holdfast_types::manifest::{Database, Engine, VolumeMount};

/// The volume `data` under the name `files`, at the same path.
fn files() -> Volume {
    Volume { name: name("files"), renamed_from: Some(name("data")), ..volume("data", 100) }
}

fn with_volumes(tag: &str, replicas: u32, mut volumes: Vec<Volume>) -> Manifest {
    for volume in &mut volumes {
        volume.per_replica = replicas > 1 && !volume.is_shared();
    }
    Manifest { volumes, ..manifest("shop", tag, &[("db", replicas, 128)], None) }
}

/// An app with nothing but this database.
fn database(tag: &str, called: &str, renamed_from: Option<&str>) -> Manifest {
    let mut app = manifest("shop", tag, &[(called, 1, 256)], None);
    app.processes.get_mut(&name(called)).expect("declared").database = Some(Database {
        engine: Engine::Postgres,
        version: 18,
        extensions: Vec::new(),
        settings: BTreeMap::new(),
        copy_from: None,
        copy_to_previews: false,
        isolated: false,
        standby: None,
    });

    let own = Volume::new(name(called), name(called), "/var/lib/postgresql".into(), mib(1024));
    app.volumes = vec![Volume { renamed_from: renamed_from.map(name), ..own }];
    app
}

/// The databases of an app as a preview copies them from an environment, or as that environment allows it.
fn with_copies(mut app: Manifest, copy_from: Option<&str>) -> Manifest {
    for database in app.processes.values_mut().filter_map(|process| process.database.as_mut()) {
        database.copy_to_previews = copy_from.is_none();
        database.copy_from = copy_from.map(name);
    }
    app
}

fn shared(volume: Volume) -> Vec<Volume> {
    let mount = VolumeMount { process: name("db"), path: "/data".into(), read_only: false, subdir: None };
    vec![Volume { process: None, path: None, mounts: vec![mount], ..volume }]
}

fn left(empty: &str, used: &str) -> LeftBehind {
    LeftBehind { empty: name(empty), with_data: name(used), can_rename: true }
}

impl Fixture {
    /// A host with room for one database, and not for two.
    fn with_database() -> Self {
        let mut fixture = Self::new(1);
        fixture.pools.insert(fixture.nodes[0], 1500);
        assert_eq!(fixture.deploy(database("1", "db", None)), DeployState::Succeeded);
        fixture
    }

    /// The labels of all volumes, without their environment.
    fn labels(&self) -> Vec<&str> {
        let volumes = self.sim.state.volumes.all.values();
        let mut labels: Vec<&str> = volumes.map(|it| it.label.trim_start_matches("shop/prod/")).collect();
        labels.sort_unstable();
        labels
    }

    fn mounted(&self) -> Vec<Vec<VolumeId>> {
        self.writers().into_iter().map(|(_, volumes)| volumes).collect()
    }

    fn go_back_to(&mut self, number: usize) {
        let env = self.env();
        let release = Some(self.sim.state.envs[&env].releases[number - 1]);
        self.sim.ok(Command::Deploy(DeployCommand::Rollback {
            restrictions: Default::default(),
            env,
            release,
            ports: Ports::default(),
        }));
        assert_eq!(self.finish(), DeployState::Succeeded, "{}", self.explained());
    }

    fn left_behind(&self, volumes: Vec<Volume>) -> Vec<LeftBehind> {
        self.sim.state.left_behind(self.env(), &with_volumes("9", 1, volumes))
    }
}

#[test]
fn every_replica_keeps_its_volume_through_a_rename_and_back() {
    let mut fixture = Fixture::with(2, with_volumes("1", 2, vec![volume("data", 100)]));
    let mounted = fixture.mounted();

    // The old instances keep their mounts while they run.
    fixture.sim.apply(with_volumes("2", 2, vec![files()])).expect("accepted");
    for (id, (node, spec)) in &fixture.running {
        assert_eq!(fixture.plan(*node).instances[id].spec.volumes, spec.volumes);
    }
    assert_eq!(fixture.finish(), DeployState::Succeeded);
    assert_eq!((fixture.labels(), fixture.least_ready), (vec!["files", "files.1"], 1));

    // The key may stay in the file, and may go.
    for (tag, renamed_from) in [("3", Some(name("data"))), ("4", None)] {
        let next = with_volumes(tag, 2, vec![Volume { renamed_from, ..files() }]);
        assert_eq!(fixture.deploy(next), DeployState::Succeeded);
        assert_eq!(fixture.mounted(), mounted);
    }

    for (release, labels) in [(1, ["data", "data.1"]), (4, ["files", "files.1"])] {
        fixture.go_back_to(release);
        assert_eq!((fixture.labels(), fixture.mounted()), (labels.to_vec(), mounted.clone()));
    }
    fixture.sim.assert_replays();
}

#[test]
fn database_gets_its_name_back_when_the_rename_fails() {
    let mut fixture = Fixture::with_database();
    let mounted = fixture.mounted();
    assert_eq!(fixture.refusal(&database("2", "main", Some("db"))), "", "a rename needs no room");

    for tag in ["broken", "missing"] {
        assert_eq!(fixture.deploy(database(tag, "main", Some("db"))), DeployState::Failed);
        assert_eq!((fixture.labels(), fixture.writers()), (vec!["db"], vec![(1, mounted[0].clone())]));
    }

    assert_eq!(fixture.deploy(database("2", "main", Some("db"))), DeployState::Succeeded);
    assert_eq!((fixture.labels(), fixture.mounted()), (vec!["main"], mounted.clone()));
    fixture.go_back_to(1);
    assert_eq!((fixture.labels(), fixture.mounted()), (vec!["db"], mounted));
}

#[test]
fn old_file_takes_over_from_a_rename_that_is_under_way() {
    let mut fixture = Fixture::with_database();
    let mounted = fixture.mounted();
    fixture.sim.apply(database("missing", "main", Some("db"))).expect("accepted");
    fixture.seconds(3);

    let old = database("3", "db", None);
    assert_eq!(fixture.sim.state.left_behind(fixture.env(), &old), []);
    assert_eq!(fixture.deploy(old), DeployState::Succeeded);
    assert_eq!((fixture.labels(), fixture.mounted()), (vec!["db"], mounted));
}

#[test]
fn deploy_that_waits_for_a_secret_renames_nothing_yet() {
    let mut fixture = Fixture::with_database();
    let mut waiting = database("2", "main", Some("db"));
    waiting.secrets.required.insert("KEY".parse().expect("a name"));

    fixture.sim.apply(waiting).expect("accepted");
    fixture.seconds(5);
    assert_eq!((fixture.labels(), fixture.ready().len()), (vec!["db"], 1));
}

#[test]
fn rollback_finds_its_data_although_the_old_name_is_used_again() {
    let mut fixture = Fixture::with(1, with_volumes("1", 1, vec![volume("data", 100)]));
    let mounted = fixture.mounted();
    fixture.deploy(with_volumes("2", 1, vec![files()]));

    let other = Volume { path: Some("/other".into()), ..volume("data", 100) };
    let both = with_volumes("3", 1, vec![Volume { renamed_from: None, ..files() }, other]);
    assert_eq!(fixture.deploy(both), DeployState::Succeeded);
    let mounted_by_both = fixture.mounted();

    fixture.go_back_to(1);
    assert_eq!(fixture.mounted(), mounted);
    fixture.go_back_to(3);
    assert_eq!(fixture.mounted(), mounted_by_both);
}

#[test]
fn rollback_replaces_an_instance_whose_volume_name_means_other_data() {
    let mut fixture = Fixture::with(1, with_volumes("1", 1, vec![volume("data", 100)]));
    let mounted = fixture.mounted();
    fixture.deploy(with_volumes("2", 1, vec![files()]));

    // Another size makes another release, whose process is the same as that of the first.
    assert_eq!(fixture.deploy(with_volumes("1", 1, vec![volume("data", 110)])), DeployState::Succeeded);
    assert_ne!(fixture.mounted(), mounted, "it has started empty");

    fixture.go_back_to(1);
    assert_eq!(fixture.mounted(), mounted);
}

#[test]
fn rollback_starts_no_app_empty_beside_its_data() {
    let mut fixture = Fixture::with(1, with_volumes("1", 1, vec![volume("data", 100)]));
    let (volume_of_first, _) = fixture.data(0);
    fixture.deploy(with_volumes("2", 1, vec![volume("files", 100)]));
    let shown = holdfast_domain::Content::of_volume(&fixture.sim.state, volume_of_first);
    let confirmed = fixture.sim.confirmed(&[]);
    let delete = VolumeCommand::Delete { volume: volume_of_first, force: true, shown, confirmed };
    fixture.sim.ok(Command::Volume(delete));

    let rollback = DeployCommand::Rollback {
        restrictions: Default::default(),
        env: fixture.env(),
        release: None,
        ports: Ports::default(),
    };
    let refusal = fixture.sim.submit(Command::Deploy(rollback)).expect_err("refused");
    assert!(refusal.to_string().contains("volume data of release 1 no longer exists"), "{refusal}");
}

#[test]
fn shared_volume_is_renamed_without_a_gap() {
    let mut fixture = Fixture::with(1, with_volumes("1", 2, shared(volume("data", 100))));
    let mounted = fixture.mounted();

    assert_eq!(fixture.deploy(with_volumes("2", 2, shared(files()))), DeployState::Succeeded);
    assert_eq!((fixture.labels(), fixture.mounted(), fixture.least_ready), (vec!["files"], mounted, 2));
}

#[test]
fn backups_from_before_a_restore_follow_the_rename() {
    let mut fixture = Fixture::with(2, with_volumes("1", 1, vec![volume("data", 100)]));
    fixture.back_up();
    fixture.restore(fixture.other_than(fixture.data(0).1));
    fixture.seconds(30);
    let (restored, _) = fixture.data(0);

    assert_eq!(fixture.deploy(with_volumes("2", 1, vec![files()])), DeployState::Succeeded);
    assert_eq!((fixture.labels(), fixture.mounted()), (vec!["files", "files"], vec![vec![restored]]));
    assert_eq!(fixture.sim.state.backup_history(restored).len(), 1);
}

#[test]
fn rename_is_harmless_in_a_new_environment_but_needs_the_gate() {
    let fixture = Fixture::with(1, with_volumes("1", 1, vec![files()]));
    assert_eq!(fixture.labels(), ["files"]);

    let mut upgraded = Fixture::with(1, with_volumes("1", 1, vec![volume("data", 100)]));
    upgraded.sim.state.format = 1;
    let refusal = upgraded.sim.apply(with_volumes("2", 1, vec![files()]));
    assert!(matches!(refusal, Err(Rejection::NotUpgraded(_))), "{refusal:?}");
    assert_eq!(upgraded.left_behind(vec![volume("files", 100)]), [left("files", "data")]);
}

#[test]
fn preview_is_copied_whether_or_not_its_source_is_renamed_yet() {
    let mut fixture = Fixture::new(1);
    fixture.pools.insert(fixture.nodes[0], 5000);
    let old = database("1", "db", None);
    let new = database("2", "main", Some("db"));

    for (env, in_prod, in_preview) in [("pr-1", &old, &new), ("pr-2", &new, &old)] {
        assert_eq!(fixture.deploy(with_copies(in_prod.clone(), None)), DeployState::Succeeded);
        fixture.sim.ok(preview(&fixture.sim, env, with_copies(in_preview.clone(), Some("prod"))));

        let state = &fixture.sim.state;
        let (source, _) = state.volumes.of_env(fixture.env()).next().expect("a volume");
        let (_, copy) = state.volumes.of_env(fixture.sim.env("shop", env)).next().expect("a copy");
        assert_eq!(copy.origin, holdfast_types::volume::Origin::Copy { volume: source });
    }
}

#[test]
fn rename_onto_a_volume_that_exists_is_refused() {
    let mut fixture = Fixture::with(1, with_volumes("1", 1, vec![volume("data", 100)]));
    fixture.deploy(with_volumes("2", 1, vec![volume("files", 100)]));

    let refusal = fixture.sim.apply(with_volumes("3", 1, vec![files()])).expect_err("refused");
    assert!(refusal.to_string().contains("a volume files exists too"), "{refusal}");
}

#[test]
fn data_is_left_behind_in_one_apply_or_in_two() {
    let mut fixture = Fixture::with(1, with_volumes("1", 1, vec![volume("data", 100)]));
    assert_eq!(fixture.left_behind(vec![volume("files", 100)]), [left("files", "data")]);
    for harmless in [vec![], vec![files()], vec![volume("data", 100), volume("files", 100)]] {
        assert_eq!(fixture.left_behind(harmless), []);
    }

    // The old volume stays declared, but an empty one takes its path.
    let moved = Volume { path: Some("/old".into()), ..volume("data", 100) };
    let found = fixture.left_behind(vec![moved, Volume { renamed_from: None, ..files() }]);
    assert_eq!(found, [LeftBehind { can_rename: false, ..left("files", "data") }]);

    fixture.deploy(with_volumes("2", 1, Vec::new()));
    assert_eq!(fixture.left_behind(vec![volume("files", 100)]), [left("files", "data")]);
    assert_eq!(fixture.left_behind(vec![files()]), []);

    // Once the app has started anew, the old volume stops no further one.
    fixture.deploy(with_volumes("3", 1, vec![volume("files", 100)]));
    assert_eq!(fixture.left_behind(vec![volume("files", 100), volume("more", 100)]), []);
}

#[test]
fn disposable_data_may_be_left_behind() {
    let cache = Volume { disposable: true, ..volume("data", 100) };
    let fixture = Fixture::with(1, with_volumes("1", 1, vec![cache]));
    assert_eq!(fixture.left_behind(vec![volume("files", 100)]), []);
}

#[test]
fn plain_volume_takes_neither_the_place_nor_the_files_of_a_database() {
    let mut fixture = Fixture::with_database();
    let found = fixture.left_behind(vec![volume("pgdata", 100)]);
    assert_eq!(found, [LeftBehind { can_rename: false, ..left("pgdata", "db") }]);

    let taking = Volume { renamed_from: Some(name("db")), ..volume("pgdata", 100) };
    let refusal = fixture.sim.apply(with_volumes("2", 1, vec![taking])).expect_err("refused");
    assert!(refusal.to_string().contains("no other process can mount"), "{refusal}");
}
