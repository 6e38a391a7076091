//! The routing table in effect, and the check that earlier ones are out of use.
//!
//! A connection that is looking for a backend holds the table ([`ActiveTable::table`]) until it is connected or closed.
//! A new plan replaces the whole table at once. The old one lives on while such connections hold it. So
//!
//! `acked_means_unused`: once [`ActiveTable::acknowledged`] returns G, no connection is opened to a backend that is not
//! in the plan of G. Connections opened before are in [`ActiveTable::draining`].

use crate::{
    backend::{Backends, InstanceMetrics},
    reserved_ports::Reserved,
    routing_table::{LeftOut, Table},
    target_ejection::Host,
};
use holdfast_types::{Generation, InstanceId, RouteId, plan::EdgePlan};
use parking_lot::{Mutex, RwLock};
use std::sync::{
    Arc, Weak,
    atomic::{AtomicU64, Ordering::Acquire, fence},
};
use tokio::{sync::Notify, time::Instant};

/// The table in effect, and the state that outlives tables.
#[derive(Debug)]
pub struct ActiveTable {
    current: RwLock<Arc<Table>>,
    backends: Mutex<Backends>,
    /// Replaced tables that may still be held. Locked before `current`.
    replaced: Mutex<Vec<(Generation, Weak<Table>)>>,
    changed: Arc<Notify>,
    started: Instant,
    /// How often a healthy backend refused a connection.
    pub ejections: AtomicU64,
    /// Notified when another table is in effect. Only [`crate::host_health::watch`] waits for it.
    pub table_replaced: Notify,
    /// Notified at the same time, for all requests and streams that wait for another table.
    next_table: Notify,
}

impl ActiveTable {
    /// The table of an edge without a plan: no routes.
    pub fn new() -> Self {
        let changed = Arc::new(Notify::new());
        Self {
            current: RwLock::new(Arc::new(Table::empty(Arc::clone(&changed)))),
            backends: Mutex::new(Backends::new(Arc::clone(&changed))),
            replaced: Mutex::default(),
            changed,
            started: Instant::now(),
            ejections: AtomicU64::new(0),
            table_replaced: Notify::new(),
            next_table: Notify::new(),
        }
    }

    /// The table in effect. Holding it delays the acknowledgement of later plans, so release it as soon as a backend is
    /// found.
    pub fn table(&self) -> Arc<Table> {
        Arc::clone(&self.current.read())
    }

    /// Applies a plan to all connections that look for a backend from now on.
    ///
    /// # Panics
    /// If the plan is older than the one in effect. The caller checks that; this protects `generation_never_falls`.
    pub fn change(&self, plan: &EdgePlan, reserved: &Reserved) -> Vec<LeftOut> {
        let mut replaced = self.replaced.lock();
        let mut backends = self.backends.lock();
        let table = Arc::new(Table::build(plan, reserved, &mut backends, Arc::clone(&self.changed)));
        let before = {
            let mut current = self.current.write();
            assert!(plan.generation >= current.generation, "generation_never_falls");
            std::mem::replace(&mut *current, Arc::clone(&table))
        };
        replaced.retain(|(_, table)| table.strong_count() > 0);
        replaced.push((before.generation, Arc::downgrade(&before)));
        drop(before);
        backends.forget_unused(plan, &table.instances().collect());
        self.changed.notify_one();
        self.table_replaced.notify_one();
        self.next_table.notify_waiters();
        table.left_out.clone()
    }

    /// Ends when another table comes into effect after this call.
    pub fn next_table(&self) -> impl Future<Output = ()> + '_ {
        self.next_table.notified()
    }

    /// Waits until the table in effect does not pause a route. It holds no table meanwhile.
    pub async fn until_resumed(&self, route: RouteId) {
        loop {
            let next_table = self.next_table();
            if !self.table().by_id(route).is_some_and(|route| route.is_paused) {
                return;
            }
            next_table.await;
        }
    }

    /// The newest generation such that no connection uses an older table any more.
    pub fn acknowledged(&self) -> Generation {
        let mut replaced = self.replaced.lock();
        replaced.retain(|(_, table)| table.strong_count() > 0);
        // Pairs with the release of a table by its last holder: a caller that reads `draining` after this sees the
        // connection that the holder has opened.
        fence(Acquire);
        let held = replaced.iter().map(|(generation, _)| *generation).min();
        // Still under the lock: a change in between would acknowledge the newer generation without a check.
        held.unwrap_or_else(|| self.generation())
    }

    /// The generation in effect for new connections.
    pub fn generation(&self) -> Generation {
        self.table().generation
    }

    /// Instances that are not in the plan in effect, and have open connections other than streams.
    pub fn draining(&self) -> Vec<InstanceId> {
        self.backends.lock().draining()
    }

    /// The draining instances that have open requests of HTTP routes.
    pub fn draining_requests(&self) -> Vec<InstanceId> {
        self.backends.lock().draining_requests()
    }

    /// Waits until the content of the next lease may have changed.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Signals that the content of the next lease may have changed.
    pub fn renew_early(&self) {
        self.changed.notify_one();
    }

    /// Milliseconds since the start; never 0. The clock of ejections.
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64 + 1
    }

    /// The hosts that a table or a connection refers to.
    pub fn hosts(&self) -> Vec<Arc<Host>> {
        self.backends.lock().hosts()
    }

    /// All instances with their counters, in the order of their ids.
    pub fn instance_metrics(&self) -> Vec<InstanceMetrics> {
        self.backends.lock().metrics()
    }
}

#[cfg(test)]
mod tests;
