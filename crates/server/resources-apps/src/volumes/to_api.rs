//! Volumes as users see them: their state, how full they are, and what they can be restored to.

use holdfast_api::{
    DatabaseStandby, RecoveryCopy, RecoveryPointRow, TimeRange, VolumeAttachment, VolumeDatabase, VolumeRow,
    VolumeState, proven_copy,
};
use holdfast_domain::{
    NodeHealth, State,
    plan::{Observed, PairView},
    volumes::{DataCopy, History, RecoveryPoint, Rooms, Volume, moves::MoveCheck},
};
use holdfast_types::{
    DurationMs, EnvId, Name, NodeId, Timestamp, VolumeId,
    advice::Advice,
    volume::{Condition, DesiredVolume, Integrity, Origin, Usage},
};
use std::sync::OnceLock;

const DAY_MS: u128 = 24 * 3600 * 1000;
/// A volume that takes longer than this to fill has no date for it.
const FORECAST_MS: u128 = 3650 * DAY_MS;

/// What rows are made from.
pub struct Rows<'a> {
    pub state: &'a State,
    pub observed: &'a Observed,
    pub now: Timestamp,
    rooms: OnceLock<Rooms>,
}

/// The names of its app and environment, which may be deleted.
pub(super) fn app_and_env(volume: &Volume) -> Option<(Name, Name)> {
    let mut parts = volume.label.split('/');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// The name of a node, or its id if it was removed.
pub(crate) fn node_name(state: &State, id: NodeId) -> String {
    state.nodes.get(&id).map_or_else(|| id.to_string(), |node| node.name.to_string())
}

/// How a command names it: by its id unless it has its name.
pub(crate) fn name_or_id(id: VolumeId, volume: &Volume) -> String {
    if volume.is_current() { volume.short_name() } else { id.to_string() }
}

/// `last proven copy: 6 h old, restored in 41 s`
fn describe_proven_copy(volume: &Volume, now: Timestamp) -> String {
    let copy = volume.last_proven().and_then(|backup| proven_copy(backup, now));
    copy.map_or_else(|| "no proven copy".to_owned(), |copy| format!("last proven copy: {copy}"))
}

/// What becomes of the old volume of a move or a promotion, as sentences; none for any other volume.
fn old_volume_note(state: &State, id: VolumeId, volume: &Volume) -> Option<String> {
    if volume.desired != DesiredVolume::Fenced {
        return None;
    }
    if volume.is_former_primary() {
        return Some(former_primary_note(state, id, volume));
    }

    let check = volume.move_check?;
    let old = format!(
        "The old copy of {} from before its move is kept on {}",
        volume.short_name(),
        node_name(state, volume.node)
    );
    Some(match (check, state.source_expiry(id, volume)) {
        (MoveCheck::Matched | MoveCheck::Pending, _) if state.lasting_snapshots(volume) > 0 => {
            format!("{old} {}.", until_deleted(id))
        }
        (MoveCheck::Matched, Some(expiry)) => {
            format!("{old} until {expiry}. All its data has arrived: the hashes match.")
        }
        (MoveCheck::Matched, None) => format!("{old}, because it may be needed for a restore."),
        (MoveCheck::Pending, _) => {
            format!("{old}. It is deleted a day after the move, if both hosts have reported the same hash.")
        }
        (MoveCheck::Differs | MoveCheck::Impossible, _) => {
            format!("{old} until you delete it, because its data is not known to have arrived.")
        }
    })
}

fn until_deleted(id: VolumeId) -> String {
    format!("with the snapshots that users have taken, until you run {}", Advice::DeleteVolume { volume: id })
}

fn former_primary_note(state: &State, id: VolumeId, volume: &Volume) -> String {
    let node = node_name(state, volume.node);
    let kept = format!("The former primary of {} is kept on {node}", volume.short_name());
    let note = match state.source_expiry(id, volume) {
        Some(expiry) => format!("{kept} until {expiry}"),
        None if state.lasting_snapshots(volume) > 0 => format!("{kept} {}", until_deleted(id)),
        None => format!("{kept}, because it may be needed for a restore"),
    };

    let successor = volume.replaced_by.and_then(|id| state.volumes.get(id));
    match successor.and_then(|successor| state.failover_text(successor)) {
        Some(failover) => format!("{note}; {failover}."),
        None => format!("{note}."),
    }
}

/// The lifecycle state of a volume.
pub fn state_of(state: &State, volume: &Volume) -> VolumeState {
    match (volume.desired, &volume.report.condition) {
        (DesiredVolume::Deleted, _) if volume.is_gone_or_kept() => VolumeState::Deleted,
        (DesiredVolume::Deleted, _) => VolumeState::Deleting,
        (DesiredVolume::Fenced, _) => VolumeState::Fenced,
        _ if !volume.instances.is_empty() && state.is_deleted(volume.env) => VolumeState::Deleting,
        _ if volume.is_unfinished_move() => VolumeState::Receiving,
        _ if volume.is_standby() => VolumeState::Standby,
        (_, Condition::Damaged(_) | Condition::Deleted) => VolumeState::Damaged,
        _ if volume.offline.is_some() => VolumeState::NodeLost,
        (_, Condition::Failed(_)) => VolumeState::Failed,
        (_, Condition::Creating) if volume.origin == Origin::Empty => VolumeState::Creating,
        (_, Condition::Creating) => VolumeState::Restoring,
        _ if !volume.instances.is_empty() => VolumeState::InUse,
        _ if state
            .declared_volume(volume.env, &volume.name)
            .is_some_and(|declared| volume.replica == 0 || !declared.is_shared()) =>
        {
            VolumeState::Attached
        }
        _ => VolumeState::Detached,
    }
}

impl<'a> Rows<'a> {
    pub const fn new(state: &'a State, observed: &'a Observed, now: Timestamp) -> Self {
        Self { state, observed, now, rooms: OnceLock::new() }
    }

    /// The volumes of an environment that are still on their nodes.
    pub fn of_env(&self, env: EnvId) -> Vec<VolumeRow> {
        let kept = self.state.volumes.of_env(env).filter(|(_, volume)| !volume.is_gone_or_kept());
        let mut rows: Vec<_> = kept.filter_map(|(id, volume)| self.summary_row(id, volume)).collect();
        rows.sort_by(|one, other| one.name.cmp(&other.name));
        rows
    }

    /// How full a volume is, while the lease of its node lasts. The age is checked, because a former leader still has
    /// old leases.
    pub fn usage(&self, id: VolumeId, volume: &Volume) -> Option<&Usage> {
        let agent = self.observed.nodes.get(&volume.node)?.agent.as_ref()?;
        if self.now > agent.last.plus(self.observed.lease()) {
            return None;
        }
        agent.volumes.as_ref()?.usage.get(&id)
    }

    /// Describes a volume with all its backups and recovery points.
    pub(super) fn full(&self, id: VolumeId, volume: &Volume) -> Option<VolumeRow> {
        let mut row = self.summary_row(id, volume)?;
        row.backups.clone_from(&volume.report.backups);
        row.earlier_backups =
            self.state.earlier_backups(id).into_iter().map(|(_, backup)| backup.clone()).collect();

        let history = self.state.history(id, self.rooms());
        for point in &history.abandoned {
            row.recovery_points.push(RecoveryPointRow { is_abandoned: true, ..point_row(point) });
        }
        row.recovery_points.extend(history.present.iter().map(point_row));
        Some(row)
    }

    /// Describes a volume for a list. Of its backups, only the newest one and the newest proven one are included.
    pub(super) fn summary_row(&self, id: VolumeId, volume: &Volume) -> Option<VolumeRow> {
        let state = self.state;
        let report = &volume.report;
        let (app, env) = app_and_env(volume)?;
        let history = state.history(id, self.rooms());
        let node_online =
            state.nodes.get(&volume.node).is_some_and(|node| node.health == NodeHealth::Reachable);
        let usage = self.usage(id, volume);
        let inode_usage = usage.filter(|usage| usage.inodes_used > 0);

        let newest = report.backups.last();
        let newest_proven = report.backups.iter().rfind(|backup| backup.proof.is_some());
        let mut backups = Vec::new();
        if newest_proven != newest {
            backups.extend(newest_proven.cloned());
        }
        backups.extend(newest.cloned());

        // A restore that is still under way counts as the replacement too.
        let replaced_by =
            volume.replaced_by.or_else(|| state.volumes.replacement(id).map(|(new_id, _)| new_id));

        Some(VolumeRow {
            id,
            name: volume.short_name(),
            app,
            env,
            node: node_name(state, volume.node),
            node_online,
            state: state_of(state, volume),
            created: volume.created,
            size: volume.size,
            grows: state.grows_by_itself(volume),
            used: usage.map(|usage| usage.used),
            free: usage.map(|usage| usage.free),
            inodes_used: inode_usage.map(|usage| usage.inodes_used),
            inodes_free: inode_usage.map(|usage| usage.inodes_free),
            growth_per_day: usage.and_then(|usage| usage.growth_per_day),
            full_at: usage.and_then(|usage| full_at(usage, self.now)),
            attachment: self.attachment(id, volume),
            is_guest_written: volume.guest_since.is_some(),
            is_trusted: volume.is_trusted,
            activity: usage.and_then(|usage| usage.activity.clone()),
            policy: state.backup_policy(volume),
            snapshots: report.snapshots.clone(),
            backups,
            earlier_backups: Vec::new(),
            source: volume.source.clone(),
            newest_copy: history.newest_stored().as_ref().map(point_row),
            recovery_points: Vec::new(),
            replaces: volume.replaces,
            replaced_by,
            after_move: old_volume_note(state, id, volume),
            backup_count: report.backups.len(),
            backup_failure: report.backup_failure.clone(),
            verify_failure: report.verify_failure.clone(),
            handover: report.handover,
            tasks: volume.tasks.clone(),
            results: report.results.clone(),
            proven: describe_proven_copy(volume, self.now),
            problems: self.problems(id, volume),
            database: self.database(id, volume, &history),
        })
    }

    /// Where the manifest mounts a volume; none if it is detached.
    fn attachment(&self, id: VolumeId, volume: &Volume) -> Option<VolumeAttachment> {
        let declared = self.state.declared_volume(volume.env, &volume.name)?;
        // Once a volume is shared, only that of the first replica is mounted.
        if !volume.is_current() || (declared.is_shared() && volume.replica > 0) {
            return None;
        }

        let (process, path) = declared.users().next()?;
        Some(VolumeAttachment {
            process: process.clone(),
            path: path.to_owned(),
            instance: self.state.writer(id),
            mounts: declared.mounts.clone(),
        })
    }

    /// What the leases of nodes say of volumes.
    pub(super) fn rooms(&self) -> &Rooms {
        self.rooms.get_or_init(|| Rooms::of(self.observed))
    }

    fn database(&self, id: VolumeId, volume: &Volume, history: &History<'_>) -> Option<VolumeDatabase> {
        let version = volume.database.as_ref()?.database.version;
        let usage = self.usage(id, volume).and_then(|usage| usage.database).unwrap_or_default();
        let (connections, max_connections) = usage.connections.unzip();
        let points = self.state.restore_points(volume.env);
        Some(VolumeDatabase {
            version,
            size: usage.size,
            connections,
            max_connections,
            restorable: history.time_ranges().into_iter().map(|(from, to)| TimeRange { from, to }).collect(),
            restored_to: volume.restored_to(),
            restore_points: points.into_iter().map(|(release, at)| (release.to_string(), at)).collect(),
            standby: self.standby(id, volume),
        })
    }

    /// The standby of a volume's database, if that has one or is to have one.
    pub fn standby(&self, id: VolumeId, volume: &Volume) -> Option<DatabaseStandby> {
        let view = PairView::of(self.state, self.observed, id, self.now)?;
        let pair = volume.pair.as_deref();
        Some(DatabaseStandby {
            mode: view.mode,
            epoch: pair.map_or(1, |pair| pair.epoch),
            node: view.standby_volume().map(|standby| node_name(self.state, standby.node)),
            lag: view.lag(),
            obstacle: view.failover_obstacle(),
            is_being_promoted: volume.standby().is_some_and(|standby| standby.phase.attempt().is_some()),
            last_abandonment: pair
                .and_then(|pair| pair.abandoned.as_ref())
                .map(|abandoned| abandoned.why.clone()),
        })
    }
}

/// A point of the present history as a row.
fn point_row(point: &RecoveryPoint<'_>) -> RecoveryPointRow {
    let copy = match point.copy {
        DataCopy::Snapshot(snapshot) => RecoveryCopy::Snapshot(snapshot.number),
        DataCopy::Backup(backup) => RecoveryCopy::Backup(backup.id.clone()),
        DataCopy::Wal { base, .. } => RecoveryCopy::BackupAndWal(base.id.clone()),
    };
    let proof = match point.integrity {
        Integrity::Proven => point.backup().and_then(|backup| backup.proof),
        Integrity::Unproven | Integrity::Damaged => None,
    };

    RecoveryPointRow {
        volume: point.owner_id,
        copy,
        at: point.at,
        integrity: point.integrity,
        proof,
        is_abandoned: false,
        description: point.to_string(),
    }
}

pub fn full_at(usage: &Usage, now: Timestamp) -> Option<Timestamp> {
    let left = (u128::from(usage.free.bytes()) * DAY_MS).checked_div(usage.growth_per_day?.bytes().into())?;
    (left <= FORECAST_MS).then(|| now.plus(DurationMs::from_ms(left as u64)))
}
