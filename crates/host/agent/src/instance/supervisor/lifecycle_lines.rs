//! The lines that a supervisor adds to the log of its instance, so that a reader sees what happened between the app's
//! own lines. They are written on the host, so they need no server, and include the steps of sleep that no server learns of.

use super::Supervisor;
use holdfast_api::LogEvent;
use holdfast_types::plan::{Change, InstanceSpec, Reason};

impl Supervisor {
    pub(super) fn log(&self, event: LogEvent, text: &str) {
        self.shared.logs.note(self.id, event, text);
    }

    /// Logs a start. This comes before the program runs, so that the line precedes its output.
    pub(super) fn log_start(&self, spec: &InstanceSpec) {
        if self.is_waking() {
            return self.log(LogEvent::Waking, "waking up");
        }
        match spec.release {
            Some(release) => self.log(LogEvent::Starting, &format!("starting release {release}")),
            None => self.log(LogEvent::Starting, "starting"),
        }
    }

    /// Logs that the program is about to get its stop signal.
    pub(super) fn log_stop(&self) {
        if self.must_sleep() {
            self.log(LogEvent::Sleeping, "going to sleep");
        } else {
            self.log(LogEvent::Stopping, "stopping");
        }
    }

    /// Logs why a program has ended, or why it does not serve.
    pub(super) fn log_reason(&self, reason: Reason, detail: &str) {
        let event = match reason {
            Reason::OomKilled => LogEvent::OutOfMemory,
            Reason::HealthTimeout | Reason::HealthLost => LogEvent::Unhealthy,
            Reason::Exited
            | Reason::Killed
            | Reason::Interrupted
            | Reason::GuestPanicked
            | Reason::GuestHung => LogEvent::Exited,
            _ => LogEvent::NotStarted,
        };
        self.log(event, &reason.predicate(detail));
    }

    /// Logs a change that is reported. Starts, stops and exits are logged where they happen, which knows more of them.
    pub(super) fn log_change(&self, change: &Change) {
        match change {
            Change::Ready => self.log(LogEvent::Ready, "ready"),
            Change::Unready { detail } => {
                self.log(LogEvent::Unhealthy, &format!("failed its health check ({detail})"))
            }
            // Its detail says the same.
            Change::Waiting { reason: Reason::VolumeInUse, .. } => self.log_reason(Reason::VolumeInUse, ""),
            Change::Waiting { reason, detail } | Change::Failed { reason, detail } => {
                self.log_reason(*reason, detail)
            }
            Change::Preparing
            | Change::Booting
            | Change::Crashed { .. }
            | Change::Stopped
            | Change::Collected
            | Change::Ended(_)
            | Change::Restarting
            | Change::Finished
            | Change::Wrote(_) => {}
        }
    }
}
