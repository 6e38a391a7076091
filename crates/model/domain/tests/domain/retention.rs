//! The state depends on what exists now: what it forgets, and what it must keep.

use crate::{
    previews::{delete, preview},
    secrets,
    sim_cluster::{SimCluster, apply_command, image, manifest, name, pins},
};
use holdfast_domain::{
    Actor, Command, DELETED_EXPOSURES_KEPT, DeployCommand, ENDED_TOKENS_KEPT, NEWEST_RELEASES_KEPT, Ports,
    Rejection, Role, SECRET_VERSIONS, SERVED_RELEASES_KEPT, State, TOKEN_SWEEP_INTERVAL,
    runs::{RUNS_KEPT, RunCommand},
    secrets::{EarlierValues, Undo},
};
use holdfast_types::{
    ByteSize, DurationMs, EnvId, InstanceId, ReleaseId,
    manifest::{File, Manifest, Process, Task, When},
    plan::Change,
    run::{Outcome, RunEnd},
};
use std::sync::Arc;

/// `shop` with the task `job`. Each commit has the same image and another variable.
fn shop(commit: usize) -> Manifest {
    let mut shop = manifest("shop", "1", &[("web", 1, 64)], None);
    shop.processes.get_mut("web").expect("a process").env.insert("COMMIT".into(), format!("{commit:04}"));
    shop.tasks.insert(name("job"), Task::new(Process::new(ByteSize::from_mib(64))));
    shop
}

/// A cluster in which release 1 of `shop/prod` serves.
struct Fixture {
    sim: SimCluster,
    env: EnvId,
}

impl Fixture {
    fn new() -> Self {
        let mut sim = SimCluster::new();
        sim.add_host("one", 4096);
        sim.apply(shop(1)).expect("applied");
        let env = sim.env("shop", "prod");
        let mut fixture = Self { sim, env };
        fixture.settle();
        fixture
    }

    fn settle(&mut self) {
        for _ in 0..50 {
            self.sim.run(1);
            if !self.sim.state.envs[&self.env].is_unsettled() {
                return;
            }
        }
        panic!("the deploy does not succeed: {:?}", self.sim.explain(self.env));
    }

    fn deploy(&mut self, manifest: Manifest) {
        self.sim.apply(manifest).expect("applied");
        self.settle();
    }

    /// Makes releases that never serve, because each supersedes the one before.
    fn supersede(&mut self, count: usize) {
        for commit in 0..count {
            self.sim.apply(shop(1000 + commit)).expect("applied");
        }
    }

    fn newest_release(&self) -> ReleaseId {
        *self.sim.state.envs[&self.env].releases.last().expect("a release")
    }

    fn numbers(&self) -> Vec<usize> {
        let state = &self.sim.state;
        state.envs[&self.env].releases.iter().map(|id| state.releases[id].number as usize).collect()
    }

    fn end_newest_run(&mut self, outcome: Outcome) -> InstanceId {
        let (run, _) = self.sim.state.runs.of(self.env).next_back().expect("a run");
        self.sim.report(run, Change::Ended(RunEnd::new(outcome, "")));
        self.sim.report(run, Change::Collected);
        run
    }

    fn run_job(&mut self, outcome: Outcome) -> InstanceId {
        self.sim.ok(Command::Run(RunCommand::Start {
            env: self.env,
            name: name("job"),
            command: Vec::new(),
            skips_entrypoint: false,
            timeout: None,
            attached: None,
            volumes: None,
        }));
        self.sim.run(4);
        self.end_newest_run(outcome)
    }

    /// A release, two versions of secrets, a run, and a preview and an app that come and go under new names.
    fn live_a_day(&mut self, day: usize) {
        secrets::set(&mut self.sim, self.env, &["A"]);
        secrets::set(&mut self.sim, self.env, &["B"]);
        let app = format!("app-{day}");
        let host = format!("{app}.example");
        let pull_request = format!("pr-{day}");
        self.sim.apply(manifest(&app, "1", &[("web", 1, 64)], Some(&host))).expect("applied");
        self.sim.ok(preview(&self.sim, &pull_request, shop(day)));
        self.deploy(shop(day));
        self.sim.ok(delete(&self.sim, self.sim.env("shop", &pull_request)));
        let app = self.sim.state.app_names[&(self.sim.org, name(&app))];
        self.sim.delete_app(app).expect("deleted");
        self.run_job(Outcome::Succeeded);
    }

    fn snapshot(&self) -> Vec<u8> {
        postcard::to_vec(&self.sim.state).expect("a snapshot")
    }
}

#[test]
fn state_stops_growing() {
    /// The blocks of service addresses of deleted apps and the numbers of forgotten releases have bounds that this test
    /// does not reach. Counters get more digits.
    const BYTES_PER_DAY_MAX: usize = 120;
    let mut fixture = Fixture::new();
    (10..45).for_each(|day| fixture.live_a_day(day));
    let before = fixture.snapshot().len();
    (45..60).for_each(|day| fixture.live_a_day(day));
    let after = fixture.snapshot().len();
    assert!(after < before + 15 * BYTES_PER_DAY_MAX, "{before} bytes have become {after}");

    assert_eq!(fixture.numbers(), Vec::from_iter(51 - SERVED_RELEASES_KEPT..=51));
    let state = &fixture.sim.state;
    let exposures = state.node_access.exposures(fixture.sim.node_named("one"));
    let deleted = exposures.filter(|(env, _)| !state.envs.contains_key(env));
    assert_eq!(deleted.count(), DELETED_EXPOSURES_KEPT + 1);
}

#[test]
fn failed_deploys_do_not_displace_releases_that_served() {
    let mut fixture = Fixture::new();
    let first = fixture.newest_release();
    fixture.deploy(shop(2));
    fixture.sim.apply(shop(3)).expect("applied");
    let third = fixture.newest_release();
    fixture.supersede(37);
    let newest = 41 - NEWEST_RELEASES_KEPT..=40;
    assert_eq!(fixture.numbers(), Vec::from_iter([1, 2].into_iter().chain(newest)));

    let env = fixture.env;
    assert_eq!(fixture.sim.state.release_number(env, third), Some(3), "the history of deploys names it");
    let back_to = |release| {
        Command::Deploy(DeployCommand::Rollback {
            restrictions: Default::default(),
            env,
            release: Some(release),
            ports: Ports::default(),
        })
    };
    assert_rejected!(fixture.sim.submit(back_to(third)), Rejection::NotFound { .. });
    fixture.sim.ok(back_to(first));
    fixture.sim.apply(shop(3)).expect("applied");
    assert_eq!(fixture.numbers().last(), Some(&41), "numbers keep counting");
}

#[test]
fn kept_release_keeps_its_secrets_and_its_migration() {
    let mut fixture = Fixture::new();
    let env = fixture.env;
    secrets::set(&mut fixture.sim, env, &["A"]);
    let mut migrating = shop(2);
    migrating.tasks.get_mut("job").expect("a task").when = Some(When::Deploy);
    fixture.sim.apply(migrating.clone()).expect("applied");
    let release = fixture.newest_release();
    fixture.sim.run(10);
    fixture.end_newest_run(Outcome::Succeeded);
    fixture.settle();
    fixture.deploy(shop(3));
    fixture.sim.run(10);
    for _ in 0..=SECRET_VERSIONS {
        secrets::set(&mut fixture.sim, env, &["A"]);
    }
    fixture.supersede(2 * NEWEST_RELEASES_KEPT);

    let state = &fixture.sim.state;
    assert!(state.unmigrated(env, release, &migrating).is_empty());
    let undo = Undo::of(state, env, release, EarlierValues::Restore).expect("its version is stored");
    assert_eq!(Vec::from_iter(undo.restored.into_values()), [1]);
}

#[test]
fn unknown_run_outlives_later_runs() {
    let mut fixture = Fixture::new();
    let unknown = fixture.run_job(Outcome::Unknown);
    let known = fixture.run_job(Outcome::Succeeded);
    for _ in 0..RUNS_KEPT {
        fixture.run_job(Outcome::Succeeded);
    }
    assert!(fixture.sim.state.runs.get(unknown).is_some());
    assert!(fixture.sim.state.runs.get(known).is_none());
}

#[test]
fn image_of_a_forgotten_release_stays_restricted_and_closed() {
    let mut fixture = Fixture::new();
    let org = fixture.sim.org;
    let developer = Actor::Token(fixture.sim.create_token(5, Role::Developer, None));
    let viewer = Actor::Token(fixture.sim.create_token(6, Role::Viewer, None));
    let chosen = manifest("shop", "chosen", &[("web", 1, 64)], None);
    let pinned = image(&chosen.image.reference);
    let images = pins(&chosen);
    fixture.sim.submit_by(developer, apply_command(org, chosen, Ports::default())).expect("applied");
    let release = fixture.newest_release();
    fixture.supersede(2 * NEWEST_RELEASES_KEPT);

    let state = &fixture.sim.state;
    assert!(!state.releases.contains_key(&release));
    assert!(state.is_image_of_others(viewer, org, &pinned.digest));
    assert_eq!(state.restricted_images(Actor::System, fixture.env, &images), [pinned]);
}

#[test]
fn releases_share_an_unchanged_file() {
    const FILE_BYTES: usize = 20_000;
    let mut fixture = Fixture::new();
    for commit in 2..7 {
        let mut with_file = shop(commit);
        let content = "x".repeat(FILE_BYTES).into();
        let file = File { path: "/etc/app.conf".into(), content, executable: false };
        with_file.processes.get_mut("web").expect("a process").files.push(file);
        fixture.sim.apply(with_file).expect("applied");
    }
    let snapshot = fixture.snapshot();
    assert!(snapshot.len() < 2 * FILE_BYTES, "{}", snapshot.len());
    let loaded: State = postcard::from_bytes(&snapshot).expect("decoded");
    for state in [&fixture.sim.state, &loaded] {
        let manifests = state.releases.values().flat_map(|release| [&*release.manifest, release.declared()]);
        let files: Vec<&File> = manifests.flat_map(|manifest| &manifest.processes["web"].files).collect();
        assert_eq!(files.len(), 10);
        assert!(files.iter().all(|file| Arc::ptr_eq(&file.content, &files[0].content)));
    }
}

#[test]
fn ended_tokens_are_forgotten_by_the_second_sweep() {
    let mut sim = SimCluster::new();
    let valid = sim.create_token(2, Role::Viewer, None);
    let mut expired = Vec::new();
    for hash in (10..=u8::MAX).take(ENDED_TOKENS_KEPT + 5) {
        sim.wait(DurationMs::from_secs(1));
        let end = sim.now.plus(DurationMs::from_secs(60));
        expired.push(sim.create_token(hash, Role::Viewer, Some(end)));
    }
    sim.wait(TOKEN_SWEEP_INTERVAL);
    sim.create_token(3, Role::Viewer, None);
    assert!(expired.iter().all(|id| sim.state.tokens.contains_key(id)), "the clock may be wrong");

    sim.wait(TOKEN_SWEEP_INTERVAL);
    sim.create_token(4, Role::Viewer, None);
    let kept: Vec<_> = expired.iter().copied().filter(|id| sim.state.tokens.contains_key(id)).collect();
    assert_eq!(kept, &expired[5..]);
    assert!(sim.state.tokens.contains_key(&valid));
    assert_eq!(sim.state.token_hashes.len(), sim.state.tokens.len());
}
