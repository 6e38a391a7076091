//! When a certificate counts as expiring or expired.

use holdfast_types::{DurationMs, Timestamp, certificate::Facts};
use serde::{Deserialize, Serialize};

/// A certificate expires soon in the last sixth of its lifetime, but not earlier than this before its end.
const CERTIFICATE_WARNING: DurationMs = DurationMs::from_secs(30 * 24 * 3600);

/// How far a certificate is in its lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Age {
    /// The certificate has time left.
    Valid,
    /// The certificate should have been renewed by now: see [`CERTIFICATE_WARNING`].
    Expiring,
    Expired,
}

impl Age {
    /// The age of a certificate at a time.
    pub fn of(facts: &Facts, now: Timestamp) -> Self {
        let warning = DurationMs::from_ms(facts.lifetime().as_ms() / 6).min(CERTIFICATE_WARNING);
        match facts.not_after.since(now) {
            left if left.as_ms() == 0 => Self::Expired,
            left if left <= warning => Self::Expiring,
            _ => Self::Valid,
        }
    }
}
