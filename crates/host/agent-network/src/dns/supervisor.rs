//! The agent's side of the resolver: writes its table, and starts it again when it ends.

use super::{
    RESOLVER_UPSTREAM_TIMEOUT, STATUS,
    server::{Report, TABLE},
    table::{Entry, Table},
};
use holdfast_agent_host::{
    helper::{Helper, is_same_program},
    pidfd::Process,
    start_and_reconcile_limits::AGENT_RECONCILE,
    tenant::Tenant,
};
use holdfast_types::{Backoff, StopSignal};
use parking_lot::Mutex;
use rustix::process::{PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use simple_dns::{CLASS, Name, Packet, Question, TYPE, rdata::RData};
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    fs::Permissions,
    io,
    net::{Ipv4Addr, SocketAddr},
    os::{fd::OwnedFd, unix::fs::PermissionsExt},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::{net::UdpSocket, sync::watch, time::timeout};

/// Connections that wait to be taken by a resolver.
const RESOLVER_BACKLOG: i32 = 128;
/// The interval at which a resolver that has not answered yet is queried.
const RESOLVER_STARTUP_INTERVAL: Duration = Duration::from_millis(50);
const PORT: u16 = 53;

/// The status of the resolver.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The resolver's last report; `None` while it does not answer.
    pub report: Option<Report>,
    /// Why names do not resolve, and the remedy.
    pub error: Option<String>,
}

impl Status {
    /// A note for the instances of a tenant whose queries were refused.
    pub fn note(&self, tenant: &Tenant) -> Option<String> {
        let holder = self.report.as_ref()?.over_share.as_ref().filter(|holder| tenant.is_in(holder))?;
        Some(format!("DNS queries were refused: {holder} has too many at once; cache answers in the app"))
    }
}

/// Supervises the resolver of an agent.
#[derive(Debug)]
pub struct ResolverSupervisor {
    /// `None` in tests that do not need names.
    helper: Option<Helper>,
    gateway: Ipv4Addr,
    /// As the resolver reads it.
    table: Mutex<Option<Table>>,
    status: Mutex<Status>,
    /// How often it was started again.
    pub restarts: AtomicU64,
    /// Whether the resolver was started, or its first start has failed.
    is_started: watch::Sender<bool>,
}

/// The sockets of the resolver. Queries wait in them while it is restarted.
#[derive(Debug)]
struct Sockets {
    udp: OwnedFd,
    tcp: OwnedFd,
}

impl ResolverSupervisor {
    pub fn new(helper: Option<Helper>, gateway: Ipv4Addr) -> Self {
        Self {
            helper,
            gateway,
            table: Mutex::default(),
            status: Mutex::default(),
            restarts: AtomicU64::new(0),
            is_started: watch::Sender::new(false),
        }
    }

    /// The status at the last check.
    pub fn status(&self) -> Status {
        self.status.lock().clone()
    }

    /// Replaces the resolver's table; it is used from the next query on.
    ///
    /// # Errors
    /// The file cannot be written. The previous table stays.
    pub fn update(&self, table: impl FnOnce() -> Table) -> io::Result<()> {
        let mut current = self.table.lock();
        // Made under the lock, or it could lack the address of an instance that was added meanwhile.
        self.write(&mut current, table())
    }

    /// Adds an instance that is about to start, and waits for the resolver: many programs look up a name first of all.
    ///
    /// # Errors
    /// The file cannot be written. The previous table stays.
    pub async fn add(&self, entry: Entry) -> io::Result<()> {
        if self.helper.is_none() {
            return Ok(());
        }
        {
            let mut current = self.table.lock();
            let mut table = current.clone().unwrap_or_default();
            let own_address = entry.addresses.first();
            match table.instances.iter_mut().find(|listed| listed.addresses.first() == own_address) {
                Some(listed) => listed.addresses = entry.addresses,
                None => table.instances.push(entry),
            }
            self.write(&mut current, table)?;
        }
        self.is_started.subscribe().wait_for(|started| *started).await.expect("the sender lives in self");
        Ok(())
    }

    fn write(&self, current: &mut Option<Table>, table: Table) -> io::Result<()> {
        let Some(helper) = &self.helper else { return Ok(()) };
        // Without instances no resolver is needed.
        if current.as_ref() == Some(&table) || (current.is_none() && table.instances.is_empty()) {
            return Ok(());
        }
        helper.prepare()?;
        let file = helper.directory.join(TABLE);
        let fresh = helper.directory.join("table.new");
        std::fs::write(&fresh, serde_json::to_vec(&table)?)?;
        std::fs::set_permissions(&fresh, Permissions::from_mode(0o644))?;
        std::fs::rename(&fresh, &file)?;
        *current = Some(table);
        Ok(())
    }

    /// Keeps a resolver process running, from the moment that its table of names exists.
    ///
    /// A resolver that the previous agent started is adopted. It is replaced if it runs another version of the program.
    pub async fn run(&self) {
        let Some(helper) = &self.helper else { return std::future::pending().await };
        while !helper.directory.join(TABLE).exists() {
            tokio::time::sleep(RESOLVER_STARTUP_INTERVAL).await;
        }

        let mut backoff = Backoff::restart();
        let mut running = helper.find();
        // Take over the sockets of a running resolver, so that its successor can use them without a gap.
        let mut sockets = running.as_ref().and_then(|process| Sockets::of(process.pid()).ok());
        loop {
            // Watch a resolver of our own version until it exits. A resolver of another version is replaced at once.
            let mut outdated = None;
            if let Some(process) = running.take() {
                if is_same_program(&process) {
                    self.is_started.send_replace(true);
                    self.watch(&process).await;
                    self.restarts.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!("the DNS resolver exited; restarting it");
                } else {
                    outdated = Some(process);
                }
            }

            // If we could not take over the outdated resolver's sockets, it must exit before we can bind new ones.
            if let Some(outdated) = &outdated
                && sockets.is_none()
            {
                outdated.signal(StopSignal::TERM);
                outdated.ended().await;
            }

            match self.start(helper, &mut sockets) {
                Ok(process) => {
                    running = Some(process);
                    backoff.reset();
                }
                Err(error) => {
                    tracing::error!("{error}");
                    *self.status.lock() = Status { report: None, error: Some(error) };
                    running = None;
                    // The flag is set after a failure too, so that nothing waits for the resolver forever.
                    self.is_started.send_replace(true);
                    tokio::time::sleep(backoff.next_wait()).await;
                }
            }

            // The outdated resolver is stopped last, so that it answers queries while its successor starts.
            if let Some(outdated) = outdated {
                outdated.signal(StopSignal::TERM);
            }
        }
    }

    fn start(&self, helper: &Helper, sockets: &mut Option<Sockets>) -> Result<Process, String> {
        let sockets = match sockets {
            Some(sockets) => sockets,
            None => sockets.insert(Sockets::bind(self.gateway)?),
        };
        sockets.start_resolver(helper).map_err(|error| format!("cannot start the DNS resolver: {error}"))
    }

    /// Fetches the status of the resolver at intervals, until its process ends.
    async fn watch(&self, process: &Process) {
        let mut previous_unanswered = None;
        loop {
            let report = match timeout(Duration::from(RESOLVER_UPSTREAM_TIMEOUT), self.fetch_report()).await {
                Ok(Ok(report)) => Some(report),
                _ => None,
            };

            let mut error = None;
            if let Some(report) = &report {
                // The report has a running total, so only an increase means that nameservers are failing now.
                let unanswered = report.silent;
                if previous_unanswered.is_some_and(|previous| unanswered > previous) {
                    error = Some(no_nameserver_answers(report));
                }
                previous_unanswered = Some(unanswered);
                if let Some(holder) = &report.over_share {
                    tracing::warn!("too many DNS queries: {holder} has reached its share");
                }
            } else {
                error = Some("the DNS resolver is not responding".to_owned());
            }

            let has_changed = self.status.lock().error != error;
            if has_changed {
                match &error {
                    Some(error) => tracing::error!("{error}"),
                    None => tracing::info!("the DNS resolver is healthy"),
                }
            }
            *self.status.lock() = Status { report, error };

            // Wait for the next interval, or until the process ends.
            let has_ended = timeout(Duration::from(AGENT_RECONCILE), process.ended()).await.is_ok();
            if has_ended {
                return;
            }
        }
    }

    async fn fetch_report(&self) -> io::Result<Report> {
        let socket = UdpSocket::bind((self.gateway, 0)).await?;
        socket.connect((self.gateway, PORT)).await?;
        let mut question = Packet::new_query(1);
        let name = Name::new(STATUS).expect("a name");
        question.questions.push(Question::new(name, TYPE::TXT.into(), CLASS::CH.into(), false));
        socket.send(&question.build_bytes_vec().map_err(io::Error::other)?).await?;

        let mut answer = vec![0; 4096];
        let length = socket.recv(&mut answer).await?;
        let answer = Packet::parse(&answer[..length]).map_err(io::Error::other)?;
        match answer.answers.first().map(|record| &record.rdata) {
            Some(RData::TXT(text)) => {
                Ok(serde_json::from_str(&String::try_from(text.clone()).map_err(io::Error::other)?)?)
            }
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    pub fn stop(&self) {
        self.helper.iter().for_each(Helper::stop);
    }
}

fn no_nameserver_answers(report: &Report) -> String {
    let addresses: Vec<String> = report.servers.iter().map(|server| server.ip().to_string()).collect();
    let servers = addresses.join(", ");
    format!(
        "instances cannot resolve external names: no nameserver of this host answers \
         ({servers}); see /etc/resolv.conf, which is read again when it changes"
    )
}

impl Sockets {
    /// Copies the sockets of a running resolver, which has them as its standard input and output.
    fn of(pid: i32) -> io::Result<Self> {
        let pid = rustix::process::Pid::from_raw(pid).ok_or(io::ErrorKind::NotFound)?;
        let process = pidfd_open(pid, PidfdFlags::empty())?;
        let udp = pidfd_getfd(&process, libc::STDIN_FILENO, PidfdGetfdFlags::empty())?;
        let tcp = pidfd_getfd(&process, libc::STDOUT_FILENO, PidfdGetfdFlags::empty())?;
        Ok(Self { udp, tcp })
    }

    fn start_resolver(&self, helper: &Helper) -> io::Result<Process> {
        let udp = self.udp.try_clone()?;
        let tcp = self.tcp.try_clone()?;
        helper.start(udp.into(), tcp.into())
    }

    fn bind(gateway: Ipv4Addr) -> Result<Self, String> {
        let address = SocketAddr::from((gateway, PORT));
        Self::listen(address).map_err(|error| {
            let advice = match error.kind() {
                io::ErrorKind::AddrInUse => {
                    "; a nameserver on this host listens on all addresses: bind it to specific addresses \
                     (dnsmasq: bind-dynamic and except-interface=lo, unbound: interface, BIND: listen-on)"
                }
                _ => "",
            };
            format!("instances cannot resolve names: cannot listen on {address}: {error}{advice}")
        })
    }

    fn listen(address: SocketAddr) -> io::Result<Self> {
        let udp = bind_socket(address, Type::DGRAM, Protocol::UDP)?;
        let tcp = bind_socket(address, Type::STREAM, Protocol::TCP)?;
        tcp.listen(RESOLVER_BACKLOG)?;
        Ok(Self { udp: udp.into(), tcp: tcp.into() })
    }
}

fn bind_socket(address: SocketAddr, kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, kind, Some(protocol))?;
    // The host may have a resolver that listens on all addresses and allows others, as dnsmasq does.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}
