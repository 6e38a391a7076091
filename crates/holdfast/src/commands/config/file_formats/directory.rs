//! Values as a directory: one file per key with exactly its bytes, and `@about.json` with types, descriptions and tags.
//!
//! `db/pool` is the file `pool` in `db`. If `db` has a value too, it is `db/@value`; no key contains `@`. Without
//! `@about.json` the types are detected, and hidden files are ignored. Links are followed only within the directory
//! (`crate::files::directory`).

use super::{InvalidEntry, Source, Values, kind};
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

const ABOUT: &str = "@about.json";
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

fn about(dir: &Path, folder: &Directory) -> Result<Option<About>, Failure> {
    let path = dir.join(ABOUT);
    let read = folder.entry(Path::new(ABOUT)).and_then(|entry| match entry {
        Entry::File(file) => read_to_limit(file, ABOUT_BYTES),
        Entry::Directory(..) => Err(io::ErrorKind::IsADirectory.into()),
    });
    let bytes = match read {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unreadable(&path, &error)),
    };
    let wrong = |why: String| -> Failure {
        let way = format!("rm {} (then the types are detected)", path.display());
        Failure::new(Code::InvalidValue, format!("{}: {why}", path.display()), way)
    };
    let about: About = serde_json::from_slice(&bytes).map_err(|error| wrong(error.to_string()))?;
    match about.holdfast_config {
        VERSION => Ok(Some(about)),
        other => Err(wrong(format!("version {other} is not supported, only version {VERSION}"))),
    }
}

/// Exports to a directory that is new or empty or, with `replace`, has an earlier export. Deletes only files of
/// that export.
pub fn write(dir: &Path, values: &Values, replace: bool) -> Result<(), Failure> {
    let failed = |path: &Path, error: &io::Error| {
        Failure::local(format!("{} cannot be written: {error}", path.display()))
    };
    if let Some(long) = values.keys().find(|key| key.as_str().split('/').any(|part| part.len() > 255)) {
        let what = format!("{long} is too long for a file name");
        return Err(Failure::usage(what, "--format json or yaml"));
    }
    let is_used = fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
    let folder =
        fs::create_dir_all(dir).and_then(|()| Directory::open(dir)).map_err(|error| failed(dir, &error))?;
    let earlier = about(dir, &folder)?;
    match (&earlier, replace) {
        (None, _) if is_used => {
            let what = format!("{} contains files that are not part of an export", dir.display());
            return Err(Failure::usage(what, "name a directory that is new or empty"));
        }
        (Some(_), false) => {
            let what = format!("{} has an earlier export", dir.display());
            return Err(Failure::usage(what, "the same command with --replace"));
        }
        _ => {}
    }
    let paths = paths(values);
    let old = earlier.unwrap_or_default().values;
    for gone in self::paths(&old).into_keys().filter(|path| !paths.contains_key(path)) {
        folder.remove(&gone).map_err(|error| failed(&dir.join(&gone), &error))?;
    }
    let mut about = About { holdfast_config: VERSION, values: BTreeMap::new() };
    for (path, key) in paths {
        let value = &values[key];
        let written = folder.write(&path, &Side::from(value).bytes());
        written.map_err(|error| failed(&dir.join(&path), &error))?;
        let description = value.description.clone().unwrap_or_default();
        let tags = value.tags.clone().unwrap_or_default();
        about.values.insert(key.clone(), Annotations { kind: kind(value), description, tags });
    }
    let text = serde_json::to_string_pretty(&about).expect("plain data") + "\n";
    folder.write(Path::new(ABOUT), text.as_bytes()).map_err(|error| failed(&dir.join(ABOUT), &error))
}

/// Imports a directory.
pub fn read(dir: &Path) -> Result<Source, Failure> {
    let folder = Directory::open(dir).map_err(|error| unreadable(dir, &error))?;
    let about = about(dir, &folder)?.unwrap_or_default();
    let mut reading = Reading { dir, folder, about, source: Source::default(), count: 0 };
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
    about: About,
    source: Source,
    count: usize,
}

impl Reading<'_> {
    /// Imports a directory and its subdirectories; `above` are its parents, because a link may form a loop.
    fn add_all(
        &mut self,
        front: &str,
        names: Vec<OsString>,
        above: &mut Vec<(u64, u64)>,
    ) -> Result<(), Failure> {
        for name in names {
            self.count += 1;
            if self.count > limits::CONFIG_LIFETIME_KEYS_MAX {
                let what = format!("{} has more files than a namespace can have keys", self.dir.display());
                return Err(Failure::usage(what, "name the directory that holds the values"));
            }
            let Some(name) = name.to_str() else {
                let at = self.dir.join(front).join(&name).display().to_string();
                self.source.rejected.push(InvalidEntry { at, why: "its name is not UTF-8".to_owned() });
                continue;
            };
            let text = if front.is_empty() { name.to_owned() } else { format!("{front}/{name}") };
            if text == ABOUT || name.starts_with('.') && !is_exported(&self.about, &text) {
                continue;
            }
            let file = match self.folder.entry(Path::new(&text)) {
                Ok(Entry::Directory(id, _)) if above.contains(&id) => continue,
                Ok(Entry::Directory(id, names)) => {
                    above.push(id);
                    self.add_all(&text, names, above)?;
                    above.pop();
                    continue;
                }
                Ok(Entry::File(file)) => Ok(file),
                Err(error) => Err(error.to_string()),
            };
            let at = self.dir.join(&text).display().to_string();
            let text = if name == VALUE_FILE { front } else { &text };
            let key: Result<ConfigKey, _> =
                text.parse().map_err(|error: holdfast_types::ParseError| error.to_string());
            let annotations = key.as_ref().ok().and_then(|key| self.about.values.get(key));
            let bytes = file.and_then(|file| {
                read_to_limit(file, limits::CONFIG_VALUE_BYTES as u64).map_err(|error| error.to_string())
            });
            match (bytes, annotations) {
                (Ok(bytes), None) => self.source.add_untyped(&at, key, &bytes),
                (Ok(bytes), Some(known)) => self.source.add(&at, key, value_of(&bytes, known)),
                (Err(why), _) => self.source.add(&at, key, Err(why)),
            }
        }
        Ok(())
    }
}

/// Whether a path belongs to an exported key.
fn is_exported(about: &About, text: &str) -> bool {
    let below = format!("{text}/");
    about.values.keys().any(|key| key.as_str() == text || key.as_str().starts_with(&below))
}

fn value_of(
    bytes: &[u8],
    Annotations { kind, description, tags }: &Annotations,
) -> Result<ValueBody, String> {
    let body = parse_value::body(*kind, bytes).map_err(|error| error.to_string())?;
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
