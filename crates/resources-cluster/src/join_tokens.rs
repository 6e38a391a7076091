//! Join tokens of nodes, and of machines that become servers. A secret is in its answer only.

use crate::cluster;
use holdfast_api::{Code, JoinTokenRequest, MachineTokenRequest, join_token_lifetimes::SERVER_TOKEN_TTL_MAX};
use holdfast_domain::{ClusterCommand, Command, JoinLimits, NewToken, NodeCommand};
use holdfast_server_cluster::{Invitation, ServerToken};
use holdfast_server_core::Secret;
use holdfast_server_http::{Http, Result, Write, refused, submission, token_lifetime};
use holdfast_types::{Labels, Timestamp, plan::NodeRole};
use std::collections::BTreeSet;

/// `POST /v1/join-tokens`
pub(crate) async fn create(write: Write<JoinTokenRequest>, (): ()) -> Result<(Command, String)> {
    let JoinTokenRequest { expires_in, roles, labels } = write.body;
    let expires = write.http.core.now().plus(token_lifetime::lifetime(expires_in)?);
    let secret = Secret::make(write.http.core.random());
    Ok((for_node(&secret, expires, &roles, labels), with_pin(&write.http, &secret)))
}

/// `POST /v1/join-tokens/machines`
pub(crate) async fn create_for_machine(
    write: Write<MachineTokenRequest>,
    (): (),
) -> Result<(Command, String)> {
    let Write { http, caller, body, .. } = write;
    let MachineTokenRequest { expires_in, server, roles, labels, advertise } = body;
    if server && expires_in > SERVER_TOKEN_TTL_MAX {
        let detail = format!("expires_in is {expires_in}; for a server it is at most {SERVER_TOKEN_TTL_MAX}");
        return Err(refused(Code::InvalidRequest, detail));
    }
    let expires = http.core.now().plus(token_lifetime::lifetime(expires_in)?);
    let member = cluster::cluster(&http)?;
    let peer = member
        .open_to_others(&http.core, advertise)
        .await
        .map_err(|why| refused(Code::Conflict, why.to_string()))?;
    let secret = Secret::make(http.core.random());
    if !server {
        return Ok((for_node(&secret, expires, &roles, labels), with_pin(&http, &secret)));
    }
    let name = "server-join".parse().expect("a valid name");
    let token = NewToken { name, hash: secret.hash(), expires: Some(expires) };
    let authority = member.identity().fingerprint().map_err(|error| cluster::internal(&error))?;
    let shown = ServerToken { invitation: Invitation { secret, authority }, peer };
    if !roles.is_empty() {
        // If the request fails after this, the secret of that token is never shown.
        let node = for_node(&shown.node_secret(), expires, &roles, labels);
        submission::decide(&http, caller.actor(), Some(caller.judged), node).await?;
    }
    Ok((Command::Cluster(ClusterCommand::CreateJoin { token }), shown.to_string()))
}

/// A secret with the fingerprint of the servers: the node trusts no other.
fn with_pin(http: &Http, secret: &Secret) -> String {
    match cluster::pin(http) {
        Some(pin) => format!("{}.{pin}", secret.reveal()),
        None => secret.reveal().to_owned(),
    }
}

/// Creates the token of a node with these roles; with both if none is named.
fn for_node(secret: &Secret, expires: Timestamp, roles: &[NodeRole], labels: Option<Labels>) -> Command {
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
