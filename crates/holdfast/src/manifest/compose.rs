//! Finds the Compose files or the Dockerfile that stand in for a manifest, and gives the translation their folder.
//!
//! The folder may be a stranger's repository, so all its reads go through its [`Consent`].

use super::HERE;
use crate::{
    consent::{Consent, Grants, Thing},
    files::{self, directory},
};
use holdfast_compose::{Entry, FILE_BYTES, FILE_NAMES, File, Folder, Input, LoadError, ReadError};
use holdfast_dockerfile::{PROJECT_FILES, Parent};
use holdfast_types::Name;
use std::{
    io::{self, ErrorKind},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    rc::Rc,
    time::SystemTime,
};

/// What describes an app in a folder without a Compose file.
fn plain_names() -> impl Iterator<Item = &'static &'static str> {
    ["Dockerfile", "Containerfile", "Procfile"].iter().chain(PROJECT_FILES)
}

/// What was looked for in a folder that has no project.
pub fn no_project() -> String {
    let others = PROJECT_FILES.join(", ");
    format!("there is no holdfast.toml, compose.yaml or Dockerfile in this directory, and none of {others}")
}

/// The setting of Compose that lists the files of a project.
const COMPOSE_FILE: &str = "COMPOSE_FILE";

/// A folder with Compose files or, if it has none, with a Dockerfile or a Procfile.
pub struct Project {
    /// The folder. Paths in the manifest are relative to it.
    pub home: PathBuf,
    /// What it may read outside the folder, and what it has asked for.
    pub consent: Rc<Consent>,
    /// Why the files in `COMPOSE_FILE` cannot be read. It may quote what has no consent yet.
    pub deferred_error: Option<ProjectError>,
    files: Vec<File>,
    /// The files with variables, if they are not just the `.env` beside the first file.
    env_files: Vec<File>,
    /// The directory of the first file, relative to the folder.
    directory: String,
    directory_name: String,
}

/// A [`Project`] cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum ProjectError {
    /// The system refuses a file or a directory.
    #[error("{}: {error}", path.display())]
    Path { path: PathBuf, error: io::Error },
    /// A file cannot be read through the folder.
    #[error("{name}: {error}")]
    Unreadable { name: String, error: ReadError },
    /// A file is not text.
    #[error("{name}: it is not UTF-8")]
    NotUtf8 { name: String },
    /// The directory of the first named file is outside the project's folder.
    #[error("{} is not in --folder", directory.display())]
    OutsideFolder { directory: PathBuf },
    /// The value of `COMPOSE_FILE` cannot be used.
    #[error(transparent)]
    FileList(#[from] LoadError),
    /// The first file in `COMPOSE_FILE` is outside the project's folder.
    #[error("the first file in COMPOSE_FILE, {path}, is not a path in the project's folder")]
    FirstListedOutside { path: String },
    /// A file in `COMPOSE_FILE` does not exist.
    #[error("COMPOSE_FILE lists {path}, and there is no such file")]
    ListedMissing { path: String },
    /// Nothing in the folder describes an app.
    #[error("{}", no_project())]
    NoProject,
}

/// Whether `apply` translates these files, or without any the current directory, instead of reading a manifest.
pub fn is_wanted(named: &[PathBuf]) -> bool {
    if !named.is_empty() {
        return named.iter().any(|path| is_yaml(path));
    }
    if exists(HERE) {
        return false;
    }
    FILE_NAMES.iter().chain(plain_names()).any(|name| exists(name)) || lists_files_here()
}

fn is_yaml(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "yaml" || ending == "yml")
}

fn exists(name: &str) -> bool {
    Path::new(name).symlink_metadata().is_ok()
}

/// Whether a folder has files from which an app could get the name of that folder.
fn can_name_app(folder: &Path) -> bool {
    FILE_NAMES.iter().chain(plain_names()).any(|name| folder.join(name).symlink_metadata().is_ok())
}

/// Whether a file of variables sets `COMPOSE_FILE`.
fn lists_files(text: &str) -> bool {
    text.lines().any(|line| line.trim_start().trim_start_matches("export ").starts_with(COMPOSE_FILE))
}

/// Whether the shell or the `.env` of the current directory sets `COMPOSE_FILE`.
fn lists_files_here() -> bool {
    let own = directory::open_here(".env").and_then(|file| files::read_to_limit(file, FILE_BYTES as u64));
    std::env::var_os(COMPOSE_FILE).is_some_and(|value| !value.is_empty())
        || own.is_ok_and(|bytes| lists_files(&String::from_utf8_lossy(&bytes)))
}

/// The name of a Compose file in a directory that was changed after the manifest there.
pub fn newer_than_manifest(directory: &Path) -> Option<String> {
    let manifest_time = modified(&directory.join(HERE))?;
    let overrides = FILE_NAMES.map(|name| name.replace(".y", ".override.y"));
    let mut names = FILE_NAMES.map(str::to_owned).into_iter().chain(overrides);
    names.find(|name| modified(&directory.join(name)).is_some_and(|time| time > manifest_time))
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().ok()?.modified().ok()
}

/// The app of the current directory, if that has no manifest. Every command sends this name, so there is none if it
/// depends on something that the project has no consent for.
pub fn app_here(grants: &Grants) -> Option<Name> {
    if !is_wanted(&[]) {
        return None;
    }
    Project::open(&[], None, grants).ok()?.allowed_app()
}

/// A project that finds nothing where it has no consent.
struct OnlyAllowed<'a>(&'a Project);

impl Folder for OnlyAllowed<'_> {
    fn read(&self, path: &str) -> Result<Entry, ReadError> {
        let real = self.0.consent.resolve(Path::new(path));
        let is_allowed = real.is_ok_and(|real| self.0.consent.allows(&Thing::Path(real)));
        if is_allowed { self.0.consent.read(path) } else { Ok(Entry::Missing) }
    }

    fn variable(&self, name: &str) -> Option<String> {
        let value = self.0.consent.variable(name)?;
        (!self.0.consent.missing().contains(&Thing::Variable(name.to_owned()))).then_some(value)
    }
}

/// Reads a file that the user names.
fn named_file(path: &Path) -> Result<File, ProjectError> {
    let name = path.display().to_string();
    let text = files::read_text(path, FILE_BYTES as u64).map_err(|error| path_error(path, error))?;
    Ok(File { name, text })
}

/// Reads the files of variables that replace `.env`: those that are `named`, else those that the `shell` lists.
pub(super) fn read_env_files(
    named: &[PathBuf],
    consent: &Consent,
    shell: impl Fn(&str) -> Option<String>,
) -> Result<Vec<File>, ProjectError> {
    let mut paths = named.to_vec();
    if paths.is_empty() {
        let listed = shell("COMPOSE_ENV_FILES").unwrap_or_default();
        paths.extend(listed.split(',').filter(|path| !path.is_empty()).map(PathBuf::from));
    }

    let disabled = shell("COMPOSE_DISABLE_ENV_FILE").unwrap_or_default().to_lowercase();
    if paths.is_empty() && ["1", "t", "true"].contains(&disabled.as_str()) {
        return Ok(vec![File { name: ".env".to_owned(), text: String::new() }]);
    }

    paths.iter().for_each(|path| consent.register_named_file(path));
    paths.iter().map(|path| named_file(path)).collect()
}

fn path_error(path: &Path, error: io::Error) -> ProjectError {
    ProjectError::Path { path: path.to_owned(), error }
}

impl Project {
    /// Opens the named Compose files, or those of the current directory. `home` defaults to the directory of the first.
    pub fn open(named: &[PathBuf], home: Option<&Path>, grants: &Grants) -> Result<Self, ProjectError> {
        Self::open_with(named, home, &[], grants)
    }

    /// Opens a Compose project from the `named` files. If no files are named, they are searched for in the current
    /// directory.
    ///
    /// `home` is the project's folder, and defaults to the directory of the first file. If `env_files` is not empty,
    /// those files are read instead of `.env`.
    pub fn open_with(
        named: &[PathBuf],
        home: Option<&Path>,
        env_files: &[PathBuf],
        grants: &Grants,
    ) -> Result<Self, ProjectError> {
        let first_directory = named.first().map_or(Path::new("."), |path| files::parent(path));
        let home = home.unwrap_or(first_directory);
        let files = named.iter().map(|path| named_file(path)).collect::<Result<_, _>>()?;

        let real_directory = first_directory.canonicalize().map_err(|error| path_error(home, error))?;
        let real_home = home.canonicalize().map_err(|error| path_error(home, error))?;
        let Ok(relative) = real_directory.strip_prefix(real_home) else {
            return Err(ProjectError::OutsideFolder { directory: first_directory.to_owned() });
        };
        let directory = relative.display().to_string();
        let directory_name = real_directory.file_name().unwrap_or_default().to_string_lossy().into_owned();

        let consent = Rc::new(Consent::new(home, grants));
        for path in named {
            consent.register_named_file(path);
        }
        let env_files = read_env_files(env_files, &consent, |name| std::env::var(name).ok())?;
        let mut project = Self {
            home: home.to_owned(),
            consent,
            deferred_error: None,
            files,
            env_files,
            directory,
            directory_name,
        };

        // If the user has named no files, `COMPOSE_FILE` may list them. An error is stored instead of returned, because
        // its text may quote data that the user has not yet allowed the project to read.
        if named.is_empty() && project.sets_compose_file() {
            project.deferred_error = project.read_listed_files().err();
        }
        if project.files.is_empty() && project.deferred_error.is_none() {
            project.find_files()?;
        }
        Ok(project)
    }

    fn sets_compose_file(&self) -> bool {
        lists_files_here() || self.env_files.iter().any(|file| lists_files(&file.text))
    }

    /// The name of the app, unless it depends on something that has no consent.
    pub(super) fn allowed_app(&self) -> Option<Name> {
        // The Compose file itself is a link to another folder.
        if !self.consent.missing().is_empty() || self.deferred_error.is_some() {
            return None;
        }

        let name = holdfast_compose::app_name(&self.input());
        if self.consent.missing().is_empty() {
            return Some(name);
        }

        // The translation has read something without consent. The name counts if it is the same without that.
        let only_allowed = OnlyAllowed(self);
        let name_without = holdfast_compose::app_name(&Input { folder: &only_allowed, ..self.input() });
        (name_without == name).then_some(name)
    }

    /// Reads the Compose files that the variable `COMPOSE_FILE` lists. As in Compose, relative paths are then resolved
    /// from the directory of the first file.
    pub(super) fn read_listed_files(&mut self) -> Result<(), ProjectError> {
        let paths = holdfast_compose::listed_files(&self.input())?;
        let Some(first) = paths.first() else { return Ok(()) };
        if first.starts_with(['/', '~']) || first.starts_with("../") {
            return Err(ProjectError::FirstListedOutside { path: first.clone() });
        }

        for path in &paths {
            let Some(file) = self.text_file(path)? else {
                return Err(ProjectError::ListedMissing { path: path.clone() });
            };
            self.files.push(file);
        }

        let new_directory = first.rsplit_once('/').map_or("", |(directory, _)| directory);
        if new_directory == self.directory {
            return Ok(());
        }

        // Unless the user has named env files, read the `.env` of both directories. The previous directory comes last,
        // so that its values take precedence.
        if self.env_files.is_empty() {
            for directory in [new_directory, &self.directory] {
                let path = Path::new(directory).join(".env").display().to_string();
                if let Some(file) = self.text_file(&path)? {
                    self.env_files.push(file);
                }
            }
        }

        let real_directory = self
            .home
            .join(new_directory)
            .canonicalize()
            .map_err(|error| path_error(Path::new(new_directory), error))?;
        self.directory = new_directory.to_owned();
        self.directory_name = real_directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(())
    }

    /// The file at a path relative to the folder, if there is one.
    fn text_file(&self, path: &str) -> Result<Option<File>, ProjectError> {
        let entry = self
            .consent
            .read(path)
            .map_err(|error| ProjectError::Unreadable { name: path.to_owned(), error })?;
        let Entry::File { bytes, .. } = entry else { return Ok(None) };
        let text = String::from_utf8(bytes).map_err(|_| ProjectError::NotUtf8 { name: path.to_owned() })?;
        Ok(Some(File { name: path.to_owned(), text }))
    }

    /// Takes the first Compose file that exists, and its override file.
    fn find_files(&mut self) -> Result<(), ProjectError> {
        let Some(main) = self.first_of(&FILE_NAMES)? else {
            return if can_name_app(&self.home.join(&self.directory)) {
                Ok(())
            } else {
                Err(ProjectError::NoProject)
            };
        };

        let stem = main.name.split('.').next().unwrap_or_default();
        let override_file =
            self.first_of(&[&format!("{stem}.override.yaml"), &format!("{stem}.override.yml")])?;
        self.files.push(main);
        self.files.extend(override_file);
        Ok(())
    }

    fn first_of(&self, names: &[&str]) -> Result<Option<File>, ProjectError> {
        for &name in names {
            let path = Path::new(&self.directory).join(name).display().to_string();
            let entry = self
                .consent
                .read(&path)
                .map_err(|error| ProjectError::Unreadable { name: name.to_owned(), error })?;
            if let Entry::File { bytes, .. } = entry {
                let text =
                    String::from_utf8(bytes).map_err(|_| ProjectError::NotUtf8 { name: name.to_owned() })?;
                return Ok(Some(File { name: name.to_owned(), text }));
            }
        }
        Ok(None)
    }

    /// What is translated, before the user's options.
    pub fn input(&self) -> Input<'_> {
        Input {
            folder: &*self.consent,
            files: self.files.clone(),
            directory: self.directory.clone(),
            directory_name: self.directory_name.clone(),
            app: None,
            env_files: self.env_files.clone(),
            profiles: Vec::new(),
            publish: Default::default(),
            deployed: Default::default(),
            named_paths: Vec::new(),
            settings: Default::default(),
        }
    }
}

impl Folder for Consent {
    fn read(&self, path: &str) -> Result<Entry, ReadError> {
        let entry = self.open(Path::new(path)).and_then(|entry| match entry {
            directory::Entry::Directory(_, names) => {
                Ok(Entry::Directory(names.iter().map(|name| name.to_string_lossy().into_owned()).collect()))
            }
            directory::Entry::File(file) => {
                let is_executable = file.metadata()?.permissions().mode() & 0o100 != 0;
                Ok(Entry::File { bytes: files::read_to_limit(file, FILE_BYTES as u64)?, is_executable })
            }
        });

        match entry {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Entry::Missing),
            // A database that ran under Docker owns its directory.
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied && self.folder().join(path).is_dir() =>
            {
                Err(ReadError::ForbiddenDirectory(error))
            }
            entry => entry.map_err(ReadError::Io),
        }
    }

    fn variable(&self, name: &str) -> Option<String> {
        Consent::variable(self, name)
    }

    fn parents(&self) -> Vec<Parent> {
        let folder = self.folder();
        // Outside a repository, a `package.json` further up is more likely a stray one in the user's home directory.
        let repository = folder.ancestors().find(|directory| directory.join(".git").exists());

        let mut parents = Vec::new();
        for (height, directory) in folder.ancestors().enumerate().skip(1) {
            let is_in_reach = repository.is_some_and(|root| directory.starts_with(root))
                || self.allows(&Thing::Path(directory.to_owned()));
            if is_in_reach
                && directory.join("package.json").is_file()
                && let Ok(below) = folder.strip_prefix(directory)
            {
                let path = vec![".."; height].join("/");
                parents.push(Parent { path, path_of_folder: below.display().to_string() });
            }
        }
        parents
    }
}
