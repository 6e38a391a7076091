//! Reads the project in a commit as `holdfast apply` would. It may read the repository, and nothing else.

use super::checkout::FOLDER;
use crate::{
    consent::{Consent, Grants},
    failure::Failure,
    images::{build_engine::failure, build_inputs::Inputs, folder_layers::Layers, push::Target},
    manifest::{self, Loaded, compose, project_id},
    output,
};
use holdfast_api::{
    ApplyRequest, SecretText,
    builds::{BuildJob, Checkout, CommitApply},
    git::VALUES_OF_PREVIEWS,
};
use holdfast_compose::{Entry, Folder, Input, Message, Topic, Translation};
use holdfast_manifest::{at_origins, deployed};
use holdfast_types::SecretKey;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    rc::Rc,
};

/// What a commit deploys.
pub(super) struct Project {
    pub(super) apply: CommitApply,
    /// The builds, by their references in the manifest.
    pub(super) builds: BTreeMap<String, Inputs>,
    pub(super) consent: Rc<Consent>,
}

/// Reads the project, and sends the folders that it mounts.
pub(super) async fn read(
    target: &Target<'_>,
    job: &BuildJob,
    checkout: &Checkout,
) -> Result<Project, Failure> {
    let dir = &checkout.source.dir;
    let home = Path::new(FOLDER).join(dir).canonicalize().ok().filter(|real| real.starts_with(FOLDER));
    home.and_then(|home| std::env::set_current_dir(home).ok()).ok_or_else(|| {
        failure(format!(
            "the commit has no folder {dir}; name the right one with: holdfast git connect --dir FOLDER"
        ))
    })?;
    let grants = Grants { typed: vec![FOLDER.to_owned()], store: None };
    let env = job.env.as_str();
    let env =
        if checkout.pull.is_some() { manifest::Target::Preview(env) } else { manifest::Target::Env(env) };
    let file = Path::new(manifest::HERE);
    let mut notes = Vec::new();
    let (loaded, secrets) = if file.symlink_metadata().is_ok() {
        (manifest::read(file, env, &Rc::new(Consent::new(".".as_ref(), &grants)))?, BTreeMap::new())
    } else {
        translate(job, checkout, &grants, env, &mut notes)?
    };
    let Loaded { mut manifest, builds: declared, consent, .. } = loaded;
    if manifest.app != job.app {
        output::note(&format!(
            "note: the manifest names the app {}, and is deployed as {}",
            manifest.app, job.app
        ));
    }
    let mut builds = BTreeMap::new();
    for (_, reference) in manifest.images() {
        let Some(build) = declared.get(reference) else { continue };
        builds.insert(reference.to_owned(), Inputs::find(build, &consent)?.with_variables(&job.variables));
    }
    let folders = Layers::find(&manifest, &consent)?;
    if let Some(thing) = consent.missing().first() {
        return Err(failure(format!("the project reads {thing}, which is not in its repository")));
    }
    folders.send(target, &mut manifest, &consent).await?;
    let project = project_id::of(".".as_ref()).filter(|_| checkout.pull.is_none());
    let request = ApplyRequest { secrets, project, ..ApplyRequest::new(job.env.clone(), manifest) };
    let build_secrets = manifest::build_secrets(&request.manifest, &declared);
    Ok(Project { apply: CommitApply { request, notes, build_secrets }, builds, consent })
}

/// Translates Compose files, a Dockerfile or a recognised project.
fn translate(
    job: &BuildJob,
    checkout: &Checkout,
    grants: &Grants,
    env: manifest::Target<'_>,
    notes: &mut Vec<String>,
) -> Result<(Loaded, BTreeMap<SecretKey, SecretText>), Failure> {
    let not_found = |problem| {
        failure(format!("{problem}; if the app is in another folder: holdfast git connect --dir FOLDER"))
    };
    let project = compose::Project::open(&[], None, grants).map_err(not_found)?;
    project.problem.clone().map_or(Ok(()), |problem| Err(not_found(problem)))?;
    let input = Input {
        folder: &WithVariables { project: &project, job },
        app: Some(job.app.clone()),
        publish: checkout.source.publish.clone(),
        deployed: job.status.clone().map(deployed).unwrap_or_default(),
        ..project.input()
    };
    let refused = |all: Vec<Message>| {
        let missing =
            Vec::from_iter(all.iter().filter_map(Message::missing_variable).collect::<BTreeSet<_>>());
        let env =
            if checkout.pull.is_some_and(|it| !it.is_fork) { VALUES_OF_PREVIEWS } else { job.env.as_str() };
        let needs = missing.first().map(|first| {
            format!(
                "the Compose file needs {}; set each as in: holdfast secrets set {first} --env {env}",
                missing.join(", ")
            )
        });
        let others = all.iter().filter(|it| it.missing_variable().is_none()).map(Message::to_string);
        Failure::of_manifest(needs.into_iter().chain(others).collect())
    };
    let mut translation = holdfast_compose::translate(&input).map_err(refused)?;
    refer_to_secrets(&mut translation, job);
    for note in &translation.notes {
        let mut text = note.to_string();
        if let Some((start, port)) = text.rsplit_once(": --publish ") {
            // The flag replaces the ports of the connection, so the advice names them all.
            let ports: Vec<_> =
                checkout.source.publish.iter().map(u16::to_string).chain([port.to_owned()]).collect();
            text = format!("{start}: holdfast git connect --publish {}", ports.join(" --publish "));
        }
        output::note(&format!("note: {text}"));
        notes.extend((note.topic != Topic::Other).then_some(text));
    }
    let loaded = manifest::load(manifest::HERE, &translation.text, &project.home, env, &project.consent);
    let loaded = loaded.map_err(|errors| refused(at_origins(&translation, &errors)))?;
    Ok((
        loaded,
        translation.secrets.into_iter().map(|(name, value)| (name, SecretText::new(value))).collect(),
    ))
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
    fn read(&self, path: &str) -> Result<Entry, String> {
        self.project.consent.read(path)
    }

    fn variable(&self, name: &str) -> Option<String> {
        let (name, value) = self.job.variables.get_key_value(&name.parse::<SecretKey>().ok()?)?;
        Some(value.clone().unwrap_or_else(|| placeholder(name)))
    }

    fn is_commit(&self) -> bool {
        true
    }
}

/// Replaces each placeholder by a reference to its secret, also where the translation has made a new secret of it.
fn refer_to_secrets(translation: &mut Translation, job: &BuildJob) {
    let reference = |name: &SecretKey| format!("${{secrets.{name}}}");
    let names: Vec<_> = job.variables.keys().map(|name| (name, placeholder(name))).collect();
    let Translation { text, secrets, .. } = translation;
    secrets.retain(|made, value| {
        let has_placeholder = names.iter().any(|(_, placeholder)| value.contains(placeholder));
        if has_placeholder {
            *text = text.replace(&reference(made), value);
        }
        !has_placeholder
    });
    for (name, placeholder) in &names {
        *text = text.replace(placeholder, &reference(name));
    }
}
