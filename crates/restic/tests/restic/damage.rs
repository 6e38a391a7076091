//! Repositories that are missing, unfinished or damaged.

use crate::world::*;
use holdfast_restic::Error;
use holdfast_types::{Digest, volume::Backup};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
};

fn zero_a_block(file: &Path, at: u64) {
    File::options().write(true).open(file).unwrap().write_all_at(&[0; 64], at).unwrap();
}

#[test]
fn opening_creates_nothing_and_needs_the_password() {
    let mut world = World::new(MIB);
    assert!(matches!(world.open(), Err(Error::NoRepository { .. })));
    fs::remove_dir(&world.store.url).expect("the store is still empty");
    assert!(matches!(world.init(), Err(Error::Store { .. })), "as if it were not mounted");
    fs::create_dir(&world.store.url).unwrap();

    world.back_up(&world.init().unwrap());
    let before = world.files("");
    world.store.password = "a guess".into();
    assert!(matches!(world.open(), Err(Error::WrongPassword { .. })));
    assert!(matches!(world.init(), Err(Error::WrongPassword { .. })));
    assert_eq!(world.files(""), before);
}

#[test]
fn an_unfinished_repository_is_finished_and_a_broken_one_is_left_alone() {
    let world = World::new(MIB);
    let config = Path::new(&world.url()).join("config");
    world.init().unwrap();
    // As after a crash between the key and the config.
    fs::remove_file(&config).unwrap();
    assert!(matches!(world.open(), Err(Error::NoRepository { .. })));
    world.back_up(&world.init().unwrap());
    assert_eq!(world.files("keys").len(), 1);
    world.assert_restic_restores();

    fs::remove_file(&config).unwrap();
    let before = world.files("");
    assert!(world.init().unwrap_err().is_damage());
    assert_eq!(world.files(""), before);
}

#[test]
fn damage_is_found_and_does_not_spoil_later_backups() {
    type Harm = fn(&World);
    let harms: [(&str, Harm); 4] = [
        ("a zeroed block", |world| zero_a_block(&world.files("data")[0], 100_000)),
        ("a cut pack", |world| {
            File::options().write(true).open(&world.files("data")[0]).unwrap().set_len(MIB).unwrap()
        }),
        ("a lost pack", |world| fs::remove_file(&world.files("data")[0]).unwrap()),
        ("a damaged index", |world| zero_a_block(&world.files("index")[0], 20)),
    ];
    for (name, harm) in harms {
        let world = World::new(3 * MIB);
        world.write(0, 2 * MIB, 1);
        let repository = world.init().unwrap();
        let first = world.back_up(&repository);
        harm(&world);
        let error = world.restore(&repository, &first).unwrap_err();
        assert!(error.is_damage(), "{name}: {error}");

        assert_eq!(repository.repair().unwrap(), usize::from(name != "a lost pack"), "{name}");
        let second = world.back_up(&repository);
        assert!(
            name == "a lost pack" || second.added.bytes() < 3 * MIB / 2,
            "{name}: what was intact is kept"
        );
        world.assert_is_image(&world.restore(&repository, &second).unwrap());
        world.assert_is_image(&world.restore(&repository, &first).unwrap());
        repository.prune(&[]).unwrap();
        let said = world.restic(&["check", "--read-data"]);
        assert!(said.contains("no errors were found"), "{name}: {said}");
    }
}

#[test]
fn other_content_than_was_reported_is_damage() {
    let world = World::new(MIB);
    let repository = world.init().unwrap();
    let backup = Backup { content: Digest::from_sha256([1; 32]), ..world.back_up(&repository) };
    assert!(world.restore(&repository, &backup).unwrap_err().is_damage());
}

#[test]
fn an_older_backup_is_not_taken_for_a_damaged_latest_one() {
    let world = World::new(MIB);
    let repository = world.init().unwrap();
    let (first, second) = (world.back_up(&repository), world.back_up(&repository));
    zero_a_block(&Path::new(&world.url()).join("snapshots").join(second.id), 20);
    assert!(repository.find("latest", None).unwrap_err().is_damage());
    assert_eq!(repository.find(&first.id, None).unwrap(), first);
    assert_eq!(repository.list().unwrap(), [first]);
}

#[test]
fn an_image_that_cannot_be_read_leaves_no_snapshot() {
    let world = World::new(16 * MIB);
    world.write(0, 16 * MIB, 1);
    let (repository, image) =
        (world.init().unwrap(), File::options().write(true).open(&world.image).unwrap());
    let made = repository.back_up(&world.source(), &|_, _| image.set_len(0).unwrap());
    assert!(matches!(made, Err(Error::Image { .. })), "{made:?}");
    assert!(world.files("snapshots").is_empty());
}
