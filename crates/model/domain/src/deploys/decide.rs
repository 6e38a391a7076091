//! Decisions about deploys: apply, scale, restart, roll back, and the steps of a deploy.
//!
//! New names are taken when a deploy starts, so that no other environment can take them meanwhile. What a
//! new release changes or drops of existing routes happens at cutover, when its instances serve:
//! until then the old ones answer as before.

use super::{
    DeployCommand, DeployFailure, Restrictions, release_draft::Draft, requirements, split_data, stops,
};
use crate::{
    decide::{Context, Decision, Rejection, applied, at_most, conflict, done, missing},
    environments::{Target, find_env, resolve_target},
    event::{Actor, DeployKind, Event},
    microvms,
    placement::spare_host::{self, Demand},
    quotas::shares::Tenant,
    requests::Done,
    routes::{
        decide::{RouteRequest, changed_routes, new_routes, restarted_routes, reverted_routes},
        ports::Ports,
    },
    runs::{RunRefusal, deploy_tasks},
    secret_versions::{failed_applies::schedule_secrets_in_use, schedule_secrets_rollout},
    state::{Deploy, DeployState, Environment, ReleaseState, RouteState, State},
};
use holdfast_types::{DeployId, EnvId, Name, OrgId, ReleaseId, RouteId, limits, manifest::Manifest};
use std::{collections::BTreeMap, sync::Arc};

/// Decides a command about deploys.
pub(crate) fn decide(
    state: &State,
    command: &DeployCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        DeployCommand::Apply { org, env, manifest, images, ports } => {
            let draft = &state.draft(*org, env, manifest, images, ports.edges)?;
            apply(state, ApplyRequest { org: *org, env_name: env, draft, ports }, context)
        }
        DeployCommand::Scale { env, process, replicas } => scale(state, *env, process, *replicas),
        DeployCommand::ScaleTogether { env, counts } => scale_together(state, *env, counts, context),
        DeployCommand::Stop { env, processes } => stops::stop(state, *env, processes),
        DeployCommand::Start { env, processes } => stops::start(state, *env, processes, context),
        DeployCommand::PauseSchedule { env, task } => stops::pause_schedule(state, *env, task),
        DeployCommand::ResumeSchedule { env, task } => stops::resume_schedule(state, *env, task),
        DeployCommand::Restart { env, ports } => restart(state, *env, ports, context),
        DeployCommand::RestartProcess { env, process, ports } => {
            restart_process(state, *env, process, ports, context)
        }
        DeployCommand::Rollback { env, release, restrictions, ports } => {
            rollback(state, (*env, *release), *restrictions, ports, context)
        }
        DeployCommand::StartRolling { deploy } => start_rolling(state, *deploy),
        DeployCommand::CutOver { deploy } => cut_over(state, *deploy),
        DeployCommand::Succeed { deploy } => succeed(state, *deploy),
        DeployCommand::Fail { deploy, failure } => fail(state, *deploy, failure),
        DeployCommand::ActivateRoute { route } => activate_route(state, *route),
    }
}

/// A manifest to deploy to an environment, which is created if needed.
struct ApplyRequest<'a> {
    org: OrgId,
    env_name: &'a Name,
    draft: &'a Draft,
    ports: &'a Ports,
}

/// Deploys a manifest to an environment. The app, the environment and the release are created if they are new.
fn apply(state: &State, request: ApplyRequest<'_>, context: &Context) -> Result<Decision, Rejection> {
    let ApplyRequest { org, env_name, draft, ports } = request;
    let manifest = &draft.manifest;
    requirements::check_config(state, org, manifest, context.actor)?;
    requirements::check_store(state, org, manifest)?;
    microvms::check_deploy(state, org, env_name, manifest)?;

    let id_if_new = EnvId::from_parts(context.now, context.random_bits(1));
    let Target { app, env, mut events } =
        resolve_target(state, org, (&manifest.app, env_name), id_if_new, context)?;
    requirements::check_secrets(state, env, env_name, manifest)?;
    requirements::check_variable_authors(state, org, env, manifest)?;

    let existing = state.envs.get(&env).map(Arc::as_ref);
    let mut counts = state.replicas(existing, manifest);
    split_data::check(state, env, manifest, &counts)?;
    if let Some(existing) = existing {
        // Stopped processes stay at zero instances.
        counts = existing.stopped.limit(counts);
    }
    // The environment may be new. Create it in a copy of the state, so that the check can look up its settings.
    let state_with_env = applied(state, &events, context);
    spare_host::check(&state_with_env, env, Demand { manifest, counts })?;

    let (release, number) = find_or_create_release(state, env, draft, &mut events, context);

    let routes = RouteRequest { org, env, env_name, manifest, ports, kind: DeployKind::Apply };
    events.extend(new_routes(state, routes, context)?);
    Tenant { org, app, env }.check(state, manifest, &events, ports.range, context.actor)?;

    let ports_note = ports.takeover_note(&events);
    let scale_note = manual_scale_note(state, existing, manifest);
    let mut done = Done { app: Some(app), env: Some(env), release: Some(release), ..Done::default() };

    if let Some(existing) = existing {
        // Applying the current release again starts no deploy.
        if is_deployed(state, existing, release) && state.routes_kept_closed(env).is_empty() {
            done.deploy = existing.target();
            done.summary = if events.is_empty() {
                format!("release {number} is already deployed{scale_note}")
            } else {
                format!(
                    "release {number} is already deployed; updated its routes and scale{ports_note}{scale_note}"
                )
            };
            return Ok(Decision { events, done });
        }

        let only_process = None;
        requirements::check_room(state, env, existing, draft.spec(), DeployKind::Apply, only_process)?;
    }
    deploy_tasks::check(state, env, (release, manifest), DeployKind::Apply)?;
    stops::check_tasks(state, env, release, manifest)?;

    let deploy = start(state, env, release, manifest, DeployKind::Apply, &mut events, context);
    events.extend(schedule_secrets_rollout(state, env, manifest, deploy));

    done.deploy = Some(deploy);
    done.summary = format!("deploying release {number} of {}{ports_note}{scale_note}", manifest.app);
    Ok(Decision { events, done })
}

/// The id and the number of the release with the content of a draft. If there is none, adds the events that create it.
fn find_or_create_release(
    state: &State,
    env: EnvId,
    draft: &Draft,
    events: &mut Vec<Event>,
    context: &Context,
) -> (ReleaseId, u32) {
    let content = draft.content_hash();

    let mut last_number = 0;
    if let Some(existing) = state.envs.get(&env) {
        for id in existing.releases.iter().rev() {
            if let Some(release) = state.releases.get(id)
                && release.content == content
            {
                return (*id, release.number);
            }
        }
        last_number = state.last_release_number(existing);
    }

    let release = ReleaseId::from_parts(context.now, context.random_bits(2));
    let number = last_number + 1;
    let manifest = Box::new(draft.declared.clone());
    let images = draft.images.clone();
    events.push(Event::ReleaseCreated { release, env, number, manifest, images, content });
    events.push(Event::ReleaseAvailable { release });
    (release, number)
}

/// Whether an environment runs a release or is deploying it, so that it needs no new deploy.
fn is_deployed(state: &State, env: &Environment, release: ReleaseId) -> bool {
    // A newer deploy that has failed may have left instances that serve as well, and only a deploy replaces them.
    if env.rolling.is_none() && env.is_unsettled() {
        return false;
    }

    let target = env.target().and_then(|id| state.deploys.get(&id));
    target.is_some_and(|deploy| deploy.release == release)
}

/// Says which processes have another number of instances than their manifest declares, because they were scaled since
/// it first did.
fn manual_scale_note(state: &State, env: Option<&Environment>, manifest: &Manifest) -> String {
    let counts = state.replicas(env, manifest);
    counts
        .iter()
        .filter(|(name, count)| manifest.processes[*name].replicas != **count)
        .map(|(name, count)| format!("; {name} stays scaled to {count}"))
        .collect()
}

/// Starts a deploy, ending the one under way.
pub(crate) fn start(
    state: &State,
    env: EnvId,
    release: ReleaseId,
    manifest: &Manifest,
    kind: DeployKind,
    events: &mut Vec<Event>,
    context: &Context,
) -> DeployId {
    let deploy = DeployId::from_parts(context.now, context.random_bits(3));
    if let Some(in_progress) = state.envs.get(&env).and_then(|env| env.rolling) {
        let failure = DeployFailure::Superseded { by: deploy };
        events.push(Event::DeployFailed { deploy: in_progress, failure });
    }

    let deadline = context.now.plus(manifest.deploy.deadline);
    events.push(Event::DeployStarted {
        deploy,
        env,
        release,
        kind,
        deadline,
        attempts: manifest.deploy.attempts,
        only: None,
    });
    deploy
}

/// Rejects a process that a manifest does not have.
pub(crate) fn check_process(manifest: Option<&Manifest>, process: &Name) -> Result<(), Rejection> {
    if manifest.is_some_and(|manifest| manifest.processes.contains_key(process)) {
        return Ok(());
    }

    let names: Vec<&str> =
        manifest.iter().flat_map(|manifest| manifest.processes.keys()).map(Name::as_str).collect();
    let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    Err(Rejection::NoSuchProcess { process: process.clone(), known })
}

/// Sets the number of instances of one process.
fn scale(state: &State, id: EnvId, process: &Name, replicas: u32) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let manifest = state.release_of(env.target()).map(|release| release.manifest.as_ref());

    check_process(manifest, process)?;
    at_most(format!("replicas of {process}"), replicas, limits::REPLICAS)?;
    if replicas > 1 && State::declares_unique(state.release_of(env.target()), process) {
        return Err(conflict(format!("process {process}"), "unique", "have more than one instance"));
    }
    if replicas > 1 && manifest.is_some_and(|manifest| manifest.processes[process].database.is_some()) {
        return Err(conflict(format!("process {process}"), "a database", "have more than one instance"));
    }

    // The number also holds for the release that serves, which stays if a deploy in progress fails.
    let requested = BTreeMap::from([(process.clone(), replicas)]);
    for release in [env.rolling, env.serving].into_iter().filter_map(|deploy| state.release_of(deploy)) {
        split_data::check(state, id, &release.manifest, &requested)?;
    }

    let mut old_count = 0;
    if let Some(manifest) = manifest {
        let mut counts = state.replicas(Some(env), manifest);
        old_count = counts.get(process).copied().unwrap_or(0);
        counts.insert(process.clone(), replicas);

        let org = state.org_of(id).ok_or_else(|| missing(format!("environment {id}")))?;
        Tenant { org, app: env.app, env: id }.check_route_bytes(state, manifest, &counts)?;
        spare_host::check(state, id, Demand { manifest, counts: env.stopped.limit(counts) })?;
    }

    // The count is stored twice: for the serving release, and for a deploy in progress. No event is needed if both have
    // the requested value. The serving release has no count for a process that only the deploy brings.
    let matches_serving = env.scale.get(process).is_none_or(|count| *count == replicas);
    let matches_target = state.scale_of(env).get(process) == Some(&replicas);
    let decision = if matches_serving && matches_target {
        done(Vec::new(), format!("{process} is already at {replicas}"))
    } else {
        let event = Event::ScaleSet { env: id, process: process.clone(), replicas };
        let mut decision = done(vec![event], format!("scaled {process} {old_count} → {replicas}"));
        decision.done.scaled_from = Some(old_count);
        decision
    };
    Ok(decision.with_env(env.app, id))
}

/// Other numbers of instances of several processes. Those that shrink come first, since they make room for the others.
fn scale_together(
    state: &State,
    id: EnvId,
    counts: &BTreeMap<Name, u32>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let before = state.scale_of(env);
    let mut order: Vec<(&Name, &u32)> = counts.iter().collect();
    order.sort_by_key(|(process, replicas)| {
        before.get(*process).is_some_and(|old_count| *replicas > old_count)
    });

    let mut events = Vec::new();
    let mut summaries = Vec::new();
    for (process, replicas) in order {
        let decision = scale(&applied(state, &events, context), id, process, *replicas)?;
        events.extend(decision.events);
        summaries.push(decision.done.summary);
    }
    Ok(done(events, summaries.join("; ")).with_env(env.app, id))
}

/// Fresh instances of the release that is wanted: of the one under way, if there is one.
fn restart(state: &State, id: EnvId, ports: &Ports, context: &Context) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let Some(wanted) = env.target().and_then(|deploy| state.deploys.get(&deploy)) else {
        let what = format!("environment {}", state.env_label(id));
        return Err(conflict(what, "not deployed yet", "restart"));
    };
    stops::check_not_stopped(state, id, "restart")?;
    let request = Redeploy { id, env, release: wanted.release, kind: DeployKind::Restart, only: None };
    redeploy(state, request, ports, context)
}

/// Fresh instances of a release, with those of its routes that the environment has or can get.
pub(crate) fn restart_release(
    state: &State,
    id: EnvId,
    release: ReleaseId,
    ports: &Ports,
    context: &Context,
) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    redeploy(state, Redeploy { id, env, release, kind: DeployKind::Restart, only: None }, ports, context)
}

/// Restarts the instances of one process. Other processes keep their instances, unless those have outdated secrets.
fn restart_process(
    state: &State,
    id: EnvId,
    process: &Name,
    ports: &Ports,
    context: &Context,
) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let manifest = state.release_of(env.target()).map(|release| release.manifest.as_ref());
    check_process(manifest, process)?;
    if manifest.is_some_and(|manifest| manifest.processes.len() == 1) {
        return restart(state, id, ports, context);
    }

    if env.stopped.contains(process) {
        let start_command = state.start_command(id, &[process]);
        let refusal = RunRefusal::Stopped {
            what: process.to_string(),
            cannot: "restart".to_owned(),
            start: start_command,
        };
        return Err(refusal.into());
    }

    // Refuse while a deploy is in progress. The restart would supersede that deploy, and leave the other processes
    // on their old release.
    let serving = match env.serving {
        Some(deploy) if env.rolling.is_none() => state.deploys.get(&deploy),
        _ => None,
    };
    let Some(serving) = serving else {
        let what = format!("environment {}", state.env_label(id));
        return Err(conflict(what, "in a deploy", "restart one process until that has ended"));
    };

    let request =
        Redeploy { id, env, release: serving.release, kind: DeployKind::Restart, only: Some(process) };
    redeploy(state, request, ports, context)
}

/// Back to a release: the named one; else what serves, if something newer is under way or has
/// failed; else the one that served before, and was not gone back from.
fn rollback(
    state: &State,
    (id, to): (EnvId, Option<ReleaseId>),
    restrictions: Restrictions,
    ports: &Ports,
    context: &Context,
) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let Some(release) = to.or_else(|| state.rollback_target(env)) else {
        let what = format!("environment {}", state.env_label(id));
        return Err(conflict(what, "without an earlier release that worked", "roll back"));
    };
    if !env.releases.contains(&release) {
        return Err(missing(format!("release {release} of {}", state.env_label(id))));
    }

    let serving = env.serving.and_then(|deploy| state.deploys.get(&deploy)).map(|deploy| deploy.release);
    let rolling = env.rolling.and_then(|deploy| state.deploys.get(&deploy));
    let manifest =
        &state.releases.get(&release).ok_or_else(|| missing(format!("release {release}")))?.manifest;
    let reopens =
        restrictions == Restrictions::Remove && state.with_kept_restrictions(id, manifest) != **manifest;
    if reopens && state.is_preview(id) {
        return Err(conflict(
            state.env_label(id),
            "a preview",
            "be opened by a rollback; leave out --reopen",
        ));
    }

    let no_change_summary = match rolling {
        Some(rolling) if rolling.release == release && (rolling.reopens || !reopens) => {
            Some("already being deployed")
        }
        None if serving == Some(release) && !env.is_unsettled() && !reopens => Some("already serving"),
        _ => None,
    };
    if let Some(summary) = no_change_summary {
        let mut decision = done(Vec::new(), summary).with_env(env.app, id);
        decision.done.release = Some(release);
        decision.done.deploy = env.rolling;
        return Ok(decision);
    }

    let request = Redeploy { id, env, release, kind: DeployKind::Rollback, only: None };
    let mut decision = redeploy(state, request, ports, context)?;
    if reopens {
        decision.events.extend(decision.done.deploy.map(|deploy| Event::DeployReopens { deploy }));
    }
    Ok(decision)
}

/// An existing release to deploy again.
struct Redeploy<'a> {
    id: EnvId,
    env: &'a Environment,
    release: ReleaseId,
    kind: DeployKind,
    /// The process that a restart replaces, if it does not replace all.
    only: Option<&'a Name>,
}

/// Starts a deploy of an existing release, for a restart or a rollback.
fn redeploy(
    state: &State,
    request: Redeploy<'_>,
    ports: &Ports,
    context: &Context,
) -> Result<Decision, Rejection> {
    let Redeploy { id, env, release, kind, only } = request;
    let record = state.releases.get(&release).ok_or_else(|| missing(format!("release {release}")))?;
    let manifest = &record.manifest;

    if let Some(app) = state.apps.get(&env.app) {
        // A rollback may add config namespaces, so the caller must be allowed to read them. A restart adds none, so
        // it is checked as the system, which may read everything.
        let author = if kind == DeployKind::Rollback { context.actor } else { Actor::System };
        requirements::check_config(state, app.org, manifest, author)?;
    }
    let org = state.org_of(id).ok_or_else(|| missing(format!("environment {id}")))?;
    if kind == DeployKind::Rollback {
        requirements::check_variable_authors(state, org, id, manifest)?;
        state.check_rollback_has_its_data(release)?;
    }
    microvms::check_deploy(state, org, &env.name, manifest)?;

    // Also a rollback that reopens routes keeps them closed while the newer release still answers.
    let closed = (kind == DeployKind::Rollback).then(|| state.with_kept_restrictions(id, manifest));
    let routes = RouteRequest {
        org,
        env: id,
        env_name: &env.name,
        manifest: closed.as_ref().unwrap_or(manifest),
        ports,
        kind,
    };
    let mut events = new_routes(state, routes, context)?;
    Tenant { org, app: env.app, env: id }.check(state, manifest, &events, ports.range, context.actor)?;
    requirements::check_room(state, id, env, record.spec(), kind, only)?;
    deploy_tasks::check(state, id, (release, manifest), kind)?;

    let deploy = start(state, id, release, manifest, kind, &mut events, context);
    // `start` has pushed an event that deploys all processes. Limit it to the requested process, if there is one.
    if let Some(Event::DeployStarted { only: restarted, .. }) = events.last_mut() {
        *restarted = only.cloned();
    }

    if kind == DeployKind::Restart
        && let Some(in_use) = schedule_secrets_in_use(state, id, deploy)
    {
        events.extend(in_use);
    } else {
        events.extend(schedule_secrets_rollout(state, id, manifest, deploy));
    }

    if kind == DeployKind::Rollback {
        for process in state.scaled_back_by_rollback(id, manifest) {
            events.push(Event::ScaleSet { env: id, process, replicas: 1 });
        }
    }

    let verb = match kind {
        DeployKind::Rollback => "rolling back to",
        DeployKind::Restart | DeployKind::Apply | DeployKind::Secrets => "restarting",
    };
    let summary = match only {
        Some(process) => format!("{verb} {process} of release {}", record.number),
        None => format!("{verb} release {}", record.number),
    };
    let done = Done {
        summary,
        app: Some(env.app),
        env: Some(id),
        release: Some(release),
        deploy: Some(deploy),
        ..Done::default()
    };
    Ok(Decision { events, done })
}

/// The deploy, if it may go to a state; `None` if it is there already.
fn check_step<'a>(
    state: &'a State,
    id: DeployId,
    to: DeployState,
    cannot: &'static str,
) -> Result<Option<&'a Arc<Deploy>>, Rejection> {
    let deploy = state.deploys.get(&id).ok_or_else(|| missing(format!("deploy {id}")))?;
    if deploy.state == to {
        return Ok(None);
    }
    if !deploy.state.may_go(to) {
        let is = format!("{:?}", deploy.state).to_lowercase();
        return Err(conflict(format!("deploy {id}"), is, cannot));
    }
    Ok(Some(deploy))
}

/// Records that the first instances of a deploy are being placed.
fn start_rolling(state: &State, id: DeployId) -> Result<Decision, Rejection> {
    if check_step(state, id, DeployState::Rolling, "start rolling")?.is_none() {
        return Ok(Decision::default());
    }
    Ok(done(vec![Event::DeployRolling { deploy: id }], "rolling"))
}

/// All its instances serve: routes take their new form, the old instances have been told to drain.
fn cut_over(state: &State, id: DeployId) -> Result<Decision, Rejection> {
    let Some(deploy) = check_step(state, id, DeployState::Cutover, "cut over")? else {
        return Ok(Decision::default());
    };
    let mut events = vec![Event::DeployCutOver { deploy: id }];
    let Some(release) = state.releases.get(&deploy.release) else { return Ok(done(events, "cut over")) };

    let serving = state.envs.get(&deploy.env).and_then(|env| state.deploys.get(&env.serving?));
    let is_restart = matches!(deploy.kind, DeployKind::Restart | DeployKind::Secrets);
    if is_restart && serving.is_some_and(|serving| serving.release == deploy.release) {
        events.extend(restarted_routes(state, deploy.env, &release.manifest));
    } else if deploy.kind != DeployKind::Apply && !deploy.reopens {
        let closed = state.with_kept_restrictions(deploy.env, &release.manifest);
        events.extend(changed_routes(state, deploy.env, &closed));
    } else {
        events.extend(changed_routes(state, deploy.env, &release.manifest));
    }
    Ok(done(events, "cut over"))
}

/// Every edge has let go of what was there before.
fn succeed(state: &State, id: DeployId) -> Result<Decision, Rejection> {
    let Some(deploy) = check_step(state, id, DeployState::Succeeded, "succeed")? else {
        return Ok(Decision::default());
    };

    let serving = state.envs.get(&deploy.env).and_then(|env| env.serving);
    let previous = serving.and_then(|id| state.deploys.get(&id));

    let mut events = vec![Event::DeploySucceeded { deploy: id }];
    if let Some(old) = previous
        && old.release != deploy.release
    {
        events.push(match deploy.kind {
            DeployKind::Rollback => Event::ReleaseRolledBack { release: old.release },
            DeployKind::Apply | DeployKind::Restart | DeployKind::Secrets => {
                Event::ReleaseSuperseded { release: old.release }
            }
        });
    }
    if state.releases.get(&deploy.release).is_some_and(|release| release.state != ReleaseState::Promoted) {
        events.push(Event::ReleasePromoted { release: deploy.release });
    }
    Ok(done(events, "succeeded"))
}

/// The deploy is given up. What serves keeps serving; nothing is rolled back by itself but the routes that only the
/// failed release declares: they would lead to the one before.
fn fail(state: &State, id: DeployId, failure: &DeployFailure) -> Result<Decision, Rejection> {
    let Some(deploy) = check_step(state, id, DeployState::Failed, "fail")? else {
        return Ok(Decision::default());
    };

    let mut events = vec![Event::DeployFailed { deploy: id, failure: failure.clone() }];
    let serving = state.envs.get(&deploy.env).and_then(|env| state.release_of(env.serving));
    if let Some(serving) = serving {
        events.extend(reverted_routes(state, deploy.env, &serving.manifest));
    }
    Ok(done(events, "failed"))
}

/// Every edge has taken the route's newest form over.
fn activate_route(state: &State, id: RouteId) -> Result<Decision, Rejection> {
    let route = state.routes.get(&id).ok_or_else(|| missing(format!("route {id}")))?;
    if route.state == RouteState::Active {
        return Ok(Decision::default());
    }
    Ok(done(vec![Event::RouteActivated { route: id }], "active"))
}
