//! Apps. A deleted app or environment is forgotten once nothing of it runs, and it is not kept for an undelete.

use crate::{
    event::{Envelope, Event},
    state::{Org, State},
};
use holdfast_types::{AppId, EnvId, Name, OrgId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    pub org: OrgId,
    /// The name is unique in the org.
    pub name: Name,
    /// The number of events about this app so far.
    pub sequence: u64,
}

impl State {
    pub(crate) fn apply_app(&mut self, envelope: &Envelope) {
        let sequence = envelope.sequence;
        match envelope.event.clone() {
            Event::OrgCreated { org, name } => {
                self.first_org.get_or_insert(org);
                self.org_names.insert(name.clone(), org);
                self.orgs.insert(org, Org { name, sequence });
            }
            Event::AppCreated { app, org, name } => {
                self.app_names.insert((org, name.clone()), app);
                self.apps.insert(app, App { org, name, sequence });
            }
            Event::AppDeleted { app, .. } => self.delete_app(envelope, app),
            Event::QuotaSet { org, app, limits } => self.apply_quota((org, app), limits, sequence),
            Event::MicrovmsSet { org, env, required } => self.apply_microvms(envelope, (org, env), required),
            _ => {}
        }
    }

    /// Frees its name. It stays, with nothing wanted, until its last instance is gone: the plans of agents
    /// still name it.
    pub(crate) fn delete_env(&mut self, envelope: &Envelope, id: EnvId) {
        self.end_relations(envelope, id);
        let Some(env) = self.envs.get(&id) else { return };
        let key = (env.app, env.name.clone());
        if self.env_names.get(&key) == Some(&id) {
            self.env_names.remove(&key);
        }

        let mut deploys = Vec::new();
        self.with_env(id, envelope, |env| {
            deploys.extend([env.latest.take(), env.serving.take(), env.rolling.take()]);
            env.scale.clear();
            env.promoted.clear();
            env.sequence = envelope.sequence;
        });
        for deploy in deploys.into_iter().flatten() {
            self.deploys.remove(&deploy);
        }

        if self.kept_env(id).is_none() {
            self.secrets.bundles.remove(&id);
        }
        self.touch_sleep_plans(envelope, id);
        self.end_grants(envelope, id, |_| true);
        self.forget_env(id);
    }

    fn delete_app(&mut self, envelope: &Envelope, id: AppId) {
        let Some(app) = self.apps.get_mut(&id) else { return };
        app.sequence = envelope.sequence;
        let key = (app.org, app.name.clone());
        if self.app_names.get(&key) == Some(&id) {
            self.app_names.remove(&key);
        }
        self.forget_app(id);
    }

    /// Forgets an environment that was deleted, is not kept, and of which nothing runs.
    pub(crate) fn forget_env(&mut self, id: EnvId) {
        if !self.is_deleted(id) || self.instances_of(id).next().is_some() {
            return;
        }
        let has_build = self.runs.of(id).any(|(run, _)| self.instances.contains_key(&run));
        if has_build || self.kept_env(id).is_some() {
            return;
        }

        self.retire_service_addresses(id);
        let Some(env) = self.envs.remove(&id) else { return };
        for release in &env.releases {
            self.releases.remove(release);
        }
        self.previews.remove(&id);
        self.forget_marks(id);
        self.runs.forget_env(id);
        self.forget_moves(id);

        if let Some(org) = self.apps.get(&env.app).map(|app| app.org) {
            for node in &env.past_hosts {
                self.merge_deleted_exposures(*node, org);
            }
        }
        self.forget_app(env.app);
    }

    /// Forgets an app that was deleted, with the last of its environments.
    pub(crate) fn forget_app(&mut self, id: AppId) {
        let Some(app) = self.apps.get(&id) else { return };
        let is_deleted = self.app_names.get(&(app.org, app.name.clone())) != Some(&id);
        if is_deleted && !self.envs.values().map(Arc::as_ref).any(|env| env.app == id) {
            self.apps.remove(&id);
        }
    }
}
