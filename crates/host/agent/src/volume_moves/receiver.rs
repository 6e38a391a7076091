//! The target's side of a move: it fetches rounds until it has the last one, and makes the volume from that.

use super::{
    follow_up::hash_image,
    link::{Answer, Link, MoveError, Priority, Request, node_address},
};
use crate::{
    volume_jobs::{Failed, remove_if_failed},
    volumes::{Volume, error_text},
};
use holdfast_types::{
    ByteSize, VolumeId,
    volume::Storage,
    volume_move::{MoveStage, Progress, Receiving},
};
use holdfast_volume_pool::{
    Error as PoolError, Incoming, Original,
    stream::{Header, Position, TransferError},
};
use std::{io, net::TcpStream, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The wait before the next connection. The app may be stopped, so it is short.
const LINK_RETRY: Duration = Duration::from_millis(100);
/// The wait after other errors, whose repetition may cost the source a snapshot.
const ERROR_RETRY: Duration = Duration::from_secs(1);
/// Errors are not shown in the first moments, because the source may get its plan a little later.
const STARTUP_GRACE: Duration = Duration::from_secs(2);

/// Makes a volume from the volume `from` of another node. It returns early only after `cancel`.
///
/// # Errors
/// The move cannot succeed, and nothing of the volume is left. After `cancel`, what was received stays.
pub(crate) async fn receive(
    volume: &Arc<Volume>,
    from: VolumeId,
    cancel: &CancellationToken,
) -> Result<(), Failed> {
    *volume.jobs.move_progress.lock() = Some(Progress::default());
    let received = receive_and_create(volume, from, cancel).await;
    *volume.jobs.move_progress.lock() = None;

    let received = received.map_err(|error| Failed::Other(error.to_string()));
    if cancel.is_cancelled() { received } else { remove_if_failed(volume, received).await }
}

async fn receive_and_create(
    volume: &Arc<Volume>,
    from: VolumeId,
    cancel: &CancellationToken,
) -> Result<(), MoveError> {
    let began = Instant::now();
    while let Err(error) = fetch_rounds(volume, from, cancel).await {
        if error.is_final() || cancel.is_cancelled() {
            return Err(error);
        }
        let shown = if began.elapsed() < STARTUP_GRACE { None } else { Some(error_text(&error)) };
        show_interruption(volume, shown);

        let is_link_error = matches!(error, MoveError::Transfer(TransferError::Link(_)));
        cancel.run_until_cancelled(sleep(if is_link_error { LINK_RETRY } else { ERROR_RETRY })).await;
    }

    // Only a plan from after the app's stop is sure to know whether a guest has written the volume.
    let mut plans = volume.plan.subscribe();
    let finishing =
        plans.wait_for(|plan| plan.receiving.is_some_and(|receiving| receiving.stage != MoveStage::Copying));
    if cancel.run_until_cancelled(finishing).await.is_none() {
        return Err(cancelled());
    }

    let cancel = cancel.clone();
    volume.run_blocking(move |volume| create_volume(volume, &cancel)).await
}

/// Fetches rounds over one connection, until the last one is complete.
async fn fetch_rounds(
    volume: &Arc<Volume>,
    from: VolumeId,
    cancel: &CancellationToken,
) -> Result<(), MoveError> {
    volume.update(move |record| record.note_move_from(from)).await?;
    let position = volume.run_blocking(|volume| open_incoming(volume)?.position()).await?;
    if is_finished(position) {
        return Ok(());
    }

    let connecting = tokio::net::TcpStream::connect(node_address(receiving(volume)?.peer));
    let connected =
        cancel.run_until_cancelled(timeout(CONNECT_TIMEOUT, connecting)).await.ok_or_else(cancelled)?;
    let link = Link::new(connected.map_err(io::Error::from)??)?;
    let request = Request { from, to: volume.id, position };
    link.closing_on(cancel, request_rounds(volume, &link, request)).await
}

async fn request_rounds(volume: &Arc<Volume>, link: &Link, mut request: Request) -> Result<(), MoveError> {
    loop {
        link.write(request).await?;
        let (header, priority) = wait_for_round(volume, link).await?;
        show_round(volume, &header);

        let own = Arc::clone(volume);
        let stream = link.stream();
        priority.run(move || apply_round(&own, &header, &stream)).await?;
        if header.round.is_last {
            return Ok(());
        }
        request.position = Some(Position { round: header.round, resume_at: None });

        // Without that room `create_volume` has another way.
        if header.round.base.is_none() {
            let _may_lack_room =
                volume.run_blocking(|volume| volume.context.pool.prepare_to_keep_incoming(volume.id)).await;
        }
    }
}

async fn wait_for_round(volume: &Volume, link: &Link) -> Result<(Header, Priority), MoveError> {
    loop {
        match link.read().await? {
            Answer::Round { header, priority } => return Ok((header, priority)),
            Answer::Waiting { last_round } => {
                if let Some(progress) = &mut *volume.jobs.move_progress.lock() {
                    progress.last_round = last_round;
                    progress.error = None;
                }
            }
            Answer::Refused(why) => {
                return Err(MoveError::Refused(format!("the old node has refused: {why}")));
            }
            Answer::Failed(why) => {
                return Err(MoveError::Failed(format!("the old node cannot send it: {why}")));
            }
        }
    }
}

/// Blocks.
fn apply_round(volume: &Volume, header: &Header, stream: &TcpStream) -> Result<(), TransferError> {
    open_incoming(volume)?.receive(header, stream, |done| show_received(volume, done))
}

/// Makes the volume from its complete last round, and keeps that round for its hash. Blocks.
fn create_volume(volume: &Volume, cancel: &CancellationToken) -> Result<(), MoveError> {
    let pool = &volume.context.pool;
    if receiving(volume)?.is_guest_written {
        open_incoming(volume)?.mark()?;
    }

    match pool.create_from_incoming(volume.id, Original::Keep) {
        // The app will change the only copy, so it has to wait for the hash.
        Err(PoolError::NoRoom { .. }) => {
            let hash = hash_image(&pool.incoming_path(volume.id), cancel).ok_or_else(cancelled)?;
            volume.update_blocking(|record| record.report.move_hashes.received = Some(hash))?;
            pool.create_from_incoming(volume.id, Original::Consume)?;
        }
        created => created?,
    }

    // If the instance had to move the WAL out of the volume, it would have to create its container a second time.
    let plan = volume.plan.borrow().clone();
    let is_for_container = plan.microvm.is_none() && !pool.is_marked(volume.id);
    if plan.database.is_some()
        && is_for_container
        && let Err(error) = pool.arrange(volume.id, Storage::PlainWal)
    {
        tracing::warn!(volume = %volume.id, %error, "cannot give its WAL an image yet");
    }
    Ok(())
}

/// Opens the image that is being filled, with the size in the present plan. Blocks.
fn open_incoming(volume: &Volume) -> Result<Incoming, PoolError> {
    let size = volume.plan.borrow().size;
    volume.context.pool.open_incoming(volume.id, size)
}

fn is_finished(position: Option<Position>) -> bool {
    position.is_some_and(|position| position.round.is_last && position.resume_at.is_none())
}

fn receiving(volume: &Volume) -> Result<Receiving, MoveError> {
    volume.plan.borrow().receiving.ok_or_else(|| MoveError::Refused("the move waits for its turn".into()))
}

fn cancelled() -> MoveError {
    MoveError::Refused("cancelled".into())
}

fn show_round(volume: &Volume, header: &Header) {
    if let Some(progress) = &mut *volume.jobs.move_progress.lock() {
        let is_resumed = header.start > 0 && progress.round > 0;
        if !is_resumed {
            progress.round += 1;
        }
        progress.total = ByteSize::from_bytes(header.total);
        progress.received = ByteSize::from_bytes(header.skipped);
        progress.error = None;
    }
}

fn show_received(volume: &Volume, bytes: u64) {
    if let Some(progress) = &mut *volume.jobs.move_progress.lock() {
        progress.received = ByteSize::from_bytes(bytes);
    }
}

fn show_interruption(volume: &Volume, error: Option<String>) {
    let Some(progress) = &mut *volume.jobs.move_progress.lock() else { return };
    if let Some(error) = &error
        && progress.error.is_none()
    {
        tracing::warn!(volume = %volume.id, error, "its move is interrupted; retrying");
    }
    progress.last_round = None;
    progress.error = error;
}
