//! `one_primary_acknowledges`: only the volume that the log calls the primary acknowledges commits.
//!
//! This is `one_writer` for a pair. A former primary may go on running with its old plan, and may write to its own volume.

use crate::Violation;
use holdfast_types::VolumeId;

/// The invariant's name.
pub const NAME: &str = "one_primary_acknowledges";

/// Checks the server that has just acknowledged a commit.
pub(crate) fn check(server: VolumeId, primary: VolumeId) -> Result<(), Violation> {
    if server == primary {
        return Ok(());
    }
    Err(Violation::new(NAME, format!("{server} has acknowledged a commit while {primary} is the primary")))
}
