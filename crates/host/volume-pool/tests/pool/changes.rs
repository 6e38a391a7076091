//! The comparison of snapshots, checked against the bytes of their images.
//!
//! `scripts/guest-test.sh kernel` also runs these tests, with Debian's kernel.

use super::*;
use holdfast_volume_pool::changed_ranges;
use rustix::fs::SeekFrom;
use std::{collections::BTreeSet, io::ErrorKind, ops::Range};

const BLOCK: u64 = 4096;
/// The size of the file that each volume begins with.
const FILE_BLOCKS: u64 = 4096;

/// A mounted volume `A` with a file of [`FILE_BLOCKS`].
struct Fixture {
    pool: Pool,
    file: PathBuf,
    host: Host,
}

/// The result of a comparison that has missed nothing.
#[derive(Debug)]
struct Comparison {
    ranges: Vec<Range<u64>>,
    /// The number of blocks in `ranges`.
    named: u64,
    /// The number of blocks whose bytes differ.
    different: u64,
}

impl Fixture {
    fn new(size_mib: u64) -> Self {
        let host = Host::new();
        let pool = host.open();
        pool.create(A, ByteSize::from_mib(size_mib)).unwrap();
        let file = pool.mount(A).unwrap().join("file");
        fs::write(&file, vec![1; (FILE_BLOCKS * BLOCK) as usize]).unwrap();
        Self { pool, file, host }
    }

    /// Overwrites `count` blocks of the file, none of them beside another.
    fn scatter(&self, count: u64, value: u8) {
        let file = File::options().write(true).open(&self.file).unwrap();
        for index in 0..count {
            let block = index * (FILE_BLOCKS / count) + u64::from(value % 2);
            file.write_all_at(&[value; BLOCK as usize], block * BLOCK).unwrap();
        }
        file.sync_all().unwrap();
    }

    fn snapshot(&self, number: u32) -> File {
        self.take(Snapshot::Numbered(number))
    }

    fn take(&self, which: Snapshot) -> File {
        self.pool.snapshot(A, which).unwrap();
        File::open(self.pool.snapshot_path(A, which)).unwrap()
    }

    fn balance(&self) {
        // A balance needs room for a new chunk.
        self.pool.create(B, ByteSize::from_mib(600)).unwrap();
        self.host.run("btrfs balance start --full-balance disk/pool/mnt");
        self.pool.delete(B).unwrap();
    }
}

/// Compares two images, and asserts that the ranges are well formed and include every block that differs.
fn compare(base: &File, new: &File) -> Comparison {
    check(changed_ranges(base, new).unwrap(), &different_blocks(base, new), new)
}

fn check(ranges: Vec<Range<u64>>, different: &[u64], new: &File) -> Comparison {
    let length = new.metadata().unwrap().len();
    for range in &ranges {
        assert!(range.start < range.end && range.end <= length, "{range:?}");
        assert!(range.start.is_multiple_of(BLOCK) && range.end.is_multiple_of(BLOCK), "{range:?}");
    }
    assert!(ranges.windows(2).all(|pair| pair[0].end < pair[1].start), "{ranges:?}");

    for offset in different {
        let next = ranges.get(ranges.partition_point(|range| range.end <= *offset));
        assert!(next.is_some_and(|range| range.contains(offset)), "the change at {offset} was missed");
    }
    let named = ranges.iter().map(|range| (range.end - range.start) / BLOCK).sum();
    Comparison { ranges, named, different: different.len() as u64 }
}

/// The offsets of the blocks of `new` that read differently in `base`.
fn different_blocks(base: &File, new: &File) -> Vec<u64> {
    let length = new.metadata().unwrap().len();
    let mut offsets = data_blocks(base);
    offsets.extend(data_blocks(new));
    offsets.retain(|offset| *offset < length && read_block(base, *offset) != read_block(new, *offset));
    Vec::from_iter(offsets)
}

fn data_blocks(image: &File) -> BTreeSet<u64> {
    let mut offsets = BTreeSet::new();
    let mut end = 0;
    while let Ok(start) = rustix::fs::seek(image, SeekFrom::Data(end)) {
        end = rustix::fs::seek(image, SeekFrom::Hole(start)).unwrap();
        offsets.extend((start..end).step_by(BLOCK as usize));
    }
    offsets
}

/// Beyond the end of the image, a block is zeros.
fn read_block(image: &File, offset: u64) -> [u8; BLOCK as usize] {
    let mut block = [0; BLOCK as usize];
    let count = image.read_at(&mut block, offset).unwrap();
    assert!(count == 0 || count == block.len());
    block
}

#[test]
fn scattered_writes_name_little_more_than_their_blocks() {
    let fixture = Fixture::new(64);
    let base = fixture.snapshot(1);
    // So many extents need several requests to the kernel.
    fixture.scatter(1000, 2);
    let second = fixture.snapshot(2);
    let found = compare(&base, &second);
    assert!(found.different >= 1000 && found.named <= found.different + 16, "{found:?}");

    // The rest of an extent that was split is not a change.
    fixture.scatter(10, 3);
    let found = compare(&second, &fixture.snapshot(3));
    assert!(found.different >= 10 && found.named < 40, "{found:?}");
}

#[test]
fn idle_volume_changes_only_its_superblock() {
    let fixture = Fixture::new(64);
    let base = fixture.snapshot(1);
    assert_eq!(compare(&base, &base).named, 0);
    let found = compare(&base, &fixture.snapshot(2));
    assert!(found.named == 1 && found.ranges[0].start == 0, "{found:?}");
}

#[test]
fn trimmed_blocks_are_changes() {
    let fixture = Fixture::new(64);
    let base = fixture.snapshot(1);
    fs::remove_file(&fixture.file).unwrap();
    let trimmed = fixture.take(Snapshot::Backup);
    assert!((data_blocks(&trimmed).len() as u64) < FILE_BLOCKS / 4, "the backup's snapshot is trimmed");
    assert!(compare(&base, &trimmed).different >= FILE_BLOCKS);
}

#[test]
fn trim_of_nearly_empty_large_volume_names_little() {
    let fixture = Fixture::new(2048);
    write_synced(fixture.file.parent().unwrap(), "deleted", &"x".repeat(64 << 10));
    let base = fixture.snapshot(1);
    fs::remove_file(fixture.file.with_file_name("deleted")).unwrap();
    let found = compare(&base, &fixture.take(Snapshot::Backup));
    assert!(found.different >= 16 && found.named * BLOCK < MIB, "{found:?}");
}

#[test]
fn rollback_to_older_snapshot_is_a_change() {
    let fixture = Fixture::new(64);
    let older = fixture.snapshot(1);
    fixture.scatter(100, 2);
    let newer = fixture.snapshot(2);
    assert!(compare(&newer, &older).different >= 100);

    fixture.pool.create_from_snapshot(B, A, 1).unwrap();
    let rolled_back = File::open(fixture.pool.image_path(B)).unwrap();
    let found = compare(&newer, &rolled_back);
    assert!(found.different >= 100 && found.named <= found.different + 16, "{found:?}");
}

#[test]
fn unmounted_and_grown_images_are_compared() {
    let fixture = Fixture::new(64);
    let base = fixture.snapshot(1);
    fixture.scatter(100, 2);
    fixture.pool.unmount(A).unwrap();

    // This write is still in the page cache.
    let image = File::options().read(true).write(true).open(fixture.pool.image_path(A)).unwrap();
    let unwritten = 63 * MIB;
    image.write_all_at(b"cached", unwritten).unwrap();
    let found = compare(&base, &image);
    assert!(found.ranges.iter().any(|range| range.contains(&unwritten)) && found.named < 140, "{found:?}");
    drop(image);

    fixture.pool.grow(A, ByteSize::from_mib(300)).unwrap();
    let grown = fixture.snapshot(2);
    let found = compare(&base, &grown);
    assert!(found.ranges.last().unwrap().start >= 64 * MIB && found.named * BLOCK < 32 * MIB, "{found:?}");
    assert!(compare(&grown, &base).different >= 100);
}

#[test]
fn balance_hides_no_change() {
    let fixture = Fixture::new(64);
    let base = fixture.snapshot(1);
    fixture.scatter(200, 2);
    let new = fixture.snapshot(2);
    let different = different_blocks(&base, &new);
    let before = compare(&base, &new);

    std::thread::scope(|scope| {
        let balance = scope.spawn(|| fixture.balance());
        while !balance.is_finished() {
            check(changed_ranges(&base, &new).unwrap(), &different, &new);
        }
    });
    assert_eq!(compare(&base, &new).ranges, before.ranges, "both snapshots have the new addresses");

    fixture.scatter(200, 3);
    let found = compare(&new, &fixture.snapshot(3));
    assert!(found.different >= 200 && found.named <= found.different + 16, "{found:?}");
}

#[test]
fn shrinking_pool_hides_no_change() {
    let fixture = Fixture::new(64);
    let pool = &fixture.pool;
    let pool_length = || fs::metadata(fixture.host.dir().join("pool.img")).unwrap().len();

    // What is written after this ballast lies at the end of the pool, so it has to move.
    let allocate =
        |file: &File| rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, 700 * MIB);
    pool.create_filled(B, ByteSize::from_mib(700), allocate).unwrap().unwrap();
    fixture.scatter(200, 2);
    let base = fixture.snapshot(1);
    fixture.scatter(200, 3);

    pool.delete(B).unwrap();
    fixture.host.run("btrfs filesystem sync disk/pool/mnt && btrfs subvolume sync disk/pool/mnt");
    while pool.shrink().unwrap() {}
    assert!(pool_length() < 600 * MIB, "{}", pool_length());

    let found = compare(&base, &fixture.snapshot(2));
    assert!(found.different >= 200 && found.named <= found.different + 16, "{found:?}");
}

#[test]
fn plain_volume_shares_nothing_with_its_snapshots() {
    let fixture = Fixture::new(64);
    fixture.pool.arrange(A, holdfast_types::volume::Storage::Plain).unwrap();
    let base = fixture.snapshot(1);
    assert!(compare(&base, &fixture.snapshot(2)).named >= FILE_BLOCKS);

    let plain = File::open(fixture.pool.image_path(A)).unwrap();
    assert!(changed_ranges(&base, &plain).is_err());
}

#[test]
fn images_of_two_pools_are_refused() {
    let one = Fixture::new(64);
    let other = Fixture::new(64);
    let error = changed_ranges(&one.snapshot(1), &other.snapshot(1)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::CrossesDevices);
}
