//! Values as a directory: one file per key with exactly its bytes, and `@about.json` with types, descriptions and tags.
//!
//! `db/pool` is the file `pool` in `db`. If `db` has a value too, it is `db/@value`; no key contains `@`. Without
//! `@about.json` the types are detected, and hidden files are ignored. Links are followed only within the directory
//! (`crate::files::directory`).

use super::{EntryError, InvalidEntry, Source, Values, kind};
use crate::{
    commands::config::{edits::unreadable, parse_value},
    failure::Failure,
    files::{
        directory::{Directory, Entry},
        read_to_limit,
    },
};
use holdfast_api::{Code, ValueBody, config_display::Side};
use holdfast_types::{ConfigKey, Name, ValueKind, limits};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs, io,
    ops::Bound,
    path::{Path, PathBuf},
};

const METADATA_FILE: &str = "@about.json";
const VALUE_FILE: &str = "@value";
/// The version of `@about.json`.
const VERSION: u32 = 1;
/// The maximum size of `@about.json`.
const ABOUT_BYTES: u64 = 4 * limits::CONFIG_BYTES.bytes();

/// The content of `@about.json`.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct About {
    holdfast_config: u32,
    values: BTreeMap<ConfigKey, Annotations>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Annotations {
    kind: ValueKind,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    description: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tags: Vec<Name>,
}

/// The file of a key.
fn path_of<T>(key: &ConfigKey, all: &BTreeMap<ConfigKey, T>) -> PathBuf {
    let below = format!("{key}/");
    let next = all.range::<str, _>((Bound::Included(below.as_str()), Bound::Unbounded)).next();
    let is_folder = next.is_some_and(|(other, _)| other.as_str().starts_with(&below));
    let path = PathBuf::from(key.as_str());
    if is_folder { path.join(VALUE_FILE) } else { path }
}

/// The files of all keys.
fn paths<T>(all: &BTreeMap<ConfigKey, T>) -> BTreeMap<PathBuf, &ConfigKey> {
    all.keys().map(|key| (path_of(key, all), key)).collect()
}

fn read_metadata(dir: &Path, folder: &Directory) -> Result<Option<About>, Failure> {
    let path = dir.join(METADATA_FILE);
    let read = folder.entry(Path::new(METADATA_FILE)).and_then(|entry| match entry {
        Entry::File(file) => read_to_limit(file, ABOUT_BYTES),
        Entry::Directory(..) => Err(io::ErrorKind::IsADirectory.into()),
    });
    let bytes = match read {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unreadable(&path, &error)),
    };

    let metadata: About =
        serde_json::from_slice(&bytes).map_err(|error| invalid_about(&path, &error.to_string()))?;
    match metadata.holdfast_config {
        VERSION => Ok(Some(metadata)),
        other => {
            Err(invalid_about(&path, &format!("version {other} is not supported, only version {VERSION}")))
        }
    }
}

fn invalid_about(path: &Path, why: &str) -> Failure {
    let hint = format!("rm {} (then the types are detected)", path.display());
    Failure::new(Code::InvalidValue, format!("{}: {why}", path.display()), hint)
}

/// Exports `values` to `dir`, with one file for each key.
///
/// The directory must be new or empty. With `replace`, it may hold an earlier export instead. Only files of the
/// earlier export are ever deleted.
pub fn write(dir: &Path, values: &Values, replace: bool) -> Result<(), Failure> {
    const FILE_NAME_BYTES_MAX: usize = 255;
    for key in values.keys() {
        if key.as_str().split('/').any(|part| part.len() > FILE_NAME_BYTES_MAX) {
            let what = format!("{key} is too long for a file name");
            return Err(Failure::usage(what, "--format json or yaml"));
        }
    }

    let has_files = fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
    fs::create_dir_all(dir).map_err(|error| unwritable(dir, &error))?;
    let folder = Directory::open(dir).map_err(|error| unwritable(dir, &error))?;

    let earlier_export = read_metadata(dir, &folder)?;
    if earlier_export.is_none() && has_files {
        let what = format!("{} contains files that are not part of an export", dir.display());
        return Err(Failure::usage(what, "name a directory that is new or empty"));
    }
    if earlier_export.is_some() && !replace {
        let what = format!("{} has an earlier export", dir.display());
        return Err(Failure::usage(what, "the same command with --replace"));
    }

    // Remove the outdated files first, because a new subdirectory may have the same name as an old file.
    let new_paths = paths(values);
    let old_values = earlier_export.unwrap_or_default().values;
    for old_path in paths(&old_values).into_keys() {
        if !new_paths.contains_key(&old_path) {
            folder.remove(&old_path).map_err(|error| unwritable(&dir.join(&old_path), &error))?;
        }
    }

    // Write the values, and collect their types, descriptions and tags for the metadata file.
    let mut metadata = About { holdfast_config: VERSION, values: BTreeMap::new() };
    for (path, key) in new_paths {
        let value = &values[key];
        let bytes = Side::from(value).bytes();
        folder.write(&path, &bytes).map_err(|error| unwritable(&dir.join(&path), &error))?;

        let description = value.description.clone().unwrap_or_default();
        let tags = value.tags.clone().unwrap_or_default();
        metadata.values.insert(key.clone(), Annotations { kind: kind(value), description, tags });
    }

    let text = serde_json::to_string_pretty(&metadata).expect("plain data") + "\n";
    folder
        .write(Path::new(METADATA_FILE), text.as_bytes())
        .map_err(|error| unwritable(&dir.join(METADATA_FILE), &error))
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::local(format!("{} cannot be written: {error}", path.display()))
}

/// Imports a directory.
pub fn read(dir: &Path) -> Result<Source, Failure> {
    let folder = Directory::open(dir).map_err(|error| unreadable(dir, &error))?;
    let metadata = read_metadata(dir, &folder)?.unwrap_or_default();
    let mut reading = Reading { dir, folder, metadata, source: Source::default(), entry_count: 0 };
    match reading.folder.entry(Path::new("")) {
        Ok(Entry::Directory(id, names)) => reading.add_all("", names, &mut vec![id])?,
        Ok(Entry::File(_)) => return Err(unreadable(dir, &io::ErrorKind::NotADirectory.into())),
        Err(error) => return Err(unreadable(dir, &error)),
    }
    Ok(reading.source)
}

/// A directory that is being imported.
struct Reading<'d> {
    dir: &'d Path,
    folder: Directory,
    metadata: About,
    source: Source,
    entry_count: usize,
}

impl Reading<'_> {
    /// Imports the entries `names` of the directory at `dir_path`, and descends into subdirectories.
    ///
    /// `ancestors` holds the device and inode numbers of the directories above, to detect loops of symbolic links.
    fn add_all(
        &mut self,
        dir_path: &str,
        names: Vec<OsString>,
        ancestors: &mut Vec<(u64, u64)>,
    ) -> Result<(), Failure> {
        for name in names {
            self.entry_count += 1;
            if self.entry_count > limits::CONFIG_LIFETIME_KEYS_MAX {
                let what = format!("{} has more files than a namespace can have keys", self.dir.display());
                return Err(Failure::usage(what, "name the directory that holds the values"));
            }

            let Some(name) = name.to_str() else {
                let at = self.dir.join(dir_path).join(&name).display().to_string();
                self.source.rejected.push(InvalidEntry { at, why: "its name is not UTF-8".to_owned() });
                continue;
            };
            let path = if dir_path.is_empty() { name.to_owned() } else { format!("{dir_path}/{name}") };

            // Skip the metadata file, and dot files that an export has not written.
            let is_hidden = name.starts_with('.') && !is_exported(&self.metadata, &path);
            if path == METADATA_FILE || is_hidden {
                continue;
            }

            // A key that is also the prefix of other keys is a directory, and has its own value in `VALUE_FILE`.
            let key = if name == VALUE_FILE { dir_path } else { &path };
            match self.folder.entry(Path::new(&path)) {
                // Do not follow a link back to a parent directory.
                Ok(Entry::Directory(id, _)) if ancestors.contains(&id) => {}
                Ok(Entry::Directory(id, names)) => {
                    ancestors.push(id);
                    self.add_all(&path, names, ancestors)?;
                    ancestors.pop();
                }
                Ok(Entry::File(file)) => {
                    let content = read_to_limit(file, limits::CONFIG_VALUE_BYTES as u64);
                    self.add_file(&path, key, content);
                }
                Err(error) => self.add_file(&path, key, Err(error)),
            }
        }
        Ok(())
    }

    /// Imports one file, or rejects it if its key or its content is invalid.
    fn add_file(&mut self, path: &str, key: &str, content: io::Result<Vec<u8>>) {
        let location = self.dir.join(path).display().to_string();
        let key = key.parse::<ConfigKey>().map_err(EntryError::Key);
        let annotations = key.as_ref().ok().and_then(|key| self.metadata.values.get(key));
        match (content, annotations) {
            (Ok(bytes), None) => self.source.add_untyped(&location, key, &bytes),
            (Ok(bytes), Some(annotations)) => self.source.add(&location, key, value_of(&bytes, annotations)),
            (Err(error), _) => self.source.add(&location, key, Err(EntryError::Unreadable(error))),
        }
    }
}

/// Whether a path belongs to an exported key.
fn is_exported(metadata: &About, text: &str) -> bool {
    let below = format!("{text}/");
    metadata.values.keys().any(|key| key.as_str() == text || key.as_str().starts_with(&below))
}

fn value_of(
    bytes: &[u8],
    Annotations { kind, description, tags }: &Annotations,
) -> Result<ValueBody, EntryError> {
    let body = parse_value::body(*kind, bytes)?;
    Ok(ValueBody { description: Some(description.clone()), tags: Some(tags.clone()), ..body })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::config::file_formats::samples;

    #[test]
    fn directory_round_trips_and_is_replaced_cleanly() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path().join("out");
        let mut values = samples::values();
        write(&dir, &values, false).expect("written");
        let read = |dir: &Path| {
            let source = super::read(dir).expect("read");
            assert_eq!(source.rejected, []);
            samples::complete(&source.values)
        };
        assert_eq!(read(&dir), samples::complete(&values));
        assert_eq!(fs::read(dir.join("a/@value")).expect("there"), b"x");

        assert_eq!(write(&dir, &values, false).expect_err("it is there").exit, 2);
        fs::write(dir.join(".gitkeep"), "").expect("written");
        values.retain(|key, _| !key.as_str().starts_with("a/"));
        write(&dir, &values, true).expect("replaced");
        assert!(dir.join(".gitkeep").exists(), "what no export wrote stays");
    }

    #[test]
    fn a_directory_made_by_hand_has_detected_types() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path();
        fs::create_dir_all(dir.join("db")).expect("made");
        fs::create_dir_all(dir.join(".git")).expect("made");
        fs::write(dir.join("db/pool"), "20\n").expect("written");
        fs::write(dir.join("motd"), "a\nb\n").expect("written");
        fs::write(dir.join("a b"), "").expect("written");
        fs::write(dir.join(".git/HEAD"), "").expect("written");
        std::os::unix::fs::symlink(".", dir.join("round")).expect("linked");
        let source = read(dir).expect("read");
        let pool = source.values.get("db/pool").expect("there");
        assert_eq!((pool.kind, pool.value.to_string()), (Some(ValueKind::Number), "20".into()));
        assert_eq!(source.values.get("motd").expect("there").kind, Some(ValueKind::Text));
        assert!(source.rejected.iter().any(|left| left.at.ends_with("a b") && left.why.contains("letters")));
        assert_eq!(write(dir, &source.values, true).expect_err("not ours").exit, 2);
    }
}
