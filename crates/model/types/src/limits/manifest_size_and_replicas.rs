//! How large a manifest may be, and how many replicas, routes and arguments it may declare.

/// The largest manifest as text.
pub const MANIFEST_BYTES: usize = 256 << 10;
/// Errors of one manifest that are reported.
pub const MANIFEST_ERRORS: usize = 20;
/// Replicas of one process.
pub const REPLICAS: u32 = 1000;
/// Routes in a manifest.
pub const ROUTES: usize = 64;
/// Arguments of a command, and variables of an environment.
pub const ARGUMENTS: usize = 256;
