//! A host in memory with a simulated clock. It stands in for the edge too, and answers challenges on real
//! ports.

use crate::fault_proxy::FaultProxy;
use futures_util::FutureExt;
use holdfast_acme::{Certificate, Config, Edges, Host, HostError, Issuer, Secret, Wanted};
use holdfast_testkit::{Pebble, PebbleOptions, free_ports};
use holdfast_types::{
    DurationMs, HostName, HostPattern, Timestamp,
    certificate::{Cause, Facts, Ledger, Renewal},
    plan::Challenge,
};
use parking_lot::{Mutex, MutexGuard};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::{
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use sha2::{Digest, Sha256};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::Notify,
};

/// How long the issuer may go without a write before a test fails.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(120);

pub fn duration(text: &str) -> DurationMs {
    text.parse().expect("a duration")
}

#[derive(Debug, Default)]
pub struct State {
    pub now: Timestamp,
    pub names: BTreeMap<HostPattern, Wanted>,
    pub edges: Edges,
    pub secrets: BTreeMap<Secret, String>,
    pub challenges: BTreeMap<HostName, String>,
    /// Names whose certificate expired before it was renewed.
    pub gaps: Vec<HostPattern>,
    pub issued: usize,
    pub writes: usize,
    /// Challenges that were answered by HTTP, and by TLS.
    pub answered: (usize, usize),
    /// Kills the issuer after this many steps. A write has two: before and after it is durable.
    pub kill_in: Option<usize>,
    /// Simulates a user requesting a retry while the next challenge is being published.
    pub requests_meanwhile: bool,
    ledger: Ledger,
    horizon: Timestamp,
    busy: usize,
}

#[derive(Debug, Default)]
pub struct FakeHost {
    state: Mutex<State>,
    changed: Notify,
    idle: Notify,
    killed: Notify,
}

impl FakeHost {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    async fn step(&self) {
        let left = self.state().kill_in;
        self.state().kill_in = left.and_then(|left| left.checked_sub(1));
        if left == Some(0) {
            self.killed.notify_one();
            std::future::pending::<()>().await;
        }
    }

    async fn write(&self, change: impl FnOnce(&mut State)) -> Result<(), HostError> {
        self.step().await;
        change(&mut self.state());
        self.state().writes += 1;
        self.step().await;
        Ok(())
    }
}

impl Host for FakeHost {
    fn now(&self) -> Timestamp {
        self.state().now
    }

    async fn wait(&self, until: Timestamp) {
        if self.state().busy == 0 {
            let horizon = self.state().horizon;
            self.state().now = until.min(horizon);
            if until <= horizon {
                return tokio::task::yield_now().await;
            }
            self.idle.notify_one();
        }
        self.changed.notified().await;
    }

    fn busy(&self, names: usize) {
        self.state().busy = names;
    }

    fn wanted(&self) -> Vec<Wanted> {
        self.state().names.values().cloned().collect()
    }

    fn edges(&self) -> Edges {
        self.state().edges.clone()
    }

    fn ledger(&self) -> Ledger {
        self.state().ledger.clone()
    }

    async fn spend(&self, spent: Ledger) -> Result<(), HostError> {
        self.write(|state| state.ledger.merge(&spent, state.now)).await
    }

    async fn secret(&self, which: &Secret) -> Result<Option<String>, HostError> {
        Ok(self.state().secrets.get(which).cloned())
    }

    async fn store_secret(&self, which: &Secret, text: Option<String>) -> Result<(), HostError> {
        self.write(|state| match text {
            Some(text) => drop(state.secrets.insert(which.clone(), text)),
            None => drop(state.secrets.remove(which)),
        })
        .await
    }

    async fn store_renewal(&self, name: &HostPattern, renewal: Renewal) -> Result<(), HostError> {
        self.write(|state| state.names.get_mut(name).expect("wanted").renewal = renewal).await
    }

    async fn store_certificate(
        &self,
        name: &HostPattern,
        certificate: Certificate,
        renewal: Renewal,
    ) -> Result<(), HostError> {
        self.write(|state| {
            let new = Wanted {
                name: name.clone(),
                certificate: Some(certificate.facts),
                renewal,
                owner: None,
                is_approved: true,
            };
            let old = state.names.insert(name.clone(), new).and_then(|old| old.certificate);
            state.gaps.extend(old.filter(|old| old.not_after <= state.now).map(|_| name.clone()));
            state.secrets.remove(&Secret::Order(name.clone()));
            state.issued += 1;
        })
        .await
    }

    async fn offer(&self, challenge: Challenge) -> Result<(), HostError> {
        if std::mem::take(&mut self.state().requests_meanwhile) {
            self.state().names.values_mut().for_each(|wanted| wanted.renewal.request());
        }
        self.write(|state| drop(state.challenges.insert(challenge.host, challenge.key_authorization))).await
    }

    async fn withdraw(&self, host: &HostName) -> Result<(), HostError> {
        self.write(|state| drop(state.challenges.remove(host))).await
    }
}

impl ResolvesServerCert for FakeHost {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host: HostName = hello.server_name()?.parse().ok()?;
        let digest = Sha256::digest(self.state().challenges.get(&host)?);
        self.state().answered.1 += 1;
        let mut params = CertificateParams::new([host.to_string()]).ok()?;
        let key = KeyPair::generate().ok()?;
        params.custom_extensions.push(CustomExtension::new_acme_identifier(&digest));
        let chain = vec![params.self_signed(&key).ok()?.der().clone()];
        let signer =
            rustls::crypto::ring::sign::any_supported_type(&key.serialize_der().try_into().ok()?).ok()?;
        Some(Arc::new(CertifiedKey::new(chain, signer)))
    }
}

/// Answers each request at an address with the body that `page` gives for its first line.
pub async fn serve_http(address: (&str, u16), page: impl Fn(&str) -> String + Send + Sync + 'static) {
    let listener = TcpListener::bind(address).await.expect("a free port");
    let page = Arc::new(page);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let page = page.clone();
            tokio::spawn(async move {
                let mut stream = BufReader::<TcpStream>::new(stream);
                let mut head = String::new();
                while stream.read_line(&mut head).await.is_ok_and(|length| length > 2) {}
                let body = page(head.lines().next().unwrap_or_default());
                let response = format!(
                    "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                );
                stream.write_all(response.as_bytes()).await.ok();
            });
        }
    });
}

async fn serve_challenges(host: &Arc<FakeHost>, http: u16, tls: u16) {
    let pages = host.clone();
    serve_http(("127.0.0.1", http), move |line| {
        let token = line.split(' ').nth(1).and_then(|path| path.strip_prefix("/.well-known/acme-challenge/"));
        let mut state = pages.state();
        let found = state.challenges.values().find(|answer| answer.split('.').next() == token).cloned();
        state.answered.0 += usize::from(found.is_some());
        found.unwrap_or_default()
    })
    .await;
    let mut config = holdfast_tls::server_builder().with_no_client_auth().with_cert_resolver(host.clone());
    config.alpn_protocols = vec![b"acme-tls/1".to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind(("127.0.0.1", tls)).await.expect("a free port");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(acceptor.accept(stream));
        }
    });
}

/// Pebble behind a [`FaultProxy`], a host, and an issuer that runs as simulated time advances.
pub struct Fixture {
    pub host: Arc<FakeHost>,
    pub proxy: Arc<FaultProxy>,
    pub pebble: Pebble,
    /// The configuration for the next issuer that starts.
    pub config: Config,
    pub dir: tempfile::TempDir,
    run: Option<Pin<Box<dyn Future<Output = Infallible>>>>,
}

impl Fixture {
    pub async fn new() -> Self {
        Self::with(|_| {}).await
    }

    pub async fn with(change: impl FnOnce(&mut PebbleOptions)) -> Self {
        holdfast_tls::install_provider();
        let [http, tls] = free_ports().expect("ports");
        let dir = tempfile::tempdir().expect("a folder");
        let host = Arc::new(FakeHost::default());
        host.state().now = Timestamp::from_ms(UNIX_EPOCH.elapsed().expect("after 1970").as_secs() * 1000);
        host.state().edges =
            Edges { addresses: vec![[127, 0, 0, 1].into()], http_port: Some(http), tls_port: Some(tls) };
        serve_challenges(&host, http, tls).await;
        let mut options = PebbleOptions::new(http, tls);
        change(&mut options);
        let pebble = Pebble::start(dir.path(), &options).expect("pebble starts");
        let proxy = FaultProxy::start(&pebble, host.clone()).await;
        let config = Config {
            ca_file: Some(pebble.ca_file.clone()),
            resolver: Some(pebble.resolver),
            counts_limits: true,
            pause: duration("1ms"),
            ..Config::new(format!("{}/dir", proxy.url))
        };
        Self { host, proxy, pebble, config, dir, run: None }
    }

    pub fn want(&self, name: &str) {
        let name: HostPattern = name.parse().expect("a name");
        let wanted = Wanted {
            name: name.clone(),
            certificate: None,
            renewal: Renewal::default(),
            owner: None,
            is_approved: true,
        };
        self.host.state().names.insert(name, wanted);
    }

    /// Adds a name and lets the issuer run without advancing the clock.
    pub async fn order(&mut self, name: &str) {
        self.want(name);
        self.advance("0s").await;
    }

    /// Makes the CA unreachable between these times from now.
    pub fn schedule_outage(&self, from: &str, until: &str) {
        let now = self.host.now();
        self.proxy.state().outage = (now.plus(duration(from)), now.plus(duration(until)));
    }

    pub fn request(&self, name: &str) {
        let name: HostPattern = name.parse().expect("a name");
        self.host.state().names.get_mut(&name).expect("wanted").renewal.request();
    }

    /// Drops the issuer. The next one knows only what is stored.
    pub fn restart(&mut self) {
        self.run = None;
    }

    /// Advances simulated time until the issuer is idle or killed. Returns `false` if it was killed.
    pub async fn advance(&mut self, time: &str) -> bool {
        let host = self.host.clone();
        let horizon = host.now().plus(duration(time));
        host.state().horizon = horizon;
        host.changed.notify_one();
        let run = self.run.get_or_insert_with(|| {
            let issuer = Issuer::new(self.config.clone()).expect("good flags");
            let host = host.clone();
            // The first wait of a new issuer must not end before it has reported that it is idle.
            host.changed.notified().now_or_never();
            Box::pin(async move { issuer.run(host).await })
        });
        loop {
            let writes = host.state().writes;
            tokio::select! {
                never = &mut *run => match never {},
                () = host.idle.notified() => return true,
                () = host.killed.notified() => break,
                () = tokio::time::sleep(PROGRESS_TIMEOUT) => {
                    assert!(host.state().writes > writes, "the issuer is stuck");
                }
            }
        }
        self.restart();
        false
    }

    pub fn name(&self, name: &str) -> Wanted {
        self.host.state().names[&name.parse::<HostPattern>().expect("a name")].clone()
    }

    #[track_caller]
    pub fn certificate(&self, name: &str) -> Facts {
        let wanted = self.name(name);
        wanted.certificate.unwrap_or_else(|| panic!("no certificate for {name}: {:?}", wanted.renewal))
    }

    /// Asserts why the last try failed, and returns the message.
    #[track_caller]
    pub fn failed(&self, name: &str, cause: Cause, words: &[&str]) -> String {
        let renewal = self.name(name).renewal;
        let failure = renewal.failure().unwrap_or_else(|| panic!("{name} has not failed: {renewal:?}"));
        assert!(
            failure.cause == cause && words.iter().all(|word| failure.message.contains(word)),
            "{failure:?}"
        );
        failure.message.clone()
    }
}
