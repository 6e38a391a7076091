//! Plan and apply: what a manifest would change, and changing it.

use crate::{
    deploy_command::{check, check_volumes, command, existing, existing_id},
    manifest_diff, memory_caps, microvms, previews, projects,
    routes::{self, ports},
    secrets,
    undone_changes::{self, Applier},
    variables, volumes,
};
use axum::{
    extract::State,
    response::{IntoResponse, Response},
};
use holdfast_api::{
    ApplyRequest, HIDDEN_FILE, PlanAnswer, PlanQuery, ReleaseManifest, memory_caps::with_unused,
};
use holdfast_domain::{
    Author, Command, Context, DeployCommand, Draft, Ports, Rejection, memory_caps::shortage_after,
    routes::ports::PortRefusal, state::Environment,
};
use holdfast_server_http::{
    Caller, Http, Path, Prepared, Query, RawRequest, Read, Result, Versioned, image_pinning, instance_access,
    lookup::EnvironmentRef, missing, submission, write,
};
use holdfast_types::{Name, OrgId, manifest::Manifest};
use std::{collections::BTreeSet, sync::Arc};

/// `POST …/apply`: with `?plan=true` nothing is written, and no request id is needed.
pub(crate) async fn apply(
    State(http): State<Http>,
    caller: Caller,
    Path(org): Path<String>,
    Query(query): Query<PlanQuery>,
    request: RawRequest,
) -> Result<Response> {
    let org = caller.org(&http.core.state(), &org)?;
    let body = || {
        let state = http.core.state();
        let mut body = request.json::<ApplyRequest>()?;
        previews::generate_route_passwords(&state, org, &mut body);
        previews::must_apply(&state, &caller, org, &body).map(|()| body)
    };
    let author = Author::Actor(caller.actor());
    if query.plan {
        return Ok(plan(&http, &caller, author, org, body()?).await?.into_response());
    }
    let receipt = write::once(&http, &caller, &request, async |submission| {
        let request = body()?;
        check(&request.manifest)?;
        let version = existing(&http.core.state(), org, &request).map(|env| env.changed);
        submission.precondition.check(version)?;
        prepare(&http, &caller, author, org, request).await
    });
    Ok(receipt.await?.into_response())
}

/// The command for an apply whose manifest is valid.
pub(crate) async fn prepare(
    http: &Http,
    caller: &Caller,
    author: Author,
    org: OrgId,
    request: ApplyRequest,
) -> Result<Prepared> {
    check_volumes(http, org, &request)?;
    let shown =
        |name: Option<&Name>| name.map_or(request.digest.as_ref(), |it| request.digests.get(it)).cloned();
    let images = image_pinning::pin(http, caller, org, &request.manifest, shown).await?;

    let state = http.core.state();
    volumes::empty_starts::check(&state, org, &request)?;
    volumes::uncovered::check(&state, org, &request, &images)?;
    // The decision refuses a manifest that has no draft.
    if let Ok(draft) = state.draft(org, &request.env, &request.manifest, &images, ports::now(http).edges) {
        undone_changes::check_routes(&state, &Applier::new(&state, author, org, &request), &draft.manifest)?;
    }

    let expires = request.expires;
    let project = request.project.clone();
    let given = request.secrets.clone();
    let prepared = secrets::with_generated(http, command(http, org, request, images).await, given).await;
    prepared.map(|prepared| {
        prepared.map(|apply| projects::with_project(previews::with_expiry(apply, expires), project))
    })
}

/// Makes each file of a planned manifest differ from the present one, unless the caller may read those. Otherwise plans could
/// test guesses at their content. Returns whether it has done so.
fn mask_hidden_files(
    state: &holdfast_domain::State,
    caller: &Caller,
    env: Option<&Environment>,
    manifest: &mut Manifest,
    warnings: &mut Vec<String>,
) -> bool {
    let releases = env.iter().flat_map(|env| &env.releases).filter_map(|id| state.releases.get(id));
    let mut with_files =
        releases.filter(|release| release.manifest.workloads().any(|(_, it)| !it.files.is_empty()));
    if with_files.all(|release| instance_access::may_read_files(state, caller, release)) {
        return false;
    }

    let mut is_masked = false;
    for file in manifest.workloads_mut().flat_map(|(_, workload)| &mut workload.files) {
        file.content = "\0".repeat(file.content.len()).into();
        is_masked = true;
    }
    if is_masked {
        warnings.push(
            "you may not read the files of some releases, so this plan shows each file as changed".to_owned(),
        );
    }
    is_masked
}

/// `GET …/manifest`. Everyone who may read the environment gets it, but not always the content of its files.
pub(crate) async fn manifest(read: Read, env: EnvironmentRef) -> Result<ReleaseManifest> {
    let release = manifest_diff::target(&read.state, &env.record)
        .ok_or_else(|| missing(format_args!("a release of {}/{}", env.app, env.record.name)))?;

    let mut manifest = release.declared().clone();
    let mut are_files_hidden = false;
    if !instance_access::may_read_files(&read.state, &read.caller, release) {
        for file in manifest.workloads_mut().flat_map(|(_, workload)| &mut workload.files) {
            file.content = HIDDEN_FILE.into();
            are_files_hidden = true;
        }
    }
    Ok(ReleaseManifest { release: u64::from(release.number), manifest, are_files_hidden })
}

pub(crate) async fn plan(
    http: &Http,
    caller: &Caller,
    author: Author,
    org: OrgId,
    request: ApplyRequest,
) -> Result<Versioned<PlanAnswer>> {
    check(&request.manifest)?;
    check_volumes(http, org, &request)?;
    let images = image_pinning::pin(http, caller, org, &request.manifest, |_| None).await?;
    let (state, ports) = ports::for_manifest(http, &request.manifest).await;
    let mut ports = Ports { confirmed: request.take_ports.clone(), ..ports };
    let refusals = ports.refusals(&state, caller.actor(), &request.manifest);
    let unconfirmed = refusals.iter().filter_map(|refusal| match refusal {
        PortRefusal::Unconfirmed { port, .. } => Some((*port, refusal.to_string())),
        _ => None,
    });
    let (ports_in_use, port_warnings): (BTreeSet<_>, Vec<_>) = unconfirmed.unzip();
    ports.confirmed.extend(&ports_in_use);
    let env = request.env.clone();
    let mut manifest = Box::new(request.manifest.clone());
    let env_id = existing_id(&state, org, &request);
    if let Some(env) = env_id
        && !request.secrets.is_empty()
    {
        // The plan tells whether a value is that of a secret.
        instance_access::check_inputs(&state, caller, env)?;
    }
    let (given, about_given) =
        secrets::plan_given(http, org, env_id, &request.secrets, &mut manifest).await?;
    let draft = state.draft(org, &request.env, &request.manifest, &images, ports.edges);
    let apply = DeployCommand::Apply { org, env, manifest, images: images.clone(), ports };
    let apply = previews::with_expiry(Command::Deploy(apply), request.expires);
    instance_access::check_command(http, caller, &apply).await?;
    let no_room = check_decision(http, caller, org, &apply)?;
    let Draft { declared, mut manifest, images, mut warnings } =
        draft.map_err(|error| submission::would_be_refused(&error))?;
    let env = existing(&state, org, &request).map(Arc::as_ref);
    let releases = env.iter().flat_map(|env| &env.releases).filter_map(|id| state.releases.get(id));
    let mut same = releases.filter(|release| *release.declared() == declared);
    let is_masked = mask_hidden_files(&state, caller, env, &mut manifest, &mut warnings);
    let release_exists = !is_masked
        && same
            .any(|release| manifest.workloads().all(|(name, _)| release.image_of(name) == images.of(name)));
    let mut changes = manifest_diff::changes(&state, env, &manifest, &images);
    if let Some(now) = env.and_then(|env| manifest_diff::target(&state, env)).filter(|_| changes.is_empty()) {
        changes = manifest_diff::declared_changes(now.declared(), &declared);
    }
    let rolling = env.and_then(|env| env.rolling);
    warnings.extend(manifest_diff::warnings(&state, env, &manifest, &images));
    let observed = http.core.heartbeats().snapshot();
    warnings.extend(volumes::warnings::of_apply(&state, &observed, env_id, &manifest, &images));
    warnings.extend(volumes::hidden_files::of_apply(http, caller, org, env_id, &manifest, &images).await);
    warnings.extend(volumes::store_check::of_apply(http, &state, org, &request).await);
    warnings.extend(microvms::warnings(&state, &observed, (org, &request.env, env_id), &manifest));
    let (generated, unused) = secrets::plan(&state, env_id, &manifest);
    changes.extend(generated.into_iter().filter(|it| given.iter().all(|other| other.path != it.path)));
    changes.extend(given);
    warnings.extend(unused.into_iter().chain(about_given));
    warnings.extend(variables::warnings(&state, env_id, &declared, &images));
    // Applying what is being rolled out starts no second deploy.
    if rolling.is_some() && !changes.is_empty() {
        warnings.push("a deploy is in progress: this one supersedes it".to_owned());
    }
    let (expiry, is_preview) = previews::plan(&state, env_id, request.expires);
    changes.extend(expiry);
    warnings.extend(is_preview);
    warnings.extend(port_warnings);
    warnings.extend(env_id.and_then(|env| volumes::warnings::of_new_namespace(&state, env, &manifest)));
    warnings.extend(crate::keeping::warning_of_apply(&state, caller, org, &request));
    warnings.extend(no_room.filter(|_| !changes.is_empty()));
    warnings.extend(routes::missing_passwords(&state, env_id, &request));
    let applier = Applier::new(&state, author, org, &request);
    warnings.extend(undone_changes::warnings(&state, &applier, &changes));
    let reopened_routes = undone_changes::reopened_routes(&state, &applier, &manifest);
    let uncovered = volumes::uncovered::paths(&state, org, &request, &images);
    let is_of_other_project = projects::is_of_other(&state, caller, org, &request);
    let app_secrets = secrets::reaching_app(&state, env_id, &manifest, &images);
    let image = images.main().clone();
    let images = images.by_workload(&manifest);
    let answer = PlanAnswer {
        changes: manifest_diff::without_file_hashes(changes),
        image,
        images,
        release_exists,
        rolling,
        ports_in_use,
        uncovered,
        empty_starts: volumes::empty_starts::find(&state, org, &request),
        reopened_routes,
        has_unseen_changes: applier.has_unseen_changes(&state),
        is_of_other_project,
        app_secrets,
        warnings,
    };
    Ok(Versioned::new(state.head, answer))
}

/// Fails as the apply would fail, if everything that can be confirmed is confirmed. Returns a warning if the hosts
/// have too little memory for it.
pub(crate) fn check_decision(
    http: &Http,
    caller: &Caller,
    org: OrgId,
    command: &Command,
) -> Result<Option<String>> {
    let now = http.core.now();
    let actor = caller.actor();
    let judged = Some(caller.judged);
    let context = Context { now, actor, judged, request: None, cause: None, random: 0 };
    let state = http.core.state();
    let unused = || memory_caps::unused(http, caller, org);
    let decision = holdfast_domain::decide(&state, command, &context).map_err(|rejection| {
        let mut error = submission::would_be_refused(&rejection);
        if matches!(rejection, Rejection::NoRoomBeside { .. }) {
            error.problem.detail = with_unused(rejection.to_string(), &unused());
        }
        error
    })?;
    let shortage = decision.done.env.and_then(|env| shortage_after(&state, env, &decision.events, &context));
    Ok(shortage.map(|shortage| memory_caps::warning(&shortage, &unused())))
}
