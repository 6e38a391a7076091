//! The latency from publishing a value until watchers see it, and server memory per watcher, for 1,000 and
//! 10,000 watchers with one connection each. Compared with etcd's watch over gRPC and over its JSON gateway.
//!
//! Each run publishes a value, waits until all watchers have seen it, and publishes the next. Clients and
//! server share the machine, so results include client work; clients only scan the bytes for the value.
//!
//! Needs `etcd` (`make setup`) and one file descriptor per watcher. Writes `watch.json`. With
//! `HOLDFAST_BEFORE=PROGRAM`, the baseline is that older Holdfast build instead of etcd.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_os::{Clock as _, OsRandom, Random as _, SystemClock};
use holdfast_testkit::{Process, free_ports, wait_for};
use holdfast_types::RequestId;
use serde_json::{Value, json};
use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream as Blocking},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    runtime::{Builder, Runtime},
    task::JoinHandle,
};

const KEY: &str = "watched";
const SIZES: [usize; 2] = [1_000, 10_000];
/// Runs per measurement; the median is reported.
const RUNS: usize = 5;
/// Values published per run, each after all watchers have seen the previous one.
const ROUNDS: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between values, so that leftover work for one does not delay the next.
const PAUSE: Duration = Duration::from_millis(100);
/// Connections are opened in batches at a minimum interval, so that no server refuses any.
const CONNECT_BATCH: usize = 500;
const CONNECT_BATCH_INTERVAL: Duration = Duration::from_millis(700);

/// File descriptors needed in addition to one per watcher.
const RESERVED_FDS: usize = holdfast_server::SERVER_RESERVED_FDS;
const ORG: &str = "/v1/orgs/main/config";

/// How a server is watched.
enum Protocol {
    /// Holdfast: server-sent events, with this token.
    Events(String),
    /// etcd: gRPC, as its own clients do.
    Grpc,
    /// etcd: its JSON gateway.
    Json,
}

/// A server that is watched.
struct Side {
    address: SocketAddr,
    process: Process,
    protocol: Protocol,
    _dir: tempfile::TempDir,
}

/// A temporary directory on the build's disk, not on tmpfs.
fn dir() -> tempfile::TempDir {
    let below = std::env::current_dir().expect("a directory");
    tempfile::Builder::new().prefix("bench-watch-").tempdir_in(below).expect("a directory")
}

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// The value to publish. Its length is a multiple of three, so its base64 form has no padding.
fn value(number: usize) -> String {
    format!("published{number:09}")
}

impl Side {
    fn holdfast(path: &str) -> Self {
        let dir = dir();
        let [api, peer] = free_ports().expect("ports");
        let program = |arguments: &[&str]| {
            let mut command = holdfast_testkit::clean_command(path);
            command.env("HOLDFAST_CONFIG", dir.path().join("context.toml")).current_dir(dir.path());
            command.args(arguments).args(["--data-dir", "data"]);
            command
        };
        let peer = local(peer).to_string();
        let url = format!("http://{}", local(api));
        let init = ["cluster", "init", "--name", "one", "--peer", &peer, "--api", &url];
        let made = program(&init).output().expect("it runs");
        let output = String::from_utf8_lossy(&made.stdout).into_owned();
        let token =
            output.split_whitespace().find(|word| word.starts_with("hf_")).expect("a token").to_owned();
        let mut server = program(&["server", "--listen", &local(api).to_string()]);
        let process = Process::start(dir.path(), "server", &mut server).expect("a server");
        let side = Self { address: local(api), process, protocol: Protocol::Events(token), _dir: dir };
        let made = || side.post(ORG, &json!({ "path": "bench" })).filter(|status| *status == 200);
        wait_for("a namespace", TIMEOUT, made).expect("the namespace is created");
        assert!(side.publish(0), "the first value was rejected");
        side
    }

    fn etcd(protocol: Protocol) -> Self {
        let dir = dir();
        let [client, peer] = free_ports().expect("ports");
        let client_url = format!("http://{}", local(client));
        let peer_url = format!("http://{}", local(peer));
        let mut command = Command::new(holdfast_testkit::bench::peer("etcd"));
        command.args(["--name", "one", "--log-level", "error", "--data-dir"]).arg(dir.path().join("data"));
        command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
        command.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
        command.args(["--initial-cluster", &format!("one={peer_url}")]);
        let process = Process::start(dir.path(), "etcd", &mut command).expect("make setup installs etcd");
        let side = Self { address: local(client), process, protocol, _dir: dir };
        wait_for("etcd", TIMEOUT, || side.publish(0).then_some(())).expect("etcd answers");
        side
    }

    /// Posts JSON on a new connection, and returns the status.
    fn post(&self, path: &str, body: &Value) -> Option<u16> {
        let mut stream = Blocking::connect(self.address).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        stream.write_all(self.request("POST", path, &body.to_string()).as_bytes()).ok()?;
        let mut answer = [0; 1024];
        let count = stream.read(&mut answer).ok()?;
        std::str::from_utf8(&answer[..count]).ok()?.split(' ').nth(1)?.parse().ok()
    }

    fn request(&self, method: &str, path: &str, body: &str) -> String {
        let own = match &self.protocol {
            Protocol::Events(token) => {
                let id = RequestId::from_parts(SystemClock.now(), OsRandom.u128());
                format!("authorization: Bearer {token}\r\nidempotency-key: {id}\r\n")
            }
            Protocol::Grpc | Protocol::Json => String::new(),
        };
        let length = body.len();
        format!(
            "{method} {path} HTTP/1.1\r\nhost: bench\r\naccept: text/event-stream\r\n{own}\
             content-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        )
    }

    fn publish(&self, number: usize) -> bool {
        let value = value(number);
        let status = match self.protocol {
            Protocol::Events(_) => {
                let edit = json!({ "key": "watched", "put": { "set": { "value": value } } });
                self.post(&format!("{ORG}/bench/values"), &json!({ "edits": [edit] }))
            }
            Protocol::Grpc | Protocol::Json => {
                let pair = json!({ "key": STANDARD.encode(KEY), "value": STANDARD.encode(value) });
                self.post("/v3/kv/put", &pair)
            }
        };
        status == Some(200)
    }

    /// The request that starts a watch at the first value.
    fn watch(&self) -> Vec<u8> {
        match self.protocol {
            Protocol::Events(_) => self.request("GET", &format!("{ORG}/bench/watch"), "").into(),
            Protocol::Grpc => grpc_watch(),
            Protocol::Json => {
                let create = json!({ "key": STANDARD.encode(KEY), "start_revision": 1 });
                self.request("POST", "/v3/watch", &json!({ "create_request": create }).to_string()).into()
            }
        }
    }

    fn wanted(&self, number: usize) -> Vec<u8> {
        match self.protocol {
            Protocol::Events(_) | Protocol::Grpc => value(number).into_bytes(),
            Protocol::Json => STANDARD.encode(value(number)).into_bytes(),
        }
    }

    /// The process's resident memory in bytes.
    fn memory(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.pid()));
        let status = status.expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("a figure");
        let kibibytes: u64 = line.trim().trim_end_matches(" kB").parse().expect("kibibytes");
        kibibytes << 10
    }
}

/// The initial HTTP/2 frames that call `etcdserverpb.Watch/Watch` for one key from revision 1. The responses
/// fit in the initial flow-control windows, so the client never has to send more.
fn grpc_watch() -> Vec<u8> {
    let frame = |kind: u8, flags: u8, stream: u32, content: &[u8]| {
        let length = u32::try_from(content.len()).expect("short").to_be_bytes();
        [&length[1..], &[kind, flags], &stream.to_be_bytes(), content].concat()
    };
    let text = |text: &str| [&[u8::try_from(text.len()).expect("short")], text.as_bytes()].concat();
    // HPACK's static table has `:method POST`, `:scheme http`, and the names of the next three headers.
    let head = [
        vec![0x83, 0x86, 0x04],
        text("/etcdserverpb.Watch/Watch"),
        vec![0x01],
        text("bench"),
        vec![0x0f, 0x10],
        text("application/grpc"),
        vec![0x00],
        text("te"),
        text("trailers"),
    ];
    let create = [vec![0x0a], text(KEY), vec![0x18, 1]].concat();
    let request = [vec![0x0a, u8::try_from(create.len()).expect("short")], create].concat();
    let length = u32::try_from(request.len()).expect("short").to_be_bytes();
    let message = [&[0], &length[..], &request].concat();
    let settings = frame(4, 0, 0, &[]);
    let head = frame(1, 4, 1, &head.concat());
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &settings[..], &head, &frame(0, 0, 1, &message)].concat()
}

/// Reads until `wanted` appears in the stream.
async fn until(stream: &mut TcpStream, wanted: &[u8], buffer: &mut Vec<u8>) {
    loop {
        if let Some(at) = buffer.windows(wanted.len()).position(|part| part == wanted) {
            buffer.drain(..at + wanted.len());
            return;
        }
        let keep = buffer.len().min(wanted.len());
        buffer.drain(..buffer.len() - keep);
        let mut piece = [0; 4096];
        let count = stream.read(&mut piece).await.expect("the stream is readable");
        assert!(count > 0, "a watch was ended");
        buffer.extend_from_slice(&piece[..count]);
    }
}

/// Opens one watch, and returns the time at which it saw each value.
async fn watcher(side: Arc<Side>, ready: Arc<AtomicUsize>, seen: Arc<AtomicUsize>) -> Vec<Instant> {
    let mut stream = TcpStream::connect(side.address).await.expect("a connection");
    stream.write_all(&side.watch()).await.expect("the request is sent");
    let mut buffer = Vec::new();
    until(&mut stream, &side.wanted(0), &mut buffer).await;
    ready.fetch_add(1, Ordering::Relaxed);
    let mut times = Vec::with_capacity(RUNS * ROUNDS);
    for number in 1..=RUNS * ROUNDS {
        until(&mut stream, &side.wanted(number), &mut buffer).await;
        times.push(Instant::now());
        seen.fetch_add(1, Ordering::Relaxed);
    }
    times
}

/// The p50 and p99 latency in milliseconds (medians over the runs), and bytes of memory per watcher.
struct Figures {
    median: f64,
    p99: f64,
    memory: u64,
}

impl Figures {
    fn shown(&self) -> Value {
        let tenth = |number: f64| (number * 10.0).round() / 10.0;
        json!({
            "median_ms": tenth(self.median),
            "p99_ms": tenth(self.p99),
            "bytes_per_watcher": self.memory,
        })
    }
}

fn measure(runtime: &Runtime, side: Side, watchers: usize) -> Figures {
    let side = Arc::new(side);
    let ready = Arc::new(AtomicUsize::new(0));
    let seen = Arc::new(AtomicUsize::new(0));
    let before = side.memory();
    let mut all: Vec<JoinHandle<Vec<Instant>>> = Vec::with_capacity(watchers);
    while all.len() < watchers {
        let begun = Instant::now();
        let one = || runtime.spawn(watcher(side.clone(), ready.clone(), seen.clone()));
        all.extend(std::iter::repeat_with(one).take(CONNECT_BATCH.min(watchers - all.len())));
        let open = || (ready.load(Ordering::Relaxed) == all.len()).then_some(());
        wait_for("watches to be open", TIMEOUT, open).expect("all watches open");
        std::thread::sleep(CONNECT_BATCH_INTERVAL.saturating_sub(begun.elapsed()));
    }
    let memory = side.memory().saturating_sub(before) / watchers as u64;
    let mut published = Vec::new();
    for number in 1..=RUNS * ROUNDS {
        std::thread::sleep(PAUSE);
        published.push(Instant::now());
        assert!(side.publish(number), "value {number} was rejected");
        let begun = Instant::now();
        while seen.load(Ordering::Relaxed) < number * watchers {
            assert!(begun.elapsed() < TIMEOUT, "{} of {watchers} saw it", seen.load(Ordering::Relaxed));
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    let times: Vec<Vec<Instant>> =
        all.into_iter().map(|one| runtime.block_on(one).expect("it saw everything")).collect();
    let run = |run: usize| {
        let rounds = run * ROUNDS..(run + 1) * ROUNDS;
        let took = |round: usize| times.iter().map(move |one| (round, one[round]));
        let mut took: Vec<f64> = rounds
            .flat_map(took)
            .map(|(round, seen)| (seen - published[round]).as_secs_f64() * 1000.0)
            .collect();
        took.sort_by(f64::total_cmp);
        (took[took.len() / 2], took[took.len() * 99 / 100])
    };
    let (mut medians, mut last): (Vec<f64>, Vec<f64>) = (0..RUNS).map(run).unzip();
    medians.sort_by(f64::total_cmp);
    last.sort_by(f64::total_cmp);
    Figures { median: medians[RUNS / 2], p99: last[RUNS / 2], memory }
}

fn report(rows: &[Value]) {
    let report = json!({
        "what": "from publishing a value until a watcher has seen it, in milliseconds; medians of runs",
        "runs": RUNS,
        "values_in_each": ROUNDS,
        "sizes": rows,
    });
    holdfast_testkit::bench::report("watch", &report);
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let max = SIZES[SIZES.len() - 1];
    let files = SIZES[SIZES.len() - 1] + RESERVED_FDS;
    let allowed = holdfast_os::open_files(files);
    assert!(
        allowed >= files,
        "{max} watchers need {files} open files, and this process may have {allowed}: raise it with ulimit -n"
    );
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let mut rows = Vec::new();
    for watchers in SIZES {
        let own = measure(&runtime, Side::holdfast(&holdfast_testkit::program().to_string_lossy()), watchers);
        if let Ok(program) = std::env::var("HOLDFAST_BEFORE") {
            let before = measure(&runtime, Side::holdfast(&program), watchers);
            rows.push(json!({ "watchers": watchers, "holdfast": own.shown(), "before": before.shown() }));
            continue;
        }
        let etcd = measure(&runtime, Side::etcd(Protocol::Grpc), watchers);
        let gateway = measure(&runtime, Side::etcd(Protocol::Json), watchers);
        let ratio = |peer: &Figures| (own.p99 / peer.p99 * 100.0).round() / 100.0;
        let row = json!({
            "watchers": watchers,
            "holdfast": own.shown(),
            "etcd": etcd.shown(),
            "etcd_through_its_json_gateway": gateway.shown(),
            "p99_to_etcd": ratio(&etcd),
            "p99_to_etcd_gateway": ratio(&gateway),
        });
        eprintln!("{row}");
        rows.push(row);
    }
    report(&rows);
}
