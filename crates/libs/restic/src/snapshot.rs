//! Backups as restic's snapshots. What Holdfast knows of one is in its tags, which `restic tag` and `restic copy` keep.

use crate::{
    Repository,
    error::{Error, Result},
    format::{parse_time, time_text},
    objects::Kind,
    parallel,
};
use holdfast_types::{
    ByteSize, DurationMs, Timestamp, VolumeId,
    database::{Lsn, WalStart},
    volume::{Backup, RepositoryName},
};
use rustic_core::Id;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The name of the one file in a snapshot.
pub(crate) const IMAGE: &str = "volume.img";
/// Marks snapshots whose tags and content hash are as this version writes them. Others are left alone.
const FORMAT: &str = "holdfast=1";
/// Marks those whose image a guest may have written.
const GUEST_WRITTEN: &str = "written_by=microvm";

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotFile {
    time: String,
    pub(crate) tree: Id,
    paths: Vec<String>,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    tags: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Tree {
    pub(crate) nodes: Vec<Node>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Node {
    pub(crate) name: String,
    #[serde(rename = "type")]
    kind: String,
    mode: u32,
    mtime: String,
    atime: String,
    ctime: String,
    size: u64,
    pub(crate) content: Vec<Id>,
}

impl Tree {
    pub(crate) fn of_image(source: &Source<'_>, size: u64, content: Vec<Id>) -> Self {
        let name = IMAGE.into();
        let kind = "file".into();
        let time = time_text(source.at);
        let mtime = time.clone();
        let atime = time.clone();
        let ctime = time;
        Self { nodes: vec![Node { name, kind, mode: 0o600, mtime, atime, ctime, size, content }] }
    }
}

impl SnapshotFile {
    pub(crate) fn new(source: &Source<'_>, tree: Id, backup: &Backup, number: u64) -> Self {
        let mut tags = vec![
            FORMAT.into(),
            format!("cluster={}", source.cluster),
            format!("volume={}", source.volume),
            format!("label={}", source.label),
            format!("content={}", backup.content),
            format!("size={}", backup.size.bytes()),
            format!("added={}", backup.added.bytes()),
            format!("took_ms={}", backup.took.as_ms()),
            format!("number={number}"),
        ];
        if source.is_guest_written {
            tags.push(GUEST_WRITTEN.into());
        }
        if let Some(wal) = source.wal {
            tags.push(format!("wal={}:{}:{}:{}", wal.series, wal.timeline, wal.lsn.0, wal.finished.as_ms()));
        }

        let time = time_text(source.at);
        let paths = vec![format!("/{IMAGE}")];
        Self { time, tree, paths, hostname: source.label.into(), tags }
    }

    pub(crate) fn tag(&self, name: &str) -> Option<&str> {
        self.tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='))
    }

    fn numeric_tag(&self, name: &str) -> Option<u64> {
        self.tag(name)?.parse().ok()
    }

    /// Its place among the backups of its repository, from 1. Version 1.0 did not number them.
    fn number(&self) -> Option<u64> {
        self.numeric_tag("number")
    }

    /// Returns the backup that the tags describe; `None` if it is not one of ours, or was copied from another volume.
    fn backup(&self, id: &Id, url: &str) -> Option<Backup> {
        if !self.tags.iter().any(|tag| tag == FORMAT) {
            return None;
        }
        let volume = self.tag("volume")?;
        if RepositoryName::of(url).is_some_and(|name| name.volume.to_string() != volume) {
            return None;
        }
        Some(Backup {
            id: id.to_hex().as_str().into(),
            repository: url.into(),
            at: parse_time(&self.time)?,
            size: ByteSize::from_bytes(self.numeric_tag("size")?),
            added: ByteSize::from_bytes(self.numeric_tag("added")?),
            took: DurationMs::from_ms(self.numeric_tag("took_ms")?),
            content: self.tag("content")?.parse().ok()?,
            proof: None,
            wal: self.wal(),
        })
    }

    fn wal(&self) -> Option<WalStart> {
        let numbers: Option<Vec<u64>> = self.tag("wal")?.split(':').map(|part| part.parse().ok()).collect();
        let [series, timeline, lsn, finished] = numbers?.try_into().ok()?;
        Some(WalStart {
            series,
            timeline: timeline.try_into().ok()?,
            lsn: Lsn(lsn),
            finished: Timestamp::from_ms(finished),
        })
    }
}

impl Repository {
    /// The backups in the repository, oldest first and without proofs. Those whose snapshot file is damaged are left out.
    ///
    /// # Errors
    /// The store fails.
    pub fn list(&self) -> Result<Vec<Backup>> {
        Ok(self
            .backups_among(self.snapshots_with_prefix("")?)
            .into_iter()
            .map(|(backup, _)| backup)
            .collect())
    }

    /// Names backups that the repository may have. If it has one and the store does not list it, calls fail.
    pub fn expect_backups(&self, ids: &[String]) {
        crate::objects::guard(&self.objects.known).extend(ids.iter().filter_map(|id| id.parse::<Id>().ok()));
    }

    /// [`Source::is_guest_written`] of a backup.
    ///
    /// # Errors
    /// The store fails, or the backup's snapshot file is gone or damaged.
    pub fn is_guest_written(&self, backup: &Backup) -> Result<bool> {
        Ok(self.snapshot_of(backup)?.tags.iter().any(|tag| tag == GUEST_WRITTEN))
    }

    pub(crate) fn snapshot_of(&self, backup: &Backup) -> Result<SnapshotFile> {
        let Some((_, file)) = self.snapshots_with_prefix(&backup.id)?.pop() else {
            return Err(Error::NoBackup { url: self.objects.url.clone(), id: backup.id.clone() });
        };
        file.ok_or_else(|| self.objects.damaged("the snapshot file cannot be read"))
    }

    /// Finds a backup. `id` is a full id, a prefix of one, or `latest`. If `cluster` is given, the backup must be from
    /// that cluster.
    ///
    /// # Errors
    /// No backup or several backups match, the backup is from another cluster, or the store fails. A damaged snapshot file
    /// that might match is an error too, so that an older backup is never mistaken for the latest.
    pub fn find(&self, id: &str, cluster: Option<&str>) -> Result<Backup> {
        let url = self.objects.url.clone();
        let is_latest = id == "latest";
        let prefix = if is_latest { "" } else { id };
        let snapshots = self.snapshots_with_prefix(prefix)?;
        if let Some((id, _)) = snapshots.iter().find(|(_, file)| file.is_none()) {
            let why = format!("{} cannot be read; name another backup by its id", Kind::Snapshot.name(id));
            return Err(self.objects.damaged(why));
        }

        // An empty id is a prefix of every id, but names no backup.
        let mut candidates = if id.is_empty() { Vec::new() } else { self.backups_among(snapshots) };
        // The candidates are sorted by age, so the last one is the newest.
        let Some((backup, file)) = candidates.pop() else {
            return Err(Error::NoBackup { url, id: id.into() });
        };
        if !is_latest && !candidates.is_empty() {
            return Err(Error::Ambiguous { url, id: id.into() });
        }

        let made_by = file.tag("cluster").unwrap_or_default();
        if let Some(expected) = cluster
            && made_by != expected
        {
            return Err(Error::OtherCluster {
                id: backup.id,
                made_by: made_by.into(),
                expected: expected.into(),
            });
        }
        Ok(backup)
    }

    /// The snapshot files whose ids have this prefix; `None` for a damaged one.
    pub(crate) fn snapshots_with_prefix(&self, prefix: &str) -> Result<Vec<(Id, Option<SnapshotFile>)>> {
        let ids = self.objects.list(Kind::Snapshot)?.into_keys();
        let ids: Vec<Id> = ids.filter(|id| id.to_hex().as_str().starts_with(prefix)).collect();
        let snapshots = parallel(&ids, |(): &mut (), id| match self.read_file(Kind::Snapshot, id)? {
            // The snapshot was forgotten meanwhile.
            None if self.objects.size(Kind::Snapshot, id)?.is_none() => Ok(Vec::new()),
            file => Ok(vec![(*id, file)]),
        })?;

        self.check_presence()?;
        Ok(snapshots)
    }

    /// The backups among these snapshots, in the order in which they were made.
    pub(crate) fn backups_among(
        &self,
        snapshots: Vec<(Id, Option<SnapshotFile>)>,
    ) -> Vec<(Backup, SnapshotFile)> {
        let mut ours = Vec::new();
        for (id, file) in snapshots {
            if let Some(file) = file
                && let Some(backup) = file.backup(&id, &self.objects.url)
            {
                ours.push((backup, file));
            }
        }
        ours.sort_by(|(a, _), (b, _)| (a.at, &a.id).cmp(&(b.at, &b.id)));

        // A clock may jump, so the numbered backups take each other's places in the order of their numbers. The others may
        // be older or, after a return to version 1.0, newer.
        let is_numbered: Vec<bool> = ours.iter().map(|(_, file)| file.number().is_some()).collect();
        let (mut numbered, unnumbered): (Vec<_>, Vec<_>) =
            ours.into_iter().partition(|(_, file)| file.number().is_some());
        numbered.sort_by_key(|(_, file)| file.number());

        let mut numbered = numbered.into_iter();
        let mut unnumbered = unnumbered.into_iter();
        let mut ordered = Vec::new();
        for has_number in is_numbered {
            ordered.extend(if has_number { numbered.next() } else { unnumbered.next() });
        }
        ordered
    }
}

/// The number of the backup that follows these.
pub(crate) fn next_number(backups: &[(Backup, SnapshotFile)]) -> u64 {
    let last = backups.iter().filter_map(|(_, file)| file.number()).max();
    last.unwrap_or(0).saturating_add(1)
}

/// What is backed up.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// The image. It must not change meanwhile.
    pub image: &'a Path,
    /// The id of the cluster.
    pub cluster: &'a str,
    pub volume: VolumeId,
    /// The volume's name for people.
    pub label: &'a str,
    /// When the image was frozen.
    pub at: Timestamp,
    /// The most bytes per second that are uploaded, on average over a pack.
    pub rate: Option<ByteSize>,
    /// Whether the guest of a microVM may have written the image.
    pub is_guest_written: bool,
    /// For a database: where its archived WAL goes on.
    pub wal: Option<WalStart>,
}
