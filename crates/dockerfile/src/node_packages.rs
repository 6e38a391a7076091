//! A `package.json`, and the package manager that installs it.

use super::{
    source::Source,
    versions::{choose, numbers, tool_version},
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
        let kinds = self.0["devEngines"].as_object().into_iter().flat_map(|all| all.values());
        let mut engines = kinds.flat_map(|it| it.as_array().map_or(std::slice::from_ref(it), Vec::as_slice));
        let development = engines.find(|it| it["name"] == name).and_then(|it| it["version"].as_str());
        development.or(self.0["engines"][name].as_str())
    }

    /// Whether the installation reads more of the project than its lists of dependencies.
    pub fn install_needs_source(&self, source: &Source<'_>) -> Result<bool, String> {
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
    pub fn detect(source: &Source<'_>, package: &Package, node: &str) -> Result<Self, String> {
        let pinned =
            package.0["packageManager"].as_str().and_then(|it| it.split('+').next()?.split_once('@'));
        let name = pinned
            .map(|(name, _)| name)
            .or(package.0["devEngines"]["packageManager"]["name"].as_str())
            .or(LOCK_FILES.iter().find(|(_, files)| !source.present(files).is_empty()).map(|(name, _)| *name))
            .unwrap_or(if source.present("bun.lock bun.lockb").is_empty() { "npm" } else { "bun" });
        let Some((program, lock_files)) = LOCK_FILES.into_iter().find(|(known, _)| *known == name) else {
            return Err(format!(
                "the package manager {name:?} is not supported; use npm, pnpm or Yarn, or add a Dockerfile"
            ));
        };
        let lock_file = source.present(lock_files).first().copied();
        // A lock file that is too large to read gives no hint about the version.
        let lock = lock_file.and_then(|name| source.text(name).ok()).unwrap_or_default();
        let majors = match program {
            "npm" => "11 10 12",
            "yarn" if lock.contains("__metadata:\n  version: 6") => "3",
            "yarn" if lock.contains("__metadata:") || source.has(".yarnrc.yml") => "4",
            "yarn" => "1",
            _ if lock.starts_with("lockfileVersion: '6") => "8",
            // pnpm 11 needs Node.js 22, and no longer reads the settings of pnpm 10.
            _ if numbers(node) < vec![22] || package.0["pnpm"].is_object() => "10",
            _ if source.text("pnpm-workspace.yaml")?.contains("BuiltDependencies") => "10",
            _ => "12 11 10",
        };
        let tool = tool_version(source, &[program])?;
        let range =
            pinned.map(|(_, version)| version).or(tool.as_deref()).or(package.range(program)).unwrap_or("*");
        let version = choose(range, majors).ok_or_else(|| {
            format!("{range:?} is not a version of {program}; correct `packageManager` in package.json")
        })?;
        let major = numbers(&version)[0];

        // `--force` replaces the Yarn that the image may have.
        let global = |name| format!("RUN npm install --global --force {name}@{version} && rm -rf ~/.npm\n");
        let setup = match (program, major) {
            ("npm", ..12) if range.starts_with(['*', '>']) => String::new(),
            ("pnpm", _) => global("pnpm") + PNPM_SETTINGS,
            ("yarn", 2..) => global("@yarnpkg/cli-dist") + "ENV YARN_NODE_LINKER=node-modules\n",
            _ => global(program),
        };
        let install = match (program, major) {
            _ if lock_file.is_none() => format!("{program} install"),
            ("npm", _) => "npm ci".into(),
            ("yarn", 2..) => "yarn install --immutable".into(),
            _ => format!("{program} install --frozen-lockfile"),
        };
        let production = match (program, major) {
            ("npm", _) => format!("{install} --omit=dev"),
            ("yarn", 4..) => "yarn workspaces focus --all --production".into(),
            ("yarn", 2..) => install.clone(),
            _ => format!("{install} --prod"),
        };
        // The `prepare` script usually installs Git hooks, with a tool that production does not have.
        // Without `--force`, npm refuses a project whose `devEngines` names another package manager.
        let prepare = package.script("prepare").map_or("", |_| "npm pkg delete --force scripts.prepare && ");
        let run = |command| format!("RUN {prepare}{command} && rm -rf ~/.npm ~/.cache ~/.yarn\n");
        Ok(Self { program, lock_file, setup, install_all: run(install), install_production: run(production) })
    }
}

const PNPM_SETTINGS: &str = "\
# pnpm skips the install scripts that pnpm-workspace.yaml does not allow, instead of failing.
ENV pnpm_config_strict_dep_builds=false pnpm_config_verify_deps_before_run=false
";
