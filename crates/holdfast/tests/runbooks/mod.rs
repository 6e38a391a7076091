//! Runs every command of every runbook in `docs/runbooks` on real servers, in the failure state that the
//! runbook describes, and checks the promised result.
//!
//! Needs root and the packages of `make setup`.

mod audit;
mod certificates;
mod configuration;
mod database;
mod disks;
mod hosts;
mod index;
mod machine_lost;
mod majority;
mod members;
pub mod page;
mod restores;
mod tutorial;

use crate::support::eventually;
use holdfast_testkit::cluster::{
    Cluster, REQUEST_TIMEOUT,
    http_client::{self, Call},
    ledger::{Reported, write},
};
use std::process::Command;

const ALL: [usize; 3] = [0, 1, 2];

/// A machine of a cluster.
struct At<'a>(&'a Cluster, usize);

impl page::Machine for At<'_> {
    fn program(&self, program: &str) -> Command {
        self.0.program(self.1, program)
    }
}

/// Writes through a member until a write is executed. Returns its request ID.
#[track_caller]
fn write_through(cluster: &Cluster, index: usize) -> String {
    let attempt =
        || Some(write(cluster, index)).filter(|record| matches!(record.reported, Reported::Executed(_)));
    eventually("a write", attempt).request.to_string()
}

/// Sends requests with an invalid token to the first member.
fn send_denied(cluster: &Cluster, count: usize) {
    let headers = [("authorization", "Bearer hf_guessed")];
    let call = Call { method: "POST", path: "/v1/tokens", headers: &headers, body: None };
    for _ in 0..count {
        let response = http_client::call(cluster.host(0), &call, REQUEST_TIMEOUT).expect("a response");
        assert_eq!(response.status, 401);
    }
}
