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
    state::{NodeState, Route, State},
    volumes::Volume,
};
use holdfast_types::{
    EnvHealth::{Degraded, Down, Healthy, Unknown},
    InstanceNote, Name, NodeId, NoteKind, Timestamp, VolumeId,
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
    cuts: DeadLinks,
    /// Nodes in the overlay whose first report this leader still expects.
    unreported: BTreeSet<NodeId>,
    /// Most nodes are silent, so this server may be the one that is cut off.
    is_suspicious: bool,
}

impl Network {
    pub(super) fn new(state: &State, observed: &Observed, links: &DeadLinks, now: Timestamp) -> Self {
        let contact = |id: NodeId, role| observed.contact(state, id, role, now);
        let edges = state.nodes.iter().filter_map(|(id, node)| {
            let contact = contact(*id, NodeRole::Edge);
            let is_given_up = node.state == NodeState::Draining || state.scheduler.is_lost(*id);
            let is_off = node.state == NodeState::Disabled
                || node.is_revoked
                || (is_given_up && contact != Contact::Live);
            (node.roles.contains(&NodeRole::Edge) && !is_off).then_some((*id, contact))
        });
        let is_live = |id: NodeId| {
            [NodeRole::Agent, NodeRole::Edge].into_iter().any(|role| contact(id, role) == Contact::Live)
        };
        let mut cuts = DeadLinks::new();
        for (one, peers) in links.iter().filter(|(one, _)| is_live(**one)) {
            for other in peers.iter().filter(|other| *other != one && is_live(**other)) {
                cuts.entry(*one).or_default().insert(*other);
                cuts.entry(*other).or_default().insert(*one);
            }
        }
        let is_new = now < observed.since.plus(limits::LEASE_OFFLINE);
        let is_expected =
            |id: &NodeId| is_new && state.overlay.announced(*id).is_some() && !links.contains_key(id);
        Self {
            edges: edges.collect(),
            cuts,
            unreported: state.nodes.keys().copied().filter(is_expected).collect(),
            is_suspicious: suspicion(state, observed, now).is_some(),
        }
    }

    /// What keeps clients and other processes from the instances of an environment, besides the `known` reasons.
    pub(super) fn symptoms(&self, inventory: &Inventory<'_>, known: &[Difference]) -> Vec<Difference> {
        let routes: Vec<&Route> =
            inventory.state.routes_of(inventory.env_id).map(|(_, route)| route).collect();
        let mut lines: Vec<Difference> =
            routes.iter().filter_map(|route| self.route_line(inventory, route, known)).collect();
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

    fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        self.cuts.get(&one).is_some_and(|peers| peers.contains(&other))
    }

    fn edge_line(&self, inventory: &Inventory<'_>, id: NodeId, contact: Contact) -> Difference {
        let node = inventory.state.node_name(id);
        if contact == Contact::Expected || self.is_suspicious {
            inventory.note(Unknown, EnvFault::EdgeUnknown { node })
        } else {
            inventory.note(Degraded, EnvFault::EdgeSilent { node })
        }
    }

    /// A route that answers no one.
    fn route_line(
        &self,
        inventory: &Inventory<'_>,
        route: &Route,
        known: &[Difference],
    ) -> Option<Difference> {
        let fault = |cause| EnvFault::RouteUnreachable { route: route.matches.clone(), cause };
        let down = |cause| Some(inventory.note(Down, fault(cause)));
        if self.edges.is_empty() {
            return down(Unreachable::NoEdge);
        }
        if !self.is_suspicious && self.edges.values().all(|contact| *contact == Contact::Silent) {
            return down(Unreachable::EdgesSilent);
        }
        let (name, group) = group_of(inventory, route)?;
        if inventory.env.stopped.contains(name) {
            return None;
        }
        let process = name.clone();
        if group.desired == 0 {
            return down(Unreachable::ScaledToZero { process });
        }
        if known.iter().any(|line| line.fault.is_of_process(name) && line.health == Down) {
            return down(Unreachable::NoReadyInstance { process });
        }
        let ready: Vec<&Replica<'_>> = group.ready().collect();
        if ready.is_empty() || self.live_edges().next().is_none() {
            return None;
        }
        let mismatch = match route.matches.host() {
            Some(host) => NoteKind::WrongProtocol { host: host.to_string() },
            None => NoteKind::PortClosed { mode: route.matches.mode(), port: route.port.clone()? },
        };
        if ready.iter().all(|replica| notes(inventory, replica).iter().any(|note| note.kind == mismatch)) {
            return down(Unreachable::WrongProtocol { process });
        }
        let reaches = |edge: NodeId| ready.iter().any(|replica| !self.is_cut(edge, replica.instance.node));
        (!self.live_edges().any(reaches))
            .then(|| inventory.line(Down, fault(Unreachable::CutOff { process })))
    }

    /// Dead links from edges to the hosts of routed processes, and from its hosts to those of processes that it may call.
    fn link_lines(&self, inventory: &Inventory<'_>, routes: &[&Route]) -> Vec<Difference> {
        if self.cuts.is_empty() && self.unreported.is_empty() {
            return Vec::new();
        }
        let state = inventory.state;
        let env = inventory.env_id;
        let callers: BTreeSet<NodeId> =
            state.instances_of(env).filter(|(_, it)| it.is_live()).map(|(_, it)| it.node).collect();
        let mut listeners = BTreeSet::new();
        for target in state.targets(env).into_iter().chain([env]) {
            let listening = state.replicas_of(target).filter(|(_, it)| {
                let has_ports = state.releases.get(&it.release).is_some_and(|release| {
                    release
                        .manifest
                        .processes
                        .get(&it.process)
                        .is_some_and(|process| !process.ports.is_empty())
                        || !release.images.get(Some(&it.process)).defaults.ports.is_empty()
                });
                it.is_live() && has_ports
            });
            listeners.extend(listening.map(|(_, it)| it.node));
        }
        let groups = routes.iter().filter_map(|route| group_of(inventory, route));
        let routed: BTreeSet<NodeId> =
            groups.flat_map(|(_, group)| group.ready()).map(|replica| replica.instance.node).collect();
        let mut dead = BTreeSet::new();
        for to in &listeners {
            let is_edge = |from: &NodeId| routed.contains(to) && self.edges.contains_key(from);
            let cut = self.cuts.get(to).into_iter().flatten();
            let needed = cut.filter(|from| callers.contains(*from) || is_edge(from));
            dead.extend(needed.map(|from| ((*from).min(*to), (*from).max(*to))));
        }
        let line = |(one, other): (NodeId, NodeId)| {
            let mut nodes = [one, other].map(|id| state.node_name(id));
            nodes.sort();
            inventory.note(Degraded, EnvFault::LinkDown { nodes })
        };
        let mut lines: Vec<Difference> = dead.into_iter().take(LISTED_MAX).map(line).collect();
        let needs_links = callers.len() > 1 || (!routed.is_empty() && self.edges.len() > 1);
        if needs_links && !listeners.is_disjoint(&self.unreported) {
            lines.push(inventory.note(Unknown, EnvFault::LinksUnknown));
        }
        lines
    }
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
            let mut all = group.keep.iter().chain(&group.old).flat_map(|replica| notes(inventory, replica));
            let Some(note) = all.find(|note| symptom_of(&note.kind) == Some(symptom)) else { continue };
            let fault = EnvFault::Symptom { process: name.clone(), symptom, detail: note.text.clone() };
            lines.push(inventory.note(Degraded, fault));
        }
    }
    lines
}

/// Why an environment that may sleep does not wake, or does not sleep.
pub(super) fn of_sleep(inventory: &Inventory<'_>) -> Option<Difference> {
    let Inventory { state, env_id, observed, .. } = *inventory;
    let sleepers = state.replicas_of(env_id).filter(|(_, it)| it.may_sleep() && it.is_live());
    let (_, instance) = sleepers.max_by_key(|(_, it)| state.is_routed(env_id, &it.process))?;
    let note = |health, symptom, detail: &str| {
        inventory.note(
            health,
            EnvFault::Symptom { process: instance.process.clone(), symptom, detail: detail.to_owned() },
        )
    };
    if observed.sleep_state(instance) == Some(SleepState::PoolFull) {
        let detail = "when it was last needed, apps in use had all the memory for your org's sleeping apps. Requests get 503 \
                      until one of those is idle. Lower memory caps let more apps be awake at once";
        return Some(note(Degraded, Symptom::NoRoomToWake, detail));
    }
    if inventory.env.rolling.is_some() || !state.is_split(env_id) {
        return None;
    }

    let steps = Advice::in_order(&Advice::move_volume("NAME", None, ANY_NODE));
    let detail = format!(
        "an app sleeps only while it runs on one host. If its volumes are on several hosts, bring them together with {steps}"
    );
    Some(note(Healthy, Symptom::CannotSleep, &detail))
}

/// The alerts of declared volumes, except those that are differences too, and their jobs that are held up.
pub(super) fn of_volumes(inventory: &Inventory<'_>) -> Vec<Difference> {
    let state = inventory.state;
    let env = inventory.env_id;
    let mut lines = Vec::new();
    for (id, volume) in state.volumes.of_env(env) {
        if state.declared_volume(env, &volume.name).is_none() {
            continue;
        }

        if let Some((state, detail)) = held_up_job(inventory, id, volume) {
            let fault = EnvFault::Volume { name: volume.short_name(), volume: Some(id), state, detail };
            lines.push(inventory.note(Degraded, fault));
        }
        if !volume.is_current() {
            continue;
        }

        for (alert, raised) in &volume.alerts {
            let state = match alert {
                Alert::VolumeFull => VolumeFault::NearlyFull,
                Alert::VolumeBackupFailed | Alert::DatabaseArchive => VolumeFault::BackupFailed,
                Alert::VolumeUnproven => VolumeFault::Unproven,
                _ => continue,
            };
            let detail = raised.text.clone();
            let fault = EnvFault::Volume { name: volume.short_name(), volume: Some(id), state, detail };
            lines.push(inventory.note(Degraded, fault));
        }
    }
    lines
}

/// A proof that waits for memory, or a restore that is late and will still replace the present data.
fn held_up_job(inventory: &Inventory<'_>, id: VolumeId, volume: &Volume) -> Option<(VolumeFault, String)> {
    let usage =
        inventory.observed.agent(volume.node).and_then(|agent| agent.volumes.as_ref()?.usage.get(&id));
    let memory_wait = usage.and_then(|usage| usage.memory_wait.as_ref());
    let label = &volume.label;
    if volume.is_current() {
        return memory_wait.map(|why| (VolumeFault::Unproven, format!("volume {label}: {why}")));
    }
    if !volume.is_pending || volume.desired != DesiredVolume::Active {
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
