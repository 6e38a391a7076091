//! Backups that read only what has changed since their parent.

use crate::fixture::*;
use holdfast_restic::{NewBackup, Parent, Reading, Repository, Shortcut, content_hash};
use holdfast_types::{Digest, volume::Backup};
use rustix::fs::{FallocateFlags, fallocate};
use std::{
    fs,
    ops::Range,
    os::unix::fs::FileExt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};
use tokio_util::sync::CancellationToken;

const CHUNK: u64 = 64 << 10;

/// A new backup, and the bytes of the image that it has read.
struct Outcome {
    made: NewBackup,
    read_bytes: u64,
}

/// Makes a backup, which must have the hash of the whole image.
#[track_caller]
fn back_up(fixture: &RepositoryFixture, repository: &Repository, parent: Parent<'_>) -> Outcome {
    let read_bytes = AtomicU64::new(0);
    let progress = |_done, all| read_bytes.store(all, Relaxed);
    let made = repository.back_up_since(Some(parent), &fixture.source(), &progress).unwrap();
    assert_eq!(made.backup.content, content_hash(&fixture.image, &CancellationToken::new()).unwrap());
    Outcome { made, read_bytes: read_bytes.into_inner() }
}

fn since<'a>(backup: &'a Backup, changed: &'a [Range<u64>]) -> Parent<'a> {
    Parent { backup, changed, shortcut: Shortcut::Take }
}

fn punch_hole(fixture: &RepositoryFixture, range: Range<u64>) {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(open_for_writing(&fixture.image), flags, range.start, range.end - range.start).unwrap();
}

#[test]
fn reads_only_changed_chunks_and_restic_restores_them() {
    let size = 20 * MIB + 4096;
    let fixture = RepositoryFixture::new(size);
    fixture.write(0, 6 * MIB, 1);
    let repository = fixture.init().unwrap();
    let first = fixture.back_up(&repository);

    // Across two chunks, twice within one, zeros, a hole that ends inside a chunk, a former hole, and the short last chunk.
    let changed = [
        CHUNK - 4096..CHUNK + 4096,
        MIB..MIB + 4096,
        MIB + 8192..MIB + 12288,
        2 * MIB..2 * MIB + CHUNK,
        3 * MIB..5 * MIB + 4096,
        12 * MIB..12 * MIB + 4096,
        20 * MIB..size,
    ];
    for range in &changed {
        fixture.write(range.start, range.end - range.start, range.start);
    }
    open_for_writing(&fixture.image).write_all_at(&vec![0; CHUNK as usize], 2 * MIB).unwrap();
    punch_hole(&fixture, changed[4].clone());
    let second = back_up(&fixture, &repository, since(&first, &changed));
    assert_eq!((second.made.reading, second.read_bytes), (Reading::Changes, 6 * CHUNK + 4096));

    // A backup does not need its parent afterwards.
    let third = back_up(&fixture, &repository, since(&second.made.backup, &[]));
    assert_eq!((third.made.reading, third.read_bytes), (Reading::Changes, 0));
    repository.prune(&[first.id, second.made.backup.id]).unwrap();
    fixture.assert_is_image(&fixture.restore(&repository, &third.made.backup).unwrap());
    fixture.assert_restic_restores();
}

#[test]
fn image_with_larger_chunks_takes_the_shortcut_too() {
    let fixture = RepositoryFixture::new(65 << 30);
    fixture.write(MIB, MIB, 1);
    fixture.write(40 << 30, 4096, 2);
    let repository = fixture.init().unwrap();
    let first = fixture.back_up(&repository);

    let changed = [MIB + CHUNK..MIB + CHUNK + 4096, 50 << 30..(50 << 30) + 4096];
    for range in &changed {
        fixture.write(range.start, 4096, 3);
    }
    let second = back_up(&fixture, &repository, since(&first, &changed));
    assert_eq!((second.made.reading, second.read_bytes), (Reading::Changes, 2 * 4 * CHUNK));
}

#[test]
fn full_read_finds_changes_that_were_not_named() {
    let fixture = RepositoryFixture::new(8 * MIB);
    fixture.write(0, 4 * MIB, 1);
    let repository = fixture.init().unwrap();
    let mut parent = fixture.back_up(&repository);
    let mut check = |changed: &[Range<u64>]| {
        let checked = Parent { backup: &parent, changed, shortcut: Shortcut::Check };
        let made = back_up(&fixture, &repository, checked).made;
        parent = made.backup;
        made.reading
    };

    fixture.write(MIB, 4096, 2);
    assert_eq!(check(&[0..4096, MIB..MIB + 4096]), Reading::Whole);
    fixture.write(2 * MIB + 4096, 4096, 3);
    assert_eq!(check(&[]), Reading::Mismatch { offset: 2 * MIB });
    fixture.write(6 * MIB, 4096, 4);
    assert_eq!(check(&[]), Reading::Mismatch { offset: 6 * MIB });
    punch_hole(&fixture, 3 * MIB..4 * MIB);
    assert_eq!(check(&[]), Reading::Mismatch { offset: 3 * MIB });
}

#[test]
fn any_doubt_about_the_parent_leads_to_a_full_read() {
    let fixture = RepositoryFixture::filled(2 * MIB);
    let repository = fixture.init().unwrap();
    let assert_reads_all = |doubt: &str, parent: &Backup| {
        let made = back_up(&fixture, &repository, since(parent, &[])).made;
        assert_eq!(made.reading, Reading::Whole, "{doubt}");
        fixture.assert_is_image(&fixture.restore(&repository, &made.backup).unwrap());
        made.backup
    };

    let parent = fixture.back_up(&repository);
    fs::remove_file(&fixture.files("data")[0]).unwrap();
    let parent = assert_reads_all("its chunks are lost", &parent);

    let parent = Backup { content: Digest::from_sha256([0; 32]), ..parent };
    let parent = assert_reads_all("it has another hash than was recorded", &parent);

    fixture.write(2 * MIB, MIB, 2);
    let parent = assert_reads_all("the image has grown", &parent);

    fs::remove_file(format!("{}/snapshots/{}", fixture.url(), parent.id)).unwrap();
    let parent = assert_reads_all("it is not in this repository", &parent);

    // The packs with trees are the small ones.
    for pack in fixture.files("data").iter().filter(|pack| pack.metadata().unwrap().len() < CHUNK) {
        open_for_writing(pack).write_all_at(&[0; 8], 20).unwrap();
    }
    assert_reads_all("its list of chunks is damaged", &parent);
}
