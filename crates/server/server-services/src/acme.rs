//! Orders and renews certificates on the leader: gives [`holdfast_acme::Issuer`] the log, the edges and the time.
//!
//! Every step of an order is in the log, so the next leader finishes it.

pub use holdfast_acme::{Config, ConfigError, ExternalAccount, LETS_ENCRYPT};

use holdfast_acme::{Edges, HostError, Issuer, Secret, Wanted};
use holdfast_domain::{
    Actor, Command, State,
    certificates::{Certificate, CertificateCommand, CertificateEvent, NO_ORG},
    plan::{self, Observed, RoleStatus},
    state::NodeState,
};
use holdfast_os::Failpoint;
use holdfast_server_core::{Core, encryption::KeyError};
use holdfast_types::{
    Digest, DurationMs, HostName, HostPattern, OrgId, Timestamp,
    certificate::{Cause, Ledger, Renewal},
    limits,
    plan::Challenge,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// How long an order waits until all edges have its challenge. After that one edge is enough.
const CHALLENGE_EDGES_WAIT: DurationMs = DurationMs::from_secs(15);
/// Between two looks for new names and edges. Not woken by events: most of them are about something else.
const TICK: Duration = Duration::from_millis(250);
/// Each look reads the leases of all nodes, so a large cluster looks less often.
const TICK_PER_NODE: Duration = Duration::from_millis(2);

/// The ACME client of a server. The default is off.
#[derive(Clone, Default)]
pub struct Acme {
    issuer: Option<Issuer>,
    public_addresses: Vec<IpAddr>,
    resolver: Option<SocketAddr>,
    /// Whether names can be validated through DNS, and so without leading to an edge.
    pub has_dns_command: bool,
    /// Failures that are not written (see [`is_repetition`]), each after the stored one that it continues.
    repeated: Arc<Mutex<BTreeMap<HostPattern, [Arc<Renewal>; 2]>>>,
}

impl fmt::Debug for Acme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acme").field("is_on", &self.is_on()).finish_non_exhaustive()
    }
}

impl Acme {
    /// A client for one CA. `public_addresses` lead to edges, besides those that edges listen on.
    ///
    /// # Errors
    /// A setting cannot be used.
    pub fn new(config: Config, public_addresses: Vec<IpAddr>) -> Result<Self, ConfigError> {
        let resolver = config.resolver;
        let has_dns_command = config.dns_command.is_some();
        Ok(Self {
            issuer: Some(Issuer::new(config)?),
            public_addresses,
            resolver,
            has_dns_command,
            repeated: Arc::default(),
        })
    }

    /// No client. `resolver` is still asked when names are checked.
    pub fn off(resolver: Option<SocketAddr>) -> Self {
        Self { resolver, ..Self::default() }
    }

    /// The DNS server that is asked instead of the system's resolver.
    pub const fn resolver(&self) -> Option<SocketAddr> {
        self.resolver
    }

    /// Whether certificates are ordered.
    pub const fn is_on(&self) -> bool {
        self.issuer.is_some()
    }

    /// What is known of a name that needs a certificate.
    pub fn wanted(&self, state: &State, org: OrgId, name: &HostPattern) -> Wanted {
        let certificates = &state.certificates;
        let key = (org, name.clone());
        let stored = certificates.renewals.get(&key);

        // A repeated failure is kept only in memory. It applies while the log still has the renewal that it repeats.
        let renewal = match self.repeated.lock().get(name) {
            Some([repeated, newer]) if Some(repeated) == stored => Renewal::clone(newer),
            _ => stored.map(|stored| Renewal::clone(stored)).unwrap_or_default(),
        };

        Wanted {
            name: name.clone(),
            certificate: certificates.issued.get(&key).map(|certificate| certificate.facts().clone()),
            renewal,
            owner: state.env_of_http_host(name).map(|env| (org, env)),
            is_approved: state.is_approved_host(name),
        }
    }

    /// Works while this server leads, until shutdown.
    pub async fn run(self, core: Core, shutdown: CancellationToken) {
        if let Some(issuer) = &self.issuer {
            let leading = core.while_leading(|| self.lead(&core, issuer), || self.repeated.lock().clear());
            shutdown.run_until_cancelled(leading).await;
        }
        shutdown.cancelled().await;
    }

    /// Orders and renews certificates for one term as the leader. Never returns.
    async fn lead(&self, core: &Core, issuer: &Issuer) {
        core.wait_for_clocks().await;
        // A rehearsal orders nothing: it shares the account and the rate limits with the cluster that it is a copy of.
        if core.state().volumes.is_rehearsal {
            std::future::pending::<()>().await;
        }

        // A new leader has no reports of edges yet. It waits for one, so that its first orders do not fail.
        let leader = LeaderTerm { core: core.clone(), acme: self.clone(), seen: Mutex::default() };
        let edge_reported =
            leader.until(|state, observed, now| live_edges(state, observed, now).next().is_some());
        let _late = tokio::time::timeout(limits::LEASE_SUSPECT.into(), edge_reported).await;

        match issuer.run(Arc::new(leader)).await {}
    }
}

/// The edges that have a plan and renew their leases.
fn live_edges<'a>(
    state: &'a State,
    observed: &'a Observed,
    now: Timestamp,
) -> impl Iterator<Item = &'a RoleStatus> {
    let enabled = state.nodes.iter().filter(|(_, node)| node.state != NodeState::Disabled);
    let edges = enabled.filter_map(|(id, _)| observed.nodes.get(id)?.edge.as_ref());
    edges.filter(move |edge| now < edge.last.plus(observed.lease()))
}

/// Whether a failure need not be written: it is the stored one again, the CA counts it against no limit, and the number
/// of failures has not doubled. A name that fails for a year thus costs a few events.
fn is_repetition(stored: &Renewal, new: &Renewal) -> bool {
    let Some(failure) = new.failure() else { return false };
    let is_free = matches!(failure.cause, Cause::Setup | Cause::Dns | Cause::Unavailable);
    // The result of an attempt that a user has requested is always written, so that every server shows it.
    let was_requested = stored.retry_at == Timestamp::ZERO;
    let has_doubled = new.failures >= stored.failures.max(1).saturating_mul(2);
    if !is_free || was_requested || has_doubled {
        return false;
    }

    without_count_and_times(stored) == without_count_and_times(new)
}

fn without_count_and_times(renewal: &Renewal) -> Renewal {
    let mut stripped = Renewal { failures: 0, retry_at: Timestamp::ZERO, ..renewal.clone() };
    if let Some(last_try) = &mut stripped.last_try {
        last_try.at = Timestamp::ZERO;
    }
    stripped
}

/// One term as leader.
struct LeaderTerm {
    core: Core,
    acme: Acme,
    /// What there was when [`holdfast_acme::Host::wait`] last returned.
    seen: Mutex<(Arc<State>, Edges)>,
}

impl LeaderTerm {
    async fn record(&self, event: CertificateEvent) -> Result<(), HostError> {
        let command = Command::Certificate(CertificateCommand::Record(event));
        let failure = self.core.submit(command, Actor::System, None).await.failure();
        failure.map_or(Ok(()), |why| Err(HostError(format!("the log cannot be written: {why}"))))
    }

    fn org(&self, host: &HostPattern) -> Result<OrgId, HostError> {
        self.core.state().org_of_host(host).ok_or_else(|| HostError(format!("{host} no longer has a route")))
    }

    /// What a secret is encrypted for. The account belongs to no org.
    fn secret_context(&self, secret: &Secret) -> Result<(OrgId, String), HostError> {
        Ok(match secret {
            Secret::Account(directory) => (NO_ORG, format!("ACME account {directory}")),
            Secret::Order(host) => (self.org(host)?, format!("ACME order {host}")),
        })
    }

    /// Returns when something holds of what edges have reported.
    async fn until(&self, condition: impl Fn(&State, &Observed, Timestamp) -> bool) {
        let mut reported = self.core.heartbeats().changed();
        loop {
            let (observed, now) = self.core.observed();
            if condition(&self.core.state(), &observed, now) {
                return;
            }
            let _tick = tokio::time::timeout(TICK, reported.changed()).await;
        }
    }

    /// Whether names or edges may have changed since the last call.
    fn has_changes(&self) -> bool {
        let state = self.core.state();
        let edges = holdfast_acme::Host::edges(self);
        let (old, old_edges) = std::mem::replace(&mut *self.seen.lock(), (state.clone(), edges.clone()));
        let is = &state.certificates;
        let was = &old.certificates;
        !(edges == old_edges
            && state.route_keys.ptr_eq(&old.route_keys)
            && is.console == was.console
            && is.uploaded.ptr_eq(&was.uploaded)
            && is.issued.ptr_eq(&was.issued)
            && is.renewals.ptr_eq(&was.renewals))
    }
}

pub async fn seal(
    core: &Core,
    org: OrgId,
    read: holdfast_acme::Certificate,
) -> Result<Arc<Certificate>, KeyError> {
    let holdfast_acme::Certificate { facts, pem } = read;
    let sealed = core.encrypt_password(org, &certificate_context(&facts.fingerprint), &pem.key).await?;
    Ok(Arc::new(Certificate { facts, chain: pem.chain, sealed }))
}

/// What a private key is encrypted for. No registry has a name with a space.
pub fn certificate_context(fingerprint: &Digest) -> String {
    format!("certificate {fingerprint}")
}

fn key_error(error: KeyError) -> HostError {
    HostError(format!("{error}; see `holdfast help secrets_sealed`"))
}

impl holdfast_acme::Host for LeaderTerm {
    fn now(&self) -> Timestamp {
        self.core.now()
    }

    async fn wait(&self, until: Timestamp) {
        while self.core.now() < until && !self.has_changes() {
            let tick = TICK.max(TICK_PER_NODE * self.core.state().nodes.len() as u32);
            let left = until.since(self.core.now()).into();
            let _ticked_or_due = tokio::time::timeout(left, holdfast_os::next_tick(tick)).await;
        }
    }

    fn wanted(&self) -> Vec<Wanted> {
        let state = self.core.state();
        self.acme.repeated.lock().retain(|host, _| state.org_of_host(host).is_some());
        let server_names = self.core.heartbeats().with_leases(|observed| observed.server_names.clone());

        let mut wanted = Vec::new();
        for (org, host) in state.https_hosts() {
            // Only the cluster itself gets certificates for the names of its servers.
            let is_server_name = host.exact().is_some_and(|name| server_names.contains(&name));
            if is_server_name && org != NO_ORG {
                continue;
            }
            if state.needs_acme(org, host) {
                wanted.push(self.acme.wanted(&state, org, host));
            }
        }
        wanted
    }

    fn edges(&self) -> Edges {
        let state = self.core.state();
        let now = self.core.heartbeat_time();
        let edge_ports: Vec<_> = self.core.heartbeats().with_leases(|observed| {
            live_edges(&state, observed, now).map(|edge| edge.ports.clone()).collect()
        });

        // The first edge that has a listener decides its port.
        let mut edges = Edges { addresses: self.acme.public_addresses.clone(), ..Edges::default() };
        for ports in &edge_ports {
            let Some(http) = &ports.http else { continue };
            if http.plain_error.is_none()
                && let Some(plain) = http.plain
            {
                edges.addresses.push(plain.ip());
                edges.http_port.get_or_insert(plain.port());
            }
            if let Some(tls) = http.tls {
                edges.addresses.push(tls.ip());
                edges.tls_port.get_or_insert(tls.port());
            }
        }

        edges.addresses.sort();
        edges.addresses.dedup();
        edges
    }

    fn ledger(&self) -> Ledger {
        Ledger::clone(&self.core.state().certificates.ledger)
    }

    async fn spend(&self, spent: Ledger) -> Result<(), HostError> {
        self.record(CertificateEvent::LimitsUsed { spent }).await
    }

    async fn secret(&self, secret: &Secret) -> Result<Option<String>, HostError> {
        let state = self.core.state();
        let (org, context) = self.secret_context(secret)?;
        let sealed = match secret {
            Secret::Account(directory) => state.certificates.accounts.get(directory),
            Secret::Order(host) => state.certificates.orders.get(&(org, host.clone())),
        };
        let Some(sealed) = sealed else { return Ok(None) };
        self.core.decrypt_password(org, &context, sealed).await.map(Some).map_err(key_error)
    }

    async fn store_secret(&self, secret: &Secret, text: Option<String>) -> Result<(), HostError> {
        let (org, context) = self.secret_context(secret)?;
        let sealed = match text {
            Some(text) => Some(self.core.encrypt_password(org, &context, &text).await.map_err(key_error)?),
            None => None,
        };
        let event = match secret.clone() {
            Secret::Account(directory) => CertificateEvent::AccountStored { directory, sealed },
            Secret::Order(host) => CertificateEvent::OrderStored { org, host, sealed },
        };
        self.record(event).await
    }

    async fn store_renewal(&self, name: &HostPattern, renewal: Renewal) -> Result<(), HostError> {
        let org = self.org(name)?;
        let host = name.clone();
        let renewal = Arc::new(renewal);
        let stored = self.core.state().certificates.renewals.get(&(org, host.clone())).cloned();
        if let Some(stored) = stored.filter(|stored| is_repetition(stored, &renewal)) {
            self.acme.repeated.lock().insert(host, [stored, renewal]);
            return Ok(());
        }
        self.record(CertificateEvent::Scheduled { org, host, renewal }).await
    }

    async fn store_certificate(
        &self,
        name: &HostPattern,
        certificate: holdfast_acme::Certificate,
        renewal: Renewal,
    ) -> Result<(), HostError> {
        let org = self.org(name)?;
        let host = name.clone();
        let renewal = Arc::new(renewal);
        Failpoint::CertificateReceived.reached();
        let certificate = seal(&self.core, org, certificate).await.map_err(key_error)?;
        self.record(CertificateEvent::Issued { org, host, certificate, renewal }).await
    }

    async fn offer(&self, challenge: Challenge) -> Result<(), HostError> {
        let host = challenge.host.into();
        let key_authorization = Some(challenge.key_authorization);
        self.record(CertificateEvent::Challenged { org: self.org(&host)?, host, key_authorization }).await?;
        let generation = self.core.state().edge_generation;
        let all =
            self.until(|state, observed, now| plan::edges_acknowledged(state, observed, now, generation));
        let _late = tokio::time::timeout(CHALLENGE_EDGES_WAIT.into(), all).await;
        Failpoint::ChallengeOffered.reached();
        // A dead edge must not stop renewals.
        let state = self.core.state();
        let (observed, now) = self.core.observed();
        if live_edges(&state, &observed, now).any(|edge| edge.generation >= generation) {
            Ok(())
        } else {
            Err(HostError("no edge accepted the challenge; see holdfast nodes".to_owned()))
        }
    }

    async fn withdraw(&self, host: &HostName) -> Result<(), HostError> {
        let host = host.clone().into();
        // The challenge of a host without a route is removed by the reconciler.
        let Ok(org) = self.org(&host) else { return Ok(()) };
        self.record(CertificateEvent::Challenged { org, host, key_authorization: None }).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::certificate::{Failure, Try};

    fn failed(failures: u32, cause: Cause, message: &str) -> Renewal {
        let at = Timestamp::from_ms(u64::from(failures));
        let failure = Failure { cause, message: message.into() };
        let last_try = Some(Try { at, directory: LETS_ENCRYPT.into(), failure: Some(failure) });
        Renewal { last_try, failures, retry_at: at, ..Renewal::default() }
    }

    #[test]
    fn repeated_failures_are_recorded_with_backoff() {
        let mut stored = Renewal::default();
        let mut written = 0;
        for new in (1..=100_000).map(|nth| failed(nth, Cause::Dns, "no address")) {
            if !is_repetition(&stored, &new) {
                stored = new;
                written += 1;
            }
        }
        assert_eq!(written, 17);
        assert!(!is_repetition(&stored, &failed(100_001, Cause::Dns, "another address")));
        let limited = |nth| failed(nth, Cause::RateLimit, "too many");
        assert!(!is_repetition(&limited(8), &limited(9)), "the next leader must wait as well");
    }
}
