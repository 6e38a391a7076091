//! Applies that would undo the changes of others. The owner is the pipeline, and the token `operator` a colleague.

use crate::http_api::test_server::*;
use holdfast_api::{
    ApplyRequest, Client, ClientError, Code, DeployRequest, PlanAnswer, Receipt, RollbackRequest,
    SecretsRequest, TokenRole, routes,
};
use holdfast_domain::{Command, DeployCommand, SERVED_RELEASES_KEPT};
use holdfast_types::{Digest, project::ProjectId};
use serde_json::{Value, json};

/// An HTTP route of `shop.test` with these further keys.
fn route(mut keys: Value) -> Value {
    keys["host"] = keys.get("host").cloned().unwrap_or_else(|| json!("shop.test"));
    keys["process"] = json!("web");
    keys
}

fn open() -> Value {
    route(json!({}))
}

fn office() -> Value {
    route(json!({ "allow_from": ["192.0.2.0/24"] }))
}

fn with_password(secret: &str) -> Value {
    route(json!({ "basic_auth": { "user": "team", "secret": secret } }))
}

/// What the console's editor sends, which has no project.
fn edit(routes: &[Value]) -> ApplyRequest {
    let mut request = shop(IMAGE);
    request.manifest.routes = serde_json::from_value(json!(routes)).expect("routes");
    request.manifest.secrets.generate = request.manifest.route_passwords();
    request
}

/// The file in one of several clones of a repository.
fn file(clone: u8, routes: &[Value]) -> ApplyRequest {
    let repository = Some(Digest::from_sha256([0; 32]));
    let project = ProjectId { repository, folder: Digest::from_sha256([clone; 32]) };
    ApplyRequest { project: Some(project), ..edit(routes) }
}

struct Fixture {
    api: TestServer,
    pipeline: Client,
    colleague: Client,
}

impl Fixture {
    /// The pipeline has applied its file, clone 1, with these routes.
    async fn start(routes: &[Value]) -> Self {
        let api = TestServer::with_master_key().await;
        let colleague = api.client_with(TokenRole::Operator).await;
        let fixture = Self { pipeline: api.owner(), colleague, api };
        fixture.apply(&fixture.pipeline, &file(1, routes)).await.expect("applied");
        fixture
    }

    async fn apply(&self, client: &Client, request: &ApplyRequest) -> Result<Receipt, ClientError> {
        let receipt = client.write(routes::APPLY, MAIN_ORG, self.api.id(), request).await?;
        self.finish_deploy().await;
        Ok(receipt)
    }

    async fn deploy_image(&self, client: &Client, image: &str) {
        let request = DeployRequest { image: image.to_owned(), process: None };
        client.write(routes::DEPLOY, SHOP_PROD, self.api.id(), &request).await.expect("deployed");
        self.finish_deploy().await;
    }

    async fn finish_deploy(&self) {
        let Some(deploy) = self.api.core.state().envs[&self.api.env()].rolling else { return };
        self.api.submit(Command::Deploy(DeployCommand::StartRolling { deploy })).await;
        self.api.submit(Command::Deploy(DeployCommand::CutOver { deploy })).await;
        self.api.submit(Command::Deploy(DeployCommand::Succeed { deploy })).await;
    }

    async fn plan(&self, request: &ApplyRequest) -> PlanAnswer {
        self.pipeline.plan(&name("main"), request).await.expect("planned")
    }

    /// The settings of the colleague that the pipeline would undo, newest change first.
    async fn undone(&self, request: &ApplyRequest) -> Vec<String> {
        let mut settings = Vec::new();
        for warning in self.plan(request).await.warnings {
            if let Some(rest) = warning.strip_prefix("this undoes what operator changed at ") {
                settings.push(rest.split_once(": ").expect("a time and settings").1.to_owned());
            }
        }
        settings
    }
}

#[tokio::test]
async fn route_that_a_colleague_closed_opens_only_by_its_name() {
    let admin = route(json!({ "path": "/admin", "allow_from": ["192.0.2.7"] }));
    let wide = route(json!({ "allow_from": ["192.0.0.0/16"] }));
    let redirect = json!({ "host": "shop.test", "redirect_to": "status.test" });
    let port = json!({ "listen": 15432, "process": "web", "port": "http" });
    let cases = [
        (vec![open()], vec![office()], "shop.test"),
        (vec![wide], vec![office()], "shop.test"),
        (vec![open()], vec![with_password("ONE")], "shop.test"),
        (vec![with_password("LEAKED")], vec![with_password("ONE")], "shop.test"),
        (vec![open()], vec![], "shop.test"),
        (vec![open()], vec![redirect], "shop.test"),
        (vec![open()], vec![open(), admin], "shop.test/admin"),
        (vec![open(), port], vec![open()], "15432"),
    ];

    for (in_file, closed, route) in cases {
        let fixture = Fixture::start(&in_file).await;
        fixture.apply(&fixture.colleague, &edit(&closed)).await.expect("closed");

        let unchanged = file(1, &in_file);
        let refused = refusal(fixture.apply(&fixture.pipeline, &unchanged).await);
        assert_eq!(refused.code, Code::ConfirmationRequired, "{closed:?}");
        assert!(refused.detail.contains("which operator closed at"), "{refused:?}");
        assert!(refused.hint.expect("a way on").ends_with(&format!("--reopen {route}")), "{closed:?}");

        let agreed = ApplyRequest { reopen: [route.to_owned()].into(), ..unchanged };
        fixture.apply(&fixture.pipeline, &agreed).await.expect("opened");
    }
}

#[tokio::test]
async fn stale_clone_does_not_catch_up_with_another_clone_of_its_author() {
    let fixture = Fixture::start(&[open()]).await;
    fixture.apply(&fixture.colleague, &edit(&[office()])).await.expect("closed");
    fixture.apply(&fixture.pipeline, &file(2, &[office()])).await.expect("it has caught up");

    assert_eq!(code(fixture.apply(&fixture.pipeline, &file(1, &[open()])).await), Code::ConfirmationRequired);
    fixture.apply(&fixture.pipeline, &file(2, &[open()])).await.expect("this clone has seen the change");
}

#[tokio::test]
async fn password_that_a_colleague_has_unset_does_not_come_back() {
    let fixture = Fixture::start(&[open()]).await;
    let mut request = file(1, &[with_password("ONE")]);
    request.manifest.secrets.generate.clear();
    request.secrets = serde_json::from_value(json!({ "ONE": "leaked-password" })).expect("secrets");
    fixture.apply(&fixture.pipeline, &request).await.expect("applied");

    let unset = SecretsRequest { unset: request.manifest.route_passwords(), ..SecretsRequest::default() };
    fixture.colleague.write(routes::SECRETS_SET, SHOP_PROD, fixture.api.id(), &unset).await.expect("unset");
    assert_eq!(code(fixture.apply(&fixture.pipeline, &request).await), Code::ConfirmationRequired);
}

#[tokio::test]
async fn closed_route_does_not_open_under_another_host_name() {
    let fixture = Fixture::start(&[open()]).await;
    fixture.apply(&fixture.colleague, &edit(&[office()])).await.expect("closed");

    let moved = file(1, &[route(json!({ "host": "new.test" }))]);
    assert_eq!(code(fixture.apply(&fixture.pipeline, &moved).await), Code::ConfirmationRequired);
}

#[tokio::test]
async fn closed_path_does_not_open_with_a_renamed_process() {
    let fixture = Fixture::start(&[open()]).await;
    let admin = route(json!({ "path": "/admin", "allow_from": ["192.0.2.7"] }));
    fixture.apply(&fixture.colleague, &edit(&[open(), admin])).await.expect("closed");

    let mut renamed = file(1, &[open()]);
    let web = renamed.manifest.processes.remove(&name("web")).expect("the process");
    renamed.manifest.processes.insert(name("www"), web);
    renamed.manifest.routes[0].process = Some(name("www"));
    assert_eq!(code(fixture.apply(&fixture.pipeline, &renamed).await), Code::ConfirmationRequired);
}

#[tokio::test]
async fn route_stays_closed_through_many_deploys_of_images() {
    let fixture = Fixture::start(&[open()]).await;
    fixture.apply(&fixture.colleague, &file(2, &[office()])).await.expect("closed");
    for tag in 0..=SERVED_RELEASES_KEPT {
        fixture.deploy_image(&fixture.pipeline, &format!("registry.test/shop:{tag}-next")).await;
    }

    assert_eq!(fixture.plan(&file(1, &[open()])).await.reopened_routes.len(), 1);
}

#[tokio::test]
async fn rollback_of_a_colleague_closes_a_route_too() {
    let fixture = Fixture::start(&[office()]).await;
    fixture.apply(&fixture.pipeline, &file(1, &[open()])).await.expect("its own file may open it");

    let rollback = RollbackRequest { release: None, with_secrets: false, reopen: false };
    fixture
        .colleague
        .write(routes::ROLLBACK, SHOP_PROD, fixture.api.id(), &rollback)
        .await
        .expect("rolling back");
    assert_eq!(code(fixture.apply(&fixture.pipeline, &file(1, &[open()])).await), Code::ConfirmationRequired);
}

#[tokio::test]
async fn file_that_has_caught_up_may_open_the_route_later() {
    let fixture = Fixture::start(&[open()]).await;
    fixture.apply(&fixture.colleague, &edit(&[office()])).await.expect("closed");

    let narrower = file(1, &[route(json!({ "allow_from": ["192.0.2.7"] }))]);
    assert_eq!(fixture.plan(&narrower).await.reopened_routes, []);

    let caught_up = file(1, &[office()]);
    let plan = fixture.plan(&caught_up).await;
    assert!(plan.changes.is_empty() && plan.has_unseen_changes, "{plan:?}");
    fixture.apply(&fixture.pipeline, &caught_up).await.expect("recorded");
    assert!(!fixture.plan(&caught_up).await.has_unseen_changes);

    assert!(fixture.undone(&file(1, &[open()])).await.is_empty());
    fixture.apply(&fixture.pipeline, &file(1, &[open()])).await.expect("opened");
}

#[tokio::test]
async fn new_token_goes_on_with_the_file_of_its_folder() {
    let fixture = Fixture::start(&[open()]).await;
    fixture.apply(&fixture.pipeline, &file(1, &[office()])).await.expect("closed");

    let other_clone = fixture.apply(&fixture.colleague, &file(2, &[open()])).await;
    assert_eq!(code(other_clone), Code::ConfirmationRequired);
    fixture.apply(&fixture.colleague, &file(1, &[open()])).await.expect("the same file has changed");
}

#[tokio::test]
async fn plan_names_each_change_that_it_undoes() {
    let fixture = Fixture::start(&[open()]).await;
    let mut with_variable = edit(&[open()]);
    let web = with_variable.manifest.processes.get_mut(&name("web")).expect("declared");
    web.env.insert("DEBUG".into(), "1".into());
    fixture.apply(&fixture.colleague, &with_variable).await.expect("edited");
    fixture.deploy_image(&fixture.colleague, "registry.test/shop:hotfix").await;
    scale(&fixture.colleague, fixture.api.id(), 5).await.expect("scaled");

    // Scaling stays until the file has another number.
    let mut request = file(1, &[open()]);
    assert_eq!(fixture.undone(&request).await, ["image.ref, image.digest", "processes.web.env.DEBUG"]);
    request.manifest.processes.get_mut(&name("web")).expect("declared").replicas = 3;
    assert_eq!(fixture.undone(&request).await[0], "processes.web.replicas");

    fixture.apply(&fixture.pipeline, &request).await.expect("only a route stops an apply");
    request.manifest.image.reference = "registry.test/shop:next".into();
    assert!(fixture.undone(&request).await.is_empty());
}
