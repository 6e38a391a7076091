//! Why a job has failed, and what that says about the backup.

use crate::volumes::{FreezeError, RecordError, error_text, snapshots::SnapshotError};
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{database::WalEnd, volume::Failure};

/// Why a job failed, for users.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failed {
    /// The repository is damaged.
    #[error("{0}")]
    Repository(String),
    /// The backup was restored, but its content is of no use.
    #[error("{0}")]
    Content(String),
    /// The archived WAL is good only up to this end.
    #[error("{1}")]
    Wal(WalEnd, String),
    /// This says nothing about any backup.
    #[error("{0}")]
    Other(String),
}

impl Failed {
    /// The text for a report.
    pub(crate) fn text(&self) -> String {
        error_text(self)
    }

    pub(crate) fn report(&self) -> Failure {
        Failure { at: SystemClock.now(), error: self.text() }
    }
}

impl From<String> for Failed {
    fn from(text: String) -> Self {
        Self::Other(text)
    }
}

impl From<&str> for Failed {
    fn from(text: &str) -> Self {
        Self::Other(text.into())
    }
}

impl From<holdfast_volume_pool::Error> for Failed {
    fn from(error: holdfast_volume_pool::Error) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<RecordError> for Failed {
    fn from(error: RecordError) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<SnapshotError> for Failed {
    fn from(error: SnapshotError) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<FreezeError> for Failed {
    fn from(error: FreezeError) -> Self {
        Self::Other(error.to_string())
    }
}
