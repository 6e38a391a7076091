//! `holdfast up`: first start, restart after a power cut, and supervision of its children. The processes are
//! real, and are killed with SIGKILL.
//!
//! Tests with `Roles::All` run an agent and need what `single_host` needs; the others run only the server
//! and the edge.

use crate::support::{
    CliExt, PROGRAM, error_line, eventually, flip_bit, get_page, isolated, log_segments, run, temp_dir,
    wait_until,
};
use holdfast_golden::assert_wording;
use holdfast_testkit::{
    Authority, Cli, Manifest, Process, Running, Stamp, Target, clear_host,
    cluster::TIMEOUT,
    free_ports, get_blocking,
    image::{Behaviour, Recipe, build},
    kill, wait_for,
};
use std::{
    ffi::OsStr,
    fs,
    net::{TcpListener, TcpStream},
    os::unix::ffi::OsStrExt,
    path::PathBuf,
    process::Command,
    time::Duration,
};

const HOST: &str = "shop.example";

/// Which roles `up` starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Roles {
    All,
    WithoutAgent,
}

/// A directory and ports for one `up`.
pub struct UpFixture {
    pub dir: tempfile::TempDir,
    data: PathBuf,
    binary: PathBuf,
    roles: Roles,
    /// Where the API listens: at 127.0.0.1, or everywhere.
    listen_ip: &'static str,
    /// API, TLS, TCP, the agent's and the edge's metrics.
    pub ports: [u16; 5],
    up: Option<Process>,
}

impl UpFixture {
    pub fn new(roles: Roles) -> Self {
        let dir = temp_dir();
        let ports = free_ports().expect("ports");
        let data = dir.path().join("data");
        Self { dir, data, binary: PROGRAM.into(), roles, listen_ip: "127.0.0.1", ports, up: None }
    }

    /// With `up` started and ready.
    fn started(roles: Roles) -> Self {
        let mut fixture = Self::new(roles);
        fixture.start();
        fixture.until_logged("holdfast is up");
        fixture
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports[0])
    }

    pub fn context(&self) -> PathBuf {
        self.dir.path().join("context.toml")
    }

    pub fn command(&self) -> Command {
        isolated(&self.binary, self.dir.path())
    }

    pub fn up(&self) -> Command {
        let [api, tls, _, agent, edge] = self.ports;
        let at = |port: u16| format!("127.0.0.1:{port}");
        let mut command = self.command();
        let listen = format!("{}:{api}", self.listen_ip);
        command.args(["up", "--listen", &listen, "--tls-listen", &at(tls), "--tcp-address", "127.0.0.1"]);
        command.args(["--edge-metrics", &at(edge), "--agent-metrics", &at(agent), "--name", "one"]);
        if self.roles == Roles::WithoutAgent {
            command.arg("--without-agent");
        }
        command.arg("--data-dir").arg(&self.data);
        command
    }

    fn start(&mut self) {
        self.start_with(&mut self.up());
    }

    pub fn start_with(&mut self, command: &mut Command) {
        self.up = Some(Process::start(self.dir.path(), "up", command).expect("up starts"));
    }

    fn running_up(&mut self) -> &mut Process {
        self.up.as_mut().expect("up was started")
    }

    /// Waits for a condition while `up` runs.
    fn until<T>(&mut self, what: &str, condition: impl FnMut() -> Option<T>) -> T {
        self.running_up().wait_until(what, TIMEOUT, condition).expect("up is running")
    }

    pub fn until_logged(&mut self, text: &str) {
        let log = self.running_up().log().to_owned();
        self.until(text, || fs::read_to_string(&log).ok()?.contains(text).then_some(()));
    }

    fn until_ready(&mut self) {
        let address = format!("127.0.0.1:{}", self.ports[0]);
        self.until("the server to be ready", || get_page(&address, "/health/ready"));
    }

    /// Waits until the edge's metrics contain `text`.
    fn until_edge_metrics(&mut self, text: &str) {
        let address = format!("127.0.0.1:{}", self.ports[4]);
        self.until(text, || get_page(&address, "/metrics").filter(|page| page.contains(text)));
    }

    /// Waits until `up` exits, and asserts its exit code. Returns its output.
    #[track_caller]
    fn until_exit(&mut self, code: i32) -> String {
        let status = eventually("up to exit", || self.running_up().ended());
        assert_eq!(status.code(), Some(code), "{}", self.log());
        self.log()
    }

    /// The output of `up` so far.
    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("logs/up.log")).unwrap_or_default()
    }

    /// Runs the command line against this server.
    pub fn cli(&self, arguments: &[&str]) -> Cli {
        run(self.command().args(arguments).env("HOLDFAST_SERVER", self.url()))
    }

    /// Builds the demo's image. Returns the authority of its certificate.
    fn build_image(&self) -> Authority {
        let authority = Authority::new().expect("an authority");
        let recipe = Recipe { version: "v1", behaviour: Behaviour::Healthy };
        build(&self.dir.path().join("image"), &authority, &[HOST], &[recipe]).expect("an image");
        authority
    }

    /// Applies the demo's manifest with a TCP route on this port.
    fn apply(&self, tcp: u16, flags: &[&str]) -> Cli {
        let image = format!("oci:{}/image:v1", self.dir.path().display());
        let manifest = Manifest { image: &image, host: HOST, tcp, replicas: 1 };
        fs::write(self.dir.path().join("holdfast.toml"), manifest.text()).expect("written");
        self.cli(&[&["apply", "-f", "holdfast.toml", "--yes"], flags].concat())
    }

    /// The children of `up`, by the role each plays.
    fn children(&self) -> Vec<(String, Stamp)> {
        self.up.as_ref().map_or(Vec::new(), |up| children_of(up.pid()))
    }

    fn child(&self, role: &str) -> Option<Stamp> {
        self.children().into_iter().find(|(name, _)| name == role).map(|(_, stamp)| stamp)
    }

    /// Sends SIGTERM, and asserts a clean exit.
    #[track_caller]
    fn stop(&mut self) {
        let status = self.up.take().expect("up was started").terminate(TIMEOUT).expect("it exits");
        assert_eq!(status.code(), Some(0), "{}", self.log());
    }

    /// Simulates a power cut: kills `up`, its children and all instances.
    fn cut_power(&mut self) {
        let children = self.children();
        if let Some(up) = self.up.take() {
            kill(up.pid(), libc::SIGKILL);
            for (_, child) in &children {
                child.kill(libc::SIGKILL);
            }
            up.kill_hard();
        }
        wait_until("the roles to be gone", || children.iter().all(|(_, child)| !child.runs()));
        clear_host(self.dir.path()).expect("no instance survives SIGKILL");
    }
}

impl Drop for UpFixture {
    fn drop(&mut self) {
        let children = self.children();
        if let Some(up) = self.up.take() {
            up.kill_hard();
        }
        children.iter().for_each(|(_, child)| child.kill(libc::SIGKILL));
        // An error cannot be reported here.
        clear_host(self.dir.path()).ok();
    }
}

fn children_of(parent: u32) -> Vec<(String, Stamp)> {
    let child = |pid: u32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let of: u32 = stat[stat.rfind(')')? + 2..].split(' ').nth(1)?.parse().ok()?;
        let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let role = String::from_utf8_lossy(&line).split('\0').nth(1)?.to_owned();
        // Between fork and exec a child still looks like its parent.
        (of == parent && role != "up").then(|| Some((role, Stamp::of(pid)?))).flatten()
    };
    let all = fs::read_dir("/proc").expect("processes").flatten();
    all.filter_map(|entry| child(entry.file_name().to_str()?.parse().ok()?)).collect()
}

#[test]
fn fm_a2_up_restores_workloads_despite_corrupt_log() {
    let mut fixture = UpFixture::started(Roles::All);
    let authority = fixture.build_image();
    let tcp = fixture.ports[2];
    fixture.apply(tcp, &[]).success();
    let targets =
        [Target::tls(fixture.ports[1], HOST, authority.der()).expect("a target"), Target::plain(tcp)];
    let answered = || {
        let answers =
            |target| get_blocking(target, "/", Duration::from_secs(3)).is_ok_and(|it| it.status == 200);
        targets.iter().all(answers).then_some(())
    };
    fixture.until("an answer on every route", answered);
    fixture.cli(&["wait", "converged", "--app", "demo"]).success();

    fixture.cut_power();
    assert!(Running::find(&fixture.data.join("agent")).is_empty());
    assert_eq!(answered(), None);
    flip_bit(&log_segments(&fixture.data)[0], 8);
    let before = fixture.log().len();
    let log = fixture.dir.path().join("logs/up.log");
    fixture.start();
    fixture.until("an answer on every route, without a server", answered);
    fixture.until("the server's reason", || {
        let log_text = fs::read_to_string(&log).ok()?;
        (log_text[before..].contains(".seg") && log_text[before..].contains("damaged")).then_some(())
    });
    assert_eq!(fixture.cli(&["status", "--app", "demo"]).code, 6, "there is no server");
    assert!(fixture.running_up().ended().is_none(), "`up` must keep running: {}", fixture.log());
    assert!(fixture.child("agent").is_some() && fixture.child("edge").is_some());
    fixture.stop();
}

#[test]
fn port_conflict_blocks_only_the_server() {
    let mut fixture = UpFixture::started(Roles::WithoutAgent);
    fixture.stop();
    let taken = TcpListener::bind(("127.0.0.1", fixture.ports[0])).expect("the port");
    fixture.start();
    fixture.until_edge_metrics("holdfast_edge_");
    fixture.until_logged("cannot listen on");
    assert_eq!(fixture.log().matches("holdfast is up").count(), 1, "not logged for another program's port");
    drop(taken);
    fixture.until_ready();
    assert!(fixture.running_up().ended().is_none());
    fixture.stop();
}

#[test]
fn role_restarts_after_binary_is_replaced() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    let copy = fixture.dir.path().join("holdfast");
    fs::copy(&fixture.binary, &copy).expect("a copy");
    fixture.binary.clone_from(&copy);
    fixture.start();
    fixture.until_logged("holdfast is up");
    fs::remove_file(&copy).expect("removed, as an upgrade does");
    for role in ["server", "server"] {
        let before = fixture.child(role).expect("it runs");
        before.kill(libc::SIGKILL);
        let parent = fixture.running_up().pid();
        let again = fixture.until("the role to run again", || {
            let mut children = children_of(parent).into_iter();
            children.find(|(name, stamp)| name == role && *stamp != before).map(|(_, stamp)| stamp)
        });
        fixture.until_ready();
        let name = fs::read_to_string(format!("/proc/{}/comm", again.pid)).expect("it runs");
        assert_eq!(name.trim(), "holdfast", "tools that list processes show its name");
    }
    fixture.stop();
}

#[test]
fn a_first_start_needs_no_home() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    let mut command = fixture.up();
    for name in ["HOME", "XDG_CONFIG_HOME", "HOLDFAST_CONFIG"] {
        command.env_remove(name);
    }
    fixture.start_with(&mut command);
    fixture.until_logged("holdfast is up");
    assert!(fixture.data.join("node.toml").exists());
    let output = fixture.log();
    let token = output.lines().find_map(|line| line.strip_prefix("owner token (shown this once): "));
    let token = token.expect("the token is printed").to_owned();
    fixture.cli(&["whoami", "--token", &token]).success().stdout_has(&["owner"]);
    fixture.stop();
    fixture.start_with(&mut command);
    fixture.until_ready();
}

#[test]
fn a_first_start_uses_its_own_servers_token_and_no_other() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    let other = "server = \"https://10.0.0.1:7070\"\ntoken = \"hf_of_another_server\"\n";
    fs::write(fixture.context(), other).expect("written");
    let mut command = fixture.up();
    command.env("HOLDFAST_TOKEN", "hf_of_yet_another_server");
    fixture.start_with(&mut command);
    fixture.until_logged("holdfast is up");
    assert!(fixture.data.join("node.toml").exists());
    let saved = fs::read_to_string(fixture.context()).expect("kept");
    assert!(saved.contains("hf_of_another_server"), "kept in a context of its own: {saved}");
    fixture.cli(&["whoami"]).success().stdout_has(&["owner"]);
    fixture.cli(&["contexts", "use", "default"]).success();
    fixture.cli(&["whoami", "--context", "local"]).success().stdout_has(&["owner"]);
    // A service manager signals all processes, so the children get a second SIGTERM from `up`.
    let children = fixture.children();
    children.iter().for_each(|(_, child)| child.kill(libc::SIGTERM));
    fixture.stop();
    assert!(!fixture.log().contains("exiting immediately"), "{}", fixture.log());
}

#[test]
fn a_second_up_on_a_taken_port_does_not_join_the_first() {
    let mut first = UpFixture::started(Roles::WithoutAgent);
    let mut second = UpFixture::new(Roles::WithoutAgent);
    second.ports[0] = first.ports[0];
    // As the same user would run it: the context knows the first one's token.
    let mut command = second.up();
    command.env("HOLDFAST_CONFIG", first.context());
    second.start_with(&mut command);
    assert_wording!("port of the API taken", error_line(&second.until_exit(1)));
    assert!(!second.data.join("node.toml").exists());
    let nodes = first.cli(&["nodes", "--json"]).expect_json();
    assert_eq!(nodes.as_array().map(Vec::len), Some(1), "{nodes}");
    first.stop();
}

#[test]
fn first_start_with_port_conflict_creates_nothing() {
    for (port, flag, cause) in
        [(1, "--tls-listen", "port for TLS taken"), (4, "--edge-metrics", "port for metrics taken")]
    {
        let mut fixture = UpFixture::new(Roles::WithoutAgent);
        let _taken = TcpListener::bind(("127.0.0.1", fixture.ports[port])).expect("the port");
        fixture.start();
        let output = fixture.until_exit(1);
        assert!(output.contains(flag), "{output}");
        assert_wording!(cause, error_line(&output));
        assert!(!output.contains("owner token") && !output.contains("holdfast is up"), "{output}");
        assert!(!fixture.data.join("log").exists() && !fixture.context().exists(), "no files created");
    }
}

#[test]
fn directory_with_any_name_belongs_to_one_up() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    fixture.data = fixture.dir.path().join(OsStr::from_bytes(b"data-\xff"));
    fixture.start();
    fixture.until_logged("holdfast is up");
    for name in ["log", "edge", "node.toml"] {
        assert!(fixture.data.join(name).exists(), "{name}");
    }
    assert_wording!("directory in use", run(&mut fixture.up()).exits(1).error());
    assert!(fixture.running_up().ended().is_none());
    fixture.stop();
}

#[test]
fn rejects_listen_port_zero() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    fixture.ports[0] = 0;
    fixture.start();
    assert!(fixture.until_exit(2).contains("--listen 127.0.0.1:7070"), "{}", fixture.log());
    assert!(!fixture.data.exists(), "no files created");
}

/// Agent and edge pin the server's fingerprint, at the first start and after a restart.
#[test]
fn all_roles_of_exposed_up_use_tls() {
    let mut fixture = UpFixture::new(Roles::All);
    fixture.listen_ip = "0.0.0.0";
    for _ in 0..2 {
        fixture.start();
        fixture.until_logged("holdfast is up: https://127.0.0.1:");
        // The saved context has the server's address. Both roles must acknowledge their plans over TLS.
        let nodes = || run(fixture.command().args(["nodes", "list", "--json"])).json().unwrap_or_default();
        let node_list = wait_for("both roles to acknowledge", TIMEOUT, || {
            let node_list = nodes();
            let is_heard = |plan: &str| node_list[0][plan].is_u64();
            (is_heard("acknowledged") && is_heard("edge_acknowledged")).then_some(())
        });
        node_list.unwrap_or_else(|error| panic!("{error}: {} {}", nodes(), fixture.log()));
        let node = fs::read_to_string(fixture.data.join("node.toml")).expect("kept");
        assert!(node.contains("https://127.0.0.1:") && node.contains("#sha256="), "{node}");
        fixture.stop();
        fs::remove_file(fixture.dir.path().join("logs/up.log")).expect("a new one");
    }
    // Nothing runs, and nothing is sent without TLS.
    fixture.cli(&["whoami"]).exits(6);
}

/// The server moves to a port that a route already has. If the edge bound it while the server is down,
/// clients would send their tokens to the app.
#[test]
fn edge_never_binds_server_port_for_route() {
    let mut fixture = UpFixture::started(Roles::WithoutAgent);
    fixture.build_image();
    let [api, tls, route, ..] = fixture.ports;
    for port in [api, tls] {
        fixture.apply(port, &["--no-wait"]).fails(2, &["used by Holdfast itself"]);
    }
    fixture.apply(route, &["--no-wait"]).success();
    let is_open = || TcpStream::connect(("127.0.0.1", route)).is_ok();
    fixture.until("the edge to listen for the route", || is_open().then_some(()));
    fixture.stop();

    fixture.ports.swap(0, 2);
    let url = fixture.url();
    let dir = fixture.dir.path().to_owned();
    let mut edge = fixture.command();
    let at = |port: u16| format!("127.0.0.1:{port}");
    edge.args(["edge", "--server", &url, "--tls-listen", &at(tls), "--tcp-address", "127.0.0.1"]);
    edge.args(["--edge-metrics", &at(fixture.ports[4]), "--data-dir"]).arg(fixture.data.join("edge"));
    edge.arg("--credential-file").arg(fixture.data.join("node.toml"));
    fixture.start_with(&mut edge);
    fixture.until_edge_metrics("\nholdfast_edge_plan_left_out 1\n");
    assert!(!is_open(), "the edge must not bind the port from its stored plan");
    for _ in 0..2 {
        let mut command = fixture.command();
        command.args(["server", "--listen", &at(route), "--data-dir"]).arg(&fixture.data);
        let server = Process::start(&dir, "server", &mut command).expect("it starts");
        fixture.until_ready();
        fixture.until_edge_metrics("\nholdfast_edge_control_linked 1\n");
        let output = fixture.cli(&["status", "--app", "demo", "--token", &owner_token(&fixture)]).combined();
        assert!(output.contains(&format!("port {route} is used by Holdfast itself")), "{output}");
        server.kill_hard();
        fixture.until_edge_metrics("\nholdfast_edge_control_linked 0\n");
        assert!(!is_open(), "the port stays free for the server");
    }
    fixture.stop();
}

/// The owner token, which was saved for the server's original address.
fn owner_token(fixture: &UpFixture) -> String {
    let saved: toml::Table = fs::read_to_string(fixture.context()).expect("saved").parse().expect("TOML");
    saved["token"].as_str().expect("a token").to_owned()
}
