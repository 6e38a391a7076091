//! The one verdict on an environment, which commands and pages print (docs/internals/status.md).
//!
//! Its reasons are the [differences](super::explain()) from what is declared, and the [symptoms] of what runs as declared
//! and still does not work.
//!
//! Invariants:
//! - `unknown_is_not_healthy`: a server that lacks the reports of an environment's nodes never calls it healthy.
//! - a verdict has no reason that belongs to another environment.

use super::{
    Difference, Observed, Severity,
    answers::answer_lines,
    edge_acks::Edges,
    environment_inventory::Inventory,
    explain::differences,
    explain_placement::Shortfalls,
    symptoms::{self, Network},
};
use crate::{
    images::PRODUCTION,
    node_plans::ready_backends,
    state::{Route, State},
};
use holdfast_types::{
    EnvHealth, EnvId, Name, NodeId, Timestamp,
    env_fault::{DeployFault, EnvFault, HostFault, Symptom},
    manifest::RouteMode,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// For each node that has reported on its tunnel, the peers that it does not reach.
pub type DeadLinks = BTreeMap<NodeId, BTreeSet<NodeId>>;

/// How an environment is doing, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnvVerdict {
    pub health: EnvHealth,
    /// The verdict as a sentence.
    pub summary: String,
    /// The worst reason is first. A healthy environment may have some that are only worth knowing.
    pub reasons: Vec<Difference>,
}

impl EnvVerdict {
    /// Whether nothing is left to wait for. It can be degraded all the same.
    pub fn is_converged(&self) -> bool {
        self.reasons.iter().all(|reason| reason.severity == Severity::Info)
    }
}

/// Gives verdicts. What all environments share is surveyed once, so use one of these for many.
pub struct Verdicts<'a> {
    state: &'a State,
    observed: &'a Observed,
    now: Timestamp,
    edges: Arc<Edges>,
    /// Only the leader knows it.
    network: Option<Network>,
    shortfalls: Shortfalls,
}

impl<'a> Verdicts<'a> {
    /// A server that does not lead gets no reports, and passes no `links`.
    pub fn new(state: &'a State, observed: &'a Observed, links: Option<&DeadLinks>, now: Timestamp) -> Self {
        let edges = Arc::new(Edges::new(state, observed, now));
        let network = links.map(|links| Network::new(state, observed, links, now));
        Self { state, observed, now, edges, network, shortfalls: Shortfalls::new() }
    }

    /// Judges the health of an environment, and lists the reasons. Returns `None` if the environment does not exist.
    pub fn of(&self, env: EnvId) -> Option<EnvVerdict> {
        let inventory =
            Inventory::with_edges(self.state, env, self.observed, self.now, Arc::clone(&self.edges))?;

        let mut reasons = differences(&inventory, &self.shortfalls);
        reasons.extend(symptoms::of_volumes(&inventory));
        reasons.extend(symptoms::of_databases(&inventory));
        reasons.extend(inventory.data_lines());
        // Nodes report only to the leader, so only the leader knows the state of the network.
        let is_leader = self.network.is_some();
        if let Some(network) = &self.network {
            reasons.extend(symptoms::of_instances(&inventory));
            reasons.extend(inventory.standby_lines());
            reasons.extend(answer_lines(&inventory));
            reasons.extend(symptoms::of_sleep(&inventory));
            reasons.extend(network.symptoms(&inventory, &reasons));
        } else {
            // Only the leader has the leases of nodes, so on this server every node seems silent.
            reasons.retain(|reason| !matches!(reason.fault, EnvFault::Node { state: HostFault::Silent, .. }));
            reasons.insert(0, inventory.problem_line(EnvHealth::Unknown, EnvFault::NotLeader));
        }

        let is_stopped = is_stopped(&inventory);
        if is_stopped {
            reasons.retain(|reason| !is_about_serving(&reason.fault));
        }

        // "Down" is softened to "degraded" if some part of the environment still answers, or if this server is not the
        // leader and so cannot be sure.
        let has_down = reasons.iter().any(|reason| reason.health == EnvHealth::Down);
        if has_down && (!is_leader || still_answers(&inventory, &reasons)) {
            for reason in reasons.iter_mut().filter(|reason| reason.health == EnvHealth::Down) {
                reason.health = EnvHealth::Degraded;
            }
        }

        // The worst reason comes first and determines the health.
        reasons.sort_by_key(|reason| Reverse((reason.health, reason.severity)));
        let mut health = reasons.first().map_or(EnvHealth::Healthy, |worst| worst.health);
        if is_stopped {
            health = health.max(EnvHealth::Stopped);
        }
        if self.observed.is_asleep(self.state, env) {
            health = health.max(EnvHealth::Asleep);
        }
        if inventory.env.maintenance.is_some() && !is_stopped {
            health = health.max(EnvHealth::Maintenance);
        }
        Some(EnvVerdict { health, summary: summary(&inventory, health), reasons })
    }
}

/// Whether users have stopped all that would run: the environment, or each process while no schedule fires.
fn is_stopped(inventory: &Inventory<'_>) -> bool {
    let stopped = &inventory.env.stopped;
    let has_only_stopped = inventory.release.is_some_and(|release| {
        let processes = &release.manifest.processes;
        !processes.is_empty() && processes.keys().all(|name| stopped.contains(name))
    });
    stopped.is_everything()
        || (has_only_stopped && inventory.state.scheduled(inventory.env_id).next().is_none())
}

/// Whether a fault matters only to an environment that is meant to answer. Faults of volumes and backups always matter.
fn is_about_serving(fault: &EnvFault) -> bool {
    matches!(
        fault,
        EnvFault::Deploy { state: DeployFault::Failed, .. }
            | EnvFault::RouteUnreachable { .. }
            | EnvFault::RouteClosed { .. }
            | EnvFault::Symptom { symptom: Symptom::DatabaseStopped | Symptom::DatabaseScaledToZero, .. }
            | EnvFault::EdgeSilent { .. }
            | EnvFault::EdgeUnknown { .. }
    )
}

/// The summary of an environment without faults of which some processes are stopped; none if no process is.
fn partly_stopped_summary(inventory: &Inventory<'_>, label: &str) -> Option<String> {
    let processes = inventory.release?.manifest.processes.keys();
    let stopped: Vec<&Name> = processes.filter(|name| inventory.env.stopped.contains(name)).collect();
    let start = inventory.state.start_command(inventory.env_id, &[]);
    match stopped.as_slice() {
        [] => None,
        [one] => Some(format!("{label} is healthy, and {one} is stopped. Start it with: {start}")),
        several => {
            let count = several.len();
            Some(format!("{label} is healthy, and {count} processes are stopped. Start them with: {start}"))
        }
    }
}

/// Whether a route to one of its processes answers or, without such routes, one of its processes runs.
fn still_answers(inventory: &Inventory<'_>, reasons: &[Difference]) -> bool {
    let outages: Vec<&EnvFault> = reasons
        .iter()
        .filter(|reason| reason.health == EnvHealth::Down)
        .map(|reason| &reason.fault)
        .collect();

    // After a failed first deploy no process is declared, but edges use the instances that have become ready.
    let mut routes = Vec::new();
    for (_, route) in inventory.state.routes_of(inventory.env_id) {
        if symptoms::group_of(inventory, route).is_some()
            || !ready_backends(inventory.state, route).is_empty()
        {
            routes.push(route);
        }
    }
    if !routes.is_empty() {
        return routes.iter().any(|route| outages.iter().all(|fault| !is_outage_of(fault, route)));
    }

    let mut wanted = inventory.groups.iter().filter(|(_, group)| group.desired > 0);
    wanted.any(|(name, _)| outages.iter().all(|fault| !fault.is_of_process(name)))
}

fn is_outage_of(fault: &EnvFault, route: &Route) -> bool {
    match fault {
        EnvFault::Answers { process, .. } => {
            route.matches.mode() == RouteMode::Http && route.leads_to(process)
        }
        _ => fault.route() == Some(&route.matches),
    }
}

fn summary(inventory: &Inventory<'_>, health: EnvHealth) -> String {
    let label = inventory.state.env_label(inventory.env_id);
    if health == EnvHealth::Healthy
        && let Some(summary) = partly_stopped_summary(inventory, &label)
    {
        return summary;
    }
    match (health, inventory.release) {
        (EnvHealth::Stopped, _) => {
            let name = match label.split_once('/') {
                Some((app, env)) if env == PRODUCTION => app,
                _ => label.as_str(),
            };
            let start = inventory.state.start_command(inventory.env_id, &[]);
            format!("{name} is stopped. Start it with: {start}")
        }
        (EnvHealth::Maintenance, _) => {
            let end = inventory.state.end_maintenance_command(inventory.env_id);
            format!("{label} is in maintenance, so visitors get 503. End it with: {end}")
        }
        (EnvHealth::Healthy, None) => format!("{label} has no release yet"),
        (EnvHealth::Healthy, Some(release)) => {
            format!("{label} is healthy: release {} is running", release.number)
        }
        (EnvHealth::Asleep, _) if inventory.state.routes_of(inventory.env_id).next().is_some() => {
            format!("{label} is asleep: the next request wakes it")
        }
        (EnvHealth::Unknown, _) => format!("the health of {label} is unknown"),
        _ => format!("{label} is {health}"),
    }
}
