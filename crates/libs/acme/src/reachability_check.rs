//! Whether a name leads to the edges, before the CA is asked.
//!
//! Edges behind NAT or a load balancer do not know their addresses. So an address that is not known is asked for a
//! challenge of our own, as the CA would ask. Silence is no evidence, since many routers do not lead a network to its own
//! public address. A tenant chooses the name, and so the address: nothing of an answer is ever shown.

use crate::{
    Edges, Host,
    dns_lookup::{self, NAME_CHECK_TIMEOUT},
    error::Error,
    state::IssuerState,
};
use futures_util::future::join_all;
use holdfast_types::{
    HostName,
    certificate::{Cause, Validation},
    plan::Challenge,
};
use reqwest::redirect::Policy;
use rustls::{
    DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use sha2::{Digest, Sha256};
use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock},
};
use tokio::{net::TcpStream, time::timeout};

/// Addresses of a name that are checked.
const NAME_CHECK_ADDRESSES: usize = 8;

/// What is at an address, the most telling first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ProbeResult {
    Edge,
    /// An edge, but not by HTTP.
    EdgeByTls,
    Other,
    NoResponse,
}

/// How the CA may validate a name.
pub(crate) struct ValidationMethods {
    /// The best way is the first.
    pub ways: Vec<Validation>,
    /// What the check of the name could not confirm. It is added to the error if the validation fails.
    pub doubt: Option<String>,
}

impl ValidationMethods {
    pub fn only_dns() -> Self {
        Self { ways: vec![Validation::Dns], doubt: None }
    }
}

/// Checks that a host name resolves to the edges of this cluster, and returns the validation methods that the edges
/// can serve, best first.
pub(crate) async fn check<H: Host>(
    shared: &IssuerState<H>,
    host: &HostName,
    preferred: Option<Validation>,
) -> Result<ValidationMethods, Error> {
    let edges = shared.host.edges();

    // `doubt` notes what this check could not confirm. It is shown to the user if the CA's validation fails later.
    let mut results = Vec::new();
    let doubt = match dns_lookup::addresses(host, shared.config.resolver).await {
        None => Some(format!("this server could not look up {host}")),
        Some(addresses) => {
            results = probe_all(shared, host, &edges, addresses).await?;
            evaluate_probes(host, &results, &edges.addresses)
                .map_err(|message| Error::new(Cause::Dns, message))?
        }
    };

    let mut ways = Vec::new();
    if edges.http_port.is_some() {
        ways.push(Validation::Http);
    }
    if edges.tls_port.is_some() {
        ways.push(Validation::TlsAlpn);
    }
    if ways.is_empty() {
        return Err(Error::new(Cause::Setup, "the last edge has stopped listening"));
    }

    // `ways` has HTTP before TLS. Put TLS first if the caller prefers it. Without a preference, put it first if some
    // address answered only over TLS.
    let has_tls_only_address = results.iter().any(|(_, result)| *result == ProbeResult::EdgeByTls);
    let is_tls_first = match preferred {
        Some(method) => method == Validation::TlsAlpn,
        None => has_tls_only_address,
    };
    if is_tls_first {
        ways.reverse();
    }
    Ok(ValidationMethods { ways, doubt })
}

/// Finds out what is at each address of a name. Only addresses that are not known to be those of edges are probed.
async fn probe_all<H: Host>(
    shared: &IssuerState<H>,
    host: &HostName,
    edges: &Edges,
    addresses: Vec<IpAddr>,
) -> Result<Vec<(IpAddr, ProbeResult)>, Error> {
    let mut results = Vec::new();
    let mut unknown_addresses = Vec::new();
    for address in addresses {
        if !address.is_unspecified() && edges.addresses.contains(&address) {
            results.push((address, ProbeResult::Edge));
        } else {
            unknown_addresses.push(address);
        }
    }
    unknown_addresses.truncate(NAME_CHECK_ADDRESSES);
    if unknown_addresses.is_empty() {
        return Ok(results);
    }

    let challenge =
        Challenge { host: host.clone(), key_authorization: [random_hex(), random_hex()].join(".") };
    shared.host.offer(challenge.clone()).await?;
    let probes = unknown_addresses.into_iter().map(|address| probe(&challenge, edges, address));
    results.extend(join_all(probes).await);
    shared.host.withdraw(host).await?;
    Ok(results)
}

fn random_hex() -> String {
    format!("{:016x}{:016x}", crate::random(), crate::random())
}

/// Decides from the probes of a host's addresses whether the CA could reach an edge under that name.
///
/// Fails with a message for the user if the name leads elsewhere. On success, returns a note about the addresses that
/// did not answer, if there are any.
pub(crate) fn evaluate_probes(
    host: &HostName,
    results: &[(IpAddr, ProbeResult)],
    edge_addresses: &[IpAddr],
) -> Result<Option<String>, String> {
    let mut edge_addresses = edge_addresses.to_vec();
    edge_addresses.retain(|address| !address.is_unspecified());
    let edges = if edge_addresses.is_empty() {
        "an edge".to_owned()
    } else {
        format!("an edge ({})", join(&edge_addresses))
    };
    if results.is_empty() {
        return Err(format!(
            "{host} has no address in DNS, so the CA was not asked; add an A or AAAA record for {edges}"
        ));
    }

    let reached = addresses_with(results, &[ProbeResult::Edge, ProbeResult::EdgeByTls]);
    let silent = addresses_with(results, &[ProbeResult::NoResponse]);
    let has_other_server = results.iter().any(|(_, result)| *result == ProbeResult::Other);

    // An edge behind NAT may be silent to this server and still be reachable for the CA.
    let may_reach_edge =
        !reached.is_empty() || silent.iter().any(|address| may_be_nat(*address, &edge_addresses));

    if has_other_server || !may_reach_edge {
        let edge_prefix =
            if reached.is_empty() { String::new() } else { format!("{}, but also to ", join(&reached)) };
        let elsewhere = addresses_with(results, &[ProbeResult::Other, ProbeResult::NoResponse]);
        return Err(format!(
            "{host} leads to {edge_prefix}{}, where no edge of this cluster answers, so the CA was not asked; point its A \
             and AAAA records at {edges}, or, if an address does lead to an edge, pass it to the server as \
             --public-address",
            join(&elsewhere)
        ));
    }

    if silent.is_empty() {
        return Ok(None);
    }
    // This note is appended to the CA's error if the CA cannot reach the name, which is why it ends in "either".
    Ok(Some(format!("this server could not reach an edge at {} either", join(&silent))))
}

/// Whether NAT could explain that an address does not answer. That is so only for a public address, and only if the
/// edges have no public address of the same IP version.
fn may_be_nat(address: IpAddr, edge_addresses: &[IpAddr]) -> bool {
    let has_public_edge = edge_addresses
        .iter()
        .any(|edge| !holdfast_egress::is_inside(*edge) && edge.is_ipv4() == address.is_ipv4());
    !holdfast_egress::is_inside(address) && !has_public_edge
}

fn addresses_with(results: &[(IpAddr, ProbeResult)], kinds: &[ProbeResult]) -> Vec<IpAddr> {
    results.iter().filter(|(_, result)| kinds.contains(result)).map(|(address, _)| *address).collect()
}

fn join(addresses: &[IpAddr]) -> String {
    addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ")
}

/// Asks an address for a challenge by HTTP and by TLS, and returns the most telling result.
async fn probe(challenge: &Challenge, edges: &Edges, address: IpAddr) -> (IpAddr, ProbeResult) {
    // The metadata services of clouds have link-local addresses.
    if matches!(address, IpAddr::V4(four) if four.is_link_local()) || address.is_unspecified() {
        return (address, ProbeResult::NoResponse);
    }

    let within = NAME_CHECK_TIMEOUT.into();
    let http_probes = endpoints(address, edges.http_port, 80)
        .into_iter()
        .map(|endpoint| timeout(within, by_http(challenge, endpoint)));
    let tls_probes = endpoints(address, edges.tls_port, 443)
        .into_iter()
        .map(|endpoint| timeout(within, by_tls(challenge, endpoint)));
    let (http_results, tls_results) = tokio::join!(join_all(http_probes), join_all(tls_probes));

    let results = http_results.into_iter().chain(tls_results).filter_map(|result| result.ok().flatten());
    (address, results.min().unwrap_or(ProbeResult::NoResponse))
}

/// The edges' own port, which a private CA may use, and the standard port. Empty if the edges do not listen.
fn endpoints(address: IpAddr, edge_port: Option<u16>, standard_port: u16) -> Vec<SocketAddr> {
    let Some(edge_port) = edge_port else { return Vec::new() };
    let mut endpoints = vec![SocketAddr::new(address, edge_port)];
    if edge_port != standard_port {
        endpoints.push(SocketAddr::new(address, standard_port));
    }
    endpoints
}

async fn by_http(challenge: &Challenge, at: SocketAddr) -> Option<ProbeResult> {
    let host = challenge.host.as_str();
    let expected = challenge.key_authorization.as_bytes();
    let path = format!("/.well-known/acme-challenge/{}", challenge.key_authorization.split('.').next()?);

    // A CDN may send the CA to HTTPS first, where the CA accepts any certificate. No other redirect is followed.
    let secure = format!("https://{host}{path}");
    let redirects = Policy::custom(move |next| {
        if next.previous().len() == 1 && next.url().as_str() == secure { next.follow() } else { next.stop() }
    });
    let client =
        reqwest::Client::builder().no_proxy().redirect(redirects).tls_danger_accept_invalid_certs(true);
    let client = client.user_agent("holdfast").resolve(host, SocketAddr::new(at.ip(), 0)).build().ok()?;

    let request = client.get(format!("http://{host}:{}{path}", at.port()));
    let mut answer = holdfast_egress::send(request).await.ok()?;
    let mut body = Vec::new();
    while body.len() <= 2 * expected.len()
        && let Some(chunk) = answer.chunk().await.ok()?
    {
        body.extend_from_slice(&chunk);
    }
    Some(if body.trim_ascii_end() == expected { ProbeResult::Edge } else { ProbeResult::Other })
}

async fn by_tls(challenge: &Challenge, at: SocketAddr) -> Option<ProbeResult> {
    let verifier = Arc::new(ChallengeVerifier {
        digest: Sha256::digest(&challenge.key_authorization).into(),
        found: OnceLock::new(),
    });
    let config =
        holdfast_tls::client_builder().dangerous().with_custom_certificate_verifier(verifier.clone());
    let mut config = config.with_no_client_auth();
    config.alpn_protocols = vec![b"acme-tls/1".to_vec()];

    let name = ServerName::try_from(challenge.host.to_string()).ok()?;
    let stream = TcpStream::connect(at).await.ok()?;
    let error = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await.err()?;
    let is_alert = matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(rustls::Error::AlertReceived(_))
    );
    verifier.found.get().copied().or(is_alert.then_some(ProbeResult::Other))
}

/// Looks for a challenge's digest in a certificate, and ends the handshake.
#[derive(Debug)]
struct ChallengeVerifier {
    digest: [u8; 32],
    found: OnceLock<ProbeResult>,
}

impl ServerCertVerifier for ChallengeVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let is_ours = certificate.windows(self.digest.len()).any(|bytes| bytes == self.digest);
        self.found.get_or_init(|| if is_ours { ProbeResult::EdgeByTls } else { ProbeResult::Other });
        Err(rustls::Error::HandshakeNotComplete)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::HandshakeNotComplete)
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::HandshakeNotComplete)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        holdfast_tls::provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        ProbeResult::{Edge, NoResponse, Other},
        *,
    };

    #[test]
    fn no_response_fails_check_unless_behind_nat() {
        let evaluated = |found: &[(&str, ProbeResult)], known: &str| {
            let found: Vec<_> =
                found.iter().map(|(address, found)| (address.parse().unwrap(), *found)).collect();
            evaluate_probes(&"shop.example".parse().unwrap(), &found, &[known.parse().unwrap()])
        };
        let public = "93.184.215.14";
        let six = "2606:2800::1";
        let silent = [(public, NoResponse)];
        assert!(evaluated(&silent, "10.0.0.5").unwrap().unwrap().contains(public));
        assert!(evaluated(&silent, "93.184.215.15").unwrap_err().contains("--public-address"));
        assert!(evaluated(&[(public, Other)], "0.0.0.0").is_err());
        // This server may lack IPv6. An AAAA record at which another server answers is stale.
        assert!(evaluated(&[(public, Edge), (six, NoResponse)], public).unwrap().unwrap().contains(six));
        assert!(evaluated(&[(public, Edge), (six, Other)], public).unwrap_err().contains(six));
    }
}
