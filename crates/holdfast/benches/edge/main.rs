//! The edge beside HAProxy and nginx from Debian. Each proxy has the last core for itself; the load (`wrk`, `h2load`, rustls) and
//! the backend (nginx) share the first. Measures the proxy's CPU time for each request, the rate, latency at half load,
//! and memory. Medians of [`ROUNDS`] rounds, in which the proxies take turns. Writes `edge.json`.

mod proxies;

use demo::{Authority, Target};
use futures_util::future::join_all;
use proxies::{Backend, HOST, Kind, Proxy, pinned};
use serde_json::{Map, Value, json};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

const ROUNDS: usize = 5;
const SECONDS: &str = "2";
const CONNECTIONS: u64 = 32;
const IDLE: usize = 10_000;

/// One kind of load.
struct Case {
    name: &'static str,
    /// Whether nginx is measured too.
    is_http: bool,
    /// Runs for [`SECONDS`], and returns the number of requests.
    load: fn(&Proxy, &Authority) -> f64,
}

const HTTP1: &str = "http/1.1 requests";
const CASES: [Case; 6] = [
    Case { name: "connections by server name", is_http: false, load: handshakes },
    Case { name: "tcp connections", is_http: false, load: |proxy, _| connections(&tcp(proxy, "")) },
    Case {
        name: "kept-alive requests through tcp",
        is_http: false,
        load: |proxy, _| run(&["wrk"], &tcp(proxy, "")),
    },
    Case {
        name: "megabytes through tcp",
        is_http: false,
        load: |proxy, _| run(&["wrk"], &tcp(proxy, "megabyte")),
    },
    Case { name: HTTP1, is_http: true, load: |proxy, _| run(&["h2load", "--h1"], &https(proxy)) },
    Case { name: "http/2 requests", is_http: true, load: |proxy, _| run(&["h2load", "-m4"], &https(proxy)) },
];

/// A TCP connection for each request.
fn connections(url: &str) -> f64 {
    let before = connections_opened();
    // Without the space, `wrk` ignores the header.
    let requests = run(&["wrk", "-H", "Connection: close"], url);
    assert!(connections_opened() - before >= requests, "connections were kept alive");
    requests
}

/// A TLS connection for each request. Not with `wrk`, which takes milliseconds for a handshake.
fn handshakes(proxy: &Proxy, authority: &Authority) -> f64 {
    let target = Target::tls(proxy.by_name, HOST, authority.der()).expect("a client");
    let end = Instant::now() + Duration::from_secs(SECONDS.parse().expect("a number"));
    let client = || async {
        let mut requests = 0.0;
        while Instant::now() < end {
            let mut connection = target.connect().await.expect("a connection");
            assert_eq!(connection.get("/").await.expect("an answer").status, 200);
            requests += 1.0;
        }
        requests
    };
    let load = || {
        let mut first_core = rustix::thread::CpuSet::new();
        first_core.set(0);
        rustix::thread::sched_setaffinity(None, &first_core).expect("a core");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(join_all((0..CONNECTIONS).map(|_| client()))).into_iter().sum()
    };
    std::thread::scope(|scope| scope.spawn(load).join().expect("no request fails"))
}

fn tcp(proxy: &Proxy, path: &str) -> String {
    format!("http://{HOST}:{}/{path}", proxy.tcp)
}

fn https(proxy: &Proxy) -> String {
    format!("https://{}:{}/", proxies::SITE, proxy.https)
}

/// Runs a load and returns the number of its requests, all of which must have succeeded.
fn run(load: &[&str], url: &str) -> f64 {
    let (program, options) = (load[0], &load[1..]);
    let mut command = pinned(program, false);
    command.args(options).arg(format!("-c{CONNECTIONS}")).arg("-t1");
    match program {
        "wrk" => command.args(["-d", SECONDS]),
        _ => command.args(["-D", SECONDS, "--connect-to"]).arg(format!("127.0.0.1:{}", port_of(url))),
    };
    let text = output(command.arg(url));
    let before = |word: &str| {
        let number = text.split_once(word)?.0.rsplit([' ', '\n']).next()?;
        number.parse::<f64>().ok()
    };
    let failed = ["Non-2xx", "Socket errors"].iter().any(|word| text.contains(word))
        || [" failed", " 4xx", " 5xx"].iter().any(|word| before(word).is_some_and(|count| count > 0.0));
    assert!(!failed, "{load:?} {url}: {text}");
    before(" requests in").or_else(|| before(" succeeded")).filter(|count| *count > 0.0).expect(&text)
}

/// The TCP connections that this machine has opened so far (`tcpActiveOpens` of RFC 4022).
fn connections_opened() -> f64 {
    let text = fs::read_to_string("/proc/net/snmp").expect("Linux");
    let values = text.lines().filter(|line| line.starts_with("Tcp: ")).nth(1);
    values.and_then(|line| line.split(' ').nth(5)?.parse().ok()).expect("a counter")
}

fn port_of(url: &str) -> &str {
    url.rsplit(':').next().and_then(|rest| rest.split('/').next()).expect("a port")
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

/// Measures each proxy in turn, and returns the median of each of their figures.
fn in_turns<const N: usize>(proxies: &[Proxy], measure: impl Fn(&Proxy) -> [f64; N]) -> Vec<[f64; N]> {
    let rounds: Vec<Vec<_>> = (0..ROUNDS).map(|_| proxies.iter().map(&measure).collect()).collect();
    let of = |proxy: usize| {
        std::array::from_fn(|figure| median(rounds.iter().map(|round| round[proxy][figure]).collect()))
    };
    (0..proxies.len()).map(of).collect()
}

/// The first figure of each proxy, and that of the edge divided by the lowest of its peers.
fn compared(proxies: &[Proxy], unit: &str, figures: impl IntoIterator<Item = f64>) -> Map<String, Value> {
    let figures: Vec<f64> = figures.into_iter().collect();
    let named = proxies
        .iter()
        .zip(&figures)
        .map(|(proxy, figure)| (format!("{} {unit}", proxy.kind.name()), *figure));
    let ratio = figures[0] / figures[1..].iter().copied().fold(f64::MAX, f64::min);
    named
        .chain([(format!("ratio of {unit}"), ratio)])
        .map(|(name, value)| (name, json!(rounded(value))))
        .collect()
}

/// The 99th percentile of HTTP/1.1 requests at this rate, in microseconds.
fn p99(dir: &Path, url: &str, rate: f64) -> f64 {
    let log = dir.join("latencies");
    fs::write(&log, "").expect("a file");
    let rate = (rate / CONNECTIONS as f64).to_string();
    run(&["h2load", "--h1", "--rps", &rate, "--log-file", &log.display().to_string()], url);
    let text = fs::read_to_string(&log).expect("h2load's log");
    // The first requests of the connections come all at once.
    let times = text
        .lines()
        .skip(10 * CONNECTIONS as usize)
        .filter_map(|line| line.rsplit('\t').next()?.parse().ok());
    let mut times: Vec<u32> = times.collect();
    times.sort_unstable();
    f64::from(times[times.len() * 99 / 100])
}

/// The memory of a new proxy in MB: at rest, and with [`IDLE`] TLS connections that have each had one request.
fn memory(kind: Kind, dir: &Path, backend: &Backend, authority: &Authority) -> [f64; 2] {
    let proxy = Proxy::start(kind, &dir.join("idle"), backend, authority);
    let (at_rest, target) =
        (proxy.megabytes(), Target::tls(proxy.https, proxies::SITE, authority.der()).expect("a client"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let mut connections = Vec::new();
    runtime.block_on(async {
        while connections.len() < IDLE {
            let mut connection = target.connect().await.expect("a connection");
            assert_eq!(connection.get("/").await.expect("an answer").status, 200);
            connections.push(connection);
        }
    });
    let idle = proxy.megabytes();
    assert!(runtime.block_on(connections[0].get("/")).is_ok(), "the oldest connection is still open");
    [at_rest, idle]
}

fn main() {
    // `cargo test --benches` only wants to know that it starts.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    rt::open_files(IDLE + 1000);
    let (folder, authority) = (tempfile::tempdir().expect("a directory"), Authority::new().expect("a CA"));
    let (dir, mut report) = (folder.path(), Map::new());
    let backend = Backend::start(dir, &authority);
    let all = [Kind::Holdfast, Kind::Haproxy, Kind::Nginx]
        .map(|kind| Proxy::start(kind, dir, &backend, &authority));
    let mut full_load = 0.0;
    for case in &CASES {
        let proxies = &all[..if case.is_http { 3 } else { 2 }];
        let figures = in_turns(proxies, |proxy| {
            let before = proxy.cpu_micros();
            let requests = (case.load)(proxy, &authority);
            [(proxy.cpu_micros() - before) / requests, requests / SECONDS.parse::<f64>().expect("a number")]
        });
        let mut row = compared(proxies, "CPU µs", figures.iter().map(|[cpu, _]| *cpu));
        let rates = proxies.iter().zip(&figures);
        row.extend(
            rates
                .map(|(proxy, [_, rate])| (format!("{} per second", proxy.kind.name()), json!(rate.round()))),
        );
        if case.name == HTTP1 {
            full_load = figures[1][1];
        }
        println!("{}: {}", case.name, json!(row));
        report.insert(case.name.into(), row.into());
    }
    let direct = format!("http://{HOST}:{}/", backend.plain);
    let latencies = in_turns(&all[..2], |proxy| {
        [p99(dir, &https(proxy), full_load / 2.0), p99(dir, &direct, full_load / 2.0)]
    });
    let mut row = compared(&all[..2], "p99 µs", latencies.iter().map(|[through, _]| *through));
    row.insert("without a proxy".into(), json!(latencies[0][1]));
    report.insert("latency at half of HAProxy's rate".into(), row.into());
    let sizes = [Kind::Holdfast, Kind::Haproxy].map(|kind| memory(kind, dir, &backend, &authority));
    report
        .insert("memory at rest".into(), compared(&all[..2], "MB", sizes.map(|[at_rest, _]| at_rest)).into());
    report.insert(
        "memory with 10,000 idle TLS connections".into(),
        compared(&all[..2], "MB", sizes.map(|[_, idle]| idle)).into(),
    );

    let text = serde_json::to_string_pretty(&report).expect("plain data");
    println!("{text}");
    let out =
        std::env::var_os("HOLDFAST_BENCH_DIR").map_or_else(|| PathBuf::from("target/bench"), PathBuf::from);
    fs::create_dir_all(&out).expect("a directory for figures");
    fs::write(out.join("edge.json"), text + "\n").expect("figures are written");
}
