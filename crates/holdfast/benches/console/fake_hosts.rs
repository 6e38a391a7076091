//! Apps on hosts that run nothing: their agents report every instance as ready, with made-up usage.
//!
//! It needs the API's client, which the testkit may not use. So tests include this file by its path.

use futures_util::StreamExt as _;
use holdfast_api::{
    ApplyRequest, CertificateRequest, Client, EnrolRequest, JoinTokenRequest, NodeClient, NodeMessage,
    SecretText, routes,
};
use holdfast_os::{Clock as _, OsRandom, Random as _, SystemClock};
use holdfast_testkit::{
    Platform,
    oci::{Layer, Layout},
    wait_for,
};
use holdfast_types::{
    ByteSize, DurationMs, EnvHealth, InstanceUsage, MilliCpu, RequestId,
    plan::{Capacity, Change, Lease, NodeRole, Transition},
    plan_lineage::PlanVersion,
};
use serde_json::json;
use std::{collections::BTreeSet, ops::Range, time::Duration};
use tokio::{runtime::Runtime, time::timeout};

const HOSTS: usize = 6;
/// The first hosts also have an edge.
const EDGES: usize = 2;
const NAMES: [&str; 10] = [
    "billing",
    "blog",
    "catalog",
    "checkout",
    "docs",
    "gateway",
    "mailer",
    "reports",
    "search",
    "storefront",
];
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY: Duration = Duration::from_millis(200);

/// The hosts of a platform that has only its server. They go silent when this is dropped.
pub struct FakeHosts {
    runtime: Runtime,
    client: Client,
    image: String,
}

impl FakeHosts {
    /// Enrols the hosts, and uploads a certificate for the apps.
    pub fn start(platform: &Platform) -> Self {
        let url = platform.url();
        let runtime = Runtime::new().expect("a runtime");
        let token = platform.create_token("ci", "owner", &["--expires-in", "2h"]);
        let client = Client::new(&url, Some(token)).expect("a client");
        runtime.block_on(async {
            for index in 0..HOSTS {
                join(&client, &url, index).await;
            }
            let signed =
                rcgen::generate_simple_self_signed(["*.apps.example.com".to_owned()]).expect("a certificate");
            let chain = signed.cert.pem();
            let key = signed.signing_key.serialize_pem();
            let request = CertificateRequest { chain: SecretText::new(chain), key: SecretText::new(key) };
            client
                .write(routes::CERTIFICATE_UPLOAD, &[&"main"], request_id(), &request)
                .await
                .expect("uploaded");
        });
        let mut layout = Layout::new(platform.dir().join("fake-image"));
        layout.image("v1", &[Layer::files(&[("app", "")])]);
        Self { runtime, client, image: layout.reference("v1") }
    }

    /// Deploys the apps with these numbers, each with an HTTPS route and one to three instances, and waits until they
    /// are healthy.
    pub fn deploy(&self, numbers: Range<usize>) {
        let name = |number: usize| format!("{}-{}", NAMES[number % NAMES.len()], number / NAMES.len() + 1);
        for number in numbers.clone() {
            let app = name(number);
            let manifest = json!({
                "schema": 1, "app": app, "image": { "ref": self.image }, "deploy": { "stable": "200ms" },
                "processes": { "web": {
                    "memory": "256Mi", "replicas": 1 + number % 3, "ports": [{ "name": "http", "port": 8080 }],
                } },
                "routes": [{ "mode": "http", "host": format!("{app}.apps.example.com"), "process": "web", "port": "http" }],
            });
            let manifest = serde_json::from_value(manifest).expect("a manifest");
            let request = ApplyRequest::new("prod".parse().expect("a name"), manifest);
            self.runtime
                .block_on(self.client.write(routes::APPLY, &[&"main"], request_id(), &request))
                .expect("applied");
        }
        for app in numbers.map(name) {
            let verdict = || {
                let status = self.runtime.block_on(self.client.read(routes::ENV, &[&"main", &app, &"prod"]));
                status.expect("a status").verdict
            };
            wait_for(&app, DEPLOY_TIMEOUT, || (verdict().health == EnvHealth::Healthy).then_some(()))
                .unwrap_or_else(|error| panic!("{error}: {:#?}", verdict()));
        }
    }
}

fn request_id() -> RequestId {
    RequestId::from_parts(SystemClock.now(), OsRandom.u128())
}

async fn join(owner: &Client, url: &str, index: usize) {
    let token = JoinTokenRequest::new(DurationMs::from_secs(600));
    let receipt = owner.write(routes::JOIN_TOKENS, &[], request_id(), &token).await.expect("a join token");
    let request = EnrolRequest {
        host_networks: None,
        join_token: receipt.result.secret.expect("a secret"),
        name: format!("host-{}", index + 1).parse().expect("a name"),
        roles: if index < EDGES { vec![NodeRole::Agent, NodeRole::Edge] } else { vec![NodeRole::Agent] },
        capacity: Capacity { memory: ByteSize::from_mib(32 << 10), cpu: MilliCpu::new(16_000) },
        labels: Default::default(),
        credential: None,
    };
    let enrolled = NodeClient::enrol(url, request_id(), &request).await.expect("it is enrolled");
    let client = || NodeClient::new(url, &enrolled.credential).expect("a client");
    tokio::spawn(agent(client()));
    if index < EDGES {
        tokio::spawn(edge(client()));
    }
}

fn lease(role: NodeRole) -> Lease {
    let http = json!({ "tls": "0.0.0.0:443", "plain": "0.0.0.0:80", "public": ["192.0.2.1"] });
    let ports =
        if role == NodeRole::Edge { json!({ "own": [443], "http": http }) } else { json!({ "own": [9101] }) };
    let lease = json!({ "role": role, "generation": 0, "running": [], "ports": ports });
    serde_json::from_value(lease).expect("a lease")
}

/// Returns the pause until the next renewal.
async fn renew(client: &NodeClient, lease: &Lease) -> Duration {
    client.renew(lease).await.map_or(RETRY, |answer| answer.pause())
}

async fn agent(client: NodeClient) {
    let mut lease = lease(NodeRole::Agent);
    let mut ready = BTreeSet::new();
    renew(&client, &lease).await;
    let mut messages = Box::pin(client.agent_stream(PlanVersion::default()).await.expect("a stream"));
    loop {
        let pause = renew(&client, &lease).await;
        for instance in lease.running.clone() {
            if ready.contains(&instance) {
                continue;
            }
            let at = SystemClock.now();
            let changes = [(1, Change::Preparing), (2, Change::Booting), (3, Change::Ready)];
            let transitions = changes.map(|(sequence, change)| Transition { instance, sequence, at, change });
            if client.report(transitions.to_vec()).await.is_ok() {
                ready.insert(instance);
            }
        }
        match timeout(pause, messages.next()).await {
            Ok(Some(Ok(NodeMessage::Plan(plan)))) => {
                lease.generation = plan.generation;
                lease.held = Some(plan.name());
                lease.running = plan.instances.keys().copied().collect();
                lease.usage = plan
                    .instances
                    .iter()
                    .map(|(id, it)| (*id, usage(id.as_u128(), it.spec.memory)))
                    .collect();
            }
            Ok(None | Some(Err(_))) => return,
            Ok(Some(Ok(_))) | Err(_) => {}
        }
    }
}

async fn edge(client: NodeClient) {
    let mut lease = lease(NodeRole::Edge);
    renew(&client, &lease).await;
    let mut plans = Box::pin(client.edge_stream(PlanVersion::default()).await.expect("a stream"));
    loop {
        let pause = renew(&client, &lease).await;
        match timeout(pause, plans.next()).await {
            Ok(Some(Ok(plan))) => (lease.generation, lease.held) = (plan.generation, Some(plan.name())),
            Ok(None | Some(Err(_))) => return,
            Err(_) => {}
        }
    }
}

/// From 10 to 89 % of the limit, and up to a fifth of a core.
fn usage(seed: u128, limit: ByteSize) -> InstanceUsage {
    InstanceUsage {
        memory_bytes: limit.bytes() * (10 + (seed % 80) as u64) / 100,
        memory_limit_bytes: limit.bytes(),
        cpu_millicores: (seed % 199) as u64,
        ..InstanceUsage::default()
    }
}
