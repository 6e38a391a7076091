//! Chooses the version of Python. Without a declared one, it is the newest that the pinned packages support.

use super::{
    dependencies::Dependencies,
    packages::{Wheels, minimum_minor, too_old_for},
};
use crate::{
    error::GenerateError,
    settings::DeployedImage,
    source::Source,
    versions::{PYTHON, choose_version, tool_version, version_numbers},
};

/// The minor versions among which the pins choose, with the preferred one first.
const MINORS: [u32; 7] = [14, 13, 12, 11, 10, 9, 8];
/// The packages that a note names as its reason.
const NAMED_PACKAGES_MAX: usize = 3;
const ADVICE: &str = "to choose another version, put it into .python-version";

pub(super) struct Version {
    /// The version in the tag of the image, as in `3.12`.
    pub number: String,
    pub wheels: Wheels,
    pub note: Option<String>,
}

/// `range` is what the project's own metadata allows, such as `requires-python`.
pub(super) fn choose(
    source: &Source<'_>,
    range: Option<&str>,
    dependencies: &Dependencies,
) -> Result<Version, GenerateError> {
    // In Poetry, `^3.9` allows every later Python 3.
    let range = range.unwrap_or("*").replace('^', ">=");
    let allowed = allowed_minors(&range, dependencies);

    let mut note = None;
    let number = if let Some(number) = declared_version(source)? {
        number
    } else if let Some(minor) = source.settings.deployed.as_ref().and_then(deployed_minor)
        && allowed.contains(&minor)
    {
        if minor != MINORS[0] {
            note = Some(format!("the app stays on Python 3.{minor}, which it runs already; {ADVICE}"));
        }
        format!("3.{minor}")
    } else if let Some(minor) = allowed.iter().min_by_key(|minor| distance(dependencies, **minor)) {
        if *minor != allowed[0] {
            let packages = describe(dependencies, &too_old_for(dependencies, minor + 1));
            let next = minor + 1;
            note = Some(format!(
                "Python 3.{minor} is used, because 3.{next} is too new for {packages}; {ADVICE}"
            ));
        }
        format!("3.{minor}")
    } else {
        PYTHON.version(source, Some(&range))?
    };

    let minor = version_numbers(&number).get(1).copied().unwrap_or(MINORS[0]);
    let too_old = too_old_for(dependencies, minor);
    if !too_old.is_empty() {
        let packages = describe(dependencies, &too_old);
        note = Some(format!(
            "Python {number} may be too new for {packages}, so the build gets a compiler; {ADVICE}"
        ));
    }

    // A lock file shows all wheels. Without one, an old pin that is known suggests others that are not. The image of
    // an exact version gets no compiler on suspicion, because its Debian may no longer have packages.
    let is_exact = version_numbers(&number).len() > 2;
    let has_unknown_pins =
        !is_exact && dependencies.wheels.is_empty() && !too_old_for(dependencies, MINORS[0]).is_empty();
    let wheels =
        if has_unknown_pins || !too_old.is_empty() { Wheels::MayBeMissing } else { Wheels::Expected };
    Ok(Version { number, wheels, note })
}

/// The version that the settings or a version file name.
fn declared_version(source: &Source<'_>) -> Result<Option<String>, GenerateError> {
    if let Some(declared) = &source.settings.version {
        let lines = MINORS.map(|minor| format!("3.{minor}")).join(" ");
        return match choose_version(declared, &lines) {
            Some(number) => Ok(Some(number)),
            None => Err(GenerateError::UnknownVersion {
                image: "python",
                declared: declared.clone(),
                file: "`image.build.version`",
            }),
        };
    }

    let has_file = source.has(".python-version") || source.has("runtime.txt");
    if has_file || tool_version(source, &["python"])?.is_some() {
        return PYTHON.version(source, None).map(Some);
    }
    Ok(None)
}

/// The minor versions that the range and the packages allow. It is empty if the range names one exact version.
fn allowed_minors(range: &str, dependencies: &Dependencies) -> Vec<u32> {
    let mut minors = Vec::new();
    for minor in MINORS {
        let line = format!("3.{minor}");
        if minor >= minimum_minor(dependencies) && choose_version(range, &line).as_ref() == Some(&line) {
            minors.push(minor);
        }
    }
    minors
}

/// The sum of the minor versions by which Python 3.`minor` is too new for each package.
fn distance(dependencies: &Dependencies, minor: u32) -> usize {
    MINORS.iter().filter(|older| **older <= minor).map(|older| too_old_for(dependencies, *older).len()).sum()
}

fn deployed_minor(image: &DeployedImage) -> Option<u32> {
    let language = image.labels.get("holdfast.language");
    let version = match image.labels.get("holdfast.version") {
        Some(version) if language.is_some_and(|name| name == "python") => version,
        _ => image.versions.get("PYTHON_VERSION")?,
    };
    version_numbers(version).get(1).copied()
}

fn describe(dependencies: &Dependencies, names: &[String]) -> String {
    let pins: Vec<String> =
        names.iter().take(NAMED_PACKAGES_MAX).map(|name| dependencies.describe(name)).collect();
    let more = if names.len() > NAMED_PACKAGES_MAX { " and others" } else { "" };
    format!("{}{more}", pins.join(", "))
}
