//! `init`, and what `apply` does first with a Compose file or a Dockerfile: translate, and ask which ports become public.

use super::{
    compose_notes::Notes,
    consent::{AllowArgs, require_consent, require_consent_for_manifest},
};
use crate::{
    args::Global,
    consent::{Consent, Grants},
    context::Context,
    failure::Failure,
    manifest::{
        self, Loaded, Target,
        compose::{self, Project},
    },
    output,
    prompt::{ask, has_terminal},
};
use clap::Args;
use holdfast_api::{ClientError, Code, SecretText, operation::PathParams, routes};
use holdfast_compose::{Deployed, Input, Message, Translation};
use holdfast_manifest::{at_origins, deployed};
use holdfast_types::{Name, SecretKey, manifest::Manifest, secret_file, secret_reference};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{ErrorKind, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

/// How long `init` waits for a server to answer one question.
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default, PartialEq, Eq, Args)]
pub struct ComposeArgs {
    /// Make this published port of a Compose file public. Can be repeated. --yes does not imply this
    #[arg(long, value_name = "PORT")]
    publish: Vec<u16>,
    /// Also run the Compose services of this profile. Can be repeated
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// The variables for a Compose file. Can be repeated [default: .env]
    #[arg(long, value_name = "PATH")]
    env_file: Vec<PathBuf>,
    /// The project's folder, whose files a Compose file reads without consent [default: its directory]
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct InitArgs {
    /// A Compose file. Can be repeated; later ones override earlier ones [default: compose.yaml, else Dockerfile and
    /// Procfile]
    #[arg(long, short, value_name = "PATH")]
    file: Vec<PathBuf>,
    /// Write no manifest, and print the values of its secrets for `holdfast secrets set --from -`
    #[arg(long)]
    print_secrets: bool,
    /// Write no manifest, but the Dockerfile that Holdfast would build this project with, for you to edit
    #[arg(long, conflicts_with_all = ["file", "print_secrets"])]
    dockerfile: bool,
    #[command(flatten)]
    compose: ComposeArgs,
    #[command(flatten)]
    allow: AllowArgs,
}

/// Whether the user is asked about ports that `--publish` does not name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortConsent {
    Ask,
    FlagsOnly,
}

/// The values that go with an apply.
pub type Secrets = BTreeMap<SecretKey, SecretText>;

/// Translates a Compose file or a Dockerfile into a manifest. Also returns the secrets that the manifest needs, and the
/// notes about the translation.
///
/// Returns `None` if `files` already name a manifest.
pub async fn translate_unless_manifest(
    context: &Context,
    files: &[PathBuf],
    args: &ComposeArgs,
    global: &Global,
    grants: &Grants,
    port_consent: PortConsent,
    target: Target<'_>,
) -> Result<Option<(Loaded, Secrets, Notes)>, Failure> {
    if !compose::is_wanted(files) {
        if files.len() > 1 || *args != ComposeArgs::default() {
            let what = "several -f, --publish, --profile, --env-file and --folder are only for Compose files";
            return Err(Failure::usage(what, "leave them out, or: holdfast apply -f compose.yaml"));
        }
        if files.is_empty() {
            check_default_manifest(global)?;
        }
        return Ok(None);
    }

    // Translate once to learn the name of the app, and to report errors in the files before contacting the server.
    let project = open(files, args, grants)?;
    let mut input = input_of(&project, args, global);
    let first_attempt = translate(&project, &input, target).map(|(_, loaded)| loaded);
    let app = require_consent_for_manifest(context, &project.consent, first_attempt).await?.manifest.app;

    // Translate again, this time taking into account what the app has deployed.
    let path: PathParams<'_> = &[&context.org, &app, &context.env];
    let status = if_visible(context.client.read(routes::ENV, path).await)?;
    let is_deployed = status.as_ref().is_some_and(|status| status.release.is_some());
    input.deployed = status.map(deployed).unwrap_or_default();
    if let Some(current) = if_visible(context.client.read(routes::ENV_MANIFEST, path).await)? {
        input.deployed.secrets = secrets_of_variables(&current.manifest);
    }
    let (translation, loaded) = translate_with_port_consent(&project, input, port_consent, target)?;

    let notes = Notes::new(&project.home, translation.notes);
    if is_deployed {
        notes.show_new(context.form);
    } else {
        notes.show_all(context.form);
    }

    let secrets = translation.secrets.into_iter().map(|(name, value)| (name, SecretText::new(value)));
    Ok(Some((loaded, secrets.collect(), notes)))
}

/// Treats an environment that is missing or forbidden as empty. The plan creates it, or says which role is missing.
fn if_visible<T>(response: Result<T, ClientError>) -> Result<Option<T>, Failure> {
    match response {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.code(), Some(Code::NotFound | Code::Forbidden)) => Ok(None),
        Err(error) => Err(Failure::of_read(error)),
    }
}

/// The secrets that each variable of a manifest refers to, by its process and its name.
fn secrets_of_variables(manifest: &Manifest) -> BTreeMap<(Name, String), BTreeSet<SecretKey>> {
    let mut secrets = BTreeMap::new();
    for (process, workload) in manifest.workloads() {
        for (variable, text) in &workload.env {
            secrets.insert((process.clone(), variable.clone()), secret_reference::names(text).collect());
        }
    }
    secrets
}

/// Whether these files are translated, and nothing but the name of their folder names the app.
pub fn is_named_by_folder(
    files: &[PathBuf],
    args: &ComposeArgs,
    global: &Global,
    grants: &Grants,
) -> Result<bool, Failure> {
    if !compose::is_wanted(files) {
        return Ok(false);
    }
    let project = open(files, args, grants)?;
    let mut input = input_of(&project, args, global);

    // The folder names the app if two different folders give two different names.
    input.directory_name = "one".to_owned();
    let first_name = holdfast_compose::app_name(&input);
    input.directory_name = "other".to_owned();
    let second_name = holdfast_compose::app_name(&input);
    Ok(first_name != second_name)
}

/// Says which file an apply without `-f` reads, if the user may expect another one.
fn check_default_manifest(global: &Global) -> Result<(), Failure> {
    if Path::new(manifest::HERE).symlink_metadata().is_err() {
        let what = compose::no_project();
        return Err(Failure::new(
            Code::InvalidManifest,
            what,
            "change to your project's directory, or name its file: holdfast apply -f PATH",
        ));
    }
    if let Some(name) = compose::newer_than_manifest(Path::new(".")) {
        global.form().note(&format!(
            "note: reading holdfast.toml, although {name} is newer. To deploy the Compose files, move holdfast.toml \
             away; x-holdfast can hold its settings"
        ));
    }
    Ok(())
}

/// The answer to a question, if a server is known and answers soon.
fn ask_server<T>(global: &Global, question: impl AsyncFnOnce(&Context) -> Option<T>) -> Option<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let answer = holdfast_os::block_on(&runtime, async {
        let context = Context::new(global).ok()?;
        tokio::time::timeout(SERVER_TIMEOUT, question(&context)).await.ok().flatten()
    });
    runtime.shutdown_background();
    answer
}

/// The routes that an app has already, if a server tells.
fn live_routes(global: &Global, app: &Name) -> Option<Deployed> {
    let status = ask_server(global, async |context: &Context| {
        context.client.read(routes::ENV, &[&context.org, app, &context.env]).await.ok()
    });
    let Deployed { routes, udp_routes, .. } = deployed(status?);
    Some(Deployed { routes, udp_routes, ..Deployed::default() })
}

/// The names of the secrets and variables that an app has already, if a server tells.
fn live_secrets(global: &Global, app: &Name) -> Option<BTreeSet<SecretKey>> {
    let answer = ask_server(global, async |context: &Context| {
        Some(context.client.read(routes::SECRETS, &[&context.org, app, &context.env]).await)
    });
    match answer? {
        Ok(status) => {
            let secrets = status.secrets.into_iter().map(|row| row.name);
            Some(secrets.chain(status.variables.into_iter().map(|row| row.name)).collect())
        }
        Err(error) if error.code() == Some(Code::NotFound) => Some(BTreeSet::new()),
        Err(_) => None,
    }
}

/// What the user has to do so that the secrets of a new manifest have values.
#[derive(Debug, PartialEq, Eq)]
enum SecretsStep<'a> {
    /// All of them are set.
    Nothing,
    /// None of them is set.
    SetAll,
    /// Only these are not set. The files may have retired values for the others.
    SetOnly(Vec<&'a str>),
    /// No server has told which are set.
    Unknown,
}

impl<'a> SecretsStep<'a> {
    fn of(names: &[&'a str], live: Option<&BTreeSet<SecretKey>>) -> Self {
        let Some(live) = live else { return Self::Unknown };
        let mut missing = names.to_vec();
        missing.retain(|name| !live.iter().any(|key| key.as_str() == *name));
        match missing.len() {
            0 => Self::Nothing,
            count if count == names.len() => Self::SetAll,
            _ => Self::SetOnly(missing),
        }
    }

    fn advice(&self) -> String {
        const SET_ALL: &str = "the same command with --print-secrets | holdfast secrets set --from -";
        match self {
            Self::Nothing => "The app has all of these secrets already, and keeps its values.".to_owned(),
            Self::SetAll => format!("To set them, run {SET_ALL}"),
            Self::SetOnly(missing) => format!(
                "The app has some of these secrets already. Set the others with: holdfast secrets set {}",
                missing.join(" ")
            ),
            Self::Unknown => format!(
                "If this app is deployed, it has these secrets already, and setting them again would replace newer \
                 values. For a new app, run {SET_ALL}"
            ),
        }
    }
}

/// Runs `holdfast init`, which translates the project into a `holdfast.toml`.
///
/// This works without a server. If there is one, it is asked which ports are public and which secrets are set.
pub fn init(args: &InitArgs, global: &Global) -> Result<(), Failure> {
    if args.dockerfile {
        return write_dockerfile(&Consent::new(Path::new("."), &args.allow.grants()), global);
    }

    let project = open(&args.file, &args.compose, &args.allow.grants())?;
    let path = project.home.join(manifest::HERE);
    let writes_manifest = !args.print_secrets;
    if writes_manifest && path.symlink_metadata().is_ok() {
        return Err(exists(&path));
    }

    // Ask for consent before reporting an error, because the error may quote a file that the project must not read.
    let mut input = input_of(&project, &args.compose, global);
    let first_attempt = translate(&project, &input, "prod".into());
    require_consent(&project.consent)?;
    let (first_translation, loaded) = first_attempt?;
    let app = &loaded.manifest.app;

    // A port that is already public on the server needs no question.
    let has_private_port = first_translation.ports.iter().any(|port| !port.is_public);
    if writes_manifest && has_private_port {
        input.deployed = live_routes(global, app).unwrap_or_default();
    }
    let port_consent = if writes_manifest { PortConsent::Ask } else { PortConsent::FlagsOnly };
    let (translation, _) = translate_with_port_consent(&project, input, port_consent, "prod".into())?;

    if args.print_secrets {
        let secrets = translation.secrets.iter().map(|(name, value)| (name, value.as_str()));
        output::value(&secret_file::render(secrets));
        return Ok(());
    }

    write_new(&path, &translation.text)?;
    Notes::new(&project.home, translation.notes.clone()).show_all(global.form());
    print_written(global, &path, app, &translation);
    Ok(())
}

/// Reports a new manifest, and says how to give its secrets their values.
fn print_written(global: &Global, path: &Path, app: &Name, translation: &Translation) {
    let names: Vec<&str> = translation.secrets.keys().map(SecretKey::as_str).collect();
    let notes: Vec<String> = translation.notes.iter().map(ToString::to_string).collect();
    let json = serde_json::json!({ "path": path.display().to_string(), "secrets": names, "notes": notes });

    global.form().print(&json, || {
        output::line(&format!("Wrote {}", path.display()));
        if !names.is_empty() {
            output::line(&format!(
                "The manifest refers to these secrets, and does not contain their values: {}",
                names.join(", ")
            ));
            let live = live_secrets(global, app);
            output::line(&SecretsStep::of(&names, live.as_ref()).advice());
        }
        output::line("Deploy it with: holdfast apply");
    });
}

fn exists(path: &Path) -> Failure {
    Failure::usage(format!("{} exists; nothing was written", path.display()), "move it away first")
}

fn write_new(path: &Path, text: &str) -> Result<(), Failure> {
    let written = std::fs::File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => exists(path),
        _ => Failure::local(format!("{}: {error}", path.display())),
    })
}

/// Saves the generated Dockerfile, and its ignore file unless the project has one.
fn write_dockerfile(consent: &Consent, global: &Global) -> Result<(), Failure> {
    let generated = holdfast_dockerfile::generate_dockerfile(consent, "", &Default::default());
    require_consent(consent)?;
    let generated = generated.map_err(|why| Failure::of_manifest(vec![why.to_string()]))?;

    write_new(Path::new("Dockerfile"), &generated.dockerfile)?;
    let mut paths = vec!["Dockerfile"];
    if Path::new(".dockerignore").symlink_metadata().is_err() {
        write_new(Path::new(".dockerignore"), &holdfast_dockerfile::default_ignore(&generated.dockerfile))?;
        paths.push(".dockerignore");
    }

    generated.notes.iter().for_each(|note| global.form().note(&format!("note: {note}")));
    global.form().result(&serde_json::json!({ "paths": paths, "notes": generated.notes }), || {
        format!("Wrote {} for {}", paths.join(" and "), generated.description)
    });
    Ok(())
}

fn open(files: &[PathBuf], args: &ComposeArgs, grants: &Grants) -> Result<Project, Failure> {
    let project =
        Project::open_with(files, args.folder.as_deref(), &args.env_file, grants).map_err(|error| {
            Failure::usage(
                error.to_string(),
                "name a Compose file with -f, and check the paths of --env-file",
            )
        })?;
    if let Some(problem) = &project.deferred_error {
        require_consent(&project.consent)?;
        return Err(Failure::usage(problem.to_string(), "correct COMPOSE_FILE, or name the files with -f"));
    }
    Ok(project)
}

/// What is translated, with the user's options.
fn input_of<'a>(project: &'a Project, args: &ComposeArgs, global: &Global) -> Input<'a> {
    let mut input = project.input();
    input.app = global.app.clone();
    input.profiles = args.profile.clone();
    input.publish.extend(&args.publish);
    input
}

fn translate(
    project: &Project,
    input: &Input<'_>,
    target: Target<'_>,
) -> Result<(Translation, Loaded), Failure> {
    let translation = holdfast_compose::translate(input).map_err(|messages| refused(&messages))?;
    let loaded = manifest::load(manifest::HERE, &translation.text, &project.home, target, &project.consent)
        .map_err(|errors| refused(&at_origins(&translation, &errors)))?;
    Ok((translation, loaded))
}

fn refused(messages: &[Message]) -> Failure {
    Failure::of_manifest(messages.iter().map(ToString::to_string).collect())
}

/// Translates a project. If `consent` allows it, asks the user whether to publish each port that is not public yet.
fn translate_with_port_consent(
    project: &Project,
    mut input: Input<'_>,
    consent: PortConsent,
    target: Target<'_>,
) -> Result<(Translation, Loaded), Failure> {
    // Translate first, so that errors are reported before the user is asked anything.
    let (translation, loaded) = translate(project, &input, target)?;
    let ports = &translation.ports;
    for number in &input.publish {
        if !ports.iter().any(|port| port.number == *number) {
            let what = format!("--publish {number}: no service publishes this port beyond 127.0.0.1");
            let next = "leave it out; the notes then name the ports that can become public";
            return Err(Failure::usage(what, next));
        }
    }

    // A user who has passed `--publish` has already chosen the ports.
    let has_chosen_ports = !input.publish.is_empty();
    let should_ask = consent != PortConsent::FlagsOnly && !has_chosen_ports && has_terminal();
    if !should_ask {
        return Ok((translation, loaded));
    }

    // Several services may publish the same port, and then share one question.
    let mut questions = BTreeMap::<u16, Vec<&str>>::new();
    for port in ports.iter().filter(|port| !port.is_public) {
        questions.entry(port.number).or_default().push(&port.description);
    }
    for (number, descriptions) in questions {
        let answer = ask(&format!("Make {} public? [y/N] ", descriptions.join(" and ")))?;
        if matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes") {
            input.publish.insert(number);
        }
    }

    // Translate again with the ports that the user has chosen.
    translate(project, &input, target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_advises_setting_only_the_secrets_that_are_missing() {
        let step = |live: &[&str]| {
            let live: BTreeSet<SecretKey> = live.iter().map(|name| name.parse().expect("a name")).collect();
            SecretsStep::of(&["A", "B"], Some(&live))
        };
        assert_eq!(step(&["A", "B", "C"]), SecretsStep::Nothing);
        assert_eq!(step(&["A"]), SecretsStep::SetOnly(vec!["B"]));
        assert_eq!(step(&["C"]), SecretsStep::SetAll);
        assert_eq!(SecretsStep::of(&["A"], None), SecretsStep::Unknown);
    }
}
