//! The roles that a deleted app leaves. They wait for an undelete, and [end](crate::ended_rights) when none can come.

use super::{KeptId, UndeleteEvent};
use crate::{
    decide::{Context, Decision, applied},
    ended_rights::RightsEvent,
    event::{Actor, Envelope, Event, Subject},
    feature_gates::Feature,
    state::State,
};
use holdfast_types::{AppId, Name, OrgId};
use std::collections::BTreeSet;

/// Adds to a decision the end of the roles on each app that it purges, or whose name it gives to a new app.
pub(crate) fn end_roles_on_apps(state: &State, decision: &mut Decision, context: &Context) {
    if !state.supports(Feature::V1_2) {
        return;
    }

    let mut reused = Vec::new();
    let mut removed = BTreeSet::new();
    for event in &decision.events {
        match event {
            Event::AppCreated { org, name, .. } => reused.push((*org, name.clone())),
            Event::AppDeleted { app, .. } => removed.extend(state.app_key(*app)),
            Event::Undelete(UndeleteEvent::Purged { id: KeptId::Env(env), .. }) => {
                removed.extend(state.envs.get(env).and_then(|env| state.app_key(env.app)));
            }
            _ => {}
        }
    }

    let creator = state.holder_of(context.actor);
    for key in reused {
        if state.left_roles.get(&key).is_some_and(|roles| roles.iter().any(|(holder, _)| *holder != creator))
        {
            decision.done.summary += &format!("; the roles on the earlier app {} have ended", key.1);
            let (org, app) = key;
            decision
                .events
                .insert(0, Event::Rights(RightsEvent::AppRolesEnded { org, app, except: Some(creator) }));
        }
    }

    if removed.is_empty() {
        return;
    }
    let after = applied(state, &decision.events, context);
    for key in removed.into_iter().filter(|key| after.left_roles.contains_key(key) && !after.keeps_app(key)) {
        decision.done.summary += &format!("; the roles on {} have ended", key.1);
        let (org, app) = key;
        decision.events.push(Event::Rights(RightsEvent::AppRolesEnded { org, app, except: None }));
    }
}

impl State {
    fn app_key(&self, app: AppId) -> Option<(OrgId, Name)> {
        self.apps.get(&app).map(|app| (app.org, app.name.clone()))
    }

    /// Whether an app of this name can still be brought back.
    fn keeps_app(&self, key: &(OrgId, Name)) -> bool {
        self.kept.keys().any(|id| {
            matches!(id, KeptId::Env(env) if self.envs.get(env).and_then(|env| self.app_key(env.app)).as_ref() == Some(key))
        })
    }

    /// Notes the roles that a deleted app leaves. Called before the event is applied, which may forget the app.
    pub(crate) fn follow_left_roles(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::AppDeleted { app, .. } => {
                let (Some(key), Some(scope)) = (self.app_key(*app), self.subject_scope(Subject::App(*app)))
                else {
                    return;
                };
                let people = self.people.iter().map(|(id, person)| (Actor::Person(*id), &person.granted));
                let tokens =
                    self.tokens.iter().filter(|(_, token)| !token.dead && token.connection.is_none());

                let mut roles = BTreeSet::new();
                for (holder, granted) in
                    people.chain(tokens.map(|(id, token)| (Actor::Token(*id), &token.granted)))
                {
                    roles.extend(
                        granted.roles.keys().filter(|on| scope.contains(on)).map(|on| (holder, on.clone())),
                    );
                }
                if !roles.is_empty() {
                    self.left_roles.insert(key, roles);
                }
            }
            Event::AppCreated { org, name, .. } => drop(self.left_roles.remove(&(*org, name.clone()))),
            Event::Undelete(UndeleteEvent::AppUndeleted { app }) => {
                self.app_key(*app).and_then(|key| self.left_roles.remove(&key));
            }
            _ => {}
        }
    }
}
