//! Schedules full backups and restore drills, one at a time.

use super::{
    drill_verification::Verification,
    worker::{StepError, Worker, backoff},
};
use holdfast_backup::{BackupError, Reuse};
use holdfast_domain::{BackupNote, state::Backups};
use holdfast_os::SystemClock;
use holdfast_types::{BackupStep, DurationMs, Timestamp, limits};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// The longest such wait.
pub(super) const BACKUP_BACKOFF_MAX: DurationMs = DurationMs::from_secs(300);

/// The pause after a failed step.
#[derive(Clone, Copy, Debug, Default)]
struct Retry {
    tries: u32,
    until: Timestamp,
}

impl Retry {
    fn record_attempt(&mut self, done: bool, now: Timestamp) {
        *self = if done {
            Self::default()
        } else {
            let tries = self.tries.saturating_add(1);
            Self { tries, until: now.plus(backoff(tries, BACKUP_BACKOFF_MAX)) }
        };
    }
}

/// When the next backup and the next drill are due.
fn due(
    backups: &Backups,
    destination: &str,
    every: DurationMs,
    drill: Option<DurationMs>,
) -> (Timestamp, Option<Timestamp>) {
    // Without a backup in this destination, one is due at once and there is nothing to drill.
    let Some(made) = backups.made.as_ref().filter(|made| made.place == destination) else {
        return (Timestamp::ZERO, None);
    };

    let drill_at = drill.map(|interval| match &backups.drilled {
        Some(drilled) => drilled.at.plus(interval),
        None => Timestamp::ZERO,
    });
    (made.at.plus(every), drill_at)
}

impl Worker {
    /// Runs backups and restore drills whenever they are due or requested. Never returns.
    pub(super) async fn schedule(&self) {
        let mut backup_retry = Retry::default();
        let mut drill_retry = Retry::default();
        let mut reuse = Reuse::Objects;
        let mut is_requested = false;

        loop {
            let settings = self.settings();
            let (backup_due, drill_due) =
                due(&self.core.state().backups, &self.place, settings.every, settings.drill);

            // A requested backup is due at once, and stays due until it succeeds. Failed steps wait for their retry.
            let backup_at =
                if is_requested { backup_retry.until } else { backup_due.max(backup_retry.until) };
            let drill_at = drill_due.map(|due| due.max(drill_retry.until));
            let earlier_drill_at = drill_at.filter(|drill_at| *drill_at < backup_at);

            // The wait is capped, because a due time can be far in the future if the clock was once set ahead.
            let max_wait = settings.every.max(BACKUP_BACKOFF_MAX);
            let next_step_at = earlier_drill_at.unwrap_or(backup_at);
            let wait = next_step_at.since(self.core.now()).min(max_wait);
            let has_new_request = tokio::select! {
                biased;
                () = self.backups.0.requested.notified() => true,
                () = tokio::time::sleep(wait.into()) => false,
            };

            // If the wait has ended for a drill, only the drill runs. A request or a due backup goes on to the backup below.
            if has_new_request {
                is_requested = true;
            } else if earlier_drill_at.is_some() {
                let drill = self.run_step(BackupStep::Drill, self.drill()).await;
                drill_retry.record_attempt(drill.is_ok(), self.core.now());
                continue;
            }

            // If a backup fails verification, the next one uploads everything again instead of reusing objects.
            let backup = self.run_step(BackupStep::Backup, self.make_backup(reuse)).await;
            reuse = match &backup {
                Err(error) if error.damaged => Reuse::Nothing,
                _ => Reuse::Objects,
            };
            backup_retry.record_attempt(backup.is_ok(), self.core.now());

            if backup.is_ok() {
                is_requested = false;
                let pruned = self.run_step(BackupStep::Prune, self.prune()).await;
                tracing::debug!(done = pruned.is_ok(), "pruned old backups");
            }
        }
    }

    /// Runs a step and records its result.
    async fn run_step(
        &self,
        step: BackupStep,
        work: impl Future<Output = Result<Option<BackupNote>, StepError>>,
    ) -> Result<(), StepError> {
        self.backups.0.status.lock().busy = Some(step);
        let result = work.await;
        self.backups.0.status.lock().busy = None;

        match result {
            Ok(Some(note)) => {
                self.backups.0.status.lock().failing.remove(&step);
                if self.note(note).await {
                    Ok(())
                } else {
                    // Without the note in the log it would be repeated at once.
                    Err(StepError::new("completed, but not recorded in the log"))
                }
            }
            Ok(None) => {
                self.record_success(step).await;
                Ok(())
            }
            Err(error) => {
                self.record_failure(step, &error.why).await;
                Err(error)
            }
        }
    }

    /// Backs up the log, the master keys and the images. Returns the note that records the backup in the log.
    async fn make_backup(&self, reuse: Reuse) -> Result<Option<BackupNote>, StepError> {
        let store = self.store()?;
        let newest = holdfast_backup::newest(&store, &self.key, &self.cluster()?).await?;
        let state = self.core.state();

        // If an earlier backup went to this store and the store is empty now, its disk is probably not mounted.
        let previous_backup = state.backups.made.as_ref().filter(|made| made.place == self.place);
        if newest.is_none()
            && let Some(previous_backup) = previous_backup
        {
            let place = &self.place;
            let id = &previous_backup.id;
            return Err(StepError::new(&format!(
                "{place} had the backup {id} and is empty now: is it mounted? To start over, make the first backup by hand: holdfast cluster backup --to {place}"
            )));
        }

        // `save_master_keys` skips keys that equal `saved_keys`. It is empty here, so every backup writes the keys.
        let mut saved_keys = String::new();
        self.save_master_keys(&mut saved_keys).await?;
        let source = Arc::clone(&self.source);
        let backup = match holdfast_backup::backup(&store, &self.key, source, &SystemClock, reuse).await {
            Ok(backup) => backup,
            Err(error @ BackupError::Verify(_)) => {
                return Err(StepError { damaged: true, ..StepError::of(&error) });
            }
            Err(error) => return Err(error.into()),
        };
        tracing::info!(id = %backup.id, event = %backup.head.event, sent = backup.sent.bytes, took = %backup.took, "backed up");

        // The images are saved before the backup is recorded, so that a user who waits for the backup gets them too.
        // A failure to save them is reported separately, and does not fail this backup.
        let _image_lock = self.image_lock.lock().await;
        self.save_images().await;
        Ok(Some(BackupNote::Made {
            id: backup.id.to_string(),
            place: self.place.clone(),
            event: backup.head.event,
        }))
    }

    async fn prune(&self) -> Result<Option<BackupNote>, StepError> {
        if self.setting.as_ref().is_some_and(|setting| setting.keeps_everything) {
            return Ok(None);
        }
        let store = self.store()?;
        let keep = self.settings().keep;
        holdfast_backup::prune(&store, &self.key, &SystemClock, keep, limits::BACKUP_GRACE).await?;
        self.prune_images().await?;
        Ok(None)
    }

    /// Restores the newest backup to the scratch directory and verifies it. Replaying uses its own thread, so that
    /// archiving continues.
    async fn drill(&self) -> Result<Option<BackupNote>, StepError> {
        let worker = self.clone();
        let runtime = Handle::current();
        let stop = CancellationToken::new();
        let _cancel_on_drop = stop.clone().drop_guard();
        let drill = tokio::task::spawn_blocking(move || {
            runtime.block_on(stop.run_until_cancelled(worker.restore_to_scratch()))
        });
        match drill.await? {
            Some(result) => result.map(Some),
            None => Err(StepError::new("it was stopped")),
        }
    }

    async fn restore_to_scratch(&self) -> Result<BackupNote, StepError> {
        let store = self.store()?;
        let settings = self.settings();
        let mut verification = Verification::default();
        let drilled = holdfast_backup::drill(
            &store,
            &self.key,
            Arc::clone(&self.disk),
            &settings.scratch,
            &SystemClock,
            |record| verification.add(record),
        )
        .await?;
        // The hash chain covers all entries before this one.
        self.source.entries()?.seek(&drilled.head)?;
        verification.compare(&self.core)?;
        tracing::info!(from = %drilled.from, event = %drilled.event, took = %drilled.took, "drilled");
        let id = drilled.from.to_string();
        let fingerprint = drilled.fingerprint.to_string();
        Ok(BackupNote::Drilled { id, event: drilled.event, fingerprint })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::worker::BACKUP_BACKOFF_MIN;
    use holdfast_domain::state::{BackupDrilled, BackupMade};
    use holdfast_types::EventId;

    #[test]
    fn due_times_follow_from_log_and_destination() {
        let hour = DurationMs::from_secs(3600);
        let day = DurationMs::from_secs(24 * 3600);
        let at = Timestamp::from_ms(5_000_000);
        let mut backups = Backups::default();
        assert_eq!(due(&backups, "a", hour, Some(day)), (Timestamp::ZERO, None), "there is nothing to drill");
        let made = BackupMade { id: "1".into(), place: "a".into(), event: EventId::new(7), at };
        backups.made = Some(made);
        assert_eq!(due(&backups, "a", hour, Some(day)), (at.plus(hour), Some(Timestamp::ZERO)));
        assert_eq!(due(&backups, "b", hour, Some(day)), (Timestamp::ZERO, None), "another destination");
        assert_eq!(due(&backups, "a", hour, None), (at.plus(hour), None));
        let drilled =
            BackupDrilled { id: "1".into(), event: EventId::new(7), fingerprint: String::new(), at };
        backups.drilled = Some(drilled);
        assert_eq!(due(&backups, "a", hour, Some(day)), (at.plus(hour), Some(at.plus(day))));
    }

    #[test]
    fn failing_step_backs_off() {
        let mut retry = Retry::default();
        let now = Timestamp::from_ms(1000);
        retry.record_attempt(false, now);
        assert_eq!(retry.until, now.plus(BACKUP_BACKOFF_MIN));
        retry.record_attempt(false, now);
        assert!(retry.until > now.plus(BACKUP_BACKOFF_MIN));
        retry.record_attempt(true, now);
        assert_eq!(retry.until, Timestamp::ZERO);
    }
}
