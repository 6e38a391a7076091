//! The addresses of hosts and the routed ports in the plans of nodes.

use crate::{
    network::assert_generations_follow_content,
    sim_cluster::{SimCluster, manifest, name},
};
use holdfast_domain::{
    ClusterCommand, Command, Event,
    hosts::{self, Host},
    node_plans::node_plan,
    overlay::OverlayEvent,
    placement::{Ask, Fleet},
};
use holdfast_types::{
    ByteSize, EnvId, NodeId, limits,
    manifest::{Port, Process, Route, RouteMode},
    network::Remote,
    plan::{HttpListeners, Listening},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

const SERVER: NodeId = NodeId::from_u128(12);

fn ip(last: u8) -> IpAddr {
    IpAddr::from([192, 0, 2, last])
}

/// The events of this file, for the tests of the codec.
pub fn events() -> Vec<Event> {
    let host = Host {
        own: [ip(1), "2001:db8::1".parse().expect("an address")].into(),
        public: [ip(2)].into(),
        endpoint: Some(ip(3)),
        tls: Some((ip(1), 443).into()),
        http: Some((ip(1), 80).into()),
    };
    let hosts = vec![(NodeId::from_u128(9), Some(host)), (SERVER, None)];
    vec![Event::Overlay(OverlayEvent::AddressesChanged { hosts })]
}

fn listening(last: u8) -> Arc<Listening> {
    let http = HttpListeners { tls: Some(([0, 0, 0, 0], 8443).into()), ..HttpListeners::default() };
    let addresses = [ip(last), IpAddr::from([127, 0, 0, 1])].into();
    Arc::new(Listening { addresses, http: Some(http), ..Listening::default() })
}

/// Records what has changed, as the leader does, and returns the number of hosts.
fn record(sim: &mut SimCluster, servers: &BTreeMap<NodeId, Host>) -> usize {
    let hosts = hosts::changes(&sim.state, &sim.observed, servers, sim.now);
    let count = hosts.len();
    if count > 0 {
        sim.ok(Command::Cluster(ClusterCommand::RecordAddresses { hosts }));
    }
    count
}

fn remote(sim: &SimCluster, node: NodeId) -> Remote {
    node_plan(&sim.state, "test", node).expect("a plan").remote
}

/// The ports of an address that are open to the instances of a node; `None` if it is not known as a host's.
fn open(sim: &SimCluster, node: NodeId, address: IpAddr) -> Option<Vec<u16>> {
    let group = remote(sim, node).hosts.into_iter().find(|group| group.addresses.contains(&address))?;
    Some(group.ports.into_iter().collect())
}

/// An agent at `.1`, and an edge at `.2` that shares its machine with a server, which has `.3` through NAT.
fn cluster() -> (SimCluster, NodeId, BTreeMap<NodeId, Host>) {
    let mut sim = SimCluster::new();
    let agent = sim.add_agent("agent", 1024);
    let edge = sim.add_edge("edge");
    sim.agent_status(agent).ports = listening(1);
    sim.edge_status(edge).ports = listening(2);
    let server = Host { own: [ip(2)].into(), public: [ip(3)].into(), ..Host::default() };
    (sim, agent, [(SERVER, server)].into())
}

#[test]
fn hosts_are_closed_except_for_listeners_of_edges() {
    let (mut sim, agent, mut servers) = cluster();
    assert_eq!([record(&mut sim, &servers), record(&mut sim, &servers)], [3, 0]);
    let ports = [1, 2, 3, 4].map(|last| open(&sim, agent, ip(last)));
    assert_eq!(ports, [Some(vec![]), Some(vec![8443]), Some(vec![443, 8443]), None]);
    assert_eq!(open(&sim, agent, IpAddr::from([127, 0, 0, 1])), None);

    servers.get_mut(&SERVER).expect("a server").own.clear();
    assert_eq!(record(&mut sim, &servers), 0, "a silent server keeps its addresses");
    sim.agent_status(agent).ports = listening(2);
    assert_eq!(record(&mut sim, &BTreeMap::new()), 2);
    assert_eq!(open(&sim, agent, ip(2)), Some(vec![8443]), "an agent on the machine of the edge");
    assert_eq!(open(&sim, agent, ip(3)), None, "the server was removed");
}

#[test]
fn instances_come_from_their_prefixes_and_their_hosts() {
    let (mut sim, agent, servers) = cluster();
    record(&mut sim, &servers);
    let sources = hosts::InstanceSources::new(&sim.state).list(&[ip(5), IpAddr::from([127, 0, 0, 1])].into());
    let has = |address: IpAddr| sources.iter().any(|network| network.contains(address));
    assert_eq!([1, 2, 3, 5].map(|last| has(ip(last))), [true, false, false, true]);
    assert!(has(sim.state.nodes[&agent].prefix.into()) && !has(IpAddr::from([127, 0, 0, 1])));
}

#[test]
fn instance_sources_go_stale_with_nodes_and_addresses() {
    let (mut sim, _, servers) = cluster();
    let own = BTreeSet::new();
    let first = hosts::InstanceSources::new(&sim.state);
    assert!(first.is_current(&sim.state.clone()));

    record(&mut sim, &servers);
    assert!(!first.is_current(&sim.state));
    let second = hosts::InstanceSources::new(&sim.state);
    assert_ne!(second.digest(&own), first.digest(&own));

    sim.add_agent("other", 1024);
    assert!(!second.is_current(&sim.state));
    let third = hosts::InstanceSources::new(&sim.state);
    assert_ne!(third.digest(&own), second.digest(&own));

    sim.add_edge("front");
    assert_eq!(hosts::InstanceSources::new(&sim.state).digest(&own), third.digest(&own));
}

fn has_room(sim: &SimCluster) -> bool {
    let ask =
        Ask::new(&sim.state, EnvId::from_u128(1), &name("web"), &Process::new(ByteSize::from_mib(64)), 1);
    Fleet::new(&sim.state, &sim.observed, sim.now).place(&sim.state, &ask).unplaced.is_none()
}

fn trust(sim: &mut SimCluster, network: &str) {
    let edge = sim.node_named("edge");
    let http = Arc::make_mut(&mut sim.edge_status(edge).ports).http.as_mut().expect("listeners");
    http.trusted_proxies = vec![network.parse().expect("a network")];
}

fn confirm_sources(sim: &mut SimCluster) {
    let edge = sim.node_named("edge");
    sim.edge_status(edge).instance_sources = Some(hosts::InstanceSources::new(&sim.state).networks());
}

#[test]
fn host_among_trusted_proxies_waits_for_edges() {
    let (mut sim, _, servers) = cluster();
    trust(&mut sim, "198.51.100.0/24");
    assert!(has_room(&sim));
    trust(&mut sim, "192.0.2.0/24");
    assert!(!has_room(&sim));
    confirm_sources(&mut sim);
    assert!(!has_room(&sim), "its address is not recorded");
    record(&mut sim, &servers);
    assert!(!has_room(&sim), "the edge has the old list");
    confirm_sources(&mut sim);
    assert!(has_room(&sim));
}

#[test]
fn host_waits_only_for_routes_that_will_refuse_it() {
    for (range, waits) in
        [("192.0.2.0/24", true), ("192.0.2.1", false), ("0.0.0.0/0", false), ("10.0.0.0/8", false)]
    {
        let (mut sim, ..) = cluster();
        let mut closed = manifest("shop", "1", &[("web", 1, 64)], Some("shop.test"));
        closed.routes[0].allow_from = Some([range.parse().expect("a range")].into());
        sim.apply(closed).expect("applied");
        assert_eq!(has_room(&sim), !waits, "{range}");
    }
}

#[test]
fn host_does_not_wait_for_local_or_silent_edges() {
    let (mut sim, agent, _) = cluster();
    trust(&mut sim, "192.0.2.0/24");
    sim.agent_status(agent).ports = listening(2);
    assert!(has_room(&sim), "an edge knows its own machine");

    sim.agent_status(agent).ports = listening(1);
    let edge = sim.node_named("edge");
    sim.edge_status(edge).last = sim.now.minus(limits::LEASE_SUSPECT);
    assert!(has_room(&sim));
}

/// Servers record it like a member that has no interfaces.
#[test]
fn database_of_the_log_is_closed_while_it_is_used() {
    let (mut sim, agent, servers) = cluster();
    let mut with_database = servers.clone();
    with_database.insert(NodeId::from_u128(0), Host { public: [ip(7), ip(8)].into(), ..Host::default() });
    record(&mut sim, &with_database);
    assert_eq!([7, 8].map(|last| open(&sim, agent, ip(last))), [Some(vec![]), Some(vec![])]);
    record(&mut sim, &servers);
    assert_eq!(open(&sim, agent, ip(7)), None);
}

#[test]
fn false_addresses_open_nothing_and_go_with_a_revoked_node() {
    let (mut sim, agent, servers) = cluster();
    let hostile = sim.add_edge("hostile");
    let addresses = [ip(1), ip(9)].into();
    sim.edge_status(hostile).ports = Arc::new(Listening { addresses, ..Listening::clone(&listening(9)) });
    record(&mut sim, &servers);
    assert_eq!([1, 9].map(|last| open(&sim, agent, ip(last))), [Some(vec![]), Some(vec![8443])]);
    sim.revoke_node(hostile);
    record(&mut sim, &servers);
    assert_eq!([1, 9].map(|last| open(&sim, agent, ip(last))), [Some(vec![]), None]);
}

#[test]
fn routed_ports_are_in_the_first_plan_of_an_instance() {
    let (mut sim, agent, servers) = cluster();
    record(&mut sim, &servers);
    let mut shop = manifest("shop", "1", &[("web", 1, 64)], None);
    let ports = &mut shop.processes.get_mut(&name("web")).expect("declared").ports;
    ports.push(Port { name: name("db"), port: 5432, protocol: None });
    let routed = |sim: &SimCluster| -> Vec<BTreeSet<u16>> {
        remote(sim, agent).routed.expect("named").into_values().collect()
    };
    sim.apply(shop.clone()).expect("applied");
    sim.run(40);
    assert!(routed(&sim).is_empty(), "no port has a route");

    shop.routes.push(Route { listen: Some(15_432), ..Route::new(RouteMode::Tcp, name("web"), name("http")) });
    let old: BTreeSet<_> = sim.state.instances.keys().copied().collect();
    sim.apply(shop).expect("applied");
    for _ in 0..40 {
        sim.run(1);
        let named = remote(&sim, agent).routed.expect("named");
        assert!(sim.state.instances.keys().all(|id| old.contains(id) || named.contains_key(id)));
    }
    assert!(!routed(&sim).is_empty() && routed(&sim).iter().all(|ports| ports.iter().eq(&[8080])));
    assert_eq!([1, 2].map(|last| open(&sim, agent, ip(last))), [Some(vec![]), Some(vec![8443, 15_432])]);
    assert_generations_follow_content(&sim);
}
