//! Explains why the actual state differs from the desired one, from the facts that the planner uses.

use super::{
    Contact, Observed,
    drain_wait::DRAIN_WAIT,
    environment_inventory::{Group, Inventory, Mode, Replica},
    explain_placement::{Shortfalls, spare_host_lines},
    explain_volumes::{snapshots_text, volume_lines},
    node_liveness::{suspicion, why_not_replaced},
    waits::{LISTED_INSTANCES_MAX, describe_waits, group_waits, secrets_wait},
};
use crate::{
    event::DeployKind,
    nodes::NodeHealth,
    plan::closed_routes,
    state::{Crash, Deploy, DeployState, InstanceState, NodeState, Route, RouteState, State},
};
use holdfast_types::{
    DeployId, DurationMs,
    EnvHealth::{self, Degraded, Deploying, Down, Healthy, Unknown},
    EnvId, EventId, Name, NodeId, NoteKind, SecretKey, Timestamp,
    env_fault::{
        ClosureCause, DeployFault, EnvFault, HostFault, RouteClosure, RoutePhase, SecretsInUse,
        SecretsRollout, Symptom,
    },
    plan::Reason,
    plan::{NodeRole, RouteMatch},
    wait::{self, ProcessWait},
};
use std::collections::{BTreeMap, BTreeSet};

/// How long a failed deploy keeps an environment from converging, if an earlier release serves.
const FAILURE_RECENT: DurationMs = DurationMs::from_secs(3600);

/// Whether a [`Difference`] keeps the environment from converging.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Waiting does not end it, or it is about the past.
    Info,
    /// Something is not as declared, or does not stay so.
    Problem,
}

/// A fault of an environment, with its weight in the verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The verdict that the fault alone would lead to.
    pub health: EnvHealth,
    pub severity: Severity,
    pub fault: EnvFault,
    /// The last event that changed the fault.
    pub since: EventId,
}

impl Inventory<'_> {
    /// A line that keeps the environment from converging.
    pub(super) fn problem_line(&self, health: EnvHealth, fault: EnvFault) -> Difference {
        Difference { health, severity: Severity::Problem, fault, since: self.env.changed }
    }

    /// A line that does not keep the environment from converging.
    pub(super) fn info_line(&self, health: EnvHealth, fault: EnvFault) -> Difference {
        Difference { severity: Severity::Info, ..self.problem_line(health, fault) }
    }

    /// How much what the last deploy has left behind counts: an old failure holds up nothing.
    fn severity_of_deploy(&self) -> Severity {
        let latest = self.env.latest.and_then(|id| self.state.deploys.get(&id));
        let is_old = latest.is_some_and(|deploy| {
            deploy.state == DeployState::Failed
                && deploy.ended.is_some_and(|ended| self.now >= ended.plus(FAILURE_RECENT))
        });
        if is_old && self.env.serving.is_some() { Severity::Info } else { Severity::Problem }
    }
}

fn command(state: &State, env: EnvId, words: &str) -> String {
    let label = state.env_label(env);
    let (app, env) = label.split_once('/').unwrap_or((&label, ""));
    format!("holdfast {words} --app {app} --env {env}")
}

/// How an environment differs from what is declared. Whether it is well is for [`Verdicts`](super::Verdicts) to say.
pub fn explain(state: &State, env: EnvId, observed: &Observed, now: Timestamp) -> Vec<Difference> {
    match Inventory::new(state, env, observed, now) {
        Some(inventory) => differences(&inventory, &Shortfalls::new()),
        None => Vec::new(),
    }
}

pub(super) fn differences(inventory: &Inventory<'_>, shortfalls: &Shortfalls) -> Vec<Difference> {
    let state = inventory.state;
    let env = inventory.env_id;

    let mut lines = Vec::from_iter(deploy_line(inventory));
    lines.extend(secrets_line(inventory));
    lines.extend(inventory.groups.iter().filter_map(|(name, group)| process_line(inventory, name, group)));
    lines.extend(volume_lines(inventory));
    lines.extend(state.routes_of(env).filter_map(|(_, route)| route_line(inventory, route)));
    lines.extend(nodes_of(inventory).into_iter().filter_map(|id| node_line(inventory, id)));
    lines.extend(spare_host_lines(inventory, shortfalls));
    lines.extend(refusal_lines(inventory));
    lines.extend(state.scheduled(env).filter_map(|(task, _)| task_line(inventory, task)));
    lines
}

/// A scheduled task whose last run went wrong.
fn task_line(inventory: &Inventory<'_>, task: &Name) -> Option<Difference> {
    let (_, detail, run) = inventory.state.finding(inventory.env_id, task)?;
    let (_, ended) = inventory.state.runs.of(inventory.env_id).find(|(id, _)| *id == run)?;
    let fault =
        EnvFault::Task { task: task.clone(), run, outcome: ended.outcome()?, is_scheduled: true, detail };
    Some(inventory.info_line(Degraded, fault))
}

/// For each process, the connections that the firewall has refused: to other environments, and to hosts.
fn refusal_lines(inventory: &Inventory<'_>) -> impl Iterator<Item = Difference> {
    let mut refusals = Vec::new();
    for kind in [NoteKind::ConnectionsNotAllowed, NoteKind::ConnectionsRefused] {
        let mut by_process = BTreeMap::new();
        for (id, instance) in inventory.state.instances_of(inventory.env_id) {
            if let Some(agent) = inventory.observed.agent(instance.node)
                && let Some(notes) = agent.notes.get(&id)
                && let Some(note) = notes.iter().find(|note| note.kind == kind)
            {
                by_process.insert(&instance.process, note);
            }
        }
        refusals.extend(by_process);
    }

    refusals.into_iter().map(move |(process, note)| {
        let detail = note.text.replace(char::is_control, " ");
        let symptom = Symptom::ConnectionsNotAllowed;
        inventory.info_line(Healthy, EnvFault::Symptom { process: process.clone(), symptom, detail })
    })
}

/// Describes the latest deploy of an environment, unless it has succeeded.
fn deploy_line(inventory: &Inventory<'_>) -> Option<Difference> {
    let id = inventory.env.latest?;
    let deploy = inventory.state.deploys.get(&id)?;
    let number = inventory.state.releases.get(&deploy.release).map_or(0, |release| release.number);
    let seconds_left = deploy.deadline.since(inventory.now).as_ms() / 1000;
    let awaits_secrets = inventory.awaiting_secrets.is_some_and(|(waiting_id, _)| waiting_id == id);

    let (fault, detail) = match deploy.state {
        DeployState::Succeeded => return None,
        DeployState::Failed => {
            let mut parts = Vec::from_iter(deploy.failure_description());
            parts.extend(rollback_hint(inventory.state, id));
            (DeployFault::Failed, parts.join("; "))
        }
        DeployState::Cutover => (DeployFault::CutOver, describe_waits(inventory)),
        _ if awaits_secrets => {
            let wanted = secrets_wanted(inventory.state, deploy);
            (DeployFault::NeedsSecrets, format!("{wanted}; the deploy gives up in {seconds_left}s"))
        }
        _ => {
            let mut text = describe_waits(inventory);
            if deploy.failures > 0 {
                text.push_str(&format!("; {} of {} attempts failed", deploy.failures, deploy.attempts));
            }
            if !inventory.is_deadline_paused() {
                text.push_str(&format!("; the deploy gives up in {seconds_left}s"));
            }
            let has_only_started = deploy.state == DeployState::Started;
            let fault = if has_only_started { DeployFault::Started } else { DeployFault::Rolling };
            (fault, text)
        }
    };

    let health = match deploy.state {
        DeployState::Failed if inventory.env.serving.is_none() => Down,
        DeployState::Failed => Degraded,
        _ => Deploying,
    };
    let line = inventory
        .problem_line(health, EnvFault::Deploy { deploy: id, release: number, state: fault, detail });
    Some(Difference { severity: inventory.severity_of_deploy(), ..line })
}

/// The secrets that a deploy waits for, with the command to set them.
pub(super) fn secrets_wanted(state: &State, deploy: &Deploy) -> String {
    let missing = state.missing_secrets(deploy);
    let names: Vec<&str> = missing.iter().map(SecretKey::as_str).collect();
    let command = command(state, deploy.env, &format!("secrets set {}", names.join(" ")));
    format!("{}: {command}", secrets_wait(state, deploy))
}

/// Reports that some instances run with an outdated version of the secrets, and whether a deploy is updating them.
fn secrets_line(inventory: &Inventory<'_>) -> Option<Difference> {
    let bundle = inventory.state.secrets.bundles.get(&inventory.env_id)?;
    let newest = bundle.newest();

    // Count the live instances by the version of the secrets that they run with.
    let mut counts = BTreeMap::<Option<u32>, u32>::new();
    for (_, instance) in inventory.state.replicas_of(inventory.env_id) {
        if instance.is_live() {
            *counts.entry(inventory.state.secrets_version(instance)).or_default() += 1;
        }
    }
    if counts.keys().all(|version| *version == Some(newest)) {
        return None;
    }

    // Say nothing if the latest deploy had the newest secrets and failed, unless it only rolled out secrets. The line
    // about that deploy already says what to do.
    let latest = inventory.env.latest.and_then(|id| inventory.state.deploys.get(&id));
    let failed_deploy =
        latest.filter(|deploy| deploy.state == DeployState::Failed && deploy.secrets == Some(newest));
    if failed_deploy.is_some_and(|deploy| deploy.kind != DeployKind::Secrets) {
        return None;
    }

    // A restart after such a deploy keeps the older secrets. Only values that a user has set are still worth a line.
    let restart = latest.filter(|deploy| deploy.kind == DeployKind::Restart);
    let kept_version = restart.map(|deploy| deploy.secrets.unwrap_or(0)).filter(|version| *version < newest);
    if kept_version
        .is_some_and(|version| inventory.state.has_only_applied_values_since(inventory.env_id, version))
    {
        return None;
    }

    let rolling = inventory.env.rolling.and_then(|id| inventory.state.deploys.get(&id));
    let rollout = match rolling {
        _ if kept_version.is_some() => SecretsRollout::Failed,
        Some(deploy) if deploy.secrets == Some(newest) && deploy.state.is_active() => SecretsRollout::Rolling,
        Some(_) => SecretsRollout::Pending,
        None if failed_deploy.is_some() => SecretsRollout::Failed,
        None => SecretsRollout::Stopped,
    };

    let in_use = counts.into_iter().map(|(version, instances)| SecretsInUse { version, instances }).collect();
    let health = if rolling.is_some() { Deploying } else { Degraded };
    let line = inventory.problem_line(health, EnvFault::Secrets { newest, in_use, rollout });
    let severity = if kept_version.is_some() { Severity::Info } else { inventory.severity_of_deploy() };
    Some(Difference { severity, since: bundle.current()?.event, ..line })
}

/// Tells a user what to do about a deploy that failed, or whose instances crash. Returns `None` for any other deploy.
pub fn rollback_hint(state: &State, id: DeployId) -> Option<String> {
    let deploy = state.deploys.get(&id)?;
    let env = state.envs.get(&deploy.env)?;
    let serving_text = serves(state, deploy.env);

    let hint = match deploy.state {
        DeployState::Failed if env.serving.is_none() => {
            format!("{serving_text}; fix the cause and apply again")
        }
        DeployState::Failed if deploy.kind == DeployKind::Secrets => format!(
            "{serving_text}; undo the change of variables or secrets with holdfast secrets rollback, or set the correct values"
        ),
        DeployState::Failed => {
            format!("{serving_text}; go back with holdfast rollback, or fix the cause and apply again")
        }
        DeployState::Succeeded if deploy.crashes > 0 && env.serving == Some(id) => {
            undo_command(state, deploy)?
        }
        _ => return None,
    };

    Some(with_data_advice(state, id, deploy, hint))
}

/// Tells a user how to undo a deploy that has succeeded. Returns `None` if there is nothing to go back to.
pub fn undo_hint(state: &State, id: DeployId) -> Option<String> {
    let deploy = state.deploys.get(&id)?;
    Some(with_data_advice(state, id, deploy, undo_command(state, deploy)?))
}

fn undo_command(state: &State, deploy: &Deploy) -> Option<String> {
    if let Some(version) = state.secrets_before_last_change(deploy.env) {
        return Some(format!("holdfast secrets rollback {version}, or set the correct values"));
    }
    let previous_release = state.release_before(state.envs.get(&deploy.env)?)?;
    let number = state.releases.get(&previous_release)?.number;
    Some(format!("holdfast rollback {number}, or fix the cause and apply again"))
}

/// Adds to a hint how to get back the data from before a deploy.
fn with_data_advice(state: &State, id: DeployId, deploy: &Deploy, mut hint: String) -> String {
    if let Some(offers) = state.restore_offers(id) {
        hint.push_str(&offers);
    }
    if let Some(snapshots) = snapshots_text(state, deploy) {
        hint.push_str(&format!("; {snapshots}"));
    }
    hint
}

/// Describes which releases of an environment have ready instances, and how many.
pub fn serves(state: &State, env_id: EnvId) -> String {
    let Some(env) = state.envs.get(&env_id) else { return "nothing serves".to_owned() };
    if env.stopped.is_everything() {
        return "the environment is stopped".to_owned();
    }
    let serving_number = state.release_of(env.serving).map(|release| release.number);
    let wanted: u32 = state.wanted(env).values().sum();

    let mut ready_by_release = BTreeMap::<u32, u32>::new();
    for (_, instance) in state.replicas_of(env_id) {
        if instance.state != InstanceState::Ready {
            continue;
        }

        // An instance that a deploy left unchanged still names an older release. Count it for the serving release.
        let matches_serving = env.serving.is_some_and(|id| state.is_as_of(instance, id));
        let number = match serving_number {
            Some(number) if matches_serving => number,
            _ => state.releases.get(&instance.release).map_or(0, |release| release.number),
        };
        *ready_by_release.entry(number).or_default() += 1;
    }

    // The release that is meant to serve is named first.
    let mut texts = Vec::new();
    if let Some(number) = serving_number {
        let count = ready_by_release.remove(&number).unwrap_or(0);
        if count >= wanted {
            texts.push(format!("release {number} still serves"));
        } else if count == 0 {
            texts.push(format!("release {number} does not answer yet: its instances start again"));
        } else {
            let down = processes_down(state, env_id, &state.wanted(env));
            texts.push(format!("release {number} serves with {count} of {wanted} instances{down}"));
        }
    } else if ready_by_release.is_empty() {
        texts.push("nothing has served yet".to_owned());
    }

    for (number, count) in ready_by_release {
        let instances = wait::counted(count, "instance");
        if serving_number.is_some() {
            texts.push(format!("release {number} serves with {instances}"));
        } else {
            // The ready instances of a first deploy may be only its databases.
            texts.push(format!("release {number} has {instances} ready, but has never been live"));
        }
    }
    texts.join(", ")
}

/// Names the wanted processes that have no ready instance, as the end of a sentence. Empty if there are none.
fn processes_down(state: &State, env: EnvId, wanted: &BTreeMap<Name, u32>) -> String {
    let ready: BTreeSet<&Name> = state
        .replicas_of(env)
        .filter(|(_, instance)| instance.state == InstanceState::Ready)
        .map(|(_, instance)| &instance.process)
        .collect();
    let down: Vec<&str> = wanted
        .iter()
        .filter(|(name, count)| **count > 0 && !ready.contains(*name))
        .map(|(name, _)| name.as_str())
        .collect();

    match down.as_slice() {
        [] => String::new(),
        [process] => format!(", but {process} is down"),
        [others @ .., last] => format!(", but {} and {last} are down", others.join(", ")),
    }
}

/// Describes how a process differs from its declaration. Returns `None` if it is as declared and has not crashed
/// lately.
fn process_line(inventory: &Inventory<'_>, name: &Name, group: &Group<'_>) -> Option<Difference> {
    let waits = group_waits(inventory, name, group);
    let has_no_target = matches!(inventory.mode, Mode::Idle);
    let is_as_declared = waits.is_empty() && (group.is_rolled_out(inventory.now) || has_no_target);

    let mut crashes = Vec::new();
    for replica in group.ready() {
        if let Some(crash) = replica.instance.recent_crash(inventory.now) {
            crashes.push((replica, crash));
        }
    }
    if is_as_declared && crashes.is_empty() {
        return None;
    }

    // The text may be cut off, so the crashes come first.
    let mut problems = Vec::new();
    for (replica, crash) in crashes.iter().take(LISTED_INSTANCES_MAX) {
        problems.push(crash_text(replica, crash));
    }
    problems.extend(waits.iter().map(ToString::to_string));

    let health = if !crashes.is_empty() {
        Degraded
    } else if is_only_draining(inventory, group, &waits) {
        Healthy
    } else {
        process_health(inventory, group)
    };

    // A single crash that the process has recovered from is only worth a note.
    let is_crash_looping = crashes.iter().any(|(_, crash)| crash.in_a_row > 1);
    let severity = if is_as_declared && !is_crash_looping { Severity::Info } else { Severity::Problem };

    // Unlike `crashes`, this also covers the instances that are not ready.
    let mut live = group.staying.iter().chain(&group.old);
    let has_crashed = live.any(|replica| replica.instance.recent_crash(inventory.now).is_some());
    let fault = EnvFault::Process {
        process: name.clone(),
        desired: group.desired,
        ready: group.ready().count() as u32,
        has_crashed,
        detail: problems.join("; "),
    };
    let since = last_change(group).unwrap_or(inventory.env.changed);
    Some(Difference { health, severity, fault, since })
}

/// The last event that changed an instance of a group, apart from those on offline nodes.
fn last_change(group: &Group<'_>) -> Option<EventId> {
    let lists = [&group.staying, &group.old, &group.useless, &group.evicted, &group.failed, &group.draining];
    lists.into_iter().flatten().map(|replica| replica.instance.changed).max()
}

/// Whether a process serves as declared, and only its former instances are still stopping, within their usual time.
fn is_only_draining(inventory: &Inventory<'_>, group: &Group<'_>, waits: &[ProcessWait]) -> bool {
    let now = inventory.now;
    let all_in_time = group.draining.iter().all(|replica| {
        let drain_end = replica.instance.since.plus(inventory.open_wait(replica)).plus(DRAIN_WAIT);
        now < drain_end
    });
    let waits_only_for_instances = waits
        .iter()
        .all(|wait| matches!(wait, ProcessWait::Instance { .. } | ProcessWait::MoreInstances { .. }));

    inventory.env.rolling.is_none()
        && group.desired > 0
        && group.staying.len() as u32 == group.desired
        && group.staying.iter().all(|replica| replica.available && replica.is_stable(now))
        && group.evicted.is_empty()
        && group.failed.is_empty()
        && !group.draining.is_empty()
        && all_in_time
        && waits_only_for_instances
}

/// How bad it is that a process is not as wanted. Instances that start, or are replaced as planned, are no fault.
fn process_health(inventory: &Inventory<'_>, group: &Group<'_>) -> EnvHealth {
    let ready = group.ready().count() as u32;
    let now = inventory.now;
    let live = group.staying.iter().chain(&group.old);
    let unready: Vec<_> =
        live.filter(|replica| !replica.is_ready()).map(|replica| replica.instance).collect();
    let has_fault = !group.failed.is_empty()
        || !group.stranded.is_empty()
        || unready.iter().any(|instance| instance.was_ready || instance.crash.is_some());

    // Outside of a deploy, no deadline ends the wait for an instance.
    let deadline = inventory.release.map(|release| release.manifest.deploy.deadline).unwrap_or_default();
    let starting = unready.iter().filter(|instance| now < instance.allocated.plus(deadline)).count() as u32;
    let has_too_few = ready + starting < group.desired || (ready == 0 && group.desired > 0);
    let is_short = has_too_few && !inventory.is_rolling();

    if !has_fault && !is_short {
        Deploying
    } else if ready > 0 || group.desired == 0 {
        Degraded
    } else if !group.stranded.is_empty() && suspicion(inventory.state, inventory.observed, now).is_some() {
        Unknown
    } else {
        Down
    }
}

/// A crash of one that is ready again.
fn crash_text(replica: &Replica<'_>, crash: &Crash) -> String {
    let times =
        if crash.in_a_row > 1 { format!("{} times in a row", crash.in_a_row) } else { "once".to_owned() };
    let id = replica.id.short();
    let last = crash.reason.predicate(&crash.detail);
    let cap = if crash.reason == Reason::OomKilled {
        format!(" with a cap of {}", replica.instance.cap)
    } else {
        String::new()
    };
    format!("{id} stopped unexpectedly {times}, when it {last}, and is ready again{cap}")
}

fn route_line(inventory: &Inventory<'_>, route: &Route) -> Option<Difference> {
    let causes = closed_routes::closures(inventory.state, inventory.observed, route);
    let line = if causes.is_empty() {
        let phase = match route.state {
            RouteState::Active => return None,
            RouteState::Requested => RoutePhase::Requested,
            RouteState::Validated => RoutePhase::Validated,
            RouteState::Updating => RoutePhase::Updating,
        };
        let detail = inventory.edges.behind(route.routed).join(", ");
        inventory
            .problem_line(Deploying, EnvFault::RoutePending { route: route.matches.clone(), phase, detail })
    } else {
        let health = closed_health(inventory, route, &causes);
        inventory.problem_line(health, EnvFault::RouteClosed { route: route.matches.clone(), causes })
    };

    let since = inventory.state.event_of(route.routed).unwrap_or(inventory.state.head);
    Some(Difference { since, ..line })
}

/// Whether a route that is closed still answers some clients: over plain HTTP, or at another edge.
fn closed_health(inventory: &Inventory<'_>, route: &Route, closures: &[RouteClosure]) -> EnvHealth {
    let causes: Vec<ClosureCause> = closures.iter().map(|closure| closure.cause).collect();
    let closing_causes = [ClosureCause::ServerName, ClosureCause::NoPassword, ClosureCause::NoConsole];
    if closing_causes.iter().any(|cause| causes.contains(cause)) {
        return Down;
    }
    if causes.contains(&ClosureCause::CertificateOrdered) {
        return Deploying;
    }
    if causes.contains(&ClosureCause::NoCertificate) && route.http.redirect {
        return Down;
    }

    let is_public_http = matches!(&route.matches, RouteMatch::Http { host, .. } if !host.is_local());
    let edges = inventory.observed.nodes.values().filter(|status| status.edge.is_some()).count();
    if is_public_http || edges > 1 { Degraded } else { Down }
}

/// The nodes that matter to this environment.
fn nodes_of(inventory: &Inventory<'_>) -> BTreeSet<NodeId> {
    let Inventory { state, observed, env_id, .. } = *inventory;
    let mut nodes = BTreeSet::new();
    for (_, instance) in state.instances_of(env_id) {
        if instance.holds_memory() {
            nodes.insert(instance.node);
        }
    }

    // Any node can claim to be apart, so only an edge counts, or a host that has run this environment.
    for (id, _) in observed.nodes.iter().filter(|(_, status)| status.apart.is_some()) {
        let is_edge = state.nodes.get(id).is_some_and(|node| node.roles.contains(&NodeRole::Edge));
        if is_edge || state.node_access.has_run(*id, env_id) {
            nodes.insert(*id);
        }
    }
    nodes
}

/// Describes what is wrong with a node, as it affects one environment. Returns `None` if nothing is wrong.
fn node_line(inventory: &Inventory<'_>, id: NodeId) -> Option<Difference> {
    let Inventory { state, observed, env_id, now, .. } = *inventory;
    let node = state.nodes.get(&id)?;
    let pressure = observed.agent(id).and_then(|agent| agent.pressure);
    // A node is "apart" if it holds a plan that this cluster's log never made. Such a node is sent no plans.
    let apart_reason = observed.nodes.get(&id).and_then(|status| status.apart.clone());
    let contact = observed.contact(state, id, NodeRole::Agent, now);

    let has_volumes =
        state.volumes.of_env(env_id).any(|(_, volume)| volume.node == id && volume.is_current());

    let (health, severity, host_fault) = if node.is_revoked {
        let is_needed = has_volumes || has_live_instance(inventory, id);
        let severity = if is_needed { Severity::Problem } else { Severity::Info };
        (Degraded, severity, HostFault::Revoked { is_needed })
    } else if let Some(detail) = apart_reason {
        (Unknown, Severity::Problem, HostFault::Apart { detail })
    } else if node.health == NodeHealth::Offline {
        let is_needed = has_volumes || has_live_instance(inventory, id);
        if is_needed {
            let hold = why_not_replaced(state, observed, env_id, id, now);
            (Degraded, Severity::Problem, HostFault::Offline { is_needed, hold })
        } else {
            // The environment has nothing on this node, so it does not matter whether the node returns.
            (Healthy, Severity::Info, HostFault::Offline { is_needed, hold: None })
        }
    } else {
        match (node.state, contact) {
            (NodeState::Disabled, _) => (Deploying, Severity::Problem, HostFault::Disabled),
            (_, Contact::Expected) => (Unknown, Severity::Problem, HostFault::Silent),
            (_, Contact::Silent) => (Degraded, Severity::Problem, HostFault::Silent),
            // Instances with volumes never leave a draining node, so the drain is only worth a note here.
            (NodeState::Draining, _) if has_volumes => (Healthy, Severity::Info, HostFault::Draining),
            (NodeState::Draining, _) => (Deploying, Severity::Problem, HostFault::Draining),
            _ => {
                let reason = pressure?;
                (Degraded, Severity::Info, HostFault::UnderPressure { reason })
            }
        }
    };

    let is_out_of_service = node.health == NodeHealth::Offline || node.state != NodeState::Active;
    let pins_volumes = has_volumes && is_out_of_service;
    let fault = EnvFault::Node { node: node.name.to_string(), state: host_fault, pins_volumes };
    Some(Difference { health, severity, fault, since: node.changed })
}

fn has_live_instance(inventory: &Inventory<'_>, node: NodeId) -> bool {
    let mut instances = inventory.state.instances_of(inventory.env_id);
    instances.any(|(_, instance)| instance.node == node && instance.is_live())
}
