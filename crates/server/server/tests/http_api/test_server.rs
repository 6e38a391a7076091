//! A server to test: two orgs, every kind of token, two nodes, a registry that can be switched off.

use futures_util::{Stream, StreamExt};
use holdfast_api::{
    ApplyRequest, AuditQuery, AuditRow, Client, ClientError, Code, EventRow, EventsQuery, Fingerprint,
    NodeClient, NodeMessage, Password, PersonRequest, Problem, Receipt, ScaleRequest, TokenRequest,
    TokenRole,
    operation::{Operation, Order, PathParams},
    routes,
};
use holdfast_domain::{
    Actor, Command, Envelope, Event, InstanceCommand, NodeCommand, NodeHealth, Role, codec,
    config::{Author, ConfigEvent},
};
use holdfast_golden::element_text;
use holdfast_log::{Batch, Log, MemoryLog};
use holdfast_oci::{Login, Trust};
use holdfast_os::{Clock, Disk, OsRandom, Random, SimClock, SimDisk};
use holdfast_server::{
    Audit, CommandResult, Core, ImageQuery, Images, Journal, Options, Secret, Transport,
    encryption::{Keyring, Source},
    peer::{ApiCertificates, Authority, Identity},
    router_with_state, serve_with,
};
use holdfast_types::{
    ByteSize, Digest, DurationMs, EnvId, Epoch, EventId, Generation, InstanceId, MilliCpu, Name, NamespaceId,
    NodeId, OrgId, RequestId, Timestamp, TokenId,
    image::ResolvedImage,
    plan::{Capacity, Lease, NodePlan, NodeRole, PinnedImage},
};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeSet,
    fmt::{Debug, Display},
    net::{Ipv6Addr, SocketAddr},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub const OWNER: &str = "hf_owner";
pub const VIEWER: &str = "hf_viewer";
pub const FOREIGN: &str = "hf_foreign";
pub const EXPIRED: &str = "hf_expired";
pub const REVOKED: &str = "hf_revoked";
pub const JOIN: &str = "hf_join";
pub const NODE_ONE: &str = "hf_node-one";
pub const NODE_TWO: &str = "hf_node-two";

/// The password of the users of [`TestServer::add_user`].
pub const PASSWORD: &str = "tables of green rain";
pub const KEYS: [&str; 2] =
    ["AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=", "//////////////////////////////////////////8="];
pub const IMAGE: &str = "registry.test/shop:1";

/// The path parameters of the org `main`.
pub const MAIN_ORG: PathParams<'static> = &[&"main"];
/// The path parameters of the environment of [`shop`].
pub const SHOP_PROD: PathParams<'static> = &[&"main", &"shop", &"prod"];

pub const ORG: OrgId = OrgId::from_u128(1);
pub const OTHER_ORG: OrgId = OrgId::from_u128(2);
pub const ONE: NodeId = NodeId::from_u128(11);
pub const TWO: NodeId = NodeId::from_u128(12);
/// The journal directory of [`TestServer::audited`].
pub const AUDITED: &str = "/data";
pub const START: Timestamp = Timestamp::from_ms(1_763_673_600_000);

/// The certificate of every server under test.
static IDENTITY: LazyLock<Identity> = LazyLock::new(|| {
    let authority = Authority::make("test-cluster", START).expect("an authority");
    authority.issue(ONE, START).expect("a certificate")
});

/// A server under test. Dropping it stops everything.
pub struct TestServer {
    pub core: Core,
    /// The state of its handlers.
    pub http: holdfast_server::Http,
    pub log: Arc<MemoryLog>,
    pub clock: Arc<SimClock>,
    pub address: SocketAddr,
    pub registry: Arc<Registry>,
    pub shutdown: CancellationToken,
    pub served: Option<tokio::task::JoinHandle<()>>,
    stop_driver: CancellationToken,
    key_dir: Option<TempDir>,
    /// Where pushed images are.
    pub images: TempDir,
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.shutdown.cancel();
        self.stop_driver.cancel();
    }
}

/// A registry that has every image until it is switched off. References starting with `10.` are private, and the
/// layout `oci:/closed` is for operators. `private.test` needs a login. Images of PostgreSQL declare a `VOLUME`.
#[derive(Default)]
pub struct Registry {
    pub off: AtomicBool,
    /// Whether all tags name other images than at first.
    pub has_moved_tags: AtomicBool,
    pub requests: AtomicUsize,
    /// While a test holds this lock, no request is answered.
    pub silent: Arc<tokio::sync::Mutex<()>>,
}

fn images(registry: Arc<Registry>) -> Images {
    Arc::new(move |ImageQuery { reference, pinned: shown, trust, login }| {
        registry.requests.fetch_add(1, Ordering::SeqCst);
        let off = registry.off.load(Ordering::SeqCst);
        let moved = registry.has_moved_tags.load(Ordering::SeqCst).then(|| moved(&reference).digest);
        let silent = registry.silent.clone();
        let inside = (reference.starts_with("10.") || reference.starts_with("oci:/closed"))
            && trust == Trust::Untrusted;
        Box::pin(async move {
            if off {
                return Err(Problem::new(Code::ImageUnavailable, "the registry is gone"));
            }
            if inside {
                return Err(Problem::new(Code::Forbidden, "not on the internet, and not named"));
            }
            if reference.starts_with("private.test/") && !matches!(login, Login::User(_)) {
                return Err(Problem::new(Code::RegistryUnauthorized, "it needs a login"));
            }
            let _spoken = silent.lock().await;
            let found = pinned(&reference);
            let mut image =
                ResolvedImage::from(PinnedImage { digest: shown.or(moved).unwrap_or(found.digest), ..found });
            if reference.contains("postgres") {
                image.defaults.volumes.insert("/var/lib/postgresql".into());
            }
            Ok(image)
        })
    })
}

pub fn pinned(reference: &str) -> PinnedImage {
    use sha2::Digest as _;
    let digest = Digest::from_sha256(sha2::Sha256::digest(reference.as_bytes()).into());
    PinnedImage { reference: reference.to_owned(), digest }
}

/// The image of a reference after the tags of the [`Registry`] have moved.
pub fn moved(reference: &str) -> PinnedImage {
    PinnedImage { reference: reference.to_owned(), ..pinned(&format!("{reference} moved")) }
}

pub fn name(text: &str) -> Name {
    text.parse().expect("a valid name")
}

fn token(
    id: u128,
    org: Option<OrgId>,
    role: Role,
    node: Option<NodeId>,
    secret: &str,
    expires: Option<Timestamp>,
) -> Event {
    let hash = Secret::from_text(secret).hash();
    let name = name(secret.trim_start_matches("hf_"));
    Event::TokenCreated { token: TokenId::from_u128(id), org, name, role, node, holder: None, hash, expires }
}

pub fn capacity() -> Capacity {
    Capacity { memory: ByteSize::from_mib(4096), cpu: MilliCpu::new(4000) }
}

pub fn node(node: NodeId, called: &str, roles: &[NodeRole]) -> Event {
    let name = name(called);
    let roles = roles.iter().copied().collect::<BTreeSet<_>>();
    let prefix = Ipv6Addr::from(0xfd00_u128 << 112 | node.as_u128() << 64);
    Event::NodeEnrolled { node, name, roles, capacity: capacity(), prefix, join: TokenId::from_u128(99) }
}

fn beginning() -> Vec<Event> {
    let revoked = TokenId::from_u128(25);
    vec![
        Event::ClusterCreated { cluster: "test-cluster".into() },
        Event::OrgCreated { org: ORG, name: name("main") },
        Event::OrgCreated { org: OTHER_ORG, name: name("other") },
        token(21, Some(ORG), Role::Owner, None, OWNER, None),
        token(22, Some(ORG), Role::Viewer, None, VIEWER, None),
        token(23, Some(OTHER_ORG), Role::Owner, None, FOREIGN, None),
        token(24, Some(ORG), Role::Owner, None, EXPIRED, Some(Timestamp::from_ms(1000))),
        token(25, Some(ORG), Role::Owner, None, REVOKED, None),
        Event::TokenRevoked { token: revoked },
        token(26, None, Role::Join, None, JOIN, None),
        node(ONE, "one", &[NodeRole::Agent, NodeRole::Edge]),
        token(31, None, Role::Node, Some(ONE), NODE_ONE, None),
        Event::NodeActivated { node: ONE },
        node(TWO, "two", &[NodeRole::Agent]),
        token(32, None, Role::Node, Some(TWO), NODE_TWO, None),
        Event::NodeActivated { node: TWO },
        Event::FormatRaised { format: holdfast_types::limits::EVENT_FORMAT },
    ]
}

/// Appends events to a log whose state is `state`.
async fn write(log: &MemoryLog, mut state: holdfast_domain::State, events: Vec<Event>) {
    let envelopes = state.record(events, |state, event| Envelope {
        id: state.head.next(),
        epoch: Epoch::new(1),
        at: START,
        actor: Actor::System,
        request: None,
        cause: None,
        sequence: 1,
        scope: None,
        event,
    });
    let mut encoded = Vec::new();
    for envelope in &envelopes {
        encoded.push(codec::encode(envelope).into());
    }
    log.append(log.head().event, Batch::new(encoded)).await.expect("appended in memory");
}

impl TestServer {
    pub async fn start() -> Self {
        Self::with(Options::default()).await
    }

    /// A server where [`shop`] is applied.
    pub async fn with_shop() -> Self {
        let api = Self::start().await;
        api.apply(IMAGE).await;
        api
    }

    /// A server with an audit journal.
    pub async fn audited() -> Self {
        Self::audited_with(&SimDisk::new(1), Options::default()).await
    }

    /// A server with an audit journal and the first of [`KEYS`] as its master key.
    pub async fn with_master_key() -> Self {
        Self::with_master_key_and(Options::default()).await
    }

    pub async fn with_master_key_and(options: Options) -> Self {
        let mut api = Self::audited_with(&SimDisk::new(1), options).await;
        let dir = tempfile::tempdir().expect("a directory");
        api.core.set_keyring(Keyring::new(Source::File(key_file(dir.path(), &KEYS[..1]))).await);
        api.key_dir = Some(dir);
        api
    }

    /// A server whose journal is on this disk.
    pub async fn audited_with(disk: &SimDisk, options: Options) -> Self {
        let door: Arc<dyn Disk> = Arc::new(disk.clone());
        disk.create_dir(Path::new(AUDITED)).expect("a directory");
        let (journal, _) = Journal::open(&door, Path::new(AUDITED)).expect("a journal");
        Self::over(beginning(), options, Some(Arc::new(journal))).await
    }

    pub async fn with_streams(streams: usize, node_streams: usize) -> Self {
        Self::with(Options { streams, node_streams, ..Options::default() }).await
    }

    pub async fn with(options: Options) -> Self {
        Self::over(beginning(), options, None).await
    }

    /// A server whose configuration history view is stuck on a write to a namespace that does not exist.
    pub async fn without_history() -> Self {
        let namespace = NamespaceId::from_u128(1);
        let by = Author::Platform;
        let written = ConfigEvent::Written { namespace, by, release: 1, edits: Vec::new(), note: "".into() };
        let mut events = beginning();
        events.push(Event::Config(written));
        Self::over(events, Options::default(), None).await
    }

    async fn over(events: Vec<Event>, options: Options, journal: Option<Arc<Journal>>) -> Self {
        let log = Arc::new(MemoryLog::new());
        let clock = Arc::new(SimClock::new(START));
        write(&log, holdfast_domain::State::default(), events).await;
        let opened =
            Core::open(log.clone(), clock.clone() as Arc<dyn Clock>, Arc::new(OsRandom) as Arc<dyn Random>);
        let (core, driver) = opened.expect("a valid log");
        let shutdown = CancellationToken::new();
        let stop_driver = CancellationToken::new();
        tokio::spawn(driver.run(stop_driver.clone()));
        let registry = Arc::new(Registry::default());
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let images = images(registry.clone());
        let image_dir = tempfile::tempdir().expect("a directory");
        let image_store = Some(holdfast_server::ImageStore::open(image_dir.path().to_owned()));
        let mut options =
            Options { images: Some(images), image_store, console: Some(holdfast_console::router), ..options };
        if let Some(journal) = journal {
            let (audit, recorder) = Audit::of(Ok(journal), Some(ONE), core.clone());
            tokio::spawn(recorder.run(stop_driver.clone()));
            options.audit = audit;
        }
        let (router, http) = router_with_state(core.clone(), options);
        let served = tokio::spawn(serve_pinned(listener, router, shutdown.clone()));
        Self {
            core,
            http,
            log,
            clock,
            address,
            registry,
            shutdown,
            served: Some(served),
            stop_driver,
            key_dir: None,
            images: image_dir,
        }
    }

    /// Appends events that no command would decide, and waits until they are applied.
    pub async fn inject(&self, events: Vec<Event>) {
        write(&self.log, self.core.state().as_ref().clone(), events).await;
        // The writer reads them after its next append has failed.
        let _refused = self.write(routes::TOKEN_CREATE, &[], &token_request(TokenRole::Viewer)).await;
        self.core.wait_for(self.head()).await.expect("applied");
    }

    /// The URL for browsers and bare requests.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn client(&self, secret: &str) -> Client {
        Client::new(&pinned_url(self.address), Some(secret.to_owned())).expect("a client")
    }

    pub fn owner(&self) -> Client {
        self.client(OWNER)
    }

    pub fn node(&self, secret: &str) -> NodeClient {
        NodeClient::new(&pinned_url(self.address), secret).expect("a client")
    }

    /// A fresh request id, by the server's clock.
    pub fn id(&self) -> RequestId {
        RequestId::from_parts(self.clock.now(), OsRandom.u128())
    }

    /// The newest event.
    pub fn head(&self) -> EventId {
        self.core.head().event
    }

    /// The directory of the master key file.
    pub fn key_dir(&self) -> &Path {
        self.key_dir.as_ref().expect("a server with a master key").path()
    }

    /// Sends a write as the owner, with a fresh request id.
    pub async fn write<I: Serialize, O: DeserializeOwned>(
        &self,
        operation: Operation<I, O>,
        path: PathParams<'_>,
        body: &I,
    ) -> Result<O, ClientError> {
        self.owner().write(operation, path, self.id(), body).await
    }

    /// The same for a write without a body.
    pub async fn order(&self, operation: Order, path: PathParams<'_>) -> Result<Receipt, ClientError> {
        self.write(operation, path, &()).await
    }

    /// Executes a command as the system.
    pub async fn submit(&self, command: Command) {
        submit(&self.core, command).await;
    }

    pub async fn apply(&self, image: &str) -> Receipt {
        self.write(routes::APPLY, MAIN_ORG, &shop(image)).await.expect("applied")
    }

    /// Deploys [`shop`] to an environment, with an HTTP route for this host name or with no route.
    pub async fn apply_to(&self, env: &str, image: &str, host: Option<&str>) {
        let route =
            |host| serde_json::json!({ "mode": "http", "host": host, "process": "web", "port": "http" });
        let mut request = ApplyRequest::new(name(env), shop(image).manifest);
        request.manifest.routes =
            serde_json::from_value(host.map(route).into_iter().collect()).expect("routes");
        self.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    }

    pub async fn create_token(&self, role: TokenRole) -> Token {
        let made = self.write(routes::TOKEN_CREATE, &[], &token_request(role)).await.expect("made").result;
        Token { id: made.token.expect("a token"), secret: made.secret.expect("a secret") }
    }

    /// A client with a new token of this role.
    pub async fn client_with(&self, role: TokenRole) -> Client {
        self.client(&self.create_token(role).await.secret)
    }

    pub async fn revoke(&self, token: TokenId) {
        self.order(routes::TOKEN_REVOKE, &[&token]).await.expect("revoked");
    }

    pub async fn add_user(&self, called: &str, role: TokenRole) -> Receipt {
        self.write(routes::MEMBER_ADD, &[], &user_request(called, role)).await.expect("added")
    }

    pub async fn set_health(&self, node: NodeId, health: NodeHealth) {
        self.submit(Command::Node(NodeCommand::SetHealth { node, health })).await;
    }

    pub async fn audit_rows(&self) -> Vec<AuditRow> {
        self.owner().read_with(routes::AUDIT, &[], &AuditQuery::default()).await.expect("a page").rows
    }

    pub fn env(&self) -> EnvId {
        *self.core.state().envs.keys().next().expect("an environment")
    }

    /// Places one instance of `web` on a node, as the rollout does.
    pub async fn place(&self, node: NodeId) -> InstanceId {
        let state = self.core.state();
        let env = self.env();
        let deploy = state.envs[&env].target().expect("a deploy");
        let command =
            Command::Instance(InstanceCommand::Allocate { env, process: name("web"), deploy, node });
        let before: BTreeSet<InstanceId> = state.instances.keys().copied().collect();
        self.submit(command).await;
        let after = self.core.state();
        *after.instances.keys().find(|id| !before.contains(id)).expect("placed")
    }

    /// Waits until the log has a queued batch that is not durable. The probe, an append after event 0,
    /// changes nothing and returns the queued head.
    pub async fn until_held(&self) {
        for _ in 0..1000 {
            let probe = self.log.append(EventId::ZERO, Batch::new(vec![vec![0].into()])).await;
            match probe {
                Err(holdfast_log::AppendError::HeadMoved { head }) if head > self.log.head().event => return,
                Err(holdfast_log::AppendError::HeadMoved { .. }) => {
                    tokio::time::sleep(Duration::from_millis(10)).await
                }
                other => panic!("{other:?}"),
            }
        }
        panic!("nothing was appended");
    }

    /// Waits until the registry has received more than `count` requests.
    pub async fn until_registry_request(&self, count: usize) {
        let received = async {
            while self.registry.requests.load(Ordering::SeqCst) <= count {
                tokio::task::yield_now().await;
            }
        };
        soon("a registry request", received).await;
    }

    /// Waits until users have `count` streams and long polls open.
    pub async fn until_streams(&self, count: usize) {
        self.until_figure("streams", count).await;
    }

    /// The same for nodes.
    pub async fn until_node_streams(&self, count: usize) {
        self.until_figure("node_streams", count).await;
    }

    /// The same for watches of configuration.
    pub async fn until_watches(&self, count: usize) {
        self.until_figure("config_watches", count).await;
    }

    /// The Prometheus metrics, without the cluster label.
    pub async fn figures(&self) -> String {
        let page = self.bare("GET", routes::METRICS.path()).fetch_text().await;
        let label = format!("holdfast_cluster=\"{}\"", self.core.cluster_id());
        assert!(page.lines().all(|line| line.starts_with('#') || line.contains(&label)), "{page}");
        page.replace(&format!("{{{label}}}"), "").replace(&format!(",{label}"), "")
    }

    async fn until_figure(&self, figure: &str, count: usize) {
        let line = format!("\nholdfast_{figure} {count}\n");
        eventually(&line, async || self.figures().await.contains(&line).then_some(())).await;
    }

    /// Renews a node's lease, reporting this plan generation.
    pub async fn renew(&self, secret: &str, role: NodeRole, generation: Generation) {
        self.node(secret).renew(&lease(role, generation)).await.expect("renewed");
    }

    pub fn bare(&self, method: &str, path: &str) -> reqwest::RequestBuilder {
        let method = reqwest::Method::from_bytes(method.as_bytes()).expect("a method");
        http_builder().build().expect("a client").request(method, format!("{}{path}", self.url()))
    }
}

/// Serves plain HTTP and TLS on one port. There is no local socket, because only root can make one.
pub fn serve_pinned(
    listener: TcpListener,
    router: axum::Router,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> {
    let certificates = ApiCertificates::fixed(IDENTITY.api().expect("a valid identity"));
    serve_with(Arc::new(listener.into()), Transport::Either(certificates), router, shutdown)
}

/// The URL by which Holdfast's own clients trust a server of [`serve_pinned`].
pub fn pinned_url(address: SocketAddr) -> String {
    let fingerprint = Fingerprint(IDENTITY.fingerprint().expect("a fingerprint"));
    format!("https://{address}#{fingerprint}")
}

fn http_builder() -> reqwest::ClientBuilder {
    holdfast_tls::install_provider();
    let builder = reqwest::Client::builder().pool_max_idle_per_host(0).no_proxy().tls_certs_only([]);
    builder.timeout(Duration::from_secs(60))
}

/// A client that follows no redirects.
pub fn no_redirects() -> reqwest::Client {
    http_builder().redirect(reqwest::redirect::Policy::none()).build().expect("a client")
}

/// Shorthands for bare requests.
pub trait RequestExt: Sized {
    fn request_id(self, id: impl Display) -> Self;

    async fn fetch(self) -> reqwest::Response;

    async fn fetch_text(self) -> String {
        self.fetch().await.text().await.expect("text")
    }

    async fn fetch_json<T: DeserializeOwned>(self) -> T {
        self.fetch().await.json().await.expect("JSON")
    }
}

impl RequestExt for reqwest::RequestBuilder {
    fn request_id(self, id: impl Display) -> Self {
        self.header(routes::IDEMPOTENCY_KEY, id.to_string())
    }

    async fn fetch(self) -> reqwest::Response {
        self.send().await.expect("a response")
    }
}

#[track_caller]
pub fn into_problem(error: ClientError) -> Problem {
    match error {
        ClientError::Problem(problem) => *problem,
        other => panic!("no problem: {other}"),
    }
}

/// The problem of a call that must be refused.
#[track_caller]
pub fn refusal<T: Debug>(result: Result<T, ClientError>) -> Problem {
    into_problem(result.expect_err("refused"))
}

/// The problem code of a call that must be refused.
#[track_caller]
pub fn code<T: Debug>(result: Result<T, ClientError>) -> Code {
    refusal(result).code
}

/// The status and the problem of a request that must fail.
pub async fn problem(request: reqwest::RequestBuilder) -> (u16, Problem) {
    let response = request.fetch().await;
    let status = response.status().as_u16();
    let media = response.headers().get("content-type").map(|value| value.to_str().expect("text").to_owned());
    let body = response.text().await.expect("a body");
    let problem: Problem =
        serde_json::from_str(&body).unwrap_or_else(|error| panic!("{status} {body:?}: {error}"));
    assert_eq!(media.as_deref(), Some(Problem::MEDIA_TYPE), "{body}");
    assert_eq!(problem.status, status);
    (status, problem)
}

/// `shop` with one process of two replicas behind one route.
pub fn shop(image: &str) -> ApplyRequest {
    let manifest = serde_json::json!({
        "schema": 1,
        "app": "shop",
        "image": { "ref": image },
        "processes": {
            "web": {
                "memory": "64Mi",
                "replicas": 2,
                "ports": [{ "name": "http", "port": 8080 }],
                "health": { "type": "tcp", "port": "http" },
            }
        },
        "routes": [{ "host": "shop.test", "process": "web", "port": "http", "mode": "tls" }],
    });
    let manifest = serde_json::from_value(manifest).expect("a manifest");
    ApplyRequest::new(name("prod"), manifest)
}

pub struct Token {
    pub id: TokenId,
    pub secret: String,
}

/// A request for a token that is valid for an hour.
pub fn token_request(role: TokenRole) -> TokenRequest {
    let expires_in = DurationMs::from_secs(3600);
    TokenRequest { name: name(role.as_str()), role, on: Vec::new(), org: None, expires_in, scopes: None }
}

/// The same for a service principal with these scopes.
pub fn service_request(role: TokenRole, scopes: &[&str]) -> TokenRequest {
    TokenRequest { scopes: Some(scopes.iter().map(ToString::to_string).collect()), ..token_request(role) }
}

pub fn user_request(called: &str, role: TokenRole) -> PersonRequest {
    PersonRequest { name: name(called), role, on: Vec::new(), password: Some(Password::new(PASSWORD)) }
}

pub fn lease(role: NodeRole, generation: Generation) -> Lease {
    Lease {
        role,
        generation,
        held: None,
        pressure: None,
        running: Vec::new(),
        asleep: Default::default(),
        wakes: Default::default(),
        usage: Default::default(),
        unapplied_caps: Vec::new(),
        notes: Default::default(),
        draining: Vec::new(),
        draining_requests: Vec::new(),
        ports: Default::default(),
        images: None,
        volumes: None,
        microvms: None,
        no_user_namespaces: None,
        layers: Vec::new(),
        builds: None,
        instance_sources_digest: None,
        answers: None,
    }
}

/// Writes a file with master keys that only its owner may read.
pub fn key_file(dir: &Path, lines: &[&str]) -> PathBuf {
    let path = dir.join("master.key");
    std::fs::write(&path, lines.join("\n")).expect("written");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).expect("set");
    path
}

/// Executes a command as the system.
pub async fn submit(core: &Core, command: Command) {
    let answer = core.submit(command, Actor::System, None).await;
    assert!(matches!(answer, CommandResult::Executed { .. }), "{answer:?}");
}

/// The first page of the events that this client may see.
pub async fn all_events(client: &Client) -> Vec<EventRow> {
    client.read_with(routes::EVENTS, &[], &EventsQuery::default()).await.expect("events").events
}

/// Scales the process `web` of [`shop`].
pub async fn scale(client: &Client, id: RequestId, replicas: u32) -> Result<Receipt, ClientError> {
    client
        .write(
            routes::SCALE,
            SHOP_PROD,
            id,
            &ScaleRequest { process: name("web"), replicas, others: Default::default() },
        )
        .await
}

/// The next message of an agent's stream, which must be a plan.
pub async fn next_plan(
    stream: &mut (impl Stream<Item = Result<NodeMessage, ClientError>> + Unpin),
) -> NodePlan {
    match soon("a plan", stream.next()).await.expect("an open stream").expect("a message") {
        NodeMessage::Plan(plan) => *plan,
        other => panic!("no plan but {other:?}"),
    }
}

/// Polls until `poll` returns a value.
pub async fn eventually<T>(what: &str, poll: impl AsyncFn() -> Option<T>) -> T {
    for _ in 0..3000 {
        if let Some(found) = poll().await {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting for {what}");
}

/// Awaits a future with a timeout.
pub async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    tokio::time::timeout(Duration::from_secs(10), future)
        .await
        .unwrap_or_else(|_| panic!("took too long: {what}"))
}

/// The detail of the problem that a page of the console shows.
#[track_caller]
pub fn problem_detail(page: &str) -> String {
    element_text(page, &["notice bad problem", "<p>"])
}

/// What a page of the console says about the event that it shows, without the time that follows.
#[track_caller]
pub fn freshness(page: &str) -> String {
    element_text(page, &["id=\"asof\""]).split(',').next().expect("a first part").to_owned()
}
