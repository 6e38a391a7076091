//! Builds on the cluster: their start by a user, and what their agents ask and report.

use crate::{base_images, environments::status, git, manifest_diff, previews, secrets};
use axum::{
    Json, extract,
    response::{IntoResponse as _, Response},
};
use holdfast_api::{
    ApplyRequest, Code,
    builds::{BuildCall, BuildJob, BuildRequest, Checkout, CommitApply},
    built_release::BuiltRelease,
};
use holdfast_domain::{
    Command, Feature, State,
    git::{Connection, GitCommand, GitStep, Push},
    plan::NO_BUILDER,
    runs::RunCommand,
};
use holdfast_server_http::{
    ApiError, Caller, FromPath as _, Http, PathParams, RawRequest, Read, Result, Write,
    lookup::{NodeBuild, parsed},
    missing, refused, submission,
};
use holdfast_types::{Digest, EnvId, OrgId, git::PushState, manifest::EnvLabel, registry::Repository};
use std::collections::BTreeMap;

/// `POST …/builds`
pub(crate) async fn start(write: Write<BuildRequest>, org: OrgId) -> Result<Command> {
    let label = EnvLabel { app: parsed(&write.path["app"])?, env: parsed(&write.path["env"])? };
    if !write.http.can_build() {
        return Err(refused(Code::BuildFailed, NO_BUILDER));
    }
    Ok(previews::with_expiry(Command::Run(RunCommand::Build { org, label, push: None }), write.body.expires))
}

/// The push from Git that a build was started for.
#[derive(Clone, Copy)]
struct BuiltPush<'a> {
    /// The environment that has the connection. The build itself may be for a preview of it.
    env: EnvId,
    number: u64,
    connection: &'a Connection,
    push: &'a Push,
}

impl<'a> BuiltPush<'a> {
    /// Finds the push of a build; none if a user started the build. Fails if the push no longer belongs to it.
    fn find(state: &'a State, build: &NodeBuild) -> Result<Option<Self>> {
        let Some((env, number)) = build.push else { return Ok(None) };
        if let Some(connection) = state.git.get(&env)
            && let Some(push) = connection.pushes.get(&number)
            && push.run == Some((build.run, build.env.id))
        {
            return Ok(Some(Self { env, number, connection, push }));
        }
        Err(missing_push())
    }

    /// Records a step of the push. It counts against the environment's allowance, and not against the node's share.
    async fn report(self, http: &Http, build: &NodeBuild, step: GitStep) -> Result<()> {
        let command = Command::Git(GitCommand::Step(self.env, step));
        submission::decide(http, build.owner.actor(), None, command).await?;
        Ok(())
    }

    /// Whether the push is being built, by the newest state.
    fn is_still_building(self, http: &Http) -> bool {
        let state = http.core.state();
        let push = state.git.get(&self.env).and_then(|connection| connection.pushes.get(&self.number));
        push.is_some_and(|push| push.state == PushState::Building)
    }
}

fn missing_push() -> ApiError {
    missing("the push of this build")
}

/// `POST /v1/node/builds/{run}`: answers the calls that an agent makes while it runs a build.
pub(crate) async fn of_node(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    path: PathParams,
    request: RawRequest,
) -> Result<Response> {
    let state = http.core.state();
    let build = NodeBuild::find(&state, &caller, &path)?;
    let org = build.env.org;
    // Only a build that a Git push has started has a source.
    let source = BuiltPush::find(&state, &build)?;

    match request.json()? {
        BuildCall::Job => {
            let job = describe_job(&http, build, source, path).await?;
            Ok(Json(job).into_response())
        }
        BuildCall::Secrets(names) => {
            if source.is_some_and(|source| source.push.is_of_fork()) {
                return Err(refused(
                    Code::Forbidden,
                    "the build of a pull request from a fork gets no secrets",
                ));
            }
            check_value_authors(&state, &build)?;
            let values = secrets::of_build(&http, &state, &build.env, names).await?;
            Ok(Json(values).into_response())
        }
        BuildCall::BaseImage { reference, digest } => {
            Ok(Json(base_images::access(&http, &build, &reference, digest).await?).into_response())
        }
        BuildCall::Credentials => {
            let source = source.ok_or_else(missing_push)?;
            let remote = git::keys::remote(&http, org, &source.connection.settings).await?;
            Ok(Json(remote.credentials).into_response())
        }
        BuildCall::Fetched { commit, files } => {
            let source = source.ok_or_else(missing_push)?;
            if source.push.state == PushState::Building {
                source.report(&http, &build, GitStep::Fetched { push: source.number, commit, files }).await?;
            }
            // The answer tells the agent whether to go on with the build.
            let should_continue = source.is_still_building(&http);
            Ok(Json(should_continue).into_response())
        }
        BuildCall::Urls(mut manifest) => {
            manifest.app = build.repository.app.clone();
            let urls = crate::deploy_command::route_urls(&http, org, &build.env.record.name, &manifest)?;
            Ok(Json(urls).into_response())
        }
        BuildCall::Built { request: reported, images } => {
            let source = source.ok_or_else(missing_push)?;
            if source.push.state == PushState::Building {
                let mut apply: CommitApply = *reported;
                apply.request = with_images(&build, apply.request, &images)?;
                let sealed = git::keys::seal_request(&http, org, &apply).await?;
                source.report(&http, &build, GitStep::Built { push: source.number, sealed }).await?;
            }
            Ok(Json(()).into_response())
        }
    }
}

/// Describes a build for the agent that runs it.
async fn describe_job(
    http: &Http,
    build: NodeBuild,
    source: Option<BuiltPush<'_>>,
    path: PathParams,
) -> Result<BuildJob> {
    // The preview of a pull request gets its secrets before it is built, unless the pull request comes from a fork.
    if let Some(BuiltPush { push, .. }) = source
        && push.pull.is_some()
        && !push.is_of_fork()
    {
        secrets::give_to_preview(http, &build.owner, &build.env).await?;
    }

    // The state is read again, because the preview may just have got its values.
    let state = http.core.state();
    check_value_authors(&state, &build)?;
    let mut job = BuildJob {
        org: build.repository.org,
        app: build.repository.app,
        env: build.env.record.name.clone(),
        variables: secrets::plain_values(http, &state, &build.env).await,
        checkout: None,
        status: None,
        has_urls: true,
        has_keys_of_1_2: true,
        release: None,
    };

    if let Some(BuiltPush { env: connected_env, connection, push, .. }) = source {
        job.release = built_release(http, &state, &job.repository(), [build.env.id, connected_env]).await?;
        if push.is_of_fork() {
            job.release.iter_mut().for_each(BuiltRelease::hide_commands);
        }

        job.checkout = Some(Checkout {
            source: connection.settings.source.clone(),
            commit: push.commit.id.clone(),
            pull: push.pull,
            submodules: git::submodules_for(&state, connection, push),
        });
        let read = Read { http: http.clone(), caller: build.owner, state, path, query: Default::default() };
        job.status = Some(status::of(&read, &build.env)?);
    }
    Ok(job)
}

/// How the release was built that serves in the first of these environments that has one.
async fn built_release(
    http: &Http,
    state: &State,
    repository: &Repository,
    envs: [EnvId; 2],
) -> Result<Option<BuiltRelease>> {
    let mut environments = envs.iter().filter_map(|id| state.envs.get(id));
    let deployed = environments.find(|env| env.serving.is_some());
    let Some(release) = deployed.and_then(|env| manifest_diff::target(state, env)) else { return Ok(None) };

    let reading = BuiltRelease::read(release.declared(), repository, |digest| async move {
        match http.pushed_images()?.document(repository, &digest).await {
            Ok(bytes) => Ok(bytes),
            Err(why) => Err(refused(Code::Unavailable, format!("the deployed image cannot be read: {why}"))),
        }
    });
    reading.await.map(Some)
}

/// Refuses to give a build the values of its environment if they have an author who was not known when it started.
/// The build's cache was chosen for the authors at that time.
fn check_value_authors(state: &State, build: &NodeBuild) -> Result<()> {
    let expected = state.runs.get(build.run).map(|run| &run.value_authors);
    let is_as_expected =
        expected.is_some_and(|expected| state.value_authors(build.env.id).is_subset(expected));
    if is_as_expected || !state.supports(Feature::V1_1) {
        return Ok(());
    }
    Err(refused(
        Code::Conflict,
        "someone else has set a variable or a secret while this build started; start it again",
    ))
}

/// Makes the apply of a commit from the request that its builder reports, with the images that were built. Only the
/// manifest, the secrets and the project are taken from the report. The app and the environment are those of the build.
fn with_images(
    build: &NodeBuild,
    reported: ApplyRequest,
    images: &BTreeMap<String, Digest>,
) -> Result<ApplyRequest> {
    let ApplyRequest { mut manifest, secrets, project, .. } = reported;
    manifest.app = build.repository.app.clone();

    use_built_image(&mut manifest.image.reference, build, images);
    for reference in manifest.workloads_mut().filter_map(|(_, workload)| workload.image.as_mut()) {
        use_built_image(reference, build, images);
    }

    if let Some((_, image)) = manifest.images().find(|(_, image)| is_on_disk(image)) {
        let detail = format!("a push cannot deploy {image}; build the image, or name one in a registry");
        return Err(refused(Code::InvalidManifest, detail));
    }
    crate::deploy_command::check(&manifest)?;
    Ok(ApplyRequest { secrets, project, ..ApplyRequest::new(build.env.record.name.clone(), manifest) })
}

/// Replaces a reference by that of the image in the cluster's registry, if the build has made one for it.
fn use_built_image(reference: &mut String, build: &NodeBuild, images: &BTreeMap<String, Digest>) {
    if let Some(digest) = images.get(reference) {
        *reference = build.repository.reference(digest);
    }
}

/// Whether a reference means a folder or an image on its author's machine. It never means one of the server.
fn is_on_disk(image: &str) -> bool {
    ["oci:", "local:", "build:"].iter().any(|prefix| image.starts_with(prefix))
}
