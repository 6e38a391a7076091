//! Which instances on other nodes are in a node's plan, and when they changed.
//!
//! A node knows the instances of its own environments and of those *related* to them: one admits the other with
//! `allow_from`. An event about an instance marks these environments, not their nodes, so its cost does not grow with
//! the size of an environment. [`State::plan_generation`] collects the marks.

use crate::{
    event::Envelope,
    network::hosts::HostList,
    routes::backends::routed_ports,
    state::{InstanceState, State},
};
use holdfast_types::{
    EnvId, Generation, NodeId, OrgId,
    manifest::{EnvLabel, RouteMode},
    network::{Remote, RemoteEnv, RemoteInstance},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const FIRST: EnvId = EnvId::from_u128(0);
const LAST: EnvId = EnvId::from_u128(u128::MAX);

/// The last changes of instances. A change on a node is no news for that node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastChanges {
    /// The node of the last change.
    node: NodeId,
    last: Generation,
    /// The last change on any other node.
    elsewhere: Generation,
}

impl State {
    /// The generation of a node's plan; `None` for an unknown node.
    pub fn plan_generation(&self, node: NodeId) -> Option<Generation> {
        let own = self.nodes.get(&node)?.generation.max(self.network.all_changed);
        let changes = self.envs_on(node).filter_map(|env| self.network.changed.get(&env));
        let remote =
            changes.map(|changed| if changed.node == node { changed.elsewhere } else { changed.last });
        Some(remote.fold(own, Generation::max))
    }

    /// The environments with instances on a node.
    pub(super) fn envs_on(&self, node: NodeId) -> impl Iterator<Item = EnvId> {
        self.network.hosted.range((node, FIRST)..=(node, LAST)).map(|((_, env), _)| *env)
    }

    /// The environment that has this name.
    pub fn env_of(&self, org: OrgId, label: &EnvLabel) -> Option<EnvId> {
        let app = self.app_names.get(&(org, label.app.clone()))?;
        self.env_names.get(&(*app, label.env.clone())).copied()
    }

    /// The environments that this one admits.
    pub(super) fn clients(&self, env: EnvId) -> Vec<EnvId> {
        self.allows(env).into_iter().filter_map(|label| self.env_of(self.org_of(env)?, label)).collect()
    }

    /// The environments that admit this one.
    pub(crate) fn targets(&self, id: EnvId) -> Vec<EnvId> {
        if self.is_deleted(id) {
            return Vec::new();
        }
        let Some(env) = self.envs.get(&id) else { return Vec::new() };
        let Some(app) = self.apps.get(&env.app) else { return Vec::new() };

        let label = (app.org, app.name.clone(), env.name.clone());
        self.network.grants.range((label.clone(), FIRST)..=(label, LAST)).map(|(_, target)| *target).collect()
    }

    fn related(&self, env: EnvId) -> Vec<EnvId> {
        if self.network.grants.is_empty() {
            return Vec::new();
        }
        [self.clients(env), self.targets(env)].concat()
    }

    /// Notes that an instance was placed, was removed, was started, or changed its readiness.
    pub(crate) fn touch_remote_plans(&mut self, envelope: &Envelope, env: EnvId, node: NodeId) {
        for env in self.related(env).into_iter().chain([env]) {
            self.mark(envelope, env, node);
        }
    }

    fn mark(&mut self, envelope: &Envelope, env: EnvId, node: NodeId) {
        let last = self.generation_of(envelope.id);
        let elsewhere = match self.network.changed.get(&env) {
            Some(before) if before.node == node => before.elsewhere,
            Some(before) => before.last,
            None => Generation::ZERO,
        };
        self.network.changed.insert(env, LastChanges { node, last, elsewhere });
    }

    /// Notes an instance that was placed.
    pub(crate) fn add_hosted(&mut self, envelope: &Envelope, env: EnvId, node: NodeId) {
        *self.network.hosted.entry((node, env)).or_default() += 1;
        self.touch_remote_plans(envelope, env, node);
    }

    /// Notes an instance that was removed.
    pub(crate) fn remove_hosted(&mut self, envelope: &Envelope, env: EnvId, node: NodeId) {
        match self.network.hosted.get_mut(&(node, env)) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.network.hosted.remove(&(node, env))),
        }
        self.touch_remote_plans(envelope, env, node);
    }

    /// Notes that two environments became related or ceased to be: the hosts of each gain or lose the other.
    fn touch_relation(&mut self, envelope: &Envelope, one: EnvId, other: EnvId) {
        for (known, by) in [(one, other), (other, one)] {
            let nodes: BTreeSet<NodeId> =
                self.instances_of(known).map(|(_, instance)| instance.node).collect();
            // After two marks it is news for every node.
            nodes.into_iter().take(2).for_each(|node| self.mark(envelope, by, node));
        }
    }

    /// Notes a change of the environments that this one admits.
    pub(crate) fn change_grants(
        &mut self,
        envelope: &Envelope,
        env: EnvId,
        before: &BTreeSet<EnvLabel>,
        after: &BTreeSet<EnvLabel>,
    ) {
        let Some(org) = self.org_of(env) else { return };
        for label in before.symmetric_difference(after) {
            let grant = ((org, label.app.clone(), label.env.clone()), env);
            if after.contains(label) {
                self.network.grants.insert(grant)
            } else {
                self.network.grants.remove(&grant)
            };
            if let Some(client) = self.env_of(org, label) {
                self.touch_relation(envelope, env, client);
                self.touch_service_plans(envelope, &[client]);
            }
        }
    }

    /// Ends the relations of an environment that is about to be deleted.
    pub(crate) fn end_relations(&mut self, envelope: &Envelope, env: EnvId) {
        self.touch_service_plans(envelope, &[env]);
        for target in self.targets(env) {
            self.touch_relation(envelope, env, target);
        }
        let before: BTreeSet<EnvLabel> = self.allows(env).into_iter().cloned().collect();
        self.change_grants(envelope, env, &before, &BTreeSet::new());
        // Grants within one node end too.
        if !before.is_empty() {
            let nodes: BTreeSet<NodeId> = self.instances_of(env).map(|(_, instance)| instance.node).collect();
            nodes.into_iter().for_each(|node| self.touch_node_plan(envelope, node));
        }
    }

    /// Begins the relations of an environment that was undeleted again.
    pub(crate) fn resume_relations(&mut self, envelope: &Envelope, env: EnvId) {
        for target in self.targets(env) {
            self.touch_relation(envelope, env, target);
        }

        let allowed: BTreeSet<EnvLabel> = self.allows(env).into_iter().cloned().collect();
        self.change_grants(envelope, env, &BTreeSet::new(), &allowed);
        self.touch_service_plans(envelope, &self.callers(env));

        let nodes: BTreeSet<NodeId> = self.instances_of(env).map(|(_, instance)| instance.node).collect();
        for node in nodes {
            self.touch_node_plan(envelope, node);
        }
    }

    /// Notes that a node has entered the overlay: names resolve to more instances.
    pub(crate) fn touch_all_remote_plans(&mut self, envelope: &Envelope) {
        self.network.all_changed = self.generation_of(envelope.id);
    }

    /// Forgets the marks of an environment that has no instances and was deleted.
    pub(crate) fn forget_marks(&mut self, env: EnvId) {
        self.network.changed.remove(&env);
    }
}

/// A grant between an environment on a node and another environment.
struct Grant {
    target: EnvId,
    client: EnvId,
    /// The one of the two that need not be on the node.
    counterpart: EnvId,
}

/// Builds the part of a node's plan that describes other hosts and their instances.
///
/// `allowed` maps each environment to the environments that may connect to it. This function adds the pairs in which
/// one side runs on another node.
pub(crate) fn remote(
    state: &State,
    id: NodeId,
    hosts: &HostList,
    allowed: &mut BTreeMap<EnvId, BTreeSet<EnvId>>,
) -> Remote {
    // Collect the environments on this node, and their counterparts: those that they may talk to in either direction.
    let mut relevant_envs = BTreeSet::new();
    let mut grants = Vec::new();
    for env in state.envs_on(id) {
        relevant_envs.insert(env);
        for client in state.clients(env) {
            relevant_envs.insert(client);
            grants.push(Grant { target: env, client, counterpart: client });
        }
        for target in state.targets(env) {
            relevant_envs.insert(target);
            grants.push(Grant { target, client: env, counterpart: target });
        }
    }

    let mut remote_envs = BTreeMap::new();
    for env in relevant_envs {
        if let Some(remote) = remote_env(state, env, id) {
            remote_envs.insert(env, remote);
        }
    }

    // A grant matters here only if the counterpart has instances on other nodes.
    for grant in grants.iter().filter(|grant| remote_envs.contains_key(&grant.counterpart)) {
        allowed.entry(grant.target).or_default().insert(grant.client);
    }

    let this_node = state.nodes.get(&id);
    let mut other_edges = hosts.edges.clone();
    if let Some(node) = this_node {
        other_edges.remove(&node.overlay_address());
    }

    let ipv4 = state.instances_on(id).filter_map(|(instance_id, instance)| {
        let address = this_node?.ipv4_of(instance)?;
        Some((instance_id, address))
    });

    let mut remote = Remote {
        envs: remote_envs,
        edges: other_edges,
        ipv4: ipv4.collect(),
        hosts: hosts.groups.clone(),
        routed: None,
        routed_udp: Default::default(),
    };
    // Once the addresses of hosts are recorded, edges may connect only to the ports that routes lead to.
    if !state.network.hosts.is_empty() {
        remote.routed = Some(routed_ports(state, id, &[RouteMode::Tls, RouteMode::Tcp, RouteMode::Http]));
        remote.routed_udp = routed_ports(state, id, &[RouteMode::Udp]);
    }
    remote
}

/// Describes the instances of an environment on nodes other than `here`. Returns `None` if there are none.
fn remote_env(state: &State, id: EnvId, here: NodeId) -> Option<RemoteEnv> {
    // A node without an IPv4 prefix cannot reach other nodes' instances over IPv4.
    let has_ipv4 = state.nodes.get(&here)?.ipv4.is_some();
    let is_in_overlay = state.overlay.announced(here).is_some();

    let mut instances = Vec::new();
    for (instance_id, instance) in state.instances_of(id).filter(|(_, instance)| instance.node != here) {
        // Report an instance as ready or starting only if this node can reach it.
        let is_other_in_overlay = state.overlay.announced(instance.node).is_some();
        let is_connected = match (is_in_overlay, is_other_in_overlay) {
            (true, true) => true,
            // Outside the overlay, only nodes on the same machine are connected. Only those nodes get IPv4 prefixes
            // there, so `has_ipv4` tells whether the machine is shared.
            (false, false) => has_ipv4,
            _ => false,
        };
        let takes_clients = is_connected && !instance.is_standby && !state.is_handing_over(instance_id);
        let ipv4 = match state.nodes.get(&instance.node) {
            Some(node) if has_ipv4 => node.ipv4_of(instance),
            _ => None,
        };

        instances.push(RemoteInstance {
            id: instance_id,
            process: instance.process.clone(),
            address: instance.address,
            ipv4,
            ready: instance.state == InstanceState::Ready && takes_clients,
            starting: instance.state == InstanceState::Booting && !instance.is_run && takes_clients,
            is_deposed: !instance.is_live() && state.is_deposed(instance_id),
            host_name: instance.host_name.clone(),
        });
    }
    if instances.is_empty() {
        return None;
    }

    let env = state.envs.get(&id)?;
    let app = state.apps.get(&env.app)?;
    let org = state.orgs.get(&app.org)?.name.clone();
    Some(RemoteEnv { org, app: app.name.clone(), env: env.name.clone(), instances })
}
