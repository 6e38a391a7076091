//! `init`, and what `apply` does first with a Compose file or a Dockerfile: translate, and ask what is left open.

use super::{
    compose_notes::Notes,
    consent::{AllowArgs, require_consent},
    project_questions::{Dialogue, Stop, overwrite},
};
use crate::{
    args::Global,
    consent::{Consent, Grants},
    context::Context,
    failure::Failure,
    images::{
        self, Sources,
        built_release::{self, if_visible},
    },
    manifest::{
        self, Loaded, Target,
        compose::{self, Project, ProjectError},
        selection::{Selection, settings_text},
    },
    output,
    prompt::{ask, has_terminal},
};
use clap::Args;
use holdfast_api::{Code, SecretText, operation::PathParams, routes};
use holdfast_compose::{Deployed, Input, Message, Purpose, SettingKey, Settings, Topic, Translation};
use holdfast_dockerfile::{GenerateError, Generated, default_ignore, generate_dockerfile, resolve};
use holdfast_manifest::{SettingsFile, at_origins, deployed, deployed_release};
use holdfast_types::{Name, SecretKey, env_file, manifest::Manifest, secret_reference};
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
    /// The port that the app listens on, if it has no manifest and no Compose file. Later deploys keep it [default:
    /// from EXPOSE, else 8080]
    #[arg(long, value_name = "PORT")]
    port: Option<std::num::NonZeroU16>,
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
    /// The file that describes the app: a Compose file, Dockerfile, Procfile, render.yaml, fly.toml or package.json.
    /// Can be repeated; later Compose files override earlier ones [default: what is found]
    #[arg(long, short, value_name = "PATH")]
    file: Vec<PathBuf>,
    /// The app's folder below this directory, as in apps/web. The paths of -f begin there. The app may read
    /// this whole directory
    #[arg(long, value_name = "FOLDER", conflicts_with = "folder")]
    dir: Option<PathBuf>,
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

/// What the flags of an apply mean for its translation.
#[derive(Clone, Copy)]
pub struct ApplyOptions<'a> {
    pub port_consent: PortConsent,
    pub target: Target<'a>,
    /// The secrets that get their values with this apply.
    pub secrets: &'a [SecretKey],
}

/// Translates a Compose file or a Dockerfile into a manifest. Also returns the secrets that the manifest needs, and the
/// notes about the translation.
///
/// Returns `None` if `selection` is a manifest. The user's answers to questions change `selection`.
pub async fn translate_unless_manifest(
    context: &Context,
    selection: &mut Selection,
    args: &ComposeArgs,
    global: &Global,
    grants: &Grants,
    options: ApplyOptions<'_>,
) -> Result<Option<(Loaded, Secrets, Notes)>, Failure> {
    let mut dialogue = Dialogue::new(context.form);
    loop {
        let grants = selection.grants(grants)?;
        if !compose::is_wanted(selection) {
            check_manifest_flags(selection, args, global)?;
            return Ok(None);
        }

        let project = open(selection, args, &grants)?;
        let mut input = input_of(&project, args, global);
        let secrets = options.secrets.iter().map(ToString::to_string).collect();
        let preview = Purpose::Preview { secrets, has_named_env_files: !args.env_file.is_empty() };
        if matches!(options.target, Target::Preview(_)) {
            input.purpose = preview.clone();
        }
        match translate_for_server(context, &project, input, preview, options).await {
            Ok(translated) => return Ok(Some(translated)),
            Err(stop) => dialogue.resolve(stop, selection)?,
        }
    }
}

/// Translates a project for the environment of the context, and shows the notes. `preview` is the purpose of the
/// translation if that environment turns out to be a preview.
async fn translate_for_server(
    context: &Context,
    project: &Project,
    mut input: Input<'_>,
    preview: Purpose,
    options: ApplyOptions<'_>,
) -> Result<(Loaded, Secrets, Notes), Stop> {
    let ApplyOptions { port_consent, target, secrets: given_secrets } = options;

    // Translate once to learn the name of the app, and to ask for consent before contacting the server.
    let first_attempt = translate(project, &input, target);
    let app = match &first_attempt {
        Ok((_, loaded)) => {
            // This finds the images that need consent. Its errors come later, if they concern the final manifest too.
            let _found = Sources::find(context, loaded).await;
            loaded.manifest.app.clone()
        }
        Err(_) => holdfast_compose::app_name(&input),
    };
    require_consent(&project.consent)?;

    // A deployed app keeps its files, so an error of the first attempt may not concern it, and its user is not asked.
    let environment = match first_attempt {
        Err(stop) if project.has_chosen_files() => return Err(stop),
        Err(stop) if !stop.is_question() => read_environment(context, &app).await.map_err(|_| stop)?,
        _ => read_environment(context, &app).await?,
    };

    // Translate again, this time taking into account what the app has deployed.
    input.deployed = environment.deployed;
    if environment.is_preview {
        input.purpose = preview;
    }
    if let Some(names) = &mut input.deployed.variables {
        names.extend(given_secrets.iter().cloned());
    }
    let knows_values = input.deployed.variables.is_some();
    let (mut translation, loaded) = translate_with_port_consent(project, input, port_consent, target)?;

    // Missing values stop the apply before anything is built, but after the notes have said what was recognised.
    let missing = if knows_values { translation.take_missing_values() } else { None };
    let notes = Notes::new(&project.home, translation.notes);
    if environment.has_release {
        notes.show_new(context.form);
    } else {
        notes.show_all(context.form);
    }

    if let Some(mut message) = missing {
        message.text = context.advice_about(Some(&app), &message.text);
        // Setting a value would create an ordinary environment, which cannot become a preview.
        if matches!(target, Target::Preview(_)) {
            message.text += "; for a new preview, export each value instead, and pass --secret NAME";
        }
        return Err(Stop::Refused(vec![message]));
    }

    let secrets = translation.secrets.into_iter().map(|(name, value)| (name, SecretText::new(value)));
    Ok((loaded, secrets.collect(), notes))
}

/// What an app has in one environment.
struct Environment {
    deployed: Deployed,
    has_release: bool,
    is_preview: bool,
}

async fn read_environment(context: &Context, app: &Name) -> Result<Environment, Failure> {
    let path: PathParams<'_> = &[&context.org, app, &context.env];
    let status = if_visible(context.client.read(routes::ENV, path).await)?;
    let has_release = status.as_ref().is_some_and(|status| status.release.is_some());
    let is_preview = status.as_ref().is_some_and(|status| status.expires.is_some());

    let mut known = status.map(deployed).unwrap_or_default();
    if let Some(current) = if_visible(context.client.read(routes::ENV_MANIFEST, path).await)? {
        known.secrets = secrets_of_variables(&current.manifest);
    }
    known.release = built_release::read(context, app).await?.as_ref().map(deployed_release);
    known.variables = names_with_values(context, app).await?;
    Ok(Environment { deployed: known, has_release, is_preview })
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
    selection: &Selection,
    args: &ComposeArgs,
    global: &Global,
    grants: &Grants,
) -> Result<bool, Failure> {
    if !compose::is_wanted(selection) {
        return Ok(false);
    }
    let project = open(selection, args, grants)?;
    let mut input = input_of(&project, args, global);

    // The folder names the app if two different folders give two different names.
    input.directory_name = "one".to_owned();
    let first_name = holdfast_compose::app_name(&input);
    input.directory_name = "other".to_owned();
    let second_name = holdfast_compose::app_name(&input);
    Ok(first_name != second_name)
}

/// Refuses the flags that a manifest has no use for. Without `-f`, says which file is read if the user may expect
/// another one.
fn check_manifest_flags(selection: &Selection, args: &ComposeArgs, global: &Global) -> Result<(), Failure> {
    if let Some(port) = args.port {
        let next = format!("write ports = [{port}] for the process in the manifest, and leave --port out");
        return Err(Failure::usage("--port is only for a project without a manifest", next));
    }
    if selection.files.len() > 1 || *args != ComposeArgs::default() {
        let what = "several -f, --publish, --profile, --env-file and --folder are only for Compose files";
        return Err(Failure::usage(what, "leave them out, or: holdfast apply -f compose.yaml"));
    }
    if !selection.files.is_empty() {
        return Ok(());
    }

    if selection.manifest_path().symlink_metadata().is_err() {
        let what = compose::no_project();
        return Err(Failure::new(
            Code::InvalidManifest,
            what,
            "change to your project's directory, or name its file: holdfast apply -f PATH",
        ));
    }
    if let Some(name) = compose::newer_than_manifest(selection.directory()) {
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

/// The routes and the release that an app has already, if a server tells.
fn live_app(global: &Global, app: &Name) -> Option<Deployed> {
    let known = ask_server(global, async |context: &Context| read_environment(context, app).await.ok());
    let Deployed { routes, udp_routes, web_port, release, variables, .. } = known?.deployed;
    Some(Deployed { routes, udp_routes, web_port, release, variables, ..Deployed::default() })
}

/// The names of the secrets and variables that an app has already, if a server tells.
fn live_secrets(global: &Global, app: &Name) -> Option<BTreeSet<SecretKey>> {
    ask_server(global, async |context: &Context| names_with_values(context, app).await.ok()?)
}

/// The names of the secrets and variables that an environment has. There is no answer if the user may not list them.
async fn names_with_values(context: &Context, app: &Name) -> Result<Option<BTreeSet<SecretKey>>, Failure> {
    match context.client.read(routes::SECRETS, &[&context.org, app, &context.env]).await {
        Ok(status) => {
            let secrets = status.secrets.into_iter().map(|row| row.name);
            Ok(Some(secrets.chain(status.variables.into_iter().map(|row| row.name)).collect()))
        }
        Err(error) if error.code() == Some(Code::NotFound) => Ok(Some(BTreeSet::new())),
        Err(error) if error.code() == Some(Code::Forbidden) => Ok(None),
        Err(error) => Err(Failure::of_read(error)),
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
/// This works without a server. If there is one, it is asked how the app was built, which ports are public and which
/// secrets are set.
pub fn init(args: &InitArgs, global: &Global) -> Result<(), Failure> {
    let mut selection = Selection { dir: args.dir.clone(), files: args.file.clone() };
    let mut dialogue = Dialogue::new(global.form());
    loop {
        let grants = selection.grants(&args.allow.grants())?;
        let attempt = if args.dockerfile {
            write_dockerfile(args, &selection, &grants, global)
        } else {
            write_manifest(args, &selection, &grants, global)
        };
        match attempt {
            Ok(()) => return Ok(()),
            Err(stop) => dialogue.resolve(stop, &mut selection)?,
        }
    }
}

/// Writes the manifest of a project, or prints its secrets.
fn write_manifest(
    args: &InitArgs,
    selection: &Selection,
    grants: &Grants,
    global: &Global,
) -> Result<(), Stop> {
    let project = open(selection, &args.compose, grants)?;
    let path = project.home.join(manifest::HERE);
    let writes_manifest = !args.print_secrets;
    // The whole manifest has the keys of a file of settings, and takes its place.
    let replaces_settings = project.has_settings_in(&path);
    if writes_manifest && path.symlink_metadata().is_ok() && !replaces_settings {
        return Err(exists(&path).into());
    }

    // Ask for consent before the server is asked, because the app's name may come from outside the project.
    let mut input = Input { purpose: Purpose::Save, ..input_of(&project, &args.compose, global) };
    let first_attempt = translate(&project, &input, "prod".into());
    let app = &match &first_attempt {
        Ok((_, loaded)) => loaded.manifest.app.clone(),
        Err(_) => holdfast_compose::app_name(&input),
    };
    require_consent(&project.consent)?;

    // A port that is already public needs no question, and a deployed app keeps its files.
    let has_private_port =
        first_attempt.is_ok_and(|(translation, _)| translation.ports.iter().any(|port| !port.is_public));
    if (writes_manifest && has_private_port) || !project.has_chosen_files() {
        input.deployed = live_app(global, app).unwrap_or_default();
    }
    let port_consent = if writes_manifest { PortConsent::Ask } else { PortConsent::FlagsOnly };
    let (translation, loaded) = translate_with_port_consent(&project, input, port_consent, "prod".into())?;

    if args.print_secrets {
        let lines =
            translation.secrets.iter().map(|(name, value)| env_file::assignment(name.as_str(), value));
        output::value(&lines.collect::<String>());
        return Ok(());
    }

    if replaces_settings {
        overwrite(&path, &translation.text)?;
    } else {
        write_new(&path, &translation.text)?;
    }
    Notes::new(&project.home, translation.notes.clone()).show_all(global.form());
    print_written(global, &path, app, &translation, &next_step(selection, &translation, &loaded));
    Ok(())
}

/// Says how a new manifest is deployed, or why it cannot be deployed yet.
fn next_step(selection: &Selection, translation: &Translation, loaded: &Loaded) -> String {
    // The error is shown only if it cannot quote a file that has no consent. Otherwise `apply` asks for that first.
    if let Err(failure) = images::check_builds(loaded)
        && loaded.consent.missing().is_empty()
    {
        return format!("It cannot be deployed yet: {}", failure.problem.detail);
    }

    let mut manifest = Selection { dir: selection.dir.clone(), files: Vec::new() };
    if loaded.home != selection.directory() {
        let home = loaded.home.strip_prefix(selection.directory()).unwrap_or(&loaded.home);
        manifest.files.push(home.join(manifest::HERE));
    }

    let lacks_values = translation.notes.iter().any(|note| note.topic == Topic::MissingValues);
    let start = if lacks_values { "Give its variables their values, and then deploy" } else { "Deploy" };
    format!("{start} it with: holdfast apply{}", manifest.flags())
}

/// Reports a new manifest, and says how to give its secrets their values.
fn print_written(global: &Global, path: &Path, app: &Name, translation: &Translation, next_step: &str) {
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
        output::line(next_step);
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
fn write_dockerfile(
    args: &InitArgs,
    selection: &Selection,
    grants: &Grants,
    global: &Global,
) -> Result<(), Stop> {
    let consent = Consent::new(selection.directory(), grants);
    let settings_path = selection.settings_path();
    let mut settings = Default::default();
    if let Some(text) = settings_text(&settings_path) {
        consent.register_named_file(&settings_path);
        require_consent(&consent)?;
        let file = SettingsFile::parse(&settings_path.display().to_string(), &text);
        settings = file.map_err(Failure::from)?.settings;
    }

    let planned_settings = settings_of_plan(args, selection, grants, global);
    let generated = generate_dockerfile(&consent, "", planned_settings.as_ref().unwrap_or(&settings));
    require_consent(&consent)?;
    let generated = generated.map_err(|error| not_generated(selection, error))?;

    // The `.dockerignore` of the app's folder does not count for a build in another context.
    let ignore_name = if generated.context.is_some() { "Dockerfile.dockerignore" } else { ".dockerignore" };
    let context_rules = resolve(generated.context.as_deref().unwrap_or_default(), ".dockerignore");
    let has_rules =
        [ignore_name, &context_rules].into_iter().any(|name| selection.path(name).symlink_metadata().is_ok());

    let dockerfile = selection.path("Dockerfile");
    write_new(&dockerfile, &generated.dockerfile)?;
    let mut paths = vec![dockerfile.display().to_string()];
    if !has_rules {
        let ignore_file = selection.path(ignore_name);
        write_new(&ignore_file, &default_ignore(&generated.dockerfile))?;
        paths.push(ignore_file.display().to_string());
    }

    let mut notes = vec![generated.summary()];
    notes.extend(generated.notes.iter().cloned());
    notes.extend(context_note(&generated, &consent));
    if SettingKey::ALL.into_iter().any(|key| settings.get(key).is_some()) {
        let file = settings_path.display();
        notes.push(format!("the Dockerfile has the settings of `image.build` now; remove them from {file}"));
    }

    notes.iter().for_each(|note| global.form().note(&format!("note: {note}")));
    global.form().result(&serde_json::json!({ "paths": paths, "notes": notes }), || {
        format!("Wrote {} for {}", paths.join(" and "), generated.description)
    });
    Ok(())
}

/// The settings with which `apply` would generate the Dockerfile. They include the commands of a file such as
/// `render.yaml`, and what a deployed app keeps. There are none if `apply` would ask a question first.
fn settings_of_plan(
    args: &InitArgs,
    selection: &Selection,
    grants: &Grants,
    global: &Global,
) -> Option<Settings> {
    if !compose::is_wanted(selection) {
        return None;
    }
    let project = open(selection, &args.compose, grants).ok()?;
    let mut input = input_of(&project, &args.compose, global);
    let app = holdfast_compose::app_name(&input);
    if !project.consent.missing().is_empty() {
        return None;
    }

    input.deployed = live_app(global, &app).unwrap_or_default();
    let (_, loaded) = translate(&project, &input, "prod".into()).ok()?;
    let build = loaded.builds.get(&loaded.manifest.image.reference)?;
    if build.context != "." || build.dockerfile.is_some() || !project.consent.missing().is_empty() {
        return None;
    }
    Some(Settings { deployed: input.deployed.release.and_then(|release| release.image), ..build.settings() })
}

fn not_generated(selection: &Selection, error: GenerateError) -> Stop {
    let text = error.to_string();
    let GenerateError::Undecided(question) = error else { return Failure::of_manifest(vec![text]).into() };
    let file = selection.path("Dockerfile").display().to_string();
    Stop::Refused(vec![Message { file, lines: vec![1], column: 1, text, topic: Topic::Question(question) }])
}

/// Says how a saved Dockerfile is built, if its context is not the app's folder.
fn context_note(generated: &Generated, consent: &Consent) -> Option<String> {
    let context = generated.context.as_ref()?;
    let root = consent.resolve(Path::new(context)).ok()?;
    let dockerfile = consent.folder().strip_prefix(root).ok()?.join("Dockerfile");
    Some(format!(
        "this Dockerfile is built in the root of the workspace; run `holdfast init`, and give the manifest this build: \
         image.build = {{ context = {context:?}, dockerfile = {dockerfile:?} }}"
    ))
}

fn not_opened(error: ProjectError) -> Failure {
    let next = match &error {
        ProjectError::ProjectBelow { directory, .. } => {
            format!("the same command with --dir {} instead of -f", output::quoted(directory))
        }
        _ => "name the app's file with -f, and check the paths of --env-file".to_owned(),
    };
    Failure::usage(error.to_string(), next)
}

fn open(selection: &Selection, args: &ComposeArgs, grants: &Grants) -> Result<Project, Failure> {
    let project =
        Project::open_with(selection, args.folder.as_deref(), &args.env_file, grants).map_err(not_opened)?;
    if let Some(problem) = &project.deferred_error {
        require_consent(&project.consent)?;
        return Err(Failure::usage(problem.to_string(), "correct COMPOSE_FILE, or name the files with -f"));
    }
    if let Some(errors) = &project.settings_errors {
        require_consent(&project.consent)?;
        return Err(errors.clone().into());
    }
    Ok(project)
}

/// What is translated, with the user's options.
fn input_of<'a>(project: &'a Project, args: &ComposeArgs, global: &Global) -> Input<'a> {
    let mut input = project.input();
    input.app = global.app.clone().or(input.app);
    input.profiles = args.profile.clone();
    input.publish.extend(&args.publish);
    input.port = args.port.map(u16::from);
    input
}

fn translate(
    project: &Project,
    input: &Input<'_>,
    target: Target<'_>,
) -> Result<(Translation, Loaded), Stop> {
    let translation = project.translate(input).map_err(Stop::Refused)?;
    let is_of_compose_files = !input.files.is_empty() && translation.files.is_empty();
    if is_of_compose_files && let Some(port) = input.port {
        let next = format!("write ports: [\"{port}:{port}\"] for the service, and leave --port out");
        return Err(Failure::usage("--port is only for a project without a Compose file", next).into());
    }

    let loaded = manifest::load(manifest::HERE, &translation.text, &project.home, target, &project.consent)
        .map_err(|errors| Stop::Refused(at_origins(&translation, &errors)))?;
    Ok((translation, loaded))
}

/// Translates a project. If `consent` allows it, asks the user whether to publish each port that is not public yet.
fn translate_with_port_consent(
    project: &Project,
    mut input: Input<'_>,
    consent: PortConsent,
    target: Target<'_>,
) -> Result<(Translation, Loaded), Stop> {
    // Translate first, so that errors are reported before the user is asked about ports. An error may quote a file that
    // the project must not read, so consent comes before it.
    let first_attempt = translate(project, &input, target);
    require_consent(&project.consent)?;
    let (translation, loaded) = first_attempt?;
    let ports = &translation.ports;
    for number in &input.publish {
        if !ports.iter().any(|port| port.number == *number) {
            let what = format!("--publish {number}: no service publishes this port on all addresses");
            let next = "leave it out; the notes then name the ports that can become public";
            return Err(Failure::usage(what, next).into());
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
