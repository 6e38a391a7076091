//! Hosts that stop answering. Each test moves its thread into a network namespace of its own; the other hosts
//! share a second one, where nftables drops their packets.

use super::*;
use holdfast_types::manifest::HttpVersion;
use std::{
    fs::File,
    io::Write as _,
    net::SocketAddr,
    os::fd::AsRawFd,
    process::{Command, Stdio},
    time::Duration,
};

/// The namespaces of the edge and of the hosts `fd00:1::/64` and `fd00:2::/64`.
struct Network {
    near: File,
    far: File,
}

fn run(program: &str, arguments: &[&str], input: &str) -> String {
    let mut command = Command::new(program);
    let mut child =
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect(program);
    child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("written");
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{program} {arguments:?}: {input}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn enter(namespace: &File) {
    // SAFETY: the descriptor is open, and only this thread is moved.
    assert_eq!(unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) }, 0);
}

impl Network {
    fn new() -> Self {
        let [far, near] = [(); 2].map(|()| {
            // SAFETY: only the network namespace of this thread changes.
            assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "tests run as root");
            File::open("/proc/thread-self/ns/net").expect("a namespace")
        });
        let path = format!("/proc/{}/fd/{}", std::process::id(), far.as_raw_fd());
        // Neighbours are fixed: as through WireGuard, no error comes back for a dropped packet.
        let near_side = format!(
            "link set lo up
             link add hfw0 address 02:00:00:00:00:01 type veth peer name eth0 address 02:00:00:00:00:02 netns {path}
             address add fd00:9::1/128 dev hfw0 nodad
             link set hfw0 up\n"
        );
        let far_side = "link set lo up
             link set eth0 up
             address add fd00:1::1/128 dev eth0 nodad
             address add fd00:1::7/128 dev eth0 nodad
             address add fd00:2::1/128 dev eth0 nodad
             address add fd00:2::7/128 dev eth0 nodad
             neighbour replace fe80::1 lladdr 02:00:00:00:00:01 dev eth0
             route add fd00:9::/64 via fe80::1 dev eth0\n";
        let routes = "neighbour replace fe80::2 lladdr 02:00:00:00:00:02 dev hfw0
             route add fd00:1::/64 via fe80::2 dev hfw0
             route add fd00:2::/64 via fe80::2 dev hfw0\n";
        let network = Self { near, far };
        run("ip", &["-batch", "-"], &near_side);
        network.afar(|| run("ip", &["-batch", "-"], far_side));
        run("ip", &["-batch", "-"], routes);
        network
    }

    fn afar<T>(&self, act: impl FnOnce() -> T) -> T {
        enter(&self.far);
        let result = act();
        enter(&self.near);
        result
    }

    /// Replaces the rules for packets that arrive at the hosts.
    fn filter(&self, rules: &str) {
        let chain = format!("chain in {{ type filter hook input priority 0;\n{rules}\n}}");
        self.afar(|| run("nft", &["-f", "-"], &format!("flush ruleset\ntable ip6 cut {{\n{chain}\n}}\n")));
    }

    /// Waits until the counter rule has matched at least `least` packets.
    async fn count_to(&self, least: u64) {
        let count = || {
            let listed = self.afar(|| run("nft", &["list", "ruleset"], ""));
            listed.split("counter packets ").nth(1)?.split(' ').next()?.parse::<u64>().ok()
        };
        soon(async {
            while count().expect("a counter") < least {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        })
        .await;
    }

    /// An app on a host. It answers with the number of its host; the response to `/stream` never ends.
    fn app(&self, host: u128) -> Backend {
        let bound = self.afar(|| std::net::TcpListener::bind(format!("[fd00:{host}::7]:80"))).expect("bound");
        bound.set_nonblocking(true).expect("a socket");
        let listener = TcpListener::from_std(bound).expect("a runtime");
        let backend = Backend::new(instance(host), env(1), listener.local_addr().expect("bound"));
        let respond = move |request: Request<Incoming>| async move {
            let body = match request.uri().path() {
                "/stream" => http_body_util::StreamBody::new(futures_util::stream::pending()).boxed(),
                _ => full(format!("host {host}")),
            };
            Ok::<Response<Body>, Infallible>(Response::new(body))
        };
        tokio::spawn(async move {
            loop {
                let io = TokioIo::new(listener.accept().await.expect("it listens").0);
                let builder = auto::Builder::new(TokioExecutor::new());
                tokio::spawn(builder.serve_connection(io, service_fn(respond)).into_owned());
            }
        });
        backend
    }
}

/// `None` until the host is probed.
fn is_silent(site: &Site, host: u8) -> Option<bool> {
    let line = format!("holdfast_edge_host_silent{{address=\"fd00:{host}::1\"}} ");
    site.edge.handle.metrics().lines().find_map(|each| Some(each.strip_prefix(&line)? == "1"))
}

async fn get(site: &Site, name: &str) -> String {
    Client::new(&site.edge, name, "h2").await.get(&format!("{name}/")).await.text
}

/// A request through a TCP route.
async fn relayed(address: SocketAddr, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.expect("the edge accepts");
    let request = format!("GET {path} HTTP/1.1\r\nHost: app\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("written");
    soon(read_head(&mut stream)).await.expect("a response");
    stream
}

#[tokio::test]
async fn unresponsive_host_is_ejected_then_restored() {
    let network = Network::new();
    let doomed = network.app(1);
    let other = network.app(2);
    let http2 = |number, backend: &Backend| Backend {
        instance: instance(number),
        version: HttpVersion::Http2,
        ..backend.clone()
    };
    let both = loopback(5001);
    let only = loopback(5002);
    let routes = vec![
        route(HOST, &[&doomed, &other]),
        route("b.shop.test", &[&http2(3, &doomed), &http2(4, &other)]),
        route("only.shop.test", &[&doomed]),
        tcp_route(env(1), both.port(), vec![doomed.clone(), other.clone()]),
        tcp_route(env(1), only.port(), vec![doomed.clone()]),
    ];
    // The connect timeout is too long to mask a missed failover.
    let site = Site::with(routes, |config| config.connect_wait = 10 * TIMEOUT).await;
    until("both hosts answer", || [1, 2].map(|host| is_silent(&site, host)) == [Some(false); 2]).await;
    let mut client = Client::new(&site.edge, "only.shop.test", "h2").await;
    let request = Request::get("https://only.shop.test/stream");
    let download = client.send(request, full("")).await.expect("a response").into_body();
    let mut relay = relayed(only, "/stream").await;
    for name in [HOST, "b.shop.test"] {
        assert_eq!([get(&site, name).await, get(&site, name).await], ["host 1", "host 2"]);
    }

    network.filter("ip6 daddr fd00:1::/64 drop");
    // One of each pair goes to the dead host: on a keep-alive connection, a multiplexed one, and a new one.
    let requests = [HOST, HOST, "b.shop.test", "b.shop.test"].map(|name| get(&site, name));
    let connections = [(); 2].map(|()| async { read_all(&mut relayed(both, "/").await).await });
    let (requests, connections) =
        tokio::join!(futures_util::future::join_all(requests), futures_util::future::join_all(connections));
    assert_eq!([requests, connections].concat(), ["host 2"; 6]);
    assert!(soon(download.collect()).await.is_err(), "a truncated response is an error");
    let end = soon(relay.read_to_end(&mut Vec::new())).await;
    assert_eq!(end.map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionReset));
    assert_eq!([1, 2].map(|host| is_silent(&site, host)), [Some(true), Some(false)]);
    for _ in 0..4 {
        assert_eq!(get(&site, HOST).await, "host 2");
    }
    assert_eq!(site.edge.metric("holdfast_edge_backend_ejections_total"), 0, "no connect has timed out");

    network.filter("");
    until("the host is taken back", || is_silent(&site, 1) == Some(false)).await;
    for name in [HOST, "b.shop.test"] {
        assert_ne!(get(&site, name).await, get(&site, name).await, "both hosts serve");
    }
    assert_eq!(site.edge.metric("holdfast_edge_host_ejections_total"), 1);
}

#[tokio::test]
async fn does_not_retry_request_sent_to_unresponsive_host() {
    let network = Network::new();
    let doomed = network.app(1);
    let other = network.app(2);
    let site = Site::new(vec![route(HOST, &[&doomed, &other])]).await;
    until("both hosts answer", || [1, 2].map(|host| is_silent(&site, host)) == [Some(false); 2]).await;
    // The host dies while the first data is in flight.
    network.filter("ip6 daddr fd00:1::7 tcp flags & psh == psh counter drop");
    let [mut client, _] = site.clients().await;
    let dies = async {
        network.count_to(1).await;
        network.filter("ip6 daddr fd00:1::/64 drop");
    };
    let (posted, ()) = tokio::join!(client.fetch(Request::post("https://a.shop.test/"), full("data")), dies);
    assert_eq!(posted.status, 502, "{posted:?}");
    assert_eq!(site.edge.of("backend_opened_total", other.instance), 0);
}

#[tokio::test]
async fn live_host_keeps_serving() {
    let network = Network::new();
    let site = Site::new(vec![route(HOST, &[&network.app(1)])]).await;
    until("the host answers", || is_silent(&site, 1) == Some(false)).await;
    assert_eq!(get(&site, HOST).await, "host 1");
    // Two probes are lost, and the edge, which runs on this thread, is stalled after the first.
    network.filter("tcp dport 9 counter\ntcp dport 9 numgen inc mod 1000000 < 2 drop");
    network.count_to(1).await;
    std::thread::sleep(Duration::from_secs(2));
    network.count_to(8).await;
    // A firewall protects the host itself.
    network.filter("ip6 daddr fd00:1::1 counter drop");
    network.count_to(12).await;
    assert_eq!(site.edge.metric("holdfast_edge_host_ejections_total"), 0);
    // No probe arrives at all, and no other host is left.
    network.filter("tcp dport 9 drop");
    until("the host is ejected", || is_silent(&site, 1) == Some(true)).await;
    assert_eq!(get(&site, HOST).await, "host 1");
}

#[tokio::test]
async fn local_name_is_served_in_plain_and_only_to_loopback() {
    let _network = Network::new();
    let site = Site::with(Vec::new(), |config| config.listen_http = "[::]:0".parse().ok()).await;
    site.publish(plan(2, vec![route("shop.localhost", &[&mirror(1).await])])).await;
    let request = "GET / HTTP/1.1\r\nHost: shop.localhost:8080\r\nConnection: close\r\n\r\n";
    let text = site.plain(request).await;
    assert!(text.starts_with("HTTP/1.1 200") && text.contains("x-forwarded-proto: http\n"), "{text}");
    let port = site.edge.handle.http_address().expect("bound").port();
    let outside = SocketAddr::new("fd00:9::1".parse().expect("an address"), port);
    assert!(send_raw(outside, request.as_bytes()).await.starts_with(b"HTTP/1.1 404"));
}

#[tokio::test]
async fn instances_are_not_trusted_inside_a_trusted_network() {
    let _network = Network::new();
    let [proxy, host, local] = [[10, 0, 0, 1], [10, 0, 0, 2], [10, 200, 16, 5]];
    let setup = "address add 10.0.0.1/32 dev lo
        address add 10.0.0.2/32 dev lo
        address add 10.200.16.5/32 dev lo
        route add unreachable 10.200.16.0/20 metric 8192\n";
    run("ip", &["-batch", "-"], setup);
    let trust = |config: &mut Config| {
        config.listen_tls = "127.0.0.1:0".parse().ok();
        config.trusted_proxies = vec!["10.0.0.0/8".parse().expect("a network")];
    };
    let site = Site::with(vec![route(HOST, &[&mirror(1).await])], trust).await;
    let seen = async |from: [u8; 4], addresses: &str| {
        let stream = connect_from(from, site.edge.tls()).await;
        let mut stream = tls_over(stream, HOST, TlsOptions::default()).await.expect("a handshake");
        let request = format!("GET / HTTP/1.0\r\nHost: {HOST}\r\nX-Forwarded-For: {addresses}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("written");
        let text = read_all(&mut stream).await;
        text.lines().find_map(|line| line.strip_prefix("x-forwarded-for: ")).expect("a header").to_owned()
    };
    assert_eq!(seen(proxy, "192.0.2.7").await, "10.0.0.1", "no server has named the hosts yet");
    let sources = ["10.0.0.2/32".parse().expect("a network")].into();
    *site.control.instance_sources.lock().expect("not poisoned") = Some(sources);
    soon(async { while seen(proxy, "192.0.2.7").await != "192.0.2.7" {} }).await;
    assert_eq!(seen(host, "192.0.2.7").await, "10.0.0.2");
    assert_eq!(seen(local, "192.0.2.7").await, "10.200.16.5");
    assert_eq!(
        seen(proxy, "192.0.2.7, 10.0.0.2").await,
        "10.0.0.2",
        "an instance that comes through the proxy"
    );

    // The proxy turns out to be a new host, while it has a connection open.
    let stream = connect_from(proxy, site.edge.tls()).await;
    let mut stream = tls_over(stream, HOST, TlsOptions::default()).await.expect("a handshake");
    let mut is_served = async || {
        let request = format!("HEAD / HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.is_ok() && read_head(&mut stream).await.is_ok()
    };
    assert!(is_served().await && is_served().await);
    let sources = ["10.0.0.1/32".parse().expect("a network")].into();
    *site.control.instance_sources.lock().expect("not poisoned") = Some(sources);
    soon(async { while seen(host, "192.0.2.7").await != "192.0.2.7" {} }).await;
    assert!(!is_served().await, "the connection has outlived its trust");
}

#[tokio::test]
async fn private_range_admits_no_instance_of_another_environment() {
    let _network = Network::new();
    let own_id = holdfast_types::InstanceId::from_u128(7);
    let interface = holdfast_os::instance_interface(own_id);
    // Local routes let the test connect from addresses that no interface of this machine has.
    let setup = format!(
        "route add local 10.0.0.0/8 dev lo table local
        link add {interface} type veth peer name peer7
        link set peer7 up
        link set {interface} up
        address add 10.0.0.1/32 dev peer7
        route add unreachable 10.200.16.0/20 metric 8192
        route add 10.200.16.7/32 dev {interface}\n"
    );
    run("ip", &["-batch", "-"], &setup);
    let mut closed = route(HOST, &[&mirror(1).await]);
    let ranges = ["10.0.0.0/8", "10.0.0.3"].map(|range| range.parse().expect("a range"));
    closed.rules.allow_from = Some(ranges.into());
    closed.own_instances = [(own_id, "fd00:1::7".parse().expect("an address"))].into();
    let trust = |config: &mut Config| {
        config.listen_tls = "127.0.0.1:0".parse().ok();
        config.trusted_proxies = vec!["127.0.0.1/32".parse().expect("a network")];
    };
    let site = Site::with(vec![closed], trust).await;
    let status = async |from: [u8; 4], visitor: &str| {
        let stream = connect_from(from, site.edge.tls()).await;
        let mut stream = tls_over(stream, HOST, TlsOptions::default()).await.expect("a handshake");
        let request = format!("GET / HTTP/1.0\r\nHost: {HOST}\r\nX-Forwarded-For: {visitor}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("written");
        read_all(&mut stream).await.split(' ').nth(1).expect("a status").to_owned()
    };
    let proxy = [127, 0, 0, 1];
    assert_eq!(status(proxy, "10.0.0.9").await, "403", "no server has named the hosts yet");
    let sources = ["10.0.0.1/32", "10.0.0.2/32", "10.0.0.3/32", "10.64.0.0/22"];
    let sources = sources.map(|source| source.parse().expect("a network"));
    *site.control.instance_sources.lock().expect("not poisoned") = Some(sources.into());
    soon(async { while status(proxy, "10.0.0.9").await != "200" {} }).await;
    for (visitor, expected, who) in [
        ("10.200.16.7", "200", "an own instance on this machine"),
        ("10.200.16.5", "403", "another instance on this machine"),
        ("10.64.0.5", "403", "an instance in the prefix of a node"),
        ("10.0.0.2", "403", "another host"),
        ("10.0.0.3", "200", "a host that is listed singly"),
        ("10.0.0.1", "403", "an instance that has left this machine and comes back through a proxy"),
    ] {
        assert_eq!(status(proxy, visitor).await, expected, "{who}");
    }
    assert_eq!(status([10, 0, 0, 1], "10.0.0.2").await, "200", "a program of this machine");
    assert_eq!(status([10, 0, 0, 2], "10.0.0.9").await, "403", "another host that names the office");
}
