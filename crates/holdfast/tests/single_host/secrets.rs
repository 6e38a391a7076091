//! Secrets on real processes: an interrupted rotation, a node that cannot get them, and a search for leaks
//! after a full lifecycle.

use super::{DeployedApp, are_two, assert_no_failures, sleep_secs, wait, wait_until, write_key};
use crate::support::CliExt;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_api::Code;
use holdfast_testkit::{Cli, Receiver, Role, Running, get_plain};
use serde_json::Value;
use std::{
    fs,
    net::TcpListener,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

/// A valid key that no server has generated.
const OTHER_KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n";

/// Whether the file of an instance has exactly the secret `API_KEY`, with this value.
fn has_secret(running: &Running, value: &str) -> bool {
    let file = format!("/proc/{}/root/run/secrets/platform.env", running.main().pid);
    fs::read_to_string(file).is_ok_and(|text| text == format!("API_KEY='{value}'\n"))
}

impl DeployedApp {
    /// The output of a command about the demo app.
    #[track_caller]
    fn json(&self, arguments: &[&str]) -> Value {
        self.platform.json(&[arguments, &["--app", "demo"]].concat())
    }

    /// Writes a value to a file that the leak search does not cover. Returns its path.
    fn value_file(&self, value: &str) -> String {
        let path = self.dir.path().join("value");
        fs::write(&path, value).expect("written");
        path.display().to_string()
    }

    /// Sets the secret `API_KEY`.
    pub(super) fn set_secret(&self, value: &str, flags: &[&str]) -> Cli {
        let file = self.value_file(value);
        self.cli(&[&["secrets", "set", "API_KEY", "--file", &file, "--app", "demo"], flags].concat())
    }

    /// Applies a manifest that requires the secret and uses configuration. Does not wait for the deploy.
    fn require_secret(&self) {
        let manifest = self.manifest(&self.image("v1"), 2);
        let tables = "[secrets]\nrequired = [\"API_KEY\"]\n\n[config]\nnamespaces = [\"shop\"]\n";
        self.apply(&format!("{manifest}\n{tables}"), &["--no-wait"]).success();
    }

    /// Applies a manifest with the secret in a variable and a file, and a generated one in another variable. Returns the
    /// generated value.
    fn refer_to_secrets(&self) -> String {
        let keys = "env = { URL = 'db://${secrets.API_KEY|url}@db', SALT = '${secrets.SALT}' }\n\
                    files = [{ path = '/etc/demo/key', content = '${secrets.API_KEY}' }]\nreplicas = ";
        let manifest = self.manifest(&self.image("v1"), 2).replacen("replicas = ", keys, 1);
        let tables = "[secrets]\ngenerate = [\"SALT\"]\n\n[config]\nnamespaces = [\"shop\"]\n";
        let applied = self.apply(&format!("{manifest}\n{tables}"), &[]);
        assert!(applied.code == 0 && applied.stderr.contains("SALT = (generated)"), "{applied:?}");
        assert!(applied.stderr.contains("db://${secrets.API_KEY|url}@db"), "{applied:?}");
        self.wait_references(SECRETS[0])
    }

    /// Waits until both instances have this value in their variable and their file. Returns their generated value.
    fn wait_references(&self, value: &str) -> String {
        let salt = |running: &Running| {
            let read = |file: &str| fs::read_to_string(format!("/proc/{}/{file}", running.main().pid)).ok();
            let variables = read("environ")?;
            let file = read("root/etc/demo/key")?;
            let variable = |name: &str| variables.split('\0').find_map(|pair| pair.strip_prefix(name));
            let has_value = file == value && variable("URL=")? == format!("db://{value}@db");
            variable("SALT=").filter(|_| has_value).map(str::to_owned)
        };
        wait("both instances to have their references replaced", || {
            let running = self.platform.running();
            running.iter().map(salt).collect::<Option<Vec<_>>>().filter(|_| are_two(&running))?.pop()
        })
    }

    /// Waits until both instances have this value of the secret.
    #[track_caller]
    pub(super) fn wait_secret(&self, value: &str) {
        wait_until("both instances to have their secrets", || {
            let running = self.platform.running();
            are_two(&running) && running.iter().all(|one| has_secret(one, value))
        });
    }

    /// Whether an instance has this value of the secret.
    fn one_has(&self, value: &str) -> bool {
        self.platform.running().iter().any(|one| has_secret(one, value))
    }

    /// The agent's encrypted copies of the secrets.
    fn sealed_copies(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.platform.data(Role::Agent).join("sealed")).expect("listed");
        entries.flatten().map(|entry| entry.path()).filter(|path| !path.ends_with("key")).collect()
    }

    /// A token that may reveal secrets.
    fn reveal_token(&self) -> String {
        let flags = ["--scope", "secrets:reveal", "--expires-in", "1h"];
        self.platform.create_token("rescue", "developer", &flags)
    }

    /// Rotates the secret, and kills server and agent when only one instance has the new value.
    fn rotate_half_way(&mut self, old: &str, new: &str) {
        self.set_secret(new, &["--no-wait"]).success();
        wait_until("the first instance with the new version", || self.one_has(new));
        self.platform.kill_hard(Role::Server);
        self.platform.kill_hard(Role::Agent);
        assert!(self.one_has(old) && self.one_has(new), "it stopped half way");
    }
}

#[test]
fn fm_i1_interrupted_rotation_resumes_or_rolls_back() {
    let mut app = DeployedApp::serving();
    app.set_secret("first", &[]).success();
    app.wait_secret("first");
    app.wait_converged();
    let load = app.load();
    app.rotate_half_way("first", "second");
    app.platform.start_server().expect("the server again");
    app.platform.start_agent().expect("the agent again");
    // No rollout is requested.
    app.wait_secret("second");
    app.wait_converged();

    app.rotate_half_way("second", "third");
    sleep_secs(1);
    app.platform.start_server().expect("the server again");
    let listed = app.json(&["secrets", "list"]);
    let versions: Vec<&Value> =
        listed["instances"].as_array().expect("instances").iter().map(|one| &one["version"]).collect();
    assert!(versions.contains(&&Value::from(2)) && versions.contains(&&Value::from(3)), "{listed}");
    let explained = app.platform.run(&["explain", "--app", "demo", "--verbose"]);
    assert!(explained.stdout.contains("version 2 on"), "{explained:?}");

    app.platform.run(&["secrets", "rollback", "--app", "demo", "--no-wait"]);
    app.platform.start_agent().expect("the agent again");
    app.wait_secret("second");
    app.wait_converged();
    let listed = app.json(&["secrets", "list"]);
    assert_eq!(listed["version"], 4, "{listed}");
    assert_no_failures(&load);
    drop(load);
    app.platform.stop().expect("a clean shutdown");
}

#[test]
fn fm_i2_unavailable_secret_blocks_only_its_instance() {
    let mut app = DeployedApp::serving();
    app.set_secret("first", &[]).success();
    app.wait_secret("first");
    app.wait_converged();

    // The server restarts with the wrong master key, and the agent's copies are corrupted.
    app.platform.kill_hard(Role::Server);
    let own = app.platform.data(Role::Server).join("master.key");
    let right = fs::read(&own).expect("made at the first start");
    fs::write(&own, OTHER_KEY).expect("another key");
    app.platform.start_server().expect("the server, without the right key");
    let refused = app.set_secret("second", &[]);
    refused.exits(6).has_code(Code::SecretsSealed);
    app.sealed_copies().into_iter().for_each(|path| fs::write(path, "damaged").expect("written"));
    let [victim, other] = <[Running; 2]>::try_from(app.two_instances()).expect("two run");
    victim.main().kill(libc::SIGKILL);
    wait("the reason secrets_injection_failed", || {
        let rows = app.json(&["ps"]);
        let rows = rows.as_array()?.iter();
        let mut own = rows.filter(|row| row["id"] == victim.instance.as_str());
        own.any(|row| row["reason"] == "secrets_injection_failed").then_some(())
    });
    let running = app.platform.running();
    assert!(running.iter().any(|one| one.main() == other.main()), "the other keeps running");
    app.wait_serving();

    // With the right key everything recovers without a restart.
    fs::write(&own, right).expect("the right key");
    app.wait_secret("first");
    let row = app.json(&["ps"]);
    let restarts = row.as_array().expect("rows").iter().find(|row| row["id"] == victim.instance.as_str());
    assert_eq!(restarts.expect("it is there")["restarts"], 1, "it waited and did not crash again: {row}");
    app.wait_converged();
    app.platform.stop().expect("a clean shutdown");
}

/// The encodings to search for: plain, hex, and base64 at each of the three alignments.
fn forms(value: &str) -> Vec<Vec<u8>> {
    let bytes = value.as_bytes();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let mut forms = vec![bytes.to_vec(), hex.to_uppercase().into_bytes(), hex.into_bytes()];
    for from in 0..3 {
        let whole = (bytes.len() - from) / 3 * 3;
        forms.push(STANDARD.encode(&bytes[from..from + whole]).into_bytes());
    }
    forms
}

fn contains_any(bytes: &[u8], forms: &[Vec<u8>]) -> bool {
    forms.iter().any(|form| memchr::memmem::find(bytes, form).is_some())
}

/// Searches the files below `dir`, skipping mounts such as the instances' tmpfs. Returns the number of files
/// searched, and those that match.
fn leaks(dir: &Path, forms: &[Vec<u8>]) -> (usize, Vec<PathBuf>) {
    let own = fs::metadata(dir).expect("a directory").dev();
    let mut folders = vec![dir.to_path_buf()];
    let mut count = 0;
    let mut found = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
            if metadata.is_dir() && metadata.dev() == own {
                folders.push(path);
            } else if metadata.is_file() {
                count += 1;
                if contains_any(&fs::read(&path).unwrap_or_default(), forms) {
                    found.push(path);
                }
            }
        }
    }
    (count, found)
}

/// Asserts that no command output and no metric contains a secret.
fn assert_outputs_are_clean(app: &DeployedApp, forms: &[Vec<u8>]) {
    for command in [
        &["events", "--json", "--limit", "500"][..],
        &["audit", "--all", "--json"],
        &["secrets", "list", "--json", "--app", "demo"],
        &["secrets", "history", "--json", "--app", "demo"],
        &["explain", "--json", "--app", "demo"],
        &["ps", "--all", "--json", "--app", "demo"],
        &["releases", "--json", "--app", "demo"],
        &["config", "list", "shop"],
        &["config", "explain", "shop", "db/password", "--json"],
        &["config", "history", "shop", "db/password", "--json"],
        &["config", "diff", "shop", "1", "2"],
        &["config", "change", "show"],
        &["config", "export", "shop", "-"],
        &["webhooks", "deliveries", "hook", "--json"],
    ] {
        let output = app.platform.run(command);
        assert!(output.stdout.len() > 2, "{command:?} has output: {output:?}");
        assert!(!contains_any(output.stdout.as_bytes(), forms), "{command:?}: {}", output.stdout);
        assert!(!contains_any(output.stderr.as_bytes(), forms), "{command:?}: {}", output.stderr);
    }
    for role in [Role::Server, Role::Agent, Role::Edge] {
        let address = app.platform.metrics_address(role);
        let metrics = get_plain(&address, "/metrics", Duration::from_secs(5)).expect("metrics");
        assert_eq!(metrics.status, 200, "{role:?}");
        assert!(!contains_any(&metrics.body, forms), "{role:?}");
    }
    let with_token = app.platform.agent_metrics_page().expect("metrics");
    assert!(!contains_any(with_token.as_bytes(), forms), "{with_token}");
}

/// Exports all events of a log as JSON, because its files may be compressed.
fn export_log(app: &DeployedApp, data: &Path) -> Vec<u8> {
    let to = app.dir.path().join("events.jsonl");
    let data = data.display().to_string();
    let text = to.display().to_string();
    app.platform.run(&["log", "export", "--data-dir", &data, "-o", &text]);
    let events = fs::read(&to).expect("events");
    fs::remove_file(&to).expect("it is there");
    assert!(events.windows(7).any(|part| part == b"API_KEY"), "names are no secret");
    events
}

impl DeployedApp {
    /// An empty platform with more places for a secret to leak to: backups, configuration and a webhook.
    fn with_backups_and_webhook() -> (Self, Receiver) {
        let mut app = Self::empty();
        let key = app.dir.path().join("backup.key");
        write_key(&key, OTHER_KEY);
        let backups = app.backups().display().to_string();
        let key = key.display().to_string();
        fs::create_dir(app.backups()).expect("a directory");
        let flags = ["--backup-to", &backups, "--backup-key-file", &key, "--webhook-allow", "127.0.0.0/8"];
        app.platform.serve_with(&flags);
        app.platform.restart_server().expect("the server, with backups");
        let receiver =
            Receiver::start(TcpListener::bind("127.0.0.1:0").expect("a port")).expect("a receiver");
        app.platform.run(&["config", "namespaces", "create", "shop", "--direct", "yes"]);
        app.platform.run(&["webhooks", "create", "hook", &receiver.url()]);
        (app, receiver)
    }

    fn backups(&self) -> PathBuf {
        self.platform.dir().join("backups")
    }

    /// Writes a secret configuration value with `config set` or `config draft`.
    fn configure(&self, verb: &str, value: &str) {
        let file = format!("db/password={}", self.value_file(value));
        let line = ["config", verb, "shop", "--from-file", &file, "--type", "secret"];
        let title: &[&str] = if verb == "draft" { &["--title", "another password"] } else { &[] };
        self.platform.run(&[&line[..], title].concat());
    }

    /// Restores the backup into a directory that the leak search covers, and returns its events.
    fn restore_log(&self) -> Vec<u8> {
        let into = self.platform.dir().join("restored");
        let from = self.backups().display().to_string();
        let to = into.display().to_string();
        let key = self.dir.path().join("backup.key").display().to_string();
        let restore = ["cluster", "restore", "--from", &from, "--key-file", &key, "--into", &to];
        self.platform.run(&restore);
        export_log(self, &into)
    }
}

const SECRETS: [&str; 3] = ["kz7Q-first-VALUE-x81", "kz7Q-second-VALUE-x82", "kz7Q-third-VALUE-x83"];
const CONFIGURED: [&str; 3] = ["kz7Q-config-one-x84", "kz7Q-config-two-x85", "kz7Q-config-draft-x86"];

/// Sets, deploys, rotates, rolls back, reveals and backs up secrets, including rejected requests, and refers to
/// them. Then cuts the power and restarts everything. Returns a generated value.
fn run_lifecycle(app: &mut DeployedApp) -> String {
    CONFIGURED[..2].iter().for_each(|value| app.configure("set", value));
    app.configure("draft", CONFIGURED[2]);
    app.require_secret();
    wait_until("the deploy to name the missing secret", || {
        let status = app.json(&["status"]);
        status["verdict"]["lines"].as_array().into_iter().flatten().any(|line| {
            let fault = &line["fault"];
            fault["kind"] == "deploy"
                && fault["state"] == "needs_secrets"
                && fault["detail"].to_string().contains("API_KEY")
        })
    });
    assert!(app.platform.running().is_empty(), "nothing runs without it");
    app.set_secret(SECRETS[0], &[]).success();
    app.wait_secret(SECRETS[0]);
    app.set_secret(SECRETS[1], &[]).success();
    app.wait_secret(SECRETS[1]);
    app.platform.run(&["secrets", "rollback", "--app", "demo"]);
    app.wait_secret(SECRETS[0]);
    // Rejected requests are audited too.
    let unknown =
        app.cli(&["secrets", "set", &format!("API_KEY={}", SECRETS[2]), "--org", "nothing", "--app", "demo"]);
    assert_ne!(unknown.code, 0, "{unknown:?}");
    for hidden in
        [&["secrets", "show", "API_KEY", "--app", "demo"][..], &["config", "get", "shop", "db/password"]]
    {
        let hidden = app.cli(hidden);
        assert_eq!(hidden.code, 3, "not even an owner: {hidden:?}");
    }
    // Only the caller that reveals them sees them.
    let token = app.reveal_token();
    assert_eq!(reveal(app, &token), [SECRETS[0], CONFIGURED[1]]);
    let generated = app.refer_to_secrets();
    app.platform.run(&["cluster", "snapshot"]);
    app.platform.run(&["cluster", "backup"]);
    wait("a backup", || fs::read_dir(app.backups()).ok()?.next().map(drop));
    app.reboot_without_server();
    assert_eq!(app.wait_references(SECRETS[0]), generated);
    app.platform.start_server().expect("the server, later");
    app.wait_converged();
    generated
}

/// `secrets_stay_home`: after a full lifecycle, no file, event, log line, metric, diff, webhook message or
/// backup contains a secret.
#[test]
fn secrets_never_leak_during_full_run() {
    let (mut app, receiver) = DeployedApp::with_backups_and_webhook();
    let generated = run_lifecycle(&mut app);
    let values = SECRETS.into_iter().chain(CONFIGURED).chain([generated.as_str()]);
    let forms: Vec<Vec<u8>> = values.flat_map(forms).collect();
    assert_outputs_are_clean(&app, &forms);
    wait_until("the webhook to receive two writes and a draft", || receiver.messages().len() >= 3);
    let messages = serde_json::to_vec(&receiver.messages()).expect("JSON");
    assert!(!contains_any(&messages, &forms));
    app.platform.kill_hard(Role::Server);
    for events in [export_log(&app, &app.platform.data(Role::Server)), app.restore_log()] {
        assert!(!events.is_empty() && !contains_any(&events, &forms));
    }
    let (searched, found) = leaks(app.platform.dir(), &forms);
    assert!(searched > 20 && found.is_empty(), "{searched} files, and in these is a secret: {found:?}");
    // Check that the search detects a planted leak.
    let leak = app.platform.data(Role::Server).join("leak");
    for form in &forms {
        fs::write(&leak, [&b"xx"[..], form, b"yy"].concat()).expect("written");
        assert!(contains_any(&fs::read(&leak).expect("there"), &forms));
    }
    assert_eq!(leaks(app.platform.dir(), &forms).1, [leak]);
    app.platform.stop().expect("a clean shutdown");
}

/// Reveals both kinds of secrets with a token that has the scope.
fn reveal(app: &DeployedApp, token: &str) -> [String; 2] {
    [
        &["secrets", "show", "API_KEY", "--app", "demo"][..],
        &["config", "get", "shop", "db/password", "--reveal"],
    ]
    .map(|line| app.platform.run(&[line, &["--token", token]].concat()).stdout)
}

/// With the wrong master key, secrets can be neither read nor written, and none is lost.
#[test]
fn secrets_decrypt_only_with_correct_master_key() {
    let mut app = DeployedApp::empty();
    app.platform.run(&["config", "namespaces", "create", "shop", "--direct", "yes"]);
    app.configure("set", "second");
    app.require_secret();
    app.set_secret("first", &["--no-wait"]).success();
    let token = app.reveal_token();
    assert_eq!(reveal(&app, &token), ["first", "second"]);

    let file = app.platform.data(Role::Server).join("master.key");
    let right = fs::read(&file).expect("made at the first start");
    for wrong in [OTHER_KEY, "no key\n"] {
        app.platform.kill_hard(Role::Server);
        fs::write(&file, wrong).expect("another key");
        app.platform.start_server().expect("the server starts without the key");
        let value = app.dir.path().join("value").display().to_string();
        for line in [
            &["secrets", "show", "API_KEY", "--app", "demo", "--token", &token][..],
            &["secrets", "set", "OTHER", "--file", &value, "--app", "demo"],
            &["secrets", "rotate-key"],
            &["config", "get", "shop", "db/password", "--reveal", "--token", &token],
            &["config", "set", "shop", "db/password=third"],
        ] {
            let refused = app.cli(line);
            assert!(refused.code == 6 && refused.stderr.contains("master"), "{line:?}: {refused:?}");
        }
        app.platform.run(&["config", "set", "shop", "db/pool=8"]);
    }
    app.platform.kill_hard(Role::Server);
    fs::write(&file, right).expect("the right key");
    app.platform.start_server().expect("the server");
    assert_eq!(reveal(&app, &token), ["first", "second"]);
    app.platform.stop().expect("a clean shutdown");
}

#[test]
fn master_key_rotation_survives_server_kill() {
    let mut app = DeployedApp::serving();
    app.set_secret("first", &[]).success();
    app.platform.run(&["config", "namespaces", "create", "shop", "--direct", "yes"]);
    app.configure("set", "second");
    let token = app.reveal_token();
    let load = app.light_load();

    // There are two data keys: the environment's and the cluster's. The server dies after rewrapping one.
    let file = app.platform.data(Role::Server).join("master.key");
    let old = fs::read_to_string(&file).expect("made at the first start");
    fs::write(&file, format!("{OTHER_KEY}{old}")).expect("both keys, new first");
    app.platform.kill_server_at("key.wrapped").expect("armed");
    let cut = app.cli(&["secrets", "rotate-key"]);
    assert_ne!(cut.code, 0, "{cut:?}");
    app.platform.restart_server().expect("the server again");
    assert_eq!(reveal(&app, &token), ["first", "second"], "with both master keys");
    let done = app.platform.json(&["secrets", "rotate-key"]);
    assert_eq!((&done["keys"], &done["anew"]), (&Value::from(2), &Value::from(1)), "resumed: {done}");

    fs::write(&file, OTHER_KEY).expect("only the new key");
    app.platform.restart_server().expect("the server, with the new one alone");
    assert_eq!(reveal(&app, &token), ["first", "second"]);
    // Remove the agent's copies, so that the secrets must come from the server.
    app.sealed_copies().into_iter().for_each(|path| fs::remove_file(path).expect("removed"));
    app.platform.run(&["restart", "--app", "demo"]);
    app.wait_secret("first");
    assert_no_failures(&load);
    drop(load);
    app.platform.stop().expect("a clean shutdown");
}
