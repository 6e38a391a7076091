//! Reviews: who may do what with a change, and what invalidates approvals.

use super::{Fixture, assert_violates, edit, key, path, people, refusal, reviewed, schema, set};
use crate::sim_cluster::{confirmed, kinds, set_role};
use holdfast_domain::{
    Actor, Command, Content, Event, Rejection, Role, UserCommand, can_approve,
    config::{ChangeStep, ConfigCommand, ConfigEvent, ConfigRefusal, Edit, Settings, Stage},
    state::Holder,
};
use holdfast_golden::assert_wording;
use holdfast_types::{ChangeId, DurationMs, NamespaceId, Timestamp};

/// A change by Cid, approved by Bob.
fn approved(fixture: &mut Fixture, namespace: NamespaceId, edits: &[Edit]) -> ChangeId {
    let bob = fixture.bob;
    let cid = fixture.cid;
    let change = fixture.propose(cid, namespace, edits);
    fixture.approve(bob, change).expect("approved");
    assert_eq!(fixture.change(change).stage, Stage::Approved);
    change
}

#[test]
fn reviewed_change_is_published_as_one_release() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let bob = fixture.bob;
    let cid = fixture.cid;
    let change = fixture.draft(cid, shop, &[set("a", "1"), set("b", "1")]);
    assert!(matches!(fixture.step(bob, change, ChangeStep::Publish), Err(Rejection::LifeCycle { .. })));
    fixture.step(cid, change, ChangeStep::Submit).expect("submitted");
    let early = refusal(fixture.step(bob, change, ChangeStep::Publish));
    assert_eq!(early, ConfigRefusal::TooFewApprovals { needed: 1, has: 0 });
    fixture.step(cid, change, ChangeStep::Comment { text: "please".into() }).expect("commented");
    fixture.approve(bob, change).expect("approved");
    assert!(fixture.approve(bob, change).expect("again").is_empty(), "one yes each");
    assert_eq!(refusal(fixture.step(cid, change, ChangeStep::Publish)).code(), "not_a_reviewer");
    let events = fixture.step(bob, change, ChangeStep::Publish).expect("published");
    assert_eq!(kinds(&events), ["change.published"]);
    assert_eq!((fixture.read(shop, "a"), fixture.version(shop, "b")), (Some("1".into()), 1));
    let row = fixture.sim.views.config().changes[&change].clone();
    assert_eq!((row.stage, row.release, row.steps.len()), (Stage::Published, Some(1), 5));
    assert_eq!(row.edits[&key("a")].held, row.drafted.event, "the value stands where it was drafted");
    assert!(matches!(fixture.step(cid, change, ChangeStep::Submit), Err(Rejection::NotFound { .. })));
}

#[test]
fn service_token_change_needs_two_approvals() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let ann = fixture.ann;
    let bob = fixture.bob;
    let hers = fixture.sim.issue_token(9, Role::Operator, Holder::Service([].into()));
    let edits = vec![set("a", "1")];
    let drafted = ConfigCommand::Draft { namespace: shop, title: "a change".into(), edits };
    let events = fixture.sim.submit_by(Actor::Token(hers), Command::Config(drafted)).expect("drafted");
    let Event::Config(ConfigEvent::Drafted { change, .. }) = events[0] else { panic!("{events:?}") };
    fixture.step(bob, change, ChangeStep::Submit).expect("submitted");
    fixture.approve(ann, change).expect("approved");
    let short = refusal(fixture.step(ann, change, ChangeStep::Publish));
    assert_eq!(short, ConfigRefusal::TooFewApprovals { needed: 2, has: 1 });
    fixture.approve(bob, change).expect("approved");
    // One approver may hold the author's token, so two independent approvals are not proven yet.
    fixture.set_namespace(shop, Settings { approvals: Some(2), ..reviewed() });
    let short = refusal(fixture.step(ann, change, ChangeStep::Publish));
    assert_eq!(short, ConfigRefusal::TooFewApprovals { needed: 3, has: 2 });
    fixture.set_namespace(shop, reviewed());
    fixture.step(ann, change, ChangeStep::Publish).expect("published");
}

#[test]
fn rejects_self_approval_with_any_credential() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let ann = fixture.ann;
    let bob = fixture.bob;
    let change = fixture.draft(ann, shop, &[set("a", "1")]);
    fixture.step(bob, change, edit("b", "1")).expect("edited");
    fixture.step(ann, change, ChangeStep::Submit).expect("submitted");
    for writer in [ann, bob] {
        assert!(matches!(refusal(fixture.approve(writer, change)), ConfigRefusal::OwnChange { .. }));
    }
    // A personal token counts as its user; a token without a user does not count.
    let own = fixture.sim.issue_token(9, Role::Operator, Holder::Person(ann));
    let service = fixture.sim.issue_token(8, Role::Operator, Holder::Service([].into()));
    for (token, code) in [(own, "cannot"), (service, "belongs to none")] {
        let revision = fixture.change(change).revision;
        let hash = fixture.change(change).hash;
        let step = ChangeStep::Approve { revision, hash };
        let command = Command::Config(ConfigCommand::Change { change, step });
        let refused = fixture.sim.decide_as(Actor::Token(token), &command).expect_err("refused");
        assert_eq!(refused.code(), "four_eyes", "{code}: {refused}");
    }
    assert!(matches!(refusal(fixture.approve(fixture.cid, change)), ConfigRefusal::NotAReviewer { .. }));
}

#[test]
fn approval_applies_to_reviewed_revision() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let bob = fixture.bob;
    let cid = fixture.cid;
    let change = fixture.propose(cid, shop, &[set("a", "1")]);
    let seen = (fixture.change(change).revision, fixture.change(change).hash);
    fixture.step(cid, change, edit("a", "2")).expect("edited");
    fixture.step(cid, change, ChangeStep::Submit).expect("submitted");
    let late = ChangeStep::Approve { revision: seen.0, hash: seen.1 };
    assert_eq!(refusal(fixture.step(bob, change, late)), ConfigRefusal::OtherRevision { seen: 1, now: 2 });
    let other = ChangeStep::Approve { revision: 2, hash: seen.1 };
    assert_eq!(refusal(fixture.step(bob, change, other)), ConfigRefusal::OtherContent { revision: 2 });
    fixture.approve(bob, change).expect("approved");
    fixture.step(cid, change, edit("a", "3")).expect("edited");
    assert!(fixture.change(change).approvals.is_empty() && fixture.change(change).stage == Stage::Draft);
}

#[test]
fn base_change_voids_approvals_in_same_batch() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let bob = fixture.bob;
    let cid = fixture.cid;
    let first = approved(&mut fixture, shop, &[set("a", "1")]);
    let second = approved(&mut fixture, shop, &[set("a", "2"), set("b", "2")]);
    let apart = approved(&mut fixture, shop, &[set("c", "3")]);
    let at = fixture.sim.now.plus(DurationMs::from_secs(60));
    fixture.step(bob, second, ChangeStep::Schedule { at: Some(at) }).expect("scheduled");
    let events = fixture.step(bob, first, ChangeStep::Publish).expect("published");
    assert_eq!(kinds(&events), ["change.published", "change.reopened"]);
    let found = fixture.change(second);
    assert_eq!((found.stage, found.moved, found.approvals.len()), (Stage::Draft, Some(1), 0));
    assert_eq!(found.suspended.as_deref(), Some("release 1 moved what it was based on"));
    assert!(fixture.sim.state.config.due.is_empty());
    assert_eq!(fixture.change(apart).stage, Stage::Approved, "it rests on other keys");
    let stale = refusal(fixture.approve(bob, second));
    assert!(matches!(stale, ConfigRefusal::BaseMoved(_)), "{stale}");
    assert!(matches!(refusal(fixture.step(cid, second, ChangeStep::Submit)), ConfigRefusal::BaseMoved(_)));
    assert!(matches!(refusal(fixture.step(bob, second, ChangeStep::Publish)), ConfigRefusal::BaseMoved(_)));
    let rebase = ChangeStep::Edit { title: None, edits: vec![], drop: vec![], rebase: true };
    fixture.step(cid, second, rebase).expect("rebased");
    fixture.step(cid, second, ChangeStep::Submit).expect("submitted");
    fixture.approve(bob, second).expect("approved anew");
    fixture.step(bob, second, ChangeStep::Publish).expect("published");
    assert_eq!((fixture.read(shop, "a"), fixture.version(shop, "a")), (Some("2".into()), 2));
}

#[test]
fn rejected_change_is_resubmitted_as_new_revision() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let bob = fixture.bob;
    let cid = fixture.cid;
    let change = approved(&mut fixture, shop, &[set("a", "1")]);
    let reject = |revision, reason: &str| ChangeStep::Reject { revision, reason: reason.into() };
    assert!(matches!(fixture.step(bob, change, reject(1, " ")), Err(Rejection::Invalid { .. })));
    fixture.step(bob, change, reject(1, "too early")).expect("rejected");
    assert!(matches!(fixture.step(bob, change, ChangeStep::Publish), Err(Rejection::LifeCycle { .. })));
    fixture.step(cid, change, ChangeStep::Submit).expect("again");
    assert_eq!((fixture.change(change).revision, fixture.change(change).approvals.len()), (2, 0));
    fixture.approve(bob, change).expect("approved");
    fixture.step(cid, change, ChangeStep::Withdraw { reason: "".into() }).expect("its author may");
    assert!(fixture.sim.state.config.changes.is_empty());
}

#[test]
fn permissions_are_checked_at_time_of_action() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let ann = fixture.ann;
    let bob = fixture.bob;
    let cid = fixture.cid;
    let change = approved(&mut fixture, shop, &[set("a", "1")]);
    // Stricter settings also apply to changes that are already approved.
    fixture.set_namespace(shop, Settings { approvals: Some(2), ..reviewed() });
    let short = refusal(fixture.step(ann, change, ChangeStep::Publish));
    assert_eq!(short, ConfigRefusal::TooFewApprovals { needed: 2, has: 1 });
    fixture.approve(ann, change).expect("a second one");
    // Approvals of former reviewers do not count.
    fixture.sim.ok(set_role(bob, Role::Viewer));
    let short = refusal(fixture.step(ann, change, ChangeStep::Publish));
    assert_eq!(short, ConfigRefusal::TooFewApprovals { needed: 2, has: 1 });
    // Only the named users review, whatever their role is.
    let reviewers = Some(people(&[bob]));
    fixture.set_namespace(shop, Settings { reviewers, ..reviewed() });
    assert_eq!(refusal(fixture.step(ann, change, ChangeStep::Publish)).code(), "not_a_reviewer");
    fixture.step(bob, change, ChangeStep::Publish).expect("published");
    let own = fixture.draft(cid, shop, &[set("b", "1")]);
    let other = refusal(fixture.step(ann, own, ChangeStep::Withdraw { reason: "".into() }));
    assert!(matches!(other, ConfigRefusal::NotTheAuthor { .. }));
}

#[test]
fn change_is_validated_on_submit_and_publish() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let prod = fixture.namespace("shop/prod", Settings::default());
    let bob = fixture.bob;
    let cid = fixture.cid;
    // The schema of `shop/prod`, which would inherit the value, forbids it.
    let late = approved(&mut fixture, shop, &[set("port", "http")]);
    schema(&mut fixture, prod, r#"{"properties": {"port": {"type": "integer"}}}"#).expect("no port is there");
    let early = fixture.draft(cid, shop, &[set("port", "https")]);
    for (by, change, step) in [(cid, early, ChangeStep::Submit), (bob, late, ChangeStep::Publish)] {
        assert_violates(&refusal(fixture.step(by, change, step)), "shop/prod", "port");
    }
    assert_eq!((fixture.read(shop, "port"), fixture.change(late).stage), (None, Stage::Approved));
    schema(&mut fixture, prod, "{}").expect("it allows everything");
    fixture.step(bob, late, ChangeStep::Publish).expect("nothing of it was lost");
    assert_eq!(fixture.read(prod, "port").as_deref(), Some("http"));
}

#[test]
fn scheduled_change_is_published_or_reports_reason() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let bob = fixture.bob;
    let now = fixture.sim.now;
    let [one, two] = ["a", "b"].map(|at| approved(&mut fixture, shop, &[set(at, "1")]));
    let soon = now.plus(DurationMs::from_secs(60));
    for at in [now, Timestamp::from_ms(0), now.plus(DurationMs::from_secs(400 * 24 * 3600))] {
        let wrong = fixture.step(bob, one, ChangeStep::Schedule { at: Some(at) });
        assert!(matches!(wrong, Err(Rejection::Invalid { .. })), "{wrong:?}");
    }
    for change in [one, two] {
        fixture.step(bob, change, ChangeStep::Schedule { at: Some(soon) }).expect("scheduled");
    }
    let due = |change| Command::Config(ConfigCommand::Change { change, step: ChangeStep::PublishDue });
    assert!(fixture.sim.ok(due(one)).is_empty(), "not yet");
    fixture.sim.wait(DurationMs::from_secs(60));
    assert!(fixture.step(bob, one, ChangeStep::PublishDue).expect("not by people").is_empty());
    let events = fixture.sim.ok(due(one));
    assert!(
        matches!(&events[0], Event::Config(ConfigEvent::Published { by, .. }) if *by == holdfast_domain::config::Author::Person(bob))
    );
    fixture.sim.ok(Command::User(UserCommand::Remove { person: bob, hand_over: Default::default() }));
    assert_eq!(kinds(&fixture.sim.ok(due(two))), ["change.suspended"]);
    let why = fixture.change(two).suspended.clone().expect("a reason");
    assert_wording!("scheduler is no reviewer any more", why);
    assert!(fixture.sim.ok(due(two)).is_empty(), "once");
}

#[test]
fn break_glass_needs_reason_and_confirmation_and_alerts() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let ann = fixture.ann;
    let cid = fixture.cid;
    let change = fixture.draft(cid, shop, &[set("a", "1")]);
    let shown = Content::of_change(&fixture.sim.state, change);
    let glass = |shown: &Content, reason: &str| ChangeStep::BreakGlass {
        shown: shown.clone(),
        confirmed: confirmed(reason),
    };
    assert!(matches!(fixture.step(ann, change, glass(&shown, "")), Err(Rejection::Invalid { .. })));
    fixture.step(cid, change, edit("a", "2")).expect("edited");
    assert!(matches!(fixture.step(ann, change, glass(&shown, "fire")), Err(Rejection::Moved { .. })));
    let shown = Content::of_change(&fixture.sim.state, change);
    let events = fixture.step(ann, change, glass(&shown, "fire")).expect("published");
    assert_eq!(kinds(&events), ["change.break_glass"]);
    let release = fixture.sim.views.config().namespaces[&shop].releases[0].clone();
    assert_eq!((release.break_glass.as_deref(), release.change), (Some("fire"), Some(change)));
}

#[test]
fn submit_approves_when_no_approvals_are_required() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    let cid = fixture.cid;
    let change = fixture.propose(cid, shop, &[set("a", "1")]);
    assert_eq!(fixture.change(change).stage, Stage::Approved);
    // A user who may write directly may also publish.
    fixture.step(cid, change, ChangeStep::Publish).expect("published");
    let other = fixture.propose(cid, shop, &[set("a", "2")]);
    fixture.write(shop, &[set("a", "7")]).expect("written");
    assert_eq!(fixture.change(other).stage, Stage::Draft, "its base moved");
}

#[test]
fn viewer_cannot_publish_in_direct_write_namespace() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    let bob = fixture.bob;
    let cid = fixture.cid;
    let now = fixture.sim.now;
    let [one, two] = ["a", "b"].map(|at| fixture.propose(cid, shop, &[set(at, "1")]));
    let at = Some(now.plus(DurationMs::from_secs(60)));
    fixture.step(cid, one, ChangeStep::Schedule { at }).expect("scheduled");
    fixture.step(bob, two, ChangeStep::Schedule { at }).expect("scheduled");
    fixture.sim.ok(set_role(cid, Role::Viewer));
    assert_eq!(refusal(fixture.step(cid, two, ChangeStep::Publish)).code(), "not_a_reviewer");
    fixture.sim.wait(DurationMs::from_secs(60));
    let due = |change| Command::Config(ConfigCommand::Change { change, step: ChangeStep::PublishDue });
    assert_eq!(kinds(&fixture.sim.ok(due(one))), ["change.suspended"], "nor what it scheduled before");
    assert_eq!(kinds(&fixture.sim.ok(due(two))), ["change.published"]);
}

#[test]
fn only_participants_can_comment() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let ann = fixture.ann;
    let bob = fixture.bob;
    let cid = fixture.cid;
    let change = fixture.draft(cid, shop, &[set("a", "1")]);
    for person in [bob, cid] {
        fixture.sim.ok(set_role(person, Role::Viewer));
    }
    let hello = || ChangeStep::Comment { text: "hello".into() };
    fixture.step(cid, change, hello()).expect("its author");
    let refused = refusal(fixture.step(bob, change, hello()));
    assert_eq!(refused, ConfigRefusal::TakesNoPart { path: path("shop") });
    let reviewers = Some(people(&[bob]));
    fixture.set_namespace(shop, Settings { reviewers, ..reviewed() });
    fixture.step(bob, change, hello()).expect("a reviewer, whatever its role");
    fixture.step(ann, change, hello()).expect("a writer");
}

#[test]
fn read_only_token_cannot_review_for_its_owner() {
    let mut fixture = Fixture::new();
    let bob = fixture.bob;
    let cid = fixture.cid;
    let reviewers = Some(people(&[bob]));
    let shop = fixture.namespace("shop", Settings { reviewers, ..reviewed() });
    let change = fixture.propose(cid, shop, &[set("a", "1")]);
    let revision = fixture.change(change).revision;
    let hash = fixture.change(change).hash;
    for (nth, role, is_allowed) in [(1, Role::Viewer, false), (2, Role::Operator, true)] {
        let token = fixture.sim.issue_token(40 + nth, role, Holder::Person(bob));
        let found = &fixture.sim.state.config.changes[&change];
        assert_eq!(can_approve(&fixture.sim.state, found, Actor::Token(token), fixture.sim.now), is_allowed);
        let step = ChangeStep::Approve { revision, hash };
        let command = Command::Config(ConfigCommand::Change { change, step });
        let outcome = fixture.sim.decide_as(Actor::Token(token), &command);
        assert_eq!(outcome.is_ok(), is_allowed, "{outcome:?}");
    }
    let found = &fixture.sim.state.config.changes[&change];
    assert!(!can_approve(&fixture.sim.state, found, Actor::Person(bob), fixture.sim.now), "once");
}

#[test]
fn weakening_review_rules_is_recorded() {
    let mut fixture = Fixture::new();
    let bob = fixture.bob;
    let cid = fixture.cid;
    let base = fixture.namespace("base", Settings::default());
    let shop = fixture.namespace("shop", reviewed());
    let seen = |fixture: &Fixture| fixture.sim.views.config().lowered.count;
    let defaults = Settings::default;
    for (nth, (settings, is_seen)) in [
        (Settings { approvals: Some(2), ..defaults() }, false),
        (Settings { approvals: Some(1), ..defaults() }, true),
        // Four-eyes requires a second user, whatever the number of approvals.
        (Settings { approvals: Some(0), ..defaults() }, false),
        (Settings { entries: Some(7), ..defaults() }, false),
        (Settings { direct: Some(true), ..defaults() }, true),
        (Settings { direct: Some(false), ..defaults() }, false),
        (Settings { reviewers: Some(people(&[cid])), ..defaults() }, false),
        (Settings { four_eyes: Some(false), ..defaults() }, true),
        (Settings { approvals: Some(1), ..defaults() }, false),
        // Now reviewers can approve their own changes.
        (Settings { reviewers: Some(people(&[bob, cid])), ..defaults() }, true),
        (Settings { reviewers: Some(people(&[bob])), ..defaults() }, false),
    ]
    .into_iter()
    .enumerate()
    {
        let before = seen(&fixture);
        fixture.set_namespace(shop, settings);
        assert_eq!(seen(&fixture) - before, u64::from(is_seen), "step {nth}");
    }
    let before = seen(&fixture);
    fixture.reparent(shop, base).expect("moved");
    assert_eq!(seen(&fixture), before + 1, "values of others hold there now");
    for (namespace, count) in [(shop, before + 2), (base, before + 2)] {
        fixture.delete_namespace(namespace, None).expect("deleted");
        assert_eq!(seen(&fixture), count, "a new one of that name has other rules");
    }
    let last = fixture.sim.views.config().lowered.last.expect("the last one");
    assert!(last.event < fixture.sim.state.head, "base required no review");
}
