//! `secrets`

use super::{write, write_progress};
use crate::{
    args::declarations::Uses,
    context::{Context, EnvironmentName},
    failure::Failure,
    output::{self, Form},
    password, prompt,
};
use clap::{Args, Subcommand};
use holdfast_api::{
    InstanceState, RevealRequest, SecretText, SecretsChange, SecretsInstance, SecretsRequest,
    SecretsRollbackRequest, SecretsStatus, VariableOptions, routes,
};
use holdfast_dockerfile::is_for_browsers;
use holdfast_formats::without_line_end;
use holdfast_types::{
    EventKind, Name, SecretKey,
    env_file::{self, Variable},
    limits,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    fmt,
    io::{IsTerminal as _, Read as _},
    path::{Path, PathBuf},
    str::FromStr,
};

/// The warning about a secret on the command line.
pub const COMMAND_LINE_WARNING: &str =
    "a value on the command line stays in the shell's history, and other users may have seen it";

/// A name, or a name with its value.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretArgument {
    /// The name, if it is valid.
    pub name: Option<SecretKey>,
    /// The value, if it is on the command line.
    pub value: Option<String>,
}

impl fmt::Debug for SecretArgument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

/// Never fails, because the error of the parser would print the value.
impl FromStr for SecretArgument {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text, None),
        };
        Ok(Self { name: name.parse().ok(), value })
    }
}

/// The choice of the processes that get a variable.
#[derive(Debug, Args)]
pub struct ProcessArgs {
    /// Give the value only to this process or task. Can be repeated [default: all, if the app has one image]
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = crate::commands::process_name::parse)]
    pub process: Vec<Name>,
}

#[derive(Debug, Subcommand)]
pub enum SecretsVerb {
    /// List the names of secrets, and the version that each instance has
    #[command(add = Uses::READ | Uses::ENV)]
    List,
    /// Set secrets, and give them to the app as variables
    ///
    /// Holdfast asks for each value without showing it, or reads it from standard input. All secrets of one command
    /// change together.
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Set {
        /// The name, as in DATABASE_URL; with NAME=VALUE the value stays in the history of the shell
        #[arg(value_name = "NAME")]
        names: Vec<SecretArgument>,
        /// Read the value of the named secret from this file, or from standard input for -. The line end of a single line
        /// is removed
        #[arg(long, value_name = "FILE", conflicts_with = "from")]
        file: Option<PathBuf>,
        /// Read secrets from a file with a NAME='value' per line, or from standard input for -
        #[arg(long, value_name = "FILE", conflicts_with = "names")]
        from: Option<PathBuf>,
        #[command(flatten)]
        processes: ProcessArgs,
        /// Give the secrets only to builds on the cluster, and never to the app
        #[arg(long, conflicts_with = "process")]
        build_only: bool,
    },
    /// Delete secrets
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Unset {
        /// The names of the secrets
        #[arg(required = true, value_name = "NAME")]
        names: Vec<SecretKey>,
    },
    /// List versions, newest first
    #[command(add = Uses::READ | Uses::ENV)]
    History,
    /// Roll back to an earlier version; this starts a deploy
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Rollback {
        /// The version [default: the previous one]
        #[arg(id = "secrets_version", value_name = "VERSION")]
        version: Option<u32>,
        /// Accepted like in the rollback of a release, although this command asks nothing
        #[arg(long, short, hide = true)]
        yes: bool,
    },
    /// Print the value of a secret
    ///
    /// This is logged. Your token needs the scope secrets:reveal, except for the password of a preview's route.
    #[command(add = Uses::WRITE | Uses::ENV)]
    Show {
        /// The name of the secret
        name: SecretKey,
    },
    /// Switch to a new master key
    ///
    /// First add the new key in front of the old one. This command then encrypts all data keys with the new key.
    #[command(add = Uses::SERVER)]
    RotateKey,
}

/// Runs a subcommand of `secrets`.
pub async fn run(context: &Context, verb: Option<SecretsVerb>) -> Result<(), Failure> {
    // The master key belongs to the cluster, so its rotation needs no environment.
    if let Some(SecretsVerb::RotateKey) = verb {
        return rotate(context).await;
    }

    let env = context.environment()?;
    match verb.unwrap_or(SecretsVerb::List) {
        SecretsVerb::List => list(context, &env).await,
        SecretsVerb::History => history(context, &env).await,
        SecretsVerb::Set { names, file, from, processes, build_only } => {
            let secrets = match from {
                Some(path) => read_dotenv(&path)?,
                None => read_values(names, file)?,
            };
            let processes = processes.process.into_iter().collect();
            set(context, &env, secrets, VariableOptions { plain: false, processes, build_only }).await
        }
        SecretsVerb::Unset { names } => {
            let unset = names.into_iter().collect();
            change(context, &env, SecretsRequest { unset, ..SecretsRequest::default() }).await
        }
        SecretsVerb::Rollback { version, .. } => {
            let request = SecretsRollbackRequest { version };
            let done = context.write(routes::SECRETS_ROLLBACK, &env.names(), &request).await?;
            note_new_version(context, &env, &done).await;
            write_progress::finish(context, Some(&env), done).await
        }
        SecretsVerb::Show { name } => {
            let request = RevealRequest { name };
            let done = context.write(routes::SECRETS_REVEAL, &env.names(), &request).await?;
            print_revealed(context, done).await
        }
        SecretsVerb::RotateKey => unreachable!("answered above"),
    }
}

/// Says which values a write has changed. Best effort.
async fn note_new_version(context: &Context, env: &EnvironmentName, done: &write::Executed) {
    let client = context.client.clone().at_least(done.receipt.event);
    if context.form.is_text()
        && done.receipt.has_event(EventKind::SecretsVersionMade)
        && let Ok(versions) = client.rows(routes::SECRETS_VERSIONS, &env.names()).await
        && let Some(newest) = SecretsChange::of(&versions).first()
    {
        output::note(&newest.to_string());
    }
}

/// Prints only the revealed secret, so that it can be redirected.
pub async fn print_revealed(context: &Context, done: write::Executed) -> Result<(), Failure> {
    match (context.form, &done.receipt.result.secret) {
        (Form::Text, Some(text)) => {
            output::value(text);
            Ok(())
        }
        // A repeated request does not reveal the secret again.
        _ => write_progress::print_receipt(context, done).await,
    }
}

/// Sets values as variables. On a terminal it asks for their processes, if the app has several images.
pub(super) async fn set(
    context: &Context,
    env: &EnvironmentName,
    secrets: BTreeMap<SecretKey, SecretText>,
    mut options: VariableOptions,
) -> Result<(), Failure> {
    // A failed read is ignored, because the write then says what is wrong.
    let can_ask = options.processes.is_empty() && !options.build_only && prompt::has_terminal();
    if can_ask
        && let Ok(status) = context.client.read(routes::SECRETS, &env.names()).await
        && !status.process_choices.is_empty()
    {
        let passwords = route_passwords(context, env).await;
        if secrets.keys().any(|name| !has_place(&status, name) && !passwords.contains(name)) {
            options.processes = ask_processes(&status.process_choices)?;
        }
    }
    change(context, env, SecretsRequest { secrets, unset: BTreeSet::new(), variables: Some(options) }).await
}

/// The secrets that routes take their passwords from, whether they are set or not. Empty if that cannot be read.
async fn route_passwords(context: &Context, env: &EnvironmentName) -> BTreeSet<SecretKey> {
    let Ok(status) = context.client.read(routes::ENV, &env.names()).await else { return BTreeSet::new() };
    status.routes.into_iter().filter_map(|route| Some(route.basic_auth?.secret)).collect()
}

/// Whether the manifest or an earlier choice says which processes get a value.
fn has_place(status: &SecretsStatus, name: &SecretKey) -> bool {
    status.missing.contains(name)
        || status.secrets.iter().any(|row| row.name == *name && row.required)
        || status
            .variables
            .iter()
            .any(|row| row.name == *name && (row.referenced || row.build_only || !row.processes.is_empty()))
}

fn ask_processes(choices: &[Name]) -> Result<BTreeSet<Name>, Failure> {
    let all = choices.iter().map(Name::as_str).collect::<Vec<_>>().join(", ");
    let answer =
        prompt::ask(&format!("This app has several images. Which processes get the value ({all})? "))?;

    let mut processes = BTreeSet::new();
    for word in answer.split([' ', ',']).filter(|word| !word.is_empty()) {
        let Some(name) = choices.iter().find(|name| name.as_str() == word) else {
            return Err(Failure::usage(
                format!("expected some of {all}; nothing was sent"),
                "the same command again",
            ));
        };
        processes.insert(name.clone());
    }
    Ok(processes)
}

/// Sends a change of secrets or variables, and follows its rollout.
pub(super) async fn change(
    context: &Context,
    env: &EnvironmentName,
    request: SecretsRequest,
) -> Result<(), Failure> {
    let done = context.write(routes::SECRETS_SET, &env.names(), &request).await?;
    let event = done.receipt.event;

    // The write creates a missing environment. That is reported, so that a misspelled name does not go unnoticed.
    if done.receipt.has_event(EventKind::EnvironmentCreated) {
        context.form.note(&format!(
            "Created {env}, which has no release yet. Its first deploy will use these values."
        ));
    }

    let verb = if request.secrets.is_empty() { "Removed" } else { "Saved" };
    let names: Vec<&str> = request.secrets.keys().chain(&request.unset).map(SecretKey::as_str).collect();
    write_progress::finish_with(context, Some(env), done, &format!("✓ {verb} {}", names.join(", "))).await?;

    // The change has succeeded, so a failed read only costs the notes.
    if context.form.is_text()
        && let Ok(status) = context.client.clone().at_least(event).read(routes::SECRETS, &env.names()).await
    {
        note_gaps(context, &status, &request);
    }
    if let Some(note) = note_on_browser_variables(&request) {
        context.form.note(&note);
    }
    Ok(())
}

/// Says that the pages of a built app keep the values that they were built with.
fn note_on_browser_variables(request: &SecretsRequest) -> Option<String> {
    let name = request.secrets.keys().find(|name| is_for_browsers(name.as_str()))?;
    let is_plain = request.variables.as_ref().is_some_and(|options| options.plain);
    if is_plain {
        return Some(format!(
            "note: if the build writes {name} into the pages, they get the new value with the next build: run `holdfast \
             apply`, or `holdfast git deploy`"
        ));
    }
    Some(format!(
        "note: a build does not get the secret {name}; if it belongs in the pages, set it with `holdfast vars set \
         {name}=VALUE`"
    ))
}

/// Says which secrets are still missing, and which of the new values reach no process.
fn note_gaps(context: &Context, status: &SecretsStatus, request: &SecretsRequest) {
    if !status.missing.is_empty() {
        output::note(&context.advice(&still_missing(status)));
    }

    let has_several_images = !status.process_choices.is_empty();
    for name in request.secrets.keys() {
        if has_several_images && !has_place(status, name) {
            output::note(&format!(
                "warning: no process gets {name} as a variable yet, because this app has several images. Run the same \
                 command with --process NAME, or refer to ${{secrets.{name}}} in the manifest."
            ));
        }
    }
}

fn still_missing(status: &SecretsStatus) -> String {
    let names: Vec<&str> = status.missing.iter().map(SecretKey::as_str).collect();
    format!("a deploy is waiting for more secrets: holdfast secrets set {}", names.join(" "))
}

/// Reads the values to set from a dotenv file, or from standard input for `-`.
pub(super) fn read_dotenv(path: &Path) -> Result<BTreeMap<SecretKey, SecretText>, Failure> {
    let text = text_of(path)?;
    let variables = env_file::read(&text).map_err(|error| invalid_dotenv(path, &error.to_string()))?;

    let mut values = BTreeMap::new();
    for Variable { name, text, line, .. } in variables {
        let Ok(name) = name.parse() else {
            let why = format!("line {line}: names may only contain letters, digits and underscores");
            return Err(invalid_dotenv(path, &why));
        };
        values.insert(name, SecretText::new(text));
    }
    Ok(values)
}

fn invalid_dotenv(path: &Path, why: &str) -> Failure {
    Failure::usage(format!("{}: {why}", path.display()), "NAME='value'")
}

/// Reads the value of each named secret from the command line, a file, standard input or a prompt.
fn read_values(
    arguments: Vec<SecretArgument>,
    file: Option<PathBuf>,
) -> Result<BTreeMap<SecretKey, SecretText>, Failure> {
    let secrets = checked_names(arguments)?;
    // A file or a pipe holds a single value, so it can only be used for a single name that has no value yet.
    let is_one_bare_name = matches!(secrets.as_slice(), [(_, None)]);
    if file.is_some() && !is_one_bare_name {
        return Err(usage("--file is for one name without a value; for several, use --from FILE"));
    }

    // Without `--file`, read from standard input ("-"). On a terminal there is no path, and each value is prompted for.
    let input_path = match file {
        Some(file) => Some(file),
        None if std::io::stdin().is_terminal() => None,
        None => Some(PathBuf::from("-")),
    };
    if secrets.iter().any(|(_, value)| value.is_some()) {
        output::note(COMMAND_LINE_WARNING);
    }

    let mut values = BTreeMap::new();
    for (name, typed_value) in secrets {
        let value = match (typed_value, &input_path) {
            (Some(value), _) => value,
            (None, Some(path)) if is_one_bare_name => {
                let mut text = text_of(path)?;
                let length_without_line_end = without_line_end(text.as_bytes()).len();
                text.truncate(length_without_line_end);
                text
            }
            (None, Some(_)) => return Err(usage("only one value can be read; for several, use --from FILE")),
            (None, None) => password::ask_secret(&format!("{name}: "))?,
        };
        values.insert(name, SecretText::new(value));
    }
    Ok(values)
}

/// Checks the names on the command line, and returns each with its value if that was typed too.
fn checked_names(arguments: Vec<SecretArgument>) -> Result<Vec<(SecretKey, Option<String>)>, Failure> {
    if arguments.is_empty() {
        return Err(usage("no secrets given"));
    }

    let mut secrets = Vec::new();
    for SecretArgument { name, value } in arguments {
        // The error does not quote the word, which may be a value in the wrong place.
        let name = name.ok_or_else(|| usage("names may only contain letters, digits and underscores"))?;
        secrets.push((name, value));
    }

    // In `secrets set TOKEN abc123` the second word would be stored as a name, which everyone can read.
    if let Some(first_bare_name) = secrets.iter().position(|(_, value)| value.is_none()) {
        let later_words = &secrets[first_bare_name + 1..];
        if later_words.iter().any(|(name, _)| name.as_str().contains(char::is_lowercase)) {
            return Err(usage(
                "a word after the first name looks like a value; give one name, and type its value when asked",
            ));
        }
    }
    Ok(secrets)
}

fn usage(what: &str) -> Failure {
    Failure::usage(what, "holdfast secrets set DATABASE_URL")
}

/// Reads a text file or standard input.
fn text_of(path: &Path) -> Result<String, Failure> {
    // A quoted quote takes four bytes, so valid input is shorter than this.
    let bound = 5 * limits::SECRETS_BYTES as u64;

    let mut bytes = Vec::new();
    let read = if path == Path::new("-") {
        std::io::stdin().lock().take(bound).read_to_end(&mut bytes)
    } else {
        crate::files::directory::open_named(path).and_then(|file| file.take(bound).read_to_end(&mut bytes))
    };
    let length = read.map_err(|error| unreadable(path, &error.to_string()))?;
    if length as u64 == bound {
        return Err(unreadable(path, "it is too long; all secrets together have at most 1 MiB"));
    }

    String::from_utf8(bytes)
        .map_err(|_| unreadable(path, "it is not text; encode it, for example with base64"))
}

fn unreadable(path: &Path, why: &str) -> Failure {
    Failure::usage(format!("{}: {why}", path.display()), "base64 FILE | holdfast secrets set NAME")
}

/// Prints the secrets of an environment, and the version of the secrets that each instance runs with.
async fn list(context: &Context, env: &EnvironmentName) -> Result<(), Failure> {
    let status = context.read(routes::SECRETS, &env.names()).await?;
    if !context.form.is_text() {
        output::json(&status);
        return Ok(());
    }

    let now = context.client.time();
    output::table_of(&status.secrets, now);
    let for_builds: Vec<&str> =
        status.variables.iter().filter(|row| row.build_only).map(|row| row.name.as_str()).collect();
    if !for_builds.is_empty() {
        output::line(&format!("Only builds get {}.", for_builds.join(", ")));
    }
    if !status.missing.is_empty() {
        output::note(&context.advice(&still_missing(&status)));
    }

    let has_had_secrets = status.version > 0;
    if has_had_secrets && !status.instances.is_empty() {
        output::line("");
        output::table_of(&status.instances, now);
        let outdated_count = count_outdated_instances(&status);
        if outdated_count > 0 {
            output::note(&format!(
                "Version {} has not reached {}. To see why, run: holdfast explain",
                status.version,
                holdfast_types::wait::counted(outdated_count, "instance")
            ));
        }
    }
    Ok(())
}

/// The number of instances without the newest version, except those that are ending.
fn count_outdated_instances(status: &SecretsStatus) -> usize {
    status
        .instances
        .iter()
        .filter(|instance| !is_ending(instance) && instance.version != Some(status.version))
        .count()
}

fn is_ending(instance: &SecretsInstance) -> bool {
    matches!(instance.state, InstanceState::Draining | InstanceState::Failed)
}

async fn history(context: &Context, env: &EnvironmentName) -> Result<(), Failure> {
    let rows = context.rows(routes::SECRETS_VERSIONS, &env.names()).await?;
    if !context.form.is_text() {
        output::json(&rows);
        return Ok(());
    }
    output::table_of(&SecretsChange::of(&rows), context.client.time());
    Ok(())
}

async fn rotate(context: &Context) -> Result<(), Failure> {
    let done = context.client.start(routes::MASTER_KEY_ROTATE, &[]).await.map_err(Failure::of_read)?;
    context.form.print(&done, || {
        let next = match done.lacking.as_slice() {
            [] => "other master keys are not needed any more".to_owned(),
            lacking => format!(
                "secrets may not be readable on {}: the key is not in master.key yet, or no response",
                lacking.join(" and ")
            ),
        };
        let key = &done.master_key;
        let all = done.keys;
        let anew = done.anew;
        output::line(&format!("master key {key} wraps all {all} data keys, {anew} of them newly; {next}"));
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misplaced_secret_value_is_not_echoed() {
        for line in ["db-url=hunter2", "hunter2!", "TOKEN hunter2", "TOKEN hunter2=="] {
            let words = line.split(' ').map(|word| word.parse().expect("every word is taken")).collect();
            let failure = read_values(words, None).expect_err("it is no name");
            assert!(!format!("{failure:?}").contains("hunter2"), "{failure:?}");
        }
    }

    #[test]
    fn variable_for_browsers_gets_a_note_on_builds() {
        for (name, plain, wanted) in [
            ("VITE_API", true, Some("next build")),
            ("VITE_API", false, Some("vars set")),
            ("API", true, None),
        ] {
            let request = SecretsRequest {
                secrets: [(name.parse().expect("a name"), SecretText::new("a"))].into(),
                variables: Some(VariableOptions { plain, ..VariableOptions::default() }),
                ..SecretsRequest::default()
            };
            match (note_on_browser_variables(&request), wanted) {
                (Some(note), Some(text)) => assert!(note.contains(text), "{note}"),
                (note, _) => assert_eq!(note.as_deref(), wanted),
            }
        }
    }

    #[test]
    fn names_keep_their_case() {
        let words = vec!["GITEA__server__ROOT_URL=x".parse().expect("every word is taken")];
        let values = read_values(words, None).expect("a name");
        assert_eq!(SecretKey::list(values.keys()), "GITEA__server__ROOT_URL");
    }

    #[test]
    fn reads_whole_file_or_rejects_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("production.env");
        let comment = "#".repeat(limits::SECRETS_BYTES);
        std::fs::write(&path, format!("{comment}\nLAST='whole'\n")).expect("written");
        let read = read_dotenv(&path).expect("it has one small secret");
        assert_eq!(read.values().map(SecretText::reveal).collect::<Vec<_>>(), ["whole"]);
        std::fs::write(&path, comment.repeat(6)).expect("written");
        read_dotenv(&path).expect_err("it is too long");
        let words = vec!["A=x".parse().expect("every word is taken")];
        read_values(words, Some(path)).expect_err("that would be two values for one name");
    }

    #[test]
    fn terminating_instances_are_not_outdated() {
        let instance = |state, version| SecretsInstance {
            id: holdfast_types::InstanceId::from_u128(1),
            process: "web".parse().expect("a name"),
            node: "one".parse().expect("a name"),
            state,
            version,
        };
        let old = [InstanceState::Ready, InstanceState::Draining, InstanceState::Failed]
            .map(|state| instance(state, Some(1)));
        let instances =
            [&old[..], &[instance(InstanceState::Ready, Some(2)), instance(InstanceState::Booting, None)]]
                .concat();
        let secrets = Vec::new();
        let missing = Vec::new();
        let status = SecretsStatus {
            version: 2,
            secrets,
            missing,
            deploy: None,
            instances,
            variables: Vec::new(),
            process_choices: Vec::new(),
        };
        assert_eq!(count_outdated_instances(&status), 2);
    }
}
