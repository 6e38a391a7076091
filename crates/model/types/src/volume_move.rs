//! Moves of volumes, as servers and agents tell each other of them (`docs/internals/moves.md`).
//!
//! A move makes a new volume on the target node, with an id and a backup repository of its own. The target's agent pulls
//! the old volume from the source's agent in rounds, and each round has what has changed since the one before.
//!
//! ```text
//!   stage of the source     Copying ───────────▶ Finishing ─────────────────────────────▶ Moved
//!   source's agent          a snapshot per round  bars writers, sends the last round       hashes that round
//!   target's agent          applies each round    syncs and checks it, reports `Ready`     hashes that round
//! ```

use crate::{ByteSize, Digest, DurationMs, VolumeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::Ipv6Addr;

/// The part of a source volume's plan that lets its node send it. Without it, nothing of the volume leaves the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sending {
    /// The new volume. It names the move, too: a later move of the same volume has another one.
    pub to: VolumeId,
    /// The /64 of the new volume's node in the overlay. Only that node itself is answered, and none of its instances.
    pub peer: Ipv6Addr,
    pub stage: MoveStage,
    pub pace: Pace,
}

/// How far a move has got, as the agents need to know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStage {
    /// The app may write, and the source sends one round after the other.
    Copying,
    /// The app is being stopped. When no process has the volume, the source bars writers and sends the last round.
    Finishing,
    /// The new volume has taken the name. Each node hashes the last round, and its plan says this until it has reported that.
    Moved,
}

/// The part of a new volume's plan that lets its node fetch it. A move that waits for its turn has none yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receiving {
    /// The volume that is moved.
    pub from: VolumeId,
    /// The /64 of that volume's node in the overlay.
    pub peer: Ipv6Addr,
    pub stage: MoveStage,
    /// Whether the log knows that the guest of a microVM may have written the volume. Its copy then gets the mark of guests,
    /// whatever the sender says.
    pub is_guest_written: bool,
}

/// How much of its nodes' disks and network a move may take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "MovePace")]
pub enum Pace {
    /// While the app runs, the copy rests for a part of the time. The last round does not rest.
    #[default]
    Gentle,
    /// As `gentle`, and never more than so many bytes in a second, also in the last round.
    Limited(ByteSize),
    /// As fast as the disks and the link allow.
    Unlimited,
}

/// How far the copy of one volume has got, in the lease of the node that receives it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The round that is being received, or was received last. The first is 1.
    pub round: u32,
    /// The part of that round that has arrived.
    pub received: ByteSize,
    /// The data of that round.
    pub total: ByteSize,
    /// How long the last round would take if the app were stopped now. It is `None` as long as further rounds make that
    /// much shorter, and while the copy is interrupted.
    pub last_round: Option<DurationMs>,
    /// Why the copy is interrupted. The agent tries again.
    pub error: Option<String>,
}

/// The hashes of the last rounds of a volume's moves. Each covers the whole image, as [`crate::volume::Backup::content`] does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveHashes {
    /// What this volume began with, if a move has made it.
    pub received: Option<RoundHash>,
    /// What this volume ended with, if it was moved.
    pub sent: Option<RoundHash>,
}

/// The hash of the last round of a move on one of its two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RoundHash {
    /// The hash of the image's content.
    Content(Digest),
    /// The image of that round cannot be read, for this reason.
    Unreadable(String),
}

impl MoveHashes {
    /// Whether the volume has reported no hash.
    pub const fn is_empty(&self) -> bool {
        self.received.is_none() && self.sent.is_none()
    }
}
