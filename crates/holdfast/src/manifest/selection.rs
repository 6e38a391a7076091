//! The folder and the files that the user has chosen for an app, with `--dir` and `-f` or in a Git connection.

use super::{HERE, read_text};
use crate::{consent::Grants, failure::Failure, files};
use holdfast_compose::FileKind;
use holdfast_manifest::SettingsFile;
use std::path::{Path, PathBuf};

/// What the user has chosen. The default is the current directory, with the files that are found there.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The app's folder below the current directory.
    pub dir: Option<PathBuf>,
    /// The files that describe the app, relative to that folder.
    pub files: Vec<PathBuf>,
}

/// What a file is, if its name tells.
pub fn kind_of(path: &Path) -> Option<FileKind> {
    FileKind::of(&path.to_string_lossy())
}

impl Selection {
    /// The app's folder.
    pub fn directory(&self) -> &Path {
        self.dir.as_deref().unwrap_or(Path::new("."))
    }

    /// Makes a path of the app's folder relative to the current directory.
    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        let name = name.as_ref();
        match &self.dir {
            Some(dir) if name != Path::new("-") => dir.join(name),
            _ => name.to_owned(),
        }
    }

    /// The manifest that is read if nothing is translated.
    pub fn manifest_path(&self) -> PathBuf {
        self.path(self.files.first().map_or(Path::new(HERE), PathBuf::as_path))
    }

    /// The file that may have the settings of a translation.
    pub fn settings_path(&self) -> PathBuf {
        let named = self.files.iter().find(|path| kind_of(path) == Some(FileKind::Manifest));
        self.path(named.map_or(Path::new(HERE), PathBuf::as_path))
    }

    /// The named Compose files, relative to the current directory. A file whose name tells nothing counts as one.
    pub fn compose_files(&self) -> Vec<PathBuf> {
        let named = self.files.iter().filter(|path| matches!(kind_of(path), Some(FileKind::Compose) | None));
        named.map(|path| self.path(path)).collect()
    }

    /// The named files that are neither manifests nor Compose files, relative to the app's folder.
    pub fn plain_files(&self) -> Vec<&Path> {
        let mut paths: Vec<&Path> = self.files.iter().map(PathBuf::as_path).collect();
        paths.retain(|path| !matches!(kind_of(path), Some(FileKind::Manifest | FileKind::Compose) | None));
        paths
    }

    /// The directory in which the paths of the app's files begin: that of its first Compose file or its manifest.
    pub fn first_directory(&self) -> PathBuf {
        let first = self.compose_files().into_iter().next().unwrap_or_else(|| self.settings_path());
        files::parent(&first).to_owned()
    }

    /// The flags that make this choice, each after a space.
    pub fn flags(&self) -> String {
        let mut flags = String::new();
        if let Some(dir) = &self.dir {
            flags += &format!(" --dir {}", crate::output::quoted(&dir.to_string_lossy()));
        }
        for file in &self.files {
            flags += &format!(" -f {}", crate::output::quoted(&file.to_string_lossy()));
        }
        flags
    }

    /// Lets an app in a subfolder read the current directory, as a commit may read its whole repository.
    ///
    /// # Errors
    /// The app's folder is not a folder in the current directory. A link of a stranger's repository could lead anywhere.
    pub fn grants(&self, given: &Grants) -> Result<Grants, Failure> {
        let mut grants = given.clone();
        let Some(dir) = &self.dir else { return Ok(grants) };

        let here = Path::new(".").canonicalize().map_err(|error| Failure::local(format!(".: {error}")))?;
        if !dir.canonicalize().is_ok_and(|real| real.is_dir() && real.starts_with(&here)) {
            let what = format!("--dir {}: there is no such folder inside this directory", dir.display());
            return Err(Failure::usage(what, "correct the path, or change to the app's folder"));
        }

        // The user's home directory has keys and settings that belong to no project.
        let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
        if !home.is_some_and(|home| home.starts_with(&here)) {
            grants.typed.push(here.display().to_string());
        }
        Ok(grants)
    }
}

/// The text of the file at `path`, if it has settings and is no whole manifest.
pub fn settings_text(path: &Path) -> Option<String> {
    read_text(path).ok().filter(|text| SettingsFile::is_meant(text))
}
