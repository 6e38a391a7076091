//! Cluster members: admitted once with a join secret, and removed permanently.

use crate::sim_cluster::{SimCluster, confirmed, name, new_token};
use holdfast_domain::{
    Actor, ClusterCommand, Command, Done, Event, Handled, NewMember, NewToken, NodeCommand, Rejection, Role,
};
use holdfast_types::{
    ByteSize, DurationMs, MilliCpu, NodeId, RequestId, Timestamp, TokenId, limits, plan::Capacity,
};

const SECRET: [u8; 32] = [5; 32];
const FIRST: NodeId = NodeId::from_u128(77);

fn member(text: &str, peer: &str) -> NewMember {
    NewMember { name: name(text), peer: peer.into(), api: "https://one.example:7070".into(), votes: true }
}

/// A cluster of one member, with the join secret `SECRET`.
fn sim() -> SimCluster {
    let mut sim = SimCluster::new();
    sim.ok(found(FIRST, false));
    secret(&mut sim, SECRET, None);
    sim
}

fn found(node: NodeId, recovered: bool) -> Command {
    Command::Cluster(ClusterCommand::FoundMember { node, member: member("one", "10.0.0.1:7071"), recovered })
}

fn secret(sim: &mut SimCluster, hash: [u8; 32], expires: Option<Timestamp>) {
    let token = NewToken { name: name("join"), hash, expires };
    sim.ok(Command::Cluster(ClusterCommand::CreateJoin { token }));
}

fn admit(sim: &mut SimCluster, hash: [u8; 32], new: NewMember) -> Result<NodeId, Rejection> {
    let events = sim.submit(Command::Cluster(ClusterCommand::AdmitMember { secret: hash, member: new }))?;
    match &events[..] {
        [Event::MemberAdmitted { node, .. }] => Ok(*node),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_member_is_admitted_once_for_each_secret() {
    let mut sim = sim();
    let two = admit(&mut sim, SECRET, member("two", "[fd00::2]:7071")).expect("admitted");
    assert_ne!(two, FIRST);
    let found = &sim.state.members[&two];
    assert_eq!((found.name.as_str(), found.votes, found.is_present()), ("two", true, true));
    assert_eq!(found.admitted, sim.state.head);
    let again = admit(&mut sim, SECRET, member("three", "10.0.0.3:7071")).expect_err("used up");
    assert_eq!(again, Rejection::TokenDead);
    let end = sim.now.plus(DurationMs::from_secs(60));
    secret(&mut sim, [6; 32], Some(end));
    sim.wait(DurationMs::from_secs(60));
    let late = admit(&mut sim, [6; 32], member("three", "10.0.0.3:7071")).expect_err("expired");
    assert_eq!(late, Rejection::JoinExpired { end, now: sim.now });
    assert_eq!(sim.state.members.len(), 2);
}

#[test]
fn join_token_kinds_are_not_interchangeable() {
    let mut sim = sim();
    sim.ok(Command::Node(NodeCommand::CreateJoin { token: new_token(6) }));
    let of_member = sim.state.token_hashes[&SECRET];
    let of_node = sim.state.token_hashes[&[6; 32]];
    assert_eq!(sim.state.tokens[&of_member].role, Role::MemberJoin);
    let crossed = admit(&mut sim, [6; 32], member("two", "10.0.0.2:7071"));
    assert_eq!(crossed, Err(Rejection::TokenDead));
    let enrol = |join| {
        Command::Node(NodeCommand::Enrol {
            addressing: Default::default(),
            join,
            name: name("n1"),
            roles: Default::default(),
            capacity: Capacity { memory: ByteSize::from_mib(64), cpu: MilliCpu::new(100) },
            labels: Default::default(),
            credential: [9; 32],
        })
    };
    assert_eq!(sim.submit(enrol(of_member)), Err(Rejection::TokenDead));
    sim.ok(enrol(of_node));
    admit(&mut sim, SECRET, member("two", "10.0.0.2:7071")).expect("still good");
}

/// The join token is single-use and is also the request's actor: a retry must still get the original
/// response.
#[test]
fn retried_request_returns_same_member() {
    let mut sim = sim();
    let actor = Actor::Token(sim.state.token_hashes[&SECRET]);
    let request = Some((RequestId::from_parts(sim.now, 1), [1; 32]));
    let new = member("two", "10.0.0.2:7071");
    let command = Command::Cluster(ClusterCommand::AdmitMember { secret: SECRET, member: new });
    let node = match sim.submit_as(actor, &command, request, None) {
        Handled::Decided { outcome: Ok(Done { node: Some(node), .. }), .. } => node,
        other => panic!("{other:?}"),
    };
    match sim.submit_as(actor, &command, request, None) {
        Handled::Repeated(decided) => {
            let holdfast_domain::Verdict::Executed(done) = decided.verdict else { panic!("{decided:?}") };
            assert_eq!(done.node, Some(node));
        }
        other => panic!("{other:?}"),
    }
    let other = Some((RequestId::from_parts(sim.now, 2), [1; 32]));
    let handled = sim.submit_as(actor, &command, other, None);
    assert!(matches!(handled, Handled::Decided { outcome: Err(Rejection::TokenDead), .. }), "{handled:?}");
    assert_eq!(sim.state.members.len(), 2);
}

#[test]
fn a_removed_member_stays_removed_and_its_name_is_free() {
    let mut sim = sim();
    let two = admit(&mut sim, SECRET, member("two", "10.0.0.2:7071")).expect("admitted");
    let remove = |node| Command::Cluster(ClusterCommand::RemoveMember { node, confirmed: confirmed("sold") });
    let events = sim.ok(remove(two));
    assert!(matches!(&events[..], [Event::MemberRemoved { confirmed, .. }] if confirmed.reason == "sold"));
    assert_eq!(sim.state.members[&two].removed, Some(sim.state.head));
    assert!(sim.ok(remove(two)).is_empty(), "removing twice is removing once");
    secret(&mut sim, [6; 32], None);
    let again = admit(&mut sim, [6; 32], member("two", "10.0.0.2:7071")).expect("the name is free");
    assert_ne!(again, two, "an id is never used twice");
    assert!(!sim.state.members[&two].is_present());
    let unknown = sim.submit(remove(NodeId::from_u128(1))).expect_err("no such member");
    assert_eq!(unknown.code(), "not_found");
}

#[test]
fn the_only_voter_is_not_removed() {
    let mut sim = sim();
    let reader = NewMember { votes: false, ..member("two", "10.0.0.2:7071") };
    let two = admit(&mut sim, SECRET, reader).expect("admitted");
    let remove = |node| Command::Cluster(ClusterCommand::RemoveMember { node, confirmed: confirmed("") });
    let refused = sim.submit(remove(FIRST)).expect_err("the only voter");
    assert_eq!(refused.to_string(), "member one is the only voter, so it cannot be removed");
    sim.ok(remove(two));
}

#[test]
fn names_and_addresses_must_be_unique_and_valid() {
    let mut sim = sim();
    let mut refused = |new: NewMember| admit(&mut sim, SECRET, new).expect_err("refused").code();
    assert_eq!(refused(member("one", "10.0.0.2:7071")), "name_taken");
    assert_eq!(refused(member("two", "10.0.0.1:7071")), "conflict");
    let long = format!("{}:1", "a".repeat(holdfast_domain::ADDRESS_CHARS));
    for peer in ["", "host", "host:", ":1", "host:0", "host:65536", "a b:1", "fd00::1:7071", "ü:1", &long] {
        assert_eq!(refused(member("two", peer)), "invalid_request", "{peer:?}");
    }
    for api in ["one.example", "ftp://one", "http://a b"] {
        let new = NewMember { api: api.into(), ..member("two", "10.0.0.2:7071") };
        assert_eq!(refused(new), "invalid_request", "{api:?}");
    }
    for nth in 1..limits::MEMBERS {
        let hash = [100 + nth as u8; 32];
        secret(&mut sim, hash, None);
        admit(&mut sim, hash, member(&format!("m{nth}"), &format!("10.1.0.{nth}:7071"))).expect("admitted");
    }
    let full = admit(&mut sim, SECRET, member("two", "10.0.0.2:7071")).expect_err("full");
    assert_eq!(full.code(), "too_many");
}

#[test]
fn recovering_server_is_member_despite_earlier_admission() {
    let mut sim = sim();
    admit(&mut sim, SECRET, member("two", "10.0.0.2:7071")).expect("admitted");
    let own = NodeId::from_u128(78);
    let new = |recovered| {
        let member = member("three", "10.0.0.3:7071");
        Command::Cluster(ClusterCommand::FoundMember { node: own, member, recovered })
    };
    assert_eq!(sim.submit(new(false)), Err(Rejection::Begun));
    assert_eq!(sim.ok(new(true)).len(), 1);
    assert!(sim.state.members[&own].is_present());
    assert!(sim.ok(new(true)).is_empty(), "once");
}

#[test]
fn only_platform_bootstraps_cluster_and_only_once() {
    let mut sim = SimCluster::new();
    let found = |node| found(node, false);
    let stranger = Actor::Token(TokenId::from_u128(1));
    assert_eq!(sim.decide_as(stranger, &found(FIRST)), Err(Rejection::Begun));
    sim.ok(found(FIRST));
    assert!(sim.ok(found(FIRST)).is_empty(), "repeated at every start");
    assert_eq!(sim.submit(found(NodeId::from_u128(78))), Err(Rejection::Begun));
}

#[test]
fn guarded_action_writes_bounded_audit_record() {
    let mut sim = sim();
    let record = |act: &str, reason: &str| {
        let act = act.into();
        let target = "one".into();
        Command::Cluster(ClusterCommand::ConfirmAct { act, target, confirmed: confirmed(reason) })
    };
    let before = sim.state.cluster_sequence;
    let events = sim.ok(record("cluster handover", "planned"));
    assert!(matches!(&events[..], [Event::ActionConfirmed { target, .. }] if target == "one"));
    assert_eq!(sim.state.cluster_sequence, before + 1);
    let long = "x".repeat(limits::REASON_CHARS + 1);
    assert_eq!(sim.submit(record("cluster handover", &long)).expect_err("too long").code(), "too_many");
    for act in ["", "two\nlines", &"x".repeat(holdfast_domain::ACTION_NAME_CHARS + 1)] {
        assert_eq!(sim.submit(record(act, "")).expect_err("no name").code(), "invalid_request");
    }
}
