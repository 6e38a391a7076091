//! The base of a volume: the snapshot of its last backup, with which the next backup compares its own.
//!
//! The name of a base says which backup was made from it, so no crash can pair it with another backup. A base only saves
//! time, so the pool removes it rather than refuse room to anything else.

use crate::{
    changes::changed_ranges,
    error::{Context, Error, if_exists},
    layout::{Entry, Snapshot},
    pool::Pool,
    sys,
};
use holdfast_types::VolumeId;
use std::{fs::File, ops::Range};

/// What differs between the base of a volume and its [`Snapshot::Backup`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupChanges {
    /// What [`Pool::keep_backup_base`] was given for that base.
    pub tag: u64,
    /// As [`changed_ranges`] returns them.
    pub ranges: Vec<Range<u64>>,
}

impl Pool {
    /// Makes the [`Snapshot::Backup`] of a volume its base, in place of an earlier one. `tag` identifies the backup.
    ///
    /// Version 1.0 would neither use nor remove a base.
    pub fn keep_backup_base(&self, id: VolumeId, tag: u64) -> Result<(), Error> {
        let _lock = self.lock(id.into());
        let snapshot = Entry::Snapshot(id, Snapshot::Backup);
        let root = self.root_containing(snapshot)?;
        self.remove_base(&root, id)?;
        self.rename(&root, snapshot, Entry::BackupBase(id, tag))
    }

    /// Deletes the base of a volume, if it has one.
    pub fn delete_backup_base(&self, id: VolumeId) -> Result<(), Error> {
        let _lock = self.lock(id.into());
        let Some(root) = self.root()? else { return Ok(()) };
        self.remove_base(&root, id)
    }

    /// Compares the [`Snapshot::Backup`] of a volume with its base; `None` if it has no base.
    pub fn backup_changes(&self, id: VolumeId) -> Result<Option<BackupChanges>, Error> {
        let Some(tag) = self.base_tag(id)? else { return Ok(None) };
        let entry = Entry::BackupBase(id, tag);
        let path = self.layout.image(entry);
        let Some(base) = if_exists(File::open(&path)).context("open", &path)? else { return Ok(None) };
        let snapshot = sys::open(&self.snapshot_path(id, Snapshot::Backup))?;
        let ranges = changed_ranges(&base, &snapshot).context("compare a snapshot with", &path)?;

        // The base may have given way meanwhile.
        if !self.has(entry)? {
            return Ok(None);
        }
        Ok(Some(BackupChanges { tag, ranges }))
    }

    fn base_tag(&self, id: VolumeId) -> Result<Option<u64>, Error> {
        for entry in self.layout.entries()? {
            if let Entry::BackupBase(volume, tag) = entry
                && volume == id
            {
                return Ok(Some(tag));
            }
        }
        Ok(None)
    }

    fn remove_base(&self, root: &File, id: VolumeId) -> Result<(), Error> {
        let Some(tag) = self.base_tag(id)? else { return Ok(()) };
        self.remove(root, Entry::BackupBase(id, tag))?;
        self.ledger.lock().forget_measurement();
        Ok(())
    }
}
