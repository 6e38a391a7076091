//! What servers and agents share about microVMs: what one costs, and which nodes can run one.

use crate::ByteSize;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a guest's kernel and init need at any size. Measured with Linux 6.1: 65 MiB, and 2.7 % of the guest.
const GUEST_MIB: u64 = 80;
/// What QEMU needs beside the guest. Measured with QEMU 7.2: up to 95 MiB, most of it translated code.
const QEMU_MIB: u64 = 128;

/// The settings of an instance that runs in a microVM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MicroVm {
    /// False if an operator requires KVM. Then a node that emulates does not start it.
    pub allow_emulation: bool,
}

/// Whether a node can run microVMs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Support {
    /// A guest has booted with KVM.
    Kvm,
    /// The host's operator has turned on software emulation, which is slow and promises no isolation.
    Emulated,
    /// The host cannot run microVMs. The text says why, and what to do.
    Unavailable(String),
}

impl Support {
    /// Whether the node may start this microVM.
    pub const fn admits(&self, microvm: MicroVm) -> bool {
        matches!((self, microvm.allow_emulation), (Self::Kvm, _) | (Self::Emulated, true))
    }
}

/// What an instance with this cap takes of its host's memory, in a microVM or in a container.
pub fn with_overhead(cap: ByteSize, microvm: Option<MicroVm>) -> ByteSize {
    microvm.map_or(cap, |_| host_memory(cap))
}

/// The memory of a guest whose app has declared `memory`, in whole MiB.
pub const fn guest_memory(memory: ByteSize) -> ByteSize {
    let mib = memory.bytes().div_ceil(1 << 20);
    ByteSize::from_mib(mib + GUEST_MIB + mib / 32)
}

/// What that guest and its QEMU may take of the host, with their page tables. Placement counts this.
pub const fn host_memory(memory: ByteSize) -> ByteSize {
    let mib = guest_memory(memory).bytes() >> 20;
    ByteSize::from_mib(mib + QEMU_MIB + mib / 256)
}
