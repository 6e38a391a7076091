//! Regular work on the host: resolver data, firewall, disk space and the image cache.

use super::AgentState;
use holdfast_agent_host::{
    blocking::blocking, disk_pressure, start_and_reconcile_limits::AGENT_RECONCILE, usage::Meter,
};
use holdfast_agent_images::Evict;
use holdfast_agent_network::firewall::{AddressMonitor, RulesetMonitor};
use holdfast_os::{Clock, SystemClock, next_tick};
use holdfast_types::{Digest, DurationMs, InstanceId, limits};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// The interval at which the limits of scratch space and process ids follow their usage.
const BALANCE_INTERVAL: DurationMs = DurationMs::from_ms(250);
/// The interval at which the usage of instances is measured.
const USAGE_INTERVAL: DurationMs = DurationMs::from_secs(4);
/// The interval of image cleanup while a host has enough space.
const IMAGE_GC_INTERVAL: DurationMs = DurationMs::from_secs(600);
/// The minimum interval between firewall checks, however often rules are removed on the host.
const FIREWALL_CHECK_MIN_INTERVAL: DurationMs = DurationMs::from_ms(500);
/// The first interval at which connections to draining instances are looked for. It grows while they stay open.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl AgentState {
    /// Sends the instances and their readiness to the resolver and the firewall after each change.
    pub(super) async fn update_services(self: Arc<Self>) {
        let mut plans = self.plan.subscribe();
        let mut silent_hosts = self.silent_hosts.subscribe();
        let network = &self.shared.network;
        let mut draining = BTreeSet::new();
        let mut pause = DRAIN_CHECK_INTERVAL;
        loop {
            plans.mark_unchanged();
            self.update_dns_table();
            network.update().await;

            // The lease lists the draining instances, so renew it at once when that list changes.
            let now_draining = network.draining();
            if now_draining != draining {
                draining = now_draining;
                self.renew_lease.notify_one();
                pause = DRAIN_CHECK_INTERVAL;
            }

            // While instances drain, check again soon, and less often the longer they take.
            pause = if draining.is_empty() {
                AGENT_RECONCILE.into()
            } else {
                pause.mul_f32(1.5).min(AGENT_RECONCILE.into())
            };
            tokio::select! {
                changed = plans.changed() => changed.expect("the sender lives in self"),
                changed = silent_hosts.changed() => changed.expect("the sender lives in self"),
                () = self.shared.instances_changed.notified() => {}
                () = sleep(network.time_to_next_loss().map_or(pause, |time| time.min(pause))) => {}
            }
        }
    }

    /// Writes the services and instances of the plan, and their readiness, to the table of the resolver.
    pub(super) fn update_dns_table(&self) {
        let shared = &self.shared;
        let updated = shared.dns.update(|| {
            shared.network.observe(|id| shared.journal.last(id), self.silent_hosts.borrow().clone());
            shared.network.table()
        });
        if let Err(error) = updated {
            tracing::error!(%error, "cannot update the DNS resolver; retrying");
        }
    }

    /// Restores the firewall rules as soon as another program changes them.
    pub(super) async fn enforce_firewall(self: Arc<Self>) {
        let monitor = RulesetMonitor::listen();
        if let Err(error) = &monitor {
            tracing::warn!(%error, every = %AGENT_RECONCILE, "cannot watch firewall rules; polling instead");
        }

        let mut is_untouched = false;
        loop {
            self.shared.network.enforce_firewall(self.link.servers(), is_untouched).await;
            sleep(Duration::from(FIREWALL_CHECK_MIN_INTERVAL)).await;
            let changed = async {
                match &monitor {
                    Ok(monitor) => monitor.changed().await,
                    Err(_) => std::future::pending().await,
                }
            };
            let has_timed_out = timeout(Duration::from(AGENT_RECONCILE), changed).await.is_err();
            is_untouched = has_timed_out && monitor.is_ok();
        }
    }

    /// Moves the limits of scratch space and process ids.
    pub(super) async fn balance_shares(self: Arc<Self>) {
        loop {
            let runtime = Arc::clone(&self.shared.runtime);
            match tokio::task::spawn_blocking(move || runtime.balance()).await {
                Ok(changed) => self.changed_layers.add(changed),
                Err(error) => tracing::error!(%error, "moving the limits of instances failed"),
            }
            next_tick(Duration::from(BALANCE_INTERVAL)).await;
        }
    }

    /// Measures what the host and its running instances use, and counts new out-of-memory kills.
    pub(super) async fn measure_usage(self: Arc<Self>) {
        let mut meter = Meter::default();
        loop {
            let host = meter.measure();
            *self.host_usage.lock() = host;
            next_tick(USAGE_INTERVAL.into()).await;

            let own = Arc::clone(&self);
            if let Err(error) = tokio::task::spawn_blocking(move || own.measure_instances()).await {
                tracing::error!(%error, "measuring the usage of instances failed");
            }
        }
    }

    /// Updates the usage in the status of each running instance. Blocks.
    fn measure_instances(&self) {
        let Some(plan) = self.plan.borrow().clone() else { return };
        let runtime = &self.shared.runtime;
        for (&id, planned) in &plan.instances {
            let status = self.supervised.lock().get(&id).map(|instance| Arc::clone(&instance.status));
            let Some(status) = status else { continue };

            // The status stays locked, so that the figures of one run never reach the status of the next.
            let mut status = status.lock();
            if !status.is_running || status.is_usage_current(|| runtime.cpu_time(id), Instant::now()) {
                continue;
            }
            let usage = runtime.usage(id);
            let kills = status.update_oom_kills(usage.oom_kills);
            self.shared.counts.worker_oom_kills.fetch_add(kills, Relaxed);
            if kills > 0 {
                let what =
                    if kills == 1 { "1 process was".to_owned() } else { format!("{kills} processes were") };
                let text = format!("ran out of memory ({what} killed at its memory cap)");
                self.shared.logs.note(id, holdfast_api::LogEvent::OutOfMemory, &text);
            }
            status.update_usage(usage, planned.spec.memory, Instant::now());
        }
    }

    /// Renews the lease as soon as the host has other addresses, so that they are closed to instances on other hosts.
    pub(super) async fn watch_addresses(self: Arc<Self>) {
        // Regular renewals have the addresses too.
        let Ok(monitor) = AddressMonitor::listen() else { return std::future::pending().await };
        let mut last_addresses = holdfast_os::host_addresses();
        loop {
            monitor.changed().await;
            let addresses = holdfast_os::host_addresses();
            if addresses != last_addresses {
                last_addresses = addresses;
                self.renew_lease.notify_one();
            }
        }
    }

    /// Finds out whether microVMs work here, and tells the control plane.
    pub(super) async fn watch_microvms(self: Arc<Self>) {
        let one_offs = &self.shared.volumes.context.one_offs;
        one_offs.hypervisor.watch(one_offs, || self.renew_lease.notify_one()).await;
    }

    /// Notices when an operator has mended a host that had no user namespaces.
    pub(super) async fn watch_user_namespaces(self: Arc<Self>) {
        loop {
            sleep(Duration::from(AGENT_RECONCILE)).await;
            if self.user_namespaces.why_missing().is_some() {
                let namespaces = Arc::clone(&self.user_namespaces);
                blocking(move || namespaces.check()).await;
            }
        }
    }

    /// Watches the free disk space. When space is low, this removes kept layers, build caches, unused images and old logs.
    /// If that is not enough, the host refuses new instances until there is space again. Volumes are never touched.
    pub(super) async fn watch_disk(self: Arc<Self>) {
        let dir = &self.config.data_dir;
        let mut last_cleanup = Instant::now();
        loop {
            let previous_pressure = *self.pressure.borrow();
            let mut pressure = disk_pressure::evaluate(previous_pressure, disk_pressure::space(dir));

            while pressure.is_some() && self.evict_kept_layer().await {
                pressure = disk_pressure::evaluate(previous_pressure, disk_pressure::space(dir));
            }

            // Caches and images can be rebuilt or pulled again, so they are removed before logs.
            if pressure.is_some() || last_cleanup.elapsed() > Duration::from(IMAGE_GC_INTERVAL) {
                last_cleanup = Instant::now();
                self.shared.builds.evict(pressure).await;
                self.evict_images(Evict::AsNeeded).await;
                pressure = disk_pressure::evaluate(previous_pressure, disk_pressure::space(dir));
            }
            if pressure.is_some() {
                self.evict_logs().await;
                pressure = disk_pressure::evaluate(previous_pressure, disk_pressure::space(dir));
            }

            if pressure.is_none()
                && let Err(error) = self.reserve.refill()
            {
                tracing::debug!(%error, "cannot reserve disk space for the agent's records; retrying");
            }

            if pressure != previous_pressure {
                tracing::warn!(?pressure, "free space of {}", dir.display());
                self.pressure.send_replace(pressure);
                self.shared.sleepers.set_pressure(pressure);
                self.renew_lease.notify_one();
            }

            tokio::select! {
                () = self.shared.image_too_large.notified() => self.evict_images(Evict::Everything).await,
                () = next_tick(Duration::from(limits::LEASE_RENEW)) => {}
            }
        }
    }

    /// Keeps an eighth of the usual amount of logs of deleted instances.
    async fn evict_logs(&self) {
        let logs = Arc::clone(&self.shared.logs);
        if let Err(error) = tokio::task::spawn_blocking(move || logs.evict(SystemClock.now(), 8)).await {
            tracing::error!(%error, "removing old logs failed");
        }
    }

    async fn evict_images(&self, extent: Evict) {
        let mut in_use: BTreeSet<Digest> = BTreeSet::new();
        if let Some(plan) = self.plan.borrow().as_ref() {
            in_use.extend(plan.instances.values().flat_map(|planned| planned.spec.image_digests()));
            in_use.extend(plan.kept_images.iter().cloned());
        }
        let supervised: Vec<InstanceId> = self.supervised.lock().keys().copied().collect();
        let started = supervised.into_iter().filter_map(|id| self.shared.started_with(id));
        in_use.extend(started.flat_map(|run| run.spec.image_digests()));

        let images = self.shared.images.clone();
        match tokio::task::spawn_blocking(move || images.evict_unused(&in_use, extent)).await {
            Ok(Ok(freed)) if freed.bytes() == 0 => {}
            Ok(Ok(freed)) => tracing::info!(%freed, "removed unused images"),
            Ok(Err(error)) => tracing::warn!(%error, "unused images cannot be removed"),
            Err(error) => tracing::error!(%error, "removing unused images failed"),
        }
    }
}
