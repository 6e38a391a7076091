//! Durable writes and reads of one configuration value through the HTTP API, compared with puts and ranges
//! through etcd's JSON gateway. Runs alternate on the same machine and disk, using `wrk`. Writes
//! `values.json`.
//!
//! Each write sets one of 1,000 keys to a new value with a unique request id. Requests rotate over many
//! tokens to stay within the rate limit. etcd uses `serializable` reads, its cheapest kind.
//!
//! The writes are repeated against a three-member cluster of each system in network namespaces, with the
//! client on the leader's machine. The three members share one disk, so their syncs contend.
//!
//! `values-postgres.json` compares the writes of one server on PostgreSQL with those on the embedded log. With the
//! argument `postgres`, only that is measured. With `64`, only the writes over 64 connections are compared with etcd's.
//!
//! With `HOLDFAST_BEFORE=PROGRAM`, the baseline is one server of that older Holdfast build instead of etcd.

use holdfast_api::{Client, NamespaceRequest, NamespaceSettings, TokenRequest, TokenRole, routes};
use holdfast_os::{Clock, OsRandom, Random, SystemClock};
use holdfast_testkit::cluster::Cluster;
use holdfast_testkit::net::Host;
use holdfast_testkit::{Postgres, Process, free_ports, get_plain, wait_for};
use holdfast_types::{DurationMs, Name, RequestId};
use std::{fmt::Write as _, fs, path::Path, process::Command, time::Duration};

/// Runs per measurement; the median is reported.
const RUNS: usize = 5;
/// How long one run takes.
const SECONDS: u64 = 3;
const CONNECTIONS: [usize; 4] = [1, 8, 64, 256];
/// Client connections in the benchmarks with three members and with PostgreSQL.
const CLUSTER_CONNECTIONS: usize = 64;
const MEMBERS: [usize; 3] = [0, 1, 2];
const TOKENS: usize = 120;
/// The keys are spread over this many namespaces, because the allowance of one lasts only for seconds.
const NAMESPACES: usize = 20;
/// How long a start may take before it counts as failed.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A server's URL, and the network namespace to run the client in, if any.
struct Served {
    url: String,
    on: Option<Host>,
}

/// The result of one `wrk` run.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    per_second: f64,
    p99_ms: f64,
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    // Avoid tmpfs: both servers write to the disk that holds the build.
    let below = std::env::current_dir().expect("a directory");
    let dir = tempfile::Builder::new().prefix("bench-values-").tempdir_in(below).expect("a directory");
    let is_only_64 = std::env::args().any(|argument| argument == "64");
    if !is_only_64 {
        holdfast_testkit::bench::report("values-postgres", &compared(on_postgres(dir.path()), "embedded"));
    }
    if std::env::args().any(|argument| argument == "postgres") {
        return;
    }
    let before = std::env::var("HOLDFAST_BEFORE").ok();
    let mut rows = serde_json::Map::new();
    for connections in CONNECTIONS {
        if !is_only_64 || connections == CLUSTER_CONNECTIONS {
            rows.extend(one_member(dir.path(), before.as_deref(), connections));
        }
    }
    if before.is_none() {
        let row = format!("write_{CLUSTER_CONNECTIONS}_connections_three_members");
        rows.insert(row, compared(three_members(dir.path()), "etcd"));
    }
    let report = serde_json::json!({
        "what": "one value written durably, and read, through HTTP",
        "runs": RUNS,
        "seconds_each": SECONDS,
        "figures": rows,
    });
    holdfast_testkit::bench::report("values", &report);
}

/// Measures writes to one server of each kind, and reads too after the writes with the most connections. The servers
/// are new, because all rows together would use up the org's allowance of changes on a fast machine.
fn one_member(dir: &Path, before: Option<&str>, connections: usize) -> Vec<(String, serde_json::Value)> {
    let dir = dir.join(format!("{connections}-connections"));
    fs::create_dir(&dir).expect("a directory");
    let (holdfast, own) = start_holdfast(&holdfast_testkit::program().to_string_lossy(), &dir);
    let (name, (peer, theirs), [put, get]) = match before {
        None => ("etcd", start_etcd(&dir), ["etcd-put.lua", "etcd-get.lua"]),
        Some(program) => {
            let dir = dir.join("before");
            fs::create_dir(&dir).expect("a directory");
            ("before", start_holdfast(program, &dir), ["before/put.lua", "before/get.lua"])
        }
    };
    let pair = in_turns([(&own, "put.lua"), (&theirs, put)], &dir, connections);
    let mut rows = vec![(format!("write_{connections}_connections"), compared(pair, name))];
    if CONNECTIONS.last() == Some(&connections) {
        for readers in [1, 64] {
            let pair = in_turns([(&own, "get.lua"), (&theirs, get)], &dir, readers);
            rows.push((format!("read_{readers}_connections"), compared(pair, name)));
        }
    }
    holdfast.terminate(Duration::from_secs(20)).expect("the server ends");
    peer.terminate(Duration::from_secs(20)).expect("the baseline exits");
    rows
}

fn compared([own, theirs]: [Measurement; 2], peer: &str) -> serde_json::Value {
    serde_json::json!({
        "holdfast_per_second": own.per_second.round(),
        format!("{peer}_per_second"): theirs.per_second.round(),
        "ratio": (own.per_second / theirs.per_second * 100.0).round() / 100.0,
        "holdfast_p99_ms": own.p99_ms,
        format!("{peer}_p99_ms"): theirs.p99_ms,
    })
}

/// Alternates between the two servers, so that background noise affects both. Returns the medians.
fn in_turns(scripts: [(&Served, &str); 2], dir: &Path, connections: usize) -> [Measurement; 2] {
    let mut found = [Vec::new(), Vec::new()];
    for run in 0..RUNS {
        for ((server, script), found) in scripts.iter().zip(&mut found) {
            found.push(wrk(server, &dir.join(script), connections, run));
        }
    }
    found.map(|runs| {
        let median = |of: fn(&Measurement) -> f64| {
            let mut all: Vec<f64> = runs.iter().map(of).collect();
            all.sort_by(f64::total_cmp);
            all[RUNS / 2]
        };
        Measurement { per_second: median(|run| run.per_second), p99_ms: median(|run| run.p99_ms) }
    })
}

fn wrk(server: &Served, script: &Path, connections: usize, run: usize) -> Measurement {
    let threads = connections.min(2);
    let salt = format!("{}", OsRandom.u128() as u16);
    let mut command = Command::new("wrk");
    if let Some(machine) = &server.on {
        machine.run_here(&mut command);
    }
    let output = command
        .args(["--latency", &format!("-t{threads}"), &format!("-c{connections}"), &format!("-d{SECONDS}s")])
        .arg("-s")
        .args([script, Path::new(&server.url), Path::new("--"), Path::new(&salt)])
        .output()
        .expect("wrk runs; make setup installs it");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let failed = ["Non-2xx", "Socket errors"].iter().any(|word| text.contains(word));
    assert!(output.status.success() && !failed, "{script:?}, run {run}:\n{text}");
    let after = |word: &str| {
        let line = text.lines().find_map(|line| line.trim().strip_prefix(word));
        line.unwrap_or_else(|| panic!("no {word} in\n{text}")).trim().to_owned()
    };
    let per_second = after("Requests/sec:").parse().expect("a number");
    Measurement { per_second, p99_ms: milliseconds(&after("99%")) }
}

fn milliseconds(text: &str) -> f64 {
    let units = [("us", 0.001), ("ms", 1.0), ("s", 1000.0)];
    let found = units.iter().find_map(|(unit, factor)| Some((text.strip_suffix(unit)?, factor)));
    let (number, factor) = found.expect("a time");
    number.parse::<f64>().expect("a number") * factor
}

fn start_holdfast(program: &str, dir: &Path) -> (Process, Served) {
    let [port] = free_ports().expect("ports");
    let address = format!("127.0.0.1:{port}");
    let context = dir.join("context.toml");
    let mut command = holdfast_testkit::clean_command(program);
    command.env("HOLDFAST_CONFIG", &context).current_dir(dir);
    command.args(["server", "--listen", &address]).arg("--data-dir").arg(dir.join("holdfast"));
    let mut server = Process::start(dir, "server", &mut command).expect("the server starts");
    let second = Duration::from_secs(1);
    let ready = || get_plain(&address, "/health/ready", second).ok().filter(|answer| answer.status == 200);
    server.wait_until("the server to be ready", TIMEOUT, ready).expect("it becomes ready");
    let saved = fs::read_to_string(&context).expect("the owner's token is saved");
    let saved: toml::Table = saved.parse().expect("TOML");
    let token = saved["token"].as_str().expect("a token").to_owned();
    let url = format!("http://{address}");
    prepare(dir, &url, token);
    (server, Served { url, on: None })
}

/// Creates the namespaces and the tokens, and writes the `wrk` scripts.
fn prepare(dir: &Path, url: &str, token: String) {
    // Stay on this thread, which may be in another network namespace.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let tokens = runtime.block_on(fill(&Client::new(url, Some(token)).expect("a client")));
    scripts(dir, &tokens);
}

/// Measures writes to one server with its log on PostgreSQL, and to one with the embedded log.
fn on_postgres(dir: &Path) -> [Measurement; 2] {
    let database = Postgres::primary(None, &std::env::temp_dir()).expect("PostgreSQL starts");
    let start = |name: &str, flags: &[&str]| {
        let mut cluster = Cluster::on_loopback(1);
        cluster.form(1, flags);
        fs::create_dir(dir.join(name)).expect("a directory");
        prepare(&dir.join(name), &cluster.api(0), cluster.token().to_owned());
        (Served { url: cluster.api(0), on: None }, cluster)
    };
    let (own, _server) = start("postgres", &["--log", &database.url()]);
    let (theirs, _peer) = start("embedded", &[]);
    in_turns([(&own, "postgres/put.lua"), (&theirs, "embedded/put.lua")], dir, CLUSTER_CONNECTIONS)
}

/// Measures writes to three-member clusters of Holdfast and etcd, each from its leader's machine.
fn three_members(dir: &Path) -> [Measurement; 2] {
    let dir = dir.join("three");
    fs::create_dir(&dir).expect("a directory");
    let cluster = Cluster::with_default_timeouts();
    let machine = cluster.host(cluster.wait_leader(&MEMBERS)).clone();
    let own = Served {
        url: format!("http://{}", holdfast_testkit::cluster::http_client::API),
        on: Some(machine.clone()),
    };
    machine.inside(|| prepare(&dir, &own.url, cluster.token().to_owned()));
    let url = |at: usize, port: u16| format!("http://{}:{port}", cluster.host(at).address());
    let all = MEMBERS.map(|at| format!("bench{at}={}", url(at, 2380))).join(",");
    let etcd: Vec<Process> = MEMBERS
        .iter()
        .map(|&at| {
            let mut command = cluster.program(at, holdfast_testkit::bench::peer("etcd"));
            command.args([
                "--name",
                &format!("bench{at}"),
                "--log-level",
                "error",
                "--initial-cluster",
                &all,
            ]);
            command.arg("--data-dir").arg(cluster.dir().join(format!("etcd{at}")));
            let local = "http://127.0.0.1:2379";
            command.args(["--listen-client-urls", local, "--advertise-client-urls", local]);
            command.args([
                "--listen-peer-urls",
                &url(at, 2380),
                "--initial-advertise-peer-urls",
                &url(at, 2380),
            ]);
            Process::start(&dir, &format!("etcd{at}"), &mut command).expect("etcd starts")
        })
        .collect();
    let leads = |at: &usize| {
        let figures =
            cluster.program(*at, "curl").args(["--silent", "http://127.0.0.1:2379/metrics"]).output();
        let output = figures.expect("curl runs; make setup installs it").stdout;
        String::from_utf8_lossy(&output).contains("etcd_server_is_leader 1").then_some(*at)
    };
    let leader = wait_for("etcd to have a leader", TIMEOUT, || MEMBERS.iter().find_map(leads));
    let on = Some(cluster.host(leader.expect("a leader")).clone());
    let theirs = Served { url: "http://127.0.0.1:2379".to_owned(), on };
    let found = in_turns([(&own, "put.lua"), (&theirs, "etcd-put.lua")], &dir, CLUSTER_CONNECTIONS);
    for process in etcd {
        process.terminate(Duration::from_secs(20)).expect("etcd ends");
    }
    found
}

/// Creates the namespaces, and the tokens for the writers.
async fn fill(owner: &Client) -> Vec<String> {
    let id = || RequestId::from_parts(SystemClock.now(), OsRandom.u128());
    let org: Name = "main".parse().expect("a name");
    for nth in 0..NAMESPACES {
        let namespace = NamespaceRequest {
            path: format!("bench{nth}").parse().expect("a path"),
            inherits: None,
            description: String::new(),
            settings: NamespaceSettings::default(),
        };
        owner.write(routes::NAMESPACE_CREATE, &[&org], id(), &namespace).await.expect("a namespace");
    }
    let mut tokens = Vec::new();
    for nth in 0..TOKENS {
        let name = format!("bench-{nth}").parse().expect("a name");
        let role = TokenRole::Developer;
        let expires_in = DurationMs::from_secs(3600);
        let request = TokenRequest { name, role, on: Vec::new(), org: None, expires_in, scopes: None };
        let receipt = owner.write(routes::TOKEN_CREATE, &[], id(), &request).await.expect("a token");
        tokens.push(receipt.result.secret.expect("a secret"));
    }
    tokens
}

fn start_etcd(dir: &Path) -> (Process, Served) {
    let [port, peers] = free_ports().expect("ports");
    let address = format!("http://127.0.0.1:{port}");
    let peer = format!("http://127.0.0.1:{peers}");
    let mut command = Command::new(holdfast_testkit::bench::peer("etcd"));
    command.args(["--name", "bench", "--log-level", "error"]).arg("--data-dir").arg(dir.join("etcd"));
    command.args(["--listen-client-urls", &address, "--advertise-client-urls", &address]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.args(["--initial-cluster", &format!("bench={peer}")]);
    let mut etcd = Process::start(dir, "etcd", &mut command).expect("etcd starts; make setup installs it");
    let host = address.trim_start_matches("http://").to_owned();
    let second = Duration::from_secs(1);
    let ready = || get_plain(&host, "/health", second).ok().filter(|answer| answer.status == 200);
    etcd.wait_until("etcd to be ready", TIMEOUT, ready).expect("it becomes ready");
    (etcd, Served { url: address, on: None })
}

/// Shared Lua setup: each thread gets an index, and each run a salt.
const COMMON: &str = r#"
local threads = 0
function setup(thread) thread:set("own", threads); threads = threads + 1 end
function init(args) salt = tonumber(args[1]); count = 0 end
"#;
/// The path of a key in Holdfast's API.
const PATH: &str = r#"
local function path(key) return string.format("/v1/orgs/main/config/bench%d/values/key%03d", key % namespaces, key) end
"#;
/// etcd takes keys and values in base64.
const BASE64: &str = r#"
local letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
local function base64(text)
  local out = {}
  for at = 1, #text, 3 do
    local a, b, c = text:byte(at, at + 2)
    local bits = a * 65536 + (b or 0) * 256 + (c or 0)
    for nth = 0, 3 do
      local place = math.floor(bits / 64 ^ (3 - nth)) % 64 + 1
      out[#out + 1] = (nth == 2 and not b or nth == 3 and not c) and "=" or letters:sub(place, place)
    end
  end
  return table.concat(out)
end
local keys = {}
for nth = 0, 999 do keys[nth] = base64(string.format("bench/key%03d", nth)) end
"#;
/// Writes a value that is unique across threads and runs.
const PUT: &str = r#"
function request()
  count = count + 1
  local ms = os.time() * 1000
  wrk.headers["Authorization"] = tokens[count % #tokens + 1]
  wrk.headers["Content-Type"] = "text/plain"
  wrk.headers["Idempotency-Key"] = string.format("%08x-%04x-7%03x-%04x-%012x", math.floor(ms / 65536), ms % 65536, own, salt, count)
  local value = string.format("a value of sixty-four bytes, as settings are: %05d-%d-%010d", salt, own, count)
  return wrk.format("PUT", path(count % 1000), nil, value)
end
"#;
/// Reads one of the keys.
const GET: &str = r#"
function request()
  count = count + 1
  wrk.headers["Authorization"] = tokens[count % #tokens + 1]
  return wrk.format("GET", path(count % 1000))
end
"#;
/// The etcd equivalent of `PUT`.
const ETCD_PUT: &str = r#"
function request()
  count = count + 1
  wrk.headers["Content-Type"] = "application/json"
  local value = base64(string.format("a value of sixty-four bytes, as settings are: %05d-%d-%010d", salt, own, count))
  return wrk.format("POST", "/v3/kv/put", nil, '{"key":"' .. keys[count % 1000] .. '","value":"' .. value .. '"}')
end
"#;
/// The etcd equivalent of `GET`.
const ETCD_GET: &str = r#"
function request()
  count = count + 1
  wrk.headers["Content-Type"] = "application/json"
  return wrk.format("POST", "/v3/kv/range", nil, '{"key":"' .. keys[count % 1000] .. '","serializable":true}')
end
"#;

/// Writes the Lua scripts for `wrk`.
fn scripts(dir: &Path, tokens: &[String]) {
    let mut list = String::new();
    tokens.iter().for_each(|token| writeln!(list, "  \"Bearer {token}\",").expect("text"));
    let own = format!("local tokens = {{\n{list}}}\nlocal namespaces = {NAMESPACES}{PATH}");
    for (name, text) in [
        ("put.lua", format!("{own}{COMMON}{PUT}")),
        ("get.lua", format!("{own}{COMMON}{GET}")),
        ("etcd-put.lua", format!("{COMMON}{BASE64}{ETCD_PUT}")),
        ("etcd-get.lua", format!("{COMMON}{BASE64}{ETCD_GET}")),
    ] {
        fs::write(dir.join(name), text).expect("a script");
    }
}
