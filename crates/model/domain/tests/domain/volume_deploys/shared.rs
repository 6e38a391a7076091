//! Shared volumes: placement, rolling deploys, changes of kind, restores and lost nodes.

use super::*;
use holdfast_domain::{runs::RunCommand, volumes::deletion};
use holdfast_golden::assert_wording;
use holdfast_types::{
    manifest::{Process, Task, VolumeMount, When},
    run::{Outcome, RunEnd, RunVolumes},
};

fn shared(text: &str, users: &[&str]) -> Volume {
    let mount = |user: &&str| VolumeMount {
        process: name(user),
        path: format!("/{text}"),
        read_only: false,
        subdir: None,
    };
    Volume { process: None, path: None, mounts: users.iter().map(mount).collect(), ..volume(text, 100) }
}

/// Two of `web`, a `worker` and a `db`, with these volumes.
fn app(tag: &str, volumes: Vec<Volume>) -> Manifest {
    let processes = [("web", 2, 128), ("worker", 1, 128), ("db", 1, 128)];
    Manifest { volumes, ..manifest("shop", tag, &processes, Some("shop.example")) }
}

pub(super) fn uploads(tag: &str) -> Manifest {
    app(tag, vec![shared("data", &["web", "worker"])])
}

impl Fixture {
    /// The processes that run with the current volume `data`.
    pub(super) fn sharers(&self) -> Vec<&str> {
        let (data, node) = self.data(0);
        let has_it =
            self.running.values().filter(|(_, spec)| spec.volumes.iter().any(|it| it.volume == data));
        let mut names: Vec<&str> =
            has_it.inspect(|(on, _)| assert_eq!(*on, node)).map(|(_, spec)| spec.process.as_str()).collect();
        names.sort_unstable();
        names
    }

    #[track_caller]
    fn deploys(&mut self, manifest: Manifest) {
        assert_eq!(self.refusal(&manifest), "");
        assert_eq!((self.deploy(manifest), self.explained()), (DeployState::Succeeded, String::new()));
    }
}

#[test]
fn sharers_run_on_one_node_and_roll_without_a_gap() {
    let mut fixture = Fixture::with(3, uploads("1"));
    assert_eq!(fixture.sharers(), ["web", "web", "worker"]);
    let plan = &fixture.plan(fixture.data(0).1).volumes[&fixture.data(0).0];
    assert_eq!((plan.writer, plan.sharers.len()), (None, 3));
    fixture.deploys(uploads("2"));
    assert_eq!((fixture.least_ready, fixture.sim.state.volumes.all.len()), (4, 1));
    fixture.sim.ok(scale(fixture.env(), "web", 9));
    fixture.seconds(10);
    assert_wording!("bound to the shared volume", fixture.explained());
    for process in ["web", "worker"] {
        fixture.sim.ok(scale(fixture.env(), process, 0));
    }
    fixture.seconds(30);
    assert!(fixture.sharers().is_empty());
    assert_refused!(deletion(&fixture.sim.state, fixture.data(0).0, true), "deletion while attached");
}

#[test]
fn volumes_pull_their_users_to_a_node_with_memory_for_all() {
    let mut fixture = Fixture::new(2);
    let mut other = manifest("blog", "1", &[("web", 1, 900)], None);
    fixture.sim.apply(other.clone()).expect("accepted");
    let tied =
        || vec![shared("data", &["web", "worker"]), shared("spool", &["worker", "db"]), volume("wal", 100)];
    fixture.seconds(5);
    fixture.deploys(app("1", tied()));
    let node = fixture.data(0).1;
    assert_eq!(
        (fixture.sim.state.volumes.on_node(node).count(), fixture.sim.state.instances_on(node).count()),
        (3, 4)
    );

    other.app = name("mail");
    other.volumes = vec![shared("data", &["web"])];
    fixture.sim.apply(other).expect("accepted");
    fixture.seconds(5);
    let lines = fixture.sim.explain(fixture.sim.env("mail", "prod"));
    let volume = lines.iter().find(|it| it.fault.subject() == "volume data").expect("it waits");
    let why = volume.fault.why();
    assert_wording!("no room for all that share", why);
    assert!(!why.contains("512Mi") && why.contains("900Mi"), "{why}");
}

#[test]
fn volume_becomes_shared_and_exclusive_again_with_its_data() {
    for strategy in [Strategy::Rolling, Strategy::Recreate] {
        let release = |tag, volume| {
            let mut app = app(tag, vec![volume]);
            app.deploy.strategy = strategy;
            app
        };
        let own = || Volume { process: Some(name("web")), per_replica: true, ..volume("data", 100) };
        let all = || shared("data", &["web", "worker"]);
        let mut fixture = Fixture::with(2, release("1", own()));
        let data = fixture.data(0);
        for (tag, volume, state, users) in [
            ("broken", all(), DeployState::Failed, &["web"][..]),
            ("1", all(), DeployState::Succeeded, &["web", "web", "worker"]),
            ("broken", own(), DeployState::Failed, &["web", "web", "worker"]),
            ("2", own(), DeployState::Succeeded, &["web"]),
        ] {
            let outcome = fixture.deploy(release(tag, volume));
            assert_eq!(
                (outcome, fixture.sharers()),
                (state, users.to_vec()),
                "{strategy:?}: {}",
                fixture.explained()
            );
            assert_eq!((fixture.data(0), fixture.ready().len()), (data, 4), "{}", fixture.explained());
        }
    }
}

#[test]
fn writer_is_not_stopped_for_sharers_that_cannot_be_prepared() {
    let mut fixture = Fixture::with(1, app("1", vec![volume("data", 100)]));
    let before = fixture.ready();
    assert_eq!(fixture.deploy(app("missing", vec![shared("data", &["db", "worker"])])), DeployState::Failed);
    assert_eq!(fixture.ready(), before);
}

#[test]
fn sharers_stay_through_drain_and_loss_and_follow_a_restore() {
    let mut fixture = Fixture::with(3, uploads("1"));
    fixture.back_up();
    let node = fixture.data(0).1;
    fixture.sim.ok(Command::Node(NodeCommand::Drain { node }));
    fixture.seconds(20);
    let drain =
        plan::drain(&fixture.sim.state, node, &fixture.sim.observed, fixture.sim.now).expect("draining");
    assert_wording!("drain of a shared volume", drain.stuck[0]);
    assert_eq!(fixture.deploy(uploads("2")), DeployState::Succeeded, "{}", fixture.explained());

    fixture.sim.machine(node).up = false;
    fixture.running.retain(|_, (on, _)| *on != node);
    fixture.seconds(60);
    assert!(fixture.sharers().is_empty());
    assert_wording!("shared volume on an offline node", fixture.explained());
    fixture.restore(fixture.other_than(node));
    fixture.seconds(10);
    assert_eq!(fixture.sharers(), ["web", "web", "worker"]);
}

#[test]
fn restored_volume_is_not_shared_while_the_old_one_may_be_written() {
    let mut fixture = Fixture::with(3, uploads("1"));
    fixture.back_up();
    let node = fixture.data(0).1;
    fixture.restore(fixture.other_than(node));
    fixture.sim.machine(node).up = false;
    fixture.seconds(60);
    assert!(fixture.data(0).1 != node && fixture.sharers().is_empty());
    fixture.suggests("holdfast nodes confirm-lost");
    fixture.sim.machine(node).up = true;
    fixture.seconds(10);
    assert_eq!(fixture.sharers(), ["web", "web", "worker"]);
}

#[test]
fn runs_mount_only_shared_volumes_that_name_them() {
    let mut app = app("1", vec![shared("data", &["worker", "job"]), volume("wal", 100)]);
    app.tasks.insert(name("job"), Task { when: Some(When::Deploy), ..Task::new(Process::new(mib(64))) });
    let mut fixture = Fixture::new(3);
    fixture.sim.apply(app).expect("accepted");
    fixture.seconds(8);
    assert_eq!(fixture.sharers(), ["job"]);
    let run = *fixture.running.keys().next().expect("it runs");
    fixture.sim.report(run, Change::Ended(RunEnd::new(Outcome::Succeeded, "")));
    assert_eq!((fixture.finish(), fixture.sharers()), (DeployState::Succeeded, vec!["worker"]));
    for process in ["db", "worker"] {
        let env = fixture.env();
        let command = vec!["sh".to_owned()];
        fixture.sim.ok(Command::Run(RunCommand::Start {
            env,
            name: name(process),
            command,
            skips_entrypoint: false,
            timeout: None,
            attached: None,
            volumes: Some(RunVolumes::Without),
        }));
    }
    fixture.seconds(5);
    let runs = fixture.running.values().map(|(_, spec)| spec).filter(|spec| spec.run.is_some());
    let mounts: BTreeMap<_, _> = runs.map(|spec| (spec.process.as_str(), spec.volumes.len())).collect();
    assert_eq!(mounts, BTreeMap::from([("db", 0), ("worker", 1)]));
}

#[test]
fn run_does_not_wait_for_a_volume_that_is_no_longer_shared() {
    let mut fixture = Fixture::with(1, app("1", vec![shared("data", &["worker"])]));
    let env = fixture.env();
    fixture.sim.apply(app("2", vec![volume("data", 100)])).expect("accepted");
    fixture.seconds(1);
    fixture.sim.ok(Command::Run(RunCommand::Start {
        env,
        name: name("worker"),
        command: vec!["sh".to_owned()],
        skips_entrypoint: false,
        timeout: None,
        attached: None,
        volumes: None,
    }));
    assert_eq!(fixture.finish(), DeployState::Succeeded);
    let (id, run) = fixture.sim.state.runs.of(env).next().expect("a run");
    let node = run.node.expect("it was placed during the deploy");
    let planned = fixture.plan(node).instances[&id].spec.run.expect("a run");
    assert!(run.started.is_none() && !planned.may_start, "{run:?}");
    assert_eq!(fixture.sharers(), ["db"]);
}

#[test]
fn recreate_hands_over_to_a_process_that_depends_on_another() {
    let release = |tag| {
        let mut app = app(tag, vec![volume("data", 100)]);
        app.processes.get_mut(&name("db")).expect("declared").depends_on.insert(name("worker"));
        app.deploy.strategy = Strategy::Recreate;
        app
    };
    Fixture::with(1, release("1")).deploys(release("2"));
}

#[test]
fn rejects_invalid_mounts() {
    let changed = |change: fn(&mut Manifest)| {
        let mut app = uploads("1");
        change(&mut app);
        app.check().expect_err("invalid").to_string()
    };
    for (error, label, place) in [
        (
            changed(|app| app.volumes[0].process = Some(name("web"))),
            "both process and mounts",
            "volumes[0].mounts:",
        ),
        (changed(|app| app.volumes[0].mounts.clear()), "neither process nor mounts", "volumes[0]:"),
        (
            changed(|app| app.volumes[0].mounts[1].process = name("job")),
            "mount of an unknown process",
            "mounts[1].process",
        ),
        (
            changed(|app| app.volumes[0].mounts[1].process = name("web")),
            "two mounts at one path",
            "mounts[1].path",
        ),
        (
            changed(|app| app.volumes[0].mounts[1].subdir = Some("a/../..".into())),
            "dots in a subdirectory",
            "mounts[1].subdir",
        ),
        (
            changed(|app| app.volumes[0].mounts[0].subdir = Some("/a".into())),
            "absolute subdirectory",
            "mounts[0].subdir",
        ),
        (changed(|app| app.volumes.push(volume("data", 100))), "volume declared twice", "volumes[1]"),
        (
            changed(|app| app.processes.values_mut().for_each(|it| it.placement.one_per_host = true)),
            "sharing across hosts",
            "one_per_host",
        ),
    ] {
        assert_wording!(label, error);
        assert!(error.contains(place), "{error}");
    }
}
