//! From a client's command to the first answer on another host, beside Podman: a release with one changed line, the
//! same over a slow link, and a Compose file with four services. Needs the packages of `scripts/setup.sh long`. Writes
//! `stacks.json`. `HOLDFAST_ROUNDS` sets the number of rounds.
//!
//! ```text
//!   client ──► server ──────────────► host     holdfast apply
//!          ──► Debian's registry ──► peer     podman push; podman pull, podman run
//! ```
//!
//! Each is a network namespace. Answers are requested on the host that gives them, so they do not cross the link.

use holdfast_testkit::{Builder, Hosts, Registry, bench, clean_command, image::run, net::Host};
use serde_json::{Value, json};
use std::{
    env, fs,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    path::PathBuf,
    process::Command,
    thread,
    time::{Duration, Instant},
};

const SERVER: usize = 0;
const HOST: usize = 1;
const PEER: usize = 2;
const REGISTRY: usize = 3;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/stacks");
const PACKAGES: [&str; 5] =
    ["python3-django", "python3-celery", "python3-psycopg2", "python3-redis", "gunicorn"];
/// Stands for the app's own code, which is in the layer that changes.
const CODE: &str = "/usr/lib/python3/dist-packages/django/contrib";
const ROUNDS: usize = 3;
/// How long an answer may take before it counts as failed.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

struct Fixture {
    registry: Registry,
    hosts: Hosts,
    /// The client's Podman.
    builder: Builder,
    /// The peer's Podman.
    peer: Builder,
}

/// One deploy.
#[derive(Clone, Copy)]
struct Measurement {
    first_answer_ms: f64,
    /// Sent and received by the client until its commands ended, with all headers.
    link_bytes: f64,
}

/// A page that is requested on a host's loopback address until it has a text.
struct Page<'a> {
    host: usize,
    port: u16,
    name: &'a str,
    text: &'a str,
}

impl Page<'_> {
    fn is_served(&self) -> io::Result<bool> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(
            format!("GET / HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n\r\n", self.name).as_bytes(),
        )?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response.contains(self.text))
    }
}

impl Fixture {
    /// Call it on the client.
    fn new(mut hosts: Hosts) -> Self {
        hosts.separate_disks().expect("directories");
        let machine = hosts.host(REGISTRY);
        let dir = hosts.data(REGISTRY);
        let registry = machine.inside(|| Registry::start_at(&dir, machine.address())).expect("a registry");
        registry.add_debian(&PACKAGES).expect("the base image");
        for image in ["nginx:stable", "postgres:17", "redis:7"] {
            registry.add_stand_in(image).expect("a stand-in");
        }
        hosts.use_mirror(&registry).expect("written");
        hosts.add_flags(SERVER, &["--without-agent", "--node-lease", "1m"]);
        for index in [SERVER, HOST] {
            hosts.start(index).and_then(|()| hosts.wait_ready(index)).expect("a host");
        }
        let [builder, peer] = [hosts.client_dir(), hosts.data(PEER)].map(|dir| {
            let builder = Builder::new(&dir).expect("a builder");
            builder.use_mirror(&registry).expect("written");
            builder
        });
        let fixture = Self { registry, hosts, builder, peer };
        for (from, to) in [(format!("{FILES}/."), ""), (CODE.to_owned(), "release/app")] {
            run(Command::new("cp").args(["-r", &from]).arg(fixture.folder(to))).expect("copied");
        }
        fixture
    }

    fn folder(&self, name: &str) -> PathBuf {
        self.hosts.client_dir().join(name)
    }

    fn holdfast(&self, folder: &str, arguments: &[&str]) -> Command {
        let mut command = self.hosts.on_client(&self.folder(folder)).expect("a context");
        command.args(arguments).envs(self.builder.env()).env("HOLDFAST_BUILDER", "podman");
        command
    }

    fn podman(&self, arguments: &[&str]) -> Command {
        let mut command = clean_command("podman");
        command.args(arguments).envs(self.builder.env()).current_dir(self.folder("release"));
        command
    }

    fn on_peer(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = self.hosts.program(PEER, program);
        command.args(arguments).envs(self.peer.env()).current_dir(self.folder("stack"));
        command
    }

    /// Runs commands one after the other, and meanwhile waits for the page.
    fn measure<const N: usize>(&self, commands: [Command; N], page: &Page<'_>) -> Measurement {
        let host = self.hosts.host(page.host);
        let bytes_before = link_bytes(self.hosts.client());
        let start = Instant::now();
        let poll = || {
            while !page.is_served().unwrap_or(false) {
                assert!(start.elapsed() < TIMEOUT, "no answer with {:?}", page.text);
                thread::sleep(POLL_INTERVAL);
            }
            start.elapsed().as_secs_f64() * 1000.0
        };
        let first_answer_ms = thread::scope(|scope| {
            let answer = scope.spawn(|| host.inside(poll));
            for mut command in commands {
                run(&mut command).expect("it succeeds");
            }
            answer.join().expect("an answer")
        });
        Measurement { first_answer_ms, link_bytes: link_bytes(self.hosts.client()) - bytes_before }
    }

    /// The name of a release's image in Debian's registry.
    fn reference(&self, release: usize) -> String {
        format!("{}/shop:{release}", self.registry.address())
    }

    /// Builds a release, and deploys it with Holdfast and with Podman.
    fn release(&self, release: usize) -> [Measurement; 2] {
        let image = format!("shop:{release}");
        let remote = self.reference(release);
        let app = format!(
            "def application(environ, start_response):\n    start_response('200 OK', [])\n    \
             return [b'release {release}.']\n"
        );
        let manifest = format!(
            "app = \"shop\"\nimage = \"local:{image}\"\ndeploy.stable = \"1s\"\nprocesses.web.ports = [8000]\n\
             routes = [{{ process = \"web\" }}]\n"
        );
        fs::write(self.folder("release/app/main.py"), app).expect("written");
        fs::write(self.folder("release/holdfast.toml"), manifest).expect("written");
        run(&mut self.podman(&["build", "--quiet", "--tag", &image, "."])).expect("built");

        let text = format!("release {release}.");
        let page = Page { host: HOST, port: 80, name: "shop.localhost", text: &text };
        let allowed = format!("local:{image}");
        let ours = self.measure([self.holdfast("release", &["apply", "--yes", "--allow", &allowed])], &page);
        let commands = [
            self.podman(&["push", "--quiet", "--tls-verify=false", &image, &remote]),
            self.on_peer("podman", &["pull", "--quiet", "--tls-verify=false", &remote]),
            self.on_peer("podman", &["run", "--detach", "--network", "host", "--name", "shop", &remote]),
        ];
        let peers = self.measure(commands, &Page { host: PEER, port: 8000, ..page });
        run(&mut self.on_peer("podman", &["rm", "--force", "--time", "0", "shop"])).expect("removed");
        [ours, peers]
    }

    /// The size of a release's last layer, as Podman compressed it.
    fn layer_bytes(&self, release: usize) -> f64 {
        let image = format!("docker://{}", self.reference(release));
        let manifest = run(Command::new("skopeo").args(["inspect", "--raw", "--tls-verify=false", &image]));
        let manifest: Value = serde_json::from_str(&manifest.expect("a manifest")).expect("JSON");
        manifest["layers"].as_array().and_then(|layers| layers.last()?["size"].as_f64()).expect("a layer")
    }

    /// Starts the four services with an empty volume, with Holdfast and with Podman, and removes them.
    fn stack(&self, round: usize) -> [Measurement; 2] {
        let env = format!("r{round}");
        let name = format!("stack--{env}.localhost");
        let page = Page { host: HOST, port: 80, name: &name, text: "all four" };
        let apply = ["apply", "--yes", "--publish", "8080", "--env", &env, "--expires", "1h"];
        let ours = self.measure([self.holdfast("stack", &apply)], &page);
        run(&mut self.holdfast("stack", &["envs", "delete", &env, "--app", "stack"])).expect("deleted");
        let has_ended = || self.hosts.running_app("stack").is_empty().then_some(());
        self.hosts.wait("the stack to end", has_ended).expect("it ends");

        let up = self.on_peer("podman-compose", &["-p", &env, "up", "--detach"]);
        let peers = self.measure([up], &Page { host: PEER, port: 8080, ..page });
        run(&mut self.on_peer("podman-compose", &["-p", &env, "down", "-t", "0", "-v"])).expect("removed");
        [ours, peers]
    }

    fn report(&self, rounds: usize) -> Value {
        // Round 0 of each kind fills the caches.
        self.release(0);
        let fast: Vec<_> = (1..=rounds).map(|release| self.release(release)).collect();
        let client = self.hosts.client();
        client
            .shell("tc qdisc add dev eth0 root tbf rate 20mbit burst 32kb latency 100ms")
            .expect("a slow link");
        let slow: Vec<_> = (1..=rounds).map(|round| self.release(rounds + round)).collect();
        client.shell("tc qdisc del dev eth0 root").expect("a fast link");
        self.stack(0);
        let stacks: Vec<_> = (1..=rounds).map(|round| self.stack(round)).collect();

        let size = run(&mut self.podman(&["image", "inspect", "--format", "{{.Size}}", "shop:0"]));
        let size: u64 = size.expect("an image").trim().parse().expect("a number");
        let layer = self.layer_bytes(2 * rounds);
        let [bytes, podman_bytes] = medians(&slow, |it| it.link_bytes);
        let mut report = json!({
            "what": "from the client's command to the first answer, in milliseconds, beside Podman",
            "image_mb": size / 1_000_000,
            "layer_bytes": layer,
            "slow_link_bytes": bytes,
            "slow_link_podman_bytes": podman_bytes,
            "slow_link_bytes_per_layer_byte": ratio(bytes, layer),
        });
        for (name, measurements) in [("changed_line", fast), ("slow_link", slow), ("stack", stacks)] {
            let [ours, peers] = medians(&measurements, |it| it.first_answer_ms);
            report[format!("{name}_ms")] = ours.into();
            report[format!("{name}_podman_ms")] = peers.into();
            report[format!("{name}_ratio")] = ratio(ours, peers).into();
        }
        report
    }
}

/// The bytes that a machine has received and sent.
fn link_bytes(host: &Host) -> f64 {
    let sum = host.shell("awk '$1 == \"eth0:\" { printf \"%.0f\", $2 + $10 }' /proc/net/dev");
    sum.expect("counters").parse().expect("a number")
}

/// Holdfast's median and Podman's.
fn medians(rounds: &[[Measurement; 2]], figure: fn(Measurement) -> f64) -> [f64; 2] {
    [0, 1].map(|side| {
        let mut figures: Vec<f64> = rounds.iter().map(|round| figure(round[side])).collect();
        figures.sort_by(f64::total_cmp);
        figures[figures.len() / 2].round()
    })
}

fn ratio(one: f64, other: f64) -> f64 {
    (one / other * 100.0).round() / 100.0
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !env::args().any(|argument| argument == "--bench") {
        return;
    }
    bench::isolate();
    let rounds = env::var("HOLDFAST_ROUNDS").map_or(ROUNDS, |text| text.parse().expect("a number"));
    let dir = tempfile::tempdir().expect("a directory");
    let hosts = Hosts::new(&holdfast_testkit::program(), dir.path(), REGISTRY + 1).expect("a network");
    let client = hosts.client().clone();
    bench::report("stacks", &client.inside(|| Fixture::new(hosts).report(rounds)));
}
