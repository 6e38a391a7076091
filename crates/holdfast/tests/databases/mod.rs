//! `[databases.NAME]` with PostgreSQL 17 and 18. The images are those of `scripts/postgres-images.sh`, not the official ones.

mod advice;
mod daily;
mod faults;
mod fixture;
mod histories;
mod imports;
mod moves;
mod ordinary_use;
mod refusals;
mod renames;
mod restores;
mod standbys;
mod upgrades;
mod writer;
