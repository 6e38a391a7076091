//! What a client sees while another address keeps opening silent connections, ten times as many as the edge has slots.

use crate::{
    median,
    proxies::{FEW_SLOTS, Proxy, SITE},
    rounded,
};
use holdfast_testkit::{Authority, Target};
use serde_json::{Map, Value, json};
use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::{
    net::TcpSocket,
    runtime::{Builder, Runtime},
    time::{sleep, timeout},
};

const HELD: usize = 10 * FEW_SLOTS;
/// Between two silent connections. Without a pause, the flood would take the core of the client and the backend.
const FLOOD_PAUSE: Duration = Duration::from_micros(500);
const REQUESTS: usize = 1000;
const REQUEST_PAUSE: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Measures without and with a flood of this port.
pub fn row(edge: &Proxy, port: u16, authority: &Authority) -> Map<String, Value> {
    let target = Target::tls(edge.https, SITE, authority.der()).expect("a client");
    let (quiet, lost_before) = runtime().block_on(visit(&target));
    assert_eq!(lost_before, 0, "requests fail without a flood");
    let opened = AtomicUsize::new(0);
    let is_over = AtomicBool::new(false);
    let (flooded, lost) = std::thread::scope(|scope| {
        let attack = scope.spawn(|| runtime().block_on(flood(port, &opened, &is_over)));
        while opened.load(Relaxed) < HELD && !attack.is_finished() {
            std::thread::sleep(REQUEST_PAUSE);
        }
        let seen = runtime().block_on(visit(&target));
        is_over.store(true, Relaxed);
        seen
    });
    let figures = [
        ("silent connections", json!(opened.load(Relaxed))),
        ("lost requests", json!(lost)),
        ("quiet median µs", json!(quiet)),
        ("flooded median µs", json!(flooded)),
        ("ratio of medians", json!(rounded(flooded / quiet))),
    ];
    figures.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Sends requests, each on a new connection. Returns their median time in microseconds, and how many failed.
async fn visit(target: &Target) -> (f64, usize) {
    let mut times = Vec::new();
    let mut lost = 0;
    for _ in 0..REQUESTS {
        let began = Instant::now();
        let answer = timeout(TIMEOUT, async { target.connect().await?.get("/").await }).await;
        times.push(began.elapsed().as_micros() as f64);
        lost += usize::from(!matches!(answer, Ok(Ok(answer)) if answer.status == 200));
        sleep(REQUEST_PAUSE).await;
    }
    (median(times), lost)
}

/// Opens connections from another loopback address, and keeps its end of the last [`HELD`].
async fn flood(port: u16, opened: &AtomicUsize, is_over: &AtomicBool) {
    let mut held = VecDeque::new();
    while !is_over.load(Relaxed) {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::from(([127, 0, 0, 2], 0))).expect("a loopback address");
        let stream = match socket.connect(SocketAddr::from(([127, 0, 0, 1], port))).await {
            // The edge has accepted it, and closed it at once.
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => None,
            other => Some(other.expect("the flood reaches the edge")),
        };
        held.extend(stream);
        if held.len() > HELD {
            held.pop_front();
        }
        opened.fetch_add(1, Relaxed);
        // The runtime's timer has a resolution of a millisecond.
        std::thread::sleep(FLOOD_PAUSE);
    }
}
