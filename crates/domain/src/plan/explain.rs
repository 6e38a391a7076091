//! Explains why the actual state differs from the desired one, from the facts that the planner uses.

use super::{
    Contact, Observed,
    environment_inventory::{Group, Inventory, Mode, Replica},
    explain_placement::{Shortfalls, spare_host_lines},
    explain_volumes::{snapshots_text, volume_lines},
    node_liveness::{move_hold, suspicion},
    waits::{LISTED_INSTANCES_MAX, group_waits, secrets_wait, waiting},
};
use crate::{
    certificates,
    deploys::DeployFailure,
    event::DeployKind,
    nodes::NodeHealth,
    plan::closed_routes,
    routes::server_names,
    state::{Crash, Deploy, DeployState, InstanceState, NodeState, Route, RouteState, State},
};
use holdfast_types::{
    DeployId, DurationMs,
    EnvHealth::{self, Degraded, Deploying, Down, Healthy, Unknown},
    EnvId, EventId, HostPattern, InstanceId, Name, NodeId, SecretKey, Timestamp, VolumeId,
    plan::{CONNECTIONS_NOT_ALLOWED, NodeRole, RouteMatch},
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

/// The subject of a [`Difference`] as data. A route has its host, and a task the run that went wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum About {
    Deploy(DeployId),
    Secrets,
    Process(Name),
    Route(Option<HostPattern>),
    Task(InstanceId),
    Volume(VolumeId),
    Node(NodeId),
    Network,
    Other,
}

/// One thing that is not as declared, or that people ask about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The verdict that it alone would lead to.
    pub health: EnvHealth,
    /// Whether it is waited for.
    pub severity: Severity,
    /// What it is about: `web`, `deploy`, `route shop.example`, `node eu-1`.
    pub subject: String,
    /// The same for programs.
    pub about: About,
    /// The desired state.
    pub desired: String,
    pub actual: String,
    /// Why they differ.
    pub why: String,
    /// The last event that changed it.
    pub since: EventId,
    /// What to do about it, unless `why` says that or it only takes time.
    pub next: Option<String>,
}

impl Difference {
    /// The `actual` of an agent or edge without a recent lease.
    pub(super) const SILENT: &str = "silent";

    pub(super) fn about(self, about: About) -> Self {
        Self { about, ..self }
    }

    pub(super) fn with_next(self, next: impl Into<String>) -> Self {
        Self { next: Some(next.into()), ..self }
    }
}

impl Inventory<'_> {
    /// A line that keeps the environment from converging.
    pub(super) fn line(
        &self,
        health: EnvHealth,
        subject: impl Into<String>,
        states: [&str; 2],
        why: impl Into<String>,
    ) -> Difference {
        let [desired, actual] = states.map(str::to_owned);
        let subject = subject.into();
        let why = why.into();
        let severity = Severity::Problem;
        let since = self.env.changed;
        Difference { health, severity, subject, about: About::Other, desired, actual, why, since, next: None }
    }

    /// A line that does not.
    pub(super) fn note(
        &self,
        health: EnvHealth,
        subject: impl Into<String>,
        states: [&str; 2],
        why: impl Into<String>,
    ) -> Difference {
        Difference { severity: Severity::Info, ..self.line(health, subject, states, why) }
    }

    /// A command line for this environment.
    pub(super) fn command(&self, words: &str) -> String {
        command(self.state, self.env_id, words)
    }

    /// How much what the last deploy has left behind counts: an old failure holds up nothing.
    fn severity_of_deploy(&self) -> Severity {
        let latest = self.env.latest.and_then(|id| self.state.deploys.get(&id));
        let failed = latest.filter(|it| it.state == DeployState::Failed).and_then(|it| it.ended);
        let is_old = failed.is_some_and(|at| self.now >= at.plus(FAILURE_RECENT));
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
    let inventory = Inventory::new(state, env, observed, now);
    inventory.map(|inventory| differences(&inventory, &Shortfalls::new())).unwrap_or_default()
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
    let (alert, why, run) = inventory.state.finding(inventory.env_id, task)?;
    let actual = alert.name().trim_start_matches("task.");
    let line = inventory.note(Degraded, format!("task {task}"), ["succeeded", actual], why);
    Some(line.about(About::Task(run)).with_next(inventory.command(&format!("tasks runs {task}"))))
}

/// For each process, connections to other environments that the firewall has refused.
fn refusal_lines(inventory: &Inventory<'_>) -> impl Iterator<Item = Difference> {
    let refused = inventory.state.instances_of(inventory.env_id).filter_map(|(id, instance)| {
        let notes = inventory.observed.agent(instance.node)?.notes.get(&id)?;
        Some((&instance.process, notes.iter().find(|note| note.starts_with(CONNECTIONS_NOT_ALLOWED))?))
    });
    refused.collect::<BTreeMap<_, _>>().into_iter().map(move |(process, note)| {
        let why = note.replace(char::is_control, " ");
        inventory.note(Healthy, format!("connections of {process}"), ["allowed", "refused"], why)
    })
}

fn deploy_line(inventory: &Inventory<'_>) -> Option<Difference> {
    let id = inventory.env.latest?;
    let deploy = inventory.state.deploys.get(&id)?;
    let number = inventory.state.releases.get(&deploy.release).map_or(0, |release| release.number);
    let (actual, why) = match (deploy.state, &deploy.failure) {
        (DeployState::Succeeded, _) => return None,
        (DeployState::Failed, failure) => {
            let cause = failure.as_ref().map_or_else(String::new, failure_text);
            let back = rollback_hint(inventory.state, id).unwrap_or_default();
            ("failed".to_owned(), [cause, back].join(" — ").trim_matches([' ', '—']).to_owned())
        }
        (DeployState::Cutover, _) => ("cut over".to_owned(), waiting(inventory)),
        _ if inventory.waiting.is_some_and(|(waiting, _)| waiting == id) => {
            let left = deploy.deadline.since(inventory.now).as_ms() / 1000;
            let wanted = secrets_wanted(inventory.state, deploy);
            ("waiting".to_owned(), format!("{wanted}; gives up in {left}s"))
        }
        (state, _) => {
            let tries = format!("{} of {} attempts failed", deploy.failures, deploy.attempts);
            let left = deploy.deadline.since(inventory.now).as_ms() / 1000;
            let end =
                if inventory.is_deadline_paused() { String::new() } else { format!("; gives up in {left}s") };
            let text = format!("{}; {tries}{end}", waiting(inventory));
            (format!("{state:?}").to_lowercase(), text)
        }
    };
    let health = match deploy.state {
        DeployState::Failed if inventory.env.serving.is_none() => Down,
        DeployState::Failed => Degraded,
        _ => Deploying,
    };
    let line = inventory.line(health, "deploy", [format!("release {number}").as_str(), actual.as_str()], why);
    let next = (health != Deploying).then(|| inventory.command(&format!("logs --release {number}")));
    Some(Difference { severity: inventory.severity_of_deploy(), next, about: About::Deploy(id), ..line })
}

/// The secrets that a deploy waits for, with the command to set them.
pub(super) fn secrets_wanted(state: &State, deploy: &Deploy) -> String {
    let missing = state.missing_secrets(deploy);
    let names: Vec<&str> = missing.iter().map(SecretKey::as_str).collect();
    let command = command(state, deploy.env, &format!("secrets set {}", names.join(" ")));
    format!("{}: {command}", secrets_wait(state, deploy))
}

/// Instances that have other secrets than the newest: a rollout of them is under way, or has stopped.
fn secrets_line(inventory: &Inventory<'_>) -> Option<Difference> {
    let bundle = inventory.state.secrets.bundles.get(&inventory.env_id)?;
    let newest = bundle.newest();
    let mut counts = BTreeMap::<Option<u32>, usize>::new();
    let live = inventory.state.replicas_of(inventory.env_id).filter(|(_, instance)| instance.is_live());
    live.for_each(|(_, instance)| *counts.entry(inventory.state.secrets_version(instance)).or_default() += 1);
    if counts.keys().all(|version| *version == Some(newest)) {
        return None;
    }
    let text = |(version, count): (&Option<u32>, &usize)| match version {
        Some(version) => format!("version {version} on {count}"),
        None => format!("none on {count}"),
    };
    let carried = |deploy: &Deploy| deploy.secrets == Some(newest) && deploy.state.is_active();
    let rolling = inventory.env.rolling.and_then(|id| inventory.state.deploys.get(&id));
    let why = match rolling {
        Some(deploy) if carried(deploy) => "instances are replaced one by one".to_owned(),
        Some(_) => "the pending deploy will apply it".to_owned(),
        None => "its rollout has stopped; resume with holdfast restart, or revert with holdfast secrets \
                 rollback"
            .to_owned(),
    };
    let desired = format!("version {newest}");
    let actual = counts.iter().map(text).collect::<Vec<_>>().join(", ");
    let health = if rolling.is_some() { Deploying } else { Degraded };
    let line =
        inventory.line(health, "secrets", [desired.as_str(), actual.as_str()], why).about(About::Secrets);
    Some(Difference { severity: inventory.severity_of_deploy(), since: bundle.current()?.event, ..line })
}

/// What a failure was, in words.
fn failure_text(failure: &DeployFailure) -> String {
    match failure {
        DeployFailure::Attempts { reason, detail } if detail.is_empty() => {
            format!("instances failed: {reason}")
        }
        DeployFailure::Attempts { reason, detail } => format!("instances failed: {reason}: {detail}"),
        DeployFailure::Deadline { waiting } => format!("timed out: {waiting}"),
        DeployFailure::Superseded { by } => format!("superseded by deploy {by}"),
        DeployFailure::Deleted | DeployFailure::Task { .. } => failure.description(),
    }
}

/// What to do about a deploy that failed, or whose instances crash; none for a healthy one.
pub fn rollback_hint(state: &State, id: DeployId) -> Option<String> {
    let deploy = state.deploys.get(&id)?;
    let env = state.envs.get(&deploy.env)?;
    let serves = serves(state, deploy.env);
    let hint = match deploy.state {
        DeployState::Failed if env.serving.is_none() => Some(format!("{serves}; fix and apply again")),
        DeployState::Failed if deploy.kind == DeployKind::Secrets => {
            Some(format!("{serves}; holdfast secrets rollback, or set them again"))
        }
        DeployState::Failed => Some(format!("{serves}; holdfast rollback, or fix and apply again")),
        DeployState::Succeeded if deploy.crashes > 0 && env.serving == Some(id) => {
            let number = state.releases.get(&state.release_before(env)?)?.number;
            Some(format!("holdfast rollback {number}, or fix and apply again"))
        }
        _ => None,
    }?;
    Some(snapshots_text(state, deploy).map(|snapshots| format!("{hint}; {snapshots}")).unwrap_or(hint))
}

/// What answers now in an environment, by release.
pub fn serves(state: &State, env_id: EnvId) -> String {
    let Some(env) = state.envs.get(&env_id) else { return "nothing serves".to_owned() };
    let serving = state.release_of(env.serving).map(|release| release.number);
    let wanted: u32 = state.wanted(env).values().sum();
    let mut ready = BTreeMap::<u32, u32>::new();
    for (_, found) in state.instances_of(env_id).filter(|(_, found)| found.state == InstanceState::Ready) {
        let own = state.releases.get(&found.release).map_or(0, |release| release.number);
        let is_serving = env.serving.is_some_and(|id| state.is_as_of(found, id));
        *ready.entry(serving.filter(|_| is_serving).unwrap_or(own)).or_default() += 1;
    }
    let own = serving.map(|number| (number, ready.remove(&number).unwrap_or(0)));
    let mut texts = match own {
        Some((number, count)) if count >= wanted => vec![format!("release {number} still serves")],
        Some((number, 0)) => vec![format!("release {number} does not answer yet: its instances start again")],
        Some((number, count)) => vec![format!("release {number} serves with {count} of {wanted} instances")],
        None if ready.is_empty() => vec!["nothing has served yet".to_owned()],
        None => Vec::new(),
    };
    texts.extend(ready.iter().map(|(number, count)| format!("{count} of release {number} answer")));
    texts.join(", ")
}

fn process_line(inventory: &Inventory<'_>, name: &Name, group: &Group<'_>) -> Option<Difference> {
    let mut problems: Vec<String> =
        group_waits(inventory, name, group).iter().map(ToString::to_string).collect();
    let ready = group.ready().count();
    let is_healthy =
        problems.is_empty() && (group.is_rolled(inventory.now) || matches!(inventory.mode, Mode::Idle));
    let crashes: Vec<(&Replica<'_>, &Crash)> = group
        .ready()
        .filter_map(|replica| Some((replica, replica.instance.recent_crash(inventory.now)?)))
        .collect();
    if is_healthy && crashes.is_empty() {
        return None;
    }
    let is_looping = crashes.iter().any(|(_, crash)| crash.in_a_row > 1);
    // The text may be cut, so errors come first.
    let listed = crashes.iter().take(LISTED_INSTANCES_MAX);
    problems.splice(..0, listed.map(|(replica, crash)| crash_text(replica, crash)));
    let replicas = [&group.keep, &group.old, &group.useless, &group.evicted, &group.failed, &group.draining];
    let since = replicas.into_iter().flatten().map(|replica| replica.instance.changed).max();
    let since = since.unwrap_or(inventory.env.changed);
    let health = if crashes.is_empty() { process_health(inventory, group) } else { Degraded };
    let has_crashed =
        group.keep.iter().chain(&group.old).any(|it| it.instance.recent_crash(inventory.now).is_some());
    let next = has_crashed.then(|| inventory.command(&format!("logs --process {name} --previous")));
    let desired = format!("{} wanted", group.desired);
    let actual = format!("{ready} ready");
    let line =
        inventory.line(health, name.as_str(), [desired.as_str(), actual.as_str()], problems.join("; "));
    let severity = if is_healthy && !is_looping { Severity::Info } else { Severity::Problem };
    Some(Difference { severity, since, next, about: About::Process(name.clone()), ..line })
}

/// How bad it is that a process is not as wanted. Instances that start, or are replaced as planned, are no fault.
fn process_health(inventory: &Inventory<'_>, group: &Group<'_>) -> EnvHealth {
    let ready = group.ready().count() as u32;
    let now = inventory.now;
    let unready = || group.keep.iter().chain(&group.old).filter(|it| !it.ready()).map(|it| it.instance);
    let has_fault = !group.failed.is_empty()
        || !group.stranded.is_empty()
        || unready().any(|instance| instance.was_ready || instance.crash.is_some());
    // Outside of a deploy, no deadline ends the wait for an instance.
    let deadline = inventory.release.map(|release| release.manifest.deploy.deadline).unwrap_or_default();
    let starting = unready().filter(|instance| now < instance.allocated.plus(deadline)).count() as u32;
    let is_short = !matches!(inventory.mode, Mode::Rolling(..))
        && (ready + starting < group.desired || (ready == 0 && group.desired > 0));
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
    let detail = if crash.detail.is_empty() { String::new() } else { format!(": {}", crash.detail) };
    let id = replica.id.short();
    let at = crash.at;
    let reason = crash.reason;
    format!("{id} exited unexpectedly {times}, last at {at}, {reason}{detail}, and is ready again")
}

fn route_line(inventory: &Inventory<'_>, route: &Route) -> Option<Difference> {
    let (health, actual, why) = match closed_routes::closed(inventory.state, inventory.observed, route) {
        Some(why) => (closed_health(inventory, route), "closed".to_owned(), why),
        None if route.state == RouteState::Active => return None,
        None => {
            let behind = inventory.edges.behind(route.routed).join(", ");
            (Deploying, format!("{:?}", route.state).to_lowercase(), behind)
        }
    };
    let line = inventory.line(health, format!("route {}", route.matches), ["active", actual.as_str()], why);
    let since = inventory.state.event_of(route.routed).unwrap_or(inventory.state.head);
    Some(Difference { since, about: About::Route(route.matches.host()), ..line })
}

/// Whether a route that is closed still answers some clients: over plain HTTP, or at another edge.
fn closed_health(inventory: &Inventory<'_>, route: &Route) -> EnvHealth {
    let state = inventory.state;
    let observed = inventory.observed;
    let edges = observed.nodes.values().filter(|seen| seen.edge.is_some()).count();
    match &route.matches {
        matches if server_names::closed(&observed.server_names, matches).is_some() => Down,
        RouteMatch::Http { host, .. } if !host.is_local() => {
            match certificates::lacking(state, observed, host) {
                Some(why)
                    if why.strip_suffix(certificates::BEING_ORDERED) == Some("no certificate yet: ") =>
                {
                    Deploying
                }
                Some(_) if route.http.redirect => Down,
                _ => Degraded,
            }
        }
        _ if edges > 1 => Degraded,
        _ => Down,
    }
}

/// The nodes that matter to this environment.
fn nodes_of(inventory: &Inventory<'_>) -> BTreeSet<NodeId> {
    let here = inventory.state.instances_of(inventory.env_id);
    let here = here.filter(|(_, instance)| instance.holds_memory()).map(|(_, instance)| instance.node);
    // Any node can claim to be apart, so only an edge counts, or a host that has run this environment.
    let apart = inventory.observed.nodes.iter().filter(|(_, seen)| seen.apart.is_some());
    let apart = apart.map(|(id, _)| *id).filter(|id| {
        inventory.state.nodes.get(id).is_some_and(|node| node.roles.contains(&NodeRole::Edge))
            || inventory.state.node_access.has_run(*id, inventory.env_id)
    });
    here.chain(apart).collect()
}

/// What is wrong with such a node.
fn node_line(inventory: &Inventory<'_>, id: NodeId) -> Option<Difference> {
    let Inventory { state, observed, env_id, now, .. } = *inventory;
    let node = state.nodes.get(&id)?;
    let pressure = observed.agent(id).and_then(|seen| seen.pressure);
    let apart = observed.nodes.get(&id).and_then(|seen| seen.apart.as_deref());
    let has_volumes =
        state.volumes.of_env(env_id).any(|(_, volume)| volume.node == id && volume.is_current());
    let is_needed = || has_volumes || state.instances_of(env_id).any(|(_, it)| it.node == id && it.is_live());
    let subject = format!("node {}", node.name);
    let line =
        |health, actual: &str, why: &str| inventory.line(health, subject.as_str(), ["well", actual], why);
    let note =
        |health, actual: &str, why: &str| inventory.note(health, subject.as_str(), ["well", actual], why);
    let silent = |health| line(health, Difference::SILENT, "its agent has not reported recently");
    let mut found = match (node.health, node.state, observed.contact(state, id, NodeRole::Agent, now)) {
        _ if node.is_revoked && is_needed() => {
            line(Degraded, "revoked", "its instances may run, and are not reached")
        }
        _ if node.is_revoked => note(Degraded, "revoked", "its old instances may run until it is removed"),
        _ if apart.is_some() => line(Unknown, "apart", apart.unwrap_or_default()),
        // The node may stay offline for good.
        (NodeHealth::Offline, ..) if !is_needed() => {
            note(Healthy, "offline", "its old instances are stopped when it returns")
        }
        (NodeHealth::Offline, ..) => {
            let hold = move_hold(state, observed, env_id, id, now);
            line(
                Degraded,
                "offline",
                hold.as_deref().unwrap_or("its instances are replaced where there is room"),
            )
        }
        (_, NodeState::Disabled, _) => {
            line(Deploying, "disabled", "its instances are stopped, and replaced on other nodes")
        }
        (.., Contact::Expected) => silent(Unknown),
        (.., Contact::Silent) => silent(Degraded),
        // Instances with volumes stay, and the lines of processes wait for the others.
        (_, NodeState::Draining, _) if has_volumes => {
            note(Healthy, "draining", "its instances move to other nodes")
        }
        (_, NodeState::Draining, _) => line(Deploying, "draining", "its instances move to other nodes"),
        _ => note(Degraded, "under pressure", &format!("{}: nothing new is placed there", pressure?)),
    };
    if has_volumes && (node.health == NodeHealth::Offline || node.state != NodeState::Active) {
        found.why.push_str("; processes with volumes there are not started elsewhere");
    }
    let next = (found.health >= Degraded).then(|| "holdfast nodes".to_owned());
    Some(Difference { since: node.changed, next, about: About::Node(id), ..found })
}
