//! The maintenance page, and the team's link.

use super::*;
use holdfast_os::visit_tickets::hash_secret;
use holdfast_types::{
    DurationMs,
    maintenance::{LINK_PATH, MaintenancePlan, Notice},
};

const HTML: (&str, &str) = ("accept", "text/html");

/// Puts the environment 1 into a maintenance whose link has this key.
async fn begin(site: &Site, routes: &[EdgeRoute], notice: Notice, key: &str) {
    let maintenance = MaintenancePlan { notice, key_hash: Some(hash_secret(key.as_bytes())) };
    site.replan(routes.to_vec(), |plan| plan.maintenance = [(env(1), maintenance)].into()).await;
}

#[tokio::test]
async fn visitors_get_the_page_and_other_environments_stay_open() {
    let shop = mirror(1).await;
    let routes = vec![route(HOST, &[&shop]), route("a.shop.test/blog", &[&mirror(2).await])];
    let site = Site::new(routes.clone()).await;
    let notice = Notice {
        message: Some("Back at <2>".to_owned()),
        page: None,
        retry_after: DurationMs::from_secs(600),
    };
    begin(&site, &routes, notice.clone(), "key").await;

    for mut client in site.clients().await {
        let page = client.get_with("/cart", &[HTML]).await;
        assert_eq!(
            (page.status, page.header("retry-after"), page.header("cache-control")),
            (503, "600", "no-store")
        );
        assert!(page.text.contains("Back at &lt;2&gt;"), "{}", page.text);

        let posted = client.fetch(request("/cart", &[]).method("POST"), full("a=b")).await;
        assert_eq!((posted.status, &*posted.text), (503, "Down for maintenance\nBack at <2>\n"));
        assert_eq!(client.fetch(request("/", &[]).method("HEAD"), full("")).await.status, 503);
        assert_eq!(client.get_with("/blog", &[]).await.status, 200);
    }
    assert_eq!(site.edge.of("backend_opened_total", shop.instance), 0);
    assert!(!site.edge.handle.metrics().lines().any(|line| line.contains("5xx") && !line.ends_with(" 0")));

    begin(&site, &routes, Notice { page: Some("<h1>Our own</h1>".into()), ..notice }, "key").await;
    let [mut client, _] = site.clients().await;
    assert_eq!(client.get_with("/", &[HTML]).await.text, "<h1>Our own</h1>");

    site.replan(routes, |_| ()).await;
    assert_eq!(client.get_with("/", &[HTML]).await.status, 200);
}

#[tokio::test]
async fn link_shows_the_app_during_its_own_maintenance() {
    let routes = vec![route(HOST, &[&mirror(1).await])];
    let site = Site::new(routes.clone()).await;
    begin(&site, &routes, Notice::default(), "first").await;
    let [mut client, _] = site.clients().await;

    let wrong = client.get_with(&format!("{LINK_PATH}?key=guess"), &[]).await;
    assert_eq!((wrong.status, wrong.header("set-cookie")), (403, ""));

    let opened = client.get_with(&format!("{LINK_PATH}?key=first"), &[]).await;
    assert_eq!((opened.status, opened.header("location")), (303, "/"));
    let cookie = opened.cookie();
    let seen = client.get_with("/", &[("cookie", &cookie)]).await;
    assert_eq!((seen.status, seen.header("cache-control")), (200, "private"));
    assert!(!seen.text.contains("first"), "{}", seen.text);

    begin(&site, &routes, Notice::default(), "second").await;
    assert_eq!(client.get_with("/", &[("cookie", &cookie)]).await.status, 503);
}

#[tokio::test]
async fn maintenance_closes_the_streams_of_visitors_and_not_those_of_the_team() {
    let routes = vec![route(HOST, &[&endless(1).await])];
    let site = Site::new(routes.clone()).await;
    let [mut client, _] = site.clients().await;
    let (_, mut of_visitor) = site.upgrade("").await;
    soon(check_echo(&mut of_visitor, b"before")).await.expect("an echo");

    begin(&site, &routes, Notice::default(), "key").await;
    assert_eq!(read_all(&mut of_visitor).await, "");

    let cookie = client.get_with(&format!("{LINK_PATH}?key=key"), &[]).await.cookie();
    let (_, mut of_team) = site.upgrade(&format!("Cookie: {cookie}\r\n")).await;
    site.replan(routes, |_| ()).await;
    soon(check_echo(&mut of_team, b"after")).await.expect("an echo");
}
