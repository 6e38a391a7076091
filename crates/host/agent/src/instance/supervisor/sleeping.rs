//! How a supervisor stops its instance when the environment falls asleep, and starts it when that wakes.
//!
//! Neither is reported: the last report stays *ready*, unless the instance fails to wake. So the next agent cannot tell from
//! the journal what was under way, and finds that in a [`Mark`].

use super::{Run, Supervisor};
use crate::{
    instance::prober::Prober, sleep::Sleeper, volume_jobs::snapshots_and_commands::prepare_for_sleep,
};
use holdfast_agent_host::command::detail;
use holdfast_os::sleep_pool::RETURN_WAIT;
use holdfast_types::{
    plan::{Change, InstanceSpec, Reason},
    sleep::WAKE_TIMEOUT,
};
use std::{collections::BTreeSet, fs, future::pending, path::PathBuf, pin::pin};

/// A file that exists while the current run is in this state.
#[derive(Clone, Copy)]
enum Mark {
    /// The program was started and has not been ready yet.
    Waking,
    /// The program may have got its stop signal.
    Stopping,
}

impl Supervisor {
    /// Waits until there is memory for a start. False if the goal changes first.
    pub(super) async fn wait_for_memory(&self) -> bool {
        let memory = async {
            match &self.sleeper {
                Some(sleeper) => sleeper.take_memory().await,
                None if self.last_report().is_none() => self.shared.sleepers.leave_room().await,
                None => {}
            }
        };
        tokio::select! {
            biased;
            () = self.goal_changed() => false,
            () = memory => true,
        }
    }

    /// Waits until the program of a created instance may start. False if the goal changes first.
    pub(super) async fn wait_for_dependencies(&self) -> bool {
        let Some(sleeper) = &self.sleeper else { return true };
        tokio::select! {
            biased;
            () = self.goal_changed() => return false,
            () = sleeper.turn_to_start() => {}
        }
        if sleeper.is_waking() {
            self.set_mark(Mark::Waking);
        }
        true
    }

    pub(super) fn must_sleep(&self) -> bool {
        self.sleeper.as_ref().is_some_and(Sleeper::must_sleep)
    }

    pub(super) fn is_waking(&self) -> bool {
        self.sleeper.as_ref().is_some_and(Sleeper::is_waking)
    }

    /// Whether the instance is waking, and the control plane takes it for ready.
    fn is_waking_quietly(&self) -> bool {
        self.is_waking() && self.last_report() == Some(Change::Ready)
    }

    /// Tells the pool of a change. Returns whether it is a step of waking that the control plane is not told.
    pub(super) fn note_in_pool(&self, change: &Change) -> bool {
        let Some(sleeper) = &self.sleeper else { return false };
        let is_quiet = self.is_waking_quietly();
        if *change == Change::Ready {
            let _absent = fs::remove_file(self.sleep_mark_path(Mark::Waking));
        }
        sleeper.note(change);
        match change {
            _ if !is_quiet => false,
            Change::Booting | Change::Ready => true,
            Change::Waiting { reason: Reason::HealthTimeout, detail } => {
                self.status.lock().not_awake = Some(detail.clone());
                true
            }
            // A wait alone would leave the instance ready.
            Change::Waiting { detail: why, .. } => {
                self.shared
                    .report(self.id, Change::Unready { detail: detail(&format!("it did not wake: {why}")) });
                false
            }
            _ => false,
        }
    }

    /// Ends the wait of requests for a program that takes too long to become ready. Never returns.
    pub(super) async fn time_out_waking<T>(&self) -> T {
        let Some(sleeper) = &self.sleeper else { return pending().await };
        tokio::time::sleep(WAKE_TIMEOUT.into()).await;
        if self.is_waking_quietly() {
            let why = self.status.lock().not_awake.take().map(|why| format!(": {why}")).unwrap_or_default();
            self.report(Change::Unready {
                detail: detail(&format!("it did not wake within {WAKE_TIMEOUT}{why}")),
            });
        }
        sleeper.time_out();
        pending().await
    }

    /// Stops the instance in its turn, and gives its memory back.
    pub(super) async fn fall_asleep(&self, spec: &InstanceSpec, run: Option<Run>) {
        let Some(sleeper) = &self.sleeper else { return };
        if let Some(Run { volumes, .. }) = &run {
            sleeper.turn_to_stop().await;
            if !sleeper.is_waking() && self.last_report() == Some(Change::Ready) {
                let ports = Prober::of(&self.shared, self.id, spec, &self.status).listening_ports();
                self.write(self.ports_path(), &serde_json::to_string(&ports).expect("ports are numbers"));
                if let Some(volumes) = volumes {
                    // The kill also ends the commands, whose failure is then recorded.
                    let mut commands = pin!(prepare_for_sleep(volumes));
                    tokio::select! {
                        () = &mut commands => {}
                        () = sleeper.overdue() => {
                            tokio::join!(self.shared.runtime.kill(self.id), commands);
                        }
                    }
                }
            }
            self.shared.mark_asleep(self.id);
            self.set_mark(Mark::Stopping);
        }
        self.stop_for_sleep(run).await;
        sleeper.release_memory();
    }

    async fn stop_for_sleep(&self, run: Option<Run>) {
        let has_run = run.is_some();
        self.stop(run).await;
        self.shared.discard(self.id).await;
        if has_run {
            self.shared.shed_unused_layer(self.id).await;
        }
    }

    /// Stops the program, or kills it when its memory is overdue. Returns a message for users if it did not stop cleanly.
    pub(super) async fn stop_program(&self) -> Option<String> {
        let stop = self.shared.runtime.stop(self.id);
        let Some(sleeper) = &self.sleeper else { return stop.await };
        tokio::select! {
            biased;
            () = sleeper.overdue() => {}
            problem = stop => return problem,
        }
        self.shared.runtime.kill(self.id).await;
        Some(format!("was killed {RETURN_WAIT} after another app needed the memory that it had borrowed"))
    }

    /// Goes on with what an earlier agent was doing to an adopted instance. Returns the run unless it was stopping.
    pub(super) async fn resume_sleeper(&self, run: Option<Run>) -> Option<Run> {
        let (Some(sleeper), Some(_)) = (&self.sleeper, &run) else { return run };
        if self.sleep_mark_path(Mark::Stopping).exists() {
            self.stop_for_sleep(run).await;
            return None;
        }
        if self.is_waking_quietly() && !self.sleep_mark_path(Mark::Waking).exists() {
            sleeper.note(&Change::Ready);
        }
        run
    }

    /// The TCP ports on which the instance listened when it last fell asleep, if that is known.
    pub(super) fn ports_before_sleep(&self) -> Option<BTreeSet<u16>> {
        serde_json::from_slice(&fs::read(self.ports_path()).ok()?).ok()
    }

    fn ports_path(&self) -> PathBuf {
        self.shared.paths.instance(self.id).dir.join("ports-before-sleep")
    }

    fn sleep_mark_path(&self, mark: Mark) -> PathBuf {
        self.shared.paths.instance(self.id).bundle.join(match mark {
            Mark::Waking => "waking",
            Mark::Stopping => "stopping",
        })
    }

    fn set_mark(&self, mark: Mark) {
        self.write(self.sleep_mark_path(mark), "");
    }

    /// A full disk keeps no environment from sleeping or waking.
    fn write(&self, path: PathBuf, text: &str) {
        if let Err(error) = fs::write(&path, text) {
            tracing::warn!(instance = %self.id, path = %path.display(), %error, "cannot write the file; going on without it");
        }
    }
}
