//! A small installation as a team would have it: three hosts, three apps with a history, and visitors.

use crate::{
    browser::fixture::{PASSWORD, http_get},
    support::{PROGRAM, temp_dir},
};
use holdfast_testkit::{Authority, Cli, Hosts, Programs, Registry, VolumeSite};
use std::{
    fs,
    path::Path,
    sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel},
    thread,
    time::{Duration, Instant},
};

const IMAGES: [(&str, &[&str]); 4] = [
    ("acme/shop", &["1.4.0", "1.4.1", "1.5.0"]),
    ("acme/blog", &["5.2"]),
    ("acme/api", &["2.7.3", "2.8.0"]),
    ("library/postgres", &["17"]),
];

const SHOP: &str = r#"secrets.generate = ["DB_PASSWORD", "SESSION_KEY"]
volumes = [{ name = "data", process = "db", path = "/var/lib/postgresql/data", size = "256Mi" }]
routes = [
    { host = "shop.example.com", process = "web", http.redirect = false },
    { host = "admin.example.com", process = "web", http.redirect = false },
]

[processes.web]
replicas = 2
memory = "256Mi"
ports = [8000]
depends_on = ["db"]
env.DATABASE_URL = "postgres://shop:${secrets.DB_PASSWORD}@db/shop"
env.SESSION_KEY = "${secrets.SESSION_KEY}"
env.LOG_LEVEL = "info"
env.HEAP_MB = 80

[processes.worker]
like = "web"
args = ["work"]
memory = "128Mi"
env.HEAP_MB = 36

[processes.db]
image = "postgres:17"
args = ["postgres"]
ports = [5432]
env = { POSTGRES_PASSWORD = "${secrets.DB_PASSWORD}", HEAP_MB = 140 }

[tasks.migrate]
like = "worker"
args = ["migrate"]
when = "deploy"

[tasks.report]
like = "worker"
args = ["report"]
schedule = "30 2 * * *"
"#;

const SIMPLE: &str = r#"routes = [{ host = "APP.example.com", process = "web", http.redirect = false }]
processes.web = { memory = "128Mi", ports = [8000], env.HEAP_MB = 28 }
"#;

const VISITS: [(&str, &str); 9] = [
    ("shop", "/"),
    ("shop", "/products/teapot"),
    ("api", "/v1/orders"),
    ("shop", "/search?q=green+tea"),
    ("shop", "/cart"),
    ("blog", "/posts/first-flush"),
    ("shop", "/checkout"),
    ("admin", "/orders"),
    ("shop", "/products/sencha"),
];

/// The installation ends when it is dropped.
pub struct Installation {
    pub hosts: Hosts,
    _registry: Registry,
    _dir: tempfile::TempDir,
}

impl Installation {
    /// Starts the hosts, with the users ann and bob and no app.
    pub fn start() -> Self {
        let dir = temp_dir();
        let mut hosts = Hosts::new(Path::new(PROGRAM), dir.path(), 3).expect("a network");
        let registry = hosts.client().inside(|| start_mirror(&hosts));
        hosts.use_mirror(&registry).expect("written");
        // Pictures keep a small machine busy.
        hosts.add_flags(0, &["--node-lease", "1m"]);
        (0..hosts.count()).for_each(|index| hosts.add_disk(index, VolumeSite::DISK).expect("a disk"));
        hosts.start_all().expect("three hosts");
        Authority::new()
            .and_then(|it| it.write_leaf(&["*.example.com"], hosts.dir()))
            .expect("a certificate");
        let site = Self { hosts, _registry: registry, _dir: dir };
        site.hosts.run(&["certs", "upload", "--cert", "cert.pem", "--key", "key.pem"]).expect("uploaded");
        for user in ["ann", "bob"] {
            site.cli("h0", &["users", "create", user, "--role", "admin"]).success();
            // The owner's context has the server's fingerprint.
            fs::copy(site.context("h0"), site.context(user)).expect("copied");
            site.cli(user, &["login", user, "--replace"]).success();
        }
        site
    }

    fn context(&self, user: &str) -> std::path::PathBuf {
        self.hosts.dir().join(format!("context-{user}.toml"))
    }

    fn cli(&self, user: &str, arguments: &[&str]) -> Cli {
        let mut command = self.hosts.program(0, PROGRAM);
        Cli::run(command.env("HOLDFAST_CONFIG", self.context(user)).args(arguments), PASSWORD)
            .expect("it runs")
    }

    /// Runs a command line that must succeed. It is split at spaces.
    #[track_caller]
    pub fn run(&self, user: &str, line: &str) {
        self.cli(user, &line.split(' ').collect::<Vec<_>>()).success();
    }

    pub fn apply(&self, user: &str, app: &str, tag: &str) -> Cli {
        let rest = if app == "shop" { SHOP.to_owned() } else { SIMPLE.replace("APP", app) };
        let head = format!("app = '{app}'\nimage = 'acme/{app}:{tag}'\ndeploy.stable = '2s'\n");
        fs::write(self.hosts.dir().join("app.toml"), head + &rest).expect("written");
        self.cli(user, &["apply", "-f", "app.toml", "--yes"])
    }

    /// Turns on backups, and proves one of the volume.
    pub fn back_up(&self) {
        let store = self.hosts.dir().join("backups");
        fs::create_dir_all(&store).expect("created");
        self.hosts.run(&["backups", "enable", &store.display().to_string()]).expect("enabled");
        self.run("bob", "volumes backup data --app shop");
        self.run("bob", "volumes verify data --app shop");
    }

    /// Publishes some values, and drafts a change that waits for ann.
    pub fn configure(&self) {
        self.run("bob", "config namespaces create shop --direct yes");
        self.run("bob", "config set shop db/pool=20 log/level=info checkout/express=true --note Defaults");
        self.run(
            "bob",
            "config namespaces set shop --direct no --approvals 1 --four-eyes yes --reviewer ann",
        );
        let title = "More database connections for the sale";
        self.cli("bob", &["config", "draft", "shop", "db/pool=40", "--title", title, "--submit"]).success();
    }

    /// Sends requests in waves, until the result is dropped.
    pub fn start_traffic(&self) -> SyncSender<()> {
        let (sender, receiver) = sync_channel(0);
        let client = self.hosts.client().clone();
        let edge = (self.hosts.host(0).address(), 80);
        let began = Instant::now();
        let visit = move || {
            for (name, path) in VISITS.into_iter().cycle() {
                http_get(edge, &format!("{name}.example.com"), path);
                let pause =
                    Duration::from_secs_f64(0.15 + 0.12 * (began.elapsed().as_secs_f64() / 9.0).sin());
                if receiver.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        };
        thread::spawn(move || client.inside(visit));
        sender
    }
}

/// A stand-in for Docker Hub, so that the pictures have ordinary names of images.
fn start_mirror(hosts: &Hosts) -> Registry {
    let registry = Registry::start_at(&hosts.client_dir(), hosts.client().address()).expect("a registry");
    let layout = hosts.client_dir().join("images");
    let files = [("/app", include_str!("app.sh"), 0o755)];
    for (name, tags) in IMAGES {
        for tag in tags {
            let version = format!("--config.env=VERSION={tag}");
            let config = ["--config.entrypoint=/app", "--config.cmd=serve", version.as_str()];
            let image = Programs { programs: &["/bin/true"], data: &[], files: &files, config: &config };
            image.build(&layout, tag).expect("an image");
            registry.push(&layout, tag, name).expect("pushed");
        }
    }
    registry
}
