//! Writes: one verdict for one request, whatever is sent again, lost or refused.

use crate::http_api::test_server::*;
use holdfast_api::{
    Client, ClientError, Code, DeployRequest, Outcome, Problem, RequestVerdict, RestartRequest,
    RollbackRequest, ScaleRequest, TokenRequest, TokenRole, operation::PathParams, routes,
};
use holdfast_domain::{Actor, Command, RequestCommand};
use holdfast_log::AppendError;
use holdfast_server::Answer;
use holdfast_types::{DurationMs, RequestId, limits};
use std::sync::atomic::Ordering;

fn refusal(error: ClientError) -> Problem {
    match error {
        ClientError::Problem(problem) => *problem,
        other => panic!("no problem: {other}"),
    }
}

async fn scale(client: &Client, id: RequestId, replicas: u32) -> Result<holdfast_api::Receipt, ClientError> {
    let (org, app, env) = place();
    client
        .write(routes::SCALE, &[&org, &app, &env], id, &ScaleRequest { process: name("web"), replicas })
        .await
}

#[tokio::test]
async fn retry_returns_receipt_when_registry_is_down() {
    let api = TestServer::start().await;
    let (id, request) = (api.id(), shop("registry.test/shop:1"));
    let first = api.owner().write(routes::APPLY, &[&name("main")], id, &request).await.expect("applied");
    assert_eq!(first.outcome, Outcome::Executed);
    assert_eq!(first.result.release_number, Some(1));
    assert!(first.events.iter().any(|event| event.kind == "deploy.started"), "{first:?}");
    assert_eq!(first.events.last().map(|event| event.id), Some(first.event));
    let head = api.core.head().event;
    api.registry.off.store(true, Ordering::SeqCst);
    let again =
        api.owner().write(routes::APPLY, &[&name("main")], id, &request).await.expect("the same receipt");
    assert_eq!(again, first);
    assert_eq!(api.core.head().event, head, "nothing was written for the copy");
    assert_eq!(api.registry.asked.load(Ordering::SeqCst), 1);
    let fresh =
        api.owner().write(routes::APPLY, &[&name("main")], api.id(), &shop("registry.test/shop:2")).await;
    let fresh = refusal(fresh.expect_err("no registry"));
    assert_eq!((fresh.code, fresh.outcome), (Code::ImageUnavailable, Outcome::NotExecuted));
}

#[tokio::test]
async fn developer_uses_only_operator_deployed_internal_registries() {
    let api = TestServer::start().await;
    let request = TokenRequest {
        name: name("ci"),
        role: TokenRole::Developer,
        org: None,
        expires_in: DurationMs::from_secs(3600),
        scopes: None,
    };
    let made = api.owner().write(routes::TOKEN_CREATE, &[], api.id(), &request).await.expect("made");
    let developer = api.client(&made.result.secret.expect("a secret"));
    let (org, app, env) = place();
    let apply = async |client: &Client, image: &str| {
        client.write(routes::APPLY, &[&org], api.id(), &shop(image)).await
    };
    let refused = refusal(apply(&developer, "10.0.0.1:5000/shop:1").await.expect_err("inside"));
    assert_eq!((refused.code, refused.outcome), (Code::Forbidden, Outcome::NotExecuted));
    let planned = developer.plan(&org, &shop("10.0.0.1:5000/shop:1")).await;
    assert_eq!(refusal(planned.expect_err("inside")).code, Code::Forbidden, "nor is it asked for a plan");
    apply(&api.owner(), "10.0.0.1:5000/shop:1").await.expect("an owner may");
    apply(&developer, "10.0.0.1:5000/shop:2").await.expect("named");
    let other = DeployRequest { image: "10.0.0.1:5001/shop:2".into() };
    let refused = developer
        .write(routes::DEPLOY, &[&org, &app, &env], api.id(), &other)
        .await
        .expect_err("another port");
    assert_eq!(refusal(refused).code, Code::Forbidden);
}

#[tokio::test]
async fn concurrent_duplicate_requests_execute_once() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let (id, head) = (api.id(), api.core.head().event);
    let client = api.owner();
    let copies = futures_util::future::join_all((0..20).map(|_| scale(&client, id, 5))).await;
    let receipts: Vec<_> = copies.into_iter().map(|copy| copy.expect("executed")).collect();
    assert!(receipts.iter().all(|receipt| *receipt == receipts[0]), "{receipts:?}");
    assert_eq!(api.core.head().event.get(), head.get() + 2, "one scale.set and one verdict");
}

#[tokio::test]
async fn request_identity_ignores_body_formatting_not_content() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let id = api.id().to_string();
    let path = "/v1/orgs/main/apps/shop/envs/prod/scale";
    let send = |body: &'static str| {
        api.bare("POST", path).bearer_auth(OWNER).header(routes::IDEMPOTENCY_KEY, &id).body(body)
    };
    let first = send(r#"{"process":"web","replicas":4}"#).send().await.expect("an answer");
    assert_eq!(first.status(), 200);
    let first = first.text().await.expect("a body");
    let again = send("{ \"replicas\": 4,\n \"process\": \"web\" }").send().await.expect("an answer");
    assert_eq!(again.text().await.expect("a body"), first);
    let (status, reused) = problem(send(r#"{"process":"web","replicas":9}"#)).await;
    assert_eq!((status, reused.code), (422, Code::RequestIdReused));
    assert_eq!(reused.request_id.map(|id| id.to_string()), Some(id.clone()));
    let other_path = api.bare("POST", "/v1/orgs/main/apps/shop/envs/prod/restart").bearer_auth(OWNER);
    let (_, reused) = problem(other_path.header(routes::IDEMPOTENCY_KEY, &id)).await;
    assert_eq!(reused.code, Code::RequestIdReused);
    let env = api.env();
    assert_eq!(api.core.state().envs[&env].scale[&name("web")], 4);
}

#[tokio::test]
async fn write_requires_valid_request_id() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let head = api.core.head().event;
    let path = "/v1/orgs/main/apps/shop/envs/prod/scale";
    let body = r#"{"process":"web","replicas":4}"#;
    let (_, none) = problem(api.bare("POST", path).bearer_auth(OWNER).body(body)).await;
    assert_eq!(none.code, Code::InvalidRequest);
    assert!(none.hint.is_some());
    let send = |id: &str| {
        problem(
            api.bare("POST", path)
                .bearer_auth(OWNER)
                .header(routes::IDEMPOTENCY_KEY, id.to_owned())
                .body(body),
        )
    };
    assert_eq!(send("123").await.1.code, Code::InvalidRequestId);
    let old = RequestId::from_parts(holdfast_types::Timestamp::from_ms(5), 1);
    assert_eq!(send(&old.to_string()).await.1.code, Code::RequestExpired);
    let ahead =
        RequestId::from_parts(holdfast_rt::Clock::now(&*api.clock).plus(DurationMs::from_secs(3600)), 1);
    assert_eq!(send(&ahead.to_string()).await.1.code, Code::RequestAhead);
    assert_eq!(api.core.head().event, head);
    let seen = api.owner().read(routes::REQUEST, &[&old]).await.expect("an answer");
    assert_eq!((seen.state, seen.is_final), (RequestVerdict::Expired, true));
}

#[tokio::test]
async fn expired_request_reports_unknown_outcome() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let id = api.id();
    scale(&api.owner(), id, 5).await.expect("executed");
    scale(&api.owner(), api.id(), 3).await.expect("executed");
    // As when the memory of outcomes is full.
    api.clock.advance(DurationMs::from_secs(60));
    let forget = Command::Request(RequestCommand::MoveHorizon { to: holdfast_rt::Clock::now(&*api.clock) });
    let forgotten = api.core.submit(forget, Actor::System, None).await;
    assert!(matches!(forgotten, Answer::Executed { .. }), "{forgotten:?}");
    let head = api.core.head().event;
    let late = refusal(scale(&api.owner(), id, 5).await.expect_err("forgotten"));
    assert_eq!((late.code, late.outcome), (Code::RequestExpired, Outcome::Unknown));
    assert!(
        late.detail.contains("was made at") && late.hint.is_some_and(|hint| hint.contains("new request id"))
    );
    let void = refusal(api.owner().start(routes::REQUEST_VOID, &[&id]).await.expect_err("forgotten"));
    assert_eq!((void.code, void.outcome), (Code::RequestExpired, Outcome::Unknown));
    let seen = api.owner().read(routes::REQUEST, &[&id]).await.expect("an answer");
    assert_eq!((seen.state, seen.outcome, seen.is_final), (RequestVerdict::Expired, Outcome::Unknown, true));
    // A copy that meets another problem first says no more than that.
    let path = "/v1/orgs/main/apps/shop/envs/prod/scale";
    let request = api.bare("POST", path).bearer_auth(OWNER).header(routes::IDEMPOTENCY_KEY, id.to_string());
    let request = request.header("if-match", "\"1\"").body(r#"{"process":"web","replicas":5}"#);
    let (_, moved) = problem(request).await;
    assert_eq!((moved.code, moved.outcome), (Code::PreconditionFailed, Outcome::Unknown));
    assert_eq!((api.core.head().event, api.core.state().envs[&api.env()].scale[&name("web")]), (head, 3));
    scale(&api.owner(), api.id(), 5).await.expect("a new one is taken");
}

#[tokio::test]
async fn rejection_is_logged_and_replayed() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let (org, app, env) = place();
    let request = ScaleRequest { process: name("worker"), replicas: 1 };
    let id = api.id();
    let first = refusal(
        api.owner()
            .write(routes::SCALE, &[&org, &app, &env], id, &request)
            .await
            .expect_err("no such process"),
    );
    assert_eq!((first.code, first.outcome), (Code::NoSuchProcess, Outcome::NotExecuted));
    let again = refusal(
        api.owner().write(routes::SCALE, &[&org, &app, &env], id, &request).await.expect_err("the same"),
    );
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
    let receipt = api.apply("registry.test/shop:1").await;
    let id = api.id();
    assert_eq!(
        api.owner().read(routes::REQUEST, &[&id]).await.expect("known").state,
        RequestVerdict::NotSeen
    );
    let voided = api.owner().start(routes::REQUEST_VOID, &[&id]).await.expect("voided");
    assert_eq!((voided.state, voided.is_final), (RequestVerdict::Voided, true));
    let late = refusal(scale(&api.owner(), id, 7).await.expect_err("voided"));
    assert_eq!((late.code, late.outcome), (Code::RequestVoided, Outcome::NotExecuted));
    let done =
        refusal(api.owner().start(routes::REQUEST_VOID, &[&receipt.request_id]).await.expect_err("done"));
    assert_eq!((done.code, done.outcome), (Code::Conflict, Outcome::Executed));
}

#[tokio::test]
async fn append_errors_map_to_not_executed_or_unknown() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    api.log.hold();
    let client = api.owner();
    let sent = tokio::spawn({
        let (client, id) = (client.clone(), api.id());
        async move { scale(&client, id, 9).await }
    });
    api.until_held().await;
    api.log.fail_held(AppendError::NoSpace);
    let full = refusal(soon("an answer", sent).await.expect("no panic").expect_err("no space"));
    assert_eq!((full.code, full.outcome), (Code::StorageFull, Outcome::NotExecuted));
    assert!(scale(&client, api.id(), 3).await.is_ok(), "writes go on when there is space");
    api.log.hold();
    let id = api.id();
    let sent = tokio::spawn(async move { scale(&client, id, 9).await });
    api.until_held().await;
    api.log.fail_held(AppendError::Unknown);
    let unknown = refusal(soon("an answer", sent).await.expect("no panic").expect_err("unknown"));
    assert_eq!((unknown.code, unknown.outcome), (Code::UnknownOutcome, Outcome::Unknown));
    assert!(unknown.hint.expect("a way on").contains(&id.to_string()));
    assert_eq!(unknown.request_id, Some(id));
}

/// Sends a write of its own kind and gives its answer as a problem.
async fn refused(api: &TestServer, secret: &str, path: &str, id: RequestId, body: String) -> Problem {
    let request = api.bare("POST", path).bearer_auth(secret);
    problem(request.header(routes::IDEMPOTENCY_KEY, id.to_string()).body(body)).await.1
}

#[tokio::test]
async fn revoked_token_retry_gets_no_receipt_or_false_outcome() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let request = TokenRequest {
        name: name("ci"),
        role: TokenRole::Owner,
        org: None,
        expires_in: DurationMs::from_secs(60),
        scopes: None,
    };
    let made = api.owner().write(routes::TOKEN_CREATE, &[], api.id(), &request).await.expect("made");
    let secret = made.result.secret.clone().expect("a secret");
    let id = api.id();
    scale(&api.client(&secret), id, 5).await.expect("executed");
    api.owner()
        .order(routes::TOKEN_REVOKE, &[&made.result.token.expect("a token")], api.id())
        .await
        .expect("revoked");
    let late = refusal(scale(&api.client(&secret), id, 5).await.expect_err("revoked"));
    assert_eq!((late.code, late.request_id), (Code::Unauthenticated, None));
    assert_ne!(late.outcome, Outcome::NotExecuted, "it was executed: {late:?}");
    let fresh = refusal(scale(&api.client(&secret), api.id(), 5).await.expect_err("revoked"));
    assert_eq!((fresh.request_id, fresh.outcome), (None, Outcome::NotExecuted));
}

#[tokio::test]
async fn registry_error_on_inflight_duplicate_reports_unknown() {
    let api = TestServer::start().await;
    let silent = api.registry.silent.clone().lock_owned().await;
    let (id, client) = (api.id(), api.owner());
    let first = tokio::spawn(async move {
        client.write(routes::APPLY, &[&name("main")], id, &shop("registry.test/shop:1")).await
    });
    while api.registry.asked.load(Ordering::SeqCst) == 0 {
        tokio::task::yield_now().await;
    }
    api.registry.off.store(true, Ordering::SeqCst);
    let second = api.owner().write(routes::APPLY, &[&name("main")], id, &shop("registry.test/shop:1")).await;
    let second = refusal(second.expect_err("no registry"));
    assert_eq!((second.code, second.outcome), (Code::ImageUnavailable, Outcome::Unknown));
    assert_eq!(second.request_id, Some(id));
    assert!(second.hint.expect("a way on").contains(&id.to_string()));
    drop(silent);
    soon("the first copy", first).await.expect("no panic").expect("executed after all");
    api.registry.off.store(true, Ordering::SeqCst);
    let other =
        api.owner().write(routes::APPLY, &[&name("main")], api.id(), &shop("registry.test/shop:2")).await;
    assert_eq!(refusal(other.expect_err("no registry")).outcome, Outcome::NotExecuted);
}

#[tokio::test]
async fn rejected_retry_of_executed_request_reports_executed() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let id = api.id();
    scale(&api.owner(), id, 5).await.expect("executed");
    let path = "/v1/orgs/main/apps/shop/envs/prod/scale";
    let cut = refused(&api, OWNER, path, id, r#"{"process":"web","#.into()).await;
    assert_eq!((cut.code, cut.outcome), (Code::InvalidRequest, Outcome::Executed));
    assert_eq!(cut.request_id, Some(id));
    // Who may not see the request learns nothing of it.
    let foreign = refused(&api, FOREIGN, path, id, String::new()).await;
    assert_eq!((foreign.code, foreign.outcome), (Code::NotFound, Outcome::NotExecuted));
}

#[tokio::test]
async fn full_queue_on_queued_duplicate_reports_unknown() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    api.log.hold();
    let (id, client) = (api.id(), api.owner());
    let first = tokio::spawn(async move { scale(&client, id, 9).await });
    api.until_held().await;
    // The client of the first copy hangs up; what is queued runs all the same.
    first.abort();
    let (voided, env) = (api.id(), api.env());
    let mut crowd = Vec::new();
    while api.core.queued() < holdfast_server::COMMAND_QUEUE {
        let core = api.core.clone();
        let command = holdfast_domain::Command::Deploy(holdfast_domain::DeployCommand::Restart {
            env,
            ports: Default::default(),
        });
        crowd.push(tokio::spawn(
            async move { core.submit(command, holdfast_domain::Actor::System, None).await },
        ));
        tokio::task::yield_now().await;
    }
    let copy = refusal(scale(&api.owner(), id, 9).await.expect_err("full"));
    assert_eq!((copy.code, copy.outcome, copy.request_id), (Code::Unavailable, Outcome::Unknown, Some(id)));
    let other = refusal(scale(&api.owner(), api.id(), 9).await.expect_err("full"));
    assert_eq!((other.code, other.outcome), (Code::Unavailable, Outcome::NotExecuted));
    let void = refusal(api.owner().start(routes::REQUEST_VOID, &[&voided]).await.expect_err("full"));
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
async fn query_string_is_part_of_request_identity() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let path = "/v1/orgs/main/apps/shop/envs/prod/scale";
    let (id, body) = (api.id(), r#"{"process":"web","replicas":4}"#.to_owned());
    scale(&api.owner(), id, 4).await.expect("executed");
    let other = refused(&api, OWNER, &format!("{path}?dry=true"), id, body).await;
    assert_eq!(other.code, Code::RequestIdReused);
}

#[tokio::test]
async fn rejects_write_if_token_dies_before_decision() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let request = TokenRequest {
        name: name("ci"),
        role: TokenRole::Owner,
        org: None,
        expires_in: DurationMs::from_secs(60),
        scopes: None,
    };
    let made = api.owner().write(routes::TOKEN_CREATE, &[], api.id(), &request).await.expect("made");
    let (client, token) =
        (api.client(&made.result.secret.expect("a secret")), made.result.token.expect("a token"));
    // It is authorized, then waits for a registry until it has lost that authorization.
    let silent = api.registry.silent.clone().lock_owned().await;
    let (id, request_count) = (api.id(), api.registry.asked.load(Ordering::SeqCst));
    let late = tokio::spawn(async move {
        client.write(routes::APPLY, &[&name("main")], id, &shop("registry.test/shop:2")).await
    });
    while api.registry.asked.load(Ordering::SeqCst) == request_count {
        tokio::task::yield_now().await;
    }
    api.owner().order(routes::TOKEN_REVOKE, &[&token], api.id()).await.expect("revoked");
    let head = api.core.head().event;
    drop(silent);
    let late = refusal(soon("an answer", late).await.expect("no panic").expect_err("too late"));
    assert_eq!((late.code, late.status, late.outcome), (Code::Unauthenticated, 401, Outcome::NotExecuted));
    assert_eq!(api.core.head().event, head, "nothing was written for it");
}

#[tokio::test]
async fn oversized_body_is_rejected_with_a_response() {
    let api = TestServer::start().await;
    let path = "/v1/orgs/main/apply";
    let large = || vec![b'x'; 100 << 20];
    let send =
        || api.bare("POST", path).bearer_auth(OWNER).header(routes::IDEMPOTENCY_KEY, api.id().to_string());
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
    let mut request = shop("registry.test/shop:1");
    request.manifest.processes.get_mut(&name("web")).expect("web").replicas = limits::REPLICAS + 1;
    let refused = refusal(
        api.owner().write(routes::APPLY, &[&name("main")], api.id(), &request).await.expect_err("unsound"),
    );
    assert_eq!(
        (refused.code, refused.path.as_deref()),
        (Code::InvalidManifest, Some("processes.web.replicas"))
    );
    assert_eq!(api.registry.asked.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn plan_shows_changes_and_writes_nothing() {
    let api = TestServer::start().await;
    let request = shop("registry.test/shop:1");
    let first = api.owner().plan(&name("main"), &request).await.expect("a plan");
    assert!(!first.release_exists && first.changes.iter().all(|change| change.before.is_none()));
    api.apply("registry.test/shop:1").await;
    let head = api.core.head().event;
    let same = api.owner().plan(&name("main"), &request).await.expect("a plan");
    assert!(same.changes.is_empty() && same.release_exists, "{same:?}");
    assert!(same.rolling.is_some(), "the deploy that is to be followed: {same:?}");
    assert!(!same.warnings.iter().any(|warning| warning.contains("in progress")), "{:?}", same.warnings);
    scale(&api.owner(), api.id(), 5).await.expect("scaled");
    let mut next = shop("registry.test/shop:2");
    next.manifest.processes.get_mut(&name("web")).expect("web").memory =
        holdfast_types::ByteSize::from_mib(128);
    let plan = api.owner().plan(&name("main"), &next).await.expect("a plan");
    let shown: Vec<_> = plan.changes.iter().map(|change| change.path.as_str()).collect();
    assert_eq!(shown, ["image.ref", "image.digest", "processes.web.memory"]);
    assert!(plan.warnings.iter().any(|warning| warning.contains("supersedes it")), "{:?}", plan.warnings);
    assert!(
        plan.warnings.iter().any(|warning| warning.contains("web stays scaled to 5")),
        "{:?}",
        plan.warnings
    );
    assert_eq!(api.core.head().event.get(), head.get() + 2, "only the scale was written");
}

#[tokio::test]
async fn plan_detects_secret_or_namespace_change_and_missing_secret() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    crate::http_api::config::make(&api, "shop", Default::default()).await;
    let mut next = shop("registry.test/shop:1");
    next.manifest.secrets.required.insert("API_KEY".parse().expect("a name"));
    next.manifest.config.namespaces.push("shop".parse().expect("a namespace"));
    let plan = api.owner().plan(&name("main"), &next).await.expect("a plan");
    let shown: Vec<_> = plan.changes.iter().map(|change| change.path.as_str()).collect();
    assert_eq!(shown, ["secrets.API_KEY", "config.shop"]);
    next.manifest.config.namespaces.clear();
    let receipt = api.owner().write(routes::APPLY, &[&name("main")], api.id(), &next).await.expect("applied");
    let (org, app, env) = place();
    let deploy = receipt.result.deploy.expect("a deploy");
    let waits = api.owner().read(routes::DEPLOY_ONE, &[&org, &app, &env, &deploy]).await.expect("its row");
    let last = waits.steps.last().expect("a step");
    assert!(last.ends_with("holdfast secrets set API_KEY"), "{waits:?}");
}

#[tokio::test]
async fn planned_image_is_applied_without_second_registry_lookup() {
    let api = TestServer::start().await;
    let (owner, org) = (api.owner(), name("main"));
    let asked = || api.registry.asked.load(Ordering::SeqCst);
    let request = shop("registry.test/shop:1");
    let shown = owner.plan(&org, &request).await.expect("planned").image;
    let apply = async |digest: &holdfast_types::Digest| {
        let request = holdfast_api::ApplyRequest { digest: Some(digest.clone()), ..request.clone() };
        owner
            .write(routes::APPLY, &[&org], api.id(), &request)
            .await
            .expect("applied")
            .result
            .image
            .expect("pinned")
            .digest
    };
    assert_eq!((apply(&shown.digest).await, asked()), (shown.digest, 1));
    // One that no plan has shown here lately is looked for.
    let other = pinned("registry.test/shop:2").digest;
    assert_eq!((apply(&other).await, asked()), (other, 2));
}

#[tokio::test]
async fn if_match_rejects_stale_writes() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let path = "/v1/orgs/main/apps/shop/envs/prod";
    let seen = api.bare("GET", path).bearer_auth(OWNER).send().await.expect("an answer");
    let tag = seen.headers()["etag"].to_str().expect("text").to_owned();
    let send = |tag: &str, replicas: u32| {
        let request =
            api.bare("POST", &format!("{path}/scale")).bearer_auth(OWNER).header("if-match", tag.to_owned());
        let body = format!(r#"{{"process":"web","replicas":{replicas}}}"#);
        request.header(routes::IDEMPOTENCY_KEY, api.id().to_string()).body(body)
    };
    assert_eq!(send(&tag, 6).send().await.expect("an answer").status(), 200);
    let (status, stale) = problem(send(&tag, 7)).await;
    assert_eq!((status, stale.code), (412, Code::PreconditionFailed));
    assert_eq!(send("*", 8).send().await.expect("an answer").status(), 200);
    let (_, new) = problem(
        api.bare("POST", "/v1/orgs/main/apply")
            .bearer_auth(OWNER)
            .header("if-match", "*")
            .header(routes::IDEMPOTENCY_KEY, api.id().to_string())
            .json(&holdfast_api::ApplyRequest { env: name("new"), ..shop("registry.test/shop:1") }),
    )
    .await;
    assert_eq!(new.code, Code::PreconditionFailed);
}

#[tokio::test]
async fn rollback_deploy_and_restart_share_the_write_path() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let (org, app, env) = place();
    let at: PathParams<'_> = &[&org, &app, &env];
    let second = DeployRequest { image: "registry.test/shop:2".into() };
    let second = api.owner().write(routes::DEPLOY, at, api.id(), &second).await.expect("deployed");
    assert_eq!(second.result.release_number, Some(2));
    assert_eq!(second.result.image.expect("pinned"), pinned("registry.test/shop:2"));
    let back = RollbackRequest { release: Some("1".into()) };
    let back = api.owner().write(routes::ROLLBACK, at, api.id(), &back).await.expect("rolled back");
    assert_eq!(back.result.release_number, Some(1));
    let missing = RollbackRequest { release: Some("77".into()) };
    let missing =
        refusal(api.owner().write(routes::ROLLBACK, at, api.id(), &missing).await.expect_err("none"));
    assert_eq!((missing.code, missing.outcome), (Code::NotFound, Outcome::NotExecuted));
    let restart = api
        .owner()
        .write(routes::RESTART, at, api.id(), &RestartRequest::default())
        .await
        .expect("restarted");
    assert_eq!(restart.result.release_number, Some(1), "the one under way");
    let nothing = scale(&api.owner(), api.id(), 2).await.expect("executed");
    assert!(nothing.result.unchanged.is_some(), "{nothing:?}");
}

#[tokio::test]
async fn a_tokens_secret_is_shown_once() {
    let api = TestServer::start().await;
    let request = TokenRequest {
        name: name("ci"),
        role: TokenRole::Viewer,
        org: None,
        expires_in: DurationMs::from_secs(60),
        scopes: None,
    };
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
    assert_eq!(
        api.client(&secret).read(routes::WHOAMI, &[]).await.expect_err("expired").code(),
        Some(Code::Unauthenticated)
    );
    let page = api
        .owner()
        .read_with(routes::EVENTS, &[], &holdfast_api::EventsQuery::default())
        .await
        .expect("events");
    let text = serde_json::to_string(&page.events).expect("JSON");
    assert!(!text.contains(&secret) && !text.contains("\"hash\""));
}

#[tokio::test]
async fn revoked_token_is_rejected_immediately() {
    let api = TestServer::start().await;
    let request = TokenRequest {
        name: name("ci"),
        role: TokenRole::Owner,
        org: None,
        expires_in: DurationMs::from_secs(60),
        scopes: None,
    };
    let made = api.owner().write(routes::TOKEN_CREATE, &[], api.id(), &request).await.expect("made");
    let client = api.client(&made.result.secret.expect("a secret"));
    client.read(routes::WHOAMI, &[]).await.expect("let in");
    api.owner()
        .order(routes::TOKEN_REVOKE, &[&made.result.token.expect("a token")], api.id())
        .await
        .expect("revoked");
    assert_eq!(
        client.read(routes::WHOAMI, &[]).await.expect_err("revoked").code(),
        Some(Code::Unauthenticated)
    );
}
