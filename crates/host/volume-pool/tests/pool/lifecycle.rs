//! Volumes from creation to deletion.

use super::*;
use std::{os::unix::fs::MetadataExt, process::Stdio, sync::mpsc};

#[test]
fn pool_is_created_and_removed_with_its_volumes() {
    let host = Host::new();
    let pool = host.open();
    assert_eq!(pool.unsupported(), None);
    assert!(pool.room().unwrap() > SMALL && pool.volumes().unwrap().is_empty());
    assert!(matches!(pool.mount(A), Err(Error::NotFound(_))));
    assert!(!host.dir().exists());

    pool.create(A, SMALL).unwrap();
    assert!(matches!(pool.create(A, SMALL), Err(Error::Exists(_))));
    let data = pool.mount(A).unwrap();
    assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
    let options = host.run(&format!("findmnt -no OPTIONS -T {}", data.display()));
    assert!(["nosuid", "nodev", "errors=remount-ro"].iter().all(|one| options.contains(one)), "{options}");
    for file in [pool.image_path(A), host.dir().join("pool.img")] {
        assert_eq!(host.run(&format!("losetup -nO DIO -j {}", file.display())).trim(), "1");
    }
    pool.snapshot(A, Snapshot::Numbered(1)).unwrap();

    pool.delete(A).unwrap();
    pool.delete(A).unwrap();
    assert!(!host.dir().join("pool.img").exists());
    pool.create(B, SMALL).unwrap();
    assert_eq!(Vec::from_iter(pool.volumes().unwrap()), [B]);
}

#[test]
fn data_and_usage_outlive_agents_and_reboots() {
    let (host, pool, data) = host_with_volume();
    write_synced(&data, "file", &"x".repeat(2 << 20));
    let usage = pool.usage(A).unwrap();
    assert!(usage.size == SMALL && (2 * MIB..3 * MIB).contains(&usage.used.bytes()), "{usage:?}");
    (0..usage.inodes_free).for_each(|name| drop(File::create(data.join(name.to_string())).unwrap()));
    assert!(File::create(data.join("one more")).is_err());
    let usage = pool.usage(A).unwrap();
    assert!(usage.inodes_free == 0 && usage.inodes_used > 1000 && usage.free.bytes() > MIB, "{usage:?}");

    let pool = host.open();
    assert!(pool.is_mounted(A));
    assert_eq!(pool.mount(A).unwrap(), data);
    assert_eq!(host.devices(&pool.image_path(A)), 1);

    holdfast_volume_pool::release(&host.dir()).unwrap();
    assert_eq!(host.devices(&host.dir().join("pool.img")), 0);
    let pool = host.open();
    assert!(!pool.is_mounted(A));
    assert_eq!(pool.usage(A).unwrap(), usage);
    assert_eq!(read(&pool.mount(A).unwrap(), "file").len(), 2 << 20);
}

#[test]
fn snapshot_contains_all_prior_writes() {
    let (_host, pool, data) = host_with_volume();
    fs::write(data.join("file"), "first, not synced").unwrap();
    pool.snapshot(A, Snapshot::Numbered(9)).unwrap();
    assert!(matches!(pool.snapshot(A, Snapshot::Numbered(9)), Err(Error::Exists(_))));
    fs::write(data.join("file"), "second").unwrap();
    pool.unmount(A).unwrap();
    pool.snapshot(A, Snapshot::Numbered(10)).unwrap();
    assert_eq!(pool.snapshots(A).unwrap(), [9, 10]);

    pool.create_from_snapshot(B, A, 9).unwrap();
    pool.delete_snapshot(A, Snapshot::Numbered(9)).unwrap();
    assert_eq!(pool.snapshots(A).unwrap(), [10]);
    assert!(matches!(pool.create_from_snapshot(VolumeId::from_u128(3), A, 9), Err(Error::NotFound(_))));
    assert_eq!(read(&pool.mount(A).unwrap(), "file"), "second");
    pool.delete(A).unwrap();
    assert_eq!(read(&pool.mount(B).unwrap(), "file"), "first, not synced");
}

#[test]
fn backup_snapshot_is_consistent_and_omits_deleted_data() {
    let (_host, pool, data) = host_with_volume();
    write_synced(&data, "deleted", &"x".repeat(6 << 20));
    write_synced(&data, "open", "deleted while open");
    let _open = File::open(data.join("open")).unwrap();
    for name in ["deleted", "open"] {
        fs::remove_file(data.join(name)).unwrap();
    }
    write_synced(&data, "kept", "kept");
    pool.snapshot(A, Snapshot::Backup).unwrap();
    let path = pool.snapshot_path(A, Snapshot::Backup);
    assert!(fs::metadata(&path).unwrap().blocks() * 512 < MIB);

    copy(&pool, &path, Image::Aside(A));
    pool.check(Image::Aside(A)).unwrap();
    assert!(fs::read(pool.image_path(Image::Aside(A))).unwrap() == fs::read(&path).unwrap());
    assert_eq!(read(&pool.mount(Image::Aside(A)).unwrap(), "kept"), "kept");
}

#[test]
fn copy_is_point_in_time_consistent() {
    let (host, pool, data) = host_with_volume();
    write_synced(&data, "file", "first");
    let copy = pool.mount_copy(A).unwrap().unwrap();
    write_synced(&data, "file", "second");
    assert_eq!(read(&copy, "file"), "first");
    assert!(fs::write(copy.join("file"), "third").is_err());

    holdfast_volume_pool::cut_power(&host.dir()).unwrap();
    let pool = host.open();
    assert_eq!(read(&pool.mount_copy(A).unwrap().unwrap(), "file"), "second");
    pool.delete(A).unwrap();
    assert!(!host.dir().join("pool.img").exists());
}

#[test]
fn a_volume_grows_and_never_shrinks() {
    let (_host, pool, data) = host_with_volume();
    write_synced(&data, "file", "kept");
    // The second ends in a block group that is too short to use.
    for size in [40, 257].map(ByteSize::from_mib) {
        if let Err(error) = pool.grow(A, size) {
            assert!(matches!(error, Error::NeedsUnmount), "{error}");
            assert!(pool.usage(A).unwrap().size < size);
            pool.unmount(A).unwrap();
            pool.grow(A, size).unwrap();
        }
        assert_eq!(read(&pool.mount(A).unwrap(), "file"), "kept");
        pool.grow(A, size).unwrap();
        let usage = pool.usage(A).unwrap();
        assert!(usage.size == size && usage.free.bytes() > size.bytes() * 3 / 4, "{usage:?}");
    }
    assert!(matches!(pool.grow(A, SMALL), Err(Error::Shrink { .. })));
    assert!(matches!(pool.grow(A, ByteSize::from_bytes(u64::MAX)), Err(Error::NoRoom { .. })));
}

#[test]
fn restore_blocks_no_other_volume_and_cleans_up_on_failure() {
    let host = Host::new();
    let pool = &host.open();
    std::thread::scope(|scope| {
        let (started, has_started) = mpsc::sync_channel(1);
        let (go_on, may_go_on) = mpsc::sync_channel::<()>(1);
        let restore = scope.spawn(move || {
            pool.create_filled(A, SMALL, move |_| {
                started.send(()).ok().and(may_go_on.recv().ok()).ok_or("failed")
            })
        });
        has_started.recv().unwrap();
        pool.create(B, SMALL).unwrap();
        pool.mount(B).unwrap();
        pool.snapshot(B, Snapshot::Backup).unwrap();
        assert_eq!(Vec::from_iter(pool.volumes().unwrap()), [B]);
        pool.delete(B).unwrap();
        assert!(host.dir().join("pool.img").exists());
        drop(go_on);
        assert_eq!(restore.join().unwrap().unwrap(), Err("failed"));
    });
    assert!(!host.dir().join("pool.img").exists());
}

#[test]
fn image_held_by_other_mount_namespace_gets_no_new_device() {
    let (host, pool, data) = host_with_volume();
    let mut container = Command::new("unshare")
        .args(["-m", "sh", "-c", "mount --bind $0 /mnt && echo shared >/mnt/file && echo && read line"])
        .arg(&data)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    std::io::Read::read_exact(container.stdout.as_mut().unwrap(), &mut [0]).unwrap();

    assert!(matches!(pool.delete(A), Err(Error::InUse(_))));
    assert!(!pool.is_mounted(A));
    assert_eq!(read(&pool.mount(A).unwrap(), "file"), "shared\n");
    assert_eq!(host.devices(&pool.image_path(A)), 1);
    container.wait().unwrap();
    pool.unmount(A).unwrap();
    assert_eq!(host.devices(&pool.image_path(A)), 0);
}

#[test]
fn base_of_backups_is_replaced_and_outlives_reboots() {
    let (host, pool, data) = host_with_volume();
    write_synced(&data, "first", &"x".repeat(2 << 20));
    pool.snapshot(A, Snapshot::Backup).unwrap();
    assert_eq!(pool.backup_changes(A).unwrap(), None);
    pool.keep_backup_base(A, 1).unwrap();

    write_synced(&data, "second", &"x".repeat(2 << 20));
    pool.snapshot(A, Snapshot::Backup).unwrap();
    pool.keep_backup_base(A, u64::MAX).unwrap();

    let pool = host.reboot();
    write_synced(&pool.mount(A).unwrap(), "third", &"x".repeat(1 << 20));
    pool.snapshot(A, Snapshot::Backup).unwrap();
    let changes = pool.backup_changes(A).unwrap().unwrap();
    let bytes: u64 = changes.ranges.iter().map(|range| range.end - range.start).sum();
    assert!(changes.tag == u64::MAX && (MIB..2 * MIB).contains(&bytes), "{changes:?}");
    assert!(pool.snapshots(A).unwrap().is_empty());

    pool.delete_backup_base(A).unwrap();
    assert_eq!(pool.backup_changes(A).unwrap(), None, "there was only one base");
    pool.keep_backup_base(A, 3).unwrap();
    pool.delete(A).unwrap();
    assert!(!host.dir().join("pool.img").exists());
}
