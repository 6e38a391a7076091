//! The names and scopes of resources of any type, also of deleted ones. Handlers decide which a caller may see.

use crate::events::Visibility;
use holdfast_api::{Code, ResourceRef};
use holdfast_domain::{
    Subject,
    view::{self, Configs, DeployHistory},
};
use holdfast_server_http::{Caller, Http, Result, receipt, refused};
use holdfast_types::{ResourceKind, RoleScope};

/// The state, and views that are at least as new.
pub(crate) struct Catalog {
    pub(crate) visible: Visibility,
    pub(crate) history: DeployHistory,
    pub(crate) configs: Configs,
}

impl Catalog {
    /// Fails if a view is quarantined, because answers would lack what has happened since.
    pub(crate) async fn of(http: &Http, caller: Caller) -> Result<Self> {
        let visible = Visibility::of(http, caller).await?;
        http.core.with_views(|views| {
            match view::NAMES.into_iter().find(|name| views.quarantined(name).is_some()) {
                Some(name) => {
                    Err(refused(Code::Unavailable, format!("the {name} view is quarantined on this server"))
                        .with_hint(format!("holdfast views rebuild {name}")))
                }
                None => {
                    Ok(Self { visible, history: views.deploys().clone(), configs: views.config().clone() })
                }
            }
        })
    }

    /// The scope of a subject; none if it is in no org's scopes, or if the state and the views have forgotten it.
    pub(crate) fn scope(&self, subject: Subject) -> Option<RoleScope> {
        let state = &self.visible.state;
        match subject {
            Subject::Deploy(id) => state.env_scope(self.history.deploys.get(&id)?.env),
            Subject::Change(id) => self.scope(Subject::Namespace(self.configs.changes.get(&id)?.namespace)),
            Subject::Namespace(id) => {
                let namespace = self.configs.namespaces.get(&id)?;
                state.named_namespace_scope(namespace.org, &namespace.path)
            }
            other => state.subject_scope(other),
        }
    }

    /// The name of a subject, or its id if it has none.
    pub(crate) fn name(&self, subject: Subject) -> String {
        self.name_in(subject, None)
    }

    /// The same for a subject that may be forgotten. `recorded` is the scope of one of its events.
    pub(crate) fn name_in(&self, subject: Subject, recorded: Option<&RoleScope>) -> String {
        let state = &self.visible.state;
        let scope = self.scope(subject);
        let name = match (subject, scope.as_ref().or(recorded)) {
            (Subject::Token(id), _) => state.tokens.get(&id).map(|token| token.name.to_string()),
            (Subject::Person(id), _) => state.people.get(&id).map(|person| person.name.to_string()),
            (Subject::Member(id), _) => state.members.get(&id).map(|member| member.name.to_string()),
            (Subject::Change(id), _) => self.configs.changes.get(&id).map(|change| change.title.to_string()),
            (Subject::Instance(id), _) => {
                let task = state.runs.get(id).map(|run| run.of.name.to_string());
                task.or_else(|| state.instances.get(&id).map(|instance| instance.process.to_string()))
            }
            (
                Subject::Environment(_) | Subject::Secrets(_),
                Some(RoleScope::Env(_, app, env) | RoleScope::Preview(_, app, env)),
            ) => Some(format!("{app}/{env}")),
            (_, Some(RoleScope::Org(name) | RoleScope::App(_, name))) => Some(name.to_string()),
            (_, Some(RoleScope::Namespace(_, path))) => Some(path.to_string()),
            _ => None,
        };
        let name = name.or_else(|| self.history.activity.name(subject).map(str::to_owned));
        name.unwrap_or_else(|| receipt::id_of(subject, &state.cluster))
    }

    /// Checks whether the resource that an event is about has been deleted since, or belongs to a deleted environment.
    pub(crate) fn is_deleted(&self, subject: Subject) -> bool {
        let state = &self.visible.state;
        match subject {
            Subject::App(id) => !state.apps.contains_key(&id),
            Subject::Environment(id) | Subject::Secrets(id) => state.is_deleted(id),
            Subject::Release(id) => {
                state.releases.get(&id).is_none_or(|release| state.is_deleted(release.env))
            }
            Subject::Deploy(id) => !self.history.deploys.contains_key(&id),
            Subject::Instance(id) => {
                let run_env = state.runs.get(id).map(|run| run.of.env);
                let instance_env = state.instances.get(&id).map(|instance| instance.env);
                match run_env.or(instance_env) {
                    Some(env) => state.is_deleted(env),
                    None => true,
                }
            }

            Subject::Route(id) => !state.routes.contains_key(&id),
            Subject::Volume(id) => state
                .volumes
                .get(id)
                .is_none_or(|volume| volume.is_gone_or_kept() || state.is_deleted(volume.env)),
            Subject::Node(id) => !state.nodes.contains_key(&id),
            Subject::Member(id) => state.members.get(&id).is_none_or(|member| member.removed.is_some()),
            Subject::Person(id) => state.people.get(&id).is_none_or(|person| person.removed.is_some()),
            Subject::Namespace(id) => !state.config.namespaces.contains_key(&id),
            Subject::Webhook(id) => !state.webhooks.all.contains_key(&id),

            // These never count as deleted.
            Subject::Cluster
            | Subject::Org(_)
            | Subject::Token(_)
            | Subject::Request(_)
            | Subject::Change(_) => false,
        }
    }

    pub(crate) fn resource(&self, subject: Subject) -> ResourceRef {
        self.resource_in(subject, None)
    }

    /// A subject that may be forgotten. `recorded` is the scope of one of its events.
    pub(crate) fn resource_in(&self, subject: Subject, recorded: Option<&RoleScope>) -> ResourceRef {
        let state = &self.visible.state;
        let id = receipt::id_of(subject, &state.cluster);
        let kind = match subject {
            Subject::Instance(id) if state.runs.get(id).is_some() => ResourceKind::Run,
            Subject::Webhook(id) if state.webhooks.all.get(&id).is_some_and(|it| it.channel.is_some()) => {
                ResourceKind::Channel
            }
            _ => subject.kind(),
        };
        let (app, env, namespace) = match self.scope(subject).or_else(|| recorded.cloned()) {
            Some(RoleScope::App(_, app)) => (Some(app), None, None),
            Some(RoleScope::Env(_, app, env) | RoleScope::Preview(_, app, env)) => {
                (Some(app), Some(env), None)
            }
            Some(RoleScope::Namespace(_, path)) => (None, None, Some(path)),
            _ => (None, None, None),
        };
        let name = self.name_in(subject, recorded);
        let deleted = self.is_deleted(subject);
        ResourceRef { kind, id, name, app, env, namespace, deleted }
    }
}
