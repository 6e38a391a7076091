//! Test environment: an edge, a control plane in the same process, backends that identify
//! themselves, and clients that check which backend they reached.

use futures_util::{FutureExt, StreamExt, future::BoxFuture};
use holdfast_api::{ClientError, LeaseAnswer, graphs::Traffic};
use holdfast_edge::{Config, ControlLink, Edge, Handle, Plans};
use holdfast_os::{
    Clock as _, RealDisk, SystemClock,
    visit_tickets::{self, TicketKey},
};
use holdfast_types::{
    Digest, EnvId, Generation, InstanceId, RouteId, Timestamp,
    plan::{Backend, CertifiedKey, EdgePlan, EdgeRoute, Lease, RouteMatch},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{Ipv6Addr, SocketAddr},
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinHandle,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client::TlsStream};
use tokio_util::sync::CancellationToken;

/// The timeout of all conditions; reached only if a test fails.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// Waits for a condition. Panics with its name if it is not met.
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// The digest that [`Control`] gives its instance sources.
pub fn sources_digest() -> Digest {
    Digest::from_sha256([7; 32])
}

/// The key with which [`Control`] signs tickets.
pub fn ticket_key() -> TicketKey {
    TicketKey::new(&[7; 32])
}

/// A control plane: serves its newest plan, and stores the leases it receives.
#[derive(Debug)]
pub struct Control {
    plan: watch::Sender<Option<EdgePlan>>,
    pub leases: Mutex<Vec<Lease>>,
    pub traffic: Mutex<Vec<Traffic>>,
    /// The response to leases.
    pub reserved: Mutex<Option<BTreeSet<u16>>>,
    pub server_names: Mutex<Option<BTreeSet<holdfast_types::HostName>>>,
    pub instance_sources: Mutex<Option<BTreeSet<holdfast_types::network::IpPrefix>>>,
    /// The certificates that it serves.
    pub certificates: Mutex<Vec<CertifiedKey>>,
    pub up: AtomicBool,
    pub wants_answers: AtomicBool,
    pub streams: AtomicU64,
    /// The next request for a stream is never answered.
    pub hangs: AtomicBool,
    /// The next renewal is never answered.
    pub renewal_hangs: AtomicBool,
}

impl Control {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            plan: watch::Sender::new(None),
            leases: Mutex::default(),
            traffic: Mutex::default(),
            reserved: Mutex::default(),
            server_names: Mutex::default(),
            instance_sources: Mutex::default(),
            certificates: Mutex::default(),
            up: AtomicBool::new(true),
            wants_answers: AtomicBool::new(false),
            streams: AtomicU64::new(0),
            hangs: AtomicBool::new(false),
            renewal_hangs: AtomicBool::new(false),
        })
    }

    pub fn publish(&self, plan: EdgePlan) {
        self.plan.send_replace(Some(plan));
    }

    /// The last lease.
    pub fn lease(&self) -> Option<Lease> {
        self.leases.lock().expect("not poisoned").last().cloned()
    }

    pub fn acknowledged(&self) -> u64 {
        self.lease().map_or(0, |lease| lease.generation.get())
    }

    /// Disconnects all streams, or accepts them again.
    pub fn set_up(&self, up: bool) {
        self.up.store(up, SeqCst);
        self.plan.send_modify(|_| {});
    }
}

fn unreachable(why: &str) -> ClientError {
    ClientError::not_sent("test", why)
}

/// The link to a [`Control`].
pub struct ToControl(pub Arc<Control>);

impl ControlLink for ToControl {
    fn plans(
        &self,
        held: holdfast_types::plan_lineage::PlanVersion,
    ) -> BoxFuture<'_, Result<Plans, ClientError>> {
        async move {
            if self.0.hangs.swap(false, SeqCst) {
                return std::future::pending().await;
            }
            if !self.0.up.load(SeqCst) {
                return Err(unreachable("the control plane is away"));
            }
            self.0.streams.fetch_add(1, SeqCst);
            let state = (Arc::clone(&self.0), self.0.plan.subscribe(), held.generation, false);
            let plans = futures_util::stream::unfold(state, |(control, mut plans, after, over)| async move {
                if over {
                    return None;
                }
                loop {
                    let newest = plans.borrow_and_update().clone();
                    if !control.up.load(SeqCst) {
                        let lost = Err(unreachable("the stream was cut"));
                        return Some((lost, (control, plans, after, true)));
                    }
                    // Any different plan is offered, also older ones: the edge must refuse them.
                    match newest {
                        Some(plan) if plan.generation != after => {
                            let after = plan.generation;
                            return Some((Ok(plan), (control, plans, after, false)));
                        }
                        _ => plans.changed().await.ok()?,
                    }
                }
            });
            Ok(plans.boxed())
        }
        .boxed()
    }

    fn renew(
        &self,
        lease: Lease,
        traffic: Option<Traffic>,
    ) -> BoxFuture<'_, Result<LeaseAnswer, ClientError>> {
        async move {
            if self.0.renewal_hangs.swap(false, SeqCst) {
                return std::future::pending().await;
            }
            if !self.0.up.load(SeqCst) {
                return Err(unreachable("the control plane is away"));
            }
            self.0.leases.lock().expect("not poisoned").push(lease);
            self.0.traffic.lock().expect("not poisoned").extend(traffic);
            let newest = self.0.plan.borrow().as_ref().map_or(Generation::ZERO, |plan| plan.generation);
            Ok(LeaseAnswer {
                wants_data: false,
                purged: Default::default(),
                generation: newest,
                server_time: Timestamp::ZERO,
                cluster: "test".into(),
                servers: Vec::new(),
                reserved: self.0.reserved.lock().expect("not poisoned").clone(),
                server_names: self.0.server_names.lock().expect("not poisoned").clone(),
                console_host: None,
                instance_sources: self.0.instance_sources.lock().expect("not poisoned").clone(),
                instance_sources_digest: Some(sources_digest()),
                wants_answers: self.0.wants_answers.load(SeqCst),
                renew_in: None,
                installer: Default::default(),
            })
        }
        .boxed()
    }

    fn renew_ticket(&self, ticket: String) -> BoxFuture<'_, Result<String, ClientError>> {
        let key = ticket_key();
        let session =
            visit_tickets::verify(&key.public_key(), &ticket).expect("edges renew only valid tickets");
        let renewed = key.sign(&session.renewed(SystemClock.now()));
        let is_up = self.0.up.load(SeqCst);
        async move { if is_up { Ok(renewed) } else { Err(unreachable("the control plane is away")) } }.boxed()
    }

    fn certificates(
        &self,
        fingerprints: Vec<Digest>,
    ) -> BoxFuture<'_, Result<Vec<CertifiedKey>, ClientError>> {
        let all = self.0.certificates.lock().expect("not poisoned");
        let found =
            all.iter().filter(|certified| fingerprints.contains(&certified.fingerprint)).cloned().collect();
        let is_up = self.0.up.load(SeqCst);
        async move { if is_up { Ok(found) } else { Err(unreachable("the control plane is away")) } }.boxed()
    }
}

/// A running edge.
pub struct TestEdge {
    pub handle: Handle,
    pub shutdown: CancellationToken,
    pub task: JoinHandle<()>,
    pub control: Arc<Control>,
    /// The edge's data directory, unless the test owns that.
    _dir: Option<tempfile::TempDir>,
}

impl TestEdge {
    /// Starts an edge with its own directory and control plane.
    pub fn start() -> Self {
        Self::start_with(|_| ())
    }

    pub fn start_with(change: impl FnOnce(&mut Config)) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = config(dir.path());
        change(&mut config);
        Self { _dir: Some(dir), ..start(config, Some(&Control::new())) }
    }

    /// Publishes a plan, and waits until it is in effect and its ports are open.
    pub async fn apply(&self, generation: u64, routes: Vec<EdgeRoute>) {
        self.control.publish(plan(generation, routes));
        until("the plan is in effect", || self.handle.generation().get() == generation).await;
        until("its ports are open", || self.metric("holdfast_edge_ports_waiting") == 0).await;
    }

    /// The same, and waits for the acknowledgement in a lease.
    pub async fn apply_acked(&self, generation: u64, routes: Vec<EdgeRoute>) {
        self.apply(generation, routes).await;
        until("the plan is acknowledged", || self.control.acknowledged() == generation).await;
    }

    /// Opens a TLS connection to a backend. Returns it with the first line of the backend.
    pub async fn connect(&self, host: &str) -> (TlsStream<TcpStream>, String) {
        let mut stream = tls_connect(self.tls(), host, TlsOptions::default()).await.expect("a handshake");
        let line = read_greeting(&mut stream).await.expect("a greeting");
        (stream, line)
    }

    pub fn tls(&self) -> SocketAddr {
        self.handle.tls_address().expect("the tests listen for TLS")
    }

    /// The value of one line of the metrics.
    pub fn metric(&self, line: &str) -> u64 {
        let metrics = self.handle.metrics();
        let found = metrics.lines().find_map(|each| each.strip_prefix(line)?.strip_prefix(' '));
        found.unwrap_or_else(|| panic!("no {line} in {metrics}")).parse().expect("a number")
    }

    pub fn result(&self, result: &str) -> u64 {
        self.metric(&format!("holdfast_edge_connections_total{{result=\"{result}\"}}"))
    }

    pub fn of(&self, name: &str, instance: InstanceId) -> u64 {
        self.metric(&format!("holdfast_edge_{name}{{instance=\"{instance}\"}}"))
    }

    pub async fn stop(self) {
        self.shutdown.cancel();
        self.task.await.expect("the edge does not panic");
    }
}

pub fn config(dir: &Path) -> Config {
    let mut config = Config::new(dir);
    config.listen_tls = Some(loopback(0));
    config.listen_http = None;
    config.listen_tcp_address = Ipv6Addr::LOCALHOST.into();
    config.metrics = None;
    config.drain_wait = Duration::from_secs(5);
    config
}

pub fn start(config: Config, control: Option<&Arc<Control>>) -> TestEdge {
    let link = control.map(|control| Arc::new(ToControl(Arc::clone(control))) as Arc<dyn ControlLink>);
    let edge = Edge::start(config, Arc::new(RealDisk), link).expect("it starts");
    let handle = edge.handle();
    let shutdown = CancellationToken::new();
    let task = tokio::spawn(edge.run(shutdown.clone()));
    TestEdge { handle, shutdown, task, control: control.map_or_else(Control::new, Arc::clone), _dir: None }
}

pub fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(Ipv6Addr::LOCALHOST.into(), port)
}

/// Connects from another loopback address.
pub async fn connect_from(from: [u8; 4], to: SocketAddr) -> TcpStream {
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind((from, 0).into()).expect("a loopback address");
    socket.connect(to).await.expect("the port is open")
}

/// A free port.
pub fn free_port() -> u16 {
    let listener = std::net::TcpListener::bind(loopback(0)).expect("there are free ports");
    listener.local_addr().expect("bound").port()
}

pub fn is_open(port: u16) -> bool {
    std::net::TcpStream::connect(loopback(port)).is_ok()
}

/// A backend in environment 1 whose connections the test accepts.
pub async fn raw_backend(number: u128) -> (TcpListener, Backend) {
    let listener = TcpListener::bind(loopback(0)).await.expect("a free port");
    let backend = Backend::new(instance(number), env(1), listener.local_addr().expect("bound"));
    (listener, backend)
}

/// Connects to a port of the edge. Returns the sockets of the client and of the backend.
pub async fn connect_pair(port: u16, backend: &TcpListener) -> (TcpStream, TcpStream) {
    let client = TcpStream::connect(loopback(port)).await.expect("the port is open");
    (client, backend.accept().await.expect("the edge connects").0)
}

pub fn env(number: u128) -> EnvId {
    EnvId::from_u128(number)
}

pub fn instance(number: u128) -> InstanceId {
    InstanceId::from_u128(number)
}

pub fn tls_route(env: EnvId, host: &str, backends: Vec<Backend>) -> EdgeRoute {
    let matches = RouteMatch::Tls { host: host.parse().expect("a host name") };
    EdgeRoute::new(env, matches, backends)
}

pub fn tcp_route(env: EnvId, listen: u16, backends: Vec<Backend>) -> EdgeRoute {
    EdgeRoute::new(env, RouteMatch::Tcp { listen }, backends)
}

pub fn plan(generation: u64, routes: Vec<EdgeRoute>) -> EdgePlan {
    let ids = (1..).map(RouteId::from_u128);
    EdgePlan {
        cluster: "test".into(),
        epoch: holdfast_types::Epoch::new(1),
        generation: Generation::new(generation),
        routes: ids.zip(routes).collect::<BTreeMap<_, _>>(),
        ..EdgePlan::default()
    }
}

/// A backend of an instance: it sends `instance env` on every connection, then echoes.
pub struct Server {
    pub backend: Backend,
    stop: CancellationToken,
}

impl Server {
    pub async fn tls(number: u128, env: EnvId) -> Self {
        Self::serve(number, env, loopback(0), Some(acceptor())).await
    }

    pub async fn plain(number: u128, env: EnvId) -> Self {
        Self::serve(number, env, loopback(0), None).await
    }

    pub async fn plain_at(number: u128, env: EnvId, address: SocketAddr) -> Self {
        Self::serve(number, env, address, None).await
    }

    async fn serve(number: u128, env: EnvId, address: SocketAddr, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind(address).await.expect("the address is free");
        let address = listener.local_addr().expect("bound");
        let backend = Backend::new(instance(number), env, address);
        let stop = CancellationToken::new();
        let greeting = greeting(&backend);
        let stopped = stop.clone();
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            loop {
                let (stream, _) = listener.accept().await.expect("it listens");
                stream.set_nodelay(true).expect("an open socket");
                let tls = tls.clone();
                let greeting = greeting.clone();
                tokio::spawn(stopped.clone().run_until_cancelled_owned(async move {
                    // Clients of these tests may disconnect at any time.
                    let _ = match tls {
                        None => echo(stream, &greeting).await,
                        Some(tls) => match tls.accept(stream).await {
                            Ok(stream) => echo(stream, &greeting).await,
                            Err(error) => Err(error),
                        },
                    };
                }));
            }
        }));
        Self { backend, stop }
    }

    /// A TLS route of its environment that leads only to it.
    pub fn tls_route(&self, host: &str) -> EdgeRoute {
        tls_route(self.backend.env, host, vec![self.backend.clone()])
    }

    /// A route from a TCP port to this server.
    pub fn tcp_route(&self, port: u16) -> EdgeRoute {
        tcp_route(self.backend.env, port, vec![self.backend.clone()])
    }

    /// Stops it and closes every connection to it.
    pub fn kill(&self) {
        self.stop.cancel();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The first line that a backend sends.
pub fn greeting(backend: &Backend) -> String {
    format!("{} {}\n", backend.instance, backend.env)
}

async fn echo(stream: impl AsyncRead + AsyncWrite, greeting: &str) -> io::Result<()> {
    let (mut reading, mut writing) = tokio::io::split(stream);
    writing.write_all(greeting.as_bytes()).await?;
    tokio::io::copy(&mut reading, &mut writing).await?;
    writing.shutdown().await
}

fn acceptor() -> TlsAcceptor {
    let made = rcgen::generate_simple_self_signed(vec!["*.test".into()]).expect("a certificate");
    let key = rustls::pki_types::PrivateKeyDer::try_from(made.signing_key.serialize_der()).expect("a key");
    let config = rustls::ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the default versions")
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .expect("the key fits the certificate");
    TlsAcceptor::from(Arc::new(config))
}

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(holdfast_tls::provider())
}

/// Accepts any certificate: backends are identified by their first line.
#[derive(Debug)]
struct AnyCertificate(Arc<rustls::crypto::CryptoProvider>);

mod any_certificate {
    use super::AnyCertificate;
    use rustls::{
        DigitallySignedStruct, Error, SignatureScheme,
        client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        crypto::verify_tls12_signature,
        pki_types::{CertificateDer, ServerName, UnixTime},
    };

    impl ServerCertVerifier for AnyCertificate {
        fn verify_server_cert(
            &self,
            _: &CertificateDer<'_>,
            _: &[CertificateDer<'_>],
            _: &ServerName<'_>,
            _: &[u8],
            _: UnixTime,
        ) -> Result<ServerCertVerified, Error> {
            Ok(ServerCertVerified::assertion())
        }
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, cert, dss, &self.0.signature_verification_algorithms)
        }
        fn verify_tls13_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            // Not checked: the certificate of an ACME challenge has a critical extension that rustls refuses.
            Ok(HandshakeSignatureValid::assertion())
        }
        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.0.signature_verification_algorithms.supported_schemes()
        }
    }
}

/// The options of a TLS client.
#[derive(Clone, Copy, Default)]
pub struct TlsOptions {
    /// The size of its TLS records.
    pub fragment: Option<usize>,
    /// Sends no server name.
    pub nameless: bool,
    /// The application protocol that it offers.
    pub protocol: Option<&'static str>,
}

pub async fn tls_connect(
    edge: SocketAddr,
    host: &str,
    options: TlsOptions,
) -> io::Result<TlsStream<TcpStream>> {
    tls_over(TcpStream::connect(edge).await?, host, options).await
}

pub async fn tls_over(
    stream: TcpStream,
    host: &str,
    options: TlsOptions,
) -> io::Result<TlsStream<TcpStream>> {
    let mut config = rustls::ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate(provider())))
        .with_no_client_auth();
    config.max_fragment_size = options.fragment;
    config.alpn_protocols = options.protocol.into_iter().map(Vec::from).collect();
    config.enable_sni = !options.nameless;
    stream.set_nodelay(true)?;
    let host = host.to_owned().try_into().expect("a server name");
    TlsConnector::from(Arc::new(config)).connect(host, stream).await
}

/// Reads the first line of a backend.
pub async fn read_greeting(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<String> {
    let mut line = Vec::new();
    while line.last() != Some(&b'\n') {
        line.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8(line).expect("UTF-8 text"))
}

/// One complete TLS connection with an echo. Returns the first line of the backend.
pub async fn visit(edge: SocketAddr, host: &str) -> io::Result<String> {
    greeting_and_echo(tls_connect(edge, host, TlsOptions::default()).await?).await
}

/// One complete TCP connection; as [`visit`].
pub async fn visit_tcp(address: SocketAddr) -> io::Result<String> {
    greeting_and_echo(TcpStream::connect(address).await?).await
}

async fn greeting_and_echo(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<String> {
    let line = read_greeting(&mut stream).await?;
    check_echo(&mut stream, b"hello, it is me").await?;
    Ok(line)
}

pub async fn check_echo(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), text: &[u8]) -> io::Result<()> {
    stream.write_all(text).await?;
    stream.flush().await?;
    let mut back = vec![0; text.len()];
    stream.read_exact(&mut back).await?;
    assert_eq!(back, text, "what comes back is what was sent");
    Ok(())
}

/// Sends some bytes, and returns everything received until the connection ends.
pub async fn send_raw(edge: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(edge).await.expect("the edge accepts");
    stream.write_all(bytes).await.expect("the edge reads");
    let mut back = Vec::new();
    let read =
        tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut back)).await.expect("it is closed in time");
    if let Err(error) = read {
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
    back
}
