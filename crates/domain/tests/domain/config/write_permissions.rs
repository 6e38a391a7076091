//! Who writes in a namespace: decided when it is written, by what the namespace says then.

use super::{Desk, confirmed, refusal, reviewed, set};
use holdfast_domain::{
    Actor, Command, Content, Event, Handled, NewToken, Rejection, Role, TokenCommand, UserCommand,
    config::{
        ChangeStep, ConfigCommand, ConfigRefusal, NamespaceChange, Reviewers, RolloutStep, Setting, Settings,
    },
    state::Holder,
};
use holdfast_types::{NamespaceId, PersonId};

fn people(people: &[PersonId]) -> Reviewers {
    Reviewers { roles: [].into(), people: people.iter().copied().collect() }
}

fn name_writers(desk: &mut Desk, namespace: NamespaceId, writers: Reviewers) {
    let change = NamespaceChange { writers: Some(writers), ..NamespaceChange::default() };
    desk.change_namespace(namespace, change);
}

fn edit(text: &str) -> ChangeStep {
    ChangeStep::Edit { title: None, edits: vec![set("a", text)], drop: vec![], rebase: false }
}

#[test]
fn non_writer_cannot_write() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    let prod = desk.namespace("shop/prod", Settings::default());
    let (ann, cid) = (desk.ann, desk.cid);
    desk.write(prod, &[set("a", "0")]).expect("a developer writes where nothing is said");
    name_writers(&mut desk, shop, people(&[ann]));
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
        let refused = refusal(desk.says(cid, command));
        assert_eq!(refused.code(), "not_a_writer");
        assert!(refused.to_string().starts_with("only writers of shop/prod may "), "{refused}");
        assert!(refused.to_string().ends_with(": ann"), "{refused}");
    }
    desk.says(ann, write).expect("who is named writes");
    // What a namespace says itself is nearer, until it is to inherit again.
    name_writers(&mut desk, prod, Reviewers { roles: [Role::Developer].into(), people: [].into() });
    desk.write(prod, &[set("a", "2")]).expect("a developer");
    let inherit = [Setting::Writers].into();
    desk.change_namespace(prod, NamespaceChange { inherit, ..NamespaceChange::default() });
    assert_eq!(refusal(desk.write(prod, &[set("a", "3")])).code(), "not_a_writer");
}

#[test]
fn non_writer_reviewer_can_approve_and_publish_not_edit() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (ann, bob, cid) = (desk.ann, desk.bob, desk.cid);
    let change = desk.draft(cid, shop, &[set("a", "1")]);
    name_writers(&mut desk, shop, people(&[ann]));
    for (by, step) in
        [(cid, edit("2")), (cid, ChangeStep::Submit), (bob, edit("2")), (bob, ChangeStep::Submit)]
    {
        let refused = refusal(desk.step(by, change, step));
        assert!(matches!(refused, ConfigRefusal::NotAWriter { .. }), "{refused}");
    }
    desk.step(ann, change, ChangeStep::Submit).expect("submitted");
    desk.approve(bob, change).expect("approved");
    desk.step(bob, change, ChangeStep::Publish).expect("published");
    // Break-glass does not require being a writer either.
    let change = desk.draft(ann, shop, &[set("a", "2")]);
    let shown = Content::of_change(&desk.sim.state, change);
    let glass = ChangeStep::BreakGlass { shown, confirmed: confirmed("fire") };
    desk.step(bob, change, glass).expect("published");
    assert_eq!(desk.read(shop, "a").as_deref(), Some("2"));
}

#[test]
fn direct_mode_limits_publish_and_advance_to_writers() {
    let mut desk = Desk::new();
    let (ann, bob, cid) = (desk.ann, desk.bob, desk.cid);
    let shop = desk.namespace("shop", Settings { reviewers: Some(people(&[bob])), ..Settings::default() });
    let change = desk.draft(cid, shop, &[set("a", "1")]);
    desk.step(cid, change, ChangeStep::Submit).expect("submitted");
    name_writers(&mut desk, shop, people(&[ann]));
    assert_eq!(refusal(desk.step(cid, change, ChangeStep::Publish)).code(), "not_a_reviewer");
    desk.step(ann, change, ChangeStep::Publish).expect("a writer publishes");
    let stages = "canary".parse().expect("stages");
    let edits = vec![set("a", "2")];
    let write = ConfigCommand::WriteInStages { namespace: shop, edits, note: "".into(), stages };
    desk.says(ann, write).expect("begun");
    let finish = || ConfigCommand::Rollout { namespace: shop, release: 2, step: RolloutStep::Finish };
    assert_eq!(refusal(desk.says(cid, finish())).code(), "not_a_reviewer");
    desk.says(ann, finish()).expect("finished");
}

#[test]
fn writer_permission_is_checked_at_write_time() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    let (bob, cid, org) = (desk.bob, desk.cid, desk.sim.org);
    name_writers(&mut desk, shop, people(&[bob, cid]));
    let write = |text| {
        let edits = vec![set("a", text)];
        Command::Config(ConfigCommand::Write { namespace: shop, edits, note: "".into() })
    };
    // A personal token counts as its user only if it has the same permissions; a program's token matches no named user.
    let tokens = [
        (Holder::Person(bob), Role::Operator, true),
        (Holder::Person(bob), Role::Developer, false),
        (Holder::Service([].into()), Role::Operator, false),
    ];
    for (nth, (holder, role, is_let)) in (1..).zip(tokens) {
        let token = NewToken { name: crate::sim_cluster::name("t"), hash: [40 + nth; 32], expires: None };
        let issued = desk.sim.ok(Command::Token(TokenCommand::Issue { org, role, holder, token }));
        let Event::TokenIssued { token, .. } = issued[0] else { panic!("{issued:?}") };
        let settled = desk.sim.submit_as(Actor::Token(token), &write("1"), None, None);
        let Handled::Decided { outcome, .. } = settled else { panic!("{settled:?}") };
        assert_eq!(outcome.is_ok(), is_let, "{nth}: {outcome:?}");
    }
    desk.write(shop, &[set("a", "2")]).expect("cid is named");
    desk.sim.ok(Command::User(UserCommand::Set { person: cid, role: Some(Role::Viewer), hash: None }));
    let refused = refusal(desk.write(shop, &[set("a", "3")]));
    assert_eq!(refused.code(), "not_a_writer", "whose role only looks writes nowhere");
}

#[test]
fn setting_writers_does_not_count_as_weakening_review() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", reviewed());
    let (ann, cid) = (desk.ann, desk.cid);
    let set = |change| ConfigCommand::SetNamespace { namespace: shop, change };
    let both = NamespaceChange {
        settings: Some(Settings { entries: Some(7), ..Settings::default() }.into()),
        writers: Some(people(&[ann])),
        ..NamespaceChange::default()
    };
    let events = desk.says(ann, set(both.clone())).expect("set");
    let kinds: Vec<&str> = events.iter().map(Event::kind).collect();
    assert_eq!(kinds, ["namespace.set", "namespace.writers_set"]);
    assert_eq!(desk.sim.state.config.namespaces[&shop].changed, desk.sim.state.head);
    assert!(desk.says(ann, set(both)).expect("again").is_empty());
    name_writers(&mut desk, shop, people(&[ann, cid]));
    assert_eq!(desk.sim.views.config().lowered.count, 0, "what they write is reviewed as before");
    let looks = Reviewers { roles: [Role::Viewer].into(), people: [].into() };
    for (writers, code) in [
        (people(&[]), "invalid_request"),
        (looks, "invalid_request"),
        (people(&[PersonId::from_u128(1)]), "not_found"),
    ] {
        let change = NamespaceChange { writers: Some(writers), ..NamespaceChange::default() };
        let refused: Rejection = desk.says(ann, set(change)).expect_err("nobody who could write");
        assert_eq!(refused.code(), code, "{refused}");
    }
}
