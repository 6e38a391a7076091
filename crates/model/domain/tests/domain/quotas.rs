//! Quotas and ceilings of orgs and apps, and shares of the cluster's ports.

use crate::sim_cluster::{SimCluster, apply_command, crashed, manifest, name, pins, scale};
use holdfast_domain::{
    Actor, Command, DeployCommand, Event, InstanceCommand, NodeCommand, Ports, Rejection, Role,
    quotas::QuotaRefusal,
    quotas::{QuotaCommand, usage},
    state::Org,
};
use holdfast_types::{
    EnvId, MilliCpu, OrgId,
    manifest::{Manifest, Route, RouteMode},
    plan::{Change, Reason},
    quota::Resource::{self, Cpu, Instances, Memory, PidsLimit, VolumeSpace},
};

pub const MIB: u64 = 1 << 20;

/// The events of quotas.
pub fn events() -> Vec<Event> {
    let limits = [(Memory, MIB), (VolumeSpace, 2 * MIB), (Instances, 3), (Cpu, 500), (PidsLimit, 64)].into();
    vec![Event::QuotaSet { org: OrgId::from_u128(2), app: Some(name("shop")), limits }]
}

fn change(sim: &SimCluster, app: Option<&str>, resource: Resource, limit: Option<u64>) -> Command {
    Command::Quota(QuotaCommand { org: sim.org, app: app.map(name), limits: [(resource, limit)].into() })
}

/// Sets a limit of the org.
pub fn set(sim: &mut SimCluster, resource: Resource, limit: u64) {
    let command = change(sim, None, resource, Some(limit));
    sim.ok(command);
}

/// What the org uses.
pub fn used(sim: &SimCluster, resource: Resource) -> u64 {
    usage(&sim.state, sim.org)[&None][&resource]
}

fn web(app: &str, tag: &str, replicas: u32, mib: u64) -> Manifest {
    manifest(app, tag, &[("web", replicas, mib)], None)
}

fn apply_in(org: OrgId, env: &str, manifest: Manifest, ports: Ports) -> Command {
    let env = name(env);
    let images = pins(&manifest);
    Command::Deploy(DeployCommand::Apply { org, env, manifest: Box::new(manifest), images, ports })
}

fn restart(env: EnvId) -> Command {
    Command::Deploy(DeployCommand::Restart { env, ports: Ports::default() })
}

fn settle(sim: &mut SimCluster, env: EnvId) {
    sim.run(40);
    assert!(!sim.state.envs[&env].is_unsettled(), "{:?}", sim.explain(env));
}

/// One host on which `shop/prod` serves with this many instances of this size.
fn serving(replicas: u32, mib: u64) -> (SimCluster, EnvId) {
    let mut sim = SimCluster::new();
    sim.add_host("one", 4096);
    sim.apply(web("shop", "1", replicas, mib)).expect("accepted");
    let env = sim.env("shop", "prod");
    settle(&mut sim, env);
    (sim, env)
}

#[test]
fn quota_binds_apply_scale_and_rollback_across_envs() {
    let (mut sim, env) = serving(2, 128);
    sim.apply(web("shop", "2", 2, 64)).expect("accepted");
    settle(&mut sim, env);
    set(&mut sim, Memory, 256 * MIB);
    // A deploy counts before any of its instances is placed.
    sim.ok(apply_in(sim.org, "staging", web("shop", "2", 2, 64), Ports::default()));
    for refused in [
        sim.apply(web("blog", "1", 1, 64)).map(drop),
        sim.submit(scale(env, "web", 3)).map(drop),
        sim.apply(web("shop", "3", 2, 96)).map(drop),
    ] {
        assert_rejected!(refused, Rejection::Quota(QuotaRefusal::Exceeded { resource: Memory, used, needed, .. }) if (used, needed) == (256 * MIB, 320 * MIB));
    }
    let back = DeployCommand::Rollback {
        restrictions: Default::default(),
        env,
        release: None,
        ports: Ports::default(),
    };
    assert_rejected!(sim.submit(Command::Deploy(back)), Rejection::Quota(QuotaRefusal::Exceeded { needed, .. }) if needed == 384 * MIB);
    sim.ok(scale(env, "web", 0));
    sim.apply(web("blog", "1", 2, 64)).expect("a process at zero uses nothing");
    sim.assert_replays();
    let other = OrgId::from_u128(99);
    sim.state.orgs.insert(other, Org { name: name("other"), sequence: 1 });
    sim.ok(apply_command(other, web("shop", "1", 8, 64), Ports::default()));
}

#[test]
fn deploys_and_moves_work_at_the_quota() {
    let (mut sim, env) = serving(2, 64);
    set(&mut sim, Memory, 128 * MIB);
    set(&mut sim, Instances, 2);
    sim.apply(web("shop", "2", 2, 64)).expect("as much as before");
    settle(&mut sim, env);
    sim.apply(manifest("shop", "3", &[("api", 2, 64)], None)).expect("another process in its place");
    settle(&mut sim, env);
    let one = sim.node_named("one");
    let two = sim.add_host("two", 4096);
    sim.ok(Command::Node(NodeCommand::Drain { node: one }));
    settle(&mut sim, env);
    assert_eq!(sim.state.instances_on(two).filter(|(_, instance)| instance.is_live()).count(), 2);
}

#[test]
fn app_over_a_lowered_quota_runs_shrinks_and_redeploys() {
    let (mut sim, env) = serving(3, 64);
    set(&mut sim, Instances, 1);
    sim.apply(web("shop", "2", 3, 64)).expect("as many as before");
    settle(&mut sim, env);
    sim.ok(restart(env));
    settle(&mut sim, env);
    assert_eq!(used(&sim, Instances), 3);
    sim.ok(scale(env, "web", 2));
    assert_rejected!(
        sim.submit(scale(env, "web", 3)),
        Rejection::Quota(QuotaRefusal::Exceeded { limit: 1, used: 2, needed: 3, .. })
    );
}

#[test]
fn scaling_during_a_deploy_counts_for_the_old_release() {
    let (mut sim, env) = serving(1, 256);
    set(&mut sim, Memory, 256 * MIB);
    sim.apply(web("shop", "2", 1, 16)).expect("accepted");
    assert_rejected!(sim.submit(scale(env, "web", 2)), Rejection::Quota(QuotaRefusal::Exceeded { needed, .. }) if needed == 512 * MIB);
    assert_rejected!(sim.apply(web("blog", "1", 1, 16)), Rejection::Quota(QuotaRefusal::Exceeded { needed, .. }) if needed == 272 * MIB);
}

#[test]
fn instances_that_a_failed_deploy_leaves_count() {
    let mut sim = SimCluster::new();
    sim.add_host("one", 4096);
    set(&mut sim, Instances, 2);
    sim.apply(web("shop", "1", 2, 64)).expect("accepted");
    sim.run_with(30, |state, id| {
        if state.instances.keys().next() == Some(&id) { Change::Ready } else { crashed(Reason::Exited) }
    });
    assert_eq!(sim.state.envs[&sim.env("shop", "prod")].target(), None, "the deploy failed");
    assert_rejected!(
        sim.apply(web("blog", "1", 2, 64)),
        Rejection::Quota(QuotaRefusal::Exceeded { used: 1, needed: 3, .. })
    );
}

#[test]
fn stopping_instances_cannot_pile_up() {
    let (mut sim, env) = serving(2, 64);
    set(&mut sim, Instances, 2);
    // No agent reports, so none of them stops.
    for replicas in [0, 2, 0, 2] {
        sim.ok(scale(env, "web", replicas));
        sim.plan();
    }
    assert_rejected!(sim.submit(restart(env)), Rejection::Quota(QuotaRefusal::StillHeld { held: 6, .. }));
    sim.ok(scale(env, "web", 1));
    assert_rejected!(
        sim.submit(scale(env, "web", 2)),
        Rejection::Quota(QuotaRefusal::StillHeld { held: 6, .. })
    );
    sim.run(20);
    sim.ok(restart(env));
}

#[test]
fn scaling_the_smaller_release_piles_up_nothing() {
    let (mut sim, env) = serving(1, 256);
    set(&mut sim, Memory, 256 * MIB);
    // No agent reports, so the deploy never ends, and no instance stops.
    sim.apply(manifest("shop", "2", &[("api", 1, 64), ("slow", 1, 64)], None)).expect("accepted");
    let scaled = [3, 0].into_iter().cycle().take(16).try_for_each(|replicas| {
        sim.plan();
        sim.submit(scale(env, "api", replicas)).map(drop)
    });
    assert_rejected!(scaled, Rejection::Quota(QuotaRefusal::StillHeld { .. }));
}

#[test]
fn instance_that_is_no_longer_declared_must_fit() {
    let (mut sim, env) = serving(1, 64);
    set(&mut sim, Instances, 1);
    let deploy = sim.state.envs[&env].serving.expect("it serves");
    let node = sim.node_named("one");
    let planned = Command::Instance(InstanceCommand::Allocate { env, process: name("web"), deploy, node });
    sim.clone().submit(planned.clone()).expect("a replacement of what is declared");
    sim.ok(scale(env, "web", 0));
    sim.apply(web("blog", "1", 1, 64)).expect("the quota is free");
    assert_rejected!(
        sim.submit(planned),
        Rejection::Quota(QuotaRefusal::Exceeded { limit: 1, used: 1, needed: 2, .. })
    );
}

#[test]
fn ceilings_refuse_more_and_lower_the_defaults() {
    let (mut sim, env) = serving(2, 64);
    set(&mut sim, PidsLimit, 100);
    set(&mut sim, Cpu, 50);
    let declares = |sim: &SimCluster, app: &str| {
        let release = sim.state.release_of(sim.state.envs[&sim.env(app, "prod")].target());
        let process = &release.expect("a release").manifest.processes[&name("web")];
        (process.cpu.get(), process.pids_limit)
    };
    sim.apply(web("shop", "2", 2, 64)).expect("it has that much already");
    assert_eq!(declares(&sim, "shop"), (100, 1024));
    assert_refused!(sim.submit(scale(env, "web", 3)), "scaling above a ceiling", "0.1");
    sim.apply(web("blog", "1", 1, 64)).expect("accepted");
    assert_eq!(declares(&sim, "blog"), (50, 100));
    for (cpu, pids_limit, label, value) in
        [(51, 100, "CPU above the ceiling", "0.051"), (50, 101, "processes above the ceiling", "101")]
    {
        let mut next = web("blog", "2", 1, 64);
        let process = next.processes.get_mut(&name("web")).expect("declared");
        process.cpu = MilliCpu::new(cpu);
        process.pids_limit = pids_limit;
        assert_refused!(sim.apply(next), label, value);
    }
    assert_refused!(sim.submit(change(&sim, None, PidsLimit, Some(1))), "ceiling too low");
}

#[test]
fn app_quota_needs_an_operator_and_outlives_the_app() {
    let (mut sim, env) = serving(1, 64);
    let [limit, lift] = [Some(1), None].map(|limit| change(&sim, Some("shop"), Instances, limit));
    let early = sim.clone().submit(change(&sim, Some("shpo"), Instances, Some(1)));
    assert_eq!(early.expect("set before the app exists").len(), 1);
    sim.ok(limit);
    let developer = Actor::Token(sim.create_token(100, Role::Developer, None));
    assert_rejected!(
        sim.submit_by(developer, lift.clone()),
        Rejection::Quota(QuotaRefusal::NotOperator { .. })
    );
    sim.apply(web("blog", "1", 2, 64)).expect("another app");
    sim.delete_app(sim.state.envs[&env].app).expect("deleted");
    assert_refused!(sim.apply(web("shop", "1", 2, 64)), "quota of an app", "quota of 1 ");
    sim.ok(lift);
    sim.apply(web("shop", "1", 2, 64)).expect("no limit");
}

#[test]
fn no_env_app_or_org_takes_all_ports() {
    let mut sim = SimCluster::new();
    let ours = sim.org;
    let theirs = OrgId::from_u128(99);
    sim.state.orgs.insert(theirs, Org { name: name("other"), sequence: 1 });
    let ports = Ports { range: "10000-10017".parse().expect("a range"), ..Ports::default() };
    let developer = Actor::Token(sim.create_token(100, Role::Developer, None));
    let mut take = |org: OrgId, app: &str, env: &str, wanted: std::ops::Range<u16>| {
        let route =
            |port| Route { listen: Some(port), ..Route::new(RouteMode::Tcp, name("web"), name("http")) };
        let manifest = Manifest { routes: wanted.map(route).collect(), ..web(app, "1", 1, 64) };
        sim.submit_by(developer, apply_in(org, env, manifest, ports.clone()))
    };
    // Of 18 ports an org gets 16, an app 14 of those, and an environment 12 of those.
    assert_rejected!(
        take(ours, "shop", "prod", 10_000..10_013),
        Rejection::Quota(QuotaRefusal::Share { held: 0, size: 18, .. })
    );
    take(ours, "shop", "prod", 10_000..10_012).expect("its share");
    assert_rejected!(
        take(ours, "shop", "staging", 10_012..10_015),
        Rejection::Quota(QuotaRefusal::Share { held: 12, size: 18, .. })
    );
    take(ours, "shop", "staging", 10_012..10_013).expect("left for it");
    assert_rejected!(
        take(ours, "blog", "prod", 10_013..10_017),
        Rejection::Quota(QuotaRefusal::Share { held: 13, size: 18, .. })
    );
    take(ours, "blog", "prod", 10_013..10_014).expect("left for it");
    take(theirs, "mail", "prod", 10_014..10_015).expect("left for it");
}

/// An app with the most routes, which all lead to its one process.
fn app_with_all_routes(name: &str, replicas: u32) -> Manifest {
    let mut app = manifest(name, "1", &[("web", replicas, 64)], Some("unused.example"));
    let first = app.routes.remove(0);
    for number in 0..64 {
        let host = Some(format!("r{number}.{name}.example").parse().expect("a host name"));
        app.routes.push(Route { host, ..first.clone() });
    }
    app
}

fn is_refused_for_bytes(refusal: Rejection) -> bool {
    refusal.to_string().contains("too many bytes in the names, rules and backends of routes")
}

#[test]
fn rules_of_routes_cannot_outgrow_the_plan_of_edges() {
    let closed_app = |name: &str, replicas: u32, ranges: usize| {
        let ranges =
            (0..ranges).map(|number| format!("2001:db8:aaaa:bbbb:cccc:dddd:{:x}:0/112", 0x1000 + number));
        let allow_from = Some(ranges.map(|range| range.parse().expect("a range")).collect());
        let mut app = app_with_all_routes(name, replicas);
        for route in &mut app.routes {
            route.allow_from.clone_from(&allow_from);
        }
        app
    };
    let mut sim = SimCluster::new();

    // The instances alone almost fill the share of an environment, and 64 ranges for each route add 197 kB.
    sim.apply(closed_app("shop", 170, 1)).expect("it fits");
    assert!(sim.apply(closed_app("shop", 170, 64)).is_err_and(is_refused_for_bytes));

    sim.apply(closed_app("blog", 1, 8)).expect("some is left for other apps");
}

#[test]
fn backends_of_routes_cannot_outgrow_the_plan_of_edges() {
    let mut sim = SimCluster::new();

    assert!(sim.apply(app_with_all_routes("shop", 1000)).is_err_and(is_refused_for_bytes));

    sim.apply(app_with_all_routes("shop", 100)).expect("these fit");
    let env = sim.env("shop", "prod");
    assert!(sim.submit(scale(env, "web", 1000)).is_err_and(is_refused_for_bytes));
    sim.ok(scale(env, "web", 200));
}
