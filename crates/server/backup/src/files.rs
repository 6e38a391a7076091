//! What a cluster needs besides its log: large files that never change, and master keys. Both are sealed as the log is.
//!
//! A file is cut into chunks of [`FILE_CHUNK`] bytes. Its last chunk is shorter, possibly empty, and written last. So a file
//! whose last chunk is there is complete.

use crate::{
    encryption::{self, Binding},
    key::{Key, sha256},
    manifest::Digest,
    store::{BACKUP_OBJECT_BYTES, BackupDestination, ObjectError},
};
use bytes::Bytes;
use holdfast_types::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// Bytes of a file in one object.
pub const FILE_CHUNK: usize = 8 << 20;
const FILES: &str = "files";
const KEYS: &str = "keys";

/// The files of a cluster in a store.
#[derive(Debug)]
pub struct Files {
    store: BackupDestination,
    key: Key,
    cluster: String,
    /// The objects, and when each was written.
    objects: BTreeMap<String, Timestamp>,
}

impl Files {
    /// Lists the files in a store that has a backup of the log.
    ///
    /// # Errors
    /// It has none, as when its disk is not mounted, or it fails.
    pub async fn open(store: BackupDestination, key: Key) -> Result<Self, ObjectError> {
        let cluster = store.owner().await?.cluster;
        let objects =
            store.list(FILES).await?.into_iter().map(|object| (object.name, object.written)).collect();
        Ok(Self { store, key, cluster, objects })
    }

    /// Whether all of a file of this size is there.
    pub fn has(&self, file: &str, size: u64) -> bool {
        self.objects.contains_key(&self.chunk_name(file, size / FILE_CHUNK as u64))
    }

    /// Writes a chunk, and reads it back.
    ///
    /// # Errors
    /// The store fails.
    pub async fn put(&mut self, file: &str, chunk: u64, content: &[u8]) -> Result<(), ObjectError> {
        let name = self.chunk_name(file, chunk);
        put(&self.store, &self.key, Binding { cluster: &self.cluster, name: &name }, content).await?;
        self.objects.insert(name, Timestamp::ZERO);
        Ok(())
    }

    /// Reads a chunk.
    ///
    /// # Errors
    /// It is missing or damaged, or the store fails.
    pub async fn get(&self, file: &str, chunk: u64) -> Result<Bytes, ObjectError> {
        let name = self.chunk_name(file, chunk);
        get(&self.store, &self.key, Binding { cluster: &self.cluster, name: &name }).await
    }

    /// Removes the chunks of all files but the `needed` ones, if they were written before `until`.
    ///
    /// # Errors
    /// The store fails; call it again.
    pub async fn prune(self, needed: &BTreeSet<String>, until: Timestamp) -> Result<(), ObjectError> {
        let needed: BTreeSet<String> = needed.iter().map(|file| name_of(&self.key, FILES, file)).collect();
        // Backwards, so that a file loses its last chunk first.
        for (name, written) in self.objects.iter().rev() {
            if *written < until && !name.rsplit_once('-').is_some_and(|(file, _)| needed.contains(file)) {
                self.store.remove(name).await?;
            }
        }
        self.store.remove_unfinished(FILES, until).map(drop)
    }

    fn chunk_name(&self, file: &str, chunk: u64) -> String {
        format!("{}-{chunk:08}", name_of(&self.key, FILES, file))
    }
}

/// Stores the text of a file of master keys, unless it is there. Earlier ones stay: older backups need them.
///
/// # Errors
/// The store fails.
pub async fn store_master_keys(
    store: &BackupDestination,
    key: &Key,
    cluster: &str,
    text: &str,
) -> Result<(), ObjectError> {
    let name = name_of(key, KEYS, text);
    let binding = Binding { cluster, name: &name };
    match get(store, key, binding).await {
        Err(ObjectError::Missing { .. } | ObjectError::Damaged { .. }) => {
            put(store, key, binding, text.as_bytes()).await
        }
        found => found.map(drop),
    }
}

/// All master keys that were stored, each once. The first is the one that encrypted last.
///
/// # Errors
/// The store fails. Objects that do not open are left out.
pub async fn master_keys(
    store: &BackupDestination,
    key: &Key,
    cluster: &str,
) -> Result<Vec<String>, ObjectError> {
    let mut objects = store.list(KEYS).await?;
    objects.sort_by_key(|object| object.written);

    let mut keys = Vec::<String>::new();
    for object in objects.iter().rev() {
        let text = match get(store, key, Binding { cluster, name: &object.name }).await {
            Ok(text) => text,
            Err(ObjectError::Damaged { .. } | ObjectError::OtherKey { .. }) => continue,
            Err(error) => return Err(error),
        };
        for line in String::from_utf8_lossy(&text).lines() {
            if !keys.iter().any(|earlier| earlier == line) {
                keys.push(line.to_owned());
            }
        }
    }
    Ok(keys)
}

fn name_of(key: &Key, folder: &str, text: &str) -> String {
    format!("{folder}/{}", Digest(key.name(&sha256(text.as_bytes()))))
}

async fn put(
    store: &BackupDestination,
    key: &Key,
    binding: Binding<'_>,
    content: &[u8],
) -> Result<(), ObjectError> {
    store.put_verified(binding.name, encryption::seal(key, binding, content)).await
}

async fn get(store: &BackupDestination, key: &Key, binding: Binding<'_>) -> Result<Bytes, ObjectError> {
    let sealed = store.get(binding.name, BACKUP_OBJECT_BYTES).await?;
    encryption::open(key, binding, &sealed, FILE_CHUNK)
        .map_err(|error| store.open_error(binding.name, error, key.id()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_counts_with_its_last_chunk_until_it_is_pruned() {
        let dir = tempfile::tempdir().expect("a directory");
        let key = Key::new([1; 32]);
        let store = BackupDestination::directory(dir.path()).expect("a store");
        let open = async || Files::open(store.clone(), key.clone()).await;
        assert!(matches!(open().await, Err(ObjectError::Missing { .. })), "it may not be mounted");
        store.mark("one").await.expect("marked");
        let mut files = open().await.expect("opened");
        let size = FILE_CHUNK as u64 + 3;
        files.put("large", 0, &vec![7; FILE_CHUNK]).await.expect("written");
        assert!(!open().await.expect("opened").has("large", size));
        files.put("large", 1, b"end").await.expect("written");
        files.put("small", 0, b"").await.expect("written");
        assert!(files.has("large", size));
        assert_eq!(files.get("large", 1).await.expect("read")[..], b"end"[..]);

        let needed = BTreeSet::from(["small".to_owned()]);
        for (until, is_kept) in [(Timestamp::ZERO, true), (Timestamp::from_ms(1 << 50), false)] {
            open().await.expect("opened").prune(&needed, until).await.expect("pruned");
            let left = open().await.expect("opened");
            assert_eq!((left.has("large", size), left.has("small", 0)), (is_kept, true));
        }
    }

    #[tokio::test]
    async fn master_keys_survive_rotation_and_need_the_key() {
        let dir = tempfile::tempdir().expect("a directory");
        let key = Key::new([1; 32]);
        let store = BackupDestination::directory(dir.path()).expect("a store");
        for text in ["old", "new\nold", "new", "new"] {
            store_master_keys(&store, &key, "one", text).await.expect("stored");
        }
        let mut keys = master_keys(&store, &key, "one").await.expect("read");
        keys.sort();
        assert_eq!(keys, ["new", "old"]);
        assert!(master_keys(&store, &Key::new([2; 32]), "one").await.expect("read").is_empty());
    }
}
