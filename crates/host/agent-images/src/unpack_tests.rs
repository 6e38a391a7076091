//! Malicious archives, and valid but unusual ones.

use crate::{
    decompress::{Budget, IMAGE_FILES},
    error::PullError,
    overlayfs,
    tree::{IMAGE_DEPTH, Tree},
    unpack,
};
use holdfast_golden::assert_wording;
use holdfast_testkit::oci::{Layer, digest};
use holdfast_types::limits;
use proptest::prelude::*;
use rustix::fd::{AsRawFd, OwnedFd};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    io::Cursor,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::PathBuf,
};

/// A directory with layers and things beside them that must stay as they are.
struct Fixture {
    dir: tempfile::TempDir,
    /// The layers as an instance sees them.
    seen: RefCell<Option<OwnedFd>>,
}

const OUTSIDE: &str = "untouched";

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(dir.path().join("outside/deep")).expect("made");
        for name in ["outside/file", "outside/deep/file", "file"] {
            fs::write(dir.path().join(name), OUTSIDE).expect("written");
        }
        Self { dir, seen: RefCell::default() }
    }

    fn root(&self) -> PathBuf {
        let seen = self.seen.borrow();
        PathBuf::from(format!("/proc/self/fd/{}", seen.as_ref().expect("unpacked").as_raw_fd()))
    }

    /// Unpacks layers, lowest first, and checks that nothing beside them has changed.
    fn unpack(&self, layers: &[Vec<u8>]) -> Result<(), PullError> {
        let spare = self.dir.path().join("layer-spare");
        fs::create_dir(&spare).expect("made");
        let before = self.outside();
        let mut budget = Budget::default();
        let mut done = Ok(());
        let mut below = Vec::new();
        for (number, layer) in layers.iter().enumerate() {
            let own = self.dir.path().join(format!("layer-{number}"));
            fs::create_dir(&own).expect("made");
            let seen = self.seen.take();
            let alone = Tree::open(&own, seen).and_then(|tree| {
                unpack::layer(tree, Cursor::new(layer.clone()), &digest(layer), &mut budget)
            });
            if matches!(alone, Ok(true)) {
                below.clear();
            }
            below.push(own);
            self.seen.replace(Some(overlayfs::view(&below, &spare).expect("mounted")));
            done = alone.map(drop);
            if done.is_err() {
                break;
            }
        }
        assert_eq!(before, self.outside(), "something outside the layers has changed");
        done
    }

    /// Everything beside the root: kind, mode, links, size and content of each.
    fn outside(&self) -> BTreeMap<PathBuf, (u32, u64, Vec<u8>)> {
        let mut seen = BTreeMap::new();
        let mut todo = vec![self.dir.path().to_owned()];
        while let Some(dir) = todo.pop() {
            for entry in fs::read_dir(&dir).expect("readable") {
                let path = entry.expect("an entry").path();
                if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("layer-")) {
                    continue;
                }
                let meta = fs::symlink_metadata(&path).expect("there");
                let links = if meta.is_dir() { 0 } else { meta.nlink() };
                let content = if meta.is_file() { fs::read(&path).expect("readable") } else { Vec::new() };
                if meta.is_dir() {
                    todo.push(path.clone());
                }
                seen.insert(path, (meta.mode(), links, content));
            }
        }
        seen
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    fn has(&self, path: &str) -> bool {
        fs::symlink_metadata(self.root().join(path)).is_ok()
    }

    fn refusal(&self, layers: &[Vec<u8>]) -> String {
        match self.unpack(layers) {
            Err(PullError::Image(why)) => why,
            other => panic!("{other:?} instead of a refusal of the image"),
        }
    }
}

/// Why an image with one layer of these members is refused.
fn refusal(members: &[Vec<u8>]) -> String {
    Fixture::new().refusal(&[archive(members)])
}

/// One member with any name whatever; the usual writers refuse the ones that matter here.
fn member(kind: u8, path: &str, link: &str, body: &[u8]) -> Vec<u8> {
    sized(kind, path, link, body, body.len() as u64)
}

fn sized(kind: u8, path: &str, link: &str, body: &[u8], size: u64) -> Vec<u8> {
    let mut out = Vec::new();
    for (text, long) in [(path, b'L'), (link, b'K')] {
        if text.len() > 100 {
            out.extend(sized(long, "././@LongLink", "", text.as_bytes(), text.len() as u64));
        }
    }
    let mut header = tar::Header::new_gnu();
    let old = header.as_old_mut();
    for (field, text) in [(&mut old.name, path), (&mut old.linkname, link)] {
        let count = text.len().min(100);
        field[..count].copy_from_slice(&text.as_bytes()[..count]);
    }
    header.as_old_mut().linkflag = [kind];
    header.set_mode(if kind == b'5' { 0o755 } else { 0o644 });
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1);
    header.set_size(size);
    header.set_cksum();
    out.extend(header.as_bytes());
    out.extend(body);
    out.extend(vec![0; (512 - body.len() % 512) % 512]);
    out
}

fn file(path: &str, body: &str) -> Vec<u8> {
    member(b'0', path, "", body.as_bytes())
}

fn dir(path: &str) -> Vec<u8> {
    member(b'5', path, "", b"")
}

fn symlink(path: &str, to: &str) -> Vec<u8> {
    member(b'2', path, to, b"")
}

fn hard_link(path: &str, to: &str) -> Vec<u8> {
    member(b'1', path, to, b"")
}

fn archive(members: &[Vec<u8>]) -> Vec<u8> {
    let mut out = members.concat();
    out.extend([0; 1024]);
    out
}

#[test]
fn a_name_with_dots_is_refused() {
    for name in ["../x", "a/../../x", "..", "a/..", "/../x", "./../outside/file"] {
        let why = refusal(&[file(name, "evil")]);
        assert_wording!(name, why);
    }
}

#[test]
fn absolute_paths_start_at_the_image_root() {
    let fixture = Fixture::new();
    let name = format!("{}/outside/file", fixture.dir.path().display());
    fixture.unpack(&[archive(&[file(&name, "evil"), file("/x", "y")])]).expect("unpacked");
    assert_eq!(fixture.read("x"), "y");
    assert_eq!(fixture.read(&name[1..]), "evil");
}

#[test]
fn a_link_does_not_lead_outside() {
    let fixture = Fixture::new();
    let outside = fixture.dir.path().join("outside").display().to_string();
    let members = [
        symlink("up", "../outside"),
        file("up/file", "evil"),
        symlink("abs", &outside),
        file("abs/file", "evil"),
        symlink("many", "../../../../../../../../../../.."),
        file("many/new", "evil"),
    ];
    fixture.unpack(&[archive(&members)]).expect("all of it stays inside");
    assert_eq!(fixture.read("outside/file"), "evil");
    assert_eq!(fixture.read("new"), "evil");
    // The file behind a link is not written through it: the link itself is replaced.
    let fixture = Fixture::new();
    fixture.unpack(&[archive(&[symlink("l", "../file"), file("l", "evil")])]).expect("unpacked");
    assert_eq!(fixture.read("l"), "evil");
}

#[test]
fn link_cycles_are_refused() {
    let why = refusal(&[symlink("a", "b"), symlink("b", "a"), file("a/x", "")]);
    assert_wording!("cycle of links", why);
    let why = refusal(&[file("a", ""), file("a/x", "")]);
    assert_wording!("file as a parent", why);
}

#[test]
fn a_hard_link_stays_inside() {
    let fixture = Fixture::new();
    let outside = fixture.dir.path().join("outside").display().to_string();
    for (name, members) in [
        ("dots", vec![hard_link("h", "../outside/file")]),
        ("absolute", vec![hard_link("h", &format!("{outside}/file"))]),
        ("through a link", vec![symlink("l", "../outside"), hard_link("h", "l/file")]),
        ("a directory", vec![dir("d"), hard_link("h", "d")]),
        ("nothing", vec![hard_link("h", "nothing")]),
        ("itself", vec![hard_link("h", "h")]),
    ] {
        let why = refusal(&members);
        assert_wording!(name, why);
    }
    // The link itself gets a second name; writing to it replaces it.
    let link = format!("{outside}/file");
    fixture
        .unpack(&[archive(&[symlink("l", &link), hard_link("h", "l"), file("h", "evil")])])
        .expect("unpacked");
    assert_eq!(fixture.read("h"), "evil");
}

#[test]
fn hard_links_share_their_file_also_across_layers() {
    let fixture = Fixture::new();
    let upper = archive(&[hard_link("c", "a"), hard_link("a", "./a"), file("b", "other")]);
    fixture.unpack(&[archive(&[file("a", "same"), hard_link("b", "a")]), upper]).expect("unpacked");
    assert_eq!(
        (fixture.read("a"), fixture.read("c"), fixture.read("b")),
        ("same".into(), "same".into(), "other".into())
    );
    let inode = |name| fs::metadata(fixture.root().join(name)).expect("there").ino();
    assert_eq!(inode("a"), inode("c"));
    assert_ne!(inode("a"), inode("b"));
}

#[test]
fn whiteouts_remove_from_lower_layers_only() {
    let fixture = Fixture::new();
    let lower = archive(&[
        file("d/old", ""),
        file("d/sub/old", ""),
        file("gone", ""),
        file("tree/x/y", ""),
        file("kept", ""),
    ]);
    let upper = archive(&[
        // Before and after the opaque mark: both stay, since the mark speaks of what is below.
        file("d/new1", ""),
        file("d/.wh..wh..opq", ""),
        file("d/new2", ""),
        file(".wh.gone", ""),
        file(".wh.tree", ""),
        file("tree", "now a file"),
        file(".wh.kept", ""),
        file("kept", "anew"),
        file(".wh.never", ""),
        file("nowhere/.wh.x", ""),
        file(".wh..wh.plnk/1.2", ""),
    ]);
    fixture.unpack(&[lower, upper]).expect("unpacked");
    assert!(fixture.has("d/new1") && fixture.has("d/new2"));
    for path in ["d/old", "d/sub", "gone", "nowhere", ".wh..wh.plnk", "d/.wh..wh..opq", ".wh.gone"] {
        assert!(!fixture.has(path), "{path}");
    }
    assert_eq!((fixture.read("tree").as_str(), fixture.read("kept").as_str()), ("now a file", "anew"));
}

#[test]
fn whiteouts_do_not_reach_outside() {
    let fixture = Fixture::new();
    let outside = fixture.dir.path().join("outside").display().to_string();
    let lower = archive(&[symlink("up", "../outside"), symlink("abs", &outside), symlink("self", "../file")]);
    let upper = archive(&[file("up/.wh.file", ""), file("abs/.wh..wh..opq", ""), file(".wh.self", "")]);
    fixture.unpack(&[lower, upper]).expect("they find nothing to remove");
    assert!(!fixture.has("self"));
    for name in [".wh.", ".wh...", ".wh.."] {
        let why = Fixture::new().refusal(&[archive(&[]), archive(&[file(name, "")])]);
        assert_wording!(name, why);
    }
    let why = Fixture::new().refusal(&[archive(&[]), archive(&[file("../.wh.file", "")])]);
    assert_wording!("whiteout outside the root", why);
}

#[test]
fn the_usual_links_of_distributions_work() {
    let fixture = Fixture::new();
    let lower = archive(&[
        dir("usr/bin"),
        symlink("bin", "usr/bin"),
        symlink("var/run", "/run"),
        dir("d"),
        symlink("e", "d"),
    ]);
    let upper = archive(&[
        file("bin/sh", "shell"),
        file("var/run/pid", "1"),
        dir("d"),
        dir("e"),
        file("e/x", "in a real e"),
    ]);
    fixture.unpack(&[lower, upper]).expect("unpacked");
    assert_eq!((fixture.read("usr/bin/sh").as_str(), fixture.read("run/pid").as_str()), ("shell", "1"));
    assert!(!fixture.has("d/x"), "a directory in a layer replaces a link below it");
}

#[test]
fn owners_modes_and_times_are_kept_and_devices_skipped() {
    let fixture = Fixture::new();
    let mut header = tar::Header::new_gnu();
    header.set_path("su").expect("short");
    header.set_mode(0o4755);
    header.set_uid(7);
    header.set_gid(8);
    header.set_mtime(1_000_000_000);
    header.set_size(0);
    header.set_cksum();
    let members = [
        header.as_bytes().to_vec(),
        member(b'3', "null", "", b""),
        member(b'4', "disk", "", b""),
        member(b'6', "pipe", "", b""),
        symlink("l", "nowhere"),
        dir("."),
    ];
    fixture.unpack(&[archive(&members)]).expect("unpacked");
    let meta = fs::metadata(fixture.root().join("su")).expect("there");
    assert_eq!((meta.mode() & 0o7777, meta.uid(), meta.gid(), meta.mtime()), (0o4755, 7, 8, 1_000_000_000));
    assert!(!fixture.has("null") && !fixture.has("disk") && fixture.has("pipe") && fixture.has("l"));
    assert_eq!(fs::metadata(fixture.root()).expect("there").permissions().mode() & 0o7777, 0o755);
}

#[test]
fn oversized_content_is_refused_before_it_is_written() {
    let fixture = Fixture::new();
    let why =
        fixture.refusal(&[archive(&[sized(b'0', "huge", "", b"", limits::IMAGE_UNPACKED.bytes() + 1)])]);
    assert!(why.contains("16Gi"), "{why}");
    assert!(!fixture.has("huge"));
    for (name, members) in [
        ("a sparse file", sized(b'S', "s", "", b"", 1 << 60)),
        ("a sparse file as pax", [pax("GNU.sparse.realsize", "9999999999999"), file("s", "")].concat()),
        ("a pax size", [pax("size", "99999999999999"), file("s", "")].concat()),
        ("a long name", sized(b'L', "n", "", b"", 1 << 33)),
        ("long pax", sized(b'x', "n", "", b"", 1 << 33)),
        ("a skipped device", sized(b'0', "n", "", b"", u64::MAX >> 1)),
        ("many headers", (0..20).flat_map(|_| pax("comment", "x")).collect()),
    ] {
        let why = refusal(&[members]);
        assert!(why.contains("sparse") || why.contains("16Gi") || why.contains("too"), "{name}: {why}");
    }
}

fn pax(key: &str, value: &str) -> Vec<u8> {
    let rest = key.len() + value.len() + 3;
    let mut total = rest + 1;
    while rest + total.to_string().len() != total {
        total = rest + total.to_string().len();
    }
    member(b'x', "pax", "", format!("{total} {key}={value}\n").as_bytes())
}

#[test]
fn rejects_excessive_depth_and_entry_count() {
    let deep = "d/".repeat(IMAGE_DEPTH + 1);
    assert_wording!("too deep", refusal(&[dir(&deep)]));
    // The limit also holds through a link.
    let half = "d/".repeat(IMAGE_DEPTH - 10);
    let link = symlink("l", half.trim_end_matches('/'));
    let below_link = file(&format!("l/{}x", "e/".repeat(20)), "");
    assert_wording!("too deep through a link", refusal(&[dir(&half), link, below_link]));
    assert_wording!("long path", refusal(&[dir(&"d/".repeat(2500))]));
    let part = "x".repeat(256);
    assert_wording!("long file name", refusal(&[file(&part, "")]));
    let mut budget = Budget::default();
    for _ in 0..IMAGE_FILES {
        budget.count_entry().expect("within the limit");
    }
    assert!(budget.count_entry().expect_err("too many").to_string().contains("1000000 files"));
}

#[test]
fn detects_compression_by_magic_and_rejects_corruption() {
    let plain = archive(&[file("a", &"text ".repeat(1000)), file("b", "end")]);
    let gzip = |bytes: &[u8]| Layer::gzip(bytes).packed;
    let (front, back) = plain.split_at(700);
    let members = [gzip(front), gzip(back)].concat();
    let zstd = zstd::encode_all(plain.as_slice(), 1).expect("in memory");
    let unpack = |packed: &[u8], fixture: &Fixture| {
        let tree = Tree::open(&fixture.dir.path().join("outside"), None)?;
        unpack::layer(tree, Cursor::new(packed.to_vec()), &digest(&plain), &mut Budget::default())
    };
    for packed in [&plain, &gzip(&plain), &members, &zstd] {
        let fixture = Fixture::new();
        unpack(packed, &fixture).expect("unpacked");
        assert_eq!(fs::read_to_string(fixture.dir.path().join("outside/b")).expect("there"), "end");
    }
    for packed in [&gzip(&plain), &members, &zstd, &plain] {
        for cut in [1, packed.len() / 2, packed.len() - 1] {
            match unpack(&packed[..cut], &Fixture::new()) {
                Err(PullError::Image(_)) => {}
                other => panic!("{other:?} for {cut} of {} bytes", packed.len()),
            }
        }
    }
    let mut flipped = plain.clone();
    flipped[600] ^= 1;
    let why = unpack(&flipped, &Fixture::new()).expect_err("another hash").to_string();
    assert_wording!("layer with another hash", why);
}

fn some_path() -> impl Strategy<Value = String> {
    let part = prop_oneof![
        6 => prop::sample::select(vec!["a", "b", "c"]),
        2 => prop::sample::select(vec!["..", ".", "", "file", "outside", "deep"]),
        1 => prop::sample::select(vec![".wh.a", ".wh.b", ".wh..wh..opq", ".wh.."]),
    ];
    (prop::bool::weighted(0.2), prop::collection::vec(part, 1..5))
        .prop_map(|(absolute, parts)| format!("{}{}", if absolute { "/" } else { "" }, parts.join("/")))
}

fn some_layer() -> impl Strategy<Value = Vec<(u8, String, String)>> {
    let kind = prop::sample::select(vec![b'0', b'0', b'1', b'1', b'2', b'2', b'2', b'3', b'5', b'5', b'6']);
    // Names without dots come often, or nearly every archive would end at its first member.
    let clean = some_path().prop_map(|path| path.replace("..", "a"));
    let name = prop_oneof![12 => clean, 1 => some_path()];
    let link = prop_oneof![
        4 => some_path(),
        1 => Just("FIXTURE/outside".to_owned()),
        1 => Just("FIXTURE/outside/file".to_owned()),
        1 => Just("../outside".to_owned()),
        1 => Just("/".to_owned()),
    ];
    prop::collection::vec((kind, name, link), 0..14)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    /// Whatever an archive holds, nothing beside the root changes; and if it is refused, the
    /// archive is blamed, not the disk. `Fixture::unpack` compares everything outside.
    #[test]
    fn no_archive_changes_anything_outside_the_root(layers in prop::collection::vec(some_layer(), 1..4)) {
        let fixture = Fixture::new();
        let here = fixture.dir.path().display().to_string();
        let layers: Vec<Vec<u8>> = layers
            .iter()
            .map(|layer| {
                let members: Vec<Vec<u8>> = layer
                    .iter()
                    .map(|(kind, name, link)| {
                        let body: &[u8] = if *kind == b'0' { b"evil" } else { b"" };
                        member(*kind, name, &link.replace("FIXTURE", &here), body)
                    })
                    .collect();
                archive(&members)
            })
            .collect();
        match fixture.unpack(&layers) {
            Ok(()) | Err(PullError::Image(_)) => {}
            Err(other) => prop_assert!(false, "{other:?}"),
        }
    }
}

#[test]
fn large_owners_are_noted_for_the_user_namespace() {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, uid, gid) in [("usual", 70_000, 71), ("large", 1_000_650_000, 2_000_000)] {
        let mut header = tar::Header::new_gnu();
        header.set_uid(uid);
        header.set_gid(gid);
        header.set_mode(0o600);
        header.set_mtime(0);
        header.set_size(0);
        archive.append_data(&mut header, name, std::io::empty()).expect("added");
    }
    let layer = archive.into_inner().expect("complete");
    let dir = tempfile::tempdir().expect("a directory");
    let mut budget = Budget::default();
    let tree = Tree::open(dir.path(), None).expect("opened");
    unpack::layer(tree, Cursor::new(layer.clone()), &digest(&layer), &mut budget).expect("unpacked");
    assert_eq!(budget.large_ids, [2_000_000, 1_000_650_000].into());
}
