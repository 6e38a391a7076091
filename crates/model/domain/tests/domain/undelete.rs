//! Deleted apps and environments: what is kept, how it comes back, and when it is purged.

use crate::{
    host_owners::grant,
    http_routes::app,
    previews::preview,
    quotas::{self, MIB},
    sim_cluster::{SimCluster, confirmed, kinds, manifest, name, scale},
};
use holdfast_domain::{
    AppCommand, ClusterCommand, Command, Content, Countdown, DeployCommand, Event, Ports, Rejection,
    SpentRequests,
    undelete::{
        KEPT_FOR, KEPT_MAX, KEPT_PER_APP_MAX, KeptId, TakenRoutes, UndeleteCommand, UndeleteEvent,
        UndeleteRefusal,
    },
    volumes::{HAS_PROVEN_COPY, Rooms},
};
use holdfast_types::{
    AppId, ByteSize, DurationMs, EnvId, Timestamp, VolumeId,
    manifest::{Manifest, Process, RouteMode, Task, When},
    microvm::MicroVm,
    plan::Change,
    quota::Resource,
    run::{Outcome as RunOutcome, RunEnd},
};

type Outcome = Result<Vec<Event>, Rejection>;

const HOUR: DurationMs = DurationMs::from_secs(3600);
const YEAR: DurationMs = DurationMs::from_secs(365 * 86_400);

pub fn events() -> Vec<Event> {
    let app = AppId::from_u128(3);
    let env = EnvId::from_u128(4);
    let volume = VolumeId::from_u128(5);
    let events = [
        UndeleteEvent::EnvKept { env, left: KEPT_FOR, with_app: true },
        UndeleteEvent::VolumeKept { volume, left: KEPT_FOR },
        UndeleteEvent::Aged { id: KeptId::Env(env), left: HOUR },
        UndeleteEvent::Purged { id: KeptId::Volume(volume), confirmed: Some(confirmed("full")) },
        UndeleteEvent::AppUndeleted { app },
        UndeleteEvent::EnvUndeleted { env, app, name: name("prod") },
        UndeleteEvent::VolumeUndeleted { volume, name: name("data") },
    ];
    events.map(Event::Undelete).into()
}

impl SimCluster {
    /// Submits a deletion as the API does without `--purge`.
    pub fn keep(&mut self, delete: Command) -> Outcome {
        let rooms = Rooms::of(&self.observed);
        self.submit(Command::Undelete(UndeleteCommand::Keep { delete: Box::new(delete), rooms }))
    }

    /// Deletes an environment, and keeps it.
    pub fn keep_env(&mut self, env: EnvId) -> Outcome {
        let shown = Content::of_env(&self.state, env);
        let confirmed = Some(self.confirmed(&[HAS_PROVEN_COPY]));
        self.keep(Command::App(AppCommand::DeleteEnvironment { env, shown, confirmed }))
    }

    /// Deletes the app of an environment, and keeps it.
    pub fn keep_app_of(&mut self, env: EnvId) -> Outcome {
        let app = self.state.envs[&env].app;
        let shown = Content::of_app(&self.state, app);
        let confirmed = Some(self.confirmed(&[HAS_PROVEN_COPY]));
        self.keep(Command::App(AppCommand::Delete { app, shown, confirmed }))
    }

    pub fn undelete(&mut self, id: KeptId, new_name: Option<&str>) -> Outcome {
        self.bring_back(vec![id], new_name, TakenRoutes::Refuse)
    }

    fn bring_back(&mut self, ids: Vec<KeptId>, new_name: Option<&str>, taken_routes: TakenRoutes) -> Outcome {
        let name = new_name.map(name);
        let ports = Ports::known(&self.state, &self.observed);
        self.submit(Command::Undelete(UndeleteCommand::BringBack { ids, name, taken_routes, ports }))
    }

    pub fn purge(&mut self, id: KeptId) {
        self.ok(Command::Undelete(UndeleteCommand::Purge { ids: vec![id], confirmed: self.confirmed(&[]) }));
    }
}

fn shop(tag: &str) -> Manifest {
    manifest("shop", tag, &[("web", 1, 64)], Some("shop.test"))
}

/// A cluster in which `shop/prod` serves, and the steady clock of its leader.
struct Fixture {
    sim: SimCluster,
    env: EnvId,
    countdown: Countdown,
    steady: Timestamp,
}

impl Fixture {
    fn new(manifest: Manifest) -> Self {
        let mut sim = SimCluster::new();
        sim.add_host("one", 2048);
        sim.apply(manifest).expect("applied");
        sim.run(20);
        Self { env: sim.env("shop", "prod"), sim, countdown: Countdown::default(), steady: Timestamp::ZERO }
    }

    /// The same after the app was deleted and its instances have gone.
    fn deleted(manifest: Manifest) -> Self {
        let mut fixture = Self::new(manifest);
        fixture.delete();
        fixture
    }

    fn delete(&mut self) {
        self.sim.keep_app_of(self.env).expect("deleted");
        self.sim.run(60);
        assert_eq!(self.sim.state.instances_of(self.env).count(), 0);
    }

    fn undelete(&mut self, new_name: Option<&str>) -> Outcome {
        let events = self.sim.undelete(KeptId::Env(self.env), new_name)?;
        self.sim.run(30);
        Ok(events)
    }

    /// Asserts that the environment has settled with this many instances.
    #[track_caller]
    fn assert_serves(&self, replicas: usize) {
        assert!(!self.sim.state.envs[&self.env].is_unsettled(), "{:?}", self.sim.explain(self.env));
        let live = self.sim.state.replicas_of(self.env).filter(|(_, instance)| instance.is_live());
        assert_eq!(live.count(), replicas);
    }

    fn routes(&self) -> usize {
        self.sim.state.routes_of(self.env).count()
    }

    /// Lets this many hours pass. Returns whether the environment is still kept.
    fn is_kept_after(&mut self, hours: u32) -> bool {
        for _ in 0..hours {
            self.count_down();
            self.sim.wait(HOUR);
            self.steady = self.steady.plus(HOUR);
            self.count_down();
        }
        self.sim.state.kept_env(self.env).is_some()
    }

    fn count_down(&mut self) {
        for step in self.countdown.steps(&self.sim.state, self.sim.now, self.steady) {
            self.sim.step(step);
        }
    }
}

#[test]
fn app_comes_back_with_its_routes_scale_and_releases() {
    let mut fixture = Fixture::new(shop("1"));
    fixture.sim.apply(shop("2")).expect("applied");
    fixture.sim.run(30);
    fixture.sim.ok(scale(fixture.env, "web", 3));
    let before = fixture.sim.state.envs[&fixture.env].clone();

    fixture.delete();
    assert!(fixture.sim.state.app_names.is_empty() && fixture.sim.state.routes.is_empty());
    assert_eq!(quotas::used(&fixture.sim, Resource::Memory), 0);

    let events = fixture.undelete(None).expect("undeleted");
    assert_eq!(kinds(&events)[..2], ["app.undeleted", "environment.undeleted"]);
    fixture.assert_serves(3);
    assert_eq!(fixture.routes(), 1);

    let state = &fixture.sim.state;
    let after = &state.envs[&fixture.sim.env("shop", "prod")];
    assert_eq!(
        (after.app, &after.releases, &after.promoted),
        (before.app, &before.releases, &before.promoted)
    );
    assert_eq!(state.rollback_target(after), Some(before.releases[0]));
    assert_eq!(fixture.sim.views.deploys().envs[&fixture.env].len(), 3);
    assert!(state.kept.is_empty());
    fixture.sim.assert_replays();
}

#[test]
fn undelete_works_while_the_old_instances_still_stop() {
    for seconds in 0..6 {
        let mut fixture = Fixture::new(shop("1"));
        fixture.sim.keep_app_of(fixture.env).expect("deleted");
        fixture.sim.run(seconds);

        fixture.undelete(None).expect("undeleted");
        fixture.sim.run(30);
        fixture.assert_serves(1);
    }
}

#[test]
fn all_environments_of_an_app_come_back_in_one_command() {
    let mut fixture = Fixture::new(shop("1"));
    let sim = &mut fixture.sim;
    let staging = manifest("shop", "1", &[("web", 1, 64)], Some("staging.test"));
    let images = crate::sim_cluster::pins(&staging);
    let manifest = Box::new(staging);
    let ports = Ports::default();
    sim.ok(Command::Deploy(DeployCommand::Apply {
        org: sim.org,
        env: name("staging"),
        manifest,
        images,
        ports,
    }));
    sim.ok(preview(sim, "pr-1", crate::sim_cluster::manifest("shop", "1", &[("web", 1, 64)], None)));
    fixture.delete();

    let ids: Vec<KeptId> = fixture.sim.state.kept.keys().copied().collect();
    assert_eq!(ids.len(), 2, "the preview is not kept");
    let renamed = fixture.sim.bring_back(ids.clone(), Some("old"), TakenRoutes::Refuse);
    assert_rejected!(renamed, Rejection::Undelete(UndeleteRefusal::OneName));

    fixture.sim.bring_back(ids, None, TakenRoutes::Refuse).expect("undeleted");
    fixture.sim.run(30);
    fixture.assert_serves(1);
    fixture.env = fixture.sim.env("shop", "staging");
    fixture.assert_serves(1);
    assert_eq!(fixture.sim.state.routes.len(), 2);
}

#[test]
fn new_app_with_the_old_name_inherits_nothing() {
    let mut nightly = shop("1");
    let task =
        Task { schedule: Some("0 3 * * *".to_owned()), ..Task::new(Process::new(ByteSize::from_mib(64))) };
    nightly.tasks.insert(name("report"), task);
    let mut fixture = Fixture::deleted(nightly);

    fixture.sim.apply(shop("2")).expect("the names are free");
    let new = fixture.sim.env("shop", "prod");
    assert_ne!(new, fixture.env);
    assert_eq!(fixture.sim.state.last_release_number(&fixture.sim.state.envs[&new]), 1);

    assert_rejected!(fixture.undelete(None), Rejection::Undelete(UndeleteRefusal::NameTaken { .. }));
    fixture.undelete(Some("prod-old")).expect("the advised name is free");
    assert_eq!(fixture.sim.env("shop", "prod-old"), fixture.env);
    fixture.assert_serves(0);
    fixture.sim.ok(Command::Deploy(DeployCommand::Start { env: fixture.env, processes: Default::default() }));
    fixture.sim.run(30);
    fixture.assert_serves(1);
    assert_eq!(fixture.routes(), 0, "the new environment keeps the host name");
    assert!(fixture.sim.state.envs[&fixture.env].holds_schedule(&name("report")));
    assert_eq!(fixture.sim.state.apps.len(), 1, "the old app is forgotten");
    fixture.sim.assert_replays();
}

#[test]
fn environment_joins_another_app_only_if_it_is_named() {
    let mut fixture = Fixture::deleted(shop("1"));
    fixture.sim.ok(preview(&fixture.sim, "pr-1", manifest("shop", "1", &[("web", 1, 64)], None)));

    assert_rejected!(fixture.undelete(None), Rejection::Undelete(UndeleteRefusal::AppTaken { .. }));
    fixture.undelete(Some("prod")).expect("undeleted");
    assert_eq!(fixture.routes(), 1);
}

#[test]
fn taken_route_is_refused_or_left_out() {
    let mut fixture = Fixture::deleted(shop("1"));
    fixture.sim.apply(manifest("blog", "1", &[("web", 1, 64)], Some("shop.test"))).expect("the host is free");

    assert_rejected!(fixture.undelete(None), Rejection::Undelete(UndeleteRefusal::RoutesTaken { .. }));
    fixture.sim.bring_back(vec![KeptId::Env(fixture.env)], None, TakenRoutes::Skip).expect("undeleted");
    fixture.sim.run(30);
    fixture.assert_serves(1);
    assert_eq!(fixture.routes(), 0);
}

#[test]
fn owner_takes_its_host_name_back_from_a_grantee() {
    let mut fixture = Fixture::new(app("shop", RouteMode::Http, "shop.test"));
    grant(&mut fixture.sim, "shop", "shop.test/blog", "blog").expect("granted");
    fixture.sim.apply(app("blog", RouteMode::Http, "shop.test/blog")).expect("applied");
    let before = fixture.sim.state.host_names.clone();

    fixture.delete();
    assert_ne!(fixture.sim.state.host_names, before);
    fixture.undelete(None).expect("undeleted");
    assert_eq!(fixture.sim.state.host_names, before);
    assert_eq!(fixture.routes(), 1);
}

#[test]
fn others_may_connect_to_an_undeleted_environment_again() {
    let mut open = shop("1");
    open.network.allow_from = ["blog/prod".parse().expect("a label")].into();
    let mut fixture = Fixture::new(open);
    fixture.sim.apply(manifest("blog", "1", &[("web", 1, 64)], None)).expect("applied");
    fixture.sim.run(20);
    let node = fixture.sim.node_named("one");
    let plan =
        |sim: &SimCluster| holdfast_domain::node_plans::node_plan(&sim.state, "test", node).expect("a plan");
    let before = plan(&fixture.sim);

    fixture.delete();
    assert_ne!(plan(&fixture.sim).allowed, before.allowed);
    fixture.undelete(None).expect("undeleted");
    assert_eq!(plan(&fixture.sim).allowed, before.allowed);
    assert_eq!(plan(&fixture.sim).services.envs.len(), before.services.envs.len());
}

#[test]
fn migration_does_not_run_again() {
    let mut migrated = shop("1");
    let task = Task { when: Some(When::Deploy), ..Task::new(Process::new(ByteSize::from_mib(64))) };
    migrated.tasks.insert(name("migrate"), task);
    let mut fixture = Fixture::new(migrated);
    let (run, _) = fixture.sim.state.runs.of(fixture.env).next().expect("the migration");
    fixture.sim.report(run, Change::Ended(RunEnd::new(RunOutcome::Succeeded, "done")));
    fixture.sim.run(30);
    fixture.assert_serves(1);

    fixture.delete();
    fixture.undelete(None).expect("undeleted");
    fixture.assert_serves(1);
    assert_eq!(fixture.sim.state.runs.of(fixture.env).count(), 1);
}

#[test]
fn full_quota_refuses_an_undelete() {
    let mut fixture = Fixture::deleted(shop("1"));
    quotas::set(&mut fixture.sim, Resource::Memory, 64 * MIB);
    fixture.sim.apply(manifest("blog", "1", &[("web", 1, 64)], None)).expect("the quota is free");

    assert_rejected!(fixture.undelete(None), Rejection::Quota(_));
    quotas::set(&mut fixture.sim, Resource::Memory, 128 * MIB);
    fixture.undelete(None).expect("it fits now");
}

#[test]
fn no_purge_comes_early() {
    let mut fixture = Fixture::deleted(shop("1"));
    assert!(fixture.is_kept_after(47) && !fixture.is_kept_after(1));
    let state = &fixture.sim.state;
    assert!(state.envs.is_empty() && state.apps.is_empty() && state.releases.is_empty());
    assert!(fixture.sim.views.deploys().deploys.is_empty());
    fixture.sim.assert_replays();

    // The clock jumps ahead, and is corrected later.
    let mut fixture = Fixture::deleted(shop("1"));
    fixture.sim.wait(YEAR);
    assert!(fixture.is_kept_after(10));
    let to = fixture.sim.now.minus(YEAR);
    fixture.sim.now = to;
    fixture.sim.ok(Command::Cluster(ClusterCommand::CorrectClock { to, spent: SpentRequests::default() }));
    assert!(fixture.is_kept_after(37) && !fixture.is_kept_after(1));

    // Only the leader's steady clock jumps.
    let mut fixture = Fixture::deleted(shop("1"));
    fixture.count_down();
    fixture.steady = fixture.steady.plus(YEAR);
    assert!(fixture.is_kept_after(47) && !fixture.is_kept_after(1));
}

#[test]
fn deletion_beyond_the_limit_is_refused_and_purges_nothing() {
    let mut sim = SimCluster::new();
    for number in 0..=KEPT_MAX {
        let app = format!("app-{number}");
        sim.apply(manifest(&app, "1", &[("web", 1, 64)], None)).expect("applied");
        let deleted = sim.keep_env(sim.env(&app, "prod"));
        assert_eq!(deleted.is_ok(), number < KEPT_MAX, "{deleted:?}");
    }
    assert_eq!(sim.state.kept.len(), KEPT_MAX);

    let last = sim.env(&format!("app-{KEPT_MAX}"), "prod");
    sim.purge(*sim.state.kept.keys().next().expect("one is kept"));
    sim.keep_env(last).expect("there is room now");
}

#[test]
fn one_app_cannot_use_up_the_limit_of_its_org() {
    let mut sim = SimCluster::new();
    for number in 0..=KEPT_PER_APP_MAX {
        sim.apply(manifest("junk", "1", &[("web", 1, 64)], None)).expect("applied");
        let deleted = sim.keep_app_of(sim.env("junk", "prod"));
        assert_eq!(deleted.is_ok(), number < KEPT_PER_APP_MAX, "{deleted:?}");
    }

    sim.apply(shop("1")).expect("applied");
    sim.keep_env(sim.env("shop", "prod")).expect("another app has its own share");
}

#[test]
fn another_name_is_no_way_out_of_microvms() {
    let mut fixture = Fixture::new(shop("1"));
    let required = Some(MicroVm { allow_emulation: true });
    fixture.sim.ok(crate::microvms::require(&fixture.sim, Some("shop/prod"), required));
    fixture.delete();

    let refused = fixture.undelete(Some("free"));
    assert_rejected!(refused, Rejection::Undelete(UndeleteRefusal::LeavesMicrovms { .. }));
}

#[test]
fn nothing_is_kept_until_the_upgrade_is_finalised() {
    let mut fixture = Fixture::new(shop("1"));
    fixture.sim.state.format = 1;

    let events = fixture.sim.keep_app_of(fixture.env).expect("deleted");
    assert_eq!(kinds(&events), ["route.removed", "environment.deleted", "app.deleted"]);
    assert_rejected!(fixture.undelete(None), Rejection::NotUpgraded(_));
}
