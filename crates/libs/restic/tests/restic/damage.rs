//! Repositories that are missing, unfinished or damaged.

use crate::fixture::*;
use holdfast_restic::Error;
use holdfast_types::{Digest, volume::Backup};
use std::{fs, os::unix::fs::FileExt, path::Path};

fn zero_a_block(file: &Path, at: u64) {
    open_for_writing(file).write_all_at(&[0; 64], at).unwrap();
}

#[test]
fn opening_creates_nothing_and_needs_the_password() {
    let mut fixture = RepositoryFixture::new(MIB);
    assert!(matches!(fixture.open(), Err(Error::NoRepository { .. })));
    fs::remove_dir(&fixture.store.url).expect("the store is still empty");
    assert!(matches!(fixture.init(), Err(Error::Store { .. })), "as if it were not mounted");
    fs::create_dir(&fixture.store.url).unwrap();

    fixture.back_up(&fixture.init().unwrap());
    let before = fixture.files("");
    fixture.store.password = "a guess".into();
    assert!(matches!(fixture.open(), Err(Error::WrongPassword { .. })));
    assert!(matches!(fixture.init(), Err(Error::WrongPassword { .. })));
    assert_eq!(fixture.files(""), before);
}

#[test]
fn init_completes_partial_repository_but_not_corrupt_one() {
    let fixture = RepositoryFixture::new(MIB);
    let config = Path::new(&fixture.url()).join("config");
    fixture.init().unwrap();
    // As after a crash between the key and the config.
    fs::remove_file(&config).unwrap();
    assert!(matches!(fixture.open(), Err(Error::NoRepository { .. })));
    fixture.back_up(&fixture.init().unwrap());
    assert_eq!(fixture.files("keys").len(), 1);
    fixture.assert_restic_restores();

    fs::remove_file(&config).unwrap();
    let before = fixture.files("");
    assert!(fixture.init().unwrap_err().is_damage());
    assert_eq!(fixture.files(""), before);
}

#[test]
fn corruption_is_detected_and_spares_later_backups() {
    type Harm = fn(&RepositoryFixture);
    let harms: [(&str, Harm); 4] = [
        ("a zeroed block", |fixture| zero_a_block(&fixture.files("data")[0], 100_000)),
        ("a cut pack", |fixture| open_for_writing(&fixture.files("data")[0]).set_len(MIB).unwrap()),
        ("a lost pack", |fixture| fs::remove_file(&fixture.files("data")[0]).unwrap()),
        ("a damaged index", |fixture| zero_a_block(&fixture.files("index")[0], 20)),
    ];
    for (name, harm) in harms {
        let fixture = RepositoryFixture::new(3 * MIB);
        fixture.write(0, 2 * MIB, 1);
        let repository = fixture.init().unwrap();
        let first = fixture.back_up(&repository);
        harm(&fixture);
        let restored = fixture.restore(&repository, &first);
        if name == "a damaged index" {
            fixture.assert_is_image(&restored.expect("packs have their own index"));
        } else {
            assert!(restored.unwrap_err().is_damage(), "{name}");
        }

        assert_eq!(repository.repair().unwrap(), usize::from(name != "a lost pack"), "{name}");
        let second = fixture.back_up(&repository);
        assert!(
            name == "a lost pack" || second.added.bytes() < 3 * MIB / 2,
            "{name}: what was intact is kept"
        );
        fixture.assert_is_image(&fixture.restore(&repository, &second).unwrap());
        fixture.assert_is_image(&fixture.restore(&repository, &first).unwrap());
        repository.prune(&[]).unwrap();
        let output = fixture.restic(&["check", "--read-data"]);
        assert!(output.contains("no errors were found"), "{name}: {output}");
    }
}

#[test]
fn content_mismatch_is_reported_as_corruption() {
    let fixture = RepositoryFixture::new(MIB);
    let repository = fixture.init().unwrap();
    let backup = Backup { content: Digest::from_sha256([1; 32]), ..fixture.back_up(&repository) };
    assert!(fixture.restore(&repository, &backup).unwrap_err().is_damage());
}

#[test]
fn corrupt_latest_backup_does_not_fall_back_to_older() {
    let fixture = RepositoryFixture::new(MIB);
    let repository = fixture.init().unwrap();
    let first = fixture.back_up(&repository);
    let second = fixture.back_up(&repository);
    zero_a_block(&Path::new(&fixture.url()).join("snapshots").join(second.id), 20);
    assert!(repository.find("latest", None).unwrap_err().is_damage());
    assert_eq!(repository.find(&first.id, None).unwrap(), first);
    assert_eq!(repository.list().unwrap(), [first]);
}

#[test]
fn store_that_is_unmounted_after_the_opening_has_lost_nothing() {
    let fixture = RepositoryFixture::new(MIB);
    let repository = fixture.init().unwrap();
    let backup = fixture.back_up(&repository);
    fs::rename(fixture.url(), fixture.dir.path().join("away")).unwrap();

    let errors = [
        repository.list().unwrap_err(),
        repository.list_wal().unwrap_err(),
        repository.find(&backup.id, None).unwrap_err(),
        fixture.restore(&repository, &backup).unwrap_err(),
    ];
    for error in errors {
        assert!(matches!(error, Error::Store { .. }), "{error}");
    }
}

#[test]
fn an_image_that_cannot_be_read_leaves_no_snapshot() {
    let fixture = RepositoryFixture::filled(16 * MIB);
    let repository = fixture.init().unwrap();
    let image = open_for_writing(&fixture.image);
    let made = repository.back_up(&fixture.source(), &|_, _| image.set_len(0).unwrap());
    assert!(matches!(made, Err(Error::Image { .. })), "{made:?}");
    assert!(fixture.files("snapshots").is_empty());
}
