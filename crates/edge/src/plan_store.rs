//! The plan on disk, with which an edge starts when no server answers.
//!
//! Invariants:
//! - `stored_before_acted`: [`PlanStore::accept`] returns a plan only when it is durable;
//! - `generation_never_falls`: a plan older than the one held is refused;
//! - a plan of another log is refused, unless that log has adopted the one of the plan held: an operator must solve it
//!   if two control planes claim the same edge.
//!
//! The file also has the ports and names that servers have reserved. It is a [`Slot`] with JSON content: see [`Stored`].

use crate::ports::Reserved;
use holdfast_rt::{Disk, Slot, SlotError};
use holdfast_types::{
    Generation, HostName,
    network::IpPrefix,
    plan::EdgePlan,
    plan_lineage::{Held, Misfit, follows},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, path::Path, sync::Arc};

const FILE: &str = "edge-plan";
const FORMAT: u32 = 1;

/// The content of the file. After a release, a changed form gets a new number and a conversion from the old one.
#[derive(Serialize, Deserialize)]
struct Stored<P> {
    format: u32,
    reserved: BTreeSet<u16>,
    server_names: BTreeSet<HostName>,
    instance_sources: Option<BTreeSet<IpPrefix>>,
    plan: P,
}

/// The part that all formats have.
#[derive(Deserialize)]
struct Format {
    format: u32,
}

/// The stored plan cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk failed.
    #[error(transparent)]
    Slot(#[from] SlotError),
    /// A newer version has written the file.
    #[error("{path} has format {found}, and this version knows {FORMAT}: start the newer version")]
    Newer {
        /// The file.
        path: String,
        /// Its format.
        found: u32,
    },
    /// The file is not damaged, but does not contain a plan.
    #[error("{path} does not hold a plan; move it away to start without one")]
    Content {
        /// The file.
        path: String,
        /// The error of the parser.
        source: serde_json::Error,
    },
}

/// The plan is not applied.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// It is not a successor of the plan held.
    #[error(transparent)]
    Misfit(#[from] Misfit),
    /// It has the generation of the plan held, but another content.
    #[error("it has the same generation {current} as the stored plan, but different content")]
    Differs {
        /// The generation of both.
        current: Generation,
    },
    /// It cannot be stored.
    #[error("it cannot be stored: {0}")]
    Store(#[from] SlotError),
}

/// The result of accepting a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Accepted {
    /// It is newer, and stored now.
    New(Arc<EdgePlan>),
    /// It is the plan held.
    Same,
}

/// The plan held, in memory and on disk.
#[derive(Debug)]
pub struct PlanStore {
    slot: Slot,
    current: Option<Arc<EdgePlan>>,
    reserved: Reserved,
}

impl PlanStore {
    /// Opens the store of a data directory and reads the plan.
    ///
    /// # Errors
    /// [`OpenError`]. Damaged content is not an error: it is logged and moved aside, and the edge starts with the
    /// plan stored before it, or without one.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, OpenError> {
        let slot = Slot::open(disk, dir, FILE)?;
        let bytes = match slot.load() {
            Ok(loaded) => loaded.map(|loaded| loaded.bytes),
            Err(damaged @ SlotError::Damaged { .. }) => {
                tracing::error!(error = %damaged, "starting without a plan");
                None
            }
            Err(error) => return Err(error.into()),
        };
        let stored = bytes.map(|bytes| decode(&bytes, slot.path())).transpose()?;
        let (current, reserved) = stored
            .map(|stored| {
                let Stored { reserved: ports, server_names: names, instance_sources, plan, .. } = stored;
                (Arc::new(plan), Reserved { ports, names, instance_sources })
            })
            .unzip();
        Ok(Self { slot, current, reserved: reserved.unwrap_or_default() })
    }

    /// What servers have reserved, as it was stored.
    pub fn reserved(&self) -> &Reserved {
        &self.reserved
    }

    /// Stores what servers reserve, if there is a plan yet. Blocks on the disk.
    ///
    /// # Errors
    /// It cannot be stored. It is stored with the next plan.
    pub fn reserve(&mut self, reserved: Reserved) -> Result<(), SlotError> {
        self.reserved = reserved;
        self.current.clone().map_or(Ok(()), |plan| self.store(&plan))
    }

    fn store(&mut self, plan: &EdgePlan) -> Result<(), SlotError> {
        let Reserved { ports, names, instance_sources } = self.reserved.clone();
        let stored = Stored { format: FORMAT, reserved: ports, server_names: names, instance_sources, plan };
        self.slot.store(&serde_json::to_vec(&stored).expect("a plan has only text keys"))
    }

    /// The plan held.
    pub fn current(&self) -> Option<&Arc<EdgePlan>> {
        self.current.as_ref()
    }

    /// The name of the plan held, or the default if there is none.
    pub fn name(&self) -> Held {
        self.current.as_ref().map_or_else(Held::default, |plan| plan.name())
    }

    /// Checks and stores a plan. Blocks on the disk.
    ///
    /// # Errors
    /// [`Refused`]. The plan held stays.
    pub fn accept(&mut self, plan: EdgePlan) -> Result<Accepted, Refused> {
        if let Some(current) = &self.current {
            follows(&current.name(), &plan.name(), plan.adoption.as_ref())?;
            if plan.generation == current.generation {
                // The epoch is no part of what a plan routes.
                let same = **current == EdgePlan { epoch: current.epoch, ..plan };
                return if same {
                    Ok(Accepted::Same)
                } else {
                    Err(Refused::Differs { current: current.generation })
                };
            }
        }
        self.store(&plan)?;
        let plan = Arc::new(plan);
        self.current = Some(Arc::clone(&plan));
        Ok(Accepted::New(plan))
    }
}

fn decode(bytes: &[u8], path: &Path) -> Result<Stored<EdgePlan>, OpenError> {
    let path = || path.display().to_string();
    let content = |source| OpenError::Content { path: path(), source };
    match serde_json::from_slice::<Format>(bytes).map_err(content)?.format {
        FORMAT => serde_json::from_slice(bytes).map_err(content),
        found => Err(OpenError::Newer { path: path(), found }),
    }
}

#[cfg(test)]
mod tests;
