//! Backups of this log, as the log itself records them: restores read it, and the next leader continues from it.

use crate::{
    decide::{Context, Decision, Rejection, at_most, done},
    event::{Actor, Envelope, Event},
    state::State,
};
use holdfast_types::{BackupStep, EventId, Timestamp, limits};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupNote {
    /// A backup was made, read back and found right, up to `event`.
    Made {
        /// The name of the backup in the store.
        id: String,
        /// The store that has the backup.
        place: String,
        /// The last event it has.
        event: EventId,
    },
    /// The newest backup, and what was archived since, was restored and folded.
    Drilled {
        id: String,
        /// The last event that was restored.
        event: EventId,
        /// Over all events of the restored log, in hexadecimal.
        fingerprint: String,
    },
    /// A step failed and will be tried again. Not written for every try.
    Failed { step: BackupStep, why: String },
    /// A step that had failed works again.
    Recovered { step: BackupStep },
}

impl BackupNote {
    /// The stable name that users and scripts see.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Made { .. } => "backup.made",
            Self::Drilled { .. } => "backup.drilled",
            Self::Failed { .. } => "backup.failed",
            Self::Recovered { .. } => "backup.recovered",
        }
    }

    pub const fn step(&self) -> BackupStep {
        match self {
            Self::Made { .. } => BackupStep::Backup,
            Self::Drilled { .. } => BackupStep::Drill,
            Self::Failed { step, .. } | Self::Recovered { step } => *step,
        }
    }
}

/// Records the result of a backup step. A recovery is recorded only after a failure.
pub(crate) fn decide(state: &State, note: &BackupNote, context: &Context) -> Result<Decision, Rejection> {
    let is_new = !matches!(note, BackupNote::Recovered { step } if !state.backups.is_failing(*step));
    if context.actor != Actor::System || !is_new {
        return Ok(Decision::default());
    }
    let texts: &[&String] = match note {
        BackupNote::Made { id, place, .. } => &[id, place],
        BackupNote::Drilled { id, fingerprint, .. } => &[id, fingerprint],
        BackupNote::Failed { why, .. } => &[why],
        BackupNote::Recovered { .. } => &[],
    };
    let longest = texts.iter().map(|text| text.chars().count()).max().unwrap_or(0);
    at_most("characters of a text about a backup", longest, limits::BACKUP_TEXT_CHARS)?;
    let summary = match note {
        BackupNote::Made { event, .. } => format!("backed up to event {event}"),
        BackupNote::Drilled { event, .. } => format!("restored in a drill up to event {event}"),
        BackupNote::Failed { step, .. } => format!("{} failed", step.as_str()),
        BackupNote::Recovered { step } => format!("{} works again", step.as_str()),
    };
    Ok(done(vec![Event::BackupStepRecorded { note: note.clone() }], summary))
}

/// The last backup that was made and read back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMade {
    /// The name of the backup in the store.
    pub id: String,
    /// The store that has the backup.
    pub place: String,
    /// The last event it has.
    pub event: EventId,
    /// The time at which the log recorded the backup.
    pub at: Timestamp,
}

/// The last drill that proved a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupDrilled {
    pub id: String,
    /// The last event that was restored and folded.
    pub event: EventId,
    /// Over all events of the restored log, in hexadecimal.
    pub fingerprint: String,
    /// The time at which the log recorded the drill.
    pub at: Timestamp,
}

/// The last failure of a step that was noted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailed {
    pub why: String,
    /// The time at which the log recorded the failure.
    pub at: Timestamp,
    /// The time at which the step worked again.
    pub over: Option<Timestamp>,
}

/// The backups of this log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    /// The newest backup that was made.
    pub made: Option<BackupMade>,
    /// The newest drill that passed.
    pub drilled: Option<BackupDrilled>,
    /// The last failure of each step.
    pub failed: OrdMap<BackupStep, BackupFailed>,
}

impl Backups {
    /// Whether the last that was noted of a step is that it failed.
    pub fn is_failing(&self, step: BackupStep) -> bool {
        self.failed.get(&step).is_some_and(|failed| failed.over.is_none())
    }

    /// The next backup is due some time after the last one, whose time came from a wrong clock.
    pub(crate) fn correct(&mut self, to: Timestamp) {
        self.made.iter_mut().for_each(|made| made.at = made.at.min(to));
        self.drilled.iter_mut().for_each(|drilled| drilled.at = drilled.at.min(to));
    }

    pub(crate) fn apply(&mut self, note: &BackupNote, envelope: &Envelope) {
        let at = envelope.at;
        match note {
            BackupNote::Failed { step, why } => {
                self.failed.insert(*step, BackupFailed { why: why.clone(), at, over: None });
                return;
            }
            BackupNote::Made { id, place, event } => {
                self.made = Some(BackupMade { id: id.clone(), place: place.clone(), event: *event, at });
            }
            BackupNote::Drilled { id, event, fingerprint } => {
                let id = id.clone();
                let fingerprint = fingerprint.clone();
                self.drilled = Some(BackupDrilled { id, event: *event, fingerprint, at });
            }
            BackupNote::Recovered { .. } => {}
        }
        if let Some(failed) = self.failed.get_mut(&note.step()) {
            failed.over.get_or_insert(at);
        }
    }
}
