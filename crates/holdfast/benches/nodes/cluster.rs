//! A real server with simulated nodes, and what a piece of work costs it.

use crate::simulated::{self, Counts, Role};
use futures_util::{StreamExt as _, stream};
use holdfast_api::{
    ApplyRequest, Client, ClientError, EnrolRequest, EventsQuery, JoinTokenRequest, NodeClient, routes,
};
use holdfast_os::{Clock as _, OsRandom, Random as _, SystemClock};
use holdfast_testkit::{Platform, Stamp, wait_for};
use holdfast_types::{
    ByteSize, DurationMs, MilliCpu, RequestId, limits,
    plan::{Capacity, NodeRole},
    upgrade::Installation,
};
use serde::Serialize;
use serde_json::json;
use std::{
    ops::Range,
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::{runtime::Runtime, sync::watch};

/// The longest wait for plans or deploys.
const TIMEOUT: Duration = Duration::from_secs(900);
/// A cluster has settled when no node has got a plan for this long.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// The applies that are in flight together.
const APPLIES_AT_ONCE: usize = 64;

/// What happened during a piece of work.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Cost {
    pub ms: u64,
    pub server_cpu_ms: u64,
    pub server_percent_of_a_core: f64,
    /// All that went between the server and its clients, in both directions and with the headers of TLS, TCP and IP.
    pub bytes: u64,
    pub agents_with_a_new_plan: usize,
    pub edges_with_a_new_plan: usize,
    pub nodes_with_a_new_overlay_plan: usize,
    pub renewals: usize,
    pub failed_requests: usize,
}

pub struct Cluster {
    runtime: Runtime,
    /// Renewals have threads of their own. A real node does not wait with them until other nodes have read their plans.
    lease_runtime: Runtime,
    platform: Platform,
    server: Stamp,
    owner: Client,
    /// The server's URL for nodes, with TLS.
    url: String,
    installation: Installation,
    image: String,
    /// The agent and the edge of each node.
    nodes: Vec<[Role; 2]>,
}

fn request_id() -> RequestId {
    RequestId::from_parts(SystemClock.now(), OsRandom.u128())
}

/// The bytes that have passed the loopback interface. The benchmark has a network of its own.
fn loopback_bytes() -> u64 {
    let table = std::fs::read_to_string("/proc/net/dev").expect("Linux");
    let counters =
        table.lines().find_map(|line| line.trim().strip_prefix("lo:")).expect("a loopback interface");
    counters.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).expect("a number")
}

impl Cluster {
    /// Starts a server of this program.
    pub fn start(program: &Path, dir: &Path) -> Self {
        let image = dir.join("image").display().to_string();
        let make = format!("umoci init --layout {image} && umoci new --image {image}:v1");
        holdfast_testkit::image::run(Command::new("sh").args(["-c", &make])).expect("an image");

        // These are the defaults. No route has a public host name, so no certificate is ordered.
        let mut platform = Platform::new(program, dir).expect("a platform");
        let lease = limits::NODE_LEASE.to_string();
        platform.serve_with(&["--node-lease", &lease, "--acme-directory", "https://127.0.0.1:1/"]);
        platform.start_server().expect("a server");
        let pid = platform.process(holdfast_testkit::Role::Server).expect("a server").pid();

        let status = platform.json(&["cluster", "status"]);
        let pin = status["fingerprint"].as_str().expect("a fingerprint");
        let version = platform.run(&["--version"]).stdout;
        let version =
            version.split_whitespace().nth(1).and_then(|word| word.parse().ok()).expect("a version");
        let token = platform.create_token("bench", "owner", &[]);
        Self {
            runtime: Runtime::new().expect("a runtime"),
            lease_runtime: Runtime::new().expect("a runtime"),
            server: Stamp::of(pid).expect("it runs"),
            owner: Client::new(&platform.url(), Some(token)).expect("a client"),
            url: format!("{}#{pin}", platform.url().replace("http:", "https:")),
            installation: Installation { version, installer: None },
            image,
            platform,
            nodes: Vec::new(),
        }
    }

    /// Adds nodes. They ask for plans only when all have joined, because each join changes every plan.
    pub fn add_nodes(&mut self, count: usize) {
        let first = self.nodes.len();
        let total = first + count;
        for number in first..total {
            let roles = self.runtime.block_on(self.enrol(number, total));
            for role in &roles {
                self.lease_runtime.spawn(role.clone().renew());
            }
            self.nodes.push(roles);
        }

        for [agent, edge] in &self.nodes[first..] {
            self.runtime.spawn(agent.clone().follow());
            self.runtime.spawn(edge.clone().follow());
            self.runtime.spawn(agent.clone().follow_overlay());
            self.runtime.spawn(agent.clone().report_links(total));
        }
        self.settle();
    }

    /// Enrols a node, and announces its tunnel.
    async fn enrol(&self, number: usize, nodes: usize) -> [Role; 2] {
        let request = JoinTokenRequest::new(DurationMs::from_secs(600));
        let receipt =
            self.owner.write(routes::JOIN_TOKENS, &[], request_id(), &request).await.expect("a token");
        let request = EnrolRequest {
            host_networks: None,
            join_token: receipt.result.secret.expect("a secret"),
            name: format!("n{number}").parse().expect("a name"),
            roles: vec![NodeRole::Agent, NodeRole::Edge],
            capacity: Capacity { memory: ByteSize::from_mib(16 << 10), cpu: MilliCpu::new(8000) },
            labels: Default::default(),
            credential: None,
        };
        let enrolled = NodeClient::enrol(&self.url, request_id(), &request).await.expect("it is enrolled");

        let counts = Arc::<Counts>::default();
        let roles = [NodeRole::Agent, NodeRole::Edge].map(|role| {
            let client = NodeClient::new(&self.url, &enrolled.credential).expect("a client");
            client.installer().installation.send_replace(Some(self.installation.clone()));
            Role { number, role, client, counts: Arc::clone(&counts), held: watch::Sender::default() }
        });
        roles[0].client.overlay_report(&simulated::tunnel(number, nodes)).await.expect("it is announced");
        roles
    }

    fn counts(&self, counter: fn(&Counts) -> &AtomicUsize) -> Vec<usize> {
        self.nodes.iter().map(|[agent, _]| counter(&agent.counts).load(Relaxed)).collect()
    }

    fn plan_counts(&self) -> [Vec<usize>; 3] {
        [
            self.counts(|counts| &counts.agent_plans),
            self.counts(|counts| &counts.edge_plans),
            self.counts(|counts| &counts.overlay_plans),
        ]
    }

    /// Waits until all nodes are ready and have their plans, and no more plans arrive.
    pub fn settle(&self) {
        let settled = wait_for("the nodes to settle", TIMEOUT, || {
            let before = self.plan_counts();
            std::thread::sleep(QUIET_TIME);
            let [agents, _, overlays] = &before;
            let have_plans = !agents.contains(&0) && !overlays.contains(&0);
            (have_plans && self.plan_counts() == before && self.are_all_current()).then_some(())
        });
        settled.expect("they settle");
    }

    fn are_all_current(&self) -> bool {
        let Ok(rows) = self.runtime.block_on(self.owner.rows(routes::NODES, &[])) else { return false };
        rows.iter().all(|row| row.is_ready() && row.acknowledged == Some(row.generation))
    }

    /// Applies the apps with these numbers, each with one instance and one HTTP route, and waits until all deploys have
    /// succeeded.
    pub fn deploy(&self, apps: Range<usize>) {
        assert_eq!(self.deploy_within(apps.clone(), TIMEOUT), apps.len(), "they end in time");
    }

    /// The same for a limited time. Returns the number of deploys that have succeeded by then.
    pub fn deploy_within(&self, apps: Range<usize>, timeout: Duration) -> usize {
        let mut succeeded = 0;
        let deploying = async {
            let query = EventsQuery { limit: Some(1), ..EventsQuery::default() };
            let head = self.owner.read_with(routes::EVENTS, &[], &query).await.expect("the log").head;
            let events = self.owner.event_stream(head).await.expect("a stream of events");
            let kinds = events.map(|event| event.expect("an event").kind);
            let successes = kinds.filter(|kind| {
                assert_ne!(kind, "deploy.failed");
                std::future::ready(kind == "deploy.succeeded")
            });

            let applies =
                stream::iter(apps.clone()).for_each_concurrent(APPLIES_AT_ONCE, |app| self.apply(app));
            let counting = successes.take(apps.len()).for_each(|_| {
                succeeded += 1;
                std::future::ready(())
            });
            let _done_or_late =
                tokio::time::timeout(timeout, async { tokio::join!(applies, counting) }).await;
        };
        self.runtime.block_on(deploying);
        succeeded
    }

    async fn apply(&self, number: usize) {
        let manifest = json!({
            "schema": 1,
            "app": format!("app{number}"),
            "image": { "ref": format!("oci:{}:v1", self.image) },
            "deploy": { "stable": "200ms", "deadline": "20m" },
            "processes": {
                "web": { "memory": "64Mi", "command": ["/web"], "ports": [{ "name": "web", "port": 8080 }] },
            },
            "routes": [{ "mode": "http", "host": format!("app{number}.localhost"), "process": "web", "port": "web" }],
        });
        let manifest = serde_json::from_value(manifest).expect("a manifest");
        let request = ApplyRequest::new("prod".parse().expect("a name"), manifest);

        // An overloaded server does not read the image in time, or does not answer. A second apply changes nothing.
        loop {
            match self.owner.write(routes::APPLY, &[&"main"], request_id(), &request).await {
                Ok(_) => return,
                Err(ClientError::Problem(problem)) if problem.status < 500 => panic!("{}", problem.detail),
                Err(error) => eprintln!("app{number} is applied again: {error}"),
            }
        }
    }

    /// Measures a piece of work.
    pub fn cost(&mut self, work: impl FnOnce(&mut Self)) -> Cost {
        let plans_before = self.plan_counts();
        let renewals_before: usize = self.counts(|counts| &counts.renewals).iter().sum();
        let failures_before: usize = self.counts(|counts| &counts.failures).iter().sum();
        let bytes_before = loopback_bytes();
        let cpu_before = self.server.cpu_time();
        let began = Instant::now();

        work(self);

        let took = began.elapsed();
        let cpu = self.server.cpu_time() - cpu_before;
        let plans = self.plan_counts();
        let [agents, edges, overlays] = [0, 1, 2].map(|kind| {
            plans[kind].iter().zip(&plans_before[kind]).filter(|(after, before)| after > before).count()
        });
        Cost {
            ms: took.as_millis() as u64,
            server_cpu_ms: cpu.as_millis() as u64,
            server_percent_of_a_core: (cpu.as_secs_f64() / took.as_secs_f64() * 1e4).round() / 100.0,
            bytes: loopback_bytes() - bytes_before,
            agents_with_a_new_plan: agents,
            edges_with_a_new_plan: edges,
            nodes_with_a_new_overlay_plan: overlays,
            renewals: self.counts(|counts| &counts.renewals).iter().sum::<usize>() - renewals_before,
            failed_requests: self.counts(|counts| &counts.failures).iter().sum::<usize>() - failures_before,
        }
    }

    /// The server's resident memory in MiB, without its program's code.
    pub fn server_memory_mib(&mut self) -> u64 {
        let pid = self.platform.process(holdfast_testkit::Role::Server).expect("a server").pid();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("its memory");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") >> 10
    }

    pub fn stop(self) {
        let Self { runtime, lease_runtime, mut platform, .. } = self;
        drop((runtime, lease_runtime));
        platform.stop().expect("it stops");
    }
}
