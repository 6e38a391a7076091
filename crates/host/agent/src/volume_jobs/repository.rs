//! Opens the repository of a volume, and works with it in the background.

use super::{
    background::{BACKGROUND, background},
    error::Failed,
    store,
};
use crate::volumes::Volume;
use holdfast_agent_host::blocking::blocking;
use holdfast_restic::{SealedWal, WalChunk};
use holdfast_types::volume::{Backup, BackupStore, RepositoryAccess};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

const GONE: &str = "the repository is gone; mount the store again, or start a new repository with `holdfast volumes backup NAME`";
const NO_PASSWORD: &str = "this node was given no password for the repository: a server must answer, the backup must \
                           still be listed, and the URL must end in the repository's own name, vol_…";

/// An opened repository.
#[derive(Clone)]
pub(crate) struct Repository {
    opened: Arc<holdfast_restic::Repository>,
    store: Arc<BackupStore>,
    /// The ids of the volume's backups in the log.
    recorded: Vec<String>,
}

/// What a repository holds. Any holder of its password can have written that.
pub(super) struct Listing {
    pub(super) url: String,
    pub(super) backups: Vec<Backup>,
    /// The ids of the volume's backups in the log.
    pub(super) recorded: Vec<String>,
}

/// A store that is not mounted looks empty. Only a user may decide that the backups in it are lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenGone {
    Fail,
    StartAgain,
}

type Opened = Result<holdfast_restic::Repository, holdfast_restic::Error>;

impl Repository {
    /// Opens the repository at `url`, or the volume's current repository if `url` is `None`. Calls `open` with each known
    /// password until one works.
    pub(super) async fn open(
        volume: &Arc<Volume>,
        url: Option<&str>,
        open: impl Fn(&str, &BackupStore, Handle, CancellationToken) -> Opened + Send + 'static,
        cancel: &CancellationToken,
    ) -> Result<Self, Failed> {
        let access = store::get(volume).await?;
        let cancel = cancel.clone();
        let passwords = match url {
            Some(url) => passwords_for(&access, url),
            None => vec![access.password.clone()],
        };
        let url = url.unwrap_or(&access.repository).to_owned();

        background(move || {
            let mut failure = Failed::from(NO_PASSWORD);
            for password in passwords {
                let store = BackupStore { url: url.clone(), password, variables: access.variables.clone() };
                let error = match open(&url, &store, BACKGROUND.handle().clone(), cancel.clone()) {
                    Ok(opened) => {
                        opened.expect_backups(&access.recorded);
                        let opened = Arc::new(opened);
                        let store = Arc::new(store);
                        return Ok(Self { opened, store, recorded: access.recorded });
                    }
                    Err(error) => error,
                };

                failure = to_failure(&error, &store);
                // One damaged key file makes a wrong password look like damage, so damage also leads to the next try.
                let may_be_wrong_password =
                    error.is_damage() || matches!(error, holdfast_restic::Error::WrongPassword { .. });
                if !may_be_wrong_password {
                    break;
                }
            }
            Err(failure)
        })
        .await
    }

    /// Opens the volume's own repository, and creates it if it is new.
    pub(crate) async fn open_to_write(
        volume: &Arc<Volume>,
        when_gone: WhenGone,
        cancel: &CancellationToken,
    ) -> Result<Self, Failed> {
        let _one_creates = volume.jobs.opening.lock().await;
        let mut required_url = None;
        if when_gone == WhenGone::Fail {
            required_url = volume.record().report.backups.last().map(|last| last.repository.clone());
        }

        let open = move |url: &str, store: &BackupStore, runtime, cancel| {
            if required_url.as_deref() == Some(url) {
                holdfast_restic::Repository::open(url, store, runtime, cancel).map_err(explain_if_gone)
            } else {
                holdfast_restic::Repository::open_or_init(url, store, runtime, cancel)
            }
        };
        Self::open(volume, None, open, cancel).await
    }

    pub(crate) fn url(&self) -> &str {
        &self.store.url
    }

    /// The repository itself, for work in the [`Self::call`] of another one.
    pub(crate) fn opened(&self) -> &holdfast_restic::Repository {
        &self.opened
    }

    /// Whether new backups of the volume still go here, with these credentials.
    pub(crate) fn is_current(&self, volume: &Volume) -> bool {
        volume.jobs.store.lock().as_ref() == Some(&self.store)
    }

    /// Lists its backups.
    pub(super) async fn list(&self) -> Result<Listing, Failed> {
        let backups = self.call(holdfast_restic::Repository::list).await?;
        Ok(Listing { url: self.store.url.clone(), backups, recorded: self.recorded.clone() })
    }

    /// Compresses and encrypts WAL. The database is not held up meanwhile, so this does not run at the low priority of backups.
    pub(crate) async fn seal_wal(&self, chunk: WalChunk, bytes: Arc<Vec<u8>>) -> SealedWal {
        let opened = Arc::clone(&self.opened);
        blocking(move || opened.seal_wal(chunk, &bytes)).await
    }

    /// Works with it in the background.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&holdfast_restic::Repository) -> Result<T, holdfast_restic::Error> + Send + 'static,
    ) -> Result<T, Failed> {
        let opened = Arc::clone(&self.opened);
        let store = Arc::clone(&self.store);
        background(move || work(&opened).map_err(|error| to_failure(&error, &store))).await
    }
}

/// The passwords that may open the repository at `url`, in the order in which they are tried.
fn passwords_for(access: &RepositoryAccess, url: &str) -> Vec<String> {
    let mut passwords = access.source_passwords.clone();
    if url == access.repository {
        passwords.push(access.password.clone());
    } else if let Some(earlier) = access.earlier.iter().find(|earlier| earlier.url == url) {
        passwords.extend_from_slice(&earlier.passwords);
    }
    passwords
}

/// Tells the user what to do about a repository that had backups and is not there.
fn explain_if_gone(error: holdfast_restic::Error) -> holdfast_restic::Error {
    match error {
        holdfast_restic::Error::NoRepository { url } => {
            holdfast_restic::Error::Store { url, why: GONE.into() }
        }
        error => error,
    }
}

/// Tells damage from other errors, and removes the credentials of the store from the text.
fn to_failure(error: &holdfast_restic::Error, store: &BackupStore) -> Failed {
    let text = store::redact(&error.to_string(), store);
    if error.is_damage() { Failed::Repository(text) } else { Failed::Other(text) }
}
