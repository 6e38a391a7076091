//! Finds the environment that a command is about, and creates it with its app on first use.

use crate::{
    decide::{Context, Rejection, missing},
    event::Event,
    state::{Environment, State},
};
use holdfast_types::{AppId, EnvId, Name, OrgId};
use std::sync::Arc;

/// The app and environment of an apply, and the events that create them if they are new.
pub(crate) struct Target {
    pub(crate) app: AppId,
    pub(crate) env: EnvId,
    pub(crate) events: Vec<Event>,
}

pub(crate) fn find_env(state: &State, id: EnvId) -> Result<&Arc<Environment>, Rejection> {
    match state.envs.get(&id) {
        Some(env) if !state.is_deleted(id) => Ok(env),
        _ => Err(missing(format!("environment {id}"))),
    }
}

/// Rejects an environment that does not exist or is deleted.
pub(crate) fn check_env_exists(state: &State, id: EnvId) -> Result<(), Rejection> {
    find_env(state, id)?;
    Ok(())
}

/// A new environment gets the id `new_env`.
pub(crate) fn resolve_target(
    state: &State,
    org: OrgId,
    (app, env): (&Name, &Name),
    new_env: EnvId,
    context: &Context,
) -> Result<Target, Rejection> {
    state.check_org_exists(org)?;

    let mut events = Vec::new();
    let app_id = match state.app_names.get(&(org, app.clone())) {
        Some(id) => *id,
        None => {
            let id = AppId::from_parts(context.now, context.random_bits(0));
            events.push(Event::AppCreated { app: id, org, name: app.clone() });
            id
        }
    };
    let env_id = match state.env_names.get(&(app_id, env.clone())) {
        Some(id) => *id,
        None => {
            events.push(Event::EnvironmentCreated { env: new_env, app: app_id, name: env.clone() });
            new_env
        }
    };
    Ok(Target { app: app_id, env: env_id, events })
}
