//! What a repository says of itself to a cluster that has no record of it: its volume's name, its backups, and their proofs.

use crate::{
    Repository,
    error::{Error, Result},
    objects::Kind,
    parallel,
    wal::stored_parts,
};
use holdfast_types::{
    database::StoredWal,
    volume::{Backup, Proof},
};
use rustic_core::Id;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a repository holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// `ORG/APP/ENV/NAME` of the newest backup; empty without one.
    pub label: String,
    /// The id of the cluster that made that one.
    pub cluster: String,
    /// The repository's backups with their proofs, oldest first.
    pub backups: Vec<Backup>,
    /// The ids of those whose last verification found them bad.
    pub failed: BTreeSet<String>,
    /// The number of snapshot files that cannot be read. Each may be a newer backup.
    pub damaged: usize,
    /// The parts of its archived WAL, by series and position.
    pub wal: Vec<StoredWal>,
}

/// Encrypted as restic's files are. It names its backup, so a copy under another name proves nothing.
#[derive(Serialize, Deserialize)]
struct ProofFile {
    backup: Id,
    proof: Option<Proof>,
}

impl Repository {
    /// Reads all snapshots and proofs, and lists the archived WAL.
    ///
    /// # Errors
    /// The store fails.
    pub fn contents(&self) -> Result<Contents> {
        let snapshots = self.snapshots_with_prefix("")?;
        let damaged = snapshots.iter().filter(|(_, file)| file.is_none()).count();

        let proofs = self.read_proofs(snapshots.iter().map(|(id, _)| *id).collect())?;
        let failed = proofs.iter().filter(|(_, proof)| proof.is_none()).map(|(id, _)| id.clone()).collect();

        // The newest backup tells which volume and cluster the repository belongs to.
        let backup_files = self.backups_among(snapshots);
        let newest_file = backup_files.last().map(|(_, file)| file);
        let label = newest_file.and_then(|file| file.tag("label")).unwrap_or_default().to_owned();
        let cluster = newest_file.and_then(|file| file.tag("cluster")).unwrap_or_default().to_owned();

        let mut backups = Vec::new();
        for (backup, _) in backup_files {
            let proof = proofs.get(&backup.id).copied().flatten();
            backups.push(Backup { proof, ..backup });
        }

        let mut wal = Vec::new();
        if backups.iter().any(|backup| backup.wal.is_some()) {
            wal = stored_parts(&self.list_wal()?);
        }
        Ok(Contents { label, cluster, backups, failed, damaged, wal })
    }

    /// Reads the stored verification results of these backups, by backup id. A result of `None` means that the
    /// verification failed. Backups without a readable result are left out.
    fn read_proofs(&self, mut ids: Vec<Id>) -> Result<BTreeMap<String, Option<Proof>>> {
        let proof_files = self.objects.list(Kind::Proof)?;
        ids.retain(|id| proof_files.contains_key(id));

        let proofs = parallel(&ids, |(): &mut (), id| {
            let file: Option<ProofFile> = match self.objects.get_unchecked(Kind::Proof, id) {
                Ok(bytes) => self.key.open_file(&bytes),
                Err(error) if error.is_damage() => None,
                Err(error) => return Err(error),
            };
            match file {
                Some(file) if file.backup == *id => Ok(vec![(id.to_hex().as_str().to_owned(), file.proof)]),
                _ => Ok(Vec::new()),
            }
        })?;
        Ok(proofs.into_iter().collect())
    }

    /// The backup to restore if none is named: the newest that was not found damaged, as for any lost volume. With
    /// `cluster`, that one must have made it.
    ///
    /// # Errors
    /// [`Error::AllBad`], and those of [`Self::find`] for the latest backup.
    pub fn find_preferred(&self, cluster: Option<&str>) -> Result<Backup> {
        // This fails if there is no backup, or if a snapshot file that cannot be read may be a newer one.
        self.find("latest", None)?;
        let Contents { backups, failed, .. } = self.contents()?;
        let preferred = backups.iter().rfind(|backup| !failed.contains(&backup.id));
        let preferred = preferred.ok_or_else(|| Error::AllBad { url: self.objects.url.clone() })?;
        self.find(&preferred.id, cluster)
    }

    /// Stores the proof of the backup with this id; `None` says that it was found bad.
    ///
    /// # Errors
    /// The store fails.
    pub fn store_proof(&self, id: &str, proof: Option<Proof>) -> Result<()> {
        let Ok(backup) = id.parse::<Id>() else { return Ok(()) };
        self.objects.put(Kind::Proof, &backup, self.key.seal_file(&ProofFile { backup, proof }))
    }
}
