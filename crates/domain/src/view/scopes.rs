//! The scope of everything that events are about. The state forgets what is deleted, but its events stay in the log, and
//! only those with a role there may read them.

use crate::{
    config::ConfigEvent,
    event::{Event, Subject},
    runs::{Cause, NewRun, RunEvent},
    volumes::VolumeEvent,
};
use holdfast_types::{EnvId, InstanceId, RoleScope};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Scheduled runs of one environment whose scope is known: a week of one each minute. Only these come without end.
pub const SCHEDULED_SCOPES_KEPT: usize = 10_080;

/// The scope of each org, app, environment, release, deploy, instance, route, volume and namespace that ever existed,
/// except for old scheduled runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SubjectScopes {
    all: OrdMap<Subject, Arc<RoleScope>>,
    scheduled: OrdMap<EnvId, OrdSet<InstanceId>>,
}

impl SubjectScopes {
    /// The scope of a subject, if it is of one of these kinds.
    pub fn of(&self, subject: Subject) -> Option<&RoleScope> {
        self.all.get(&subject).map(Arc::as_ref)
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
            Event::ExpirySet { env, .. } => {
                self.of(Subject::Environment(*env))?.clone().into_preview().into()
            }
            Event::Config(ConfigEvent::NamespaceCreated { org: id, path, .. }) => {
                RoleScope::Namespace(org(*id)?, path.clone()).into()
            }
            Event::Volume(VolumeEvent::RestoreStarted { restore, .. }) => {
                Arc::clone(self.all.get(&Subject::Environment(restore.env))?)
            }
            Event::DeployStarted { env, .. }
            | Event::Volume(VolumeEvent::Created { env, .. })
            | Event::InstanceAllocated { env, .. }
            | Event::Run(
                RunEvent::Created { new: NewRun { env, .. }, .. }
                | RunEvent::Missed { new: NewRun { env, .. }, .. },
            )
            | Event::ReleaseCreated { env, .. }
            | Event::RouteRequested { env, .. } => Arc::clone(self.all.get(&Subject::Environment(*env))?),
            _ => return None,
        };
        self.all.insert(event.subject(), scope);
        if let Event::Run(RunEvent::Created { run, new } | RunEvent::Missed { run, new, .. }) = event
            && matches!(new.cause, Cause::Schedule(_))
        {
            let runs = self.scheduled.entry(new.env).or_default();
            runs.insert(*run);
            if runs.len() > SCHEDULED_SCOPES_KEPT {
                self.all.remove(&Subject::Instance(runs.remove_min()?));
            }
        }
        Some(())
    }
}
