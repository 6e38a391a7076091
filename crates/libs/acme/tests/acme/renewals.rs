//! When certificates are renewed. Renewal information comes from the stand-in in `fault_proxy`.

use crate::fake_host::{Fixture, duration};
use std::collections::BTreeMap;

const NAME: &str = "shop.example";

#[tokio::test]
async fn renewal_is_after_two_thirds_of_any_lifetime() {
    let mut fixture = Fixture::new().await;
    fixture.config.counts_limits = false;
    for (lifetime, before, after) in [("30s", "19s", "1s"), ("6d", "95h", "1h"), ("90d", "59d", "1d")] {
        fixture.host.state().names.clear();
        fixture.proxy.state().lifetime = duration(lifetime);
        fixture.order(NAME).await;
        for _ in 0..2 {
            let first = fixture.certificate(NAME);
            fixture.advance(before).await;
            assert_eq!(fixture.certificate(NAME), first);
            fixture.advance(after).await;
            assert_eq!(fixture.certificate(NAME).not_before, first.two_thirds(), "{lifetime}");
        }
    }
}

#[tokio::test]
async fn retry_interval_scales_with_short_lifetime() {
    let mut fixture = Fixture::new().await;
    fixture.proxy.state().lifetime = duration("30s");
    fixture.schedule_outage("15s", "28s");
    fixture.want(NAME);
    fixture.advance("31s").await;
    let state = fixture.host.state();
    assert_eq!((state.issued, state.gaps.len()), (2, 0));
}

#[tokio::test]
async fn renewal_follows_ari_window_and_sets_replaces() {
    let mut fixture = Fixture::new().await;
    fixture.proxy.state().windows = Some(BTreeMap::new());
    fixture.order(NAME).await;
    let first = fixture.certificate(NAME);
    let id = first.renewal_id.clone().expect("it has one");
    let start = first.not_before.plus(duration("70d"));
    let end = first.not_before.plus(duration("72d"));
    fixture.proxy.state().windows = Some([(id.clone(), (start, end))].into());
    fixture.advance("1d").await;
    let suggestions = fixture.proxy.state().suggestions;
    let writes = fixture.host.state().writes;
    fixture.advance("3d").await;
    assert_eq!(fixture.proxy.state().suggestions - suggestions, 24, "every three hours, as Retry-After says");
    assert_eq!(fixture.host.state().writes, writes, "the same window is not stored again");
    fixture.advance("69d").await;
    let second = fixture.certificate(NAME);
    assert!((start.minus(duration("1s"))..end).contains(&second.not_before), "{second:?}");
    assert_eq!(fixture.proxy.state().orders[1].1, Some(id));

    // A window in the past, as before a revocation; and a CA that refuses `replaces`.
    fixture.proxy.state().windows =
        Some([(second.renewal_id.clone().expect("it has one"), (first.not_before, start))].into());
    fixture.proxy.state().refuses_replaces = true;
    fixture.advance("6h").await;
    assert_ne!(fixture.certificate(NAME), second);
    assert_eq!(fixture.proxy.state().orders[2..], [(NAME.to_owned(), None)]);
}
