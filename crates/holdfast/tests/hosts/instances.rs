//! Names and isolation of instances on different hosts. Connections are made in the network namespaces of instances.

use crate::apps::large_tempdir;
use holdfast_testkit::{Cli, Hosts, Outcome, Site, program};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::{
    collections::BTreeSet,
    fs,
    io::{self, ErrorKind, Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::fd::AsFd,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// The port that the demo app listens on, with both families.
const HTTP: u16 = 8080;
/// A declared port that the test listens on, with IPv4 only.
const IPV4_ONLY: u16 = 9000;
/// The port of dnsmasq in an instance, and those of the UDP routes to it.
const DNSMASQ: u16 = 5353;
const UDP_ROUTES: [u16; 2] = [15_353, 15_354];
/// The types of DNS records.
pub(super) const A: u8 = 1;
pub const AAAA: u8 = 28;

/// A running instance.
#[derive(Clone, Copy)]
pub struct Instance {
    pid: u32,
    pub address: Ipv6Addr,
}

impl Instance {
    pub fn find(hosts: &Hosts, app: &str, index: usize) -> Outcome<Self> {
        hosts.wait(&format!("an instance of {app} on host {index}"), || {
            let rows = hosts.instances(app).ok()?;
            hosts.running(index).iter().find_map(|running| {
                let row = rows.iter().find(|row| row["id"] == running.instance.as_str())?;
                Some(Self { pid: running.main().pid, address: row["address"].as_str()?.parse().ok()? })
            })
        })
    }

    /// The instance of a process in an environment of `shop`.
    pub(super) fn of_process(hosts: &Hosts, env: &str, process: &str) -> Outcome<Self> {
        let rows = hosts.json(&["ps", "--app", "shop", "--env", env])?;
        let row =
            rows.as_array().into_iter().flatten().find(|row| row["process"] == process).expect("it runs");
        let (_, running) =
            hosts.running_app("shop").into_iter().find(|(_, it)| row["id"] == *it.instance).expect("found");
        Ok(Self {
            pid: running.main().pid,
            address: row["address"].as_str().expect("text").parse().expect("valid"),
        })
    }

    fn inside<T: Send>(self, act: impl FnOnce() -> T + Send) -> T {
        let there = move || {
            let namespace = fs::File::open(format!("/proc/{}/ns/net", self.pid)).expect("it runs");
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).expect("as root");
            act()
        };
        std::thread::scope(|scope| scope.spawn(there).join().expect("it does not panic"))
    }

    pub(super) fn connect(self, to: impl Into<SocketAddr>, timeout: Duration) -> Result<(), ErrorKind> {
        let to = to.into();
        self.inside(|| TcpStream::connect_timeout(&to, timeout)).map(drop).map_err(|error| error.kind())
    }

    /// Makes a request to the demo app.
    pub fn get(self, to: IpAddr) -> io::Result<()> {
        let mut stream =
            self.inside(|| TcpStream::connect_timeout(&(to, HTTP).into(), Duration::from_secs(5)))?;
        let mut response = String::new();
        stream.set_read_timeout(Some(Hosts::TIMEOUT))?;
        stream.write_all(b"GET /ready HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")?;
        stream.read_to_string(&mut response)?;
        if response.contains(" 200 ") { Ok(()) } else { Err(io::Error::other(response)) }
    }

    /// Resolves a name with the instance's resolver.
    pub fn resolve(self, name: &str, kind: u8) -> BTreeSet<IpAddr> {
        let settings =
            fs::read_to_string(format!("/proc/{}/root/etc/resolv.conf", self.pid)).expect("a file");
        let resolver: Ipv4Addr =
            settings.split_whitespace().nth(1).expect("a server").parse().expect("valid");
        let mut query = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            query.push(label.len() as u8);
            query.extend(label.as_bytes());
        }
        query.extend([0, 0, kind, 0, 1]);
        let mut answer = [0; 512];
        let socket = self.inside(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
        socket.set_read_timeout(Some(Hosts::TIMEOUT)).expect("set");
        socket.send_to(&query, (resolver, 53)).expect("sent");
        let length = socket.recv(&mut answer).expect("an answer");
        // Each record has 12 bytes before its address.
        let records = answer[query.len()..length].chunks(if kind == A { 16 } else { 28 });
        let address = |record: &[u8]| match <[u8; 4]>::try_from(&record[12..]) {
            Ok(bytes) => IpAddr::from(bytes),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(&record[12..]).expect("an address")),
        };
        records.take(usize::from(answer[7])).map(address).collect()
    }
}

/// `rules`: more lines for the process `web`, and further tables.
fn deploy(hosts: &Hosts, app: &str, rules: &str) -> Outcome {
    let image = hosts.dir().join("image");
    let manifest = format!(
        r#"schema = 1
app = "{app}"
image = {{ ref = "oci:{}:v1" }}
deploy = {{ stable = "200ms" }}
[processes.web]
memory = "64Mi"
cpu = 0.1
ports = [{{ name = "http", port = {HTTP} }}, {{ name = "old", port = {IPV4_ONLY} }}]
health = {{ type = "http", port = "http", path = "/ready", interval = "500ms", timeout = "20s" }}
{rules}
"#,
        image.display()
    );
    hosts.deploy(&manifest)
}

/// Pauses the server, the agents and the edges. Resolvers and tunnels keep running.
fn freeze_roles(hosts: &Hosts) {
    let mut agents = 0;
    for process in (0..2).flat_map(|index| hosts.host(index).processes()) {
        let line = fs::read_to_string(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
        let role = line.split('\0').nth(1).unwrap_or_default();
        if ["up", "join", "server", "agent", "edge"].contains(&role) {
            process.kill(libc::SIGSTOP);
            agents += usize::from(role == "agent");
        }
    }
    assert_eq!(agents, 2);
}

/// Replaces the instance of `db` while its callers use addresses that they have resolved once.
fn assert_deploy_fails_no_request(hosts: &Hosts, callers: [Instance; 2]) -> Outcome {
    let resolve = |from: Instance| [A, AAAA].map(|kind| from.resolve("my_db.db.internal", kind).pop_first());
    let get_all =
        |to: [IpAddr; 2]| callers.iter().try_for_each(|from| to.iter().try_for_each(|to| from.get(*to)));
    let service = hosts.wait("the service to answer", || {
        let [ipv4, ipv6] = resolve(callers[0]);
        Some([ipv4?, ipv6?]).filter(|to| get_all(*to).is_ok())
    })?;
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                get_all(service).expect("no request fails");
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let replaced = hosts.run(&["restart", "--app", "db"]).and_then(|_| {
            hosts.wait("the old instance to be gone", || {
                (hosts.instances("db").ok()?.len() == 1).then_some(())
            })
        });
        is_done.store(true, Ordering::Relaxed);
        load.join().expect("no request failed");
        replaced
    })?;
    assert_eq!(callers.map(resolve), [service.map(Some); 2]);
    get_all(service).expect("the new instance answers");
    Ok(())
}

/// A host that uses a part of the IPv4 range cannot join.
fn assert_overlap_is_refused(hosts: &Hosts) -> Outcome {
    hosts.host(2).shell("ip route add 10.91.200.0/24 dev eth0")?;
    let mut join = hosts.program(2, env!("CARGO_BIN_EXE_holdfast"));
    join.args(["join", &hosts.url(), "--foreground", "--token", &hosts.join_token()?, "--data-dir"]);
    let refused = Cli::run(join.arg(hosts.data(2)), "")?.executed().expect_err("it overlaps").to_string();
    for value in ["10.91.0.0/16", "10.91.200.0/24", "eth0"] {
        assert!(refused.contains(value), "{refused}");
    }
    Ok(())
}

fn udp_route(listen: u16) -> String {
    format!("[[routes]]\nmode = \"udp\"\nlisten = {listen}\nprocess = \"web\"\nport = {DNSMASQ}")
}

/// The edge reaches a server on IPv4 only, on its own host and on another.
fn assert_udp_routes_answer(hosts: &Hosts, instances: [Instance; 2]) -> Outcome {
    for (instance, listen) in instances.into_iter().zip(UDP_ROUTES) {
        let probe = instance.inside(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
        let own = probe.connect("192.0.2.1:9").and_then(|()| probe.local_addr()).expect("a route").ip();
        let mut dnsmasq = Command::new("dnsmasq");
        dnsmasq.args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--bind-interfaces"]);
        dnsmasq.args([format!("--port={DNSMASQ}"), format!("--listen-address={own}")]);
        let mut dnsmasq =
            instance.inside(|| dnsmasq.arg("--address=/test/192.0.2.7").spawn()).expect("it starts");
        let client = hosts.client().inside(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
        client.connect((hosts.host(0).address(), listen)).expect("connected");
        client.set_read_timeout(Some(Duration::from_millis(200))).expect("set");
        let answered = hosts.wait(&format!("an answer on UDP port {listen}"), || {
            let mut answer = [0; 512];
            client.send(b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x04test\0\0\x01\0\x01").ok()?;
            let length = client.recv(&mut answer).ok()?;
            answer[..length].ends_with(&[192, 0, 2, 7]).then_some(())
        });
        dnsmasq.kill().and_then(|()| dnsmasq.wait()).expect("it ends");
        answered?;
    }
    Ok(())
}

/// `blog` is on host 0, which is an edge, and `db` is on host 1 and has no TCP route.
fn assert_hosts_are_closed(hosts: &Hosts, blog: Instance, db: Instance) -> Outcome {
    let timeout = Duration::from_secs(1);
    let unrouted = SocketAddr::from((db.address, HTTP));
    hosts.wait("a port without a route to be closed to edges", || {
        hosts.host(0).inside(|| TcpStream::connect_timeout(&unrouted, timeout)).err()
    })?;
    let service = hosts.host(1).inside(|| TcpListener::bind("0.0.0.0:0")).expect("a service of the host");
    let service = SocketAddr::from((hosts.host(1).address(), service.local_addr().expect("bound").port()));
    hosts.wait("the other host to be closed", || blog.connect(service, timeout).err())?;
    // The agent lists its table when something is removed from any table.
    hosts.host(0).nft("add table inet other; delete table inet other");
    let setting = format!("--allow-service {service}");
    hosts.wait("doctor to name the setting", || {
        hosts.cli(&["doctor", "--json"]).ok()?.stdout.contains(&setting).then_some(())
    })
}

/// Deletes the tunnel of host 0, and asserts that no overlay traffic, from an instance or from the host,
/// leaks through the default route.
fn assert_nothing_leaves_without_the_tunnel(hosts: &Hosts, from: Instance, to: [SocketAddr; 2]) -> Outcome {
    let host = hosts.host(0);
    let timeout = Duration::from_millis(500);
    host.shell("ip link del $(ip -brief link | grep -o '^hfw[0-9a-f]*'); ip -6 route add default dev eth0")?;
    host.nft("add chain inet cut leaks { type filter hook postrouting priority 500; }");
    for to in to {
        let family = if to.is_ipv4() { "ip" } else { "ip6" };
        host.nft(&format!("add rule inet cut leaks oifname eth0 {family} daddr {} counter", to.ip()));
        assert!(from.connect(to, timeout).is_err());
        assert!(host.inside(|| TcpStream::connect_timeout(&to, timeout)).is_err());
    }
    let leaks = host.shell("nft list chain inet cut leaks")?;
    assert_eq!(leaks.matches("counter packets 0 ").count(), 2, "{leaks}");
    Ok(())
}

#[test]
fn cross_host_instances_connect_and_stay_isolated() -> Outcome {
    let dir = large_tempdir();
    let mut site = Site::new(&program(), dir.path())?;
    let hosts = &mut site.hosts;
    hosts.add_flags(0, &["--node-lease", "60s", "--ipv4-range", "10.91.0.0/16", "--ipv6-range", "fd77::/48"]);
    hosts.add_flags(1, &["--roles", "agent", "--label", "disk=ssd"]);
    hosts.start(0)?;
    hosts.wait_ready(0)?;
    // This app runs before there is a second host, and so before its host has an IPv4 prefix.
    deploy(hosts, "blog", &udp_route(UDP_ROUTES[0]))?;
    hosts.start(1)?;
    hosts.wait_ready(1)?;
    deploy(hosts, "shop", "replicas = 2\nplacement = { one_per_host = true }")?;
    let grant = "aliases = [\"my_db\"]\nplacement = { require = { disk = \"ssd\" } }\n[network]\nallow_from = [\"shop/prod\"]";
    deploy(hosts, "db", &format!("{grant}\n{}", udp_route(UDP_ROUTES[1])))?;
    assert_overlap_is_refused(hosts)?;
    let blog = Instance::find(hosts, "blog", 0)?;
    let shop = Instance::find(hosts, "shop", 0)?;
    let far_shop = Instance::find(hosts, "shop", 1)?;
    assert_deploy_fails_no_request(hosts, [shop, far_shop])?;
    let db = Instance::find(hosts, "db", 1)?;
    assert_eq!(db.address.segments()[..3], [0xfd77, 0, 0]);
    let _old = db.inside(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, IPV4_ONLY))).expect("a listener");
    let both = BTreeSet::from([shop.address.into(), far_shop.address.into()]);
    hosts.wait("names of remote instances, and NAT64", || {
        let is_named = [shop, far_shop].iter().all(|one| one.resolve("all.web.internal", AAAA) == both);
        let is_translated = shop.connect((db.address, IPV4_ONLY), Duration::from_secs(2)).is_ok();
        (is_named && is_translated && !shop.resolve("all.web.db.internal", A).is_empty()).then_some(())
    })?;
    assert_udp_routes_answer(hosts, [blog, db])?;
    assert_hosts_are_closed(hosts, blog, db)?;

    freeze_roles(hosts);
    assert_eq!(shop.resolve("all.web.db.internal", AAAA), [db.address.into()].into());
    let ipv4 = shop.resolve("all.web.db.internal", A).pop_first().expect("an address");
    assert!(ipv4.to_string().starts_with("10.91.4."), "{ipv4}");
    let of_db =
        [IpAddr::V6(db.address), ipv4].map(|ip| [HTTP, IPV4_ONLY].map(|port| SocketAddr::new(ip, port)));
    let of_shop = [A, AAAA].into_iter().flat_map(|kind| far_shop.resolve("all.web.internal", kind));
    let of_shop: Vec<_> = of_shop.map(|ip| (far_shop, SocketAddr::new(ip, HTTP))).collect();
    assert_eq!(of_shop.len(), 4);
    for (from, to) in of_db.as_flattened().iter().map(|to| (shop, *to)).chain(of_shop) {
        assert_eq!(from.connect(to, Hosts::TIMEOUT), Ok(()), "to {to}");
    }
    for to in [A, AAAA].into_iter().flat_map(|kind| shop.resolve("web.db.internal", kind)) {
        assert_eq!(shop.connect((to, IPV4_ONLY), Hosts::TIMEOUT), Ok(()), "to {to}");
        assert!(blog.connect((to, HTTP), Hosts::TIMEOUT).is_err(), "to {to}");
    }
    let service = hosts.host(1).inside(|| TcpListener::bind("[::]:0")).expect("a service of the host");
    let host = Ipv6Addr::from_bits(db.address.to_bits() >> 64 << 64 | 1);
    let service = SocketAddr::from((host, service.local_addr().expect("bound").port()));
    let closed = of_db.as_flattened().iter().map(|to| (blog, *to));
    for (from, to) in closed.chain([(db, (shop.address, HTTP).into()), (shop, service)]) {
        let refused = [Err(ErrorKind::PermissionDenied), Err(ErrorKind::HostUnreachable)];
        assert!(refused.contains(&from.connect(to, Hosts::TIMEOUT)), "to {to}");
    }

    // As if the sender had a newer plan than the receiver, which must neither admit nor refuse the connection.
    let table = holdfast_testkit::table_of(&hosts.data(0).join("agent"));
    hosts.host(0).nft(&format!("insert rule inet {table} to_remote accept"));
    for to in [of_db[0][1], of_db[1][0]] {
        assert_eq!(blog.connect(to, Duration::from_secs(1)), Err(ErrorKind::TimedOut), "to {to}");
    }
    assert_eq!(shop.connect(service, Hosts::TIMEOUT), Err(ErrorKind::PermissionDenied));
    assert_nothing_leaves_without_the_tunnel(hosts, shop, [of_db[0][0], of_db[1][0]])
}
