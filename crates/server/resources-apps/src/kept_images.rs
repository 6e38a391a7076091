//! The images that an apply keeps although their tags move: how they are pinned, which newer ones there are, and `pull`.

use crate::{
    deploy_command::{self, existing_env},
    manifest_diff, volumes,
};
use futures_util::future::join_all;
use holdfast_api::{ApplyRequest, Code, NewerImage, ProcessSelection};
use holdfast_domain::{Command, Draft, Feature, KeptImage, State, state::Release};
use holdfast_server_http::{
    Caller, Http, Result, Write,
    image_pinning::{self, Choice},
    lookup::EnvironmentRef,
    refused,
};
use holdfast_types::{Digest, Name, OrgId, image::Pins, manifest::Manifest};
use std::collections::BTreeSet;

/// The images that one apply keeps.
pub(crate) struct KeptImages {
    images: Vec<KeptImage>,
    /// The images of the release that serves or is under way.
    current: Option<Pins>,
}

/// What the registries say about the tags of kept images.
#[derive(Default)]
pub(crate) struct Updates {
    pub(crate) newer: Vec<NewerImage>,
    pub(crate) warnings: Vec<String>,
}

impl KeptImages {
    /// Until the upgrade to version 1.2 is finalised, nothing is kept.
    pub(crate) fn of(http: &Http, org: OrgId, request: &ApplyRequest) -> Self {
        let state = http.core.state();
        let mut kept = Self { images: Vec::new(), current: None };
        if state.supports(Feature::V1_2)
            && let Some(env) = existing_env(&state, org, request)
            && !request.pull
        {
            kept.images = state.kept_images(env, &request.manifest, http.core.now());
            kept.current = manifest_diff::target(&state, env).map(|release| release.images.clone());
        }
        kept
    }

    /// The image for a process or task, or for the app. `shown` is its digest in the plan that the user has seen.
    pub(crate) fn choose(&self, key: Option<&Name>, shown: Option<&Digest>) -> Option<Choice> {
        let kept = self.images.iter().find(|kept| kept.key.as_ref() == key);
        let Some(KeptImage { image, .. }) = kept else {
            return shown.cloned().map(Choice::Digest);
        };

        let digest = shown.unwrap_or(&image.pinned.digest);
        let is_current = self.current.iter().flat_map(Pins::all).any(|other| other.pinned == image.pinned);
        if is_current && *digest == image.pinned.digest {
            Some(Choice::Deployed(image.clone()))
        } else {
            Some(Choice::Digest(digest.clone()))
        }
    }

    /// Looks the tags up. A registry that is down or has dropped a tag stops no deploy, since its image stays anyway.
    pub(crate) async fn updates(
        &self,
        http: &Http,
        caller: &Caller,
        org: OrgId,
        manifest: &Manifest,
    ) -> Result<Updates> {
        let references: BTreeSet<&str> =
            self.images.iter().map(|kept| &*kept.image.pinned.reference).collect();
        let mut queries = Vec::new();
        for reference in &references {
            queries.push(image_pinning::resolve(http, caller, org, reference, None));
        }
        let responses = join_all(queries).await;

        let mut updates = Updates::default();
        for (reference, response) in references.into_iter().zip(responses) {
            let mut users = self.images.iter().filter(|kept| kept.image.pinned.reference == reference);
            let tagged = match response {
                Ok(tagged) => tagged,
                Err(error) if matches!(error.problem.code, Code::ImageUnavailable | Code::ImageNotFound) => {
                    let why = error.problem.detail;
                    updates
                        .warnings
                        .push(format!("it is not known whether {reference} has a newer image: {why}"));
                    continue;
                }
                Err(error) => {
                    let key = users.next().and_then(|kept| kept.key.as_ref());
                    return Err(image_pinning::at_image(error, manifest, key));
                }
            };

            let outdated: Vec<&KeptImage> = users.filter(|kept| kept.image.pinned != tagged.pinned).collect();
            if !outdated.is_empty() {
                let newer = NewerImage {
                    image: tagged.pinned.clone(),
                    processes: outdated.iter().map(|kept| kept.workload.clone()).collect(),
                    is_kept_by_policy: outdated.iter().all(|kept| kept.is_declared),
                };
                updates.warnings.push(newer.warning());
                updates.newer.push(newer);
            }
        }
        Ok(updates)
    }

    /// Refuses an apply that changes nothing while a tag has moved. Its sender may have pushed that image to deploy it.
    pub(crate) async fn check_not_mistaken(
        &self,
        http: &Http,
        caller: &Caller,
        org: OrgId,
        manifest: &Manifest,
    ) -> Result<()> {
        let updates = self.updates(http, caller, org, manifest).await?;
        match NewerImage::refusal(&updates.newer) {
            Some(problem) => Err(problem.into()),
            None => Ok(()),
        }
    }
}

/// Whether an apply asks for the release that serves, and for nothing else.
pub(crate) fn changes_nothing(state: &State, org: OrgId, request: &ApplyRequest, draft: &Draft) -> bool {
    let Some(env) = existing_env(state, org, request).filter(|env| !env.is_unsettled()) else { return false };
    let Some(release) = state.release_of(env.serving) else { return false };
    let has_only_manifest = request.secrets.is_empty() && request.expires.is_none();
    has_only_manifest && *release.declared() == draft.declared && release.images == draft.images
}

/// `POST …/pull`: the current manifest with the images that some of its tags name now.
pub(crate) async fn pull(write: Write<ProcessSelection>, env: EnvironmentRef) -> Result<Command> {
    let Write { http, caller, state, body, .. } = &write;
    let Some(release) = manifest_diff::target(state, &env.record) else {
        let detail = format!("{}/{} has no release yet", env.app, env.record.name);
        return Err(refused(Code::Conflict, detail).with_hint("holdfast apply"));
    };

    let mut keys = BTreeSet::new();
    if body.processes.is_empty() {
        let kept = state.kept_images(&env.record, &release.manifest, http.core.now());
        keys.extend(kept.into_iter().map(|kept| kept.key));
    }
    for name in &body.processes {
        keys.extend(pulled_with(release, name)?);
    }

    let manifest = release.declared().clone();
    let images = image_pinning::pin(http, caller, env.org, &manifest, |key| {
        if keys.contains(&key.cloned()) {
            None
        } else {
            Some(Choice::Deployed(release.images.get(key).clone()))
        }
    })
    .await?;

    // The environment may have changed while the registries were asked, and this must not undo that.
    let state = http.core.state();
    let current = state.envs.get(&env.id).and_then(|env| manifest_diff::target(&state, env));
    if current.map(|current| current.number) != Some(release.number) {
        let detail = "another release was deployed while the tags were looked up";
        return Err(refused(Code::Conflict, detail).with_hint("run the same command again"));
    }

    let request = ApplyRequest::new(env.record.name.clone(), manifest);
    volumes::uncovered::check(&state, env.org, &request, &images)?;
    deploy_command::derived_command(http, env.org, request, images).await
}

/// Under which key of [`Manifest::images`] a process or task has its image.
fn key_of(release: &Release, name: &Name) -> Option<Name> {
    release.manifest.workload(name)?.image.as_ref().map(|_| name.clone())
}

/// The keys of a process or task, and of the others with its image, except those that have data of their own.
fn pulled_with(release: &Release, name: &Name) -> Result<Vec<Option<Name>>> {
    let manifest = &release.manifest;
    if manifest.workload(name).is_none() {
        let names = manifest.workloads().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
        let detail = format!("no process or task {name} in this environment; available: {names}");
        return Err(refused(Code::NoSuchProcess, detail));
    }

    let mut keys = Vec::new();
    for (other, _) in manifest.workloads() {
        let follows =
            release.image_of(other) == release.image_of(name) && manifest.volumes_of(other).next().is_none();
        if other == name || follows {
            keys.push(key_of(release, other));
        }
    }
    Ok(keys)
}
