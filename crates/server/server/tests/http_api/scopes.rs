//! Roles on scopes: what a token of one environment, app or org can reach of another.

use crate::http_api::{certificates::certificate, pushed_images, test_server::*};
use holdfast_api::{
    Client, Code, GrantRequest, LoginRequest, OrgRequest, Password, PersonChange, PersonRequest,
    TokenRequest, TokenRole, WriteRequest,
    operation::{Declared, Reach, ResponseForm},
    routes,
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    ByteSize, Generation, RoleScope,
    plan::{Lease, NodeRole},
    volume::NodeVolumes,
};
use serde_json::{Value, json};

fn scopes(texts: &[&str]) -> Vec<RoleScope> {
    texts.iter().map(|text| text.parse().expect("a scope")).collect()
}

pub async fn secret_on(api: &TestServer, role: TokenRole, on: &[&str]) -> String {
    let request = TokenRequest { on: scopes(on), ..token_request(role) };
    api.write(routes::TOKEN_CREATE, &[], &request).await.expect("created").result.secret.expect("a secret")
}

async fn client_on(api: &TestServer, role: TokenRole, on: &[&str]) -> Client {
    api.client(&secret_on(api, role, on).await)
}

/// A `POST` as the owner. Returns the result of its receipt.
async fn post(api: &TestServer, path: &str, body: Value) -> Value {
    let request = api.bare("POST", path).bearer_auth(OWNER).request_id(api.id()).json(&body);
    let receipt: Value = request.fetch_json().await;
    assert_eq!(receipt["outcome"], "executed", "{path}: {receipt}");
    receipt["result"].clone()
}

fn manifest(app: &str, env: &str, marker: &str) -> Value {
    let manifest = json!({
        "schema": 1, "app": app, "image": { "ref": format!("registry.test/{marker}:1") },
        "processes": { "web": { "memory": "64Mi", "env": { "NOTE": marker }, "ports": [{ "name": "http", "port": 80 }] } },
        "routes": [{ "host": format!("{marker}.test"), "process": "web", "port": "http", "mode": "tls" }],
    });
    json!({ "env": env, "manifest": manifest })
}

/// The first tenant: `shop/prod`, with a namespace, a volume, a certificate, a token and a user.
struct Tenant {
    /// The values of path parameters that name its resources, in the order in which they are replaced.
    params: Vec<(&'static str, String)>,
    /// Texts that only it may see. No caller sends them.
    markers: Vec<String>,
}

impl Tenant {
    async fn create(api: &TestServer) -> Self {
        let org = "/v1/orgs/main";
        let env = "/v1/orgs/main/apps/shop/envs/prod";
        let id = api.id();
        let mut body = manifest("shop", "prod", "marker");
        post(api, &format!("{org}/config"), json!({ "path": "prod", "description": "marker" })).await;
        let edits = json!([{ "key": "url", "put": { "set": { "kind": "string", "value": "marker" } } }]);
        post(api, &format!("{org}/config/prod/values"), json!({ "edits": edits })).await;
        let change =
            post(api, &format!("{org}/config/prod/changes"), json!({ "title": "marker", "edits": edits }))
                .await;
        body["manifest"]["config"] = json!({ "namespaces": ["prod"] });
        let site = json!({ "mode": "http", "host": "site.test", "process": "web", "port": "http" });
        body["manifest"]["routes"].as_array_mut().expect("routes").push(site);
        let applied: Value = api
            .bare("POST", &format!("{org}/apply"))
            .bearer_auth(OWNER)
            .request_id(id)
            .json(&body)
            .fetch_json()
            .await;
        post(api, &format!("{env}/secrets"), json!({ "secrets": { "MARKER": "marker" } })).await;
        post(api, &format!("{org}/certificates"), json!(certificate("marker.test", 2027))).await;
        pushed_images::push(api, "image-mark", "image-mark").await;
        let volumes = Some(NodeVolumes {
            room: ByteSize::from_mib(1000),
            unsupported: None,
            usage: [].into(),
            pairs: Default::default(),
        });
        let lease = Lease { volumes, ..lease(NodeRole::Agent, Generation::ZERO) };
        api.node(NODE_ONE).renew(&lease).await.expect("renewed");
        let volume = json!({ "name": "marker", "size": "100Mi", "node": "one" });
        let volume = post(api, &format!("{env}/volumes"), volume).await;
        let instance = api.place(ONE).await;
        let on = ["env:main/shop/prod"];
        let token = json!({ "name": "marker", "role": "developer", "on": on, "expires_in": "1h" });
        let token = post(api, "/v1/tokens", token).await;
        post(api, "/v1/members", json!({ "name": "ann", "role": "developer", "on": on })).await;
        let text = |value: &Value| value.as_str().unwrap_or_else(|| panic!("{applied}")).to_owned();
        let params = vec![
            ("instances/{id}", format!("instances/{instance}")),
            ("requests/{id}", format!("requests/{id}")),
            ("{id}", text(&token["token"])),
            ("{volume}", text(&volume["volume"])),
            ("{change}", text(&change["change"])),
            ("{deploy}", text(&applied["result"]["deploy"])),
            ("{digest}", holdfast_oci::digest_of(b"image-mark").to_string()),
            ("{reference}", "image-mark".to_owned()),
            ("members/{name}", "members/ann".to_owned()),
        ];
        let user = api.core.state().person_names[&name("ann")];
        let markers = vec![
            "marker".to_owned(),
            "MARKER".to_owned(),
            "image-mark".to_owned(),
            api.env().to_string(),
            text(&applied["result"]["release"]),
            user.to_string(),
        ];
        Self { params, markers }
    }

    /// The URL of an operation on this tenant.
    fn url(&self, operation: &Declared) -> String {
        let named = [
            ("{org}", "main"),
            ("{app}", "shop"),
            ("{env}", "prod"),
            ("{namespace}", "prod"),
            ("{key}", "url"),
            ("{host}", "site.test"),
        ];
        let params = self.params.iter().map(|(name, value)| (*name, value.as_str())).chain(named);
        let path = params.fold(operation.path.to_owned(), |path, (name, value)| path.replace(name, value));
        // A stream is read as one page.
        let query = if operation.query.contains(&"poll") { "?poll=true" } else { "" };
        path.replace(['{', '}'], "") + query
    }
}

/// A valid request against the tenant, for a write whose handler checks the scope after it has read the body.
fn intrusion(operation: &Declared) -> Value {
    let on = ["env:main/shop/prod"];
    match operation.path.rsplit('/').next().unwrap_or_default() {
        "apply" | "urls" => manifest("shop", "prod", "intruder"),
        "certificates" => json!(certificate("site.test", 2027)),
        "tokens" => json!({ "name": "intruder", "role": "viewer", "on": on, "expires_in": "1h" }),
        "members" => json!({ "name": "intruder", "role": "viewer", "on": on }),
        "roles" => json!({ "role": "viewer", "on": on }),
        "{name}" => json!({ "role": "viewer" }),
        "identity" => json!({ "issuer": "https://login.test", "subject": "intruder" }),
        "config" => json!({ "path": "blog", "inherits": "prod" }),
        "rollout" => json!({ "stages": "" }),
        "undelete" | "purge" => json!({ "target": "shop/prod" }),
        "comment" => json!({ "text": "intruder" }),
        "approve" => json!({ "revision": 1, "hash": "00".repeat(32) }),
        "reject" => json!({ "revision": 1, "reason": "intruder" }),
        _ => json!({}),
    }
}

/// Calls every read or every write. Returns those that show the tenant, or that are not refused for their scope.
async fn leaks(api: &TestServer, tenant: &Tenant, secret: &str, is_read: bool) -> Vec<String> {
    let mut found = Vec::new();
    let own = api.client(secret).read(routes::WHOAMI, &[]).await;
    // Images belong to the whole app.
    let shares_images =
        own.is_ok_and(|own| own.roles.iter().any(|role| scopes(&["app:main/shop"])[0].contains(&role.on)));
    for operation in routes::ALL.iter().filter(|each| (each.method == "GET") == is_read) {
        let url = tenant.url(operation);
        let is_of_images = url.starts_with("/v2/main/") || operation.path == routes::PUSHED_IMAGES.path();
        if is_of_images && shares_images {
            continue;
        }
        let mut request = api.bare(operation.method, &url).bearer_auth(secret).request_id(api.id());
        let is_own = ["/v1/whoami", "/v1/logout", "/v1/requests"].iter().any(|path| url.starts_with(path));
        let is_intrusion = !is_read && operation.reach == Reach::Filtered && !is_own;
        if is_intrusion && operation.body.is_some() {
            request = request.json(&intrusion(operation));
        }
        let response = request.fetch().await;
        let status = response.status();
        let text = response.text().await.expect("an answer");
        // A list that does not name the tenant in its path does not name it in its rows either.
        let is_list = matches!(operation.answer, ResponseForm::Page(_)) && !url.contains("prod");
        let names_it = is_list && text.contains("prod");
        let is_own_path =
            ["{env}", "{namespace}", "{change}"].iter().any(|name| operation.path.contains(name));
        // This server has no ACME, so a renewal is a conflict for all.
        let is_refused = matches!(status.as_u16(), 403 | 404) || status == 409 && url.ends_with("/renew");
        if names_it
            || is_intrusion && !is_refused
            || (is_own_path || is_of_images) && status.is_success()
            || tenant.markers.iter().any(|marker| text.contains(marker))
        {
            found.push(format!("{} {}: {text:.300}", operation.method, operation.path));
        }
    }
    found
}

#[tokio::test]
async fn no_operation_reaches_another_tenant() {
    let api = TestServer::with_master_key().await;
    let tenant = Tenant::create(&api).await;
    post(&api, "/v1/orgs/main/apply", manifest("shop", "staging", "staging")).await;
    post(&api, "/v1/orgs/main/apply", manifest("blog", "live", "blog")).await;
    let own = secret_on(&api, TokenRole::Owner, &["env:main/shop/prod", "namespace:main/prod"]).await;
    let seen = leaks(&api, &tenant, &own, true).await;
    assert!(seen.len() > 25, "the tenant itself sees its markers: {seen:#?}");
    let others = [
        secret_on(&api, TokenRole::Owner, &["env:main/shop/staging"]).await,
        secret_on(&api, TokenRole::Owner, &["app:main/blog", "namespace:main/blog"]).await,
        secret_on(&api, TokenRole::Owner, &["previews:main/shop"]).await,
        FOREIGN.to_owned(),
        NODE_TWO.to_owned(),
    ];
    let before = api.core.state();
    for is_read in [false, true] {
        for (index, secret) in others.iter().enumerate() {
            assert_eq!(leaks(&api, &tenant, secret, is_read).await, [""; 0], "caller {index}");
        }
    }
    let after = api.core.state();
    assert!(before.envs == after.envs && before.config == after.config && before.secrets == after.secrets);
    assert!(before.images == after.images);
    assert!(before.volumes == after.volumes && before.certificates == after.certificates);
    assert!(before.tokens == after.tokens && before.people == after.people && before.nodes == after.nodes);
}

#[tokio::test]
async fn role_on_environment_deploys_only_there() {
    let api = TestServer::with_shop().await;
    let ci = client_on(&api, TokenRole::Developer, &["env:main/shop/staging"]).await;
    let mut staging =
        serde_json::from_value::<holdfast_api::ApplyRequest>(manifest("shop", "staging", "one"))
            .expect("valid");
    let receipt =
        ci.write(routes::APPLY, MAIN_ORG, api.id(), &staging).await.expect("it creates its environment");
    assert!(all_events(&ci).await.iter().any(|event| event.kind == "deploy.started"));
    assert_eq!(
        ci.read(routes::REQUEST, &[&receipt.request_id]).await.expect("its own").event,
        Some(receipt.event)
    );
    assert_eq!(ci.read(routes::APP, &[&"main", &"shop"]).await.expect("its app").envs, [name("staging")]);
    let refused = refusal(scale(&ci, api.id(), 0).await);
    assert_eq!(refused.code, Code::Forbidden);
    assert!(
        refused.hint.is_some_and(|hint| hint.contains("--role developer --org main --app shop --env prod"))
    );

    post(&api, "/v1/orgs/main/config", json!({ "path": "shared" })).await;
    staging.manifest.config.namespaces.push("shared".parse().expect("a path"));
    let refused = refusal(ci.write(routes::APPLY, MAIN_ORG, api.id(), &staging).await);
    assert_eq!(refused.code, Code::InvalidManifest, "{refused:?}");
    assert_eq!(refused.path.as_deref(), Some("config.namespaces[0]"), "{refused:?}");
    let token = ci.read(routes::WHOAMI, &[]).await.expect("itself").token.expect("a token");
    let grant = GrantRequest { role: Some(TokenRole::Viewer), on: scopes(&["namespace:main/shared"]) };
    api.write(routes::TOKEN_GRANT, &[&token], &grant).await.expect("granted");
    ci.write(routes::APPLY, MAIN_ORG, api.id(), &staging).await.expect("it may read the namespace now");
    let write = WriteRequest { edits: vec![], note: String::new(), only_if: vec![] };
    let write = ci.write(routes::VALUES_WRITE, &[&"main", &"shared"], api.id(), &write).await;
    assert_eq!(code(write), Code::Forbidden);
}

#[tokio::test]
async fn role_on_org_gives_nothing_of_the_cluster() {
    let api = TestServer::start().await;
    let secret = secret_on(&api, TokenRole::Owner, &["org:main"]).await;
    let of_cluster = [
        "nodes",
        "instances",
        "cluster",
        "images",
        "join-tokens",
        "master-key",
        "views",
        "quotas",
        "microvms",
    ];
    let is_of_cluster = |path: &str| path.split('/').nth(2).is_some_and(|first| of_cluster.contains(&first));
    for operation in routes::ALL.iter().filter(|each| is_of_cluster(each.path)) {
        let request = api.bare(operation.method, &operation.path.replace(['{', '}'], ""));
        assert_eq!(problem(request.bearer_auth(&secret)).await.0, 403, "{}", operation.path);
    }
    let owner = api.client(&secret);
    assert_eq!(
        code(owner.write(routes::ORG_CREATE, &[], api.id(), &OrgRequest { name: name("two") }).await),
        Code::Forbidden
    );
    let wider = TokenRequest { on: scopes(&["cluster"]), ..token_request(TokenRole::Viewer) };
    assert_eq!(code(owner.write(routes::TOKEN_CREATE, &[], api.id(), &wider).await), Code::Forbidden);
    let made = owner
        .write(routes::TOKEN_CREATE, &[], api.id(), &token_request(TokenRole::Owner))
        .await
        .expect("made");
    let made =
        api.client(&made.result.secret.expect("a secret")).read(routes::WHOAMI, &[]).await.expect("itself");
    assert_eq!(made.roles.into_iter().map(|row| row.on).collect::<Vec<_>>(), scopes(&["org:main"]));
    // With the password of an operator it would operate the cluster.
    api.add_user("olga", TokenRole::Operator).await;
    let change = PersonChange { role: None, password: user_request("olga", TokenRole::Viewer).password };
    assert_eq!(code(owner.write(routes::MEMBER_SET, &[&"olga"], api.id(), &change).await), Code::Forbidden);
}

#[tokio::test]
async fn new_org_belongs_to_its_creator_and_hides_from_others() {
    let api = TestServer::start().await;
    api.write(routes::ORG_CREATE, &[], &OrgRequest { name: name("two") }).await.expect("created");
    post(&api, "/v1/orgs/two/apply", manifest("shop", "prod", "two")).await;
    let names = async |client: Client| client.rows(routes::ORGS, &[]).await.expect("orgs").len();
    assert_eq!((names(api.owner()).await, names(api.client(VIEWER)).await), (3, 1));
    assert_eq!(code(api.client(VIEWER).rows(routes::APPS, &[&"two"]).await), Code::NotFound);

    let request =
        PersonRequest { on: scopes(&["app:two/shop"]), ..user_request("ann", TokenRole::Developer) };
    api.write(routes::MEMBER_ADD, &[], &request).await.expect("added");
    let grant = |role, on| GrantRequest { role, on: scopes(&[on]) };
    let request = grant(Some(TokenRole::Viewer), "org:other");
    let foreign = api.client(FOREIGN).write(routes::MEMBER_GRANT, &[&"ann"], api.id(), &request).await;
    assert_eq!(code(foreign), Code::NotFound);
    let last = api.write(routes::MEMBER_GRANT, &[&"ann"], &grant(None, "app:two/shop")).await;
    assert_wording!("last role", refusal(last).detail);
}

#[tokio::test]
async fn losing_a_role_ends_open_streams() {
    let api = TestServer::with_shop().await;
    let secret = secret_on(&api, TokenRole::Viewer, &["app:main/shop", "app:main/blog"]).await;
    let token = api.client(&secret).read(routes::WHOAMI, &[]).await.expect("itself").token.expect("a token");
    let request =
        api.bare("GET", routes::EVENTS.path()).bearer_auth(&secret).header("accept", "text/event-stream");
    let stream = request.fetch().await;
    let revoke = GrantRequest { role: None, on: scopes(&["app:main/shop"]) };
    api.write(routes::TOKEN_GRANT, &[&token], &revoke).await.expect("revoked");
    soon("the end of the stream", stream.text()).await.expect("a whole stream");
    assert!(all_events(&api.client(&secret)).await.is_empty());
}

#[tokio::test]
async fn admin_of_an_app_cannot_disturb_other_users() {
    let api = TestServer::with_shop().await;
    let admin = client_on(&api, TokenRole::Owner, &["app:main/shop"]).await;
    api.add_user("olga", TokenRole::Operator).await;
    let grant = GrantRequest { role: Some(TokenRole::Viewer), on: scopes(&["env:main/shop/prod"]) };
    assert_eq!(code(admin.write(routes::MEMBER_GRANT, &[&"olga"], api.id(), &grant).await), Code::Forbidden);
    let own =
        PersonRequest { on: scopes(&["env:main/shop/staging"]), ..user_request("ann", TokenRole::Viewer) };
    admin.write(routes::MEMBER_ADD, &[], api.id(), &own).await.expect("in its scope");
    admin.write(routes::MEMBER_GRANT, &[&"ann"], api.id(), &grant).await.expect("it manages this user");
}

#[tokio::test]
async fn grant_ends_the_password_of_a_lower_admin_and_says_so() {
    let api = TestServer::start().await;
    let admin = client_on(&api, TokenRole::Admin, &["app:main/blog"]).await;
    let ann = PersonRequest { on: scopes(&["app:main/blog"]), ..user_request("ann", TokenRole::Developer) };
    admin.write(routes::MEMBER_ADD, &[], api.id(), &ann).await.expect("in its scope");
    let login = LoginRequest::new("ann", Password::new(PASSWORD));
    let grant = |on| GrantRequest { role: Some(TokenRole::Owner), on: scopes(&[on]) };

    let receipt = api.write(routes::MEMBER_GRANT, &[&"ann"], &grant("org:main")).await.expect("granted");
    assert_eq!(receipt.result.warnings.len(), 1);
    assert_wording!("ended password", receipt.result.warnings[0]);
    let refused = api.client("").login(&login, None).await.expect_err("the password has ended");
    assert_eq!(refused.code(), Some(Code::Unauthenticated));

    let change = PersonChange { role: None, password: Some(Password::new(PASSWORD)) };
    api.write(routes::MEMBER_SET, &[&"ann"], &change).await.expect("changed");
    let receipt = api.write(routes::MEMBER_GRANT, &[&"ann"], &grant("cluster")).await.expect("granted");
    assert!(receipt.result.warnings.is_empty());
    api.client("").login(&login, None).await.expect("an owner has set this password");
}

#[tokio::test]
async fn role_on_namespace_shows_only_what_is_inherited() {
    let api = TestServer::start().await;
    let config = "/v1/orgs/main/config";
    for (path, value) in [("shop", "hidden"), ("shop%2Fstaging", "own")] {
        post(&api, config, json!({ "path": path.replace("%2F", "/") })).await;
        let edits = json!([{ "key": "url", "put": { "set": { "value": value } } }]);
        post(&api, &format!("{config}/{path}/values"), json!({ "edits": edits })).await;
    }
    let on = ["namespace:main/shop/staging", "namespace:main/shop/test"];
    let secret = secret_on(&api, TokenRole::Operator, &on).await;
    let rows = api.client(&secret).rows(routes::VALUE_EXPLAIN, &[&"main", &"shop/staging", &"url"]).await;
    let values: Vec<_> = rows.expect("layers").into_iter().map(|row| Some(row.value?.value)).collect();
    assert_eq!(values, [Some(json!("own")), None]);
    let create = api.bare("POST", config).bearer_auth(&secret).request_id(api.id());
    assert_eq!(problem(create.json(&json!({ "path": "shop/test" }))).await.0, 403);
}

#[tokio::test]
async fn inheritance_gives_no_power_over_another_namespace() {
    let api = TestServer::with_master_key().await;
    let config = "/v1/orgs/main/config";
    for body in [
        json!({ "path": "shared" }),
        json!({ "path": "mine", "inherits": "shared" }),
        json!({ "path": "own" }),
    ] {
        post(&api, config, body).await;
    }
    let edits = json!([{ "key": "dsn", "put": { "set": { "kind": "secret", "value": "hidden" } } }]);
    post(&api, &format!("{config}/shared/values"), json!({ "edits": edits })).await;
    let create = async |on: &[&str]| {
        let request =
            TokenRequest { on: scopes(on), ..service_request(TokenRole::Operator, &["secrets:reveal"]) };
        api.write(routes::TOKEN_CREATE, &[], &request).await.expect("created").result
    };
    let child = create(&["namespace:main/mine", "namespace:main/own"]).await;
    let parent = create(&["namespace:main/shared"]).await;
    let grant = GrantRequest { role: Some(TokenRole::Viewer), on: scopes(&["namespace:main/shared"]) };
    api.write(routes::TOKEN_GRANT, &[&child.token.expect("a token")], &grant).await.expect("granted");
    let schema = json!({ "schema": { "required": [] } });
    for (caller, path, body, status) in [
        (&child, "/own/schema", schema.clone(), 200),
        (&child, "/mine/schema", schema.clone(), 403),
        (&child, "/own", json!({ "inherits": "mine" }), 403),
        (&child, "", json!({ "path": "own/new", "inherits": "shared" }), 403),
        (&child, "/mine/values/dsn/reveal", Value::Null, 403),
        (&parent, "/shared/values/dsn/reveal", Value::Null, 200),
        (&parent, "/shared/schema", schema, 403),
        (&parent, "/shared", json!({ "settings": { "entries": 1 } }), 403),
        (&parent, "/shared/stages", json!({}), 403),
        (&parent, "/shared/delete?explain", json!({}), 403),
    ] {
        let request = api.bare("POST", &format!("{config}{path}")).request_id(api.id()).json(&body);
        let response = request.bearer_auth(caller.secret.as_ref().expect("a secret")).fetch().await;
        assert_eq!(response.status(), status, "{path}: {:?}", response.text().await);
    }
    let report = json!({ "client": "web-1", "release": 0, "event": 0 });
    let sent =
        api.bare("POST", &format!("{config}/mine/clients")).bearer_auth(OWNER).json(&report).fetch().await;
    assert_eq!(sent.status(), 200, "{:?}", sent.text().await);
    for (caller, count) in [(api.owner(), 1), (api.client(&parent.secret.expect("a secret")), 0)] {
        assert_eq!(
            caller.rows(routes::CONFIG_CLIENTS, &[&"main", &"shared"]).await.expect("rows").len(),
            count
        );
    }
}

#[tokio::test]
async fn narrowing_roles_does_not_show_the_past_to_an_apps_auditor() {
    let api = TestServer::start().await;
    let wide = client_on(&api, TokenRole::Admin, &["org:main", "app:main/shop"]).await;
    let namespace = serde_json::from_value(json!({ "path": "payroll" })).expect("a request");
    wide.write(routes::NAMESPACE_CREATE, MAIN_ORG, api.id(), &namespace).await.expect("created");
    let token = wide.read(routes::WHOAMI, &[]).await.expect("itself").token.expect("a token");
    let revoke = GrantRequest { role: None, on: scopes(&["org:main"]) };
    api.write(routes::TOKEN_GRANT, &[&token], &revoke).await.expect("revoked");
    for (on, is_shown) in [("app:main/shop", false), ("org:main", true)] {
        let events = all_events(&client_on(&api, TokenRole::Auditor, &[on]).await).await;
        assert_eq!(json!(events).to_string().contains("created namespace payroll"), is_shown, "{on}");
    }
    for role in [Some(TokenRole::Viewer), None] {
        let grant = GrantRequest { role, on: scopes(&["org:other"]) };
        api.write(routes::TOKEN_GRANT, &[&token], &grant).await.expect("changed");
    }
    let events = all_events(&client_on(&api, TokenRole::Auditor, &["org:main"]).await).await;
    assert!(!json!(events).to_string().contains("created namespace payroll"), "it was in another org too");
}
