//! One instance of an environment that sleeps: when it may start, when it has to stop, and in which order.

use super::{Env, Sleepers};
use holdfast_types::{
    EnvId, InstanceId, Name, limits,
    plan::{Change, InstanceSpec, Reason},
    sleep::WakeOrder,
};
use std::sync::Arc;
use tokio::{sync::watch, time::timeout};

/// Requests wait for a waking instance until it has crashed so often. An app without `depends_on` may crash once or twice
/// before its database is up.
const WAKE_CRASHES_MAX: u32 = 4;

/// An instance whose memory comes from the pool.
#[derive(Debug)]
pub(super) struct Member {
    process: Name,
    /// Whether it has neither ports nor routes, so that it stays ready when it exits with 0.
    is_worker: bool,
    pub(super) order: WakeOrder,
    pub(super) stage: Stage,
    /// Whether its supervisor may have started it.
    pub(super) has_memory: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The instance has never been ready.
    New,
    Ready,
    /// The instance was ready when it fell asleep, and has not been ready since.
    Waking {
        crashes: u32,
    },
    /// The instance has failed, and is tried again.
    Failing,
    /// The instance is not started again.
    Done,
    /// The instance is a run of a task.
    Run,
}

impl Member {
    /// `last` is the last report about the instance.
    pub(super) fn new(spec: &InstanceSpec, last: Option<Change>) -> Self {
        let stage = match last {
            _ if spec.run.is_some() => Stage::Run,
            Some(Change::Ready) => Stage::Waking { crashes: 0 },
            Some(Change::Finished | Change::Failed { .. }) => Stage::Done,
            Some(Change::Crashed { .. } | Change::Unready { .. }) => Stage::Failing,
            _ => Stage::New,
        };
        let is_worker = spec.ports.is_empty() && spec.routed.is_empty();
        Self {
            process: spec.process.clone(),
            is_worker,
            order: WakeOrder::default(),
            stage,
            has_memory: false,
        }
    }

    pub(super) const fn is_waking(&self) -> bool {
        matches!(self.stage, Stage::Waking { .. })
    }

    /// Whether it is to start after this process has woken.
    fn waits_for(&self, process: &Name) -> bool {
        !self.is_waking() || self.order.depends_on.contains(process)
    }

    /// Whether it goes on waiting for a process that has started and is slow to become ready.
    fn needs_ready(&self, process: &Name) -> bool {
        self.waits_for(process) && !self.order.needs_only_started.contains(process)
    }

    /// Updates the instance's stage after it has reported `change`.
    fn update_stage(&mut self, change: &Change) {
        if *change == Change::Stopped {
            self.has_memory = false;
        }
        if matches!(self.stage, Stage::Done | Stage::Run) {
            return;
        }

        self.stage = match change {
            // The instance is still starting.
            Change::Preparing | Change::Booting | Change::Waiting { reason: Reason::HealthTimeout, .. } => {
                return;
            }
            Change::Ready => Stage::Ready,
            Change::Restarting if self.is_worker => Stage::Ready,
            Change::Wrote(_) => self.stage,
            // A waking instance may exit a few times before it counts as failing.
            Change::Crashed { reason: Reason::Exited, .. } => match self.stage {
                Stage::Waking { crashes } if crashes + 1 < WAKE_CRASHES_MAX => {
                    Stage::Waking { crashes: crashes + 1 }
                }
                _ => Stage::Failing,
            },
            Change::Crashed { .. } | Change::Restarting | Change::Unready { .. } | Change::Waiting { .. } => {
                Stage::Failing
            }
            Change::Finished
            | Change::Failed { .. }
            | Change::Ended(_)
            | Change::Stopped
            | Change::Collected => Stage::Done,
        };
    }
}

/// A supervisor's handle of its instance in the pool.
pub(crate) struct Sleeper {
    pub(super) sleepers: Arc<Sleepers>,
    pub(super) env: EnvId,
    pub(super) id: InstanceId,
    pub(super) seen: watch::Receiver<Env>,
}

impl Sleeper {
    /// Waits until the instance may start, and takes its memory. Can be cancelled.
    pub(crate) async fn take_memory(&self) {
        let mut is_taken = false;
        while !is_taken {
            self.wait_until(|env, _| env.admits(self.id)).await;
            // The pool may have decided otherwise since.
            self.sleepers.change(self.env, |env| {
                is_taken = env.admits(self.id);
                env.members.entry(self.id).and_modify(|own| own.has_memory = is_taken);
            });
        }
    }

    /// Gives the memory back, after the last process has ended.
    pub(crate) fn release_memory(&self) {
        self.change(|own| {
            own.has_memory = false;
            if own.stage == Stage::Ready {
                own.stage = Stage::Waking { crashes: 0 };
            }
        });
    }

    /// Waits until the processes that it depends on have woken. Any other instance than a waking one waits for all
    /// processes, so that it finds the environment as if it never slept.
    pub(crate) async fn turn_to_start(&self) {
        let all_awake = self.wait_until(|env, own| {
            !env.has_member(|other| other.is_waking() && own.waits_for(&other.process))
        });
        if timeout(limits::STARTED_DEPENDENCY_WAIT.into(), all_awake).await.is_ok() {
            return;
        }
        self.wait_until(|env, own| {
            !env.has_member(|other| other.is_waking() && own.needs_ready(&other.process))
        })
        .await;
    }

    /// Waits until the processes that depend on it have stopped.
    pub(crate) async fn turn_to_stop(&self) {
        let _left_the_plan = self.seen.clone().wait_for(|env| !self.has_dependents(env)).await.is_err();
    }

    /// Whether an instance that may be running depends on the process of this one.
    fn has_dependents(&self, env: &Env) -> bool {
        let Some(own) = env.members.get(&self.id) else { return false };
        env.has_member(|other| other.has_memory && other.order.depends_on.contains(&own.process))
    }

    /// Whether the instance has to stop and give its memory back.
    pub(crate) fn must_sleep(&self) -> bool {
        let env = self.seen.borrow();
        env.members.get(&self.id).is_some_and(|own| self.is_evicted(&env, own))
    }

    /// Waits until [`Sleeper::must_sleep`].
    pub(crate) async fn told_to_sleep(&self) {
        self.wait_until(|env, own| self.is_evicted(env, own)).await;
    }

    /// Waits until the instance has to be killed, because others have waited too long for its memory.
    pub(crate) async fn overdue(&self) {
        self.wait_until(|env, _| env.grant.as_ref().is_some_and(|grant| grant.is_overdue)).await;
    }

    fn is_evicted(&self, env: &Env, own: &Member) -> bool {
        own.has_memory && own.stage != Stage::Run && !env.admits(self.id)
    }

    /// Whether requests wait for the instance.
    pub(crate) fn is_waking(&self) -> bool {
        self.seen.borrow().members.get(&self.id).is_some_and(Member::is_waking)
    }

    pub(crate) fn note(&self, change: &Change) {
        self.change(|own| own.update_stage(change));
    }

    /// Notes that the instance is not started again, so that nothing waits for it.
    pub(crate) fn stay_down(&self) {
        self.change(|own| own.stage = Stage::Done);
    }

    /// Lets nothing wait any longer for an instance that has not become ready.
    pub(crate) fn time_out(&self) {
        self.change(|own| {
            if own.stage == Stage::New || own.is_waking() {
                own.stage = Stage::Failing;
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut Member)) {
        self.sleepers.change(self.env, |env| {
            if let Some(own) = env.members.get_mut(&self.id) {
                change(own);
            }
        });
    }

    /// Never returns for an instance that has left the plan. Its supervisor gets another goal then.
    async fn wait_until(&self, holds: impl Fn(&Env, &Member) -> bool) {
        let mut seen = self.seen.clone();
        let has_left =
            seen.wait_for(|env| env.members.get(&self.id).is_some_and(|own| holds(env, own))).await.is_err();
        if has_left {
            std::future::pending::<()>().await;
        }
    }
}
