//! The capacity of this machine for instances.

use holdfast_types::{ByteSize, MilliCpu, plan::Capacity};

/// The processors, and the memory that the system and Holdfast do not need.
pub fn capacity() -> Capacity {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    Capacity {
        memory: available(meminfo_bytes(&meminfo, "MemTotal:")),
        cpu: MilliCpu::new(u32::try_from(cores).unwrap_or(u32::MAX / 1000).saturating_mul(1000)),
    }
}

/// What a new program could have now without swapping, by the kernel's estimate `MemAvailable`.
pub fn available_memory() -> ByteSize {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    ByteSize::from_bytes(meminfo_bytes(&meminfo, "MemAvailable:"))
}

/// A field of `/proc/meminfo`; 0 if it is missing.
pub(crate) fn meminfo_bytes(meminfo: &str, field: &str) -> u64 {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|rest| rest.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kib.unwrap_or(0).saturating_mul(1024)
}

fn available(total: u64) -> ByteSize {
    Capacity::default_memory(ByteSize::from_bytes(total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_memory_for_system() {
        let total = meminfo_bytes("MemFree: 1 kB\nMemTotal:       16777216 kB\n", "MemTotal:");
        assert_eq!(total, 16 << 30);
        assert_eq!(available(total), ByteSize::from_mib(15 * 1024 - 256));
        assert_eq!(available(0), ByteSize::from_bytes(0));
    }

    #[test]
    fn this_machine_has_capacity() {
        let found = capacity();
        assert!(found.memory.bytes() > 0 && found.cpu.get() >= 1000, "{found:?}");
    }
}
