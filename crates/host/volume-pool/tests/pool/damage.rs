//! Damaged images and pools.

use super::*;
use holdfast_volume_pool::Fault;

fn zero(file: &Path, block: u64, blocks: usize) {
    let file = File::options().write(true).open(file).unwrap();
    file.write_all_at(&vec![0; blocks * 4096], block * 4096).unwrap();
    file.sync_all().unwrap();
}

/// The first block of a directory in an image.
fn block_of(host: &Host, image: &Path, dir: &str) -> u64 {
    host.run(&format!("debugfs -R 'bmap {dir} 0' {}", image.display())).trim().parse().unwrap()
}

#[test]
fn fm_j2_corrupt_image_fails_mount_and_is_untouched() {
    let (host, pool, data) = host_with_volume();
    write_synced(&data, "file", "text");
    pool.snapshot(A, Snapshot::Numbered(1)).unwrap();
    let directory = block_of(&host, &pool.snapshot_path(A, Snapshot::Numbered(1)), "/data");
    // The superblock, the group descriptors, the bitmaps and inodes, a directory.
    for (block, blocks) in [(0, 1), (1, 1), (2, 100), (directory, 1)] {
        pool.create_from_snapshot(B, A, 1).unwrap();
        zero(&pool.image_path(B), block, blocks);
        let before = fs::read(pool.image_path(B)).unwrap();
        for result in [pool.mount(B).map(drop), pool.check(B)] {
            assert!(matches!(result, Err(Error::Damaged(_))), "block {block}: {result:?}");
        }
        assert!(!pool.is_mounted(B) && fs::read(pool.image_path(B)).unwrap() == before);
        pool.delete(B).unwrap();
    }
}

#[test]
fn fm_j2_mounted_volume_errors_are_detected_and_recorded() {
    let (host, pool, data) = host_with_volume();
    fs::create_dir(data.join("dir")).unwrap();
    pool.unmount(A).unwrap();
    let block = block_of(&host, &pool.image_path(A), "/data/dir");
    let data = pool.mount(A).unwrap();
    assert_eq!(pool.errors(A).unwrap(), None);

    zero(&pool.image_path(A), block, 1);
    assert!(fs::write(data.join("dir/file"), "text").is_err());
    // The kernel counts the error in the background.
    let fault = (0..3000).find_map(|_| {
        std::thread::sleep(std::time::Duration::from_millis(10));
        pool.errors(A).unwrap()
    });
    assert!(matches!(fault, Some(Fault::FileSystem(_))), "{fault:?}");
    assert!(matches!(pool.snapshot(A, Snapshot::Backup), Err(Error::Damaged(_))));
    assert!(matches!(pool.mount(A), Err(Error::Damaged(_))));
    assert!(matches!(host.reboot().mount(A), Err(Error::Damaged(_))));
}

#[test]
fn fm_j2_corrupt_pool_fails_and_is_never_recreated() {
    let host = Host::new();
    host.open().create(A, SMALL).unwrap();
    holdfast_volume_pool::release(&host.dir()).unwrap();
    let file = host.dir().join("pool.img");
    let mut superblock = [0; 4096];
    File::open(&file).unwrap().read_exact_at(&mut superblock, 16 * 4096).unwrap();
    zero(&file, 16, 1);

    let pool = host.open();
    for result in [pool.volumes().map(drop), pool.mount(A).map(drop), pool.create(B, SMALL), pool.delete(B)] {
        assert!(matches!(result, Err(Error::Io { .. })), "{result:?}");
    }
    holdfast_volume_pool::release(&host.dir()).unwrap();
    File::options().write(true).open(&file).unwrap().write_all_at(&superblock, 16 * 4096).unwrap();
    pool.mount(A).unwrap();
}
