//! Workspaces of npm, pnpm, Yarn and Bun: where the root of an app is, and which packages belong to it.

use super::{package::Package, shell::Manager};
use crate::{
    error::GenerateError,
    folder::{Entry, Parent, resolve},
    source::{Source, lines},
    syntax::is_word,
};
use std::collections::BTreeSet;

/// The members of a workspace. Each one is a layer of the image, and Docker allows about twice as many layers.
const MEMBERS_MAX: usize = 64;
/// The directories that are listed in the search for members.
const LISTINGS_MAX: usize = 1024;
/// The levels of directories that `**` stands for.
const GLOB_DEPTH_MAX: usize = 3;

/// A package of a workspace.
pub(super) struct Member {
    /// Its directory, relative to the root.
    pub path: String,
    pub package: Package,
}

/// Finds the root of the workspace that the project is a member of.
///
/// A project with a lock file of its own is installed alone, so nothing above it is read.
pub(super) fn find_root(source: &Source<'_>, package: &Package) -> Result<Option<Parent>, GenerateError> {
    let has_lock_file = Manager::ALL.iter().any(|it| !source.existing_paths(it.lock_files()).is_empty());
    let is_root = source.has("pnpm-workspace.yaml") || !package.0["workspaces"].is_null();
    if is_root || (has_lock_file && !package.needs_workspace()) {
        return Ok(None);
    }

    for parent in parents(source) {
        if !source.has(&resolve(&parent.path, "package.json")) {
            continue;
        }
        let patterns = patterns(source, &parent.path)?;
        if is_word(&parent.path_of_folder) && is_member(&patterns, &parent.path_of_folder) {
            return Ok(Some(parent));
        }
    }

    if package.needs_workspace() { Err(GenerateError::NoWorkspaceRoot) } else { Ok(None) }
}

/// The members of the workspace whose root is `root`. Any other project has none.
pub(super) fn members(root: &Source<'_>) -> Result<Vec<Member>, GenerateError> {
    let patterns = patterns(root, ".")?;
    let mut search = Search { root, listings_left: LISTINGS_MAX, found: BTreeSet::new() };
    for pattern in patterns.iter().filter(|pattern| !pattern.starts_with('!')) {
        let segments: Vec<&str> = pattern.split('/').collect();
        search.visit(".", &segments, GLOB_DEPTH_MAX);
    }

    search.found.retain(|path| path != "." && is_member(&patterns, path));
    if search.listings_left == 0 || search.found.len() > MEMBERS_MAX {
        return Err(GenerateError::TooManyPackages { max: MEMBERS_MAX });
    }

    let mut members = Vec::new();
    for path in search.found {
        members.push(Member { package: Package::read(root, &path)?, path });
    }
    Ok(members)
}

/// Whether a name fits a pattern that may have one `*`.
pub(super) fn fits(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => {
            name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end.trim_start_matches('*')))
        }
        None => pattern == name,
    }
}

/// The directories above the project, with the nearest first. Their paths are relative to the project.
fn parents(source: &Source<'_>) -> Vec<Parent> {
    let directory = resolve(source.directory, ".");
    if directory.starts_with(['/', '~']) || directory.starts_with("..") {
        return Vec::new();
    }

    let names: Vec<&str> = directory.split('/').filter(|name| *name != ".").collect();
    let mut parents = Vec::new();
    for height in 1..=names.len() {
        let path_of_folder = names[names.len() - height..].join("/");
        parents.push(Parent { path: vec![".."; height].join("/"), path_of_folder });
    }

    let path_to_folder = vec![".."; names.len()].join("/");
    for parent in source.folder.parents() {
        parents.push(Parent {
            path: resolve(&path_to_folder, &parent.path),
            path_of_folder: resolve(&parent.path_of_folder, &directory),
        });
    }
    parents
}

/// The patterns by which the package in `directory` names its members. One that begins with `!` excludes.
fn patterns(source: &Source<'_>, directory: &str) -> Result<Vec<String>, GenerateError> {
    let mut patterns = pnpm_patterns(&source.text(&resolve(directory, "pnpm-workspace.yaml"))?);
    if patterns.is_empty() {
        let package = Package::read(source, directory)?;
        let workspaces = &package.0["workspaces"];
        let list = workspaces.as_array().or(workspaces["packages"].as_array());
        patterns.extend(list.into_iter().flatten().filter_map(|it| it.as_str()).map(str::to_owned));
    }

    for pattern in &mut patterns {
        *pattern = match pattern.strip_prefix('!') {
            Some(excluded) => format!("!{}", resolve(".", excluded)),
            None => resolve(".", pattern),
        };
    }
    Ok(patterns)
}

/// The list `packages` of a `pnpm-workspace.yaml`, in either of the two styles of YAML.
fn pnpm_patterns(text: &str) -> Vec<String> {
    let mut section = lines(text).skip_while(|line| !line.starts_with("packages:"));
    let Some(first_line) = section.next() else { return Vec::new() };
    let mut items = vec![first_line.trim_start_matches("packages:")];
    items.extend(section.take_while(|line| line.starts_with('-') || !line.contains(':')));

    let mut patterns = Vec::new();
    for item in items {
        let without_comment = item.split(" #").next().unwrap_or_default();
        for pattern in without_comment.trim_start_matches('-').split(',') {
            let pattern = pattern.trim_matches([' ', '[', ']', '"', '\'']);
            if !pattern.is_empty() {
                patterns.push(pattern.to_owned());
            }
        }
    }
    patterns
}

fn is_member(patterns: &[String], path: &str) -> bool {
    let names: Vec<&str> = path.split('/').collect();
    let mut is_included = false;
    for pattern in patterns {
        let segments: Vec<&str> = pattern.trim_start_matches('!').split('/').collect();
        if fits_path(&segments, &names) {
            if pattern.starts_with('!') {
                return false;
            }
            is_included = true;
        }
    }
    is_included
}

fn fits_path(segments: &[&str], names: &[&str]) -> bool {
    // `is_reached[n]` says whether the segments so far can stand for the first `n` names.
    let mut is_reached = vec![false; names.len() + 1];
    is_reached[0] = true;
    for segment in segments {
        let mut next = vec![false; names.len() + 1];
        for count in (0..=names.len()).filter(|count| is_reached[*count]) {
            if *segment == "**" {
                next[count..].fill(true);
            } else if names.get(count).is_some_and(|name| fits(segment, name)) {
                next[count + 1] = true;
            }
        }
        is_reached = next;
    }
    is_reached[names.len()]
}

/// The search for directories that fit a pattern and have a `package.json`.
struct Search<'a> {
    root: &'a Source<'a>,
    listings_left: usize,
    found: BTreeSet<String>,
}

impl Search<'_> {
    fn visit(&mut self, directory: &str, segments: &[&str], glob_depth: usize) {
        if self.listings_left == 0 {
            return;
        }
        self.listings_left -= 1;
        let Ok(Entry::Directory(names)) = self.root.folder.read(&resolve(self.root.directory, directory))
        else {
            return;
        };

        let has_package = names.iter().any(|name| name == "package.json");
        let Some((segment, rest)) = segments.split_first() else {
            if has_package {
                self.found.insert(directory.to_owned());
            }
            return;
        };

        let is_glob = *segment == "**";
        if is_glob {
            self.visit(directory, rest, glob_depth);
        }
        for name in
            names.iter().filter(|name| is_word(name) && !name.starts_with('.') && *name != "node_modules")
        {
            let path = resolve(directory, name);
            if !is_glob && fits(segment, name) {
                self.visit(&path, rest, glob_depth);
            } else if is_glob && glob_depth > 0 && !name.contains('.') && name != "src" {
                self.visit(&path, segments, glob_depth - 1);
            }
        }
    }
}
