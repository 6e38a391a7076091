//! A log that is lost and made anew: from a backup, and from the one member that is left. Real servers,
//! killed with SIGKILL; everything goes through the command line.

mod scheduled_backups;
mod shared_bucket;

use holdfast_testkit::{Process, free_ports, wait_for};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

/// How long something that must happen may take.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How much later a recovery is killed in each round, in milliseconds.
const STEP: u64 = 12;
const ACKNOWLEDGED: [&str; 2] = ["what only other members have is lost", "no other member runs or will run"];

struct Said {
    code: i32,
    out: String,
    err: String,
}

impl Said {
    fn json(&self) -> Value {
        assert_eq!(self.code, 0, "{}{}", self.out, self.err);
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {}", self.out))
    }

    fn done(self) -> Self {
        assert_eq!(self.code, 0, "{}{}", self.out, self.err);
        self
    }

    fn refused(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, code, "{}{}", self.out, self.err);
        for word in words {
            assert!(self.err.contains(word), "{word:?} is not in: {}", self.err);
        }
    }
}

/// A directory for everything, and one server at a time.
struct RestoreFixture {
    dir: tempfile::TempDir,
    listen: String,
    server: Option<Process>,
    /// Variables of every command.
    environment: BTreeMap<String, String>,
}

impl RestoreFixture {
    fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-restore-").tempdir().expect("a directory");
        let [port] = free_ports().expect("a port");
        let fixture =
            Self { dir, listen: format!("127.0.0.1:{port}"), server: None, environment: BTreeMap::new() };
        for (name, byte) in [("key", "A"), ("other", "B")] {
            let path = fixture.dir.path().join(name);
            // 32 bytes as base64.
            fs::write(&path, format!("{}=", byte.repeat(42) + "A")).expect("written");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("private");
        }
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("HOLDFAST_")) {
            command.env_remove(name);
        }
        let context = self.path("context.toml");
        command.current_dir(self.dir.path()).env("HOLDFAST_CONFIG", context).args(args).stdin(Stdio::null());
        command.envs(&self.environment);
        command
    }

    fn run(&self, args: &[&str]) -> Said {
        let Output { status, stdout, stderr } = self.command(args).output().expect("the program runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Said { code: status.code().unwrap_or(-1), out: text(&stdout), err: text(&stderr) }
    }

    /// Starts a server on this directory and waits until it can be written to.
    fn start(&mut self, data: &str) {
        self.start_with(data, &[]);
    }

    /// The same, with more flags.
    fn start_with(&mut self, data: &str, more: &[&str]) {
        let own = ["server", "--data-dir", data, "--listen", &self.listen, "--node-lease", "30s"];
        let mut command = self.command(&[&own[..], more].concat());
        let mut server = Process::start(self.dir.path(), data, &mut command).expect("a server");
        let url = format!("http://{}", self.listen);
        let ready = ["wait", "ready", "--timeout", "20s", "--server", &url];
        let up = server.wait_until("readiness", TIMEOUT, || (self.run(&ready).code == 0).then_some(()));
        up.expect("a server that is ready");
        self.server = Some(server);
    }

    fn kill(&mut self) {
        self.server.take().expect("it runs").kill_hard();
    }

    /// One write; it is durable when this returns.
    fn write(&self, name: &str) {
        self.run(&["tokens", "create", name, "--role", "viewer"]).done();
    }

    /// All events of a directory, from the disk.
    fn events(&self, data: &str) -> Vec<String> {
        let output = self.run(&["log", "cat", "--data-dir", data, "--json"]).done();
        output.out.lines().map(str::to_owned).collect()
    }

    fn backup(&self, data: &str) -> Value {
        let made =
            ["cluster", "backup", "--to", "backups", "--key-file", "key", "--data-dir", data, "--json"];
        self.run(&made).json()
    }

    fn restore(&self, into: &str, more: &[&str]) -> Said {
        let from = ["cluster", "restore", "--from", "backups", "--key-file", "key", "--into", into, "--json"];
        self.run(&[&from[..], more].concat())
    }

    /// The fingerprints that the server that runs gives of its views, by name.
    fn views(&self) -> Vec<(String, u64, String)> {
        let rows = self.run(&["views", "list", "--json"]).json();
        let rows = rows.as_array().cloned().unwrap_or_default();
        rows.iter().map(|row| view(row, "checkpoint")).collect()
    }
}

fn view(row: &Value, event: &str) -> (String, u64, String) {
    let text = |name: &str| row[name].as_str().expect("text").to_owned();
    (text("name"), row[event].as_u64().expect("a number"), text("fingerprint"))
}

fn views_of(answer: &Value) -> Vec<(String, u64, String)> {
    answer["views"].as_array().expect("views").iter().map(|row| view(row, "event")).collect()
}

fn number(answer: &Value, name: &str) -> u64 {
    answer[name].as_u64().unwrap_or_else(|| panic!("{name} in {answer}"))
}

/// Seals a secret; the token that may be shown it.
fn seal(fixture: &RestoreFixture) -> String {
    fixture.run(&["config", "namespaces", "create", "shop", "--direct", "yes"]).done();
    fixture.run(&["config", "set", "shop", "db/password=hunter2", "--type", "secret"]).done();
    let create = ["tokens", "create", "rescue", "--role", "developer", "--scope", "secrets:reveal", "--json"];
    fixture.run(&create).json()["result"]["secret"].as_str().expect("shown once").to_owned()
}

/// Writes until it is told to end, or the server has gone.
fn writer(fixture: &RestoreFixture) -> Child {
    let program = env!("CARGO_BIN_EXE_holdfast");
    let line = format!(
        "n=0; while [ ! -e stop ] && {program} tokens create w$n --role viewer >/dev/null; do n=$((n+1)); done"
    );
    let mut command = Command::new("sh");
    command.args(["-c", &line]).current_dir(fixture.dir.path()).env_remove("HOLDFAST_TOKEN");
    command.env("HOLDFAST_CONFIG", fixture.path("context.toml")).stdin(Stdio::null());
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("a shell")
}

#[test]
fn fm_b_restores_lost_data_to_latest_or_point_in_time() {
    let mut fixture = RestoreFixture::new();
    fixture.start("data");
    fixture.write("early");
    let token = seal(&fixture);
    let early = fixture.backup("data");
    // The second backup is made while a client writes.
    let mut writing = writer(&fixture);
    wait_for("writes", TIMEOUT, || {
        (fixture.events("data").len() as u64 > number(&early, "event") + 3).then_some(())
    })
    .expect("a writer");
    let busy = fixture.backup("data");
    assert!(number(&busy, "event") > number(&early, "event"), "{busy}");
    fs::write(fixture.path("stop"), "").expect("told");
    writing.wait().expect("it ends");
    let last = fixture.backup("data");
    let before = fixture.events("data");
    assert_eq!(before.len() as u64, number(&last, "event"));
    let views = fixture.views();
    fixture.kill();

    let drill =
        ["cluster", "drill", "--from", "backups", "--key-file", "key", "--scratch", "scratch", "--json"];
    let drilled = fixture.run(&drill).json();
    assert_eq!(drilled["from"], last["id"]);
    assert_eq!(views_of(&drilled), views, "folded in the drill as by the server");
    assert!(!fixture.path("scratch/holdfast-drill").exists(), "a drill leaves nothing");
    fs::copy(fixture.path("data/master.key"), fixture.path("kept")).expect("made at the first start");
    fs::remove_dir_all(fixture.path("data")).expect("the disk is lost");

    let restored = fixture.restore("whole", &[]);
    assert!(restored.err.contains("copy that master.key into whole"), "{}", restored.err);
    let whole = restored.json();
    assert_eq!((&whole["event"], &whole["chain"]), (&last["event"], &last["chain"]));
    assert_eq!(whole["fingerprint"], drilled["fingerprint"]);
    assert_eq!(views_of(&whole), views);
    assert_eq!(fixture.events("whole"), before);
    fixture.restore("whole", &[]).refused(5, &["whole is not empty"]);

    let event = number(&early, "event").to_string();
    let part = fixture.restore("part", &["--to-event", &event]).json();
    assert_eq!((&part["event"], &part["chain"]), (&early["event"], &early["chain"]));
    assert_eq!(fixture.events("part"), before[..usize::try_from(number(&early, "event")).expect("few")]);
    let at: Value = serde_json::from_str(&before[before.len() / 2]).expect("an event");
    let time = rfc3339(number(&at, "at"));
    let timed = fixture.restore("timed", &["--to-time", &time]).json();
    let kept = usize::try_from(number(&timed, "event")).expect("few");
    assert_eq!(fixture.events("timed"), before[..kept]);
    assert!(kept > before.len() / 2 && kept <= before.len(), "{kept} of {}", before.len());
    let after = before.get(kept).map(|line| serde_json::from_str::<Value>(line).expect("an event"));
    assert!(
        after.is_none_or(|after| number(&after, "at") > number(&at, "at")),
        "no event of that time is missing"
    );

    // It serves what was there, to the same token, and goes on.
    fs::copy(fixture.path("kept"), fixture.path("whole/master.key")).expect("the copy that was kept");
    fixture.start("whole");
    let reveal = ["config", "get", "shop", "db/password", "--reveal", "--token", &token];
    assert_eq!(fixture.run(&reveal).done().out.trim(), "hunter2");
    assert!(fixture.run(&["tokens", "list"]).done().out.contains("early"));
    fixture.write("later");
    let rebuilt = fixture.run(&["views", "rebuild", "--json"]).json();
    assert!(rebuilt.as_array().is_some_and(|rows| rows.iter().all(|row| row["equal"] == true)), "{rebuilt}");
    let now = fixture.events("whole");
    assert_eq!(now[..before.len()], before);
    assert!(now.len() > before.len());
    fixture.kill();
}

#[test]
fn fm_b_restore_rejects_wrong_key_and_corrupt_backup() {
    let mut fixture = RestoreFixture::new();
    fixture.start("data");
    fixture.backup("data");
    fixture.kill();
    let with =
        |key: &'static str| ["cluster", "restore", "--from", "backups", "--key-file", key, "--into", "new"];
    fixture.run(&with("other")).refused(1, &["sealed with the key", "--key-file"]);
    fixture.run(&with("nokey")).refused(2, &["cannot read the key from nokey"]);
    assert!(!fixture.path("new").exists());
    let none = ["cluster", "restore", "--from", "empty", "--key-file", "key", "--into", "new"];
    fixture.run(&none).refused(4, &["there is no directory empty"]);
    fs::create_dir(fixture.path("empty")).expect("made");
    fixture.run(&none).refused(4, &["holds no backup"]);
    let beyond = fixture.restore("new", &["--to-event", "4711"]);
    beyond.refused(4, &["4711", "--to-event"]);
    assert!(!fixture.path("new").exists(), "what was made for a restore that failed is gone");

    for object in fs::read_dir(fixture.path("backups/objects")).expect("objects").flatten() {
        let mut bytes = fs::read(object.path()).expect("read");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(object.path(), bytes).expect("written");
    }
    fixture.run(&with("key")).refused(1, &["is damaged at offset"]);
    assert!(!fixture.path("new").exists());
    let verify = ["cluster", "backup", "--to", "backups", "--key-file", "key", "--verify"];
    fixture.run(&verify).refused(1, &["is damaged at offset"]);
    let drill = ["cluster", "drill", "--from", "backups", "--key-file", "key", "--scratch", "scratch"];
    fixture.run(&drill).refused(1, &["is damaged at offset"]);
    let listed = fixture.run(&["cluster", "backup", "--to", "backups", "--list", "--json"]).json();
    assert_eq!(listed.as_array().map(Vec::len), Some(1), "listing needs no key: {listed}");
    // All of it is sent again, and then it is right.
    let whole =
        ["cluster", "backup", "--to", "backups", "--key-file", "key", "--data-dir", "data", "--whole"];
    fixture.run(&[&whole[..], &["--keep", "1"]].concat()).done();
    fixture.run(&verify).done();
}

/// A time of the log as the command line reads it.
fn rfc3339(ms: u64) -> String {
    let time = std::time::UNIX_EPOCH + Duration::from_millis(ms);
    humantime::format_rfc3339_millis(time).to_string()
}

/// A member that can be joined, with something in its log, and killed.
fn member(fixture: &mut RestoreFixture) {
    let [peer] = free_ports().expect("a port");
    let peer = format!("127.0.0.1:{peer}");
    let made =
        fixture.run(&["cluster", "init", "--data-dir", "data", "--name", "one", "--peer", &peer]).done();
    let token = made.out.split_whitespace().chain(made.err.split_whitespace());
    let token = token.map(str::to_owned).find(|word| word.starts_with("hf_")).expect("the owner's token");
    let context = format!("server = \"http://{}\"\ntoken = \"{token}\"\n", fixture.listen);
    fs::write(fixture.path("context.toml"), context).expect("written");
    fixture.start("data");
    fixture.write("early");
    fixture.run(&["config", "namespaces", "create", "shop", "--approvals", "1"]).done();
    fixture.run(&["config", "draft", "shop", "limit=10", "--submit"]).done();
    fixture.kill();
}

/// The change that was in review before is approved and published now.
fn review_goes_on(fixture: &RestoreFixture) {
    fixture.run(&["config", "publish"]).refused(4, &["no change is approved"]);
    fixture.run(&["config", "approve", "--yes"]).done();
    fixture.run(&["config", "publish", "--yes"]).done();
    assert_eq!(fixture.run(&["config", "get", "shop", "limit"]).done().out.trim(), "10");
}

fn token_of(fixture: &RestoreFixture, data: &str) -> String {
    let explain = ["cluster", "recover", "--data-dir", data, "--reason", "burnt", "--explain", "--json"];
    fixture.run(&explain).json()["token"].as_str().expect("a token").to_owned()
}

fn recover(fixture: &RestoreFixture, data: &str, token: &str, acknowledged: &[&str]) -> Command {
    let mut args =
        vec!["cluster", "recover", "--data-dir", data, "--reason", "burnt", "--confirm", token, "--json"];
    for text in acknowledged {
        args.extend(["--acknowledge", text]);
    }
    fixture.command(&args)
}

fn said(mut command: Command) -> Said {
    let Output { status, stdout, stderr } = command.output().expect("the program runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Said { code: status.code().unwrap_or(-1), out: text(&stdout), err: text(&stderr) }
}

fn copy(from: &Path, to: &Path) {
    let done = Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs");
    assert!(done.success());
}

#[test]
fn fm_cfg3_recover_begins_a_new_cluster_from_one_member() {
    let mut fixture = RestoreFixture::new();
    member(&mut fixture);
    let before = fixture.events("data");
    copy(&fixture.path("data"), &fixture.path("left"));

    let only =
        fixture.run(&["cluster", "recover", "--data-dir", "left", "--reason", "burnt", "--explain"]).done();
    for words in ["acked_is_durable", "one_authority", "highest (epoch, index)", "durable here"] {
        assert!(only.out.contains(words), "{words}: {}", only.out);
    }
    let token = token_of(&fixture, "left");
    said(recover(&fixture, "left", &token, &[])).refused(5, &["acked_is_durable", "not acknowledged"]);
    said(recover(&fixture, "left", &token, &ACKNOWLEDGED[..1])).refused(5, &["one_authority"]);
    said(recover(&fixture, "left", "rec_other", &ACKNOWLEDGED)).refused(5, &["another action"]);
    let authority = fs::read(fixture.path("data/peer/ca.pem")).expect("an authority");
    assert_eq!(
        fs::read(fixture.path("left/peer/ca.pem")).expect("an authority"),
        authority,
        "nothing was done"
    );

    let done = said(recover(&fixture, "left", &token, &ACKNOWLEDGED)).json();
    assert!(done["cluster"].is_string() && done["node"].is_string(), "{done}");
    assert_ne!(fs::read(fixture.path("left/peer/ca.pem")).expect("an authority"), authority);
    let journal = fs::read_to_string(fixture.path("left/audit/journal")).expect("a journal");
    assert!(journal.contains("cluster recover") && journal.contains("burnt"), "{journal}");
    // Its lines stand where the log ends, and not before everything else.
    let lines = journal.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
    let seen: Vec<_> = lines.map(|line| line["last_event"].clone()).collect();
    assert_eq!(seen[seen.len() - 2..], [done["tail"]["event"].clone(), done["tail"]["event"].clone()]);
    let again = said(recover(&fixture, "left", &token, &ACKNOWLEDGED)).json();
    assert_eq!(again, done, "the same command again changes nothing");

    fixture.start("left");
    assert_eq!(fixture.events("left")[..before.len()], before);
    fixture.write("later");
    review_goes_on(&fixture);
    let status = fixture.run(&["cluster", "status", "--json"]).json();
    assert!(status.to_string().contains(done["node"].as_str().expect("text")), "{status}");

    fixture.kill();
    let text = fs::read_to_string(fixture.path("left/log/format")).expect("a format");
    assert!(text.contains(done["cluster"].as_str().expect("text")), "{text}");
}

#[test]
fn fm_cfg3_killed_recover_resumes_on_rerun_or_restart() {
    let mut fixture = RestoreFixture::new();
    member(&mut fixture);
    let before = fixture.events("data");
    let token = token_of(&fixture, "data");
    // Killed after ever longer times: before anything, between any two steps, at last not at all.
    let (mut round, mut finished) = (0_u64, false);
    while !finished {
        let data = format!("left{round}");
        copy(&fixture.path("data"), &fixture.path(&data));
        let mut command = recover(&fixture, &data, &token, &ACKNOWLEDGED);
        let mut child =
            command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the program runs");
        std::thread::sleep(Duration::from_millis(STEP * round));
        let _has_ended = child.kill();
        finished = child.wait().expect("it ends").success();
        let format = |data: &str| fs::read(fixture.path(data).join("log/format")).expect("a format");
        let is_new = format(&data) != format("data");
        // If the log is the new cluster's, the next start goes on as well.
        if !is_new || round % 2 == 0 {
            said(recover(&fixture, &data, &token, &ACKNOWLEDGED)).json();
        }
        fixture.start(&data);
        assert_eq!(fixture.events(&data)[..before.len()], before, "round {round}");
        fixture.write("later");
        fixture.kill();
        assert!(!fixture.path(&data).join("recovering").exists(), "round {round}");
        assert!(fixture.path(&data).join("recovered.json").exists(), "round {round}");
        fs::remove_dir_all(fixture.path(&data)).expect("removed");
        round += 1;
        assert!(round < 200, "it never finished");
    }
}

#[test]
fn fm_cfg3_recover_excludes_old_cluster_members() {
    let mut fixture = RestoreFixture::new();
    member(&mut fixture);
    fixture.start("data");
    let [api, peer] = free_ports().expect("ports");
    let (api, peer) = (format!("127.0.0.1:{api}"), format!("127.0.0.1:{peer}"));
    let settings = fs::read_to_string(fixture.path("data/member.toml")).expect("settings");
    let door = settings.lines().find_map(|line| line.strip_prefix("peer = ")).expect("an address");
    let secret = fixture.run(&["cluster", "join-token"]).done().out;
    let join = ["cluster", "join", door.trim_matches('"'), "--secret", secret.trim(), "--data-dir", "two"];
    fixture
        .run(&[&join[..], &["--name", "two", "--peer", &peer, "--api", &format!("http://{api}")]].concat())
        .done();
    let mut command = fixture.command(&["server", "--data-dir", "two", "--listen", &api]);
    let two = Process::start(fixture.dir.path(), "two", &mut command).expect("a server");
    wait_for("the second member to vote", TIMEOUT, || {
        let status = fixture.run(&["cluster", "status", "--json"]).json();
        let members = status["members"].as_array()?;
        (members.iter().filter(|row| row["votes"] == true).count() == 2).then_some(())
    })
    .expect("two voters");
    fixture.kill();
    // The other goes on running, and knows this one's address.
    let old = fixture.events("two");
    let token = token_of(&fixture, "data");
    said(recover(&fixture, "data", &token, &ACKNOWLEDGED)).json();
    fixture.start("data");
    for at in 0..10 {
        fixture.write(&format!("later{at}"));
    }
    let new = fixture.events("data");
    assert!(new.len() >= old.len() + 10);
    let removed = |events: &[String]| events.iter().filter(|event| event.contains("member.removed")).count();
    assert_eq!(
        (removed(&old), removed(&new)),
        (0, 2),
        "both members of the lost cluster are members no more"
    );
    assert!(holdfast_testkit::alive(two.pid()), "{}", two.log_tail());
    assert_eq!(fixture.events("two"), old, "nothing of the new cluster comes to a member of the old one");
    two.kill_hard();
    fixture.kill();
}
