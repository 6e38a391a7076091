//! The statistical tests that tell failures of an app from chance (docs/internals/answers.md).

use holdfast_types::answers::RequestCounts;

/// The share of failures that an app may have in ordinary life.
const ORDINARY_SHARE: f64 = 0.02;
/// The share of failures of an app that is broken. The test divides the two at about 5 %.
const BROKEN_SHARE: f64 = 0.10;
/// How much more likely the counts must be for a broken app than for an ordinary one. It takes six failures or more.
const LIKELIHOOD_RATIO_MIN: f64 = 10_000.0;

/// By how much the new instances' share of failures must exceed that of the old ones.
const EFFECT_MIN: f64 = 0.05;
/// The quantile of the normal distribution for a one-sided confidence of 99.9 %.
const Z: f64 = 3.09;
/// The normal approximation is poor for fewer failures.
const FAILURES_MIN: u32 = 3;

/// Whether more requests fail than in ordinary life.
///
/// This is the ratio of Wald's sequential probability ratio test ("Sequential Tests of Statistical Hypotheses", 1945).
pub fn is_broken(counts: RequestCounts) -> bool {
    let per_failure = (BROKEN_SHARE / ORDINARY_SHARE).ln();
    let per_success = ((1.0 - BROKEN_SHARE) / (1.0 - ORDINARY_SHARE)).ln();
    let log_ratio = f64::from(counts.failed) * per_failure + f64::from(counts.succeeded()) * per_success;
    log_ratio >= LIKELIHOOD_RATIO_MIN.ln()
}

/// Whether there were enough requests to see failures, and only an ordinary share of them has failed.
pub(super) fn is_ordinary(counts: RequestCounts) -> bool {
    counts.total >= 10 && share(counts) <= ORDINARY_SHARE
}

/// Whether `new` fails clearly more requests than `old`: the whole confidence interval of the difference lies above
/// `EFFECT_MIN`.
///
/// The interval is that of Agresti and Caffo (The American Statistician 54, 2000), which suits small samples. It adds one
/// success and one failure to each side.
pub fn is_clearly_worse(new: RequestCounts, old: RequestCounts) -> bool {
    let new_estimate = Estimate::of(new);
    let old_estimate = Estimate::of(old);
    let error = (new_estimate.variance + old_estimate.variance).sqrt();
    new.failed >= FAILURES_MIN && new_estimate.share - old_estimate.share - Z * error > EFFECT_MIN
}

/// Whether `new` fails more requests than `old` so far, which may be chance.
pub(super) fn looks_worse(new: RequestCounts, old: RequestCounts) -> bool {
    share(new) - share(old) > EFFECT_MIN
}

/// The share of the requests that have failed, from 0 to 1. It is 0 without requests.
pub(super) fn share(counts: RequestCounts) -> f64 {
    f64::from(counts.failed) / f64::from(counts.total.max(1))
}

struct Estimate {
    share: f64,
    variance: f64,
}

impl Estimate {
    fn of(counts: RequestCounts) -> Self {
        let total = f64::from(counts.total) + 2.0;
        let share = (f64::from(counts.failed) + 1.0) / total;
        Self { share, variance: share * (1.0 - share) / total }
    }
}
