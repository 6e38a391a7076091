//! Memory caps that an environment sets in place of those of its manifest. They outlive deploys, as its scale does.
//!
//! ```text
//!   default ──fit──▶ fitted ──near the cap, or killed at it──▶ restored
//!                       └──the same, without room──▶ reached ──room──┘
//! ```
//!
//! Invariant, for `memory_is_never_oversubscribed`: an instance reserves the highest cap that its host may still apply.
//! So a higher cap is reserved by the event that sets it, and a lower one frees memory when the host has acknowledged it.

pub(crate) mod decide;
pub(crate) mod room;
mod state;

pub use room::{Shortage, ShortageKind, run_waiting_for_room, shortage, shortage_after, waiting_for_room};

use holdfast_types::{
    AlertKind, ByteSize, EnvId, Generation, InstanceId, Name, Timestamp, manifest::Process,
    memory_caps::CapState,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Commands about memory caps. The last two are from the planner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CapCommand {
    /// Sets caps by hand. A process without a size gets the cap of its manifest again.
    Set { env: EnvId, caps: BTreeMap<Name, Option<ByteSize>> },
    /// Lowers default caps.
    Fit { env: EnvId, caps: BTreeMap<Name, ByteSize> },
    /// Gives a process with a fitted cap its default back, or records that there is no room for that.
    Restore { env: EnvId, process: Name },
    /// The host of an instance applies the cap that the plan of this generation has.
    Acknowledge { instance: InstanceId, generation: Generation },
}

/// The cap that an environment has set for a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cap {
    pub size: ByteSize,
    pub state: CapState,
    /// The time at which it got this state.
    pub since: Timestamp,
    /// The cap of the manifest that it stands in for.
    pub replaces: ByteSize,
    /// Whether that cap is declared, and not a default.
    pub replaces_declared: bool,
}

impl Cap {
    /// Whether it holds for a process. A changed cap in the manifest wins, and so does one that is newly declared.
    pub fn applies_to(&self, process: &Process) -> bool {
        self.replaces == process.cap() && self.replaces_declared == process.memory.is_some()
    }

    /// The alert that channels get when a process is given this cap.
    pub const fn alert(&self) -> Option<AlertKind> {
        match self.state {
            CapState::Reached => Some(AlertKind::MemoryCapReached),
            CapState::Restored => Some(AlertKind::MemoryCapRestored),
            CapState::Manual | CapState::Fitted => None,
        }
    }
}

/// What was done to the cap of a process, as a sentence without its subject.
pub fn summary(process: &Name, cap: Option<&Cap>) -> String {
    let Some(Cap { size, state, replaces, .. }) = cap else {
        return format!("gave {process} the memory cap of its manifest");
    };
    match state {
        CapState::Manual => format!("set the memory cap of {process} to {size}"),
        CapState::Fitted => format!("lowered the memory cap of {process} to {size}"),
        CapState::Reached => format!(
            "found no room in host or quota to give {process} its default of {replaces} back, though it has reached its \
             lowered memory cap of {size}"
        ),
        CapState::Restored => {
            format!(
                "gave {process} its default of {size} back, because it had reached its lowered memory cap"
            )
        }
    }
}
