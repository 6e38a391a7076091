//! Memory caps: what processes reserve and use, and requests to change their caps.

use crate::rounded_size;
use holdfast_types::{
    ByteSize, DurationMs, Name,
    manifest::EnvLabel,
    memory_caps::{CapState, Resize},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// Sets caps by hand. They hold until the manifest has another cap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetCapsRequest {
    /// The cap of each process. With null, a process gets the cap of its manifest again.
    pub caps: BTreeMap<Name, Option<ByteSize>>,
}

/// Lowers default caps. A process that reaches its lowered cap gets its default back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FitCapsRequest {
    /// The cap of each process, usually its `proposal`.
    pub caps: BTreeMap<Name, ByteSize>,
}

/// The memory of the processes that the caller may read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemoryReport {
    /// The processes, ordered by app, environment and name.
    pub processes: Vec<ProcessMemory>,
}

/// What one process reserves and uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProcessMemory {
    /// Its environment, as `app/env`.
    pub env: EnvLabel,
    /// The name of the process.
    pub process: Name,
    /// The number of its instances.
    pub instances: u32,
    /// The cap of each instance.
    pub cap: ByteSize,
    /// What all its instances reserve on their hosts now.
    pub reserved: ByteSize,
    /// Whether it takes that memory only while its environment is awake.
    pub may_sleep: bool,
    /// Whether its manifest declares `memory`.
    pub is_declared: bool,
    /// Present if its cap was fitted or set by hand.
    pub state: Option<CapState>,
    /// The most that one instance has needed in the last week, without cached files.
    pub peak: Option<ByteSize>,
    /// How long it has run in the last week.
    pub observed: DurationMs,
    /// A lower cap that would do, in place of a default one. Only a caller who may deploy there gets it.
    pub proposal: Option<ByteSize>,
    /// A lower cap that would do, in place of one that a user has chosen.
    pub advice: Option<ByteSize>,
    /// How its instances get another cap.
    pub resize: Resize,
    /// Whether an instance does not run with this cap yet.
    pub is_changing: bool,
    /// Whether no host has room for one of its instances, or for the extra one of a rolling deploy.
    pub lacks_room: bool,
}

/// What is wrong with the memory of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemoryFault {
    /// No host has room for an instance.
    NoRoom {
        /// What the instance takes of its host.
        needed: ByteSize,
        /// The processes that leave most memory unused, among those that the caller may read.
        unused: Vec<UnusedMemory>,
    },
    /// It has reached this fitted cap, and its host or its quota has no room for its default.
    CapReached(ByteSize),
    /// It has lately reached a fitted cap, and got this default back.
    CapRestored(ByteSize),
}

/// A process that reserves much more than it uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnusedMemory {
    /// Its environment, as `app/env`.
    pub env: EnvLabel,
    /// The name of the process.
    pub process: Name,
    /// What its running instances reserve.
    pub reserved: ByteSize,
    /// What they use now, without cached files.
    pub used: ByteSize,
}

impl fmt::Display for UnusedMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { env, process, reserved, used } = self;
        write!(f, "{process} of {env} reserves {reserved} and uses {}", rounded_size(*used))
    }
}

/// A message about a lack of room, followed by the processes that could give some.
pub fn with_unused(message: String, unused: &[UnusedMemory]) -> String {
    unused.iter().fold(message, |text, process| format!("{text}; {process}"))
}
