//! Runs the long work of jobs at a low priority, and shows its progress.

use super::error::Failed;
use crate::volumes::Volume;
use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::runtime::{Builder, Runtime};

/// Between two looks at something that does not announce its changes.
pub(crate) const POLL: Duration = Duration::from_millis(250);

/// The threads of backups, verifications and restores. They have a low priority for processor and disk, and share
/// nothing with those that renew leases and run probes.
pub(super) static BACKGROUND: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).thread_name("volume-jobs").on_thread_start(lower_thread_priority).enable_all();
    builder.build().expect("threads can be started")
});

fn lower_thread_priority() {
    // Not relative to the current priority: these threads start each other.
    if let Err(error) = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 10) {
        tracing::debug!(%error, "cannot lower thread priority");
    }
}

/// Runs long work that blocks, at a low priority.
pub(crate) async fn background<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failed> + Send + 'static,
) -> Result<T, Failed> {
    BACKGROUND.spawn_blocking(work).await.map_err(|error| error.to_string())?
}

/// Shows progress in the activity of a volume.
pub(crate) fn progress<'a>(volume: &'a Volume, what: &'static str) -> impl Fn(u64, u64) + Sync + 'a {
    volume.set_activity(Some(what.into()));
    let shown = AtomicU64::new(u64::MAX);
    move |done, all| {
        let percent = (done.saturating_mul(100) / all.max(1)).min(100);
        if shown.swap(percent, Relaxed) != percent {
            volume.set_activity(Some(format!("{what}, {percent} %")));
        }
    }
}
