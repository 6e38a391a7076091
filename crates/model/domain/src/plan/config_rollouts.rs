//! The planner of configuration rollouts: advances them when they are due and clients are healthy, and pauses them
//! otherwise.

use super::{PLAN_STEPS, Step};
use crate::{
    config::{ConfigCommand, RolloutStep},
    decide::Command,
    event::Actor,
    node_plans::{names_config, reads_config},
    state::{NodeState, Rollout, State},
};
use holdfast_types::{ClientId, DurationMs, EventId, NamespaceId, NodeId, Timestamp, limits};
use std::collections::BTreeMap;

/// The next heartbeat of a running client is due within this time: `CONFIG_HEARTBEAT_INTERVAL` plus transit time.
const CONFIG_HEARTBEAT_DEADLINE: DurationMs = DurationMs::from_secs(35);
/// A client that promised more heartbeats is unhealthy after this much silence; one heartbeat may be lost in a leader
/// change. Shorter than `CONFIG_HEARTBEAT_TTL`, so that it is noticed.
const CONFIG_HEARTBEAT_TIMEOUT: DurationMs = DurationMs::from_secs(90);
/// The percentage of unhealthy clients with a new release that a rollout tolerates before it pauses.
const CONFIG_UNHEALTHY_PERCENT: usize = 10;

/// The newest heartbeat of one client for one namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientReport {
    /// The actor that reports for the client.
    pub by: Actor,
    /// The time since which this actor has reported for the client.
    pub since: Timestamp,
    /// The time at which the report arrived.
    pub at: Timestamp,
    /// The event of its last update.
    pub event: EventId,
    /// The release of the namespace that it runs.
    pub release: u32,
    /// The problem of the client, if it is unhealthy.
    pub trouble: Option<String>,
    /// Whether further heartbeats are expected.
    pub stays: bool,
}

/// An actor's claim to a client id. The smallest claim wins, so a node owns its name, and otherwise the first actor to
/// report does.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    is_not_node: bool,
    since: Timestamp,
    actor: Actor,
}

impl ClientReport {
    fn claim(&self) -> Claim {
        Claim { is_not_node: !matches!(self.by, Actor::Node(_)), since: self.since, actor: self.by }
    }

    /// Whether an expected heartbeat is overdue. None is expected of a node that is out of use, or on which nothing
    /// reads the namespace any more.
    fn is_missing(&self, state: &State, namespace: NamespaceId, now: Timestamp) -> bool {
        if !self.stays || now.since(self.at) < CONFIG_HEARTBEAT_TIMEOUT {
            return false;
        }
        match self.by {
            Actor::Node(node) => reads_namespace(state, node, namespace),
            Actor::System | Actor::Token(_) | Actor::Person(_) => true,
        }
    }
}

/// Whether a node is in use, and something on it reads a namespace.
fn reads_namespace(state: &State, node: NodeId, id: NamespaceId) -> bool {
    let Some(namespace) = state.config.namespaces.get(&id) else { return false };
    let is_active = state.nodes.get(&node).is_some_and(|node| node.state == NodeState::Active);
    is_active && names_config(state, node, namespace.org, &namespace.path)
}

/// Client heartbeats. Not events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientReports {
    /// The time at which this server began to listen.
    pub since: Timestamp,
    pub reports: BTreeMap<NamespaceId, BTreeMap<ClientId, ClientReport>>,
}

/// How the clients are that have a release.
#[derive(Debug, Default)]
struct Health {
    total: usize,
    unhealthy: usize,
    /// The problem of one of the unhealthy clients.
    example: Option<String>,
}

impl Health {
    /// Whether too many clients with the release are unhealthy.
    fn is_bad(&self) -> bool {
        self.unhealthy * 100 > self.total * CONFIG_UNHEALTHY_PERCENT
    }

    fn describe(&self) -> String {
        let unhealthy = self.unhealthy;
        let all = self.total;
        let example = self.example.as_deref().unwrap_or("no details");
        format!("{unhealthy} of {all} clients that have it are unhealthy, for example {example}")
    }
}

/// The time span in which client reports count.
struct Window {
    since: Timestamp,
    now: Timestamp,
}

/// Counts the clients that have the release of a rollout, and how many of them are unhealthy.
///
/// Clients of descendant namespaces count too. Reports from before the start of `window` are ignored.
fn client_health(
    state: &State,
    clients: &ClientReports,
    id: NamespaceId,
    rollout: &Rollout,
    window: Window,
) -> Health {
    let Window { since, now } = window;

    // Gather the reports of the namespace and its descendants. Several actors may report under one client id, so
    // `claims` records which actor owns each id. The lowest claim wins: a node's claim first, and then the oldest.
    let mut reports = Vec::new();
    let mut claims = BTreeMap::new();
    let mut pending = vec![id];
    while let Some(namespace) = pending.pop() {
        pending.extend(state.config.children_of(namespace));
        let Some(namespace_reports) = clients.reports.get(&namespace) else { continue };
        for (client, report) in namespace_reports {
            let best_claim = claims.entry(client).or_insert(report.claim());
            *best_claim = report.claim().min(*best_claim);
            reports.push((namespace, client, report));
        }
    }

    let mut health = Health::default();
    for (namespace, client, report) in reports {
        let is_owner = claims.get(client).is_some_and(|claim| claim.actor == report.by);
        let Some(reached_at) = rollout.reached_at(id, client.as_str()) else { continue };

        // The release may crash a client before the client reports that it has the release. So a missing client counts
        // as having the release, unless its heartbeat was already overdue when the rollout reached it.
        let is_missing = report.is_missing(state, namespace, now);
        let next_heartbeat_due = report.at.plus(CONFIG_HEARTBEAT_DEADLINE);
        let was_alive_when_reached = next_heartbeat_due >= reached_at;
        let has_reported_release = report.event >= rollout.begun;
        let has_release = if is_missing { was_alive_when_reached } else { has_reported_release };

        // A client is noticed to be missing only once its silence has lasted for the whole timeout.
        let noticed_at = if is_missing { report.at.plus(CONFIG_HEARTBEAT_TIMEOUT) } else { report.at };
        let is_counted = is_owner && has_release && noticed_at >= since;
        if !is_counted {
            continue;
        }

        health.total += 1;
        let trouble = match &report.trouble {
            Some(trouble) => Some(trouble.clone()),
            None if is_missing => Some("it stopped reporting".to_owned()),
            None => instance_failure(state, namespace, report.by, rollout.since),
        };
        if let Some(trouble) = trouble {
            health.unhealthy += 1;
            health.example.get_or_insert_with(|| format!("{client}: {trouble}"));
        }
    }
    health
}

/// The problem of a node that reports itself healthy: a ready instance that reads the namespace went down after the
/// release reached its stage. Earlier failures do not count, since the release may be their fix.
fn instance_failure(state: &State, namespace: NamespaceId, by: Actor, since: Timestamp) -> Option<String> {
    let Actor::Node(node) = by else { return None };
    let config_namespace = state.config.namespaces.get(&namespace)?;
    let (_, instance) = state.instances_on(node).find(|(_, instance)| {
        instance.fallen_since().is_some_and(|fell_at| fell_at >= since)
            && reads_config(state, instance, config_namespace.org, &config_namespace.path)
    })?;

    let why = match &instance.reason {
        Some((reason, _)) => format!(": {reason}"),
        None => String::new(),
    };
    Some(format!("{} of {} was ready and is down{why}", instance.process, state.env_label(instance.env)))
}

/// Advances or pauses each rollout.
///
/// Silence counts as good health only after this server has listened for as long as healthy clients may be
/// silent, or for the whole stage if that is shorter.
pub fn staging(state: &State, clients: &ClientReports, now: Timestamp) -> Vec<Step> {
    let steps = state.config.staged.iter().filter_map(|id| next_step(state, clients, *id, now));
    steps.take(PLAN_STEPS).collect()
}

/// Returns the step that pauses or promotes the rollout of a namespace, or `None` if there is nothing to do yet.
fn next_step(state: &State, clients: &ClientReports, namespace: NamespaceId, now: Timestamp) -> Option<Step> {
    let rollout = state.config.rollout(namespace)?;
    if rollout.paused.is_some() {
        return None;
    }
    let release = rollout.release;
    let cause = rollout.changed;

    // Only reports since the stage began or was resumed count here. Older ones would pause a resumed rollout again.
    let recent_health =
        client_health(state, clients, namespace, rollout, Window { since: rollout.since, now });
    if recent_health.is_bad() {
        let why = recent_health.describe();
        let step = RolloutStep::Pause { why: why.as_str().into() };
        let command = Command::Config(ConfigCommand::Rollout { namespace, release, step });
        return Some(Step { command, cause, why });
    }

    // The bake time is how long a stage lasts. A stage without one is promoted only by a user.
    let stage = rollout.current_stage()?;
    let bake = stage.bake?;
    let is_baked = now.since(rollout.since) >= bake;

    // This server must also have collected reports for long enough to judge the health of the clients.
    let listening_time = now.since(clients.since);
    let has_enough_reports = listening_time >= bake.min(limits::CONFIG_HEARTBEAT_INTERVAL);
    if !is_baked || !has_enough_reports {
        return None;
    }

    // Older reports of trouble do not pause the rollout, but they do hold up its promotion.
    let overall_health =
        client_health(state, clients, namespace, rollout, Window { since: Timestamp::ZERO, now });
    if overall_health.is_bad() {
        return None;
    }

    let stage_number = rollout.stage + 1;
    let why = format!("release {release} was in stage {stage_number} for {bake}");
    let step = RolloutStep::Promote { stage: rollout.stage };
    let command = Command::Config(ConfigCommand::Rollout { namespace, release, step });
    Some(Step { command, cause, why })
}
