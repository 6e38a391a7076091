//! Certificates for the hosts of HTTP routes: uploaded ones, those from ACME, and orders in progress.
//!
//! Everything is stored by org and name, and a host is served only with a certificate of the org that routes it. Private
//! keys are stored [`Sealed`]. Time passes by events ([`CertificateEvent::Aged`]), so that the choice of a certificate,
//! and with it the plan of edges, depends on the state alone.
//!
//! The console's own name is stored under [`NO_ORG`]. No route has that org, so its certificate is in no plan.

use crate::{
    codec::as_text,
    confirmation::{Confirmed, confirm},
    decide::{Context, Decision, Rejection, at_most, conflict, done, missing},
    event::{Actor, Envelope, Event, Subject},
    observed::Observed,
    routes::{generated, owners::NameRefusal, ports::is_privileged},
    sealed::Sealed,
    state::State,
};
use holdfast_types::{
    Digest, DurationMs, EnvId, HostPattern, OrgId, PathPrefix, RouteId, Timestamp,
    certificate::{Facts, Ledger, Renewal},
    env_fault::{ClosureCause, RouteClosure},
    limits,
    plan::{Challenge, RouteMatch},
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub use crate::certificate_expiry::Age;

/// Stands for the cluster where something is stored by org: the account at a CA, and the console's certificate.
pub const NO_ORG: OrgId = OrgId::from_u128(0);
/// Names in the uploaded certificates of one org.
const UPLOADED_NAMES: usize = 1000;
/// One developer's share of them, which binds once half are taken.
const UPLOADED_NAMES_SHARE: usize = 100;
/// How long edges answer a challenge that is not withdrawn.
pub const CHALLENGE_TTL: DurationMs = DurationMs::from_secs(15 * 60);

/// A certificate with its sealed key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    #[serde(with = "as_text")]
    pub facts: Facts,
    /// The certificate, then its issuers, in PEM.
    pub chain: String,
    /// The private key, sealed for the org and the fingerprint.
    pub sealed: Sealed,
}

/// Events of certificates. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateEvent {
    /// A user uploaded a certificate. For each name that it covers it replaces what was uploaded before.
    Uploaded { org: OrgId, certificate: Arc<Certificate> },
    /// A user deleted a certificate, for all of its names.
    Deleted { org: OrgId, fingerprint: Digest },
    /// A user asked for a new certificate.
    Requested { org: OrgId, host: HostPattern },
    /// The CA issued a certificate, which ends the order.
    Issued {
        org: OrgId,
        host: HostPattern,
        certificate: Arc<Certificate>,
        #[serde(with = "as_text")]
        renewal: Arc<Renewal>,
    },
    /// An order failed, or the CA suggested when to renew.
    Scheduled {
        org: OrgId,
        host: HostPattern,
        #[serde(with = "as_text")]
        renewal: Arc<Renewal>,
    },
    /// The order in progress with its key, so that another leader can finish it; none when it is given up.
    OrderStored { org: OrgId, host: HostPattern, sealed: Option<Sealed> },
    /// Edges answer this challenge for the host; none when it is withdrawn.
    Challenged { org: OrgId, host: HostPattern, key_authorization: Option<String> },
    /// A certificate got older, or younger because the clock was corrected. `serves` is a host that had it until now.
    Aged { org: OrgId, fingerprint: Digest, not_after: Timestamp, age: Age, serves: Option<HostPattern> },
    /// A name needs no certificate from ACME and has no valid one: what was stored for it is removed.
    Dropped { org: OrgId, host: HostPattern },
    /// The account at a CA, with its key.
    AccountStored { directory: String, sealed: Option<Sealed> },
    /// A part of the rate limits of a CA was used.
    LimitsUsed { spent: Ledger },
    /// The console got a host name of its own, or has none any more.
    ConsoleNamed { host: Option<HostPattern> },
}

impl CertificateEvent {
    /// The stable name that users and scripts see.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Uploaded { .. } => "certificate.uploaded",
            Self::Deleted { .. } => "certificate.deleted",
            Self::Requested { .. } => "certificate.requested",
            Self::Issued { .. } => "certificate.issued",
            Self::Scheduled { renewal, .. } if renewal.failure().is_some() => "certificate.order_failed",
            Self::Scheduled { .. } => "certificate.scheduled",
            Self::OrderStored { .. } => "certificate.order_stored",
            Self::Challenged { key_authorization: Some(_), .. } => "certificate.challenge_offered",
            Self::Challenged { .. } => "certificate.challenge_withdrawn",
            Self::Aged { age: Age::Valid, .. } => "certificate.valid",
            Self::Aged { age: Age::Expiring, .. } => "certificate.expiring",
            Self::Aged { age: Age::Expired, .. } => "certificate.expired",
            Self::Dropped { .. } => "certificate.dropped",
            Self::AccountStored { .. } => "acme.account_stored",
            Self::LimitsUsed { .. } => "acme.limits_used",
            Self::ConsoleNamed { .. } => "certificate.console_named",
        }
    }

    /// The aggregate it belongs to: the account, the rate limits and the console are shared by all orgs.
    pub fn subject(&self) -> Subject {
        let org = match self {
            Self::Uploaded { org, .. }
            | Self::Deleted { org, .. }
            | Self::Requested { org, .. }
            | Self::Issued { org, .. }
            | Self::Scheduled { org, .. }
            | Self::OrderStored { org, .. }
            | Self::Challenged { org, .. }
            | Self::Aged { org, .. }
            | Self::Dropped { org, .. } => *org,
            Self::AccountStored { .. } | Self::LimitsUsed { .. } | Self::ConsoleNamed { .. } => NO_ORG,
        };
        if org == NO_ORG { Subject::Cluster } else { Subject::Org(org) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateCommand {
    /// Stores a certificate of a user, which the server has checked against its key.
    Upload {
        org: OrgId,
        certificate: Arc<Certificate>,
    },
    /// Has a certificate ordered now.
    Renew {
        org: OrgId,
        host: HostPattern,
    },
    Delete {
        org: OrgId,
        fingerprint: Digest,
        confirmed: Confirmed,
    },
    /// From the ACME worker: stores a step of an order, unless the org has no route for its host any more.
    Record(CertificateEvent),
    /// The platform sends this command; see [`needs_cleanup`].
    Tidy,
}

/// Decides a command about certificates.
pub(crate) fn decide(
    state: &State,
    command: &CertificateCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        CertificateCommand::Upload { org, certificate } => upload(state, context.actor, *org, certificate),
        CertificateCommand::Renew { org, host } => renew(state, context.actor, *org, host),
        CertificateCommand::Delete { org, fingerprint, confirmed } => {
            let mut all = state.certificates.all();
            if !all.any(|((owner, _), stored)| owner == org && stored.facts().fingerprint == *fingerprint) {
                return Err(missing(format!("certificate {fingerprint}")));
            }

            let mut decision = confirm("certs delete", fingerprint.as_str(), confirmed)?;
            let deleted = CertificateEvent::Deleted { org: *org, fingerprint: fingerprint.clone() };
            decision.events.push(Event::Certificate(deleted));
            decision.done.summary = format!("deleted certificate {fingerprint}");
            Ok(decision)
        }
        CertificateCommand::Record(event) => Ok(record(state, event)),
        CertificateCommand::Tidy => {
            let events = cleanup_events(state, context.now).into_iter().take(limits::COMMAND_EVENTS);
            Ok(done(events.map(Event::Certificate).collect(), "tidied certificates"))
        }
    }
}

/// Whether an actor may change any certificate of an org.
fn may_change_all(state: &State, actor: Actor, org: OrgId) -> bool {
    actor == Actor::System || state.operates_org(actor, org)
}

/// Fails unless an actor may deploy every environment that has a say in a name. A name without an owner may be routed
/// by any environment later.
fn check_deployer(state: &State, actor: Actor, org: OrgId, host: &HostPattern) -> Result<(), NameRefusal> {
    let names = &state.host_names;
    let may = (names.owner(host).is_some() || state.may_deploy_org(actor, org))
        && names.owners_of(host).into_iter().all(|env| state.may_deploy(actor, env));
    if may { Ok(()) } else { Err(NameRefusal::NotDeployer { host: host.clone() }) }
}

/// Fails if an upload would be served in place of the certificate of another user or token. One from ACME is theirs who
/// added a route for it.
fn check_uploader(state: &State, actor: Actor, org: OrgId, facts: &Facts) -> Result<(), NameRefusal> {
    let uploader = state.holder_of(actor);

    let mut names_of_others = Vec::new();
    for ((owner, name), stored) in &state.certificates.uploaded {
        if *owner == org && stored.by != uploader {
            names_of_others.push(name);
        }
    }
    for (owner, host, stored) in state.served_certificates() {
        let is_valid_from_acme = !stored.is_uploaded && stored.age != Age::Expired;
        if owner == org && is_valid_from_acme && facts.covers(host) && !is_routed_by(state, uploader, host) {
            names_of_others.push(host);
        }
    }

    for other in names_of_others {
        if let Some(host) = facts.names.iter().find(|name| name.overlaps(other)) {
            return Err(NameRefusal::NotUploader { host: host.clone() });
        }
    }
    Ok(())
}

/// Whether a user or a token has added a route for a host to the environment that owns the host.
fn is_routed_by(state: &State, holder: Actor, host: &HostPattern) -> bool {
    let Some(env) = state.host_names.owner(host) else { return false };
    state.routes_of(env).any(|(_, route)| route.by == holder && route.matches.host().as_ref() == Some(host))
}

/// Fails if an upload adds names beyond the share of its user or token.
fn check_share(state: &State, actor: Actor, org: OrgId, names: &[HostPattern]) -> Result<(), Rejection> {
    let uploader = state.holder_of(actor);
    let own_names: BTreeSet<&HostPattern> = state
        .certificates
        .uploaded
        .iter()
        .filter(|((owner, _), stored)| *owner == org && stored.by == uploader)
        .map(|((_, name), _)| name)
        .collect();

    let added = names.iter().filter(|name| !own_names.contains(*name)).count();
    if added == 0 {
        return Ok(());
    }
    at_most(
        "names in the uploaded certificates of one developer",
        own_names.len() + added,
        UPLOADED_NAMES_SHARE,
    )
}

/// Fails if an upload has a name that another org routes, or that is kept for its generated names. An operator of the
/// cluster may give any org the wildcard of the domain.
fn check_other_orgs(state: &State, actor: Actor, org: OrgId, names: &[HostPattern]) -> Result<(), Rejection> {
    let is_operator = is_privileged(state, actor);
    if !is_operator {
        for name in names {
            if state.reserved_label(name).is_some() && state.host_names.owner(name).is_none() {
                return Err(NameRefusal::NotOperator { host: name.clone() }.into());
            }
        }
    }

    let allowed_wildcard = if is_operator { generated::wildcard(&state.domain()) } else { None };
    let foreign_routes = state.routes.values().filter(|route| state.org_of(route.env) != Some(org));
    for host in foreign_routes.filter_map(|route| route.matches.host()) {
        if let Some(name) =
            names.iter().find(|name| name.overlaps(&host) && allowed_wildcard.as_ref() != Some(*name))
        {
            let cannot = "be in a certificate of this org: upload one without that name";
            return Err(conflict(name.as_str(), "routed by another org", cannot));
        }
    }
    Ok(())
}

fn upload(
    state: &State,
    actor: Actor,
    org: OrgId,
    certificate: &Arc<Certificate>,
) -> Result<Decision, Rejection> {
    state.check_org_exists(org)?;
    let Facts { names, not_after, .. } = &certificate.facts;

    let stored_names =
        state.certificates.uploaded.keys().filter(|(owner, _)| *owner == org).map(|(_, name)| name);
    let count = stored_names.chain(names).collect::<BTreeSet<_>>().len();
    at_most("names in the uploaded certificates of an org", count, UPLOADED_NAMES)?;

    check_other_orgs(state, actor, org, names)?;
    if !may_change_all(state, actor, org) {
        names.iter().try_for_each(|name| check_deployer(state, actor, org, name))?;
        check_uploader(state, actor, org, &certificate.facts)?;
        if count > UPLOADED_NAMES / 2 {
            check_share(state, actor, org, names)?;
        }
    }

    let name_list = match names.as_slice() {
        [first, _, _, _, ..] => format!("{first} and {} more names", names.len() - 1),
        few => few.iter().map(HostPattern::as_str).collect::<Vec<_>>().join(", "),
    };
    let event = CertificateEvent::Uploaded { org, certificate: certificate.clone() };
    let mut summary = format!("uploaded a certificate for {name_list}, valid until {not_after}");
    if let Some(console) = state.certificates.console.as_ref().filter(|console| names.contains(console)) {
        summary.push_str(&format!(
            "; the console at {console} will not use it, because it takes certificates only from ACME"
        ));
    }
    Ok(done(vec![Event::Certificate(event)], summary))
}

fn renew(state: &State, actor: Actor, org: OrgId, host: &HostPattern) -> Result<Decision, Rejection> {
    if state.org_of_host(host) != Some(org) {
        return Err(missing(format!("an HTTP route for {host}")));
    }
    let is_deployer = state.host_names.owner(host).is_some_and(|env| state.may_deploy(actor, env));
    if !is_deployer && !may_change_all(state, actor, org) {
        return Err(NameRefusal::NotDeployer { host: host.clone() }.into());
    }
    if host.is_local() {
        return Err(conflict(host.as_str(), "served over plain HTTP", "get a certificate by ACME"));
    }
    if !state.needs_acme(org, host) {
        let cannot = "be renewed by ACME: upload a newer one, or remove it with holdfast certs delete NAME";
        return Err(conflict(format!("the certificate of {host}"), "an uploaded one", cannot));
    }
    let event = CertificateEvent::Requested { org, host: host.clone() };
    Ok(done(vec![Event::Certificate(event)], format!("ordering a certificate for {host}")))
}

fn record(state: &State, event: &CertificateEvent) -> Decision {
    use CertificateEvent::{AccountStored, Challenged, Issued, LimitsUsed, OrderStored, Scheduled};
    let stored = &state.certificates;
    let is_new = match event {
        OrderStored { org, host, sealed: None } => stored.orders.contains_key(&(*org, host.clone())),
        Challenged { org, host, key_authorization: None } => {
            stored.challenges.contains_key(&(*org, host.clone()))
        }
        Issued { org, host, .. } => state.org_of_host(host) == Some(*org),
        Scheduled { org, host, .. } | OrderStored { org, host, .. } | Challenged { org, host, .. } => {
            state.needs_acme(*org, host)
        }
        CertificateEvent::ConsoleNamed { host } => stored.console != *host,
        other => matches!(other, AccountStored { .. } | LimitsUsed { .. }),
    };

    let events = if is_new { vec![Event::Certificate(event.clone())] } else { Vec::new() };
    done(events, event.kind())
}

/// Whether [`CertificateCommand::Tidy`] has work: a certificate has aged, a challenge is too old, or something is stored
/// for a name that does not need it.
pub fn needs_cleanup(state: &State, now: Timestamp) -> bool {
    !cleanup_events(state, now).is_empty()
}

fn cleanup_events(state: &State, now: Timestamp) -> Vec<CertificateEvent> {
    let stored = &state.certificates;
    let mut events = aging_events(state, now);

    for ((org, host), (_, since)) in &stored.challenges {
        if now.since(*since) >= CHALLENGE_TTL || !state.needs_acme(*org, host) {
            events.push(CertificateEvent::Challenged {
                org: *org,
                host: host.clone(),
                key_authorization: None,
            });
        }
    }

    for (org, host) in stored.orders.keys().filter(|(org, host)| !state.needs_acme(*org, host)) {
        events.push(CertificateEvent::OrderStored { org: *org, host: host.clone(), sealed: None });
    }

    // A valid certificate outlives its route: a new one for each deploy would use up the CA's limits.
    for key @ (org, host) in stored.renewals.keys() {
        let is_valid = stored.issued.get(key).is_some_and(|issued| issued.age != Age::Expired);
        if !is_valid && !state.needs_acme(*org, host) {
            events.push(CertificateEvent::Dropped { org: *org, host: host.clone() });
        }
    }
    events
}

/// Returns an `Aged` event for each certificate whose recorded age (valid, expiring or expired) is out of date.
fn aging_events(state: &State, now: Timestamp) -> Vec<CertificateEvent> {
    // A certificate is stored once for each of its host names. Keying by fingerprint removes those duplicates.
    let mut aged = BTreeMap::new();
    for ((org, _), stored) in state.certificates.all() {
        let facts = stored.facts();
        if stored.age != Age::of(facts, now) {
            aged.insert((*org, &facts.fingerprint), facts);
        }
    }
    if aged.is_empty() {
        return Vec::new();
    }

    // The event also names a host that uses the certificate, because only certificates in use raise an alert.
    let mut served_hosts = BTreeMap::new();
    for (org, host, stored) in state.certificates_in_use() {
        served_hosts.insert((org, &stored.facts().fingerprint), host);
    }

    let mut events = Vec::new();
    for ((org, fingerprint), facts) in aged {
        events.push(CertificateEvent::Aged {
            org,
            fingerprint: fingerprint.clone(),
            not_after: facts.not_after,
            age: Age::of(facts, now),
            serves: served_hosts.get(&(org, fingerprint)).copied().cloned(),
        });
    }
    events
}

/// A certificate in the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    pub certificate: Arc<Certificate>,
    /// The age of the certificate, as of the last event about it.
    pub age: Age,
    /// A user uploaded it.
    pub is_uploaded: bool,
    /// The user or token that uploaded it; the platform for one from ACME.
    pub by: Actor,
    /// If the uploader could not deploy the whole org: the owner of the name then. It is kept only for that owner.
    pub env: Option<EnvId>,
}

impl Stored {
    fn issued(certificate: Arc<Certificate>) -> Self {
        Self { certificate, age: Age::Valid, is_uploaded: false, by: Actor::System, env: None }
    }

    /// The uploader is noted afterwards.
    fn uploaded(certificate: Arc<Certificate>) -> Self {
        Self { is_uploaded: true, ..Self::issued(certificate) }
    }

    pub fn facts(&self) -> &Facts {
        &self.certificate.facts
    }
}

/// Something for each name of each org.
pub type ByName<T> = OrdMap<(OrgId, HostPattern), T>;

/// All certificates, and the state of ACME.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificates {
    /// The last upload for each name.
    pub uploaded: ByName<Stored>,
    /// The last certificate from ACME.
    pub issued: ByName<Stored>,
    /// How ordering goes. Every name in `issued` is here.
    pub renewals: ByName<Arc<Renewal>>,
    /// The orders that are in progress.
    pub orders: ByName<Sealed>,
    /// Key authorizations that edges answer with, and since when.
    pub challenges: ByName<(String, Timestamp)>,
    /// Accounts, by the URL of the CA's directory.
    pub accounts: OrdMap<String, Sealed>,
    /// The use of rate limits.
    pub ledger: Arc<Ledger>,
    /// The console's own host name.
    pub console: Option<HostPattern>,
}

impl Certificates {
    /// Every certificate, once for each name that it is stored for.
    pub fn all(&self) -> impl Iterator<Item = (&(OrgId, HostPattern), &Stored)> {
        self.uploaded.iter().chain(&self.issued)
    }

    /// The certificate that a host of an org is served with. Uploaded comes before issued, then the exact name before a
    /// wildcard. An expired one is chosen only if all are: clients then say what is wrong.
    pub fn chosen(&self, org: OrgId, host: &HostPattern) -> Option<&Stored> {
        let keys = [Some(host.clone()), host.wildcard()].map(|name| Some((org, name?)));
        let maps = [&self.uploaded, &self.issued].into_iter();
        let all = maps.flat_map(|map| keys.iter().flatten().filter_map(move |key| map.get(key)));
        all.min_by_key(|found| found.age == Age::Expired)
    }

    /// The challenges in the plan of edges.
    pub(crate) fn offered_challenges(&self) -> Vec<Challenge> {
        let mut challenges = Vec::new();
        for ((_, pattern), (key_authorization, _)) in &self.challenges {
            if let Some(host) = pattern.exact() {
                challenges.push(Challenge { host, key_authorization: key_authorization.clone() });
            }
        }
        challenges
    }

    /// The places of a certificate of an org.
    fn keys_of_certificate(
        map: &ByName<Stored>,
        org: OrgId,
        fingerprint: &Digest,
    ) -> Vec<(OrgId, HostPattern)> {
        map.iter()
            .filter(|((owner, _), stored)| *owner == org && stored.facts().fingerprint == *fingerprint)
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Applies an event to the stored certificates and to the records of their orders and renewals.
    fn apply(&mut self, event: &CertificateEvent, now: Timestamp) {
        match event.clone() {
            CertificateEvent::Uploaded { org, certificate } => {
                // The new certificate replaces the org's earlier uploads for all host names that it covers.
                let replaced: Vec<_> = self
                    .uploaded
                    .keys()
                    .filter(|(owner, name)| *owner == org && certificate.facts.covers(name))
                    .cloned()
                    .collect();
                for key in replaced {
                    self.uploaded.remove(&key);
                }

                for name in &certificate.facts.names {
                    self.uploaded.insert((org, name.clone()), Stored::uploaded(certificate.clone()));
                }
            }
            CertificateEvent::Deleted { org, fingerprint } => {
                for key in Self::keys_of_certificate(&self.uploaded, org, &fingerprint) {
                    self.uploaded.remove(&key);
                }
                for key in Self::keys_of_certificate(&self.issued, org, &fingerprint) {
                    self.issued.remove(&key);
                    self.renewals.remove(&key);
                }
            }
            CertificateEvent::Requested { org, host } => {
                Arc::make_mut(self.renewals.entry((org, host)).or_default()).request();
            }
            CertificateEvent::Issued { org, host, certificate, renewal } => {
                self.orders.remove(&(org, host.clone()));
                self.renewals.insert((org, host.clone()), renewal);
                self.issued.insert((org, host), Stored::issued(certificate));
            }
            CertificateEvent::Scheduled { org, host, renewal } => {
                self.renewals.insert((org, host), renewal);
            }
            CertificateEvent::OrderStored { org, host, sealed } => {
                set_or_remove(&mut self.orders, (org, host), sealed)
            }
            CertificateEvent::Challenged { org, host, key_authorization } => {
                let challenge = key_authorization.map(|text| (text, now));
                set_or_remove(&mut self.challenges, (org, host), challenge);
            }
            CertificateEvent::Aged { org, fingerprint, age, .. } => {
                for map in [&mut self.uploaded, &mut self.issued] {
                    for key in Self::keys_of_certificate(map, org, &fingerprint) {
                        if let Some(stored) = map.get_mut(&key) {
                            stored.age = age;
                        }
                    }
                }
            }
            CertificateEvent::Dropped { org, host } => {
                self.issued.remove(&(org, host.clone()));
                self.renewals.remove(&(org, host));
            }
            CertificateEvent::AccountStored { directory, sealed } => {
                set_or_remove(&mut self.accounts, directory, sealed)
            }
            CertificateEvent::LimitsUsed { spent } => Arc::make_mut(&mut self.ledger).merge(&spent, now),
            CertificateEvent::ConsoleNamed { host } => self.console = host,
        }
    }
}

fn set_or_remove<K: Clone + Ord, V: Clone>(map: &mut OrdMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

impl State {
    /// The hosts of HTTP routes, in order and each once, with their orgs. A route has lost the console's name. A
    /// local name needs no certificate, and is left out unless it has one.
    pub fn http_hosts(&self) -> impl Iterator<Item = (OrgId, &HostPattern)> {
        let mut last = None;
        self.route_keys.iter().filter_map(move |(key, id)| match key {
            RouteMatch::Http { host, .. } if self.certificates.console.as_ref() == Some(host) => None,
            RouteMatch::Http { host, .. } if last.replace(host) != Some(host) => {
                let org = self.org_of(self.routes.get(id)?.env)?;
                (!host.is_local() || self.certificates.chosen(org, host).is_some()).then_some((org, host))
            }
            _ => None,
        })
    }

    /// Those of them that have a certificate, with it: what edges get.
    pub fn served_certificates(&self) -> impl Iterator<Item = (OrgId, &HostPattern, &Stored)> {
        self.http_hosts().filter_map(|(org, host)| Some((org, host, self.certificates.chosen(org, host)?)))
    }

    /// All hosts that need a certificate: those of HTTP routes, and the console's.
    pub fn https_hosts(&self) -> impl Iterator<Item = (OrgId, &HostPattern)> {
        self.http_hosts().chain(self.certificates.console.iter().map(|host| (NO_ORG, host)))
    }

    /// Those of them that have a certificate, with it.
    pub fn certificates_in_use(&self) -> impl Iterator<Item = (OrgId, &HostPattern, &Stored)> {
        self.https_hosts().filter_map(|(org, host)| Some((org, host, self.certificates.chosen(org, host)?)))
    }

    /// The org that has HTTP routes for exactly this host; [`NO_ORG`] for the console's.
    pub fn org_of_host(&self, host: &HostPattern) -> Option<OrgId> {
        if self.certificates.console.as_ref() == Some(host) {
            return Some(NO_ORG);
        }
        self.org_of(self.env_of_http_host(host)?)
    }

    /// The environment of the first HTTP route for exactly this host.
    pub fn env_of_http_host(&self, host: &HostPattern) -> Option<holdfast_types::EnvId> {
        let (_, id) = self.http_route_keys(host).next()?;
        self.routes.get(id).map(|route| route.env)
    }

    /// The keys and ids of the HTTP routes for exactly this host.
    fn http_route_keys(&self, host: &HostPattern) -> impl Iterator<Item = (&RouteMatch, &RouteId)> {
        let first = RouteMatch::Http { host: host.clone(), path: PathPrefix::default() };
        self.route_keys.range(first..).take_while(
            move |(key, _)| matches!(key, RouteMatch::Http { host: key_host, .. } if key_host == host),
        )
    }

    /// Whether an operator of the cluster has given out a host name: as the console's, by the domain of generated names,
    /// or by adding a route for it. Any other name may be one that a tenant has merely written down.
    pub fn is_approved_host(&self, host: &HostPattern) -> bool {
        let mut routes = self.http_route_keys(host).filter_map(|(_, id)| self.routes.get(id));
        self.certificates.console.as_ref() == Some(host)
            || self.reserved_label(host).is_some()
            || routes.any(|route| self.operates_cluster(route.by))
    }

    /// Whether an org routes a host that is not local, and has uploaded no certificate for it that is still valid.
    pub fn needs_acme(&self, org: OrgId, host: &HostPattern) -> bool {
        // Only the console has no plain HTTP.
        let uses_plain_http = host.is_local() && org != NO_ORG;
        if uses_plain_http || self.org_of_host(host) != Some(org) {
            return false;
        }

        let chosen = self.certificates.chosen(org, host);
        let has_valid_upload = chosen.is_some_and(|stored| stored.is_uploaded && stored.age != Age::Expired);
        !has_valid_upload
    }

    /// Notes who uploaded a certificate.
    fn note_uploader(&mut self, actor: Actor, org: OrgId, facts: &Facts) {
        let by = self.holder_of(actor);
        let is_org_wide = actor == Actor::System || self.may_deploy_org(actor, org);
        for name in &facts.names {
            let env = if is_org_wide { None } else { self.host_names.owner(name) };
            if let Some(stored) = self.certificates.uploaded.get_mut(&(org, name.clone())) {
                stored.by = by;
                stored.env = env;
            }
        }
    }

    /// Removes uploads for names that have lost their owner: see [`Stored::env`].
    pub(crate) fn drop_disowned_certificates(&mut self, envelope: &Envelope) {
        let disowned = self
            .certificates
            .uploaded
            .iter()
            .filter(|((_, name), found)| found.env.is_some() && found.env != self.host_names.owner(name));
        let keys: Vec<(OrgId, HostPattern)> = disowned.map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.certificates.uploaded.remove(&key);
            self.edge_generation = self.generation_of(envelope.id);
        }
    }

    pub(crate) fn apply_certificate(&mut self, envelope: &Envelope, event: &CertificateEvent) {
        use CertificateEvent::{Aged, Challenged, ConsoleNamed, Deleted, Dropped, Issued, Uploaded};
        match event.subject() {
            Subject::Org(org) => {
                if let Some(org) = self.orgs.get_mut(&org) {
                    org.sequence = envelope.sequence;
                }
            }
            _ => self.cluster_sequence = envelope.sequence,
        }

        self.certificates.apply(event, envelope.at);
        if let Uploaded { org, certificate } = event {
            self.note_uploader(envelope.actor, *org, &certificate.facts);
        }

        if let Uploaded { .. }
        | Deleted { .. }
        | Issued { .. }
        | Challenged { .. }
        | Aged { .. }
        | ConsoleNamed { .. }
        | Dropped { .. } = event
        {
            self.edge_generation = self.generation_of(envelope.id);
        }
    }
}

/// Why nothing is ordered while servers run with `--acme-directory off`.
pub const ACME_OFF: &str = "the server runs with --acme-directory off; upload a certificate: holdfast certs upload --cert FILE --key FILE";

/// Why a host has no certificate while nothing has gone wrong.
const BEING_ORDERED: &str = "one is being ordered; see holdfast certs";

/// Why the host of an HTTP route has no valid certificate, if it has none.
pub(crate) fn lacking(state: &State, observed: &Observed, host: &HostPattern) -> Option<RouteClosure> {
    let org = state.org_of_host(host)?;
    let chosen = state.certificates.chosen(org, host);
    let what = match chosen {
        Some(found) if found.age != Age::Expired => return None,
        Some(found) => format!("its certificate expired at {}", found.facts().not_after),
        None => "no certificate yet".to_owned(),
    };
    let renewal = state.certificates.renewals.get(&(org, host.clone()));
    let (cause, why) = match renewal.and_then(|renewal| renewal.failure()) {
        _ if observed.is_acme_off => (ClosureCause::NoCertificate, ACME_OFF),
        Some(failure) => (ClosureCause::NoCertificate, failure.message.as_str()),
        None if chosen.is_some() => (ClosureCause::NoCertificate, BEING_ORDERED),
        None => (ClosureCause::CertificateOrdered, BEING_ORDERED),
    };
    Some(RouteClosure { cause, detail: format!("{what}: {why}") })
}
