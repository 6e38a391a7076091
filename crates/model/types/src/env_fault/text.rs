//! The sentences about an environment's faults. The command line, the console and the list of problems all print these.

use super::{
    ClosureCause, DeployFault, EnvFault, HostFault, RouteClosure, RoutePhase, SecretsInUse, SecretsRollout,
    Symptom, Unreachable, VolumeFault,
};
use crate::{DurationMs, Name, answers::HttpOutcome, plan::Reason, run::Outcome};
use std::fmt;

/// Why a server knows no leases.
pub const NO_LEASES: &str = "only the leader knows whether agents, edges and links work, and this answer is from \
                             another server";

impl EnvFault {
    /// What the fault is about: `web`, `deploy`, `route shop.example`, `node eu-1`.
    pub fn subject(&self) -> String {
        match self {
            Self::Deploy { .. } => "deploy".to_owned(),
            Self::Secrets { .. } => "secrets".to_owned(),
            Self::Process { process, .. } => process.to_string(),
            Self::Symptom { process, symptom, .. } => format!("{} of {process}", symptom.subject()),
            Self::Answers { process, .. } => format!("answers of {process}"),
            Self::Task { task, .. } => format!("task {task}"),
            Self::Volume { name, .. } => format!("volume {name}"),
            Self::RoutePending { route, .. }
            | Self::RouteClosed { route, .. }
            | Self::RouteUnreachable { route, .. } => format!("route {route}"),
            Self::Node { node, .. } => format!("node {node}"),
            Self::EdgeSilent { node } | Self::EdgeUnknown { node } => format!("edge {node}"),
            Self::LinkDown { nodes: [one, other] } => format!("link {one} to {other}"),
            Self::LinksUnknown => "links".to_owned(),
            Self::NotLeader => "nodes".to_owned(),
        }
    }

    /// The desired state, in a word or two.
    pub fn desired(&self) -> String {
        let word = match self {
            Self::Deploy { release, .. } => return format!("release {release}"),
            Self::Secrets { newest, .. } => return format!("version {newest}"),
            Self::Process { desired, .. } => return format!("{desired} wanted"),
            Self::Volume { state: VolumeFault::TooSmall { desired, .. }, .. } => return desired.to_string(),
            Self::Volume { state, .. } if state.is_alert() => "well",
            Self::Volume { state, .. } if state.is_about_points() => "recovery points",
            Self::Volume { .. } => "ready",
            Self::Symptom { symptom: Symptom::ConnectionsNotAllowed, .. } => "allowed",
            Self::Symptom { symptom: Symptom::NoSpareHost, .. } => "room for the loss of one host",
            Self::Symptom { symptom: Symptom::NoRoomToWake, .. } => "room to wake",
            Self::Symptom { symptom: Symptom::CannotSleep, .. } => "on one host",
            Self::Symptom { symptom: Symptom::DataOutsideVolume | Symptom::FilesLeftBehind, .. } => {
                "in a volume"
            }
            Self::Task { .. } => "succeeded",
            Self::RoutePending { .. } | Self::RouteClosed { .. } | Self::RouteUnreachable { .. } => "active",
            Self::LinkDown { .. } | Self::LinksUnknown => "up",
            Self::Symptom { .. }
            | Self::Answers { .. }
            | Self::Node { .. }
            | Self::EdgeSilent { .. }
            | Self::EdgeUnknown { .. }
            | Self::NotLeader => "well",
        };
        word.to_owned()
    }

    /// Describes the actual state of the subject in a few words.
    pub fn actual(&self) -> String {
        let word = match self {
            Self::Deploy { state, .. } => match state {
                DeployFault::NeedsSecrets => "waiting",
                DeployFault::Started => "started",
                DeployFault::Rolling => "rolling",
                DeployFault::CutOver => "cut over",
                DeployFault::Failed => "failed",
            },
            Self::Secrets { in_use, .. } => {
                return in_use.iter().map(SecretsInUse::to_string).collect::<Vec<_>>().join(", ");
            }
            Self::Process { ready, .. } => return format!("{ready} ready"),
            Self::Symptom { symptom: Symptom::ConnectionsNotAllowed, .. } => "refused",
            Self::Symptom { symptom: Symptom::NoSpareHost | Symptom::NoRoomToWake, .. } => "not enough room",
            Self::Symptom { symptom: Symptom::CannotSleep, .. } => "on several hosts",
            Self::Symptom { symptom: Symptom::DataOutsideVolume, .. } => "in no volume",
            Self::Symptom { symptom: Symptom::FilesLeftBehind, .. } => "left behind",
            Self::Symptom { symptom: Symptom::RefusesClients, .. } => "refused",
            Self::Symptom { symptom: Symptom::DatabaseStopped | Symptom::DatabaseScaledToZero, .. } => {
                "stopped"
            }
            Self::Symptom { .. } | Self::Answers { .. } => "failing",
            Self::Task { outcome, .. } => match outcome {
                Outcome::Succeeded => "succeeded",
                Outcome::Failed => "failed",
                Outcome::Unknown => "unknown",
                Outcome::Missed => "missed",
            },
            Self::Volume { state, .. } => return state.to_string(),
            Self::RoutePending { phase, .. } => match phase {
                RoutePhase::Requested => "requested",
                RoutePhase::Validated => "validated",
                RoutePhase::Updating => "updating",
            },
            Self::RouteClosed { .. } => "closed",
            Self::RouteUnreachable { .. } => "unreachable",
            Self::Node { state, .. } => state.actual(),
            Self::EdgeSilent { .. } => "silent",
            Self::LinkDown { .. } => "down",
            Self::EdgeUnknown { .. } | Self::LinksUnknown | Self::NotLeader => "unknown",
        };
        word.to_owned()
    }

    /// Summarises the fault in one sentence. Returns `None` if [`Self::why`] already serves as that summary.
    fn headline(&self) -> Option<String> {
        let subject = self.subject();
        Some(match self {
            Self::Deploy { release, state, .. } => match state {
                DeployFault::NeedsSecrets => format!("release {release} cannot start yet"),
                DeployFault::Started | DeployFault::Rolling => format!("release {release} is being deployed"),
                DeployFault::CutOver => format!("the deploy of release {release} is finishing"),
                DeployFault::Failed => format!("the deploy of release {release} failed"),
            },
            Self::Secrets { newest, .. } => {
                format!("some instances do not have the newest secrets and variables (version {newest})")
            }
            // Enough instances are ready, so only name the process. The detail explains what is wrong.
            Self::Process { desired, ready, detail, .. } if ready >= desired && !detail.is_empty() => subject,
            Self::Process { desired: 1, ready: 0, .. } => format!("{subject} is not ready"),
            Self::Process { desired, ready, .. } => {
                format!("{subject} has {ready} of {desired} instances ready")
            }
            Self::Symptom { process, symptom, .. } => format!("{process} {}", symptom.predicate()),
            Self::Answers { process, .. } => format!("{process} fails requests"),
            Self::Task { .. } => return None,
            Self::Volume { state, .. } => match state {
                VolumeFault::NearlyFull
                | VolumeFault::BackupFailed
                | VolumeFault::Unproven
                | VolumeFault::Unprotected
                | VolumeFault::PointSkipped
                | VolumeFault::PointsRemoved => return None,
                VolumeFault::AwaitsPromotion => format!("the database on {subject} does not answer"),
                VolumeFault::NotCreated => format!("{subject} could not be created"),
                VolumeFault::TooSmall { desired, actual } => {
                    format!("{subject} could not grow from {actual} to {desired}")
                }
                VolumeFault::BeingCreated
                | VolumeFault::OnOfflineNode
                | VolumeFault::OnLostNode
                | VolumeFault::Damaged
                | VolumeFault::Gone => format!("{subject} is {state}"),
            },
            Self::RoutePending { phase: RoutePhase::Updating, .. } => format!("{subject} is being updated"),
            Self::RoutePending { .. } => format!("{subject} is being set up"),
            Self::RouteClosed { causes, .. }
                if causes.iter().all(|closure| closure.cause == ClosureCause::CertificateOrdered) =>
            {
                format!("{subject} is not ready yet")
            }
            Self::RouteClosed { .. } => format!("{subject} does not work properly"),
            Self::RouteUnreachable { .. } => format!("{subject} does not answer"),
            Self::Node { state: HostFault::Apart { .. }, .. } => {
                format!("{subject} is out of step with the server")
            }
            Self::Node { state, .. } => format!("{subject} is {}", state.actual()),
            Self::EdgeSilent { .. } => format!("{subject} is silent"),
            Self::EdgeUnknown { .. } => format!("{subject} is in an unknown state"),
            Self::LinkDown { nodes: [one, other] } => format!("the link between {one} and {other} is down"),
            Self::LinksUnknown | Self::NotLeader => format!("the state of the {subject} is unknown"),
        })
    }

    /// Explains why the actual state differs from the desired one. The text may be empty.
    pub fn why(&self) -> String {
        let text = match self {
            Self::Deploy { detail, .. }
            | Self::Process { detail, .. }
            | Self::Symptom { detail, .. }
            | Self::Task { detail, .. }
            | Self::Volume { detail, .. }
            | Self::RoutePending { detail, .. } => detail,
            Self::Secrets { rollout, .. } => match rollout {
                SecretsRollout::Rolling => "they are being replaced one by one",
                SecretsRollout::Pending => "they get them with the deploy that is under way",
                SecretsRollout::Failed => "the deploy of those values has failed",
                SecretsRollout::Stopped => {
                    "nothing is replacing them; set the values again, or go back with holdfast secrets rollback"
                }
            },
            Self::Answers { failed, total, window, common_failure, path, probe, .. } => {
                let mut parts = Vec::new();
                if *failed > 0 {
                    parts.push(failures_text(*failed, *total, *window, *common_failure));
                }
                if let Some(outcome) = probe {
                    parts.push(format!("Holdfast's own request for {path} got {outcome}"));
                }
                return parts.join("; ");
            }
            Self::RouteClosed { causes, .. } => return RouteClosure::text(causes),
            Self::RouteUnreachable { cause, .. } => return cause.to_string(),
            Self::Node { state, pins_volumes: true, .. } => {
                return format!("{}; processes with volumes there are not started elsewhere", state.why());
            }
            Self::Node { state, .. } => return state.why(),
            Self::EdgeSilent { .. } => {
                "it does not report; if it does not run, clients that connect to it get no answer"
            }
            Self::EdgeUnknown { .. } => "this server does not hear from it, and it may still serve",
            Self::LinkDown { .. } => "connections between these hosts fail",
            Self::LinksUnknown => {
                "this server has just begun to lead, and not all hosts have reported their links"
            }
            Self::NotLeader => NO_LEASES,
        };
        text.to_owned()
    }

    /// What to do about the fault in the environment `app/env`, unless [`Self::why`] says that or it only takes time.
    pub fn next(&self, app: &Name, env: &Name) -> Option<String> {
        let words = match self {
            Self::Deploy { state: DeployFault::Failed, release, .. } => format!("logs --release {release}"),
            Self::Process { process, has_crashed: true, .. } => {
                format!("logs --process {process} --previous")
            }
            Self::Symptom { process, symptom: Symptom::RefusesClients, .. } => {
                format!("logs --process {process}")
            }
            Self::Symptom { process, symptom: Symptom::DatabaseStopped, .. } => format!("start {process}"),
            Self::Symptom { process, symptom: Symptom::DatabaseScaledToZero, .. } => {
                format!("scale {process}=1")
            }
            Self::Symptom { process, symptom: Symptom::DataOutsideVolume, .. } => {
                format!("volumes adopt {process}")
            }
            Self::Answers { process, .. } => format!("logs --process {process}"),
            Self::Task { task, is_scheduled: true, .. } => format!("tasks runs {task}"),
            Self::Volume { name, state, .. } if state.is_alert() => format!("volumes show {name}"),
            Self::RouteUnreachable { cause: Unreachable::ScaledToZero { process }, .. } => {
                format!("scale {process}=1")
            }
            _ => return self.next_anywhere(),
        };
        Some(format!("holdfast {words} --app {app} --env {env}"))
    }

    /// Suggests what the user should do next, for faults whose remedy does not depend on the app or environment.
    pub fn next_anywhere(&self) -> Option<String> {
        let next = match self {
            Self::Symptom { symptom, .. } => match symptom {
                Symptom::WorkersKilled => "raise `memory` in the manifest, or use fewer workers",
                Symptom::ScratchFull => "delete files, or write them to a volume",
                Symptom::WrongProtocol => "correct the manifest, then holdfast apply",
                Symptom::NoRoomToWake => "holdfast memory",
                Symptom::RefusesClients | Symptom::DatabaseStopped | Symptom::DatabaseScaledToZero => {
                    return None;
                }
                Symptom::ConnectionsNotAllowed | Symptom::NoSpareHost | Symptom::CannotSleep => return None,
                Symptom::DataOutsideVolume | Symptom::FilesLeftBehind => return None,
            },
            Self::RouteUnreachable { cause: Unreachable::NoEdge, .. } => {
                "holdfast nodes join-token --role edge"
            }
            Self::Node {
                state: HostFault::Offline { is_needed: false, .. } | HostFault::Disabled | HostFault::Draining,
                ..
            } => return None,
            Self::RouteUnreachable { cause: Unreachable::EdgesSilent, .. }
            | Self::Node { .. }
            | Self::EdgeUnknown { .. } => "holdfast nodes",
            Self::EdgeSilent { node } => {
                return Some(format!("check it on its machine, or give it up: holdfast nodes drain {node}"));
            }
            Self::LinkDown { .. } | Self::LinksUnknown => "holdfast nodes links",
            Self::NotLeader => "holdfast cluster status",
            _ => return None,
        };
        Some(next.to_owned())
    }
}

/// The figures of failed requests: `75 of 75 in the last minute, most often with 500`.
fn failures_text(failed: u32, total: u32, window: DurationMs, common_failure: Option<HttpOutcome>) -> String {
    let span = if window == DurationMs::from_secs(60) { "minute".to_owned() } else { window.to_string() };
    match common_failure {
        Some(outcome) => format!("{failed} of {total} in the last {span}, most often with {outcome}"),
        None => format!("{failed} of {total} in the last {span}"),
    }
}

/// The fault as a sentence: what has happened to the app, and then why.
impl fmt::Display for EnvFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = self.why();
        match self.headline() {
            None => f.write_str(&why),
            Some(headline) if why.is_empty() => f.write_str(&headline),
            Some(headline) => write!(f, "{headline}: {why}"),
        }
    }
}

impl Symptom {
    /// What follows the name of the process in a sentence.
    const fn predicate(self) -> &'static str {
        match self {
            Self::WorkersKilled => "ran out of memory",
            Self::ScratchFull => "cannot write more files",
            Self::WrongProtocol => "does not answer as its route expects",
            Self::ConnectionsNotAllowed => "was not allowed to connect",
            Self::NoSpareHost => "has no spare host",
            Self::NoRoomToWake => "could not wake",
            Self::CannotSleep => "stays awake",
            Self::RefusesClients => "refuses new clients",
            Self::DatabaseStopped => "is stopped",
            Self::DatabaseScaledToZero => "is scaled to 0",
            Self::DataOutsideVolume => "has data without a backup",
            Self::FilesLeftBehind => "runs without some of its files",
        }
    }

    const fn subject(self) -> &'static str {
        match self {
            Self::WorkersKilled => "memory",
            Self::ScratchFull => "scratch space",
            Self::WrongProtocol => "protocol",
            Self::ConnectionsNotAllowed => "connections",
            Self::NoSpareHost => "spare host",
            Self::RefusesClients | Self::DatabaseStopped | Self::DatabaseScaledToZero => "clients",
            Self::NoRoomToWake | Self::CannotSleep => "sleep",
            Self::DataOutsideVolume | Self::FilesLeftBehind => "data",
        }
    }
}

impl HostFault {
    const fn actual(&self) -> &'static str {
        match self {
            Self::Revoked { .. } => "revoked",
            Self::Apart { .. } => "apart",
            Self::Offline { .. } => "offline",
            Self::Disabled => "disabled",
            Self::Silent => "silent",
            Self::Draining => "draining",
            Self::UnderPressure { .. } => "under pressure",
        }
    }

    fn why(&self) -> String {
        let text = match self {
            Self::Revoked { is_needed: true } => "its instances may run, and are not reached",
            Self::Revoked { is_needed: false } => "its old instances may run until it is removed",
            Self::Apart { detail } => detail,
            Self::Offline { is_needed: false, .. } => "its old instances are stopped when it returns",
            Self::Offline { hold, .. } => {
                hold.as_deref().unwrap_or("its instances are replaced where there is room")
            }
            Self::Disabled => "its instances are stopped, and replaced on other nodes",
            Self::Silent => "its agent has not reported recently",
            Self::Draining => "its instances move to other nodes",
            Self::UnderPressure { reason: Reason::DiskFull } => {
                "its disk is full, so nothing new is placed there"
            }
            Self::UnderPressure { reason } => return format!("{reason}: nothing new is placed there"),
        };
        text.to_owned()
    }
}

impl Reason {
    /// Whether the agent's detail for this reason can quote the app: the answer to a health check, or a guest's console.
    /// Such a detail is for users who have logged in, and is left out of incidents and of messages to channels.
    pub const fn may_quote_app(self) -> bool {
        matches!(self, Self::HealthTimeout | Self::HealthLost | Self::GuestPanicked | Self::GuestHung)
    }

    /// What follows the name of an instance in a sentence, with the agent's `detail` if there is one: `exited (exit status 3)`.
    pub fn predicate(self, detail: &str) -> String {
        let text = match self {
            Self::ImageUnavailable => "could not pull its image",
            Self::ImageNotFound => "could not find its image",
            Self::ImageInvalid => "has an invalid image",
            Self::CommandInvalid => "could not run its command",
            Self::RuntimeFailed => "could not be started",
            Self::NetworkFailed => "could not be connected to the network",
            Self::Exited => "exited",
            Self::Killed => "was killed",
            Self::Interrupted => "was interrupted together with its host",
            Self::OomKilled => "ran out of memory",
            Self::HealthTimeout => "has not passed its health check",
            Self::HealthLost => "stopped passing its health check",
            Self::DiskFull => "has no disk space on its host",
            Self::SecretsInjectionFailed => "could not get its secrets",
            Self::NodeLost => "was lost with its host",
            Self::ConfigMissing => "is waiting for its configuration",
            Self::VolumeInUse => "is waiting for another instance to release its volume",
            Self::VolumeUnavailable => "cannot use its volume yet",
            Self::VolumeDamaged => "has a damaged volume",
            Self::GuestPanicked => "had a kernel panic in its microVM",
            Self::GuestHung => "got no answer from its microVM",
        };
        if detail.is_empty() { text.to_owned() } else { format!("{text} ({detail})") }
    }
}

impl RouteClosure {
    /// All reasons why one route is closed, in one line.
    pub fn text(causes: &[Self]) -> String {
        causes.iter().map(|closure| closure.detail.as_str()).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for SecretsInUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version {
            Some(version) => write!(f, "version {version} on {}", self.instances),
            None => write!(f, "none on {}", self.instances),
        }
    }
}

impl fmt::Display for VolumeFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BeingCreated => "being created",
            Self::NotCreated => "not created",
            Self::OnOfflineNode => "on an offline node",
            Self::OnLostNode => "on a lost node",
            Self::Damaged => "damaged",
            Self::Gone => "gone",
            Self::TooSmall { actual, .. } => return write!(f, "{actual}"),
            Self::NearlyFull => "nearly full",
            Self::BackupFailed => "backup failed",
            Self::Unproven => "unproven",
            Self::Unprotected => "unprotected",
            Self::AwaitsPromotion => "waiting for a promotion",
            Self::PointSkipped => "recovery point skipped",
            Self::PointsRemoved => "recovery points removed",
        })
    }
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoEdge => f.write_str("the cluster has no edge to accept connections"),
            Self::EdgesSilent => f.write_str("no edge is reporting to the server"),
            Self::ScaledToZero { process } => write!(f, "{process} is scaled to 0"),
            Self::NoReadyInstance { process } => write!(f, "{process} has no ready instance"),
            Self::WrongProtocol { process } => {
                write!(f, "{process} does not answer in the protocol of the route")
            }
            Self::CutOff { process } => write!(f, "no edge reaches the hosts of {process}"),
        }
    }
}
