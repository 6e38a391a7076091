//! The one verdict on an environment, which commands and pages print (docs/decisions/0118-one-verdict.md).
//!
//! Its reasons are the [differences](super::explain()) from what is declared, and the [symptoms] of what runs as declared
//! and still does not work.
//!
//! Invariants:
//! - `unknown_is_not_healthy`: a server that lacks the reports of an environment's nodes never calls it healthy.
//! - a verdict has no reason that belongs to another environment.

use super::{
    About, Difference, Observed, Severity,
    edge_acks::Edges,
    environment_inventory::Inventory,
    explain::differences,
    explain_placement::Shortfalls,
    symptoms::{self, Network},
};
use crate::state::State;
use holdfast_types::{EnvHealth, EnvId, NodeId, Timestamp};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Why a server knows no leases.
pub const NO_LEASES: &str = "only the leader knows whether agents, edges and links work, and this answer is from \
                             another server";
/// Subjects that a summary names.
const SUMMARY_SUBJECTS_MAX: usize = 3;

/// For each node that has reported on its tunnel, the peers that it does not reach.
pub type DeadLinks = BTreeMap<NodeId, BTreeSet<NodeId>>;

/// How an environment is doing, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnvVerdict {
    /// In one word.
    pub health: EnvHealth,
    /// In one line.
    pub summary: String,
    /// The worst first. A healthy environment may have some that are only worth knowing.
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

    /// The verdict on an environment; none if there is no such environment.
    pub fn of(&self, env: EnvId) -> Option<EnvVerdict> {
        let inventory =
            Inventory::with_edges(self.state, env, self.observed, self.now, Arc::clone(&self.edges))?;
        let mut reasons = differences(&inventory, &self.shortfalls);
        reasons.extend(symptoms::of_volumes(&inventory));
        if let Some(network) = &self.network {
            reasons.extend(symptoms::of_instances(&inventory));
            reasons.extend(network.symptoms(&inventory, &reasons));
        } else {
            // Without leases every node seems silent.
            reasons.retain(|reason| reason.actual != Difference::SILENT);
            let unknown = inventory.line(EnvHealth::Unknown, "nodes", ["well", "unknown"], NO_LEASES);
            reasons.insert(0, unknown.about(About::Network).with_next("holdfast cluster status"));
        }
        let has_down = reasons.iter().any(|reason| reason.health == EnvHealth::Down);
        if has_down && (self.network.is_none() || serves(&inventory, &reasons)) {
            let down = reasons.iter_mut().filter(|reason| reason.health == EnvHealth::Down);
            down.for_each(|reason| reason.health = EnvHealth::Degraded);
        }
        reasons.sort_by_key(|reason| Reverse((reason.health, reason.severity)));
        let health = reasons.first().map_or(EnvHealth::Healthy, |worst| worst.health);
        Some(EnvVerdict { health, summary: summary(&inventory, health, &reasons), reasons })
    }
}

/// Whether a route to one of its processes answers or, without such routes, one of its processes runs.
fn serves(inventory: &Inventory<'_>, reasons: &[Difference]) -> bool {
    let routes = inventory.state.routes_of(inventory.env_id);
    let routes = routes.filter(|(_, route)| symptoms::group_of(inventory, route).is_some());
    let mut subjects: Vec<String> = routes.map(|(_, route)| format!("route {}", route.matches)).collect();
    if subjects.is_empty() {
        let wanted = inventory.groups.iter().filter(|(_, group)| group.desired > 0);
        subjects.extend(wanted.map(|(name, _)| name.to_string()));
    }
    let down = reasons.iter().filter(|reason| reason.health == EnvHealth::Down);
    let down: BTreeSet<&String> = down.map(|reason| &reason.subject).collect();
    subjects.iter().any(|subject| !down.contains(subject))
}

fn summary(inventory: &Inventory<'_>, health: EnvHealth, reasons: &[Difference]) -> String {
    let label = inventory.state.env_label(inventory.env_id);
    let worst = reasons.iter().filter(|reason| reason.health == health);
    let worst: BTreeSet<&str> = worst.map(|reason| reason.subject.as_str()).collect();
    let more = if worst.len() > SUMMARY_SUBJECTS_MAX { ", …" } else { "" };
    let subjects = worst.into_iter().take(SUMMARY_SUBJECTS_MAX).collect::<Vec<_>>().join(", ");
    match (health, inventory.release) {
        (EnvHealth::Healthy, None) => format!("{label} is healthy: it declares nothing yet"),
        (EnvHealth::Healthy, Some(release)) => {
            let routed = if release.manifest.routes.is_empty() { "" } else { " and is routed" };
            format!("{label} is healthy: release {} runs{routed}", release.number)
        }
        (EnvHealth::Unknown, _) => format!("the health of {label} is unknown ({subjects}{more})"),
        _ => format!("{label} is {health} ({subjects}{more})"),
    }
}
