//! `holdfast up` as people run it: its first start, the start after a power cut, and what it makes of
//! children that die. Real processes, killed with SIGKILL.
//!
//! One test deploys containers and needs what `failure_model.rs` needs; the others run the server and
//! the edge only.

use holdfast_testkit::{
    Authority, Manifest, Process, Running, Stamp, Target, clear_host, free_ports, get_blocking, get_plain,
    image::{Behaviour, Recipe, build},
    kill, wait_for,
};
use std::{
    ffi::OsStr,
    fs,
    net::{TcpListener, TcpStream},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    time::Duration,
};

const HOST: &str = "shop.example";
/// How long a wait for something that must happen may take.
const TIMEOUT: Duration = Duration::from_secs(40);

/// Which roles `up` starts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Roles {
    All,
    WithoutAgent,
}

/// A directory and ports for one `up`.
struct UpFixture {
    dir: tempfile::TempDir,
    data: PathBuf,
    binary: PathBuf,
    roles: Roles,
    /// Where the API listens: at 127.0.0.1, or everywhere.
    at: &'static str,
    /// API, TLS, TCP, the agent's and the edge's metrics.
    ports: [u16; 5],
    up: Option<Process>,
}

impl UpFixture {
    fn new(roles: Roles) -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-up-").tempdir().expect("a directory");
        let (data, binary) = (dir.path().join("data"), PathBuf::from(env!("CARGO_BIN_EXE_holdfast")));
        Self { dir, data, binary, roles, at: "127.0.0.1", ports: free_ports().expect("ports"), up: None }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports[0])
    }

    fn context(&self) -> PathBuf {
        self.dir.path().join("context.toml")
    }

    /// The program, with nothing of the caller's own Holdfast.
    fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("HOLDFAST_")) {
            command.env_remove(name);
        }
        command.current_dir(self.dir.path()).env("HOLDFAST_CONFIG", self.context());
        command
    }

    fn up(&self) -> Command {
        let [api, tls, _, agent, edge] = self.ports;
        let at = |port: u16| format!("127.0.0.1:{port}");
        let mut command = self.command();
        let listen = format!("{}:{api}", self.at);
        command.args(["up", "--listen", &listen, "--tls-listen", &at(tls), "--tcp-address", "127.0.0.1"]);
        command.args(["--edge-metrics", &at(edge), "--agent-metrics", &at(agent), "--name", "one"]);
        if self.roles == Roles::WithoutAgent {
            command.arg("--without-agent");
        }
        command.arg("--data-dir").arg(&self.data);
        command
    }

    fn start(&mut self) {
        self.start_as(&mut self.up());
    }

    fn start_as(&mut self, command: &mut Command) {
        self.up = Some(Process::start(self.dir.path(), "up", command).expect("up starts"));
    }

    fn running_up(&mut self) -> &mut Process {
        self.up.as_mut().expect("up was started")
    }

    /// Waits for a fact while `up` runs.
    fn until<T>(&mut self, what: &str, fact: impl FnMut() -> Option<T>) -> T {
        self.running_up().wait_until(what, TIMEOUT, fact).expect("up goes on")
    }

    fn until_said(&mut self, words: &str) {
        let log = self.running_up().log().to_owned();
        self.until(words, || fs::read_to_string(&log).ok()?.contains(words).then_some(()));
    }

    fn until_ready(&mut self) {
        let address = format!("127.0.0.1:{}", self.ports[0]);
        self.until("the server to be ready", || ready(&address));
    }

    fn until_edge(&mut self) {
        let address = format!("127.0.0.1:{}", self.ports[4]);
        self.until("the edge to run", || {
            let answer = get_plain(&address, "/metrics", Duration::from_secs(1)).ok()?;
            (answer.status == 200).then_some(())
        });
    }

    /// Everything that `up` has said so far.
    fn said(&self) -> String {
        fs::read_to_string(self.dir.path().join("logs/up.log")).unwrap_or_default()
    }

    /// Runs the command line against this server.
    fn cli(&self, arguments: &[&str]) -> (i32, String) {
        let output = self
            .command()
            .args(arguments)
            .args(["--server", &self.url()])
            .stdin(Stdio::null())
            .output()
            .expect("the program runs");
        let text = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
        (output.status.code().unwrap_or(-1), text.concat())
    }

    fn done(&self, arguments: &[&str]) -> String {
        let (code, output) = self.cli(arguments);
        assert_eq!(code, 0, "{arguments:?}: {output}");
        output
    }

    /// The children of `up`, by the role each plays.
    fn children(&self) -> Vec<(String, Stamp)> {
        self.up.as_ref().map_or(Vec::new(), |up| children_of(up.pid()))
    }

    fn child(&self, role: &str) -> Option<Stamp> {
        self.children().into_iter().find(|(name, _)| name == role).map(|(_, stamp)| stamp)
    }

    /// SIGTERM, and how it ended.
    fn stop(&mut self) -> ExitStatus {
        self.up.take().expect("up was started").terminate(TIMEOUT).expect("an end")
    }

    /// What a power cut leaves of processes: nothing.
    fn cut_power(&mut self) {
        let children = self.children();
        if let Some(up) = self.up.take() {
            kill(up.pid(), libc::SIGKILL);
            for (_, child) in &children {
                child.kill(libc::SIGKILL);
            }
            up.kill_hard();
        }
        wait_for("the roles to be gone", TIMEOUT, || {
            children.iter().all(|(_, child)| !child.runs()).then_some(())
        })
        .expect("nothing survives SIGKILL");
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

fn ready(address: &str) -> Option<()> {
    let answer = get_plain(address, "/health/ready", Duration::from_secs(1)).ok()?;
    (answer.status == 200).then_some(())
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

/// Flips one bit in the head of the log's segment.
fn damage(log: &Path) {
    let files = fs::read_dir(log).expect("a log").flatten().map(|entry| entry.path());
    let segment =
        files.filter(|path| path.extension().is_some_and(|kind| kind == "seg")).min().expect("a segment");
    let mut bytes = fs::read(&segment).expect("read");
    bytes[8] ^= 1;
    fs::write(&segment, bytes).expect("written");
}

#[test]
fn fm_a2_up_restores_workloads_despite_corrupt_log() {
    let mut fixture = UpFixture::new(Roles::All);
    let authority = Authority::new().expect("an authority");
    let layout = fixture.dir.path().join("image");
    build(&layout, &authority, &[HOST], &[Recipe { version: "v1", behaviour: Behaviour::Healthy }])
        .expect("an image");
    fixture.start();
    fixture.until_said("holdfast is up");
    let image = format!("oci:{}:v1", layout.display());
    let manifest = fixture.dir.path().join("holdfast.toml");
    let tcp = fixture.ports[2];
    fs::write(&manifest, Manifest { image: &image, host: HOST, tcp, replicas: 1 }.text()).expect("written");
    fixture.done(&["apply", "-f", &manifest.display().to_string(), "--yes"]);
    let targets =
        [Target::tls(fixture.ports[1], HOST, authority.der()).expect("a target"), Target::plain(tcp)];
    let answered = || {
        let answers =
            |target| get_blocking(target, "/", Duration::from_secs(3)).is_ok_and(|it| it.status == 200);
        targets.iter().all(answers).then_some(())
    };
    fixture.until("an answer on every route", answered);
    fixture.done(&["wait", "converged", "--app", "demo"]);

    fixture.cut_power();
    assert!(Running::find(&fixture.data.join("agent")).is_empty());
    assert_eq!(answered(), None);
    damage(&fixture.data.join("log"));
    let (before, log) = (fixture.said().len(), fixture.dir.path().join("logs/up.log"));
    fixture.start();
    fixture.until("an answer on every route, without a server", answered);
    fixture.until("the server's reason", || {
        let log_text = fs::read_to_string(&log).ok()?;
        (log_text[before..].contains(".seg") && log_text[before..].contains("damaged")).then_some(())
    });
    assert_eq!(fixture.cli(&["status", "--app", "demo"]).0, 6, "there is no server");
    assert!(fixture.running_up().ended().is_none(), "and `up` goes on: {}", fixture.said());
    assert!(fixture.child("agent").is_some() && fixture.child("edge").is_some());
    assert_eq!(fixture.stop().code(), Some(0));
}

#[test]
fn port_conflict_blocks_only_the_server() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    fixture.start();
    fixture.until_said("holdfast is up");
    assert_eq!(fixture.stop().code(), Some(0));
    let taken = TcpListener::bind(("127.0.0.1", fixture.ports[0])).expect("the port");
    fixture.start();
    fixture.until_edge();
    fixture.until_said("cannot listen on");
    assert_eq!(fixture.said().matches("holdfast is up").count(), 1, "it is not said of another's port");
    drop(taken);
    fixture.until_ready();
    assert!(fixture.running_up().ended().is_none());
    assert_eq!(fixture.stop().code(), Some(0));
}

#[test]
fn role_restarts_after_binary_is_replaced() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    let copy = fixture.dir.path().join("holdfast");
    fs::copy(&fixture.binary, &copy).expect("a copy");
    fixture.binary.clone_from(&copy);
    fixture.start();
    fixture.until_said("holdfast is up");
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
    assert_eq!(fixture.stop().code(), Some(0));
}

#[test]
fn a_first_start_needs_no_home() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    let mut command = fixture.up();
    for name in ["HOME", "XDG_CONFIG_HOME", "HOLDFAST_CONFIG"] {
        command.env_remove(name);
    }
    fixture.start_as(&mut command);
    fixture.until_said("holdfast is up");
    assert!(fixture.data.join("node.toml").exists());
    let output = fixture.said();
    let token = output.lines().find_map(|line| line.strip_prefix("owner token (shown this once): "));
    let token = token.expect("the token, for nothing else has it").to_owned();
    assert!(fixture.done(&["whoami", "--token", &token]).contains("owner"));
    assert_eq!(fixture.stop().code(), Some(0));
    fixture.start_as(&mut command);
    fixture.until_ready();
}

#[test]
fn a_first_start_uses_its_own_servers_token_and_no_other() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    let other = "server = \"https://10.0.0.1:7070\"\ntoken = \"hf_of_another_server\"\n";
    fs::write(fixture.context(), other).expect("written");
    let mut command = fixture.up();
    command.env("HOLDFAST_TOKEN", "hf_of_yet_another_server");
    fixture.start_as(&mut command);
    fixture.until_said("holdfast is up");
    assert!(fixture.data.join("node.toml").exists());
    let saved = fs::read_to_string(fixture.context()).expect("kept");
    assert!(saved.contains("hf_of_another_server"), "kept in a context of its own: {saved}");
    assert!(fixture.done(&["whoami"]).contains("owner"), "and this server's is in use");
    fixture.done(&["contexts", "use", "default"]);
    assert!(fixture.done(&["whoami", "--context", "local"]).contains("owner"));
    // A service manager tells every process of a service, and `up` tells its children again.
    let children = fixture.children();
    children.iter().for_each(|(_, child)| child.kill(libc::SIGTERM));
    assert_eq!(fixture.stop().code(), Some(0));
    assert!(!fixture.said().contains("exiting immediately"), "{}", fixture.said());
}

#[test]
fn a_second_up_on_a_taken_port_does_not_join_the_first() {
    let mut first = UpFixture::new(Roles::WithoutAgent);
    first.start();
    first.until_said("holdfast is up");
    let mut second = UpFixture::new(Roles::WithoutAgent);
    second.ports[0] = first.ports[0];
    // As the same user would run it: the context knows the first one's token.
    let mut command = second.up();
    command.env("HOLDFAST_CONFIG", first.context());
    second.start_as(&mut command);
    let ended =
        wait_for("the second up to give up", TIMEOUT, || second.running_up().ended()).expect("an end");
    assert_eq!(ended.code(), Some(1), "{}", second.said());
    assert!(second.said().contains("the port is taken"), "{}", second.said());
    assert!(!second.data.join("node.toml").exists());
    let nodes: serde_json::Value = serde_json::from_str(&first.done(&["nodes", "--json"])).expect("JSON");
    assert_eq!(nodes.as_array().map(Vec::len), Some(1), "{nodes}");
    assert_eq!(first.stop().code(), Some(0));
}

#[test]
fn first_start_with_port_conflict_creates_nothing() {
    for (port, flag) in [(1, "--tls-listen"), (4, "--edge-metrics")] {
        let mut fixture = UpFixture::new(Roles::WithoutAgent);
        let _taken = TcpListener::bind(("127.0.0.1", fixture.ports[port])).expect("the port");
        fixture.start();
        let ended = wait_for("up to give up", TIMEOUT, || fixture.running_up().ended()).expect("an end");
        assert_eq!(ended.code(), Some(1), "{}", fixture.said());
        let output = fixture.said();
        assert!(output.contains("the port is taken") && output.contains(flag), "{output}");
        assert!(!output.contains("owner token") && !output.contains("holdfast is up"), "{output}");
        assert!(!fixture.data.join("log").exists() && !fixture.context().exists(), "nothing was begun");
    }
}

#[test]
fn rejects_second_up_on_same_directory() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    fixture.start();
    fixture.until_said("holdfast is up");
    let second = fixture.up().stdin(Stdio::null()).output().expect("the program runs");
    assert_eq!(second.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&second.stderr).contains("is already running on"), "{second:?}");
    assert!(fixture.running_up().ended().is_none());
    assert_eq!(fixture.stop().code(), Some(0));
}

#[test]
fn rejects_listen_port_zero() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    fixture.ports[0] = 0;
    fixture.start();
    let ended = wait_for("up to refuse", TIMEOUT, || fixture.running_up().ended()).expect("an end");
    assert_eq!(ended.code(), Some(2), "{}", fixture.said());
    assert!(fixture.said().contains("--listen 127.0.0.1:7070"), "{}", fixture.said());
    assert!(!fixture.data.exists(), "nothing was begun");
}

#[test]
fn accepts_non_utf8_directory() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    fixture.data = fixture.dir.path().join(OsStr::from_bytes(b"data-\xff"));
    fixture.start();
    fixture.until_said("holdfast is up");
    for name in ["log", "edge", "node.toml"] {
        assert!(fixture.data.join(name).exists(), "{name}");
    }
    assert_eq!(fixture.stop().code(), Some(0));
}

/// Agent and edge find the server by its fingerprint, at the first start and at every other.
#[test]
fn all_roles_of_exposed_up_use_tls() {
    let mut fixture = UpFixture::new(Roles::All);
    fixture.at = "0.0.0.0";
    for _ in 0..2 {
        fixture.start();
        fixture.until_said("holdfast is up: https://127.0.0.1:");
        // The saved context knows the server; both roles of the node are heard over TLS.
        let nodes = |fixture: &UpFixture| {
            let output =
                fixture.command().args(["nodes", "list", "--json"]).output().expect("the program runs");
            serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap_or_default()
        };
        let node_list = wait_for("both roles to be heard", TIMEOUT, || {
            let node_list = nodes(&fixture);
            let is_heard = |plan: &str| node_list[0][plan].is_u64();
            (is_heard("acknowledged") && is_heard("edge_acknowledged")).then_some(())
        });
        node_list.unwrap_or_else(|error| panic!("{error}: {} {}", nodes(&fixture), fixture.said()));
        let node = fs::read_to_string(fixture.data.join("node.toml")).expect("kept");
        assert!(node.contains("https://127.0.0.1:") && node.contains("#sha256="), "{node}");
        assert_eq!(fixture.stop().code(), Some(0));
        fs::remove_file(fixture.dir.path().join("logs/up.log")).expect("a new one");
    }
    let (code, output) = fixture.cli(&["whoami"]);
    assert_eq!(code, 6, "nothing runs, and nothing is sent in plain: {output}");
}

/// A route had the port before the server was told to listen there. If the edge took it while the server is away, clients
/// would send their tokens to the app.
#[test]
fn edge_never_binds_server_port_for_route() {
    let mut fixture = UpFixture::new(Roles::WithoutAgent);
    let authority = Authority::new().expect("an authority");
    let layout = fixture.dir.path().join("image");
    build(&layout, &authority, &[HOST], &[Recipe { version: "v1", behaviour: Behaviour::Healthy }])
        .expect("an image");
    fixture.start();
    fixture.until_said("holdfast is up");
    let (image, file) = (format!("oci:{}:v1", layout.display()), fixture.dir.path().join("holdfast.toml"));
    let apply = |fixture: &UpFixture, tcp: u16| {
        let manifest = Manifest { image: &image, host: HOST, tcp, replicas: 1 };
        fs::write(&file, manifest.text()).expect("written");
        fixture.cli(&["apply", "-f", &file.display().to_string(), "--yes", "--no-wait"])
    };
    let [api, tls, route, ..] = fixture.ports;
    for port in [api, tls] {
        let (code, output) = apply(&fixture, port);
        assert!(code == 2 && output.contains("used by Holdfast itself"), "{code}: {output}");
    }
    let (code, output) = apply(&fixture, route);
    assert_eq!(code, 0, "{output}");
    let is_open = || TcpStream::connect(("127.0.0.1", route)).is_ok();
    fixture.until("the edge to listen for the route", || is_open().then_some(()));
    assert_eq!(fixture.stop().code(), Some(0));

    fixture.ports.swap(0, 2);
    let (url, dir) = (fixture.url(), fixture.dir.path().to_owned());
    let mut edge = fixture.command();
    let at = |port: u16| format!("127.0.0.1:{port}");
    edge.args(["edge", "--server", &url, "--tls-listen", &at(tls), "--tcp-address", "127.0.0.1"]);
    edge.args(["--edge-metrics", &at(fixture.ports[4]), "--data-dir"]).arg(fixture.data.join("edge"));
    edge.arg("--credential-file").arg(fixture.data.join("node.toml"));
    fixture.start_as(&mut edge);
    let told = |fixture: &mut UpFixture, figure: &str| {
        let address = at(fixture.ports[4]);
        fixture.until(figure, || {
            let answer = get_plain(&address, "/metrics", Duration::from_secs(1)).ok()?;
            String::from_utf8_lossy(&answer.body).contains(figure).then_some(())
        });
    };
    told(&mut fixture, "\nholdfast_edge_plan_left_out 1\n");
    assert!(!is_open(), "without a server the plan on disk is all that it has");
    for _ in 0..2 {
        let mut command = fixture.command();
        command.args(["server", "--listen", &at(route), "--data-dir"]).arg(&fixture.data);
        let server = Process::start(&dir, "server", &mut command).expect("it starts");
        fixture.until_ready();
        told(&mut fixture, "\nholdfast_edge_control_linked 1\n");
        let (_, output) = fixture.cli(&["status", "--app", "demo", "--token", &owner_token(&fixture)]);
        assert!(output.contains(&format!("port {route} is used by Holdfast itself")), "{output}");
        server.kill_hard();
        told(&mut fixture, "\nholdfast_edge_control_linked 0\n");
        assert!(!is_open(), "it waits for its server");
    }
    assert_eq!(fixture.stop().code(), Some(0));
}

/// The token that was saved for the server where it listened first.
fn owner_token(fixture: &UpFixture) -> String {
    let saved: toml::Table = fs::read_to_string(fixture.context()).expect("saved").parse().expect("TOML");
    saved["token"].as_str().expect("a token").to_owned()
}
