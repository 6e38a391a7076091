//! Why a project gets no Dockerfile. Each message says what the user can do about it.

use super::{PROJECT_FILES, folder::ReadError, settings::Question};

/// No Dockerfile can be generated for a project.
#[derive(Debug, thiserror::Error)]
pub enum GenerateError {
    /// The evidence is weak or conflicts, so the user has to choose.
    #[error("{0}")]
    Undecided(Question),
    /// The project's directory cannot be listed.
    #[error(transparent)]
    Folder(#[from] ReadError),
    /// The project's path names no directory.
    #[error("there is no directory {path}")]
    NoDirectory { path: String },
    /// A file of the project cannot be read.
    #[error("{path} cannot be read: {error}")]
    Unreadable { path: String, error: ReadError },
    /// A file shows that the project is in a language that is not supported.
    #[error("Holdfast cannot generate a Dockerfile for a project with {file}; add a Dockerfile")]
    OtherLanguage { file: &'static str },
    /// The directory has none of [`PROJECT_FILES`].
    #[error("found no Dockerfile and none of {}; use the app's folder, or add a Dockerfile", PROJECT_FILES.join(", "))]
    NoProject,
    /// No image has the declared version of the runtime.
    #[error("no image of {image} is known for the version {declared:?}; put a version number into {file}")]
    UnknownVersion { image: &'static str, declared: String, file: &'static str },
    /// `go.mod` has no usable `module` line.
    #[error("go.mod names no valid module; correct its `module` line")]
    NoGoModule,
    /// A Go module has no program.
    #[error("found no `package main` beside go.mod or in cmd; add a Dockerfile")]
    NoGoProgram,
    /// A Go module has several programs, and nothing says which one to run.
    #[error("cmd has several programs; name one in a Procfile, as in `web: {first}`")]
    SeveralGoPrograms { first: String },
    /// A `package.json` cannot be parsed.
    #[error("{path} is not valid JSON: {error}")]
    InvalidPackageJson { path: String, error: serde_json::Error },
    /// A package depends on its workspace, whose root is not among the directories above it.
    #[error(
        "package.json has dependencies from a workspace, but no folder above it lists it as a member; \
         use the whole repository, and name the app's folder with --dir"
    )]
    NoWorkspaceRoot,
    /// A project has too many packages of its own, or too many directories to search for them.
    #[error("the project has too many folders with packages (maximum {max}); add a Dockerfile")]
    TooManyPackages { max: usize },
    /// SvelteKit builds for another platform.
    #[error("SvelteKit's adapter is for another platform; use @sveltejs/adapter-node")]
    SvelteKitAdapter,
    /// Astro builds for another platform.
    #[error("Astro's adapter is for another platform; run `npx astro add node`")]
    AstroAdapter,
    /// The output directory of a site cannot stand in a Dockerfile.
    #[error("`output_dir` is {directory:?}, which is not a plain path inside the project; change it")]
    InvalidOutDir { directory: String },
    /// The package manager is not npm, pnpm, Yarn or Bun.
    #[error("the package manager {name:?} is not supported; use npm, pnpm, Yarn or Bun, or add a Dockerfile")]
    UnsupportedPackageManager { name: String },
    /// No version of the package manager is in the declared range.
    #[error("{range:?} is not a version of {program}; correct `packageManager` in package.json")]
    UnknownPackageManagerVersion { range: String, program: &'static str },
    /// `pyproject.toml` cannot be parsed.
    #[error("pyproject.toml is not valid TOML: {}", .0.message())]
    InvalidPyproject(toml::de::Error),
    /// The Python dependencies are in a file that neither uv nor pip installs from.
    #[error("Holdfast cannot install from {file}; export it to requirements.txt, or add a Dockerfile")]
    UnsupportedDependencyFile { file: &'static str },
    /// `manage.py` does not name the settings of a Django project.
    #[error("manage.py names no module in DJANGO_SETTINGS_MODULE; name one there, or add a Dockerfile")]
    NoDjangoSettings,
    /// Nothing says how a Python app starts.
    #[error(
        "found no manage.py, and no FastAPI or Flask app in a file such as main.py or app.py; \
         name the command in a Procfile, as in `web: python serve.py`"
    )]
    NoPythonApp,
}
