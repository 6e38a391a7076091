//! Builds the frontend of a project in another language, such as Laravel with Vite.
//!
//! A template uses the pieces in one of two ways. If the build needs only Node.js, it takes [`Assets::stage`] and
//! [`Assets::build_instructions`], and copies the result from `/app` of the stage `assets`. If the build also calls the
//! other language, it takes [`Assets::runtime_stage`], and continues a stage of its own with [`Assets::add_runtime`] and
//! [`Assets::install_instructions`].

use crate::{
    error::GenerateError,
    node_packages::{Installer, Package},
    settings::Settings,
    source::Source,
    syntax::{ARGS_COMMENT, copy_for_install, run_build},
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
    installer: Installer,
    install_files: Vec<&'static str>,
}

impl Assets {
    /// Returns `None` if the project has no `package.json`, or no script that builds.
    pub fn detect(source: &Source<'_>) -> Result<Option<Self>, GenerateError> {
        if !source.has("package.json") {
            return Ok(None);
        }
        let text = source.text("package.json")?;
        let package = Package(serde_json::from_str(&text).map_err(GenerateError::InvalidPackageJson)?);
        let Some(script) = BUILD_SCRIPTS.into_iter().find(|name| package.script(name).is_some()) else {
            return Ok(None);
        };

        let version = NODE.version(source, package.range("node"))?;
        let installer = Installer::detect(source, &package, &version)?;
        let mut install_files = source.existing_paths("package.json .npmrc .yarnrc.yml pnpm-workspace.yaml");
        install_files.extend(installer.lock_file);

        Ok(Some(Self {
            description: format!("{} on Node.js {version}", installer.program),
            build_command: format!("{} run {script}", installer.program),
            image: NODE.image(&version),
            installer,
            install_files,
        }))
    }

    /// Begins the stage `assets`, in which the user `node` has the dependencies in `/app`.
    pub fn stage(&self) -> String {
        format!(
            "FROM {} AS assets\n{}RUN install -d -o node -g node /app\nUSER node\nWORKDIR /app\n{}",
            self.image,
            self.installer.setup,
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
        format!(
            "COPY --from=node /usr/local /opt/node\nENV PATH=$PATH:/opt/node/bin\n{}",
            self.installer.setup
        )
    }

    /// The instructions that install the dependencies in the working directory. `user` runs them, and needs a home.
    pub fn install_instructions(&self, user: &str) -> String {
        copy_for_install(user, &self.install_files) + &self.installer.install_all
    }
}
