//! The layers that hold the dependencies. They read no source, so a changed line leaves them in the cache.

use super::{
    build::INSTALL_SCRIPTS,
    installer::{Installer, choose_lock, setup_for_scripts},
    lock::Lock,
    package::Package,
    project::Project,
    scripts::{self, Command},
    shell::{Action, Call, Manager},
    version::{self, LockedPackage, Version},
};
use crate::{error::GenerateError, folder::resolve, settings::Settings, syntax::is_word};
use std::collections::BTreeSet;

/// The folders with dependencies of their own that are installed outside a workspace.
const SUBPROJECTS_MAX: usize = 8;
const CLEAN_CACHES: &str = "rm -rf ~/.npm ~/.cache ~/.yarn ~/.bun";

/// How the dependencies of a project are installed.
pub(super) struct Dependencies<'a> {
    project: &'a Project<'a>,
    pub version: Version,
    pub lock: Lock,
    pub installer: Installer,
    pub subprojects: Vec<Subproject>,
    /// The package managers that the project's scripts call.
    called_managers: BTreeSet<Manager>,
}

/// A folder with a `package.json` of its own that the project's scripts use, such as a frontend.
pub(super) struct Subproject {
    /// Its directory, relative to the root.
    pub path: String,
    pub package: Package,
    installer: Installer,
}

impl<'a> Dependencies<'a> {
    /// Plans the installation for a project that runs `script` to build and to start.
    pub fn plan(project: &'a Project<'a>, script: &str, settings: &Settings) -> Result<Self, GenerateError> {
        let mut commands = scripts::commands(project, script);
        for name in INSTALL_SCRIPTS {
            commands.extend(scripts::commands(project, project.package.script(name).unwrap_or_default()));
        }

        let own_install = OwnInstall::find(&commands, ".");
        let lock = choose_lock(project.root, ".", &project.root_package, own_install.manager)?;
        let folders = subproject_folders(project, &commands)?;

        let mut packages = vec![LockedPackage { package: &project.package, lock: &lock }];
        packages.extend(folders.iter().map(|it| LockedPackage { package: &it.package, lock: &it.lock }));
        let version = version::choose(project, &packages, settings)?;

        let mut installer = Installer::new(project.root, &project.root_package, &lock, &version.number)?;
        installer.adopt_options(&own_install.options);

        let mut subprojects = Vec::new();
        for SubprojectFolder { path, package, lock, install_options } in folders {
            let mut installer = Installer::new(project.root, &package, &lock, &version.number)?;
            installer.adopt_options(&install_options);
            subprojects.push(Subproject { path, package, installer });
        }

        let called_managers =
            commands.iter().filter_map(|command| Manager::named(command.program())).collect();
        Ok(Self { project, version, lock, installer, subprojects, called_managers })
    }

    /// Adds the package managers that a script calls to those that the image has.
    pub fn provide_for(&mut self, script: &str) {
        let commands = scripts::commands(self.project, script);
        self.called_managers.extend(commands.iter().filter_map(|command| Manager::named(command.program())));
    }

    /// The directories of the installed packages relative to the app, each after those that it needs.
    pub fn installed_directories(&self) -> Vec<String> {
        let project = self.project;
        let mut paths: Vec<&str> = Vec::new();
        if project.is_root() {
            paths.extend(project.members.iter().map(|member| member.path.as_str()));
        } else {
            paths.push(".");
            paths.extend(project.needed_members().iter().map(|member| member.path.as_str()));
        }
        paths.extend(self.subprojects.iter().map(|subproject| subproject.path.as_str()));
        paths.push(&project.path);
        paths.into_iter().map(|path| project.path_from_app(path)).collect()
    }

    /// The instructions that provide the package managers. They need root.
    pub fn setup(&self) -> String {
        let mut instructions = self.installer.setup.clone();
        let mut provided = BTreeSet::from([self.installer.manager]);
        for Subproject { installer, .. } in &self.subprojects {
            if provided.insert(installer.manager) {
                instructions += &installer.setup;
            }
        }
        for manager in self.called_managers.difference(&provided) {
            instructions += &setup_for_scripts(*manager);
        }
        instructions
    }

    /// The instructions that copy what the installation at the root reads.
    pub fn copy_inputs(&self) -> String {
        let mut instructions =
            "# The dependencies are installed again only when these files change.\n".to_owned();
        instructions += &self.installer.copy_inputs(self.project.root, ".");

        let packages = self.copied_packages();
        for CopiedPackage { path, .. } in &packages[1..] {
            instructions += &format!("COPY --chown=node:node {path}/package.json {path}/\n");
        }
        for copied in &packages {
            instructions += &self.copy_local_dependencies(copied);
        }
        instructions
    }

    /// The instructions that install all dependencies, also those of the subprojects.
    pub fn install_all(&self) -> String {
        let mut command = self.installer.install_all.clone();
        if self.installs_only_needed() {
            for CopiedPackage { path, .. } in self.copied_packages() {
                command +=
                    &format!(" --filter {}", if path == "." { ".".into() } else { format!("./{path}") });
            }
        }
        let mut instructions = run_install(&self.copied_packages(), &command);

        for Subproject { path, package, installer } in &self.subprojects {
            let copied = CopiedPackage { path, package };
            instructions += &installer.copy_inputs(self.project.root, path);
            instructions += &self.copy_local_dependencies(&copied);
            instructions += &run_install(&[copied], &format!("cd {path} && {}", installer.install_all));
        }
        instructions
    }

    /// The instruction that installs the dependencies of the root without `devDependencies`.
    pub fn install_production(&self) -> String {
        run_install(&self.copied_packages(), &self.installer.install_production)
    }

    /// pnpm installs a part of a workspace. The others compare all members with the lock file.
    fn installs_only_needed(&self) -> bool {
        self.installer.manager == Manager::Pnpm && !self.project.is_root()
    }

    /// The packages that the installation at the root sees, with the root first.
    fn copied_packages(&self) -> Vec<CopiedPackage<'_>> {
        let project = self.project;
        let linked_members = project.linked_members();
        let mut packages = vec![CopiedPackage { path: ".", package: &project.root_package }];
        for member in &project.members {
            let is_needed =
                member.path == project.path || linked_members.iter().any(|it| it.path == member.path);
            if is_needed || !self.installs_only_needed() {
                packages.push(CopiedPackage { path: &member.path, package: &member.package });
            }
        }
        packages
    }

    /// The instructions that copy the dependencies which a package names by their paths.
    fn copy_local_dependencies(&self, copied: &CopiedPackage<'_>) -> String {
        let mut instructions = String::new();
        for dependency in copied.package.dependencies() {
            let Some(("file" | "link" | "portal", path)) = dependency.range.split_once(':') else { continue };
            let path = resolve(copied.path, path);
            let is_inside =
                is_word(&path) && !path.starts_with('/') && !path.starts_with("..") && path != ".";
            if !is_inside || self.project.members.iter().any(|member| member.path == path) {
                continue;
            }

            // Composer installs `vendor` in the image, and the one in the user's folder is no part of the build.
            let is_from_composer = path.starts_with("vendor/") && self.project.root.has("composer.json");
            if !is_from_composer && self.project.root.has(&path) {
                instructions += &format!("COPY --chown=node:node {path} {path}\n");
            }
        }
        instructions
    }
}

/// A package whose `package.json` is in the image during an installation.
struct CopiedPackage<'a> {
    /// Its directory, relative to the root.
    path: &'a str,
    package: &'a Package,
}

/// How the project's own scripts install the dependencies of a directory.
#[derive(Default)]
struct OwnInstall {
    manager: Option<Manager>,
    options: Vec<String>,
}

impl OwnInstall {
    fn find(commands: &[Command], directory: &str) -> Self {
        for command in commands.iter().filter(|command| command.directory == directory) {
            if let Some(Call { action: Action::Install(options), .. }) = Call::parse(&command.words) {
                return Self { manager: Manager::named(command.program()), options };
            }
        }
        Self::default()
    }
}

/// A [`Subproject`] before the version of Node.js is known.
struct SubprojectFolder {
    path: String,
    package: Package,
    lock: Lock,
    install_options: Vec<String>,
}

fn subproject_folders(
    project: &Project<'_>,
    commands: &[Command],
) -> Result<Vec<SubprojectFolder>, GenerateError> {
    let mut folders = Vec::new();
    for directory in used_directories(commands) {
        let Some(path) = project.path_from_root(&directory) else { continue };
        let Some(package) = project.package_at(&directory) else { continue };
        let is_installed = path == "." || project.members.iter().any(|member| member.path == path);
        if is_installed || package.dependencies().is_empty() {
            continue;
        }
        if folders.len() == SUBPROJECTS_MAX {
            return Err(GenerateError::TooManyPackages { max: SUBPROJECTS_MAX });
        }

        let own_install = OwnInstall::find(commands, &directory);
        let lock = choose_lock(project.root, &path, &package, own_install.manager)?;
        let package = Package::clone(&package);
        folders.push(SubprojectFolder { path, package, lock, install_options: own_install.options });
    }
    Ok(folders)
}

/// The directories in which commands run, and the top directories of the files that they run.
pub(super) fn used_directories(commands: &[Command]) -> BTreeSet<String> {
    let mut directories = BTreeSet::new();
    for command in commands {
        directories.insert(command.directory.clone());
        if let Some((top, _)) = command.file().unwrap_or_default().split_once('/') {
            directories.insert(top.to_owned());
        }
    }
    directories
}

/// The instruction that installs without the project's own install scripts, and leaves no caches in the image.
fn run_install(packages: &[CopiedPackage<'_>], command: &str) -> String {
    let mut files = Vec::new();
    for CopiedPackage { path, package } in packages {
        if INSTALL_SCRIPTS.iter().any(|name| package.script(name).is_some()) {
            files.push(format!("./{}", resolve(path, "package.json")));
        }
    }
    if files.is_empty() {
        return format!("RUN {command} && {CLEAN_CACHES}\n");
    }

    // `--ignore-scripts` would also skip the scripts of the dependencies, which build their native modules.
    let program = "for (const f of process.argv.slice(1)) \
                   fs.writeFileSync(f, JSON.stringify({ ...require(f), scripts: {} }))";
    format!(
        "# The project's own install scripts may read its source, so they run after that is copied.\n\
         RUN node -e '{program}' {} \\\n    && {command} && {CLEAN_CACHES}\n",
        files.join(" ")
    )
}
