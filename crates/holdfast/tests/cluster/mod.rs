//! Clusters of real servers, each in a network namespace of its own, killed and cut for real: the rows
//! of `docs/failure-model.md` about several members.
//!
//! Clients write all the time and keep a book of what they were told; afterwards the log must say the
//! same of every request, on every member. Needs root, `ip` and `nft` (`make setup`).

mod ages;
mod audit;
mod automatic;
mod backups;
mod boundaries;
mod clocks;
mod damage;
pub mod disk;
mod followed;
mod hanging;
mod joining;
mod keys;
mod nodes;
mod operator;
mod people;
mod reviews;
mod skewed;
mod space;
mod stages;
mod tls;
mod watches;
mod webhooks;
