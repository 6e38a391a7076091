//! The firewall. Each test has its own network namespace: its thread is the host, and another namespace is a machine
//! in the network of the host. Forwarding is enabled on the host, as on a router.

use super::*;
use rustix::{
    net::sockopt::set_ipv6_freebind,
    thread::{CapabilitySet, LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe},
};
use std::{
    fs::File,
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, TcpListener, TcpStream, UdpSocket},
    os::fd::AsFd,
    process::{Child, Command, Stdio},
};

pub(super) const HOST: Ipv6Addr = Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, 1);
pub(super) const MACHINE: Ipv6Addr = Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, 2);
pub(super) const HOST_FOUR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
pub(super) const MACHINE_FOUR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
/// All machines on a link.
const ALL: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// A machine in the network of the host. Removed when dropped.
pub(super) struct Machine(Child);

impl Machine {
    /// Starts a process in a new network namespace.
    pub(super) async fn start() -> Self {
        let child = Command::new("unshare").args(["--net", "sleep", "1000"]).spawn().expect("util-linux");
        let machine = Self(child);
        let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net")).expect("a process");
        let pid = machine.pid().to_string();
        wait_until("it has a namespace", || namespace(&pid) != namespace("thread-self")).await;
        machine
    }

    pub(super) fn pid(&self) -> i32 {
        self.0.id() as i32
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) fn must(program: &str, line: &str) {
    let output = Command::new(program).args(line.split(' ')).output().expect("it is installed");
    assert!(output.status.success(), "{program} {line}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Moves this thread, and all processes it starts, to a new host with one neighbour.
pub(super) async fn own_network() -> Machine {
    // SAFETY: no file descriptors are unshared.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.expect("tests run as root");
    must("ip", "link set lo up");
    std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1").expect("a setting of this namespace");
    let machine = Machine::start().await;
    let pid = machine.pid();
    must("ip", &format!("link add lan type veth peer name far netns {pid}"));
    must("ip", &format!("address add {HOST}/64 dev lan nodad"));
    must("ip", &format!("address add {HOST_FOUR}/24 dev lan"));
    must("ip", "link set lan up");
    within(pid, || {
        must("ip", "link set lo up");
        must("ip", &format!("address add {MACHINE}/64 dev far nodad"));
        must("ip", &format!("address add {MACHINE_FOUR}/24 dev far"));
        must("ip", "link set far up");
        must("ip", &format!("route add fd00::/64 via {HOST}"));
    });
    machine
}

/// Runs a function in the network namespace of a process.
pub(super) fn within<T: Send>(pid: i32, act: impl FnOnce() -> T + Send) -> T {
    let in_namespace = move || {
        let namespace = File::open(format!("/proc/{pid}/ns/net")).expect("it runs");
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).expect("setns");
        act()
    };
    std::thread::scope(|scope| scope.spawn(in_namespace).join().expect("it does not panic"))
}

fn connects(pid: i32, to: SocketAddr) -> bool {
    within(pid, move || TcpStream::connect_timeout(&to, Duration::from_secs(3)).is_ok())
}

/// The index of an instance's interface, which link-local addresses need.
fn eth0(pid: i32) -> u32 {
    let index = || {
        let socket = UdpSocket::bind("[::]:0").expect("a socket");
        rustix::net::netdevice::name_to_index(&socket, "eth0").expect("it is connected")
    };
    within(pid, index)
}

/// Two instances of different apps, and the machine next to their host.
#[derive(Clone)]
struct TestNetwork {
    red: (i32, Ipv6Addr),
    blue: (i32, Ipv6Addr),
    machine: i32,
}

impl TestNetwork {
    /// The connections that are possible but must not be.
    async fn open(&self) -> Vec<&'static str> {
        let own = self.clone();
        tokio::task::spawn_blocking(move || own.try_all()).await.expect("it does not panic")
    }

    fn try_all(&self) -> Vec<&'static str> {
        let listener = TcpListener::bind("[::]:0").expect("a service of the host");
        let port = listener.local_addr().expect("bound").port();
        let red = self.red;
        let blue = self.blue;
        let gateway = SocketAddrV6::new("fe80::1".parse().expect("an address"), port, 0, eth0(red.0));
        let ways = [
            ("instance to instance", red.0, SocketAddr::from((blue.1, 8080))),
            ("instance to its host", red.0, (HOST, port).into()),
            ("instance to the link-local address of its host", red.0, gateway.into()),
            ("network to instance", self.machine, (blue.1, 8080).into()),
        ];
        let mut open: Vec<&str> = std::thread::scope(|scope| {
            let tries = ways.map(|(way, pid, to)| (way, scope.spawn(move || connects(pid, to))));
            tries
                .into_iter()
                .filter_map(|(way, tried)| tried.join().expect("no panic").then_some(way))
                .collect()
        });
        open.extend(self.datagrams());
        open
    }

    /// UDP services: one packet is enough, with any source address.
    fn datagrams(&self) -> Vec<&'static str> {
        let service = UdpSocket::bind("[::]:0").expect("a service of the host");
        service.set_read_timeout(Some(Duration::from_millis(300))).expect("set");
        let port = service.local_addr().expect("bound").port();
        let other = self.blue.1;
        let link = eth0(self.red.0);
        within(self.red.0, move || {
            let socket = UdpSocket::bind("[::]:0").expect("a socket");
            let all_nodes = SocketAddrV6::new(ALL, port, 0, link);
            // A refusal is reported by this call or the next one.
            let _ = socket.send_to(b"datagram to its host", (HOST, port));
            let _ = socket.send_to(b"datagram to all on its link", all_nodes);
            let spoofed =
                rustix::net::socket(rustix::net::AddressFamily::INET6, rustix::net::SocketType::DGRAM, None)
                    .expect("a socket");
            set_ipv6_freebind(&spoofed, true).expect("this needs no privilege");
            rustix::net::bind(&spoofed, &SocketAddrV6::new(other, 0, 0, 0)).expect("nor this");
            let _ = UdpSocket::from(spoofed).send_to(b"datagram in the name of another", (HOST, port));
        });
        let known =
            ["datagram to its host", "datagram to all on its link", "datagram in the name of another"];
        let mut buffer = [0; 64];
        let mut open = Vec::new();
        while let Ok((length, _)) = service.recv_from(&mut buffer) {
            open.extend(known.iter().find(|text| text.as_bytes() == &buffer[..length]));
        }
        open
    }
}

/// Two instances that are ready, so the host can connect to them.
async fn two(host: &mut Host, machine: &Machine) -> (TestNetwork, [Instance; 2]) {
    let all = [web_in(1), web_in(2)];
    host.start_instances(&all.each_ref()).await;
    let [red, blue] = all.each_ref().map(|app| (host.pid(app.id), app.spec.address));
    (TestNetwork { red, blue, machine: machine.pid() }, all)
}

fn tables() -> String {
    let listed = Command::new("nft").args(["list", "tables"]).output().expect("nft is installed");
    String::from_utf8(listed.stdout).expect("text")
}

#[tokio::test]
async fn fm_h3_isolation_survives_agent_crash_and_rule_flush() {
    let machine = own_network().await;
    let mut host = Host::new();
    let (network, all) = two(&mut host, &machine).await;
    assert_eq!(network.open().await, [""; 0]);
    assert!(host.metrics().await.contains("holdfast_agent_firewalled 1\n"));
    host.kill_agent().await;
    assert_eq!(network.open().await, [""; 0], "isolated without an agent");

    // As after a version without a firewall. All connections are possible, so the checks above were valid.
    must("nft", "flush ruleset");
    for app in &all {
        must("ip", &format!("link set {} group default", holdfast_agent_network::veth::host_end(app.id)));
    }
    assert_eq!(network.open().await.len(), 7);
    host.start_agent().await;
    assert_eq!(network.open().await, [""; 0], "closed before anything else is done");
    let pids: Vec<i32> = all.iter().map(|app| host.pid(app.id)).collect();
    assert_eq!(pids, [network.red.0, network.blue.0], "none was started anew");

    let table = host.paths().name;
    for removal in ["flush ruleset".to_owned(), format!("flush chain inet {table} past_host")] {
        must("nft", &removal);
        let start = Instant::now();
        while !network.open().await.is_empty() {
            assert!(start.elapsed() < Duration::from_secs(5), "open after: nft {removal}");
        }
    }
    for app in &all {
        assert!(fetch(app, "/").await.expect("its host reaches it").contains("hello"));
    }
}

/// Both ends of a TCP connection.
struct Connection {
    client: TcpStream,
    server: TcpStream,
}

impl Connection {
    /// Connects from the network namespace of one process to an address in that of another.
    fn open(client: i32, server: i32, address: impl Into<IpAddr>) -> Self {
        let address = SocketAddr::new(address.into(), 0);
        let listener = within(server, move || TcpListener::bind(address).expect("its own address"));
        let address = listener.local_addr().expect("bound");

        let client = within(client, move || TcpStream::connect_timeout(&address, ARRIVAL_TIMEOUT));
        let client = client.expect("the way is open");
        let (server, _) = listener.accept().expect("a connection");
        client.set_nodelay(true).expect("set");
        server.set_nodelay(true).expect("set");
        Self { client, server }
    }

    /// Sends more than a window in each direction.
    fn assert_works(&self, what: &str) {
        for _ in 0..32 {
            assert!(arrives(&self.client, &self.server, ARRIVAL_TIMEOUT), "{what}: to the server");
            assert!(arrives(&self.server, &self.client, ARRIVAL_TIMEOUT), "{what}: to the client");
        }
    }
}

/// How long a test waits for data that must arrive, and for data that must not.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(5);
const SILENCE: Duration = Duration::from_millis(100);

fn arrives(mut from: &TcpStream, mut to: &TcpStream, timeout: Duration) -> bool {
    let mut data = [0; 8192];
    to.set_read_timeout(Some(timeout)).expect("set");
    from.write_all(&data).is_ok() && to.read_exact(&mut data).is_ok()
}

/// A connection of each forbidden kind, by its name. `own`: the id of a thread of the host.
fn open_forbidden(network: &TestNetwork, own: i32) -> [(&'static str, Connection); 4] {
    let (red, _) = network.red;
    let (blue, blue_address) = network.blue;
    [
        ("instance to its host", Connection::open(red, own, HOST)),
        ("instance to its host in IPv4", Connection::open(red, own, HOST_FOUR)),
        ("instance to instance", Connection::open(red, blue, blue_address)),
        ("network to instance", Connection::open(network.machine, blue, blue_address)),
    ]
}

#[tokio::test]
async fn fm_h3_connections_from_a_gap_end_when_the_rules_return() {
    let machine = own_network().await;
    let mut host = Host::new();
    let (network, _) = two(&mut host, &machine).await;
    let own = rustix::thread::gettid().as_raw_nonzero().get();
    let (red, red_address) = network.red;

    let from_host = Connection::open(own, red, red_address);
    let masqueraded = Connection::open(red, network.machine, MACHINE_FOUR);
    host.kill_agent().await;

    // Without any rules, the kernel tracks nothing.
    must("nft", "flush ruleset");
    from_host.assert_works("during the gap");
    let mut server_first = Vec::from(open_forbidden(&network, own));
    let mut client_first = Vec::from(open_forbidden(&network, own));
    let reversed = open_forbidden(&network, own);

    // Another firewall makes the kernel track connections again. It takes the first sender for the client.
    must("nft", "add table inet other ; add chain inet other c ; add rule inet other c ct state new");
    for (way, connection) in &reversed {
        assert!(arrives(&connection.server, &connection.client, ARRIVAL_TIMEOUT), "{way}");
    }
    client_first.extend(reversed);
    client_first.extend(open_forbidden(&network, own));
    server_first.extend(open_forbidden(&network, own));

    // These have no label, like the connections that an earlier version has admitted.
    let unlabelled = Connection::open(own, red, red_address);

    host.start_agent().await;
    for (way, Connection { client, server }) in &server_first {
        assert!(!arrives(server, client, SILENCE), "{way}: the server is heard");
    }
    for (way, Connection { client, server }) in &client_first {
        assert!(!arrives(client, server, SILENCE), "{way}: the client is heard");
    }

    from_host.assert_works("from the host");
    masqueraded.assert_works("masqueraded");
    unlabelled.assert_works("without a label");
}

#[tokio::test]
async fn the_firewall_table_is_removed_with_the_last_instance() {
    let machine = own_network().await;
    let mut host = Host::new();
    let mut other = Host::new();
    other.start_agent().await;
    let (network, _) = two(&mut host, &machine).await;
    let own = host.paths().name;
    let others = other.paths().name;
    assert!(tables().contains(&own) && tables().contains(&others), "{}", tables());
    other.stop_agent().await;
    host.stop_agent().await;
    assert!(tables().contains(&own) && !tables().contains(&others), "{}", tables());
    assert_eq!(network.open().await, [""; 0]);
}

#[tokio::test]
async fn host_service_is_allowed_by_address_and_port() {
    let machine = own_network().await;
    let [service, other] = [(); 2].map(|()| TcpListener::bind((HOST, 0)).expect("a service of the host"));
    let [service, other] = [&service, &other].map(|one| one.local_addr().expect("bound"));
    let mut host = Host::new();
    host.services = vec![service];
    let (network, _) = two(&mut host, &machine).await;
    assert!(connects(network.red.0, service) && !connects(network.red.0, other));
    assert_eq!(network.open().await, [""; 0]);
}

#[tokio::test]
async fn remote_edges_are_allowed_by_address() {
    let machine = own_network().await;
    let mut host = Host::new();
    host.edges = vec![MACHINE];
    let (network, _) = two(&mut host, &machine).await;
    assert_eq!(network.open().await, ["network to instance"]);
    let beside: Ipv6Addr = "fd99::3".parse().expect("an address");
    within(network.machine, move || {
        must("ip", &format!("address del {MACHINE}/64 dev far"));
        must("ip", &format!("address add {beside}/64 dev far nodad"));
        must("ip", &format!("route replace fd00::/64 via {HOST}"));
    });
    assert_eq!(network.open().await, [""; 0]);
}

#[tokio::test]
async fn fm_h3_firewall_failure_blocks_only_new_instances() {
    let _machine = own_network().await;
    let mut host = Host::new();
    let app = web();
    let other = web();
    host.start_instances(&[&app]).await;
    host.kill_agent().await;

    // The kernel lets no other program change a table that has an owner, until the owner ends.
    let table = host.paths().name;
    must("nft", &format!("delete table inet {table}"));
    let mut owner = Command::new("nft").arg("-i").stdin(Stdio::piped()).spawn().expect("nft is installed");
    let mut stdin = owner.stdin.take().expect("a pipe");
    writeln!(stdin, "add table inet {table} {{ flags owner; }}").expect("written");
    wait_until("the table has an owner", || tables().contains(&table)).await;
    host.start_agent().await;
    assert!(host.metrics().await.contains("holdfast_agent_firewalled 0\n"));
    host.control.declare(&[&app, &other]);
    let waiting = |change: &Change| matches!(change, Change::Waiting { .. });
    let change = host.control.wait_for(other.id, "waiting", waiting).await;
    assert!(
        matches!(&change, Change::Waiting { reason: Reason::NetworkFailed, detail }
            if detail.contains("firewall") && detail.contains("not permitted")),
        "{change:?}"
    );
    assert!(!holdfast_agent_network::veth::exists(&holdfast_agent_network::veth::host_end(other.id)));
    assert!(fetch(&app, "/").await.is_ok(), "running instances are unaffected");

    drop(stdin);
    owner.wait().expect("it ends");
    host.control.wait_ready(other.id).await;
    assert!(host.metrics().await.contains("holdfast_agent_firewalled 1\n"));
}

#[test]
fn missing_nftables_support_is_reported_before_any_change() {
    // As in a container without this capability. This applies to the thread and the processes it starts.
    rustix::thread::remove_capability_from_bounding_set(CapabilitySet::NET_ADMIN).expect("tests run as root");
    let refused = holdfast_agent_host::preflight::preflight(Path::new("/nowhere"))
        .expect_err("nft may not look at its tables");
    assert!(matches!(refused, crate::PreflightError::NoFirewall { .. }), "{refused}");
    assert!(refused.to_string().contains("CAP_NET_ADMIN"), "{refused}");
}
