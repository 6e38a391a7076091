//! Which registries may be inside a network, by what the log holds of those who deployed from them.

use crate::sim_cluster::{SimCluster, image, manifest, name};
use holdfast_domain::{Actor, Command, DeployCommand, Handled, NewToken, Role, TokenCommand};
use holdfast_types::{
    ByteSize, DurationMs,
    plan::{Change, NodeRole, Reason, registry_of},
};

fn token(sim: &mut SimCluster, nth: u8, role: Role) -> Actor {
    let token = NewToken { name: name("t"), hash: [nth; 32], expires: None };
    sim.ok(Command::Token(TokenCommand::Create { org: sim.org, role, token }));
    Actor::Token(sim.state.token_hashes[&[nth; 32]])
}

fn deploy(sim: &mut SimCluster, actor: Actor, app: &str, reference: &str) {
    let mut manifest = manifest(app, "1", &[("web", 1, 64)], None);
    manifest.image.reference = reference.into();
    let (org, image) = (sim.org, image(reference));
    let command = Command::Deploy(DeployCommand::Apply {
        org,
        env: name("prod"),
        manifest: Box::new(manifest),
        image,
        ports: Default::default(),
    });
    let settled = sim.submit_as(actor, &command, None, None);
    assert!(matches!(settled, Handled::Decided { outcome: Ok(_), .. }), "{settled:?}");
}

fn rest(sim: &mut SimCluster, mut fate: impl FnMut() -> Change) {
    for _ in 0..12 {
        sim.wait(DurationMs::from_secs(1));
        sim.lease_all();
        sim.agents(&mut |_, _| fate());
        sim.plan();
    }
}

fn named(sim: &SimCluster) -> Vec<&str> {
    sim.state.registries.iter().map(String::as_str).collect()
}

#[test]
fn registry_is_added_by_operator_deploy_or_served_release() {
    let mut sim = SimCluster::new();
    sim.node("a", &[NodeRole::Agent, NodeRole::Edge], ByteSize::from_mib(512));
    let [developer, operator] =
        [(2, Role::Developer), (3, Role::Operator)].map(|(nth, role)| token(&mut sim, nth, role));

    deploy(&mut sim, operator, "shop", "10.0.0.1:5000/shop:1");
    assert_eq!(named(&sim), ["10.0.0.1:5000"], "at once: what is wrong with the image is another's to mend");

    deploy(&mut sim, developer, "blog", "Registry.Internal:5000/blog:1");
    let fails = || Change::Failed { reason: Reason::CommandInvalid, detail: String::new() };
    rest(&mut sim, fails);
    assert_eq!(named(&sim), ["10.0.0.1:5000"], "a developer's deploy that failed names nothing");

    deploy(&mut sim, developer, "blog", "registry.internal:5000/blog:2");
    assert_eq!(named(&sim), ["10.0.0.1:5000"]);
    rest(&mut sim, || Change::Ready);
    assert_eq!(named(&sim), ["10.0.0.1:5000", "registry.internal:5000"], "it serves");

    sim.delete_env(sim.env("blog", "prod")).expect("deleted");
    assert_eq!(named(&sim).len(), 2, "it stays named");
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
