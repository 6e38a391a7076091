//! Schedules full backups and restore drills, one at a time.

use super::{
    drill_verification::Verification,
    worker::{StepError, Worker, backoff},
};
use holdfast_backup::{BackupError, Reuse};
use holdfast_domain::{BackupNote, state::Backups};
use holdfast_rt::SystemClock;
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
    fn after(&mut self, done: bool, now: Timestamp) {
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
    let made = backups.made.as_ref().filter(|made| made.place == destination);
    let backup = made.map_or(Timestamp::ZERO, |made| made.at.plus(every));
    let last = backups.drilled.as_ref().map(|drilled| drilled.at);
    let drill =
        drill.filter(|_| made.is_some()).map(|every| last.map_or(Timestamp::ZERO, |at| at.plus(every)));
    (backup, drill)
}

impl Worker {
    /// Makes backups and drills when they are due.
    pub(super) async fn schedule(&self) {
        let mut backup_retry = Retry::default();
        let mut drill_retry = Retry::default();
        let mut reuse = Reuse::Objects;
        let mut requested = false;
        loop {
            let settings = self.settings();
            let (backup, drill) =
                due(&self.core.state().backups, &self.place, settings.every, settings.drill);
            // A requested backup that failed stays due.
            let backup = if requested { backup_retry.until } else { backup.max(backup_retry.until) };
            let drill = drill.map(|at| at.max(drill_retry.until)).filter(|at| *at < backup);
            // A time that was recorded while the log's clock was ahead must not delay the next backup for long.
            let max_wait = settings.every.max(BACKUP_BACKOFF_MAX);
            let wait = drill.unwrap_or(backup).since(self.core.now()).min(max_wait);
            let now = tokio::select! {
                biased;
                () = self.backups.0.requested.notified() => true,
                () = tokio::time::sleep(wait.into()) => false,
            };
            requested |= now;
            if drill.is_some() && !now {
                let done = self.run_step(BackupStep::Drill, self.drill()).await.is_ok();
                drill_retry.after(done, self.core.now());
                continue;
            }
            let made = self.run_step(BackupStep::Backup, self.make(reuse)).await;
            reuse = match &made {
                Err(error) if error.damaged => Reuse::Nothing,
                _ => Reuse::Objects,
            };
            backup_retry.after(made.is_ok(), self.core.now());
            requested &= made.is_err();
            if made.is_ok() {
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
        self.backups.0.now.lock().busy = Some(step);
        let done = work.await;
        self.backups.0.now.lock().busy = None;
        match done {
            Ok(Some(note)) => {
                self.backups.0.now.lock().failing.remove(&step);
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

    async fn make(&self, reuse: Reuse) -> Result<Option<BackupNote>, StepError> {
        let store = self.store()?;
        let newest = holdfast_backup::newest(&store, &self.key, &self.cluster()?).await?;
        let state = self.core.state();
        let before = state.backups.made.as_ref().filter(|made| made.place == self.place);
        if let (None, Some(before)) = (newest, before) {
            let place = &self.place;
            let id = &before.id;
            return Err(StepError::new(&format!(
                "{place} had the backup {id} and is empty now: is it mounted? To start over, make the first backup by hand: holdfast cluster backup --to {place}"
            )));
        }
        self.save_master_keys(&mut String::new()).await?;
        let source = Arc::clone(&self.source);
        let done = match holdfast_backup::backup(&store, &self.key, source, &SystemClock, reuse).await {
            Err(error @ BackupError::Verify(_)) => {
                return Err(StepError { damaged: true, ..StepError::of(&error) });
            }
            done => done?,
        };
        tracing::info!(id = %done.id, event = %done.head.event, sent = done.sent.bytes, took = %done.took, "backed up");
        // Before the note, so that a backup that was waited for has its images. They fail as a step of their own.
        let _turn = self.image_turn.lock().await;
        self.save_images().await;
        let id = done.id.to_string();
        let place = self.place.clone();
        Ok(Some(BackupNote::Made { id, place, event: done.head.event }))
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
        let work = move || runtime.block_on(stop.run_until_cancelled(worker.restore_to_scratch()));
        match tokio::task::spawn_blocking(work).await? {
            Some(done) => done.map(Some),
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
        retry.after(false, now);
        assert_eq!(retry.until, now.plus(BACKUP_BACKOFF_MIN));
        retry.after(false, now);
        assert!(retry.until > now.plus(BACKUP_BACKOFF_MIN));
        retry.after(true, now);
        assert_eq!(retry.until, Timestamp::ZERO);
    }
}
