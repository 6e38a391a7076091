//! Decides an undelete. An environment gets back what was kept of it, and then restarts its last release.

use super::{KeptEnv, KeptId, TakenRoutes, UndeleteEvent, UndeleteRefusal};
use crate::{
    copies::CopyKind,
    decide::{Context, Decision, Rejection, applied, done, missing},
    deploys::{decide::restart_release, requirements, stops::StopEvent},
    event::Event,
    feature_gates::Feature,
    git,
    quotas::shares::Tenant,
    routes::ports::Ports,
    short_list::listed,
    state::{App, State},
    volumes::{decide::may_create, replica_name},
};
use holdfast_types::{AppId, EnvId, Name, VolumeId, limits, manifest::EnvLabel, volume::DesiredVolume};
use std::collections::BTreeSet;

/// Keeps the fresh ids of one environment apart from those of the next one in the same command.
const RANDOM_BITS_PER_ENV: u64 = 1 << 32;

/// How things are brought back.
pub(super) struct Options<'a> {
    /// Another name than the one that it had.
    pub(super) name: Option<&'a Name>,
    pub(super) taken_routes: TakenRoutes,
    pub(super) ports: &'a Ports,
}

/// Undeletes environments or volumes in order. Each step sees the state that results from the steps before it.
pub(super) fn decide(
    state: &State,
    ids: &[KeptId],
    options: &Options<'_>,
    context: &Context,
) -> Result<Decision, Rejection> {
    state.require(Feature::V1_1)?;
    if options.name.is_some() && ids.len() > 1 {
        return Err(UndeleteRefusal::OneName.into());
    }

    let mut current = state.clone();
    let mut combined = Decision::default();
    let mut summaries = Vec::new();
    for (index, id) in (0..).zip(ids) {
        // Give each step its own range of random numbers, so that the steps do not generate the same ids.
        let context = Context { random: context.random_bits(index * RANDOM_BITS_PER_ENV), ..*context };
        let Some(kept) = current.kept.get(id) else { return Err(missing(format!("the deleted {id}"))) };
        let part = match (id, &kept.env) {
            (KeptId::Env(env), Some(kept_env)) => {
                bring_back_env(&current, *env, kept_env, options, &context)?
            }
            (KeptId::Volume(id), _) => bring_back_volume(&current, *id, options.name)?,
            (KeptId::Env(env), None) => return Err(missing(format!("the deleted {env}"))),
        };

        current = applied(&current, &part.events, &context);
        combined.events.extend(part.events);
        summaries.push(part.done.summary.clone());
        // The result names the app and environment of the first step.
        if index == 0 {
            combined.done = part.done;
        }
    }

    if ids.len() > 1 && combined.events.len() > limits::COMMAND_EVENTS {
        return Err(UndeleteRefusal::TooLarge.into());
    }
    combined.done.summary = summaries.join("; ");
    Ok(combined)
}

/// Undeletes a volume, under its old name or under `new_name`.
fn bring_back_volume(state: &State, id: VolumeId, new_name: Option<&Name>) -> Result<Decision, Rejection> {
    let volume = state.volumes.get(id).ok_or_else(|| missing(format!("volume {id}")))?;
    let label = volume.label.clone();
    if state.is_deleted(volume.env) {
        return Err(UndeleteRefusal::EnvDeleted { label, env: volume.env }.into());
    }
    if !volume.is_kept() {
        return Err(UndeleteRefusal::VolumeLost { label, id }.into());
    }
    may_create(state, volume.env, volume.size)?;

    let env_label = state.env_label(volume.env);
    // A fenced volume was replaced by a restore. It comes back as an old copy, so its name need not be free.
    let is_old_copy = volume.planned() == DesiredVolume::Fenced;
    let name = match new_name {
        Some(new_name) if !is_old_copy => new_name.clone(),
        _ => volume.name.clone(),
    };
    let summary = if is_old_copy {
        format!("brought back {id}, the old copy of {label} that a restore replaced")
    } else {
        let label = format!("{env_label}/{}", replica_name(&name, volume.replica));
        if state.volumes.named(volume.env, &name, volume.replica).is_some() {
            let free_name = format!("{name}-old");
            return Err(UndeleteRefusal::NameTaken { label, id: KeptId::Volume(id), free_name }.into());
        }
        format!("brought back volume {label}")
    };

    let event = Event::Undelete(UndeleteEvent::VolumeUndeleted { volume: id, name });
    Ok(done(vec![event], summary).with_env(state.envs[&volume.env].app, volume.env))
}

/// Undeletes an environment, under its old name or a new one, and restarts its last release.
fn bring_back_env(
    state: &State,
    id: EnvId,
    kept: &KeptEnv,
    options: &Options<'_>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let env = &state.envs[&id];
    let old_app = &state.apps[&env.app];
    let name = options.name.unwrap_or(&env.name);
    let app = choose_app(state, id, old_app, options.name)?;
    let label = format!("{}/{name}", old_app.name);
    check_isolation(state, id, old_app, name)?;

    let mut events = Vec::new();
    let is_app_deleted = !state.app_names.contains_key(&(old_app.org, old_app.name.clone()));
    if is_app_deleted {
        events.push(Event::Undelete(UndeleteEvent::AppUndeleted { app }));
    }
    events.push(Event::Undelete(UndeleteEvent::EnvUndeleted { env: id, app, name: name.clone() }));
    Tenant { org: old_app.org, app, env: id }.check_environments(state, &events)?;
    if kept.git.is_some() {
        git::decide::check_count(state, old_app.org, id)?;
    }

    // Under a new name the environment is only a copy.
    let is_renamed = *name != env.name;
    let manifest = kept.release.filter(|_| is_renamed).map(|release| &state.releases[&release].manifest);
    let terms = manifest.map(|manifest| state.copy_terms(CopyKind::Undeleted, manifest)).transpose()?;
    let is_paused = terms.is_some_and(|terms| terms.is_paused);

    // An environment that has lost volumes comes back stopped too.
    let mut notes = Vec::from_iter(lost_volumes_note(state, kept, &old_app.name, name));
    if is_paused && notes.is_empty() {
        notes.push(stopped_copy_note(&old_app.name, name));
    }
    if !notes.is_empty() {
        events.push(Event::Stop(StopEvent::Stopped { env: id, processes: BTreeSet::new() }));
    }
    if is_renamed {
        pause_copy(state, id, kept, &mut events, &mut notes);
    }

    let mut decision = Decision::default();
    if let Some(release) = kept.release {
        requirements::check_config(state, old_app.org, &state.releases[&release].manifest, context.actor)?;
        decision = restart_release(&applied(state, &events, context), id, release, options.ports, context)?;
    }

    if let Some(routes) = missing_routes(kept, &decision.events) {
        if !is_renamed && options.taken_routes == TakenRoutes::Refuse {
            return Err(UndeleteRefusal::RoutesTaken { label, id: KeptId::Env(id), routes }.into());
        }
        notes.push(format!("it is without these routes: {routes}"));
    }

    events.append(&mut decision.events);
    decision.events = events;
    notes.insert(0, format!("brought back {label}"));
    decision.done.summary = notes.join("; ");
    Ok(decision.with_env(app, id))
}

/// The app that an environment returns to. That is its own, or one that has taken its app's name if the user has chosen a
/// name for the environment in it.
fn choose_app(state: &State, id: EnvId, old_app: &App, new_name: Option<&Name>) -> Result<AppId, Rejection> {
    let env = &state.envs[&id];
    let Some(app) = state.app_names.get(&(old_app.org, old_app.name.clone())).copied() else {
        return Ok(env.app);
    };

    let id = KeptId::Env(id);
    let name = new_name.unwrap_or(&env.name);
    if state.env_names.contains_key(&(app, name.clone())) {
        let label = format!("{}/{name}", old_app.name);
        return Err(UndeleteRefusal::NameTaken { label, id, free_name: format!("{name}-old") }.into());
    }
    if app != env.app && new_name.is_none() {
        let free_name = name.to_string();
        return Err(UndeleteRefusal::AppTaken { app: old_app.name.clone(), id, free_name }.into());
    }
    Ok(app)
}

/// A requirement of microVMs belongs to a name, so another name must not be a way out of it.
fn check_isolation(state: &State, id: EnvId, app: &App, name: &Name) -> Result<(), Rejection> {
    let Some(required) = state.required_microvm(id) else { return Ok(()) };
    let label = EnvLabel { app: app.name.clone(), env: name.clone() };

    match state.required_microvm_in(app.org, label.clone()) {
        Some(new) if required.allow_emulation || !new.allow_emulation => Ok(()),
        _ => {
            Err(UndeleteRefusal::LeavesMicrovms { old_label: state.env_label(id), label: label.to_string() }
                .into())
        }
    }
}

/// Says which volumes were lost with their node while the environment was deleted. Such an environment must come back
/// stopped, or it would get empty volumes in their place.
fn lost_volumes_note(state: &State, kept: &KeptEnv, app: &Name, env: &Name) -> Option<String> {
    let mut lost = Vec::new();
    for (id, name) in &kept.volumes {
        if !state.volumes.get(*id).is_some_and(|volume| volume.is_kept()) {
            lost.push(format!("{name} ({id})"));
        }
    }

    let lost = listed(lost.into_iter())?;
    Some(format!(
        "it is stopped, because these volumes are no longer on their node: {lost}. Restore each with holdfast volumes \
         restore ID --app {app} --env {env}, and then run holdfast start --app {app} --env {env}"
    ))
}

fn stopped_copy_note(app: &Name, env: &Name) -> String {
    format!(
        "it is stopped, because it has the secrets of the original. Start only what you need, with: holdfast start PROCESS \
         --app {app} --env {env}"
    )
}

/// An environment that comes back under another name runs beside its successor, which has the same schedules and branch.
fn pause_copy(state: &State, id: EnvId, kept: &KeptEnv, events: &mut Vec<Event>, notes: &mut Vec<String>) {
    let tasks = kept.release.iter().flat_map(|release| &state.releases[release].manifest.tasks);
    let mut has_paused = false;
    for (name, task) in tasks {
        if task.schedule.is_some() && !state.envs[&id].paused_schedules.contains(name) {
            events.push(Event::Stop(StopEvent::SchedulePaused { env: id, task: name.clone() }));
            has_paused = true;
        }
    }
    if has_paused {
        notes.push("its schedules are paused".to_owned());
    }

    if kept.git.is_some() {
        events.push(Event::Git(git::GitEvent { env: id, change: git::GitChange::Paused }));
        notes.push("its deploys from Git are paused".to_owned());
    }
}

/// The routes that an environment had, and that these events do not give it again.
fn missing_routes(kept: &KeptEnv, events: &[Event]) -> Option<String> {
    let mut routes = kept.routes.clone();
    for event in events {
        if let Event::RouteRequested { matches, .. } = event {
            routes.remove(matches);
        }
    }
    listed(routes.iter().map(ToString::to_string))
}
