//! CA errors, outages and rate limits.

use crate::fake_host::{Fixture, duration};
use holdfast_acme::Host;
use holdfast_testkit::free_ports;
use holdfast_types::certificate::Cause;

/// `HOLDFAST_NAMES` sets the number of names.
#[tokio::test]
async fn certificates_stay_valid_through_ca_errors_and_outage() {
    let count = std::env::var("HOLDFAST_NAMES").map_or(30, |count| count.parse().expect("a number"));
    let mut fixture =
        Fixture::with(|pebble| (pebble.refused_nonces, pebble.reused_authorizations) = (30, 50)).await;
    fixture.proxy.state().fails_half = true;
    fixture.config.pause = duration("0ms");
    // Sixty names under one domain exceed the weekly rate limit.
    let names: Vec<String> =
        (0..count).map(|index| format!("app{index}.shop{}.example", index / 60)).collect();
    names.iter().for_each(|name| fixture.want(name));
    // The CA is down for three days from just before the first renewal. The server restarts every four days.
    fixture.schedule_outage("59d", "62d");
    for day in (4..=92).step_by(4) {
        fixture.advance("4d").await;
        fixture.restart();
        for name in names.iter().filter(|_| day >= 8) {
            assert!(fixture.certificate(name).not_after > fixture.host.now(), "{name} on day {day}");
        }
    }
    let proxy = fixture.proxy.state();
    let host = fixture.host.state();
    println!(
        "{count} names: {} certificates, {} orders, {} requests, {} failed, {} nonces refused, {} writes",
        proxy.issued.len(),
        proxy.orders.len(),
        proxy.requests,
        proxy.failed,
        proxy.refused_nonces,
        host.writes
    );
    assert_eq!((&host.gaps[..], &proxy.broken[..]), (&[][..], &[][..]));
    assert_eq!((host.issued, proxy.failed_validations.len()), (2 * count, 0));
    // An order is given up after a day, even if its certificate has been issued.
    assert!(proxy.issued.len() <= 2 * count + 1 + count / 100);
    assert!(proxy.failed > 10 * count && proxy.refused_nonces > count);
}

#[tokio::test]
async fn ca_outage_backs_off_and_reports_reason_per_name() {
    let mut fixture = Fixture::new().await;
    fixture.schedule_outage("0s", "1d");
    let names: Vec<String> = (0..200).map(|index| format!("shop{index}.example")).collect();
    names.iter().for_each(|name| fixture.want(name));
    fixture.advance("1h").await;
    for name in &names {
        fixture.failed(name, Cause::Unavailable, &["cannot reach the CA"]);
    }
    let tries = fixture.proxy.state().requests / holdfast_acme::ACME_REQUEST_ATTEMPTS_MAX as usize;
    assert!(tries <= holdfast_acme::ACME_JOBS + 10, "{tries} tries");
    assert!(fixture.host.state().writes <= names.len() + tries);
}

#[tokio::test]
async fn ca_failure_for_one_name_does_not_block_others() {
    let mut fixture = Fixture::new().await;
    fixture.proxy.state().refusal =
        Some(("a.example", 500, "serverInternal", "Error creating new order", None));
    fixture.want("a.example");
    fixture.advance("1h").await;
    fixture.want("b.example");
    fixture.advance("31m").await;
    fixture.certificate("b.example");
    fixture.failed("a.example", Cause::Unavailable, &["Error creating new order"]);
}

#[tokio::test]
async fn retry_after_outlasts_restarts_and_requests() {
    let mut fixture = Fixture::new().await;
    for (name, detail, other, is_of_all) in [
        ("a.example", "too many certificates already issued for \"a.example\"", "b.example", false),
        ("c.example", "too many new orders from this account", "d.example", true),
    ] {
        fixture.proxy.state().refusal = Some((name, 429, "rateLimited", detail, Some(7200)));
        fixture.order(name).await;
        fixture.proxy.state().refusal = None;
        fixture.restart();
        fixture.request(name);
        fixture.want(other);
        fixture.advance("119m").await;
        fixture.failed(name, Cause::RateLimit, &[detail]);
        assert_eq!(fixture.name(other).certificate.is_none(), is_of_all);
        fixture.advance("1m").await;
        fixture.certificate(name);
        fixture.certificate(other);
    }
}

#[tokio::test]
async fn limits_of_names_and_domains_hold_across_restarts() {
    let mut fixture = Fixture::new().await;
    for _ in 0..8 {
        // As if its route were removed and added again.
        fixture.want("again.example");
        fixture.restart();
        fixture.advance("1m").await;
    }
    fixture.failed("again.example", Cause::RateLimit, &["5 certificates for again.example in 7d"]);
    (0..53).for_each(|index| fixture.want(&format!("app{index}.shop.example")));
    fixture.advance("1h").await;
    fixture.restart();
    fixture.advance("1h").await;
    assert_eq!(fixture.host.state().issued, 4 + 49);
    fixture.advance("2d").await;
    assert!(fixture.host.wanted().iter().all(|wanted| wanted.certificate.is_some()));
    assert_eq!(fixture.proxy.state().broken, [""; 0]);
}

#[tokio::test]
async fn failed_validations_stay_within_rate_limit() {
    let [closed] = free_ports().expect("a port");
    let mut fixture = Fixture::with(|pebble| (pebble.http_port, pebble.tls_port) = (closed, closed)).await;
    fixture.want("shop.example");
    for _ in 0..10 {
        fixture.request("shop.example");
        fixture.restart();
        fixture.advance("1m").await;
    }
    assert_eq!(fixture.proxy.state().failed_validations.len(), 4);
    fixture.advance("7d").await;
    // The tries alternate between both challenges, at random intervals: either may be the last.
    let message = fixture.failed("shop.example", Cause::Validation, &[&format!(":{closed}")]);
    let problem = if message.contains("TLS-ALPN-01") { "unauthorized" } else { "connection" };
    assert!(message.contains(&format!("urn:ietf:params:acme:error:{problem}")), "{message}");
    let proxy = fixture.proxy.state();
    assert!(proxy.broken.is_empty() && proxy.failed_validations.len() < 25, "{:?}", proxy.broken);
}

#[tokio::test]
async fn request_during_failed_attempt_triggers_retry() {
    let [closed] = free_ports().expect("a port");
    let mut fixture = Fixture::with(|pebble| (pebble.http_port, pebble.tls_port) = (closed, closed)).await;
    fixture.host.state().requests_meanwhile = true;
    fixture.want("shop.example");
    fixture.advance("1s").await;
    assert_eq!(fixture.proxy.state().failed_validations.len(), 2);
}
