//! The log and the audit journal in a data directory without a running server: positions and failures as text.

use crate::failure::Failure;
use holdfast_api::Code;
use holdfast_log::{Head, wal::OpenError};
use holdfast_server::JournalError;

/// The actor in the journal: the user of this machine.
pub fn actor() -> String {
    format!("user {} of this machine", rustix::process::getuid().as_raw())
}

/// A position of the log for people.
pub fn position(head: &Head) -> String {
    format!("entry {}, event {}, epoch {}", head.index, head.event, head.epoch)
}

/// A log that cannot be read.
pub fn log_failure(error: &OpenError) -> Failure {
    let text = error.to_string();
    match error {
        OpenError::NotCreated { .. } => {
            Failure::new(Code::NotFound, text, "name a server's data directory with --data-dir DIR")
        }
        OpenError::Locked { .. } => {
            let hint = "ask the server that runs there: holdfast cluster fence --server URL";
            Failure::new(Code::Conflict, text, hint)
        }
        _ => Failure::local(text).with_hint("holdfast log verify --data-dir DIR"),
    }
}

/// A journal that cannot be written: then the action is not done.
pub fn journal_failure(error: &JournalError) -> Failure {
    let hint = match error {
        JournalError::Disk(disk) if disk.is_locked() => {
            "a server runs there; ask it: holdfast cluster fence --server URL"
        }
        _ => "repair the disk below audit/: an action that cannot be logged is not done",
    };
    Failure::new(Code::Unavailable, error.to_string(), hint)
}
