//! The packages of a Cargo project, and their binaries.

use crate::{error::GenerateError, folder::resolve, source::Source, syntax::is_word};
use toml::{Table, Value};

/// The members of a workspace that are read.
const MEMBERS_MAX: usize = 64;

/// The root package and the members of the workspace.
pub(super) struct Workspace {
    /// The `Cargo.toml` of the root.
    pub manifest: Table,
    pub packages: Vec<Package>,
}

pub(super) struct Package {
    pub name: String,
    /// The path of its `Cargo.toml`.
    pub path: String,
    pub manifest: Table,
    /// The binaries that `cargo build` compiles without further features.
    pub binaries: Vec<String>,
}

impl Workspace {
    pub fn read(source: &Source<'_>) -> Result<Self, GenerateError> {
        let manifest = read_manifest(source, "Cargo.toml")?;

        let mut directories = vec![".".to_owned()];
        let members = lookup(&manifest, "workspace.members").and_then(Value::as_array);
        for pattern in members.into_iter().flatten().filter_map(Value::as_str).take(MEMBERS_MAX) {
            directories.extend(matching_directories(source, pattern));
        }

        let mut packages: Vec<Package> = Vec::new();
        for directory in directories.iter().take(MEMBERS_MAX) {
            let path = resolve(directory, "Cargo.toml");
            if path.starts_with(['.', '/', '~']) || packages.iter().any(|package| package.path == path) {
                continue;
            }
            let manifest = read_manifest(source, &path)?;
            if let Some(name) = text_at(&manifest, "package.name")
                && is_word(name)
            {
                let binaries = binaries(source, directory, name, &manifest);
                packages.push(Package { name: name.to_owned(), path, manifest, binaries });
            }
        }
        Ok(Self { manifest, packages })
    }

    pub fn depends_on(&self, names: &str) -> bool {
        self.packages.iter().any(|package| package.depends_on(names))
    }

    /// Whether a package or the workspace turns on this feature of a dependency.
    pub fn has_feature(&self, dependency: &str, feature: &str) -> bool {
        let key = format!("dependencies.{dependency}.features");
        let mut lists = vec![lookup(&self.manifest, &format!("workspace.{key}"))];
        lists.extend(self.packages.iter().map(|package| lookup(&package.manifest, &key)));

        let mut features = lists.into_iter().flatten().filter_map(Value::as_array).flatten();
        features.any(|name| name.as_str() == Some(feature))
    }
}

impl Package {
    /// Whether it has one of these dependencies, which are separated by spaces.
    pub fn depends_on(&self, names: &str) -> bool {
        names.split(' ').any(|name| lookup(&self.manifest, &format!("dependencies.{name}")).is_some())
    }

    /// Whether it takes a value from the root of its workspace.
    pub fn inherits(&self) -> bool {
        let tables =
            ["package", "dependencies"].into_iter().filter_map(|key| self.manifest.get(key)?.as_table());
        tables.flat_map(Table::values).any(|value| value.get("workspace").is_some())
    }
}

fn read_manifest(source: &Source<'_>, path: &str) -> Result<Table, GenerateError> {
    source.text(path)?.parse().map_err(|error| GenerateError::InvalidToml { path: path.to_owned(), error })
}

/// The value at a key such as `package.name`.
pub(super) fn lookup<'t>(table: &'t Table, key: &str) -> Option<&'t Value> {
    let mut parts = key.split('.');
    let mut value = table.get(parts.next()?)?;
    for part in parts {
        value = value.get(part)?;
    }
    Some(value)
}

pub(super) fn text_at<'t>(table: &'t Table, key: &str) -> Option<&'t str> {
    lookup(table, key)?.as_str()
}

/// The directories of a member such as `server`, `crates/*` or `shop-*`.
fn matching_directories(source: &Source<'_>, pattern: &str) -> Vec<String> {
    let Some(start) = pattern.strip_suffix('*') else { return vec![pattern.to_owned()] };
    let (parent, prefix) = start.rsplit_once('/').unwrap_or((".", start));
    if parent.contains("..") || parent.starts_with(['/', '~']) {
        return Vec::new();
    }

    let names = source.list(parent).into_iter().filter(|name| name.starts_with(prefix));
    names.map(|name| format!("{parent}/{name}")).collect()
}

fn binaries(source: &Source<'_>, directory: &str, package_name: &str, manifest: &Table) -> Vec<String> {
    let declared = manifest.get("bin").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let mut names = Vec::new();
    for target in declared {
        if let Some(name) = target.get("name").and_then(Value::as_str)
            && target.get("required-features").is_none()
        {
            names.push(name.to_owned());
        }
    }

    // Cargo finds further binaries by their paths, unless a declared one has the same name or path.
    let mut found = Vec::new();
    if source.has(&resolve(directory, "src/main.rs")) {
        found.push(FoundBinary { name: package_name.to_owned(), path: "src/main.rs".into() });
    }
    for entry in source.list(&resolve(directory, "src/bin")) {
        match entry.strip_suffix(".rs") {
            Some(name) => found.push(FoundBinary { name: name.to_owned(), path: format!("src/bin/{entry}") }),
            None if entry.contains('.') => {}
            None => found.push(FoundBinary { path: format!("src/bin/{entry}/main.rs"), name: entry }),
        }
    }

    let finds_binaries = lookup(manifest, "package.autobins").and_then(Value::as_bool).unwrap_or(true);
    for binary in found {
        if finds_binaries && !declared.iter().any(|target| binary.is_declared_by(target)) {
            names.push(binary.name);
        }
    }
    names.retain(|name| is_word(name));
    names
}

/// A binary that is at one of Cargo's conventional paths.
struct FoundBinary {
    name: String,
    path: String,
}

impl FoundBinary {
    fn is_declared_by(&self, target: &Value) -> bool {
        let path = target.get("path").and_then(Value::as_str).map(|path| resolve("", path));
        target.get("name").and_then(Value::as_str) == Some(&self.name) || path.as_ref() == Some(&self.path)
    }
}
