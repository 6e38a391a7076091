//! Secrets over HTTP: only two endpoints return their values.

use crate::http_api::{
    config::{self, call, good, main_org, path},
    console::Visitor,
    test_server::*,
};
use holdfast_api::{
    ActRequest, ApplyRequest, AuditQuery, ChangeEdit, Client, ClientError, Code, DraftRequest, EditBody,
    EventsQuery, Problem, PutBody, Receipt, RevealRequest, SearchQuery, SecretText, SecretsRequest,
    SecretsRollbackRequest, TokenRequest, TokenRole, ValueQuery, ValuesQuery, routes,
};
use holdfast_domain::{Actor, Command, DeployCommand, Role, UserCommand, secrets::SecretsCommand};
use holdfast_golden::{assert_wording, element_text};
use holdfast_log::Log as _;
use holdfast_server::{
    CommandResult,
    encryption::{Keyring, Source},
};
use holdfast_types::{ChangeId, EventId, SecretKey, ValueKind, limits, manifest::SecretFormat};
use reqwest::StatusCode;
use serde_json::{Value as Json, json};

const VALUE: &str = "postgres://shop:sw0rdf1sh@db/shop";

fn key(text: &str) -> SecretKey {
    text.parse().expect("a name")
}

/// A server with a master key, and `shop` declared, which requires a secret.
async fn start() -> TestServer {
    let api = TestServer::with_master_key().await;
    let mut request = shop(IMAGE);
    request.manifest.secrets.required = [key("DATABASE_URL")].into();
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("it waits");
    api
}

fn setting(secrets: &[(&str, &str)]) -> SecretsRequest {
    let secrets = secrets.iter().map(|(name, value)| (key(name), SecretText::new(*value))).collect();
    SecretsRequest { secrets, ..SecretsRequest::default() }
}

async fn set(api: &TestServer, secrets: &[(&str, &str)]) -> Result<Receipt, ClientError> {
    api.write(routes::SECRETS_SET, SHOP_PROD, &setting(secrets)).await
}

/// A service principal with these scopes.
async fn service(api: &TestServer, scopes: &[&str]) -> Client {
    let receipt = api.write(routes::TOKEN_CREATE, &[], &service_request(TokenRole::Developer, scopes)).await;
    api.client(&receipt.expect("made").result.secret.expect("shown once"))
}

#[tokio::test]
async fn set_secret_is_listed_without_value_and_unblocks_deploy() {
    let api = start().await;
    let before = api.owner().read(routes::SECRETS, SHOP_PROD).await.expect("none yet");
    assert_eq!((before.version, before.missing), (0, vec![key("DATABASE_URL")]));
    let status = api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status");
    assert!(status.why.iter().any(|why| why.contains("holdfast secrets set DATABASE_URL")), "{status:?}");

    let receipt = set(&api, &[("DATABASE_URL", VALUE), ("OTHER", "x")]).await.expect("set");
    let kinds: Vec<&str> = receipt.events.iter().map(|event| event.kind.as_str()).collect();
    let wanted = ["secrets.key_made", "secrets.version_made", "secrets.rollout_scheduled", "request.decided"];
    assert_eq!(kinds, wanted);
    assert!(receipt.result.deploy.is_some(), "the deploy that waited can be followed");
    let after =
        api.client(VIEWER).at_least(receipt.event).read(routes::SECRETS, SHOP_PROD).await.expect("listed");
    assert_eq!((after.version, after.missing.len(), after.secrets.len()), (1, 0, 2));
    assert!(after.secrets[0].required && !after.secrets[1].required, "{after:?}");
    assert!(!after.secrets[0].by.starts_with("tok_"), "a name and no id: {after:?}");
    let versions = api.owner().rows(routes::SECRETS_VERSIONS, SHOP_PROD).await.expect("listed");
    assert_eq!(versions[0].names, [key("DATABASE_URL"), key("OTHER")]);

    // Both at once: one is sealed after the other, and neither is refused.
    let both = tokio::join!(set(&api, &[("A", "1")]), set(&api, &[("B", "2")]));
    assert!(both.0.is_ok() && both.1.is_ok(), "{both:?}");
    let listed = api.owner().read(routes::SECRETS, SHOP_PROD).await.expect("listed");
    assert_eq!((listed.version, listed.secrets.len()), (3, 4));
    let back = SecretsRollbackRequest { version: Some(1) };
    api.write(routes::SECRETS_ROLLBACK, SHOP_PROD, &back).await.expect("back");
    assert_eq!(api.owner().read(routes::SECRETS, SHOP_PROD).await.expect("listed").secrets.len(), 2);
}

#[tokio::test]
async fn setting_same_value_creates_no_version() {
    let api = start().await;
    let owner = api.owner();
    set(&api, &[("DATABASE_URL", VALUE), ("OTHER", "1")]).await.expect("set");
    let again = set(&api, &[("OTHER", "1"), ("DATABASE_URL", VALUE)]).await.expect("as it is");
    assert!(again.result.unchanged.is_some() && again.result.deploy.is_none(), "{again:?}");
    assert_eq!(owner.read(routes::SECRETS, SHOP_PROD).await.expect("listed").version, 1);
    set(&api, &[("OTHER", "2"), ("DATABASE_URL", VALUE)]).await.expect("set");
    let versions = owner.rows(routes::SECRETS_VERSIONS, SHOP_PROD).await.expect("listed");
    assert_eq!((versions[0].version, &versions[0].set), (2, &vec![key("OTHER")]));
    assert_eq!(code(set(&api, &[]).await), Code::InvalidRequest, "that names none");
    let anew = SecretsRequest { unset: [key("OTHER")].into(), ..setting(&[("OTHER", "2")]) };
    api.write(routes::SECRETS_SET, SHOP_PROD, &anew).await.expect("taken away and set at once");
    assert_eq!(owner.read(routes::SECRETS, SHOP_PROD).await.expect("listed").secrets.len(), 2);
}

#[tokio::test]
async fn revealing_secret_requires_scope_and_is_audited() {
    let api = start().await;
    set(&api, &[("DATABASE_URL", VALUE)]).await.expect("set");
    let request = RevealRequest { name: key("DATABASE_URL") };
    for client in [api.owner(), service(&api, &["confirm:cluster.promote"]).await] {
        assert_eq!(
            code(client.write(routes::SECRETS_REVEAL, SHOP_PROD, api.id(), &request).await),
            Code::Forbidden
        );
    }
    let reader = service(&api, &["secrets:reveal"]).await;
    let id = api.id();
    let receipt = reader.write(routes::SECRETS_REVEAL, SHOP_PROD, id, &request).await.expect("shown");
    assert_eq!(receipt.result.secret.as_deref(), Some(VALUE));
    assert_eq!(receipt.events[0].kind, "secrets.revealed");
    let again =
        reader.write(routes::SECRETS_REVEAL, SHOP_PROD, id, &request).await.expect("the same request");
    assert_eq!(again.result.secret, None, "a copy of an answer is not another look");
    let unknown = RevealRequest { name: key("NOTHING") };
    assert_eq!(
        code(reader.write(routes::SECRETS_REVEAL, SHOP_PROD, api.id(), &unknown).await),
        Code::NotFound
    );
}

#[tokio::test]
async fn node_gets_only_secrets_of_its_instances() {
    let api = start().await;
    set(&api, &[("DATABASE_URL", VALUE)]).await.expect("set");
    let env = api.env();
    assert_eq!(code(api.node(NODE_ONE).secrets(env, 1).await), Code::NotFound, "nothing runs there");
    api.place(ONE).await;
    let given = api.node(NODE_ONE).secrets(env, 1).await.expect("given");
    assert_eq!(given.secrets[&key("DATABASE_URL")].reveal(), VALUE);
    assert_eq!(code(api.node(NODE_TWO).secrets(env, 1).await), Code::NotFound, "not on that node");
    set(&api, &[("DATABASE_URL", "another")]).await.expect("set");
    assert_eq!(code(api.node(NODE_ONE).secrets(env, 2).await), Code::NotFound, "not that version");
    assert!(api.node(NODE_ONE).secrets(env, 1).await.is_ok(), "what it has it can fetch again");
    let path = format!("{}?env={env}&version=1", routes::NODE_SECRETS.path());
    let (status, _) = problem(api.bare("GET", &path).bearer_auth(OWNER)).await;
    assert_eq!(status, 403, "not even an owner");
}

/// The manifest of `shop`, with a generated password in a variable.
fn generating() -> ApplyRequest {
    let mut request = shop(IMAGE);
    request.manifest.secrets.generate = [key("PASSWORD")].into();
    let web = request.manifest.processes.get_mut(&name("web")).expect("a process");
    web.env.insert("URL".into(), "db://${secrets.PASSWORD|url}@db".into());
    request
}

async fn password(api: &TestServer, reader: &Client) -> String {
    let request = RevealRequest { name: key("PASSWORD") };
    let receipt = reader.write(routes::SECRETS_REVEAL, SHOP_PROD, api.id(), &request).await;
    receipt.expect("shown").result.secret.expect("a value")
}

#[tokio::test]
async fn secret_is_generated_once_and_reaches_only_its_node() {
    let api = TestServer::with_master_key().await;
    let request = generating();
    let is_planned = async || {
        let plan = api.owner().plan(&name("main"), &request).await.expect("a plan");
        plan.changes
            .iter()
            .any(|it| it.path == "secrets.PASSWORD" && it.after.as_deref() == Some("(generated)"))
    };
    assert!(is_planned().await && api.core.state().secrets.bundles.is_empty());
    let apply = async || api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    tokio::join!(apply(), apply());
    assert_eq!(api.core.state().secrets.bundles[&api.env()].newest(), 1);
    assert!(!is_planned().await);
    let reader = service(&api, &["secrets:reveal"]).await;
    let first = password(&api, &reader).await;
    assert!(first.len() == 64 && first.bytes().all(|byte| byte.is_ascii_hexdigit()));

    // A rollback to before it existed does not make another.
    api.apply(IMAGE).await;
    let back = SecretsRollbackRequest { version: Some(0) };
    api.write(routes::SECRETS_ROLLBACK, SHOP_PROD, &back).await.expect("back");
    apply().await;
    assert_eq!(password(&api, &reader).await, first);

    set(&api, &[("OTHER", VALUE)]).await.expect("set");
    api.place(ONE).await;
    let given = api.node(NODE_ONE).secrets(api.env(), 4).await.expect("given").secrets;
    assert_eq!(given, [(key("PASSWORD"), SecretText::new(&first))].into());
    assert!(!everything(&api).await.contains(&first));
}

#[tokio::test]
async fn apply_sets_the_secrets_of_its_request() {
    let api = TestServer::with_master_key().await;
    let mut request = generating();
    request.manifest.secrets.generate.clear();
    let reader = service(&api, &["secrets:reveal"]).await;
    for (value, is_new, version) in
        [("sw0rdf1sh-1", true, 1), ("sw0rdf1sh-1", false, 1), ("sw0rdf1sh-2", true, 2)]
    {
        request.secrets = [(key("PASSWORD"), SecretText::new(value))].into();
        let plan = api.owner().plan(&name("main"), &request).await.expect("a plan");
        assert_eq!(plan.changes.iter().any(|it| it.path == "secrets.PASSWORD"), is_new);
        assert!(plan.changes.is_empty() != is_new && !format!("{plan:?}").contains(value));
        api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
        assert_eq!(api.core.state().secrets.bundles[&api.env()].newest(), version);
        assert_eq!(password(&api, &reader).await, value);
    }
    assert!(!everything(&api).await.contains("sw0rdf1sh"));
}

#[tokio::test]
async fn secret_is_generated_in_its_format() {
    let api = TestServer::with_master_key().await;
    let mut request = generating();
    request.manifest.secrets.formats = [(key("PASSWORD"), SecretFormat::Base64_32)].into();
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let value = password(&api, &service(&api, &["secrets:reveal"]).await).await;
    assert!(value.len() == 44 && value.ends_with('='));
}

#[tokio::test]
async fn secrets_are_set_before_the_app_exists() {
    let api = TestServer::with_master_key().await;
    let unset = SecretsRequest { unset: [key("A")].into(), ..SecretsRequest::default() };
    assert_eq!(code(api.write(routes::SECRETS_SET, SHOP_PROD, &unset).await), Code::NotFound);
    let on = vec!["env:main/shop/prod".parse().expect("a scope")];
    let request = TokenRequest { on, ..service_request(TokenRole::Developer, &["secrets:reveal"]) };
    let made = api.write(routes::TOKEN_CREATE, &[], &request).await.expect("made");
    let scoped = api.client(&made.result.secret.expect("shown"));
    let values = setting(&[("PASSWORD", VALUE)]);
    let outside = scoped.write(routes::SECRETS_SET, &[&"main", &"shop", &"test"], api.id(), &values).await;
    assert_eq!((code(outside), api.core.state().apps.len()), (Code::Forbidden, 0));

    scoped.write(routes::SECRETS_SET, SHOP_PROD, api.id(), &values).await.expect("set");
    scoped.read(routes::ENV, SHOP_PROD).await.expect("it has a status without a release");
    scoped.read(routes::EXPLAIN, SHOP_PROD).await.expect("and an explanation");
    api.write(routes::APPLY, MAIN_ORG, &generating()).await.expect("applied");
    assert_eq!(password(&api, &scoped).await, VALUE, "a value is never replaced");
}

#[tokio::test]
async fn secret_rollout_does_not_count_old_instances_as_new() {
    let api = start().await;
    set(&api, &[("DATABASE_URL", VALUE)]).await.expect("set");
    api.place(ONE).await;
    set(&api, &[("DATABASE_URL", "another")]).await.expect("set");
    let deploy = api.core.state().envs[&api.env()].target().expect("one that carries them");
    api.submit(Command::Deploy(DeployCommand::StartRolling { deploy })).await;
    let status = api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status");
    let steps = status.deploy.expect("it is under way").steps;
    assert!(
        steps.contains(&holdfast_api::DeployStep::Instances { ready: 0, desired: 2, placed: 0 }),
        "{steps:?}"
    );
}

#[tokio::test]
async fn deleting_environment_warns_of_secret_loss() {
    let api = start().await;
    set(&api, &[("DATABASE_URL", VALUE), ("OTHER", "x")]).await.expect("set");
    let path = "/v1/orgs/main/apps/shop/envs/prod/delete";
    let explained = api.owner().explain_act(path, api.id(), &ActRequest::default()).await;
    let lost = explained.expect("explained").irreversible;
    assert!(lost.iter().any(|what| what.contains("secrets (2)")), "{lost:?}");
}

/// Everything that the log, the audit and the events hold, as text.
async fn everything(api: &TestServer) -> String {
    let mut all = String::new();
    let mut after = EventId::ZERO;
    loop {
        let records = api.log.read(after, 100).expect("read");
        let Some(last) = records.last() else { break };
        after = last.id;
        records.iter().for_each(|record| all.push_str(&String::from_utf8_lossy(&record.bytes)));
    }
    let events = EventsQuery::default();
    all.push_str(
        &serde_json::to_string(&api.owner().read_with(routes::EVENTS, &[], &events).await.expect("events"))
            .expect("JSON"),
    );
    let audit = api.owner().read_with(routes::AUDIT, &[], &AuditQuery::default()).await.expect("a page");
    all.push_str(&serde_json::to_string(&audit).expect("JSON"));
    all
}

#[tokio::test]
async fn log_and_audit_never_contain_secret_values() {
    let api = start().await;
    set(&api, &[("DATABASE_URL", VALUE)]).await.expect("set");
    let by_viewer =
        api.client(VIEWER).write(routes::SECRETS_SET, SHOP_PROD, api.id(), &setting(&[("A", VALUE)])).await;
    assert_eq!(code(by_viewer), Code::Forbidden);
    let zero = format!("{VALUE}\0");
    assert_eq!(code(set(&api, &[("A", &zero)]).await), Code::InvalidValue);
    let long = VALUE.repeat(limits::SECRET_VALUE_BYTES / VALUE.len() + 1);
    assert_eq!(code(set(&api, &[("A", &long)]).await), Code::InvalidValue);
    // Malformed bodies: a numeric value, an invalid name, invalid JSON.
    let path = "/v1/orgs/main/apps/shop/envs/prod/secrets";
    let bodies = [
        r#"{"secrets":{"A":31415926535}}"#.to_owned(),
        format!(r#"{{"secrets":{{"no-name":"{VALUE}"}}}}"#),
        format!(r#"{{"values":{{"A":"{VALUE}"}}}}"#),
        format!(r#"{{"secrets":{{"A":"{VALUE}"#),
    ];
    for body in bodies {
        let request = api.bare("POST", path).bearer_auth(OWNER).body(body);
        let (status, _) = problem(request.request_id(api.id())).await;
        assert!(status < 500, "{status}");
    }
    let audited = async || api.audit_rows().await.iter().filter(|row| row.request.path == path).count();
    eventually("seven audit rows", async || (audited().await >= 7).then_some(())).await;
    let all = everything(&api).await;
    assert!(all.contains("DATABASE_URL"), "names are no secret");
    for hidden in ["sw0rdf1sh", "31415926535"] {
        assert!(!all.contains(hidden), "{hidden} is there");
    }
}

#[tokio::test]
async fn secret_request_is_idempotent_and_leaks_no_values() {
    let api = start().await;
    let id = api.id();
    let owner = api.owner();
    let first = owner.write(routes::SECRETS_SET, SHOP_PROD, id, &setting(&[("A", "1")])).await.expect("set");
    let again =
        owner.write(routes::SECRETS_SET, SHOP_PROD, id, &setting(&[("A", "1")])).await.expect("the same");
    assert_eq!((first.event, api.core.state().secrets.bundles[&api.env()].newest()), (again.event, 1));
    let other = owner.write(routes::SECRETS_SET, SHOP_PROD, id, &setting(&[("B", "1")])).await;
    assert_eq!(code(other), Code::RequestIdReused, "other names are another request");
    // The request hash in the log is independent of the value, so it cannot be used to test guesses.
    let hash = async |value: &str| {
        let id = set(&api, &[("A", value)]).await.expect("set").request_id;
        api.core.state().requests.get(id).expect("decided").body
    };
    assert_eq!(hash("guess").await, hash("another").await);
}

#[tokio::test]
async fn wrong_master_key_fails_and_error_names_both_keys() {
    let api = start().await;
    set(&api, &[("DATABASE_URL", VALUE)]).await.expect("set");
    api.place(ONE).await;
    let was = api.core.rewrap_keys().await.expect("one key wraps all").by;
    let webhook = api.core.derive_key("webhook", "one").await.expect("derived");

    // Another server of the same log, with another key.
    let others = tempfile::tempdir().expect("a directory");
    let path = key_file(others.path(), &KEYS[1..]);
    let other = Keyring::new(Source::File(path.clone())).await;
    let env = api.env();
    let state = api.core.state();
    let wrapped = &state.secrets.bundles[&env].key;
    let closed = other.open(Some(env), wrapped).await.expect_err("it is another key");
    assert!(closed.to_string().contains(&was.to_string()), "{closed}");
    assert_wording!("another master key", closed);
    let problem = Problem::from(closed);
    assert_eq!(problem.code, Code::SecretsSealed);
    // Adding the right key takes effect without a restart.
    key_file(others.path(), &[KEYS[1], KEYS[0]]);
    other.open(Some(env), wrapped).await.expect("opens now");
    std::fs::remove_file(&path).expect("it is there");
    other.open(Some(env), wrapped).await.expect("the key is still cached");

    // Rotation: prepend the new key, rewrap everything, remove the old key.
    key_file(api.key_dir(), &[KEYS[1], KEYS[0]]);
    let done = api.owner().start(routes::MASTER_KEY_ROTATE, &[]).await.expect("rotated");
    assert_eq!((done.keys, done.anew), (2, 2), "that of the environment and that of the cluster");
    assert_ne!(done.master_key, was.to_string());
    let again = api.owner().start(routes::MASTER_KEY_ROTATE, &[]).await.expect("nothing is left to do");
    assert_eq!((again.keys, again.anew), (2, 0));
    let fresh = Keyring::new(Source::File(key_file(api.key_dir(), &KEYS[1..]))).await;
    for (env, key) in api.core.state().secrets.keys() {
        fresh.open(env, key).await.expect("the old key is not needed, also after a restart");
    }
    // The key is replaced instead of prepended: the server still knows the previous one.
    key_file(api.key_dir(), &KEYS[..1]);
    assert_eq!(api.owner().start(routes::MASTER_KEY_ROTATE, &[]).await.expect("rotated").anew, 2);
    let given = api.node(NODE_ONE).secrets(env, 1).await.expect("opens");
    assert_eq!(given.secrets[&key("DATABASE_URL")].reveal(), VALUE);
    assert_eq!(api.core.derive_key("webhook", "one").await, Ok(webhook), "derived keys stay");
}

#[tokio::test]
async fn missing_master_key_is_reported_and_rest_is_served() {
    let api = TestServer::with_shop().await;
    let refused = set(&api, &[("A", "1")]).await.expect_err("it has no key");
    assert_eq!(refused.code(), Some(Code::SecretsSealed));
    let empty = Keyring::new(Source::File("/no/such/file".into())).await;
    api.core.set_keyring(empty);
    let refused = set(&api, &[("A", "1")]).await.expect_err("it has none still");
    assert!(refused.to_string().contains("/no/such/file"), "{refused}");
    assert!(api.owner().read(routes::HEALTH_READY, &[]).await.expect("an answer").ready);
}

#[tokio::test]
async fn adding_master_key_at_runtime_clears_warning() {
    let [own, others] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let api = TestServer::audited().await;
    api.core.set_keyring(Keyring::new(Source::File(own.path().join("master.key"))).await);
    // The cluster's own key was made by another member.
    let other = Keyring::new(Source::File(key_file(others.path(), &KEYS[..1]))).await;
    let (_, key) = other.new_data_key(&holdfast_os::OsRandom, None).await.expect("made");
    let made = Command::Secrets(SecretsCommand::MakeKey { key });
    api.submit(made).await;
    let reason = async || api.owner().read(routes::HEALTH_READY, &[]).await.expect("an answer").reason;
    let sealed = reason().await.expect("a reason");
    let (cause, _) = sealed.split_once(": ").expect("a cause");
    assert_wording!("secrets cannot be opened", cause);
    let complains = async || reason().await.is_some_and(|why| why.contains(cause));
    // Other problems do not hide it either: operators rely on it to remove the old key.
    api.log.hold();
    let ann = Command::User(UserCommand::Add {
        org: ORG,
        name: name("ann"),
        role: Role::Owner,
        hash: "h".to_owned(),
    });
    let (full, ()) = tokio::join!(api.core.submit(ann, Actor::System, None), async {
        api.until_held().await;
        api.log.fail_held(holdfast_log::AppendError::NoSpace);
    });
    assert!(matches!(full, CommandResult::Unavailable { storage_full: true, .. }), "{full:?}");
    assert!(complains().await);
    key_file(own.path(), &KEYS[..1]);
    eventually("the key to be found", async || (!complains().await).then_some(())).await;
}

/// An edit that makes a key of configuration a secret.
fn secret(at: &str, value: Json) -> EditBody {
    config::set_typed(at, ValueKind::Secret, value)
}

/// Reveals a secret with a token that has the scope.
async fn shown(api: &TestServer, at: &str, named: &str) -> Option<String> {
    let reader = service(api, &["secrets:reveal"]).await;
    let org = main_org();
    let namespace = path(at);
    let receipt =
        reader.order(routes::VALUE_REVEAL, &[&org, &namespace, &config::key(named)], api.id()).await;
    let receipt = receipt.expect("shown");
    assert_eq!(receipt.events[0].kind, "config.revealed");
    receipt.result.secret
}

#[tokio::test]
async fn config_secret_is_encrypted_and_needs_scope_to_read() {
    let api = start().await;
    config::create_namespace(&api, "shop").await;
    config::create_namespace(&api, "shop/eu").await;
    let org = main_org();
    let shop = path("shop");
    let eu = path("shop/eu");
    let edits = vec![secret("db/dsn", json!(VALUE)), config::set("db/pool", 8)];
    config::write(&api, "shop", edits).await.expect("written");

    let owner = api.owner();
    let row =
        owner.read_with(routes::VALUE, &[&org, &shop, &config::key("db/dsn")], &ValueQuery::default()).await;
    let row = row.expect("a row");
    assert_eq!((row.kind, &row.value), (ValueKind::Secret, &Json::Null));
    let search = ValuesQuery { search: Some("sw0rd".into()), ..ValuesQuery::default() };
    assert_eq!(owner.values(config::SHOP, &search).await.expect("rows"), []);
    let everywhere = |text: &str| SearchQuery { search: Some(text.into()), ..SearchQuery::default() };
    assert_eq!(owner.rows_with(routes::ALL_VALUES, MAIN_ORG, &everywhere("sw0rd")).await.expect("rows"), []);
    let named = owner.rows_with(routes::ALL_VALUES, MAIN_ORG, &everywhere("dsn")).await.expect("rows");
    assert_eq!(named.iter().map(|row| &row.value).collect::<Vec<_>>(), [&Json::Null], "found by its key");
    for format in ["json", "yaml", "toml", "dotenv"] {
        let text = config::text(call(&api, "GET", &format!("/shop/values?format={format}"))).await;
        assert!(text.to_lowercase().contains("pool") && !text.to_lowercase().contains("dsn"), "{text}");
    }
    let (status, refused) = problem(call(&api, "GET", "/shop/values/db%2Fdsn?format=raw")).await;
    assert_eq!((status, refused.code), (403, Code::Forbidden));
    let refused = api.order(routes::VALUE_REVEAL, &[&org, &shop, &config::key("db/dsn")]).await;
    assert_eq!(code(refused), Code::Forbidden, "not even an owner");
    assert_eq!(shown(&api, "shop/eu", "db/dsn").await.as_deref(), Some(VALUE), "inherited");
    let reader = service(&api, &["secrets:reveal"]).await;
    let plain = reader.order(routes::VALUE_REVEAL, &[&org, &eu, &config::key("db/pool")], api.id()).await;
    assert_eq!(code(plain), Code::NotFound, "that is no secret");

    // A raw body is stored verbatim, and the previous value can be restored by a rollback.
    let put = call(&api, "PUT", "/shop/values/db%2Fdsn?kind=secret").header("content-type", "text/plain");
    good(put.body("31415926535")).await;
    assert_eq!(shown(&api, "shop", "db/dsn").await.as_deref(), Some("31415926535"));
    let back = config::rollback_to(1);
    api.write(routes::CONFIG_ROLLBACK, config::SHOP, &back).await.expect("back");
    assert_eq!(shown(&api, "shop", "db/dsn").await.as_deref(), Some(VALUE));

    // A write that omits the secret kind is rejected, and its audit row omits the value too.
    let (status, _) =
        problem(call(&api, "PUT", "/shop/values/db%2Fdsn").json(&json!({ "value": VALUE }))).await;
    assert_eq!(status, 422);
    let raw = call(&api, "PUT", "/shop/values/db%2Fdsn").header("content-type", "text/plain");
    let (status, _) = problem(raw.body("31415926535")).await;
    assert_eq!(status, 422);
    let all = everything(&api).await;
    assert!(all.contains("db/dsn"), "names are no secret");
    assert!(all.contains(r#""bytes":"[sealed]""#), "events do not even tell how long it is");
    for hidden in ["sw0rdf1sh", "31415926535"] {
        assert!(!all.contains(hidden), "{hidden} is there");
    }
}

#[tokio::test]
async fn making_secret_plaintext_requires_explicit_type() {
    let api = start().await;
    for at in ["shop", "shop/eu"] {
        config::create_namespace(&api, at).await;
    }
    config::write(&api, "shop", vec![secret("a", json!("first"))]).await.expect("written");
    let is_refused = async |at: &str| {
        let put = call(&api, "PUT", &format!("/{}/values/a", at.replace('/', "%2F")));
        assert_eq!(problem(put.json(&json!({ "value": "second" }))).await.0, 422, "{at}");
        let several = config::write(&api, at, vec![config::set("a", "second")]).await;
        assert_eq!(code(several), Code::InvalidValue, "{at}");
    };
    is_refused("shop/eu").await;
    let gone = EditBody { put: PutBody::Inherit, ..config::set("a", Json::Null) };
    config::write(&api, "shop", vec![gone]).await.expect("taken away");
    is_refused("shop").await;
    is_refused("shop/eu").await;
    let plain = config::set_typed("a", ValueKind::String, "second");
    config::write(&api, "shop", vec![plain]).await.expect("the type is explicit");
    config::write(&api, "shop/eu", vec![config::set("a", "third")]).await.expect("it is none now");
}

#[tokio::test]
async fn form_write_without_type_keeps_existing_type() {
    let api = start().await;
    config::create_namespace(&api, "shop").await;
    let before = vec![secret("a", json!("first")), config::set("b", 5)];
    config::write(&api, "shop", before).await.expect("written");
    let visitor = Visitor::new(&api, OWNER).await;
    for (key, value) in [("a", "hunter2"), ("b", "6"), ("c", "new")] {
        let fields = [("namespace", "shop"), ("key", key), ("kind", ""), ("value", value), ("note", "why")];
        let text = visitor.submit("/config/shop", "write-value", &fields).await;
        assert!(!text.contains("hunter2"), "{text}");
    }
    assert_eq!(shown(&api, "shop", "a").await.as_deref(), Some("hunter2"));
    let rows = api.owner().values(config::SHOP, &ValuesQuery::default()).await;
    let rows: Vec<_> = rows.expect("rows").into_iter().map(|row| (row.kind, row.value)).collect();
    let [secret, number, text] = [ValueKind::Secret, ValueKind::Number, ValueKind::String];
    assert_eq!(rows, [(secret, Json::Null), (number, json!(6)), (text, json!("new"))]);
}

#[tokio::test]
async fn retyped_removed_secret_is_rejected_and_not_echoed() {
    let api = start().await;
    config::create_namespace(&api, "shop").await;
    config::write(&api, "shop", vec![secret("a", json!("first"))]).await.expect("written");
    let gone = EditBody { put: PutBody::Inherit, ..config::set("a", Json::Null) };
    config::write(&api, "shop", vec![gone]).await.expect("taken away");
    let visitor = Visitor::new(&api, OWNER).await;
    let at = "/config/shop";
    let as_it_is = [("namespace", "shop"), ("kind", ""), ("note", "why")];
    let typed = [&as_it_is[..], &[("key", "a"), ("value", "hunter2")]].concat();
    let (status, text) = visitor.send(at, "write-value", &typed).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{text}");
    assert!(text.contains("--from-file a=FILE") && !text.contains("hunter2"), "{text}");
    let (status, text) = visitor.send(at, "write-value", &[&typed[..], &[("from_page", at)]].concat()).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{text}");
    assert!(!text.contains("hunter2"), "{text}");
    assert_wording!(
        "refused form with a secret",
        element_text(&text, &["notice bad problem", "</section>", "<p>"])
    );
    assert!(text.contains("name=\"value\" rows=\"4\" required"), "the value field is required: {text}");
    // The key has a plain value or an invalid name, so the form shows the input again.
    config::write(&api, "shop", vec![config::set("c", "before")]).await.expect("written");
    for other in [("c", "no tag!"), ("no key!", "")] {
        let other = [("key", other.0), ("tags", other.1), ("value", "readable"), ("from_page", at)];
        let (status, text) = visitor.send(at, "write-value", &[&as_it_is[..], &other].concat()).await;
        assert!(
            status == StatusCode::BAD_REQUEST && text.contains("\nreadable</textarea>"),
            "{status}: {text}"
        );
    }
    // An input that fails the version check is known not to be a secret.
    let other = [("key", "b"), ("value", "readable"), ("version", "7"), ("from_page", at)];
    let (status, text) = visitor.send(at, "write-value", &[&as_it_is[..], &other].concat()).await;
    assert!(status == StatusCode::CONFLICT && text.contains("\nreadable</textarea>"), "{status}: {text}");
    // So is an input that is rejected because of a staged rollout.
    let staged = config::staged(vec![config::set("c", "after")], "50%;100%");
    api.write(routes::CONFIG_ROLLOUT_WRITE, config::SHOP, &staged).await.expect("a rollout");
    let other = [("key", "d"), ("value", "readable"), ("from_page", at)];
    let (status, text) = visitor.send(at, "write-value", &[&as_it_is[..], &other].concat()).await;
    assert!(status == StatusCode::CONFLICT && text.contains("\nreadable</textarea>"), "{status}: {text}");
}

#[tokio::test]
async fn writing_back_masked_secret_keeps_its_value() {
    let api = start().await;
    config::create_namespace(&api, "shop").await;
    let org = main_org();
    let owner = api.owner();
    let nothing = config::write(&api, "shop", vec![secret("a", Json::Null)]).await;
    assert_eq!(code(nothing), Code::InvalidValue, "there is none that could stay");
    config::write(&api, "shop", vec![secret("a", json!("first"))]).await.expect("written");
    let mut described = secret("a", Json::Null);
    if let PutBody::Set(body) = &mut described.put {
        body.description = Some("for the database".into());
    }
    config::write(&api, "shop", vec![described]).await.expect("written");
    assert_eq!(shown(&api, "shop", "a").await.as_deref(), Some("first"));

    let draft = DraftRequest { title: "another".into(), edits: vec![secret("a", json!("second"))] };
    let drafted = api.write(routes::DRAFT, config::SHOP, &draft).await.expect("drafted");
    let change: ChangeId = drafted.result.change.expect("a change");
    let view = owner.change(&org, change).await.expect("a difference");
    let PutBody::Set(proposed) = &view.edits[0].proposed else { panic!("{view:?}") };
    assert_eq!((proposed.kind, &proposed.value), (Some(ValueKind::Secret), &Json::Null));
    // Writing back the masked edit keeps the draft's secret, not the published one.
    let again = ChangeEdit { edits: vec![secret("a", Json::Null)], ..ChangeEdit::default() };
    api.write(routes::CHANGE_EDIT, &[&org, &change], &again).await.expect("edited");
    api.order(routes::CHANGE_SUBMIT, &[&org, &change]).await.expect("submitted");
    api.order(routes::CHANGE_PUBLISH, &[&org, &change]).await.expect("published");
    assert_eq!(shown(&api, "shop", "a").await.as_deref(), Some("second"));
}

#[tokio::test]
async fn config_secret_request_leaves_no_fingerprint() {
    let api = start().await;
    config::create_namespace(&api, "shop").await;
    let hash = async |edit: EditBody| {
        let id = config::write(&api, "shop", vec![edit]).await.expect("written").request_id;
        api.core.state().requests.get(id).expect("decided").body
    };
    let [one, two] = [hash(secret("a", json!("guess"))).await, hash(secret("a", json!("another"))).await];
    assert_eq!(one, two);
    assert_ne!(hash(config::set("b", "guess")).await, hash(config::set("b", "another")).await);
}

#[tokio::test]
async fn missing_master_key_rejects_only_secret_config_values() {
    let api = config::server_with(&["shop"]).await;
    let refused = config::write(&api, "shop", vec![secret("a", json!("x")), config::set("b", 1)]).await;
    assert_eq!(code(refused), Code::SecretsSealed);
    config::write(&api, "shop", vec![config::set("b", 1)]).await.expect("written");
    let rows = api.owner().values(config::SHOP, &ValuesQuery::default()).await;
    assert_eq!(rows.expect("rows").len(), 1, "all or nothing");
}

#[tokio::test]
async fn unchanged_file_does_not_bring_a_replaced_key_back() {
    let api = TestServer::with_master_key().await;
    let reader = service(&api, &["secrets:reveal"]).await;
    let apply = async |value: &str| {
        let mut request = generating();
        request.manifest.secrets.generate.clear();
        request.secrets = [(key("PASSWORD"), SecretText::new(value))].into();
        api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
        password(&api, &reader).await
    };
    apply("leaked").await;
    set(&api, &[("PASSWORD", "second")]).await.expect("set");
    assert_eq!(apply("leaked").await, "second");
    // The file catches up, and then the key is replaced again.
    assert_eq!(apply("second").await, "second");
    set(&api, &[("PASSWORD", "third")]).await.expect("set");
    assert_eq!(apply("second").await, "third");
    assert_eq!(apply("fourth").await, "fourth", "the file has changed it");
    // A rollback of the secrets counts like setting them.
    let back =
        SecretsRollbackRequest { version: Some(api.core.state().secrets.bundles[&api.env()].newest()) };
    assert_eq!(apply("wrong").await, "wrong");
    api.write(routes::SECRETS_ROLLBACK, SHOP_PROD, &back).await.expect("back");
    let again = api.write(routes::SECRETS_ROLLBACK, SHOP_PROD, &back).await.expect("as it is");
    assert!(again.result.unchanged.is_some(), "{again:?}");
    assert_eq!(apply("wrong").await, "fourth");
    assert_eq!(apply("fifth").await, "fifth");
}

#[tokio::test]
async fn only_plain_variables_are_listed_with_their_values() {
    let api = TestServer::with_master_key().await;
    api.apply(IMAGE).await;
    for (variable, plain) in [("MODE", true), ("TOKEN", false)] {
        let options = holdfast_api::VariableOptions { plain, ..Default::default() };
        let request = SecretsRequest { variables: Some(options), ..setting(&[(variable, "fast")]) };
        api.write(routes::SECRETS_SET, SHOP_PROD, &request).await.expect("set");
    }
    let rows = api.owner().read(routes::SECRETS, SHOP_PROD).await.expect("listed").variables;
    assert_eq!(rows.iter().map(|row| row.value.as_deref()).collect::<Vec<_>>(), [Some("fast"), None]);
    assert!(rows.iter().all(|row| row.processes == [name("web")]), "{rows:?}");

    let options = holdfast_api::VariableOptions { plain: true, ..Default::default() };
    let request = SecretsRequest { variables: Some(options), ..setting(&[("TOKEN", "rotated")]) };
    assert_eq!(code(api.write(routes::SECRETS_SET, SHOP_PROD, &request).await), Code::Conflict);

    let options =
        holdfast_api::VariableOptions { plain: true, processes: [name("other")].into(), build_only: false };
    let request = SecretsRequest { variables: Some(options), ..setting(&[("MODE", "slow")]) };
    assert_eq!(code(api.write(routes::SECRETS_SET, SHOP_PROD, &request).await), Code::NoSuchProcess);
}

/// A client that may deploy `shop/prod`, and read no namespace.
async fn developer_of_prod(api: &TestServer) -> Client {
    let on = vec!["env:main/shop/prod".parse().expect("a scope")];
    let token = TokenRequest { on, ..token_request(TokenRole::Developer) };
    let token = api.write(routes::TOKEN_CREATE, &[], &token).await.expect("created").result.secret;
    api.client(&token.expect("a secret"))
}

#[tokio::test]
async fn rolled_back_value_keeps_its_author_when_generate_reuses_it() {
    let api = TestServer::with_master_key().await;
    api.apply(IMAGE).await;
    let developer = developer_of_prod(&api).await;
    developer
        .write(routes::SECRETS_SET, SHOP_PROD, api.id(), &setting(&[("MODE", "fast")]))
        .await
        .expect("set");
    let back = SecretsRollbackRequest { version: Some(0) };
    api.write(routes::SECRETS_ROLLBACK, SHOP_PROD, &back).await.expect("back");

    config::create_namespace(&api, "payroll").await;
    let mut binding = shop(IMAGE);
    binding.manifest.config.namespaces.push("payroll".parse().expect("a path"));
    let mut generating = binding.clone();
    generating.manifest.secrets.generate.insert(key("MODE"));
    let refused = refusal(api.write(routes::APPLY, MAIN_ORG, &generating).await);
    assert_eq!(refused.path.as_deref(), Some("config.namespaces[0]"));

    api.write(routes::APPLY, MAIN_ORG, &binding).await.expect("applied");
    generating.manifest.config.namespaces.clear();
    assert_eq!(code(developer.write(routes::APPLY, MAIN_ORG, api.id(), &generating).await), Code::Forbidden);
    assert_eq!(code(api.write(routes::APPLY, MAIN_ORG, &generating).await), Code::Conflict);
}

#[tokio::test]
async fn variable_does_not_wait_for_a_namespace_that_is_closed_to_its_author() {
    let api = TestServer::with_master_key().await;
    api.apply(IMAGE).await;
    let developer = developer_of_prod(&api).await;
    let request = SecretsRequest { variables: Some(Default::default()), ..setting(&[("MODE", "fast")]) };
    developer.write(routes::SECRETS_SET, SHOP_PROD, api.id(), &request).await.expect("set");

    config::create_namespace(&api, "payroll").await;
    let mut binding = shop(IMAGE);
    binding.manifest.config.namespaces.push("payroll".parse().expect("a path"));
    let refused = refusal(api.write(routes::APPLY, MAIN_ORG, &binding).await);
    assert_eq!(refused.path.as_deref(), Some("config.namespaces[0]"));
    let unset = SecretsRequest { unset: [key("MODE")].into(), ..SecretsRequest::default() };
    api.write(routes::SECRETS_SET, SHOP_PROD, &unset).await.expect("removed");
    api.write(routes::SECRETS_SET, SHOP_PROD, &request).await.expect("set by the owner");

    // A manifest can refer to a secret that is no variable by itself.
    let secret = setting(&[("OPTIONS", "quiet")]);
    developer.write(routes::SECRETS_SET, SHOP_PROD, api.id(), &secret).await.expect("set");
    let refused = refusal(api.write(routes::APPLY, MAIN_ORG, &binding).await);
    assert_eq!(refused.path.as_deref(), Some("config.namespaces[0]"));
    api.write(routes::SECRETS_SET, SHOP_PROD, &setting(&[("OPTIONS", "own")])).await.expect("replaced");
    api.write(routes::APPLY, MAIN_ORG, &binding).await.expect("applied");
}

#[tokio::test]
async fn rollback_after_a_change_of_secrets_names_their_own_rollback() {
    let api = TestServer::with_master_key().await;
    let succeed = async |receipt: Receipt| {
        let deploy = receipt.result.deploy.expect("a deploy");
        api.submit(Command::Deploy(DeployCommand::StartRolling { deploy })).await;
        api.submit(Command::Deploy(DeployCommand::CutOver { deploy })).await;
        api.submit(Command::Deploy(DeployCommand::Succeed { deploy })).await;
    };
    let plan = async |target: Option<&str>| {
        let query = holdfast_api::RollbackQuery { target: target.map(str::to_owned), reopen: false };
        api.owner().read_with(routes::ROLLBACK_PLAN, SHOP_PROD, &query).await
    };
    succeed(api.apply(IMAGE).await).await;
    succeed(set(&api, &[("PASSWORD", "good")]).await.expect("set")).await;
    let hint = refusal(plan(None).await).hint;
    assert_eq!(hint.as_deref(), Some("holdfast secrets rollback 0 --app shop --env prod"));

    succeed(api.apply("registry.test/shop:2").await).await;
    assert_eq!(api.core.state().secrets_before_last_change(api.env()), None);
    succeed(set(&api, &[("PASSWORD", "wrong")]).await.expect("set")).await;
    for (target, is_advised) in [(None, true), (Some("1"), false)] {
        let warnings = plan(target).await.expect("planned").warnings;
        let command = "holdfast secrets rollback 1 --app shop --env prod";
        assert_eq!(warnings.iter().any(|it| it.ends_with(command)), is_advised, "{warnings:?}");
    }
}
