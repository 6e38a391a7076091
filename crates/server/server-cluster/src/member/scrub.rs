//! Checks the archived segments of the log in the background, because a start does not read them.

use super::Cluster;
use holdfast_log::wal::Scrubbed;
use holdfast_types::{DurationMs, Index};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The pause before each segment, so that the scrub takes little of the disk and the processor.
const SEGMENT_PAUSE: DurationMs = DurationMs::from_secs(2);
/// The pause between two passes over the archive.
const PASS_PAUSE: DurationMs = DurationMs::from_secs(24 * 3600);

impl Cluster {
    /// Checks the whole archive after the start and then daily, until shutdown. A member that finds damage ends, and its
    /// next start repairs the log from the others. A single server goes on, and reports it: [`Self::damage_warning`].
    pub async fn scrub_archive(self, shutdown: CancellationToken) {
        let passes = async {
            loop {
                self.scrub_once().await;
                sleep(PASS_PAUSE.into()).await;
            }
        };
        shutdown.run_until_cancelled(passes).await;
    }

    /// Verifies every archived segment of the log, one at a time. Any damage becomes a warning in this member's status.
    async fn scrub_once(&self) {
        let mut after = Index::ZERO;
        let mut is_intact = true;
        loop {
            sleep(SEGMENT_PAUSE.into()).await;
            let log = self.0.log.clone();
            let (end, result) = match tokio::task::spawn_blocking(move || log.scrub(after)).await {
                Ok(Some(Scrubbed { end, result })) => (end, result),
                Ok(None) => break,
                Err(error) => {
                    tracing::error!(%error, "checking the archive of the log failed");
                    return;
                }
            };
            after = end;

            let Err(error) = result else { continue };
            tracing::error!(%error, "an archived segment of the log is damaged or unreadable");
            is_intact = false;
            *self.0.archive_damage.lock() = Some(format!(
                "old events of its log cannot be read ({error}); check the disk, and list all damage with: \
                 holdfast log verify --data-dir {}",
                self.0.data_dir.display()
            ));
        }

        if is_intact {
            *self.0.archive_damage.lock() = None;
        }
    }
}
