//! What is chosen for a project instead of being recognised, and the questions whose answers are such choices.

use serde_json::Value;
use std::{collections::BTreeMap, fmt};

/// What the user, or a file such as `render.yaml`, has chosen for a generated Dockerfile. It wins over all evidence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The language whose template is used, as in `python`, for a project that has the files of several.
    pub language: Option<String>,
    /// The version of that language, or a range of versions.
    pub version: Option<String>,
    /// The script that builds the project once its dependencies are installed. An empty one builds nothing.
    pub build_command: Option<String>,
    /// The script that starts the server.
    pub start_command: Option<String>,
    /// The folder that is served as a static site after the build, relative to the project.
    pub output_dir: Option<String>,
    /// The ids of the build secrets that the build command gets as variables of the same names.
    pub build_secrets: Vec<String>,
    /// The image that the app runs already. Its version and its command stay while the project allows them.
    pub deployed: Option<DeployedImage>,
}

/// What the configuration of a deployed image says about the way in which it was built.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeployedImage {
    /// The words of its `CMD`.
    pub command: Vec<String>,
    /// The versions that its official base image declares, by their variables, as in `NODE_VERSION`.
    pub versions: BTreeMap<String, String>,
    /// Its labels that begin with `holdfast.`. An image that version 1.0 has built has none.
    pub labels: BTreeMap<String, String>,
}

impl DeployedImage {
    /// The version of the language in its labels, if the template of this language has built it.
    pub(crate) fn version_of(&self, language: &str) -> Option<&str> {
        if self.labels.get("holdfast.language")? != language {
            return None;
        }
        self.labels.get("holdfast.version").map(String::as_str)
    }
}

/// One of the [`Settings`] that is a key of `[image.build]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SettingKey {
    /// [`Settings::language`].
    Language,
    /// [`Settings::version`].
    Version,
    /// [`Settings::build_command`].
    BuildCommand,
    /// [`Settings::start_command`].
    StartCommand,
    /// [`Settings::output_dir`].
    OutputDir,
}

impl SettingKey {
    /// All keys, in the order in which a manifest lists them.
    pub const ALL: [Self; 5] =
        [Self::Language, Self::Version, Self::BuildCommand, Self::StartCommand, Self::OutputDir];

    /// The name of the key in `[image.build]`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Language => "language",
            Self::Version => "version",
            Self::BuildCommand => "build_command",
            Self::StartCommand => "start_command",
            Self::OutputDir => "output_dir",
        }
    }

    /// The line of `holdfast.toml` that sets this key.
    pub fn line(self, value: &str) -> String {
        format!("image.build.{} = {}", self.name(), Value::from(value))
    }
}

impl Settings {
    /// The value of one key.
    pub fn get(&self, key: SettingKey) -> Option<&str> {
        let value = match key {
            SettingKey::Language => &self.language,
            SettingKey::Version => &self.version,
            SettingKey::BuildCommand => &self.build_command,
            SettingKey::StartCommand => &self.start_command,
            SettingKey::OutputDir => &self.output_dir,
        };
        value.as_deref()
    }

    /// Gives one key a value.
    pub fn set(&mut self, key: SettingKey, value: String) {
        let field = match key {
            SettingKey::Language => &mut self.language,
            SettingKey::Version => &mut self.version,
            SettingKey::BuildCommand => &mut self.build_command,
            SettingKey::StartCommand => &mut self.start_command,
            SettingKey::OutputDir => &mut self.output_dir,
        };
        *field = Some(value);
    }
}

/// The evidence in a project is weak or conflicts, so the user has to choose.
///
/// Its text is the refusal for a caller without a terminal, which names the way to give each answer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Question {
    /// What was found, and why it decides nothing, as a sentence without a full stop.
    pub reason: String,
    /// The possible answers, with the likeliest first.
    pub choices: Vec<Choice>,
}

/// One possible answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Choice {
    /// What the answer leads to, beginning with a verb, as in `run the Dockerfile's command`.
    pub effect: String,
    pub answer: Answer,
}

/// What the user says to answer a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Answer {
    /// These files describe the app. Their paths are relative to the project.
    Files(Vec<String>),
    /// The app is in this directory below the project.
    Directory(String),
    /// A key of `[image.build]` has this value.
    Setting { key: SettingKey, value: String },
    /// A key of `[image.build]` has a value that only the user knows, such as this one.
    OwnSetting { key: SettingKey, example: String },
}

impl fmt::Display for Question {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        for Choice { effect, answer } in &self.choices {
            write!(f, "; to {effect}, {answer}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Files(paths) => write!(f, "pass -f {}", paths.join(" -f ")),
            Self::Directory(path) => write!(f, "pass --dir {path}"),
            Self::Setting { key, value } => write!(f, "add this line to holdfast.toml: {}", key.line(value)),
            Self::OwnSetting { key, example } => {
                write!(f, "add a line like this to holdfast.toml: {}", key.line(example))
            }
        }
    }
}
