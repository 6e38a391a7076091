//! Waits until the cluster sees a node as ready.

use crate::{context::servers, failure::Failure, node_names::role_name, roles::identity::Identity};
use holdfast_api::{Client, Code, Link, NodeRow, NodeState, routes};
use holdfast_types::{DurationMs, limits};
use std::{path::Path, time::Duration};
use tokio::time::Instant;

/// How long it then waits for the links to other hosts, of which some may be down.
const JOIN_LINKS_TIMEOUT: DurationMs = DurationMs::from_secs(10);

/// Waits up to `within` until the cluster receives heartbeats from all roles of this node, and returns the node's
/// status.
///
/// This also waits up to [`JOIN_LINKS_TIMEOUT`] for the node's network links to other hosts. Links that stay down are
/// not an error, so that one unreachable host does not block a join.
pub(super) async fn wait(
    identity: &Identity,
    data_dir: &Path,
    within: DurationMs,
) -> Result<NodeRow, Failure> {
    let mut clients = Vec::new();
    for server in servers(&identity.server) {
        clients.push(Client::new(&server, Some(identity.credential.clone())).map_err(Failure::of_read)?);
    }

    let deadline = Instant::now() + Duration::from(within);
    let mut links_deadline = None;
    let mut last_problem = "it has no server".to_owned();
    for client in clients.iter().cycle() {
        match client.read(routes::NODE_STATUS, &[]).await {
            Ok(node) if node.silent_roles().next().is_some() => {
                let silent: Vec<&str> = node.silent_roles().map(role_name).collect();
                last_problem = format!("no heartbeat of its {}", silent.join(" and "));
            }
            Ok(node) if node.is_offline() || node.state == NodeState::Suspected => {
                last_problem = format!("it is {}", node.state);
            }
            Ok(node) => {
                // The node is alive. The wait for its links starts the first time that this is seen.
                let links_due =
                    *links_deadline.get_or_insert(Instant::now() + Duration::from(JOIN_LINKS_TIMEOUT));
                let has_waited_enough = Instant::now() >= links_due.min(deadline);

                // An empty list means that no link was probed yet. With an `overlay_error`, the node's tunnel could not
                // be set up, so do not wait for its links.
                let is_linked = !node.links.is_empty() && node.links.iter().all(Link::is_up);
                if is_linked || node.overlay_error.is_some() || has_waited_enough {
                    return Ok(node);
                }
            }
            Err(error) if error.code() == Some(Code::Unauthenticated) => {
                return Err(removed(identity, data_dir));
            }
            Err(error) => last_problem = error.to_string(),
        }

        if Instant::now() >= deadline {
            break;
        }
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }

    let what = format!("this machine has joined, but is not ready after {within}: {last_problem}");
    Err(Failure::new(Code::Unavailable, what, "journalctl -u holdfast-node -n 20"))
}

fn removed(identity: &Identity, data_dir: &Path) -> Failure {
    let what = format!("the cluster does not know node {} any more: it was removed", identity.node);
    let next = format!("to join as a new node, stop this one and move {} away", data_dir.display());
    Failure::new(Code::Unauthenticated, what, next)
}

/// The result for people.
pub(super) fn text(node: &NodeRow) -> String {
    let roles: Vec<&str> = node.roles.iter().copied().map(role_name).collect();
    let state = if node.is_ready() { "ready" } else { node.apart.as_deref().unwrap_or(node.state.as_str()) };
    let mut lines = vec![format!("node {} is {state}: {}", node.name, roles.join(", "))];

    for link in &node.links {
        if let Some(error) = &link.error {
            lines.push(format!("warning: link to {}: {error}", link.peer));
        }
    }
    if let Some(why) = &node.overlay_error {
        lines.push(format!("warning: no overlay: {why}"));
    }
    lines.join("\n")
}
