//! A release that goes out in stages, as the clients on machines get it and as operators see them.

use crate::config::scene::{OWNER, Scene};
use holdfast_testkit::wait_for;
use serde_json::Value;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// Waits until each of these clients says that it has this release, and is to have it.
fn have(scene: &Scene, wanted: &[(&str, u64)]) {
    let mut last = Value::Null;
    let there = wait_for("clients to say what they have", SOON, || {
        last = scene.owner("config clients shop --json").json();
        let has = |(client, release): &(&str, u64)| {
            let row = last.as_array()?.iter().find(|row| row["client"] == *client)?;
            (row["release"] == *release && row["wanted"] == *release).then_some(())
        };
        wanted.iter().all(|each| has(each).is_some()).then_some(())
    });
    there.unwrap_or_else(|error| panic!("{error}: {wanted:?} {last}"));
}

#[test]
fn a_release_goes_out_to_one_client_and_stops_when_that_is_not_well() {
    let scene = Scene::new();
    scene.owner("config namespaces create shop --direct yes").done();
    scene.owner("config set shop port=80 host=one").done();
    let template = scene.file("template", "listen {{ values.host }}:{{ values.port }}\n");
    let (file, cache) = (scene.path("file"), scene.path("cache").display().to_string());
    let to = file.display().to_string();
    let render = ["config", "render", "shop", "--template", &template, "--to", &to, "--cache-dir", &cache];
    let _canary = scene.begin("canary", &[&render[..], &["--client-id", "canary"]].concat());
    let watch = ["config", "watch", "shop", "--client-id", "web", "--cache-dir", &cache];
    let _web = scene.begin("web", &watch);
    have(&scene, &[("canary", 1), ("web", 1)]);

    let written =
        scene.run(OWNER, &["config", "set", "shop", "port=81", "--stages", "canary;100%"], b"").done();
    assert!(written.out.contains("config release 2, which goes out in stages"), "{}", written.out);
    have(&scene, &[("canary", 2), ("web", 1)]);
    assert_eq!(std::fs::read_to_string(&file).expect("a file"), "listen one:81\n");
    assert_eq!(scene.owner("config get shop port").done().out, "80", "what everybody has");
    assert_eq!(scene.owner("config get shop port --client canary").done().out, "81");
    let shown = scene.owner("config rollout show shop").done().out;
    assert!(shown.contains("release 2 is in stage 1 of 2; other clients have release 1"), "{shown}");
    let busy = scene.owner("config set shop port=82").refused(5);
    assert!(busy.contains("next: "), "{busy}");
    scene.owner("config rollout promote shop").done();
    have(&scene, &[("canary", 2), ("web", 2)]);
    let told = scene.owner("config clients shop").done().out;
    assert!(told.trim_end().ends_with("release 2 of shop: 2 clients"), "{told}");
    scene.owner("config rollout promote shop").done();
    assert_eq!(scene.owner("config get shop port").done().out, "81");

    // The template wants a host.
    let stages = ["config", "draft", "shop", "port=83", "--unset", "host"];
    scene.run(OWNER, &stages, b"").done();
    scene.owner("config submit --yes").done();
    scene.run(OWNER, &["config", "publish", "--yes", "--stages", "canary:10m;100%:10m"], b"").done();
    let paused = wait_for("the release to be paused", SOON, || {
        let shown = scene.owner("config rollout show shop").done().out;
        shown.contains("paused: 1 of 1 clients that have it are not well, as canary: ").then_some(())
    });
    paused.unwrap_or_else(|error| panic!("{error}: {:?}", scene.owner("config clients shop")));
    assert_eq!(std::fs::read_to_string(&file).expect("a file"), "listen one:81\n", "it stays as it was");
    scene.owner("config rollout abort shop --reason host").done();
    have(&scene, &[("canary", 4), ("web", 4)]);
    assert_eq!(scene.owner("config get shop host").done().out, "one");
    let gone = scene.owner("config rollout promote shop").refused(4);
    assert!(gone.contains("there is no rollout of shop"), "{gone}");
}
