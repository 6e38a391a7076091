//! Builds the frontend of a project in another language, such as Laravel with Vite.
//!
//! A template uses the pieces in one of two ways. If the build needs only Node.js, it takes [`Assets::stage`] and
//! [`Assets::build_instructions`], and copies the result from `/app` of the stage `assets`. If the build also calls the
//! other language, it takes [`Assets::runtime_stage`], and continues a stage of its own with [`Assets::add_runtime`] and
//! [`Assets::install_instructions`].

use super::{build::Build, database::Database, dependencies::Dependencies, project::Project};
use crate::{
    error::GenerateError,
    settings::Settings,
    source::Source,
    syntax::{ARGS_COMMENT, run_build},
    versions::NODE,
};

/// The names of the scripts that build a frontend, with the preferred one first. Laravel Mix uses the last two.
const BUILD_SCRIPTS: [&str; 3] = ["build", "production", "prod"];

/// The frontend in the `package.json` of a project.
pub(crate) struct Assets {
    /// The tools, as in `npm on Node.js 24`.
    pub description: String,
    /// The script that builds the frontend, as in `npm run build`.
    pub build_command: String,
    image: String,
    /// The instructions that provide the package manager.
    setup: String,
    /// The instructions that install the dependencies, in which `node` is the user.
    install: String,
}

impl Assets {
    /// Returns `None` if the project has no `package.json`, or no script that builds.
    pub fn detect(source: &Source<'_>) -> Result<Option<Self>, GenerateError> {
        if !source.has("package.json") {
            return Ok(None);
        }
        let project = Project::at_root(source)?;
        let Some(name) = BUILD_SCRIPTS.into_iter().find(|name| project.package.script(name).is_some()) else {
            return Ok(None);
        };
        Ok(Some(Self::with_script(&project, name)?))
    }

    /// The tools in the project's `package.json`, for a build that calls them itself and may have no script.
    pub fn tools(source: &Source<'_>) -> Result<Self, GenerateError> {
        Self::with_script(&Project::at_root(source)?, BUILD_SCRIPTS[0])
    }

    fn with_script(project: &Project<'_>, name: &str) -> Result<Self, GenerateError> {
        // The settings of the source are for the other language.
        let dependencies = Dependencies::plan(project, &format!("npm run {name}"), &Settings::default())?;
        let manager = dependencies.installer.manager;
        let version = &dependencies.version.number;

        let call = format!("{} run {name}", manager.program());
        let installed = dependencies.installed_directories();
        let build = Build::plan(project, manager, &installed, Some(&call), &Database::default());
        let build_command = match build.script() {
            Some(script) if script != call => format!("export PATH=$PWD/node_modules/.bin:$PATH && {script}"),
            _ => call,
        };

        Ok(Self {
            description: format!("{} on Node.js {version}", manager.program()),
            build_command,
            image: NODE.image(version),
            setup: dependencies.setup(),
            install: dependencies.copy_inputs() + &dependencies.install_all(),
        })
    }

    /// Begins the stage `assets`, in which the user `node` has the dependencies in `/app`.
    pub fn stage(&self) -> String {
        format!(
            "FROM {} AS assets\n{}RUN install -d -o node -g node /app\nUSER node\nWORKDIR /app\n{}",
            self.image,
            self.setup,
            self.install_instructions("node")
        )
    }

    /// The instructions that follow [`Self::stage`]. They declare the build arguments, copy the source, and build.
    pub fn build_instructions(&self, settings: &Settings) -> String {
        let build = run_build(settings, &[], &self.build_command);
        format!("{ARGS_COMMENT}COPY --chown=node:node . .\n{build}\n")
    }

    /// The stage `node`, from which [`Self::add_runtime`] copies.
    pub fn runtime_stage(&self) -> String {
        format!("FROM {} AS node\n", self.image)
    }

    /// The instructions that add Node.js and the package manager to a stage that is based on Debian. They need root.
    pub fn add_runtime(&self) -> String {
        format!("COPY --from=node /usr/local /opt/node\nENV PATH=$PATH:/opt/node/bin\n{}", self.setup)
    }

    /// The instructions that install the dependencies in the working directory. `user` runs them, and needs a home.
    pub fn install_instructions(&self, user: &str) -> String {
        self.install.replace("--chown=node:node", &format!("--chown={user}:{user}"))
    }
}
