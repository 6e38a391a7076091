//! Chooses the version of PHP, and with it the release of Debian, which has only one.

use super::{
    composer::{Composer, Requirement},
    constraint::allows,
};
use crate::{
    error::GenerateError,
    settings::{Answer, Choice, Question, SettingKey},
    source::{Source, lines},
    versions::{tool_version, version_numbers},
};

/// A release of Debian, and the line of PHP that it has.
pub(super) struct Release {
    pub php: &'static str,
    pub debian: &'static str,
}

/// The releases that get security updates, with the newest first.
static RELEASES: [Release; 2] =
    [Release { php: "8.4", debian: "trixie" }, Release { php: "8.2", debian: "bookworm" }];

/// A version of a package that is older than the newest PHP, although its constraint allows that PHP.
#[derive(Clone, Copy)]
pub(super) struct OutdatedBelow {
    pub package: &'static str,
    pub major: u32,
}

/// Returns the release that is declared, or else the one that is deployed, or else the one that suits the packages.
pub(super) fn choose(
    source: &Source<'_>,
    composer: Option<&Composer>,
    outdated: Option<OutdatedBelow>,
) -> Result<&'static Release, GenerateError> {
    let requirements = composer.map(|composer| composer.requirements("php")).unwrap_or_default();
    let mut candidates: Vec<&'static Release> = RELEASES.iter().collect();
    for Requirement { origin, constraint } in requirements {
        candidates.retain(|release| allows(constraint, release.php));
        if candidates.is_empty() {
            let available: Vec<&str> = RELEASES.iter().map(|release| release.php).collect();
            return Err(GenerateError::UnavailablePhp {
                origin: origin.to_owned(),
                constraint: constraint.to_owned(),
                available: available.join(" or "),
            });
        }
    }

    if let Some(Declared { origin, version }) = declared(source)? {
        let release = candidates.iter().find(|release| is_declared(&version, release));
        return release.copied().ok_or_else(|| other_version_question(origin, &version, &candidates));
    }

    let deployed = source.settings.deployed.as_ref().and_then(|image| image.labels.get("holdfast.version"));
    if let Some(deployed) = deployed
        && let Some(release) = candidates.iter().find(|release| release.php == deployed)
    {
        return Ok(release);
    }

    // Packages that were chosen for an old PHP get the closest one, on which they use the fewest deprecated features.
    let mut lowest = version_numbers(RELEASES[0].php);
    if let Some(composer) = composer {
        if let Some(platform) = composer.platform_php() {
            lowest = version_numbers(platform).into_iter().take(2).collect();
        } else if let Some(OutdatedBelow { package, major }) = outdated
            && composer.major_version(package).is_some_and(|version| version < major)
        {
            lowest.clear();
        }
    }
    let closest = candidates.iter().rfind(|release| version_numbers(release.php) >= lowest);
    Ok(closest.unwrap_or(&candidates[0]))
}

struct Declared {
    origin: &'static str,
    version: String,
}

fn declared(source: &Source<'_>) -> Result<Option<Declared>, GenerateError> {
    if let Some(version) = &source.settings.version {
        return Ok(Some(Declared { origin: "image.build.version", version: version.clone() }));
    }
    if let Some(version) = lines(&source.text(".php-version")?).next() {
        return Ok(Some(Declared { origin: ".php-version", version: version.to_owned() }));
    }
    Ok(tool_version(source, &["php"])?.map(|version| Declared { origin: ".tool-versions", version }))
}

/// An exact version stands for its line, because Debian has only the newest release of a line.
fn is_declared(version: &str, release: &Release) -> bool {
    version.starts_with(&format!("{}.", release.php)) || allows(version, release.php)
}

fn other_version_question(origin: &str, version: &str, candidates: &[&Release]) -> GenerateError {
    let mut choices = Vec::new();
    for release in candidates {
        choices.push(Choice {
            effect: format!("use PHP {}", release.php),
            answer: Answer::Setting { key: SettingKey::Version, value: release.php.to_owned() },
        });
    }
    let reason =
        format!("{origin} asks for PHP {version:?}, but Debian has no such version that the project allows");
    GenerateError::Undecided(Question { reason, choices })
}
