//! A bounded search for the code of a project.

use crate::{folder::resolve, source::Source};
use std::collections::VecDeque;

/// The directories that are listed.
const DIRECTORIES_MAX: usize = 400;
/// The files of code that are read.
const FILES_MAX: usize = 600;
/// The bytes of code after which no further file is read.
const CODE_BYTES_MAX: usize = 8 << 20;

/// The directories that hold no code of the app, in any language.
const SKIPPED_DIRECTORIES: &str =
    "vendor target node_modules venv tmp test tests testdata examples example benches docs";
/// The further directories that hold nothing that a server in Python or JavaScript imports.
const SKIPPED_BESIDE_SCRIPTS: &str = "public static assets templates locale media dist build coverage e2e spec __tests__ __pycache__ migrations scripts";

pub(crate) struct File {
    pub path: String,
    pub text: String,
}

/// The paths of the project's entries, level by level. `also_skipped` has names of directories, separated by spaces.
///
/// A name with a dot is taken for a file, so that no image is read to find that out.
pub(crate) fn walk(source: &Source<'_>, also_skipped: &str) -> Vec<String> {
    let skipped: Vec<&str> = SKIPPED_DIRECTORIES.split(' ').chain(also_skipped.split_whitespace()).collect();

    let mut paths = Vec::new();
    let mut prefixes = VecDeque::from([String::new()]);
    for _ in 0..DIRECTORIES_MAX {
        let Some(prefix) = prefixes.pop_front() else { break };
        if !is_allowed(source, &prefix) {
            continue;
        }

        // A virtual environment of Python can have any name.
        let names = source.list(&prefix);
        if names.iter().any(|name| name == "pyvenv.cfg") && !prefix.is_empty() {
            continue;
        }

        for name in names {
            if !skipped.contains(&name.as_str()) && !name.contains('.') {
                prefixes.push_back(format!("{prefix}{name}/"));
            }
            paths.push(format!("{prefix}{name}"));
        }
    }
    paths
}

/// Reads those of `paths` that have one of the `endings`, which are separated by spaces. Tests are left out.
pub(crate) fn read(source: &Source<'_>, paths: &[String], endings: &str) -> Vec<File> {
    let mut files = Vec::new();
    let mut bytes = 0;
    for path in paths {
        if files.len() >= FILES_MAX || bytes > CODE_BYTES_MAX {
            break;
        }
        let Some(stem) = endings.split(' ').find_map(|ending| path.strip_suffix(ending)) else { continue };
        if is_test(stem) || !is_allowed(source, path) {
            continue;
        }

        // A file that is too large to read is generated, and has no settings.
        let text = source.text(path).unwrap_or_default();
        bytes += text.len();
        files.push(File { path: path.clone(), text });
    }
    files
}

/// The code of a server in Python or JavaScript. The files nearest to the root come first.
pub(crate) fn scripts(source: &Source<'_>, endings: &str) -> Vec<File> {
    read(source, &walk(source, SKIPPED_BESIDE_SCRIPTS), endings)
}

fn is_test(stem: &str) -> bool {
    let name = stem.rsplit('/').next().unwrap_or(stem);
    name.starts_with("test_")
        || ["_test", "tests", "conftest", ".test", ".spec"].iter().any(|it| name.ends_with(it))
}

/// A search must not make the user consent to a link that leads out of the project.
fn is_allowed(source: &Source<'_>, path: &str) -> bool {
    source.folder.is_allowed(&resolve(source.directory, path))
}
