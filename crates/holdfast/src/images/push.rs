//! Uploads the blobs that the cluster lacks, then the manifest. An upload that is cut goes on where it ended, also in a
//! later command.

use super::agent_link::AgentLink;
use crate::{
    failure::Failure,
    output::{self, Form, Progress},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_api::{Client, ClientError, Code, UPLOAD_STALL, builds::AgentCall};
use holdfast_oci::{Descriptor, Platform, digest_of};
use holdfast_types::{Digest, registry::Repository};
use std::{
    collections::BTreeSet,
    convert::Infallible,
    io::{self, SeekFrom},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    fs::File,
    io::{AsyncReadExt as _, AsyncSeekExt as _},
};
use tokio_util::io::ReaderStream;

/// Blobs that are asked for at a time.
const QUERIES: usize = 16;
/// Blobs that are sent at a time, as Docker does it.
const UPLOADS: usize = 3;
/// How often in a row an upload may break without a new byte.
const FAILURES_MAX: u32 = 4;
/// The pause after a break; it grows with each.
const PAUSE: Duration = Duration::from_millis(500);
/// The interval of the progress bar.
const REDRAW: Duration = Duration::from_millis(100);
/// The progress bar's width in characters.
const BAR: usize = 24;
/// The slowest that a server is assumed to check a blob, in bytes per second.
const CHECK_RATE: u64 = 20 << 20;

/// A blob in a file.
#[derive(Clone, Debug)]
pub(super) struct Blob {
    pub(super) descriptor: Descriptor,
    pub(super) path: PathBuf,
}

/// The way to the cluster's registry.
#[derive(Clone, Copy)]
pub(super) enum Registry<'a> {
    Server(&'a Client),
    /// A builder has only its agent.
    Agent(&'a AgentLink),
}

/// Where images go.
pub(super) struct Target<'a> {
    pub(super) registry: Registry<'a>,
    pub(super) form: Form,
    pub(super) repository: Repository,
    /// That of the hosts.
    pub(super) platform: Platform,
}

impl Target<'_> {
    /// Returns the digests of those blobs that the server lacks.
    pub(super) async fn missing(
        &self,
        blobs: impl Iterator<Item = &Descriptor>,
    ) -> Result<BTreeSet<Digest>, Failure> {
        let queries = blobs.map(|blob| self.digest_if_missing(blob));
        let digests: Vec<Option<Digest>> = stream::iter(queries).buffered(QUERIES).try_collect().await?;
        Ok(digests.into_iter().flatten().collect())
    }

    async fn digest_if_missing(&self, blob: &Descriptor) -> Result<Option<Digest>, Failure> {
        let has_blob = match self.registry {
            Registry::Server(client) => {
                client.has_blob(&self.repository, &blob.digest).await.map_err(Failure::of_read)?
            }
            Registry::Agent(agent) => agent.call(AgentCall::HasBlob(blob.digest.clone())).await?,
        };
        Ok(if has_blob { None } else { Some(blob.digest.clone()) })
    }

    /// Pushes an image, and returns its digest. `blobs` may leave out blobs that the server has.
    pub(super) async fn push(&self, blobs: &[Blob], manifest: Vec<u8>) -> Result<Digest, Failure> {
        let mut missing = self.missing(blobs.iter().map(|blob| &blob.descriptor)).await?;
        let mut uploads = Vec::new();
        for blob in blobs {
            // The digest is removed, so that a blob which the image has twice is sent once.
            if missing.remove(&blob.descriptor.digest) {
                uploads.push(Upload { blob, sent_bytes: Arc::default() });
            }
        }
        let total_bytes: u64 = uploads.iter().map(|upload| upload.blob.descriptor.size).sum();
        let digest = digest_of(&manifest);

        let mut progress = Progress::new(self.form);
        let result = tokio::select! {
            result = self.upload_image(&uploads, &digest, manifest) => result,
            never = show_progress(&mut progress, &uploads, total_bytes) => match never {},
        };
        progress.clear();
        result?;

        if total_bytes > 0 {
            self.form.note(&format!("Sent image {} ({} were new)", output::id(&digest), size(total_bytes)));
        }
        Ok(digest)
    }

    /// Uploads the blobs, and then the manifest.
    async fn upload_image(
        &self,
        uploads: &[Upload<'_>],
        digest: &Digest,
        manifest: Vec<u8>,
    ) -> Result<(), Failure> {
        // The connection to an agent must not be left in the middle of a call.
        let at_once = if let Registry::Agent(_) = self.registry { 1 } else { UPLOADS };
        let transfers = stream::iter(uploads.iter().map(|upload| self.upload(upload)));
        transfers.buffer_unordered(at_once).try_collect::<()>().await?;

        match self.registry {
            Registry::Server(client) => {
                match client.push_manifest(&self.repository, digest, manifest).await {
                    Ok(()) => Ok(()),
                    Err(error) if error.code().is_none() => Err(upload_interrupted(&error)),
                    Err(error) => Err(Failure::of_read(error)),
                }
            }
            Registry::Agent(agent) => {
                let text = String::from_utf8_lossy(&manifest).into();
                agent.call(AgentCall::Manifest(digest.clone(), text)).await
            }
        }
    }

    /// Uploads one blob. If an upload to a server is interrupted, it is resumed at the offset that the server reports.
    async fn upload(&self, upload: &Upload<'_>) -> Result<(), Failure> {
        let Descriptor { digest, size, .. } = &upload.blob.descriptor;
        let client = match self.registry {
            Registry::Server(client) => client,
            Registry::Agent(agent) => {
                return agent
                    .call_with(AgentCall::Blob(digest.clone(), *size), Some(&upload.blob.path))
                    .await;
            }
        };

        let mut failures = 0;
        let mut furthest_offset = 0;
        loop {
            let error = match client.start_upload(&self.repository, digest, *size).await {
                Ok((path, offset)) => {
                    // Only failures without progress count towards the limit.
                    if offset > furthest_offset {
                        failures = 0;
                        furthest_offset = offset;
                    }

                    let file = upload.open_at(offset).await?;
                    match upload.transfer(client, &path, file, offset).await {
                        Ok(()) => return Ok(()),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };

            // An error without a code is a network error. `NotFound` and `InvalidRequest` are retried too, because
            // another command of the same user may have advanced or finished this upload.
            let is_transient = matches!(
                error.code(),
                None | Some(Code::Unavailable | Code::NotFound | Code::InvalidRequest)
            );
            if !is_transient {
                return Err(Failure::of_read(error));
            }

            failures += 1;
            if failures >= FAILURES_MAX {
                return Err(upload_interrupted(&error));
            }
            tokio::time::sleep(PAUSE * failures).await;
        }
    }
}

/// A blob that the server lacks.
struct Upload<'a> {
    blob: &'a Blob,
    /// The bytes that are under way, or have arrived.
    sent_bytes: Arc<AtomicU64>,
}

impl Upload<'_> {
    async fn open_at(&self, offset: u64) -> Result<File, Failure> {
        let mut file = File::open(&self.blob.path).await.map_err(|error| self.unreadable(&error))?;
        file.seek(SeekFrom::Start(offset)).await.map_err(|error| self.unreadable(&error))?;
        Ok(file)
    }

    fn unreadable(&self, error: &io::Error) -> Failure {
        Failure::local(format!("cannot read {}: {error}", self.blob.path.display()))
    }

    /// Sends the rest of the blob to `upload_path` on the server. `file` is positioned at `offset`.
    async fn transfer(
        &self,
        client: &Client,
        upload_path: &str,
        file: File,
        offset: u64,
    ) -> Result<(), ClientError> {
        let Descriptor { digest, size, .. } = &self.blob.descriptor;
        self.sent_bytes.store(offset, Relaxed);

        let counter = Arc::clone(&self.sent_bytes);
        let rest = file.take(size.saturating_sub(offset));
        let chunks = ReaderStream::with_capacity(rest, 64 << 10).inspect_ok(move |chunk| {
            counter.fetch_add(chunk.len() as u64, Relaxed);
        });

        tokio::select! {
            result = client.finish_upload(upload_path, digest, offset..*size, chunks) => result,
            () = stalled(&self.sent_bytes, *size) => {
                Err(ClientError::Unknown { server: client.server(), why: "the upload has stalled".to_owned() })
            }
        }
    }
}

async fn show_progress(progress: &mut Progress, uploads: &[Upload<'_>], total_bytes: u64) -> Infallible {
    loop {
        tokio::time::sleep(REDRAW).await;
        let sent_bytes = uploads.iter().map(|upload| upload.sent_bytes.load(Relaxed)).sum();
        progress.show(&bar(sent_bytes, total_bytes));
    }
}

fn upload_interrupted(error: &ClientError) -> Failure {
    let what = format!("the upload was cut, and nothing was deployed: {error}");
    Failure::new(Code::Unavailable, what, "run the same command again; it goes on from there")
}

/// Ends when an upload makes no progress for longer than its server waits, or its end gets no answer.
async fn stalled(sent: &AtomicU64, size: u64) {
    loop {
        let before = sent.load(Relaxed);
        let check = Duration::from_secs(if before >= size { size / CHECK_RATE } else { 0 });
        tokio::time::sleep(2 * Duration::from(UPLOAD_STALL) + check).await;
        if sent.load(Relaxed) == before {
            return;
        }
    }
}

fn bar(sent: u64, total: u64) -> String {
    if sent >= total {
        return "storing the image".to_owned();
    }
    let full = (sent * BAR as u64 / total) as usize;
    format!("sending [{}{}] {} of {}", "#".repeat(full), "-".repeat(BAR - full), size(sent), size(total))
}

pub(super) fn size(bytes: u64) -> String {
    if bytes < 1_000_000 {
        format!("{} kB", bytes.div_ceil(1000))
    } else {
        format!("{:.1} MB", bytes as f64 / 1e6)
    }
}
