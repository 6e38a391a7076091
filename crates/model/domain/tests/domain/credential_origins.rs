//! `credentials_do_not_outgrow_their_setter`: what a grant of roles ends, and what it keeps.

use crate::sim_cluster::{SimCluster, kinds, name, new_token};
use holdfast_domain::{
    AccessCommand, Actor, Command, NodeCommand, Rejection, Role, TokenCommand, UserCommand,
    state::{Holder, Identity},
};
use holdfast_types::{
    ByteSize, MilliCpu, PersonId, TokenId,
    plan::{Capacity, NodeRole},
};

const BLOG: &str = "app:acme/blog";
const ORG: &str = "org:acme";
const CLUSTER: &str = "cluster";

/// A cluster with its first token, an admin of the app `blog`, and a developer of that app. The first token created both.
struct Fixture {
    sim: SimCluster,
    owner: Actor,
    admin: PersonId,
    user: PersonId,
}

impl Fixture {
    fn new() -> Self {
        let mut sim = SimCluster::new();
        let owner = Actor::Token(sim.state.token_hashes[&[1; 32]]);
        let admin = add_user(&mut sim, owner, "admin", Role::Admin, BLOG);
        let user = add_user(&mut sim, owner, "user", Role::Developer, BLOG);
        Self { sim, owner, admin, user }
    }

    fn run(&mut self, by: PersonId, command: Command) {
        self.sim.submit_by(Actor::Person(by), command).expect("executed");
    }

    /// The kinds of events of a grant by the first token.
    fn grant(&mut self, user: PersonId, role: Role, on: &str) -> Vec<&'static str> {
        kinds(&self.sim.submit_by(self.owner, grant(Actor::Person(user), role, on)).expect("granted"))
    }

    /// A token that the user creates in a session.
    fn own_token(&mut self, hash: u8) -> TokenId {
        let holder = Holder::Person(self.user);
        let issue =
            TokenCommand::Issue { org: self.sim.org, role: Role::Developer, holder, token: new_token(hash) };
        self.run(self.user, Command::Token(issue));
        self.sim.state.token_hashes[&[hash; 32]]
    }
}

fn scoped(create: Command, role: Role, on: &str) -> Command {
    let roles = [(on.parse().expect("a scope"), role)].into();
    Command::Access(AccessCommand::Scoped { create: Box::new(create), roles })
}

fn add_user(sim: &mut SimCluster, by: Actor, user: &str, role: Role, on: &str) -> PersonId {
    let add = Command::User(UserCommand::Add { org: sim.org, name: name(user), role, hash: "hash".into() });
    sim.submit_by(by, scoped(add, role, on)).expect("added");
    sim.state.person_names[&name(user)]
}

fn grant(holder: Actor, role: Role, on: &str) -> Command {
    Command::Access(AccessCommand::Grant { holder, role: Some(role), on: vec![on.parse().expect("a scope")] })
}

fn password(person: PersonId) -> Command {
    Command::User(UserCommand::Set { person, role: None, hash: Some("other".into()) })
}

fn link(person: PersonId) -> Command {
    let identity = Identity { issuer: "https://login.example".into(), subject: "1".into() };
    Command::User(UserCommand::Link { person, identity })
}

#[test]
fn promotion_of_a_user_that_an_owner_set_up_ends_nothing() {
    let mut fixture = Fixture::new();
    let user = fixture.user;
    fixture.sim.submit_by(fixture.owner, link(user)).expect("linked");
    fixture.run(user, password(user));
    fixture.own_token(9);
    assert_eq!(fixture.grant(user, Role::Owner, ORG), ["roles.set"]);
    assert_eq!(fixture.grant(user, Role::Owner, CLUSTER), ["roles.set"]);
}

#[test]
fn grant_ends_only_what_its_setter_could_not_have_given() {
    let mut fixture = Fixture::new();
    let user = fixture.user;
    let earlier = fixture.own_token(8);
    fixture.run(fixture.admin, link(user));
    let later = fixture.own_token(9);
    assert_eq!(fixture.grant(user, Role::Operator, BLOG), ["roles.set"]);
    assert_eq!(fixture.grant(user, Role::Viewer, ORG), ["roles.set", "user.unlinked", "token.revoked"]);
    let state = &fixture.sim.state;
    assert!(state.tokens[&later].dead && !state.tokens[&earlier].dead);
    assert!(state.identities.is_empty() && !state.people[&user].hash.is_empty());
    fixture.sim.assert_replays();
}

#[test]
fn what_a_user_sets_inherits_the_setter_of_its_login() {
    let mut fixture = Fixture::new();
    let user = fixture.user;
    fixture.run(fixture.admin, password(user));
    fixture.run(user, password(user));
    fixture.run(user, link(user));
    fixture.own_token(9);
    let session = fixture.sim.state.people[&user].password;
    let ended = ["roles.set", "user.password_changed", "user.unlinked", "token.revoked"];
    assert_eq!(fixture.grant(user, Role::Owner, ORG), ended);
    let person = &fixture.sim.state.people[&user];
    assert!(person.hash.is_empty() && !person.proves(session));
}

#[test]
fn new_role_with_new_password_ends_only_the_link() {
    let mut fixture = Fixture::new();
    let user = fixture.user;
    fixture.run(fixture.admin, password(user));
    fixture.run(fixture.admin, link(user));
    let set = UserCommand::Set { person: user, role: Some(Role::Owner), hash: Some("new".into()) };
    let events = fixture.sim.submit_by(fixture.owner, Command::User(set)).expect("changed");
    assert_eq!(kinds(&events), ["user.role_changed", "user.unlinked", "user.password_changed"]);
    assert_eq!(fixture.grant(user, Role::Owner, CLUSTER), ["roles.set"]);
}

#[test]
fn setter_needs_the_authority_both_then_and_now() {
    let mut fixture = Fixture::new();
    let user = fixture.user;
    let admin = fixture.admin;
    fixture.run(admin, link(user));
    fixture.grant(admin, Role::Owner, ORG);
    assert_eq!(fixture.grant(user, Role::Viewer, ORG), ["roles.set", "user.unlinked"]);
    fixture.run(admin, link(user));
    fixture.sim.ok(Command::User(UserCommand::Remove { person: admin, hand_over: Default::default() }));
    assert_eq!(fixture.grant(user, Role::Developer, ORG), ["roles.set", "user.unlinked"]);
}

#[test]
fn role_that_a_user_could_take_itself_ends_nothing() {
    let mut fixture = Fixture::new();
    let owner = fixture.owner;
    let ann = add_user(&mut fixture.sim, owner, "ann", Role::Owner, CLUSTER);
    fixture.run(ann, grant(Actor::Person(ann), Role::Owner, ORG));
    let token = fixture.sim.state.token_hashes[&[1; 32]];
    fixture.run(ann, Command::Token(TokenCommand::Revoke { token }));
    fixture.run(ann, Command::Access(AccessCommand::CreateOrg { name: name("two") }));
    fixture.run(ann, grant(Actor::Person(ann), Role::Admin, "app:two/shop"));
    assert!(!fixture.sim.state.people[&ann].hash.is_empty());
}

#[test]
fn grant_cannot_lock_out_a_user_of_a_higher_rank() {
    let mut fixture = Fixture::new();
    let owner = fixture.owner;
    let user = fixture.user;
    fixture.grant(user, Role::Owner, BLOG);
    fixture.run(fixture.admin, password(user));
    let of_org = add_user(&mut fixture.sim, owner, "ann", Role::Admin, ORG);
    let command = grant(Actor::Person(user), Role::Viewer, ORG);
    assert_rejected!(fixture.sim.submit_by(Actor::Person(of_org), command), Rejection::LifeCycle { .. });
}

#[test]
fn token_gets_no_role_that_its_creator_could_not_give() {
    let mut fixture = Fixture::new();
    let create = TokenCommand::Create { org: fixture.sim.org, role: Role::Viewer, token: new_token(9) };
    fixture.run(fixture.admin, scoped(Command::Token(create), Role::Viewer, BLOG));
    let token = Actor::Token(fixture.sim.state.token_hashes[&[9; 32]]);
    assert_eq!(
        fixture
            .sim
            .submit_by(fixture.owner, grant(token, Role::Developer, BLOG))
            .map(|events| kinds(&events)),
        Ok(vec!["roles.set"])
    );
    let wider = fixture.sim.submit_by(fixture.owner, grant(token, Role::Viewer, ORG));
    assert_rejected!(wider, Rejection::LifeCycle { .. });
}

#[test]
fn join_token_works_only_while_its_creator_has_the_role() {
    let mut fixture = Fixture::new();
    let owner = fixture.owner;
    let operator = add_user(&mut fixture.sim, owner, "olga", Role::Operator, CLUSTER);
    fixture.run(operator, Command::Node(NodeCommand::CreateJoin { token: new_token(9) }));
    let enrol = Command::Node(NodeCommand::Enrol {
        join: fixture.sim.state.token_hashes[&[9; 32]],
        name: name("new"),
        roles: [NodeRole::Agent].into(),
        capacity: Capacity { memory: ByteSize::from_mib(64), cpu: MilliCpu::new(1000) },
        labels: Default::default(),
        addressing: Default::default(),
        credential: [8; 32],
    });
    fixture.grant(operator, Role::Viewer, CLUSTER);
    assert_eq!(fixture.sim.submit(enrol.clone()), Err(Rejection::TokenDead));
    fixture.grant(operator, Role::Operator, CLUSTER);
    fixture.sim.ok(enrol);
}
