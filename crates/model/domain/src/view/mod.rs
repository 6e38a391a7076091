//! Read views: what the API lists, apart from the state that decisions are made against.
//!
//! Each view is a fold over all events with its own checkpoint and fingerprint
//! (`views_are_folds`: rebuilt from the first event it has the fingerprint of the live one). A view
//! that cannot apply an event, or panics, is quarantined: it stops, and the others go on.
//! A view keeps history that decisions no longer need; what is current is read from [`crate::State`].
//! Except for configuration that history is bounded, and what is older is read from the log.
//!
//! The maps are persistent trees of shared rows, so cloning a view is cheap.

mod activity;
mod config_history;
mod deploy_history;
mod deploy_timeline;

pub use activity::{
    ACTIVITY_KEPT, ActivityIndex, CRASH_SERIES_KEPT, CrashSeries, DELETED_TOPICS_KEPT, Topic,
};
pub use config_history::{
    ChangeRow, Configs, NamespaceRow, ProposedRow, Publication, ReviewBypasses, RolloutHistory, StepRow,
    VersionEffect, VersionRow,
};
pub use deploy_history::{DEPLOYS_KEPT, DeployHistory, DeployRow, DeployStep, TIMELINES_KEPT};
pub use deploy_timeline::{Bar, InstancePlacement, Phase, Timeline};

use crate::event::Envelope;
use holdfast_types::EventId;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The names of all views, in the order in which they apply an event.
pub const NAMES: [&str; 2] = [DeployHistory::NAME, Configs::NAME];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The event is not the next one.
    #[error("the view is at event {checkpoint} and was given event {given}")]
    Gap {
        /// The last event applied.
        checkpoint: EventId,
        /// The event that came.
        given: EventId,
    },
    /// The event refers to a row that is not in the view.
    #[error("event {event} is about {what}, which is not in the view")]
    Missing { event: EventId, what: String },
    /// The view panicked. The message goes only to standard error: it may quote data, and faults are public.
    #[error("the view panicked at event {event}")]
    Panic { event: EventId },
}

/// A fold over all events. Its fingerprint is taken over its serialized form.
pub trait View: Serialize + Clone + Default {
    /// The name that users see.
    const NAME: &'static str;

    /// Applies one event. The view is unchanged when it returns a fault.
    ///
    /// # Errors
    /// The event does not fit what was applied before.
    fn apply(&mut self, envelope: &Envelope) -> Result<(), Fault>;
}

/// A view that was stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quarantine {
    /// The event it could not apply.
    pub event: EventId,
    pub fault: Fault,
}

/// A view with its checkpoint.
#[derive(Clone, Debug, Default)]
pub struct Checkpointed<V> {
    pub view: V,
    /// The last event applied.
    pub checkpoint: EventId,
    /// Why it does not apply events any more.
    pub quarantine: Option<Quarantine>,
}

impl<V: View> Checkpointed<V> {
    /// Applies one event, or quarantines the view. A panic may leave the event half applied, so it also empties the
    /// view; [`Self::apply_all`] keeps the rows.
    pub fn apply(&mut self, envelope: &Envelope) {
        if self.quarantine.is_some() {
            return;
        }
        let checkpoint = self.checkpoint;
        let result = if envelope.id == checkpoint.next() {
            catch_unwind(AssertUnwindSafe(|| self.view.apply(envelope))).unwrap_or_else(|_| {
                *self = Self::default();
                Err(Fault::Panic { event: envelope.id })
            })
        } else {
            Err(Fault::Gap { checkpoint, given: envelope.id })
        };
        match result {
            Ok(()) => self.checkpoint = envelope.id,
            Err(fault) => self.quarantine = Some(Quarantine { event: envelope.id, fault }),
        }
    }

    /// Applies events. A view that is quarantined by one of them has exactly the events before that one.
    ///
    /// This keeps a copy to go back to. A copy for each event would make every change copy its nodes of the trees.
    pub fn apply_all(&mut self, envelopes: &[Envelope]) {
        if self.quarantine.is_some() {
            return;
        }
        let mut intact = self.clone();
        envelopes.iter().for_each(|envelope| self.apply(envelope));
        if let Some(quarantine) = self.quarantine.take() {
            let before = envelopes.iter().take_while(|envelope| envelope.id < quarantine.event);
            before.for_each(|envelope| intact.apply(envelope));
            *self = Self { quarantine: Some(quarantine), ..intact };
        }
    }

    /// SHA-256 over the name, the checkpoint and the rows; `None` if serializing the rows fails or panics.
    pub fn fingerprint(&self) -> Option<[u8; 32]> {
        let rows = catch_unwind(AssertUnwindSafe(|| postcard::to_vec(&self.view))).ok()?.ok()?;
        let mut hash = Sha256::new();
        hash.update(V::NAME.as_bytes());
        hash.update(self.checkpoint.get().to_be_bytes());
        hash.update(rows);
        Some(hash.finalize().into())
    }
}

/// The rows of all views, as a snapshot stores them.
#[derive(Debug, Serialize, Deserialize)]
pub struct ViewRows {
    deploys: DeployHistory,
    config: Configs,
}

/// All views of a server.
#[derive(Clone, Debug, Default)]
pub struct Views {
    deploys: Checkpointed<DeployHistory>,
    config: Checkpointed<Configs>,
}

impl Views {
    /// Views without any event.
    pub fn new() -> Self {
        Self::default()
    }

    /// The rows of all views for a snapshot at `event`; `None` if a view is quarantined or at another event.
    pub fn rows_at(&self, event: EventId) -> Option<ViewRows> {
        let is_usable =
            |name: &&str| self.quarantined(name).is_none() && self.checkpoint(name) == Some(event);
        NAMES
            .iter()
            .all(is_usable)
            .then(|| ViewRows { deploys: self.deploys().clone(), config: self.config().clone() })
    }

    /// The views whose rows [`Self::rows_at`] gave for the event `checkpoint`.
    pub fn from_rows(rows: ViewRows, checkpoint: EventId) -> Self {
        Self {
            deploys: Checkpointed { view: rows.deploys, checkpoint, quarantine: None },
            config: Checkpointed { view: rows.config, checkpoint, quarantine: None },
        }
    }

    /// Applies an event to every view that is not quarantined. Views that are served use [`Self::apply_all`].
    pub fn apply(&mut self, envelope: &Envelope) {
        self.deploys.apply(envelope);
        self.config.apply(envelope);
    }

    /// Applies events to every view that is not quarantined: see [`Checkpointed::apply_all`].
    pub fn apply_all(&mut self, envelopes: &[Envelope]) {
        self.deploys.apply_all(envelopes);
        self.config.apply_all(envelopes);
    }

    pub const fn deploys(&self) -> &DeployHistory {
        &self.deploys.view
    }

    /// The history of configuration.
    pub const fn config(&self) -> &Configs {
        &self.config.view
    }

    /// The last event that a view has applied; `None` for an unknown name.
    pub fn checkpoint(&self, name: &str) -> Option<EventId> {
        match name {
            DeployHistory::NAME => Some(self.deploys.checkpoint),
            Configs::NAME => Some(self.config.checkpoint),
            _ => None,
        }
    }

    /// SHA-256 over a view's rows and checkpoint; `None` for an unknown name, or rows that cannot be serialized.
    pub fn fingerprint(&self, name: &str) -> Option<[u8; 32]> {
        match name {
            DeployHistory::NAME => self.deploys.fingerprint(),
            Configs::NAME => self.config.fingerprint(),
            _ => None,
        }
    }

    /// Why a view was stopped, if it was.
    pub fn quarantined(&self, name: &str) -> Option<&Quarantine> {
        match name {
            DeployHistory::NAME => self.deploys.quarantine.as_ref(),
            Configs::NAME => self.config.quarantine.as_ref(),
            _ => None,
        }
    }

    /// Replaces the view of `name` by the one of `fresh`.
    pub fn replace(&mut self, name: &str, fresh: Self) {
        match name {
            DeployHistory::NAME => self.deploys = fresh.deploys,
            Configs::NAME => self.config = fresh.config,
            _ => {}
        }
    }
}

/// When something was last changed, and by which event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub event: EventId,
    pub at: holdfast_types::Timestamp,
}

impl Mark {
    pub(crate) const fn of(envelope: &Envelope) -> Self {
        Self { event: envelope.id, at: envelope.at }
    }
}

pub(crate) fn missing(envelope: &Envelope, what: impl std::fmt::Display) -> Fault {
    Fault::Missing { event: envelope.id, what: what.to_string() }
}
