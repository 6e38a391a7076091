//! Narrow screens: text wraps between words, and a long URL does not widen the page.

use crate::browser::{driver::NARROW, fixture::Console};
use holdfast_testkit::build_busybox;
use serde_json::json;

/// The narrowest screen on which tables still have their columns.
const TABLET: u32 = 780;

#[test]
fn words_stay_whole_and_long_urls_fit_a_phone() {
    let mut console = Console::new();
    let image = build_busybox(&console.dir.path().join("image")).expect("an image");
    console.platform.start().expect("server, agent and edge");
    let manifest = format!(
        "app = 'bookshelf'
        image = '{image}'
        deploy.stable = '200ms'
        routes = [{{ process = 'web' }}]

        [processes.web]
        command = ['httpd', '-f', '-p', '8080']
        memory = '16Mi'
        ports = [8080]
        env.SEARCH_BACKEND_URL = 'https://search.example/{}'",
        "x".repeat(300)
    );
    console.platform.apply(&manifest).expect("holdfast starts").success();

    let browser = console.owner();
    for path in ["/", "/apps/bookshelf/prod", "/apps/bookshelf/prod/settings"] {
        browser.go(&format!("{}{path}", console.platform.url()));
        browser.wait_text("bookshelf");
        for width in [TABLET, NARROW] {
            browser.set_width(width);
            assert_eq!(browser.split_words("main"), json!([]), "{path} at {width} pixels");
            assert!(!browser.scrolls_sideways(), "{path} at {width} pixels");
        }
    }

    drop(browser);
    console.platform.stop().expect("a clean shutdown");
}
