//! Events, commands and a core over a log in memory, for the tests of all crates of the server.

use crate::{
    command_result::CommandResult,
    writer::{Core, Driver},
};
use holdfast_domain::{
    Actor, Command, Envelope, Event, codec,
    config::{ConfigCommand, Edit, Inherits, Put, Value},
};
use holdfast_log::{
    Batch, Log as _, MemoryLog,
    cluster::{Member, Status},
};
use holdfast_os::{OsRandom, SimClock};
use holdfast_types::{
    Epoch, EventId, Generation, Index, NodeId, OrgId, Term, Timestamp, ValueKind,
    plan::{Lease, Listening, NodeRole},
};
use std::{collections::BTreeMap, sync::Arc};

pub const START: Timestamp = Timestamp::from_ms(1_763_673_600_000);
pub const ORG: OrgId = OrgId::from_u128(1);

pub fn id(number: u128) -> NodeId {
    NodeId::from_u128(number)
}

pub fn envelope(id: EventId, event: Event) -> Envelope {
    let epoch = Epoch::new(1);
    let actor = Actor::System;
    Envelope { id, epoch, at: START, actor, request: None, cause: None, sequence: 1, scope: None, event }
}

pub async fn log_with(events: impl IntoIterator<Item = Event>) -> Arc<MemoryLog> {
    let log = Arc::new(MemoryLog::new());
    for event in events {
        let head = log.head().event;
        let batch = Batch::new(vec![codec::encode(&envelope(head.next(), event)).into()]);
        log.append(head, batch).await.expect("appends");
    }
    log
}

pub fn clock() -> Arc<SimClock> {
    Arc::new(SimClock::new(START))
}

/// The core executes commands only while its driver runs.
pub fn open_core(log: Arc<MemoryLog>, clock: Arc<SimClock>) -> (Core, Driver) {
    Core::open(log, clock, Arc::new(OsRandom)).expect("a valid log")
}

pub async fn execute(core: &Core, command: Command) {
    let answer = core.submit(command, Actor::System, None).await;
    assert!(matches!(answer, CommandResult::Executed { .. }), "{answer:?}");
}

pub fn create_namespace(org: OrgId, path: &str, inherits: Inherits) -> ConfigCommand {
    let path = path.parse().expect("a path");
    let description = "".into();
    let settings = Arc::default();
    ConfigCommand::CreateNamespace { org, path, inherits, description, settings, writers: None }
}

pub fn put(text: &str) -> Put {
    Put::Set(Arc::new(Value::new(ValueKind::String, text.as_bytes(), "", &[]).expect("a value")))
}

pub fn edit(key: &str, text: &str) -> Edit {
    Edit { key: key.parse().expect("a key"), put: put(text), expect: None }
}

/// The lease of a role that has no plan and runs nothing.
pub fn empty_lease(role: NodeRole) -> Lease {
    Lease {
        role,
        generation: Generation::ZERO,
        held: None,
        pressure: None,
        running: Vec::new(),
        asleep: Default::default(),
        wakes: Default::default(),
        usage: Default::default(),
        unapplied_caps: Vec::new(),
        notes: BTreeMap::new(),
        draining: Vec::new(),
        draining_requests: Vec::new(),
        ports: Listening::default(),
        images: None,
        volumes: None,
        microvms: None,
        no_user_namespaces: None,
        layers: Vec::new(),
        builds: None,
        instance_sources_digest: None,
        answers: None,
    }
}

/// A cluster whose leader is member 1.
pub fn status(voters: &[u128], learners: &[u128], matched: &[(u128, u64)]) -> Status {
    let all = voters.iter().chain(learners);
    Status {
        leader: Some(id(1)),
        term: Term::new(1),
        voters: voters.iter().map(|number| id(*number)).collect(),
        stable_voters: voters.iter().map(|number| id(*number)).collect(),
        members: all.map(|number| (id(*number), member(&format!("m{number}")))).collect(),
        matched: matched.iter().map(|(number, at)| (id(*number), Index::new(*at))).collect(),
        own: id(1),
        quorum_silent: None,
        last_contact: None,
        epoch: holdfast_types::Epoch::new(1),
        committed: Index::new(9),
        event: EventId::new(9),
        fenced: None,
        short_of_space: false,
        aside: Vec::new(),
        state: holdfast_types::MemberRole::Leader,
    }
}

pub fn member(name: &str) -> Member {
    Member { name: name.into(), peer: format!("{name}:7071"), api: String::new() }
}
