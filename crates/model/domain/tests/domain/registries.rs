//! Which registries may have private addresses, based on who deployed from them.

use crate::sim_cluster::{SimCluster, apply_command, manifest};
use holdfast_domain::{Actor, Role};
use holdfast_types::plan::{Change, Reason, registry_of};

fn deploy(sim: &mut SimCluster, actor: Actor, app: &str, reference: &str) {
    let mut manifest = manifest(app, "1", &[("web", 1, 64)], None);
    manifest.image.reference = reference.into();
    sim.decide_as(actor, &apply_command(sim.org, manifest, Default::default())).expect("applied");
}

fn named(sim: &SimCluster) -> Vec<&str> {
    sim.state.registries.iter().filter(|(org, _)| *org == sim.org).map(|(_, name)| name.as_str()).collect()
}

#[test]
fn only_the_deploy_of_an_operator_opens_a_registry() {
    let mut sim = SimCluster::new();
    sim.add_host("a", 512);
    let [developer, operator] = [(2, Role::Developer), (3, Role::Operator)]
        .map(|(nth, role)| Actor::Token(sim.create_token(nth, role, None)));

    deploy(&mut sim, operator, "shop", "10.0.0.1:5000/shop:1");
    assert_eq!(named(&sim), ["10.0.0.1:5000"], "added at once for an operator");

    deploy(&mut sim, developer, "blog", "Registry.Internal:5000/blog:1");
    sim.run_with(12, |_, _| Change::Failed { reason: Reason::CommandInvalid, detail: String::new() });
    assert_eq!(named(&sim), ["10.0.0.1:5000"], "a developer's deploy that failed names nothing");

    deploy(&mut sim, developer, "blog", "registry.internal:5000/blog:2");
    assert_eq!(named(&sim), ["10.0.0.1:5000"]);
    sim.run(12);
    assert_eq!(
        named(&sim),
        ["10.0.0.1:5000"],
        "nor does one that serves: its name could resolve to an internal address later"
    );

    sim.delete_env(sim.env("shop", "prod")).expect("deleted");
    assert_eq!(named(&sim), ["10.0.0.1:5000"], "it stays named");
}

#[test]
fn registry_must_be_a_host() {
    for (reference, registry) in [
        ("registry.internal:5000/team/shop:1", Some("registry.internal:5000")),
        ("Registry.Internal/shop", Some("registry.internal")),
        ("localhost/shop", Some("localhost")),
        ("[fd00::1]:5000/shop:1", Some("[fd00::1]:5000")),
        ("team/shop:1", None),
        ("shop:5000", None),
        ("oci:/srv/images.d/shop:1", None),
    ] {
        assert_eq!(registry_of(reference).as_deref(), registry, "{reference}");
    }
}

#[test]
fn developer_releases_are_pulled_with_restricted_rights() {
    use crate::sim_cluster::{apply_command, manifest};
    use holdfast_domain::{Actor, Ports, Role, node_plans::node_plan};
    let mut sim = SimCluster::new();
    let node = sim.add_host("one", 4096);
    let [developer, operator] = [(10, Role::Developer), (11, Role::Operator)]
        .map(|(hash, role)| Actor::Token(sim.create_token(hash, role, None)));
    for (actor, tag, memory, is_restricted) in [
        (operator, "1", 64, false),
        (developer, "2", 64, true),
        // An operator who keeps a developer's image does not vouch for it.
        (operator, "2", 32, true),
        (operator, "3", 32, false),
    ] {
        let command =
            apply_command(sim.org, manifest("shop", tag, &[("web", 1, memory)], None), Ports::default());
        sim.submit_by(actor, command).expect("applied");
        sim.run(10);
        let plan = node_plan(&sim.state, "test", node).expect("a plan");
        let newest = plan.instances.values().max_by_key(|planned| planned.spec.release).expect("an instance");
        assert_eq!(newest.spec.restricted_pull, is_restricted, "{tag} with {memory}");
    }
}
