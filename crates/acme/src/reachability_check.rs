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
    ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::ring::default_provider,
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

/// The ways of validation, the best first, and what could not be confirmed.
pub(crate) async fn check<H: Host>(
    shared: &IssuerState<H>,
    host: &HostName,
    preferred: Option<Validation>,
) -> Result<(Vec<Validation>, Option<String>), Error> {
    let edges = shared.host.edges();
    let mut found = Vec::new();
    let warning = match dns_lookup::addresses(host, shared.config.resolver).await {
        None => Some(format!("this server could not look up {host}")),
        Some(addresses) => {
            let is_known = |address: &IpAddr| !address.is_unspecified() && edges.addresses.contains(address);
            let (known, mut unknown): (Vec<_>, Vec<_>) = addresses.into_iter().partition(is_known);
            unknown.truncate(NAME_CHECK_ADDRESSES);
            found.extend(known.into_iter().map(|address| (address, ProbeResult::Edge)));
            if !unknown.is_empty() {
                let random = || format!("{:016x}{:016x}", crate::random(), crate::random());
                let challenge =
                    Challenge { host: host.clone(), key_authorization: [random(), random()].join(".") };
                shared.host.offer(challenge.clone()).await?;
                found.extend(
                    join_all(unknown.into_iter().map(|address| probe(&challenge, &edges, address))).await,
                );
                shared.host.withdraw(host).await?;
            }
            evaluate(host, &found, &edges.addresses).map_err(|message| Error::new(Cause::Dns, message))?
        }
    };
    let by_tls =
        found.iter().any(|(_, found)| *found == ProbeResult::EdgeByTls).then_some(Validation::TlsAlpn);
    let methods = [edges.http_port.map(|_| Validation::Http), edges.tls_port.map(|_| Validation::TlsAlpn)];
    let mut methods: Vec<_> = methods.into_iter().flatten().collect();
    if methods.is_empty() {
        return Err(Error::new(Cause::Setup, "the last edge has stopped listening"));
    }
    methods.sort_by_key(|method| Some(*method) != preferred.or(by_tls));
    Ok((methods, warning))
}

/// Refuses on evidence; otherwise returns what is in doubt.
pub(crate) fn evaluate(
    host: &HostName,
    found: &[(IpAddr, ProbeResult)],
    known: &[IpAddr],
) -> Result<Option<String>, String> {
    let list = |addresses: &[IpAddr]| addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ");
    let addresses_with = |kinds: &[ProbeResult]| -> Vec<IpAddr> {
        found.iter().filter(|(_, found)| kinds.contains(found)).map(|(address, _)| *address).collect()
    };
    let known: Vec<IpAddr> = known.iter().copied().filter(|address| !address.is_unspecified()).collect();
    let edges = if known.is_empty() { "an edge".to_owned() } else { format!("an edge ({})", list(&known)) };
    if found.is_empty() {
        return Err(format!(
            "{host} has no address in DNS, so the CA was not asked; add an A or AAAA record for {edges}"
        ));
    }
    let ours = addresses_with(&[ProbeResult::Edge, ProbeResult::EdgeByTls]);
    let silent = addresses_with(&[ProbeResult::NoResponse]);
    // NAT explains silence only at a public address, and only if the edges have no other.
    let is_elsewhere = |address: &IpAddr| {
        holdfast_egress::is_inside(*address)
            || known.iter().any(|own| !holdfast_egress::is_inside(*own) && own.is_ipv4() == address.is_ipv4())
    };
    let has_no_edge = ours.is_empty() && silent.iter().all(is_elsewhere);
    if has_no_edge || !addresses_with(&[ProbeResult::Other]).is_empty() {
        let besides = if ours.is_empty() { String::new() } else { format!("{}, but also to ", list(&ours)) };
        return Err(format!(
            "{host} leads to {besides}{}, where no edge of this cluster answers, so the CA was not asked; point its A \
             and AAAA records at {edges}, or, if an address does lead to an edge, pass it to the server as \
             --public-address",
            list(&addresses_with(&[ProbeResult::Other, ProbeResult::NoResponse]))
        ));
    }
    Ok((!silent.is_empty())
        .then(|| format!("this server could not reach an edge at {} either", list(&silent))))
}

/// Asks at the CA's ports, and at the edges' own, which a private CA may use.
async fn probe(challenge: &Challenge, edges: &Edges, address: IpAddr) -> (IpAddr, ProbeResult) {
    // The metadata services of clouds are there.
    if matches!(address, IpAddr::V4(four) if four.is_link_local()) || address.is_unspecified() {
        return (address, ProbeResult::NoResponse);
    }
    let endpoints = |own: Option<u16>, standard| {
        let ports = own.map(|own| [Some(own), (own != standard).then_some(standard)]);
        ports.into_iter().flatten().flatten().map(move |port| SocketAddr::new(address, port))
    };
    let within = NAME_CHECK_TIMEOUT.into();
    let (http, tls) = tokio::join!(
        join_all(endpoints(edges.http_port, 80).map(|at| timeout(within, by_http(challenge, at)))),
        join_all(endpoints(edges.tls_port, 443).map(|at| timeout(within, by_tls(challenge, at)))),
    );
    let found = http.into_iter().chain(tls).filter_map(|found| found.ok().flatten()).min();
    (address, found.unwrap_or(ProbeResult::NoResponse))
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
    let config = ClientConfig::builder().dangerous().with_custom_certificate_verifier(verifier.clone());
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
        default_provider().signature_verification_algorithms.supported_schemes()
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
            evaluate(&"shop.example".parse().unwrap(), &found, &[known.parse().unwrap()])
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
