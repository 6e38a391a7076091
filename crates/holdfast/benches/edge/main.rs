//! Compares the edge with the newest HAProxy, and nginx. The proxies are pinned to the last core; the load
//! (`wrk`, `h2load`, rustls) and the backend (nginx) share the first. Measures CPU time per request,
//! throughput, latency at half load, and memory. Reports medians of [`ROUNDS`] interleaved rounds. Writes
//! `edge.json`. The peer for compression and logins is Caddy. An argument selects the rows whose names contain it.
//!
//! With `HOLDFAST_BEFORE=PROGRAM`, the peer is the edge of that older Holdfast build.

mod front_door;
mod loads;
mod proxies;
mod silent;

use holdfast_testkit::{Authority, Target};
use loads::{Done, Load};
use proxies::{Backend, HOST, Kind, Proxy};
use serde_json::{Map, Value, json};
use std::{fs, path::Path};

const ROUNDS: usize = 5;
const IDLE: usize = 10_000;

/// One kind of load.
struct Case {
    name: &'static str,
    /// Whether nginx is measured too.
    is_http: bool,
    /// Whether each request has a connection of its own.
    connects: bool,
    /// Whether the proxies send bodies of different lengths.
    counts_bytes: bool,
    load: fn(&Proxy) -> Load,
}

const HTTP1: Case = Case {
    name: "http/1.1 requests",
    is_http: true,
    connects: false,
    counts_bytes: false,
    load: |proxy| Load::h2load(&["--h1"], &https(proxy)),
};
const CASES: [Case; 6] = [
    Case {
        name: "connections by server name",
        is_http: false,
        connects: true,
        counts_bytes: false,
        load: |proxy| Load::handshakes(proxy.by_name, &proxy.authority),
    },
    Case {
        name: "tcp connections",
        is_http: false,
        connects: true,
        counts_bytes: false,
        // Without the space, `wrk` ignores the header.
        load: |proxy| Load::wrk(&["-H", "Connection: close"], &tcp(proxy, "")),
    },
    Case {
        name: "kept-alive requests through tcp",
        is_http: false,
        connects: false,
        counts_bytes: false,
        load: |proxy| Load::wrk(&[], &tcp(proxy, "")),
    },
    Case {
        name: "megabytes through tcp",
        is_http: false,
        connects: false,
        counts_bytes: false,
        load: |proxy| Load::wrk(&[], &tcp(proxy, "megabyte")),
    },
    HTTP1,
    Case { name: "http/2 requests", load: |proxy| Load::h2load(&["-m4"], &https(proxy)), ..HTTP1 },
];

impl Case {
    /// One round. For each proxy: its CPU time for a request in microseconds, its requests per second, and the bytes of a body.
    fn measure(&self, proxies: &[Proxy]) -> Vec<[f64; 3]> {
        let before: Vec<_> = proxies.iter().map(Proxy::cpu_micros).collect();
        let opened = connections_opened();
        let done = loads::in_turns(proxies.iter().map(self.load));
        let requests: f64 = done.iter().map(|done| done.requests).sum();
        assert_eq!(connections_opened() - opened >= requests, self.connects, "{}", self.name);
        let each = proxies.iter().zip(before).zip(done);
        each.map(|((proxy, before), Done { requests, time, body_bytes })| {
            let cpu = proxy.cpu_micros() - before;
            [cpu / requests, requests / time.as_secs_f64(), body_bytes.unwrap_or(0.0) / requests]
        })
        .collect()
    }

    fn row(&self, all: &[Proxy]) -> Map<String, Value> {
        let proxies = &all[..if self.is_http { all.len() } else { 2 }];
        let rounds: Vec<_> = (0..ROUNDS).map(|_| self.measure(proxies)).collect();
        let figure = |nth: usize| -> Vec<Vec<f64>> {
            rounds.iter().map(|round| round.iter().map(|figures| figures[nth]).collect()).collect()
        };
        let mut row = compared(proxies, "CPU µs", &figure(0));
        row.extend(medians(proxies, "per second", &figure(1)));
        if self.counts_bytes {
            row.extend(medians(proxies, "bytes", &figure(2)));
        }
        row
    }
}

fn tcp(proxy: &Proxy, path: &str) -> String {
    format!("http://{HOST}:{}/{path}", proxy.tcp)
}

fn https(proxy: &Proxy) -> String {
    format!("https://{}:{}/", proxies::SITE, proxy.https)
}

/// The TCP connections that this machine has opened so far (`tcpActiveOpens` of RFC 4022).
fn connections_opened() -> f64 {
    let text = fs::read_to_string("/proc/net/snmp").expect("Linux");
    let values = text.lines().filter(|line| line.starts_with("Tcp: ")).nth(1);
    values.and_then(|line| line.split(' ').nth(5)?.parse().ok()).expect("a counter")
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

/// The median per proxy. Each round has one value per proxy.
fn medians(proxies: &[Proxy], unit: &str, rounds: &[Vec<f64>]) -> Map<String, Value> {
    let of = |nth: usize| json!(rounded(median(rounds.iter().map(|round| round[nth]).collect())));
    proxies
        .iter()
        .enumerate()
        .map(|(nth, proxy)| (format!("{} {unit}", proxy.kind.name()), of(nth)))
        .collect()
}

/// The medians, and the ratio of the edge's value to the lowest other proxy's in the same round.
fn compared(proxies: &[Proxy], unit: &str, rounds: &[Vec<f64>]) -> Map<String, Value> {
    let ratio = |round: &Vec<f64>| rounded(round[0] / round[1..].iter().copied().fold(f64::MAX, f64::min));
    let ratios: Vec<f64> = rounds.iter().map(ratio).collect();
    let mut row = medians(proxies, unit, rounds);
    row.insert("ratios of the rounds".into(), json!(ratios));
    row.insert(format!("ratio of {unit}"), json!(median(ratios)));
    row
}

/// The p99 latency of the edge and HAProxy at half of HAProxy's maximum rate.
fn latency(proxies: &[Proxy], backend: &Backend, authority: &Authority) -> Map<String, Value> {
    let rate = HTTP1.measure(proxies)[1][1] / 2.0;
    let target = |proxy: &Proxy| Target::tls(proxy.https, proxies::SITE, authority.der()).expect("a client");
    let targets: Vec<_> = proxies.iter().map(target).chain([Target::plain(backend.plain)]).collect();
    let mut rounds: Vec<_> = (0..ROUNDS).map(|_| loads::p99_in_turns(&targets, rate)).collect();
    let direct = median(rounds.iter_mut().filter_map(Vec::pop).collect());
    let mut row = compared(proxies, "p99 µs", &rounds);
    row.insert("without a proxy".into(), json!(direct));
    row
}

/// The memory of a new proxy in MB: at rest, and with [`IDLE`] TLS connections that have each had one
/// request.
fn memory(kind: Kind, dir: &Path, backend: &Backend, authority: &Authority) -> [f64; 2] {
    let proxy = Proxy::start(kind, &dir.join("idle"), backend, authority);
    let at_rest = proxy.megabytes();
    let target = Target::tls(proxy.https, proxies::SITE, authority.der()).expect("a client");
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
    drop(connections);
    proxy.stop();
    [at_rest, idle]
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [first, port, authority] = &arguments[..]
        && first == loads::HANDSHAKES
    {
        return loads::handshakes(port, authority);
    }
    // Do nothing under `cargo test --benches`.
    if !arguments.iter().any(|argument| argument == "--bench") {
        return;
    }
    let is_selected = |name: &str| arguments.iter().all(|part| part == "--bench" || name.contains(part));
    holdfast_os::open_files(IDLE + 1000);
    let folder = tempfile::tempdir().expect("a directory");
    let authority = Authority::new().expect("a CA");
    let dir = folder.path();
    let mut report = Map::new();
    let backend = Backend::start(dir, &authority);
    let kinds = match proxies::before() {
        Some(_) => vec![Kind::Holdfast, Kind::Before],
        None => vec![Kind::Holdfast, Kind::Haproxy, Kind::Nginx],
    };
    let all: Vec<_> = kinds.iter().map(|kind| Proxy::start(*kind, dir, &backend, &authority)).collect();
    let mut add = |name: &str, row: Map<String, Value>| {
        println!("{name}: {}", json!(row));
        report.insert(name.into(), row.into());
    };
    CASES.iter().filter(|case| is_selected(case.name)).for_each(|case| add(case.name, case.row(&all)));
    if is_selected("latency") {
        add("latency at half of the peer's rate", latency(&all[..2], &backend, &authority));
    }
    if is_selected("memory") {
        let sizes = [kinds[0], kinds[1]].map(|kind| memory(kind, dir, &backend, &authority));
        for (nth, name) in ["memory at rest", "memory with 10,000 idle TLS connections"].iter().enumerate() {
            add(name, compared(&all[..2], "MB", &[sizes.map(|sizes| sizes[nth]).into()]));
        }
    }
    all.into_iter().for_each(Proxy::stop);
    for case in front_door::CASES.iter().filter(|case| is_selected(case.name)) {
        let pair = [Kind::Holdfast, Kind::Caddy]
            .map(|kind| Proxy::start(kind, &dir.join(case.name), &backend, &authority));
        add(case.name, case.row(&pair));
        pair.into_iter().for_each(Proxy::stop);
    }
    if is_selected("silent") {
        let edge = Proxy::start(Kind::Small, dir, &backend, &authority);
        add("silent connections to a tcp route", silent::row(&edge, edge.tcp, &authority));
        add("silent connections to the TLS port", silent::row(&edge, edge.https, &authority));
        edge.stop();
    }
    holdfast_testkit::bench::report("edge", &report.into());
}
