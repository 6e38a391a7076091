//! Disaster recovery through the command line: from a backup, and from the last surviving member. The servers
//! are real, and are killed with SIGKILL.

mod scheduled_backups;
mod shared_bucket;

use crate::support::{
    CliExt, PROGRAM, copy_dir, eventually, find_word, flip_bit, free_addresses, isolated, line_with, run,
    temp_dir, wait_until, write_key,
};
use holdfast_api::Code;
use holdfast_golden::assert_wording;
use holdfast_testkit::{Cli, Process, cluster::TIMEOUT};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};

/// How much later a recovery is killed in each round, in milliseconds.
const KILL_STEP_MS: u64 = 12;
const ACKNOWLEDGED: [&str; 2] = ["what only other members have is lost", "no other member runs or will run"];
const DRILL: &str = "cluster drill --from backups --key-file key --scratch scratch";
const BACKUP: &str = "cluster backup --to backups --key-file key";

/// A temporary directory, with at most one running server.
struct RestoreFixture {
    dir: tempfile::TempDir,
    listen: String,
    server: Option<Process>,
    /// Environment variables for every command.
    environment: BTreeMap<String, String>,
}

impl RestoreFixture {
    fn new() -> Self {
        let dir = temp_dir();
        let [listen] = free_addresses();
        write_key(&dir.path().join("key"), 0);
        write_key(&dir.path().join("other"), 1);
        Self { dir, listen, server: None, environment: BTreeMap::new() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The command line, with arguments split at spaces.
    fn command(&self, line: &str) -> Command {
        let mut command = isolated(PROGRAM, self.dir.path());
        command.args(line.split_whitespace()).envs(&self.environment);
        command
    }

    fn run(&self, line: &str) -> Cli {
        run(&mut self.command(line))
    }

    /// Starts a server on this directory and waits until it can be written to.
    fn start(&mut self, data: &str) {
        self.start_with(data, "");
    }

    /// Like [`Self::start`], with extra flags.
    fn start_with(&mut self, data: &str, flags: &str) {
        let line = format!("server --data-dir {data} --listen {} --node-lease 30s {flags}", self.listen);
        let mut server = Process::start(self.dir.path(), data, &mut self.command(&line)).expect("a server");
        let ready = format!("wait ready --timeout 20s --server http://{}", self.listen);
        let up = server.wait_until("readiness", TIMEOUT, || (self.run(&ready).code == 0).then_some(()));
        up.expect("a server that is ready");
        self.server = Some(server);
    }

    fn kill(&mut self) {
        self.server.take().expect("it runs").kill_hard();
    }

    /// One write; it is durable when this returns.
    fn write(&self, name: &str) {
        self.run(&format!("tokens create {name} --role viewer")).success();
    }

    /// All events of a directory, from the disk.
    fn events(&self, data: &str) -> Vec<String> {
        let output = self.run(&format!("log cat --data-dir {data} --json")).success();
        output.stdout.lines().map(str::to_owned).collect()
    }

    fn backup(&self, data: &str) -> Value {
        self.run(&format!("{BACKUP} --data-dir {data} --json")).expect_json()
    }

    fn restore(&self, into: &str, flags: &str) -> Cli {
        self.run(&format!("cluster restore --from backups --key-file key --into {into} --json {flags}"))
    }

    fn list_backups(&self) -> Vec<Value> {
        let rows = self.run("cluster backup --to backups --list --json").expect_json();
        rows.as_array().cloned().expect("backups")
    }

    /// The name, checkpoint and fingerprint of each view of the running server.
    fn views(&self) -> Vec<(String, u64, String)> {
        let rows = self.run("views list --json").expect_json();
        let rows = rows.as_array().cloned().unwrap_or_default();
        rows.iter().map(|row| view(row, "checkpoint")).collect()
    }
}

fn view(row: &Value, event: &str) -> (String, u64, String) {
    let text = |name: &str| row[name].as_str().expect("text").to_owned();
    (text("name"), row[event].as_u64().expect("a number"), text("fingerprint"))
}

fn views_of(response: &Value) -> Vec<(String, u64, String)> {
    response["views"].as_array().expect("views").iter().map(|row| view(row, "event")).collect()
}

fn number(response: &Value, name: &str) -> u64 {
    response[name].as_u64().unwrap_or_else(|| panic!("{name} in {response}"))
}

/// Stores a secret. Returns a token that may reveal it.
fn seal(fixture: &RestoreFixture) -> String {
    fixture.run("config namespaces create shop --direct yes").success();
    fixture.run("config set shop db/password=hunter2 --type secret").success();
    let created =
        fixture.run("tokens create rescue --role developer --scope secrets:reveal --json").expect_json();
    created["result"]["secret"].as_str().expect("shown once").to_owned()
}

/// Writes until the file `stop` exists, or a write fails.
fn writer(fixture: &RestoreFixture) -> Process {
    let dir = fixture.dir.path();
    let write = format!("{PROGRAM} tokens create w$n --role viewer");
    let script = format!("n=0; while [ ! -e stop ] && {write}; do n=$((n+1)); done");
    Process::start(dir, "writer", isolated("sh", dir).args(["-c", &script])).expect("a shell")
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
    wait_until("writes", || fixture.events("data").len() as u64 > number(&early, "event") + 3);
    let busy = fixture.backup("data");
    assert!(number(&busy, "event") > number(&early, "event"), "{busy}");
    fs::write(fixture.path("stop"), "").expect("written");
    eventually("the writer to stop", || writing.ended());
    let last = fixture.backup("data");
    let before = fixture.events("data");
    assert_eq!(before.len() as u64, number(&last, "event"));
    let views = fixture.views();
    fixture.kill();

    let drilled = fixture.run(&format!("{DRILL} --json")).expect_json();
    assert_eq!(drilled["from"], last["id"]);
    assert_eq!(views_of(&drilled), views, "the drill's views match the server's");
    assert!(!fixture.path("scratch/holdfast-drill").exists(), "a drill leaves nothing");
    fs::copy(fixture.path("data/master.key"), fixture.path("kept")).expect("made at the first start");
    fs::remove_dir_all(fixture.path("data")).expect("the disk is lost");

    let restored = fixture.restore("whole", "");
    assert_wording!("master key needed", line_with(&restored.stderr, "master.key"));
    let whole = restored.expect_json();
    assert_eq!((&whole["event"], &whole["chain"]), (&last["event"], &last["chain"]));
    assert_eq!(whole["fingerprint"], drilled["fingerprint"]);
    assert_eq!(views_of(&whole), views);
    assert_eq!(fixture.events("whole"), before);
    let format = fs::read_to_string(fixture.path("whole/log/format")).expect("a format");
    assert!(format.contains("version 3"), "1.1 would take this log for damaged: {format}");
    fixture.restore("whole", "").fails(5, &["whole"]).has_code(Code::Conflict);

    let part = fixture.restore("part", &format!("--to-event {}", number(&early, "event"))).expect_json();
    assert_eq!((&part["event"], &part["chain"]), (&early["event"], &early["chain"]));
    assert_eq!(fixture.events("part"), before[..usize::try_from(number(&early, "event")).expect("few")]);
    let at: Value = serde_json::from_str(&before[before.len() / 2]).expect("an event");
    let time = rfc3339(number(&at, "at"));
    let timed = fixture.restore("timed", &format!("--to-time {time}")).expect_json();
    let kept = usize::try_from(number(&timed, "event")).expect("few");
    assert_eq!(fixture.events("timed"), before[..kept]);
    assert!(kept > before.len() / 2 && kept <= before.len(), "{kept} of {}", before.len());
    let after = before.get(kept).map(|line| serde_json::from_str::<Value>(line).expect("an event"));
    assert!(
        after.is_none_or(|after| number(&after, "at") > number(&at, "at")),
        "no event of that time is missing"
    );

    // The restored server has the old data, accepts the old tokens, and takes new writes.
    fs::copy(fixture.path("kept"), fixture.path("whole/master.key")).expect("the copy that was kept");
    fixture.start("whole");
    let reveal = format!("config get shop db/password --reveal --token {token}");
    assert_eq!(fixture.run(&reveal).success().stdout.trim(), "hunter2");
    fixture.run("tokens list").success().stdout_has(&["early"]);
    fixture.write("later");
    let rebuilt = fixture.run("views rebuild --json").expect_json();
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
    let restore = |from: &str, key: &str| {
        fixture.run(&format!("cluster restore --from {from} --key-file {key} --into new"))
    };
    restore("backups", "other").fails(1, &["sealed with the key", "--key-file"]);
    assert_wording!("missing key", restore("backups", "nokey").exits(2).error());
    assert!(!fixture.path("new").exists());
    assert_wording!("missing directory", restore("empty", "key").exits(4).error());
    fs::create_dir(fixture.path("empty")).expect("made");
    assert_wording!("empty directory", restore("empty", "key").exits(4).error());
    fixture.restore("new", "--to-event 4711").fails(4, &["4711", "--to-event"]);
    assert!(!fixture.path("new").exists(), "a failed restore removes its directory");

    for object in fs::read_dir(fixture.path("backups/objects")).expect("objects").flatten() {
        let size = usize::try_from(object.metadata().expect("a file").len()).expect("small");
        flip_bit(&object.path(), size / 2);
    }
    restore("backups", "key").fails(1, &["is damaged at offset"]);
    assert!(!fixture.path("new").exists());
    let verify = format!("{BACKUP} --verify");
    fixture.run(&verify).fails(1, &["is damaged at offset"]);
    fixture.run(DRILL).fails(1, &["is damaged at offset"]);
    assert_eq!(fixture.list_backups().len(), 1, "listing needs no key");
    // A full backup repairs the damage.
    fixture.run(&format!("{BACKUP} --data-dir data --whole --keep 1")).success();
    fixture.run(&verify).success();
}

/// Formats an event's timestamp for the command line.
fn rfc3339(ms: u64) -> String {
    let time = std::time::UNIX_EPOCH + Duration::from_millis(ms);
    humantime::format_rfc3339_millis(time).to_string()
}

/// A single-member cluster with some events and a change in review, whose server was killed.
fn killed_member() -> RestoreFixture {
    let mut fixture = RestoreFixture::new();
    let [peer] = free_addresses();
    let output = fixture.run(&format!("cluster init --data-dir data --name one --peer {peer}")).success();
    let token = find_word(&output.combined(), "hf_");
    let context = format!("server = \"http://{}\"\ntoken = \"{token}\"\n", fixture.listen);
    fs::write(fixture.path("context.toml"), context).expect("written");
    fixture.start("data");
    fixture.write("early");
    fixture.run("config namespaces create shop --approvals 1").success();
    fixture.run("config draft shop limit=10 --submit").success();
    fixture.kill();
    fixture
}

/// Approves and publishes the change that was in review before the recovery.
fn finish_review(fixture: &RestoreFixture) {
    assert_wording!("nothing to publish", fixture.run("config publish").exits(4).error());
    fixture.run("config approve --yes").success();
    fixture.run("config publish --yes").success();
    assert_eq!(fixture.run("config get shop limit").success().stdout.trim(), "10");
}

fn confirmation_token(fixture: &RestoreFixture, data: &str) -> String {
    let explained =
        fixture.run(&format!("cluster recover --data-dir {data} --reason burnt --explain --json"));
    explained.expect_json()["token"].as_str().expect("a token").to_owned()
}

fn recover_command(fixture: &RestoreFixture, data: &str, token: &str, acknowledged: &[&str]) -> Command {
    let line = format!("cluster recover --data-dir {data} --reason burnt --confirm {token} --json");
    let mut command = fixture.command(&line);
    command.args(acknowledged.iter().flat_map(|text| ["--acknowledge", *text]));
    command
}

fn recover(fixture: &RestoreFixture, data: &str, token: &str, acknowledged: &[&str]) -> Cli {
    run(&mut recover_command(fixture, data, token, acknowledged))
}

#[test]
fn fm_cfg3_recover_begins_a_new_cluster_from_one_member() {
    let mut fixture = killed_member();
    let before = fixture.events("data");
    copy_dir(&fixture.path("data"), &fixture.path("left"));

    let explained = fixture.run("cluster recover --data-dir left --reason burnt --explain").success();
    explained.stdout_has(&["acked_is_durable", "one_authority", "highest (epoch, index)", "durable here"]);
    let token = confirmation_token(&fixture, "left");
    recover(&fixture, "left", &token, &[])
        .fails(5, &["acked_is_durable"])
        .has_code(Code::ConfirmationRequired);
    recover(&fixture, "left", &token, &ACKNOWLEDGED[..1]).fails(5, &["one_authority"]);
    recover(&fixture, "left", "rec_other", &ACKNOWLEDGED).exits(5).has_code(Code::ConfirmationStale);
    let authority = |data: &str| fs::read(fixture.path(data).join("peer/ca.pem")).expect("an authority");
    assert_eq!(authority("left"), authority("data"), "nothing was done");

    let done = recover(&fixture, "left", &token, &ACKNOWLEDGED).expect_json();
    assert!(done["cluster"].is_string() && done["node"].is_string(), "{done}");
    assert_ne!(authority("left"), authority("data"));
    let journal = fs::read_to_string(fixture.path("left/audit/journal")).expect("a journal");
    assert!(journal.contains("cluster recover") && journal.contains("burnt"), "{journal}");
    // The audit entries of the recovery refer to the log's last event, so they sort after it.
    let lines = journal.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
    let seen: Vec<_> = lines.map(|line| line["last_event"].clone()).collect();
    assert_eq!(seen[seen.len() - 2..], [done["tail"]["event"].clone(), done["tail"]["event"].clone()]);
    let again = recover(&fixture, "left", &token, &ACKNOWLEDGED).expect_json();
    assert_eq!(again, done, "the same command again changes nothing");

    fixture.start("left");
    assert_eq!(fixture.events("left")[..before.len()], before);
    fixture.write("later");
    finish_review(&fixture);
    let status = fixture.run("cluster status --json").expect_json();
    assert!(status.to_string().contains(done["node"].as_str().expect("text")), "{status}");

    fixture.kill();
    let text = fs::read_to_string(fixture.path("left/log/format")).expect("a format");
    assert!(text.contains(done["cluster"].as_str().expect("text")), "{text}");
}

#[test]
fn fm_cfg3_killed_recover_resumes_on_rerun_or_restart() {
    let mut fixture = killed_member();
    let before = fixture.events("data");
    let token = confirmation_token(&fixture, "data");
    // Kill the recovery later in each round, until it finishes in time.
    let mut round = 0_u64;
    let mut finished = false;
    while !finished {
        let data = format!("left{round}");
        copy_dir(&fixture.path("data"), &fixture.path(&data));
        let mut command = recover_command(&fixture, &data, &token, &ACKNOWLEDGED);
        let mut child =
            command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the program runs");
        std::thread::sleep(Duration::from_millis(KILL_STEP_MS * round));
        let _has_ended = child.kill();
        finished = child.wait().expect("it ends").success();
        let format = |data: &str| fs::read(fixture.path(data).join("log/format")).expect("a format");
        let is_new = format(&data) != format("data");
        // Once the log belongs to the new cluster, a server start also completes the recovery.
        if !is_new || round.is_multiple_of(2) {
            recover(&fixture, &data, &token, &ACKNOWLEDGED).expect_json();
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
    let mut fixture = killed_member();
    fixture.start("data");
    let [api, peer] = free_addresses();
    let settings = fs::read_to_string(fixture.path("data/member.toml")).expect("settings");
    let seed = settings.lines().find_map(|line| line.strip_prefix("peer = ")).expect("an address");
    let secret = fixture.run("cluster join-token").success().stdout;
    let join = format!("cluster join {} --secret {secret} --data-dir two", seed.trim_matches('"'));
    fixture.run(&format!("{join} --name two --peer {peer} --api http://{api}")).success();
    let mut command = fixture.command(&format!("server --data-dir two --listen {api}"));
    let two = Process::start(fixture.dir.path(), "two", &mut command).expect("a server");
    eventually("the second member to vote", || {
        let status = fixture.run("cluster status --json").expect_json();
        let members = status["members"].as_array()?;
        (members.iter().filter(|row| row["votes"] == true).count() == 2).then_some(())
    });
    fixture.kill();
    // The second member keeps running, and knows the first one's address.
    let old = fixture.events("two");
    let token = confirmation_token(&fixture, "data");
    recover(&fixture, "data", &token, &ACKNOWLEDGED).expect_json();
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
        "both members of the lost cluster are removed from the new one"
    );
    assert!(holdfast_testkit::alive(two.pid()), "{}", two.log_tail());
    assert_eq!(fixture.events("two"), old, "the old member gets no events from the new cluster");
    two.kill_hard();
    fixture.kill();
}
