//! The startup time of `holdfast up` on an empty directory: until the server is ready, and until the agent
//! and the edge run too. Eleven starts, each in a new directory. Needs root and the container runtime. Writes
//! `start.json`.

use holdfast_testkit::{Process, free_ports, get_plain};
use std::time::{Duration, Instant};

const STARTS: usize = 11;
/// How long a start may take before it counts as failed.
const TIMEOUT: Duration = Duration::from_secs(30);

/// One start: milliseconds until the server is ready, and until all roles run.
fn start() -> (f64, f64) {
    let dir = tempfile::Builder::new().prefix("holdfast-start-").tempdir().expect("a directory");
    let [api, tls, agent, edge] = free_ports().expect("ports");
    let at = |port: u16| format!("127.0.0.1:{port}");
    let mut command = holdfast_testkit::clean_command(holdfast_testkit::program());
    command.env("HOLDFAST_CONFIG", dir.path().join("context.toml")).current_dir(dir.path());
    command.args(["up", "--listen", &at(api), "--tls-listen", &at(tls), "--tcp-address", "127.0.0.1"]);
    command.args(["--edge-metrics", &at(edge), "--agent-metrics", &at(agent), "--name", "one"]);
    command.arg("--data-dir").arg(dir.path().join("data"));
    let begun = Instant::now();
    let mut up = Process::start(dir.path(), "up", &mut command).expect("up starts");
    let address = at(api);
    let second = Duration::from_secs(1);
    let ready = || {
        let answer = get_plain(&address, "/health/ready", second).ok()?;
        (answer.status == 200).then(|| begun.elapsed())
    };
    let ready = up.wait_until("the server to be ready", TIMEOUT, ready).expect("up starts");
    let roles = || {
        let runs =
            |port: u16| get_plain(&at(port), "/metrics", second).is_ok_and(|answer| answer.status == 200);
        (runs(agent) && runs(edge)).then(|| begun.elapsed())
    };
    let all = up.wait_until("all roles to run", TIMEOUT, roles).expect("up starts");
    up.terminate(Duration::from_secs(20)).expect("up ends");
    (ready.as_secs_f64() * 1000.0, all.as_secs_f64() * 1000.0)
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let (mut ready, mut all): (Vec<f64>, Vec<f64>) = (0..STARTS).map(|_| start()).unzip();
    ready.sort_by(f64::total_cmp);
    all.sort_by(f64::total_cmp);
    let report = serde_json::json!({
        "what": "start of `holdfast up` on an empty directory, in milliseconds",
        "starts": STARTS,
        "ready_median_ms": ready[STARTS / 2].round(),
        "ready_worst_ms": ready[STARTS - 1].round(),
        "all_roles_median_ms": all[STARTS / 2].round(),
        "all_roles_worst_ms": all[STARTS - 1].round(),
    });
    holdfast_testkit::bench::report("start", &report);
}
