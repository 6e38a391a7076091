//! Reviews: who may do what with a change, and what takes approvals away.

use super::{Desk, confirmed, key, refusal, reviewed, schema, set};
use holdfast_domain::{
    Actor, Command, Content, Event, Handled, NewToken, Rejection, Role, TokenCommand, UserCommand,
    can_approve,
    config::{
        ChangeStep, ConfigCommand, ConfigEvent, ConfigRefusal, Edit, Inherits, NamespaceChange, Reviewers,
        Settings, Stage,
    },
    state::Holder,
};
use holdfast_types::{ChangeId, DurationMs, NamespaceId, PersonId, Timestamp, TokenId};

fn kinds(events: &[Event]) -> Vec<&'static str> {
    events.iter().map(Event::kind).collect()
}

/// A change by Cid, approved by Bob.
fn approved(desk: &mut Desk, namespace: NamespaceId, edits: &[Edit]) -> ChangeId {
    let (bob, cid) = (desk.bob, desk.cid);
    let change = desk.draft(cid, namespace, edits);
    desk.step(cid, change, ChangeStep::Submit).expect("submitted");
    desk.approve(bob, change).expect("approved");
    assert_eq!(desk.change(change).stage, Stage::Approved);
    change
}

#[test]
fn reviewed_change_is_published_as_one_release() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (bob, cid) = (desk.bob, desk.cid);
    let change = desk.draft(cid, shop, &[set("a", "1"), set("b", "1")]);
    assert!(matches!(desk.step(bob, change, ChangeStep::Publish), Err(Rejection::LifeCycle { .. })));
    desk.step(cid, change, ChangeStep::Submit).expect("submitted");
    let early = refusal(desk.step(bob, change, ChangeStep::Publish));
    assert_eq!(early, ConfigRefusal::TooFewApprovals { needed: 1, has: 0 });
    desk.step(cid, change, ChangeStep::Comment { text: "please".into() }).expect("said");
    desk.approve(bob, change).expect("approved");
    assert!(desk.approve(bob, change).expect("again").is_empty(), "one yes each");
    assert_eq!(refusal(desk.step(cid, change, ChangeStep::Publish)).code(), "not_a_reviewer");
    let events = desk.step(bob, change, ChangeStep::Publish).expect("published");
    assert_eq!(kinds(&events), ["change.published"]);
    assert_eq!((desk.read(shop, "a"), desk.version(shop, "b")), (Some("1".into()), 1));
    let row = desk.sim.views.config().changes[&change].clone();
    assert_eq!((row.stage, row.release, row.steps.len()), (Stage::Published, Some(1), 5));
    assert_eq!(row.edits[&key("a")].held, row.drafted.event, "the value stands where it was drafted");
    assert!(matches!(desk.step(cid, change, ChangeStep::Submit), Err(Rejection::NotFound { .. })));
}

fn token(desk: &mut Desk, nth: u8, holder: Holder) -> TokenId {
    let token = NewToken { name: crate::sim_cluster::name("t"), hash: [nth; 32], expires: None };
    let command =
        Command::Token(TokenCommand::Issue { org: desk.sim.org, role: Role::Operator, holder, token });
    match desk.sim.ok(command)[0] {
        Event::TokenIssued { token, .. } => token,
        ref other => panic!("{other:?}"),
    }
}

#[test]
fn service_token_change_needs_two_approvals() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (ann, bob) = (desk.ann, desk.bob);
    let hers = token(&mut desk, 9, Holder::Service([].into()));
    let edits = vec![set("a", "1")];
    let drafted = ConfigCommand::Draft { namespace: shop, title: "a change".into(), edits };
    let settled = desk.sim.submit_as(Actor::Token(hers), &Command::Config(drafted), None, None);
    let Handled::Decided { events, outcome: Ok(_) } = settled else { panic!("{settled:?}") };
    let Event::Config(ConfigEvent::Drafted { change, .. }) = events[0] else { panic!("{events:?}") };
    desk.step(bob, change, ChangeStep::Submit).expect("submitted");
    desk.approve(ann, change).expect("approved");
    let short = refusal(desk.step(ann, change, ChangeStep::Publish));
    assert_eq!(short, ConfigRefusal::TooFewApprovals { needed: 2, has: 1 });
    desk.approve(bob, change).expect("approved");
    // One approver may hold the author's token, so two independent approvals are not proven yet.
    desk.set_namespace(shop, Settings { approvals: Some(2), ..reviewed() });
    let short = refusal(desk.step(ann, change, ChangeStep::Publish));
    assert_eq!(short, ConfigRefusal::TooFewApprovals { needed: 3, has: 2 });
    desk.set_namespace(shop, reviewed());
    desk.step(ann, change, ChangeStep::Publish).expect("published");
}

#[test]
fn rejects_self_approval_with_any_credential() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (ann, bob) = (desk.ann, desk.bob);
    let change = desk.draft(ann, shop, &[set("a", "1")]);
    let edits = vec![set("b", "1")];
    let edit = ChangeStep::Edit { title: None, edits, drop: vec![], rebase: false };
    desk.step(bob, change, edit).expect("edited");
    desk.step(ann, change, ChangeStep::Submit).expect("submitted");
    for writer in [ann, bob] {
        assert!(matches!(refusal(desk.approve(writer, change)), ConfigRefusal::OwnChange { .. }));
    }
    // A personal token counts as its user; a token without a user does not count.
    let own = token(&mut desk, 9, Holder::Person(ann));
    let service = token(&mut desk, 8, Holder::Service([].into()));
    for (token, code) in [(own, "cannot"), (service, "belongs to none")] {
        let (revision, hash) = (desk.change(change).revision, desk.change(change).hash);
        let step = ChangeStep::Approve { revision, hash };
        let command = Command::Config(ConfigCommand::Change { change, step });
        let settled = desk.sim.submit_as(Actor::Token(token), &command, None, None);
        let Handled::Decided { outcome: Err(refused), .. } = settled else { panic!("{settled:?}") };
        assert_eq!(refused.code(), "four_eyes", "{code}: {refused}");
    }
    assert!(matches!(
        refusal({
            let cid = desk.cid;
            desk.approve(cid, change)
        }),
        ConfigRefusal::NotAReviewer { .. }
    ));
}

#[test]
fn approval_applies_to_reviewed_revision() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (bob, cid) = (desk.bob, desk.cid);
    let change = desk.draft(cid, shop, &[set("a", "1")]);
    desk.step(cid, change, ChangeStep::Submit).expect("submitted");
    let seen = (desk.change(change).revision, desk.change(change).hash);
    let edit = ChangeStep::Edit { title: None, edits: vec![set("a", "2")], drop: vec![], rebase: false };
    desk.step(cid, change, edit).expect("edited");
    desk.step(cid, change, ChangeStep::Submit).expect("submitted");
    let late = ChangeStep::Approve { revision: seen.0, hash: seen.1 };
    assert_eq!(refusal(desk.step(bob, change, late)), ConfigRefusal::OtherRevision { seen: 1, now: 2 });
    let other = ChangeStep::Approve { revision: 2, hash: seen.1 };
    assert_eq!(refusal(desk.step(bob, change, other)), ConfigRefusal::OtherContent { revision: 2 });
    desk.approve(bob, change).expect("approved");
    let edit = ChangeStep::Edit { title: None, edits: vec![set("a", "3")], drop: vec![], rebase: false };
    desk.step(cid, change, edit).expect("edited");
    assert!(desk.change(change).approvals.is_empty() && desk.change(change).stage == Stage::Draft);
}

#[test]
fn base_change_voids_approvals_in_same_batch() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (bob, cid) = (desk.bob, desk.cid);
    let first = approved(&mut desk, shop, &[set("a", "1")]);
    let second = approved(&mut desk, shop, &[set("a", "2"), set("b", "2")]);
    let apart = approved(&mut desk, shop, &[set("c", "3")]);
    let at = desk.sim.now.plus(DurationMs::from_secs(60));
    desk.step(bob, second, ChangeStep::Schedule { at: Some(at) }).expect("scheduled");
    let events = desk.step(bob, first, ChangeStep::Publish).expect("published");
    assert_eq!(kinds(&events), ["change.published", "change.reopened"]);
    let found = desk.change(second);
    assert_eq!((found.stage, found.moved, found.approvals.len()), (Stage::Draft, Some(1), 0));
    assert_eq!(found.suspended.as_deref(), Some("release 1 changed values it was based on"));
    assert!(desk.sim.state.config.due.is_empty());
    assert_eq!(desk.change(apart).stage, Stage::Approved, "it rests on other keys");
    let stale = refusal(desk.approve(bob, second));
    assert!(matches!(stale, ConfigRefusal::BaseMoved(_)), "{stale}");
    assert!(matches!(refusal(desk.step(cid, second, ChangeStep::Submit)), ConfigRefusal::BaseMoved(_)));
    assert!(matches!(refusal(desk.step(bob, second, ChangeStep::Publish)), ConfigRefusal::BaseMoved(_)));
    let rebase = ChangeStep::Edit { title: None, edits: vec![], drop: vec![], rebase: true };
    desk.step(cid, second, rebase).expect("rebased");
    desk.step(cid, second, ChangeStep::Submit).expect("submitted");
    desk.approve(bob, second).expect("approved anew");
    desk.step(bob, second, ChangeStep::Publish).expect("published");
    assert_eq!((desk.read(shop, "a"), desk.version(shop, "a")), (Some("2".into()), 2));
}

#[test]
fn rejected_change_is_resubmitted_as_new_revision() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (bob, cid) = (desk.bob, desk.cid);
    let change = approved(&mut desk, shop, &[set("a", "1")]);
    let reject = |revision, reason: &str| ChangeStep::Reject { revision, reason: reason.into() };
    assert!(matches!(desk.step(bob, change, reject(1, " ")), Err(Rejection::Invalid { .. })));
    desk.step(bob, change, reject(1, "too early")).expect("rejected");
    assert!(matches!(desk.step(bob, change, ChangeStep::Publish), Err(Rejection::LifeCycle { .. })));
    desk.step(cid, change, ChangeStep::Submit).expect("again");
    assert_eq!((desk.change(change).revision, desk.change(change).approvals.len()), (2, 0));
    desk.approve(bob, change).expect("approved");
    desk.step(cid, change, ChangeStep::Withdraw { reason: "".into() }).expect("its author may");
    assert!(desk.sim.state.config.changes.is_empty());
}

#[test]
fn permissions_are_checked_at_time_of_action() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (ann, bob, cid) = (desk.ann, desk.bob, desk.cid);
    let change = approved(&mut desk, shop, &[set("a", "1")]);
    // Stricter settings are asked of what was approved before, too.
    desk.set_namespace(shop, Settings { approvals: Some(2), ..reviewed() });
    let short = refusal(desk.step(ann, change, ChangeStep::Publish));
    assert_eq!(short, ConfigRefusal::TooFewApprovals { needed: 2, has: 1 });
    desk.approve(ann, change).expect("a second one");
    // Approvals of former reviewers do not count.
    desk.sim.ok(Command::User(UserCommand::Set { person: bob, role: Some(Role::Viewer), hash: None }));
    let short = refusal(desk.step(ann, change, ChangeStep::Publish));
    assert_eq!(short, ConfigRefusal::TooFewApprovals { needed: 2, has: 1 });
    // Only the named users review, whatever their role is.
    let reviewers = Some(Reviewers { roles: [].into(), people: [bob].into() });
    desk.set_namespace(shop, Settings { reviewers, ..reviewed() });
    assert_eq!(refusal(desk.step(ann, change, ChangeStep::Publish)).code(), "not_a_reviewer");
    desk.step(bob, change, ChangeStep::Publish).expect("published");
    let own = desk.draft(cid, shop, &[set("b", "1")]);
    let other = refusal(desk.step(ann, own, ChangeStep::Withdraw { reason: "".into() }));
    assert!(matches!(other, ConfigRefusal::NotTheAuthor { .. }));
}

#[test]
fn change_is_validated_on_submit_and_publish() {
    let mut desk = Desk::new();
    let [shop, prod] = [("shop", reviewed()), ("shop/prod", Settings::default())]
        .map(|(at, settings)| desk.namespace(at, settings));
    let (bob, cid) = (desk.bob, desk.cid);
    // The one of `shop/prod` forbids it, which would inherit it.
    let late = approved(&mut desk, shop, &[set("port", "http")]);
    schema(&mut desk, prod, r#"{"properties": {"port": {"type": "integer"}}}"#).expect("no port is there");
    let early = desk.draft(cid, shop, &[set("port", "https")]);
    let why = "the schema of shop/prod forbids it: port: ";
    for (by, change, step) in [(cid, early, ChangeStep::Submit), (bob, late, ChangeStep::Publish)] {
        let refused = refusal(desk.step(by, change, step)).to_string();
        assert!(refused.starts_with(why), "{refused}");
    }
    assert_eq!((desk.read(shop, "port"), desk.change(late).stage), (None, Stage::Approved));
    schema(&mut desk, prod, "{}").expect("it allows everything");
    desk.step(bob, late, ChangeStep::Publish).expect("nothing of it was lost");
    assert_eq!(desk.read(prod, "port").as_deref(), Some("http"));
}

#[test]
fn scheduled_change_is_published_or_reports_reason() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (bob, now) = (desk.bob, desk.sim.now);
    let [one, two] = ["a", "b"].map(|at| approved(&mut desk, shop, &[set(at, "1")]));
    let soon = now.plus(DurationMs::from_secs(60));
    for at in [now, Timestamp::from_ms(0), now.plus(DurationMs::from_secs(400 * 24 * 3600))] {
        let wrong = desk.step(bob, one, ChangeStep::Schedule { at: Some(at) });
        assert!(matches!(wrong, Err(Rejection::Invalid { .. })), "{wrong:?}");
    }
    for change in [one, two] {
        desk.step(bob, change, ChangeStep::Schedule { at: Some(soon) }).expect("scheduled");
    }
    let due = |change| Command::Config(ConfigCommand::Change { change, step: ChangeStep::PublishDue });
    assert!(desk.sim.ok(due(one)).is_empty(), "not yet");
    desk.sim.wait(DurationMs::from_secs(60));
    assert!(desk.step(bob, one, ChangeStep::PublishDue).expect("not by people").is_empty());
    let events = desk.sim.ok(due(one));
    assert!(
        matches!(&events[0], Event::Config(ConfigEvent::Published { by, .. }) if *by == holdfast_domain::config::Who::Person(bob))
    );
    desk.sim.ok(Command::User(UserCommand::Remove { person: bob }));
    assert_eq!(kinds(&desk.sim.ok(due(two))), ["change.suspended"]);
    let why = desk.change(two).suspended.clone().expect("a reason");
    assert!(why.contains("only reviewers of shop may publish"), "{why}");
    assert!(desk.sim.ok(due(two)).is_empty(), "once");
}

#[test]
fn break_glass_needs_reason_and_confirmation_and_alerts() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (ann, cid) = (desk.ann, desk.cid);
    let change = desk.draft(cid, shop, &[set("a", "1")]);
    let shown = Content::of_change(&desk.sim.state, change);
    let glass = |shown: &Content, reason: &str| ChangeStep::BreakGlass {
        shown: shown.clone(),
        confirmed: confirmed(reason),
    };
    assert!(matches!(desk.step(ann, change, glass(&shown, "")), Err(Rejection::Invalid { .. })));
    let edit = ChangeStep::Edit { title: None, edits: vec![set("a", "2")], drop: vec![], rebase: false };
    desk.step(cid, change, edit).expect("edited");
    assert!(matches!(desk.step(ann, change, glass(&shown, "fire")), Err(Rejection::Moved { .. })));
    let shown = Content::of_change(&desk.sim.state, change);
    assert_eq!(kinds(&desk.step(ann, change, glass(&shown, "fire")).expect("done")), ["change.break_glass"]);
    let release = desk.sim.views.config().namespaces[&shop].releases[0].clone();
    assert_eq!((release.break_glass.as_deref(), release.change), (Some("fire"), Some(change)));
}

#[test]
fn submit_approves_when_no_approvals_are_required() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    let cid = desk.cid;
    let change = desk.draft(cid, shop, &[set("a", "1")]);
    desk.step(cid, change, ChangeStep::Submit).expect("submitted");
    assert_eq!(desk.change(change).stage, Stage::Approved);
    // A user who may write directly may also publish.
    desk.step(cid, change, ChangeStep::Publish).expect("published");
    let other = approved_by_nobody(&mut desk, shop);
    desk.write(shop, &[set("a", "7")]).expect("written");
    assert_eq!(desk.change(other).stage, Stage::Draft, "its base moved");
}

fn approved_by_nobody(desk: &mut Desk, shop: NamespaceId) -> ChangeId {
    let cid = desk.cid;
    let change = desk.draft(cid, shop, &[set("a", "2")]);
    desk.step(cid, change, ChangeStep::Submit).expect("submitted");
    change
}

#[test]
fn viewer_cannot_publish_in_direct_write_namespace() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    let (bob, cid, now) = (desk.bob, desk.cid, desk.sim.now);
    let [one, two] = ["a", "b"].map(|at| {
        let change = desk.draft(cid, shop, &[set(at, "1")]);
        desk.step(cid, change, ChangeStep::Submit).expect("submitted");
        change
    });
    let at = Some(now.plus(DurationMs::from_secs(60)));
    desk.step(cid, one, ChangeStep::Schedule { at }).expect("scheduled");
    desk.step(bob, two, ChangeStep::Schedule { at }).expect("scheduled");
    desk.sim.ok(Command::User(UserCommand::Set { person: cid, role: Some(Role::Viewer), hash: None }));
    assert_eq!(refusal(desk.step(cid, two, ChangeStep::Publish)).code(), "not_a_reviewer");
    desk.sim.wait(DurationMs::from_secs(60));
    let due = |change| Command::Config(ConfigCommand::Change { change, step: ChangeStep::PublishDue });
    assert_eq!(kinds(&desk.sim.ok(due(one))), ["change.suspended"], "nor what it scheduled before");
    assert_eq!(kinds(&desk.sim.ok(due(two))), ["change.published"]);
}

#[test]
fn only_participants_can_comment() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (ann, bob, cid) = (desk.ann, desk.bob, desk.cid);
    let change = desk.draft(cid, shop, &[set("a", "1")]);
    for person in [bob, cid] {
        desk.sim.ok(Command::User(UserCommand::Set { person, role: Some(Role::Viewer), hash: None }));
    }
    let hello = || ChangeStep::Comment { text: "hello".into() };
    desk.step(cid, change, hello()).expect("its author");
    let refused = refusal(desk.step(bob, change, hello()));
    assert_eq!(refused.code(), "not_a_reviewer");
    assert!(refused.to_string().contains("only reviewers and writers of"), "{refused}");
    let reviewers = Some(Reviewers { roles: [].into(), people: [bob].into() });
    desk.set_namespace(shop, Settings { reviewers, ..reviewed() });
    desk.step(bob, change, hello()).expect("a reviewer, whatever its role");
    desk.step(ann, change, hello()).expect("whoever writes");
}

#[test]
fn read_only_token_cannot_review_for_its_owner() {
    let mut desk = Desk::new();
    let (bob, cid) = (desk.bob, desk.cid);
    let reviewers = Some(Reviewers { roles: [].into(), people: [bob].into() });
    let shop = desk.namespace("shop", Settings { reviewers, ..reviewed() });
    let change = desk.draft(cid, shop, &[set("a", "1")]);
    desk.step(cid, change, ChangeStep::Submit).expect("submitted");
    let (revision, hash) = (desk.change(change).revision, desk.change(change).hash);
    for (nth, role, is_let) in [(1, Role::Viewer, false), (2, Role::Operator, true)] {
        let token = NewToken { name: crate::sim_cluster::name("t"), hash: [40 + nth; 32], expires: None };
        let holder = Holder::Person(bob);
        let issued =
            desk.sim.ok(Command::Token(TokenCommand::Issue { org: desk.sim.org, role, holder, token }));
        let Event::TokenIssued { token, .. } = issued[0] else { panic!("{issued:?}") };
        let found = &desk.sim.state.config.changes[&change];
        assert_eq!(can_approve(&desk.sim.state, found, Actor::Token(token), desk.sim.now), is_let);
        let step = ChangeStep::Approve { revision, hash };
        let command = Command::Config(ConfigCommand::Change { change, step });
        let settled = desk.sim.submit_as(Actor::Token(token), &command, None, None);
        let Handled::Decided { outcome, .. } = settled else { panic!("{settled:?}") };
        assert_eq!(outcome.is_ok(), is_let, "{outcome:?}");
    }
    let found = &desk.sim.state.config.changes[&change];
    assert!(!can_approve(&desk.sim.state, found, Actor::Person(bob), desk.sim.now), "once");
}

#[test]
fn weakening_review_rules_is_recorded() {
    let mut desk = Desk::new();
    let (bob, cid) = (desk.bob, desk.cid);
    let base = desk.namespace("base", Settings::default());
    let shop = desk.namespace("shop", reviewed());
    let seen = |desk: &Desk| desk.sim.views.config().lowered.count;
    let review =
        |people: &[PersonId]| Some(Reviewers { roles: [].into(), people: people.iter().copied().collect() });
    let defaults = Settings::default;
    for (nth, (settings, is_seen)) in [
        (Settings { approvals: Some(2), ..defaults() }, false),
        (Settings { approvals: Some(1), ..defaults() }, true),
        // Four eyes are two people, whatever else is asked for.
        (Settings { approvals: Some(0), ..defaults() }, false),
        (Settings { entries: Some(7), ..defaults() }, false),
        (Settings { direct: Some(true), ..defaults() }, true),
        (Settings { direct: Some(false), ..defaults() }, false),
        (Settings { reviewers: review(&[cid]), ..defaults() }, false),
        (Settings { four_eyes: Some(false), ..defaults() }, true),
        (Settings { approvals: Some(1), ..defaults() }, false),
        // Now reviewers can approve their own changes.
        (Settings { reviewers: review(&[bob, cid]), ..defaults() }, true),
        (Settings { reviewers: review(&[bob]), ..defaults() }, false),
    ]
    .into_iter()
    .enumerate()
    {
        let before = seen(&desk);
        desk.set_namespace(shop, settings);
        assert_eq!(seen(&desk) - before, u64::from(is_seen), "step {nth}");
    }
    let before = seen(&desk);
    let inherits = Some(Inherits::From(base));
    desk.change_namespace(shop, NamespaceChange { inherits, ..NamespaceChange::default() });
    assert_eq!(seen(&desk), before + 1, "values of others hold there now");
    for (namespace, count) in [(shop, before + 2), (base, before + 2)] {
        let shown = Content::of_namespace(&desk.sim.state, namespace);
        desk.sim.ok(Command::Config(ConfigCommand::DeleteNamespace { namespace, shown, confirmed: None }));
        assert_eq!(seen(&desk), count, "another one in its place has other rules");
    }
    let last = desk.sim.views.config().lowered.last.expect("the last one");
    assert!(last.event < desk.sim.state.head, "nobody reviewed anything in base");
}
