//! What follows a move on each of its nodes: the hash of the last round, and the removal of all that the move has kept.
//!
//! Each step follows from the plan and the record alone. So it is also done if the agent was down when the move ended.

use crate::{
    volume_jobs::{Failed, background},
    volumes::{LastRound, Volume, error_text, snapshots},
};
use holdfast_types::{
    Backoff,
    volume::{Condition, DesiredVolume},
    volume_move::{MoveStage, RoundHash},
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// A hash begins this long after the move, so that it does not compete with the start of the app.
const HASH_DELAY: Duration = Duration::from_secs(2);

/// Follows up on the moves of a volume. Never returns.
pub(crate) async fn follow_up(volume: &Arc<Volume>) {
    // A volume may move on while it is still being hashed as a target.
    tokio::join!(follow_as_source(volume), follow_as_target(volume));
}

async fn follow_as_source(volume: &Arc<Volume>) {
    let mut plans = volume.plan.subscribe();
    let mut backoff = Backoff::restart();
    loop {
        let stage = plans.borrow_and_update().sending.map(|sending| sending.stage);
        let done = match stage {
            Some(MoveStage::Moved) => Box::pin(finish_sending(volume)).await,
            None => Box::pin(forget_sending(volume)).await,
            Some(MoveStage::Copying | MoveStage::Finishing) => Ok(()),
        };

        if let Err(error) = done {
            tracing::warn!(volume = %volume.id, %error, "cannot clean up after its move; retrying");
            sleep(backoff.next_wait()).await;
            continue;
        }
        plans.changed().await.expect("the sender lives in the volume");
    }
}

async fn follow_as_target(volume: &Arc<Volume>) {
    let mut changes = volume.state.subscribe();
    let mut backoff = Backoff::restart();
    loop {
        changes.mark_unchanged();
        let is_made = matches!(volume.record().report.condition, Condition::Ready | Condition::Damaged(_));
        if !is_made || volume.is_arriving() {
            changes.changed().await.expect("the sender lives in the volume");
            continue;
        }

        let Err(error) = Box::pin(finish_receiving(volume)).await else { return };
        tracing::warn!(volume = %volume.id, %error, "cannot clean up after its move; retrying");
        sleep(backoff.next_wait()).await;
    }
}

/// Lists the last snapshot of a volume that has moved, and reports its hash.
async fn finish_sending(volume: &Arc<Volume>) -> Result<(), Failed> {
    let _no_connection = volume.jobs.sending.lock().await;
    let record = volume.record();
    if is_deleted(volume) {
        return Ok(());
    }

    if record.report.move_hashes.sent.is_none() {
        let hash = match record.last_round {
            Some(last) => {
                list_last_snapshot(volume, last).await?;
                hash_in_background(volume, volume.context.pool.round_path(volume.id, last.image())).await?
            }
            None => Some(RoundHash::Unreadable("this node has no record of the last round".into())),
        };
        volume.update(|record| record.report.move_hashes.sent = hash).await?;
    }
    Ok(volume.run_blocking(|volume| volume.context.pool.retain_rounds(volume.id, &[])).await?)
}

/// Makes the last round an ordinary snapshot, which can be restored if the new node is lost before its first backup.
async fn list_last_snapshot(volume: &Arc<Volume>, last: LastRound) -> Result<(), Failed> {
    let _lock = volume.jobs.snapshots.lock().await;
    let rounds = volume.run_blocking(|volume| volume.context.pool.rounds(volume.id)).await?;
    if !rounds.contains(&last.id) {
        return Ok(());
    }

    let number = last.snapshot.unwrap_or(volume.record().jobs.snapshots.last + 1);
    volume.update(move |record| record.number_last_round(number)).await?;
    volume.run_blocking(move |volume| volume.context.pool.number_round(volume.id, last.id, number)).await?;
    Ok(snapshots::reconcile(volume).await?)
}

/// Removes what a move that is over or abandoned has left on its source.
async fn forget_sending(volume: &Arc<Volume>) -> Result<(), Failed> {
    let _no_connection = volume.jobs.sending.lock().await;
    if volume.plan.borrow().sending.is_some() {
        return Ok(());
    }
    volume.update(|record| record.last_round = None).await?;
    Ok(volume.run_blocking(|volume| volume.context.pool.retain_rounds(volume.id, &[])).await?)
}

/// Reports the hash of what a volume began with, if a move has made it, and then removes that image.
async fn finish_receiving(volume: &Arc<Volume>) -> Result<(), Failed> {
    let path = volume.context.pool.incoming_path(volume.id);
    let is_wanted = volume.plan.borrow().receiving.is_some();
    if is_wanted && volume.record().report.move_hashes.received.is_none() {
        let hash = hash_in_background(volume, path).await?;
        volume.update(|record| record.report.move_hashes.received = hash).await?;
    }
    Ok(volume.run_blocking(|volume| volume.context.pool.remove_incoming(volume.id)).await?)
}

/// Hashes an image at a low priority. Returns `None` if the volume is deleted meanwhile.
async fn hash_in_background(volume: &Volume, path: PathBuf) -> Result<Option<RoundHash>, Failed> {
    let cancel = CancellationToken::new();
    let _ends_the_threads = cancel.clone().drop_guard();
    let hash = async move {
        sleep(HASH_DELAY).await;
        background(move || Ok(hash_image(&path, &cancel))).await
    };

    let mut plans = volume.plan.subscribe();
    tokio::select! {
        hash = hash => hash,
        _ = plans.wait_for(|plan| plan.desired == DesiredVolume::Deleted) => Ok(None),
    }
}

/// Returns `None` after `cancel`. Blocks.
pub(super) fn hash_image(path: &Path, cancel: &CancellationToken) -> Option<RoundHash> {
    match holdfast_restic::content_hash(path, cancel) {
        Ok(digest) => Some(RoundHash::Content(digest)),
        Err(_) if cancel.is_cancelled() => None,
        Err(error) => Some(RoundHash::Unreadable(error_text(&error))),
    }
}

fn is_deleted(volume: &Volume) -> bool {
    volume.plan.borrow().desired == DesiredVolume::Deleted
}
