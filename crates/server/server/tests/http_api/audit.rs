//! The audit log: every attempt is recorded once, without secrets.

use crate::http_api::test_server::*;
use futures_util::StreamExt;
use holdfast_api::{
    ActDone, ActRequest, AuditNews, AuditQuery, AuditRow, AuditType, Code, ConfirmedBy, DeployRequest,
    Outcome, RequestVerdict, ScaleRequest, TokenRole, routes,
};
use holdfast_domain::{Actor, ClusterCommand, Command, Confirmation, Confirmed, NewMember, RequestCommand};
use holdfast_golden::assert_wording;
use holdfast_os::{Clock as _, Disk as _, SimDisk};
use holdfast_server::{Journal, Options};
use holdfast_types::{NodeId, RequestId, TokenId, limits};
use serde_json::json;
use std::{path::Path, sync::atomic::Ordering, time::Duration};
use tokio::io::AsyncWriteExt;

/// Polls the audit rows until they satisfy `fits`.
async fn until(api: &TestServer, what: &str, fits: impl Fn(&[AuditRow]) -> bool) -> Vec<AuditRow> {
    for _ in 0..1000 {
        let rows = api.audit_rows().await;
        if fits(&rows) {
            return rows;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{what}: {:#?}", api.audit_rows().await);
}

fn of(rows: &[AuditRow], kind: AuditType) -> Vec<&AuditRow> {
    rows.iter().filter(|row| row.kind == kind).collect()
}

/// Sends a write whose image is not resolved, and disconnects.
async fn hang_up(api: &TestServer, id: RequestId) {
    let body = serde_json::to_string(&shop("registry.test/silent:1")).expect("JSON");
    let head = format!(
        "POST /v1/orgs/main/apply HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {OWNER}\r\n\
         idempotency-key: {id}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let request_count = api.registry.requests.load(Ordering::SeqCst);
    let mut stream = tokio::net::TcpStream::connect(api.address).await.expect("connected");
    stream.write_all(head.as_bytes()).await.expect("sent");
    api.until_registry_request(request_count).await;
}

#[tokio::test]
async fn every_attempt_is_recorded_once_with_outcome() {
    let api = TestServer::audited().await;
    let executed = api.apply(IMAGE).await.request_id;
    let refused = api.id();
    let failed = api.id();
    let abandoned = api.id();
    let unknown = ScaleRequest { process: name("nothing"), replicas: 2, others: Default::default() };
    api.owner().write(routes::SCALE, SHOP_PROD, refused, &unknown).await.expect_err("no such process");
    scale(&api.client(VIEWER), api.id(), 2).await.expect_err("a viewer");
    scale(&api.client("hf_unknown"), api.id(), 2).await.expect_err("an unknown token");
    scale(&api.client(EXPIRED), api.id(), 2).await.expect_err("expired");
    api.registry.off.store(true, Ordering::SeqCst);
    let deploy = DeployRequest { image: "registry.test/shop:2".into(), process: None };
    api.owner().write(routes::DEPLOY, SHOP_PROD, failed, &deploy).await.expect_err("the registry is gone");
    api.registry.off.store(false, Ordering::SeqCst);
    let silent = api.registry.silent.clone().lock_owned().await;
    hang_up(&api, abandoned).await;
    let rows = until(&api, "abandoned", |rows| !of(rows, AuditType::Abandoned).is_empty()).await;
    drop(silent);

    let id = |kind| of(&rows, kind).iter().filter_map(|row| row.request.id).collect::<Vec<_>>();
    assert_eq!(id(AuditType::Executed), [executed]);
    assert_eq!(id(AuditType::Refused), [refused]);
    assert_eq!(id(AuditType::Failed), [failed]);
    assert_eq!(id(AuditType::Abandoned), [abandoned]);
    let denied = of(&rows, AuditType::Denied);
    let who: Vec<_> = denied.iter().map(|row| (row.actor.as_str(), row.code.as_deref())).collect();
    let viewer = TokenId::from_u128(22).to_string();
    let expired = TokenId::from_u128(24).to_string();
    assert_eq!(
        who,
        [
            (viewer.as_str(), Some("forbidden")),
            ("nobody", Some("unauthenticated")),
            (expired.as_str(), Some("unauthenticated"))
        ]
    );
    let refused = of(&rows, AuditType::Refused)[0];
    assert_eq!(refused.code.as_deref(), Some("no_such_process"));
    assert_eq!(refused.request.path, "/v1/orgs/main/apps/shop/envs/prod/scale");
    assert_eq!(refused.request.body, Some(json!({ "process": "nothing", "replicas": 2 })));
    assert_eq!((refused.source.as_deref(), refused.node), (Some("127.0.0.1"), Some(ONE)));
    assert_eq!((refused.outcome, refused.epoch.get()), (Outcome::NotExecuted, 1));
    assert!(refused.last_event.get() > 16);
    let executed = of(&rows, AuditType::Executed)[0];
    assert!(executed.act.as_deref().is_some_and(|act| act.contains("deploy.started")), "{executed:?}");
    assert_eq!(of(&rows, AuditType::Abandoned)[0].outcome, Outcome::Unknown);
    let events: Vec<_> = rows.iter().map(|row| row.last_event).collect();
    assert!(events.is_sorted(), "{events:?}");

    let only = AuditQuery { kind: Some(AuditType::Denied), actor: Some(viewer), ..AuditQuery::default() };
    assert_eq!(api.owner().read_with(routes::AUDIT, &[], &only).await.expect("a page").rows.len(), 1);
    let viewer = api.client(VIEWER).read_with(routes::AUDIT, &[], &AuditQuery::default()).await;
    assert_eq!(code(viewer), Code::Forbidden);
    let foreign =
        api.client(FOREIGN).read_with(routes::AUDIT, &[], &AuditQuery::default()).await.expect("a page").rows;
    assert!(foreign.iter().all(|row| row.actor == "nobody"), "{foreign:#?}");
}

#[tokio::test]
async fn secrets_are_visibly_redacted_and_never_stored() {
    let disk = SimDisk::new(1);
    let api = TestServer::audited_with(&disk, Options::default()).await;
    let body = json!({ "name": "ci", "role": "viewer", "password": "hunter2", "expires_in": "1h" });
    let call = api.bare("POST", routes::TOKENS.path()).bearer_auth(OWNER);
    assert_eq!(problem(call.request_id(api.id()).json(&body)).await.0, 400);
    let call = api.bare("POST", routes::TOKENS.path()).bearer_auth("hf_very-secret").json(&body);
    assert_eq!(problem(call).await.0, 401);
    let rows = api.audit_rows().await;
    let refused = of(&rows, AuditType::Refused)[0];
    let body = refused.request.body.as_ref().expect("kept");
    assert_eq!((&body["password"], &body["name"]), (&json!("[redacted]"), &json!("ci")));
    let denied = of(&rows, AuditType::Denied)[0];
    assert_wording!("unread body", denied.request.cut.as_deref().expect("a reason"));
    let text = disk.read(&Path::new(AUDITED).join("audit/journal")).expect("a journal");
    let text = String::from_utf8(text).expect("text");
    assert!(!text.contains("hunter2") && !text.contains("very-secret") && !text.contains(OWNER), "{text}");
}

#[tokio::test]
async fn a_flood_of_denials_is_bounded_and_counted() {
    let api = TestServer::audited().await;
    for _ in 0..holdfast_server::FLOOD_LINES + 7 {
        assert_eq!(problem(api.bare("POST", routes::TOKENS.path())).await.0, 401);
    }
    assert_eq!(api.audit_rows().await.len() as u64, holdfast_server::FLOOD_LINES);
    let figures = api.figures().await;
    assert!(figures.contains("\nholdfast_audit_counted_total 7\n"), "{figures}");
    let lines = format!("\nholdfast_audit_lines_total{{type=\"denied\"}} {}\n", holdfast_server::FLOOD_LINES);
    assert!(figures.contains(&lines), "{figures}");
    api.clock.advance(holdfast_server::FLOOD_WINDOW);
    let rows = until(&api, "the rest", |rows| !of(rows, AuditType::More).is_empty()).await;
    let more = of(&rows, AuditType::More)[0];
    assert_eq!(more.source.as_deref(), Some("127.0.0.1"), "{more:?}");
    assert_eq!(more.more.map(|more| more.count), Some(7));
}

#[tokio::test]
async fn unwritable_disk_is_reported_and_server_keeps_working() {
    let disk = SimDisk::new(1);
    let api = TestServer::audited_with(&disk, Options::default()).await;
    disk.set_capacity(Some(disk.used()));
    assert_eq!(problem(api.bare("POST", routes::TOKENS.path())).await.0, 401);
    api.apply(IMAGE).await;
    let ready = api.owner().read(routes::HEALTH_READY, &[]).await.expect("ready");
    let reason = ready.reason.expect("a reason");
    assert!(ready.ready, "{reason}");
    let (cause, _disk_error) = reason.split_once(": ").expect("a cause");
    assert_wording!("journal failed", cause);
    let figures = api.figures().await;
    assert!(figures.contains("\nholdfast_audit_writable 0\n"), "{figures}");
    disk.set_capacity(None);
    let rows = until(&api, "the gap", |rows| !of(rows, AuditType::Lost).is_empty()).await;
    assert_eq!(of(&rows, AuditType::Lost)[0].more.map(|more| more.count), Some(1));
    let is_healthy =
        async || api.owner().read(routes::HEALTH_READY, &[]).await.expect("ready").reason.is_none();
    eventually("readiness without a warning", async || is_healthy().await.then_some(())).await;
}

#[tokio::test]
async fn request_lookup_shows_journal_entries_and_final_outcome() {
    let api = TestServer::audited().await;
    api.apply(IMAGE).await;
    let id = api.id();
    scale(&api.client(VIEWER), id, 1).await.expect_err("a viewer");
    let state = api.owner().read(routes::REQUEST, &[&id]).await.expect("known");
    assert_eq!((state.state, state.is_final), (RequestVerdict::NotSeen, false));
    assert_eq!(state.attempts.iter().map(|row| row.kind).collect::<Vec<_>>(), [AuditType::Denied]);
    let receipt = scale(&api.owner(), id, 1).await.expect("scaled");
    let state = api.owner().read(routes::REQUEST, &[&id]).await.expect("known");
    assert_eq!(
        (state.state, state.is_final, state.event),
        (RequestVerdict::Executed, true, Some(receipt.event))
    );
    assert_eq!(state.attempts.len(), 1, "the denied attempt is still listed");
    let viewer = api.client(VIEWER).read(routes::REQUEST, &[&id]).await.expect("known");
    assert!(viewer.attempts.is_empty(), "bodies are for those who may read the audit");
}

#[tokio::test]
async fn removed_members_journal_is_reported_without_failing() {
    let api = TestServer::audited().await;
    let node = NodeId::from_u128(77);
    let member = NewMember { name: name("two"), peer: "host:1".into(), api: String::new(), votes: true };
    let confirmed = Confirmed {
        actor: Actor::System,
        kind: Confirmation::Offline,
        acknowledged: Vec::new(),
        reason: "it burnt".into(),
        at: api.core.now(),
    };
    api.submit(Command::Cluster(ClusterCommand::FoundMember { node, member, recovered: false })).await;
    api.submit(Command::Cluster(ClusterCommand::RemoveMember { node, confirmed })).await;
    let journals =
        api.owner().read_with(routes::AUDIT, &[], &AuditQuery::default()).await.expect("a page").journals;
    let names: Vec<_> =
        journals.iter().map(|journal| (journal.name.as_str(), journal.unread.is_some())).collect();
    assert_eq!(names, [("this server", false), ("two", true)]);
    let why = journals[1].unread.as_deref().expect("why");
    assert_wording!("journal of a removed server", why);
    let all = api.owner().rows(routes::AUDIT_VERIFY, &[]).await.expect("all of them");
    assert_eq!((all[0].removed, all[0].unread.is_some()), (None, false));
    assert!(all[1].removed.is_some() && all[1].unread.is_some(), "{all:?}");
}

#[tokio::test]
async fn follow_has_no_gaps_or_duplicates() {
    let api = TestServer::audited().await;
    let owner = api.owner();
    let query = AuditQuery { last: Some(10), ..AuditQuery::default() };
    assert_eq!(problem(api.bare("POST", routes::TOKENS.path())).await.0, 401);
    let mut stream = Box::pin(owner.audit_stream(&query).await.expect("a stream"));
    let (_, first) = soon("the journals", stream.next()).await.expect("open").expect("valid");
    assert!(
        matches!(&first, AuditNews::Journals(all) if all.len() == 1 && all[0].unread.is_none()),
        "{first:?}"
    );
    let (cursor, denied) = soon("a row", stream.next()).await.expect("open").expect("valid");
    assert!(matches!(&denied, AuditNews::Row(row) if row.kind == AuditType::Denied), "{denied:?}");
    api.apply(IMAGE).await;
    let (_, executed) = soon("a row", stream.next()).await.expect("open").expect("valid");
    assert!(matches!(&executed, AuditNews::Row(row) if row.kind == AuditType::Executed), "{executed:?}");
    drop(stream);
    let again = AuditQuery { cursor: Some(cursor), ..AuditQuery::default() };
    let rows = owner.read_with(routes::AUDIT, &[], &again).await.expect("a page").rows;
    assert_eq!(rows.iter().map(|row| row.kind).collect::<Vec<_>>(), [AuditType::Executed]);
    let wrong = AuditQuery { cursor: Some("x".into()), ..AuditQuery::default() };
    assert_eq!(code(owner.read_with(routes::AUDIT, &[], &wrong).await), Code::InvalidRequest);
}

#[tokio::test]
async fn a_flipped_byte_is_found() {
    let disk = SimDisk::new(1);
    let api = TestServer::audited_with(&disk, Options::default()).await;
    for _ in 0..3 {
        assert_eq!(problem(api.bare("POST", routes::TOKENS.path())).await.0, 401);
    }
    let verified = api.owner().rows(routes::AUDIT_VERIFY, &[]).await.expect("verified");
    assert_eq!((verified[0].first, verified[0].last, &verified[0].differs), (Some(1), Some(3), &None));
    let head = verified[0].head.clone().expect("a head");
    let found = Journal::verify(&disk, Path::new(AUDITED)).expect("valid");
    assert_eq!(found.head(), head);
    disk.damage(&Path::new(AUDITED).join("audit/journal"), |bytes| {
        let second = bytes.iter().position(|byte| *byte == b'\n').expect("a line") + 30;
        bytes[second] ^= 1;
    });
    let verified = api.owner().rows(routes::AUDIT_VERIFY, &[]).await.expect("an answer");
    let differs = verified[0].differs.as_deref().expect("it differs");
    assert!(differs.contains(" 2"), "{differs}");
    assert_wording!("changed journal", differs);
}

fn login(api: &TestServer) -> reqwest::RequestBuilder {
    api.bare("POST", routes::LOGIN.path()).json(&json!({ "name": "ann", "password": PASSWORD }))
}

#[tokio::test]
async fn dry_run_flags_count_only_on_routes_that_support_them() {
    let api = TestServer::audited().await;
    api.apply(IMAGE).await;
    let send = |path: &str, body: serde_json::Value| {
        let call = api.bare("POST", path).bearer_auth(OWNER).json(&body);
        problem(call.request_id(api.id()))
    };
    let scale = "/v1/orgs/main/apps/shop/envs/prod/scale";
    for flag in ["plan", "explain", "plan=true"] {
        let nothing = json!({ "process": "nothing", "replicas": 2 });
        assert_eq!(send(&format!("{scale}?{flag}"), nothing).await.1.code, Code::NoSuchProcess);
    }
    let rows = api.audit_rows().await;
    let refused: Vec<&str> =
        of(&rows, AuditType::Refused).iter().map(|row| row.request.path.as_str()).collect();
    assert_eq!(
        refused,
        ["plan", "explain", "plan=true"].map(|flag| format!("{scale}?{flag}")),
        "they were to be done"
    );
    let apply = "/v1/orgs/main/apply?plan=true";
    assert_eq!(send(apply, json!({ "env": "prod" })).await.0, 400);
    assert_eq!(send("/v1/nodes/one/remove?explain", json!({})).await.1.code, Code::Conflict);
    assert_eq!(api.audit_rows().await.len(), rows.len(), "dry runs are not audited");
}

#[tokio::test]
async fn executed_request_stays_one_row_when_its_id_is_reused() {
    let api = TestServer::audited().await;
    let executed = api.apply(IMAGE).await.request_id;
    api.add_user("ann", TokenRole::Viewer).await;
    let answer = login(&api).request_id(executed).fetch().await;
    assert_eq!(answer.status(), 200);
    let path = "/v1/orgs/main/apps/shop/envs/prod/delete";
    let id = api.id();
    let body = ActRequest::default();
    let token = api.owner().explain_act(path, id, &body).await.expect("explained").token;
    let confirm = (token.as_str(), ConfirmedBy::Script);
    api.owner().run_act::<ActDone>(path, id, Some(confirm), &body).await.expect("deleted");
    let executed = |rows: &[AuditRow]| -> Vec<(Option<RequestId>, String)> {
        let executed = of(rows, AuditType::Executed);
        executed.iter().map(|row| (row.request.id, row.request.path.clone())).collect()
    };
    let before = api.audit_rows().await;
    let rows = executed(&before);
    assert!(rows.iter().any(|(_, path)| path == routes::LOGIN.path()), "{rows:?}");
    assert_eq!(rows.iter().filter(|(of, _)| *of == Some(id)).count(), 1, "{before:#?}");
    // A day later its stored outcome is dropped.
    api.clock.advance(limits::REQUEST_ID_TTL);
    let forget = Command::Request(RequestCommand::MoveHorizon { to: api.clock.now() });
    api.submit(forget).await;
    assert!(api.core.state().requests.get(id).is_none());
    assert_eq!(executed(&api.audit_rows().await), rows);
}

#[tokio::test]
async fn login_is_recorded_with_actor_despite_earlier_flood() {
    let api = TestServer::audited().await;
    api.add_user("ann", TokenRole::Viewer).await;
    let ann = api.core.state().person_names[&name("ann")];
    for _ in 0..holdfast_server::FLOOD_LINES + 3 {
        assert_eq!(problem(api.bare("POST", routes::TOKENS.path())).await.0, 401);
    }
    assert_eq!(login(&api).fetch().await.status(), 200);
    let only = AuditQuery { actor: Some(ann.to_string()), ..AuditQuery::default() };
    let rows = api.owner().read_with(routes::AUDIT, &[], &only).await.expect("a page").rows;
    let actual: Vec<_> = rows.iter().map(|row| (row.kind, row.outcome, row.request.path.as_str())).collect();
    assert_eq!(actual, [(AuditType::Executed, Outcome::Executed, routes::LOGIN.path())]);
    let body = rows[0].request.body.as_ref().expect("kept");
    assert_eq!((&body["name"], &body["password"]), (&json!("ann"), &json!("[redacted]")));
}

#[tokio::test]
async fn rate_limited_requests_do_not_flood_journal() {
    let slow = Options { requests_per_second: 1, requests_burst: 3, ..Options::default() };
    let api = TestServer::audited_with(&SimDisk::new(1), slow).await;
    let mut slowed = 0;
    for _ in 0..holdfast_server::FLOOD_LINES * 2 + 10 {
        slowed +=
            u64::from(problem(api.bare("POST", routes::TOKENS.path()).bearer_auth(VIEWER)).await.0 == 429);
    }
    assert!(slowed > holdfast_server::FLOOD_LINES, "{slowed}");
    // The owner is rate limited too.
    let rows = api.audit_rows().await;
    let limited = rows.iter().filter(|row| row.code.as_deref() == Some("rate_limited")).count();
    assert_eq!(limited as u64, holdfast_server::FLOOD_LINES);
    api.clock.advance(holdfast_server::FLOOD_WINDOW);
    let more = soon("the rest", async {
        loop {
            // Stay below the rate limit.
            tokio::time::sleep(Duration::from_secs(1)).await;
            let rows = api.audit_rows().await;
            let more = of(&rows, AuditType::More).first().map(|row| (row.source.clone(), row.more));
            if let Some(more) = more {
                break more;
            }
        }
    })
    .await;
    let viewer = TokenId::from_u128(22);
    assert_eq!(more.0, Some(viewer.to_string()), "{more:?}");
    assert_eq!(more.1.map(|more| more.count), Some(slowed - holdfast_server::FLOOD_LINES));
}

#[tokio::test]
async fn obsolete_action_is_refused_in_journal_and_response() {
    let api = TestServer::audited().await;
    let path = "/v1/nodes/one/disable";
    let body = ActRequest::default();
    let first = api.id();
    let second = api.id();
    let mut tokens = Vec::new();
    for id in [first, second] {
        tokens.push(api.owner().explain_act(path, id, &body).await.expect("explained").token);
    }
    let confirm = |id, token: &str| {
        let owner = api.owner();
        let token = token.to_owned();
        let body = body.clone();
        async move { owner.run_act::<ActDone>(path, id, Some((&token, ConfirmedBy::Script)), &body).await }
    };
    confirm(first, &tokens[0]).await.expect("disabled");
    let late = confirm(second, &tokens[1]).await.expect_err("it is disabled already");
    assert_eq!(late.code(), Some(Code::Conflict));
    let rows = api.audit_rows().await;
    let of_it: Vec<_> = rows
        .iter()
        .filter(|row| row.request.id == Some(second))
        .map(|row| (row.kind, row.code.as_deref(), row.outcome))
        .collect();
    assert_eq!(of_it, [(AuditType::Refused, Some("conflict"), Outcome::NotExecuted)]);
}
