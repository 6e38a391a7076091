//! Passwords of routes: what edges get of them, and who may see one.

use crate::http_api::test_server::*;
use holdfast_api::{ApplyRequest, Code, RevealRequest, SecretsRequest, TokenRole, routes};
use holdfast_types::{
    DurationMs, Generation,
    manifest::{PasswordHash, RouteMode},
};
use serde_json::{Value, json};

/// `shop` with one HTTP route, whose password is in the secret `SITE`.
fn with_password(env: &str, expires: Option<DurationMs>) -> ApplyRequest {
    let mut request = ApplyRequest { env: name(env), expires, ..shop(IMAGE) };
    let route = &mut request.manifest.routes[0];
    route.host = None;
    route.mode = Some(RouteMode::Http);
    route.basic_auth = serde_json::from_value(json!({ "user": "team", "secret": "SITE" })).expect("valid");
    request
}

/// The generation of the edge's plan, and the hash of its only route.
async fn edge_password(api: &TestServer) -> (Generation, Option<PasswordHash>) {
    let plan = api.node(NODE_ONE).edge_poll(Generation::ZERO).await.expect("an answer").expect("a plan");
    let route = plan.routes.into_values().next().expect("a route");
    assert!(route.rules.basic_auth.is_some());
    (plan.generation, route.password)
}

async fn change_secrets(api: &TestServer, request: Value) {
    let request: SecretsRequest = serde_json::from_value(request).expect("valid");
    api.write(routes::SECRETS_SET, SHOP_PROD, &request).await.expect("changed");
}

#[tokio::test]
async fn edges_get_a_hash_that_follows_the_secret() {
    let api = TestServer::with_master_key().await;
    api.write(routes::APPLY, MAIN_ORG, &with_password("prod", None)).await.expect("applied");
    let (mut held, unset) = edge_password(&api).await;
    assert_eq!(unset, None);
    for (password, credentials) in [("sesame", "dGVhbTpzZXNhbWU"), ("other\n", "dGVhbTpvdGhlcg")] {
        change_secrets(&api, json!({ "secrets": { "SITE": password } })).await;
        let (generation, hash) = edge_password(&api).await;
        let hash = hash.expect("a hash");
        assert!(generation > held);
        assert_eq!(hash, holdfast_os::hash_credentials(hash.salt, credentials.as_bytes()));
        held = generation;
    }
    change_secrets(&api, json!({ "secrets": {}, "unset": ["SITE"] })).await;
    assert_eq!(edge_password(&api).await.1, None);
}

#[tokio::test]
async fn developer_sees_only_the_password_of_a_preview() {
    let api = TestServer::with_master_key().await;
    api.write(routes::APPLY, MAIN_ORG, &with_password("prod", None)).await.expect("applied");
    change_secrets(&api, json!({ "secrets": { "SITE": "sesame" } })).await;
    let mut preview = with_password("pr-1", Some(DurationMs::from_secs(3600)));
    preview.secrets = serde_json::from_value(json!({ "SITE": "sesame" })).expect("values");
    preview.manifest.secrets.generate.insert("OTHER".parse().expect("a name"));
    api.write(routes::APPLY, MAIN_ORG, &preview).await.expect("applied");
    let developer = api.client_with(TokenRole::Developer).await;
    let reveal = async |env: &str, secret: &str| {
        let request = RevealRequest { name: secret.parse().expect("a name") };
        developer.write(routes::SECRETS_REVEAL, &[&"main", &"shop", &env], api.id(), &request).await
    };
    let password = reveal("pr-1", "SITE").await.expect("shown").result.secret.expect("a value");
    assert_eq!(password.len(), 64);
    assert_eq!(code(reveal("pr-1", "OTHER").await), Code::Forbidden);
    assert_eq!(code(reveal("prod", "SITE").await), Code::Forbidden);
}

#[tokio::test]
async fn password_of_a_route_reaches_no_instance() {
    let api = TestServer::with_master_key().await;
    // The first request makes variables of both, and the second leaves its value to the file with all secrets.
    let as_variables = json!({ "secrets": { "SITE": "sesame", "TOKEN": "abc" }, "variables": {} });
    change_secrets(&api, as_variables).await;
    change_secrets(&api, json!({ "secrets": { "ADMIN": "other" } })).await;
    let mut request = with_password("prod", None);
    let mut admin = request.manifest.routes[0].clone();
    admin.path = "/admin".parse().expect("a prefix");
    admin.basic_auth = serde_json::from_value(json!({ "user": "root", "secret": "ADMIN" })).expect("valid");
    request.manifest.routes.push(admin);
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let state = api.core.state();
    let release = state.releases.values().next().expect("a release");
    let delivery = state.delivery(release, &name("web"), Some(2));
    let only_token =
        std::collections::BTreeSet::from(["TOKEN".parse::<holdfast_types::SecretKey>().expect("a name")]);
    assert_eq!(delivery.variables, only_token);
    assert_eq!(delivery.names, Some(only_token));
}

#[tokio::test]
async fn route_without_its_password_is_not_listed_as_active() {
    let api = TestServer::with_master_key().await;
    api.write(routes::APPLY, MAIN_ORG, &with_password("prod", None)).await.expect("applied");
    let mut route = api.owner().read(routes::ROUTES, MAIN_ORG).await.expect("listed").rows.remove(0);
    // No edge runs here to acknowledge the route.
    route.state = holdfast_api::RouteState::Active;
    assert_eq!(route.state_label().word, "degraded");
}
