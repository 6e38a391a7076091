//! The mark of images that a guest may have written.

use super::*;

#[track_caller]
fn assert_refused(host: &Host, pool: &Pool, image: Image) {
    assert!(pool.is_marked(image));
    for result in [pool.mount(image).map(drop), pool.check(image)] {
        assert!(matches!(result, Err(Error::WrittenByGuest)), "{result:?}");
    }
    assert!(!pool.is_mounted(image) && host.devices(&pool.image_path(image)) == 0);
}

#[test]
fn marked_volume_is_not_mounted_or_checked_until_trusted() {
    let (host, pool, data) = host_with_volume();
    fs::write(data.join("file"), "not synced").unwrap();
    let open = File::open(data.join("file")).unwrap();
    assert!(matches!(pool.give_to_guest(A), Err(Error::InUse(_))) && !pool.is_marked(A));
    drop(open);
    pool.give_to_guest(A).unwrap();
    assert_refused(&host, &pool, A.into());

    let pool = host.reboot();
    assert_refused(&host, &pool, A.into());
    pool.trust(A).unwrap();
    assert_eq!(read(&pool.mount(A).unwrap(), "file"), "not synced");
}

#[test]
fn later_snapshots_and_copies_keep_the_mark() {
    let (host, pool, data) = host_with_volume();
    write_synced(&data, "file", "before");
    pool.snapshot(A, Snapshot::Numbered(1)).unwrap();
    pool.give_to_guest(A).unwrap();
    pool.snapshot(A, Snapshot::Numbered(2)).unwrap();
    pool.snapshot(A, Snapshot::Backup).unwrap();
    assert_eq!(pool.mount_copy(A).unwrap(), None);
    pool.create_filled(Image::Aside(A), SMALL, holdfast_volume_pool::mark).unwrap().unwrap();
    // Trust is for the volume alone.
    pool.trust(A).unwrap();
    assert_eq!(read(&pool.mount_snapshot(A, 1).unwrap().unwrap(), "file"), "before");
    pool.create_filled(Image::Copy(A), SMALL, holdfast_volume_pool::mark).unwrap().unwrap();
    assert_eq!((pool.mount_restored(A).unwrap(), pool.mount_snapshot(A, 2).unwrap()), (None, None));

    assert!(holdfast_volume_pool::is_marked(&pool.snapshot_path(A, Snapshot::Backup)));
    pool.create_from_snapshot(B, A, 2).unwrap();
    for image in [Image::Copy(A), Image::Aside(A), B.into()] {
        assert_refused(&host, &pool, image);
    }
    pool.delete(B).unwrap();
    pool.create_from_snapshot(B, A, 1).unwrap();
    assert_eq!(read(&pool.mount(B).unwrap(), "file"), "before");
}

#[test]
fn marked_image_grows_and_its_file_system_only_after_trust() {
    let (host, pool, _) = host_with_volume();
    pool.give_to_guest(A).unwrap();
    let size = ByteSize::from_mib(40);
    pool.grow(A, size).unwrap();
    let usage = pool.usage(A).unwrap();
    assert!(usage.size == size && usage.free < SMALL, "{usage:?}");
    assert!(matches!(pool.grow(A, SMALL), Err(Error::Shrink { .. })));
    assert_refused(&host, &pool, A.into());

    pool.trust(A).unwrap();
    pool.mount(A).unwrap();
    let usage = pool.usage(A).unwrap();
    assert!(usage.size == size && usage.free > SMALL, "{usage:?}");
}

#[test]
fn usage_of_marked_image_stays_within_its_size() {
    let (_host, pool, _) = host_with_volume();
    pool.give_to_guest(A).unwrap();
    let image = File::options().write(true).open(pool.image_path(A)).unwrap();
    // The upper halves of the superblock's counts of blocks.
    image.write_all_at(&[0xFF; 12], 1024 + 0x150).unwrap();
    let usage = pool.usage(A).unwrap();
    assert!(usage.size == SMALL && usage.used <= SMALL && usage.free <= SMALL, "{usage:?}");
}
