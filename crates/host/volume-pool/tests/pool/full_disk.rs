//! Reservations, on hosts whose disks are really full.

use super::*;
use holdfast_types::{EnvId, Timestamp};
use holdfast_volume_pool::RemovablePoints;
use std::{io::ErrorKind, os::unix::fs::MetadataExt};

/// Writes until there is no room, and returns the number of blocks.
fn fill(path: &Path) -> u64 {
    let mut file = File::create(path).unwrap();
    for piece in [1 << 20, 4096] {
        let error = std::iter::repeat_with(|| file.write_all(&vec![1; piece])).find_map(Result::err).unwrap();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
        file.sync_all().unwrap();
    }
    file.metadata().unwrap().len() / 4096
}

fn overwrite(path: &Path, blocks: impl Iterator<Item = u64>, value: u8) {
    let file = File::options().write(true).open(path).unwrap();
    blocks.for_each(|block| file.write_all_at(&[value; 4096], block * 4096).unwrap());
    file.sync_all().unwrap();
}

fn host_free(host: &Host) -> u64 {
    rustix::fs::statvfs(host.disk()).map(|disk| disk.f_bavail * disk.f_frsize).unwrap()
}

/// Takes all the room that the pool offers, with volumes that are then filled.
fn use_up(pool: &Pool, next: &mut u128) {
    while let room = pool.room().unwrap()
        && room >= SMALL
    {
        *next += 1;
        let id = VolumeId::from_u128(*next);
        pool.create(id, room).unwrap();
        fill(&pool.mount(id).unwrap().join("file"));
    }
}

#[test]
fn fm_j1_snapshotted_volumes_stay_writable_on_full_host() {
    let host = Host::with_disk(720);
    let pool = host.open();
    // Larger than the pool's slack, which would hide a missing reservation.
    pool.create(A, ByteSize::from_mib(112)).unwrap();
    let file = pool.mount(A).unwrap().join("file");
    let blocks = fill(&file);

    // Each round leaves one block of every 64 behind, so btrfs frees no extent although the snapshots are
    // deleted.
    for round in 1..=2 {
        pool.snapshot(A, Snapshot::Backup).unwrap();
        pool.delete_snapshot(A, Snapshot::Backup).unwrap();
        overwrite(&file, (0..blocks).filter(|block| block % 64 > round), 2);
    }
    let first = pool.snapshot(A, Snapshot::Numbered(1)).unwrap();
    assert!(first.reserved.bytes() > blocks * 4096 * 9 / 10, "{first:?}");
    let unchanged = pool.snapshot(A, Snapshot::Numbered(2)).unwrap();
    assert!(unchanged.reserved.bytes() < MIB, "{unchanged:?}");
    use_up(&pool, &mut 10);
    assert!(host_free(&host) > 64 * MIB, "the pool leaves the floor");

    let _ = Command::new("fstrim").arg(host.dir().join("mnt")).output().unwrap();
    let pool_file = fs::metadata(host.dir().join("pool.img")).unwrap();
    assert!(pool_file.blocks() * 512 >= pool_file.len(), "the pool has no holes");
    fill(&host.disk().join("ballast"));
    assert!(host_free(&host) < MIB);

    // Every other block first, so that each becomes an extent of its own.
    for value in [3, 4] {
        overwrite(&file, (0..blocks).step_by(2), value);
        overwrite(&file, (1..blocks).step_by(2), value);
        use_up(&pool, &mut (u128::from(value) * 10));
    }
    let refused = pool.snapshot(A, Snapshot::Numbered(3));
    assert!(matches!(refused, Err(Error::NoRoom { .. })), "{refused:?}");
    assert!(matches!(pool.create(B, SMALL), Err(Error::NoRoom { .. })));
    assert!(matches!(pool.grow(A, ByteSize::from_mib(160)), Err(Error::NoRoom { .. })));
    assert_eq!(pool.errors(A).unwrap(), None);

    // Simulate a reboot, which leaves the mount points.
    pool.volumes().unwrap().into_iter().for_each(|id| pool.unmount(id).unwrap());
    host.run("umount -l disk/pool/volumes disk/pool/mnt");
    let pool = host.open();
    pool.mount(A).unwrap();
    assert!(fs::read(&file).unwrap()[..blocks as usize * 4096] == vec![4; blocks as usize * 4096]);
    for number in pool.snapshots(A).unwrap() {
        pool.delete_snapshot(A, Snapshot::Numbered(number)).unwrap();
    }
    pool.snapshot(A, Snapshot::Numbered(3)).expect("deleted snapshots make room");
}

#[test]
fn pool_grows_after_host_trim_raises_required_space() {
    let host = Host::with_disk(720);
    let pool = host.open();
    pool.create(A, ByteSize::from_mib(160)).unwrap();
    let data = pool.mount(A).unwrap();
    let blocks = fill(&data.join("file"));
    // One block of each MiB stays, so btrfs frees nothing.
    let file = File::options().write(true).open(data.join("file")).unwrap();
    for block in (0..blocks - 256).step_by(256) {
        let punch = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&file, punch, block * 4096, 255 * 4096).unwrap();
    }
    host.run(&format!("sync -f {0} && fstrim {0}/..", data.display()));
    let length = || fs::metadata(host.dir().join("pool.img")).unwrap().len();
    let before = length();
    host.open().room().unwrap();
    assert!(length() > before + 64 * MIB, "from {before} to {}", length());
}

#[test]
fn reservations_stay_correct_when_volume_grows_by_copy() {
    let host = Host::new();
    let pool = host.open();
    pool.create(A, ByteSize::from_mib(32)).unwrap();
    let data = pool.mount(A).unwrap();
    write_synced(&data, "shared", &"x".repeat(8 << 20));
    pool.snapshot(A, Snapshot::Numbered(1)).unwrap();
    write_synced(&data, "own", &"x".repeat(8 << 20));
    pool.unmount(A).and_then(|()| pool.grow(A, ByteSize::from_mib(48))).and_then(|()| pool.mount(A)).unwrap();

    let used = || {
        host.run("sync -f disk/pool/mnt");
        let pool = rustix::fs::statvfs(host.dir().join("mnt")).unwrap();
        (pool.f_blocks - pool.f_bfree) * pool.f_frsize
    };
    let before = used();
    overwrite(&data.join("own"), (0..2048).step_by(2), 1);
    assert!(used() < before + MIB, "its own blocks are overwritten in place");
    let reserved = pool.snapshot(A, Snapshot::Numbered(2)).unwrap().reserved.bytes();
    assert!((8 * MIB..10 * MIB).contains(&reserved), "shared blocks are not reserved twice: {reserved}");
}

#[test]
fn fm_j1_pool_creation_fails_until_disk_has_space() {
    let host = Host::with_disk(320);
    host.run("fallocate -l 100M disk/ballast");
    let pool = host.open();
    let free = host_free(&host);
    assert_eq!(pool.room().unwrap().bytes(), 0);
    let refusal = pool.create(A, SMALL).unwrap_err();
    assert!(matches!(refusal, Error::NoRoom { needed: SMALL, .. }), "{refusal}");
    assert_eq!(host_free(&host), free);
    host.run("rm disk/ballast && sync -f disk");
    pool.create(A, pool.room().unwrap()).unwrap();
}

#[test]
fn room_of_deleted_volume_returns_and_sizes_stay_reserved() {
    let host = Host::with_disk(900);
    let pool = host.open();
    // The volume that stays lies behind the data of the one that goes, so it has to move.
    pool.create(B, ByteSize::from_mib(480)).unwrap();
    fill(&pool.mount(B).unwrap().join("file"));
    pool.create(A, ByteSize::from_mib(32)).unwrap();
    let data = pool.mount(A).unwrap();
    write_synced(&data, "kept", &"x".repeat(4 << 20));
    let taken = || fs::metadata(host.dir().join("pool.img")).unwrap().blocks() * 512;
    while pool.shrink().unwrap() {}
    assert!(taken() > 512 * MIB, "{}", taken());

    pool.delete(B).unwrap();
    host.run(
        "sync -f disk/pool/mnt && btrfs filesystem sync disk/pool/mnt && btrfs subvolume sync disk/pool/mnt",
    );
    while pool.shrink().unwrap() {}
    assert!(taken() < 360 * MIB, "{}", taken());

    fill(&host.disk().join("ballast"));
    assert!(fill(&data.join("file")) * 4096 > 16 * MIB);
    pool.unmount(A).unwrap();
    host.run("umount -l disk/pool/volumes disk/pool/mnt");
    assert!(read(&host.open().mount(A).unwrap(), "kept") == "x".repeat(4 << 20));
}

#[test]
fn base_of_backups_gives_way_when_room_is_short() {
    let host = Host::with_disk(480);
    let pool = host.open();
    pool.create(A, ByteSize::from_mib(64)).unwrap();
    let file = pool.mount(A).unwrap().join("file");
    let blocks = fill(&file);
    pool.snapshot(A, Snapshot::Backup).unwrap();
    pool.keep_backup_base(A, 1).unwrap();
    overwrite(&file, 0..blocks, 2);

    // What fits beside the base leaves it alone. The next snapshot needs the room that only the base still holds.
    let nearly_all = pool.room().unwrap().bytes() - SMALL.bytes();
    pool.create(B, ByteSize::from_bytes(nearly_all)).unwrap();
    assert!(host.run("ls disk/pool/mnt").contains("base"));
    pool.snapshot(A, Snapshot::Backup).unwrap();
    assert_eq!(pool.backup_changes(A).unwrap(), None);
}

#[test]
fn points_give_way_whole_and_oldest_first() {
    let host = Host::with_disk(720);
    let pool = host.open();
    pool.create(A, ByteSize::from_mib(96)).unwrap();
    pool.create(B, SMALL).unwrap();
    let file = pool.mount(A).unwrap().join("file");
    let other = pool.mount(B).unwrap();
    let blocks = fill(&file);
    let room_without_points = pool.room().unwrap().bytes();

    let mut points = RemovablePoints::new();
    for number in 1..=2 {
        overwrite(&file, 0..blocks, number as u8);
        write_synced(&other, "version", &number.to_string());
        let parts = vec![(A, number), (B, number)];
        pool.snapshot_point(&parts).unwrap();
        points.insert((Timestamp::from_ms(number.into()), EnvId::from_u128(1)), parts);
    }
    assert!(!was_frozen(&other));
    assert_eq!(read(&pool.mount_snapshot(B, 1).unwrap().unwrap(), "version"), "1");
    pool.delete(Image::Copy(B)).unwrap();

    let room_beside_points = pool.room().unwrap().bytes();
    pool.set_removable_points(points);
    let room = pool.room().unwrap().bytes();
    assert!(room.abs_diff(room_without_points) < 32 * MIB, "{room} of {room_without_points}");
    let kept = || [A, B].map(|id| pool.snapshots(id).unwrap());

    // What would not fit without the points leaves them alone.
    let large = VolumeId::from_u128(3);
    let refused = pool.create(large, ByteSize::from_bytes(2 * room));
    assert!(matches!(refused, Err(Error::NoRoom { .. })), "{refused:?}");
    assert_eq!((kept(), pool.take_has_removed_points()), ([vec![1, 2], vec![1, 2]], false));

    pool.create(large, ByteSize::from_bytes(room_beside_points + 32 * MIB)).unwrap();
    assert_eq!((kept(), pool.take_has_removed_points()), ([vec![2], vec![2]], true));

    // The last point holds no data of its own, but each of its blocks would need room at its next write.
    pool.grow(large, ByteSize::from_bytes(room_without_points - 16 * MIB)).unwrap();
    assert_eq!(kept(), [Vec::<u32>::new(), Vec::new()]);
    let skipped = pool.snapshot_point(&[(A, 3), (B, 3)]);
    assert!(matches!(skipped, Err(Error::NoRoom { .. })), "{skipped:?}");

    pool.unmount(A).and_then(|()| pool.mount(A)).unwrap();
    assert!(fs::read(&file).unwrap()[..blocks as usize * 4096] == vec![2; blocks as usize * 4096]);
    fill(&pool.mount(large).unwrap().join("file"));
    fill(&host.disk().join("ballast"));
    overwrite(&file, (0..blocks).step_by(2), 3);
    assert_eq!(pool.errors(A).unwrap(), None);
}
