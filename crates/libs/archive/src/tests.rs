use super::*;
use holdfast_golden::assert_wording;
use std::{fs, os::unix::fs::symlink};
use tempfile::TempDir;

/// A directory with `from/`, `to/` and `outside/secret`.
fn temp_dirs() -> (TempDir, PathBuf, PathBuf, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let [from, to, outside] = ["from", "to", "outside"].map(|name| dir.path().join(name));
    [&from, &to, &outside].into_iter().for_each(|dir| fs::create_dir(dir).unwrap());
    fs::write(outside.join("secret"), "not yours").unwrap();
    (dir, from, to, outside)
}

fn packed(top: &Path, path: &str) -> io::Result<Vec<u8>> {
    let mut archive = Vec::new();
    pack(&File::open(top)?, path.as_ref(), &mut archive).map(|()| archive)
}

fn unpacked(mut archive: &[u8], top: &Path, path: &str) -> io::Result<()> {
    unpack(&mut archive, &File::open(top)?, path.as_ref(), Owners::Caller)
}

#[test]
fn files_links_holes_and_modes_survive() {
    let (_dir, from, to, _) = temp_dirs();
    let long = format!("a/{}", "n".repeat(200));
    fs::create_dir_all(from.join("a/empty")).unwrap();
    fs::write(from.join(&long), "text").unwrap();
    fs::set_permissions(from.join(&long), fs::Permissions::from_mode(0o4750)).unwrap();
    fs::hard_link(from.join(&long), from.join("twin")).unwrap();
    symlink("a/empty", from.join("link")).unwrap();
    File::create(from.join("sparse")).unwrap().write_all_at(b"end", 8 << 20).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, from.join("pipe"), Mode::RUSR).unwrap();

    unpacked(&packed(&from, "/").unwrap(), &to, "x/y").unwrap();
    let to = to.join("x/y");
    assert_eq!(fs::read_to_string(to.join("twin")).unwrap(), "text");
    let file = fs::metadata(to.join(&long)).unwrap();
    assert_eq!((file.nlink(), file.mode() & 0o7777), (2, 0o750));
    assert_eq!(file.mtime(), fs::metadata(from.join("twin")).unwrap().mtime());
    assert_eq!(fs::read_link(to.join("link")).unwrap(), Path::new("a/empty"));
    assert!(to.join("a/empty").is_dir() && !to.join("pipe").exists());
    assert!(fs::read(to.join("sparse")).unwrap() == fs::read(from.join("sparse")).unwrap());
    assert!(fs::metadata(to.join("sparse")).unwrap().blocks() < 1000);
}

#[test]
fn nothing_is_read_through_a_link() {
    let (_dir, from, _, outside) = temp_dirs();
    symlink(&outside, from.join("door")).unwrap();
    symlink(outside.join("secret"), from.join("window")).unwrap();
    for path in ["", "door", "window"] {
        assert!(!packed(&from, path).unwrap().windows(9).any(|text| text == b"not yours"), "{path}");
    }
    assert_wording!("packing through a link", packed(&from, "door/secret").unwrap_err());
    assert!(packed(&from, "../outside").unwrap_err().to_string().contains("`..`"));
}

#[test]
fn nothing_is_written_through_a_link() {
    let (_dir, from, to, outside) = temp_dirs();
    symlink(&outside, to.join("door")).unwrap();
    symlink(outside.join("secret"), to.join("window")).unwrap();
    fs::write(from.join("window"), "new").unwrap();
    let archive = packed(&from, "").unwrap();
    unpacked(&archive, &to, "").unwrap();
    assert!(fs::symlink_metadata(to.join("window")).unwrap().is_file());
    assert!(unpacked(&archive, &to, "door").is_err() && unpacked(&archive, &to, "../outside").is_err());

    for (kind, name, target) in
        [(EntryType::Symlink, "door/new", "x"), (EntryType::Link, "new", "door/secret")]
    {
        let mut archive = Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_mode(0o644);
        archive.append_link(&mut header, name, target).unwrap();
        let error = unpacked(&archive.into_inner().unwrap(), &to, "").unwrap_err();
        assert_wording!(format!("unpacking {name} as a link to {target}"), error);
    }
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
    assert_eq!(fs::read_to_string(outside.join("secret")).unwrap(), "not yours");
}

#[test]
fn truncated_archive_fails_and_keeps_old_file() {
    let (_dir, from, to, _) = temp_dirs();
    fs::write(from.join("file"), [7; 2048]).unwrap();
    fs::write(to.join("file"), "old").unwrap();
    let archive = packed(&from, "file").unwrap();
    for length in [0, 100, 512, 1024, 512 + 2048] {
        assert_eq!(fs::read(to.join("file")).unwrap(), b"old");
        let error = unpacked(&archive[..length], &to, "").unwrap_err();
        assert!(error.to_string().contains("unexpected end"), "{length}: {error}");
        assert_eq!(fs::read_dir(&to).unwrap().count(), 1);
    }
}
