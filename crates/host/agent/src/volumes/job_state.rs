//! What jobs share in memory: the locks and signals of one volume, and the queues and counters of the node.

use crate::metrics::NamedCount;
use holdfast_agent_host::tenant::{Slot, Tenant, TenantPool};
use holdfast_os::SealingKey;
use holdfast_types::{
    database::DatabaseUsage, standby::PairStatus, volume::BackupStore, volume_move::Progress,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};
use tokio::sync::{Mutex, MutexGuard, Notify, watch};
use tokio_util::sync::CancellationToken;

/// Restores that run at the same time on one node. One environment gets two.
const NODE_RESTORES: usize = 5;
/// Backups and verifications that have the turn of a node or are next. Others wait for their environment's share of these.
const NODE_JOB_QUEUE: usize = 6;

/// What the jobs of one volume share.
#[derive(Default)]
pub(crate) struct JobState {
    /// Held while a snapshot is taken or deleted.
    pub(crate) snapshots: Arc<Mutex<()>>,
    /// Notified after a hand-over's snapshot.
    pub(crate) snapshot_taken: Notify,
    /// Notified when the pool has removed recovery points to make room.
    pub(crate) points_removed: Notify,
    /// Whether a writer that was ready has fallen asleep. Its files are complete although no writer is ready.
    pub(crate) has_slept: AtomicBool,
    /// Held during a backup or verification. An upgrade makes backups beside the schedule.
    pub(crate) running: Mutex<()>,
    /// Whether the pool is known to have no base for its next backup.
    pub(crate) has_no_backup_base: AtomicBool,
    /// Held while the repository may be created.
    pub(crate) opening: Mutex<()>,
    /// The repository for new backups, as it was last fetched.
    pub(crate) store: parking_lot::Mutex<Option<BackupStore>>,
    /// What the archiver has last seen of a database.
    pub(crate) database: watch::Sender<DatabaseUsage>,
    /// Held while the agent sets its password in a database and logs in with it.
    pub(crate) logging_in: Mutex<()>,
    /// Present while its database has a role in a pair.
    pub(crate) pair: parking_lot::Mutex<Option<PairStatus>>,
    /// Notified when the archiver is not to wait for its next round.
    pub(crate) upload_wanted: Notify,
    /// Notified when a series of WAL needs its base backup.
    pub(crate) series_begun: Notify,
    /// Held while the snapshots of a move's rounds are taken, read or deleted.
    pub(crate) sending: Mutex<()>,
    /// Ends the newest connection over which the volume is sent.
    pub(crate) move_connection: parking_lot::Mutex<CancellationToken>,
    /// Present while a move fills the volume.
    pub(crate) move_progress: parking_lot::Mutex<Option<Progress>>,
}

/// What the jobs of all volumes share.
pub(crate) struct Node {
    queue: TenantPool,
    /// Held during a backup or verification, unless that takes too long.
    turn: Mutex<()>,
    /// Restores do not wait for backups: an app waits for them.
    pub(crate) restores: TenantPool,
    /// The key of the node's copies of backup stores. Locked while one of them is used.
    pub(crate) key: parking_lot::Mutex<Option<SealingKey>>,
    /// The time up to which the moves from this node have used their share of the disk and the link.
    pub(crate) moves_booked_until: parking_lot::Mutex<Instant>,
    /// Notified when the leader has to learn the state of a pair at once.
    pub(crate) lease_wanted: Notify,
    pub(crate) backups: Counter,
    pub(crate) verifications: Counter,
}

#[derive(Default)]
pub(crate) struct Counter {
    all: AtomicU64,
    failed: AtomicU64,
}

impl Default for Node {
    fn default() -> Self {
        Self {
            queue: TenantPool::new("queued backups and verifications", NODE_JOB_QUEUE),
            turn: Mutex::default(),
            restores: TenantPool::new("restores", NODE_RESTORES),
            key: parking_lot::Mutex::default(),
            moves_booked_until: parking_lot::Mutex::new(Instant::now()),
            lease_wanted: Notify::new(),
            backups: Counter::default(),
            verifications: Counter::default(),
        }
    }
}

impl Node {
    /// Waits for the turn of a backup or verification.
    pub(crate) async fn take_turn(&self, tenant: &Tenant) -> (Slot, MutexGuard<'_, ()>) {
        let queued = self.queue.take(tenant.holders()).await;
        (queued, self.turn.lock().await)
    }

    /// The counters of the node's jobs, for the metrics.
    pub(super) fn counters(&self) -> Vec<NamedCount> {
        let Self { backups, verifications, .. } = self;
        let all = [
            ("volume_backups_total", "Volume backups, including failures.", &backups.all),
            ("volume_backup_failures_total", "Backups of volumes that failed.", &backups.failed),
            ("volume_verifications_total", "Backup verifications, including failures.", &verifications.all),
            ("volume_verification_failures_total", "Verifications that failed.", &verifications.failed),
        ];
        all.map(|(name, help, counter)| NamedCount { name, help, count: counter.load(Relaxed) }).into()
    }
}

impl Counter {
    /// Counts a job, and its failure if it has one.
    pub(crate) fn add<E>(&self, failed: Option<&E>) {
        self.all.fetch_add(1, Relaxed);
        self.failed.fetch_add(u64::from(failed.is_some()), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn environment_with_many_jobs_leaves_room_in_the_queue() {
        let node = Node::default();
        let busy: Vec<Tenant> = (0..20).map(|env| Tenant::new("acme", "hog", env % 5)).collect();
        let _running = node.take_turn(&busy[0]).now_or_never().expect("the node is idle");
        let mut waiting: Vec<_> = busy.iter().map(|tenant| Box::pin(node.take_turn(tenant))).collect();
        assert!(waiting.iter_mut().all(|job| job.now_or_never().is_none()));
        assert_eq!(node.queue.used(), 4);
        assert_eq!(node.queue.refusal(Tenant::new("acme", "shop", "prod").holders()), None);
    }
}
