//! The things that consent names, as `--allow` takes them and as messages print them.

use holdfast_manifest::LOCAL;
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    path::{Path, PathBuf},
};

/// Something of this machine that is not a part of the project.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Thing {
    /// A variable of the shell, by its name.
    Variable(String),
    /// A file, or a folder with all that is in it except `.git`, by its real path.
    Path(PathBuf),
    /// An image of Docker, Podman or Buildah, by its name without `local:`.
    Image(String),
}

impl Thing {
    /// Reads a value of `--allow` for the project in `folder`. A relative path begins at the current directory.
    ///
    /// A link of the project is not followed, because the project could point it at anything.
    pub fn parse(text: &str, folder: &Path) -> Self {
        if let Some(name) = text.strip_prefix(LOCAL) {
            return Self::Image(name.to_owned());
        }
        if !text.starts_with(['.', '~']) && !text.contains('/') {
            return Self::Variable(text.to_owned());
        }
        let path = match (Path::new(text).strip_prefix("~"), std::env::home_dir()) {
            (Ok(rest), Some(home)) => home.join(rest),
            _ => PathBuf::from(text),
        };
        if passes_link_of(folder, &path) {
            return Self::Path(std::path::absolute(&path).unwrap_or(path));
        }
        Self::Path(super::real_or_absolute(&path))
    }

    /// Whether consent to this thing includes the other one.
    pub fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Path(folder), Self::Path(path)) => is_below(path, folder),
            _ => self == other,
        }
    }

    /// The thing in words, for a question or an error.
    pub fn description(&self) -> String {
        match self {
            Self::Variable(name) => format!("the variable {name} of your shell"),
            Self::Path(path) if path.is_dir() => format!("the folder {} with all its files", path.display()),
            Self::Path(path) => format!("the file {}", path.display()),
            Self::Image(name) => format!("the image {name} of your container engine"),
        }
    }

    /// The flag that allows the thing. The project chooses the name, so the name is quoted for a shell.
    pub fn flag(&self) -> String {
        let text = self.to_string();
        if text.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-./:@".contains(letter)) {
            format!("--allow {text}")
        } else {
            format!("--allow '{}'", text.replace('\'', r"'\''"))
        }
    }
}

impl fmt::Display for Thing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Variable(name) => f.write_str(name),
            Self::Path(path) => write!(f, "{}", path.display()),
            Self::Image(name) => write!(f, "{LOCAL}{name}"),
        }
    }
}

/// Whether a path is this folder or in it, and not in a `.git` there. Git keeps credentials and deleted files in `.git`.
pub(super) fn is_below(path: &Path, folder: &Path) -> bool {
    // Some file systems ignore case.
    path.strip_prefix(folder).is_ok_and(|below| !below.iter().any(|part| part.eq_ignore_ascii_case(".git")))
}

/// The real folder of the first link in `path` that leads out of that folder, or into its `.git`. `real` is where the path ends.
pub(super) fn folder_left_by_link(path: &Path, real: &Path) -> Option<PathBuf> {
    // A slash at the end would hide that the last part is a link.
    let path: PathBuf = path.components().collect();
    let links = path.ancestors().filter(|part| part.is_symlink());
    let folders = links.filter_map(|link| crate::files::parent(link).canonicalize().ok());
    // Ancestors are listed from the end of the path.
    folders.filter(|folder| !is_below(real, folder)).last()
}

/// Whether a path from the current directory passes a link that lies in this folder.
pub(super) fn passes_link_of(folder: &Path, path: &Path) -> bool {
    // A slash at the end would hide that the last part is a link.
    let path: PathBuf = path.components().collect();
    let mut links = path.ancestors().filter(|part| part.is_symlink());
    links.any(|link| lies_in(link, folder))
}

/// Whether a link itself is in this folder, wherever it leads.
fn lies_in(link: &Path, folder: &Path) -> bool {
    crate::files::parent(link).canonicalize().is_ok_and(|parent| parent.starts_with(folder))
}
