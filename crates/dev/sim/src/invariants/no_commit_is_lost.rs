//! `no_commit_is_lost`: the volume that the log calls the primary has every commit that any server has acknowledged.

use crate::Violation;
use std::collections::BTreeSet;

/// The invariant's name.
pub const NAME: &str = "no_commit_is_lost";

/// Checks the WAL of the primary, in which the numbers of commits rise.
pub(crate) fn check(acknowledged: &BTreeSet<u64>, wal: &[u64]) -> Result<(), Violation> {
    match acknowledged.iter().find(|commit| wal.binary_search(commit).is_err()) {
        Some(commit) => {
            Err(Violation::new(NAME, format!("the primary lacks the acknowledged commit {commit}")))
        }
        None => Ok(()),
    }
}
