//! Removes the backups of deleted previews from their stores. The domain says which they are.
//!
//! The leader does this, since the volume's node may be offline or removed. A repository is found by its name in the
//! org's store, and never by a URL that a node has reported. Each org has one removal at a time, so a store that hangs
//! holds up no other org. A removal that fails is repeated until it succeeds, also by the next leader.

use super::{
    catalog,
    store_setting::{StoreSettings, decrypt},
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use holdfast_domain::{
    Actor, Command,
    volumes::{Volume, VolumeCommand},
};
use holdfast_restic::Error;
use holdfast_server_core::Core;
use holdfast_types::{Backoff, DurationMs, OrgId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// How often the leader looks for expired backups.
const CHECK_INTERVAL: DurationMs = DurationMs::from_secs(1);
/// How long one attempt may take. The next one goes on with the objects that are left.
const ATTEMPT_TIMEOUT: DurationMs = DurationMs::from_secs(600);
/// The wait after an attempt that failed.
const RETRY: Backoff = Backoff::new(DurationMs::from_secs(1), DurationMs::from_secs(300));

/// When a removal that failed is tried again.
#[derive(Clone, Copy)]
struct Retry {
    at: Instant,
    backoff: Backoff,
}

/// The end of one attempt.
struct Attempt {
    org: OrgId,
    volume: VolumeId,
    result: Result<(), RemovalError>,
}

/// Removes expired backups whenever this server leads, until `stop` is cancelled.
pub async fn run(core: Core, stop: CancellationToken) {
    stop.run_until_cancelled(remove_forever(&core)).await;
}

async fn remove_forever(core: &Core) {
    let mut retries = BTreeMap::<VolumeId, Retry>::new();
    let mut busy = BTreeSet::<OrgId>::new();
    let mut running = FuturesUnordered::new();

    loop {
        for (volume, org) in due(core, &retries) {
            if busy.insert(org) {
                running.push(attempt(core, org, volume));
            }
        }

        let Attempt { org, volume, result } = tokio::select! {
            Some(ended) = running.next() => ended,
            () = sleep(CHECK_INTERVAL.into()) => continue,
        };

        busy.remove(&org);
        let mut backoff = retries.remove(&volume).map_or(RETRY, |retry| retry.backoff);
        if let Err(error) = result {
            tracing::warn!(%volume, %error, "cannot remove the backups of a deleted preview; trying again later");
            let at = Instant::now() + backoff.next_wait();
            retries.insert(volume, Retry { at, backoff });
        }
    }
}

/// The volumes whose backups may be removed now, with their orgs. Those that have failed come last.
fn due(core: &Core, retries: &BTreeMap<VolumeId, Retry>) -> Vec<(VolumeId, OrgId)> {
    if !core.leads() {
        return Vec::new();
    }
    let state = core.state();
    let now = Instant::now();
    let mut due: Vec<(VolumeId, OrgId)> = Vec::new();
    for (id, volume) in state.volumes_with_expired_backups() {
        let is_waiting = retries.get(&id).is_some_and(|retry| retry.at > now);
        if !is_waiting {
            due.push((id, volume.org));
        }
    }
    due.sort_by_key(|(id, _)| retries.get(id).map(|retry| retry.at));
    due
}

async fn attempt(core: &Core, org: OrgId, volume: VolumeId) -> Attempt {
    let result = match timeout(ATTEMPT_TIMEOUT.into(), remove(core, volume)).await {
        Ok(result) => result,
        Err(_) => Err(RemovalError::Timeout),
    };
    Attempt { org, volume, result }
}

/// Why the backups of a deleted preview were not removed.
#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
    /// The backups are still needed, or the log does not take a command.
    #[error("{reason}")]
    NotRecorded {
        /// The answer to the command.
        reason: String,
    },
    /// The state has no such volume.
    #[error("the volume is unknown")]
    UnknownVolume,
    /// The settings of the store cannot be decrypted.
    #[error("{}", .0.detail)]
    Decrypt(Box<holdfast_api::Problem>),
    /// A store that had backups lists none.
    #[error("{url} is empty, although it had backups; its disk may not be mounted")]
    EmptyStore {
        /// The store.
        url: String,
    },
    /// A repository cannot be read.
    #[error("{cause}")]
    Unreadable {
        /// What went wrong, without the store's credentials.
        cause: String,
    },
    /// The attempt took too long.
    #[error("the store did not finish within {ATTEMPT_TIMEOUT}")]
    Timeout,
    /// The store cannot be listed, or does not delete.
    #[error(transparent)]
    Catalog(#[from] catalog::CatalogError),
}

/// Removes the repositories of one volume of a deleted preview, and records that in the log.
///
/// # Errors
/// See [`RemovalError`].
pub async fn remove(core: &Core, id: VolumeId) -> Result<(), RemovalError> {
    // Read before the backups are forgotten: a volume that is gone by then gets no further ones.
    let was_gone = core.state().volumes.get(id).is_some_and(|volume| volume.is_gone());
    submit(core, VolumeCommand::ExpireBackups { volume: id }).await?;

    let state = core.state();
    let volume = state.volumes.get(id).ok_or(RemovalError::UnknownVolume)?;
    let store = decrypt(core, &state, Some(volume.org)).await.map_err(RemovalError::Decrypt)?;
    // The user who set a store that forbids deleting was told that backups stay in it.
    if let Some(store) = store
        && !store.keeps_everything
    {
        let cluster = core.cluster_id();
        let mut removed = remove_from(&store, &cluster, id, volume).await;
        // The shared access key is revoked once each node has its own.
        if removed.is_err() && store.key_of(volume.node).is_some() {
            let (_, variables) = store.for_node(volume.node);
            let with_key_of_node = StoreSettings { variables, ..store.clone() };
            removed = remove_from(&with_key_of_node, &cluster, id, volume).await;
        }
        removed?;
    }

    submit(core, VolumeCommand::RecordRemoval { volume: id, was_gone }).await
}

async fn submit(core: &Core, command: VolumeCommand) -> Result<(), RemovalError> {
    match core.submit(Command::Volume(command), Actor::System, None).await.failure() {
        Some(reason) => Err(RemovalError::NotRecorded { reason }),
        None => Ok(()),
    }
}

/// Removes every repository of a volume. One that cannot be removed does not keep the others.
async fn remove_from(
    store: &StoreSettings,
    cluster: &str,
    id: VolumeId,
    volume: &Volume,
) -> Result<(), RemovalError> {
    let repositories = catalog::repositories(store).await?;
    if repositories.is_empty() && volume.has_unremoved_backups() {
        return Err(RemovalError::EmptyStore { url: store.url.clone() });
    }

    let mut result = Ok(());
    for (name, url) in repositories {
        if name.volume == id {
            let removed = remove_repository(store, cluster, &url).await;
            result = result.and(removed);
        }
    }
    result
}

/// Removes a repository, unless another cluster made its newest backup: after a recovery, that one may still run.
async fn remove_repository(store: &StoreSettings, cluster: &str, url: &str) -> Result<(), RemovalError> {
    match catalog::contents(store, url).await {
        Ok(contents) if !contents.cluster.is_empty() && contents.cluster != cluster => return Ok(()),
        // A repository whose removal was interrupted cannot be opened any more.
        Ok(_) | Err(Error::NoRepository { .. } | Error::WrongPassword { .. }) => {}
        Err(error) if error.is_damage() => {}
        Err(error) => return Err(RemovalError::Unreadable { cause: catalog::redacted(store, &error) }),
    }
    Ok(catalog::remove(store, url).await?)
}
