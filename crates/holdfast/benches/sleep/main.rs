//! What waking adds to the start of an app, beside Podman, and the memory that sleeping apps cost. Needs the packages of
//! `scripts/setup.sh long`. Writes `sleep.json`. The argument `wake` or `memory` runs only that part.
//!
//! Each app answers with the time that its own start has taken. All the rest until its first answer counts as added, on both
//! sides, and so does the start of the database.

use holdfast_testkit::{
    Builder, Hosts, Platform, Registry, bench, get_from_host,
    image::{build_healthy, run},
    net::Host,
    program, wait_for,
};
use serde_json::{Value, json};
use std::{
    env, fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

const HOST: usize = 0;
const PEER: usize = 1;
const REGISTRY: usize = 2;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/sleep");
const PACKAGES: [&str; 5] = ["nodejs", "node-express", "python3-django", "python3-psycopg2", "gunicorn"];
const ROUNDS: usize = 7;
const SLEEPERS: usize = 500;
/// The apps that are deployed at a time.
const PARALLEL_DEPLOYS: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a host is left alone after a stop, and before its memory is measured.
const AFTER_STOP: Duration = Duration::from_secs(1);
const SETTLE: Duration = Duration::from_secs(30);

/// Sends one request. Returns the milliseconds that the app names as its own, if it has answered.
fn own_ms(port: u16, host: &str) -> Option<f64> {
    let mut stream = TcpStream::connect_timeout(&([127, 0, 0, 1], port).into(), POLL_INTERVAL).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(format!("GET / HTTP/1.0\r\nhost: {host}\r\n\r\n").as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    response.split_once("\r\n\r\nown ")?.1.trim().parse().ok()
}

/// The milliseconds that a command of Podman adds to the start of an app.
fn added_by_peer(peer: &Host, mut start: Command) -> f64 {
    let began = Instant::now();
    thread::scope(|scope| {
        scope.spawn(move || run(&mut start).expect("it starts"));
        peer.inside(|| {
            loop {
                if let Some(own) = own_ms(8080, "localhost") {
                    return began.elapsed().as_secs_f64() * 1000.0 - own;
                }
                assert!(began.elapsed() < TIMEOUT, "no answer under Podman");
                thread::sleep(POLL_INTERVAL);
            }
        })
    })
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2].round()
}

fn ratio(one: f64, other: f64) -> f64 {
    (one / other * 100.0).round() / 100.0
}

/// Wakes the app of a folder with a request, and starts it with this command line of Podman, in turns.
fn wake(hosts: &Hosts, podman: &Builder, app: &str, start: &str) -> Value {
    let folder = Path::new(FILES).join(app);
    let on_peer = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let mut command = hosts.program(PEER, words[0]);
        command.args(&words[1..]).envs(podman.env()).current_dir(&folder);
        command
    };
    let file = folder.join("compose.yaml").display().to_string();
    hosts.run(&["apply", "-f", &file, "--yes", "--publish", "8080"]).expect("deployed");
    added_by_peer(hosts.host(PEER), on_peer("podman-compose up --detach"));
    let mut ours = Vec::new();
    let mut peers = Vec::new();
    for _ in 0..ROUNDS {
        run(&mut on_peer("podman-compose stop")).expect("stopped");
        let fall_asleep = || {
            hosts
                .wait("the app to sleep", || hosts.running(HOST).is_empty().then_some(()))
                .expect("it sleeps");
            thread::sleep(AFTER_STOP);
        };
        fall_asleep();
        let began = Instant::now();
        let own = hosts
            .host(HOST)
            .inside(|| own_ms(80, &format!("{app}.localhost")))
            .expect("the first request is answered");
        ours.push(began.elapsed().as_secs_f64() * 1000.0 - own);
        fall_asleep();
        peers.push(added_by_peer(hosts.host(PEER), on_peer(start)));
    }
    run(&mut on_peer("podman-compose down -t 0 -v")).expect("removed");
    let [ours, peers] = [ours, peers].map(median);
    json!({ "added_ms": ours, "podman_added_ms": peers, "ratio": ratio(ours, peers) })
}

fn wakes(dir: &Path) -> Value {
    let mut hosts = Hosts::new(&program(), dir, REGISTRY + 1).expect("a network");
    let machine = hosts.host(REGISTRY).clone();
    machine.inside(|| {
        let registry = Registry::start_at(&hosts.data(REGISTRY), machine.address()).expect("a registry");
        registry
            .add_debian(&PACKAGES)
            .and_then(|()| registry.add_stand_in("postgres:17"))
            .expect("the images");
        hosts.use_mirror(&registry).expect("written");
        hosts.start(HOST).and_then(|()| hosts.wait_ready(HOST)).expect("a host");
        let podman = Builder::new(&hosts.data(PEER)).expect("settings");
        podman.use_mirror(&registry).expect("written");
        json!({
            "node": wake(&hosts, &podman, "node", "podman start node"),
            "django_with_postgres": wake(&hosts, &podman, "django", "podman-compose start"),
        })
    })
}

/// The proportional set size of all processes of Holdfast, in MiB. Its helpers are started as `/proc/self/exe`.
fn holdfast_mib() -> f64 {
    let kib = |entry: fs::DirEntry| {
        entry.file_name().to_str()?.parse::<u32>().ok()?;
        let name = fs::read_to_string(entry.path().join("comm")).ok()?;
        let sums = fs::read_to_string(entry.path().join("smaps_rollup")).ok()?;
        let kib: f64 = sums.split_once("\nPss:")?.1.split_whitespace().next()?.parse().ok()?;
        ["holdfast", "exe", "conmon"].iter().any(|own| name.starts_with(own)).then_some(kib)
    };
    (fs::read_dir("/proc").expect("Linux").flatten().filter_map(kib).sum::<f64>() / 1024.0).round()
}

fn memory(dir: &Path) -> Value {
    let layout = dir.join("image");
    build_healthy(&layout, "unused.example").expect("an image");
    let mut platform = Platform::new(&program(), &dir.join("sleepers")).expect("a platform");
    platform.run_agent_with(&["--memory", "1536Mi"]);
    platform.start().expect("server, agent and edge");
    let deploy = |number: usize, sleep_after: &str| {
        let manifest = format!(
            "app = \"app{number}\"\nimage = \"oci:{}:v1\"\nsleep_after = {sleep_after}\ndeploy.stable = \"100ms\"\n\
             processes.web = {{ memory = \"64Mi\", ports = [8080] }}\nroutes = [{{ process = \"web\" }}]\n",
            layout.display()
        );
        platform.run_with_input(&["apply", "-f", "-", "--yes"], &manifest);
    };
    deploy(SLEEPERS, "false");
    thread::sleep(SETTLE);
    let one = holdfast_mib();
    thread::scope(|scope| {
        for first in 0..PARALLEL_DEPLOYS {
            scope.spawn(move || {
                (first..SLEEPERS).step_by(PARALLEL_DEPLOYS).for_each(|number| deploy(number, "\"1s\""))
            });
        }
    });
    wait_for("the apps to sleep", TIMEOUT, || (platform.running().len() == 1).then_some(()))
        .expect("they sleep");
    thread::sleep(SETTLE);
    let all = holdfast_mib();
    let first_answer_ms = |number: usize| {
        let began = Instant::now();
        let answer = get_from_host(platform.http_port(), &format!("app{number}.localhost"), "/", TIMEOUT);
        assert_eq!(answer.expect("an answer").status, 200);
        began.elapsed().as_secs_f64() * 1000.0
    };
    let wake_ms = median((0..ROUNDS).map(first_answer_ms).collect());
    json!({ "one_app_mib": one, "with_500_asleep_mib": all, "ratio": ratio(all, one), "first_answer_among_500_ms": wake_ms })
}

fn main() {
    let is_given = |word: &str| env::args().any(|argument| argument == word);
    // Do nothing under `cargo test --benches`.
    if !is_given("--bench") {
        return;
    }
    bench::isolate();
    let dir = tempfile::tempdir().expect("a directory");
    let mut report = json!({ "what": "sleeping apps: the time that waking adds, and their memory" });
    if !is_given("memory") {
        report["wake"] = wakes(dir.path());
    }
    if !is_given("wake") {
        report["memory"] = memory(dir.path());
    }
    bench::report("sleep", &report);
}
