//! Sends logs to external receivers: syslog and OpenTelemetry.
//!
//! Each receiver has its own task. It reads the stored logs from the last delivered offsets, sends a batch, and stores
//! the new offsets when the receiver has accepted it:
//!
//! ```text
//!  offsets ─▶ collect a batch ─▶ send ─▶ accepted ─▶ store the offsets ─┐
//!     ▲                           └─ failed: wait, send again           │
//!     └─────────────────────────────────────────────────────────────────┘
//! ```
//! Invariants: instances never wait for a receiver, nor do other receivers. Stored lines are delivered at least once. If
//! lines were deleted before they could be delivered, the receiver gets a line about the gap.

mod collect;
mod otlp;
mod receiver;
mod syslog;
#[cfg(test)]
mod tests;

pub use receiver::{Receiver, UnknownReceiver};

use crate::{
    deliver::{
        collect::{Collector, Offsets},
        receiver::Sender,
    },
    lines::Line,
    store::{LOG_SIZE_CHECK_INTERVAL, LogStore},
};
use holdfast_os::{Clock, SystemClock, jittered};
use holdfast_types::{Backoff, DurationMs, InstanceId};
use sha2::{Digest as _, Sha256};
use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

/// How long a receiver of logs may take for a batch.
const LOG_DELIVERY_TIMEOUT: DurationMs = DurationMs::from_secs(60);

/// A line and its instance.
#[derive(Clone, Debug)]
pub struct Entry {
    pub instance: InstanceId,
    pub origin: Arc<crate::store::Origin>,
    pub line: Line,
}

/// The metrics of one receiver.
#[derive(Debug)]
pub struct Delivery {
    pub to: Receiver,
    /// Lines that it has accepted.
    pub lines: AtomicU64,
    /// How often output was removed before it could be delivered.
    pub gaps: AtomicU64,
    /// Lines that it has refused.
    pub refused: AtomicU64,
    /// Since when it accepts nothing, in milliseconds since 1970; 0 if the delivery works.
    pub stalled: AtomicU64,
}

impl Delivery {
    pub fn new(to: Receiver) -> Arc<Self> {
        let [lines, gaps, refused, stalled] = [const { AtomicU64::new(0) }; 4];
        Arc::new(Self { to, lines, gaps, refused, stalled })
    }
}

/// A receiver did not accept a batch.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// Sending it again may succeed.
    #[error("{0}")]
    Temporary(String),
    /// Sending it again would fail too.
    #[error("{0}")]
    Permanent(String),
}

impl SendError {
    fn temporary(error: impl std::fmt::Display) -> Self {
        Self::Temporary(error.to_string())
    }
}

/// Sends the logs of all instances to one receiver, until this future is dropped. The offsets are stored in `dir`.
pub async fn deliver(store: Arc<LogStore>, dir: PathBuf, delivery: Arc<Delivery>) {
    let to = delivery.to.clone();
    let path = dir.join(file_name(&to));
    let mut collector = Collector::new(store, Offsets::read(&path));
    let sender = Sender::new(to.clone());
    let mut backoff = Backoff::link();

    loop {
        // The collector reads files, so it moves to a blocking thread and back.
        let task = tokio::task::spawn_blocking(move || (collector.batch(), collector));
        let Ok((batch, returned_collector)) = task.await else { return };
        collector = returned_collector;
        if batch.entries.is_empty() && batch.offsets.is_none() {
            tokio::time::sleep(LOG_SIZE_CHECK_INTERVAL.into()).await;
            continue;
        }

        // Retry until the receiver accepts the batch. `stalled` holds the time of the first failure, or 0.
        while let Err(error) = send(&sender, &to, &batch.entries, &delivery).await {
            let is_first_failure = delivery.stalled.load(Relaxed) == 0;
            if is_first_failure {
                tracing::warn!(to = %to, %error, "logs cannot be delivered; retrying");
                delivery.stalled.store(SystemClock.now().as_ms(), Relaxed);
            }
            tokio::time::sleep(jittered(backoff.next_wait())).await;
        }
        backoff.reset();
        let was_stalled = delivery.stalled.swap(0, Relaxed) > 0;
        if was_stalled {
            tracing::info!(to = %to, "log delivery resumed");
        }

        delivery.gaps.fetch_add(batch.gaps, Relaxed);
        if let Some(offsets) = batch.offsets {
            if let Err(error) = offsets.write(&path) {
                tracing::warn!(to = %to, %error, "cannot store the cursor; a restart will resend lines");
            }
            collector.offsets = offsets;
        }
    }
}

/// Sends a batch. A batch that is refused is counted and skipped, so that the next ones can be delivered.
/// Returns only temporary errors.
async fn send(
    sender: &Sender,
    to: &Receiver,
    entries: &[Entry],
    delivery: &Delivery,
) -> Result<(), SendError> {
    if entries.is_empty() {
        return Ok(());
    }
    let count = entries.len() as u64;
    let Ok(result) = tokio::time::timeout(Duration::from(LOG_DELIVERY_TIMEOUT), sender.send(entries)).await
    else {
        return Err(SendError::Temporary(format!("no answer within {}", LOG_DELIVERY_TIMEOUT)));
    };

    match result {
        Ok(refused) => {
            delivery.lines.fetch_add(count.saturating_sub(refused), Relaxed);
            delivery.refused.fetch_add(refused, Relaxed);
            Ok(())
        }
        Err(error @ SendError::Temporary(_)) => Err(error),
        Err(SendError::Permanent(error)) => {
            tracing::error!(to = %to, lines = count, %error, "the receiver refused these lines; they are skipped");
            delivery.refused.fetch_add(count, Relaxed);
            Ok(())
        }
    }
}

fn file_name(to: &Receiver) -> String {
    let digest = Sha256::digest(to.to_string());
    format!("{}.json", holdfast_types::hex::encode(&digest[..8]))
}

/// Deletes the offsets of receivers that are not configured any more.
pub fn forget_others(dir: &Path, receivers: &[Receiver]) {
    let known: Vec<String> = receivers.iter().map(file_name).collect();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if !known.iter().any(|name| entry.file_name() == name.as_str()) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}
