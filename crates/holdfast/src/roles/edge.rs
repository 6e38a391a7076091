//! `holdfast edge`: routes connections, also while no server is reachable.

use super::{
    identity::{NewNode, NodeArgs, follow_agent},
    installer,
    options::{PublicArgs, RoutingArgs},
    overlay::{self, OverlayArgs},
    process, sd_notify,
};
use crate::{args::Global, failure::Failure};
use clap::Args;
use holdfast_api::ServerAddress;
use holdfast_edge::{Config, Edge, StartError};
use holdfast_types::plan::{Capacity, NodeRole};
use std::{collections::BTreeSet, io::ErrorKind, sync::Arc};

#[derive(Clone, Debug, Args)]
pub struct EdgeArgs {
    #[command(flatten)]
    pub node: NodeArgs,
    #[command(flatten)]
    pub routing: RoutingArgs,
    #[command(flatten)]
    pub overlay: OverlayArgs,
    #[command(flatten)]
    pub public: PublicArgs,
}

/// Runs the edge role, which is the cluster's reverse proxy, until the process is told to stop.
pub async fn run(args: EdgeArgs, global: Global) -> Result<(), Failure> {
    installer::note_start("edge");
    let shutdown = process::shutdown_signal()?;
    let data_dir = process::data_dir(&args.node.common.data_dir)?;

    let new_node =
        NewNode { instance_range: None, roles: vec![NodeRole::Edge], capacity: Capacity::default() };
    let (identity, client) = args.node.connect(&global, &data_dir, new_node).await?;
    installer::connect("edge", client.installer());

    let config = Config {
        listen_tls: Some(args.routing.tls_listen),
        listen_http: Some(args.routing.http_listen),
        max_connections: args.routing.max_connections as usize,
        listen_tcp_address: args.routing.tcp_address,
        public_addresses: args.public.public_address,
        trusted_proxies: args.routing.trusted_proxies,
        proxy_protocol_ports: args.routing.proxy_protocol_ports,
        metrics: Some(args.routing.edge_metrics),
        successor: args.routing.drain_in_background,
        servers: server_ports(&identity.server, &client.learned().borrow()),
        workers: process::edge_workers()?,
        ..Config::new(data_dir.clone())
    };
    let edge = Edge::start(config, Arc::new(holdfast_os::RealDisk), Some(client.clone()))
        .map_err(|error| start_failure(&error))?;

    // If this edge loses contact with the servers, it can learn their addresses from the agent on the same machine. The
    // agent's data directory is next to the edge's.
    let agent_dir = data_dir.with_file_name("agent");
    holdfast_os::spawn(follow_agent(client.clone(), agent_dir, identity.node));

    let silent_hosts = holdfast_agent::SilentHosts::default();
    let overlay_config = args.overlay.config(identity.node, NodeRole::Edge, &data_dir, silent_hosts);
    overlay::start(overlay_config, client, shutdown.clone()).await;

    tracing::info!(node = %identity.node, tls = %args.routing.tls_listen, "the edge is running");
    sd_notify::ready("serving");
    edge.run(shutdown).await;
    tracing::info!("the edge has stopped");
    Ok(())
}

/// The ports of the configured servers and of those that they have announced.
fn server_ports(configured: &str, announced: &[String]) -> BTreeSet<u16> {
    let servers = configured.split(',').chain(announced.iter().map(String::as_str));
    servers.filter_map(|server| server.trim().parse::<ServerAddress>().ok()?.port()).collect()
}

fn start_failure(error: &StartError) -> Failure {
    let next = match error {
        StartError::Listen { source, .. } => Some(match source.kind() {
            ErrorKind::AddrInUse => {
                "another program listens there: name another address with --tls-listen, or find it with: ss -ltnp"
            }
            ErrorKind::PermissionDenied => "run it as root, or name a port above 1023 with --tls-listen",
            _ => "name an address of this machine with --tls-listen",
        }),
        StartError::Plan(_) => None,
    };
    Failure::cannot_start(process::error_chain(error), next)
}
