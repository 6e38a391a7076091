//! The time from `apply` to a new release's first response through the edge, and the disk space it adds:
//! first with an uncached image, then with one small layer changed. The baseline is `podman pull` plus
//! `podman run` with host networking. Both pull from a registry on loopback. Needs the agent's prerequisites
//! and `podman`. Writes `images.json`.

use holdfast_testkit::{Debian, Platform, Registry, Role, free_ports, get_plain};
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

/// Each round begins with an empty disk.
const ROUNDS: usize = 3;
/// Releases in each round.
const RELEASES: usize = 5;
/// How long an answer may take before it counts as failed.
const TIMEOUT: Duration = Duration::from_secs(120);
/// With their dependencies, these make an image of typical size.
const PACKAGES: [&str; 2] = ["nginx-light", "postgresql-15"];

/// What the deploy of one release has cost.
struct Cost {
    /// The time to the first response.
    took_ms: f64,
    /// The growth of the images on disk.
    added_bytes: f64,
}

/// The cost of each release.
type Figures = Vec<Cost>;

fn text(release: usize) -> String {
    format!("release {release}\n")
}

/// Runs a program that must succeed, and returns its stdout. Its stderr is passed through.
fn run(program: &str, arguments: &[&str]) -> String {
    let done = Command::new(program).args(arguments).stderr(Stdio::inherit()).output();
    let done = done.unwrap_or_else(|error| panic!("{program} is installed by scripts/setup.sh: {error}"));
    assert!(done.status.success(), "{program} {arguments:?} failed");
    String::from_utf8_lossy(&done.stdout).into_owned()
}

/// Pushes one image per release: a shared base plus a small layer. Returns the size of the base.
fn images(dir: &Path, registry: &Registry, port: u16) -> u64 {
    let layout = dir.join("oci");
    let settings = format!(
        "pid /tmp/pid; error_log stderr; events {{}}\n\
         http {{ access_log off; client_body_temp_path /tmp/a; proxy_temp_path /tmp/b; fastcgi_temp_path /tmp/c;\n\
         uwsgi_temp_path /tmp/d; scgi_temp_path /tmp/e;\n\
         server {{ listen [::]:{port} ipv6only=off; root /srv; }} }}\n"
    );
    let debian = Debian {
        packages: &PACKAGES,
        files: &[("/etc/nginx/nginx.conf", &settings, 0o644)],
        config: &["--config.cmd", "nginx", "--config.cmd", "-g", "--config.cmd", "daemon off;"],
    };
    debian.build(&layout, "base").expect("an image");
    let page = dir.join("index.html");
    for release in 1..=RELEASES {
        fs::write(&page, text(release)).expect("a page");
        let from = format!("{}:base", layout.display());
        let tag = format!("r{release}");
        run(
            "umoci",
            &["insert", "--image", &from, "--tag", &tag, &page.display().to_string(), "/srv/index.html"],
        );
        registry.push(&layout, &tag, "shop").expect("pushed");
    }
    let unpacked = dir.join("size");
    let from = format!("{}:base", layout.display());
    run("umoci", &["unpack", "--image", &from, &unpacked.display().to_string()]);
    let size = disk(&unpacked);
    fs::remove_dir_all(unpacked).expect("removed");
    size
}

/// The disk usage of a directory, counting hard links once.
fn disk(dir: &Path) -> u64 {
    let mut todo = vec![dir.to_owned()];
    let mut seen = std::collections::BTreeSet::new();
    let mut size = 0;
    while let Some(dir) = todo.pop() {
        // Skip files that are deleted during the walk.
        for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
            let Ok(meta) = fs::symlink_metadata(&path) else { continue };
            if seen.insert(meta.ino()) {
                size += meta.blocks() * 512;
            }
            if meta.is_dir() {
                todo.push(path);
            }
        }
    }
    size
}

fn wait_for(port: u16, release: usize, begun: Instant) -> f64 {
    let address = format!("127.0.0.1:{port}");
    let wanted = text(release);
    while begun.elapsed() < TIMEOUT {
        let answer = get_plain(&address, "/", Duration::from_secs(1));
        if answer.is_ok_and(|answer| answer.body == wanted.as_bytes()) {
            return begun.elapsed().as_secs_f64() * 1000.0;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    panic!("release {release} did not answer within {TIMEOUT:?}");
}

fn holdfast(dir: &Path, registry: &str, port: u16) -> Figures {
    let binary = &holdfast_testkit::program();
    let mut platform = Platform::new(binary, dir).expect("a platform");
    platform.start().expect("it starts");
    let images = platform.data(Role::Agent).join("images");
    let route = platform.tcp_port();
    let deploy = |release: usize| {
        let manifest = format!(
            "schema = 1\napp = \"shop\"\nimage.ref = \"{registry}/shop:r{release}\"\ndeploy.stable = \"1s\"\n\
             [processes.web]\nmemory = \"64Mi\"\nports = [{{ name = \"http\", port = {port} }}]\n\
             health = {{ type = \"http\", port = \"http\", path = \"/\" }}\n\
             [[routes]]\nmode = \"tcp\"\nlisten = {route}\nprocess = \"web\"\nport = \"http\"\n"
        );
        let before = disk(&images);
        let begun = Instant::now();
        std::thread::scope(|scope| {
            let applied =
                scope.spawn(|| platform.apply(&manifest).expect("runs").executed().expect("applied"));
            let took = wait_for(route, release, begun);
            applied.join().expect("no panic");
            Cost { took_ms: took, added_bytes: disk(&images) as f64 - before as f64 }
        })
    };
    let figures = (1..=RELEASES).map(deploy).collect();
    platform.stop().expect("it ends");
    figures
}

fn podman(dir: &Path, registry: &str, port: u16) -> Figures {
    let root = dir.join("storage");
    let state = dir.join("state");
    let root_text = root.display().to_string();
    let state_text = state.display().to_string();
    let podman = |arguments: &[&str]| {
        let mut all = vec!["--root", &root_text, "--runroot", &state_text, "--storage-driver", "overlay"];
        all.extend(["--cgroup-manager", "cgroupfs"]);
        all.extend(arguments);
        run("podman", &all)
    };
    let mut before = 0;
    let mut deploy = |release: usize| {
        let image = format!("{registry}/shop:r{release}");
        let name = format!("holdfast-bench-{release}");
        let begun = Instant::now();
        podman(&["pull", "--quiet", "--tls-verify=false", &image]);
        // Higher limits are rejected on machines where root's hard limits are low.
        let limits = ["--ulimit", "nofile=10000:10000", "--ulimit", "nproc=10000:10000"];
        let run =
            [&["run", "--detach", "--network", "host", "--name", &name][..], &limits, &[&image]].concat();
        podman(&run);
        let took = wait_for(port, release, begun);
        podman(&["rm", "--force", "--time", "0", &name]);
        let after = disk(&root);
        Cost { took_ms: took, added_bytes: (after - std::mem::replace(&mut before, after)) as f64 }
    };
    let figures = (1..=RELEASES).map(&mut deploy).collect();
    podman(&["rmi", "--all", "--force"]);
    figures
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2].round()
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let dir = tempfile::Builder::new().prefix("holdfast-images-").tempdir().expect("a directory");
    let registry = Registry::start(dir.path()).expect("a registry");
    let [port] = free_ports().expect("a port");
    let size = images(dir.path(), &registry, port);
    let address = registry.address();
    let [mut ours, mut peers] = [const { Vec::<Figures>::new() }; 2];
    for round in 0..ROUNDS {
        let of = |name: &str| dir.path().join(format!("{name}{round}"));
        let [own, peer] = [of("holdfast"), of("podman")];
        [&own, &peer].iter().for_each(|each| fs::create_dir(each).expect("made"));
        ours.push(holdfast(&own, &address, port));
        peers.push(podman(&peer, &address, port));
    }
    let first = |rounds: &[Figures]| median(rounds.iter().map(|round| round[0].took_ms).collect());
    let next = |rounds: &[Figures]| {
        median(rounds.iter().flat_map(|round| &round[1..]).map(|cost| cost.took_ms).collect())
    };
    let grows = |rounds: &[Figures]| {
        median(rounds.iter().flat_map(|round| &round[1..]).map(|cost| cost.added_bytes).collect())
    };
    let ratio = |one: f64, other: f64| (one / other * 100.0).round() / 100.0;
    let report = serde_json::json!({
        "what": "from apply to the first answer of a release, in milliseconds, beside podman pull and run",
        "image_mb": size / 1_000_000,
        "first_ms": first(&ours),
        "first_podman_ms": first(&peers),
        "first_ratio": ratio(first(&ours), first(&peers)),
        "small_layer_ms": next(&ours),
        "small_layer_podman_ms": next(&peers),
        "small_layer_ratio": ratio(next(&ours), next(&peers)),
        "small_layer_disk_bytes": grows(&ours),
        "small_layer_podman_disk_bytes": grows(&peers),
    });
    holdfast_testkit::bench::report("images", &report);
}
