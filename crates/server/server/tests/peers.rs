//! Members of a cluster that reach each other over real TLS on loopback.

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use holdfast_golden::assert_wording;
use holdfast_log::{
    Batch, Log,
    cluster::{ClusterLog, Member, Options, Transport, TransportError},
    wal::Wal,
};
use holdfast_os::{Clock, Disk, RealDisk, SystemClock, ThreadSpawner};
use holdfast_server::peer::{
    Authority, CaError, Contacts, Health, Identity, Membership, PeerTransport, RequestHandler, Tls,
    ca::member_name, serve,
};
use holdfast_types::{EventId, NodeId, limits};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    runtime::{Handle, Runtime},
    sync::Semaphore,
    task::JoinHandle,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::sync::CancellationToken;

const CLUSTER: &str = "one";
/// The timeout of all waits; reached only if a test fails.
const TIMEOUT: Duration = Duration::from_secs(30);

fn id(number: u128) -> NodeId {
    NodeId::from_u128(number)
}

fn clock() -> Arc<dyn Clock> {
    Arc::new(SystemClock)
}

fn authority() -> Authority {
    Authority::make(CLUSTER, SystemClock.now()).expect("an authority")
}

fn identity(authority: &Authority, number: u128) -> Identity {
    authority.issue(id(number), SystemClock.now()).expect("issued")
}

fn tls(authority: &Authority, number: u128) -> Tls {
    identity(authority, number).tls().expect("usable")
}

/// Any port on a loopback address unique to this process, so no other test takes it while it is unbound.
fn any_port() -> SocketAddr {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    SocketAddr::from(([127, high + 1, middle, low], 0))
}

fn at(address: SocketAddr) -> Member {
    Member { peer: address.to_string(), ..Member::default() }
}

/// Polls until `look` returns a value, with a timeout.
async fn soon<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited too long for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A client side, without a log.
struct Caller(PeerTransport);

impl Caller {
    fn new(tls: Tls) -> Self {
        Self(PeerTransport::new(tls, Handle::current(), clock()))
    }

    fn spawn_call(
        &self,
        to: u128,
        address: SocketAddr,
        text: &str,
    ) -> JoinHandle<Result<Bytes, TransportError>> {
        let text = Bytes::copy_from_slice(text.as_bytes());
        tokio::spawn(self.0.call(id(to), &at(address), text, TIMEOUT))
    }

    async fn call(&self, to: u128, address: SocketAddr, text: &str) -> Result<Bytes, TransportError> {
        self.spawn_call(to, address, text).await.expect("no panic")
    }

    fn health(&self, of: u128) -> Health {
        self.0.health().remove(&id(of)).expect("it was called")
    }
}

/// A member that echoes each request.
#[derive(Default)]
struct Echo {
    begun: AtomicUsize,
    membership: Mutex<Membership>,
    gate: Option<Semaphore>,
}

impl Echo {
    /// An echo that blocks `slow` requests until the test adds permits.
    fn gated() -> Self {
        Self { gate: Some(Semaphore::new(0)), ..Self::default() }
    }
}

/// The request handler of an [`Echo`].
struct EchoHandler(Arc<Echo>);

impl RequestHandler for EchoHandler {
    fn receive(&self, message: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let echo = Arc::clone(&self.0);
        async move {
            echo.begun.fetch_add(1, SeqCst);
            if let Some(gate) = echo.gate.as_ref().filter(|_| message.starts_with(b"slow")) {
                gate.acquire().await.expect("never closed").forget();
            }
            match &message[..] {
                b"no" => Err(TransportError::Refused("as requested".into())),
                _ => Ok(message),
            }
        }
        .boxed()
    }

    fn membership(&self) -> Membership {
        self.0.membership.lock().expect("no panics").clone()
    }
}

/// A server side.
struct Served {
    address: SocketAddr,
    echo: Arc<Echo>,
    contacts: Contacts,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Served {
    async fn new(tls: Tls, echo: Echo) -> Self {
        Self::at(any_port(), tls, echo).await
    }

    async fn at(address: SocketAddr, tls: Tls, echo: Echo) -> Self {
        let listener = TcpListener::bind(address).await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let echo = Arc::new(echo);
        let contacts = Contacts::new(clock());
        let stop = CancellationToken::new();
        let task = tokio::spawn(serve(
            listener,
            tls,
            Arc::new(EchoHandler(Arc::clone(&echo))),
            contacts.clone(),
            stop.clone(),
        ));
        Self { address, echo, contacts, stop, task }
    }

    async fn stop(self) {
        self.stop.cancel();
        self.task.await.expect("no panic");
    }

    async fn refused(&self) -> String {
        soon("a refusal", || self.contacts.refused()).await.why
    }

    fn begun(&self) -> usize {
        self.echo.begun.load(SeqCst)
    }
}

/// A raw TLS connection that trusts the CA of `trusted` and presents the certificate of `shown`.
async fn raw(trusted: &Identity, shown: &Identity, to: NodeId, address: SocketAddr) -> TlsStream<TcpStream> {
    let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate");
    let mut roots = RootCertStore::empty();
    roots.add(der(trusted.parts()[0])).expect("a root");
    let [_, certificate, key] = shown.parts();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("a key");
    let provider = Arc::new(holdfast_tls::provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![der(certificate)], key)
        .expect("key matches certificate");
    let name = ServerName::try_from(member_name(to)).expect("a name");
    let stream = TcpStream::connect(address).await.expect("it listens");
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.expect("client handshake")
}

/// A new CA, and its member 1 served by this echo.
async fn first_member(echo: Echo) -> (Authority, Served) {
    let authority = authority();
    let served = Served::new(tls(&authority, 1), echo).await;
    (authority, served)
}

/// A raw connection from member 2 to member 1.
async fn connect_as_second(authority: &Authority, served: &Served) -> TlsStream<TcpStream> {
    let own = identity(authority, 2);
    raw(&own, &own, id(1), served.address).await
}

fn frame(length: usize, kind: u8, bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(length).expect("a length");
    [&length.to_le_bytes()[..], &7u64.to_le_bytes(), &[kind], bytes].concat()
}

fn hello(version: u8, node: NodeId) -> Vec<u8> {
    let greeting = postcard::serialize_with_flavor(&(CLUSTER, node, ""), vec![version]).expect("plain data");
    frame(greeting.len(), 1, &greeting)
}

/// The kind and content of the next frame.
async fn read_frame(stream: &mut TlsStream<TcpStream>) -> (u8, String) {
    let mut header = [0; 13];
    stream.read_exact(&mut header).await.expect("a header");
    let length = u32::from_le_bytes(header[..4].try_into().expect("four"));
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes).await.expect("the rest");
    (header[12], String::from_utf8(bytes).expect("text"))
}

fn refusal(answer: Result<Bytes, TransportError>) -> String {
    match answer {
        Err(TransportError::Refused(why)) => why,
        other => panic!("{other:?}"),
    }
}

/// A message up to the error of the certificate library, which stands in parentheses.
fn before_library_error(message: &str) -> &str {
    message.split(" (").next().expect("a cause")
}

#[tokio::test]
async fn silent_strangers_do_not_keep_a_member_out() {
    holdfast_os::open_files(8192);
    let (authority, served) = first_member(Echo::default()).await;
    let mut silent = Vec::new();
    for _ in 0..300 {
        silent.push(TcpStream::connect(served.address).await.expect("the port is open"));
    }
    let caller = Caller::new(tls(&authority, 2));
    assert_eq!(caller.call(1, served.address, "hello").await.expect("answered"), "hello");
    let still_open = silent[100].try_read(&mut [0]).expect_err("no timeout was needed to make room");
    assert_eq!(still_open.kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn peer_request_gets_response() {
    let authority = authority();
    let caller = Caller::new(tls(&authority, 1));
    let served = Served::new(tls(&authority, 2), Echo::default()).await;
    for length in [0, 1, holdfast_server::PEER_CHUNK_BYTES + 1, holdfast_server::PEER_MESSAGE] {
        let text = "x".repeat(length);
        assert_eq!(caller.call(2, served.address, &text).await.expect("answered"), text);
    }
    assert_eq!(refusal(caller.call(2, served.address, "no").await), "as requested");
    let too_much = "x".repeat(holdfast_server::PEER_MESSAGE + 1);
    assert!(refusal(caller.call(2, served.address, &too_much).await).contains("maximum"));
    assert_eq!(caller.call(2, served.address, "still there").await.expect("answered"), "still there");
    let health = caller.health(2);
    assert!(health.connected && health.last_heard.is_some() && health.last_failure.is_none(), "{health:?}");
    let contact = served.contacts.all()[&id(1)];
    assert_eq!(contact.connections, 1, "one connection carried all of it");
    assert!(contact.last_heard > holdfast_types::Timestamp::ZERO);
}

#[tokio::test]
async fn returning_peer_is_contacted_without_backoff() {
    let authority = authority();
    let caller = Caller::new(tls(&authority, 1));
    let listener = TcpListener::bind(any_port()).await.expect("a port");
    let address = listener.local_addr().expect("bound");
    drop(listener);
    // Retry until the backoff is long.
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let why = caller.call(2, address, "there?").await.expect_err("no listener").to_string();
        let rest =
            why.split("retrying in ").nth(1).and_then(|rest| rest.split(' ').next()?.parse::<u64>().ok());
        if rest.is_some_and(|ms| ms > limits::PEER_RETRY_MAX.as_ms() / 2) {
            break;
        }
        assert!(Instant::now() < deadline, "{why}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let _served = Served::at(address, tls(&authority, 2), Echo::default()).await;
    caller.0.peer_connected(id(2));
    assert_eq!(caller.call(2, address, "there?").await.expect("answered"), "there?");
}

#[tokio::test]
async fn rejects_peer_from_other_ca() {
    let ours = authority();
    let theirs = authority();
    let served = Served::new(tls(&ours, 1), Echo::default()).await;
    let foreign = Caller::new(tls(&theirs, 2));
    let why = refusal(foreign.call(1, served.address, "hello").await);
    assert_wording!("foreign CA", why);
    let (_, shown) = foreign.health(1).last_failure.expect("it failed");
    assert!(shown.contains(&why), "{shown}");
    // The error of the TLS library follows the colon.
    assert_wording!("refused certificate", served.refused().await.split(": ").next().expect("a cause"));

    // A foreign peer that does trust our CA is rejected by the server with a TLS alert.
    let mut liar = raw(&identity(&ours, 2), &identity(&theirs, 2), id(1), served.address).await;
    let _refused_meanwhile = liar.write_all(&hello(1, id(2))).await;
    let alert = liar.read_u8().await.expect_err("never let in");
    assert!(alert.to_string().contains("alert"), "{alert}");
    let why = soon("the second refusal", || {
        served.contacts.refused().filter(|last| last.why.contains("certificate:"))
    });
    assert!(why.await.why.contains("certificate"));
    assert_eq!(served.begun(), 0);
}

#[tokio::test]
async fn hangup_or_timeout_is_not_recorded_as_rejection() {
    let (authority, served) = first_member(Echo::default()).await;
    let mut probe = TcpStream::connect(served.address).await.expect("it listens");
    probe.shutdown().await.expect("closed");
    assert_eq!(probe.read(&mut [0]).await.expect("closed in order"), 0);
    assert_eq!(served.contacts.refused(), None);

    let mut stream = connect_as_second(&authority, &served).await;
    stream.write_all(&hello(1, id(2))).await.expect("written");
    assert_eq!(read_frame(&mut stream).await.0, 2, "welcome");
    let (kind, why) = read_frame(&mut stream).await;
    assert_eq!(kind, 3, "{why}");
    assert_wording!("silent peer", why);
    assert_eq!(served.contacts.refused(), None);
}

#[tokio::test]
async fn rejects_peer_from_other_cluster() {
    let (authority, served) = first_member(Echo::default()).await;
    let caller = Caller::new(tls(&authority, 2).claiming("other", id(2)));
    let why = refusal(caller.call(1, served.address, "hello").await);
    assert_wording!("another cluster", why);
    assert_eq!(served.refused().await, why);
    let (_, shown) = caller.health(1).last_failure.expect("it failed");
    assert!(shown.contains(&why), "{shown}");
    assert_eq!(served.begun(), 0);
}

#[tokio::test]
async fn rejects_peer_impersonating_another() {
    let (authority, served) = first_member(Echo::default()).await;
    let caller = Caller::new(tls(&authority, 2).claiming(CLUSTER, id(3)));
    let why = refusal(caller.call(1, served.address, "hello").await);
    assert!(why.contains(&id(3).to_string()), "{why}");
    assert_wording!("caller is another member", why);
    assert_eq!(served.refused().await, why);
    assert_eq!(served.begun(), 0);
    // The other direction: the responder must be the member that was called.
    let caller = Caller::new(tls(&authority, 2));
    let why = refusal(caller.call(3, served.address, "hello").await);
    assert!(why.contains(&id(3).to_string()), "{why}");
    assert_wording!("responder is another member", why);
    assert_eq!(served.begun(), 0);
}

#[tokio::test]
async fn version_mismatch_is_reported_to_peer() {
    let (authority, served) = first_member(Echo::default()).await;
    let mut stream = connect_as_second(&authority, &served).await;
    stream.write_all(&hello(9, id(2))).await.expect("written");
    let (kind, why) = read_frame(&mut stream).await;
    assert_eq!(kind, 3);
    assert!(why.contains(" 9"), "{why}");
    assert_wording!("unknown protocol version", why);
    assert_eq!(stream.read(&mut [0]).await.expect("closed in order"), 0);
}

#[tokio::test]
async fn a_frame_above_the_limit_closes_the_connection() {
    let (authority, served) = first_member(Echo::default()).await;
    let mut stream = connect_as_second(&authority, &served).await;
    stream.write_all(&hello(1, id(2))).await.expect("written");
    assert_eq!(read_frame(&mut stream).await.0, 2, "welcome");
    // Nothing follows the header: a reader that accepted the size would wait for the content.
    stream.write_all(&frame(u32::MAX as usize, 4, &[])).await.expect("written");
    let (kind, why) = read_frame(&mut stream).await;
    assert_eq!(kind, 3);
    assert!(why.contains("4294967295"), "{why}");
    assert_wording!("frame too large", why);
    assert_eq!(stream.read(&mut [0]).await.expect("closed in order"), 0);
    assert_eq!(served.begun(), 0);
    let caller = Caller::new(tls(&authority, 3));
    caller.call(1, served.address, "others").await.expect("are served");
}

#[tokio::test]
async fn rejects_oversized_handshake() {
    let (authority, served) = first_member(Echo::default()).await;
    let mut stream = connect_as_second(&authority, &served).await;
    stream.write_all(&frame(holdfast_server::PEER_HELLO_BYTES + 1, 1, &[])).await.expect("written");
    assert!(read_frame(&mut stream).await.1.contains("maximum"));
}

#[tokio::test]
async fn slow_requests_do_not_hold_up_a_quick_one() {
    let (authority, served) = first_member(Echo::gated()).await;
    let caller = Caller::new(tls(&authority, 2));
    let text = "slow".repeat(holdfast_server::PEER_CHUNK_BYTES);
    let slow: Vec<_> = (0..64).map(|_| caller.spawn_call(1, served.address, &text)).collect();
    soon("all of them to be under way", || (served.begun() == 64).then_some(())).await;
    assert_eq!(caller.call(1, served.address, "quick").await.expect("answered"), "quick");
    assert!(slow.iter().all(|each| !each.is_finished()), "the quick one is first");

    // Reach the limit of in-flight requests; one more fails without being sent.
    let more: Vec<_> =
        (64..holdfast_server::PEER_REQUESTS).map(|_| caller.spawn_call(1, served.address, "slow")).collect();
    let full = holdfast_server::PEER_REQUESTS + 1;
    soon("every slot to be taken", || (served.begun() == full).then_some(())).await;
    let refused = caller.call(1, served.address, "quick").await;
    let Err(TransportError::Unreachable(why)) = &refused else { panic!("{refused:?}") };
    assert_wording!("too many requests", why);

    let gate = served.echo.gate.as_ref().expect("there is one");
    gate.add_permits(holdfast_server::PEER_REQUESTS);
    for each in slow.into_iter().chain(more) {
        assert!(each.await.expect("no panic").expect("answered").starts_with(b"slow"));
    }
}

#[tokio::test]
async fn broken_connection_distinguishes_lost_from_unreachable() {
    let (authority, served) = first_member(Echo::gated()).await;
    let address = served.address;
    let caller = Caller::new(tls(&authority, 2));
    let slow = caller.spawn_call(1, address, "slow");
    soon("it to be under way", || (served.begun() == 1).then_some(())).await;
    served.stop().await;
    let lost = slow.await.expect("no panic");
    assert!(matches!(lost, Err(TransportError::Lost(_))), "{lost:?}");
    let gone = caller.call(1, address, "hello").await;
    assert!(matches!(gone, Err(TransportError::Unreachable(_))), "{gone:?}");
    assert!(!caller.health(1).connected && caller.health(1).last_failure.is_some());

    let again = Served::at(address, tls(&authority, 1), Echo::default()).await;
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = caller.call(1, address, "hello").await {
        assert!(matches!(error, TransportError::Unreachable(_)), "{error}");
        assert!(Instant::now() < deadline, "{error}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let health = caller.health(1);
    assert!(health.connected && health.last_heard >= health.last_failure.map(|(at, _)| at), "well again");
    again.stop().await;
}

#[tokio::test]
async fn unreachable_peer_is_retried_with_backoff() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let tries = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&tries);
    let away = tokio::spawn(async move {
        while listener.accept().await.is_ok() {
            counted.fetch_add(1, SeqCst);
        }
    });
    let caller = Caller::new(tls(&authority(), 2));
    let start = Instant::now();
    for _ in 0..1000 {
        caller.call(1, address, "hello").await.expect_err("the listener does not use TLS");
    }
    // The backoff doubles after each attempt.
    let most = 2 + start.elapsed().as_millis() / u128::from(limits::PEER_RETRY_MIN.as_ms());
    assert!((tries.load(SeqCst) as u128) <= most, "{tries:?} tries, {most} are the most");
    away.abort();
}

#[tokio::test]
async fn rejects_removed_member() {
    let (authority, served) = first_member(Echo::gated()).await;
    let caller = Caller::new(tls(&authority, 3));
    let slow = caller.spawn_call(1, served.address, "slow");
    soon("it to be under way", || (served.begun() == 1).then_some(())).await;
    let members = BTreeSet::from([id(1), id(2)]);
    let membership = Membership { own: Some(id(1)), leader: Some(id(1)), members, leads: true };
    *served.echo.membership.lock().expect("no panics") = membership;
    let lost = slow.await.expect("no panic").expect_err("it may not stay").to_string();
    let another = Caller::new(tls(&authority, 3));
    let why = refusal(another.call(1, served.address, "hello").await);
    assert!(why.contains(&id(3).to_string()) && lost.contains(&why), "{why}; {lost}");
    assert_wording!("not a member", why);
    assert_eq!(served.refused().await, why);
    let member = Caller::new(tls(&authority, 2));
    member.call(1, served.address, "hello").await.expect("a member is answered");
    assert_eq!(served.begun(), 2);
}

#[test]
fn identity_is_readable_by_owner_only() {
    let dir = tempfile::tempdir().expect("a directory");
    let made = authority();
    assert!(Identity::load(dir.path(), CLUSTER, id(1)).expect("nothing there").is_none());
    made.save(dir.path()).expect("saved");
    identity(&made, 1).save(dir.path()).expect("saved");
    let mode = |path: &Path| std::fs::metadata(path).expect("there").permissions().mode() & 0o777;
    let peer = dir.path().join("peer");
    assert_eq!(mode(&peer), 0o700);
    let names = ["ca.key", "ca.pem", "member.key", "member.pem"];
    assert_eq!(RealDisk.list(&peer).expect("listed"), names);
    assert!(names.iter().all(|name| mode(&peer.join(name)) == 0o600));
    let loaded = Identity::load(dir.path(), CLUSTER, id(1)).expect("usable").expect("there");
    assert_eq!(loaded.parts(), loaded.clone().parts());
    // Certificates from the reloaded CA are accepted by peers that trust the original.
    let again = Authority::load(dir.path(), CLUSTER).expect("usable");
    let issued = identity(&again, 2);
    assert_eq!(issued.parts()[0], loaded.parts()[0]);
    issued.tls().expect("usable");
    assert!(!format!("{made:?}{loaded:?}").contains("PRIVATE"), "keys are not shown");
}

#[test]
fn mismatched_identity_files_are_named_in_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let made = authority();
    let peer = dir.path().join("peer");
    let load = || Identity::load(dir.path(), CLUSTER, id(1)).map(|_| ()).expect_err("not usable").to_string();
    let no_authority =
        |cluster: &str| Authority::load(dir.path(), cluster).expect_err("not usable").to_string();
    let missing = no_authority(CLUSTER);
    assert!(missing.contains("ca.pem"), "{missing}");
    assert_wording!("missing CA", missing);
    made.save(dir.path()).expect("saved");
    identity(&made, 1).save(dir.path()).expect("saved");
    assert_wording!("CA of another cluster", before_library_error(&no_authority("other")));

    let other = Identity::load(dir.path(), CLUSTER, id(2)).map(|_| ()).expect_err("another's").to_string();
    assert!(other.contains("member.pem"), "{other}");
    assert_wording!("certificate of another member", other);
    std::fs::write(peer.join("member.key"), identity(&made, 1).parts()[2]).expect("written");
    assert_wording!("hint for a wrong key", load().rsplit("; ").next().expect("a hint"));
    let error = Identity::load(dir.path(), CLUSTER, id(1)).expect_err("the key of another certificate");
    assert!(matches!(&error, CaError::Unusable { path, .. } if *path == peer.join("member.key")), "{error}");
    std::fs::remove_file(peer.join("member.key")).expect("removed");
    let error = Identity::load(dir.path(), CLUSTER, id(1)).expect_err("no key");
    assert!(matches!(&error, CaError::Missing { path, .. } if *path == peer.join("member.key")), "{error}");
    identity(&made, 1).save(dir.path()).expect("saved");
    identity(&authority(), 1).save(&dir.path().join("else")).expect("saved");
    std::fs::copy(dir.path().join("else/peer/ca.pem"), peer.join("ca.pem")).expect("copied");
    assert_wording!("certificate from another CA", before_library_error(&load()));
    let error = Authority::load(dir.path(), CLUSTER).expect_err("the certificate of another CA");
    assert!(matches!(&error, CaError::Unusable { path, .. } if *path == peer.join("ca.pem")), "{error}");
    std::fs::write(peer.join("ca.key"), [0xff]).expect("written");
    assert!(matches!(Authority::load(dir.path(), CLUSTER), Err(CaError::Unusable { .. })));
}

/// Members of one cluster in one process, each with its own disk, port and certificate.
struct Cluster {
    running: BTreeMap<NodeId, Node>,
    members: BTreeMap<NodeId, Member>,
    authority: Authority,
    dir: tempfile::TempDir,
    runtime: Runtime,
}

struct Node {
    log: ClusterLog,
    transport: PeerTransport,
    contacts: Contacts,
    stop: CancellationToken,
    serving: JoinHandle<()>,
}

impl Cluster {
    fn of(count: u128) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let mut cluster = Self {
            running: BTreeMap::new(),
            members: BTreeMap::new(),
            authority: authority(),
            dir: tempfile::tempdir().expect("a directory"),
            runtime: runtime.expect("a runtime"),
        };
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        Wal::create(&disk, &cluster.path(id(1)), CLUSTER, id(1)).expect("made");
        cluster.start(id(1));
        cluster.leader();
        for node in (2..=count).map(id) {
            Wal::create_member(&disk, &cluster.path(node), CLUSTER, node).expect("made");
            cluster.start(node);
            let first = &cluster.running[&id(1)].log;
            let member = cluster.members[&node].clone();
            cluster
                .runtime
                .block_on(first.add_learner(node, member, Duration::from_secs(20)))
                .expect("added");
        }
        let voters = (1..=count).map(id).collect();
        cluster
            .runtime
            .block_on(cluster.running[&id(1)].log.set_voters(voters, Duration::from_secs(20)))
            .expect("voters");
        cluster
    }

    fn path(&self, node: NodeId) -> PathBuf {
        self.dir.path().join(node.to_string()).join("log")
    }

    fn start(&mut self, node: NodeId) {
        let known = self.members.get(&node).map_or(any_port().to_string(), |member| member.peer.clone());
        let listener = self.runtime.block_on(TcpListener::bind(known)).expect("a port");
        let own = at(listener.local_addr().expect("bound"));
        self.members.insert(node, own.clone());
        let tls = self.authority.issue(node, SystemClock.now()).and_then(|own| own.tls()).expect("usable");
        let transport = PeerTransport::new(tls.clone(), self.runtime.handle().clone(), clock());
        // Long timeouts, because these tests share two cores.
        let options = Options {
            election: (Duration::from_millis(600), Duration::from_millis(1200)),
            heartbeat: Duration::from_millis(100),
            own,
            ..Options::default()
        };
        let opened = ClusterLog::open(
            Arc::new(RealDisk),
            &self.path(node),
            options,
            &ThreadSpawner,
            Arc::new(transport.clone()),
            Box::new(|error| panic!("{error}")),
        );
        let (log, _) = opened.expect("it opens");
        let contacts = Contacts::new(clock());
        let stop = CancellationToken::new();
        let receive = Arc::new(log.clone());
        let serving = self.runtime.spawn(serve(listener, tls, receive, contacts.clone(), stop.clone()));
        self.running.insert(node, Node { log, transport, contacts, stop, serving });
    }

    fn stop(&mut self, node: NodeId) {
        let node = self.running.remove(&node).expect("it runs");
        node.stop.cancel();
        self.runtime.block_on(node.serving).expect("no panic");
        node.log.close();
    }

    /// Waits for a leader that accepts writes.
    fn leader(&self) -> ClusterLog {
        self.soon("a leader", || {
            let logs = self.running.values().map(|node| node.log.clone());
            let held = |log: &ClusterLog| log.authority().borrow().map(|authority| authority.term);
            logs.filter(|log| held(log).is_some()).max_by_key(held)
        })
    }

    fn soon<T>(&self, what: &str, look: impl FnMut() -> Option<T>) -> T {
        self.runtime.block_on(soon(what, look))
    }

    /// Appends `count` events with as much concurrency as allowed, and waits for all of them.
    fn append(&self, leader: &ClusterLog, count: u64) {
        let start = leader.head().event;
        let group = limits::BATCHES_IN_FLIGHT as u64;
        for first in (0..count).step_by(limits::BATCHES_IN_FLIGHT) {
            let batch = |number: u64| Batch::new(vec![Bytes::from(start.plus(number + 1).to_string())]);
            let until = count.min(first + group);
            let written: Vec<_> =
                (first..until).map(|number| leader.append(start.plus(number), batch(number))).collect();
            for each in written {
                each.wait().expect("a majority lives");
            }
        }
    }

    /// Waits until every running member has replicated up to `head`, and checks its log.
    fn everyone_has(&self, head: EventId) {
        for node in self.running.values() {
            self.soon("everyone to have everything", || (node.log.head().event == head).then_some(()));
            let records = node.log.read(EventId::ZERO, 10_000).expect("it reads");
            let ids = records.iter().map(|record| record.id.get());
            assert!(ids.eq(1..=records.len() as u64), "ids are 1, 2, 3, …");
            assert_eq!(records.len() as u64, head.get());
            assert!(records.iter().zip(1..).all(|(record, at)| record.bytes == EventId::new(at).to_string()));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let all: Vec<_> = self.running.keys().copied().collect();
        all.into_iter().for_each(|node| self.stop(node));
    }
}

#[test]
fn members_agree_over_tls() {
    let cluster = Cluster::of(3);
    let leader = cluster.leader();
    cluster.append(&leader, 400);
    cluster.everyone_has(EventId::new(400));
    let health = cluster.running[&leader.node()].transport.health();
    assert_eq!(health.len(), 2);
    for (other, health) in health {
        assert!(health.connected && health.last_heard.is_some(), "{other}: {health:?}");
        assert!(cluster.running[&other].contacts.all().contains_key(&leader.node()));
    }
}

#[test]
fn a_leader_that_stops_is_replaced_over_tls() {
    let mut cluster = Cluster::of(3);
    for round in 1..=3 {
        let leader = cluster.leader();
        cluster.append(&leader, 50);
        let gone = leader.node();
        drop(leader);
        cluster.stop(gone);
        let next = cluster.leader();
        assert_ne!(next.node(), gone, "round {round}");
        cluster.append(&next, 50);
        cluster.start(gone);
        cluster.everyone_has(EventId::new(round * 100));
    }
}

#[test]
fn removed_voter_is_ignored() {
    let cluster = Cluster::of(3);
    let leader = cluster.leader();
    cluster.append(&leader, 10);
    let gone = cluster.running.keys().copied().find(|node| *node != leader.node()).expect("others");
    let rest = cluster.running.keys().copied().filter(|node| *node != gone).collect();
    cluster.runtime.block_on(leader.set_voters(rest, Duration::from_secs(20))).expect("removed");
    // The leader rejects the removed member, whether or not that member knows of its removal.
    let transport = cluster.running[&gone].transport.clone();
    let to = leader.node();
    let why = cluster.soon("a refusal", || {
        let _left_on_the_line =
            cluster.runtime.spawn(transport.call(to, &cluster.members[&to], Bytes::new(), TIMEOUT));
        let (_, why) = transport.health().remove(&to)?.last_failure?;
        why.contains("not a member").then_some(why)
    });
    assert!(why.contains(&gone.to_string()), "{why}");
    cluster.append(&leader, 10);
}
