//! The loop that starts what `schedule` decides, and stores what comes of it.

use crate::{
    Config, ConfigError, Host, Wanted, account,
    backoff::{
        self, ACME_RECHECK_MAX, ACME_REISSUE_MIN_INTERVAL, ACME_RENEWAL_INFO_INTERVALS, ACME_RETRY,
        ACME_RETRY_MAX,
    },
    ca::{Ca, Window},
    eligible_names::may_use_dns,
    error::Error,
    order::Attempt,
    random,
    rate_limit::{self, Limit},
    schedule::{Job, Memory, View},
    state::IssuerState,
};
use futures_util::FutureExt;
use holdfast_types::{
    DurationMs, HostPattern, Timestamp,
    certificate::{Cause, Ledger, Renewal, Validation},
};
use parking_lot::Mutex;
use std::{convert::Infallible, os::unix::fs::PermissionsExt, panic::AssertUnwindSafe, sync::Arc};
use tokio::task::JoinSet;

/// Orders and renews certificates. Cheap to clone.
#[derive(Clone)]
pub struct Issuer {
    config: Config,
    ca: Arc<Ca>,
}

impl Issuer {
    /// Checks the flags and reads the CA file. Asks no server: call it at start, to refuse bad flags.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        // The key is decoded here only to check it.
        if let Some(external_account) = &config.external_account {
            account::binding(external_account)?;
        }

        if let Some(email) = &config.email
            && (!email.contains('@') || email.contains([',', ' ', ':']))
        {
            return Err(ConfigError(format!("--acme-email {email} is not one email address")));
        }

        // A bare name is looked for in PATH when it is run, so only a path can be checked.
        if let Some(path) = &config.dns_command
            && path.components().count() > 1
            && !path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
        {
            return Err(ConfigError(format!(
                "--acme-dns-command {} is not an executable file",
                path.display()
            )));
        }

        Ok(Self { ca: Arc::new(Ca::new(&config)?), config })
    }

    /// Works for `host` until it is dropped, which ends all that it has started. Run it anew for each term as leader.
    /// It asks the CA nothing while no name is wanted.
    pub async fn run<H: Host>(&self, host: Arc<H>) -> Infallible {
        let shared = Arc::new(IssuerState {
            config: self.config.clone(),
            ca: self.ca.clone(),
            ledger: Mutex::new(host.ledger()),
            memory: Mutex::new(Memory { started: host.now(), ..Memory::default() }),
            directory: Mutex::default(),
            account_turn: tokio::sync::Mutex::default(),
            host,
        });
        let mut jobs = JoinSet::new();
        loop {
            let wake = shared.start_jobs(&mut jobs);
            shared.host.busy(jobs.len());
            tokio::select! {
                () = shared.host.wait(wake) => {}
                // A name stops running only here, so that it is never planned with data from before its job ended.
                Some(Ok(name)) = jobs.join_next() => drop(shared.memory.lock().running.remove(&name)),
            }
        }
    }
}

impl<H: Host> IssuerState<H> {
    /// Starts the jobs that are due, and returns when to look again.
    fn start_jobs(self: &Arc<Self>, jobs: &mut JoinSet<HostPattern>) -> Timestamp {
        let wanted = self.host.wanted();
        let edges = self.host.edges();
        let now = self.host.now();

        let mut memory = self.memory.lock();
        let ledger = self.ledger.lock();
        memory.prune(&wanted, now);
        let plan = View {
            config: &self.config,
            wanted: &wanted,
            edges: &edges,
            ledger: &ledger,
            memory: &memory,
            now,
        }
        .plan();

        let wake = plan.wake;
        let start: Vec<_> = plan.start.into_iter().map(|(wanted, job)| (wanted.clone(), job)).collect();
        for (wanted, job) in start {
            memory.running.insert(wanted.name.clone(), job.clone());
            jobs.spawn(self.clone().work(wanted, job));
        }
        wake
    }

    async fn work(self: Arc<Self>, wanted: Wanted, job: Job) -> HostPattern {
        let work = async {
            match job {
                Job::Order => self.order(&wanted).await,
                Job::Suggestion => self.refresh_suggestion(&wanted).await,
                Job::StoreBlocker(failure, retry_at) => {
                    let noted =
                        backoff::noted(&wanted.renewal, failure, &self.config.directory, self.host.now());
                    Ok(self.host.store_renewal(&wanted.name, Renewal { retry_at, ..noted }).await?)
                }
            }
        };

        let pause = match AssertUnwindSafe(work).catch_unwind().await {
            Ok(Ok(())) => return wanted.name,
            Ok(Err(error)) => {
                tracing::warn!(name = %wanted.name, %error, "the state of a certificate was not stored");
                ACME_RETRY
            }
            Err(_) => ACME_RECHECK_MAX,
        };
        let until = self.host.now().plus(pause);
        self.memory.lock().paused_until.insert(wanted.name.clone(), until);
        wanted.name
    }

    /// Makes one attempt to get a certificate for a name. If the attempt fails, stores the reason and the time of the
    /// next attempt.
    async fn order(&self, wanted: &Wanted) -> Result<(), Error> {
        let name = &wanted.name;
        let began = self.host.now();
        let mut attempt = Attempt::new(self, wanted);
        let error = match attempt.run().await {
            Ok(()) => {
                self.memory.lock().outage = None;
                self.memory.lock().dns_failures.remove(name);
                return Ok(());
            }
            Err(error) => error,
        };

        let mut failure = error.failure();
        let now = self.host.now();
        tracing::warn!(%name, error = failure.message, "no certificate");

        let is_rejected = matches!(error.cause, Cause::Validation | Cause::Refused);
        if affects_all_names(&error, name) {
            // Record an outage of the CA, and forget its directory so that it is fetched again.
            self.memory.lock().record_ca_outage(failure.clone(), began, now, random());
            *self.directory.lock() = None;
        } else if is_rejected {
            // A CA that rejects an order is working, so any earlier outage is over.
            self.memory.lock().outage = None;
        }

        // A name that leads to no edge can be validated only by DNS. Those failures have a backoff of their own.
        let has_dns_validation_failed =
            attempt.has_only_dns_method && (is_rejected || error.cause == Cause::DnsCommand);
        if has_dns_validation_failed {
            failure = self.memory.lock().record_dns_failure(wanted, &failure, now, random());
        }

        let mut renewal =
            backoff::renewal_after_failure(wanted, failure, &self.config.directory, now, random());
        if let Some(wait) = error.retry_after {
            let until = self.record_retry_after(&error, name, wait, now).await?;
            renewal.retry_at = renewal.retry_at.max(until);
        }

        // Do not retry before the rate limit on failed validations allows one more attempt. This keeps the CA's error
        // as the stored failure, which helps the user more than an error about the rate limit.
        let attempts_needed = 1;
        let limit_end = Limit::FailedValidations(name).available_at(&self.ledger.lock(), attempts_needed);
        renewal.retry_at = renewal.retry_at.max(limit_end);

        if let Some(failed_method) = attempt.failed_method {
            renewal.validation = self.next_method_after(failed_method, wanted);
        }

        // The failure is not stored if the name is no longer wanted, or has got a new certificate meanwhile.
        let Some(stored) = self.reload_if_same_certificate(wanted) else { return Ok(()) };

        // If a user has requested a retry while this attempt ran, keep that request. The user may have fixed the cause.
        let has_new_request = stored.renewal.requested && stored.renewal != wanted.renewal;
        if has_new_request {
            renewal.request();
        }
        self.host.store_renewal(name, renewal).await?;
        Ok(())
    }

    /// Records in the ledger that the CA has asked to wait, for this name or for all. Returns the end of the wait.
    async fn record_retry_after(
        &self,
        error: &Error,
        name: &HostPattern,
        wait: DurationMs,
        now: Timestamp,
    ) -> Result<Timestamp, Error> {
        let (entry, until) = if affects_all_names(error, name) {
            (rate_limit::retry_after_entry(&self.config, None), now.plus(wait.min(ACME_RETRY_MAX)))
        } else {
            (rate_limit::retry_after_entry(&self.config, Some(name)), now.plus(wait))
        };

        let spent = Ledger([(entry, until)].into());
        self.ledger.lock().merge(&spent, now);
        self.host.spend(spent).await?;
        Ok(until)
    }

    /// The method of validation that the next try prefers, after this one has failed.
    fn next_method_after(&self, failed_method: Validation, wanted: &Wanted) -> Option<Validation> {
        match failed_method {
            Validation::Http => Some(Validation::TlsAlpn),
            // The name may lead to edges that the CA cannot reach.
            Validation::TlsAlpn if may_use_dns(&self.config, wanted) => Some(Validation::Dns),
            Validation::TlsAlpn => Some(Validation::Http),
            Validation::Dns => None,
        }
    }

    /// Asks the CA for the time window in which a certificate should be renewed. Stores the window if it has changed,
    /// and schedules the next such request.
    async fn refresh_suggestion(&self, wanted: &Wanted) -> Result<(), Error> {
        let Some(facts) = &wanted.certificate else { return Ok(()) };
        let Some(renewal_id) = &facts.renewal_id else { return Ok(()) };

        let answer = self.fetch_window(renewal_id).await;
        let now = self.host.now();
        let retry_after = match &answer {
            Ok(Some(window)) => window.retry_after,
            // This CA offers no renewal information, so all such requests pause for the longest interval.
            Ok(None) => {
                let [.., longest_interval] = ACME_RENEWAL_INFO_INTERVALS;
                self.memory.lock().suggestions_paused_until = now.plus(longest_interval);
                None
            }
            // A refusal concerns only this certificate, so the requests for the others go on.
            Err(error) if error.cause == Cause::Refused => None,
            // Any other failure pauses the requests for renewal information. Orders are not affected.
            Err(error) => {
                let wait =
                    error.retry_after.unwrap_or_default().clamp(ACME_REISSUE_MIN_INTERVAL, ACME_RETRY_MAX);
                self.memory.lock().suggestions_paused_until = now.plus(wait);
                Some(wait)
            }
        };

        // Store a new window, unless the certificate has been replaced while the CA was asked.
        let stored_span = wanted.renewal.suggestion.as_ref().and_then(|suggestion| suggestion.window);
        if let Ok(Some(window)) = answer
            && stored_span != Some(window.span)
            && let Some(current) = self.reload_if_same_certificate(wanted)
        {
            let suggestion = Some(backoff::suggestion(facts, window.span, window.explanation, random()));
            self.host.store_renewal(&wanted.name, Renewal { suggestion, ..current.renewal }).await?;
        }

        let next_request = now.plus(backoff::delay_until_next_suggestion(facts, retry_after));
        self.memory.lock().next_suggestion_at.insert(facts.fingerprint.clone(), next_request);
        Ok(())
    }

    /// Fetches the renewal information of a certificate; none if the CA does not offer any.
    async fn fetch_window(&self, renewal_id: &str) -> Result<Option<Window>, Error> {
        let transport = self.transport().await?;
        let Some(url) = &transport.directory.renewal_info else { return Ok(None) };
        self.ca.window(url, renewal_id).await.map(Some)
    }

    /// The name as it is stored now, if it is still wanted and has the same certificate.
    fn reload_if_same_certificate(&self, before: &Wanted) -> Option<Wanted> {
        self.host
            .wanted()
            .into_iter()
            .find(|present| present.name == before.name && present.certificate == before.certificate)
    }
}

/// Whether an error of one name would meet all other names too.
fn affects_all_names(error: &Error, name: &HostPattern) -> bool {
    // No field says what a rate limit is about, but CAs name the domain in the message if it is about one.
    let is_account_limit =
        error.has_problem_type("rateLimited") && !error.message.contains(rate_limit::registered_domain(name));
    error.cause == Cause::Unavailable || is_account_limit
}
