//! Operators' control: the rows of `docs/failure-model.md` about who asks, who is asked, and what is
//! between them.
//!
//! The real command line against real servers, one and three of them, on loopback. The process that a row names is
//! killed with SIGKILL at a failpoint (see `holdfast_rt::Failpoint`), or the connection is cut by a proxy of these tests, which
//! counts what was sent. Afterwards the log must show that each request ran completely and once, or not at all.

mod config_clients;
mod dropped_connections;
mod failure_model_cases;
mod fake_agent;
mod idempotency;
mod logs;
mod loopback_cluster;
mod oci_layouts;
mod prompt;
mod proxy;
mod scheduler;
mod shop;
mod terminal_escapes;
mod volume_copy;

use holdfast_types::{Name, RequestId};

fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

/// The command line that creates a token, as this request.
fn create_token(name: &str, id: RequestId, servers: &str) -> String {
    format!("tokens create {name} --role viewer --json --request-id {id} --server {servers}")
}

/// The arguments of a command line.
fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}
