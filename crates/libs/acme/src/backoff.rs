//! What is stored after a try or a suggestion of the CA, and how long to wait. Waits shrink with a certificate's lifetime.

use crate::Wanted;
use holdfast_types::{
    Backoff, DurationMs, Timestamp,
    certificate::{Cause, Facts, Failure, Renewal, Suggestion, Try},
};

/// The longest wait after a failed try, and the longest `Retry-After` that holds up all names.
pub(crate) const ACME_RETRY_MAX: DurationMs = DurationMs::from_secs(24 * 3600);
/// The wait after a name's first failed try. Each further failure makes it four times as long.
pub(crate) const ACME_RETRY: DurationMs = DurationMs::from_secs(4);
/// The longest wait after a failure that costs nothing of the CA's limits: of DNS, of edges, or of the CA itself.
pub(crate) const ACME_RECHECK_MAX: DurationMs = DurationMs::from_secs(15 * 60);
/// The least time between two certificates for a name, unless a user asks or they are short-lived. Also the pause after
/// the CA has failed to give renewal information.
pub(crate) const ACME_REISSUE_MIN_INTERVAL: DurationMs = DurationMs::from_secs(3600);
/// Between two requests for a certificate's renewal information: the least, the default, and the most (RFC 9773, 4.3).
pub(crate) const ACME_RENEWAL_INFO_INTERVALS: [DurationMs; 3] =
    [DurationMs::from_secs(60), DurationMs::from_secs(6 * 3600), DurationMs::from_secs(24 * 3600)];
const SECOND: DurationMs = DurationMs::from_secs(1);

fn part(whole: DurationMs, divisor: u64) -> DurationMs {
    DurationMs::from_ms(whole.as_ms() / divisor)
}

/// The longest wait that leaves ten tries in the last third of a lifetime. It grows once the certificate has expired.
pub(crate) fn max_wait(facts: &Facts, now: Timestamp) -> DurationMs {
    part(facts.lifetime(), 30).max(part(now.since(facts.not_after), 4)).max(SECOND)
}

/// The wait after so many failures in a row, less a random part of up to a quarter.
pub(crate) fn wait(failures: u32, max: DurationMs, random: u64) -> DurationMs {
    let whole = Backoff::new(ACME_RETRY, max).with_factor(4).nth_wait(failures.saturating_sub(1)).as_ms();
    DurationMs::from_ms(whole - random % (whole / 4 + 1))
}

/// With a failure noted. The time of the next try stays.
pub(crate) fn noted(renewal: &Renewal, failure: Failure, directory: &str, now: Timestamp) -> Renewal {
    let is_same = renewal.failure().is_some_and(|last| last.cause == failure.cause);
    Renewal {
        failures: if is_same { renewal.failures.saturating_add(1) } else { 1 },
        last_try: Some(Try { at: now, directory: directory.to_owned(), failure: Some(failure) }),
        ..renewal.clone()
    }
}

/// After a try that failed.
pub(crate) fn renewal_after_failure(
    wanted: &Wanted,
    failure: Failure,
    directory: &str,
    now: Timestamp,
    random: u64,
) -> Renewal {
    let max = match failure.cause {
        Cause::Setup | Cause::Dns | Cause::Unavailable | Cause::RateLimit => ACME_RECHECK_MAX,
        Cause::DnsCommand | Cause::Validation | Cause::Refused => ACME_RETRY_MAX,
    };
    let max = wanted.certificate.as_ref().map_or(max, |facts| max.min(max_wait(facts, now)));
    let renewal = noted(&wanted.renewal, failure, directory, now);
    Renewal { retry_at: now.plus(wait(renewal.failures, max, random)), ..renewal }
}

/// After a try that brought a certificate. The rest keeps a wrong clock or a wrong suggestion from causing a flood.
pub(crate) fn issued(before: &Renewal, facts: &Facts, directory: &str, now: Timestamp) -> Renewal {
    Renewal {
        last_try: Some(Try { at: now, directory: directory.to_owned(), failure: None }),
        retry_at: now.plus(part(facts.lifetime(), 10).clamp(SECOND, ACME_REISSUE_MIN_INTERVAL)),
        issued_by: Some(directory.to_owned()),
        validation: before.validation,
        ..Renewal::default()
    }
}

/// A random time in the CA's window (RFC 9773, 4.2), but not in the last tenth of the lifetime.
pub(crate) fn suggestion(
    facts: &Facts,
    (start, end): (Timestamp, Timestamp),
    explanation: Option<String>,
    random: u64,
) -> Suggestion {
    let chosen = start.plus(DurationMs::from_ms(random % end.since(start).as_ms().max(1)));
    let latest = facts.not_after.minus(part(facts.lifetime(), 10));
    Suggestion { window: Some((start, end)), renew_at: Some(chosen.min(latest)), explanation }
}

/// How long until the CA is asked for its suggestion again.
pub(crate) fn delay_until_next_suggestion(facts: &Facts, retry_after: Option<DurationMs>) -> DurationMs {
    let [min, default, max] = ACME_RENEWAL_INFO_INTERVALS;
    retry_after.unwrap_or(default).clamp(min, max).min(part(facts.lifetime(), 4).max(SECOND))
}
