//! Volumes under real databases, on hosts with disks of their own that fill up, get damaged and lose power.
//!
//! Needs root and the packages of `make setup`.

mod scene;

mod copy;
mod damage;
mod full;
mod host_loss;
mod kills;
mod recipes;
mod refusals;
mod restic;
