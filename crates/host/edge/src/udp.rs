//! UDP routes: each address and port of a client gets a session, with a socket that is connected to one instance.
//!
//! - Sessions have a pool of their own, so forged datagrams close no connection. In a full pool those go first whose
//!   client has not sent again after an answer.
//! - An answer comes from the address that the client has asked: its NAT would drop any other.
//! - Each datagram is checked against the table in effect, and sent while that is held. So `acked_means_unused` holds, and
//!   no instance waits for a session, which has no end.
//! - Nothing is queued: a datagram that finds a buffer full is lost.

use crate::{
    closed_routes::{self, Arrival},
    listener,
    load_balancer::Candidates,
    routing_table::Route,
    state::EdgeState,
    sticky_sessions::Affinity,
    target_ejection::Target,
};
use holdfast_os::{ConnectionPermit, Transport};
use holdfast_types::{RouteId, limits};
use socket2::{Domain, MsgHdr, SockAddr, SockRef, Socket, Type};
use std::{
    cell::RefCell,
    collections::HashMap,
    io::{self, IoSlice, Read as _},
    net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6},
    os::fd::AsRawFd,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    io::Interest,
    net::UdpSocket,
    task::{AbortHandle, JoinSet},
};
use tokio_util::sync::CancellationToken;

/// The most sessions of an edge. Each takes an ephemeral port of the machine.
pub const SESSIONS_MAX: usize = 8192;
/// How long a session lasts without a datagram (RFC 4787, REQ-5).
const SESSION_IDLE_MS: u64 = 120_000;
/// The largest datagram.
const DATAGRAM_BYTES: usize = u16::MAX as usize;
/// The receive buffer that a port asks for, which all its clients share.
const PORT_BUFFER_BYTES: usize = 2 << 20;

/// The control message `IPV6_PKTINFO`: its header, the address that was asked, and the index of an interface.
type PacketInfo = [u8; INTERFACE_AT + 4];
const INTERFACE_AT: usize = size_of::<libc::cmsghdr>() + 16;

thread_local! {
    /// For the answers of all sessions: none is kept across a wait.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; DATAGRAM_BYTES]);
}

/// A client's address, and the one that it has asked.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Flow {
    client: SocketAddrV6,
    local: PacketInfo,
}

/// The port of a route.
struct Port {
    shared: Arc<EdgeState>,
    number: u16,
    socket: UdpSocket,
}

struct Session {
    flow: Flow,
    route: RouteId,
    target: Arc<Target>,
    socket: UdpSocket,
    permit: ConnectionPermit,
    is_answered: AtomicBool,
    /// The time of its last datagram, in the clock of the active table.
    used_ms: AtomicU64,
}

/// The sessions of a port, and the tasks that relay their answers.
#[derive(Default)]
struct Sessions {
    open: HashMap<Flow, (Arc<Session>, AbortHandle)>,
    tasks: JoinSet<Flow>,
}

/// Binds a UDP port, and forwards its datagrams to the instances of its route until `stop`.
pub async fn listen_on(shared: Arc<EdgeState>, number: u16, stop: CancellationToken) {
    let address = SocketAddr::new(shared.config.listen_tcp_address, number);
    shared.meter.ports_waiting.fetch_add(1, Relaxed);
    let socket = listener::with_retries(address, &stop, || bind(address)).await;
    shared.meter.ports_waiting.fetch_sub(1, Relaxed);
    let Some(socket) = socket else { return };

    let _open = shared.ports.mark_open(Transport::Udp, number);
    let port = Arc::new(Port { shared: Arc::clone(&shared), number, socket });
    let mut sessions = Sessions::default();
    let mut buffer = vec![0; DATAGRAM_BYTES];

    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            Some(ended) = sessions.tasks.join_next() => {
                // Forget the session, unless the same flow has started a new one in the meantime.
                if let Ok(flow) = ended && sessions.open.get(&flow).is_some_and(|(_, task)| task.is_finished()) {
                    sessions.open.remove(&flow);
                }
            }
            received = port.socket.async_io(Interest::READABLE, || receive(&port.socket, &mut buffer)) => {
                if let Ok((flow, length)) = received {
                    sessions.forward(&port, flow, &buffer[..length]);
                }
            }
        }
    }

    // The sessions share the socket. Stop them, so that the next edge can bind the port.
    sessions.tasks.shutdown().await;
}

impl Sessions {
    /// Sends a client's datagram to the instance of its session.
    fn forward(&mut self, port: &Arc<Port>, flow: Flow, datagram: &[u8]) {
        let table = port.shared.active.table();
        let Some(route) = table.by_udp_port(port.number) else { return };
        if !flow.may_use(&port.shared, route) {
            return;
        }

        if let Some((session, task)) = self.open.get(&flow) {
            if !task.is_finished() && session.is_current(route) && session.send(&port.shared, datagram) {
                return;
            }
            task.abort();
            self.open.remove(&flow);
        }

        let Some(session) = Session::open(&port.shared, route, flow) else {
            route.counters.closed.fetch_add(1, Relaxed);
            return;
        };
        route.counters.carried.fetch_add(1, Relaxed);
        session.send(&port.shared, datagram);
        let task = self.tasks.spawn(relay_answers(Arc::clone(port), Arc::clone(&session)));
        self.open.insert(flow, (session, task));
    }
}

impl Flow {
    fn address(&self) -> IpAddr {
        self.client.ip().to_canonical()
    }

    fn may_use(&self, shared: &EdgeState, route: &Route) -> bool {
        closed_routes::admits(shared, route, self.address(), Arrival::Direct)
    }
}

impl Session {
    /// `None` without a backend, a slot or a socket.
    fn open(shared: &EdgeState, route: &Route, flow: Flow) -> Option<Arc<Self>> {
        let mut candidates = Candidates::new(shared, route);
        candidates.prefer(Affinity::of_address(flow.address()));
        let target = Arc::clone(&candidates.next()?.target);
        let permit = shared.udp_sessions.admit(flow.address().into(), Some(route.env), || false)?;
        let socket = connect(target.address).ok()?;
        let is_answered = AtomicBool::new(false);
        let used_ms = AtomicU64::new(0);
        Some(Arc::new(Self { flow, route: route.id, target, socket, permit, is_answered, used_ms }))
    }

    /// Whether the route of its port still leads to its instance, and has no better one.
    fn is_current(&self, route: &Route) -> bool {
        if route.id != self.route {
            return false;
        }
        if !route.backends.iter().any(|backend| Arc::ptr_eq(&backend.target, &self.target)) {
            return false;
        }

        // A session leaves a silent host, unless the hosts of all backends are silent.
        !self.target.host.is_silent() || route.backends.iter().all(|backend| backend.target.host.is_silent())
    }

    /// Returns `false` if an earlier datagram found the port closed. The session must end then: an app that opens its port
    /// later may need NAT64, which the kernel applies only to new flows.
    fn send(&self, shared: &EdgeState, datagram: &[u8]) -> bool {
        self.used_ms.store(shared.active.now_ms(), Relaxed);
        if self.is_answered.load(Relaxed) {
            self.permit.usage().set_spoken();
        }
        // This bypasses tokio, which assumes that the buffer of a new socket is full.
        let sent = SockRef::from(&self.socket).send(datagram);
        !sent.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Passes one datagram of the instance on to the client. An instance that drains may still answer.
    fn answer(&self, port: &Port, buffer: &mut [u8]) -> io::Result<()> {
        let length = (&*SockRef::from(&self.socket)).read(buffer)?;
        let table = port.shared.active.table();
        if table.by_id(self.route).is_some_and(|route| self.flow.may_use(&port.shared, route)) {
            self.used_ms.store(port.shared.active.now_ms(), Relaxed);
            self.is_answered.store(true, Relaxed);
            let to = SockAddr::from(self.flow.client);
            let parts = [IoSlice::new(&buffer[..length])];
            let message = MsgHdr::new().with_addr(&to).with_buffers(&parts).with_control(&self.flow.local);
            let _may_be_lost = SockRef::from(&port.socket).sendmsg(&message, 0);
        }
        Ok(())
    }
}

/// Runs until the session is idle or evicted.
async fn relay_answers(port: Arc<Port>, session: Arc<Session>) -> Flow {
    tokio::select! {
        biased;
        () = session.permit.evicted() => {}
        () = wait_until_idle(&port, &session) => {}
        () = pass_on_answers(&port, &session) => {}
    }
    session.flow
}

async fn wait_until_idle(port: &Port, session: &Session) {
    loop {
        let expiry_ms = session.used_ms.load(Relaxed) + SESSION_IDLE_MS;
        let Some(left_ms) = expiry_ms.checked_sub(port.shared.active.now_ms()) else { return };
        tokio::time::sleep(Duration::from_millis(left_ms + 1)).await;
    }
}

async fn pass_on_answers(port: &Port, session: &Session) {
    loop {
        let answering = session
            .socket
            .async_io(Interest::READABLE, || BUFFER.with_borrow_mut(|buffer| session.answer(port, buffer)));
        // An error is about an earlier datagram, which found the port of the instance closed.
        let _may_be_refused = answering.await;
    }
}

/// Listens on an address. IPv4 is mapped into IPv6, so that there is one kind of control message.
fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let ip = match address.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    let socket = Socket::new(Domain::IPV6, Type::DGRAM.nonblocking().cloexec(), None)?;
    socket.set_only_v6(false)?;
    socket.set_recv_buffer_size(PORT_BUFFER_BYTES)?;
    let on: libc::c_int = 1;
    let value = (&raw const on).cast();
    let size = size_of_val(&on) as libc::socklen_t;
    // SAFETY: `value` points to `size` bytes.
    let status = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO, value, size)
    };
    if status != 0 {
        return Err(io::Error::last_os_error());
    }
    socket.bind(&SocketAddrV6::new(ip, address.port(), 0, 0).into())?;
    UdpSocket::from_std(socket.into())
}

fn connect(to: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(to), Type::DGRAM.nonblocking().cloexec(), None)?;
    socket.connect(&to.into())?;
    // Firewalls let answers through to sockets with this mark. Setting it needs CAP_NET_ADMIN.
    let _without_privilege = socket.set_mark(limits::EDGE_MARK);
    UdpSocket::from_std(socket.into())
}

/// Receives a datagram on a socket of [`bind`]. Returns its flow and its length.
fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(Flow, usize)> {
    // SAFETY: both are structures of C, for which zeros are valid.
    let (mut from, mut message): (libc::sockaddr_in6, libc::msghdr) = unsafe { std::mem::zeroed() };
    let mut local: PacketInfo = [0; INTERFACE_AT + 4];
    let mut part = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    message.msg_name = (&raw mut from).cast();
    message.msg_namelen = size_of::<libc::sockaddr_in6>() as _;
    message.msg_iov = &raw mut part;
    message.msg_iovlen = 1;
    message.msg_control = (&raw mut local).cast();
    message.msg_controllen = size_of::<PacketInfo>() as _;
    // SAFETY: each pointer in `message` is valid for the length beside it.
    let length = unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, 0) };
    let length = usize::try_from(length).map_err(|_| io::Error::last_os_error())?;
    // The route to the client chooses the interface of answers.
    local[INTERFACE_AT..].fill(0);
    let ip = Ipv6Addr::from(from.sin6_addr.s6_addr);
    let port = u16::from_be(from.sin6_port);
    Ok((Flow { client: SocketAddrV6::new(ip, port, 0, from.sin6_scope_id), local }, length))
}
