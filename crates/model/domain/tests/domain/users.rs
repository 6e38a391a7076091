//! `an_org_keeps_an_owner`, and what is revoked when a user is removed.

use crate::sim_cluster::{SimCluster, name, new_token, set_role};
use holdfast_domain::{
    Actor, Command, Handled, Rejection, Role, TokenCommand, UserCommand,
    state::{Holder, Identity, Scope},
};
use holdfast_types::{DurationMs, PersonId, TokenId};
use proptest::prelude::*;

fn remove(person: PersonId) -> Command {
    Command::User(UserCommand::Remove { person, hand_over: Default::default() })
}

fn revoke(token: TokenId) -> Command {
    Command::Token(TokenCommand::Revoke { token })
}

fn first(sim: &SimCluster) -> TokenId {
    sim.state.token_hashes[&[1; 32]]
}

#[test]
fn cannot_remove_last_owner_user_or_token() {
    let mut sim = SimCluster::new();
    let ann = sim.add_user("ann", Role::Owner);
    sim.ok(revoke(first(&sim)));
    // Her personal token is revoked with her, so it does not count as another owner.
    sim.issue_token(9, Role::Owner, Holder::Person(ann));
    assert_eq!(sim.submit(remove(ann)), Err(Rejection::LastOwner));
    assert_eq!(sim.submit(set_role(ann, Role::Admin)), Err(Rejection::LastOwner));
    let ci = sim.issue_token(8, Role::Owner, Holder::Service([].into()));
    sim.ok(set_role(ann, Role::Admin));
    assert_eq!(sim.submit(revoke(ci)), Err(Rejection::LastOwner));
    sim.add_user("bea", Role::Owner);
    sim.ok(revoke(ci));
}

#[test]
fn expired_token_does_not_count_as_owner() {
    let mut sim = SimCluster::new();
    let ann = sim.add_user("ann", Role::Owner);
    let ends = sim.now.plus(DurationMs::from_secs(60));
    sim.create_token(9, Role::Owner, Some(ends));
    sim.ok(revoke(first(&sim)));
    sim.wait(DurationMs::from_secs(60));
    assert_eq!(sim.submit(remove(ann)), Err(Rejection::LastOwner));
}

#[test]
fn removing_user_revokes_tokens_and_frees_name() {
    let mut sim = SimCluster::new();
    let ann = sim.add_user("ann", Role::Developer);
    let own = sim.issue_token(9, Role::Developer, Holder::Person(ann));
    let org = sim.org;
    let role = Role::Viewer;
    let again = Command::User(UserCommand::Add { org, name: name("ann"), role, hash: "h".into() });
    assert!(matches!(sim.submit(again.clone()), Err(Rejection::NameTaken { .. })));
    sim.ok(remove(ann));
    assert!(sim.state.tokens[&own].dead && !sim.state.token_hashes.contains_key(&[9; 32]));
    assert!(sim.state.people[&ann].hash.is_empty(), "nothing of the password is kept");
    for gone in [remove(ann), set_role(ann, Role::Viewer)] {
        assert!(matches!(sim.submit(gone), Err(Rejection::NotFound { .. })));
    }
    sim.ok(again);
    assert!(sim.state.people[&ann].removed.is_some());
}

#[test]
fn rejects_queued_command_of_removed_user() {
    let mut sim = SimCluster::new();
    let ann = sim.add_user("ann", Role::Owner);
    sim.ok(remove(ann));
    let command =
        Command::Token(TokenCommand::Create { org: sim.org, role: Role::Viewer, token: new_token(9) });
    let handled = sim.submit_as(Actor::Person(ann), &command, None, None);
    assert_eq!(handled, Handled::Rejected(Rejection::TokenDead));
}

fn identity(subject: &str) -> Identity {
    Identity { issuer: "https://login.example".into(), subject: subject.into() }
}

#[test]
fn identity_is_unique_and_ends_on_unlink_or_user_removal() {
    let mut sim = SimCluster::new();
    let ann = sim.add_user("ann", Role::Viewer);
    let bea = sim.add_user("bea", Role::Viewer);
    let link = |person, subject| Command::User(UserCommand::Link { person, identity: identity(subject) });
    sim.ok(link(ann, "1"));
    let linked = sim.state.people[&ann].link.clone().expect("linked").event;
    assert!(sim.state.people[&ann].proves(linked) && !sim.state.people[&bea].proves(linked));
    assert!(matches!(sim.submit(link(bea, "1")), Err(Rejection::LifeCycle { .. })), "hers");
    sim.ok(link(ann, "1"));
    assert!(sim.state.people[&ann].proves(linked), "the same again changes nothing");
    let own = sim.issue_token(9, Role::Viewer, Holder::Person(ann));
    sim.ok(link(ann, "1"));
    assert!(!sim.state.tokens[&own].dead);
    sim.ok(link(ann, "2"));
    assert!(sim.state.tokens[&own].dead, "the first identity may have created it");
    assert!(!sim.state.people[&ann].proves(linked), "another identity shuts what the first had opened");
    sim.ok(link(bea, "1"));
    sim.ok(Command::User(UserCommand::Unlink { person: bea }));
    sim.ok(Command::User(UserCommand::Unlink { person: bea }));
    sim.ok(remove(ann));
    assert!(sim.state.identities.is_empty() && sim.state.people[&ann].link.is_none());
    assert!(matches!(sim.submit(link(ann, "3")), Err(Rejection::NotFound { .. })));
    let long = Identity { subject: "s".repeat(256), ..identity("") };
    for wrong in [identity(""), long] {
        let wrong = Command::User(UserCommand::Link { person: bea, identity: wrong });
        assert!(matches!(sim.submit(wrong), Err(Rejection::Invalid { .. })));
    }
}

#[test]
fn rejects_queued_command_of_changed_user() {
    let mut sim = SimCluster::new();
    let ann = sim.add_user("ann", Role::Admin);
    let own = sim.issue_token(9, Role::Admin, Holder::Person(ann));
    sim.judged = Some(sim.state.head);
    let command =
        Command::Token(TokenCommand::Create { org: sim.org, role: Role::Viewer, token: new_token(8) });
    sim.submit_as(Actor::Person(ann), &command, None, None);
    sim.judged = Some(sim.state.head);
    sim.ok(set_role(ann, Role::Viewer));
    for actor in [Actor::Person(ann), Actor::Token(own)] {
        let handled = sim.submit_as(actor, &command, None, None);
        assert_eq!(handled, Handled::Rejected(Rejection::AuthorityMoved(name("ann"))));
    }
    // Later requests are authorized against the state at that time.
    sim.judged = Some(sim.state.head);
    assert!(matches!(sim.submit_as(Actor::Token(own), &command, None, None), Handled::Decided { .. }));
}

#[test]
fn rejects_stale_update_of_concurrently_changed_user() {
    let mut sim = SimCluster::new();
    let bob = sim.add_user("bob", Role::Viewer);
    sim.judged = Some(sim.state.head);
    sim.ok(set_role(bob, Role::Owner));
    let moved = || Err(Rejection::AuthorityMoved(name("bob")));
    let password = Command::User(UserCommand::Set { person: bob, role: None, hash: Some("other".into()) });
    assert_eq!(sim.submit(password.clone()), moved());
    assert_eq!(sim.submit(remove(bob)), moved());
    sim.judged = Some(sim.state.head);
    sim.ok(password);
}

#[test]
fn password_change_revokes_user_tokens() {
    let mut sim = SimCluster::new();
    let ann = sim.add_user("ann", Role::Developer);
    let own = sim.issue_token(9, Role::Developer, Holder::Person(ann));
    let other = sim.issue_token(8, Role::Developer, Holder::Service([].into()));
    sim.ok(set_role(ann, Role::Viewer));
    assert!(!sim.state.tokens[&own].dead, "another role ends no token");
    sim.ok(Command::User(UserCommand::Set { person: ann, role: None, hash: Some("other".into()) }));
    assert!(sim.state.tokens[&own].dead && !sim.state.tokens[&other].dead);
}

#[test]
fn machines_cannot_have_user_roles() {
    let mut sim = SimCluster::new();
    for role in [Role::Node, Role::Join, Role::MemberJoin] {
        let command =
            Command::User(UserCommand::Add { org: sim.org, name: name("m"), role, hash: "h".into() });
        assert!(matches!(sim.submit(command), Err(Rejection::Invalid { .. })));
        let holder = Holder::Service([].into());
        let token = new_token(9);
        let command = Command::Token(TokenCommand::Issue { org: sim.org, role, holder, token });
        assert!(matches!(sim.submit(command), Err(Rejection::Invalid { .. })));
    }
}

#[test]
fn scope_names_one_guarded_action() {
    let scope: Scope = "confirm:cluster.promote".parse().expect("a scope");
    assert_eq!(Scope::of_act("cluster promote three"), scope);
    assert_ne!(Scope::of_act("cluster remove three"), scope);
    for wrong in ["", "confirm:", "confirm:cluster", "confirm:*.*", "cluster.promote", "confirm:a.b.c"] {
        assert!(wrong.parse::<Scope>().is_err(), "{wrong}");
    }
}

/// Operations on owners, applied in any order.
#[derive(Clone, Copy, Debug)]
enum Step {
    Add(u8, bool),
    Demote(u8),
    Remove(u8),
    Issue(u8, bool),
    Revoke(u8),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        (0..4u8, any::<bool>()).prop_map(|(who, owner)| Step::Add(who, owner)),
        (0..4u8).prop_map(Step::Demote),
        (0..4u8).prop_map(Step::Remove),
        (0..4u8, any::<bool>()).prop_map(|(who, own)| Step::Issue(who, own)),
        (0..8u8).prop_map(Step::Revoke),
    ];
    prop::collection::vec(step, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// After any sequence of steps, an owner remains who can log in without help.
    #[test]
    fn at_least_one_owner_always_remains(steps in steps()) {
        let mut sim = SimCluster::new();
        let org = sim.org;
        let mut nth = 10u8;
        for step in steps {
            let user_name = |who: u8| name(["ann", "bea", "cid", "dan"][usize::from(who)]);
            let of = |sim: &SimCluster, who| sim.state.person_names.get(&user_name(who)).copied();
            let command = match step {
                Step::Add(who, owner) => {
                    let role = if owner { Role::Owner } else { Role::Viewer };
                    Some(Command::User(UserCommand::Add { org, name: user_name(who), role, hash: "h".into() }))
                }
                Step::Demote(who) => of(&sim, who).map(|person| set_role(person, Role::Admin)),
                Step::Remove(who) => of(&sim, who).map(remove),
                Step::Issue(who, own) => {
                    nth += 1;
                    let holder = match of(&sim, who).filter(|_| own) {
                        Some(person) => Holder::Person(person),
                        None => Holder::Service([].into()),
                    };
                    Some(Command::Token(TokenCommand::Issue { org, role: Role::Owner, holder, token: new_token(nth) }))
                }
                Step::Revoke(which) => {
                    let token = sim.state.tokens.keys().nth(usize::from(which)).copied();
                    token.map(revoke)
                }
            };
            command.map(|command| sim.submit(command));
            let people = sim.state.people.values();
            let person = people.into_iter().any(|person| person.is_present() && person.role == Role::Owner);
            let token = sim.state.tokens.values().any(|token| {
                let personal = matches!(token.holder, Some(Holder::Person(_)));
                token.role == Role::Owner && !personal && token.lives(sim.now)
            });
            prop_assert!(person || token, "after {step:?}");
        }
    }
}
