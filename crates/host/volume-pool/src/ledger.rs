//! The account of the room that is reserved in a pool.

use std::time::Instant;

/// What is promised beyond the files of the pool, and the last measurement of those.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) reservations: usize,
    pub(crate) reserved: u64,
    pub(crate) measured: Option<(Instant, u64)>,
    /// The file cannot shrink until something is created or deleted.
    pub(crate) is_shrunk: bool,
}

impl Ledger {
    pub(crate) fn forget_measurement(&mut self) {
        self.measured = None;
        self.is_shrunk = false;
    }

    pub(crate) fn has_reservations(&self) -> bool {
        self.reservations > 0
    }
}
