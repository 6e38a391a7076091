//! CFG9: configuration clients while servers are killed one by one, then all at once, and restarted.
//!
//! The Rust client, the Python client and the CLI watch one namespace on three servers. Each write is a
//! number that every client must receive once and in order.

use crate::loopback::LoopbackCluster;
use crate::support::{CliExt, without_cause};
use holdfast_api::{
    ClientRow, Code, EditBody, NamespaceRequest, NamespaceSettings, Problem, PutBody, ValueBody,
    WriteRequest, local_socket, routes,
};
use holdfast_client::{Client, Config, Platform, Remote, Settings, Source};
use holdfast_golden::assert_wording;
use holdfast_testkit::cluster::http_client;
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{TIMEOUT, wait_output, wait_some, wait_until};
use holdfast_testkit::{Cli, Process, free_ports, wait_for};
use holdfast_types::{Name, NamespacePath};
use serde_json::{Value, json};
use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// The cache directory of the command line.
const CACHE: &str = "copies";

fn namespace() -> (Name, NamespacePath) {
    ("main".parse().expect("an org"), "shop/prod".parse().expect("a namespace"))
}

/// The directory of the Python client.
fn examples() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../examples/python")
}

/// A cluster with the namespace and its parent.
fn cluster_with_namespace(size: usize) -> LoopbackCluster {
    let cluster = LoopbackCluster::of(size);
    let client = cluster.client(0);
    let (org, _) = namespace();
    for path in ["shop", "shop/prod"] {
        let request = NamespaceRequest {
            path: path.parse().expect("a path"),
            inherits: None,
            description: String::new(),
            settings: NamespaceSettings::default(),
        };
        cluster
            .block(client.write(routes::NAMESPACE_CREATE, &[&org], new_request_id(), &request))
            .expect("a namespace");
    }
    cluster
}

/// One server, where `n` is 1.
fn fixture() -> LoopbackCluster {
    let cluster = cluster_with_namespace(1);
    write(&cluster, "n", json!(1));
    cluster
}

/// The path of a file in the cluster's directory.
fn path(cluster: &LoopbackCluster, name: &str) -> String {
    cluster.dir().join(name).display().to_string()
}

/// `holdfast config VERB shop/prod`, with the cache in [`CACHE`].
fn config_command(cluster: &LoopbackCluster, verb: &str, more: &[&str]) -> Command {
    let mut command =
        cluster.command(0, &["config", verb, "shop/prod", "--cache-dir", &path(cluster, CACHE)]);
    command.args(more);
    command
}

/// Runs [`config_command`] to completion.
fn run(cluster: &LoopbackCluster, verb: &str, more: &[&str]) -> Cli {
    wait_output(config_command(cluster, verb, more).spawn().expect("a program"))
}

/// Starts [`config_command`] in the background, with a log of this name.
fn start(cluster: &LoopbackCluster, name: &str, verb: &str, more: &[&str]) -> Process {
    Process::start(cluster.dir(), name, &mut config_command(cluster, verb, more)).expect("a program")
}

/// Writes a value exactly once, through any server that accepts it.
fn write(cluster: &LoopbackCluster, key: &str, value: Value) {
    let (org, namespace) = namespace();
    let body = ValueBody { kind: None, value, description: None, tags: None };
    let edit = EditBody { key: key.parse().expect("a key"), put: PutBody::Set(body), expect: None };
    let id = new_request_id();
    let request = WriteRequest { edits: vec![edit], note: String::new(), only_if: Vec::new() };
    let is_written = |at: usize| {
        let client = cluster.client(at).with_timeout(Duration::from_secs(3));
        cluster.block(client.write(routes::VALUES_WRITE, &[&org, &namespace], id, &request)).is_ok()
    };
    wait_until("a server to take a write", || cluster.running().into_iter().any(is_written));
}

/// A client in this process, and every value of `n` that it has received.
struct Reader {
    config: Config,
    received: Arc<Mutex<Vec<u64>>>,
    end: CancellationToken,
}

impl Reader {
    fn open(cluster: &LoopbackCluster, cache: &Path) -> Self {
        let (org, namespace) = namespace();
        let servers = Remote::each((0..3).map(|at| cluster.client(at)), &org, &namespace);
        let settings = Settings { cache: Some(cache.to_owned()), ..Settings::new(org, namespace) };
        let (client, config) = Client::open(settings, servers, Platform::default()).expect("opened");
        let received = Arc::new(Mutex::new(Vec::new()));
        let sink = received.clone();
        let end = CancellationToken::new();
        let client = client.on_change(move |change| {
            let found = change.keys.iter().find(|each| each.key.as_str() == "n");
            let value = found.and_then(|each| each.after.as_ref()?.value.as_u64());
            sink.lock().expect("no panic").extend(value);
        });
        let running = client.run(end.clone());
        cluster.block(async { drop(holdfast_os::spawn(running)) });
        Self { config, received, end }
    }

    fn received(&self) -> Vec<u64> {
        self.received.lock().expect("no panic").clone()
    }
}

/// A program that prints a line of JSON for each change.
struct Printer(Process);

impl Printer {
    fn watch(cluster: &LoopbackCluster, name: &str) -> Self {
        Self(start(cluster, name, "watch", &["--json", "--server", &cluster.urls(0)]))
    }

    fn python(cluster: &LoopbackCluster, name: &str, cache: &Path) -> Self {
        let program = examples().join("holdfast_config.py");
        let mut command = Command::new("python3");
        command.arg("-B").arg(program).args(["--server", &cluster.urls(0), "--cache-dir"]).arg(cache);
        command.args(["shop/prod", "--client-id", "snake"]).env("HOLDFAST_TOKEN", cluster.token());
        Self(Process::start(cluster.dir(), name, &mut command).expect("a program"))
    }

    /// Every complete JSON line printed so far.
    fn lines(&self) -> Vec<Value> {
        let text = std::fs::read_to_string(self.0.log()).unwrap_or_default();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn received(&self) -> Vec<u64> {
        self.lines().iter().filter_map(|line| line["set"]["n"].as_u64()).collect()
    }

    /// Sends SIGKILL, so the next client starts only from what is already on disk.
    fn kill(self) {
        self.0.kill_hard();
    }
}

/// Waits until a program has printed this.
#[track_caller]
fn wait_logged(process: &mut Process, text: &str) {
    let log = process.log().to_owned();
    let logged = || std::fs::read_to_string(&log).is_ok_and(|output| output.contains(text)).then_some(());
    // The process may print the text and exit between the wait's two checks.
    process
        .wait_until(text, TIMEOUT, logged)
        .or_else(|error| logged().ok_or(error))
        .expect("the text is logged");
}

/// A client's row in the server's client list.
fn known(cluster: &LoopbackCluster, client: &str) -> Option<ClientRow> {
    let (org, namespace) = namespace();
    let rows = cluster.block(cluster.client(0).rows(routes::CONFIG_CLIENTS, &[&org, &namespace])).ok()?;
    rows.into_iter().find(|row| row.client.as_str() == client)
}

#[test]
fn fm_cfg9_clients_get_each_change_once_despite_server_loss() {
    let mut cluster = cluster_with_namespace(3);
    write(&cluster, "n", json!(0));
    let [own, line, python] = ["own", CACHE, "python"].map(|name| cluster.dir().join(name));
    let reader = Reader::open(&cluster, &own);
    let watcher = Printer::watch(&cluster, "watch");
    let snake = Printer::python(&cluster, "python", &python);
    let follow = |received: &dyn Fn() -> Vec<u64>, last: u64| {
        let there = wait_for("a client to get the value", TIMEOUT, || {
            (received().last() == Some(&last)).then_some(())
        });
        assert!(there.is_ok(), "up to {last}: {:?}", received());
        assert_eq!(received(), (0..=last).collect::<Vec<_>>());
    };
    let all = |last: u64| {
        follow(&|| reader.received(), last);
        follow(&|| watcher.received(), last);
        follow(&|| snake.received(), last);
    };
    all(0);
    for number in 1..=12_u64 {
        let victim = (number as usize) % 3;
        if number % 2 == 0 {
            cluster.kill(victim);
        }
        write(&cluster, "n", json!(number));
        if number % 2 == 0 {
            cluster.start_and_wait(victim);
        }
    }
    all(12);
    assert_eq!(reader.config.snapshot().source, Source::Live);

    // Kill all servers and clients: only the disk cache remains.
    wait_until("the copies to be written", || {
        let has = |dir: &PathBuf| std::fs::read_to_string(dir.join("main.shop.prod.config")).ok();
        [&own, &line, &python].iter().all(|dir| has(dir).is_some_and(|text| text.contains("\"value\":12")))
    });
    cluster.kill_all(&[0, 1, 2]);
    reader.end.cancel();
    watcher.kill();
    snake.kill();
    without_servers(&cluster);
    let reader = Reader::open(&cluster, &own);
    let answer = reader.config.get::<u64>("n").expect("an answer at once");
    assert!(answer.value == 12 && matches!(answer.source, Source::Cached { .. }), "{answer:?}");
    assert!(reader.config.age().is_some());
    let watcher = Printer::watch(&cluster, "watch-again");
    let snake = Printer::python(&cluster, "python-again", &python);
    for printer in [&watcher, &snake] {
        let first = wait_some("the last good copy", || printer.lines().into_iter().next());
        assert!(first["source"].as_str().is_some_and(|source| source.starts_with("cached")), "{first}");
        assert_eq!(first["set"]["n"], 12);
    }

    // After the servers restart, only new changes are delivered.
    cluster.start_all(&[0, 1, 2]);
    write(&cluster, "n", json!(13));
    for received in
        [&(|| reader.received()) as &dyn Fn() -> Vec<u64>, &|| watcher.received(), &|| snake.received()]
    {
        wait_until("a client to catch up", || received().last() == Some(&13));
        let received = received();
        assert!(received == [13] || received == [12, 13], "{received:?}");
    }
}

#[test]
fn clients_report_their_release() {
    let cluster = fixture();
    let _running = [
        Printer::watch(&cluster, "watch"),
        Printer::python(&cluster, "python", &cluster.dir().join("snakes")),
    ];
    for release in [1, 2] {
        wait_some("both clients to report their release", || {
            let (org, namespace) = namespace();
            let rows =
                cluster.block(cluster.client(0).rows(routes::CONFIG_CLIENTS, &[&org, &namespace])).ok()?;
            let all = rows.len() == 2 && rows.iter().all(|row| row.release == release);
            (all && rows.iter().any(|row| row.client.as_str() == "snake")).then_some(())
        });
        write(&cluster, "n", json!(release + 1));
    }
}

/// Asserts that `render` and `exec` work from the cache.
fn without_servers(cluster: &LoopbackCluster) {
    let urls = cluster.urls(0);
    let file = path(cluster, "values.env");
    let output = run(cluster, "render", &["--server", &urls, "--format", "env", "--to", &file, "--once"]);
    assert!(output.code == 0 && output.stderr.contains("values are cached since"), "{output:?}");
    assert_eq!(std::fs::read_to_string(&file).expect("a file"), "N=12\n");
    let script = "echo n is $N, token is $HOLDFAST_TOKEN.; exit 7";
    let output = run(cluster, "exec", &["--server", &urls, "--", "/bin/sh", "-c", script]);
    assert_eq!((output.code, output.stdout.as_str()), (7, "n is 12, token is .\n"), "{output:?}");
}

#[test]
fn exec_restarts_or_notifies_child_and_forwards_signals() {
    let cluster = fixture();
    // A configuration value must not override `PATH`.
    write(&cluster, "path", json!("/nowhere"));
    let script = "trap 'echo ended $N; exit 3' TERM; echo runs with $N; while :; do sleep 0.05; done";
    let mut restarted = start(&cluster, "restarted", "exec", &["--", "sh", "-c", script]);
    wait_logged(&mut restarted, "runs with 1\n");
    let [template, file] = ["t", "out"].map(|name| path(&cluster, name));
    std::fs::write(&template, "n={{ values.n }}\n").expect("written");
    let script = "trap 'cat out; exit 4' HUP; echo waits; while :; do sleep 0.05; done";
    let flags = ["--template", &template, "--to", &file, "--no-env", "--on-change", "HUP"];
    let mut notified =
        start(&cluster, "notified", "exec", &[&flags[..], &["--", "/bin/sh", "-c", script]].concat());
    wait_logged(&mut notified, "waits\n");
    write(&cluster, "n", json!(2));
    wait_logged(&mut restarted, "ended 1\n");
    wait_logged(&mut restarted, "runs with 2\n");
    wait_logged(&mut notified, "n=2\n");
    let code = wait_some("the program to end", || notified.ended()).code();
    assert_eq!(code, Some(4), "its exit code is passed on");
    let ended = restarted.terminate(TIMEOUT).expect("an exit");
    assert_eq!(ended.code(), Some(3), "SIGTERM is forwarded");
}

/// A server that is slow to exit and holds its port until then.
const SERVER: &str = "
import os, signal, socket, sys, time

def end(*_):
    time.sleep(0.3)
    sys.exit()

signal.signal(signal.SIGTERM, end)
signal.alarm(120)
listener = socket.socket()
listener.bind(('127.0.0.1', int(sys.argv[1])))
listener.listen()
print('serves', os.environ['N'], flush=True)
while True:
    time.sleep(1)
";

#[test]
fn exec_stops_grandchildren_on_restart_and_exit() {
    let cluster = fixture();
    let [port] = free_ports().expect("a port");
    let number = port.to_string();
    std::fs::write(cluster.dir().join("server.py"), SERVER).expect("written");
    // The shell waits for the server and does not forward signals.
    let script = "python3 server.py \"$1\"\necho the server has ended\n";
    std::fs::write(cluster.dir().join("wrap.sh"), script).expect("written");
    let mut program = start(&cluster, "wrapped", "exec", &["--", "/bin/sh", "wrap.sh", &number]);
    wait_logged(&mut program, "serves 1\n");
    write(&cluster, "n", json!(2));
    wait_logged(&mut program, "serves 2\n");
    let ended = program.terminate(TIMEOUT).expect("an exit");
    assert_eq!(ended.code(), Some(128 + libc::SIGTERM), "the script's exit status");
    TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
}

#[test]
fn failed_command_is_retried_and_reported() {
    let cluster = fixture();
    let [to, well, copied] = ["out", "well", "copied"].map(|name| path(&cluster, name));
    let command = ["--to", &to, "--command", "test -e well && cat out >> copied"];
    for attempt in ["the first", "the file is the same by now"] {
        let failed = render(&cluster, &command);
        assert!(failed.code == 1 && failed.stderr.contains("exit status: 1"), "{attempt}: {failed:?}");
    }
    std::fs::write(&well, "").expect("written");
    for _ in 0..2 {
        render(&cluster, &command).executed().expect("the command succeeds");
    }
    assert_eq!(std::fs::read_to_string(&copied).expect("a file"), "N=1\n", "once");

    std::fs::remove_file(&well).expect("it was there");
    write(&cluster, "n", json!(2));
    let flags = [["--format", "env", "--client-id", "reader"], command].concat();
    let _renderer = start(&cluster, "render", "render", &flags);
    let wait_reported = |trouble: bool| {
        wait_some("the client's status to be reported", || {
            let row = known(&cluster, "reader")?;
            (row.release == 2 && row.trouble.is_some() == trouble).then_some(())
        });
    };
    wait_reported(true);
    std::fs::write(&well, "").expect("written");
    wait_reported(false);
    assert_eq!(std::fs::read_to_string(&copied).expect("a file"), "N=1\nN=2\n");
}

#[test]
fn pid_file_process_is_signalled_on_change_with_splay() {
    let cluster = fixture();
    let script = "trap 'cat out' HUP; echo $$ > pid; echo waits; while :; do sleep 0.05; done";
    let mut shell = Command::new("/bin/sh");
    shell.current_dir(cluster.dir()).args(["-c", script]);
    let mut reader = Process::start(cluster.dir(), "reader", &mut shell).expect("a program");
    wait_logged(&mut reader, "waits\n");
    let [out, pid, late] = ["out", "pid", "late"].map(|name| path(&cluster, name));
    let flags = ["--format", "env", "--to", &out, "--signal", "HUP", "--pid-file", &pid];
    let mut signaller = start(&cluster, "signaller", "render", &flags);
    // With so large a `--spread`, the delay outlasts the test.
    let flags = ["--format", "env", "--to", &late, "--spread", "10000d", "--client-id", "late"];
    let mut waiter = start(&cluster, "waiter", "render", &flags);
    wait_logged(&mut waiter, "late is up to date with event");
    wait_logged(&mut reader, "N=1\n");
    write(&cluster, "n", json!(2));
    wait_logged(&mut reader, "N=2\n");
    let has = || known(&cluster, "late").filter(|row| row.release == 2).map(drop);
    wait_some("the new release to be received", has);
    assert_eq!(std::fs::read_to_string(&late).expect("a file"), "N=1\n", "not applied yet");
    std::fs::write(&pid, "0").expect("written");
    write(&cluster, "n", json!(3));
    wait_logged(&mut signaller, "it has no process id");
}

#[test]
fn oversized_value_does_not_stop_exec_child() {
    let cluster = fixture();
    let script = "trap 'exit 3' TERM; echo runs with $N ${#BIG}; while :; do sleep 0.05; done";
    let mut program = start(&cluster, "goes-on", "exec", &["--allow", "PATH", "--", "sh", "-c", script]);
    wait_logged(&mut program, "runs with 1 0\n");
    write(&cluster, "big", json!("x".repeat(200 << 10)));
    wait_logged(&mut program, "BIG is left out");
    write(&cluster, "n", json!(2));
    wait_logged(&mut program, "runs with 2 0\n");
    let output = run(&cluster, "exec", &["--allow", "PATH", "--", "sh", "-c", "echo $N"]);
    assert_eq!((output.code, output.stdout.as_str()), (0, "2\n"), "a new child gets the values that fit");

    // `sh` is not on this `PATH`.
    write(&cluster, "path", json!("/nowhere"));
    wait_logged(&mut program, "sh cannot be run");
    let log = program.log().to_owned();
    let again = || {
        let output = std::fs::read_to_string(&log).ok()?;
        (output.matches("runs with 2 0\n").count() == 2).then_some(())
    };
    program.wait_until("a restart with the old values", TIMEOUT, again).expect("restarted");
    write(&cluster, "path", json!("/usr/bin:/bin"));
    write(&cluster, "n", json!(3));
    wait_logged(&mut program, "runs with 3 0\n");
}

#[test]
fn failed_file_write_is_retried() {
    let cluster = fixture();
    let out = path(&cluster, "out");
    let script = "trap 'exit 3' TERM; echo runs by $PATH; while :; do sleep 0.05; done";
    let flags = ["--allow", "PATH", "--to", &out, "--format", "env", "--", "sh", "-c", script];
    let mut program = start(&cluster, "again", "exec", &flags);
    wait_logged(&mut program, "runs by ");
    // `sh` is not on this `PATH`.
    write(&cluster, "path", json!("/nowhere"));
    wait_logged(&mut program, "sh cannot be run");
    std::fs::remove_file(&out).expect("it was there");
    std::fs::create_dir(&out).expect("created");
    write(&cluster, "path", json!("/usr/bin:/bin:/third"));
    wait_logged(&mut program, "out cannot be written");
    std::fs::remove_dir(&out).expect("removed");
    wait_logged(&mut program, "runs by /usr/bin:/bin:/third\n");
}

#[test]
fn child_failure_is_reported_and_outlasts_next_start() {
    let cluster = fixture();
    let ended = run(&cluster, "exec", &["--client-id", "web", "--", "/bin/sh", "-c", "exit 7"]);
    assert_eq!(ended.code, 7, "{ended:?}");
    let trouble = || known(&cluster, "web").and_then(|row| row.trouble);
    assert_eq!(trouble().as_deref(), Some("the program ended with exit status: 7"));
    let script = "echo runs; exec sleep 120";
    let mut next = start(&cluster, "next", "exec", &["--client-id", "web", "--", "/bin/sh", "-c", script]);
    wait_logged(&mut next, "runs\n");
    assert!(trouble().is_some(), "the failure is still reported after a new start");
}

#[test]
fn exec_reports_missing_server_and_waits() {
    let mut cluster = fixture();
    cluster.kill(0);
    let script = "echo runs with $N; exec sleep 120";
    let mut program = start(&cluster, "early", "exec", &["--", "/bin/sh", "-c", script]);
    wait_logged(&mut program, "there is no local copy yet; waiting for a server");
    cluster.start_and_wait(0);
    wait_logged(&mut program, "runs with 1\n");
}

#[test]
fn code_loading_variables_require_explicit_allow() {
    let cluster = cluster_with_namespace(1);
    write(&cluster, "perl5opt", json!("-Mstrange"));
    write(&cluster, "rubyopt", json!("-rstrange"));
    let program = ["--", "/bin/sh", "-c", "echo \"$PERL5OPT,$RUBYOPT\""];
    let output = run(&cluster, "exec", &program);
    assert_eq!((output.code, output.stdout.as_str()), (0, ",\n"), "{output:?}");
    assert!(output.stderr.contains("--allow PERL5OPT"), "{output:?}");
    let output = run(&cluster, "exec", &[&["--allow", "PERL5OPT"][..], &program].concat());
    assert_eq!((output.code, output.stdout.as_str()), (0, "-Mstrange,\n"), "{output:?}");
}

/// The URL of a fake lagging member: the first connection gets a 404 for the namespace, and later ones are
/// proxied to a real server.
fn lagging(cluster: &LoopbackCluster) -> String {
    let port = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = port.local_addr().expect("bound");
    let url = format!("http://{address}");
    let listener = local_socket::listen(address).expect("root");
    let server = local_socket::path(cluster.address(0));
    thread::spawn(move || {
        let _held = port;
        let mut callers = listener.incoming().flatten();
        respond_not_found(&callers.next().expect("a client"));
        callers
            .for_each(|caller| http_client::relay(&caller, &UnixStream::connect(&server).expect("it runs")));
    });
    url
}

fn respond_not_found(caller: &UnixStream) {
    let head = BufReader::new(caller).lines().map_while(Result::ok);
    let _read = head.take_while(|line| !line.is_empty()).count();
    let problem = Problem::new(Code::NotFound, "namespace shop/prod does not exist");
    let body = serde_json::to_string(&problem).expect("JSON");
    let head = "HTTP/1.1 404 Not Found\r\ncontent-type: application/problem+json\r\nconnection: close";
    let answer = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let mut caller = caller;
    caller.write_all(answer.as_bytes()).expect("sent");
}

#[test]
fn uncached_exec_starts_despite_lagging_member_refusal() {
    let cluster = fixture();
    let url = lagging(&cluster);
    let cache = path(&cluster, CACHE);
    let more = ["--server", &url, "--cache-dir", &cache, "--", "/bin/sh", "-c", "echo n is $N"];
    let output = cluster.cli(0, &[&["config", "exec", "shop/prod"], &more[..]].concat());
    assert_eq!((output.code, output.stdout.as_str()), (0, "n is 1\n"), "{output:?}");
    let output = cluster.cli(0, &[&["config", "exec", "shop/none"], &more[..]].concat());
    assert!(output.code == 4 && output.stdout.is_empty(), "a lasting refusal is final: {output:?}");
}

/// Runs `config render --once` in env format.
fn render(cluster: &LoopbackCluster, more: &[&str]) -> Cli {
    run(cluster, "render", &[&["--timeout", "5s", "--format", "env", "--once"][..], more].concat())
}

/// Reads values with the Python client.
fn read_in_python(cluster: &LoopbackCluster, cache: &Path) -> Cli {
    let script = "import sys; sys.path.insert(0, sys.argv[1]); from holdfast_config import Config; \
                  config = Config([sys.argv[2]], sys.argv[3], 'main', 'shop/prod', cache_dir=sys.argv[4]); \
                  print(config.start().wait(5), config.get('n'), config.get('m', 8), config.source)";
    let mut command = Command::new("python3");
    command.args(["-B", "-c", script]).arg(examples()).args([&cluster.api(0), cluster.token()]).arg(cache);
    Cli::run(&mut command, "").expect("python3 is installed")
}

#[test]
fn corrupt_cache_is_not_served_and_errors_are_reported() {
    let mut cluster = fixture();
    let [cache, other, file] = [CACHE, "snakes", "out"].map(|name| cluster.dir().join(name));
    let to = file.display().to_string();
    let failed = render(&cluster, &["--to", &to, "--command", "exit 3"]);
    failed.fails(1, &["\"exit 3\"", "exit status: 3"]);
    assert_eq!(std::fs::read_to_string(&file).expect("written"), "N=1\n");
    let failed = render(&cluster, &["--to", "/no/such/dir/out"]);
    assert_wording!("missing directory", without_cause(&failed.fails(2, &["/no/such/dir/out"]).error()));
    let read = read_in_python(&cluster, &other);
    assert_eq!(read.stdout, "True 1 8 live\n", "{read:?}");

    cluster.kill(0);
    assert_eq!(read_in_python(&cluster, &other).stdout, "True 1 8 cached\n");
    std::fs::remove_file(&file).expect("it was there");
    render(&cluster, &["--to", &to]).executed().expect("written from the copy");
    for dir in [&cache, &other] {
        let copy = dir.join("main.shop.prod.config");
        let damaged = std::fs::read_to_string(&copy).expect("a copy").replace("\"value\":1", "\"value\":2");
        std::fs::write(&copy, damaged).expect("damaged");
    }
    let refused = render(&cluster, &["--to", &to]);
    assert!(refused.code == 6 && refused.stderr.contains("checksum mismatch"), "{refused:?}");
    assert_eq!(std::fs::read_to_string(&file).expect("it is left alone"), "N=1\n");
    let read = read_in_python(&cluster, &other);
    assert_eq!(read.stdout, "False None 8 None\n", "{read:?}");
    assert!(read.stderr.contains("checksum mismatch"), "{read:?}");
}

#[test]
fn template_error_keeps_file_and_reports_line() {
    let cluster = fixture();
    let [template, file, marker] = ["t", "out", "copied"].map(|name| path(&cluster, name));
    std::fs::write(&file, "as it was").expect("written");
    let flags = ["--template", &template, "--to", &file];
    for (text, line) in [("a\n{% if %}\n", "line 2"), ("a\nb\n{{ values.nope }}\n", "line 3")] {
        std::fs::write(&template, text).expect("written");
        let output = run(&cluster, "render", &flags);
        assert!(output.code == 2 && output.stderr.contains(line), "{output:?}");
        assert_eq!(std::fs::read_to_string(&file).expect("there"), "as it was");
    }
    std::fs::write(&template, "{{ 10 // values.n }}\n").expect("written");
    let copy = format!("cp {file} {marker}");
    let mut renderer = start(&cluster, "render", "render", &[&flags[..], &["--command", &copy]].concat());
    let wait_copied =
        |text: &str| wait_until(text, || std::fs::read_to_string(&marker).is_ok_and(|copied| copied == text));
    wait_copied("10\n");
    write(&cluster, "n", json!(0));
    wait_logged(&mut renderer, "is unchanged");
    assert_eq!(std::fs::read_to_string(&file).expect("there"), "10\n");
    write(&cluster, "n", json!(5));
    wait_copied("2\n");
}
