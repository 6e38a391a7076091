//! Backups that a server makes by itself: on time, through SIGKILL, and with a store that goes away.

use crate::restore::{RestoreFixture, Said, TIMEOUT, number, views_of};
use holdfast_testkit::{get_plain, wait_for};
use serde_json::Value;
use std::{
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

/// Flags of a server that backs itself up to `backups/` with this key.
fn with_key(key: &'static str) -> Vec<&'static str> {
    vec!["--backup-to", "backups", "--backup-key-file", key, "--backup-archive", "1s"]
}

fn flags(more: &[&'static str]) -> Vec<&'static str> {
    [&with_key("key")[..], more].concat()
}

impl RestoreFixture {
    fn store(&self) {
        fs::create_dir(self.path("backups")).expect("made");
    }

    /// What `cluster status` says of backups; null if nothing.
    fn backups(&self) -> Value {
        let output = self.run(&["cluster", "status", "--json"]);
        if output.code == 0 { output.json()["backup"].clone() } else { Value::Null }
    }

    fn until(&self, what: &str, is: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, TIMEOUT, || Some(self.backups()).filter(|found| is(found)))
            .unwrap_or_else(|error| panic!("{error}: {}", self.backups()))
    }

    /// Waits until a step is said to fail for a reason with these words.
    pub fn until_fails(&self, step: &str, words: &str) -> Value {
        self.until(&format!("{step} to fail: {words}"), |found| {
            failing(found, step).is_some_and(|why| why.contains(words))
        })
    }

    pub fn until_well(&self) {
        self.until("everything to work again", |found| {
            let failures = found["failures"].as_array().cloned().unwrap_or_default();
            found["archive"]["behind_events"] == 0
                && failures.iter().all(|failure| failure["goes_on"] == false)
        });
    }

    /// The kinds of all events about backups, from the disk.
    fn noted(&self) -> Vec<String> {
        let events = self.events("data").into_iter().map(|line| serde_json::from_str(&line).expect("JSON"));
        let kinds = events.map(|event: Value| event["kind"].as_str().unwrap_or_default().to_owned());
        kinds.filter(|kind| kind.starts_with("backup.")).collect()
    }

    fn verify(&self) -> Said {
        self.run(&["cluster", "backup", "--to", "backups", "--key-file", "key", "--verify", "--json"])
    }

    fn listed(&self) -> Vec<Value> {
        let output = self.run(&["cluster", "backup", "--to", "backups", "--list", "--json"]).json();
        output.as_array().cloned().expect("backups")
    }
}

fn failing(found: &Value, step: &str) -> Option<String> {
    let failures = found["failures"].as_array()?;
    let failure = failures.iter().find(|failure| failure["step"] == step && failure["goes_on"] == true)?;
    failure["why"].as_str().map(str::to_owned)
}

fn event(found: &Value, part: &str) -> u64 {
    found[part]["event"].as_u64().unwrap_or_default()
}

#[test]
fn fm_b_server_runs_backups_and_drills_automatically() {
    let mut fixture = RestoreFixture::new();
    fixture.store();
    let often = ["--backup-every", "2s", "--backup-keep", "2", "--backup-drill", "3s"];
    fixture.start_with("data", &flags(&often));
    fixture.write("early");
    let first =
        fixture.until("a backup and a drill", |found| event(found, "last") > 0 && event(found, "drill") > 0);
    fixture.write("later");
    let later = event(&first, "last") + 1;
    let second = fixture.until("another of each", |found| {
        event(found, "last") > later && event(found, "drill") > event(&first, "drill")
    });
    assert_ne!(first["last"]["id"], second["last"]["id"]);
    assert!(second["place"].as_str().is_some_and(|place| place.ends_with("backups")), "{second}");
    fixture.until("old ones to be taken away", |_| fixture.listed().len() <= 3);
    // The next drill may be under way.
    let drilled = fixture.path("data/drill/holdfast-drill");
    wait_for("a drill to leave nothing", TIMEOUT, || (!drilled.exists()).then_some(()))
        .expect("no leftovers");

    // Out of turn, and shown to people.
    let head = fixture.events("data").len() as u64;
    let made = fixture.run(&["cluster", "backup", "--json"]).json();
    assert!(number(&made, "event") >= head, "{made}");
    assert!(fixture.listed().iter().any(|row| row["id"] == made["id"]), "{made}");
    let text = fixture.run(&["cluster", "status"]).done().out;
    assert!(text.contains("backup   up to event ") && text.contains("drill    up to event "), "{text}");
    let answer = get_plain(&fixture.listen, "/metrics", TIMEOUT).expect("metrics");
    let metrics = String::from_utf8_lossy(&answer.body).into_owned();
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
    let noted = fixture.noted();
    for kind in ["backup.made", "backup.drilled"] {
        assert!(noted.iter().filter(|noted| *noted == kind).count() >= 2, "{noted:?}");
    }
    assert!(!noted.iter().any(|kind| kind == "backup.failed"), "{noted:?}");

    fixture.kill();
    fixture.verify().done();
    let drill =
        ["cluster", "drill", "--from", "backups", "--key-file", "key", "--scratch", "scratch", "--json"];
    assert!(number(&fixture.run(&drill).json(), "event") >= number(&made, "event"));
}

#[test]
fn fm_b_acknowledged_writes_are_archived_within_interval() {
    let mut fixture = RestoreFixture::new();
    fixture.store();
    fixture.start_with("data", &flags(&["--backup-every", "1h", "--backup-drill", "off"]));
    fixture.until("the first backup", |found| event(found, "last") > 0);
    for round in 0..5 {
        fixture.write(&format!("w{round}"));
    }
    // So many are acknowledged now; what the status promises is waited for, and then everything is lost.
    let (acknowledged, since) = (fixture.events("data").len() as u64, Instant::now());
    let found = fixture.until("them to be archived", |found| event(found, "archive") >= acknowledged);
    assert!(since.elapsed() < Duration::from_secs(10), "the interval is a second: {:?}", since.elapsed());
    assert!(event(&found, "last") < acknowledged, "it is the archive that has them: {found}");
    let (views, before) = (fixture.views(), fixture.events("data"));
    fixture.kill();
    fs::remove_dir_all(fixture.path("data")).expect("the disk is lost");

    let restored = fixture.restore("whole", &[]).json();
    assert!(number(&restored, "event") >= acknowledged, "{restored}");
    assert_eq!(fixture.events("whole"), before);
    assert_eq!(views_of(&restored), views);
    let part = fixture.restore("part", &["--to-event", &(acknowledged - 2).to_string()]).json();
    let kept = usize::try_from(number(&part, "event")).expect("few");
    assert_eq!(fixture.events("part"), before[..kept], "also to a moment that only the archive has");

    // The restored log is another: it does not write into the place of the old one, and says so.
    fixture.start_with("whole", &flags(&["--backup-every", "1h"]));
    fixture.until_fails("archive", "another cluster's backups are here");
    fixture.write("goes-on");
    fixture.kill();
    fixture.verify().done();
}

#[test]
fn fm_b_killed_backup_or_drill_is_rerun() {
    let mut fixture = RestoreFixture::new();
    fixture.store();
    // So slow that it is certainly killed on the way.
    let slow = flags(&["--backup-every", "1s", "--backup-drill", "1s", "--backup-rate", "1Ki"]);
    fixture.start_with("data", &slow);
    fixture.write("early");
    fixture.until("a backup under way", |found| found["busy"] == "backup");
    fixture.kill();
    assert!(fixture.listed().is_empty(), "what is half made does not count");
    let often = flags(&["--backup-every", "1s", "--backup-drill", "1h"]);
    fixture.start_with("data", &often);
    fixture.until("a backup and a drill", |found| event(found, "last") > 0 && event(found, "drill") > 0);
    fixture.kill();
    fixture.verify().done();

    fixture.start_with("data", &slow);
    fixture.until("a drill under way", |found| found["busy"] == "drill");
    wait_for("its directory", TIMEOUT, || fixture.path("data/drill/holdfast-drill").exists().then_some(()))
        .expect("a drill");
    fixture.kill();
    let left = fixture.path("data/drill/holdfast-drill");
    let off = flags(&["--backup-every", "1h", "--backup-drill", "off"]);
    fixture.start_with("data", &off);
    wait_for("what it left to be removed", TIMEOUT, || (!left.exists()).then_some(())).expect("no leftovers");
    fixture.write("later");
    fixture.until_well();
    fixture.kill();
    fixture.verify().done();
}

#[test]
fn fm_b_store_outage_is_reported_and_backups_resume() {
    let mut fixture = RestoreFixture::new();
    fixture.store();
    let hourly = flags(&["--backup-every", "1h", "--backup-drill", "off"]);
    fixture.start_with("data", &hourly);
    fixture.until("the first backup", |found| event(found, "last") > 0);
    fixture.until_well();

    fs::rename(fixture.path("backups"), fixture.path("away")).expect("taken away");
    fixture.write("while-away");
    fixture.until_fails("archive", "backups");
    assert!(!fixture.path("backups").exists(), "nothing is made in its place");
    let output = fixture.run(&["cluster", "backup"]);
    assert!(output.code != 0 && output.err.contains("retried"), "{}{}", output.out, output.err);
    let status = fixture.run(&["cluster", "status"]).done();
    assert!(status.err.contains("archive failed at"), "{}", status.err);

    // An empty directory, as where a disk is not mounted.
    fs::create_dir(fixture.path("backups")).expect("made");
    fixture.until_fails("backup", "is it mounted?");
    assert_eq!(fs::read_dir(fixture.path("backups")).expect("there").count(), 0, "nothing is begun there");
    fs::remove_dir(fixture.path("backups")).expect("empty");
    fs::rename(fixture.path("away"), fixture.path("backups")).expect("back");
    fixture.until("backups again", |found| failing(found, "archive").is_none());
    fixture.run(&["cluster", "backup"]);
    fixture.until_well();
    let noted = fixture.noted();
    for kind in ["backup.failed", "backup.recovered"] {
        assert!(noted.iter().any(|noted| noted == kind), "{kind}: {noted:?}");
    }
    assert!(noted.len() < 12, "a failure that goes on fills no log: {noted:?}");
    fixture.kill();

    // Another key than the backups are sealed with.
    let other = [&with_key("other")[..], &["--backup-every", "1h", "--backup-drill", "off"]].concat();
    fixture.start_with("data", &other);
    fixture.write("another-key");
    fixture.until_fails("archive", "sealed with the key");
    fixture.kill();
    fixture.start_with("data", &hourly);
    fixture.until_well();
    let last = fixture.events("data").len() as u64;
    fixture.until("all to be archived", |found| event(found, "archive") >= last.saturating_sub(1));
    fixture.kill();
    assert!(number(&fixture.verify().json(), "reach") >= last - 1);
}

/// A small file system of its own, in a directory.
struct Small<'a>(&'a Path);

impl<'a> Small<'a> {
    fn mount(at: &'a Path) -> Self {
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=2m", "holdfast-test"]).arg(at).status();
        assert!(mount.is_ok_and(|status| status.success()), "this needs root");
        Self(at)
    }
}

impl Drop for Small<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

#[test]
fn fm_b_full_store_is_reported_and_service_continues() {
    let mut fixture = RestoreFixture::new();
    fixture.store();
    let store = fixture.path("backups");
    let small = Small::mount(&store);
    fixture.start_with("data", &flags(&["--backup-every", "1h", "--backup-drill", "off"]));
    fixture.until("the first backup", |found| event(found, "last") > 0);
    let mut fill = fs::File::create(store.join("fill")).expect("a file");
    for size in [1 << 16, 4096, 1] {
        while std::io::Write::write_all(&mut fill, &vec![1; size]).is_ok() {}
    }
    fixture.write("while-full");
    fixture.until_fails("archive", "No space left");
    fixture.write("goes-on");
    drop(fill);
    fs::remove_file(store.join("fill")).expect("removed");
    fixture.until_well();
    fixture.kill();
    fixture.verify().done();
    drop(small);
}

#[test]
fn fm_b_drill_without_space_is_reported_and_fills_no_disk() {
    let mut fixture = RestoreFixture::new();
    fixture.store();
    let scratch = fixture.path("scratch");
    fs::create_dir(&scratch).expect("made");
    let small = Small::mount(&scratch);
    fixture.start_with("data", &flags(&["--backup-every", "1h", "--backup-scratch", "scratch"]));
    fixture.until_fails("drill", "a drill must leave 256Mi");
    fixture.write("goes-on");
    assert!(!scratch.join("holdfast-drill").exists(), "nothing is left there");
    assert!(event(&fixture.backups(), "last") > 0, "the backup is as good as before");
    fixture.kill();
    drop(small);
}

#[test]
fn invalid_backup_settings_are_reported_at_startup() {
    let fixture = RestoreFixture::new();
    let start = |more: &[&str]| {
        fixture.run(&[&["server", "--data-dir", "data", "--listen", "127.0.0.1:0"][..], more].concat())
    };
    start(&["--backup-to", "backups"]).refused(2, &["needs a key", "--backup-key-file"]);
    let nokey = ["--backup-to", "backups", "--backup-key-file", "nokey"];
    start(&nokey).refused(2, &["cannot read the key from nokey", "openssl"]);
    let place = ["--backup-to", "ftp://x/y", "--backup-key-file", "key"];
    start(&place).refused(2, &["--backup-to ftp://x/y", "invalid backup destination"]);
    let often = ["--backup-to", "backups", "--backup-key-file", "key", "--backup-every", "1ms"];
    start(&often).refused(2, &["1ms is too often"]);
    start(&["--backup-key-file", "key"]).refused(2, &["--backup-to"]);
    fs::write(fixture.path("server.toml"), "backup-to = \"backups\"\nbackup-kep = 3\n").expect("written");
    start(&["--config", "server.toml"]).refused(2, &["server.toml: `backup-kep` is not a flag of `server`"]);
    assert!(!fixture.path("data/log").exists(), "no log was begun");
}
