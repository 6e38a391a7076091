//! Volumes, by their ids. Only the leader has their usage, so only it reports them.

use super::{Page, or_infinity};
use holdfast_api::VolumeState;
use holdfast_resources_apps::volumes::to_api::{Rows, state_of};
use holdfast_server_http::ApiState;
use std::cmp::Reverse;

/// Nodes that have lines of their own in a server's metrics: those silent for longest.
pub(super) const METRICS_NODES: usize = 1024;

/// Writes the metrics of volumes: their states, their usage, the age of their backups, and the room for new ones.
pub(crate) fn figures(http: &ApiState, page: &mut Page) {
    use VolumeState::{
        Attached, Creating, Damaged, Deleting, Detached, Failed, Fenced, InUse, NodeLost, Receiving,
        Restoring, Standby,
    };
    if !http.core.leads() {
        return;
    }

    let (observed, now) = http.core.observed();
    let state = http.core.state();
    let volume_states: Vec<_> = state.volumes.all.values().map(|volume| state_of(&state, volume)).collect();
    let variants = [
        Creating, Restoring, Receiving, Standby, Failed, Attached, InUse, Detached, Damaged, NodeLost,
        Fenced, Deleting,
    ];
    let counts = variants.map(|variant| {
        let count = volume_states.iter().filter(|volume_state| **volume_state == variant).count();
        (variant.as_str().replace(' ', "_"), count)
    });
    page.by("volumes", "gauge", "Volumes, by their state.", "state", counts);

    // Only a limited number of volumes get their own series. Those with the most alerts are preferred.
    let mut current: Vec<_> = state.volumes.all.iter().filter(|(_, volume)| volume.is_current()).collect();
    current.sort_by_key(|(_, volume)| Reverse(volume.alerts.len()));
    let left_out = current.len().saturating_sub(METRICS_NODES);
    page.gauge("volumes_left_out", "Volumes omitted from the per-volume series.", left_out);
    current.truncate(METRICS_NODES);

    let rows = Rows::new(&state, &observed, now);
    let mut usages = Vec::new();
    for &(id, volume) in &current {
        if let Some(usage) = rows.usage(*id, volume) {
            usages.push((id, usage));
        }
    }
    let used_bytes = usages.iter().map(|(id, usage)| (id, usage.used.bytes()));
    page.by("volume_used_bytes", "gauge", "Space used by the files of a volume.", "volume", used_bytes);
    let free_bytes = usages.iter().map(|(id, usage)| (id, usage.free.bytes()));
    page.by("volume_free_bytes", "gauge", "Free space of a volume.", "volume", free_bytes);
    let used_inodes = usages.iter().map(|(id, usage)| (id, usage.inodes_used));
    page.by(
        "volume_used_inodes",
        "gauge",
        "Files, directories and links in a volume.",
        "volume",
        used_inodes,
    );
    let free_inodes = usages.iter().map(|(id, usage)| (id, usage.inodes_free));
    page.by("volume_free_inodes", "gauge", "Free inodes of a volume.", "volume", free_inodes);

    let ages = current.iter().map(|(id, volume)| {
        let age = volume.last_proven().map(|backup| now.since(backup.at).as_ms() / 1000);
        (id, or_infinity(age))
    });
    let help = "The age of the last proven backup of a volume; +Inf if it has none.";
    page.by("volume_proven_age_seconds", "gauge", help, "volume", ages);

    let standbys: Vec<_> =
        current.iter().filter_map(|(id, volume)| Some((id, rows.standby(**id, volume)?))).collect();
    let safe = standbys.iter().map(|(id, standby)| (id, u8::from(standby.obstacle.is_none())));
    let help =
        "Whether the standby of a database could take over now without a loss. The volume is the primary's.";
    page.by("volume_failover_safe", "gauge", help, "volume", safe);
    let lags = standbys.iter().map(|(id, standby)| (id, or_infinity(standby.lag.map(|lag| lag.bytes()))));
    let help = "The WAL that the standby of a database has not replayed; +Inf if it is not connected.";
    page.by("volume_standby_lag_bytes", "gauge", help, "volume", lags);

    let rooms = observed.nodes.iter().filter_map(|(id, report)| {
        let volumes = report.agent.as_ref()?.volumes.as_ref()?;
        let room = holdfast_domain::volumes::room(&state, *id, volumes);
        Some((id, room.bytes()))
    });
    let help = "Space available for new volumes on a node.";
    page.by("volume_room_bytes", "gauge", help, "node", rooms.take(METRICS_NODES));
}
