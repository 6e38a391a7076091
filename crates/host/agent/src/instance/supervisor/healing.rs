//! What each run of an instance gets of the files of the last one.
//!
//! Those files may be why a program does not start: a stale pid file, or a layer that is full. So after a few failures in a
//! row the instance gets a fresh layer with only its data.

use super::Supervisor;
use holdfast_api::LogEvent;
use holdfast_guest::shared::layer::Keep;
use holdfast_types::{NoteKind, plan::InstanceSpec};

/// The layer is reset after so many failures in a row: the crash, and two starts.
const FAILURES_BEFORE_RESET: u32 = 3;

impl Supervisor {
    /// What the next run gets; `None` for a task or a build, which has only one.
    pub(super) fn files_to_keep(&self, spec: &InstanceSpec) -> Option<Keep> {
        if spec.run.is_some() {
            None
        } else if self.must_reset() {
            Some(Keep::Data)
        } else if self.shared.paths.instance(self.id).asleep.exists() {
            Some(Keep::Everything)
        } else {
            Some(Keep::Lasting)
        }
    }

    fn must_reset(&self) -> bool {
        let failures = self.status.lock().failures;
        failures > 0 && failures.is_multiple_of(FAILURES_BEFORE_RESET)
    }

    /// Counts a start that has failed for lack of room, or a run that has ended before it was ready.
    pub(super) fn count_failure(&self) {
        self.status.lock().failures += 1;
    }

    /// Counts the end of a run that was ready. It is the first failure, unless a full layer keeps ending the runs.
    pub(super) fn count_crash(&self) {
        let notes = self.shared.runtime.limit_notes(self.id);
        let mut status = self.status.lock();
        let is_full = notes.iter().any(|note| note.kind == NoteKind::ScratchFull);
        status.failures = if is_full { status.failures + 1 } else { 1 };
    }

    /// Forgets the failures, after a run has ended as it should.
    pub(super) fn forget_failures(&self) {
        self.status.lock().failures = 0;
    }

    /// Tells the reader of the log if this start has reset the layer.
    pub(super) fn log_reset(&self) {
        if self.must_reset() {
            let text = format!(
                "it has failed {FAILURES_BEFORE_RESET} times, so it starts with its image and its data files alone; to see \
                 the other files, run: holdfast layers ls {} --before-reset",
                self.id
            );
            self.log(LogEvent::Starting, &text);
        }
    }
}
