//! How large images and the logins of registries may be, and how long a digest is looked for.

use crate::{ByteSize, DurationMs};

/// The manifest and the configuration of an image, each.
pub const IMAGE_METADATA_BYTES: ByteSize = ByteSize::from_mib(4);
/// The maximum size of an unpacked image.
pub const IMAGE_UNPACKED: ByteSize = ByteSize::from_mib(16 << 10);
/// How long finding an image's digest may take before a deploy is decided.
pub const IMAGE_RESOLVE_TIMEOUT: DurationMs = DurationMs::from_secs(12);
/// The password or token of a registry; some are whole key files.
pub const REGISTRY_SECRET_BYTES: usize = 16 << 10;
/// Registry tokens and rate limits that a process caches.
pub const REGISTRY_TOKENS: usize = 512;
