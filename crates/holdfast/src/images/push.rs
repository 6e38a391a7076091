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
    io::{self, SeekFrom},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};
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
    /// Those of some blobs that the server lacks.
    pub(super) async fn missing(
        &self,
        blobs: impl Iterator<Item = &Descriptor>,
    ) -> Result<BTreeSet<Digest>, Failure> {
        let ask = async |blob: &Descriptor| {
            let has = match self.registry {
                Registry::Server(client) => {
                    client.has_blob(&self.repository, &blob.digest).await.map_err(Failure::of_read)
                }
                Registry::Agent(agent) => agent.call(AgentCall::HasBlob(blob.digest.clone())).await,
            };
            has.map(|has| (!has).then(|| blob.digest.clone()))
        };
        let answers: Vec<_> = stream::iter(blobs.map(ask)).buffered(QUERIES).try_collect().await?;
        Ok(answers.into_iter().flatten().collect())
    }

    /// Pushes an image, and returns its digest. The server has the blobs that are not in `blobs`.
    pub(super) async fn push(&self, blobs: &[Blob], manifest: Vec<u8>) -> Result<Digest, Failure> {
        let mut missing = self.missing(blobs.iter().map(|blob| &blob.descriptor)).await?;
        let uploads: Vec<(&Blob, Arc<AtomicU64>)> = blobs
            .iter()
            .filter(|blob| missing.remove(&blob.descriptor.digest))
            .map(|blob| (blob, Arc::default()))
            .collect();
        let total: u64 = uploads.iter().map(|(blob, _)| blob.descriptor.size).sum();
        let digest = digest_of(&manifest);
        let mut progress = Progress::new(self.form);
        let work = async {
            let all = stream::iter(uploads.iter().map(|(blob, sent)| self.upload(blob, sent)));
            // The connection to an agent must not be left in the middle of a call.
            let at_once = if let Registry::Agent(_) = self.registry { 1 } else { UPLOADS };
            all.buffer_unordered(at_once).try_collect::<()>().await?;
            match self.registry {
                Registry::Server(client) => {
                    let pushed = client.push_manifest(&self.repository, &digest, manifest).await;
                    pushed.map_err(
                        |error| if error.code().is_none() { cut(&error) } else { Failure::of_read(error) },
                    )
                }
                Registry::Agent(agent) => {
                    agent
                        .call(AgentCall::Manifest(digest.clone(), String::from_utf8_lossy(&manifest).into()))
                        .await
                }
            }
        };
        let show = async {
            loop {
                tokio::time::sleep(REDRAW).await;
                progress.show(&bar(uploads.iter().map(|(_, sent)| sent.load(Relaxed)).sum(), total));
            }
        };
        let pushed = tokio::select! { pushed = work => pushed, never = show => never };
        progress.clear();
        pushed?;
        if total > 0 {
            self.form.note(&format!("Sent image {} ({} were new)", output::id(&digest), size(total)));
        }
        Ok(digest)
    }

    /// `sent`: the bytes that are under way, or have arrived.
    async fn upload(&self, blob: &Blob, sent: &Arc<AtomicU64>) -> Result<(), Failure> {
        let Descriptor { digest, size, .. } = &blob.descriptor;
        let client = match self.registry {
            Registry::Server(client) => client,
            Registry::Agent(agent) => {
                return agent.call_with(AgentCall::Blob(digest.clone(), *size), Some(&blob.path)).await;
            }
        };
        let unreadable =
            |error: io::Error| Failure::local(format!("cannot read {}: {error}", blob.path.display()));
        let mut failures = 0;
        let mut furthest = 0;
        loop {
            let error = match client.start_upload(&self.repository, digest, *size).await {
                Ok((path, offset)) => {
                    if offset > furthest {
                        failures = 0;
                        furthest = offset;
                    }
                    let mut file = tokio::fs::File::open(&blob.path).await.map_err(unreadable)?;
                    file.seek(SeekFrom::Start(offset)).await.map_err(unreadable)?;
                    sent.store(offset, Relaxed);
                    let counter = Arc::clone(sent);
                    let bytes = ReaderStream::with_capacity(file.take(size.saturating_sub(offset)), 64 << 10)
                        .inspect_ok(move |chunk| _ = counter.fetch_add(chunk.len() as u64, Relaxed));
                    tokio::select! {
                        ended = client.finish_upload(&path, digest, offset..*size, bytes) => match ended {
                            Ok(()) => return Ok(()),
                            Err(error) => error,
                        },
                        () = stalled(sent, *size) => {
                            ClientError::Unknown { server: client.server(), why: "the upload has stalled".to_owned() }
                        }
                    }
                }
                Err(error) => error,
            };
            failures += 1;
            // Another command of the same user may have moved or ended the upload.
            let may_pass = matches!(
                error.code(),
                None | Some(Code::Unavailable | Code::NotFound | Code::InvalidRequest)
            );
            if !may_pass {
                return Err(Failure::of_read(error));
            }
            if failures >= FAILURES_MAX {
                return Err(cut(&error));
            }
            tokio::time::sleep(PAUSE * failures).await;
        }
    }
}

fn cut(error: &ClientError) -> Failure {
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
