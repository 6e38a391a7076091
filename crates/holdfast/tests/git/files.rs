//! Connections that name the files of their app.

use super::Fixture;
use crate::support::CliExt as _;
use serde_json::json;
use std::fs;

#[test]
fn push_asks_for_the_file_and_a_deployed_app_keeps_it() {
    let fixture = Fixture::new();
    let shop = &fixture.shop;
    fs::remove_file(shop.dir.join("web/holdfast.toml")).expect("removed");
    shop.write("web/compose.yaml", "services:\n  store: { image: 'ghcr.io/acme/store:1' }\n");
    shop.push("first");

    fixture.connect("--dir web --file ../Dockerfile").fails(2, &["must be inside the app's folder"]);
    fixture.connect("--dir web").fails(1, &["holdfast git connect --file Dockerfile --app shop"]);
    fixture.cli("git connect --file Containerfile", "").fails(1, &["has no file Containerfile"]);

    fixture.cli("git connect --file Dockerfile", "").success();
    assert_eq!(fixture.json("git")["source"]["files"], json!(["Dockerfile"]));
    assert_eq!(fixture.page(), "one");

    // Neither a push nor an apply asks again, although nothing names the file now.
    fixture.cli("git connect --file=", "").success().stderr_has(&["compose.yaml:1: left aside"]);
    assert_eq!(fixture.json("git")["source"]["files"], serde_json::json!([]));
    let mut apply = fixture.platform.program(crate::support::PROGRAM);
    apply.current_dir(&shop.dir).args("apply --plan --remote --dir web --app shop".split(' '));
    crate::support::run(&mut apply).success().stderr_has(&["compose.yaml:1: left aside"]);
}

#[test]
fn first_deploy_waits_for_the_values_of_its_env_file() {
    let fixture = Fixture::new();
    let shop = &fixture.shop;
    fs::remove_file(shop.dir.join("web/holdfast.toml")).expect("removed");
    let service =
        "{ build: ., env_file: .env, ports: ['8080:8080'], stop_grace_period: 100ms, mem_limit: 32m }";
    shop.write(
        "web/compose.yaml",
        format!("x-holdfast: {{ deploy: {{ stable: 100ms }} }}\nservices:\n  web: {service}\n"),
    );
    let commit = shop.push("first");

    fixture.connect("--dir web --publish 8080 --no-wait").success();
    let why = fixture.ends_as(&commit, "waiting")["why"].to_string();
    assert!(why.contains("holdfast secrets set --from .env --env prod"), "{why}");
    assert!(fixture.platform.running().is_empty());

    fixture.cli("secrets set --from -", "ADMIN_PASSWORD=chosen\n").success();
    let is_deployed = || (fixture.json("git")["pushes"][0]["state"] == "deployed").then_some(());
    holdfast_testkit::wait_for("the deploy", super::PUSH_TIMEOUT, is_deployed).expect("it goes on by itself");
    assert_eq!(fixture.page(), "one");
}
