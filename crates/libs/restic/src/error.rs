//! Why a call failed. Only [`Error::Damaged`] says that a backup is bad.

use std::{io, path::Path};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Why a call failed. The text is complete, with its causes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The store cannot be reached, or refuses. This says nothing about the backups in it.
    #[error("cannot use the backup store at {url}: {why}")]
    Store {
        /// The repository.
        url: String,
        /// The store's error.
        why: String,
    },
    /// The store has no such repository.
    #[error("there is no backup repository at {url}")]
    NoRepository {
        /// Where it was looked for.
        url: String,
    },
    /// No key of the repository opens with the password.
    #[error("wrong password for the repository {url}; set the password it was created with")]
    WrongPassword {
        /// The repository.
        url: String,
    },
    /// Something is missing from the repository, or is not as it was written.
    #[error("the repository {url} is damaged: {why}")]
    Damaged {
        /// The repository.
        url: String,
        /// What is wrong.
        why: String,
    },
    /// No backup has this id.
    #[error("the repository {url} has no backup {id}")]
    NoBackup {
        /// The repository.
        url: String,
        /// What was asked for.
        id: String,
    },
    /// No backup was named, and a verification has found each one bad.
    #[error("every backup in {url} was found bad; to restore the newest anyway, add --backup latest")]
    AllBad {
        /// The repository.
        url: String,
    },
    /// Several backups have this prefix.
    #[error("several backups in {url} begin with {id}; give more of the id")]
    Ambiguous {
        /// The repository.
        url: String,
        /// The prefix.
        id: String,
    },
    /// Another cluster made the backup.
    #[error(
        "backup {id:.8} was made by cluster {made_by}, and this is cluster {expected}; \
         to restore it anyway, add --foreign"
    )]
    OtherCluster {
        /// The backup.
        id: String,
        /// The cluster that made it.
        made_by: String,
        /// The one that should have.
        expected: String,
    },
    /// Another program works on the repository.
    #[error("the repository {url} is in use: {why}; try again later")]
    Locked {
        /// The repository.
        url: String,
        /// By whom.
        why: String,
    },
    /// The image on this node cannot be read or written.
    #[error("cannot use the image {path}: {why}")]
    Image {
        path: String,
        /// The system error.
        why: String,
    },
    /// The caller cancelled.
    #[error("it was cancelled")]
    Cancelled,
}

impl Error {
    /// Whether the backup is bad, as opposed to out of reach.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. })
    }

    pub(crate) fn store(url: &str, error: &dyn std::error::Error) -> Self {
        let mut why = error.to_string();
        for cause in std::iter::successors(error.source(), |cause| cause.source()) {
            let cause = cause.to_string();
            if !why.contains(&cause) {
                why = format!("{why}: {cause}");
            }
        }
        Self::Store { url: url.into(), why }
    }

    pub(crate) fn image(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Image { path: path.display().to_string(), why: error.to_string() }
    }
}
