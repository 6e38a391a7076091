//! Clusters of real servers, each in a network namespace of its own, killed and cut for real: the rows
//! of `docs/failure-model.md` about several members.
//!
//! Clients write all the time and keep a book of what they were told; afterwards the log must say the
//! same of every request, on every member. Needs root, `ip` and `nft` (`make setup`).

mod audit;
mod automatic_failover;
mod backups;
mod client_clock_skew;
mod clocks;
mod config_consistency;
mod config_rollouts;
mod failover_crashes;
pub mod faulty_disk;
mod full_disk;
mod hung_disk;
mod joining;
mod log_corruption;
mod manual_failover;
mod master_key_rotation;
mod nodes;
mod read_staleness;
mod reviews;
mod tls;
mod users;
mod watches;
mod webhooks;
