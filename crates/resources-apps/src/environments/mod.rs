//! Environments: their status, and what changes them: scale, stop, start, restart, rollback, another image.

pub(crate) mod status;

pub(crate) mod org_status;

use crate::{deploy_command, deploys, manifest_diff, releases, routes::ports, variables, volumes};
use holdfast_api::{
    ApplyRequest, Code, DeployRequest, EnvRow, EnvStatus, Explanation, Page, Problem, ProcessSelection,
    RestartRequest, RollbackPlan, RollbackQuery, RollbackRequest, ScaleRequest,
};
use holdfast_domain::{
    Command, DeployCommand, State,
    plan::Observed,
    secrets::{EarlierValues, SecretsCommand, Undo},
    state::Release,
};
use holdfast_server_http::{
    FromPath as _, Prepared, Read, Result, Write, image_pinning,
    lookup::{AppRef, EnvironmentRef},
    missing, refused, submission,
};
use holdfast_types::{EnvId, Name, ReleaseId, image::Pins, manifest::Manifest};

/// `GET …/envs`
pub(crate) async fn list(read: Read, app: AppRef) -> Result<Page<EnvRow>> {
    let of_app =
        read.state.env_names.iter().filter(|((of, _), id)| *of == app.id && read.shows(app.org, **id));
    let (observed, _) = read.http.core.observed();
    Ok(read.page(
        of_app
            .filter_map(|((_, name), id)| Some((name.to_string(), row(&read.state, &observed, *id, &app)?))),
    ))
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
    let warnings = manifest_diff::target(&write.state, &env.record).map_or_else(Vec::new, |release| {
        let before = write.state.replicas(Some(&env.record), &release.manifest);
        volumes::warnings::of_scale(&release.manifest, &before, &counts)
    });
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
pub(crate) async fn restart(write: Write<RestartRequest>, env: EnvironmentRef) -> Result<Command> {
    let ports = ports::now(&write.http);
    Ok(Command::Deploy(match write.body.process {
        Some(process) => DeployCommand::RestartProcess { env: env.id, process, ports },
        None => DeployCommand::Restart { env: env.id, ports },
    }))
}

/// `GET …/rollback`
pub(crate) async fn rollback_plan(read: Read<RollbackQuery>, env: EnvironmentRef) -> Result<RollbackPlan> {
    let state = &read.state;
    let (id, to) = rollback_target(state, &env, read.query.target.as_deref())?;
    let observed = read.http.core.heartbeats().snapshot();
    let mut warnings = volumes::warnings::of_rollback(state, &observed, id);
    let names = (env.org, &env.record.name, Some(env.id));
    warnings.extend(crate::microvms::warnings(state, &observed, names, &to.manifest));
    warnings.extend(variables::warnings(state, Some(env.id), to.declared(), &to.images));
    if let Some(now) = manifest_diff::target(state, &env.record) {
        warnings.extend(manifest_diff::lost_protection_warnings(&now.manifest.routes, &to.manifest.routes));
    }
    if let Some(command) = secrets_rollback_command(state, &env).filter(|_| read.query.target.is_none()) {
        warnings.push(format!(
            "the last deploy changed only secrets or variables, and this rollback goes to another release, number {}. To \
             undo only that change, run this instead: {command}",
            to.number
        ));
    }
    let undo =
        Undo::of(state, env.id, id, EarlierValues::Leave).map_err(|it| submission::would_be_refused(&it))?;
    let mut changes = manifest_diff::changes(state, Some(&env.record), &to.manifest, &to.images);
    changes.extend(variables::undone(&undo));
    Ok(RollbackPlan {
        release: releases::row(state, &env.record, id)
            .ok_or_else(|| missing(format_args!("release {id}")))?,
        changes: manifest_diff::without_file_hashes(changes),
        changed_secrets: undo.kept.into_iter().collect(),
        warnings,
    })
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
    let named = named.map(|text| release(state, env, text)).transpose()?;
    let to = named.or_else(|| state.rollback_target(&env.record));
    to.and_then(|id| Some((id, state.releases.get(&id)?.as_ref()))).ok_or_else(|| {
        let label = state.env_label(env.id);
        let mut detail = format!(
            "environment {label} cannot roll back: no earlier release has served, or those that have were rolled back"
        );
        let command = secrets_rollback_command(state, env);
        if command.is_some() {
            detail.push_str("; its last deploy changed only secrets or variables, and that can be undone");
        }
        let releases = || format!("holdfast releases --app {} --env {}", env.app, env.record.name);
        refused(Code::Conflict, detail).with_hint(command.unwrap_or_else(releases))
    })
}

/// `POST …/rollback`
pub(crate) async fn rollback(write: Write<RollbackRequest>, env: EnvironmentRef) -> Result<Prepared> {
    let http = &write.http;
    let ports = ports::now(&write.http);
    // The release is fixed here, so that the one that is checked is deployed.
    let (id, _) = rollback_target(&write.state, &env, write.body.release.as_deref())?;
    let values = if write.body.with_secrets { EarlierValues::Restore } else { EarlierValues::Leave };
    let undo = Undo::of(&write.state, env.id, id, values).map_err(|it| submission::would_be_refused(&it))?;
    if undo.is_empty() {
        return Ok(Command::Deploy(DeployCommand::Rollback { env: env.id, release: Some(id), ports }).into());
    }
    // Otherwise values that are encrypted for the next version at the same time would be refused.
    let lock = http.core.keyring().map_err(Problem::from)?.lock().await;
    let command = SecretsCommand::RollBackRelease { env: env.id, release: id, ports, values };
    Ok((Command::Secrets(command), lock).into())
}

/// A release of the environment by its id or number.
fn release(state: &State, env: &EnvironmentRef, text: &str) -> Result<ReleaseId> {
    let by_id = text.parse::<ReleaseId>().ok();
    let by_number = text.parse::<u32>().ok();
    let is_named = |id: &&ReleaseId| {
        Some(**id) == by_id
            || state.releases.get(*id).is_some_and(|release| Some(release.number) == by_number)
    };
    if let Some(id) = env.record.releases.iter().find(is_named) {
        return Ok(*id);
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
    Ok(deploy_command::command(http, env.org, request, images).await)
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
