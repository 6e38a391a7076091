//! The names of processes in a node's plan, and when they change. The reasons are in
//! docs/internals/network.md.

use crate::{event::Envelope, state::State};
use holdfast_types::{
    EnvId, Name, NodeId,
    network::{EnvServices, Services},
};
use std::collections::{BTreeMap, BTreeSet};

impl State {
    /// The process that each name of an environment leads to. A name moves to another when the deploy has succeeded.
    pub(crate) fn service_names(&self, env: EnvId) -> BTreeMap<String, Name> {
        let env = self.envs.get(&env);
        // Later ones replace earlier ones. A failed deploy may have left instances that serve.
        let deploys = env.into_iter().flat_map(|env| [env.latest, env.serving]);
        deploys.filter_map(|id| self.release_of(id)).flat_map(|release| release.manifest.names()).collect()
    }

    /// The environments that may connect to this one, which is among them.
    pub(crate) fn callers(&self, env: EnvId) -> Vec<EnvId> {
        [self.clients(env), vec![env]].concat()
    }

    /// The nodes with instances of these environments.
    pub(crate) fn nodes_of(&self, envs: &[EnvId]) -> BTreeSet<NodeId> {
        envs.iter().flat_map(|env| self.instances_of(*env)).map(|(_, instance)| instance.node).collect()
    }

    /// Notes that the instances of these environments may use other names.
    pub(crate) fn touch_service_plans(&mut self, envelope: &Envelope, envs: &[EnvId]) {
        self.nodes_of(envs).into_iter().for_each(|node| self.touch_node_plan(envelope, node));
    }
}

/// The names that the instances of a node may use. Adds the grants for them to `allowed`, also of environments that
/// have no instances yet.
pub(crate) fn services(
    state: &State,
    node: NodeId,
    allowed: &mut BTreeMap<EnvId, BTreeSet<EnvId>>,
) -> Services {
    let mut envs = BTreeMap::new();
    for caller in state.envs_on(node) {
        for id in state.targets(caller).into_iter().chain([caller]) {
            let Some(declared) = declared(state, id) else { continue };
            envs.insert(id, declared);
            if id != caller {
                allowed.entry(id).or_default().insert(caller);
            }
        }
    }

    let mut draining = BTreeSet::new();
    for (id, instance) in state.instances_on(node) {
        if !instance.is_live() || state.is_handing_over(id) {
            draining.insert(id);
        }
    }
    Services { envs, draining }
}

fn declared(state: &State, id: EnvId) -> Option<EnvServices> {
    let mut addresses = state.service_addresses(id);
    let names: BTreeMap<String, Name> = if state.is_deleted(id) {
        // A deleted environment has no release, but its instances still call each other while they stop.
        addresses.keys().map(|process| (process.to_string(), process.clone())).collect()
    } else {
        state.service_names(id)
    };
    if names.is_empty() {
        return None;
    }
    let named: BTreeSet<&Name> = names.values().collect();
    addresses.retain(|process, _| named.contains(process));

    let env = state.envs.get(&id)?;
    let app = state.apps.get(&env.app)?;
    let org = state.orgs.get(&app.org)?.name.clone();
    Some(EnvServices { org, app: app.name.clone(), env: env.name.clone(), names, addresses })
}
