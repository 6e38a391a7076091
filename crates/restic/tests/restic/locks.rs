//! Backups and prunes, ours and restic's, keep out of each other's way. Killed ones block nothing.

use crate::world::*;
use holdfast_restic::Error;
use std::{
    env, fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    sync::{Mutex, Once},
    time::{Duration, SystemTime},
};

#[test]
fn nobody_prunes_beside_our_backup() {
    let world = World::new(MIB);
    world.write(0, MIB, 1);
    let (repository, once) = (world.init().unwrap(), Once::new());
    let restic = Mutex::new(world.restic_command(&["prune"]));
    let meanwhile = || {
        let ran = restic.lock().unwrap().output().unwrap();
        let said = String::from_utf8_lossy(&ran.stderr);
        assert!(!ran.status.success() && said.contains("already locked"), "{said}");
        assert!(matches!(repository.prune(&[]), Err(Error::Locked { .. })));
    };
    repository.back_up(&world.source(), &|_, _| once.call_once(meanwhile)).unwrap();
    assert!(once.is_completed() && world.files("locks").is_empty());
}

#[test]
fn we_do_not_prune_beside_a_backup_of_restic_unless_it_was_killed() {
    let world = World::new(MIB);
    let repository = world.init().unwrap();
    let mut command = world.restic_command(&["backup", "--stdin", "--verbose"]);
    let mut restic = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(restic.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("load index")), "it has its lock by then");
    let pruned = repository.prune(&[]);
    world.back_up(&repository);
    restic.kill().unwrap();
    restic.wait().unwrap();
    assert!(matches!(pruned, Err(Error::Locked { .. })), "{pruned:?}");

    repository.prune(&[]).unwrap();
    assert!(world.files("locks").is_empty());
}

#[test]
fn a_lock_that_cannot_be_read_counts_until_it_is_old() {
    let world = World::new(MIB);
    let repository = world.init().unwrap();
    let backup = world.back_up(&repository);
    let lock = fs::File::create(format!("{}/locks/{}", world.url(), "1".repeat(64))).unwrap();
    assert!(matches!(repository.back_up(&world.source(), &|_, _| ()), Err(Error::Locked { .. })));
    world.restore(&repository, &backup).expect("a restore needs no lock");
    lock.set_modified(SystemTime::now() - Duration::from_secs(31 * 60)).unwrap();
    world.back_up(&repository);
}

#[test]
fn a_backup_that_has_lost_its_lock_or_its_data_writes_no_snapshot() {
    for folder in ["locks", "data"] {
        let world = World::new(MIB);
        world.write(0, MIB, 1);
        let repository = world.init().unwrap();
        world.back_up(&repository);
        let dir = format!("{}/{folder}", world.url());
        let made = repository.back_up(&world.source(), &|_, _| fs::remove_dir_all(&dir).unwrap());
        assert!(matches!(made, Err(Error::Locked { .. })), "{folder}: {made:?}");
        assert_eq!(repository.list().unwrap().len(), 1);
    }
}

#[test]
fn a_killed_backup_is_resumed() {
    const STORE: &str = "HOLDFAST_KILLED_BACKUP";
    let mut world = World::new(48 * MIB);
    world.write(0, 48 * MIB, 1);
    if let Ok(store) = env::var(STORE) {
        world.store.url = store;
        let kill = |done, _| {
            if done >= 40 * MIB {
                rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL)
                    .unwrap();
            }
        };
        world.init().unwrap().back_up(&world.source(), &kill).unwrap();
        return;
    }
    let mut again = Command::new(env::current_exe().unwrap());
    again.args(["--exact", "locks::a_killed_backup_is_resumed"]).env(STORE, &world.store.url);
    assert_eq!(again.env("TMPDIR", world.dir.path()).output().unwrap().status.code(), None);
    let whole = world.files("data").into_iter().filter(|file| !file.to_str().unwrap().contains('#'));
    let uploaded = size_of(&whole.collect::<Vec<_>>());
    assert!(uploaded >= 8 * MIB && world.files("locks").len() == 1, "{uploaded}");

    let repository = world.init().unwrap();
    assert_eq!(repository.list().unwrap(), []);
    let backup = world.back_up(&repository);
    assert!(backup.added.bytes() + uploaded < 49 * MIB, "{uploaded} and {backup:?}");
    repository.prune(&[]).unwrap();
    world.assert_restic_restores();
}
