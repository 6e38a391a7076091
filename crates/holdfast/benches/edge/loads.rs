//! Load generators, run interleaved in short time slices (turns).

use crate::proxies::{HOST, pinned};
use futures_util::future::join_all;
use holdfast_testkit::Target;
use std::{
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

const CONNECTIONS: u64 = 32;
/// The argument that runs this program as the handshake load generator.
pub const HANDSHAKES: &str = "--handshakes";
/// The wall-clock duration of a load, including the time it is paused for other loads.
const SECONDS: &str = "5";
/// The time slice. A VM's speed varies by a third from second to second; short slices spread that noise
/// evenly over all proxies.
const TURN: Duration = Duration::from_millis(40);

/// A load generator that runs for [`SECONDS`].
pub struct Load(Command);

impl Load {
    pub fn wrk(options: &[&str], url: &str) -> Self {
        let mut command = pinned("wrk", false);
        command.args(options).args([&format!("-c{CONNECTIONS}"), "-t1", "-d", SECONDS, url]);
        Self(command)
    }

    pub fn h2load(options: &[&str], url: &str) -> Self {
        let port = url.rsplit(':').next().and_then(|rest| rest.split('/').next()).expect("a port");
        let mut command = pinned("h2load", false);
        command.args(options).args([&format!("-c{CONNECTIONS}"), "-t1", "-D", SECONDS]);
        command.args(["--connect-to", &format!("127.0.0.1:{port}"), url]);
        Self(command)
    }

    /// A TLS connection for each request. Not with `wrk`, which takes milliseconds for a handshake.
    pub fn handshakes(port: u16, authority: &Path) -> Self {
        let mut command = pinned(&std::env::current_exe().expect("a program").to_string_lossy(), false);
        command.args([HANDSHAKES, &port.to_string()]).arg(authority);
        Self(command)
    }

    fn start(mut self) -> Child {
        let started = self.0.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        started.unwrap_or_else(|error| panic!("{:?}: {error}", self.0))
    }
}

/// What a load has done.
pub struct Done {
    pub requests: f64,
    pub time: Duration,
    /// The bytes of all bodies, as they were sent. Only `h2load` counts them.
    pub body_bytes: Option<f64>,
}

/// Runs the loads round-robin, pausing all but one.
pub fn in_turns(loads: impl Iterator<Item = Load>) -> Vec<Done> {
    let stop = |child: &Child| holdfast_testkit::kill(child.id(), libc::SIGSTOP);
    let mut all: Vec<_> = loads.map(Load::start).inspect(stop).map(|child| (child, Duration::ZERO)).collect();
    let mut is_any_running = true;
    while std::mem::take(&mut is_any_running) {
        for (child, time) in &mut all {
            if child.try_wait().expect("a child").is_none() {
                let began = Instant::now();
                holdfast_testkit::kill(child.id(), libc::SIGCONT);
                std::thread::sleep(TURN);
                stop(child);
                *time += began.elapsed();
                is_any_running = true;
            }
        }
    }
    all.into_iter().map(|(child, time)| outcome_of(child, time)).collect()
}

/// Reads the output of a load, all of whose requests must have succeeded.
fn outcome_of(load: Child, time: Duration) -> Done {
    let output = load.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let before = |word: &str| text.split_once(word)?.0.rsplit([' ', '\n', '(']).next()?.parse::<f64>().ok();
    let failed = ["Non-2xx", "Socket errors"].iter().any(|word| text.contains(word))
        || [" failed", " 3xx", " 4xx", " 5xx"]
            .iter()
            .any(|word| before(word).is_some_and(|count| count > 0.0));
    assert!(!failed, "{text}");

    let requests = before(" requests in").or_else(|| before(" succeeded")).filter(|count| *count > 0.0);
    Done { requests: requests.expect(&text), time, body_bytes: before(") data") }
}

/// The entry point of the process that [`Load::handshakes`] starts.
pub fn handshakes(port: &str, authority: &str) {
    let authority = std::fs::read(authority).expect("a certificate");
    let target = Target::tls(port.parse().expect("a port"), HOST, &authority).expect("a client");
    let end = Instant::now() + Duration::from_secs(SECONDS.parse().expect("a number"));
    let client = || async {
        let mut requests = 0;
        while Instant::now() < end {
            let mut connection = target.connect().await.expect("a connection");
            assert_eq!(connection.get("/").await.expect("an answer").status, 200);
            requests += 1;
        }
        requests
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let requests: u64 = runtime.block_on(join_all((0..CONNECTIONS).map(|_| client()))).into_iter().sum();
    println!("{requests} requests in {SECONDS} s");
}

/// The p99 latency of each target in microseconds. Sends HTTP/1.1 requests at `rate` (timer resolution: 1
/// ms), to one target per turn. `h2load --rps` would send on all connections at the same moment.
pub fn p99_in_turns(targets: &[Target], rate: f64) -> Vec<f64> {
    let seconds = targets.len() as f64 * SECONDS.parse::<f64>().expect("a number");
    let of_target = async |(nth, target): (usize, &Target), start: Instant| {
        // Send nothing in the last quarter of a turn, so that responses can finish.
        let turn = nth as f64..nth as f64 + 0.75;
        let is_turn = |at: &Duration| turn.contains(&(at.div_duration_f64(TURN) % targets.len() as f64));
        let client = async |number: u64| {
            let mut connection = target.connect().await.expect("a connection");
            let mut times = Vec::new();
            let all = (number..(seconds * rate) as u64).step_by(CONNECTIONS as usize);
            // When the last response would have arrived with an exact timer. Queueing behind it counts as
            // latency; timer delay does not.
            let mut answered = Duration::ZERO;
            for at in all.map(|request| Duration::from_secs_f64(request as f64 / rate)).filter(is_turn) {
                if Instant::now() < start + at {
                    tokio::time::sleep_until((start + at).into()).await;
                }
                let began = Instant::now();
                assert_eq!(connection.get("/").await.expect("an answer").status, 200);
                answered = answered.max(at) + began.elapsed();
                times.push(answered - at);
            }
            times
        };
        let mut times = join_all((0..CONNECTIONS).map(client)).await.concat();
        times.sort_unstable();
        times[times.len() * 99 / 100].as_micros() as f64
    };
    let measure = || {
        let mut first = rustix::thread::CpuSet::new();
        first.set(0);
        rustix::thread::sched_setaffinity(None, &first).expect("the first core");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        // Leave time for all handshakes.
        let start = Instant::now() + Duration::from_secs(1);
        runtime.block_on(join_all(targets.iter().enumerate().map(|target| of_target(target, start))))
    };
    std::thread::scope(|scope| scope.spawn(measure).join()).expect("no request fails")
}
