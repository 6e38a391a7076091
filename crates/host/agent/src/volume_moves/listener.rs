//! Accepts the connections of the nodes to which volumes move. It listens only while the plan has such a move.

use super::{
    link::{Link, node_address},
    sender,
};
use crate::volumes::Volumes;
use holdfast_types::{limits::MOVE_PORT, plan::NodePlan};
use std::{
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::sleep,
};

/// The connections at one time. Each volume that is being sent has one.
const CONNECTIONS_MAX: usize = 64;
/// How often the address is looked up during a move. The overlay may come up after the agent.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The wait after a connection could not be accepted, as when no file descriptor is left.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Serves the moves of this node's volumes. Never returns.
pub(crate) async fn listen(volumes: Arc<Volumes>) {
    let mut plans = volumes.context.plans.subscribe();
    let mut connections = JoinSet::new();
    let mut listener = None;
    let mut has_warned = false;
    loop {
        let targets = targets(plans.borrow_and_update().as_deref());
        listener = match targets.first() {
            None => None,
            Some(target) => match bind_towards(*target, listener).await {
                Ok(listener) => Some(listener),
                Err(error) if has_warned => {
                    tracing::debug!(%error, "still cannot listen for moves");
                    None
                }
                Err(error) => {
                    tracing::warn!(%error, port = MOVE_PORT, "cannot listen for moves of volumes; retrying");
                    None
                }
            },
        };
        has_warned = !targets.is_empty() && listener.is_none();

        tokio::select! {
            _ = plans.changed() => {}
            () = sleep(ADDRESS_CHECK_INTERVAL), if !targets.is_empty() => {}
            Some(_ended) = connections.join_next() => {}
            (stream, peer) = accept(listener.as_ref()) => {
                if targets.contains(&peer.ip())
                    && connections.len() < CONNECTIONS_MAX
                    && let Ok(link) = Link::new(stream)
                {
                    connections.spawn(sender::serve(Arc::clone(&volumes), link, peer.ip()));
                }
            }
        }
    }
}

/// The addresses of the nodes to which the plan sends volumes.
fn targets(plan: Option<&NodePlan>) -> Vec<IpAddr> {
    let volumes = plan.iter().flat_map(|plan| plan.volumes.values());
    volumes.filter_map(|volume| volume.sending).map(|sending| node_address(sending.peer).ip()).collect()
}

/// Returns a listener at this node's address in the overlay, which is `present` if that has the address already.
async fn bind_towards(target: IpAddr, present: Option<TcpListener>) -> io::Result<TcpListener> {
    // The plan may have no instance whose address would tell. But the route to another node names it as its source.
    let probe = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
    probe.connect((target, MOVE_PORT))?;
    let address = SocketAddr::new(probe.local_addr()?.ip(), MOVE_PORT);

    match present {
        Some(listener) if listener.local_addr()? == address => Ok(listener),
        _ => TcpListener::bind(address).await,
    }
}

async fn accept(listener: Option<&TcpListener>) -> (TcpStream, SocketAddr) {
    let Some(listener) = listener else { return std::future::pending().await };
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(_) => sleep(ACCEPT_RETRY).await,
        }
    }
}
