//! Selects the server of a node: the first configured one, or another one while that does not renew the node's lease.
//!
//! ```text
//!   home ── a lease is not renewed ──▶ the next that is known ──▶ …
//!     ▲                                      │
//!     └───────── home is ready again ◀───────┘ looked at once in a while
//! ```
//! `home` is the first configured server. Others are configured too, or learned with each lease. The lease decides,
//! because a server that cannot renew it is cut off from the leader and has no newer plan either. Invariants:
//! - streams end when the client switches to another server, so that a node never waits where no plan arrives.
//! - there are no extra retries: a node contacts servers at the pace of its leases, and probes them once per switch.

use crate::{
    ClientError, LeaseAnswer, ServerAddress,
    client::{LEASE_RESPONSE_TIMEOUT, Wire, known_servers::KnownServers},
    routes,
};
use holdfast_types::{DurationMs, limits};
use reqwest::Method;
use sha2::{Digest as _, Sha256};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// Leases in a row that a server may refuse before a node asks another one.
const LEASE_REFUSALS: u32 = 3;
/// How long a node that failed over waits before checking its first server: between half of this and all of it.
const NODE_FAILBACK_INTERVAL: DurationMs = DurationMs::from_secs(20);
/// The timeout of that readiness check.
const NODE_FAILBACK_CHECK_TIMEOUT: DurationMs = DurationMs::from_secs(1);
/// How long a node that switches servers looks for one that is ready.
const NODE_PROBE_TIMEOUT: DurationMs = DurationMs::from_secs(1);
/// The most URLs that are tried in one search for a server that has moved.
const MOVED_SERVER_GUESSES: usize = 16;

/// The servers that a node knows.
#[derive(Debug)]
pub(crate) struct Servers {
    home: Wire,
    known: KnownServers,
    /// Where a server that has moved was found last. Behind NAT it does not know that address, and never announces it.
    moved: watch::Sender<Option<String>>,
    selection: watch::Sender<Selection>,
    /// Derived from the node, so that nodes do not all return to `home` at once.
    spread: u8,
}

/// The current server.
#[derive(Clone, Debug)]
struct Selection {
    wire: Wire,
    /// Consecutive refusals of the lease.
    refusal_count: u32,
    /// Switches since a lease was renewed.
    switches: usize,
    /// `home` is not checked before.
    failback_at: Instant,
    /// When the last renewal was answered; none if it has failed.
    renewed_at: Option<Instant>,
}

/// The timeout of a renewal after this pause. A longer pause is taken off it, so that the second attempt begins at the
/// same age of the lease in a cluster of any size.
fn timeout_after(pause: Duration) -> Duration {
    let pause = pause.clamp(limits::LEASE_RENEW.into(), limits::LEASE_RENEW_MAX.into());
    Duration::from(LEASE_RESPONSE_TIMEOUT) + Duration::from(limits::LEASE_RENEW) - pause
}

impl Servers {
    /// Creates a selector from a comma-separated list of server URLs. The first server is selected at the start.
    pub(crate) fn new(servers: &str, credential: &str) -> Result<Self, ClientError> {
        let mut urls = servers.split(',').map(str::trim).filter(|server| !server.is_empty());
        let first_url = urls.next().unwrap_or_default();
        let home = Wire::new(first_url, Some(credential.to_owned()), limits::CLIENT_RESPONSE_TIMEOUT.into())?
            .with_keep_alive()?;
        let now = Instant::now();

        let mut other_urls = Vec::new();
        for url in urls {
            let address = url.parse::<ServerAddress>().map_err(|why| ClientError::not_sent(url, why))?;
            other_urls.push(address.to_string());
        }

        // A hash of the credential picks the announced server that this node tries first. That spreads the nodes
        // over the servers.
        let spread = Sha256::digest(credential.as_bytes())[0];
        let learned_urls = Vec::new();
        Ok(Self {
            known: KnownServers::new(home.pinned_url(), other_urls, learned_urls, spread.into()),
            moved: watch::Sender::new(None),
            selection: watch::Sender::new(Selection {
                wire: home.clone(),
                refusal_count: 0,
                switches: 0,
                failback_at: now,
                renewed_at: Some(now),
            }),
            spread,
            home,
        })
    }

    /// The current server.
    pub(crate) fn current(&self) -> Wire {
        self.selection.borrow().wire.clone()
    }

    /// Whether the last renewal has failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.selection.borrow().renewed_at.is_none()
    }

    /// The timeout of the next renewal. After a failure a slow server gets all of it.
    pub(crate) fn lease_timeout(&self) -> Duration {
        timeout_after(self.selection.borrow().renewed_at.map_or(Duration::ZERO, |at| at.elapsed()))
    }

    /// The learned servers, as they change.
    pub(crate) fn learned(&self) -> watch::Receiver<Vec<String>> {
        self.known.learned()
    }

    /// Records the servers of the cluster.
    pub(crate) fn learn(&self, learned: &[String]) {
        let moved = self.moved.borrow().clone().filter(|url| !learned.is_empty() && !learned.contains(url));
        self.known.learn(self.home.usable_urls(moved.iter().chain(learned).map(String::as_str)));
    }

    /// While the lease is not renewed, looks for a server of the cluster on these hosts, and adds it to the known ones.
    pub(crate) async fn search(&self, hosts: &[IpAddr]) {
        if !self.is_failing() {
            return;
        }
        let guesses = self.guesses(hosts);
        if let Some(wire) = self.home.first_ready(&guesses, NODE_PROBE_TIMEOUT.into()).await {
            self.record_moved(wire.pinned_url());
        }
    }

    /// The URLs that the known servers would have on these hosts. Only servers with a fingerprint are included:
    /// it proves that a server belongs to the cluster, before the node sends its credential.
    fn guesses(&self, hosts: &[IpAddr]) -> Vec<String> {
        let known_urls = self.known.all();
        let mut guesses = Vec::new();
        for server in known_urls.iter().filter_map(|server| server.parse::<ServerAddress>().ok()) {
            let (Some(port), Some(_)) = (server.port(), server.pin) else { continue };
            for host in hosts {
                let url = format!("https://{}", SocketAddr::new(*host, port));
                let guess = ServerAddress { url, pin: server.pin }.to_string();
                let is_new = !known_urls.contains(&guess) && !guesses.contains(&guess);
                if is_new && guesses.len() < MOVED_SERVER_GUESSES {
                    guesses.push(guess);
                }
            }
        }
        guesses
    }

    fn record_moved(&self, url: String) {
        let mut learned = self.known.learned().borrow().clone();
        learned.insert(0, url.clone());
        self.moved.send_replace(Some(url));
        self.learn(&learned);
    }

    /// Handles the result of a lease renewal: switches servers at once after a transport failure, and after repeated
    /// refusals.
    pub(crate) fn record_renewal(&self, request: &Wire, answer: &Result<LeaseAnswer, ClientError>) {
        if let Ok(answer) = answer {
            self.learn(&answer.servers);
        }
        self.selection.send_if_modified(|selection| {
            if selection.wire.pinned_url() != request.pinned_url() {
                return false;
            }
            selection.renewed_at = answer.is_ok().then(Instant::now);
            match answer {
                Ok(_) => (selection.refusal_count, selection.switches) = (0, 0),
                Err(ClientError::Problem(_)) => selection.refusal_count += 1,
                Err(_) => selection.refusal_count = u32::MAX,
            }
            selection.refusal_count >= self.refusal_limit(selection.switches)
                && self.switch_to_next(selection)
        });
    }

    /// How many refusals cause a switch. If all servers refuse, for example without a leader, frequent switches would
    /// only interrupt streams.
    fn refusal_limit(&self, switches: usize) -> u32 {
        LEASE_REFUSALS << (switches / self.known.all().len()).min(3)
    }

    /// Switches to the next server, if there is one.
    fn switch_to_next(&self, selection: &mut Selection) -> bool {
        selection.refusal_count = 0;

        // The servers are tried in a circle, beginning after the current one.
        let mut servers = self.known.all();
        let current = selection.wire.pinned_url();
        if let Some(position) = servers.iter().position(|server| *server == current) {
            servers.remove(position);
            servers.rotate_left(position);
        }
        let Some(next) = servers.iter().find_map(|server| self.connect(server).ok()) else { return false };

        selection.wire = next;
        selection.failback_at = Instant::now() + self.failback_delay();
        selection.switches += 1;
        true
    }

    fn connect(&self, server: &str) -> Result<Wire, ClientError> {
        Wire::new(server, self.home.secret.clone(), limits::CLIENT_RESPONSE_TIMEOUT.into())?.with_keep_alive()
    }

    /// After a switch from `failed`, goes on to a server that is ready. The next address may be out of this node's reach,
    /// or another one of the same server, and a renewal there would use up much of the lease.
    pub(crate) async fn skip_unready(&self, failed: &Wire) {
        let mut others = self.all_from_current();
        let failed = failed.pinned_url();
        let selected = self.current().pinned_url();
        others.retain(|server| *server != failed);
        if selected == failed || others.len() < 2 {
            return;
        }

        if let Some(ready) = self.home.first_ready(&others, NODE_PROBE_TIMEOUT.into()).await
            && ready.pinned_url() != selected
            && let Ok(wire) = ready.with_keep_alive()
        {
            self.selection.send_modify(|selection| selection.wire = wire);
        }
    }

    /// All known servers in the order of this node, beginning with the current one.
    pub(crate) fn all_from_current(&self) -> Vec<String> {
        self.known.all_from(&self.current().pinned_url())
    }

    /// How long to wait before checking `home`.
    fn failback_delay(&self) -> Duration {
        let half = Duration::from(NODE_FAILBACK_INTERVAL) / 2;
        half + half * u32::from(self.spread) / u32::from(u8::MAX)
    }

    fn is_failback_due(&self) -> bool {
        let selection = self.selection.borrow();
        selection.wire.pinned_url() != self.home.pinned_url() && Instant::now() >= selection.failback_at
    }

    /// Switches back if `home` is ready.
    pub(crate) async fn try_failback(&self) {
        if !self.is_failback_due() {
            return;
        }
        let probe = self
            .home
            .call(Method::GET, routes::HEALTH_READY.path())
            .timeout(NODE_FAILBACK_CHECK_TIMEOUT.into());
        let is_ready = self.home.send(probe).await.is_ok();
        self.selection.send_if_modified(|selection| {
            selection.failback_at = Instant::now() + self.failback_delay();
            if is_ready {
                selection.wire = self.home.clone();
                selection.refusal_count = 0;
            }
            is_ready
        });
    }

    /// Completes when the client switches to another server.
    pub(crate) fn switched_from(&self, wire: &Wire) -> impl Future<Output = ()> + Send + use<> {
        let mut selection = self.selection.subscribe();
        let from = wire.pinned_url();
        async move {
            let has_switched =
                selection.wait_for(|selection| selection.wire.pinned_url() != from).await.is_ok();
            // A stream may outlive its client.
            if !has_switched {
                std::future::pending::<()>().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Code, Problem, local_socket};
    use holdfast_types::{Generation, Timestamp};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, UnixListener},
    };

    const ONE: &str = "http://127.0.0.1:1";
    const TWO: &str = "http://127.0.0.1:2";

    fn servers(named: &str) -> Servers {
        Servers::new(named, "hf_credential").expect("servers")
    }

    fn renewed(servers: &[&str]) -> Result<LeaseAnswer, ClientError> {
        Ok(LeaseAnswer {
            generation: Generation::ZERO,
            server_time: Timestamp::ZERO,
            cluster: "ours".into(),
            servers: servers.iter().map(ToString::to_string).collect(),
            reserved: None,
            server_names: None,
            console_host: None,
            instance_sources: None,
            instance_sources_digest: None,
            wants_answers: false,
            wants_data: false,
            purged: Default::default(),
            renew_in: None,
            installer: Default::default(),
        })
    }

    fn lost() -> Result<LeaseAnswer, ClientError> {
        Err(ClientError::Unknown { server: ONE.into(), why: "cut".into() })
    }

    fn refused() -> Result<LeaseAnswer, ClientError> {
        Err(ClientError::Problem(Box::new(Problem::new(Code::Unavailable, "no member leads"))))
    }

    /// Applies the result of a lease renewal and returns the selected server.
    fn after(servers: &Servers, answer: Result<LeaseAnswer, ClientError>) -> String {
        servers.record_renewal(&servers.current(), &answer);
        servers.current().pinned_url()
    }

    #[tokio::test]
    async fn fails_over_to_each_other_server_in_turn() {
        let servers = servers(&format!("{ONE}, {TWO}/"));
        assert_eq!(servers.current().pinned_url(), ONE, "the first is home");
        let pin = format!("https://10.0.0.3:7070#sha256={}", "ab".repeat(32));
        assert_eq!(after(&servers, renewed(&[ONE, &pin])), ONE);
        assert_eq!(*servers.learned().borrow(), [ONE, &pin]);
        let selected: Vec<String> = (0..4).map(|_| after(&servers, lost())).collect();
        assert_eq!(selected, [TWO, &pin, ONE, TWO]);
        let alone = self::servers(ONE);
        assert_eq!(after(&alone, lost()), ONE, "there is no other");
    }

    #[tokio::test]
    async fn fails_over_only_after_repeated_rejections() {
        let servers = servers(&format!("{ONE},{TWO}"));
        for _ in 1..LEASE_REFUSALS {
            assert_eq!(after(&servers, refused()), ONE);
        }
        assert_eq!(after(&servers, renewed(&[])), ONE);
        for _ in 1..LEASE_REFUSALS {
            assert_eq!(after(&servers, refused()), ONE, "counted from the last good answer on");
        }
        assert_eq!(after(&servers, refused()), TWO);
        servers.record_renewal(&self::servers(ONE).current(), &lost());
        assert_eq!(servers.current().pinned_url(), TWO, "a late result of another server is ignored");
    }

    #[tokio::test]
    async fn failover_backs_off_when_all_servers_reject() {
        let servers = servers(&format!("{ONE},{TWO}"));
        let mut refusals = Vec::new();
        for _ in 0..8 {
            let before = servers.current().pinned_url();
            let mut count = 1;
            while after(&servers, refused()) == before {
                count += 1;
            }
            refusals.push(count / LEASE_REFUSALS);
        }
        assert_eq!(refusals, [1, 1, 2, 2, 4, 4, 8, 8]);
        after(&servers, renewed(&[]));
        let before = servers.current().pinned_url();
        (0..LEASE_REFUSALS).for_each(|_| drop(after(&servers, refused())));
        assert_ne!(servers.current().pinned_url(), before, "after a good answer it is as it was");
    }

    #[test]
    fn lost_renewal_retries_at_same_lease_age_after_any_pause() {
        for (named, pause) in [(None, 2), (Some(3), 3), (Some(5), 5), (Some(3600), 5)] {
            let renew_in = named.map(holdfast_types::DurationMs::from_secs);
            let answer = LeaseAnswer { renew_in, ..renewed(&[]).expect("an answer") };
            assert_eq!(answer.pause(), Duration::from_secs(pause));
            assert_eq!(answer.pause() + timeout_after(answer.pause()), Duration::from_secs(7));
        }
    }

    #[tokio::test]
    async fn renewals_reuse_connection_and_reconnect_after_failure() {
        let port = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = port.local_addr().expect("bound");
        let socket = local_socket::listen(address).expect("root");
        socket.set_nonblocking(true).expect("a socket");
        let listener = UnixListener::from_std(socket.try_clone().expect("a socket")).expect("a socket");
        let client = crate::NodeClient::new(&format!("http://{address}"), "hf_credential").expect("a client");
        // Each answer is the number of its connection.
        let serving = tokio::spawn(async move {
            for number in 0..10 {
                let (mut socket, _) = listener.accept().await.expect("a connection");
                tokio::spawn(async move {
                    let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{number}");
                    while socket.read(&mut [0; 4096]).await.is_ok_and(|read| read > 0) {
                        socket.write_all(answer.as_bytes()).await.expect("it listens");
                    }
                });
            }
        });
        let mut used = Vec::new();
        for result in [renewed(&[]), renewed(&[]), lost(), renewed(&[])] {
            let wire = client.wire();
            client.servers.record_renewal(&wire, &result);
            used.push(wire.json::<u8>(client.routine(&wire, Method::GET, "/")).await.expect("an answer"));
            // The connection returns to its pool in another task.
            tokio::task::yield_now().await;
        }
        assert_eq!(used, [0, 0, 1, 0]);
        serving.abort();
    }

    #[tokio::test]
    async fn failover_skips_addresses_that_do_not_answer() {
        let port = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = port.local_addr().expect("bound");
        let ready = format!("http://{address}");
        let socket = local_socket::listen(address).expect("root");
        socket.set_nonblocking(true).expect("a socket");
        let listener = UnixListener::from_std(socket.try_clone().expect("a socket")).expect("a socket");
        let serving = tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let _request = socket.read(&mut [0; 4096]).await;
                let _gone = socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
            }
        });
        // This server accepts connections, and never begins TLS.
        let silent = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let silent_url =
            format!("https://{}#sha256={}", silent.local_addr().expect("bound"), "ab".repeat(32));
        let servers = servers(&format!("{ONE},{silent_url},{TWO},{ready}"));
        let failed = servers.current();
        assert_eq!(after(&servers, lost()), silent_url);
        // A starved machine may need several attempts.
        for _ in 0..30 {
            servers.skip_unready(&failed).await;
        }
        assert_eq!(servers.all_from_current(), [ready.as_str(), ONE, silent_url.as_str(), TWO]);
        serving.abort();
    }

    #[tokio::test]
    async fn ignores_loopback_address_learned_from_remote_server() {
        let remote = servers("https://10.0.0.1:7070");
        remote.learn(&["http://127.0.0.1:7070".into(), "nonsense".into(), "https://10.0.0.2:7070".into()]);
        assert_eq!(*remote.learned().borrow(), ["https://10.0.0.2:7070"]);
        remote.learn(&[]);
        assert_eq!(remote.learned().borrow().len(), 1, "a server that knows of none takes none away");
        assert!(Servers::new(&format!("{ONE},http://10.0.0.1:7070"), "hf_credential").is_err());
    }

    #[tokio::test]
    async fn node_returns_to_ready_local_server_and_ends_old_streams() {
        let port = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = port.local_addr().expect("bound");
        let home = format!("http://{address}");
        let socket = local_socket::listen(address).expect("root");
        socket.set_nonblocking(true).expect("a socket");
        let listener = UnixListener::from_std(socket.try_clone().expect("a socket")).expect("a socket");
        let servers = servers(&format!("{home},{TWO}"));
        let mut at_home = Box::pin(servers.switched_from(&servers.current()));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(at_home.as_mut().poll(&mut context).is_pending());
        assert_eq!(after(&servers, lost()), TWO);
        at_home.await;
        let away = servers.switched_from(&servers.current());
        servers.try_failback().await;
        assert_eq!(servers.current().pinned_url(), TWO, "it is left alone for a while");

        servers.selection.send_modify(|selection| selection.failback_at = Instant::now());
        let answer = async {
            let (mut socket, _) = listener.accept().await.expect("a health check");
            let mut head = vec![0; 4096];
            let read = socket.read(&mut head).await.expect("a request");
            assert!(head[..read].starts_with(b"GET /health/ready "));
            socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").await.expect("it listens");
        };
        tokio::join!(servers.try_failback(), answer);
        assert_eq!(servers.current().pinned_url(), home);
        away.await;
    }

    #[tokio::test]
    async fn node_finds_a_pinned_server_at_its_new_address() {
        let at = |host: &str| format!("https://{host}:7070#sha256={}", "ab".repeat(32));
        let hosts = [IpAddr::from([192, 0, 2, 30])];
        assert!(servers("https://192.0.2.10:7070").guesses(&hosts).is_empty(), "nothing would prove it");
        let node = servers(&at("192.0.2.10"));
        assert_eq!(node.guesses(&hosts), [at("192.0.2.30")]);
        node.record_moved(at("192.0.2.30"));
        assert_eq!(after(&node, lost()), at("192.0.2.30"));
        after(&node, renewed(&[at("10.0.0.1").as_str()]));
        assert_eq!(*node.learned().borrow(), [at("192.0.2.30"), at("10.0.0.1")], "it is behind NAT");
        assert!(node.guesses(&hosts).is_empty());
    }
}
