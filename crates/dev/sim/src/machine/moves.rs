//! Moves on a simulated host: what its agent does with the `sending` and `receiving` parts of its plan.
//!
//! The content of a volume is the number of durable writes that it has had, so a round of a copy is one number.

use super::{Disk, Machine};
use holdfast_os::SimRandom;
use holdfast_types::{
    Digest, DurationMs, VolumeId,
    volume::{Condition, DesiredVolume, VolumePlan},
    volume_move::{MoveStage, Progress, Receiving, RoundHash, Sending},
};
use std::net::Ipv6Addr;

/// The estimate of a last round that needs no consent.
const SHORT_ROUND: DurationMs = DurationMs::from_ms(500);
/// The estimate of one that does. It is that of one volume in four.
const LONG_ROUND: DurationMs = DurationMs::from_secs(15);

/// One round of a copy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    /// The content of the volume when the round began.
    pub writes: u64,
    pub is_last: bool,
}

/// What a host stores of the moves of one volume.
#[derive(Debug, Default)]
pub(crate) struct MoveRecord {
    /// The last round, if this host has begun to send it.
    bar: Option<Bar>,
    /// The round that is on its way to this host. It goes on after an interruption.
    arriving: Option<Round>,
    /// The newest round that this host has received whole.
    pub received: Option<Round>,
    /// What its lease says of the copy. This alone is lost with the power.
    pub progress: Option<Progress>,
}

/// Keeps writers away from a volume for as long as the plan has its move to the volume `to`.
#[derive(Clone, Copy, Debug)]
struct Bar {
    to: VolumeId,
    round: Round,
}

/// The question of a target for the next round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub from: VolumeId,
    pub to: VolumeId,
    /// The prefix of the host that asks.
    pub peer: Ipv6Addr,
}

/// What a target gets for a [`Request`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Answer {
    Round(Round),
    /// The last round is due, and a process still has the volume.
    Waiting,
    /// The source has refused, or cannot be reached.
    Interrupted,
}

impl Disk {
    /// Whether its last round has begun, and the plan still has that move.
    pub(super) fn is_barred(&self, plan: &VolumePlan) -> bool {
        let planned = plan.sending.map(|sending| sending.to);
        self.moves.bar.is_some_and(|bar| Some(bar.to) == planned)
    }

    /// Takes the steps of a move that need no other host. Most of them are randomly delayed.
    pub(super) fn follow_moves(&mut self, plan: &VolumePlan, random: &SimRandom) {
        match plan.sending {
            None => self.moves.bar = None,
            Some(Sending { stage: MoveStage::Moved, .. }) => {
                if self.report.move_hashes.sent.is_none() && random.percent(20) {
                    self.report.move_hashes.sent = Some(hash(self.moves.bar.map(|bar| bar.round)));
                    self.note_change();
                }
            }
            Some(_) => {}
        }

        let Some(Receiving { stage, .. }) = plan.receiving else { return };
        if self.report.condition == Condition::Creating
            && let Some(Round { writes, is_last: true }) = self.moves.received
            && stage != MoveStage::Copying
            && random.percent(60)
        {
            self.writes = writes;
            self.moves.progress = None;
            self.report.condition = Condition::Ready;
            self.note_change();
        }
        if stage == MoveStage::Moved && self.report.move_hashes.received.is_none() && random.percent(20) {
            self.report.move_hashes.received = Some(hash(self.moves.received));
            self.note_change();
        }
    }
}

fn hash(round: Option<Round>) -> RoundHash {
    let Some(round) = round else { return RoundHash::Unreadable("there was no last round".to_owned()) };
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&round.writes.to_le_bytes());
    RoundHash::Content(Digest::from_sha256(bytes))
}

impl Machine {
    /// The new volumes whose last round has not arrived, each with the part of the stored plan that lets it fetch rounds.
    pub(crate) fn incomplete_copies(&self) -> Vec<(VolumeId, Receiving)> {
        let mut copies = Vec::new();
        for (id, planned) in self.plan.iter().flat_map(|plan| &plan.volumes) {
            if let Some(receiving) = planned.receiving
                && let Some(disk) = self.disks.get(id)
                && disk.report.condition == Condition::Creating
                && disk.moves.received.is_none_or(|round| !round.is_last)
            {
                copies.push((*id, receiving));
            }
        }
        copies
    }

    /// Answers a target by the stored plan, however old that is.
    pub(crate) fn send_round(&mut self, request: Request) -> Answer {
        let Some(stage) = self.sending_stage(request) else { return Answer::Interrupted };
        let must_wait = self.is_in_use(request.from) && !self.sends_last_round_early;
        let Some(disk) = self.disks.get_mut(&request.from) else { return Answer::Interrupted };
        if stage == MoveStage::Copying {
            return Answer::Round(Round { writes: disk.writes, is_last: false });
        }

        // The last round is made once, so a target that asks again gets the same one.
        if let Some(bar) = disk.moves.bar
            && bar.to == request.to
        {
            return Answer::Round(bar.round);
        }
        if must_wait {
            return Answer::Waiting;
        }
        let round = Round { writes: disk.writes, is_last: true };
        disk.moves.bar = Some(Bar { to: request.to, round });
        Answer::Round(round)
    }

    /// The stage of the move that a request is for, if the stored plan lets this host answer it.
    fn sending_stage(&self, request: Request) -> Option<MoveStage> {
        let planned = self.plan.as_ref()?.volumes.get(&request.from)?;
        let sending = planned.sending?;
        let is_open = planned.desired == DesiredVolume::Active && sending.stage != MoveStage::Moved;
        if is_open && sending.to == request.to && sending.peer == request.peer {
            return Some(sending.stage);
        }
        None
    }

    /// Takes the copy of a new volume one step further. A round needs a random number of such steps.
    pub(crate) fn receive_round(&mut self, request: Request, answer: Answer, random: &SimRandom) {
        let record = &mut self.disks.get_mut(&request.to).expect("only its host asks for a volume").moves;
        let progress = record.progress.get_or_insert_default();
        progress.error = None;

        match answer {
            Answer::Interrupted => {
                *progress = Progress { error: Some("no connection".to_owned()), ..Progress::default() };
            }
            Answer::Waiting => {}
            Answer::Round(round) if record.arriving.is_none() => record.arriving = Some(round),
            Answer::Round(_) if random.percent(50) => {
                record.received = record.arriving.take();
                progress.round += 1;
            }
            Answer::Round(_) => {}
        }

        // An estimate needs two rounds of one connection.
        if progress.round >= 2 {
            let is_slow = request.from.as_u128().is_multiple_of(4);
            progress.last_round = Some(if is_slow { LONG_ROUND } else { SHORT_ROUND });
        }
    }
}
