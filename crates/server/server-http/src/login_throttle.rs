//! Throttles logins after wrong passwords and codes, by name, address, device and user. The counters are in memory and bounded.

use crate::{
    known_devices::Device,
    rate_limit::{locked, rate_limited},
    response::Result,
};
use holdfast_types::{DurationMs, EventId, PersonId};
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// Failed logins within [`LOGIN_WINDOW`] per known device, and per name and address; further logins from there are
/// throttled.
pub const LOGIN_FAILURES: u32 = 10;
/// Failed logins within [`LOGIN_WINDOW`] per address; then unknown devices at that address are throttled.
const LOGIN_FAILURES_PER_ADDRESS: u32 = 50;
/// Failed logins within [`LOGIN_WINDOW`] per name; then the name is throttled on unknown devices. This allows 10
/// million guesses a year against passwords of at least `PASSWORD_MIN_CHARS` characters.
pub const LOGIN_FAILURES_PER_NAME: u32 = 100;
/// The window in which failed logins are counted.
pub const LOGIN_WINDOW: DurationMs = DurationMs::from_secs(300);
/// Wrong codes of an authenticator app within [`CODE_WINDOW`] per user, from all sources together. Three of a million
/// codes are right at a time, so a year of guessing at one server succeeds with a chance of about 2 %.
pub const CODE_FAILURES: u32 = 10;
/// The window in which wrong codes are counted.
const CODE_WINDOW: DurationMs = DurationMs::from_secs(12 * 3600);
/// Names, addresses and devices whose failed logins are counted; past it those with the fewest are forgotten.
const LOGIN_THROTTLE_ENTRIES_MAX: usize = 10_000;

/// Failed logins, and the number of logins by outcome.
///
/// Anyone can fail under any name. So a device from which the user has logged in before has its own counter, which others
/// cannot fill; the counters of names and addresses are for all other devices.
#[derive(Debug, Default)]
pub struct Logins {
    failures: Mutex<Failures>,
    /// These are kept apart, so that failed logins under invented names cannot push them out.
    code_failures: Mutex<Failures>,
    opened: AtomicU64,
    failed: AtomicU64,
    rejected: AtomicU64,
}

/// A counter of failed logins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Counter {
    Device(Device),
    /// A logged-in user who changes the password.
    Member(PersonId),
    Name(String),
    NameFrom(String, IpAddr),
    Address(IpAddr),
    /// Logins with a provider.
    Provider(IpAddr),
    /// The codes of a user since the event that set the password. A new password shuts out the person who was guessing.
    Codes(PersonId, EventId),
}

impl Counter {
    const fn limit(&self) -> u32 {
        match self {
            Self::Device(_) | Self::Member(_) | Self::NameFrom(..) => LOGIN_FAILURES,
            Self::Address(_) | Self::Provider(_) => LOGIN_FAILURES_PER_ADDRESS,
            Self::Name(_) => LOGIN_FAILURES_PER_NAME,
            Self::Codes(..) => CODE_FAILURES,
        }
    }

    /// How much is left of a window that began at `since`.
    fn time_left(&self, since: Instant, now: Instant) -> Duration {
        let window = if matches!(self, Self::Codes(..)) { CODE_WINDOW } else { LOGIN_WINDOW };
        Duration::from(window).saturating_sub(now.duration_since(since))
    }
}

/// A login attempt, which counts as failed until it is forgiven.
#[must_use]
#[derive(Debug)]
pub struct Attempt(Vec<Counter>);

impl Logins {
    /// The number of logins by outcome.
    pub fn counts(&self) -> [(&'static str, u64); 3] {
        [
            ("opened", self.opened.load(Ordering::Relaxed)),
            ("failed", self.failed.load(Ordering::Relaxed)),
            ("turned_away", self.rejected.load(Ordering::Relaxed)),
        ]
    }

    /// Counts an attempt before it is made, so that parallel ones do not exceed the limit.
    pub(crate) fn begin(&self, name: &str, from: Option<IpAddr>, device: Option<Device>) -> Result<Attempt> {
        let mut counters = vec![Counter::Name(name.to_owned())];
        if let Some(network) = network(from) {
            counters.extend([Counter::NameFrom(name.to_owned(), network), Counter::Address(network)]);
        }
        self.begin_by(device, counters)
    }

    /// Counts an attempt of a logged-in user to change its password.
    pub fn begin_again(&self, member: PersonId) -> Result<Attempt> {
        self.begin_by(None, vec![Counter::Member(member)])
    }

    /// Counts a guess at the code of a user's app. `password` is the event that set the password which was given.
    pub(crate) fn begin_code(&self, member: PersonId, password: EventId) -> Result<Attempt> {
        let by = vec![Counter::Codes(member, password)];
        let Some(wait) = locked(&self.code_failures).count(&by, Instant::now()) else {
            return Ok(Attempt(by));
        };

        self.rejected.fetch_add(1, Ordering::Relaxed);
        let or = ", or use a recovery code; if the wrong codes were not yours, change your password";
        Err(rate_limited("too many wrong codes were tried with this user's password", wait, or))
    }

    /// The code was right.
    pub(crate) fn forgive_code(&self, attempt: &Attempt) {
        locked(&self.code_failures).forgive(&attempt.0);
    }

    /// Counts an attempt to log in with a provider, whose user is not known yet.
    pub(crate) fn begin_provider_login(
        &self,
        address: Option<IpAddr>,
        device: Option<Device>,
    ) -> Result<Attempt> {
        let counters = Vec::from_iter(network(address).map(Counter::Provider));
        self.begin_by(device, counters)
    }

    /// A device whose own counter is full counts as unknown: an app on this host may have got its cookie.
    fn begin_by(&self, device: Option<Device>, counters: Vec<Counter>) -> Result<Attempt> {
        if let Some(device) = device
            && let Ok(attempt) = self.count(vec![Counter::Device(device)])
        {
            return Ok(attempt);
        }

        self.count(counters).map_err(|wait| {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            let or = ", or use a token or a browser you have logged in with before";
            rate_limited("too many logins failed under this name or from this address", wait, or)
        })
    }

    fn count(&self, counters: Vec<Counter>) -> std::result::Result<Attempt, Duration> {
        match locked(&self.failures).count(&counters, Instant::now()) {
            Some(wait) => Err(wait),
            None => Ok(Attempt(counters)),
        }
    }

    /// A session was opened.
    pub(crate) fn opened(&self) {
        self.opened.fetch_add(1, Ordering::Relaxed);
    }

    /// The login succeeded.
    pub fn forgive(&self, attempt: &Attempt) {
        locked(&self.failures).forgive(&attempt.0);
    }

    /// The password was wrong.
    pub fn failed(&self) {
        self.failed.fetch_add(1, Ordering::Relaxed);
    }
}

/// An IPv6 network of 64 bits counts as one address. None for loopback, where all users have the same address.
fn network(address: Option<IpAddr>) -> Option<IpAddr> {
    match address?.to_canonical() {
        own if own.is_loopback() => None,
        IpAddr::V6(v6) => Some(IpAddr::V6((u128::from(v6) & !(u128::MAX >> 64)).into())),
        v4 => Some(v4),
    }
}

/// The number of failures, each in a window that begins with the first.
#[derive(Debug, Default)]
struct Failures(BTreeMap<Counter, (Instant, u32)>);

impl Failures {
    /// Counts a failed login in each of the `counters`, unless one of them has reached its limit.
    ///
    /// Returns how long the client must wait if a limit has been reached, and otherwise `None`.
    fn count(&mut self, counters: &[Counter], now: Instant) -> Option<Duration> {
        let mut wait = Duration::ZERO;
        for counter in counters {
            if let Some((since, failures)) = self.0.get(counter)
                && *failures >= counter.limit()
            {
                wait = wait.max(counter.time_left(*since, now));
            }
        }
        if !wait.is_zero() {
            return Some(wait);
        }

        // Expired counters are removed only when the table is about to overflow.
        if self.0.len() + counters.len() > LOGIN_THROTTLE_ENTRIES_MAX {
            self.0.retain(|counter, (since, _)| !counter.time_left(*since, now).is_zero());
        }

        for counter in counters {
            // A full table drops the counter with the fewest failures. An attacker therefore cannot reset the counter
            // of a real user by trying many invented names.
            if !self.0.contains_key(counter) && self.0.len() >= LOGIN_THROTTLE_ENTRIES_MAX {
                self.drop_counter_with_fewest_failures();
            }

            let (since, failures) = self.0.entry(counter.clone()).or_insert((now, 0));
            let has_expired = counter.time_left(*since, now).is_zero();
            if has_expired {
                *since = now;
                *failures = 0;
            }
            *failures += 1;
        }
        None
    }

    fn drop_counter_with_fewest_failures(&mut self) {
        let smallest = self.0.iter().min_by_key(|(_, (since, count))| (*count, *since));
        if let Some((counter, _)) = smallest {
            let counter = counter.clone();
            self.0.remove(&counter);
        }
    }

    fn forgive(&mut self, all: &[Counter]) {
        for by in all {
            if let Some((_, count)) = self.0.get_mut(by) {
                *count = count.saturating_sub(1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::Code;

    #[tokio::test(start_paused = true)]
    async fn counters_are_bounded_and_fake_names_do_not_reset_them() {
        let logins = Logins::default();
        fail(&logins, "ann", None, LOGIN_FAILURES_PER_NAME);
        for nth in 0..LOGIN_THROTTLE_ENTRIES_MAX + 100 {
            fail(&logins, &nth.to_string(), None, 1);
        }
        assert_eq!(locked(&logins.failures).0.len(), LOGIN_THROTTLE_ENTRIES_MAX);
        assert!(logins.begin("ann", None, None).is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_codes_count_for_hours_or_until_a_new_password() {
        let logins = Logins::default();
        let ann = PersonId::from_u128(1);
        let password = EventId::new(1);
        for _ in 0..CODE_FAILURES {
            let _failed = logins.begin_code(ann, password).expect("it may be tried");
        }

        tokio::time::advance(LOGIN_WINDOW.into()).await;
        assert!(logins.begin_code(ann, password).is_err());
        assert!(logins.begin_code(ann, EventId::new(2)).is_ok());

        tokio::time::advance(CODE_WINDOW.into()).await;
        assert!(logins.begin_code(ann, password).is_ok());
    }

    fn at(text: &str) -> Option<IpAddr> {
        Some(text.parse().expect("an address"))
    }

    fn fail(logins: &Logins, name: &str, from: Option<IpAddr>, times: u32) {
        for _ in 0..times {
            let _failed = logins.begin(name, from, None).expect("it may be tried");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_failures_throttle_only_their_source_address() {
        let logins = Logins::default();
        let here = at("192.0.2.1");
        let there = at("192.0.2.2");
        fail(&logins, "ann", here, LOGIN_FAILURES);
        let refused = logins.begin("ann", here, None).expect_err("too often").problem;
        assert_eq!((refused.code, refused.retry_after_s), (Code::RateLimited, Some(300)));
        fail(&logins, "ann", there, 1);
        // One that is refused does not count for others there.
        for nth in 1..LOGIN_FAILURES_PER_ADDRESS / LOGIN_FAILURES {
            fail(&logins, &format!("b{nth}"), here, LOGIN_FAILURES);
        }
        assert!(logins.begin("carl", here, None).is_err(), "many names from one address");
        fail(&logins, "carl", there, 1);
        tokio::time::advance(LOGIN_WINDOW.into()).await;
        let attempt = logins.begin("ann", here, None).expect("a while later");
        logins.forgive(&attempt);
        fail(&logins, "ann", here, LOGIN_FAILURES);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_logins_by_others_never_lock_out_known_device() {
        let logins = Logins::default();
        let member = PersonId::from_u128(1);
        let own = Some(Device::new(member, 1));
        let other = Some(Device::new(member, 2));
        for nth in 0..LOGIN_FAILURES_PER_NAME / LOGIN_FAILURES {
            fail(&logins, "ann", at(&format!("192.0.2.{nth}")), LOGIN_FAILURES);
        }
        assert!(logins.begin("ann", at("198.51.100.1"), None).is_err(), "from wherever");
        for here in [None, at("127.0.0.1"), at("192.0.2.1"), at("198.51.100.1")] {
            logins.forgive(&logins.begin("ann", here, own).expect("it is known"));
        }
        for _ in 0..LOGIN_FAILURES {
            let _failed = logins.begin("ann", None, own).expect("it may fail as often as others");
        }
        assert!(logins.begin("ann", None, own).is_err() && logins.begin("ann", None, other).is_ok());
        assert!(logins.begin_again(member).is_ok(), "a logged-in user can change the password");
    }

    #[tokio::test(start_paused = true)]
    async fn provider_logins_are_counted_separately() {
        let logins = Logins::default();
        let here = at("192.0.2.1");
        for _ in 0..LOGIN_FAILURES_PER_ADDRESS {
            logins.forgive(&logins.begin_provider_login(here, None).expect("forgiven"));
            let _failed = logins.begin_provider_login(here, None).expect("not that often");
        }
        assert!(
            logins.begin_provider_login(here, None).is_err()
                && logins.begin_provider_login(at("192.0.2.2"), None).is_ok()
        );
        let known = Some(Device::new(PersonId::from_u128(1), 1));
        assert!(logins.begin_provider_login(here, known).is_ok() && logins.begin("ann", here, None).is_ok());
        while logins.begin_provider_login(here, known).is_ok() {}
        assert!(
            logins.begin_provider_login(at("192.0.2.2"), known).is_ok(),
            "a thief of its cookie locks no device out"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn loopback_logins_are_limited_by_name_only() {
        let logins = Logins::default();
        for nth in 0..LOGIN_FAILURES_PER_ADDRESS * 2 {
            let here = if nth % 2 == 0 { "127.0.0.1" } else { "::ffff:127.0.0.1" };
            fail(&logins, &format!("a{nth}"), at(here), 1);
        }
    }

    #[test]
    fn ipv6_prefix_counts_as_one_address() {
        let of = |text: &str| network(at(text));
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:192.0.2.1"), of("192.0.2.1"));
    }
}
