//! Incidents: problems that have lasted, each with a beginning and an end.

use crate::{
    ActivityRow, StateClass, StateLabel,
    pagination::{Cell, Column, Listed},
    rounded_duration,
};
use holdfast_types::{AlertKind, DurationMs, Name, Timestamp, manifest::EnvLabel};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How much of the logs and graphs before and after an incident belongs to it.
const MARGIN: DurationMs = DurationMs::from_secs(120);

/// Filters and paging for incidents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IncidentsQuery {
    /// The `next` of the page before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The maximum number of rows in the response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// Limits the incidents, and their figures, to this app.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app: Option<Name>,
    /// Limits them to environments of this name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub env: Option<Name>,
    /// Leaves out the incidents that ended before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
}

holdfast_types::named_enum! {
    /// Whether an incident is open, or how it has ended.
    #[derive(JsonSchema)]
    pub enum IncidentState {
        /// The problem is there, or has not stayed away for long enough.
        Open = "open",
        /// The problem is over.
        Resolved = "resolved",
        /// A user has stopped the environment.
        Stopped = "stopped",
        /// A user has deleted the environment, or removed the machine.
        Deleted = "deleted",
        /// The environment has fallen asleep, so it is not known whether the problem is over.
        Asleep = "asleep",
    }
}

/// An incident, as far as the caller may see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IncidentRow {
    /// The number by which messages and commands refer to the incident.
    pub number: u64,
    /// Whether the incident is open, or how it has ended.
    pub state: IncidentState,
    /// What the incident is about, such as `shop/prod` or `Host eu-1`.
    pub subject: String,
    /// The first of its kinds of alert.
    pub alert: AlertKind,
    /// What was seen, as a sentence that begins with the subject.
    pub summary: String,
    /// When the problem was first seen.
    pub began: Timestamp,
    /// When the problem was last seen. It is absent while the incident is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
    /// How often the problem has come back soon after it had ended.
    pub reopenings: u32,
    /// The requests that got a status of 5xx, and the connections that no instance accepted. While the incident is open,
    /// the figure may be behind by half a minute, or by a tenth of the incident's age.
    pub failed_requests: u64,
    /// How often a process has ended unexpectedly.
    pub exits: u64,
    /// How many of those exits were kills at the memory cap.
    pub memory_kills: u64,
    /// The environments that had the problem or suffered from it, as `app/env`.
    pub envs: Vec<EnvLabel>,
    /// No message about the incident is sent until this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silenced_until: Option<Timestamp>,
}

/// An incident with all that was seen, and the changes around it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IncidentDetail {
    /// The incident as the list has it.
    #[serde(flatten)]
    pub row: IncidentRow,
    /// What was seen besides the summary, as sentences.
    pub details: Vec<String>,
    /// What to do about the summary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// What users changed in the day before the incident and while it lasted, oldest first.
    pub changes: Vec<ActivityRow>,
}

/// Silence an incident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SilenceRequest {
    /// How long no message about the incident is sent, as in `2h`, and at most `30d`. `0s` ends a silence.
    pub duration: DurationMs,
}

impl IncidentRow {
    /// How long the incident has lasted.
    pub fn duration(&self, now: Timestamp) -> DurationMs {
        self.ended.unwrap_or(now).since(self.began)
    }

    /// The start of the logs and graphs that explain the incident.
    pub const fn period_start(&self) -> Timestamp {
        self.began.minus(MARGIN)
    }

    /// The end of those logs and graphs; none while the incident is open.
    pub fn period_end(&self) -> Option<Timestamp> {
        self.ended.map(|ended| ended.plus(MARGIN))
    }

    /// The figures that are not zero, as in `75 failed requests, 3 exits (1 kill for memory)`.
    pub fn figures(&self) -> String {
        incident_figures(self.failed_requests, self.exits, self.memory_kills)
    }
}

/// The figures of an incident in words. Those that are zero are left out, so the text may be empty.
pub fn incident_figures(failed_requests: u64, exits: u64, memory_kills: u64) -> String {
    let mut parts = Vec::new();
    if failed_requests > 0 {
        parts.push(counted(failed_requests, "failed request"));
    }

    if memory_kills > 0 {
        parts.push(format!("{} ({} for memory)", counted(exits, "exit"), counted(memory_kills, "kill")));
    } else if exits > 0 {
        parts.push(counted(exits, "exit"));
    }
    parts.join(", ")
}

fn counted(count: u64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

impl From<&IncidentRow> for StateLabel {
    fn from(row: &IncidentRow) -> Self {
        match row.state {
            IncidentState::Open if row.silenced_until.is_some() => {
                Self { word: "silenced", class: StateClass::Warning }
            }
            IncidentState::Open => Self { word: row.state.as_str(), class: StateClass::Bad },
            _ => Self { word: row.state.as_str(), class: StateClass::Idle },
        }
    }
}

impl Listed for IncidentRow {
    const EMPTY: &'static str = "no incidents";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Incident", |row, _| Cell::text(row.number)),
        ("State", |row, _| Cell::state(row)),
        ("Began", |row, _| Cell::Time(row.began)),
        ("Lasted", |row, now| Cell::text(rounded_duration(row.duration(now)))),
        ("Failed", |row, _| Cell::text(row.failed_requests)),
        ("Exits", |row, _| Cell::text(row.exits)),
        ("What", |row, _| Cell::text(&row.summary)),
    ];
}
