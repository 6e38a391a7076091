//! The one list of what is wrong with a cluster and its environments (docs/internals/status.md).
//!
//! The server decides what is in the list. `holdfast doctor` and the console's overview print it, in the words of `text`.

mod text;

#[cfg(test)]
mod tests;

use crate::{
    DrainStatus, Durability, NodeRow, NodeState, Problem, Ready, VolumeProblem, memory_caps::MemoryFault,
    upgrades::VersionFault,
};
use holdfast_types::{
    BackupStep, ByteSize, DurationMs, EnvHealth, Epoch, EventId, HostPattern, Name,
    env_fault::{DeployFault, EnvFault},
    manifest::EnvLabel,
    microvm::Support,
    plan::{NoUserNamespaces, NodeRole, Reason},
    run::Outcome,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use text::{FaultText, loss_text};

/// The problems that the caller may see, and the checks that found none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProblemList {
    /// The worst first. Within one severity, causes come before their effects: servers, hosts, then apps.
    pub problems: Vec<ProblemRow>,
    /// How many more problems there are than the list can hold.
    pub omitted: u32,
    /// What was checked and is well.
    pub passed: Vec<Passed>,
    /// The checks for which the caller has no permission.
    pub forbidden: Vec<Check>,
}

/// One problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProblemRow {
    /// How urgent it is.
    pub severity: Severity,
    /// What is wrong.
    pub fault: Fault,
    /// The environments, as `app/env`, that suffer from this fault of a host, link, edge or certificate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub affects: Vec<EnvLabel>,
}

/// How urgent a problem is, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Nothing is broken, and an operator may have chosen this setup. The overview leaves it out.
    Advice,
    /// A change has stalled, or waits for a user.
    Waiting,
    /// Something is broken or at risk.
    Warning,
    /// Something has failed, or serves no one.
    Critical,
}

/// The part of a cluster that a problem belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Check {
    /// Whether the server that a client talks to accepts writes.
    Ready,
    /// The servers.
    Members,
    /// The PostgreSQL database of the log.
    Database,
    /// The backups of the log.
    Backups,
    /// What the loss of a machine would cost.
    Recovery,
    /// The hosts.
    Nodes,
    /// The links between hosts.
    Overlay,
    /// Connections that the firewalls of hosts have refused.
    Firewall,
    /// Which hosts can run microVMs.
    Microvms,
    /// The version of Holdfast.
    Version,
    /// The read views.
    Views,
    /// The verdicts on environments.
    Apps,
    /// The routes at the edges.
    Routes,
    /// The certificates.
    Certificates,
    /// The backup store of volumes.
    Volumes,
    /// The channels that alerts are sent to.
    Alerts,
}

/// What is wrong. A `detail` is an explanation for users, which programs should not parse.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Fault {
    /// A check could not be made.
    Unchecked {
        /// The check.
        check: Check,
        /// The error.
        detail: String,
        /// What to do about the error.
        hint: Option<String>,
    },
    /// The server that the client talks to refuses writes. Clients add this from `/health/ready`.
    NotReady {
        /// The reason.
        detail: String,
        /// What to do about it.
        hint: Option<String>,
    },
    /// The server that the client talks to is ready, with a warning. Clients add this from `/health/ready`.
    ReadyWithWarning {
        /// The warning.
        detail: String,
    },
    /// No leader has a majority.
    NoQuorum,
    /// No server can write to the database of the log.
    NoWriter {
        /// The error of the database, if there is one.
        error: Option<String>,
    },
    /// A server is not well.
    Member {
        /// The server's name.
        name: Name,
        /// What is wrong with it.
        state: MemberFault,
    },
    /// Nodes hold plans of another log.
    NodesApart {
        /// The number of such nodes.
        count: u32,
    },
    /// Acknowledged writes may not survive a failover of the database.
    DatabaseUnprotected {
        /// The database's URL, without its password.
        url: String,
        /// What is known of its standby.
        durability: Durability,
    },
    /// A server does not verify the certificate of the database.
    DatabaseUnverified {
        /// The database's URL, without its password.
        url: String,
    },
    /// The backups of the log are not well.
    LogBackup {
        /// What is wrong with them.
        state: BackupFault,
    },
    /// Something could not be recovered after the loss of a machine.
    Unrecoverable {
        /// What it is.
        problem: VolumeProblem,
        /// All that the loss of a machine would cost. Only the first of these faults has it.
        losses: Option<Vec<String>>,
    },
    /// The backup store of the org is not safe.
    BackupStore {
        /// Why not.
        problem: VolumeProblem,
    },
    /// The org has no channel that gets alerts.
    NoChannel,
    /// Several messages in a row could not be delivered to a channel, so it is only tried now and then.
    ChannelSuspended {
        /// The channel's name.
        name: Name,
        /// Why the last message was not delivered.
        detail: String,
    },
    /// The cluster has no hosts.
    NoHosts {
        /// Whether apps wait for one.
        has_apps: bool,
    },
    /// A host is not well.
    Host {
        /// The host's name.
        name: Name,
        /// What is wrong with it.
        state: NodeFault,
    },
    /// The version of Holdfast needs a decision.
    Version {
        /// What there is to decide.
        state: VersionFault,
    },
    /// A view has stopped following the log.
    ViewQuarantined {
        /// The view's name.
        name: String,
        /// The error.
        detail: String,
    },
    /// An edge cannot open or serve routes.
    RoutesClosed {
        /// The reason.
        detail: String,
    },
    /// A process lacks memory, or has outgrown a fitted cap.
    Memory {
        /// Its environment, as `app/env`.
        env: EnvLabel,
        /// The name of the process.
        process: Name,
        /// What is wrong.
        state: MemoryFault,
    },
    /// The certificate of an app behind a TLS route also covers a host of another environment.
    CertificateCoversOthers {
        /// The route's host.
        host: HostPattern,
        /// The route's environment, as `app/env`.
        env: EnvLabel,
        /// What it covers.
        detail: String,
    },
    /// A certificate is missing, or ends soon.
    Certificate {
        /// The host, or the wildcard that covers it.
        name: HostPattern,
        /// What is wrong with the certificate.
        state: CertificateFault,
        /// Why the last order failed.
        error: Option<String>,
    },
    /// A host or link is not well, as the verdicts on environments know it.
    Infrastructure {
        /// The reason of those verdicts.
        fault: EnvFault,
    },
    /// An environment is not well.
    Environment {
        /// The environment, as `app/env`.
        env: EnvLabel,
        /// The verdict that this fault alone would lead to.
        health: EnvHealth,
        /// A reason of its verdict, or a task that was started by hand and has failed lately.
        fault: EnvFault,
    },
    /// The pushes to the branch that an environment follows are not deployed until a person acts.
    Git {
        /// The environment, as `app/env`.
        env: EnvLabel,
        /// What they wait for.
        state: GitFault,
    },
}

/// Why the pushes to a branch are not deployed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GitFault {
    /// The connection is paused, because it has lost its rights in this way.
    RightsLost(String),
    /// The newest commit, which has this short id, waits for an approval.
    AwaitsApproval(String),
}

/// What is wrong with a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberFault {
    /// The server cannot be reached, or reports this trouble.
    Unhealthy(String),
    /// The server has this trouble, and its clock differs from the others.
    WrongClock(String),
    /// The server refuses writes for lack of space.
    DiskFull,
    /// The server writes nothing until it learns of a higher epoch.
    Fenced,
    /// The server has no vote until another server has joined.
    Standby,
    /// Clients cannot fail over to it.
    NoAddress,
}

/// What is wrong with the backups of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupFault {
    /// Backups are not enabled.
    Disabled,
    /// The first backup has not been made.
    NoneYet,
    /// A step keeps failing.
    Failing {
        /// The step.
        step: BackupStep,
        /// The error.
        detail: String,
    },
    /// The last backup is old.
    Old {
        /// The backup's last event.
        event: EventId,
        /// The backup's age.
        age: DurationMs,
    },
    /// No backup was restored in a drill lately.
    Unproven {
        /// The period without a drill.
        within: DurationMs,
    },
}

/// What is wrong with a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeFault {
    /// The node's credential is revoked.
    Revoked,
    /// An operator has confirmed that it is off.
    Lost,
    /// The node's lease is over.
    Offline {
        /// Why the servers refuse it, or else why its instances are not replaced.
        hold: Option<String>,
    },
    /// The node's heartbeats are overdue.
    Suspected,
    /// The node holds a plan that this log did not produce, for this reason.
    Apart(String),
    /// This role sends no heartbeats.
    Silent(NodeRole),
    /// The node takes no new instances, for this reason.
    UnderPressure(Reason),
    /// The node's drain makes no progress.
    DrainStuck(DrainStatus),
    /// The node has these volumes, which the log does not know.
    UnknownVolumes(String),
    /// The node's agent keeps its own routing, without encryption.
    OutsideOverlay,
    /// The node's tunnel could not be set up, for this reason.
    NoOverlay(String),
    /// The node's link to another host does not work.
    LinkDown {
        /// The other host.
        peer: Name,
        /// What is wrong, and what to do.
        detail: String,
    },
    /// The node's firewall has refused connections of an environment to hosts or to cloud metadata.
    ConnectionsRefused {
        /// The environment, as `app/env`.
        env: String,
        /// The addresses.
        detail: String,
    },
    /// An environment has exceeded its share of the host's tracked connections.
    ConnectionsLimited {
        /// The environment, as `app/env`.
        env: String,
        /// The agent's note.
        detail: String,
    },
    /// The node emulates microVMs, without KVM.
    EmulatesMicrovms,
    /// The node cannot put containers into user namespaces.
    NoUserNamespaces(NoUserNamespaces),
    /// The node offers more memory than its machine has.
    OffersTooMuch {
        /// The memory that the node offers to instances.
        offered: ByteSize,
        /// The whole memory of its machine.
        machine: ByteSize,
    },
    /// The node is nearly full, and its machine has memory that it does not offer.
    CouldOfferMore {
        /// The memory that the node offers to instances.
        offered: ByteSize,
        /// The whole memory of its machine.
        machine: ByteSize,
    },
}

/// What is wrong with a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CertificateFault {
    /// There is none, and none could be ordered.
    Missing,
    /// The certificate has expired.
    Expired,
    /// The certificate expires after this time, and should have been renewed.
    Expiring(DurationMs),
    /// The certificate's renewal has failed, with this much time left.
    NotRenewed(DurationMs),
}

/// A check that found no problem, with what it saw.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "check", rename_all = "snake_case")]
pub enum Passed {
    /// All servers are well.
    Members {
        /// The number of servers.
        count: u32,
        /// The leader's name.
        leader: Name,
        /// The leader's epoch.
        epoch: Epoch,
    },
    /// The database is protected, or declared not to be.
    Database {
        /// The database's URL, without its password.
        url: String,
        /// What is known of its standby.
        durability: Durability,
    },
    /// The log has a recent backup.
    Backups {
        /// The backup's last event.
        event: EventId,
        /// The backup's age.
        age: DurationMs,
    },
    /// Everything can be recovered.
    Recovery {
        /// The recent writes that the loss of a machine would cost.
        losses: Vec<String>,
    },
    /// All hosts are online.
    Nodes {
        /// The number of hosts.
        count: u32,
        /// How many of them are ready.
        ready: u32,
    },
    /// All links between hosts are up.
    Overlay {
        /// The number of links, in both directions.
        links: u32,
    },
    /// Some hosts have KVM, or cannot run microVMs for one reason.
    Microvms {
        /// The first of these hosts.
        first: Name,
        /// The number of the others.
        others: u32,
        /// `"kvm"` or `{"unavailable": WHY}`.
        support: Support,
    },
    /// No view is quarantined.
    Views {
        /// The number of views.
        count: u32,
        /// How many events the slowest lacks.
        behind: u64,
    },
    /// No environment has a fault of its own.
    Apps {
        /// The number of environments.
        count: u32,
    },
    /// Edges serve all routes.
    Routes {
        /// The number of routes.
        count: u32,
    },
    /// No certificate is missing or ends soon.
    Certificates,
    /// The backup store of the org is safe.
    Volumes {
        /// The store's URL.
        url: String,
        /// The number of backups in it.
        backups: u32,
    },
}

impl From<Fault> for ProblemRow {
    fn from(fault: Fault) -> Self {
        Self { severity: fault.severity(), fault, affects: Vec::new() }
    }
}

impl Fault {
    /// The fault of a check that ended with this error.
    pub fn unchecked(check: Check, error: &Problem) -> Self {
        Self::Unchecked { check, detail: error.detail.clone(), hint: error.hint.clone() }
    }

    /// What the answer to `/health/ready` says is wrong. Only the client knows which server it depends on.
    pub fn of_readiness(answer: Result<&Ready, &Problem>) -> Option<Self> {
        match answer {
            Ok(ready) => ready.reason.clone().map(|detail| Self::ReadyWithWarning { detail }),
            Err(error) => Some(Self::NotReady { detail: error.detail.clone(), hint: error.hint.clone() }),
        }
    }

    /// The check that finds this fault.
    pub const fn check(&self) -> Check {
        match self {
            Self::Unchecked { check, .. } => *check,
            Self::NotReady { .. } | Self::ReadyWithWarning { .. } => Check::Ready,
            Self::NoQuorum | Self::NoWriter { .. } | Self::Member { .. } | Self::NodesApart { .. } => {
                Check::Members
            }
            Self::DatabaseUnprotected { .. } | Self::DatabaseUnverified { .. } => Check::Database,
            Self::LogBackup { .. } => Check::Backups,
            Self::Unrecoverable { .. } => Check::Recovery,
            Self::BackupStore { .. } => Check::Volumes,
            Self::NoChannel | Self::ChannelSuspended { .. } => Check::Alerts,
            Self::Host { state, .. } => match state {
                NodeFault::OutsideOverlay | NodeFault::NoOverlay(_) | NodeFault::LinkDown { .. } => {
                    Check::Overlay
                }
                NodeFault::ConnectionsRefused { .. } | NodeFault::ConnectionsLimited { .. } => {
                    Check::Firewall
                }
                NodeFault::EmulatesMicrovms => Check::Microvms,
                _ => Check::Nodes,
            },
            Self::Infrastructure { fault: EnvFault::LinkDown { .. } | EnvFault::LinksUnknown } => {
                Check::Overlay
            }
            Self::NoHosts { .. } | Self::Infrastructure { .. } => Check::Nodes,
            Self::Version { .. } => Check::Version,
            Self::ViewQuarantined { .. } => Check::Views,
            Self::RoutesClosed { .. } | Self::CertificateCoversOthers { .. } => Check::Routes,
            Self::Certificate { .. } => Check::Certificates,
            Self::Memory { .. } | Self::Environment { .. } | Self::Git { .. } => Check::Apps,
        }
    }

    /// How urgent the fault is.
    pub const fn severity(&self) -> Severity {
        match self {
            Self::Member { state: MemberFault::Standby | MemberFault::NoAddress, .. }
            | Self::LogBackup { state: BackupFault::Disabled | BackupFault::NoneYet }
            | Self::NoHosts { has_apps: false }
            | Self::NoChannel
            | Self::Memory { state: MemoryFault::CapRestored(_), .. }
            | Self::Host {
                state:
                    NodeFault::OutsideOverlay
                    | NodeFault::ConnectionsRefused { .. }
                    | NodeFault::EmulatesMicrovms
                    | NodeFault::CouldOfferMore { .. }
                    | NodeFault::NoUserNamespaces(NoUserNamespaces { is_allowed: true, .. }),
                ..
            } => Severity::Advice,
            Self::Environment { health: EnvHealth::Deploying, .. }
            | Self::Git { state: GitFault::AwaitsApproval(_), .. }
            | Self::Version { state: VersionFault::NewRelease(_) | VersionFault::NotFinalised(_) } => {
                Severity::Waiting
            }
            Self::NotReady { .. }
            | Self::NoQuorum
            | Self::NoWriter { .. }
            | Self::NoHosts { has_apps: true }
            | Self::Host {
                state: NodeFault::Revoked | NodeFault::Lost | NodeFault::Offline { .. }, ..
            }
            | Self::Certificate { state: CertificateFault::Missing | CertificateFault::Expired, .. }
            | Self::Environment { health: EnvHealth::Down, .. }
            | Self::Environment {
                fault:
                    EnvFault::Deploy { state: DeployFault::Failed, .. }
                    | EnvFault::Process { has_crashed: true, .. }
                    | EnvFault::Task { outcome: Outcome::Failed, .. },
                ..
            } => Severity::Critical,
            _ => Severity::Warning,
        }
    }
}

impl NodeRow {
    /// Why the node is not ready, unless an operator has taken it out of service.
    pub fn fault(&self) -> Option<NodeFault> {
        match self.state {
            NodeState::Revoked => Some(NodeFault::Revoked),
            NodeState::Lost => Some(NodeFault::Lost),
            NodeState::Offline => {
                Some(NodeFault::Offline { hold: self.outdated.as_ref().or(self.held.as_ref()).cloned() })
            }
            NodeState::Suspected => Some(NodeFault::Suspected),
            _ => match &self.apart {
                Some(detail) => Some(NodeFault::Apart(detail.clone())),
                None if self.unknown.is_some() || self.state == NodeState::Disabled => None,
                None => self.silent_roles().next().map(NodeFault::Silent),
            },
        }
    }
}

impl Passed {
    /// The check that has passed.
    pub const fn check(&self) -> Check {
        match self {
            Self::Members { .. } => Check::Members,
            Self::Database { .. } => Check::Database,
            Self::Backups { .. } => Check::Backups,
            Self::Recovery { .. } => Check::Recovery,
            Self::Nodes { .. } => Check::Nodes,
            Self::Overlay { .. } => Check::Overlay,
            Self::Microvms { .. } => Check::Microvms,
            Self::Views { .. } => Check::Views,
            Self::Apps { .. } => Check::Apps,
            Self::Routes { .. } => Check::Routes,
            Self::Certificates => Check::Certificates,
            Self::Volumes { .. } => Check::Volumes,
        }
    }
}
