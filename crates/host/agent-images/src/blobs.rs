//! Manifests and configurations, by digest. Each is verified again when it is read, and any may be deleted at any time.

use crate::error::{PullError, ok_if_missing};
use holdfast_types::{ByteSize, Digest};
use sha2::{Digest as _, Sha256};
use std::{
    fs::{self, File},
    io::{self, Read, Seek},
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
};
use tokio::task::spawn_blocking;

/// The directory of blobs.
pub struct Blobs {
    dir: PathBuf,
    tmp: PathBuf,
    next: AtomicU64,
}

/// Bytes read from a file at once.
const PIECE: usize = 128 << 10;

impl Blobs {
    pub fn new(dir: PathBuf, tmp: PathBuf) -> Self {
        Self { dir, tmp, next: AtomicU64::new(0) }
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.dir.join(digest.hex())
    }

    /// The bytes of a small blob, if it is cached.
    pub async fn small(&self, digest: &Digest) -> Option<Vec<u8>> {
        let file = self.cached(digest).await?;
        spawn_blocking(move || {
            let mut bytes = Vec::new();
            let limit = holdfast_types::limits::IMAGE_METADATA_BYTES.bytes();
            file.take(limit).read_to_end(&mut bytes).ok().map(|_| bytes)
        })
        .await
        .ok()
        .flatten()
    }

    /// Stores a small blob that is verified. It need not be durable.
    pub async fn store(&self, digest: &Digest, bytes: Vec<u8>) -> Result<(), PullError> {
        let new = self.tmp.join(format!("blob-{}", self.next.fetch_add(1, Ordering::Relaxed)));
        let path = self.path(digest);
        blocking(move || {
            fs::write(&new, bytes)?;
            fs::rename(new, path)
        })
        .await
    }

    /// Opens and verifies a cached blob. A damaged one is deleted.
    pub async fn cached(&self, digest: &Digest) -> Option<File> {
        let path = self.path(digest);
        let digest = digest.clone();
        spawn_blocking(move || {
            let mut file = File::open(&path).ok()?;
            match hash(&mut file) {
                Ok(found) if found == digest => {
                    file.rewind().ok()?;
                    Some(file)
                }
                _ => {
                    tracing::warn!(path = %path.display(), "cached blob is corrupt; downloading it again");
                    let _may_be_missing = fs::remove_file(&path);
                    None
                }
            }
        })
        .await
        .ok()
        .flatten()
    }

    /// Deletes blobs, the oldest first, until `enough` returns true. Returns the freed space.
    pub fn evict(&self, enough: &dyn Fn() -> bool) -> io::Result<ByteSize> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            if let Ok(meta) = entry.metadata() {
                found.push((meta.modified().ok(), entry.path(), meta.len()));
            }
        }
        found.sort();
        let mut freed = 0;
        for (_, path, size) in found {
            if enough() {
                break;
            }
            fs::remove_file(path).or_else(ok_if_missing)?;
            freed += size;
        }
        Ok(ByteSize::from_bytes(freed))
    }
}

fn hash(file: &mut File) -> io::Result<Digest> {
    let mut hash = Sha256::new();
    let mut piece = vec![0; PIECE];
    loop {
        match file.read(&mut piece)? {
            0 => return Ok(Digest::from_sha256(hash.finalize().into())),
            count => hash.update(&piece[..count]),
        }
    }
}

/// Runs blocking work on files. A panic in it becomes an error.
pub async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, PullError>
where
    T: Send + 'static,
    E: Into<PullError> + Send + 'static,
{
    match spawn_blocking(work).await {
        Ok(done) => done.map_err(Into::into),
        Err(error) => Err(PullError::Interrupted(format!("background task failed: {error}"))),
    }
}
