//! Tests of `Slot`, and of the real and simulated disks.

use holdfast_os::{Disk, Fault, RealDisk, SimDisk, SimRandom, Slot, SlotError, replace_file};
use std::{path::Path, sync::Arc};

const DIR: &str = "/data";

fn slot(disk: &SimDisk) -> Slot {
    Slot::open(Arc::new(disk.clone()), Path::new(DIR), "plan").expect("opens")
}

#[track_caller]
fn load(disk: &SimDisk) -> Vec<u8> {
    slot(disk).load().expect("loads").expect("is there").bytes
}

fn disk_with_dir(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_dir(Path::new(DIR)).expect("creates");
    disk
}

#[test]
fn loads_last_stored_value() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = || Slot::open(Arc::new(RealDisk), dir.path(), "plan").expect("opens");
    assert_eq!(open().load().expect("loads"), None);
    for content in ["one", "two", "", "four"] {
        open().store(content.as_bytes()).expect("stores");
        let loaded = open().load().expect("loads").expect("is there");
        assert_eq!((loaded.bytes.as_slice(), loaded.fallback), (content.as_bytes(), None));
    }
}

#[test]
fn corruption_at_any_byte_is_reported_and_quarantined() {
    let store_two = |disk: &SimDisk| {
        let mut slot = slot(disk);
        slot.store(b"older").expect("stores");
        slot.store(b"newer").expect("stores");
    };
    let length = 28 + 5;
    for at in 0..length {
        for cut in [false, true] {
            let disk = SimDisk::new(at as u64);
            store_two(&disk);
            disk.damage(&Path::new(DIR).join("plan"), |bytes| {
                if cut { bytes.truncate(at) } else { bytes[at] ^= 0x10 }
            });
            let loaded = slot(&disk).load().expect("falls back").expect("is there");
            assert_eq!(loaded.bytes, b"older", "byte {at}");
            let damaged = loaded.fallback.expect("is reported").damaged;
            assert!(disk.exists(&damaged).expect("reads"), "the damaged file is kept");
            // The intact copy stays available to the next load and store.
            assert_eq!(load(&disk), b"older");
            slot(&disk).store(b"newest").expect("stores");
            assert_eq!(load(&disk), b"newest");
        }
    }
}

#[test]
fn corruption_without_fallback_fails_with_file_name() {
    let disk = SimDisk::new(1);
    slot(&disk).store(b"only").expect("stores");
    disk.damage(&Path::new(DIR).join("plan"), |bytes| bytes[30] ^= 1);
    match slot(&disk).load() {
        Err(SlotError::Damaged { path, aside, .. }) => {
            assert_eq!(path, Path::new("/data/plan"));
            assert_eq!(aside, Path::new("/data/plan.damaged-1"));
        }
        other => panic!("{other:?}"),
    }
}

/// Crashes a store at random operations, over many seeds: acknowledged content survives intact.
#[test]
fn a_store_survives_a_crash_at_every_operation() {
    for seed in 0..2000 {
        let random = SimRandom::new(seed);
        let disk = SimDisk::new(seed);
        let mut acked: u64 = 0;
        let mut tried: u64 = 0;
        for _ in 0..6 {
            disk.fail_in(1 + random.below(30), Fault::Crash);
            while let Ok(mut slot) = Slot::open(Arc::new(disk.clone()), Path::new(DIR), "plan") {
                tried += 1;
                let content = vec![tried as u8; 700 + random.below(3000) as usize];
                if slot.store(&content).is_err() {
                    break;
                }
                acked = tried;
            }
            disk.restart();
            disk.clear_faults();
            let found = match slot(&disk).load().expect("never damaged by a crash") {
                None => 0,
                Some(loaded) => {
                    assert_eq!(loaded.fallback, None, "seed {seed}: a crash is not damage");
                    assert!(loaded.bytes.iter().all(|byte| *byte == loaded.bytes[0]), "seed {seed}: mixed");
                    u64::from(loaded.bytes[0])
                }
            };
            assert!(
                (acked..=tried).contains(&found),
                "seed {seed}: acked {acked}, found {found}, tried {tried}"
            );
            acked = found;
        }
    }
}

#[test]
fn full_disk_keeps_previous_content() {
    let disk = SimDisk::new(3);
    slot(&disk).store(b"before").expect("stores");
    disk.set_capacity(Some(disk.used() + 100));
    assert!(matches!(slot(&disk).store(&[1; 500]), Err(SlotError::Disk(error)) if error.is_no_space()));
    assert_eq!(load(&disk), b"before");
    disk.set_capacity(None);
    slot(&disk).store(b"after").expect("there is space again");
    assert_eq!(load(&disk), b"after");
}

#[test]
fn file_replacement_is_atomic() {
    for seed in 0..500 {
        let disk = disk_with_dir(seed);
        let path = Path::new("/data/file");
        replace_file(&disk, path, &[1; 2000]).expect("replaces");
        disk.fail_in(1 + seed % 8, Fault::Crash);
        let acked = replace_file(&disk, path, &[2; 3000]).is_ok();
        disk.restart();
        let content = disk.read(path).expect("is there");
        assert!(content == [2; 3000] || (!acked && content == [1; 2000]), "seed {seed}");
    }
}

/// Storage tests rely on this: a power loss drops or tears unsynced data and directory entries.
#[test]
fn simulated_disk_drops_unsynced_writes() {
    let mut lost_content = 0;
    let mut lost_names = 0;
    let mut torn = 0;
    for seed in 0..200 {
        let disk = disk_with_dir(seed);
        let path = Path::new("/data/file");
        let file = disk.create(path).expect("creates");
        file.write_at(0, &[7; 2048]).expect("writes");
        disk.restart();
        match disk.read(path) {
            Err(_) => lost_names += 1,
            Ok(content) if content.iter().all(|byte| *byte != 7) => lost_content += 1,
            Ok(content) if content != [7; 2048] => torn += 1,
            Ok(_) => {}
        }
        assert!(file.read_at(0, &mut [0; 1]).is_err(), "a handle from before the crash is dead");
    }
    assert!(lost_names > 20 && lost_content > 5 && torn > 20, "{lost_names} {lost_content} {torn}");
}

#[test]
fn later_sync_does_not_recover_failed_sync() {
    let mut lost = 0;
    for seed in 0..100 {
        let disk = disk_with_dir(seed);
        let path = Path::new("/data/file");
        let file = disk.create(path).expect("creates");
        disk.sync_dir(Path::new(DIR)).expect("syncs");
        file.write_at(0, &[7; 2048]).expect("writes");
        disk.fail_in(1, Fault::Io);
        assert!(file.sync_data().is_err());
        file.sync_data().expect("claims to be fine");
        disk.restart();
        lost += u32::from(disk.read(path).expect("is there") != [7; 2048]);
    }
    assert!(lost > 50, "{lost}");
}

#[test]
fn lock_is_exclusive_and_named_in_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("lock");
    let held = RealDisk.lock(&path, "pid 1").expect("locks");
    assert!(RealDisk.lock(&path, "pid 2").expect_err("is held").is_locked());
    assert_eq!(RealDisk.read(&path).expect("reads"), b"pid 1");
    drop(held);
    drop(RealDisk.lock(&path, "pid 3").expect("is free again"));

    let disk = disk_with_dir(0);
    let held = disk.lock(Path::new("/data/lock"), "").expect("locks");
    assert!(disk.lock(Path::new("/data/lock"), "").expect_err("is held").is_locked());
    disk.restart();
    let again = disk.lock(Path::new("/data/lock"), "").expect("a crash frees it");
    drop(held);
    assert!(disk.lock(Path::new("/data/lock"), "").expect_err("is held").is_locked());
    drop(again);
}

#[test]
fn the_real_disk_reserves_space_that_reads_as_zeroes() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("file");
    let file = RealDisk.create(&path).expect("creates");
    file.write_at(0, b"kept").expect("writes");
    file.allocate(1 << 20).expect("allocates");
    assert_eq!(file.size().expect("has a size"), 1 << 20);
    let content = RealDisk.read(&path).expect("reads");
    assert!(content.starts_with(b"kept") && content[4..].iter().all(|byte| *byte == 0));
    assert!(RealDisk.free_space(dir.path()).expect("reads") > 0);
    assert_eq!(RealDisk.list(dir.path()).expect("lists"), ["file"]);
}

#[test]
fn files_have_owner_only_permissions() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().expect("a directory");
    let mode = |name: &str| {
        let meta = std::fs::metadata(dir.path().join(name)).expect("it is there");
        meta.permissions().mode() & 0o777
    };
    let file = RealDisk.create(&dir.path().join("made")).expect("created");
    assert_eq!(mode("made"), 0o600, "from creation");
    drop(file);
    replace_file(&RealDisk, &dir.path().join("secret"), b"one").expect("replaced");
    assert_eq!(mode("secret"), 0o600);
    // Replacing a world-readable file makes it private.
    let open_to_all = std::fs::Permissions::from_mode(0o644);
    std::fs::set_permissions(dir.path().join("secret"), open_to_all).expect("opened up");
    replace_file(&RealDisk, &dir.path().join("secret"), b"two").expect("replaced");
    assert_eq!(mode("secret"), 0o600);
    let mut slot = Slot::open(Arc::new(RealDisk), dir.path(), "plan").expect("opens");
    slot.store(b"one").expect("stores");
    slot.store(b"two").expect("stores");
    assert_eq!((mode("plan"), mode("plan.previous")), (0o600, 0o600));
}

#[test]
fn undecodable_content_falls_back_to_previous() {
    let disk = SimDisk::new(1);
    slot(&disk).store(b"older").expect("stores");
    slot(&disk).store(b"newer").expect("stores");
    for (wanted, aside) in [(&b"newer"[..], "plan.damaged-1"), (b"older", "plan.damaged-2")] {
        let slot = slot(&disk);
        assert_eq!(slot.load().expect("loads").expect("is there").bytes, wanted);
        let moved = slot.put_newest_aside().expect("moved");
        assert_eq!(moved, Some(Path::new(DIR).join(aside)), "it is kept for inspection");
        assert!(disk.exists(&Path::new(DIR).join(aside)).expect("reads"));
    }
    assert_eq!(slot(&disk).load().expect("loads"), None);
    assert_eq!(slot(&disk).put_newest_aside().expect("nothing to move"), None);
}
