//! Exhausts a holder's share of a pool.

use holdfast_os::{Permit, SharedPool};

/// Takes slots for these nested holders until the pool refuses.
pub fn take_all(pool: &SharedPool<String>, holders: &[String]) -> Vec<Permit<String>> {
    std::iter::from_fn(|| pool.try_take_nested(holders).ok()).collect()
}
