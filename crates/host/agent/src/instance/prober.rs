//! Probes a running instance and reports changes of its health.

mod waking;
mod wrong_port;

use crate::{
    instance::{status::InstanceStatus, subsystems::Subsystems},
    metrics::add_one,
    probe::{
        HealthTracker, PROBE_NOT_READY_REPORT_DELAY, ProbeEffect,
        http::{self, HttpProbeError, Request},
        protocol::{self, Protocol},
        tls::{self, TlsError},
    },
    runtime::{Exec, Exit, InstanceAddresses, PortError, Ports, Transport, timed_command},
};
use holdfast_agent_host::{command::detail, tenant::Tenant};
use holdfast_types::{
    Backoff, DurationMs, InstanceId, InstanceNote, Name, NoteKind,
    manifest::{Health, HealthKind, HttpVersion, ProxyProtocol, RouteMode, Scheme},
    plan::{Change, InstanceSpec, Reason, RoutedPort},
    proxy_header,
};
use parking_lot::Mutex;
use std::{collections::BTreeSet, io, net::SocketAddr, time::Duration};
use tokio::{
    io::AsyncWriteExt,
    net::TcpStream,
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};

/// How long a port may take to show that it speaks a protocol.
const ROUTE_CHECK_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// Ports that are translated to IPv4 without being declared: at most so many, and none that a client's socket may have.
const UNDECLARED_PORTS_MAX: usize = 16;
const FIRST_EPHEMERAL_PORT: u16 = 32768;
/// The interval for checking whether a ready instance has opened the rest of its ports.
const LATE_PORT_INTERVAL: DurationMs = DurationMs::from_secs(1);
/// The interval for rechecking a port that did not speak its route's protocol.
const ROUTE_CHECK_INTERVAL: DurationMs = DurationMs::from_secs(60);
/// The interval for rechecking a port doubles, up to this.
const ROUTE_CHECK_INTERVAL_MAX: DurationMs = DurationMs::from_secs(3600);
/// The minimum interval for checking whether a new instance listens. It grows with the startup time.
const PROBE_LISTEN_MIN_INTERVAL: DurationMs = DurationMs::from_ms(5);
/// How long an app gets to open its IPv6 socket after its IPv4 socket, before the port is translated.
const SECOND_SOCKET_WAIT: DurationMs = DurationMs::from_ms(50);
/// Translated ports are checked for IPv6 sockets after [`SECOND_SOCKET_WAIT`], and ever more rarely up to this interval.
const TRANSLATION_CHECK_INTERVAL_MAX: DurationMs = DurationMs::from_secs(30);
/// Healthy instances are probed at the ticks of this period.
const PROBE_TICK: DurationMs = DurationMs::from_ms(500);

/// Why an instance does not count as healthy.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    /// The sockets of the instance cannot be listed.
    #[error("its ports cannot be read: {error}")]
    ListPorts { error: io::Error },
    /// Others cannot connect to a port that must be open.
    #[error(transparent)]
    Port(#[from] PortError),
    /// The firewall cannot make the app's IPv4 ports available on IPv6.
    #[error("IPv6 cannot be translated for its IPv4-only ports: {error}; let the app listen on [::]")]
    Translate { error: io::Error },
    /// The probe names no port of the instance.
    #[error("the probe has no port")]
    NoPort,
    /// The connection to the app has failed.
    #[error("connect to {target}: {error}")]
    Connect { target: SocketAddr, error: io::Error },
    /// The app has not answered in time.
    #[error("{target}: no answer within {limit:?}")]
    TimedOut { target: SocketAddr, limit: Duration },
    /// The TLS handshake has failed.
    #[error("{target}: {error}")]
    Tls { target: SocketAddr, error: TlsError },
    /// The app has not answered the request with an expected status.
    #[error(transparent)]
    Http(#[from] HttpProbeError),
    /// The secrets in the probe's command cannot be filled in.
    #[error("{detail}")]
    Secrets { detail: String },
    /// The probe's command has failed. `detail` quotes its output, with the secrets redacted.
    #[error("{detail}")]
    Command { detail: String },
}

/// The ports of an instance that are translated to IPv4.
struct Translated {
    /// None before the first decision.
    ports: Option<BTreeSet<u16>>,
    /// When they were decided.
    since: Instant,
    /// When they were last compared with the app's sockets.
    checked: Instant,
}

impl Translated {
    /// The state before the first decision.
    fn undecided() -> Self {
        let now = Instant::now();
        Self { ports: None, since: now, checked: now }
    }

    /// The state right after the decision to translate `ports`.
    fn decided(ports: BTreeSet<u16>) -> Self {
        Self { ports: Some(ports), ..Self::undecided() }
    }

    /// When to look for IPv6 sockets next; never while no port is translated.
    fn next_check(&self) -> Option<Instant> {
        let age = self.checked.duration_since(self.since);
        let pause = age.clamp(SECOND_SOCKET_WAIT.into(), TRANSLATION_CHECK_INTERVAL_MAX.into());
        self.ports.as_ref().is_some_and(|ports| !ports.is_empty()).then_some(self.checked + pause)
    }
}

/// A route whose port has not shown yet that it speaks the route's protocol.
struct UnprovenRoute<'a> {
    host: &'a str,
    port: u16,
    routed: &'a RoutedPort,
    protocol: Protocol,
}

/// What the sockets of an instance need at one moment.
struct OpenPorts {
    /// The ports that need a translation.
    ipv4_only: BTreeSet<u16>,
    /// Whether all declared and routed ports are open.
    has_all_ports: bool,
}

/// The moment from which an instance is probed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Since {
    Start,
    /// The instance was ready when it was adopted.
    Ready,
    /// The instance wakes. Its TCP ports from before it slept may be known.
    Wake {
        ports_before: Option<BTreeSet<u16>>,
    },
}

/// The prober of one run of an instance.
pub(crate) struct Prober<'a> {
    pub(crate) shared: &'a Subsystems,
    pub(crate) id: InstanceId,
    status: &'a Mutex<InstanceStatus>,
    pub(crate) spec: &'a InstanceSpec,
    own: InstanceAddresses,
    started: Instant,
}

impl<'a> Prober<'a> {
    pub(crate) fn of(
        shared: &'a Subsystems,
        id: InstanceId,
        spec: &'a InstanceSpec,
        status: &'a Mutex<InstanceStatus>,
    ) -> Self {
        let own = InstanceAddresses {
            ipv6: spec.address,
            ipv4: shared.network.addresses.of(id).map(|endpoint| endpoint.address),
        };
        Self { shared, id, status, spec, own, started: Instant::now() }
    }

    /// Probes until the instance has to be killed, and returns the reason. Once it is ready its routes are checked too.
    pub(crate) async fn run(&self, since: &Since, report: impl Fn(Change)) -> Exit {
        let ready = Notify::new();
        if *since == Since::Ready {
            ready.notify_one();
        }

        let routes = async {
            ready.notified().await;
            self.check_routes().await;
            std::future::pending().await
        };
        let evidence = Mutex::new(wrong_port::Evidence::default());
        let sockets = async {
            if *since == Since::Start {
                self.watch_for_wrong_port(&evidence).await;
            }
            std::future::pending().await
        };

        let probes = self.probe(since, |change| {
            if change == Change::Ready {
                evidence.lock().was_ready = true;
                ready.notify_one();
            }
            report(change);
        });
        let exit = tokio::select! {
            exit = probes => exit,
            never = routes => never,
            never = sockets => never,
        };

        // The grace period is over, so a finding that has waited for its end counts now.
        if exit.reason == Reason::HealthTimeout {
            self.status.lock().wrong_port = evidence.lock().finding;
        }
        exit
    }

    /// Checks repeatedly that each routed port speaks the protocol that its route needs, until all of them do. Each
    /// mismatch becomes a note in the status, because an app can be healthy while its clients get no answer.
    async fn check_routes(&self) {
        let mut unproven = self.routes_to_prove();

        // Check less and less often, because the app may log each attempt.
        let mut backoff = Backoff::new(ROUTE_CHECK_INTERVAL, ROUTE_CHECK_INTERVAL_MAX);
        let mut is_first_check = true;
        loop {
            let mut notes: Vec<InstanceNote> = self
                .spec
                .routed
                .iter()
                .filter_map(|(name, routed)| self.closed_port_note(name, routed))
                .collect();
            for route in std::mem::take(&mut unproven) {
                let UnprovenRoute { host, port, routed, protocol: needed } = route;

                // At first, try only the most likely protocol, because the app may log each wrong guess.
                let candidates = needed.candidates(port);
                let to_try = if is_first_check { &candidates[..1] } else { candidates };
                let spoken = self.protocol_of(port, routed, to_try).await;
                if spoken != Some(needed) {
                    let text = detail(&protocol::mismatch(host, port, needed, spoken));
                    notes.push(InstanceNote::new(NoteKind::WrongProtocol { host: host.to_owned() }, text));
                    unproven.push(route);
                }
            }

            // Hide the notes of the first check, because the app may not have opened all of its ports yet.
            let are_all_proven = notes.is_empty();
            if !is_first_check {
                self.status.lock().wrong_routes = notes;
            }
            if are_all_proven {
                return;
            }

            let pause =
                if is_first_check { PROBE_NOT_READY_REPORT_DELAY.into() } else { backoff.next_wait() };
            is_first_check = false;
            sleep(pause).await;
        }
    }

    /// The TLS and HTTP routes of the instance, without those whose protocol the health probe proves anyway.
    fn routes_to_prove(&self) -> Vec<UnprovenRoute<'a>> {
        let mut routes = Vec::new();
        for (name, routed) in &self.spec.routed {
            let Some(port) = self.port(name) else { continue };
            if let Some(host) = &routed.host {
                routes.push(UnprovenRoute { host: host.as_str(), port, routed, protocol: Protocol::Tls });
            }

            let has_http_probe = self.probed_port().is_some_and(|(health, probed)| {
                health.kind == HealthKind::Http && health.scheme == Scheme::Http && probed == port
            });
            if let Some((host, version)) = &routed.http
                && !has_http_probe
            {
                routes.push(UnprovenRoute {
                    host: host.as_str(),
                    port,
                    routed,
                    protocol: Protocol::Http(*version),
                });
            }
        }
        routes
    }

    /// The note for a TCP or UDP route to a port that is not open.
    fn closed_port_note(&self, name: &Name, routed: &RoutedPort) -> Option<InstanceNote> {
        let (mode, transport) = match routed {
            RoutedPort { udp: true, .. } => (RouteMode::Udp, Transport::Udp),
            RoutedPort { host: None, http: None, .. } => (RouteMode::Tcp, Transport::Tcp),
            RoutedPort { .. } => return None,
        };
        let why = self.ports(transport).ok()?.address_of(self.port(name)?).err()?;
        let protocol = if mode == RouteMode::Udp { "udp" } else { "tcp" };
        let text =
            format!("the {protocol} route to port {name} is closed, so its clients get no answer: {why}");
        Some(InstanceNote::new(NoteKind::PortClosed { mode, port: name.clone() }, detail(&text)))
    }

    /// The first of these protocols that a port speaks.
    async fn protocol_of(&self, port: u16, routed: &RoutedPort, tried: &[Protocol]) -> Option<Protocol> {
        for protocol in tried {
            let answer = timeout(ROUTE_CHECK_TIMEOUT.into(), self.speaks(port, routed, *protocol)).await;
            if answer == Ok(Some(true)) {
                return Some(protocol.of_route());
            }
        }
        None
    }

    /// Returns whether the app speaks the protocol `tried` on `port`, or `None` if the connection fails. For TLS, this
    /// also records the names in the app's certificate.
    async fn speaks(&self, port: u16, routed: &RoutedPort, tried: Protocol) -> Option<bool> {
        let target = self.tcp_ports().ok()?.address_of(port).ok()?;
        let mut stream = self.connect(target, Some(routed)).await.ok()?;
        let host = host_of(routed)?;
        match tried {
            Protocol::Http(version) => return protocol::speaks_http(stream, version, &host).await.ok(),
            Protocol::WebSocket(subprotocol) => {
                return protocol::speaks_websocket(stream, subprotocol, &host).await.ok();
            }
            Protocol::PostgresTls => {
                let accepts_tls = protocol::starts_postgres_tls(&mut stream).await.ok()?;
                if !accepts_tls {
                    return Some(false);
                }
            }
            Protocol::Tls => {}
        }

        let mut stream = match tls::handshake(stream, &host).await {
            Ok(stream) => stream,
            // An app that refuses this client's handshake still speaks TLS.
            Err(error) => return Some(matches!(error, TlsError::Refused(_))),
        };

        // Record the other names in the certificate, because browsers reuse a connection for those names. PostgreSQL's
        // clients do not, so its certificates are skipped.
        if tried == Protocol::Tls {
            let other_names = tls::certified_names(&stream).into_iter().filter(|name| name.as_str() != host);
            self.status.lock().certified.extend(other_names);
        }
        let _ = stream.shutdown().await;
        Some(true)
    }

    /// Probes the instance, and calls `report` when its readiness changes. Returns only if it must be killed.
    ///
    /// Edges connect over IPv6, so this also sets up a translation for each port that the app opens only on IPv4.
    async fn probe(&self, since: &Since, report: impl Fn(Change)) -> Exit {
        let was_ready = *since == Since::Ready;
        let mut translated = Translated::undecided();
        if let Since::Wake { ports_before } = since {
            self.wake(ports_before.as_ref(), &mut translated).await;
        }

        if self.spec.health.is_none() && self.spec.ports.is_empty() {
            self.watch_without_probe(since, &mut translated, report).await;
            return std::future::pending().await;
        }

        let mut tracker = HealthTracker::new(self.spec.health.as_ref(), was_ready, Instant::now());
        if matches!(since, Since::Wake { .. }) {
            tracker.probe_more_often();
        }

        let mut next_probe = Instant::now();
        let mut has_all_ports = false;
        let mut last_good_address = None;
        loop {
            // Wait until the next probe is due. `wait_for_probe` returns earlier if the app opens the probed port.
            if has_all_ports {
                self.check_translations_until(self.align_to_tick(next_probe), &mut translated).await;
            } else {
                self.wait_for_probe(next_probe).await;
            }

            let mut health = self.probe_once(&mut last_good_address).await;
            if health.is_err() {
                has_all_ports = false;

                // The probe may call the app by name, over IPv6. Such a probe fails until the ports are translated.
                let is_untranslated = translated.ports.is_none();
                if is_untranslated && self.has_opened_ports() {
                    let _ = self.translate(&mut translated).await;
                }
            } else if !has_all_ports {
                // Translate the newly opened ports after each success, until all ports are open.
                match self.translate(&mut translated).await {
                    Ok(are_all_open) => has_all_ports = are_all_open,
                    Err(why) => {
                        tracing::warn!(instance = %self.id, "{why}");
                        // An instance that was ready before the agent restarted stays ready.
                        if was_ready {
                            has_all_ports = true;
                        } else {
                            health = Err(why);
                        }
                    }
                }
            }

            let effect = match health {
                Ok(()) => tracker.record_success(Instant::now()),
                Err(why) => {
                    add_one(&self.shared.counts.probe_failures);
                    tracker.record_failure(detail(&why.to_string()), Instant::now())
                }
            };
            match effect {
                ProbeEffect::Same => {}
                ProbeEffect::Report(change) => report(change),
                ProbeEffect::Kill(exit) => return exit,
            }
            let now = Instant::now();
            next_probe = now + tracker.pause(now);
        }
    }

    /// Reports an instance with neither a probe nor declared ports as ready, and keeps its translations up to date.
    async fn watch_without_probe(&self, since: &Since, translated: &mut Translated, report: impl Fn(Change)) {
        if *since == Since::Start
            && let Some(stable) = self.spec.stable
        {
            sleep(stable.into()).await;
        }
        let mut has_all_ports = self.translate(translated).await;
        report(Change::Ready);

        // Readiness does not wait for a port that only a route names.
        while matches!(has_all_ports, Ok(false)) {
            sleep(LATE_PORT_INTERVAL.into()).await;
            has_all_ports = self.translate(translated).await;
        }
        if let Err(why) = has_all_ports {
            tracing::warn!(instance = %self.id, "{why}");
        }

        while let Some(due) = translated.next_check() {
            sleep_until(due).await;
            self.check_translations(translated).await;
        }
    }

    /// Sleeps until `end`, and does the checks of translations that are due before.
    async fn check_translations_until(&self, end: Instant, translated: &mut Translated) {
        while let Some(next_check) = translated.next_check() {
            let due = self.align_to_tick(next_check);
            if due >= end {
                break;
            }
            sleep_until(due).await;
            self.check_translations(translated).await;
        }
        sleep_until(end).await;
    }

    /// Waits until the next probe is due. Returns early at the moment when the app opens the ports of the probe.
    async fn wait_for_probe(&self, until: Instant) {
        while Instant::now() < until {
            if self.is_probe_port_open() {
                return sleep_until(until).await;
            }
            let pause = (self.started.elapsed() / 100).max(PROBE_LISTEN_MIN_INTERVAL.into());
            sleep_until(until.min(Instant::now() + pause)).await;
            if self.is_probe_port_open() {
                return;
            }
        }
    }

    fn is_probe_port_open(&self) -> bool {
        match self.probed_port() {
            Some((_, port)) => self.tcp_ports().is_ok_and(|ports| ports.address_of(port).is_ok()),
            None => self.spec.health.is_some() || self.check_declared_ports().is_ok(),
        }
    }

    /// Moves a regular probe forward to a tick, so that one wake of the agent serves many instances. Later probes then
    /// keep their interval. Commands are not moved, because they cost too much to run many at once.
    fn align_to_tick(&self, due: Instant) -> Instant {
        let may_move = self.spec.health.as_ref().is_none_or(|health| {
            health.kind != HealthKind::Exec && health.interval.as_ms().is_multiple_of(PROBE_TICK.as_ms())
        });
        let tick = holdfast_os::tick_before(due, PROBE_TICK.into());
        let is_far = tick > Instant::now() + PROBE_TICK.into();
        if is_far && may_move { tick } else { due }
    }

    /// A port by its name. One that only the image exposes is named by its number.
    fn port(&self, name: &Name) -> Option<u16> {
        self.spec.ports.get(name).copied().or_else(|| name.as_str().parse().ok())
    }

    fn probed_port(&self) -> Option<(&Health, u16)> {
        let health = self.spec.health.as_ref()?;
        let port = self.spec.ports.get(health.port.as_ref()?)?;
        Some((health, *port))
    }

    fn tcp_ports(&self) -> Result<Ports, ProbeError> {
        self.ports(Transport::Tcp)
    }

    fn ports(&self, transport: Transport) -> Result<Ports, ProbeError> {
        let ports = self.shared.runtime.listening(self.id, self.own, transport);
        ports.map_err(|error| ProbeError::ListPorts { error })
    }

    /// Whether the app listens on TCP, and on all declared ports.
    fn has_opened_ports(&self) -> bool {
        self.tcp_ports().is_ok_and(|ports| {
            ports.open().next().is_some()
                && self.spec.ports.values().all(|port| ports.address_of(*port).is_ok())
        })
    }

    /// Checks that all declared ports are open.
    fn check_declared_ports(&self) -> Result<(), ProbeError> {
        // Listing UDP sockets costs more, and few apps have any.
        self.check_declared_ports_on(Transport::Tcp)
            .or_else(|_| self.check_declared_ports_on(Transport::TcpAndUdp))
    }

    fn check_declared_ports_on(&self, transport: Transport) -> Result<(), ProbeError> {
        let ports = self.ports(transport)?;
        for port in self.spec.ports.values() {
            ports.address_of(*port)?;
        }
        Ok(())
    }

    /// Makes the open ports available on IPv6, which edges use, unless they are the `translated` ones. Returns whether
    /// all declared and routed ports are open.
    async fn translate(&self, translated: &mut Translated) -> Result<bool, ProbeError> {
        let mut open = self.open_ports()?;
        let has_new_port = match &translated.ports {
            Some(current) => !open.ipv4_only.is_subset(current),
            None => !open.ipv4_only.is_empty(),
        };
        if has_new_port {
            // Many servers open one socket for each family, one right after the other.
            sleep(SECOND_SOCKET_WAIT.into()).await;
            open = self.open_ports()?;
        }

        self.set_translated(translated, open.ipv4_only).await?;
        Ok(open.has_all_ports)
    }

    /// Ends the translation of ports at which the app has opened an IPv6 socket since. Otherwise the moment of the first
    /// look would decide which address the app sees its clients come from. Connections that are open go on.
    async fn check_translations(&self, translated: &mut Translated) {
        translated.checked = Instant::now();
        let Ok(tcp) = self.tcp_ports() else { return };
        let ports = translated.ports.iter().flatten().copied();
        if tcp.by_ipv4_only(ports.clone()).into_iter().eq(ports.clone()) {
            return;
        }
        let Ok(udp) = self.ports(Transport::Udp) else { return };
        let wanted: BTreeSet<u16> = ports.filter(|port| !tcp.has_gained_ipv6(&udp, *port)).collect();
        if let Err(why) = self.set_translated(translated, wanted).await {
            tracing::warn!(instance = %self.id, "{why}");
        }
    }

    async fn set_translated(
        &self,
        translated: &mut Translated,
        wanted: BTreeSet<u16>,
    ) -> Result<(), ProbeError> {
        if translated.ports.as_ref() != Some(&wanted) {
            let done = self.shared.network.translate(self.id, self.spec.address, &wanted).await;
            done.map_err(|error| ProbeError::Translate { error })?;
            *translated = Translated::decided(wanted);
        }
        Ok(())
    }

    /// The ports that need a translation now, and whether all declared and routed ports are open.
    fn open_ports(&self) -> Result<OpenPorts, ProbeError> {
        let routed = self.spec.routed.keys().filter_map(|name| self.port(name));
        let ports = self.ports(Transport::TcpAndUdp)?;
        let declared = self.spec.ports.values().copied().chain(routed);
        let others = ports.open().filter(|port| *port < FIRST_EPHEMERAL_PORT).take(UNDECLARED_PORTS_MAX);
        let mut wanted = ports.by_ipv4_only(declared.clone().chain(others));

        // One number may be open for TCP and UDP in different families, and at different times.
        let udp_routes = self.spec.routed.iter().filter(|(_, routed)| routed.udp);
        let udp: Vec<u16> = udp_routes.filter_map(|(name, _)| self.port(name)).collect();
        let mut has_udp = true;
        if !udp.is_empty() {
            let datagrams = self.ports(Transport::Udp)?;
            has_udp = udp.iter().all(|port| datagrams.address_of(*port).is_ok());
            wanted.extend(datagrams.by_ipv4_only(udp.iter().copied()));
            wanted.extend(self.tcp_ports()?.by_ipv4_only(udp));
        }

        let has_all_ports = has_udp && declared.into_iter().all(|port| ports.address_of(port).is_ok());
        Ok(OpenPorts { ipv4_only: wanted, has_all_ports })
    }

    /// Runs the probe once, with its timeout. `last_good_address` remembers where the app last answered, which saves
    /// listing its open ports for each probe.
    async fn probe_once(&self, last_good_address: &mut Option<SocketAddr>) -> Result<(), ProbeError> {
        let Some(health) = &self.spec.health else { return self.check_declared_ports() };
        if health.kind == HealthKind::Exec {
            return self.probe_command(health).await;
        }

        let Some((_, port)) = self.probed_port() else { return Err(ProbeError::NoPort) };

        // A TCP probe ignores `last_good_address` and lists the open ports. The list usually saves it from connecting.
        let target = match last_good_address.take() {
            Some(address) if health.kind != HealthKind::Tcp => address,
            _ => {
                let ports = self.tcp_ports()?;
                let address = ports.address_of(port)?;
                if health.kind == HealthKind::Tcp && !ports.has_backlog(port) {
                    // The port is open and no connection is waiting, so the app is healthy. We avoid connecting,
                    // because many servers log empty connections, and some block their sender.
                    return Ok(());
                }
                address
            }
        };

        let limit = Duration::from(health.timeout);
        match timeout(limit, self.probe_port(health, target)).await {
            Ok(result) => result?,
            Err(_) => return Err(ProbeError::TimedOut { target, limit }),
        }
        *last_good_address = Some(target);
        Ok(())
    }

    async fn probe_command(&self, health: &Health) -> Result<(), ProbeError> {
        let Subsystems { secrets, runtime, .. } = self.shared;
        let expanded = secrets.expand(self.id, self.spec, &health.command).await;
        let command = expanded.map_err(|error| ProbeError::Secrets { detail: error.detail })?;

        let tenant = Tenant::of(self.spec);
        let probe = timed_command::run(
            &tenant,
            |streams| runtime.exec(self.id, Exec { name: "exec", command: &command, streams }),
            health.timeout.into(),
        );
        match probe.await {
            Ok(()) => Ok(()),
            Err(error) => {
                let detail = secrets.redact(self.id, self.spec, error.to_string()).await;
                Err(ProbeError::Command { detail })
            }
        }
    }

    /// Connects to `target` and runs the HTTP, TLS or TCP check that `health` describes.
    async fn probe_port(&self, health: &Health, target: SocketAddr) -> Result<(), ProbeError> {
        let routed = health.port.as_ref().and_then(|port| self.spec.routed.get(port));
        let stream = self.connect(target, routed).await?;

        let address = target.to_string();
        let route_host = routed.and_then(host_of);
        let is_http2 = routed.is_some_and(|port| matches!(port.http, Some((_, HttpVersion::Http2))));
        let host = health.host.as_deref().or(route_host.as_deref()).unwrap_or(&address);
        let request = Request {
            path: health.path.as_deref().unwrap_or("/"),
            host,
            is_host_declared: health.host.is_some(),
            headers: &health.headers,
            expected: &health.status,
            is_proxied: routed.is_some_and(|port| port.proxy_protocol != ProxyProtocol::Off),
        };

        match (health.kind, health.scheme) {
            (HealthKind::Http, Scheme::Http) if is_http2 => http::get_http2(stream, request).await?,
            (HealthKind::Http, Scheme::Http) => http::get(stream, request).await?,
            (HealthKind::Http, Scheme::Https) => {
                let stream = start_tls(stream, host, target).await?;
                http::get(stream, request).await?;
            }
            (HealthKind::Tls, _) => {
                let mut stream = start_tls(stream, host, target).await?;
                // Servers log an error if a TLS connection is not closed correctly.
                let _ = stream.shutdown().await;
            }
            // The connection above was the whole check.
            (HealthKind::Tcp | HealthKind::Exec | HealthKind::None, _) => {}
        }
        Ok(())
    }

    /// Connects from the instance's own address, and sends the PROXY header of its route like an edge.
    async fn connect(
        &self,
        target: SocketAddr,
        routed: Option<&RoutedPort>,
    ) -> Result<TcpStream, ProbeError> {
        self.try_connect(target, routed).await.map_err(|error| ProbeError::Connect { target, error })
    }

    async fn try_connect(&self, target: SocketAddr, routed: Option<&RoutedPort>) -> io::Result<TcpStream> {
        let mut stream = self.shared.runtime.connect(self.id, target).await?;
        let from = SocketAddr::new(target.ip(), stream.local_addr()?.port());

        // The header has addresses, because some servers refuse the LOCAL command.
        let header = match routed.map_or(ProxyProtocol::Off, |port| port.proxy_protocol) {
            ProxyProtocol::Off => return Ok(stream),
            ProxyProtocol::V1 => proxy_header::header_v1(from, target),
            ProxyProtocol::V2 => proxy_header::header(from, target),
        };
        stream.write_all(&header).await?;
        Ok(stream)
    }
}

async fn start_tls(
    stream: TcpStream,
    host: &str,
    target: SocketAddr,
) -> Result<tokio_rustls::client::TlsStream<TcpStream>, ProbeError> {
    tls::handshake(stream, host).await.map_err(|error| ProbeError::Tls { target, error })
}

/// A name that clients of a route to this port ask for.
fn host_of(routed: &RoutedPort) -> Option<String> {
    let http = routed.http.as_ref().map(|(host, _)| host.as_str().replacen('*', "holdfast-probe", 1));
    routed.host.as_ref().map(ToString::to_string).or(http)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn translated_ports_are_checked_soon_and_for_ever() {
        assert_eq!(Translated::decided(BTreeSet::new()).next_check(), None);
        let mut translated = Translated::decided([5432].into());
        assert_eq!(translated.next_check(), Some(translated.since + Duration::from(SECOND_SOCKET_WAIT)));
        translated.checked += Duration::from_secs(86_400);
        let pause = Duration::from(TRANSLATION_CHECK_INTERVAL_MAX);
        assert_eq!(translated.next_check(), Some(translated.checked + pause));
    }
}
