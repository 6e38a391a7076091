//! The control plane of a round: production decisions and planners over a log in memory, and the deliberate
//! mistakes.

use super::{Mistake, Tally};
use crate::{
    invariants::{partial_view_removes_nothing::ReceivedHeartbeats, task_starts_once::Starts},
    machine::Machine,
};
use holdfast_domain::{
    Actor, Alert, Command, Confirmation, Confirmed, Content, Context, Envelope, Event, InstanceCommand,
    NodeHealth, PARTIAL_VIEW_REMOVES_NOTHING, Rejection, SchedulerCommand, SchedulerEvent, State,
    plan::{self, Observed, RoleStatus, Step},
    runs::{RunCommand, RunEvent},
    volumes::{VolumeEvent, moves::MoveChange},
};
use holdfast_os::{Random, SimRandom};
use holdfast_types::{
    DurationMs, Epoch, Generation, InstanceId, NodeId, Timestamp, VolumeId,
    microvm::Support,
    plan::{Change, NodeRole, Transition},
    run::{Outcome, RunEnd},
};
use std::{collections::BTreeSet, fmt::Display, net::Ipv6Addr, sync::Arc};

const START: Timestamp = Timestamp::from_ms(1_800_000_000_000);

pub(super) struct Control {
    pub state: State,
    pub observed: Observed,
    pub now: Timestamp,
    /// The actual lease renewals, tracked separately from the planners' input.
    pub heartbeats: ReceivedHeartbeats,
    /// All instances that were ever placed for a unique process.
    pub unique_instances: BTreeSet<InstanceId>,
    /// Nodes that an operator correctly confirmed as off, until they return.
    pub nodes_confirmed_off: BTreeSet<NodeId>,
    /// Volumes restored after an operator correctly declared their node off, until it returns.
    pub volumes_declared_off: BTreeSet<VolumeId>,
    /// Instances marked lost on such nodes.
    pub instances_written_off: BTreeSet<InstanceId>,
    /// Nodes that were ever offline.
    pub nodes_ever_offline: BTreeSet<NodeId>,
    pub starts: Starts,
    pub mistake: Option<Mistake>,
    pub timeline: Vec<String>,
    pub tally: Tally,
    epoch: Epoch,
    ids: SimRandom,
}

impl Control {
    pub fn new(random: &SimRandom, mistake: Option<Mistake>) -> Self {
        let lease = DurationMs::from_secs([5, 10, 10, 20][random.below(4) as usize]);
        Self {
            state: State::default(),
            observed: Observed { since: START, node_lease: Some(lease), ..Observed::default() },
            now: START,
            heartbeats: ReceivedHeartbeats::new(START, lease),
            unique_instances: BTreeSet::new(),
            nodes_confirmed_off: BTreeSet::new(),
            volumes_declared_off: BTreeSet::new(),
            instances_written_off: BTreeSet::new(),
            nodes_ever_offline: BTreeSet::new(),
            starts: Starts::default(),
            mistake,
            timeline: vec![format!("leases last {lease}")],
            tally: Tally::default(),
            epoch: Epoch::new(1),
            ids: SimRandom::new(random.u64()),
        }
    }

    pub fn log(&mut self, what: impl Display) {
        self.timeline.push(format!("{:6.1} s  {what}", self.now.since(START).as_ms() as f64 / 1000.0));
    }

    pub fn has_leader(&self) -> bool {
        self.now >= self.heartbeats.since
    }

    /// Replaces the leader. The new one starts at `at`, with no lease state.
    pub fn change_leader(&mut self, at: Timestamp) {
        self.epoch = self.epoch.next();
        self.heartbeats = ReceivedHeartbeats::new(at, self.heartbeats.lease);
        self.observed.nodes.clear();
        if self.mistake != Some(Mistake::SilenceInherited) {
            self.observed.since = at;
        }
    }

    pub fn renew(&mut self, machine: &Machine, role: NodeRole, generation: Generation) {
        let node = machine.id;
        let volumes = (role == NodeRole::Agent).then(|| Arc::new(machine.room()));
        self.heartbeats.last.insert((node, role), self.now);
        let status = self.observed.nodes.entry(node).or_default();
        let of_role = if role == NodeRole::Agent { &mut status.agent } else { &mut status.edge };
        // Hosts of an odd size cannot run microVMs. Those of the repair can.
        let has_kvm = machine.memory.bytes().is_multiple_of(512 << 20);
        let support = if has_kvm { Support::Kvm } else { Support::Unavailable("no KVM".to_owned()) };
        let microvms = Some(Arc::new(support));
        *of_role = Some(RoleStatus {
            last: self.now,
            generation,
            volumes,
            microvms,
            unapplied_caps: machine.unapplied_caps().into_keys().collect(),
            near_cap: machine.near_cap(),
            ..RoleStatus::default()
        });
    }

    /// One pass of all planners.
    pub fn plan(&self) -> Vec<Step> {
        let Self { state, observed, now, .. } = self;
        let mut steps = plan::liveness(state, observed, *now);
        steps.extend(plan::alerts(state, observed, *now));
        steps.extend(plan::memory_caps(state, observed, *now));
        steps.extend(plan::daily_points(state, observed, *now));
        steps.extend(state.envs.keys().flat_map(|env| plan::rollout(state, *env, observed, *now)));
        steps
    }

    /// Decides a command and applies its events.
    pub fn submit(&mut self, command: &Command) -> Result<Vec<Event>, Rejection> {
        let now = self.now;
        let actor = Actor::System;
        let random = self.ids.u128();
        let context = Context { now, actor, judged: None, request: None, cause: None, random };
        let mut events = holdfast_domain::decide(&self.state, command, &context)?.events;

        for event in &mut events {
            // A deliberate mistake, which the invariants must catch: new instances get an address that was used before.
            if let Event::InstanceAllocated { node, address, .. } = event
                && self.mistake == Some(Mistake::AddressesReused)
            {
                *address = self.lowest_address(*node);
            }

            let envelope = Envelope {
                id: self.state.head.next(),
                epoch: self.epoch,
                at: now,
                actor,
                request: None,
                cause: None,
                sequence: self.state.next_sequence(event.subject()),
                scope: None,
                event: event.clone(),
            };
            self.state.apply(&envelope);
            self.record(&envelope.event);
        }

        if matches!(command, Command::Instance(InstanceCommand::HandOver { .. })) {
            self.tally.handovers += 1;
        }
        if let Command::Run(RunCommand::Confirm { run, outcome }) = command {
            self.tally.runs_confirmed += 1;
            self.starts.confirmed_outcomes.insert(*run, *outcome);
        }

        for event in &events {
            self.inject_mistake(event);
        }
        Ok(events)
    }

    /// The confirmation of an operator who has seen that a machine is off.
    pub fn confirmation(&self) -> Confirmed {
        Confirmed {
            actor: Actor::System,
            kind: Confirmation::Person,
            acknowledged: [PARTIAL_VIEW_REMOVES_NOTHING.to_owned()].into(),
            reason: String::new(),
            at: self.now,
        }
    }

    pub fn confirm_lost(&self, node: NodeId) -> Command {
        let shown = Content::of_removal(&self.state, node);
        let confirmed = self.confirmation();
        Command::Scheduler(SchedulerCommand::ConfirmLost { node, shown, confirmed })
    }

    /// Counts an event that was just applied, and remembers what the invariants need to know about it.
    fn record(&mut self, event: &Event) {
        let tally = &mut self.tally;
        tally.events += 1;

        match event {
            Event::InstanceAllocated { instance, process, release, .. } => {
                tally.instances_placed += 1;
                self.starts.record_placement(&self.state, *instance);
                if let Some(run) = self.state.runs.get(*instance) {
                    tally.runs_placed += 1;
                    tally.runs_retried += u64::from(run.of.attempt > 1);
                } else if self.state.releases[release].manifest.processes[process].unique {
                    tally.unique_placed += 1;
                    self.unique_instances.insert(*instance);
                }
                self.write_off_lost_instances();
            }
            Event::CapAcknowledged { .. } => tally.caps_acknowledged += 1,
            Event::NodeHealthChanged { node, health: NodeHealth::Offline } => {
                tally.nodes_offline += 1;
                self.nodes_ever_offline.insert(*node);
            }

            // The node is back, so an operator's earlier confirmation that it is lost or off no longer applies.
            Event::NodeHealthChanged { node, .. } => {
                self.nodes_confirmed_off.remove(node);
                self.volumes_declared_off.retain(|volume| self.state.volumes.all[volume].node != *node);
            }
            Event::Volume(VolumeEvent::Created { .. }) => tally.volumes_created += 1,
            Event::Volume(VolumeEvent::Resized { .. }) => tally.volumes_grown += 1,
            Event::Volume(VolumeEvent::Fenced { volume, .. }) => {
                tally.volumes_fenced += 1;
                // The instances on a host that was declared to be off cannot conflict with their replacements.
                if self.volumes_declared_off.contains(volume) {
                    tally.volumes_fenced_off += 1;
                    self.instances_written_off.extend(&self.state.volumes.all[volume].instances);
                }
            }
            Event::Volume(VolumeEvent::Move { volume, change }) => match change {
                MoveChange::Requested { is_of_drain, .. } => {
                    tally.moves_requested += 1;
                    tally.moves_of_drains += u64::from(*is_of_drain);
                }
                MoveChange::PauseAllowed { .. } => tally.pauses_allowed += 1,
                MoveChange::Moved => tally.moves_finished += 1,
                MoveChange::Abandoned(_) => {
                    let pause = self.state.volumes.moves.get(volume).and_then(|record| record.pause.as_ref());
                    tally.moves_abandoned += 1;
                    tally.pauses_abandoned += u64::from(pause.is_some());
                }
                MoveChange::Started | MoveChange::Paused { .. } | MoveChange::Resumed => {}
            },
            Event::Volume(VolumeEvent::MoveSourceDeleted { .. }) => tally.move_sources_deleted += 1,
            Event::InstanceLost { .. } => tally.instances_lost += 1,
            Event::DeploySucceeded { .. } => tally.deploys_succeeded += 1,
            Event::DeployFailed { .. } => tally.deploys_failed += 1,
            Event::EnvironmentDeleted { .. } => tally.deletions += 1,
            Event::NodeDraining { .. } => tally.drains += 1,
            Event::Scheduler(SchedulerEvent::LossConfirmed { node, .. }) => {
                tally.losses_confirmed += 1;
                self.starts.on_lost_hosts.extend(self.state.instances_on(*node).map(|(id, _)| id));
            }
            Event::Run(RunEvent::Judged { end, .. }) => {
                tally.runs_unknown += u64::from(end.outcome == Outcome::Unknown);
            }
            Event::Scheduler(SchedulerEvent::AlertRaised { alert: Alert::Suspicion, .. }) => {
                tally.suspicions += 1;
            }
            _ => {}
        }
    }

    /// Remembers the instances that are no longer live on nodes that an operator has confirmed as off.
    fn write_off_lost_instances(&mut self) {
        for node in &self.nodes_confirmed_off {
            for (id, instance) in self.state.instances_on(*node) {
                if !instance.is_live() {
                    self.instances_written_off.insert(id);
                }
            }
        }
    }

    fn lowest_address(&self, node: NodeId) -> Ipv6Addr {
        let prefix = self.state.nodes[&node].prefix.to_bits();
        let taken: BTreeSet<Ipv6Addr> =
            self.state.instances_on(node).map(|(_, instance)| instance.address).collect();
        (2..)
            .map(|low| Ipv6Addr::from_bits(prefix | low))
            .find(|address| !taken.contains(address))
            .expect("a /64 is large")
    }

    /// A report that the agent of an instance has not sent.
    fn false_report(&self, instance: InstanceId, change: Change) -> Command {
        let found = &self.state.instances[&instance];
        let transitions = vec![Transition { instance, sequence: found.report + 1, at: self.now, change }];
        Command::Instance(InstanceCommand::Report { node: found.node, transitions })
    }

    /// Injects the deliberate bugs that are triggered by an event.
    fn inject_mistake(&mut self, event: &Event) {
        let command = match (self.mistake, event) {
            (
                Some(Mistake::OfflineIsLost),
                Event::NodeHealthChanged { node, health: NodeHealth::Offline },
            ) => self.confirm_lost(*node),
            (
                Some(Mistake::RestoredWhenOffline | Mistake::RecreatedWhenOffline),
                Event::NodeHealthChanged { node, health: NodeHealth::Offline },
            ) => return self.give_up_volumes(*node),
            (Some(Mistake::FreedWhenReleased), &Event::InstanceReleased { instance, .. }) => {
                self.false_report(instance, Change::Stopped)
            }
            (Some(Mistake::UnknownIsFailed), Event::Run(RunEvent::Judged { run, end }))
                if end.outcome == Outcome::Unknown =>
            {
                self.false_report(*run, Change::Ended(RunEnd::new(Outcome::Failed, "")))
            }
            _ => return,
        };
        self.submit(&command).expect("the command is accepted");
    }

    /// A deliberate bug: deletes the volumes of a node that is only offline, or restores them on the first node that
    /// accepts them.
    fn give_up_volumes(&mut self, node: NodeId) {
        let state = self.state.clone();
        for (id, volume) in state.volumes.on_node(node).filter(|(_, volume)| volume.is_current()) {
            if self.mistake == Some(Mistake::RecreatedWhenOffline) {
                self.delete_volume(id);
                continue;
            }
            for destination in state.nodes.keys() {
                if self.restore(volume, *destination).is_ok() {
                    break;
                }
            }
        }
    }
}
