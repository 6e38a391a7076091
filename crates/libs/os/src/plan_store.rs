//! The plan of an agent or an edge on disk, with which it starts when no server answers.
//!
//! Invariants:
//! - `stored_before_acted`: [`PlanStore::accept`] returns a plan only when it is durable.
//! - `generation_never_falls`: a plan older than the stored one is refused. If the newest stored plan is damaged, the
//!   previous one is used until a server sends a newer one.
//! - A plan of another log is refused, unless that log has adopted the stored plan: see [`holdfast_types::plan_lineage`].

use crate::{Slot, SlotError};
use holdfast_types::{
    Epoch, Generation,
    plan::{EdgePlan, NodePlan},
    plan_lineage::{Adoption, Misfit, PlanVersion, follows},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::sync::Arc;

/// The format of the file. After a release, a changed form gets a new number and a conversion from the old one.
const FORMAT: u32 = 1;

/// A plan that can be stored.
pub trait Plan: PartialEq + Serialize + DeserializeOwned {
    /// The log, epoch and generation that identify the plan.
    fn name(&self) -> PlanVersion;

    /// The plans of other logs that this one may follow.
    fn adoption(&self) -> Option<&Adoption>;

    /// The plan as the leader of another epoch would send it.
    #[must_use]
    fn with_epoch(self, epoch: Epoch) -> Self;
}

/// The stored plan cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk has failed, or the file is damaged and there is no previous one.
    #[error(transparent)]
    Slot(#[from] SlotError),
    #[error("{path} has format {found}, and this version knows {FORMAT}: start the newer version")]
    Newer { path: String, found: u32 },
    /// The file is not damaged, but does not contain a plan.
    #[error("{path} does not hold a plan; move it away to start without one")]
    Content { path: String, source: serde_json::Error },
}

/// A plan was not accepted, and the stored one stays.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The plan is not a successor of the stored one.
    #[error(transparent)]
    Misfit(#[from] Misfit),
    #[error("the plan has the same generation {current} as the stored plan, but different content")]
    Differs { current: Generation },
    #[error("the plan cannot be stored: {0}")]
    Store(#[from] SlotError),
}

/// A plan in memory and on disk. `E` is what its owner keeps in the same file.
#[derive(Debug)]
pub struct PlanStore<P, E = ()> {
    slot: Slot,
    current: Option<Arc<P>>,
    extra: E,
}

#[derive(Serialize, Deserialize)]
struct Stored<P, E> {
    format: u32,
    extra: E,
    plan: P,
}

/// The part that all formats have.
#[derive(Deserialize)]
struct Format {
    format: u32,
}

impl<P: Plan, E: Default + Serialize + DeserializeOwned> PlanStore<P, E> {
    /// A store that has no plan until [`Self::load`].
    pub fn new(slot: Slot) -> Self {
        Self { slot, current: None, extra: E::default() }
    }

    /// Reads the stored plan, if there is one. Damaged content is moved aside.
    pub fn load(&mut self) -> Result<(), OpenError> {
        let Some(loaded) = self.slot.load()? else { return Ok(()) };
        let Format { format } = self.parse(&loaded.bytes)?;
        if format != FORMAT {
            return Err(OpenError::Newer { path: self.slot.path().display().to_string(), found: format });
        }

        let stored: Stored<P, E> = self.parse(&loaded.bytes)?;
        self.current = Some(Arc::new(stored.plan));
        self.extra = stored.extra;
        Ok(())
    }

    fn parse<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, OpenError> {
        serde_json::from_slice(bytes)
            .map_err(|source| OpenError::Content { path: self.slot.path().display().to_string(), source })
    }

    pub fn current(&self) -> Option<&Arc<P>> {
        self.current.as_ref()
    }

    /// The name of the stored plan, or the default if there is none.
    pub fn name(&self) -> PlanVersion {
        self.current.as_deref().map_or_else(PlanVersion::default, P::name)
    }

    /// Checks and stores a plan. Returns `None` if it is the stored one. Blocks on the disk.
    pub fn accept(&mut self, plan: P) -> Result<Option<Arc<P>>, Refused> {
        if let Some(current) = self.current.as_deref() {
            let held = current.name();
            let offered = plan.name();
            follows(&held, &offered, plan.adoption())?;
            if offered.generation == held.generation {
                // A new leader sends the same plan under its own epoch.
                let is_same = *current == plan.with_epoch(held.epoch);
                return if is_same { Ok(None) } else { Err(Refused::Differs { current: held.generation }) };
            }
        }
        self.store(&plan)?;
        self.current = Some(Arc::new(plan));
        Ok(self.current.clone())
    }

    pub fn extra(&self) -> &E {
        &self.extra
    }

    /// Stores `extra` beside the plan. Without a plan, or after an error, it is stored with the next plan. Blocks on the disk.
    pub fn set_extra(&mut self, extra: E) -> Result<(), SlotError> {
        self.extra = extra;
        self.current.clone().map_or(Ok(()), |plan| self.store(&plan))
    }

    fn store(&mut self, plan: &P) -> Result<(), SlotError> {
        let stored = Stored { format: FORMAT, extra: &self.extra, plan };
        self.slot.store(&serde_json::to_vec(&stored).expect("a plan has only text keys"))
    }
}

impl Plan for NodePlan {
    fn name(&self) -> PlanVersion {
        Self::name(self)
    }

    fn adoption(&self) -> Option<&Adoption> {
        self.adoption.as_ref()
    }

    fn with_epoch(self, epoch: Epoch) -> Self {
        Self { epoch, ..self }
    }
}

impl Plan for EdgePlan {
    fn name(&self) -> PlanVersion {
        Self::name(self)
    }

    fn adoption(&self) -> Option<&Adoption> {
        self.adoption.as_ref()
    }

    fn with_epoch(self, epoch: Epoch) -> Self {
        Self { epoch, ..self }
    }
}
