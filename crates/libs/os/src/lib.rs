//! Abstractions of disk, clock, randomness and tasks, each real and simulated.
//!
//! The simulator can run code that uses them on a disk that loses, tears and reorders writes, with a paused clock and
//! seeded randomness. No other logic in the workspace opens a file, reads the time or starts a thread.
//!
//! Two shared utilities build on the disk: [`replace_file`], which survives a crash at any instruction, and [`Slot`], a
//! checksummed file that keeps its previous content. [`Failpoint`] lets a test kill the process.
//! [`SharedPool`] gives each tenant a share of a limited number of slots, and [`ConnectionPool`] of connections.

#[cfg(target_os = "linux")]
mod address_list;
mod atomic_replace;
mod clock;
mod disk;
mod failpoint;
mod interfaces;
mod jitter;
#[cfg(target_os = "linux")]
mod listeners;
pub mod metrics;
mod password_hash;
pub mod plan_store;
#[cfg(target_os = "linux")]
mod precise_timer;
mod random;
mod read_budget;
mod real_disk;
mod sealing_key;
mod shares;
mod sim_disk;
mod sim_tasks;
pub mod sleep_pool;
mod slot;
mod tasks;
mod threads;
mod ticks;
pub mod visit_tickets;

pub use crate::failpoint::Failpoint;
#[cfg(target_os = "linux")]
pub use crate::precise_timer::PreciseTimer;
pub use atomic_replace::replace_file;
pub use clock::{Clock, SimClock, SystemClock, since_boot};
pub use disk::{Disk, DiskError, DiskFile, DiskLock, Operation, if_exists};
pub use interfaces::{host_addresses, instance_interface, own_addresses};
pub use jitter::jittered;
#[cfg(target_os = "linux")]
pub use listeners::{Listener, Transport, in_network_of, listeners, parse_socket_row};
pub use password_hash::hash_credentials;
pub use random::{OsRandom, Random, SimRandom};
pub use read_budget::poll_read_fairly;
pub use real_disk::{RealDisk, SpareSpace, open_files};
pub use sealing_key::SealingKey;
pub use shares::{
    ClientAddress, ConnectionPermit, ConnectionPool, ConnectionUsage, DualPool, OverShare, Permit,
    SharedPool, share,
};
pub use sim_disk::{Fault, SimDisk};
pub use sim_tasks::{Process, SimTasks};
pub use slot::{Fallback, Loaded, Slot, SlotError};
pub use tasks::{JoinHandle, TaskGone, block_on, blocking, spawn, yield_now};
pub use threads::{SimTaskSpawner, Spawner, Task, TaskHandle, ThreadSpawner, lower_priority};
pub use ticks::{next_tick, tick_before};

// Limits that tests and benchmarks go by.
pub use clock::CLOCK_BOOT_GRACE_PERIOD;
