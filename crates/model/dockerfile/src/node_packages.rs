//! A `package.json`, and the package manager that installs it.

use super::{
    error::GenerateError,
    source::Source,
    versions::{choose_version, tool_version, version_numbers},
};
use serde_json::Value;

pub(super) struct Package(pub Value);

impl Package {
    pub fn script(&self, name: &str) -> Option<&str> {
        self.0["scripts"][name].as_str()
    }

    pub fn has(&self, dependency: &str) -> bool {
        self.0["dependencies"][dependency].is_string() || self.0["devDependencies"][dependency].is_string()
    }

    /// The versions that `engines` or `devEngines` allows for a runtime or a package manager.
    pub fn range(&self, name: &str) -> Option<&str> {
        self.development_range(name).or(self.0["engines"][name].as_str())
    }

    fn development_range(&self, name: &str) -> Option<&str> {
        for entry in self.0["devEngines"].as_object()?.values() {
            // An entry is one engine, or a list of them.
            let engines = match entry {
                Value::Array(engines) => engines.as_slice(),
                engine => std::slice::from_ref(engine),
            };
            if let Some(engine) = engines.iter().find(|engine| engine["name"] == name) {
                return engine["version"].as_str();
            }
        }
        None
    }

    /// The name and the version in `packageManager`, without the checksum that may follow them.
    fn pinned_manager(&self) -> Option<(&str, &str)> {
        let declared = self.0["packageManager"].as_str()?;
        declared.split('+').next()?.split_once('@')
    }

    /// Whether the installation reads more of the project than its lists of dependencies.
    pub fn install_needs_source(&self, source: &Source<'_>) -> Result<bool, GenerateError> {
        let ranges = format!("{}{}", self.0["dependencies"], self.0["devDependencies"]);
        Ok(["preinstall", "install", "postinstall"].iter().any(|name| self.script(name).is_some())
            || ["\"file:", "\"link:", "\"workspace:"].iter().any(|scheme| ranges.contains(scheme))
            || self.has("prisma")
            || !self.0["workspaces"].is_null()
            || source.text("pnpm-workspace.yaml")?.lines().any(|line| line.starts_with("packages:")))
    }
}

pub(super) struct Installer {
    pub program: &'static str,
    pub lock_file: Option<&'static str>,
    /// The instructions that provide the program. New versions of Node.js have no Corepack.
    pub setup: String,
    pub install_all: String,
    pub install_production: String,
}

const LOCK_FILES: [(&str, &str); 3] =
    [("pnpm", "pnpm-lock.yaml"), ("yarn", "yarn.lock"), ("npm", "package-lock.json npm-shrinkwrap.json")];

impl Installer {
    /// Detects a project's package manager and its version, and prepares the instructions that install dependencies.
    /// `node_version` is the version of Node.js in the image.
    pub fn detect(source: &Source<'_>, package: &Package, node_version: &str) -> Result<Self, GenerateError> {
        let name = manager_name(source, package);
        let Some((program, lock_files)) = LOCK_FILES.into_iter().find(|(program, _)| *program == name) else {
            return Err(GenerateError::UnsupportedPackageManager { name: name.to_owned() });
        };
        let lock_file = source.existing_paths(lock_files).first().copied();

        // The lock file only hints at the version, so an unreadable one is treated as empty.
        let lock = lock_file.and_then(|name| source.text(name).ok()).unwrap_or_default();

        // List the major versions of the package manager that suit the project, with the preferred one first. A lock
        // file has `__metadata` since Yarn 2, and its `version: 6` means Yarn 3.
        let suitable_majors = match program {
            "npm" => "11 10 12",
            "yarn" if lock.contains("__metadata:\n  version: 6") => "3",
            "yarn" if lock.contains("__metadata:") || source.has(".yarnrc.yml") => "4",
            "yarn" => "1",
            _ => suitable_pnpm_majors(source, package, &lock, node_version)?,
        };

        // A version that the project asks for takes precedence over that list.
        let tool_file_version = tool_version(source, &[program])?;
        let pinned_version = package.pinned_manager().map(|(_, version)| version);
        let range = pinned_version.or(tool_file_version.as_deref()).or(package.range(program)).unwrap_or("*");
        let version = choose_version(range, suitable_majors).ok_or_else(|| {
            GenerateError::UnknownPackageManagerVersion { range: range.to_owned(), program }
        })?;
        let major = version_numbers(&version)[0];

        let is_open_range = range.starts_with(['*', '>']);
        let setup = match (program, major) {
            // The npm that comes with Node.js is good enough, unless the project asks for a particular version.
            ("npm", ..12) if is_open_range => String::new(),
            ("pnpm", _) => install_globally("pnpm", &version) + PNPM_SETTINGS,
            ("yarn", 2..) => {
                install_globally("@yarnpkg/cli-dist", &version) + "ENV YARN_NODE_LINKER=node-modules\n"
            }
            _ => install_globally(program, &version),
        };

        let install = match (program, major) {
            _ if lock_file.is_none() => format!("{program} install"),
            ("npm", _) => "npm ci".into(),
            ("yarn", 2..) => "yarn install --immutable".into(),
            _ => format!("{program} install --frozen-lockfile"),
        };
        let install_production = match (program, major) {
            ("npm", _) => format!("{install} --omit=dev"),
            ("yarn", 4..) => "yarn workspaces focus --all --production".into(),
            ("yarn", 2..) => install.clone(),
            _ => format!("{install} --prod"),
        };

        Ok(Self {
            program,
            lock_file,
            setup,
            install_all: run_install(package, &install),
            install_production: run_install(package, &install_production),
        })
    }
}

/// Returns the major versions of pnpm that suit a project, with the preferred one first. `lock` is the text of the
/// project's lock file.
fn suitable_pnpm_majors(
    source: &Source<'_>,
    package: &Package,
    lock: &str,
    node_version: &str,
) -> Result<&'static str, GenerateError> {
    if lock.starts_with("lockfileVersion: '6") {
        return Ok("8");
    }

    // pnpm 11 needs Node.js 22, and no longer reads the settings of pnpm 10.
    let is_node_too_old = version_numbers(node_version) < vec![22];
    let needs_pnpm_10 = is_node_too_old
        || package.0["pnpm"].is_object()
        || source.text("pnpm-workspace.yaml")?.contains("BuiltDependencies");
    Ok(if needs_pnpm_10 { "10" } else { "12 11 10" })
}

/// The package manager that the project declares, or else the one whose lock file it has.
fn manager_name<'a>(source: &Source<'_>, package: &'a Package) -> &'a str {
    if let Some((name, _)) = package.pinned_manager() {
        return name;
    }
    if let Some(name) = package.0["devEngines"]["packageManager"]["name"].as_str() {
        return name;
    }

    for (name, lock_files) in LOCK_FILES {
        if !source.existing_paths(lock_files).is_empty() {
            return name;
        }
    }
    if source.existing_paths("bun.lock bun.lockb").is_empty() { "npm" } else { "bun" }
}

fn install_globally(name: &str, version: &str) -> String {
    // `--force` replaces the Yarn that the image may have.
    format!("RUN npm install --global --force {name}@{version} && rm -rf ~/.npm\n")
}

/// The instruction that runs a command which installs dependencies, and leaves no caches in the image.
fn run_install(package: &Package, command: &str) -> String {
    // The `prepare` script usually installs Git hooks, with a tool that production does not have.
    // Without `--force`, npm refuses a project whose `devEngines` names another package manager.
    let prepare =
        if package.script("prepare").is_some() { "npm pkg delete --force scripts.prepare && " } else { "" };
    format!("RUN {prepare}{command} && rm -rf ~/.npm ~/.cache ~/.yarn\n")
}

const PNPM_SETTINGS: &str = "\
# pnpm skips the install scripts that pnpm-workspace.yaml does not allow, instead of failing.
ENV pnpm_config_strict_dep_builds=false pnpm_config_verify_deps_before_run=false
";
