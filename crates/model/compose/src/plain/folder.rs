//! Reads the files and the variables of the project. All paths are relative to the project's directory.

use crate::{Entry, Translator, yaml::At};
use holdfast_dockerfile::{Generated, resolve};

/// The names of a Dockerfile that a build finds by itself, in their order.
const DOCKERFILE_NAMES: [&str; 2] = ["Dockerfile", "Containerfile"];
/// The endings of the files of SQLite.
const DATABASE_ENDINGS: [&str; 5] = [".db", ".sqlite", ".sqlite3", "-wal", "-shm"];

impl<'a> Translator<'a> {
    /// The value of a label of the deployed image.
    pub(crate) fn deployed_label(&self, name: &str) -> Option<&'a str> {
        let image = self.input.deployed.release.as_ref()?.image.as_ref()?;
        image.labels.get(name).map(String::as_str)
    }

    /// A path of the project as one relative to the folder, which is how a manifest has it.
    pub(super) fn in_folder(&self, path: &str) -> String {
        resolve(&self.input.directory, path)
    }

    /// Whether something is at a path. A file that cannot be read exists.
    pub(super) fn exists(&mut self, path: &str) -> bool {
        !matches!(self.read(&self.in_folder(path)), Ok(Entry::Missing))
    }

    /// The names in a directory. There are none if it cannot be listed.
    pub(super) fn names_in(&mut self, directory: &str) -> Vec<String> {
        match self.read(&self.in_folder(directory)) {
            Ok(Entry::Directory(names)) => names,
            _ => Vec::new(),
        }
    }

    /// The text of a file that describes the app. An error is recorded if it cannot be read.
    pub(super) fn required_text(&mut self, path: &str) -> Option<String> {
        let text = self.read_text(&At::new(path, ""), &self.in_folder(path))?;
        Some(text.trim_start_matches('\u{feff}').to_owned())
    }

    /// The text of a file that is only evidence. It is empty if the file cannot be read.
    pub(super) fn optional_text(&mut self, path: &str) -> String {
        match self.read(&self.in_folder(path)) {
            Ok(Entry::File { bytes, .. }) => String::from_utf8_lossy(&bytes).replace(['\0', '\u{feff}'], ""),
            _ => String::new(),
        }
    }

    /// Whether the environment is known to have a variable or a secret of this name.
    pub(super) fn has_value(&self, name: &str) -> bool {
        self.input.deployed.variables.iter().flatten().any(|key| key.as_str() == name)
    }

    /// Whether the app may get a volume that no file declares. A deployed app gets no new one, which would stop it in
    /// each deploy.
    pub(super) fn may_add_volume(&self, path: &str) -> bool {
        let deployed = &self.input.deployed;
        deployed.release.is_none() || deployed.mounts.iter().any(|(_, _, mounted)| mounted == path)
    }

    /// How the user names these files, as in `pass -f Dockerfile`.
    pub(super) fn naming_advice(&self, paths: &[String]) -> String {
        if self.input.folder.is_commit() {
            format!("run holdfast git connect --file {}", paths.join(" --file "))
        } else {
            format!("pass -f {}", paths.join(" -f "))
        }
    }

    /// Says that `.env` is not used, unless the generated image has that file, as for Symfony.
    pub(super) fn note_dot_env(&mut self, generated: Option<&Generated>) {
        let is_in_image =
            generated.is_some_and(|generated| generated.evidence.iter().any(|path| path == ".env"));
        if !is_in_image && !self.variables.from_files.is_empty() {
            let text = "not used without a Compose file; set variables with `holdfast vars set NAME=VALUE` or \
                        `holdfast secrets set NAME`";
            self.note(&At::new(".env", ""), text);
        }
    }

    /// The path of the Dockerfile that a build of this directory finds by itself.
    pub(super) fn default_dockerfile(&mut self, directory: &str) -> Option<String> {
        DOCKERFILE_NAMES.into_iter().map(|name| resolve(directory, name)).find(|path| self.exists(path))
    }
}

/// Whether a folder is missing, or has only what an app leaves there on a developer's machine.
pub(super) fn holds_only_data(translator: &mut Translator<'_>, folder: &str) -> bool {
    let names = translator.names_in(folder);
    names
        .iter()
        .all(|name| name.starts_with('.') || DATABASE_ENDINGS.iter().any(|ending| name.ends_with(ending)))
}

/// The directory that a file is in.
pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or(".", |(directory, _)| directory)
}

/// A path as it is seen from a directory. Both are relative to the project, and have no `.` or `..` inside.
pub(super) fn relative_to(directory: &str, path: &str) -> String {
    let from: Vec<&str> = directory.split('/').filter(|part| *part != ".").collect();
    let to: Vec<&str> = path.split('/').collect();
    let shared = from.iter().zip(&to).take_while(|(left, right)| left == right).count();

    let mut parts = vec![".."; from.len() - shared];
    parts.extend(&to[shared..]);
    parts.join("/")
}
