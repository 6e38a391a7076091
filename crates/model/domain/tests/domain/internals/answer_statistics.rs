//! The statistical tests that tell failures of an app from chance.

use holdfast_domain::internals::{is_broken, is_clearly_worse};
use holdfast_types::answers::RequestCounts;

const fn counts(failed: u32, total: u32) -> RequestCounts {
    RequestCounts { total, failed, widespread: 0, rejected: 0 }
}

#[test]
fn few_failures_and_small_shares_are_not_broken() {
    assert!(is_broken(counts(6, 6)) && is_broken(counts(100, 1000)));
    assert!(!is_broken(counts(5, 5)) && !is_broken(counts(30_000, 1_000_000)));
}

#[test]
fn regression_needs_confidence_and_a_minimum_effect() {
    assert!(is_clearly_worse(counts(5, 5), counts(0, 5)));
    assert!(is_clearly_worse(counts(50, 250), counts(7, 750)));
    assert!(!is_clearly_worse(counts(2, 2), counts(0, 1000)));
    assert!(!is_clearly_worse(counts(3, 20), counts(0, 60)));
    assert!(!is_clearly_worse(counts(10_000, 1_000_000), counts(0, 1_000_000)));
    assert!(!is_clearly_worse(counts(100, 100), counts(300, 300)));
    assert!(!is_clearly_worse(counts(100, 100), counts(0, 0)));
}
