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
