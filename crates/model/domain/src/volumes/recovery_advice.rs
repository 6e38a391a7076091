//! Which recovery point a restore takes by default, what it passes over, and what users are told to run.

use super::{DataCopy, History, RecoveryPoint, Rooms, Volume};
use crate::state::State;
use holdfast_types::{
    NodeId, VolumeId,
    advice::{ANY_NODE, Advice, DatabaseSource, VolumeSource},
    volume::{Condition, DesiredVolume, Integrity},
};
use std::fmt;

/// A newer copy than the one that a restore takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PassedOver {
    /// The copy, for people.
    pub copy: String,
    /// The node that alone has it, if that cannot be used now.
    pub only_on: Option<String>,
    /// The command that restores it.
    pub command: Advice,
}

/// The way back for a lost or damaged volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryAdvice {
    /// What there is to restore, as a clause: `its newest copy is backup … (proven)`.
    pub finding: String,
    /// The command that restores it; `None` if there is no copy.
    pub command: Option<Advice>,
}

impl fmt::Display for PassedOver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { copy, only_on, command } = self;
        match only_on {
            Some(node) => write!(
                f,
                "This passes over {copy}, which is newer, but only on {node}. To restore it when that host can be used: {command}"
            ),
            None => write!(f, "This passes over {copy}, which is newer. To restore that instead: {command}"),
        }
    }
}

impl fmt::Display for RecoveryAdvice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.command {
            Some(command) => write!(f, "{}: {command}", self.finding),
            None => f.write_str(&self.finding),
        }
    }
}

/// `backup 1a2b3c4d of TIME (proven) and its archived WAL up to TIME`
impl fmt::Display for RecoveryPoint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, integrity, .. } = self;
        match self.copy {
            DataCopy::Snapshot(snapshot) => write!(f, "snapshot {} of {at} ({integrity})", snapshot.number),
            DataCopy::Backup(backup) => write!(f, "backup {:.8} of {at} ({integrity})", backup.id),
            DataCopy::Wal { base, replay, .. } => {
                let reach = if replay.is_open_ended() { "at least up to" } else { "up to" };
                write!(
                    f,
                    "backup {:.8} of {} ({integrity}) and its archived WAL {reach} {at}",
                    base.id, base.at
                )
            }
        }
    }
}

impl RecoveryPoint<'_> {
    /// The command that restores exactly this point in the place of the volume with this name. It also works after another
    /// restore has replaced that volume.
    fn command(&self, name: &str, to: Option<String>) -> Advice {
        let name = name.to_owned();
        match self.copy {
            DataCopy::Snapshot(snapshot) => Advice::RestoreVolume {
                volume: self.owner_id.to_string(),
                from: VolumeSource::Snapshot(snapshot.number),
                to: None,
            },
            DataCopy::Backup(backup) => {
                Advice::RestoreVolume { volume: name, from: VolumeSource::Backup(backup.id.clone()), to }
            }
            DataCopy::Wal { base, .. } => {
                Advice::RestoreDatabase { database: name, from: DatabaseSource::Backup(base.id.clone()), to }
            }
        }
    }

    /// This point for people, as one that a restore of `chosen` passes over.
    fn describe_beyond(&self, chosen: &Self) -> String {
        match (self.copy, chosen.copy) {
            (DataCopy::Wal { base, .. }, DataCopy::Wal { base: chosen_base, .. })
                if base.id == chosen_base.id =>
            {
                format!("the archived WAL from {} to {}", chosen.at, self.at)
            }
            _ => self.to_string(),
        }
    }

    /// Whether this point, which comes later in the history, may have a write that `earlier` lacks.
    fn may_have_newer_data_than(&self, earlier: &Self) -> bool {
        match (self.copy, earlier.copy) {
            // Another base backup leads to the same end, unless the archive has not reached it.
            (
                DataCopy::Wal { start, replay, .. },
                DataCopy::Wal { start: earlier_start, replay: earlier_replay, .. },
            ) => start.series != earlier_start.series || replay != earlier_replay || self.at > earlier.at,
            // The archive of a database that was stopped for its backup has nothing more.
            (DataCopy::Wal { start, .. }, DataCopy::Backup(backup))
                if backup.wal.is_some_and(|own| own.series == start.series) =>
            {
                self.at > earlier.at
                    || (self.is_open_ended() && self.owner.detached.is_none_or(|at| at > earlier.at))
            }
            _ => true,
        }
    }
}

impl State {
    /// Whether the data of a volume is out of reach or of no use, so that its user wants the newest copy. The user of a
    /// healthy volume wants to go back.
    pub fn needs_recovery(&self, volume: &Volume) -> bool {
        self.is_node_lost(volume)
            || volume.desired == DesiredVolume::Deleted
            || volume.report.condition != Condition::Ready
    }

    /// The point that a restore takes if its user names none. `to` is the node that the user has chosen.
    pub(super) fn default_point<'a>(
        &self,
        volume: &Volume,
        history: &History<'a>,
        to: Option<NodeId>,
    ) -> Option<RecoveryPoint<'a>> {
        if self.needs_recovery(volume) {
            history.usable().find(|point| self.can_read(point, to)).copied()
        } else if volume.database.is_some() {
            history.newest_stored()
        } else {
            history.last_proven_backup()
        }
    }

    /// Lists the recovery points that are newer than `chosen`, newest first, so that the user can pick one instead.
    ///
    /// The list stops at the first point that is intact and readable. It includes at most one damaged point and one
    /// point on a lost node. `to` is the node to name in the suggested restore commands.
    pub(super) fn passed_over(
        &self,
        volume: &Volume,
        history: &History<'_>,
        chosen: &RecoveryPoint<'_>,
        to: Option<NodeId>,
    ) -> Vec<PassedOver> {
        // Find `chosen` in the history. A point-in-time restore is not listed there itself, so match it to the
        // write-ahead log (WAL) that starts from the same base backup.
        let position = history.present.iter().position(|point| match (point.copy, chosen.copy) {
            (DataCopy::Wal { base, .. }, DataCopy::Wal { base: chosen_base, .. }) => {
                base.id == chosen_base.id
            }
            _ => point.owner_id == chosen.owner_id && point.copy == chosen.copy,
        });
        let first_candidate = match (position, chosen.copy) {
            // That WAL may continue past the chosen time, so include it.
            (Some(index), DataCopy::Wal { .. }) => index,
            (Some(index), _) => index + 1,
            // `chosen` was discarded by an earlier restore. It is newer than all listed points of its own volume.
            (None, _) => {
                let last_of_owner =
                    history.present.iter().rposition(|point| point.owner_id == chosen.owner_id);
                last_of_owner.map_or(0, |index| index + 1)
            }
        };

        let to_name = to.map(|node| self.node_name(node));
        let mut passed = Vec::new();
        let mut has_listed_damaged = false;
        let mut has_listed_unreadable = false;
        for point in history.present[first_candidate..].iter().rev() {
            if !point.may_have_newer_data_than(chosen) {
                break;
            }

            let is_damaged = point.integrity == Integrity::Damaged;
            let on_any_node = None;
            let is_readable = self.can_read(point, on_any_node);
            let repeats_damaged = is_damaged && has_listed_damaged;
            let repeats_unreadable = !is_readable && has_listed_unreadable;
            if repeats_damaged || repeats_unreadable {
                continue;
            }
            has_listed_damaged |= is_damaged;
            has_listed_unreadable |= !is_readable;

            passed.push(PassedOver {
                copy: point.describe_beyond(chosen),
                only_on: if is_readable { None } else { Some(self.node_name(point.owner.node)) },
                command: point.command(&volume.short_name(), to_name.clone()),
            });
            if !is_damaged && is_readable {
                break;
            }
        }
        passed
    }

    /// How to bring back a lost or damaged volume.
    pub fn recovery_advice(&self, id: VolumeId, volume: &Volume, rooms: &Rooms) -> RecoveryAdvice {
        let name = volume.short_name();
        if let Some(command) = self.takeover_advice(volume) {
            let finding = match command {
                Advice::Start { .. } => {
                    "its standby has every acknowledged commit, and can take over when it runs"
                }
                _ => "its standby has every acknowledged commit",
            };
            return RecoveryAdvice { finding: finding.to_owned(), command: Some(command) };
        }

        let history = self.history(id, rooms);
        let to = if self.is_node_lost(volume) { Some(ANY_NODE.to_owned()) } else { None };

        if let Some(point) = history.usable().find(|point| self.can_read(point, None)) {
            // After a move, the newest copy may be a snapshot on the old node, and only that node can restore it.
            let is_on_old_node = !point.is_stored() && point.owner.node != volume.node;
            let to = if is_on_old_node { Some(self.node_name(point.owner.node)) } else { to };
            let command = if volume.database.is_some() {
                Advice::RestoreDatabase { database: name, from: DatabaseSource::Default, to }
            } else {
                Advice::RestoreVolume { volume: name, from: VolumeSource::Default, to }
            };
            return RecoveryAdvice { finding: format!("its newest copy is {point}"), command: Some(command) };
        }

        match history.present.iter().rfind(|point| self.can_read(point, None)) {
            Some(point) => RecoveryAdvice {
                finding: format!("all its copies were found damaged, and the newest is {point}"),
                command: Some(point.command(&name, to)),
            },
            None => RecoveryAdvice { finding: "it has no copy to restore".to_owned(), command: None },
        }
    }

    /// Whether a point can be restored now, on this node if one is given.
    fn can_read(&self, point: &RecoveryPoint<'_>, to: Option<NodeId>) -> bool {
        point.is_stored() || (!self.is_node_lost(point.owner) && to.is_none_or(|to| to == point.owner.node))
    }

    fn is_node_lost(&self, volume: &Volume) -> bool {
        volume.offline.is_some() || self.is_revoked(volume.node) || !self.is_reachable(volume.node)
    }
}
