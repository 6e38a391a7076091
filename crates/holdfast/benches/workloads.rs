//! A real host with its firewall and many instances: CPU at rest, the time to deploy 20 apps at once, the cost of a
//! request to an app on `0.0.0.0`, service addresses, `exec` and `run`, and the start of a container. CPU is that of all of
//! Holdfast's processes. Writes `workloads.json`. An argument selects the rows whose names contain it.
//!
//! With `HOLDFAST_BEFORE=PROGRAM`, the first two and the start are also measured with that older build.

#[allow(dead_code, reason = "shared with the benchmark of the edge")]
#[path = "edge/loads.rs"]
mod loads;

use holdfast_testkit::{Authority, Cli, Platform, Process, Programs, Role, Target, free_ports, get_blocking};
use loads::Load;
use serde_json::{Map, Value, json};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

const APPS: usize = 20;
const ROUNDS: usize = 5;
/// Commands that are timed of each program.
const COMMANDS: usize = 21;
/// How long a host is left alone before its CPU at rest is measured, and how long that takes.
const SETTLE: Duration = Duration::from_secs(10);
const REST: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(30);
const SITE: &str = "site.test";

const NGINX: &str = "daemon off; master_process off; user root; pid /tmp/pid; events {}
    http { access_log off; keepalive_requests 100000000; server { listen 0.0.0.0:8080; return 200 ok; } }";

/// What `edge/loads.rs` needs.
mod proxies {
    pub const HOST: &str = "localhost";

    pub fn pinned(program: &str, _: bool) -> std::process::Command {
        std::process::Command::new(program)
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    (values[values.len() / 2] * 1000.0).round() / 1000.0
}

/// The CPU seconds of all processes whose name begins so, with their ended children.
fn cpu_seconds(names: &[&str]) -> f64 {
    let ticks = |entry: fs::DirEntry| {
        entry.file_name().to_str()?.parse::<u32>().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let (name, fields) = stat.split_once(" (")?.1.rsplit_once(") ")?;
        let ticks = fields.split(' ').skip(11).take(4).filter_map(|ticks| ticks.parse::<f64>().ok());
        names.iter().any(|own| name.starts_with(own)).then(|| ticks.sum::<f64>())
    };
    fs::read_dir("/proc").expect("Linux").flatten().filter_map(ticks).sum::<f64>() / 100.0
}

fn holdfast_cpu_seconds() -> f64 {
    // Helpers are started as `/proc/self/exe`.
    cpu_seconds(&["holdfast", "exe", "conmon"])
}

fn host(program: &Path, dir: &Path) -> Platform {
    let mut platform = Platform::new(program, dir).expect("a platform");
    platform.run_agent_with(&["--memory", "64Gi", "--cpu", "64"]);
    platform.start().expect("server, agent and edge");
    platform
}

/// In the words that older builds read too.
fn manifest(app: &str, image: &str, replicas: usize) -> String {
    format!(
        r#"schema = 1
        app = "{app}"
        image.ref = "{image}"
        deploy = {{ stable = "100ms", deadline = "20m" }}
        [processes.web]
        memory = "32Mi"
        replicas = {replicas}
        ports = [{{ name = "http", port = 8080, protocol = "http" }}]
        health = {{ type = "http", port = "http", path = "/", grace = "10m" }}
        "#
    )
}

/// Deploys [`APPS`] apps at once. Returns the seconds until all are ready, and then the cores that Holdfast uses at rest.
fn density(program: &Path, dir: &Path, image: &str, instances: usize) -> [f64; 2] {
    let mut platform = host(program, dir);
    let began = Instant::now();
    std::thread::scope(|scope| {
        for app in 0..APPS {
            let platform = &platform;
            let text = manifest(&format!("app{app}"), image, instances / APPS);
            scope.spawn(move || {
                platform.run_with_input(&["apply", "-f", "-", "--yes", "--timeout", "20m"], &text)
            });
        }
    });
    let deployed = began.elapsed();
    assert_eq!(platform.running().len(), instances);
    std::thread::sleep(SETTLE);
    let before = holdfast_cpu_seconds();
    std::thread::sleep(REST);
    let cores = (holdfast_cpu_seconds() - before) / REST.as_secs_f64();
    platform.stop().expect("it stops");
    [deployed.as_secs_f64(), cores]
}

/// The figures of [`density`], and their ratios to those of an older build.
fn density_row(program: &Path, before: Option<&Path>, dir: &Path, image: &str, instances: usize) -> Value {
    let measure =
        |program, name| density(program, &dir.join(format!("{name}-{instances}")), image, instances);
    let named = |figures: [f64; 2]| {
        let [seconds, cores] = figures.map(|figure| (figure * 10_000.0).round() / 10_000.0);
        json!({ "seconds to deploy": seconds, "cores at rest": cores })
    };
    let own = measure(program, "now");
    let mut row = named(own);
    if let Some(before) = before.map(|program| measure(program, "before")) {
        row["before"] = named(before);
        row["ratio"] = named([0, 1].map(|nth| own[nth] / before[nth]));
    }
    row
}

/// The IPv4 address of the instance.
fn address(platform: &Platform) -> String {
    let output = platform.run(&["exec", "--app", "site", "web", "--", "hostname", "-i"]).stdout;
    output.split_whitespace().find(|word| word.contains('.')).expect("an address").to_owned()
}

/// CPU for an HTTPS request, beside HAProxy before the same instance.
fn requests(platform: &Platform, dir: &Path, authority: &Authority) -> Value {
    let [port] = free_ports().expect("a port");
    let both = ["cert.pem", "key.pem"].map(|name| fs::read_to_string(dir.join(name)).expect("a file"));
    fs::write(dir.join("both.pem"), both.concat()).expect("a file");
    let config = format!(
        "defaults\n timeout connect 2s\n timeout client 75s\n timeout server 75s\nlisten https\n mode http\n \
         bind 127.0.0.1:{port} ssl crt both.pem\n http-reuse always\n option forwardfor\n server app {}:8080\n",
        address(platform)
    );
    fs::write(dir.join("haproxy.cfg"), config).expect("a file");
    let mut haproxy = Command::new(holdfast_testkit::bench::peer("haproxy"));
    haproxy.args(["-db", "-f", "haproxy.cfg"]).current_dir(dir);
    let mut haproxy = Process::start(dir, "haproxy", &mut haproxy).expect("HAProxy starts");
    let ports = [platform.tls_port(), port];
    for port in ports {
        let target = Target::tls(port, SITE, authority.der()).expect("a client");
        let answer = || get_blocking(&target, "/", TIMEOUT).ok().filter(|answer| answer.status == 200);
        haproxy.wait_until("an answer", TIMEOUT, answer).expect("it serves");
    }
    let ratio = |_| {
        let cpu = || [holdfast_cpu_seconds(), cpu_seconds(&["haproxy"])];
        let load = |port| Load::h2load(&["--h1"], &format!("https://{SITE}:{port}/"));
        let before = cpu();
        let done = loads::in_turns(ports.into_iter().map(load));
        let after = cpu();
        let [own, peer] = [0, 1].map(|nth| (after[nth] - before[nth]) / done[nth].requests);
        own / peer
    };
    json!({ "ratio to HAProxy": median((0..ROUNDS).map(ratio).collect()) })
}

/// Requests per second from another instance through the service address, beside the instance's own address. Both
/// names resolve to IPv6 first, which is translated for nginx; the second ratio includes that cost.
fn service_address(platform: &Platform) -> Value {
    let rate = |host: &str| {
        let url = format!("http://{host}:8080/");
        let output =
            platform.run(&["exec", "--app", "site", "client", "--", "wrk", "-t1", "-c32", "-d1", &url]);
        let rate =
            output.stdout.split_once("Requests/sec:").and_then(|(_, rest)| rest.split_whitespace().next());
        rate.and_then(|rate| rate.parse::<f64>().ok()).expect(&output.stdout)
    };
    let ipv4 = address(platform);
    let round = |_| {
        let [own, service, own_ipv4] = ["all.web.internal", "web", ipv4.as_str()].map(rate);
        (service / own, service / own_ipv4)
    };
    let (own, own_ipv4) = (0..COMMANDS).map(round).unzip();
    json!({ "ratio to its own address": median(own), "ratio to its IPv4 address": median(own_ipv4) })
}

/// Milliseconds of `exec` and `run`, beside Podman's.
fn commands(platform: &Platform, dir: &Path) -> Value {
    let podman = |arguments: &[&str]| {
        let mut command = Command::new("podman");
        command
            .current_dir(dir)
            .arg("--root")
            .arg(dir.join("storage"))
            .arg("--runroot")
            .arg(dir.join("state"));
        command.args(["--storage-driver", "overlay", "--cgroup-manager", "cgroupfs"]).args(arguments);
        Cli::run(&mut command, "").expect("podman starts").success().stdout
    };
    // Higher limits are rejected on machines where root's hard limits are low.
    let run = ["run", "--ulimit", "nofile=10000:10000", "--ulimit", "nproc=10000:10000"];
    // Podman names the image by its path, and refuses the capital letters of a temporary directory.
    let id = podman(&["pull", "--quiet", "oci:image:1"]);
    podman(&[&run[..], &["--detach", "--name", "site", id.trim()]].concat());
    let compare = |verb: &str, peer: &[&str]| {
        let timed = |command: &dyn Fn()| {
            let began = Instant::now();
            command();
            began.elapsed().as_secs_f64() * 1000.0
        };
        let own = || drop(platform.run(&[verb, "--app", "site", "web", "--", "true"]));
        let (own, peer) = (0..COMMANDS).map(|_| (timed(&own), timed(&|| drop(podman(peer))))).unzip();
        let own = median(own);
        let peer = median(peer);
        json!({ "ms": own, "podman ms": peer, "ratio": median(vec![own / peer]) })
    };
    let exec = compare("exec", &["exec", "site", "true"]);
    let run = compare("run", &[&run[..], &["--rm", id.trim(), "true"]].concat());
    podman(&["rm", "--force", "--time", "0", "site"]);
    json!({ "exec": exec, "run": run })
}

/// Deploys a new app, and returns the milliseconds from the agent's first file for its instance until its program has run.
fn start_ms(platform: &Platform, app: &str, image: &str) -> f64 {
    let text = format!(
        "app = \"{app}\"\nimage = \"{image}\"\ndeploy.stable = \"100ms\"\n[processes.web]\nmemory = \"32Mi\"\n\
         command = [\"sh\", \"-c\", \": > /{app}; exec sleep 1d\"]\n"
    );
    platform.run_with_input(&["apply", "-f", "-", "--yes"], &text);
    let instances = fs::read_dir(platform.data(Role::Agent).join("instances")).expect("a directory");
    let took = instances.flatten().find_map(|dir| {
        let ran = fs::metadata(dir.path().join("disk/scratch").join(app)).ok()?.modified().ok()?;
        ran.duration_since(dir.metadata().ok()?.created().ok()?).ok()
    });
    took.expect("its program has run").as_secs_f64() * 1000.0
}

/// The start of a container in a new environment, in turns with an older build, and the disk space that images gain by
/// all environments after the first.
fn container_start(programs: &[&PathBuf], dir: &Path, image: &str) -> Value {
    let start = |(nth, program): (usize, &&PathBuf)| host(program, &dir.join(format!("start-{nth}")));
    let mut platforms: Vec<Platform> = programs.iter().enumerate().map(start).collect();
    let round = |number: usize| -> Vec<f64> {
        platforms.iter().map(|platform| start_ms(platform, &format!("app{number}"), image)).collect()
    };
    let images_kib = || {
        let mut du = Command::new("du");
        let output = Cli::run(du.arg("-sk").arg(platforms[0].data(Role::Agent).join("images")), "")
            .expect("du starts");
        output.stdout.split_whitespace().next().and_then(|kib| kib.parse::<i64>().ok()).expect("a size")
    };
    let _pulls_the_image = round(0);
    let first_kib = images_kib();
    let rounds: Vec<Vec<f64>> = (1..=COMMANDS).map(round).collect();
    let ms: Vec<f64> =
        (0..programs.len()).map(|nth| median(rounds.iter().map(|it| it[nth]).collect())).collect();
    let row = json!({
        "ms": ms[0],
        "ms before": ms.get(1),
        "ratio": ms.get(1).map(|before| median(vec![ms[0] / before])),
        "KiB of images for further environments": images_kib() - first_kib,
    });
    for platform in &mut platforms {
        platform.stop().expect("it stops");
    }
    row
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    // Do nothing under `cargo test --benches`.
    if !arguments.iter().any(|argument| argument == "--bench") {
        return;
    }
    holdfast_testkit::bench::isolate();
    let is_selected = |name: &str| arguments.iter().all(|part| part == "--bench" || name.contains(part));
    let folder = tempfile::tempdir().expect("a directory");
    let program = holdfast_testkit::program();
    let dir = folder.path();
    let mut report = Map::new();
    let files = [
        ("/nginx.conf", NGINX, 0o644),
        ("/var/lib/nginx/.keep", "", 0o644),
        ("/etc/passwd", "root:x:0:0::/:\n", 0o644),
        ("/etc/group", "root:x:0:\n", 0o644),
    ];
    let config = ["nginx", "-e", "stderr", "-c", "/nginx.conf"].map(|word| format!("--config.cmd={word}"));
    let config: Vec<&str> = config.iter().map(String::as_str).collect();
    let programs = Programs {
        programs: &["/usr/sbin/nginx", "/usr/bin/wrk"],
        data: &[],
        files: &files,
        config: &config,
    };
    programs.build(&dir.join("image"), "1").expect("an image");
    let image = format!("oci:{}/image:1", dir.display());
    let before = std::env::var_os("HOLDFAST_BEFORE").map(PathBuf::from);
    for instances in [100, 500] {
        let name = format!("{instances} instances");
        if is_selected(&name) {
            report.insert(name, density_row(&program, before.as_deref(), dir, &image, instances));
        }
    }
    if is_selected("container start") {
        let programs: Vec<&PathBuf> = [&program].into_iter().chain(&before).collect();
        report.insert("container start".into(), container_start(&programs, dir, &image));
    }
    if ["https requests", "service address", "commands"].into_iter().any(is_selected) {
        let mut platform = host(&program, &dir.join("site"));
        let authority = Authority::new().expect("a CA");
        authority.write_leaf(&[SITE], dir).expect("a certificate");
        let [cert, key] = ["cert.pem", "key.pem"].map(|name| dir.join(name).display().to_string());
        platform.run(&["certs", "upload", "--cert", &cert, "--key", &key]);
        let more = format!(
            "[processes.client]\ncommand = [\"sleep\", \"1d\"]\n[[routes]]\nhost = \"{SITE}\"\nprocess = \"web\"\n"
        );
        let site = format!("sleep_after = \"1h\"\n{}{more}", manifest("site", &image, 1));
        platform.run_with_input(&["apply", "-f", "-", "--yes"], &site);
        let mut add = |name: &str, row: &dyn Fn() -> Value| {
            report.extend(is_selected(name).then(|| (name.into(), row())));
        };
        add("https requests", &|| requests(&platform, dir, &authority));
        add("service address", &|| service_address(&platform));
        add("commands", &|| commands(&platform, dir));
        platform.stop().expect("it stops");
    }
    holdfast_testkit::bench::report("workloads", &report.into());
}
