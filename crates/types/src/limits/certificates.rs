//! Limits of stored certificates.

use crate::DurationMs;

/// Bytes of a file that `holdfast certs upload` reads.
pub const CERTIFICATE_FILE: usize = 64 << 10;
/// Names in the uploaded certificates of one org.
pub const UPLOADED_NAMES: usize = 1000;
/// A certificate expires soon in the last sixth of its lifetime, but not earlier than this before its end.
pub const CERTIFICATE_WARNING: DurationMs = DurationMs::from_secs(30 * 24 * 3600);
/// How long edges answer a challenge that is not withdrawn.
pub const CHALLENGE_KEPT: DurationMs = DurationMs::from_secs(15 * 60);
/// How long an order waits until all edges have its challenge. After that one edge is enough.
pub const CHALLENGE_EDGES_WAIT: DurationMs = DurationMs::from_secs(15);
