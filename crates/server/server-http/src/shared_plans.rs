//! What the plans of many nodes have in common. A server makes each part once for each change, and not once for each node
//! (docs/internals/hosts.md).

use axum::http::HeaderMap;
use holdfast_api::{
    delta::{Document, History},
    routes,
};
use holdfast_domain::{
    State,
    hosts::{HostList, InstanceSources},
    node_plans, overlay,
};
use holdfast_server_core::Core;
use holdfast_types::{Digest, Generation, NodeId, network::IpPrefix, plan::EdgePlan};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Each node of a cluster adds this to the shortest time between two plans of edges. All edges store and acknowledge each
/// plan, so this bounds their requests to about a thousand a second. A change after a quiet time is sent at once.
const EDGE_PLAN_INTERVAL_PER_NODE: Duration = Duration::from_millis(1);
/// The longest of those times.
const EDGE_PLAN_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The shared parts of plans. Each is made when a node first needs it.
#[derive(Debug, Default)]
pub struct SharedPlans {
    hosts: Mutex<Arc<HostList>>,
    edges: tokio::sync::Mutex<Option<Arc<SharedEdgePlan>>>,
    overlay: Mutex<Option<Arc<SharedDirectory>>>,
    instance_sources: Mutex<Option<SharedSources>>,
}

/// The plan of all edges that are not disabled.
#[derive(Debug)]
pub struct SharedEdgePlan {
    pub generation: Generation,
    pub history: History,
    /// Why the routes that need the master key are closed in this plan.
    pub key_error: Option<String>,
    /// No newer plan is made before this time.
    next_at: Instant,
}

/// The directory of the overlay.
#[derive(Debug)]
pub struct SharedDirectory {
    generation: Generation,
    pub history: History,
}

#[derive(Debug)]
struct SharedSources {
    networks: Arc<BTreeSet<IpPrefix>>,
    history: Arc<History>,
}

/// What a node's request says about deltas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeltaSupport {
    /// The node is of version 1.0, and reads only whole plans.
    Unsupported,
    /// The node takes deltas. `base` is the digest of the version that it has, if it has one.
    Supported { base: Option<Digest> },
}

impl DeltaSupport {
    /// Reads the header [`routes::HOLDFAST_DELTA_BASE`].
    pub fn of(headers: &HeaderMap) -> Self {
        match headers.get(routes::HOLDFAST_DELTA_BASE) {
            Some(value) => Self::Supported { base: value.to_str().ok().and_then(|text| text.parse().ok()) },
            None => Self::Unsupported,
        }
    }
}

impl SharedPlans {
    /// The list of all hosts for the plans of agents.
    pub fn hosts(&self, state: &State) -> Arc<HostList> {
        let mut hosts = self.hosts.lock();
        if !hosts.is_current(state) {
            *hosts = Arc::new(HostList::new(state));
        }
        Arc::clone(&hosts)
    }

    /// The plan of edges with at least the generation `oldest`, which the server's state must have reached.
    ///
    /// In a burst of changes the call waits for up to a second, so that one plan serves all of them.
    pub async fn edge_plan(&self, core: &Core, oldest: Generation) -> Arc<SharedEdgePlan> {
        let mut newest = self.edges.lock().await;
        if let Some(plan) = &*newest {
            // A plan that was made without the master key is used only for a moment, because the key may be there now.
            let is_recent = Instant::now() < plan.next_at;
            if plan.generation >= oldest && (plan.key_error.is_none() || is_recent) {
                return Arc::clone(plan);
            }
            if is_recent {
                tokio::time::sleep_until(plan.next_at).await;
            }
        }

        let state = core.state();
        let key_error = edge_key_error(core, &state).await;
        let plan = with_keys(core, &state, node_plans::shared_edge_plan(&state, &core.cluster_id()));
        let history = History::new(Document::of(&plan), newest.as_ref().map(|plan| &plan.history));

        let interval = (EDGE_PLAN_INTERVAL_PER_NODE * state.nodes.len() as u32).min(EDGE_PLAN_INTERVAL_MAX);
        let shared = SharedEdgePlan {
            generation: plan.generation,
            history,
            key_error,
            next_at: Instant::now() + interval,
        };
        Arc::clone(newest.insert(Arc::new(shared)))
    }

    /// The directory of the overlay, as of this state or a newer one.
    pub fn overlay(&self, state: &State, cluster: &str) -> Arc<SharedDirectory> {
        let mut newest = self.overlay.lock();
        let generation = overlay::generation(state);
        if let Some(directory) = newest.as_ref().filter(|directory| directory.generation >= generation) {
            return Arc::clone(directory);
        }

        let document = Document::of(&overlay::directory(state, cluster));
        let history = History::new(document, newest.as_ref().map(|directory| &directory.history));
        Arc::clone(newest.insert(Arc::new(SharedDirectory { generation, history })))
    }

    /// The networks of instances that all edges get.
    pub fn instance_sources(&self, sources: &InstanceSources) -> Arc<History> {
        let mut newest = self.instance_sources.lock();
        let networks = sources.networks();
        if let Some(shared) = newest.as_ref().filter(|shared| Arc::ptr_eq(&shared.networks, &networks)) {
            return Arc::clone(&shared.history);
        }

        let history = History::new(Document::of(&networks), newest.as_ref().map(|shared| &*shared.history));
        Arc::clone(&newest.insert(SharedSources { networks, history: Arc::new(history) }).history)
    }
}

/// Why this server cannot add the hashes of passwords and the keys of visitors to a plan of edges; `None` if it can.
pub async fn edge_key_error(core: &Core, state: &State) -> Option<String> {
    let error = core.keyring().ok()?.edge_plan_error(state).await?;
    Some(error.to_string())
}

/// The plan of one edge. Only that of a disabled one differs from [`SharedPlans::edge_plan`].
pub fn own_edge_plan(core: &Core, state: &State, node: NodeId) -> EdgePlan {
    with_keys(core, state, node_plans::edge_plan_of(state, &core.cluster_id(), node))
}

/// Adds the hashes of the routes' passwords, and what verifies tickets and links.
fn with_keys(core: &Core, state: &State, mut plan: EdgePlan) -> EdgePlan {
    if let Ok(keyring) = core.keyring() {
        keyring.hash_route_passwords(state, &mut plan);
        keyring.add_visitor_keys(state, &mut plan);
    }
    plan
}
