//! A move of an app with its volume, beside `rsync` while it runs, `podman stop`, `rsync` again and `podman start`.
//!
//! Half of the data is in small files, and half in one large file. None of it compresses. A client makes the app write to
//! the large file at a fixed rate, and the pause is the longest time between two answers. Both copies use Holdfast's tunnel.
//!
//! `HOLDFAST_BENCH_MIB` sets the larger size, and `HOLDFAST_BENCH_ROUNDS` the number of rounds. The default size needs
//! 20 GiB of disk. Needs the agent's prerequisites, `podman` and `rsync`. Writes `moves.json`.

use holdfast_os::SimRandom;
use holdfast_testkit::{
    Builder, Failure, Hosts, Outcome, PLAIN_HOST, Process, Programs, Target, VolumeSite, bench, get_blocking,
    image::run, net::Host, program, wait_for,
};
use holdfast_types::limits::MOVE_PORT;
use serde_json::json;
use std::{
    collections::BTreeSet,
    env,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

const EDGE: usize = 0;
const TARGET: usize = 1;
const SOURCE: usize = 2;
const PORT: u16 = 8080;

const LARGE_MIB: u64 = 4096;
/// The smaller size is this part of the larger one.
const SMALL_DIVISOR: u64 = 16;
/// The number of small files in [`LARGE_MIB`].
const FILES: u64 = 100_000;
const FILE_BYTES: u64 = 20 << 10;
const FILES_PER_DIRECTORY: u64 = 1000;
const ROUNDS: u64 = 3;

/// The size of one write, as in [`WRITE`].
const BLOCK_BYTES: u64 = 16 << 10;
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// The time for one request, which may wait at the edge, and for one copy.
const TIMEOUT: Duration = Duration::from_secs(1800);

/// Overwrites the block that the query names, and answers when that is durable.
const WRITE: &str = r#"#!/bin/sh
dd if=/dev/urandom of=/data/large bs=16k count=1 seek="$QUERY_STRING" conv=notrunc,fsync 2>/dev/null &&
    printf 'Content-Length: 2\r\n\r\nok'
"#;

const SERVE: &str = "#!/bin/sh\ntrap exit TERM\nhttpd -f -p 8080 -h /www &\nwait\n";

/// The times of one move.
#[derive(Debug)]
struct Times {
    pause: Duration,
    first_copy: Duration,
}

/// A client that makes the app write, at the first of some addresses that answers.
struct Client {
    is_stopped: Arc<AtomicBool>,
    writes: Arc<AtomicU64>,
    thread: JoinHandle<Duration>,
}

impl Client {
    /// Returns when the app has answered.
    fn start(host: &Host, targets: Vec<Target>, blocks: u64) -> Outcome<Self> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let writes = Arc::new(AtomicU64::new(0));
        let stop_flag = Arc::clone(&is_stopped);
        let counter = Arc::clone(&writes);
        let thread = host.inside(|| thread::spawn(move || write(&targets, blocks, &stop_flag, &counter)));

        let client = Self { is_stopped, writes, thread };
        client.wait_written()?;
        Ok(client)
    }

    /// Waits for the answer to a request that has not been sent yet.
    fn wait_written(&self) -> Outcome {
        let wanted = self.writes.load(SeqCst) + 2;
        wait_for("the app to write", Hosts::TIMEOUT, || (self.writes.load(SeqCst) >= wanted).then_some(()))
    }

    /// Returns the longest time between two answers, once the app answers again.
    fn stop(self) -> Outcome<Duration> {
        self.wait_written()?;
        self.is_stopped.store(true, SeqCst);
        Ok(self.thread.join().expect("no panic"))
    }
}

/// Writes random blocks until it is stopped, and returns the longest time between two answers.
fn write(targets: &[Target], blocks: u64, is_stopped: &AtomicBool, writes: &AtomicU64) -> Duration {
    let random = SimRandom::new(1);
    let mut targets = targets.iter().cycle().peekable();
    let mut last_answer: Option<Instant> = None;
    let mut longest = Duration::ZERO;
    while !is_stopped.load(SeqCst) {
        let began = Instant::now();
        let path = format!("/cgi-bin/write?{}", random.below(blocks));
        let response = get_blocking(targets.peek().expect("a cycle has no end"), &path, TIMEOUT);
        if response.is_ok_and(|response| response.body == b"ok") {
            longest = longest.max(last_answer.map_or(Duration::ZERO, |last| last.elapsed()));
            last_answer = Some(Instant::now());
            writes.fetch_add(1, SeqCst);
        } else {
            targets.next();
        }
        thread::sleep(WRITE_INTERVAL.saturating_sub(began.elapsed()));
    }
    longest
}

/// A new cluster whose source host has the app with its data. The peer has the same files in a directory.
struct Fixture {
    site: VolumeSite,
    /// The blocks of the large file.
    blocks: u64,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new(mebibytes: u64) -> Outcome<Self> {
        // Podman needs a short path.
        let dir = tempfile::Builder::new().prefix("mv").tempdir().expect("a directory");
        let site = VolumeSite::start_on(Hosts::new(&program(), dir.path(), 3)?)?;
        let files = FILES * mebibytes / LARGE_MIB;
        let blocks = ((mebibytes << 20) - files * FILE_BYTES) / BLOCK_BYTES;
        let fixture = Self { site, blocks, dir };

        let scripts = [("/serve", SERVE, 0o755), ("/www/cgi-bin/write", WRITE, 0o755)];
        let config = ["--config.env=PATH=/bin", "--config.cmd=/serve"];
        let image = Programs { programs: &["/bin/true"], files: &scripts, config: &config, data: &[] };
        image.build(&fixture.site.layout(), "app")?;
        fixture.site.hosts.deploy(&manifest(&fixture.site.layout(), mebibytes))?;

        fixture.fill(files)?;
        Ok(fixture)
    }

    fn fill(&self, files: u64) -> Outcome {
        let data = self.peer_data(SOURCE).display().to_string();
        let host = self.site.hosts.host(SOURCE);
        for first in (0..files).step_by(FILES_PER_DIRECTORY as usize) {
            let bytes = FILES_PER_DIRECTORY.min(files - first) * FILE_BYTES;
            host.shell(&format!(
                "mkdir -p {data}/{first}; head -c {bytes} /dev/urandom | split -a 3 -b {FILE_BYTES} - {data}/{first}/"
            ))?;
        }
        host.shell(&format!("head -c {} /dev/urandom >{data}/large", self.blocks * BLOCK_BYTES))?;

        let script = r#"tar -C "$1" -c . | "$2" exec web -- tar -x -C /data; sync"#;
        let mut copy = self.site.hosts.program(EDGE, "bash");
        run(copy.args(["-eo", "pipefail", "-c", script, "fill", &data]).arg(program())).map(drop)
    }

    /// The directory that the peer's container has as `/data` on a host.
    fn peer_data(&self, host: usize) -> PathBuf {
        self.dir.path().join(format!("p{host}/data"))
    }

    fn podman(&self, host: usize, arguments: &[&str]) -> Outcome<String> {
        let storage = Builder::new(&self.dir.path().join(format!("p{host}")))?;
        run(self.site.hosts.program(host, "podman").envs(storage.env()).args(arguments))
    }

    /// Serves the source's directory in the tunnel. The firewall there admits only few ports, so this borrows that of moves.
    fn start_rsync_daemon(&self) -> Outcome<Process> {
        let config = self.dir.path().join("rsyncd.conf");
        let data = self.peer_data(SOURCE);
        let text = format!("reverse lookup = no\n[data]\npath = {}\nuid = 0\ngid = 0\n", data.display());
        fs::write(&config, text).map_err(|error| Failure::new("configure rsync", error))?;

        let mut command = self.site.hosts.program(SOURCE, "rsync");
        command.args(["--daemon", "--no-detach", &format!("--port={MOVE_PORT}"), "--config"]).arg(config);
        Process::start(self.dir.path(), "rsync", &mut command)
    }

    /// The URL of the daemon's directory in the tunnel, if the target reaches it.
    fn rsync_url(&self) -> Option<String> {
        let hosts = &self.site.hosts;
        let address = hosts.tunnel_address(SOURCE)?;
        let url = format!("rsync://[{address}]:{MOVE_PORT}/data/");
        run(hosts.program(TARGET, "rsync").args(["--contimeout=5", "--list-only", &url])).ok()?;
        Some(url)
    }

    /// Moves the peer's container. Its image and its container are on the target before the clock starts.
    fn move_with_rsync(&self) -> Outcome<Times> {
        let hosts = &self.site.hosts;
        for host in [SOURCE, TARGET] {
            let data = self.peer_data(host);
            fs::create_dir_all(&data).map_err(|error| Failure::new("make the peer's directory", error))?;
            // Podman names the image by its path, and refuses the capital letters of a temporary directory.
            let image = self.podman(host, &["pull", "--quiet", "oci:databases:app"])?;
            let volume = format!("--volume={}:/data", data.display());
            self.podman(host, &["create", "--name=app", "--network=host", &volume, image.trim()])?;
        }
        let _daemon = self.start_rsync_daemon()?;
        let url = hosts.wait("rsync to answer through the tunnel", || self.rsync_url())?;
        let mut rsync = hosts.program(TARGET, "rsync");
        rsync.args(["--archive", "--inplace", "--delete", &url]).arg(self.peer_data(TARGET));

        self.podman(SOURCE, &["start", "app"])?;
        let targets = vec![hosts.target(SOURCE, PORT), hosts.target(TARGET, PORT)];
        let client = Client::start(hosts.client(), targets, self.blocks)?;
        let began = Instant::now();
        run(&mut rsync)?;
        let first_copy = began.elapsed();

        self.podman(SOURCE, &["stop", "app"])?;
        run(&mut rsync)?;
        self.podman(TARGET, &["start", "app"])?;
        let pause = client.stop()?;

        for host in [SOURCE, TARGET] {
            self.podman(host, &["rm", "--force", "--time=0", "app"])?;
            run(Command::new("rm").arg("-r").arg(self.peer_data(host)))?;
        }
        run(&mut Command::new("sync"))?;
        Ok(Times { pause, first_copy })
    }

    fn move_with_holdfast(&self) -> Outcome<Times> {
        let hosts = &self.site.hosts;
        let to = Hosts::name(TARGET);
        let client = Client::start(hosts.client(), vec![hosts.target(EDGE, 80)], self.blocks)?;

        let began = Instant::now();
        hosts.run(&[
            "move",
            "--to",
            &to,
            "--rate",
            "unlimited",
            "--max-pause",
            "5m",
            "--yes",
            "--no-wait",
        ])?;
        wait_second_round(&hosts.data(SOURCE).join("agent/pool/mnt"))?;
        let first_copy = began.elapsed();

        hosts.run(&["move", "--wait"])?;
        let pause = client.stop()?;
        assert_eq!(self.site.row("app", "data")?["node"], to.as_str());
        Ok(Times { pause, first_copy })
    }
}

fn manifest(layout: &Path, mebibytes: u64) -> String {
    format!(
        "app = 'app'
image = 'oci:{}:app'
routes = [{{ host = '{PLAIN_HOST}', process = 'web', http.redirect = false }}]
processes.web = {{ memory = '256Mi', ports = [{PORT}], placement.prefer.db = 'yes' }}
volumes = [{{ name = 'data', process = 'web', path = '/data', size = '{}Mi' }}]
",
        layout.display(),
        mebibytes * 5 / 4 + 64
    )
}

/// Waits for the second snapshot of a move in a pool, which the source takes when the target has synced the first round.
/// The move's own progress would be too coarse, because it comes with leases.
fn wait_second_round(subvolumes: &Path) -> Outcome {
    let mut rounds = BTreeSet::new();
    wait_for("the first round of the move to end", TIMEOUT, || second_round(subvolumes, &mut rounds))
}

/// Adds the snapshots of rounds to those that were seen before, and succeeds once there are two.
fn second_round(subvolumes: &Path, seen: &mut BTreeSet<OsString>) -> Option<()> {
    let names = fs::read_dir(subvolumes).ok()?.flatten().map(|entry| entry.file_name());
    seen.extend(names.filter(|name| name.to_string_lossy().contains(".round-")));
    if seen.len() < 2 { None } else { Some(()) }
}

fn median_ms(times: &[Times], part: fn(&Times) -> Duration) -> f64 {
    let mut durations: Vec<Duration> = times.iter().map(part).collect();
    durations.sort_unstable();
    durations[durations.len() / 2].as_millis() as f64
}

fn ratio(ours: f64, other: f64) -> f64 {
    (ours / other * 100.0).round() / 100.0
}

fn variable(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn main() -> Outcome {
    // Do nothing under `cargo test --benches`.
    if !env::args().any(|argument| argument == "--bench") {
        return Ok(());
    }
    bench::isolate();
    let large_mib = variable("HOLDFAST_BENCH_MIB", LARGE_MIB);
    let small_mib = large_mib / SMALL_DIVISOR;

    // Each move has a new cluster, so that nothing is cached on its target and no hashes of an earlier move are computed.
    let mut peer = Vec::new();
    let mut large = Vec::new();
    let mut small = Vec::new();
    for _ in 0..variable("HOLDFAST_BENCH_ROUNDS", ROUNDS) {
        let fixture = Fixture::new(large_mib)?;
        peer.push(fixture.move_with_rsync()?);
        large.push(fixture.move_with_holdfast()?);
        drop(fixture);
        small.push(Fixture::new(small_mib)?.move_with_holdfast()?);
    }
    eprintln!("rsync: {peer:.2?}\nlarge: {large:.2?}\nsmall: {small:.2?}");

    let pause = median_ms(&large, |times| times.pause);
    let peer_pause = median_ms(&peer, |times| times.pause);
    let small_pause = median_ms(&small, |times| times.pause);
    let first_copy = median_ms(&large, |times| times.first_copy);
    let peer_first_copy = median_ms(&peer, |times| times.first_copy);
    let report = json!({
        "what": "a move of an app that writes, beside rsync and Podman over the same tunnel",
        "large_mib": large_mib,
        "small_mib": small_mib,
        "pause_ms": pause,
        "pause_rsync_ms": peer_pause,
        "pause_ratio": ratio(pause, peer_pause),
        "pause_ratio_at_most": 0.25,
        "pause_small_ms": small_pause,
        "pause_to_small_ratio": ratio(pause, small_pause),
        "pause_to_small_ratio_at_most": 1.5,
        "first_copy_ms": first_copy,
        "first_copy_rsync_ms": peer_first_copy,
        "first_copy_ratio": ratio(first_copy, peer_first_copy),
        "first_copy_ratio_at_most": 1.1,
    });
    bench::report("moves", &report);
    Ok(())
}
