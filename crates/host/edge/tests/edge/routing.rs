//! Which backend gets a connection, and that all bytes are relayed.

use crate::fixture::*;
use holdfast_types::{
    manifest::ProxyProtocol,
    plan::{Backend, EdgeRoute},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

#[tokio::test]
async fn names_reach_the_environment_that_owns_them() {
    let shop = Server::tls(1, env(1)).await;
    let blog = Server::tls(2, env(2)).await;
    let edge = TestEdge::start();
    let routes = vec![shop.tls_route("shop.test"), blog.tls_route("blog.test")];
    edge.apply(1, routes).await;
    for _ in 0..5 {
        assert_eq!(visit(edge.tls(), "shop.test").await.expect("served"), greeting(&shop.backend));
        assert_eq!(visit(edge.tls(), "blog.test").await.expect("served"), greeting(&blog.backend));
        assert_eq!(visit(edge.tls(), "BLOG.Test").await.expect("served"), greeting(&blog.backend));
    }
    for fragment in [32, 50, 200] {
        let options = TlsOptions { fragment: Some(fragment), nameless: false, protocol: None };
        let mut stream = tls_connect(edge.tls(), "shop.test", options).await.expect("records do not matter");
        assert_eq!(read_greeting(&mut stream).await.expect("served"), greeting(&shop.backend));
    }
    assert!(visit(edge.tls(), "other.test").await.is_err(), "it has no route");
    assert!(visit(edge.tls(), "www.shop.test").await.is_err(), "it has no route");
    let options = TlsOptions { fragment: None, nameless: true, protocol: None };
    assert!(tls_connect(edge.tls(), "shop.test", options).await.is_err(), "there is no default");
    assert!(send_raw(edge.tls(), b"GET / HTTP/1.1\r\n\r\n").await.is_empty());
    until("every end is counted", || {
        (edge.result("no_route"), edge.result("no_name"), edge.result("not_tls")) == (2, 1, 1)
    })
    .await;
    edge.stop().await;
}

#[tokio::test]
async fn a_hello_may_come_byte_by_byte() {
    let shop = Server::tls(1, env(1)).await;
    let edge = TestEdge::start();
    edge.apply(1, vec![shop.tls_route("shop.test")]).await;

    // Between the client and the edge, every byte is sent in its own segment.
    let slow = TcpListener::bind(loopback(0)).await.expect("a port");
    let address = slow.local_addr().expect("bound");
    let to = edge.tls();
    let relay = tokio::spawn(async move {
        let (client, _) = slow.accept().await.expect("a client");
        let edge = TcpStream::connect(to).await.expect("the edge accepts");
        edge.set_nodelay(true).expect("an open socket");
        let (mut from, mut back) = client.into_split();
        let (mut down, mut up) = edge.into_split();
        let back = tokio::spawn(async move { tokio::io::copy(&mut down, &mut back).await });
        let mut count = 0;
        while let Ok(byte) = from.read_u8().await {
            up.write_all(&[byte]).await.expect("the edge reads");
            count += 1;
        }
        drop(up);
        back.await.expect("no panic").expect("the edge answers");
        count
    });
    assert_eq!(visit(address, "shop.test").await.expect("served"), greeting(&shop.backend));
    assert!(relay.await.expect("no panic") > 200);
    edge.stop().await;
}

#[tokio::test]
async fn no_cross_env_route() {
    let own = Server::tls(1, env(1)).await;
    let foreign = Server::tls(2, env(2)).await;
    let edge = TestEdge::start();
    let backends = vec![foreign.backend.clone(), own.backend.clone()];
    let routes = vec![
        tls_route(env(1), "shop.test", backends),
        tls_route(env(1), "only-foreign.test", vec![foreign.backend.clone()]),
        foreign.tls_route("shop.test"),
    ];
    edge.apply(1, routes).await;
    for _ in 0..10 {
        assert_eq!(visit(edge.tls(), "shop.test").await.expect("served"), greeting(&own.backend));
    }
    assert!(visit(edge.tls(), "only-foreign.test").await.is_err());
    until("the end is counted", || edge.result("no_backend") == 1).await;
    assert_eq!(edge.metric("holdfast_edge_plan_left_out"), 3, "two backends and a doubled name");
    edge.stop().await;
}

#[tokio::test]
async fn balances_connections_round_robin() {
    let servers =
        [Server::plain(1, env(1)).await, Server::plain(2, env(1)).await, Server::plain(3, env(1)).await];
    let edge = TestEdge::start();
    let port = free_port();
    let backends: Vec<Backend> = servers.iter().map(|server| server.backend.clone()).collect();
    edge.apply(1, vec![tcp_route(env(1), port, backends)]).await;
    for _ in 0..30 {
        visit_tcp(loopback(port)).await.expect("served");
    }
    for server in &servers {
        let opened = edge.of("backend_opened_total", server.backend.instance);
        assert!((10..=12).contains(&opened), "{opened}");
    }
    edge.stop().await;
}

#[tokio::test]
async fn each_direction_closes_independently() {
    let (listener, backend) = raw_backend(1).await;
    let edge = TestEdge::start();
    let port = free_port();
    edge.apply(1, vec![tcp_route(env(1), port, vec![backend])]).await;

    // The client closes first and still gets the complete response, which is larger than any buffer.
    let response: Vec<u8> = (0..6_000_000u32).map(|index| (index % 251) as u8).collect();
    let (mut client, mut server) = connect_pair(port, &listener).await;
    client.write_all(b"request").await.expect("open");
    client.shutdown().await.expect("open");
    let mut request = Vec::new();
    server.read_to_end(&mut request).await.expect("the client's end comes through");
    assert_eq!(request, b"request");
    let sent = response.clone();
    let server = tokio::spawn(async move {
        server.write_all(&sent).await.expect("the client still reads");
    });
    let mut got = Vec::new();
    client.read_to_end(&mut got).await.expect("a whole response");
    assert!(got == response, "{} bytes of {}", got.len(), response.len());
    server.await.expect("no panic");
    until("it is counted", || edge.result("client_closed") == 1).await;
    assert_eq!(edge.of("backend_closed_first_total", instance(1)), 0);

    // The backend closes first and still gets everything from the client. It also speaks first, although the
    // edge now expects the client to.
    let (mut client, mut server) = connect_pair(port, &listener).await;
    server.write_all(b"only this").await.expect("open");
    server.shutdown().await.expect("open");
    let mut got = Vec::new();
    client.read_to_end(&mut got).await.expect("the backend's end comes through");
    assert_eq!(got, b"only this");
    let sent = response.clone();
    let client = tokio::spawn(async move {
        client.write_all(&sent).await.expect("the backend still reads");
    });
    let mut got = Vec::new();
    server.read_to_end(&mut got).await.expect("all of it");
    assert!(got == response, "{} bytes of {}", got.len(), response.len());
    client.await.expect("no panic");
    drop(server);
    until("it is counted", || edge.result("backend_closed") == 1).await;
    assert_eq!(edge.of("backend_closed_first_total", instance(1)), 1);
    edge.stop().await;
}

/// During a rollout, instances of two releases serve one route, and each gets the protocol that its own
/// release declares. A backend without a declaration gets the protocol of the route. The header has the
/// client's address.
#[tokio::test]
async fn each_backend_gets_the_protocol_it_declares() {
    const HEADER: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
    let edge = TestEdge::start();
    let port = free_port();
    let cases = [
        (ProxyProtocol::Off, Some(ProxyProtocol::V2), true),
        (ProxyProtocol::V2, Some(ProxyProtocol::Off), false),
        (ProxyProtocol::V2, None, true),
        (ProxyProtocol::Off, None, false),
    ];
    for (nth, (by_route, own, has_header)) in (1..).zip(cases) {
        let (listener, backend) = raw_backend(nth.into()).await;
        let target = Backend { proxy_protocol: own, ..backend };
        let route = EdgeRoute { proxy_protocol: by_route, ..tcp_route(env(1), port, vec![target]) };
        edge.apply(nth, vec![route]).await;
        let mut client = TcpStream::connect(loopback(port)).await.expect("the port is open");
        client.write_all(b"hello").await.expect("open");
        client.shutdown().await.expect("open");
        let (mut server, _) = listener.accept().await.expect("the edge connects");
        let mut got = Vec::new();
        server.read_to_end(&mut got).await.expect("all of it");
        assert_eq!(got.starts_with(HEADER), has_header, "{by_route:?} with {own:?}");
        if has_header {
            assert_eq!(&got[12..16], b"\x21\x21\x00\x24");
            assert_eq!(got[16..32], std::net::Ipv6Addr::LOCALHOST.octets());
            assert_eq!(got[48..50], client.local_addr().expect("open").port().to_be_bytes());
            assert_eq!(got[50..52], port.to_be_bytes());
        }
        assert_eq!(&got[if has_header { 52 } else { 0 }..], b"hello");
    }
    edge.stop().await;
}

#[tokio::test]
async fn postgresql_clients_are_routed_by_server_name() {
    const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
    const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 48];
    let secure = Server::tls(1, env(1)).await;
    let (front, database) = raw_backend(2).await;
    let edge = TestEdge::start();
    edge.apply_acked(1, vec![tls_route(env(1), "db.test", vec![database])]).await;
    let inner = secure.backend.address;
    tokio::spawn(async move {
        let (mut stream, _) = front.accept().await?;
        assert_eq!(stream.read_u64().await?.to_be_bytes(), SSL_REQUEST);
        stream.write_all(b"S").await?;
        tokio::io::copy_bidirectional(&mut stream, &mut TcpStream::connect(inner).await?).await
    });
    let mut stream = TcpStream::connect(edge.tls()).await.expect("accepted");
    for (request, response) in [(GSS_REQUEST, b'N'), (SSL_REQUEST, b'S')] {
        stream.write_all(&request).await.expect("written");
        assert_eq!(stream.read_u8().await.expect("a response"), response);
    }
    let mut stream = tls_over(stream, "db.test", TlsOptions::default()).await.expect("a handshake");
    assert_eq!(read_greeting(&mut stream).await.expect("a line"), greeting(&secure.backend));
    let without_tls = [0, 0, 0, 8, 0, 3, 0, 0];
    assert_eq!(send_raw(edge.tls(), &without_tls).await, b"");
}
