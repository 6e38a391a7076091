//! Owners of host names: grants, and who may upload and renew their certificates.

use crate::{
    certificates::certificate,
    http_routes::app,
    sim_cluster::{SimCluster, kinds, name, new_token},
};
use holdfast_domain::{
    AccessCommand, Actor, Command, DeployCommand, DeployFailure, Envelope, Event, Ports, Rejection, Role,
    TokenCommand,
    certificates::{CertificateCommand, CertificateEvent},
    routes::owners::{Grant, GrantCommand, GrantEvent, NameRefusal},
    state::Holder,
};
use holdfast_types::{
    EnvId, HostPattern, RoleScope,
    manifest::{EnvLabel, RouteMode},
};
use std::sync::Arc;

type Outcome = Result<(), &'static str>;

const TAKEN: Outcome = Err("route_taken");
const FORBIDDEN: Outcome = Err("forbidden");

fn outcome<T>(result: Result<T, Rejection>) -> Outcome {
    result.map(drop).map_err(|rejection| rejection.code())
}

fn host(text: &str) -> HostPattern {
    text.parse().expect("a host")
}

fn sim() -> SimCluster {
    let mut sim = SimCluster::new();
    sim.add_host("one", 4096);
    sim
}

/// Applies an app with one HTTP route, and lets its deploy end.
fn route(sim: &mut SimCluster, to: &str, route: &str) -> Outcome {
    let applied = outcome(sim.apply(app(to, RouteMode::Http, route)));
    sim.run(10);
    applied
}

fn grant_of(owner: EnvId, route: &str, to: &str) -> Grant {
    let (pattern, path) = route.split_at(route.find('/').unwrap_or(route.len()));
    let path = path.parse().unwrap_or_default();
    Grant { owner, host: host(pattern), app: name(to), env: name("prod"), path }
}

/// The `prod` environment of one app gives a grant to that of another.
pub fn grant(sim: &mut SimCluster, owner: &str, route: &str, to: &str) -> Outcome {
    let grant = grant_of(sim.env(owner, "prod"), route, to);
    outcome(sim.submit(Command::Grant(GrantCommand::Give(grant))))
}

fn withdraw(sim: &mut SimCluster, owner: &str, pattern: &str, to: &str) -> Vec<&'static str> {
    let owner = sim.env(owner, "prod");
    let to = EnvLabel { app: name(to), env: name("prod") };
    kinds(&sim.ok(Command::Grant(GrantCommand::Withdraw { owner, host: host(pattern), to })))
}

fn routes(sim: &SimCluster, of: &str) -> Vec<String> {
    sim.state.routes_of(sim.env(of, "prod")).map(|(_, route)| route.matches.to_string()).collect()
}

#[test]
fn path_wildcard_and_name_below_need_a_grant() {
    use RouteMode::{Http, Tls};
    for (owned, mode, wanted) in [
        ("bank.test", Http, "bank.test/login"),
        ("a.bank.test", Http, "*.bank.test"),
        ("*.bank.test", Http, "*.bank.test/login"),
        ("*.bank.test", Http, "a.bank.test"),
        ("*.bank.test", Tls, "a.bank.test"),
    ] {
        let mut sim = sim();
        route(&mut sim, "bank", owned).expect("free");
        let refused = sim.apply(app("other", mode, wanted)).expect_err("owned");
        let Rejection::Name(NameRefusal::NotGranted { route: requested, to }) = refused else {
            panic!("{refused:?}")
        };
        assert_eq!((requested.as_str(), to), (wanted, EnvLabel { app: name("other"), env: name("prod") }));
        grant(&mut sim, "bank", wanted, "other").expect("its own");
        assert_eq!(outcome(sim.apply(app("third", mode, wanted))), TAKEN, "{wanted}");
        sim.apply(app("other", mode, wanted)).expect("granted");
        sim.assert_replays();
        let withdrawn = withdraw(&mut sim, "bank", wanted.trim_end_matches("/login"), "other");
        assert_eq!(withdrawn, ["route.removed", "route.grant_withdrawn"]);
        assert_eq!(outcome(sim.apply(app("other", mode, wanted))), TAKEN, "{wanted}");
    }
}

#[test]
fn grantee_stays_below_its_path_and_grants_nothing() {
    let mut sim = sim();
    route(&mut sim, "bank", "*.bank.test").expect("free");
    grant(&mut sim, "bank", "a.bank.test/blog", "blog").expect("its own");
    route(&mut sim, "blog", "a.bank.test/blog/new").expect("below its path");
    assert_eq!(route(&mut sim, "blog", "a.bank.test/login"), TAKEN);
    assert_eq!(grant(&mut sim, "blog", "a.bank.test", "third"), Err("conflict"));
}

#[test]
fn grantee_of_a_wildcard_keeps_nothing_after_the_withdrawal() {
    let mut sim = sim();
    route(&mut sim, "bank", "a.bank.test").expect("free");
    grant(&mut sim, "bank", "*.bank.test", "blog").expect("over its own");
    route(&mut sim, "blog", "*.bank.test").expect("granted");
    for name in ["*.bank.test", "b.bank.test"] {
        grant(&mut sim, "blog", name, "third").expect("it owns the wildcard");
    }
    withdraw(&mut sim, "bank", "*.bank.test", "blog");
    route(&mut sim, "bank", "b.bank.test").expect("free again");
    sim.assert_replays();
}

#[test]
fn withdrawn_route_returns_by_no_restart_or_rollback() {
    let mut sim = sim();
    route(&mut sim, "bank", "bank.test").expect("free");
    grant(&mut sim, "bank", "bank.test", "blog").expect("its own");
    route(&mut sim, "blog", "bank.test/blog").expect("granted");
    withdraw(&mut sim, "bank", "bank.test", "blog");
    let env = sim.env("blog", "prod");
    sim.ok(Command::Deploy(DeployCommand::Restart { env, ports: Ports::default() }));
    assert!(routes(&sim, "blog").is_empty());
    route(&mut sim, "blog", "blog.test").expect("free");
    let release = sim.state.envs[&env].releases.first().copied();
    let back =
        DeployCommand::Rollback { restrictions: Default::default(), env, release, ports: Ports::default() };
    assert_eq!(outcome(sim.submit(Command::Deploy(back))), TAKEN);
}

#[test]
fn name_stays_with_owner_while_it_has_grants() {
    let mut sim = sim();
    route(&mut sim, "bank", "bank.test").expect("free");
    grant(&mut sim, "bank", "bank.test/blog", "blog").expect("its own");
    route(&mut sim, "blog", "bank.test/blog").expect("granted");
    route(&mut sim, "bank", "moved.test").expect("free");
    assert_eq!(routes(&sim, "bank"), ["moved.test"]);
    assert_eq!(route(&mut sim, "blog", "bank.test"), TAKEN);
    sim.delete_env(sim.env("bank", "prod")).expect("deleted");
    assert_eq!(sim.state.host_names.owner(&host("bank.test")), Some(sim.env("blog", "prod")));
    assert_eq!(sim.state.host_names.owner(&host("moved.test")), None);
}

#[test]
fn deploy_holds_a_new_name_until_it_fails() {
    let mut sim = sim();
    route(&mut sim, "bank", "bank.test").expect("free");
    sim.apply(app("bank", RouteMode::Http, "new.test")).expect("free");
    assert_eq!(outcome(sim.apply(app("other", RouteMode::Http, "new.test/login"))), TAKEN);
    let deploy = sim.latest_deploy(sim.env("bank", "prod"));
    let failure = DeployFailure::Deadline { waiting: String::new() };
    sim.ok(Command::Deploy(DeployCommand::Fail { deploy, failure }));
    route(&mut sim, "other", "new.test/login").expect("free again");
}

fn upload(sim: &mut SimCluster, actor: Actor, names: &[&str]) -> Outcome {
    let org = sim.org;
    let certificate = certificate(sim.log.len() as u8, names, sim.now, 90);
    outcome(sim.submit_by(actor, Command::Certificate(CertificateCommand::Upload { org, certificate })))
}

fn token(sim: &mut SimCluster, hash: u8, role: Role) -> Actor {
    Actor::Token(sim.create_token(hash, role, None))
}

/// A token with the role developer on one app.
fn developer_of(sim: &mut SimCluster, hash: u8, app: &str) -> Actor {
    let scope = RoleScope::App(sim.state.orgs[&sim.org].name.clone(), name(app));
    let create = TokenCommand::Create { org: sim.org, role: Role::Developer, token: new_token(hash) };
    let create = Box::new(Command::Token(create));
    let roles = [(scope, Role::Developer)].into();
    let events = sim.ok(Command::Access(AccessCommand::Scoped { create, roles }));
    let Event::RolesSet { holder, .. } = events[1] else { panic!("{events:?}") };
    holder
}

#[test]
fn certificate_is_replaced_by_uploader_or_operator() {
    let mut sim = sim();
    let ann = sim.add_user("ann", Role::Developer);
    let anns_token = Actor::Token(sim.issue_token(10, Role::Developer, Holder::Person(ann)));
    let other = token(&mut sim, 11, Role::Developer);
    let operator = token(&mut sim, 12, Role::Operator);
    upload(&mut sim, anns_token, &["a.bank.test", "*.shop.test"]).expect("the first");
    for names in [&["a.bank.test"][..], &["*.bank.test"], &["a.shop.test"], &["own.test", "a.bank.test"]] {
        assert_eq!(upload(&mut sim, other, names), FORBIDDEN, "{names:?}");
    }
    upload(&mut sim, other, &["b.bank.test"]).expect("another name");
    upload(&mut sim, Actor::Person(ann), &["a.bank.test"]).expect("the same user");
    upload(&mut sim, operator, &["*.bank.test"]).expect("an operator");
    assert_eq!(upload(&mut sim, anns_token, &["a.bank.test"]), FORBIDDEN);
}

#[test]
fn developer_cannot_use_up_uploaded_names() {
    let mut sim = sim();
    let [greedy, other] = [10, 11].map(|hash| token(&mut sim, hash, Role::Developer));
    let names: Vec<String> = (0..500).map(|number| format!("n{number}.test")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    upload(&mut sim, greedy, &names).expect("half of all");
    upload(&mut sim, greedy, &["more.test"]).expect_err("beyond its share");
    upload(&mut sim, other, &["other.test"]).expect("within its share");
    upload(&mut sim, greedy, &["n0.test"]).expect("no new name");
}

#[test]
fn acme_certificate_is_replaced_by_who_routed_it() {
    let mut sim = sim();
    let [own, other] = [10, 11].map(|hash| token(&mut sim, hash, Role::Developer));
    let org = sim.org;
    let manifest = app("bank", RouteMode::Http, "a.bank.test");
    sim.submit_by(own, crate::sim_cluster::apply_command(org, manifest, Ports::default())).expect("free");
    let host = host("a.bank.test");
    let certificate = certificate(1, &["a.bank.test"], sim.now, 90);
    let issued = CertificateEvent::Issued { org, host, certificate, renewal: Arc::default() };
    sim.ok(Command::Certificate(CertificateCommand::Record(issued)));
    for name in ["a.bank.test", "*.bank.test"] {
        assert_eq!(upload(&mut sim, other, &[name]), FORBIDDEN, "{name}");
    }
    upload(&mut sim, own, &["a.bank.test"]).expect("its own route");
}

#[test]
fn only_an_operators_route_approves_a_name() {
    let mut sim = sim();
    let org = sim.org;
    let developer = token(&mut sim, 10, Role::Developer);
    let operator = token(&mut sim, 11, Role::Operator);
    for (actor, to, name) in [(developer, "blog", "a.bank.test"), (operator, "bank", "b.bank.test")] {
        let command =
            crate::sim_cluster::apply_command(org, app(to, RouteMode::Http, name), Ports::default());
        sim.submit_by(actor, command).expect("free");
    }
    let approved =
        ["a.bank.test", "b.bank.test", "*.bank.test"].map(|name| sim.state.is_approved_host(&host(name)));
    assert_eq!(approved, [false, true, false]);
}

#[test]
fn certificates_need_a_deployer_of_the_owner() {
    let mut sim = sim();
    route(&mut sim, "bank", "a.bank.test").expect("free");
    let stranger = developer_of(&mut sim, 10, "blog");
    let developer = developer_of(&mut sim, 11, "bank");
    for name in ["a.bank.test", "*.bank.test", "unrouted.test"] {
        assert_eq!(upload(&mut sim, stranger, &[name]), FORBIDDEN, "{name}");
    }
    let renew = Command::Certificate(CertificateCommand::Renew { org: sim.org, host: host("a.bank.test") });
    assert_eq!(outcome(sim.submit_by(stranger, renew.clone())), FORBIDDEN);
    sim.submit_by(developer, renew).expect("may deploy it");
    assert_eq!(upload(&mut sim, developer, &["unrouted.test"]), FORBIDDEN);
    upload(&mut sim, developer, &["a.bank.test"]).expect("its own name");
}

#[test]
fn upload_for_one_environment_ends_with_its_name() {
    let mut sim = sim();
    route(&mut sim, "early", "bank.test").expect("free");
    let actor = developer_of(&mut sim, 10, "early");
    let org = sim.org;
    let uploaded =
        CertificateEvent::Uploaded { org, certificate: certificate(1, &["bank.test"], sim.now, 90) };
    let (route, _) = sim.state.routes.iter().next().expect("a route");
    let removed = Event::RouteRemoved { route: *route };
    for (event, is_kept) in [(Event::Certificate(uploaded), true), (removed, false)] {
        let envelope = Envelope { actor, ..sim.envelope(event) };
        sim.state.apply(&envelope);
        assert_eq!(sim.state.certificates.chosen(org, &host("bank.test")).is_some(), is_kept);
    }
}

/// One of each kind.
pub fn events() -> Vec<Event> {
    let given = grant_of(EnvId::from_u128(4), "shop.example/blog", "blog");
    let Grant { owner, host, app, env, .. } = given.clone();
    [GrantEvent::Given(given), GrantEvent::Withdrawn { owner, host, app, env }].map(Event::Grant).into()
}

#[test]
fn upload_comes_back_with_its_environment() {
    let mut sim = sim();
    route(&mut sim, "early", "bank.test").expect("free");
    let actor = developer_of(&mut sim, 10, "early");
    upload(&mut sim, actor, &["bank.test"]).expect("uploaded");
    let before = sim.state.certificates.uploaded.clone();

    let env = sim.env("early", "prod");
    sim.keep_app_of(env).expect("deleted");
    assert!(sim.state.certificates.uploaded.is_empty());
    sim.undelete(holdfast_domain::undelete::KeptId::Env(env), None).expect("undeleted");
    assert_eq!(sim.state.certificates.uploaded, before);
}
