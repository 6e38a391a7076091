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

impl ClientReport {
    /// The priority among reports for one client id in related namespaces; the lowest wins. A node owns its name;
    /// otherwise the first reporter does.
    fn claim(&self) -> (bool, Timestamp, Actor) {
        (!matches!(self.by, Actor::Node(_)), self.since, self.by)
    }

    /// Whether an expected heartbeat is overdue. None is expected of a node that is out of use, or on which nothing
    /// reads the namespace any more.
    fn is_missing(&self, state: &State, namespace: NamespaceId, now: Timestamp) -> bool {
        let reads = |node: NodeId| {
            let config_namespace = state.config.namespaces.get(&namespace);
            state.nodes.get(&node).is_some_and(|found| found.state == NodeState::Active)
                && config_namespace.is_some_and(|config_namespace| {
                    names_config(state, node, config_namespace.org, &config_namespace.path)
                })
        };
        self.stays
            && now.since(self.at) >= CONFIG_HEARTBEAT_TIMEOUT
            && match self.by {
                Actor::Node(node) => reads(node),
                Actor::System | Actor::Token(_) | Actor::Person(_) => true,
            }
    }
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
    all: usize,
    unhealthy: usize,
    /// The problem of one of the unhealthy clients.
    example: Option<String>,
}

impl Health {
    /// Whether too many clients with the release are unhealthy.
    fn is_bad(&self) -> bool {
        self.unhealthy * 100 > self.all * CONFIG_UNHEALTHY_PERCENT
    }

    fn describe(&self) -> String {
        let unhealthy = self.unhealthy;
        let all = self.all;
        let example = self.example.as_deref().unwrap_or("no details");
        format!("{unhealthy} of {all} clients that have it are unhealthy, for example {example}")
    }
}

/// The time span in which client reports count.
struct Window {
    since: Timestamp,
    now: Timestamp,
}

/// The health of the clients that have a namespace's release, directly or by inheritance, from reports since this time.
fn health(
    state: &State,
    clients: &ClientReports,
    id: NamespaceId,
    rollout: &Rollout,
    window: Window,
) -> Health {
    let Window { since, now } = window;
    let mut reports = Vec::new();
    let mut claims = BTreeMap::new();
    let mut waiting = vec![id];
    while let Some(below) = waiting.pop() {
        waiting.extend(state.config.children_of(below));
        for (client, report) in clients.reports.get(&below).into_iter().flatten() {
            let first = claims.entry(client).or_insert(report.claim());
            *first = report.claim().min(*first);
            reports.push((below, client, report));
        }
    }
    let mut health = Health::default();
    for (below, client, report) in reports {
        let is_owner = claims.get(client).is_some_and(|(_, _, by)| *by == report.by);
        let Some(reached) = rollout.reached(id, client.as_str()) else { continue };
        let is_missing = report.is_missing(state, below, now);
        let (has_it, known) = if is_missing {
            // The client may have died before it could report the release. A client that was already silent did not die
            // of it.
            let was_there = report.at.plus(CONFIG_HEARTBEAT_DEADLINE) >= reached;
            (was_there, report.at.plus(CONFIG_HEARTBEAT_TIMEOUT))
        } else {
            (report.event >= rollout.begun, report.at)
        };
        if !is_owner || !has_it || known < since {
            continue;
        }
        health.all += 1;
        let trouble = match (&report.trouble, is_missing) {
            (Some(trouble), _) => Some(trouble.clone()),
            (None, true) => Some("it stopped reporting".to_owned()),
            (None, false) => instance_failure(state, below, report.by, rollout.since),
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
    let (_, instance) = state.instances_on(node).find(|(_, found)| {
        found.fallen_since().is_some_and(|fell| fell >= since)
            && reads_config(state, found, config_namespace.org, &config_namespace.path)
    })?;
    let why = instance.reason.as_ref().map_or_else(String::new, |(reason, _)| format!(": {reason}"));
    Some(format!("{} of {} was ready and is down{why}", instance.process, state.env_label(instance.env)))
}

/// Advances or pauses each rollout.
///
/// Silence counts as good health only after this server has listened for as long as healthy clients may be
/// silent, or for the whole stage if that is shorter.
pub fn staging(state: &State, clients: &ClientReports, now: Timestamp) -> Vec<Step> {
    let rollouts = state.config.staged.iter().filter_map(|id| Some((*id, state.config.rollout(*id)?)));
    let step = |(id, rollout): (NamespaceId, &Rollout)| {
        let release = rollout.release;
        let cause = rollout.changed;
        let command = |step| Command::Config(ConfigCommand::Rollout { namespace: id, release, step });
        // After a pause only new reports count.
        let recent = health(state, clients, id, rollout, Window { since: rollout.since, now });
        if recent.is_bad() {
            let why = recent.describe();
            let command = command(RolloutStep::Pause { why: why.as_str().into() });
            return Some(Step { command, cause, why });
        }
        let bake = rollout.now()?.bake?;
        let listened = now.since(clients.since) >= bake.min(limits::CONFIG_HEARTBEAT_INTERVAL);
        let is_time = now.since(rollout.since) >= bake && listened;
        let is_healthy =
            || !health(state, clients, id, rollout, Window { since: Timestamp::ZERO, now }).is_bad();
        let why = format!("release {release} was in stage {} for {bake}", rollout.stage + 1);
        let command = command(RolloutStep::Promote { stage: rollout.stage });
        (is_time && is_healthy()).then_some(Step { command, cause, why })
    };
    rollouts.filter(|(_, rollout)| rollout.paused.is_none()).filter_map(step).take(PLAN_STEPS).collect()
}
