//! Writes: each request has exactly one outcome, despite retries, lost responses and rejections.

use crate::http_api::test_server::*;
use holdfast_api::{
    ApplyRequest, Client, Code, DeployRequest, Outcome, Problem, RequestVerdict, RestartRequest,
    RollbackRequest, ScaleRequest, TokenRequest, TokenRole, routes,
};
use holdfast_domain::{Actor, Command, DeployCommand, RequestCommand};
use holdfast_golden::assert_wording;
use holdfast_log::AppendError;
use holdfast_os::Clock as _;
use holdfast_types::{ByteSize, Digest, DurationMs, RequestId, Timestamp, limits};
use std::sync::atomic::Ordering;

const SCALE: &str = "/v1/orgs/main/apps/shop/envs/prod/scale";

#[tokio::test]
async fn retry_returns_receipt_when_registry_is_down() {
    let api = TestServer::start().await;
    let id = api.id();
    let request = shop(IMAGE);
    let first = api.owner().write(routes::APPLY, MAIN_ORG, id, &request).await.expect("applied");
    assert_eq!(first.outcome, Outcome::Executed);
    assert_eq!(first.result.release_number, Some(1));
    assert!(first.events.iter().any(|event| event.kind == "deploy.started"), "{first:?}");
    assert_eq!(first.events.last().map(|event| event.id), Some(first.event));
    let head = api.head();
    api.registry.off.store(true, Ordering::SeqCst);
    let again = api.owner().write(routes::APPLY, MAIN_ORG, id, &request).await.expect("the same receipt");
    assert_eq!(again, first);
    assert_eq!(api.head(), head, "nothing was written for the copy");
    assert_eq!(api.registry.requests.load(Ordering::SeqCst), 1);
    let fresh = refusal(api.write(routes::APPLY, MAIN_ORG, &shop("registry.test/shop:2")).await);
    assert_eq!((fresh.code, fresh.outcome), (Code::ImageUnavailable, Outcome::NotExecuted));
}

#[tokio::test]
async fn developer_uses_only_operator_deployed_internal_registries() {
    let api = TestServer::start().await;
    let developer = api.client_with(TokenRole::Developer).await;
    let apply = async |client: &Client, image: &str| {
        client.write(routes::APPLY, MAIN_ORG, api.id(), &shop(image)).await
    };
    let refused = refusal(apply(&developer, "10.0.0.1:5000/shop:1").await);
    assert_eq!((refused.code, refused.outcome), (Code::Forbidden, Outcome::NotExecuted));
    let planned = developer.plan(&name("main"), &shop("10.0.0.1:5000/shop:1")).await;
    assert_eq!(code(planned), Code::Forbidden, "a plan is refused too");
    apply(&api.owner(), "10.0.0.1:5000/shop:1").await.expect("an owner may");
    apply(&developer, "10.0.0.1:5000/shop:2").await.expect("named");
    let other = DeployRequest { image: "10.0.0.1:5001/shop:2".into(), process: None };
    let refused = developer.write(routes::DEPLOY, SHOP_PROD, api.id(), &other).await;
    assert_eq!(code(refused), Code::Forbidden, "another port");
    let foreign = api.client(FOREIGN).plan(&name("other"), &shop("10.0.0.1:5000/shop:1")).await;
    assert_wording!("private registry of another org", refusal(foreign).detail);
}

#[tokio::test]
async fn concurrent_duplicate_requests_execute_once() {
    let api = TestServer::with_shop().await;
    let id = api.id();
    let head = api.head();
    let client = api.owner();
    let copies = futures_util::future::join_all((0..20).map(|_| scale(&client, id, 5))).await;
    let receipts: Vec<_> = copies.into_iter().map(|copy| copy.expect("executed")).collect();
    assert!(receipts.iter().all(|receipt| *receipt == receipts[0]), "{receipts:?}");
    assert_eq!(api.head().get(), head.get() + 2, "one scale.set and one verdict");
}

#[tokio::test]
async fn request_identity_ignores_body_formatting_not_content() {
    let api = TestServer::with_shop().await;
    let id = api.id();
    let send = |body: &'static str| api.bare("POST", SCALE).bearer_auth(OWNER).request_id(id).body(body);
    let body = r#"{"process":"web","replicas":4}"#;
    let first = send(body).fetch().await;
    assert_eq!(first.status(), 200);
    let first = first.text().await.expect("a body");
    let again = send("{ \"replicas\": 4,\n \"process\": \"web\" }").fetch().await;
    assert_eq!(again.text().await.expect("a body"), first);
    let (status, reused) = problem(send(r#"{"process":"web","replicas":9}"#)).await;
    assert_eq!((status, reused.code), (422, Code::RequestIdReused));
    assert_eq!(reused.request_id, Some(id));
    let other_path = api.bare("POST", "/v1/orgs/main/apps/shop/envs/prod/restart").bearer_auth(OWNER);
    let (_, reused) = problem(other_path.request_id(id)).await;
    assert_eq!(reused.code, Code::RequestIdReused);
    let other_query = refused(&api, OWNER, &format!("{SCALE}?dry=true"), id, body.to_owned()).await;
    assert_eq!(other_query.code, Code::RequestIdReused);
    assert_eq!(api.core.state().envs[&api.env()].scale[&name("web")], 4);
}

#[tokio::test]
async fn write_requires_valid_request_id() {
    let api = TestServer::with_shop().await;
    let head = api.head();
    let body = r#"{"process":"web","replicas":4}"#;
    let (_, none) = problem(api.bare("POST", SCALE).bearer_auth(OWNER).body(body)).await;
    assert_eq!(none.code, Code::InvalidRequest);
    assert!(none.hint.is_some());
    let send = |id: &str| problem(api.bare("POST", SCALE).bearer_auth(OWNER).request_id(id).body(body));
    assert_eq!(send("123").await.1.code, Code::InvalidRequestId);
    let old = RequestId::from_parts(Timestamp::from_ms(5), 1);
    assert_eq!(send(&old.to_string()).await.1.code, Code::RequestExpired);
    let ahead = RequestId::from_parts(api.clock.now().plus(DurationMs::from_secs(3600)), 1);
    assert_eq!(send(&ahead.to_string()).await.1.code, Code::RequestAhead);
    assert_eq!(api.head(), head);
    let seen = api.owner().read(routes::REQUEST, &[&old]).await.expect("an answer");
    assert_eq!((seen.state, seen.is_final), (RequestVerdict::Expired, true));
}

#[tokio::test]
async fn expired_request_reports_unknown_outcome() {
    let api = TestServer::with_shop().await;
    let id = api.id();
    scale(&api.owner(), id, 5).await.expect("executed");
    scale(&api.owner(), api.id(), 3).await.expect("executed");
    // As when the table of request outcomes is full.
    api.clock.advance(DurationMs::from_secs(60));
    let forget = Command::Request(RequestCommand::MoveHorizon { to: api.clock.now() });
    api.submit(forget).await;
    let head = api.head();
    let late = refusal(scale(&api.owner(), id, 5).await);
    assert_eq!((late.code, late.outcome), (Code::RequestExpired, Outcome::Unknown));
    assert_wording!("hint for an expired request", late.hint.expect("a hint"));
    let void = refusal(api.owner().start(routes::REQUEST_VOID, &[&id]).await);
    assert_eq!((void.code, void.outcome), (Code::RequestExpired, Outcome::Unknown));
    let seen = api.owner().read(routes::REQUEST, &[&id]).await.expect("an answer");
    assert_eq!((seen.state, seen.outcome, seen.is_final), (RequestVerdict::Expired, Outcome::Unknown, true));
    // A retry that fails an earlier check also reports an unknown outcome.
    let request = api.bare("POST", SCALE).bearer_auth(OWNER).request_id(id);
    let request = request.header("if-match", "\"1\"").body(r#"{"process":"web","replicas":5}"#);
    let (_, moved) = problem(request).await;
    assert_eq!((moved.code, moved.outcome), (Code::PreconditionFailed, Outcome::Unknown));
    assert_eq!((api.head(), api.core.state().envs[&api.env()].scale[&name("web")]), (head, 3));
    scale(&api.owner(), api.id(), 5).await.expect("a new one is taken");
}

#[tokio::test]
async fn rejection_is_logged_and_replayed() {
    let api = TestServer::with_shop().await;
    let request = ScaleRequest { process: name("worker"), replicas: 1, others: Default::default() };
    let id = api.id();
    let first = refusal(api.owner().write(routes::SCALE, SHOP_PROD, id, &request).await);
    assert_eq!((first.code, first.outcome), (Code::NoSuchProcess, Outcome::NotExecuted));
    let again = refusal(api.owner().write(routes::SCALE, SHOP_PROD, id, &request).await);
    assert_eq!(again, first);
    let seen = api.owner().read(routes::REQUEST, &[&id]).await.expect("known");
    assert_eq!(
        (seen.state, seen.code, seen.is_final),
        (RequestVerdict::Refused, Some(Code::NoSuchProcess), true)
    );
}

#[tokio::test]
async fn voided_request_never_runs_and_executed_cannot_be_voided() {
    let api = TestServer::start().await;
    let receipt = api.apply(IMAGE).await;
    let id = api.id();
    assert_eq!(
        api.owner().read(routes::REQUEST, &[&id]).await.expect("known").state,
        RequestVerdict::NotSeen
    );
    let voided = api.owner().start(routes::REQUEST_VOID, &[&id]).await.expect("voided");
    assert_eq!((voided.state, voided.is_final), (RequestVerdict::Voided, true));
    let late = refusal(scale(&api.owner(), id, 7).await);
    assert_eq!((late.code, late.outcome), (Code::RequestVoided, Outcome::NotExecuted));
    let done = refusal(api.owner().start(routes::REQUEST_VOID, &[&receipt.request_id]).await);
    assert_eq!((done.code, done.outcome), (Code::Conflict, Outcome::Executed));
}

#[tokio::test]
async fn append_errors_map_to_not_executed_or_unknown() {
    let api = TestServer::with_shop().await;
    api.log.hold();
    let client = api.owner();
    let sent = tokio::spawn({
        let client = client.clone();
        let id = api.id();
        async move { scale(&client, id, 9).await }
    });
    api.until_held().await;
    api.log.fail_held(AppendError::NoSpace);
    let full = refusal(soon("an answer", sent).await.expect("no panic"));
    assert_eq!((full.code, full.outcome), (Code::StorageFull, Outcome::NotExecuted));
    assert!(scale(&client, api.id(), 3).await.is_ok(), "writes go on when there is space");
    api.log.hold();
    let id = api.id();
    let sent = tokio::spawn(async move { scale(&client, id, 9).await });
    api.until_held().await;
    api.log.fail_held(AppendError::Unknown);
    let unknown = refusal(soon("an answer", sent).await.expect("no panic"));
    assert_eq!((unknown.code, unknown.outcome), (Code::UnknownOutcome, Outcome::Unknown));
    assert!(unknown.hint.expect("a hint").contains(&id.to_string()));
    assert_eq!(unknown.request_id, Some(id));
}

/// Sends a raw write that must fail, and returns the problem.
async fn refused(api: &TestServer, secret: &str, path: &str, id: RequestId, body: String) -> Problem {
    let request = api.bare("POST", path).bearer_auth(secret);
    problem(request.request_id(id).body(body)).await.1
}

#[tokio::test]
async fn revoked_token_retry_gets_no_receipt_or_false_outcome() {
    let api = TestServer::with_shop().await;
    let token = api.create_token(TokenRole::Owner).await;
    let client = api.client(&token.secret);
    let id = api.id();
    client.read(routes::WHOAMI, &[]).await.expect("let in");
    scale(&client, id, 5).await.expect("executed");
    api.revoke(token.id).await;
    assert_eq!(code(client.read(routes::WHOAMI, &[]).await), Code::Unauthenticated);
    let late = refusal(scale(&client, id, 5).await);
    assert_eq!((late.code, late.request_id), (Code::Unauthenticated, None));
    assert_ne!(late.outcome, Outcome::NotExecuted, "it was executed: {late:?}");
    let fresh = refusal(scale(&client, api.id(), 5).await);
    assert_eq!((fresh.request_id, fresh.outcome), (None, Outcome::NotExecuted));
}

#[tokio::test]
async fn registry_error_on_inflight_duplicate_reports_unknown() {
    let api = TestServer::start().await;
    let silent = api.registry.silent.clone().lock_owned().await;
    let id = api.id();
    let client = api.owner();
    let first = tokio::spawn(async move { client.write(routes::APPLY, MAIN_ORG, id, &shop(IMAGE)).await });
    api.until_registry_request(0).await;
    api.registry.off.store(true, Ordering::SeqCst);
    let second = refusal(api.owner().write(routes::APPLY, MAIN_ORG, id, &shop(IMAGE)).await);
    assert_eq!((second.code, second.outcome), (Code::ImageUnavailable, Outcome::Unknown));
    assert_eq!(second.request_id, Some(id));
    assert!(second.hint.expect("a hint").contains(&id.to_string()));
    drop(silent);
    soon("the first copy", first).await.expect("no panic").expect("executed after all");
    api.registry.off.store(true, Ordering::SeqCst);
    let other = api.write(routes::APPLY, MAIN_ORG, &shop("registry.test/shop:2")).await;
    assert_eq!(refusal(other).outcome, Outcome::NotExecuted);
}

#[tokio::test]
async fn rejected_retry_of_executed_request_reports_executed() {
    let api = TestServer::with_shop().await;
    let id = api.id();
    scale(&api.owner(), id, 5).await.expect("executed");
    let cut = refused(&api, OWNER, SCALE, id, r#"{"process":"web","#.into()).await;
    assert_eq!((cut.code, cut.outcome), (Code::InvalidRequest, Outcome::Executed));
    assert_eq!(cut.request_id, Some(id));
    // A caller without access to the request learns nothing about it.
    let foreign = refused(&api, FOREIGN, SCALE, id, String::new()).await;
    assert_eq!((foreign.code, foreign.outcome), (Code::NotFound, Outcome::NotExecuted));
}

#[tokio::test]
async fn full_queue_on_queued_duplicate_reports_unknown() {
    let api = TestServer::with_shop().await;
    api.log.hold();
    let id = api.id();
    let client = api.owner();
    let first = tokio::spawn(async move { scale(&client, id, 9).await });
    api.until_held().await;
    // The client of the first attempt disconnects; the queued write still runs.
    first.abort();
    let voided = api.id();
    let env = api.env();
    let mut crowd = Vec::new();
    while api.core.queued() < holdfast_server::COMMAND_QUEUE {
        let core = api.core.clone();
        let command = Command::Deploy(DeployCommand::Restart { env, ports: Default::default() });
        crowd.push(tokio::spawn(async move { core.submit(command, Actor::System, None).await }));
        tokio::task::yield_now().await;
    }
    let copy = refusal(scale(&api.owner(), id, 9).await);
    assert_eq!((copy.code, copy.outcome, copy.request_id), (Code::Unavailable, Outcome::Unknown, Some(id)));
    let other = refusal(scale(&api.owner(), api.id(), 9).await);
    assert_eq!((other.code, other.outcome), (Code::Unavailable, Outcome::NotExecuted));
    let void = refusal(api.owner().start(routes::REQUEST_VOID, &[&voided]).await);
    assert_eq!((void.code, void.outcome), (Code::Unavailable, Outcome::Unknown), "it may still arrive");
    assert_eq!(void.request_id, Some(voided));
    api.log.release();
    for task in crowd {
        soon("an answer", task).await.expect("no panic");
    }
    let seen = api.owner().read(routes::REQUEST, &[&id]).await.expect("known");
    assert_eq!(seen.state, RequestVerdict::Executed);
}

#[tokio::test]
async fn rejects_write_if_token_dies_before_decision() {
    let api = TestServer::with_shop().await;
    let token = api.create_token(TokenRole::Owner).await;
    let client = api.client(&token.secret);
    // The write is authorized, then waits for a registry until it has lost that authorization.
    let silent = api.registry.silent.clone().lock_owned().await;
    let id = api.id();
    let request_count = api.registry.requests.load(Ordering::SeqCst);
    let late = tokio::spawn(async move {
        client.write(routes::APPLY, MAIN_ORG, id, &shop("registry.test/shop:2")).await
    });
    api.until_registry_request(request_count).await;
    api.revoke(token.id).await;
    let head = api.head();
    drop(silent);
    let late = refusal(soon("an answer", late).await.expect("no panic"));
    assert_eq!((late.code, late.status, late.outcome), (Code::Unauthenticated, 401, Outcome::NotExecuted));
    assert_eq!(api.head(), head, "nothing was written for it");
}

#[tokio::test]
async fn oversized_body_is_rejected_with_a_response() {
    let api = TestServer::start().await;
    let path = "/v1/orgs/main/apply";
    let large = || vec![b'x'; 100 << 20];
    let send = || api.bare("POST", path).bearer_auth(OWNER).request_id(api.id());
    let (status, announced) = problem(send().body(large())).await;
    assert_eq!((status, announced.code, announced.outcome), (413, Code::BodyTooLarge, Outcome::NotExecuted));
    let pieces = futures_util::stream::iter(
        large().chunks(1 << 20).map(<[u8]>::to_vec).map(Ok::<_, std::io::Error>).collect::<Vec<_>>(),
    );
    let (status, chunked) = problem(send().body(reqwest::Body::wrap_stream(pieces))).await;
    assert_eq!((status, chunked.code), (413, Code::BodyTooLarge));
}

#[tokio::test]
async fn invalid_manifest_fails_with_location_before_registry_call() {
    let api = TestServer::start().await;
    let mut request = shop(IMAGE);
    request.manifest.processes.get_mut(&name("web")).expect("web").replicas = limits::REPLICAS + 1;
    let refused = refusal(api.write(routes::APPLY, MAIN_ORG, &request).await);
    assert_eq!(
        (refused.code, refused.path.as_deref()),
        (Code::InvalidManifest, Some("processes.web.replicas"))
    );
    assert_eq!(api.registry.requests.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn plan_shows_changes_and_writes_nothing() {
    let api = TestServer::start().await;
    let request = shop(IMAGE);
    let first = api.owner().plan(&name("main"), &request).await.expect("a plan");
    assert!(!first.release_exists && first.changes.iter().all(|change| change.before.is_none()));
    api.apply(IMAGE).await;
    let head = api.head();
    let same = api.owner().plan(&name("main"), &request).await.expect("a plan");
    assert!(same.changes.is_empty() && same.release_exists, "{same:?}");
    assert!(same.rolling.is_some(), "the deploy that is to be followed: {same:?}");
    assert!(!same.warnings.iter().any(|warning| warning.contains("in progress")), "{:?}", same.warnings);
    scale(&api.owner(), api.id(), 5).await.expect("scaled");
    let mut next = shop("registry.test/shop:2");
    next.manifest.processes.get_mut(&name("web")).expect("web").memory = Some(ByteSize::from_mib(128));
    let plan = api.owner().plan(&name("main"), &next).await.expect("a plan");
    let shown: Vec<_> = plan.changes.iter().map(|change| change.path.as_str()).collect();
    assert_eq!(shown, ["image.ref", "image.digest", "processes.web.memory"]);
    assert!(plan.warnings.iter().any(|warning| warning.contains(" 5")), "{:?}", plan.warnings);
    assert_wording!("plan during a deploy of a scaled process", plan.warnings.join("\n"));
    assert_eq!(api.head().get(), head.get() + 2, "only the scale was written");
}

#[tokio::test]
async fn plan_detects_secret_or_namespace_change_and_missing_secret() {
    let api = TestServer::with_shop().await;
    crate::http_api::config::create_namespace(&api, "shop").await;
    let mut next = shop(IMAGE);
    next.manifest.secrets.required.insert("API_KEY".parse().expect("a name"));
    next.manifest.config.namespaces.push("shop".parse().expect("a namespace"));
    let plan = api.owner().plan(&name("main"), &next).await.expect("a plan");
    let shown: Vec<_> = plan.changes.iter().map(|change| change.path.as_str()).collect();
    assert_eq!(shown, ["secrets.required", "config.namespaces"]);
    next.manifest.config.namespaces.clear();
    let receipt = api.write(routes::APPLY, MAIN_ORG, &next).await.expect("applied");
    let deploy = receipt.result.deploy.expect("a deploy");
    let waits =
        api.owner().read(routes::DEPLOY_ONE, &[&"main", &"shop", &"prod", &deploy]).await.expect("its row");
    let names = vec!["API_KEY".parse().expect("a name")];
    assert_eq!(waits.steps.last(), Some(&holdfast_api::DeployStep::SetSecrets { names: names.clone() }));
    assert_eq!(waits.waits, [holdfast_types::wait::DeployWait::Secrets { names }]);
}

#[tokio::test]
async fn planned_image_is_applied_without_second_registry_lookup() {
    let api = TestServer::start().await;
    let owner = api.owner();
    let org = name("main");
    let lookups = || api.registry.requests.load(Ordering::SeqCst);
    let request = shop(IMAGE);
    let shown = owner.plan(&org, &request).await.expect("planned").image;
    let apply = async |digest: &Digest| {
        let request = ApplyRequest { digest: Some(digest.clone()), ..request.clone() };
        let receipt = api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
        receipt.result.image.expect("pinned").digest
    };
    assert_eq!((apply(&shown.digest).await, lookups()), (shown.digest, 1));
    // A digest that no recent plan has resolved is looked up in the registry.
    let other = pinned("registry.test/shop:2").digest;
    assert_eq!((apply(&other).await, lookups()), (other, 2));
}

#[tokio::test]
async fn if_match_rejects_stale_writes() {
    let api = TestServer::with_shop().await;
    let path = "/v1/orgs/main/apps/shop/envs/prod";
    let seen = api.bare("GET", path).bearer_auth(OWNER).fetch().await;
    let tag = seen.headers()["etag"].to_str().expect("text").to_owned();
    let send = |tag: &str, replicas: u32| {
        let request =
            api.bare("POST", &format!("{path}/scale")).bearer_auth(OWNER).header("if-match", tag.to_owned());
        let body = format!(r#"{{"process":"web","replicas":{replicas}}}"#);
        request.request_id(api.id()).body(body)
    };
    assert_eq!(send(&tag, 6).fetch().await.status(), 200);
    let (status, stale) = problem(send(&tag, 7)).await;
    assert_eq!((status, stale.code), (412, Code::PreconditionFailed));
    assert_eq!(send("*", 8).fetch().await.status(), 200);
    let body = ApplyRequest { env: name("new"), ..shop(IMAGE) };
    let request = api.bare("POST", "/v1/orgs/main/apply").bearer_auth(OWNER).header("if-match", "*");
    assert_eq!(problem(request.request_id(api.id()).json(&body)).await.1.code, Code::PreconditionFailed);
}

#[tokio::test]
async fn rollback_deploy_and_restart_share_the_write_path() {
    let api = TestServer::with_shop().await;
    let second = DeployRequest { image: "registry.test/shop:2".into(), process: None };
    let second = api.write(routes::DEPLOY, SHOP_PROD, &second).await.expect("deployed");
    assert_eq!(second.result.release_number, Some(2));
    assert_eq!(second.result.image.expect("pinned"), pinned("registry.test/shop:2"));
    let back = RollbackRequest { release: Some("1".into()), with_secrets: false, reopen: false };
    let back = api.write(routes::ROLLBACK, SHOP_PROD, &back).await.expect("rolled back");
    assert_eq!(back.result.release_number, Some(1));
    let missing = RollbackRequest { release: Some("77".into()), with_secrets: false, reopen: false };
    let missing = refusal(api.write(routes::ROLLBACK, SHOP_PROD, &missing).await);
    assert_eq!((missing.code, missing.outcome), (Code::NotFound, Outcome::NotExecuted));
    let restart = api.write(routes::RESTART, SHOP_PROD, &RestartRequest::default()).await.expect("restarted");
    assert_eq!(restart.result.release_number, Some(1), "the one under way");
    let nothing = scale(&api.owner(), api.id(), 2).await.expect("executed");
    assert!(nothing.result.unchanged.is_some(), "{nothing:?}");
}

#[tokio::test]
async fn a_tokens_secret_is_shown_once() {
    let api = TestServer::start().await;
    let request = TokenRequest { expires_in: DurationMs::from_secs(60), ..token_request(TokenRole::Viewer) };
    let id = api.id();
    let made = api.owner().write(routes::TOKEN_CREATE, &[], id, &request).await.expect("made");
    let secret = made.result.secret.clone().expect("a secret");
    assert!(secret.starts_with("hf_") && secret.len() == 67);
    let again = api.owner().write(routes::TOKEN_CREATE, &[], id, &request).await.expect("the same receipt");
    assert_eq!(again.result.secret, None);
    assert!(again.result.unchanged.is_some());
    assert_eq!((again.event, again.result.token), (made.event, made.result.token));
    let who = api.client(&secret).read(routes::WHOAMI, &[]).await.expect("let in");
    assert_eq!((who.role, who.org), (TokenRole::Viewer, Some(name("main"))));
    api.clock.advance(DurationMs::from_secs(61));
    assert_eq!(code(api.client(&secret).read(routes::WHOAMI, &[]).await), Code::Unauthenticated);
    let text = serde_json::to_string(&all_events(&api.owner()).await).expect("JSON");
    assert!(!text.contains(&secret) && !text.contains("\"hash\""));
}
