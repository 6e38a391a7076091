//! Recognises a project that has no Dockerfile, and writes a Dockerfile for it.
//!
//! - A value from the project reaches the text only as a number, a checked word or a JSON string.
//! - The text has no heredocs, `--link` or bind mounts, so that Buildah 1.28 builds it correctly.
//! - The source is copied as late as possible, because Buildah commits an image for each instruction after a change.

mod error;
mod folder;
mod generated;
mod settings;
mod source;
mod syntax;
mod versions;

mod go;
mod nginx;
mod node;
mod node_packages;
mod python;

pub use error::GenerateError;
pub use folder::{Entry, FILE_BYTES, Folder, Parent, ReadError, resolve};
pub use generated::{GENERATED_HEADER, Generated, Needs, Start};
pub use settings::{Answer, Choice, DeployedImage, Question, SettingKey, Settings};
pub use syntax::{PORT, declare_build_args, with_exec};

use source::Source;

/// The names of files whose presence suggests a project for [`generate_dockerfile`].
pub const PROJECT_FILES: &[&str] =
    &["go.mod", "pyproject.toml", "requirements.txt", "Pipfile", "manage.py", "package.json", "index.html"];

/// The `.dockerignore` for a generated Dockerfile. It keeps `dist` and `build`, where some projects have sources.
pub const DEFAULT_IGNORE: &str = "\
**/.git
**/.env
**/.env.*
!.env.production
**/node_modules
**/.venv
**/__pycache__
venv
db.sqlite3
.astro
.next
.svelte-kit
.pnp.*
.yarn/cache
.yarn/unplugged
.yarn/install-state.gz
.dockerignore
Dockerfile
holdfast.toml
";

/// Projects in these languages often have a `package.json` or an `index.html` too, which is not the app.
const OTHER_LANGUAGES: &str =
    "Gemfile composer.json index.php Cargo.toml mix.exs pom.xml build.gradle build.gradle.kts deno.json";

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
    let source = Source::open(folder, directory, settings)?;
    if let Some(file) = source.existing_paths(OTHER_LANGUAGES).first() {
        return Err(GenerateError::OtherLanguage { file });
    }

    // The first of `PROJECT_FILES` that exists decides the kind of project.
    let mut generated = match PROJECT_FILES.iter().copied().find(|name| source.has(name)) {
        Some("package.json") => return node::generate(&source),
        Some("index.html") => nginx::static_folder(&source),
        Some("go.mod") => go::generate(&source)?,
        // All other project files belong to Python.
        Some(_) => return python::generate(&source),
        None => return Err(GenerateError::NoProject),
    };

    // A Node.js project has returned above. Another project may still have a `package.json`, usually for its frontend.
    if source.has("package.json") {
        generated.notes.push(
            "package.json is not built; to add a stage for it, run `holdfast init --dockerfile`".into(),
        );
    }
    Ok(generated)
}

#[cfg(test)]
mod tests;
