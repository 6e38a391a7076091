//! Which addresses instances can connect to. Hosts are as in `firewall.rs`, but forwarding is disabled until the agent
//! enables it.

use super::{
    firewall::{HOST, HOST_FOUR, MACHINE, MACHINE_FOUR, Machine, must, own_network, within},
    *,
};
use crate::OutboundStatus;
use holdfast_agent_network::veth::Endpoint;
use holdfast_types::network::HostGroup;
use std::{
    io::{Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::fd::AsRawFd,
};

const FOUR: &str = "/proc/sys/net/ipv4/ip_forward";
const SIX: &str = "/proc/sys/net/ipv6/conf/all/forwarding";
/// The metadata service of clouds, which returns the credentials of a host.
const CLOUD: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);

/// Returns to each client its address, in the network namespace of this thread.
fn serve_peer_address(port: u16) -> SocketAddr {
    let listener = TcpListener::bind(("::", port)).expect("a free port");
    let address = listener.local_addr().expect("bound");
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            let from = stream.peer_addr().expect("connected").ip().to_canonical();
            let _ = write!(stream, "{from}");
        }
    });
    address
}

fn mark(listener: &TcpListener, mark: u32) {
    let level = libc::SOL_SOCKET;
    let option = libc::SO_MARK;
    let size = size_of::<u32>() as u32;
    // SAFETY: the socket is open, and the option is read from a number of this size.
    let set =
        unsafe { libc::setsockopt(listener.as_raw_fd(), level, option, (&raw const mark).cast(), size) };
    assert_eq!(set, 0, "{}", std::io::Error::last_os_error());
}

/// The address that a server sees when a process connects, or the error. The agent of the test continues meanwhile.
async fn arrives(pid: i32, to: impl Into<SocketAddr>) -> Result<String, String> {
    let to = to.into();
    let connect = move || -> std::io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&to, Duration::from_secs(2))?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        Ok(text)
    };
    let tried = tokio::task::spawn_blocking(move || within(pid, connect));
    tried.await.expect("it does not panic").map_err(|error| error.to_string())
}

async fn connects(pid: i32, to: impl Into<SocketAddr>) -> bool {
    let to = to.into();
    let connect = move || TcpStream::connect_timeout(&to, Duration::from_secs(2)).is_ok();
    tokio::task::spawn_blocking(move || within(pid, connect)).await.expect("it does not panic")
}

/// The number of addresses on which a process can connect to the web server of an instance.
async fn reached(pid: i32, addresses: &[IpAddr]) -> usize {
    let mut count = 0;
    for address in addresses {
        count += usize::from(connects(pid, (*address, 8080)).await);
    }
    count
}

struct Running {
    app: Instance,
    pid: i32,
    addresses: [IpAddr; 2],
}

fn endpoint(host: &Host, id: InstanceId) -> Endpoint {
    let text = std::fs::read(&host.paths().instance(id).endpoint).expect("it is connected");
    serde_json::from_slice(&text).expect("an endpoint")
}

/// Runs one instance in each of these environments.
async fn run_in<const N: usize>(host: &mut Host, envs: [u128; N]) -> [Running; N] {
    let all = envs.map(web_in);
    host.start_instances(&all.each_ref()).await;
    all.map(|app| {
        let addresses = [IpAddr::from(app.spec.address), endpoint(host, app.id).address.into()];
        Running { pid: host.pid(app.id), app, addresses }
    })
}

/// A host without forwarding, and services on the machine next to it: one returns client addresses, one is a cloud's.
async fn host_of_a_cloud() -> (Machine, u16) {
    let machine = own_network().await;
    std::fs::write(SIX, "0").expect("a setting of this namespace");
    std::fs::write(FOUR, "0").expect("a setting of this namespace");
    must("ip", &format!("route add {CLOUD} via {MACHINE_FOUR}"));
    let port = within(machine.pid(), || {
        must("ip", &format!("address add {CLOUD}/32 dev lo"));
        // The metadata service, and a control plane.
        for port in [80, 7070] {
            serve_peer_address(port);
        }
        serve_peer_address(0).port()
    });
    (machine, port)
}

#[tokio::test]
async fn instances_reach_only_their_environment_and_the_internet() {
    let (machine, port) = host_of_a_cloud().await;
    let mut host = Host::new();
    host.range = Some("192.0.2.0/24".parse().expect("a network"));
    let refused = host.make().await.err().expect("the host is in that network").to_string();
    assert!(refused.contains("192.0.2.0/24 on lan") && refused.contains("--instance-range 10."), "{refused}");
    host.range = Some("10.77.0.0/24".parse().expect("a network"));
    host.services = vec![(CLOUD, port).into()];
    let control = Arc::get_mut(&mut host.control).expect("no agent has it");
    control.servers = vec![format!("https://{MACHINE_FOUR}:7070#ab")];
    let [red, sister, blue] = run_in(&mut host, [1, 1, 2]).await;
    let gateway = Ipv4Addr::new(10, 77, 0, 1);

    assert_eq!(arrives(red.pid, (MACHINE_FOUR, port)).await, Ok(HOST_FOUR.to_string()));
    assert_eq!(arrives(red.pid, (MACHINE, port)).await, Ok(HOST.to_string()));
    let nowhere = arrives(red.pid, ("2001:db8::1".parse::<IpAddr>().expect("an address"), port)).await;
    assert!(
        nowhere.as_ref().is_err_and(|error| error.contains("unreachable")),
        "{nowhere:?}: no time is lost"
    );

    assert_eq!(reached(red.pid, &sister.addresses).await, 2);
    assert_eq!(reached(red.pid, &blue.addresses).await, 0);
    let service = serve_peer_address(0).port();
    for own in [gateway.into(), HOST_FOUR.into(), IpAddr::from(HOST)] {
        assert!(!connects(red.pid, (own, service)).await, "a service of its host at {own}");
    }
    let edge = TcpListener::bind((HOST_FOUR, 0)).expect("a free port");
    let edge_port = edge.local_addr().expect("bound").port();
    assert!(!connects(red.pid, (HOST_FOUR, edge_port)).await);
    mark(&edge, holdfast_types::limits::EDGE_MARK);
    assert!(connects(red.pid, (HOST_FOUR, edge_port)).await, "routes lead to other apps, by this way too");
    serve_peer_address(53);
    assert_eq!(arrives(red.pid, (gateway, 53)).await, Ok(red.addresses[1].to_string()), "its resolver");
    assert!(!connects(red.pid, (CLOUD, 80)).await, "credentials of its host");
    assert!(!connects(red.pid, (MACHINE_FOUR, 7070)).await, "the control plane");
    assert!(connects(red.pid, (CLOUD, port)).await, "this one was opened");

    let all = [&red.app, &sister.app, &blue.app];
    host.control.declare_with(&all, [(blue.app.spec.env_id, [red.app.spec.env_id].into())].into());
    eventually!("it is let in", reached(red.pid, &blue.addresses).await == 2);
    assert_eq!(reached(blue.pid, &red.addresses).await, 0, "the other way was not granted");
    host.control.declare(&all);
    eventually!("it is closed again", reached(red.pid, &blue.addresses).await == 0);
    drop(machine);
}

#[tokio::test]
async fn other_hosts_are_closed_and_refusals_are_reported() {
    let (machine, port) = host_of_a_cloud().await;
    let [routed, opened] = [(); 2].map(|()| within(machine.pid(), || serve_peer_address(0).port()));
    let mut host = Host::new();
    host.services = vec![(MACHINE_FOUR, opened).into()];
    let [red] = run_in(&mut host, [1]).await;
    assert!(connects(red.pid, (MACHINE_FOUR, port)).await, "it is no host yet");
    within(red.pid, || UdpSocket::bind("0.0.0.0:0")?.send_to(b"hello", "224.0.0.1:5355")).expect("sent");

    let addresses = [IpAddr::from(MACHINE_FOUR), IpAddr::from(MACHINE)];
    let mut plan = host.control.plan.borrow().clone().expect("a plan");
    plan.generation = Generation::new(host.control.generation() + 1);
    plan.remote.hosts = vec![HostGroup { addresses: addresses.into(), ports: [routed].into() }];
    host.control.plan.send_replace(Some(plan));
    eventually!("it is closed", !connects(red.pid, (MACHINE_FOUR, port)).await);
    assert!(!connects(red.pid, (MACHINE, port)).await);
    for address in addresses {
        assert!(connects(red.pid, (address, routed)).await, "a route at {address}");
    }
    assert!(connects(red.pid, (MACHINE_FOUR, opened)).await && !connects(red.pid, (MACHINE, opened)).await);

    let setting = format!("--allow-service {MACHINE_FOUR}:{port}");
    let is_reported = |lease: &Lease| {
        lease.notes.get(&red.app.id).is_some_and(|notes| {
            notes.iter().any(|note| note.text.ends_with(&setting) && !note.text.contains("224.0.0.1"))
        })
    };
    // The agent lists its table when something is removed from any table.
    must("nft", "add table inet other; delete table inet other");
    host.control.wait_lease("the refusal is reported, and the multicast is not", is_reported).await;
}

#[tokio::test]
async fn environment_over_its_conntrack_share_is_refused_alone() {
    let (_machine, port) = host_of_a_cloud().await;
    let mut host = Host::new();
    let [red, blue] = run_in(&mut host, [1, 2]).await;
    host.kill_agent().await;
    // The size of the table is a setting of the whole machine, so load the rules for a small one, without their rate.
    let table = host.paths().name;
    let file = host.data().join("shares.nft");
    let rules = holdfast_agent_network::firewall::conntrack_shares::rules(4096)
        .replace("256/second", "100000000/second");
    let clear = ["chain inet {} share_iif", "chain inet {} share_oif", "set inet {} total"];
    let clear = clear.map(|what| format!("flush {}\n", what.replace("{}", &table))).concat();
    std::fs::write(&file, format!("{clear}table inet {table} {{\n{rules}\n}}\n")).expect("written");
    must("nft", &format!("-f {}", file.display()));

    assert!(connects(red.pid, (MACHINE_FOUR, port)).await);
    within(red.pid, || {
        let socket = std::net::UdpSocket::bind("0.0.0.0:0").expect("a socket");
        for port in 1..20_000 {
            let _ = socket.send_to(&[], (MACHINE_FOUR, port));
        }
    });
    assert!(!connects(red.pid, (MACHINE_FOUR, port)).await);
    assert!(connects(blue.pid, (MACHINE_FOUR, port)).await);
    assert!(fetch(&red.app, "/").await.is_ok(), "its host still reaches it");
}

/// Another machine whose default route leads through the host.
async fn guest(machine: &Machine) -> Machine {
    let guest = Machine::start().await;
    let pid = guest.pid();
    must("ip", &format!("link add guest type veth peer name out netns {pid}"));
    must("ip", "address add 198.51.100.1/24 dev guest");
    must("ip", "link set guest up");
    within(pid, || {
        must("ip", "address add 198.51.100.2/24 dev out");
        must("ip", "link set out up");
        must("ip", "route add default via 198.51.100.1");
    });
    let back = format!("route add 198.51.100.0/24 via {HOST_FOUR}");
    within(machine.pid(), || must("ip", &back));
    guest
}

#[tokio::test]
async fn forwarding_is_instance_only_unless_enabled_externally() {
    let (machine, port) = host_of_a_cloud().await;
    std::fs::write("/proc/sys/net/ipv6/conf/lan/accept_ra", "1").expect("a setting of this namespace");
    let guest = guest(&machine).await;
    let guest_pid = guest.pid();
    let mut host = Host::new();
    let [Running { app, pid, .. }] = run_in(&mut host, [1]).await;
    let read = |path: &str| std::fs::read_to_string(path).expect("a setting").trim().to_owned();
    assert!(connects(pid, (MACHINE_FOUR, port)).await && connects(pid, (MACHINE, port)).await);
    assert!(!connects(guest_pid, (MACHINE_FOUR, port)).await, "the host was no router before");
    assert_eq!(read("/proc/sys/net/ipv6/conf/lan/accept_ra"), "2", "or the host would lose its way out");
    must("ip", &format!("route add default via {MACHINE_FOUR}"));
    let check_outbound = async || {
        let data = host.data();
        let check = move || holdfast_agent_network::host_firewall_check::check_outbound(&data);
        tokio::task::spawn_blocking(check).await.expect("no panic")
    };
    assert_eq!(check_outbound().await, Some(OutboundStatus::Open));
    must("nft", "add table inet strict");
    must("nft", "add chain inet strict dropped { type filter hook forward priority 0; policy drop; }");
    assert!(matches!(check_outbound().await, Some(OutboundStatus::Blocked { .. })), "as ufw does");
    must("nft", "flush ruleset");
    eventually!("addresses are masked again", arrives(pid, (MACHINE_FOUR, port)).await.is_ok());
    for setting in [FOUR, SIX] {
        std::fs::write(setting, "0").expect("written");
        wait_until("it is on again", || read(setting) == "2").await;
    }
    assert!(connects(pid, (MACHINE_FOUR, port)).await && connects(pid, (MACHINE, port)).await);
    assert!(!connects(guest_pid, (MACHINE_FOUR, port)).await);
    // As Docker does at its start.
    std::fs::write(FOUR, "1").expect("written");
    eventually!("other traffic is forwarded", connects(guest_pid, (MACHINE_FOUR, port)).await);

    host.control.declare(&[]);
    let own = host.paths().instance(app.id);
    wait_until("it is gone", || !exists(&own.dir)).await;
    host.stop_agent().await;
    assert_eq!([read(FOUR), read(SIX)], ["1", "0"], "the agent reverts only its own changes");
}

#[tokio::test]
async fn bridges_of_docker_are_closed_and_others_are_not() {
    let (machine, port) = host_of_a_cloud().await;
    let bridges = [
        ("docker0", [172, 17]),
        ("br-3f9a1c0b77de", [172, 18]),
        ("br-lan", [172, 19]),
        ("docker_gwbridge", [172, 20]),
        ("br-c41d07e2a9b5", [100, 70]),
    ];
    for (name, [first, net]) in bridges {
        must("ip", &format!("link add {name} type veth peer name in{net} netns {}", machine.pid()));
        must("ip", &format!("address add {first}.{net}.0.1/24 dev {name}"));
        must("ip", &format!("link set {name} up"));
        within(machine.pid(), || {
            must("ip", &format!("address add {first}.{net}.0.2/24 dev in{net}"));
            must("ip", &format!("link set in{net} up"));
        });
    }
    let mut host = Host::new();
    let [Running { pid, .. }] = run_in(&mut host, [1]).await;
    for (name, [first, net]) in bridges {
        assert_eq!(connects(pid, (Ipv4Addr::new(first, net, 0, 2), port)).await, name == "br-lan", "{name}");
    }
}
