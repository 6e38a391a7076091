//! Pushed images in the cluster's backup store. Each blob is a file there, named by its app and digest.
//!
//! They are copied beside the archive, so that a large image does not hold up the log.

use super::worker::{StepError, Worker};
use crate::images::{PushedImages, StoreError, blocking};
use futures_util::TryStreamExt as _;
use holdfast_backup::{FILE_CHUNK, Files, ObjectError};
use holdfast_domain::State;
use holdfast_oci::{ClusterImages as _, FetchError};
use holdfast_os::{Clock as _, SystemClock};
use holdfast_types::{BackupStep, Digest, DurationMs, limits, registry::Repository};
use std::collections::BTreeSet;

/// The interval at which the leader looks for new images.
const INTERVAL: DurationMs = DurationMs::from_secs(5);
/// The pause after an image could not be copied.
const RETRY: DurationMs = DurationMs::from_secs(60);

/// All images in the log.
pub(super) fn all(state: &State) -> Vec<(Repository, Digest)> {
    let mut all = Vec::new();
    for (repository, pushed) in &state.images {
        all.extend(pushed.images.keys().map(|digest| (repository.clone(), digest.clone())));
    }
    all
}

fn file_of(repository: &Repository, digest: &Digest) -> String {
    format!("{repository}@{digest}")
}

impl Worker {
    /// Copies images as they are pushed.
    pub(super) async fn copying_images(&self) {
        if self.setting.is_none() {
            return;
        }
        loop {
            let state = self.core.state();
            let has_backup = state.backups.made.as_ref().is_some_and(|made| made.place == self.place);
            let mut wait = INTERVAL;
            if has_backup && self.backups.unsaved_images(&state) > 0 {
                let _turn = self.image_lock.lock().await;
                if self.save_images().await.is_none() {
                    wait = RETRY;
                }
            }
            drop(state);
            tokio::time::sleep(wait.into()).await;
        }
    }

    /// Removes the blobs of images that the log no longer has.
    pub(super) async fn prune_images(&self) -> Result<(), StepError> {
        let _turn = self.image_lock.lock().await;
        // Without all manifests it is not known what is needed.
        let Some((files, needed)) = self.save_images().await else { return Ok(()) };
        Ok(files.prune(&needed, SystemClock.now().minus(limits::BACKUP_GRACE)).await?)
    }

    /// Copies what the store lacks, and records the result. If it has all images then, returns the names of their files.
    /// The caller holds the turn.
    pub(super) async fn save_images(&self) -> Option<(Files, BTreeSet<String>)> {
        self.setting.as_ref()?;
        match self.try_save_images().await {
            Ok(saved) => {
                self.record_success(BackupStep::Images).await;
                saved
            }
            Err(error) => {
                self.record_failure(BackupStep::Images, &error.why).await;
                None
            }
        }
    }

    /// Uploads the pushed images to the backup store.
    ///
    /// If every image was saved, it returns the store's files and the names of those that the images need. It returns
    /// `None` if an image had to be skipped.
    async fn try_save_images(&self) -> Result<Option<(Files, BTreeSet<String>)>, StepError> {
        let mut files = Files::open(self.store()?, self.key.clone()).await?;
        let images = all(&self.core.state());
        let image_count = images.len();
        let mut needed_files = BTreeSet::new();
        let mut saved = BTreeSet::new();
        let mut failure = None;

        for (repository, digest) in images {
            // Skip an image that this server does not have, either not yet or no longer.
            let Ok(blobs) = blobs_of(&self.images, &repository, &digest).await else { continue };
            needed_files.extend(blobs.iter().map(|(blob, _)| file_of(&repository, blob)));
            match upload(&mut files, &self.images, &repository, &blobs).await {
                Ok(()) => {
                    saved.insert((repository, digest));
                }
                Err(error) => failure = Some(error),
            }
        }

        let is_complete = saved.len() == image_count;
        self.backups.0.status.lock().saved_images = saved;
        match failure {
            Some(error) => Err(error),
            None if is_complete => Ok(Some((files, needed_files))),
            None => Ok(None),
        }
    }
}

/// The blobs of an image with their sizes, its manifest last.
async fn blobs_of(
    images: &PushedImages,
    repository: &Repository,
    digest: &Digest,
) -> Result<Vec<(Digest, u64)>, FetchError> {
    let (_, references) = images.manifest(repository, digest).await?;
    let mut digests: Vec<Digest> = references.blobs.into_iter().map(|blob| blob.digest).collect();
    digests.push(digest.clone());

    let mut blobs = Vec::new();
    for blob in digests {
        let size = images.ensure(repository, &blob).await?;
        blobs.push((blob, size));
    }
    Ok(blobs)
}

async fn upload(
    files: &mut Files,
    images: &PushedImages,
    repository: &Repository,
    blobs: &[(Digest, u64)],
) -> Result<(), StepError> {
    for (digest, size) in blobs {
        let file = file_of(repository, digest);
        if files.has(&file, *size) {
            continue;
        }

        // The stream checks the digest before it gives its last bytes, so a damaged blob never gets its last chunk.
        let mut content = images.read(repository.clone(), digest.clone(), 0).await?;
        let mut buffer = Vec::<u8>::new();
        let mut chunk = 0;
        while let Some(bytes) = content.try_next().await? {
            buffer.extend_from_slice(&bytes);
            if buffer.len() >= FILE_CHUNK {
                files.put(&file, chunk, &buffer[..FILE_CHUNK]).await?;
                buffer.drain(..FILE_CHUNK);
                chunk += 1;
            }
        }
        files.put(&file, chunk, &buffer).await?;
    }
    Ok(())
}

/// Why the images of a backup were not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup store failed.
    #[error("{}", holdfast_egress::error_chain(.0))]
    Download(ObjectError),
    /// This server cannot store a blob.
    #[error("{0}")]
    Save(StoreError),
    /// A restored manifest cannot be read.
    #[error("{0}")]
    Manifest(FetchError),
}

/// Copies the images of the log from the store to this server. Returns those that are missing or damaged there.
pub async fn restore(
    state: &State,
    files: &Files,
    images: &PushedImages,
) -> Result<Vec<String>, RestoreError> {
    let mut lost = Vec::new();
    for (repository, digest) in all(state) {
        let mut is_whole = download(files, images, &repository, &digest).await?;
        if is_whole {
            let (_, references) =
                images.manifest(&repository, &digest).await.map_err(RestoreError::Manifest)?;
            for blob in references.blobs {
                is_whole &= download(files, images, &repository, &blob.digest).await?;
            }
        }
        if !is_whole {
            lost.push(file_of(&repository, &digest));
        }
    }
    Ok(lost)
}

/// Restores the blob `digest` from the backup store to this server, unless the server has it already.
///
/// Returns false if the backup of the blob is missing or damaged.
async fn download(
    files: &Files,
    images: &PushedImages,
    repository: &Repository,
    digest: &Digest,
) -> Result<bool, RestoreError> {
    if images.ensure(repository, digest).await.is_ok() {
        return Ok(true);
    }

    // The blob is added to the local registry chunk by chunk, like an upload from a client.
    let file = file_of(repository, digest);
    let lock = images.store.lock(repository, digest.hex()).await;
    let mut upload = blocking(move || lock.start(None, 0)).await.map_err(RestoreError::Save)?;
    loop {
        let chunk_number = upload.length / FILE_CHUNK as u64;
        let bytes = match files.get(&file, chunk_number).await {
            Ok(bytes) => bytes,
            Err(ObjectError::Missing { .. } | ObjectError::Damaged { .. }) => {
                upload.cancel();
                return Ok(false);
            }
            Err(error) => return Err(RestoreError::Download(error)),
        };

        let is_last = bytes.len() < FILE_CHUNK;
        upload = blocking(move || upload.append(&bytes)).await.map_err(RestoreError::Save)?;
        if is_last {
            let digest = digest.clone();
            blocking(move || upload.finish(&digest)).await.map_err(RestoreError::Save)?;
            return Ok(true);
        }
    }
}
