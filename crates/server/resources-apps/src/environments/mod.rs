//! Environments: their status, and what changes them: scale, stop, start, restart, rollback, another image.

pub(crate) mod status;

pub(crate) mod org_status;

use crate::{deploy_command, deploys, manifest_diff, releases, routes::ports, variables, volumes};
use holdfast_api::{
    ApplyRequest, Code, DeployRequest, EnvRow, EnvStatus, Explanation, Page, Problem, ProcessSelection,
    RestartRequest, RollbackPlan, RollbackQuery, RollbackRequest, ScaleRequest,
};
use holdfast_domain::{
    Command, DeployCommand, Restrictions, State,
    plan::Observed,
    secrets::{EarlierValues, SecretsCommand, Undo},
    state::Release,
};
use holdfast_server_http::{
    FromPath as _, Prepared, Read, Result, Write, image_pinning,
    lookup::{AppRef, EnvironmentRef},
    missing, refused, submission,
};
use holdfast_types::{
    EnvId, Name, ReleaseId,
    image::Pins,
    manifest::{Manifest, Route},
};

/// `GET …/envs`
pub(crate) async fn list(read: Read, app: AppRef) -> Result<Page<EnvRow>> {
    let (observed, _) = read.http.core.observed();
    let mut rows = Vec::new();
    for ((app_id, name), id) in &read.state.env_names {
        if *app_id == app.id
            && read.shows(app.org, *id)
            && let Some(row) = row(&read.state, &observed, *id, &app)
        {
            rows.push((name.to_string(), row));
        }
    }
    Ok(read.page(rows))
}

fn row(state: &State, observed: &Observed, id: EnvId, app: &AppRef) -> Option<EnvRow> {
    let env = state.envs.get(&id)?;
    let latest = env.latest.and_then(|deploy| state.deploys.get(&deploy));
    let ready = state.instances_of(id).filter(|(_, instance)| state.counts_as_ready(instance)).count();
    Some(EnvRow {
        id,
        app: app.name.clone(),
        name: env.name.clone(),
        release: manifest_diff::target(state, env).map(|release| u64::from(release.number)),
        deploy: latest.map(|deploy| deploys::state_to_api(deploy.state)),
        desired: state.wanted(env).values().sum(),
        ready: ready as u32,
        is_asleep: observed.is_asleep(state, id),
        expires: state.expires(id),
    })
}

/// `GET …/envs/{env}`
pub(crate) async fn show(read: Read, env: EnvironmentRef) -> Result<EnvStatus> {
    status::of(&read, &env)
}

/// `GET …/explain`
pub(crate) async fn explain(read: Read, env: EnvironmentRef) -> Result<Explanation> {
    status::explanation(&read, &env)
}

/// `POST …/scale`
pub(crate) async fn scale(write: Write<ScaleRequest>, env: EnvironmentRef) -> Result<Prepared> {
    let ScaleRequest { process, replicas, others: mut counts } = write.body;
    if counts.insert(process.clone(), replicas).is_some() {
        return Err(refused(Code::InvalidRequest, format!("{process} is named twice; give it one number")));
    }

    let mut warnings = Vec::new();
    if let Some(release) = manifest_diff::target(&write.state, &env.record) {
        let before = write.state.replicas(Some(&env.record), &release.manifest);
        warnings = volumes::warnings::of_scale(&release.manifest, &before, &counts);
    }

    let command = if counts.len() == 1 {
        DeployCommand::Scale { env: env.id, process, replicas }
    } else {
        DeployCommand::ScaleTogether { env: env.id, counts }
    };
    Ok(Prepared::from(Command::Deploy(command)).with_warnings(warnings))
}

/// `POST …/stop`
pub(crate) async fn stop(write: Write<ProcessSelection>, env: EnvironmentRef) -> Result<Command> {
    let processes = write.body.processes.into_iter().collect();
    Ok(Command::Deploy(DeployCommand::Stop { env: env.id, processes }))
}

/// `POST …/start`
pub(crate) async fn start(write: Write<ProcessSelection>, env: EnvironmentRef) -> Result<Command> {
    let processes = write.body.processes.into_iter().collect();
    Ok(Command::Deploy(DeployCommand::Start { env: env.id, processes }))
}

/// `POST …/restart`
pub(crate) async fn restart(write: Write<RestartRequest>, env: EnvironmentRef) -> Result<Prepared> {
    let mut warnings = Vec::new();
    if write.state.secrets_kept_by_restart(env.id).is_some() {
        warnings.push(
            "this keeps the secrets that are serving, and not those of the deploy that failed".to_owned(),
        );
    }

    let ports = ports::now(&write.http);
    let command = match write.body.process {
        Some(process) => DeployCommand::RestartProcess { env: env.id, process, ports },
        None => DeployCommand::Restart { env: env.id, ports },
    };
    Ok(Prepared::from(Command::Deploy(command)).with_warnings(warnings))
}

/// `GET …/rollback`: describes what a rollback would change.
pub(crate) async fn rollback_plan(read: Read<RollbackQuery>, env: EnvironmentRef) -> Result<RollbackPlan> {
    let state = &read.state;
    let (id, target) = rollback_target(state, &env, read.query.target.as_deref())?;

    let observed = read.http.core.heartbeats().snapshot();
    let mut warnings = volumes::warnings::of_rollback(state, &observed, id);
    let destination = (env.org, &env.record.name, Some(env.id));
    warnings.extend(crate::microvms::warnings(state, &observed, destination, &target.manifest));
    warnings.extend(variables::warnings(state, Some(env.id), target.declared(), &target.images));

    let closed = state.with_kept_restrictions(env.id, &target.manifest);
    let manifest = if read.query.reopen { &*target.manifest } else { &closed };
    warnings.extend(restriction_warnings(&closed, (target.number, &target.manifest), read.query.reopen));

    for process in state.scaled_back_by_rollback(env.id, &target.manifest) {
        warnings
            .push(format!("{process} goes back to one instance, because a second one would split its data"));
    }

    // After a deploy that changed only secrets, a user who names no release probably wants to undo just that change.
    if read.query.target.is_none()
        && let Some(command) = secrets_rollback_command(state, &env)
    {
        warnings.push(format!(
            "the last deploy changed only secrets or variables, and this rollback goes to another release, number {}. To \
             undo only that change, run this instead: {command}",
            target.number
        ));
    }

    let undo = Undo::of(state, env.id, id, EarlierValues::Leave)
        .map_err(|rejection| submission::would_be_refused(&rejection))?;
    let mut changes = manifest_diff::changes(state, Some(&env.record), manifest, &target.images);
    changes.extend(variables::undone(&undo));

    let release =
        releases::row(state, &env.record, id).ok_or_else(|| missing(format_args!("release {id}")))?;
    Ok(RollbackPlan {
        release,
        changes: manifest_diff::shown(state, Some(&env.record), None, changes),
        // These secrets have changed since that release, and the rollback leaves them as they are.
        changed_secrets: undo.kept.into_iter().collect(),
        warnings,
    })
}

/// What a rollback does with the restrictions that `closed` has, and that the manifest of its release lacks.
fn restriction_warnings(closed: &Manifest, (number, target): (u32, &Manifest), reopens: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    for route in closed.routes.iter().filter(|route| !target.routes.contains(route)).filter_map(Route::key) {
        warnings.push(if reopens {
            format!("the route {route} loses the login, password or allow_from that it has now")
        } else {
            format!("the route {route} keeps its login, password or allow_from. To remove them, run: holdfast rollback {number} --reopen")
        });
    }
    warnings
}

/// The command that undoes the last deploy of an environment, if that changed only secrets or variables.
fn secrets_rollback_command(state: &State, env: &EnvironmentRef) -> Option<String> {
    let version = state.secrets_before_last_change(env.id)?;
    Some(format!("holdfast secrets rollback {version} --app {} --env {}", env.app, env.record.name))
}

/// The release that a rollback deploys.
fn rollback_target<'a>(
    state: &'a State,
    env: &EnvironmentRef,
    named: Option<&str>,
) -> Result<(ReleaseId, &'a Release)> {
    let target = match named {
        Some(text) => Some(find_release(state, env, text)?),
        None => state.rollback_target(&env.record),
    };
    if let Some(id) = target
        && let Some(release) = state.releases.get(&id)
    {
        return Ok((id, release));
    }

    let label = state.env_label(env.id);
    let mut detail = format!(
        "environment {label} cannot roll back: no earlier release has served, or those that have were rolled back"
    );
    let hint = match secrets_rollback_command(state, env) {
        Some(command) => {
            detail.push_str("; its last deploy changed only secrets or variables, and that can be undone");
            command
        }
        None => format!("holdfast releases --app {} --env {}", env.app, env.record.name),
    };
    Err(refused(Code::Conflict, detail).with_hint(hint))
}

/// `POST …/rollback`
pub(crate) async fn rollback(write: Write<RollbackRequest>, env: EnvironmentRef) -> Result<Prepared> {
    let http = &write.http;
    let ports = ports::now(&write.http);

    // The release is fixed here, so that the one that is checked is deployed.
    let (id, _) = rollback_target(&write.state, &env, write.body.release.as_deref())?;
    let values = if write.body.with_secrets { EarlierValues::Restore } else { EarlierValues::Leave };
    let undo = Undo::of(&write.state, env.id, id, values)
        .map_err(|rejection| submission::would_be_refused(&rejection))?;
    let restrictions = if write.body.reopen { Restrictions::Remove } else { Restrictions::Keep };
    if undo.is_empty() {
        let rollback = DeployCommand::Rollback { env: env.id, release: Some(id), restrictions, ports };
        return Ok(Command::Deploy(rollback).into());
    }

    // The rollback makes a new version of the secrets. Without the lock, values that another request encrypts for that
    // version at the same time would be refused.
    let lock = http.core.keyring().map_err(Problem::from)?.lock().await;
    let command = SecretsCommand::RollBackRelease { env: env.id, release: id, restrictions, ports, values };
    Ok(Prepared::new(Command::Secrets(command)).with_lock(lock))
}

/// Finds a release of the environment by its id or number.
fn find_release(state: &State, env: &EnvironmentRef, text: &str) -> Result<ReleaseId> {
    let by_id = text.parse::<ReleaseId>().ok();
    let by_number = text.parse::<u32>().ok();
    for id in &env.record.releases {
        let has_number = state.releases.get(id).is_some_and(|release| Some(release.number) == by_number);
        if Some(*id) == by_id || has_number {
            return Ok(*id);
        }
    }

    let label = format!("{}/{}", env.app, env.record.name);
    let hint = format!("holdfast releases --app {} --env {}", env.app, env.record.name);
    let all_numbers = 1..=state.last_release_number(&env.record);
    if !by_number.is_some_and(|number| all_numbers.contains(&number)) {
        return Err(missing(format_args!("release {text} of {label}")).with_hint(hint));
    }
    let detail = format!(
        "release {text} of {label} is no longer kept; roll back to one of the releases {}, or apply its manifest again",
        releases::kept_numbers(state, &env.record)
    );
    Err(refused(Code::NotFound, detail).with_hint(hint))
}

/// `POST …/deploy`: the current manifest with one other image. The current scale and all other pins are kept.
pub(crate) async fn deploy(write: Write<DeployRequest>, env: EnvironmentRef) -> Result<Command> {
    let http = &write.http;
    let caller = &write.caller;
    let DeployRequest { image, process } = write.body;
    let resolved = image_pinning::resolve(http, caller, env.org, &image, None).await?;

    // The environment may have changed while the registry was asked.
    let state = http.core.state();
    let env = EnvironmentRef::find(&state, caller, &write.path)?;
    let Some(release) = manifest_diff::target(&state, &env.record) else {
        let detail = format!("{}/{} has no release yet", env.app, env.record.name);
        return Err(refused(Code::Conflict, detail).with_hint("holdfast apply"));
    };

    let process = process.as_ref();
    let manifest = with_image(release.declared().clone(), process, image)?;
    let images = Pins::new(&manifest, |name, _| {
        if name == process {
            return resolved.clone();
        }
        release.images.get(name).clone()
    });

    let request = ApplyRequest::new(env.record.name.clone(), manifest);
    crate::volumes::uncovered::check(&state, env.org, &request, &images)?;
    deploy_command::derived_command(http, env.org, request, images).await
}

/// A manifest with another image for one process or task, or for the app.
fn with_image(mut manifest: Manifest, process: Option<&Name>, image: String) -> Result<Manifest> {
    let names = manifest.workloads().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    match process {
        Some(process) => {
            let Some((_, workload)) = manifest.workloads_mut().find(|(name, _)| *name == process) else {
                let detail = format!("no process or task {process} in this environment; available: {names}");
                return Err(refused(Code::NoSuchProcess, detail));
            };
            workload.image = Some(image);
        }
        None if manifest.runs_app_image() => manifest.image.reference = image,
        None => {
            let refusal = refused(Code::InvalidRequest, format!("each process has its own image: {names}"));
            return Err(refusal.with_hint("name one: holdfast deploy --image REF --process NAME"));
        }
    }
    deploy_command::check(&manifest)?;
    Ok(manifest)
}
