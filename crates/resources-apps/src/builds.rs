//! Builds on the cluster: their start by a user, and what their agents ask and report.

use crate::{environments::status, git, previews, secrets};
use axum::{
    Json,
    extract::State,
    response::{IntoResponse as _, Response},
};
use holdfast_api::{
    ApplyRequest, Code,
    builds::{BuildCall, BuildJob, BuildRequest, Checkout, CommitApply},
};
use holdfast_domain::{
    Command, Feature,
    git::{GitCommand, GitStep},
    plan::NO_BUILDER,
    runs::RunCommand,
};
use holdfast_server_http::{
    Caller, FromPath as _, Http, PathParams, RawRequest, Read, Result, Write,
    lookup::{NodeBuild, parsed},
    missing, refused, submission,
};
use holdfast_types::{Digest, OrgId, git::PushState, manifest::EnvLabel};
use std::collections::BTreeMap;

/// `POST …/builds`
pub(crate) async fn start(write: Write<BuildRequest>, org: OrgId) -> Result<Command> {
    let label = EnvLabel { app: parsed(&write.path["app"])?, env: parsed(&write.path["env"])? };
    if !write.http.can_build() {
        return Err(refused(Code::BuildFailed, NO_BUILDER));
    }
    Ok(previews::with_expiry(Command::Run(RunCommand::Build { org, label, push: None }), write.body.expires))
}

/// `POST /v1/node/builds/{run}`
pub(crate) async fn of_node(
    State(http): State<Http>,
    caller: Caller,
    path: PathParams,
    request: RawRequest,
) -> Result<Response> {
    let state = http.core.state();
    let build = NodeBuild::find(&state, &caller, &path)?;
    let org = build.env.org;
    let of_push = build.push.and_then(|(env, number)| {
        let connection = state.git.get(&env)?;
        let push =
            connection.pushes.get(&number).filter(|push| push.run == Some((build.run, build.env.id)))?;
        Some((env, number, connection, push))
    });
    let gone = || missing("the push of this build");
    if build.push.is_some() && of_push.is_none() {
        return Err(gone());
    }
    let is_of_fork = of_push.is_some_and(|(.., push)| push.is_of_fork());
    // The environment's allowance pays for each report, and not the node's share.
    let owner = build.owner.actor();
    let report =
        |env, step| submission::decide(&http, owner, None, Command::Git(GitCommand::Step(env, step)));
    Ok(match (request.json()?, of_push) {
        (BuildCall::Job, _) => {
            if of_push.is_some_and(|(.., push)| push.pull.is_some()) && !is_of_fork {
                secrets::give_to_preview(&http, &build.owner, &build.env).await?;
            }
            let state = http.core.state();
            check_value_authors(&state, &build)?;
            let read = Read {
                http: http.clone(),
                caller: build.owner,
                state: state.clone(),
                path,
                query: <_>::default(),
            };
            let job = BuildJob {
                org: build.repository.org,
                app: build.repository.app,
                env: build.env.record.name.clone(),
                variables: secrets::plain_values(&http, &state, &build.env).await,
                checkout: of_push.map(|(_, _, connection, push)| Checkout {
                    source: connection.settings.source.clone(),
                    commit: push.commit.id.clone(),
                    pull: push.pull,
                    submodules: git::submodules_for(&state, connection, push),
                }),
                status: of_push.map(|_| status::of(&read, &build.env)).transpose()?,
            };
            Json(job).into_response()
        }
        (BuildCall::Secrets(_), _) if is_of_fork => {
            return Err(refused(Code::Forbidden, "the build of a pull request from a fork gets no secrets"));
        }
        (BuildCall::Secrets(names), _) => {
            check_value_authors(&state, &build)?;
            Json(secrets::of_build(&http, &state, &build.env, names).await?).into_response()
        }
        (_, None) => return Err(gone()),
        (BuildCall::Credentials, Some((_, _, connection, _))) => {
            Json(git::keys::remote(&http, org, &connection.settings).await?.credentials).into_response()
        }
        (BuildCall::Fetched { commit, files }, Some((env, number, _, push))) => {
            if push.state == PushState::Building {
                report(env, GitStep::Fetched { push: number, commit, files }).await?;
            }
            let now = http.core.state().git.get(&env).and_then(|it| Some(it.pushes.get(&number)?.state));
            Json(now == Some(PushState::Building)).into_response()
        }
        (BuildCall::Built { request, images }, Some((env, number, _, push))) => {
            if push.state == PushState::Building {
                let CommitApply { request, notes, build_secrets } = *request;
                let request = with_images(&build, request, &images)?;
                let apply = CommitApply { request, notes, build_secrets };
                let sealed = git::keys::seal_request(&http, org, &apply).await?;
                report(env, GitStep::Built { push: number, sealed }).await?;
            }
            Json(()).into_response()
        }
    })
}

/// Refuses the values of an environment to a build whose cache was chosen for those of other authors.
fn check_value_authors(state: &holdfast_domain::State, build: &NodeBuild) -> Result<()> {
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

/// The apply of a commit. Of what the builder reports only the manifest, its values and its project count,
/// and only for its environment.
fn with_images(
    build: &NodeBuild,
    reported: ApplyRequest,
    images: &BTreeMap<String, Digest>,
) -> Result<ApplyRequest> {
    let ApplyRequest { mut manifest, secrets, project, .. } = reported;
    manifest.app = build.repository.app.clone();
    let replace = |reference: &mut String| {
        if let Some(digest) = images.get(reference) {
            *reference = build.repository.reference(digest);
        }
    };
    replace(&mut manifest.image.reference);
    manifest.workloads_mut().filter_map(|(_, workload)| workload.image.as_mut()).for_each(replace);
    // Such a reference means a folder or an image on its author's machine, and never one of the server.
    let is_on_disk =
        |image: &str| ["oci:", "local:", "build:"].iter().any(|prefix| image.starts_with(prefix));
    if let Some((_, image)) = manifest.images().find(|(_, image)| is_on_disk(image)) {
        let detail = format!("a push cannot deploy {image}; build the image, or name one in a registry");
        return Err(refused(Code::InvalidManifest, detail));
    }
    crate::deploy_command::check(&manifest)?;
    Ok(ApplyRequest { secrets, project, ..ApplyRequest::new(build.env.record.name.clone(), manifest) })
}
