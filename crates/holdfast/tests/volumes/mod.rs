//! Volumes under real databases, on hosts with disks of their own that fill up, get damaged and lose power.
//!
//! Needs root and the packages of `make setup`.

pub mod volume_cluster;

mod adopted_data;
mod copy;
mod crash_consistency;
mod damage;
mod foreign_backups;
mod full_disk;
mod histories;
mod host_loss;
mod move_faults;
mod moves;
mod recipes;
mod restic;
mod sharing;
