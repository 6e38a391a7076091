//! Write permissions of a namespace, checked against its settings at the time of the write.

use super::{Fixture, edit, path, people, refusal, reviewed, set};
use crate::sim_cluster::{confirmed, kinds, set_role};
use holdfast_domain::{
    Actor, Command, Content, Rejection, Role,
    config::{
        ChangeStep, ConfigCommand, ConfigRefusal, NamespaceChange, Reviewers, RolloutStep, Setting, Settings,
    },
    state::Holder,
};
use holdfast_types::{NamespaceId, PersonId};

fn name_writers(fixture: &mut Fixture, namespace: NamespaceId, writers: Reviewers) {
    let change = NamespaceChange { writers: Some(writers), ..NamespaceChange::default() };
    fixture.change_namespace(namespace, change);
}

#[test]
fn non_writer_cannot_write() {
    let (mut fixture, [shop, prod]) = Fixture::with_namespaces(["shop", "shop/prod"]);
    let ann = fixture.ann;
    let cid = fixture.cid;
    fixture.write(prod, &[set("a", "0")]).expect("a developer writes by default");
    name_writers(&mut fixture, shop, people(&[ann]));
    let edits = vec![set("a", "1")];
    let write = ConfigCommand::Write { namespace: prod, edits: edits.clone(), note: "".into() };
    let stages = "10%".parse().expect("stages");
    let all = [
        write.clone(),
        ConfigCommand::OnlyIf { namespace: prod, versions: Vec::new(), write: Box::new(write.clone()) },
        ConfigCommand::WriteInStages { namespace: prod, edits: edits.clone(), note: "".into(), stages },
        ConfigCommand::Draft { namespace: prod, title: "a change".into(), edits },
    ];
    for command in all {
        let refused = refusal(fixture.send(cid, command));
        let ConfigRefusal::NotAWriter { path: closed, writers, .. } = refused else { panic!("{refused:?}") };
        assert_eq!((closed, writers.as_str()), (path("shop/prod"), "ann"));
    }
    fixture.send(ann, write).expect("a named writer");
    // A namespace's own setting overrides the inherited one until it is reset.
    name_writers(&mut fixture, prod, Reviewers { roles: [Role::Developer].into(), people: [].into() });
    fixture.write(prod, &[set("a", "2")]).expect("a developer");
    let inherit = [Setting::Writers].into();
    fixture.change_namespace(prod, NamespaceChange { inherit, ..NamespaceChange::default() });
    assert_eq!(refusal(fixture.write(prod, &[set("a", "3")])).code(), "not_a_writer");
}

#[test]
fn non_writer_reviewer_can_approve_and_publish_not_edit() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let ann = fixture.ann;
    let bob = fixture.bob;
    let cid = fixture.cid;
    let change = fixture.draft(cid, shop, &[set("a", "1")]);
    name_writers(&mut fixture, shop, people(&[ann]));
    for (by, step) in
        [(cid, edit("a", "2")), (cid, ChangeStep::Submit), (bob, edit("a", "2")), (bob, ChangeStep::Submit)]
    {
        let refused = refusal(fixture.step(by, change, step));
        assert!(matches!(refused, ConfigRefusal::NotAWriter { .. }), "{refused}");
    }
    fixture.step(ann, change, ChangeStep::Submit).expect("submitted");
    fixture.approve(bob, change).expect("approved");
    fixture.step(bob, change, ChangeStep::Publish).expect("published");
    // Break-glass does not require being a writer either.
    let change = fixture.draft(ann, shop, &[set("a", "2")]);
    let shown = Content::of_change(&fixture.sim.state, change);
    let glass = ChangeStep::BreakGlass { shown, confirmed: confirmed("fire") };
    fixture.step(bob, change, glass).expect("published");
    assert_eq!(fixture.read(shop, "a").as_deref(), Some("2"));
}

#[test]
fn direct_mode_limits_publish_and_advance_to_writers() {
    let mut fixture = Fixture::new();
    let ann = fixture.ann;
    let bob = fixture.bob;
    let cid = fixture.cid;
    let shop = fixture.namespace("shop", Settings { reviewers: Some(people(&[bob])), ..Settings::default() });
    let change = fixture.propose(cid, shop, &[set("a", "1")]);
    name_writers(&mut fixture, shop, people(&[ann]));
    assert_eq!(refusal(fixture.step(cid, change, ChangeStep::Publish)).code(), "not_a_reviewer");
    fixture.step(ann, change, ChangeStep::Publish).expect("a writer publishes");
    let stages = "canary".parse().expect("stages");
    let edits = vec![set("a", "2")];
    let write = ConfigCommand::WriteInStages { namespace: shop, edits, note: "".into(), stages };
    fixture.send(ann, write).expect("begun");
    let finish = || ConfigCommand::Rollout { namespace: shop, release: 2, step: RolloutStep::Finish };
    assert_eq!(refusal(fixture.send(cid, finish())).code(), "not_a_reviewer");
    fixture.send(ann, finish()).expect("finished");
}

#[test]
fn writer_permission_is_checked_at_write_time() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    let bob = fixture.bob;
    let cid = fixture.cid;
    name_writers(&mut fixture, shop, people(&[bob, cid]));
    let write = |text| {
        let edits = vec![set("a", text)];
        Command::Config(ConfigCommand::Write { namespace: shop, edits, note: "".into() })
    };
    // A personal token counts as its user only if it has the same permissions; a program's token matches no
    // named user.
    let tokens = [
        (Holder::Person(bob), Role::Operator, true),
        (Holder::Person(bob), Role::Developer, false),
        (Holder::Service([].into()), Role::Operator, false),
    ];
    for (nth, (holder, role, is_allowed)) in (1..).zip(tokens) {
        let token = fixture.sim.issue_token(40 + nth, role, holder);
        let outcome = fixture.sim.decide_as(Actor::Token(token), &write("1"));
        assert_eq!(outcome.is_ok(), is_allowed, "{nth}: {outcome:?}");
    }
    fixture.write(shop, &[set("a", "2")]).expect("cid is named");
    fixture.sim.ok(set_role(cid, Role::Viewer));
    let refused = refusal(fixture.write(shop, &[set("a", "3")]));
    assert_eq!(refused.code(), "not_a_writer", "a viewer cannot write");
}

#[test]
fn setting_writers_does_not_count_as_weakening_review() {
    let (mut fixture, shop) = Fixture::with_shop(reviewed());
    let ann = fixture.ann;
    let cid = fixture.cid;
    let set = |change| ConfigCommand::SetNamespace { namespace: shop, change };
    let both = NamespaceChange {
        settings: Some(Settings { entries: Some(7), ..Settings::default() }.into()),
        writers: Some(people(&[ann])),
        ..NamespaceChange::default()
    };
    let events = fixture.send(ann, set(both.clone())).expect("set");
    assert_eq!(kinds(&events), ["namespace.set", "namespace.writers_set"]);
    assert_eq!(fixture.sim.state.config.namespaces[&shop].changed, fixture.sim.state.head);
    assert!(fixture.send(ann, set(both)).expect("again").is_empty());
    name_writers(&mut fixture, shop, people(&[ann, cid]));
    assert_eq!(fixture.sim.views.config().lowered.count, 0, "what they write is reviewed as before");
    let looks = Reviewers { roles: [Role::Viewer].into(), people: [].into() };
    for (writers, code) in [
        (people(&[]), "invalid_request"),
        (looks, "invalid_request"),
        (people(&[PersonId::from_u128(1)]), "not_found"),
    ] {
        let change = NamespaceChange { writers: Some(writers), ..NamespaceChange::default() };
        let refused: Rejection = fixture.send(ann, set(change)).expect_err("no valid writer");
        assert_eq!(refused.code(), code, "{refused}");
    }
}
