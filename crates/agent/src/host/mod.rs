//! The host: required programs, capacity, usage and free disk space.

pub(crate) mod capacity;
pub(crate) mod disk_pressure;
pub(crate) mod disk_reserve;
pub(crate) mod preflight;
pub(crate) mod usage;

/// Identifies the time since the host was started.
pub(crate) fn boot_id() -> Option<String> {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(id.trim().to_owned())
}
