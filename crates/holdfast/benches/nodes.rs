//! What connected nodes cost one server: its CPU at rest with 10 and with 1,000 simulated nodes, and how many agents get
//! a plan in a deploy of three instances. Each node has an agent and an edge that stream plans and renew leases as the
//! real ones do; they run nothing, and have no overlay. Needs `umoci`. Writes `nodes.json`.

use api::{EnrolRequest, NodeClient, NodeMessage};
use demo::{Platform, Role};
use futures_util::StreamExt as _;
use rt::{Clock as _, OsRandom, Random as _, SystemClock};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::{runtime::Runtime, sync::watch};
use types::{
    ByteSize, MilliCpu, RequestId,
    history::Held,
    limits,
    plan::{Capacity, Change, Lease, NodePlan, NodeRole, Transition},
};

/// How long the server rests in each of three measurements.
const REST: Duration = Duration::from_secs(10);

/// The number of plans that one agent has got.
type Plans = Arc<AtomicUsize>;

async fn enrol(url: &str, join_token: String, number: usize) -> NodeClient {
    let request = EnrolRequest {
        host_networks: None,
        join_token,
        name: format!("n{number}").parse().expect("a name"),
        roles: vec![NodeRole::Agent, NodeRole::Edge],
        capacity: Capacity { memory: ByteSize::from_mib(1024), cpu: MilliCpu::new(1000) },
        labels: Default::default(),
        credential: None,
    };
    let id = RequestId::from_parts(SystemClock.now(), OsRandom.u128());
    let enrolled = NodeClient::enrol(url, id, &request).await.expect("it is enrolled");
    NodeClient::new(url, &enrolled.credential).expect("a client")
}

/// Renews the lease in its interval, and at once after a new plan.
async fn renew(client: NodeClient, role: NodeRole, mut held: watch::Receiver<Held>) {
    loop {
        let plan = held.borrow_and_update().clone();
        let lease = json!({ "role": role, "generation": plan.generation, "held": plan, "pressure": null, "running": [] });
        let _again_soon = client.renew(&serde_json::from_value::<Lease>(lease).expect("a lease")).await;
        let _or_interval = tokio::time::timeout(limits::LEASE_RENEW.into(), held.changed()).await;
    }
}

async fn agent(client: NodeClient, plans: Plans) {
    let (held, mut started) = (watch::Sender::new(Held::default()), BTreeSet::new());
    tokio::spawn(renew(client.clone(), NodeRole::Agent, held.subscribe()));
    let mut messages = Box::pin(client.agent_stream(Held::default()).await.expect("a stream"));
    while let Some(Ok(NodeMessage::Plan(plan))) = messages.next().await {
        plans.fetch_add(1, Relaxed);
        held.send_replace(NodePlan::name(&plan));
        for &instance in plan.instances.keys().filter(|id| started.insert(**id)) {
            let changes = [Change::Preparing, Change::Booting, Change::Ready].into_iter().zip(1..);
            let transition =
                |(change, sequence)| Transition { instance, sequence, at: SystemClock.now(), change };
            client.report(changes.map(transition).collect()).await.expect("it is reported");
        }
    }
}

async fn edge(client: NodeClient) {
    let held = watch::Sender::new(Held::default());
    tokio::spawn(renew(client.clone(), NodeRole::Edge, held.subscribe()));
    let mut plans = Box::pin(client.edge_stream(Held::default()).await.expect("a stream"));
    while let Some(Ok(plan)) = plans.next().await {
        held.send_replace(plan.name());
    }
}

fn measure(nodes: usize) -> Value {
    let dir = tempfile::tempdir().expect("a directory");
    let mut platform =
        Platform::new(Path::new(env!("CARGO_BIN_EXE_holdfast")), dir.path()).expect("a platform");
    platform.start_server().expect("a server");
    let (runtime, mut plans) = (Runtime::new().expect("a runtime"), Vec::new());
    for number in 0..nodes {
        let token = platform.cli(&["nodes", "join-token", "--json"]).and_then(|done| done.json());
        let token = token.expect("a token")["result"]["secret"].as_str().expect("its secret").to_owned();
        let client = runtime.block_on(enrol(&platform.url(), token, number));
        plans.push(Plans::default());
        runtime.spawn(agent(client.clone(), Arc::clone(&plans[number])));
        runtime.spawn(edge(client));
    }
    let server = demo::Stamp::of(platform.process(Role::Server).expect("a server").pid()).expect("it runs");
    let mut at_rest = [(); 3].map(|()| {
        let before = server.cpu_time();
        std::thread::sleep(REST);
        (server.cpu_time() - before).as_secs_f64() / REST.as_secs_f64() * 100.0
    });
    at_rest.sort_by(f64::total_cmp);

    let layout = dir.path().join("image").display().to_string();
    let make = format!("umoci init --layout {layout} && umoci new --image {layout}:v1");
    demo::image::run(std::process::Command::new("sh").args(["-c", &make])).expect("an image");
    let manifest = format!(
        "schema = 1\napp = \"shop\"\nimage.ref = \"oci:{layout}:v1\"\ndeploy.stable = \"200ms\"\n\
         processes.web = {{ memory = \"64Mi\", replicas = 3, command = [\"/web\"] }}\n"
    );
    let connected = plans.iter().filter(|count| count.swap(0, Relaxed) > 0).count();
    assert_eq!(connected, nodes, "each agent has its first plan");
    let began = Instant::now();
    platform.apply(&manifest).and_then(demo::Cli::executed).expect("a deploy");
    json!({
        "nodes": nodes,
        "cpu_at_rest_percent_of_a_core": at_rest[1],
        "deploy_ms": began.elapsed().as_millis() as u64,
        "agents_with_a_new_plan": plans.iter().filter(|count| count.load(Relaxed) > 0).count(),
    })
}

fn main() {
    let rows = serde_json::to_string_pretty(&[10, 1000].map(measure)).expect("JSON");
    println!("{rows}");
    let dir =
        std::env::var_os("HOLDFAST_BENCH_DIR").map_or_else(|| PathBuf::from("target/bench"), PathBuf::from);
    std::fs::create_dir_all(&dir)
        .and_then(|()| std::fs::write(dir.join("nodes.json"), rows))
        .expect("written");
}
