//! The files below `/run/config` in instances: a directory for each namespace.
//!
//! ```text
//!   shop.prod ──▶ .shop.prod@17.0/   values.json       all values, as one JSON object
//!                                    values/db/host    one file per value
//! ```
//! Names of namespaces have no dots, so the names of the directories are unique. Invariants:
//!
//! - readers see either the old or the new version: a new one is complete and durable before the link is changed. The
//!   previous one is kept for current readers.
//! - the content of a version never changes.

use holdfast_agent_host::cleanup::remove_tree;
use holdfast_client::{Document, render};
use holdfast_types::{ConfigKey, EventId, Name, NamespacePath, ValueKind};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

/// The maximum length of a file name.
const FILE_NAME: usize = 255;

/// The name of the directory for instances of an org with these namespaces.
pub(crate) fn set_name(org: &Name, namespaces: &[NamespacePath]) -> String {
    let mut hash = Sha256::new();
    hash.update(org.as_str());
    let sorted: BTreeSet<&NamespacePath> = namespaces.iter().collect();
    for namespace in sorted {
        hash.update(b"\n");
        hash.update(namespace.as_str());
    }
    holdfast_types::hex::encode(&hash.finalize()[..8])
}

/// Writes the values of a namespace below `dir`, if they have changed.
///
/// # Errors
/// The disk failed. The previous version stays.
pub(crate) fn write(dir: &Path, namespace: &NamespacePath, document: &Document) -> io::Result<()> {
    let name = namespace.as_str().replace('/', ".");
    let whole =
        render::write(document, render::Format::Json, render::Keys::Whole).map_err(io::Error::other)?.text;
    let link = dir.join(&name);
    let present = fs::read_link(&link).ok();
    if present.is_some() && fs::read_to_string(link.join("values.json")).is_ok_and(|text| text == whole) {
        return Ok(());
    }

    make_dir(dir)?;
    let new = unused_version(dir, &name, document);
    let written = write_version(&dir.join(&new), document, &whole);
    let swapped = written.and_then(|()| swap(dir, &name, &new));
    if let Err(error) = swapped {
        // Frees the space, because the disk may be full.
        let _best_effort = remove_tree(&dir.join(&new));
        return Err(error);
    }

    let keep = [Some(PathBuf::from(new)), present];
    forget_others(dir, &name, &keep)
}

/// A name for the directory of a new version that `dir` does not have yet.
fn unused_version(dir: &Path, name: &str, document: &Document) -> String {
    let mut versions = (0_u32..).map(|number| format!(".{name}@{}.{number}", document.event));
    versions
        .find(|version| fs::symlink_metadata(dir.join(version)).is_err())
        .expect("a directory has fewer entries")
}

/// The event of the current version of a namespace.
pub(crate) fn written_event(dir: &Path, namespace: &NamespacePath) -> Option<EventId> {
    let version = fs::read_link(dir.join(namespace.as_str().replace('/', "."))).ok()?;
    let (_name, event_and_number) = version.to_str()?.split_once('@')?;
    let (event, _number) = event_and_number.split_once('.')?;
    event.parse().ok()
}

fn write_version(dir: &Path, document: &Document, whole: &str) -> io::Result<()> {
    make_dir(dir)?;
    write_file(&dir.join("values.json"), whole.as_bytes())?;
    let values = dir.join("values");
    make_dir(&values)?;
    for (key, row) in &document.values {
        if row.kind != ValueKind::Secret && has_file(document, key) {
            let path = values.join(key.as_str());
            let parent = path.strip_prefix(&values).ok().and_then(Path::parent).into_iter();
            let parents: Vec<&Path> = parent.flat_map(Path::ancestors).collect();
            parents.iter().rev().try_for_each(|part| make_dir(&values.join(part)))?;
            write_file(&path, &render::bytes(row))?;
        }
    }
    // Syncing each file would take too long.
    Ok(rustix::fs::syncfs(fs::File::open(dir)?)?)
}

/// Whether a value gets a file. This is not possible if its key is the prefix of others, or too long for a file name.
fn has_file(document: &Document, key: &ConfigKey) -> bool {
    let below = format!("{key}/");
    let is_dir = document.under(&below).next().is_some();
    !is_dir && key.as_str().split('/').all(|part| part.len() <= FILE_NAME)
}

/// Creates a directory that all users can read, independent of the agent's umask.
fn make_dir(dir: &Path) -> io::Result<()> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        made => made.and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(0o755))),
    }
}

fn write_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    fs::write(path, bytes)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o444))
}

/// Changes the link of a namespace to another version, in one step.
fn swap(dir: &Path, name: &str, to: &str) -> io::Result<()> {
    let new = dir.join(format!(".{name}@new"));
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    symlink(to, &new)?;
    fs::rename(&new, dir.join(name))?;
    fs::File::open(dir)?.sync_all()
}

fn forget_others(dir: &Path, name: &str, keep: &[Option<PathBuf>]) -> io::Result<()> {
    let prefix = format!(".{name}@");
    for entry in fs::read_dir(dir)? {
        let file_name = entry?.file_name();
        let is_kept = keep.iter().flatten().any(|version| version.as_os_str() == file_name);
        if !is_kept && file_name.to_string_lossy().starts_with(&prefix) {
            remove_tree(&dir.join(file_name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::sync::Arc;

    fn document(event: u64, values: &[(&str, ValueKind, Value)]) -> Document {
        let row = |(key, kind, value): &(&str, ValueKind, Value)| {
            let row = crate::fixtures::value_row(event, key, *kind, value.clone());
            (row.key.clone(), Arc::new(row))
        };
        Document {
            event: EventId::new(event),
            values: values.iter().map(row).collect(),
            ..Document::default()
        }
    }

    /// What is in a version that is seen through its link.
    fn seen(dir: &Path, namespace: &str) -> Option<Value> {
        let text = fs::read_to_string(dir.join(namespace.replace('/', ".")).join("values.json")).ok()?;
        serde_json::from_str(&text).ok()
    }

    #[test]
    fn writes_file_per_value_and_combined_document() {
        let dir = tempfile::tempdir().expect("a directory");
        let namespace = "shop/prod".parse().expect("a namespace");
        let long = "k".repeat(256);
        let values = [
            ("db", ValueKind::String, json!("both")),
            ("db/host", ValueKind::String, json!("h")),
            ("db/pool", ValueKind::Number, json!(8)),
            ("f", ValueKind::Json, json!({"a": [1]})),
            ("icon", ValueKind::Binary, json!("AP8=")),
            ("key", ValueKind::Secret, json!("shop-key")),
            (long.as_str(), ValueKind::Boolean, json!(true)),
        ];
        write(dir.path(), &namespace, &document(4, &values)).expect("written");
        let read = |key: &str| fs::read(dir.path().join("shop.prod/values").join(key)).ok();
        assert_eq!(read("db/host").as_deref(), Some(&b"h"[..]));
        assert_eq!(read("db/pool").as_deref(), Some(&b"8"[..]));
        assert_eq!(read("f").as_deref(), Some(&b"{\"a\":[1]}"[..]));
        assert_eq!(read("icon").as_deref(), Some(&[0, 255][..]));
        assert_eq!((read("key"), read("db"), read(&long)), (None, None, None));
        assert_eq!(seen(dir.path(), "shop/prod").expect("there")["db"], "both");
        let mode = fs::metadata(dir.path().join("shop.prod/values/db/host")).expect("there").permissions();
        assert_eq!(mode.mode() & 0o777, 0o444);
    }

    #[test]
    fn atomic_version_swap_keeps_open_files_readable() {
        let dir = tempfile::tempdir().expect("a directory");
        let namespace: NamespacePath = "shop".parse().expect("a namespace");
        let link = || fs::read_link(dir.path().join("shop")).expect("a link");
        let number = |event| document(event, &[("n", ValueKind::Number, json!(event))]);
        write(dir.path(), &namespace, &number(1)).expect("written");
        let first = link();
        write(dir.path(), &namespace, &number(1)).expect("written");
        assert_eq!(link(), first, "what is there is not written again");
        write(dir.path(), &namespace, &number(2)).expect("written");
        assert_eq!(written_event(dir.path(), &namespace), Some(EventId::new(2)));
        let old = fs::read_to_string(dir.path().join(&first).join("values/n"));
        assert_eq!(old.expect("open files stay readable"), "1");
        write(dir.path(), &namespace, &number(3)).expect("written");
        assert!(!dir.path().join(&first).exists());
        assert_eq!(seen(dir.path(), "shop"), Some(json!({"n": 3})));
        // After a restored log the same event may mean something else.
        let other = document(3, &[("n", ValueKind::Number, json!("other"))]);
        write(dir.path(), &namespace, &other).expect("written");
        assert_eq!(seen(dir.path(), "shop"), Some(json!({"n": "other"})));
    }

    #[test]
    fn namespaces_in_one_directory_are_written_at_the_same_time() {
        let dir = tempfile::tempdir().expect("a directory");
        std::thread::scope(|scope| {
            for name in ["a", "b", "c"] {
                let dir = dir.path();
                let namespace = name.parse::<NamespacePath>().expect("a namespace");
                scope.spawn(move || {
                    for event in 1..=20 {
                        let values = [("n", ValueKind::String, json!(format!("{name}{event}")))];
                        write(dir, &namespace, &document(event, &values)).expect("written");
                        assert_eq!(seen(dir, name), Some(json!({"n": format!("{name}{event}")})));
                    }
                });
            }
        });
    }

    #[test]
    fn a_set_is_identified_by_its_content() {
        let [org, other]: [Name; 2] = ["main", "acme"].map(|name| name.parse().expect("a name"));
        let [one, two]: [NamespacePath; 2] = ["a", "b"].map(|path| path.parse().expect("a path"));
        let both = set_name(&org, &[one.clone(), two.clone()]);
        assert_eq!(both, set_name(&org, &[two, one.clone()]));
        assert_ne!(both, set_name(&org, std::slice::from_ref(&one)));
        assert_ne!(set_name(&org, std::slice::from_ref(&one)), set_name(&other, &[one]));
    }
}
