//! Finds the Compose files or the Dockerfile that stand in for a manifest, and gives the translation their folder.
//!
//! The folder may be a stranger's repository, so all its reads go through its [`Consent`].

use super::{
    HERE, ManifestErrors,
    selection::{Selection, kind_of, settings_text},
};
use crate::{
    consent::{Consent, Grants, Thing},
    files::{self, directory},
};
use holdfast_compose::{
    Entry, FILE_BYTES, FILE_NAMES, File, FileKind, Folder, Input, LoadError, Message, ReadError, Translation,
    describes_app,
};
use holdfast_dockerfile::{
    GenerateError, LARGE_FILE_BYTES, PROJECT_FILES, Parent, Settings, generate_dockerfile, resolve,
};
use holdfast_manifest::SettingsFile;
use holdfast_types::Name;
use std::{
    io::{self, ErrorKind},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    rc::Rc,
    time::SystemTime,
};

/// What was looked for in a folder that has no project.
pub fn no_project() -> String {
    let others = PROJECT_FILES.join(", ");
    format!(
        "there is no holdfast.toml, compose.yaml or Dockerfile in this directory, and none of {others}; an app in Python \
         needs a requirements.txt that lists its packages"
    )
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
    /// The errors of its file of settings. They may quote what has no consent yet.
    pub settings_errors: Option<ManifestErrors>,
    settings: SettingsFile,
    /// The file that the settings were read from.
    settings_path: Option<PathBuf>,
    files: Vec<File>,
    /// Whether the user has chosen these Compose files, by naming them or with `COMPOSE_FILE`.
    has_chosen_files: bool,
    /// See [`Input::named_paths`].
    named_paths: Vec<String>,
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
    /// The named files are both Compose files and others.
    #[error("{} cannot be named together with a Compose file, which says by itself what is built", path.display())]
    MixedFiles { path: PathBuf },
    /// A whole manifest is named where files are translated.
    #[error("{} is a whole manifest, so it is used alone and needs no translation", path.display())]
    WholeManifest { path: PathBuf },
    /// A named file is outside the app's folder.
    #[error("{} is not in the app's folder, which is what is built", path.display())]
    OutsideProject { path: PathBuf },
    /// A named file such as `package.json` belongs to a project in a subfolder.
    #[error("{path} belongs to the project in another folder; choose that with --dir {directory}")]
    ProjectBelow { path: String, directory: String },
    /// Nothing in the folder describes an app.
    #[error("{}", no_project())]
    NoProject,
}

/// Whether `apply` translates what the user has chosen, instead of reading a manifest.
pub fn is_wanted(selection: &Selection) -> bool {
    let has_no_manifest = selection.files.is_empty() && selection.settings_path().symlink_metadata().is_err();
    has_files_to_translate(selection) || (has_no_manifest && has_project(selection.directory()))
}

/// Whether the templates find a project in a folder or in its subfolders, even one that they refuse.
fn has_project(folder: &Path) -> bool {
    let consent = Consent::new(folder, &Grants::default());
    !matches!(generate_dockerfile(&consent, "", &Settings::default()), Err(GenerateError::NoProject))
}

/// Whether the names of the chosen files, or of those in the folder, show an app without a manifest.
fn has_files_to_translate(selection: &Selection) -> bool {
    let kinds: Vec<FileKind> = selection.files.iter().filter_map(|path| kind_of(path)).collect();
    if kinds.iter().any(|kind| *kind != FileKind::Manifest) {
        return true;
    }
    if kinds.len() < selection.files.len() {
        return false;
    }

    let path = selection.settings_path();
    if !kinds.is_empty() || path.symlink_metadata().is_ok() {
        return settings_text(&path).is_some();
    }
    can_name_app(selection.directory()) || lists_files_in(selection.directory())
}

/// Whether a folder has files from which an app could get the name of that folder.
fn can_name_app(folder: &Path) -> bool {
    let Ok(entries) = folder.read_dir() else { return false };
    let mut names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    names.any(|name| FILE_NAMES.contains(&name.as_str()) || describes_app(&name))
}

/// Whether a file of variables sets `COMPOSE_FILE`.
fn lists_files(text: &str) -> bool {
    text.lines().any(|line| line.trim_start().trim_start_matches("export ").starts_with(COMPOSE_FILE))
}

/// Whether the shell or the `.env` of a folder sets `COMPOSE_FILE`.
fn lists_files_in(folder: &Path) -> bool {
    let own = match directory::Directory::open(folder).and_then(|folder| folder.entry(Path::new(".env"))) {
        Ok(directory::Entry::File(file)) => files::read_to_limit(file, FILE_BYTES as u64),
        _ => Ok(Vec::new()),
    };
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
    if !has_files_to_translate(&Selection::default()) {
        return None;
    }
    Project::open(&[], None, grants).ok()?.allowed_app()
}

/// A project that finds nothing where it has no consent.
struct OnlyAllowed<'a>(&'a Project);

impl Folder for OnlyAllowed<'_> {
    fn read(&self, path: &str) -> Result<Entry, ReadError> {
        if self.0.consent.is_allowed(path) { self.0.consent.read(path) } else { Ok(Entry::Missing) }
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

/// The named files that are no Compose files, relative to `directory`, which is the real path of the app's folder.
fn plain_paths(selection: &Selection, directory: &Path) -> Result<Vec<String>, ProjectError> {
    let mut paths = Vec::new();
    for file in selection.plain_files() {
        let named = selection.path(file);
        named.symlink_metadata().map_err(|error| path_error(&named, error))?;
        let Some(path) = path_below(&named, directory) else {
            return Err(ProjectError::OutsideProject { path: named });
        };

        if kind_of(file) == Some(FileKind::Project) && path.contains('/') {
            let directory = files::parent(&named).display().to_string();
            return Err(ProjectError::ProjectBelow { path, directory });
        }
        paths.push(path);
    }
    Ok(paths)
}

/// The named Compose files relative to the real path `home`. There are none unless a later command can find them all.
fn compose_paths(named: &[PathBuf], home: &Path) -> Vec<String> {
    let are_files = named.iter().all(|path| kind_of(path) == Some(FileKind::Compose));
    let paths: Option<Vec<String>> = named.iter().map(|path| path_below(path, home)).collect();
    if are_files { paths.unwrap_or_default() } else { Vec::new() }
}

/// The path of a file relative to the real path `directory`, if it is in that directory or below.
fn path_below(file: &Path, directory: &Path) -> Option<String> {
    let parent = files::parent(file).canonicalize().ok()?;
    Some(resolve(parent.strip_prefix(directory).ok()?.to_str()?, file.file_name()?.to_str()?))
}

impl Project {
    /// Opens the named Compose files, or those of the current directory. `home` defaults to the directory of the first.
    pub fn open(named: &[PathBuf], home: Option<&Path>, grants: &Grants) -> Result<Self, ProjectError> {
        Self::open_with(&Selection { dir: None, files: named.to_vec() }, home, &[], grants)
    }

    /// Opens the project that the user has chosen. If no Compose files are named, they are searched for in its
    /// directory.
    ///
    /// `home` is the project's folder, and defaults to the directory of the first file. If `env_files` is not empty,
    /// those files are read instead of `.env`.
    pub fn open_with(
        selection: &Selection,
        home: Option<&Path>,
        env_files: &[PathBuf],
        grants: &Grants,
    ) -> Result<Self, ProjectError> {
        let named = &selection.compose_files();
        if let (Some(_), Some(path)) = (named.first(), selection.plain_files().first()) {
            return Err(ProjectError::MixedFiles { path: path.to_path_buf() });
        }

        let first_directory = &selection.first_directory();
        let home = home.unwrap_or(first_directory);
        let files = named.iter().map(|path| named_file(path)).collect::<Result<_, _>>()?;

        let real_directory = first_directory.canonicalize().map_err(|error| path_error(home, error))?;
        let real_home = home.canonicalize().map_err(|error| path_error(home, error))?;
        let Ok(relative) = real_directory.strip_prefix(&real_home) else {
            return Err(ProjectError::OutsideFolder { directory: first_directory.to_owned() });
        };
        let directory = relative.display().to_string();
        let directory_name = real_directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let named_paths = if named.is_empty() {
            plain_paths(selection, &real_directory)?
        } else {
            compose_paths(named, &real_home)
        };

        let consent = Rc::new(Consent::new(home, grants));
        for path in named {
            consent.register_named_file(path);
        }
        let env_files = read_env_files(env_files, &consent, |name| std::env::var(name).ok())?;
        let mut project = Self {
            home: home.to_owned(),
            consent,
            deferred_error: None,
            settings_errors: None,
            settings: SettingsFile::default(),
            settings_path: None,
            files,
            has_chosen_files: !named.is_empty(),
            named_paths,
            env_files,
            directory,
            directory_name,
        };
        project.read_settings(selection)?;

        // If the user has named no files, `COMPOSE_FILE` may list them. An error is stored instead of returned, because
        // its text may quote data that the user has not yet allowed the project to read.
        let names_files = !named.is_empty() || !project.named_paths.is_empty();
        if !names_files && project.sets_compose_file(first_directory) {
            project.deferred_error = project.read_listed_files().err();
            project.has_chosen_files = !project.files.is_empty();
        }
        if project.files.is_empty() && project.deferred_error.is_none() {
            project.find_files()?;
            let is_described =
                names_files || project.settings_path.is_some() || can_name_app(first_directory);
            if !is_described && !has_project(first_directory) {
                return Err(ProjectError::NoProject);
            }
        }
        Ok(project)
    }

    /// Reads a `holdfast.toml` that is no whole manifest.
    fn read_settings(&mut self, selection: &Selection) -> Result<(), ProjectError> {
        let path = selection.settings_path();
        let is_named = selection.files.iter().any(|file| kind_of(file) == Some(FileKind::Manifest));
        // The settings of the current directory do not belong to a Compose project in another folder.
        if !is_named && files::parent(&path).canonicalize().ok().as_deref() != Some(self.consent.folder()) {
            return Ok(());
        }

        let Some(text) = settings_text(&path) else {
            if !is_named {
                return Ok(());
            }
            path.metadata().map_err(|error| path_error(&path, error))?;
            return Err(ProjectError::WholeManifest { path });
        };

        self.consent.register_named_file(&path);
        match SettingsFile::parse(&path.display().to_string(), &text) {
            Ok(settings) => self.settings = settings,
            Err(errors) => self.settings_errors = Some(errors),
        }
        self.settings_path = Some(path);
        Ok(())
    }

    /// Whether its settings were read from the file at `path`.
    pub fn has_settings_in(&self, path: &Path) -> bool {
        let own = self.settings_path.as_ref().and_then(|own| own.canonicalize().ok());
        own.is_some() && own == path.canonicalize().ok()
    }

    fn sets_compose_file(&self, directory: &Path) -> bool {
        lists_files_in(directory) || self.env_files.iter().any(|file| lists_files(&file.text))
    }

    /// Whether the user has chosen the Compose files that are translated.
    pub const fn has_chosen_files(&self) -> bool {
        self.has_chosen_files
    }

    /// Translates the Compose files that the user has chosen, or else the files that describe the app.
    ///
    /// # Errors
    /// All that is refused, and the questions for the user.
    pub fn translate(&self, input: &Input<'_>) -> Result<Translation, Vec<Message>> {
        if self.has_chosen_files {
            holdfast_compose::translate(input)
        } else {
            holdfast_compose::translate_found(input)
        }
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
        let Some(main) = self.first_of(&FILE_NAMES)? else { return Ok(()) };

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
            app: self.settings.app.clone(),
            env_files: self.env_files.clone(),
            port: None,
            profiles: Vec::new(),
            publish: Default::default(),
            deployed: Default::default(),
            named_paths: self.named_paths.clone(),
            settings: self.settings.settings.clone(),
            purpose: Default::default(),
        }
    }
}

/// What is at a path of a project. A file may have up to `max_bytes`.
fn read_entry(consent: &Consent, path: &str, max_bytes: usize) -> Result<Entry, ReadError> {
    let entry = consent.open(Path::new(path)).and_then(|entry| match entry {
        directory::Entry::Directory(_, names) => {
            Ok(Entry::Directory(names.iter().map(|name| name.to_string_lossy().into_owned()).collect()))
        }
        directory::Entry::File(file) => {
            let is_executable = file.metadata()?.permissions().mode() & 0o100 != 0;
            Ok(Entry::File { bytes: files::read_to_limit(file, max_bytes as u64)?, is_executable })
        }
    });

    match entry {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Entry::Missing),
        // A database that ran under Docker owns its directory.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && consent.folder().join(path).is_dir() => {
            Err(ReadError::ForbiddenDirectory(error))
        }
        entry => entry.map_err(ReadError::Io),
    }
}

impl Folder for Consent {
    fn read(&self, path: &str) -> Result<Entry, ReadError> {
        read_entry(self, path, FILE_BYTES)
    }

    fn read_large(&self, path: &str) -> Result<Entry, ReadError> {
        read_entry(self, path, LARGE_FILE_BYTES)
    }

    fn is_allowed(&self, path: &str) -> bool {
        self.resolve(Path::new(path)).is_ok_and(|real| self.allows(&Thing::Path(real)))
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
