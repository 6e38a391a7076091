//! The packages that a project depends on, and the newest version of each that it allows.

use crate::versions::version_numbers;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// What the requirements and the lock file of a project say. Names are normalised as in PEP 503.
#[derive(Default)]
pub(super) struct Dependencies {
    /// The packages that the project lists for production.
    listed: BTreeSet<String>,
    /// The packages of the lock file, which may also be those of development.
    locked: BTreeSet<String>,
    limits: BTreeMap<String, Limit>,
    /// The minor versions of Python for which a locked package has wheels for Linux. A package is absent if one of its
    /// wheels suits every version.
    pub wheels: BTreeMap<String, BTreeSet<u32>>,
}

/// The upper limit that a requirement puts on a version.
struct Limit {
    /// The newest allowed version. `<3` is 2 and `u32::MAX`.
    newest: Vec<u32>,
    /// The comparison that sets it, as in `==2.9.9`.
    comparison: String,
}

impl Dependencies {
    /// Adds a requirement in the syntax of PEP 508, as in `Django[argon2]>=5,<6`.
    pub fn add_requirement(&mut self, requirement: &str) {
        let name = self.add_constraint(requirement);
        if !name.is_empty() {
            self.listed.insert(name);
        }
    }

    /// Limits the version of a package without asking for the package. Returns its name.
    pub fn add_constraint(&mut self, requirement: &str) -> String {
        let name = package_name(requirement);

        // A marker may confine the limit to another system, or to an older Python.
        if !requirement.contains("python_version <") && !requirement.contains("python_full_version <") {
            let specifier = requirement.split([';', '#', '@']).next().unwrap_or_default();
            let start = specifier.find(['<', '>', '=', '~', '!']).unwrap_or(specifier.len());
            self.add_limits(&name, &specifier[start..]);
        }
        name
    }

    /// Adds a table from names to versions, as Poetry and Pipenv write it.
    pub fn add_table(&mut self, table: &Value) {
        for (name, entry) in table.as_object().into_iter().flatten() {
            if name == "python" || entry["optional"] == true {
                continue;
            }
            let name = package_name(name);
            self.add_limits(&name, entry.as_str().or(entry["version"].as_str()).unwrap_or_default());
            self.listed.insert(name);
        }
    }

    /// Adds the lock file of uv, Poetry or PDM. All versions of these formats name the files of each package.
    pub fn add_lock_file(&mut self, text: &str) {
        let mut name = String::new();
        let mut versions: BTreeMap<String, &str> = BTreeMap::new();
        for line in text.lines() {
            if let Some(value) = line.strip_prefix("name = ") {
                name = package_name(value.trim_matches('"'));
            } else if let Some(value) = line.strip_prefix("version = \"")
                && !name.is_empty()
            {
                // Where a package has one version for each Python, the newest comes last.
                versions.insert(std::mem::take(&mut name), value.trim_end_matches('"'));
            }
        }
        for (name, version) in versions {
            self.add_limits(&name, &format!("=={version}"));
            self.locked.insert(name);
        }

        let mut portable = BTreeSet::new();
        for file in text.split(['"', '/']).filter_map(|word| word.strip_suffix(".whl")) {
            let parts: Vec<&str> = file.split('-').collect();
            let [name, .., python, abi, platform] = parts.as_slice() else { continue };
            if *platform != "any" && !platform.contains("manylinux") {
                continue;
            }
            if matches!(*abi, "none" | "abi3") {
                portable.insert(package_name(name));
            } else if let Some(minor) = python.strip_prefix("cp3").and_then(|minor| minor.parse().ok()) {
                self.wheels.entry(package_name(name)).or_default().insert(minor);
            }
        }
        self.wheels.retain(|name, _| !portable.contains(name));
    }

    fn add_limits(&mut self, name: &str, comparisons: &str) {
        for comparison in comparisons.split(',').map(str::trim) {
            let Some(newest) = newest_allowed(comparison) else { continue };
            if self.limits.get(name).is_none_or(|limit| newest < limit.newest) {
                let comparison = comparison.split(['\\', ')']).next().unwrap_or_default().replace(' ', "");
                self.limits.insert(name.to_owned(), Limit { newest, comparison });
            }
        }
    }

    /// Whether the project itself asks for the package in production.
    pub fn lists(&self, name: &str) -> bool {
        self.listed.contains(name)
    }

    /// Whether the package is listed or locked.
    pub fn has(&self, name: &str) -> bool {
        self.listed.contains(name) || self.locked.contains(name)
    }

    pub fn has_limit(&self, name: &str) -> bool {
        self.limits.contains_key(name)
    }

    /// Whether the project lists packages, and limits the version of none.
    pub fn is_unpinned(&self) -> bool {
        self.limits.is_empty() && !self.listed.is_empty()
    }

    /// Whether the project allows only versions of the package below `version`, which must not end in `.0`.
    pub fn is_older(&self, name: &str, version: &str) -> bool {
        self.has(name) && self.limits.get(name).is_some_and(|limit| limit.newest < version_numbers(version))
    }

    /// Whether the project allows one version of the package, which is at least `version`.
    pub fn is_pinned_since(&self, name: &str, version: &str) -> bool {
        let Some(Limit { newest, .. }) = self.limits.get(name) else { return false };
        !newest.contains(&u32::MAX) && *newest >= version_numbers(version)
    }

    /// The package with its limit, as in `psycopg2-binary==2.9.9`.
    pub fn describe(&self, name: &str) -> String {
        let comparison = self.limits.get(name).map_or("", |limit| &limit.comparison);
        let operator = if comparison.starts_with(|char: char| char.is_ascii_digit()) { "==" } else { "" };
        format!("{name}{operator}{comparison}")
    }
}

/// The normalised name at the start of a requirement.
pub(super) fn package_name(requirement: &str) -> String {
    let mut words = requirement.split(|char: char| !char.is_ascii_alphanumeric() && !"._-".contains(char));
    words.next().unwrap_or_default().to_lowercase().replace(['_', '.'], "-")
}

/// The newest version that a comparison of pip or Poetry allows, unless it sets no upper limit.
fn newest_allowed(comparison: &str) -> Option<Vec<u32>> {
    let mut numbers = version_numbers(comparison);
    if numbers.is_empty() {
        return None;
    }

    let operator = comparison.split(|char: char| char.is_ascii_digit()).next().unwrap_or_default();
    match operator.trim() {
        "" | "==" | "===" | "<=" if !comparison.contains('*') => return Some(numbers),
        "" | "==" => {}
        "~=" => numbers.truncate(numbers.len() - 1),
        "~" => numbers.truncate(2),
        "^" => numbers.truncate(numbers.iter().position(|number| *number != 0)? + 1),
        "<" => {
            let last = numbers.iter().rposition(|number| *number != 0)?;
            numbers.truncate(last + 1);
            numbers[last] -= 1;
        }
        _ => return None,
    }
    numbers.push(u32::MAX);
    Some(numbers)
}
