//! The source's side of a move: it answers each request with the next round.

use super::{
    estimate::Estimate,
    link::{Answer, Link, MoveError, Priority, Request, node_address},
    pace::Pacer,
};
use crate::volumes::{LastRound, Volume, Volumes, error_text};
use holdfast_os::{OsRandom, Random};
use holdfast_types::{
    VolumeId,
    volume::{Condition, DesiredVolume},
    volume_move::{MoveStage, Pace, Sending},
};
use holdfast_volume_pool::{Error as PoolError, Outgoing, RoundId, RoundImage, Snapshot, stream::Position};
use std::{net::IpAddr, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// How long a node may take for its first request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// While the app runs, rounds begin at least this far apart.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// How often a target that waits is told so.
const WAITING_INTERVAL: Duration = Duration::from_secs(1);
/// How often the source looks whether processes that no supervisor holds have ended.
const PROCESS_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// One connection that may have a volume.
struct Sender<'a> {
    volume: Arc<Volume>,
    link: &'a Link,
    to: VolumeId,
    peer: IpAddr,
    cancel: CancellationToken,
    estimate: Estimate,
    next_round_at: Instant,
}

/// Serves a connection from the node at `peer`, for as long as the plan allows that.
pub(super) async fn serve(volumes: Arc<Volumes>, link: Link, peer: IpAddr) {
    let Ok(Ok(request)) = timeout(REQUEST_TIMEOUT, link.read::<Request>()).await else { return };
    let volume = match volumes.get(request.from) {
        Some(volume) if planned_move(&volume, request.to, peer).is_ok() => volume,
        _ => return refuse(&link, &not_planned()).await,
    };

    // A target that connects again has given up its earlier connection, which may not have noticed yet.
    let cancel = CancellationToken::new();
    let _when_the_agent_ends = cancel.clone().drop_guard();
    std::mem::replace(&mut *volume.jobs.move_connection.lock(), cancel.clone()).cancel();
    let Some(_turn) = cancel.run_until_cancelled(volume.jobs.sending.lock()).await else { return };

    let mut sender = Sender {
        volume: Arc::clone(&volume),
        link: &link,
        to: request.to,
        peer,
        cancel: cancel.clone(),
        estimate: Estimate::default(),
        next_round_at: Instant::now(),
    };
    let ended = tokio::select! {
        ended = link.closing_on(&cancel, sender.run(request.position)) => ended,
        never = cancel_when_unplanned(&volume, request.to, peer, &cancel) => never,
    };
    if let Err(error) = ended {
        tracing::debug!(volume = %volume.id, %error, "a connection of its move has ended");
    }
}

/// The move that lets the node at `peer` fetch a volume as `to`.
fn planned_move(volume: &Volume, to: VolumeId, peer: IpAddr) -> Result<Sending, MoveError> {
    let is_planned = !volume.state.borrow().is_unplanned;
    let plan = volume.plan.borrow();
    let sending = plan.sending.ok_or_else(not_planned)?;
    let is_open = is_planned && plan.desired == DesiredVolume::Active && sending.stage != MoveStage::Moved;
    if is_open && sending.to == to && node_address(sending.peer).ip() == peer {
        return Ok(sending);
    }
    Err(not_planned())
}

fn not_planned() -> MoveError {
    MoveError::Refused("its plan does not have this move".into())
}

async fn cancel_when_unplanned<T>(
    volume: &Volume,
    to: VolumeId,
    peer: IpAddr,
    cancel: &CancellationToken,
) -> T {
    let mut changes = volume.state.subscribe();
    while planned_move(volume, to, peer).is_ok() {
        changes.changed().await.expect("the sender lives in the volume");
    }
    cancel.cancel();
    std::future::pending().await
}

async fn refuse(link: &Link, error: &MoveError) {
    let text = error_text(error);
    let answer = if error.is_final() { Answer::Failed(text) } else { Answer::Refused(text) };
    let _the_connection_ends_anyway = link.write(answer).await;
}

impl Sender<'_> {
    /// Sends rounds until the last one, or until the connection ends.
    async fn run(&mut self, mut position: Option<Position>) -> Result<(), MoveError> {
        loop {
            let outgoing = match self.next_round(position).await {
                Ok(outgoing) => outgoing,
                Err(error) => {
                    refuse(self.link, &error).await;
                    return Err(error);
                }
            };

            let header = outgoing.header;
            let began = Instant::now();
            self.send(outgoing).await?;
            if header.round.is_last {
                return Ok(());
            }

            position = self.link.read::<Request>().await?.position;
            if header.start == 0 {
                self.estimate.add_round(header.total, began.elapsed());
            }
        }
    }

    /// Waits until a round is due, and prepares it.
    async fn next_round(&mut self, position: Option<Position>) -> Result<Outgoing, MoveError> {
        let to = self.to;
        let interrupted =
            self.volume.run_blocking(move |volume| remove_old_rounds(volume, to, position)).await?;
        let image = match interrupted {
            Some(round) => RoundImage::Running(round),
            None => self.wait_for_image(position).await?,
        };
        Ok(self
            .volume
            .run_blocking(move |volume| volume.context.pool.outgoing(volume.id, image, position))
            .await?)
    }

    async fn wait_for_image(&mut self, position: Option<Position>) -> Result<RoundImage, MoveError> {
        let mut changes = self.volume.state.subscribe();
        loop {
            self.link.write(Answer::Waiting { last_round: self.estimate.last_round() }).await?;

            let next_answer_at = Instant::now() + WAITING_INTERVAL;
            while Instant::now() < next_answer_at && !self.cancel.is_cancelled() {
                changes.mark_unchanged();
                let sending = planned_move(&self.volume, self.to, self.peer)?;
                check_condition(&self.volume)?;

                let wake_at = if sending.stage == MoveStage::Finishing {
                    let to = self.to;
                    if let Some(image) =
                        self.volume.run_blocking(move |volume| last_image(volume, to)).await?
                    {
                        return Ok(image);
                    }
                    // The end of a claim is announced, but that of other processes is not.
                    let is_held = self.volume.state.borrow().holder.is_some();
                    if is_held { next_answer_at } else { Instant::now() + PROCESS_POLL_INTERVAL }
                } else if Instant::now() < self.next_round_at {
                    self.next_round_at
                } else {
                    match self.running_image(position, sending.pace).await? {
                        Some(image) => return Ok(image),
                        None => break,
                    }
                };
                let change = timeout_at(wake_at.min(next_answer_at), changes.changed());
                self.cancel.run_until_cancelled(change).await;
            }
        }
    }

    /// Takes the snapshot of a round while the app runs. If the volume can have none, this estimates the last round.
    async fn running_image(
        &mut self,
        position: Option<Position>,
        pace: Pace,
    ) -> Result<Option<RoundImage>, MoveError> {
        self.next_round_at = Instant::now() + ROUND_INTERVAL;
        if !self.volume.context.pool.is_plain(self.volume.id) {
            let round = new_round();
            let taken = self
                .volume
                .run_blocking(move |volume| volume.context.pool.snapshot_running(volume.id, round));
            match taken.await {
                Ok(()) => return Ok(Some(RoundImage::Running(round))),
                Err(PoolError::NoRoom { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }

        let unsent = self.volume.run_blocking(move |volume| volume.context.pool.unsent(volume.id, position));
        self.estimate.set_unsent(unsent.await?, pace);
        Ok(None)
    }

    async fn send(&self, outgoing: Outgoing) -> Result<(), MoveError> {
        let sending = planned_move(&self.volume, self.to, self.peer)?;
        let is_urgent = sending.stage == MoveStage::Finishing || sending.pace == Pace::Unlimited;
        let priority = if is_urgent { Priority::Normal } else { Priority::Low };
        self.link.write(Answer::Round { header: outgoing.header, priority }).await?;

        let stream = self.link.stream();
        let mut pacer = Pacer::new(Arc::clone(&self.volume), self.cancel.clone());
        priority.run(move || outgoing.send(&*stream, |bytes| pacer.rest(bytes))).await
    }
}

fn new_round() -> RoundId {
    RoundId(OsRandom.u128() as u64)
}

/// Fails unless the volume is sound.
fn check_condition(volume: &Volume) -> Result<(), MoveError> {
    match &volume.record().report.condition {
        Condition::Ready => Ok(()),
        Condition::Damaged(why) => Err(PoolError::Damaged(why.clone()).into()),
        _ => Err(MoveError::Refused("the volume is not ready there".into())),
    }
}

/// Deletes the snapshots that a target at `position` cannot need. Returns the round that it can resume, unless that is
/// the last one. Blocks.
fn remove_old_rounds(
    volume: &Volume,
    to: VolumeId,
    position: Option<Position>,
) -> Result<Option<RoundId>, PoolError> {
    let pool = &volume.context.pool;
    let mut kept = Vec::new();
    if let Some(last) = volume.record().last_round
        && last.to == to
    {
        kept.push(last.id);
    }

    let mut interrupted = None;
    if let Some(Position { round, resume_at }) = position {
        kept.push(round.id);
        if resume_at.is_some() {
            kept.extend(round.base);
            if !round.is_last && pool.rounds(volume.id)?.contains(&round.id) {
                interrupted = Some(round.id);
            }
        }
    }
    pool.retain_rounds(volume.id, &kept)?;
    Ok(interrupted)
}

/// Bars the writers of a volume, and makes the image of its last round. Returns `None` while something has the volume.
/// Later calls return the same image, also after a restart. Blocks.
fn last_image(volume: &Volume, to: VolumeId) -> Result<Option<RoundImage>, MoveError> {
    let last = match volume.record().last_round {
        Some(last) if last.to == to => last,
        _ => {
            // The id is new, so every image that has it is from after the bar.
            let last = LastRound { to, id: new_round(), is_in_place: false, snapshot: None };
            if !volume.bar_writers(last)? {
                return Ok(None);
            }
            last
        }
    };

    let pool = &volume.context.pool;
    if last.is_in_place || pool.rounds(volume.id)?.contains(&last.id) {
        return Ok(Some(last.image()));
    }
    if !pool.is_plain(volume.id) {
        match pool.snapshot(volume.id, Snapshot::Round(last.id)) {
            Ok(_) => return Ok(Some(last.image())),
            Err(PoolError::NoRoom { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }

    pool.close(volume.id)?;
    let last = LastRound { is_in_place: true, ..last };
    volume.update_blocking(|record| record.last_round = Some(last))?;
    Ok(Some(last.image()))
}
