//! Explains placement node by node, with the planner's own ranking. It describes the present: why an instance was put
//! on a node at the time is not stored.

use super::{Difference, Observed, environment_inventory::Inventory, rollout::placement_request};
use crate::{
    placement::{
        Ask, Fleet,
        spare_host::{Shortfall, shortfalls},
    },
    state::{Node, State},
};
use holdfast_types::{
    EnvHealth, EnvId, InstanceId, Name, NodeId, Timestamp, ZONE_LABEL,
    env_fault::{EnvFault, Symptom},
    labels_text, limits,
};
use std::{cell::OnceCell, collections::BTreeMap};

/// The processes of all environments that lack their spare host, once an environment has asked for one.
pub(super) type Shortfalls = OnceCell<BTreeMap<(EnvId, Name), Shortfall>>;

/// One node as a place for one process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub process: Name,
    pub node: Name,
    /// The live instances of the process on the node.
    pub instances: Vec<InstanceId>,
    /// How the node matches the rules, and why it can or cannot take another instance.
    pub why: String,
}

/// Lists, for each process of an environment, the nodes that it could be placed on, with the reasons for and against.
///
/// Nodes that already run the process come first, then nodes that could run it, then the rest. At most
/// [`limits::EXPLAINED_NODES`] nodes are listed per process.
pub fn candidates(state: &State, env: EnvId, observed: &Observed, now: Timestamp) -> Vec<Candidate> {
    let Some(inventory) = Inventory::new(state, env, observed, now) else { return Vec::new() };
    let Some(release) = inventory.release else { return Vec::new() };
    let fleet = Fleet::new(state, observed, now);

    let mut rows = Vec::new();
    for (name, group) in &inventory.groups {
        let Some(ask) = placement_request(&inventory, name, 1) else { continue };
        let mut running = BTreeMap::<NodeId, Vec<InstanceId>>::new();
        for replica in group.staying.iter().chain(&group.old).chain(&group.stranded) {
            running.entry(replica.instance.node).or_default().push(replica.id);
        }

        // List the nodes that run the process first, but remember each node's rank in the planner's own order.
        let verdicts = fleet.verdicts_for(state, &release.manifest, &ask);
        let mut ranking: Vec<_> = verdicts.into_iter().enumerate().collect();
        ranking.sort_by_key(|(_rank, (id, _obstacle))| !running.contains_key(id));

        for (rank, (id, obstacle)) in ranking.into_iter().take(limits::EXPLAINED_NODES) {
            let node = &state.nodes[&id];
            let runs_here = running.contains_key(&id);
            let mut why = label_remarks(state, node, &ask);
            if runs_here && (group.has_volumes || group.shares_volumes) {
                why.push("has the volumes of its instances".to_owned());
            }

            let runs_only_elsewhere = !running.is_empty() && !runs_here;
            if let Some(obstacle) = obstacle {
                why.push(obstacle);
            } else if group.shares_volumes && runs_only_elsewhere {
                why.push("does not have its shared volumes".to_owned());
            } else {
                let choice = rank + 1;
                let cpu = format!("{} of {} CPU allocated", node.cpu_used, node.capacity.cpu);
                why.push(format!("choice {choice} for another instance: {} free, {cpu}", node.free()));
            }

            let instances = running.get(&id).cloned().unwrap_or_default();
            rows.push(Candidate {
                process: name.clone(),
                node: node.name.clone(),
                instances,
                why: why.join("; "),
            });
        }
    }
    rows
}

/// What the labels of a node mean for a process.
fn label_remarks(state: &State, node: &Node, ask: &Ask) -> Vec<String> {
    let rules = &ask.rules;
    let mut texts = Vec::new();
    if !rules.require.is_empty() && rules.allows(&node.labels) {
        texts.push(format!("has the required {}", labels_text(&rules.require)));
    }

    if !rules.prefer.is_empty() {
        let missing = labels_text(rules.missing_preferred(&node.labels));
        if missing.is_empty() {
            texts.push(format!("has the preferred {}", labels_text(&rules.prefer)));
        } else {
            texts.push(format!("lacks the preferred {missing}"));
        }
    }

    if let Some(zone) = node.labels.get(ZONE_LABEL) {
        let hosts = ask.kept.iter().filter_map(|id| state.nodes.get(id));
        let there = hosts.filter(|host| host.labels.get(ZONE_LABEL) == Some(zone)).count();
        texts.push(format!("zone {zone} has {there} of {}", ask.kept.len()));
    }
    texts
}

/// Processes that ask for a spare host and have none.
pub(super) fn spare_host_lines(inventory: &Inventory<'_>, all: &Shortfalls) -> Vec<Difference> {
    let mut processes = inventory.release.iter().flat_map(|release| release.manifest.processes.values());
    if !processes.any(|process| process.placement.spare_host) {
        return Vec::new();
    }

    let mut lines = Vec::new();
    for ((env, name), shortfall) in all.get_or_init(|| shortfalls(inventory.state, None)) {
        if *env != inventory.env_id {
            continue;
        }
        let detail = format!("{shortfall}; add a node or free memory");
        let fault = EnvFault::Symptom { process: name.clone(), symptom: Symptom::NoSpareHost, detail };
        lines.push(inventory.info_line(EnvHealth::Degraded, fault));
    }
    lines
}
