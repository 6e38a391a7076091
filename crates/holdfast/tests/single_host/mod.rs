//! The failure model, row by row, on real processes: `docs/design/failure-model.md` links these by name.
//!
//! Each test runs a server, an agent and an edge on free loopback ports, with real containers of the demo
//! image. It kills the component of its row with SIGKILL, and counts failed client requests. Needs root and
//! the packages of `make setup`.

mod adoption;
mod config;
mod deletion;
mod dns_and_nat64;
mod egress;
mod exposure;
mod images;
mod logs;
mod memory_caps;
mod secrets;

use holdfast_testkit::{
    CLOSED_FIRST, Cli, Load, Manifest, OPEN, Platform, Registry, Role, Routes, Running, Stamp, Tally, Target,
    get_blocking, image::build_healthy, program, wait_for,
};
use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

const HOST: &str = "shop.example";
/// The timeout for expected results.
const TIMEOUT: Duration = Duration::from_secs(40);

/// A platform with version 1 deployed and served, in a directory of its own.
struct DeployedApp {
    platform: Platform,
    routes: Routes,
    layout: PathBuf,
    dir: tempfile::TempDir,
}

impl DeployedApp {
    /// Starts server, agent and edge, and deploys nothing.
    fn empty() -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-fm-").tempdir().expect("a directory");
        let layout = dir.path().join("image");
        let authority = build_healthy(&layout, HOST).expect("the demo's images");
        let mut platform = Platform::new(&program(), &dir.path().join("run")).expect("a platform");
        platform.start().expect("server, agent and edge");
        let routes = platform.routes(HOST, authority.der()).expect("two routes");
        Self { platform, routes, layout, dir }
    }

    /// Version 1 with two instances is deployed and served.
    fn serving() -> Self {
        let app = Self::empty();
        app.deploy("v1");
        app.wait_serving();
        app.wait_converged();
        app
    }

    /// Runs a command, which may fail.
    fn cli(&self, arguments: &[&str]) -> Cli {
        self.platform.cli(arguments).expect("holdfast starts")
    }

    fn image(&self, version: &str) -> String {
        format!("oci:{}:{version}", self.layout.display())
    }

    fn manifest(&self, image: &str, replicas: u32) -> String {
        Manifest { image, host: HOST, tcp: self.platform.tcp_port(), replicas }.text()
    }

    fn apply(&self, manifest: &str, flags: &[&str]) -> Cli {
        self.platform.apply_with(manifest, flags).expect("holdfast starts")
    }

    /// Deploys two instances of a version.
    #[track_caller]
    fn deploy(&self, version: &str) {
        self.apply(&self.manifest(&self.image(version), 2), &[]).success();
    }

    /// Drop it before the platform stops, or the edge waits for its connections.
    fn load(&self) -> Load {
        Load::start(&self.routes).expect("a load")
    }

    /// A load without lasting connections, for which each replaced instance would wait 15 s.
    fn light_load(&self) -> Load {
        let targets = [("tls", self.routes.tls.clone()), ("tcp", self.routes.tcp.clone())];
        Load::light(&targets, "/", Duration::from_millis(50)).expect("a load")
    }

    /// The version that the edge serves.
    fn version(&self) -> Option<String> {
        let response = get_blocking(&self.routes.tcp, "/version", Duration::from_secs(3)).ok()?;
        String::from_utf8(response.body).ok()?.strip_suffix('\n').map(str::to_owned)
    }

    /// Waits until both routes respond.
    #[track_caller]
    fn wait_serving(&self) {
        for target in [&self.routes.tls, &self.routes.tcp] {
            wait_until("a response on every route", || responds(target));
        }
    }

    #[track_caller]
    fn wait_converged(&self) {
        wait("the app to converge", || {
            let status = self.cli(&["status", "--app", "demo", "--json"]).json().ok()?;
            (status["converged"] == true).then_some(())
        });
    }

    /// Waits until two instances run, according to `/proc`.
    #[track_caller]
    fn two_instances(&self) -> Vec<Running> {
        wait("two instances to run", || Some(self.platform.running()).filter(|all| are_two(all)))
    }

    /// Cuts the power, and starts the agent and the edge from their disks.
    fn reboot_without_server(&mut self) {
        self.platform.cut_power().expect("all processes end");
        assert!(self.platform.running().is_empty());
        self.platform.start_agent().expect("the agent, without a server");
        self.platform.start_edge().expect("the edge, without a server");
    }

    /// Kills an instance under load, and waits until it is restarted and gets traffic again. Returns the
    /// number of connections that the kill closed, according to the edge.
    fn kill_one(&self) -> u64 {
        let before = self.platform.metrics().expect("the edge's counters");
        let victim = self.two_instances().remove(0);
        victim.main().kill(libc::SIGKILL);
        let id = victim.instance.as_str();
        wait("the killed instance to run again", || {
            let now = self.platform.running();
            now.iter().find(|one| one.instance == id && one.main() != victim.main()).map(drop)
        });
        wait("the edge to send to it again", || {
            (self.platform.metrics().ok()?.of_instance(OPEN, id) > 0).then_some(())
        });
        let after = self.platform.metrics().expect("the edge's counters");
        after.of_instance(CLOSED_FIRST, id) - before.of_instance(CLOSED_FIRST, id)
    }
}

#[track_caller]
fn wait<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_for(what, TIMEOUT, condition).expect("no timeout")
}

#[track_caller]
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait(what, || condition().then_some(()));
}

fn responds(target: &Target) -> bool {
    get_blocking(target, "/", Duration::from_secs(3)).is_ok_and(|response| response.status == 200)
}

fn write_key(path: &Path, key: &str) {
    fs::write(path, key).expect("written");
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("a mode");
}

fn ids(running: &[Running]) -> BTreeSet<String> {
    running.iter().map(|one| one.instance.clone()).collect()
}

/// Whether two instances run with both processes: the init, and the app, which starts a moment later.
fn are_two(running: &[Running]) -> bool {
    running.len() == 2 && running.iter().all(|one| one.processes.len() == 2)
}

/// The processes of all instances.
fn processes(running: &[Running]) -> Vec<Stamp> {
    running.iter().flat_map(|running| running.processes.clone()).collect()
}

/// Waits for the requests in flight, and returns the results since the last call.
fn take_tally(load: &Load) -> Tally {
    load.settle().expect("requests complete");
    load.take()
}

#[track_caller]
fn assert_no_failures(load: &Load) -> Tally {
    let tally = take_tally(load);
    assert_eq!(tally.failed, 0, "{tally:?}");
    tally
}

/// Lets the load run for a while, to show that nothing happens.
fn sleep_secs(seconds: u64) {
    std::thread::sleep(Duration::from_secs(seconds));
}

#[test]
fn fm_a_edge_serves_while_server_is_dead() {
    let mut app = DeployedApp::serving();
    let before = processes(&app.two_instances());
    let load = app.load();
    app.platform.kill_hard(Role::Server);
    sleep_secs(5);
    let refused = app.cli(&["scale", "web=3", "--app", "demo"]);
    assert_eq!(refused.code, 6, "a write without a server is certainly not executed: {refused:?}");
    app.platform.start_server().expect("the server again");
    app.wait_converged();
    let tally = assert_no_failures(&load);
    assert!(tally.requests > 500, "{tally:?}");
    assert_eq!(processes(&app.two_instances()), before, "nothing in the data plane was restarted");
    drop(load);
    app.platform.run(&["scale", "web=1", "--app", "demo"]);
    app.platform.stop().expect("a clean shutdown");
}

#[test]
fn fm_a_crashed_instance_restarts_without_server() {
    let mut app = DeployedApp::serving();
    let load = app.load();
    app.platform.kill_hard(Role::Server);
    let cut = app.kill_one();
    let tally = take_tally(&load);
    assert!(tally.failed <= cut, "{cut} connections were open on the instance: {tally:?}");
    sleep_secs(1);
    assert_no_failures(&load);
    app.platform.start_server().expect("the server again");
    app.wait_converged();
    drop(load);
    app.platform.stop().expect("a clean shutdown");
}

#[test]
fn fm_a2_cached_plans_restore_workloads_after_power_cut() {
    let mut app = DeployedApp::serving();
    let before = app.two_instances();
    app.reboot_without_server();
    app.wait_serving();
    let after = app.two_instances();
    assert_eq!(ids(&after), ids(&before), "the same instances, as new processes");
    let load = app.load();
    sleep_secs(2);
    assert_no_failures(&load);
    app.platform.start_server().expect("the server, later");
    app.wait_converged();
    assert_eq!(processes(&app.two_instances()), processes(&after), "a late server restarts nothing");
    drop(load);
    app.platform.stop().expect("a clean shutdown");
}

#[test]
fn fm_c_view_rebuilt_from_log_is_identical() {
    let mut app = DeployedApp::serving();
    let load = app.load();
    let listed = app.platform.json(&["views", "list"]);
    let names: Vec<&str> = rows(&listed).iter().filter_map(|row| row["name"].as_str()).collect();
    assert!(!names.is_empty(), "{listed}");
    for name in names {
        for row in rows(&app.platform.json(&["views", "rebuild", name])) {
            assert_eq!(row["equal"], true, "{row}");
            assert_eq!(row["before"], row["after"], "{row}");
            assert!(row["events"].as_u64().is_some_and(|events| events > 0), "rebuilt from no events: {row}");
        }
    }
    // The rebuilt views still apply new events.
    app.platform.run(&["scale", "web=3", "--app", "demo"]);
    app.wait_converged();
    assert_eq!(app.platform.running().len(), 3);
    assert_no_failures(&load);
    drop(load);
    app.platform.stop().expect("a clean shutdown");
}

/// The rows of an output that is one row, a list of them, or a page.
fn rows(output: &serde_json::Value) -> Vec<&serde_json::Value> {
    match output.as_array().or_else(|| output["rows"].as_array()) {
        Some(rows) => rows.iter().collect(),
        None => vec![output],
    }
}

#[test]
fn fm_e2_a_killed_edge_serves_from_disk_without_a_server() {
    let mut app = DeployedApp::serving();
    let before = processes(&app.two_instances());
    app.platform.kill_hard(Role::Server);
    app.platform.kill_hard(Role::Edge);
    let gone = get_blocking(&app.routes.tls, "/", Duration::from_secs(2));
    assert!(gone.is_err(), "no edge, no public traffic");
    let start = Instant::now();
    app.platform.start_edge().expect("the edge, without a server");
    app.wait_serving();
    let took = start.elapsed();
    assert!(took < Duration::from_secs(5), "an edge serves from disk at once, and this took {took:?}");
    let load = app.light_load();
    sleep_secs(2);
    assert_no_failures(&load);
    assert_eq!(processes(&app.two_instances()), before, "no instance was restarted");
    app.platform.start_server().expect("the server, later");
    app.deploy("v2");
    let tally = assert_no_failures(&load);
    assert!(tally.versions.contains_key("v2"), "{tally:?}");
    drop(load);
    app.platform.stop().expect("a clean shutdown");
}

#[test]
fn fm_g_restarted_agent_adopts_running_instances() {
    let mut app = DeployedApp::serving();
    let before = app.two_instances();
    let load = app.load();
    app.platform.kill_hard(Role::Agent);
    sleep_secs(3);
    assert_eq!(processes(&app.two_instances()), processes(&before), "instances live without their agent");
    app.platform.start_agent().expect("the agent again");
    app.wait_converged();
    assert_no_failures(&load);
    assert_eq!(processes(&app.two_instances()), processes(&before), "adopted, not restarted");
    // Adopted instances are supervised: one that dies is restarted.
    let cut = app.kill_one();
    let tally = take_tally(&load);
    assert!(tally.failed <= cut, "{cut} connections were open on the instance: {tally:?}");
    drop(load);
    app.platform.stop().expect("a clean shutdown");
}

#[test]
fn fm_k_only_cached_images_deploy_without_registry() {
    let mut app = DeployedApp::empty();
    let mut registry = Registry::start(app.dir.path()).expect("a registry");
    let images = ["v1", "v2"].map(|tag| registry.push(&app.layout, tag, "shop").expect("a push"));
    let [first, second] = images.map(|image| app.manifest(&image, 2));
    app.apply(&first, &[]).success();

    // Cached images can be restarted without the registry.
    registry.kill_hard();
    app.platform.run(&["restart", "--app", "demo"]);
    let refused = app.apply(&second, &[]);
    assert_ne!(refused.code, 0, "a tag cannot be pinned without its registry: {refused:?}");

    // A deploy with a resolved digest waits for the pull, and reports the reason.
    registry.resume().expect("the registry for a moment");
    app.platform.kill_hard(Role::Agent);
    app.apply(&second, &["--no-wait"]).success();
    registry.kill_hard();
    app.platform.start_agent().expect("the agent again");
    wait_until("an instance with the reason image_unavailable", || {
        app.cli(&["ps", "--app", "demo", "--json"]).stdout.contains("image_unavailable")
    });
    assert_eq!(app.version().as_deref(), Some("v1"));

    // The registry is back; recovery is automatic.
    registry.resume().expect("the registry again");
    wait_until("version 2 to be served", || app.version().as_deref() == Some("v2"));
    app.platform.stop().expect("a clean shutdown");
}
