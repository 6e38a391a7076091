//! Tests the manifests of `docs/guides/apps.md` with real servers, built from this machine's Debian packages.
//!
//! Each server is deployed, queried in its own protocol, killed, redeployed with a new environment variable,
//! restarted, and stopped. A broker and a mail server run by default, the others with
//! `--run-ignored all`.

mod clients;
mod postgres_by_name;
pub mod recipes;

use crate::microvm::in_microvm;
use holdfast_testkit::{Failure, Outcome, Platform, microvm::qemu_of, program, wait_for};
use recipes::{RECIPES, Recipe};
use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    time::{Duration, Instant},
};

/// How long a server may take to respond.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a server may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// What a server runs in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Runtime {
    Container,
    MicroVm,
}

/// The TOML block of `docs/guides/apps.md` that declares this app.
fn manifest_of(app: &str) -> String {
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides/apps.md");
    let guide = fs::read_to_string(guide).expect("docs/guides/apps.md is readable");
    let blocks = guide.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next());
    let mut wanted = blocks.filter(|block| block.contains(&format!("\napp = \"{app}\"\n")));
    wanted.next().unwrap_or_else(|| panic!("docs/guides/apps.md has no manifest of {app}")).to_owned()
}

/// The manifest with the image of this run.
fn local_manifest(app: &str, layout: &Path) -> String {
    let replaced = |line: &str| match line.split_once(" = ") {
        Some(("ref", _)) => format!("ref = \"oci:{}:{app}\"", layout.display()),
        _ => line.to_owned(),
    };
    // Shorten the stability period: ten seconds per deploy would add no coverage.
    manifest_of(app).lines().map(replaced).collect::<Vec<_>>().join("\n") + "\n[deploy]\nstable = \"1s\"\n"
}

/// Sends the request of a recipe through `port-forward` until the expected response comes.
fn wait_response(platform: &Platform, recipe: &Recipe, process: &str, port: u16) -> Outcome {
    let mut holdfast = platform.program(program());
    holdfast.args(["--app", recipe.app]);
    let (mut forward, port) = crate::exec::port_forward(holdfast, process, port);
    let answered = wait_for(&format!("an answer of {}", recipe.app), TIMEOUT, || {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
        stream.write_all(recipe.request).ok()?;
        let mut response = [0; 128];
        let length = stream.read(&mut response).ok()?;
        response[..length].windows(recipe.response.len()).any(|part| part == recipe.response).then_some(())
    });
    forward.kill().and_then(|()| forward.wait()).expect("it is killed");
    answered
}

fn run_lifecycle(platform: &Platform, recipe: &Recipe, layout: &Path, runtime: Runtime) -> Outcome {
    let app = recipe.app;
    recipe.image.build(layout, app)?;
    let manifest = local_manifest(app, layout);
    let (manifest, stop_timeout) = match runtime {
        Runtime::Container => (manifest, STOP_TIMEOUT),
        // Emulated servers are slow. They must still stop before they are killed, after 10 seconds.
        Runtime::MicroVm => {
            let patient = "health = { grace = \"4m\", timeout = \"30s\", ";
            (in_microvm(&manifest).replace("health = { ", patient), STOP_TIMEOUT * 5)
        }
    };
    let process = manifest.lines().find_map(|line| line.strip_prefix("[processes.")?.strip_suffix(']'));
    let process = process.expect("a manifest has a process");
    let port = manifest.split_once(", port = ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    let port = port.expect("a process has a port");
    platform.apply(&manifest)?.executed()?;
    wait_response(platform, recipe, process, port)?;
    let shell = |script| platform.cli(&["exec", process, "--app", app, "--", "sh", "-c", script])?.executed();
    if let Some(data) = &recipe.data {
        shell(data.write)?;
    }
    let check = || {
        wait_response(platform, recipe, process, port)?;
        let Some(data) = &recipe.data else { return Ok(()) };
        wait_for("its data", TIMEOUT, || shell(data.read).ok()?.stdout.contains("kept").then_some(()))
    };

    let victims = platform.running().pop().expect("it runs").processes;
    victims.iter().rev().for_each(|victim| victim.kill(libc::SIGKILL));
    wait_for("its end", TIMEOUT, || victims.iter().all(|victim| !victim.runs()).then_some(()))?;
    check()?;

    platform.apply(&manifest.replacen("\nmemory = ", "\nenv.TRY = \"2\"\nmemory = ", 1))?.executed()?;
    check()?;
    platform.cli(&["restart", "--app", app])?.executed()?;
    check()?;
    let volumes = platform.json(&["volumes", "list", "--app", app]);
    assert_eq!(volumes.as_array().map(Vec::len), Some(usize::from(recipe.data.is_some())), "{volumes}");

    let instance = platform.running().pop().expect("it runs").instance;
    assert_eq!(qemu_of(&instance).is_some(), runtime == Runtime::MicroVm);
    let stopped = Instant::now();
    platform.cli(&["scale", &format!("{process}=0"), "--app", app])?.executed()?;
    wait_for(&format!("{app} to stop"), TIMEOUT, || platform.running().is_empty().then_some(()))?;
    // The agent reports the stop only after the process has exited.
    let events = wait_for("the instance.stopped event", TIMEOUT, || {
        let events = platform.cli(&["events", "--limit", "500", "--json"]).ok()?.stdout;
        let is_there =
            events.lines().any(|line| line.contains("instance.stopped") && line.contains(&instance));
        is_there.then_some(events)
    })?;
    let at = |kind: &str| -> Option<u64> {
        let line = events.lines().rfind(|line| line.contains(kind) && line.contains(&instance))?;
        serde_json::from_str::<serde_json::Value>(line).ok()?["at"].as_u64()
    };
    let released = at("instance.released");
    let gone = at("instance.stopped");
    let took =
        gone.zip(released).map(|(gone, released)| Duration::from_millis(gone.saturating_sub(released)));
    println!("{app}: stopped {took:?} after its release, {:?} after the command", stopped.elapsed());
    if took.is_some_and(|took| took <= stop_timeout) {
        Ok(())
    } else {
        Err(Failure(format!("it takes {took:?} to stop")))
    }
}

/// A directory on tmpfs, if there is room: some disks take minutes to delete a Debian image.
pub fn large_tempdir() -> tempfile::TempDir {
    const ROOM: u64 = 4 << 30;
    let has_room = rustix::fs::statvfs("/dev/shm").is_ok_and(|stats| stats.f_bavail * stats.f_frsize > ROOM);
    if has_room { tempfile::tempdir_in("/dev/shm") } else { tempfile::tempdir() }.expect("a directory")
}

/// `then` gets the platform and the image layout, to run more tests without rebuilding the image.
pub fn test_recipe(app: &str, runtime: Runtime, then: fn(&Platform, &Path) -> Outcome) {
    let recipe = RECIPES.iter().find(|recipe| recipe.app == app).expect("a recipe of this app");
    let dir = large_tempdir();
    let mut platform = Platform::new(&program(), dir.path()).expect("a platform");
    if runtime == Runtime::MicroVm {
        platform.allow_microvms();
    }
    platform.start().expect("it starts");
    if let Err(why) = run_lifecycle(&platform, recipe, &dir.path().join("images"), runtime) {
        let output = platform.cli(&["logs", "--app", app, "--previous"]).map(|output| output.stdout);
        panic!("{why}\nIts output:\n{}", output.unwrap_or_default());
    }
    then(&platform, &dir.path().join("images")).unwrap_or_else(|why| panic!("{why}"));
    platform.stop().expect("it stops");
}

macro_rules! servers {
    ($($(#[$attribute:meta])* $app:ident)*) => {
        $(#[test] $(#[$attribute])* fn $app() { test_recipe(stringify!($app), Runtime::Container, |_, _| Ok(())) })*
    };
}

#[test]
#[ignore = "a long run"]
fn postgres() {
    test_recipe("postgres", Runtime::Container, postgres_by_name::two_databases_share_the_port);
}

servers! {
    mosquitto
    postfix
    #[ignore = "a long run"] mariadb
    #[ignore = "a long run"] redis
    #[ignore = "a long run"] memcached
    #[ignore = "a long run"] nats
    #[ignore = "a long run"] nginx
    #[ignore = "a long run"] haproxy
    #[ignore = "a long run"] django
}
