//! A backup and a restore that are killed, at any point.

use crate::fixture::*;
use holdfast_backup::{BackupDestination, RestoreError, Reuse, To, backup, restore};
use holdfast_log::wal::NewLogError;
use holdfast_os::SystemClock;
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

const WHAT: &str = "HOLDFAST_TEST_BACKUP_CHILD";
const DIR: &str = "HOLDFAST_TEST_BACKUP_DIR";

/// Not a test: the child process that the tests below start and kill.
#[tokio::test]
async fn child() {
    let (Ok(what), Some(dir)) = (env::var(WHAT), env::var_os(DIR)) else { return };
    let dir = PathBuf::from(dir);
    let store = BackupDestination::directory(&dir.join("store")).expect("a store");
    if what == "backup" {
        let source = Arc::new(holdfast_backup::Directory::new(disk(), &dir.join("log")));
        backup(&store, &key(), source, &SystemClock, Reuse::Objects).await.expect("a backup");
    } else {
        let new = dir.join(what);
        restore(&store, &key(), None, disk(), &new, To::Last, &new_identity(), time_of)
            .await
            .expect("restores");
    }
}

fn start(fixture: &BackupFixture, what: &str) -> Child {
    let mut command = Command::new(env::current_exe().expect("this program"));
    command.args(["--exact", "interrupted::child", "--nocapture"]);
    command.env(WHAT, what).env(DIR, fixture.tmp.path());
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts")
}

/// Kills the child once `dir` has `count` complete files. Returns whether it was killed before it finished.
fn kill_at(mut child: Child, dir: &Path, count: usize) -> bool {
    let began = Instant::now();
    // Incomplete files have a `#` in their name.
    let whole = |entry: &std::io::Result<fs::DirEntry>| {
        entry.as_ref().is_ok_and(|entry| !entry.file_name().to_string_lossy().contains('#'))
    };
    let files = || fs::read_dir(dir).map_or(0, |found| found.filter(whole).count());
    while files() < count && child.try_wait().expect("polls").is_none() {
        assert!(began.elapsed() < Duration::from_secs(60), "the child makes no progress");
        std::thread::yield_now();
    }
    child.kill().expect("kills");
    !child.wait().expect("waits").success()
}

#[tokio::test]
async fn fm_b_killed_backup_keeps_older_backups_and_resumes() {
    let fixture = BackupFixture::new();
    append(&mut fixture.open(), 10, 100_000);
    let first = fixture.backup().await;
    append(&mut fixture.open(), 200, 100_000);
    let mut killed = 0;
    // Kill it after each new object; after the last one, it is verifying.
    for count in 2..8 {
        let list_before = fixture.list().await;
        killed += usize::from(kill_at(start(&fixture, "backup"), &fixture.objects.join("objects"), count));
        let all = fixture.list().await;
        assert!(all.starts_with(&list_before));
        for listed in &all {
            fixture.verify(Some(listed.id)).await.expect("listed backups are complete");
        }
    }
    assert!(killed > 0, "every child finished before the kill");
    assert_eq!(fixture.list().await[0].id, first.id);
    let done = fixture.backup().await;
    assert!(done.reused.objects > 0, "what was sent before it was killed is not sent again");
    assert_eq!(fixture.restore("new", To::Last).await.expect("restores").head, events(&fixture.log).0);
    // Prune removes partial uploads.
    fs::write(fixture.objects.join("objects/0123#1"), b"half").expect("writes");
    fixture.prune(1).await;
    assert!(!fixture.stored().iter().any(|name| name.contains('#')), "{:?}", fixture.stored());
    fixture.verify(None).await.expect("verifies");
}

#[tokio::test]
async fn fm_b_a_restore_that_is_killed_leaves_no_log() {
    let fixture = BackupFixture::new();
    append(&mut fixture.open(), 300, 100_000);
    fixture.backup().await;
    let mut killed = 0;
    for count in 1..7 {
        let name = format!("new-{count}");
        killed += usize::from(kill_at(start(&fixture, &name), &fixture.dir(&name), count));
        let dir = fixture.dir(&name);
        if dir.join("format").exists() {
            assert_eq!(events(&dir).0.event, events(&fixture.log).0.event, "the log is complete");
        } else {
            assert_no_log(&dir);
            if fs::read_dir(&dir).is_ok_and(|found| found.count() > 2) {
                let refused = fixture.restore_into(&dir, To::Last).await.expect_err("its remains are there");
                assert!(matches!(refused, RestoreError::New(NewLogError::NotEmpty { .. })), "{refused}");
            }
        }
    }
    assert!(killed > 0, "every child finished before the kill");
}
