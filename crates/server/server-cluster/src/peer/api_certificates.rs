//! The TLS certificate that a server presents to clients.
//!
//! A member that has the cluster's CA issues a certificate for the address that a client connected to, so browsers,
//! curl and Prometheus accept it once they have the CA's certificate. It expires and is renewed early; it is never
//! stored and is not valid for a member. Holdfast's own clients verify the fingerprint of the CA, which does not
//! change.
//!
//! A read-only member has no CA and presents its member certificate, which names no address. That is enough for
//! clients that know the fingerprint.
//!
//! Under the console's host name, clients without the fingerprint get the certificate from ACME, once there is one.

use super::ca::{Authority, CaError, Identity};
use holdfast_api::PINNED_PROTOCOL;
use holdfast_os::Clock;
use holdfast_types::{DurationMs, HostName, Timestamp};
use parking_lot::Mutex;
use rustls::{ServerConfig, server::ClientHello};
use std::{collections::BTreeMap, fmt, net::IpAddr, path::Path, sync::Arc};

/// The lifetime of the API's certificates.
pub const API_CERTIFICATE_TTL: DurationMs = DurationMs::from_secs(90 * 24 * 3600);
/// How far behind a member's clock may be when a certificate is made for it.
pub(super) const PEER_CERT_CLOCK_SKEW_MAX: DurationMs = DurationMs::from_secs(24 * 3600);
/// A certificate is renewed when this much of its lifetime remains.
const API_CERTIFICATE_RENEW_WINDOW: DurationMs = DurationMs::from_secs(30 * 24 * 3600);
/// Addresses of a machine for which certificates are kept.
const API_CERTIFICATES: usize = 32;

/// The certificates of a server; cheap to clone.
#[derive(Clone, Debug)]
pub struct ApiCertificates(Arc<Kind>, Arc<Mutex<Option<Console>>>);

/// The console's host name, and its certificate if one was issued.
#[derive(Debug)]
struct Console {
    host: HostName,
    config: Option<Arc<ServerConfig>>,
}

enum Kind {
    Always(Arc<ServerConfig>),
    Issued(Box<Issuer>),
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Always(_) => "Always",
            Self::Issued(_) => "Issued",
        })
    }
}

struct Issuer {
    authority: Authority,
    names: Vec<String>,
    clock: Arc<dyn Clock>,
    /// By the address that clients connect to.
    issued: Mutex<BTreeMap<Option<IpAddr>, Issued>>,
}

struct Issued {
    config: Arc<ServerConfig>,
    at: Timestamp,
}

impl Issued {
    /// A clock that was set back to before its start invalidates it too.
    fn is_valid(&self, now: Timestamp) -> bool {
        let last = API_CERTIFICATE_TTL.as_ms() - API_CERTIFICATE_RENEW_WINDOW.as_ms();
        now.as_ms().saturating_add(PEER_CERT_CLOCK_SKEW_MAX.as_ms()) > self.at.as_ms()
            && now.since(self.at).as_ms() < last
    }
}

impl ApiCertificates {
    /// The same certificate for all clients.
    pub fn fixed(config: ServerConfig) -> Self {
        Self(Arc::new(Kind::Always(Arc::new(config))), Arc::default())
    }

    /// Certificates issued by this CA for these names and the address that a client connects to.
    pub fn issued(authority: Authority, names: Vec<String>, clock: Arc<dyn Clock>) -> Self {
        let issuer = Issuer { authority, names, clock, issued: Mutex::default() };
        Self(Arc::new(Kind::Issued(Box::new(issuer))), Arc::default())
    }

    /// The certificates of the member in this data directory.
    ///
    /// # Errors
    /// The member's certificate is unusable.
    pub fn of(
        data_dir: &Path,
        cluster: &str,
        identity: &Identity,
        names: Vec<String>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, CaError> {
        match Authority::load(data_dir, cluster) {
            Ok(authority) => Ok(Self::issued(authority, names, clock)),
            Err(error) => {
                if !matches!(error, CaError::Missing { .. }) {
                    tracing::warn!(%error, "the API shows the member's certificate, which names no address");
                }
                identity.api().map(Self::fixed)
            }
        }
    }

    /// The TLS configuration for a client that connected to this address.
    ///
    /// # Errors
    /// No randomness is available.
    pub fn to(&self, address: Option<IpAddr>) -> Result<Arc<ServerConfig>, CaError> {
        match &*self.0 {
            Kind::Always(config) => Ok(config.clone()),
            Kind::Issued(issuer) => issuer.to(address),
        }
    }

    /// Sets the console's host name and its certificate.
    pub fn set_console(&self, host: Option<HostName>, config: Option<ServerConfig>) {
        *self.1.lock() = host.map(|host| Console { host, config: config.map(Arc::new) });
    }

    /// Whether the console has a host name.
    pub fn has_console(&self) -> bool {
        self.1.lock().is_some()
    }

    /// The console's configuration, for a client that asks for its name and has pinned no fingerprint.
    pub fn of_console(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        let name = HostName::from_wire(hello.server_name()?).ok()?;
        let is_pinned = hello.alpn().is_some_and(|mut offered| offered.any(|name| name == PINNED_PROTOCOL));
        if is_pinned {
            return None;
        }

        let console = self.1.lock();
        let console = console.as_ref()?;
        if console.host == name { console.config.clone() } else { None }
    }
}

impl Issuer {
    fn to(&self, address: Option<IpAddr>) -> Result<Arc<ServerConfig>, CaError> {
        let now = self.clock.now();
        let mut cache = self.issued.lock();
        if let Some(cached) = cache.get(&address).filter(|cached| cached.is_valid(now)) {
            return Ok(cached.config.clone());
        }

        // A machine has few addresses; if they change often, the cache is cleared now and then.
        if cache.len() >= API_CERTIFICATES {
            cache.clear();
        }

        let mut names = self.names.clone();
        if let Some(address) = address {
            names.push(address.to_string());
        }
        let config = Arc::new(self.authority.issue_for(names, now)?);
        cache.insert(address, Issued { config: config.clone(), at: now });
        Ok(config)
    }
}

/// The hosts of these addresses (`HOST:PORT` or URLs), for a certificate.
pub fn hosts<'a>(addresses: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let named = addresses.into_iter().map(host_of).filter(|host| !host.is_empty() && host.is_ascii());
    std::iter::once("localhost").chain(named).map(str::to_owned).collect()
}

/// The host of `HOST:PORT` or of a URL.
pub fn host_of(address: &str) -> &str {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let authority = rest.split(['/', '#', '?']).next().unwrap_or_default();
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    };
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_os::SimClock;
    use holdfast_types::DurationMs;

    const NOW: Timestamp = Timestamp::from_ms(1_763_673_600_000);

    #[test]
    fn extracts_hosts_from_addresses_and_urls() {
        let names = hosts(["one.example:7071", "https://[fd00::1]:7070/x", "https://10.0.0.5", "", "ö:1"]);
        assert_eq!(names, ["localhost", "one.example", "fd00::1", "10.0.0.5"]);
    }

    #[test]
    fn certificate_is_reissued_per_address_and_before_expiry() {
        let clock = Arc::new(SimClock::new(NOW));
        let authority = Authority::make("ours", NOW).expect("an authority");
        let certificates = ApiCertificates::issued(authority, hosts(["one.example:7071"]), clock.clone());
        let to = |text: &str| certificates.to(Some(text.parse().expect("an address"))).expect("made");
        let first = to("10.0.0.5");
        assert!(Arc::ptr_eq(&first, &to("10.0.0.5")), "it is made once");
        assert!(!Arc::ptr_eq(&first, &to("10.0.0.6")));
        let ttl = API_CERTIFICATE_TTL.as_ms();
        let renew_window = API_CERTIFICATE_RENEW_WINDOW.as_ms();
        clock.advance(DurationMs::from_ms(ttl - renew_window - 1));
        assert!(Arc::ptr_eq(&first, &to("10.0.0.5")));
        clock.advance(DurationMs::from_ms(1));
        let second = to("10.0.0.5");
        assert!(!Arc::ptr_eq(&first, &second), "made anew");
        clock.set(NOW);
        assert!(!Arc::ptr_eq(&second, &to("10.0.0.5")), "it has not begun on a clock that was set back");
    }

    #[test]
    fn changing_addresses_keep_bounded_set() {
        let authority = Authority::make("ours", NOW).expect("an authority");
        let certificates = ApiCertificates::issued(authority, Vec::new(), Arc::new(SimClock::new(NOW)));
        for index in 0..=API_CERTIFICATES {
            let index = u8::try_from(index).expect("few");
            certificates.to(Some([10, 0, 0, index].into())).expect("made");
        }
        let Kind::Issued(issuer) = &*certificates.0 else { panic!("issued") };
        assert_eq!(issuer.issued.lock().len(), 1);
    }
}
