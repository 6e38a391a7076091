//! Plan and apply: what a manifest would change, and changing it.

use crate::{
    adoption,
    deploy_command::{check, check_volumes, command, existing_env, existing_env_id, route_urls},
    kept_images::{self, KeptImages},
    manifest_diff, memory_caps, microvms, previews, projects,
    routes::{self, ports},
    secrets, standbys,
    undone_changes::{self, Applier},
    variables, volumes,
};
use axum::{
    extract,
    response::{IntoResponse, Response},
};
use holdfast_api::{
    ApplyRequest, HIDDEN_FILE, PlanAnswer, PlanQuery, Problem, ReleaseManifest, memory_caps::with_unused,
};
use holdfast_domain::{
    Author, Command, Context, DeployCommand, Draft, Event, Ports, Rejection, State,
    memory_caps::shortage_after, routes::ports::PortRefusal, state::Environment,
};
use holdfast_server_http::{
    Caller, Http, Path, Prepared, Query, RawRequest, Read, Result, Versioned, image_pinning, instance_access,
    lookup::EnvironmentRef, missing, submission, write,
};
use holdfast_types::{OrgId, image::Pins, manifest::Manifest};
use std::{collections::BTreeSet, sync::Arc};

/// `POST …/apply`: with `?plan=true` nothing is written, and no request id is needed.
pub(crate) async fn apply(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    Path(org_name): Path<String>,
    Query(query): Query<PlanQuery>,
    request: RawRequest,
) -> Result<Response> {
    let org = caller.org(&http.core.state(), &org_name)?;
    let author = Author::Actor(caller.actor());
    if query.plan {
        let body = read_body(&http, &caller, org, &request)?;
        let answer = plan(&http, &caller, author, org, body).await?;
        return Ok(answer.into_response());
    }

    let receipt = write::once(&http, &caller, &request, async |submission| {
        let body = read_body(&http, &caller, org, &request)?;
        check(&body.manifest)?;
        let version = existing_env(&http.core.state(), org, &body).map(|env| env.changed);
        submission.precondition.check(version)?;
        prepare(&http, &caller, author, org, body).await
    });
    Ok(receipt.await?.into_response())
}

/// `POST …/urls`: the URLs that an apply of this request would assign. Its images need not be built yet.
pub(crate) async fn urls(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    Path(org_name): Path<String>,
    request: RawRequest,
) -> Result<Response> {
    let org = caller.org(&http.core.state(), &org_name)?;
    let body = read_body(&http, &caller, org, &request)?;
    let urls = route_urls(&http, org, &body.env, &body.manifest)?;
    Ok(axum::Json(urls).into_response())
}

/// Parses the body of an apply, and checks that the caller may apply it.
fn read_body(http: &Http, caller: &Caller, org: OrgId, request: &RawRequest) -> Result<ApplyRequest> {
    let state = http.core.state();
    let body = request.json::<ApplyRequest>()?;
    previews::must_apply(&state, caller, org, &body)?;
    Ok(body)
}

/// The command for an apply whose manifest is valid.
pub(crate) async fn prepare(
    http: &Http,
    caller: &Caller,
    author: Author,
    org: OrgId,
    mut request: ApplyRequest,
) -> Result<Prepared> {
    previews::restrict(&http.core.state(), org, &mut request)?;
    check_volumes(http, org, &request)?;
    standbys::check(http, org, &request)?;
    let kept = KeptImages::of(http, org, &request);
    let images = image_pinning::pin(http, caller, org, &request.manifest, |workload| match workload {
        Some(name) => kept.choose(workload, request.digests.get(name)),
        None => kept.choose(workload, request.digest.as_ref()),
    })
    .await?;

    let state = http.core.state();
    volumes::empty_starts::check(&state, org, &request)?;
    volumes::uncovered::check(&state, org, &request, &images)?;
    adoption::check_before_finalising(http, org, &request, &images)?;
    // A manifest without a draft needs no check here, because the decision refuses it later.
    if let Ok(draft) = state.draft(org, &request.env, &request.manifest, &images, ports::now(http).edges) {
        undone_changes::check_routes(&state, &Applier::new(&state, author, org, &request), &draft.manifest)?;

        // A push has a commit as its reason, and names newer images in its notes.
        if author != Author::Push && kept_images::changes_nothing(&state, org, &request, &draft) {
            kept.check_not_mistaken(http, caller, org, &request.manifest).await?;
        }
    }

    // The first plan with a login must have the key of tickets, or the first visitors would be turned away.
    if request.manifest.routes.iter().any(|route| route.login) {
        http.core.ensure_cluster_key().await.map_err(Problem::from)?;
    }

    let expires = request.expires;
    let project = request.project.clone();
    let given_secrets = request.secrets.clone();
    let disposable = request.allow_ephemeral.clone();
    let apply = Command::Deploy(command(http, org, request, images).await);
    let prepared = secrets::with_generated(http, apply, given_secrets).await?;
    Ok(prepared.map(|apply| {
        let apply = projects::with_project(previews::with_expiry(apply, expires), project);
        adoption::with_adoption(http, apply, disposable)
    }))
}

/// Overwrites the files and hidden values of a planned manifest if the caller may not read those of the environment's
/// releases. Otherwise the caller could use plans to test guesses at them. Returns whether any was overwritten.
fn mask_private_texts(
    state: &State,
    caller: &Caller,
    env: Option<&Environment>,
    manifest: &mut Manifest,
    warnings: &mut Vec<String>,
) -> bool {
    let releases = env.iter().flat_map(|env| &env.releases).filter_map(|id| state.releases.get(id));
    let mut private = releases.filter(|release| release.manifest.has_private_texts());
    if private.clone().all(|release| instance_access::may_read_files(state, caller, release)) {
        return false;
    }

    // A key is masked also if only an earlier release hides it.
    for release in &mut private {
        for (name, workload) in manifest.workloads_mut() {
            workload
                .hidden
                .extend(release.manifest.workload(name).into_iter().flat_map(|it| it.hidden.clone()));
        }
    }
    manifest.hide_private_texts(|content| "\0".repeat(content.len()));

    let is_masked = manifest.has_private_texts();
    if is_masked {
        let warning = "you may not read the files and hidden values of some releases, so this plan shows each as changed";
        warnings.push(warning.to_owned());
    }
    is_masked
}

/// `GET …/manifest`. Everyone who may read the environment gets it, but not always its files and hidden values.
pub(crate) async fn manifest(read: Read, env: EnvironmentRef) -> Result<ReleaseManifest> {
    let release = manifest_diff::target(&read.state, &env.record)
        .ok_or_else(|| missing(format_args!("a release of {}/{}", env.app, env.record.name)))?;

    let mut manifest = release.declared().clone();
    let are_files_hidden =
        manifest.has_private_texts() && !instance_access::may_read_files(&read.state, &read.caller, release);
    if are_files_hidden {
        manifest.hide_private_texts(|_| HIDDEN_FILE.to_owned());
    }
    Ok(ReleaseManifest { release: u64::from(release.number), manifest, are_files_hidden })
}

/// Returns the changes that an apply would make, with warnings. Fails whenever the apply would, but writes nothing.
pub(crate) async fn plan(
    http: &Http,
    caller: &Caller,
    author: Author,
    org: OrgId,
    mut request: ApplyRequest,
) -> Result<Versioned<PlanAnswer>> {
    check(&request.manifest)?;
    let closing_note = previews::restrict(&http.core.state(), org, &mut request)?;
    check_volumes(http, org, &request)?;
    standbys::check(http, org, &request)?;

    let kept = KeptImages::of(http, org, &request);
    let pinning =
        image_pinning::pin(http, caller, org, &request.manifest, |workload| kept.choose(workload, None));
    let (images, updates) = tokio::try_join!(pinning, kept.updates(http, caller, org, &request.manifest))?;

    // Ports that are in use need the user's confirmation. The plan lists them, and continues as if they were confirmed.
    let (state, mut ports) = ports::for_manifest(http, &request.manifest).await;
    ports.confirmed = request.take_ports.clone();
    let unconfirmed = UnconfirmedPorts::find(&state, caller, &ports, &request.manifest);
    ports.confirmed.extend(&unconfirmed.ports);

    // A plan shows whether a given value equals the stored secret, so the caller must be allowed to know that.
    let env_id = existing_env_id(&state, org, &request);
    if let Some(env_id) = env_id
        && !request.secrets.is_empty()
    {
        instance_access::check_inputs(&state, caller, env_id)?;
    }
    let mut requested_manifest = Box::new(request.manifest.clone());
    let (given_secret_changes, given_secret_warnings) =
        secrets::plan_given(http, org, env_id, &request.secrets, &mut requested_manifest).await?;

    // The draft is the release that the apply would create. Its error is returned only after the two checks below, so
    // that their errors take precedence.
    let draft = state.draft(org, &request.env, &request.manifest, &images, ports.edges);

    // The command is decided but not submitted, so that the plan is refused whenever the apply would be.
    adoption::check_before_finalising(http, org, &request, &images)?;
    let apply =
        DeployCommand::Apply { org, env: request.env.clone(), manifest: requested_manifest, images, ports };
    let command = previews::with_expiry(Command::Deploy(apply), request.expires);
    let command = adoption::with_adoption(http, command, request.allow_ephemeral.clone());
    instance_access::check_command(http, caller, &command).await?;
    let Checked { events, memory_warning } = check_decision(http, caller, org, &command)?;
    let Draft { declared, mut manifest, images, mut warnings } =
        draft.map_err(|error| submission::would_be_refused(&error))?;
    let adoptions = adoption::planned(&events);
    adoptions.complete(&mut manifest, None);
    warnings.extend(adoption::warnings(&adoptions));

    let env = existing_env(&state, org, &request).map(Arc::as_ref);
    // A caller who may not read the files of earlier releases must not learn from the plan whether they are equal.
    let is_masked = mask_private_texts(&state, caller, env, &mut manifest, &mut warnings);
    let release_exists =
        !is_masked && env.is_some_and(|env| has_release(&state, env, &declared, &manifest, &images));

    // If the release would run the same as before, show how the text of the manifest differs instead.
    let mut changes = manifest_diff::changes(&state, env, &manifest, &images);
    if changes.is_empty()
        && let Some(current) = env.and_then(|env| manifest_diff::target(&state, env))
    {
        changes = manifest_diff::declared_changes(current.declared(), &declared);
    }

    warnings.extend(updates.warnings);
    warnings.extend(manifest_diff::warnings(&state, env, &manifest, &images));
    let observed = http.core.heartbeats().snapshot();
    warnings.extend(volumes::warnings::of_apply(&state, &observed, env_id, &manifest, &images, &adoptions));
    if request.expires.is_none() && !env_id.is_some_and(|env| state.is_preview(env)) {
        warnings.extend(volumes::warnings::of_missing_store(&state, org, env_id, &manifest));
    }
    warnings.extend(volumes::hidden_files::of_apply(http, caller, org, env_id, &manifest, &images).await);
    warnings.extend(volumes::store_check::of_apply(http, &state, org, &request).await);
    warnings.extend(microvms::warnings(&state, &observed, (org, &request.env, env_id), &manifest));

    // A secret that the request gives a value is not generated.
    let (mut generated_secret_changes, unused_secret_warnings) = secrets::plan(&state, env_id, &manifest);
    generated_secret_changes
        .retain(|generated| given_secret_changes.iter().all(|given| given.path != generated.path));
    changes.extend(generated_secret_changes);
    changes.extend(given_secret_changes);
    warnings.extend(unused_secret_warnings);
    warnings.extend(given_secret_warnings);
    warnings.extend(variables::warnings(&state, env_id, &declared, &images));

    // A deploy in progress is superseded only if this apply changes something.
    let rolling = env.and_then(|env| env.rolling);
    if rolling.is_some() && !changes.is_empty() {
        warnings.push("a deploy is in progress: this one supersedes it".to_owned());
    }

    let (expiry_change, preview_warning) = previews::plan(&state, env_id, request.expires);
    changes.extend(expiry_change);
    warnings.extend(preview_warning.into_iter().chain(closing_note));

    warnings.extend(unconfirmed.warnings);
    if let Some(env_id) = env_id {
        warnings.extend(volumes::warnings::of_new_namespace(&state, env_id, &manifest));
    }
    warnings.extend(crate::keeping::warning_of_apply(&state, caller, org, &request));
    if !changes.is_empty() {
        warnings.extend(memory_warning);
    }
    warnings.extend(routes::missing_passwords(&state, env_id, &request));
    let applier = Applier::new(&state, author, org, &request);
    warnings.extend(undone_changes::warnings(&state, &applier, &changes));

    let answer = PlanAnswer {
        changes: manifest_diff::shown(&state, env, Some(&request.manifest), changes),
        image: images.main().clone(),
        images: images.by_workload(&manifest),
        newer_images: updates.newer,
        release_exists,
        rolling,
        ports_in_use: unconfirmed.ports,
        uncovered: volumes::uncovered::paths(&state, org, &request, &images),
        empty_starts: volumes::empty_starts::find(&state, org, &request),
        reopened_routes: undone_changes::reopened_routes(&state, &applier, &manifest),
        has_unseen_changes: applier.has_unseen_changes(&state),
        is_of_other_project: projects::is_of_other(&state, caller, org, &request),
        app_secrets: secrets::reaching_app(&state, env_id, &manifest, &images),
        warnings,
    };
    Ok(Versioned::new(state.head, answer))
}

/// The ports that a manifest may take only with the caller's confirmation, with a warning for each.
#[derive(Default)]
struct UnconfirmedPorts {
    ports: BTreeSet<u16>,
    warnings: Vec<String>,
}

impl UnconfirmedPorts {
    fn find(state: &State, caller: &Caller, ports: &Ports, manifest: &Manifest) -> Self {
        let mut unconfirmed = Self::default();
        for refusal in ports.refusals(state, caller.actor(), manifest) {
            if let PortRefusal::Unconfirmed { port, .. } = &refusal {
                unconfirmed.ports.insert(*port);
                unconfirmed.warnings.push(refusal.to_string());
            }
        }
        unconfirmed
    }
}

/// Whether an environment already has a release with this declared manifest and these images.
fn has_release(
    state: &State,
    env: &Environment,
    declared: &Manifest,
    manifest: &Manifest,
    images: &Pins,
) -> bool {
    let mut releases = env.releases.iter().filter_map(|id| state.releases.get(id));
    releases.any(|release| {
        release.declared() == declared
            && manifest.workloads().all(|(name, _)| release.image_of(name) == images.of(name))
    })
}

/// A command that would be accepted.
pub(crate) struct Checked {
    events: Vec<Event>,
    /// Present if the hosts have too little memory for it.
    memory_warning: Option<String>,
}

/// Decides a command without submitting it, and returns its rejection as an error.
pub(crate) fn check_decision(http: &Http, caller: &Caller, org: OrgId, command: &Command) -> Result<Checked> {
    let now = http.core.now();
    let actor = caller.actor();
    let judged = Some(caller.judged);
    let context = Context { now, actor, judged, request: None, cause: None, random: 0 };
    let state = http.core.state();

    let decision = match holdfast_domain::decide(&state, command, &context) {
        Ok(decision) => decision,
        Err(rejection) => {
            let mut error = submission::would_be_refused(&rejection);
            if matches!(rejection, Rejection::NoRoomBeside { .. }) {
                let unused_memory = memory_caps::unused(http, caller, org);
                error.problem.detail = with_unused(rejection.to_string(), &unused_memory);
            }
            return Err(error);
        }
    };

    let shortage = decision.done.env.and_then(|env| shortage_after(&state, env, &decision.events, &context));
    let memory_warning =
        shortage.map(|it| memory_caps::warning(&it, &memory_caps::unused(http, caller, org)));
    Ok(Checked { events: decision.events, memory_warning })
}
