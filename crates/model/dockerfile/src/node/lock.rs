//! What a lock file says about the versions of the dependencies.

use super::{
    package::{Dependency, Package},
    shell::Manager,
};
use crate::{
    folder::{Entry, resolve},
    source::Source,
    versions::version_numbers,
};
use serde_json::Value;

/// The direct dependencies that are looked up in a lock file.
pub(super) const DEPENDENCIES_MAX: usize = 256;

/// A lock file. It only gives hints, so one that cannot be read or understood counts as empty.
pub(super) struct Lock {
    pub manager: Manager,
    /// The name of the file, if the project has one.
    pub file: Option<&'static str>,
    pub text: String,
    /// The content of the lock file of npm.
    json: Value,
}

/// The version of a dependency that a lock file holds.
#[derive(Default)]
pub(super) struct Locked {
    pub version: Vec<u32>,
    /// The versions of Node.js that it allows. The lock files of Yarn and Bun do not say.
    pub node_range: Option<String>,
}

impl Lock {
    /// Reads the lock file that a package manager has in `directory`.
    pub fn read(source: &Source<'_>, directory: &str, manager: Manager) -> Self {
        let file = manager.lock_files().split(' ').find(|name| source.has(&resolve(directory, name)));

        let mut text = String::new();
        if let Some(name) = file
            && let Ok(Entry::File { bytes, .. }) =
                source.folder.read_large(&resolve(source.directory, &resolve(directory, name)))
        {
            text = String::from_utf8(bytes).unwrap_or_default().replace('\r', "");
        }

        let json = if manager == Manager::Npm {
            serde_json::from_str(&text).unwrap_or_default()
        } else {
            Value::Null
        };
        Self { manager, file, text, json }
    }

    /// The version of the format, for npm and pnpm.
    pub fn format(&self) -> Vec<u32> {
        if let Some(number) = self.json["lockfileVersion"].as_u64() {
            return u32::try_from(number).into_iter().collect();
        }
        let first_line = self.text.lines().next().unwrap_or_default();
        version_numbers(first_line.trim_start_matches("lockfileVersion:").trim_matches([' ', '\'', '"']))
    }

    /// Whether npm 6 or pnpm 7 wrote it, which came before Node.js 18.
    pub fn is_old(&self) -> bool {
        matches!((self.manager, self.format().first()), (Manager::Npm, Some(1)) | (Manager::Pnpm, Some(5)))
    }

    /// Whether it lacks a dependency of the package.
    pub fn is_outdated(&self, package: &Package) -> bool {
        let dependencies = package.dependencies();
        let mut names = dependencies.iter().take(DEPENDENCIES_MAX).map(|dependency| dependency.name);
        !self.text.is_empty() && names.any(|name| !self.text.contains(name))
    }

    /// Looks up a direct dependency.
    pub fn find(&self, dependency: &Dependency<'_>) -> Option<Locked> {
        match self.manager {
            Manager::Npm => self.find_for_npm(dependency.name),
            Manager::Pnpm => self.find_for_pnpm(dependency),
            Manager::Yarn => self.find_for_yarn(dependency),
            Manager::Bun => {
                let (_, rest) = self.text.split_once(&format!("\"{0}\": [\"{0}@", dependency.name))?;
                Some(Locked { version: version_numbers(rest), node_range: None })
            }
        }
    }

    fn find_for_npm(&self, name: &str) -> Option<Locked> {
        let entry = self.json["packages"]
            .get(format!("node_modules/{name}"))
            .or(self.json["dependencies"].get(name))?;
        Some(Locked {
            version: version_numbers(entry["version"].as_str()?),
            node_range: entry["engines"]["node"].as_str().map(str::to_owned),
        })
    }

    fn find_for_pnpm(&self, dependency: &Dependency<'_>) -> Option<Locked> {
        // The file may hold several versions. A range such as `catalog:` does not tell them apart.
        let declared_major = version_numbers(dependency.range).first().copied();
        for (index, _) in self.text.match_indices(dependency.name) {
            let before = self.text[..index].trim_end_matches(['\'', '/']);
            let Some(entry) = self.text[index + dependency.name.len()..].strip_prefix(['@', '/']) else {
                continue;
            };
            let version = version_numbers(entry);
            let is_wanted = !version.is_empty() && declared_major.is_none_or(|major| major == version[0]);
            if !before.ends_with("\n  ") || !is_wanted {
                continue;
            }

            let mut fields = entry.lines().skip(1).take_while(|line| line.starts_with("    "));
            let engines = fields.find_map(|line| line.strip_prefix("    engines: {node: "));
            let node_range =
                engines.and_then(|it| it.split([',', '}']).next()).map(|it| it.replace('\'', ""));
            return Some(Locked { version, node_range });
        }
        None
    }

    fn find_for_yarn(&self, dependency: &Dependency<'_>) -> Option<Locked> {
        let Dependency { name, range } = dependency;
        for key in [format!("{name}@{range}"), format!("{name}@npm:{range}")] {
            for (index, _) in self.text.match_indices(&key) {
                let is_whole_name = self.text[..index].ends_with(['\n', ' ', '"']);
                let next_line = self.text[index..].lines().nth(1).unwrap_or_default();
                if is_whole_name && let Some(version) = next_line.strip_prefix("  version") {
                    let version = version_numbers(version.trim_matches([':', ' ', '"']));
                    return Some(Locked { version, node_range: None });
                }
            }
        }
        None
    }
}
