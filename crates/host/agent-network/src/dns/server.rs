//! The process of the resolver: `holdfast resolver DIRECTORY`. Standard input and output are its sockets.

use super::{
    RESOLVER_UPSTREAM_TIMEOUT,
    host_lookup::{self, Hosts, ResolvConf, Upstream},
    host_names::{HostNames, Presence},
    nameservers::{self, NoAnswer, Protocol},
    query_and_answer::Question,
    table::{Entry, Lookup, Table},
};
use holdfast_agent_host::{
    helper,
    tenant::{Slot, Tenant, TenantPool},
};
use holdfast_types::DurationMs;
use parking_lot::Mutex;
use rustix::fs::Stat;
use serde::{Deserialize, Serialize};
use simple_dns::RCODE;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{net::TcpStream, time::timeout};

/// Forwarded queries and connections of all instances at a host's resolver. Each has one socket.
const RESOLVER_QUERIES_MAX: usize = 2048;
/// Open files of a resolver besides those.
const RESOLVER_OWN_FILES: usize = 256;
/// How long a connection to a resolver may be silent.
const RESOLVER_IDLE: DurationMs = DurationMs::from_secs(10);
/// How long a query for another app's name waits for the nameservers, if an earlier answer of theirs is remembered.
const RECHECK_WAIT: Duration = Duration::from_millis(100);
/// The name of this host.
const HOST_NAME: &str = "/proc/sys/kernel/hostname";
/// The file with the instances, written by the agent.
pub(super) const TABLE: &str = "table.json";

/// The status of the resolver, for its agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Queries of instances.
    pub queries: u64,
    /// Queries that no nameserver of the host has answered.
    pub silent: u64,
    /// Queries over a share.
    pub refused: u64,
    /// The environment, app or org that was refused last, since the previous report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub over_share: Option<String>,
    /// The nameservers of the host.
    pub servers: Vec<SocketAddr>,
}

/// Answers queries until it is stopped or its directory is deleted.
///
/// # Errors
/// The sockets or the directory cannot be used.
pub fn run(directory: &Path) -> io::Result<()> {
    let runtime = helper::enter(directory)?;
    let udp = io::stdin().as_fd().try_clone_to_owned()?;
    let tcp = io::stdout().as_fd().try_clone_to_owned()?;
    holdfast_os::block_on(&runtime, async {
        let server = Arc::new(Server::new(udp, tcp, TABLE.into(), "/etc/resolv.conf".into())?);
        tokio::select! {
            stop = helper::stop_requested() => stop?,
            () = Arc::clone(&server).serve() => {}
        }
        // This server's successor takes new questions. Those in progress are still answered.
        let finished = async {
            while server.slots.used() > 0 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let _ = timeout(Duration::from(RESOLVER_UPSTREAM_TIMEOUT) * 5, finished).await;
        Ok(())
    })
}

/// A file that is read again when it has changed. If that fails, the previous content stays.
struct WatchedFile<T> {
    path: PathBuf,
    /// Identifies the content that was read.
    version: Option<FileVersion>,
    content: Arc<T>,
    parse: fn(&str) -> Option<T>,
}

impl<T> WatchedFile<T> {
    fn new(path: PathBuf, default: T, parse: fn(&str) -> Option<T>) -> Self {
        Self { path, version: None, content: Arc::new(default), parse }
    }

    fn read(&mut self) -> Arc<T> {
        let version = rustix::fs::stat(&self.path).ok().map(FileVersion::of);
        if version != self.version
            && let Ok(bytes) = std::fs::read(&self.path)
            && let Some(new) = (self.parse)(&String::from_utf8_lossy(&bytes))
        {
            self.content = Arc::new(new);
            self.version = version;
        }
        Arc::clone(&self.content)
    }
}

struct Files {
    table: WatchedFile<Table>,
    hosts: WatchedFile<Hosts>,
    resolv_conf: WatchedFile<ResolvConf>,
}

/// The resolver.
pub(super) struct Server {
    udp: tokio::net::UdpSocket,
    tcp: tokio::net::TcpListener,
    /// The address of the resolver.
    own_address: IpAddr,
    files: Mutex<Files>,
    preferred: nameservers::Preferred,
    host_names: HostNames,
    /// Rotates the addresses in answers.
    rotation: AtomicUsize,
    pub(super) slots: TenantPool,
    /// See [`Report::over_share`].
    over_share: Mutex<Option<String>>,
    queries: AtomicU64,
    silent: AtomicU64,
    refused: AtomicU64,
}

impl Server {
    /// Creates a resolver on these sockets. It reads `table`, `resolv_conf`, and the file `hosts` beside `resolv_conf`.
    pub(super) fn new(udp: OwnedFd, tcp: OwnedFd, table: PathBuf, resolv_conf: PathBuf) -> io::Result<Self> {
        let udp = UdpSocket::from(udp);
        let tcp = TcpListener::from(tcp);
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;

        let files = Files {
            table: WatchedFile::new(table, Table::default(), |text| serde_json::from_str(text).ok()),
            hosts: WatchedFile::new(resolv_conf.with_file_name("hosts"), Hosts::new(), |text| {
                Some(host_lookup::hosts(text))
            }),
            resolv_conf: WatchedFile::new(resolv_conf, ResolvConf::parse("", ""), |text| {
                Some(ResolvConf::parse(text, &std::fs::read_to_string(HOST_NAME).unwrap_or_default()))
            }),
        };

        // Each forwarded query needs a socket, so the limit on open files also limits the concurrent queries.
        let open_files = holdfast_os::open_files(RESOLVER_QUERIES_MAX + RESOLVER_OWN_FILES);
        let slots = open_files.saturating_sub(RESOLVER_OWN_FILES).clamp(1, RESOLVER_QUERIES_MAX);

        Ok(Self {
            own_address: udp.local_addr()?.ip(),
            udp: tokio::net::UdpSocket::from_std(udp)?,
            tcp: tokio::net::TcpListener::from_std(tcp)?,
            files: Mutex::new(files),
            preferred: nameservers::Preferred::default(),
            host_names: HostNames::default(),
            rotation: AtomicUsize::new(0),
            slots: TenantPool::new("DNS queries", slots),
            over_share: Mutex::default(),
            queries: AtomicU64::new(0),
            silent: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        })
    }

    /// Answers queries until dropped.
    pub(super) async fn serve(self: Arc<Self>) {
        tokio::join!(Arc::clone(&self).serve_udp(), self.serve_tcp());
    }

    async fn serve_udp(self: Arc<Self>) {
        let mut bytes = vec![0; 4096];
        loop {
            // An error means that an earlier answer could not be delivered.
            let Ok((length, from)) = self.udp.recv_from(&mut bytes).await else { continue };
            let own = Arc::clone(&self);
            let question = bytes[..length].to_vec();
            tokio::spawn(async move {
                if let Some(answer) = own.answer(from.ip(), &question, Protocol::Udp).await {
                    let _ = own.udp.send_to(&answer, from).await;
                }
            });
        }
    }

    async fn serve_tcp(self: Arc<Self>) {
        loop {
            let Ok((stream, from)) = self.tcp.accept().await else {
                // Probably too many files are open.
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let own = Arc::clone(&self);
            tokio::spawn(async move {
                let _ = own.serve_connection(stream, from.ip()).await;
            });
        }
    }

    /// Answers all queries of a connection: the C library sends those for both address families on the same one.
    async fn serve_connection(self: &Arc<Self>, mut stream: TcpStream, from: IpAddr) -> io::Result<()> {
        let table = self.files.lock().table.read();
        let tenant = table.instance_at(from).map_or_else(|| Tenant::unknown(from), Entry::tenant);
        drop(table);
        let Some(_slot) = self.admit(&tenant) else { return Ok(()) };
        let idle = Duration::from(RESOLVER_IDLE);
        while let Ok(question) = timeout(idle, nameservers::read(&mut stream)).await {
            let Some(answer) = self.answer(from, &question?, Protocol::Tcp).await else { break };
            timeout(idle, nameservers::write(&mut stream, &answer)).await??;
        }
        Ok(())
    }

    fn admit(&self, tenant: &Tenant) -> Option<Slot> {
        let over = match self.slots.try_take_nested(tenant.holders()) {
            Ok(slot) => return Some(slot),
            Err(over) => over,
        };
        self.refused.fetch_add(1, Ordering::Relaxed);
        *self.over_share.lock() = Some(over.holder);
        None
    }

    /// Answers one query: from the client's environment, from another app, or by asking the host's nameservers.
    /// Returns `None` if the message is not a query.
    async fn answer(self: &Arc<Self>, from: IpAddr, bytes: &[u8], protocol: Protocol) -> Option<Vec<u8>> {
        let question = match Question::parse(bytes) {
            Ok(question) => question,
            Err(error_response) => return error_response,
        };

        let table;
        let conf;
        {
            let mut files = self.files.lock();
            table = files.table.read();
            conf = files.resolv_conf.read();
        }

        // Only instances may query names. The agent, which sends from the resolver's address, may query the status.
        let Some(client) = table.instance_at(from) else {
            let is_from_agent = from == self.own_address;
            if is_from_agent && question.is_status() {
                return Some(question.answer_text(&self.report(&conf.servers)));
            }
            return Some(question.refuse(RCODE::Refused));
        };
        self.queries.fetch_add(1, Ordering::Relaxed);

        if let Some(answer) = self.own_answer(&table, client, &question) {
            return Some(answer);
        }

        if client.is_internal {
            let lookup = table.find_in_other_app(client, &question.name()).unwrap_or(Lookup::Nothing);
            return Some(question.answer(lookup, self.rotation.fetch_add(1, Ordering::Relaxed)));
        }

        // Answer with another app's address only if the host's nameservers do not know the name. Otherwise a tenant
        // could take over a real name by giving it to an app.
        if let Some(lookup) = table.find_in_other_app(client, &question.name())
            && self.presence_on_host(client, &question, &conf).await == Some(Presence::Absent)
        {
            return Some(question.answer(lookup, self.rotation.fetch_add(1, Ordering::Relaxed)));
        }

        // Forward the query to the host's nameservers, within the tenant's share of concurrent queries.
        let Some(_slot) = self.admit(&client.tenant()) else {
            return Some(question.refuse(RCODE::ServerFailure));
        };
        let servers = self.nameservers(&conf);
        let upstream = Upstream { servers: &servers, preferred: &self.preferred, protocol };
        let answer = match upstream.lookup(&conf, &question, bytes).await {
            Ok(answer) if protocol == Protocol::Udp => question.fit(answer),
            Ok(answer) => answer,
            Err(NoAnswer) => {
                self.silent.fetch_add(1, Ordering::Relaxed);
                question.refuse(RCODE::ServerFailure)
            }
        };
        Some(answer)
    }

    /// The nameservers to ask. The host may use this resolver too, which must not query itself.
    fn nameservers(&self, conf: &ResolvConf) -> Vec<SocketAddr> {
        conf.servers.iter().copied().filter(|server| server.ip() != self.own_address).collect()
    }

    /// Finds out whether the host's nameservers know the name in `question`. Results are cached.
    ///
    /// Returns `None` if that cannot be determined, for example because the client has used up its share of queries.
    async fn presence_on_host(
        self: &Arc<Self>,
        client: &Entry,
        question: &Question<'_>,
        conf: &ResolvConf,
    ) -> Option<Presence> {
        let name = question.name();
        let cached = self.host_names.recall(&name);
        if let Some(cached) = cached
            && !cached.needs_recheck
        {
            return Some(cached.presence);
        }
        let previous = cached.map(|cached| cached.presence);

        // Ask the nameservers in a separate task, which caches the result even if this query stops waiting for it.
        let queries = conf.presence_queries(question)?;
        let Some(slot) = self.admit(&client.tenant()) else { return previous };
        let servers = self.nameservers(conf);
        let resolver = Arc::clone(self);
        let check = tokio::spawn(async move {
            let upstream =
                Upstream { servers: &servers, preferred: &resolver.preferred, protocol: Protocol::Udp };
            let answer = upstream.presence(&queries).await;
            drop(slot);
            resolver.host_names.record(name, answer)
        });

        // Without a cached result we must wait. With one, we wait only briefly and then fall back to it.
        if previous.is_none() {
            return check.await.ok();
        }
        match timeout(RECHECK_WAIT, check).await {
            Ok(Ok(presence)) => Some(presence),
            _ => previous,
        }
    }

    /// The answer from the client's own environment or the `hosts` file; `None` if neither has the name.
    fn own_answer(&self, table: &Table, client: &Entry, question: &Question<'_>) -> Option<Vec<u8>> {
        if let Some(address) = question.address() {
            let name = table.name_of(client, address);
            if name.is_none() && !is_local(address, self.own_address) {
                return None;
            }
            return Some(question.answer_name(name.as_deref()));
        }

        let name = question.name();
        match table.find(client, &name) {
            Lookup::Foreign => {
                let hosts = self.files.lock().hosts.read();
                match hosts.get(&name) {
                    Some(addresses) if question.address_type().is_some() => {
                        Some(question.answer(Lookup::Addresses(addresses.clone()), 0))
                    }
                    _ => None,
                }
            }
            lookup => Some(question.answer(lookup, self.rotation.fetch_add(1, Ordering::Relaxed))),
        }
    }

    pub(super) fn report(&self, servers: &[SocketAddr]) -> String {
        let report = Report {
            queries: self.queries.load(Ordering::Relaxed),
            silent: self.silent.load(Ordering::Relaxed),
            refused: self.refused.load(Ordering::Relaxed),
            over_share: self.over_share.lock().take(),
            servers: servers.to_vec(),
        };
        serde_json::to_string(&report).unwrap_or_default()
    }
}

/// Whether no other server can know the name of an address. Databases look up the address of each client and wait for the
/// answer, also for edges, which connect from the host's own addresses.
fn is_local(address: IpAddr, own: IpAddr) -> bool {
    match address {
        // The address before the gateway is that of translated IPv6 clients.
        IpAddr::V4(address) => {
            [0, 1].iter().any(|step| own == Ipv4Addr::from_bits(address.to_bits().wrapping_add(*step)))
        }
        IpAddr::V6(address) => address.is_unicast_link_local() || address.is_unique_local(),
    }
}

/// What changes when a file is written or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    modified_secs: i64,
    modified_nanos: u64,
    bytes: i64,
}

impl FileVersion {
    fn of(stat: Stat) -> Self {
        Self {
            inode: stat.st_ino,
            modified_secs: stat.st_mtime,
            modified_nanos: stat.st_mtime_nsec,
            bytes: stat.st_size,
        }
    }
}
