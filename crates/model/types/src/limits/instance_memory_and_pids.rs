//! The bounds of an instance's memory, processes and open files.

use crate::ByteSize;

/// The least memory cap an instance can have: below it a runtime cannot start a process.
pub const MEMORY_MIN: ByteSize = ByteSize::from_mib(4);
/// The memory cap of a process whose manifest names none.
pub const MEMORY_DEFAULT: ByteSize = ByteSize::from_mib(512);
/// The largest memory cap of an instance.
pub const MEMORY_MAX: ByteSize = ByteSize::from_mib(1 << 20);
/// The default limit of processes and threads in one instance.
pub const INSTANCE_PIDS: u32 = 1024;
/// The lowest such limit, in a manifest or as a ceiling.
pub const INSTANCE_PIDS_MIN: u32 = 16;
/// The highest limit of open files in a manifest: `fs.nr_open` of Linux.
pub const OPEN_FILES_MAX: u64 = 1_048_576;
