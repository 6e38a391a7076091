//! The commands that build a project once its dependencies are installed.

use super::{composer::Composer, setup::Setup};
use crate::{node::assets::Assets, source::Source};

/// The package managers, each followed by the commands with which it installs the listed dependencies.
const INSTALLERS: [&str; 4] = ["composer install i", "npm install i ci", "pnpm install i", "yarn install"];

pub(super) struct BuildSteps {
    /// These steps only make files and directories, and the plan does not show them.
    create: Vec<String>,
    /// These steps finish the installation, so that the app's own code can run.
    prepare: Vec<String>,
    /// The user's own command, or the one that builds the assets.
    main: Option<String>,
    finish: Vec<String>,
}

impl BuildSteps {
    pub fn new(
        source: &Source<'_>,
        composer: Option<&Composer>,
        assets: Option<&Assets>,
        setup: &Setup,
    ) -> Self {
        let mut prepare = Vec::new();
        if let Some(composer) = composer {
            prepare.push("composer dump-autoload --no-dev --optimize --no-interaction".into());
            if composer.has_script("post-install-cmd") {
                prepare.push("composer run-script --no-dev --no-interaction post-install-cmd".into());
            }
        }

        let main = match &source.settings.build_command {
            Some(script) => without_installs(script).map(str::to_owned),
            None => assets.map(|assets| assets.build_command.clone()),
        };
        Self { create: setup.first_steps.clone(), prepare, main, finish: setup.last_steps.clone() }
    }

    /// The steps that the user is told about.
    pub fn summary(&self) -> Option<String> {
        joined(self.prepare.iter().chain(&self.main).chain(&self.finish))
    }

    pub fn whole_script(&self) -> Option<String> {
        // The user's script may be a list or end with a comment, so it gets a shell of its own.
        let mut main = self.main.clone();
        if let Some(script) = &main
            && script.contains([';', '|', '#', '\n'])
        {
            main = Some(format!("sh -ec '{}'", script.replace('\'', r"'\''")));
        }
        joined(self.create.iter().chain(&self.prepare).chain(&main).chain(&self.finish))
    }

    /// The script for a stage that only builds the assets. Their plugins may call the app or read its packages.
    pub fn assets_script(&self) -> Option<String> {
        joined(self.create.iter().chain(&self.prepare).chain(&self.main))
    }

    /// The script for a stage that has copied the assets.
    pub fn script_without_assets(&self) -> Option<String> {
        joined(self.create.iter().chain(&self.prepare).chain(&self.finish))
    }
}

fn joined<'a>(steps: impl Iterator<Item = &'a String>) -> Option<String> {
    let steps: Vec<&str> = steps.map(String::as_str).collect();
    if steps.is_empty() { None } else { Some(steps.join(" && ")) }
}

/// The rest of a script after its leading steps that only install the listed dependencies.
fn without_installs(script: &str) -> Option<&str> {
    let mut rest = script.trim();
    while !rest.is_empty() {
        let end = rest.find(['&', ';', '\n']).unwrap_or(rest.len());
        if !only_installs(&rest[..end]) {
            return Some(rest);
        }
        rest = rest[end..].trim_start_matches(['&', ';', '\n', ' ']);
    }
    None
}

fn only_installs(step: &str) -> bool {
    let words: Vec<&str> = step.split_whitespace().filter(|word| !word.starts_with('-')).collect();
    let [program, command] = words[..] else { return words == ["yarn"] };

    for installer in INSTALLERS {
        let mut known = installer.split(' ');
        if known.next() == Some(program) {
            return known.any(|it| it == command);
        }
    }
    false
}
