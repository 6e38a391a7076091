//! What is broken although it runs as declared: the ways to instances, what agents see in them, and their volumes.
//!
//! No planner mends these, so they do not keep an environment from converging, unless its instances are cut off.

use super::{
    Contact, Difference, Observed,
    environment_inventory::{Group, Inventory, Replica},
    suspicion,
    verdict::DeadLinks,
};
use crate::{
    alert_kinds::Alert,
    feature_gates::Feature,
    state::{NodeState, Route, State},
    volumes::Volume,
};
use holdfast_types::{
    EnvHealth::{Degraded, Down, Healthy, Unknown},
    EnvId, InstanceNote, Name, NodeId, NoteKind, Timestamp, VolumeId,
    advice::{ANY_NODE, Advice},
    env_fault::{EnvFault, Symptom, Unreachable, VolumeFault},
    limits,
    plan::NodeRole,
    sleep::SleepState,
    volume::{Condition, DesiredVolume, Origin},
};
use std::collections::{BTreeMap, BTreeSet};

/// Silent edges, and dead links, that one verdict names.
const LISTED_MAX: usize = 8;

/// The edges and the links between hosts.
pub(super) struct Network {
    /// Edges that clients may connect to. An operator gives up a silent one by draining it, or confirming its loss.
    edges: BTreeMap<NodeId, Contact>,
    /// Dead links between nodes that report, in both directions.
    dead_peers: DeadLinks,
    /// Nodes in the overlay whose first report this leader still expects.
    unreported: BTreeSet<NodeId>,
    /// Most nodes are silent, so this server may be the one that is cut off.
    may_be_cut_off: bool,
}

impl Network {
    /// Collects the status of the edges and of the links between nodes. The result is shared by all environments.
    pub(super) fn new(state: &State, observed: &Observed, links: &DeadLinks, now: Timestamp) -> Self {
        // Leave out the edges that an operator has taken out of service.
        let mut edges = BTreeMap::new();
        for (id, node) in state.nodes.iter().filter(|(_, node)| node.roles.contains(&NodeRole::Edge)) {
            let contact = observed.contact(state, *id, NodeRole::Edge, now);
            let is_given_up = node.state == NodeState::Draining || state.scheduler.is_lost(*id);
            let is_given_up_and_gone = is_given_up && contact != Contact::Live;
            let is_out_of_service =
                node.state == NodeState::Disabled || node.is_revoked || is_given_up_and_gone;
            if !is_out_of_service {
                edges.insert(*id, contact);
            }
        }

        // A dead link counts only between two live nodes. It is recorded in both directions.
        let mut dead_peers = DeadLinks::new();
        for (node, peers) in links.iter().filter(|(node, _)| is_live(state, observed, **node, now)) {
            for peer in peers {
                if peer != node && is_live(state, observed, *peer, now) {
                    dead_peers.entry(*node).or_default().insert(*peer);
                    dead_peers.entry(*peer).or_default().insert(*node);
                }
            }
        }

        // A new leader has not yet heard from every node about its links. It expects nothing from an offline node.
        let mut unreported = BTreeSet::new();
        let is_new_leader = now < observed.since.plus(limits::LEASE_OFFLINE);
        if is_new_leader {
            let in_overlay = state.nodes.keys().copied().filter(|id| state.overlay.announced(*id).is_some());
            unreported.extend(in_overlay.filter(|id| state.is_reachable(*id) && !links.contains_key(id)));
        }

        let may_be_cut_off = suspicion(state, observed, now).is_some();
        Self { edges, dead_peers, unreported, may_be_cut_off }
    }

    /// What keeps clients and other processes from the instances of an environment, besides these `differences`.
    pub(super) fn symptoms(&self, inventory: &Inventory<'_>, differences: &[Difference]) -> Vec<Difference> {
        let routes: Vec<&Route> =
            inventory.state.routes_of(inventory.env_id).map(|(_, route)| route).collect();

        let mut lines = Vec::new();
        for route in &routes {
            let Some(cause) = self.unreachable_cause(inventory, route, differences) else { continue };
            let is_cut_off = matches!(cause, Unreachable::CutOff { .. });
            let fault = EnvFault::RouteUnreachable { route: route.matches.clone(), cause };
            lines.push(if is_cut_off {
                inventory.problem_line(Down, fault)
            } else {
                inventory.info_line(Down, fault)
            });
        }

        if !routes.is_empty() {
            let absent = self.edges.iter().filter(|(_, contact)| **contact != Contact::Live);
            for (id, contact) in absent.take(LISTED_MAX) {
                lines.push(self.edge_line(inventory, *id, *contact));
            }
        }

        lines.extend(self.link_lines(inventory, &routes));
        lines
    }

    fn live_edges(&self) -> impl Iterator<Item = NodeId> {
        self.edges.iter().filter(|(_, contact)| **contact == Contact::Live).map(|(id, _)| *id)
    }

    fn is_cut(&self, node: NodeId, peer: NodeId) -> bool {
        self.dead_peers.get(&node).is_some_and(|peers| peers.contains(&peer))
    }

    fn edge_line(&self, inventory: &Inventory<'_>, id: NodeId, contact: Contact) -> Difference {
        let node = inventory.state.node_name(id);
        if contact == Contact::Expected || self.may_be_cut_off {
            inventory.info_line(Unknown, EnvFault::EdgeUnknown { node })
        } else {
            inventory.info_line(Degraded, EnvFault::EdgeSilent { node })
        }
    }

    /// Finds the reason why no client can reach a route. Returns `None` if some clients may reach it.
    fn unreachable_cause(
        &self,
        inventory: &Inventory<'_>,
        route: &Route,
        differences: &[Difference],
    ) -> Option<Unreachable> {
        if self.edges.is_empty() {
            return Some(Unreachable::NoEdge);
        }

        // Silence says nothing about the edges if this server may be the one that is cut off from the network.
        let are_all_edges_silent = self.edges.values().all(|contact| *contact == Contact::Silent);
        if are_all_edges_silent && !self.may_be_cut_off {
            return Some(Unreachable::EdgesSilent);
        }

        let (name, group) = group_of(inventory, route)?;
        if inventory.env.stopped.contains(name) {
            return None;
        }
        let process = name.clone();
        if group.desired == 0 {
            return Some(Unreachable::ScaledToZero { process });
        }
        if differences.iter().any(|line| line.fault.is_of_process(name) && line.health == Down) {
            return Some(Unreachable::NoReadyInstance { process });
        }

        // The remaining causes lie between a live edge and a ready instance, so both must exist.
        let ready: Vec<&Replica<'_>> = group.ready().collect();
        if ready.is_empty() || self.live_edges().next().is_none() {
            return None;
        }

        if ready.iter().all(|replica| self.cannot_wake(inventory, replica)) {
            return Some(Unreachable::NoReadyInstance { process });
        }

        // This is the note that an instance gets if it does not speak the protocol of the route.
        let mismatch = match route.matches.host() {
            Some(host) => NoteKind::WrongProtocol { host: host.to_string() },
            None => NoteKind::PortClosed { mode: route.matches.mode(), port: route.port.clone()? },
        };
        if ready.iter().all(|replica| notes(inventory, replica).iter().any(|note| note.kind == mismatch)) {
            return Some(Unreachable::WrongProtocol { process });
        }

        // The route is cut off if no live edge has a working link to any ready instance.
        let is_cut_off = self
            .live_edges()
            .all(|edge| ready.iter().all(|replica| self.is_cut(edge, replica.instance.node)));
        if is_cut_off { Some(Unreachable::CutOff { process }) } else { None }
    }

    /// Whether an instance is asleep, and its host has no agent to wake it. An agent that is only cut off from this server
    /// still wakes it, so the edge on the same host must be heard.
    fn cannot_wake(&self, inventory: &Inventory<'_>, replica: &Replica<'_>) -> bool {
        let Inventory { state, observed, now, .. } = *inventory;
        let node = replica.instance.node;
        observed.sleep_state(replica.instance).is_some()
            && observed.contact(state, node, NodeRole::Agent, now) == Contact::Silent
            && self.edges.get(&node) == Some(&Contact::Live)
    }

    /// Reports the dead links between hosts that affect an environment.
    ///
    /// A link matters if an edge needs it to reach a routed instance, or if an instance needs it to call a service.
    fn link_lines(&self, inventory: &Inventory<'_>, routes: &[&Route]) -> Vec<Difference> {
        if self.dead_peers.is_empty() && self.unreported.is_empty() {
            return Vec::new();
        }
        let state = inventory.state;
        let env = inventory.env_id;

        // Collect the nodes that calls come from, the nodes that calls go to, and the nodes that edges route to.
        let callers: BTreeSet<NodeId> = state
            .instances_of(env)
            .filter(|(_, instance)| instance.is_live())
            .map(|(_, instance)| instance.node)
            .collect();
        let mut listeners = listening_nodes(state, env);
        for called_env in state.targets(env) {
            listeners.extend(listening_nodes(state, called_env));
        }
        let mut routed = BTreeSet::new();
        for (_, group) in routes.iter().filter_map(|route| group_of(inventory, route)) {
            routed.extend(group.ready().map(|replica| replica.instance.node));
        }

        // A link is stored with its lower node first, so that both directions count as one.
        let mut dead_links = BTreeSet::new();
        for &listener in &listeners {
            let Some(peers) = self.dead_peers.get(&listener) else { continue };
            for &peer in peers {
                let is_edge_link = routed.contains(&listener) && self.edges.contains_key(&peer);
                if callers.contains(&peer) || is_edge_link {
                    dead_links.insert([peer.min(listener), peer.max(listener)]);
                }
            }
        }

        let mut lines = Vec::new();
        for link in dead_links.into_iter().take(LISTED_MAX) {
            let mut nodes = link.map(|id| state.node_name(id));
            nodes.sort();
            lines.push(inventory.info_line(Degraded, EnvFault::LinkDown { nodes }));
        }

        // If traffic may cross between nodes, also report that the links of a listening node are not known yet.
        let needs_links = callers.len() > 1 || (!routed.is_empty() && self.edges.len() > 1);
        let has_unreported_listener = listeners.iter().any(|node| self.unreported.contains(node));
        if needs_links && has_unreported_listener {
            lines.push(inventory.info_line(Unknown, EnvFault::LinksUnknown));
        }
        lines
    }
}

/// Whether the agent or the edge of a node reports.
fn is_live(state: &State, observed: &Observed, node: NodeId, now: Timestamp) -> bool {
    observed.contact(state, node, NodeRole::Agent, now) == Contact::Live
        || observed.contact(state, node, NodeRole::Edge, now) == Contact::Live
}

/// The nodes on which an environment has live instances with ports, by its manifest or by their image.
fn listening_nodes(state: &State, env: EnvId) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    for (_, instance) in state.replicas_of(env) {
        let Some(release) = state.releases.get(&instance.release) else { continue };
        let process = release.manifest.processes.get(&instance.process);
        let has_ports = process.is_some_and(|process| !process.ports.is_empty())
            || !release.images.get(Some(&instance.process)).defaults.ports.is_empty();
        if instance.is_live() && has_ports {
            nodes.insert(instance.node);
        }
    }
    nodes
}

/// The process behind a route, if the environment declares it.
pub(super) fn group_of<'i, 'a>(
    inventory: &'i Inventory<'a>,
    route: &Route,
) -> Option<(&'i Name, &'i Group<'a>)> {
    let (name, group) = inventory.groups.get_key_value(route.process.as_ref()?)?;
    group.declared.then_some((name, group))
}

fn notes<'a>(inventory: &Inventory<'a>, replica: &Replica<'_>) -> &'a [InstanceNote] {
    let agent = inventory.observed.agent(replica.instance.node);
    agent.and_then(|agent| agent.notes.get(&replica.id)).map(Vec::as_slice).unwrap_or_default()
}

/// What a note of an agent means for the verdict.
const fn symptom_of(kind: &NoteKind) -> Option<Symptom> {
    match kind {
        NoteKind::WorkersKilled => Some(Symptom::WorkersKilled),
        NoteKind::ScratchFull => Some(Symptom::ScratchFull),
        NoteKind::WrongProtocol { .. } | NoteKind::PortClosed { .. } => Some(Symptom::WrongProtocol),
        _ => None,
    }
}

/// Faults in instances that go on running, once for each process.
pub(super) fn of_instances(inventory: &Inventory<'_>) -> Vec<Difference> {
    let mut lines = Vec::new();
    for (name, group) in &inventory.groups {
        for symptom in [Symptom::WorkersKilled, Symptom::ScratchFull, Symptom::WrongProtocol] {
            let mut all =
                group.staying.iter().chain(&group.old).flat_map(|replica| notes(inventory, replica));
            let Some(note) = all.find(|note| symptom_of(&note.kind) == Some(symptom)) else { continue };
            let fault = EnvFault::Symptom { process: name.clone(), symptom, detail: note.text.clone() };
            lines.push(inventory.info_line(Degraded, fault));
        }
    }
    lines
}

/// The databases of an environment that admit no clients, although no instance has failed.
pub(super) fn of_databases(inventory: &Inventory<'_>) -> Vec<Difference> {
    // Clients of version 1.0 cannot read these symptoms.
    if !inventory.state.supports(Feature::V1_1) {
        return Vec::new();
    }
    let Some(release) = inventory.release else { return Vec::new() };

    let mut lines = Vec::new();
    for (name, process) in &release.manifest.processes {
        if process.database.is_some()
            && let Some((symptom, detail)) = database_symptom(inventory, name)
        {
            let fault = EnvFault::Symptom { process: name.clone(), symptom, detail };
            lines.push(inventory.info_line(Degraded, fault));
        }
    }
    lines
}

fn database_symptom(inventory: &Inventory<'_>, name: &Name) -> Option<(Symptom, String)> {
    const NO_CLIENTS: &str = "the app cannot connect to this database";
    if inventory.env.stopped.contains(name) {
        return Some((Symptom::DatabaseStopped, NO_CLIENTS.to_owned()));
    }
    if inventory.state.wanted(inventory.env).get(name) == Some(&0) {
        return Some((Symptom::DatabaseScaledToZero, NO_CLIENTS.to_owned()));
    }

    let (id, volume) = inventory.state.volumes.named(inventory.env_id, name, 0)?;
    let refusal = inventory.observed.volume_usage(id, volume)?.database?.refusal?;
    Some((Symptom::RefusesClients, format!("{refusal}; {}", refusal.remedy(name))))
}

/// Why an environment that may sleep does not wake, or does not sleep.
pub(super) fn of_sleep(inventory: &Inventory<'_>) -> Option<Difference> {
    let Inventory { state, env_id, observed, .. } = *inventory;
    let sleepers =
        state.replicas_of(env_id).filter(|(_, instance)| instance.may_sleep() && instance.is_live());
    let (_, instance) = sleepers.max_by_key(|(_, instance)| state.is_routed(env_id, &instance.process))?;
    let process = instance.process.clone();

    if observed.sleep_state(instance) == Some(SleepState::PoolFull) {
        let detail = "when it was last needed, apps in use had all the memory for your org's sleeping apps. Requests get 503 \
                      until one of those is idle. Lower memory caps let more apps be awake at once";
        let fault = EnvFault::Symptom { process, symptom: Symptom::NoRoomToWake, detail: detail.to_owned() };
        return Some(inventory.info_line(Degraded, fault));
    }
    if inventory.env.rolling.is_some() || state.is_moving(env_id) || !state.is_split(env_id) {
        return None;
    }

    // The host with the largest volume is the one to keep.
    let current = state.volumes.of_env(env_id).filter(|(_, volume)| volume.is_current());
    let largest = current.max_by_key(|(_, volume)| volume.size);
    let to = largest.map_or_else(|| ANY_NODE.to_owned(), |(_, volume)| state.node_name(volume.node));
    let command = Advice::Move { volume: None, to };
    let detail = format!(
        "an app sleeps only while it runs on one host. If its volumes are on several hosts, bring them together with {command}"
    );
    Some(inventory.info_line(Healthy, EnvFault::Symptom { process, symptom: Symptom::CannotSleep, detail }))
}

/// Reports the alerts and the stalled jobs of the volumes that an environment declares.
///
/// Alerts that [`explain`](super::explain()) already reports are left out.
pub(super) fn of_volumes(inventory: &Inventory<'_>) -> Vec<Difference> {
    let state = inventory.state;
    let env = inventory.env_id;
    let mut lines = inventory.point_lines();
    for (id, volume) in state.volumes.of_env(env) {
        if state.declared_volume(env, &volume.name).is_none() {
            continue;
        }

        if let Some((kind, detail)) = held_up_job(inventory, id, volume) {
            let fault = EnvFault::Volume { name: volume.short_name(), volume: Some(id), state: kind, detail };
            lines.push(inventory.info_line(Degraded, fault));
        }
        if !volume.is_current() {
            continue;
        }

        for (alert, raised) in &volume.alerts {
            let kind = match alert {
                Alert::VolumeFull => VolumeFault::NearlyFull,
                Alert::VolumeBackupFailed | Alert::DatabaseArchive => VolumeFault::BackupFailed,
                Alert::VolumeUnproven => VolumeFault::Unproven,
                _ => continue,
            };
            let detail = match kind {
                VolumeFault::NearlyFull => fullness_text(inventory, id, volume),
                _ => raised.text.clone(),
            };
            let fault = EnvFault::Volume { name: volume.short_name(), volume: Some(id), state: kind, detail };
            lines.push(inventory.info_line(Degraded, fault));
        }
    }
    lines
}

/// How full a volume with an alert is now. The text of the alert has the figure of the moment when it was raised.
fn fullness_text(inventory: &Inventory<'_>, id: VolumeId, volume: &Volume) -> String {
    let label = &volume.label;
    match inventory.observed.volume_usage(id, volume).and_then(|usage| volume.fullness(usage)) {
        Some(fullness) => format!("volume {label} {}", volume.fullness_with_remedy(fullness)),
        None => format!("volume {label} is nearly full"),
    }
}

/// A proof that waits for memory, or a restore that is late and will still replace the present data.
fn held_up_job(inventory: &Inventory<'_>, id: VolumeId, volume: &Volume) -> Option<(VolumeFault, String)> {
    let usage = inventory.observed.volume_usage(id, volume);
    let memory_wait = usage.and_then(|usage| usage.memory_wait.as_ref());
    let label = &volume.label;
    if volume.is_current() {
        return memory_wait.map(|why| (VolumeFault::Unproven, format!("volume {label}: {why}")));
    }
    let is_restore = volume.is_pending && !volume.is_unfinished_move() && !volume.is_standby();
    if !is_restore || volume.desired != DesiredVolume::Active {
        return None;
    }

    let can_succeed = volume.report.damage.is_empty() && !matches!(volume.origin, Origin::Upgrade { .. });
    let (fault, progress) = match (&volume.report.condition, memory_wait) {
        (_, Some(why)) => (VolumeFault::BeingCreated, format!("waits ({why})")),
        (Condition::Failed(why), None) if can_succeed => {
            (VolumeFault::NotCreated, format!("has failed, and is tried again ({why})"))
        }
        _ => return None,
    };
    let give_up = Advice::DeleteVolume { volume: id };
    Some((
        fault,
        format!("a restore of {label} {progress}. It will replace the present data; to give up: {give_up}"),
    ))
}
