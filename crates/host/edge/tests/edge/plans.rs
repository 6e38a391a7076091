//! Plans that change under load, are refused or acknowledged, and are kept without the control plane.

use crate::{connection_failures::Silent, fixture::*};
use holdfast_types::plan::{EdgePlan, NodeRole};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::net::TcpStream;

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_changes_under_load_drop_and_misroute_nothing() {
    const CHANGES: u64 = 2000;
    let mut shop = Vec::new();
    let mut blog = Vec::new();
    let mut raw = Vec::new();
    for number in 0..3 {
        shop.push(Server::tls(10 + number, env(1)).await);
        blog.push(Server::tls(20 + number, env(2)).await);
        raw.push(Server::plain(30 + number, env(3)).await);
    }
    let edge = TestEdge::start();
    let port = free_port();
    let coming = free_port();
    let tls = edge.tls();
    let raw_address = loopback(port);
    let change = |generation: u64| {
        let some = |servers: &[Server]| {
            let out = (generation % 4) as usize;
            let kept = servers.iter().enumerate().filter(|(index, _)| *index != out);
            let mut backends: Vec<_> = kept.map(|(_, server)| server.backend.clone()).collect();
            backends.rotate_left(generation as usize % 2);
            backends
        };
        let mut routes = vec![
            tls_route(env(1), "shop.test", some(&shop)),
            tls_route(env(2), "blog.test", some(&blog)),
            tcp_route(env(3), port, some(&raw)),
        ];
        if generation.is_multiple_of(3) {
            routes.push(tcp_route(env(3), coming, some(&raw)));
            routes.push(tls_route(env(2), "sometimes.test", some(&shop)));
        }
        plan(generation, routes)
    };
    edge.control.publish(change(1));
    until("the first plan is served", || {
        edge.handle.generation().get() == 1 && std::net::TcpStream::connect(raw_address).is_ok()
    })
    .await;

    let over = Arc::new(AtomicBool::new(false));
    let visits = Arc::new(AtomicU64::new(0));
    let mut workers = Vec::new();
    for worker in 0..3 {
        let over = Arc::clone(&over);
        let visits = Arc::clone(&visits);
        workers.push(tokio::spawn(async move {
            while !over.load(SeqCst) {
                let (reached, owner) = match worker % 3 {
                    0 => (visit(tls, "shop.test").await, env(1)),
                    1 => (visit(tls, "blog.test").await, env(2)),
                    _ => (visit_tcp(raw_address).await, env(3)),
                };
                let reached = reached.expect("no connection is dropped");
                assert!(reached.ends_with(&format!(" {owner}\n")), "{reached} is not of {owner}");
                visits.fetch_add(1, SeqCst);
            }
        }));
    }
    for host in ["shop.test", "blog.test"] {
        let mut stream = tls_connect(tls, host, TlsOptions::default()).await.expect("served");
        let over = Arc::clone(&over);
        workers.push(tokio::spawn(async move {
            read_greeting(&mut stream).await.expect("served");
            while !over.load(SeqCst) {
                check_echo(&mut stream, &[7; 5000]).await.expect("an open connection is not touched");
            }
        }));
    }
    for generation in 2..=CHANGES {
        edge.control.publish(change(generation));
        until("the change is in effect", || edge.handle.generation().get() == generation).await;
    }
    over.store(true, SeqCst);
    for worker in workers {
        worker.await.expect("no worker fails");
    }
    assert_eq!(edge.metric("holdfast_edge_plans_total"), CHANGES);
    assert!(visits.load(SeqCst) > 500, "only {} visits", visits.load(SeqCst));
    for result in ["no_route", "no_backend", "backends_failed"] {
        assert_eq!(edge.result(result), 0, "{result}");
    }
    until("all of it is acknowledged", || edge.control.acknowledged() == CHANGES).await;
    edge.stop().await;
}

#[tokio::test]
async fn connect_attempt_from_older_plan_delays_ack() {
    let silent = Silent::new(1);
    let edge = TestEdge::start_with(|config| config.connect_wait = Duration::from_millis(1500));
    let port = free_port();
    edge.apply_acked(1, vec![tcp_route(env(1), port, vec![silent.backend.clone()])]).await;
    let waiting = TcpStream::connect(loopback(port)).await.expect("the edge accepts");
    until("it looks for its backend", || edge.handle.open_connections() == 1).await;
    edge.apply(2, vec![tcp_route(env(1), port, vec![])]).await;
    assert_eq!(
        edge.metric("holdfast_edge_plan_acknowledged_generation"),
        1,
        "the attempt may still reach the backend"
    );
    until("the attempt ends", || edge.handle.open_connections() == 0).await;
    until("the second plan is acknowledged", || edge.control.acknowledged() == 2).await;
    drop(waiting);
    edge.stop().await;
}

#[tokio::test]
async fn an_instance_drains_until_its_last_connection_ends() {
    let old = Server::tls(1, env(1)).await;
    let new = Server::tls(2, env(1)).await;
    let edge = TestEdge::start();
    edge.apply_acked(1, vec![old.tls_route("shop.test")]).await;
    let (mut stream, reached) = edge.connect("shop.test").await;
    assert_eq!(reached, greeting(&old.backend));
    edge.apply_acked(2, vec![new.tls_route("shop.test")]).await;
    let lease = edge.control.lease().expect("renewed");
    assert_eq!((lease.role, lease.draining), (NodeRole::Edge, vec![instance(1)]));
    assert_eq!(lease.draining_requests, [], "a relayed connection is no request");
    for _ in 0..5 {
        assert_eq!(visit(edge.tls(), "shop.test").await.expect("served"), greeting(&new.backend));
    }
    check_echo(&mut stream, b"still here").await.expect("the open one is not touched");
    drop(stream);
    until("it has drained", || edge.control.lease().is_some_and(|lease| lease.draining.is_empty())).await;
    assert_eq!(edge.of("backend_closed_first_total", instance(1)), 0);
    edge.stop().await;
}

#[tokio::test]
async fn a_moved_name_is_served_by_its_new_owner_only() {
    let servers = [Server::tls(1, env(1)).await, Server::tls(2, env(2)).await];
    let edge = TestEdge::start();
    for generation in 1..=40 {
        let owner = &servers[generation as usize % 2].backend;
        edge.control.publish(plan(generation, vec![tls_route(owner.env, "shop.test", vec![owner.clone()])]));
        until("the plan is acknowledged", || {
            edge.metric("holdfast_edge_plan_acknowledged_generation") == generation
        })
        .await;
        assert_eq!(visit(edge.tls(), "shop.test").await.expect("served"), greeting(owner));
    }
    edge.stop().await;
}

#[tokio::test]
async fn generation_never_falls() {
    let dir = tempfile::tempdir().expect("a directory");
    let control = Control::new();
    let newer = Server::tls(1, env(1)).await;
    let older = Server::tls(2, env(1)).await;
    let edge = start(config(dir.path()), Some(&control));
    edge.apply_acked(5, vec![newer.tls_route("shop.test")]).await;
    control.publish(plan(4, vec![older.tls_route("shop.test")]));
    until("the older plan is refused", || edge.metric("holdfast_edge_plans_refused_total") > 0).await;
    assert_eq!(visit(edge.tls(), "shop.test").await.expect("served"), greeting(&newer.backend));
    let other = plan(6, vec![older.tls_route("shop.test")]);
    let refused = edge.metric("holdfast_edge_plans_refused_total");
    control.publish(EdgePlan { cluster: "another".into(), ..other });
    until("the other's plan is refused", || edge.metric("holdfast_edge_plans_refused_total") > refused + 1)
        .await;
    assert_eq!(visit(edge.tls(), "shop.test").await.expect("served"), greeting(&newer.backend));
    assert_eq!(control.acknowledged(), 5);
    edge.stop().await;
    let edge = start(config(dir.path()), None);
    assert_eq!(edge.handle.generation().get(), 5);
    edge.stop().await;
}

#[tokio::test]
async fn fm_e2_edge_serves_from_disk_without_control() {
    let dir = tempfile::tempdir().expect("a directory");
    let control = Control::new();
    let shop = Server::tls(1, env(1)).await;
    let raw = Server::plain(2, env(2)).await;
    let port = free_port();
    let machine = tokio::runtime::Runtime::new().expect("a runtime of its own");
    let edge = {
        let _there = machine.enter();
        start(config(dir.path()), Some(&control))
    };
    let routes = vec![shop.tls_route("shop.test"), raw.tcp_route(port)];
    control.publish(plan(7, routes));
    until("the plan is acknowledged", || control.acknowledged() == 7).await;
    // The edge is killed without any cleanup.
    machine.shutdown_background();
    edge.task.await.expect_err("it was cut off");
    until("its port is free", || std::net::TcpListener::bind(loopback(port)).is_ok()).await;

    control.set_up(false);
    let edge = start(config(dir.path()), Some(&control));
    assert_eq!(visit(edge.tls(), "shop.test").await.expect("at once"), greeting(&shop.backend));
    until("the raw port is open", || edge.metric("holdfast_edge_ports_waiting") == 0).await;
    assert_eq!(visit_tcp(loopback(port)).await.expect("served"), greeting(&raw.backend));
    assert_eq!(edge.handle.generation().get(), 7);

    control.set_up(true);
    control.publish(plan(8, vec![shop.tls_route("shop.test")]));
    until("it catches up", || control.acknowledged() == 8).await;
    edge.stop().await;
}

#[tokio::test]
async fn fm_a_edge_serves_while_control_is_down() {
    let shop = Server::tls(1, env(1)).await;
    let edge = TestEdge::start();
    edge.apply_acked(1, vec![shop.tls_route("shop.test")]).await;
    let (mut stream, _) = edge.connect("shop.test").await;
    edge.control.set_up(false);
    until("the edge knows", || edge.metric("holdfast_edge_control_linked") == 0).await;
    for _ in 0..50 {
        assert_eq!(visit(edge.tls(), "shop.test").await.expect("served"), greeting(&shop.backend));
        check_echo(&mut stream, b"still here").await.expect("open connections are not touched");
    }
    edge.control.publish(plan(2, vec![shop.tls_route("shop.test")]));
    edge.control.set_up(true);
    until("it catches up", || edge.control.acknowledged() == 2).await;
    check_echo(&mut stream, b"still here").await.expect("open connections are not touched");
    drop(stream);
    edge.stop().await;
}

#[tokio::test]
async fn plan_shows_that_the_server_is_back_before_a_lease_is_renewed() {
    let edge = TestEdge::start();
    edge.apply_acked(1, Vec::new()).await;
    edge.control.set_up(false);
    until("the edge knows", || edge.metric("holdfast_edge_control_linked") == 0).await;
    edge.control.renewal_hangs.store(true, SeqCst);
    until("a renewal waits", || !edge.control.renewal_hangs.load(SeqCst)).await;

    edge.control.set_up(true);
    edge.apply(2, Vec::new()).await;

    assert_eq!(edge.metric("holdfast_edge_control_linked"), 1);
    edge.stop().await;
}

#[tokio::test]
async fn only_removed_ports_are_closed() {
    let raw = Server::plain(1, env(1)).await;
    let edge = TestEdge::start();
    let stays = free_port();
    let goes = free_port();
    let route = |port| raw.tcp_route(port);
    edge.apply(1, vec![route(stays), route(goes)]).await;
    let mut on_gone = TcpStream::connect(loopback(goes)).await.expect("open");
    read_greeting(&mut on_gone).await.expect("served");
    edge.control.publish(plan(2, vec![route(stays)]));
    until("it is closed", || !is_open(goes)).await;
    check_echo(&mut on_gone, b"still here").await.expect("only the listener is closed");
    assert_eq!(visit_tcp(loopback(stays)).await.expect("served"), greeting(&raw.backend));
    edge.control.publish(plan(3, vec![route(goes)]));
    until("it is open again", || is_open(goes)).await;
    assert_eq!(visit_tcp(loopback(goes)).await.expect("served"), greeting(&raw.backend));
    drop(on_gone);
    edge.stop().await;
}

#[tokio::test]
async fn replaces_hung_plan_stream_after_lease_succeeds() {
    let dir = tempfile::tempdir().expect("a directory");
    let control = Control::new();
    control.set_up(false);
    control.hangs.store(true, SeqCst);
    control.publish(plan(1, Vec::new()));
    let edge = start(config(dir.path()), Some(&control));
    until("the request hangs", || !control.hangs.load(SeqCst)).await;
    control.set_up(true);
    until("the plan is in effect", || edge.handle.generation().get() == 1).await;
}
