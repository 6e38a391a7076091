//! `exec`, `shell`, `run` and `port-forward` with real containers and microVMs.

use crate::{
    support::{
        CliExt as _, PROGRAM, eventually, find_word, line_with, new_platform, run, temp_dir, wait_until,
    },
    terminal::Terminal,
};
use holdfast_api::Code;
use holdfast_golden::assert_wording;
use holdfast_testkit::{
    Cli, Platform, Process, Programs, Role, clear_host,
    cluster::{
        Cluster, REQUEST_TIMEOUT, STABLE_LEADER,
        http_client::{Call, call_over_tls},
        tls_config, wait_output,
    },
    kill,
    microvm::first_qemu,
};
use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{Shutdown, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
};

/// The exit code of Holdfast's own failures.
const FAILED: i32 = 125;

/// Builds an image with BusyBox. The app serves `/etc` on localhost only, and counts the bytes of connections to 7000.
fn manifest(dir: &Path) -> String {
    let files = [("/entry.sh", "#!/bin/sh\nexport ENTERED=yes\nexec \"$@\"\n", 0o755)];
    let image = Programs {
        programs: &["/bin/true"],
        files: &files,
        config: &["--config.entrypoint=/entry.sh"],
        data: &[],
    };
    image.build(&dir.join("image"), "tools").expect("an image");
    format!(
        r#"schema = 1
        app = "shop"
        image.ref = "oci:{}/image:tools"
        deploy.stable = "200ms"
        [processes.web]
        memory = "64Mi"
        args = ["sh", "-c", "httpd -p 127.0.0.1:8080 -h /etc; exec nc -ll -p 7000 -e wc -c"]
        env.GREETING = "hello""#,
        dir.display()
    )
}

struct Fixture {
    platform: Platform,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn start() -> Self {
        Self::with("")
    }

    /// With more lines at the end of the manifest.
    fn with(lines: &str) -> Self {
        let dir = temp_dir();
        let mut platform = new_platform(dir.path());
        if lines.contains("microvm") {
            platform.allow_microvms();
        }
        platform.start_server().and_then(|()| platform.start_agent()).expect("it starts");
        platform.apply(&(manifest(dir.path()) + lines)).expect("it runs").success();
        Self { platform, _dir: dir }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.platform.program(PROGRAM);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn cli(&self, arguments: &[&str], input: &str) -> Cli {
        Cli::run(&mut self.command(arguments), input).expect("it runs")
    }

    /// Starts a command whose child has left its session, and waits until that runs.
    fn start_sleeping(&self, verb: &str) -> Child {
        let child = self.command(&[verb, "--", "sh", "-c", "setsid sleep 7777 & wait"]).spawn();
        wait_until("the command", is_sleeping);
        child.expect("it starts")
    }

    /// The most memory that server and agent have had.
    fn peak_kib(&mut self) -> [u64; 2] {
        [Role::Server, Role::Agent].map(|role| peak_kib(self.platform.process(role).expect("it runs").pid()))
    }
}

fn peak_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    peak.expect("a line").trim().parse().expect("a number")
}

fn sleeping() -> Option<u32> {
    let is_it =
        |pid: &u32| fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line == b"sleep\x007777\0");
    let all = fs::read_dir("/proc").expect("listed").flatten();
    all.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(is_it)
}

fn is_sleeping() -> bool {
    sleeping().is_some()
}

/// Starts `port-forward` on a free port, and returns that.
pub fn port_forward(mut holdfast: Command, process: &str, port: u16) -> (Child, u16) {
    holdfast.args(["port-forward", process, &format!("0:{port}")]);
    start_forwarding(holdfast)
}

fn start_forwarding(mut command: Command) -> (Child, u16) {
    let mut child = command.stdout(Stdio::piped()).spawn().expect("it starts");
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("a pipe")).read_line(&mut line).expect("a line");
    let port = find_word(&line, "127.0.0.1:").rsplit(':').next().and_then(|port| port.parse().ok());
    (child, port.expect("a port"))
}

/// Sends `megabytes`, or `HOLDFAST_EXEC_MB`, through `cat`, and compares what comes back.
fn assert_round_trip(mut cat: Command, megabytes: u32) {
    let megabytes =
        std::env::var("HOLDFAST_EXEC_MB").map_or(megabytes, |text| text.parse().expect("a number"));
    let noise: Vec<u8> =
        (0..1_u32 << 20).map(|index| (index.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    let block = |number: u32| [format!("stream-marker {number}\r\n").as_bytes(), &noise].concat();
    let mut child = cat.spawn().expect("it starts");
    let mut input = child.stdin.take().expect("a pipe");
    let mut output = child.stdout.take().expect("a pipe");
    std::thread::scope(|scope| {
        scope.spawn(move || (0..megabytes).try_for_each(|number| input.write_all(&block(number))));
        for expected in (0..megabytes).map(block) {
            let mut read = vec![0; expected.len()];
            output.read_exact(&mut read).expect("more output");
            assert!(read == expected);
        }
        assert_eq!(output.read(&mut [0]).expect("the end"), 0);
    });
    assert!(child.wait().expect("it ends").success());
}

#[test]
fn streams_are_exact_and_exit_codes_are_a_shells() {
    let mut fixture = Fixture::start();
    let before = fixture.peak_kib();
    assert_round_trip(fixture.command(&["exec", "--", "cat"]), 24);
    let after = fixture.peak_kib();
    assert!(
        before.iter().zip(after).all(|(before, after)| after < before + (32 << 10)),
        "{before:?} {after:?}"
    );
    for role in [Role::Server, Role::Agent] {
        run(Command::new("grep").args(["-rlD", "skip", "stream-marker"]).arg(fixture.platform.data(role)))
            .exits(1);
    }

    let sh = |script: &str| fixture.cli(&["exec", "web", "--", "sh", "-c", script], "");
    let output =
        sh("echo $GREETING $(cat /proc/self/oom_score_adj); echo oh >&2; test -t 0 || exit 255").exits(255);
    assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("hello 1000\n", "oh\n"));
    sh("kill -TERM $$").exits(128 + 15);
    sh("sleep 7777 & echo started").exits(0).stdout_has(&["started"]);
    wait_until("the end of the background process", || !is_sleeping());
    fixture.cli(&["exec", "--", "psql"], "").fails(127, &["\"psql\"", "PATH"]);
    fixture.cli(&["exec", "--", "/etc/hosts"], "").fails(126, &["/etc/hosts"]);
    fixture
        .cli(&["exec", "db", "--", "true"], "")
        .fails(FAILED, &["db", "web"])
        .has_code(Code::NoSuchProcess);
    fixture.cli(&["shell"], "exit 3\n").exits(3);
    fixture.platform.run(&["audit"]).stdout_has(&["kill -TERM"]);

    let token = fixture.platform.create_token("blog", "owner", &["--app", "blog"]);
    let refused = fixture.cli(&["--token", &token, "exec", "--", "true"], "").exits(FAILED);
    assert_wording!("token of another app", refused.error());
    sh("rm /bin/sh").exits(0);
    assert_wording!("no shell", line_with(&fixture.cli(&["shell"], "").exits(127).stderr, "holdfast exec"));
}

#[test]
fn shell_has_a_terminal_that_follows_resizes() {
    let fixture = Fixture::start();
    let shell = || {
        let mut command = fixture.command(&["shell"]);
        command.env("TERM", "vt220");
        let mut terminal = Terminal::of(command);
        terminal.types("echo is-$TERM $(stty size)\n");
        terminal.shows("is-vt220 24 80\r\n");
        terminal
    };
    let mut terminal = shell();
    assert!(terminal.is_raw());
    terminal.resize(50, 132);
    terminal.types(
        "until [ \"$(stty size)\" = '50 132' ]; do usleep 10000; done; echo re$((1+1))sized; sleep 7777\n",
    );
    terminal.shows("re2sized");
    wait_until("the command", is_sleeping);
    terminal.types("\x03");
    wait_until("Ctrl-C to end the command", || !is_sleeping());
    terminal.types("exit 4\n");
    wait_until("the terminal to be restored", || !terminal.is_raw());
    assert_eq!(terminal.ended().0, 4);

    let terminal = shell();
    kill(terminal.pid(), libc::SIGTERM);
    wait_until("the terminal to be restored", || !terminal.is_raw());
    assert_eq!(terminal.ended().0, 128 + 15);
}

#[test]
fn command_ends_with_its_client_server_or_agent() {
    let mut fixture = Fixture::start();
    let app = fixture.platform.running()[0].main();
    let mut client = fixture.start_sleeping("exec");
    client.kill().and_then(|()| client.wait()).expect("killed");
    wait_until("the end of the command", || !is_sleeping());

    let client = fixture.start_sleeping("exec");
    fixture.platform.kill_hard(Role::Agent);
    assert_wording!("agent lost", wait_output(client).exits(FAILED).error());
    fixture.platform.start_agent().expect("it starts");
    wait_until("the next agent to end the command", || !is_sleeping());
    wait_until("the agent to answer", || fixture.cli(&["exec", "--", "true"], "").code == 0);

    let client = fixture.start_sleeping("exec");
    fixture.platform.kill_hard(Role::Server);
    assert_wording!("server lost", wait_output(client).exits(FAILED).error());
    wait_until("the end of the command", || !is_sleeping());
    assert!(app.runs());
}

#[test]
fn shell_completes_apps_environments_and_processes() {
    let fixture = Fixture::start();
    for (line, expected) in [
        ("-- holdfast status --app s", "shop\n"),
        ("-- holdfast status --app shop --env p", "prod\n"),
        ("-- holdfast exec --app shop w", "web\n"),
        ("-- holdfast scale --app shop w", "web=\n"),
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        // On a busy machine the server can miss the second that completion waits.
        wait_until("the name", || {
            run(fixture.command(&words).env("HOLDFAST_COMPLETE", "fish")).stdout == expected
        });
    }
}

#[test]
fn port_forward_reaches_localhost_and_passes_half_close() {
    assert_ports_are_forwarded(&Fixture::start());
}

#[test]
fn microvm_has_the_same_streams_terminals_and_ports() {
    let fixture = Fixture::with("\nruntime = 'microvm'");
    assert!(first_qemu(&fixture.platform.running()).is_some());
    for verb in ["exec", "run"] {
        assert_round_trip(fixture.command(&[verb, "--", "cat"]), 2);
        assert_terminal_follows(&fixture, verb);
    }
    wait_until("the end of the runs", || fixture.platform.running().len() == 1);
    assert_ports_are_forwarded(&fixture);
}

fn assert_terminal_follows(fixture: &Fixture, verb: &str) {
    let follows = "stty size; until [ \"$(stty size)\" = '50 132' ]; do usleep 10000; done; echo $TERM";
    let mut command = fixture.command(&[verb, "--", "sh", "-c", follows]);
    command.env("TERM", "xterm");
    let terminal = Terminal::of(command);
    terminal.shows("24 80\r\n");
    terminal.resize(50, 132);
    let (code, shown) = terminal.ended();
    assert!(code == 0 && shown.ends_with("xterm\r\n"), "{shown}");
}

fn assert_ports_are_forwarded(fixture: &Fixture) {
    let exchange = |port: u16, request: &[u8]| {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        let mut response = String::new();
        stream.write_all(request).and_then(|()| stream.shutdown(Shutdown::Write))?;
        stream.read_to_string(&mut response).map(|_| response)
    };
    let [(mut web, http), (mut count, counter), (mut closed, nothing)] =
        [8080, 7000, 9].map(|port| port_forward(fixture.command(&[]), "web", port));
    wait_until("the app to listen", || exchange(counter, b"x").is_ok_and(|count| count == "1\n"));
    assert!(exchange(http, b"GET /hosts HTTP/1.0\r\n\r\n").expect("a response").contains("localhost"));
    let idle: Vec<_> = (0..20).map(|_| TcpStream::connect(("127.0.0.1", http)).expect("connected")).collect();
    assert_eq!(exchange(counter, &vec![7; 5_000_000]).expect("a response"), "5000000\n");
    for mut stream in idle.into_iter().rev() {
        stream.write_all(b"GET /hosts HTTP/1.0\r\n\r\n").expect("sent");
        assert!(std::io::read_to_string(stream).expect("a response").contains("localhost"));
    }
    exchange(nothing, b"").expect_err("it is reset");

    let first = fixture.platform.running()[0].instance.clone();
    let mut pinned = fixture.command(&[]);
    pinned.args(["port-forward", "web", "0:7000", "--instance", &first]);
    let (mut pinned, pinned_port) = start_forwarding(pinned);
    fixture.platform.run(&["restart"]);
    wait_until("the end of the instance", || fixture.platform.running().len() == 1);
    wait_until("the next instance", || exchange(counter, b"x").is_ok_and(|count| count == "1\n"));
    exchange(pinned_port, b"").expect_err("it is reset");
    eventually("the end of port-forward", || pinned.try_wait().expect("its status"));

    for child in [&mut web, &mut count, &mut closed] {
        child.kill().expect("killed");
    }
    assert!(wait_output(closed).stderr.contains("Connection refused"));
    assert!(wait_output(count).stderr.contains("now forwarding to web"));
    web.wait().expect("it has ended");
}

#[test]
fn run_has_a_new_instance_and_the_result_of_its_command() {
    let fixture = Fixture::with("\nenv.KEY = '${secrets.KEY}'\n[secrets]\ngenerate = ['KEY']\n");
    let ends_as = |state: &str, detail: &str| {
        let newest = || Some(fixture.platform.json(&["tasks", "runs"]).get(0)?.clone());
        let row = eventually("the end of the run", || newest().filter(|row| !row["ended"].is_null()));
        assert!(row["state"] == state && row["detail"].to_string().contains(detail), "{row}");
    };
    fixture.platform.run(&["exec", "--", "touch", "/mark"]);
    let output = fixture.cli(&["run", "--", "sh", "-c", "echo $GREETING $ENTERED; ls /mark; exit 7"], "");
    assert_eq!(output.fails(7, &["No such file"]).stdout, "hello yes\n");
    ends_as("failed", "7");
    fixture.cli(&["run", "--", "sh", "-c", "nothing"], "").exits(127);
    // A run's output outlasts unread input, and its exit code does not wait for the reader.
    let mut slow =
        fixture.command(&["run", "--", "head", "-c", "300000", "/dev/zero"]).spawn().expect("it starts");
    slow.stdin.as_mut().expect("a pipe").write_all(&[0; 200_000]).expect("written");
    ends_as("succeeded", "");
    let output = slow.wait_with_output().expect("it ends");
    assert_eq!((output.status.code(), output.stdout.len()), (Some(0), 300_000));
    let graceful = "trap 'exit 0' TERM; sleep 99 & wait";
    fixture.cli(&["run", "--timeout", "5s", "--", "sh", "-c", graceful], "").exits(143);
    ends_as("failed", "timeout");
    assert_round_trip(fixture.command(&["run", "web", "--", "cat"]), 24);
    ends_as("succeeded", "");
    assert_terminal_follows(&fixture, "run");

    // `secrets_stay_home`, after one run has printed the value and while another has it. `secrets` is a tmpfs.
    let key = fixture.cli(&["run", "--", "sh", "-c", "printf %s $KEY"], "").exits(0).stdout;
    assert_eq!(key.len(), 64);
    let mut client = fixture.start_sleeping("run");
    for role in [Role::Server, Role::Agent] {
        let mut grep = Command::new("grep");
        grep.args(["-rlD", "skip", "--exclude-dir=secrets", &key]).arg(fixture.platform.data(role));
        assert_eq!(run(&mut grep).stdout, "");
    }
    client.kill().and_then(|()| client.wait()).expect("killed");
    ends_as("failed", "its client has left");
    assert!(!is_sleeping());

    let id = fixture.platform.run(&["run", "--detach", "--", "echo", "in the log"]).stdout;
    ends_as("succeeded", "");
    fixture.platform.run(&["tasks", "logs", id.trim()]).stdout_has(&["in the log"]);
    fixture.platform.run(&["audit"]).stdout_has(&["in the log"]);
}

#[test]
fn attached_run_outlives_agent_and_server_unless_its_input_is_cut() {
    let mut fixture = Fixture::start();
    // After the restart it prints more than any buffer holds.
    let script = "echo started; sleep 7777; head -c 9000000 /dev/zero; exit 7";
    for (role, input, detail) in [
        (Role::Agent, "", "status 7"),
        (Role::Server, "", "status 7"),
        (Role::Server, "half a li", "has left"),
    ] {
        let script = format!("head -c {}; {script}", input.len());
        let mut client = fixture.command(&["run", "--", "sh", "-c", &script]).spawn().expect("it starts");
        let mut stdin = client.stdin.take().expect("a pipe");
        stdin.write_all(input.as_bytes()).expect("written");
        let sleep = eventually("the command", sleeping);
        fixture.platform.kill_hard(role);
        let refused = wait_output(client).fails(FAILED, &["holdfast tasks stop ins_"]);
        assert_wording!("streams of a run lost", refused.hint());
        if role == Role::Agent { fixture.platform.start_agent() } else { fixture.platform.start_server() }
            .expect("it starts");
        if input.is_empty() {
            assert_eq!(sleeping(), Some(sleep));
            kill(sleep, libc::SIGKILL);
        }
        let newest = || Some(fixture.platform.json(&["tasks", "runs"]).get(0)?.clone());
        let row = eventually("the end of the run", || newest().filter(|row| !row["ended"].is_null()));
        assert!(row["detail"].to_string().contains(detail), "{role:?}: {row}");
    }
}

#[test]
fn exec_works_through_every_server() {
    const HOST: usize = 3;
    let mut cluster = Cluster::machines(HOST + 1);
    cluster.listen_externally();
    cluster.form(HOST, STABLE_LEADER);
    let created = cluster.run_json(0, &["nodes", "join-token", "--json"]);
    let secret = created["result"]["secret"].as_str().expect("a secret");
    let mut agent = cluster.program(HOST, PROGRAM);
    agent.args([
        "agent",
        "--name",
        "host",
        "--join-token",
        secret,
        "--server",
        &cluster.api(0),
        "--data-dir",
    ]);
    let agent =
        Process::start(cluster.dir(), "agent", agent.arg(cluster.dir().join("agent"))).expect("an agent");
    fs::write(cluster.dir().join("holdfast.toml"), manifest(cluster.dir())).expect("written");
    let pin = secret.rsplit_once('.').expect("a fingerprint").1;
    let servers: Vec<String> = (0..HOST).map(|index| format!("{}#{pin}", cluster.api(index))).collect();
    eventually("the node", || {
        cluster.run(0, &["nodes", "--server", &servers[0]]).stdout.contains("host").then_some(())
    });
    cluster.run(0, &["apply", "--yes", "--server", &servers[0]]);
    cluster.wait_replicated();
    for server in &servers {
        let mut exec = cluster.command(HOST, &["exec", "--server", server, "--", "wc", "-c"]);
        assert_eq!(Cli::run(&mut exec, "four").expect("it runs").exits(0).stdout, "4\n");
    }
    (0..HOST).for_each(|server| assert_console_has_a_shell(&cluster, server));
    agent.kill_hard();
    clear_host(cluster.dir()).expect("cleared");
}

/// Logs in to the console of a server, and opens a shell as its script does.
fn assert_console_has_a_shell(cluster: &Cluster, server: usize) {
    let host = cluster.host(server);
    let address = cluster.address(server);
    let tls = tls_config(&cluster.authority());
    let post = |path: &str, cookie: &str, form: String| {
        let headers = [("sec-fetch-site", "same-origin"), ("cookie", cookie)];
        let form = serde_json::Value::from(form);
        call_over_tls(host, &tls, &Call::post(path, &headers, &form), REQUEST_TIMEOUT).expect("an answer")
    };
    let login = post("/login", "", format!("token={}&to=/apps/shop/prod/shell", cluster.token()));
    let [path, cookie] = ["location", "set-cookie"]
        .map(|name| login.header(name).and_then(|it| it.split(';').next()).expect(name));
    let page = post(path, cookie, String::new()).body;
    let page = page.as_str().expect("a page");
    let [grant, instance] = ["data-grant=", "data-instance="]
        .map(|name| page.split_once(name).and_then(|(_, rest)| rest.split('"').nth(1)).expect(page));

    let socket = host.inside(|| TcpStream::connect(address)).expect("connected");
    socket.set_read_timeout(Some(REQUEST_TIMEOUT)).expect("set");
    let session = rustls::ClientConnection::new(tls, address.ip().into()).expect("a session");
    let mut stream = rustls::StreamOwned::new(session, socket);
    let mut exchange = |sent: &[u8], expected: &str| {
        stream.write_all(sent).expect("sent");
        let mut read = String::new();
        let mut byte = [0_u8];
        while !read.ends_with(expected) {
            stream.read_exact(&mut byte).unwrap_or_else(|error| panic!("no {expected} in {read}: {error}"));
            read.push(byte[0].into());
        }
    };
    let handshake = format!(
        "GET {path}/socket HTTP/1.1\r\nhost: holdfast\r\norigin: https://holdfast\r\ncookie: {cookie}\r\n\
         connection: Upgrade\r\nupgrade: websocket\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
         sec-websocket-protocol: holdfast-exec, {grant}\r\n\r\n"
    );
    exchange(handshake.as_bytes(), "HTTP/1.1 101");
    // A frame of less than 126 bytes, masked with zeros. The opcode 1 is text, and 2 is binary.
    let frame = |opcode: u8, text: &str| {
        [&[0x80 | opcode, 0x80 | text.len() as u8, 0, 0, 0, 0], text.as_bytes()].concat()
    };
    exchange(
        &frame(1, &format!(r#"{{"request":{{"instance":"{instance}","action":"shell"}}}}"#)),
        "\"started\"",
    );
    exchange(&frame(2, "\0exit 7\n"), r#"{"exit":7}"#);
}
