//! Images of real programs, made from Debian packages installed on this machine and their dependencies.

use crate::{
    Failure, Outcome, Waiting,
    image::{cached, libraries, run},
};
use std::{
    collections::BTreeSet,
    fmt::Write as _,
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::Command,
};

/// The content of an image.
#[derive(Clone, Copy, Debug, Default)]
pub struct Debian<'a> {
    /// Names of installed packages. A shell and the usual tools are always added.
    pub packages: &'a [&'a str],
    /// Additional files: path, content, mode.
    pub files: &'a [(&'a str, &'a str, u32)],
    /// Arguments of `umoci config`, as in `["--config.cmd", "redis-server", "--config.user", "redis"]`.
    pub config: &'a [&'a str],
}

/// Directories that are links into `/usr` on Debian.
const MERGED: [&str; 4] = ["bin", "sbin", "lib", "lib64"];
/// Directories that no program needs.
const EXCLUDED: [&str; 5] =
    ["/usr/share/doc/", "/usr/share/man/", "/usr/share/locale/", "/usr/share/info/", "/usr/share/lintian/"];
/// Parts of the paths of large files that no program needs: PostgreSQL's optional JIT compiler, and sources
/// of locales.
const OPTIONAL: [&str; 5] = ["/libLLVM", "/libz3", "/llvmjit", "/lib/bitcode/", "/usr/share/i18n/"];
/// Files made by the installation that belong to no package: users, alternatives, certificates.
const GENERATED: [&str; 5] = [
    "/etc/passwd",
    "/etc/group",
    "/etc/alternatives",
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/nsswitch.conf",
];

impl Debian<'_> {
    /// Adds the image to the OCI layout in `folder` with this tag. Creates the layout if necessary.
    ///
    /// # Errors
    /// A package is not installed, or a tool fails.
    pub fn build(&self, folder: &Path, tag: &str) -> Outcome {
        cached(folder, tag, &format!("{self:?}"), |folder, tag| {
            assemble(folder, tag, self.files, self.config, |root| self.copy(root))
        })
    }

    /// Copies the files of all packages, with owners and modes.
    fn copy(&self, root: &Path) -> Outcome {
        let packages = self.with_dependencies()?;
        let listed = run(Command::new("dpkg-query").arg("--listfiles").args(&packages))?;
        let mut files = BTreeSet::new();
        for path in listed.lines().filter(|path| path.starts_with('/') && *path != "/.") {
            let merged = MERGED
                .iter()
                .any(|name| path[1..].strip_prefix(name).is_some_and(|rest| rest.starts_with('/')));
            let is_root = MERGED.contains(&&path[1..]);
            let is_optional = OPTIONAL.iter().any(|part| path.contains(part));
            if !is_root && !is_optional && !EXCLUDED.iter().any(|prefix| path.starts_with(prefix)) {
                files.insert(if merged { format!("/usr{path}") } else { path.to_owned() });
            }
        }
        files.extend(GENERATED.map(str::to_owned));
        // Python compiles its modules when they are installed; without that, each start takes seconds.
        let caches: Vec<String> = files.iter().map(|dir| format!("{dir}/__pycache__")).collect();
        for (cache, entries) in
            caches.into_iter().filter_map(|cache| Some((cache.clone(), fs::read_dir(cache).ok()?)))
        {
            files.extend(entries.flatten().map(|entry| entry.path().display().to_string()).chain([cache]));
        }
        let mut list = String::new();
        for path in files.iter().filter(|path| fs::symlink_metadata(path).is_ok()) {
            writeln!(list, ".{path}").expect("writing to a string cannot fail");
        }
        let names = root.with_extension("files");
        fs::write(&names, list).map_err(|error| Failure::new("write the list of files", error))?;
        let script = "tar -C / --no-recursion -cf - -T \"$1\" | tar -C \"$2\" -xpf -; \
                      tar -C / -cf - etc/alternatives | tar -C \"$2\" -xpf -";
        run(Command::new("sh").args(["-ec", script, "copy"]).arg(&names).arg(root))?;
        fs::remove_file(&names).map_err(|error| Failure::new("remove the list of files", error))
    }

    /// The packages and their installed dependencies.
    fn with_dependencies(&self) -> Outcome<BTreeSet<String>> {
        let format = "${Package}\t${Status}\t${Pre-Depends}, ${Depends}\t${Provides}\n";
        let all = run(Command::new("dpkg-query").args(["--show", "--showformat", format]))?;
        let rows: Vec<Vec<&str>> = all.lines().map(|line| line.split('\t').collect()).collect();
        let names = |text: &str| -> Vec<String> {
            let all = text
                .split([',', '|'])
                .filter_map(|one| one.split([' ', '(', ':']).find(|word| !word.is_empty()));
            all.map(str::to_owned).collect()
        };
        let find = |wanted: &str| {
            let installed = rows.iter().filter(|row| row.len() == 4 && row[1].ends_with(" installed"));
            let mut installed =
                installed.filter(|row| row[0] == wanted || names(row[3]).iter().any(|name| name == wanted));
            installed.next()
        };
        let mut packages = BTreeSet::new();
        let mut todo: Vec<String> = ["base-files", "dash", "coreutils", "findutils", "sed", "grep"]
            .iter()
            .chain(self.packages)
            .map(|name| (*name).to_owned())
            .collect();
        while let Some(wanted) = todo.pop() {
            match find(&wanted) {
                Some(row) if packages.insert(row[0].to_owned()) => todo.extend(names(row[2])),
                Some(_) => {}
                None if self.packages.contains(&wanted.as_str()) => {
                    return Err(Failure(format!(
                        "the Debian package {wanted} is not installed; run: make setup"
                    )));
                }
                // An alternative dependency that is not installed.
                None => {}
            }
        }
        Ok(packages)
    }
}

/// The content of a small image: single programs of this machine with their libraries, and BusyBox as shell
/// and tools.
#[derive(Clone, Copy, Debug, Default)]
pub struct Programs<'a> {
    /// The paths of the programs.
    pub programs: &'a [&'a str],
    /// Other files and directories of this machine.
    pub data: &'a [&'a str],
    /// As in [`Debian`].
    pub files: &'a [(&'a str, &'a str, u32)],
    /// As in [`Debian`].
    pub config: &'a [&'a str],
}

impl Programs<'_> {
    /// As [`Debian::build`].
    ///
    /// # Errors
    /// A file is missing, or a tool fails.
    pub fn build(&self, folder: &Path, tag: &str) -> Outcome {
        cached(folder, tag, &format!("{self:?}"), |folder, tag| {
            assemble(folder, tag, self.files, self.config, |root| self.copy(root))
        })
    }

    fn copy(&self, root: &Path) -> Outcome {
        let mut paths = libraries(self.programs)?;
        paths.extend(self.programs.iter().chain(self.data).chain(&["/bin/busybox"]).map(ToString::to_string));
        let script = "root=$1; shift; mkdir \"$root/etc\"
                for path; do mkdir -p \"$root${path%/*}\"; cp -RL \"$path\" \"$root$path\"; done
                chmod -R a+rX \"$root\"; chroot \"$root\" /bin/busybox --install -s /bin";
        run(Command::new("sh").args(["-ec", script, "copy"]).arg(root).args(paths)).map(drop)
    }
}

/// Builds an image from `files` and the files that `copy` puts into the root directory.
fn assemble(
    folder: &Path,
    tag: &str,
    files: &[(&str, &str, u32)],
    config: &[&str],
    copy: impl FnOnce(&Path) -> Outcome,
) -> Outcome {
    let _waiting = Waiting::begin(&format!("the image {tag} to be built"));
    let root = folder.with_extension(format!("{tag}.root"));
    let failed = |error| Failure::new(format!("make the files of {tag}"), error);
    fs::create_dir_all(root.join("usr")).map_err(failed)?;
    for name in MERGED {
        fs::create_dir_all(root.join("usr").join(name)).map_err(failed)?;
        symlink(format!("usr/{name}"), root.join(name)).map_err(failed)?;
    }
    for (name, mode) in [("tmp", 0o1777), ("run", 0o755), ("proc", 0o755), ("sys", 0o755), ("dev", 0o755)] {
        fs::create_dir_all(root.join(name)).map_err(failed)?;
        fs::set_permissions(root.join(name), fs::Permissions::from_mode(mode)).map_err(failed)?;
    }
    copy(&root)?;
    for (path, text, mode) in files {
        let path = root.join(path.trim_start_matches('/'));
        path.parent().map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
        fs::write(&path, text).map_err(failed)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(*mode)).map_err(failed)?;
    }
    run(Command::new("ldconfig").arg("-r").arg(&root))?;
    let layout = folder.display().to_string();
    let image = format!("{layout}:{tag}");
    if !folder.join("index.json").exists() {
        run(Command::new("umoci").args(["init", "--layout", &layout]))?;
    }
    run(Command::new("umoci").args(["new", "--image", &image]))?;
    run(Command::new("umoci").args(["insert", "--image", &image]).arg(&root).arg("/"))?;
    run(Command::new("umoci").args(["config", "--image", &image]).args(config))?;
    fs::remove_dir_all(&root).map_err(failed)
}

/// Adds an image with BusyBox to an OCI layout, and returns its reference. `/index.html` has the line `hello`.
///
/// # Errors
/// As [`Programs::build`].
pub fn build_busybox(folder: &Path) -> Outcome<String> {
    let files = [("/index.html", "hello\n", 0o644)];
    Programs { programs: &["/bin/true"], files: &files, ..Programs::default() }.build(folder, "busybox")?;
    Ok(format!("oci:{}:busybox", folder.display()))
}
