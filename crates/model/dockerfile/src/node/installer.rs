//! The package manager of a project, and the instructions that install its dependencies.

use super::{lock::Lock, package::Package, shell::Manager};
use crate::{
    error::GenerateError,
    folder::resolve,
    source::Source,
    versions::{choose_version, tool_version, version_numbers},
};

/// The files beside a `package.json` that configure an installation.
const CONFIG_FILES: &str = ".npmrc .yarnrc .yarnrc.yml pnpm-workspace.yaml .pnpmfile.cjs bunfig.toml";
/// The directories beside a `package.json` that an installation reads.
const CONFIG_DIRECTORIES: &str = "patches .yarn/releases .yarn/plugins .yarn/patches";
/// The options of a project's own `npm install` without which its installation may fail.
const NPM_OPTIONS: [&str; 2] = ["--legacy-peer-deps", "--force"];

const PNPM_SETTINGS: &str = "\
# pnpm skips the install scripts that pnpm-workspace.yaml does not allow, instead of failing.
ENV pnpm_config_strict_dep_builds=false pnpm_config_verify_deps_before_run=false
";

/// A package manager in the version that suits one directory.
pub(super) struct Installer {
    pub manager: Manager,
    pub lock_file: Option<&'static str>,
    /// The instructions that provide the program. New versions of Node.js have no Corepack.
    pub setup: String,
    /// The command that installs all dependencies.
    pub install_all: String,
    /// The command that installs all dependencies but `devDependencies`.
    pub install_production: String,
    pub notes: Vec<String>,
}

/// Chooses the package manager of a directory, and reads its lock file.
///
/// `named` is the package manager with which the project's own scripts install.
pub(super) fn choose_lock(
    source: &Source<'_>,
    directory: &str,
    package: &Package,
    named: Option<Manager>,
) -> Result<Lock, GenerateError> {
    if let Some(name) = package.declared_manager() {
        let Some(manager) = Manager::named(name) else {
            return Err(GenerateError::UnsupportedPackageManager { name: name.to_owned() });
        };
        return Ok(Lock::read(source, directory, manager));
    }

    let mut locks = Vec::new();
    for manager in Manager::ALL {
        let lock = Lock::read(source, directory, manager);
        if lock.file.is_some() {
            locks.push(lock);
        }
    }

    // Among several lock files, the one that the scripts use wins, and then one that is up to date.
    locks.sort_by_key(|lock| (Some(lock.manager) != named, lock.is_outdated(package)));
    if let Some(lock) = locks.into_iter().next() {
        return Ok(lock);
    }

    let has_pnpm_file = source.has(&resolve(directory, "pnpm-workspace.yaml"));
    let usual = if has_pnpm_file { Manager::Pnpm } else { Manager::Npm };
    Ok(Lock::read(source, directory, named.unwrap_or(usual)))
}

impl Installer {
    /// Prepares the installation of `package`. `node_version` is the version of Node.js in the image.
    pub fn new(
        source: &Source<'_>,
        package: &Package,
        lock: &Lock,
        node_version: &str,
    ) -> Result<Self, GenerateError> {
        let manager = lock.manager;
        let program = manager.program();

        // A version that the project asks for takes precedence over those that suit its lock file.
        let tool_file_version = tool_version(source, &[program])?;
        let declared =
            package.pinned_version(program).or(tool_file_version.as_deref()).or(package.range(program));
        let range = declared.unwrap_or("*");
        let Some(version) = choose_version(range, suitable_majors(source, package, lock, node_version)?)
        else {
            return Err(GenerateError::UnknownPackageManagerVersion { range: range.to_owned(), program });
        };
        let major = version_numbers(&version)[0];

        let setup = match (manager, major) {
            // The npm that comes with Node.js is good enough, unless the project asks for a particular version.
            (Manager::Npm, ..12) if range.starts_with(['*', '>']) => String::new(),
            (Manager::Pnpm, _) => install_globally("pnpm", &version) + PNPM_SETTINGS,
            (Manager::Yarn, 2..) => {
                install_globally("@yarnpkg/cli-dist", &version) + "ENV YARN_NODE_LINKER=node-modules\n"
            }
            _ => install_globally(program, &version),
        };

        let mut notes = Vec::new();
        let mut install_all = match (manager, lock.file) {
            (_, None) => {
                notes.push(format!(
                    "there is no lock file, so versions can change between builds; `{program} install` writes one"
                ));
                format!("{program} install")
            }
            (Manager::Npm, Some(file)) if lock.is_outdated(package) => {
                notes.push(format!(
                    "{file} lacks dependencies, whose versions can change; `npm install` adds them"
                ));
                "npm install".into()
            }
            (Manager::Npm, _) => "npm ci".into(),
            (Manager::Yarn, _) if major >= 2 => "yarn install --immutable".into(),
            _ => format!("{program} install --frozen-lockfile"),
        };

        // npm 6 did not install peer dependencies, so its lock files lack them.
        if manager == Manager::Npm && lock.is_old() {
            install_all += " --legacy-peer-deps";
        }
        if manager == Manager::Npm && major >= 12 && package.0["allowScripts"].is_null() {
            notes.push(
                "npm 12 runs only the install scripts that `allowScripts` in package.json lists".into(),
            );
        }

        let install_production = match (manager, major) {
            (Manager::Npm, _) if version_numbers(node_version) < vec![16] => {
                format!("{install_all} --production")
            }
            (Manager::Npm, _) => format!("{install_all} --omit=dev"),
            (Manager::Yarn, 4..) => "yarn workspaces focus --all --production".into(),
            (Manager::Yarn, 2..) => install_all.clone(),
            (Manager::Bun, _) => format!("{install_all} --production"),
            _ => format!("{install_all} --prod"),
        };
        Ok(Self { manager, lock_file: lock.file, setup, install_all, install_production, notes })
    }

    /// Takes over what matters of the options with which the project's own scripts install.
    pub fn adopt_options(&mut self, options: &[String]) {
        for option in NPM_OPTIONS {
            if self.manager == Manager::Npm && options.iter().any(|it| it == option) {
                self.install_all += &format!(" {option}");
                self.install_production += &format!(" {option}");
            }
        }
    }

    /// The instructions that copy what the installation in `directory` reads of that directory.
    pub fn copy_inputs(&self, source: &Source<'_>, directory: &str) -> String {
        let mut files = vec![resolve(directory, "package.json")];
        for name in CONFIG_FILES.split(' ').chain(self.lock_file) {
            let path = resolve(directory, name);
            if source.has(&path) {
                files.push(path);
            }
        }

        let mut instructions = format!("COPY --chown=node:node {} {directory}/\n", files.join(" "));
        for name in CONFIG_DIRECTORIES.split(' ') {
            let path = resolve(directory, name);
            if source.has(&path) {
                instructions += &format!("COPY --chown=node:node {path} {path}\n");
            }
        }
        instructions
    }
}

/// The instruction that provides a package manager which only the project's scripts call.
pub(super) fn setup_for_scripts(manager: Manager) -> String {
    match manager {
        Manager::Npm => String::new(),
        Manager::Pnpm => install_globally("pnpm", "10"),
        Manager::Yarn | Manager::Bun => install_globally(manager.program(), "1"),
    }
}

/// The major versions of the package manager that suit the project, with the preferred one first.
fn suitable_majors(
    source: &Source<'_>,
    package: &Package,
    lock: &Lock,
    node_version: &str,
) -> Result<&'static str, GenerateError> {
    Ok(match lock.manager {
        Manager::Npm => "11 10 12",
        Manager::Bun => "1",

        // A lock file has `__metadata` since Yarn 2, and its `version: 6` means Yarn 3.
        Manager::Yarn if lock.text.contains("__metadata:\n  version: 6") => "3",
        Manager::Yarn if lock.text.contains("__metadata:") || source.has(".yarnrc.yml") => "4",
        Manager::Yarn => "1",

        Manager::Pnpm if lock.is_old() => "7",
        Manager::Pnpm if lock.format().first() == Some(&6) => "8",
        Manager::Pnpm => {
            // pnpm 11 needs Node.js 22, and no longer reads the settings of pnpm 10.
            let needs_pnpm_10 = version_numbers(node_version) < vec![22]
                || package.0["pnpm"].is_object()
                || source.text("pnpm-workspace.yaml")?.contains("BuiltDependencies");
            if needs_pnpm_10 { "10" } else { "12 11 10" }
        }
    })
}

fn install_globally(name: &str, version: &str) -> String {
    // `--force` replaces the Yarn that the image may have.
    format!("RUN npm install --global --force {name}@{version} && rm -rf ~/.npm\n")
}
