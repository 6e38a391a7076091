//! Keys and endpoints of nodes, and the overlay plans that follow from them.

use crate::sim_cluster::{SimCluster, manifest};
use holdfast_domain::{
    ClusterCommand, Command, Event, Rejection,
    hosts::Host,
    overlay::{self, OverlayCommand, OverlayEvent},
};
use holdfast_types::{
    NodeId,
    overlay::{Announcement, OverlayPlan},
    plan::NodeRole,
};

/// A valid announcement.
pub fn announcement(key: char, port: u16) -> Announcement {
    let key = format!("{key}{}=", "A".repeat(42)).try_into().expect("a key");
    Announcement { key, endpoint: ([192, 0, 2, 1], port).into(), machine: 7 }
}

/// One event of each kind.
pub fn events() -> Vec<Event> {
    let node = NodeId::from_u128(9);
    let announced = OverlayEvent::Announced { node, announcement: announcement('a', 51820) };
    [announced, OverlayEvent::KeyRetired { node }].map(Event::Overlay).into()
}

/// Announces a key and a port, and returns the number of events.
pub fn announce(sim: &mut SimCluster, node: NodeId, key: char, port: u16) -> Result<usize, Rejection> {
    let command = OverlayCommand::Announce { node, announcement: announcement(key, port) };
    sim.submit(Command::Overlay(command)).map(|events| events.len())
}

fn plan(sim: &SimCluster, node: NodeId) -> OverlayPlan {
    overlay::plan(&sim.state, "log", node).expect("the node exists")
}

/// An agent and an edge.
fn sim() -> (SimCluster, NodeId, NodeId) {
    let mut sim = SimCluster::new();
    let one = sim.add_host("one", 1024);
    let two = sim.add_edge("two");
    (sim, one, two)
}

#[test]
fn overlay_plans_change_with_nodes_and_not_with_deploys() {
    let (mut sim, one, two) = sim();
    let first = plan(&sim, one);
    assert_eq!((first.role, plan(&sim, two).role), (NodeRole::Agent, NodeRole::Edge));
    assert_eq!(announce(&mut sim, two, 'b', 1), Ok(1));
    let second = plan(&sim, one);
    assert!(second.follows(&first) && second.peers[&two].announced == Some(announcement('b', 1)));
    assert_eq!(announce(&mut sim, two, 'b', 1), Ok(0));
    assert!(announce(&mut sim, one, 'b', 2).is_err(), "the key of another node");
    sim.apply(manifest("shop", "1", &[("web", 2, 64)], None)).expect("a deploy");
    assert!(sim.plan() > 0);
    assert_eq!(plan(&sim, one), second);
    sim.disable(two).expect("disabled");
    sim.remove(two, &[]).expect("removed");
    let last = plan(&sim, one);
    assert!(last.follows(&second) && last.peers.is_empty());
}

#[test]
fn overlay_plans_have_other_addresses_with_public_ones_first() {
    let (mut sim, one, two) = sim();
    announce(&mut sim, two, 'b', 1).expect("announced");
    let before = plan(&sim, one);
    let [announced, private, global, public] =
        [[192, 0, 2, 1], [10, 9, 0, 1], [198, 51, 100, 1], [203, 0, 113, 1]].map(std::net::IpAddr::from);
    let host = Host { own: [announced, private, global].into(), public: [public].into(), ..Host::default() };
    sim.ok(Command::Cluster(ClusterCommand::RecordAddresses { hosts: vec![(two, Some(host))] }));
    let after = plan(&sim, one);
    assert!(after.follows(&before));
    assert_eq!(after.peers[&two].other_addresses, [public, global, private]);
}

#[test]
fn an_overlay_key_is_retired_until_another_is_announced() {
    let (mut sim, node, _) = sim();
    let rotate = Command::Overlay(OverlayCommand::RotateKey { node });
    assert!(sim.submit(rotate.clone()).is_err(), "it has no key");
    announce(&mut sim, node, 'a', 1).expect("announced");
    assert_eq!((sim.ok(rotate.clone()).len(), sim.ok(rotate).len()), (1, 0));
    announce(&mut sim, node, 'a', 2).expect("it has moved");
    assert!(plan(&sim, node).is_key_retired);
    announce(&mut sim, node, 'c', 2).expect("it has a new key");
    assert!(!plan(&sim, node).is_key_retired);
}

#[test]
fn an_endpoint_inside_the_overlay_is_refused() {
    let (mut sim, one, two) = sim();
    let endpoint = (sim.state.nodes[&one].overlay_address(), 51820).into();
    let announcement = Announcement { endpoint, ..announcement('b', 1) };
    let refused = sim.submit(Command::Overlay(OverlayCommand::Announce { node: two, announcement }));
    assert_refused!(refused, "endpoint outside the prefixes");
}
