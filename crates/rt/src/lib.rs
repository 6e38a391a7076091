//! The only doors to disk, clock, randomness and tasks, each real and simulated.
//!
//! Code that goes through these doors can be run by the simulator on a disk that loses, tears and
//! reorders writes, with a clock that stands still and dice that are known. Nothing else in the
//! workspace's logic opens a file, asks for the time or starts a thread.
//!
//! On the door to the disk stand two small things that everyone needs and nobody should write
//! twice: [`replace_file`], which survives a crash at any instruction, and [`Slot`], a checksummed
//! file that keeps its previous content. And [`Failpoint`], where a test may end the process.

mod backoff;
mod clock;
mod disk;
mod failpoint;
pub mod metrics;
mod precise_timer;
mod random;
mod real_disk;
mod replace;
mod sealing_key;
mod sim_disk;
mod sim_tasks;
mod slot;
mod spawn;
mod tasks;

pub use crate::failpoint::Failpoint;
pub use crate::precise_timer::PreciseTimer;
pub use backoff::{Backoff, jittered};
pub use clock::{Clock, SimClock, SystemClock};
pub use disk::{Disk, DiskError, DiskFile, DiskLock, Operation, if_exists};
pub use random::{OsRandom, Random, SimRandom};
pub use real_disk::{RealDisk, open_files};
pub use replace::replace_file;
pub use sealing_key::SealingKey;
pub use sim_disk::{Fault, SimDisk};
pub use sim_tasks::{Process, SimTaskSpawner, SimTasks};
pub use slot::{Fallback, Loaded, Slot, SlotError};
pub use spawn::{Spawner, Task, TaskHandle, ThreadSpawner, lower_priority};
pub use tasks::{JoinHandle, TaskGone, block_on, blocking, spawn, yield_now};
