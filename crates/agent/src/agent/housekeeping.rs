//! Regular work on the host: resolver data, firewall, disk space and the image cache.

use super::{AGENT_RECONCILE, Inner};
use crate::{
    dns::{Entry, Table},
    host::disk_pressure,
    image::Evict,
    network::firewall::{AddressMonitor, RulesetMonitor},
};
use holdfast_rt::{Clock, SystemClock};
use holdfast_types::{
    Digest, DurationMs, InstanceId, limits,
    plan::{Change, Desired, InstancePlan},
};
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// The interval at which writable layers are measured.
const SCRATCH_SCAN_INTERVAL: DurationMs = DurationMs::from_secs(60);
/// The interval at which the limits of scratch space and process ids follow their usage.
const BALANCE_INTERVAL: DurationMs = DurationMs::from_ms(250);
/// The interval of image cleanup while a host has enough space.
const IMAGE_GC_INTERVAL: DurationMs = DurationMs::from_secs(600);
/// The minimum interval between firewall checks, however often rules are removed on the host.
const FIREWALL_CHECK_MIN_INTERVAL: DurationMs = DurationMs::from_ms(500);

impl Inner {
    /// Sends the instances and their readiness to the resolver after each change.
    pub(super) async fn update_dns(self: Arc<Self>) {
        let mut reconciled = self.is_reconciled.subscribe();
        // Until then the resolver's data from the previous agent is more accurate.
        reconciled.wait_for(|done| *done).await.expect("the sender lives in self");
        let (mut plans, mut silent) = (self.plan.subscribe(), self.silent_hosts.subscribe());
        loop {
            plans.mark_unchanged();
            self.update_dns_table();
            tokio::select! {
                changed = plans.changed() => changed.expect("the sender lives in self"),
                changed = silent.changed() => changed.expect("the sender lives in self"),
                () = self.shared.changed.notified() => {}
                () = sleep(Duration::from(AGENT_RECONCILE)) => {}
            }
        }
    }

    /// Writes the instances of the plan and their readiness to the table of the resolver.
    pub(super) fn update_dns_table(&self) {
        let (shared, plan) = (&self.shared, self.plan.borrow().clone());
        let entry = |(id, planned): (&InstanceId, &InstancePlan)| {
            let is_ready =
                planned.desired == Desired::Running && shared.journal.last(*id) == Some(Change::Ready);
            let endpoint = shared.network.addresses.of(*id);
            Entry::of(&planned.spec, endpoint.map(|endpoint| endpoint.address), is_ready)
        };
        let local = plan.iter().flat_map(|plan| &plan.instances).map(entry);
        let remote = plan.iter().flat_map(|plan| plan.remote.envs.values()).flat_map(Entry::of_remote);
        let table =
            || Table { instances: local.chain(remote).collect() }.avoiding(&self.silent_hosts.borrow());
        if let Err(error) = shared.dns.update(table) {
            tracing::error!(%error, "cannot update the DNS resolver; retrying");
        }
    }

    /// Restores the firewall rules as soon as another program removes them.
    pub(super) async fn enforce_firewall(self: Arc<Self>) {
        let monitor = RulesetMonitor::listen();
        if let Err(error) = &monitor {
            tracing::warn!(%error, every = %AGENT_RECONCILE, "cannot watch firewall rules; polling instead");
        }
        loop {
            self.shared.network.enforce_firewall(self.link.servers()).await;
            sleep(Duration::from(FIREWALL_CHECK_MIN_INTERVAL)).await;
            let removed = async {
                match &monitor {
                    Ok(monitor) => monitor.changed().await,
                    Err(_) => std::future::pending().await,
                }
            };
            let _ = timeout(Duration::from(AGENT_RECONCILE), removed).await;
        }
    }

    /// Moves the limits of scratch space and process ids.
    pub(super) async fn balance_shares(self: Arc<Self>) {
        loop {
            let runtime = Arc::clone(&self.shared.runtime);
            if let Err(error) = tokio::task::spawn_blocking(move || runtime.balance()).await {
                tracing::error!(%error, "moving the limits of instances failed");
            }
            sleep(Duration::from(BALANCE_INTERVAL)).await;
        }
    }

    /// Renews the lease as soon as the host has other addresses, so that they are closed to instances on other hosts.
    pub(super) async fn watch_addresses(self: Arc<Self>) {
        // Regular renewals have the addresses too.
        let Ok(monitor) = AddressMonitor::listen() else { return std::future::pending().await };
        let mut known = holdfast_rt::host_addresses();
        loop {
            monitor.changed().await;
            let addresses = holdfast_rt::host_addresses();
            if addresses != known {
                known = addresses;
                self.renew_lease.notify_one();
            }
        }
    }

    /// Checks how much data instances have written over their images: a restart deletes it.
    pub(super) async fn check_scratch(self: Arc<Self>) {
        loop {
            sleep(Duration::from(SCRATCH_SCAN_INTERVAL)).await;
            let all: Vec<_> =
                self.supervised.lock().iter().map(|(id, one)| (*id, Arc::clone(&one.status))).collect();
            for (id, status) in all.into_iter().filter(|(_, status)| status.lock().is_running) {
                let runtime = Arc::clone(&self.shared.runtime);
                match tokio::task::spawn_blocking(move || runtime.lost_at_restart(id)).await {
                    Ok(lost) => status.lock().lost_at_restart = lost,
                    Err(error) => tracing::error!(%error, "checking the scratch layer of an instance failed"),
                }
            }
        }
    }

    /// Watches the free disk space. When it is low, unused images and old logs go first; if that is not enough, the
    /// host takes nothing new until there is space again. Volumes are never touched.
    pub(super) async fn watch_disk(self: Arc<Self>) {
        let mut cleaned = Instant::now();
        loop {
            let dir = &self.config.data_dir;
            let before = *self.pressure.borrow();
            let mut found = disk_pressure::evaluate(before, disk_pressure::space(dir));
            if found.is_some() || cleaned.elapsed() > Duration::from(IMAGE_GC_INTERVAL) {
                cleaned = Instant::now();
                self.evict_images(Evict::AsNeeded).await;
                found = disk_pressure::evaluate(before, disk_pressure::space(dir));
            }
            if found.is_some() {
                self.evict_logs().await;
                found = disk_pressure::evaluate(before, disk_pressure::space(dir));
            }
            if found.is_none()
                && let Err(error) = self.reserve.refill()
            {
                tracing::debug!(%error, "cannot reserve disk space for the agent's records; retrying");
            }
            if found != before {
                tracing::warn!(pressure = ?found, "free space of {}", dir.display());
                self.pressure.send_replace(found);
                self.renew_lease.notify_one();
            }
            tokio::select! {
                () = self.shared.image_too_large.notified() => self.evict_images(Evict::Everything).await,
                () = sleep(Duration::from(limits::LEASE_RENEW)) => {}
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
            in_use.extend(plan.instances.values().map(|planned| planned.spec.image.digest.clone()));
            in_use.extend(plan.kept_images.iter().cloned());
        }
        let supervised: Vec<InstanceId> = self.supervised.lock().keys().copied().collect();
        let started = supervised.into_iter().filter_map(|id| self.shared.started_with(id));
        in_use.extend(started.map(|run| run.spec.image.digest));
        let images = self.shared.images.clone();
        match tokio::task::spawn_blocking(move || images.evict_unused(&in_use, extent)).await {
            Ok(Ok(freed)) if freed.bytes() == 0 => {}
            Ok(Ok(freed)) => tracing::info!(%freed, "removed unused images"),
            Ok(Err(error)) => tracing::warn!(%error, "unused images cannot be removed"),
            Err(error) => tracing::error!(%error, "removing unused images failed"),
        }
    }
}
