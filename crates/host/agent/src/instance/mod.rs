//! Instance life cycle: the reconciler compares plan and host, and each instance has a supervisor.

mod layer_reads;
mod layers;
pub(crate) mod memory_caps;
mod prober;
pub(crate) mod reconciler;
mod resources;
pub(crate) mod status;
pub(crate) mod subsystems;
pub(crate) mod supervisor;
