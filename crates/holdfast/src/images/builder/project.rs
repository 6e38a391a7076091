//! Reads the project in a commit as `holdfast apply` would. It may read the repository, and nothing else.

use super::checkout::FOLDER;
use crate::{
    consent::{Consent, Grants, Thing},
    failure::Failure,
    files,
    images::{
        agent_link::AgentLink,
        build_args::BuildValues,
        build_engine::failure,
        build_inputs::{Inputs, deployed_image_of},
        built_release::LACKS_IMAGE,
        folder_layers::Layers,
        push::Target,
    },
    manifest::{
        self, Loaded, compose, project_id,
        refusal::{flags_for, refusal},
        selection::{Selection, kind_of},
    },
    output,
};
use holdfast_api::{
    ApplyRequest, SecretText,
    builds::{BuildCall, BuildJob, Checkout, CommitApply},
    git::VALUES_OF_PREVIEWS,
};
use holdfast_compose::{
    Answer, Deployed, Entry, Folder, Input, Message, Purpose, ReadError, Topic, Translation,
};
use holdfast_dockerfile::{Parent, resolve};
use holdfast_manifest::{at_origins, deployed, deployed_release};
use holdfast_types::{Name, SecretKey, manifest::RouteUrls};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    rc::Rc,
};

/// What a commit deploys.
pub(super) struct Project {
    pub(super) apply: CommitApply,
    /// The builds, by their references in the manifest.
    pub(super) builds: BTreeMap<String, Inputs>,
    pub(super) consent: Rc<Consent>,
}

/// The manifest of a commit, with the values of its secrets.
struct Read {
    loaded: Loaded,
    secrets: BTreeMap<SecretKey, SecretText>,
    missing_env_files: BTreeMap<Name, String>,
}

/// Reads the project in a checked-out commit, and prepares its builds and the request that deploys it.
///
/// The project is described by the files that its connection names, or else by those that are found. The folders that
/// it mounts are uploaded to `target`.
pub(super) async fn read(
    agent: &AgentLink,
    target: &Target<'_>,
    job: &BuildJob,
    checkout: &Checkout,
) -> Result<Project, Failure> {
    enter_folder(&checkout.source.dir)?;

    // Allow the project to read its whole repository, including paths outside its own folder.
    let grants = Grants { typed: vec![FOLDER.to_owned()], store: None, is_final: true };
    let env = match checkout.pull {
        Some(_) => manifest::Target::Preview(job.env.as_str()),
        None => manifest::Target::Env(job.env.as_str()),
    };
    let selection = select_files(&checkout.source.files)?;
    let manifest_path = &selection.manifest_path();
    if selection.settings_path().canonicalize().is_ok_and(|real| !real.starts_with(FOLDER)) {
        return Err(failure("holdfast.toml is a link to a file that is not in its repository"));
    }

    let mut notes = Vec::new();
    if job.release.as_ref().is_some_and(|release| release.lacks_image) {
        output::note(LACKS_IMAGE);
    }
    let has_manifest = manifest_path.symlink_metadata().is_ok() && !compose::is_wanted(&selection);
    if has_manifest && selection.files.len() > 1 {
        return Err(failure(
            "a manifest is used alone; name only one with: holdfast git connect --file PATH",
        ));
    }
    let Read { loaded, secrets, missing_env_files } = if has_manifest {
        let consent = Rc::new(Consent::new(files::parent(manifest_path), &grants));
        let loaded = manifest::read(manifest_path, env, &consent)?;
        Read { loaded, secrets: BTreeMap::new(), missing_env_files: BTreeMap::new() }
    } else {
        translate(job, checkout, &selection, &grants, env, &mut notes)?
    };

    let Loaded { mut manifest, builds: declared_builds, consent, .. } = loaded;
    if manifest.app != job.app {
        output::note(&format!(
            "note: the manifest names the app {}, and is deployed as {}",
            manifest.app, job.app
        ));
    }

    if !job.has_keys_of_1_2 {
        manifest.remove_keys_of_1_2();
    }

    let mut urls = RouteUrls::default();
    if job.has_urls {
        urls = agent.ask_server(BuildCall::Urls(Box::new(manifest.clone()))).await?;
    }

    let mut builds = BTreeMap::new();
    for (_, reference) in manifest.images() {
        let Some(build) = declared_builds.get(reference) else { continue };
        let values = BuildValues { manifest: &manifest, reference, variables: &job.variables, urls: &urls };
        let deployed = deployed_image_of(job.release.as_ref(), &manifest, reference);
        let inputs = values.give_to(Inputs::find(build, deployed, &consent)?)?;
        // A translation has printed these notes already.
        if has_manifest && !builds.contains_key(reference) {
            inputs.notes.iter().for_each(|note| output::note(&format!("note: {note}")));
        }
        builds.insert(reference.to_owned(), inputs);
    }

    // A builder has no user to ask for consent. Refuse any path outside the repository before uploading anything.
    let folders = Layers::find(&manifest, &consent)?;
    if let Some(thing) = consent.missing().first() {
        return Err(failure(format!("the project reads {thing}, which is not in its repository")));
    }
    folders.send(target, &mut manifest, &consent).await?;

    let is_pull_request = checkout.pull.is_some();
    let project = if is_pull_request { None } else { project_id::of_folder(Path::new(".")) };
    let request = ApplyRequest { secrets, project, ..ApplyRequest::new(job.env.clone(), manifest) };
    let build_secrets = manifest::build_secrets(&request.manifest, &declared_builds);
    Ok(Project { apply: CommitApply { request, notes, build_secrets, missing_env_files }, builds, consent })
}

/// Makes a folder of the commit the current directory, unless it is a link that leads out of the commit.
fn enter_folder(dir: &str) -> Result<(), Failure> {
    if let Ok(real) = Path::new(FOLDER).join(dir).canonicalize()
        && real.starts_with(FOLDER)
        && std::env::set_current_dir(real).is_ok()
    {
        return Ok(());
    }
    Err(failure(format!(
        "the commit has no folder {dir}; name the right one with: holdfast git connect --dir FOLDER"
    )))
}

/// The files that a connection names, unless one is missing or a link leads it out of the commit.
fn select_files(paths: &[String]) -> Result<Selection, Failure> {
    let files: Vec<PathBuf> = paths.iter().map(PathBuf::from).collect();
    for path in &files {
        let real = path.canonicalize().unwrap_or_default();
        let problem = if !real.is_file() || !Thing::Path(FOLDER.into()).covers(&Thing::Path(real)) {
            "the app's folder in the commit has no file"
        } else if kind_of(path).is_none() {
            "its name does not tell what kind of file this is:"
        } else {
            continue;
        };
        return Err(failure(format!(
            "{problem} {}; name the right one with: holdfast git connect --file PATH",
            path.display()
        )));
    }
    Ok(Selection { dir: None, files })
}

/// Translates the project in the current directory, which has no manifest of its own.
///
/// All notes of the translation are printed. The notes that the user must act on are also added to `notes`.
fn translate(
    job: &BuildJob,
    checkout: &Checkout,
    selection: &Selection,
    grants: &Grants,
    env: manifest::Target<'_>,
    notes: &mut Vec<String>,
) -> Result<Read, Failure> {
    // A Compose file in a subfolder may mount all that is in the app's folder.
    let home = Some(Path::new("."));
    let env_files = [];
    let project = compose::Project::open_with(selection, home, &env_files, grants)
        .map_err(|problem| no_project(&problem))?;
    if let Some(problem) = &project.deferred_error {
        return Err(no_project(problem));
    }
    if let Some(errors) = &project.settings_errors {
        return Err(errors.clone().into());
    }

    let input = Input {
        folder: &WithVariables { project: &project, job },
        app: Some(job.app.clone()),
        publish: checkout.source.publish.clone(),
        port: checkout.source.port.map(u16::from),
        deployed: Deployed {
            release: job.release.as_ref().map(deployed_release),
            variables: Some(job.variables.keys().cloned().collect()),
            ..job.status.clone().map(deployed).unwrap_or_default()
        },
        purpose: match checkout.pull {
            Some(_) => Purpose::Preview { secrets: BTreeSet::new(), has_named_env_files: false },
            None => Purpose::Deploy,
        },
        ..project.input()
    };
    let mut translation = project.translate(&input).map_err(|errors| refused(&errors, job, checkout))?;
    refer_to_secrets(&mut translation, job);
    let missing = translation.take_missing_values();

    for note in &translation.notes {
        let text = with_connect_advice(note, &checkout.source.publish);
        output::note(&format!("note: {text}"));
        let needs_action = note.topic != Topic::Other;
        if needs_action {
            notes.push(text);
        }
    }

    if let Some(message) = missing {
        return Err(refused(&[message], job, checkout));
    }

    let loaded = manifest::load(manifest::HERE, &translation.text, &project.home, env, &project.consent)
        .map_err(|errors| refused(&at_origins(&translation, &errors), job, checkout))?;
    let secrets =
        translation.secrets.into_iter().map(|(name, value)| (name, SecretText::new(value))).collect();
    Ok(Read { loaded, secrets, missing_env_files: translation.missing_env_files })
}

fn no_project(problem: &compose::ProjectError) -> Failure {
    failure(format!("{problem}; if the app is in another folder: holdfast git connect --dir FOLDER"))
}

/// The failure for the errors of a translation. All missing variables are named in its first line.
fn refused(errors: &[Message], job: &BuildJob, checkout: &Checkout) -> Failure {
    let is_own_preview = checkout.pull.is_some_and(|pull| !pull.is_fork);
    let env = if is_own_preview { VALUES_OF_PREVIEWS } else { job.env.as_str() };
    let mut lines = Vec::new();

    let missing: BTreeSet<&str> = errors.iter().filter_map(Message::missing_variable).collect();
    if let Some(&first) = missing.first() {
        let names = Vec::from_iter(missing).join(", ");
        let text = format!(
            "the Compose file needs {names}; set each as in: holdfast secrets set {first} --env {env}"
        );
        lines.push(text);
    }

    let mut others = errors.to_vec();
    others.retain(|error| error.missing_variable().is_none());
    for error in others.iter_mut().filter(|error| error.topic == Topic::MissingValues) {
        error.text += &format!(" --env {env}");
    }
    let advice = |answer: &Answer| connect_advice(answer, &checkout.source.dir);
    let whole_text = refusal(lines.clone(), &others, advice).text();

    // A push keeps only the start of a long reason, and that must have the choices. The build's output has all errors.
    if let Some(index) = others.iter().position(|error| matches!(error.topic, Topic::Question(_))) {
        others.drain(index.min(1)..index);
    }
    refusal(lines, &others, advice).with_text(whole_text)
}

/// How the user answers a question about a commit whose app is in the folder `dir`.
fn connect_advice(answer: &Answer, dir: &str) -> String {
    match answer {
        Answer::Files(paths) => format!("run: holdfast git connect {}", flags_for("--file", paths)),
        Answer::Directory(path) => {
            format!("run: holdfast git connect --dir {}", output::quoted(&resolve(dir, path)))
        }
        Answer::Setting { .. } | Answer::OwnSetting { .. } => answer.to_string(),
    }
}

/// The text of a note, in which advice to use `--publish` names `holdfast git connect`.
fn with_connect_advice(note: &Message, published: &BTreeSet<u16>) -> String {
    let text = note.to_string();
    let Some((start, port)) = text.rsplit_once(": --publish ") else { return text };

    // The flag replaces the ports of the connection, so the advice names them all.
    let mut ports: Vec<String> = published.iter().map(u16::to_string).collect();
    ports.push(port.to_owned());
    format!("{start}: holdfast git connect --publish {}", ports.join(" --publish "))
}

/// A project whose Compose files get the environment's variables and secrets in place of those of a shell.
struct WithVariables<'a> {
    project: &'a compose::Project,
    job: &'a BuildJob,
}

/// Stands for the value of a secret during a translation, so that the builder never has that value.
fn placeholder(name: &SecretKey) -> String {
    format!("s{:.24}", holdfast_oci::digest_of(name.as_str().as_bytes()).hex())
}

impl Folder for WithVariables<'_> {
    fn read(&self, path: &str) -> Result<Entry, ReadError> {
        self.project.consent.read(path)
    }

    fn variable(&self, name: &str) -> Option<String> {
        let (name, value) = self.job.variables.get_key_value(&name.parse::<SecretKey>().ok()?)?;
        Some(value.clone().unwrap_or_else(|| placeholder(name)))
    }

    fn read_large(&self, path: &str) -> Result<Entry, ReadError> {
        self.project.consent.read_large(path)
    }

    fn is_allowed(&self, path: &str) -> bool {
        self.project.consent.is_allowed(path)
    }

    fn parents(&self) -> Vec<Parent> {
        self.project.consent.parents()
    }

    fn is_commit(&self) -> bool {
        true
    }
}

/// Replaces each placeholder by a reference to its secret, also where the translation has made a new secret of it.
fn refer_to_secrets(translation: &mut Translation, job: &BuildJob) {
    let placeholders: Vec<_> = job.variables.keys().map(|name| (name, placeholder(name))).collect();
    let Translation { text, secrets, .. } = translation;

    // A new secret with a placeholder in its value is dropped, and its value goes back into the text.
    secrets.retain(|name, value| {
        let has_placeholder = placeholders.iter().any(|(_, placeholder)| value.contains(placeholder));
        if has_placeholder {
            *text = text.replace(&reference_to(name), value);
        }
        !has_placeholder
    });

    for (name, placeholder) in &placeholders {
        *text = text.replace(placeholder, &reference_to(name));
    }
}

fn reference_to(name: &SecretKey) -> String {
    format!("${{secrets.{name}}}")
}
