//! Which registries may be inside a network, by what the log holds of those who deployed from them.

use crate::world::{World, image, manifest, name};
use holdfast_domain::{Actor, Command, DeployCommand, Handled, NewToken, Role, TokenCommand};
use holdfast_types::{
    ByteSize, DurationMs,
    plan::{Change, NodeRole, Reason, registry_of},
};

fn token(world: &mut World, nth: u8, role: Role) -> Actor {
    let token = NewToken { name: name("t"), hash: [nth; 32], expires: None };
    world.ok(Command::Token(TokenCommand::Create { org: world.org, role, token }));
    Actor::Token(world.state.token_hashes[&[nth; 32]])
}

fn deploy(world: &mut World, actor: Actor, app: &str, reference: &str) {
    let mut manifest = manifest(app, "1", &[("web", 1, 64)], None);
    manifest.image.reference = reference.into();
    let (org, image) = (world.org, image(reference));
    let command = Command::Deploy(DeployCommand::Apply {
        org,
        env: name("prod"),
        manifest: Box::new(manifest),
        image,
        ports: Default::default(),
    });
    let settled = world.submit_as(actor, &command, None, None);
    assert!(matches!(settled, Handled::Decided { outcome: Ok(_), .. }), "{settled:?}");
}

fn rest(world: &mut World, mut fate: impl FnMut() -> Change) {
    for _ in 0..12 {
        world.wait(DurationMs::from_secs(1));
        world.lease_all();
        world.agents(&mut |_, _| fate());
        world.plan();
    }
}

fn named(world: &World) -> Vec<&str> {
    world.state.registries.iter().map(String::as_str).collect()
}

#[test]
fn a_registry_is_named_by_an_operator_that_deploys_or_by_a_release_that_served() {
    let mut world = World::new();
    world.node("a", &[NodeRole::Agent, NodeRole::Edge], ByteSize::from_mib(512));
    let [developer, operator] =
        [(2, Role::Developer), (3, Role::Operator)].map(|(nth, role)| token(&mut world, nth, role));

    deploy(&mut world, operator, "shop", "10.0.0.1:5000/shop:1");
    assert_eq!(
        named(&world),
        ["10.0.0.1:5000"],
        "at once: what is wrong with the image is another's to mend"
    );

    deploy(&mut world, developer, "blog", "Registry.Internal:5000/blog:1");
    let fails = || Change::Failed { reason: Reason::CommandInvalid, detail: String::new() };
    rest(&mut world, fails);
    assert_eq!(named(&world), ["10.0.0.1:5000"], "a developer's deploy that failed names nothing");

    deploy(&mut world, developer, "blog", "registry.internal:5000/blog:2");
    assert_eq!(named(&world), ["10.0.0.1:5000"]);
    rest(&mut world, || Change::Ready);
    assert_eq!(named(&world), ["10.0.0.1:5000", "registry.internal:5000"], "it serves");

    world.delete_env(world.env("blog", "prod")).expect("deleted");
    assert_eq!(named(&world).len(), 2, "it stays named");
}

#[test]
fn only_hosts_are_registries() {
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
