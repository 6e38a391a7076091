//! Backends that refuse, disappear or are silent, and clients that do.

use crate::fixture::*;
use holdfast_types::{limits, plan::Backend};
use std::{
    io::ErrorKind,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// An address without a listener.
fn dead_backend(number: u128) -> Backend {
    Backend::new(instance(number), env(1), loopback(free_port()))
}

/// A listener whose queue is full: connection attempts get no response, as with a broken cable.
pub struct Silent {
    pub backend: Backend,
    _listener: socket2::Socket,
    _queued: Vec<socket2::Socket>,
}

impl Silent {
    pub fn new(number: u128) -> Self {
        let socket =
            || socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::STREAM, None).expect("a socket");
        let listener = socket();
        listener.bind(&loopback(0).into()).expect("a port");
        listener.listen(0).expect("it listens");
        let bound = listener.local_addr().expect("bound");
        let queued = (0..4).map(|_| {
            let client = socket();
            client.set_nonblocking(true).expect("a socket");
            // In progress or queued: either fills the queue.
            let _ = client.connect(&bound);
            client
        });
        let queued = queued.collect();
        let address = bound.as_socket().expect("an address of IPv6");
        let backend = Backend::new(instance(number), env(1), address);
        Self { backend, _listener: listener, _queued: queued }
    }
}

/// Routes a new port to these backends, and returns the port.
async fn serve(edge: &TestEdge, backends: Vec<Backend>) -> u16 {
    let port = free_port();
    edge.apply(1, vec![tcp_route(env(1), port, backends)]).await;
    port
}

/// Opens a connection through the edge. Returns the sockets of the client and of the backend.
async fn relay(edge: &TestEdge) -> (TcpStream, TcpStream) {
    let (listener, backend) = raw_backend(1).await;
    connect_pair(serve(edge, vec![backend]).await, &listener).await
}

/// A metric of the only route.
fn of_route(edge: &TestEdge, name: &str) -> u64 {
    let metrics = edge.handle.metrics();
    let line = format!("\nholdfast_edge_route_{name}{{route=");
    let (_, rest) = metrics.split_once(&line).unwrap_or_else(|| panic!("no {name} in {metrics}"));
    let value = rest.lines().next().and_then(|rest| rest.rsplit_once(' '));
    value.expect("a value").1.parse().expect("a number")
}

#[tokio::test]
async fn refusing_backend_is_ejected_then_restored() {
    let alive = Server::plain(1, env(1)).await;
    let dead = dead_backend(2);
    let edge = TestEdge::start();
    let port = serve(&edge, vec![dead.clone(), alive.backend.clone()]).await;
    for _ in 0..20 {
        assert_eq!(visit_tcp(loopback(port)).await.expect("served by the other"), greeting(&alive.backend));
    }
    assert_eq!(edge.of("backend_ejected", dead.instance), 1);
    let refused = edge.of("backend_refused_total", dead.instance);
    assert!((1..=3).contains(&refused), "{refused} attempts on an ejected backend");

    let back = Server::plain_at(2, env(1), dead.address).await;
    let start = Instant::now();
    let mut reached = String::new();
    while reached != greeting(&back.backend) {
        assert!(start.elapsed() < TIMEOUT, "it is never taken back");
        reached = visit_tcp(loopback(port)).await.expect("served");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(edge.of("backend_ejected", dead.instance), 0);
    edge.stop().await;
}

#[tokio::test]
async fn a_silent_backend_costs_one_connect_timeout() {
    let alive = Server::plain(1, env(1)).await;
    let silent = Silent::new(2);
    let edge = TestEdge::start_with(|config| config.connect_wait = Duration::from_millis(300));
    let port = serve(&edge, vec![silent.backend.clone(), alive.backend.clone()]).await;
    let begin = Instant::now();
    assert_eq!(visit_tcp(loopback(port)).await.expect("the next is tried"), greeting(&alive.backend));
    assert!(begin.elapsed() >= Duration::from_millis(300));
    for _ in 0..10 {
        assert_eq!(visit_tcp(loopback(port)).await.expect("served"), greeting(&alive.backend));
    }

    // An ejected backend is tried again once a second, and on a busy machine the visits can take that long.
    let attempts = edge.of("backend_refused_total", silent.backend.instance);
    assert!((1..=1 + begin.elapsed().as_secs()).contains(&attempts), "{attempts} attempts");
    edge.stop().await;
}

#[tokio::test]
async fn ejected_backends_are_used_when_no_other_is_left() {
    let dead = dead_backend(1);
    let edge = TestEdge::start();
    let port = serve(&edge, vec![dead.clone()]).await;
    let mut client = TcpStream::connect(loopback(port)).await.expect("the edge accepts");
    assert_eq!(client.read(&mut [0; 1]).await.ok().unwrap_or(0), 0, "closed without a backend");
    until("it is counted", || edge.result("backends_failed") == 1).await;
    assert_eq!(of_route(&edge, "closed_total"), 1, "by its route as well");
    assert_eq!(of_route(&edge, "backends_ejected"), 1);
    let back = Server::plain_at(1, env(1), dead.address).await;
    assert_eq!(visit_tcp(loopback(port)).await.expect("at once"), greeting(&back.backend));
    assert_eq!(of_route(&edge, "connections_total"), 1);
    assert_eq!((of_route(&edge, "closed_total"), of_route(&edge, "backends_ejected")), (1, 0));
    assert_eq!(edge.metric("holdfast_edge_backend_ejections_total"), 1);
    // Counters continue from plan to plan, also for a route that has lost its backends.
    edge.apply(2, vec![tcp_route(env(1), port, Vec::new())]).await;
    assert_eq!((of_route(&edge, "connections_total"), of_route(&edge, "backends")), (1, 0));
    assert_eq!(edge.metric("holdfast_edge_routes_without_backend"), 1);
    edge.stop().await;
}

#[tokio::test]
async fn a_killed_backend_ends_its_connections_and_is_counted() {
    let one = Server::tls(1, env(1)).await;
    let other = Server::tls(2, env(1)).await;
    let edge = TestEdge::start();
    let backends = vec![one.backend.clone(), other.backend.clone()];
    edge.apply(1, vec![tls_route(env(1), "shop.test", backends)]).await;
    let mut on_one = Vec::new();
    let mut on_other = Vec::new();
    for _ in 0..10 {
        let (stream, reached) = edge.connect("shop.test").await;
        if reached == greeting(&one.backend) { on_one.push(stream) } else { on_other.push(stream) }
    }
    assert_eq!((on_one.len(), on_other.len()), (5, 5));
    one.kill();
    for mut stream in on_one {
        let end = stream.read(&mut [0; 1]).await;
        assert!(matches!(end, Ok(0) | Err(_)), "the client learns of it");
    }
    until("each is counted", || edge.of("backend_closed_first_total", instance(1)) == 5).await;
    for stream in &mut on_other {
        check_echo(stream, b"still here").await.expect("the others are not touched");
    }
    for _ in 0..10 {
        assert_eq!(visit(edge.tls(), "shop.test").await.expect("served"), greeting(&other.backend));
    }
    drop(on_other);
    until("all is closed", || edge.handle.open_connections() == 0).await;
    assert_eq!(edge.of("backend_closed_first_total", instance(2)), 0);
    edge.stop().await;
}

#[tokio::test]
async fn a_reset_of_the_backend_is_a_reset_for_the_client() {
    let edge = TestEdge::start();
    let (mut client, mut server) = relay(&edge).await;
    server.write_all(b"half an ans").await.expect("open");
    let mut got = [0; 11];
    client.read_exact(&mut got).await.expect("what was sent before");
    server.set_zero_linger().expect("open");
    drop(server);
    let error = client.read(&mut [0; 1]).await.expect_err("a truncated response is an error");
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    until("it is counted", || edge.of("backend_closed_first_total", instance(1)) == 1).await;
    edge.stop().await;
}

#[tokio::test]
async fn delivers_response_sent_before_backend_stops_reading() {
    let edge = TestEdge::start();
    let (mut client, mut server) = relay(&edge).await;
    server.write_all(b"too large").await.expect("open");
    drop(server);
    let mut got = Vec::new();
    client.read_to_end(&mut got).await.expect("the answer, then an orderly end");
    assert_eq!(got, b"too large");
    // The client continues to send to a backend that is gone, then ends too.
    for _ in 0..100 {
        client.write_all(&[0; 10_000]).await.expect("what is sent now is dropped, not reset");
    }
    client.shutdown().await.expect("open");
    until("it is over", || edge.result("backend_closed") == 1).await;
    edge.stop().await;
}

#[tokio::test]
async fn closes_lingering_client_after_backend_closes() {
    let edge = TestEdge::start_with(|config| config.half_closed_wait = Duration::from_millis(400));
    let (mut client, mut server) = relay(&edge).await;
    server.shutdown().await.expect("open");
    // The connection stays open while it is used.
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        client.write_all(b"more").await.expect("open");
    }
    let mut got = [0; 40];
    server.read_exact(&mut got).await.expect("all of it came through");
    let begin = Instant::now();
    until("it is over", || edge.result("backend_closed") == 1).await;
    assert!(begin.elapsed() < Duration::from_secs(2), "{:?}", begin.elapsed());
    assert_eq!(server.read(&mut [0; 1]).await.ok().unwrap_or(0), 0, "the backend is let go");
    drop(client);
    edge.stop().await;
}

#[tokio::test]
async fn a_silent_client_is_closed_at_the_limit() {
    let edge = TestEdge::start_with(|config| config.hello_wait = Duration::from_millis(200));
    let begin = Instant::now();
    assert!(send_raw(edge.tls(), b"\x16\x03\x01\x02\x00\x01").await.is_empty());
    assert!(begin.elapsed() >= Duration::from_millis(200));
    assert!(send_raw(edge.tls(), b"").await.is_empty());
    // A single byte now and then does not extend the time limit.
    let mut slow = TcpStream::connect(edge.tls()).await.expect("the edge accepts");
    let begin = Instant::now();
    for byte in b"\x16\x03\x01\x02\x00".iter().chain(std::iter::repeat_n(&1, 1000)) {
        if slow.write_all(&[*byte]).await.is_err() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(begin.elapsed() < Duration::from_secs(5), "{:?}", begin.elapsed());
    until("all are counted", || edge.result("hello_too_slow") == 3).await;
    edge.stop().await;
}

#[tokio::test]
async fn an_endless_hello_is_closed_at_the_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let edge = start(config(dir.path()), None);
    let mut endless = Vec::new();
    let mut message = vec![1, 0, 0xff, 0xff, 3, 3];
    message.extend([0; 33]);
    message.extend([0x80, 0]);
    message.resize(limits::CLIENT_HELLO_BYTES, 0x0a);
    for part in message.chunks(1000) {
        endless.extend([22, 3, 1]);
        endless.extend((part.len() as u16).to_be_bytes());
        endless.extend(part);
    }
    assert!(send_raw(edge.tls(), &endless[..limits::CLIENT_HELLO_BYTES]).await.is_empty());
    until("it is counted", || edge.result("hello_too_long") == 1).await;
    edge.stop().await;
}

#[tokio::test]
async fn connections_over_the_limit_are_accepted_and_closed() {
    let server = Server::plain(1, env(1)).await;
    let edge = TestEdge::start_with(|config| config.max_connections = 2);
    let port = serve(&edge, vec![server.backend.clone()]).await;
    let mut held = Vec::new();
    for _ in 0..2 {
        let mut stream = TcpStream::connect(loopback(port)).await.expect("open");
        read_greeting(&mut stream).await.expect("served");
        held.push(stream);
    }
    assert_eq!(edge.metric("holdfast_edge_open_connections"), 2);
    assert!(visit_tcp(loopback(port)).await.is_err());
    until("it is counted", || edge.result("over_bound") == 1).await;
    for stream in &mut held {
        check_echo(stream, b"still here").await.expect("those inside are not touched");
    }
    held.pop();
    until("there is room", || edge.handle.open_connections() == 1).await;
    assert_eq!(visit_tcp(loopback(port)).await.expect("served"), greeting(&server.backend));
    drop(held);
    edge.stop().await;
}

#[tokio::test]
async fn silent_connections_of_one_address_make_room_for_others() {
    const SLOTS: usize = 8;
    let chat = Server::plain(1, env(1)).await;
    let shop = Server::tls(2, env(2)).await;
    let edge = TestEdge::start_with(|config| {
        config.max_connections = SLOTS;
        config.hello_wait = TIMEOUT;
        config.listen_tcp_address = [127, 0, 0, 1].into();
        config.listen_tls = Some(([127, 0, 0, 1], 0).into());
    });
    let port = free_port();
    let mut route = chat.tcp_route(port);
    // The edge's own header does not count as data of the client.
    route.proxy_protocol = holdfast_types::manifest::ProxyProtocol::V2;
    edge.apply(1, vec![route, shop.tls_route("shop.test")]).await;
    for flooded in [([127, 0, 0, 1], port).into(), edge.tls()] {
        let refused = edge.result("over_bound");
        let evicted = edge.result("evicted");
        let mut visitors = Vec::new();
        // More than half of the slots: silent connections count for more.
        for _ in 0..SLOTS - 3 {
            let (mut visitor, _) = edge.connect("shop.test").await;
            check_echo(&mut visitor, b"hello").await.expect("served");
            visitors.push(visitor);
        }
        let mut silent = Vec::new();
        for _ in 0..SLOTS {
            silent.push(connect_from([127, 0, 0, 2], flooded).await);
        }
        until("the rest is refused", || edge.result("over_bound") == refused + SLOTS as u64 - 3).await;
        assert!(edge.handle.metrics().contains("holdfast_edge_crowded_by{address=\"127.0.0.2\""));
        assert_eq!(visit(edge.tls(), "shop.test").await.expect("served"), greeting(&shop.backend));
        until("a silent one is closed", || edge.result("evicted") == evicted + 1).await;
        for visitor in &mut visitors {
            check_echo(visitor, b"still here").await.expect("not evicted");
        }
        drop((visitors, silent));
        until("all is closed", || edge.handle.open_connections() == 0).await;
    }
    edge.stop().await;
}
