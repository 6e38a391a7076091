//! How often nodes renew their leases, and when a silent one is suspected or offline.

use crate::DurationMs;

/// How often a node renews its lease, unless its server names the time.
pub const LEASE_RENEW: DurationMs = DurationMs::from_secs(2);
/// The longest interval: half of [`LEASE_SUSPECT`].
pub const LEASE_RENEW_MAX: DurationMs = DurationMs::from_secs(5);
/// In a large cluster renewals arrive in batches this far apart, which costs the server less than one by one.
pub const LEASE_BATCH_INTERVAL: DurationMs = DurationMs::from_ms(250);
/// A node not heard of for this long is suspected.
pub const LEASE_SUSPECT: DurationMs = DurationMs::from_secs(10);
/// A role that is silent for this long is reported as down. See [`NODE_LEASE`] for when a node is offline.
pub const LEASE_OFFLINE: DurationMs = DurationMs::from_secs(30);
/// The default lease: a node that is silent for this long is offline, and its instances are replaced.
pub const NODE_LEASE: DurationMs = DurationMs::from_secs(10);
