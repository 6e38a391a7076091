//! Encrypted copies of secrets on this node's disk.
//!
//! The [`SealingKey`] is stored in the same directory. A copy is also bound to its node and instance.
//!
//! Each instance has its own copy. Versions do not identify secrets: after a restore of the control plane's log, the same
//! version can have another content. Ids of instances are unique.

use super::SecretsId;
use holdfast_os::{Disk, DiskError, Random, SealingKey, replace_file};
use holdfast_types::NodeId;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The file with the key.
const KEY: &str = "key";

/// A copy cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum SealedError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The copy was changed, or belongs to another node or instance.
    #[error("the copy on this node cannot be decrypted: it was changed, or encrypted by another node")]
    Damaged,
}

/// The copies of one node.
pub(super) struct SealedStore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    node: NodeId,
    key: SealingKey,
}

impl SealedStore {
    /// Opens the directory, and creates the key if it is missing. A damaged key is replaced, and secrets are fetched again.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        node: NodeId,
        random: &dyn Random,
    ) -> Result<Self, DiskError> {
        disk.create_dir(&dir)?;
        let key = SealingKey::load_or_create(disk.as_ref(), &dir.join(KEY), random)?;
        Ok(Self { disk, dir, node, key })
    }

    fn path(&self, SecretsId { instance, .. }: SecretsId) -> PathBuf {
        self.dir.join(instance.to_string())
    }

    /// The context to which a copy is bound.
    fn context(&self, SecretsId { instance, env, version }: SecretsId) -> Vec<u8> {
        let mut bytes = b"holdfast kept secrets 2\0".to_vec();
        bytes.extend(self.node.as_u128().to_be_bytes());
        bytes.extend(instance.as_u128().to_be_bytes());
        bytes.extend(env.as_u128().to_be_bytes());
        bytes.extend(version.to_be_bytes());
        bytes
    }

    /// Decrypts a copy; `None` if there is none.
    pub(super) fn get(&self, wanted: SecretsId) -> Result<Option<String>, SealedError> {
        let sealed = match self.disk.read(&self.path(wanted)) {
            Err(error) if error.is_not_found() => return Ok(None),
            sealed => sealed?,
        };
        let text =
            self.key.unseal(&self.context(wanted), &sealed).and_then(|plain| String::from_utf8(plain).ok());
        text.map(Some).ok_or(SealedError::Damaged)
    }

    /// Stores a copy durably.
    pub(super) fn put(&self, wanted: SecretsId, text: &str, random: &dyn Random) -> Result<(), DiskError> {
        let sealed = self.key.seal(&self.context(wanted), text.as_bytes(), random);
        replace_file(self.disk.as_ref(), &self.path(wanted), &sealed)
    }

    /// Deletes all other copies.
    pub(super) fn retain(&self, wanted: &BTreeSet<SecretsId>) -> Result<(), DiskError> {
        let names: BTreeSet<PathBuf> = wanted.iter().map(|wanted| self.path(*wanted)).collect();
        let key = self.dir.join(KEY);
        let all = self.disk.list(&self.dir)?;
        for name in all {
            // Files that are being written have this suffix.
            let target = self.dir.join(name.strip_suffix(".new").unwrap_or(&name));
            if target != key && !names.contains(&target) {
                self.remove(&self.dir.join(&name))?;
            }
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        match self.disk.remove(path) {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_os::{SimDisk, SimRandom};
    use holdfast_types::{EnvId, InstanceId};

    fn open(disk: &Arc<SimDisk>, node: u128) -> SealedStore {
        let dir = PathBuf::from("/sealed");
        SealedStore::open(disk.clone(), dir, NodeId::from_u128(node), &SimRandom::new(1)).expect("opens")
    }

    fn wanted(instance: u128) -> SecretsId {
        SecretsId { instance: InstanceId::from_u128(instance), env: EnvId::from_u128(1), version: 5 }
    }

    #[test]
    fn a_copy_is_decrypted_only_on_its_node_for_its_instance() {
        let disk = Arc::new(SimDisk::new(1));
        let rng = SimRandom::new(2);
        let kept = open(&disk, 1);
        let one = wanted(1);
        let two = wanted(2);
        assert_eq!(kept.get(one).expect("none yet"), None);
        kept.put(one, "A='hunter2'\n", &rng).expect("kept");
        assert_eq!(open(&disk, 1).get(one).expect("after a restart").as_deref(), Some("A='hunter2'\n"));
        // After a restore, the log has another version 5, for another instance.
        assert_eq!(kept.get(two).expect("none"), None);
        let bytes = disk.read(&kept.path(one)).expect("there");
        assert!(!bytes.windows(7).any(|part| part == b"hunter2"));
        replace_file(disk.as_ref(), &kept.path(two), &bytes).expect("copied");
        assert!(matches!(kept.get(two), Err(SealedError::Damaged)));
        assert!(matches!(kept.get(SecretsId { version: 6, ..one }), Err(SealedError::Damaged)));
        assert!(matches!(open(&disk, 2).get(one), Err(SealedError::Damaged)), "it is another node's");
        kept.retain(&BTreeSet::from([one])).expect("removed");
        assert_eq!(kept.get(two).expect("gone"), None);
        assert!(kept.get(one).expect("opens").is_some());
    }
}
