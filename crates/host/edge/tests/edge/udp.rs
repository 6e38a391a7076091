//! UDP routes, and the allowed ranges of routes that are not HTTP.

use crate::fixture::*;
use holdfast_types::plan::{Backend, EdgeRoute, RouteMatch};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::{net::UdpSocket, time::timeout};

/// A backend that answers each datagram with its number, and the datagram.
async fn echo(number: u8) -> Backend {
    let socket = UdpSocket::bind(loopback(0)).await.expect("a free port");
    let backend = Backend::new(instance(number.into()), env(1), socket.local_addr().expect("bound"));
    tokio::spawn(async move {
        let mut buffer = vec![number; 1 << 16];
        while let Ok((length, from)) = socket.recv_from(&mut buffer[1..]).await {
            socket.send_to(&buffer[..=length], from).await.expect("sent");
        }
    });
    backend
}

fn route(listen: u16, backend: &Backend) -> EdgeRoute {
    EdgeRoute::new(env(1), RouteMatch::Udp { listen }, vec![backend.clone()])
}

/// A client at 127.0.0.`from`. It takes answers only from 127.0.0.9, which no route to it would choose.
async fn client(from: u8, port: u16) -> UdpSocket {
    let listeners = || holdfast_os::listeners(None, holdfast_os::Transport::Udp).expect("listed");
    until("the port is open", || {
        listeners().iter().any(|it| it.local.port() == port && it.local.ip().to_canonical().is_unspecified())
    })
    .await;
    let socket = UdpSocket::bind((Ipv4Addr::new(127, 0, 0, from), 0)).await.expect("a free port");
    socket.connect((Ipv4Addr::new(127, 0, 0, 9), port)).await.expect("connected");
    socket
}

/// The number of the backend that answers.
async fn ask(client: &UdpSocket, datagram: &[u8]) -> u8 {
    let mut answer = vec![0; 1 << 16];
    client.send(datagram).await.expect("sent");
    let length = timeout(TIMEOUT, client.recv(&mut answer)).await.expect("in time").expect("an answer");
    assert!(answer[1..length] == *datagram);
    answer[0]
}

#[tokio::test]
async fn datagrams_are_answered_from_the_asked_address_and_follow_the_plan() {
    for address in [Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()] {
        let edge = TestEdge::start_with(|config| config.listen_tcp_address = address);
        let port = free_port();
        let old = echo(1).await;
        let new = echo(2).await;
        let tcp = Server::plain(3, env(1)).await;
        edge.apply_acked(1, vec![route(port, &old), tcp.tcp_route(port), route(53, &old)]).await;
        assert_eq!(edge.metric("holdfast_edge_plan_left_out"), 1);
        let client = client(2, port).await;
        for length in [0, 1200, 60_000] {
            assert_eq!(ask(&client, &vec![7; length]).await, 1);
        }
        assert_eq!(edge.metric("holdfast_edge_udp_sessions"), 1);
        edge.apply_acked(2, vec![route(port, &new)]).await;
        assert_eq!(ask(&client, b"moved").await, 2);
        edge.stop().await;
        std::net::UdpSocket::bind((address, port)).expect("the next edge gets the port");
    }
}

#[tokio::test]
async fn flood_of_udp_sessions_leaves_other_clients_theirs() {
    let edge = TestEdge::start_with(|config| {
        config.listen_tcp_address = Ipv6Addr::UNSPECIFIED.into();
        config.max_connections = 16;
    });
    let port = free_port();
    let backend = echo(1).await;
    edge.apply_acked(1, vec![route(port, &backend)]).await;
    let player = client(2, port).await;
    for _ in 0..2 {
        ask(&player, b"move").await;
    }
    let mut flood = Vec::new();
    for _ in 0..50 {
        let socket = client(3, port).await;
        socket.send(b"flood").await.expect("sent");
        flood.push(socket);
    }
    ask(&client(4, port).await, b"join").await;
    let opened = format!(
        "holdfast_edge_route_connections_total{{route=\"{}\"}}",
        holdfast_types::RouteId::from_u128(1)
    );
    let before = edge.metric(&opened);
    ask(&player, b"move").await;
    assert_eq!(edge.metric(&opened), before, "its session has stayed");
    assert_eq!(edge.metric("holdfast_edge_udp_sessions"), 16);
}

#[tokio::test]
async fn ranges_close_tls_tcp_and_udp_routes() {
    let edge = TestEdge::start_with(|config| {
        config.listen_tls = Some((Ipv4Addr::LOCALHOST, 0).into());
        config.listen_tcp_address = Ipv6Addr::UNSPECIFIED.into();
    });
    let port = free_port();
    let udp = echo(1).await;
    let tls = Server::tls(2, env(1)).await;
    let tcp = Server::plain(3, env(1)).await;
    let mut routes = vec![route(port, &udp), tls.tls_route("a.test"), tcp.tcp_route(port)];
    for route in &mut routes {
        route.rules.allow_from = Some(["127.0.0.2".parse().expect("a range")].into());
    }
    edge.apply_acked(1, routes).await;
    until("the port is open", || is_open(port)).await;
    for (from, is_allowed) in [(2, true), (3, false)] {
        let mut stream = connect_from([127, 0, 0, from], SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await;
        assert_eq!(read_greeting(&mut stream).await.is_ok(), is_allowed);
        let stream = connect_from([127, 0, 0, from], edge.tls()).await;
        assert_eq!(tls_over(stream, "a.test", TlsOptions::default()).await.is_ok(), is_allowed);
    }
    let allowed = client(2, port).await;
    ask(&allowed, b"open").await;
    client(3, port).await.send(b"closed").await.expect("sent");
    ask(&allowed, b"after it").await;
    assert_eq!(edge.metric("holdfast_edge_udp_sessions"), 1);
}
