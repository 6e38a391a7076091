//! The metrics of the edge, for Prometheus.
//!
//! Labels are bounded: results are a closed set; routes and instances are those of the plan, with a
//! bounded number of instances that left it (`METRICS_RETIRED_INSTANCES_MAX`), and of each only so many have
//! lines of their own ([`METRICS_ROUTES_MAX`], [`METRICS_INSTANCES_MAX`]).
//!
//! Only a request with the token gets the series of routes, instances and clients.

use crate::{
    backend::InstanceMetrics,
    connection_labels::Outcome,
    listener,
    meter::{Meter, REFUSALS},
    routing_table::{Route, Table},
    state::EdgeState,
};
use holdfast_os::metrics::{Audience, Page, TokenFile};
use holdfast_types::{InstanceId, RouteId, manifest::RouteMode};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};
use tokio_util::sync::CancellationToken;

/// Routes that have lines of their own in an edge's metrics.
const METRICS_ROUTES_MAX: usize = 1024;
/// Instances that have lines of their own in an edge's metrics, those that left the plan included.
const METRICS_INSTANCES_MAX: usize = 4096;

/// Serves the metrics on an address until `stop`.
pub async fn serve(shared: Arc<EdgeState>, address: SocketAddr, token: TokenFile, stop: CancellationToken) {
    let Some(listener) = listener::bind_with_retries(address, &stop, |_| ()).await else { return };
    if let Ok(bound) = listener.local_addr() {
        // Set once: this task is the only one that binds.
        let _ = shared.metrics_address.set(bound);
    }
    let server = holdfast_os::metrics::serve(listener, token, move |audience| render(&shared, audience));
    stop.run_until_cancelled(server).await;
}

/// Renders the edge's metrics in the Prometheus text format. Only operators see details of routes and instances.
pub fn render(shared: &EdgeState, audience: Audience) -> String {
    let mut page = Page::new("holdfast_edge", None);
    let meter = &shared.meter;

    let accepted = [
        ("tls", read(&meter.accepted_tls)),
        ("tcp", read(&meter.accepted_tcp)),
        ("http", read(&meter.accepted_http)),
    ];
    page.by("accepted_total", "counter", "Connections accepted, by listener.", "listener", accepted);
    let ended = Outcome::ALL.map(|outcome| (outcome.as_str(), meter.count(outcome)));
    page.by("connections_total", "counter", "Closed connections, by result.", "result", ended);

    let table = shared.active.table();
    page.gauge("open_connections", "Connections being served.", shared.slots.used());
    page.gauge("udp_sessions", "Sessions of UDP routes.", shared.udp_sessions.used());
    page.gauge("max_connections", "Limit on open_connections.", shared.config.max_connections);
    page.gauge("http_buffered_bytes", "Disk space that buffered bodies take.", shared.buffer_space.used());
    page.head("crowded_by", "gauge", "The client and environment that lose connections if the edge is full.");
    if let Some((address, env)) = shared.slots.crowded_by()
        && audience == Audience::Operator
    {
        let address = address.to_string();
        let env = env.map(|env| env.to_string()).unwrap_or_default();
        page.line("crowded_by", &[("address", address.as_str()), ("env", env.as_str())], 1);
    }

    page.gauge("plan_generation", "Generation of the active plan.", table.generation);
    page.gauge("plan_routes", "Routes in effect.", table.route_count());
    let help = "Latest plan generation for which no connection uses an older plan.";
    page.gauge("plan_acknowledged_generation", help, shared.active.acknowledged());
    page.counter("plans_total", "Plans applied.", read(&meter.plans));
    page.counter("plans_refused_total", "Plans refused.", read(&meter.plans_refused));
    page.gauge("plan_left_out", "Parts of the active plan that were rejected.", read(&meter.left_out));
    page.gauge("ports_waiting", "Ports of the plan that could not be opened.", read(&meter.ports_waiting));

    page.gauge("control_linked", "Whether the control plane answers.", read(&meter.control_linked));
    let help = "Backend ejections after failed connections.";
    page.counter("backend_ejections_total", help, read(&shared.active.ejections));
    let silent_ms = shared.active.now_ms().saturating_sub(read(&meter.answered_ms));
    let help = "Seconds since the control plane last answered, or since startup if it never did.";
    page.gauge("control_age_seconds", help, silent_ms as f64 / 1000.0);

    let (routes_max, instances_max) = match audience {
        Audience::Operator => (METRICS_ROUTES_MAX, METRICS_INSTANCES_MAX),
        Audience::Anyone => (0, 0),
    };
    write_routes(&mut page, &table, routes_max);
    write_hosts(&mut page, meter, &table);
    write_http(&mut page, shared, &table, routes_max);
    drop(table);
    write_instances(&mut page, shared, instances_max);
    page.into_text()
}

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Relaxed)
}

fn write_routes(page: &mut Page, table: &Table, routes_max: usize) {
    let routes = table.routes();
    let without_backend =
        routes.iter().filter(|route| route.backends.is_empty() && route.rules.redirect_to.is_none()).count();
    page.gauge("routes_without_backend", "Active routes without a backend.", without_backend);
    let left_out = routes.len().saturating_sub(routes_max);
    page.gauge("routes_left_out", "Active routes omitted from the per-route metrics.", left_out);

    let shown = &routes[..routes.len().min(routes_max)];
    let values = per_route(shown, |route| route.backends.len() as u64);
    page.by("route_backends", "gauge", "Backends of a route.", "route", values);

    let help = "Backends of a route that are currently ejected.";
    page.by("route_backends_ejected", "gauge", help, "route", per_route(shown, ejected_backends));

    let help = "Connections proxied to a backend of a route.";
    let values = per_route(shown, |route| route.counters.carried.load(Relaxed));
    page.by("route_connections_total", "counter", help, "route", values);

    let help = "Connections closed because no backend accepted them.";
    let values = per_route(shown, |route| route.counters.closed.load(Relaxed));
    page.by("route_closed_total", "counter", help, "route", values);
}

fn per_route(routes: &[&Route], value: fn(&Route) -> u64) -> impl Iterator<Item = (RouteId, u64)> {
    routes.iter().map(move |route| (route.id, value(route)))
}

fn ejected_backends(route: &Route) -> u64 {
    let targets = route.backends.iter().map(|backend| &backend.target);
    targets.filter(|target| target.is_ejected() || target.host.is_silent()).count() as u64
}

fn write_hosts(page: &mut Page, meter: &Meter, table: &Table) {
    let help = "Times that all backends of a host were ejected, because it did not answer.";
    page.counter("host_ejections_total", help, meter.host_ejections.load(Relaxed));

    let mut remote_hosts = BTreeMap::new();
    for backend in table.routes().into_iter().flat_map(|route| &route.backends) {
        let host = &backend.target.host;
        if host.is_remote() {
            remote_hosts.insert(host.address(), u64::from(host.is_silent()));
        }
    }
    let help = "Whether a remote host with backends is unresponsive, by overlay address.";
    page.by("host_silent", "gauge", help, "address", remote_hosts.into_iter().take(METRICS_INSTANCES_MAX));
}

/// Writes the HTTP metrics: the totals of the edge, and the details of up to `routes_max` routes.
fn write_http(page: &mut Page, shared: &EdgeState, table: &Table, routes_max: usize) {
    page.gauge("certificates", "Hosts that have a certificate.", shared.certificates.count());
    page.counter(
        "access_log_dropped_total",
        "Lines of access logs that were not delivered.",
        shared.access_log.dropped(),
    );
    let compression = &shared.compression;
    page.counter("http_compressed_total", "Responses that were compressed.", read(&compression.compressed));
    let help = "Responses that stayed uncompressed, because the edge was busy.";
    page.counter("http_compression_skipped_total", help, read(&compression.skipped));
    let refused =
        REFUSALS.iter().zip(&shared.meter.refused).map(|(status, count)| (status, count.load(Relaxed)));
    page.by("http_unrouted_total", "counter", "Requests that got no route, by status.", "status", refused);

    let http_routes = table.routes().into_iter().filter(|route| route.matches.mode() == RouteMode::Http);
    let mut routes = Vec::new();
    for route in http_routes.take(routes_max) {
        let id = route.id.to_string();
        let host = route.matches.to_string();
        routes.push((id, host, &route.counters));
    }

    page.head("http_requests_total", "counter", "Requests of an HTTP route, by the class of their status.");
    for (id, host, counters) in &routes {
        for (class, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"].iter().zip(&counters.responses) {
            page.line(
                "http_requests_total",
                &[("route", id), ("host", host), ("class", class)],
                count.load(Relaxed),
            );
        }
    }

    let help = "Requests of an HTTP route that the edge has answered in place of the app, by the reason.";
    page.head("http_edge_answers_total", "counter", help);
    for (id, host, counters) in &routes {
        for (reason, count) in
            [("maintenance", &counters.maintenance_pages), ("asleep", &counters.sleep_answers)]
        {
            page.line(
                "http_edge_answers_total",
                &[("route", id), ("host", host), ("reason", reason)],
                read(count),
            );
        }
    }

    page.head("http_requests_in_progress", "gauge", "Requests and WebSockets of an HTTP route in progress.");
    for (id, host, counters) in &routes {
        page.line(
            "http_requests_in_progress",
            &[("route", id), ("host", host)],
            counters.in_progress.load(Relaxed),
        );
    }

    page.head("http_response_seconds", "histogram", "Time from request headers to response headers.");
    for (id, host, counters) in &routes {
        page.histogram_lines("http_response_seconds", &[("route", id), ("host", host)], &counters.latency);
    }
}

fn write_instances(page: &mut Page, shared: &EdgeState, instances_max: usize) {
    let instances = shared.active.instance_metrics();
    let shown = &instances[..instances.len().min(instances_max)];

    let values = per_instance(shown, |instance| instance.counters.open());
    page.by("backend_open", "gauge", "Connections open to an instance.", "instance", values);

    let values = per_instance(shown, |instance| instance.counters.opened.load(Relaxed));
    page.by("backend_opened_total", "counter", "Connections opened to an instance.", "instance", values);

    let values = per_instance(shown, |instance| instance.counters.closed.load(Relaxed));
    page.by("backend_closed_total", "counter", "Closed connections to an instance.", "instance", values);

    let help = "Connections that the instance ended or reset before the client did.";
    let values = per_instance(shown, |instance| instance.counters.closed_first.load(Relaxed));
    page.by("backend_closed_first_total", "counter", help, "instance", values);

    let help = "Failed connection attempts to an instance.";
    let values = per_instance(shown, |instance| instance.counters.refused.load(Relaxed));
    page.by("backend_refused_total", "counter", help, "instance", values);

    let help = "Addresses of an instance that are currently ejected.";
    let values = per_instance(shown, |instance| instance.ejected as u64);
    page.by("backend_ejected", "gauge", help, "instance", values);
}

fn per_instance(
    instances: &[InstanceMetrics],
    value: fn(&InstanceMetrics) -> u64,
) -> impl Iterator<Item = (InstanceId, u64)> {
    instances.iter().map(move |instance| (instance.counters.instance, value(instance)))
}
