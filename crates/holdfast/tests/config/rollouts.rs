//! Staged rollouts, as clients and operators see them.

use crate::config::config_server::{ConfigServer, OWNER};
use crate::support::{CliExt, line_with, without_cause};
use holdfast_golden::assert_wording;
use holdfast_testkit::{cluster::TIMEOUT, wait_for};
use serde_json::Value;

/// Waits until both the reported and the target release of each client match.
fn wait_for_releases(server: &ConfigServer, wanted: &[(&str, u64)]) {
    let mut last = Value::Null;
    let there = wait_for("clients to report their release", TIMEOUT, || {
        last = server.json("config clients shop --json");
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
    let server = ConfigServer::with_namespaces(&["shop"]);
    server.owner("config set shop port=80 host=one").success();
    let template = server.file("template", "listen {{ values.host }}:{{ values.port }}\n");
    let file = server.path("file");
    let cache = server.path("cache").display().to_string();
    let to = file.display().to_string();
    let render = format!("config render shop --template {template} --to {to} --cache-dir {cache}");
    let _canary = server.spawn(OWNER, "canary", &format!("{render} --client-id canary"));
    let _web = server.spawn(OWNER, "web", &format!("config watch shop --client-id web --cache-dir {cache}"));
    wait_for_releases(&server, &[("canary", 1), ("web", 1)]);

    let written = server.owner("config set shop port=81 --stages canary;100%").success();
    assert_wording!("staged release", written.stdout);
    wait_for_releases(&server, &[("canary", 2), ("web", 1)]);
    assert_eq!(std::fs::read_to_string(&file).expect("a file"), "listen one:81\n");
    assert_eq!(server.stdout("config get shop port"), "80", "the value for all other clients");
    assert_eq!(server.stdout("config get shop port --client canary"), "81");
    let rollout = || server.json("config rollout show shop --json")["rollout"].clone();
    let shown = rollout();
    assert_eq!(["release", "older", "stage"].map(|key| shown[key].as_u64()), [2, 1, 1].map(Some), "{shown}");
    assert_eq!(shown["stages"].as_array().map(Vec::len), Some(2), "{shown}");
    let shown = server.stdout("config rollout show shop");
    assert_wording!("first stage", line_with(&shown, "release 2"));
    server.owner("config set shop port=82").fails(5, &["next: "]);
    server.owner("config rollout promote shop").success();
    wait_for_releases(&server, &[("canary", 2), ("web", 2)]);
    let output = server.stdout("config clients shop");
    assert!(output.trim_end().ends_with("release 2 of shop: 2 clients"), "{output}");
    server.owner("config rollout promote shop").success();
    assert_eq!(server.stdout("config get shop port"), "81");

    // Removing `host` breaks the canary's template.
    server.owner("config draft shop port=83 --unset host").success();
    server.owner("config submit --yes").success();
    server.owner("config publish --yes --stages canary:10m;100%:10m").success();
    let paused =
        wait_for("the release to be paused", TIMEOUT, || rollout()["paused"].as_str().map(str::to_owned));
    let why = paused.unwrap_or_else(|error| panic!("{error}: {:?}", server.owner("config clients shop")));
    assert!(why.starts_with("1 of 1 "), "{why}");
    server.owner("config rollout show shop").stdout_has(&[without_cause(&why)]);
    assert_wording!("unhealthy canary", without_cause(&why));
    assert_eq!(std::fs::read_to_string(&file).expect("a file"), "listen one:81\n", "the file is unchanged");
    server.owner("config rollout abort shop --reason host").success();
    wait_for_releases(&server, &[("canary", 4), ("web", 4)]);
    assert_eq!(server.stdout("config get shop host"), "one");
    assert_wording!("no rollout", server.owner("config rollout promote shop").exits(4).error());
}
