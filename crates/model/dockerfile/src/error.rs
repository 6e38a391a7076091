//! Why a project gets no Dockerfile. Each message says what the user can do about it.

use super::{folder::ReadError, settings::Question};

/// No Dockerfile can be generated for a project.
#[derive(Debug, thiserror::Error)]
pub enum GenerateError {
    /// The evidence is weak or conflicts, so the user has to choose.
    #[error("{0}")]
    Undecided(Question),
    /// A command is too long to be taken apart.
    #[error(
        "the build command has more than {max} bytes; put it into a shell script, and name that script instead"
    )]
    LongCommand { max: usize },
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
    #[error(
        "{file} shows that this project uses {language}, for which Holdfast cannot generate a Dockerfile; {advice}"
    )]
    OtherLanguage { language: &'static str, file: String, advice: String },
    /// The settings name a language that has no row in the table.
    #[error("`image.build.language` is {name:?}; use one of {known}")]
    UnknownLanguage { name: String, known: String },
    /// Neither the directory nor its subfolders have a file of a known language.
    #[error(
        "found no Dockerfile, and no file of a project such as package.json, requirements.txt, go.mod or index.html; \
         use the app's folder, or add a Dockerfile"
    )]
    NoProject,
    /// No image has the declared version of the runtime.
    #[error("no image of {image} is known for the version {declared:?}; put a version number into {file}")]
    UnknownVersion { image: &'static str, declared: String, file: &'static str },
    /// The pinned release of Django does not work with the Python and the SQLite of the image.
    #[error(
        "{pin} does not work with today's Python and SQLite; update Django to {oldest} or later, or put the version of \
         Python that the app needs into .python-version"
    )]
    OutdatedDjango { pin: String, oldest: &'static str },
    /// `composer.json` or `composer.lock` cannot be parsed.
    #[error("{file} is not valid JSON: {error}")]
    InvalidComposerFile { file: &'static str, error: serde_json::Error },
    /// No supported release of Debian has a PHP that the project and all its packages allow.
    #[error(
        "{origin} requires PHP {constraint:?}, and Holdfast needs one of {available} that all packages allow; \
         update the packages with Composer, or add a Dockerfile"
    )]
    UnavailablePhp { origin: String, constraint: String, available: String },
    /// Debian has no package with a required extension of PHP.
    #[error("{origin} requires {extension}, which Debian does not have for PHP {php}; add a Dockerfile")]
    UnavailablePhpExtension { origin: String, extension: String, php: &'static str },
    /// The folder that a PHP app is to be served from is missing, or cannot stand in a Dockerfile.
    #[error(
        "the document root {path:?} is not a plain folder of the project; name one in image.build.output_dir"
    )]
    InvalidDocumentRoot { path: String },
    /// The code of a PHP app turns debugging on, whatever its variables say.
    #[error(
        "line {line} of {file} turns debugging on, so an error would show your code and variables to visitors; \
         set it to false, or let a variable decide"
    )]
    DebuggingInCode { file: &'static str, line: usize },
    /// `go.mod` has no usable `module` line.
    #[error("go.mod names no valid module; correct its `module` line")]
    NoGoModule,
    /// A Go module has no program where one is looked for.
    #[error(
        "found no `package main` beside go.mod or in cmd; if it is elsewhere, add a line like this to holdfast.toml: \
         image.build.build_command = \"go build -o app ./path/to/main\""
    )]
    NoGoProgram,
    /// The settings ask for a static site, but the project is a program.
    #[error(
        "`image.build.output_dir` is {directory:?}, but this project is a program and not a static site; remove that \
         line, or add a Dockerfile"
    )]
    OutputDirOfProgram { directory: String },
    /// A `Cargo.toml` cannot be parsed.
    #[error("{path} is not valid TOML: {}", .error.message())]
    InvalidToml { path: String, error: toml::de::Error },
    /// A Cargo project has only libraries.
    #[error(
        "Cargo.toml describes a library, which cannot run; add a src/main.rs, or use the folder of the app"
    )]
    NoRustBinary,
    /// A package cannot be built without the root of its workspace.
    #[error(
        "Cargo.toml takes values from its workspace; deploy the workspace's root, and name the binary in \
         `image.build.start_command` if there are several"
    )]
    CargoWorkspaceMember,
    /// A crate shows that Cargo alone does not make a server of the project.
    #[error("{path} depends on {name}, so {advice}")]
    UnsupportedCrate { path: String, name: &'static str, advice: &'static str },
    /// The macros of SQLx would need a database during the build.
    #[error(
        "SQLx checks queries against a database, which a build cannot reach; run `cargo sqlx prepare`, and commit .sqlx"
    )]
    UnpreparedSqlx,
    /// The settings choose Hugo for a project without its configuration.
    #[error("found no configuration of Hugo, such as hugo.toml; use the site's folder")]
    NoHugoConfig,
    /// The theme of a site is a submodule that has not been fetched.
    #[error(
        "the theme {path} is a Git submodule, and is empty; fetch it with `git submodule update --init --recursive`"
    )]
    EmptySubmodule { path: String },
    /// The theme of a site is not in the project.
    #[error(
        "the site's theme should be in {path}, which the project lacks; add the theme, or correct `theme`"
    )]
    NoHugoTheme { path: String },
    /// Hugo is to write to a place that cannot be served.
    #[error(
        "the site's output is {directory:?}; set `image.build.output_dir` to a plain folder such as \"public\""
    )]
    InvalidHugoOutput { directory: String },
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
    /// `manage.py` does not name the settings of a Django project.
    #[error("manage.py names no module in DJANGO_SETTINGS_MODULE; name one there, or add a Dockerfile")]
    NoDjangoSettings,
}
