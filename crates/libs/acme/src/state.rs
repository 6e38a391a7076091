//! What the jobs of an issuer share: its host, the CA's directory, and the ledger of rate limits.

use crate::{
    Config, Host, Wanted,
    ca::{Ca, Directory, Transport},
    error::Error,
    rate_limit::Limit,
    schedule::Memory,
};
use holdfast_types::{
    DurationMs, Timestamp,
    certificate::{Cause, Ledger},
};
use parking_lot::Mutex;
use std::sync::Arc;

/// How long a CA's directory is used before it is read again.
const ACME_DIRECTORY_AGE: DurationMs = DurationMs::from_secs(6 * 3600);

/// What the jobs of one run share.
pub(crate) struct IssuerState<H> {
    pub host: Arc<H>,
    pub config: Config,
    /// Held while the account is read or made, so that only one is made.
    pub account_turn: tokio::sync::Mutex<()>,
    pub ca: Arc<Ca>,
    /// The host's, with what is on its way there.
    pub ledger: Mutex<Ledger>,
    pub memory: Mutex<Memory>,
    pub directory: Mutex<Option<(Timestamp, Arc<Directory>)>>,
}

impl<H: Host> IssuerState<H> {
    /// Why DNS-01 has failed for a name, while it is not tried again. A user's request ends that time.
    pub fn paused_dns_failure(&self, wanted: &Wanted) -> Option<Error> {
        let is_requested = wanted.renewal.requested && wanted.renewal.retry_at == Timestamp::ZERO;
        let now = self.host.now();
        let memory = self.memory.lock();
        let last =
            memory.dns_failures.get(&wanted.name).filter(|last| !is_requested && now < last.retry_at)?;
        Some(Error::new(Cause::Dns, last.message.as_str()))
    }

    /// A client for one try, with a directory that is fresh enough.
    pub async fn transport(&self) -> Result<Transport, Error> {
        let known = self.directory.lock().clone();
        let now = self.host.now();
        let directory = match known {
            Some((read_at, directory)) if now.since(read_at) < ACME_DIRECTORY_AGE => directory,
            _ => {
                let directory = Arc::new(self.ca.directory().await?);
                *self.directory.lock() = Some((now, directory.clone()));
                directory
            }
        };
        Ok(Transport { ca: self.ca.clone(), directory, poll_after: Arc::default() })
    }

    /// Fails if a limit has no token left.
    pub fn check(&self, limit: Limit<'_>, ledger: &Ledger) -> Result<(), Error> {
        if self.config.counts_limits && limit.available_at(ledger, 1) > self.host.now() {
            return Err(Error::new(Cause::RateLimit, limit.message()));
        }
        Ok(())
    }

    /// Takes a token before the act that needs it.
    pub async fn spend_or_fail(&self, limit: Limit<'_>) -> Result<(), Error> {
        let spent = {
            let mut ledger = self.ledger.lock();
            self.check(limit, &ledger)?;
            self.debit(limit, &mut ledger)
        };
        self.store(spent).await
    }

    /// Takes a token for what has happened, even if there is none.
    pub async fn spend_unchecked(&self, limit: Limit<'_>) -> Result<(), Error> {
        let spent = self.debit(limit, &mut self.ledger.lock());
        self.store(spent).await
    }

    fn debit(&self, limit: Limit<'_>, ledger: &mut Ledger) -> Option<Ledger> {
        let now = self.host.now();
        let spent = self.config.counts_limits.then(|| limit.take(ledger, now))?;
        ledger.merge(&spent, now);
        Some(spent)
    }

    async fn store(&self, spent: Option<Ledger>) -> Result<(), Error> {
        let Some(spent) = spent else { return Ok(()) };
        Ok(self.host.spend(spent).await?)
    }
}
