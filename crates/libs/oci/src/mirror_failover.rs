//! When a mirror counts as failed, and how long it is then skipped.

use crate::FetchError;
use holdfast_types::DurationMs;

/// How long a mirror may take to begin its answer, before its registry is asked.
pub(crate) const MIRROR_RESPONSE_TIMEOUT: DurationMs = DurationMs::from_secs(3);
/// How long a mirror that failed is not asked.
pub(crate) const MIRROR_BACKOFF: DurationMs = DurationMs::from_secs(60);

/// Whether the error does not mean that a mirror is broken.
pub(crate) const fn is_harmless(error: &FetchError) -> bool {
    matches!(error, FetchError::NotFound { .. } | FetchError::Limited { .. })
}
