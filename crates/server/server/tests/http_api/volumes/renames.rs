//! Applies that would leave data behind, and `renamed_from`.

use super::*;
use holdfast_api::{Client, RevealRequest, SecretsRequest};
use holdfast_domain::DeployCommand;

fn volume(called: &str, path: &str) -> Value {
    json!([{ "name": called, "process": "web", "path": path, "size": "100Mi" }])
}

fn renamed() -> Value {
    let mut volumes = volume("files", "/data");
    volumes[0]["renamed_from"] = json!("data");
    volumes
}

/// `shop` with nothing but this database, as `[databases.NAME]` declares it.
fn with_database(called: &str, renamed_from: Option<&str>) -> ApplyRequest {
    let [user, password] = holdfast_types::database::login_secrets(&name(called));
    let process = json!({
        "image": IMAGE,
        "memory": "128Mi",
        "env": { "APP_USER": format!("${{secrets.{user}}}"), "APP_PASSWORD": format!("${{secrets.{password}}}") },
        "database": { "engine": "postgres", "version": 18 },
    });
    let manifest = json!({
        "app": "shop",
        "processes": { called: process },
        "volumes": [{ "name": called, "renamed_from": renamed_from, "process": called, "path": "/db", "size": "1Gi" }],
        "secrets": { "generate": [user, password] },
    });
    ApplyRequest::new(name("prod"), serde_json::from_value(manifest).expect("a manifest"))
}

/// Takes the deploy under way to its end.
async fn succeed(api: &TestServer) {
    let deploy = api.core.state().envs[&api.env()].rolling.expect("a deploy");
    api.submit(Command::Deploy(DeployCommand::StartRolling { deploy })).await;
    api.submit(Command::Deploy(DeployCommand::CutOver { deploy })).await;
    api.submit(Command::Deploy(DeployCommand::Succeed { deploy })).await;
}

async fn reveal(api: &TestServer, reader: &Client, secret: &str) -> String {
    let request = RevealRequest { name: secret.parse().expect("a name") };
    let receipt = reader.write(routes::SECRETS_REVEAL, SHOP_PROD, api.id(), &request).await;
    receipt.expect("shown").result.secret.expect("a value")
}

impl VolumeFixture {
    /// `web` serves with `data` at `/data`.
    async fn in_use() -> Self {
        let fixture = Self::start().await;
        fixture.report_data(ready()).await;
        fixture.attach().await;
        fixture.place().await;
        succeed(&fixture.api).await;
        fixture
    }
}

#[tokio::test]
async fn new_name_is_refused_until_it_is_a_rename() {
    let fixture = VolumeFixture::in_use().await;
    let api = &fixture.api;

    let mistake = shop_with(IMAGE, volume("files", "/data"));
    let plan = api.owner().plan(&name("main"), &mistake).await.expect("planned");
    assert_eq!(plan.empty_starts[0].left_behind, name("data"));
    let refused = refusal(api.write(routes::APPLY, MAIN_ORG, &mistake).await);
    let hint = refused.hint.expect("a way on");
    assert_eq!(refused.code, Code::ConfirmationRequired);
    assert!(hint.contains("renamed_from = \"data\"") && hint.ends_with("--start-empty files"), "{hint}");

    let rename = shop_with(IMAGE, renamed());
    let warnings = api.owner().plan(&name("main"), &rename).await.expect("planned").warnings.join("\n");
    assert!(warnings.contains("volume data is renamed to files"), "{warnings}");
    assert!(!warnings.contains("empty") && !warnings.contains("detached"), "{warnings}");
    api.write(routes::APPLY, MAIN_ORG, &rename).await.expect("applied");
    assert_eq!(fixture.row("files").await.id, fixture.data);
}

#[tokio::test]
async fn empty_start_needs_the_name_of_the_new_volume() {
    let fixture = VolumeFixture::in_use().await;
    let apply = async |agreed: &str| {
        let start_empty = [name(agreed)].into();
        let request = ApplyRequest { start_empty, ..shop_with(IMAGE, volume("files", "/data")) };
        fixture.api.write(routes::APPLY, MAIN_ORG, &request).await
    };

    assert_eq!(code(apply("data").await), Code::ConfirmationRequired);
    apply("files").await.expect("applied");
    assert_eq!(fixture.row("data").await.id, fixture.data);
}

#[tokio::test]
async fn volume_moves_only_to_a_path_that_the_process_knows() {
    let fixture = VolumeFixture::in_use().await;
    let api = &fixture.api;

    let moved = shop_with(IMAGE, volume("data", "/srv/data"));
    let refused = refusal(api.write(routes::APPLY, MAIN_ORG, &moved).await);
    assert!(refused.hint.expect("a way on").ends_with("--allow-ephemeral /data"));

    let mut configured = moved.clone();
    let web = configured.manifest.processes.get_mut(&name("web")).expect("declared");
    web.env.insert("DATABASE".into(), "/srv/data/shop.sqlite".into());
    assert_eq!(api.owner().plan(&name("main"), &configured).await.expect("planned").uncovered, []);

    let agreed = ApplyRequest { allow_ephemeral: ["/data".to_owned()].into(), ..moved };
    api.write(routes::APPLY, MAIN_ORG, &agreed).await.expect("applied");
}

#[tokio::test]
async fn rename_gives_a_developer_no_volume_of_a_closed_image() {
    let fixture = VolumeFixture::start().await;
    let api = &fixture.api;
    let closed = shop_with("oci:/closed:1", volume("data", "/data"));
    api.write(routes::APPLY, MAIN_ORG, &closed).await.expect("an owner may");

    let developer = api.client_with(TokenRole::Developer).await;
    let taking = shop_with("registry.test/own:1", renamed());
    assert_eq!(code(developer.write(routes::APPLY, MAIN_ORG, api.id(), &taking).await), Code::Forbidden);
}

#[tokio::test]
async fn renamed_database_has_one_login_under_both_names() {
    let fixture = VolumeFixture::start().await;
    let api = &fixture.api;
    fixture.lease(NODE_ONE, mib(5000), None).await;
    api.write(routes::APPLY, MAIN_ORG, &with_database("db", None)).await.expect("applied");
    fixture.create(json!({ "name": "db", "size": "1Gi", "node": "one" })).await.expect("created");
    succeed(api).await;

    let token = service_request(TokenRole::Developer, &["secrets:reveal"]);
    let token = api.write(routes::TOKEN_CREATE, &[], &token).await.expect("created");
    let reader = api.client(&token.result.secret.expect("a secret"));
    let password = reveal(api, &reader, "POSTGRES_DB_PASSWORD").await;

    api.write(routes::APPLY, MAIN_ORG, &with_database("main", Some("db"))).await.expect("renamed");
    succeed(api).await;
    assert_eq!(reveal(api, &reader, "POSTGRES_MAIN_PASSWORD").await, password);

    // A rollback to the old name must not bring back the password from before this rotation.
    let rotation = json!({ "secrets": { "POSTGRES_MAIN_PASSWORD": "rotated" } });
    let rotation: SecretsRequest = serde_json::from_value(rotation).expect("a request");
    api.write(routes::SECRETS_SET, SHOP_PROD, &rotation).await.expect("set");
    assert_eq!(reveal(api, &reader, "POSTGRES_DB_PASSWORD").await, "rotated");
}
