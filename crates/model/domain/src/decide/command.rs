//! Commands, one variant per resource, and the context in which they are decided.

use crate::{
    apps::AppCommand, certificates::CertificateCommand, cluster::ClusterCommand, config::ConfigCommand,
    deploys::DeployCommand, event::Actor, instances::InstanceCommand, log_backups::BackupNote,
    node_loss::SchedulerCommand, nodes::NodeCommand, registries::RegistryCommand, requests::RequestCommand,
    secrets::SecretsCommand, tokens::TokenCommand, users::UserCommand, webhooks::WebhookCommand,
};
use holdfast_types::{EventId, HostName, RequestId, Timestamp};

/// Everything that can be asked for. Commands are not stored, so their shape may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Access(crate::AccessCommand),
    App(AppCommand),
    /// From the platform: records the result of a backup step.
    Backup(BackupNote),
    Cap(crate::memory_caps::CapCommand),
    Certificate(CertificateCommand),
    Cluster(ClusterCommand),
    Config(ConfigCommand),
    Data(crate::adopted_data::DataCommand),
    Deploy(DeployCommand),
    /// Sets the domain of generated host names.
    Domain(HostName),
    /// Decides an apply, and records the project that it comes from.
    FromProject {
        apply: Box<Command>,
        project: holdfast_types::project::ProjectId,
    },
    Git(crate::git::GitCommand),
    Grant(crate::routes::owners::GrantCommand),
    Image(crate::images::ImageCommand),
    Incident(crate::incidents::IncidentCommand),
    Instance(InstanceCommand),
    Maintenance(crate::maintenance::MaintenanceCommand),
    Microvm(crate::microvms::MicrovmCommand),
    Node(NodeCommand),
    Overlay(crate::network::overlay::OverlayCommand),
    Preview(crate::previews::PreviewCommand),
    Quota(crate::quotas::QuotaCommand),
    Registry(RegistryCommand),
    Request(RequestCommand),
    Run(crate::runs::RunCommand),
    Scheduler(SchedulerCommand),
    SecondFactor(crate::users::second_factor::SecondFactorCommand),
    Secrets(SecretsCommand),
    Token(TokenCommand),
    Undelete(crate::undelete::UndeleteCommand),
    Upgrade(crate::upgrades::UpgradeCommand),
    User(UserCommand),
    Volume(crate::volumes::VolumeCommand),
    Webhook(WebhookCommand),
}

/// What a decision knows besides the state: who, when, and random numbers.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    /// The time of the decision.
    pub now: Timestamp,
    pub actor: Actor,
    /// The event of the state against which the caller was authorized; none for the platform.
    pub judged: Option<EventId>,
    /// The request and the SHA-256 of its body, when it came from outside.
    pub request: Option<(RequestId, [u8; 32])>,
    /// The event a reconciler acts on.
    pub cause: Option<EventId>,
    /// Randomness for fresh ids.
    pub random: u128,
}

impl Context {
    /// Randomness for the `nth` fresh id of this decision. Weyl steps keep them apart.
    pub(crate) const fn random_bits(&self, nth: u64) -> u128 {
        self.random.wrapping_add((nth as u128).wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835))
    }
}
