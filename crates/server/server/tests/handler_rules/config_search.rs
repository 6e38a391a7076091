//! Pages of a search among values.

use holdfast_resources_config::values::PageBuilder;
use holdfast_types::limits;

#[test]
fn search_page_can_end_among_deleted_keys() {
    let mut page = PageBuilder::up_to(None);
    let passed =
        (0..limits::CONFIG_LIFETIME_KEYS_MAX * limits::CONFIG_INHERITANCE_DEPTH_MAX).take_while(|_| {
            page.count_scanned();
            !page.is_full()
        });
    assert!((limits::CONFIG_LIFETIME_KEYS_MAX..200_000).contains(&passed.count()));
}
