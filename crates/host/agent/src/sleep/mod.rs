//! Environments that sleep (docs/internals/resources.md).
//!
//! ```text
//!   edges, sessions ── Hold ──▶ Sleepers ◀── Sleeper ── supervisors
//!                                  │
//!                              SleepPool decides which environments are awake
//! ```
//! Every change is made under one lock, and the pool decides again before the lock is released. So no instance starts with
//! memory that another environment has just been given, and no edge hears *awake* of an environment that is stopping.

pub(crate) mod listener;
mod sleeper;

pub(crate) use sleeper::Sleeper;

use holdfast_os::{
    Clock as _, SystemClock, since_boot,
    sleep_pool::{Activity, Grant, Phase, SleepPool},
};
use holdfast_types::{
    ByteSize, DurationMs, EnvId, InstanceId, Timestamp,
    plan::{Change, Desired, NodePlan, Reason},
    sleep::{SleepState, Wake, WakeAnswer, WakeCause},
};
use parking_lot::Mutex;
use sleeper::{Member, Stage};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::{Notify, watch};

/// How long an agent that has started keeps adopted environments awake, so that edges can renew their holds.
const ADOPTION_HOLD: DurationMs = DurationMs::from_secs(2);

/// All environments of this node that may sleep.
#[derive(Default)]
pub(crate) struct Sleepers {
    state: Mutex<State>,
    /// Notified when [`State::due`] has changed.
    rescheduled: Notify,
    /// Whether sleepers have memory that the plan has given to other instances.
    is_over: watch::Sender<bool>,
    /// Notified when an environment has woken, has fallen asleep, or was refused.
    pub(crate) changed: Notify,
}

#[derive(Default)]
struct State {
    plan: Option<Arc<NodePlan>>,
    pool: SleepPool,
    /// The environments that are in the plan or held.
    envs: BTreeMap<EnvId, watch::Sender<Env>>,
    /// When the pool has to decide again.
    due: Option<Timestamp>,
    counts: SleepCounts,
    /// What the host is short of.
    pressure: Option<Reason>,
}

/// The figures of the pool, for metrics.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SleepCounts {
    pub(crate) wakes: u64,
    pub(crate) refusals: u64,
    pub(crate) used: ByteSize,
}

#[derive(Debug, Default)]
struct Env {
    /// None if the plan does not let the environment sleep.
    grant: Option<Grant>,
    holds: usize,
    /// What the oldest of the present holds is for.
    held_for: Option<WakeCause>,
    last_wake: Option<Wake>,
    members: BTreeMap<InstanceId, Member>,
}

impl Env {
    fn activity(&self, pressure: Option<Reason>) -> Activity {
        Activity {
            is_held: self.holds > 0,
            has_new_instance: self.has_member(|member| member.stage == Stage::New),
            is_failing: self.has_member(|member| member.stage == Stage::Failing),
            is_starting: self
                .has_member(|member| member.has_memory && (member.stage == Stage::New || member.is_waking())),
            has_processes: self.has_member(|member| member.has_memory),
            might_not_wake: pressure.is_some(),
        }
    }

    fn has_member(&self, test: impl Fn(&Member) -> bool) -> bool {
        self.members.values().any(test)
    }

    fn admits(&self, id: InstanceId) -> bool {
        self.grant.as_ref().is_some_and(|grant| grant.admitted.contains(&id))
    }

    /// Follows a decision of the pool, and remembers the cause if the environment wakes by it.
    fn set_grant(&mut self, grant: Option<Grant>) {
        let was_asleep = self.grant.as_ref().is_some_and(|old| old.phase != Phase::Awake);
        if was_asleep && grant.as_ref().is_some_and(|new| new.phase == Phase::Awake) {
            let cause = self.held_for.clone().unwrap_or(WakeCause::Deploy);
            self.last_wake = Some(Wake { at: SystemClock.now(), cause });
        }
        self.grant = grant;
    }

    fn add_hold(&mut self, cause: WakeCause) {
        self.holds += 1;
        self.held_for.get_or_insert(cause);
    }

    fn remove_hold(&mut self) {
        self.holds -= 1;
        if self.holds == 0 {
            self.held_for = None;
        }
    }

    /// Requests wait only for instances that served before the environment slept. New and failing ones are in no route.
    fn answer(&self) -> WakeAnswer {
        match &self.grant {
            None => WakeAnswer::Awake,
            Some(grant) if grant.phase == Phase::Awake && !self.has_member(Member::is_waking) => {
                WakeAnswer::Awake
            }
            Some(grant) if grant.is_refused => WakeAnswer::PoolFull,
            Some(_) => WakeAnswer::Waking,
        }
    }
}

/// Wakes an environment, and keeps it awake until this is dropped.
pub(crate) struct Hold {
    sleepers: Arc<Sleepers>,
    env: EnvId,
    seen: watch::Receiver<Env>,
}

impl Hold {
    pub(crate) fn answer(&self) -> WakeAnswer {
        self.seen.borrow().answer()
    }

    /// Waits until the answer is another than this one.
    pub(crate) async fn answer_after(&mut self, last: WakeAnswer) -> WakeAnswer {
        self.seen.wait_for(|env| env.answer() != last).await.expect("a held environment is kept").answer()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.sleepers.change(self.env, Env::remove_hold);
    }
}

impl Sleepers {
    /// Charges an instance of the plan that an earlier agent has started, if it may sleep. `memory` is what it may take of
    /// the host. Call it before [`Sleepers::follow`].
    pub(crate) fn adopt(
        self: &Arc<Self>,
        plan: &NodePlan,
        id: InstanceId,
        memory: ByteSize,
        last: Option<Change>,
    ) {
        let Some(spec) = plan.instances.get(&id).map(|planned| &planned.spec) else { return };
        if !plan.sleep.envs.get(&spec.env_id).is_some_and(|env| env.instances.contains_key(&id)) {
            return;
        }

        let hold = self.hold(spec.env_id, WakeCause::Deploy);
        self.state.lock().pool.adopt(spec.env_id, id, memory);
        self.change(spec.env_id, |env| {
            env.members.entry(id).or_insert_with(|| Member::new(spec, last)).has_memory = true
        });
        tokio::spawn(async move {
            tokio::time::sleep(ADOPTION_HOLD.into()).await;
            drop(hold);
        });
    }

    /// Puts a plan into effect, before supervisors follow it. `last` gives the last report about an instance.
    pub(crate) fn follow(&self, plan: &Arc<NodePlan>, last: impl Fn(InstanceId) -> Option<Change>) {
        let mut state = self.state.lock();
        let previous = state.plan.replace(Arc::clone(plan));
        if previous.is_some_and(|previous| Arc::ptr_eq(&previous, plan)) {
            return;
        }

        for (id, planned) in &plan.sleep.envs {
            state.envs.entry(*id).or_default().send_modify(|env| {
                env.members.retain(|id, _| planned.instances.contains_key(id));
                for (id, order) in &planned.instances {
                    let Some(instance) = plan.instances.get(id) else { continue };
                    let member =
                        env.members.entry(*id).or_insert_with(|| Member::new(&instance.spec, last(*id)));
                    member.order.clone_from(order);
                    if instance.desired == Desired::Stopped {
                        member.stage = Stage::Done;
                    }
                }
            });
        }
        self.decide(&mut state);
    }

    /// Keeps idle environments awake while the host is under pressure.
    pub(crate) fn set_pressure(&self, pressure: Option<Reason>) {
        let mut state = self.state.lock();
        state.pressure = pressure;
        self.decide(&mut state);
    }

    /// The handle for the supervisor of an instance; none if the instance does not sleep.
    pub(crate) fn sleeper(self: &Arc<Self>, id: InstanceId) -> Option<Sleeper> {
        let state = self.state.lock();
        let env = state.plan.as_ref()?.instances.get(&id)?.spec.env_id;
        let seen = state.envs.get(&env).filter(|env| env.borrow().members.contains_key(&id))?.subscribe();
        Some(Sleeper { sleepers: Arc::clone(self), env, id, seen })
    }

    pub(crate) fn hold(self: &Arc<Self>, env: EnvId, cause: WakeCause) -> Hold {
        let seen = self.change(env, |env| env.add_hold(cause));
        Hold { sleepers: Arc::clone(self), env, seen }
    }

    /// Says how an environment is, without waking it.
    pub(crate) fn query(&self, env: EnvId) -> WakeAnswer {
        let state = self.state.lock();
        let Some(env) = state.envs.get(&env).map(watch::Sender::borrow) else { return WakeAnswer::Awake };
        match &env.grant {
            Some(grant) if grant.phase != Phase::Awake && !grant.is_refused => WakeAnswer::Asleep,
            _ => env.answer(),
        }
    }

    /// What has woken each environment last.
    pub(crate) fn last_wakes(&self) -> BTreeMap<EnvId, Wake> {
        let state = self.state.lock();
        state.envs.iter().filter_map(|(id, env)| Some((*id, env.borrow().last_wake.clone()?))).collect()
    }

    /// Waits until sleepers have left the memory that the plan gives to other instances.
    pub(crate) async fn leave_room(&self) {
        self.is_over.subscribe().wait_for(|is_over| !is_over).await.expect("the sender lives in self");
    }

    /// Whether there is memory for the cap that an instance has in this plan.
    pub(crate) fn may_grow(&self, plan: &Arc<NodePlan>, id: InstanceId) -> bool {
        let state = self.state.lock();
        let follows_plan =
            plan.sleep.envs.is_empty() || state.plan.as_ref().is_some_and(|own| Arc::ptr_eq(own, plan));
        follows_plan && state.pool.may_grow(&plan.sleep, plan.instances[&id].spec.env_id, id)
    }

    /// Whether an instance cannot start because the pool is full.
    pub(crate) fn lacks_room(&self, env: EnvId, id: InstanceId) -> bool {
        let state = self.state.lock();
        let Some(env) = state.envs.get(&env).map(watch::Sender::borrow) else { return false };
        env.members.contains_key(&id)
            && !env.admits(id)
            && env.grant.as_ref().is_some_and(|grant| grant.is_refused)
    }

    pub(crate) fn asleep(&self) -> BTreeMap<EnvId, SleepState> {
        self.state.lock().pool.asleep(now())
    }

    pub(crate) fn counts(&self) -> SleepCounts {
        let state = self.state.lock();
        SleepCounts { used: state.pool.used(), ..state.counts }
    }

    /// Makes the decisions that time alone brings about.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let wait = self.state.lock().due.map(|due| due.since(now()));
            tokio::select! {
                () = self.rescheduled.notified() => {}
                () = tokio::time::sleep(wait.unwrap_or_default().into()), if wait.is_some() => self.decide(&mut self.state.lock()),
            }
        }
    }

    /// Changes an environment, and lets the pool decide again. Returns a view of the environment.
    fn change(&self, env: EnvId, change: impl FnOnce(&mut Env)) -> watch::Receiver<Env> {
        let mut state = self.state.lock();
        let env = state.envs.entry(env).or_default();
        env.send_modify(change);
        let seen = env.subscribe();
        self.decide(&mut state);
        seen
    }

    fn decide(&self, state: &mut State) {
        let State { plan: Some(plan), pool, envs, due, counts, pressure } = state else { return };
        let mut next = pool.step(&plan.sleep, |id| envs[&id].borrow().activity(*pressure), now());

        envs.retain(|id, env| {
            let grant = pool.grant(*id);
            if env.borrow().grant.as_ref() != grant {
                counts.note(*id, env.borrow().grant.as_ref(), grant);
                env.send_modify(|env| env.set_grant(grant.cloned()));
                self.changed.notify_one();
                // One decision may call for the next, as when an environment without processes has made room.
                next = Some(now());
            }
            grant.is_some() || env.borrow().holds > 0
        });

        let is_over = !pool.fits(&plan.sleep);
        self.is_over.send_if_modified(|current| {
            let was_over = std::mem::replace(current, is_over);
            was_over != is_over
        });
        if *due != next {
            *due = next;
            self.rescheduled.notify_one();
        }
    }
}

impl SleepCounts {
    fn note(&mut self, env: EnvId, before: Option<&Grant>, after: Option<&Grant>) {
        let (Some(before), Some(after)) = (before, after) else { return };
        if after.is_refused && !before.is_refused {
            self.refusals += 1;
        }
        if before.phase != after.phase {
            if after.phase == Phase::Awake {
                self.wakes += 1;
            }
            tracing::debug!(%env, phase = ?after.phase, "environment");
        }
    }
}

/// The time for the pool. It does not jump when the host's clock is set.
fn now() -> Timestamp {
    Timestamp::from_ms(since_boot())
}
