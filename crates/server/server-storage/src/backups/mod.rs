//! Scheduled backups: continuous archiving of the log, full backups, pruning, and restore drills.
//!
//! ```text
//!   authority here ─► a thread of its own, behind all others
//!                       ├─ archiving: every few seconds, what came since
//!                       ├─ images:    with the cluster's store, what was pushed since
//!                       └─ making:    backup ─► prune, and drill, each when it is due by the log
//!   what came of it ─► the log (backup.made, .drilled, .failed, .recovered) and `cluster status`
//! ```
//!
//! Invariants:
//! - Only the leader makes backups. The time of the last one is in the log, so the next leader continues the
//!   schedule. Two leaders at once around a handover waste a little space and nothing else: objects are named by
//!   their content, manifests are never overwritten, and recent backups are not pruned.
//! - Nothing waits for backups: they read committed entries in low-priority threads, and a hanging store does not
//!   block the shutdown.
//! - Failures are visible in the status at once, and in the log the first time and then at intervals.
//! - If a store had a backup and is empty now, no new backup is started: its disk may not be mounted.

pub mod before_upgrade;
pub mod catalog;
mod drill_verification;
pub mod images;
pub mod preview_backups;
mod scheduler;
pub mod store_setting;
mod worker;

use crate::images::ImageStore;
use holdfast_backup::{BackupDestination, Key, OpenStoreError};
use holdfast_domain::State;
use holdfast_log::Log;
use holdfast_os::{Spawner, ThreadSpawner};
use holdfast_server_core::Core;
use holdfast_types::{
    BackupStep, ByteSize, Digest, DurationMs, EventId, Timestamp, limits, registry::Repository,
};
use parking_lot::Mutex;
use scheduler::BACKUP_BACKOFF_MAX;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;
use worker::Worker;

/// The minimum backup interval.
const BACKUP_INTERVAL_MIN: DurationMs = DurationMs::from_secs(1);
/// The pause after the cluster's store could not be decrypted, as without the master key.
const DECRYPT_RETRY: DurationMs = DurationMs::from_secs(5);

/// The backup settings of a server.
#[derive(Clone, Debug)]
pub struct Settings {
    /// A directory or `s3://BUCKET/PREFIX` for the log alone, and the key that encrypts its backups. The cluster's store,
    /// which is set in the log, takes its place.
    pub destination: Option<(String, Key)>,
    /// Interval between backups.
    pub every: DurationMs,
    /// Number of backups to keep.
    pub keep: NonZeroUsize,
    /// Interval between archive steps; none if the log is not archived.
    pub archive: Option<DurationMs>,
    /// Interval between restore drills; none if there are none.
    pub drill: Option<DurationMs>,
    /// Where drills restore to.
    pub scratch: PathBuf,
    /// Maximum bytes per second to and from the store.
    pub rate: Option<ByteSize>,
}

/// Why backup settings are invalid.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The location is invalid.
    #[error(transparent)]
    OpenStore(#[from] OpenStoreError),
    /// The location is too long to be recorded.
    #[error(
        "the location for backups is too long: {length} characters (maximum {})",
        limits::BACKUP_TEXT_CHARS
    )]
    Long { length: usize },
    /// An interval is too short.
    #[error("{what} every {given} is too often (minimum {})", BACKUP_INTERVAL_MIN)]
    Often {
        /// The action.
        what: &'static str,
        /// The interval.
        given: DurationMs,
    },
}

impl Settings {
    /// Validates the settings. A missing directory or an unreachable bucket is not an error here: it is reported in
    /// the status and tried again.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check(&self) -> Result<(), SettingsError> {
        if let Some((url, _)) = &self.destination {
            let length = url.chars().count();
            if length > limits::BACKUP_TEXT_CHARS {
                return Err(SettingsError::Long { length });
            }
            if url.is_empty() || (url.contains("://") && !url.starts_with("file://")) {
                BackupDestination::open(url)?;
            }
        }
        let often = [("a backup", Some(self.every)), ("archiving", self.archive), ("a drill", self.drill)];
        for (what, given) in often {
            if let Some(given) = given.filter(|given| *given < BACKUP_INTERVAL_MIN) {
                return Err(SettingsError::Often { what, given });
            }
        }
        Ok(())
    }
}

/// The state of backups on one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The location of the backups.
    pub place: String,
    /// Everything up to this event was archived at this time; none before the first step, or without archiving.
    pub archived: Option<(EventId, Timestamp)>,
    /// Steps that failed last time, with the reason and the time.
    pub failing: Vec<(BackupStep, String, Timestamp)>,
    /// The current step.
    pub busy: Option<BackupStep>,
}

/// A cheap handle to the backups of a server.
#[derive(Clone)]
pub struct Backups(Arc<BackupState>);

struct BackupState {
    settings: Settings,
    status: Mutex<Status>,
    requested: Notify,
}

/// The state of this process; it is not in the log.
#[derive(Default)]
struct Status {
    /// Where backups go; none while they are off.
    place: Option<String>,
    /// The pushed images that the store is known to have.
    saved_images: BTreeSet<(Repository, Digest)>,
    archived: Option<(EventId, Timestamp)>,
    failing: BTreeMap<BackupStep, (String, Timestamp)>,
    failures: BTreeMap<BackupStep, u64>,
    busy: Option<BackupStep>,
}

impl Backups {
    /// No backup is made before [`Backups::run`] runs.
    pub fn new(settings: Settings) -> Self {
        let place = settings.destination.as_ref().map(|(url, _)| url.clone());
        let status = Mutex::new(Status { place, ..Status::default() });
        Self(Arc::new(BackupState { settings, status, requested: Notify::new() }))
    }

    /// Whether the server was started with a destination.
    pub fn has_destination(&self) -> bool {
        self.0.settings.destination.is_some()
    }

    /// The number of pushed images that are not known to be in the store.
    pub fn unsaved_images(&self, state: &State) -> usize {
        let all = images::all(state);
        let status = self.0.status.lock();
        all.iter().filter(|image| !status.saved_images.contains(*image)).count()
    }

    /// Requests a backup as soon as possible.
    pub fn request(&self) {
        self.0.requested.notify_one();
    }

    /// The current state; none while backups are off.
    pub fn report(&self) -> Option<Report> {
        let status = self.0.status.lock();
        let failing = status.failing.iter().map(|(step, (why, at))| (*step, why.clone(), *at));
        Some(Report {
            place: status.place.clone()?,
            archived: status.archived,
            failing: failing.collect(),
            busy: status.busy,
        })
    }

    /// The number of failures by step since the start of the process.
    pub fn failures(&self) -> BTreeMap<BackupStep, u64> {
        self.0.status.lock().failures.clone()
    }

    fn count_failure(&self, step: BackupStep, why: &str, at: Timestamp) {
        let mut status = self.0.status.lock();
        *status.failures.entry(step).or_default() += 1;
        status.failing.insert(step, (why.to_owned(), at));
    }

    /// Makes backups of the log in `dir` while this node leads, until shutdown. Starts anew when the cluster's store is set.
    pub async fn run(
        self,
        core: Core,
        log: Arc<dyn Log>,
        dir: PathBuf,
        images: ImageStore,
        stop: CancellationToken,
    ) {
        let mut changes = core.relevant_changes();
        loop {
            let setting = core.state().volumes.cluster_store.clone();
            let changed = async {
                while core.state().volumes.cluster_store == setting {
                    if changes.changed().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                }
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = changed => {}
                () = self.work(&core, &log, &dir, &images) => {}
            }
        }
    }

    /// Starts a backup worker, and runs it until this future is dropped.
    ///
    /// If the worker fails, the failure is recorded. The function then returns after a pause, so that the caller can
    /// start a new worker.
    async fn work(&self, core: &Core, log: &Arc<dyn Log>, dir: &Path, images: &ImageStore) {
        let worker = match Worker::new(self.clone(), core.clone(), log.clone(), dir, images.clone()).await {
            Ok(Some(worker)) => worker,
            // Backups are turned off.
            Ok(None) => return std::future::pending().await,
            Err(error) => {
                let store_url = core.state().volumes.cluster_store.as_ref().map(|store| store.url.clone());
                self.0.status.lock().place = store_url;
                self.count_failure(BackupStep::Backup, &error.to_string(), core.now());
                tokio::time::sleep(DECRYPT_RETRY.into()).await;
                return;
            }
        };

        self.reset_status(&worker.place);
        let stop = CancellationToken::new();
        let _stop_when_dropped = stop.clone().drop_guard();
        let why = match spawn_thread(worker, stop) {
            Ok(ended) => match ended.await {
                Ok(()) => "the task ended unexpectedly".to_owned(),
                Err(_) => "the task panicked".to_owned(),
            },
            Err(error) => error.to_string(),
        };

        tracing::error!(%why, "the backup task has stopped; it restarts shortly");
        self.count_failure(BackupStep::Backup, &why, core.now());
        tokio::time::sleep(BACKUP_BACKOFF_MAX.into()).await;
    }

    /// Forgets all but the counters.
    fn reset_status(&self, place: &str) {
        let mut status = self.0.status.lock();
        let failures = std::mem::take(&mut status.failures);
        *status = Status { place: Some(place.to_owned()), failures, ..Status::default() };
    }
}

/// Runs a worker in a thread with its own runtime and returns a receiver for its end. The thread is not joined: a
/// store may never answer.
fn spawn_thread(worker: Worker, stop: CancellationToken) -> std::io::Result<oneshot::Receiver<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, ended) = oneshot::channel();
    ThreadSpawner.spawn(
        "backups",
        Box::new(move || {
            holdfast_os::lower_priority();
            holdfast_os::block_on(&runtime, stop.run_until_cancelled(worker.run()));
            runtime.shutdown_background();
            let _receiver_gone = sender.send(());
        }),
    )?;
    Ok(ended)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    fn settings(destination: &str) -> Settings {
        Settings {
            destination: Some((destination.into(), Key::new([1; 32]))),
            every: limits::BACKUP_INTERVAL,
            keep: NonZeroUsize::MIN,
            archive: None,
            drill: None,
            scratch: PathBuf::new(),
            rate: None,
        }
    }

    #[test]
    fn distinguishes_invalid_settings_from_unreachable_store() {
        settings("/nowhere/at/all").check().expect("a disk that is not mounted is no mistake");
        for (destination, expected) in
            [("ftp://host/x", "unknown scheme"), ("s3://", "no bucket"), ("", "empty destination")]
        {
            let error = settings(destination).check().expect_err(destination).to_string();
            assert_wording!(expected, error);
        }
        let error = settings(&"x".repeat(500)).check().expect_err("too long").to_string();
        assert!(error.contains("500 characters"), "{error}");
        let often = Settings { drill: Some(DurationMs::from_ms(10)), ..settings("/x") };
        let error = often.check().expect_err("too often").to_string();
        assert_wording!("drills too often", error);
        assert!(error.contains("10ms"), "{error}");
    }
}
