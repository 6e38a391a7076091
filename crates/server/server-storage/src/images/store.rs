//! The files of pushed images on one server.
//!
//! ```text
//! registry/ORG/APP/<sha256>       a manifest, a configuration or a layer
//! registry/ORG/APP/upload-<id>    the start of one
//! registry/ORG/APP/sent-<sha256>  empty: a role on only previews has sent this blob lately
//! ```
//!
//! Invariants:
//! - A file that is named after a digest had that content, durably, before it got the name.
//! - Apps share no file, so knowing a digest gives nothing.
//! - A file has one writer at a time.
//! - No write takes the log's reserve of the disk ([`RealDisk::spare_space`]).
//!
//! All methods block on the disk, except [`ImageStore::lock`].

use digest_io::IoWrapper;
use holdfast_domain::images::PUSH_GRACE;
use holdfast_os::{RealDisk, SpareSpace};
use holdfast_types::{ByteSize, Digest, quota, registry::Repository};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};
use tokio::sync::OwnedMutexGuard;

/// What a file counts besides its content. It bounds the number of files.
const FILE_BYTES: u64 = 64 << 10;

/// Why content was not stored.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("the images of {holder} would take more than its quota of {limit}")]
    Quota { holder: String, limit: ByteSize },
    #[error("the disk of the server has no room for this image: {0}")]
    Full(String),
    #[error("the content has the digest {found}, not {wanted}")]
    Mismatch { wanted: Digest, found: Digest },
    #[error("the server cannot store the image: {0}")]
    Disk(io::Error),
}

impl From<io::Error> for StoreError {
    fn from(error: io::Error) -> Self {
        if error.kind() == ErrorKind::StorageFull { Self::Full(error.to_string()) } else { Self::Disk(error) }
    }
}

/// The most that an app and its org may store, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Quota {
    pub app: u64,
    pub org: u64,
}

/// The directory of pushed images. Clones share it.
#[derive(Clone, Debug)]
pub struct ImageStore(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    /// Bytes by app. Also held while a file is refreshed or swept.
    used: Mutex<BTreeMap<Repository, u64>>,
    writers: Mutex<BTreeMap<PathBuf, Weak<tokio::sync::Mutex<()>>>>,
}

/// The right to write the file of an upload.
pub struct Lock {
    store: ImageStore,
    repository: Repository,
    path: PathBuf,
    _guard: OwnedMutexGuard<()>,
}

/// A blob that is being received. If this is dropped, it can be resumed.
pub struct Upload {
    lock: Lock,
    file: File,
    /// A copy from another server has no quota, since that server has accepted it.
    quota: Option<Quota>,
    /// The bytes that it has.
    pub length: u64,
}

impl ImageStore {
    /// The store in a directory, which is created by the first push.
    pub fn open(dir: PathBuf) -> Self {
        let store = Self(Arc::new(Inner { dir, used: Mutex::default(), writers: Mutex::default() }));
        for repository in store.repositories() {
            store.count(&repository, &mut store.0.used.lock());
        }
        store
    }

    /// The apps that have a directory.
    pub fn repositories(&self) -> Vec<Repository> {
        let mut repositories = Vec::new();
        for org in names_in(&self.0.dir) {
            for app in names_in(&self.0.dir.join(org.as_str())) {
                repositories.push(Repository { org: org.clone(), app });
            }
        }
        repositories
    }

    /// The bytes that count against the quota of an app.
    pub fn used(&self, repository: &Repository) -> u64 {
        self.0.used.lock().get(repository).copied().unwrap_or(0)
    }

    /// A blob and its size.
    pub fn blob(&self, repository: &Repository, digest: &Digest) -> Option<(File, u64)> {
        let file = File::open(self.dir(repository).join(digest.hex())).ok()?;
        let size = file.metadata().ok()?.len();
        Some((file, size))
    }

    /// Whether a blob certainly does not exist.
    pub(crate) fn is_missing(&self, repository: &Repository, digest: &Digest) -> bool {
        self.dir(repository).join(digest.hex()).try_exists().is_ok_and(|exists| !exists)
    }

    /// The size of a blob, which is then kept for [`PUSH_GRACE`] at least.
    pub fn keep(&self, repository: &Repository, digest: &Digest) -> Option<u64> {
        let _not_swept = self.0.used.lock();
        let (file, size) = self.blob(repository, digest)?;
        file.set_modified(SystemTime::now()).ok().map(|()| size)
    }

    /// Notes for [`PUSH_GRACE`] that a role on only previews has sent the whole content of a blob.
    ///
    /// # Errors
    /// The disk does not take the note.
    pub fn note_sent(&self, repository: &Repository, digest: &Digest) -> Result<(), StoreError> {
        let mut used = self.0.used.lock();
        let path = self.sent_path(repository, digest);
        let is_new = !path.exists();
        File::create(path)?.set_modified(SystemTime::now())?;
        if is_new {
            *used.entry(repository.clone()).or_default() += FILE_BYTES;
        }
        Ok(())
    }

    /// Whether a blob has the note of [`Self::note_sent`], which is then kept for [`PUSH_GRACE`] at least.
    pub fn was_sent(&self, repository: &Repository, digest: &Digest) -> bool {
        let _not_swept = self.0.used.lock();
        let note = File::open(self.sent_path(repository, digest));
        note.and_then(|note| note.set_modified(SystemTime::now())).is_ok()
    }

    fn sent_path(&self, repository: &Repository, digest: &Digest) -> PathBuf {
        self.dir(repository).join(format!("sent-{}", digest.hex()))
    }

    /// Deletes a blob that is damaged.
    pub fn remove(&self, repository: &Repository, digest: &Digest) {
        self.unlink(repository, &self.dir(repository).join(digest.hex()));
    }

    /// Deletes the files of an app that are not `needed`, and were not used for [`PUSH_GRACE`].
    pub(crate) fn sweep(&self, repository: &Repository, needed: &BTreeSet<Digest>) {
        let needed: BTreeSet<&str> = needed.iter().map(Digest::hex).collect();
        let dir = self.dir(repository);
        for entry in entries(&dir).filter(|entry| !needed.contains(&*entry.file_name().to_string_lossy())) {
            let _not_kept = self.0.used.lock();
            if let Ok(modified) = entry.metadata().and_then(|metadata| metadata.modified())
                && let Ok(age) = modified.elapsed()
                && age > Duration::from(PUSH_GRACE)
            {
                let _next_time = fs::remove_file(entry.path());
            }
        }

        let mut used = self.0.used.lock();
        self.count(repository, &mut used);
        let _only_if_empty = fs::remove_dir(dir);
    }

    /// Waits until no other request writes an upload. `id` is a name without slashes.
    pub async fn lock(&self, repository: &Repository, id: &str) -> Lock {
        let path = self.dir(repository).join(format!("upload-{id}"));
        let mutex = {
            let mut writers = self.0.writers.lock();
            writers.retain(|_, mutex| mutex.strong_count() > 0);
            let mutex = writers.get(&path).and_then(Weak::upgrade).unwrap_or_default();
            writers.insert(path.clone(), Arc::downgrade(&mutex));
            mutex
        };
        Lock { store: self.clone(), repository: repository.clone(), path, _guard: mutex.lock_owned().await }
    }

    fn dir(&self, repository: &Repository) -> PathBuf {
        self.0.dir.join(repository.to_string())
    }

    fn count(&self, repository: &Repository, used: &mut BTreeMap<Repository, u64>) {
        let files = entries(&self.dir(repository)).filter_map(|entry| entry.metadata().ok());
        let bytes: u64 = files.map(|metadata| metadata.len() + FILE_BYTES).sum();
        if bytes == 0 {
            used.remove(repository);
        } else {
            used.insert(repository.clone(), bytes);
        }
    }

    fn unlink(&self, repository: &Repository, path: &Path) {
        let mut used = self.0.used.lock();
        let Ok(metadata) = fs::metadata(path) else { return };
        if fs::remove_file(path).is_ok()
            && let Some(bytes) = used.get_mut(repository)
        {
            *bytes = bytes.saturating_sub(metadata.len() + FILE_BYTES);
        }
    }

    /// Fails unless an app may store so many more bytes.
    fn check(
        &self,
        used: &BTreeMap<Repository, u64>,
        repository: &Repository,
        bytes: u64,
        quota: Option<Quota>,
    ) -> Result<(), StoreError> {
        let existing = self.0.dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
        let SpareSpace { bytes: free, reserve } = RealDisk.spare_space(existing)?;
        if bytes > free {
            return Err(StoreError::Full(format!("its last {} are kept for the log", whole_mib(reserve))));
        }

        let Some(quota) = quota else { return Ok(()) };
        let org_bytes: u64 =
            used.iter().filter(|(other, _)| other.org == repository.org).map(|(_, bytes)| bytes).sum();
        let app_bytes = used.get(repository).copied().unwrap_or(0);
        check_quota("app", &repository.app, app_bytes + bytes, quota.app)?;
        check_quota("org", &repository.org, org_bytes + bytes, quota.org)?;

        if org_bytes + bytes > quota::share(org_bytes, free) {
            let org = &repository.org;
            let why =
                format!("org {org} has {} of images, and the rest is kept for others", whole_mib(org_bytes));
            return Err(StoreError::Full(why));
        }
        Ok(())
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

/// The entries of a directory that are named like an org or an app.
fn names_in(dir: &Path) -> Vec<holdfast_types::Name> {
    entries(dir).filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

fn whole_mib(bytes: u64) -> ByteSize {
    ByteSize::from_mib(bytes >> 20)
}

/// Fails if an app or an org would have more than its limit.
fn check_quota(kind: &str, name: &holdfast_types::Name, bytes: u64, limit: u64) -> Result<(), StoreError> {
    if bytes > limit {
        return Err(StoreError::Quota {
            holder: format!("{kind} {name}"),
            limit: ByteSize::from_bytes(limit),
        });
    }
    Ok(())
}

impl Lock {
    /// The upload; none if it was not started, or has ended.
    pub fn resume(self, quota: Option<Quota>) -> Option<Upload> {
        let file = File::options().append(true).open(&self.path).ok()?;
        let length = file.metadata().ok()?.len();
        Some(Upload { lock: self, file, quota, length })
    }

    /// The upload, which is started unless it exists. Fails at once if `size` bytes would not fit.
    pub fn start(self, quota: Option<Quota>, size: u64) -> Result<Upload, StoreError> {
        let store = &self.store;
        let repository = &self.repository;
        let mut used = store.0.used.lock();
        let existing_length = fs::metadata(&self.path).ok().map(|metadata| metadata.len());
        let length = existing_length.unwrap_or(0);
        let additional_bytes = size.saturating_sub(length).saturating_add(FILE_BYTES);
        store.check(&used, repository, additional_bytes, quota)?;

        DirBuilder::new().recursive(true).mode(0o700).create(store.dir(repository))?;
        let file = File::options().append(true).create(true).open(&self.path)?;
        let used_by_app = used.entry(repository.clone()).or_default();
        if existing_length.is_none() {
            *used_by_app += FILE_BYTES;
        }
        drop(used);
        Ok(Upload { lock: self, file, quota, length })
    }
}

impl Upload {
    /// Adds bytes. If that fails, the upload is deleted.
    pub fn append(mut self, bytes: &[u8]) -> Result<Self, StoreError> {
        let Lock { store, repository, .. } = &self.lock;
        let count = bytes.len() as u64;
        let charged = {
            let mut used = store.0.used.lock();
            let fits = store.check(&used, repository, count, self.quota);
            fits.map(|()| *used.entry(repository.clone()).or_default() += count)
        };
        if let Err(error) = charged.and_then(|()| Ok(self.file.write_all(bytes)?)) {
            self.cancel();
            return Err(error);
        }
        self.length += count;
        Ok(self)
    }

    /// Makes it the blob with this digest, or deletes it.
    pub fn finish(self, wanted: &Digest) -> Result<(), StoreError> {
        let finished = self.install(wanted);
        self.cancel();
        finished
    }

    /// Deletes it.
    pub fn cancel(self) {
        self.lock.store.unlink(&self.lock.repository, &self.lock.path);
    }

    fn install(&self, wanted: &Digest) -> Result<(), StoreError> {
        let Lock { store, repository, path, .. } = &self.lock;
        let mut hash = IoWrapper(Sha256::new());
        io::copy(&mut io::BufReader::with_capacity(super::CHUNK_BYTES, File::open(path)?), &mut hash)?;
        let found = Digest::from_sha256(hash.0.finalize().into());
        if found != *wanted {
            return Err(StoreError::Mismatch { wanted: wanted.clone(), found });
        }

        self.file.set_modified(SystemTime::now())?;
        self.file.sync_all()?;
        let dir = store.dir(repository);
        {
            let mut used = store.0.used.lock();
            let blob = dir.join(wanted.hex());
            let replaced = fs::metadata(&blob).map_or(0, |metadata| metadata.len() + FILE_BYTES);
            fs::rename(path, blob)?;
            used.entry(repository.clone()).and_modify(|used| *used = used.saturating_sub(replaced));
        }

        // The app, the org, the store and the data directory.
        for dir in dir.ancestors().take(4) {
            File::open(dir)?.sync_all()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_oci::digest_of;

    #[tokio::test]
    async fn sweep_deletes_only_old_files_that_nothing_needs() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = ImageStore::open(dir.path().join("registry"));
        let shop = Repository { org: "main".parse().expect("a name"), app: "shop".parse().expect("a name") };
        let contents: [&[u8]; 4] = [b"needed", b"asked for", b"old", b"new"];
        let long_ago = SystemTime::now() - 2 * Duration::from(PUSH_GRACE);
        for content in contents {
            let upload = store.lock(&shop, "1").await.start(None, 0).expect("started");
            upload.append(content).and_then(|upload| upload.finish(&digest_of(content))).expect("stored");
            let (file, _) = store.blob(&shop, &digest_of(content)).expect("stored");
            file.set_modified(if content == b"new" { SystemTime::now() } else { long_ago }).expect("set");
        }
        let cut = store.lock(&shop, "2").await.start(None, 0).expect("started");
        cut.file.set_modified(long_ago).expect("set");
        store.keep(&shop, &digest_of(b"asked for"));
        store.sweep(&shop, &[digest_of(b"needed")].into());
        assert_eq!(
            contents.map(|content| store.blob(&shop, &digest_of(content)).is_some()),
            [true, true, false, true]
        );
        assert_eq!(store.used(&shop), 18 + 3 * FILE_BYTES);
        assert_eq!(ImageStore::open(dir.path().join("registry")).used(&shop), store.used(&shop));
    }
}
