//! PostgreSQL on a volume: the script and settings of its instance, the archive of its WAL, proofs and restores, copies
//! for previews, major upgrades, imports of dumps, and standbys.
//!
//! This layer may import `volume_jobs`, `volumes` and `runtime`. They never import it: the runtime gets
//! [`INSTANCE_SETUP`] from the agent, and jobs get [`Postgres`] from their callers.

mod archive_gap;
pub(crate) mod archiver;
mod client;
mod findings;
mod import;
mod instance;
mod job_steps;
pub(crate) mod origins;
pub(crate) mod pair;
mod preflight;
mod refusals;
mod script_run;
mod sequels;
mod settings;
mod tool;
#[cfg(test)]
mod wal_properties;
mod wal_reader;
mod wal_records;

pub(crate) use import::Imports;
pub(crate) use instance::INSTANCE_SETUP;
pub(crate) use job_steps::Postgres;
pub(crate) use preflight::Preflight;
