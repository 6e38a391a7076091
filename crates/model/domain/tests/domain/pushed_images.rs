//! Pushed images: who may deploy them, and which are kept.

use crate::{
    previews::developer_on,
    sim_cluster::{SimCluster, kinds, manifest, name},
};
use holdfast_domain::{
    Command, DeployCommand, Event, Ports, Rejection,
    images::ImageRefusal,
    images::{ImageCommand, ImageEvent, PUSH_GRACE, Push},
    previews::{PreviewCommand, PreviewRefusal},
};
use holdfast_types::{ByteSize, Digest, DurationMs, OrgId, plan::PinnedImage, registry::Repository};

const APP: &str = "app:acme/shop";
const PREVIEWS: &str = "previews:acme/shop";

/// The events of pushed images.
pub fn events() -> Vec<Event> {
    let org = OrgId::from_u128(2);
    let app = name("shop");
    let push = Push { children: vec![digest(2)], ..image(1, Some(("1.4", APP))) };
    let pushed = ImageEvent::Pushed { org, app: app.clone(), push };
    vec![Event::Image(pushed), Event::Image(ImageEvent::Removed { org, app, digests: vec![digest(1)] })]
}

fn digest(number: u8) -> Digest {
    Digest::from_sha256([number; 32])
}

fn shop() -> Repository {
    Repository { org: name("acme"), app: name("shop") }
}

fn image(number: u8, tag: Option<(&str, &str)>) -> Push {
    let tag = tag.map(|(tag, scope)| (tag.to_owned(), vec![scope.parse().expect("a scope")]));
    Push {
        digest: digest(number),
        size: ByteSize::from_mib(1),
        children: Vec::new(),
        tag,
        is_for_preview: false,
    }
}

fn push(sim: &mut SimCluster, push: Push) -> Result<Vec<Event>, Rejection> {
    sim.submit(Command::Image(ImageCommand::Push(shop(), push)))
}

/// Applies an image of `shop`, by a tag or by its digest.
fn apply(sim: &SimCluster, (app, env): (&str, &str), number: u8, tag: Option<&str>) -> Command {
    let by_tag = |tag| format!("holdfast.internal/acme/shop:{tag}");
    let reference = tag.map_or_else(|| shop().reference(&digest(number)), by_tag);
    let mut manifest = Box::new(manifest(app, "", &[("web", 1, 64)], None));
    manifest.image.reference = reference.clone();
    manifest.deploy.keep_images = 2;
    let images = PinnedImage { reference, digest: digest(number) }.into();
    Command::Deploy(DeployCommand::Apply {
        org: sim.org,
        env: name(env),
        manifest,
        images,
        ports: Ports::default(),
    })
}

/// Lets the grace pass, and returns the images that are left.
fn prune(sim: &mut SimCluster) -> Vec<u8> {
    sim.wait(PUSH_GRACE);
    sim.ok(Command::Image(ImageCommand::Prune(shop())));
    let has = |number: &u8| {
        sim.state.images.get(&shop()).is_some_and(|it| it.images.contains_key(&digest(*number)))
    };
    (0..32).filter(has).collect()
}

#[test]
fn pushed_image_runs_only_in_its_app() {
    let mut sim = SimCluster::new();
    assert_rejected!(
        sim.submit(apply(&sim, ("shop", "prod"), 1, None)),
        Rejection::Image(ImageRefusal::Removed { .. })
    );
    assert_eq!(kinds(&push(&mut sim, image(1, None)).expect("pushed")), ["image.pushed"]);
    assert_eq!(push(&mut sim, image(1, None)), Ok(Vec::new()), "a repeated push writes nothing");
    assert_refused!(sim.submit(apply(&sim, ("blog", "prod"), 1, None)), "image of another app");
    sim.ok(apply(&sim, ("shop", "prod"), 1, None));
}

#[test]
fn tag_of_previews_does_not_reach_production() {
    let mut sim = SimCluster::new();
    push(&mut sim, image(1, Some(("latest", APP)))).expect("pushed");
    assert_rejected!(
        push(&mut sim, image(2, Some(("latest", PREVIEWS)))),
        Rejection::Image(ImageRefusal::TagTaken { .. })
    );
    push(&mut sim, image(2, Some(("next", PREVIEWS)))).expect("a free tag");
    assert_refused!(
        sim.submit(apply(&sim, ("shop", "prod"), 2, Some("next"))),
        "image that is not trusted here"
    );
    let preview = Box::new(apply(&sim, ("shop", "pr-1"), 2, Some("next")));
    sim.ok(Command::Preview(PreviewCommand::Apply { apply: preview, lifetime: DurationMs::from_secs(60) }));
    sim.ok(apply(&sim, ("shop", "prod"), 2, None));
    push(&mut sim, image(3, Some(("next", APP)))).expect("a wider role takes the tag");
    sim.ok(apply(&sim, ("shop", "prod"), 3, Some("next")));
    push(&mut sim, image(4, Some(("commit", PREVIEWS)))).expect("a free tag");
    push(&mut sim, image(5, Some(("commit", "env:acme/shop/prod")))).expect("previews block no tag");
}

#[test]
fn staging_blocks_no_push_of_production() {
    const STAGING: &str = "env:acme/shop/staging";
    const PROD: &str = "env:acme/shop/prod";
    let mut sim = SimCluster::new();
    push(&mut sim, image(1, Some(("v2", STAGING)))).expect("a free tag");
    push(&mut sim, image(2, Some(("v2", PROD)))).expect("production takes the tag");
    sim.ok(apply(&sim, ("shop", "prod"), 2, Some("v2")));
    assert_rejected!(
        push(&mut sim, image(1, Some(("v2", STAGING)))),
        Rejection::Image(ImageRefusal::TagTaken { .. })
    );
    let staging = developer_on(&mut sim, 9, STAGING);
    let prod = developer_on(&mut sim, 10, PROD);
    assert_eq!([staging, prod].map(|actor| sim.state.image_share(actor, &shop())), [2, 1]);
}

#[test]
fn role_on_previews_deploys_only_images_of_previews() {
    let mut sim = SimCluster::new();
    let ci = developer_on(&mut sim, 9, PREVIEWS);
    let preview = |sim: &SimCluster, env: &str, number: u8| {
        let command = Box::new(apply(sim, ("shop", env), number, None));
        Command::Preview(PreviewCommand::Apply { apply: command, lifetime: DurationMs::from_secs(60) })
    };
    let pushing = |push: Push| Command::Image(ImageCommand::Push(shop(), push));
    for number in 1..=2 {
        sim.ok(pushing(image(number, None)));
    }
    sim.ok(apply(&sim, ("shop", "prod"), 1, None));
    assert_rejected!(
        sim.submit_by(ci, preview(&sim, "pr-1", 1)),
        Rejection::Preview(PreviewRefusal::Image(_))
    );
    let index = Push { children: vec![digest(1)], ..image(3, None) };
    assert_rejected!(sim.submit_by(ci, pushing(index)), Rejection::NotFound { .. });

    sim.submit_by(ci, pushing(image(2, None))).expect("it has built the same image");
    sim.submit_by(ci, preview(&sim, "pr-1", 2)).expect("its own image");
    sim.ok(preview(&sim, "pr-2", 1));
    sim.submit_by(ci, preview(&sim, "pr-1", 1)).expect("a developer has given it to a preview");
    sim.assert_replays();
}

#[test]
fn tags_of_previews_displace_only_their_own() {
    let mut sim = SimCluster::new();
    push(&mut sim, image(1, Some(("latest", APP)))).expect("pushed");
    for number in 0..1024 {
        sim.wait(DurationMs::from_ms(1));
        push(&mut sim, image(2, Some((&format!("v{number}"), PREVIEWS)))).expect("pushed");
    }
    let known = &sim.state.images[&shop()];
    assert_eq!((known.find("latest"), known.find("v0")), (Some(&digest(1)), None));
}

#[test]
fn images_of_the_last_releases_and_tags_are_kept() {
    let mut sim = SimCluster::new();
    let node = sim.add_host("one", 1024);
    for number in 1..=4 {
        push(&mut sim, image(number, None)).expect("pushed");
        sim.ok(apply(&sim, ("shop", "prod"), number, None));
        sim.run(20);
    }
    assert_eq!(sim.state.images_of_node(node, &shop()), [&digest(4)].into());
    // Deploys that never served displace nothing.
    for number in 5..=7 {
        push(&mut sim, image(number, None)).expect("pushed");
        sim.ok(apply(&sim, ("shop", "prod"), number, None));
    }
    push(&mut sim, image(10, None)).expect("pushed");
    for (number, scope) in [(11, APP), (12, APP), (13, APP), (14, PREVIEWS), (15, PREVIEWS)] {
        sim.wait(DurationMs::from_ms(1));
        let children = if number == 13 { vec![digest(10)] } else { Vec::new() };
        push(&mut sim, Push { children, ..image(number, Some((&format!("v{number}"), scope))) })
            .expect("pushed");
    }
    assert_eq!(sim.state.expired_images(&shop(), sim.now), [], "all were pushed lately");
    assert_eq!(prune(&mut sim), [3, 4, 7, 10, 12, 13, 14, 15]);
    assert_eq!(sim.state.images[&shop()].find("v11"), None);

    let env = sim.env("shop", "prod");
    let first = sim.state.envs[&env].releases.first().copied();
    let rollback = DeployCommand::Rollback {
        restrictions: Default::default(),
        env,
        release: first,
        ports: Ports::default(),
    };
    assert_rejected!(sim.submit(Command::Deploy(rollback)), Rejection::Image(ImageRefusal::Removed { .. }));
    sim.assert_replays();
}

#[test]
fn release_keeps_the_index_that_its_tag_names() {
    let mut sim = SimCluster::new();
    push(&mut sim, image(1, None)).expect("pushed");
    push(&mut sim, Push { children: vec![digest(1)], ..image(2, Some(("1.4", APP))) }).expect("pushed");
    sim.ok(apply(&sim, ("shop", "prod"), 1, Some("1.4")));
    sim.wait(DurationMs::from_ms(1));
    for number in 3..20 {
        push(&mut sim, image(number, Some((&format!("v{number}"), APP)))).expect("pushed");
    }
    prune(&mut sim);
    assert_eq!(sim.state.images[&shop()].find("1.4"), Some(&digest(2)));
}

#[test]
fn image_is_removed_on_request_unless_it_runs() {
    let mut sim = SimCluster::new();
    sim.add_host("one", 1024);
    for number in 1..=2 {
        push(&mut sim, image(number, None)).expect("pushed");
        sim.ok(apply(&sim, ("shop", "prod"), number, None));
        sim.run(20);
    }
    let remove = |number| Command::Image(ImageCommand::Remove(shop(), digest(number).to_string()));
    assert_refused!(sim.submit(remove(2)), "removal of an image in use");
    assert_eq!(kinds(&sim.ok(remove(1))), ["image.removed"]);
    assert_rejected!(sim.submit(remove(1)), Rejection::NotFound { .. });
}

#[test]
fn images_of_an_app_that_does_not_exist_go_after_a_week() {
    let mut sim = SimCluster::new();
    push(&mut sim, image(1, Some(("1", APP)))).expect("pushed");
    assert_eq!(prune(&mut sim), [1]);
    sim.wait(DurationMs::from_secs(7 * 24 * 3600));
    assert!(prune(&mut sim).is_empty() && sim.state.images.is_empty());
}

#[test]
fn images_of_a_deleted_app_stay_until_the_purge() {
    let mut sim = SimCluster::new();
    sim.add_host("one", 1024);
    for number in [1, 2] {
        push(&mut sim, image(number, None)).expect("pushed");
        sim.ok(apply(&sim, ("shop", "prod"), number, None));
        sim.run(60);
    }

    let env = sim.env("shop", "prod");
    sim.keep_app_of(env).expect("deleted");
    sim.run(60);
    assert_eq!(prune(&mut sim), [1, 2]);

    sim.purge(holdfast_domain::undelete::KeptId::Env(env));
    assert_eq!(prune(&mut sim), [0; 0]);
}
