//! Several hosts in network namespaces, with real containers and default settings. Arguments select parts:
//!
//! - `loss`: the time from a power cut of one host until every route of every edge answers from three
//!   instances again.
//! - `throughput` (`iperf3`) and `latency` (`sockperf`): between instances on two hosts, and over the same
//!   WireGuard implementation between two machines without Holdfast. The two alternate in short rounds; the
//!   reported ratio is the median of the per-round ratios.

use holdfast_testkit::{
    Failure, Hosts, Outcome, Process, Site, Tally, image,
    net::{Host, Net},
    wait_for,
};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    path::Path,
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

const PARTS: [&str; 3] = ["loss", "throughput", "latency"];
const KILLS: u32 = 5;
/// The interval of lease renewals. The kills are spread over it.
const RENEWAL: Duration = Duration::from_secs(2);
/// Requests that begin within this time after a kill may fail.
const DETECTION: Duration = Duration::from_secs(2);
const THROUGHPUT_ROUNDS: usize = 21;
const LATENCY_ROUNDS: usize = 17;

fn main() -> Outcome {
    // Do nothing under `cargo test --benches`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return Ok(());
    }
    let named: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    if let Some(unknown) = named.iter().find(|word| !PARTS.contains(&word.as_str())) {
        return Err(Failure(format!("there is no part {unknown}; choose from {PARTS:?}")));
    }
    let mut report = json!({ "what": "a lost host; instances on two hosts beside bare WireGuard" });
    for part in PARTS.into_iter().filter(|part| named.is_empty() || named.iter().any(|word| word == part)) {
        report[part] = match part {
            "loss" => loss()?,
            "throughput" => with_links(throughput)?,
            _ => with_links(latency)?,
        };
    }
    holdfast_testkit::bench::report("hosts", &report);
    Ok(())
}

/// Measures on a new cluster of three hosts, each with one instance.
fn with_site<T>(measure: impl FnOnce(&mut Site) -> Outcome<T>) -> Outcome<T> {
    let dir = tempfile::Builder::new().prefix("holdfast-hosts-").tempdir().expect("a directory");
    let mut site = Site::new(&holdfast_testkit::program(), dir.path())?;
    site.hosts.start_all()?;
    site.wait_linked()?;
    site.hosts.apply(&site.manifest("v1", ""), &[])?.executed()?;
    measure(&mut site)
}

/// The quantile at `share` (0 to 1), rounded to two decimals.
fn quantile(values: impl Iterator<Item = f64>, share: f64) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    (values[((values.len() - 1) as f64 * share).round() as usize] * 100.0).round() / 100.0
}

/// Uses a new cluster for each kill, because repeated losses in one environment trigger a backoff.
fn loss() -> Outcome<Value> {
    let mut seconds = Vec::new();
    let mut failures = Vec::new();
    let mut requests = 0;
    for round in 0..KILLS {
        let (killed, took, tally) = with_site(|site| lose_host(site, RENEWAL * round / KILLS))?;
        eprintln!("kill {}: {took:.1?}, failed: {:?}", round + 1, tally.reasons);
        seconds.push(took.as_secs_f64());
        failures.extend(tally.failed_at.iter().map(|began| began.saturating_duration_since(killed)));
        requests += tally.requests;
    }
    Ok(json!({
        "kills": KILLS,
        "full_strength_median_s": quantile(seconds.iter().copied(), 0.5),
        "full_strength_worst_s": quantile(seconds.iter().copied(), 1.0),
        "full_strength_target_s": 12,
        "requests": requests,
        "failed": failures.len(),
        "failed_after_2_s": failures.iter().filter(|began| **began > DETECTION).count(),
        "last_failure_began_ms": failures.iter().max().map(|began| began.as_millis() as u64),
    }))
}

/// Cuts the power of host 2 under load. Returns the time of the cut, the time until all replicas answer
/// again, and the clients' results.
fn lose_host(site: &mut Site, delay: Duration) -> Outcome<(Instant, Duration, Tally)> {
    site.upload_certificate()?;
    site.wait_answering("/")?;
    site.start_load("/")?;
    site.wait_spread()?;
    sleep(delay);
    site.take()?;
    let killed = Instant::now();
    site.hosts.kill(2)?;
    for edge in Site::EDGES {
        for (name, target) in site.routes(edge)? {
            let mut instances = BTreeSet::new();
            wait_for(&format!("all instances on the {name} route of edge {edge}"), Hosts::TIMEOUT, || {
                let body = String::from_utf8(site.hosts.get(&target, "/").ok()?.body).ok()?;
                instances.insert(word_after(&body, "host=")?.to_owned());
                (instances.len() == Site::REPLICAS).then_some(())
            })?;
        }
    }
    let took = killed.elapsed();
    // The old instance leaves the routes only now.
    sleep(DETECTION);
    Ok((killed, took, site.take()?))
}

fn word_after<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    text.split_once(label)?.1.split([' ', ';', '\n']).next()
}

/// Two network namespaces that are connected by WireGuard.
struct Link {
    /// Files in `/proc` or `/run/netns`.
    client: String,
    server: String,
    /// The addresses of the server.
    ipv4: String,
    ipv6: String,
}

impl Link {
    /// Between the instances on hosts 1 and 2.
    fn of_instances(hosts: &Hosts) -> Outcome<Self> {
        hosts.wait("an instance on hosts 1 and 2, and the full MTU", || {
            let links = hosts.json(&["nodes", "links"]).ok()?;
            links.as_array()?.iter().all(|link| link["mtu"] == 1420).then_some(())?;
            let namespace = |at| Some(format!("/proc/{}/ns/net", hosts.running(at).first()?.main().pid));
            let rows = hosts.instances("demo").ok()?;
            let ipv6 = rows.iter().find(|row| row["node"] == "h2")?["address"].as_str()?.to_owned();
            let table = holdfast_testkit::table_of(&hosts.data(2).join("agent"));
            let map = hosts.host(2).shell(&format!("nft list map inet {table} to_local")).ok()?;
            let ipv4 = word_after(&map, "elements = { ")?.to_owned();
            Some(Self { client: namespace(1)?, server: namespace(2)?, ipv4, ipv6 })
        })
    }

    /// Starts a server, and waits until it listens on a TCP port.
    fn serve(&self, dir: &Path, words: &str, port: u16) -> Outcome<Process> {
        let mut process = Process::start(dir, &self.ipv4, &mut inside(&self.server, words))?;
        process.wait_until("its listener", Hosts::TIMEOUT, || {
            let listeners = image::run(&mut inside(&self.server, &format!("ss -Hltn sport = :{port}")));
            (!listeners.ok()?.is_empty()).then_some(())
        })?;
        Ok(process)
    }

    /// Runs a client, and returns its output.
    fn run(&self, words: &str) -> Outcome<String> {
        image::run(&mut inside(&self.client, &format!("timeout 30 {words}")))
    }
}

fn inside(namespace: &str, words: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={namespace}")).args(words.split(' '));
    command
}

/// Two machines with only WireGuard, set up as `wg-quick` does it: no firewall, no forwarding.
struct Bare(Net);

impl Bare {
    fn start(dir: &Path) -> Outcome<Self> {
        let bare = Self(Net::new(2)?);
        let dir = dir.display();
        for (own, other) in [(1, 2), (2, 1)] {
            let name = Self::interface(own);
            let peer = bare.host(other).address();
            bare.host(own).shell(&format!(
                "cd {dir}; umask 077; for at in 1 2; do [ -e key$at ] || wg genkey >key$at; done
                nft flush ruleset
                ip link add {name} type wireguard || wireguard-go {name} >/dev/null 2>&1
                wg set {name} private-key key{own} listen-port 51820 peer $(wg pubkey <key{other}) \
                    endpoint {peer}:51820 allowed-ips 192.0.2.{other},2001:db8::{other}
                ip address add 192.0.2.{own}/24 dev {name}
                ip address add 2001:db8::{own}/64 dev {name} nodad
                ip link set {name} mtu 1420 up"
            ))?;
        }
        Ok(bare)
    }

    fn host(&self, number: usize) -> &Host {
        self.0.host(number - 1)
    }

    /// Unique on this machine, because all namespaces share the directory of `wireguard-go`'s sockets.
    fn interface(number: usize) -> String {
        format!("bare{}x{number}", std::process::id())
    }

    fn link(&self) -> Outcome<Link> {
        let namespace = |number| {
            self.host(number).shell("ip netns identify").map(|name| format!("/run/netns/{}", name.trim()))
        };
        let ipv4 = "192.0.2.2".to_owned();
        let ipv6 = "2001:db8::2".to_owned();
        Ok(Link { client: namespace(1)?, server: namespace(2)?, ipv4, ipv6 })
    }
}

impl Drop for Bare {
    fn drop(&mut self) {
        for number in [1, 2] {
            // This also ends `wireguard-go`.
            self.host(number).shell(&format!("ip link del {}", Self::interface(number))).ok();
        }
    }
}

/// Measures with the link between instances and the bare one, in this order.
fn with_links(measure: fn(&Path, [&Link; 2]) -> Outcome<Value>) -> Outcome<Value> {
    with_site(|site| {
        let bare = Bare::start(site.hosts.dir())?;
        let mut figures = measure(site.hosts.dir(), [&Link::of_instances(&site.hosts)?, &bare.link()?])?;
        let is_kernel = bare.host(1).processes().is_empty();
        figures["wireguard"] = json!(if is_kernel { "kernel" } else { "wireguard-go" });
        Ok(figures)
    })
}

/// Measures both links in each round, alternating which goes first.
fn compare(links: [&Link; 2], rounds: usize, measure: impl Fn(&Link) -> Outcome<f64>) -> Outcome<Value> {
    let mut pairs = vec![[0.0; 2]; rounds];
    for (round, pair) in pairs.iter_mut().enumerate() {
        for at in [round % 2, 1 - round % 2] {
            pair[at] = measure(links[at])?;
        }
    }
    let ratio = |share| quantile(pairs.iter().map(|[ours, bare]| ours / bare), share);
    Ok(json!({
        "instances": quantile(pairs.iter().map(|pair| pair[0]), 0.5),
        "bare": quantile(pairs.iter().map(|pair| pair[1]), 0.5),
        "ratio": ratio(0.5),
        "ratio_p25": ratio(0.25),
        "ratio_p75": ratio(0.75),
        "rounds": rounds,
    }))
}

/// One TCP stream for a second.
fn throughput(dir: &Path, links: [&Link; 2]) -> Outcome<Value> {
    let megabits = |link: &Link, address: &str| -> Outcome<f64> {
        // Start a new server for each round: `iperf3` closes its listener between clients.
        let _server = link.serve(dir, "iperf3 --server", 5201)?;
        let output = link.run(&format!("iperf3 --client {address} --time 1 --json"))?;
        let result: Value = serde_json::from_str(&output).unwrap_or_default();
        let bits = result["end"]["sum_received"]["bits_per_second"].as_f64();
        bits.map(|bits| bits / 1e6).ok_or_else(|| Failure::new("iperf3", output))
    };
    Ok(json!({
        "ipv6_mbit_per_s": compare(links, THROUGHPUT_ROUNDS, |link| megabits(link, &link.ipv6))?,
        "ipv4_mbit_per_s": compare(links, THROUGHPUT_ROUNDS, |link| megabits(link, &link.ipv4))?,
        "ratio_at_least": 0.95,
    }))
}

/// The mean round trip of small TCP messages for a second. Debian's `sockperf` has only IPv4, which is the
/// longer path.
fn latency(dir: &Path, links: [&Link; 2]) -> Outcome<Value> {
    let servers = links.iter().map(|link| link.serve(dir, "sockperf server --tcp --port 11111", 11111));
    let _servers = servers.collect::<Outcome<Vec<_>>>()?;
    let round_trip = compare(links, LATENCY_ROUNDS, |link| {
        let output =
            link.run(&format!("sockperf ping-pong --tcp --ip {} --port 11111 --time 1", link.ipv4))?;
        // Use the totals: a run this short reports no percentiles.
        let number = |label| word_after(&output, label)?.parse::<f64>().ok().filter(|number| *number > 0.0);
        let totals = number("RunTime=").zip(number("ReceivedMessages="));
        totals.map(|(seconds, count)| seconds * 1e6 / count).ok_or_else(|| Failure::new("sockperf", &output))
    })?;
    Ok(json!({ "ipv4_round_trip_us": round_trip, "ratio_at_most": 1.1 }))
}
