//! Events: what happened, in the past tense.
//!
//! Only a release freezes the stored form. From then on a variant keeps its shape and its position, which is its number
//! in the stored form, and a new variant is appended behind a [`Feature`](crate::Feature).

use crate::{
    certificates::CertificateEvent,
    config::ConfigEvent,
    confirmation::Confirmed,
    deploys::{DeployFailure, stops::StopEvent},
    log_backups::BackupNote,
    node_loss::SchedulerEvent,
    nodes::{NodeHealth, access::NodeEvent},
    registries::RegistryEvent,
    requests::Verdict,
    secret_versions::SecretEvent,
    state::{AdoptedLog, Holder, Identity},
    volumes::VolumeEvent,
    webhooks::WebhookEvent,
};
use holdfast_types::{
    AppId, ChangeId, DeployId, EnvId, Epoch, EventId, InstanceId, Labels, Name, NamespaceId, NodeId, OrgId,
    PersonId, ReleaseId, RequestId, ResourceKind, RouteId, Timestamp, TokenId, VolumeId, WebhookId,
    manifest::{HttpOptions, Manifest, ProxyProtocol},
    network::{IpPrefix, Ranges},
    plan::{Capacity, Change, NodeRole, RouteMatch},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, net::Ipv6Addr};

pub use crate::users::second_factor::SecondFactorEvent;

/// An event and what is known about it. `id` and `epoch` come from the log, the rest is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The position of the event in the log.
    pub id: EventId,
    /// The authority that wrote it.
    pub epoch: Epoch,
    /// When, by the log's time: what a majority of clocks said, and never before the event before it. Only a
    /// correction sets that back; it has the time that it sets.
    pub at: Timestamp,
    pub actor: Actor,
    /// The request that caused it, if there was one.
    pub request: Option<RequestId>,
    /// The event that made a reconciler act, if one did.
    pub cause: Option<EventId>,
    /// The event's position among the events of its subject: 1, 2, 3, …
    pub sequence: u64,
    /// The org, app, environment or namespace that the event is about, which decides who may read it. Events of users,
    /// webhooks and the cluster have none. [`crate::State::record`] sets it.
    pub scope: Option<holdfast_types::RoleScope>,
    pub event: Event,
}

/// The sender of a command, and so the cause of its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Actor {
    /// The platform itself: a reconciler, or the first start.
    System,
    /// The holder of this token.
    Token(TokenId),
    /// A node, by its own credential.
    Node(NodeId),
    /// A user with a session.
    Person(PersonId),
}

impl Actor {
    /// The aggregate that stands for it.
    const fn subject(self) -> Subject {
        match self {
            Self::System => Subject::Cluster,
            Self::Token(id) => Subject::Token(id),
            Self::Node(id) => Subject::Node(id),
            Self::Person(id) => Subject::Person(id),
        }
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::System => f.write_str("system"),
            Self::Token(id) => id.fmt(f),
            Self::Node(id) => id.fmt(f),
            Self::Person(id) => id.fmt(f),
        }
    }
}

/// Roles of users and tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// An owner has every permission.
    Owner,
    /// A viewer only reads.
    Viewer,
    /// Enrols one node, once; admits no member.
    Join,
    /// The credential of a node.
    Node,
    /// Admits one member of the cluster, once.
    MemberJoin,
    /// Everything but owners and new servers.
    Admin,
    /// Apps, nodes and guarded acts.
    Operator,
    /// A developer works on apps.
    Developer,
    /// Reads what is done and by whom.
    Auditor,
    /// Visits the routes that have a login, and reads nothing.
    Visitor,
}

impl Role {
    /// Roles that may work on the machines.
    pub const OPERATORS: [Self; 3] = [Self::Owner, Self::Admin, Self::Operator];
    /// The roles of users and programs, from most to fewest permissions.
    pub const PEOPLE: [Self; 7] = [
        Self::Owner,
        Self::Admin,
        Self::Operator,
        Self::Developer,
        Self::Viewer,
        Self::Auditor,
        Self::Visitor,
    ];
    /// Those of them that may read what is in their scope.
    pub const READERS: [Self; 6] =
        [Self::Owner, Self::Admin, Self::Operator, Self::Developer, Self::Viewer, Self::Auditor];

    /// Whether this role has every permission of another role of users.
    pub fn covers(self, other: Self) -> bool {
        if other == Self::Auditor {
            return matches!(self, Self::Owner | Self::Admin | Self::Auditor);
        }
        match (self.rank(), other.rank()) {
            (Some(own_rank), Some(other_rank)) => own_rank <= other_rank,
            _ => false,
        }
    }

    /// The position of a role in [`Self::PEOPLE`].
    fn rank(self) -> Option<usize> {
        Self::PEOPLE.iter().position(|role| *role == self)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The role on each scope.
pub type Roles = std::collections::BTreeMap<holdfast_types::RoleScope, Role>;

/// The aggregate an event belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    Cluster,
    Org(OrgId),
    App(AppId),
    Environment(EnvId),
    Release(ReleaseId),
    Deploy(DeployId),
    Instance(InstanceId),
    Route(RouteId),
    Node(NodeId),
    Token(TokenId),
    Request(RequestId),
    Member(NodeId),
    Person(PersonId),
    Namespace(NamespaceId),
    Change(ChangeId),
    Webhook(WebhookId),
    /// The secrets of this environment.
    Secrets(EnvId),
    Volume(VolumeId),
}

impl Subject {
    pub const fn kind(self) -> ResourceKind {
        match self {
            Self::Cluster => ResourceKind::Cluster,
            Self::Org(_) => ResourceKind::Org,
            Self::App(_) => ResourceKind::App,
            Self::Environment(_) => ResourceKind::Environment,
            Self::Release(_) => ResourceKind::Release,
            Self::Deploy(_) => ResourceKind::Deploy,
            Self::Instance(_) => ResourceKind::Instance,
            Self::Route(_) => ResourceKind::Route,
            Self::Node(_) => ResourceKind::Node,
            Self::Member(_) => ResourceKind::Member,
            Self::Token(_) => ResourceKind::Token,
            Self::Person(_) => ResourceKind::Person,
            Self::Namespace(_) => ResourceKind::Namespace,
            Self::Change(_) => ResourceKind::Change,
            Self::Volume(_) => ResourceKind::Volume,
            Self::Webhook(_) => ResourceKind::Webhook,
            Self::Secrets(_) => ResourceKind::Secrets,
            Self::Request(_) => ResourceKind::Request,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The log got its first event; `cluster` tells this log from all others.
    ClusterCreated {
        cluster: String,
    },
    OrgCreated {
        org: OrgId,
        name: Name,
    },
    AppCreated {
        app: AppId,
        org: OrgId,
        name: Name,
    },
    EnvironmentCreated {
        env: EnvId,
        app: AppId,
        name: Name,
    },
    /// A canonical manifest, with a pinned image for each process and task. `content` is the SHA-256 of both.
    ReleaseCreated {
        release: ReleaseId,
        env: EnvId,
        number: u32,
        #[serde(with = "crate::codec::as_text")]
        manifest: Box<Manifest>,
        #[serde(with = "crate::codec::as_text")]
        images: holdfast_types::image::Pins,
        content: [u8; 32],
    },
    /// The images are pinned, so the release can be deployed.
    ReleaseAvailable {
        release: ReleaseId,
    },
    /// The release serves from now on.
    ReleasePromoted {
        release: ReleaseId,
    },
    /// A later release serves.
    ReleaseSuperseded {
        release: ReleaseId,
    },
    /// An earlier release serves again.
    ReleaseRolledBack {
        release: ReleaseId,
    },
    DeployStarted {
        deploy: DeployId,
        env: EnvId,
        release: ReleaseId,
        kind: DeployKind,
        deadline: Timestamp,
        attempts: u32,
        /// The process that a restart replaces, if it does not replace all.
        only: Option<Name>,
    },
    /// The first instances of the deploy are being placed.
    DeployRolling {
        deploy: DeployId,
    },
    /// All its instances serve.
    DeployCutOver {
        deploy: DeployId,
    },
    /// Edges let go of what was there before.
    DeploySucceeded {
        deploy: DeployId,
    },
    /// The deploy was given up.
    DeployFailed {
        deploy: DeployId,
        failure: DeployFailure,
    },
    /// The number of instances of a process was set.
    ScaleSet {
        env: EnvId,
        process: Name,
        replicas: u32,
    },
    /// An instance was placed on a node.
    InstanceAllocated {
        instance: InstanceId,
        env: EnvId,
        process: Name,
        release: ReleaseId,
        deploy: DeployId,
        node: NodeId,
        address: Ipv6Addr,
    },
    /// An agent saw a change. `report` is the agent's own count for the instance.
    InstanceChanged {
        instance: InstanceId,
        report: u64,
        seen: Timestamp,
        change: Change,
    },
    /// No new connection is to reach it.
    InstanceDraining {
        instance: InstanceId,
    },
    /// No edge sends to it any more, or the wait for that is over: it may be stopped.
    InstanceReleased {
        instance: InstanceId,
        forced: bool,
    },
    /// The instance's node was lost. The instance is replaced and, should the node return, stopped there.
    InstanceLost {
        instance: InstanceId,
    },
    /// A redirect has neither a process nor a port; its rules follow.
    RouteRequested {
        route: RouteId,
        env: EnvId,
        matches: RouteMatch,
        process: Option<Name>,
        port: Option<Name>,
        proxy_protocol: ProxyProtocol,
    },
    /// No other environment has its name or port.
    RouteValidated {
        route: RouteId,
    },
    /// Every edge has it.
    RouteActivated {
        route: RouteId,
    },
    /// The route leads to another process or port.
    RouteTargetChanged {
        route: RouteId,
        process: Name,
        port: Name,
        proxy_protocol: ProxyProtocol,
    },
    /// The name or port of the route is free again.
    RouteRemoved {
        route: RouteId,
    },
    /// A node joined with the token `join`.
    NodeEnrolled {
        node: NodeId,
        name: Name,
        roles: BTreeSet<NodeRole>,
        capacity: Capacity,
        prefix: Ipv6Addr,
        join: TokenId,
    },
    /// The node takes instances.
    NodeActivated {
        node: NodeId,
    },
    /// The node takes no new instances, and the present ones move away.
    NodeDraining {
        node: NodeId,
    },
    /// The leases of the node stopped or came back.
    NodeHealthChanged {
        node: NodeId,
        health: NodeHealth,
    },
    /// `hash` is the SHA-256 of the secret; the secret itself is not stored.
    TokenCreated {
        token: TokenId,
        org: Option<OrgId>,
        name: Name,
        role: Role,
        node: Option<NodeId>,
        /// The user that the token belongs to, or the scopes of a program.
        holder: Option<Holder>,
        hash: [u8; 32],
        expires: Option<Timestamp>,
    },
    /// The token stops working immediately.
    TokenRevoked {
        token: TokenId,
    },
    /// `body` is the SHA-256 of what was asked, so that a reused id with another body is noticed.
    RequestDecided {
        request: RequestId,
        principal: Actor,
        body: [u8; 32],
        verdict: Verdict,
    },
    /// Requests born before `to` are refused from now on, and their verdicts may be forgotten.
    RequestHorizonMoved {
        to: Timestamp,
    },
    /// A node got a copy of the log. `join` is the token it came with; the first member has none.
    MemberAdmitted {
        node: NodeId,
        name: Name,
        peer: String,
        api: String,
        votes: bool,
        join: Option<TokenId>,
    },
    /// The member was removed. Its id is never used again.
    MemberRemoved {
        node: NodeId,
        confirmed: Confirmed,
    },
    /// Records a guarded act that changes nothing else in the log.
    ActionConfirmed {
        act: String,
        target: String,
        confirmed: Confirmed,
    },
    /// The result of a step of automatic backups.
    BackupStepRecorded {
        note: BackupNote,
    },
    /// The log of this identity adopted plans that nodes have of other logs: its own plans continue them from
    /// this event on. `absent` are instances that were ready in this log and did not run.
    ClusterAdopted {
        cluster: String,
        taken: Vec<AdoptedLog>,
        absent: Vec<InstanceId>,
        confirmed: Confirmed,
    },
    /// A user was added. `hash` is Argon2id over the password; the password itself is not stored.
    UserAdded {
        person: PersonId,
        org: OrgId,
        name: Name,
        role: Role,
        hash: String,
    },
    /// A user got another role.
    UserRoleChanged {
        person: PersonId,
        role: Role,
    },
    /// A user got another password. With an empty `hash`, a grant of roles has ended the password.
    UserPasswordChanged {
        person: PersonId,
        hash: String,
    },
    /// The tokens of the user end too.
    UserRemoved {
        person: PersonId,
    },
    /// The environment's name is free; what it still runs is drained and stopped. Unconfirmed only if it was empty, or
    /// a preview. The volumes of a preview are deleted as its instances stop.
    EnvironmentDeleted {
        env: EnvId,
        org: OrgId,
        confirmed: Option<Confirmed>,
    },
    /// The app's name is free; its environments were deleted just before. Unconfirmed only if it was empty.
    AppDeleted {
        app: AppId,
        org: OrgId,
        confirmed: Option<Confirmed>,
    },
    /// The node takes no instances, routes nothing, and stops what it runs.
    NodeDisabled {
        node: NodeId,
        confirmed: Confirmed,
    },
    /// The node's credential stops working, and its instances are forgotten.
    NodeRemoved {
        node: NodeId,
        confirmed: Confirmed,
    },
    /// An event of configuration.
    Config(ConfigEvent),
    /// The user can log in as this identity of a provider. It replaces an earlier one.
    UserLinked {
        person: PersonId,
        identity: Identity,
    },
    /// A user can no longer log in by way of a provider.
    UserUnlinked {
        person: PersonId,
    },
    Webhook(WebhookEvent),
    Secrets(SecretEvent),
    /// The log's time was `from`, ahead of what clocks say, and goes on at `to`. Requests born before `horizon` are
    /// refused, and so are those of `spent`: their verdicts were forgotten.
    ClockCorrected {
        from: Timestamp,
        to: Timestamp,
        horizon: Timestamp,
        spent: Vec<RequestId>,
    },
    /// Every member reads events of this format: they are written from now on.
    FormatRaised {
        format: u32,
    },
    /// An event of a registry login.
    Registry(RegistryEvent),
    /// An HTTP route got other limits or options.
    RouteHttpOptionsSet {
        route: RouteId,
        #[serde(with = "crate::codec::as_text")]
        http: HttpOptions,
    },
    /// An event of certificates.
    Certificate(CertificateEvent),
    /// A node got these labels, this limit of instances that a drain moves at a time, and this capacity.
    NodeConfigured {
        node: NodeId,
        labels: Labels,
        drain_parallel: u32,
        capacity: Capacity,
    },
    /// An event of the overlay network.
    Overlay(crate::network::overlay::OverlayEvent),
    /// The ranges of the cluster were recorded, and nodes got IPv4 prefixes.
    PrefixesAssigned {
        ranges: Ranges,
        ipv4: Vec<(NodeId, IpPrefix)>,
    },
    /// An event of the scheduler.
    Scheduler(SchedulerEvent),
    /// An event of volumes.
    Volume(VolumeEvent),
    /// A user or a token holds these roles, and no others.
    RolesSet {
        holder: Actor,
        roles: Roles,
    },
    /// An org, or its app of this name, has these limits from now on, and no others.
    QuotaSet {
        org: OrgId,
        app: Option<Name>,
        limits: holdfast_types::quota::Amounts,
    },
    /// An event about the access of a node.
    Node(NodeEvent),
    /// An event of a grant of a host name.
    Grant(crate::routes::owners::GrantEvent),
    /// An event of a run, or the alert of a task.
    Run(crate::runs::RunEvent),
    /// New instances of an org, or of its environment of this name, must run in microVMs, or need not.
    MicrovmsSet {
        org: OrgId,
        env: Option<holdfast_types::manifest::EnvLabel>,
        #[serde(with = "crate::codec::as_text")]
        required: Option<holdfast_types::microvm::MicroVm>,
    },
    /// An event of pushed images.
    Image(crate::images::ImageEvent),
    /// Host names are generated below this domain from now on.
    DomainSet {
        domain: holdfast_types::HostName,
    },
    /// An environment is a preview, and has this much time left.
    ExpirySet {
        env: EnvId,
        left: holdfast_types::DurationMs,
    },
    /// A route has these rules from now on. With a redirect it has no process any more.
    RouteRulesSet {
        route: RouteId,
        #[serde(with = "crate::codec::as_text")]
        rules: holdfast_types::manifest::RouteRules,
    },
    /// Something was stopped or started, or a schedule was paused or resumed.
    Stop(StopEvent),
    /// The file of this project was applied to an environment. Version 1.0 wrote this only for another project than before.
    ProjectSet {
        env: EnvId,
        #[serde(with = "crate::codec::as_text")]
        project: holdfast_types::project::ProjectId,
    },
    /// A process has this memory cap from now on, or again that of its manifest.
    CapSet {
        env: EnvId,
        process: Name,
        cap: Option<crate::memory_caps::Cap>,
    },
    /// The host of an instance applies its lower cap, so the rest of what the instance reserved is free.
    CapAcknowledged {
        instance: InstanceId,
    },
    /// Something has happened to an environment's connection to a branch.
    Git(crate::git::GitEvent),
    /// An event of an upgrade of Holdfast itself.
    Upgrade(crate::upgrades::UpgradeEvent),
    /// Something is kept after its deletion, brought back, or purged.
    Undelete(crate::undelete::UndeleteEvent),
    /// A user's second factor was set up, used or removed, or an org's requirement of one has changed.
    SecondFactor(SecondFactorEvent),
    /// An incident has begun, changed or ended.
    Incident(crate::incidents::IncidentEvent),
    /// An environment was closed to its visitors, or opened again.
    Maintenance(crate::maintenance::MaintenanceEvent),
    /// A volume has adopted data that an app wrote outside of volumes, or that has ended.
    Data(crate::adopted_data::DataEvent),
    /// Tokens or roles end with a user or an app.
    Rights(crate::ended_rights::RightsEvent),
    /// At its cutover, this rollback removes the logins, passwords and allowed ranges that its release lacks.
    DeployReopens {
        deploy: DeployId,
    },
}

impl Event {
    /// The stable name that users and scripts see, as `deploy.started`.
    pub fn kind(&self) -> &'static str {
        self.describe().0
    }

    /// The aggregate that the event belongs to.
    pub fn subject(&self) -> Subject {
        self.describe().1
    }

    /// Whether the event creates an environment, or brings one back.
    pub(crate) const fn adds_environment(&self) -> bool {
        matches!(
            self,
            Self::EnvironmentCreated { .. }
                | Self::Undelete(crate::undelete::UndeleteEvent::EnvUndeleted { .. })
        )
    }

    /// Returns the name of the event's kind, and the resource that the event is about.
    fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::ClusterCreated { .. } => ("cluster.created", Subject::Cluster),
            Self::OrgCreated { org, .. } => ("org.created", Subject::Org(*org)),
            Self::QuotaSet { org, .. } => ("quota.set", Subject::Org(*org)),
            Self::MicrovmsSet { org, required: Some(_), .. } => ("microvms.required", Subject::Org(*org)),
            Self::MicrovmsSet { org, required: None, .. } => ("microvms.cleared", Subject::Org(*org)),
            Self::AppCreated { app, .. } => ("app.created", Subject::App(*app)),
            Self::EnvironmentCreated { env, .. } => ("environment.created", Subject::Environment(*env)),
            Self::ReleaseCreated { release, .. } => ("release.created", Subject::Release(*release)),
            Self::ReleaseAvailable { release } => ("release.available", Subject::Release(*release)),
            Self::ReleasePromoted { release } => ("release.promoted", Subject::Release(*release)),
            Self::ReleaseSuperseded { release } => ("release.superseded", Subject::Release(*release)),
            Self::ReleaseRolledBack { release } => ("release.rolled_back", Subject::Release(*release)),
            Self::DeployStarted { deploy, .. } => ("deploy.started", Subject::Deploy(*deploy)),
            Self::DeployReopens { deploy } => ("deploy.reopens", Subject::Deploy(*deploy)),
            Self::DeployRolling { deploy } => ("deploy.rolling", Subject::Deploy(*deploy)),
            Self::DeployCutOver { deploy } => ("deploy.cut_over", Subject::Deploy(*deploy)),
            Self::DeploySucceeded { deploy } => ("deploy.succeeded", Subject::Deploy(*deploy)),
            Self::DeployFailed { deploy, .. } => ("deploy.failed", Subject::Deploy(*deploy)),
            Self::ExpirySet { env, .. } => ("environment.expiry_set", Subject::Environment(*env)),
            Self::ProjectSet { env, .. } => ("environment.project_set", Subject::Environment(*env)),
            Self::CapSet { env, .. } => ("memory.cap_set", Subject::Environment(*env)),
            Self::CapAcknowledged { instance } => ("memory.cap_acknowledged", Subject::Instance(*instance)),
            Self::ScaleSet { env, .. } => ("scale.set", Subject::Environment(*env)),
            Self::InstanceAllocated { instance, .. } => ("instance.allocated", Subject::Instance(*instance)),
            Self::InstanceChanged { instance, change, .. } => (kind_of(change), Subject::Instance(*instance)),
            Self::InstanceDraining { instance } => ("instance.draining", Subject::Instance(*instance)),
            Self::InstanceReleased { instance, .. } => ("instance.released", Subject::Instance(*instance)),
            Self::InstanceLost { instance } => ("instance.lost", Subject::Instance(*instance)),
            Self::RouteRequested { route, .. } => ("route.requested", Subject::Route(*route)),
            Self::RouteValidated { route } => ("route.validated", Subject::Route(*route)),
            Self::RouteActivated { route } => ("route.activated", Subject::Route(*route)),
            Self::RouteTargetChanged { route, .. } => ("route.target_changed", Subject::Route(*route)),
            Self::RouteHttpOptionsSet { route, .. } => ("route.http_options_set", Subject::Route(*route)),
            Self::RouteRulesSet { route, .. } => ("route.rules_set", Subject::Route(*route)),
            Self::RouteRemoved { route } => ("route.removed", Subject::Route(*route)),
            Self::NodeEnrolled { node, .. } => ("node.enrolled", Subject::Node(*node)),
            Self::NodeActivated { node } => ("node.activated", Subject::Node(*node)),
            Self::NodeConfigured { node, .. } => ("node.configured", Subject::Node(*node)),
            Self::NodeDraining { node } => ("node.draining", Subject::Node(*node)),
            Self::NodeHealthChanged { node, .. } => ("node.health_changed", Subject::Node(*node)),
            Self::TokenCreated { token, .. } => ("token.created", Subject::Token(*token)),
            Self::TokenRevoked { token } => ("token.revoked", Subject::Token(*token)),
            Self::RequestDecided { request, .. } => ("request.decided", Subject::Request(*request)),
            Self::RequestHorizonMoved { .. } => ("request.horizon_moved", Subject::Cluster),
            Self::MemberAdmitted { node, .. } => ("member.admitted", Subject::Member(*node)),
            Self::MemberRemoved { node, .. } => ("member.removed", Subject::Member(*node)),
            Self::ActionConfirmed { .. } => ("action.confirmed", Subject::Cluster),
            Self::BackupStepRecorded { note } => (note.kind(), Subject::Cluster),
            Self::ClusterAdopted { .. } => ("cluster.adopted", Subject::Cluster),
            Self::UserAdded { person, .. } => ("user.added", Subject::Person(*person)),
            Self::UserRoleChanged { person, .. } => ("user.role_changed", Subject::Person(*person)),
            Self::UserPasswordChanged { person, .. } => ("user.password_changed", Subject::Person(*person)),
            Self::UserRemoved { person } => ("user.removed", Subject::Person(*person)),
            Self::EnvironmentDeleted { env, .. } => ("environment.deleted", Subject::Environment(*env)),
            Self::AppDeleted { app, .. } => ("app.deleted", Subject::App(*app)),
            Self::NodeDisabled { node, .. } => ("node.disabled", Subject::Node(*node)),
            Self::NodeRemoved { node, .. } => ("node.removed", Subject::Node(*node)),
            Self::Config(event) => (event.kind(), event.subject()),
            Self::UserLinked { person, .. } => ("user.linked", Subject::Person(*person)),
            Self::UserUnlinked { person } => ("user.unlinked", Subject::Person(*person)),
            Self::Webhook(event) => (event.kind(), Subject::Webhook(event.webhook())),
            Self::Secrets(event) => (event.kind(), event.subject()),
            Self::ClockCorrected { .. } => ("clock.corrected", Subject::Cluster),
            Self::PrefixesAssigned { .. } => ("prefixes.assigned", Subject::Cluster),
            Self::DomainSet { .. } => ("domain.set", Subject::Cluster),
            Self::FormatRaised { .. } => ("format.raised", Subject::Cluster),
            Self::Node(event) => event.describe(),
            Self::Overlay(event) => event.describe(),
            Self::Scheduler(event) => event.describe(),
            Self::Volume(event) => event.describe(),
            Self::RolesSet { holder, .. } => ("roles.set", holder.subject()),
            Self::Grant(event) => event.describe(),
            Self::Run(event) => event.describe(),
            Self::Upgrade(event) => (event.kind(), Subject::Cluster),
            Self::Git(event) => event.describe(),
            Self::Undelete(event) => event.describe(),
            Self::SecondFactor(event) => event.describe(),
            Self::Incident(event) => event.describe(),
            Self::Maintenance(event) => event.describe(),
            Self::Data(event) => event.describe(),
            Self::Rights(event) => event.describe(),
            Self::Stop(event) => event.describe(),
            Self::Image(event) => event.describe(),
            Self::Certificate(event) => (event.kind(), event.subject()),
            Self::Registry(event) => (event.kind(), Subject::Org(event.org())),
        }
    }
}

const fn kind_of(change: &Change) -> &'static str {
    match change {
        Change::Preparing => "instance.preparing",
        Change::Waiting { .. } => "instance.waiting",
        Change::Booting => "instance.booting",
        Change::Ready => "instance.ready",
        Change::Unready { .. } => "instance.unready",
        Change::Crashed { .. } => "instance.crashed",
        Change::Failed { .. } => "instance.failed",
        Change::Stopped => "instance.stopped",
        Change::Collected => "instance.collected",
        Change::Ended(_) => "run.ended",
        Change::Restarting => "instance.restarting",
        Change::Finished => "instance.finished",
        Change::Wrote(_) => "instance.data_found",
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeployKind {
    /// A manifest was applied.
    Apply,
    /// Back to an earlier release.
    Rollback,
    /// The same release again, with fresh instances.
    Restart,
    /// The same release again, with other secrets.
    Secrets,
}
