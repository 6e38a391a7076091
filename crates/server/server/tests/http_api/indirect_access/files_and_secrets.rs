//! Who sees the files that a release mounts, and who gets the secrets of builds.

use super::{
    actors::Wishes,
    host::{Builds, plan_of},
    world::World,
};
use crate::http_api::{access::everything, test_server::*};
use holdfast_api::{ApplyRequest, HIDDEN_FILE, TokenRequest, TokenRole, operation::ResponseForm, routes};
use holdfast_types::manifest::File;
use serde_json::json;

const CONTENT: &str = "signing key of the wiki";

fn with_file(wishes: Wishes, content: &str) -> ApplyRequest {
    let mut manifest = wishes.manifest("shop", &name("prod"), 1);
    let file = File { path: "/www/Settings.php".to_owned(), content: content.into(), executable: false };
    manifest.processes.get_mut(&name("web")).expect("declared").files.push(file);
    ApplyRequest::new(name("prod"), manifest)
}

/// The paths of all reads whose answer has the content of the file.
async fn reads_that_show_it(api: &TestServer, secret: &str) -> Vec<&'static str> {
    let mut showing = Vec::new();
    for ((method, path, url), operation) in everything("main").into_iter().zip(routes::ALL) {
        let waits = operation.query.contains(&"wait");
        if method != "GET" || matches!(operation.answer, ResponseForm::Session | ResponseForm::Log) {
            continue;
        }

        let url = if waits { format!("{url}?wait=0") } else { url };
        if soon(path, api.bare("GET", &url).bearer_auth(secret).fetch_text()).await.contains(CONTENT) {
            showing.push(path);
        }
    }
    showing
}

#[tokio::test]
async fn mounted_file_is_shown_only_to_those_who_may_run_commands_there() {
    let world = World::start().await;
    let api = &world.api;
    let reads_payroll = Wishes { reads_payroll: true, ..Wishes::MODEST };
    api.write(routes::APPLY, MAIN_ORG, &with_file(reads_payroll, CONTENT)).await.expect("applied");
    assert_eq!(reads_that_show_it(api, OWNER).await, [routes::ENV_MANIFEST.path()]);

    let without_namespace = TokenRequest {
        on: vec!["app:main/shop".parse().expect("a scope")],
        ..token_request(TokenRole::Developer)
    };
    for request in [token_request(TokenRole::Viewer), token_request(TokenRole::Auditor), without_namespace] {
        let secret = api
            .write(routes::TOKEN_CREATE, &[], &request)
            .await
            .expect("a token")
            .result
            .secret
            .expect("a secret");
        assert_eq!(reads_that_show_it(api, &secret).await, [""; 0], "{request:?}");

        let shown = api.client(&secret).read(routes::ENV_MANIFEST, SHOP_PROD).await.expect("the manifest");
        assert!(shown.are_files_hidden && json!(shown.manifest).to_string().contains(HIDDEN_FILE));
    }

    // A plan would tell whether a guess at the content is right.
    let guess = with_file(Wishes::MODEST, CONTENT);
    let refused = world.member("dev").client.plan(&name("main"), &guess).await.unwrap_err();
    assert!(refused.to_string().contains("the environment reads the configuration payroll"), "{refused}");

    let changed = with_file(reads_payroll, "another key");
    let plan = world.member("lead").client.plan(&name("main"), &changed).await.expect("a plan");
    assert!(!json!(plan).to_string().contains(CONTENT));
}

#[tokio::test]
async fn release_without_the_namespace_does_not_run_beside_one_that_reads_it() {
    let mut world = World::start().await;
    let closed = Wishes { reads_payroll: true, database: Some("128Mi"), ..Wishes::MODEST };
    world.apply(&world.member("lead"), "shop/prod", closed).await.expect("applied");
    world.settle(Builds::Finish).await;

    let refused = world.apply(&world.member("dev"), "shop/prod", Wishes::MODEST).await.unwrap_err();
    assert!(refused.detail.contains("the environment reads the configuration payroll"), "{refused:?}");
}

#[tokio::test]
async fn plan_warns_of_files_that_others_may_have_left_beside_a_new_namespace() {
    let mut world = World::start().await;
    let owner = world.member("owner");
    let with_volume = Wishes { has_volume: true, ..Wishes::MODEST };
    world.apply(&owner, "shop/prod", with_volume).await.expect("applied");
    world.settle(Builds::Finish).await;

    let request = with_file(Wishes { reads_payroll: true, ..with_volume }, "any");
    let warnings = owner.client.plan(&name("main"), &request).await.expect("a plan").warnings;
    assert!(warnings.iter().any(|it| it.contains("may have left files in the volume data")), "{warnings:?}");
}

#[tokio::test]
async fn secret_for_builds_reaches_no_instance_and_the_plan_names_the_others() {
    let mut world = World::start().await;
    let owner = world.member("owner");
    let path = routes::SECRETS_SET.filled(&["main", "shop", "prod"]);
    for (key, build_only) in [("NPM_TOKEN", true), ("API_KEY", false)] {
        let body = json!({ "secrets": { key: "value" }, "variables": { "build_only": build_only } });
        world.send(&owner, &routes::SECRETS_SET.declared(), &path, body).await.expect("set");
    }
    // A new value that does not say so keeps the mark.
    let body = json!({ "secrets": { "NPM_TOKEN": "rotated" }, "variables": {} });
    world.send(&owner, &routes::SECRETS_SET.declared(), &path, body).await.expect("set");
    world.apply(&owner, "shop/prod", Wishes::MODEST).await.expect("applied");
    world.settle(Builds::Finish).await;

    let plan = json!(plan_of(&world.api).instances).to_string();
    assert!(plan.contains("API_KEY") && !plan.contains("NPM_TOKEN"), "{plan}");

    let answer = owner.client.plan(&name("main"), &with_file(Wishes::MODEST, "any")).await.expect("a plan");
    let of_build = ["NPM_TOKEN", "API_KEY"].map(|key| key.parse().expect("a key")).into();
    let warnings = answer.build_secret_warnings(&of_build);
    assert!(
        matches!(&warnings[..], [warning] if warning.contains("API_KEY also reaches the app")),
        "{warnings:?}"
    );
}
