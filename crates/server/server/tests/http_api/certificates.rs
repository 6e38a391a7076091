//! Certificates over HTTP: validation, and who can and cannot read private keys.

use crate::http_api::{console::Visitor, test_server::*};
use holdfast_api::{
    ActDone, CertificateRequest, CertificateRow, CertificateState, Client, ClientError, Code, ConfirmedBy,
    SecretText, routes,
};
use holdfast_golden::{assert_wording, element_text};
use holdfast_log::Log as _;
use holdfast_server::encryption::{Keyring, Source};
use holdfast_types::{Digest, EventId, limits};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};

const SHOP: &str = "shop.example";

/// A certificate that is valid until the beginning of a year; the server's clock is in November 2025.
pub fn certificate(host: &str, until: i32) -> CertificateRequest {
    let mut params = CertificateParams::new([host.to_owned()]).expect("a name");
    params.not_before = date_time_ymd(2024, 1, 1);
    params.not_after = date_time_ymd(until, 1, 1);
    let key = KeyPair::generate().expect("a key");
    let chain = params.self_signed(&key).expect("signed").pem();
    CertificateRequest { chain: SecretText::new(chain), key: SecretText::new(key.serialize_pem()) }
}

/// Applies `shop` with one HTTP route for this host.
async fn apply_route(api: &TestServer, host: &str) {
    let mut request = shop(IMAGE);
    let route = serde_json::json!({ "mode": "http", "host": host, "process": "web", "port": "http" });
    request.manifest.routes = vec![serde_json::from_value(route).expect("a route")];
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
}

async fn routed() -> TestServer {
    let api = TestServer::with_master_key().await;
    apply_route(&api, SHOP).await;
    api
}

async fn upload(api: &TestServer, org: &str, request: &CertificateRequest) -> Result<(), ClientError> {
    let client = api.client(if org == "main" { OWNER } else { FOREIGN });
    client.write(routes::CERTIFICATE_UPLOAD, &[&org], api.id(), request).await.map(drop)
}

async fn row(client: &Client, name: &str) -> CertificateRow {
    let rows = client.rows(routes::CERTIFICATES, MAIN_ORG).await.expect("rows");
    rows.into_iter().find(|row| row.name.as_str() == name).expect("listed")
}

async fn fingerprint(api: &TestServer, name: &str) -> Digest {
    row(&api.owner(), name).await.certificate.expect("it has one").fingerprint
}

fn planned(api: &TestServer) -> Vec<Digest> {
    holdfast_domain::node_plans::edge_plan(&api.core.state(), "log").certificates.into_values().collect()
}

#[tokio::test]
async fn only_edge_gets_keys_and_only_those_in_its_plan() {
    let api = routed().await;
    assert_eq!(row(&api.owner(), SHOP).await.state, CertificateState::Missing);
    assert!(api.figures().await.contains("holdfast_certificate_hosts{state=\"missing\"} 1\n"));
    let own = certificate(SHOP, 2027);
    upload(&api, "main", &own).await.expect("uploaded");
    upload(&api, "main", &certificate("idle.example", 2027)).await.expect("uploaded");
    assert_eq!(row(&api.client(VIEWER), SHOP).await.state, CertificateState::Valid);
    assert_eq!(row(&api.owner(), "idle.example").await.state, CertificateState::Unused);
    assert!(api.figures().await.contains("holdfast_certificate_hosts{state=\"valid\"} 1\n"));
    let both = [fingerprint(&api, SHOP).await, fingerprint(&api, "idle.example").await];
    assert_eq!(planned(&api), both[..1]);

    // The old master key is gone after a rotation.
    key_file(api.key_dir(), &[KEYS[1], KEYS[0]]);
    api.core.rewrap_keys().await.expect("rotated");
    let new = Keyring::new(Source::File(key_file(api.key_dir(), &KEYS[1..]))).await;
    new.open(None, api.core.state().secrets.own.as_ref().expect("made")).await.expect("wrapped anew");

    let fetched = api.node(NODE_ONE).certificates(&both).await.expect("an edge");
    assert_eq!(fetched.len(), 1);
    let public = |pem: &str| KeyPair::from_pem(pem).expect("a key").public_key_pem();
    assert_eq!((&fetched[0].fingerprint, public(&fetched[0].key)), (&both[0], public(own.key.reveal())));
    for (secret, code) in [(NODE_TWO, Code::Forbidden), (OWNER, Code::Forbidden)] {
        assert_eq!(api.node(secret).certificates(&both).await.expect_err("no edge").code(), Some(code));
    }
    let many: Vec<Digest> =
        (0..=limits::CERTIFICATE_FETCH_BATCH_MAX).map(|n| Digest::from_sha256([n as u8; 32])).collect();
    assert!(api.node(NODE_ONE).certificates(&many[1..]).await.expect("as many as allowed").is_empty());
    api.node(NODE_ONE).certificates(&many).await.expect_err("too many");
    let path = routes::NODE_DISABLE.filled(&["one"]);
    let id = api.id();
    let body = serde_json::json!({ "reason": "test" });
    let explanation = api.owner().explain_act(&path, id, &body).await.expect("explained");
    let confirmed = Some((explanation.token.as_str(), ConfirmedBy::Script));
    api.owner().run_act::<ActDone>(&path, id, confirmed, &body).await.expect("disabled");
    assert!(api.node(NODE_ONE).certificates(&both).await.unwrap_or_default().is_empty());
}

#[tokio::test]
async fn rejects_invalid_certificate_and_keeps_current_one() {
    let api = routed().await;
    let good = certificate(SHOP, 2027);
    upload(&api, "main", &good).await.expect("uploaded");
    let before = planned(&api);
    let unfit = CertificateRequest { key: good.key.clone(), ..certificate(SHOP, 2027) };
    let swapped = CertificateRequest { chain: good.key.clone(), key: good.chain.clone() };
    for (org, request, code, cause) in [
        ("main", unfit, Code::InvalidValue, "wrong key"),
        ("main", swapped, Code::InvalidValue, "swapped key and chain"),
        ("main", certificate(SHOP, 2025), Code::InvalidValue, "expired"),
        ("other", certificate(SHOP, 2027), Code::Conflict, "host of another org"),
    ] {
        let refused = refusal(upload(&api, org, &request).await);
        assert_eq!(refused.code, code, "{refused:?}");
        assert_wording!(cause, refused.detail);
    }
    let off = api.write(routes::CERTIFICATE_RENEW, &[&"main", &SHOP], &()).await;
    assert!(off.expect_err("no CA").to_string().contains("--acme-directory off"));
    assert_eq!(planned(&api), before);

    let line = good.key.reveal().lines().nth(2).expect("a line of the key");
    let stored = api.log.read(EventId::ZERO, 1000).expect("the log");
    let mut seen = vec![format!("{stored:?}").replace("\\n", "")];
    for path in [routes::EVENTS.path(), routes::AUDIT.path()] {
        seen.push(api.bare("GET", path).bearer_auth(OWNER).fetch_text().await);
    }
    assert!(seen[0].contains("BEGIN CERTIFICATE") && seen[1].contains("certificate.uploaded"), "{seen:?}");
    assert!(!seen[1].contains("sealed\":\"") && seen[2].contains("certificate"), "{seen:?}");
    assert!(seen.iter().all(|text| !text.contains(line)));
}

#[tokio::test]
async fn a_certificate_of_another_org_is_never_served() {
    let api = routed().await;
    upload(&api, "other", &certificate("*.blog.example", 2027)).await.expect("no route has it yet");
    // An upload reserves no host.
    apply_route(&api, "a.blog.example").await;
    assert_eq!(planned(&api), []);
    assert_eq!(api.owner().rows(routes::CERTIFICATES, MAIN_ORG).await.expect("rows").len(), 2);
    let again = upload(&api, "other", &certificate("*.blog.example", 2027)).await;
    assert_eq!(again.expect_err("it covers a host of main").code(), Some(Code::Conflict));
}

#[tokio::test]
async fn delete_explains_impact_and_is_bound_to_shown_certificate() {
    let api = routed().await;
    upload(&api, "main", &certificate(SHOP, 2027)).await.expect("uploaded");
    let visitor = Visitor::new(&api, OWNER).await;
    assert!(visitor.page("/certificates").await.contains("(uploaded)"));
    let (_, confirmation_page) =
        visitor.send("/certificates", "delete-certificate", &[("host", SHOP), ("reason", "")]).await;
    let owner = api.owner();
    let nothing = serde_json::json!({});
    let path = routes::CERTIFICATE_DELETE.filled(&["main", SHOP]);
    for is_replaced in [true, false] {
        let id = api.id();
        let explanation = owner.explain_act(&path, id, &nothing).await.expect("explained");
        let effect = &explanation.will[1];
        assert!(effect.contains("shop.example"), "{effect}");
        if is_replaced {
            assert_wording!("effect of deletion", effect);
            let shown = element_text(&confirmation_page, &["<main"]);
            assert!(shown.contains(effect.as_str()), "{shown}");
            upload(&api, "main", &certificate(SHOP, 2028)).await.expect("uploaded");
        }
        let confirmed = Some((explanation.token.as_str(), ConfirmedBy::Script));
        let done = owner.run_act::<ActDone>(&path, id, confirmed, &nothing).await;
        assert_eq!((done.is_ok(), planned(&api).is_empty()), (!is_replaced, !is_replaced), "{done:?}");
    }
}

#[tokio::test]
async fn host_name_is_shared_by_a_grant_and_listed() {
    use holdfast_api::{RouteGrant, RouteGrantWithdrawal, TokenRole};
    let api = routed().await;
    let developer = api.client_with(TokenRole::Developer).await;
    upload(&api, "main", &certificate(SHOP, 2027)).await.expect("uploaded");
    let own = certificate(SHOP, 2028);
    assert_eq!(
        code(developer.write(routes::CERTIFICATE_UPLOAD, MAIN_ORG, api.id(), &own).await),
        Code::Forbidden
    );

    let mut blog = shop(IMAGE);
    let route = serde_json::json!({ "mode": "http", "host": SHOP, "path": "/blog", "process": "web", "port": "http" });
    blog.manifest.app = name("blog");
    blog.manifest.routes = vec![serde_json::from_value(route).expect("a route")];
    assert_eq!(code(api.write(routes::APPLY, MAIN_ORG, &blog).await), Code::RouteTaken);
    let host = SHOP.parse().expect("a host");
    let path = "/blog".parse().expect("a path");
    let grant = RouteGrant { host, path, app: name("blog"), env: name("prod") };
    api.write(routes::ROUTE_GRANT, SHOP_PROD, &grant).await.expect("granted");
    api.write(routes::APPLY, MAIN_ORG, &blog).await.expect("applied");
    let sharing = async || {
        let mut rows = developer.rows(routes::ROUTES, MAIN_ORG).await.expect("rows");
        rows.sort_by_key(|row| row.app.clone());
        rows.iter().map(|row| row.sharing()).collect::<Vec<_>>()
    };
    assert_eq!(sharing().await, ["by grant", "shop.example/blog to blog/prod"]);
    assert_eq!(developer.rows(routes::ROUTE_GRANTS, SHOP_PROD).await.expect("rows").first(), Some(&grant));
    let withdrawal = RouteGrantWithdrawal { host: grant.host, app: grant.app, env: grant.env };
    api.write(routes::ROUTE_GRANT_WITHDRAW, SHOP_PROD, &withdrawal).await.expect("withdrawn");
    assert_eq!(sharing().await, [""]);
}
