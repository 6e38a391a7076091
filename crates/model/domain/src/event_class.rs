//! What each event means for quotas, for allowances and for the list of activity.
//!
//! No `match` here has an arm for "all others". So a new event does not compile until it has its answer to all three.

use crate::{
    certificates::{Age, CertificateEvent},
    config::ConfigEvent,
    deploys::stops::StopEvent,
    event::{DeployKind, Event},
    git::{GitChange, GitEvent},
    images::ImageEvent,
    incidents::IncidentChange,
    log_backups::BackupNote,
    maintenance::MaintenanceEvent,
    network::overlay::OverlayEvent,
    node_loss::SchedulerEvent,
    nodes::access::NodeEvent,
    registries::RegistryEvent,
    routes::owners::GrantEvent,
    runs::RunEvent,
    secret_versions::{SecretEvent, VersionDetails},
    state::State,
    undelete::UndeleteEvent,
    upgrades::UpgradeEvent,
    users::second_factor::SecondFactorEvent,
    volumes::{PointChange, VolumeChange, VolumeEvent, moves::MoveChange, standby::PairChange},
    webhooks::WebhookEvent,
};
use holdfast_types::{
    EnvId, NamespaceId, NamespacePath, OrgId, VolumeId,
    plan::Change,
    volume::{Condition, Task},
};
use serde::{Deserialize, Serialize};

/// What an event means.
#[derive(Clone, Copy)]
pub(crate) struct Class<'a> {
    /// The environment that may declare more afterwards, so that its quotas are checked.
    pub(crate) claim: Option<EnvOf>,
    pub(crate) charge: Charge<'a>,
    /// How the activity lists the event if a user or a token has caused it.
    pub(crate) rank: Rank,
    /// Whether the activity lists the event also if Holdfast itself has caused it.
    pub(crate) is_notable: bool,
    pub(crate) lifecycle: Option<Lifecycle>,
}

/// How an event names its environment.
#[derive(Clone, Copy)]
pub(crate) enum EnvOf {
    Itself(EnvId),
    Volume(VolumeId),
    /// The environment that the push with this number, of this connected environment, is built for.
    Push(EnvId, u64),
}

/// The allowance that an event is charged to.
#[derive(Clone, Copy)]
pub(crate) enum Charge<'a> {
    Free,
    /// The event is free if it is small, as all are that stop or delete something. Otherwise it is of [`Kind::Other`].
    BySize,
    To(Kind, Payer<'a>),
}

/// What an allowance is for. Each kind has its own, so that a loop of deploys does not prevent a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// Deploys of a manifest, and the bytes of their releases.
    Releases,
    /// Rollbacks of releases and of secrets.
    Rollbacks,
    /// Restarts, also those that roll out secrets, and changes of scale or of memory caps.
    Restarts,
    /// Versions of secrets.
    Secrets,
    /// Runs of tasks that users start.
    Runs,
    /// New volumes, restores, snapshots, backups and verifications that users ask for.
    Volumes,
    /// Namespaces, values, schemas, changes and comments.
    Config,
    /// Pushed images and their tags.
    Pushes,
    /// New tokens.
    Tokens,
    /// All other events that are not small, such as long lists of roles, rules of routes, and certificates.
    Other,
}

/// What an event names of those who pay for it.
#[derive(Clone, Copy)]
pub(crate) enum Payer<'a> {
    Env(EnvOf),
    Namespace(NamespaceId),
    NewNamespace(OrgId, &'a NamespacePath),
    /// The sender of the command, in this org.
    Sender(OrgId),
}

/// The activity has one entry for each request. This decides which of the request's events that is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rank {
    /// The first event of this rank is the entry.
    Major,
    /// The event is the entry only if its request has caused nothing else.
    Minor,
    /// The event only ever accompanies what a user has asked for.
    Step,
}

/// What an event does to the app, environment or namespace of its scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifecycle {
    /// It is created, brought back or extended.
    InUse,
    Deleted,
}

/// An event that a user asked for, and that takes nothing of a quota.
const MAJOR: Class<'static> =
    Class { claim: None, charge: Charge::BySize, rank: Rank::Major, is_notable: false, lifecycle: None };
const MINOR: Class<'static> = Class { rank: Rank::Minor, ..MAJOR };
const STEP: Class<'static> = Class { rank: Rank::Step, ..MAJOR };
const NOTABLE: Class<'static> = Class { is_notable: true, ..MAJOR };

impl<'a> Class<'a> {
    const fn claims(self, env: EnvOf) -> Self {
        Self { claim: Some(env), ..self }
    }

    const fn charges(self, kind: Kind, payer: Payer<'a>) -> Self {
        Self { charge: Charge::To(kind, payer), ..self }
    }

    const fn charges_env(self, kind: Kind, env: EnvId) -> Self {
        self.charges(kind, Payer::Env(EnvOf::Itself(env)))
    }

    /// The event takes from the quotas of an environment, and from one of its allowances.
    const fn grows_env(self, kind: Kind, env: EnvId) -> Self {
        self.charges_env(kind, env).claims(EnvOf::Itself(env))
    }

    const fn makes(self, lifecycle: Lifecycle) -> Self {
        Self { lifecycle: Some(lifecycle), ..self }
    }
}

impl EnvOf {
    /// The environment, unless the state does not know the volume or the push.
    pub(crate) fn env(self, state: &State) -> Option<EnvId> {
        match self {
            Self::Itself(env) => Some(env),
            Self::Volume(volume) => Some(state.volumes.get(volume)?.env),
            Self::Push(env, push) => Some(state.git.get(&env)?.pushes.get(&push)?.run?.1),
        }
    }
}

impl Event {
    /// Classifies the event for quotas, rate limits and the activity feed.
    ///
    /// The constants set its rank in the feed: `MAJOR` is listed, `MINOR` is listed only if its request did nothing
    /// else, and `STEP` is not listed. `NOTABLE` is listed even if no user caused it.
    pub(crate) fn class(&self) -> Class<'_> {
        match self {
            Self::AppCreated { .. } | Self::EnvironmentCreated { .. } => STEP.makes(Lifecycle::InUse),
            Self::ExpirySet { .. } => MINOR.makes(Lifecycle::InUse),
            Self::AppDeleted { .. } => MAJOR.makes(Lifecycle::Deleted),
            Self::EnvironmentDeleted { .. } => NOTABLE.makes(Lifecycle::Deleted),
            Self::ProjectSet { .. } | Self::RequestHorizonMoved { .. } => STEP,
            // Verdicts are free, because the rate limit is checked before the verdict is added to a command's events.
            Self::RequestDecided { .. } => Class { charge: Charge::Free, ..STEP },

            Self::ReleaseCreated { env, .. } => STEP.charges_env(Kind::Releases, *env),
            Self::ReleaseAvailable { .. } | Self::ReleasePromoted { .. } => STEP,
            Self::ReleaseSuperseded { .. } | Self::ReleaseRolledBack { .. } => STEP,

            Self::DeployStarted { env, kind: DeployKind::Apply, .. } => {
                NOTABLE.grows_env(Kind::Releases, *env)
            }
            Self::DeployStarted { env, kind: DeployKind::Rollback, .. } => {
                NOTABLE.grows_env(Kind::Rollbacks, *env)
            }
            Self::DeployStarted { env, kind: DeployKind::Restart | DeployKind::Secrets, .. }
            | Self::CapSet { env, .. } => NOTABLE.grows_env(Kind::Restarts, *env),
            Self::DeployRolling { .. } | Self::DeployCutOver { .. } | Self::CapAcknowledged { .. } => MAJOR,
            Self::DeploySucceeded { .. } => NOTABLE,
            Self::DeployFailed { .. } => Class { rank: Rank::Minor, ..NOTABLE },
            Self::ScaleSet { env, replicas: 0, .. } => MINOR.claims(EnvOf::Itself(*env)),
            Self::ScaleSet { env, replicas: 1.., .. } => MINOR.grows_env(Kind::Restarts, *env),

            // New instances claim no quota here, because `quotas::admit` checks each of them separately.
            Self::InstanceAllocated { .. } | Self::InstanceDraining { .. } => STEP,
            Self::InstanceReleased { .. } | Self::InstanceLost { .. } => STEP,
            Self::InstanceChanged { change, .. } => class_of_instance_change(change),

            Self::RouteRequested { .. } | Self::RouteValidated { .. } | Self::RouteActivated { .. } => MINOR,
            Self::RouteTargetChanged { .. } | Self::RouteHttpOptionsSet { .. } => MINOR,
            Self::RouteRulesSet { .. } | Self::RouteRemoved { .. } => MINOR,
            Self::Grant(GrantEvent::Given(_) | GrantEvent::Withdrawn { .. }) => MAJOR,

            Self::TokenCreated { org, node, .. } => {
                let is_node_token = node.is_some();
                let class = if is_node_token { STEP } else { MAJOR };
                match org {
                    Some(org) => class.charges(Kind::Tokens, Payer::Sender(*org)),
                    None => class,
                }
            }
            Self::TokenRevoked { .. } | Self::RolesSet { .. } => MAJOR,
            Self::UserAdded { .. } | Self::UserRoleChanged { .. } | Self::UserPasswordChanged { .. } => MAJOR,
            Self::UserLinked { .. } | Self::UserUnlinked { .. } | Self::UserRemoved { .. } => MAJOR,
            Self::OrgCreated { .. } | Self::QuotaSet { .. } | Self::MicrovmsSet { .. } => MAJOR,
            Self::Registry(RegistryEvent::LoggedIn { .. } | RegistryEvent::LoggedOut { .. }) => MAJOR,
            Self::Image(ImageEvent::Pushed { org, .. }) => MAJOR.charges(Kind::Pushes, Payer::Sender(*org)),
            Self::Image(ImageEvent::Removed { .. }) => MAJOR,

            Self::NodeEnrolled { .. } | Self::NodeActivated { .. } | Self::NodeConfigured { .. } => MAJOR,
            Self::NodeDraining { .. } | Self::NodeDisabled { .. } | Self::NodeRemoved { .. } => MAJOR,
            Self::NodeHealthChanged { .. } | Self::Scheduler(SchedulerEvent::AlertRaised { .. }) => NOTABLE,
            Self::Scheduler(SchedulerEvent::AlertCleared { .. } | SchedulerEvent::LossConfirmed { .. }) => {
                MAJOR
            }
            Self::Node(NodeEvent::Revoked { .. } | NodeEvent::JoinLimited { .. }) => MAJOR,
            Self::Overlay(OverlayEvent::Announced { .. } | OverlayEvent::KeyRetired { .. }) => MAJOR,
            Self::Overlay(OverlayEvent::AddressesChanged { .. }) | Self::PrefixesAssigned { .. } => MAJOR,

            Self::ClusterCreated { .. } | Self::ClusterAdopted { .. } | Self::DomainSet { .. } => MAJOR,
            Self::MemberAdmitted { .. } | Self::MemberRemoved { .. } | Self::ActionConfirmed { .. } => MAJOR,
            Self::ClockCorrected { .. } | Self::FormatRaised { .. } => MAJOR,
            Self::Upgrade(UpgradeEvent::Started { .. } | UpgradeEvent::Progressed(_)) => MAJOR,
            Self::Upgrade(UpgradeEvent::Finalised { .. }) => MAJOR,
            Self::BackupStepRecorded { note: BackupNote::Made { .. } | BackupNote::Drilled { .. } } => MAJOR,
            Self::BackupStepRecorded { note: BackupNote::Failed { .. } | BackupNote::Recovered { .. } } => {
                NOTABLE
            }

            Self::Certificate(event) => class_of_certificate(event),
            Self::Config(event) => class_of_config(event),
            Self::Data(_) => NOTABLE,
            Self::Rights(_) | Self::DeployReopens { .. } => STEP,
            Self::Git(event) => class_of_git(event),
            Self::Incident(event) => class_of_incident(&event.change),
            Self::Maintenance(MaintenanceEvent::Started { env, .. }) => MAJOR.charges_env(Kind::Other, *env),
            Self::Maintenance(MaintenanceEvent::Ended { .. }) => MAJOR,
            Self::Run(event) => class_of_run(event),
            Self::SecondFactor(event) => class_of_second_factor(event),
            Self::Secrets(event) => class_of_secrets(event),
            Self::Stop(event) => class_of_stop(event),
            Self::Undelete(event) => class_of_undelete(event),
            Self::Volume(event) => class_of_volume(event),
            Self::Webhook(event) => class_of_webhook(event),
        }
    }
}

const fn class_of_instance_change(change: &Change) -> Class<'static> {
    match change {
        Change::Ended(_) => NOTABLE,
        Change::Preparing
        | Change::Waiting { .. }
        | Change::Booting
        | Change::Ready
        | Change::Unready { .. }
        | Change::Crashed { .. }
        | Change::Failed { .. }
        | Change::Stopped
        | Change::Collected
        | Change::Restarting
        | Change::Finished
        | Change::Wrote(_) => STEP,
    }
}

fn class_of_certificate(event: &CertificateEvent) -> Class<'static> {
    match event {
        CertificateEvent::Scheduled { renewal, .. } if renewal.failure().is_some() => NOTABLE,
        CertificateEvent::Issued { .. }
        | CertificateEvent::Aged { age: Age::Expiring | Age::Expired, .. } => NOTABLE,
        CertificateEvent::Uploaded { .. }
        | CertificateEvent::Deleted { .. }
        | CertificateEvent::Requested { .. }
        | CertificateEvent::Scheduled { .. }
        | CertificateEvent::OrderStored { .. }
        | CertificateEvent::Challenged { .. }
        | CertificateEvent::Aged { age: Age::Valid, .. }
        | CertificateEvent::Dropped { .. }
        | CertificateEvent::AccountStored { .. }
        | CertificateEvent::LimitsUsed { .. }
        | CertificateEvent::ConsoleNamed { .. } => MAJOR,
    }
}

const fn class_of_config(event: &ConfigEvent) -> Class<'_> {
    match event {
        ConfigEvent::NamespaceCreated { org, path, .. } => {
            MAJOR.charges(Kind::Config, Payer::NewNamespace(*org, path)).makes(Lifecycle::InUse)
        }
        ConfigEvent::NamespaceDeleted { .. } => MAJOR.makes(Lifecycle::Deleted),
        ConfigEvent::NamespaceSet { namespace, .. }
        | ConfigEvent::SchemaSet { namespace, .. }
        | ConfigEvent::Written { namespace, .. }
        | ConfigEvent::Drafted { namespace, .. }
        | ConfigEvent::Edited { namespace, .. }
        | ConfigEvent::Commented { namespace, .. } => {
            MAJOR.charges(Kind::Config, Payer::Namespace(*namespace))
        }
        ConfigEvent::RolloutStarted { .. } => MINOR,
        ConfigEvent::Published { break_glass: None, .. }
        | ConfigEvent::Suspended { .. }
        | ConfigEvent::RolloutPaused { why: Some(_), .. }
        | ConfigEvent::RolloutFinished { .. }
        | ConfigEvent::RolloutAborted { .. } => NOTABLE,
        ConfigEvent::Published { break_glass: Some(_), .. }
        | ConfigEvent::Submitted { .. }
        | ConfigEvent::Approved { .. }
        | ConfigEvent::Rejected { .. }
        | ConfigEvent::Reopened { .. }
        | ConfigEvent::Withdrawn { .. }
        | ConfigEvent::Scheduled { .. }
        | ConfigEvent::StagesSet { .. }
        | ConfigEvent::RolloutAdvanced { .. }
        | ConfigEvent::RolloutPaused { why: None, .. }
        | ConfigEvent::Revealed { .. }
        | ConfigEvent::WritersSet { .. } => MAJOR,
    }
}

const fn class_of_git(GitEvent { env, change }: &GitEvent) -> Class<'static> {
    match change {
        GitChange::Pushed { pull: None, .. } => STEP.charges_env(Kind::Runs, *env),
        // Anyone can push to a fork, and must not use up what the branch needs.
        GitChange::Pushed { pull: Some(_), .. } => STEP.charges_env(Kind::Other, *env),
        GitChange::Built { push, .. } => MAJOR.charges(Kind::Releases, Payer::Env(EnvOf::Push(*env, *push))),
        GitChange::Building { .. }
        | GitChange::Held { .. }
        | GitChange::Requested { .. }
        | GitChange::Applied { .. }
        | GitChange::Ended { .. }
        | GitChange::Identified { .. } => STEP,
        GitChange::Connected(_)
        | GitChange::ConnectedWithOptions(_)
        | GitChange::Disconnected
        | GitChange::Paused
        | GitChange::Resumed { .. }
        | GitChange::Fetched { .. }
        | GitChange::Approved { .. }
        | GitChange::Closed { .. }
        | GitChange::Granted { .. }
        | GitChange::GrantRevoked { .. }
        | GitChange::SubmodulesSet { .. } => MAJOR,
    }
}

const fn class_of_incident(change: &IncidentChange) -> Class<'static> {
    match change {
        IncidentChange::Opened(_) | IncidentChange::Reopened(_) | IncidentChange::Closed { .. } => NOTABLE,
        IncidentChange::Silenced { .. } | IncidentChange::SilenceEnded { .. } => MAJOR,
        IncidentChange::Updated { .. } => STEP,
    }
}

const fn class_of_run(event: &RunEvent) -> Class<'static> {
    match event {
        RunEvent::Created { new, .. } => MAJOR.grows_env(Kind::Runs, new.env),
        RunEvent::AlertRaised { .. } => NOTABLE,
        RunEvent::Missed { .. }
        | RunEvent::Withdrawn { .. }
        | RunEvent::Judged { .. }
        | RunEvent::AlertCleared { .. }
        | RunEvent::Limited { .. } => MAJOR,
    }
}

const fn class_of_second_factor(event: &SecondFactorEvent) -> Class<'static> {
    match event {
        SecondFactorEvent::CodeUsed { .. } => STEP,
        SecondFactorEvent::RecoveryCodeUsed { .. } => MINOR,
        SecondFactorEvent::Enabled { .. }
        | SecondFactorEvent::RecoveryCodesRenewed { .. }
        | SecondFactorEvent::Disabled { .. }
        | SecondFactorEvent::Reset { .. }
        | SecondFactorEvent::RequirementSet { .. } => MAJOR,
    }
}

const fn class_of_secrets(event: &SecretEvent) -> Class<'static> {
    match event {
        SecretEvent::KeyMade { .. } | SecretEvent::KeyWrapped { .. } => STEP,
        SecretEvent::VersionMade { env, back_to: Some(_), .. }
        | SecretEvent::VersionMade { env, details: VersionDetails::Rollback { .. }, .. } => {
            MAJOR.charges_env(Kind::Rollbacks, *env)
        }
        SecretEvent::VersionMade { env, .. } => MAJOR.charges_env(Kind::Secrets, *env),
        SecretEvent::RolloutScheduled { .. } | SecretEvent::Revealed { .. } => MAJOR,
    }
}

const fn class_of_stop(event: &StopEvent) -> Class<'static> {
    match event {
        StopEvent::Started { env, .. } => MAJOR.grows_env(Kind::Restarts, *env),
        StopEvent::ScheduleResumed { env, .. } => MAJOR.charges_env(Kind::Restarts, *env),
        StopEvent::Stopped { .. } | StopEvent::SchedulePaused { .. } => MAJOR,
    }
}

const fn class_of_undelete(event: &UndeleteEvent) -> Class<'static> {
    match event {
        UndeleteEvent::EnvKept { .. } | UndeleteEvent::VolumeKept { .. } => STEP,
        UndeleteEvent::Aged { .. } => MAJOR,
        UndeleteEvent::Purged { .. } => NOTABLE,
        UndeleteEvent::AppUndeleted { .. } => MAJOR.makes(Lifecycle::InUse),
        UndeleteEvent::EnvUndeleted { env, .. } => MAJOR.claims(EnvOf::Itself(*env)).makes(Lifecycle::InUse),
        UndeleteEvent::VolumeUndeleted { volume, .. } => MAJOR.claims(EnvOf::Volume(*volume)),
    }
}

/// Classifies a volume event for quotas, rate limits and the activity feed.
fn class_of_volume(event: &VolumeEvent) -> Class<'static> {
    match event {
        VolumeEvent::Created { env, .. } => MAJOR.grows_env(Kind::Volumes, *env),
        VolumeEvent::RestoreStarted { restore, .. } | VolumeEvent::CopyStarted { restore, .. } => {
            MAJOR.grows_env(Kind::Volumes, restore.env)
        }
        VolumeEvent::MoveTargetCreated { restore, .. } => STEP.charges_env(Kind::Volumes, restore.env),
        VolumeEvent::Move { volume, change } => match change {
            MoveChange::Moved | MoveChange::Abandoned(_) => NOTABLE,
            MoveChange::PauseAllowed { .. } => {
                MAJOR.charges(Kind::Volumes, Payer::Env(EnvOf::Volume(*volume)))
            }
            _ => MAJOR,
        },
        VolumeEvent::StandbyCreated { .. } => STEP,
        VolumeEvent::Pair { volume, change } => match change {
            PairChange::PromotionBegan { confirmed: Some(_), .. } => {
                MAJOR.charges(Kind::Volumes, Payer::Env(EnvOf::Volume(*volume)))
            }
            PairChange::Promoted { .. } | PairChange::Abandoned { .. } | PairChange::Demoted(_) => NOTABLE,
            PairChange::Joining | PairChange::Yielded => MINOR,
            _ => MAJOR,
        },
        VolumeEvent::Point { change, .. } => match change {
            PointChange::Skipped { .. } => MAJOR,
            PointChange::Requested { .. } | PointChange::Expired { .. } => STEP,
        },
        VolumeEvent::Resized { volume, .. } => MAJOR.claims(EnvOf::Volume(*volume)),
        VolumeEvent::TaskRequested { volume, task, .. } => {
            let env = EnvOf::Volume(*volume);
            match task {
                // A snapshot counts against the rate limit like the other tasks, and also takes up disk quota.
                Task::Snapshot => MAJOR.charges(Kind::Volumes, Payer::Env(env)).claims(env),
                Task::Backup | Task::Verify => MAJOR.charges(Kind::Volumes, Payer::Env(env)),
                Task::DeleteSnapshot(_) => MAJOR,
            }
        }
        VolumeEvent::Changed { change, .. } => {
            if matches!(change, VolumeChange::Condition(Condition::Failed(_))) { NOTABLE } else { MAJOR }
        }
        VolumeEvent::Deleted { .. } | VolumeEvent::MoveSourceDeleted { .. } => MINOR,
        VolumeEvent::AlertRaised { .. } => NOTABLE,
        VolumeEvent::Attached { .. }
        | VolumeEvent::Fenced { .. }
        | VolumeEvent::StoreSet { .. }
        | VolumeEvent::AlertCleared { .. }
        | VolumeEvent::Queued { .. }
        | VolumeEvent::Trusted { .. }
        | VolumeEvent::ClusterStoreSet { .. }
        | VolumeEvent::RehearsalStarted { .. }
        | VolumeEvent::RepositoriesRemoved { .. } => MAJOR,
    }
}

const fn class_of_webhook(event: &WebhookEvent) -> Class<'static> {
    match event {
        WebhookEvent::Suspended { .. } => NOTABLE,
        WebhookEvent::ChannelLimited { .. } | WebhookEvent::CommitProven { .. } => STEP,
        WebhookEvent::Created { .. }
        | WebhookEvent::KeyChanged { .. }
        | WebhookEvent::Tested { .. }
        | WebhookEvent::Served { .. }
        | WebhookEvent::Retried { .. }
        | WebhookEvent::Deleted { .. }
        | WebhookEvent::ChannelCreated { .. } => MAJOR,
    }
}
