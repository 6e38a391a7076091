//! Recognises a project that has no Dockerfile, and writes a Dockerfile for it.
//!
//! - A value from the project reaches the text only as a number, a checked word or a JSON string.
//! - The text has no heredocs, `--link` or bind mounts, so that Buildah 1.28 builds it correctly.
//! - The source is copied as late as possible, because Buildah commits an image for each instruction after a change.

mod code_files;
mod error;
mod folder;
mod generated;
mod ignore;
mod postgres;
mod settings;
mod source;
mod sqlite;
mod syntax;
mod versions;
mod written_files;

mod compiled;
mod go;
mod hugo;
mod nginx;
mod node;
mod php;
mod python;
mod rust;

mod language;

pub use error::GenerateError;
pub use folder::{Entry, FILE_BYTES, Folder, LARGE_FILE_BYTES, Parent, ReadError, resolve};
pub use generated::{GENERATED_HEADER, Generated, Needs, OwnImage, Start};
pub use ignore::ignore_rules_below;
pub use nginx::served_folder;
pub use postgres::{PostgresPart, UrlForm};
pub use settings::{Answer, Choice, DeployedImage, Question, SettingKey, Settings};
pub use sqlite::database_path;
pub use syntax::{BROWSER_PREFIXES, PORT, declare_build_args, is_for_browsers, with_exec};

/// The names of files whose presence suggests a project for [`generate_dockerfile`], which may still refuse it.
pub const PROJECT_FILES: &[&str] = &[
    "go.mod",
    "pyproject.toml",
    "requirements.txt",
    "Pipfile",
    "manage.py",
    "composer.json",
    "index.php",
    "package.json",
    "Cargo.toml",
    "hugo.toml",
    "hugo.yaml",
    "config.toml",
    "index.html",
    "Gemfile",
    "_config.yml",
    "pom.xml",
    "build.gradle",
    "build.gradle.kts",
    "mix.exs",
    "deno.json",
];

/// The `.dockerignore` for a generated Dockerfile. It keeps `dist` and `build`, where some projects have sources.
pub const DEFAULT_IGNORE: &str = "\
**/.git
**/.env
**/.env.*
!**/.env.production
**/node_modules
**/.venv
**/__pycache__
venv
db.sqlite3
target/debug
target/release
**/.angular
**/.astro
**/.next
**/.nuxt
**/.output
**/.svelte-kit
**/.turbo
.pnp.*
.yarn/cache
.yarn/unplugged
.yarn/install-state.gz
.dockerignore
Dockerfile
holdfast.toml
";

/// The `.dockerignore` for one generated Dockerfile: [`DEFAULT_IGNORE`], and the rules that its template adds.
pub fn default_ignore(dockerfile: &str) -> String {
    DEFAULT_IGNORE.to_owned() + &ignore::added_rules(dockerfile)
}

/// The part of [`default_ignore`] that also applies to a project with its own ignore file: the rules for files of
/// variables, and those that the template adds.
pub fn secrets_ignore(dockerfile: &str) -> String {
    let mut rules = String::new();
    for rule in DEFAULT_IGNORE.lines().filter(|rule| rule.contains("/.env")) {
        rules += &format!("{rule}\n");
    }
    rules + &ignore::added_rules(dockerfile)
}

/// Generates a Dockerfile for the project in `directory`. That path is relative to `folder`, and is empty if the
/// project is the folder itself.
///
/// # Errors
/// Fails if the kind of project is not recognised. The message says which files were looked for, and what to do.
pub fn generate_dockerfile(
    folder: &dyn Folder,
    directory: &str,
    settings: &Settings,
) -> Result<Generated, GenerateError> {
    language::generate(folder, directory, settings)
}

#[cfg(test)]
mod tests;
