//! `nodes join-token`: prints the command with which a machine joins.

use super::{confirm::quoted, write_progress};
use crate::{
    context::Context,
    failure::Failure,
    node_names::{MachineRole, host_name, node_roles, parse_role},
    output,
};
use clap::Args;
use holdfast_api::{
    JoinTokenRequest, MachineTokenRequest, ServerAddress,
    join_token_lifetimes::{NODE_TOKEN_TTL, SERVER_TOKEN_TTL},
    routes,
};
use holdfast_types::{DurationMs, LabelValue, Name, plan::NodeRole};
use std::net::{IpAddr, SocketAddr};

const LOOPBACK_ONLY: &str = "the server listens on loopback only, so other machines cannot join yet: create a new token \
    with --advertise IP, which opens the server at that address, or restart it with --listen 0.0.0.0:7070";

#[derive(Debug, Args)]
pub struct JoinTokenArgs {
    /// The lifetime of the join token [default: 1h; 15m for a server]
    #[arg(long, value_name = "DURATION")]
    expires_in: Option<DurationMs>,
    /// A role that the machine may have. Can be repeated. An edge gets all routes and the keys of all certificates. A
    /// server gets the master key, and needs an owner [default: agent,edge]
    #[arg(long = "roles", visible_alias = "role", value_name = "ROLES", value_delimiter = ',', value_parser = parse_role)]
    roles: Vec<MachineRole>,
    /// A label that the node gets, as in disk=ssd. Can be repeated. It then cannot choose any itself
    #[arg(long = "label", value_name = "NAME=VALUE", value_delimiter = ',', value_parser = holdfast_types::parse_label)]
    labels: Vec<(Name, LabelValue)>,
    /// The node gets no labels, and cannot choose any
    #[arg(long, conflicts_with = "labels")]
    no_labels: bool,
    /// Open the first server to other machines at this address. This needs an owner [default for the role server: the
    /// address of its default route]
    #[arg(long, value_name = "IP")]
    advertise: Option<IpAddr>,
}

/// Creates a token with which a machine can join the cluster. In text mode, prints the whole command to run on the new
/// machine instead of the bare token.
pub async fn run(context: &Context, args: JoinTokenArgs) -> Result<(), Failure> {
    let JoinTokenArgs { expires_in, roles: machine_roles, labels, no_labels, advertise } = args;
    let is_server = machine_roles.contains(&MachineRole::Server);
    let roles = node_roles(&machine_roles);
    // A machine without explicit roles gets the default roles, which include the edge.
    let has_edge = machine_roles.is_empty() || roles.contains(&NodeRole::Edge);
    let expires_in = expires_in.unwrap_or(if is_server { SERVER_TOKEN_TTL } else { NODE_TOKEN_TTL });
    let restricts_labels = no_labels || !labels.is_empty();
    let labels = if restricts_labels { Some(labels.into_iter().collect()) } else { None };

    let mut done = if is_server || advertise.is_some() {
        let request = MachineTokenRequest { expires_in, server: is_server, roles, labels, advertise };
        context.write(routes::MACHINE_TOKENS, &[], &request).await?
    } else {
        context.write(routes::JOIN_TOKENS, &[], &JoinTokenRequest { expires_in, roles, labels }).await?
    };

    // The command to join is built only for text output, and only if the receipt has the token's secret.
    let secret = match &mut done.receipt.result.secret {
        Some(secret) if context.form.is_text() => secret,
        _ => return write_progress::print_receipt(context, done).await,
    };

    let url = join_url(context, advertise).await;
    let mut command =
        format!("sudo holdfast join {}", quoted(url.as_deref().unwrap_or("https://SERVER:7070")));
    if !machine_roles.is_empty() {
        let names: Vec<&str> = machine_roles.iter().map(|role| role.name()).collect();
        command.push_str(&format!(" --roles {}", names.join(",")));
    }
    if has_edge && let Some(proxies) = trusted_proxies(context).await {
        command.push_str(&format!(" --trusted-proxies {proxies}"));
    }

    // Replace the secret in the receipt, so that the command is printed in its place.
    *secret = format!("{command} --token {}", quoted(secret));
    write_progress::print_receipt(context, done).await?;

    if url.is_none() {
        output::note(LOOPBACK_ONLY);
    } else if is_server {
        output::note(&format!(
            "Run this command on the new machine within {expires_in}. The token works only once, and gives the machine \
             the master key. Servers reach each other at the port of that URL and at the next one."
        ));
    } else {
        output::note("Run this command on the new machine. The token works only once.");
    }
    Ok(())
}

/// Chooses the URL at which the new machine reaches the cluster. Returns `None` if the server listens on loopback only.
async fn join_url(context: &Context, advertise: Option<IpAddr>) -> Option<String> {
    let server = context.client.server();
    let server_url = url_for_others(&server, holdfast_os::own_addresses().first().copied());

    // A URL that works from this machine, and is not a loopback one, is the best guess for another machine too.
    let is_remote = server_url.as_ref().is_some_and(|url| server.starts_with(url.as_str()));
    if is_remote && advertise.is_none() {
        return server_url;
    }
    leader_url(context).await.or(server_url)
}

/// The proxies that edges trust, separated by commas, if all trust the same: one edge alone cannot add any.
pub async fn trusted_proxies(context: &Context) -> Option<String> {
    let status = context.read(routes::DNS, &[&context.org]).await.ok()?;
    let mut groups = status.edges_by_proxies();
    let (networks, _edges) = groups.pop_first()?;
    let has_other_groups = !groups.is_empty();
    if has_other_groups || networks.is_empty() {
        return None;
    }
    Some(networks.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
}

/// The URL that the leader has announced, if other machines can use it.
pub async fn leader_url(context: &Context) -> Option<String> {
    let members = context.read(routes::CLUSTER, &[]).await.ok()?.members;
    members.into_iter().find(|row| row.leads && row.api.starts_with("https://")).map(|row| row.api)
}

/// The URL of this command's server for another machine; none if it listens on loopback only. A server that serves TLS
/// at a loopback address listens on all addresses of this machine, of which `own` is one. The fingerprint is left out:
/// it is in the token.
pub fn url_for_others(server: &str, own: Option<IpAddr>) -> Option<String> {
    let address = server.parse::<ServerAddress>().ok()?;
    let authority = address.url.strip_prefix("https://")?;
    let port = address.port()?;

    let has_loopback_ip = authority.parse::<SocketAddr>().is_ok_and(|authority| authority.ip().is_loopback());
    let is_localhost = authority.split(':').next() == Some("localhost");
    if !has_loopback_ip && !is_localhost {
        return Some(address.url.clone());
    }

    match own {
        Some(own) => Some(format!("https://{}", SocketAddr::new(own, port))),
        None => Some(format!("https://{}:{port}", host_name())),
    }
}
