//! Reads `holdfast.toml` and the files that it names; [`holdfast_manifest`] parses it. Nothing is sent if there is an error.

pub mod compose;
pub mod project_id;
pub mod refusal;
mod schema;
pub mod selection;

#[cfg(test)]
pub use holdfast_manifest::ManifestError;
pub use holdfast_manifest::{Build, BuildSecret, Builds, LOCAL, ManifestErrors, Target, absolute_reference};
pub use schema::file_schema;

use crate::{
    consent::Consent,
    files::{
        self,
        directory::{self, Entry},
    },
};
use holdfast_manifest::SourceError;
use holdfast_types::{SecretKey, limits, manifest::Manifest};
use std::{
    collections::BTreeSet,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    rc::Rc,
};

/// The default manifest.
pub const HERE: &str = "holdfast.toml";

const MAX_BYTES: u64 = limits::MANIFEST_BYTES as u64;

/// A manifest whose images may still be on this machine: see [`crate::images`].
#[derive(Debug)]
pub struct Loaded {
    pub manifest: Manifest,
    /// The images that it builds.
    pub builds: Builds,
    /// The directory in which its paths begin.
    pub home: PathBuf,
    /// What it may read outside that directory, and what it has asked for.
    pub consent: Rc<Consent>,
    /// The name of its file in errors.
    pub name: String,
    /// What it was read from.
    pub text: String,
}

/// The secrets of the environment that the builds of a manifest get when they run on the cluster.
pub fn build_secrets(manifest: &Manifest, builds: &Builds) -> BTreeSet<SecretKey> {
    let mut names = BTreeSet::new();
    for (_, reference) in manifest.images() {
        if let Some(build) = builds.get(reference) {
            names.extend(build.variables().filter_map(|name| name.parse().ok()));
        }
    }
    names
}

/// Reads and checks the manifest in this file for an environment. `consent` is that of the file's directory.
///
/// # Errors
/// Its errors, with their positions.
pub fn read(path: &Path, env: Target<'_>, consent: &Rc<Consent>) -> Result<Loaded, ManifestErrors> {
    consent.register_named_file(path);
    let name = if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() };
    let text = read_text(path).map_err(|error| unreadable(&name, &error))?;
    load(&name, &text, files::parent(path), env, consent)
}

fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read_file(path)?).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

fn unreadable(name: &str, error: &io::Error) -> ManifestErrors {
    let (what, next) = match error.kind() {
        ErrorKind::InvalidInput => ("it is not a file".into(), "name a file, or use standard input: -f -"),
        ErrorKind::NotFound => ("there is no such file".into(), "holdfast apply -f PATH/TO/holdfast.toml"),
        ErrorKind::FileTooLarge => (error.to_string(), "is this the right file?"),
        ErrorKind::InvalidData => (error.to_string(), "save it as UTF-8"),
        _ => (format!("it cannot be read: {error}"), "check its permissions"),
    };
    ManifestErrors::of_file(name, what, next)
}

/// Checks the text of a manifest whose paths begin in `home`. `name` is its file name in errors.
///
/// # Errors
/// As [`read`].
pub fn load(
    name: &str,
    text: &str,
    home: &Path,
    env: Target<'_>,
    consent: &Rc<Consent>,
) -> Result<Loaded, ManifestErrors> {
    let (manifest, builds) =
        holdfast_manifest::parse(name, text, env, &|source| read_source(consent, source))?;
    let consent = Rc::clone(consent);
    Ok(Loaded {
        manifest,
        builds,
        home: home.to_owned(),
        consent,
        name: name.to_owned(),
        text: text.to_owned(),
    })
}

/// The text of a `source`.
fn read_source(consent: &Consent, source: &str) -> Result<String, SourceError> {
    let content = consent.open(Path::new(source)).and_then(|entry| match entry {
        Entry::File(file) => files::read_to_limit(file, MAX_BYTES),
        Entry::Directory(..) => Err(io::Error::other("it is a directory; name each file")),
    });
    let bytes = content.map_err(|error| match error.kind() {
        ErrorKind::NotFound => SourceError::NotFound { folder: consent.folder().to_owned() },
        _ => SourceError::Unreadable(error),
    })?;
    String::from_utf8(bytes).map_err(|_| SourceError::NotUtf8)
}

/// The content of a regular file or of standard input. A pipe or a device might never end.
fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    if path != Path::new("-") && !std::fs::metadata(path)?.is_file() {
        return Err(ErrorKind::InvalidInput.into());
    }
    files::read(path, MAX_BYTES)
}

/// The content of the manifest in the current directory, which can be a repository of other users.
pub fn here() -> io::Result<Vec<u8>> {
    files::read_to_limit(directory::open_here(HERE)?, MAX_BYTES)
}

#[cfg(test)]
mod compose_tests;
#[cfg(test)]
mod expand_tests;
#[cfg(test)]
mod tests;
