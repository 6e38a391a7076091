//! Stopping and starting environments and processes, pausing schedules, and scaling several processes together.

use crate::{
    quotas,
    sim_cluster::{SimCluster, manifest, name, scale},
};
use holdfast_domain::{Command, DeployCommand, Ports, Rejection, runs::RunRefusal};
use holdfast_types::{
    ByteSize, DurationMs, EnvHealth, EnvId,
    manifest::{Manifest, Process, Task, When},
    quota::Resource,
};

fn shop(tag: &str) -> Manifest {
    manifest("shop", tag, &[("web", 2, 64), ("worker", 1, 64)], Some("shop.test"))
}

fn task() -> Task {
    Task::new(Process::new(ByteSize::from_mib(64)))
}

/// A cluster in which `shop/prod` serves.
struct Fixture {
    sim: SimCluster,
    env: EnvId,
}

impl Fixture {
    fn new(manifest: Manifest) -> Self {
        let mut sim = SimCluster::new();
        sim.add_host("one", 2048);
        sim.apply(manifest).expect("applied");
        sim.run(20);
        let env = sim.env("shop", "prod");
        Self { sim, env }
    }

    fn run(&mut self, command: DeployCommand) {
        self.sim.ok(Command::Deploy(command));
        self.sim.run(20);
    }

    fn stop(&mut self, processes: &[&str]) {
        let processes = processes.iter().copied().map(name).collect();
        self.run(DeployCommand::Stop { env: self.env, processes });
    }

    fn start(&mut self, processes: &[&str]) {
        let processes = processes.iter().copied().map(name).collect();
        self.run(DeployCommand::Start { env: self.env, processes });
    }

    /// The live instances of `web` and of `worker`.
    fn live(&self) -> [usize; 2] {
        ["web", "worker"].map(|process| {
            let all = self.sim.state.replicas_of(self.env);
            all.filter(|(_, it)| it.is_live() && it.process.as_str() == process).count()
        })
    }

    fn health(&self) -> EnvHealth {
        self.sim.verdict(self.env).health
    }

    /// Lets an hour pass, and returns the number of all runs so far.
    fn runs_an_hour_later(&mut self) -> usize {
        self.sim.wait(DurationMs::from_secs(3600));
        self.sim.run(5);
        self.sim.state.runs.of(self.env).count()
    }
}

#[test]
fn stop_outlasts_an_apply_and_start_restores_the_scale() {
    let mut it = Fixture::new(shop("1"));
    it.sim.ok(scale(it.env, "web", 3));
    it.sim.run(10);
    it.stop(&[]);
    assert_eq!((it.live(), it.health()), ([0, 0], EnvHealth::Stopped));
    assert_eq!(quotas::used(&it.sim, Resource::Memory), 0);

    it.sim.apply(shop("2")).expect("applied");
    it.sim.run(20);
    assert_eq!((it.live(), it.health()), ([0, 0], EnvHealth::Stopped));
    assert!(!it.sim.state.envs[&it.env].is_unsettled());

    it.start(&[]);
    assert_eq!(it.live(), [3, 1]);
    it.sim.assert_replays();
}

#[test]
fn processes_stop_and_start_alone() {
    let mut it = Fixture::new(shop("1"));
    it.stop(&["web"]);
    assert_eq!((it.live(), it.health()), ([0, 1], EnvHealth::Healthy));
    it.stop(&[]);
    it.start(&["web"]);
    assert_eq!(it.live(), [2, 0]);
    it.start(&["worker"]);
    assert_eq!(it.live(), [2, 1]);
    assert_eq!(it.sim.state.envs[&it.env].stopped, holdfast_domain::Stopped::default());
}

#[test]
fn start_is_refused_above_the_quota() {
    let mut it = Fixture::new(shop("1"));
    it.stop(&[]);
    quotas::set(&mut it.sim, Resource::Instances, 2);
    let start = DeployCommand::Start { env: it.env, processes: Default::default() };
    it.sim.submit(Command::Deploy(start)).expect_err("three instances exceed the quota");
    it.start(&["web"]);
    assert_eq!(it.live(), [2, 0]);
}

#[test]
fn stopped_environment_refuses_restart_and_migration() {
    let mut it = Fixture::new(shop("1"));
    it.stop(&[]);
    let restart = Command::Deploy(DeployCommand::Restart { env: it.env, ports: Ports::default() });
    assert!(matches!(it.sim.submit(restart), Err(Rejection::Run(RunRefusal::Stopped { .. }))));
    let mut next = shop("2");
    next.tasks.insert(name("migrate"), Task { when: Some(When::Deploy), ..task() });
    assert!(matches!(it.sim.apply(next), Err(Rejection::Run(RunRefusal::Stopped { .. }))));
}

#[test]
fn restart_of_one_process_keeps_the_instances_of_the_others() {
    let mut it = Fixture::new(shop("1"));
    let env = it.env;
    let restart =
        |process| DeployCommand::RestartProcess { env, process: name(process), ports: Ports::default() };
    let before: Vec<_> = it.sim.state.replicas_of(env).map(|(id, _)| id).collect();
    it.sim.ok(Command::Deploy(restart("web")));
    let second = it.sim.submit(Command::Deploy(restart("worker")));
    assert!(matches!(second, Err(Rejection::LifeCycle { .. })), "{second:?}");
    it.sim.run(60);
    assert_eq!((it.live(), it.health()), ([2, 1], EnvHealth::Healthy));
    let kept =
        it.sim.state.replicas_of(env).filter(|(id, instance)| instance.is_live() && before.contains(id));
    assert_eq!(kept.map(|(_, instance)| instance.process.as_str()).collect::<Vec<_>>(), ["worker"]);
    assert!(matches!(it.sim.submit(Command::Deploy(restart("db"))), Err(Rejection::NoSuchProcess { .. })));
    it.stop(&["worker"]);
    let stopped = it.sim.submit(Command::Deploy(restart("worker")));
    assert!(matches!(stopped, Err(Rejection::Run(RunRefusal::Stopped { .. }))), "{stopped:?}");
}

#[test]
fn held_schedule_neither_fires_nor_misses() {
    let mut hourly = shop("1");
    hourly.tasks.insert(name("report"), Task { schedule: Some("0 * * * *".to_owned()), ..task() });
    let mut it = Fixture::new(hourly);
    it.stop(&[]);
    assert_eq!(it.runs_an_hour_later(), 0);
    it.run(DeployCommand::PauseSchedule { env: it.env, task: name("report") });
    it.start(&[]);
    assert_eq!(it.runs_an_hour_later(), 0, "a start does not resume a paused schedule");
    it.run(DeployCommand::ResumeSchedule { env: it.env, task: name("report") });
    assert_eq!(it.sim.state.runs.of(it.env).count(), 0);
    assert_eq!(it.runs_an_hour_later(), 1);
}

#[test]
fn several_processes_scale_together_or_not_at_all() {
    let mut it = Fixture::new(shop("1"));
    quotas::set(&mut it.sim, Resource::Instances, 3);
    let counts = [(name("web"), 1), (name("wroker"), 2)].into();
    let refused = it.sim.submit(Command::Deploy(DeployCommand::ScaleTogether { env: it.env, counts }));
    assert!(matches!(refused, Err(Rejection::NoSuchProcess { .. })));
    assert_eq!(it.sim.state.envs[&it.env].scale[&name("web")], 2);
    let counts = [(name("web"), 1), (name("worker"), 2)].into();
    it.run(DeployCommand::ScaleTogether { env: it.env, counts });
    assert_eq!(it.live(), [1, 2]);
}

#[test]
fn edges_learn_that_the_process_of_a_route_is_stopped() {
    let mut fixture = Fixture::new(shop("1"));
    let is_stopped = |fixture: &Fixture| {
        let plan = holdfast_domain::node_plans::edge_plan(&fixture.sim.state, "test");
        plan.routes.values().map(|route| route.is_stopped).collect::<Vec<_>>()
    };
    fixture.stop(&["worker"]);
    assert_eq!(is_stopped(&fixture), [false]);
    fixture.stop(&[]);
    assert_eq!(is_stopped(&fixture), [true]);
    let before = fixture.sim.state.edge_generation;
    let processes = std::collections::BTreeSet::new();
    fixture.sim.ok(Command::Deploy(DeployCommand::Start { env: fixture.env, processes }));
    assert_eq!(is_stopped(&fixture), [false]);
    assert!(fixture.sim.state.edge_generation > before, "edges learn it before an instance is ready");
}
