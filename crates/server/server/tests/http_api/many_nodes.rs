//! Limits that keep many nodes cheap for a server, and stop one node from flooding the log.

use crate::http_api::test_server::*;
use holdfast_api::OverlayReport;
use holdfast_golden::assert_wording;
use holdfast_types::{
    Generation, TokenId,
    overlay::Announcement,
    plan::{Change, NodeRole, Transition},
};
use std::net::SocketAddr;

fn at_port(port: u16) -> OverlayReport {
    let key = format!("{}=", "A".repeat(43)).try_into().expect("a key");
    let endpoint = SocketAddr::from(([192, 0, 2, 1], port));
    OverlayReport {
        announcement: Some(Announcement { key, endpoint, machine: 1 }),
        ..OverlayReport::default()
    }
}

#[tokio::test]
async fn event_wakes_only_affected_streams() {
    let api = TestServer::with_shop().await;
    let mut signals = [
        api.core.plan_changes(ONE, NodeRole::Agent),
        api.core.plan_changes(TWO, NodeRole::Agent),
        api.core.plan_changes(ONE, NodeRole::Edge),
        api.core.overlay_changes(),
    ];
    let mut woken = || signals.each_mut().map(|signal| signal.borrow_and_update().has_changed());

    let one = api.node(NODE_ONE);
    let instance = api.place(ONE).await;
    assert_eq!(woken(), [true, false, false, false], "a placement concerns its agent");
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    let reach = |sequence, change| vec![Transition { instance, sequence, at: START, change }];
    one.report(reach(1, Change::Booting)).await.expect("taken");
    assert_eq!(woken()[1..], [false, false, false]);
    one.report(reach(2, Change::Ready)).await.expect("taken");
    assert_eq!(woken()[1..], [false, true, false], "a backend concerns the edges");
    one.overlay_report(&at_port(1)).await.expect("taken");
    assert_eq!(woken()[2..], [false, true], "an endpoint concerns the overlay");
    let viewer = TokenId::from_u128(22);
    api.revoke(viewer).await;
    assert_eq!(woken(), [true; 4], "each checks its credential");
}

#[tokio::test]
async fn flapping_endpoint_is_rate_limited_and_last_one_kept() {
    let api = TestServer::start().await;
    let burst = holdfast_server::OVERLAY_ANNOUNCE_BURST as u16;
    let one = api.node(NODE_ONE);
    let recorded = || api.core.state().overlay.announced(ONE).map(|announced| announced.endpoint.port());
    let error = || api.core.heartbeats().tunnel(ONE).expect("it has reported").error.clone();
    for _ in 0..burst {
        one.overlay_report(&at_port(0)).await.expect_err("no port; this is not counted");
    }
    for port in 1..=burst * 2 {
        one.overlay_report(&at_port(port)).await.expect("taken");
    }
    assert_eq!(recorded(), Some(burst));
    assert_wording!("endpoint changes too often", error().expect("an error"));

    api.clock.advance(holdfast_server::OVERLAY_ANNOUNCE_INTERVAL);
    one.overlay_report(&at_port(burst * 2)).await.expect("taken");
    assert_eq!((recorded(), error()), (Some(burst * 2), None));
    one.overlay_report(&at_port(1)).await.expect("taken");
    assert_eq!(recorded(), Some(burst * 2), "one for each interval");
}
