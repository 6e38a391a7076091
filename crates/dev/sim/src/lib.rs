//! Deterministic simulator: production code on simulated disks, clocks and networks, one file per invariant.
//!
//! A round is one seed. It runs the production sequencer over the production write-ahead log on a disk that
//! loses, tears and reorders what was not synced, fills up, and fails; it kills the process and cuts the
//! power, again and again, also during recovery; and after each recovery it checks the log against its
//! earlier responses. The same seed gives the same round.
//!
//! [`cluster`] simulates consensus; [`hosts`] simulates agents and edges under the planners.
//!
//! `make sim SEEDS=n` runs n rounds and names the seed of each that breaks an invariant.

pub mod cluster;
mod disk_round;
mod history;
pub mod hosts;
pub mod invariants;
mod machine;
mod workload;

pub use disk_round::{Tally, round, rounds};
pub use history::{History, Violation};
