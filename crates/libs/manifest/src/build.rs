//! `image.build`: a key that only the file has. Until the image is built, the manifest has `build:N` in its place.

use holdfast_compose::Settings;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The prefix of an image in the container engine of this machine.
pub const LOCAL: &str = "local:";

/// How an image is built.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Build {
    /// The directory that the build sees, from that of the manifest.
    pub context: String,
    /// The path of the Dockerfile, from the context.
    pub dockerfile: Option<String>,
    /// The text of the Dockerfile, instead of its path.
    pub dockerfile_inline: Option<String>,
    /// The stage to build.
    pub target: Option<String>,
    /// Values for `ARG`.
    pub args: BTreeMap<String, String>,
    /// By id.
    pub secrets: BTreeMap<String, BuildSecret>,
    /// The labels that the image gets.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The language of a generated Dockerfile, for a project that has the files of several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub language: Option<String>,
    /// The version of that language.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The script that builds the project in a generated Dockerfile. An empty one builds nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub build_command: Option<String>,
    /// The script that starts the server in a generated Dockerfile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_command: Option<String>,
    /// The folder that a generated Dockerfile serves as a static site after the build.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output_dir: Option<String>,
}

/// Where the value of a build secret is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BuildSecret {
    /// In a file, from the directory of the manifest.
    File(String),
    /// In a variable.
    Env(String),
}

impl Build {
    /// What it chooses for a generated Dockerfile.
    pub fn settings(&self) -> Settings {
        Settings {
            language: self.language.clone(),
            version: self.version.clone(),
            build_command: self.build_command.clone(),
            start_command: self.start_command.clone(),
            output_dir: self.output_dir.clone(),
            build_secrets: self.secrets.keys().cloned().collect(),
            deployed: None,
        }
    }

    /// The variables of this machine that it gets.
    pub fn variables(&self) -> impl Iterator<Item = &String> {
        self.secrets
            .values()
            .filter_map(|secret| if let BuildSecret::Env(name) = secret { Some(name) } else { None })
    }
}

/// What is wrong with a [`Build`].
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidBuild {
    /// It has both the path and the text of a Dockerfile.
    #[error("a build has `dockerfile` or `dockerfile_inline`; remove one of them")]
    TwoDockerfiles,
    /// The name of a secret, an argument or a variable is not a plain word.
    #[error("the name {name:?} may have only letters, digits, dots, hyphens and underscores")]
    Name { name: String },
}

/// The different builds of a manifest.
#[derive(Debug, Default)]
pub struct Builds(Vec<Build>);

impl Builds {
    /// Returns the reference that stands for a build, or what is wrong with it.
    pub(super) fn add(&mut self, build: Build) -> Result<String, InvalidBuild> {
        if build.dockerfile.is_some() && build.dockerfile_inline.is_some() {
            return Err(InvalidBuild::TwoDockerfiles);
        }

        // Builders take these names within lists of options, where a comma or a space would begin another option.
        let mut names =
            build.secrets.keys().chain(build.args.keys()).chain(build.labels.keys()).chain(build.variables());
        if let Some(name) = names.find(|name| !is_word(name)) {
            return Err(InvalidBuild::Name { name: name.clone() });
        }
        drop(names);

        let number = match self.0.iter().position(|earlier| *earlier == build) {
            Some(number) => number,
            None => {
                self.0.push(build);
                self.0.len() - 1
            }
        };
        Ok(format!("build:{number}"))
    }

    /// The build that a reference stands for.
    pub fn get(&self, reference: &str) -> Option<&Build> {
        self.0.get(reference.strip_prefix("build:")?.parse::<usize>().ok()?)
    }
}

fn is_word(name: &str) -> bool {
    name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter))
}
