//! One change costs the same commits, and the same bytes for each node, in a cluster of 10 nodes and apps as in one of
//! 1,000. These tests count work, and read no clock.

use crate::http_api::test_server::*;
use futures_util::{StreamExt as _, future::join_all, stream::BoxStream};
use holdfast_api::{ClientError, NodeStreamQuery, PLAN_DELTA_EVENT, SseMessage, delta::Document, routes};
use holdfast_domain::{
    ClusterCommand, Command, DeployCommand, Event, InstanceCommand, NodeChanges, NodeCommand, Ports, State,
    hosts::{CHANGES_MAX, Host},
    overlay::{self, OverlayCommand},
    state::{DeployState, InstanceState},
};
use holdfast_server_core::{heartbeats::LogRef, reconciler};
use holdfast_types::{
    Generation, NodeId,
    overlay::Announcement,
    plan::{Change, NodeRole, Transition},
    plan_lineage::PlanVersion,
};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Numbers of events and offsets into a plan have more digits in a large cluster. A message has at most a few dozen.
const LONGER_NUMBERS_BYTES: usize = 64;

/// The apply, the placement, the report, the active route, the cutover and the success. Some may share a commit.
const DEPLOY_COMMITS_MAX: u64 = 6;

/// A server with its reconcilers. Its nodes are played by the test, and its clock stands still, so no lease ends.
struct Cluster {
    api: TestServer,
    apps: usize,
    _reconcilers: JoinSet<()>,
}

/// What each change has cost.
#[derive(Debug)]
struct Costs {
    /// The commits for all apps, which were applied at once.
    first_deploys: u64,
    deploy: u64,
    /// The sizes of the messages that one node gets, by the change and the kind of plan.
    bytes: BTreeMap<&'static str, Vec<usize>>,
}

type Messages = BoxStream<'static, Result<SseMessage, ClientError>>;

fn address(node: NodeId) -> IpAddr {
    let [.., high, low] = node.as_u128().to_be_bytes();
    IpAddr::from([198, 18, high, low])
}

impl Cluster {
    async fn with_nodes(count: usize) -> Self {
        let api = TestServer::start().await;
        let mut reconcilers = JoinSet::new();
        reconciler::spawn_all(&mut reconcilers, &api.core, &CancellationToken::new());

        let cluster = Self { api, apps: 0, _reconcilers: reconcilers };
        cluster.add_nodes(count - cluster.state().nodes.len()).await;
        cluster
    }

    fn state(&self) -> Arc<State> {
        self.api.core.state()
    }

    fn commits(&self) -> u64 {
        self.api.core.metrics().append.counts().sum()
    }

    /// Adds nodes with both roles, and records the tunnels and the addresses of all nodes that lack them.
    async fn add_nodes(&self, count: usize) {
        let first = 100 + self.state().nodes.len() as u128;
        let mut events = Vec::new();
        for id in (first..).take(count).map(NodeId::from_u128) {
            events.push(node(id, &format!("n{}", id.as_u128()), &[NodeRole::Agent, NodeRole::Edge]));
            events.push(Event::NodeActivated { node: id });
        }
        self.api.inject(events).await;

        let state = self.state();
        let mut hosts = Vec::new();
        let mut commands = Vec::new();
        for &node in state.nodes.keys().filter(|id| state.host(**id).is_none()) {
            let key = format!("{:042}A=", node.as_u128()).try_into().expect("a key");
            let announcement =
                Announcement { key, endpoint: SocketAddr::new(address(node), 51820), machine: 1 };
            commands.push(Command::Overlay(OverlayCommand::Announce { node, announcement }));

            let tls = Some(SocketAddr::new(address(node), 443));
            hosts.push((node, Some(Host { own: [address(node)].into(), tls, ..Host::default() })));
        }
        for hosts in hosts.chunks(CHANGES_MAX) {
            commands.push(Command::Cluster(ClusterCommand::RecordAddresses { hosts: hosts.to_vec() }));
        }
        self.submit_together(commands).await;
        self.acknowledge_plans();
    }

    async fn submit_together(&self, commands: Vec<Command>) {
        join_all(commands.into_iter().map(|command| self.api.submit(command))).await;
    }

    /// Renews the lease of every role with its newest plan.
    fn acknowledge_plans(&self) {
        let state = self.state();
        let identity = self.api.core.cluster_id();
        for (id, node) in &state.nodes {
            for role in &node.roles {
                let generation = match role {
                    NodeRole::Agent => state.plan_generation(*id).expect("a node"),
                    NodeRole::Edge => state.edge_generation,
                };
                let log = LogRef { state: &state, identity: &identity };
                self.api.core.heartbeats().record_lease(*id, &lease(*role, generation), START, log);
            }
        }
    }

    /// Applies new apps of one instance each, and plays the nodes until all deploys have succeeded.
    async fn deploy(&mut self, count: usize, placement: Value) {
        let applies = (self.apps..).take(count).map(|number| apply(number, &placement)).collect();
        self.apps += count;
        self.submit_together(applies).await;
        self.wait_until(|state| state.instances.len() == self.apps).await;

        let state = self.state();
        let mut reports = Vec::new();
        for (&instance, record) in state.instances.iter().filter(|(_, it)| it.state != InstanceState::Ready) {
            let mut transitions = Vec::new();
            for (change, sequence) in [Change::Preparing, Change::Booting, Change::Ready].into_iter().zip(1..)
            {
                transitions.push(Transition { instance, sequence, at: START, change });
            }
            reports.push(Command::Instance(InstanceCommand::Report { node: record.node, transitions }));
        }
        self.submit_together(reports).await;

        self.wait_until(|state| {
            self.acknowledge_plans();
            state.deploys.values().all(|deploy| deploy.state == DeployState::Succeeded)
        })
        .await;
    }

    /// Tests the condition after each commit.
    async fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        let mut applied = self.api.core.applied();
        while !condition(&self.state()) {
            let commit = tokio::time::timeout(Duration::from_secs(60), applied.changed()).await;
            assert!(commit.is_ok(), "nothing happens: {:#?}", self.state().deploys.values().next_back());
        }
    }

    fn generations(&self) -> BTreeMap<NodeId, Option<Generation>> {
        let state = self.state();
        state.nodes.keys().map(|id| (*id, state.plan_generation(*id))).collect()
    }

    /// Opens the stream of a role, and reads its first plan.
    async fn open(&self, secret: &str, role: NodeRole) -> Messages {
        let opened = self.api.node(secret).raw_plan_stream(role, PlanVersion::default()).await;
        let mut messages = opened.expect("a stream").boxed();
        soon("the first plan", messages.next()).await.expect("an open stream").expect("a plan");
        messages
    }

    /// The size of the update of the overlay for a node that has this directory.
    async fn overlay_update_bytes(&self, base: &Document) -> usize {
        let request = self.api.bare("GET", routes::NODE_OVERLAY.path()).query(&NodeStreamQuery::default());
        let request =
            request.bearer_auth(NODE_ONE).header(routes::HOLDFAST_DELTA_BASE, base.digest().as_str());
        let response = request.send().await.and_then(reqwest::Response::error_for_status).expect("an update");
        response.bytes().await.expect("a body").len()
    }

    /// Renews the lease of an edge whose instance sources are outdated. Returns the size of the answer, and the update.
    async fn sources_update(&self, base: &str) -> (usize, Value) {
        let request = self.api.bare("POST", routes::LEASE.path()).bearer_auth(NODE_ONE);
        let request = request.header(routes::HOLDFAST_DELTA_BASE, base);
        let response = request.json(&lease(NodeRole::Edge, self.state().edge_generation)).send().await;
        let body = response.expect("an answer").bytes().await.expect("a body");
        (body.len(), serde_json::from_slice::<Value>(&body).expect("JSON")["sources_update"]["shared"].take())
    }
}

fn apply(number: usize, placement: &Value) -> Command {
    let manifest = json!({
        "schema": 1,
        "app": format!("app{number:04}"),
        "image": { "ref": IMAGE },
        "deploy": { "stable": "0s" },
        "processes": {
            "web": { "memory": "64Mi", "ports": [{ "name": "http", "port": 8080 }], "placement": placement },
        },
        "routes": [{ "host": format!("app{number:04}.test"), "process": "web", "port": "http", "mode": "tls" }],
    });
    Command::Deploy(DeployCommand::Apply {
        org: ORG,
        env: name("prod"),
        manifest: serde_json::from_value(manifest).expect("a manifest"),
        images: pinned(IMAGE).into(),
        ports: Ports::default(),
    })
}

/// Reads a stream up to the plan of this generation, and returns the sizes of its messages.
async fn delta_sizes(messages: &mut Messages, generation: Generation) -> Vec<usize> {
    let mut sizes = Vec::new();
    loop {
        let message = soon("a delta", messages.next()).await.expect("an open stream").expect("a message");
        assert_eq!(message.event, PLAN_DELTA_EVENT);
        sizes.push(message.data.len());
        if message.id == Some(generation.to_string()) {
            return sizes;
        }
    }
}

async fn costs(size: usize) -> Costs {
    let mut cluster = Cluster::with_nodes(size).await;
    let commits = cluster.commits();
    cluster.deploy(size, json!({})).await;
    let first_deploys = cluster.commits() - commits;

    let labels = [(name("disk"), "ssd".parse().expect("a value"))].into();
    let changes = NodeChanges { labels, ..NodeChanges::default() };
    cluster.api.submit(Command::Node(NodeCommand::Configure { node: ONE, changes })).await;
    let mut agent = cluster.open(NODE_ONE, NodeRole::Agent).await;
    let mut edge = cluster.open(NODE_ONE, NodeRole::Edge).await;
    let mut other_agent = cluster.open(NODE_TWO, NodeRole::Agent).await;
    let mut bytes = BTreeMap::new();

    // One more app, on the first node.
    let generations = cluster.generations();
    let commits = cluster.commits();
    cluster.deploy(1, json!({ "require": { "disk": "ssd" } })).await;
    let deploy = cluster.commits() - commits;

    let state = cluster.state();
    let changed = cluster.generations().into_iter().filter(|(id, generation)| generations[id] != *generation);
    assert_eq!(
        changed.map(|(id, _)| id).collect::<BTreeSet<_>>(),
        [ONE].into(),
        "no other agent has a new plan"
    );
    bytes.insert("deploy: agent", delta_sizes(&mut agent, state.plan_generation(ONE).expect("a node")).await);
    bytes.insert("deploy: edge", delta_sizes(&mut edge, state.edge_generation).await);

    // One more node, of which all must know.
    let directory = Document::of(&overlay::directory(&state, &cluster.api.core.cluster_id()));
    cluster.overlay_update_bytes(&directory).await;
    let (_, sources) = cluster.sources_update("none").await;
    let sources = Document::of(
        &serde_json::from_str::<Value>(sources["whole"].as_str().expect("a list")).expect("JSON"),
    );
    cluster.add_nodes(1).await;

    let generation = cluster.state().plan_generation(TWO).expect("a node");
    bytes.insert("join: agent", delta_sizes(&mut other_agent, generation).await);
    bytes.insert("join: overlay", vec![cluster.overlay_update_bytes(&directory).await]);
    bytes.insert("join: edge", vec![cluster.sources_update(sources.digest().as_str()).await.0]);
    Costs { first_deploys, deploy, bytes }
}

#[tokio::test]
async fn one_change_costs_the_same_with_10_nodes_and_apps_as_with_1000() {
    let small = costs(10).await;
    let large = costs(1000).await;
    println!("{small:#?}\n{large:#?}");

    assert!(small.deploy.max(large.deploy) <= DEPLOY_COMMITS_MAX, "commits of one deploy");
    for (what, sizes) in &large.bytes {
        // A stream may skip plans, so one message can have the changes of all.
        let most = small.bytes[what].iter().sum::<usize>() + LONGER_NUMBERS_BYTES;
        assert!(sizes.iter().all(|size| *size <= most), "bytes of {what}");
    }

    // Apps that are applied together share their commits. One commit for each step of each app would be 3,000.
    assert!(large.first_deploys < 100, "commits of 1,000 deploys");
}
