//! Pages about hosts, agents, edges and what runs: a whole Holdfast with real containers.

use crate::runbooks::page::{Machine, Page};
use holdfast_testkit::{
    Authority, Cli, Manifest, Outcome, Platform, Registry, Role, Running, Target, free_ports, get_blocking,
    get_plain,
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

pub const HOST: &str = "shop.example";
/// How long a wait for something that must happen may take.
pub const TIMEOUT: Duration = Duration::from_secs(40);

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
        let dir = tempfile::Builder::new().prefix("holdfast-rb-").tempdir().expect("a directory");
        let authority = Authority::new().expect("an authority");
        let sound = ["v1", "v2"].map(|version| Recipe { version, behaviour: Behaviour::Healthy });
        let broken = [Recipe { version: "v3", behaviour: Behaviour::Unready }];
        let layout = dir.path().join("image");
        let recipes: Vec<Recipe<'_>> = sound.into_iter().chain(broken).collect();
        build(&layout, &authority, &[HOST], &recipes).expect("the demo's image");
        let binary = Path::new(env!("CARGO_BIN_EXE_holdfast"));
        let platform = Platform::new(binary, &dir.path().join("run")).expect("a platform");
        Self { platform, layout, dir }
    }

    /// All three roles run, and version 1 serves.
    pub fn serve(&mut self) {
        self.platform.start().expect("server, agent and edge");
        self.apply("v1").expect("an answer").executed().expect("version 1 deployed");
        self.answered("v1");
    }

    pub fn apply(&self, tag: &str) -> Outcome<Cli> {
        self.platform.apply(&self.manifest(&format!("oci:{}:{tag}", self.layout.display())))
    }

    fn manifest(&self, image: &str) -> String {
        Manifest { image, host: HOST, tcp: self.platform.tcp_port(), replicas: 1 }.text()
    }

    /// Declares an image, and waits for nothing.
    fn declare(&self, image: &str) {
        fs::write(self.platform.dir().join("holdfast.toml"), self.manifest(image)).expect("a manifest");
        let output = self.platform.cli(&["apply", "--yes", "--no-wait"]).expect("an answer");
        output.executed().expect("declared");
    }

    /// Waits until this version answers by way of the edge.
    pub fn answered(&self, version: &str) {
        let target = Target::plain(self.platform.tcp_port());
        wait_for(&format!("version {version} to answer"), TIMEOUT, || {
            let answer = get_blocking(&target, "/version", Duration::from_secs(3)).ok()?;
            (String::from_utf8_lossy(&answer.body).trim() == version).then_some(())
        })
        .expect("served");
    }

    /// Waits until an instance says this.
    fn told(&self, words: &str) {
        wait_for(words, TIMEOUT, || {
            let rows = self.platform.cli(&["ps", "--all", "--json"]).ok()?.stdout;
            rows.contains(words).then_some(())
        })
        .unwrap_or_else(|error| panic!("{error}: {:?}", self.platform.cli(&["ps", "--all", "--json"])));
    }

    fn one(&self) -> Running {
        wait_for("an instance to run", TIMEOUT, || self.platform.running().into_iter().next())
            .expect("it runs")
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
    the_server(&mut site);
    the_agent(&mut site);
    a_receiver_of_logs(&mut site);
    the_firewall(&mut site);
    cut_off(&mut site);
    assert_eq!(site.one().main(), before, "no page asked for a restart of what runs");
    an_instance(&site);
    site.platform.stop().expect("an orderly end");
}

fn the_server(site: &mut Site) {
    let mut page = Page::read("control-plane-down");
    site.platform.kill_hard(Role::Server);
    let data = site.data(Role::Server);
    let words = [("DATA", data.as_str())];
    page.run("look", site, &words);
    site.answered("v1");
    page.run("check", site, &words);
    page.run("start", site, &words);
    site.platform.start_server().expect("the server again");
    let over = page.output("over", site, &words);
    assert!(over.contains("is as declared"), "{over}");
}

fn the_agent(site: &mut Site) {
    let mut page = Page::read("agent-down");
    site.platform.kill_hard(Role::Agent);
    let data = site.data(Role::Agent);
    let words = [("DATA", data.as_str()), ("NODE", "agent")];
    assert!(page.output("look", site, &words).contains("agent"));
    page.run("start", site, &words);
    site.platform.start_agent().expect("the agent again");
    page.run("over", site, &words);
}

/// The agent's log receiver is down.
fn a_receiver_of_logs(site: &mut Site) {
    let mut page = Page::read("logs-not-delivered");
    let [port] = free_ports().expect("a port");
    let figures = site.platform.metrics_address(Role::Agent);
    let stalled = || {
        let text = get_plain(&figures, "/metrics", Duration::from_secs(3)).ok()?.body;
        let text = String::from_utf8_lossy(&text).into_owned();
        let line = text.lines().find(|line| line.starts_with("holdfast_agent_log_stalled_seconds{"));
        Some(line.is_some_and(|line| !line.ends_with(" 0")))
    };
    site.platform.kill_hard(Role::Agent);
    site.platform.run_agent_with(&["--logs-to", &format!("syslog+tcp://127.0.0.1:{port}")]);
    site.platform.start_agent().expect("the agent again");
    wait_for("the agent to say that nobody takes logs", TIMEOUT, || stalled()?.then_some(())).expect("said");
    let data = site.data(Role::Agent);
    let words = [("APP", "demo"), ("DATA", data.as_str())];
    assert!(page.output("look", site, &words).contains("demo-app"), "the output is on the host");
    page.run("without", site, &words);
    site.platform.kill_hard(Role::Agent);
    site.platform.run_agent_with(&[]);
    site.platform.start_agent().expect("the agent again");
    wait_for("the agent to have no receiver", TIMEOUT, || (!stalled()?).then_some(())).expect("over");
}

/// The agent's table belongs to another program when it starts, so that it cannot load its rules.
fn the_firewall(site: &mut Site) {
    let mut page = Page::read("firewall-down");
    site.platform.kill_hard(Role::Agent);
    let tables = site.program("nft").args(["list", "tables", "inet"]).output().expect("nft is installed");
    let tables = String::from_utf8_lossy(&tables.stdout).into_owned();
    let data = site.data(Role::Agent);
    let table = holdfast_testkit::table_of(Path::new(&data));
    assert!(tables.contains(&table), "the rules outlive the agent: {tables}");
    let mut owner = site.program("nft").arg("-i").stdin(Stdio::piped()).spawn().expect("nft");
    let mut typed = owner.stdin.take().expect("a pipe");
    writeln!(typed, "delete table inet {table}\nadd table inet {table} {{ flags owner; }}").expect("typed");
    wait_for("the table to be taken", TIMEOUT, || {
        let listed = site.program("nft").args(["list", "table", "inet", &table]).output().ok()?;
        String::from_utf8_lossy(&listed.stdout).contains("flags owner").then_some(())
    })
    .expect("nft has done it");
    site.platform.start_agent().expect("the agent again");
    let words = [("DATA", data.as_str())];
    assert!(page.output("look", site, &words).contains("firewall rules are missing"));
    drop(typed);
    owner.wait().expect("it ends");
    wait_for("the rules to be back", TIMEOUT, || {
        page.output("over", site, &words).starts_with("ok").then_some(())
    })
    .expect("loaded");
}

/// The agent says nothing for a while.
fn cut_off(site: &mut Site) {
    let mut page = Page::read("node-cut-off");
    let agent = site.platform.process(Role::Agent).expect("it runs").pid();
    holdfast_testkit::kill(agent, libc::SIGSTOP);
    wait_for("its silence to be seen", TIMEOUT, || {
        let output = page.output("look", site, &[]);
        let row = output.lines().find(|line| line.starts_with("agent "))?;
        ["4s ago", "5s ago", "6s ago", "7s ago"].iter().any(|age| row.contains(age)).then_some(())
    })
    .expect("it is told");
    page.run("node", site, &[]);
    holdfast_testkit::kill(agent, libc::SIGCONT);
    page.run("over", site, &[]);
}

/// The one instance is killed.
fn an_instance(site: &Site) {
    let mut page = Page::read("backends-lost");
    let victim = site.one().main();
    victim.kill(libc::SIGKILL);
    page.run("look", site, &[]);
    page.run("instances", site, &[]);
    page.run("restart", site, &[]);
    page.run("over", site, &[]);
    site.answered("v1");
    assert_ne!(site.one().main(), victim);
}

#[test]
fn runbooks_stalled_deploys() {
    let mut site = Site::new();
    let disk = SmallDisk::at(&site.platform.data(Role::Agent));
    site.serve();
    a_deploy_that_cannot_succeed(&site);
    a_registry_that_is_gone(&mut site);
    a_full_host(&site, &disk);
    site.platform.stop().expect("an orderly end");
}

fn a_deploy_that_cannot_succeed(site: &Site) {
    let mut page = Page::read("deploy-stuck");
    site.declare(&format!("oci:{}:v3", site.layout.display()));
    wait_for("an instance that is not ready", TIMEOUT, || {
        let rows = site.platform.cli(&["ps", "--json"]).ok()?.stdout;
        rows.contains("booting").then_some(())
    })
    .expect("it begins");
    assert!(page.output("look", site, &[]).contains("web"));
    page.run("instances", site, &[]);
    site.answered("v1");
    page.run("back", site, &[]);
    page.run("over", site, &[]);
    site.answered("v1");
}

fn a_registry_that_is_gone(site: &mut Site) {
    let mut page = Page::read("registry-gone");
    let mut registry = Registry::start(site.dir.path()).expect("a registry");
    let image = registry.push(&site.layout, "v2", "shop").expect("a push");
    // Pinned while the registry is there, and not fetched before it is gone.
    site.platform.kill_hard(Role::Agent);
    site.declare(&image);
    registry.kill_hard();
    site.platform.start_agent().expect("the agent again");
    site.told("image_unavailable");
    assert!(page.output("look", site, &[]).contains("image"));
    page.run("back", site, &[]);
    page.run("over", site, &[]);
    site.answered("v1");
}

/// A small disk for one role.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn at(dir: &Path) -> Self {
        fs::create_dir_all(dir).expect("made");
        let status =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=192m", "holdfast-test"]).arg(dir).status();
        assert!(status.expect("mount").success(), "this needs root");
        Self(dir.to_owned())
    }

    /// Leaves a few mebibytes: less than an agent takes new instances with, also where it was filled before.
    fn fill(&self) {
        let mut file = File::options().create(true).append(true).open(self.0.join("fill")).expect("a file");
        while file.write_all(&vec![1; 1 << 20]).is_ok() {}
        let size = file.metadata().expect("known").len();
        file.set_len(size.saturating_sub(3 << 20)).expect("a little less");
    }

    fn clear(&self) {
        fs::remove_file(self.0.join("fill")).expect("removed");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Processes with open files on it are being stopped.
        let _ = Command::new("umount").arg("-l").arg(&self.0).stderr(std::process::Stdio::null()).status();
    }
}

fn a_full_host(site: &Site, disk: &SmallDisk) {
    let mut page = Page::read("host-disk-full");
    let data = site.data(Role::Agent);
    let words = [("DATA", data.as_str()), ("NODE", "agent")];
    wait_for("the agent to say so", TIMEOUT, || {
        // It first frees space by removing unused images, so fill that too.
        disk.fill();
        let nodes = site.platform.cli(&["nodes", "list"]).ok()?.stdout;
        nodes.contains("disk_full").then_some(())
    })
    .expect("said");
    let output = site.platform.cli(&["scale", "web=2", "--no-wait"]).expect("an answer");
    output.executed().expect("declared");
    page.run("look", site, &words);
    site.answered("v1");
    page.run("drain", site, &words);
    page.run("activate", site, &words);
    disk.clear();
    page.run("over", site, &words);
    assert_eq!(site.platform.running().len(), 2, "what waited runs");
}
