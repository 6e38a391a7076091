//! Start with a port in use, stop under load, and metrics.

use crate::fixture::*;
use holdfast_edge::{Edge, StartError};
use holdfast_os::RealDisk;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

#[tokio::test]
async fn open_connections_drain_after_shutdown() {
    let server = Server::tls(1, env(1)).await;
    let edge = TestEdge::start();
    edge.apply(1, vec![server.tls_route("shop.test")]).await;
    let (mut stream, _) = edge.connect("shop.test").await;
    edge.shutdown.cancel();
    until("new connections are refused", || std::net::TcpStream::connect(edge.tls()).is_err()).await;
    check_echo(&mut stream, b"still here").await.expect("the open connection still works");
    assert!(!edge.task.is_finished());
    drop(stream);
    edge.stop().await;
}

#[tokio::test]
async fn a_drain_ends_at_its_limit() {
    let server = Server::tls(1, env(1)).await;
    let edge = TestEdge::start_with(|config| config.drain_wait = Duration::from_millis(300));
    edge.apply(1, vec![server.tls_route("shop.test")]).await;
    let (mut stream, _) = edge.connect("shop.test").await;
    let begin = Instant::now();
    let handle = edge.handle.clone();
    edge.stop().await;
    assert!(begin.elapsed() >= Duration::from_millis(300));
    assert!(handle.metrics().contains("connections_total{result=\"stopped\"} 1"));
    assert!(stream.read(&mut [0; 1]).await.is_err(), "cut, not ended");
}

#[tokio::test]
async fn busy_main_port_fails_startup_with_port_in_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let taken = std::net::TcpListener::bind(loopback(0)).expect("a port");
    let address = taken.local_addr().expect("bound");
    let mut config = config(dir.path());
    config.listen_tls = Some(address);
    let error = Edge::start(config, Arc::new(RealDisk), None).err().expect("it is taken");
    assert!(matches!(error, StartError::Listen { .. }));
    assert_eq!(error.to_string(), format!("cannot listen on {address}"));
}

#[tokio::test]
async fn busy_route_port_does_not_block_other_routes() {
    let server = Server::plain(1, env(1)).await;
    let edge = TestEdge::start();
    let port = free_port();
    let taken = std::net::TcpListener::bind(loopback(0)).expect("a port");
    let taken_port = taken.local_addr().expect("bound").port();
    let routes = vec![server.tcp_route(taken_port), server.tcp_route(port)];
    edge.control.publish(plan(1, routes));
    until("the free one is open", || {
        edge.handle.generation().get() == 1 && edge.metric("holdfast_edge_ports_waiting") == 1
    })
    .await;
    assert_eq!(visit_tcp(loopback(port)).await.expect("served"), greeting(&server.backend));
    drop(taken);
    until("the other is open", || edge.metric("holdfast_edge_ports_waiting") == 0).await;
    assert_eq!(visit_tcp(loopback(taken_port)).await.expect("served"), greeting(&server.backend));
    edge.stop().await;
}

#[tokio::test]
async fn metrics_are_served_as_prometheus_text() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.metrics = Some(loopback(0));
    let edge = start(config, None);
    until("metrics are served", || edge.handle.metrics_address().is_some()).await;
    let address = edge.handle.metrics_address().expect("served");
    let get = async |line: &str| {
        let mut stream = TcpStream::connect(address).await.expect("it accepts");
        stream.write_all(format!("{line}\r\nHost: edge\r\n\r\n").as_bytes()).await.expect("open");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("a response");
        response
    };
    let response = get("GET /metrics HTTP/1.1").await;
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    let (_, body) = response.split_once("\r\n\r\n").expect("a head and a body");
    for line in body.lines() {
        let sample = line.strip_prefix("holdfast_edge_").and_then(|rest| rest.rsplit_once(' '));
        let is_sample = sample.is_some_and(|(_, value)| value.parse::<f64>().is_ok());
        assert!(line.starts_with("# HELP ") || line.starts_with("# TYPE ") || is_sample, "{line}");
    }
    assert!(body.contains("\nholdfast_edge_plan_generation 0\n"));
    assert!(get("GET / HTTP/1.1").await.starts_with("HTTP/1.1 404 "));
    edge.stop().await;
}

#[tokio::test]
async fn an_unspecified_address_listens_on_ipv4_and_ipv6() {
    let server = Server::tls(1, env(1)).await;
    let edge = TestEdge::start_with(|config| config.listen_tls = Some("[::]:0".parse().expect("an address")));
    edge.apply(1, vec![server.tls_route("shop.test")]).await;
    let port = edge.tls().port();
    for address in [loopback(port), std::net::SocketAddr::from(([127, 0, 0, 1], port))] {
        assert_eq!(visit(address, "shop.test").await.expect("served"), greeting(&server.backend));
    }
    edge.stop().await;
}

/// With one thread, the edge does not run while the clients connect, so all of them are in the
/// backlog at the stop.
#[tokio::test]
async fn clients_in_the_backlog_are_served_after_a_stop() {
    let secure = Server::tls(1, env(1)).await;
    let plain = Server::plain(2, env(1)).await;
    let edge = TestEdge::start();
    let port = free_port();
    let routes = vec![secure.tls_route("shop.test"), plain.tcp_route(port)];
    edge.apply(1, routes).await;
    // More than a task of the runtime accepts at once.
    let connect = |address| {
        let stream = std::net::TcpStream::connect(address).expect("the backlog has room");
        stream.set_nonblocking(true).expect("an open socket");
        TcpStream::from_std(stream).expect("a runtime")
    };
    // A client of TLS is in the backlog once it has sent its hello.
    let at_tls = connect(edge.tls());
    at_tls.writable().await.expect("connected");
    let mut handshake = std::pin::pin!(tls_over(at_tls, "shop.test", TlsOptions::default()));
    assert!(futures_util::poll!(&mut handshake).is_pending());
    let at_port: Vec<TcpStream> = (0..200).map(|_| connect(loopback(port))).collect();
    edge.shutdown.cancel();
    let mut stream = handshake.await.expect("served");
    assert_eq!(read_greeting(&mut stream).await.expect("served"), greeting(&secure.backend));
    for (number, mut stream) in at_port.into_iter().enumerate() {
        let reply =
            read_greeting(&mut stream).await.unwrap_or_else(|error| panic!("client {number}: {error}"));
        assert_eq!(reply, greeting(&plain.backend));
    }
    drop(stream);
    edge.stop().await;
}
