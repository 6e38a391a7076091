//! A simulated host: an agent and an edge that follow their stored plans, with or without a control plane.

pub(crate) mod moves;
mod sleeping;

use holdfast_domain::{Command, volumes::VolumeCommand};
use holdfast_os::SimRandom;
use holdfast_types::{
    ByteSize, DurationMs, InstanceId, Name, NodeId, Timestamp, VolumeId,
    plan::{Change, Desired, EdgePlan, InstanceSpec, NodePlan, NodeRole, Reason, Transition},
    run::{Outcome, RunEnd},
    standby::PairStatus,
    volume::{
        Condition, DesiredVolume, NodeVolumes, Origin, PointFailure, Snapshot, Usage, VolumePlan,
        VolumeReport,
    },
    volume_move::MoveStage,
};
use std::collections::{BTreeMap, BTreeSet};

/// The tag of images whose processes never become ready.
pub(crate) const BROKEN: &str = "broken";

/// One host.
#[derive(Debug)]
pub(crate) struct Machine {
    pub id: NodeId,
    pub name: Name,
    pub roles: BTreeSet<NodeRole>,
    pub memory: ByteSize,
    /// The machine is powered off until this time.
    pub off_until: Timestamp,
    /// The connection of each role to the control plane.
    pub links: BTreeMap<NodeRole, Link>,
    /// Until this time it reaches no other host, whether it reaches the control plane or not.
    pub overlay_cut_until: Timestamp,
    /// How far its clock is ahead, in milliseconds.
    pub clock_ahead: i64,
    /// The stored plan of its agent.
    pub plan: Option<NodePlan>,
    /// The previous plan, which may be delivered again.
    pub earlier_plan: Option<NodePlan>,
    /// The stored plan of its edge.
    pub edge_plan: EdgePlan,
    /// The running processes.
    pub processes: BTreeMap<InstanceId, Process>,
    pub sleepers: sleeping::Sleepers,
    /// The machine's volumes.
    pub disks: BTreeMap<VolumeId, Disk>,
    /// What its agent says of the databases that have a role in a pair.
    pub pairs: BTreeMap<VolumeId, PairStatus>,
    /// A deliberate bug: the last round of a move does not wait for the processes that have the volume.
    pub sends_last_round_early: bool,
    /// The runs that it has started or given up, and how each has really ended. They survive a loss of power.
    pub runs: BTreeMap<InstanceId, Option<Outcome>>,
    /// The last reported wait reason of each instance.
    waits: BTreeMap<InstanceId, Reason>,
    /// Reports that are not acknowledged. Like the two fields below, they survive a loss of power.
    pub outbox: Vec<Transition>,
    sequences: BTreeMap<InstanceId, u64>,
    collected: BTreeSet<InstanceId>,
}

/// The connection of one role to the control plane.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Link {
    /// All messages are dropped until this time.
    pub cut_until: Timestamp,
    /// Until this time, lease renewals and reports are delivered, but responses and plans are dropped.
    pub deaf_until: Timestamp,
    /// When the lease is renewed next.
    pub next_renewal: Timestamp,
}

/// A running instance.
#[derive(Debug)]
pub(crate) struct Process {
    pub spec: InstanceSpec,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Booting {
        until: Timestamp,
    },
    Ready,
    /// The program of a run, which exits by itself.
    Running {
        until: Timestamp,
    },
    FallingAsleep {
        until: Timestamp,
    },
    Stopping {
        until: Timestamp,
    },
}

impl Machine {
    pub(crate) fn new(id: NodeId, name: Name, roles: BTreeSet<NodeRole>, memory: ByteSize) -> Self {
        Self {
            id,
            name,
            links: roles.iter().map(|role| (*role, Link::default())).collect(),
            roles,
            memory,
            off_until: Timestamp::ZERO,
            overlay_cut_until: Timestamp::ZERO,
            clock_ahead: 0,
            plan: None,
            earlier_plan: None,
            edge_plan: EdgePlan::default(),
            processes: BTreeMap::new(),
            sleepers: Default::default(),
            disks: BTreeMap::new(),
            pairs: BTreeMap::new(),
            sends_last_round_early: false,
            runs: BTreeMap::new(),
            waits: BTreeMap::new(),
            outbox: Vec::new(),
            sequences: BTreeMap::new(),
            collected: BTreeSet::new(),
        }
    }

    pub(crate) fn is_on(&self, now: Timestamp) -> bool {
        now >= self.off_until
    }

    /// Whether its edge would send connections to an instance.
    pub(crate) fn routes_to(&self, instance: InstanceId) -> bool {
        self.edge_plan.routes.values().flat_map(|route| &route.backends).any(|to| to.instance == instance)
    }

    pub(crate) fn lose_power(&mut self, until: Timestamp) {
        self.off_until = until;
        self.processes.clear();
        self.waits.clear();
        self.pairs.clear();
        self.sleepers.pool = Default::default();
        for disk in self.disks.values_mut() {
            disk.moves.progress = None;
        }
    }

    /// Crashes a ready process. Returns whether there was one.
    pub(crate) fn crash(&mut self, now: Timestamp, random: &SimRandom) -> bool {
        let ready = self.processes.iter_mut().find(|(_, process)| process.stage == Stage::Ready);
        let Some((&id, process)) = ready else { return false };
        process.stage = Stage::Booting { until: random_time_within(now, 4, random) };
        self.report(id, crashed(), now);
        true
    }

    /// Brings each instance one step closer to the stored plan. Returns those that it started.
    pub(crate) fn supervise(&mut self, now: Timestamp, random: &SimRandom) -> Vec<InstanceId> {
        self.follow_pool(now, random);
        self.reconcile_volumes(random);
        self.follow_points(now, random);
        self.end_runs(now, random);
        self.apply_caps(random);

        let mut changes = Vec::new();
        let started = self.start_missing(now, random, &mut changes);
        self.advance_processes(now, random, &mut changes);
        for (id, change) in changes {
            self.report(id, change, now);
        }
        self.write_to_volumes();
        started
    }

    /// Starts each instance of the plan that is not running and is able to start. Returns the started instances.
    fn start_missing(
        &mut self,
        now: Timestamp,
        random: &SimRandom,
        changes: &mut Vec<(InstanceId, Change)>,
    ) -> Vec<InstanceId> {
        let Some(plan) = &self.plan else { return Vec::new() };
        let mut started = Vec::new();
        for (&id, wanted) in &plan.instances {
            if self.processes.contains_key(&id) || self.collected.contains(&id) {
                continue;
            }
            if wanted.desired == Desired::Stopped {
                changes.extend([(id, Change::Stopped), (id, Change::Collected)]);
                continue;
            }
            // A run of a task is never started twice.
            let has_run_before = self.runs.contains_key(&id);
            if has_run_before || !self.sleepers.has_room_for(plan, id) {
                continue;
            }

            // A reason to wait is reported only once.
            if let Some(reason) = self.volume_wait(id, &wanted.spec) {
                let previous_reason = self.waits.insert(id, reason);
                if previous_reason != Some(reason) {
                    changes.extend([
                        (id, Change::Preparing),
                        (id, Change::Waiting { reason, detail: String::new() }),
                    ]);
                }
                continue;
            }

            let stage = if let Some(run) = wanted.spec.run {
                // The run has no outcome yet.
                self.runs.insert(id, None);
                Stage::Running { until: random_time_within(now, 15, random).min(now.plus(run.timeout)) }
            } else {
                Stage::Booting { until: random_time_within(now, 3, random) }
            };
            self.processes.insert(id, Process { spec: wanted.spec.clone(), stage });
            if !self.sleepers.wakes_quietly(plan, id) {
                changes.extend([(id, Change::Preparing), (id, Change::Booting)]);
            }
            started.push(id);
        }
        started
    }

    /// Moves each process to its next stage if that is due, and removes those that have stopped.
    fn advance_processes(
        &mut self,
        now: Timestamp,
        random: &SimRandom,
        changes: &mut Vec<(InstanceId, Change)>,
    ) {
        let Some(plan) = &self.plan else { return };

        self.processes.retain(|&id, process| {
            let is_wanted = plan.instances.get(&id).is_some_and(|wanted| wanted.desired == Desired::Running);
            match process.stage {
                // Only replicas are removed here. Runs of tasks are removed by `end_runs`.
                Stage::Stopping { until } if now >= until && process.spec.run.is_none() => {
                    changes.extend([(id, Change::Stopped), (id, Change::Collected)]);
                    return false;
                }
                Stage::Stopping { .. } => {}
                _ if !is_wanted => {
                    process.stage = Stage::Stopping { until: random_time_within(now, 8, random) }
                }
                Stage::Booting { until } if now >= until => {
                    // An image with the tag `BROKEN` never becomes ready. It crashes and boots again.
                    if process.spec.image.reference.ends_with(BROKEN) {
                        process.stage = Stage::Booting { until: random_time_within(now, 8, random) };
                        changes.push((id, crashed()));
                    } else {
                        process.stage = Stage::Ready;
                        if !self.sleepers.wakes_quietly(plan, id) {
                            changes.push((id, Change::Ready));
                        }
                    }
                }
                Stage::Booting { .. }
                | Stage::Ready
                | Stage::Running { .. }
                | Stage::FallingAsleep { .. } => {}
            }
            true
        });
    }

    pub(crate) fn report(&mut self, instance: InstanceId, change: Change, now: Timestamp) {
        if change == Change::Collected {
            self.collected.insert(instance);
        }
        if change == Change::Ready {
            self.sleepers.ready.insert(instance);
        } else {
            self.sleepers.ready.remove(&instance);
        }
        let sequence = self.sequences.entry(instance).or_default();
        *sequence += 1;
        let at = Timestamp::from_ms(now.as_ms().saturating_add_signed(self.clock_ahead));
        self.outbox.push(Transition { instance, sequence: *sequence, at, change });
    }
}

/// A random time within the next `seconds`.
pub(crate) fn random_time_within(now: Timestamp, seconds: u64, random: &SimRandom) -> Timestamp {
    now.plus(DurationMs::from_ms(random.below(seconds * 1000)))
}

fn crashed() -> Change {
    Change::Crashed { reason: Reason::Exited, detail: String::new(), restarts: 1 }
}

/// A volume on a machine. It survives a loss of power. That of a deleted volume stays, for the invariants.
#[derive(Debug)]
pub(crate) struct Disk {
    pub label: String,
    /// `None` if it was deleted before it was made.
    pub origin: Option<Origin>,
    /// Its content: the number of writes that were made durable. A restored volume counts from zero.
    pub writes: u64,
    pub moves: moves::MoveRecord,
    /// Whether any plan has fenced it.
    pub is_fenced: bool,
    pub report: VolumeReport,
    pub is_reported: bool,
}

impl Disk {
    /// An empty volume, which is not ready yet.
    fn new(wanted: &VolumePlan) -> Self {
        Self {
            label: wanted.label.clone(),
            origin: wanted.origin.clone(),
            writes: 0,
            moves: moves::MoveRecord::default(),
            is_fenced: false,
            report: VolumeReport { size: wanted.size, ..VolumeReport::default() },
            is_reported: true,
        }
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.report.condition == Condition::Deleted
    }

    /// Makes the agent send the report again.
    fn note_change(&mut self) {
        self.report.sequence += 1;
        self.is_reported = false;
    }
}

impl Machine {
    /// Creates, grows, fences and deletes volumes according to the stored plan. Creation is randomly delayed.
    pub(crate) fn reconcile_volumes(&mut self, random: &SimRandom) {
        for (id, wanted) in self.plan.iter().flat_map(|plan| &plan.volumes) {
            let is_due = match wanted.origin {
                // A move that waits for its turn has no `receiving` yet.
                Some(Origin::Move { .. }) => wanted.receiving.is_some(),
                Some(_) => true,
                None => wanted.desired == DesiredVolume::Deleted,
            };
            if is_due && !self.disks.contains_key(id) && random.percent(30) {
                self.disks.insert(*id, Disk::new(wanted));
            }

            let is_in_use = self.is_in_use(*id);
            let Some(disk) = self.disks.get_mut(id) else { continue };
            disk.is_fenced |= wanted.desired != DesiredVolume::Active;
            if disk.is_deleted() {
                continue;
            }
            if wanted.desired == DesiredVolume::Deleted {
                if !is_in_use {
                    disk.report.condition = Condition::Deleted;
                    disk.note_change();
                }
                continue;
            }

            let is_moved_here = matches!(disk.origin, Some(Origin::Move { .. }));
            if disk.report.condition == Condition::Creating && !is_moved_here {
                disk.report.condition = Condition::Ready;
                disk.note_change();
            }
            disk.follow_moves(wanted, random);

            let is_leaving = wanted.sending.is_some_and(|sending| sending.stage != MoveStage::Copying);
            if disk.report.size < wanted.size && !is_leaving {
                disk.report.size = wanted.size;
                disk.note_change();
            }
        }
    }

    /// Takes and deletes the parts of recovery points. Now and then there is no room for one.
    fn follow_points(&mut self, now: Timestamp, random: &SimRandom) {
        for (id, planned) in self.plan.iter().flat_map(|plan| &plan.volumes) {
            let Some(disk) = self.disks.get_mut(id).filter(|disk| !disk.is_deleted()) else { continue };
            let before = disk.report.clone();
            let report = &mut disk.report;
            report.snapshots.retain(|snapshot| !planned.points.dropped.contains(&snapshot.number));

            if let Some(wanted) = &planned.points.wanted
                && report.snapshots.iter().all(|snapshot| snapshot.point != Some(wanted.at))
                && report.point_failure.as_ref().is_none_or(|failure| failure.point != wanted.at)
            {
                if random.percent(10) {
                    report.point_failure =
                        Some(PointFailure { point: wanted.at, error: "no room".to_owned() });
                } else {
                    report.snapshots.push(Snapshot {
                        number: report.sequence as u32 + 1,
                        at: now,
                        before_release: wanted.before_release,
                        point: Some(wanted.at),
                        size: ByteSize::default(),
                        pause: DurationMs::default(),
                    });
                }
            }
            if disk.report != before {
                disk.note_change();
            }
        }
    }

    /// Whether a process has a volume.
    pub(crate) fn is_in_use(&self, volume: VolumeId) -> bool {
        let mut mounts = self.processes.values().flat_map(|process| &process.spec.volumes);
        mounts.any(|mount| mount.volume == volume)
    }

    /// Lets each process make one durable write to each of its volumes, also while it boots or stops.
    fn write_to_volumes(&mut self) {
        for mount in self.processes.values().flat_map(|process| &process.spec.volumes) {
            if let Some(disk) = self.disks.get_mut(&mount.volume) {
                disk.writes += 1;
            }
        }
    }

    /// Why an instance cannot start yet. Trusts the plan's writers, even for a volume that is fenced or not filled yet.
    pub(crate) fn volume_wait(&self, id: InstanceId, spec: &InstanceSpec) -> Option<Reason> {
        let planned = &self.plan.as_ref()?.volumes;
        for mount in &spec.volumes {
            let (Some(disk), Some(wanted)) = (self.disks.get(&mount.volume), planned.get(&mount.volume))
            else {
                return Some(Reason::VolumeUnavailable);
            };
            if disk.is_deleted() || disk.is_barred(wanted) {
                return Some(Reason::VolumeUnavailable);
            }
        }

        for mount in &spec.volumes {
            let mut mounts_in_use = self.processes.values().flat_map(|process| &process.spec.volumes);
            if !planned[&mount.volume].admits(id) || mounts_in_use.any(|other| other.excludes(mount)) {
                return Some(Reason::VolumeInUse);
            }
        }
        None
    }

    /// The volume status sent with lease renewals. The pool is twice the size of the memory.
    pub(crate) fn room(&self) -> NodeVolumes {
        let mut room = 2 * self.memory.bytes();
        let mut usage = BTreeMap::new();
        for (id, disk) in self.disks.iter().filter(|(_, disk)| !disk.is_deleted()) {
            room = room.saturating_sub(disk.report.size.bytes());
            usage.insert(*id, Usage { move_progress: disk.moves.progress.clone(), ..Usage::default() });
        }
        NodeVolumes { room: ByteSize::from_bytes(room), unsupported: None, usage, pairs: self.pairs.clone() }
    }

    /// The reports that are not acknowledged. Without an answer they are sent again.
    pub(crate) fn volume_reports(&mut self, is_answered: impl Fn() -> bool) -> Vec<Command> {
        let mut commands = Vec::new();
        for (volume, disk) in &mut self.disks {
            if disk.is_reported {
                continue;
            }
            disk.is_reported = is_answered();
            let report = Box::new(disk.report.clone());
            commands.push(Command::Volume(VolumeCommand::Report { node: self.id, volume: *volume, report }));
        }
        commands
    }
}

impl Machine {
    /// Ends each run that has finished, was interrupted by a power cut, or is no longer allowed to start.
    pub(crate) fn end_runs(&mut self, now: Timestamp, random: &SimRandom) {
        let mut ends = Vec::new();
        for (id, _) in self.runs.iter().filter(|(_, outcome)| outcome.is_none()) {
            let planned = self.plan.as_ref().and_then(|plan| plan.instances.get(id));
            let is_wanted = planned.is_some_and(|planned| planned.desired == Desired::Running);
            let outcome = match self.processes.get(id).map(|process| process.stage) {
                // The process has vanished in a power cut.
                None => Outcome::Unknown,
                Some(Stage::Running { until }) if now >= until => {
                    if random.percent(80) {
                        Outcome::Succeeded
                    } else {
                        Outcome::Failed
                    }
                }
                Some(_) if !is_wanted && random.percent(30) => Outcome::Failed,
                Some(_) => continue,
            };
            ends.push((*id, outcome, Change::Ended(RunEnd::new(outcome, ""))));
        }

        // A run that must no longer start fails without having run.
        for (id, wanted) in self.plan.iter().flat_map(|plan| &plan.instances) {
            if wanted.spec.run.is_some_and(|run| !run.may_start) && !self.runs.contains_key(id) {
                ends.push((*id, Outcome::Failed, Change::Stopped));
            }
        }

        for (id, outcome, change) in ends {
            self.processes.remove(&id);
            self.runs.insert(id, Some(outcome));
            self.report(id, change, now);
        }
    }
}

impl Machine {
    /// The running instances whose limit is not the cap of the stored plan, each with that cap.
    pub(crate) fn unapplied_caps(&self) -> BTreeMap<InstanceId, ByteSize> {
        let mut caps = BTreeMap::new();
        for (id, planned) in self.plan.iter().flat_map(|plan| &plan.instances) {
            if let Some(process) = self.processes.get(id)
                && process.spec.memory != planned.spec.memory
            {
                caps.insert(*id, planned.spec.memory);
            }
        }
        caps
    }

    /// Raises limits as soon as sleepers allow, and lowers them late, as a kernel does that cannot free the memory yet.
    fn apply_caps(&mut self, random: &SimRandom) {
        for (id, cap) in self.unapplied_caps() {
            let spec = &mut self.processes.get_mut(&id).expect("it runs").spec;
            assert!(spec.microvm.is_none(), "the cap of a microVM never changes");
            let may_grow =
                self.plan.iter().all(|plan| self.sleepers.pool.may_grow(&plan.sleep, spec.env_id, id));
            let is_due = if cap > spec.memory { may_grow } else { random.percent(10) };
            if is_due {
                spec.memory = cap;
            }
        }
    }

    /// The instances that are near their limit. One in eight needs more than a fitted cap.
    pub(crate) fn near_cap(&self) -> BTreeSet<InstanceId> {
        self.processes.keys().copied().filter(|id| id.as_u128().is_multiple_of(8)).collect()
    }
}
