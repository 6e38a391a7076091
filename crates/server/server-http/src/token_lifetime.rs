//! The lifetime that a new token may have.

use crate::response::{Result, refused};
use holdfast_api::Code;
use holdfast_types::DurationMs;

/// The longest validity of a token that is created over HTTP.
const TTL_MAX: DurationMs = DurationMs::from_secs(10 * 366 * 86_400);

/// Checks how long a token is to be valid.
pub fn lifetime(duration: DurationMs) -> Result<DurationMs> {
    if duration.as_ms() == 0 || duration > TTL_MAX {
        return Err(refused(
            Code::InvalidRequest,
            format!("expires_in is {duration}; must be more than zero and at most {TTL_MAX}"),
        ));
    }
    Ok(duration)
}
