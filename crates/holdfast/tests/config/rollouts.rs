//! A release that goes out in stages, as the clients on machines get it and as operators see them.

use crate::config::config_server::{ConfigServer, OWNER};
use holdfast_testkit::wait_for;
use serde_json::Value;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until each of these clients says that it has this release, and is to have it.
fn have(server: &ConfigServer, wanted: &[(&str, u64)]) {
    let mut last = Value::Null;
    let there = wait_for("clients to say what they have", TIMEOUT, || {
        last = server.owner("config clients shop --json").json();
        let has = |(client, release): &(&str, u64)| {
            let row = last.as_array()?.iter().find(|row| row["client"] == *client)?;
            (row["release"] == *release && row["wanted"] == *release).then_some(())
        };
        wanted.iter().all(|each| has(each).is_some()).then_some(())
    });
    there.unwrap_or_else(|error| panic!("{error}: {wanted:?} {last}"));
}

#[test]
fn staged_release_halts_on_unhealthy_canary() {
    let server = ConfigServer::new();
    server.owner("config namespaces create shop --direct yes").done();
    server.owner("config set shop port=80 host=one").done();
    let template = server.file("template", "listen {{ values.host }}:{{ values.port }}\n");
    let (file, cache) = (server.path("file"), server.path("cache").display().to_string());
    let to = file.display().to_string();
    let render = ["config", "render", "shop", "--template", &template, "--to", &to, "--cache-dir", &cache];
    let _canary = server.begin("canary", &[&render[..], &["--client-id", "canary"]].concat());
    let watch = ["config", "watch", "shop", "--client-id", "web", "--cache-dir", &cache];
    let _web = server.begin("web", &watch);
    have(&server, &[("canary", 1), ("web", 1)]);

    let written =
        server.run(OWNER, &["config", "set", "shop", "port=81", "--stages", "canary;100%"], b"").done();
    assert!(written.out.contains("config release 2, which goes out in stages"), "{}", written.out);
    have(&server, &[("canary", 2), ("web", 1)]);
    assert_eq!(std::fs::read_to_string(&file).expect("a file"), "listen one:81\n");
    assert_eq!(server.owner("config get shop port").done().out, "80", "what everybody has");
    assert_eq!(server.owner("config get shop port --client canary").done().out, "81");
    let shown = server.owner("config rollout show shop").done().out;
    assert!(shown.contains("release 2 is in stage 1 of 2; other clients have release 1"), "{shown}");
    let busy = server.owner("config set shop port=82").refused(5);
    assert!(busy.contains("next: "), "{busy}");
    server.owner("config rollout promote shop").done();
    have(&server, &[("canary", 2), ("web", 2)]);
    let output = server.owner("config clients shop").done().out;
    assert!(output.trim_end().ends_with("release 2 of shop: 2 clients"), "{output}");
    server.owner("config rollout promote shop").done();
    assert_eq!(server.owner("config get shop port").done().out, "81");

    // The template wants a host.
    let stages = ["config", "draft", "shop", "port=83", "--unset", "host"];
    server.run(OWNER, &stages, b"").done();
    server.owner("config submit --yes").done();
    server.run(OWNER, &["config", "publish", "--yes", "--stages", "canary:10m;100%:10m"], b"").done();
    let paused = wait_for("the release to be paused", TIMEOUT, || {
        let shown = server.owner("config rollout show shop").done().out;
        shown
            .contains("paused: 1 of 1 clients that have it are unhealthy, for example canary: ")
            .then_some(())
    });
    paused.unwrap_or_else(|error| panic!("{error}: {:?}", server.owner("config clients shop")));
    assert_eq!(std::fs::read_to_string(&file).expect("a file"), "listen one:81\n", "it stays as it was");
    server.owner("config rollout abort shop --reason host").done();
    have(&server, &[("canary", 4), ("web", 4)]);
    assert_eq!(server.owner("config get shop host").done().out, "one");
    let gone = server.owner("config rollout promote shop").refused(4);
    assert!(gone.contains("there is no rollout of shop"), "{gone}");
}
