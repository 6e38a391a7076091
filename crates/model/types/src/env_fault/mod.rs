//! What can be amiss with an environment, as data. The verdict finds these faults, and `text` words them.
//!
//! A `detail` is an explanation for users from a planner, an agent or an edge. No program reads it.

mod text;

use crate::{
    ByteSize, DeployId, DurationMs, InstanceId, Name, PathPrefix, VolumeId,
    answers::HttpOutcome,
    plan::{Reason, RouteMatch},
    run::Outcome,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use text::NO_LEASES;

/// One way in which an environment is not as declared, or does not work although it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum EnvFault {
    /// The last deploy has not succeeded.
    Deploy {
        deploy: DeployId,
        release: u32,
        state: DeployFault,
        detail: String,
    },
    /// Instances run with other secrets than the newest.
    Secrets {
        newest: u32,
        in_use: Vec<SecretsInUse>,
        rollout: SecretsRollout,
    },
    /// The instances of a process are not as wanted, or have crashed lately.
    Process {
        process: Name,
        desired: u32,
        ready: u32,
        has_crashed: bool,
        detail: String,
    },
    /// The instances of a process run, and something in or around them does not work.
    Symptom {
        process: Name,
        symptom: Symptom,
        detail: String,
    },
    /// A process fails requests of its HTTP routes. The figures are those of its worst route.
    Answers {
        process: Name,
        /// The requests of visitors that have failed in the `window`. There may be none if visitors have given up.
        failed: u32,
        total: u32,
        window: DurationMs,
        /// How most of the failures ended.
        common_failure: Option<HttpOutcome>,
        /// The prefix of the route, which Holdfast requests itself.
        path: PathPrefix,
        /// What Holdfast's own request got.
        probe: Option<HttpOutcome>,
    },
    /// The last run of a task has not succeeded.
    Task {
        task: Name,
        run: InstanceId,
        outcome: Outcome,
        is_scheduled: bool,
        detail: String,
    },
    /// A volume has no id until it is placed.
    Volume {
        name: String,
        volume: Option<VolumeId>,
        state: VolumeFault,
        detail: String,
    },
    /// Edges do not have the newest form of a route yet.
    RoutePending {
        route: RouteMatch,
        phase: RoutePhase,
        detail: String,
    },
    /// Edges have a route in their plan, and do not serve it.
    RouteClosed {
        route: RouteMatch,
        causes: Vec<RouteClosure>,
    },
    /// A route leads to no instance.
    RouteUnreachable {
        route: RouteMatch,
        cause: Unreachable,
    },
    /// A host of the environment is not well. With `pins_volumes`, processes stay there with their volumes.
    Node {
        node: String,
        state: HostFault,
        pins_volumes: bool,
    },
    EdgeSilent {
        node: String,
    },
    /// The server does not hear from an edge, which may be the server's own fault.
    EdgeUnknown {
        node: String,
    },
    /// A link that the environment needs is down. The names are sorted.
    LinkDown {
        nodes: [String; 2],
    },
    /// A new leader has not had all reports of links yet.
    LinksUnknown,
    /// The server that answers does not lead, so it gets no reports.
    NotLeader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeployFault {
    NeedsSecrets,
    Started,
    Rolling,
    CutOver,
    Failed,
}

/// How many instances run with one version of the secrets, or with none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretsInUse {
    pub version: Option<u32>,
    pub instances: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SecretsRollout {
    Rolling,
    /// A deploy that has yet to take the newest version is under way.
    Pending,
    /// The deploy of the newest version has failed.
    Failed,
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Symptom {
    WorkersKilled,
    ScratchFull,
    /// A port is closed, or does not speak the protocol of its route.
    WrongProtocol,
    ConnectionsNotAllowed,
    /// The process asks for a spare host and has none.
    NoSpareHost,
    /// The process is asleep, and its host had no memory to wake it.
    NoRoomToWake,
    /// The process may sleep and does not, because its environment is on several hosts.
    CannotSleep,
    /// The process is a database that has been refusing the app's new clients for some time.
    RefusesClients,
    /// The process is a database that a user has stopped, while other processes run.
    DatabaseStopped,
    /// The process is a database that a user has scaled to 0.
    DatabaseScaledToZero,
    /// The process has written data that is in no volume, and so in no backup.
    DataOutsideVolume,
    /// The process runs without files that it has written earlier.
    FilesLeftBehind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VolumeFault {
    BeingCreated,
    NotCreated,
    OnOfflineNode,
    OnLostNode,
    Damaged,
    Gone,
    TooSmall {
        desired: ByteSize,
        actual: ByteSize,
    },
    NearlyFull,
    BackupFailed,
    Unproven,
    /// Its database should have a standby, and has none that could take over now.
    Unprotected,
    /// Its database does not answer, and its standby waits for a user to promote it.
    AwaitsPromotion,
    /// The last recovery point of its environment could not be taken.
    PointSkipped,
    /// Recovery points of its environment were removed early, to make room.
    PointsRemoved,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RoutePhase {
    Requested,
    Validated,
    Updating,
}

/// One reason why edges do not serve a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteClosure {
    pub cause: ClosureCause,
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClosureCause {
    /// The host is the name of a Holdfast server.
    ServerName,
    /// The secret with the password of the route is not set.
    NoPassword,
    /// The route has a login, and the console has no host name that its visitors can reach.
    NoConsole,
    /// The first certificate of the host is being ordered.
    CertificateOrdered,
    /// The certificate of the host has expired, or none is coming.
    NoCertificate,
    /// An edge cannot listen or serve, which other routes may suffer from too.
    Edge,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Unreachable {
    NoEdge,
    EdgesSilent,
    ScaledToZero {
        process: Name,
    },
    NoReadyInstance {
        process: Name,
    },
    WrongProtocol {
        process: Name,
    },
    /// No edge has a link to a host of the process.
    CutOff {
        process: Name,
    },
}

/// The state of a host as it matters to one environment. It `is_needed` if it has live instances or volumes of that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HostFault {
    Revoked {
        is_needed: bool,
    },
    /// The host holds a plan that this log did not produce.
    Apart {
        detail: String,
    },
    /// `hold` says why its instances are not replaced.
    Offline {
        is_needed: bool,
        hold: Option<String>,
    },
    Disabled,
    Silent,
    Draining,
    UnderPressure {
        reason: Reason,
    },
}

impl VolumeFault {
    /// Whether the fault is an alert about a volume that is ready for use.
    pub const fn is_alert(self) -> bool {
        matches!(self, Self::NearlyFull | Self::BackupFailed | Self::Unproven | Self::Unprotected)
    }

    /// Whether it is about the recovery points of the environment, and the volume itself is well.
    pub const fn is_about_points(self) -> bool {
        matches!(self, Self::PointSkipped | Self::PointsRemoved)
    }
}

impl EnvFault {
    /// The route that the fault is about.
    pub const fn route(&self) -> Option<&RouteMatch> {
        match self {
            Self::RoutePending { route, .. }
            | Self::RouteClosed { route, .. }
            | Self::RouteUnreachable { route, .. } => Some(route),
            _ => None,
        }
    }

    /// The host or edge that the fault is about.
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::Node { node, .. } | Self::EdgeSilent { node } | Self::EdgeUnknown { node } => Some(node),
            _ => None,
        }
    }

    /// Whether the fault lies in hosts or links, which environments share.
    pub fn is_shared(&self) -> bool {
        self.node().is_some() || matches!(self, Self::LinkDown { .. } | Self::LinksUnknown | Self::NotLeader)
    }

    /// Whether the fault says that the instances of this process are not as wanted.
    pub fn is_of_process(&self, name: &Name) -> bool {
        matches!(self, Self::Process { process, .. } if process == name)
    }

    /// The explanation that has no fixed length, so that a list can shorten it.
    pub const fn detail_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::Deploy { detail, .. }
            | Self::Process { detail, .. }
            | Self::Symptom { detail, .. }
            | Self::Task { detail, .. }
            | Self::Volume { detail, .. }
            | Self::RoutePending { detail, .. } => Some(detail),
            _ => None,
        }
    }
}
