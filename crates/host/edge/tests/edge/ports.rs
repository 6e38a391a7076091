//! Ports that belong to no route: those reserved for Holdfast, and those in use by another program.

use crate::fixture::*;
use holdfast_edge::Config;
use std::{collections::BTreeSet, net::TcpListener};

/// A restarted server finds its port free, whatever an older log allowed, also if the edge starts without the
/// server.
#[tokio::test]
async fn routes_cannot_bind_server_ports() {
    let dir = tempfile::tempdir().expect("a directory");
    let control = Control::new();
    let backend = Server::plain(1, env(1)).await;
    let api = free_port();
    let own = free_port();
    let config = || Config { servers: [api].into(), ..config(dir.path()) };
    let edge = start(config(), Some(&control));
    let routes = [api, own, 7070].map(|port| backend.tcp_route(port));
    control.publish(plan(1, routes.into()));
    until("the other route is served", || is_open(own)).await;
    assert!(!is_open(api));
    assert_eq!(edge.metric("holdfast_edge_plan_left_out"), 2, "and that is shown");
    edge.stop().await;

    let edge = start(config(), None);
    until("the other route is served from disk", || is_open(own)).await;
    assert!(!is_open(api));
    TcpListener::bind(loopback(api)).expect("it is free for the server");
    edge.stop().await;
}

#[tokio::test]
async fn a_reserved_port_stays_closed_without_servers() {
    let dir = tempfile::tempdir().expect("a directory");
    let control = Control::new();
    let backend = Server::plain(1, env(1)).await;
    let reserve = |ports: Option<BTreeSet<u16>>| *control.reserved.lock().expect("not poisoned") = ports;
    let peers = free_port();
    let own = free_port();
    let edge = start(config(dir.path()), Some(&control));
    let routes = [peers, own].map(|port| backend.tcp_route(port));
    control.publish(plan(1, routes.into()));
    until("both routes are served", || is_open(peers) && is_open(own)).await;
    reserve(Some([peers].into()));
    until("the port is closed", || !is_open(peers)).await;
    assert!(is_open(own));
    edge.stop().await;

    let edge = start(config(dir.path()), None);
    until("the other route is served from disk", || is_open(own)).await;
    assert!(!is_open(peers), "the reservation is stored");
    edge.stop().await;

    // A server that does not know all of them yet releases none.
    reserve(None);
    let edge = start(config(dir.path()), Some(&control));
    let before = control.leases.lock().expect("not poisoned").len();
    until("a lease is answered", || control.leases.lock().expect("not poisoned").len() > before + 1).await;
    assert!(!is_open(peers));
    reserve(Some(BTreeSet::new()));
    until("the port is a route's again", || is_open(peers)).await;
    edge.stop().await;
}

#[tokio::test]
async fn lease_reports_ports_in_use() {
    let other = TcpListener::bind(loopback(0)).expect("a port");
    let taken = other.local_addr().expect("bound").port();
    let own = free_port();
    let edge = TestEdge::start();
    edge.control.publish(plan(1, vec![tcp_route(env(1), taken, vec![]), tcp_route(env(1), own, vec![])]));
    until("the free port is open", || is_open(own)).await;
    let is_listed = |port| edge.control.lease().is_some_and(|lease| lease.ports.others.contains(&port));
    until("the lease names the other program's port", || is_listed(taken)).await;
    let ports = edge.control.lease().expect("a lease").ports;
    assert!(!ports.others.contains(&own) && !ports.others.contains(&edge.tls().port()), "{ports:?}");
    assert!(ports.own.contains(&edge.tls().port()) && ports.own.contains(&7070), "{ports:?}");
    drop(other);
    until("the edge has the port", || is_open(taken)).await;
    until("the lease drops it", || !is_listed(taken)).await;
    edge.stop().await;
}

#[tokio::test]
async fn lease_names_digest_of_last_instance_sources() {
    let edge = TestEdge::start();
    let digest = || edge.control.lease()?.instance_sources_digest;
    until("a lease names the digest", || digest() == Some(sources_digest())).await;
    assert_eq!(edge.control.leases.lock().expect("not poisoned")[0].instance_sources_digest, None);
    edge.stop().await;
}
