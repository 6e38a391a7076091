//! Metrics on a loopback port, in the Prometheus text format. Read-only, bounded, optional. The series of
//! instances name their tenants, so only a request with the token gets them.

use crate::sleep::SleepCounts;
use holdfast_agent_host::disk_pressure::Space;
use holdfast_agent_images::Pulls;
use holdfast_agent_logs::Delivery;
use holdfast_agent_network::dns;
use holdfast_api::graphs::HostUsage;
use holdfast_rt::{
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

/// The metrics of the agent.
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
    let mut count = |name, help, counter: &AtomicU64| page.counter(name, help, counter.load(Relaxed));
    count("starts_total", "Instances started.", &counts.starts);
    count("start_failures_total", "Starts that failed.", &counts.start_failures);
    count("crashes_total", "Instances that exited unexpectedly.", &counts.crashes);
    count("oom_kills_total", "Instances killed at their memory cap.", &counts.oom_kills);
    let help = "Processes OOM-killed in instances that kept running.";
    count("worker_oom_kills_total", help, &counts.worker_oom_kills);
    count("adoptions_total", "Running instances adopted at agent startup.", &counts.adoptions);
    count("reports_total", "Reports confirmed by the server.", &counts.reports);
    count("link_errors_total", "Failed control plane requests.", &counts.link_errors);
    count("plans_refused_total", "Plans rejected.", &counts.plans_refused);
    count("restarts_total", "Restarts of instances that exited unexpectedly.", &counts.restarts);
    let help = "Failed probes, including those of starting instances.";
    count("probe_failures_total", help, &counts.probe_failures);
    let help = "Instance starts that failed because the image was unavailable.";
    count("image_failures_total", help, &counts.image_failures);
    page.counter("pulls_total", "Image pulls attempted.", gauges.pulls.started);
    page.counter("pull_failures_total", "Image pulls that failed.", gauges.pulls.failed);
    let resolves = gauges.resolver.report.is_some() && gauges.resolver.error.is_none();
    page.gauge("resolver_up", "1 while the DNS resolver for instances is healthy.", u8::from(resolves));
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
    host(&mut page, gauges.host);
    let instances: &[RunningInstance] = match audience {
        Audience::Operator => &gauges.usage,
        Audience::Anyone => &[],
    };
    usage(&mut page, instances);
    sleep(&mut page, &gauges.sleep, audience);
    volumes(&mut page, &gauges);
    logs(&mut page, deliveries);
    page.into_text()
}

/// What all programs of the host use, once it is measured.
fn host(page: &mut Page, usage: Option<HostUsage>) {
    let mut add = |name: &str, help: &str, value: fn(&HostUsage) -> f64| {
        page.head(name, "gauge", help);
        if let Some(usage) = &usage {
            page.line(name, &[], value(usage));
        }
    };
    add("host_memory_used_bytes", "Memory of the host that is not available.", |of| of.memory_bytes as f64);
    add("host_memory_size_bytes", "All memory of the host.", |of| of.memory_size_bytes as f64);
    add("host_cpu_used_cores", "Busy cores of the host.", |of| of.cpu_millicores as f64 / 1000.0);
    add("host_cpu_cores", "All cores of the host.", |of| of.cores as f64);
}

/// The metrics of each running instance. Prometheus itself sets the label `instance`.
fn usage(page: &mut Page, instances: &[RunningInstance]) {
    let mut add = |name: &str, help, value: fn(&InstanceUsage) -> f64| {
        page.head(name, if name.ends_with("_total") { "counter" } else { "gauge" }, help);
        for RunningInstance { id, names, usage } in instances {
            let [org, app, env, process] = names.each_ref().map(Name::as_str);
            let id = id.to_string();
            let labels = [("org", org), ("app", app), ("env", env), ("process", process), ("id", &id)];
            page.line(name, &labels, value(usage));
        }
    };
    add("instance_memory_bytes", "Memory of an instance, without inactive cache.", |of| {
        of.memory_bytes as f64
    });
    add("instance_memory_limit_bytes", "Its memory limit.", |of| of.memory_limit_bytes as f64);
    add("instance_cpu_seconds_total", "Its CPU time.", |of| of.cpu_ms as f64 / 1000.0);
    add("instance_received_bytes_total", "What it has received.", |of| of.received_bytes as f64);
    add("instance_sent_bytes_total", "What it has sent.", |of| of.sent_bytes as f64);
    add("instance_scratch_bytes", "What it has written over its image.", |of| of.scratch_bytes as f64);
}

fn sleep(page: &mut Page, SleepGauges { counts, pool, is_asleep }: &SleepGauges, audience: Audience) {
    page.gauge(
        "environments_asleep",
        "Environments that are asleep.",
        is_asleep.values().filter(|it| **it).count(),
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
    for (names, is_asleep) in is_asleep.iter().filter(|_| matches!(audience, Audience::Operator)) {
        let [org, app, env] = names.each_ref().map(Name::as_str);
        page.line("environment_asleep", &[("org", org), ("app", app), ("env", env)], u8::from(*is_asleep));
    }
}

/// The metrics of volumes. Servers have those of each single one.
fn volumes(page: &mut Page, gauges: &Gauges) {
    let name = |condition: &Condition| match condition {
        Condition::Creating => "creating",
        Condition::Failed(_) => "failed",
        Condition::Ready => "ready",
        Condition::Damaged(_) => "damaged",
        Condition::Deleted => "deleted",
    };
    let count = |wanted| (wanted, gauges.volumes.iter().filter(|found| name(found) == wanted).count());
    let help = "Volumes of the plan, by their condition.";
    page.by("volumes", "gauge", help, "condition", ["creating", "failed", "ready", "damaged"].map(count));
    let help = "Space available for new volumes.";
    page.gauge("volume_room_bytes", help, gauges.volume_room.bytes());
    for NamedCount { name, help, count } in &gauges.volume_jobs {
        page.counter(name, help, count);
    }
}

/// The metrics of log deliveries.
fn logs(page: &mut Page, deliveries: &[Arc<Delivery>]) {
    let mut add = |name, kind, help, value: fn(&Delivery) -> u64| {
        page.by(name, kind, help, "to", deliveries.iter().map(|of| (of.to.address(), value(of))));
    };
    let help = "Log lines delivered to a receiver.";
    add("log_lines_delivered_total", "counter", help, |of| of.lines.load(Relaxed));
    let help = "Log lines permanently rejected by a receiver.";
    add("log_lines_refused_total", "counter", help, |of| of.refused.load(Relaxed));
    let help = "Gaps where log lines were removed before delivery.";
    add("log_gaps_total", "counter", help, |of| of.gaps.load(Relaxed));
    let help = "Seconds that delivery of pending lines to a receiver has been stalled.";
    add("log_stalled_seconds", "gauge", help, |of| match of.stalled.load(Relaxed) {
        0 => 0,
        since => SystemClock.now().since(Timestamp::from_ms(since)).as_ms() / 1000,
    });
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
        holdfast_rt::metrics::serve(listener, self.token, text).await;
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
