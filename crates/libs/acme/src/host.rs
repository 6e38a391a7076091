//! What an [`Issuer`](crate::Issuer) needs from the server that runs it.

use crate::Certificate;
use holdfast_types::{
    EnvId, HostName, HostPattern, OrgId, Timestamp,
    certificate::{Facts, Ledger, Renewal},
    plan::Challenge,
};
use std::net::IpAddr;

/// Storage, edges and time.
///
/// A write returns when it is durable and the reading methods show it. When a name is no longer wanted, the host drops
/// its challenge and its [`Secret::Order`]; it may ignore later writes for it.
pub trait Host: Send + Sync + 'static {
    /// The time.
    fn now(&self) -> Timestamp;

    /// Returns at `until`, or earlier if [`Host::wanted`] or [`Host::edges`] may have changed since it last returned.
    /// Returning too early is harmless. It is dropped and called again often.
    fn wait(&self, until: Timestamp) -> impl Future<Output = ()> + Send;

    /// Told before each [`Host::wait`] how many names are being worked on. A simulated clock jumps only if none is.
    fn busy(&self, _names: usize) {}

    /// The names that need a certificate from ACME, each once: not those that an uploaded certificate serves.
    fn wanted(&self) -> Vec<Wanted>;

    /// What is known of the edges.
    fn edges(&self) -> Edges;

    /// All that [`Host::spend`] was given, merged.
    fn ledger(&self) -> Ledger;

    /// Stores use of rate limits, by [`Ledger::merge`].
    fn spend(&self, spent: Ledger) -> impl Future<Output = Result<(), HostError>> + Send;

    /// What was last stored as `which`.
    fn secret(&self, which: &Secret) -> impl Future<Output = Result<Option<String>, HostError>> + Send;

    /// Seals and stores a text of a few kilobytes at most; `None` removes it.
    fn store_secret(
        &self,
        which: &Secret,
        text: Option<String>,
    ) -> impl Future<Output = Result<(), HostError>> + Send;

    /// Replaces a name's [`Renewal`], after a failed try or a new suggestion of the CA.
    fn store_renewal(
        &self,
        name: &HostPattern,
        renewal: Renewal,
    ) -> impl Future<Output = Result<(), HostError>> + Send;

    /// In one write: replaces a name's certificate and its [`Renewal`], and removes its [`Secret::Order`].
    fn store_certificate(
        &self,
        name: &HostPattern,
        certificate: Certificate,
        renewal: Renewal,
    ) -> impl Future<Output = Result<(), HostError>> + Send;

    /// Has edges answer a challenge, in place of any other for its host. Returns when the live edges do; the wait is
    /// bounded by the host. An error becomes the message of a failed try.
    fn offer(&self, challenge: Challenge) -> impl Future<Output = Result<(), HostError>> + Send;

    /// Ends the challenge for a host, if there is one. Need not wait for edges.
    fn withdraw(&self, host: &HostName) -> impl Future<Output = Result<(), HostError>> + Send;
}

/// A name that needs a certificate, and what is stored for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub name: HostPattern,
    /// The last certificate that [`Host::store_certificate`] got for it, even if it has expired.
    pub certificate: Option<Facts>,
    /// The last one stored, or the default.
    pub renewal: Renewal,
    /// The org and environment whose shares of orders the name uses; `None` for a name of the cluster.
    pub owner: Option<(OrgId, EnvId)>,
    /// Whether an operator of the cluster has given the name to its owner. DNS-01 proves only that the zone is the
    /// operator's.
    pub is_approved: bool,
}

/// The live edges. While none has a listener, only DNS-01 is tried.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edges {
    /// Addresses known to lead to edges: `--public-address`, and those they listen on. Unspecified ones are ignored.
    pub addresses: Vec<IpAddr>,
    /// The port on which an edge serves plain HTTP, if one does.
    pub http_port: Option<u16>,
    /// The port on which an edge serves TLS, if one does.
    pub tls_port: Option<u16>,
}

/// Which secret. The texts mean nothing to the host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Secret {
    /// The account at the directory with this URL, with its key.
    Account(String),
    /// The order in progress for a name, with the key of the certificate to come.
    Order(HostPattern),
}

/// The host could not do what it was asked; the text says why. The issuer tries again later.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HostError(pub String);
