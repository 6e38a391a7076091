//! The copy of a build's context that the builder gets. The copy has only what the project may read, so it lacks `.git`.
//!
//! An ignore file would not be enough: Buildah shows ignored files to `RUN --mount=type=bind`. Files are hard links where
//! that is possible, and what the project's ignore file plainly excludes is not copied.

use crate::consent::{Consent, Thing};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The names of ignore files in a context.
pub(super) const IGNORE_FILES: [&str; 2] = [".containerignore", ".dockerignore"];

/// Copies the folder `context`, by its real path, to the new directory `to`. Links stay links, and sockets and pipes are
/// left out. `ignored` is the text of the build's ignore file.
///
/// # Errors
/// A file cannot be read or written. The message names it.
pub(super) fn copy(context: &Path, to: &Path, ignored: &str, consent: &Consent) -> io::Result<()> {
    let ignored = Ignored::parse(ignored);
    fs::create_dir(to)?;
    // The temporary directory may itself be in the context.
    let scratch = crate::files::parent(to).canonicalize()?;
    let mut waiting = vec![PathBuf::new()];
    let mut modes = Vec::new();
    while let Some(folder) = waiting.pop() {
        let source = context.join(&folder);
        modes.push((to.join(&folder), fs::metadata(&source)?.permissions()));
        for entry in fs::read_dir(&source).map_err(|error| at(&source, &error))? {
            let entry = entry?;
            let path = entry.path();
            let below = folder.join(entry.file_name());
            let is_ignore_file = IGNORE_FILES.iter().any(|name| below == Path::new(name));
            let is_needed = is_ignore_file || !ignored.excludes(&below);
            if !is_needed || path == scratch || !consent.allows(&Thing::Path(path.clone())) {
                continue;
            }
            let kind = entry.file_type()?;
            let target = to.join(&below);
            if kind.is_dir() {
                fs::create_dir(&target)?;
                waiting.push(below);
            } else if kind.is_file() {
                copy_file(&path, &target).map_err(|error| at(&path, &error))?;
            } else if kind.is_symlink() {
                std::os::unix::fs::symlink(fs::read_link(&path)?, &target)?;
            }
        }
    }
    // A read-only folder gets its mode only when it is full.
    modes.into_iter().rev().try_for_each(|(folder, mode)| fs::set_permissions(folder, mode))
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    if fs::hard_link(from, to).is_ok() {
        return Ok(());
    }
    fs::copy(from, to)?;
    // BuildKit finds unchanged files by this time, and so do tools like `make`.
    fs::File::open(to)?.set_modified(fs::metadata(from)?.modified()?)
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The patterns of an ignore file, each split at its slashes. They only save work: in doubt a file is copied, and the
/// builder decides.
#[derive(Default)]
struct Ignored<'a> {
    patterns: Vec<Vec<&'a str>>,
    /// The patterns with `!`.
    exceptions: Vec<Vec<&'a str>>,
}

impl<'a> Ignored<'a> {
    fn parse(text: &'a str) -> Self {
        let mut ignored = Self::default();
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
            let (list, pattern) = match line.strip_prefix('!') {
                Some(pattern) => (&mut ignored.exceptions, pattern.trim()),
                None => (&mut ignored.patterns, line),
            };
            list.push(pattern.split('/').filter(|part| !matches!(*part, "" | ".")).collect());
        }
        ignored
    }

    /// Whether the builder certainly ignores this path, and all that is below it.
    fn excludes(&self, path: &Path) -> bool {
        let Some(path) = path.to_str() else { return false };
        let names: Vec<&str> = path.split('/').collect();
        self.patterns.iter().any(|pattern| is_match(pattern, &names))
            && !self.exceptions.iter().any(|exception| may_touch(exception, &names))
    }
}

fn is_match(pattern: &[&str], names: &[&str]) -> bool {
    let (pattern, names) = match pattern {
        ["**", rest @ ..] => (rest, &names[names.len().saturating_sub(rest.len())..]),
        _ => (pattern, names),
    };
    !pattern.is_empty()
        && pattern.len() == names.len()
        && pattern.iter().zip(names).all(|(part, name)| matches_name(part, name) == Some(true))
}

/// Whether an exception may apply to the path, to a folder above it, or to something below it.
fn may_touch(exception: &[&str], names: &[&str]) -> bool {
    exception.iter().any(|part| part.contains("**") || *part == "..")
        || exception.iter().zip(names).all(|(part, name)| matches_name(part, name) != Some(false))
}

/// Whether one part of a pattern matches a name; none if the part has more wildcards than one `*`.
fn matches_name(part: &str, name: &str) -> Option<bool> {
    if part.contains(['?', '[', '\\']) || part.matches('*').count() > 1 {
        return None;
    }
    Some(match part.split_once('*') {
        Some((start, end)) => name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => part == name,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consent::Grants;

    #[test]
    fn copy_of_a_context_has_git_only_if_it_is_allowed() {
        let dir = tempfile::tempdir().expect("a directory");
        let shop = dir.path().canonicalize().expect("a real path").join("shop");
        let names = ["src/main.c", ".git/config", "vendor/lib/.git", "target/large"];
        for name in names {
            fs::create_dir_all(crate::files::parent(&shop.join(name))).expect("created");
            fs::write(shop.join(name), "text").expect("written");
        }
        let copied = |to: &str, typed: Vec<String>| {
            let consent = Consent::new(&shop, &Grants { typed, store: None });
            let to = dir.path().join(to);
            copy(&shop, &to, "/target\n!.git", &consent).expect("copied");
            names.map(|name| to.join(name).exists())
        };
        assert_eq!(copied("plain", Vec::new()), [true, false, false, false]);
        assert_eq!(
            copied("allowed", vec![shop.join(".git").display().to_string()]),
            [true, true, false, false]
        );
    }

    #[test]
    fn only_what_is_certainly_ignored_is_left_out() {
        for (text, path, is_excluded) in [
            ("target/", "target", true),
            ("target", "src/target", false),
            ("**/node_modules\n!.env.example", "web/node_modules", true),
            ("*\n!src", "target", true),
            ("*\n!src", "src", false),
            ("docs\n!docs/README.md", "docs", false),
            ("docs\n!**/*.md", "docs", false),
            ("\n# target\n", "target", false),
        ] {
            assert_eq!(Ignored::parse(text).excludes(Path::new(path)), is_excluded, "{text:?} {path}");
        }
    }
}
