//! Killed agents and power cuts.

use super::*;
use std::{
    env,
    io::{BufRead, BufReader},
    process::Stdio,
    time::Duration,
};

#[test]
fn synced_writes_reach_the_disk_through_all_layers() {
    let host = Host::with_disk(320);
    let pool = host.open();
    pool.create(A, SMALL).unwrap();
    let data = pool.mount(A).unwrap();
    write_synced(&data, "old", "before");
    pool.snapshot(A, Snapshot::Numbered(1)).unwrap();
    write_synced(&data, "new", "after");
    // The first needs a new block, the second goes in place. Each must flush the host's device.
    let flushes = || host.run("awk '{print $16}' /sys/dev/block/$(mountpoint -d disk)/stat");
    for text in ["BEfore", "BEFORE"] {
        let file = File::options().write(true).open(data.join("old")).unwrap();
        let before = flushes();
        file.write_all_at(text.as_bytes(), 0).and_then(|()| file.sync_data()).unwrap();
        assert_ne!(flushes(), before);
    }
    pool.create(B, SMALL).unwrap();

    // What is on the disk now, without the caches above it.
    let after = Host::new();
    after.run(&format!("cp {}/memory/disk.img . && mount -o loop disk.img disk", host.0.path().display()));
    let pool = after.open();
    pool.check(A).expect("a journal that is not replayed is no damage");
    let data = pool.mount(A).unwrap();
    assert_eq!([read(&data, "old"), read(&data, "new")], ["BEFORE", "after"]);
    assert_eq!(pool.snapshots(A).unwrap(), [1]);
    pool.check(B).expect("a volume is durable once it is created");
}

#[test]
fn a_power_cut_loses_only_what_was_not_synced() {
    let (host, _pool, data) = host_with_volume();
    write_synced(&data, "synced", "kept");
    fs::write(data.join("unsynced"), "lost").unwrap();
    holdfast_volume_pool::cut_power(&host.dir()).unwrap();

    let pool = host.open();
    pool.grow(A, ByteSize::from_mib(32)).unwrap();
    assert_eq!(read(&pool.mount(A).unwrap(), "synced"), "kept");
    assert_eq!(fs::read_to_string(data.join("unsynced")).unwrap_or_default(), "");
}

#[test]
fn opening_thaws_volumes_and_removes_temporary_images() {
    let (host, pool, data) = host_with_volume();
    let top = data.parent().unwrap().to_owned();
    pool.snapshot(A, Snapshot::Backup).unwrap();
    copy(&pool, &pool.snapshot_path(A, Snapshot::Backup), Image::Aside(A));
    pool.mount(Image::Aside(A)).unwrap();
    host.run(&format!("fsfreeze --freeze {}", top.display()));

    let pool = host.open();
    assert!(!was_frozen(&top) && pool.is_mounted(A) && !pool.is_mounted(Image::Aside(A)));
    assert_eq!(host.run("ls disk/pool/mnt").trim(), A.to_string());
}

/// With `HOLDFAST_POOL_DIR` this is the process that is killed. `HOLDFAST_POOL_KILLS` sets the number of
/// rounds.
#[test]
fn pool_is_consistent_after_kill_at_any_point() {
    if let Some(dir) = env::var_os("HOLDFAST_POOL_DIR") {
        return work(&Pool::open(Path::new(&dir)));
    }
    // With room for a second pool, whose file a program of the killed agent may still hold.
    let host = Host::with_disk(2048);
    let rounds = env::var("HOLDFAST_POOL_KILLS").map_or(STEPS, |text| text.parse().unwrap());
    for round in 0..rounds {
        let mut agent = Command::new(env::current_exe().unwrap())
            .args(["--exact", "crashes::pool_is_consistent_after_kill_at_any_point", "--nocapture"])
            .env("HOLDFAST_POOL_DIR", host.dir())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(agent.stdout.take().unwrap()).lines().map(Result::unwrap);
        lines.find(|line| line.ends_with(&format!("step {}", round % STEPS))).expect("the agent gets there");
        std::thread::sleep(Duration::from_micros(round * 7919 % 25_000));
        agent.kill().and_then(|()| agent.wait()).unwrap();

        let pool = host.open();
        let names = host.run("ls disk/pool/mnt 2>/dev/null || true");
        assert!(!names.contains("new") && !names.contains("backup"), "round {round}: {names}");
        assert!(round % STEPS < 2 || pool.volumes().unwrap().contains(&A), "round {round}");
        for id in pool.volumes().unwrap() {
            let data = pool.mount(id).unwrap();
            assert!(!was_frozen(data.parent().unwrap()), "round {round}");
            assert_eq!(host.devices(&pool.image_path(id)), 1, "round {round}");
            assert!(round % STEPS < 2 || read(&data, "file") == "kept", "round {round}");
            pool.unmount(id).and_then(|()| pool.check(id)).and_then(|()| pool.delete(id)).unwrap();
        }
    }
}

const STEPS: u64 = 8;

fn work(pool: &Pool) {
    let steps: [&dyn Fn() -> Result<(), Error>; STEPS as usize] = [
        &|| pool.create(A, SMALL),
        &|| pool.mount(A).map(|data| write_synced(&data, "file", "kept")),
        &|| pool.snapshot(A, Snapshot::Numbered(1)).map(drop),
        &|| pool.snapshot(A, Snapshot::Backup).map(drop),
        &|| pool.create_from_snapshot(B, A, 1),
        &|| pool.unmount(A),
        &|| pool.grow(A, ByteSize::from_mib(240)),
        &|| pool.delete(B),
    ];
    for (number, step) in steps.iter().enumerate() {
        println!("step {number}");
        step().unwrap();
    }
}
