//! Backups of images in directories and buckets, read back by us, by `rustic_core` and by the `restic`
//! program.

mod bucket;
mod damage;
mod fixture;
mod incremental;
mod locks;
mod round_trip;
mod wal_parts;
