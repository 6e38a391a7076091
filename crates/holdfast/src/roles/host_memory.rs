//! How much of its memory a machine offers to instances. That is recorded when the machine becomes a node, and
//! only an operator changes it later.

use crate::failure::Failure;
use clap::Args;
use holdfast_types::{ByteSize, plan::Capacity};

#[derive(Clone, Debug, Args)]
pub struct MemoryArgs {
    /// Memory for other programs of this machine, as in 2Gi, which instances do not get
    #[arg(long, value_name = "SIZE", conflicts_with = "memory")]
    pub reserve_memory: Option<ByteSize>,
    /// The memory for instances, as in 4Gi [default: all that the system does not need]
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<ByteSize>,
}

impl MemoryArgs {
    /// What this machine offers. `next` is the advice for a reservation that leaves nothing.
    pub fn capacity(&self, next: &str) -> Result<Capacity, Failure> {
        let detected = holdfast_agent::capacity();
        let reserved = self.reserve_memory.unwrap_or_default();
        if reserved.bytes() > 0 && reserved >= detected.memory {
            let what = format!(
                "--reserve-memory {reserved} leaves nothing of the {} for instances",
                detected.memory
            );
            return Err(Failure::usage(what, next));
        }
        let left = ByteSize::from_bytes(detected.memory.bytes() - reserved.bytes());
        Ok(Capacity { memory: self.memory.unwrap_or(left), ..detected })
    }
}
