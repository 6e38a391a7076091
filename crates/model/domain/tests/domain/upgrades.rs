//! Upgrades of Holdfast itself: their order, what stops them, and finalising.

use crate::sim_cluster::{SimCluster, confirmed, manifest};
use holdfast_domain::{
    Actor, Command, Event, Feature,
    upgrades::{
        self, End, Host, Next, Obstacle, Plan, Process, Step, Survey, Upgrade, UpgradeCommand, UpgradeEvent,
        Wait,
    },
};
use holdfast_types::{
    DurationMs, NodeId,
    limits::EVENT_FORMAT,
    plan::NodeRole,
    upgrade::{Attempt, AttemptState, Installation, Installer, ProgramVersion},
};
use std::collections::{BTreeMap, BTreeSet};

const URL: &str = "https://releases.example";

fn version(text: &str) -> ProgramVersion {
    text.parse().expect("a version")
}

/// A sample of each event.
pub fn events() -> Vec<Event> {
    let node = NodeId::from_u128(3);
    let processes = vec![Process::Server(node), Process::Node(node, NodeRole::Edge)];
    let hosts = vec![Host { name: "one".into(), version: Some(version("1.0.0")), processes }];
    let plan = Plan { cluster: "log".into(), to: version("1.1.0"), release_url: URL.into(), hosts };
    let steps = [
        Step::BackedUp { location: "one:/backups".into() },
        Step::HostStarted { host: 0 },
        Step::HostUpgraded { host: 0 },
        Step::Ended(End::Finished),
        Step::Ended(End::Stopped { why: "It crashed.".into() }),
    ];
    let mut events = vec![UpgradeEvent::Started { plan: plan.into(), confirmed: confirmed("") }];
    events.extend(steps.map(UpgradeEvent::Progressed));
    events.push(UpgradeEvent::Finalised { version: version("1.1.0"), confirmed: confirmed("") });
    events.into_iter().map(Event::Upgrade).collect()
}

/// The hosts a, b and c have servers, of which that of a leads. The host d has none. All run 1.0.0.
struct Fixture {
    sim: SimCluster,
    survey: Survey,
}

impl Fixture {
    fn new() -> Self {
        let mut sim = SimCluster::new();
        let mut servers = BTreeMap::new();
        let mut reports = BTreeMap::new();
        for (name, number) in ["a", "b", "c", "d"].into_iter().zip(1..) {
            let node = sim.add_host(name, 1024);
            let mut processes =
                vec![Process::Node(node, NodeRole::Agent), Process::Node(node, NodeRole::Edge)];
            if name != "d" {
                servers.insert(NodeId::from_u128(number), name.to_owned());
                processes.push(Process::Server(NodeId::from_u128(number)));
            }
            let installer =
                Installer { host: name.into(), oldest: version("1.0.0"), has_key: true, attempt: None };
            let report = Installation { version: version("1.0.0"), installer: Some(installer) };
            reports.extend(processes.into_iter().map(|process| (process, report.clone())));
        }
        let leader = NodeId::from_u128(1);
        Self {
            sim,
            survey: Survey { cluster: "log".into(), servers, leader, needs_handover: false, reports },
        }
    }

    fn plan(&self, to: &str) -> Result<Plan, Obstacle> {
        self.survey.plan(&self.sim.state, version(to), URL.into())
    }

    fn planned_hosts(&self, to: &str) -> Result<String, Obstacle> {
        Ok(self.plan(to)?.hosts.into_iter().map(|host| host.name).collect())
    }

    fn start(&mut self, to: &str) {
        let plan = self.plan(to).expect("a plan");
        self.sim.ok(Command::Upgrade(UpgradeCommand::Start { plan, confirmed: confirmed("") }));
    }

    fn upgrade(&self) -> &Upgrade {
        self.sim.state.upgrades.last.as_ref().expect("an upgrade")
    }

    /// Lets the leader work until it waits, or the upgrade has ended.
    fn lead(&mut self) -> Option<Wait> {
        loop {
            let upgrade = self.sim.state.upgrades.running()?;
            let step = match upgrades::next(upgrade, &self.survey, self.sim.now) {
                Next::Wait(wait) => return Some(wait),
                Next::Record(step) => step,
                Next::BackUp => Step::BackedUp { location: "here".into() },
            };
            let command = Command::Upgrade(UpgradeCommand::Progress { after: upgrade.changed, step });
            assert_eq!(self.sim.submit_by(Actor::System, command).expect("accepted").len(), 1);
        }
    }

    /// Ends all orders that hosts have in this state. Returns the names of those hosts.
    fn install(&mut self, state: &AttemptState) -> String {
        let mut hosts = BTreeSet::new();
        for (process, report) in &mut self.survey.reports {
            let Some(order) = self.sim.state.upgrades.installer_plan(*process, &self.survey.cluster).order
            else {
                continue;
            };
            let installer = report.installer.as_mut().expect("an installer");
            installer.attempt = Some(Attempt { order: order.id, state: state.clone() });
            hosts.insert(installer.host.clone());
            if *state == AttemptState::Succeeded {
                report.version = order.version;
            }
        }
        hosts.into_iter().collect()
    }

    fn turn(&mut self) -> String {
        self.lead();
        self.install(&AttemptState::Succeeded)
    }

    fn silence(&mut self, host: &str) {
        self.survey.reports.retain(|_, report| report.installer.as_ref().is_some_and(|it| it.host != host));
    }

    fn stopped_because(&mut self) -> String {
        assert_eq!(self.turn(), "", "no host has an order");
        match &self.upgrade().end {
            Some(End::Stopped { why }) => why.clone(),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn hosts_take_turns_after_the_backup_and_the_leader_is_last() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.planned_hosts("1.1.0").as_deref(), Ok("dbca"));
    fixture.start("1.1.0");
    assert_eq!(upgrades::next(fixture.upgrade(), &fixture.survey, fixture.sim.now), Next::BackUp);
    assert_eq!(fixture.install(&AttemptState::Succeeded), "");
    assert_eq!(fixture.plan("1.2.0"), Err(Obstacle::Running(version("1.1.0"))));
    assert_eq!(fixture.turn(), "d");
    fixture.survey.leader = NodeId::from_u128(2);
    assert_eq!([(); 4].map(|()| fixture.turn()), ["c", "a", "b", ""]);
    assert_eq!(fixture.upgrade().end, Some(End::Finished));
}

#[test]
fn turn_ends_only_when_no_process_reports_a_running_installer() {
    let mut fixture = Fixture::new();
    fixture.start("1.1.0");
    fixture.turn();
    let edge = Process::Node(fixture.sim.node_named("d"), NodeRole::Edge);
    let late =
        fixture.survey.reports.get_mut(&edge).and_then(|report| report.installer.as_mut()?.attempt.as_mut());
    late.expect("an attempt").state = AttemptState::Running;
    assert_eq!(fixture.lead(), Some(Wait::Installer("d".into())));
}

#[test]
fn failed_host_stops_the_upgrade_until_a_person_tries_again() {
    let mut fixture = Fixture::new();
    fixture.start("1.1.0");
    fixture.turn();
    fixture.lead();
    fixture.install(&AttemptState::Failed("It crashed.".into()));
    assert_eq!(fixture.stopped_because(), "b: It crashed.");
    assert!(matches!(fixture.survey.common_version(&fixture.sim.state), Err(Obstacle::Mixed { .. })));
    assert_eq!(fixture.planned_hosts("1.0.0").as_deref(), Ok("d"));
    fixture.start("1.1.0");
    assert_eq!(fixture.turn(), "b", "the old failure does not count for the new order");
}

#[test]
fn silent_server_or_upgraded_host_holds_the_next_turn_back() {
    for silent in ["c", "d"] {
        let mut fixture = Fixture::new();
        fixture.start("1.1.0");
        fixture.turn();
        fixture.turn();
        fixture.silence(silent);
        assert_eq!(fixture.survey.hosts(&fixture.sim.state).len(), 4);
        assert_eq!(fixture.lead(), Some(Wait::Silent(silent.into())));
        fixture.sim.wait(upgrades::STEP_TIMEOUT);
        fixture.sim.wait(DurationMs::from_secs(1));
        assert_eq!(fixture.stopped_because(), format!("It has waited 45m for {silent} to answer."));
    }
}

#[test]
fn silent_node_is_left_out_only_when_it_is_offline() {
    let mut fixture = Fixture::new();
    let node = fixture.sim.node_named("d");
    fixture.survey.reports.remove(&Process::Node(node, NodeRole::Agent));
    assert_eq!(fixture.planned_hosts("1.1.0").as_deref(), Ok("dbca"), "its edge can take the order");
    fixture.silence("d");
    assert_eq!(fixture.plan("1.1.0"), Err(Obstacle::Silent("d".into())), "the leader may just have started");
    fixture.sim.machines.remove(&node);
    fixture.sim.run(60);
    assert_eq!(fixture.planned_hosts("1.1.0").as_deref(), Ok("bca"));
    assert_eq!(fixture.survey.common_version(&fixture.sim.state), Err(Obstacle::Silent("d".into())));
}

#[test]
fn leader_waits_for_a_handover_where_operators_decide_who_leads() {
    let mut fixture = Fixture::new();
    fixture.survey.needs_handover = true;
    fixture.start("1.1.0");
    assert_eq!([(); 3].map(|()| fixture.turn()), ["d", "b", "c"]);
    assert_eq!(fixture.lead(), Some(Wait::Handover("a".into())));
    fixture.survey.leader = NodeId::from_u128(2);
    assert_eq!(fixture.turn(), "a");
}

#[test]
fn restored_log_does_not_go_on_with_its_upgrade() {
    let mut fixture = Fixture::new();
    fixture.start("1.1.0");
    fixture.lead();
    fixture.survey.cluster = "restored".into();
    assert_eq!(fixture.install(&AttemptState::Succeeded), "");
    assert!(fixture.stopped_because().contains("restored"));
}

#[test]
fn stopped_upgrade_takes_no_late_step_and_waits_for_its_installer() {
    let mut fixture = Fixture::new();
    fixture.start("1.1.0");
    fixture.lead();
    fixture.install(&AttemptState::Running);
    let late =
        UpgradeCommand::Progress { after: fixture.upgrade().changed, step: Step::HostStarted { host: 1 } };
    fixture.sim.ok(Command::Upgrade(UpgradeCommand::Stop));
    assert_eq!(fixture.sim.submit_by(Actor::System, Command::Upgrade(late)), Ok(Vec::new()));
    assert_eq!(fixture.plan("1.1.0"), Err(Obstacle::Installing("d".into())));
}

#[test]
fn gate_is_open_on_a_new_cluster() {
    let state = Fixture::new().sim.state.clone();
    assert_eq!(state.require(Feature::V1_2), Ok(()));
    assert_eq!(state.required_version(), version("1.2.0"));
    assert!(state.required_version() <= ProgramVersion::built());
}

#[test]
fn cluster_of_1_1_has_only_the_newer_gate_closed() {
    let mut state = Fixture::new().sim.state.clone();
    state.format = 2;

    assert_eq!(state.required_version(), version("1.1.0"));
    assert_eq!(state.require_features_of(&[Event::FormatRaised { format: 2 }]), Ok(()));
    let refusal = state.require_features_of(&[Event::FormatRaised { format: 3 }]).expect_err("closed");
    assert!(refusal.to_string().contains("1.2.0"), "{refusal}");
}

#[test]
fn gate_is_closed_until_the_upgrade_is_finalised() {
    let mut fixture = Fixture::new();
    fixture.sim.state.format = 1;
    fixture.start("1.1.0");
    while !fixture.turn().is_empty() {}

    let old_event = Event::FormatRaised { format: 1 };
    let events = [old_event.clone(), Event::FormatRaised { format: 2 }];
    let state = &fixture.sim.state;
    assert_eq!(state.required_version(), version("1.0.0"));
    assert_eq!(state.require_features_of(&events[..1]), Ok(()));
    let refusal = state.require_features_of(&events).expect_err("the gate is closed").to_string();
    assert!(refusal.contains("1.1.0") && refusal.ends_with("holdfast upgrade finalise"), "{refusal}");

    let finalise =
        UpgradeCommand::Finalise { version: version("1.1.0"), format: 2, confirmed: confirmed("") };
    fixture.sim.ok(Command::Upgrade(finalise));
    assert_eq!(fixture.sim.state.require_features_of(&events), Ok(()));

    let lowering = fixture.sim.envelope(old_event);
    fixture.sim.state.apply(&lowering);
    assert!(fixture.sim.state.supports(Feature::V1_1), "the format never falls");
}

#[test]
fn only_finalising_raises_the_format_and_ends_the_way_back() {
    let mut fixture = Fixture::new();
    let new = version("1.1.0");
    let finalise = Command::Upgrade(UpgradeCommand::Finalise {
        version: new,
        format: EVENT_FORMAT + 1,
        confirmed: confirmed(""),
    });
    fixture.start("1.1.0");
    assert!(fixture.sim.submit(finalise.clone()).is_err());
    while !fixture.turn().is_empty() {}
    assert_eq!(fixture.sim.state.format, EVENT_FORMAT);
    let plan = fixture.plan("1.0.0").expect("there is a way back");

    assert_eq!(fixture.survey.common_version(&fixture.sim.state), Ok(new));
    fixture.sim.ok(finalise);
    assert_eq!(fixture.sim.state.format, EVENT_FORMAT + 1);
    assert_eq!(fixture.plan("1.0.0"), Err(Obstacle::TooOld { to: version("1.0.0"), oldest: new }));
    assert!(
        fixture
            .sim
            .submit(Command::Upgrade(UpgradeCommand::Start { plan, confirmed: confirmed("") }))
            .is_err()
    );
}

#[test]
fn silent_host_keeps_its_instances_for_three_minutes_of_its_turn() {
    let mut fixture = Fixture::new();
    fixture.sim.apply(manifest("shop", "1", &[("web", 4, 64)], None)).expect("applied");
    fixture.sim.run(40);
    fixture.start("1.1.0");
    fixture.lead();
    let mut sim = fixture.sim;
    let [other, upgrading] = ["c", "d"].map(|name| sim.node_named(name));
    sim.machine(other).up = false;
    sim.machine(upgrading).up = false;
    let began = sim.now;
    let placed_elsewhere_after = |seconds| {
        while sim.now.since(began) < DurationMs::from_secs(seconds) {
            sim.run(1);
        }
        sim.state.instances.values().filter(|it| ![other, upgrading].contains(&it.node)).count()
    };
    assert_eq!([0, 30, 180, 210].map(placed_elsewhere_after), [2, 3, 3, 4]);
}
