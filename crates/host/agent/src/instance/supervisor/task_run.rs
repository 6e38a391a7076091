//! The supervision of a run of a task: its program starts at most once, and its exit is its result.
//!
//! A [`Mark`] is durable before the program starts, and an instance with a mark is never created again. The exit status
//! stays on the disk until the report about it is durable. So a restart of the agent loses nothing, and after a loss of
//! power the run is unknown.

use super::{Goal, Presence, Run, Started, Supervisor};
use crate::{runtime::StartError, volumes::Attachment};
use futures_util::future::OptionFuture;
use holdfast_agent_host::command::detail;
use holdfast_api::LogEnding;
use holdfast_os::{Clock, Disk, DiskError, RealDisk, SystemClock, replace_file, since_boot};
use holdfast_types::{
    manifest::Task,
    plan::{Change, InstanceSpec, Reason},
    run::{Outcome, RunEnd},
};
use serde::{Deserialize, Serialize};
use std::{io::ErrorKind, path::PathBuf, sync::Arc, time::Duration};

/// Why a build fails that an earlier agent has started.
const AGENT_RESTARTED: &str = "the agent of its host was restarted meanwhile";

/// Stored in the directory of an instance whose program may have been started.
#[derive(Serialize, Deserialize)]
struct Mark {
    /// When, in milliseconds since the boot. No run outlives a boot.
    at: u64,
    /// Why the agent has stopped it. Then it has failed, whatever it exits with.
    interrupted: Option<String>,
}

impl Mark {
    fn now() -> Self {
        Self { at: since_boot(), interrupted: None }
    }
}

fn may_start(spec: &InstanceSpec) -> bool {
    spec.run.is_some_and(|run| run.may_start)
}

impl Supervisor {
    /// Whether the instance is a run.
    pub(super) fn is_task_run(&self) -> bool {
        self.wanted().is_some_and(|spec| spec.run.is_some()) || self.has_start_mark()
    }

    /// Whether it is a run whose program may have been started.
    pub(super) fn has_start_mark(&self) -> bool {
        self.mark().is_some()
    }

    /// Brings a run to its end and reports that. Returns when the goal is *stop*.
    pub(super) async fn run_once(&mut self, presence: Presence) {
        let run = match self.last_report() {
            Some(Change::Ended(_) | Change::Failed { .. } | Change::Stopped | Change::Collected) => None,
            _ if self.was_running() || self.has_start_mark() => Some(self.resume(presence).await),
            _ => self.start_once().await,
        };
        if let Some(run) = run {
            self.finish(run).await;
        }
        self.told_to_stop().await;
    }

    /// Records that the program of a run starts now. Does nothing for other instances.
    pub(super) async fn mark_start(&self, spec: &InstanceSpec) -> Result<(), StartError> {
        if spec.run.is_none() {
            return Ok(());
        }
        let stored = self.store_mark(&Mark::now()).await;
        stored.map_err(|error| StartError::new(Reason::RuntimeFailed, &error))
    }

    /// Reports the end of a run, and removes what it leaves when that report is durable.
    pub(super) async fn end(&self, end: RunEnd) {
        let how = if end.outcome == Outcome::Succeeded {
            LogEnding::Succeeded
        } else {
            LogEnding::Failed(end.detail.clone())
        };
        self.shared.logs.ended(self.id, how, SystemClock.now());
        self.mark_ended();
        self.report(Change::Ended(end));
        let shared = Arc::clone(&self.shared);
        if let Ok(Ok(())) = tokio::task::spawn_blocking(move || shared.journal.store()).await {
            self.shared.discard(self.id).await;
        }
    }

    fn wanted(&self) -> Option<Arc<InstanceSpec>> {
        match &*self.goal.borrow() {
            Goal::Run(spec) => Some(Arc::clone(spec)),
            Goal::Stop => None,
        }
    }

    async fn told_to_stop(&self) {
        if self.goal.clone().wait_for(|goal| *goal == Goal::Stop).await.is_ok() {
            return;
        }
        // The agent is ending, and this task with it.
        std::future::pending::<()>().await;
    }

    fn mark_path(&self) -> PathBuf {
        self.shared.paths.instance(self.id).dir.join("run.json")
    }

    /// A mark that cannot be read counts too.
    fn mark(&self) -> Option<Mark> {
        match std::fs::read(self.mark_path()) {
            Ok(bytes) => Some(serde_json::from_slice(&bytes).unwrap_or_else(|_| Mark::now())),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(_) => {
                let started = self.shared.started_with(self.id)?;
                started.spec.run.is_some().then(Mark::now)
            }
        }
    }

    async fn store_mark(&self, mark: &Mark) -> Result<(), DiskError> {
        let path = self.mark_path();
        let instances = self.shared.paths.instances.clone();
        let bytes = serde_json::to_vec(mark).expect("a mark is a number and a text");
        let stored = tokio::task::spawn_blocking(move || {
            RealDisk.sync_dir(&instances)?;
            replace_file(&RealDisk, &path, &bytes)
        });
        stored.await.expect("writing a file does not panic")
    }

    async fn start_once(&mut self) -> Option<Run> {
        loop {
            self.goal.mark_unchanged();
            let spec = self.wanted()?;
            if !may_start(&spec) {
                self.report(Change::Stopped);
                return None;
            }
            if !self.wait_for_memory().await {
                continue;
            }
            match self.start(&spec).await {
                Started::Running(run) => return Some(*run),
                Started::GoalChanged => {}
                Started::Failed => return None,
            }
        }
    }

    /// Takes over a run that an earlier agent has marked. It may have ended.
    async fn resume(&self, presence: Presence) -> Run {
        let shared = &self.shared;
        let id = self.id;
        if shared.adopt(id).await.is_err() {
            return Run::default();
        }
        if presence != Presence::Running && !self.was_running() {
            // That agent ended between the mark and the start. A container starts only once, even if asked twice.
            match self.wanted().filter(|spec| may_start(spec)) {
                Some(spec) => _ = shared.runtime.start(id, &spec).await,
                None => shared.discard(id).await,
            }
        }

        self.status.lock().update_oom_kills(shared.runtime.usage(id).oom_kills);
        self.report(Change::Booting);
        let volumes = shared.started_with(id).map(|started| shared.volumes.adopt(id, &started.spec));
        Run { volumes, ..Run::default() }
    }

    /// Serves a builder, and notes the failure that it reports. Returns only if it has to be stopped, with the reason.
    async fn serve_build(&self, run: &Run, failure: &mut Option<String>) -> String {
        let Some(cache) = &run.cache else { return AGENT_RESTARTED.to_owned() };
        match self.shared.builds.serve(self.id, &*self.shared.runtime, cache).await {
            Ok(reported) => *failure = reported,
            Err(error) => return error.to_string(),
        }
        std::future::pending().await
    }

    /// Waits for a task's program to exit, and records the outcome. Stops the program early at its timeout, on request,
    /// or when it loses a volume.
    async fn finish(&self, run: Run) {
        let runtime = &self.shared.runtime;
        let id = self.id;
        let mut start_mark = self.mark().unwrap_or_else(Mark::now);
        let spec = self.shared.started_with(id).map(|started| started.spec);
        let build_spec = spec.as_ref().filter(|spec| spec.builds_for().is_some());

        // The timeout counts from the stored start time, so a restart of the agent does not extend it.
        let timeout = spec.as_ref().and_then(|spec| spec.run).map_or(Task::TIMEOUT, |run| run.timeout);
        let deadline_since_boot = start_mark.at + timeout.as_ms();
        let time_left = Duration::from_millis(deadline_since_boot.saturating_sub(since_boot()));

        let mut build_failure = None;
        let revoked = OptionFuture::from(run.volumes.as_ref().map(Attachment::revoked));
        self.mark_running(Vec::new());
        let interrupted = tokio::select! {
            biased;
            () = runtime.wait(id) => None,
            () = self.told_to_stop() => Some("stopped".to_owned()),
            () = tokio::time::sleep(time_left) => Some(format!("stopped at its timeout of {timeout}")),
            Some(why) = revoked => Some(format!("stopped: {}", why.detail)),
            why = self.serve_build(&run, &mut build_failure), if build_spec.is_some() => Some(why),
        };

        // Store the reason before stopping the program, so that it survives a restart of the agent.
        if interrupted.is_some() {
            start_mark.interrupted = interrupted;
            if let Err(error) = self.store_mark(&start_mark).await {
                tracing::warn!(instance = %id, %error, "cannot record why it is stopped");
            }
            runtime.stop(id).await;
        }

        let survived_oom_kills = self.status.lock().oom_kills;
        let current_oom_kills = runtime.usage(id).oom_kills;
        let has_lacked_memory = survived_oom_kills > 0 || current_oom_kills > 0;
        let mut exit = runtime.exit(id, survived_oom_kills).await;

        // A builder's exit code tells the user little, so replace it with the most specific known cause.
        let has_failure_code = !exit.is_clean() && exit.code.is_some();
        if has_failure_code && let Some(build_spec) = build_spec {
            let cause = if let Some(why) = start_mark.interrupted.take() {
                why
            } else if run.cache.is_none() {
                // Only a build that was adopted after a restart has no cache.
                AGENT_RESTARTED.to_owned()
            } else if has_lacked_memory {
                format!(
                    "it needed more than its {} of memory; a build gets what its host and quota have left, up to the \
                     agent's --build-memory",
                    build_spec.memory
                )
            } else {
                build_failure.unwrap_or(exit.detail)
            };
            exit.detail = detail(&cause);
        }

        let code = exit.code.map(|code| code.0);
        let (outcome, detail) = match (code, start_mark.interrupted) {
            (None, _) if self.shared.journal.is_new_boot() => {
                (Outcome::Unknown, "its host went down while it ran".to_owned())
            }
            (None, _) => (Outcome::Unknown, exit.detail),
            (Some(_), Some(why)) => (Outcome::Failed, format!("{why}; {}", exit.detail)),
            (Some(0), None) => (Outcome::Succeeded, exit.detail),
            (Some(_), None) => (Outcome::Failed, exit.detail),
        };
        self.log_reason(exit.reason, &detail);
        self.end(RunEnd { outcome, code, detail }).await;
    }
}
