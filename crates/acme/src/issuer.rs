//! The loop that starts what `schedule` decides, and stores what comes of it.

use crate::{
    Config, ConfigError, Host, Wanted, account,
    backoff::{
        self, ACME_RECHECK_MAX, ACME_REISSUE_MIN_INTERVAL, ACME_RENEWAL_INFO_INTERVALS, ACME_RETRY,
        ACME_RETRY_MAX,
    },
    ca::Ca,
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
    HostPattern, Timestamp,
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
        config.external_account.as_ref().map(account::binding).transpose()?;
        if let Some(email) =
            config.email.as_ref().filter(|email| !email.contains('@') || email.contains([',', ' ', ':']))
        {
            return Err(ConfigError(format!("--acme-email {email} is not one email address")));
        }
        // A bare name is looked for in PATH when it is run.
        if let Some(path) = config.dns_command.as_ref().filter(|path| path.components().count() > 1)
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
                // Only here, so that a name is never planned with what was read before its job ended.
                Some(Ok(name)) = jobs.join_next() => drop(shared.memory.lock().running.remove(&name)),
            }
        }
    }
}

impl<H: Host> IssuerState<H> {
    /// Returns when to look again.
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
                Job::Suggestion => self.suggestion(&wanted).await,
                Job::Note(failure, retry_at) => {
                    let noted =
                        backoff::noted(&wanted.renewal, failure, &self.config.directory, self.host.now());
                    Ok(self.host.store_renewal(&wanted.name, Renewal { retry_at, ..noted }).await?)
                }
            }
        };
        let rest = match AssertUnwindSafe(work).catch_unwind().await {
            Ok(Ok(())) => return wanted.name,
            Ok(Err(error)) => {
                tracing::warn!(name = %wanted.name, %error, "the state of a certificate was not stored");
                ACME_RETRY
            }
            Err(_) => ACME_RECHECK_MAX,
        };
        let until = self.host.now().plus(rest);
        self.memory.lock().paused_until.insert(wanted.name.clone(), until);
        wanted.name
    }

    /// Makes a try and stores how it went.
    async fn order(&self, wanted: &Wanted) -> Result<(), Error> {
        let name = &wanted.name;
        let began = self.host.now();
        let mut attempt = Attempt::new(self, wanted);
        let Err(error) = attempt.run().await else {
            self.memory.lock().outage = None;
            self.memory.lock().dns_failures.remove(name);
            return Ok(());
        };
        let mut failure = error.failure();
        let now = self.host.now();
        tracing::warn!(%name, error = failure.message, "no certificate");
        // No field says what a limit is about, but CAs name the domain if it is about one.
        let affects_all_names = error.cause == Cause::Unavailable
            || (error.is("rateLimited") && !error.message.contains(rate_limit::registered_domain(name)));
        if affects_all_names {
            self.memory.lock().ca_failed(failure.clone(), began, now, random());
            *self.directory.lock() = None;
        } else if matches!(error.cause, Cause::Validation | Cause::Refused) {
            self.memory.lock().outage = None;
        }
        if attempt.needs_dns && matches!(error.cause, Cause::DnsCommand | Cause::Validation | Cause::Refused)
        {
            failure = self.memory.lock().dns_failed(wanted, &failure, now, random());
        }
        let mut renewal = backoff::failed(wanted, failure, &self.config.directory, now, random());
        if let Some(wait) = error.retry_after {
            let until = now.plus(if affects_all_names { wait.min(ACME_RETRY_MAX) } else { wait });
            let spent = Ledger(
                [(rate_limit::retry_after_entry(&self.config, (!affects_all_names).then_some(name)), until)]
                    .into(),
            );
            self.ledger.lock().merge(&spent, now);
            self.host.spend(spent).await?;
            renewal.retry_at = renewal.retry_at.max(until);
        }
        // Waiting here keeps the CA's error on show, in place of a note about the limit.
        renewal.retry_at =
            renewal.retry_at.max(Limit::FailedValidations(name).room_at(&self.ledger.lock(), 1));
        match attempt.failed_method {
            Some(Validation::Http) => renewal.validation = Some(Validation::TlsAlpn),
            // The name may lead to edges that the CA cannot reach.
            Some(Validation::TlsAlpn) if may_use_dns(&self.config, wanted) => {
                renewal.validation = Some(Validation::Dns)
            }
            Some(Validation::TlsAlpn) => renewal.validation = Some(Validation::Http),
            Some(Validation::Dns) => renewal.validation = None,
            None => {}
        }
        // The try may have stored a certificate, and failed after that.
        let Some(stored) = self.unchanged(wanted) else { return Ok(()) };
        // A user has asked for a try during this one, perhaps after removing the cause of its failure.
        if stored.renewal.requested && stored.renewal != wanted.renewal {
            renewal.request();
        }
        self.host.store_renewal(name, renewal).await?;
        Ok(())
    }

    /// Asks for renewal information, and stores it if it is new.
    async fn suggestion(&self, wanted: &Wanted) -> Result<(), Error> {
        let Some((facts, id)) =
            wanted.certificate.as_ref().and_then(|facts| Some((facts, facts.renewal_id.as_ref()?)))
        else {
            return Ok(());
        };
        let window = async {
            match &self.transport().await?.directory.renewal_info {
                Some(url) => self.ca.window(url, id).await.map(Some),
                None => Ok(None),
            }
        };
        let window = window.await;
        let now = self.host.now();
        let retry_after = match &window {
            Ok(Some(window)) => window.retry_after,
            Ok(None) => {
                self.memory.lock().suggestions_from = now.plus(ACME_RENEWAL_INFO_INTERVALS[2]);
                None
            }
            Err(error) if error.cause == Cause::Refused => None,
            Err(error) => {
                // Orders go on: they do not depend on this part of the CA.
                let wait =
                    error.retry_after.unwrap_or_default().clamp(ACME_REISSUE_MIN_INTERVAL, ACME_RETRY_MAX);
                self.memory.lock().suggestions_from = now.plus(wait);
                Some(wait)
            }
        };
        let known = wanted.renewal.suggestion.as_ref().and_then(|suggestion| suggestion.window);
        if let Ok(Some(window)) = window
            && known != Some(window.span)
            && let Some(present) = self.unchanged(wanted)
        {
            let suggestion = Some(backoff::suggestion(facts, window.span, window.explanation, random()));
            self.host.store_renewal(&wanted.name, Renewal { suggestion, ..present.renewal }).await?;
        }
        let next = now.plus(backoff::next_suggestion(facts, retry_after));
        self.memory.lock().suggestion_at.insert(facts.fingerprint.clone(), next);
        Ok(())
    }

    /// The name as it is stored now, if it is still wanted and has the same certificate.
    fn unchanged(&self, before: &Wanted) -> Option<Wanted> {
        self.host
            .wanted()
            .into_iter()
            .find(|now| now.name == before.name && now.certificate == before.certificate)
    }
}
