//! How much output of instances a host keeps, and for how long.

use holdfast_types::{ByteSize, DurationMs, Name, Timestamp};
use std::{collections::BTreeMap, path::PathBuf};

/// The size at which an instance's log file is rotated.
pub const LOG_ROTATE_BYTES: ByteSize = ByteSize::from_mib(4);
/// The minimum of an instance's newest output that its host keeps.
pub const INSTANCE_LOG_RETAINED_BYTES: ByteSize = ByteSize::from_mib(10);
/// How long the output of instances that are gone is kept.
const LOG_RETENTION: DurationMs = DurationMs::from_secs(7 * 24 * 3600);
/// Compressed logs of removed instances that a host keeps per environment.
const ENV_LOG_ARCHIVE_BYTES: ByteSize = ByteSize::from_mib(64);
/// Compressed logs of removed instances that a host keeps in total.
const HOST_LOG_ARCHIVE_BYTES: ByteSize = ByteSize::from_mib(1024);
/// Logs of removed instances that a host keeps per process or task. A schedule would leave thousands.
pub(crate) const PROCESS_LOGS_KEPT: usize = 200;

/// The log of a deleted instance.
#[derive(Clone, Debug)]
pub(crate) struct ArchivedLog {
    pub env: String,
    pub process: Option<Name>,
    pub path: PathBuf,
    pub size: u64,
    pub ended: Timestamp,
}

/// Returns the paths of the archived logs that should be deleted.
///
/// The limits on the total size are divided by `limit_divisor`, so a larger divisor frees more space.
pub(crate) fn surplus(mut logs: Vec<ArchivedLog>, now: Timestamp, limit_divisor: u64) -> Vec<PathBuf> {
    // Each process keeps only its newest logs, and only for the retention time.
    logs.sort_by_key(|log| std::cmp::Reverse(log.ended));
    let cutoff = now.minus(LOG_RETENTION);
    let mut envs = BTreeMap::<String, Vec<ArchivedLog>>::new();
    let mut surplus = Vec::new();
    let mut counts_by_process = BTreeMap::<(String, Option<Name>), usize>::new();
    for log in logs {
        let count = counts_by_process.entry((log.env.clone(), log.process.clone())).or_default();
        *count += 1;
        if log.ended < cutoff || *count > PROCESS_LOGS_KEPT {
            surplus.push(log.path)
        } else {
            envs.entry(log.env.clone()).or_default().push(log)
        }
    }

    // While the remaining logs are too large, the environment that uses the most space loses its oldest log. This
    // way a noisy instance does not evict the logs of other environments.
    let host_limit = HOST_LOG_ARCHIVE_BYTES.bytes() / limit_divisor;
    let env_limit = ENV_LOG_ARCHIVE_BYTES.bytes() / limit_divisor;
    loop {
        let host_size: u64 = envs.values().map(|logs| total_size(logs)).sum();
        let Some(largest_env) = envs.values_mut().max_by_key(|logs| total_size(logs)) else { return surplus };
        if host_size <= host_limit && total_size(largest_env) <= env_limit {
            return surplus;
        }
        if let Some(oldest_log) = largest_env.pop() {
            surplus.push(oldest_log.path);
        }
    }
}

fn total_size(logs: &[ArchivedLog]) -> u64 {
    logs.iter().map(|log| log.size).sum()
}
