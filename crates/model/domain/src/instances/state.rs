//! Instances.
//!
//! ```text
//!  allocated ─▶ preparing ⇄ booting ⇄ ready ─▶ draining ─▶ stopped ─▶ (collected: gone)
//!      └────────────┴──────────┴────────┴──▶ failed ─▶ draining
//! ```
//! Any of the first four may be drained. A draining instance that fails keeps draining, and its reason records the
//! failure.
//!
//! A crash takes a ready instance back to booting: the agent starts the same instance again. Only
//! what can never run, or was on a lost node, is failed.
//!
//! A worker, which has no ports and no routes, stays ready when it exits with 0: it has done what it is there for.

use crate::{
    event::{Envelope, Event},
    nodes::state::Charge,
    state::State,
};
use holdfast_types::{
    ByteSize, DeployId, DurationMs, EnvId, EventId, Generation, InstanceId, MilliCpu, Name, NodeId,
    ReleaseId, Timestamp,
    microvm::{MicroVm, with_overhead},
    network::replica_name,
    plan::{Change, Reason},
    sleep::WhenIdle,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, net::Ipv6Addr, sync::Arc};

/// A crashed instance counts as healthy again when it has been ready for twice as long as before the crash,
/// or for this long.
const CRASH_RECOVERY_TIME_MAX: DurationMs = DurationMs::from_secs(300);
/// Follows the reason of an instance that its agent does not start again.
const STAYS_DOWN: &str = "its `restart` setting keeps it down until: holdfast restart";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstanceState {
    /// Placed on a node.
    Allocated,
    /// The node fetches and makes its root.
    Preparing,
    /// The instance's process runs, or is started again, and is not ready.
    Booting,
    /// The instance answers its probe.
    Ready,
    /// The instance takes no new connections; once released, it is stopped.
    Draining,
    /// The process of the instance is gone.
    Stopped,
    /// The instance can never run.
    Failed,
}

use InstanceState::{Allocated, Booting, Draining, Failed, Preparing, Ready, Stopped};

/// The legal changes; nothing else ever happens to an instance. Staying put is always legal.
pub(crate) const TRANSITIONS: &[(InstanceState, InstanceState)] = &[
    (Allocated, Preparing),
    (Allocated, Booting),
    (Preparing, Booting),
    (Booting, Preparing),
    (Booting, Ready),
    (Ready, Booting),
    (Ready, Preparing),
    (Allocated, Draining),
    (Preparing, Draining),
    (Booting, Draining),
    (Ready, Draining),
    (Failed, Draining),
    (Allocated, Failed),
    (Preparing, Failed),
    (Booting, Failed),
    (Ready, Failed),
    (Draining, Stopped),
];

impl InstanceState {
    /// Whether the life cycle lets it go there. Staying put is always legal.
    pub fn may_go(self, to: Self) -> bool {
        self == to || TRANSITIONS.contains(&(self, to))
    }
}

/// When a process last ended by itself, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    pub at: Timestamp,
    /// How long it had been ready; zero if it never was.
    pub lasted: DurationMs,
    /// How often it has ended since it last ran well.
    pub in_a_row: u32,
    pub reason: Reason,
    pub detail: String,
}

/// What follows when the program of an instance has exited with 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CleanExit {
    /// The agent starts it again.
    Restarting,
    /// It is not started again.
    Finished,
}

/// One isolated copy of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    pub env: EnvId,
    /// The process it is a copy of.
    pub process: Name,
    /// Whether it is a [run](crate::runs), and no replica. A run is never ready.
    pub is_run: bool,
    /// Whether it runs the [standby](crate::volumes::standby) of a database, and is no replica until that is promoted.
    pub is_standby: bool,
    pub release: ReleaseId,
    /// The deploy that wanted it.
    pub deploy: DeployId,
    pub node: NodeId,
    pub address: Ipv6Addr,
    /// The host name that it shares with all instances that have its volumes before and after it, unless the manifest
    /// declares one. Programs like RabbitMQ keep their data under it.
    pub host_name: Option<String>,
    /// The instance's index in the IPv4 prefix of its node; none if that was full.
    pub host_number: Option<u16>,
    /// Present if it runs in a microVM: by its release, or by what was required when it was placed.
    pub microvm: Option<MicroVm>,
    /// The memory it holds on the node, with the overhead of a microVM. It follows a lower `cap` only when the node has
    /// acknowledged that.
    pub memory: ByteSize,
    /// The memory cap in its node's plan.
    pub cap: ByteSize,
    /// The first plan that has this cap; zero if the instance was placed with it.
    pub cap_planned: Generation,
    /// What happens to it while its environment gets no requests.
    pub when_idle: WhenIdle,
    /// The processor share it asks for.
    pub cpu: MilliCpu,
    pub state: InstanceState,
    /// Whether the instance has been ready at least once.
    pub was_ready: bool,
    /// No edge sends to it any more; it may be stopped.
    pub released: bool,
    /// Why it is not running, or last was not.
    pub reason: Option<(Reason, String)>,
    /// The number of times that the process ended by itself.
    pub restarts: u32,
    /// The instance's last crash, until it has run well and changes again.
    pub crash: Option<Crash>,
    /// Present from a worker's exit with 0 until its program is ready again, or fails.
    pub clean_exit: Option<CleanExit>,
    /// The agent's count of the last report applied.
    pub report: u64,
    /// The time at which the instance was placed.
    pub allocated: Timestamp,
    /// The time at which `state` last changed.
    pub since: Timestamp,
    /// The time at which the instance last ceased to be ready.
    pub fell: Option<Timestamp>,
    /// The event that last changed it.
    pub changed: EventId,
    /// What an edge must have taken over to know about the last change.
    pub routed: Generation,
    /// The version of its environment's secrets that it has, if there are any.
    pub secrets: Option<u32>,
    /// The number of events about this instance so far.
    pub sequence: u64,
}

impl Instance {
    /// Whether it counts towards the wanted number: it runs or is about to.
    pub const fn is_live(&self) -> bool {
        matches!(self.state, Allocated | Preparing | Booting | Ready)
    }

    /// When it stopped being ready without being asked to; none if it is ready or never was.
    pub fn fallen_since(&self) -> Option<Timestamp> {
        if matches!(self.state, Preparing | Booting | Failed) { self.fell } else { None }
    }

    /// The crash that may come again: since then it has not been ready for twice as long as before.
    pub fn recent_crash(&self, now: Timestamp) -> Option<&Crash> {
        let crash = self.crash.as_ref()?;
        let recovery_time =
            DurationMs::from_ms(crash.lasted.as_ms().saturating_mul(2)).min(CRASH_RECOVERY_TIME_MAX);
        let has_recovered = self.state == Ready && now >= self.since.plus(recovery_time);
        if has_recovered { None } else { Some(crash) }
    }

    /// What its health check finds while its program starts, and still has time for that.
    ///
    /// Agents report this wait with [`Reason::HealthTimeout`], which is also the reason of a start that has run out of time.
    pub fn start_wait(&self) -> Option<&str> {
        let (reason, detail) = self.reason.as_ref()?;
        let is_waiting = *reason == Reason::HealthTimeout && self.state != Failed && self.crash.is_none();
        if is_waiting { Some(detail) } else { None }
    }

    /// Why it is not ready, unless it is only starting. While it starts again after a crash, that crash is the reason.
    pub fn obstacle(&self) -> Option<(Reason, &str)> {
        if self.state == Ready || self.start_wait().is_some() {
            return None;
        }
        match (self.reason.as_ref()?, &self.crash) {
            ((Reason::HealthTimeout, _), Some(crash)) => Some((crash.reason, &crash.detail)),
            ((reason, detail), _) => Some((*reason, detail)),
        }
    }

    /// Its last crash, if the kernel killed it then at the cap that it still has.
    pub fn kill_at_cap(&self) -> Option<&Crash> {
        let crash = self.crash.as_ref()?;
        let has_first_cap = self.cap_planned == Generation::ZERO;
        if crash.reason == Reason::OomKilled && has_first_cap { Some(crash) } else { None }
    }

    /// Must be called before the instance leaves the state in which it crashed.
    fn record_crash(&mut self, now: Timestamp, reason: Reason, detail: &str) {
        let lasted = if self.state == Ready {
            now.since(self.since)
        } else {
            self.crash.as_ref().map(|earlier| earlier.lasted).unwrap_or_default()
        };
        let in_a_row = self.recent_crash(now).map_or(0, |earlier| earlier.in_a_row) + 1;
        self.crash = Some(Crash { at: now, lasted, in_a_row, reason, detail: detail.to_owned() });
    }

    /// Whether it is a worker that has done its work, and is not started again. It counts as ready.
    pub fn is_finished(&self) -> bool {
        self.state == Ready && self.clean_exit == Some(CleanExit::Finished)
    }

    /// Whether it still holds memory on its node.
    pub const fn holds_memory(&self) -> bool {
        !matches!(self.state, Stopped)
    }

    /// Whether the life cycle lets it go there.
    pub fn may_go(&self, to: InstanceState) -> bool {
        self.state.may_go(to)
    }
}

impl State {
    /// Applies an event about the instance `id`.
    pub(crate) fn apply_instance(&mut self, envelope: &Envelope, id: InstanceId) {
        if let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) {
            instance.sequence = envelope.sequence;
        }

        match &envelope.event {
            Event::InstanceAllocated { .. } => self.apply_allocated(envelope),
            Event::InstanceChanged { report: report_number, change, .. } => {
                if let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) {
                    instance.report = *report_number;
                }

                self.follow_data(envelope);
                if matches!(change, Change::Wrote(_)) {
                    return;
                }

                // If the instance executes a one-off run, the run handles the report first and may consume it.
                let is_run = self.runs.get(id).is_some();
                let changes_instance =
                    if is_run { self.apply_run_change(envelope, id, change) } else { true };
                if changes_instance {
                    self.apply_change(envelope, id, change);
                }
            }
            Event::CapAcknowledged { .. } => self.apply_cap_acknowledged(envelope, id),
            Event::InstanceDraining { .. } => self.step_instance(envelope, id, Draining),
            Event::InstanceReleased { .. } => {
                self.extend_deadline(envelope, id);
                if let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) {
                    instance.released = true;
                    instance.changed = envelope.id;
                    let node = instance.node;
                    let env = instance.env;
                    self.touch_node_plan(envelope, node);
                    self.touch_env(env, envelope);
                }
            }
            Event::InstanceLost { .. } => {
                // The instance keeps its memory until its node comes back and stops it.
                self.set_reason(id, Reason::NodeLost, "its node was lost");
                self.step_instance(envelope, id, Failed);
            }
            _ => {}
        }

        self.follow_successors(envelope, id);
    }

    /// Adds the instance of an `InstanceAllocated` event, and reserves its memory and CPU on its node.
    fn apply_allocated(&mut self, envelope: &Envelope) {
        let Event::InstanceAllocated { instance: id, env, process, release, deploy, node, address } =
            envelope.event.clone()
        else {
            return;
        };
        let manifest = self.releases.get(&release).map(|release| &release.manifest);
        let build_workload = self.build(id).map(|build| build.workload());
        let is_build = build_workload.is_some();
        let is_run = self.runs.get(id).is_some();
        let is_standby = self.volumes.of_instance(id).any(|(_, volume)| volume.is_standby());

        // A build has no deploy, so it gets the newest secrets.
        let secrets = if is_build {
            self.secrets.bundles.get(&env).map(|bundle| bundle.newest())
        } else {
            self.deploys.get(&deploy).and_then(|deploy| deploy.secrets)
        };

        let declared_workload = manifest.and_then(|manifest| manifest.workload(&process));
        let workload = declared_workload.or(build_workload.as_ref());
        let microvm = workload.and_then(|workload| workload.microvm(self.required_microvm(env)));
        let cap = workload.map(|workload| self.first_cap(id, env, &process, workload)).unwrap_or_default();
        let cpu = workload.map(|workload| workload.cpu).unwrap_or_default();

        // `StaysAwake` means that other processes of the release sleep. A run beside them is marked `Sleeps`, so that
        // its memory comes from the same pool.
        let when_idle = match manifest.map(|manifest| manifest.when_idle(&process)) {
            Some(WhenIdle::StaysAwake) if is_run => WhenIdle::Sleeps,
            Some(when_idle) => when_idle,
            None => WhenIdle::default(),
        };

        let instance = Instance {
            env,
            process,
            is_run,
            is_standby,
            when_idle,
            release,
            deploy,
            node,
            address,
            host_name: None,
            host_number: self.take_host_number(node),
            microvm,
            memory: with_overhead(cap, microvm),
            cap,
            cap_planned: Generation::ZERO,
            cpu,
            state: Allocated,
            was_ready: false,
            released: false,
            reason: None,
            restarts: 0,
            crash: None,
            clean_exit: None,
            report: 0,
            allocated: envelope.at,
            since: envelope.at,
            fell: None,
            changed: envelope.id,
            routed: Generation::ZERO,
            secrets,
            sequence: envelope.sequence,
        };
        self.record_exposure(&instance);
        self.instances.insert(id, Arc::new(instance));

        // The host name is set last, because its lookup needs the instance to be in the state.
        let host_name = self.lasting_host_name(id);
        if let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) {
            instance.host_name = host_name;
        }

        self.node_instances.insert((node, id));
        if !is_build {
            self.env_instances.insert((env, id));
            if when_idle == WhenIdle::Sleeps {
                self.env_sleepers.insert((env, id));
            }
            self.add_hosted(envelope, env, node);
        }

        // Update the plans that depend on the new instance.
        self.record_past_host(envelope, env, node);
        self.touch_closed_routes(envelope, env);
        self.touch_node_plan(envelope, node);

        let instance = Arc::clone(&self.instances[&id]);
        self.charge_for(&instance, self.memory_of(id), cpu, Charge::Take);
        self.touch_plans_on_liveness_change(envelope, &instance);
        self.touch_env(env, envelope);
    }

    /// The host name of a new instance that has volumes of its own, or that is unique and shares some.
    fn lasting_host_name(&self, id: InstanceId) -> Option<String> {
        let instance = self.instances.get(&id).filter(|instance| !instance.is_run)?;
        let manifest = &self.releases.get(&instance.release)?.manifest;
        let process =
            manifest.processes.get(&instance.process).filter(|process| process.hostname.is_none())?;
        let is_only_sharer = process.unique && manifest.shared_volumes_of(&instance.process).next().is_some();
        let replica = match self.replica_of(id) {
            Some(replica) => replica,
            None if is_only_sharer => 0,
            None => return None,
        };
        Some(replica_name(&instance.process, replica))
    }

    /// Applies an agent's report that an instance has changed its state.
    fn apply_change(&mut self, envelope: &Envelope, id: InstanceId, change: &Change) {
        // The age of a crash is measured from the last change of state. So forget an old crash before the state
        // changes, or it would look recent again.
        if let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut)
            && instance.recent_crash(envelope.at).is_none()
        {
            instance.crash = None;
        }

        // A worker that restarts after a clean exit stays ready, so its `Booting` report is ignored.
        if self.continues_clean_exit(envelope, id, change) {
            return;
        }

        match change {
            Change::Restarting => self.apply_clean_exit(envelope, id, CleanExit::Restarting),
            Change::Finished => self.apply_clean_exit(envelope, id, CleanExit::Finished),
            Change::Preparing => self.step_instance(envelope, id, Preparing),
            Change::Booting => {
                // An instance that boots no longer waits for a volume.
                if let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut)
                    && matches!(instance.reason, Some((Reason::VolumeInUse | Reason::VolumeUnavailable, _)))
                {
                    instance.reason = None;
                }
                self.step_instance(envelope, id, Booting);
            }
            Change::Ready => {
                self.step_instance(envelope, id, Ready);
                self.record_ready(envelope, id);
            }
            Change::Unready { detail } => {
                self.count_failure(envelope, id, Reason::HealthLost, detail);
                self.set_reason(id, Reason::HealthLost, detail);
                self.step_instance(envelope, id, Booting);
            }
            Change::Waiting { reason, detail } => {
                self.set_reason(id, *reason, detail);

                // Wake the planner, which can now stop the old instance that is using the volume.
                if *reason == Reason::VolumeInUse
                    && let Some(instance) = self.instances.get(&id)
                {
                    self.touch_env(instance.env, envelope);
                }

                // The agent stops an instance whose volume has become unusable, so it is no longer ready.
                let is_ready = self.instances.get(&id).is_some_and(|instance| instance.state == Ready);
                if is_ready && matches!(reason, Reason::VolumeDamaged | Reason::VolumeUnavailable) {
                    self.step_instance(envelope, id, Booting);
                }
            }
            // An interruption is no fault of the release, so it is not counted as a failure.
            Change::Crashed { reason: Reason::Interrupted, detail, restarts } => {
                self.set_reason(id, Reason::Interrupted, detail);
                if let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) {
                    instance.restarts = *restarts;
                }
                self.step_instance(envelope, id, Booting);
            }
            Change::Crashed { reason, detail, restarts } => {
                self.count_failure(envelope, id, *reason, detail);
                self.set_reason(id, *reason, detail);
                self.record_if_final_crash(id, *reason, detail, *restarts);
                if let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) {
                    instance.restarts = *restarts;
                    instance.record_crash(envelope.at, *reason, detail);
                }
                self.step_instance(envelope, id, Booting);
            }
            Change::Failed { reason, detail } => {
                self.count_failure(envelope, id, *reason, detail);
                self.set_reason(id, *reason, detail);
                self.step_instance(envelope, id, Failed);
            }
            Change::Stopped => self.stop_instance(envelope, id),
            Change::Ended(_) | Change::Wrote(_) => {}
            Change::Collected => {
                self.stop_instance(envelope, id);
                self.forget_instance(envelope, id);
            }
        }
    }

    /// A worker counts as ready from its exit with 0 on. A server does not, because it answers no one.
    fn apply_clean_exit(&mut self, envelope: &Envelope, id: InstanceId, exit: CleanExit) {
        let Some(instance) = self.instances.get(&id).cloned() else { return };
        let declared = self
            .releases
            .get(&instance.release)
            .and_then(|release| release.manifest.workload(&instance.process));
        let is_worker = declared.is_some_and(|process| process.ports.is_empty())
            && !self.is_routed(instance.env, &instance.process);

        if !is_worker || instance.state != Ready {
            self.step_instance(envelope, id, Booting);
        }
        if is_worker {
            self.step_instance(envelope, id, Ready);
            self.record_ready(envelope, id);
            if let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) {
                instance.clean_exit = Some(exit);
            }
        } else if exit == CleanExit::Finished {
            self.set_reason(id, Reason::Exited, &format!("exit status 0; {STAYS_DOWN}"));
        }
    }

    /// Whether a report is only the next start of a worker that has exited with 0. Any other report ends that state.
    fn continues_clean_exit(&mut self, envelope: &Envelope, id: InstanceId, change: &Change) -> bool {
        let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) else { return false };
        let Some(exit) = instance.clean_exit else { return false };
        if exit == CleanExit::Restarting && instance.state == Ready && *change == Change::Booting {
            return true;
        }
        instance.clean_exit = None;
        if matches!(change, Change::Waiting { .. }) {
            self.step_instance(envelope, id, Booting);
        }
        false
    }

    /// Notes a crash after which the agent starts the instance no more. A deploy has no further attempt to wait for.
    fn record_if_final_crash(&mut self, id: InstanceId, reason: Reason, detail: &str, crashes: u32) {
        let Some(instance) = self.instances.get(&id).cloned() else { return };
        let declared = self
            .releases
            .get(&instance.release)
            .and_then(|release| release.manifest.workload(&instance.process));
        if !declared.is_some_and(|process| process.restart.gives_up(process.max_restarts, reason, crashes)) {
            return;
        }

        self.set_reason(id, reason, &format!("{detail}; {STAYS_DOWN}"));
        if let Some(deploy) = self.deploys.get_mut(&instance.deploy)
            && deploy.state.is_active()
        {
            let deploy = Arc::make_mut(deploy);
            deploy.attempts = deploy.attempts.min(deploy.failures.max(1));
        }
    }

    /// Moves an instance to the state `to`, if that transition is allowed, and marks the affected plans as changed.
    pub(crate) fn step_instance(&mut self, envelope: &Envelope, id: InstanceId, to: InstanceState) {
        let Some(instance) = self.instances.get(&id) else { return };
        if !instance.may_go(to) {
            return;
        }

        let env = instance.env;
        let node = instance.node;
        let was_ready = instance.state == Ready;
        let changes_state = instance.state != to;
        let changes_readiness = changes_state && (was_ready || to == Ready);
        let changes_booting = changes_state && (instance.state == Booting || to == Booting);
        let is_replica = !instance.is_run;
        let is_ending = matches!(to, Draining | Failed);
        let ending_instance = if is_ending && instance.is_live() { Some(Arc::clone(instance)) } else { None };

        // Edge proxies route to ready instances, so their plan changes with readiness.
        if changes_readiness && self.is_routed(env, &instance.process) {
            self.edge_generation = self.generation_of(envelope.id);
        }
        // Other nodes resolve service names to ready instances and to booting replicas.
        if changes_readiness || (is_replica && changes_booting) {
            self.touch_remote_plans(envelope, env, node);
        }
        if let Some(instance) = ending_instance {
            self.touch_plans_on_liveness_change(envelope, &instance);
        }

        let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) else { return };
        if changes_state {
            instance.since = envelope.at;
            if was_ready {
                instance.fell = Some(envelope.at);
            }
        }
        instance.state = to;
        instance.changed = envelope.id;
        // Edge proxies know about this change once they have acknowledged this generation of their plan.
        instance.routed = self.edge_generation;

        if is_ending {
            self.touch_node_plan(envelope, node);
        }
        self.touch_env(env, envelope);
    }

    /// Notes that a live instance comes or goes. That decides whether its environment may sleep, and which agents wake it.
    fn touch_plans_on_liveness_change(&mut self, envelope: &Envelope, instance: &Instance) {
        self.touch_sleep_plans(envelope, instance.env);
        if instance.is_woken_by_edges() && self.is_routed(instance.env, &instance.process) {
            self.edge_generation = self.generation_of(envelope.id);
        }
    }

    /// Failures were in a row until one became ready.
    fn record_ready(&mut self, envelope: &Envelope, id: InstanceId) {
        if let Some(instance) = self.instances.get_mut(&id)
            && instance.state == Ready
        {
            let instance = Arc::make_mut(instance);
            instance.was_ready = true;
            instance.reason = None;
            let env = instance.env;
            self.with_env(env, envelope, |env| env.failed_in_a_row = 0);
        }
    }

    fn set_reason(&mut self, id: InstanceId, reason: Reason, detail: &str) {
        if let Some(instance) = self.instances.get_mut(&id) {
            Arc::make_mut(instance).reason = Some((reason, detail.to_owned()));
        }
    }

    pub(crate) fn stop_instance(&mut self, envelope: &Envelope, id: InstanceId) {
        let Some(instance) = self.instances.get(&id) else { return };
        if !instance.holds_memory() {
            return;
        }
        let memory = self.memory_freed_by(id, instance);
        let cpu = instance.cpu;

        self.step_instance(envelope, id, Draining);
        self.step_instance(envelope, id, Stopped);
        if let Some(stopped) = self.instances.get(&id).filter(|instance| !instance.holds_memory()).cloned() {
            self.charge_for(&stopped, memory, cpu, Charge::Give);
            self.end_waits(envelope, id);
        }
    }

    /// Notes that an environment has gained or lost an instance. Edges know all of them if a route has `allow_from`.
    fn touch_closed_routes(&mut self, envelope: &Envelope, env: EnvId) {
        if self.routes_of(env).any(|(_, route)| route.rules.allow_from.is_some()) {
            self.edge_generation = self.generation_of(envelope.id);
        }
    }

    /// Adds a node to [`Environment::past_hosts`](crate::state::Environment::past_hosts), and drops removed nodes.
    fn record_past_host(&mut self, envelope: &Envelope, env: EnvId, node: NodeId) {
        let Some(record) = self.envs.get(&env) else { return };
        if record.past_hosts.contains(&node) {
            return;
        }

        let mut past_hosts: BTreeSet<NodeId> =
            record.past_hosts.iter().copied().filter(|id| self.nodes.contains_key(id)).collect();
        past_hosts.insert(node);
        self.with_env(env, envelope, |env| env.past_hosts = past_hosts);
    }

    pub(crate) fn forget_instance(&mut self, envelope: &Envelope, id: InstanceId) {
        if let Some(gone) = self.instances.remove(&id) {
            self.lose_run(envelope, id);
            let was_listed = self.env_instances.remove(&(gone.env, id)).is_some();
            self.env_sleepers.remove(&(gone.env, id));
            self.node_instances.remove(&(gone.node, id));
            self.follow_instance(envelope, id);
            self.end_waits(envelope, id);
            if was_listed {
                self.remove_hosted(envelope, gone.env, gone.node);
            }
            self.touch_closed_routes(envelope, gone.env);
            self.touch_node_plan(envelope, gone.node);
            self.touch_sleep_plans(envelope, gone.env);
            self.touch_env(gone.env, envelope);
            self.forget_env(gone.env);
        }
    }
}
