//! The HTTP client for URLs from users.

use crate::{
    Policy,
    certificates::Verifier,
    policy::PortKind,
    private_ranges::{is_inside, is_private},
};
use holdfast_types::tls_in_words;
use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use parking_lot::Mutex;
use reqwest::{
    ClientBuilder, Method, RequestBuilder, Response, Url,
    dns::{Addrs, Name, Resolve, Resolving},
    redirect, retry,
};
use rustls::{ClientConfig, client::Resumption, pki_types::CertificateDer};
use std::{
    collections::BTreeSet,
    error::Error,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, OnceLock},
};

/// A URL is not allowed. The messages contain only information from the URL, because its author may read them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The URL is invalid.
    #[error("{0}")]
    Url(String),
    /// The URL's address is not on the internet.
    #[error("{host} is not on the internet")]
    Inside {
        /// The host in the URL.
        host: String,
        /// The address, only for operators.
        address: IpAddr,
    },
    /// The URL has a public address of this machine, and a port other than 80 and 443.
    #[error(
        "{host} is the machine that Holdfast runs on, where only the ports 80 and 443 are allowed; to allow the others, \
         start Holdfast there with --egress-allow {address}"
    )]
    OwnPort {
        /// The host in the URL.
        host: String,
        /// Its public address.
        address: IpAddr,
    },
    /// The URL's host name cannot be resolved.
    #[error("{host} cannot be looked up: {why}")]
    Unknown {
        /// The host in the URL.
        host: String,
        /// The error of the resolver.
        why: String,
    },
    /// This machine has no certificate authorities.
    #[error("TLS is unavailable ({0}); install ca-certificates")]
    NoCertificates(String),
}

impl Refused {
    /// The reason why the policy does not allow an address of a host.
    fn address(host: &str, address: IpAddr) -> Self {
        let host = host.to_owned();
        if is_inside(address) { Self::Inside { host, address } } else { Self::OwnPort { host, address } }
    }

    fn unknown(host: &str, why: String) -> Self {
        Self::Unknown { host: host.to_owned(), why }
    }

    /// The cause of a failed request, if it was refused.
    pub fn of(error: &reqwest::Error) -> Option<&Self> {
        let mut next = error.source();
        while let Some(cause) = next {
            if let Some(refused) = cause.downcast_ref() {
                return Some(refused);
            }
            next = cause.source();
        }
        None
    }
}

/// An HTTP client that applies a [`Policy`].
pub struct Client {
    checker: Arc<Checker>,
    settings: fn(ClientBuilder) -> ClientBuilder,
    proxies: Option<Matcher>,
    authorities: Vec<CertificateDer<'static>>,
    /// One for each [`Transport`] and [`PortKind`], because a resolver is not told the port. They are created when they
    /// are needed, because reading certificates takes some time.
    clients: [[OnceLock<Result<reqwest::Client, String>>; 2]; 3],
}

#[derive(Clone, Copy)]
enum Transport {
    Plain,
    Tls,
    Proxied,
}

impl Client {
    /// Creates a client without proxies. `settings`: its timeouts.
    pub fn new(policy: Policy, settings: fn(ClientBuilder) -> ClientBuilder) -> Self {
        // This fails if one is installed already.
        holdfast_tls::install_provider();
        let checker = Arc::new(Checker { policy, neighbours: Mutex::default() });
        let clients = Default::default();
        Self { checker, settings, proxies: None, authorities: Vec::new(), clients }
    }

    /// Also trusts these certificate authorities.
    #[must_use]
    pub fn trusting(self, authorities: Vec<CertificateDer<'static>>) -> Self {
        Self { authorities, ..self }
    }

    /// Uses the proxies in the environment variables. A proxy resolves names itself, so only the addresses that this machine
    /// finds can be checked.
    #[must_use]
    pub fn with_proxies(self) -> Self {
        Self { proxies: Some(Matcher::from_env()), ..self }
    }

    /// Creates a request if the URL is allowed. The addresses of a host name are checked when the request is sent. `sent_by`:
    /// the response that contained the URL, such as a redirect.
    ///
    /// # Errors
    /// See [`Refused`].
    pub async fn request(
        &self,
        method: Method,
        url: Url,
        sent_by: Option<&Response>,
    ) -> Result<RequestBuilder, Refused> {
        // The address of a response that came through a proxy is that of the proxy.
        let direct_response = sent_by.filter(|response| !self.is_proxied(response.url()));
        let sender = direct_response.and_then(Response::remote_addr).map(|address| address.ip());
        self.checker.check(&url, sender)?;

        let transport = if self.is_proxied(&url) {
            // Names that this machine cannot resolve may be known to the proxy.
            if let Err(refused @ (Refused::Inside { .. } | Refused::OwnPort { .. })) =
                self.look_up(&url).await
            {
                return Err(refused);
            }
            Transport::Proxied
        } else if url.scheme() == "http" {
            Transport::Plain
        } else {
            Transport::Tls
        };
        Ok(self.client(transport, PortKind::of(&url))?.request(method, url))
    }

    /// Checks whether a URL is allowed, with the current addresses of its host.
    ///
    /// # Errors
    /// See [`Refused`].
    pub async fn check(&self, url: &Url) -> Result<(), Refused> {
        self.checker.check(url, None)?;
        self.look_up(url).await
    }

    /// The allowed addresses of a URL's host, for a program that makes the connection itself.
    ///
    /// # Errors
    /// See [`Refused`].
    pub async fn addresses(&self, url: &Url) -> Result<Vec<IpAddr>, Refused> {
        self.checker.check(url, None)?;
        if let Some(address) = address(url) {
            return Ok(vec![address]);
        }

        let resolved = self.checker.resolve(url.domain().unwrap_or_default(), PortKind::of(url)).await?;
        Ok(resolved.iter().map(SocketAddr::ip).collect())
    }

    async fn look_up(&self, url: &Url) -> Result<(), Refused> {
        match url.domain() {
            Some(name) => self.checker.resolve(name, PortKind::of(url)).await.map(drop),
            None => Ok(()),
        }
    }

    fn is_proxied(&self, url: &Url) -> bool {
        let Some(proxies) = &self.proxies else { return false };
        // Loopback addresses cannot be reached with a proxy.
        let is_here = address(url).is_some_and(|address| address.is_loopback());
        !is_here && url.as_str().parse::<Uri>().is_ok_and(|uri| proxies.intercept(&uri).is_some())
    }

    fn client(&self, transport: Transport, port: PortKind) -> Result<&reqwest::Client, Refused> {
        let client =
            self.clients[transport as usize][port as usize].get_or_init(|| self.build(transport, port));
        client.as_ref().map_err(|why| Refused::NoCertificates(why.clone()))
    }

    fn build(&self, transport: Transport, port: PortKind) -> Result<reqwest::Client, String> {
        let agent = concat!("holdfast/", env!("CARGO_PKG_VERSION"));
        let builder = (self.settings)(reqwest::Client::builder().user_agent(agent))
            .redirect(redirect::Policy::none())
            .retry(retry::never());
        let builder = match transport {
            Transport::Plain => builder.tls_certs_only([]),
            Transport::Tls | Transport::Proxied => builder.tls_backend_preconfigured(tls(&self.authorities)?),
        };
        let builder = match transport {
            Transport::Plain | Transport::Tls => {
                builder.no_proxy().dns_resolver(CheckedResolver { checker: self.checker.clone(), port })
            }
            Transport::Proxied => builder,
        };
        builder.build().map_err(|error| error_chain(&error))
    }
}

/// TLS without session resumption: the address of a name can change, and data of the previous server must not be sent to the
/// new one.
fn tls(authorities: &[CertificateDer<'static>]) -> Result<ClientConfig, String> {
    let mut config = Verifier::new(authorities).map_err(|error| error_chain(&error))?.into_config();
    config.resumption = Resumption::disabled();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Checks URLs and addresses.
struct Checker {
    policy: Policy,
    /// Names to which a server in a private network has redirected this client.
    neighbours: Mutex<BTreeSet<String>>,
}

impl Checker {
    /// Checks a URL without resolving its host name.
    fn check(&self, url: &Url, sender: Option<IpAddr>) -> Result<(), Refused> {
        if !["http", "https"].contains(&url.scheme()) {
            let why = format!("it starts with {}:, but only http: and https: are supported", url.scheme());
            return Err(Refused::Url(why));
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err(Refused::Url("it contains a user name or password".to_owned()));
        }
        let Some(host) = url.host_str() else { return Err(Refused::Url("it has no host".to_owned())) };

        // Services in a private network often use other machines there, for storage or tokens.
        let is_neighbour = url.scheme() == "https" && sender.is_some_and(is_private);
        let Some(address) = address(url) else {
            // A name is checked when it is resolved.
            if is_neighbour {
                self.neighbours.lock().insert(host.to_owned());
            }
            return Ok(());
        };

        let is_allowed = self.policy.allows(address, PortKind::of(url))
            || self.policy.names(url)
            || (is_neighbour && is_private(address));
        if is_allowed { Ok(()) } else { Err(Refused::address(host, address)) }
    }

    /// Resolves a name to its allowed addresses.
    async fn resolve(&self, host: &str, port: PortKind) -> Result<Vec<SocketAddr>, Refused> {
        let name: Name = host.parse().map_err(|error| Refused::unknown(host, error_chain(&error)))?;
        let resolved =
            self.policy.look_up(name).await.map_err(|error| Refused::unknown(host, error_chain(&*error)))?;
        let mut addresses: Vec<SocketAddr> = resolved.collect();
        let Some(&first) = addresses.first() else {
            return Err(Refused::unknown(host, "it has no address".to_owned()));
        };

        let is_named = self.policy.names_host(host);
        let is_neighbour = self.neighbours.lock().contains(host);
        addresses.retain(|address| {
            is_named || self.policy.allows(address.ip(), port) || (is_neighbour && is_private(address.ip()))
        });
        if addresses.is_empty() {
            return Err(Refused::address(host, first.ip()));
        }
        Ok(addresses)
    }
}

/// The resolver of the clients.
struct CheckedResolver {
    checker: Arc<Checker>,
    port: PortKind,
}

impl Resolve for CheckedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let checker = self.checker.clone();
        let port = self.port;
        Box::pin(async move {
            let found = checker.resolve(name.as_str(), port).await?;
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}

/// The address in a URL; `None` if its host is a name other than `localhost`.
pub fn address(url: &Url) -> Option<IpAddr> {
    let host = url.host_str()?.trim_matches(['[', ']']).trim_end_matches('.');
    if host == "localhost" || host.ends_with(".localhost") {
        return Some(Ipv4Addr::LOCALHOST.into());
    }
    host.parse::<IpAddr>().ok().map(|address| address.to_canonical())
}

/// An error and its causes in one line, with a hint if the clock may be wrong.
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next = cause.source();
    }
    tls_in_words(&text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        net::TcpListener,
        sync::atomic::{AtomicUsize, Ordering},
    };

    fn url(text: &str) -> Url {
        text.parse().expect("a URL")
    }

    fn checker(policy: Policy) -> Checker {
        Checker { policy, neighbours: Mutex::default() }
    }

    /// Answers each lookup with the next of these addresses, and all later ones with the last.
    struct ChangingResolver(&'static [&'static str], AtomicUsize);

    impl Resolve for ChangingResolver {
        fn resolve(&self, _: Name) -> Resolving {
            let index = self.1.fetch_add(1, Ordering::SeqCst).min(self.0.len() - 1);
            let found: Vec<SocketAddr> = self.0[index]
                .split_whitespace()
                .map(|each| (each.parse::<IpAddr>().expect("an address"), 0).into())
                .collect();
            Box::pin(async move { Ok(Box::new(found.into_iter()) as Addrs) })
        }
    }

    fn changing(answers: &'static [&'static str]) -> Policy {
        Policy::default().looking_up(Arc::new(ChangingResolver(answers, AtomicUsize::new(0))))
    }

    #[test]
    fn only_named_private_hosts_and_ports_are_contacted() {
        let named = Policy::default().naming(&url("http://127.0.0.1:5000/v2/"));
        let named = named.naming(&url("http://localhost:5000/")).naming(&url("https://10.0.0.1/"));
        let checker = checker(named);
        for (requested, fits) in [
            ("http://127.0.0.1:5000/token", true),
            ("http://localhost:5000/", true),
            ("https://10.0.0.1:443/", true),
            ("http://127.0.0.1:5001/", false),
            ("http://localhost:7070/v1/whoami", false),
            ("http://localhost.:7070/", false),
            ("http://app.localhost/", false),
            ("https://10.0.0.1:8443/", false),
            ("http://[::1]:5000/", false),
            ("http://017700000001:5001/", false),
            ("https://1.1.1.1/", true),
        ] {
            assert_eq!(checker.check(&url(requested), None).is_ok(), fits, "{requested}");
        }
    }

    #[test]
    fn only_private_servers_may_redirect_to_private_addresses() {
        let checker = checker(Policy::default());
        let sent =
            |from: &str, to: &str| checker.check(&url(to), Some(from.parse().expect("an address"))).is_ok();
        assert!(sent("10.0.0.1", "https://10.0.0.2/") && sent("fd00::1", "https://[fd00::2]:9000/"));
        for (from, to) in [
            ("10.0.0.1", "http://10.0.0.2/"),
            ("10.0.0.1", "https://127.0.0.1/"),
            ("10.0.0.1", "https://169.254.169.254/"),
            ("127.0.0.1", "https://127.0.0.1:5001/"),
            ("127.0.0.1", "https://10.0.0.2/"),
            ("1.1.1.1", "https://10.0.0.2/"),
        ] {
            assert!(!sent(from, to), "{from} to {to}");
        }
    }

    #[tokio::test]
    async fn checks_hostname_by_resolved_addresses() {
        let find = async |policy: Policy| {
            let found = checker(policy).resolve("some.example", PortKind::Web).await;
            found.map(|all| all.iter().map(|each| each.ip().to_string()).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(find(changing(&["10.0.0.1 1.1.1.1 ::1"])).await, Ok("1.1.1.1".to_owned()), "not inside");
        let inside = find(changing(&["10.0.0.1"])).await.expect_err("inside");
        assert_eq!(inside.to_string(), "some.example is not on the internet", "and not where it is");
        let named = changing(&["10.0.0.1"]).naming(&url("https://some.example:5000/"));
        assert_eq!(find(named).await, Ok("10.0.0.1".to_owned()));
        let neighbour = checker(changing(&["10.0.0.1", "127.0.0.1"]));
        neighbour.check(&url("https://some.example/"), Some([10, 0, 0, 2].into())).expect("a name");
        neighbour.resolve("some.example", PortKind::Web).await.expect("in the same network");
        neighbour.resolve("some.example", PortKind::Web).await.expect_err("this machine");
    }

    #[tokio::test]
    async fn proxied_requests_are_checked_by_name_and_literal_address() {
        let behind = |policy| Client {
            proxies: Some(Matcher::builder().all("http://proxy.example:3128").build_lossy()),
            ..Client::new(policy, |builder| builder)
        };
        let target = || url("https://some.example/");
        let inside = behind(changing(&["10.0.0.1"])).request(Method::GET, target(), None).await;
        assert!(matches!(inside, Err(Refused::Inside { .. })));
        let unknown = behind(changing(&[""])).request(Method::GET, target(), None).await;
        assert!(unknown.is_ok(), "the proxy may know it");
    }

    #[tokio::test]
    async fn own_public_address_is_open_only_at_the_ports_of_websites() {
        let mut policy = changing(&["203.0.113.1"]);
        policy.host_addresses = || BTreeSet::from([IpAddr::from([203, 0, 113, 1])]);
        let client = Client::new(policy.clone(), |builder| builder);
        let allowing = Client::new(policy.allowing("203.0.113.1".parse().ok()), |builder| builder);

        for open in ["http://203.0.113.1/", "https://some.example/", "http://203.0.113.2:6001/"] {
            assert_eq!(client.check(&url(open)).await, Ok(()), "{open}");
        }
        for closed in ["http://203.0.113.1:6001/", "https://some.example:6001/"] {
            assert!(matches!(client.check(&url(closed)).await, Err(Refused::OwnPort { .. })), "{closed}");
            assert_eq!(allowing.check(&url(closed)).await, Ok(()), "{closed}");
        }

        // The connection itself is checked too.
        let request = client.request(Method::GET, url("http://some.example:6001/"), None).await;
        let error = request.expect("a name").send().await.expect_err("refused");
        assert!(matches!(Refused::of(&error), Some(Refused::OwnPort { .. })), "{error:?}");
    }

    /// A name that leads to the internet when it is checked, and inside when it is connected to.
    #[tokio::test]
    async fn rejects_dns_rebinding() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("set");
        let port = listener.local_addr().expect("bound").port();
        let client = Client::new(changing(&["1.1.1.1", "127.0.0.1"]), |builder| builder);
        let target = url(&format!("http://some.example:{port}/"));
        client.check(&target).await.expect("on the internet");
        let request = client.request(Method::GET, target, None).await.expect("a name");
        let error = request.send().await.expect_err("it leads inside now");
        assert!(matches!(Refused::of(&error), Some(Refused::Inside { .. })), "{error:?}");
        listener.accept().expect_err("no connection");
    }
}
