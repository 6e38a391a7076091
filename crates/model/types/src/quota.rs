//! What quotas limit, and the rule by which tenants share a pool without one.

use crate::{ByteSize, MilliCpu};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// A holder may have this many times what remains free: alone, eight ninths of the pool.
pub const SHARE_FACTOR: u64 = 8;

/// The most that a holder may have, if it has `held` units of a pool of which `free` are unused.
pub const fn share(held: u64, free: u64) -> u64 {
    let reachable = held.saturating_add(free);
    reachable - reachable.div_ceil(SHARE_FACTOR + 1)
}

/// What an operator can limit for an org or an app. Stored in events: append only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Resource {
    /// The memory of all instances, in bytes.
    Memory,
    /// The size of all volumes and their snapshots, in bytes.
    VolumeSpace,
    /// The number of instances.
    Instances,
    /// A ceiling: the `cpu` of any one process, in thousandths of a core.
    Cpu,
    /// A ceiling: the `pids_limit` of any one process.
    PidsLimit,
    /// The size of pushed images, in bytes. Servers check it while they receive them.
    ImageSpace,
}

/// An amount of each resource, in its unit.
pub type Amounts = BTreeMap<Resource, u64>;

impl Resource {
    /// The resources that add up over environments.
    pub const SUMMED: [Self; 3] = [Self::Memory, Self::VolumeSpace, Self::Instances];

    /// An amount as a manifest has it: `256Mi`, `0.5`, `3`.
    pub fn text(self, amount: u64) -> String {
        match self {
            Self::Memory | Self::VolumeSpace | Self::ImageSpace => ByteSize::from_bytes(amount).to_string(),
            Self::Cpu => MilliCpu::new(u32::try_from(amount).unwrap_or(u32::MAX)).to_string(),
            Self::Instances | Self::PidsLimit => amount.to_string(),
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Memory => "memory",
            Self::VolumeSpace => "volume space",
            Self::ImageSpace => "image space",
            Self::Instances => "instances",
            Self::Cpu => "cpu",
            Self::PidsLimit => "pids_limit",
        })
    }
}
