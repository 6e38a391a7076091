//! Which backups a policy keeps. Agents apply it to a volume, and servers to the volumes that had its name before.
//!
//! No clock is read. As in restic, a rule counts the hours, days, weeks or months that have a backup, in the order in which
//! the backups were made. So a pause expires nothing, and a backup with a wrong date displaces one for each rule at most.
//!
//! A new policy never shortens the history as a side effect: only a lower count that a user has written does that.

use crate::{limits, manifest::BackupPolicy, volume::Backup};
use jiff::civil::DateTime;
use std::collections::BTreeSet;

/// The least and the most manual backups that are kept. In between it is `keep`.
const MANUAL_BACKUPS: (u32, u32) = (16, 100);
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The period of each of [`BackupPolicy::counts`]. The rule for the newest backups has none.
const RULE_PERIODS_MS: [u64; 5] = [0, HOUR_MS, DAY_MS, 7 * DAY_MS, 30 * DAY_MS];
/// The most scheduled backups that a policy keeps with what it has inherited. The rest of a report is for manual ones.
const INHERITED_BACKUPS_MAX: u32 = 2 * limits::VOLUME_BACKUPS - 2 * MANUAL_BACKUPS.1;

/// Names the period of a time by its year and its number in that year.
type Period = fn(DateTime) -> (i16, i16);

/// Hours, days, weeks that begin on Monday, and months.
const PERIODS: [Period; 4] = [
    |time| (time.year(), time.day_of_year() * 24 + i16::from(time.hour())),
    |time| (time.year(), time.day_of_year()),
    |time| (time.iso_week_date().year(), time.iso_week_date().week().into()),
    |time| (time.year(), time.month().into()),
];

impl BackupPolicy {
    /// The counts of a `backup` that has no `keep` key. They reach back a day, a week and months at any interval.
    pub const DEFAULT_COUNTS: [u32; 5] = [12, 24, 7, 4, 6];
    /// The most manual backups that any policy keeps.
    pub const MANUAL_MAX: usize = MANUAL_BACKUPS.1 as usize;

    /// `keep`, `keep_hourly`, `keep_daily`, `keep_weekly` and `keep_monthly`.
    pub fn counts(&self) -> [u32; 5] {
        [Some(self.keep), self.keep_hourly, self.keep_daily, self.keep_weekly, self.keep_monthly]
            .map(Option::unwrap_or_default)
    }

    /// This policy, as a user has written it in place of `old`. The rules that it leaves out keep the history of `old`.
    pub fn edited_from(&self, old: &Self) -> Self {
        if self.counts() == Self::DEFAULT_COUNTS {
            return self.extended_to(old);
        }
        let keep = Some(self.keep).filter(|count| *count > 0);
        let rules = [keep, self.keep_hourly, self.keep_daily, self.keep_weekly, self.keep_monthly];
        self.inherit(old, rules.map(|count| count.is_some()))
    }

    /// This policy, with counts that are high enough to keep all the history of `old`.
    pub fn extended_to(&self, old: &Self) -> Self {
        self.inherit(old, [false; 5])
    }

    /// A policy that keeps the manual ones of these backups, and reaches as far back as the others.
    pub fn implied_by(all: &[Backup], manual: &BTreeSet<String>) -> Self {
        let (manual, scheduled): (Vec<&Backup>, Vec<&Backup>) =
            all.iter().partition(|backup| manual.contains(&backup.id));
        let [.., month_of] = PERIODS;
        let months: BTreeSet<_> = scheduled.iter().map(|backup| month_of(backup.at.in_utc())).collect();

        let manual_count = u32::try_from(manual.len()).unwrap_or(u32::MAX);
        Self {
            every: crate::DurationMs::from_ms(DAY_MS),
            keep: if manual_count > MANUAL_BACKUPS.0 { manual_count } else { 0 },
            keep_monthly: u32::try_from(months.len()).ok(),
            ..Self::default()
        }
    }

    /// Whether it would delete history that `old` keeps.
    pub fn keeps_less_than(&self, old: &Self) -> bool {
        self.extended_to(old).counts() != self.counts()
    }

    /// Raises the counts that are not fixed, until they reach as far back as each rule of `old`, and as densely.
    fn inherit(&self, old: &Self, is_fixed: [bool; 5]) -> Self {
        let mut counts = self.counts();
        for (old_rule, old_count) in old.counts().into_iter().enumerate() {
            let old_step = old.step_ms(old_rule);
            let reach = old_step.saturating_mul(old_count.into());
            if is_fixed[old_rule] && self.step_ms(old_rule) >= old_step {
                continue;
            }

            // With more frequent backups the same count covers less time, so a rule with a longer period takes over.
            for (rule, count) in counts.iter_mut().enumerate().skip(old_rule) {
                let step = self.step_ms(rule);
                if step.saturating_mul((*count).into()) >= reach {
                    break;
                }
                let is_last = rule + 1 == RULE_PERIODS_MS.len();
                if !is_fixed[rule] && (step >= old_step || is_last) {
                    // The present period of a longer rule has only begun.
                    let begun = u64::from(rule > old_rule && step > old_step);
                    *count = u32::try_from(reach.div_ceil(step) + begun).unwrap_or(u32::MAX);
                    break;
                }
            }
        }
        self.with_raised_counts(counts)
    }

    /// Takes on higher counts within the limit. The rules that reach furthest back come first.
    fn with_raised_counts(&self, wanted: [u32; 5]) -> Self {
        let mut counts = self.counts();
        let mut room = INHERITED_BACKUPS_MAX.saturating_sub(counts.iter().sum());
        for (count, wanted) in counts.iter_mut().zip(wanted).rev() {
            let more = wanted.saturating_sub(*count).min(room);
            *count += more;
            room -= more;
        }

        let [keep_hourly, keep_daily, keep_weekly, keep_monthly] =
            [counts[1], counts[2], counts[3], counts[4]].map(|count| Some(count).filter(|count| *count > 0));
        Self { keep: counts[0], keep_hourly, keep_daily, keep_weekly, keep_monthly, ..self.clone() }
    }

    /// The time between two backups that a rule keeps.
    fn step_ms(&self, rule: usize) -> u64 {
        RULE_PERIODS_MS[rule].max(self.every.as_ms()).max(1)
    }

    fn keep_manual(&self) -> u32 {
        self.keep.clamp(MANUAL_BACKUPS.0, MANUAL_BACKUPS.1)
    }

    /// How far back from its newest backup a database keeps its WAL: as far as `keep`, `keep_hourly` and
    /// `keep_daily` reach.
    pub fn wal_span(&self) -> crate::DurationMs {
        let newest = self.every.as_ms().saturating_mul(self.keep.into());
        let hourly = HOUR_MS * u64::from(self.keep_hourly.unwrap_or(0));
        let daily = DAY_MS * u64::from(self.keep_daily.unwrap_or(0));
        crate::DurationMs::from_ms(newest.max(hourly).max(daily))
    }

    /// What it keeps, for people: `3 newest, 7 daily, 16 manual`.
    pub fn retention(&self) -> String {
        let counts = self.counts().into_iter().chain([self.keep_manual()]);
        let rules = counts
            .zip(["newest", "hourly", "daily", "weekly", "monthly", "manual"])
            .filter(|(count, _)| *count > 0);
        rules.map(|(count, rule)| format!("{count} {rule}")).collect::<Vec<_>>().join(", ")
    }
}

/// The backups that are not kept, of `all` in the order in which they were made. `manual` has the ids of those that
/// users asked for. The newest one and the newest proven one never expire.
pub fn expired_backups<'a>(
    all: &[&'a Backup],
    policy: Option<&BackupPolicy>,
    manual: &BTreeSet<String>,
) -> Vec<&'a Backup> {
    let newest_first: Vec<&Backup> = all.iter().rev().copied().collect();

    let mut kept: Vec<&Backup> = Vec::new();
    kept.extend(newest_first.iter().copied().find(|backup| backup.proof.is_some()));
    match policy {
        Some(policy) => kept.extend(kept_by_policy(&newest_first, policy, manual)),
        None => kept.extend(newest_first.iter().copied().take(limits::VOLUME_BACKUPS as usize)),
    }

    let kept_ids: BTreeSet<&str> = kept.into_iter().map(|backup| backup.id.as_str()).collect();
    all.iter().copied().filter(|backup| !kept_ids.contains(backup.id.as_str())).collect()
}

/// The backups that the rules of a policy keep. A backup that several rules keep is listed several times.
fn kept_by_policy<'a>(
    newest_first: &[&'a Backup],
    policy: &BackupPolicy,
    manual_ids: &BTreeSet<String>,
) -> Vec<&'a Backup> {
    let (manual, scheduled): (Vec<&Backup>, Vec<&Backup>) =
        newest_first.iter().copied().partition(|backup| manual_ids.contains(&backup.id));
    let [keep_newest, keep_by_period @ ..] = policy.counts();

    let mut kept = Vec::new();
    // A proof without the app's command does not replace one with it.
    if !policy.verify.is_empty() {
        kept.extend(
            newest_first.iter().copied().find(|backup| backup.proof.is_some_and(|proof| proof.with_command)),
        );
    }
    kept.extend(manual.into_iter().take(policy.keep_manual() as usize));
    kept.extend(scheduled.iter().copied().take(keep_newest.max(1) as usize));

    for (count, period_of) in keep_by_period.into_iter().zip(PERIODS) {
        let mut periods = BTreeSet::new();
        let newest_of_each_period =
            scheduled.iter().copied().filter(|backup| periods.insert(period_of(backup.at.in_utc())));
        kept.extend(newest_of_each_period.take(count as usize));
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ByteSize, Digest, DurationMs, Timestamp};

    /// The day of 2024-01-01, which is a Monday.
    const START_DAY: u64 = 19_723;

    /// The backups of a volume, pruned after each one.
    #[derive(Default)]
    struct History {
        all: Vec<Backup>,
        manual: BTreeSet<String>,
        made: u32,
    }

    impl History {
        fn back_up(&mut self, day: u64, hour: u64) {
            let policy = BackupPolicy {
                keep: 2,
                keep_daily: Some(3),
                keep_weekly: Some(3),
                keep_monthly: Some(3),
                ..BackupPolicy::default()
            };
            self.back_up_at(Timestamp::from_ms(day * DAY_MS + hour * HOUR_MS), &policy);
        }

        fn back_up_at(&mut self, at: Timestamp, policy: &BackupPolicy) {
            self.made += 1;
            self.all.push(Backup {
                wal: None,
                id: self.made.to_string(),
                repository: String::new(),
                at,
                size: ByteSize::default(),
                added: ByteSize::default(),
                took: DurationMs::default(),
                content: Digest::from_sha256([0; 32]),
                proof: None,
            });
            let all: Vec<&Backup> = self.all.iter().collect();
            let expired: Vec<Backup> =
                expired_backups(&all, Some(policy), &self.manual).into_iter().cloned().collect();
            self.all.retain(|it| !expired.contains(it));
        }

        /// Two backups a day until 9 April.
        fn until_april() -> Self {
            let mut history = Self::default();
            for day in START_DAY..START_DAY + 100 {
                history.back_up(day, 1);
                history.back_up(day, 13);
            }
            history
        }

        fn dates(&self) -> Vec<String> {
            let scheduled = self.all.iter().filter(|it| !self.manual.contains(&it.id));
            scheduled.map(|it| it.at.to_string()[5..13].to_owned()).collect()
        }
    }

    #[test]
    fn keeps_the_last_backup_of_days_weeks_and_months() {
        let kept = ["02-29T13", "03-31T13", "04-07T13", "04-08T13", "04-09T01", "04-09T13"];
        assert_eq!(History::until_april().dates(), kept);
    }

    #[test]
    fn frequent_backups_thin_out_to_hours_and_days() {
        let policy =
            BackupPolicy { keep: 2, keep_hourly: Some(3), keep_daily: Some(2), ..BackupPolicy::default() };
        let mut history = History::default();
        for minute in (0..30 * 60).step_by(5) {
            history.back_up_at(Timestamp::from_ms(START_DAY * DAY_MS + minute * 60_000), &policy);
        }
        let times: Vec<String> = history.all.iter().map(|it| it.at.to_string()[8..16].to_owned()).collect();
        assert_eq!(times, ["01T23:55", "02T03:55", "02T04:55", "02T05:50", "02T05:55"]);
    }

    fn policy(hours: u64, keep: u32, by_period: [Option<u32>; 4]) -> BackupPolicy {
        let [keep_hourly, keep_daily, keep_weekly, keep_monthly] = by_period;
        let every = DurationMs::from_ms(hours * HOUR_MS);
        BackupPolicy {
            every,
            keep,
            keep_hourly,
            keep_daily,
            keep_weekly,
            keep_monthly,
            ..BackupPolicy::default()
        }
    }

    #[test]
    fn edited_policy_inherits_what_it_leaves_out() {
        let daily = policy(24, 7, [None, None, Some(4), Some(6)]);
        let month = policy(24, 30, [None, Some(7), None, None]);
        let years = policy(24, 7, [None, None, None, Some(24)]);
        let cases = [
            (&daily, policy(6, 8, [None; 4]), [8, 0, 7, 4, 6]),
            (&daily, policy(24, 0, [None, Some(30), None, None]), [7, 0, 30, 4, 6]),
            (&daily, policy(24, 2, [None, None, Some(0), Some(1)]), [2, 0, 0, 0, 1]),
            (&daily, policy(1, 2, [None, Some(0), Some(0), Some(0)]), [2, 0, 0, 0, 0]),
            (&month, policy(1, 30, [None, Some(7), None, None]), [30, 0, 7, 6, 0]),
            (&years, policy(1, 12, [Some(24), Some(7), Some(4), Some(6)]), [12, 24, 7, 4, 24]),
        ];
        for (old, new, counts) in cases {
            let inherited = new.edited_from(old);
            assert_eq!(inherited.counts(), counts, "{new:?}");
            assert_eq!(new.edited_from(&inherited), inherited, "the next deploy changes nothing");
        }
    }

    #[test]
    fn rarer_backups_inherit_the_time_and_not_the_count() {
        let hourly = policy(1, 240, [None; 4]);
        let extended = policy(24, 7, [None; 4]).extended_to(&hourly);
        assert_eq!(extended.counts(), [10, 0, 0, 0, 0]);
        assert!(!extended.keeps_less_than(&hourly) && policy(24, 9, [None; 4]).keeps_less_than(&hourly));
    }

    #[test]
    fn manual_backups_displace_only_each_other() {
        let mut history = History::until_april();
        let before = history.dates();
        for day in 100..200 {
            history.manual.insert((history.made + 1).to_string());
            history.back_up(START_DAY + day, 0);
        }
        assert_eq!((history.dates(), history.all.len()), (before.clone(), before.len() + 16));
    }

    #[test]
    fn wrong_clock_does_not_empty_the_history() {
        for wrong_day in [0, START_DAY + 10_000] {
            let mut history = History::until_april();
            for _ in 0..50 {
                history.back_up(wrong_day, 0);
                history.back_up(START_DAY + 99, 20);
            }
            assert_eq!(history.dates()[..3], ["03-31T13", "04-07T13", "04-08T13"]);
        }
    }
}
