//! What an adoption of many nodes is shown and confirmed by.

use holdfast_domain::{Event, State};
use holdfast_golden::assert_wording;
use holdfast_resources_cluster::{
    cluster::adopt::Plan,
    nodes::foreign_nodes::{self, ADOPT_NODES},
};
use holdfast_server_core::{
    Core, LISTED_NAMES_MAX,
    fixtures::{START, clock, empty_lease, envelope, log_with, open_core},
    heartbeats::LogRef,
};
use holdfast_server_http::confirmation;
use holdfast_types::{
    ByteSize, Epoch, EventId, Generation, InstanceId, MilliCpu, NodeId, OrgId, TokenId, VolumeId,
    plan::{Capacity, Lease, NodeRole},
    plan_lineage::PlanVersion,
    volume::{NodeVolumes, Usage},
};
use serde_json::Value;
use std::{collections::BTreeSet, net::Ipv6Addr};

const NODES: u64 = 1_000;
const IDENTITY: &str = "new";

fn enrolled(index: u64) -> Event {
    Event::NodeEnrolled {
        node: node(index),
        // As long as a name may be.
        name: format!("n{index:062}").parse().expect("a name"),
        roles: BTreeSet::from([NodeRole::Agent, NodeRole::Edge]),
        capacity: Capacity { memory: ByteSize::from_mib(1), cpu: MilliCpu::new(1) },
        prefix: Ipv6Addr::from(0xfd00_u128 << 112 | u128::from(index) << 64),
        join: TokenId::from_u128(99),
    }
}

fn node(index: u64) -> NodeId {
    NodeId::from_u128(u128::from(index))
}

fn lease(index: u64, role: NodeRole, running: u128) -> Lease {
    let generation = Generation::new(5_000 + index);
    let epoch = Epoch::new(7);
    let held = PlanVersion {
        cluster: "o".repeat(holdfast_types::limits::IDENTITY_BYTES),
        epoch,
        event: EventId::ZERO,
        generation,
    };
    let running = (0..running).map(|each| InstanceId::from_u128(u128::from(index) << 32 | each)).collect();
    Lease { generation, held: Some(held), running, ..empty_lease(role) }
}

/// A log that knows the nodes, each of which runs twenty instances of another log.
async fn fleet() -> Core {
    let created = Event::ClusterCreated { cluster: IDENTITY.into() };
    let events = std::iter::once(created).chain((1..=NODES).map(enrolled));
    let (core, _driver) = open_core(log_with(events).await, clock());
    for index in 1..=NODES {
        renew(&core, &lease(index, NodeRole::Agent, 20), index);
        renew(&core, &lease(index, NodeRole::Edge, 0), index);
    }
    core
}

fn renew(core: &Core, lease: &Lease, index: u64) {
    let state = core.state();
    core.heartbeats().record_lease(node(index), lease, START, LogRef { state: &state, identity: IDENTITY });
}

fn plan(core: &Core) -> Plan {
    Plan::of(&core.state(), IDENTITY.to_owned(), foreign_nodes::list(core))
}

fn bound(core: &Core, state: &State) -> Value {
    confirmation::bound(&plan(core).preview(state)).map_err(|refused| refused.problem).expect("in bounds")
}

#[tokio::test]
async fn large_fleet_is_fully_adopted_with_bounded_output() {
    let core = fleet().await;
    let plan = plan(&core);
    assert_eq!(plan.foreign.rows.len() as u64, 2 * NODES);
    assert_eq!(
        plan.highest_generation(),
        Generation::new(5_000 + NODES),
        "the last node is taken over as well"
    );
    let shown = plan.preview(&core.state());
    let facts = shown.facts.as_array().expect("rows");
    assert_eq!(facts.len(), ADOPT_NODES + 1);
    assert_eq!(facts[ADOPT_NODES]["node"], format!("and {} more", 2_000 - ADOPT_NODES));
    let rest = shown.will.iter().find(|line| line.contains("19840")).expect("a line for the other agents");
    assert!(rest.contains("992") && rest.contains(" 0"), "{rest}");
    assert_wording!("agents that are only counted", rest);
    assert_eq!(foreign_nodes::status_rows(&core).len(), ADOPT_NODES);

    // Who is not named is confirmed all the same.
    let state = core.state();
    let before = bound(&core, &state);
    assert_eq!(before, bound(&core, &state));
    let mut other = lease(NODES, NodeRole::Agent, 20);
    other.running[0] = InstanceId::from_u128(1);
    renew(&core, &other, NODES);
    let after = bound(&core, &state);
    assert_eq!(before["what it will do"], after["what it will do"], "the numbers are the same");
    assert_ne!(before, after, "and yet it stops another instance");
}

#[tokio::test]
async fn unknown_volumes_are_listed_with_bounded_output() {
    let core = fleet().await;
    let usage = (1..=100).map(|index| (VolumeId::from_u128(index), Usage::default())).collect();
    let volumes = Some(NodeVolumes { usage, ..NodeVolumes::default() });
    for index in 1..=NODES {
        renew(&core, &Lease { volumes: volumes.clone(), ..lease(index, NodeRole::Agent, 20) }, index);
    }
    let will = bound(&core, &core.state())["what it will do"].to_string();
    assert_eq!(will.matches(&VolumeId::from_u128(1).to_string()).count(), LISTED_NAMES_MAX, "{will}");
}

#[tokio::test]
async fn unrelated_event_keeps_adoption_confirmation_valid() {
    let core = fleet().await;
    let state = core.state();
    let before = bound(&core, &state);
    let mut later = State::clone(&state);
    for index in 1..=6_000_u128 {
        let name = format!("org-{index}").parse().expect("a name");
        let event = Event::OrgCreated { org: OrgId::from_u128(index), name };
        let next = later.head.next();
        later.apply(&envelope(next, event));
    }
    assert!(later.generation_of(later.head) > plan(&core).highest_generation());
    assert_eq!(before, bound(&core, &later));
}
