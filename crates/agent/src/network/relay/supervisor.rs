//! The agent's side of the relay.

use super::{NO, PROBE_LISTEN_RECHECK_INTERVAL, Request, SOCKET, YES};
use crate::{
    dns::RESOLVER_UPSTREAM_TIMEOUT,
    host::preflight::Tools,
    instance::supervisor::add_one,
    process::Process,
    process::helper::{Helper, is_same_program},
    runtime::{InstanceAddresses, Namespace},
};
use holdfast_types::InstanceId;
use parking_lot::Mutex;
use rustix::net::{
    AddressFamily, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix,
    SocketFlags, SocketType, bind, connect, listen, recv, sendmsg, socket_with, sockopt,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IoSlice},
    mem::MaybeUninit,
    net::{SocketAddr, SocketAddrV4},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    process::Stdio,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

/// Connections that wait to be taken by a relay, for each port.
const RELAY_BACKLOG: i32 = 1024;
/// The nftables table in the network namespaces of instances.
const TABLE: &str = "holdfast-relay";

/// An instance whose ports are relayed.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) id: InstanceId,
    /// Its first process. The caller ensures that the id is not reused.
    pub(crate) pid: i32,
    pub(crate) namespace: Namespace,
    pub(crate) own: InstanceAddresses,
}

/// The relayed ports of each instance.
type Forwarded = BTreeMap<InstanceId, (Target, BTreeSet<u16>)>;

/// Supervises the relay of an agent.
#[derive(Debug)]
pub(crate) struct RelaySupervisor {
    /// `None` in tests without a relay.
    helper: Option<Helper>,
    tools: Tools,
    forwarded: Mutex<Forwarded>,
    /// Locked while ports are added or removed.
    change: tokio::sync::Mutex<()>,
    running: Mutex<Option<Arc<Process>>>,
    /// How often it was started again.
    pub(crate) restarts: AtomicU64,
}

impl RelaySupervisor {
    pub(crate) fn new(helper: Option<Helper>, tools: Tools) -> Self {
        Self {
            helper,
            tools,
            forwarded: Mutex::default(),
            change: tokio::sync::Mutex::default(),
            running: Mutex::default(),
            restarts: AtomicU64::new(0),
        }
    }

    /// Relays exactly these ports of an instance. The error is a message for users.
    pub(crate) async fn forward(&self, target: &Target, ports: BTreeSet<u16>) -> Result<(), String> {
        let Some(helper) = &self.helper else { return Ok(()) };
        let is_done = || match self.forwarded.lock().get(&target.id) {
            Some((before, forwarded)) => before.pid == target.pid && *forwarded == ports,
            None => ports.is_empty(),
        };
        if is_done() {
            return Ok(());
        }
        let _turn = self.change.lock().await;
        if is_done() {
            return Ok(());
        }
        let is_known = self.forwarded.lock().contains_key(&target.id);
        let failed =
            |error: &dyn std::fmt::Display| format!("its IPv4-only ports cannot be relayed: {error}");
        self.ensure(helper).map_err(|error| failed(&error))?;
        // The relay may still do that for the previous agent.
        if is_known || !self.is_relayed(helper, target, &ports) {
            self.start_ports(helper, target, &ports).await.map_err(|error| failed(&error))?;
        }
        self.forwarded.lock().insert(target.id, (target.clone(), ports));
        Ok(())
    }

    /// Forgets an instance that has ended. The relay notices that itself.
    pub(crate) fn forget(&self, id: InstanceId) {
        self.forwarded.lock().remove(&id);
    }

    /// Starts the relay again when it ends, and restores all ports.
    pub(crate) async fn run(&self) {
        let Some(helper) = &self.helper else { return std::future::pending().await };
        loop {
            let running = self.running.lock().clone();
            let Some(process) = running else {
                tokio::time::sleep(Duration::from(PROBE_LISTEN_RECHECK_INTERVAL)).await;
                continue;
            };
            process.ended().await;
            add_one(&self.restarts);
            tracing::warn!(
                "the relay of IPv4-only instances exited and dropped its connections; restarting it"
            );
            *self.running.lock() = None;
            let _turn = self.change.lock().await;
            let all = std::mem::take(&mut *self.forwarded.lock());
            if let Err(error) = self.ensure(helper) {
                tracing::error!(%error, "the relay cannot be started; retrying at the next probes");
                continue;
            }
            for (id, (target, ports)) in all {
                // If this fails, the next probe of the instance tries it again.
                if self.start_ports(helper, &target, &ports).await.is_ok() {
                    self.forwarded.lock().insert(id, (target, ports));
                }
            }
        }
    }

    /// Starts the relay, unless it runs already in this version.
    fn ensure(&self, helper: &Helper) -> io::Result<()> {
        let mut running = self.running.lock();
        if running.is_some() {
            return Ok(());
        }
        // One of another version continues for a while and then ends.
        if let Some(found) = helper.find().filter(is_same_program) {
            *running = Some(Arc::new(Process::hold(found.pid())?));
            return Ok(());
        }
        helper.prepare()?;
        let path = helper.directory.join(SOCKET);
        let _ = std::fs::remove_file(&path);
        let control = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        bind(&control, &SocketAddrUnix::new(&path)?)?;
        listen(&control, RELAY_BACKLOG)?;
        *running = Some(Arc::new(helper.start(control.into(), Stdio::null())?));
        Ok(())
    }

    fn is_relayed(&self, helper: &Helper, target: &Target, ports: &BTreeSet<u16>) -> bool {
        let Some(to) = target.own.ipv4 else { return false };
        let request = |port: &u16| Request { instance: target.id, to: SocketAddrV4::new(to, *port) };
        ports.iter().all(|port| send_request(helper, &request(port), &[]).is_ok_and(|answer| answer))
    }

    /// Creates the listeners, sends them to the relay, and redirects connections to them.
    async fn start_ports(&self, helper: &Helper, target: &Target, ports: &BTreeSet<u16>) -> io::Result<()> {
        let ipv4 = target.own.ipv4.ok_or(io::ErrorKind::AddrNotAvailable)?;
        let ipv6 = target.own.ipv6;
        let mut rules = format!("table ip6 {TABLE}\ndelete table ip6 {TABLE}\n");
        if !ports.is_empty() {
            rules.push_str(&format!(
                "table ip6 {TABLE} {{\nchain in {{\ntype nat hook prerouting priority dstnat; policy accept;\n"
            ));
        }
        for port in ports {
            let any = SocketAddr::from((ipv6, 0));
            let socket = target.namespace.tcp(any).await?;
            socket.bind(any)?;
            let listener = socket.listen(RELAY_BACKLOG.cast_unsigned())?;
            let own = listener.local_addr()?.port();
            let pid = rustix::process::Pid::from_raw(target.pid).ok_or(io::ErrorKind::NotFound)?;
            let process = rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::NONBLOCK)?;
            let request = Request { instance: target.id, to: SocketAddrV4::new(ipv4, *port) };
            let listener = OwnedFd::from(listener.into_std()?);
            if !send_request(helper, &request, &[listener.as_fd(), process.as_fd()])? {
                return Err(io::Error::other("the relay refused"));
            }
            rules.push_str(&format!("ip6 daddr {ipv6} tcp dport {port} dnat to [{ipv6}]:{own}\n"));
        }
        if !ports.is_empty() {
            rules.push_str("}\n}\n");
        }
        let nft = [&*self.tools.nft.to_string_lossy(), "-f", "-"];
        self.tools.in_namespace(target.pid, &nft, &rules).await.map_err(io::Error::other)
    }

    /// Stops the relay after its last connection.
    pub(crate) fn stop(&self) {
        self.helper.iter().for_each(Helper::stop);
    }
}

/// Sends a request with file descriptors to the relay, and returns its answer. Blocks for a short time.
fn send_request(helper: &Helper, request: &Request, descriptors: &[BorrowedFd<'_>]) -> io::Result<bool> {
    let relay = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_timeout(&relay, sockopt::Timeout::Recv, Some(RESOLVER_UPSTREAM_TIMEOUT.into()))?;
    connect(&relay, &SocketAddrUnix::new(helper.directory.join(SOCKET))?)?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut extra = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() {
        extra.push(SendAncillaryMessage::ScmRights(descriptors));
    }
    sendmsg(&relay, &[IoSlice::new(&serde_json::to_vec(request)?)], &mut extra, SendFlags::NOSIGNAL)?;
    let mut answer = [0; 8];
    let (length, _) = recv(&relay, &mut answer, RecvFlags::empty())?;
    match &answer[..length] {
        YES => Ok(true),
        NO => Ok(false),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
