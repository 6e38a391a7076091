//! Decides what to start now, and when to look again.
//!
//! A name has one job at most. While the CA is away one name at a time is tried, and the others are only told why they
//! wait. A name that waits is told once, so that waiting causes no writes.

use crate::{
    Config, Edges, Wanted,
    backoff::{self, ACME_RECHECK_MAX, ACME_RETRY_MAX},
    eligible_names::missing_setup,
    rate_limit::{Limit, base, retry_after_entry},
};
use holdfast_types::{
    Digest, DurationMs, HostPattern, Timestamp,
    certificate::{Cause, Failure, Ledger, Renewal},
};
use std::collections::{BTreeMap, BTreeSet};

/// Names that are worked on at once.
pub const ACME_JOBS: usize = 8;
/// A name without a certificate ranks like one whose certificate ends so soon.
const NEW_NAME_RANK: DurationMs = DurationMs::from_secs(24 * 3600);
const NEVER: Timestamp = Timestamp::from_ms(u64::MAX);

/// Work on one name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// Try to get a certificate.
    Order,
    /// Store why it is not tried, and the time before which it will not be.
    StoreBlocker(Failure, Timestamp),
    /// Ask for renewal information.
    Suggestion,
}

/// What an issuer knows beyond what is stored. Losing it costs a few requests.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    pub started: Timestamp,
    pub running: BTreeMap<HostPattern, Job>,
    /// Names whose last result could not be stored, and until when they rest.
    pub paused_until: BTreeMap<HostPattern, Timestamp>,
    pub outage: Option<Outage>,
    /// When to ask for a certificate's renewal information again.
    pub next_suggestion_at: BTreeMap<Digest, Timestamp>,
    /// No renewal information is asked for before this time.
    pub suggestions_paused_until: Timestamp,
    /// Names that lead to no edge, and for which DNS-01 has failed.
    pub dns_failures: BTreeMap<HostPattern, DnsFailure>,
}

/// DNS-01 has a backoff of its own: it uses the CA's limits, while the name's records are checked often and for free.
#[derive(Debug)]
pub(crate) struct DnsFailure {
    pub message: String,
    pub count: u32,
    pub retry_at: Timestamp,
}

/// The CA has failed in a way that concerns all names.
#[derive(Debug)]
pub(crate) struct Outage {
    pub failure: Failure,
    pub count: u32,
    pub last_at: Timestamp,
    pub random: u64,
}

/// All that is decided on.
pub(crate) struct View<'a> {
    pub config: &'a Config,
    pub wanted: &'a [Wanted],
    pub edges: &'a Edges,
    pub ledger: &'a Ledger,
    pub memory: &'a Memory,
    pub now: Timestamp,
}

/// What to do.
#[derive(Debug)]
pub(crate) struct Plan<'a> {
    pub start: Vec<(&'a Wanted, Job)>,
    /// When to look again, unless a job ends or the host changes before.
    pub wake: Timestamp,
}

/// Tells which times have come, and remembers the earliest one that has not.
struct Timer {
    now: Timestamp,
    wake: Timestamp,
}

impl Timer {
    /// Whether a time has come. If it has not, the issuer wakes at that time or earlier.
    fn is_due(&mut self, time: Timestamp) -> bool {
        self.wake_by(time);
        time <= self.now
    }

    fn wake_by(&mut self, time: Timestamp) {
        if time > self.now {
            self.wake = self.wake.min(time);
        }
    }
}

impl<'a> View<'a> {
    /// Decides which jobs to start now, and when to plan again. Orders for certificates come before all other jobs.
    pub fn plan(&self) -> Plan<'a> {
        // `timer.is_due` also remembers the earliest time that is not due yet. That time is when to plan again.
        let mut timer = Timer { now: self.now, wake: self.now.plus(ACME_RETRY_MAX) };
        let outage_end = self.outage_end();
        let mut due_orders = Vec::new();
        let mut other_jobs = Vec::new();

        // Only one suggestion (the CA's advice on when to renew) is fetched at a time. Suggestions are never urgent,
        // and the first answer may show that the CA offers none.
        let mut is_fetching_suggestion = self.memory.running.values().any(|job| *job == Job::Suggestion);

        for wanted in self.wanted {
            let paused_until = self.memory.paused_until.get(&wanted.name).copied().unwrap_or_default();
            let is_running = self.memory.running.contains_key(&wanted.name);
            if is_running || !timer.is_due(paused_until) {
                continue;
            }

            // A certificate that needs no renewal yet may still need a new suggestion.
            let renewal_time = self.renewal_time(wanted);
            if !timer.is_due(renewal_time) {
                let suggestion_time = self.suggestion_time(wanted).max(outage_end);
                if timer.is_due(suggestion_time) && !is_fetching_suggestion {
                    is_fetching_suggestion = true;
                    other_jobs.push((wanted, Job::Suggestion));
                }
                continue;
            }

            let Some((failure, blocked_until)) = self.blocker(wanted, outage_end) else {
                due_orders.push(wanted);
                continue;
            };

            // The order is due but blocked. Store the reason for the user, unless it is stored already.
            timer.wake_by(blocked_until);
            if !is_reported(wanted, &failure) {
                // A block without a known end may be lifted at any moment, so it must not delay the next attempt.
                let retry_at = if blocked_until == NEVER { self.now } else { blocked_until };
                other_jobs.push((wanted, Job::StoreBlocker(failure, retry_at)));
            }
        }

        let orders = self.most_urgent_orders(due_orders).into_iter().map(|wanted| (wanted, Job::Order));
        let free_slots = ACME_JOBS.saturating_sub(self.memory.running.len());
        Plan { start: orders.chain(other_jobs).take(free_slots).collect(), wake: timer.wake }
    }

    /// Chooses the names that may be ordered now, the most urgent of each org and environment first.
    fn most_urgent_orders(&self, mut names: Vec<&'a Wanted>) -> Vec<&'a Wanted> {
        let max_orders = if self.memory.outage.is_some() {
            // During an outage the names take turns. Otherwise one that makes the CA fail would hold up all others.
            names.sort_by_key(|wanted| wanted.renewal.last_try.as_ref().map(|last| last.at));
            1
        } else {
            let new_name_rank = self.now.plus(NEW_NAME_RANK);
            names.sort_by_key(|wanted| {
                wanted.certificate.as_ref().map_or(new_name_rank, |facts| facts.not_after)
            });
            names = self.in_turns(names, |wanted| wanted.owner.map(|(_, env)| env));
            names = self.in_turns(names, |wanted| wanted.owner.map(|(org, _)| org));
            (1..=ACME_JOBS).take_while(|count| self.has_room_for_orders(*count)).count()
        };

        if self.config.dns_command.is_some() {
            // A name and its wildcard share one TXT name, and many DNS commands replace or remove all its records. So
            // only one of the two is ordered at a time.
            let mut busy_records: BTreeSet<&str> = self.memory.running.keys().map(base).collect();
            names.retain(|&wanted| busy_records.insert(base(&wanted.name)));
        }

        let running_orders = self.memory.running.values().filter(|job| **job == Job::Order).count();
        names.truncate(max_orders.saturating_sub(running_orders));
        names
    }

    fn has_room_for_orders(&self, count: usize) -> bool {
        !self.config.counts_limits || Limit::Orders.available_at(self.ledger, count as u64) <= self.now
    }

    /// Lets holders take turns, first those with the fewest jobs. The names of each keep their order.
    fn in_turns<K: Ord>(&self, names: Vec<&'a Wanted>, holder: impl Fn(&Wanted) -> K) -> Vec<&'a Wanted> {
        let mut job_counts = BTreeMap::<K, usize>::new();
        for running in self.wanted.iter().filter(|wanted| self.memory.running.contains_key(&wanted.name)) {
            *job_counts.entry(holder(running)).or_default() += 1;
        }

        // The turn of a name is the number of jobs that its holder has before it.
        let mut turns = Vec::new();
        for wanted in names {
            let job_count = job_counts.entry(holder(wanted)).or_default();
            turns.push((*job_count, wanted));
            *job_count += 1;
        }

        turns.sort_by_key(|(turn, _)| *turn);
        turns.into_iter().map(|(_, wanted)| wanted).collect()
    }

    /// When a name needs its next order.
    fn renewal_time(&self, wanted: &Wanted) -> Timestamp {
        let renewal = &wanted.renewal;
        let directory = &self.config.directory;

        // A certificate of another CA, such as a staging one, is replaced at once.
        let is_from_other_ca = renewal.issued_by.as_ref().is_some_and(|issuer| issuer != directory);
        let present = if is_from_other_ca { None } else { wanted.certificate.as_ref() };

        // The wait after the last try no longer applies with another CA, or after a restart, which may have brought the
        // flags that fix its failure.
        let is_wait_obsolete = renewal.last_try.as_ref().is_some_and(|last| {
            let fixable = [Cause::Setup, Cause::Dns, Cause::DnsCommand, Cause::Unavailable];
            let is_fixable = last.failure.as_ref().is_some_and(|failure| fixable.contains(&failure.cause));
            last.directory != *directory || (is_fixable && last.at < self.memory.started)
        });
        if is_wait_obsolete {
            return Renewal { retry_at: Timestamp::ZERO, ..renewal.clone() }.due(present);
        }
        renewal.due(present)
    }

    fn suggestion_time(&self, wanted: &Wanted) -> Timestamp {
        let Some(facts) = &wanted.certificate else { return NEVER };
        let is_from_this_ca = wanted.renewal.issued_by.as_ref() == Some(&self.config.directory);
        if !is_from_this_ca || facts.renewal_id.is_none() || self.now >= facts.not_after {
            return NEVER;
        }

        let planned = self.memory.next_suggestion_at.get(&facts.fingerprint).copied().unwrap_or_default();
        planned.max(self.memory.suggestions_paused_until).max(self.retry_after(None))
    }

    /// When the CA is asked again after it has failed.
    fn outage_end(&self) -> Timestamp {
        let Some(outage) = &self.memory.outage else { return Timestamp::ZERO };
        let certificates = self.wanted.iter().filter_map(|wanted| wanted.certificate.as_ref());
        let max_waits = certificates.map(|facts| backoff::max_wait(facts, outage.last_at));
        let max_wait = max_waits.fold(ACME_RECHECK_MAX, Ord::min);
        outage.last_at.plus(backoff::wait(outage.count, max_wait, outage.random))
    }

    fn retry_after(&self, name: Option<&HostPattern>) -> Timestamp {
        self.ledger.0.get(&retry_after_entry(self.config, name)).copied().unwrap_or_default()
    }

    /// Why a name that is due is not tried now, and until when.
    fn blocker(&self, wanted: &Wanted, outage_end: Timestamp) -> Option<(Failure, Timestamp)> {
        let name = &wanted.name;
        if let Some(message) = missing_setup(self.config, self.edges, wanted) {
            return Some((Failure { cause: Cause::Setup, message }, NEVER));
        }

        // A try that a user has just requested does not wait for the end of an outage.
        let retry_after = self.retry_after(None).max(self.retry_after(Some(name)));
        let is_just_requested = wanted.renewal.requested && wanted.renewal.retry_at == Timestamp::ZERO;
        let until = if is_just_requested { retry_after } else { retry_after.max(outage_end) };
        if until > self.now {
            let outage_failure = self.memory.outage.as_ref().map(|outage| &outage.failure);
            let failure = match outage_failure.or(wanted.renewal.failure()) {
                Some(failure) => failure.clone(),
                None => Failure {
                    cause: Cause::RateLimit,
                    message: format!("the CA has asked us to wait until {until}"),
                },
            };
            return Some((failure, until));
        }

        if self.config.counts_limits { self.exhausted_limit(wanted) } else { None }
    }

    /// Finds the rate limit that holds up an order for this name longest, and returns when it has room again.
    fn exhausted_limit(&self, wanted: &Wanted) -> Option<(Failure, Timestamp)> {
        let name = &wanted.name;
        let mut limits = vec![Limit::Orders, Limit::FailedValidations(name), Limit::Duplicates(name)];
        if wanted.certificate.is_none() {
            limits.push(Limit::Domain(name));
        }
        limits.extend(Limit::owner_limits(wanted));

        let limit = limits.into_iter().max_by_key(|limit| limit.available_at(self.ledger, 1))?;
        let until = limit.available_at(self.ledger, 1);
        if until <= self.now {
            return None;
        }
        Some((Failure { cause: Cause::RateLimit, message: limit.message() }, until))
    }
}

/// Whether the stored failure of a name says already why it waits. Only a fault of the setup is stored again when its
/// message changes.
fn is_reported(wanted: &Wanted, failure: &Failure) -> bool {
    let Some(stored) = wanted.renewal.failure() else { return false };
    if failure.cause == Cause::Setup { stored == failure } else { stored.cause == failure.cause }
}

impl Memory {
    /// Forgets what concerns names and certificates that are gone.
    pub fn prune(&mut self, wanted: &[Wanted], now: Timestamp) {
        self.paused_until.retain(|_, until| *until > now);
        self.dns_failures.retain(|_, failure| failure.retry_at.plus(ACME_RETRY_MAX) > now);
        if self.next_suggestion_at.len() > 2 * wanted.len() {
            let present: BTreeSet<_> =
                wanted.iter().filter_map(|name| Some(&name.certificate.as_ref()?.fingerprint)).collect();
            self.next_suggestion_at.retain(|fingerprint, _| present.contains(fingerprint));
        }
    }

    /// Notes that DNS-01 has failed for a name that leads to no edge. Returns the failure to store.
    pub fn record_dns_failure(
        &mut self,
        wanted: &Wanted,
        failure: &Failure,
        now: Timestamp,
        random: u64,
    ) -> Failure {
        let name = &wanted.name;
        // From the third step on, so that a failed validation is always left for HTTP-01.
        let count = self.dns_failures.get(name).map_or(3, |last| last.count.saturating_add(1));
        let max = wanted.certificate.as_ref().map_or(ACME_RETRY_MAX, |facts| backoff::max_wait(facts, now));
        let retry_at = now.plus(backoff::wait(count, max.min(ACME_RETRY_MAX), random));
        let message = format!("{name} leads to no edge, and DNS-01 has failed: {}", failure.message);
        self.dns_failures.insert(name.clone(), DnsFailure { message: message.clone(), count, retry_at });
        crate::error::Error::new(Cause::Dns, message).failure()
    }

    /// Notes a failure that concerns all names. Tries that ran side by side count as one.
    pub fn record_ca_outage(&mut self, failure: Failure, began: Timestamp, now: Timestamp, random: u64) {
        let count = match &self.outage {
            None => 1,
            Some(last) if last.last_at <= began => last.count.saturating_add(1),
            Some(last) => last.count,
        };
        self.outage = Some(Outage { failure, count, last_at: now, random });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LETS_ENCRYPT;
    use holdfast_golden::assert_wording;
    use holdfast_types::certificate::{Facts, Renewal};

    const DAY: u64 = 86_400_000;
    const NOW: Timestamp = Timestamp::from_ms(1000 * DAY);

    /// A name with so many days left of ninety.
    fn name(name: &str, days_left: Option<u64>) -> Wanted {
        let name: HostPattern = name.parse().expect("valid");
        let certificate = days_left.map(|days| Facts {
            fingerprint: Digest::from_sha256([0; 32]),
            names: vec![name.clone()],
            issuer: String::new(),
            not_before: Timestamp::from_ms((910 + days) * DAY),
            not_after: Timestamp::from_ms((1000 + days) * DAY),
            renewal_id: None,
        });
        Wanted { name, certificate, renewal: Renewal::default(), owner: None, is_approved: false }
    }

    fn plan(wanted: &[Wanted], ledger: &Ledger, memory: &Memory) -> (Vec<(String, Job)>, DurationMs) {
        let config = Config::new(LETS_ENCRYPT);
        let edges = Edges { tls_port: Some(443), ..Edges::default() };
        let plan = View { config: &config, wanted, edges: &edges, ledger, memory, now: NOW }.plan();
        (plan.start.into_iter().map(|(one, job)| (one.name.to_string(), job)).collect(), plan.wake.since(NOW))
    }

    #[test]
    fn schedules_by_earliest_expiry_with_one_job_per_name() {
        let wanted = [
            ("a.org", Some(20)),
            ("b.org", None),
            ("c.org", Some(0)),
            ("d.org", Some(31)),
            ("e.org", Some(2)),
        ];
        let wanted = wanted.map(|(text, days)| name(text, days));
        let memory = Memory { running: [(wanted[4].name.clone(), Job::Order)].into(), ..Memory::default() };
        let (start, _) = plan(&wanted, &Ledger::default(), &memory);
        assert_eq!(start, ["c.org", "b.org", "a.org"].map(|name| (name.to_owned(), Job::Order)));
    }

    #[test]
    fn new_orders_stay_within_limit() {
        let wanted: Vec<_> = (0..20).map(|index| name(&format!("shop{index}.org"), None)).collect();
        let after = |orders: usize| {
            let mut ledger = Ledger::default();
            (0..orders).for_each(|_| ledger.merge(&Limit::Orders.take(&ledger, NOW), NOW));
            let (start, wait) = plan(&wanted, &ledger, &Memory::default());
            (start.iter().filter(|(_, job)| *job == Job::Order).count(), wait.to_string())
        };
        assert_eq!([after(0).0, after(297).0], [ACME_JOBS, 2]);
        assert_eq!(after(299), (0, "36s".to_owned()));
    }

    #[test]
    fn one_environment_or_org_does_not_get_all_orders() {
        use holdfast_types::{EnvId, OrgId};
        let of = |text: &str, org: u128, env: u128| Wanted {
            owner: Some((OrgId::from_u128(org), EnvId::from_u128(env))),
            ..name(text, None)
        };
        let mut wanted: Vec<_> = (0..20).map(|index| of(&format!("shop{index}.org"), 1, 1)).collect();
        wanted.extend([of("sibling.org", 1, 2), of("stranger.org", 2, 3)]);
        let after = |orders: usize| -> Vec<String> {
            let mut ledger = Ledger::default();
            for limit in Limit::owner_limits(&wanted[0]).into_iter().chain([Limit::Orders]) {
                (0..orders).for_each(|_| ledger.merge(&limit.take(&ledger, NOW), NOW));
            }
            let (start, _) = plan(&wanted, &ledger, &Memory::default());
            start.into_iter().filter(|(_, job)| *job == Job::Order).map(|(name, _)| name).take(3).collect()
        };
        assert_eq!(after(200), ["shop0.org", "stranger.org", "sibling.org"]);
        assert_eq!(after(250), ["sibling.org", "stranger.org"]);
        assert_eq!(after(280), ["stranger.org"]);
    }

    #[test]
    fn dns_validation_needs_approval_and_takes_one_record_at_a_time() {
        let dns_allow = vec!["open.org".parse().expect("a domain")];
        let config = Config { dns_command: Some("set-txt".into()), dns_allow, ..Config::new(LETS_ENCRYPT) };
        let approved = |text: &str| Wanted { is_approved: true, ..name(text, None) };
        let wanted = [
            name("*.old.org", Some(0)),
            approved("shop.org"),
            approved("*.shop.org"),
            name("*.a.open.org", None),
            name("*.reopen.org", None),
        ];
        let edges = Edges { tls_port: Some(443), ..Edges::default() };
        let ledger = Ledger::default();
        let memory = Memory::default();
        let view = View {
            config: &config,
            wanted: &wanted,
            edges: &edges,
            ledger: &ledger,
            memory: &memory,
            now: NOW,
        };
        let orders = view.plan().start.into_iter().filter(|(_, job)| *job == Job::Order);
        let orders: Vec<&str> = orders.map(|(one, _)| one.name.as_str()).collect();
        assert_eq!(orders, ["*.old.org", "shop.org", "*.a.open.org"]);
    }

    #[test]
    fn lets_encrypt_is_never_asked_for_a_reserved_name() {
        let message = |wanted: Wanted| {
            let (start, _) = plan(&[wanted], &Ledger::default(), &Memory::default());
            let [(_, Job::StoreBlocker(failure, _))] = &start[..] else { panic!("{start:?}") };
            failure.message.clone()
        };
        let owner = Some((holdfast_types::OrgId::from_u128(1), holdfast_types::EnvId::from_u128(2)));
        for text in
            ["shop.test", "*.shop.example", "localhost", "a.localhost", "a.invalid", "a.internal", "a.local"]
        {
            assert_wording!(text, message(Wanted { owner, ..name(text, None) }));
        }
        assert_wording!("name of the console", message(name("console.test", None)));
    }

    #[test]
    fn names_count_toward_registered_domain_limit() {
        for (text, domain) in
            [("*.a.shop.org", "shop.org"), ("a.shop.co.uk", "shop.co.uk"), ("a.shop.de", "shop.de")]
        {
            assert_eq!(crate::rate_limit::registered_domain(&name(text, None).name), domain);
        }
    }
}
