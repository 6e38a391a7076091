//! Chooses the version of Node.js. Where the project leaves it open, its pins and its lock file decide.

use super::{
    lock::{DEPENDENCIES_MAX, Lock, Locked},
    package::{Dependency, Package},
    project::Project,
};
use crate::{
    error::GenerateError,
    settings::{DeployedImage, Settings},
    versions::{NODE, is_in_range, version_numbers},
};

/// The release lines that a project can get without naming them, with the preferred one first.
const RELEASE_LINES: [&str; 8] = ["24", "26", "22", "20", "25", "18", "16", "14"];
/// The newest line for a build whose lock file is in an old format. Later lines lack the hash that webpack 4 uses.
const OLD_LOCK_RANGE: &str = "<=16";

/// Versions of a package that do not work with newer releases of Node.js, although their `engines` may not say so.
struct Pin {
    package: &'static str,
    /// The first version that this row is not about.
    below: &'static [u32],
    newest_node: u32,
}

const fn pin(package: &'static str, below: &'static [u32], newest_node: u32) -> Pin {
    Pin { package, below, newest_node }
}

/// The first row that fits a package decides.
const PINS: &[Pin] = &[
    pin("strapi", &[4], 14),
    pin("@strapi/strapi", &[4, 3, 9], 16),
    pin("@strapi/strapi", &[4, 14, 5], 18),
    pin("@strapi/strapi", &[5], 20),
    pin("@strapi/strapi", &[5, 31], 22),
    pin("webpack", &[4, 47], 16),
    pin("react-scripts", &[5], 16),
    pin("@vue/cli-service", &[5], 16),
    pin("laravel-mix", &[6], 16),
    pin("vuepress", &[2], 16),
    pin("next", &[12], 16),
    pin("nuxt", &[2, 16], 16),
    pin("gatsby", &[4], 14),
    pin("gatsby", &[5], 18),
    pin("@angular/core", &[13], 14),
    pin("@angular/core", &[15], 16),
    pin("@angular/core", &[17], 18),
    pin("@angular/core", &[18], 20),
    pin("@angular/core", &[20], 22),
    pin("node-sass", &[6], 14),
    pin("node-sass", &[8], 16),
    pin("node-sass", &[9], 18),
    pin("node-sass", &[10], 20),
    pin("better-sqlite3", &[8], 16),
    pin("better-sqlite3", &[10], 20),
    pin("better-sqlite3", &[12], 22),
];

/// The version of Node.js for a project.
pub(super) struct Version {
    /// A release line, or an exact version.
    pub number: String,
    /// Why it is not the usual one, if the project did not name it.
    pub note: Option<String>,
}

/// A range of versions of Node.js that a part of the project works with.
struct Limit {
    range: String,
    /// That part, as in `webpack 4.41.0`.
    cause: String,
}

/// A package that is installed, and the lock file that it is installed from.
pub(super) struct LockedPackage<'a> {
    pub package: &'a Package,
    pub lock: &'a Lock,
}

/// Chooses the version. `settings` may differ from those of the project's source, which can be for another language.
pub(super) fn choose(
    project: &Project<'_>,
    packages: &[LockedPackage<'_>],
    settings: &Settings,
) -> Result<Version, GenerateError> {
    let declared = declared_range(project, settings)?;
    let usual = NODE.choose(&declared)?;

    // An exact version leaves no choice.
    let mut lines: Vec<&str> =
        RELEASE_LINES.into_iter().filter(|line| is_in_range(&declared, line)).collect();
    if usual.contains('.') || lines.len() < 2 {
        return Ok(Version { number: usual, note: None });
    }

    let limits: Vec<Limit> = packages.iter().flat_map(|it| limits(it.package, it.lock)).collect();
    if let Some(deployed) = &settings.deployed {
        // The image of a site that version 1.0 has built does not say its version, which was the usual one.
        let line = deployed_line(deployed).unwrap_or_else(|| usual.clone());
        if is_in_range(&declared, &line) && !limits.iter().any(|limit| needs_newer(limit, &line)) {
            return Ok(Version { number: line, note: None });
        }
    }

    // A limit that no remaining line meets is probably out of date, and is left out.
    let mut cause = None;
    for limit in limits {
        let allowed: Vec<&str> =
            lines.iter().copied().filter(|line| is_in_range(&limit.range, line)).collect();
        if let Some(first) = allowed.first() {
            if *first != lines[0] {
                cause = Some(limit.cause);
            }
            lines = allowed;
        }
    }

    let number = lines[0].to_owned();
    let note = cause.map(|cause| {
        format!("Node.js {number} is used because of {cause}; to choose another version, put it into .nvmrc")
    });
    Ok(Version { number, note })
}

/// The version of a dependency that will be installed, as far as the lock file or its range tells.
pub(super) fn installed(lock: &Lock, dependency: &Dependency<'_>) -> Locked {
    if let Some(locked) = lock.find(dependency) {
        return locked;
    }

    // Without a lock file, the newest version in the range is installed.
    let mut version = version_numbers(dependency.range);
    match dependency.range.chars().next() {
        Some('^') => version.truncate(1),
        Some('~') => version.truncate(2),
        Some('0'..='9') if !dependency.range.contains(' ') => {}
        _ => version.clear(),
    }
    Locked { version, node_range: None }
}

fn declared_range(project: &Project<'_>, settings: &Settings) -> Result<String, GenerateError> {
    if let Some(version) = &settings.version {
        return Ok(NODE.range_of(version).to_owned());
    }
    for source in [project.source, project.root] {
        if let Some(version) = NODE.declared_in_file(source)? {
            return Ok(NODE.range_of(&version).to_owned());
        }
    }
    Ok(project.package.range("node").or(project.root_package.range("node")).unwrap_or("*").to_owned())
}

fn deployed_line(deployed: &DeployedImage) -> Option<String> {
    let is_node = deployed.labels.get("holdfast.language").is_some_and(|language| language == "node");
    let version =
        if is_node { deployed.labels.get("holdfast.version") } else { deployed.versions.get("NODE_VERSION") };
    version_numbers(version?).first().map(u32::to_string)
}

/// Whether all lines that the limit allows are newer than `line`.
fn needs_newer(limit: &Limit, line: &str) -> bool {
    let allowed = RELEASE_LINES.into_iter().filter(|it| is_in_range(&limit.range, it));
    allowed.map(version_numbers).min().is_some_and(|oldest| oldest > version_numbers(line))
}

/// The limits of a package, with the most reliable first.
fn limits(package: &Package, lock: &Lock) -> Vec<Limit> {
    let mut from_engines = Vec::new();
    let mut from_pins = Vec::new();
    for dependency in package.dependencies().iter().take(DEPENDENCIES_MAX) {
        let Locked { mut version, node_range } = installed(lock, dependency);
        if version.is_empty() {
            continue;
        }
        let numbers: Vec<String> = version.iter().map(u32::to_string).collect();
        let cause = format!("{} {}", dependency.name, numbers.join("."));

        // A number that the range leaves open is the highest one.
        version.resize(3, u32::MAX);
        if let Some(pin) = PINS.iter().find(|pin| pin.package == dependency.name && version[..] < *pin.below)
        {
            from_pins.push(Limit { range: format!("<={}", pin.newest_node), cause: cause.clone() });
        }
        if let Some(range) = node_range
            && package.has_in_production(dependency.name)
        {
            from_engines.push(Limit { range, cause });
        }
    }

    // This option lets webpack 4 run on newer versions, and older ones reject it.
    let mut limits = Vec::new();
    if package.0["scripts"].to_string().contains("--openssl-legacy-provider") {
        limits.push(Limit { range: ">=18".into(), cause: "--openssl-legacy-provider".into() });
    }
    limits.extend(from_pins);
    limits.extend(from_engines);
    if let Some(file) = lock.file
        && lock.is_old()
        && package.script("build").is_some()
    {
        limits.push(Limit { range: OLD_LOCK_RANGE.into(), cause: format!("the old format of {file}") });
    }
    limits
}
