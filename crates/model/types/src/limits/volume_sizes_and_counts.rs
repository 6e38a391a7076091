//! How large a volume may be, and how many snapshots, backups and tasks it may have.

use crate::{ByteSize, DurationMs};

pub const VOLUME_MIN: ByteSize = ByteSize::from_mib(16);
pub const VOLUME_MAX: ByteSize = ByteSize::from_mib(8 << 20);
/// Volumes of one process.
pub const PROCESS_VOLUMES: usize = 8;
/// Snapshots that users take of one volume.
pub const VOLUME_SNAPSHOTS: usize = 16;
/// Recovery points that are kept of one environment. Each is a snapshot of every volume.
pub const ENV_POINTS: usize = 200;
/// How long a command before or after a snapshot may run, unless the manifest says so.
pub const SNAPSHOT_COMMAND_TIMEOUT: DurationMs = DurationMs::from_secs(60);
/// The most backups that a manifest may keep of one volume, and what is kept of a volume without a policy.
pub const VOLUME_BACKUPS: u32 = 400;
/// Tasks that may wait for one volume, and results that are kept.
pub const VOLUME_TASKS: usize = 16;
/// Bytes of an error text in the report of a volume.
pub const VOLUME_ERROR_BYTES: usize = 1000;
