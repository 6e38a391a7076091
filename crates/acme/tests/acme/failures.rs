//! A CA that fails, is away, or has limits.

use crate::fake_host::{Stage, span};
use holdfast_acme::Host;
use holdfast_testkit::free_ports;
use holdfast_types::certificate::Cause;

/// `HOLDFAST_NAMES` sets the number of names.
#[tokio::test]
async fn certificates_stay_valid_through_ca_errors_and_outage() {
    let count = std::env::var("HOLDFAST_NAMES").map_or(30, |count| count.parse().expect("a number"));
    let mut stage =
        Stage::with(|pebble| (pebble.refused_nonces, pebble.reused_authorizations) = (30, 50)).await;
    stage.front.state().fails_half = true;
    stage.config.pause = span("0ms");
    // Sixty names under a domain are more than one week allows.
    let names: Vec<String> =
        (0..count).map(|index| format!("app{index}.shop{}.example", index / 60)).collect();
    names.iter().for_each(|name| stage.want(name));
    // The CA is away for three days from just before the first renewal. The server restarts every four days.
    let start = stage.fake_host.now();
    stage.front.state().away = (start.plus(span("59d")), start.plus(span("62d")));
    for day in (4..=92).step_by(4) {
        stage.pass("4d").await;
        stage.restart();
        for name in names.iter().filter(|_| day >= 8) {
            assert!(stage.certificate(name).not_after > stage.fake_host.now(), "{name} on day {day}");
        }
    }
    let (front, fake_host) = (stage.front.state(), stage.fake_host.state());
    println!(
        "{count} names: {} certificates, {} orders, {} requests, {} failed, {} nonces refused, {} writes",
        front.issued.len(),
        front.orders.len(),
        front.requests,
        front.failed,
        front.refused_nonces,
        fake_host.writes
    );
    assert_eq!((&fake_host.gaps[..], &front.broken[..]), (&[][..], &[][..]));
    assert_eq!((fake_host.issued, front.failed_validations.len()), (2 * count, 0));
    // An order is given up after a day, even if its certificate has been issued.
    assert!(front.issued.len() <= 2 * count + 1 + count / 100);
    assert!(front.failed > 10 * count && front.refused_nonces > count);
}

#[tokio::test]
async fn ca_outage_backs_off_and_reports_reason_per_name() {
    let mut stage = Stage::new().await;
    let start = stage.fake_host.now();
    stage.front.state().away = (start, start.plus(span("1d")));
    let names: Vec<String> = (0..200).map(|index| format!("shop{index}.example")).collect();
    names.iter().for_each(|name| stage.want(name));
    stage.pass("1h").await;
    for name in &names {
        stage.failed(name, Cause::Unavailable, &["cannot reach the CA"]);
    }
    let tries = stage.front.state().requests / holdfast_acme::ACME_REQUEST_ATTEMPTS_MAX as usize;
    assert!(tries <= holdfast_acme::ACME_JOBS + 10, "{tries} tries");
    assert!(stage.fake_host.state().writes <= names.len() + tries);
}

#[tokio::test]
async fn ca_failure_for_one_name_does_not_block_others() {
    let mut stage = Stage::new().await;
    stage.front.state().refusal =
        Some(("a.example", 500, "serverInternal", "Error creating new order", None));
    stage.want("a.example");
    stage.pass("1h").await;
    stage.want("b.example");
    stage.pass("31m").await;
    stage.certificate("b.example");
    stage.failed("a.example", Cause::Unavailable, &["Error creating new order"]);
}

#[tokio::test]
async fn retry_after_outlasts_restarts_and_requests() {
    let mut stage = Stage::new().await;
    for (name, detail, other, is_of_all) in [
        ("a.example", "too many certificates already issued for \"a.example\"", "b.example", false),
        ("c.example", "too many new orders from this account", "d.example", true),
    ] {
        stage.front.state().refusal = Some((name, 429, "rateLimited", detail, Some(7200)));
        stage.want(name);
        stage.pass("0s").await;
        stage.front.state().refusal = None;
        stage.restart();
        stage.request(name);
        stage.want(other);
        stage.pass("119m").await;
        stage.failed(name, Cause::RateLimit, &[detail]);
        assert_eq!(stage.name(other).certificate.is_none(), is_of_all);
        stage.pass("1m").await;
        stage.certificate(name);
        stage.certificate(other);
    }
}

#[tokio::test]
async fn limits_of_names_and_domains_hold_across_restarts() {
    let mut stage = Stage::new().await;
    for _ in 0..8 {
        // As if its route were removed and added again.
        stage.want("again.example");
        stage.restart();
        stage.pass("1m").await;
    }
    stage.failed("again.example", Cause::RateLimit, &["5 certificates for again.example in 7d"]);
    (0..53).for_each(|index| stage.want(&format!("app{index}.shop.example")));
    stage.pass("1h").await;
    stage.restart();
    stage.pass("1h").await;
    assert_eq!(stage.fake_host.state().issued, 4 + 49);
    stage.pass("2d").await;
    assert!(stage.fake_host.wanted().iter().all(|wanted| wanted.certificate.is_some()));
    assert_eq!(stage.front.state().broken, [""; 0]);
}

#[tokio::test]
async fn failed_validations_stay_within_rate_limit() {
    let [closed] = free_ports().expect("a port");
    let mut stage = Stage::with(|pebble| (pebble.http_port, pebble.tls_port) = (closed, closed)).await;
    stage.want("shop.example");
    for _ in 0..10 {
        stage.request("shop.example");
        stage.restart();
        stage.pass("1m").await;
    }
    assert_eq!(stage.front.state().failed_validations.len(), 4);
    stage.pass("7d").await;
    // The tries alternate between both challenges, at random intervals: either may be the last.
    let message = stage.failed("shop.example", Cause::Validation, &[&format!(":{closed}")]);
    let problem = if message.contains("TLS-ALPN-01") { "unauthorized" } else { "connection" };
    assert!(message.contains(&format!("urn:ietf:params:acme:error:{problem}")), "{message}");
    let front = stage.front.state();
    assert!(front.broken.is_empty() && front.failed_validations.len() < 25, "{:?}", front.broken);
}

#[tokio::test]
async fn request_during_failed_attempt_triggers_retry() {
    let [closed] = free_ports().expect("a port");
    let mut stage = Stage::with(|pebble| (pebble.http_port, pebble.tls_port) = (closed, closed)).await;
    stage.fake_host.state().requests_meanwhile = true;
    stage.want("shop.example");
    stage.pass("1s").await;
    assert_eq!(stage.front.state().failed_validations.len(), 2);
}
