//! Raises the event format once every member can read it. Members are upgraded one by one.

use super::Core;
use holdfast_domain::{Actor, ClusterCommand, Command};
use holdfast_types::limits;
use std::time::Duration;

/// Interval between checks.
const INTERVAL: Duration = Duration::from_millis(500);

/// Switches to the newest event format as soon as every member reads it, then returns.
pub(crate) async fn raise(core: Core) {
    let format = limits::EVENT_FORMAT;
    while core.state().format < format {
        if core.leads() && !core.state().cluster.is_empty() && core.0.log.all_read(format) {
            match core
                .submit(Command::Cluster(ClusterCommand::RaiseFormat { format }), Actor::System, None)
                .await
                .failure()
            {
                None => tracing::info!(format, "all members support the newest event format"),
                Some(why) => tracing::debug!(why, "the event format could not be raised yet"),
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
