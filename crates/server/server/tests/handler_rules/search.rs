//! The ranks of matches, and how a query is read.

use holdfast_resources_org::search::{as_id, as_url, rank};

#[test]
fn better_matches_rank_first() {
    let ranks = ["pool", "pools", "pool/size", "db/pool", "spool"].map(|name| rank(&["POOL"], name));
    assert!(ranks[0].is_some() && ranks.windows(2).all(|pair| pair[0] < pair[1]), "{ranks:?}");
    assert!(rank(&["shop", "prod"], "shop/prod").is_some());
    assert_eq!(rank(&["shop", "prod"], "shop/test"), None);
}

#[test]
fn query_is_read_as_url_and_as_id() {
    let (host, path) = as_url("https://ann@Shop.Test:8443/api/x?next=/y").expect("a URL");
    assert_eq!((host.as_str(), path), ("shop.test", "/api/x"));
    assert_eq!(["ins_…5FAV12", "dep_01J8AB…", "shop"].map(as_id), [Some("5FAV12"), Some("01J8AB"), None]);
}
