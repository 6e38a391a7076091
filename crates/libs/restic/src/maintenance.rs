//! Prunes and repairs a repository.
//!
//! A backup does not upload what the index names. So damage must leave the index, or every later backup is bad too.

use crate::{
    Repository,
    error::Result,
    format::hash,
    index::{Index, Pack},
    lock::{Lock, Mode},
    objects::Kind,
    packer::Packer,
    parallel, rustic,
};
use holdfast_os::{Clock, SystemClock};
use rustic_core::{CheckOptions, Id, LimitOption, PruneOptions, RepairIndexOptions};

/// Unused data that may stay in packs, in percent of the repository. Less costs more rewriting.
const UNUSED_PERCENT: u64 = 10;
/// What one prune may rewrite, in percent of the repository.
const REPACK_PERCENT: u64 = 25;

impl Repository {
    /// Forgets the backups with these ids, removes data that no snapshot needs, and checks the structure of the rest.
    ///
    /// A prune also removes what an interrupted backup has uploaded, so call it after one that succeeded. A store that forbids
    /// deleting stays as it is.
    ///
    /// # Errors
    /// The repository is locked or damaged, or the store fails. Backups may have been forgotten even so.
    pub fn prune(&self, forget: &[String]) -> Result<()> {
        let lock = Lock::take(&self.objects, &self.key, Mode::Exclusive)?;
        for id in forget.iter().filter_map(|id| id.parse::<Id>().ok()) {
            lock.holder.renew_if_due()?;
            if !self.objects.try_remove(Kind::Snapshot, &id)? {
                return Ok(());
            }
            self.objects.remove(Kind::Proof, &id)?;
        }
        self.objects.remove_unfinished(SystemClock.now())?;
        self.exact_index(&lock)?;
        // The lock makes it safe to delete at once.
        let options = PruneOptions::default()
            .instant_delete(true)
            .max_unused(LimitOption::Percentage(UNUSED_PERCENT))
            .max_repack(LimitOption::Percentage(REPACK_PERCENT));
        let checked = rustic::with(&self.objects, Some(&lock), |closed| {
            let open = closed.open(&self.credentials)?;
            open.prune(&options, open.prune_plan(&options)?)?;
            open.check(CheckOptions::default())
        })?;
        checked.is_ok().map_err(|_| {
            let found: Vec<_> = checked.0.iter().take(3).map(|(_, found)| found.to_string()).collect();
            self.objects.damaged(format!("the check after the prune found: {}", found.join("; ")))
        })
    }

    /// Reads every file, saves the intact data of damaged files, and moves those files to `damaged/`. The next backup
    /// uploads the lost data again if the volume still has it. Returns the number of damaged files.
    ///
    /// # Errors
    /// The repository is locked, or the store fails.
    pub fn repair(&self) -> Result<usize> {
        let lock = Lock::take(&self.objects, &self.key, Mode::Exclusive)?;
        let snapshots = self.snapshots_with_prefix("")?;
        let unreadable: Vec<_> = snapshots.iter().filter(|(_, file)| file.is_none()).collect();
        for (id, _) in &unreadable {
            self.set_aside(Kind::Snapshot, id)?;
        }

        // Count the truncated packs and unreadable index files now, because `exact_index` below sets them aside.
        let old_index = self.index()?;
        let set_aside_count =
            unreadable.len() + old_index.wrong_size_packs.len() + old_index.unreadable_files.len();
        drop(old_index);

        // A pack is intact if its hash equals its id.
        let index = self.exact_index(&lock)?;
        let packs: Vec<_> = index.packs.iter().enumerate().collect();
        let damaged = parallel(&packs, |(): &mut (), (pack_number, id)| {
            lock.holder.renew_if_due()?;
            let content = self.objects.get_unchecked(Kind::Pack, id)?;
            let is_intact = hash(&content) == **id;
            if is_intact {
                return Ok(Vec::new());
            }
            let blobs = index.blobs.iter().filter(|(_, number)| number == pack_number).map(|(blob, _)| *blob);
            Ok(vec![Pack { id: **id, blobs: blobs.collect() }])
        })?;
        if !damaged.is_empty() {
            self.reindex(&lock, &damaged, &[])?;
        }
        Ok(set_aside_count + damaged.len())
    }

    /// The index, after packs of an interrupted backup were added to it and lost ones were removed.
    pub(crate) fn exact_index(&self, lock: &Lock) -> Result<Index> {
        let index = self.index()?;
        if index.is_exact {
            return Ok(index);
        }
        self.reindex(lock, &index.wrong_size_packs, &index.unreadable_files)?;
        drop(index);
        self.index()
    }

    /// Sets these packs and index files aside, and makes the index name the packs that there are.
    fn reindex(&self, lock: &Lock, packs: &[Pack], index_files: &[Id]) -> Result<()> {
        for pack in packs {
            let bytes = self.objects.get_unchecked(Kind::Pack, &pack.id)?;
            let packer = Packer::new(self, lock, None);
            for blob in &pack.blobs {
                let sealed = bytes.get(blob.range().start as usize..blob.range().end as usize);
                let plain = sealed.and_then(|sealed| blob.open(&self.key, sealed));
                packer.add(blob.kind, plain.iter().map(|plain| (blob.id, &plain[..])))?;
            }
            packer.finish()?;
            self.set_aside(Kind::Pack, &pack.id)?;
        }
        for id in index_files {
            self.set_aside(Kind::Index, id)?;
        }
        rustic::with(&self.objects, Some(lock), |closed| {
            closed.open(&self.credentials)?.repair_index(&RepairIndexOptions::default(), false)
        })
    }

    fn set_aside(&self, kind: Kind, id: &Id) -> Result<()> {
        tracing::warn!(repository = self.objects.url, file = kind.name(id), "quarantining a damaged file");
        self.objects.put(Kind::Damaged, id, self.objects.get_unchecked(kind, id)?)?;
        self.objects.remove(kind, id)
    }
}
