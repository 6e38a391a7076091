//! Compose files of real programs, from a client's folder to a browser. The client builds them, and sends them to
//! three hosts that see neither its files nor each other's. The server's host runs no instances.
//!
//! Images of Docker Hub are stand-ins on a mirror. `make test-system` runs the wiki; the long run needs the
//! packages of `scripts/setup.sh long`.

use crate::{
    browser::driver::{Browser, Launcher, trust_flag},
    support::{PROGRAM, copy_dir, run, temp_dir},
};
use holdfast_testkit::{Authority, Builder, Hosts, Registry};
use std::{collections::BTreeSet, fs, path::Path};

const PASSWORD: &str = "only-for-this-test";

struct Stack {
    /// The stack's folder, from this crate's.
    folder: &'static str,
    /// What its Dockerfile installs in `debian:12-slim`.
    packages: &'static [&'static str],
    /// The other images of Docker Hub that it names.
    images: &'static [&'static str],
    /// The flags of `apply`.
    flags: &'static [&'static str],
    /// Uses it, beginning at its address, which the browser has open.
    visit: fn(&Browser, &str),
}

/// Fossil, after a service that runs once and shares its volume.
const WIKI: Stack = Stack {
    folder: "tests/stacks/wiki",
    packages: &["fossil"],
    images: &[],
    flags: &["--publish", "8080"],
    visit: |browser, url| {
        browser.wait_text("Water the plants on Fridays.");
        browser.go(&format!("{url}/login"));
        browser.type_in("#u", "admin");
        browser.type_in("#p", PASSWORD);
        browser.click("input[name=in]");
        browser.wait_text("Admin");
    },
};

/// Django, a Celery worker, a migration, PostgreSQL and Redis, with anchors and an `env_file`.
const SHOP: Stack = Stack {
    folder: "../../examples/stack",
    packages: &["python3-django", "python3-celery", "python3-psycopg2", "python3-redis", "gunicorn"],
    images: &["postgres:17", "redis:7"],
    flags: &["-f", "compose.yaml", "--publish", "8000"],
    visit: |browser, url| {
        browser.wait_text("Confirmed orders: 0");
        browser.click("a");
        browser.wait_text("order=1");
        reload_until(browser, url, "Confirmed orders: 1");
    },
};

/// nginx, Adminer in PHP-FPM and MariaDB, with a config, a secret and a mounted folder.
const ADMINER: Stack = Stack {
    folder: "tests/stacks/adminer",
    packages: &["adminer", "php-fpm", "php-mysql"],
    images: &["nginx:stable", "mariadb:10.11"],
    flags: &["--publish", "8080"],
    visit: |browser, _| {
        let login = [("server", "db"), ("username", "librarian"), ("password", PASSWORD), ("db", "library")];
        for (field, text) in login {
            browser.type_in(&format!("input[name=\"auth[{field}]\"]"), text);
        }
        browser.click("input[value=Login]");
        browser.click("a[href$=\"select=books\"]");
        browser.wait_text("Moby-Dick");
    },
};

/// Prometheus, which scrapes HAProxy, with profiles and `.env`.
const METRICS: Stack = Stack {
    folder: "tests/stacks/metrics",
    packages: &[],
    images: &["prom/prometheus:v2.42.0", "haproxy:2.6"],
    flags: &["--publish", "9090"],
    visit: |browser, url| reload_until(browser, &format!("{url}/classic/alerts"), "ProxyIsSmall (1 active)"),
};

/// Express and Redis, with an override file, and the target and an argument of a build.
const VISITS: Stack = Stack {
    folder: "tests/stacks/visits",
    packages: &["nodejs", "node-express", "node-redis"],
    images: &["redis:7"],
    flags: &["--publish", "3000"],
    visit: |browser, url| {
        browser.wait_text("Visit 1 of version 1.10 in production");
        browser.go(url);
        browser.wait_text("Visit 2 of");
    },
};

#[test]
fn wiki_goes_from_a_folder_to_a_browser() {
    deploy_and_visit(&[WIKI]);
}

#[test]
#[ignore = "a long run"]
fn five_stacks_go_from_folders_to_a_browser() {
    let nodes = deploy_and_visit(&[WIKI, SHOP, ADMINER, METRICS, VISITS]);
    assert_eq!(nodes, BTreeSet::from([1, 2]), "both agents run instances");
}

fn reload_until(browser: &Browser, url: &str, text: &str) {
    browser.wait_until(text, || browser.try_go(url).is_ok() && browser.page_text().contains(text));
}

/// Returns the hosts that run instances in the end.
fn deploy_and_visit(stacks: &[Stack]) -> BTreeSet<usize> {
    let dir = temp_dir();
    let mut hosts = Hosts::new(Path::new(PROGRAM), dir.path(), 3).expect("a network");
    hosts.separate_disks().expect("directories");
    let client = hosts.client().clone();
    client.inside(|| {
        let mirror = Registry::start_at(&hosts.client_dir(), client.address()).expect("a mirror");
        start(&mut hosts, &mirror);
        let resolve = format!("--host-resolver-rules=MAP *.apps.test {}", hosts.host(0).address());
        let trust = trust_flag(&hosts.dir().join("cert.pem"));
        let browser = Browser::start_with(&Launcher::local(), &[&resolve, &trust]);
        for stack in stacks {
            let url = deploy(&hosts, &mirror, stack);
            browser.go(&url);
            (stack.visit)(&browser, &url);
        }
    });
    (0..hosts.count()).filter(|index| !hosts.running(*index).is_empty()).collect()
}

fn start(hosts: &mut Hosts, mirror: &Registry) {
    hosts.use_mirror(mirror).expect("written");
    // Builds keep a small machine busy for a while.
    hosts.add_flags(0, &["--without-agent", "--node-lease", "1m"]);
    (1..hosts.count()).for_each(|index| hosts.add_flags(index, &["--roles", "agent"]));
    hosts.start_all().expect("three hosts");
    for index in 0..hosts.count() {
        for other in 0..hosts.count() {
            assert_eq!(hosts.sees(index, &hosts.data(other).join("node.toml")), index == other);
        }
    }
    let authority = Authority::new().expect("an authority");
    authority.write_leaf(&["*.apps.test"], hosts.dir()).expect("a certificate");
    hosts.run(&["certs", "upload", "--cert", "cert.pem", "--key", "key.pem"]).expect("uploaded");
    hosts.run(&["domain", "set", "apps.test"]).expect("a domain");
}

/// Applies a copy of a stack's folder on the client. Returns the address that `apply` ends with.
fn deploy(hosts: &Hosts, mirror: &Registry, stack: &Stack) -> String {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(stack.folder);
    let folder = hosts.client_dir().join(source.file_name().expect("a name"));
    copy_dir(&source, &folder);
    assert!((0..hosts.count()).all(|index| !hosts.sees(index, &folder)));
    if !stack.packages.is_empty() {
        mirror.add_debian(stack.packages).expect("the base image");
    }
    stack.images.iter().for_each(|image| mirror.add_stand_in(image).expect("a stand-in"));
    // A new one, because each stack has its own `debian:12-slim`.
    let storage = folder.with_extension("storage");
    let builder = Builder::new(&storage).expect("a builder");
    builder.use_mirror(mirror).expect("written");

    let mut apply = hosts.on_client(&folder).expect("a context");
    apply.args(["apply", "--yes"]).args(stack.flags).envs(builder.env());
    apply.args(["--allow", "DB_PASSWORD", "--allow", "SECRET_KEY"]).env_remove("PORT");
    let output =
        run(apply.env("DB_PASSWORD", PASSWORD).env("SECRET_KEY", "also-only-for-this-test")).success();
    println!("{}:\n{}{}", stack.folder, output.stderr, output.stdout);
    fs::remove_dir_all(storage).expect("removed");
    let url = output.stdout.split_whitespace().next_back().expect("an address");
    assert!(url.starts_with("https://") && url.ends_with(".apps.test"), "{url}");
    url.to_owned()
}
