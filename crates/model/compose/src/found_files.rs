//! The files of a project's folder that may describe its app, as their names show.

use crate::{Entry, FILE_NAMES, FileKind, Folder};
use holdfast_dockerfile::{PROJECT_FILES, resolve};

/// The Dockerfiles that are meant for a server, although a build does not take them by default.
const OTHER_DOCKERFILES: [&str; 13] = [
    "Dockerfile.prod",
    "Dockerfile.production",
    "prod.Dockerfile",
    "production.Dockerfile",
    "docker/Dockerfile.prod",
    "docker/Dockerfile.production",
    "docker/prod.Dockerfile",
    "docker/production.Dockerfile",
    "docker/default.Dockerfile",
    "docker/Dockerfile",
    ".docker/Dockerfile",
    "deploy/Dockerfile",
    "deployment/Dockerfile",
];
/// The files of other platforms that say by themselves what is built.
const BUILD_DESCRIPTIONS: [&str; 3] = ["render.yaml", "fly.toml", "heroku.yml"];
/// The words that mark a Compose file as that of a server, as in `compose.prod.yaml`.
const PRODUCTION_WORDS: [&str; 2] = ["prod", "production"];

/// Whether a folder with a file of this name holds an app, even if it has no manifest and no Compose file.
pub fn describes_app(name: &str) -> bool {
    let is_known =
        ["Dockerfile", "Containerfile", "Procfile"].contains(&name) || BUILD_DESCRIPTIONS.contains(&name);
    is_known || OTHER_DOCKERFILES.contains(&name) || FileKind::of(name) == Some(FileKind::Project)
}

/// One directory of a project. All paths that it returns are relative to that directory.
pub(crate) struct Listing<'a> {
    folder: &'a dyn Folder,
    directory: &'a str,
    names: Vec<String>,
}

impl<'a> Listing<'a> {
    /// Lists a directory. One that cannot be read counts as empty, because the translation reports that.
    pub fn of(folder: &'a dyn Folder, directory: &'a str) -> Self {
        Self { folder, directory, names: names_in(folder, &resolve(directory, ".")) }
    }

    /// Whether something has this path. No file is opened, so a link to a file needs no consent.
    pub fn has(&self, path: &str) -> bool {
        let Some((parent, name)) = path.rsplit_once('/') else {
            return self.names.iter().any(|listed| listed == path);
        };
        names_in(self.folder, &resolve(self.directory, parent)).iter().any(|listed| listed == name)
    }

    fn existing(&self, paths: &[&str]) -> Vec<String> {
        paths.iter().copied().filter(|path| self.has(path)).map(str::to_owned).collect()
    }

    /// The files that Compose takes by default: the first usual name, and its override file.
    pub fn default_compose_files(&self) -> Vec<String> {
        let Some(main) = self.existing(&FILE_NAMES).into_iter().next() else { return Vec::new() };
        let stem = main.split('.').next().unwrap_or_default();
        let overrides = self.existing(&[&format!("{stem}.override.yaml"), &format!("{stem}.override.yml")]);
        std::iter::once(main).chain(overrides.into_iter().take(1)).collect()
    }

    /// The files with a usual name that Compose does not take, because another usual name comes first.
    pub fn hidden_compose_files(&self) -> Vec<String> {
        self.existing(&FILE_NAMES).into_iter().skip(1).collect()
    }

    /// The first Compose file whose name says that it is for production.
    pub fn production_compose_file(&self) -> Option<String> {
        for name in &self.names {
            let words: Vec<&str> = name.trim_start_matches("docker-").split(['.', '-', '_']).collect();
            if let ["compose", word, "yaml" | "yml"] = words[..]
                && PRODUCTION_WORDS.contains(&word)
            {
                return Some(name.clone());
            }
        }
        None
    }

    /// The Dockerfile that a build takes by default.
    pub fn dockerfile(&self) -> Option<String> {
        self.existing(&["Dockerfile", "Containerfile"]).into_iter().next()
    }

    /// The Dockerfiles that may be meant instead of the default one, or instead of a generated one.
    pub fn other_dockerfiles(&self) -> Vec<String> {
        let mut paths = self.existing(&OTHER_DOCKERFILES);
        if self.dockerfile().is_some() {
            paths.retain(|path| path.contains("prod"));
        }
        paths
    }

    /// The first file from which a Dockerfile would be generated.
    pub fn project_file(&self) -> Option<String> {
        let mut paths = self.existing(PROJECT_FILES);
        paths.extend(self.names.iter().filter(|name| FileKind::of(name) == Some(FileKind::Project)).cloned());
        paths.into_iter().next()
    }

    /// The first file of another platform that says what is built.
    pub fn build_description(&self) -> Option<String> {
        self.existing(&BUILD_DESCRIPTIONS).into_iter().next()
    }

    /// The files that say how an image is run, whichever way it is built.
    pub fn run_descriptions(&self) -> Vec<String> {
        let mut paths = self.existing(&["Procfile"]);
        // Expo has an `app.json` too, so that file counts only beside a Procfile.
        if !paths.is_empty() {
            paths.extend(self.existing(&["app.json"]));
        }
        paths
    }

    /// The text of a file, if it can be read.
    pub fn text(&self, path: &str) -> Option<String> {
        let Ok(Entry::File { bytes, .. }) = self.folder.read(&resolve(self.directory, path)) else {
            return None;
        };
        String::from_utf8(bytes).ok()
    }
}

fn names_in(folder: &dyn Folder, directory: &str) -> Vec<String> {
    match folder.read(directory) {
        Ok(Entry::Directory(names)) => names,
        _ => Vec::new(),
    }
}
