//! Changes of configuration: from a draft to a release, and everything that keeps them from it.

use super::review_fixture::{Desk, drafted, key, org, path, problem, reviewed, reviewed_by, set};
use crate::http_api::test_server::{FOREIGN, TestServer, name};
use holdfast_api::{
    ActDone, ActRequest, ApproveRequest, AuditQuery, ChangeEdit, ChangeRow, ChangeStage, ChangesQuery, Code,
    CommentRequest, ConfirmedBy, DraftRequest, EditBody, PutBody, RejectRequest, ScheduleRequest,
    StagedPublishRequest, ValueRow, WithdrawRequest, WriteRequest, display, operation::PathParams, routes,
};
use holdfast_domain::{Command, Role, UserCommand, config::Settings};
use holdfast_rt::Clock as _;
use holdfast_types::{ChangeId, DurationMs, ValueKind};
use serde_json::json;

/// Kinds of the events that a request caused.
fn kinds(receipt: &holdfast_api::Receipt) -> Vec<&str> {
    receipt.events.iter().map(|event| event.kind.as_str()).collect()
}

async fn row(desk: &Desk, change: ChangeId) -> ChangeRow {
    desk.as_("vic").change(&org(), change).await.expect("a change").change
}

#[tokio::test]
async fn a_change_is_drafted_reviewed_and_published_as_one_release() {
    let desk = Desk::new().await;
    let change = desk.draft("cid", vec![set("db/host", "db-1"), set("db/port", 5432)]).await;
    let drafted = row(&desk, change).await;
    assert_eq!((drafted.stage, drafted.hash, drafted.keys), (ChangeStage::Draft, None, 2));
    assert_eq!((drafted.author.name.as_str(), drafted.namespace), ("cid", path("shop/prod")));
    let (main, id) = (org(), desk.api.id());
    let submitted =
        desk.as_("cid").order(routes::CHANGE_SUBMIT, &[&main, &change], id).await.expect("submitted");
    assert_eq!(kinds(&submitted), ["change.submitted", "request.decided"]);
    let again =
        desk.as_("cid").order(routes::CHANGE_SUBMIT, &[&main, &change], id).await.expect("the same answer");
    assert_eq!(again.event, submitted.event);
    let comment = CommentRequest { text: "why this port?".into() };
    desk.as_("bob")
        .write(routes::CHANGE_COMMENT, &[&main, &change], desk.api.id(), &comment)
        .await
        .expect("said");

    let early = problem(desk.publish("bob", change).await);
    assert_eq!(early.code, Code::ApprovalsMissing);
    assert!(early.detail.starts_with("shop/prod: it has 0 of 1 approvals"), "{early:?}");
    let approved = desk.approve("bob", change).await.expect("approved");
    assert_eq!(kinds(&approved), ["change.approved", "request.decided"]);
    let twice = desk.approve("bob", change).await.expect("one yes each");
    assert_eq!(twice.result.unchanged.as_deref(), Some("already approved"));
    let ready = row(&desk, change).await;
    assert_eq!((ready.stage, ready.approvals, ready.needed), (ChangeStage::Approved, 1, 1));
    assert_eq!(problem(desk.publish("cid", change).await).code, Code::NotAReviewer);
    assert_eq!(desk.holds("db/host"), None, "nothing yet");

    let id = desk.api.id();
    let published =
        desk.as_("bob").order(routes::CHANGE_PUBLISH, &[&main, &change], id).await.expect("published");
    assert_eq!(kinds(&published), ["change.published", "request.decided"]);
    assert_eq!((desk.holds("db/host"), desk.holds("db/port")), (Some("db-1".into()), Some("5432".into())));
    let again =
        desk.as_("bob").order(routes::CHANGE_PUBLISH, &[&main, &change], id).await.expect("the same answer");
    assert_eq!(again.event, published.event);
    let late = problem(desk.publish("ann", change).await);
    assert_eq!(late.code, Code::Conflict);
    assert!(late.detail.ends_with("is published: it is release 1"), "{late:?}");
    let view = desk.as_("vic").change(&main, change).await.expect("a change");
    assert_eq!((view.change.stage, view.change.release), (ChangeStage::Published, Some(1)));
    let steps: Vec<&str> = view.steps.iter().map(|step| step.what.as_str()).collect();
    assert_eq!(steps, ["drafted", "submitted", "commented", "approved", "published"]);
    assert_eq!(view.steps[2].text, "why this port?");
}

#[tokio::test]
async fn approval_requires_reviewed_revision_and_permission() {
    let desk = Desk::new().await;
    let change = desk.submitted("ann", vec![set("a", "1")]).await;
    let first = desk.seen(change).await;
    let own = problem(desk.approve("ann", change).await);
    assert_eq!(own.code, Code::FourEyes, "{own:?}");
    for outsider in ["cid", "vic"] {
        let refused = problem(desk.approve(outsider, change).await);
        assert_eq!(refused.code, Code::NotAReviewer, "{refused:?}");
    }
    // The first owner's token belongs to no user, so it does not count for four eyes.
    let (main, id) = (org(), || desk.api.id());
    let nobody =
        problem(desk.api.owner().write(routes::CHANGE_APPROVE, &[&main, &change], id(), &first).await);
    assert_eq!(nobody.code, Code::FourEyes, "{nobody:?}");
    let bob = desk.as_("bob");
    for (hash, code) in [("0".repeat(64), Code::BaseMoved), ("00".into(), Code::InvalidRequest)] {
        let wrong = ApproveRequest { hash, ..first.clone() };
        assert_eq!(
            problem(bob.write(routes::CHANGE_APPROVE, &[&main, &change], id(), &wrong).await).code,
            code
        );
    }
    let other = ChangeEdit { edits: vec![set("a", "2")], ..ChangeEdit::default() };
    desk.as_("ann").write(routes::CHANGE_EDIT, &[&main, &change], id(), &other).await.expect("edited");
    let draft = problem(bob.write(routes::CHANGE_APPROVE, &[&main, &change], id(), &first).await);
    assert_eq!(draft.code, Code::Conflict, "it is a draft again: {draft:?}");
    desk.as_("ann").order(routes::CHANGE_SUBMIT, &[&main, &change], id()).await.expect("submitted");
    let late = problem(bob.write(routes::CHANGE_APPROVE, &[&main, &change], id(), &first).await);
    assert_eq!(late.code, Code::BaseMoved);
    assert!(late.detail.contains("the change is at revision 2, not 1"), "{late:?}");

    // Two are asked for, and one of them goes before it is published.
    desk.settings("shop/prod", Settings { approvals: Some(2), ..reviewed() }).await;
    desk.approve("bob", change).await.expect("approved");
    let short = problem(desk.publish("bob", change).await);
    assert_eq!(short.code, Code::ApprovalsMissing, "{short:?}");
    desk.settings("shop/prod", reviewed()).await;
    desk.submit(Command::User(UserCommand::Set {
        person: desk.person("bob"),
        role: Some(Role::Viewer),
        hash: None,
    }))
    .await;
    let gone = problem(desk.publish("ann", change).await);
    assert_eq!(gone.code, Code::ApprovalsMissing, "{gone:?}");
    assert_eq!(desk.holds("a"), None, "nothing of it was published");
}

#[tokio::test]
async fn named_reviewer_can_review_regardless_of_role() {
    let desk = Desk::new().await;
    desk.settings("shop/prod", reviewed_by(&[desk.person("vic")])).await;
    let change = desk.submitted("ann", vec![set("a", "1")]).await;
    assert_eq!(problem(desk.approve("bob", change).await).code, Code::NotAReviewer);
    let mine = ChangesQuery { mine: true, ..ChangesQuery::default() };
    for (called, count) in [("vic", 1), ("bob", 0), ("ann", 0)] {
        let rows = desk.as_(called).rows_with(routes::CHANGES, &[&org()], &mine).await.expect("rows");
        assert_eq!(rows.len(), count, "{called}");
    }
    desk.approve("vic", change).await.expect("approved");
    assert!(desk.as_("vic").rows_with(routes::CHANGES, &[&org()], &mine).await.expect("rows").is_empty());
    desk.publish("vic", change).await.expect("published");
    // Other read-only users cannot take part.
    desk.settings("shop/prod", reviewed()).await;
    let change = desk.submitted("cid", vec![set("b", "1")]).await;
    let (main, comment) = (org(), CommentRequest { text: "hello".into() });
    let vic = desk.as_("vic");
    let refused =
        problem(vic.write(routes::CHANGE_COMMENT, &[&main, &change], desk.api.id(), &comment).await);
    assert_eq!(refused.code, Code::NotAReviewer, "{refused:?}");
    let request = DraftRequest { title: "mine".into(), edits: vec![set("b", "2")] };
    let at = path("shop/prod");
    let refused = problem(vic.write(routes::DRAFT, &[&main, &at], desk.api.id(), &request).await);
    assert_eq!(refused.code, Code::Forbidden, "{refused:?}");
    // Read-only users cannot publish where direct writes are allowed, either.
    let open =
        Settings { direct: Some(true), approvals: Some(0), four_eyes: Some(false), ..Settings::default() };
    desk.settings("shop/prod", open).await;
    assert_eq!(problem(desk.publish("vic", change).await).code, Code::NotAReviewer);
    desk.publish("cid", change).await.expect("whoever writes publishes");
}

#[tokio::test]
async fn base_change_voids_approvals_and_shows_its_values() {
    let desk = Desk::new().await;
    let base = desk.submitted("cid", vec![set("a", "one"), set("b", json!({ "x": 1 }))]).await;
    desk.approve("bob", base).await.expect("approved");
    desk.publish("bob", base).await.expect("published");
    let late = desk.submitted("cid", vec![set("a", "mine"), set("c", "new")]).await;
    desk.approve("bob", late).await.expect("approved");
    let (main, at) = (org(), Some(desk.api.clock.now().plus(DurationMs::from_secs(60))));
    let schedule = ScheduleRequest { at };
    desk.as_("bob")
        .write(routes::CHANGE_SCHEDULE, &[&main, &late], desk.api.id(), &schedule)
        .await
        .expect("scheduled");
    assert_eq!(row(&desk, late).await.scheduled, at);
    let first = desk.submitted("ann", vec![set("a", "theirs")]).await;
    desk.approve("bob", first).await.expect("approved");
    let receipt = desk.publish("bob", first).await.expect("published");
    assert_eq!(kinds(&receipt), ["change.published", "change.reopened", "request.decided"]);

    let view = desk.as_("bob").change(&main, late).await.expect("a change");
    assert_eq!((view.change.stage, view.change.approvals), (ChangeStage::Draft, 0));
    assert_eq!(view.change.suspended.as_deref(), Some("release 2 changed values it was based on"));
    assert!(view.steps.last().expect("a step").text.ends_with("changed a: approvals were reset"));
    let [a, c] = &view.edits[..] else { panic!("{:?}", view.edits) };
    assert_eq!((&a.key, a.base_version, a.now_version), (&key("a"), 1, 2));
    let text = |row: &Option<holdfast_api::ValueRow>| row.as_ref().map(|row| row.value.clone());
    assert_eq!((text(&a.base), text(&a.now)), (Some(json!("one")), Some(json!("theirs"))));
    let PutBody::Set(proposed) = &a.proposed else { panic!("{a:?}") };
    assert_eq!((&proposed.value, proposed.kind), (&json!("mine"), Some(ValueKind::String)));
    assert_eq!((c.base_version, c.now_version, &c.base, &c.now), (0, 0, &None, &None));

    let moved = problem(desk.approve("bob", late).await);
    assert_eq!(moved.code, Code::BaseMoved);
    assert!(moved.detail.contains("a is version 2, not version 1; rebase it"), "{moved:?}");
    assert_eq!(problem(desk.publish("bob", late).await).code, Code::BaseMoved);
    let rebase = ChangeEdit { rebase: true, ..ChangeEdit::default() };
    desk.as_("cid")
        .write(routes::CHANGE_EDIT, &[&main, &late], desk.api.id(), &rebase)
        .await
        .expect("rebased");
    desk.as_("cid").order(routes::CHANGE_SUBMIT, &[&main, &late], desk.api.id()).await.expect("submitted");
    desk.approve("bob", late).await.expect("approved anew");
    desk.publish("bob", late).await.expect("published");
    assert_eq!(desk.holds("a").as_deref(), Some("mine"));
    // What it was stays readable when it is closed and long past.
    let view = desk.as_("vic").change(&main, late).await.expect("a change");
    assert_eq!(text(&view.edits[0].base), Some(json!("theirs")));
    let PutBody::Set(proposed) = &view.edits[0].proposed else { panic!("{view:?}") };
    assert_eq!(proposed.value, json!("mine"));
}

#[tokio::test]
async fn inherited_fallback_value_is_shown_before_approval() {
    let desk = Desk::new().await;
    let published = async |at: &str, value: &str| {
        let request = WriteRequest { edits: vec![set("a", value)], note: String::new(), only_if: Vec::new() };
        let of: PathParams<'_> = &[&org(), &path(at)];
        desk.api.owner().write(routes::VALUES_WRITE, of, desk.api.id(), &request).await.expect("written");
    };
    published("shop", "everywhere").await;
    let change = desk.submitted("cid", vec![set("a", "here")]).await;
    desk.approve("bob", change).await.expect("approved");
    desk.publish("bob", change).await.expect("published");
    let inherit = EditBody { put: PutBody::Inherit, ..set("a", "") };
    for (edit, shows) in [(inherit.clone(), Some("everywhere")), (set("a", "there"), None)] {
        let change = desk.draft("cid", vec![edit]).await;
        let row = desk.as_("vic").change(&org(), change).await.expect("a change").edits.remove(0);
        assert_eq!(
            row.inherited.map(|row| (row.value, row.from)),
            shows.map(|text| (json!(text), path("shop")))
        );
    }
    published("shop", "everywhere else").await;
    let change = desk.draft("cid", vec![inherit]).await;
    let summary = display::difference(&desk.as_("vic").change(&org(), change).await.expect("a change"));
    assert_eq!(summary, ["  ~ a = here → everywhere else", "      the value from shop applies again"]);
}

#[tokio::test]
async fn change_is_diffed_against_release_being_rolled_out() {
    let desk = Desk::new().await;
    let publish = async |value: &str, stages: &str| {
        let change = desk.submitted("cid", vec![set("a", value)]).await;
        desk.approve("bob", change).await.expect("approved");
        let request = StagedPublishRequest { stages: stages.parse().expect("stages") };
        let id = desk.api.id();
        desk.as_("bob")
            .write(routes::CHANGE_ROLLOUT, &[&org(), &change], id, &request)
            .await
            .expect("published");
    };
    publish("old", "").await;
    publish("new", "canary").await;
    let change = desk.draft("cid", vec![set("a", "newer")]).await;
    let row = desk.as_("vic").change(&org(), change).await.expect("a change").edits.remove(0);
    let value = |row: Option<ValueRow>| row.expect("a value").value;
    assert_eq!((row.base_version, row.now_version), (2, 2));
    assert_eq!((value(row.base), value(row.now)), (json!("new"), json!("new")));
    assert_eq!(desk.holds("a").as_deref(), Some("old"));
}

#[tokio::test]
async fn rejected_and_withdrawn_changes_include_reason() {
    let desk = Desk::new().await;
    let change = desk.submitted("cid", vec![set("a", "1")]).await;
    let (main, id) = (org(), || desk.api.id());
    let no = |reason: &str| RejectRequest { revision: 1, reason: reason.into() };
    let bob = desk.as_("bob");
    let silent = problem(bob.write(routes::CHANGE_REJECT, &[&main, &change], id(), &no(" ")).await);
    assert_eq!(silent.code, Code::InvalidRequest, "{silent:?}");
    let outsider =
        problem(desk.as_("cid").write(routes::CHANGE_REJECT, &[&main, &change], id(), &no("mine")).await);
    assert_eq!(outsider.code, Code::NotAReviewer);
    bob.write(routes::CHANGE_REJECT, &[&main, &change], id(), &no("too early")).await.expect("rejected");
    let refused = problem(desk.publish("bob", change).await);
    assert_eq!((refused.code, row(&desk, change).await.stage), (Code::Conflict, ChangeStage::Rejected));
    desk.as_("cid").order(routes::CHANGE_SUBMIT, &[&main, &change], id()).await.expect("again");
    assert_eq!(row(&desk, change).await.revision, 2);
    let gone = WithdrawRequest { reason: "not needed".into() };
    desk.as_("cid").write(routes::CHANGE_WITHDRAW, &[&main, &change], id(), &gone).await.expect("withdrawn");
    let late = problem(desk.as_("cid").order(routes::CHANGE_SUBMIT, &[&main, &change], id()).await);
    assert!(late.code == Code::Conflict && late.detail.ends_with("is withdrawn"), "{late:?}");
    let steps = desk.as_("vic").change(&main, change).await.expect("a change").steps;
    let texts: Vec<&str> = steps.iter().map(|step| step.text.as_str()).collect();
    assert_eq!(texts, ["", "revision 1", "too early", "revision 2", "not needed"]);
}

#[tokio::test]
async fn lists_changes_newest_first_with_paging_and_filters() {
    let desk = Desk::new().await;
    desk.namespace("other", Settings::default()).await;
    let mut all = Vec::new();
    for nth in 0..5 {
        desk.api.clock.advance(DurationMs::from_ms(1));
        all.push(desk.draft("cid", vec![set(&format!("k{nth}"), nth)]).await);
    }
    let (main, other) = (org(), path("other"));
    desk.api.clock.advance(DurationMs::from_ms(1));
    let request = DraftRequest { title: "elsewhere".into(), edits: vec![set("a", 1)] };
    let receipt = desk
        .as_("cid")
        .write(routes::DRAFT, &[&main, &other], desk.api.id(), &request)
        .await
        .expect("drafted");
    all.push(drafted(&receipt));
    let gone = WithdrawRequest::default();
    desk.as_("cid")
        .write(routes::CHANGE_WITHDRAW, &[&main, &all[0]], desk.api.id(), &gone)
        .await
        .expect("withdrawn");
    all.reverse();
    let ids = |rows: Vec<ChangeRow>| rows.into_iter().map(|row| row.id).collect::<Vec<_>>();
    let every = ChangesQuery { limit: Some(2), ..ChangesQuery::default() };
    let asked = |query: ChangesQuery| {
        let client = desk.as_("vic");
        async move { client.rows_with(routes::CHANGES, &[&name("main")], &query).await }
    };
    assert_eq!(ids(asked(every.clone()).await.expect("rows")), all, "pages put together are the list");
    let open = ChangesQuery { open: true, ..every.clone() };
    assert_eq!(ids(asked(open).await.expect("rows")), all[..5]);
    let of_other = ChangesQuery { namespace: Some(other), ..every.clone() };
    assert_eq!(ids(asked(of_other).await.expect("rows")), all[..1]);
    let nowhere = ChangesQuery { namespace: Some(path("nowhere")), ..every.clone() };
    assert_eq!(problem(asked(nowhere).await).code, Code::NotFound);
    let wrong = desk.api.bare("GET", "/v1/orgs/main/changes?cursor=x").bearer_auth("hf_vic");
    assert_eq!(crate::http_api::test_server::problem(wrong).await.1.code, Code::InvalidRequest);
    let foreign = desk.api.client(FOREIGN).change(&name("other"), all[0]).await;
    assert_eq!(problem(foreign).code, Code::NotFound, "a change of another org");
}

#[tokio::test]
async fn large_diff_is_paginated() {
    let desk = Desk::new().await;
    let large = |fill: &str| fill.repeat(900 << 10);
    let two = |fill: &str| vec![set("a", large(fill)), set("b", large(fill))];
    let first = desk.submitted("cid", two("x")).await;
    desk.approve("bob", first).await.expect("approved");
    desk.publish("bob", first).await.expect("published");
    let second = desk.submitted("cid", two("y")).await;
    let url = format!("/v1/orgs/main/changes/{second}");
    let piece = desk.api.bare("GET", &url).bearer_auth("hf_vic").send().await.expect("an answer");
    let piece: holdfast_api::ChangeView = piece.json().await.expect("a change");
    assert_eq!((piece.edits.len(), piece.next), (1, Some(key("a"))));
    let whole = desk.as_("vic").change(&org(), second).await.expect("all of it");
    let keys: Vec<String> = whole.edits.iter().map(|edit| edit.key.to_string()).collect();
    assert_eq!((keys, whole.next), (vec!["a".to_owned(), "b".to_owned()], None));
    let proposal = vec![set("a", "x".repeat((1 << 20) + 1))];
    let request = DraftRequest { title: "too large".into(), edits: proposal };
    let at = path("shop/prod");
    let refused =
        problem(desk.as_("cid").write(routes::DRAFT, &[&org(), &at], desk.api.id(), &request).await);
    assert_eq!((refused.code, refused.path.as_deref()), (Code::InvalidValue, Some("a")), "{refused:?}");
}

#[tokio::test]
async fn schedule_requires_future_time_and_approved_change() {
    let desk = Desk::new().await;
    let change = desk.submitted("cid", vec![set("a", "1")]).await;
    let (main, now) = (org(), desk.api.clock.now());
    let bob = desk.as_("bob");
    let at = |seconds| ScheduleRequest { at: Some(now.plus(DurationMs::from_secs(seconds))) };
    let early = problem(bob.write(routes::CHANGE_SCHEDULE, &[&main, &change], desk.api.id(), &at(60)).await);
    assert_eq!(early.code, Code::ApprovalsMissing);
    desk.approve("bob", change).await.expect("approved");
    for seconds in [0, 400 * 24 * 3600] {
        let wrong =
            problem(bob.write(routes::CHANGE_SCHEDULE, &[&main, &change], desk.api.id(), &at(seconds)).await);
        assert_eq!(wrong.code, Code::InvalidRequest, "{wrong:?}");
    }
    let cid = problem(
        desk.as_("cid").write(routes::CHANGE_SCHEDULE, &[&main, &change], desk.api.id(), &at(60)).await,
    );
    assert_eq!(cid.code, Code::NotAReviewer);
    bob.write(routes::CHANGE_SCHEDULE, &[&main, &change], desk.api.id(), &at(60)).await.expect("scheduled");
    let never = ScheduleRequest::default();
    bob.write(routes::CHANGE_SCHEDULE, &[&main, &change], desk.api.id(), &never).await.expect("not any more");
    assert_eq!(row(&desk, change).await.scheduled, None);
}

/// A figure of the server.
async fn figure(api: &TestServer, name: &str) -> String {
    let page = api.figures().await;
    let line = page.lines().find_map(|line| line.strip_prefix(&format!("holdfast_{name} ")));
    line.unwrap_or_else(|| panic!("no {name} in {page}")).to_owned()
}

#[tokio::test]
async fn break_glass_needs_confirmation_and_scope_and_is_reported() {
    let desk = Desk::new().await;
    let change = desk.draft("cid", vec![set("limit", 10)]).await;
    let url = format!("/v1/orgs/main/changes/{change}/break-glass");
    let body = |acknowledge: &[&str]| ActRequest {
        reason: "the shop is down".into(),
        acknowledge: acknowledge.iter().map(ToString::to_string).collect(),
    };
    let typed = "shop/prod without review";
    assert_eq!(figure(&desk.api, "config_break_glass_age_seconds").await, "+Inf");
    let developer = desk.as_("cid").explain_act(&url, desk.api.id(), &body(&[])).await;
    assert_eq!(problem(developer).code, Code::Forbidden);
    let bare = problem(desk.as_("ann").run_act::<ActDone>(&url, desk.api.id(), None, &body(&[typed])).await);
    assert_eq!(bare.code, Code::ConfirmationRequired);

    let confirm = async |called: &str, acknowledge: &[&str]| {
        let (client, id) = (desk.as_(called), desk.api.id());
        let explanation = client.explain_act(&url, id, &body(&[])).await.expect("explained");
        let by = (explanation.token.as_str(), ConfirmedBy::Script);
        let done = client.run_act::<ActDone>(&url, id, Some(by), &body(acknowledge)).await;
        (explanation, done)
    };
    let (explanation, silent) = confirm("ann", &[]).await;
    assert_eq!(problem(silent).code, Code::AcknowledgementRequired);
    assert_eq!(
        (explanation.overrides[0].type_this.as_str(), explanation.facts[0]["becomes"].as_str()),
        (typed, Some("10"))
    );
    assert!(explanation.will[1].contains("0 of the 1 approvals"), "{explanation:?}");
    desk.service("robot", &["confirm:cluster.handover"]).await;
    let (_, without) = confirm("robot", &[typed]).await;
    let without = problem(without);
    assert!(without.code == Code::Forbidden && without.detail.contains("confirm:config.break-glass"));
    assert_eq!(desk.holds("limit"), None);
    desk.service("medic", &["confirm:config.break-glass"]).await;
    let (_, done) = confirm("medic", &[typed]).await;
    assert!(done.expect("published").done.contains("without review (the shop is down)"));
    assert_eq!(desk.holds("limit").as_deref(), Some("10"));

    assert_eq!(figure(&desk.api, "config_break_glass_total").await, "1");
    assert_eq!(figure(&desk.api, "config_break_glass_age_seconds").await, "0");
    let rows =
        desk.api.owner().read_with(routes::AUDIT, &[], &AuditQuery::default()).await.expect("a page").rows;
    let loud =
        rows.iter().find(|row| row.act.as_deref().is_some_and(|act| act.contains("change.break_glass")));
    let loud = loud.expect("in the audit");
    assert_eq!(loud.confirmation.as_ref().map(|given| given.kind.as_str()), Some("service"));
    for explanation in ["the shop is down", "shop/prod", &change.to_string()] {
        assert!(loud.reason.contains(explanation), "{explanation}: {loud:?}");
    }
    let view = desk.as_("vic").change(&org(), change).await.expect("a change");
    let last = view.steps.last().expect("a step");
    assert_eq!((last.what.as_str(), last.text.as_str()), ("break_glass", "the shop is down"));
}

#[tokio::test]
async fn explain_fails_for_unpublishable_change() {
    let desk = Desk::new().await;
    let [one, two] =
        [desk.draft("cid", vec![set("a", 1)]).await, desk.submitted("cid", vec![set("a", 2)]).await];
    desk.approve("bob", two).await.expect("approved");
    desk.publish("bob", two).await.expect("published");
    let explain = async |change: ChangeId| {
        let url = format!("/v1/orgs/main/changes/{change}/break-glass");
        problem(desk.as_("ann").explain_act(&url, desk.api.id(), &ActRequest::default()).await)
    };
    assert_eq!(explain(one).await.code, Code::BaseMoved);
    assert_eq!(explain(two).await.code, Code::Conflict);
}

#[tokio::test]
async fn audit_records_change_and_namespace_without_values() {
    let desk = Desk::new().await;
    let secret = "correct-horse-battery";
    let change = desk.submitted("cid", vec![set("db/dsn", format!("postgres://shop:{secret}@db"))]).await;
    let mut wrong = set("db/port", secret);
    if let PutBody::Set(body) = &mut wrong.put {
        body.kind = Some(ValueKind::Number);
    }
    let request = DraftRequest { title: "wrong".into(), edits: vec![set("db/user", secret), wrong] };
    let at = path("shop/prod");
    let refused =
        problem(desk.as_("cid").write(routes::DRAFT, &[&org(), &at], desk.api.id(), &request).await);
    assert_eq!(refused.code, Code::InvalidValue, "{refused:?}");
    assert_eq!(problem(desk.publish("bob", change).await).code, Code::ApprovalsMissing);
    desk.approve("bob", change).await.expect("approved");
    desk.publish("bob", change).await.expect("published");
    let page = desk.api.bare("GET", routes::AUDIT.path()).bearer_auth(crate::http_api::test_server::OWNER);
    let text = page.send().await.expect("an answer").text().await.expect("text");
    assert!(!text.contains(secret), "{text}");
    let page: holdfast_api::AuditPage = serde_json::from_str(&text).expect("a page");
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
    let desk = Desk::new().await;
    let change = desk.submitted("cid", vec![set("long", "x".repeat(5000)), set("short", "y")]).await;
    let query = holdfast_api::EventsQuery { limit: Some(500), ..holdfast_api::EventsQuery::default() };
    let events = desk.as_("vic").read_with(routes::EVENTS, &[], &query).await.expect("a page").events;
    let of = |kind: &str| events.iter().find(|event| event.kind == kind).expect("an event").data.clone();
    let drafted = of("change.drafted");
    assert_eq!(drafted["edits"][0]["put"]["set"]["bytes"], json!({ "size": 5000 }), "{drafted}");
    assert_eq!(drafted["edits"][1]["put"]["set"]["bytes"], json!({ "text": "y" }), "{drafted}");
    assert_eq!(of("change.submitted")["hash"], json!(desk.seen(change).await.hash));
}
