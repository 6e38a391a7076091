//! The decision state: the least that commands are decided against and plans are made from.
//!
//! It is a fold over all events and total: [`State::apply`] cannot fail, because what could not be
//! applied is never written. The maps are persistent trees with shared nodes, so a clone costs
//! nothing and can be kept, read or written out elsewhere while the writer goes on.
//!
//! Invariants, decided before an event is written:
//! - `memory_is_never_oversubscribed`: a node's `used` is the sum of the caps placed on it (a hand-over counts once), with
//!   its [pool](crate::sleep) in place of the instances that may sleep, and
//!   never above its capacity. Asserted where it is changed, in production too: a log that breaks it
//!   was not written by this code, and going on would hand out memory that is not there.
//! - a name, a host, a port and a request id are each held by one owner at most.
//! - a generation counts the event that last changed the plan, so it never falls: see [`PlanHistory`].

pub use crate::adopted_data::EnvData;
pub use crate::apps::state::App;
pub use crate::certificates::Certificates;
pub use crate::cluster::adoption::{AdoptedLog, ForeignReason, PlanHistory, PlanOrigin};
pub use crate::cluster::state::MemberState;
pub use crate::config::state::{
    Approval, Change, Config, Entry, EntryContent, Layer, Namespace, Policy, ProposedEdit, Reader,
    ReaderView, Rollout, Schedule, WRITERS, bucket, reached_in,
};
pub use crate::credential_origins::Origin;
pub use crate::deploys::releases::{Release, ReleaseState};
pub use crate::deploys::state::{Deploy, DeployState, Environment, Failure};
pub use crate::instances::state::{CleanExit, Crash, Instance, InstanceState};
pub use crate::instances::volume_handover::Predecessors;
pub use crate::log_backups::{BackupDrilled, BackupFailed, BackupMade, Backups};
pub use crate::memory_caps::Cap;
pub use crate::network::Network;
pub use crate::nodes::access::{Exposure, NodeAccess};
pub use crate::nodes::state::{Node, NodeState};
pub use crate::orgs_and_roles::Granted;
pub use crate::registries::{RegistryLogin, RegistryLogins};
pub use crate::requests::state::{Decided, Requests};
pub use crate::routes::state::{Route, RouteState};
pub use crate::secret_versions::{Bundle, BundleVersion, SecretValue, Secrets};
pub use crate::tokens::{Token, TokenSweep};
pub use crate::users::state::{Holder, Identity, Link, Person, Scope};
pub use crate::volumes::{Volume, Volumes};
pub use crate::webhooks::{Webhook, Webhooks};
pub use crate::{alert_kinds::RaisedAlert, node_loss::Scheduler};

use crate::{
    config::ConfigEvent,
    event::{Actor, Envelope, Event, Role, Subject},
};
use holdfast_types::{
    AppId, DeployId, EnvId, EventId, Generation, InstanceId, Name, NodeId, OrgId, PersonId, ReleaseId,
    RouteId, Timestamp, TokenId, plan::RouteMatch,
};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Org {
    pub name: Name,
    /// The number of events about this org so far.
    pub sequence: u64,
}

/// The state that commands are decided against. Only [`State::apply`] changes it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// The last event applied.
    pub head: EventId,
    /// The log's time: that of the newest event. It never runs back, but when a correction sets it back.
    pub at: Timestamp,
    /// The name that its first event gives it; empty before. A log that was restored or recovered has
    /// another identity since, which only the log itself knows.
    pub cluster: String,
    pub cluster_sequence: u64,
    /// The newest format of events that may be written: every member reads it. See [`holdfast_types::limits::EVENT_FORMAT`].
    pub format: u32,
    pub orgs: OrdMap<OrgId, Org>,
    pub org_names: OrdMap<Name, OrgId>,
    /// The org that the cluster began with.
    pub first_org: Option<OrgId>,
    pub apps: OrdMap<AppId, App>,
    pub app_names: OrdMap<(OrgId, Name), AppId>,
    pub envs: OrdMap<EnvId, Arc<Environment>>,
    pub env_names: OrdMap<(AppId, Name), EnvId>,
    /// The environments that expire.
    pub previews: OrdMap<EnvId, crate::lifetimes::Lifetime>,
    /// The deleted environments and volumes that can be brought back.
    pub kept: OrdMap<crate::undelete::KeptId, crate::undelete::Kept>,
    /// The releases that are kept.
    #[serde(with = "crate::deploys::shared_files")]
    pub releases: OrdMap<ReleaseId, Arc<Release>>,
    /// By org, registries that may be inside a network: an operator has deployed from them.
    pub registries: OrdSet<(OrgId, String)>,
    pub deploys: OrdMap<DeployId, Arc<Deploy>>,
    pub instances: OrdMap<InstanceId, Arc<Instance>>,
    pub env_instances: OrdSet<(EnvId, InstanceId)>,
    /// The part of `env_instances` that may sleep. Without it, placing an instance would read all others of its environment.
    pub env_sleepers: OrdSet<(EnvId, InstanceId)>,
    pub node_instances: OrdSet<(NodeId, InstanceId)>,
    /// Of the instances with volumes that still wait for others to stop.
    pub predecessors: OrdMap<InstanceId, Predecessors>,
    pub routes: OrdMap<RouteId, Route>,
    pub route_keys: OrdMap<RouteMatch, RouteId>,
    pub env_routes: OrdSet<(EnvId, RouteId)>,
    pub host_names: crate::routes::owners::HostNames,
    /// The domain that an operator has set; see [`State::domain`].
    pub app_domain: Option<holdfast_types::HostName>,
    pub nodes: OrdMap<NodeId, Arc<Node>>,
    pub node_names: OrdMap<Name, NodeId>,
    pub node_access: NodeAccess,
    pub network: Network,
    /// Every member there ever was.
    pub members: OrdMap<NodeId, MemberState>,
    pub tokens: OrdMap<TokenId, Token>,
    pub token_hashes: OrdMap<[u8; 32], TokenId>,
    pub token_sweep: TokenSweep,
    pub left_roles: crate::ended_rights::LeftRoles,
    pub people: OrdMap<PersonId, Person>,
    /// The users that were not removed, by name.
    pub person_names: OrdMap<Name, PersonId>,
    /// Those of them that may log in by way of a provider.
    pub identities: OrdMap<Identity, PersonId>,
    /// The orgs that require a second factor for logins by password.
    pub second_factor_orgs: OrdSet<OrgId>,
    pub requests: Requests,
    pub backups: Backups,
    pub upgrades: crate::upgrades::Upgrades,
    pub config: Config,
    pub webhooks: Webhooks,
    pub incidents: crate::incidents::Incidents,
    pub secrets: Secrets,
    /// The logins at image registries.
    pub logins: RegistryLogins,
    /// The images that were pushed to the servers.
    pub images: OrdMap<holdfast_types::registry::Repository, crate::images::AppImages>,
    pub certificates: Certificates,
    pub scheduler: Scheduler,
    pub volumes: Volumes,
    pub runs: crate::runs::Runs,
    /// The environments that follow a branch.
    pub git: OrdMap<EnvId, Arc<crate::git::Connection>>,
    /// The limits of orgs, and of apps by name: deleting an app does not lift them.
    pub quotas: OrdMap<(OrgId, Option<Name>), holdfast_types::quota::Amounts>,
    /// What orgs, apps and environments have used of their allowances, by name.
    pub allowances: crate::allowances::Allowances,
    /// The requirements of orgs, and of environments by name: deleting an environment does not lift them.
    pub microvms: OrdMap<(OrgId, Option<holdfast_types::manifest::EnvLabel>), crate::microvms::Requirement>,
    pub overlay: crate::network::overlay::Overlay,
    /// The event that last changed what edges do.
    pub edge_generation: Generation,
    /// How its generations are counted, and what it has adopted.
    pub plan_history: PlanHistory,
}

impl State {
    /// Applies one event to the state. Events must be applied in order, each exactly once.
    ///
    /// An event about a resource that does not exist is ignored.
    pub fn apply(&mut self, envelope: &Envelope) {
        assert_eq!(envelope.id, self.head.next(), "gapless_order");
        self.head = envelope.id;
        self.at = self.at.max(envelope.at);
        self.plan_history.note_epoch(envelope);

        // These steps need the state as it was before the event, so they run first.
        self.charge_allowances(envelope);
        self.queue_alert(envelope);
        self.apply_scheduler(envelope);
        self.record_recent_change(envelope);
        self.follow_exits(envelope);
        self.follow_left_roles(envelope);

        match &envelope.event {
            Event::Node(event) => self.apply_node_access(envelope, event),
            Event::Config(event) => self.apply_config(envelope, event),
            Event::Webhook(event) => self.webhooks.apply(event, envelope),
            Event::Secrets(event) => self.apply_secrets(envelope, event),
            Event::Registry(event) => self.apply_registry(envelope, event),
            Event::Image(event) => self.apply_image(envelope, event),
            Event::Certificate(event) => self.apply_certificate(envelope, event),
            Event::Grant(event) => self.apply_grant(envelope, event),
            Event::Volume(event) => self.apply_volume(envelope, event),
            Event::Run(event) => self.apply_run(envelope, event),
            Event::Git(event) => self.apply_git(envelope, event),
            Event::Undelete(event) => self.apply_undelete(envelope, event),
            Event::SecondFactor(event) => self.apply_second_factor(envelope, event),
            Event::Rights(event) => self.apply_rights(envelope, event),
            Event::Incident(event) => {
                self.apply_incident(envelope, event);
                self.queue_incident(envelope, event);
            }
            event => self.apply_to(event.subject(), envelope),
        }

        // An event about one resource may have consequences for others.
        self.follow_runs(envelope);
        self.follow_git(envelope);
        self.follow_renames(envelope);
        self.follow_volumes(envelope);
        self.follow_kept_resources(envelope);
        self.follow_job_memory(envelope);
        self.follow_app_names(envelope);
        self.follow_visitors(envelope);
        self.apply_overlay(envelope);
    }

    /// Applies an event that is a variant of [`Event`] itself.
    fn apply_to(&mut self, subject: Subject, envelope: &Envelope) {
        match subject {
            Subject::Cluster => self.apply_cluster(envelope),
            Subject::Org(_) | Subject::App(_) => self.apply_app(envelope),
            Subject::Environment(id) => self.apply_environment(envelope, id),
            Subject::Release(id) => self.apply_release(envelope, id),
            Subject::Deploy(_) => self.apply_deploy(envelope),
            Subject::Instance(id) => self.apply_instance(envelope, id),
            Subject::Route(id) => self.apply_route(envelope, id),
            Subject::Node(id) => self.apply_node(envelope, id),
            Subject::Token(id) => self.apply_token(envelope, id),
            Subject::Request(id) => self.apply_request(envelope, id),
            Subject::Member(id) => self.apply_member(envelope, id),
            Subject::Person(id) => self.apply_person(envelope, id),
            Subject::Namespace(_)
            | Subject::Change(_)
            | Subject::Webhook(_)
            | Subject::Secrets(_)
            | Subject::Volume(_) => {}
        }
    }

    fn apply_config(&mut self, envelope: &Envelope, event: &ConfigEvent) {
        // A namespace has its place before it is deleted, and after it is made.
        let before = self.config.org_and_path(event.namespace());
        self.config.apply(event, envelope);
        if let Some((org, path)) = before.or_else(|| self.config.org_and_path(event.namespace())) {
            self.webhooks.enqueue_matching(org, &path, event.kind(), envelope.id);
        }
    }

    /// Whether anything differs from an earlier state that reconcilers look after: environments, nodes, members,
    /// webhooks, and what is scheduled or goes out in stages; or their time was set back. Most of what is written on some days is values.
    pub fn is_reshaped_from(&self, before: &Self) -> bool {
        let config = &self.config;
        let old = &before.config;
        !(self.envs.ptr_eq(&before.envs)
            && self.edge_generation == before.edge_generation
            && self.nodes.ptr_eq(&before.nodes)
            && self.volumes.stores.ptr_eq(&before.volumes.stores)
            && self.volumes.cluster_store == before.volumes.cluster_store
            && self.members.ptr_eq(&before.members)
            && self.webhooks.all.ptr_eq(&before.webhooks.all)
            && config.due.ptr_eq(&old.due)
            && config.staged.ptr_eq(&old.staged)
            && !self.is_set_back_from(before))
    }

    /// Whether the log's time was set back since an earlier state.
    pub fn is_set_back_from(&self, before: &Self) -> bool {
        self.at < before.at
    }

    /// The place the next event of `subject` takes.
    pub fn next_sequence(&self, subject: Subject) -> u64 {
        let so_far = match subject {
            Subject::Cluster => Some(self.cluster_sequence),
            Subject::Org(id) => self.orgs.get(&id).map(|org| org.sequence),
            Subject::App(id) => self.apps.get(&id).map(|app| app.sequence),
            Subject::Environment(id) => self.envs.get(&id).map(|env| env.sequence),
            Subject::Release(id) => self.releases.get(&id).map(|release| release.sequence),
            Subject::Deploy(id) => self.deploys.get(&id).map(|deploy| deploy.sequence),
            Subject::Instance(id) => {
                self.runs.get(id).map(|run| run.sequence).or_else(|| Some(self.instances.get(&id)?.sequence))
            }
            Subject::Route(id) => self.routes.get(&id).map(|route| route.sequence),
            Subject::Node(id) => self.nodes.get(&id).map(|node| node.sequence),
            Subject::Member(id) => self.members.get(&id).map(|member| member.sequence),
            Subject::Token(id) => self.tokens.get(&id).map(|token| token.sequence),
            Subject::Person(id) => self.people.get(&id).map(|person| person.sequence),
            Subject::Namespace(id) => self.config.namespaces.get(&id).map(|found| found.sequence),
            Subject::Change(id) => self.config.changes.get(&id).map(|change| change.sequence),
            Subject::Webhook(id) => self.webhooks.all.get(&id).map(|webhook| webhook.sequence),
            Subject::Secrets(env) => self.secrets.bundles.get(&env).map(|bundle| bundle.sequence),
            Subject::Volume(id) => self.volumes.get(id).map(|volume| volume.sequence),
            Subject::Request(_) => None,
        };
        so_far.unwrap_or(0) + 1
    }

    /// The instances of an environment, in order of id. Its builds are not among them.
    pub fn instances_of(&self, env: EnvId) -> impl Iterator<Item = (InstanceId, &Arc<Instance>)> {
        let range = (env, InstanceId::from_u128(0))..=(env, InstanceId::from_u128(u128::MAX));
        self.env_instances.range(range).filter_map(|(_, id)| Some((*id, self.instances.get(id)?)))
    }

    /// Those of them that are replicas of processes, and neither runs nor standbys.
    pub fn replicas_of(&self, env: EnvId) -> impl Iterator<Item = (InstanceId, &Arc<Instance>)> {
        self.instances_of(env).filter(|(_, instance)| !instance.is_run && !instance.is_standby)
    }

    /// The instances placed on a node, in order of id.
    pub fn instances_on(&self, node: NodeId) -> impl Iterator<Item = (InstanceId, &Arc<Instance>)> {
        let range = (node, InstanceId::from_u128(0))..=(node, InstanceId::from_u128(u128::MAX));
        self.node_instances.range(range).filter_map(|(_, id)| Some((*id, self.instances.get(id)?)))
    }

    /// The routes of an environment, in order of id.
    pub fn routes_of(&self, env: EnvId) -> impl Iterator<Item = (RouteId, &Route)> {
        let range = (env, RouteId::from_u128(0))..=(env, RouteId::from_u128(u128::MAX));
        self.env_routes.range(range).filter_map(|(_, id)| Some((*id, self.routes.get(id)?)))
    }

    /// The org that an environment belongs to.
    pub fn org_of(&self, env: EnvId) -> Option<OrgId> {
        self.apps.get(&self.envs.get(&env)?.app).map(|app| app.org)
    }

    /// The highest role of a user or a token, on any scope.
    pub(crate) fn role_of(&self, actor: Actor) -> Option<Role> {
        match actor {
            Actor::Person(id) => self.people.get(&id).map(|person| person.role),
            Actor::Token(id) => self.tokens.get(&id).map(|token| token.role),
            Actor::System | Actor::Node(_) => None,
        }
    }

    /// Whether an environment was deleted. It is here only until its last instance is gone, or while it is kept for an
    /// undelete. Another may have its name.
    pub fn is_deleted(&self, id: EnvId) -> bool {
        let Some(env) = self.envs.get(&id) else { return true };
        self.env_names.get(&(env.app, env.name.clone())) != Some(&id)
    }

    /// Whether an environment runs nothing, routes nothing, is about to do neither, and has no secrets or volumes.
    pub fn is_idle(&self, id: EnvId) -> bool {
        self.envs.get(&id).is_none_or(|env| env.serving.is_none() && env.rolling.is_none())
            && self.routes_of(id).next().is_none()
            && !self.secrets.bundles.contains_key(&id)
            && self.guarded_volumes(id).is_empty()
            && !self.instances_of(id).any(|(_, instance)| instance.holds_memory())
    }

    /// Whether an instance has to stop: its environment is deleted, or its node disabled.
    pub fn is_evicted(&self, instance: &Instance) -> bool {
        // What a failed first deploy has left belongs to no release that a stop could scale down.
        let is_stopped_leftover = self.envs.get(&instance.env).is_some_and(|env| {
            !instance.is_run && env.stopped.contains(&instance.process) && self.placed_for(env).is_none()
        });
        self.is_deleted(instance.env) || self.is_disabled(instance.node) || is_stopped_leftover
    }

    /// Names an environment as `app/env`.
    pub fn env_label(&self, id: EnvId) -> String {
        if let Some(env) = self.envs.get(&id)
            && let Some(app) = self.apps.get(&env.app)
        {
            format!("{}/{}", app.name, env.name)
        } else {
            id.to_string()
        }
    }

    /// Whether a route leads to this process, so that its instances matter to edges.
    pub fn is_routed(&self, env: EnvId, process: &Name) -> bool {
        self.routes_of(env).any(|(_, route)| route.leads_to(process))
    }
}
