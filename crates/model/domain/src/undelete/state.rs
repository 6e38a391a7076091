//! What is kept of deleted environments and volumes, and what events do to it.

use super::{KeptId, UndeleteEvent};
use crate::{
    certificates::Stored,
    event::{Actor, Envelope, Event, Role, Subject},
    git::Connection,
    lifetimes::Lifetime,
    routes::owners::Grant,
    state::{Deploy, State},
};
use holdfast_types::{
    AppId, DeployId, DurationMs, EnvId, HostPattern, Name, OrgId, ReleaseId, Timestamp, VolumeId,
    manifest::Route, plan::RouteMatch,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A deleted environment or volume that can be brought back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub org: OrgId,
    /// The time of its deletion.
    pub deleted: Timestamp,
    /// The time that it has left before it is purged.
    pub lifetime: Lifetime,
    /// Present for an environment.
    pub env: Option<Arc<KeptEnv>>,
}

/// What the deletion of an environment takes out of the state. Its releases, secrets, runs and volumes stay where they are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptEnv {
    /// Whether it was deleted with its app.
    pub with_app: bool,
    /// The release that served, else the one that was tried last.
    pub release: Option<ReleaseId>,
    /// The volumes that had a name and are kept with it, each with that name.
    pub volumes: BTreeMap<VolumeId, String>,
    serving: Option<(DeployId, Arc<Deploy>)>,
    scale: BTreeMap<Name, u32>,
    pub(crate) promoted: Vec<ReleaseId>,
    /// The routes of that release which it had.
    pub(super) routes: BTreeSet<RouteMatch>,
    /// Its grants for the host names that it owned.
    grants: Vec<Grant>,
    /// The uploaded certificates that end when it no longer owns their names.
    certificates: BTreeMap<HostPattern, Stored>,
    pub(super) git: Option<Arc<Connection>>,
    /// The users and tokens that were its operators by a role on less than its org.
    operators: BTreeSet<Actor>,
}

impl State {
    /// Whether an environment is deleted, and cannot be brought back.
    pub fn is_purged(&self, env: EnvId) -> bool {
        self.is_deleted(env) && self.kept_env(env).is_none()
    }

    /// What is kept of an environment, if it is deleted and can be brought back.
    pub fn kept_env(&self, env: EnvId) -> Option<&KeptEnv> {
        self.kept.get(&KeptId::Env(env))?.env.as_deref()
    }

    /// The environment itself, or that of the volume.
    pub fn env_of_kept(&self, id: KeptId) -> Option<EnvId> {
        match id {
            KeptId::Env(env) => Some(env),
            KeptId::Volume(volume) => Some(self.volumes.get(volume)?.env),
        }
    }

    /// `APP/ENV` for an environment, and `APP/ENV/NAME` for a volume.
    pub fn kept_label(&self, id: KeptId) -> String {
        match id {
            KeptId::Env(env) => self.env_label(env),
            KeptId::Volume(volume) => match self.volumes.get(volume) {
                Some(volume) => volume.label.clone(),
                None => id.to_string(),
            },
        }
    }

    /// What has to be brought back or purged for a deleted volume: the volume itself, or its environment.
    pub fn keeper_of(&self, volume: VolumeId) -> Option<KeptId> {
        let env = self.volumes.get(volume).filter(|volume| volume.is_kept())?.env;
        [KeptId::Volume(volume), KeptId::Env(env)].into_iter().find(|id| self.kept.contains_key(id))
    }

    /// Whether an actor may bring something back, or purge it if it has that right too.
    ///
    /// Roles are given on names. So a role on the name of a deleted environment counts only if the actor had it at the
    /// deletion: a later one was meant for a new environment.
    pub fn operates_kept(&self, actor: Actor, id: KeptId) -> bool {
        let Some(env) = self.env_of_kept(id) else { return false };
        if !self.has_role(actor, &Role::OPERATORS, self.env_scope(env)) {
            return false;
        }

        let Some(kept) = self.kept_env(env) else { return true };
        self.org_of(env).is_some_and(|org| self.operates_org(actor, org))
            || kept.operators.contains(&self.holder_of(actor))
    }

    /// Applies an event that keeps, purges or restores a deleted app, environment or volume.
    pub(crate) fn apply_undelete(&mut self, envelope: &Envelope, event: &UndeleteEvent) {
        let (_, subject) = event.describe();
        self.set_sequence_of(subject, envelope.sequence);

        match event {
            UndeleteEvent::EnvKept { env, left, with_app } => {
                let Some(mut kept) = self.capture_env(*env) else { return };
                kept.with_app = *with_app;
                kept.volumes = self.keep_volumes_of(*env);
                self.add_kept(envelope, KeptId::Env(*env), *left, Some(Arc::new(kept)));
            }
            UndeleteEvent::VolumeKept { volume, left } => {
                self.keep_volume(*volume);
                self.add_kept(envelope, KeptId::Volume(*volume), *left, None);
            }
            UndeleteEvent::Aged { id, left } => {
                if let Some(kept) = self.kept.get_mut(id) {
                    kept.lifetime = Lifetime::new(envelope, *left);
                }
            }
            UndeleteEvent::Purged { id: KeptId::Volume(volume), .. } => self.purge_volume(envelope, *volume),
            UndeleteEvent::Purged { id: KeptId::Env(env), .. } => {
                self.kept.remove(&KeptId::Env(*env));
                self.purge_volumes_of(envelope, *env);
                self.secrets.bundles.remove(env);
                self.forget_env(*env);
            }
            UndeleteEvent::AppUndeleted { app: id } => {
                if let Some(app) = self.apps.get(id) {
                    self.app_names.insert((app.org, app.name.clone()), *id);
                }
            }
            UndeleteEvent::EnvUndeleted { env, app, name } => self.restore_env(envelope, *env, *app, name),
            UndeleteEvent::VolumeUndeleted { volume, name } => {
                self.kept.remove(&KeptId::Volume(*volume));
                self.restore_volume(envelope, *volume, name);
            }
        }
    }

    /// Notes what another event means to what is kept. Called after the volumes have followed that event.
    pub(crate) fn follow_kept_resources(&mut self, envelope: &Envelope) {
        if self.kept.is_empty() {
            return;
        }

        match &envelope.event {
            Event::EnvironmentDeleted { env, .. } if self.kept_env(*env).is_none() => {
                self.purge_volumes_of(envelope, *env);
            }
            Event::ClockCorrected { to, .. } => {
                for (id, kept) in self.kept.clone() {
                    self.kept.insert(id, Kept { lifetime: kept.lifetime.corrected(*to), ..kept });
                }
            }
            Event::NodeRemoved { node, .. } => {
                for (id, _) in self.kept.clone() {
                    let KeptId::Volume(volume) = id else { continue };
                    if self.volumes.get(volume).is_some_and(|volume| volume.node == *node) {
                        self.purge_volume(envelope, volume);
                    }
                }
            }
            _ => {}
        }
    }

    fn set_sequence_of(&mut self, subject: Subject, sequence: u64) {
        if let Subject::Volume(id) = subject {
            self.volumes.set_sequence(id, sequence);
        } else if let Subject::Environment(id) = subject
            && let Some(env) = self.envs.get_mut(&id)
        {
            Arc::make_mut(env).sequence = sequence;
        } else if let Subject::App(id) = subject
            && let Some(app) = self.apps.get_mut(&id)
        {
            app.sequence = sequence;
        }
    }

    fn add_kept(&mut self, envelope: &Envelope, id: KeptId, left: DurationMs, env: Option<Arc<KeptEnv>>) {
        let Some(org) = self.env_of_kept(id).and_then(|env| self.org_of(env)) else { return };
        self.kept
            .insert(id, Kept { org, deleted: envelope.at, lifetime: Lifetime::new(envelope, left), env });
    }

    fn purge_volume(&mut self, envelope: &Envelope, id: VolumeId) {
        self.kept.remove(&KeptId::Volume(id));
        self.release_kept_volume(envelope, id);
    }

    /// Purges the volumes of an environment, also those that were deleted before it.
    fn purge_volumes_of(&mut self, envelope: &Envelope, env: EnvId) {
        let volumes: Vec<VolumeId> = self.volumes.of_env(env).map(|(id, _)| id).collect();
        for id in volumes {
            self.purge_volume(envelope, id);
        }
    }

    /// Saves the parts of an environment that its deletion is about to remove. The caller adds its volumes.
    fn capture_env(&self, id: EnvId) -> Option<KeptEnv> {
        let env = self.envs.get(&id)?;
        let org = self.org_of(id)?;
        let mut serving = None;
        if let Some(deploy_id) = env.serving
            && let Some(deploy) = self.deploys.get(&deploy_id)
        {
            serving = Some((deploy_id, Arc::clone(deploy)));
        }
        let last_deploy = env.serving.or(env.latest);

        // Only routes that the release declares and the environment still has can come back.
        let declared = self.release_of(last_deploy).into_iter().flat_map(|release| &release.manifest.routes);
        let mut routes: BTreeSet<RouteMatch> = declared.filter_map(Route::key).collect();
        routes.retain(|key| self.routes_of(id).any(|(_, route)| route.matches == *key));

        let mut certificates = BTreeMap::new();
        for ((_, name), stored) in &self.certificates.uploaded {
            if stored.env == Some(id) {
                certificates.insert(name.clone(), stored.clone());
            }
        }

        // Remember who operates this environment without operating its whole org. Their roles refer to the
        // environment by name, and another environment may take that name later.
        let people = self.people.keys().copied().map(Actor::Person);
        let tokens = self.tokens.keys().copied().map(Actor::Token);
        let scope = self.env_scope(id);
        let mut operators = BTreeSet::new();
        for actor in people.chain(tokens) {
            if self.has_role(actor, &Role::OPERATORS, scope.clone()) && !self.operates_org(actor, org) {
                operators.insert(self.holder_of(actor));
            }
        }

        Some(KeptEnv {
            with_app: false,
            release: last_deploy.and_then(|deploy| self.deploys.get(&deploy)).map(|deploy| deploy.release),
            volumes: BTreeMap::new(),
            serving,
            scale: env.scale.clone(),
            promoted: env.promoted.clone(),
            routes,
            grants: self.host_names.grants_of_own_names(id),
            certificates,
            git: self.kept_connection(id),
            operators,
        })
    }

    /// The volumes that are kept of a deleted environment or volume, and that its purge removes.
    pub fn volumes_of_kept(&self, id: KeptId) -> Vec<(VolumeId, &crate::state::Volume)> {
        let Some(env) = self.env_of_kept(id) else { return Vec::new() };
        let mut volumes = Vec::new();
        for (volume_id, volume) in self.volumes.of_env(env) {
            if volume.is_kept() && (id == KeptId::Env(env) || id == KeptId::Volume(volume_id)) {
                volumes.push((volume_id, &**volume));
            }
        }
        volumes
    }

    /// Restores a deleted environment from its saved record, as the environment `name` of `app`.
    fn restore_env(&mut self, envelope: &Envelope, id: EnvId, app: AppId, name: &Name) {
        let Some(Kept { org, env: Some(kept), .. }) = self.kept.remove(&KeptId::Env(id)) else { return };
        let Some(old_env) = self.envs.get(&id).cloned() else { return };

        self.env_names.insert((app, name.clone()), id);
        if let Some((deploy_id, deploy)) = &kept.serving {
            self.deploys.insert(*deploy_id, Arc::clone(deploy));
        }
        self.with_env(id, envelope, |env| {
            env.app = app;
            env.name = name.clone();
            env.serving = kept.serving.as_ref().map(|(deploy, _)| *deploy);
            env.latest = env.serving;
            env.scale = kept.scale.clone();
            env.promoted = kept.promoted.clone();
        });
        // The environment may have moved to a new app. Drop the old app if it is deleted and now has no environments.
        self.forget_app(old_env.app);

        self.restore_volumes(envelope, id);
        if let Some(connection) = kept.git.clone() {
            self.git.insert(id, connection);
        }
        // Skip the task runs that were scheduled for the time in which the environment was deleted.
        self.runs.skip_env_to(id, envelope.at);

        // Restore host name grants and certificates only if the environment has its old name again.
        if *name == old_env.name {
            self.restore_grants(id, &kept.grants);
            self.restore_certificates(envelope, org, id, &kept);
        }

        self.resume_relations(envelope, id);
        self.touch_sleep_plans(envelope, id);
    }

    /// Brings back the volumes that were deleted with an environment, and gives all its volumes its present name.
    fn restore_volumes(&mut self, envelope: &Envelope, env: EnvId) {
        let volumes: Vec<(VolumeId, Name)> =
            self.volumes.of_env(env).map(|(id, volume)| (id, volume.name.clone())).collect();
        for (id, name) in volumes {
            if self.kept.contains_key(&KeptId::Volume(id)) {
                self.relabel_volume(envelope, id);
            } else {
                self.restore_volume(envelope, id, &name);
            }
        }
    }

    /// Restores the certificates of the names that an environment is about to route again.
    fn restore_certificates(&mut self, envelope: &Envelope, org: OrgId, env: EnvId, kept: &KeptEnv) {
        for (name, stored) in &kept.certificates {
            let is_routed = kept.routes.iter().any(|route| route.host().as_ref() == Some(name));
            let is_free = self.host_names.owners_of(name).iter().all(|owner| *owner == env);
            if is_routed && is_free {
                self.certificates.uploaded.entry((org, name.clone())).or_insert_with(|| stored.clone());
                self.edge_generation = self.generation_of(envelope.id);
            }
        }
    }
}
