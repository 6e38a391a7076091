//! What each problem of the list means for incidents: its cause, its kinds of alert, and how long it must last.
//!
//! No `match` on a fault has an arm for "all others", so a new kind of problem does not compile until it has an alert.

use holdfast_api::{
    BackupFault, Fault, FaultText, GitFault, NodeFault, ProblemRow, Severity, advised_commands,
    memory_caps::MemoryFault, upgrades::VersionFault,
};
use holdfast_domain::{
    Alert, State, hosts,
    incidents::{EnvPart, Finding, IncidentCause, LASTING, Problem, Survey},
};
use holdfast_server_core::truncated;
use holdfast_types::{
    AlertKind, DurationMs, EnvHealth, EnvId, HostPattern, Name, OrgId, RoleScope, Timestamp, VolumeId,
    env_fault::{DeployFault, EnvFault, HostFault, SecretsRollout, Symptom, Unreachable, VolumeFault},
    limits,
    manifest::EnvLabel,
    plan::{NodeRole, Reason},
    run::Outcome,
};
use std::collections::BTreeSet;

/// How long a change may wait, or a thing be left half done, before it is an incident.
const STALLED: DurationMs = DurationMs::from_secs(15 * 60);
/// How long a risk that comes from the setup lasts before it is an incident. A new installation has a day for its backups.
const AT_RISK: DurationMs = DurationMs::from_secs(24 * 3600);

/// What a problem counts as.
struct Class {
    cause: IncidentCause,
    alerts: BTreeSet<AlertKind>,
    delay: DurationMs,
}

impl Class {
    fn new(cause: IncidentCause, alert: AlertKind, delay: DurationMs) -> Self {
        Self { cause, alerts: BTreeSet::from([alert]), delay }
    }

    fn of_cluster(key: impl Into<String>, alert: AlertKind, delay: DurationMs) -> Self {
        Self::new(IncidentCause::Shared { org: None, key: key.into() }, alert, delay)
    }

    fn of_org(org: OrgId, key: impl Into<String>, alert: AlertKind, delay: DurationMs) -> Self {
        Self::new(IncidentCause::Shared { org: Some(org), key: key.into() }, alert, delay)
    }

    fn of_machine(name: &Name, alert: AlertKind) -> Self {
        Self::new(IncidentCause::Machine(name.clone()), alert, LASTING)
    }

    fn of_env(env: EnvId, part: EnvPart, alert: AlertKind) -> Self {
        let delay = if part == EnvPart::Waiting { STALLED } else { LASTING };
        Self::new(IncidentCause::Env(env, part), alert, delay)
    }
}

/// Adds a problem from the list of an org to a survey, unless it is mere advice or is reported as a single event.
pub fn add(state: &State, org: OrgId, row: &ProblemRow, survey: &mut Survey) {
    if row.severity == Severity::Advice {
        return;
    }

    let mut affects: BTreeSet<EnvId> =
        row.affects.iter().filter_map(|label| find_env(state, org, label)).collect();
    if hides_health(&row.fault) {
        survey.unknown_envs.extend(&affects);
    }
    if let Fault::Certificate { name, .. } = &row.fault {
        affects.extend(envs_with_host(state, org, name));
    }

    let Some(Class { cause, alerts, delay }) = classify(state, org, &row.fault) else { return };
    let scope = match &cause {
        IncidentCause::Env(env, _) => state.env_scope(*env),
        IncidentCause::Shared { org: Some(org), .. } => state.org_scope(*org),
        IncidentCause::Shared { org: None, .. } | IncidentCause::Machine(_) => Some(RoleScope::Cluster),
    };
    let Some(scope) = scope else { return };

    let text = row.fault.text();
    let line = with_scope(state, &scope, &sentence(state, &cause, &row.fault, &text));
    let next = text.next.map(|next| with_scope(state, &scope, &next));
    let is_of_deploy = is_of_deploy(state, &cause, &row.fault);
    let problem = Problem {
        cause,
        scope,
        since: Timestamp::ZERO,
        alerts,
        is_critical: is_critical(row),
        subject: text.subject,
        status: text.status,
        lines: vec![line],
        next,
        affects,
    };
    survey.add(Finding { problem, delay, is_of_deploy, is_indirect: is_indirect(&row.fault) });
}

/// A text of bounded length, whose commands work in any folder.
fn with_scope(state: &State, scope: &RoleScope, text: &str) -> String {
    let text = truncated(text, 2 * limits::DETAIL_CHARS);
    let (RoleScope::Env(org, app, env) | RoleScope::Preview(org, app, env)) = scope else { return text };

    let mut flags = vec![("--app", app.as_str()), ("--env", env.as_str())];
    if state.orgs.len() > 1 {
        flags.push(("--org", org.as_str()));
    }
    advised_commands::with_flags(&text, &flags)
}

fn classify(state: &State, org: OrgId, fault: &Fault) -> Option<Class> {
    let class = match fault {
        // Only clients find these, about the server that they talk to.
        Fault::NotReady { .. } | Fault::ReadyWithWarning { .. } => return None,
        Fault::Unchecked { .. } | Fault::NoQuorum | Fault::NoWriter { .. } => {
            Class::of_cluster("servers", AlertKind::ServerUnhealthy, LASTING)
        }
        Fault::Member { name, .. } => {
            Class::of_machine(machine_of_server(state, name), AlertKind::ServerUnhealthy)
        }
        Fault::NodesApart { .. } => Class::of_cluster("apart", AlertKind::NodeUnhealthy, LASTING),
        Fault::DatabaseUnprotected { .. } => {
            Class::of_cluster("database", AlertKind::ServerUnhealthy, LASTING)
        }
        Fault::ViewQuarantined { .. } => Class::of_cluster("views", AlertKind::ServerUnhealthy, LASTING),
        Fault::LogBackup { state: BackupFault::Failing { .. } } => {
            Class::of_cluster("backups fail", AlertKind::BackupFailed, LASTING)
        }
        Fault::LogBackup { .. } => Class::of_cluster("backups are old", AlertKind::BackupFailed, STALLED),
        Fault::Unrecoverable { .. } => Class::of_cluster("recovery", AlertKind::ClusterAtRisk, AT_RISK),
        Fault::BackupStore { .. } => Class::of_org(org, "backup store", AlertKind::VolumeAtRisk, AT_RISK),
        Fault::NoChannel | Fault::DatabaseUnverified { .. } => return None,
        Fault::ChannelSuspended { name, .. } => {
            Class::of_org(org, format!("channel {name}"), AlertKind::ChannelSuspended, LASTING)
        }
        Fault::NoHosts { .. } => Class::of_cluster("no hosts", AlertKind::NodeUnhealthy, STALLED),
        Fault::Host { name, state: fault } => classify_host(state, name, fault),
        Fault::Version { state: VersionFault::NewRelease(_) } => return None,
        Fault::Version { state: VersionFault::UpgradeStopped(_) } => {
            Class::of_cluster("upgrade", AlertKind::ClusterAtRisk, LASTING)
        }
        Fault::Version { state: VersionFault::Mixed(_) | VersionFault::NotFinalised(_) } => {
            Class::of_cluster("versions", AlertKind::ClusterAtRisk, AT_RISK)
        }
        // Each org has its own, because the reason may name a port or a host of one of its routes.
        Fault::RoutesClosed { .. } => Class::of_org(org, "closed routes", AlertKind::AppDegraded, LASTING),
        Fault::CertificateCoversOthers { host, .. } => {
            Class::of_org(org, format!("shared certificate {host}"), AlertKind::AppDegraded, AT_RISK)
        }
        Fault::Certificate { name, .. } => {
            let key = format!("certificate {name}");
            if state.certificates.console.as_ref() == Some(name) {
                Class::of_cluster(key, AlertKind::CertificateExpiring, LASTING)
            } else {
                Class::of_org(org, key, AlertKind::CertificateExpiring, LASTING)
            }
        }
        Fault::Memory { env, process, state: fault } => {
            let env = find_env(state, org, env)?;
            match fault {
                MemoryFault::NoRoom { .. } => Class::of_env(env, EnvPart::Waiting, AlertKind::AppWaiting),
                MemoryFault::CapReached(_) => {
                    Class::of_env(env, EnvPart::Memory(process.clone()), AlertKind::MemoryCapReached)
                }
                MemoryFault::CapRestored(_) => return None,
            }
        }
        Fault::Git { env, state: GitFault::RightsLost(_) | GitFault::AwaitsApproval(_) } => {
            Class::of_env(find_env(state, org, env)?, EnvPart::Waiting, AlertKind::AppWaiting)
        }
        Fault::Infrastructure { fault } => return classify_infrastructure(fault),
        Fault::Environment { env, health, fault } => {
            return classify_env(state, find_env(state, org, env)?, *health, fault);
        }
    };
    Some(class)
}

fn classify_host(state: &State, name: &Name, fault: &NodeFault) -> Class {
    match fault {
        NodeFault::Offline { .. } | NodeFault::Lost => {
            let mut class = Class::of_machine(name, AlertKind::NodeOffline);

            // Either of these is the reason why the instances of the host are not replaced.
            for alert in [Alert::Suspicion, Alert::MoveLimit] {
                if state.scheduler.alerts.contains_key(&alert) {
                    class.alerts.insert(alert.kind());
                }
            }
            class
        }
        NodeFault::Silent(NodeRole::Edge) => Class::of_machine(name, AlertKind::EdgeDown),
        NodeFault::Suspected | NodeFault::Silent(NodeRole::Agent) | NodeFault::Revoked => {
            Class::of_machine(name, AlertKind::NodeUnhealthy)
        }
        NodeFault::Apart(_) => Class::of_cluster("apart", AlertKind::NodeUnhealthy, LASTING),
        NodeFault::UnderPressure(reason) => {
            let alert =
                if *reason == Reason::DiskFull { AlertKind::DiskPressure } else { AlertKind::NodeUnhealthy };
            Class::of_cluster(format!("pressure {name}"), alert, LASTING)
        }
        NodeFault::DrainStuck(_) => {
            Class::of_cluster(format!("drain {name}"), AlertKind::DrainStuck, LASTING)
        }
        NodeFault::NoOverlay(_) | NodeFault::LinkDown { .. } => links(),
        NodeFault::ConnectionsLimited { .. } => {
            Class::of_cluster(format!("connections {name}"), AlertKind::NodeUnhealthy, LASTING)
        }
        NodeFault::UnknownVolumes(_)
        | NodeFault::NoUserNamespaces(_)
        | NodeFault::OffersTooMuch { .. }
        | NodeFault::OutsideOverlay
        | NodeFault::ConnectionsRefused { .. }
        | NodeFault::EmulatesMicrovms
        | NodeFault::CouldOfferMore { .. } => {
            Class::of_cluster(format!("setup {name}"), AlertKind::ClusterAtRisk, AT_RISK)
        }
    }
}

/// A partition breaks many links at once, so all links are one cause.
fn links() -> Class {
    Class::of_cluster("links", AlertKind::OverlayPartition, LASTING)
}

/// Classifies a fault of hosts that verdicts know of, although the list has no problem of that host or link.
fn classify_infrastructure(fault: &EnvFault) -> Option<Class> {
    if matches!(fault, EnvFault::LinkDown { .. }) {
        return Some(links());
    }

    // What is left without a host only says that the leader is new.
    let name: Name = fault.node()?.parse().ok()?;
    let is_of_edge = matches!(fault, EnvFault::EdgeSilent { .. } | EnvFault::EdgeUnknown { .. });
    let is_planned = matches!(fault, EnvFault::Node { state: HostFault::Disabled | HostFault::Draining, .. });
    if is_planned {
        return Some(Class::of_cluster(format!("drain {name}"), AlertKind::DrainStuck, LASTING));
    }
    Some(Class::of_machine(&name, if is_of_edge { AlertKind::EdgeDown } else { AlertKind::NodeUnhealthy }))
}

fn classify_env(state: &State, env: EnvId, health: EnvHealth, fault: &EnvFault) -> Option<Class> {
    let waiting = Class::of_env(env, EnvPart::Waiting, AlertKind::AppWaiting);
    if health == EnvHealth::Deploying {
        return Some(waiting);
    }

    match fault {
        // The event of a failed deploy is its alert, and a user has watched a run that was started by hand.
        EnvFault::Deploy { state: DeployFault::Failed, .. }
        | EnvFault::Secrets { rollout: SecretsRollout::Failed, .. }
        | EnvFault::Task { is_scheduled: false, .. } => None,
        EnvFault::Deploy { .. } | EnvFault::Secrets { .. } | EnvFault::RoutePending { .. } => Some(waiting),
        // The verdict mentions a crash for some minutes, but a single one that is over has not lasted.
        EnvFault::Process { process, desired, ready, has_crashed: true, .. }
            if ready >= desired && !has_crashed_again(state, env, process) =>
        {
            None
        }
        // Scaling to zero is a way to stop.
        EnvFault::RouteUnreachable { cause: Unreachable::ScaledToZero { .. }, .. } => None,
        EnvFault::Task { task, outcome, .. } => {
            let alert = match outcome {
                Outcome::Missed => AlertKind::TaskMissed,
                Outcome::Unknown => AlertKind::TaskUnknown,
                Outcome::Failed | Outcome::Succeeded => AlertKind::TaskFailed,
            };
            Some(Class::of_env(env, EnvPart::Task(task.clone()), alert))
        }
        EnvFault::Volume { name, volume, state: fault, .. } => {
            classify_volume(state, env, name, *volume, *fault)
        }
        // The verdict speaks of a killed worker for an hour, in which the app may fail in another way.
        EnvFault::Symptom { process, symptom: Symptom::WorkersKilled, .. } => {
            Some(Class::of_env(env, EnvPart::Memory(process.clone()), AlertKind::AppDegraded))
        }
        EnvFault::Process { .. }
        | EnvFault::Answers { .. }
        | EnvFault::Symptom { .. }
        | EnvFault::RouteClosed { .. }
        | EnvFault::RouteUnreachable { .. }
        | EnvFault::Node { .. }
        | EnvFault::EdgeSilent { .. }
        | EnvFault::EdgeUnknown { .. }
        | EnvFault::LinkDown { .. }
        | EnvFault::LinksUnknown
        | EnvFault::NotLeader => {
            let mut class = Class::of_env(env, EnvPart::Serving, AlertKind::AppDegraded);
            if health == EnvHealth::Down {
                class.alerts.insert(AlertKind::AppDown);
            }
            Some(class)
        }
    }
}

/// Whether an instance of a process has crashed several times in a row.
fn has_crashed_again(state: &State, env: EnvId, process: &Name) -> bool {
    let instances = state.replicas_of(env).filter(|(_, instance)| instance.process == *process);
    instances.filter_map(|(_, instance)| instance.crash.as_ref()).any(|crash| crash.in_a_row > 1)
}

fn classify_volume(
    state: &State,
    env: EnvId,
    name: &str,
    id: Option<VolumeId>,
    fault: VolumeFault,
) -> Option<Class> {
    let storage = EnvPart::Volume(name.to_owned());
    let backups = EnvPart::Backups(name.to_owned());
    Some(match fault {
        // Recovery points give way by design, and a disk that is full has its own incident.
        VolumeFault::PointSkipped | VolumeFault::PointsRemoved => return None,
        VolumeFault::OnOfflineNode | VolumeFault::OnLostNode => {
            Class::of_env(env, storage, AlertKind::VolumeNodeLost)
        }
        VolumeFault::Damaged | VolumeFault::Gone => Class::of_env(env, storage, AlertKind::VolumeDamaged),
        VolumeFault::NearlyFull => Class::of_env(env, storage, AlertKind::VolumeNearlyFull),
        VolumeFault::NotCreated | VolumeFault::TooSmall { .. } => {
            Class::of_env(env, storage, AlertKind::AppDegraded)
        }
        VolumeFault::BeingCreated => Class::of_env(env, EnvPart::Waiting, AlertKind::AppWaiting),
        VolumeFault::Unproven => Class::of_env(env, backups, AlertKind::VolumeUnproven),
        VolumeFault::Unprotected => {
            Class::of_env(env, EnvPart::Standby(name.to_owned()), AlertKind::VolumeUnprotected)
        }
        VolumeFault::AwaitsPromotion => Class::of_env(env, storage, AlertKind::AppDown),
        // The verdict has one word for a failed backup and for a gap in the WAL.
        VolumeFault::BackupFailed => {
            let mut class = Class::of_env(env, backups, AlertKind::VolumeBackupFailed);
            if let Some(volume) = id.and_then(|id| state.volumes.get(id))
                && volume.alerts.contains_key(&Alert::DatabaseArchive)
            {
                class.alerts.insert(AlertKind::VolumeWalGap);
                if !volume.alerts.contains_key(&Alert::VolumeBackupFailed) {
                    class.alerts.remove(&AlertKind::VolumeBackupFailed);
                }
            }
            class
        }
    })
}

/// The list calls each crash and each failed task critical. An incident is critical only if service or data is lost.
fn is_critical(row: &ProblemRow) -> bool {
    match &row.fault {
        Fault::Environment { fault: EnvFault::Volume { state, .. }, .. } => {
            matches!(
                state,
                VolumeFault::Damaged
                    | VolumeFault::Gone
                    | VolumeFault::OnLostNode
                    | VolumeFault::AwaitsPromotion
            )
        }
        Fault::Environment { health, .. } => *health == EnvHealth::Down,
        _ => row.severity == Severity::Critical,
    }
}

/// Whether a deploy reports the fault: nothing has served yet, or new instances fail while the old ones serve.
fn is_of_deploy(state: &State, cause: &IncidentCause, fault: &Fault) -> bool {
    let IncidentCause::Env(env, EnvPart::Serving) = cause else { return false };
    let Some(env) = state.envs.get(env) else { return false };

    let is_partial_failure = matches!(
        fault,
        Fault::Environment { health: EnvHealth::Degraded, fault: EnvFault::Process { .. }, .. }
    );
    env.serving.is_none() || (env.rolling.is_some() && is_partial_failure)
}

fn is_indirect(fault: &Fault) -> bool {
    let Fault::Environment { fault: EnvFault::RouteUnreachable { cause, .. }, .. } = fault else {
        return false;
    };
    matches!(cause, Unreachable::EdgesSilent | Unreachable::CutOff { .. })
}

/// Whether a fault keeps the leader from knowing the health of the environments that it affects.
const fn hides_health(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Host { state: NodeFault::Apart(_), .. }
            | Fault::Infrastructure { fault: EnvFault::EdgeUnknown { .. } | EnvFault::LinksUnknown }
    )
}

/// The problem as a sentence that begins with its subject, and then says what is wrong.
fn sentence(state: &State, cause: &IncidentCause, fault: &Fault, text: &FaultText) -> String {
    // All users of the org read this, but only some may see what the channel's receiver has answered.
    if let Fault::ChannelSuspended { .. } = fault {
        return format!("{} is suspended, and gets no alerts", text.subject);
    }

    let (IncidentCause::Env(id, part), Fault::Environment { env, health, fault }) = (cause, fault) else {
        return format!("{}: {}", text.subject, text.reason);
    };

    let reason = without_output(state, *id, fault);
    match health {
        _ if *part == EnvPart::Waiting => format!("{env} is waiting: {reason}"),
        EnvHealth::Down => format!("{env} is down: {reason}"),
        EnvHealth::Unknown => format!("{env} may be down: {reason}"),
        // Such a fault can stand beside one that takes the app down.
        _ if matches!(fault, EnvFault::Volume { .. } | EnvFault::Symptom { .. }) => {
            format!("{env}: {reason}")
        }
        _ => format!("{env} is degraded: {reason}"),
    }
}

/// The sentence of a fault. That of a process can quote what the app has answered to a health check, or what its
/// microVM has printed, so it is made again from the reasons of the instances.
fn without_output(state: &State, env: EnvId, fault: &EnvFault) -> String {
    let is_about_all = matches!(fault, EnvFault::Deploy { .. });
    let mut quoting_reason = None;
    for (_, instance) in state.replicas_of(env) {
        if !is_about_all && !fault.is_of_process(&instance.process) {
            continue;
        }

        let last_crash = instance.crash.as_ref().map(|crash| crash.reason);
        let present_reason = instance.reason.as_ref().map(|(reason, _)| *reason);
        for reason in [last_crash, present_reason] {
            if reason.is_some_and(Reason::may_quote_app) {
                quoting_reason = reason;
            }
        }
    }

    let mut fault = fault.clone();
    if let Some(reason) = quoting_reason
        && let Some(detail) = fault.detail_mut()
    {
        *detail = format!("an instance {}", reason.predicate(""));
    }
    fault.to_string()
}

fn find_env(state: &State, org: OrgId, label: &EnvLabel) -> Option<EnvId> {
    let app = state.app_names.get(&(org, label.app.clone()))?;
    state.env_names.get(&(*app, label.env.clone())).copied()
}

/// The environments of an org that have a route for a host which a certificate of this name covers.
fn envs_with_host(state: &State, org: OrgId, name: &HostPattern) -> Vec<EnvId> {
    let mut envs = Vec::new();
    for route in state.routes.values() {
        let is_covered = route.matches.host().is_some_and(|host| host == *name || name.covers(host.as_str()));
        if is_covered && state.org_of(route.env) == Some(org) {
            envs.push(route.env);
        }
    }
    envs
}

/// The name of the host on whose machine a server runs, or else the server's own name.
fn machine_of_server<'a>(state: &'a State, server: &'a Name) -> &'a Name {
    let member = state.members.iter().find(|(_, member)| member.name == *server && member.removed.is_none());
    let Some((member_id, _)) = member else { return server };

    let host = state.nodes.iter().find(|(id, _)| hosts::is_beside(state, **id, *member_id));
    host.map_or(server, |(_, node)| &node.name)
}
