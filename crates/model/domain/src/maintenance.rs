//! Maintenance: a user closes the HTTP routes of an environment to its visitors (docs/internals/front-door.md).
//!
//! Invariant: maintenance belongs to the environment and not to a release. It changes no instance, and only a user ends it.

use crate::{
    decide::{Decision, Rejection, at_most, conflict, done},
    environments::find_env,
    event::{Actor, Envelope, Event, Subject},
    state::{RouteState, State},
};
use holdfast_types::{
    DurationMs, EnvId, EventId, RouteId, Timestamp,
    maintenance::{MESSAGE_CHARS_MAX, MaintenancePlan, Notice, PAGE_BYTES_MAX, RETRY_AFTER_MAX},
    manifest::RouteMode,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maintenance of an environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    #[serde(with = "crate::codec::as_text")]
    pub notice: Notice,
    /// The event that began it. The key of the team's link is derived from this, so each maintenance has its own.
    pub event: EventId,
    pub since: Timestamp,
    pub by: Actor,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MaintenanceCommand {
    /// Begins the maintenance, or replaces the notice of one that has begun.
    Start {
        env: EnvId,
        notice: Notice,
    },
    End {
        env: EnvId,
    },
}

/// Events of maintenance. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MaintenanceEvent {
    /// Visitors get this notice from now on.
    Started {
        env: EnvId,
        #[serde(with = "crate::codec::as_text")]
        notice: Notice,
    },
    /// Visitors reach the app again.
    Ended { env: EnvId },
}

impl MaintenanceEvent {
    /// The stable name of the event, and its aggregate.
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::Started { env, .. } => ("maintenance.started", Subject::Environment(*env)),
            Self::Ended { env } => ("maintenance.ended", Subject::Environment(*env)),
        }
    }
}

/// Decides a command about maintenance.
pub(crate) fn decide(state: &State, command: &MaintenanceCommand) -> Result<Decision, Rejection> {
    match command {
        MaintenanceCommand::Start { env, notice } => start(state, *env, notice),
        MaintenanceCommand::End { env } => end(state, *env),
    }
}

fn start(state: &State, id: EnvId, notice: &Notice) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let label = state.env_label(id);
    if state.http_routes_of(id).is_empty() {
        let cannot = "show a maintenance page; to stop its processes, run holdfast stop";
        return Err(conflict(label, "without an HTTP route", cannot));
    }
    check_notice(state, id, notice)?;

    let mut events = Vec::new();
    if env.maintenance.as_ref().is_none_or(|current| current.notice != *notice) {
        events.push(Event::Maintenance(MaintenanceEvent::Started { env: id, notice: notice.clone() }));
    }
    Ok(done(events, format!("{label} is in maintenance")).with_env(env.app, id))
}

fn check_notice(state: &State, env: EnvId, notice: &Notice) -> Result<(), Rejection> {
    if !(DurationMs::from_secs(1)..=RETRY_AFTER_MAX).contains(&notice.retry_after) {
        let what = format!("the time {} for Retry-After", notice.retry_after);
        return Err(Rejection::Invalid { what, why: "must be between 1s and 7d" });
    }
    if let Some(message) = &notice.message {
        at_most("characters of a maintenance message", message.chars().count(), MESSAGE_CHARS_MAX)?;
        if message.contains(char::is_control) {
            return Err(Rejection::Invalid {
                what: "the message".to_owned(),
                why: "must be one line of text",
            });
        }
    }

    let Some(page) = &notice.page else { return Ok(()) };
    if page.trim().is_empty() {
        return Err(Rejection::Invalid { what: "the page".to_owned(), why: "is empty" });
    }
    at_most("bytes of a maintenance page", page.len(), PAGE_BYTES_MAX)?;
    if page.contains(|character: char| character.is_control() && !character.is_ascii_whitespace()) {
        return Err(Rejection::Invalid { what: "the page".to_owned(), why: "has control characters" });
    }
    check_room(state, env, page.len())
}

/// Fails if the own pages that are shown at a time would take too much of the plan of edges, or of another's share of it.
fn check_room(state: &State, id: EnvId, bytes: usize) -> Result<(), Rejection> {
    let app = find_env(state, id)?.app;
    let [mut of_previews, mut of_app, mut of_org, mut of_cluster] = [bytes; 4];
    for (other, record) in &state.envs {
        let Some(page) = record.maintenance.as_ref().and_then(|it| it.notice.page.as_ref()) else { continue };
        if *other == id || state.is_deleted(*other) {
            continue;
        }

        of_cluster += page.len();
        if state.org_of(*other) == state.org_of(id) {
            of_org += page.len();
        }
        if record.app == app {
            of_app += page.len();
        }
        if record.app == app && state.is_preview(*other) && state.is_preview(id) {
            of_previews += page.len();
        }
    }

    for (whose, total, pages) in [
        ("the app's previews", of_previews, 2),
        ("the app", of_app, 4),
        ("the org", of_org, 8),
        ("the cluster", of_cluster, 32),
    ] {
        let what = format!("bytes of the maintenance pages of {whose} (--message needs none)");
        at_most(what, total, pages * PAGE_BYTES_MAX)?;
    }
    Ok(())
}

fn end(state: &State, id: EnvId) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let mut events = Vec::new();
    if env.maintenance.is_some() {
        events.push(Event::Maintenance(MaintenanceEvent::Ended { env: id }));
    }
    Ok(done(events, format!("{} is not in maintenance", state.env_label(id))).with_env(env.app, id))
}

impl State {
    /// The command that ends the maintenance of an environment.
    pub fn end_maintenance_command(&self, env: EnvId) -> String {
        let label = self.env_label(env);
        let (app, env) = label.split_once('/').unwrap_or((&label, ""));
        format!("holdfast maintenance off --app {app} --env {env}")
    }

    /// What edges show for each environment that is in maintenance and has routes.
    pub(crate) fn maintenance_plans(&self) -> BTreeMap<EnvId, MaintenancePlan> {
        let mut plans = BTreeMap::new();
        for (id, env) in &self.envs {
            if let Some(maintenance) = &env.maintenance
                && self.routes_of(*id).next().is_some()
            {
                plans.insert(*id, MaintenancePlan { notice: maintenance.notice.clone(), key_hash: None });
            }
        }
        plans
    }

    fn http_routes_of(&self, env: EnvId) -> Vec<RouteId> {
        let routes = self.routes_of(env).filter(|(_, route)| route.matches.mode() == RouteMode::Http);
        routes.map(|(id, _)| id).collect()
    }

    pub(crate) fn apply_maintenance(&mut self, envelope: &Envelope, id: EnvId, event: MaintenanceEvent) {
        self.with_env(id, envelope, |env| {
            env.sequence = envelope.sequence;
            env.maintenance = match (event, env.maintenance.take()) {
                (MaintenanceEvent::Ended { .. }, _) => None,
                (MaintenanceEvent::Started { notice, .. }, Some(current)) => {
                    Some(Maintenance { notice, ..current })
                }
                (MaintenanceEvent::Started { notice, .. }, None) => {
                    Some(Maintenance { notice, event: envelope.id, since: envelope.at, by: envelope.actor })
                }
            };
        });

        // The routes are active again when every edge has the change. Commands wait for that.
        let generation = self.generation_of(envelope.id);
        self.edge_generation = generation;
        for route in self.http_routes_of(id) {
            let Some(route) = self.routes.get_mut(&route) else { continue };
            route.transition_to(RouteState::Updating);
            route.routed = generation;
        }
    }
}
