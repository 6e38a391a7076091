//! Events, commands and a core over a log in memory, for the unit tests.

use crate::core::{Answer, Core, Driver};
use holdfast_domain::{
    Actor, Command, Envelope, Event, codec,
    config::{ConfigCommand, Edit, Inherits, Put, Value},
};
use holdfast_log::{Batch, Log as _, MemoryLog};
use holdfast_rt::{OsRandom, SimClock};
use holdfast_types::{
    Epoch, EventId, Generation, NodeId, OrgId, Timestamp, ValueKind,
    plan::{Lease, Listening, NodeRole},
};
use std::{collections::BTreeMap, sync::Arc};

pub(crate) const START: Timestamp = Timestamp::from_ms(1_763_673_600_000);
pub(crate) const ORG: OrgId = OrgId::from_u128(1);

pub(crate) fn id(number: u128) -> NodeId {
    NodeId::from_u128(number)
}

pub(crate) fn envelope(id: EventId, event: Event) -> Envelope {
    let epoch = Epoch::new(1);
    let actor = Actor::System;
    Envelope { id, epoch, at: START, actor, request: None, cause: None, sequence: 1, event }
}

pub(crate) async fn log_with(events: impl IntoIterator<Item = Event>) -> Arc<MemoryLog> {
    let log = Arc::new(MemoryLog::new());
    for event in events {
        let head = log.head().event;
        let batch = Batch::new(vec![codec::encode(&envelope(head.next(), event)).into()]);
        log.append(head, batch).await.expect("appends");
    }
    log
}

pub(crate) fn clock() -> Arc<SimClock> {
    Arc::new(SimClock::new(START))
}

/// The core executes commands only while its driver runs.
pub(crate) fn open_core(log: Arc<MemoryLog>, clock: Arc<SimClock>) -> (Core, Driver) {
    Core::open(log, clock, Arc::new(OsRandom)).expect("a valid log")
}

pub(crate) async fn execute(core: &Core, command: Command) {
    let answer = core.submit(command, Actor::System, None).await;
    assert!(matches!(answer, Answer::Executed { .. }), "{answer:?}");
}

pub(crate) fn create_namespace(org: OrgId, path: &str, inherits: Inherits) -> ConfigCommand {
    let path = path.parse().expect("a path");
    let description = "".into();
    let settings = Arc::default();
    ConfigCommand::CreateNamespace { org, path, inherits, description, settings, writers: None }
}

pub(crate) fn put(text: &str) -> Put {
    Put::Set(Arc::new(Value::new(ValueKind::String, text.as_bytes(), "", &[]).expect("a value")))
}

pub(crate) fn edit(key: &str, text: &str) -> Edit {
    Edit { key: key.parse().expect("a key"), put: put(text), expect: None }
}

/// The lease of a role that has no plan and runs nothing.
pub(crate) fn empty_lease(role: NodeRole) -> Lease {
    Lease {
        role,
        generation: Generation::ZERO,
        held: None,
        pressure: None,
        running: Vec::new(),
        usage: Default::default(),
        notes: BTreeMap::new(),
        draining: Vec::new(),
        draining_requests: Vec::new(),
        ports: Listening::default(),
        images: None,
        volumes: None,
        microvms: None,
    }
}
