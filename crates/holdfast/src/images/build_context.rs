//! The copy of a build's context that the builder gets. The copy has only what the project may read, so it lacks `.git`.
//!
//! An ignore file would not be enough: Buildah shows ignored files to `RUN --mount=type=bind`. Files are hard links where
//! that is possible, and what the project's ignore file excludes is not copied.

use crate::consent::{Consent, Thing};
use globset::{GlobBuilder, GlobMatcher};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

/// The names of ignore files in a context.
pub(super) const IGNORE_FILES: [&str; 2] = [".containerignore", ".dockerignore"];

/// Copies the build context to the new directory `to`. `context` must be a canonical path.
///
/// Skips the paths that are `ignored` or `left_out`, or that `consent` does not allow, and also sockets and pipes. Symbolic
/// links are copied as links.
///
/// # Errors
/// Fails if a file cannot be read or written. The message names the file.
pub(super) fn copy(
    context: &Path,
    to: &Path,
    ignored: &Ignored,
    left_out: &BTreeSet<PathBuf>,
    consent: &Consent,
) -> io::Result<()> {
    fs::create_dir(to)?;

    // The parent of `to` is a temporary directory. If it lies inside the context, it must not be copied into itself.
    let scratch = crate::files::parent(to).canonicalize()?;

    let mut pending_folders = vec![PathBuf::new()];
    let mut folder_permissions = Vec::new();
    while let Some(folder) = pending_folders.pop() {
        let source = context.join(&folder);
        folder_permissions.push((to.join(&folder), fs::metadata(&source)?.permissions()));

        for entry in fs::read_dir(&source).map_err(|error| with_path(&source, &error))? {
            let entry = entry?;
            let path = entry.path();
            let relative = folder.join(entry.file_name());
            let kind = entry.file_type()?;

            // The builder reads the ignore file, so it is copied even if it lists itself.
            let is_ignore_file = IGNORE_FILES.iter().any(|name| relative == Path::new(name));
            let is_ignored = if kind.is_dir() {
                ignored.excludes_folder(&relative)
            } else {
                ignored.excludes_file(&relative)
            };
            if (is_ignored || left_out.contains(&relative)) && !is_ignore_file {
                continue;
            }
            if path == scratch || !consent.allows(&Thing::Path(path.clone())) {
                continue;
            }

            let target = to.join(&relative);
            if kind.is_dir() {
                fs::create_dir(&target)?;
                pending_folders.push(relative);
            } else if kind.is_file() {
                copy_file(&path, &target).map_err(|error| with_path(&path, &error))?;
            } else if kind.is_symlink() {
                std::os::unix::fs::symlink(fs::read_link(&path)?, &target)?;
            }
        }
    }

    // Set the folders' permissions last and from the inside out, because nothing can be copied into a read-only folder.
    for (folder, permissions) in folder_permissions.into_iter().rev() {
        fs::set_permissions(folder, permissions)?;
    }
    Ok(())
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    if fs::hard_link(from, to).is_ok() {
        return Ok(());
    }
    fs::copy(from, to)?;
    // BuildKit finds unchanged files by this time, and so do tools like `make`.
    fs::File::open(to)?.set_modified(fs::metadata(from)?.modified()?)
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The rules of an ignore file, in order. As in Docker, the last one that matches a path or a folder above it decides.
#[derive(Clone)]
pub(super) struct Ignored(Vec<Rule>);

#[derive(Clone)]
struct Rule {
    /// Whether it begins with `!`.
    is_exception: bool,
    glob: GlobMatcher,
    /// The names before its first wildcard.
    start: PathBuf,
}

impl Ignored {
    /// Skips patterns that are not valid, because the builder reports them.
    pub(super) fn parse(text: &str) -> Self {
        let lines = text.trim_start_matches('\u{feff}').lines().filter(|line| !line.starts_with('#'));
        Self(lines.filter_map(|line| Rule::parse(line.trim())).collect())
    }

    pub(super) fn excludes_file(&self, path: &Path) -> bool {
        let deciding_rule = self.0.iter().rfind(|rule| rule.matches(path));
        deciding_rule.is_some_and(|rule| !rule.is_exception)
    }

    /// Whether a folder is ignored, and no exception can bring back something in it.
    pub(super) fn excludes_folder(&self, path: &Path) -> bool {
        self.excludes_file(path) && !self.may_bring_back_in(path)
    }

    /// Whether an exception decides about a path.
    pub(super) fn brings_back(&self, path: &Path) -> bool {
        self.0.iter().rfind(|rule| rule.matches(path)).is_some_and(|rule| rule.is_exception)
    }

    /// Whether an exception may match something in a folder.
    pub(super) fn may_bring_back_in(&self, folder: &Path) -> bool {
        self.0.iter().any(|rule| rule.is_exception && rule.may_match_in(folder))
    }
}

impl Rule {
    fn parse(line: &str) -> Option<Self> {
        let pattern = line.strip_prefix('!').unwrap_or(line).trim();
        let names: Vec<&str> = pattern.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
        // For Docker, braces are ordinary characters, and `**.log` crosses folders too.
        let glob = names.join("/").replace('{', "[{]").replace('}', "[}]").replace("**.", "**/*.");
        Some(Self {
            is_exception: line.starts_with('!'),
            glob: GlobBuilder::new(&glob).literal_separator(true).build().ok()?.compile_matcher(),
            start: names.iter().take_while(|name| !name.contains(['*', '?', '[', '\\'])).collect(),
        })
    }

    /// Whether the rule matches a path or a folder above it.
    fn matches(&self, path: &Path) -> bool {
        path.ancestors().any(|part| !part.as_os_str().is_empty() && self.glob.is_match(part))
    }

    fn may_match_in(&self, folder: &Path) -> bool {
        self.start.starts_with(folder) || folder.starts_with(&self.start)
    }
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
            let consent = Consent::new(&shop, &Grants { typed, ..Grants::default() });
            let to = dir.path().join(to);
            copy(&shop, &to, &Ignored::parse("/target\n!.git"), &BTreeSet::new(), &consent).expect("copied");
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
            assert_eq!(Ignored::parse(text).excludes_folder(Path::new(path)), is_excluded, "{text:?} {path}");
        }
    }

    #[test]
    fn last_matching_rule_decides_about_a_file() {
        let ignored = Ignored::parse("**/*.py[co]\n*.env.*\ndocs\n!docs/*.md\ndocs/draft?.md");
        for (path, is_excluded) in [
            ("a/b.pyc", true),
            ("a/b.py", false),
            (".env.local", true),
            ("docs/a.png", true),
            ("docs/a.md", false),
            ("docs/draft1.md", true),
        ] {
            assert_eq!(ignored.excludes_file(Path::new(path)), is_excluded, "{path}");
        }
    }
}
