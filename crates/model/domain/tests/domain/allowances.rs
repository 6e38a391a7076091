//! Allowances: what a tenant may add to the log at once, and that no new name gives more.

use crate::{
    previews::{delete, preview},
    sim_cluster::{SimCluster, apply_command, manifest, name, scale},
};
use holdfast_domain::{
    AccessCommand, Actor, Command, DeployCommand, DeployFailure, Event, Handled, Ports, Rejection, Role,
    allowances::{Exhausted, Holder, Kind, REFILL},
    secrets::{KeyName, Preparation, Sealed, SecretsCommand, Wrapped},
};
use holdfast_types::{
    DurationMs, EnvId, RequestId, RoleScope, SecretKey, Timestamp, limits,
    manifest::{File, Manifest},
};

/// How many versions of secrets of the largest size one environment may make at once.
const LARGE_VERSIONS: usize = 15;

struct Fixture {
    sim: SimCluster,
    tenant: Actor,
}

impl Fixture {
    fn new() -> Self {
        let mut sim = SimCluster::new();
        sim.add_agent("a", 4096);
        let tenant = Actor::Token(sim.create_token(9, Role::Owner, None));
        Self { sim, tenant }
    }

    fn submit(&mut self, command: Command) -> Result<Vec<Event>, Rejection> {
        self.sim.submit_by(self.tenant, command)
    }

    fn apply(&mut self, manifest: Manifest) -> Result<Vec<Event>, Rejection> {
        self.submit(apply_command(self.sim.org, manifest, Ports::default()))
    }

    /// Sets a mebibyte of secrets, and creates the environment and the app if they are new.
    fn large_secrets(&self, app: &str, env: &str) -> Command {
        let state = &self.sim.state;
        let known_app = state.app_names.get(&(self.sim.org, name(app)));
        let known = known_app.and_then(|app| state.env_names.get(&(*app, name(env)))).copied();
        let id = known.unwrap_or_else(|| EnvId::from_u128(self.sim.log.len() as u128));
        let bundle = state.secrets.bundles.get(&id);
        let value = Sealed::from(vec![7_u8; limits::SECRET_VALUE_BYTES]);
        let key = |nth: u32| format!("KEY_{nth}").parse::<SecretKey>().expect("a name");
        Command::Secrets(SecretsCommand::Prepare(Box::new(Preparation {
            org: self.sim.org,
            app: name(app),
            name: name(env),
            env: id,
            base: bundle.map_or(0, |bundle| bundle.newest()),
            key: bundle.is_none().then(|| Wrapped { by: KeyName([1; 8]), key: vec![1_u8].into() }),
            set: (0..16).map(|nth| (key(nth), value.clone())).collect(),
            details: Default::default(),
            apply: None,
        })))
    }

    fn set_secrets(&mut self, app: &str, env: &str) -> Result<Vec<Event>, Rejection> {
        self.submit(self.large_secrets(app, env))
    }

    /// Repeats an action until an allowance refuses it. Returns how often it succeeded, and the refusal.
    fn exhaust(
        &mut self,
        mut action: impl FnMut(&mut Self, usize) -> Result<Vec<Event>, Rejection>,
    ) -> (usize, Exhausted) {
        for nth in 0..5000 {
            match action(self, nth) {
                Ok(_) => {}
                Err(Rejection::Exhausted(exhausted)) => return (nth, exhausted),
                Err(other) => panic!("{other}"),
            }
        }
        panic!("nothing was refused");
    }
}

fn shop(tag: &str) -> Manifest {
    manifest("shop", tag, &[("web", 1, 64)], None)
}

fn prod() -> Holder {
    Holder::Env { app: name("shop"), env: name("prod") }
}

#[test]
fn refusal_names_the_wait_and_writes_nothing() {
    let mut fixture = Fixture::new();
    let (made, refusal) = fixture.exhaust(|it, _| it.set_secrets("shop", "prod"));
    assert_eq!((made, &refusal.holder, refusal.kind), (LARGE_VERSIONS, &prod(), Kind::Secrets));
    holdfast_golden::assert_wording!("allowance is used up", refusal.to_string());
    let command = fixture.large_secrets("shop", "prod");
    let request = Some((RequestId::from_parts(fixture.sim.now, 1), [1; 32]));
    fixture.sim.wait(DurationMs::from_ms(refusal.wait.as_ms() - 1));
    let early = fixture.sim.submit_as(fixture.tenant, &command, request, None);
    assert!(matches!(early, Handled::Rejected(Rejection::Exhausted(_))), "{early:?}");
    fixture.sim.wait(DurationMs::from_ms(1));
    let in_time = fixture.sim.submit_as(fixture.tenant, &command, request, None);
    assert!(matches!(in_time, Handled::Decided { outcome: Ok(_), .. }), "{in_time:?}");
    fixture.sim.assert_replays();
}

#[test]
fn app_that_is_created_again_gets_no_new_allowance() {
    let mut fixture = Fixture::new();
    let (made, refusal) = fixture.exhaust(|it, _| {
        let events = it.set_secrets("shop", "prod")?;
        let app = it.sim.state.app_names[&(it.sim.org, name("shop"))];
        it.sim.delete_app(app).expect("deleted");
        Ok(events)
    });
    assert_eq!((made, refusal.holder), (LARGE_VERSIONS, prod()));
}

#[test]
fn new_environments_and_apps_share_an_allowance() {
    let mut fixture = Fixture::new();
    let (of_app, refusal) = fixture.exhaust(|it, nth| it.set_secrets("shop", &format!("env-{nth}")));
    assert_eq!((of_app, refusal.holder), (31, Holder::App(name("shop"))));
    fixture.set_secrets("shop", "prod").expect("the others leave production its own");
    let (of_others, refusal) = fixture.exhaust(|it, nth| it.set_secrets(&format!("app-{nth}"), "prod"));
    assert_eq!((of_app + 1 + of_others, refusal.holder), (63, Holder::Org));
}

#[test]
fn previews_share_one_allowance_and_leave_production_its_own() {
    let mut fixture = Fixture::new();
    let (made, refusal) = fixture.exhaust(|it, nth| {
        let env = format!("pr-{nth}");
        it.submit(preview(&it.sim, &env, shop("1")))?;
        let events = it.set_secrets("shop", &env)?;
        it.submit(delete(&it.sim, it.sim.env("shop", &env)))?;
        Ok(events)
    });
    assert_eq!((made, refusal.holder), (LARGE_VERSIONS, Holder::Previews(name("shop"))));
    assert_eq!(fixture.exhaust(|it, _| it.set_secrets("shop", "prod")).0, LARGE_VERSIONS);
}

#[test]
fn loop_of_deploys_blocks_neither_failure_nor_rollback() {
    let mut fixture = Fixture::new();
    fixture.sim.apply(shop("good")).expect("accepted");
    fixture.sim.run(10);
    let env = fixture.sim.env("shop", "prod");
    let (made, refusal) = fixture.exhaust(|it, nth| it.apply(shop(&(nth % 2).to_string())));
    assert_eq!((made as u64, refusal.kind), (Kind::Releases.allowance().count, Kind::Releases));
    let deploy = fixture.sim.latest_deploy(env);
    let failure = DeployFailure::Deadline { waiting: "web".into() };
    fixture.sim.ok(Command::Deploy(DeployCommand::Fail { deploy, failure }));
    let release = fixture.sim.state.envs[&env].releases.get(1).copied();
    let rollback =
        DeployCommand::Rollback { restrictions: Default::default(), env, release, ports: Ports::default() };
    let events = fixture.submit(Command::Deploy(rollback)).expect("it has its own allowance");
    assert!(events.iter().any(|event| matches!(event, Event::DeployStarted { .. })));
}

#[test]
fn scaling_is_bounded_but_an_app_can_always_be_stopped() {
    let mut fixture = Fixture::new();
    fixture.apply(shop("1")).expect("accepted");
    let env = fixture.sim.env("shop", "prod");
    let (_, refusal) = fixture.exhaust(|it, nth| it.submit(scale(env, "web", 2 + nth as u32 % 2)));
    assert_eq!(refusal.kind, Kind::Restarts);
    let restart = Command::Deploy(DeployCommand::Restart { env, ports: Ports::default() });
    assert_rejected!(fixture.submit(restart), Rejection::Exhausted(_));
    fixture.submit(scale(env, "web", 0)).expect("stopped");
}

#[test]
fn large_events_of_no_kind_are_bounded_but_a_role_can_be_taken_away() {
    let mut fixture = Fixture::new();
    fixture.tenant = Actor::Token(fixture.sim.create_token(10, Role::Developer, None));
    let holder = Actor::Token(fixture.sim.create_token(11, Role::Viewer, None));
    let org = fixture.sim.state.orgs[&fixture.sim.org].name.clone();
    let scope = |nth: u32| RoleScope::Env(org.clone(), name(&"a".repeat(60)), name(&format!("e{nth:060}")));
    let grant = |role, on| Command::Access(AccessCommand::Grant { holder, role, on });
    fixture.sim.ok(grant(Some(Role::Viewer), (0..500).map(scope).collect()));
    let role = |nth: usize| Some([Role::Developer, Role::Viewer][nth % 2]);
    let (_, refusal) = fixture.exhaust(|it, nth| it.submit(grant(role(nth), vec![scope(0)])));
    assert_eq!((refusal.kind, refusal.holder), (Kind::Other, Holder::User(fixture.tenant)));
    fixture.submit(grant(None, vec![scope(0)])).expect("taken away");
}

#[test]
fn new_roles_pay_for_their_removal_one_by_one() {
    const ROLES: u32 = 400;
    const SCOPE_BYTES: u64 = 120;
    let mut fixture = Fixture::new();
    fixture.tenant = Actor::Token(fixture.sim.create_token(10, Role::Developer, None));
    let holder = Actor::Token(fixture.sim.create_token(11, Role::Viewer, None));
    let org = fixture.sim.state.orgs[&fixture.sim.org].name.clone();
    let scope = |nth: u32| RoleScope::Env(org.clone(), name(&"a".repeat(60)), name(&format!("e{nth:059}")));
    let grant =
        |role| Command::Access(AccessCommand::Grant { holder, role, on: (0..ROLES).map(scope).collect() });
    fixture.sim.ok(grant(Some(Role::Viewer)));
    let (grants, _) = fixture.exhaust(|it, _| {
        it.submit(grant(None)).expect("taken away");
        it.submit(grant(Some(Role::Viewer)))
    });
    let removal_bytes = (0..u64::from(ROLES)).sum::<u64>() * SCOPE_BYTES;
    assert_eq!(grants as u64, Kind::Other.allowance().bytes / removal_bytes);
}

#[test]
fn tokens_of_one_app_do_not_use_up_the_allowance_of_the_org() {
    let mut fixture = Fixture::new();
    let org = fixture.sim.state.orgs[&fixture.sim.org].name.clone();
    let app = name(&"a".repeat(60));
    let scope = |nth: u32| RoleScope::Env(org.clone(), app.clone(), name(&format!("e{nth:059}")));
    let grant = |holder, role, on| Command::Access(AccessCommand::Grant { holder, role, on });
    let holder = Actor::Token(fixture.sim.create_token(11, Role::Viewer, None));
    let large = |role| grant(holder, role, (0..400).map(scope).collect());
    let (_, refusal) = fixture.exhaust(|it, nth| {
        it.tenant = Actor::Token(it.sim.create_token(20 + nth as u8, Role::Admin, None));
        it.sim.ok(grant(it.tenant, Some(Role::Admin), vec![scope(nth as u32)]));
        it.sim.ok(grant(it.tenant, None, vec![RoleScope::Cluster, RoleScope::Org(org.clone())]));
        it.submit(large(Some(Role::Viewer)))?;
        it.submit(large(None))
    });
    assert_eq!(refusal.holder, Holder::UsersOf(RoleScope::App(org.clone(), app.clone())));
    fixture.tenant = Actor::Token(fixture.sim.create_token(10, Role::Developer, None));
    fixture.submit(large(Some(Role::Viewer))).expect("the org has some left");
}

#[test]
fn correction_of_the_clock_keeps_the_wait() {
    let mut fixture = Fixture::new();
    let to = fixture.sim.now;
    fixture.sim.wait(REFILL);
    let (_, before) = fixture.exhaust(|it, _| it.set_secrets("shop", "prod"));
    let from = fixture.sim.now;
    let corrected = Event::ClockCorrected { from, to, horizon: Timestamp::ZERO, spent: Vec::new() };
    fixture.sim.now = to;
    let envelope = fixture.sim.envelope(corrected);
    fixture.sim.state.apply(&envelope);
    fixture.sim.views.apply(&envelope);
    assert_eq!(fixture.exhaust(|it, _| it.set_secrets("shop", "prod")), (0, before));
}

#[test]
fn oversized_release_is_refused() {
    let mut fixture = Fixture::new();
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|name| (name, 1, 64));
    let mut large = manifest("shop", "1", &names, None);
    let file =
        File { path: "/etc/app.conf".into(), content: "x".repeat(100 << 10).into(), executable: false };
    large.processes.values_mut().for_each(|process| process.files = vec![file.clone()]);
    large.check().expect("the manifest itself is valid");
    assert_rejected!(fixture.apply(large), Rejection::Manifest(_));
}
