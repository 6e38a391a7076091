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
    /// `package.json` cannot be parsed.
    #[error("package.json is not valid JSON: {0}")]
    InvalidPackageJson(serde_json::Error),
    /// A site has no script that builds it.
    #[error("package.json has no `build` script; add one that builds the site")]
    NoBuildScript,
    /// Nothing says how a Node.js server starts.
    #[error(
        "found no `start` script for production, server.js, index.js or known framework; \
         add a `start` script to package.json, or a Dockerfile"
    )]
    NoStartScript,
    /// SvelteKit builds for another platform.
    #[error("SvelteKit's adapter is for another platform; use @sveltejs/adapter-node")]
    SvelteKitAdapter,
    /// Astro builds for another platform.
    #[error("Astro's adapter is for another platform; run `npx astro add node`")]
    AstroAdapter,
    /// The output directory of a site cannot stand in a Dockerfile.
    #[error("`outDir` is {directory:?}, which is not a plain path; change it, or add a Dockerfile")]
    InvalidOutDir { directory: String },
    /// The package manager is not npm, pnpm or Yarn.
    #[error("the package manager {name:?} is not supported; use npm, pnpm or Yarn, or add a Dockerfile")]
    UnsupportedPackageManager { name: String },
    /// No version of the package manager is in the declared range.
    #[error("{range:?} is not a version of {program}; correct `packageManager` in package.json")]
    UnknownPackageManagerVersion { range: String, program: &'static str },
    /// `pyproject.toml` or `Pipfile` cannot be parsed.
    #[error("{path} is not valid TOML: {reason}")]
    InvalidToml { path: String, reason: String },
    /// `manage.py` does not name the settings of a Django project.
    #[error("manage.py names no module in DJANGO_SETTINGS_MODULE; name one there, or add a Dockerfile")]
    NoDjangoSettings,
}
