//! Takes the place of `base2histogram` 0.2.3, in which openraft keeps figures about its own speed.
//!
//! The original builds tables for sixteen widths at its first use, 26 MB that stay for the life of a server, though one
//! width is used. Holdfast reads none of these figures, so nothing is kept here. This crate goes away once the
//! original builds only the table that it needs; see `docs/decisions/0056-small-at-rest.md`.

use std::{fmt, marker::PhantomData};

/// Takes values and forgets them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// An empty one.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Takes one value.
    pub fn record(&mut self, _value: u64) {}

    /// Takes a value that came so many times.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Says that there were none.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Percentiles of the values that were taken: all zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not recorded")
    }
}

/// A chart of histograms: empty.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// An empty one.
    pub fn new() -> Self {
        Self
    }

    /// Takes one more histogram.
    #[must_use]
    pub fn add<T>(self, _name: &str, _histogram: Histogram<T>) -> Self {
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not recorded")
    }
}
