//! What restarts a database or lets its standby take over, when it is not healthy, and what a preview's database may do.

use super::{Fixture, db, mib, volume};
use crate::{previews::preview, sim_cluster::name};
use holdfast_domain::{
    Command, DeployCommand, Ports, plan,
    state::DeployState,
    volumes::{
        VolumeCommand,
        moves::MOVE_SOURCE_KEPT,
        standby::{PairAction, PairCommand, PromotionKind, StandbyPhase},
    },
};
use holdfast_types::{
    DurationMs, EnvHealth, VolumeId,
    database::{DatabaseUsage, Refusal},
    manifest::{Database, Engine, Manifest, Process, ProxyProtocol, StandbyMode},
    standby::{Link, PairStatus, PrimaryStatus, StandbyState, StandbyStatus},
    volume::{DesiredVolume, Snapshot, Usage},
};
use std::sync::Arc;

/// A database with `pg_cron`, and with a route.
fn routed() -> Manifest {
    let mut manifest = Manifest { volumes: vec![volume("db", 1024)], ..db("1", 1) };
    for process in manifest.processes.values_mut() {
        process.database = Some(Database {
            engine: Engine::Postgres,
            version: 18,
            extensions: vec!["pg_cron".to_owned()],
            settings: Default::default(),
            copy_from: None,
            copy_to_previews: false,
            isolated: false,
            standby: None,
        });
    }
    manifest
}

fn private() -> Manifest {
    Manifest { routes: Vec::new(), ..routed() }
}

fn with_private_database() -> Fixture {
    let mut fixture = Fixture::new(2);
    for pool in fixture.pools.values_mut() {
        *pool = 8192;
    }
    assert_eq!(fixture.deploy(private()), DeployState::Succeeded, "{}", fixture.explained());
    fixture
}

#[test]
fn route_comes_and_goes_without_a_restart() {
    let mut fixture = with_private_database();
    let instances = fixture.ready();

    assert_eq!(fixture.deploy(routed()), DeployState::Succeeded, "{}", fixture.explained());
    let edge_plan = holdfast_domain::node_plans::edge_plan(&fixture.sim.state, "test");
    assert_eq!(edge_plan.routes.values().map(|route| route.backends.len()).sum::<usize>(), 1);

    assert_eq!(fixture.deploy(private()), DeployState::Succeeded, "{}", fixture.explained());
    assert_eq!(fixture.ready(), instances);
}

#[test]
fn route_restarts_it_before_finalising_or_with_a_proxy_header() {
    let mut fixture = with_private_database();
    let instances = fixture.ready();
    let mut with_header = routed();
    with_header.routes[0].proxy_protocol = ProxyProtocol::V2;
    fixture.deploy(with_header);
    assert_ne!(fixture.ready(), instances);

    let mut fixture = with_private_database();
    let instances = fixture.ready();
    fixture.sim.state.format = 1;
    fixture.deploy(routed());
    assert_ne!(fixture.ready(), instances);
}

#[test]
fn only_a_preview_has_its_cron_jobs_turned_off() {
    let mut fixture = with_private_database();
    fixture.sim.ok(preview(&fixture.sim, "pr-1", private()));
    fixture.seconds(20);

    assert_eq!(fixture.running.len(), 2);
    for (_, spec) in fixture.running.values() {
        let settings = &spec.database.as_ref().expect("a database").settings;
        assert_eq!(settings.contains_key("cron.launch_active_jobs"), spec.env.as_str() == "pr-1");
    }
}

/// The lease of the database's host has this usage of its volume, and the alerts follow.
fn report_usage(fixture: &mut Fixture, usage: Usage) {
    let (id, volume) = fixture.sim.state.volumes.named(fixture.env(), &name("db"), 0).expect("it exists");
    let node = volume.node;
    let volumes = fixture.sim.agent_status(node).volumes.as_mut().expect("it has volumes");
    Arc::make_mut(volumes).usage.insert(id, usage);

    for step in plan::alerts(&fixture.sim.state, &fixture.sim.observed, fixture.sim.now) {
        fixture.sim.step(step);
    }
}

/// The health of the environment, and its reasons as sentences.
fn verdict(fixture: &Fixture) -> (EnvHealth, String) {
    let verdict = fixture.sim.verdict(fixture.env());
    let reasons: Vec<String> = verdict.reasons.iter().map(|reason| reason.fault.to_string()).collect();
    (verdict.health, reasons.join("\n"))
}

#[test]
fn database_that_refuses_clients_is_degraded_and_left_running() {
    let mut fixture = with_private_database();
    let refusal = Some(Refusal::ServerLimit { open: 6, max: 10 });
    let database = Some(DatabaseUsage { refusal, ..DatabaseUsage::default() });
    report_usage(&mut fixture, Usage { database, ..Usage::default() });

    let (health, reasons) = verdict(&fixture);
    assert_eq!(health, EnvHealth::Degraded);
    assert!(reasons.starts_with("db refuses new clients: 6 of 10 connections"), "{reasons}");
    assert!(fixture.sim.verdict(fixture.env()).is_converged());
    assert_eq!(fixture.sim.rollout(fixture.env()), []);

    report_usage(&mut fixture, Usage::default());
    assert_eq!(verdict(&fixture).0, EnvHealth::Healthy);
}

#[test]
fn stopped_database_degrades_an_app_that_runs() {
    let mut fixture = with_private_database();
    let mut manifest = private();
    manifest.processes.insert(name("worker"), Process::new(mib(64)));
    assert_eq!(fixture.deploy(manifest), DeployState::Succeeded, "{}", fixture.explained());

    for (process, expected) in [("db", EnvHealth::Degraded), ("worker", EnvHealth::Stopped)] {
        let stop = DeployCommand::Stop { env: fixture.env(), processes: [name(process)].into() };
        fixture.sim.ok(Command::Deploy(stop));
        fixture.seconds(30);
        let (health, reasons) = verdict(&fixture);
        assert_eq!(health, expected, "{reasons}");
        assert_eq!(reasons.contains("db is stopped"), expected == EnvHealth::Degraded, "{reasons}");
    }
}

#[test]
fn verdict_has_the_present_figure_of_a_full_volume() {
    let mut fixture = with_private_database();
    for (used, free, figure) in [(91, 9, "is 91 % full"), (100, 0, "is 100 % full"), (89, 11, "is 89 % full")]
    {
        report_usage(&mut fixture, Usage { used: mib(used), free: mib(free), ..Usage::default() });
        let (health, reasons) = verdict(&fixture);
        assert!(health == EnvHealth::Degraded && reasons.contains(figure), "{health}: {reasons}");
    }
}

/// A database with an eligible standby, and what the agents of the two report.
struct PairFixture {
    hosts: Fixture,
    primary: VolumeId,
    status: PrimaryStatus,
    standby_state: StandbyState,
}

impl PairFixture {
    fn new() -> Self {
        let mut hosts = Fixture::new(2);
        hosts.pools.values_mut().for_each(|pool| *pool = 8192);
        assert_eq!(hosts.deploy(Self::manifest("1")), DeployState::Succeeded, "{}", hosts.explained());
        let (primary, _) = hosts.sim.state.volumes.named(hosts.env(), &name("db"), 0).expect("it exists");
        let status = PrimaryStatus { link: Link::Proven, ..PrimaryStatus::default() };

        let mut pair = Self { hosts, primary, status, standby_state: StandbyState::Following };
        pair.submit(PairAction::Join);
        pair.seconds(2);
        assert_eq!(pair.phase(), Some(StandbyPhase::Eligible));
        pair
    }

    fn manifest(tag: &str) -> Manifest {
        let mut manifest = Manifest { image: db(tag, 1).image, ..private() };
        for database in manifest.processes.values_mut().filter_map(|process| process.database.as_mut()) {
            database.standby = Some(StandbyMode::Automatic);
        }
        manifest
    }

    fn volume(&self) -> &holdfast_domain::volumes::Volume {
        &self.hosts.sim.state.volumes.all[&self.primary]
    }

    fn phase(&self) -> Option<StandbyPhase> {
        Some(self.volume().standby()?.phase)
    }

    fn promotion(&self) -> Option<PromotionKind> {
        Some(self.phase()?.attempt()?.kind)
    }

    fn submit(&mut self, action: PairAction) {
        let step = self.volume().pair.as_ref().expect("a pair").step;
        let command = PairCommand { primary: self.primary, step, action };
        self.hosts.sim.ok(Command::Volume(VolumeCommand::Pair(command)));
    }

    fn seconds(&mut self, count: u32) {
        for _ in 0..count {
            self.hosts.sim.wait(DurationMs::from_secs(1));
            self.lease();
            for node in self.hosts.nodes.clone() {
                self.hosts.agent(node);
            }
            self.hosts.sim.plan();
        }
    }

    fn lease(&mut self) {
        self.hosts.lease();
        let step = self.volume().pair.as_ref().expect("a pair").step;
        let Some(standby) = self.volume().standby() else { return };
        let statuses = [
            (self.primary, PairStatus::Primary(PrimaryStatus { step, ..self.status })),
            (standby.volume, PairStatus::Standby(StandbyStatus { step, state: self.standby_state })),
        ];
        for (id, status) in statuses {
            let node = self.hosts.sim.state.volumes.all[&id].node;
            let volumes = self.hosts.sim.agent_status(node).volumes.as_mut().expect("a pool");
            Arc::make_mut(volumes).pairs.insert(id, status);
        }
    }

    /// Restarts the database, and has its agents report it as down from then on.
    fn restart_slowly(&mut self) {
        let restart = DeployCommand::Restart { env: self.hosts.env(), ports: Ports::default() };
        self.hosts.sim.ok(Command::Deploy(restart));
        self.seconds(1);
        self.status = PrimaryStatus { is_down: true, ..PrimaryStatus::default() };
        self.standby_state = StandbyState::PrimarySilent;
    }
}

#[test]
fn lease_from_a_slow_start_causes_no_failover() {
    let mut pair = PairFixture::new();
    let old = pair.volume().instances[0];
    pair.restart_slowly();
    for _ in 0..12 {
        pair.seconds(1);
        assert_eq!(pair.promotion(), None);
    }
    assert!(pair.hosts.ready().iter().any(|(_, id)| *id != old && pair.volume().instances == [*id]));
}

#[test]
fn primary_that_stays_down_after_its_start_fails_over() {
    let mut pair = PairFixture::new();
    pair.status.is_down = true;
    pair.seconds(1);
    assert_eq!(pair.promotion(), Some(PromotionKind::Failover));
}

#[test]
fn one_late_lease_in_a_restart_causes_no_failover() {
    let mut pair = PairFixture::new();
    pair.restart_slowly();
    let node = pair.volume().node;
    for (silence, promotion) in [(4, None), (10, Some(PromotionKind::Failover))] {
        let last = pair.hosts.sim.now;
        pair.hosts.sim.wait(DurationMs::from_secs(silence));
        pair.lease();
        pair.hosts.sim.agent_status(node).last = last;
        pair.hosts.sim.plan();
        assert_eq!(pair.promotion(), promotion, "after {silence} s");
    }
}

#[test]
fn logical_slots_make_a_deploy_restart_in_place() {
    for has_logical_slots in [false, true] {
        let mut pair = PairFixture::new();
        let old = pair.volume().instances[0];
        pair.status.has_logical_slots = has_logical_slots;
        pair.seconds(1);
        pair.hosts.sim.apply(PairFixture::manifest("2")).expect("accepted");

        let mut phases = Vec::new();
        while phases.len() < 15 && pair.promotion().is_none() {
            let is_following = pair.phase() == Some(StandbyPhase::Following);
            pair.status.link = if is_following { Link::CaughtUp } else { Link::Proven };
            pair.hosts.follow_points();
            pair.seconds(1);
            phases.push(pair.phase());
        }
        let has_switched = pair.promotion() == Some(PromotionKind::Switchover);
        let has_restarted = pair.volume().instances.iter().any(|id| *id != old);
        assert_eq!([has_restarted, !has_switched], [has_logical_slots; 2], "{phases:?}");
    }
}

#[test]
fn snapshots_of_users_keep_a_former_primary() {
    let mut pair = PairFixture::new();
    let at = pair.hosts.sim.now;
    let pause = DurationMs::default();
    let manual = Snapshot { number: 99, at, before_release: None, point: None, size: mib(1), pause };
    pair.hosts.report(pair.primary, |report| report.snapshots.push(manual));
    pair.status.is_down = true;
    pair.standby_state = StandbyState::Sealed;
    pair.seconds(2);
    assert!(pair.volume().is_former_primary());

    pair.hosts.seconds(10);
    pair.hosts.sim.wait(MOVE_SOURCE_KEPT);
    pair.hosts.seconds(5);
    assert_eq!(pair.volume().desired, DesiredVolume::Fenced);
}
