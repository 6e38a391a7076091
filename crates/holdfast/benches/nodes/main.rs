//! What many nodes and apps cost one real server with its real log. Needs `umoci`. Writes `nodes.json`.
//!
//! - `1000 nodes`: their connecting, one deploy, one more node, and a minute at rest. `HOLDFAST_BENCH_NODES` sets another
//!   number.
//! - `2000 apps at once`: their deploys on 200 nodes. Version 1.0 does not get through that, so a program's time ends
//!   at [`AT_ONCE_TIMEOUT`].
//! - `one deploy among 2000 apps`: those apps deployed in small batches, then one more, and half a minute at rest.
//!
//! An argument selects the rows whose names contain it. With `HOLDFAST_BEFORE=PROGRAM`, each is also measured with that
//! older build, and has ratios.

mod cluster;
mod simulated;

use cluster::Cluster;
use serde_json::{Map, Value, json};
use std::{
    path::{Path, PathBuf},
    thread::sleep,
    time::Duration,
};

const APPS: usize = 2000;
const NODES_OF_APPS: usize = 200;
/// Version 1.0 gets through batches of this size, in about 20 minutes.
const APPS_PER_BATCH: usize = 50;
const AT_ONCE_TIMEOUT: Duration = Duration::from_secs(120);
/// Every node reports its links at least once in this time.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// One row of the results.
struct Row {
    name: String,
    measure: fn(&mut Cluster) -> Value,
    /// The JSON pointers of the figures that get a ratio.
    compared: &'static [&'static str],
}

fn node_count() -> usize {
    std::env::var("HOLDFAST_BENCH_NODES").map_or(1000, |nodes| nodes.parse().expect("a number"))
}

fn many_nodes(cluster: &mut Cluster) -> Value {
    let connecting = cluster.cost(|cluster| cluster.add_nodes(node_count()));

    // The first HTTP route opens a port of every host, which all agents must know.
    let first_deploy = cluster.cost(|cluster| cluster.deploy(0..1));
    cluster.settle();
    let deploy = cluster.cost(|cluster| cluster.deploy(1..2));
    let join = cluster.cost(|cluster| cluster.add_nodes(1));

    eprintln!("the nodes are at rest");
    let rest = cluster.cost(|_| sleep(IDLE_TIME));
    let failed: usize = [first_deploy, deploy, join, rest].iter().map(|cost| cost.failed_requests).sum();
    json!({
        "connecting": connecting,
        "first_deploy": first_deploy,
        "deploy": deploy,
        "join": join,
        "at_rest": rest,
        "failed_requests_once_connected": failed,
        "server_memory_mib": cluster.server_memory_mib(),
    })
}

fn many_apps_at_once(cluster: &mut Cluster) -> Value {
    cluster.add_nodes(NODES_OF_APPS);
    eprintln!("the apps are deployed");
    let mut deployed = 0;
    let all = cluster.cost(|cluster| deployed = cluster.deploy_within(0..APPS, AT_ONCE_TIMEOUT));
    json!({ "all_at_once": all, "deployed": deployed })
}

fn one_among_many_apps(cluster: &mut Cluster) -> Value {
    cluster.add_nodes(NODES_OF_APPS);
    eprintln!("the apps are deployed");
    let in_batches = cluster.cost(|cluster| {
        for first in (0..APPS).step_by(APPS_PER_BATCH) {
            cluster.deploy(first..first + APPS_PER_BATCH);
        }
    });
    cluster.settle();

    let one_more = cluster.cost(|cluster| cluster.deploy(APPS..APPS + 1));
    cluster.settle();
    eprintln!("the apps are at rest");
    let rest = cluster.cost(|_| sleep(IDLE_TIME / 2));
    json!({
        "in_batches": in_batches,
        "one_more": one_more,
        "at_rest": rest,
        "server_memory_mib": cluster.server_memory_mib(),
    })
}

impl Row {
    fn figures_of(&self, program: &Path) -> Value {
        // The log must be on a disk, and the temporary directory may be in memory.
        let dir = tempfile::tempdir_in("/var/tmp").expect("a directory");
        let mut cluster = Cluster::start(program, dir.path());
        let figures = (self.measure)(&mut cluster);
        eprintln!("{}: {figures}", program.display());
        cluster.stop();
        figures
    }

    fn results(&self, before: Option<&Path>) -> Value {
        let now = self.figures_of(&holdfast_testkit::program());
        let Some(before) = before.map(|program| self.figures_of(program)) else { return now };

        let mut ratios = Map::new();
        for pointer in self.compared {
            let [own, other] =
                [&now, &before].map(|all| all.pointer(pointer).and_then(Value::as_f64).expect(pointer));
            ratios.insert((*pointer).to_owned(), json!((own / other * 10_000.0).round() / 10_000.0));
        }
        json!({ "now": now, "before": before, "ratios": ratios })
    }
}

fn main() {
    holdfast_testkit::bench::isolate();
    holdfast_os::open_files(holdfast_server::SERVER_CONNECTIONS);
    let before = std::env::var_os("HOLDFAST_BEFORE").map(PathBuf::from);
    let filter = std::env::args().skip(1).find(|argument| !argument.starts_with("--")).unwrap_or_default();

    let rows = [
        Row {
            name: format!("{} nodes", node_count()),
            measure: many_nodes,
            compared: &["/at_rest/server_cpu_ms", "/at_rest/bytes", "/join/bytes", "/join/server_cpu_ms"],
        },
        Row {
            name: format!("{APPS} apps at once"),
            measure: many_apps_at_once,
            compared: &["/all_at_once/ms", "/all_at_once/server_cpu_ms"],
        },
        Row {
            name: format!("one deploy among {APPS} apps"),
            measure: one_among_many_apps,
            compared: &["/in_batches/ms", "/one_more/bytes", "/at_rest/server_cpu_ms"],
        },
    ];

    let mut results = Map::new();
    for row in rows.iter().filter(|row| row.name.contains(&filter)) {
        results.insert(row.name.clone(), row.results(before.as_deref()));
    }
    holdfast_testkit::bench::report("nodes", &results.into());
}
