//! The files of a working copy that a build does not get, although no `.dockerignore` lists them.
//!
//! What Git ignores is not part of the project: dumps, keys and the variables of production are kept that way. A generated
//! image gets none of it, and so is the image that a push would build. With a Dockerfile of the project's own, Docker's rules
//! hold, except that a preview gets no such file of variables.

use super::build_context::Ignored;
use holdfast_dockerfile::served_folder;
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs, io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The endings of the files that pin dependencies. A generated Dockerfile relies on those that it has found.
const LOCK_FILES: [&str; 6] =
    [".lock", ".lockb", "-lock.json", "-lock.yaml", "npm-shrinkwrap.json", "go.sum"];
/// The paths that a note names. The others are counted.
const LISTED_MAX: usize = 20;

/// Which of the files that Git ignores are left out.
#[derive(Clone, Copy)]
pub(super) enum Private<'a> {
    /// All that this generated Dockerfile does not need.
    AllFor(&'a str),
    EnvFiles,
}

/// The outermost paths in a context that are left out. `excluded` has the rules that the build has anyway, and `own` those
/// that the project has written, whose exceptions count.
///
/// # Errors
/// A folder cannot be read.
pub(super) fn find(
    context: &Path,
    private: Private<'_>,
    excluded: &Ignored,
    own: &Ignored,
) -> io::Result<BTreeSet<PathBuf>> {
    let mut wanted = tracked_although_ignored(context);
    if let Private::AllFor(dockerfile) = private {
        wanted.extend(
            served_folder(dockerfile).into_iter().chain(copied_by_name(dockerfile)).map(PathBuf::from),
        );
    }
    let not_ignored = not_ignored(context, excluded);

    let mut left_out = BTreeSet::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(folder) = pending.pop() {
        for entry in fs::read_dir(context.join(&folder))? {
            let entry = entry?;
            let path = folder.join(entry.file_name());
            let is_folder = entry.file_type()?.is_dir();
            let is_excluded =
                if is_folder { excluded.excludes_folder(&path) } else { excluded.excludes_file(&path) };
            if is_excluded || entry.file_name() == ".git" || wanted.contains(&path) || own.brings_back(&path)
            {
                continue;
            }

            // A folder that Git ignores as a whole is one entry, unless something in it is wanted.
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_private = match private {
                Private::AllFor(_) => {
                    !not_ignored.contains(&path) && !LOCK_FILES.iter().any(|it| name.ends_with(it))
                }
                Private::EnvFiles => {
                    !is_folder && is_env_file(&name) && (name == ".env" || !not_ignored.contains(&path))
                }
            };
            let has_wanted_part =
                wanted.iter().any(|it| it.starts_with(&path)) || own.may_bring_back_in(&path);
            if is_private && !(is_folder && has_wanted_part) {
                left_out.insert(path);
            } else if is_folder {
                pending.push(path);
            }
        }
    }
    Ok(left_out)
}

/// The note that lists those paths, if there are any.
pub(super) fn note(left_out: &BTreeSet<PathBuf>, private: Private<'_>) -> Option<String> {
    let first = left_out.first()?.display();
    let mut names = left_out
        .iter()
        .take(LISTED_MAX)
        .map(|path| path.display().to_string())
        .collect::<Vec<_>>()
        .join(", ");
    if left_out.len() > LISTED_MAX {
        names += &format!(" and {} more", left_out.len() - LISTED_MAX);
    }

    let what = match private {
        Private::AllFor(_) => "the image leaves out what Git ignores",
        Private::EnvFiles => "the image of a preview leaves out files of variables",
    };
    Some(format!("{what}: {names}. To include a path, list it in .dockerignore after a !, as in !{first}"))
}

fn is_env_file(name: &str) -> bool {
    name.starts_with(".env") || Path::new(name).extension().is_some_and(|ending| ending == "env")
}

/// The paths in a context that Git's patterns let through, and that the build does not exclude.
fn not_ignored(context: &Path, excluded: &Ignored) -> BTreeSet<PathBuf> {
    // Outside of a repository, and in a folder that the repository around it ignores, only the context's own patterns count.
    let is_in_repository =
        git(context).args(["check-ignore", "-q", "."]).status().is_ok_and(|it| it.code() == Some(1));
    let mut walk = ignore::WalkBuilder::new(context);
    walk.hidden(false).ignore(false).parents(is_in_repository).require_git(is_in_repository);

    let root = context.to_owned();
    let excluded = excluded.clone();
    walk.filter_entry(move |entry| {
        entry.file_name() != ".git"
            && !entry.path().strip_prefix(&root).is_ok_and(|it| excluded.excludes_folder(it))
    });
    walk.build()
        .flatten()
        .filter_map(|entry| Some(entry.path().strip_prefix(context).ok()?.to_owned()))
        .collect()
}

/// The files that were committed although a pattern matches them. There are none outside of a repository.
fn tracked_although_ignored(context: &Path) -> BTreeSet<PathBuf> {
    let listing =
        git(context).args(["ls-files", "-z", "--cached", "--ignored", "--exclude-standard"]).output();
    let names = listing.map(|output| output.stdout).unwrap_or_default();
    names
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty())
        .map(|name| OsStr::from_bytes(name).into())
        .collect()
}

/// Git in a folder, without the hook that the repository could make it run.
fn git(folder: &Path) -> Command {
    let mut command = Command::new("git");
    command
        .args(["-c", "core.fsmonitor=false"])
        .current_dir(folder)
        .stdin(Stdio::null())
        .stderr(Stdio::null());
    command
}

/// The paths of the context that the `COPY` instructions of a generated Dockerfile name one by one.
fn copied_by_name(dockerfile: &str) -> impl Iterator<Item = &str> {
    let copies = dockerfile.lines().filter(|line| line.starts_with("COPY ") && !line.contains("--from="));
    let sources = copies.flat_map(|line| line.rsplit(' ').skip(1));
    sources.filter(|word| *word != "." && *word != "COPY" && !word.starts_with("--"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is left out of a repository with some ignored files, of which `forced.log` is committed.
    fn left_out(private: Private<'_>, own_rules: &str) -> String {
        let folder = tempfile::tempdir().expect("a folder");
        let files = ".env .env.example backup.sql dist/app.js forced.log index.html keys/a keys/b other.log yarn.lock";
        for name in files.split(' ') {
            let path = folder.path().join(name);
            fs::create_dir_all(crate::files::parent(&path)).expect("created");
            fs::write(path, "text").expect("written");
        }
        fs::write(folder.path().join(".gitignore"), ".env\n*.sql\n*.log\n/dist\nkeys/\nyarn.lock")
            .expect("written");
        for arguments in [&["init", "-q"][..], &["add", "-f", "forced.log"]] {
            assert!(git(folder.path()).args(arguments).status().expect("Git runs").success());
        }

        let rules = Ignored::parse(own_rules);
        let found = find(folder.path(), private, &rules, &rules).expect("readable");
        found.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn generated_image_gets_only_the_ignored_files_that_are_asked_for() {
        assert_eq!(left_out(Private::AllFor("COPY . ."), ""), ".env backup.sql dist keys other.log");
        assert_eq!(
            left_out(Private::AllFor("COPY . ."), ".env\n!backup.sql\n!keys/a"),
            "dist keys/b other.log"
        );
        let site = "COPY --chown=nginx:nginx dist /srv/site";
        assert_eq!(left_out(Private::AllFor(site), ""), ".env backup.sql keys other.log");
    }

    #[test]
    fn own_dockerfile_of_a_preview_lacks_only_files_of_variables() {
        assert_eq!(left_out(Private::EnvFiles, ""), ".env");
        assert_eq!(left_out(Private::EnvFiles, "!.env"), "");
    }
}
