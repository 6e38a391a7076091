//! Regular work on writable layers: looking for data in those of instances, and deleting the kept ones in time.

use super::AgentState;
use holdfast_agent_host::{blocking::blocking, disk_pressure};
use holdfast_api::LeaseAnswer;
use holdfast_guest::shared::layer::Layer;
use holdfast_os::{Clock, SystemClock, next_tick};
use holdfast_types::{InstanceId, layer::LAYER_KEPT, plan::InstanceSpec};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// The interval at which guests are asked for their data, and searches that had to wait are done.
const TICK: Duration = Duration::from_secs(4);
/// A layer is searched again after this long, because a rename or a small write does not change its usage.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after the search of a layer is at least so many times as long as the search.
const PAUSE_FACTOR: u32 = 50;

/// The instances whose layers have changed since they were last searched.
#[derive(Default)]
pub(super) struct Changed {
    instances: Mutex<BTreeSet<InstanceId>>,
    added: Notify,
}

impl Changed {
    pub(super) fn add(&self, instances: Vec<InstanceId>) {
        if !instances.is_empty() {
            self.instances.lock().extend(instances);
            self.added.notify_one();
        }
    }
}

/// The last search of a layer.
struct Search {
    began: Instant,
    took: Duration,
}

impl AgentState {
    /// Reports the data that instances write outside of volumes, and expires kept layers.
    pub(super) async fn watch_layers(self: Arc<Self>) {
        let mut searches = BTreeMap::new();
        loop {
            let own = Arc::clone(&self);
            searches = blocking(move || {
                own.search_layers(&mut searches);
                own.expire_kept_layers();
                searches
            })
            .await;

            tokio::select! {
                () = self.changed_layers.added.notified() => {}
                () = next_tick(TICK) => {}
            }
        }
    }

    /// Searches each layer that is due. Blocks.
    fn search_layers(&self, searches: &mut BTreeMap<InstanceId, Search>) {
        let Some(plan) = self.plan.borrow().clone() else { return };
        searches.retain(|id, _| plan.instances.contains_key(id));
        self.changed_layers.instances.lock().retain(|id| plan.instances.contains_key(id));

        for (id, status) in self.statuses() {
            let Some(planned) = plan.instances.get(&id) else { continue };
            let is_running = status.lock().is_running;
            if !self.is_search_due(id, &planned.spec, searches.get(&id).map(|last| (last, is_running))) {
                continue;
            }

            self.changed_layers.instances.lock().remove(&id);
            let began = Instant::now();
            let adopted_dirs = status.lock().adopted_dirs.clone();
            self.shared.mirror_files(id, &planned.spec, &adopted_dirs);
            let data = self.shared.report_data(id, &planned.spec);
            searches.insert(id, Search { began, took: began.elapsed() });

            let unrecorded = data.filter(|_| !self.shared.journal.reports_data()).unwrap_or_default();
            if std::mem::replace(&mut status.lock().unrecorded_data, unrecorded.clone()) != unrecorded {
                self.renew_lease.notify_one();
            }
            if let Ok(layer) = Layer::open(&self.shared.paths.instance(id).disk) {
                let _retried_with_the_next_search = layer.expire_previous(LAYER_KEPT.into());
            }
        }
    }

    /// `last` is the last search of the instance's layer, with whether the instance runs now.
    fn is_search_due(&self, id: InstanceId, spec: &InstanceSpec, last: Option<(&Search, bool)>) -> bool {
        let Some((last, is_running)) = last else { return true };
        let age = last.began.elapsed();

        // A guest searches its layer itself, and sends what it finds with each sample.
        let interval = if spec.microvm.is_some() { TICK / 2 } else { SEARCH_INTERVAL };
        let has_changed = self.changed_layers.instances.lock().contains(&id);
        age >= last.took * PAUSE_FACTOR && (has_changed || (is_running && age >= interval))
    }

    /// The instances whose layers a volume is waiting for.
    fn pinned_layers(&self) -> BTreeSet<InstanceId> {
        let plan = self.plan.borrow();
        let volumes = plan.iter().flat_map(|plan| plan.volumes.values());
        volumes.flat_map(|volume| volume.filled_from.iter().copied()).collect()
    }

    fn expire_kept_layers(&self) {
        if let Some(space) = disk_pressure::space(&self.config.data_dir) {
            self.shared.kept_layers.expire(SystemClock.now(), space.total, &self.pinned_layers());
        }
    }

    /// Deletes a kept layer to make room. Returns whether there was one.
    pub(super) async fn evict_kept_layer(&self) -> bool {
        let shared = Arc::clone(&self.shared);
        let pinned = self.pinned_layers();
        blocking(move || shared.kept_layers.evict_one(&pinned)).await
    }

    /// Follows what the answer to a lease says about layers. Only the log that has made the plan knows of them.
    pub(super) fn follow_layer_orders(&self, answer: &LeaseAnswer) {
        if self.plan.borrow().as_ref().is_some_and(|plan| plan.cluster != answer.cluster) {
            return;
        }

        if self.shared.journal.set_reports_data(answer.wants_data) {
            self.changed_layers.add(self.supervised.lock().keys().copied().collect());
        }
        if !answer.purged.is_empty() {
            let shared = Arc::clone(&self.shared);
            let purged = answer.purged.clone();
            let pinned = self.pinned_layers();
            tokio::task::spawn_blocking(move || {
                shared
                    .kept_layers
                    .remove_if(|layer| purged.contains(&layer.env) && !pinned.contains(&layer.instance));
            });
        }
    }
}
