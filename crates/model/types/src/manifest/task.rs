//! `[tasks.NAME]`: commands that run to their end.

use super::{Process, Schedule, check::Errors, is_default, schedule};
use crate::{DurationMs, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The most retries of a task.
const RETRIES_MAX: u32 = 9;
/// The longest cron expression.
const SCHEDULE_BYTES: usize = 256;

/// A task. Without `when` and `schedule` it runs only on request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Task {
    /// What runs. A task has no replicas, ports or health check.
    #[serde(flatten)]
    pub process: Process,
    /// The event that starts it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub when: Option<When>,
    /// The processes that wait for it in a deploy; absent means all but those that it depends on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub blocks: Blocks,
    /// A cron expression of five fields.
    #[serde(default, skip_serializing_if = "is_default")]
    pub schedule: Option<String>,
    /// The IANA time zone of the schedule; absent means UTC.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timezone: Option<String>,
    /// How long a run may take before it is stopped and fails; absent means an hour.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: Option<DurationMs>,
    /// How often a failed run of a deploy or a schedule is repeated. An unknown one never is.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retries: u32,
    /// Whether a run may start while an earlier one has not ended. Otherwise that instant is missed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overlap: bool,
    /// How late a run may still start, as after an outage or a wait for room; absent means an hour.
    #[serde(default, skip_serializing_if = "is_default")]
    pub start_within: Option<DurationMs>,
    /// The process whose volumes each run gets. That process is stopped meanwhile.
    #[serde(default, skip_serializing_if = "is_default")]
    pub volumes_from: Option<Name>,
}

impl Task {
    /// The default of `timeout`.
    pub const TIMEOUT: DurationMs = DurationMs::from_secs(3600);
    /// The timeouts that a run may have.
    pub const TIMEOUTS: RangeInclusive<DurationMs> =
        DurationMs::from_secs(1)..=DurationMs::from_secs(7 * 86_400);
    /// The default of `start_within`.
    pub const START_WITHIN: DurationMs = DurationMs::from_secs(3600);

    /// A task that runs on request, with nothing else declared.
    pub const fn new(process: Process) -> Self {
        Self {
            process,
            when: None,
            blocks: Blocks::All,
            schedule: None,
            timezone: None,
            timeout: None,
            retries: 0,
            overlap: false,
            start_within: None,
            volumes_from: None,
        }
    }

    /// The longest time that a run may take.
    pub fn timeout(&self) -> DurationMs {
        self.timeout.unwrap_or(Self::TIMEOUT)
    }

    /// The longest delay with which a run may still start.
    pub fn start_within(&self) -> DurationMs {
        self.start_within.unwrap_or(Self::START_WITHIN)
    }

    /// The schedule of the task, if it has a valid one.
    pub fn parsed_schedule(&self) -> Option<Schedule> {
        let cron = schedule::cron(self.schedule.as_deref()?).ok()?;
        Some(Schedule::new(cron, schedule::zone(self.timezone.as_deref())?))
    }

    /// Checks the settings that only tasks have. The settings that tasks share with processes are checked elsewhere.
    pub(super) fn check(&self, name: &Name, errors: &mut Errors) {
        let path = format!("tasks.{name}");
        let is_scheduled = self.schedule.is_some();
        let runs_on_deploy = self.when.is_some();

        if is_scheduled && runs_on_deploy {
            errors.add(format!("{path}.when"), "a task has `when` or `schedule`; declare two tasks for both");
        }
        if self.timezone.is_some() && !is_scheduled {
            errors.add(format!("{path}.timezone"), "only a schedule has a time zone; remove it");
        }
        if schedule::zone(self.timezone.as_deref()).is_none() {
            let problem = "unknown time zone; expected an IANA name, as in \"Europe/Berlin\"";
            errors.add(format!("{path}.timezone"), problem);
        }

        if !Self::TIMEOUTS.contains(&self.timeout()) {
            errors.add(format!("{path}.timeout"), "expected 1s to 7d");
        }
        if self.retries > RETRIES_MAX {
            errors.add(format!("{path}.retries"), format!("expected at most {RETRIES_MAX}"));
        }
        if self.overlap && runs_on_deploy {
            errors.add(format!("{path}.overlap"), "runs of a deploy never overlap; remove it");
        }

        let allowed_delays = DurationMs::from_secs(60)..=DurationMs::from_secs(86_400);
        if !allowed_delays.contains(&self.start_within()) {
            errors.add(format!("{path}.start_within"), "expected 1m to 1d");
        }
        if let Some(problem) = self.schedule.as_deref().and_then(problem_of) {
            errors.add(format!("{path}.schedule"), problem);
        }
    }
}

/// What is wrong with a cron expression.
fn problem_of(expression: &str) -> Option<String> {
    if expression.len() > SCHEDULE_BYTES {
        return Some(format!("expected at most {SCHEDULE_BYTES} characters"));
    }
    let expected = "expected minute, hour, day of month, month and day of week, as in \"30 2 * * *\"";
    match schedule::cron(expression) {
        Err(error) => Some(format!("{expected}: {error}")),
        // Without a year, what has fired once fires again.
        Ok(cron) => Schedule::new(cron, jiff::tz::TimeZone::UTC)
            .next(Timestamp::ZERO)
            .is_none()
            .then(|| format!("{expression:?} never fires: there is no such day")),
    }
}

/// An event that starts a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum When {
    /// Once for each release, after what the task depends on is ready, and before the other processes.
    Deploy,
}

/// The processes that wait for a task of a deploy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Blocks {
    /// All but those that the task depends on.
    #[default]
    All,
    /// Only those that depend on the task.
    Dependents,
}
