//! The old volumes of finished moves. Each stays on its node, fenced, until it is known that nothing needs it.
//!
//! Snapshots cannot leave their volume. So one with snapshots that users have taken stays until a user deletes it.

use crate::{
    decide::{Decision, Rejection, conflict},
    feature_gates::Feature,
    state::State,
    volumes::{
        Volume, VolumeEvent, VolumeRefusal,
        decide::{decision_for_env, find, restore_reading_from},
    },
};
use holdfast_types::{
    DurationMs, NodeId, Timestamp, VolumeId,
    advice::{Advice, VolumeSource},
    volume::{DesiredVolume, Origin},
    volume_move::RoundHash,
};
use serde::{Deserialize, Serialize};

/// How long the old volume of a move stays on its node.
pub const MOVE_SOURCE_KEPT: DurationMs = DurationMs::from_secs(24 * 3600);

/// The result of comparing what a move has sent with what has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveCheck {
    /// One of the two nodes has not reported its hash.
    Pending,
    Matched,
    /// The hashes differ.
    Differs,
    /// One of the two nodes cannot read its copy of the last round.
    Impossible,
}

impl Volume {
    /// Whether it is the old volume of a move, and all its data is known to have arrived.
    pub fn has_moved_intact(&self) -> bool {
        self.move_check == Some(MoveCheck::Matched)
    }

    /// Whether it is the old volume of a move, and one of the two nodes has yet to report its hash.
    pub fn is_being_compared(&self) -> bool {
        self.move_check == Some(MoveCheck::Pending) && self.desired == DesiredVolume::Fenced
    }
}

impl State {
    /// The number of a volume's snapshots that users have taken, and that outlive its move or the promotion of its standby.
    pub fn lasting_snapshots(&self, volume: &Volume) -> usize {
        if !self.supports(Feature::V1_2) {
            return 0;
        }
        let snapshots = volume.report.snapshots.iter();
        snapshots.filter(|snapshot| snapshot.is_manual() && !volume.is_last_before_move(snapshot)).count()
    }

    /// Rejects the removal of a node that still answers, while old volumes keep snapshots of users there.
    pub fn check_no_lasting_snapshots(&self, node: NodeId) -> Result<(), Rejection> {
        let mut names = Vec::new();
        for (id, volume) in self.volumes.on_node(node) {
            let is_old = volume.desired == DesiredVolume::Fenced && volume.offline.is_none();
            if is_old && self.lasting_snapshots(volume) > 0 {
                names.push(format!("{} ({id})", volume.label));
            }
        }
        let Some(volumes) = crate::short_list::listed(names.into_iter()) else { return Ok(()) };

        let what = format!("node {}", self.node_name(node));
        let instead = "they are old copies with snapshots that users have taken. Save a snapshot with holdfast volumes copy-out \
                       ID FILE --snapshot NUMBER, and delete each copy with holdfast volumes delete ID --app APP --env ENV";
        Err(VolumeRefusal::Remaining { what, volumes, instead: instead.to_owned() }.into())
    }

    /// Whether a volume exists only because of a move or a promotion. Only its users' snapshots count against a quota.
    ///
    /// An old volume whose successor was deleted takes that one's place in the quota. Otherwise a tenant could fill a disk
    /// by moving and deleting.
    pub(crate) fn is_passing_copy(&self, volume: &Volume) -> bool {
        if volume.is_unfinished_move() {
            return true;
        }
        let successor = volume.replaced_by.and_then(|id| self.volumes.get(id));
        // One that snapshots keep outlives the volumes of later moves.
        let is_outliving = self.lasting_snapshots(volume) > 0
            && self.volumes.named(volume.env, &volume.name, volume.replica).is_some();
        let has_successor =
            is_outliving || successor.is_some_and(|successor| successor.desired != DesiredVolume::Deleted);
        let is_moved = matches!(volume.move_check, Some(MoveCheck::Pending | MoveCheck::Matched));
        has_successor && (is_moved || volume.is_former_primary())
    }

    /// Gives up a comparison that can never end, because its new volume is being deleted.
    pub(in crate::volumes) fn give_up_comparison(&mut self, deleted: VolumeId) {
        let Some(source_id) = self.uncompared_source(deleted) else { return };
        if let Some(source) = self.volumes.edit(source_id) {
            source.move_check = Some(MoveCheck::Impossible);
        }
    }

    /// The old volume of the move that has made a volume, while their hashes are awaited.
    fn uncompared_source(&self, id: VolumeId) -> Option<VolumeId> {
        let Origin::Move { volume: source_id } = self.volumes.get(id)?.origin else { return None };
        let source = self.volumes.get(source_id)?;
        (source.is_being_compared() && source.replaced_by == Some(id)).then_some(source_id)
    }

    /// Compares the hashes of the moves that a volume has taken part in, after it has reported one.
    pub(in crate::volumes) fn compare_move_hashes(&mut self, id: VolumeId) {
        let mut sources = vec![id];
        if let Some(Origin::Move { volume }) = self.volumes.get(id).map(|volume| &volume.origin) {
            sources.push(*volume);
        }

        for source_id in sources {
            let Some(check) = self.compared_hashes(source_id) else { continue };
            if let Some(source) = self.volumes.edit(source_id) {
                source.move_check = Some(check);
            }
        }
    }

    /// The result for the old volume of a move, once both hashes are there. Later reports do not change a result.
    fn compared_hashes(&self, source: VolumeId) -> Option<MoveCheck> {
        let source =
            self.volumes.get(source).filter(|source| source.move_check == Some(MoveCheck::Pending))?;
        let target = self.volumes.get(source.replaced_by?)?;
        let sent = source.report.move_hashes.sent.as_ref()?;
        let received = target.report.move_hashes.received.as_ref()?;
        Some(match (sent, received) {
            (RoundHash::Content(sent), RoundHash::Content(received)) if sent == received => {
                MoveCheck::Matched
            }
            (RoundHash::Content(_), RoundHash::Content(_)) => MoveCheck::Differs,
            _ => MoveCheck::Impossible,
        })
    }

    /// When the old volume of a move or a promotion is deleted. It is `None` for any other volume, and while something may still
    /// need it.
    pub fn source_expiry(&self, id: VolumeId, volume: &Volume) -> Option<Timestamp> {
        if !(volume.has_moved_intact() || volume.is_former_primary())
            || volume.desired != DesiredVolume::Fenced
        {
            return None;
        }

        if self.lasting_snapshots(volume) > 0 {
            return None;
        }

        // It may be the newest copy of a volume that is lost.
        let present = self.volumes.named(volume.env, &volume.name, volume.replica);
        let is_present_lost = present.is_some_and(|(_, present)| self.needs_recovery(present));
        if is_present_lost || restore_reading_from(self, id, None).is_some() {
            return None;
        }

        // Its node has yet to report the hash of what it has received.
        if self.uncompared_source(id).is_some() && volume.report.move_hashes.received.is_none() {
            return None;
        }

        // After the next move, the old volume of that one has the same role. So an app that moves often takes no more room.
        let moved = volume.ended?;
        let next = self.volumes.get(volume.replaced_by?);
        let has_moved_on = next.is_some_and(|next| next.move_check.is_some() || next.is_former_primary());
        Some(if has_moved_on { moved } else { moved.plus(MOVE_SOURCE_KEPT) })
    }

    /// What is wrong with the move that has made a volume, as a sentence without its subject. Deleting the old volume ends it.
    pub fn move_mismatch(&self, volume: &Volume) -> Option<String> {
        let Origin::Move { volume: source_id } = volume.origin else { return None };
        let source = self.volumes.get(source_id).filter(|source| source.desired == DesiredVolume::Fenced)?;
        let from = self.node_name(source.node);
        let finding = match source.move_check? {
            MoveCheck::Pending | MoveCheck::Matched => return None,
            MoveCheck::Differs => format!("did not arrive as it was sent from {from}: the hashes differ"),
            MoveCheck::Impossible => format!("could not be compared with what was sent from {from}"),
        };

        let mut text = format!("{finding}. The old volume is kept there.");
        if let Some(snapshot) = source.report.snapshots.last() {
            let from = VolumeSource::Snapshot(snapshot.number);
            let restore = Advice::RestoreVolume { volume: source_id.to_string(), from, to: None };
            text += &format!(" To go back to it, and lose what was written since the move, run {restore}.");
        }
        Some(format!(
            "{text} If the app's data is in order, run {}",
            Advice::DeleteVolume { volume: source_id }
        ))
    }
}

/// Deletes the old volume of a move, if its time has come.
pub(super) fn delete(state: &State, id: VolumeId, now: Timestamp) -> Result<Decision, Rejection> {
    let volume = find(state, id)?;
    if state.source_expiry(id, volume).is_none_or(|expiry| now < expiry) {
        return Err(conflict(format!("volume {id}"), "still kept", "expire"));
    }
    let event = VolumeEvent::MoveSourceDeleted { volume: id };
    Ok(decision_for_env(
        state,
        volume.env,
        vec![event],
        format!("deleted the old volume {}", volume.short_name()),
    ))
}
