//! `composer.json` and `composer.lock`, and the instructions that install what they list.

use crate::{
    error::GenerateError,
    settings::Settings,
    source::Source,
    syntax::{copy_for_install, is_word, run_build},
    versions::version_numbers,
};
use serde_json::Value;
use std::collections::BTreeSet;

/// The variable from which Composer takes the logins to private repositories.
const AUTH_VARIABLE: &str = "COMPOSER_AUTH";
/// The entries of `repositories` that are searched for local files.
const REPOSITORIES_MAX: usize = 16;

pub(super) struct Composer {
    json: Value,
    /// The packages of the lock file that production gets.
    locked: Vec<Value>,
}

/// A constraint on PHP or on one of its extensions.
pub(super) struct Requirement<'a> {
    /// `composer.json`, or the name of a locked package.
    pub origin: &'a str,
    pub constraint: &'a str,
}

impl Composer {
    /// Returns `None` if the project has no `composer.json`.
    pub fn read(source: &Source<'_>, notes: &mut Vec<String>) -> Result<Option<Self>, GenerateError> {
        if !source.has("composer.json") {
            return Ok(None);
        }
        let json = parse("composer.json", &source.text("composer.json")?)?;

        let mut locked = Vec::new();
        match source.text("composer.lock") {
            Ok(text) if text.is_empty() => notes.push(
                "there is no composer.lock, so a build may install newer packages than you have tested; commit one".into(),
            ),
            Ok(text) => locked = parse("composer.lock", &text)?["packages"].as_array().cloned().unwrap_or_default(),
            // Composer itself checks the lock file, and names what is missing.
            Err(error) => notes.push(format!("{error}; PHP and its extensions follow composer.json alone")),
        }

        let composer = Self { json, locked };
        if composer.has_script("compile") && source.settings.build_command.is_none() {
            notes.push("the `compile` script of composer.json does not run; to run it, set image.build.build_command".into());
        }
        Ok(Some(composer))
    }

    /// Whether production gets the package.
    pub fn has(&self, package: &str) -> bool {
        self.json["require"][package].is_string() || self.locked.iter().any(|it| it["name"] == package)
    }

    pub fn has_script(&self, name: &str) -> bool {
        !self.json["scripts"][name].is_null()
    }

    /// The major version of a package that is locked, or else the first one that is allowed.
    pub fn major_version(&self, package: &str) -> Option<u32> {
        let version = match self.locked.iter().find(|it| it["name"] == package) {
            Some(locked) => &locked["version"],
            None => &self.json["require"][package],
        };
        version_numbers(version.as_str()?).first().copied()
    }

    /// The constraints on a package of the platform, such as `php` or `ext-gd`, with the project's own first.
    pub fn requirements(&self, name: &str) -> Vec<Requirement<'_>> {
        let mut requirements = Vec::new();
        if let Some(constraint) = self.json["require"][name].as_str() {
            requirements.push(Requirement { origin: "composer.json", constraint });
        }
        for package in &self.locked {
            if let (Some(origin), Some(constraint)) =
                (package["name"].as_str(), package["require"][name].as_str())
            {
                requirements.push(Requirement { origin, constraint });
            }
        }
        requirements
    }

    /// The names of the required extensions, with their prefix `ext-`.
    pub fn extensions(&self) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        for package in self.locked.iter().chain([&self.json]) {
            let required = package["require"].as_object().into_iter().flat_map(|required| required.keys());
            names.extend(required.map(String::as_str).filter(|name| name.starts_with("ext-")));
        }
        names
    }

    /// Whether Composer does without an extension, because a polyfill provides it or the configuration fakes it.
    pub fn does_without(&self, extension: &str) -> bool {
        self.json["config"]["platform"][extension].is_string()
            || self.locked.iter().chain([&self.json]).any(|it| it["provide"][extension].is_string())
    }

    /// The version of PHP for which the packages were chosen, if the project fixes it.
    pub fn platform_php(&self) -> Option<&str> {
        self.json["config"]["platform"]["php"].as_str()
    }

    pub fn vendor_dir(&self) -> &str {
        self.json["config"]["vendor-dir"].as_str().and_then(local_path).unwrap_or("vendor")
    }

    /// The instructions that install the packages. They need no source, since they run no scripts and write no autoloader.
    pub fn install_instructions(&self, source: &Source<'_>) -> String {
        let mut text =
            copy_for_install("app", &source.existing_paths("composer.json composer.lock symfony.lock"));
        for path in self.local_inputs(source) {
            text += &format!("COPY --chown=app:app {path} {path}\n");
        }

        // Any other secret would only give the plugins of Composer more to read.
        let mut settings = Settings::default();
        if source.settings.build_secrets.iter().any(|name| name == AUTH_VARIABLE) {
            settings.build_secrets.push(AUTH_VARIABLE.to_owned());
        }
        let install = "composer install --no-dev --no-scripts --no-autoloader --no-interaction --no-progress --no-cache";
        text + &run_build(&settings, &[], install) + "\n"
    }

    /// The further paths of the project that the installation reads: patches, and local repositories.
    fn local_inputs(&self, source: &Source<'_>) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        if self.has("cweagans/composer-patches") {
            let patches =
                source.existing_paths("patches patches.json patches.lock.json composer.patches.json");
            paths.extend(patches.into_iter().map(str::to_owned));
        }

        for repository in self.repositories() {
            let url = repository["url"].as_str().unwrap_or_default();
            let is_path = repository["type"] == "path";
            let fixed_part = url.split_once("/*").map_or(url, |(folder, _)| folder);
            let Some(folder) = local_path(fixed_part) else { continue };
            if !(is_path || repository["type"] == "artifact") {
                continue;
            }

            // Composer only links to a package of a `path` repository, so the code of that package can come later.
            let is_linked = is_path && repository["options"]["symlink"] != false;
            match (is_linked, url[fixed_part.len()..].trim_end_matches('/')) {
                (true, "") => {
                    paths.insert(format!("{folder}/composer.json"));
                }
                (true, "/*") => {
                    let packages = source.children(folder, "");
                    paths.extend(packages.iter().map(|package| format!("{package}/composer.json")));
                }
                _ => {
                    paths.insert(folder.to_owned());
                }
            }
        }
        paths.retain(|path| source.has(path));
        paths
    }

    fn repositories(&self) -> Vec<&Value> {
        match &self.json["repositories"] {
            Value::Array(list) => list.iter().take(REPOSITORIES_MAX).collect(),
            Value::Object(by_name) => by_name.values().take(REPOSITORIES_MAX).collect(),
            _ => Vec::new(),
        }
    }
}

/// A path inside the project that can stand in a Dockerfile, without `./` before it and `/` after it.
pub(super) fn local_path(path: &str) -> Option<&str> {
    if path == "./" {
        return Some(".");
    }
    let path = path.trim_start_matches("./").trim_end_matches('/');
    let is_inside = !path.starts_with('/') && !path.split('/').any(|part| part == "..");
    if is_inside && is_word(path) { Some(path) } else { None }
}

fn parse(file: &'static str, text: &str) -> Result<Value, GenerateError> {
    serde_json::from_str(text).map_err(|error| GenerateError::InvalidComposerFile { file, error })
}
