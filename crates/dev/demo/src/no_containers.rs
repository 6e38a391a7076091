//! The demo for a machine that cannot run containers: three servers on loopback, and no app.
//!
//! It needs no privilege and no program besides `holdfast`. All its files are in the cluster's temporary
//! directory. [`Cluster`] panics when a check or a wait fails, also after Ctrl-C. The steps here do the same, and
//! [`run`] turns the panic into a message.

use crate::{
    scenario::{heading, indent},
    secret::random_secret,
};
use holdfast_testkit::{
    Cli, Process,
    cluster::{Cluster, NAMES, TIMEOUT, wait_some, wait_until},
    is_interrupted,
};
use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    panic::{self, AssertUnwindSafe},
    process::ExitCode,
};

const SERVERS: [usize; 3] = [0, 1, 2];
const FIRST_LEADER: usize = 0;
const FOLLOWERS: [usize; 2] = [1, 2];

const NAMESPACE: &str = "shop";
const KEY: &str = "greeting";
const FIRST_VALUE: &str = "hello";
const SECOND_VALUE: &str = "welcome-back";
const AUTHOR: &str = "ann";
const REVIEWER: &str = "bob";

/// The exit code of `holdfast` when a guarded action is denied or not confirmed.
const DENIED: i32 = 5;
/// The exit code of `holdfast` when no server could take a request, so that nothing was executed.
const NOT_EXECUTED: i32 = 6;

/// Runs the demo that needs no containers. Stops its processes and removes its files even if a step fails.
pub fn run() -> ExitCode {
    panic::set_hook(Box::new(|failure| {
        if !is_interrupted() {
            println!("\nThe demo {failure}");
        }
    }));

    let mut cluster = Cluster::on_loopback(SERVERS.len());
    let result = panic::catch_unwind(AssertUnwindSafe(|| run_steps(&mut cluster)));
    if result.is_err() && !is_interrupted() {
        for server in SERVERS {
            println!("\nThe output of server {} ends:\n{}", NAMES[server], indent(&cluster.log_tail(server)));
        }
    }

    let addresses = SERVERS.map(|server| cluster.address(server));
    drop(cluster);
    remove_sockets(&addresses);

    let verdict = match result {
        Ok(()) => "passed",
        Err(_) if is_interrupted() => "was interrupted",
        Err(_) => "failed",
    };
    println!("\nThe demo {verdict}. Its servers are stopped, and its files are removed.");
    println!(
        "No app was run, because apps need containers. To see apps, run `make demo` as root in a Linux VM."
    );
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Removes the sockets that killed servers leave behind if they ran as root.
fn remove_sockets(addresses: &[SocketAddr]) {
    let namespace = fs::metadata("/proc/self/ns/net").map_or(0, |namespace| namespace.ino());
    for address in addresses {
        fs::remove_file(format!("/run/holdfast/api/{namespace}-{address}")).ok();
    }
}

fn run_steps(cluster: &mut Cluster) {
    start_servers(cluster);

    heading("configuration: ann drafts a value, bob reviews it, and a watcher receives it");
    create_namespace(cluster);
    let mut watcher = start_watcher(cluster);
    let change = draft(cluster, FIRST_VALUE);
    refuse_own_approval(cluster, &change);
    publish(cluster, &change);
    wait_for_value(&mut watcher, FIRST_VALUE);

    kill_leader(cluster);
    let leader = promote(cluster);

    heading("changes work again, and the same watcher receives them");
    let change = draft(cluster, SECOND_VALUE);
    publish(cluster, &change);
    wait_for_value(&mut watcher, SECOND_VALUE);
    watcher.kill_hard();

    restart_old_leader(cluster, leader);
    restore(cluster, leader);
}

fn start_servers(cluster: &mut Cluster) {
    heading("starting three servers on loopback, named one, two and three");
    println!("   their files are in {}", cluster.dir().display());
    println!("   servers normally elect a new leader by themselves; these leave that to an operator");

    cluster.serve_with(&["--acme-directory", "off"]);
    cluster.form(SERVERS.len(), &["--failover", "operator"]);
    show(cluster, FIRST_LEADER, &["cluster", "status"]).success();
}

/// Creates two users, and a namespace whose changes need the approval of a second user.
fn create_namespace(cluster: &Cluster) {
    let password = random_secret().expect("a password") + "\n";
    for user in [AUTHOR, REVIEWER] {
        let mut create = cluster.command(FIRST_LEADER, &["users", "create", user, "--role", "developer"]);
        Cli::run(&mut create, &password).expect("holdfast starts").success();
        run_as(cluster, user, &["login", user], &password).success();
    }

    let create = ["config", "namespaces", "create", NAMESPACE];
    let rules = ["--approvals", "1", "--four-eyes", "yes", "--reviewer", AUTHOR, "--reviewer", REVIEWER];
    cluster.run(FIRST_LEADER, &[&create[..], &rules].concat());
}

fn start_watcher(cluster: &Cluster) -> Process {
    println!("   $ holdfast config watch {NAMESPACE} &");
    let mut watch = cluster.command(FIRST_LEADER, &["config", "watch", NAMESPACE, "--cache-dir", "cache"]);
    watch.env("HOLDFAST_SERVER", all_urls(cluster));
    Process::start(cluster.dir(), "watcher", &mut watch).expect("the watcher starts")
}

/// Submits a change as the author, and returns its id.
fn draft(cluster: &Cluster, value: &str) -> String {
    let assignment = format!("{KEY}={value}");
    println!("   {AUTHOR}$ holdfast config draft {NAMESPACE} {assignment} --submit");

    let draft = ["config", "draft", NAMESPACE, &assignment, "--submit", "--json"];
    let receipt = run_as(cluster, AUTHOR, &draft, "").success().json().expect("JSON");
    receipt["result"]["change"].as_str().expect("the id of the change").to_owned()
}

fn refuse_own_approval(cluster: &Cluster, change: &str) {
    println!("   {AUTHOR}$ holdfast config approve {change}");
    let refusal = run_as(cluster, AUTHOR, &["config", "approve", change, "--yes", "--json"], "");

    let problem: serde_json::Value = serde_json::from_str(&refusal.stderr).unwrap_or_default();
    assert_eq!(problem["code"], "four_eyes", "an author must not approve their own change: {refusal:?}");
    println!("   ✓ refused: {}", problem["detail"].as_str().unwrap_or_default());
}

fn publish(cluster: &Cluster, change: &str) {
    for verb in ["approve", "publish"] {
        // The command reads the change first, and may ask a follower for it.
        cluster.caught_up(&cluster.running());

        println!("   {REVIEWER}$ holdfast config {verb} {change}");
        run_as(cluster, REVIEWER, &["config", verb, change, "--yes"], "").success();
    }
}

fn wait_for_value(watcher: &mut Process, value: &str) {
    let log = watcher.log().to_owned();
    let line = watcher.wait_until("the new value", TIMEOUT, || {
        let output = fs::read_to_string(&log).ok()?;
        output.lines().find(|line| line.contains(value)).map(str::to_owned)
    });
    println!("   ✓ the watcher prints: {}", line.expect("the watcher receives the value").trim());
}

fn kill_leader(cluster: &mut Cluster) {
    heading("SIGKILL of the leader: reads go on, and changes are refused");
    cluster.caught_up(&SERVERS);
    cluster.kill(FIRST_LEADER);

    let follower = FOLLOWERS[0];
    wait_until("a follower to miss the leader", || {
        cluster.get(follower, "/health/ready").is_ok_and(|answer| answer.status == 503)
    });

    check_value(cluster, follower, FIRST_VALUE);
    let write = show(cluster, follower, &["config", "namespaces", "create", "another"]);
    assert_eq!(write.code, NOT_EXECUTED, "a change must be refused without a leader");
    println!("   ✓ the value can still be read, and the change was refused, as it must be");
}

fn promotion(server: usize) -> [&'static str; 5] {
    ["cluster", "promote", NAMES[server], "--reason", "crash"]
}

/// Promotes a follower, and returns which one.
fn promote(cluster: &Cluster) -> usize {
    heading("a guarded promotion: Holdfast explains what would happen, and waits for a confirmation");

    // A promotion is denied while the old leader may be alive, and for a follower that is behind the other.
    let leader = wait_some("a server that is safe to promote", || {
        FOLLOWERS.into_iter().find(|server| {
            let explain = [&promotion(*server)[..], &["--explain"]].concat();
            run_as_owner(cluster, *server, &explain).code == 0
        })
    });

    let promote = promotion(leader);
    let unconfirmed = show(cluster, leader, &promote);
    assert_eq!(unconfirmed.code, DENIED, "a promotion must need a confirmation");
    assert_eq!(cluster.leader_of(&cluster.running()), None, "no server may lead before the confirmation");
    println!("   ✓ without the confirmation, no server leads");

    // The demo copies the token from the output, as the operator would.
    let token = unconfirmed.stderr.split_whitespace().find(|word| word.starts_with("act_")).expect("a token");
    show(cluster, leader, &[&promote[..], &["--confirm", token]].concat()).success();
    assert_eq!(cluster.wait_leader(&cluster.running()), leader, "the promoted server must lead");
    println!("   ✓ server {} is the new leader", NAMES[leader]);
    leader
}

fn restart_old_leader(cluster: &mut Cluster, leader: usize) {
    heading("the old leader starts again");
    cluster.start(FIRST_LEADER);

    let events = cluster.assert_consistent(&SERVERS);
    assert_eq!(cluster.leader_of(&SERVERS), Some(leader), "the old leader must follow");
    println!("   ✓ it follows the new leader, and all three servers have the same {} events", events.len());
}

fn restore(cluster: &mut Cluster, leader: usize) {
    heading("back up the log, which is Holdfast's own database; lose all three servers; restore the log");
    let dir = cluster.dir().to_owned();
    let key_file = dir.join("backup.key");
    fs::write(&key_file, backup_key()).expect("the key is written");
    fs::set_permissions(&key_file, fs::Permissions::from_mode(0o600)).expect("the key is private");
    fs::create_dir(dir.join("backups")).expect("a folder for backups");

    // A backup of the log does not contain the master key, so an operator keeps a copy.
    fs::copy(cluster.data(leader).join("master.key"), dir.join("master.key")).expect("a master key");
    let events = cluster.events(leader);
    let backup =
        ["cluster", "backup", "--data-dir", NAMES[leader], "--to", "backups", "--key-file", "backup.key"];
    show(cluster, leader, &backup).success();

    cluster.kill_all(&SERVERS);
    for server in SERVERS {
        fs::remove_dir_all(cluster.data(server)).expect("the server's data is deleted");
    }
    println!("   all three servers are killed, and their data is deleted");

    let restore =
        ["cluster", "restore", "--from", "backups", "--key-file", "backup.key", "--into", "restored"];
    show(cluster, leader, &restore).success();
    fs::rename(dir.join("master.key"), dir.join("restored/master.key")).expect("the master key is put back");

    println!("   $ holdfast server --data-dir restored &");
    cluster.set_data_dir(leader, dir.join("restored"));
    cluster.start(leader);
    cluster.caught_up(&[leader]);

    check_value(cluster, leader, SECOND_VALUE);
    assert!(cluster.events(leader).starts_with(&events), "the restored log must have every event");
    println!("   ✓ the restored server has all {} events, unchanged", events.len());
}

/// A random key of 32 bytes in base64. Hex digits are also digits of base64.
fn backup_key() -> String {
    let digits = random_secret().expect("random digits") + &random_secret().expect("random digits");
    format!("{}A=", &digits[..42])
}

fn check_value(cluster: &Cluster, server: usize, expected: &str) {
    let read = show(cluster, server, &["config", "get", NAMESPACE, KEY]).success();
    assert_eq!(read.stdout.trim(), expected, "the last published value must be read");
}

/// Runs a command as the owner, and prints the command and its output.
fn show(cluster: &Cluster, server: usize, arguments: &[&str]) -> Cli {
    println!("   $ holdfast {}", arguments.join(" "));
    let output = run_as_owner(cluster, server, arguments);
    for line in output.stdout.lines().chain(output.stderr.lines()) {
        println!("   │ {line}");
    }
    output
}

fn run_as_owner(cluster: &Cluster, server: usize, arguments: &[&str]) -> Cli {
    let mut command = cluster.command(server, arguments);
    if cluster.runs(server) {
        command.env("HOLDFAST_SERVER", url(cluster, server));
    }
    Cli::run(&mut command, "").expect("holdfast starts")
}

/// Runs a command with the login of a user, and with `input` as its standard input.
fn run_as(cluster: &Cluster, user: &str, arguments: &[&str], input: &str) -> Cli {
    let mut command = cluster.command(FIRST_LEADER, arguments);
    command.env_remove("HOLDFAST_TOKEN").env("HOLDFAST_SERVER", all_urls(cluster));
    command.env("HOLDFAST_CONFIG", cluster.dir().join(format!("{user}.toml")));
    Cli::run(&mut command, input).expect("holdfast starts")
}

/// The URL of a server with the cluster's fingerprint. Without that, clients trust only servers that run as root.
fn url(cluster: &Cluster, server: usize) -> String {
    let status = wait_some("the status of the cluster", || cluster.status(*cluster.running().first()?));
    let fingerprint = status["fingerprint"].as_str().expect("a fingerprint");
    format!("https://{}#{fingerprint}", cluster.address(server))
}

/// A client with this list of servers finds one that runs.
fn all_urls(cluster: &Cluster) -> String {
    SERVERS.map(|server| url(cluster, server)).join(",")
}
