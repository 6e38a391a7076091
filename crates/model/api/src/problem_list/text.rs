//! The wording of problems, which the command line and the console share. `wording.txt` shows all of it.

use super::{BackupFault, CertificateFault, Check, Fault, GitFault, MemberFault, NodeFault, Passed};
use crate::memory_caps::{MemoryFault, with_unused};
use crate::{MemberRow, OverlayReport, rounded_duration, upgrades::VersionFault};
use holdfast_types::{
    EnvHealth, HostPattern, Name,
    env_fault::{DeployFault, EnvFault, VolumeFault},
    manifest::EnvLabel,
    microvm::Support,
    plan::{Capacity, NodeRole},
};
use std::fmt;

const CLUSTER_STATUS: &str = "holdfast cluster status";

/// A fault in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultText {
    /// The state in a word or two, for a badge: `offline`.
    pub status: String,
    /// What the fault is about, as a title: `Host eu-1`.
    pub subject: String,
    /// What follows the title: `it is offline`.
    pub reason: String,
    /// The fault in one line without a title: `eu-1: it is offline`.
    pub line: String,
    /// What to do, if that is more than to look at the subject.
    pub next: Option<String>,
}

impl FaultText {
    fn new(status: impl Into<String>, subject: impl Into<String>, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self { status: status.into(), subject: subject.into(), line: reason.clone(), reason, next: None }
    }

    fn with_line(self, line: impl Into<String>) -> Self {
        Self { line: line.into(), ..self }
    }

    /// Begins the line with the name of what the reason is about.
    fn named(self, name: impl fmt::Display) -> Self {
        Self { line: format!("{name}: {}", self.reason), ..self }
    }

    fn with_next(self, next: impl Into<String>) -> Self {
        Self { next: Some(next.into()), ..self }
    }
}

impl Fault {
    /// Returns a readable description of the fault, and the next step that the operator can take.
    pub fn text(&self) -> FaultText {
        match self {
            Self::Unchecked { check, detail, hint } => {
                FaultText { next: hint.clone(), ..FaultText::new("cannot tell", check.title(), detail) }
            }
            Self::NotReady { detail, hint } => {
                FaultText { next: hint.clone(), ..FaultText::new("writes refused", "This server", detail) }
            }
            Self::ReadyWithWarning { detail } => FaultText::new("warning", "This server", detail),
            Self::NoQuorum => FaultText::new("no quorum", "Servers", "no majority answers")
                .with_line("there is no leader with a quorum")
                .with_next(CLUSTER_STATUS),
            Self::NoWriter { error } => {
                let line = "no server can write";
                let text = FaultText::new("no database", "Servers", error.as_deref().unwrap_or(line));
                text.with_line(line).with_next(CLUSTER_STATUS)
            }
            Self::Member { name, state } => member_text(name, state),
            Self::NodesApart { count } => {
                FaultText::new("apart", "Hosts", format!("{count} nodes hold plans of another log"))
                    .with_next("holdfast cluster adopt --reason \"…\" --explain")
            }
            Self::DatabaseUnverified { url } => {
                let next = format!(
                    "on each server, give --log '{url}?sslmode=verify-full' to holdfast up or holdfast cluster init; add \
                     &sslrootcert=FILE if the machine does not trust the authority"
                );
                FaultText::new("not verified", "Database", "its certificate is not verified")
                    .named(url)
                    .with_next(next)
            }
            Self::DatabaseUnprotected { url, durability } => {
                let next = "set synchronous_standby_names, or declare why not: holdfast cluster init \
                            --log-standby provider (or none)";
                FaultText::new("at risk", "Database", durability.describe()).named(url).with_next(next)
            }
            Self::LogBackup { state } => log_backup_text(state),
            Self::Unrecoverable { problem, losses } => {
                let line = match losses {
                    Some(losses) => format!("{}; {}", problem.what, loss_text(losses)),
                    None => problem.what.to_string(),
                };
                FaultText::new("at risk", "Cluster backups", &problem.what)
                    .with_line(line)
                    .with_next(&problem.hint)
            }
            Self::BackupStore { problem } => {
                FaultText::new("at risk", "Volume backups", &problem.what).with_next(&problem.hint)
            }
            Self::NoChannel => FaultText::new(
                "no channel",
                "Alerts",
                "there is no channel, so you get no message when an app is down",
            )
            .with_next("holdfast channels create NAME --kind ntfy"),
            Self::ChannelSuspended { name, detail } => {
                FaultText::new("suspended", format!("Channel {name}"), detail)
                    .with_line(format!("channel {name} is suspended: {detail}"))
                    .with_next("holdfast channels")
            }
            Self::NoHosts { .. } => FaultText::new("no hosts", "Hosts", "apps cannot run until you add one")
                .with_line("there are none")
                .with_next("holdfast nodes join-token"),
            Self::Host { name, state } => host_text(name, state),
            Self::Version { state } => version_text(state),
            Self::ViewQuarantined { name, detail } => {
                FaultText::new("quarantined", format!("View {name}"), detail)
                    .with_line(format!("{name} is quarantined: {detail}"))
                    .with_next(format!("holdfast views rebuild {name}"))
            }
            Self::RoutesClosed { detail } => FaultText::new("route closed", "Routes", detail)
                .with_next("ss -ltnp, or the edge's log, on that node"),
            Self::CertificateCoversOthers { host, env, detail } => {
                let next =
                    "holdfast apply, with mode = \"http\" on this route or a certificate for its host alone";
                FaultText::new("shared certificate", env.to_string(), format!("tls {host}: {detail}"))
                    .with_line(format!("tls {host} of {env}: {detail}"))
                    .with_next(next)
            }
            Self::Certificate { name, state, error } => certificate_text(name, *state, error.as_deref()),
            Self::Memory { env, process, state } => memory_text(env, process, state),
            Self::Git { env, state } => git_text(env, state),
            Self::Infrastructure { fault } => infrastructure_text(fault),
            Self::Environment { env, health, fault } => environment_text(env, *health, fault),
        }
    }

    /// The command that shows more about the fault, for one whose text has no next step.
    pub fn inspect_command(&self) -> String {
        match (self, self.check()) {
            (Self::Environment { env, .. }, _) => {
                format!("holdfast explain --app {} --env {}", env.app, env.env)
            }
            (Self::Unchecked { .. }, _) => CLUSTER_STATUS.to_owned(),
            (_, Check::Nodes | Check::Overlay) => "holdfast nodes list".to_owned(),
            (_, Check::Certificates) => "holdfast certs".to_owned(),
            _ => CLUSTER_STATUS.to_owned(),
        }
    }
}

/// What the loss of a machine would cost, in one line.
pub fn loss_text(losses: &[String]) -> String {
    let losses = if losses.is_empty() { "nothing".to_owned() } else { losses.join("; ") };
    format!("a lost machine would cost: {losses}")
}

fn member_text(name: &Name, fault: &MemberFault) -> FaultText {
    let subject = format!("Server {name}");
    match fault {
        MemberFault::Unhealthy(detail) => FaultText::new("unhealthy", subject, detail).named(name),
        MemberFault::WrongClock(detail) => FaultText::new("unhealthy", subject, detail)
            .named(name)
            .with_next("timedatectl set-ntp true, on the machine whose clock is wrong"),
        MemberFault::DiskFull => FaultText::new("unhealthy", subject, "its disk is full")
            .with_line(format!("{name} is short of disk space")),
        MemberFault::Fenced => {
            FaultText::new("unhealthy", subject, "it is fenced").with_line(format!("{name} is fenced"))
        }
        MemberFault::Standby => FaultText::new("standby", subject, MemberRow::STANDBY).named(name),
        MemberFault::NoAddress => {
            let reason = "announces no address, so nodes and command lines cannot fail over to it";
            FaultText::new("no address", subject, reason)
                .with_line(format!("{name} {reason}"))
                .with_next("restart that server with --listen 0.0.0.0:7070")
        }
    }
}

fn version_text(fault: &VersionFault) -> FaultText {
    let subject = "Holdfast";
    match fault {
        VersionFault::NewRelease(version) => {
            let reason = format!("version {version} is available");
            FaultText::new("new release", subject, reason).with_next("holdfast upgrade")
        }
        VersionFault::Mixed(version) => {
            let reason = format!("only some hosts run version {version}");
            FaultText::new("mixed versions", subject, reason).with_next("holdfast upgrade status")
        }
        VersionFault::NotFinalised(version) => {
            let reason = format!("version {version} is not finalised yet");
            FaultText::new("not finalised", subject, reason).with_next("holdfast upgrade finalise")
        }
        VersionFault::UpgradeStopped(why) => {
            let reason = format!("the last upgrade has stopped. {why}");
            FaultText::new("upgrade stopped", subject, reason).with_next("holdfast upgrade status")
        }
    }
}

fn log_backup_text(fault: &BackupFault) -> FaultText {
    let subject = "Backups";
    match fault {
        BackupFault::Disabled => FaultText::new("no backups", subject, "there are none")
            .with_next("holdfast backups enable s3://BUCKET/PREFIX"),
        BackupFault::NoneYet => {
            FaultText::new("no backups", subject, "there is none yet").with_next("holdfast cluster backup")
        }
        BackupFault::Failing { step, detail } => {
            FaultText::new("backup failed", subject, format!("{step} fails: {detail}"))
                .with_line(format!("{step} fails: {detail}"))
                .with_next(CLUSTER_STATUS)
        }
        BackupFault::Old { event, age } => {
            let reason = format!("the last backup of the log is {} old", rounded_duration(*age));
            FaultText::new("old backup", subject, reason)
                .with_line(Passed::Backups { event: *event, age: *age }.to_string())
                .with_next("holdfast cluster backup")
        }
        BackupFault::Unproven { within } => {
            let reason =
                format!("no backup of the log was restored in a drill within {}", rounded_duration(*within));
            FaultText::new("unproven", subject, reason).with_next(CLUSTER_STATUS)
        }
    }
}

/// Returns a readable description of a fault of the host `name`, and the next step if there is one.
fn host_text(name: &Name, fault: &NodeFault) -> FaultText {
    let text = FaultText::new(host_status(fault), format!("Host {name}"), fault.to_string()).named(name);

    match fault {
        NodeFault::Offline { hold } => FaultText { next: hold.clone(), ..text },
        NodeFault::UnknownVolumes(detail) => text.with_line(detail).with_next("holdfast volumes list"),
        NodeFault::OutsideOverlay | NodeFault::NoOverlay(_) => {
            text.with_line(format!("{name} has no overlay: {fault}"))
        }
        NodeFault::LinkDown { .. } => text.with_line(format!("{name} {fault}")),
        NodeFault::ConnectionsRefused { .. } => {
            text.with_next("holdfast agent --allow-service ADDRESS:PORT, on that node, if the app needs it")
        }
        NodeFault::ConnectionsLimited { .. } => {
            text.with_next("sysctl net.netfilter.nf_conntrack_max, on that node")
        }
        NodeFault::EmulatesMicrovms => {
            text.with_next("holdfast agent without --emulate-microvms, on a host with KVM")
        }
        NodeFault::OffersTooMuch { machine, .. } | NodeFault::CouldOfferMore { machine, .. } => {
            let memory = Capacity::default_memory(*machine);
            text.with_next(format!("holdfast nodes set {name} --memory {memory}"))
        }
        NodeFault::NoUserNamespaces(missing) => {
            let next = "mend that on the host; or, if all its apps are trusted, start Holdfast there with \
                        --allow-without-user-namespaces";
            let text = text.with_line(format!("{name} {missing}"));
            if missing.is_allowed { text } else { text.with_next(next) }
        }
        NodeFault::Revoked
        | NodeFault::Lost
        | NodeFault::Suspected
        | NodeFault::Apart(_)
        | NodeFault::Silent(_)
        | NodeFault::UnderPressure(_)
        | NodeFault::DrainStuck(_) => text,
    }
}

fn host_status(fault: &NodeFault) -> &'static str {
    match fault {
        NodeFault::Revoked => "revoked",
        NodeFault::Lost => "lost",
        NodeFault::Offline { .. } => "offline",
        NodeFault::Suspected | NodeFault::Apart(_) | NodeFault::Silent(_) => "unhealthy",
        NodeFault::UnderPressure(_) => "under pressure",
        NodeFault::DrainStuck(_) => "stuck",
        NodeFault::UnknownVolumes(_) => "unknown volumes",
        NodeFault::OutsideOverlay | NodeFault::NoOverlay(_) => "no overlay",
        NodeFault::LinkDown { .. } => "link down",
        NodeFault::ConnectionsRefused { .. } | NodeFault::ConnectionsLimited { .. } => "connections refused",
        NodeFault::EmulatesMicrovms => "no KVM",
        NodeFault::OffersTooMuch { .. } | NodeFault::CouldOfferMore { .. } => "memory",
        NodeFault::NoUserNamespaces(_) => "no user namespaces",
    }
}

fn certificate_text(name: &HostPattern, state: CertificateFault, error: Option<&str>) -> FaultText {
    let (status, what) = match state {
        CertificateFault::Missing => ("no certificate", "has no certificate".to_owned()),
        CertificateFault::Expired => ("expired", "has a certificate that has expired".to_owned()),
        CertificateFault::Expiring(left) => {
            ("expiring", format!("has a certificate that expires in {}", rounded_duration(left)))
        }
        CertificateFault::NotRenewed(left) => {
            ("renewal failed", format!("is not renewed, with {} left", rounded_duration(left)))
        }
    };
    let reason = error.map(|error| format!("{what}: {error}")).unwrap_or(what);
    FaultText::new(status, name.as_str(), &reason).with_line(format!("{name} {reason}"))
}

fn infrastructure_text(fault: &EnvFault) -> FaultText {
    let subject = match (fault, fault.node()) {
        (_, Some(name)) => format!("Host {name}"),
        (EnvFault::LinkDown { nodes: [one, other] }, _) => format!("Link {one} to {other}"),
        (EnvFault::LinksUnknown, _) => "Links".to_owned(),
        _ => "Hosts".to_owned(),
    };
    let text = FaultText::new(fault.actual(), subject, fault.why()).named(fault.subject());
    FaultText { next: fault.next_anywhere(), ..text }
}

fn environment_text(env: &EnvLabel, health: EnvHealth, fault: &EnvFault) -> FaultText {
    let status = match fault {
        EnvFault::Deploy { state: DeployFault::NeedsSecrets, .. } => "needs secrets".to_owned(),
        _ if health == EnvHealth::Deploying => "still deploying".to_owned(),
        EnvFault::Deploy { .. } => "deploy failed".to_owned(),
        EnvFault::Process { has_crashed: true, .. } => "crashing".to_owned(),
        EnvFault::Answers { .. } => "failing requests".to_owned(),
        EnvFault::Task { .. } => format!("task {}", fault.actual()),
        EnvFault::Volume { state: VolumeFault::TooSmall { .. }, .. } => "too small".to_owned(),
        EnvFault::Volume { volume: Some(_), .. } => fault.actual(),
        EnvFault::RouteClosed { .. } => "route closed".to_owned(),
        _ => health.to_string(),
    };
    let text = FaultText::new(status, env.to_string(), fault.to_string()).named(env);
    FaultText { next: fault.next(&env.app, &env.env), ..text }
}

/// What follows the name of the host.
impl fmt::Display for NodeFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revoked => f.write_str("it is revoked: rotate what it knew, then remove it"),
            Self::Lost => f.write_str("it is lost"),
            Self::Offline { .. } => f.write_str("it is offline"),
            Self::Suspected => f.write_str("it is suspected"),
            Self::Apart(detail) | Self::UnknownVolumes(detail) | Self::NoOverlay(detail) => {
                f.write_str(detail)
            }
            Self::Silent(NodeRole::Agent) => {
                f.write_str("its agent is silent: nothing is started or restarted there")
            }
            Self::Silent(NodeRole::Edge) => {
                f.write_str("its edge is silent: clients may get no answer there")
            }
            Self::UnderPressure(reason) => write!(f, "it takes no new instances: {reason}"),
            Self::DrainStuck(drain) => write!(f, "{drain}"),
            Self::OutsideOverlay => f.write_str(OverlayReport::OUTSIDE),
            Self::LinkDown { peer, detail } => write!(f, "to {peer}: {detail}"),
            Self::ConnectionsRefused { env, detail } | Self::ConnectionsLimited { env, detail } => {
                write!(f, "{env}: {detail}")
            }
            Self::EmulatesMicrovms => f.write_str("emulated, which is slow and promises no isolation"),
            Self::NoUserNamespaces(missing) => write!(f, "it {missing}"),
            Self::OffersTooMuch { offered, machine } => {
                write!(f, "it offers {offered} to apps, but its machine has only {machine}")
            }
            Self::CouldOfferMore { offered, machine } => write!(
                f,
                "the {offered} that it offers to apps are nearly all reserved. Its machine has {machine}, so it can offer more \
                 unless other programs need that"
            ),
        }
    }
}

impl fmt::Display for Passed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The only server of `holdfast up` has no name.
            Self::Members { count: 1, epoch, .. } => write!(f, "1, which leads in epoch {epoch}"),
            Self::Members { count, leader, epoch } => write!(f, "{count}, {leader} leads in epoch {epoch}"),
            Self::Database { url, durability } => write!(f, "{url}: {}", durability.describe()),
            Self::Backups { event, age } => {
                write!(f, "the last one has event {event} and is {} old", rounded_duration(*age))
            }
            Self::Recovery { losses } => f.write_str(&loss_text(losses)),
            Self::Nodes { count, ready } => write!(f, "{count}, all online, {ready} ready"),
            Self::Overlay { links } => write!(f, "{links} links between hosts, all up"),
            Self::Microvms { first, others, support } => {
                let more = if *others > 0 { format!(" and {others} more") } else { String::new() };
                match support {
                    Support::Kvm => write!(f, "{first}{more}: kvm"),
                    Support::Emulated => write!(f, "{first}{more}: emulated"),
                    Support::Unavailable(why) => write!(f, "{first}{more}: no: {why}"),
                }
            }
            Self::Views { count, behind } => write!(f, "{count}, at most {behind} events behind"),
            Self::Apps { count } => write!(f, "{count} environments, none has a fault of its own"),
            Self::Routes { count } => write!(f, "{count} in this org"),
            Self::Certificates => f.write_str("none expires soon"),
            Self::Volumes { url, backups } => write!(f, "{backups} backups in {url}"),
        }
    }
}

impl Check {
    /// The name of the check, as in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Members => "members",
            Self::Database => "database",
            Self::Backups => "backups",
            Self::Recovery => "recovery",
            Self::Nodes => "nodes",
            Self::Overlay => "overlay",
            Self::Firewall => "firewall",
            Self::Microvms => "microvms",
            Self::Version => "version",
            Self::Views => "views",
            Self::Apps => "apps",
            Self::Routes => "routes",
            Self::Certificates => "certificates",
            Self::Volumes => "volumes",
            Self::Alerts => "alerts",
        }
    }

    const fn title(self) -> &'static str {
        match self {
            Self::Ready => "This server",
            Self::Members | Self::Version | Self::Views => "Servers",
            Self::Database => "Database",
            Self::Backups | Self::Recovery | Self::Volumes => "Backups",
            Self::Nodes | Self::Overlay | Self::Firewall | Self::Microvms => "Hosts",
            Self::Apps => "Apps",
            Self::Routes => "Routes",
            Self::Alerts => "Alerts",
            Self::Certificates => "Certificates",
        }
    }
}

fn git_text(env: &EnvLabel, state: &GitFault) -> FaultText {
    let (status, reason) = match state {
        GitFault::RightsLost(why) => ("paused", format!("deploys from Git are paused: {why}")),
        GitFault::AwaitsApproval(commit) => ("waiting", format!("commit {commit} waits for an approval")),
    };
    let next = format!("holdfast git --app {} --env {}", env.app, env.env);
    FaultText::new(status, env.to_string(), reason).named(env).with_next(next)
}

fn memory_text(env: &EnvLabel, process: &Name, fault: &MemoryFault) -> FaultText {
    let (status, reason) = match fault {
        MemoryFault::NoRoom { needed, unused } => {
            ("no room", with_unused(format!("no host has {needed} of free memory for {process}"), unused))
        }
        MemoryFault::CapReached(cap) => (
            "cap reached",
            format!(
                "{process} has reached its lowered memory cap of {cap}, and host or quota has no room for its default"
            ),
        ),
        MemoryFault::CapRestored(cap) => (
            "cap restored",
            format!("{process} had reached its lowered memory cap, and has its default of {cap} again"),
        ),
    };

    let next = match fault {
        MemoryFault::NoRoom { .. } => "holdfast memory fit".to_owned(),
        MemoryFault::CapReached(_) => {
            format!("holdfast scale {process} --memory SIZE --app {} --env {}", env.app, env.env)
        }
        MemoryFault::CapRestored(_) => "holdfast memory".to_owned(),
    };
    FaultText::new(status, env.to_string(), &reason).with_line(format!("{env}: {reason}")).with_next(next)
}
