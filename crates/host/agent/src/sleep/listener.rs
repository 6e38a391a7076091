//! Takes the holds of edges ([`holdfast_types::sleep`]): from this machine at a Unix socket, and from other hosts in the
//! overlay. Instances reach neither.

use super::Sleepers;
use holdfast_types::{
    Backoff, DurationMs, EnvId,
    access_log::node_network,
    limits::WAKE_PORT,
    plan::NodePlan,
    sleep::{REQUEST_MARK, WakeCause, WakeRequest, wake_socket},
};
use socket2::{SockRef, TcpKeepalive};
use std::{
    io,
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpSocket, UnixListener},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

/// The holds from other hosts, from root, and from other users. An edge has one for each environment that it has requests for.
const HOLDS_MAX: usize = 4096;
/// How long an edge may take to name its environment.
const HOLD_READ_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// The bytes of a request. Its texts are short.
const REQUEST_BYTES_MAX: usize = 2048;
/// The wait after a connection could not be accepted, as when no file descriptor is left.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The holds of an edge whose host has died end after half a minute.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(10))
    .with_interval(Duration::from_secs(5))
    .with_retries(4);

type Plans = watch::Receiver<Option<Arc<NodePlan>>>;

/// Listens from the first plan that has an instance, whose address names both sockets.
pub(crate) async fn run(sleepers: Arc<Sleepers>, mut plans: Plans) {
    let edges = plans.clone();
    let mut network = None;
    loop {
        let current = network;
        let listen = async {
            let Some(network) = current else { return std::future::pending().await };
            tokio::join!(
                retrying(|| local(&sleepers, network)),
                retrying(|| remote(&sleepers, network, edges.clone()))
            )
        };
        tokio::select! {
            plan = plans.wait_for(|plan| network_of(plan).is_some_and(|new| Some(new) != current)) => {
                network = network_of(&plan.expect("the agent has the sender"));
            }
            _ = listen => {}
        }
    }
}

/// The network of this node, as the address of any instance in the plan shows it.
fn network_of(plan: &Option<Arc<NodePlan>>) -> Option<u64> {
    let instance = plan.as_ref()?.instances.values().next()?;
    Some(node_network(instance.spec.address))
}

async fn retrying<F: Future<Output = io::Result<()>>>(listen: impl Fn() -> F) {
    let mut backoff = Backoff::restart();
    while let Err(error) = listen().await {
        tracing::warn!(%error, port = WAKE_PORT, "cannot listen for edges that wake sleeping apps; retrying");
        sleep(backoff.next_wait()).await;
    }
}

async fn local(sleepers: &Arc<Sleepers>, network: u64) -> io::Result<()> {
    let listener = UnixListener::bind(wake_socket(network))?;

    // An edge may run as any user, so no user is refused. Other users must not take the holds of an edge that is root.
    let mut holds_of_root = JoinSet::new();
    let mut holds_of_others = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((edge, _)) if edge.peer_cred().is_ok_and(|peer| peer.uid() == 0) => {
                admit(&mut holds_of_root, sleepers, edge);
            }
            Ok((edge, _)) => admit(&mut holds_of_others, sleepers, edge),
            Err(_) => sleep(ACCEPT_RETRY).await,
        }
    }
}

async fn remote(sleepers: &Arc<Sleepers>, network: u64, mut plans: Plans) -> io::Result<()> {
    let plan_with_edges =
        plans.wait_for(|plan| plan.as_ref().is_some_and(|plan| !plan.remote.edges.is_empty()));
    plan_with_edges.await.expect("the agent has the sender");

    let socket = TcpSocket::new_v6()?;
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit these two.
    socket.set_nodelay(true)?;
    SockRef::from(&socket).set_tcp_keepalive(&KEEPALIVE)?;
    // The overlay may come up later.
    SockRef::from(&socket).set_freebind_v6(true)?;
    socket.bind((Ipv6Addr::from_bits(u128::from(network) << 64 | 1), WAKE_PORT).into())?;
    let listener = socket.listen(HOLDS_MAX as u32)?;

    let mut holds = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((edge, from)) if is_edge(&plans, from.ip()) => admit(&mut holds, sleepers, edge),
            Ok(_) => {}
            Err(_) => sleep(ACCEPT_RETRY).await,
        }
    }
}

fn is_edge(plans: &Plans, address: IpAddr) -> bool {
    plans.borrow().as_ref().is_some_and(|plan| plan.remote.edges.iter().any(|edge| *edge == address))
}

/// Serves a connection, unless there are too many.
fn admit(
    holds: &mut JoinSet<io::Result<()>>,
    sleepers: &Arc<Sleepers>,
    edge: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) {
    while holds.try_join_next().is_some() {}
    if holds.len() < HOLDS_MAX {
        holds.spawn(serve(Arc::clone(sleepers), edge));
    }
}

async fn serve(sleepers: Arc<Sleepers>, mut edge: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    let mut hold = match timeout(HOLD_READ_TIMEOUT.into(), read_request(&mut edge)).await?? {
        WakeRequest::Hold { env, cause } => sleepers.hold(env, cause.bounded()),
        WakeRequest::Query { env } => return edge.write_u8(sleepers.query(env) as u8).await,
    };

    let mut answer = hold.answer();
    loop {
        edge.write_u8(answer as u8).await?;
        tokio::select! {
            next = hold.answer_after(answer) => answer = next,
            _closed = edge.read_u8() => return Ok(()),
        }
    }
}

/// Reads what an edge asks for, also in the form of version 1.0.
async fn read_request(edge: &mut (impl AsyncRead + Unpin)) -> io::Result<WakeRequest> {
    let first = edge.read_u128().await?;
    if first != REQUEST_MARK {
        return Ok(WakeRequest::Hold { env: EnvId::from_u128(first), cause: WakeCause::Visitor });
    }

    let length = usize::from(edge.read_u16().await?);
    if length > REQUEST_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut json = vec![0; length];
    edge.read_exact(&mut json).await?;
    Ok(serde_json::from_slice(&json)?)
}
