//! When a volume is backed up and verified. Pure: the time is an argument.
//!
//! Only the last attempt is remembered, so any number of missed runs is made up for by one. A time that lies in the
//! future means that the clock was set back; the job is then due, which records a time of the new clock.

use crate::volumes::job_record::{Attempts, Schedule};
use holdfast_types::{Backoff, DurationMs, Timestamp, manifest::BackupPolicy, volume::VolumeReport};

/// The first scheduled backup follows this long after a volume was first used, or after its interval if that is shorter.
const VOLUME_FIRST_BACKUP_DELAY: DurationMs = DurationMs::from_secs(60);
/// The wait for a job that is due.
pub(super) const NOW: DurationMs = DurationMs::from_ms(0);
/// The first and the longest wait after a failed backup or verification. It is never longer than their interval.
pub(super) const VOLUME_BACKUP_RETRY: (DurationMs, DurationMs) =
    (DurationMs::from_secs(10), DurationMs::from_secs(3600));
/// How long a scheduled backup waits for a writer that is not ready.
pub(super) const VOLUME_BACKUP_WRITER_WAIT: DurationMs = DurationMs::from_secs(300);

/// A job that reads or writes a whole volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    Backup,
    Verify,
}

/// What else the schedule depends on.
#[derive(Clone, Copy)]
pub(super) struct ScheduleInput<'a> {
    pub(super) policy: &'a BackupPolicy,
    pub(super) report: &'a VolumeReport,
    /// The URL of the volume's repository, if a store is known.
    pub(super) repository: Option<&'a str>,
    pub(super) now: Timestamp,
}

impl Attempts {
    pub(super) fn complete(&mut self, started: Timestamp) {
        *self = Self { completed: Some(started), failed: None };
    }

    pub(super) fn fail(&mut self, now: Timestamp) {
        self.failed = Some((now, self.failed.map_or(1, |(_, count)| count.saturating_add(1))));
    }

    /// The time until a failed job is repeated.
    fn retry(&self, every: DurationMs, now: Timestamp) -> Option<DurationMs> {
        let (at, count) = self.failed?;
        let (first, longest) = VOLUME_BACKUP_RETRY;
        let wait = Backoff::new(first, longest.min(every)).nth_wait(count.saturating_sub(1));
        Some(remaining(at, wait, now))
    }

    /// Makes a failed job due.
    pub(super) fn retry_at_once(&mut self) {
        if let Some((failed_at, _)) = &mut self.failed {
            *failed_at = Timestamp::ZERO;
        }
    }
}

impl Schedule {
    /// The next job, and the time until it is due.
    pub(super) fn next(&self, facts: ScheduleInput<'_>) -> Option<(Job, DurationMs)> {
        let backup = self.next_backup(facts).map(|wait| (Job::Backup, wait));
        let verify = self.next_verification(facts).map(|wait| (Job::Verify, wait));
        // If both are due, a new backup is verified first: backups that take longer than their interval are always due.
        let is_proof_first = self.has_new_backup(facts.report) && !needs_base_backup(facts.report);
        let order = if is_proof_first { [verify, backup] } else { [backup, verify] };
        order.into_iter().flatten().min_by_key(|(_, wait)| *wait)
    }

    fn has_new_backup(&self, report: &VolumeReport) -> bool {
        report.backups.last().is_some_and(|newest| Some(&newest.id) != self.verified.as_ref())
    }

    fn next_backup(
        &self,
        ScheduleInput { policy, report, repository, now }: ScheduleInput<'_>,
    ) -> Option<DurationMs> {
        let used_since = self.used_since?;
        if let Some(wait) = self.backup.retry(policy.every, now) {
            return Some(wait);
        }
        if needs_base_backup(report) {
            return Some(NOW);
        }
        let Some(newest) = report.backups.last() else {
            return Some(remaining(used_since, VOLUME_FIRST_BACKUP_DELAY.min(policy.every), now));
        };

        let has_moved = repository.is_some_and(|url| url != newest.repository);
        match self.backup.completed {
            Some(last) if !has_moved => Some(remaining(last, policy.every, now)),
            _ => Some(NOW),
        }
    }

    fn next_verification(
        &self,
        ScheduleInput { policy, report, repository, now }: ScheduleInput<'_>,
    ) -> Option<DurationMs> {
        let newest = report.backups.last()?;
        let every = policy.verify_interval();
        if repository.is_some_and(|url| url != newest.repository) {
            return None;
        }
        if let Some(wait) = self.verify.retry(every, now) {
            return Some(wait);
        }

        // This keeps verifications right after backups, however those were delayed.
        let proven = report.backups.iter().rfind(|backup| backup.proof.is_some());
        let is_overdue = proven.is_none_or(|proven| newest.at.since(proven.at) >= every);
        let has_failed = report.verify_failure.is_some() || report.archive.gap.is_some();
        let is_urgent = self.has_new_backup(report) && (is_overdue || has_failed);
        match self.verify.completed {
            Some(last) if !is_urgent => Some(remaining(last, every, now)),
            _ => Some(NOW),
        }
    }
}

/// Archived WAL is of no use without a base backup.
fn needs_base_backup(report: &VolumeReport) -> bool {
    let Some(series) = report.archive.open else { return false };
    let has_base = report.backups.iter().any(|backup| backup.wal.is_some_and(|wal| wal.series == series));
    !has_base
}

/// What is left of a span that began at `since`. Nothing if the clock was set back by more than a correction.
pub(super) fn remaining(since: Timestamp, span: DurationMs, now: Timestamp) -> DurationMs {
    let was_set_back = since.since(now) > span.min(VOLUME_FIRST_BACKUP_DELAY);
    if was_set_back { NOW } else { since.plus(span).since(now) }
}

#[cfg(test)]
mod tests {
    use super::{
        super::retention::tests::{backup, proof},
        *,
    };
    use holdfast_types::volume::Failure;

    const HOUR: u64 = 3600;
    const START: u64 = 1_000_000;

    fn at(second: u64) -> Timestamp {
        Timestamp::from_ms(second * 1000)
    }

    /// A volume whose jobs run as the schedule says.
    struct Model {
        schedule: Schedule,
        report: VolumeReport,
        policy: BackupPolicy,
        repository: &'static str,
        now: u64,
        /// Seconds that each job takes.
        takes: u64,
    }

    impl Model {
        fn new(every: u64, verify_every: Option<u64>) -> Self {
            let policy = BackupPolicy {
                every: DurationMs::from_secs(every),
                keep: 3,
                verify_every: verify_every.map(DurationMs::from_secs),
                ..BackupPolicy::default()
            };
            let schedule = Schedule { used_since: Some(at(START)), ..Schedule::default() };
            Self { schedule, report: VolumeReport::default(), policy, repository: "/r", now: START, takes: 5 }
        }

        /// The next job, and the seconds until it is due.
        fn next(&self) -> Option<(Job, u64)> {
            let policy = &self.policy;
            let report = &self.report;
            let repository = Some(self.repository);
            let next = self.schedule.next(ScheduleInput { policy, report, repository, now: at(self.now) });
            next.map(|(job, wait)| (job, wait.as_ms() / 1000))
        }

        /// Waits for the next jobs and completes them.
        fn run(&mut self, count: usize) -> Vec<(Job, u64)> {
            let one = |_| {
                let (job, wait) = self.next().expect("a job");
                let started = at(self.now + wait);
                self.now += wait + self.takes;
                if job == Job::Backup {
                    let mut made = backup(self.report.backups.len() as u64);
                    made.at = started;
                    made.repository = self.repository.into();
                    self.report.backups.push(made);
                    self.schedule.backup.complete(started);
                } else {
                    let newest = self.report.backups.last_mut().expect("a backup");
                    newest.proof = Some(proof(true));
                    self.report.verify_failure = None;
                    self.schedule.verified = Some(newest.id.clone());
                    self.schedule.verify.complete(started);
                }
                (job, wait)
            };
            (0..count).map(one).collect()
        }
    }

    use Job::{Backup, Verify};

    #[test]
    fn an_unused_volume_is_not_backed_up() {
        let mut model = Model::new(HOUR, None);
        model.schedule.used_since = None;
        assert_eq!(model.next(), None);
    }

    #[test]
    fn the_first_backup_is_soon_and_each_is_verified() {
        let jobs = Model::new(HOUR, None).run(4);
        assert_eq!(jobs, [(Backup, 60), (Verify, 0), (Backup, HOUR - 10), (Verify, 0)]);
        assert_eq!(Model::new(2, None).next(), Some((Backup, 2)));
    }

    #[test]
    fn verifications_follow_their_own_interval() {
        let jobs = |mut model: Model| model.run(7).into_iter().map(|(job, _)| job).collect::<Vec<_>>();
        let rarely = jobs(Model::new(HOUR, Some(3 * HOUR)));
        assert_eq!(rarely, [Backup, Verify, Backup, Backup, Backup, Verify, Backup]);
        let often = jobs(Model::new(3 * HOUR, Some(HOUR)));
        assert_eq!(often, [Backup, Verify, Verify, Verify, Backup, Verify, Verify]);
    }

    #[test]
    fn missed_backups_coalesce_into_one() {
        let mut model = Model::new(HOUR, None);
        model.run(2);
        model.now += 100 * HOUR;
        assert_eq!(model.run(3), [(Backup, 0), (Verify, 0), (Backup, HOUR - 10)]);
    }

    #[test]
    fn a_clock_that_was_set_back_does_not_stop_backups() {
        let mut model = Model::new(HOUR, None);
        model.run(2);
        model.now -= 12;
        assert_eq!(model.next(), Some((Backup, HOUR + 2)), "a correction changes nothing");
        model.now -= 100 * HOUR;
        assert_eq!(model.run(3), [(Backup, 0), (Verify, 0), (Backup, HOUR - 10)]);
        model.schedule.backup.fail(at(model.now + 100 * HOUR));
        assert_eq!(model.next().map(|(_, wait)| wait), Some(0));
    }

    #[test]
    fn slow_backups_do_not_starve_verifications() {
        let mut model = Model { takes: 2 * HOUR, ..Model::new(HOUR, None) };
        assert_eq!(model.run(4), [(Backup, 60), (Verify, 0), (Backup, 0), (Verify, 0)]);
    }

    #[test]
    fn failures_are_retried_with_backoff() {
        let waits = |every| {
            let mut model = Model::new(every, None);
            let fail = |_| {
                model.schedule.backup.fail(at(model.now));
                model.next().expect("a job").1
            };
            (0..100).map(fail).collect::<Vec<_>>()
        };
        let daily = waits(24 * HOUR);
        assert_eq!((&daily[..4], daily[99]), (&[10, 20, 40, 80][..], HOUR));
        assert_eq!(waits(30)[..4], [10, 20, 30, 30]);
    }

    #[test]
    fn bad_backup_is_skipped_and_next_is_verified_immediately() {
        let mut model = Model::new(HOUR, Some(24 * HOUR));
        model.run(3);
        model.schedule.verified = model.report.backups.last().map(|newest| newest.id.clone());
        model.report.verify_failure = Some(Failure { at: at(model.now), error: "bad".into() });
        assert_eq!(model.run(2), [(Backup, HOUR - 5), (Verify, 0)]);
    }

    #[test]
    fn a_new_store_gets_a_backup_at_once() {
        let mut model = Model::new(24 * HOUR, None);
        model.run(2);
        model.repository = "/other";
        assert_eq!(model.next(), Some((Backup, 0)));
        model.schedule.backup.fail(at(model.now));
        model.schedule.verify.completed = None;
        assert_eq!(model.next(), Some((Backup, 10)), "it has nothing to verify");
    }
}
