//! Limits of volumes, their snapshots and their backups.

use crate::{ByteSize, DurationMs};

/// The smallest volume.
pub const VOLUME_MIN: ByteSize = ByteSize::from_mib(16);
/// The largest volume.
pub const VOLUME_MAX: ByteSize = ByteSize::from_mib(8 << 20);
/// Volumes of one process.
pub const PROCESS_VOLUMES: usize = 8;
/// Snapshots that users take of one volume.
pub const VOLUME_SNAPSHOTS: usize = 16;
/// Snapshots from before hand-overs that are kept of one volume.
pub const HANDOVER_SNAPSHOTS: usize = 2;
/// How long a snapshot from before a hand-over is kept.
pub const HANDOVER_SNAPSHOT_AGE: DurationMs = DurationMs::from_secs(24 * 3600);
/// The most backups that a manifest may keep of one volume, and what is kept of a volume without a policy.
pub const VOLUME_BACKUPS: u32 = 400;
/// The shortest time between two scheduled backups or verifications.
pub const VOLUME_BACKUP_INTERVAL_MIN: DurationMs = DurationMs::from_secs(1);
/// Tasks that may wait for one volume, and results that are kept.
pub const VOLUME_TASKS: usize = 16;
/// How long a command before or after a snapshot may run.
pub const SNAPSHOT_COMMAND: DurationMs = DurationMs::from_secs(60);
/// How long the command that verifies a backup may run.
pub const VERIFY_COMMAND: DurationMs = DurationMs::from_secs(3600);
/// Bytes of an error text in the report of a volume.
pub const VOLUME_ERROR_BYTES: usize = 1000;
/// A volume is nearly full from this share of use on, in percent.
pub const VOLUME_NEARLY_FULL_PERCENT: u64 = 90;
/// The first scheduled backup follows this long after a volume was first used, or after its interval if that is shorter.
pub const VOLUME_FIRST_BACKUP: DurationMs = DurationMs::from_secs(60);
/// How long a scheduled backup waits for a writer that is not ready.
pub const VOLUME_BACKUP_WRITER_WAIT: DurationMs = DurationMs::from_secs(300);
/// The first and the longest wait after a failed backup or verification. It is never longer than their interval.
pub const VOLUME_BACKUP_RETRY: (DurationMs, DurationMs) =
    (DurationMs::from_secs(10), DurationMs::from_secs(3600));
/// How often an agent asks whether the backup store of a volume has changed.
pub const VOLUME_STORE_REFRESH: DurationMs = DurationMs::from_secs(60);
/// The shortest time between two prunes of a volume's repository, unless [`VOLUME_PRUNE_BATCH`] backups have expired.
pub const VOLUME_PRUNE_INTERVAL: DurationMs = DurationMs::from_secs(3600);
/// So many expired backups are pruned without waiting.
pub const VOLUME_PRUNE_BATCH: usize = 16;
/// Restores that run at the same time on one node.
pub const NODE_RESTORES: usize = 2;
/// Threads of one backup or restore. Each holds about one pack in memory.
pub const VOLUME_BACKUP_THREADS: usize = 4;
/// The size from which a pack of a volume's repository is uploaded. An interrupted backup loses those in progress.
pub const VOLUME_BACKUP_PACK: usize = 8 << 20;
/// Chunks in one index file of a volume's repository.
pub const VOLUME_BACKUP_INDEX: usize = 20_000;
/// The largest file of a volume's repository that is read whole, also after decompression.
pub const VOLUME_BACKUP_FILE: u64 = 256 << 20;
/// How often the lock of a volume's repository is renewed.
pub const REPOSITORY_LOCK_RENEW: DurationMs = DurationMs::from_secs(5 * 60);
/// A lock that was not renewed for this long is given up by its holder, some time before others ignore it.
pub const REPOSITORY_LOCK_LOST: DurationMs = DurationMs::from_secs(22 * 60);
/// A lock of this age is ignored and removed, as `restic unlock` does.
pub const REPOSITORY_LOCK_STALE: DurationMs = DurationMs::from_secs(30 * 60);
/// Copies into or out of volumes that an agent runs at once.
pub const VOLUME_COPIES: usize = 4;
/// The largest piece of such a copy.
pub const VOLUME_COPY_PIECE: usize = 256 << 10;
/// A copy that makes no progress for this long fails.
pub const VOLUME_COPY_STALL: DurationMs = DurationMs::from_secs(300);
/// How deep directories of a copy may be nested.
pub const VOLUME_COPY_DEPTH: usize = 128;
/// How often an agent measures its volumes and looks for errors of their file systems.
pub const VOLUME_LOOK: DurationMs = DurationMs::from_secs(1);
/// How often an instance that is next looks whether the last processes of the previous one have ended.
pub const VOLUME_WRITER_LOOK: DurationMs = DurationMs::from_ms(5);
/// The time between two stored samples of a volume's usage.
pub const VOLUME_SAMPLE_EVERY: DurationMs = DurationMs::from_secs(3600);
/// The shortest and the longest time that the growth of a volume is averaged over.
pub const VOLUME_GROWTH_SPAN: (DurationMs, DurationMs) =
    (DurationMs::from_secs(6 * 3600), DurationMs::from_secs(7 * 24 * 3600));
/// Volumes of one environment that are not deleted.
pub const ENV_VOLUMES: usize = 4096;
/// Bytes of the URL of a backup store or a repository.
pub const BACKUP_STORE_URL_BYTES: usize = 1000;
/// How late the proof of a volume's backup may be, beyond twice its schedule.
pub const VOLUME_PROOF_SLACK: DurationMs = DurationMs::from_secs(600);
/// How far the use of a nearly full volume must fall before its alert ends, in percent.
pub const VOLUME_FULL_HYSTERESIS_PERCENT: u64 = 2;
