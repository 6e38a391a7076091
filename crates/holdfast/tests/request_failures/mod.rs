//! Operator requests: the rows of `docs/design/failure-model.md` about failures of the client, the server and the
//! connection between them.
//!
//! The real CLI runs against one or three real servers on loopback. A process is killed with SIGKILL at a
//! failpoint (see `holdfast_os::Failpoint`), or a proxy that records requests cuts the connection. Afterwards
//! the log must show that each request ran completely and once, or not at all.

mod crashes;
mod dropped_connections;
mod idempotency;
mod interrupts;

use holdfast_types::RequestId;

/// The command line that creates a token with this request id.
fn create_token(name: &str, id: RequestId, servers: &str) -> String {
    format!("tokens create {name} --role viewer --json --request-id {id} --server {servers}")
}

/// Splits a command line into arguments.
fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}
