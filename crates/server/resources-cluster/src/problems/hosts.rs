//! The problems of hosts, of their firewalls and of the links between them.

use crate::nodes;
use holdfast_api::{Fault, NodeFault, NodeRow, Passed, ProblemList};
use holdfast_domain::{State, plan::Observed};
use holdfast_server_http::Read;
use holdfast_types::{
    ByteSize, Name, NodeId, NoteKind, env_fault::EnvFault, limits, microvm::Support, plan::Capacity,
};
use std::collections::BTreeSet;

/// Notes about refused connections that are listed for one host.
const REFUSED_CONNECTIONS_MAX: usize = 32;

/// Runs the health checks of all hosts, and adds both the faults and the passed checks to `list`.
pub(crate) fn add(read: &Read, list: &mut ProblemList) {
    let state = &read.state;
    let core = &read.http.core;
    let (observed, now) = nodes::observed(core);
    let mut rows = nodes::rows(read, &observed, now);
    rows.sort_by(|left, right| left.name.cmp(&right.name));

    // Hosts report only to the leader, so the results of any other server are incomplete.
    if !core.leads() {
        list.problems.push(Fault::Infrastructure { fault: EnvFault::NotLeader }.into());
    }
    if rows.is_empty() {
        list.problems.push(Fault::NoHosts { has_apps: !state.env_names.is_empty() }.into());
    }

    let offline: BTreeSet<&Name> = rows.iter().filter(|row| row.is_offline()).map(|row| &row.name).collect();
    for row in &rows {
        let mut faults = Vec::from_iter(row.fault());
        faults.extend(row.pressure.map(NodeFault::UnderPressure));
        if let Some(drain) = nodes::drain_status(read, row.id, &observed, now)
            && !drain.stuck.is_empty()
        {
            faults.push(NodeFault::DrainStuck(drain));
        }
        faults.extend(row.unknown_volumes.clone().map(NodeFault::UnknownVolumes));

        // These checks use the host's reports, which are outdated once it is offline.
        if !row.is_offline() {
            faults.extend(overlay_faults(row, &offline));
            if let Some(machine_memory) = core.heartbeats().machine_memory(row.id) {
                faults.extend(size_fault(row, machine_memory));
            }
            faults.extend(firewall_faults(state, &observed, row.id));
        }

        faults.extend(row.no_user_namespaces.clone().map(NodeFault::NoUserNamespaces));
        if row.microvms == Some(Support::Emulated) {
            faults.push(NodeFault::EmulatesMicrovms);
        }

        for fault in faults {
            list.problems.push(Fault::Host { name: row.name.clone(), state: fault }.into());
        }
    }

    let ready = rows.iter().filter(|row| row.is_ready()).count() as u32;
    list.passed.push(Passed::Nodes { count: rows.len() as u32, ready });

    // Only links between two online hosts are counted.
    let mut links = 0;
    for row in rows.iter().filter(|row| !row.is_offline()) {
        links += row.links.iter().filter(|link| !offline.contains(&link.peer)).count() as u32;
    }
    if links > 0 {
        list.passed.push(Passed::Overlay { links });
    }
    list.passed.extend(microvm_support(&rows));
}

/// A machine may have been resized since it became a node. Memory that it does not offer may be meant for other programs, so
/// that is mentioned only once the node has no room for a default cap.
fn size_fault(row: &NodeRow, machine: ByteSize) -> Option<NodeFault> {
    let offered = row.capacity.memory;
    if offered > machine {
        return Some(NodeFault::OffersTooMuch { offered, machine });
    }
    let with_one_more = row.used.memory.bytes() + limits::MEMORY_DEFAULT.bytes();
    let is_full = offered.bytes() < with_one_more;
    if is_full && with_one_more <= Capacity::default_memory(machine).bytes() {
        return Some(NodeFault::CouldOfferMore { offered, machine });
    }
    None
}

/// A link to an offline host is no problem of its own.
fn overlay_faults(row: &NodeRow, offline: &BTreeSet<&Name>) -> Vec<NodeFault> {
    let mut faults = Vec::new();
    if row.outside_overlay {
        faults.push(NodeFault::OutsideOverlay);
    } else if let Some(error) = &row.overlay_error {
        faults.push(NodeFault::NoOverlay(error.clone()));
    }

    for link in &row.links {
        if let Some(error) = &link.error
            && !offline.contains(&link.peer)
        {
            faults.push(NodeFault::LinkDown { peer: link.peer.clone(), detail: error.clone() });
        }
    }
    faults
}

/// The connections of a host's instances that its firewall has refused lately.
fn firewall_faults(state: &State, observed: &Observed, node: NodeId) -> Vec<NodeFault> {
    let Some(agent) = observed.nodes.get(&node).and_then(|seen| seen.agent.as_ref()) else {
        return Vec::new();
    };
    let mut faults = Vec::new();
    for (id, instance) in state.instances_on(node) {
        for note in agent.notes.get(&id).into_iter().flatten() {
            let env = state.env_label(instance.env);
            let detail = note.text.replace(char::is_control, " ");
            let fault = match note.kind {
                NoteKind::ConnectionsRefused => NodeFault::ConnectionsRefused { env, detail },
                NoteKind::ConnectionsLimited => NodeFault::ConnectionsLimited { env, detail },
                _ => continue,
            };
            if faults.len() < REFUSED_CONNECTIONS_MAX && !faults.contains(&fault) {
                faults.push(fault);
            }
        }
    }
    faults
}

/// One entry for the hosts that have KVM, and one for each reason why others cannot run microVMs.
fn microvm_support(rows: &[NodeRow]) -> Vec<Passed> {
    let mut groups = Vec::new();
    for row in rows {
        let Some(own) = row.microvms.as_ref().filter(|support| **support != Support::Emulated) else {
            continue;
        };
        let group_count = groups.iter_mut().find_map(|group| match group {
            Passed::Microvms { others, support, .. } if support == own => Some(others),
            _ => None,
        });
        match group_count {
            Some(others) => *others += 1,
            None => {
                groups.push(Passed::Microvms { first: row.name.clone(), others: 0, support: own.clone() })
            }
        }
    }
    groups
}
