//! Scheduled backups: timing, recovery from SIGKILL, and outages of the backup store.

use crate::restore::{BACKUP, DRILL, RestoreFixture, number, views_of};
use crate::support::{CliExt, Tmpfs, eventually, get_page, wait_until};
use holdfast_golden::assert_wording;
use holdfast_testkit::{Cli, cluster::TIMEOUT, wait_for};
use serde_json::Value;
use std::{
    fs,
    time::{Duration, Instant},
};

/// The flags for a first backup at the start, and no drills.
const HOURLY: &str = "--backup-every 1h --backup-drill off";

impl RestoreFixture {
    /// With an empty store in `backups/`.
    fn with_store() -> Self {
        let fixture = Self::new();
        fs::create_dir(fixture.path("backups")).expect("created");
        fixture
    }

    /// Starts a server that backs itself up to `backups/`.
    fn start_with_backups(&mut self, data: &str, flags: &str) {
        let store = "--backup-to backups --backup-key-file key --backup-archive 1s";
        self.start_with(data, &format!("{store} {flags}"));
    }

    /// The `backup` field of `cluster status`; null if the command fails.
    fn backups(&self) -> Value {
        let output = self.run("cluster status --json");
        if output.code == 0 { output.expect_json()["backup"].clone() } else { Value::Null }
    }

    fn until(&self, what: &str, is: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, TIMEOUT, || Some(self.backups()).filter(|status| is(status)))
            .unwrap_or_else(|error| panic!("{error}: {}", self.backups()))
    }

    /// Waits until a step fails with a reason that contains `text`.
    pub fn until_fails(&self, step: &str, text: &str) -> Value {
        self.until(&format!("{step} to fail: {text}"), |status| {
            failing(status, step).is_some_and(|why| why.contains(text))
        })
    }

    pub fn until_healthy(&self) {
        self.until("everything to work again", |status| {
            let failures = status["failures"].as_array().cloned().unwrap_or_default();
            status["archive"]["behind_events"] == 0
                && failures.iter().all(|failure| failure["goes_on"] == false)
        });
    }

    /// The kinds of all events about backups, from the disk.
    fn backup_events(&self) -> Vec<String> {
        let events = self.events("data").into_iter().map(|line| serde_json::from_str(&line).expect("JSON"));
        let kinds = events.map(|event: Value| event["kind"].as_str().unwrap_or_default().to_owned());
        kinds.filter(|kind| kind.starts_with("backup.")).collect()
    }

    fn verify(&self) -> Cli {
        self.run(&format!("{BACKUP} --verify --json"))
    }
}

fn failing(status: &Value, step: &str) -> Option<String> {
    let failures = status["failures"].as_array()?;
    let failure = failures.iter().find(|failure| failure["step"] == step && failure["goes_on"] == true)?;
    failure["why"].as_str().map(str::to_owned)
}

fn event(status: &Value, part: &str) -> u64 {
    status[part]["event"].as_u64().unwrap_or_default()
}

#[test]
fn fm_b_server_runs_backups_and_drills_automatically() {
    let mut fixture = RestoreFixture::with_store();
    fixture.start_with_backups("data", "--backup-every 2s --backup-keep 2 --backup-drill 3s");
    fixture.write("early");
    let first = fixture
        .until("a backup and a drill", |status| event(status, "last") > 0 && event(status, "drill") > 0);
    fixture.write("later");
    let later = event(&first, "last") + 1;
    let second = fixture.until("another of each", |status| {
        event(status, "last") > later && event(status, "drill") > event(&first, "drill")
    });
    assert_ne!(first["last"]["id"], second["last"]["id"]);
    assert!(second["place"].as_str().is_some_and(|path| path.ends_with("backups")), "{second}");
    fixture.until("old backups to be pruned", |_| fixture.list_backups().len() <= 3);
    // The next drill may be under way.
    let drilled = fixture.path("data/drill/holdfast-drill");
    wait_until("a drill to leave nothing", || !drilled.exists());

    // An on-demand backup, then the status output and the metrics.
    let head = fixture.events("data").len() as u64;
    let made = fixture.run("cluster backup --json").expect_json();
    assert!(number(&made, "event") >= head, "{made}");
    assert!(fixture.list_backups().iter().any(|row| row["id"] == made["id"]), "{made}");
    fixture.run("cluster status").success().stdout_has(&["backup   up to event ", "drill    up to event "]);
    let metrics = eventually("metrics", || get_page(&fixture.listen, "/metrics"));
    for (name, value) in [
        ("backup_age_seconds", ""),
        ("backup_drill_age_seconds", ""),
        ("archive_age_seconds", ""),
        ("backup_failing{step=\"drill\",", " 0"),
    ] {
        let name = format!("holdfast_{name}");
        let is_there = metrics.lines().any(|line| line.starts_with(&name) && line.ends_with(value));
        assert!(is_there, "{name}: {metrics}");
    }
    let events = fixture.backup_events();
    for kind in ["backup.made", "backup.drilled"] {
        assert!(events.iter().filter(|event| *event == kind).count() >= 2, "{events:?}");
    }
    assert!(!events.iter().any(|kind| kind == "backup.failed"), "{events:?}");

    fixture.kill();
    fixture.verify().success();
    let drill = fixture.run(&format!("{DRILL} --json")).expect_json();
    assert!(number(&drill, "event") >= number(&made, "event"));
}

#[test]
fn fm_b_acknowledged_writes_are_archived_within_interval() {
    let mut fixture = RestoreFixture::with_store();
    fixture.start_with_backups("data", HOURLY);
    fixture.until("the first backup", |status| event(status, "last") > 0);
    for round in 0..5 {
        fixture.write(&format!("w{round}"));
    }
    // Wait until the status reports all acknowledged events as archived, then delete the data.
    let acknowledged = fixture.events("data").len() as u64;
    let since = Instant::now();
    let status = fixture.until("archived writes", |status| event(status, "archive") >= acknowledged);
    assert!(since.elapsed() < Duration::from_secs(10), "the interval is a second: {:?}", since.elapsed());
    assert!(event(&status, "last") < acknowledged, "only the archive has the writes: {status}");
    let views = fixture.views();
    let before = fixture.events("data");
    fixture.kill();
    fs::remove_dir_all(fixture.path("data")).expect("the disk is lost");

    let restored = fixture.restore("whole", "").expect_json();
    assert!(number(&restored, "event") >= acknowledged, "{restored}");
    assert_eq!(fixture.events("whole"), before);
    assert_eq!(views_of(&restored), views);
    let part = fixture.restore("part", &format!("--to-event {}", acknowledged - 2)).expect_json();
    let kept = usize::try_from(number(&part, "event")).expect("few");
    assert_eq!(fixture.events("part"), before[..kept], "also to a moment that only the archive has");

    // The restored log is a new cluster: it refuses to write to the old destination, and reports that.
    fixture.start_with_backups("whole", "--backup-every 1h");
    fixture.until_fails("archive", "another cluster's backups are here");
    fixture.write("goes-on");
    fixture.kill();
    fixture.verify().success();
}

#[test]
fn fm_b_killed_backup_or_drill_is_rerun() {
    let mut fixture = RestoreFixture::with_store();
    // Throttled, so that the kill lands during the backup.
    let slow = "--backup-every 1s --backup-drill 1s --backup-rate 1Ki";
    fixture.start_with_backups("data", slow);
    fixture.write("early");
    fixture.until("a backup under way", |status| status["busy"] == "backup");
    fixture.kill();
    assert!(fixture.list_backups().is_empty(), "a partial backup is not listed");
    fixture.start_with_backups("data", "--backup-every 1s --backup-drill 1h");
    fixture.until("a backup and a drill", |status| event(status, "last") > 0 && event(status, "drill") > 0);
    fixture.kill();
    fixture.verify().success();

    fixture.start_with_backups("data", slow);
    fixture.until("a drill under way", |status| status["busy"] == "drill");
    let left = fixture.path("data/drill/holdfast-drill");
    wait_until("its directory", || left.exists());
    fixture.kill();
    fixture.start_with_backups("data", HOURLY);
    wait_until("the drill's directory to be removed", || !left.exists());
    fixture.write("later");
    fixture.until_healthy();
    fixture.kill();
    fixture.verify().success();
}

#[test]
fn fm_b_store_outage_is_reported_and_backups_resume() {
    let mut fixture = RestoreFixture::with_store();
    fixture.start_with_backups("data", HOURLY);
    fixture.until("the first backup", |status| event(status, "last") > 0);
    fixture.until_healthy();

    fs::rename(fixture.path("backups"), fixture.path("away")).expect("taken away");
    fixture.write("while-away");
    fixture.until_fails("archive", "backups");
    assert!(!fixture.path("backups").exists(), "the store is not recreated");
    let output = fixture.run("cluster backup");
    assert!(output.code != 0 && output.stderr.contains("retried"), "{}{}", output.stdout, output.stderr);
    let status = fixture.run("cluster status").success();
    status.stderr_has(&["archive failed at"]);

    // An empty directory, as where a disk is not mounted.
    fs::create_dir(fixture.path("backups")).expect("made");
    fixture.until_fails("backup", "is it mounted?");
    assert_eq!(fs::read_dir(fixture.path("backups")).expect("there").count(), 0, "nothing is written");
    fs::remove_dir(fixture.path("backups")).expect("empty");
    fs::rename(fixture.path("away"), fixture.path("backups")).expect("back");
    fixture.until("backups again", |status| failing(status, "archive").is_none());
    fixture.run("cluster backup");
    fixture.until_healthy();
    let events = fixture.backup_events();
    for kind in ["backup.failed", "backup.recovered"] {
        assert!(events.iter().any(|event| event == kind), "{kind}: {events:?}");
    }
    assert!(events.len() < 12, "a lasting failure must not flood the log: {events:?}");
    fixture.kill();

    // Restart with the wrong backup key.
    let other = format!("--backup-to backups --backup-key-file other --backup-archive 1s {HOURLY}");
    fixture.start_with("data", &other);
    fixture.write("another-key");
    fixture.until_fails("archive", "sealed with the key");
    fixture.kill();
    fixture.start_with_backups("data", HOURLY);
    fixture.until_healthy();
    let last = fixture.events("data").len() as u64;
    fixture.until("all to be archived", |status| event(status, "archive") >= last.saturating_sub(1));
    fixture.kill();
    assert!(number(&fixture.verify().expect_json(), "reach") >= last - 1);
}

#[test]
fn fm_b_full_store_is_reported_and_service_continues() {
    let mut fixture = RestoreFixture::with_store();
    let store = fixture.path("backups");
    let _tmpfs = Tmpfs::mount(store.clone(), 2);
    fixture.start_with_backups("data", HOURLY);
    fixture.until("the first backup", |status| event(status, "last") > 0);
    let mut fill = fs::File::create(store.join("fill")).expect("a file");
    for size in [1 << 16, 4096, 1] {
        while std::io::Write::write_all(&mut fill, &vec![1; size]).is_ok() {}
    }
    fixture.write("while-full");
    fixture.until_fails("archive", "No space left");
    fixture.write("goes-on");
    drop(fill);
    fs::remove_file(store.join("fill")).expect("removed");
    fixture.until_healthy();
    fixture.kill();
    fixture.verify().success();
}

#[test]
fn fm_b_drill_without_space_is_reported_and_fills_no_disk() {
    let mut fixture = RestoreFixture::with_store();
    let scratch = fixture.path("scratch");
    let _tmpfs = Tmpfs::mount(scratch.clone(), 2);
    fixture.start_with_backups("data", "--backup-every 1h --backup-scratch scratch");
    fixture.until_fails("drill", "a drill must leave 256Mi");
    fixture.write("goes-on");
    assert!(!scratch.join("holdfast-drill").exists(), "nothing is left there");
    assert!(event(&fixture.backups(), "last") > 0, "the backup is unaffected");
    fixture.kill();
}

#[test]
fn invalid_backup_settings_are_reported_at_startup() {
    let fixture = RestoreFixture::new();
    let start = |flags: &str| fixture.run(&format!("server --data-dir data --listen 127.0.0.1:0 {flags}"));
    assert_wording!("no key given", start("--backup-to backups").fails(2, &["--backup-key-file"]).error());
    let no_key = start("--backup-to backups --backup-key-file nokey");
    assert_wording!("missing key", no_key.fails(2, &["openssl"]).error());
    let ftp = start("--backup-to ftp://x/y --backup-key-file key");
    assert_wording!("unknown destination", ftp.fails(2, &["--backup-to ftp://x/y"]).error());
    let refused = start("--backup-to backups --backup-key-file key --backup-every 1ms").fails(2, &["1ms"]);
    assert_wording!("interval too short", refused.error());
    start("--backup-key-file key").fails(2, &["--backup-to"]);
    fs::write(fixture.path("server.toml"), "backup-to = \"backups\"\nbackup-kep = 3\n").expect("written");
    let refused = start("--config server.toml").fails(2, &["server.toml"]);
    assert_wording!("unknown key in a file", refused.error());
    assert!(!fixture.path("data/log").exists(), "no log was created");
}
