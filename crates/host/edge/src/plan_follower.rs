//! Receives plans from the control plane and applies them, and renews the lease.
//!
//! A new plan is stored, then put in effect, then its ports are opened and closed. The lease acknowledges it when no
//! connection uses an older table. A plan that cannot be stored is not applied: the stream is opened again, and the
//! plan is sent again.

use crate::{
    answer_survey::Survey,
    connection_labels::Source,
    control_link::ControlLink,
    listener,
    plan_store::PlanStore,
    reserved_ports::Reserved,
    state::{EdgeState, HttpListenError},
    traffic::Reported,
    udp,
};
use futures_util::StreamExt;
use holdfast_api::ClientError;
use holdfast_os::{Transport, jittered, plan_store::Refused};
use holdfast_types::{
    Backoff, DurationMs, limits,
    manifest::RouteMode,
    plan::{EdgePlan, HttpListeners, Lease, Listening, NodeRole},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

/// The shortest time between two leases of an edge.
const EDGE_RENEW_MIN_INTERVAL: DurationMs = DurationMs::from_ms(50);
/// The time between two leases while a deploy may be waiting for the answers of its new instances.
const TRIAL_RENEW_INTERVAL: Duration = Duration::from_millis(400);
/// After so many leases in a row that were answered with a newer generation than the one held, the stream of plans is
/// considered broken and opened again.
const LAGGING_LEASES: u32 = 3;

/// Stores and applies plans, and owns the listeners of TCP and UDP routes.
pub struct Follower {
    shared: Arc<EdgeState>,
    store: Option<PlanStore>,
    /// The open ports of routes. Cancelling a token closes the listener.
    ports: BTreeMap<(RouteMode, u16), CancellationToken>,
    /// Closes the listener for plain HTTP, if it is wanted.
    http: Option<CancellationToken>,
    /// What servers reserve.
    reserved: watch::Receiver<Reserved>,
}

impl Follower {
    /// Applies the stored plan.
    pub fn new(shared: Arc<EdgeState>, store: PlanStore) -> Self {
        let current = store.current().cloned();
        let reserved = shared.ports.by_servers.subscribe();
        let follower = Self { shared, store: Some(store), ports: BTreeMap::new(), http: None, reserved };
        if let Some(plan) = current {
            follower.apply(&plan);
        }
        follower
    }

    /// Opens the ports of the plan in effect, and closes others.
    pub fn open_ports(&mut self) {
        let wanted: BTreeSet<(RouteMode, u16)> = self.shared.active.table().ports().collect();
        self.ports.retain(|port, stop| {
            let keep = wanted.contains(port);
            if !keep {
                stop.cancel();
            }
            keep
        });
        for (mode, port) in wanted {
            let shared = &self.shared;
            self.ports.entry((mode, port)).or_insert_with(|| {
                let stop = shared.stopping.token.child_token();
                if mode == RouteMode::Udp {
                    shared.acceptors.spawn(udp::listen_on(Arc::clone(shared), port, stop.clone()));
                } else {
                    shared.acceptors.spawn(listen_on(Arc::clone(shared), port, stop.clone()));
                }
                stop
            });
        }
        self.open_http();
    }

    /// Listens for plain HTTP while there is an HTTP route, so that an edge without one leaves port 80 to others. A TCP
    /// route that has the port keeps it.
    fn open_http(&mut self) {
        let shared = &self.shared;
        let Some(address) = shared.config.listen_http else { return };
        let is_needed = shared.active.table().has_http() || shared.certificates.has_challenges();
        let is_taken = self.ports.contains_key(&(RouteMode::Tcp, address.port()));
        if is_needed && !is_taken {
            self.http.get_or_insert_with(|| {
                let stop = shared.stopping.token.child_token();
                shared.acceptors.spawn(listen_for_http(Arc::clone(shared), address, stop.clone()));
                stop
            });
            return;
        }

        if let Some(stop) = self.http.take() {
            stop.cancel();
        }
        let state = if is_needed { Some(Err(HttpListenError::TakenByRoute { address })) } else { None };
        *shared.http_listener.lock() = state;
    }

    /// Receives plans until dropped.
    pub async fn run(mut self, link: Arc<dyn ControlLink>, reopen: Arc<Notify>) {
        let mut backoff = Backoff::link();
        loop {
            self.update_reserved().await;
            let begun = Instant::now();
            let ended = self.follow(&*link, &reopen, &mut backoff).await;
            if begun.elapsed() >= Duration::from(limits::LINK_RETRY_MAX) {
                backoff.reset();
            }
            match ended {
                Err(StreamError::Link(error @ ClientError::BadAnswer { .. })) => {
                    tracing::error!(%error, "a plan cannot be read; using the stored one");
                }
                Err(StreamError::Link(error)) if backoff.is_new() => {
                    tracing::warn!(%error, "no plans from the control plane; using the stored one");
                }
                Err(StreamError::Link(_)) | Ok(()) => {}
                Err(StreamError::Refused(error)) => {
                    self.shared.meter.plans_refused.fetch_add(1, Relaxed);
                    tracing::error!(%error, "a plan was refused; using the stored one");
                }
            }
            let _notified_or_due = timeout(jittered(backoff.next_wait()), reopen.notified()).await;
        }
    }

    /// Receives plans until the stream ends.
    async fn follow(
        &mut self,
        link: &dyn ControlLink,
        reopen: &Notify,
        backoff: &mut Backoff,
    ) -> Result<(), StreamError> {
        let held = self.store().name();
        let mut plans = loop {
            tokio::select! {
                plans = link.plans(held.clone()) => break plans?,
                () = reopen.notified() => {}
            }
        };
        loop {
            tokio::select! {
                plan = plans.next() => {
                    let Some(plan) = plan else { return Ok(()) };
                    let plan = plan?;

                    // After an outage a plan may arrive seconds before the next renewal. Visitors whom it logs out must
                    // not be told that the server is away.
                    self.shared.meter.control_linked.store(1, Relaxed);
                    self.accept(plan).await?;
                    backoff.reset();
                }
                () = reopen.notified() => {
                    backoff.reset();
                    return Ok(());
                }
                _changed = self.reserved.changed() => self.update_reserved().await,
            }
        }
    }

    /// Closes the ports and names that servers have reserved since the last call, and opens those that are free again.
    async fn update_reserved(&mut self) {
        let reserved = self.reserved.borrow_and_update().clone();
        if reserved == *self.store().extra() {
            return;
        }
        if let Err(error) = self.with_store(move |store| store.set_extra(reserved)).await {
            tracing::warn!(%error, "the reserved ports and names cannot be stored for the next start");
        }
        if let Some(plan) = self.store().current().cloned() {
            self.activate(&plan);
            self.open_ports();
        }
    }

    /// Stores a plan, then applies it.
    async fn accept(&mut self, plan: EdgePlan) -> Result<(), Refused> {
        let accepted = self.with_store(move |store| store.accept(plan)).await;
        if let Some(plan) = accepted? {
            self.apply(&plan);
            self.open_ports();
        }
        Ok(())
    }

    /// Runs an operation of the store, which waits for the disk, on a thread for that.
    async fn with_store<T: Send + 'static>(
        &mut self,
        act: impl FnOnce(&mut PlanStore) -> T + Send + 'static,
    ) -> T {
        let mut store = self.store.take().expect("it is put back after each operation");
        // This future is dropped only when the edge stops. The store is not used again then.
        let work = tokio::task::spawn_blocking(move || {
            let result = act(&mut store);
            (store, result)
        });
        let (store, result) = work.await.expect("storing a plan does not panic");
        self.store = Some(store);
        result
    }

    fn activate(&self, plan: &EdgePlan) {
        self.shared.certificates.follow(plan);
        let left_out = self.shared.active.change(plan, &self.shared.ports.reserved());
        for part in &left_out {
            tracing::error!(generation = %plan.generation, "left out of the plan: {part}");
        }
        self.shared.meter.left_out.store(left_out.len() as u64, Relaxed);
    }

    fn apply(&self, plan: &EdgePlan) {
        self.activate(plan);
        self.shared.meter.plans.fetch_add(1, Relaxed);
        tracing::info!(generation = %plan.generation, routes = plan.routes.len(), "plan in effect");
    }

    fn store(&self) -> &PlanStore {
        self.store.as_ref().expect("it is put back after each operation")
    }
}

/// A stream of plans has failed.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
enum StreamError {
    Link(#[from] ClientError),
    Refused(#[from] Refused),
}

async fn listen_on(shared: Arc<EdgeState>, port: u16, stop: CancellationToken) {
    let address = SocketAddr::new(shared.config.listen_tcp_address, port);
    shared.meter.ports_waiting.fetch_add(1, Relaxed);
    let listener = listener::bind_with_retries(address, &stop, |_| ()).await;
    shared.meter.ports_waiting.fetch_sub(1, Relaxed);
    if let Some(listener) = listener {
        let _open = shared.ports.mark_open(Transport::Tcp, port);
        listener::accept(Arc::clone(&shared), listener, Source::Tcp(port), stop).await;
        tracing::info!(%address, "no longer listening");
    }
}

async fn listen_for_http(shared: Arc<EdgeState>, address: SocketAddr, stop: CancellationToken) {
    let binding = listener::bind_with_retries(address, &stop, |error| {
        let error = HttpListenError::Bind { address, detail: error.to_string() };
        record_http_listener(&shared, &stop, Err(error));
    });
    let Some(listener) = binding.await else { return };

    let bound = listener.local_addr().unwrap_or(address);
    let _open = shared.ports.mark_open(Transport::Tcp, bound.port());
    record_http_listener(&shared, &stop, Ok(bound));
    listener::accept(Arc::clone(&shared), listener, Source::Http, stop).await;
}

/// Records the address of the listener for plain HTTP, or why it has none. A stopped listener records nothing.
fn record_http_listener(
    shared: &EdgeState,
    stop: &CancellationToken,
    state: Result<SocketAddr, HttpListenError>,
) {
    let mut recorded = shared.http_listener.lock();
    if !stop.is_cancelled() {
        *recorded = Some(state);
    }
}

/// The ports that other programs on this machine listen on.
#[derive(Default)]
struct ForeignPorts {
    tcp: BTreeSet<u16>,
    udp: BTreeSet<u16>,
}

/// Renews this edge's lease at regular intervals, and early whenever the content of the lease changes.
///
/// Notifies `reopen` when the server's answers show that the stream of plans has fallen behind.
pub async fn renew_lease(shared: Arc<EdgeState>, link: Arc<dyn ControlLink>, reopen: Arc<Notify>) {
    let mut confirmed_lease: Option<Lease> = None;
    let mut lagging_leases = 0;
    let mut foreign_ports = ForeignPorts::default();
    let mut backoff = Backoff::link();
    let mut next_regular_renewal = Instant::now();
    let mut reported_traffic = Reported::default();
    let mut sources_digest = None;
    let mut survey = Survey::default();

    loop {
        let is_regular = tokio::select! {
            biased;
            () = sleep_until(next_regular_renewal) => true,
            () = shared.active.changed() => false,
            () = sleep(TRIAL_RENEW_INTERVAL), if survey.is_urgent => false,
        };
        if is_regular && let Some(ports) = read_foreign_ports(Arc::clone(&shared)).await {
            foreign_ports = ports;
        }

        // An early renewal is needed only if the lease has really changed.
        let answers = survey.run(&shared);
        let lease = Lease { answers, ..current_lease(&shared, &foreign_ports) };
        if !is_regular && confirmed_lease.as_ref() == Some(&lease) {
            continue;
        }

        let traffic = if is_regular {
            Some(reported_traffic.advance(&shared.active.table(), shared.active.now_ms()))
        } else {
            None
        };

        // The digest is added after the comparison above, because a new digest is no reason to renew early.
        let renewal = Lease { instance_sources_digest: sources_digest.clone(), ..lease.clone() };
        let failure = match timeout(limits::LEASE_SUSPECT.into(), link.renew(renewal, traffic)).await {
            Ok(Ok(answer)) => {
                // An early renewal must not postpone the regular one, which also refreshes `foreign_ports`.
                let next = Instant::now() + answer.pause();
                next_regular_renewal = if is_regular { next } else { next_regular_renewal.min(next) };

                shared.meter.answered_ms.store(shared.active.now_ms(), Relaxed);
                shared.ports.reserve(answer.reserved, answer.server_names);
                shared.ports.set_instance_sources(answer.instance_sources);
                sources_digest = answer.instance_sources_digest;
                survey.is_wanted = answer.wants_answers;
                shared.console.set(answer.console_host, &link.servers());

                // Count the consecutive answers in which the server has a newer plan than we do.
                let is_lagging = answer.generation > shared.active.generation();
                lagging_leases = if is_lagging { lagging_leases + 1 } else { 0 };
                None
            }
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("no answer in time".into()),
        };
        shared.meter.control_linked.store(u64::from(failure.is_none()), Relaxed);

        // Reopen the stream of plans if it keeps lagging. Right after an outage one lagging answer is enough, because
        // the stream is probably dead and our old plan may route to instances that were replaced.
        let has_failed_before = !backoff.is_new();
        let has_just_recovered = failure.is_none() && has_failed_before;
        let lagging_limit = if has_just_recovered { 1 } else { LAGGING_LEASES };
        if lagging_leases >= lagging_limit {
            lagging_leases = 0;
            reopen.notify_one();
        }

        let pause = match failure {
            None => {
                confirmed_lease = Some(lease);
                backoff.reset();
                Duration::from(EDGE_RENEW_MIN_INTERVAL)
            }
            Some(error) => {
                if !has_failed_before {
                    tracing::warn!(error, "the lease cannot be renewed; traffic is not affected");
                }
                confirmed_lease = None;
                next_regular_renewal = Instant::now();
                jittered(backoff.next_wait().min(limits::LEASE_RENEW.into()))
            }
        };
        sleep(pause).await;
    }
}

/// Reads the kernel's tables on another thread. That takes milliseconds, in which this one would serve no connection.
async fn read_foreign_ports(shared: Arc<EdgeState>) -> Option<ForeignPorts> {
    let task = tokio::task::spawn_blocking(move || ForeignPorts {
        tcp: shared.ports.others(Transport::Tcp),
        udp: shared.ports.others(Transport::Udp),
    });
    task.await.ok()
}

/// Builds a lease that describes the current state of this edge.
fn current_lease(shared: &EdgeState, foreign_ports: &ForeignPorts) -> Lease {
    // Read the generation before the open connections. A connection that is just being opened then either delays the
    // acknowledgement or is counted, and is never missed.
    let generation = shared.active.acknowledged();

    let (plain_address, plain_error) = match shared.http_listener.lock().clone() {
        Some(Ok(address)) => (Some(address), None),
        Some(Err(error)) => (None, Some(error.to_string())),
        None => (None, None),
    };
    let http = HttpListeners {
        tls: shared.tls_address,
        plain: plain_address.or(shared.config.listen_http),
        plain_error,
        certificate_error: shared.certificates.error(),
        public: crate::public_addresses::public(&shared.config),
        trusted_proxies: shared.config.trusted_proxies.clone(),
    };

    let mut own = shared.ports.own.clone();
    if let Some(address) = plain_address {
        own.insert(address.port());
    }

    Lease {
        role: NodeRole::Edge,
        generation,
        held: Some(shared.active.table().name.clone()),
        pressure: None,
        running: Vec::new(),
        asleep: Default::default(),
        wakes: Default::default(),
        usage: Default::default(),
        unapplied_caps: Vec::new(),
        notes: BTreeMap::new(),
        draining: shared.active.draining(),
        draining_requests: shared.active.draining_requests(),
        ports: Listening {
            own,
            others: foreign_ports.tcp.clone(),
            others_udp: foreign_ports.udp.clone(),
            http: Some(http),
            certified: BTreeSet::new(),
            addresses: holdfast_os::host_addresses(),
        },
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
