//! What the console costs a server with 300 apps on fake hosts: one load of the overview, and 200 open overviews at
//! rest. Writes `console.json`.
//!
//! With `HOLDFAST_BEFORE=PROGRAM`, that older build is measured too, with 24 apps and with 300.

mod fake_hosts;

use fake_hosts::FakeHosts;
use futures_util::future::join_all;
use holdfast_testkit::{Platform, Role, Stamp};
use serde_json::{Value, json};
use std::{
    path::Path,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

const APPS: usize = 300;
/// All that the overview of earlier builds shows.
const FEW_APPS: usize = 24;
/// Each has its own rate limit.
const USERS: usize = 10;
const OPEN_PAGES: u32 = 200;
const LOADS: usize = 300;
/// Loads after a pause that is longer than the server keeps verdicts.
const LONE_LOADS: usize = 7;
const LONE_PAUSE: Duration = Duration::from_millis(2100);
/// The shortest measurement of a server at rest.
const REST: Duration = Duration::from_secs(15);

/// A browser that has logged in.
struct Session {
    client: reqwest::Client,
    /// The URL of the console, with the prefix of the session.
    base: String,
    cookie: String,
}

impl Session {
    async fn log_in(url: &str, token: &str) -> Self {
        let builder = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        let client = builder.redirect(reqwest::redirect::Policy::none()).build().expect("a client");
        let request = client.post(format!("{url}/login")).header("sec-fetch-site", "same-origin");
        let request = request.header("content-type", "application/x-www-form-urlencoded");
        let response = request.body(format!("token={token}&to=%2F")).send().await.expect("a login");
        let header = |name: &str| response.headers()[name].to_str().expect("text").to_owned();
        let cookie = header("set-cookie").split(';').next().expect("a cookie").to_owned();
        Self { client, base: format!("{url}{}", header("location").trim_end_matches('/')), cookie }
    }

    async fn get(&self, path: &str) -> reqwest::Response {
        let request = self.client.get(format!("{}{path}", self.base)).header("cookie", &self.cookie);
        let response = request.header("holdfast-unattended", "true").send().await.expect("a response");
        assert_eq!(response.status(), 200, "{path}");
        response
    }

    async fn overview(&self) -> String {
        self.get("/").await.text().await.expect("a page")
    }

    /// Acts for `length` as the script of a visible page at rest: loads the page by its timer, and on each message.
    async fn keep_open(
        &self,
        mut stream: reqwest::Response,
        first: Duration,
        every: Duration,
        length: Duration,
    ) {
        let began = Instant::now();
        let mut due = first;
        while began.elapsed() < length {
            let is_due = match timeout(due.min(length).saturating_sub(began.elapsed()), stream.chunk()).await
            {
                Ok(line) => line.expect("bytes").expect("an open stream").starts_with(b"data:"),
                Err(_) if due >= length => return,
                Err(_) => {
                    due += every;
                    true
                }
            };
            if is_due {
                self.overview().await;
            }
        }
    }
}

/// The value of an attribute of the page's body.
fn attribute(page: &str, name: &str) -> String {
    let value = page.split(&format!(" {name}=\"")).nth(1).and_then(|rest| rest.split('"').next());
    value.expect("the attribute").replace("&amp;", "&")
}

fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

/// The median time of loads with a pause before each, in milliseconds.
async fn median_ms(sessions: &[Session], count: usize, pause: Duration) -> f64 {
    let mut times = Vec::new();
    for session in sessions.iter().cycle().take(count) {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let began = Instant::now();
        session.overview().await;
        times.push(began.elapsed());
    }
    times.sort();
    rounded(times[count / 2].as_secs_f64() * 1000.0)
}

async fn loads(server: Stamp, sessions: &[Session]) -> Value {
    let page = sessions[0].overview().await;
    let lone = median_ms(sessions, LONE_LOADS, LONE_PAUSE).await;
    let before = server.cpu_time();
    let repeated = median_ms(sessions, LOADS, Duration::ZERO).await;
    json!({
        "apps_shown": page.matches("/prod</a></th>").count(),
        "bytes": page.len(),
        "server_cpu_ms": rounded((server.cpu_time() - before).as_secs_f64() * 1000.0 / LOADS as f64),
        "median_ms": repeated,
        "median_ms_after_a_pause": lone,
    })
}

/// The server's CPU time during `work`, in percent of a core.
async fn percent_of_a_core(server: Stamp, work: impl Future) -> f64 {
    let began = Instant::now();
    let before = server.cpu_time();
    work.await;
    rounded((server.cpu_time() - before).as_secs_f64() / began.elapsed().as_secs_f64() * 100.0)
}

async fn at_rest(server: Stamp, sessions: &[Session]) -> Value {
    let without = percent_of_a_core(server, sleep(REST)).await;
    let page = sessions[0].overview().await;
    let every = Duration::from_secs(attribute(&page, "data-every").parse().expect("seconds"));
    let mut pages = Vec::new();
    for (index, session) in (0..OPEN_PAGES).zip(sessions.iter().cycle()) {
        let stream = session.get(&attribute(&page, "data-live")).await;
        pages.push(session.keep_open(stream, every * index / OPEN_PAGES, every, every.max(REST)));
    }
    let with = percent_of_a_core(server, join_all(pages)).await;
    json!({ "server_percent_of_a_core": with, "without_pages": without, "seconds_between_loads": every.as_secs() })
}

/// Measures the overview with each of these numbers of apps, and open pages with the last.
fn measure(program: &Path, sizes: &[usize]) -> Value {
    let dir = tempfile::tempdir().expect("a directory");
    let mut platform = Platform::new(program, dir.path()).expect("a platform");
    platform.start_server().expect("a server");
    let server = Stamp::of(platform.process(Role::Server).expect("a server").pid()).expect("it runs");
    let hosts = FakeHosts::start(&platform);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let log_in = |index| {
        let token = platform.create_token(&format!("user-{index}"), "owner", &["--expires-in", "1h"]);
        runtime.block_on(Session::log_in(&platform.url(), &token))
    };
    let sessions: Vec<Session> = (0..USERS).map(log_in).collect();
    let mut results = serde_json::Map::new();
    let mut deployed = 0;
    for &size in sizes {
        hosts.deploy(deployed..size);
        deployed = size;
        results.insert(format!("overview_with_{size}_apps"), runtime.block_on(loads(server, &sessions)));
    }
    results.insert(format!("{OPEN_PAGES}_open_pages"), runtime.block_on(at_rest(server, &sessions)));
    drop((hosts, runtime));
    platform.stop().expect("it stops");
    results.into()
}

fn main() {
    holdfast_tls::install_provider();
    holdfast_os::open_files(holdfast_server::SERVER_CONNECTIONS);
    let mut results = json!({ "holdfast": measure(&holdfast_testkit::program(), &[APPS]) });
    if let Some(program) = std::env::var_os("HOLDFAST_BEFORE") {
        results["before"] = measure(Path::new(&program), &[FEW_APPS, APPS]);
    }
    holdfast_testkit::bench::report("console", &results);
}
