//! Previews: how they come to be, when they expire, and what a role on them cannot take.

use crate::{
    quotas::{self, MIB},
    sim_cluster::{SimCluster, kinds, manifest, name, new_token, pins, scale},
};
use holdfast_domain::{
    AccessCommand, Actor, AppCommand, ClusterCommand, Command, Content, Countdown, DeployCommand, Event,
    Ports, Rejection, Role, SpentRequests, TokenCommand,
    previews::PreviewRefusal,
    previews::{PREVIEWS_MAX, PreviewCommand},
    quotas::QuotaRefusal,
};
use holdfast_types::{
    DurationMs, EnvId, Timestamp,
    manifest::{Manifest, Route, RouteMode},
    quota::Resource,
};

const MINUTE: DurationMs = DurationMs::from_secs(60);
const HOURS_3: DurationMs = DurationMs::from_secs(3 * 3600);
const YEAR: DurationMs = DurationMs::from_secs(365 * 86_400);

/// The events of previews, and that of the project of an environment.
pub fn events() -> Vec<Event> {
    let env = EnvId::from_u128(4);
    let folder = holdfast_types::Digest::from_sha256([1; 32]);
    let project = holdfast_types::project::ProjectId { repository: None, folder };
    vec![Event::ExpirySet { env, left: HOURS_3 }, Event::ProjectSet { env, project }]
}

fn shop(host: Option<&str>) -> Manifest {
    manifest("shop", "1", &[("web", 1, 64)], host)
}

fn apply(sim: &SimCluster, env: &str, manifest: Manifest) -> Command {
    let org = sim.org;
    let env = name(env);
    let images = pins(&manifest);
    let ports = Ports::default();
    Command::Deploy(DeployCommand::Apply { org, env, manifest: Box::new(manifest), images, ports })
}

/// Applies a manifest to a preview that lives for three hours.
pub fn preview(sim: &SimCluster, env: &str, manifest: Manifest) -> Command {
    Command::Preview(PreviewCommand::Apply { apply: Box::new(apply(sim, env, manifest)), lifetime: HOURS_3 })
}

/// Deletes an environment without a confirmation.
pub fn delete(sim: &SimCluster, env: EnvId) -> Command {
    Command::App(AppCommand::DeleteEnvironment {
        env,
        shown: Content::of_env(&sim.state, env),
        confirmed: None,
    })
}

/// Creates a token with the role of a developer on one scope. Each token of a test needs its own number.
pub fn developer_on(sim: &mut SimCluster, number: u8, scope: &str) -> Actor {
    let org = sim.org;
    let role = Role::Developer;
    let create = Box::new(Command::Token(TokenCommand::Create { org, role, token: new_token(number) }));
    let roles = [(scope.parse().expect("a scope"), role)].into();
    let created = sim.ok(Command::Access(AccessCommand::Scoped { create, roles }));
    match created[1] {
        Event::RolesSet { holder, .. } => holder,
        _ => panic!("{created:?}"),
    }
}

/// A cluster with the preview `shop/pr-1`, and the steady clock of its leader.
struct Fixture {
    sim: SimCluster,
    env: EnvId,
    countdown: Countdown,
    steady: Timestamp,
}

impl Fixture {
    fn new() -> Self {
        let mut sim = SimCluster::new();
        sim.ok(preview(&sim, "pr-1", shop(None)));
        Self { env: sim.env("shop", "pr-1"), sim, countdown: Countdown::default(), steady: Timestamp::ZERO }
    }

    /// Lets this many minutes pass. Returns whether the preview is still there.
    fn survives(&mut self, minutes: u32) -> bool {
        for _ in 0..minutes {
            self.plan();
            self.sim.wait(MINUTE);
            self.steady = self.steady.plus(MINUTE);
            self.plan();
        }
        !self.sim.state.is_deleted(self.env)
    }

    fn plan(&mut self) {
        for step in self.countdown.steps(&self.sim.state, self.sim.now, self.steady) {
            self.sim.step(step);
        }
    }

    /// A steady clock starts at what the wall clock shows.
    fn restart(&mut self) {
        self.countdown = Countdown::default();
        self.steady = self.sim.now;
    }
}

#[test]
fn only_previews_expire() {
    let Fixture { mut sim, env, .. } = Fixture::new();
    assert_rejected!(
        sim.submit(preview(&sim, "prod", shop(None))),
        Rejection::Preview(PreviewRefusal::Reserved)
    );
    sim.ok(apply(&sim, "staging", shop(None)));
    assert_refused!(sim.submit(preview(&sim, "staging", shop(None))), "preview over an environment");
    assert_rejected!(sim.submit(delete(&sim, sim.env("shop", "staging"))), Rejection::Unconfirmed { .. });
    sim.ok(apply(&sim, "pr-1", manifest("shop", "2", &[("web", 1, 64)], None)));
    assert_eq!(sim.state.expires(env), Some(sim.now.plus(HOURS_3)), "it stays a preview");

    sim.ok(delete(&sim, env));
    sim.ok(apply(&sim, "pr-1", shop(None)));
    let namesake = sim.env("shop", "pr-1");
    assert_eq!(sim.state.expires(namesake), None);
    assert_rejected!(sim.submit(delete(&sim, env)), Rejection::NotFound { .. });
    assert_rejected!(sim.submit(delete(&sim, namesake)), Rejection::Unconfirmed { .. });
    sim.assert_replays();
}

#[test]
fn renewal_restarts_the_lifetime_of_a_preview() {
    let mut fixture = Fixture::new();
    assert!(fixture.survives(179));
    let now = fixture.sim.now.plus(MINUTE);
    let steady = fixture.steady.plus(MINUTE);
    let due = fixture.countdown.steps(&fixture.sim.state, now, steady).pop().expect("its deletion");
    let renewed = fixture.sim.ok(preview(&fixture.sim, "pr-1", shop(None)));
    assert_eq!(kinds(&renewed), ["environment.expiry_set"]);
    assert_eq!(fixture.sim.ok(due.command), [], "planned before the renewal");
    assert!(fixture.survives(179) && !fixture.survives(1));
}

#[test]
fn no_preview_expires_early() {
    // The clock jumps ahead and stays there: while the server runs, and while it does not.
    let mut fixture = Fixture::new();
    fixture.sim.wait(YEAR);
    assert!(fixture.survives(90));
    fixture.sim.wait(YEAR);
    fixture.restart();
    assert!(fixture.survives(119), "the restart forgot the half hour since the last checkpoint");
    assert_eq!(fixture.sim.state.expires(fixture.env), Some(fixture.sim.now.plus(MINUTE)));
    assert!(!fixture.survives(1));

    // The clock is corrected after a checkpoint.
    let mut fixture = Fixture::new();
    fixture.sim.wait(YEAR);
    assert!(fixture.survives(60));
    let to = fixture.sim.now.minus(YEAR);
    fixture.sim.now = to;
    fixture.sim.ok(Command::Cluster(ClusterCommand::CorrectClock { to, spent: SpentRequests::default() }));
    assert!(fixture.survives(119) && !fixture.survives(1));

    // Only the leader's steady clock jumps.
    let mut fixture = Fixture::new();
    fixture.plan();
    fixture.steady = fixture.steady.plus(YEAR);
    assert!(fixture.survives(179) && !fixture.survives(1));
}

#[test]
fn previews_are_bounded_in_lifetime_and_number() {
    let Fixture { mut sim, env, .. } = Fixture::new();
    let renewal = Box::new(apply(&sim, "pr-1", shop(None)));
    let for_a_year = Command::Preview(PreviewCommand::Apply { apply: renewal, lifetime: YEAR });
    assert_rejected!(sim.submit(for_a_year), Rejection::Preview(PreviewRefusal::Lifetime(_)));
    for number in 2..=PREVIEWS_MAX {
        sim.ok(preview(&sim, &format!("pr-{number}"), shop(None)));
    }
    assert_refused!(sim.submit(preview(&sim, "more", shop(None))), "too many previews");
    sim.ok(preview(&sim, "pr-1", shop(None)));
    sim.ok(preview(&sim, "more", manifest("blog", "1", &[("web", 1, 64)], None)));
    sim.ok(delete(&sim, env));
    sim.ok(preview(&sim, "more", shop(None)));
}

#[test]
fn previews_leave_half_of_a_quota() {
    let Fixture { mut sim, env, .. } = Fixture::new();
    quotas::set(&mut sim, Resource::Memory, 320 * MIB);
    sim.apply(shop(None)).expect("accepted");
    sim.ok(preview(&sim, "pr-2", shop(None)));
    assert_rejected!(
        sim.submit(preview(&sim, "pr-3", shop(None))),
        Rejection::Quota(QuotaRefusal::Previews { .. })
    );
    assert_rejected!(sim.submit(scale(env, "web", 2)), Rejection::Quota(QuotaRefusal::Previews { .. }));
    sim.ok(scale(sim.env("shop", "prod"), "web", 3));
}

#[test]
fn role_on_previews_takes_nothing_else() {
    let mut sim = SimCluster::new();
    let ci = developer_on(&mut sim, 9, "previews:acme/shop");
    developer_on(&mut sim, 10, "env:acme/shop/live");
    let admitting = |label: &str| {
        let mut manifest = shop(None);
        manifest.network.allow_from.insert(label.parse().expect("a label"));
        manifest
    };
    sim.apply(admitting("shop/jobs")).expect("accepted");
    for (command, label, value) in [
        (apply(&sim, "prod", shop(None)), "deploy to production", "shop/prod"),
        (apply(&sim, "staging", shop(None)), "deploy to staging", "shop/staging"),
        (preview(&sim, "jobs", shop(None)), "name that a policy admits", "shop/jobs"),
        (preview(&sim, "live", shop(None)), "name that has a role", "shop/live"),
        (preview(&sim, "pr-1", shop(Some("shop.example"))), "preview with a host", "routes[0]"),
        (
            preview(&sim, "pr-1", admitting("blog/pr-1")),
            "preview that admits another app",
            "network.allow_from",
        ),
    ] {
        assert_refused!(sim.submit_by(ci, command), label, value);
    }
    sim.submit_by(ci, preview(&sim, "pr-1", shop(None))).expect("a new preview");
    assert!(sim.state.may_deploy(ci, sim.env("shop", "pr-1")));
    assert!(!sim.state.may_deploy(ci, sim.env("shop", "prod")));
    sim.ok(apply(&sim, "pr-1", shop(Some("pr.example"))));
    sim.submit_by(ci, apply(&sim, "pr-1", shop(Some("pr.example")))).expect("it keeps its host");
}

#[test]
fn role_on_previews_gets_nothing_back_by_a_rollback() {
    let mut admitting = shop(None);
    admitting.network.allow_from.insert("blog/prod".parse().expect("a label"));
    for (first, expected) in [(shop(Some("pr.example")), "routes[0]"), (admitting, "network.allow_from")] {
        let mut sim = SimCluster::new();
        sim.add_host("one", 1024);
        let ci = developer_on(&mut sim, 9, "previews:acme/shop");
        for manifest in [first, shop(None)] {
            sim.ok(preview(&sim, "pr-1", manifest));
            sim.run(40);
        }
        let env = sim.env("shop", "pr-1");
        let release = sim.state.envs[&env].releases.first().copied();
        let back = Command::Deploy(DeployCommand::Rollback {
            restrictions: Default::default(),
            env,
            release,
            ports: Ports::default(),
        });
        assert_rejected!(
            sim.submit_by(ci, back.clone()),
            Rejection::Preview(PreviewRefusal::Claim { ref path, .. }) if path == expected
        );
        sim.ok(back);
    }
}

#[test]
fn role_on_previews_is_checked_for_every_command() {
    let mut sim = SimCluster::new();
    let ci = developer_on(&mut sim, 9, "previews:acme/shop");
    sim.apply(shop(None)).expect("accepted");
    let mut site = shop(None);
    site.routes.push(Route::new(RouteMode::Http, name("web"), name("http")));
    sim.submit_by(ci, preview(&sim, "pr-1", site)).expect("a generated host name");
    for (env, is_allowed) in [(sim.env("shop", "pr-1"), true), (sim.env("shop", "prod"), false)] {
        let restart = Command::Deploy(DeployCommand::Restart { env, ports: Ports::default() });
        for command in [scale(env, "web", 2), restart] {
            let outcome = sim.submit_by(ci, command);
            if is_allowed {
                outcome.expect("its own preview");
            } else {
                assert_rejected!(outcome, Rejection::Preview(PreviewRefusal::NotPreview(_)));
            }
        }
    }
}
