//! Downloads of layers. A layer is unpacked during its download, and an interrupted download is resumed.

use crate::error::PullError;
use holdfast_oci::{Descriptor, FetchError, Source};
use holdfast_types::{InstanceNote, NoteKind};
use parking_lot::{Condvar, Mutex};
use std::{
    fs::{self, File, TryLockError},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt, BufWriter},
    sync::{Semaphore, watch},
    task::JoinHandle,
};

/// The download of a layer. It is cancelled when this is dropped.
pub struct Download {
    path: PathBuf,
    content: Arc<Content>,
    ended: watch::Receiver<bool>,
    task: JoinHandle<()>,
    /// Whether the file can be deleted.
    is_done: AtomicBool,
}

/// How much of an image is downloaded.
pub struct PullProgress {
    layers: Vec<Arc<Content>>,
    total: u64,
}

impl PullProgress {
    /// The downloads with their sizes.
    pub fn of<'a>(downloads: impl Iterator<Item = (&'a Download, u64)>) -> Self {
        let mut progress = Self { layers: Vec::new(), total: 0 };
        for (download, size) in downloads {
            progress.layers.push(download.content.clone());
            progress.total += size;
        }
        progress
    }

    /// How much has arrived so far.
    pub(crate) fn note(&self) -> InstanceNote {
        let done: u64 = self.layers.iter().map(|layer| layer.state.lock().bytes).sum();
        let [done_mb, total_mb] = [done, self.total].map(|bytes| (bytes as f64 / 1e6).round() as u64);
        InstanceNote::new(
            NoteKind::Pulling { done_mb, total_mb },
            format!("pulling its image: {done_mb} of {total_mb} MB"),
        )
    }
}

/// The downloaded part of a layer. Readers wait for more.
#[derive(Default)]
struct Content {
    state: Mutex<State>,
    more: Condvar,
}

#[derive(Default)]
struct State {
    file: Option<Arc<File>>,
    bytes: u64,
    end: Option<End>,
}

enum End {
    Complete,
    /// The first caller gets the error itself, the others its text.
    Failed(Option<PullError>, String),
}

/// Between attempts to lock a file.
const LOCK_RETRY: Duration = Duration::from_millis(10);
const BUFFER: usize = 128 << 10;

impl Download {
    /// Starts to download a blob into a file, as soon as `slots` has a permit.
    pub fn start(source: Arc<Source>, blob: Descriptor, path: PathBuf, slots: Arc<Semaphore>) -> Self {
        let content = Arc::<Content>::default();
        let (done, ended) = watch::channel(false);
        let own = content.clone();
        let file = path.clone();
        let task = tokio::spawn(async move {
            let _slot = slots.acquire().await.expect("the semaphore is never closed");
            let end = match fetch(&source, &blob, &file, &own).await {
                Ok(()) => End::Complete,
                Err(error) => {
                    // Wrong content must not be resumed, and a full disk needs the space.
                    if !matches!(&error, PullError::Fetch(FetchError::Unreachable { .. })) {
                        let _may_be_missing = fs::remove_file(&file);
                    }
                    let text = error.to_string();
                    End::Failed(Some(error), text)
                }
            };
            own.end(end);
            done.send_replace(true);
        });
        Self { path, content, ended, task, is_done: AtomicBool::new(false) }
    }

    /// Deletes the file when this is dropped.
    pub fn delete_on_drop(&self) {
        self.is_done.store(true, Ordering::Relaxed);
    }

    /// Reads the blob from its start, and waits for data that is not downloaded yet. Blocks.
    pub fn reader(&self) -> impl Read + Send + 'static {
        Reader { content: self.content.clone(), offset: 0 }
    }

    /// Waits until the download is complete and verified.
    pub async fn finish(&self) -> Result<(), PullError> {
        if self.ended.clone().wait_for(|ended| *ended).await.is_err() {
            return Err(PullError::Interrupted("the download has failed".into()));
        }
        self.check_not_failed()
    }

    /// Whether it has failed.
    pub fn has_failed(&self) -> bool {
        matches!(self.content.state.lock().end, Some(End::Failed(..)))
    }

    /// The error, if it has failed.
    pub fn check_not_failed(&self) -> Result<(), PullError> {
        match &mut self.content.state.lock().end {
            Some(End::Failed(error, text)) => {
                Err(error.take().unwrap_or_else(|| PullError::Interrupted(text.clone())))
            }
            _ => Ok(()),
        }
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.task.abort();
        self.content.end(End::Failed(None, "it was cancelled".into()));
        if self.is_done.load(Ordering::Relaxed) {
            let _may_be_missing = fs::remove_file(&self.path);
        }
    }
}

impl Content {
    fn end(&self, end: End) {
        self.state.lock().end.get_or_insert(end);
        self.more.notify_all();
    }
}

/// Opens and locks the file. Waits for a cancelled download that still writes to it.
async fn open_locked(path: &Path) -> io::Result<File> {
    loop {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        match file.try_lock() {
            Ok(()) if is_at(&file, path) => return Ok(file),
            // The file was deleted in between.
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_RETRY).await,
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    let Ok(open) = file.metadata() else { return false };
    let Ok(named) = fs::metadata(path) else { return false };
    open.dev() == named.dev() && open.ino() == named.ino()
}

/// Downloads a blob into the file at `path`. If an earlier attempt left a partial file, the download resumes there.
async fn fetch(
    source: &Source,
    blob: &Descriptor,
    path: &Path,
    content: &Arc<Content>,
) -> Result<(), PullError> {
    let file = open_locked(path).await?;
    let mut resumed_bytes = file.metadata()?.len();
    if resumed_bytes > blob.size {
        file.set_len(0)?;
        resumed_bytes = 0;
    }

    // Share the file with the readers now, so that they can unpack the first bytes while the rest is downloading.
    let mut appender = file.try_clone()?;
    appender.seek(SeekFrom::End(0))?;
    {
        let mut state = content.state.lock();
        state.file = Some(Arc::new(file));
        state.bytes = resumed_bytes;
    }

    let content_writer =
        ContentWriter { file: tokio::fs::File::from_std(appender), content: content.clone(), written: 0 };
    let mut writer = BufWriter::with_capacity(BUFFER, content_writer);
    let result = if resumed_bytes == 0 {
        source.blob(blob, &mut writer).await
    } else {
        source.blob_after(blob, File::open(path)?, &mut writer).await
    };

    match result {
        Ok(_) => Ok(writer.flush().await?),
        // The resumed part may be damaged. The next attempt starts from zero.
        Err(FetchError::Mismatch { .. } | FetchError::Invalid { .. }) if resumed_bytes > 0 => {
            fs::remove_file(path)?;
            Err(PullError::Interrupted("partial layer download is corrupt; restarting it".into()))
        }
        Err(error) => Err(error.into()),
    }
}

/// Writes the file and notifies its readers.
struct ContentWriter {
    file: tokio::fs::File,
    content: Arc<Content>,
    /// Bytes that are written, but not flushed yet.
    written: u64,
}

impl AsyncWrite for ContentWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.as_mut().poll_flush(cx))?;
        let count = ready!(Pin::new(&mut self.file).poll_write(cx, bytes))?;
        self.written += count as u64;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.file).poll_flush(cx))?;
        let written = std::mem::take(&mut self.written);
        if written > 0 {
            self.content.state.lock().bytes += written;
            self.content.more.notify_all();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}

struct Reader {
    content: Arc<Content>,
    offset: u64,
}

impl Read for Reader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut state = self.content.state.lock();
        while state.bytes <= self.offset {
            match state.end {
                Some(End::Complete) => return Ok(0),
                Some(End::Failed(..)) => return Err(io::Error::other("the download has failed")),
                None => self.content.more.wait(&mut state),
            }
        }
        let file = state.file.clone().expect("there are bytes");
        let available = usize::try_from(state.bytes - self.offset).unwrap_or(usize::MAX);
        drop(state);
        let length = into.len().min(available);
        let count = file.read_at(&mut into[..length], self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}
