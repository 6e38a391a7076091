//! Copies files into and out of volumes for a client: see [`holdfast_api::volume_copy`].
//!
//! A copy out reads a temporary snapshot, so it is of one moment, and works beside an instance and on a fenced volume. Or it
//! reads an earlier snapshot, or a backup that is restored for it. A copy in has the volume to itself.
//! Both run in a microVM if a guest may have written the volume.

use super::restore::{WantedBackup, restore_for_reading};
use crate::{
    archive::{self, Owners},
    runtime::{
        admission::Reservation,
        one_off::{OneOff, OneOffError, OneOffs, Piped, TOOL},
    },
    volumes::{Volume, Volumes, job_memory::Work},
};
use futures_util::StreamExt;
use holdfast_agent_host::tenant::{Slot, Tenant, TenantPool};
use holdfast_api::{
    NodeClient,
    volume_copy::{self, CopyAsk, CopySource, Direction, Frame},
};
use holdfast_types::{DurationMs, VolumeId};
use holdfast_volume_pool::Image;
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read, Write},
    path::Path,
    pin::pin,
    sync::Arc,
};
use tokio::{
    runtime::Handle,
    sync::{Notify, mpsc},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// Copies into or out of volumes that an agent runs at once. One environment gets three.
const VOLUME_COPIES: usize = 6;
/// How long a copy in a microVM may pass no data, its boot included. A crafted file system can stop the tool.
const GUEST_COPY_STALL: DurationMs = DurationMs::from_secs(600);

/// The volumes that are being copied.
pub(crate) struct Copies {
    volumes: Arc<Mutex<BTreeSet<VolumeId>>>,
    /// Reads of layers take them too.
    pub(crate) slots: TenantPool,
}

impl Default for Copies {
    fn default() -> Self {
        Self { volumes: Arc::default(), slots: TenantPool::new("volume copies", VOLUME_COPIES) }
    }
}

/// Why a node does not begin a copy.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("its node does not have the volume yet")]
    NoVolume,
    #[error("its node runs {0}; wait for one to finish")]
    NodeBusy(holdfast_os::OverShare),
    #[error("another copy of the volume is running; wait for it")]
    AlreadyRunning,
}

/// The one copy of a volume, until it is dropped.
struct Running {
    all: Arc<Mutex<BTreeSet<VolumeId>>>,
    volume: Arc<Volume>,
    _slot: Slot,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.all.lock().remove(&self.volume.id);
    }
}

impl Copies {
    /// Starts a task that copies files into or out of a volume, and sends the response to the server.
    pub(crate) fn start(&self, volumes: &Volumes, id: VolumeId, request: CopyAsk) {
        let Some(client) = volumes.context.link.copies() else { return };
        let running = self.begin(volumes, id);

        tokio::spawn(async move {
            let answered = match (running, request.direction) {
                (Ok(running), Direction::Out) => {
                    let ask = request.clone();
                    let tokio_handle = Handle::current();
                    // The copy is cancelled when this arm ends, for example because the client has left.
                    let cancel = CancellationToken::new();
                    let _cancel_on_drop = cancel.clone().drop_guard();
                    let frames =
                        volume_copy::produce(move |to| copy_out(&running, &tokio_handle, &ask, &cancel, to));
                    client.answer_copy(&request, frames).await
                }

                // A copy into the volume is answered with a single frame. So is a refused copy in either direction.
                (running, _) => {
                    let (sender, frames) = mpsc::channel(1);
                    let work = async {
                        let last_frame = match running {
                            Ok(running) => copy_in(&running.volume, &client, &request).await,
                            Err(refusal) => Frame::Refused(refusal.to_string()),
                        };
                        // The send fails only if the client has left.
                        let _ = sender.send(last_frame).await;
                        drop(sender);
                    };
                    let answer = client.answer_copy(&request, volume_copy::encode(frames));
                    let (answered, ()) = tokio::join!(answer, work);
                    answered
                }
            };

            if let Err(error) = answered {
                tracing::warn!(volume = %id, %error, "cannot deliver the copy response");
            }
        });
    }

    fn begin(&self, volumes: &Volumes, id: VolumeId) -> Result<Running, Refusal> {
        let volume = volumes.get(id).ok_or(Refusal::NoVolume)?;
        let tenant = Tenant::of_volume(&volume.plan.borrow());
        let slot = self.slots.try_take_nested(tenant.holders()).map_err(Refusal::NodeBusy)?;
        if !self.volumes.lock().insert(id) {
            return Err(Refusal::AlreadyRunning);
        }
        Ok(Running { all: Arc::clone(&self.volumes), volume, _slot: slot })
    }
}

/// In an image from a foreign backup, even the top directory may be a link.
fn open_top(dir: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::open(dir, flags, Mode::empty())?.into())
}

/// A reader that notifies `progress` after each read.
struct Watched<R> {
    reader: R,
    progress: Arc<Notify>,
}

impl<R: Read> Read for Watched<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.reader.read(into).inspect(|_| self.progress.notify_one())
    }
}

/// Runs the copy tool on `image` in a microVM, and copies the archive from `from` to `to`. One of the two is a pipe to
/// the tool. Blocks until the tool has ended.
fn in_guest(
    volume: &Volume,
    tokio_handle: &Handle,
    image: Image,
    piped: Piped,
    from: impl Read,
    to: impl Write,
) -> io::Result<()> {
    let tool = OneOff { piped: Some(piped), ..volume.tool(image, "the copy", &[TOOL, "idle"]) };
    let reserved =
        tokio_handle.block_on(volume.reserve(&tool.spec, Work::Transfer, &CancellationToken::new()));
    let one_offs = volume.context.one_offs.clone();
    pipe_through(one_offs, tool, reserved.map_err(io::Error::other)?, tokio_handle, from, to)
}

/// Runs a tool that has a [`Piped`] command, and copies from `from` to `to`. Blocks until the tool has ended.
pub(crate) fn pipe_through(
    one_offs: OneOffs,
    tool: OneOff,
    reservation: Reservation,
    tokio_handle: &Handle,
    from: impl Read,
    mut to: impl Write,
) -> io::Result<()> {
    let cancel = CancellationToken::new();

    // Run the tool in a task, which cancels it when no data has moved for a while.
    let progress = Arc::new(Notify::new());
    let mut from = Watched { reader: from, progress: Arc::clone(&progress) };
    let stop_tool = cancel.clone();
    let tool_task = tokio_handle.spawn(async move {
        let mut run = pin!(one_offs.run(tool, reservation, &stop_tool));
        let stalled = async {
            // Each notification of progress restarts the timeout.
            while timeout(GUEST_COPY_STALL.into(), progress.notified()).await.is_ok() {}
        };
        tokio::select! {
            ended = &mut run => return ended,
            () = stalled => stop_tool.cancel(),
        }
        run.await.map_err(|_| OneOffError::Failed(format!("no data has passed for {GUEST_COPY_STALL}")))
    });

    let copied = match io::copy(&mut from, &mut to) {
        Ok(_) => Ok(()),
        // A broken pipe means that the tool has exited. The tool's own error is more useful, and is returned below.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        Err(error) => Err(error),
    };
    // Close the pipe, so that the tool sees its end.
    drop((from, to));
    if copied.is_err() {
        cancel.cancel();
    }

    let tool_result = tokio_handle.block_on(tool_task)?;
    copied?;
    tool_result.map_err(io::Error::other)
}

fn copy_out(
    Running { volume, .. }: &Running,
    tokio_handle: &Handle,
    ask: &CopyAsk,
    cancel: &CancellationToken,
    to: &mut dyn Write,
) -> io::Result<()> {
    let pool = &volume.context.pool;
    let path = ask.path.as_str();
    let dir = match &ask.source {
        None => {
            let _frozen = tokio_handle.block_on(volume.freeze_in_guest()).map_err(io::Error::other)?;
            pool.mount_copy(volume.id)
        }
        Some(CopySource::Snapshot(number)) => pool.mount_snapshot(volume.id, *number),
        Some(CopySource::Backup { repository, id }) => {
            let wanted = WantedBackup { repository, id, cluster: None, replay: None, sequels: &[] };
            let restored = restore_for_reading(volume, wanted, cancel);
            tokio_handle.block_on(restored).map_err(|error| io::Error::other(error.text()))?;
            pool.mount_restored(volume.id)
        }
    };

    let packed = dir.map_err(io::Error::other).and_then(|dir| match dir {
        Some(dir) => archive::pack(&open_top(&dir)?, path.as_ref(), to),
        None => {
            let (from, stdout) = io::pipe()?;
            let command = [TOOL, "pack", path].map(String::from).into();
            let piped = Piped { command, stdin: None, stdout: Some(stdout.into()) };
            in_guest(volume, tokio_handle, Image::Copy(volume.id), piped, from, to)
        }
    });

    if let Err(error) = pool.delete(Image::Copy(volume.id)) {
        tracing::warn!(volume = %volume.id, %error, "cannot remove the copy's snapshot; retrying later");
    }
    packed
}

/// Unpacks the client's archive into the volume. Returns the frame that tells the client the result.
async fn copy_in(volume: &Arc<Volume>, client: &NodeClient, request: &CopyAsk) -> Frame {
    let claim = match volume.claim_for_copy().await {
        Ok(claim) => claim,
        Err(error) => return Frame::Refused(error.to_string()),
    };
    let input = match client.copy_input(request).await {
        Ok(input) => input,
        Err(error) => return Frame::Refused(error.to_string()),
    };

    let dir = claim.data();
    let path = request.path.clone();
    let owners = if request.keep_owners { Owners::Archive } else { Owners::Directory };
    let owned_volume = Arc::clone(volume);
    let tokio_handle = Handle::current();
    let stored = volume_copy::consume(input.take_until(claim.revoked()), move |from| {
        // The host never mounts a volume that a guest has written, so a microVM unpacks the archive.
        if owned_volume.context.pool.is_marked(owned_volume.id) {
            let tool = if owners == Owners::Archive { "unpack-with-owners" } else { "unpack" };
            let (stdin, to) = io::pipe()?;
            let command = [TOOL, tool, &path].map(String::from).into();
            let piped = Piped { command, stdin: Some(stdin.into()), stdout: None };
            return in_guest(&owned_volume, &tokio_handle, owned_volume.id.into(), piped, from, to);
        }

        let top = open_top(&dir)?;
        holdfast_guest::shared::ownership::mark_as_copied_into(&top);
        let unpacked = archive::unpack(from, &top, path.as_ref(), owners);

        // Sync the files even if only some of them were unpacked.
        let synced = rustix::fs::syncfs(&top).map_err(io::Error::from);
        unpacked.and(synced)
    });

    // If the volume became unusable during the copy, the input was cut short. Report that cause instead of its effect.
    match (stored.await, volume.blocker()) {
        (_, Some(blocker)) => Frame::Failed(blocker.detail),
        (Err(why), None) => Frame::Failed(why),
        (Ok(()), None) => Frame::End,
    }
}
