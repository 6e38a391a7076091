//! Translates Compose files, a Dockerfile or a Procfile into the text of a `holdfast.toml`.
//!
//! The text goes through the parser of manifests like any other, so `apply -f compose.yaml` and `init` cannot differ.
//! Nothing here does I/O: files and variables come from a [`Folder`], and pasted text has none.
//!
//! `choice` decides which files describe the app, from what `found_files` and `laptop` see.
//!
//! In order: `yaml`, `variables` and `project` give the services; `service` translates each, with `keys`, `mounts` and
//! `passwords`; `volumes` and `ports` look at all of them; `write` makes the text.
//!
//! - Each key is translated, named in a note, or refused with its line.
//! - The text and the messages have references to passwords, never their values.
//! - A published port gets a route only if [`Input::publish`] has it, or the environment has that route already.
//!   A route under `x-holdfast` is declared like one of a manifest, and needs no such agreement.

mod addresses;
mod bound_volumes;
mod build_keys;
mod choice;
mod dockerfile_reader;
mod environment;
mod error;
mod extension;
mod file_kind;
mod found_files;
mod laptop;
mod manifest_text;
mod missing_values;
mod mounts;
mod own_dockerfile;
mod passwords;
mod pasted;
mod plain;
mod ports;
mod preview_values;
mod project;
mod pull_policy;
mod sandbox;
mod service;
mod untranslated_keys;
mod value_syntax;
mod variables;
mod volume_names;
mod volumes;
mod web_port;
mod yaml;

pub use choice::translate_found;
pub use dockerfile_reader::{Instruction, possible_readings, read_dockerfile};
pub use error::LoadError;
pub use file_kind::FileKind;
pub use found_files::describes_app;
pub use holdfast_dockerfile::{
    Answer, Choice, DeployedImage, Entry, FILE_BYTES, Folder, Question, ReadError, SettingKey, Settings,
};
pub use missing_values::join_missing_values;
pub use pasted::{Pasted, translate_pasted};

use holdfast_types::{Name, SecretKey};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};
use toml_tree::{Key, Toml};
use yaml::{At, ValueProblem};

/// The names of a Compose file, in the order in which Compose looks for them.
pub const FILE_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The label of a built image that lists the files which its manifest was translated from, separated by commas. A later
/// translation takes the same files.
pub const FILES_LABEL: &str = "holdfast.files";
/// The names in a mounted folder that are not deployed. Tools change them by themselves, and no app needs them.
pub const UNSENT_NAMES: [&str; 2] = [".git", "__pycache__"];
/// The bytes that files, variables and `extends` may add together.
const ADDED_BYTES_MAX: usize = 32 << 20;
/// Different notes, and different errors, that are kept.
const MESSAGES_MAX: usize = 500;

/// A file that the user named.
#[derive(Clone)]
pub struct File {
    /// The file's name in messages.
    pub name: String,
    pub text: String,
}

/// What is translated.
#[derive(Clone)]
pub struct Input<'a> {
    /// Where other files and variables come from.
    pub folder: &'a dyn Folder,
    /// The Compose files; later ones override earlier ones.
    pub files: Vec<File>,
    /// The directory of the first one, relative to the folder; empty for the folder itself.
    pub directory: String,
    /// The name of that directory, which is the default name of the app.
    pub directory_name: String,
    /// The name of the app, if the user chose one.
    pub app: Option<Name>,
    /// Files with variables, instead of `.env`.
    pub env_files: Vec<File>,
    /// The active profiles.
    pub profiles: Vec<String>,
    /// The published ports that the user agreed to make public.
    pub publish: BTreeSet<u16>,
    /// The port that the user has chosen for a project without Compose files.
    pub port: Option<u16>,
    /// What the environment has from earlier applies.
    pub deployed: Deployed,
    /// The files other than Compose files that the user has named, as in `Dockerfile`, relative to the directory.
    /// If the user has named Compose files instead, these are their paths, relative to the folder.
    pub named_paths: Vec<String>,
    /// What the user has chosen for a generated Dockerfile.
    pub settings: Settings,
    /// What the manifest is for.
    pub purpose: Purpose,
}

/// What a translated manifest is for.
#[derive(Clone, Debug, Default)]
pub enum Purpose {
    /// It is deployed with the project's values.
    #[default]
    Deploy,
    /// It is saved in the project, where it may be committed.
    Save,
    /// It is deployed as a preview, which gets the project's secrets only if the user names them.
    Preview {
        /// The variables that the user has named.
        secrets: BTreeSet<String>,
        /// Whether the user has named [`Input::env_files`].
        has_named_env_files: bool,
    },
}

/// The routes and volumes of an environment, which a translation does not take away unasked.
#[derive(Clone, Debug, Default)]
pub struct Deployed {
    /// Of each HTTP or TCP route: the process, its port and, for TCP, the port of the edges.
    pub routes: Vec<(Name, u16, Option<u16>)>,
    /// The same of each UDP route.
    pub udp_routes: Vec<(Name, u16, Option<u16>)>,
    /// The port of `web` in the release that serves.
    pub web_port: Option<holdfast_types::web_port::WebPort>,
    /// Of each mount: the volume, the process and the path.
    pub mounts: Vec<(Name, Name, String)>,
    /// The secrets that each variable refers to, by its process and its name.
    pub secrets: BTreeMap<(Name, String), BTreeSet<SecretKey>>,
    /// The release that serves. A preview without one has that of the environment that it is a preview of.
    pub release: Option<DeployedRelease>,
    /// The names of its variables and secrets that have a value, if a server has told them.
    pub variables: Option<BTreeSet<SecretKey>>,
}

/// What a translation keeps of the release that an app runs already.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeployedRelease {
    /// The command of each process and task. It is empty for one that runs the command of its image.
    pub commands: BTreeMap<Name, Vec<String>>,
    /// The names of its databases.
    pub databases: BTreeSet<Name>,
    /// The image that was built for it: that of `web`, or else the first one.
    pub image: Option<DeployedImage>,
}

/// A manifest, and what belongs to it.
pub struct Translation {
    /// The text of the manifest. Its paths are relative to the folder.
    pub text: String,
    /// The values of the secrets that it names and does not generate.
    pub secrets: BTreeMap<SecretKey, String>,
    /// What was left out, assumed or changed.
    pub notes: Vec<Message>,
    /// The ports that are public, or can become so.
    pub ports: Vec<Port>,
    /// The files other than Compose files that were used. Naming them in [`Input::named_paths`] chooses them again.
    pub files: Vec<String>,
    /// The processes and tasks that need a file of variables which a commit lacks, each with the path of that file.
    pub missing_env_files: BTreeMap<Name, String>,
    /// Where each line of the text comes from.
    origins: Vec<At>,
}

impl Translation {
    /// Takes out the note on the variables without which the app cannot be deployed, for a caller that refuses then.
    /// Its text ends with the command that sets them all, so the caller can add flags to it.
    pub fn take_missing_values(&mut self) -> Option<Message> {
        let index = self.notes.iter().position(|note| note.topic == Topic::MissingValues)?;
        Some(self.notes.remove(index))
    }

    /// A message about a line of the text, counted from 1, at the line that it was translated from.
    pub fn message_at(&self, line: usize, text: &str) -> Message {
        self.origins.get(line.saturating_sub(1)).unwrap_or(&self.origins[0]).message(text)
    }
}

/// A port that becomes public if the user agrees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// The published number, for [`Input::publish`].
    pub number: u16,
    /// What it is, as in `port 15432 (TCP, to db:5432)`.
    pub description: String,
    /// Whether it has a route in the text.
    pub is_public: bool,
}

/// A note or an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The name of the file.
    pub file: String,
    /// The lines that it is about, counted from 1.
    pub lines: Vec<usize>,
    /// The column in the first of them, counted from 1.
    pub column: usize,
    /// What is the case, and what the user can do.
    pub text: String,
    pub topic: Topic,
}

/// What a [`Message`] is about, for programs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// The variable with this name has no value.
    MissingVariable(String),
    /// Several variables may have no value, and the message names them all.
    MissingValues,
    /// A port stays private unless the user publishes it.
    PrivatePort,
    /// The project lacks a file of variables.
    MissingEnvFile,
    /// A preview does not get some values of the project.
    PreviewValues,
    /// Other files than the translated ones could describe the app.
    ChosenFiles,
    /// The user has to choose.
    Question(Question),
    Other,
}

impl Message {
    /// The variable, if the error is that it has no value.
    pub fn missing_variable(&self) -> Option<&str> {
        match &self.topic {
            Topic::MissingVariable(name) => Some(name),
            Topic::MissingValues
            | Topic::PrivatePort
            | Topic::MissingEnvFile
            | Topic::PreviewValues
            | Topic::ChosenFiles
            | Topic::Question(_)
            | Topic::Other => None,
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.lines.iter().map(usize::to_string).collect();
        write!(f, "{}:{}: {}", self.file, lines.join(","), self.text)
    }
}

/// Translates the Compose files or, without any, the folder's `Dockerfile`, `Procfile` and files of other platforms.
/// A folder without a `Dockerfile` gets one from [`holdfast_dockerfile::generate_dockerfile`].
///
/// The parser of manifests may still refuse the text: see [`Translation::message_at`].
///
/// # Errors
/// All that is refused.
pub fn translate(input: &Input<'_>) -> Result<Translation, Vec<Message>> {
    if input.files.is_empty() {
        return plain::translate(input);
    }
    translate_files(Translator::new(input))
}

fn translate_files(mut translator: Translator<'_>) -> Result<Translation, Vec<Message>> {
    translator.prepare_preview();
    let Some(root) = translator.load_compose_files() else { return Err(translator.errors) };
    let project = translator.select(root);
    translator.refuse_missing_env_files(&project);
    // Values that are missing would cause further errors.
    if !translator.errors.is_empty() {
        return Err(translator.errors);
    }

    let mut services = translator.services(&project);
    translator.note_unused_settings();
    let volumes = translator.volumes(&project, &mut services);
    let routes = translator.routes(&mut services);

    let mut deploy = toml_tree::Table::new("[deploy]", Vec::new(), &project.at);
    deploy.keys = vec![
        Key::new("deadline", Toml::text("20m"), &project.at)
            .with_comment("for all pulls and first starts, one after the other"),
    ];

    let mut tables = [volumes, routes, vec![deploy]].concat();
    translator.extend_project(&project, &services, &mut tables);
    translator.write(&project.app, &project.at, &services, &tables)
}

/// The name that [`translate`] gives the app.
pub fn app_name(input: &Input<'_>) -> Name {
    let mut translator = Translator::new(input);
    let root = translator.load_compose_files();
    translator.app_name(root.as_ref())
}

/// The Compose files that `COMPOSE_FILE` lists in the shell or in the files of variables, relative to the folder.
///
/// # Errors
/// Its value needs a variable that is not set, or lists too many files.
pub fn listed_files(input: &Input<'_>) -> Result<Vec<String>, LoadError> {
    Translator::new(input).listed_files()
}

/// The state of one translation.
struct Translator<'a> {
    input: &'a Input<'a>,
    is_pasted: bool,
    variables: variables::Variables,
    secrets: passwords::Secrets,
    preview: preview_values::PreviewValues,
    missing_env_files: BTreeMap<Name, String>,
    /// The process and the port behind each of Coolify's names for a route.
    addresses: BTreeMap<String, ports::Address>,
    ports: Vec<Port>,
    /// Found when the first folder is mounted.
    volume_folders: Option<mounts::VolumeFolders>,
    /// Whether a build of a Compose file has taken [`Input::settings`].
    has_used_settings: bool,
    /// The files and directories that were read.
    reads: usize,
    spent_bytes: usize,
    notes: Vec<Message>,
    errors: Vec<Message>,
}

impl<'a> Translator<'a> {
    fn new(input: &'a Input<'a>) -> Self {
        Self {
            input,
            is_pasted: false,
            variables: variables::Variables::default(),
            secrets: passwords::Secrets::default(),
            preview: preview_values::PreviewValues::default(),
            missing_env_files: BTreeMap::new(),
            addresses: BTreeMap::new(),
            ports: Vec::new(),
            volume_folders: None,
            has_used_settings: false,
            reads: 0,
            spent_bytes: 0,
            notes: Vec::new(),
            errors: Vec::new(),
        }
    }

    fn charge_bytes(&mut self, bytes: usize) -> Result<(), LoadError> {
        self.spent_bytes += bytes;
        if self.is_pasted && self.spent_bytes > pasted::EXPANDED_BYTES_MAX {
            Err(LoadError::PastedTooLarge)
        } else if self.spent_bytes > ADDED_BYTES_MAX {
            Err(LoadError::TooLarge)
        } else {
            Ok(())
        }
    }

    /// Counts bytes against the limit of the whole translation. Beyond that limit, records an error and returns `None`.
    fn charge_or_refuse(&mut self, at: &At, bytes: usize) -> Option<()> {
        let spent = self.charge_bytes(bytes);
        self.ok_or_refuse(at, spent)
    }

    fn note(&mut self, at: &At, text: impl AsRef<str>) {
        add_message(&mut self.notes, at.message(text.as_ref()));
    }

    fn refuse(&mut self, at: &At, text: impl AsRef<str>) {
        add_message(&mut self.errors, at.message(text.as_ref()));
    }

    fn refuse_value(&mut self, at: &At, problem: &ValueProblem) {
        add_message(&mut self.errors, Message { topic: problem.topic.clone(), ..at.message(&problem.text) });
    }

    /// Returns the value of a result. An error is recorded at `at` instead.
    fn ok_or_refuse<T>(&mut self, at: &At, result: Result<T, impl fmt::Display>) -> Option<T> {
        result.map_err(|problem| self.refuse(at, problem.to_string())).ok()
    }
}

/// Equal texts about one file are one message.
fn add_message(messages: &mut Vec<Message>, new: Message) {
    if let Some(earlier) =
        messages.iter_mut().find(|message| message.text == new.text && message.file == new.file)
    {
        if new.lines.first() < earlier.lines.first() {
            earlier.column = new.column;
        }
        earlier.lines.extend(new.lines);
        earlier.lines.sort_unstable();
        earlier.lines.dedup();
    } else if messages.len() < MESSAGES_MAX {
        messages.push(new);
    }
}

/// The nearest valid name: `My_DB` becomes `my-db`.
fn name_of(text: &str) -> Name {
    let words: Vec<&str> =
        text.split(|char: char| !char.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let name: String = words.join("-").to_ascii_lowercase().chars().take(56).collect();
    name.trim_end_matches('-').parse().unwrap_or_else(|_| "app".parse().expect("a valid name"))
}

/// The name of the process that a service becomes: `my-db` for `my_db`. There is none if no service can have this name.
pub fn process_of_service(service: &str) -> Option<Name> {
    let is_valid = service.chars().all(|char| char.is_ascii_alphanumeric() || "._-".contains(char));
    let has_word = service.contains(|char: char| char.is_ascii_alphanumeric());
    if is_valid && has_word { Some(name_of(service)) } else { None }
}

#[cfg(test)]
mod exposure_tests;
#[cfg(test)]
mod tests;
mod toml_tree;
mod translated_service;
