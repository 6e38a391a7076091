//! The scope of everything that events are about. The state forgets what is deleted, but its events stay in the log, and
//! only those with a role there may read them.

use crate::{
    compat,
    config::ConfigEvent,
    event::{Event, Subject},
    runs::{NewRun, RunEvent},
};
use holdfast_types::RoleScope;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The scope of each org, app, environment, release, deploy, instance, route and namespace that ever existed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SubjectScopes(OrdMap<Subject, Arc<RoleScope>>);

impl SubjectScopes {
    /// The scope of a subject, if it is of one of these kinds.
    pub fn of(&self, subject: Subject) -> Option<&RoleScope> {
        self.0.get(&subject).map(Arc::as_ref)
    }

    /// Records what an event creates.
    pub(crate) fn apply(&mut self, event: &Event) -> Option<()> {
        let org = |org| self.of(Subject::Org(org))?.org().cloned();
        let scope: Arc<RoleScope> = match event {
            Event::OrgCreated { name, .. } => RoleScope::Org(name.clone()).into(),
            Event::AppCreated { org: id, name, .. } => RoleScope::App(org(*id)?, name.clone()).into(),
            Event::EnvironmentCreated { app, name, .. } => {
                let RoleScope::App(org, app) = self.of(Subject::App(*app))? else { return None };
                RoleScope::Env(org.clone(), app.clone(), name.clone()).into()
            }
            Event::Config(ConfigEvent::NamespaceCreated { org: id, path, .. }) => {
                RoleScope::Namespace(org(*id)?, path.clone()).into()
            }
            Event::DeployStarted { env, .. }
            | Event::InstanceAllocated { env, .. }
            | Event::Run(
                RunEvent::Created { new: NewRun { env, .. }, .. }
                | RunEvent::Missed { new: NewRun { env, .. }, .. },
            )
            | Event::RouteRequested { env, .. } => Arc::clone(self.0.get(&Subject::Environment(*env))?),
            _ => Arc::clone(self.0.get(&Subject::Environment(compat::created_release_env(event)?))?),
        };
        self.0.insert(event.subject(), scope);
        Some(())
    }
}
