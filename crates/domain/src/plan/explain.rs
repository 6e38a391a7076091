//! Explains why the actual state differs from the desired one, from the facts that the planner uses.

use super::{
    Observed,
    environment_inventory::{Group, Inventory, Mode, Replica},
    explain_placement::{moving_text, spare_host_lines},
    explain_volumes::{self, hand_over_text, snapshots_text, volume_lines},
    fresh,
    liveness::move_hold,
    placement::Fleet,
    rollout::{ask, short, unfinished},
};
use crate::{
    deploys::{DeployFailure, DeployKind},
    nodes::NodeHealth,
    routes::ports,
    secrets::listed,
    state::{Crash, Deploy, DeployState, InstanceState, NodeState, RouteState, State},
};
use holdfast_types::{
    DeployId, EnvId, EventId, Name, NodeId, SecretKey, Timestamp, limits,
    manifest::Strategy,
    plan::{CONNECTIONS_NOT_ALLOWED, NodeRole},
};
use std::collections::BTreeMap;

/// Instances named in one line; the rest is counted.
const LISTED_INSTANCES_MAX: usize = 4;

/// What a [`Difference`] says of the environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Everything is as declared, but there is something to know.
    Info,
    /// Something is not as declared, or does not stay so.
    Problem,
}

/// One thing that is not as declared, or that people ask about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Whether it differs from what is declared.
    pub severity: Severity,
    /// What it is about: `web`, `deploy`, `route shop.example`, `node eu-1`.
    pub subject: String,
    /// The desired state.
    pub desired: String,
    /// What there is.
    pub actual: String,
    /// Why they differ.
    pub why: String,
    /// The last event that changed it.
    pub since: EventId,
}

impl Difference {
    /// The `actual` of a node without a recent lease of its agent.
    pub const SILENT: &str = "silent";
}

/// Why an environment is not as declared, and its other problems. Empty if it is healthy.
pub fn explain(state: &State, env: EnvId, observed: &Observed, now: Timestamp) -> Vec<Difference> {
    let Some(inventory) = Inventory::new(state, env, observed, now) else { return Vec::new() };
    let mut lines = Vec::new();
    deploy_line(&inventory, &mut lines);
    lines.extend(secrets_line(&inventory));
    for (name, group) in &inventory.groups {
        lines.extend(process_line(&inventory, name, group));
    }
    lines.extend(volume_lines(&inventory));
    route_lines(&inventory, &mut lines);
    node_lines(&inventory, &mut lines);
    lines.extend(spare_host_lines(&inventory));
    lines.extend(refusal_lines(&inventory));
    lines.extend(state.scheduled(env).filter_map(|(task, _)| task_line(&inventory, task)));
    lines
}

/// A scheduled task whose last run went wrong.
fn task_line(inventory: &Inventory<'_>, task: &Name) -> Option<Difference> {
    let (alert, why) = inventory.state.finding(inventory.env_id, task)?;
    Some(Difference {
        severity: Severity::Info,
        subject: format!("task {task}"),
        desired: "succeeded".to_owned(),
        actual: alert.name().trim_start_matches("task.").to_owned(),
        why,
        since: inventory.env.changed,
    })
}

/// For each process, connections to other environments that the firewall has refused.
fn refusal_lines(inventory: &Inventory<'_>) -> impl Iterator<Item = Difference> {
    let refused = inventory.state.instances_of(inventory.env_id).filter_map(|(id, instance)| {
        let notes = inventory.observed.agent(instance.node)?.notes.get(&id)?;
        Some((&instance.process, notes.iter().find(|note| note.starts_with(CONNECTIONS_NOT_ALLOWED))?))
    });
    refused.collect::<BTreeMap<_, _>>().into_iter().map(move |(process, note)| Difference {
        severity: Severity::Info,
        subject: format!("connections of {process}"),
        desired: "allowed".to_owned(),
        actual: "refused".to_owned(),
        why: note.replace(char::is_control, " "),
        since: inventory.env.changed,
    })
}

fn deploy_line(inventory: &Inventory<'_>, lines: &mut Vec<Difference>) {
    let Some(id) = inventory.env.latest else { return };
    let Some(deploy) = inventory.state.deploys.get(&id) else { return };
    let number = inventory.state.releases.get(&deploy.release).map_or(0, |release| release.number);
    let (actual, why) = match (deploy.state, &deploy.failure) {
        (DeployState::Succeeded, _) => return,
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
    lines.push(Difference {
        severity: Severity::Problem,
        subject: "deploy".to_owned(),
        desired: format!("release {number}"),
        actual,
        why,
        since: inventory.env.changed,
    });
}

/// The secrets that a deploy waits for, with the command to set them.
pub(super) fn secrets_wanted(state: &State, deploy: &Deploy) -> String {
    let missing = state.missing_secrets(deploy);
    let label = state.env_label(deploy.env);
    let (app, env) = label.split_once('/').unwrap_or((&label, ""));
    let names: Vec<&str> = missing.iter().map(SecretKey::as_str).collect();
    let command = format!("holdfast secrets set {} --app {app} --env {env}", names.join(" "));
    format!("it waits for the secrets {}: {command}", listed(&missing))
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
    Some(Difference {
        severity: Severity::Problem,
        subject: "secrets".to_owned(),
        desired: format!("version {newest}"),
        actual: counts.iter().map(text).collect::<Vec<_>>().join(", "),
        why,
        since: bundle.current()?.event,
    })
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

/// What a deploy is waiting for, in words.
pub(super) fn waiting(inventory: &Inventory<'_>) -> String {
    let mut waits: Vec<String> = if inventory.is_cut_over() {
        unfinished(inventory)
    } else {
        // The text may be cut, so the cause comes before what waits for it.
        let mut groups: Vec<_> = inventory.groups.iter().collect();
        groups.sort_by_key(|(_, group)| group.held_back.is_some());
        groups
            .into_iter()
            .filter(|(_, group)| group.declared && !group.is_rolled(inventory.now))
            .map(|(name, group)| {
                let count = format!("{name}: {} of {} available", group.kept_available(), group.desired);
                let why = problems(inventory, name, group).join("; ");
                if why.is_empty() { count } else { format!("{count}: {why}") }
            })
            .collect()
    };
    waits.splice(..0, inventory.migration_text());
    if let Some((name, why)) = inventory.unplaced_shared_volume() {
        waits.insert(0, format!("volume {name} cannot be created: {why}"));
    }
    if let Some(host) = inventory.uncertified() {
        waits.push(format!("a certificate for {host}, whose tls route serves until then (holdfast certs)"));
    }
    if waits.is_empty() {
        waits.push("the next planner run".to_owned());
    }
    let mut text = waits.join("; ");
    if let Some((cut, _)) = text.char_indices().nth(limits::DETAIL_CHARS) {
        text.truncate(cut);
        text.push('…');
    }
    text
}

fn process_line(inventory: &Inventory<'_>, name: &Name, group: &Group<'_>) -> Option<Difference> {
    let mut problems = problems(inventory, name, group);
    let ready = group.keep.iter().chain(&group.old).filter(|replica| replica.ready()).count();
    let is_healthy =
        problems.is_empty() && (group.is_rolled(inventory.now) || matches!(inventory.mode, Mode::Idle));
    let crashes = group.keep.iter().chain(&group.old).filter(|replica| replica.ready());
    let crashes: Vec<(&Replica<'_>, &Crash)> = crashes
        .filter_map(|replica| Some((replica, replica.instance.recent_crash(inventory.now)?)))
        .collect();
    if is_healthy && crashes.is_empty() {
        return None;
    }
    let is_looping = crashes.iter().any(|(_, crash)| crash.in_a_row > 1);
    problems
        .extend(crashes.iter().take(LISTED_INSTANCES_MAX).map(|(replica, crash)| crash_text(replica, crash)));
    let replicas = [&group.keep, &group.old, &group.useless, &group.evicted, &group.failed, &group.draining];
    let since = replicas.into_iter().flatten().map(|replica| replica.instance.changed).max();
    let since = since.unwrap_or(inventory.env.changed);
    Some(Difference {
        severity: if is_healthy && !is_looping { Severity::Info } else { Severity::Problem },
        subject: name.to_string(),
        desired: format!("{} wanted", group.desired),
        actual: format!("{ready} ready"),
        why: problems.join("; "),
        since,
    })
}

/// A crash of one that is ready again.
fn crash_text(replica: &Replica<'_>, crash: &Crash) -> String {
    let times =
        if crash.in_a_row > 1 { format!("{} times in a row", crash.in_a_row) } else { "once".to_owned() };
    let detail = if crash.detail.is_empty() { String::new() } else { format!(": {}", crash.detail) };
    let (id, at, reason) = (short(replica.id), crash.at, crash.reason);
    format!("{id} exited unexpectedly {times}, last at {at}, {reason}{detail}, and is ready again")
}

/// Everything that keeps a process from being as wanted.
fn problems(inventory: &Inventory<'_>, name: &Name, group: &Group<'_>) -> Vec<String> {
    let mut texts = Vec::new();
    let unready = group.keep.iter().filter(|replica| !replica.available || !replica.is_stable(inventory.now));
    let old = group.old.iter().filter(|replica| !replica.ready());
    let others = old.chain(&group.evicted).chain(&group.failed).chain(&group.draining);
    let named: Vec<&Replica<'_>> = unready.chain(others).collect();
    texts.extend(named.iter().take(LISTED_INSTANCES_MAX).map(|replica| replica_text(inventory, replica)));
    if named.len() > LISTED_INSTANCES_MAX {
        texts.push(format!("and {} more like these", named.len() - LISTED_INSTANCES_MAX));
    }
    if let Some(text) = placing_text(inventory, name, group) {
        texts.push(text);
    }
    texts.extend(hand_over_text(inventory, group));
    if !group.has_volumes {
        texts.extend(blocker_text(inventory, group));
        texts.extend(moving_text(inventory, name, group));
    }
    if (group.has_volumes || group.shares_volumes) && !group.stranded.is_empty() {
        texts.push(format!(
            "{} on offline nodes with their volumes, and not started elsewhere",
            group.stranded.len()
        ));
    } else if !group.stranded.is_empty() {
        texts.push(format!("{} on offline nodes, routed to until replaced", group.stranded.len()));
    }
    if !group.old.is_empty() {
        texts.push(format!("{} old to be replaced", group.old.len()));
    }
    texts
}

/// Why what is missing of a process is not placed.
pub(super) fn placing_text(inventory: &Inventory<'_>, name: &Name, group: &Group<'_>) -> Option<String> {
    if group.held_back.is_some() && (group.keep.len() as u32) < group.desired {
        return group.held_back.clone();
    }
    if !group.has_volumes
        && (inventory.strategy == Strategy::Recreate || group.unique)
        && !group.old.is_empty()
    {
        let unplaced = inventory.unplaced_without_old()?;
        return Some(format!("even without the old instances, which keep running, {unplaced}"));
    }
    if inventory.room(group) == 0 {
        return None;
    }
    if let Some(until) = inventory.held_until() {
        let row = inventory.env.failed_in_a_row;
        return Some(format!("{row} failures in a row: the next is placed at {until}"));
    }
    if group.has_volumes {
        return explain_volumes::placing_text(inventory, name, group);
    }
    let mut fleet = Fleet::new(inventory.state, inventory.observed, inventory.now);
    let placed = inventory.place(&mut fleet, &ask(inventory, name, inventory.room(group))?);
    let unplaced = placed.unplaced?;
    let is_cramped = inventory.strategy == Strategy::Rolling
        && !group.old.is_empty()
        && inventory.unplaced_without_old().is_none();
    let hint = if is_cramped {
        "; there would be if the old ones stopped first: strategy = \"recreate\" below [deploy]"
    } else {
        ""
    };
    Some(format!("{unplaced}{hint}"))
}

/// What a unique process waits for before it starts again.
fn blocker_text(inventory: &Inventory<'_>, group: &Group<'_>) -> Option<String> {
    let id = group.blocker.filter(|_| (group.keep.len() as u32) < group.desired)?;
    let node = inventory.state.nodes.get(&inventory.state.instances.get(&id)?.node)?;
    let waits =
        format!("it is unique: the next starts when {} reports that {} stopped", node.name, short(id));
    Some(match node.health {
        NodeHealth::Reachable => waits,
        NodeHealth::Offline => {
            format!("{waits}, or, if it is off, after holdfast nodes confirm-lost {}", node.name)
        }
    })
}

/// What an instance is doing, or waiting for.
pub(super) fn replica_text(inventory: &Inventory<'_>, replica: &Replica<'_>) -> String {
    let instance = replica.instance;
    let node = inventory.state.nodes.get(&instance.node);
    let mut text = format!("{} {}", short(replica.id), format!("{:?}", instance.state).to_lowercase());
    if let Some(node) = node {
        text.push_str(&format!(" on {}", node.name));
    }
    match instance.state {
        InstanceState::Ready => {
            let behind = inventory.edges.behind(instance.routed);
            match replica.stable.filter(|at| behind.is_empty() && inventory.now < *at) {
                Some(at) => {
                    let (so_far, all) = (inventory.now.since(instance.since), at.since(instance.since));
                    text.push_str(&format!(": stable when ready for {all}, so far {}", so_far.roughly()));
                }
                None => text.push_str(&format!(": {}", behind.join(", "))),
            }
        }
        InstanceState::Draining if inventory.is_connected(replica.id) => {
            text.push_str(": connections are still open")
        }
        InstanceState::Draining => {
            let behind =
                [inventory.edges.behind(instance.routed), inventory.callers_behind(instance)].concat();
            if !behind.is_empty() {
                text.push_str(&format!(": {}", behind.join(", ")));
            }
        }
        _ => {
            if instance.restarts > 0 {
                text.push_str(&format!(", ended {} times", instance.restarts));
            }
            if let Some((reason, detail)) = &instance.reason {
                text.push_str(&format!(", {reason}"));
                if *reason == holdfast_types::plan::Reason::OomKilled {
                    let release = inventory.state.releases.get(&instance.release);
                    let declared = release.and_then(|it| it.manifest.workload(&instance.process));
                    text.push_str(&format!(
                        " at its cap of {}",
                        declared.map_or(instance.memory, |it| it.memory)
                    ));
                }
                if !detail.is_empty() {
                    text.push_str(&format!(": {detail}"));
                }
            }
        }
    }
    let agent = inventory.observed.nodes.get(&instance.node).and_then(|node| node.agent.as_ref());
    let notes = agent.and_then(|agent| agent.notes.get(&replica.id));
    if let Some(note) =
        notes.and_then(|notes| notes.first()).filter(|_| instance.state != InstanceState::Ready)
    {
        text.push_str(&format!(": {note}"));
    }
    text.push_str(&format!(" (since {})", instance.since));
    text
}

fn route_lines(inventory: &Inventory<'_>, lines: &mut Vec<Difference>) {
    for (_, route) in inventory.state.routes_of(inventory.env_id) {
        let (actual, why) = match ports::closed(inventory.state, inventory.observed, route) {
            Some(why) => ("closed".to_owned(), why),
            None if route.state == RouteState::Active => continue,
            None => {
                let behind = inventory.edges.behind(route.routed).join(", ");
                (format!("{:?}", route.state).to_lowercase(), behind)
            }
        };
        lines.push(Difference {
            severity: Severity::Problem,
            subject: format!("route {}", route.matches),
            desired: "active".to_owned(),
            actual,
            why,
            since: inventory.state.event_of(route.routed).unwrap_or(inventory.state.head),
        });
    }
}

/// Unhealthy nodes that have instances of this environment.
fn node_lines(inventory: &Inventory<'_>, lines: &mut Vec<Difference>) {
    let here = inventory.state.instances_of(inventory.env_id);
    let mut nodes: std::collections::BTreeSet<NodeId> =
        here.filter(|(_, instance)| instance.holds_memory()).map(|(_, instance)| instance.node).collect();
    // Any node can claim to be apart, so only an edge counts, or a host that has run this environment.
    let apart = inventory.observed.nodes.iter().filter(|(_, seen)| seen.apart.is_some());
    nodes.extend(apart.map(|(id, _)| *id).filter(|id| {
        inventory.state.nodes.get(id).is_some_and(|node| node.roles.contains(&NodeRole::Edge))
            || inventory.state.node_access.has_run(*id, inventory.env_id)
    }));
    for id in nodes {
        let Some(node) = inventory.state.nodes.get(&id) else { continue };
        let pressure = inventory.observed.agent(id).and_then(|seen| seen.pressure);
        let apart = inventory.observed.nodes.get(&id).and_then(|seen| seen.apart.clone());
        let mut own = inventory.state.volumes.of_env(inventory.env_id);
        let has_volumes = own.any(|(_, volume)| volume.node == id && volume.is_current());
        // The environment does not need the node any more, which may stay offline for good.
        let is_replaced = node.health == NodeHealth::Offline
            && apart.is_none()
            && !has_volumes
            && !inventory.state.instances_on(id).any(|(_, it)| it.env == inventory.env_id && it.is_live());
        let (actual, mut why) = match (node.health, node.state, pressure) {
            _ if node.is_revoked => {
                ("revoked".to_owned(), "its instances may run, and are not reached".to_owned())
            }
            _ if apart.is_some() => ("apart".to_owned(), apart.unwrap_or_default()),
            _ if is_replaced => {
                ("offline".to_owned(), "its old instances are stopped when it returns".to_owned())
            }
            (NodeHealth::Offline, _, _) => {
                let hold =
                    move_hold(inventory.state, inventory.observed, inventory.env_id, id, inventory.now);
                let lost = "its instances are replaced where there is room".to_owned();
                ("offline".to_owned(), hold.unwrap_or(lost))
            }
            (_, NodeState::Draining, _) => {
                ("draining".to_owned(), "its instances move to other nodes".to_owned())
            }
            (_, NodeState::Disabled, _) => {
                ("disabled".to_owned(), "its instances are stopped, and replaced on other nodes".to_owned())
            }
            (_, _, Some(reason)) => {
                ("under pressure".to_owned(), format!("{reason}: nothing new is placed there"))
            }
            _ if !fresh(inventory.observed.agent(id), inventory.now) => {
                (Difference::SILENT.to_owned(), "its agent has not reported recently".to_owned())
            }
            _ => continue,
        };
        let moves = node.health == NodeHealth::Offline || node.state != NodeState::Active;
        if moves && has_volumes {
            why.push_str("; processes with volumes there are not started elsewhere");
        }
        lines.push(Difference {
            severity: if is_replaced { Severity::Info } else { Severity::Problem },
            subject: format!("node {}", node.name),
            desired: "well".to_owned(),
            actual,
            why,
            since: node.changed,
        });
    }
}
