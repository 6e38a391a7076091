//! The load that 10 and 1,000 simulated nodes put on one server when idle, and the cost of deploying three
//! instances. Each node has an agent and an edge, each with its own TLS client. They stream plans, renew
//! leases, poll for the overlay plan and report links at real intervals, but run no containers. Needs
//! `umoci`. Writes `nodes.json`.

use futures_util::StreamExt as _;
use holdfast_api::{EnrolRequest, Link, NodeClient, NodeMessage, OverlayReport};
use holdfast_os::{Clock as _, OsRandom, Random as _, SystemClock};
use holdfast_testkit::{Platform, Role, Stamp, wait_for};
use holdfast_types::{
    ByteSize, MilliCpu, RequestId, limits,
    overlay::Announcement,
    plan::{Capacity, Change, Lease, NodePlan, NodeRole, Transition},
    plan_lineage::PlanVersion,
};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::{runtime::Runtime, sync::watch};

/// The length of the idle measurement. Every node reports its links at least once in this time.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// The timeout for plans to reach all nodes.
const PLANS: Duration = Duration::from_secs(300);

/// Message counters of one node.
#[derive(Default)]
struct Counts {
    agent_plans: AtomicUsize,
    edge_plans: AtomicUsize,
    overlay_plans: AtomicUsize,
    renewals: AtomicUsize,
    /// Failed requests, and streams that ended.
    failures: AtomicUsize,
}

type Counter = fn(&Counts) -> &AtomicUsize;

/// One role of a node.
#[derive(Clone)]
struct Simulated {
    client: NodeClient,
    counts: Arc<Counts>,
    /// Whether all nodes have joined. Streams wait for this, because each join changes every agent's plan.
    all_joined: watch::Receiver<bool>,
}

impl Simulated {
    fn count(&self, counter: Counter) {
        counter(&self.counts).fetch_add(1, Relaxed);
    }

    /// Renews the lease at the interval that the server returns, and immediately after a new plan.
    async fn renew(self, role: NodeRole, mut held: watch::Receiver<PlanVersion>) {
        let http = json!({ "tls": "0.0.0.0:443", "plain": "0.0.0.0:80", "public": ["192.0.2.1"] });
        let (ports, volumes) = match role {
            NodeRole::Agent => (json!({ "own": [9101] }), json!({ "room": "100Gi", "usage": {} })),
            NodeRole::Edge => (json!({ "own": [443, 9102], "others": [22], "http": http }), Value::Null),
        };
        let lease =
            json!({ "role": role, "generation": 0, "running": [], "ports": ports, "volumes": volumes });
        let mut lease: Lease = serde_json::from_value(lease).expect("a lease");
        loop {
            let plan = held.borrow_and_update().clone();
            lease.generation = plan.generation;
            lease.held = Some(plan);
            let answer = self.client.renew(&lease).await;
            self.count(if answer.is_ok() { |all| &all.renewals } else { |all| &all.failures });
            if let Ok(answer) = &answer {
                lease.instance_sources_digest.clone_from(&answer.instance_sources_digest);
            }
            let pause = answer.map_or(holdfast_types::limits::LINK_RETRY_MIN.into(), |answer| answer.pause());
            if let Ok(Err(_stream_ended)) = tokio::time::timeout(pause, held.changed()).await {
                return self.count(|all| &all.failures);
            }
        }
    }

    /// Opens a stream, and tries again as a real node does. Some attempts time out when all nodes connect at once.
    async fn open<S, E, F: Future<Output = Result<S, E>>>(&self, connect: impl Fn() -> F) -> S {
        loop {
            if let Ok(stream) = connect().await {
                return stream;
            }
            self.count(|all| &all.failures);
            tokio::time::sleep(limits::LINK_RETRY_MIN.into()).await;
        }
    }

    async fn agent(mut self) {
        let held = watch::Sender::new(PlanVersion::default());
        let mut started = BTreeSet::new();
        tokio::spawn(self.clone().renew(NodeRole::Agent, held.subscribe()));
        self.all_joined.wait_for(|all| *all).await.expect("they join");
        let mut messages = Box::pin(self.open(|| self.client.agent_stream(PlanVersion::default())).await);
        while let Some(Ok(NodeMessage::Plan(plan))) = messages.next().await {
            self.count(|all| &all.agent_plans);
            held.send_replace(NodePlan::name(&plan));
            for &instance in plan.instances.keys().filter(|id| started.insert(**id)) {
                let changes = [Change::Preparing, Change::Booting, Change::Ready].into_iter().zip(1..);
                let transition =
                    |(change, sequence)| Transition { instance, sequence, at: SystemClock.now(), change };
                self.client.report(changes.map(transition).collect()).await.expect("it is reported");
            }
        }
    }

    async fn edge(mut self) {
        let held = watch::Sender::new(PlanVersion::default());
        tokio::spawn(self.clone().renew(NodeRole::Edge, held.subscribe()));
        self.all_joined.wait_for(|all| *all).await.expect("they join");
        let mut plans = Box::pin(self.open(|| self.client.edge_stream(PlanVersion::default())).await);
        while let Some(Ok(plan)) = plans.next().await {
            self.count(|all| &all.edge_plans);
            held.send_replace(plan.name());
        }
    }

    /// Polls for overlay plans, and reports all links as up.
    async fn overlay(self, report: OverlayReport, peers: usize) {
        let follow = async {
            let mut held = None;
            loop {
                match self.client.overlay_poll(held.as_ref()).await {
                    Ok(None) => {}
                    Ok(Some(mut plan)) => {
                        self.count(|all| &all.overlay_plans);
                        // Save memory: all nodes live in this process.
                        plan.peers.clear();
                        held = Some(plan);
                    }
                    Err(_) => {
                        self.count(|all| &all.failures);
                        tokio::time::sleep(holdfast_agent::OVERLAY_RETRY.into()).await;
                    }
                }
            }
        };
        let send = async {
            let interval = OverlayReport::interval(peers);
            // Add jitter: real nodes start at different times.
            tokio::time::sleep(interval * (OsRandom.u128() % 1000) as u32 / 1000).await;
            loop {
                if self.client.overlay_report(&report).await.is_err() {
                    self.count(|all| &all.failures);
                }
                tokio::time::sleep(interval).await;
            }
        };
        tokio::join!(follow, send);
    }
}

/// The overlay report of node `number` in a cluster of `nodes`.
fn tunnel(number: usize, nodes: usize) -> OverlayReport {
    let link = |step| Link {
        peer: format!("n{}", (number + step) % nodes).parse().expect("a name"),
        round_trip_us: Some(500),
        loss_percent: 0,
        mtu: Some(limits::OVERLAY_MTU_MAX),
        error: None,
    };
    let announcement = Announcement {
        key: format!("{number:042}A=").try_into().expect("a key"),
        endpoint: SocketAddr::from(([198, 18, (number >> 8) as u8, number as u8], limits::OVERLAY_PORT)),
        machine: number as u32,
    };
    let links = (1..nodes).take(limits::OVERLAY_LINKS).map(link).collect();
    OverlayReport { announcement: Some(announcement), links, ..OverlayReport::default() }
}

/// A server and its nodes.
struct Cluster {
    runtime: Runtime,
    platform: Platform,
    server: Stamp,
    nodes: Vec<Arc<Counts>>,
    all_joined: watch::Sender<bool>,
}

impl Cluster {
    fn start(dir: &Path) -> Self {
        let mut platform = Platform::new(&holdfast_testkit::program(), dir).expect("a platform");
        // The defaults. No route has a host name, so no certificate is ordered.
        let lease = limits::NODE_LEASE.to_string();
        platform.serve_with(&["--node-lease", &lease, "--acme-directory", "https://127.0.0.1:1/"]);
        platform.start_server().expect("a server");
        let server = Stamp::of(platform.process(Role::Server).expect("a server").pid()).expect("it runs");
        let runtime = Runtime::new().expect("a runtime");
        Self { runtime, platform, server, nodes: Vec::new(), all_joined: watch::Sender::new(false) }
    }

    fn text(&self, command: &[&str], pointer: &str) -> String {
        let output = self.platform.cli(command).and_then(|done| done.json()).expect("an answer");
        output.pointer(pointer).and_then(Value::as_str).expect("a text").to_owned()
    }

    /// Enrols a node, starts its roles, and announces its tunnel. Returns the agent.
    fn join(&mut self, url: &str, tunnel: &OverlayReport) -> Simulated {
        let request = EnrolRequest {
            host_networks: None,
            join_token: self.text(&["nodes", "join-token", "--json"], "/result/secret"),
            name: format!("n{}", self.nodes.len()).parse().expect("a name"),
            roles: vec![NodeRole::Agent, NodeRole::Edge],
            capacity: Capacity { memory: ByteSize::from_mib(1024), cpu: MilliCpu::new(1000) },
            labels: Default::default(),
            credential: None,
        };
        let id = RequestId::from_parts(SystemClock.now(), OsRandom.u128());
        let enrolled = self.runtime.block_on(NodeClient::enrol(url, id, &request)).expect("it is enrolled");
        let counts = Arc::<Counts>::default();
        let [agent, edge] = [(); 2].map(|()| Simulated {
            client: NodeClient::new(url, &enrolled.credential).expect("a client"),
            counts: Arc::clone(&counts),
            all_joined: self.all_joined.subscribe(),
        });
        self.nodes.push(counts);
        self.runtime.block_on(agent.client.overlay_report(tunnel)).expect("it is announced");
        self.runtime.spawn(agent.clone().agent());
        self.runtime.spawn(edge.edge());
        agent
    }

    /// Waits until all nodes are active and their agents have acknowledged the latest plan.
    fn settle(&self) {
        let is_current = |row: &Value| row["state"] == "active" && row["acknowledged"] == row["generation"];
        let settled = || {
            let rows = self.platform.cli(&["nodes", "--json"]).and_then(|done| done.json()).ok()?;
            (rows.as_array()?.iter().filter(|row| is_current(row)).count() == self.nodes.len()).then_some(())
        };
        wait_for("all nodes to have their plans", PLANS, settled).expect("they get them");
    }

    /// Measures the server's CPU time and the nodes' plans and renewals during `work`.
    fn cost(&self, work: impl FnOnce()) -> Value {
        let counters: [Counter; 4] =
            [|all| &all.agent_plans, |all| &all.edge_plans, |all| &all.overlay_plans, |all| &all.renewals];
        let take =
            || counters.map(|of| self.nodes.iter().map(|node| of(node).swap(0, Relaxed)).collect::<Vec<_>>());
        take();
        let began = Instant::now();
        let before = self.server.cpu_time();
        work();
        let took = began.elapsed();
        let cpu = self.server.cpu_time() - before;
        let [agents, edges, overlays, renewals] = take();
        let reached = |counts: &[usize]| counts.iter().filter(|count| **count > 0).count();
        json!({
            "ms": took.as_millis() as u64,
            "server_cpu_ms": cpu.as_millis() as u64,
            "server_percent_of_a_core": (cpu.as_secs_f64() / took.as_secs_f64() * 1e4).round() / 100.0,
            "agents_with_a_new_plan": reached(&agents),
            "edges_with_a_new_plan": reached(&edges),
            "edge_plans": edges.iter().sum::<usize>(),
            "nodes_with_a_new_overlay_plan": reached(&overlays),
            "renewals": renewals.iter().sum::<usize>(),
        })
    }

    /// The cost of deploying three instances.
    fn deploy(&self, app: &str, image: &str, routes: &str) -> Value {
        let manifest = format!(
            "schema = 1\napp = \"{app}\"\nimage.ref = \"oci:{image}:v1\"\ndeploy.stable = \"200ms\"\n{routes}\n\
             [processes.web]\nmemory = \"64Mi\"\nreplicas = 3\ncommand = [\"/web\"]\n\
             ports = [{{ name = \"web\", port = 8080 }}]\n"
        );
        self.cost(|| {
            drop(self.platform.apply(&manifest).and_then(holdfast_testkit::Cli::executed).expect("a deploy"))
        })
    }
}

fn measure(nodes: usize) -> Value {
    let dir = tempfile::tempdir().expect("a directory");
    let image = dir.path().join("image").display().to_string();
    let make = format!("umoci init --layout {image} && umoci new --image {image}:v1");
    holdfast_testkit::image::run(std::process::Command::new("sh").args(["-c", &make])).expect("an image");
    let mut cluster = Cluster::start(dir.path());
    let pin = cluster.text(&["cluster", "status", "--json"], "/fingerprint");
    let url = format!("{}#{pin}", cluster.platform.url().replace("http:", "https:"));
    let agents: Vec<_> = (0..nodes).map(|number| cluster.join(&url, &tunnel(number, nodes))).collect();
    cluster.all_joined.send_replace(true);
    cluster.settle();

    // All nodes get an overlay plan, as they do when a host joins or changes its address or key.
    let overlay = cluster.cost(|| {
        for (number, agent) in agents.into_iter().enumerate() {
            cluster.runtime.spawn(agent.overlay(tunnel(number, nodes), nodes - 1));
        }
        let has_plan = |node: &Arc<Counts>| node.overlay_plans.load(Relaxed) > 0;
        wait_for("overlay plans", PLANS, || cluster.nodes.iter().all(has_plan).then_some(())).expect("all");
    });
    let deploy = cluster.deploy("worker", &image, "");
    let route = "routes = [{ mode = \"tcp\", listen = 20000, process = \"web\", port = \"web\" }]";
    let routed = cluster.deploy("shop", &image, route);
    cluster.settle();
    eprintln!("{nodes} nodes are at rest");
    let rest = cluster.cost(|| std::thread::sleep(IDLE_TIME));
    let row = json!({
        "nodes": nodes,
        "at_rest": rest,
        "deploy": deploy,
        "deploy_with_a_route": routed,
        "overlay_plan_for_all": overlay,
        "failed_requests": cluster.nodes.iter().map(|node| node.failures.load(Relaxed)).sum::<usize>(),
    });
    drop(cluster.runtime);
    cluster.platform.stop().expect("it stops");
    row
}

fn main() {
    let named = std::env::var("HOLDFAST_BENCH_NODES").map(|nodes| vec![nodes.parse().expect("a number")]);
    holdfast_os::open_files(holdfast_server::SERVER_CONNECTIONS);
    let rows: Vec<_> = named.unwrap_or(vec![10, 1000]).into_iter().map(measure).collect();
    holdfast_testkit::bench::report("nodes", &rows.into());
}
