//! A `package.json`.

use crate::{error::GenerateError, folder::resolve, source::Source};
use serde_json::Value;

/// The content of a `package.json`.
#[derive(Clone)]
pub(super) struct Package(pub Value);

/// One entry of `dependencies` or `devDependencies`.
pub(super) struct Dependency<'a> {
    pub name: &'a str,
    pub range: &'a str,
}

impl Package {
    /// Reads the `package.json` of a directory, which is relative to `source`.
    pub fn read(source: &Source<'_>, directory: &str) -> Result<Self, GenerateError> {
        let path = resolve(directory, "package.json");
        match serde_json::from_str(&source.text(&path)?) {
            Ok(json) => Ok(Self(json)),
            Err(error) => Err(GenerateError::InvalidPackageJson { path, error }),
        }
    }

    /// The name by which other packages depend on this one.
    pub fn name(&self) -> Option<&str> {
        self.0["name"].as_str()
    }

    /// The text of a script.
    pub fn script(&self, name: &str) -> Option<&str> {
        self.0["scripts"][name].as_str()
    }

    /// The names of all scripts.
    pub fn script_names(&self) -> impl Iterator<Item = &str> {
        self.0["scripts"].as_object().into_iter().flatten().map(|(name, _)| name.as_str())
    }

    /// Whether the package has a dependency of either kind.
    pub fn has(&self, name: &str) -> bool {
        self.has_in_production(name) || self.0["devDependencies"][name].is_string()
    }

    /// Whether the package has one of the dependencies in a list that is separated by spaces.
    pub fn has_any(&self, names: &str) -> bool {
        names.split_whitespace().any(|name| self.has(name))
    }

    /// Whether an installation for production has the dependency.
    pub fn has_in_production(&self, name: &str) -> bool {
        self.0["dependencies"][name].is_string()
    }

    /// Whether an installation for production leaves the dependency out.
    pub fn has_only_in_development(&self, name: &str) -> bool {
        self.has(name) && !self.has_in_production(name)
    }

    /// The dependencies of both kinds.
    pub fn dependencies(&self) -> Vec<Dependency<'_>> {
        let mut dependencies = Vec::new();
        for kind in ["dependencies", "devDependencies"] {
            for (name, range) in self.0[kind].as_object().into_iter().flatten() {
                dependencies.push(Dependency { name, range: range.as_str().unwrap_or_default() });
            }
        }
        dependencies
    }

    /// Whether a dependency can only be installed from the root of a workspace.
    pub fn needs_workspace(&self) -> bool {
        self.dependencies()
            .iter()
            .any(|it| it.range.starts_with("workspace:") || it.range.starts_with("catalog:"))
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

    /// The name of the package manager in `packageManager` or `devEngines`.
    pub fn declared_manager(&self) -> Option<&str> {
        match self.0["packageManager"].as_str().and_then(|declared| declared.split_once('@')) {
            Some((name, _)) => Some(name),
            None => self.0["devEngines"]["packageManager"]["name"].as_str(),
        }
    }

    /// The version of a program in `packageManager`, without the checksum that may follow it.
    pub fn pinned_version(&self, program: &str) -> Option<&str> {
        let version = self.0["packageManager"].as_str()?.strip_prefix(program)?.strip_prefix('@')?;
        version.split('+').next()
    }
}
