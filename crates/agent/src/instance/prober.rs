//! Probes a running instance and reports changes of its health.

mod waking;

use crate::{
    instance::{status::InstanceStatus, subsystems::Subsystems},
    metrics::add_one,
    probe::{
        HealthTracker, PROBE_NOT_READY_REPORT_DELAY, Verdict,
        http::{self, Request},
        protocol::{self, Protocol},
        tls,
    },
    runtime::{Exec, Exit, InstanceAddresses, Ports, Transport, timed_command},
};
use holdfast_agent_host::{command::detail, tenant::Tenant};
use holdfast_types::{
    Backoff, DurationMs, InstanceId, InstanceNote, Name, NoteKind,
    manifest::{Health, HealthKind, HttpVersion, ProxyProtocol, RouteMode, Scheme},
    plan::{Change, InstanceSpec, RoutedPort},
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
    fn now(ports: Option<BTreeSet<u16>>) -> Self {
        let now = Instant::now();
        Self { ports, since: now, checked: now }
    }

    /// When to look for IPv6 sockets next; never while no port is translated.
    fn next_check(&self) -> Option<Instant> {
        let age = self.checked.duration_since(self.since);
        let pause = age.clamp(SECOND_SOCKET_WAIT.into(), TRANSLATION_CHECK_INTERVAL_MAX.into());
        self.ports.as_ref().is_some_and(|ports| !ports.is_empty()).then_some(self.checked + pause)
    }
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
        let is_ready = Notify::new();
        let report = |change: Change| {
            if change == Change::Ready {
                is_ready.notify_one();
            }
            report(change);
        };
        if *since == Since::Ready {
            is_ready.notify_one();
        }
        let routes = async {
            is_ready.notified().await;
            self.check_routes().await;
            std::future::pending().await
        };
        tokio::select! {
            exit = self.probe(since, report) => exit,
            never = routes => never,
        }
    }

    /// Checks whether the ports of routes speak what the routes need, until all do. Otherwise the status has a note,
    /// because such an app can be healthy while its clients get no answer.
    async fn check_routes(&self) {
        let mut unproven = Vec::new();
        for (name, routed) in &self.spec.routed {
            let Some(port) = self.port(name) else { continue };
            unproven.extend(routed.host.as_ref().map(|host| (host.as_str(), port, routed, Protocol::Tls)));
            let is_probed = self.probed_port().is_some_and(|(health, probed)| {
                (health.kind, health.scheme, probed) == (HealthKind::Http, Scheme::Http, port)
            });
            let http = routed.http.as_ref().filter(|_| !is_probed);
            unproven
                .extend(http.map(|(host, version)| (host.as_str(), port, routed, Protocol::Http(*version))));
        }
        // The app may not have opened a port yet at the first check. Later ones get rare: the app may log each.
        let mut backoff = Backoff::new(ROUTE_CHECK_INTERVAL, ROUTE_CHECK_INTERVAL_MAX);
        let pauses = std::iter::repeat_with(move || backoff.next_wait());
        for (round, pause) in std::iter::once(PROBE_NOT_READY_REPORT_DELAY.into()).chain(pauses).enumerate() {
            let mut notes: Vec<InstanceNote> =
                self.spec.routed.iter().filter_map(|(name, routed)| self.closed_port(name, routed)).collect();
            for route @ (host, port, routed, needed) in std::mem::take(&mut unproven) {
                let tried = needed.candidates(port);
                let found =
                    self.protocol_of(port, routed, if round == 0 { &tried[..1] } else { tried }).await;
                if found != Some(needed) {
                    let text = detail(&protocol::mismatch(host, port, needed, found));
                    notes.push(InstanceNote::new(NoteKind::WrongProtocol { host: host.to_owned() }, text));
                    unproven.push(route);
                }
            }
            let is_proven = notes.is_empty();
            if round > 0 {
                self.status.lock().wrong_routes = notes;
            }
            if is_proven {
                return;
            }
            sleep(pause).await;
        }
    }

    /// The note for a TCP or UDP route to a port that is not open.
    fn closed_port(&self, name: &Name, routed: &RoutedPort) -> Option<InstanceNote> {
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
        for one in tried {
            if timeout(ROUTE_CHECK_TIMEOUT.into(), self.speaks(port, routed, *one)).await == Ok(Some(true)) {
                return Some(one.of_route());
            }
        }
        None
    }

    /// Tries one protocol, and notes the names in the app's certificate. `None` if the connection fails.
    async fn speaks(&self, port: u16, routed: &RoutedPort, tried: Protocol) -> Option<bool> {
        let target = self.tcp_ports().ok()?.address_of(port).ok()?;
        let mut stream = self.connect(target, Some(routed)).await.ok()?;
        let host = host_of(routed)?;
        match tried {
            Protocol::Http(version) => return protocol::speaks_http(stream, version, &host).await.ok(),
            Protocol::WebSocket(subprotocol) => {
                return protocol::speaks_websocket(stream, subprotocol, &host).await.ok();
            }
            Protocol::PostgresTls if !protocol::starts_postgres_tls(&mut stream).await.ok()? => {
                return Some(false);
            }
            Protocol::PostgresTls | Protocol::Tls => {}
        }
        let mut stream = match tls::handshake(stream, &host).await {
            Ok(stream) => stream,
            // The app may use TLS, but refuse this client.
            Err(error) => return Some(matches!(error, tls::TlsError::Refused(_))),
        };
        // Only browsers use a connection for other hosts.
        if tried == Protocol::Tls {
            let others = tls::certified_names(&stream).into_iter().filter(|name| name.as_str() != host);
            self.status.lock().certified.extend(others);
        }
        let _ = stream.shutdown().await;
        Some(true)
    }

    async fn probe(&self, since: &Since, report: impl Fn(Change)) -> Exit {
        let was_ready = *since == Since::Ready;
        let mut translated = Translated::now(None);
        if let Since::Wake { ports_before } = since {
            self.wake(ports_before.as_ref(), &mut translated).await;
        }
        let has_ports = !self.spec.ports.is_empty();
        if self.spec.health.is_none() && !has_ports {
            if let (Some(stable), Since::Start) = (self.spec.stable, since) {
                sleep(stable.into()).await;
            }
            let mut result = self.translate(&mut translated).await;
            report(Change::Ready);
            // Readiness does not wait for a port that only a route names.
            while result == Ok(false) {
                sleep(LATE_PORT_INTERVAL.into()).await;
                result = self.translate(&mut translated).await;
            }
            if let Err(why) = result {
                tracing::warn!(instance = %self.id, "{why}");
            }
            while let Some(due) = translated.next_check() {
                sleep_until(due).await;
                self.check_translations(&mut translated).await;
            }
            return std::future::pending().await;
        }
        let mut tracker = HealthTracker::new(self.spec.health.as_ref(), was_ready, Instant::now());
        if matches!(since, Since::Wake { .. }) {
            tracker.hurry();
        }
        let mut next = Instant::now();
        let mut has_all_ports = false;
        // The address at which the last probe succeeded.
        let mut answered = None;
        loop {
            if has_all_ports {
                next = self.on_tick(next);
                while let Some(due) =
                    translated.next_check().map(|due| self.on_tick(due)).filter(|due| *due < next)
                {
                    sleep_until(due).await;
                    self.check_translations(&mut translated).await;
                }
                sleep_until(next).await
            } else {
                self.wait(next).await
            }
            let result = match self.probe_once(&mut answered).await {
                Ok(()) if !has_all_ports => self.translate(&mut translated).await.or_else(|why| {
                    tracing::warn!(instance = %self.id, "{why}");
                    // An instance that was ready before it was adopted stays ready.
                    if was_ready { Ok(true) } else { Err(why) }
                }),
                // The check may call the name of its own process over IPv6.
                Err(why) if translated.ports.is_none() && self.has_opened_ports() => {
                    let _ = self.translate(&mut translated).await;
                    Err(why)
                }
                result => result.map(|()| true),
            };
            has_all_ports = result == Ok(true);
            let result = result.map(drop);
            if result.is_err() {
                add_one(&self.shared.counts.probe_failures);
            }
            match tracker.record(result.map_err(|why| detail(&why)), Instant::now()) {
                Verdict::Same => {}
                Verdict::Report(change) => report(change),
                Verdict::Kill(exit) => return exit,
            }
            let now = Instant::now();
            next = now + tracker.pause(now);
        }
    }

    /// Waits until then, or until the app opens the ports of the probe.
    async fn wait(&self, until: Instant) {
        let is_open = || match self.probed_port() {
            Some((_, port)) => self.tcp_ports().is_ok_and(|ports| ports.address_of(port).is_ok()),
            None => self.spec.health.is_some() || self.listens().is_ok(),
        };
        while Instant::now() < until {
            if is_open() {
                return sleep_until(until).await;
            }
            let pause = (self.started.elapsed() / 100).max(PROBE_LISTEN_MIN_INTERVAL.into());
            sleep_until(until.min(Instant::now() + pause)).await;
            if is_open() {
                return;
            }
        }
    }

    /// Moves a regular probe forward to a tick, so that one wake of the agent serves many instances. Later probes then
    /// keep their interval. Commands are not moved, because they cost too much to run many at once.
    fn on_tick(&self, due: Instant) -> Instant {
        let fits = |health: &Health| {
            health.kind != HealthKind::Exec && health.interval.as_ms().is_multiple_of(PROBE_TICK.as_ms())
        };
        let tick = holdfast_rt::tick_before(due, PROBE_TICK.into());
        let is_far = tick > Instant::now() + PROBE_TICK.into();
        if is_far && self.spec.health.as_ref().is_none_or(fits) { tick } else { due }
    }

    /// A port by its name. One that only the image exposes is named by its number.
    fn port(&self, name: &Name) -> Option<u16> {
        self.spec.ports.get(name).copied().or_else(|| name.as_str().parse().ok())
    }

    fn probed_port(&self) -> Option<(&Health, u16)> {
        let health = self.spec.health.as_ref()?;
        Some((health, *self.spec.ports.get(health.port.as_ref()?)?))
    }

    fn tcp_ports(&self) -> Result<Ports, String> {
        self.ports(Transport::Tcp)
    }

    fn ports(&self, transport: Transport) -> Result<Ports, String> {
        let ports = self.shared.runtime.listening(self.id, self.own, transport);
        ports.map_err(|error| format!("its ports cannot be read: {error}"))
    }

    /// Whether the app listens on TCP, and on all declared ports.
    fn has_opened_ports(&self) -> bool {
        self.tcp_ports().is_ok_and(|ports| {
            ports.open().next().is_some()
                && self.spec.ports.values().all(|port| ports.address_of(*port).is_ok())
        })
    }

    /// Checks that all declared ports are open.
    fn listens(&self) -> Result<(), String> {
        let check = |transport| {
            let ports = self.ports(transport)?;
            self.spec.ports.values().try_for_each(|port| ports.address_of(*port).map(drop))
        };
        // Listing UDP sockets costs more, and few apps have any.
        check(Transport::Tcp).or_else(|_| check(Transport::TcpAndUdp))
    }

    /// Makes the open ports available on IPv6, which edges use, unless they are the `translated` ones. Returns whether
    /// all declared and routed ports are open.
    async fn translate(&self, translated: &mut Translated) -> Result<bool, String> {
        let mut found = self.ipv4_only_ports()?;
        let is_new = |port: &u16| translated.ports.as_ref().is_none_or(|ports| !ports.contains(port));
        if found.0.iter().any(is_new) {
            // Many servers open one socket for each family, one right after the other.
            sleep(SECOND_SOCKET_WAIT.into()).await;
            found = self.ipv4_only_ports()?;
        }
        let (wanted, has_all_ports) = found;
        self.set_translated(translated, wanted).await?;
        Ok(has_all_ports)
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

    async fn set_translated(&self, translated: &mut Translated, wanted: BTreeSet<u16>) -> Result<(), String> {
        if translated.ports.as_ref() != Some(&wanted) {
            let done = self.shared.network.translate(self.id, self.spec.address, &wanted).await;
            done.map_err(|error| {
                format!(
                    "IPv6 cannot be translated for its IPv4-only ports: {error}; let the app listen on [::]"
                )
            })?;
            *translated = Translated::now(Some(wanted));
        }
        Ok(())
    }

    /// The ports that need a translation now, and whether all declared and routed ports are open.
    fn ipv4_only_ports(&self) -> Result<(BTreeSet<u16>, bool), String> {
        let routed = self.spec.routed.keys().filter_map(|name| self.port(name));
        let ports = self.ports(Transport::TcpAndUdp)?;
        let declared = self.spec.ports.values().copied().chain(routed);
        let others = ports.open().filter(|port| *port < FIRST_EPHEMERAL_PORT).take(UNDECLARED_PORTS_MAX);
        let mut wanted = ports.by_ipv4_only(declared.clone().chain(others));
        // One number may be open for TCP and UDP in different families, and at different times.
        let udp: Vec<u16> = self
            .spec
            .routed
            .iter()
            .filter(|(_, it)| it.udp)
            .filter_map(|(name, _)| self.port(name))
            .collect();
        let mut has_udp = true;
        if !udp.is_empty() {
            let datagrams = self.ports(Transport::Udp)?;
            has_udp = udp.iter().all(|port| datagrams.address_of(*port).is_ok());
            wanted.extend(datagrams.by_ipv4_only(udp.iter().copied()));
            wanted.extend(self.tcp_ports()?.by_ipv4_only(udp));
        }
        let has_all_ports = has_udp && declared.into_iter().all(|port| ports.address_of(port).is_ok());
        Ok((wanted, has_all_ports))
    }

    /// Runs the probe once, with its timeout. The ports are not listed while the app answers at the same address.
    async fn probe_once(&self, answered: &mut Option<SocketAddr>) -> Result<(), String> {
        let Some(health) = &self.spec.health else { return self.listens() };
        let limit = Duration::from(health.timeout);
        if health.kind == HealthKind::Exec {
            let secrets = &self.shared.secrets;
            let command =
                secrets.expand(self.id, self.spec, &health.command).await.map_err(|error| error.detail)?;
            let exec = |streams| Exec { name: "exec", command: &command, streams };
            let start = |streams| self.shared.runtime.exec(self.id, exec(streams));
            let Err(error) = timed_command::run(&Tenant::of(self.spec), start, limit).await else {
                return Ok(());
            };
            return Err(secrets.redact(self.id, self.spec, error).await);
        }
        let Some((_, port)) = self.probed_port() else { return Err("the probe has no port".into()) };
        let target = match answered.take().filter(|_| health.kind != HealthKind::Tcp) {
            Some(target) => target,
            None => {
                let ports = self.tcp_ports()?;
                let target = ports.address_of(port)?;
                if health.kind == HealthKind::Tcp && !ports.has_backlog(port) {
                    // As long as the app accepts its connections, connecting would not tell more. Many servers log
                    // connections without data, and some block such clients.
                    return Ok(());
                }
                target
            }
        };
        let result = timeout(limit, self.probe_port(health, target)).await;
        result.map_err(|_| format!("{target}: no answer within {limit:?}"))??;
        *answered = Some(target);
        Ok(())
    }

    async fn probe_port(&self, health: &Health, target: SocketAddr) -> Result<(), String> {
        let routed = health.port.as_ref().and_then(|port| self.spec.routed.get(port));
        let stream = self.connect(target, routed).await?;
        let address = target.to_string();
        let named = routed.and_then(host_of);
        let is_http2 = routed.is_some_and(|port| matches!(port.http, Some((_, HttpVersion::Http2))));
        let host = health.host.as_deref().or(named.as_deref()).unwrap_or(&address);
        let request = Request {
            path: health.path.as_deref().unwrap_or("/"),
            host,
            is_host_declared: health.host.is_some(),
            headers: &health.headers,
            expected: &health.status,
            is_proxied: routed.is_some_and(|port| port.proxy_protocol != ProxyProtocol::Off),
        };
        let handshake = async |stream| {
            tls::handshake(stream, host).await.map_err(|why| format!("{target}: {}", why.text()))
        };
        match (health.kind, health.scheme) {
            (HealthKind::Http, Scheme::Http) if is_http2 => http::get_http2(stream, request).await,
            (HealthKind::Http, Scheme::Http) => http::get(stream, request).await,
            (HealthKind::Http, Scheme::Https) => http::get(handshake(stream).await?, request).await,
            (HealthKind::Tls, _) => {
                // Servers log an error if a TLS connection is not closed correctly.
                let _ = handshake(stream).await?.shutdown().await;
                Ok(())
            }
            (HealthKind::Tcp | HealthKind::Exec | HealthKind::None, _) => Ok(()),
        }
    }

    /// Connects from the instance's own address, and sends the PROXY header of its route like an edge.
    async fn connect(&self, target: SocketAddr, routed: Option<&RoutedPort>) -> Result<TcpStream, String> {
        let failed = |error: io::Error| format!("connect to {target}: {error}");
        let mut stream = self.shared.runtime.connect(self.id, target).await.map_err(failed)?;
        let from = SocketAddr::new(target.ip(), stream.local_addr().map_err(failed)?.port());
        // With addresses, because some servers refuse the LOCAL command.
        let header = match routed.map_or(ProxyProtocol::Off, |port| port.proxy_protocol) {
            ProxyProtocol::Off => return Ok(stream),
            ProxyProtocol::V1 => proxy_header::header_v1(from, target),
            ProxyProtocol::V2 => proxy_header::header(from, target),
        };
        stream.write_all(&header).await.map_err(failed)?;
        Ok(stream)
    }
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
        assert_eq!(Translated::now(Some(BTreeSet::new())).next_check(), None);
        let mut translated = Translated::now(Some([5432].into()));
        assert_eq!(translated.next_check(), Some(translated.since + Duration::from(SECOND_SOCKET_WAIT)));
        translated.checked += Duration::from_secs(86_400);
        let pause = Duration::from(TRANSLATION_CHECK_INTERVAL_MAX);
        assert_eq!(translated.next_check(), Some(translated.checked + pause));
    }
}
