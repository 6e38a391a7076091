//! Individual rules for deletions and node removal. The transcript `deletion` covers the whole flow, and the
//! property tests cover the invariants.

use crate::sim_cluster::{SimCluster, manifest, name, scale};
use holdfast_domain::{
    Actor, AppCommand, Command, Content, DeployCommand, Event, NodeCommand, PARTIAL_VIEW_REMOVES_NOTHING,
    Rejection, node_plans,
    state::{InstanceState, NodeState},
};
use holdfast_golden::assert_wording;
use holdfast_types::{EnvId, plan::Change};

fn serving() -> (SimCluster, EnvId) {
    let mut sim = SimCluster::new();
    sim.add_agent("a", 512);
    sim.add_host("b", 512);
    for (app, host) in [("shop", "shop.example"), ("blog", "blog.example")] {
        sim.apply(manifest(app, "1", &[("web", 2, 64)], Some(host))).expect("accepted");
    }
    sim.run(8);
    let env = sim.env("shop", "prod");
    (sim, env)
}

#[test]
fn nonempty_delete_needs_confirmation_of_current_content() {
    let (mut sim, env) = serving();
    let app = sim.state.envs[&env].app;
    let of_env = Content::of_env(&sim.state, env);
    let of_app = Content::of_app(&sim.state, app);
    let delete_env =
        |confirmed| Command::App(AppCommand::DeleteEnvironment { env, shown: of_env.clone(), confirmed });
    let delete_app = |confirmed| Command::App(AppCommand::Delete { app, shown: of_app.clone(), confirmed });
    for command in [delete_env(None), delete_app(None)] {
        assert_eq!(sim.submit(command).expect_err("it has content").code(), "confirmation_required");
    }
    sim.ok(scale(env, "web", 1));
    let confirmed = Some(sim.confirmed(&[]));
    for command in [delete_env(confirmed.clone()), delete_app(confirmed.clone())] {
        let moved = sim.submit(command).expect_err("it was scaled meanwhile");
        assert_eq!(moved.code(), "confirmation_stale");
        assert!(moved.to_string().contains("instances of web was 2 and is 1"), "{moved}");
    }
    // Routine changes do not invalidate the confirmation.
    sim.ok(scale(env, "web", 2));
    let id = sim.state.instances_of(env).next().expect("it runs").0;
    sim.report(id, Change::Unready { detail: "no answer".into() });
    let events = sim.ok(delete_env(confirmed.clone()));
    assert!(
        matches!(&events[..], [Event::RouteRemoved { .. }, Event::EnvironmentDeleted { confirmed: by, .. }] if *by == confirmed),
        "{events:?}"
    );
}

#[test]
fn delete_reports_concurrent_deploy() {
    let (mut sim, env) = serving();
    let shown = Content::of_env(&sim.state, env);
    sim.apply(manifest("shop", "2", &[("web", 2, 64)], Some("shop.example"))).expect("accepted");
    let confirmed = Some(sim.confirmed(&[]));
    let moved = sim
        .submit(Command::App(AppCommand::DeleteEnvironment { env, shown, confirmed }))
        .expect_err("a new deploy");
    let text = moved.to_string();
    assert_wording!("deploy since the confirmation", text);
    assert!(text.contains("dep_") && text.contains("release 2"), "{text}");
}

#[test]
fn empty_delete_needs_no_confirmation() {
    let (mut sim, env) = serving();
    let app = sim.state.envs[&env].app;
    sim.delete_env(env).expect("as shown");
    assert!(sim.state.is_deleted(env));
    let shown = Content::of_app(&sim.state, app);
    assert_eq!(shown.iter().count(), 0, "no environment is left, though its instances still drain");
    sim.ok(Command::App(AppCommand::Delete { app, shown, confirmed: None }));
    assert!(!sim.state.app_names.contains_key(&(sim.org, name("shop"))));
    assert!(sim.state.apps.contains_key(&app), "it is kept until its instances are gone");
    sim.run(8);
    assert!(!sim.state.apps.contains_key(&app) && !sim.state.envs.contains_key(&env));
    assert!(sim.state.releases.values().all(|release| release.env != env));
    assert_eq!(sim.views.deploys().envs.len(), 1, "the other is untouched");
}

#[test]
fn deleted_env_rejects_commands_and_leaves_others_intact() {
    let (mut sim, env) = serving();
    let other = sim.env("blog", "prod");
    let of_other = Content::of_env(&sim.state, other);
    let before: Vec<_> = sim.state.instances_of(other).map(|(id, found)| (id, found.clone())).collect();
    sim.delete_env(env).expect("as shown");
    for command in [
        scale(env, "web", 1),
        Command::Deploy(DeployCommand::Restart { env, ports: Default::default() }),
        Command::Deploy(DeployCommand::Rollback {
            restrictions: Default::default(),
            env,
            release: None,
            ports: Default::default(),
        }),
        Command::App(AppCommand::DeleteEnvironment { env, shown: Content::default(), confirmed: None }),
    ] {
        let refused = sim.submit(command).expect_err("it is gone");
        assert!(matches!(refused, Rejection::NotFound { .. }), "{refused}");
    }
    sim.run(8);
    assert_eq!(Content::of_env(&sim.state, other), of_other);
    let after: Vec<_> = sim.state.instances_of(other).map(|(id, found)| (id, found.clone())).collect();
    assert_eq!(before, after);
    assert!(sim.log.iter().all(|envelope| envelope.actor == Actor::System));
}

#[test]
fn disabled_node_edge_has_no_routes_until_activated() {
    let (mut sim, _) = serving();
    let node = sim.node_named("b");
    let routes = |sim: &SimCluster| node_plans::edge_plan_of(&sim.state, "test", node);
    let before = routes(&sim);
    assert_eq!(before.routes.len(), 2);
    sim.disable(node).expect("as shown");
    let disabled = routes(&sim);
    assert!(disabled.routes.is_empty() && disabled.generation > before.generation);
    assert_eq!(node_plans::edge_plan(&sim.state, "test").routes.len(), 2, "others route on");
    sim.ok(Command::Node(NodeCommand::Activate { node }));
    let again = routes(&sim);
    assert!(again.routes.len() == 2 && again.generation > disabled.generation);
}

#[test]
fn node_removal_clears_name_credential_and_instances() {
    let (mut sim, _) = serving();
    let node = sim.node_named("a");
    let credential = *sim.state.tokens.iter().find(|(_, token)| token.node == Some(node)).expect("one").0;
    sim.machine(node).up = false;
    sim.run(35);
    let held = sim.state.instances_on(node).count();
    assert!(held > 0, "it has not reported a stop");
    sim.disable(node).expect("as shown");
    let refused = sim.remove(node, &[]).expect_err("not acknowledged");
    assert_eq!(refused.code(), "conflict");
    sim.remove(node, &[PARTIAL_VIEW_REMOVES_NOTHING]).expect("acknowledged");
    assert!(sim.state.tokens[&credential].dead && !sim.state.nodes.contains_key(&node));
    assert_eq!(sim.state.instances_on(node).count(), 0);
    sim.run(8);
    let ready = sim.state.instances.values().filter(|found| found.state == InstanceState::Ready).count();
    assert_eq!(ready, 4, "all of it runs on what is left");
    // The name is free.
    let again = sim.add_agent("a", 512);
    assert_eq!(sim.state.nodes[&again].state, NodeState::Active);
}
