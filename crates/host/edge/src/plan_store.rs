//! The plan of an edge on disk, with the ports and names that servers have reserved. Its invariants are those of
//! [`holdfast_os::plan_store`].

use crate::reserved_ports::Reserved;
use holdfast_os::{Disk, Slot, SlotError, plan_store::OpenError};
use holdfast_types::plan::EdgePlan;
use std::{path::Path, sync::Arc};

const FILE: &str = "edge-plan";

pub type PlanStore = holdfast_os::plan_store::PlanStore<EdgePlan, Reserved>;

/// Opens the store of a data directory and reads the plan. Damaged content is not an error: it is logged and moved aside,
/// and the edge starts with the plan stored before it, or without one.
pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<PlanStore, OpenError> {
    let mut store = PlanStore::new(Slot::open(disk, dir, FILE)?);
    match store.load() {
        Err(OpenError::Slot(damaged @ SlotError::Damaged { .. })) => {
            tracing::error!(error = %damaged, "starting without a plan");
        }
        loaded => loaded?,
    }
    Ok(store)
}

#[cfg(test)]
mod tests;
