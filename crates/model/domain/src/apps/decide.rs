//! Decisions about apps: an app or an environment is deleted with all it has.
//!
//! Names and routes are free with the event itself. What still runs is drained and stopped by the
//! planner, as edges let go of it; the environment is forgotten with its last instance. Each of its volumes is
//! deleted when no instance has it any more.

use super::{AppCommand, delete_preview::environments};
use crate::{
    confirmation::{Confirmed, Content},
    decide::{Decision, Rejection, done, missing},
    deploys::DeployFailure,
    environments::find_env,
    event::Event,
    state::State,
};
use holdfast_types::{AppId, EnvId};

/// Decides a command about apps.
pub(crate) fn decide(state: &State, command: &AppCommand) -> Result<Decision, Rejection> {
    match command {
        AppCommand::Delete { app, shown, confirmed } => delete(state, *app, shown, confirmed.as_ref()),
        AppCommand::DeleteEnvironment { env, shown, confirmed } => {
            delete_environment(state, *env, shown, confirmed.as_ref())
        }
    }
}

/// Deletes an environment. A preview needs no confirmation, whatever it has by now.
fn delete_environment(
    state: &State,
    id: EnvId,
    shown: &Content,
    confirmed: Option<&Confirmed>,
) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let label = state.env_label(id);
    if confirmed.is_some() || !state.is_preview(id) {
        check(&Content::of_env(state, id), shown, confirmed)?;
        if confirmed.is_none() && !state.is_idle(id) {
            return Err(Rejection::Unconfirmed { what: format!("environment {label}") });
        }
    }
    state.check_volume_loss(id, confirmed)?;
    let events = deletion(state, id, confirmed)?;
    let summary = if state.is_preview(id) && state.volumes.of_env(id).next().is_some() {
        format!("deleted environment {label}; its volumes and their backups are removed with it")
    } else {
        format!("deleted environment {label}")
    };
    Ok(done(events, summary).with_env(env.app, id))
}

/// Deletes an app with its environments.
fn delete(
    state: &State,
    id: AppId,
    shown: &Content,
    confirmed: Option<&Confirmed>,
) -> Result<Decision, Rejection> {
    let app =
        state.apps.get(&id).filter(|app| state.app_names.get(&(app.org, app.name.clone())) == Some(&id));
    let app = app.ok_or_else(|| missing(format!("app {id}")))?;
    check(&Content::of_app(state, id), shown, confirmed)?;
    let mut events = Vec::new();
    for (env, _) in environments(state, id) {
        if confirmed.is_none() {
            return Err(Rejection::Unconfirmed { what: format!("app {}", app.name) });
        }
        state.check_volume_loss(env, confirmed)?;
        events.extend(deletion(state, env, confirmed)?);
    }
    events.push(Event::AppDeleted { app: id, org: app.org, confirmed: confirmed.cloned() });
    let mut decision = done(events, format!("deleted app {}", app.name));
    decision.done.app = Some(id);
    Ok(decision)
}

fn check(now: &Content, shown: &Content, confirmed: Option<&Confirmed>) -> Result<(), Rejection> {
    confirmed.map_or(Ok(()), Confirmed::check)?;
    now.unchanged_since(shown)
}

/// How many events the deletion of these environments is. A command causes at most
/// [`holdfast_types::limits::COMMAND_EVENTS`], an app's own among them.
pub fn deletion_events(state: &State, envs: impl IntoIterator<Item = EnvId>) -> usize {
    // One more event may keep each of them.
    envs.into_iter().map(|env| deletion(state, env, None).map_or(0, |events| events.len() + 1)).sum()
}

/// The events that delete an environment.
pub(crate) fn deletion(
    state: &State,
    id: EnvId,
    confirmed: Option<&Confirmed>,
) -> Result<Vec<Event>, Rejection> {
    let org = state.org_of(id).ok_or_else(|| missing(format!("environment {id}")))?;
    let in_progress = state.envs.get(&id).and_then(|env| env.rolling);
    let failed = in_progress.map(|deploy| Event::DeployFailed { deploy, failure: DeployFailure::Deleted });
    let routes = state.routes_of(id).map(|(route, _)| Event::RouteRemoved { route });
    let deleted = Event::EnvironmentDeleted { env: id, org, confirmed: confirmed.cloned() };
    Ok(failed.into_iter().chain(routes).chain([deleted]).collect())
}
