//! Metrics on a loopback port, in the Prometheus text format. Read-only, bounded, optional. The series of
//! instances name their tenants, so only a request with the token gets them.

use crate::sleep::SleepCounts;
use holdfast_agent_host::disk_pressure::Space;
use holdfast_agent_images::Pulls;
use holdfast_agent_logs::Delivery;
use holdfast_agent_network::dns;
use holdfast_api::graphs::HostUsage;
use holdfast_os::{
    Clock, SystemClock,
    metrics::{Audience, Page, TokenFile},
};
use holdfast_types::{Backoff, ByteSize, InstanceId, InstanceUsage, Name, Timestamp, volume::Condition};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::net::TcpListener;

/// What is shown besides the counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gauges {
    pub(crate) running: usize,
    pub(crate) supervised: usize,
    pub(crate) generation: u64,
    pub(crate) unconfirmed: usize,
    pub(crate) disk_short: bool,
    pub(crate) firewalled: bool,
    pub(crate) addresses_valid: bool,
    pub(crate) space: Option<Space>,
    pub(crate) control_silent: Duration,
    pub(crate) pulls: Pulls,
    pub(crate) resolver: dns::Status,
    pub(crate) resolver_restarts: u64,
    pub(crate) volumes: Vec<Condition>,
    pub(crate) volume_jobs: Vec<NamedCount>,
    pub(crate) volume_room: ByteSize,
    pub(crate) usage: Vec<RunningInstance>,
    pub(crate) host: Option<HostUsage>,
    pub(crate) sleep: SleepGauges,
}

/// The environments that may sleep, and their pool.
#[derive(Clone, Debug, Default)]
pub(crate) struct SleepGauges {
    pub(crate) counts: SleepCounts,
    pub(crate) pool: ByteSize,
    /// By org, app and environment.
    pub(crate) is_asleep: BTreeMap<[Name; 3], bool>,
}

/// A counter as the metrics show it.
#[derive(Clone, Debug)]
pub(crate) struct NamedCount {
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    pub(crate) count: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct RunningInstance {
    pub(crate) id: InstanceId,
    /// The instance's org, app, environment and process.
    pub(crate) names: [Name; 4],
    pub(crate) usage: InstanceUsage,
}

/// Renders the agent's metrics in Prometheus's text format. Only operators see the usage of single instances.
pub(crate) fn render(
    counts: &Counts,
    gauges: Gauges,
    deliveries: &[Arc<Delivery>],
    audience: Audience,
) -> String {
    let mut page = Page::new("holdfast_agent", None);
    page.gauge("instances_running", "Running instances.", gauges.running);
    page.gauge("instances_supervised", "Supervised instances.", gauges.supervised);
    page.gauge("plan_generation", "Generation of the stored plan.", gauges.generation);
    page.gauge("reports_unconfirmed", "Reports the server has not confirmed.", gauges.unconfirmed);
    let help = "1 while new instances are refused because disk space is low.";
    page.gauge("disk_short", help, u8::from(gauges.disk_short));
    let help = "1 while the firewall rules of instances are loaded.";
    page.gauge("firewalled", help, u8::from(gauges.firewalled));
    let help = "0 while the IPv4 addresses of instances overlap with another network of the host, or differ \
        from the configured range.";
    page.gauge("addresses_sound", help, u8::from(gauges.addresses_valid));

    add_counters(&mut page, counts);
    page.counter("pulls_total", "Image pulls attempted.", gauges.pulls.started);
    page.counter("pull_failures_total", "Image pulls that failed.", gauges.pulls.failed);

    let is_resolver_up = gauges.resolver.report.is_some() && gauges.resolver.error.is_none();
    page.gauge("resolver_up", "1 while the DNS resolver for instances is healthy.", u8::from(is_resolver_up));
    if let Some(report) = &gauges.resolver.report {
        let help = "DNS queries from instances since the resolver started.";
        page.counter("resolver_questions_total", help, report.queries);
        let help = "DNS queries that no upstream nameserver answered.";
        page.counter("resolver_unanswered_total", help, report.silent);
        page.counter("resolver_refused_total", "DNS queries refused by a limit.", report.refused);
    }
    let help = "Restarts of the DNS resolver after it exited.";
    page.counter("resolver_restarts_total", help, gauges.resolver_restarts);

    if let Some(Space { free, total }) = gauges.space {
        page.gauge("disk_free_bytes", "Free space of the data directory's file system.", free);
        page.gauge("disk_size_bytes", "Size of the data directory's file system.", total);
    }
    let help = "Seconds since the last control plane response, or since startup if there was none.";
    page.gauge("control_age_seconds", help, format_args!("{:.3}", gauges.control_silent.as_secs_f64()));

    add_host(&mut page, gauges.host);
    let instances: &[RunningInstance] = match audience {
        Audience::Operator => &gauges.usage,
        Audience::Anyone => &[],
    };
    add_usage(&mut page, instances);
    add_sleep(&mut page, &gauges.sleep, audience);
    add_volumes(&mut page, &gauges);
    add_logs(&mut page, deliveries);
    page.into_text()
}

/// What the agent has counted since its start.
fn add_counters(page: &mut Page, counts: &Counts) {
    page.counter("starts_total", "Instances started.", counts.starts.load(Relaxed));
    page.counter("start_failures_total", "Starts that failed.", counts.start_failures.load(Relaxed));
    page.counter("crashes_total", "Instances that exited unexpectedly.", counts.crashes.load(Relaxed));
    page.counter("oom_kills_total", "Instances killed at their memory cap.", counts.oom_kills.load(Relaxed));
    let help = "Processes OOM-killed in instances that kept running.";
    page.counter("worker_oom_kills_total", help, counts.worker_oom_kills.load(Relaxed));
    let help = "Running instances adopted at agent startup.";
    page.counter("adoptions_total", help, counts.adoptions.load(Relaxed));

    page.counter("reports_total", "Reports confirmed by the server.", counts.reports.load(Relaxed));
    page.counter("link_errors_total", "Failed control plane requests.", counts.link_errors.load(Relaxed));
    page.counter("plans_refused_total", "Plans rejected.", counts.plans_refused.load(Relaxed));

    let help = "Restarts of instances that exited unexpectedly.";
    page.counter("restarts_total", help, counts.restarts.load(Relaxed));
    let help = "Failed probes, including those of starting instances.";
    page.counter("probe_failures_total", help, counts.probe_failures.load(Relaxed));
    let help = "Instance starts that failed because the image was unavailable.";
    page.counter("image_failures_total", help, counts.image_failures.load(Relaxed));
}

/// What all programs of the host use, once it is measured.
fn add_host(page: &mut Page, usage: Option<HostUsage>) {
    let help = "Memory of the host that is not available.";
    optional_gauge(page, "host_memory_used_bytes", help, usage.map(|host| host.memory_bytes as f64));
    let help = "All memory of the host.";
    optional_gauge(page, "host_memory_size_bytes", help, usage.map(|host| host.memory_size_bytes as f64));
    let help = "Busy cores of the host.";
    optional_gauge(page, "host_cpu_used_cores", help, usage.map(|host| host.cpu_millicores as f64 / 1000.0));
    optional_gauge(page, "host_cpu_cores", "All cores of the host.", usage.map(|host| host.cores as f64));
}

/// Describes a gauge, also while it has no value.
fn optional_gauge(page: &mut Page, name: &str, help: &str, value: Option<f64>) {
    page.head(name, "gauge", help);
    if let Some(value) = value {
        page.line(name, &[], value);
    }
}

/// The metrics of each running instance. Prometheus itself sets the label `instance`.
fn add_usage(page: &mut Page, instances: &[RunningInstance]) {
    let help = "Memory of an instance, without inactive cache.";
    per_instance(page, instances, "instance_memory_bytes", help, |usage| usage.memory_bytes as f64);
    let help = "Its memory limit.";
    per_instance(page, instances, "instance_memory_limit_bytes", help, |usage| {
        usage.memory_limit_bytes as f64
    });
    let help = "Its CPU time.";
    per_instance(page, instances, "instance_cpu_seconds_total", help, |usage| usage.cpu_ms as f64 / 1000.0);
    let help = "What it has received.";
    per_instance(page, instances, "instance_received_bytes_total", help, |usage| usage.received_bytes as f64);
    let help = "What it has sent.";
    per_instance(page, instances, "instance_sent_bytes_total", help, |usage| usage.sent_bytes as f64);
    let help = "What it has written over its image.";
    per_instance(page, instances, "instance_scratch_bytes", help, |usage| usage.scratch_bytes as f64);
}

fn per_instance(
    page: &mut Page,
    instances: &[RunningInstance],
    name: &str,
    help: &str,
    value: fn(&InstanceUsage) -> f64,
) {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    page.head(name, kind, help);
    for RunningInstance { id, names, usage } in instances {
        let [org, app, env, process] = names.each_ref().map(Name::as_str);
        let id = id.to_string();
        let labels = [("org", org), ("app", app), ("env", env), ("process", process), ("id", &id)];
        page.line(name, &labels, value(usage));
    }
}

fn add_sleep(page: &mut Page, SleepGauges { counts, pool, is_asleep }: &SleepGauges, audience: Audience) {
    page.gauge(
        "environments_asleep",
        "Environments that are asleep.",
        is_asleep.values().filter(|is_asleep| **is_asleep).count(),
    );
    page.counter("wakes_total", "Times that an environment has woken.", counts.wakes);
    page.counter(
        "wakes_refused_total",
        "Times that the pool had no memory for an environment.",
        counts.refusals,
    );
    page.gauge("sleep_pool_size_bytes", "Memory in which sleeping environments may wake.", pool.bytes());
    page.gauge("sleep_pool_used_bytes", "Memory caps of those that are awake.", counts.used.bytes());

    page.head(
        "environment_asleep",
        "gauge",
        "1 while an environment with sleep_after is asleep, 0 while it is awake.",
    );
    if matches!(audience, Audience::Operator) {
        for (names, is_asleep) in is_asleep {
            let [org, app, env] = names.each_ref().map(Name::as_str);
            page.line(
                "environment_asleep",
                &[("org", org), ("app", app), ("env", env)],
                u8::from(*is_asleep),
            );
        }
    }
}

/// The metrics of volumes. Servers have those of each single one.
fn add_volumes(page: &mut Page, gauges: &Gauges) {
    let counts = ["creating", "failed", "ready", "damaged"].map(|label| {
        let count = gauges.volumes.iter().filter(|condition| condition_label(condition) == label).count();
        (label, count)
    });
    page.by("volumes", "gauge", "Volumes of the plan, by their condition.", "condition", counts);

    let help = "Space available for new volumes.";
    page.gauge("volume_room_bytes", help, gauges.volume_room.bytes());
    for NamedCount { name, help, count } in &gauges.volume_jobs {
        page.counter(name, help, count);
    }
}

fn condition_label(condition: &Condition) -> &'static str {
    match condition {
        Condition::Creating => "creating",
        Condition::Failed(_) => "failed",
        Condition::Ready => "ready",
        Condition::Damaged(_) => "damaged",
        Condition::Deleted => "deleted",
    }
}

/// The metrics of log deliveries.
fn add_logs(page: &mut Page, deliveries: &[Arc<Delivery>]) {
    let lines = deliveries.iter().map(|delivery| (delivery.to.address(), delivery.lines.load(Relaxed)));
    page.by("log_lines_delivered_total", "counter", "Log lines delivered to a receiver.", "to", lines);

    let refused = deliveries.iter().map(|delivery| (delivery.to.address(), delivery.refused.load(Relaxed)));
    let help = "Log lines permanently rejected by a receiver.";
    page.by("log_lines_refused_total", "counter", help, "to", refused);

    let gaps = deliveries.iter().map(|delivery| (delivery.to.address(), delivery.gaps.load(Relaxed)));
    page.by("log_gaps_total", "counter", "Gaps where log lines were removed before delivery.", "to", gaps);

    let stalls = deliveries.iter().map(|delivery| (delivery.to.address(), stalled_seconds(delivery)));
    let help = "Seconds that delivery of pending lines to a receiver has been stalled.";
    page.by("log_stalled_seconds", "gauge", help, "to", stalls);
}

fn stalled_seconds(delivery: &Delivery) -> u64 {
    match delivery.stalled.load(Relaxed) {
        0 => 0,
        since => SystemClock.now().since(Timestamp::from_ms(since)).as_ms() / 1000,
    }
}

/// The port for metrics: bound, or waited for. Instances never wait for it.
#[derive(Debug)]
pub(crate) struct Metrics {
    address: SocketAddr,
    listener: Option<TcpListener>,
    token: TokenFile,
}

impl Metrics {
    /// Binds the address if it is free.
    pub(crate) async fn at(address: SocketAddr, token: TokenFile) -> Self {
        let listener = TcpListener::bind(address).await;
        if let Err(error) = &listener {
            tracing::error!(%address, %error, "cannot serve metrics; retrying");
        }
        Self { address, listener: listener.ok(), token }
    }

    /// Where they are served, once they are.
    pub(crate) fn bound(&self) -> Option<SocketAddr> {
        self.listener.as_ref().and_then(|listener| listener.local_addr().ok())
    }

    /// Serves the text until dropped, once the address is free.
    pub(crate) async fn serve(self, text: impl Fn(Audience) -> String + Send + Sync + 'static) {
        let mut backoff = Backoff::link();
        let mut bound = self.listener;
        let listener = loop {
            if let Some(listener) = bound {
                break listener;
            }
            tokio::time::sleep(backoff.next_wait()).await;
            bound = TcpListener::bind(self.address).await.ok();
            if bound.is_some() {
                tracing::info!(address = %self.address, "serving metrics");
            }
        };
        holdfast_os::metrics::serve(listener, self.token, text).await;
    }
}

/// Counters of the metrics.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) starts: AtomicU64,
    pub(crate) start_failures: AtomicU64,
    pub(crate) crashes: AtomicU64,
    pub(crate) oom_kills: AtomicU64,
    pub(crate) worker_oom_kills: AtomicU64,
    pub(crate) adoptions: AtomicU64,
    pub(crate) reports: AtomicU64,
    pub(crate) link_errors: AtomicU64,
    pub(crate) plans_refused: AtomicU64,
    pub(crate) restarts: AtomicU64,
    pub(crate) probe_failures: AtomicU64,
    pub(crate) image_failures: AtomicU64,
}

pub(crate) fn add_one(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_are_named_only_with_the_token() {
        let instance = RunningInstance {
            id: InstanceId::from_u128(1),
            names: ["acme", "shop", "prod", "web"].map(|name| name.parse().expect("a name")),
            usage: InstanceUsage::default(),
        };
        let gauges = Gauges { usage: vec![instance], ..Gauges::default() };
        let page = |audience| render(&Counts::default(), gauges.clone(), &[], audience);
        assert!(page(Audience::Operator).contains("org=\"acme\""));
        assert_eq!(
            page(Audience::Anyone),
            render(&Counts::default(), Gauges::default(), &[], Audience::Anyone)
        );
    }

    #[test]
    fn deliveries_are_labelled_by_their_receiver() {
        let delivery = Delivery::new("syslog+tcp://logs:514".parse().expect("a receiver"));
        let page = render(&Counts::default(), Gauges::default(), &[delivery], Audience::Anyone);
        assert!(page.contains("log_lines_delivered_total{to=\"syslog+tcp://logs:514\"} 0"), "{page}");
    }
}
