//! Runs of tasks: in deploys, on schedules and on request, and the storage encoding of their events.

use crate::sim_cluster::{SimCluster, manifest, name};
use holdfast_domain::{
    Alert, Command, Content, DeployCommand, DeployFailure, Event, PARTIAL_VIEW_REMOVES_NOTHING, Ports,
    Rejection, SchedulerCommand, Subject, node_plans,
    quotas::QuotaCommand,
    quotas::QuotaRefusal,
    runs::RunRefusal,
    runs::{Cause, NewRun, RUNS_KEPT, Run, RunCommand, RunEvent},
    state::{DeployState, InstanceState},
    volumes::VolumeCommand,
    webhooks::{Channel, ChannelKind, WebhookCommand},
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    ByteSize, DeployId, DurationMs, EnvId, InstanceId, NodeId, ReleaseId, Timestamp,
    manifest::{Manifest, Process, Strategy, Task, When},
    plan::{Change, Desired},
    quota::Resource,
    run::{Outcome, RunEnd},
};

const MINUTE: DurationMs = DurationMs::from_secs(60);

fn task() -> Task {
    Task::new(Process::new(ByteSize::from_mib(64)))
}

fn shop(tag: &str, task: Task) -> Manifest {
    let mut shop = manifest("shop", tag, &[("web", 2, 64)], None);
    shop.tasks.insert(name("job"), task);
    shop
}

fn migrating(tag: &str) -> Manifest {
    shop(tag, Task { when: Some(When::Deploy), ..task() })
}

fn scheduled(expression: &str) -> Task {
    Task { schedule: Some(expression.to_owned()), ..task() }
}

/// A cluster in which `shop/prod` serves.
struct Fixture {
    sim: SimCluster,
    env: EnvId,
}

impl Fixture {
    fn new(first: Task) -> Self {
        let mut sim = SimCluster::new();
        sim.add_agent("one", 1024);
        sim.apply(shop("1", first)).expect("applied");
        sim.run(8);
        let env = sim.env("shop", "prod");
        Self { sim, env }
    }

    /// Applies a manifest, and lets everything happen that does not need a run to end.
    fn apply(&mut self, manifest: Manifest) {
        self.sim.apply(manifest).expect("applied");
        self.sim.run(10);
    }

    fn runs(&self) -> Vec<(InstanceId, &Run)> {
        self.sim.state.runs.of(self.env).collect()
    }

    fn outcomes(&self) -> Vec<Option<Outcome>> {
        self.runs().iter().map(|(_, run)| run.outcome()).collect()
    }

    fn last(&self) -> InstanceId {
        self.runs().last().expect("a run").0
    }

    fn exit(&mut self, run: InstanceId, code: i32) {
        let outcome = if code == 0 { Outcome::Succeeded } else { Outcome::Failed };
        let end = RunEnd { outcome, code: Some(code), detail: format!("exit status {code}") };
        self.sim.report(run, Change::Ended(end));
        self.sim.run(12);
    }

    fn deploy(&self) -> (DeployState, String) {
        let deploy = &self.sim.state.deploys[&self.sim.latest_deploy(self.env)];
        (deploy.state, deploy.failure.as_ref().map(DeployFailure::description).unwrap_or_default())
    }

    /// The process and the release number of each replica.
    fn replicas(&self) -> Vec<String> {
        let state = &self.sim.state;
        let all = state.replicas_of(self.env).filter(|(_, it)| it.is_live());
        let mut all: Vec<_> =
            all.map(|(_, it)| format!("{} {}", it.process, state.releases[&it.release].number)).collect();
        all.sort();
        all
    }

    fn start(&self, task: &str, command: &[&str]) -> Command {
        let command = command.iter().map(|word| (*word).to_owned()).collect();
        Command::Run(RunCommand::Start {
            env: self.env,
            name: name(task),
            command,
            skips_entrypoint: false,
            timeout: None,
            attached: None,
            volumes: None,
        })
    }

    /// Lets this long pass without a server.
    fn pause(&mut self, seconds: u64) {
        self.sim.wait(DurationMs::from_secs(seconds));
        self.sim.run(5);
    }

    fn alert(&self) -> Option<Alert> {
        self.sim.state.runs.alert(self.env, &name("job"))
    }

    /// Adds two nodes, and cuts off the first one.
    fn lose_first_node(&mut self) -> NodeId {
        let node = self.sim.node_named("one");
        self.sim.add_agent("two", 1024);
        self.sim.add_agent("three", 1024);
        self.sim.machine(node).up = false;
        self.sim.run(15);
        node
    }
}

#[test]
fn migration_runs_after_its_dependencies_and_before_the_rest() {
    for strategy in [Strategy::Rolling, Strategy::Recreate] {
        let mut it = Fixture::new(task());
        let mut next = migrating("2");
        next.deploy.strategy = strategy;
        next.processes.insert(name("db"), Process::new(ByteSize::from_mib(64)));
        next.tasks.get_mut("job").expect("declared").process.depends_on.insert(name("db"));
        it.sim.apply(next).expect("applied");
        it.sim.run_with(6, |_, _| Change::Booting);
        assert_eq!(
            (it.replicas(), it.runs().len()),
            (["db 2", "web 1", "web 1"].map(String::from).into(), 0)
        );
        let db = it.sim.state.replicas_of(it.env).find(|(_, it)| it.process == name("db")).expect("placed").0;
        it.sim.report(db, Change::Ready);
        // Longer than the deadline of the deploy.
        it.sim.run(100);
        assert_eq!(it.replicas(), ["db 2", "web 1", "web 1"]);
        assert!(
            it.sim.explain(it.env)[0].fault.why().contains(") is running"),
            "{:?}",
            it.sim.explain(it.env)
        );
        it.exit(it.last(), 0);
        assert_eq!((it.deploy().0, it.outcomes()), (DeployState::Succeeded, vec![Some(Outcome::Succeeded)]));
        assert_eq!(it.replicas(), ["db 2", "web 2", "web 2"]);
        it.sim.assert_replays();
    }
}

#[test]
fn failed_migration_fails_the_deploy_until_an_apply_repeats_it() {
    let mut it = Fixture::new(task());
    it.apply(migrating("2"));
    it.exit(it.last(), 3);
    let failure = &it.sim.state.deploys[&it.sim.latest_deploy(it.env)].failure;
    let Some(DeployFailure::Task { task: failed, end, .. }) = failure else { panic!("{failure:?}") };
    assert_eq!((failed, end.outcome, end.code), (&name("job"), Outcome::Failed, Some(3)));
    assert_eq!(it.replicas(), ["web 1", "web 1"]);
    let env = it.env;
    let release = it.sim.state.envs[&it.env].releases.last().copied();
    let rollback = |release| {
        Command::Deploy(DeployCommand::Rollback {
            restrictions: Default::default(),
            env,
            release,
            ports: Ports::default(),
        })
    };
    assert_rejected!(
        it.sim.submit(rollback(release)),
        Rejection::Run(RunRefusal::Unmigrated { release: 2, .. })
    );
    it.apply(migrating("2"));
    it.exit(it.last(), 0);
    for command in [rollback(None), rollback(release), restart(env)] {
        it.sim.ok(command);
        it.sim.run(15);
        assert_eq!((it.deploy().0, it.runs().len()), (DeployState::Succeeded, 2));
    }
}

fn restart(env: EnvId) -> Command {
    Command::Deploy(DeployCommand::Restart { env, ports: Ports::default() })
}

#[test]
fn restart_during_a_migration_waits_for_the_same_run() {
    let mut it = Fixture::new(task());
    it.apply(migrating("2"));
    it.sim.ok(restart(it.env));
    it.sim.run(10);
    assert_eq!((it.replicas().join(", "), it.outcomes()), ("web 1, web 1".to_owned(), vec![None]));
    it.sim.report(it.last(), Change::Ended(RunEnd::new(Outcome::Failed, "exit status 1")));
    it.sim.ok(restart(it.env));
    it.sim.run(10);
    assert_eq!((it.deploy().0, it.runs().len()), (DeployState::Failed, 1));
}

#[test]
fn superseded_migration_ends_before_the_next_starts() {
    let mut it = Fixture::new(task());
    it.apply(migrating("2"));
    it.apply(migrating("3"));
    let first = it.last();
    assert_eq!(it.outcomes(), [None]);
    let plan = node_plans::node_plan(&it.sim.state, "test", it.sim.node_named("one")).expect("a plan");
    assert_eq!(plan.instances[&first].desired, Desired::Running);
    assert!(!plan.instances[&first].spec.run.expect("a run").may_start, "it has started");
    it.exit(first, 1);
    it.exit(it.last(), 0);
    assert_eq!(it.replicas(), ["web 3", "web 3"]);
}

#[test]
fn unknown_migration_repeats_only_after_a_confirmation() {
    let mut it = Fixture::new(task());
    it.apply(migrating("2"));
    let run = it.last();
    let node = it.lose_first_node();
    assert_eq!((it.deploy().0, it.outcomes()), (DeployState::Rolling, vec![Some(Outcome::Unknown)]));
    it.sim.run(60);
    assert_wording!("outcome unknown on an offline node", it.deploy().1);
    assert_rejected!(it.sim.apply(migrating("2")), Rejection::Run(RunRefusal::Unconfirmed { run: unknown, .. }) if unknown == run);
    assert_rejected!(it.sim.apply(migrating("3")), Rejection::Run(RunRefusal::Unconfirmed { .. }));
    it.sim.ok(Command::Run(RunCommand::Confirm { run, outcome: Outcome::Failed }));
    it.apply(migrating("2"));
    assert!(it.sim.explain(it.env)[0].fault.why().contains("confirm-lost one"), "the first may still run");
    let shown = Content::of_removal(&it.sim.state, node);
    let confirmed = it.sim.confirmed(&[PARTIAL_VIEW_REMOVES_NOTHING]);
    it.sim.ok(Command::Scheduler(SchedulerCommand::ConfirmLost { node, shown, confirmed }));
    it.sim.run(5);
    it.exit(it.last(), 0);
    assert_eq!(it.deploy().0, DeployState::Succeeded);
}

#[test]
fn serving_release_replaces_a_lost_host_during_a_migration() {
    for strategy in [Strategy::Rolling, Strategy::Recreate] {
        let mut it = Fixture::new(task());
        let mut next = migrating("2");
        next.deploy.strategy = strategy;
        it.apply(next);
        let node = it.lose_first_node();
        it.sim.run(15);
        assert_eq!((it.deploy().0, it.outcomes()), (DeployState::Rolling, vec![Some(Outcome::Unknown)]));
        assert_eq!(it.replicas(), ["web 1", "web 1"]);
        let mut live = it.sim.state.replicas_of(it.env).filter(|(_, it)| it.is_live());
        assert!(live.all(|(_, it)| it.node != node && it.state == InstanceState::Ready));
    }
}

#[test]
fn migration_is_not_repeated_once_its_host_reports_success() {
    let mut it = Fixture::new(task());
    it.apply(migrating("2"));
    let run = it.last();
    let node = it.lose_first_node();
    it.sim.run(60);
    it.sim.ok(Command::Run(RunCommand::Confirm { run, outcome: Outcome::Failed }));
    it.apply(migrating("2"));
    it.sim.machine(node).up = true;
    it.exit(run, 0);
    it.sim.run(5);
    let placed: Vec<_> = it.runs().iter().map(|(_, run)| run.node).collect();
    assert_eq!((it.deploy().0, placed), (DeployState::Succeeded, vec![Some(node), None]));
}

#[test]
fn returning_host_tells_how_an_unknown_run_ended() {
    let mut it = Fixture::new(task());
    it.apply(migrating("2"));
    let node = it.lose_first_node();
    it.sim.machine(node).up = true;
    // Longer than the deadline of the deploy.
    it.sim.run(100);
    it.exit(it.last(), 0);
    it.sim.run(5);
    assert_eq!((it.deploy().0, it.outcomes()), (DeployState::Succeeded, vec![Some(Outcome::Succeeded)]));
}

#[test]
fn scheduled_failure_alerts_after_its_retries_and_resolves() {
    let mut it = Fixture::new(Task { retries: 1, ..scheduled("0 * * * *") });
    // Before an upgrade is finalised there are no incidents, and the event is the alert.
    it.sim.state.format = 1;
    let channel = Channel { kind: ChannelKind::Slack, target: vec![1].into() };
    let org = it.sim.org;
    let alerts = vec!["task.failed".into()];
    let create =
        WebhookCommand::CreateChannel { org, name: name("ops"), url: "u".into(), alerts, channel, app: None };
    it.sim.ok(Command::Webhook(create));
    it.pause(3600);
    it.exit(it.last(), 1);
    assert_eq!((it.alert(), it.outcomes()), (None, vec![Some(Outcome::Failed), None]));
    it.exit(it.last(), 1);
    assert_eq!((it.alert(), it.runs().len()), (Some(Alert::TaskFailed), 2));
    assert_eq!(it.sim.state.webhooks.all.values().map(|it| it.waiting.len()).sum::<usize>(), 1);
    assert!(
        it.sim
            .explain(it.env)
            .iter()
            .any(|line| line.fault.subject() == "task job" && line.fault.actual() == "failed")
    );
    let verdict = it.sim.verdict(it.env);
    assert!(verdict.health >= holdfast_types::EnvHealth::Degraded, "{verdict:?}");
    it.pause(3600);
    it.exit(it.last(), 0);
    assert_eq!(it.alert(), None);
}

#[test]
fn app_may_have_tasks_and_no_process() {
    let mut it = Fixture::new(task());
    let mut next = shop("2", scheduled("0 * * * *"));
    next.processes.clear();
    it.apply(next);
    it.pause(3600);
    assert_eq!((it.deploy().0, it.replicas().len(), it.outcomes()), (DeployState::Succeeded, 0, vec![None]));
}

#[test]
fn rehearsal_runs_tasks_only_on_request() {
    let mut it = Fixture::new(scheduled("0 * * * *"));
    it.sim.ok(Command::Volume(VolumeCommand::Rehearse { of: "running".into() }));
    let before = it.runs().len();
    it.pause(7200);
    assert_eq!(it.runs().len(), before);
    it.sim.ok(it.start("job", &[]));
    assert_eq!(it.runs().len(), before + 1);
}

#[test]
fn late_and_overlapping_instants_are_missed() {
    let mut it = Fixture::new(Task { start_within: Some(MINUTE), ..scheduled("0 * * * *") });
    it.pause(3600 + 120);
    assert_eq!((it.alert(), it.outcomes()), (Some(Alert::TaskMissed), vec![Some(Outcome::Missed)]));
    let mut it = Fixture::new(scheduled("* * * * *"));
    it.pause(600);
    assert_eq!(it.outcomes(), [Some(Outcome::Missed), None], "only the latest runs");
    it.pause(60);
    assert_eq!(it.outcomes(), [Some(Outcome::Missed), None, Some(Outcome::Missed)]);
    let mut it = Fixture::new(Task { overlap: true, ..scheduled("* * * * *") });
    it.pause(60);
    it.pause(60);
    assert_eq!(it.outcomes(), [None, None]);
}

#[test]
fn instant_that_ran_under_a_wrong_clock_does_not_run_again() {
    let mut it = Fixture::new(scheduled("0 * * * *"));
    let to = it.sim.now;
    it.pause(2 * 3600);
    it.exit(it.last(), 0);
    let corrected =
        Event::ClockCorrected { from: it.sim.now, to, horizon: Timestamp::ZERO, spent: Vec::new() };
    it.sim.now = to;
    it.sim.state.apply(&it.sim.envelope(corrected));
    it.pause(3600);
    it.exit(it.last(), 0);
    it.pause(3600);
    assert_eq!(it.outcomes(), [Outcome::Missed, Outcome::Succeeded, Outcome::Succeeded].map(Some));
}

/// Servers look at the schedule at its instants and between them. Each day has each time of day once, also when clocks
/// change.
#[test]
fn year_in_three_time_zones_runs_each_instant_once() {
    for zone in ["Europe/Berlin", "America/New_York", "Australia/Lord_Howe"] {
        let mut it = Fixture::new(Task { timezone: Some(zone.to_owned()), ..scheduled("15 1,2 * * *") });
        let end = it.sim.now.plus(DurationMs::from_secs(365 * 86_400));
        let mut instants = Vec::new();
        while let Some(next) = it.sim.state.next_instant(it.env, &name("job")).filter(|next| *next < end) {
            for now in [next.minus(DurationMs::from_secs(1200)).max(it.sim.now), next] {
                it.sim.now = now;
                it.sim.lease_all();
                (0..2).for_each(|_| _ = it.sim.plan());
            }
            let (id, run) = it.runs().pop().expect("a run");
            assert_eq!(run.of.cause, Cause::Schedule(next), "{zone}");
            it.sim.report(id, Change::Ended(RunEnd::new(Outcome::Succeeded, "")));
            it.sim.report(id, Change::Collected);
            instants.push(next);
        }
        let created = it.sim.log.iter().filter(|it| matches!(it.event, Event::Run(_))).count();
        assert_eq!((instants.len(), created, it.runs().len()), (730, 730, RUNS_KEPT), "{zone}");
        let mut days =
            instants.iter().zip(&instants[2..]).map(|(one, next)| next.since(*one).as_ms() / 60_000);
        assert!(days.clone().all(|minutes| (23 * 60..=25 * 60).contains(&minutes)), "{zone}");
        assert!(days.any(|minutes| minutes != 24 * 60), "clocks change in {zone}");
    }
}

#[test]
fn scheduled_runs_leave_nothing_in_the_views() {
    let mut it = Fixture::new(scheduled("0 * * * *"));
    let mut after_next_run = || {
        it.pause(3600);
        let run = it.last();
        it.sim.report(run, Change::Ended(RunEnd::new(Outcome::Succeeded, "")));
        it.sim.report(run, Change::Collected);
        it.sim.views.deploys().clone()
    };
    let first = after_next_run();
    assert_eq!(after_next_run(), first);
    let scope = it.sim.state.env_scope(it.env);
    let mut of_runs = it.sim.log.iter().filter(|event| matches!(event.event.subject(), Subject::Instance(_)));
    assert!(scope.is_some() && of_runs.all(|event| event.scope == scope));
}

#[test]
fn run_of_a_process_is_no_replica_and_is_not_moved() {
    let mut it = Fixture::new(task());
    assert_rejected!(it.sim.submit(it.start("web", &[])), Rejection::Run(RunRefusal::NoCommand { .. }));
    assert_refused!(it.sim.submit(it.start("none", &[])), "unknown task");
    it.sim.ok(it.start("web", &["date"]));
    it.sim.run(5);
    let run = it.last();
    let node = it.sim.node_named("one");
    let plan = node_plans::node_plan(&it.sim.state, "test", node).expect("a plan");
    let spec = &plan.instances[&run].spec;
    assert_eq!((spec.args.join(" "), spec.ports.len()), ("date".to_owned(), 0));
    assert_eq!((it.replicas().len(), it.sim.state.nodes[&node].used), (2, ByteSize::from_mib(192)));
    it.sim.add_agent("two", 1024);
    it.sim.ok(Command::Node(holdfast_domain::NodeCommand::Drain { node }));
    it.sim.run(20);
    let left: Vec<_> = it.sim.state.instances_on(node).map(|(id, it)| (id, it.state)).collect();
    assert_eq!(left, [(run, InstanceState::Booting)]);
    it.exit(run, 0);
    assert_eq!(it.sim.state.nodes[&node].used, ByteSize::default());
}

fn without_entrypoint(mut command: Command) -> Command {
    if let Command::Run(RunCommand::Start { skips_entrypoint, .. }) = &mut command {
        *skips_entrypoint = true;
    }
    command
}

#[test]
fn command_skips_the_entry_point_only_behind_the_gate() {
    let mut it = Fixture::new(task());
    // A declared task needs no permission for exec, so it must always run as it is declared.
    assert_rejected!(it.sim.submit(without_entrypoint(it.start("job", &[]))), Rejection::Invalid { .. });

    it.sim.ok(without_entrypoint(it.start("web", &["sh", "-c", "date"])));
    it.sim.run(5);
    let plan = node_plans::node_plan(&it.sim.state, "test", it.sim.node_named("one")).expect("a plan");
    let spec = &plan.instances[&it.last()].spec;
    assert_eq!((spec.command.join(" "), spec.args.len()), ("sh -c date".to_owned(), 0));

    let created =
        it.sim.log.iter().rfind(|envelope| envelope.event.kind() == "run.created").expect("an event");
    assert!(created.event.feature().is_some());
}

#[test]
fn waiting_command_does_not_get_a_later_release() {
    let mut it = Fixture::new(Task::new(Process::new(ByteSize::from_mib(2048))));
    it.sim.ok(it.start("job", &["date"]));
    it.apply(shop("2", task()));
    it.sim.run(20);
    let run = it.runs()[0].1;
    let detail = &run.end.as_ref().expect("it has ended").detail;
    assert_wording!("run of a replaced release", detail);
    assert!(run.node.is_none(), "{run:?}");
}

#[test]
fn run_without_room_or_quota_fails_with_the_reason() {
    let mut it = Fixture::new(Task::new(Process::new(ByteSize::from_mib(2048))));
    it.sim.ok(it.start("job", &[]));
    assert_rejected!(it.sim.submit(it.start("job", &[])), Rejection::Run(RunRefusal::StillPending { .. }));
    it.sim.run(61);
    let detail = &it.runs()[0].1.end.as_ref().expect("it has ended").detail;
    assert_wording!("no room for a run", detail);
    assert!(detail.contains("2Gi") && !detail.contains("896Mi"), "{detail}");
    let limits = [(Resource::Memory, Some(ByteSize::from_mib(150).bytes()))].into();
    it.sim.ok(Command::Quota(QuotaCommand { org: it.sim.org, app: None, limits }));
    assert_rejected!(
        it.sim.submit(it.start("web", &["date"])),
        Rejection::Quota(QuotaRefusal::Exceeded { .. } | QuotaRefusal::StillHeld { .. })
    );
}

#[test]
fn migration_runs_when_the_app_fills_its_quota() {
    for (resource, limit) in [(Resource::Memory, ByteSize::from_mib(128).bytes()), (Resource::Instances, 2)] {
        let mut it = Fixture::new(task());
        crate::quotas::set(&mut it.sim, resource, limit);
        it.apply(migrating("2"));
        assert_eq!(it.outcomes(), [None], "{resource}");
        assert!(it.runs()[0].1.node.is_some(), "{resource}");
        assert_eq!(crate::quotas::used(&it.sim, resource), limit);
    }
}

#[test]
fn deploy_is_refused_if_its_migration_exceeds_the_quota() {
    let mut it = Fixture::new(task());
    crate::quotas::set(&mut it.sim, Resource::Memory, ByteSize::from_mib(128).bytes());
    let large = Task { when: Some(When::Deploy), ..Task::new(Process::new(ByteSize::from_mib(256))) };
    assert_rejected!(it.sim.apply(shop("2", large)), Rejection::Quota(QuotaRefusal::Exceeded { .. }));
}

#[test]
fn waiting_run_must_fit_the_quota_when_it_is_placed() {
    let sized = |mib| Task::new(Process::new(ByteSize::from_mib(mib)));
    // The first host has no room for the run. While it waits, its release grows or its quota shrinks.
    for (task_mib, quota_mib, expected) in
        [(1000, 1200, None), (1500, 1200, Some(Outcome::Failed)), (1000, 1100, Some(Outcome::Failed))]
    {
        let mut it = Fixture::new(sized(1000));
        crate::quotas::set(&mut it.sim, Resource::Memory, ByteSize::from_mib(1200).bytes());
        it.sim.ok(it.start("job", &[]));
        it.apply(shop("1", sized(task_mib)));
        crate::quotas::set(&mut it.sim, Resource::Memory, ByteSize::from_mib(quota_mib).bytes());
        assert_eq!(it.outcomes(), [None]);
        it.sim.add_agent("two", 4096);
        it.sim.run(5);
        assert_eq!(it.outcomes(), [expected], "{task_mib} MiB of {quota_mib} MiB");
        assert_eq!(it.runs()[0].1.node.is_some(), expected.is_none());
        if let Some(end) = it.runs()[0].1.end.as_ref().filter(|_| task_mib == 1500) {
            assert_wording!("waiting run over the quota", &end.detail);
        }
    }
}

#[test]
fn task_above_a_lowered_ceiling_runs_once_at_a_time() {
    let mut it = Fixture::new(Task { overlap: true, ..task() });
    crate::quotas::set(&mut it.sim, Resource::PidsLimit, 100);
    for _ in 0..2 {
        it.sim.ok(it.start("job", &[]));
        it.sim.run(5);
    }
    assert_eq!(it.outcomes(), [None, Some(Outcome::Failed)]);
}

#[test]
fn invalid_schedules_are_refused() {
    let zone = |zone: &str| Task { timezone: Some(zone.to_owned()), ..scheduled("@daily") };
    for (task, label, value) in [
        (scheduled("0 0 30 2 *"), "schedule that never fires", "\"0 0 30 2 *\""),
        (scheduled("0 0 0 * * *"), "schedule with seconds", "tasks.job.schedule"),
        (zone("Europe/Bonn"), "unknown time zone", "tasks.job.timezone"),
        (
            Task { when: Some(When::Deploy), ..scheduled("@daily") },
            "scheduled task of a deploy",
            "tasks.job.when",
        ),
    ] {
        let error = shop("1", task).check().expect_err("invalid").to_string();
        assert_wording!(label, error);
        assert!(error.contains(value), "{error}");
    }
    assert_eq!(shop("1", zone("Asia/Kolkata")).check(), Ok(()));
}

/// One event of each kind.
pub fn events() -> Vec<Event> {
    let run = InstanceId::from_u128(7);
    let env = EnvId::from_u128(4);
    let at = Timestamp::from_ms(60_000);
    let new = NewRun {
        build: None,
        env,
        name: name("job"),
        release: ReleaseId::from_u128(5),
        cause: Cause::Schedule(at),
        attempt: 1,
        command: vec!["date".to_owned()],
        skips_entrypoint: false,
        attached: None,
        volumes: None,
        timeout: MINUTE,
        start_within: MINUTE,
    };
    let end = RunEnd { outcome: Outcome::Failed, code: Some(3), detail: "3".to_owned() };
    let why = "why";
    let of_runs = [
        RunEvent::Created { run, new: new.clone() },
        RunEvent::Missed { run, new, through: at, why: why.to_owned() },
        RunEvent::Withdrawn { run, why: why.to_owned() },
        RunEvent::Judged { run, end: RunEnd::new(Outcome::Unknown, why) },
        RunEvent::AlertRaised { env, task: name("job"), alert: Alert::TaskUnknown, text: why.to_owned() },
        RunEvent::AlertCleared { env, task: name("job") },
    ];
    let ended =
        Event::InstanceChanged { instance: run, report: 1, seen: at, change: Change::Ended(end.clone()) };
    let failure = DeployFailure::Task { task: name("job"), run, end };
    let failed = Event::DeployFailed { deploy: DeployId::from_u128(6), failure };
    of_runs.into_iter().map(Event::Run).chain([ended, failed]).collect()
}

#[test]
fn task_is_not_started_beside_its_placed_run() {
    let mut it = Fixture::new(task());
    it.sim.ok(it.start("job", &[]));
    it.sim.run(5);
    assert_rejected!(it.sim.submit(it.start("job", &[])), Rejection::Run(RunRefusal::Overlap { .. }));
}
