//! Why an import fails, and what its client is told.

use holdfast_api::{Code, Problem};
use holdfast_dump::Refusal;
use holdfast_os::OverShare;
use holdfast_types::DurationMs;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("this process is not a database")]
    NoDatabase,
    #[error("another import into this database is running")]
    AlreadyRunning,
    #[error("the node of the database runs {0}")]
    NodeBusy(OverShare),
    #[error("the temporary disk for the dump cannot be made: {0}")]
    Disk(#[from] holdfast_volume_pool::Error),
    #[error("the temporary server for the dump cannot be started: {0}")]
    Start(String),
    #[error("{}; run the import again", crate::runtime::one_off::PREEMPTED)]
    Preempted,
    #[error("a pipe to a program failed: {0}")]
    Pipe(#[from] std::io::Error),
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The text names the step, and has the start of the program's errors.
    #[error("{0}")]
    Program(String),
    #[error("the dump cannot be read to its end: {0}")]
    Unpack(Box<Error>),
    #[error("{0} printed more than an import reads")]
    TooMuchOutput(&'static str),
    #[error("the client has left")]
    ClientLeft,
    #[error("the database has stopped")]
    DatabaseStopped,
    #[error("timed out after {limit} while waiting for {what}")]
    TimedOut { what: &'static str, limit: DurationMs },
    #[error("the dump was loaded, but {0}")]
    Exchange(Box<Error>),
    #[error("the dump was imported, but {0}")]
    AfterExchange(Box<Error>),
}

impl Error {
    pub(super) fn problem(&self) -> Problem {
        let unchanged = format!("{self}. The database is as it was");
        match self {
            Self::NoDatabase => Problem::new(Code::InvalidRequest, self.to_string()).with_hint("holdfast db"),
            Self::AlreadyRunning | Self::NodeBusy(_) => {
                Problem::new(Code::Conflict, unchanged).with_hint("wait for an import to end, and try again")
            }
            Self::Refused(refusal) => Problem::new(Code::VolumeFailed, unchanged).with_hint(refusal.hint()),
            Self::Unpack(_) => Problem::new(Code::VolumeFailed, unchanged)
                .with_hint("make the dump again, with a pg_dump that is no newer than the database"),
            Self::Exchange(_) => Problem::new(Code::UnknownOutcome, self.to_string())
                .with_hint("see which data the database has before you import again: holdfast db shell"),
            Self::AfterExchange(_) => Problem::new(Code::VolumeFailed, self.to_string())
                .with_hint("the next start of the database creates its extensions again"),
            _ => Problem::new(Code::VolumeFailed, unchanged).with_hint(
                "correct that and import again; if space or memory ran out, raise the size or the memory of the database",
            ),
        }
    }
}
