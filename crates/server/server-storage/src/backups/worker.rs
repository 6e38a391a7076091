//! Runs the backup steps while this node leads, and records their results.

use super::{Backups, Settings, catalog};
use crate::{
    backups::store_setting,
    images::{ImageStore, PushedImages},
};
use holdfast_api::Problem;
use holdfast_backup::{ArchiveError, Archiver, BackupDestination, Key, Live, Source, VerifyError};
use holdfast_domain::{Actor, BackupNote, Command, state::BackupFailed};
use holdfast_log::Log;
use holdfast_os::{Disk, RealDisk};
use holdfast_server_core::Core;
use holdfast_types::{Backoff, BackupStep, DurationMs, EventId, Timestamp, limits};
use std::{error::Error, path::Path, sync::Arc};

/// The first wait before a step of a backup that failed is tried again; doubles each time.
pub(super) const BACKUP_BACKOFF_MIN: DurationMs = DurationMs::from_secs(1);
/// A step that keeps failing is recorded in the log at this interval.
const BACKUP_FAILURE_REPEAT_INTERVAL: DurationMs = DurationMs::from_secs(3600);
/// A step that fails again after a success is recorded again only after this time.
const BACKUP_FAILURE_MIN_INTERVAL: DurationMs = DurationMs::from_secs(300);
/// Maximum pause after a failed archive step, unless the interval is longer.
const ARCHIVE_BACKOFF_MAX: DurationMs = DurationMs::from_secs(10);

/// Makes the backups of one log.
#[derive(Clone)]
pub(super) struct Worker {
    pub(super) backups: Backups,
    pub(super) core: Core,
    pub(super) source: Arc<dyn Source>,
    pub(super) disk: Arc<dyn Disk>,
    /// The URL of the backups of this log.
    pub(super) place: String,
    pub(super) key: Key,
    /// The cluster's store, if `place` is in it. Then images and master keys are backed up too.
    pub(super) setting: Option<Arc<store_setting::StoreSettings>>,
    /// Those on this server.
    pub(super) images: PushedImages,
    /// Held while images are copied or pruned.
    pub(super) image_lock: Arc<tokio::sync::Mutex<()>>,
}

/// Why the worker cannot use the cluster's backup store.
#[derive(Debug, thiserror::Error)]
pub(super) enum SetupError {
    /// The settings of the store cannot be decrypted.
    #[error("{}", .0.detail)]
    Decrypt(Box<Problem>),
    /// The password of the store is not a recovery key.
    #[error(transparent)]
    Key(#[from] catalog::CatalogError),
}

/// Why a step failed.
#[derive(Debug)]
pub(super) struct StepError {
    /// The reason, for people.
    pub(super) why: String,
    /// Data in the store is damaged: everything must be sent again.
    pub(super) damaged: bool,
}

impl StepError {
    pub(super) fn of(error: &dyn Error) -> Self {
        let mut why = holdfast_egress::error_chain(error);
        // The error code of S3.
        if why.contains("RequestTimeTooSkewed") {
            why.insert_str(0, "a clock is wrong, this machine's or the store's: ");
        }
        Self::new(&why)
    }

    pub(super) fn new(why: &str) -> Self {
        Self { why: why.chars().take(limits::BACKUP_TEXT_CHARS).collect(), damaged: false }
    }
}

impl<E: Error> From<E> for StepError {
    fn from(error: E) -> Self {
        Self::of(&error)
    }
}

/// The pause after this many failures in a row.
pub(super) fn backoff(tries: u32, max: DurationMs) -> DurationMs {
    Backoff::new(BACKUP_BACKOFF_MIN, max).nth_wait(tries.saturating_sub(1))
}

impl Worker {
    /// Creates the backup worker, or returns `None` if backups are off.
    ///
    /// Fails if the settings of the cluster's backup store cannot be decrypted.
    pub(super) async fn new(
        backups: Backups,
        core: Core,
        log: Arc<dyn Log>,
        dir: &Path,
        images: ImageStore,
    ) -> Result<Option<Self>, SetupError> {
        let state = core.state();
        // A cluster that was restored only as a rehearsal makes no backups.
        if state.volumes.is_rehearsal {
            return Ok(None);
        }

        // The cluster's store has priority over the destination on the command line.
        let org = None;
        let setting = store_setting::decrypt(&core, &state, org).await.map_err(SetupError::Decrypt)?;
        let (place, key) = match (&setting, backups.0.settings.destination.clone()) {
            (Some(setting), ignored_destination) => {
                if ignored_destination.is_some() {
                    tracing::warn!(
                        store = setting.url,
                        "--backup-to is ignored: the cluster has a backup store"
                    );
                }
                let key = catalog::key_of(setting)?;
                let folder = catalog::log_folder(&core.cluster_id(), &key);
                (format!("{}/{folder}", setting.url), key)
            }
            (None, Some(destination)) => destination,
            (None, None) => return Ok(None),
        };

        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let source = Arc::new(Live::new(log, Arc::clone(&disk), dir));
        let setting = setting.map(Arc::new);
        let images = PushedImages { store: images, cluster: None };
        Ok(Some(Self {
            backups,
            core,
            source,
            disk,
            place,
            key,
            setting,
            images,
            image_lock: Arc::default(),
        }))
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.backups.0.settings
    }

    /// Runs while this node leads; ends when the log is closed.
    pub(super) async fn run(self) {
        if let Err(error) = holdfast_backup::clear_drill(&*self.disk, &self.settings().scratch) {
            tracing::warn!(%error, "cannot remove the files of an earlier drill");
        }

        self.core.while_leading(|| self.lead(), || self.reset_status()).await;
    }

    async fn lead(&self) {
        tokio::join!(self.archiving(), self.schedule(), self.copying_images());
    }

    fn reset_status(&self) {
        let mut status = self.backups.0.status.lock();
        status.archived = None;
        status.busy = None;
        status.failing.clear();
    }

    pub(super) fn store(&self) -> Result<BackupDestination, StepError> {
        let store = match &self.setting {
            Some(setting) => BackupDestination::from(
                catalog::location(setting).map_err(|error| StepError::new(&error.to_string()))?,
            )
            .within(&catalog::log_folder(&self.core.cluster_id(), &self.key)),
            None => BackupDestination::existing(&self.place)?,
        };
        Ok(match self.settings().rate {
            Some(rate) => store.at_most(rate),
            None => store,
        })
    }

    /// The cluster id.
    pub(super) fn cluster(&self) -> Result<String, StepError> {
        Ok(self.source.entries()?.identity().cluster.clone())
    }

    /// Stores the master keys in the cluster's store, unless they are those in `saved`.
    pub(super) async fn save_master_keys(&self, saved: &mut String) -> Result<(), StepError> {
        if self.setting.is_none() {
            return Ok(());
        }
        // Reads them again if the log needs another.
        let _missing = self.core.key_error().await;
        let text = self.core.keyring()?.export()?;
        if text != *saved {
            holdfast_backup::store_master_keys(&self.store()?, &self.key, &self.core.cluster_id(), &text)
                .await?;
            *saved = text;
        }
        Ok(())
    }

    /// Copies new log entries to the backup store at the configured interval, if there is one. Never returns.
    async fn archiving(&self) {
        let Some(interval) = self.settings().archive else { return std::future::pending().await };
        let mut archiver = None;
        let mut saved_keys = String::new();
        let mut failures = 0;

        loop {
            let started_at = self.core.now();
            let wait = match self.archive(&mut archiver, &mut saved_keys).await {
                Ok(Some(event)) => {
                    self.backups.0.status.lock().archived = Some((event, started_at));
                    self.record_success(BackupStep::Archive).await;
                    failures = 0;
                    interval
                }
                // Nothing can be archived before the first backup exists.
                Ok(None) => interval,
                Err(error) => {
                    // Drop the archiver, so that the next attempt reads its position from the store again.
                    archiver = None;
                    failures += 1;
                    self.record_failure(BackupStep::Archive, &error.why).await;
                    backoff(failures, ARCHIVE_BACKOFF_MAX.max(interval))
                }
            };
            tokio::time::sleep(wait.into()).await;
        }
    }

    /// Archives new entries; returns the last archived event, or none if there is no backup yet.
    async fn archive(
        &self,
        archiver: &mut Option<Archiver>,
        saved_keys: &mut String,
    ) -> Result<Option<EventId>, StepError> {
        if archiver.is_none() {
            let store = self.store()?;
            let key = &self.key;
            match Archiver::start(store, key.clone(), Arc::clone(&self.source)).await {
                Err(ArchiveError::Backup(VerifyError::None { .. })) => return Ok(None),
                started => *archiver = Some(started?),
            }
        }
        self.save_master_keys(saved_keys).await?;
        let archiver = archiver.as_mut().expect("it was begun above");
        Ok(Some(archiver.step().await?.head.event))
    }

    /// Records that a step works again.
    pub(super) async fn record_success(&self, step: BackupStep) {
        self.backups.0.status.lock().failing.remove(&step);
        if self.core.state().backups.is_failing(step) {
            self.note(BackupNote::Recovered { step }).await;
        }
    }

    /// Records a failure: in the status at once, in the log the first time and then at intervals.
    pub(super) async fn record_failure(&self, step: BackupStep, why: &str) {
        let now = self.core.now();
        let why = match &self.setting {
            Some(setting) => StepError::new(&catalog::redact(setting, why.to_owned())).why,
            None => why.to_owned(),
        };
        tracing::error!(step = step.as_str(), %why, "a backup step failed; retrying");
        self.backups.count_failure(step, &why, now);
        if should_record(self.core.state().backups.failed.get(&step), now) {
            self.note(BackupNote::Failed { step, why }).await;
        }
    }

    /// Writes a note to the log; returns whether that certainly worked.
    pub(super) async fn note(&self, note: BackupNote) -> bool {
        let failure = self.core.submit(Command::Backup(note), Actor::System, None).await.failure();
        if let Some(why) = &failure {
            tracing::warn!(why, "the result of a backup was not written to the log");
        }
        failure.is_none()
    }
}

/// Whether a failure should be written to the log again.
fn should_record(last: Option<&BackupFailed>, now: Timestamp) -> bool {
    match last.map(|last| (last.at, last.over)) {
        None => true,
        Some((at, None)) => at.plus(BACKUP_FAILURE_REPEAT_INTERVAL) <= now,
        Some((_, Some(over))) => over.plus(BACKUP_FAILURE_MIN_INTERVAL) <= now,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::scheduler::BACKUP_BACKOFF_MAX;

    #[test]
    fn repeated_failure_does_not_flood_log() {
        let at = Timestamp::from_ms(1_000_000);
        let last = |over| BackupFailed { why: String::new(), at, over };
        assert!(should_record(None, at));
        let ongoing = last(None);
        assert!(!should_record(Some(&ongoing), at.plus(DurationMs::from_secs(3599))));
        assert!(should_record(Some(&ongoing), at.plus(BACKUP_FAILURE_REPEAT_INTERVAL)));
        let over = at.plus(DurationMs::from_secs(10));
        let again = last(Some(over));
        assert!(!should_record(Some(&again), over.plus(DurationMs::from_secs(299))));
        assert!(should_record(Some(&again), over.plus(BACKUP_FAILURE_MIN_INTERVAL)));
    }

    #[test]
    fn backoff_grows_to_limit() {
        let waits: Vec<u64> = (1..=12).map(|tries| backoff(tries, BACKUP_BACKOFF_MAX).as_ms()).collect();
        assert_eq!(waits[..4], [1000, 2000, 4000, 8000]);
        assert_eq!(waits[11], BACKUP_BACKOFF_MAX.as_ms());
        assert_eq!(backoff(u32::MAX, ARCHIVE_BACKOFF_MAX), ARCHIVE_BACKOFF_MAX);
    }
}
