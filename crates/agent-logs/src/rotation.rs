//! The tasks that rotate, compress and evict the logs of a host.

use crate::store::{LOG_SIZE_CHECK_INTERVAL, Store, pause};
use holdfast_rt::{Clock, SystemClock};
use holdfast_types::DurationMs;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The interval at which a host evicts logs by age and size.
const LOG_EVICTION_INTERVAL: DurationMs = DurationMs::from_secs(60);

/// Rotates the logs of all instances.
pub async fn rotate(store: Arc<Store>) {
    loop {
        let store = Arc::clone(&store);
        let work = tokio::task::spawn_blocking(move || {
            let rotate = |id| {
                store.rotate(id).unwrap_or_else(|error| {
                    tracing::warn!(instance = %id, %error, "its log cannot be rotated; retrying");
                    false
                })
            };
            store.present().into_iter().map(rotate).fold(false, |all, one| all | one)
        });
        let is_busy = work.await.unwrap_or(false);
        tokio::time::sleep(pause(is_busy).into()).await;
    }
}

/// Compresses logs, and deletes old ones.
pub async fn compress_and_evict(store: Arc<Store>) {
    let mut evicted: Option<Instant> = None;
    loop {
        let is_due = evicted.is_none_or(|at| at.elapsed() >= Duration::from(LOG_EVICTION_INTERVAL));
        let store = Arc::clone(&store);
        let work = tokio::task::spawn_blocking(move || {
            store.compress_rotated();
            if is_due {
                store.compress();
                store.evict(SystemClock.now(), 1);
            }
        });
        if let Err(error) = work.await {
            tracing::error!(%error, "compressing logs has failed");
        }
        if is_due {
            evicted = Some(Instant::now());
        }
        tokio::time::sleep(LOG_SIZE_CHECK_INTERVAL.into()).await;
    }
}
