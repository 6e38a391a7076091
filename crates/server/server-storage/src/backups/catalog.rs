//! The layout of the cluster's backup store, and what a store holds. Nothing here needs the log.
//!
//! ```text
//! log/<cluster>-<key id>/   backups of one log, its pushed images and its master keys; see `holdfast_backup::BackupDestination`
//! volumes/vol_…/            the restic repository of one volume, with its proofs
//! volumes/<node id>/vol_…/  the same, of a node that has its own access key
//! ```
//! Invariant `recovery_changes_no_backup`: a recovered cluster and its volumes have new ids, and so new folders.
//!
//! Errors are shown to users, and never contain the store's credentials.

use crate::backups::store_setting::StoreSettings;
use holdfast_api::StoredVolume;
use holdfast_backup::Key;
use holdfast_backup_store::{Deletion, Location};
use holdfast_restic::{Contents, Error, Repository};
use holdfast_types::{
    NodeId,
    volume::{BackupStore, RepositoryName},
};
use tokio::{
    runtime::Handle,
    sync::Semaphore,
    task::{JoinError, spawn_blocking},
};
use tokio_util::sync::CancellationToken;

/// The folder with the repositories of volumes.
pub(crate) const VOLUMES: &str = "volumes";
const LOGS: &str = "log";

/// One repository is open at a time, since deriving its key takes much memory.
static OPENING: Semaphore = Semaphore::const_new(1);

/// Why a store cannot be used. Each `cause` is a text from which the store's credentials were removed.
#[derive(Debug, thiserror::Error)]
pub enum CatalogError {
    /// The password of the cluster's store is not a key.
    #[error("a recovery key is 32 bytes in base64")]
    InvalidKey,
    /// The URL or the variables are wrong, or the directory is missing.
    #[error("{cause}")]
    Open {
        /// What went wrong.
        cause: String,
    },
    /// The task that opens the store has panicked, or was cancelled.
    #[error("{0}")]
    Task(JoinError),
    /// The store does not take, return or list an object.
    #[error("{cause}")]
    Probe {
        /// What went wrong.
        cause: String,
    },
    /// The directory of the store cannot be created.
    #[error("cannot create {url}: {error}")]
    Create {
        /// The store.
        url: String,
        /// What went wrong.
        error: std::io::Error,
    },
    /// A folder cannot be listed.
    #[error("cannot list {url}: {cause}")]
    List {
        /// The store.
        url: String,
        /// What went wrong.
        cause: String,
    },
    /// A repository is not below the URL of the store.
    #[error("{repository} is not in {url}")]
    Outside {
        /// The URL of the repository.
        repository: String,
        /// The store.
        url: String,
    },
    /// A repository cannot be removed.
    #[error("cannot remove {repository}: {cause}")]
    Remove {
        /// The URL of the repository.
        repository: String,
        /// What went wrong.
        cause: String,
    },
}

/// The recovery key of the cluster's store.
pub fn key_of(store: &StoreSettings) -> Result<Key, CatalogError> {
    let bytes = holdfast_backup::key::bytes_of(store.password.as_bytes());
    bytes.map(Key::new).ok_or(CatalogError::InvalidKey)
}

/// The folder with the backups of a cluster's log.
pub fn log_folder(cluster: &str, key: &Key) -> String {
    format!("{LOGS}/{cluster}-{}", key.id())
}

/// Opens a store. A directory must exist. Blocks.
pub fn location(store: &StoreSettings) -> Result<Location, CatalogError> {
    Location::existing(&store.url, || holdfast_backup_store::settings_from(&store.variables))
        .map_err(|error| CatalogError::Open { cause: redacted(store, &error) })
}

async fn open(store: &StoreSettings) -> Result<Location, CatalogError> {
    let store = store.clone();
    spawn_blocking(move || location(&store)).await.map_err(CatalogError::Task)?
}

/// Writes, reads, lists and deletes one object.
pub async fn probe(store: &StoreSettings, nonce: u128) -> Result<Deletion, CatalogError> {
    let location = open(store).await?;
    location.probe(nonce).await.map_err(|error| CatalogError::Probe { cause: redacted(store, &error) })
}

/// Creates the directory of a store that is one. Nodes do not: to them a missing directory is a disk that is not mounted.
pub async fn create_folder(store: &StoreSettings) -> Result<(), CatalogError> {
    let Some(dir) = holdfast_backup_store::directory_of(&store.url).map(ToOwned::to_owned) else {
        return Ok(());
    };
    tokio::fs::create_dir_all(dir)
        .await
        .map_err(|error| CatalogError::Create { url: store.url.clone(), error })
}

async fn folders(
    store: &StoreSettings,
    location: &Location,
    folder: &str,
) -> Result<Vec<String>, CatalogError> {
    let listed = location.folders(folder).await;
    listed.map_err(|error| CatalogError::List { url: store.url.clone(), cause: redacted(store, &error) })
}

/// The clusters whose logs are in the cluster's store, each with the id of its key.
pub async fn logs(store: &StoreSettings) -> Result<Vec<(String, String)>, CatalogError> {
    let location = open(store).await?;
    let mut logs = Vec::new();
    for folder in folders(store, &location, LOGS).await? {
        if let Some((cluster, key_id)) = folder.rsplit_once('-') {
            logs.push((cluster.to_owned(), key_id.to_owned()));
        }
    }
    Ok(logs)
}

/// The repositories in a store of volumes with their URLs, oldest first.
pub async fn repositories(store: &StoreSettings) -> Result<Vec<(RepositoryName, String)>, CatalogError> {
    let location = open(store).await?;
    let mut urls = Vec::new();
    for folder in folders(store, &location, "").await? {
        if folder.parse::<NodeId>().is_ok() {
            let subfolders = folders(store, &location, &folder).await?;
            urls.extend(subfolders.iter().map(|name| format!("{}/{folder}/{name}", store.url)));
        } else {
            urls.push(format!("{}/{folder}", store.url));
        }
    }

    let mut repositories = Vec::new();
    for url in urls {
        if let Some(name) = RepositoryName::of(&url) {
            repositories.push((name, url));
        }
    }
    repositories.sort_by_key(|(name, _)| (name.volume, name.generation));
    Ok(repositories)
}

/// Reads a repository with the password of the store, or one of its former ones.
pub async fn contents(store: &StoreSettings, url: &str) -> Result<Contents, Error> {
    let cancel = CancellationToken::new();
    let runtime = Handle::current();
    let _when_the_caller_leaves = cancel.clone().drop_guard();
    let turn = OPENING.acquire().await.expect("it is never closed");

    let store = store.clone();
    let url = url.to_owned();
    let reading = spawn_blocking(move || {
        let _turn = turn;
        read_contents(&store, url, &runtime, &cancel)
    });
    reading.await.unwrap_or(Err(Error::Cancelled))
}

fn read_contents(
    store: &StoreSettings,
    url: String,
    runtime: &Handle,
    cancel: &CancellationToken,
) -> Result<Contents, Error> {
    for password in std::iter::once(&store.password).chain(&store.former_passwords) {
        let access =
            BackupStore { url: url.clone(), password: password.clone(), variables: store.variables.clone() };
        match Repository::open(&url, &access, runtime.clone(), cancel.clone()) {
            Ok(repository) => return repository.contents(),
            Err(Error::WrongPassword { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Err(Error::WrongPassword { url })
}

/// Removes a repository that [`repositories`] has listed, with everything in it.
pub(crate) async fn remove(store: &StoreSettings, url: &str) -> Result<(), CatalogError> {
    let Some(folder) = url.strip_prefix(&store.url).and_then(|rest| rest.strip_prefix('/')) else {
        return Err(CatalogError::Outside { repository: url.to_owned(), url: store.url.clone() });
    };

    let location = open(store).await?;
    let removed = location.remove_folder(folder).await;
    removed
        .map_err(|error| CatalogError::Remove { repository: url.to_owned(), cause: redacted(store, &error) })
}

/// A repository as a row of a list.
pub async fn describe(store: &StoreSettings, repository: String) -> StoredVolume {
    match contents(store, &repository).await {
        Ok(Contents { label, backups, damaged, .. }) => StoredVolume {
            label,
            repository,
            backups: backups.len(),
            size: backups.last().map(|backup| backup.size),
            newest: backups.last().map(|backup| backup.at),
            proven: backups.iter().rfind(|backup| backup.proof.is_some()).map(|backup| backup.at),
            error: (damaged > 0).then(|| format!("{damaged} of its snapshots are damaged")),
        },
        Err(error) => {
            StoredVolume { repository, error: Some(redacted(store, &error)), ..StoredVolume::default() }
        }
    }
}

/// An error with its causes. Some S3 servers repeat credentials in their answers.
pub fn redacted(store: &StoreSettings, error: &dyn std::error::Error) -> String {
    redact(store, holdfast_egress::error_chain(error))
}

/// Removes the secrets of a store from a text.
pub fn redact(store: &StoreSettings, mut text: String) -> String {
    for (name, value) in &store.variables {
        let is_secret = name.contains("KEY") || name.contains("TOKEN");
        if is_secret && value.len() >= 8 {
            text = text.replace(value, name);
        }
    }
    text
}
