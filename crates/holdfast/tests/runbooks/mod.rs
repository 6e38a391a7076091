//! The runbooks, walked: every command of every page in `docs/runbooks`, typed in its order on real servers
//! in the state that the page is about. What a page promises at its end must then be so.
//!
//! Needs root and the packages of `make setup`.

mod audit;
mod certificates;
mod configuration;
mod disks;
mod hosts;
mod index;
mod majority;
mod members;
pub mod page;
mod restores;

use holdfast_testkit::cluster::Cluster;
use std::process::Command;

/// A machine of a cluster.
struct At<'a>(&'a Cluster, usize);

impl page::Machine for At<'_> {
    fn program(&self, program: &str) -> Command {
        self.0.program(self.1, program)
    }
}
