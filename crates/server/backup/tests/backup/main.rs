//! Backups of real directories: made, damaged, restored, interrupted.

mod bucket;
mod damage;
mod fixture;
mod interrupted;
mod online;
mod point_in_time;
mod shared_store;
