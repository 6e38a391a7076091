//! What the explanation of a deletion says about the volumes that go with an app or an environment.

use crate::{
    keeping::{Keeping, after_retention},
    volumes::restore_delete::deleted_writes,
};
use holdfast_api::Override;
use holdfast_domain::{
    State,
    plan::PairView,
    undelete::KeptId,
    volumes::{HAS_PROVEN_COPY, Volume},
};
use holdfast_server_http::{ActionPreview, Http, proof};
use holdfast_types::{VolumeId, limits};

/// The volumes that one explanation describes singly. The others are counted.
const DESCRIBED_VOLUMES_MAX: usize = 32;

/// The standbys that may be the only copies of the last commits of these volumes.
pub(super) fn standbys_of_failed_primaries(
    http: &Http,
    state: &State,
    volumes: &[(VolumeId, &Volume)],
) -> Vec<VolumeId> {
    let (observed, now) = http.core.observed();
    let mut standbys = Vec::new();
    for (id, volume) in volumes {
        if PairView::of(state, &observed, *id, now).is_some_and(|pair| pair.is_standby_last_copy()) {
            standbys.extend(volume.standby().map(|standby| standby.volume));
        }
    }
    standbys
}

/// Adds to a preview the data that is lost with each volume. The user must acknowledge the loss of each of the
/// `last_copies`, and of each volume that has no proven backup, which is one that was restored and checked.
pub(super) fn explain(
    volumes: &[(VolumeId, &Volume)],
    last_copies: &[VolumeId],
    keeping: &Keeping,
    shown: &mut ActionPreview,
) {
    if volumes.is_empty() {
        return;
    }

    // The volumes without a proven backup come first, so that the limit does not hide them.
    let (unproven, proven): (Vec<(VolumeId, &Volume)>, Vec<_>) = volumes
        .iter()
        .copied()
        .partition(|(id, volume)| volume.lacks_proven_copy() || last_copies.contains(id));
    for (id, volume) in unproven.iter().chain(&proven).take(DESCRIBED_VOLUMES_MAX) {
        let loss = describe_loss(*id, volume, last_copies.contains(id));
        let is_kept = keeping.keeps(KeptId::Env(volume.env)) && volume.is_worth_keeping();
        shown.irreversible.push(if is_kept { after_retention(&loss) } else { loss });
    }

    let more = volumes.len().saturating_sub(DESCRIBED_VOLUMES_MAX);
    if more > 0 {
        shown.irreversible.push(format!(
            "{more} more volumes lose their snapshots, and all that was written after their last proven backups."
        ));
    }
    if unproven.is_empty() {
        shown.invariants.push(proof(HAS_PROVEN_COPY, "a backup of each volume was restored and checked"));
    }

    // To acknowledge a loss, the user types the shortest name that identifies the volume. A volume that is not current
    // shares its name with the current one, so it goes by its id.
    let (_, first_volume) = volumes[0];
    let is_one_env = volumes.iter().all(|(_, volume)| volume.env == first_volume.env);
    let mut names = Vec::new();
    for (id, volume) in unproven {
        if !volume.is_current() {
            names.push(id.to_string());
        } else if is_one_env {
            names.push(volume.short_name());
        } else {
            names.push(volume.label.clone());
        }
    }
    shown.overrides.extend(acknowledgements(names));
}

/// Says which volume is deleted, and which of its writes are lost.
fn describe_loss(id: VolumeId, volume: &Volume, is_last_copy: bool) -> String {
    let Volume { label, size, .. } = volume;

    // A fenced volume has the same name as the one that replaced it.
    let which = if volume.is_current() {
        size.to_string()
    } else if volume.is_unfinished_move() {
        format!("{size}, the copy {id} that a move is making")
    } else if volume.is_standby() {
        format!("{size}, the standby {id}")
    } else if volume.is_former_primary() {
        format!("{size}, the former primary {id}")
    } else if volume.is_pending {
        format!("{size}, the copy {id} that is being restored")
    } else {
        format!("{size}, the old copy {id} that was replaced")
    };
    let lost = if volume.is_unfinished_move() {
        "That move is abandoned.".to_owned()
    } else if is_last_copy {
        "Its primary has failed, so it may be the only copy of the last commits, and an undelete does not bring it back. \
         To keep those commits, first let it take over: see holdfast db."
            .to_owned()
    } else if volume.is_standby() {
        "It has nothing that its primary lacks.".to_owned()
    } else if volume.is_former_primary() {
        "Its successor has every commit that it had acknowledged.".to_owned()
    } else if volume.is_pending {
        "Its restore is abandoned.".to_owned()
    } else {
        let loss = volume.deletion_loss();
        deleted_writes(loss.from, loss.to)
    };
    format!("The volume {label} ({which}) is deleted with its snapshots. {lost}")
}

/// Adds what the purge of deleted volumes loses. The loss of those without a proven backup was acknowledged at their
/// deletion.
pub(crate) fn explain_purge(volumes: &[(VolumeId, &Volume)], shown: &mut ActionPreview) {
    for (_, volume) in volumes.iter().take(DESCRIBED_VOLUMES_MAX) {
        let Volume { label, size, .. } = volume;
        let loss = volume.deletion_loss();
        let lost = deleted_writes(loss.from, loss.to);
        shown
            .irreversible
            .push(format!("The deleted volume {label} ({size}) is removed with its snapshots. {lost}"));
    }

    let more = volumes.len().saturating_sub(DESCRIBED_VOLUMES_MAX);
    if more > 0 {
        shown.irreversible.push(format!("{more} more deleted volumes are removed with their snapshots."));
    }
}

/// One acknowledgement for each name. If an action cannot have so many, the last one stands for the rest.
fn acknowledgements(mut names: Vec<String>) -> Vec<Override> {
    if names.len() > limits::ACKNOWLEDGEMENTS {
        let rest = names.split_off(limits::ACKNOWLEDGEMENTS - 1);
        names.push(format!("{} more volumes", rest.len()));
    }
    names
        .into_iter()
        .map(|name| Override { invariant: HAS_PROVEN_COPY.to_owned(), type_this: format!("lose {name}") })
        .collect()
}
