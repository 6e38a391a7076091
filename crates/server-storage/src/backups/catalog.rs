//! The layout of the cluster's backup store, and what a store holds. Nothing here needs the log.
//!
//! ```text
//! log/<cluster>-<key id>/   backups of one log, its pushed images and its master keys; see `holdfast_backup::Store`
//! volumes/vol_…/            the restic repository of one volume, with its proofs
//! volumes/<node id>/vol_…/  the same, of a node that has its own access key
//! ```
//! Invariant `recovery_changes_no_backup`: a recovered cluster and its volumes have new ids, and so new folders.
//!
//! Errors are texts for users, without the store's credentials.

use crate::backups::store_setting::Store;
use holdfast_api::StoredVolume;
use holdfast_backup::Key;
use holdfast_restic::{Contents, Error, Repository};
use holdfast_store::{Deletion, Location};
use holdfast_types::{
    NodeId,
    volume::{BackupStore, RepositoryName},
};
use tokio::{runtime::Handle, sync::Semaphore, task::spawn_blocking};
use tokio_util::sync::CancellationToken;

/// The folder with the repositories of volumes.
pub(crate) const VOLUMES: &str = "volumes";
const LOGS: &str = "log";

/// One repository is open at a time, since deriving its key takes much memory.
static OPENING: Semaphore = Semaphore::const_new(1);

/// The recovery key of the cluster's store.
pub fn key_of(store: &Store) -> Result<Key, String> {
    let bytes = holdfast_backup::key::bytes_of(store.password.as_bytes());
    bytes.map(Key::new).ok_or_else(|| "a recovery key is 32 bytes in base64".to_owned())
}

/// The folder with the backups of a cluster's log.
pub fn log_folder(cluster: &str, key: &Key) -> String {
    format!("{LOGS}/{cluster}-{}", key.id())
}

/// Opens a store. A directory must exist. Blocks.
pub fn location(store: &Store) -> Result<Location, String> {
    Location::existing(&store.url, || holdfast_store::settings_from(&store.variables))
        .map_err(|error| redacted(store, &error))
}

async fn open(store: &Store) -> Result<Location, String> {
    let store = store.clone();
    spawn_blocking(move || location(&store)).await.map_err(|error| error.to_string())?
}

/// Writes, reads, lists and deletes one object.
pub async fn probe(store: &Store, nonce: u128) -> Result<Deletion, String> {
    open(store).await?.probe(nonce).await.map_err(|error| redacted(store, &error))
}

/// Creates the directory of a store that is one. Nodes do not: to them a missing directory is a disk that is not mounted.
pub async fn create_folder(store: &Store) -> Result<(), String> {
    let Some(dir) = holdfast_store::directory_of(&store.url).map(ToOwned::to_owned) else { return Ok(()) };
    tokio::fs::create_dir_all(dir).await.map_err(|error| format!("cannot create {}: {error}", store.url))
}

async fn folders(store: &Store, location: &Location, folder: &str) -> Result<Vec<String>, String> {
    let listed = location.folders(folder).await;
    listed.map_err(|error| format!("cannot list {}: {}", store.url, redacted(store, &error)))
}

/// The clusters whose logs are in the cluster's store, each with the id of its key.
pub async fn logs(store: &Store) -> Result<Vec<(String, String)>, String> {
    let location = open(store).await?;
    let all = folders(store, &location, LOGS).await?;
    Ok(all.iter().filter_map(|it| it.rsplit_once('-')).map(|(id, key)| (id.into(), key.into())).collect())
}

/// The repositories in a store of volumes with their URLs, oldest first.
pub async fn repositories(store: &Store) -> Result<Vec<(RepositoryName, String)>, String> {
    let location = open(store).await?;
    let mut urls = Vec::new();
    for folder in folders(store, &location, "").await? {
        if folder.parse::<NodeId>().is_ok() {
            let below = folders(store, &location, &folder).await?;
            urls.extend(below.iter().map(|name| format!("{}/{folder}/{name}", store.url)));
        } else {
            urls.push(format!("{}/{folder}", store.url));
        }
    }
    let mut all: Vec<(RepositoryName, String)> =
        urls.into_iter().filter_map(|url| Some((RepositoryName::of(&url)?, url))).collect();
    all.sort_by_key(|(name, _)| (name.volume, name.generation));
    Ok(all)
}

/// Reads a repository with the password of the store, or one of its former ones.
pub async fn contents(store: &Store, url: &str) -> Result<Contents, Error> {
    let cancel = CancellationToken::new();
    let runtime = Handle::current();
    let _when_the_caller_leaves = cancel.clone().drop_guard();
    let turn = OPENING.acquire().await.expect("it is never closed");
    let store = store.clone();
    let url = url.to_owned();
    let work = move || {
        let _turn = turn;
        for password in std::iter::once(&store.password).chain(&store.former_passwords) {
            let password = password.clone();
            let variables = store.variables.clone();
            let access = BackupStore { url: url.clone(), password, variables };
            match Repository::open(&url, &access, runtime.clone(), cancel.clone()) {
                Err(Error::WrongPassword { .. }) => {}
                opened => return opened?.contents(),
            }
        }
        Err(Error::WrongPassword { url })
    };
    spawn_blocking(work).await.unwrap_or(Err(Error::Cancelled))
}

/// Removes a repository that [`repositories`] has listed, with everything in it.
pub(crate) async fn remove(store: &Store, url: &str) -> Result<(), String> {
    let folder = url.strip_prefix(&store.url).and_then(|rest| rest.strip_prefix('/'));
    let folder = folder.ok_or_else(|| format!("{url} is not in {}", store.url))?;
    let location = open(store).await?;
    let removed = location.remove_folder(folder).await;
    removed.map_err(|error| format!("cannot remove {url}: {}", redacted(store, &error)))
}

/// A repository as a row of a list.
pub async fn describe(store: &Store, repository: String) -> StoredVolume {
    let read = contents(store, &repository).await;
    match read {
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
pub fn redacted(store: &Store, error: &dyn std::error::Error) -> String {
    redact(store, holdfast_egress::error_chain(error))
}

/// Removes the secrets of a store from a text.
pub fn redact(store: &Store, text: String) -> String {
    let is_secret = |name: &str| name.contains("KEY") || name.contains("TOKEN");
    let secrets = store.variables.iter().filter(|(name, value)| is_secret(name) && value.len() >= 8);
    secrets.fold(text, |text, (name, value)| text.replace(value, name))
}
