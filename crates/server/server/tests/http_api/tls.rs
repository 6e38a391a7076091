//! The API over TLS: the server is verified by a pinned CA fingerprint, or by CA certificate and host name.

use crate::http_api::test_server::*;
use futures_util::StreamExt;
use holdfast_api::{Client, ClientError, ConnectObstacle, Fingerprint, JoinTokenRequest, NodeClient, routes};
use holdfast_golden::assert_wording;
use holdfast_server::{
    Options, Transport,
    peer::{ApiCertificates, Authority, Identity},
    router, serve_with,
};
use holdfast_types::{DurationMs, NodeId, Timestamp, plan_lineage::PlanVersion};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

/// A member certificate issued by this CA.
fn identity(authority: &Authority) -> Identity {
    authority.issue(NodeId::from_u128(7), Timestamp::from_ms(1_700_000_000_000)).expect("a certificate")
}

fn authority(cluster: &str) -> Authority {
    Authority::make(cluster, Timestamp::from_ms(1_700_000_000_000)).expect("an authority")
}

/// Serves this server over TLS as well.
async fn serve(api: &TestServer, identity: &Identity) -> SocketAddr {
    let pin = Some(fingerprint(identity));
    let shown = ApiCertificates::fixed(identity.api().expect("a valid identity"));
    serve_this(api, shown, Options { pin, ..Options::default() }).await
}

async fn serve_this(api: &TestServer, shown: ApiCertificates, options: Options) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let router = router(api.core.clone(), options);
    tokio::spawn(serve_with(Arc::new(listener.into()), Transport::Tls(shown), router, api.shutdown.clone()));
    address
}

fn fingerprint(identity: &Identity) -> Fingerprint {
    Fingerprint(identity.fingerprint().expect("a fingerprint"))
}

fn owner_at(url: &str) -> Client {
    Client::new(url, Some(OWNER.to_owned())).expect("a client")
}

fn at(address: SocketAddr, identity: &Identity) -> String {
    format!("https://{address}#{}", fingerprint(identity))
}

#[tokio::test]
async fn pinned_fingerprint_connects_and_is_in_join_secret() {
    let api = TestServer::start().await;
    let ours = authority("ours");
    let shown = identity(&ours);
    let address = serve(&api, &shown).await;
    let client = owner_at(&at(address, &shown));
    assert_eq!(client.read(routes::WHOAMI, &[]).await.expect("served").org, Some(name("main")));
    assert_eq!(client.server(), at(address, &shown));
    // Another member's certificate is accepted too: all share one CA.
    let other = ours.issue(NodeId::from_u128(8), Timestamp::from_ms(1_700_000_000_000)).expect("issued");
    let second = serve(&api, &other).await;
    let client = owner_at(&at(second, &shown));
    client.read(routes::WHOAMI, &[]).await.expect("served by the other");

    let request = JoinTokenRequest::new(DurationMs::from_secs(60));
    let receipt = client.write(routes::JOIN_TOKENS, &[], api.id(), &request).await.expect("made");
    let secret = receipt.result.secret.expect("a secret");
    let pin = fingerprint(&shown).to_string();
    assert!(secret.starts_with("hf") && secret.ends_with(&format!(".{pin}")), "{secret}");

    let node = NodeClient::new(&at(address, &shown), NODE_ONE).expect("a client");
    let mut plans = Box::pin(node.agent_stream(PlanVersion::default()).await.expect("a stream"));
    plans.next().await.expect("an open stream").expect("a plan");
}

#[tokio::test]
async fn wrong_ca_is_rejected_with_both_fingerprints() {
    let api = TestServer::start().await;
    let ours = identity(&authority("ours"));
    let theirs = identity(&authority("theirs"));
    let head = api.head();
    let address = serve(&api, &theirs).await;
    let client = owner_at(&at(address, &ours));
    let request = JoinTokenRequest::new(DurationMs::from_secs(60));
    let error = client
        .write(routes::JOIN_TOKENS, &[], api.id(), &request)
        .await
        .expect_err("not the one that is meant");
    assert!(matches!(error, ClientError::NotSent { .. }), "{error:?}");
    let text = error.to_string();
    for identity in [&ours, &theirs] {
        let print = fingerprint(identity).to_string();
        assert!(text.contains(&print), "{text}");
    }
    assert_eq!(api.head(), head);
    // Without a fingerprint the system roots are used, which do not include this CA.
    let unpinned = owner_at(&format!("https://{address}"));
    let error = unpinned.read(routes::WHOAMI, &[]).await.expect_err("unknown CA");
    assert!(matches!(error, ClientError::NotSent { .. }), "{error:?}");
    assert!(error.to_string().contains("URL#sha256="), "{error}");
}

/// Including the CA certificate in the chain proves nothing: the CA must have signed the leaf.
#[tokio::test]
async fn rejects_chain_not_signed_by_presented_ca() {
    let api = TestServer::start().await;
    let ours = identity(&authority("ours"));
    let theirs = identity(&authority("theirs"));
    let pem = |text: &str| -> rustls::pki_types::CertificateDer<'static> {
        rustls::pki_types::pem::PemObject::from_pem_slice(text.as_bytes()).expect("a certificate")
    };
    let [_, certificate, key] = theirs.parts();
    let chain = vec![pem(certificate), pem(ours.parts()[0])];
    let key = rustls::pki_types::pem::PemObject::from_pem_slice(key.as_bytes()).expect("a key");
    let provider = Arc::new(holdfast_tls::provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .expect("a configuration");
    let address = serve_this(&api, ApiCertificates::fixed(config), Options::default()).await;
    let client = owner_at(&at(address, &ours));
    let error = client.read(routes::WHOAMI, &[]).await.expect_err("the leaf was not issued by the pinned CA");
    assert!(matches!(error, ClientError::NotSent { .. }), "{error:?}");
}

#[tokio::test]
async fn plain_http_gets_tls_hint_and_idle_peer_does_not_block() {
    let api = TestServer::start().await;
    let ours = identity(&authority("ours"));
    let address = serve(&api, &ours).await;
    // An idle connection does not block others.
    let silent = TcpStream::connect(address).await.expect("connected");
    let mut plain = TcpStream::connect(address).await.expect("connected");
    let request = format!("GET /v1/whoami HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {OWNER}\r\n\r\n");
    plain.write_all(request.as_bytes()).await.expect("sent");
    let mut answer = Vec::new();
    let read = tokio::time::timeout(Duration::from_secs(10), plain.read_to_end(&mut answer)).await;
    read.expect("it is closed").expect("a whole answer");
    let answer = String::from_utf8_lossy(&answer).into_owned();
    assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
    let (_, body) = answer.split_once("\r\n\r\n").expect("a body");
    let body: serde_json::Value = serde_json::from_str(body).expect("a problem");
    assert_wording!("plain HTTP at a TLS port", body["detail"].as_str().expect("a detail"));
    // Neither TLS nor HTTP.
    let mut noise = TcpStream::connect(address).await.expect("connected");
    noise.write_all(&[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]).await.expect("sent");
    let mut answer = Vec::new();
    let read = tokio::time::timeout(Duration::from_secs(10), noise.read_to_end(&mut answer)).await;
    read.expect("it is closed").ok();
    assert!(!answer.starts_with(b"HTTP"), "{answer:?}");

    let client = owner_at(&at(address, &ours));
    client.read(routes::WHOAMI, &[]).await.expect("served meanwhile");
    drop(silent);
    let plain = owner_at(&format!("http://{address}"));
    let error = plain.read(routes::WHOAMI, &[]).await.expect_err("it has no socket");
    assert!(
        matches!(error, ClientError::NotSent { obstacle: ConnectObstacle::UnprovenListener, .. }),
        "{error}"
    );
    assert!(error.to_string().contains("#sha256="), "{error}");
    // The reverse: a TLS client against a plain listener.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let encrypted = at(listener.local_addr().expect("bound"), &ours);
    let router = router(api.core.clone(), Options::default());
    tokio::spawn(serve_with(Arc::new(listener.into()), Transport::Plain, router, api.shutdown.clone()));
    let client = Client::new(&encrypted, None).expect("a client");
    let error = client.read(routes::WHOAMI, &[]).await.expect_err("there is no TLS").to_string();
    // The error of the TLS library precedes the last colon.
    assert_wording!("TLS at a plain port", error.rsplit(": ").next().expect("a cause"));
    // Off loopback plain HTTP is not even tried.
    let refused =
        Client::new("http://192.0.2.1:7070", Some(OWNER.to_owned())).expect_err("would show the token");
    assert!(matches!(refused, ClientError::NotSent { .. }), "{refused:?}");
}

#[tokio::test]
async fn expiring_certificate_is_renewed_at_runtime() {
    let api = TestServer::start().await;
    let now = holdfast_os::Clock::now(&holdfast_os::SystemClock);
    // This server's clock is so far behind that its certificate has already expired for clients.
    let behind = now.minus(holdfast_server::API_CERTIFICATE_TTL).minus(DurationMs::from_secs(3600));
    let clock = Arc::new(holdfast_os::SimClock::new(behind));
    let ours = Authority::make("ours", behind).expect("an authority");
    let print = fingerprint(&identity(&ours));
    let shown = ApiCertificates::issued(ours, Vec::new(), clock.clone());
    let address = serve_this(&api, shown, Options::default()).await;
    let client = owner_at(&format!("https://{address}#{print}"));
    let error = client.read(routes::WHOAMI, &[]).await.expect_err("it has ended").to_string();
    assert!(error.contains("expired") && error.contains("clock"), "{error}");
    clock.set(now);
    client.read(routes::WHOAMI, &[]).await.expect("another is shown");
}

/// A client that verifies host names against the CA certificate, with these TLS versions.
fn with_authority(
    identity: &Identity,
    versions: &[&'static rustls::SupportedProtocolVersion],
) -> Arc<rustls::ClientConfig> {
    let certificate = rustls::pki_types::pem::PemObject::from_pem_slice(identity.parts()[0].as_bytes());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.expect("a certificate")).expect("of an authority");
    let provider = Arc::new(holdfast_tls::provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_protocol_versions(versions);
    Arc::new(config.expect("versions").with_root_certificates(roots).with_no_client_auth())
}

#[tokio::test]
async fn ca_certificate_verifies_ip_and_name_from_tls_1_2() {
    let api = TestServer::start().await;
    let ours = authority("ours");
    let known = identity(&ours);
    let names = holdfast_server::peer::hosts(["one.example:7071"]);
    let shown = ApiCertificates::issued(ours, names, Arc::new(holdfast_os::SystemClock));
    let address = serve_this(&api, shown, Options::default()).await;
    let greet = async |config: Arc<rustls::ClientConfig>, name: &'static str| {
        let stream = TcpStream::connect(address).await.expect("connected");
        let name = rustls::pki_types::ServerName::try_from(name).expect("a name");
        let stream = tokio_rustls::TlsConnector::from(config).connect(name, stream).await?;
        std::io::Result::Ok(stream.get_ref().1.protocol_version().expect("agreed"))
    };
    use rustls::{
        ProtocolVersion,
        version::{TLS12, TLS13},
    };
    for name in ["127.0.0.1", "localhost", "one.example"] {
        let agreed = greet(with_authority(&known, &[&TLS13, &TLS12]), name).await.expect(name);
        assert_eq!(agreed, ProtocolVersion::TLSv1_3);
        let agreed = greet(with_authority(&known, &[&TLS12]), name).await.expect(name);
        assert_eq!(agreed, ProtocolVersion::TLSv1_2);
    }
    let error =
        greet(with_authority(&known, &[&TLS13]), "elsewhere.example").await.expect_err("not its name");
    assert!(error.to_string().contains("not valid for name"), "{error}");

    // The same ClientHello is accepted as TLS 1.2, and rejected as TLS 1.1 with the alert `protocol_version`
    // (RFC 5246, 7.2.2).
    let first_record = async |minor: u8| {
        let mut stream = TcpStream::connect(address).await.expect("connected");
        stream.write_all(&hello(minor)).await.expect("sent");
        let mut record = [0; 7];
        stream.read_exact(&mut record).await.expect("a record");
        record
    };
    assert_eq!(first_record(3).await[0], 22, "a greeting");
    assert_eq!(first_record(2).await, [21, 3, 3, 0, 2, 2, 70]);
}

/// The ClientHello of a client whose newest version is TLS 1.`minor - 1`.
fn hello(minor: u8) -> Vec<u8> {
    let mut body = vec![3, minor];
    body.extend([7; 32]);
    // No session; ECDHE-ECDSA with AES-128; no compression; groups, point formats, signatures.
    body.extend([0, 0, 4, 0xc0, 0x2b, 0xc0, 0x09, 1, 0]);
    body.extend([0, 22, 0, 10, 0, 4, 0, 2, 0, 23, 0, 11, 0, 2, 1, 0, 0, 13, 0, 4, 0, 2, 4, 3]);
    let length = u8::try_from(body.len()).expect("short");
    [vec![22, 3, 1, 0, length + 4, 1, 0, 0, length], body].concat()
}
