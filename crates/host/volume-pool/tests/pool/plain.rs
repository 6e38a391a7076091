//! Volumes, and the WAL of databases, in images beside the pool.

use super::{A, B, Host, MIB, host_with_volume, read, write_synced};
use holdfast_types::{ByteSize, volume::Storage};
use holdfast_volume_pool::{Image, Snapshot};
use std::{fs, os::unix::fs::MetadataExt as _};

#[test]
fn disposable_volume_leaves_the_pool_and_returns_with_its_files() {
    let (host, pool, data) = host_with_volume();
    write_synced(&data, "file", "first");
    pool.arrange(A, Storage::Plain).unwrap();
    drop(pool);
    let pool = host.reboot();
    assert!(pool.is_plain(A));
    pool.grow(A, ByteSize::from_mib(32)).unwrap();
    assert!(fs::metadata(pool.image_path(A)).unwrap().blocks() * 512 >= 32 * MIB, "it is preallocated");
    let data = pool.mount(A).unwrap();
    pool.snapshot(A, Snapshot::Numbered(1)).unwrap();
    write_synced(&data, "file", "second");
    pool.create_from_snapshot(B, A, 1).unwrap();
    assert_eq!(read(&pool.mount(B).unwrap(), "file"), "first");

    let plain = pool.image_path(A);
    pool.arrange(A, Storage::Pooled).unwrap();
    assert!(!plain.exists());
    assert_eq!(read(&pool.mount(A).unwrap(), "file"), "second");
}

#[test]
fn wal_counts_against_its_volume_and_goes_with_it() {
    let host = Host::new();
    let pool = host.open();
    pool.create(A, ByteSize::from_mib(1024)).unwrap();
    let data = pool.mount(A).unwrap();
    fs::create_dir(data.join("wal")).unwrap();
    write_synced(&data, "wal/00000002.history", "text");
    pool.arrange(A, Storage::PlainWal).unwrap();
    pool.mount(A).unwrap();
    assert!(pool.usage(A).unwrap().free.bytes() < 512 * MIB);

    let wal = pool.mount(Image::Wal(A)).unwrap();
    std::os::unix::fs::symlink("/etc/hostname", wal.join("00000003.history")).unwrap();
    pool.snapshot(A, Snapshot::Numbered(1)).unwrap();
    let copy = pool.mount_snapshot(A, 1).unwrap().unwrap();
    assert_eq!(read(&copy, "wal/00000002.history"), "text");
    assert_eq!(fs::read_dir(copy.join("wal")).unwrap().count(), 1, "no link is followed");

    let image = pool.image_path(Image::Wal(A));
    pool.delete(A).unwrap();
    assert!(!image.exists());
}

#[test]
fn room_of_the_wal_is_never_free() {
    let host = Host::new();
    let pool = host.open();
    pool.create(A, ByteSize::from_mib(1024)).unwrap();
    fs::create_dir(pool.mount(A).unwrap().join("wal")).unwrap();
    pool.arrange(A, Storage::PlainWal).unwrap();
    pool.mount(A).unwrap();

    std::thread::scope(|scope| {
        let snapshot = scope.spawn(|| pool.snapshot(A, Snapshot::Numbered(1)).unwrap());
        while !snapshot.is_finished() {
            assert!(pool.usage(A).unwrap().free.bytes() < 512 * MIB, "during a snapshot");
        }
    });
    pool.unmount(A).unwrap();
    assert!(pool.usage(A).unwrap().free.bytes() < 512 * MIB, "while the database does not run");
}
