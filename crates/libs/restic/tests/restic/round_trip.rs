//! Backup and restore round trips.

use crate::fixture::*;
use bytes::Bytes;
use holdfast_restic::{Error, Source, content_hash};
use holdfast_types::{ByteSize, DurationMs, VolumeId, volume::Proof};
use rustic_core::{
    BytesList, CheckOptions, Credentials, FileType, Id, ReadBackend, RepositoryBackends, RepositoryOptions,
    RusticResult, WriteBackend,
};
use std::{
    fs::{self, File},
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

#[test]
fn restic_and_rustic_read_our_repository() {
    let fixture = RepositoryFixture::new(30 * MIB + 1234);
    fixture.write(0, 10 * MIB, 1);
    fixture.write(20 * MIB + 17, 100, 2);
    let repository = fixture.init().unwrap();
    let first = fixture.back_up(&repository);
    fixture.write(3 * MIB, 4096, 3);
    fixture.write(30 * MIB, 1234, 4);
    let second = fixture.back_up(&repository);
    assert!(first.added.bytes() > 10 * MIB && second.added.bytes() < 100 << 10, "{first:?} {second:?}");
    assert_eq!(second.size.bytes(), 30 * MIB + 1234);
    assert_eq!(fixture.open().unwrap().list().unwrap(), [first.clone(), second.clone()]);

    let listed = fixture.restic(&["snapshots", "--json"]);
    for part in [&*first.id, &second.id, "2023-11-14T22:13:20.123Z", "cluster=the-cluster", "/volume.img"] {
        assert!(listed.contains(part), "{part} in {listed}");
    }
    fixture.assert_restic_restores();
    // The SHA-256 of 512 KiB of zeros, without which `restore --sparse` of restic 0.15 and later leaves no holes.
    let zeros = "07854d2fef297a06ba81685e660c332de36d5d18d546927d30daad6d7fda1541";
    assert!(fixture.restic(&["list", "blobs"]).contains(zeros));

    let backends = RepositoryBackends::new(Arc::new(ReadOnly(fixture.url().into())), None);
    let rustic =
        rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends).unwrap();
    let rustic = rustic.open(&Credentials::password(&fixture.store.password)).unwrap();
    let found = rustic.check(CheckOptions::default().read_data(true)).unwrap();
    assert!(found.0.is_empty(), "{found:?}");
    let rustic = rustic.to_indexed().unwrap();
    let dumped = fixture.dir.path().join("dumped");
    let node = rustic.node_from_snapshot_path("latest:volume.img", |_| true).unwrap();
    rustic.dump(&node, &mut File::create(&dumped).unwrap()).unwrap();
    fixture.assert_is_image(&dumped);

    // Over a file with other content.
    fs::write(fixture.dir.path().join("restored"), vec![1; 31 * MIB as usize]).unwrap();
    fixture.assert_is_image(&fixture.restore(&repository, &second).unwrap());
}

#[test]
fn org_password_opens_repository_made_without_it() {
    let mut fixture = RepositoryFixture::filled(MIB);
    // scrypt of `first-password` and the name of this repository, by Python's `hashlib`.
    fixture.store.password = "1ad71a0c62bb065e09400fa6f8d677d23de15900bfdfd976e564f1622d71e9db\
                              9b55e25ec01340734d8c56b6cbafa2e5f2810075ea79788347595fca4b926295"
        .into();
    let backup = fixture.back_up(&fixture.init().unwrap());
    assert_eq!(fixture.open().unwrap().list().unwrap(), [backup]);
    fixture.store.password = "first-password".into();
    fixture.assert_restic_restores();
}

#[test]
fn backup_of_another_volume_is_not_found() {
    let fixture = RepositoryFixture::new(MIB);
    let repository = fixture.init().unwrap();
    let own = fixture.back_up(&repository);
    let source = Source { volume: VolumeId::from_u128(8), ..fixture.source() };
    let other = repository.back_up(&source, &|_, _| ()).unwrap();
    assert_eq!(repository.find("latest", None).unwrap(), own);
    assert!(matches!(repository.find(&other.id, None), Err(Error::NoBackup { .. })));
}

#[test]
fn restore_never_prefers_a_bad_backup() {
    let fixture = RepositoryFixture::new(MIB);
    let repository = fixture.init().unwrap();
    let source = fixture.source();
    let [old, middle, new] = [0, 1, 2].map(|seconds| {
        let at = source.at.plus(DurationMs::from_secs(seconds));
        repository.back_up(&Source { at, ..source }, &|_, _| ()).unwrap()
    });
    assert_eq!(repository.find_preferred(None).unwrap().id, new.id);
    repository.store_proof(&new.id, None).unwrap();
    assert_eq!(repository.find_preferred(None).unwrap().id, middle.id);
    let proof = Proof { at: old.at, restored_in: DurationMs::from_secs(1), with_command: true };
    repository.store_proof(&old.id, Some(proof)).unwrap();
    assert_eq!(repository.find_preferred(None).unwrap().id, middle.id, "a proof does not make it newer");
    repository.store_proof(&middle.id, None).unwrap();
    assert_eq!(repository.find_preferred(None).unwrap().id, old.id);
    repository.store_proof(&old.id, None).unwrap();
    assert!(matches!(repository.find_preferred(None), Err(Error::AllBad { .. })));
}

#[test]
fn backups_keep_their_order_when_the_clock_is_set_back() {
    let fixture = RepositoryFixture::new(MIB);
    let repository = fixture.init().unwrap();
    let source = fixture.source();
    let made = [20, 0, 10].map(|seconds| {
        let at = source.at.plus(DurationMs::from_secs(seconds));
        repository.back_up(&Source { at, ..source }, &|_, _| ()).unwrap().id
    });

    let listed: Vec<String> = repository.list().unwrap().into_iter().map(|backup| backup.id).collect();
    assert_eq!(listed, made);
    assert_eq!(repository.find_preferred(None).unwrap().id, made[2]);
}

#[test]
fn backup_keeps_the_mark_of_guests() {
    let fixture = RepositoryFixture::filled(MIB);
    let repository = fixture.init().unwrap();
    let plain = fixture.back_up(&repository);
    let source = Source { is_guest_written: true, ..fixture.source() };
    let marked = repository.back_up(&source, &|_, _| ()).unwrap();
    assert_eq!(repository.find("latest", None).unwrap(), marked);
    assert_eq!([&plain, &marked].map(|backup| repository.is_guest_written(backup)), [Ok(false), Ok(true)]);
    repository.prune(std::slice::from_ref(&marked.id)).unwrap();
    assert!(matches!(repository.is_guest_written(&marked), Err(Error::NoBackup { .. })));
}

#[test]
fn holes_are_neither_read_nor_written() {
    let fixture = RepositoryFixture::new(100 << 30);
    fixture.write(50 << 30, MIB, 1);
    let repository = fixture.init().unwrap();
    let read = AtomicU64::new(0);
    let backup = repository.back_up(&fixture.source(), &|_, all| read.store(all, Ordering::Relaxed)).unwrap();
    assert!((MIB..=4 * MIB).contains(&read.into_inner()) && backup.added.bytes() < 2 * MIB, "{backup:?}");
    let restored = fixture.restore(&repository, &backup).unwrap();
    let meta = restored.metadata().unwrap();
    assert!(meta.len() == 100 << 30 && meta.blocks() * 512 < 4 * MIB, "{meta:?}");

    let hash = |path: &Path| content_hash(path, &CancellationToken::new()).unwrap();
    assert_eq!(hash(&restored), backup.content);
    let file = open_for_writing(&restored);
    file.write_all_at(&[0; 100_000], 12345).unwrap();
    assert_eq!(hash(&restored), backup.content, "zeros count as a hole");
    file.write_all_at(&[1], 12345).unwrap();
    assert_ne!(hash(&restored), backup.content);
}

#[test]
fn a_large_image_has_large_chunks() {
    let fixture = RepositoryFixture::new((1 << 40) + 4096);
    for (at, length, seed) in [(MIB, 100, 1), (7 * MIB, 2 * MIB, 2), (1 << 40, 4096, 3)] {
        fixture.write(at, length, seed);
    }
    let repository = fixture.init().unwrap();
    let read = AtomicU64::new(0);
    let backup = repository.back_up(&fixture.source(), &|_, all| read.store(all, Ordering::Relaxed)).unwrap();
    assert_eq!(read.into_inner(), 3 * 4 * MIB + 4096);
    let restored = fixture.restore(&repository, &backup).unwrap();
    assert_eq!(content_hash(&restored, &CancellationToken::new()).unwrap(), backup.content);
}

#[test]
fn finds_backup_by_id_prefix_or_latest_within_cluster() {
    let fixture = RepositoryFixture::new(MIB);
    let repository = fixture.init().unwrap();
    assert!(matches!(repository.find("latest", None), Err(Error::NoBackup { .. })));
    // Of 17 ids, two begin with the same digit.
    let all: Vec<_> = (0..17).map(|_| fixture.back_up(&repository)).collect();
    assert_eq!(repository.find("latest", Some(CLUSTER)).unwrap(), all[16]);
    assert_eq!(repository.find(&all[3].id[..12], None).unwrap(), all[3]);
    assert!(
        all.iter().any(|each| matches!(repository.find(&each.id[..1], None), Err(Error::Ambiguous { .. })))
    );
    for id in ["", "none"] {
        assert!(matches!(repository.find(id, None), Err(Error::NoBackup { .. })));
    }
    let error = repository.find(&all[0].id, Some("another")).unwrap_err();
    assert!(matches!(&error, Error::OtherCluster { made_by, .. } if made_by == CLUSTER), "{error}");
}

#[test]
fn prune_frees_space_and_keeps_remaining_backups_intact() {
    let fixture = RepositoryFixture::filled(12 * MIB);
    let repository = fixture.init().unwrap();
    let first = fixture.back_up(&repository);
    fixture.write(MIB, 10 * MIB, 2);
    let second = fixture.back_up(&repository);
    let unfinished = fixture.files("data")[0].with_extension("x#1");
    fs::write(&unfinished, "of a killed writer").unwrap();
    assert!(size_of(&fixture.files("data")) > 22 * MIB);

    repository.prune(&[first.id.clone(), "0".repeat(64)]).unwrap();
    assert!(size_of(&fixture.files("data")) < 14 * MIB && !unfinished.exists());
    assert_eq!(repository.list().unwrap(), std::slice::from_ref(&second));
    assert!(matches!(fixture.restore(&repository, &first), Err(Error::NoBackup { .. })));
    fixture.assert_is_image(&fixture.restore(&repository, &second).unwrap());
    fixture.assert_restic_restores();

    // And we read what restic has rewritten.
    fixture.write(0, 6 * MIB, 3);
    let third = fixture.back_up(&repository);
    fixture.restic(&["forget", &second.id, "--prune", "--max-unused", "0"]);
    fixture.assert_is_image(&fixture.restore(&repository, &third).unwrap());
    assert!(fixture.back_up(&repository).added.bytes() < 100 << 10);
}

#[test]
fn uploads_are_rate_limited_and_cancellable() {
    let fixture = RepositoryFixture::filled(MIB);
    let cancel = CancellationToken::new();
    let repository = fixture.init_with(cancel.clone()).unwrap();
    let rate = Some(ByteSize::from_mib(4));
    let begun = Instant::now();
    repository.back_up(&Source { rate, ..fixture.source() }, &|_, _| ()).unwrap();
    assert!(begun.elapsed() >= Duration::from_millis(250));

    fixture.write(0, MIB, 2);
    let for_days = Source { rate: Some(ByteSize::from_bytes(1)), ..fixture.source() };
    assert_eq!(repository.back_up(&for_days, &|_, _| cancel.cancel()), Err(Error::Cancelled));
    assert_eq!(fixture.files("snapshots").len(), 1);
}

/// A directory for `rustic_core`, without our code.
struct ReadOnly(PathBuf);

impl ReadOnly {
    fn files(&self, of: FileType) -> Vec<(Id, PathBuf)> {
        let path = self.0.join(of.dirname());
        let id = |file: &Path| file.file_name().unwrap().to_str().unwrap().parse().unwrap();
        match of {
            FileType::Config => vec![(Id::default(), path)],
            _ => files_in(&path).into_iter().map(|file| (id(&file), file)).collect(),
        }
    }
}

impl ReadBackend for ReadOnly {
    fn location(&self) -> String {
        String::new()
    }

    fn list_with_size(&self, of: FileType) -> RusticResult<Vec<(Id, u32)>> {
        Ok(self.files(of).into_iter().map(|(id, file)| (id, size_of(&[file]) as u32)).collect())
    }

    fn read_full(&self, of: FileType, id: &Id) -> RusticResult<Bytes> {
        Ok(fs::read(self.files(of).into_iter().find(|file| file.0 == *id).unwrap().1).unwrap().into())
    }

    fn read_partial(&self, of: FileType, id: &Id, _: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        Ok(self.read_full(of, id)?.slice(offset as usize..(offset + length) as usize))
    }

    fn warmup_path(&self, _: FileType, _: &Id) -> String {
        String::new()
    }
}

impl WriteBackend for ReadOnly {
    fn write_bytes(&self, _: FileType, _: &Id, _: bool, _: BytesList) -> RusticResult<()> {
        panic!("nothing is written")
    }

    fn remove(&self, _: FileType, _: &Id, _: bool) -> RusticResult<()> {
        panic!("nothing is removed")
    }
}
