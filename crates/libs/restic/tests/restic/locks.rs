//! Locking between backups and prunes, ours and restic's. Killed processes block nothing.

use crate::fixture::*;
use holdfast_restic::Error;
use std::{
    env, fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    sync::{Mutex, Once},
    time::{Duration, SystemTime},
};

#[test]
fn running_backup_blocks_prune() {
    let fixture = RepositoryFixture::filled(MIB);
    let repository = fixture.init().unwrap();
    let once = Once::new();
    let restic = Mutex::new(fixture.restic_command(&["prune"]));
    let meanwhile = || {
        let ran = restic.lock().unwrap().output().unwrap();
        let stderr = String::from_utf8_lossy(&ran.stderr);
        assert!(!ran.status.success() && stderr.contains("already locked"), "{stderr}");
        assert!(matches!(repository.prune(&[]), Err(Error::Locked { .. })));
    };
    repository.back_up(&fixture.source(), &|_, _| once.call_once(meanwhile)).unwrap();
    assert!(once.is_completed() && fixture.files("locks").is_empty());
}

#[test]
fn restic_backup_lock_blocks_prune_unless_stale() {
    let fixture = RepositoryFixture::new(MIB);
    let repository = fixture.init().unwrap();
    let mut command = fixture.restic_command(&["backup", "--stdin", "--verbose"]);
    let mut restic = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(restic.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("load index")), "it has its lock by then");
    let pruned = repository.prune(&[]);
    fixture.back_up(&repository);
    restic.kill().unwrap();
    restic.wait().unwrap();
    assert!(matches!(pruned, Err(Error::Locked { .. })), "{pruned:?}");

    repository.prune(&[]).unwrap();
    assert!(fixture.files("locks").is_empty());
}

#[test]
fn unreadable_lock_is_honored_until_stale() {
    let fixture = RepositoryFixture::new(MIB);
    let repository = fixture.init().unwrap();
    let backup = fixture.back_up(&repository);
    let lock = fs::File::create(format!("{}/locks/{}", fixture.url(), "1".repeat(64))).unwrap();
    assert!(matches!(repository.back_up(&fixture.source(), &|_, _| ()), Err(Error::Locked { .. })));
    fixture.restore(&repository, &backup).expect("a restore needs no lock");
    lock.set_modified(SystemTime::now() - Duration::from_secs(31 * 60)).unwrap();
    fixture.back_up(&repository);
}

#[test]
fn backup_writes_no_snapshot_after_losing_lock_or_data() {
    for folder in ["locks", "data"] {
        let fixture = RepositoryFixture::filled(MIB);
        let repository = fixture.init().unwrap();
        fixture.back_up(&repository);
        let dir = format!("{}/{folder}", fixture.url());
        let made = repository.back_up(&fixture.source(), &|_, _| fs::remove_dir_all(&dir).unwrap());
        assert!(matches!(made, Err(Error::Locked { .. })), "{folder}: {made:?}");
        assert_eq!(repository.list().unwrap().len(), 1);
    }
}

#[test]
fn a_killed_backup_is_resumed() {
    const STORE: &str = "HOLDFAST_KILLED_BACKUP";
    let mut fixture = RepositoryFixture::filled(48 * MIB);
    if let Ok(store) = env::var(STORE) {
        fixture.store.url = store;
        let kill = |done, _| {
            if done >= 40 * MIB {
                rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL)
                    .unwrap();
            }
        };
        fixture.init().unwrap().back_up(&fixture.source(), &kill).unwrap();
        return;
    }
    let mut again = Command::new(env::current_exe().unwrap());
    again.args(["--exact", "locks::a_killed_backup_is_resumed"]).env(STORE, &fixture.store.url);
    assert_eq!(again.env("TMPDIR", fixture.dir.path()).output().unwrap().status.code(), None);
    let whole = fixture.files("data").into_iter().filter(|file| !file.to_str().unwrap().contains('#'));
    let uploaded = size_of(&whole.collect::<Vec<_>>());
    assert!(uploaded >= 8 * MIB && fixture.files("locks").len() == 1, "{uploaded}");

    let repository = fixture.init().unwrap();
    assert_eq!(repository.list().unwrap(), []);
    let backup = fixture.back_up(&repository);
    assert!(backup.added.bytes() + uploaded < 49 * MIB, "{uploaded} and {backup:?}");
    repository.prune(&[]).unwrap();
    fixture.assert_restic_restores();
}
