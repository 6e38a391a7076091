//! Pages of numbered rows.

use holdfast_api::PageQuery;
use holdfast_resources_config::namespace_requests::newest_first;

#[test]
fn numbered_items_are_listed_newest_first_once_each() {
    for count in 0..8 {
        for limit in 1..9 {
            let mut query = PageQuery { limit: Some(limit), ..PageQuery::default() };
            let mut all = Vec::new();
            loop {
                let page = newest_first(count, &query, Some).expect("a page");
                all.extend(page.rows);
                match page.next {
                    Some(next) => query.cursor = Some(next),
                    None => break,
                }
            }
            assert_eq!(all, (1..=count).rev().collect::<Vec<_>>(), "{limit}");
        }
    }
    let wrong = PageQuery { cursor: Some("x".into()), ..PageQuery::default() };
    assert!(newest_first(3, &wrong, Some).is_err());
}
