//! Join tokens of nodes, and of machines that become servers. A secret is in its answer only.

use crate::cluster;
use holdfast_api::{Code, JoinTokenRequest, MachineTokenRequest, join_token_lifetimes::SERVER_TOKEN_TTL_MAX};
use holdfast_domain::{ClusterCommand, Command, JoinLimits, NewToken, NodeCommand};
use holdfast_server_cluster::{Invitation, ServerToken};
use holdfast_server_core::Secret;
use holdfast_server_http::{Http, Prepared, Result, Write, refused, submission, token_lifetime};
use holdfast_types::{Labels, Timestamp, plan::NodeRole};
use std::collections::BTreeSet;

/// `POST /v1/join-tokens`
pub(crate) async fn create(write: Write<JoinTokenRequest>, (): ()) -> Result<Prepared> {
    let JoinTokenRequest { expires_in, roles, labels } = write.body;
    let expires = write.http.core.now().plus(token_lifetime::lifetime(expires_in)?);
    let secret = Secret::make(write.http.core.random());
    let command = node_token_command(&secret, expires, &roles, labels);
    Ok(Prepared::new(command).with_secret(secret_with_fingerprint(&write.http, &secret)))
}

/// `POST /v1/join-tokens/machines`: creates the token with which a machine joins as a node, as a server, or as both.
/// Returns the command that stores the token, and the text that the user passes to the machine.
pub(crate) async fn create_for_machine(write: Write<MachineTokenRequest>, (): ()) -> Result<Prepared> {
    let Write { http, caller, body, .. } = write;
    let MachineTokenRequest { expires_in, server: is_for_server, roles, labels, advertise } = body;
    if is_for_server && expires_in > SERVER_TOKEN_TTL_MAX {
        let detail = format!("expires_in is {expires_in}; for a server it is at most {SERVER_TOKEN_TTL_MAX}");
        return Err(refused(Code::InvalidRequest, detail));
    }
    let expires = http.core.now().plus(token_lifetime::lifetime(expires_in)?);

    // The new machine must be able to reach this server.
    let cluster = cluster::cluster(&http)?;
    let peer = cluster
        .open_to_others(&http.core, advertise)
        .await
        .map_err(|why| refused(Code::Conflict, why.to_string()))?;

    let secret = Secret::make(http.core.random());
    if !is_for_server {
        let command = node_token_command(&secret, expires, &roles, labels);
        return Ok(Prepared::new(command).with_secret(secret_with_fingerprint(&http, &secret)));
    }

    let name = "server-join".parse().expect("a valid name");
    let token = NewToken { name, hash: secret.hash(), expires: Some(expires) };
    let authority = cluster.identity().fingerprint().map_err(|error| cluster::internal(&error))?;
    let server_token = ServerToken { invitation: Invitation { secret, authority }, peer };

    // A server that will also be a node needs a second token, whose secret is derived from the first. That token is
    // stored right away. If the request fails afterwards, it cannot be used, because its secret is never shown.
    let is_also_node = !roles.is_empty();
    if is_also_node {
        let node_command = node_token_command(&server_token.node_secret(), expires, &roles, labels);
        submission::decide(&http, caller.actor(), Some(caller.judged), node_command).await?;
    }
    let command = Command::Cluster(ClusterCommand::CreateJoin { token });
    Ok(Prepared::new(command).with_secret(server_token.to_string()))
}

/// A secret with the fingerprint of the servers: the node trusts no other.
fn secret_with_fingerprint(http: &Http, secret: &Secret) -> String {
    match cluster::pin(http) {
        Some(pin) => format!("{}.{pin}", secret.reveal()),
        None => secret.reveal().to_owned(),
    }
}

/// Creates the token of a node with these roles; with both if none is named.
fn node_token_command(
    secret: &Secret,
    expires: Timestamp,
    roles: &[NodeRole],
    labels: Option<Labels>,
) -> Command {
    let name = "join".parse().expect("a valid name");
    let token = NewToken { name, hash: secret.hash(), expires: Some(expires) };
    let both = BTreeSet::from([NodeRole::Agent, NodeRole::Edge]);
    let roles = if roles.is_empty() { both.clone() } else { roles.iter().copied().collect() };
    Command::Node(if roles == both && labels.is_none() {
        NodeCommand::CreateJoin { token }
    } else {
        NodeCommand::CreateLimitedJoin { token, limits: JoinLimits { roles, labels } }
    })
}
