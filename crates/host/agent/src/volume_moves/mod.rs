//! Moves volumes between two agents (`docs/internals/moves.md`). The target pulls one round after the other.
//!
//! ```text
//!   receiver.rs ── Request: the position of its image ──▶ listener.rs ──▶ sender.rs
//!               ◀── Waiting …, then a Round with its records ───────────────┘
//! ```
//! The last round exists only after the source has durably barred its writers, and only that round becomes a volume.
//! `follow_up.rs` has what comes after a move, or after it was abandoned.
//!
//! This layer may import `volumes` and `volume_jobs`.

mod estimate;
mod follow_up;
mod link;
mod listener;
mod pace;
mod receiver;
mod sender;

pub(crate) use follow_up::follow_up;
pub(crate) use listener::listen;
pub(crate) use receiver::receive;
