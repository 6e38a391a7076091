//! Configuration changes from draft to release, and the checks that block them.

use super::{
    key, main_org, path,
    review_fixture::{ReviewFixture, drafted, reviewed_by},
    set, set_typed, write,
};
use crate::http_api::test_server::*;
use holdfast_api::{
    ActDone, ActRequest, ApproveRequest, AuditPage, ChangeEdit, ChangeRow, ChangeStage, ChangeView,
    ChangesQuery, Code, CommentRequest, ConfirmedBy, EditBody, EventsQuery, PutBody, Receipt, RejectRequest,
    ScheduleRequest, StagedPublishRequest, ValueRow, WithdrawRequest, config_display, routes,
};
use holdfast_domain::config::Settings;
use holdfast_golden::assert_wording;
use holdfast_os::Clock as _;
use holdfast_types::{ChangeId, DurationMs, ValueKind};
use serde_json::json;

/// Kinds of the events that a request caused.
fn kinds(receipt: &Receipt) -> Vec<&str> {
    receipt.events.iter().map(|event| event.kind.as_str()).collect()
}

async fn row(fixture: &ReviewFixture, change: ChangeId) -> ChangeRow {
    fixture.view(change).await.change
}

#[tokio::test]
async fn a_change_is_drafted_reviewed_and_published_as_one_release() {
    let fixture = ReviewFixture::new().await;
    let change = fixture.draft("cid", vec![set("db/host", "db-1"), set("db/port", 5432)]).await;
    let drafted = row(&fixture, change).await;
    assert_eq!((drafted.stage, drafted.hash, drafted.keys), (ChangeStage::Draft, None, 2));
    assert_eq!((drafted.author.name.as_str(), drafted.namespace), ("cid", path("shop/prod")));
    let cid = fixture.client("cid");
    let bob = fixture.client("bob");
    let main = main_org();
    let id = fixture.api.id();
    let submitted = cid.order(routes::CHANGE_SUBMIT, &[&main, &change], id).await.expect("submitted");
    assert_eq!(kinds(&submitted), ["change.submitted", "request.decided"]);
    let again = cid.order(routes::CHANGE_SUBMIT, &[&main, &change], id).await.expect("the same answer");
    assert_eq!(again.event, submitted.event);
    let comment = CommentRequest { text: "why this port?".into() };
    fixture.write("bob", routes::CHANGE_COMMENT, change, &comment).await.expect("commented");

    let approved = fixture.approve("bob", change).await.expect("approved");
    assert_eq!(kinds(&approved), ["change.approved", "request.decided"]);
    let twice = fixture.approve("bob", change).await.expect("one yes each");
    assert_wording!("second approval", twice.result.unchanged.expect("nothing changes"));
    let ready = row(&fixture, change).await;
    assert_eq!((ready.stage, ready.approvals, ready.needed), (ChangeStage::Approved, 1, 1));
    assert_eq!(fixture.effective("db/host"), None, "nothing yet");

    let id = fixture.api.id();
    let published = bob.order(routes::CHANGE_PUBLISH, &[&main, &change], id).await.expect("published");
    assert_eq!(kinds(&published), ["change.published", "request.decided"]);
    assert_eq!(
        (fixture.effective("db/host"), fixture.effective("db/port")),
        (Some("db-1".into()), Some("5432".into()))
    );
    let again = bob.order(routes::CHANGE_PUBLISH, &[&main, &change], id).await.expect("the same answer");
    assert_eq!(again.event, published.event);
    let view = fixture.view(change).await;
    assert_eq!((view.change.stage, view.change.release), (ChangeStage::Published, Some(1)));
    let steps: Vec<&str> = view.steps.iter().map(|step| step.what.as_str()).collect();
    assert_eq!(steps, ["drafted", "submitted", "commented", "approved", "published"]);
    assert_eq!(view.steps[2].text, "why this port?");
}

#[tokio::test]
async fn approval_carries_its_user_revision_and_hash() {
    let fixture = ReviewFixture::new().await;
    let change = fixture.submitted("ann", vec![set("a", "1")]).await;
    let seen = fixture.seen(change).await;
    assert_eq!(code(fixture.approve("ann", change).await), Code::FourEyes);
    for (request, expected) in [
        (ApproveRequest { hash: "0".repeat(64), ..seen.clone() }, Code::BaseMoved),
        (ApproveRequest { hash: "00".into(), ..seen.clone() }, Code::InvalidRequest),
        (ApproveRequest { revision: 2, ..seen.clone() }, Code::BaseMoved),
    ] {
        assert_eq!(code(fixture.write("bob", routes::CHANGE_APPROVE, change, &request).await), expected);
    }
    fixture.write("bob", routes::CHANGE_APPROVE, change, &seen).await.expect("approved");
}

#[tokio::test]
async fn named_reviewer_can_review_regardless_of_role() {
    let fixture = ReviewFixture::new().await;
    fixture.settings("shop/prod", reviewed_by(&[fixture.person("vic")])).await;
    let change = fixture.submitted("ann", vec![set("a", "1")]).await;
    assert_eq!(code(fixture.approve("bob", change).await), Code::NotAReviewer);
    let mine = ChangesQuery { mine: true, ..ChangesQuery::default() };
    for (called, count) in [("vic", 1), ("bob", 0), ("ann", 0)] {
        let rows = fixture.client(called).rows_with(routes::CHANGES, MAIN_ORG, &mine).await.expect("rows");
        assert_eq!(rows.len(), count, "{called}");
    }
    fixture.approve("vic", change).await.expect("approved");
    assert!(
        fixture.client("vic").rows_with(routes::CHANGES, MAIN_ORG, &mine).await.expect("rows").is_empty()
    );
    fixture.publish("vic", change).await.expect("published");
    let draft = fixture.try_draft("vic", "shop/prod", vec![set("b", "2")]).await;
    assert_eq!(code(draft), Code::Forbidden, "a viewer reviews, but does not write");
}

#[tokio::test]
async fn change_with_moved_base_shows_its_values() {
    let fixture = ReviewFixture::new().await;
    let base = fixture.submitted("cid", vec![set("a", "one"), set("b", json!({ "x": 1 }))]).await;
    fixture.release(base).await;
    let late = fixture.submitted("cid", vec![set("a", "mine"), set("c", "new")]).await;
    fixture.approve("bob", late).await.expect("approved");
    let main = main_org();
    let at = Some(fixture.api.clock.now().plus(DurationMs::from_secs(60)));
    let schedule = ScheduleRequest { at };
    fixture.write("bob", routes::CHANGE_SCHEDULE, late, &schedule).await.expect("scheduled");
    assert_eq!(row(&fixture, late).await.scheduled, at);
    let first = fixture.submitted("ann", vec![set("a", "theirs")]).await;
    fixture.release(first).await;

    let view = fixture.client("bob").change(&main, late).await.expect("a change");
    assert!(view.change.suspended.is_some());
    let [a, c] = &view.edits[..] else { panic!("{:?}", view.edits) };
    assert_eq!((&a.key, a.base_version, a.now_version), (&key("a"), 1, 2));
    let text = |row: &Option<ValueRow>| row.as_ref().map(|row| row.value.clone());
    assert_eq!((text(&a.base), text(&a.now)), (Some(json!("one")), Some(json!("theirs"))));
    let PutBody::Set(proposed) = &a.proposed else { panic!("{a:?}") };
    assert_eq!((&proposed.value, proposed.kind), (&json!("mine"), Some(ValueKind::String)));
    assert_eq!((c.base_version, c.now_version, &c.base, &c.now), (0, 0, &None, &None));

    let rebase = ChangeEdit { rebase: true, ..ChangeEdit::default() };
    fixture.write("cid", routes::CHANGE_EDIT, late, &rebase).await.expect("rebased");
    fixture.submit("cid", late).await.expect("submitted");
    fixture.release(late).await;
    assert_eq!(fixture.effective("a").as_deref(), Some("mine"));
    // The diff stays readable after the change is closed.
    let view = fixture.view(late).await;
    assert_eq!(text(&view.edits[0].base), Some(json!("theirs")));
    let PutBody::Set(proposed) = &view.edits[0].proposed else { panic!("{view:?}") };
    assert_eq!(proposed.value, json!("mine"));
}

#[tokio::test]
async fn inherited_fallback_value_is_shown_before_approval() {
    let fixture = ReviewFixture::new().await;
    write(&fixture.api, "shop", vec![set("a", "everywhere")]).await.expect("written");
    let change = fixture.submitted("cid", vec![set("a", "here")]).await;
    fixture.release(change).await;
    let inherit = EditBody { put: PutBody::Inherit, ..set("a", "") };
    for (edit, shows) in [(inherit.clone(), Some("everywhere")), (set("a", "there"), None)] {
        let change = fixture.draft("cid", vec![edit]).await;
        let row = fixture.view(change).await.edits.remove(0);
        assert_eq!(
            row.inherited.map(|row| (row.value, row.from)),
            shows.map(|text| (json!(text), path("shop")))
        );
    }
    write(&fixture.api, "shop", vec![set("a", "everywhere else")]).await.expect("written");
    let change = fixture.draft("cid", vec![inherit]).await;
    let summary = config_display::difference(&fixture.view(change).await);
    assert_eq!((summary.len(), summary[0].as_str()), (2, "  ~ a = here → everywhere else"));
    assert_wording!("inherited value applies again", summary[1]);
}

#[tokio::test]
async fn change_is_diffed_against_release_being_rolled_out() {
    let fixture = ReviewFixture::new().await;
    let publish = async |value: &str, stages: &str| {
        let change = fixture.submitted("cid", vec![set("a", value)]).await;
        fixture.approve("bob", change).await.expect("approved");
        let request = StagedPublishRequest { stages: stages.parse().expect("stages") };
        fixture.write("bob", routes::CHANGE_ROLLOUT, change, &request).await.expect("published");
    };
    publish("old", "").await;
    publish("new", "canary").await;
    let change = fixture.draft("cid", vec![set("a", "newer")]).await;
    let row = fixture.view(change).await.edits.remove(0);
    let value = |row: Option<ValueRow>| row.expect("a value").value;
    assert_eq!((row.base_version, row.now_version), (2, 2));
    assert_eq!((value(row.base), value(row.now)), (json!("new"), json!("new")));
    assert_eq!(fixture.effective("a").as_deref(), Some("old"));
}

#[tokio::test]
async fn rejected_and_withdrawn_changes_include_reason() {
    let fixture = ReviewFixture::new().await;
    let change = fixture.submitted("cid", vec![set("a", "1")]).await;
    let rejection = RejectRequest { revision: 1, reason: "too early".into() };
    fixture.write("bob", routes::CHANGE_REJECT, change, &rejection).await.expect("rejected");
    assert_eq!(row(&fixture, change).await.stage, ChangeStage::Rejected);
    fixture.submit("cid", change).await.expect("again");
    let gone = WithdrawRequest { reason: "not needed".into() };
    fixture.write("cid", routes::CHANGE_WITHDRAW, change, &gone).await.expect("withdrawn");
    let steps = fixture.view(change).await.steps;
    let texts: Vec<&str> = steps.iter().map(|step| step.text.as_str()).collect();
    assert_eq!(texts, ["", "revision 1", "too early", "revision 2", "not needed"]);
}

#[tokio::test]
async fn lists_changes_newest_first_with_paging_and_filters() {
    let fixture = ReviewFixture::new().await;
    fixture.namespace("other", Settings::default()).await;
    let mut all = Vec::new();
    for nth in 0..5 {
        fixture.api.clock.advance(DurationMs::from_ms(1));
        all.push(fixture.draft("cid", vec![set(&format!("k{nth}"), nth)]).await);
    }
    let other = path("other");
    fixture.api.clock.advance(DurationMs::from_ms(1));
    let receipt = fixture.try_draft("cid", "other", vec![set("a", 1)]).await.expect("drafted");
    all.push(drafted(&receipt));
    let gone = WithdrawRequest::default();
    fixture.write("cid", routes::CHANGE_WITHDRAW, all[0], &gone).await.expect("withdrawn");
    all.reverse();
    let ids = |rows: Vec<ChangeRow>| rows.into_iter().map(|row| row.id).collect::<Vec<_>>();
    let every = ChangesQuery { limit: Some(2), ..ChangesQuery::default() };
    let list =
        async |query: ChangesQuery| fixture.client("vic").rows_with(routes::CHANGES, MAIN_ORG, &query).await;
    assert_eq!(ids(list(every.clone()).await.expect("rows")), all, "pages put together are the list");
    let open = ChangesQuery { open: true, ..every.clone() };
    assert_eq!(ids(list(open).await.expect("rows")), all[..5]);
    let of_other = ChangesQuery { namespace: Some(other), ..every.clone() };
    assert_eq!(ids(list(of_other).await.expect("rows")), all[..1]);
    let nowhere = ChangesQuery { namespace: Some(path("nowhere")), ..every.clone() };
    assert_eq!(code(list(nowhere).await), Code::NotFound);
    let wrong = fixture.api.bare("GET", "/v1/orgs/main/changes?cursor=x").bearer_auth("hf_vic");
    assert_eq!(problem(wrong).await.1.code, Code::InvalidRequest);
    let foreign = fixture.api.client(FOREIGN).change(&name("other"), all[0]).await;
    assert_eq!(code(foreign), Code::NotFound, "a change of another org");
}

#[tokio::test]
async fn large_diff_is_paginated() {
    let fixture = ReviewFixture::new().await;
    let large = |fill: &str| fill.repeat(900 << 10);
    let two = |fill: &str| vec![set("a", large(fill)), set("b", large(fill))];
    let first = fixture.submitted("cid", two("x")).await;
    fixture.release(first).await;
    let second = fixture.submitted("cid", two("y")).await;
    let url = format!("/v1/orgs/main/changes/{second}");
    let piece: ChangeView = fixture.api.bare("GET", &url).bearer_auth("hf_vic").fetch_json().await;
    assert_eq!((piece.edits.len(), piece.next), (1, Some(key("a"))));
    let whole = fixture.view(second).await;
    let keys: Vec<String> = whole.edits.iter().map(|edit| edit.key.to_string()).collect();
    assert_eq!((keys, whole.next), (vec!["a".to_owned(), "b".to_owned()], None));
    let proposal = vec![set("a", "x".repeat((1 << 20) + 1))];
    let refused = refusal(fixture.try_draft("cid", "shop/prod", proposal).await);
    assert_eq!((refused.code, refused.path.as_deref()), (Code::InvalidValue, Some("a")), "{refused:?}");
}

/// The value of a server metric.
async fn figure(api: &TestServer, name: &str) -> String {
    let page = api.figures().await;
    let line = page.lines().find_map(|line| line.strip_prefix(&format!("holdfast_{name} ")));
    line.unwrap_or_else(|| panic!("no {name} in {page}")).to_owned()
}

#[tokio::test]
async fn break_glass_needs_confirmation_and_scope_and_is_reported() {
    let fixture = ReviewFixture::new().await;
    let change = fixture.draft("cid", vec![set("limit", 10)]).await;
    let url = format!("/v1/orgs/main/changes/{change}/break-glass");
    let body = |acknowledge: &[&str]| ActRequest {
        purge: false,
        reason: "the shop is down".into(),
        acknowledge: acknowledge.iter().map(ToString::to_string).collect(),
    };
    let typed = "shop/prod without review";
    assert_eq!(figure(&fixture.api, "config_break_glass_age_seconds").await, "+Inf");
    let developer = fixture.client("cid").explain_act(&url, fixture.api.id(), &body(&[])).await;
    assert_eq!(code(developer), Code::Forbidden);
    let bare = refusal(
        fixture.client("ann").run_act::<ActDone>(&url, fixture.api.id(), None, &body(&[typed])).await,
    );
    assert_eq!(bare.code, Code::ConfirmationRequired);

    let confirm = async |called: &str, acknowledge: &[&str]| {
        let client = fixture.client(called);
        let id = fixture.api.id();
        let explanation = client.explain_act(&url, id, &body(&[])).await.expect("explained");
        let by = (explanation.token.as_str(), ConfirmedBy::Script);
        let done = client.run_act::<ActDone>(&url, id, Some(by), &body(acknowledge)).await;
        (explanation, done)
    };
    let (explanation, silent) = confirm("ann", &[]).await;
    assert_eq!(code(silent), Code::AcknowledgementRequired);
    assert_eq!(
        (explanation.overrides[0].type_this.as_str(), explanation.facts[0]["becomes"].as_str()),
        (typed, Some("10"))
    );
    assert!(explanation.will[1].contains("0 ") && explanation.will[1].contains(" 1 "), "{explanation:?}");
    assert_wording!("missing approvals", explanation.will[1]);
    fixture.service("robot", &["confirm:cluster.handover"]).await;
    let (_, without) = confirm("robot", &[typed]).await;
    let without = refusal(without);
    assert!(without.code == Code::Forbidden && without.detail.contains("confirm:config.break-glass"));
    assert_eq!(fixture.effective("limit"), None);
    fixture.service("medic", &["confirm:config.break-glass"]).await;
    let (_, done) = confirm("medic", &[typed]).await;
    let done = done.expect("published").done;
    assert!(done.contains("the shop is down"), "{done}");
    assert_wording!("published by break-glass", done);
    assert_eq!(fixture.effective("limit").as_deref(), Some("10"));

    assert_eq!(figure(&fixture.api, "config_break_glass_total").await, "1");
    assert_eq!(figure(&fixture.api, "config_break_glass_age_seconds").await, "0");
    let rows = fixture.api.audit_rows().await;
    let loud =
        rows.iter().find(|row| row.act.as_deref().is_some_and(|act| act.contains("change.break_glass")));
    let loud = loud.expect("in the audit");
    assert_eq!(loud.confirmation.as_ref().map(|given| given.kind.as_str()), Some("service"));
    for explanation in ["the shop is down", "shop/prod", &change.to_string()] {
        assert!(loud.reason.contains(explanation), "{explanation}: {loud:?}");
    }
    let view = fixture.view(change).await;
    let last = view.steps.last().expect("a step");
    assert_eq!((last.what.as_str(), last.text.as_str()), ("break_glass", "the shop is down"));
}

#[tokio::test]
async fn explain_fails_for_unpublishable_change() {
    let fixture = ReviewFixture::new().await;
    let [one, two] =
        [fixture.draft("cid", vec![set("a", 1)]).await, fixture.submitted("cid", vec![set("a", 2)]).await];
    fixture.release(two).await;
    let explain = async |change: ChangeId| {
        let url = format!("/v1/orgs/main/changes/{change}/break-glass");
        refusal(fixture.client("ann").explain_act(&url, fixture.api.id(), &ActRequest::default()).await)
    };
    assert_eq!(explain(one).await.code, Code::BaseMoved);
    assert_eq!(explain(two).await.code, Code::Conflict);
}

#[tokio::test]
async fn audit_records_change_and_namespace_without_values() {
    let fixture = ReviewFixture::new().await;
    let secret = "correct-horse-battery";
    let change = fixture.submitted("cid", vec![set("db/dsn", format!("postgres://shop:{secret}@db"))]).await;
    let wrong = set_typed("db/port", ValueKind::Number, secret);
    let refused = refusal(fixture.try_draft("cid", "shop/prod", vec![set("db/user", secret), wrong]).await);
    assert_eq!(refused.code, Code::InvalidValue, "{refused:?}");
    assert_eq!(code(fixture.publish("bob", change).await), Code::ApprovalsMissing);
    fixture.release(change).await;
    let page = fixture.api.bare("GET", routes::AUDIT.path()).bearer_auth(OWNER);
    let text = page.fetch_text().await;
    assert!(!text.contains(secret), "{text}");
    let page: AuditPage = serde_json::from_str(&text).expect("a page");
    let acts = page.rows.iter().filter(|row| {
        let is_act = |act: &String| act.contains("change.");
        row.act.as_ref().is_some_and(is_act) || row.request.path.contains("/changes")
    });
    let acts: Vec<_> = acts.collect();
    assert_eq!(acts.len(), 6, "drafted, submitted, two refused, approved, published: {acts:#?}");
    for act in acts {
        let summary = format!("{} {}", act.reason, act.request.path.replace("%2F", "/"));
        assert!(summary.contains("shop/prod"), "{act:?}");
        assert!(
            summary.contains(&change.to_string()) || act.code.as_deref() == Some("invalid_value"),
            "{act:?}"
        );
    }
}

#[tokio::test]
async fn events_include_short_values_and_size_of_long_ones() {
    let fixture = ReviewFixture::new().await;
    let change = fixture.submitted("cid", vec![set("long", "x".repeat(5000)), set("short", "y")]).await;
    let query = EventsQuery { limit: Some(500), ..EventsQuery::default() };
    let events = fixture.client("vic").read_with(routes::EVENTS, &[], &query).await.expect("a page").events;
    let of = |kind: &str| events.iter().find(|event| event.kind == kind).expect("an event").data.clone();
    let drafted = of("change.drafted");
    assert_eq!(drafted["edits"][0]["put"]["set"]["bytes"], json!({ "size": 5000 }), "{drafted}");
    assert_eq!(drafted["edits"][1]["put"]["set"]["bytes"], json!({ "text": "y" }), "{drafted}");
    assert_eq!(of("change.submitted")["hash"], json!(fixture.seen(change).await.hash));
}
