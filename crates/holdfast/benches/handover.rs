//! The downtime of PostgreSQL with a volume during a redeploy: from the last login to the old instance to the
//! first login to the new one, through the edge. The baseline is `podman stop && podman run` with a bind
//! mount and host networking. Needs the agent's prerequisites and `podman`. Writes `handover.json`.

use holdfast_testkit::{Database, Platform, image::run, wait_for};
use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::chown,
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
    time::{Duration, Instant},
};

const ROUNDS: usize = 9;
const DATABASE: Database = Database::Postgres;
/// The uid and gid of the image's user.
const OWNER: Option<u32> = Some(70);
/// The pause between two connections.
const PAUSE: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Whether a login succeeds. While starting or stopping, PostgreSQL accepts the connection but returns an
/// error.
fn logs_in(port: u16) -> Option<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0").ok()?;
    let mut answer = [0];
    stream.read_exact(&mut answer).ok().filter(|()| answer == *b"R")?;
    stream.write_all(b"X\0\0\0\x04").ok()
}

/// The longest time between two logins while `redeploy` runs, in milliseconds.
fn gap(port: u16, redeploy: impl FnOnce() + Send) -> f64 {
    wait_for("PostgreSQL", TIMEOUT, || logs_in(port)).expect("it runs");
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let mut last = Instant::now();
        let mut longest = Duration::ZERO;
        scope.spawn(|| {
            redeploy();
            is_done.store(true, SeqCst);
        });
        loop {
            assert!(last.elapsed() < TIMEOUT, "PostgreSQL does not come back");
            let is_last = is_done.load(SeqCst);
            if logs_in(port).is_some() {
                longest = longest.max(last.elapsed());
                last = Instant::now();
                if is_last {
                    return longest.as_secs_f64() * 1000.0;
                }
            }
            thread::sleep(PAUSE);
        }
    })
}

fn podman(dir: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new("podman");
    command.arg("--root").arg(dir.join("storage")).arg("--runroot").arg(dir.join("state"));
    command.args(["--storage-driver", "overlay", "--cgroup-manager", "cgroupfs"]);
    run(command.current_dir(dir).args(arguments)).expect("podman is installed by scripts/setup.sh")
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2].round()
}

/// The downtimes of Holdfast and of Podman, measured alternately.
fn measure(dir: &Path) -> (Vec<f64>, Vec<f64>) {
    let layout = dir.join("images");
    let data = dir.join("data");
    DATABASE.build(&layout).expect("an image");
    let mut platform = Platform::new(&holdfast_testkit::program(), dir).expect("a platform");
    platform.start().expect("it starts");
    let apply = |release: usize| {
        let manifest = DATABASE.manifest(&layout, platform.tcp_port(), &release.to_string());
        platform.apply(&manifest).expect("runs").executed().expect("applied");
    };
    assert!(TcpStream::connect(("127.0.0.1", DATABASE.port())).is_err(), "PostgreSQL's port is in use");
    fs::create_dir(&data).and_then(|()| chown(&data, OWNER, OWNER)).expect("a directory");
    let image = podman(dir, &["pull", "--quiet", &format!("oci:images:{}", DATABASE.name())]);
    let start = |release: usize| {
        let name = format!("--name=r{release}");
        let volume = format!("{}:{}", data.display(), DATABASE.path());
        // Higher limits are rejected on machines where root's hard limits are low.
        let limits = ["--ulimit", "nofile=10000:10000", "--ulimit", "nproc=10000:10000"];
        let run = ["run", "--detach", "--network", "host", &name, "--volume", &volume];
        podman(dir, &[&run[..], &limits, &[image.trim()]].concat());
    };
    apply(0);
    start(0);
    let round = |release: usize| {
        let ours = gap(platform.tcp_port(), || apply(release));
        let peers = gap(DATABASE.port(), || {
            podman(dir, &["stop", &format!("r{}", release - 1)]);
            start(release);
        });
        (ours, peers)
    };
    let gaps = (1..=ROUNDS).map(round).unzip();
    podman(dir, &["rm", "--all", "--force"]);
    platform.stop().expect("it ends");
    gaps
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let dir = tempfile::Builder::new().prefix("holdfast-gap-").tempdir().expect("a directory");
    let (ours, peers) = measure(dir.path());
    let ours = median(ours);
    let peers = median(peers);
    let report = serde_json::json!({
        "what": "without connections in a redeploy of PostgreSQL with a volume, in milliseconds, beside podman stop and run",
        "gap_ms": ours,
        "gap_podman_ms": peers,
        "gap_ratio": (ours / peers * 100.0).round() / 100.0,
    });
    holdfast_testkit::bench::report("handover", &report);
}
