//! Health and deploys by what edges report of the answers of instances.

use crate::sim_cluster::{SimCluster, manifest, name};
use holdfast_domain::{
    Command, DeployCommand, DeployFailure, Event, Ports, plan,
    state::{DeployState, InstanceState},
};
use holdfast_types::{
    DeployId, DurationMs, EnvHealth, EnvId, InstanceId, NodeId,
    answers::{
        AnswerRegression, DeployAnswers, HttpOutcome, InstanceAnswers, ProbeResult, ProbeState, RequestCounts,
    },
    manifest::{Manifest, RouteMode, Strategy},
};
use std::sync::Arc;

const ERROR: HttpOutcome = HttpOutcome::Status(500);

/// What the edge reports of each instance of a release.
#[derive(Clone, Copy)]
struct Behaviour {
    counts: RequestCounts,
    trial: RequestCounts,
    probe: Option<ProbeResult>,
}

const fn behaviour(failed: u32, widespread: u32, total: u32, state: ProbeState) -> Behaviour {
    let last = if matches!(state, ProbeState::Passing) { HttpOutcome::Status(200) } else { ERROR };
    let counts = RequestCounts { total, failed, widespread, rejected: 0 };
    Behaviour { counts, trial: counts, probe: Some(ProbeResult { last, state }) }
}

const WORKING: Behaviour = behaviour(0, 0, 100, ProbeState::Passing);
const BROKEN: Behaviour = behaviour(100, 0, 100, ProbeState::Confirming);
const ONE_STRANGER: Behaviour = behaviour(90, 0, 100, ProbeState::Passing);
const ONE_PERCENT: Behaviour = behaviour(100, 90, 10_000, ProbeState::Passing);
const MANY_CLIENTS: Behaviour = behaviour(40, 30, 100, ProbeState::Passing);
const UNVISITED: Behaviour = behaviour(0, 0, 0, ProbeState::Passing);
const BROKEN_UNVISITED: Behaviour = behaviour(0, 0, 0, ProbeState::Failing);

/// The sample for the test of the storage format.
pub fn event() -> Event {
    let regression = AnswerRegression {
        process: name("web"),
        instance: InstanceId::from_u128(7),
        failed: 60,
        total: 61,
        old_failed: 1,
        old_total: 180,
        common_failure: Some(ERROR),
    };
    Event::DeployFailed { deploy: DeployId::from_u128(6), failure: DeployFailure::Answers(regression) }
}

/// `shop` serves with three instances behind an HTTP route.
struct Fixture {
    sim: SimCluster,
    env: EnvId,
    edge: NodeId,
}

fn shop(tag: &str) -> Manifest {
    let mut shop = manifest("shop", tag, &[("web", 3, 64)], Some("shop.localhost"));
    shop.routes[0].mode = Some(RouteMode::Http);
    shop.deploy.deadline = DurationMs::from_secs(300);
    shop
}

impl Fixture {
    fn new() -> Self {
        let mut sim = SimCluster::new();
        sim.add_agent("a", 1024);
        let edge = sim.add_edge("edge");
        sim.apply(shop("1")).expect("accepted");
        sim.run(40);
        let env = sim.env("shop", "prod");
        Self { sim, env, edge }
    }

    /// Renews the lease of the edge with these answers of release 1 and of later releases.
    fn report(&mut self, first: Behaviour, later: Behaviour) {
        let state = &self.sim.state;
        let mut entries = Vec::new();
        for (instance, record) in state.instances_of(self.env) {
            let Behaviour { counts, trial, probe } =
                if state.releases[&record.release].number == 1 { first } else { later };
            let common_failure = Some(ERROR);
            entries.push(InstanceAnswers {
                instance,
                minute: counts,
                recent: counts,
                trial,
                common_failure,
                probe,
            });
        }

        let (route, _) = state.routes_of(self.env).next().expect("a route");
        let status = self.sim.observed.nodes.get_mut(&self.edge).and_then(|node| node.edge.as_mut());
        status.expect("a lease").answers = Some(Arc::new([(route, entries)].into()));
    }

    /// Runs the cluster for two minutes. Returns the state of the latest deploy.
    fn run(&mut self, first: Behaviour, later: Behaviour) -> DeployState {
        for _ in 0..120 {
            self.sim.now = self.sim.now.plus(DurationMs::from_secs(1));
            self.sim.agents(&mut |_, _| holdfast_types::plan::Change::Ready);
            self.sim.lease_all();
            self.report(first, later);
            self.sim.plan();
        }
        self.sim.state.deploys[&self.sim.latest_deploy(self.env)].state
    }

    fn deploy(&mut self, manifest: Manifest, old: Behaviour, new: Behaviour) -> DeployState {
        self.sim.apply(manifest).expect("accepted");
        self.run(old, new)
    }

    fn finding(&self) -> Option<DeployAnswers> {
        plan::deploy_answers(
            &self.sim.state,
            self.sim.latest_deploy(self.env),
            &self.sim.observed,
            self.sim.now,
        )
    }

    fn ready_releases(&self) -> Vec<u32> {
        let state = &self.sim.state;
        let ready =
            state.instances_of(self.env).filter(|(_, instance)| instance.state == InstanceState::Ready);
        ready.map(|(_, instance)| state.releases[&instance.release].number).collect()
    }
}

#[test]
fn failures_are_always_shown_and_count_once_confirmed() {
    let mut shop = Fixture::new();
    let instances: Vec<_> = shop.sim.state.instances.keys().copied().collect();

    let mut scanned = behaviour(10, 0, 100, ProbeState::Confirming);
    scanned.counts.rejected = 90;
    let with_working_page = behaviour(100, 90, 100, ProbeState::Passing);

    for (answers, health) in [
        (ONE_STRANGER, EnvHealth::Healthy),
        (ONE_PERCENT, EnvHealth::Healthy),
        (MANY_CLIENTS, EnvHealth::Degraded),
        (with_working_page, EnvHealth::Degraded),
        (scanned, EnvHealth::Down),
        (BROKEN, EnvHealth::Down),
    ] {
        shop.run(answers, answers);
        let verdict = shop.sim.verdict(shop.env);
        assert_eq!((verdict.health, verdict.reasons.len()), (health, 1), "{verdict:#?}");
    }

    assert_eq!(
        shop.sim.verdict(shop.env).reasons[0].fault.to_string(),
        "web fails requests: 300 of 300 in the last minute, most often with 500; Holdfast's own request for / got 500"
    );
    assert!(shop.sim.state.instances.keys().eq(&instances), "no instance is replaced");
}

#[test]
fn fm_n3_worse_release_fails_before_an_old_instance_stops() {
    let with_few_visitors = behaviour(2, 0, 8, ProbeState::Confirming);
    for new in [BROKEN, MANY_CLIENTS, with_few_visitors] {
        let mut fixture = Fixture::new();
        let instances: Vec<_> = fixture.sim.state.instances.keys().copied().collect();
        assert_eq!(fixture.deploy(shop("2"), WORKING, new), DeployState::Failed);

        let failure = &fixture.sim.state.deploys[&fixture.sim.latest_deploy(fixture.env)].failure;
        assert!(matches!(failure, Some(DeployFailure::Answers(_))), "{failure:?}");
        assert!(fixture.sim.state.instances.keys().eq(&instances));
    }
}

#[test]
fn release_that_fails_late_leaves_no_instance_behind() {
    let mut fixture = Fixture::new();
    fixture.sim.apply(shop("2")).expect("accepted");
    while fixture.ready_releases().iter().filter(|release| **release == 1).count() == 3 {
        fixture.sim.run(1);
    }
    assert_eq!(fixture.run(WORKING, BROKEN), DeployState::Failed);
    assert_eq!(fixture.ready_releases(), [1, 1, 1]);
}

#[test]
fn release_that_is_not_shown_to_be_worse_goes_through() {
    let never_reported = Behaviour { probe: None, ..UNVISITED };
    let pairs =
        [(BROKEN, BROKEN), (WORKING, ONE_STRANGER), (WORKING, ONE_PERCENT), (WORKING, never_reported)];
    for (old, new) in pairs {
        assert_eq!(Fixture::new().deploy(shop("2"), old, new), DeployState::Succeeded);
    }
}

#[test]
fn without_traffic_the_page_only_words_the_result() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.deploy(shop("2"), UNVISITED, BROKEN_UNVISITED), DeployState::Succeeded);
    assert_eq!(fixture.finding().expect("a finding").to_string(), "its page answers 500");
    assert_eq!(fixture.sim.verdict(fixture.env).health, EnvHealth::Healthy);
}

#[test]
fn deploy_is_not_blamed_for_failures_that_begin_later() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.deploy(shop("2"), WORKING, WORKING), DeployState::Succeeded);

    let trial = RequestCounts { total: 400, ..BROKEN.counts };
    fixture.run(WORKING, Behaviour { trial, ..BROKEN });
    assert_eq!((fixture.sim.verdict(fixture.env).health, fixture.finding()), (EnvHealth::Down, None));
}

#[test]
fn failures_are_only_reported_with_recreate_or_without_the_check() {
    let mut recreating = shop("2");
    recreating.deploy.strategy = Strategy::Recreate;
    let mut unchecked = shop("2");
    unchecked.deploy.check_answers = false;

    for manifest in [recreating, unchecked] {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.deploy(manifest, WORKING, BROKEN), DeployState::Succeeded);
        assert!(matches!(fixture.finding(), Some(DeployAnswers::Failures { failed: 300, .. })));
        let hint = plan::undo_hint(&fixture.sim.state, fixture.sim.latest_deploy(fixture.env));
        assert!(hint.expect("a hint").starts_with("holdfast rollback 1"));
    }
}

#[test]
fn failure_by_answers_and_its_switch_wait_for_the_upgrade() {
    let mut fixture = Fixture::new();
    fixture.deploy(shop("2"), WORKING, BROKEN);
    let mut unchecked = shop("3");
    unchecked.deploy.check_answers = false;
    fixture.sim.apply(unchecked).expect("accepted");

    let events = fixture.sim.log.iter().map(|envelope| &envelope.event);
    let gated: Vec<&str> =
        events.filter(|event| event.feature().is_some()).map(|event| event.kind()).collect();
    assert!(gated.ends_with(&["deploy.failed", "release.created"]), "{gated:?}");
}

#[test]
fn rollback_is_never_stopped() {
    let mut fixture = Fixture::new();
    fixture.deploy(shop("2"), WORKING, WORKING);
    let rollback = DeployCommand::Rollback {
        restrictions: Default::default(),
        env: fixture.env,
        release: None,
        ports: Ports::default(),
    };
    fixture.sim.ok(Command::Deploy(rollback));
    assert_eq!(fixture.run(BROKEN, WORKING), DeployState::Succeeded);
    assert_eq!(fixture.ready_releases(), [1, 1, 1]);
}
