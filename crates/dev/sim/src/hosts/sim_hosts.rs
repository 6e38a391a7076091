//! One round, tick by tick: messages between the control plane and the machines, and the checks.

use super::{CONVERGENCE, FAULTS, Mistake, TICK, control::Control, plan_streams::PlanStream};
use crate::{
    Violation,
    invariants::{
        converges, memory_is_never_oversubscribed, move_loses_nothing, one_writer,
        partial_view_removes_nothing, route_is_never_crossed, unique_runs_once,
    },
    machine::{Link, Machine},
};
use holdfast_domain::{
    Command, InstanceCommand, State,
    hosts::HostList,
    node_plans,
    plan::{self, Step},
    volumes::{VolumeCommand, standby::PairCommand},
};
use holdfast_os::SimRandom;
use holdfast_types::{
    Generation, NodeId, limits,
    plan::{EdgePlan, NodePlan, NodeRole},
    plan_lineage::follows,
};
use std::collections::BTreeMap;

/// The identity of the log.
pub(super) const LOG: &str = "sim";

pub(super) struct SimHosts {
    pub control: Control,
    pub machines: Vec<Machine>,
    pub random: SimRandom,
    /// Whether apps of this round have volumes.
    pub has_volumes: bool,
    /// Whether operators move those.
    pub has_moves: bool,
    /// Whether most of their releases sleep.
    pub has_sleepers: bool,
    /// Whether they have tasks.
    pub has_tasks: bool,
    /// Whether one of them runs in microVMs.
    pub has_microvms: bool,
    /// Whether their caps are defaults, which operators fit and set.
    pub has_caps: bool,
    /// Steps that were planned and are decided only after the next reports and commands.
    pub pending: Vec<Step>,
    pub plans: PlanDelivery,
}

/// How the plans of a round get to its machines.
#[derive(Default)]
pub struct PlanDelivery {
    /// Kept between plans, as a server keeps it.
    hosts: HostList,
    /// Whether plans travel as JSON and deltas. Otherwise they are handed over, which takes a fraction of the time.
    has_deltas: bool,
    agent_streams: BTreeMap<NodeId, PlanStream<NodePlan>>,
    edge_streams: BTreeMap<NodeId, PlanStream<EdgePlan>>,
}

impl SimHosts {
    pub fn new(seed: u64, mistake: Option<Mistake>) -> Self {
        let random = SimRandom::new(seed);
        let control = Control::new(&random, mistake);
        let has_volumes = random.percent(60);
        Self {
            control,
            machines: Vec::new(),
            has_sleepers: seed % 5 >= 3,
            has_volumes,
            has_moves: has_volumes && seed % 7 < 4,
            has_tasks: random.percent(50),
            has_microvms: seed % 4 == 2,
            has_caps: seed % 3 == 1,
            random,
            pending: Vec::new(),
            plans: PlanDelivery { has_deltas: seed % 11 % 3 == 2, ..PlanDelivery::default() },
        }
    }

    /// Runs the round: first with faults and operators' commands, then without, until the cluster has converged.
    pub fn run(&mut self) -> Result<(), Violation> {
        self.install();

        // Some rounds are quiet enough for deploys to succeed; others never settle.
        let fault_percent = 1 + self.random.below(8);
        let command_percent = 2 + self.random.below(8);
        for _ in 0..FAULTS.as_ms() / TICK.as_ms() {
            if self.random.percent(fault_percent) {
                self.inject_fault(self.random.below(self.machines.len() as u64) as usize);
            }
            if self.control.has_leader() && self.random.percent(command_percent) {
                self.operate();
            }
            if self.has_moves && self.control.has_leader() && self.random.percent(6) {
                self.operate_moves();
            }
            self.disturb_pause();
            for machine in &mut self.machines {
                machine.receive_requests(self.control.now, &self.random);
            }
            self.tick()?;
        }

        // End all faults, except that one machine may stay dead.
        let dead_index = self.end_faults();
        self.converge(dead_index)?;
        if self.control.tally.moves_finished > 0 {
            self.skip_keep_time();
            self.converge(dead_index)?;
        }
        Ok(())
    }

    /// Runs without faults until the cluster has converged, which it must before a deadline.
    fn converge(&mut self, dead_index: Option<usize>) -> Result<(), Violation> {
        let dead_node = dead_index.map(|index| self.machines[index].id);
        let deadline = self.control.now.plus(CONVERGENCE);
        loop {
            let is_busy = self.tick()?;
            if let Some(index) = dead_index {
                self.confirm_if_needed(index);
            }
            self.end_moves_if_needed(dead_node);
            self.restore_if_needed(dead_node);

            let result =
                converges::check(&self.control.state, &self.machines, dead_node, LOG, self.control.now);
            if result.is_ok() && !is_busy {
                return Ok(());
            }
            if self.control.now < deadline {
                continue;
            }

            if let Err(violation) = result {
                self.log_state();
                return Err(violation);
            }
            return Err(Violation::new(converges::NAME, "the planners do not converge"));
        }
    }

    /// Returns whether a planner has something to do.
    fn tick(&mut self) -> Result<bool, Violation> {
        self.control.now = self.control.now.plus(TICK);
        for index in 0..self.machines.len() {
            self.run_machine(index)?;
        }
        let is_busy = !self.control.has_leader() || self.reconcile()?;
        let Control { state, unique_instances, instances_written_off, .. } = &self.control;
        route_is_never_crossed::check(&self.machines)?;
        memory_is_never_oversubscribed::check(state, &self.machines)?;
        one_writer::check(&self.machines, instances_written_off)?;
        move_loses_nothing::check(state, &self.machines)?;
        unique_runs_once::check(&self.machines, unique_instances, instances_written_off)?;
        Ok(is_busy)
    }

    /// Plans steps, or submits those that are pending. Returns whether there were any.
    pub(super) fn reconcile(&mut self) -> Result<bool, Violation> {
        if self.pending.is_empty() {
            self.pending = self.control.plan();
            let Control { state, heartbeats, nodes_confirmed_off, now, .. } = &self.control;
            let view = partial_view_removes_nothing::View {
                state,
                heartbeats,
                nodes_confirmed_off,
                machines: &self.machines,
                now: *now,
            };

            // Check that no step removes an instance on incomplete knowledge. The deliberate mistake `OfflineIsLost` is
            // exempt, because it tests that another invariant catches the removal.
            if self.control.mistake != Some(Mistake::OfflineIsLost) {
                for step in &self.pending {
                    view.check(&step.command)?;
                }
            }

            if self.pending.is_empty() {
                return Ok(false);
            }
            // Sometimes the steps wait for the next tick, so that they are decided on a newer state.
            if self.random.percent(30) {
                return Ok(true);
            }
        }

        for Step { command, why, .. } in std::mem::take(&mut self.pending) {
            let subject = self.subject(&command);
            match self.control.submit(&command) {
                Ok(_) => self.control.log(format_args!("{subject}: {why}")),
                Err(rejection) => {
                    self.control.tally.steps_refused += 1;
                    self.control.log(format_args!("refused: {subject}: {rejection}"));
                }
            }
        }
        Ok(true)
    }

    /// Describes a step for the timeline.
    fn subject(&self, command: &Command) -> String {
        let state = &self.control.state;
        let (verb, id) = match command {
            Command::Instance(InstanceCommand::Allocate { env, process, node, .. }) => {
                return format!("place {process} of {env} on {}", state.nodes[node].name);
            }
            Command::Instance(InstanceCommand::AllocateReplica { env, process, replica, node, .. }) => {
                return format!("place {process}.{replica} of {env} on {}", state.nodes[node].name);
            }
            Command::Volume(VolumeCommand::Grow { volume, .. }) => {
                return format!("grow {}", state.volumes.all[volume].label);
            }
            Command::Volume(VolumeCommand::Pair(command)) => return describe_pair_step(state, command),
            Command::Instance(InstanceCommand::HandOver { instance }) => ("hand over to", instance),
            Command::Instance(InstanceCommand::Drain { instance }) => ("drain", instance),
            Command::Instance(InstanceCommand::Release { instance, .. }) => ("release", instance),
            Command::Instance(InstanceCommand::Lose { instance }) => ("give up", instance),
            other => return format!("{other:?}"),
        };
        let placement = state
            .instances
            .get(id)
            .map(|instance| format!("{} on {}", instance.process, state.nodes[&instance.node].name));
        format!("{verb} {id} ({})", placement.unwrap_or_default())
    }

    /// Adds the control plane's state to the timeline.
    pub(super) fn log_state(&mut self) {
        let state = self.control.state.clone();
        for (id, instance) in &state.instances {
            let node = &state.nodes[&instance.node].name;
            self.control.log(format_args!(
                "{id}: {} of {} on {node} is {:?}",
                instance.process, instance.env, instance.state
            ));
        }
        for (id, record) in &state.volumes.moves {
            let wait = self.move_wait(*id);
            self.control.log(format_args!("the move {id} is {:?}, and waits for {wait:?}", record.phase));
        }
        for env in state.envs.keys() {
            for line in plan::explain(&state, *env, &self.control.observed, self.control.now) {
                self.control.log(format_args!("{env} {}", line.fault));
            }
        }
    }

    pub(super) fn run_machine(&mut self, index: usize) -> Result<(), Violation> {
        let now = self.control.now;
        let machine = &mut self.machines[index];
        if !machine.is_on(now) {
            return Ok(());
        }
        machine.sleepers.ignores_smaller_pool = self.control.mistake == Some(Mistake::SmallerPoolIgnored);
        machine.sends_last_round_early = self.control.mistake == Some(Mistake::LastRoundSentEarly);
        for id in machine.supervise(now, &self.random) {
            self.control.tally.wakes += u64::from(self.machines[index].sleepers.ready.contains(&id));
            let is_stale = self.control.state.instances.get(&id).is_none_or(|found| !found.is_live());
            self.control.tally.stale_starts += u64::from(is_stale);
            self.control.starts.check(&self.machines, id)?;
        }
        self.fetch_rounds(index);
        for role in [NodeRole::Agent, NodeRole::Edge] {
            if let Some(link) = self.machines[index].links.get(&role).copied()
                && self.control.has_leader()
                && now >= link.cut_until
            {
                self.sync_role(index, role, link)?;
            }
        }
        Ok(())
    }

    /// Renews a role's lease, sends its reports and fetches its plan, with random delays.
    fn sync_role(&mut self, index: usize, role: NodeRole, link: Link) -> Result<(), Violation> {
        let Self { control, machines, random, plans, .. } = self;
        let machine = &mut machines[index];
        let now = control.now;
        let gets_answers = now >= link.deaf_until;

        // With the deliberate mistake `ReturnIgnored`, a node that was once offline gets no more plans.
        let is_ignored = control.mistake == Some(Mistake::ReturnIgnored)
            && control.nodes_ever_offline.contains(&machine.id);
        let mut has_new_plan = false;
        if gets_answers && !is_ignored && random.percent(70) {
            has_new_plan = fetch_plan(control, plans, machine, role, random)?;
        }

        if has_new_plan || now >= link.next_renewal {
            let generation = match role {
                NodeRole::Agent => machine.plan.as_ref().map_or(Generation::ZERO, |plan| plan.generation),
                NodeRole::Edge => machine.edge_plan.generation,
            };
            control.renew(machine, role, generation);
            machine.links.insert(role, Link { next_renewal: now.plus(limits::LEASE_RENEW), ..link });
        }

        // Only an agent sends reports, and only after this leader has had a heartbeat from it.
        let has_lease = control.heartbeats.last.contains_key(&(machine.id, role));
        if role != NodeRole::Agent || !has_lease {
            return Ok(());
        }
        // The closure decides whether the agent receives the answer to a report.
        for report in machine.volume_reports(|| gets_answers && random.percent(90)) {
            control.submit(&report).expect("reports are never refused");
        }
        if !machine.outbox.is_empty() && random.percent(80) {
            let report = InstanceCommand::Report { node: machine.id, transitions: machine.outbox.clone() };
            control.submit(&Command::Instance(report)).expect("reports are never refused");
            // Without an answer the report is sent again.
            if gets_answers && random.percent(90) {
                machine.outbox.clear();
            }
        }
        Ok(())
    }
}

/// `Join, with the primary on host1`
fn describe_pair_step(state: &State, command: &PairCommand) -> String {
    let action = format!("{:?}", command.action);
    let verb = action.split([' ', '(']).next().unwrap_or_default();
    format!("{verb}, with the primary on {}", state.nodes[&state.volumes.all[&command.primary].node].name)
}

/// Sends a machine's edge or agent its plan if the generation has changed. Returns whether the plan was accepted.
fn fetch_plan(
    control: &mut Control,
    plans: &mut PlanDelivery,
    machine: &mut Machine,
    role: NodeRole,
    random: &SimRandom,
) -> Result<bool, Violation> {
    let state = &control.state;
    let is_new = match role {
        NodeRole::Edge => state.edge_generation != machine.edge_plan.generation,
        NodeRole::Agent => {
            state.plan_generation(machine.id) != machine.plan.as_ref().map(|plan| plan.generation)
        }
    };

    // If the generation is unchanged, sometimes check that the machine's plan really is up to date.
    if !is_new {
        if random.percent(10) {
            converges::check_plan(state, machine, role, LOG)?;
        }
        return Ok(false);
    }

    if role == NodeRole::Edge {
        let mut plan = node_plans::edge_plan_of(state, LOG, machine.id);
        if plans.has_deltas {
            let stream = plans.edge_streams.entry(machine.id).or_default();
            let received = stream.transfer(plan.generation, plan, random, &mut control.tally)?;
            let Some(received) = received else { return Ok(false) };
            plan = received;
        }

        let is_newer = plan.generation > machine.edge_plan.generation;
        if is_newer {
            machine.edge_plan = plan;
        }
        return Ok(is_newer);
    }

    if !plans.hosts.is_current(state) {
        plans.hosts = HostList::new(state);
    }
    let mut plan = node_plans::node_plan_with(state, LOG, machine.id, &plans.hosts);
    if plans.has_deltas
        && let Some(newest) = plan
    {
        let stream = plans.agent_streams.entry(machine.id).or_default();
        plan = stream.transfer(newest.generation, newest, random, &mut control.tally)?;
    }

    let earlier_plan = machine.earlier_plan.take();
    let is_taken = plan.is_some_and(|plan| store_plan_if_newer(machine, plan));

    // Sometimes an earlier plan arrives late, as if from a former leader.
    if let Some(earlier_plan) = earlier_plan
        && random.percent(5)
    {
        let is_refused = !store_plan_if_newer(machine, earlier_plan);
        control.tally.old_plans_refused += u64::from(is_refused);
    }
    Ok(is_taken)
}

/// Stores a plan if an agent would.
fn store_plan_if_newer(machine: &mut Machine, plan: NodePlan) -> bool {
    let may_follow =
        machine.plan.as_ref().is_none_or(|held| follows(&held.name(), &plan.name(), None).is_ok());
    if may_follow {
        machine.earlier_plan = machine.plan.replace(plan);
    }
    may_follow
}
