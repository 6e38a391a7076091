//! CFG9: clients of configuration while servers are killed, all of them in the end, and when they are back.
//!
//! The client of Rust, the one of Python, and the command line follow one namespace at three servers. Every write is a
//! number: every client must get each of them once and in order.

use crate::operators::loopback_cluster::{LoopbackCluster, TIMEOUT, new_request_id, to_cli};
use holdfast_api::{
    ClientRow, Code, EditBody, NamespaceRequest, NamespaceSettings, Problem, PutBody, ValueBody,
    WriteRequest, local_socket, routes,
};
use holdfast_client::{Client, Config, Platform, Remote, Settings, Source};
use holdfast_testkit::{Cli, Process, free_ports, wait_for};
use holdfast_types::{Name, NamespacePath};
use serde_json::{Value, json};
use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{Shutdown, SocketAddr, TcpListener},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};
use tokio_util::sync::CancellationToken;

fn place() -> (Name, NamespacePath) {
    ("main".parse().expect("an org"), "shop/prod".parse().expect("a namespace"))
}

/// Where the client for Python is.
fn examples() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../examples/python")
}

/// Makes the namespace, and the one in front of it.
fn make(cluster: &LoopbackCluster) {
    for path in ["shop", "shop/prod"] {
        let request = NamespaceRequest {
            path: path.parse().expect("a path"),
            inherits: None,
            description: String::new(),
            settings: NamespaceSettings::default(),
        };
        let client = cluster.client(0);
        cluster
            .block(client.write(routes::NAMESPACE_CREATE, &[&place().0], new_request_id(), &request))
            .expect("a namespace");
    }
}

/// Writes a value at whichever server takes it, once.
fn write(cluster: &LoopbackCluster, key: &str, value: Value) {
    let (org, namespace) = place();
    let body = ValueBody { kind: None, value, description: None, tags: None };
    let edit = EditBody { key: key.parse().expect("a key"), put: PutBody::Set(body), expect: None };
    let (id, request) =
        (new_request_id(), WriteRequest { edits: vec![edit], note: String::new(), only_if: Vec::new() });
    wait_for("a server to take a write", TIMEOUT, || {
        let ask = |at: &usize| {
            let client = cluster.client(*at).with_timeout(Duration::from_secs(3));
            cluster.block(client.write(routes::VALUES_WRITE, &[&org, &namespace], id, &request)).is_ok()
        };
        (0..3).any(|at| ask(&at)).then_some(())
    })
    .expect("written");
}

/// A client in this process, and every value of `n` that it was told.
struct Reader {
    config: Config,
    told: Arc<Mutex<Vec<u64>>>,
    end: CancellationToken,
}

impl Reader {
    fn open(cluster: &LoopbackCluster, cache: &Path) -> Self {
        let (org, namespace) = place();
        let servers = Remote::each((0..3).map(|at| cluster.client(at)), &org, &namespace);
        let settings = Settings { cache: Some(cache.to_owned()), ..Settings::new(org, namespace) };
        let (client, config) = Client::open(settings, servers, Platform::default()).expect("opened");
        let told = Arc::new(Mutex::new(Vec::new()));
        let (heard, end) = (told.clone(), CancellationToken::new());
        let client = client.on_change(move |change| {
            let found = change.keys.iter().find(|each| each.key.as_str() == "n");
            let value = found.and_then(|each| each.after.as_ref()?.value.as_u64());
            heard.lock().expect("no panic").extend(value);
        });
        let running = client.run(end.clone());
        cluster.block(async { drop(holdfast_rt::spawn(running)) });
        Self { config, told, end }
    }

    fn told(&self) -> Vec<u64> {
        self.told.lock().expect("no panic").clone()
    }
}

/// A program that prints a line of JSON for each change.
struct Printer(Process);

impl Printer {
    fn start(cluster: &LoopbackCluster, name: &str, command: &mut Command) -> Self {
        Self(Process::start(cluster.dir(), name, command).expect("a program"))
    }

    fn watch(cluster: &LoopbackCluster, name: &str, cache: &Path) -> Self {
        let (urls, cache) = (cluster.urls(0), cache.display().to_string());
        let words = ["config", "watch", "shop/prod", "--json", "--server", &urls, "--cache-dir", &cache];
        Self::start(cluster, name, &mut cluster.command(&words))
    }

    fn python(cluster: &LoopbackCluster, name: &str, cache: &Path) -> Self {
        let program = examples().join("holdfast_config.py");
        let mut command = Command::new("python3");
        command.arg("-B").arg(program).args(["--server", &cluster.urls(0), "--cache-dir"]).arg(cache);
        command.args(["shop/prod", "--client-id", "snake"]).env("HOLDFAST_TOKEN", cluster.token());
        Self::start(cluster, name, &mut command)
    }

    /// Every line that is whole.
    fn lines(&self) -> Vec<Value> {
        let text = std::fs::read_to_string(self.0.log()).unwrap_or_default();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn told(&self) -> Vec<u64> {
        self.lines().iter().filter_map(|line| line["set"]["n"].as_u64()).collect()
    }

    /// SIGKILL: what it has on disk is all that the next one has.
    fn kill(self) {
        self.0.kill_hard();
    }
}

/// Waits until a program has said this.
fn says(process: &mut Process, text: &str) {
    let log = process.log().to_owned();
    let said = || std::fs::read_to_string(&log).is_ok_and(|said| said.contains(text)).then_some(());
    // It may say it and end between the two checks of the wait.
    process.wait_until(text, TIMEOUT, said).or_else(|error| said().ok_or(error)).expect("it says so");
}

/// What the servers know of a client.
fn known(cluster: &LoopbackCluster, client: &str) -> Option<ClientRow> {
    let (org, namespace) = place();
    let rows = cluster.block(cluster.client(0).rows(routes::CONFIG_CLIENTS, &[&org, &namespace])).ok()?;
    rows.into_iter().find(|row| row.client.as_str() == client)
}

fn up_to(last: u64) -> Vec<u64> {
    (0..=last).collect()
}

#[test]
fn fm_cfg9_clients_get_each_change_once_despite_server_loss() {
    let mut cluster = LoopbackCluster::of(3);
    make(&cluster);
    write(&cluster, "n", json!(0));
    let [own, line, python] = ["own", "line", "python"].map(|name| cluster.dir().join("copies").join(name));
    let reader = Reader::open(&cluster, &own);
    let watcher = Printer::watch(&cluster, "watch", &line);
    let snake = Printer::python(&cluster, "python", &python);
    let follow = |told: &dyn Fn() -> Vec<u64>, last: u64| {
        let there = wait_for("a client to be told", TIMEOUT, || (told().last() == Some(&last)).then_some(()));
        assert!(there.is_ok(), "up to {last}: {:?}", told());
        assert_eq!(told(), up_to(last));
    };
    let all = |last: u64| {
        follow(&|| reader.told(), last);
        follow(&|| watcher.told(), last);
        follow(&|| snake.told(), last);
    };
    all(0);
    for number in 1..=12_u64 {
        let victim = (number as usize) % 3;
        if number % 2 == 0 {
            cluster.kill(victim);
        }
        write(&cluster, "n", json!(number));
        if number % 2 == 0 {
            cluster.start(victim);
        }
    }
    all(12);
    assert_eq!(reader.config.snapshot().source, Source::Live);

    // Everything is gone, the clients too: the copy on disk is all there is.
    wait_for("the copies to be written", TIMEOUT, || {
        let has = |dir: &PathBuf| std::fs::read_to_string(dir.join("main.shop.prod.config")).ok();
        [&own, &line, &python]
            .iter()
            .all(|dir| has(dir).is_some_and(|text| text.contains("\"value\":12")))
            .then_some(())
    })
    .expect("three copies");
    (0..3).for_each(|at| cluster.kill(at));
    reader.end.cancel();
    watcher.kill();
    snake.kill();
    without_servers(&cluster, &line);
    let reader = Reader::open(&cluster, &own);
    let answer = reader.config.get::<u64>("n").expect("an answer at once");
    assert!(answer.value == 12 && matches!(answer.source, Source::Cached { .. }), "{answer:?}");
    assert!(reader.config.age().is_some());
    let watcher = Printer::watch(&cluster, "watch-again", &line);
    let snake = Printer::python(&cluster, "python-again", &python);
    for printer in [&watcher, &snake] {
        let first =
            wait_for("the last good copy", TIMEOUT, || printer.lines().into_iter().next()).expect("a line");
        assert!(first["source"].as_str().is_some_and(|source| source.starts_with("cached")), "{first}");
        assert_eq!(first["set"]["n"], 12);
    }

    // They are back, and only what is new is told.
    (0..3).for_each(|at| cluster.launch(at));
    write(&cluster, "n", json!(13));
    for told in [&(|| reader.told()) as &dyn Fn() -> Vec<u64>, &|| watcher.told(), &|| snake.told()] {
        wait_for("a client to catch up", TIMEOUT, || (told().last() == Some(&13)).then_some(())).expect("13");
        let told = told();
        assert!(told == [13] || told == [12, 13], "{told:?}");
    }
}

#[test]
fn clients_report_their_release() {
    let cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    let _running = [
        Printer::watch(&cluster, "watch", &cluster.dir().join("copies")),
        Printer::python(&cluster, "python", &cluster.dir().join("snakes")),
    ];
    for release in [1, 2] {
        wait_for("both clients to say what they have", TIMEOUT, || {
            let (org, namespace) = place();
            let rows =
                cluster.block(cluster.client(0).rows(routes::CONFIG_CLIENTS, &[&org, &namespace])).ok()?;
            let all = rows.len() == 2 && rows.iter().all(|row| row.release == release);
            (all && rows.iter().any(|row| row.client.as_str() == "snake")).then_some(())
        })
        .expect("they do");
        write(&cluster, "n", json!(release + 1));
    }
}

/// A file and a program get their values from the copy.
fn without_servers(cluster: &LoopbackCluster, cache: &Path) {
    let (urls, cache) = (cluster.urls(0), cache.display().to_string());
    let common = ["shop/prod", "--server", &urls, "--cache-dir", &cache];
    let file = cluster.dir().join("values.env").display().to_string();
    let words = [&["config", "render"], &common[..], &["--format", "env", "--to", &file, "--once"]].concat();
    let output = cluster.cli(&words).executed().expect("written from the copy");
    assert!(output.stderr.contains("values are cached since"), "{output:?}");
    assert_eq!(std::fs::read_to_string(&file).expect("a file"), "N=12\n");
    let program = ["--", "/bin/sh", "-c", "echo n is $N, token is $HOLDFAST_TOKEN.; exit 7"];
    let output = cluster.cli(&[&["config", "exec"], &common[..], &program].concat());
    assert_eq!((output.code, output.stdout.as_str()), (7, "n is 12, token is .\n"), "{output:?}");
}

#[test]
fn exec_restarts_or_notifies_child_and_forwards_signals() {
    let cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    // Where programs are is not for values to say.
    write(&cluster, "path", json!("/nowhere"));
    let (url, cache) = (cluster.url(0), cluster.dir().join("copies").display().to_string());
    let common = ["shop/prod", "--server", &url, "--cache-dir", &cache];
    let script = "trap 'echo ended $N; exit 3' TERM; echo runs with $N; while :; do sleep 0.05; done";
    let words = [&["config", "exec"], &common[..], &["--", "sh", "-c", script]].concat();
    let mut anew = Process::start(cluster.dir(), "anew", &mut cluster.command(&words)).expect("a program");
    says(&mut anew, "runs with 1\n");
    let (template, file) = (cluster.dir().join("t"), cluster.dir().join("out").display().to_string());
    std::fs::write(&template, "n={{ values.n }}\n").expect("written");
    let template = template.display().to_string();
    let script = "trap 'cat out; exit 4' HUP; echo waits; while :; do sleep 0.05; done";
    let more = [
        "--template",
        &template,
        "--to",
        &file,
        "--no-env",
        "--on-change",
        "HUP",
        "--",
        "/bin/sh",
        "-c",
        script,
    ];
    let words = [&["config", "exec"], &common[..], &more].concat();
    let mut notified =
        Process::start(cluster.dir(), "told", &mut cluster.command(&words)).expect("a program");
    says(&mut notified, "waits\n");
    write(&cluster, "n", json!(2));
    says(&mut anew, "ended 1\n");
    says(&mut anew, "runs with 2\n");
    says(&mut notified, "n=2\n");
    let code = wait_for("the program to end", TIMEOUT, || notified.ended()).expect("an end").code();
    assert_eq!(code, Some(4), "its exit code is passed on");
    let ended = anew.terminate(TIMEOUT).expect("an end");
    assert_eq!(ended.code(), Some(3), "its signal too");
}

/// A server that takes a moment to end, and has its port until then.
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
    let cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    let [port] = free_ports().expect("a port");
    let number = port.to_string();
    std::fs::write(cluster.dir().join("server.py"), SERVER).expect("written");
    // The shell waits for it, and passes no signal on.
    let script = "python3 server.py \"$1\"\necho the server has ended\n";
    std::fs::write(cluster.dir().join("wrap.sh"), script).expect("written");
    let (url, cache) = (cluster.url(0), cluster.dir().join("copies").display().to_string());
    let common = ["config", "exec", "shop/prod", "--server", &url, "--cache-dir", &cache];
    let words = [&common[..], &["--", "/bin/sh", "wrap.sh", &number]].concat();
    let mut program =
        Process::start(cluster.dir(), "wrapped", &mut cluster.command(&words)).expect("a program");
    says(&mut program, "serves 1\n");
    write(&cluster, "n", json!(2));
    says(&mut program, "serves 2\n");
    let ended = program.terminate(TIMEOUT).expect("an end");
    assert_eq!(ended.code(), Some(128 + libc::SIGTERM), "that of the script");
    TcpListener::bind(("127.0.0.1", port)).expect("nobody has the port any more");
}

#[test]
fn failed_command_is_retried_and_reported() {
    let cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    let [cache, out, well, told] = ["copies", "out", "well", "told"].map(|name| cluster.dir().join(name));
    let to = out.display().to_string();
    let command = ["--to", &to, "--command", "test -e well && cat out >> told"];
    for run in ["the first", "the file is the same by now"] {
        let failed = render(&cluster, &cache, &command);
        assert!(failed.code == 1 && failed.stderr.contains("ended with exit status: 1"), "{run}: {failed:?}");
    }
    std::fs::write(&well, "").expect("written");
    for _ in 0..2 {
        render(&cluster, &cache, &command).executed().expect("it is told");
    }
    assert_eq!(std::fs::read_to_string(&told).expect("told"), "N=1\n", "once");

    std::fs::remove_file(&well).expect("it was there");
    write(&cluster, "n", json!(2));
    let (url, cache) = (cluster.url(0), cache.display().to_string());
    let common = ["config", "render", "shop/prod", "--server", &url, "--cache-dir", &cache];
    let words = [&common[..], &["--format", "env", "--client-id", "reader"], &command].concat();
    let _renderer = Process::start(cluster.dir(), "render", &mut cluster.command(&words)).expect("a program");
    let heard = |trouble: bool| {
        wait_for("the servers to hear how it is", TIMEOUT, || {
            let row = known(&cluster, "reader")?;
            (row.release == 2 && row.trouble.is_some() == trouble).then_some(())
        })
        .expect("they do");
    };
    heard(true);
    std::fs::write(&well, "").expect("written");
    heard(false);
    assert_eq!(std::fs::read_to_string(&told).expect("told"), "N=1\nN=2\n");
}

#[test]
fn pid_file_process_is_signalled_on_change_with_splay() {
    let cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    let script = "trap 'cat out' HUP; echo $$ > pid; echo waits; while :; do sleep 0.05; done";
    let mut shell = Command::new("/bin/sh");
    shell.current_dir(cluster.dir()).args(["-c", script]);
    let mut reader = Process::start(cluster.dir(), "reader", &mut shell).expect("a program");
    says(&mut reader, "waits\n");
    let path = |name: &str| cluster.dir().join(name).display().to_string();
    let (url, cache) = (cluster.url(0), path("copies"));
    let common = ["config", "render", "shop/prod", "--server", &url, "--cache-dir", &cache];
    let (out, pid, late) = (path("out"), path("pid"), path("late"));
    let tells = ["--format", "env", "--to", &out, "--signal", "HUP", "--pid-file", &pid];
    let words = [&common[..], &tells].concat();
    let mut teller =
        Process::start(cluster.dir(), "teller", &mut cluster.command(&words)).expect("a program");
    // Its part of so long a span is not over before the test is.
    let waits = ["--format", "env", "--to", &late, "--spread", "10000d", "--client-id", "late"];
    let words = [&common[..], &waits].concat();
    let mut waiter =
        Process::start(cluster.dir(), "waiter", &mut cluster.command(&words)).expect("a program");
    says(&mut waiter, "late is up to date with event");
    says(&mut reader, "N=1\n");
    write(&cluster, "n", json!(2));
    says(&mut reader, "N=2\n");
    let has = || known(&cluster, "late").filter(|row| row.release == 2).map(drop);
    wait_for("the new values to be there", TIMEOUT, has).expect("they are");
    assert_eq!(std::fs::read_to_string(&late).expect("a file"), "N=1\n", "they are not taken yet");
    std::fs::write(&pid, "0").expect("written");
    write(&cluster, "n", json!(3));
    says(&mut teller, "it has no process id");
}

#[test]
fn oversized_value_does_not_stop_exec_child() {
    let cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    let (url, cache) = (cluster.url(0), cluster.dir().join("copies").display().to_string());
    let common = ["config", "exec", "shop/prod", "--server", &url, "--cache-dir", &cache, "--allow", "PATH"];
    let script = "trap 'exit 3' TERM; echo runs with $N ${#BIG}; while :; do sleep 0.05; done";
    let words = [&common[..], &["--", "sh", "-c", script]].concat();
    let mut program =
        Process::start(cluster.dir(), "goes-on", &mut cluster.command(&words)).expect("a program");
    says(&mut program, "runs with 1 0\n");
    write(&cluster, "big", json!("x".repeat(200 << 10)));
    says(&mut program, "BIG is left out");
    write(&cluster, "n", json!(2));
    says(&mut program, "runs with 2 0\n");
    let output = cluster.cli(&[&common[..], &["--", "sh", "-c", "echo $N"]].concat());
    assert_eq!((output.code, output.stdout.as_str()), (0, "2\n"), "a new start has what there is room for");

    // There is no `sh` by this.
    write(&cluster, "path", json!("/nowhere"));
    says(&mut program, "sh cannot be run");
    let log = program.log().to_owned();
    let again = || {
        let output = std::fs::read_to_string(&log).ok()?;
        (output.matches("runs with 2 0\n").count() == 2).then_some(())
    };
    program.wait_until("it to go on as it was", TIMEOUT, again).expect("it does");
    write(&cluster, "path", json!("/usr/bin:/bin"));
    write(&cluster, "n", json!(3));
    says(&mut program, "runs with 3 0\n");
}

#[test]
fn failed_file_write_is_retried() {
    let cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    let (url, cache) = (cluster.url(0), cluster.dir().join("copies").display().to_string());
    let out = cluster.dir().join("out");
    let to = out.display().to_string();
    let common = ["config", "exec", "shop/prod", "--server", &url, "--cache-dir", &cache, "--allow", "PATH"];
    let script = "trap 'exit 3' TERM; echo runs by $PATH; while :; do sleep 0.05; done";
    let words = [&common[..], &["--to", &to, "--format", "env", "--", "sh", "-c", script]].concat();
    let mut program =
        Process::start(cluster.dir(), "again", &mut cluster.command(&words)).expect("a program");
    says(&mut program, "runs by ");
    // There is no `sh` by this.
    write(&cluster, "path", json!("/nowhere"));
    says(&mut program, "sh cannot be run");
    std::fs::remove_file(&out).expect("it was there");
    std::fs::create_dir(&out).expect("in its way");
    write(&cluster, "path", json!("/usr/bin:/bin:/third"));
    says(&mut program, "out cannot be written");
    std::fs::remove_dir(&out).expect("out of its way");
    says(&mut program, "runs by /usr/bin:/bin:/third\n");
}

#[test]
fn child_failure_is_reported_and_outlasts_next_start() {
    let cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    let (url, cache) = (cluster.url(0), cluster.dir().join("copies").display().to_string());
    let common =
        ["config", "exec", "shop/prod", "--server", &url, "--cache-dir", &cache, "--client-id", "web"];
    let ended = cluster.cli(&[&common[..], &["--", "/bin/sh", "-c", "exit 7"]].concat());
    assert_eq!(ended.code, 7, "{ended:?}");
    let trouble = || known(&cluster, "web").and_then(|row| row.trouble);
    assert_eq!(trouble().as_deref(), Some("the program ended with exit status: 7"));
    let words = [&common[..], &["--", "/bin/sh", "-c", "echo runs; exec sleep 120"]].concat();
    let mut next = Process::start(cluster.dir(), "next", &mut cluster.command(&words)).expect("a program");
    says(&mut next, "runs\n");
    assert!(trouble().is_some(), "it may end as the one before it");
}

#[test]
fn exec_reports_missing_server_and_waits() {
    let mut cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    cluster.kill(0);
    let (url, cache) = (cluster.url(0), cluster.dir().join("copies").display().to_string());
    let common = ["config", "exec", "shop/prod", "--server", &url, "--cache-dir", &cache];
    let words = [&common[..], &["--", "/bin/sh", "-c", "echo runs with $N; exec sleep 120"]].concat();
    let mut program =
        Process::start(cluster.dir(), "early", &mut cluster.command(&words)).expect("a program");
    says(&mut program, "there is no local copy yet; waiting for a server");
    cluster.start(0);
    says(&mut program, "runs with 1\n");
}

#[test]
fn code_loading_variables_require_explicit_allow() {
    let cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "perl5opt", json!("-Mstrange"));
    write(&cluster, "rubyopt", json!("-rstrange"));
    let (url, cache) = (cluster.url(0), cluster.dir().join("copies").display().to_string());
    let common = ["config", "exec", "shop/prod", "--server", &url, "--cache-dir", &cache];
    let program = ["--", "/bin/sh", "-c", "echo \"$PERL5OPT,$RUBYOPT\""];
    let output = cluster.cli(&[&common[..], &program].concat());
    assert_eq!((output.code, output.stdout.as_str()), (0, ",\n"), "{output:?}");
    assert!(output.stderr.contains("--allow PERL5OPT"), "{output:?}");
    let output = cluster.cli(&[&common[..], &["--allow", "PERL5OPT"], &program].concat());
    assert_eq!((output.code, output.stdout.as_str()), (0, "-Mstrange,\n"), "{output:?}");
}

/// The URL of a member that lags behind: who asks first is told that there is no such namespace, and all others are
/// passed on to a server that has it.
fn lagging(cluster: &LoopbackCluster) -> String {
    let port = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = port.local_addr().expect("bound");
    let (url, listener) = (format!("http://{address}"), local_socket::listen(address).expect("root"));
    let server = cluster.address(0).parse().expect("an address");
    thread::spawn(move || {
        let _held = port;
        let mut callers = listener.incoming().flatten();
        say_no(&callers.next().expect("somebody asks"));
        callers.for_each(|caller| pass_on(&caller, server));
    });
    url
}

fn say_no(caller: &UnixStream) {
    let head = BufReader::new(caller).lines().map_while(Result::ok);
    let _read = head.take_while(|line| !line.is_empty()).count();
    let problem = Problem::new(Code::NotFound, "namespace shop/prod does not exist");
    let body = serde_json::to_string(&problem).expect("JSON");
    let head = "HTTP/1.1 404 Not Found\r\ncontent-type: application/problem+json\r\nconnection: close";
    let answer = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let mut caller = caller;
    caller.write_all(answer.as_bytes()).expect("it is told");
}

fn pass_on(caller: &UnixStream, server: SocketAddr) {
    let server = UnixStream::connect(local_socket::path(server)).expect("it runs");
    for (from, to) in [(caller, &server), (&server, caller)] {
        let [mut from, mut to] = [from, to].map(|side| side.try_clone().expect("a descriptor"));
        thread::spawn(move || {
            // Whichever side ends, the other one hears of it.
            let _passed = std::io::copy(&mut from, &mut to);
            let _ended = to.shutdown(Shutdown::Write);
        });
    }
}

#[test]
fn uncached_exec_starts_despite_lagging_member_refusal() {
    let cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    let (url, cache) = (lagging(&cluster), cluster.dir().join("copies").display().to_string());
    let more = ["--server", &url, "--cache-dir", &cache, "--", "/bin/sh", "-c", "echo n is $N"];
    let output = cluster.cli(&[&["config", "exec", "shop/prod"], &more[..]].concat());
    assert_eq!((output.code, output.stdout.as_str()), (0, "n is 1\n"), "{output:?}");
    let output = cluster.cli(&[&["config", "exec", "shop/none"], &more[..]].concat());
    assert!(output.code == 4 && output.stdout.is_empty(), "what all go on to say is so: {output:?}");
}

/// A file from the values, once.
fn render(cluster: &LoopbackCluster, cache: &Path, more: &[&str]) -> Cli {
    let (url, cache) = (cluster.url(0), cache.display().to_string());
    let common =
        ["config", "render", "shop/prod", "--server", &url, "--cache-dir", &cache, "--timeout", "5s"];
    cluster.cli(&[&common[..], &["--format", "env", "--once"], more].concat())
}

/// What a program in Python reads.
fn read_in_python(cluster: &LoopbackCluster, cache: &Path) -> Cli {
    let script = "import sys; sys.path.insert(0, sys.argv[1]); from holdfast_config import Config; \
                  config = Config([sys.argv[2]], sys.argv[3], 'main', 'shop/prod', cache_dir=sys.argv[4]); \
                  print(config.start().wait(5), config.get('n'), config.get('m', 8), config.source)";
    let mut command = Command::new("python3");
    command.args(["-B", "-c", script]).arg(examples()).args([&cluster.url(0), cluster.token()]).arg(cache);
    to_cli(&command.output().expect("python3 is installed"))
}

#[test]
fn corrupt_cache_is_not_served_and_errors_are_reported() {
    let mut cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    let [cache, other, file] = ["copies", "snakes", "out"].map(|name| cluster.dir().join(name));
    let to = file.display().to_string();
    let failed = render(&cluster, &cache, &["--to", &to, "--command", "exit 3"]);
    assert!(failed.code == 1 && failed.stderr.contains("\"exit 3\" ended with exit status: 3"), "{failed:?}");
    assert_eq!(std::fs::read_to_string(&file).expect("written"), "N=1\n");
    let failed = render(&cluster, &cache, &["--to", "/no/such/dir/out"]);
    assert!(failed.code == 2 && failed.stderr.contains("/no/such/dir/out cannot be written"), "{failed:?}");
    let read = read_in_python(&cluster, &other);
    assert_eq!(read.stdout, "True 1 8 live\n", "{read:?}");

    cluster.kill(0);
    assert_eq!(read_in_python(&cluster, &other).stdout, "True 1 8 cached\n");
    std::fs::remove_file(&file).expect("it was there");
    render(&cluster, &cache, &["--to", &to]).executed().expect("written from the copy");
    for dir in [&cache, &other] {
        let copy = dir.join("main.shop.prod.config");
        let damaged = std::fs::read_to_string(&copy).expect("a copy").replace("\"value\":1", "\"value\":2");
        std::fs::write(&copy, damaged).expect("damaged");
    }
    let refused = render(&cluster, &cache, &["--to", &to]);
    assert!(refused.code == 6 && refused.stderr.contains("checksum mismatch"), "{refused:?}");
    assert_eq!(std::fs::read_to_string(&file).expect("it is left alone"), "N=1\n");
    let read = read_in_python(&cluster, &other);
    assert_eq!(read.stdout, "False None 8 None\n", "{read:?}");
    assert!(read.stderr.contains("checksum mismatch"), "{read:?}");
}

#[test]
fn template_error_keeps_file_and_reports_line() {
    let cluster = LoopbackCluster::of(1);
    make(&cluster);
    write(&cluster, "n", json!(1));
    let (url, cache) = (cluster.url(0), cluster.dir().join("copies").display().to_string());
    let (template, file) = (cluster.dir().join("t"), cluster.dir().join("out"));
    std::fs::write(&file, "as it was").expect("written");
    let [from, to] = [&template, &file].map(|path| path.display().to_string());
    let common =
        ["config", "render", "shop/prod", "--server", &url, "--cache-dir", &cache, "--template", &from];
    let words = [&common[..], &["--to", &to]].concat();
    for (text, line) in [("a\n{% if %}\n", "line 2"), ("a\nb\n{{ values.nope }}\n", "line 3")] {
        std::fs::write(&template, text).expect("written");
        let output = cluster.cli(&words);
        assert!(output.code == 2 && output.stderr.contains(line), "{output:?}");
        assert_eq!(std::fs::read_to_string(&file).expect("there"), "as it was");
    }
    std::fs::write(&template, "{{ 10 // values.n }}\n").expect("written");
    let marker = cluster.dir().join("told").display().to_string();
    let copy = format!("cp {to} {marker}");
    let words = [&words[..], &["--command", &copy]].concat();
    let mut renderer =
        Process::start(cluster.dir(), "render", &mut cluster.command(&words)).expect("a program");
    let holds = |path: &str, text: &str| {
        let found = || std::fs::read_to_string(path).is_ok_and(|found| found == text).then_some(());
        wait_for(text, TIMEOUT, found).expect("it says so");
    };
    holds(&marker, "10\n");
    write(&cluster, "n", json!(0));
    says(&mut renderer, "is unchanged");
    assert_eq!(std::fs::read_to_string(&file).expect("there"), "10\n");
    write(&cluster, "n", json!(5));
    holds(&marker, "2\n");
}
