//! Runbooks about hosts, agents, edges and workloads, on a full platform with real containers.

use crate::runbooks::page::{Machine, Page};
use crate::support::{
    Tmpfs, eventually, free_addresses, get_page, line_with, new_platform, run, temp_dir, wait_until,
};
use holdfast_golden::assert_wording;
use holdfast_testkit::{
    Authority, Cli, Manifest, Platform, Registry, Role, Running, Target,
    cluster::TIMEOUT,
    get_blocking,
    image::{Behaviour, Recipe, build},
    wait_for,
};
use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

const HOST: &str = "shop.example";

/// Server, agent and edge, with version 1 of an app deployed.
pub struct Site {
    pub platform: Platform,
    pub layout: PathBuf,
    pub dir: tempfile::TempDir,
}

impl Machine for Site {
    fn program(&self, program: &str) -> Command {
        let mut command = self.platform.program(program);
        command.env("HOLDFAST_SERVER", self.platform.url());
        command
    }
}

impl Site {
    /// Nothing runs yet.
    pub fn new() -> Self {
        let dir = temp_dir();
        let authority = Authority::new().expect("an authority");
        let sound = ["v1", "v2"].map(|version| Recipe { version, behaviour: Behaviour::Healthy });
        let broken = [Recipe { version: "v3", behaviour: Behaviour::Unready }];
        let layout = dir.path().join("image");
        let recipes: Vec<Recipe<'_>> = sound.into_iter().chain(broken).collect();
        build(&layout, &authority, &[HOST], &recipes).expect("the demo's image");
        Self { platform: new_platform(dir.path()), layout, dir }
    }

    /// All three roles run, and version 1 serves.
    pub fn serve(&mut self) {
        self.platform.start().expect("server, agent and edge");
        self.deploy("v1");
    }

    /// Deploys a version, and waits until it responds.
    pub fn deploy(&self, version: &str) {
        let manifest = self.manifest(&format!("oci:{}:{version}", self.layout.display()));
        self.platform.apply(&manifest).expect("it runs").success();
        self.wait_for_version(version);
    }

    pub fn cli(&self, arguments: &[&str]) -> Cli {
        self.platform.cli(arguments).expect("it runs")
    }

    fn manifest(&self, image: &str) -> String {
        Manifest { image, host: HOST, tcp: self.platform.tcp_port(), replicas: 1 }.text()
    }

    /// Applies a manifest with this image, without waiting for the deploy.
    fn declare(&self, image: &str) {
        fs::write(self.platform.dir().join("holdfast.toml"), self.manifest(image)).expect("a manifest");
        self.cli(&["apply", "--yes", "--no-wait"]).success();
    }

    /// Waits until this version responds through the edge.
    pub fn wait_for_version(&self, version: &str) {
        let target = Target::plain(self.platform.tcp_port());
        eventually(&format!("version {version} to answer"), || {
            let answer = get_blocking(&target, "/version", Duration::from_secs(3)).ok()?;
            (String::from_utf8_lossy(&answer.body).trim() == version).then_some(())
        });
    }

    fn one(&self) -> Running {
        eventually("an instance to run", || self.platform.running().into_iter().next())
    }

    pub fn data(&self, role: Role) -> String {
        self.platform.data(role).display().to_string()
    }
}

#[test]
fn runbooks_roles_down() {
    let mut site = Site::new();
    site.serve();
    let before = site.one().main();
    server_down(&mut site);
    agent_down(&mut site);
    log_receiver_down(&mut site);
    firewall_down(&mut site);
    cut_off(&mut site);
    assert_eq!(site.one().main(), before, "no runbook has restarted the instance");
    instance_killed(&site);
    site.platform.stop().expect("a clean shutdown");
}

fn server_down(site: &mut Site) {
    let mut page = Page::read("control-plane-down");
    site.platform.kill_hard(Role::Server);
    let data = site.data(Role::Server);
    let words = [("DATA", data.as_str())];
    page.run("look", site, &words);
    site.wait_for_version("v1");
    page.run("check", site, &words);
    page.run("start", site, &words);
    site.platform.start_server().expect("the server again");
    page.run("over", site, &words);
    let verdict = site.cli(&["wait", "healthy"]).success().stdout;
    assert!(verdict.starts_with("demo/prod "), "{verdict}");
}

fn agent_down(site: &mut Site) {
    let mut page = Page::read("agent-down");
    site.platform.kill_hard(Role::Agent);
    let data = site.data(Role::Agent);
    let words = [("DATA", data.as_str()), ("NODE", "agent")];
    assert!(page.output("look", site, &words).contains("agent"));
    let logs = site.cli(&["logs"]);
    assert!(logs.code == 6 && !logs.stderr.contains("no such logs"), "{logs:?}");
    wait_until("nodes to name the fault", || site.cli(&["nodes"]).stderr.contains("note: agent: it"));
    let doctor = site.cli(&["doctor"]).stdout;
    assert!(doctor.contains("attention  nodes     agent: it"), "{doctor}");
    page.run("start", site, &words);
    site.platform.start_agent().expect("the agent again");
    page.run("over", site, &words);
}

/// The agent's log receiver is down.
fn log_receiver_down(site: &mut Site) {
    let mut page = Page::read("logs-not-delivered");
    let [receiver] = free_addresses();
    let metrics = site.platform.metrics_address(Role::Agent);
    let stalled = || {
        let text = get_page(&metrics, "/metrics")?;
        let line = text.lines().find(|line| line.starts_with("holdfast_agent_log_stalled_seconds{"));
        Some(line.is_some_and(|line| !line.ends_with(" 0")))
    };
    site.platform.kill_hard(Role::Agent);
    site.platform.run_agent_with(&["--logs-to", &format!("syslog+tcp://{receiver}")]);
    site.platform.start_agent().expect("the agent again");
    eventually("the agent to report stalled logs", || stalled()?.then_some(()));
    let data = site.data(Role::Agent);
    let words = [("APP", "demo"), ("DATA", data.as_str())];
    assert!(page.output("look", site, &words).contains("demo-app"), "the output is on the host");
    page.run("without", site, &words);
    site.platform.kill_hard(Role::Agent);
    site.platform.run_agent_with(&[]);
    site.platform.start_agent().expect("the agent again");
    eventually("the agent to have no receiver", || (!stalled()?).then_some(()));
}

/// Another process owns the agent's nftables table, so the agent cannot load its rules.
fn firewall_down(site: &mut Site) {
    let mut page = Page::read("firewall-down");
    site.platform.kill_hard(Role::Agent);
    let tables = run(site.program("nft").args(["list", "tables", "inet"])).stdout;
    let data = site.data(Role::Agent);
    let table = holdfast_testkit::table_of(Path::new(&data));
    assert!(tables.contains(&table), "the rules outlive the agent: {tables}");
    let mut owner = site.program("nft").arg("-i").stdin(Stdio::piped()).spawn().expect("nft");
    let mut typed = owner.stdin.take().expect("a pipe");
    writeln!(typed, "delete table inet {table}\nadd table inet {table} {{ flags owner; }}").expect("typed");
    wait_until("the table to be taken", || {
        run(site.program("nft").args(["list", "table", "inet", &table])).stdout.contains("flags owner")
    });
    site.platform.start_agent().expect("the agent again");
    let words = [("DATA", data.as_str())];
    let looked = page.output("look", site, &words);
    assert_wording!("no firewall rules", line_with(&looked, "attention  firewall"));
    drop(typed);
    owner.wait().expect("it ends");
    wait_until("the rules to be back", || page.output("over", site, &words).starts_with("ok"));
}

/// The agent is paused, and misses its heartbeats.
fn cut_off(site: &mut Site) {
    let mut page = Page::read("node-cut-off");
    let agent = site.platform.process(Role::Agent).expect("it runs").pid();
    holdfast_testkit::kill(agent, libc::SIGSTOP);
    eventually("missed heartbeats to show", || {
        let output = page.output("look", site, &[]);
        let row = output.lines().find(|line| line.starts_with("agent "))?;
        let seconds: u64 = row.split_once("s ago")?.0.rsplit(' ').next()?.parse().ok()?;
        (seconds >= 4).then_some(())
    });
    page.run("node", site, &[]);
    holdfast_testkit::kill(agent, libc::SIGCONT);
    page.run("over", site, &[]);
}

/// The one instance is killed.
fn instance_killed(site: &Site) {
    let mut page = Page::read("backends-lost");
    let victim = site.one().main();
    victim.kill(libc::SIGKILL);
    page.run("look", site, &[]);
    page.run("instances", site, &[]);
    page.run("restart", site, &[]);
    page.run("over", site, &[]);
    site.wait_for_version("v1");
    assert_ne!(site.one().main(), victim);
}

#[test]
fn runbooks_stalled_deploys() {
    let mut site = Site::new();
    let disk = Tmpfs::mount(site.platform.data(Role::Agent), 192);
    site.serve();
    a_deploy_that_cannot_succeed(&site);
    a_registry_that_is_gone(&mut site);
    a_full_host(&site, &disk);
    site.platform.stop().expect("a clean shutdown");
}

fn a_deploy_that_cannot_succeed(site: &Site) {
    let mut page = Page::read("deploy-stuck");
    site.declare(&format!("oci:{}:v3", site.layout.display()));
    wait_until("an instance that is not ready", || site.cli(&["ps", "--json"]).stdout.contains("booting"));
    assert!(page.output("look", site, &[]).contains("web"));
    page.run("instances", site, &[]);
    site.wait_for_version("v1");
    page.run("back", site, &[]);
    page.run("over", site, &[]);
    site.wait_for_version("v1");
}

fn a_registry_that_is_gone(site: &mut Site) {
    let mut page = Page::read("registry-gone");
    let mut registry = Registry::start(site.dir.path()).expect("a registry");
    let image = registry.push(&site.layout, "v2", "shop").expect("a push");
    // The tag is resolved while the registry is up, but the image is not pulled before it goes down.
    site.platform.kill_hard(Role::Agent);
    site.declare(&image);
    registry.kill_hard();
    site.platform.start_agent().expect("the agent again");
    let instances = || site.cli(&["ps", "--all", "--json"]).stdout;
    wait_for("the pull to fail", TIMEOUT, || instances().contains("image_unavailable").then_some(()))
        .unwrap_or_else(|error| panic!("{error}: {}", instances()));
    assert!(page.output("look", site, &[]).contains("image"));
    page.run("back", site, &[]);
    page.run("over", site, &[]);
    site.wait_for_version("v1");
}

/// Fills the disk up to 3 MiB, less than an agent needs for new instances. Can be called repeatedly.
fn fill(disk: &Tmpfs) {
    let mut file = File::options().create(true).append(true).open(disk.0.join("fill")).expect("a file");
    while file.write_all(&vec![1; 1 << 20]).is_ok() {}
    let size = file.metadata().expect("known").len();
    file.set_len(size.saturating_sub(3 << 20)).expect("a little less");
}

fn a_full_host(site: &Site, disk: &Tmpfs) {
    let mut page = Page::read("host-disk-full");
    let data = site.data(Role::Agent);
    let words = [("DATA", data.as_str()), ("NODE", "agent")];
    wait_until("the agent to report a full disk", || {
        // The agent first frees space by removing unused images, so fill that too.
        fill(disk);
        site.cli(&["nodes", "list"]).stdout.contains("disk_full")
    });
    site.cli(&["scale", "web=2", "--no-wait"]).success();
    page.run("look", site, &words);
    site.wait_for_version("v1");
    page.run("drain", site, &words);
    page.run("activate", site, &words);
    fs::remove_file(disk.0.join("fill")).expect("removed");
    page.run("over", site, &words);
    assert_eq!(site.platform.running().len(), 2, "the pending instance runs");
}
