//! Finds the copy that the user of a restore has named, or the default.

use super::{
    DataCopy, History, PassedOver, RecoveryPoint, Restore, Rooms, Source, Volume, VolumeRefusal,
    decide::{check_url, database_refusal, find},
    replica_name,
};
use crate::{
    decide::{Rejection, at_most, missing},
    state::State,
};
use holdfast_types::{
    ByteSize, DurationMs, NodeId, Timestamp, VolumeId,
    database::{DatabaseServer, Replay, WalSequel},
    volume::{Backup, Condition, DesiredVolume, Integrity, Origin, PREFERRED_BACKUP, RepositoryName},
};

/// In the place of a backup's id: the newest one.
pub(super) const LATEST: &str = "latest";
/// A time so soon after the end of a running archive has probably just not arrived yet.
const ARRIVAL_TIME: DurationMs = DurationMs::from_secs(30);
/// The ranges of time that a refusal lists.
const LISTED_RANGES_MAX: usize = 4;

/// What a [`Source`] names at present.
pub(super) struct ResolvedSource<'a> {
    pub(super) origin: Origin,
    /// `None` for an upgrade, and for a repository that the log does not know.
    pub(super) point: Option<RecoveryPoint<'a>>,
    /// The backup that it comes from; for a snapshot, the last proven one before that.
    pub(super) source: Option<Backup>,
    /// The size that its data needs.
    pub(super) size: Option<ByteSize>,
    /// The only node that can read it.
    pub(super) node: Option<NodeId>,
    /// What opens the database in it, if it is known to be one.
    pub(super) database: Option<Box<DatabaseServer>>,
    pub(super) passed_over: Vec<PassedOver>,
}

impl<'a> ResolvedSource<'a> {
    /// What restores a point of this history.
    pub(super) fn of_point(state: &'a State, history: &History<'a>, point: RecoveryPoint<'a>) -> Self {
        let mut resolved = Self::unlisted(Origin::Empty);
        resolved.point = Some(point);
        resolved.source = point.backup().cloned();
        resolved.size = Some(point.owner.size);
        resolved.database = maker_of(state, &point).database.clone();

        match point.copy {
            DataCopy::Snapshot(snapshot) => {
                resolved.origin = Origin::Snapshot { volume: point.owner_id, number: snapshot.number };
                resolved.source = last_proven_before(history, &point).cloned();
                resolved.node = Some(point.owner.node);
            }
            DataCopy::Backup(backup) => {
                resolved.origin = origin_of(backup, None, Vec::new());
                resolved.size = Some(backup.size);
            }
            // The volume may have grown since its backup, and the WAL needs that room.
            DataCopy::Wal { base, start, replay } => {
                let mut sequels = Vec::new();
                for archive in state.sequels(point.owner, start.series) {
                    sequels.push(archive.sequel.clone());
                    resolved.size = resolved.size.max(Some(archive.volume.size));
                }
                resolved.origin = origin_of(base, Some(replay), sequels);
            }
        }
        resolved
    }

    const fn unlisted(origin: Origin) -> Self {
        Self {
            origin,
            point: None,
            source: None,
            size: None,
            node: None,
            database: None,
            passed_over: Vec::new(),
        }
    }

    /// The time that the new volume's record gets: that of the copy, or the one at which its replay is told to end.
    pub(super) fn as_of(&self) -> Option<Timestamp> {
        let point = self.point?;
        match point.copy {
            DataCopy::Wal { base, replay, .. } if replay.is_open_ended() => Some(base.at),
            _ => Some(point.at),
        }
    }
}

impl Restore {
    /// Finds what this restore reads.
    pub(super) fn resolve<'a>(
        &self,
        state: &'a State,
        rooms: &Rooms,
    ) -> Result<ResolvedSource<'a>, Rejection> {
        if let Source::Repository { url, id, cluster } = &self.from {
            return self.in_repository(state, url, id.as_deref(), cluster.as_deref());
        }

        let (id, volume) = self.source_volume(state)?;
        let history = state.history(id, rooms);
        let point = match &self.from {
            Source::Upgrade(server) => return upgrade(id, volume, server),
            Source::Default | Source::Repository { .. } => {
                state.default_point(volume, &history, self.to).ok_or_else(|| no_default(volume, &history))?
            }
            Source::Time(time) => {
                history.at_time(*time).ok_or_else(|| out_of_range(volume, &history, *time))?
            }
            Source::Snapshot(number) => snapshot(id, volume, &history, *number)?,
            Source::BeforeRelease(release) => before_release(state, volume, &history, *release)?,
            Source::Backup(prefix) => self.backup(state, volume, &history, prefix, rooms)?,
            Source::BackupAndWal(prefix) => {
                let backup = self.backup(state, volume, &history, prefix, rooms)?;
                with_its_wal(state, backup, rooms)
            }
        };

        let mut resolved = ResolvedSource::of_point(state, &history, point);
        resolved.passed_over = state.passed_over(volume, &history, &point, self.to);
        Ok(resolved)
    }

    /// The volume whose snapshots and backups are meant.
    pub(super) fn source_volume<'a>(&self, state: &'a State) -> Result<(VolumeId, &'a Volume), Rejection> {
        let Some(id) = self.of else {
            let newest = self.same_name_volumes(state).first().copied();
            return newest
                .ok_or_else(|| missing(format!("volume {}", replica_name(&self.name, self.replica))));
        };

        let volume = find(state, id)?;
        if Some(volume.org) != state.org_of(self.env) {
            return Err(missing(format!("volume {id}")));
        }
        Ok((id, volume))
    }

    /// The volumes that had the name, newest first.
    fn same_name_volumes<'a>(&self, state: &'a State) -> Vec<(VolumeId, &'a Volume)> {
        let mut volumes = Vec::new();
        for (id, volume) in state.volumes.of_env(self.env) {
            if volume.name == self.name && volume.replica == self.replica && !volume.is_unpromoted_copy() {
                volumes.push((id, &**volume));
            }
        }
        volumes.sort_by_key(|(id, volume)| {
            std::cmp::Reverse((volume.is_current(), volume.ready.is_some(), volume.ended, *id))
        });
        volumes
    }

    /// The backup whose id begins so, of any volume that had the name; or the [`LATEST`] that one of them made.
    fn backup<'a>(
        &self,
        state: &'a State,
        volume: &Volume,
        history: &History<'a>,
        prefix: &str,
        rooms: &Rooms,
    ) -> Result<RecoveryPoint<'a>, Rejection> {
        let mut prefix = prefix;
        if prefix == LATEST {
            let (id, _) = self.source_volume(state)?;
            let latest = state.backup_history(id).pop().map(|(_, backup)| backup).or(volume.source.as_ref());
            prefix = &latest.ok_or_else(|| no_default(volume, history))?.id;
        }

        let mut matching = backups_with_prefix(history, prefix);
        for (other, _) in self.same_name_volumes(state) {
            // A volume that was deleted before this one was created empty is in neither of its histories.
            if matching.is_empty() {
                matching = backups_with_prefix(&state.history(other, rooms), prefix);
            }
        }

        let what = format!("backup {prefix:.64} of volume {}", volume.short_name());
        let Some(point) = matching.pop() else { return Err(missing(what)) };
        let id = point.backup().map(|backup| &backup.id);
        if matching.iter().any(|other| other.backup().map(|backup| &backup.id) != id) {
            return Err(Rejection::Invalid { what, why: "matches several; give more digits" });
        }
        Ok(point)
    }

    /// Only the agent can read a repository that the log does not know, so it chooses the default there.
    fn in_repository(
        &self,
        state: &State,
        url: &str,
        id: Option<&str>,
        cluster: Option<&str>,
    ) -> Result<ResolvedSource<'static>, Rejection> {
        check_url("the repository's URL", url)?;
        at_most("bytes of a backup's id", id.map_or(0, str::len), 64)?;

        let mut replay = None;
        if id.is_none() && state.declared_database(self.env, &self.name).is_some() {
            replay = Some(Replay::all(None));
        }
        Ok(ResolvedSource::unlisted(Origin::Backup {
            repository: url.to_owned(),
            id: id.unwrap_or(PREFERRED_BACKUP).to_owned(),
            cluster: cluster.map(str::to_owned),
            replay,
            sequels: Vec::new(),
        }))
    }
}

fn origin_of(backup: &Backup, replay: Option<Replay>, sequels: Vec<WalSequel>) -> Origin {
    Origin::Backup {
        repository: backup.repository.clone(),
        id: backup.id.clone(),
        cluster: None,
        replay,
        sequels,
    }
}

/// The volume that wrote the data of a point. The point that a copy has borrowed lists the copy as its owner.
fn maker_of<'a>(state: &'a State, point: &RecoveryPoint<'a>) -> &'a Volume {
    let repository = point.backup().and_then(|backup| RepositoryName::of(&backup.repository));
    match repository.and_then(|name| state.volumes.get(name.volume)) {
        Some(maker) if maker.org == point.owner.org => maker,
        _ => point.owner,
    }
}

fn last_proven_before<'a>(history: &History<'a>, snapshot: &RecoveryPoint<'a>) -> Option<&'a Backup> {
    let mut last_proven = None;
    for point in &history.present {
        match point.copy {
            DataCopy::Backup(backup) if point.integrity == Integrity::Proven => last_proven = Some(backup),
            copy if copy == snapshot.copy && point.owner_id == snapshot.owner_id => break,
            _ => {}
        }
    }
    last_proven
}

fn backups_with_prefix<'a>(history: &History<'a>, prefix: &str) -> Vec<RecoveryPoint<'a>> {
    let mut matching = Vec::new();
    for point in history.all() {
        if let DataCopy::Backup(backup) = point.copy
            && !prefix.is_empty()
            && backup.id.starts_with(prefix)
        {
            matching.push(*point);
        }
    }
    matching
}

/// A backup with all WAL that can be replayed after it, also beyond a fork. A backup without WAL stays as it is.
fn with_its_wal<'a>(state: &'a State, backup: RecoveryPoint<'a>, rooms: &Rooms) -> RecoveryPoint<'a> {
    let history = state.history(backup.owner_id, rooms);
    let mut points = history.present.iter();
    let with_wal = points
        .rfind(|point| matches!(point.copy, DataCopy::Wal { base, .. } if Some(base) == backup.backup()));
    with_wal.copied().unwrap_or(backup)
}

fn snapshot<'a>(
    id: VolumeId,
    volume: &Volume,
    history: &History<'a>,
    number: u32,
) -> Result<RecoveryPoint<'a>, Rejection> {
    for point in &history.present {
        if point.owner_id == id
            && matches!(point.copy, DataCopy::Snapshot(snapshot) if snapshot.number == number)
        {
            return Ok(*point);
        }
    }
    Err(missing(format!("snapshot {number} of volume {}", volume.short_name())))
}

fn before_release<'a>(
    state: &State,
    volume: &Volume,
    history: &History<'a>,
    release: u32,
) -> Result<RecoveryPoint<'a>, Rejection> {
    if let Some(wanted) = state.point_before_release(volume.env, release) {
        for point in history.all() {
            if matches!(point.copy, DataCopy::Snapshot(snapshot) if snapshot.point == Some(wanted.at)) {
                return Ok(*point);
            }
        }
    }
    Err(missing(format!("recovery point of volume {} before release {release}", volume.short_name())))
}

fn upgrade(
    id: VolumeId,
    volume: &Volume,
    server: &DatabaseServer,
) -> Result<ResolvedSource<'static>, Rejection> {
    let version = volume.database.as_ref().map_or(0, |present| present.database.version);
    if server.database.version <= version {
        let is = format!("has PostgreSQL {version}");
        return Err(database_refusal(&volume.name, is, "an upgrade needs a higher version"));
    }
    if !volume.is_current() || !volume.has_database_files || volume.report.condition != Condition::Ready {
        let is = "has no data that can be upgraded now";
        return Err(database_refusal(&volume.name, is, "see why with: holdfast status"));
    }

    Ok(ResolvedSource {
        size: Some(volume.size),
        node: Some(volume.node),
        database: Some(Box::new(server.clone())),
        ..ResolvedSource::unlisted(Origin::Upgrade { volume: id })
    })
}

/// Names the backups that there are instead of a default.
fn no_default(volume: &Volume, history: &History<'_>) -> Rejection {
    let mut backups = Vec::new();
    for (points, remark) in [(&history.present, ""), (&history.abandoned, ", from before a restore")] {
        for point in points.iter().rev() {
            if let DataCopy::Backup(backup) = point.copy {
                backups.push(format!("{:.8} of {} ({}{remark})", backup.id, backup.at, point.integrity));
            }
        }
    }

    let instead = match crate::short_list::listed(backups.into_iter()) {
        Some(backups) => format!("choose one with --backup: {backups}"),
        None => "it has no other backups; use --snapshot or --repository".to_owned(),
    };
    VolumeRefusal::Unproven { volume: volume.short_name(), instead }.into()
}

/// Names the times that a database can be restored to instead.
fn out_of_range(volume: &Volume, history: &History<'_>, time: Timestamp) -> Rejection {
    let ranges = history.time_ranges();
    let instead = match ranges.last() {
        None if volume.backup.is_none() => {
            "it has no backups, which you turn on with: holdfast backups enable URL".to_owned()
        }
        None => "it has no base backup with archived WAL yet".to_owned(),
        Some(&(_, newest_end)) => {
            let listed = ranges.iter().rev().take(LISTED_RANGES_MAX);
            let texts: Vec<String> = listed.map(|(from, to)| format!("from {from} to {to}")).collect();

            let is_arriving = newest_end < time
                && time.since(newest_end) < ARRIVAL_TIME
                && volume.desired == DesiredVolume::Active;
            let wait = if is_arriving { ", and the newest commits take a few seconds to arrive" } else { "" };
            format!("it can be restored to any time {}{wait}", texts.join(" or "))
        }
    };
    database_refusal(&volume.name, format!("cannot be restored to {time}"), instead)
}
