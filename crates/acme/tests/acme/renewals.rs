//! When certificates are renewed. Renewal information comes from the stand-in in `front`.

use crate::fake_host::{Stage, span};
use holdfast_acme::Host;
use std::collections::BTreeMap;

const NAME: &str = "shop.example";

#[tokio::test]
async fn renewal_is_after_two_thirds_of_any_lifetime() {
    let mut stage = Stage::new().await;
    stage.config.counts_limits = false;
    for (lifetime, before, after) in [("30s", "19s", "1s"), ("6d", "95h", "1h"), ("90d", "59d", "1d")] {
        stage.fake_host.state().names.clear();
        stage.front.state().lifetime = span(lifetime);
        stage.want(NAME);
        stage.pass("0s").await;
        for _ in 0..2 {
            let first = stage.certificate(NAME);
            stage.pass(before).await;
            assert_eq!(stage.certificate(NAME), first);
            stage.pass(after).await;
            assert_eq!(stage.certificate(NAME).not_before, first.two_thirds(), "{lifetime}");
        }
    }
}

#[tokio::test]
async fn retry_interval_scales_with_short_lifetime() {
    let mut stage = Stage::new().await;
    let start = stage.fake_host.now();
    stage.front.state().lifetime = span("30s");
    stage.front.state().away = (start.plus(span("15s")), start.plus(span("28s")));
    stage.want(NAME);
    stage.pass("31s").await;
    let state = stage.fake_host.state();
    assert_eq!((state.issued, state.gaps.len()), (2, 0));
}

#[tokio::test]
async fn renewal_follows_ari_window_and_sets_replaces() {
    let mut stage = Stage::new().await;
    stage.front.state().windows = Some(BTreeMap::new());
    stage.want(NAME);
    stage.pass("0s").await;
    let first = stage.certificate(NAME);
    let id = first.renewal_id.clone().expect("it has one");
    let (start, end) = (first.not_before.plus(span("70d")), first.not_before.plus(span("72d")));
    stage.front.state().windows = Some([(id.clone(), (start, end))].into());
    stage.pass("1d").await;
    let (suggestions, writes) = (stage.front.state().suggestions, stage.fake_host.state().writes);
    stage.pass("3d").await;
    assert_eq!(stage.front.state().suggestions - suggestions, 24, "every three hours, as Retry-After says");
    assert_eq!(stage.fake_host.state().writes, writes, "the same window is not stored again");
    stage.pass("69d").await;
    let second = stage.certificate(NAME);
    assert!((start.minus(span("1s"))..end).contains(&second.not_before), "{second:?}");
    assert_eq!(stage.front.state().orders[1].1, Some(id));

    // A window in the past, as before a revocation; and a CA that refuses `replaces`.
    stage.front.state().windows =
        Some([(second.renewal_id.clone().expect("it has one"), (first.not_before, start))].into());
    stage.front.state().refuses_replaces = true;
    stage.pass("6h").await;
    assert_ne!(stage.certificate(NAME), second);
    assert_eq!(stage.front.state().orders[2..], [(NAME.to_owned(), None)]);
}
