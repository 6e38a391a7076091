//! Whether history makes a server heavier: its time from start to ready and its memory at rest after a simulated year,
//! against the same after the first week. `HOLDFAST_BENCH_DAYS` sets another length of the year. Writes `year.json`.

mod history;
mod storage;

use history::{APPS, History};
use holdfast_os::{Clock as _, OsRandom, Random as _, SystemClock};
use holdfast_testkit::{Process, free_ports, pause};
use holdfast_types::RequestId;
use serde_json::{Value, json};
use std::{
    env, fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

const WEEK_DAYS: u64 = 7;
const YEAR_DAYS: u64 = 365;
/// The target for the ratios of the year to the week.
const RATIO_MAX: f64 = 1.5;
/// Starts of each kind on each directory; the median is reported.
const STARTS: usize = 5;
/// How long a start may take before it counts as failed.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The time from ready until the memory is read.
const REST: Duration = Duration::from_secs(5);
/// The events that two short lives of a server may add to the history.
const OWN_EVENTS_MAX: u64 = 1000;

/// A data directory, and the starts on copies of it.
struct Case {
    days: u64,
    data: PathBuf,
    history: History,
    generated_in: Duration,
    after_kill: Vec<Start>,
    after_stop: Vec<Start>,
}

struct Start {
    ready_ms: f64,
    memory_mb: f64,
}

impl Case {
    fn generate(data: PathBuf, days: u64) -> Self {
        let begun = Instant::now();
        let history = history::generate(&data, days);
        let generated_in = begun.elapsed();
        Self { days, data, history, generated_in, after_kill: Vec::new(), after_stop: Vec::new() }
    }

    /// The directory is generated as SIGKILL leaves it. The first start ends with a clean stop, which the second follows.
    fn start_twice(&mut self, scratch: &Path) {
        let dir = tempfile::tempdir_in(scratch).expect("a directory");
        copy(&self.data, &dir.path().join("data"));
        self.after_kill.push(start(dir.path(), &self.history));
        self.after_stop.push(start(dir.path(), &self.history));
    }

    fn report(&self) -> Value {
        json!({
            "days": self.days,
            "events": self.history.events,
            "batches": self.history.batches,
            "releases": self.history.releases,
            "previews": self.history.previews,
            "runs": self.history.runs,
            "disk_mb": size(&self.data) / 1_000_000,
            "generated_in_s": self.generated_in.as_secs(),
        })
    }
}

/// Starts a server on `dir/data`, measures it, and stops it cleanly.
fn start(dir: &Path, history: &History) -> Start {
    let [port] = free_ports().expect("a port");
    let address = format!("127.0.0.1:{port}");
    let api = Api { address: &address, token: history.token.reveal() };
    let mut command = holdfast_testkit::clean_command(holdfast_testkit::program());
    command.env("HOLDFAST_CONFIG", dir.join("context.toml")).current_dir(dir);
    command.args(["server", "--listen", &address, "--data-dir", "data"]);
    let begun = Instant::now();
    let mut server = Process::start(dir, "server", &mut command).expect("the server starts");
    let receipt = server.wait_until("a write to be accepted", TIMEOUT, || api.write()).expect("it is ready");
    let ready_ms = begun.elapsed().as_secs_f64() * 1000.0;
    let event = receipt["event"].as_u64().expect("a receipt names its event");
    let expected = history.events + 1..=history.events + OWN_EVENTS_MAX;
    assert!(expected.contains(&event), "the write is event {event}, and the history has {}", history.events);
    let apps = api.request("GET", "/v1/orgs/main/apps", "").expect("the apps are listed");
    assert_eq!(apps["rows"].as_array().expect("a page").len() as u64, APPS);
    pause("the server to come to rest", REST).expect("it is not interrupted");
    let memory_mb = anonymous_memory_mb(server.pid());
    assert!(server.terminate(TIMEOUT).expect("the server ends").success(), "the stop is clean");
    Start { ready_ms, memory_mb }
}

struct Api<'a> {
    address: &'a str,
    token: &'a str,
}

impl Api<'_> {
    /// Creates a namespace as soon as the server is ready, and returns the receipt. It tries more often than
    /// [`Process::wait_until`] does, because a start takes only a few of that function's pauses.
    fn write(&self) -> Option<Value> {
        for _ in 0..500 {
            let body = json!({ "path": format!("bench-{}", SystemClock.now().as_ms()) }).to_string();
            let ready = self.request("GET", "/health/ready", "");
            let receipt = ready.and_then(|_| self.request("POST", "/v1/orgs/main/config", &body));
            if receipt.is_some() {
                return receipt;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        None
    }

    /// The body of the response; none unless its status is 200.
    fn request(&self, method: &str, path: &str, body: &str) -> Option<Value> {
        let Self { address, token } = *self;
        let id = RequestId::from_parts(SystemClock.now(), OsRandom.u128());
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\nauthorization: Bearer {token}\r\n\
             idempotency-key: {id}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        let mut stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        stream.write_all(request.as_bytes()).ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        assert!(!head.starts_with("HTTP/1.1 4"), "{method} {path} is refused: {response}");
        head.starts_with("HTTP/1.1 200").then(|| serde_json::from_str(body).expect("the body is JSON"))
    }
}

fn anonymous_memory_mb(pid: u32) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the server runs");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("Linux reports it");
    let kibibytes: f64 = line.trim_end_matches("kB").trim().parse().expect("a number");
    kibibytes * 1024.0 / 1e6
}

/// Copies a data directory. Archived segments never change, so they are linked.
fn copy(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir(to).expect("a directory");
        for entry in fs::read_dir(from).expect("a directory") {
            let name = entry.expect("an entry").file_name();
            copy(&from.join(&name), &to.join(&name));
        }
    } else if from.extension().is_some_and(|extension| extension == "zst") {
        fs::hard_link(from, to).expect("a link");
    } else {
        fs::copy(from, to).expect("a copy");
        // Otherwise the server's first sync would pay for the copy.
        fs::File::open(to).and_then(|file| file.sync_all()).expect("the copy is durable");
    }
}

/// The bytes in a file, or in all files below a directory.
fn size(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| size(&entry.expect("an entry").path())).sum(),
        Err(_) => fs::metadata(path).expect("a file").len(),
    }
}

fn median(starts: &[Start], figure: fn(&Start) -> f64) -> f64 {
    let mut values: Vec<f64> = starts.iter().map(figure).collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn compare(week: &[Start], year: &[Start]) -> Value {
    let of = |figure: fn(&Start) -> f64| {
        let rounded = |value: f64| (value * 100.0).round() / 100.0;
        let week = median(week, figure);
        let year = median(year, figure);
        let ratio = year / week;
        json!({ "week": rounded(week), "year": rounded(year), "ratio": rounded(ratio), "met": ratio <= RATIO_MAX })
    };
    json!({ "ready_ms": of(|start| start.ready_ms), "memory_mb": of(|start| start.memory_mb) })
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !env::args().any(|argument| argument == "--bench") {
        return;
    }
    let days: u64 =
        env::var("HOLDFAST_BENCH_DAYS").map_or(YEAR_DAYS, |days| days.parse().expect("a number of days"));
    assert!(days > 0, "HOLDFAST_BENCH_DAYS must be at least 1");
    let scratch = tempfile::Builder::new().prefix("holdfast-year-").tempdir().expect("a directory");
    // The longer history is generated first, so that both end at about the present.
    let mut year = Case::generate(scratch.path().join("year"), days);
    let mut week = Case::generate(scratch.path().join("week"), WEEK_DAYS);
    for _ in 0..STARTS {
        week.start_twice(scratch.path());
        year.start_twice(scratch.path());
    }
    let report = json!({
        "what": "a single server after a simulated year, against the same after its first week",
        "starts": STARTS,
        "target_ratio": RATIO_MAX,
        "week": week.report(),
        "year": year.report(),
        "after_kill": compare(&week.after_kill, &year.after_kill),
        "after_stop": compare(&week.after_stop, &year.after_stop),
    });
    holdfast_testkit::bench::report("year", &report);
}
