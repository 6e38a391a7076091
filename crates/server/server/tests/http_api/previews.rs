//! Previews, with a token that is limited to them.

use crate::http_api::test_server::*;
use holdfast_api::{
    ActDone, ActRequest, ApplyRequest, Client, ClientError, Code, SecretsRequest, TokenRequest, TokenRole,
    routes,
};
use holdfast_types::DurationMs;
use serde_json::json;

const HOUR: DurationMs = DurationMs::from_secs(3600);

/// `shop` with a generated secret and without routes.
fn request(env: &str, expires: Option<DurationMs>) -> ApplyRequest {
    let mut request = ApplyRequest { env: name(env), expires, ..shop(IMAGE) };
    request.manifest.routes.clear();
    request.manifest.secrets.generate.insert("PASSWORD".parse().expect("a key"));
    request
}

/// Deletes an environment of `shop` without a confirmation.
async fn delete(api: &TestServer, client: &Client, env: &str) -> Result<ActDone, ClientError> {
    let path = routes::ENV_DELETE.filled(&["main", "shop", env]);
    client.run_act(&path, api.id(), None, &ActRequest::default()).await
}

#[tokio::test]
async fn token_for_previews_creates_renews_and_deletes_only_them() {
    let api = TestServer::with_master_key().await;
    api.apply(IMAGE).await;
    let on = vec!["previews:main/shop".parse().expect("a scope")];
    let token = TokenRequest { on, ..token_request(TokenRole::Developer) };
    let token = api.write(routes::TOKEN_CREATE, &[], &token).await.expect("created");
    let ci = api.client(&token.result.secret.expect("a secret"));
    let apply = async |request: ApplyRequest| ci.write(routes::APPLY, MAIN_ORG, api.id(), &request).await;

    apply(request("pr-1", Some(HOUR))).await.expect("created");
    api.clock.advance(DurationMs::from_secs(60));
    let plan = ci.plan(&name("main"), &request("pr-1", Some(HOUR))).await.expect("a plan");
    assert!(plan.changes.iter().map(|change| change.path.as_str()).eq(["expires"]), "{plan:?}");
    apply(request("pr-1", Some(HOUR))).await.expect("renewed");
    apply(request("pr-1", None)).await.expect("it stays a preview");
    let rows = ci.rows(routes::ENVS, &[&"main", &"shop"]).await.expect("rows");
    let rows: Vec<_> = rows.into_iter().map(|row| (row.name, row.expires)).collect();
    assert_eq!(rows, [(name("pr-1"), Some(api.core.now().plus(HOUR)))]);
    let events = all_events(&ci).await;
    assert!(events.iter().any(|event| event.kind == "deploy.started"));
    assert!(events.iter().all(|event| event.env != Some(name("prod"))));

    let secrets: SecretsRequest =
        serde_json::from_value(json!({ "secrets": { "KEY": "value" } })).expect("valid");
    let set =
        async |env: &str| ci.write(routes::SECRETS_SET, &[&"main", &"shop", &env], api.id(), &secrets).await;
    set("pr-1").await.expect("its preview");
    for env in ["prod", "staging"] {
        assert_eq!(code(set(env).await), Code::Forbidden, "{env}");
        assert_eq!(code(apply(request(env, None)).await), Code::Forbidden, "{env}");
    }
    assert_eq!(code(api.write(routes::APPLY, MAIN_ORG, &request("prod", Some(HOUR))).await), Code::Conflict);

    let developer = api.client_with(TokenRole::Developer).await;
    assert_eq!(code(delete(&api, &developer, "prod").await), Code::Forbidden);
    assert_eq!(code(delete(&api, &api.owner(), "prod").await), Code::ConfirmationRequired);
    delete(&api, &ci, "pr-1").await.expect("no confirmation is needed");
    assert_eq!(code(delete(&api, &ci, "pr-1").await), Code::NotFound);
    api.write(routes::APPLY, MAIN_ORG, &request("pr-1", None)).await.expect("the name is used again");
    assert_eq!(code(delete(&api, &ci, "pr-1").await), Code::Forbidden);
}

#[tokio::test]
async fn events_of_a_forgotten_preview_stay_with_its_tenant() {
    let api = TestServer::with_master_key().await;
    api.apply(IMAGE).await;
    let on = vec!["previews:main/shop".parse().expect("a scope")];
    let token = TokenRequest { on, ..token_request(TokenRole::Developer) };
    let token = api.write(routes::TOKEN_CREATE, &[], &token).await.expect("created");
    let ci = api.client(&token.result.secret.expect("a secret"));
    ci.write(routes::APPLY, MAIN_ORG, api.id(), &request("pr-1", Some(HOUR))).await.expect("created");
    delete(&api, &ci, "pr-1").await.expect("deleted");
    assert!(api.core.state().previews.is_empty(), "the state has forgotten it");

    for client in [api.owner(), ci] {
        let events = all_events(&client).await;
        for kind in ["environment.created", "release.created", "deploy.started", "environment.deleted"] {
            assert!(
                events.iter().any(|event| event.kind == kind && event.env == Some(name("pr-1"))),
                "{kind}"
            );
        }
    }
    assert!(all_events(&api.client(FOREIGN)).await.iter().all(|event| event.env != Some(name("pr-1"))));
}

#[tokio::test]
async fn plan_tells_when_the_app_is_of_another_project() {
    let api = TestServer::start().await;
    let from = |folder: u8, env: &str| {
        let folder = holdfast_types::Digest::from_sha256([folder; 32]);
        let project = Some(holdfast_types::project::ProjectId { repository: None, folder });
        ApplyRequest { env: name(env), project, ..shop(IMAGE) }
    };
    assert!(!api.owner().plan(&name("main"), &from(1, "prod")).await.expect("planned").is_of_other_project);
    for owner in [1, 2] {
        api.write(routes::APPLY, MAIN_ORG, &from(owner, "prod")).await.expect("applied");
        for folder in [1, 2] {
            let plan = api.owner().plan(&name("main"), &from(folder, "prod")).await.expect("planned");
            assert_eq!(plan.is_of_other_project, folder != owner);
        }
    }
}
