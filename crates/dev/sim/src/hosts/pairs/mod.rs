//! Rounds of hosts with one database that has a standby (`docs/internals/standby.md`).
//!
//! The control plane and the machines are those of [the other rounds](super). On them run models of PostgreSQL and of the
//! agent's part in the protocol. Clients commit at every server that admits them, whatever the log says.

mod agent;
mod postgres;
mod workload;

use super::{TICK, sim_hosts::SimHosts};
use crate::{
    Violation,
    cluster::coverage_counters::tally,
    invariants::{converges, memory_is_never_oversubscribed, no_commit_is_lost, one_primary_acknowledges},
    machine::{Machine, Stage, random_time_within},
};
use agent::Agent;
use holdfast_domain::volumes::standby::{PromotionKind, StandbyPhase};
use holdfast_types::{
    DurationMs, Generation, NodeId, Timestamp, VolumeId,
    manifest::StandbyMode,
    plan::NodeRole,
    standby::{PairStatus, Replication},
    volume::{Condition, DesiredVolume, Origin},
};
use postgres::Server;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv6Addr,
    panic::{AssertUnwindSafe, catch_unwind},
};

/// How long faults are injected.
const FAULTS: DurationMs = DurationMs::from_secs(300);
/// How long the pair may take to be whole again. A standby that has failed often waits long before it is trusted.
const CONVERGENCE: DurationMs = DurationMs::from_secs(1200);

/// A deliberate bug in one step of the protocol, which an invariant has to detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// The primary takes the setting for a proof that commits wait.
    ProofWithoutCheckpoint,
    /// The primary does not wait until the standby has the commits from before that.
    ProofWithoutEarlierCommits,
    /// The log lets a standby that has returned be eligible without a new proof.
    ProofAssumed,
    /// The primary stops waiting for a silent standby before the log allows it.
    AloneAfterTimeout,
    /// The standby says that it is sealed, and goes on confirming.
    SealOnlyReported,
    /// The standby confirms again without an abandonment in the log.
    SealLiftedByItself,
}

tally! {
    commits_acknowledged,
    /// Commits that a former primary took from clients, and could not acknowledge.
    commits_of_former_primaries,
    standbys_added,
    proofs,
    demotions,
    standbys_retired,
    failovers,
    switchovers,
    promotions_abandoned,
    logs_restored,
    /// Servers that ran and did not answer.
    hangs,
    /// Rounds whose primary died for good while no standby was eligible.
    primaries_lost_unprotected,
}

impl Tally {
    /// The counters that are zero. Over many rounds, that indicates a gap in the harness.
    pub fn never(&self) -> Vec<&'static str> {
        self.each().into_iter().filter(|(_, count)| *count == 0).map(|(name, _)| name).collect()
    }
}

/// The result of one round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    /// The first invariant that was broken.
    pub violation: Option<Violation>,
    /// A human-readable log of the round.
    pub timeline: Vec<String>,
    /// The coverage counters.
    pub tally: Tally,
}

/// The state of the pair at the end of a tick, by which the next one counts what has happened.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Seen {
    primary: VolumeId,
    step: Generation,
    standby: Option<(VolumeId, StandbyPhase)>,
}

/// The database on one volume.
struct Database {
    /// The index of its machine.
    machine: usize,
    server: Server,
    hangs_until: Timestamp,
}

struct PairRound {
    hosts: SimHosts,
    mode: StandbyMode,
    mistake: Option<Mistake>,
    copies: BTreeMap<VolumeId, Database>,
    agents: BTreeMap<VolumeId, Agent>,
    last_commit: u64,
    acknowledged: BTreeSet<u64>,
    seen: Option<Seen>,
    tally: Tally,
}

/// Runs one round. The same seed gives the same round.
pub fn pairs_round(seed: u64, mistake: Option<Mistake>) -> Round {
    let mut round = PairRound {
        hosts: SimHosts { has_moves: true, ..SimHosts::new(seed, None) },
        mode: if seed % 4 == 3 { StandbyMode::Manual } else { StandbyMode::Automatic },
        mistake,
        copies: BTreeMap::new(),
        agents: BTreeMap::new(),
        last_commit: 0,
        acknowledged: BTreeSet::new(),
        seen: None,
        tally: Tally::default(),
    };
    let violation = match catch_unwind(AssertUnwindSafe(|| round.run())) {
        Ok(result) => result.err(),
        Err(_) => Some(Violation::new("nothing_panics", "see the message above")),
    };
    Round { violation, timeline: round.hosts.control.timeline, tally: round.tally }
}

impl PairRound {
    fn run(&mut self) -> Result<(), Violation> {
        self.install();
        let faults_per_mille = 5 + self.hosts.random.below(25);
        for _ in 0..FAULTS.as_ms() / TICK.as_ms() {
            let has_stepped = self.tick()?;

            // The steps of the protocol are short, so random faults alone would seldom hit them.
            let random = &self.hosts.random;
            if random.below(1000) < faults_per_mille || (has_stepped && random.percent(12)) {
                self.inject_fault();
            }
            if self.hosts.control.has_leader() && self.hosts.random.percent(2) {
                self.operate();
            }
        }

        let dead = self.hosts.end_faults();
        for copy in self.copies.values_mut() {
            copy.hangs_until = Timestamp::ZERO;
        }
        self.converge(dead)?;
        self.restore_log(dead)
    }

    /// Checks that the proof of a standby does not outlive a restore of the log, and that the primary gives a new one.
    fn restore_log(&mut self, dead: Option<usize>) -> Result<(), Violation> {
        let may_promote = |round: &Self| round.view().is_some_and(|view| view.plan_promotion().is_ok());
        if !may_promote(self) {
            return Ok(());
        }

        self.adopt();
        if may_promote(self) {
            return Err(Violation::new(no_commit_is_lost::NAME, "a proof has outlived a restore of the log"));
        }
        self.tally.logs_restored += 1;
        self.converge(dead)
    }

    /// Runs until the database acknowledges commits and could fail over again.
    fn converge(&mut self, dead: Option<usize>) -> Result<(), Violation> {
        let dead_node = dead.map(|index| self.hosts.machines[index].id);
        let began = self.hosts.control.now;
        while self.hosts.control.now < began.plus(CONVERGENCE) {
            let before = self.tally.commits_acknowledged;
            self.tick()?;
            if !self.hosts.control.has_leader() {
                continue;
            }

            self.hosts.end_moves_if_needed(dead_node);
            if self.is_beyond_help(dead_node) {
                self.tally.primaries_lost_unprotected += 1;
                return Ok(());
            }
            self.do_what_only_an_operator_can();
            if self.tally.commits_acknowledged > before && self.is_whole(dead_node) {
                return Ok(());
            }
        }
        self.hosts.log_state();
        let obstacle = self.view().and_then(|view| view.failover_obstacle());
        Err(Violation::new(converges::NAME, format!("the pair is not whole: {obstacle:?}")))
    }

    /// Whether the primary's host is dead, and only a restore is left, because no standby is eligible.
    fn is_beyond_help(&self, dead: Option<NodeId>) -> bool {
        let state = &self.hosts.control.state;
        let Some(primary) = self.primary().map(|id| &state.volumes.all[&id]) else { return false };
        let is_eligible = primary
            .standby()
            .is_some_and(|standby| !matches!(standby.phase, StandbyPhase::Following | StandbyPhase::Joining));
        Some(primary.node) == dead && primary.offline.is_some() && !is_eligible
    }

    /// Promotes a manual standby, and declares the standby again if the last deploy has failed or has removed it.
    fn do_what_only_an_operator_can(&mut self) {
        let is_deploying = self.hosts.control.state.envs.values().any(|env| env.rolling.is_some());
        match self.view() {
            Some(view) if view.mode != Some(StandbyMode::Automatic) && view.has_primary_failed() => {
                self.promote()
            }
            None if !is_deploying => self.apply(Some(self.mode)),
            _ => {}
        }
    }

    fn is_whole(&self, dead: Option<NodeId>) -> bool {
        let state = &self.hosts.control.state;
        let Some(view) = self.view() else { return false };
        let is_standby_alive = view.standby_volume().is_some_and(|standby| Some(standby.node) != dead);
        let is_at_rest = state.envs.values().all(|env| env.rolling.is_none())
            && state.volumes.moves.values().all(|record| record.phase.has_ended());
        is_standby_alive && is_at_rest && view.plan_promotion().is_ok()
    }

    /// The volume that the log calls the primary.
    fn primary(&self) -> Option<VolumeId> {
        let mut volumes = self.hosts.control.state.volumes.all.iter();
        volumes.find(|(_, volume)| volume.is_current()).map(|(id, _)| *id)
    }

    /// Strikes the primary or the standby more often than other hosts.
    fn inject_fault(&mut self) {
        let random = &self.hosts.random;
        let now = self.hosts.control.now;
        let standby = self.seen.and_then(|seen| seen.standby).map(|(volume, _)| volume);
        let victim = [self.primary(), self.primary(), standby, None][random.below(4) as usize];

        let Some(copy) = victim.and_then(|volume| self.copies.get_mut(&volume)) else {
            return self.hosts.inject_fault(random.below(self.hosts.machines.len() as u64) as usize);
        };
        if random.percent(85) {
            return self.hosts.inject_fault(copy.machine);
        }
        copy.hangs_until = random_time_within(now, 40, random);
        self.tally.hangs += 1;
        let what = format!(
            "PostgreSQL on {} hangs for {}",
            self.hosts.machines[copy.machine].name,
            copy.hangs_until.since(now)
        );
        self.hosts.control.log(what);
    }

    /// Returns whether the pair has taken a step.
    fn tick(&mut self) -> Result<bool, Violation> {
        self.hosts.control.now = self.hosts.control.now.plus(TICK);
        for index in 0..self.hosts.machines.len() {
            self.hosts.run_machine(index)?;
            self.make_copies(index);
        }

        self.run_servers()?;
        for index in 0..self.hosts.machines.len() {
            self.run_agent(index);
        }
        if self.hosts.control.has_leader() {
            self.hosts.reconcile()?;
            self.assume_proof();
        }
        memory_is_never_oversubscribed::check(&self.hosts.control.state, &self.hosts.machines)?;
        self.note_step()
    }

    /// Gives each new volume of a machine its first data.
    fn make_copies(&mut self, index: usize) {
        let machine = &self.hosts.machines[index];
        for (id, disk) in &machine.disks {
            if self.copies.contains_key(id) || disk.report.condition != Condition::Ready {
                continue;
            }
            let server = match disk.origin {
                Some(Origin::Move { volume }) => Server::with_wal(
                    self.copies.get(&volume).map(|copy| copy.server.wal.clone()).unwrap_or_default(),
                    false,
                ),
                // Its first rounds of replication stand for the base backup.
                Some(Origin::Standby { .. }) => Server::with_wal(Vec::new(), true),
                _ => Server::default(),
            };
            self.copies.insert(*id, Database { machine: index, server, hangs_until: Timestamp::ZERO });
        }
    }

    /// Lets clients commit, standbys fetch WAL, and primaries answer.
    fn run_servers(&mut self) -> Result<(), Violation> {
        let now = self.hosts.control.now;
        let Some(primary) = self.primary() else { return Ok(()) };
        for (id, copy) in &mut self.copies {
            let address = running_address(&self.hosts.machines[copy.machine], *id);
            copy.server.run_at(if now < copy.hangs_until { None } else { address });
            if self.hosts.random.percent(15) {
                copy.server.checkpoint();
            }

            self.last_commit += 1;
            copy.server.commit(self.last_commit);
            let has_taken_it = copy.server.wal.last() == Some(&self.last_commit);
            self.tally.commits_of_former_primaries += u64::from(has_taken_it && *id != primary);
        }

        for standby in Vec::from_iter(self.copies.keys().copied()) {
            self.replicate(standby);
        }

        for (id, copy) in &mut self.copies {
            for commit in copy.server.acknowledge() {
                one_primary_acknowledges::check(*id, primary)?;
                self.acknowledged.insert(commit);
                self.tally.commits_acknowledged += 1;
            }
        }
        Ok(())
    }

    /// The volume of the server at an address, if it answers the machine `from`.
    fn reach(&self, from: usize, address: Option<Ipv6Addr>) -> Option<VolumeId> {
        let (id, copy) =
            self.copies.iter().find(|(_, copy)| address.is_some() && copy.server.address == address)?;
        let is_cut = |index: usize| self.hosts.control.now < self.hosts.machines[index].overlay_cut_until;
        if is_cut(from) || is_cut(copy.machine) { None } else { Some(*id) }
    }

    /// Sends a standby some of the WAL that it lacks.
    fn replicate(&mut self, id: VolumeId) {
        let standby = &self.copies[&id];
        if standby.server.address.is_none() || !standby.server.is_in_recovery || self.hosts.random.percent(15)
        {
            return;
        }
        let Some(source) = self.reach(standby.machine, standby.server.source) else { return };

        let wal = &self.copies[&source].server.wal;
        let from = standby.server.wal.len();
        let withheld = self.hosts.random.below(8) as usize;
        let position = wal.len().saturating_sub(withheld).max(from);
        let sent = wal[from..position].to_vec();

        self.copies.get_mut(&id).expect("it was found").server.wal.extend(sent);
        self.copies.get_mut(&source).expect("it was found").server.confirmed = Some((id, position));
    }

    /// Runs one round of a machine's agent for each volume with a role, and has it renew its lease if the leader should know.
    fn run_agent(&mut self, index: usize) {
        let now = self.hosts.control.now;
        let machine = &self.hosts.machines[index];
        let mut statuses = BTreeMap::new();
        let mut is_urgent = false;

        for (id, plan) in machine.plan.iter().flat_map(|plan| &plan.volumes) {
            let Some(replication) = plan.replication else { continue };
            if !machine.is_on(now) || plan.desired != DesiredVolume::Active || !self.copies.contains_key(id) {
                self.agents.remove(id);
                continue;
            }

            let hears_primary = matches!(replication, Replication::Standby(plan) if self.reach(index, plan.primary).is_some());
            let agent = self.agents.entry(*id).or_insert(Agent::new(now, self.mistake));
            let server = &mut self.copies.get_mut(id).expect("it was found").server;
            agent.follow_writer(plan.writer, now);
            let status = match replication {
                Replication::Primary(plan) => PairStatus::Primary(agent.run_primary(server, plan, now)),
                Replication::Standby(plan) => {
                    PairStatus::Standby(agent.run_standby(server, plan, hears_primary, now))
                }
            };
            statuses.insert(*id, status);
            is_urgent |= agent.is_peer_quiet(now);
        }

        let machine = &mut self.hosts.machines[index];
        if is_urgent || machine.pairs != statuses {
            machine.links.get_mut(&NodeRole::Agent).expect("each machine has an agent").next_renewal = now;
        }
        machine.pairs = statuses;
    }

    /// Counts the step that the pair has taken, if any, and checks the data of the primary.
    fn note_step(&mut self) -> Result<bool, Violation> {
        let Some(primary) = self.primary() else { return Ok(false) };
        let volume = &self.hosts.control.state.volumes.all[&primary];
        let step = volume.pair.as_ref().map_or(Generation::ZERO, |pair| pair.step);
        let now =
            Seen { primary, step, standby: volume.standby().map(|standby| (standby.volume, standby.phase)) };
        let Some(before) = self.seen.replace(now).filter(|before| *before != now) else { return Ok(false) };

        let takeover = volume.pair.as_ref().and_then(|pair| pair.takeover).map(|takeover| takeover.kind);
        let phase = |seen: Seen| seen.standby.map(|(_, phase)| phase);
        let counter = match (phase(before), phase(now)) {
            _ if before.primary != primary && takeover == Some(PromotionKind::Failover) => {
                Some(&mut self.tally.failovers)
            }
            _ if before.primary != primary && takeover.is_some() => Some(&mut self.tally.switchovers),
            (None, Some(_)) => Some(&mut self.tally.standbys_added),
            (Some(_), None) => Some(&mut self.tally.standbys_retired),
            (Some(StandbyPhase::Joining), Some(StandbyPhase::Eligible)) => Some(&mut self.tally.proofs),
            (Some(_), Some(StandbyPhase::Eligible)) => Some(&mut self.tally.promotions_abandoned),
            (Some(_), Some(StandbyPhase::Following)) => Some(&mut self.tally.demotions),
            _ => None,
        };
        if let Some(counter) = counter {
            *counter += 1;
        }

        let wal = self.copies.get(&primary).map_or(&[][..], |copy| &copy.server.wal);
        no_commit_is_lost::check(&self.acknowledged, wal).map(|()| true)
    }
}

/// The address of the process that has a volume, once it has started. One that is stopping still serves its clients.
fn running_address(machine: &Machine, volume: VolumeId) -> Option<Ipv6Addr> {
    let mut processes = machine.processes.values();
    let process =
        processes.find(|process| process.spec.volumes.iter().any(|mount| mount.volume == volume))?;
    if matches!(process.stage, Stage::Booting { .. }) { None } else { Some(process.spec.address) }
}
