//! Secrets on real processes: a rotation that stops half way, a node that cannot have them, and a whole run
//! after which every byte that is left is searched.

use super::{DeployedApp, HOST, TIMEOUT, are_two, counted, meanwhile};
use holdfast_testkit::{Cli, Manifest, Receiver, Role, Running, wait_for};
use serde_json::Value;
use std::{
    fmt::Write as _,
    fs,
    net::TcpListener,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// What one instance finds in its file.
fn given(running: &Running) -> Option<String> {
    let file = format!("/proc/{}/root/run/secrets/platform.env", running.main().pid);
    fs::read_to_string(file).ok()
}

impl DeployedApp {
    fn run(&self, arguments: &[&str]) -> Cli {
        self.platform.cli(arguments).expect("an answer")
    }

    fn json(&self, arguments: &[&str]) -> Value {
        let output = self.run(&[arguments, &["--app", "demo", "--json"]].concat());
        output.executed().expect("executed").json().expect("JSON")
    }

    /// Sets one secret, whose value is read from a file outside of everything that is searched.
    pub(super) fn set(&self, name: &str, value: &str, more: &[&str]) -> Cli {
        let path = self.dir.path().join("value");
        fs::write(&path, value).expect("written");
        let file = path.display().to_string();
        let line = [&["secrets", "set", name, "--file", &file, "--app", "demo"], more].concat();
        self.run(&line)
    }

    /// A manifest that requires this secret, and wants configuration, declared and not waited for.
    fn require(&self, name: &str) {
        let image = format!("oci:{}:v1", self.layout.display());
        let manifest = Manifest { image: &image, host: HOST, tcp: self.platform.tcp_port(), replicas: 2 };
        let wants = format!("[secrets]\nrequired = [\"{name}\"]\n\n[config]\nnamespaces = [\"shop\"]\n");
        let text = format!("{}\n{wants}", manifest.text());
        fs::write(self.platform.dir().join("holdfast.toml"), text).expect("a manifest");
        self.run(&["apply", "--yes", "--no-wait"]).executed().expect("declared");
    }

    /// Waits until both instances find this in their file.
    pub(super) fn both_find(&self, text: &str) {
        wait_for("both instances to have their secrets", TIMEOUT, || {
            let running = self.platform.running();
            let all = are_two(&running) && running.iter().all(|one| given(one).as_deref() == Some(text));
            all.then_some(())
        })
        .expect("delivered");
    }

    /// Whether an instance finds this value of the secret in its file.
    fn one_has(&self, value: &str) -> bool {
        let text = format!("API_KEY='{value}'\n");
        self.platform.running().iter().any(|one| given(one).as_ref() == Some(&text))
    }

    /// Gives the secret another value; server and agent are killed when one instance has it and one has not.
    fn rotate_half_way(&mut self, old: &str, new: &str) {
        self.set("API_KEY", new, &["--no-wait"]).executed().expect("set");
        wait_for("the first instance with the new version", TIMEOUT, || self.one_has(new).then_some(()))
            .expect("it begins");
        self.platform.kill_hard(Role::Server);
        self.platform.kill_hard(Role::Agent);
        assert!(self.one_has(old) && self.one_has(new), "it stopped half way");
    }
}

#[test]
fn fm_i1_interrupted_rotation_resumes_or_rolls_back() {
    let mut app = DeployedApp::serving();
    app.set("API_KEY", "first", &[]).executed().expect("set and carried");
    app.both_find("API_KEY='first'\n");
    app.converged();
    let load = app.load();
    app.rotate_half_way("first", "second");
    app.platform.start_server().expect("the server again");
    app.platform.start_agent().expect("the agent again");
    // No rollout is requested.
    app.both_find("API_KEY='second'\n");
    app.converged();

    app.rotate_half_way("second", "third");
    meanwhile(1);
    app.platform.start_server().expect("the server again");
    let listed = app.json(&["secrets", "list"]);
    let versions: Vec<&Value> =
        listed["instances"].as_array().expect("instances").iter().map(|one| &one["version"]).collect();
    assert!(versions.contains(&&Value::from(2)) && versions.contains(&&Value::from(3)), "{listed}");
    let explained = app.run(&["explain", "--app", "demo"]).executed().expect("explained");
    assert!(explained.stdout.contains("version 2 on"), "{explained:?}");

    app.run(&["secrets", "rollback", "--app", "demo", "--no-wait"]).executed().expect("taken back");
    app.platform.start_agent().expect("the agent again");
    app.both_find("API_KEY='second'\n");
    app.converged();
    let listed = app.json(&["secrets", "list"]);
    assert_eq!(listed["version"], 4, "{listed}");
    let tally = counted(&load);
    assert_eq!(tally.failed, 0, "{tally:?}");
    app.platform.stop().expect("an orderly end");
}

#[test]
fn fm_i2_unavailable_secret_blocks_only_its_instance() {
    let mut app = DeployedApp::serving();
    app.set("API_KEY", "first", &[]).executed().expect("set and carried");
    app.both_find("API_KEY='first'\n");
    app.converged();

    // The server comes back with another master key, and the agent's copy is not what it was.
    app.platform.kill_hard(Role::Server);
    let own = app.platform.data(Role::Server).join("master.key");
    let right = fs::read(&own).expect("made at the first start");
    fs::write(&own, "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n").expect("another key");
    app.platform.start_server().expect("the server, without the right key");
    let refused = app.set("API_KEY", "second", &[]);
    assert!(refused.code == 6 && refused.stderr.contains("master key"), "{refused:?}");
    let sealed = app.platform.data(Role::Agent).join("sealed");
    let copies = fs::read_dir(&sealed).expect("listed").flatten().map(|entry| entry.path());
    copies
        .filter(|path| !path.ends_with("key"))
        .for_each(|path| fs::write(path, "damaged").expect("damaged"));
    let [victim, other] = <[Running; 2]>::try_from(app.two()).expect("two run");
    victim.main().kill(libc::SIGKILL);
    wait_for("the reason by its name", TIMEOUT, || {
        let rows = app.json(&["ps"]);
        let rows = rows.as_array()?.iter();
        let mut own = rows.filter(|row| row["id"] == victim.instance.as_str());
        own.any(|row| row["reason"] == "secrets_injection_failed").then_some(())
    })
    .expect("said");
    let running = app.platform.running();
    assert!(running.iter().any(|one| one.main() == other.main()), "the other runs on");
    app.answered();

    // With the right key everything recovers without a restart.
    fs::write(&own, right).expect("the right key");
    app.both_find("API_KEY='first'\n");
    let row = app.json(&["ps"]);
    let restarts = row.as_array().expect("rows").iter().find(|row| row["id"] == victim.instance.as_str());
    assert_eq!(restarts.expect("it is there")["restarts"], 1, "it waited and did not crash again: {row}");
    app.converged();
    app.platform.stop().expect("an orderly end");
}

/// Every form in which a value could have been left: as it is, as hexadecimal digits, and as base64 wherever it
/// begins in what was encoded.
fn forms(value: &str) -> Vec<Vec<u8>> {
    let bytes = value.as_bytes();
    let hex = bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a string cannot fail");
        text
    });
    let mut forms = vec![bytes.to_vec(), hex.to_uppercase().into_bytes(), hex.into_bytes()];
    for from in 0..3 {
        let whole = (bytes.len() - from) / 3 * 3;
        forms.push(base64(&bytes[from..from + whole]));
    }
    forms
}

/// Base64 of a length that is a multiple of three.
fn base64(bytes: &[u8]) -> Vec<u8> {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let letter = |three: u32, nth: u32| LETTERS[(three >> (18 - 6 * nth)) as usize & 63];
    let three = |part: &[u8]| part.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
    bytes.chunks(3).flat_map(|part| (0..4).map(move |nth| letter(three(part), nth))).collect()
}

fn holds(bytes: &[u8], forms: &[Vec<u8>]) -> bool {
    // One pass that looks at the rest only where a first letter fits: these are many megabytes.
    bytes
        .iter()
        .enumerate()
        .any(|(at, first)| forms.iter().any(|form| form[0] == *first && bytes[at..].starts_with(form)))
}

/// Every file below a directory that holds one of these. Instances' memory is mounted and on no disk.
fn leaks(dir: &Path, forms: &[Vec<u8>]) -> (usize, Vec<PathBuf>) {
    let own = fs::metadata(dir).expect("a directory").dev();
    let (mut folders, mut count, mut found) = (vec![dir.to_path_buf()], 0, Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let Ok(about) = fs::symlink_metadata(&path) else { continue };
            if about.is_dir() && about.dev() == own {
                folders.push(path);
            } else if about.is_file() {
                count += 1;
                if holds(&fs::read(&path).unwrap_or_default(), forms) {
                    found.push(path);
                }
            }
        }
    }
    (count, found)
}

/// What the platform says of itself: not one answer has a value in it.
fn told(app: &DeployedApp, forms: &[Vec<u8>]) {
    for what in [
        &["events", "--json", "--limit", "500"][..],
        &["audit", "--all", "--json"],
        &["secrets", "list", "--json", "--app", "demo"],
        &["secrets", "history", "--json", "--app", "demo"],
        &["explain", "--json", "--app", "demo"],
        &["ps", "--all", "--json", "--app", "demo"],
        &["config", "list", "shop"],
        &["config", "explain", "shop", "db/password", "--json"],
        &["config", "history", "shop", "db/password", "--json"],
        &["config", "diff", "shop", "1", "2"],
        &["config", "change", "show"],
        &["config", "export", "shop", "-"],
        &["webhooks", "deliveries", "ears", "--json"],
    ] {
        let output = app.run(what).executed().expect("an answer");
        assert!(output.stdout.len() > 2, "{what:?} says something: {output:?}");
        assert!(!holds(output.stdout.as_bytes(), forms), "{what:?}: {}", output.stdout);
        assert!(!holds(output.stderr.as_bytes(), forms), "{what:?}: {}", output.stderr);
    }
    for role in [Role::Server, Role::Agent, Role::Edge] {
        let at = app.platform.metrics_address(role);
        let figures =
            holdfast_testkit::get_plain(&at, "/metrics", std::time::Duration::from_secs(5)).expect("figures");
        assert_eq!(figures.status, 200, "{role:?}");
        assert!(!holds(&figures.body, forms), "{role:?}");
    }
}

/// Every event that a log on disk holds, as JSON: its files may be compressed.
fn exported(app: &DeployedApp, data: &Path) -> Vec<u8> {
    let to = app.dir.path().join("events.jsonl");
    let (data, text) = (data.display().to_string(), to.display().to_string());
    app.run(&["log", "export", "--data-dir", &data, "-o", &text]).executed().expect("exported");
    let events = fs::read(&to).expect("events");
    fs::remove_file(&to).expect("it is there");
    assert!(events.windows(7).any(|part| part == b"API_KEY"), "names are no secret");
    events
}

impl DeployedApp {
    /// Nothing is deployed; whatever could hold a secret is there: backups, configuration, and a webhook that is
    /// told of it.
    fn told_of_everything() -> (Self, Receiver) {
        let mut app = Self::empty();
        let key = app.dir.path().join("backup.key");
        fs::write(&key, "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n").expect("a key");
        fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).expect("a mode");
        let (backups, key) = (app.backups().display().to_string(), key.display().to_string());
        fs::create_dir(app.backups()).expect("a directory");
        app.platform.kill_hard(Role::Server);
        let flags = ["--backup-to", &backups, "--backup-key-file", &key, "--webhook-allow", "127.0.0.0/8"];
        app.platform.serve_with(&flags);
        app.platform.start_server().expect("the server, with backups");
        let ears = TcpListener::bind("127.0.0.1:0").expect("a port");
        let ears = Receiver::start(ears).expect("a receiver");
        for line in [
            &["config", "namespaces", "create", "shop", "--direct", "yes"][..],
            &["webhooks", "create", "ears", &ears.url()],
        ] {
            app.run(line).executed().expect("made");
        }
        (app, ears)
    }

    fn backups(&self) -> PathBuf {
        self.platform.dir().join("backups")
    }

    /// Makes a value of configuration this secret, at once or in a draft.
    fn configure(&self, verb: &str, value: &str) {
        let path = self.dir.path().join("value");
        fs::write(&path, value).expect("written");
        let file = format!("db/password={}", path.display());
        let line = ["config", verb, "shop", "--from-file", &file, "--type", "secret"];
        let title: &[&str] = if verb == "draft" { &["--title", "another password"] } else { &[] };
        self.run(&[&line[..], title].concat()).executed().expect("written");
    }

    /// What comes of a backup: the log of a server that is restored from it, whose files are searched, too.
    fn restored(&self) -> Vec<u8> {
        let into = self.platform.dir().join("restored");
        let (from, to) = (self.backups().display().to_string(), into.display().to_string());
        let key = self.dir.path().join("backup.key").display().to_string();
        let restore = ["cluster", "restore", "--from", &from, "--key-file", &key, "--into", &to];
        self.run(&restore).executed().expect("restored");
        exported(self, &into)
    }
}

const SECRETS: [&str; 3] = ["kz7Q-first-VALUE-x81", "kz7Q-second-VALUE-x82", "kz7Q-third-VALUE-x83"];
const CONFIGURED: [&str; 3] = ["kz7Q-config-one-x84", "kz7Q-config-two-x85", "kz7Q-config-draft-x86"];

/// Sets, deploys, rotates, goes back, reveals, backs up, and is refused; then the power is cut, and everything
/// returns.
fn a_whole_run(app: &mut DeployedApp) {
    CONFIGURED[..2].iter().for_each(|value| app.configure("set", value));
    app.configure("draft", CONFIGURED[2]);
    app.require("API_KEY");
    let waits = wait_for("the deploy to say what it waits for", TIMEOUT, || {
        let status = app.json(&["status"]);
        status["why"].to_string().contains("holdfast secrets set API_KEY").then_some(())
    });
    waits.expect("said");
    assert!(app.platform.running().is_empty(), "nothing runs without it");
    app.set("API_KEY", SECRETS[0], &[]).executed().expect("the deploy goes on");
    app.both_find(&format!("API_KEY='{}'\n", SECRETS[0]));
    app.set("API_KEY", SECRETS[1], &[]).executed().expect("rotated");
    app.both_find(&format!("API_KEY='{}'\n", SECRETS[1]));
    app.run(&["secrets", "rollback", "--app", "demo"]).executed().expect("back");
    app.both_find(&format!("API_KEY='{}'\n", SECRETS[0]));
    // Requests that come to nothing are written down as well.
    let unknown = app.run(&["secrets", "set", &format!("API_KEY={}", SECRETS[2]), "--app", "nothing"]);
    assert_ne!(unknown.code, 0, "{unknown:?}");
    for hidden in
        [&["secrets", "show", "API_KEY", "--app", "demo"][..], &["config", "get", "shop", "db/password"]]
    {
        let hidden = app.run(hidden);
        assert_eq!(hidden.code, 3, "not even an owner: {hidden:?}");
    }
    // Only the caller that reveals them sees them.
    let rescuer = app.rescuer();
    assert_eq!(revealed(app, &rescuer), [SECRETS[0], CONFIGURED[1]]);
    app.run(&["cluster", "snapshot"]).executed().expect("a snapshot");
    app.run(&["cluster", "backup"]).executed().expect("a backup");
    wait_for("a backup", TIMEOUT, || fs::read_dir(app.backups()).ok()?.next().map(drop)).expect("made");
    app.platform.cut_power().expect("nothing left");
    app.platform.start_agent().expect("the agent, without a server");
    app.platform.start_edge().expect("the edge, without a server");
    app.both_find(&format!("API_KEY='{}'\n", SECRETS[0]));
    app.platform.start_server().expect("the server, later");
    app.converged();
}

/// `secrets_stay_home`: after a whole run no byte on disk, no event, no line, no figure, no difference, no message
/// and no backup has a value in it.
#[test]
fn secrets_never_leak_during_full_run() {
    let (mut app, ears) = DeployedApp::told_of_everything();
    a_whole_run(&mut app);
    let forms: Vec<Vec<u8>> = SECRETS.iter().chain(&CONFIGURED).flat_map(|value| forms(value)).collect();
    told(&app, &forms);
    wait_for("the webhook to be told of two writes and a draft", TIMEOUT, || {
        (ears.messages().len() >= 3).then_some(())
    })
    .expect("told");
    let messages = serde_json::to_vec(&ears.messages()).expect("JSON");
    assert!(!holds(&messages, &forms));
    app.platform.kill_hard(Role::Server);
    for events in [exported(&app, &app.platform.data(Role::Server)), app.restored()] {
        assert!(!holds(&events, &forms));
        assert!(holds(&[&events[..], &forms[0]].concat(), &forms), "one that was there would be found");
    }
    let (searched, found) = leaks(app.platform.dir(), &forms);
    assert!(searched > 20 && found.is_empty(), "{searched} files, and in these is a secret: {found:?}");
    // What searches does find what there is, in every form.
    let leak = app.platform.data(Role::Server).join("leak");
    for form in &forms {
        fs::write(&leak, [&b"xx"[..], form, b"yy"].concat()).expect("written");
        assert!(holds(&fs::read(&leak).expect("there"), &forms));
    }
    assert_eq!(leaks(app.platform.dir(), &forms).1, [leak]);
    app.platform.stop().expect("an orderly end");
}

/// Reveals both kinds of secrets with a token that has the scope.
fn revealed(app: &DeployedApp, token: &str) -> [String; 2] {
    [
        &["secrets", "show", "API_KEY", "--app", "demo"][..],
        &["config", "get", "shop", "db/password", "--reveal"],
    ]
    .map(|line| app.run(&[line, &["--token", token]].concat()).executed().expect("shown").stdout)
}

impl DeployedApp {
    /// A token that may be shown secrets.
    fn rescuer(&self) -> String {
        let create = ["tokens", "create", "rescue", "--role", "developer", "--scope", "secrets:reveal"];
        let made = self.json(&[&create[..], &["--expires-in", "1h"]].concat());
        made["result"]["secret"].as_str().expect("shown once").to_owned()
    }
}

/// Another master key than the one of the log: nothing opens, nothing is written, and nothing is lost.
#[test]
fn secrets_decrypt_only_with_correct_master_key() {
    let mut app = DeployedApp::empty();
    app.run(&["config", "namespaces", "create", "shop", "--direct", "yes"]).executed().expect("made");
    app.configure("set", "second");
    app.require("API_KEY");
    app.set("API_KEY", "first", &["--no-wait"]).executed().expect("set");
    let token = app.rescuer();
    assert_eq!(revealed(&app, &token), ["first", "second"]);

    let file = app.platform.data(Role::Server).join("master.key");
    let right = fs::read(&file).expect("made at the first start");
    for wrong in ["AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n", "no key\n"] {
        app.platform.kill_hard(Role::Server);
        fs::write(&file, wrong).expect("another key");
        app.platform.start_server().expect("what needs no key works");
        let value = app.dir.path().join("value").display().to_string();
        for line in [
            &["secrets", "show", "API_KEY", "--app", "demo", "--token", &token][..],
            &["secrets", "set", "OTHER", "--file", &value, "--app", "demo"],
            &["secrets", "rotate-key"],
            &["config", "get", "shop", "db/password", "--reveal", "--token", &token],
            &["config", "set", "shop", "db/password=third"],
        ] {
            let refused = app.run(line);
            assert!(refused.code == 6 && refused.stderr.contains("master"), "{line:?}: {refused:?}");
        }
        app.run(&["config", "set", "shop", "db/pool=8"]).executed().expect("other values are written");
    }
    app.platform.kill_hard(Role::Server);
    fs::write(&file, right).expect("the right key");
    app.platform.start_server().expect("the server");
    assert_eq!(revealed(&app, &token), ["first", "second"]);
    app.platform.stop().expect("an orderly end");
}

#[test]
fn master_key_rotation_survives_server_kill() {
    let mut app = DeployedApp::serving();
    app.set("API_KEY", "first", &[]).executed().expect("set and carried");
    app.run(&["config", "namespaces", "create", "shop", "--direct", "yes"]).executed().expect("made");
    app.configure("set", "second");
    let token = app.rescuer();
    let load = app.load();

    // Two data keys, that of the environment and that of the cluster. One is wrapped anew when the server dies.
    let file = app.platform.data(Role::Server).join("master.key");
    let old = fs::read_to_string(&file).expect("made at the first start");
    let new = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n";
    fs::write(&file, format!("{new}{old}")).expect("the new one in front");
    app.platform.kill_server_at("key.wrapped").expect("armed");
    let cut = app.run(&["secrets", "rotate-key"]);
    assert_ne!(cut.code, 0, "{cut:?}");
    app.platform.kill_hard(Role::Server);
    app.platform.start_server().expect("the server again");
    assert_eq!(revealed(&app, &token), ["first", "second"], "with both master keys");
    let done = app.json(&["secrets", "rotate-key"]);
    assert_eq!((&done["keys"], &done["anew"]), (&Value::from(2), &Value::from(1)), "it went on: {done}");

    fs::write(&file, new).expect("the old one is away");
    app.platform.kill_hard(Role::Server);
    app.platform.start_server().expect("the server, with the new one alone");
    assert_eq!(revealed(&app, &token), ["first", "second"]);
    // Instances get theirs from the server, not from a copy.
    let sealed = app.platform.data(Role::Agent).join("sealed");
    let copies = fs::read_dir(&sealed).expect("listed").flatten().map(|entry| entry.path());
    copies.filter(|path| !path.ends_with("key")).for_each(|path| fs::remove_file(path).expect("removed"));
    app.run(&["restart", "--app", "demo"]).executed().expect("fresh instances");
    app.both_find("API_KEY='first'\n");
    let tally = counted(&load);
    assert_eq!(tally.failed, 0, "{tally:?}");
    app.platform.stop().expect("an orderly end");
}
