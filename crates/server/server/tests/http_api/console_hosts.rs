//! The map of hosts and the page of one.

use crate::http_api::{console::Visitor, scopes::secret_on, test_server::*};
use holdfast_api::{TokenRole, routes};
use holdfast_golden::{assert_wording, element_text};
use reqwest::StatusCode;

#[tokio::test]
async fn host_is_drained_from_its_page() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    let owner = Visitor::new(&api, OWNER).await;
    let link = format!("href=\"/apps/shop/prod/instances/{instance}\"");
    let map = owner.page("/nodes").await;
    for part in ["href=\"/nodes/two\"", &link, "shop/prod/web: allocated, 64 MiB", "64 MiB of 4 GiB"] {
        assert!(map.contains(part), "{part}: {map}");
    }
    let page = owner.page("/nodes/one").await;
    assert!(page.contains(&link) && !page.contains("/do/activate"), "{page}");
    assert!(!owner.page("/nodes/two").await.contains(&link));
    let page = owner.submit("/nodes/one", "drain", &[("node", "one"), ("from_page", "/nodes/one")]).await;
    assert_wording!("started drain", element_text(&page, &["id=\"done\"", "<strong>"]));
    for part in [">draining<", "/do/activate"] {
        assert!(page.contains(part), "{part}: {page}");
    }
    assert_eq!(owner.get("/nodes/on").await.status(), StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn role_on_the_cluster_only_counts_instances_of_others() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await.to_string();
    let secret = secret_on(&api, TokenRole::Operator, &["cluster", "env:main/shop/staging"]).await;
    let rows = api.client(&secret).rows(routes::INSTANCES_BY_NODE, &[]).await.expect("rows");
    assert!(rows.len() == 2 && rows.iter().all(|row| row.instances.is_empty()), "{rows:?}");
    let operator = Visitor::new(&api, &secret).await;
    for path in ["/nodes", "/nodes/one"] {
        let page = operator.page(path).await;
        assert!(page.contains(": 1, 64 MiB") && !page.contains(&instance), "{page}");
    }
}
