//! Revoked and disabled nodes, and the limits of join tokens.

use crate::sim_cluster::{SimCluster, confirmed, kinds, manifest, name, new_token};
use holdfast_domain::{
    Actor, Command, Content, Event, InstanceCommand, JoinLimits, NodeCommand, NodeEvent, NodeHealth,
    PARTIAL_VIEW_REMOVES_NOTHING, Rejection, SchedulerCommand, overlay, plan::Severity,
};
use holdfast_types::{
    ByteSize, Labels, MilliCpu, NodeId, TokenId, parse_label,
    plan::{Capacity, NodeRole},
};

fn labels(all: &[&str]) -> Labels {
    all.iter().map(|label| parse_label(label).expect("a label")).collect()
}

/// One event of each kind.
pub fn events() -> Vec<Event> {
    let limits = JoinLimits { roles: [NodeRole::Agent].into(), labels: Some(labels(&["zone=a"])) };
    let all = [
        NodeEvent::Revoked { node: NodeId::from_u128(9), confirmed: confirmed("stolen") },
        NodeEvent::JoinLimited { token: TokenId::from_u128(10), limits },
    ];
    all.map(Event::Node).into()
}

impl SimCluster {
    /// Revokes a node. Its agent reports nothing from then on.
    pub fn revoke_node(&mut self, node: NodeId) -> Vec<Event> {
        self.machine(node).up = false;
        let confirmed = self.confirmed(&[]);
        self.ok(Command::Node(NodeCommand::Revoke { node, confirmed }))
    }
}

fn two_hosts() -> (SimCluster, NodeId, NodeId) {
    let mut sim = SimCluster::new();
    let [one, two] = ["one", "two"].map(|it| sim.add_host(it, 1024));
    (sim, one, two)
}

fn live_on(sim: &SimCluster) -> Vec<NodeId> {
    sim.state.instances.values().filter(|it| it.is_live()).map(|it| it.node).collect()
}

#[test]
fn revoked_edge_does_not_hold_up_a_deploy() {
    let (mut sim, one, two) = two_hosts();
    let shop = |tag| manifest("shop", tag, &[("web", 2, 64)], Some("shop.example"));
    sim.apply(shop("1")).expect("accepted");
    sim.run(10);
    let env = sim.env("shop", "prod");
    sim.machine(two).lag = u32::MAX;
    sim.apply(shop("2")).expect("accepted");
    sim.run(15);
    assert!(sim.state.envs[&env].rolling.is_some(), "an edge acknowledges nothing");

    assert_eq!(kinds(&sim.revoke_node(two)), ["node.revoked", "node.disabled", "node.health_changed"]);
    for _ in 0..30 {
        sim.lease(two);
        sim.run(1);
    }
    assert_eq!(sim.state.envs[&env].serving, Some(sim.latest_deploy(env)));
    assert_eq!((live_on(&sim), sim.state.nodes[&two].health), (vec![one, one], NodeHealth::Offline));
    let report = Command::Instance(InstanceCommand::Report { node: two, transitions: Vec::new() });
    assert_eq!(sim.submit_by(Actor::Node(two), report), Err(Rejection::TokenDead));
    assert_refused!(
        sim.submit(Command::Node(NodeCommand::Activate { node: two })),
        "activation of a revoked node"
    );
    assert!(sim.revoke_node(two).is_empty());
    assert_eq!(sim.revoke_node(one).len(), 3, "the last edge is revoked too");
    sim.assert_replays();
}

#[test]
fn unique_process_of_revoked_node_waits_for_confirmation() {
    let (mut sim, one, two) = two_hosts();
    let mut cron = manifest("cron", "1", &[("cron", 1, 64)], None);
    cron.processes.values_mut().for_each(|process| process.unique = true);
    sim.apply(cron).expect("accepted");
    sim.run(10);
    let node = live_on(&sim)[0];
    sim.revoke_node(node);
    sim.run(100);
    assert!(live_on(&sim).is_empty());
    let shown = Content::of_removal(&sim.state, node);
    let confirmed = sim.confirmed(&[PARTIAL_VIEW_REMOVES_NOTHING]);
    sim.ok(Command::Scheduler(SchedulerCommand::ConfirmLost { node, shown, confirmed }));
    sim.run(10);
    assert_eq!(live_on(&sim), [if node == one { two } else { one }]);
}

#[test]
fn disabled_node_is_no_peer_until_it_is_activated() {
    let (mut sim, one, two) = two_hosts();
    let plan = |sim: &SimCluster, node| overlay::plan(&sim.state, "log", node).expect("a node");
    let first = plan(&sim, one);
    sim.disable(two).expect("disabled");
    let without = plan(&sim, one);
    assert!(without.follows(&first) && without.peers.is_empty() && plan(&sim, two).peers.is_empty());
    sim.ok(Command::Node(NodeCommand::Activate { node: two }));
    let again = plan(&sim, one);
    assert!(again.follows(&without) && again.peers == first.peers);
}

#[test]
fn join_token_fixes_roles_and_labels() {
    let mut sim = SimCluster::new();
    let limits =
        JoinLimits { roles: [NodeRole::Agent].into(), labels: Some(labels(&["zone=a", "disk=ssd"])) };
    let events = sim.ok(Command::Node(NodeCommand::CreateLimitedJoin { token: new_token(7), limits }));
    let Event::TokenCreated { token: join, .. } = events[0] else { panic!("{events:?}") };
    let mut enrol = |roles: &[NodeRole], own: &[&str]| {
        sim.submit(Command::Node(NodeCommand::Enrol {
            join,
            name: name("new"),
            roles: roles.iter().copied().collect(),
            capacity: Capacity { memory: ByteSize::from_mib(64), cpu: MilliCpu::new(1000) },
            labels: labels(own),
            addressing: Default::default(),
            credential: [8; 32],
        }))
    };
    assert_refused!(enrol(&[NodeRole::Agent, NodeRole::Edge], &[]), "role beyond the token");
    assert_refused!(enrol(&[NodeRole::Agent], &["zone=b"]), "label beyond the token");
    enrol(&[NodeRole::Agent], &["zone=a"]).expect("a refusal spends no token");
    assert_eq!(sim.state.nodes[&sim.node_named("new")].labels, labels(&["zone=a", "disk=ssd"]));
}

#[test]
fn foreign_plan_of_unrelated_agent_is_no_problem_of_an_app() {
    let (mut sim, _, edge) = two_hosts();
    sim.apply(manifest("shop", "1", &[("web", 1, 64)], None)).expect("accepted");
    sim.run(10);
    let env = sim.env("shop", "prod");
    let stranger = sim.add_agent("stranger", 64);
    for (node, is_problem) in [(stranger, false), (edge, true)] {
        sim.observed.nodes.get_mut(&node).expect("a lease").apart = Some("another log".to_owned());
        let lines = sim.explain(env);
        let is_apart =
            lines.iter().any(|line| line.fault.actual() == "apart" && line.severity == Severity::Problem);
        assert_eq!(is_apart, is_problem, "{lines:?}");
    }
}
