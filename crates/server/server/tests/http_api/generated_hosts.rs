//! Routes without a host: their URLs, the domain, and what DNS and certificates need for them.

use crate::http_api::test_server::*;
use holdfast_api::{AppDomain, Code, TokenRole, routes};
use holdfast_types::{
    Generation,
    manifest::{Route, RouteMode},
    plan::{HttpListeners, Lease, Listening, NodeRole},
};

#[tokio::test]
async fn route_without_host_gets_a_url_below_the_domain() {
    let api = TestServer::start().await;
    let plain = "0.0.0.0:8080".parse().ok();
    let tls = "0.0.0.0:443".parse().ok();
    let ports =
        Listening { http: Some(HttpListeners { plain, tls, ..Default::default() }), ..Default::default() };
    let lease = Lease { ports, ..lease(NodeRole::Edge, Generation::ZERO) };
    api.node(NODE_ONE).renew(&lease).await.expect("renewed");
    let mut request = shop(IMAGE);
    request.manifest.routes = vec![Route::new(RouteMode::Http, name("web"), name("http"))];
    let web = request.manifest.processes.get_mut("web").expect("declared");
    web.env.insert("URL".into(), "${routes.web.url}".into());
    let owner = api.owner();
    let records = async || {
        let names = owner.read(routes::DNS, MAIN_ORG).await.expect("names").names;
        names.iter().map(|it| it.name.to_string()).collect::<Vec<_>>()
    };

    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let status = owner.read(routes::ENV, SHOP_PROD).await.expect("a status");
    assert_eq!(status.routes[0].url.as_deref(), Some("http://shop.localhost:8080"));
    assert_eq!(status.routes[0].why, None);
    assert!(owner.plan(&name("main"), &request).await.expect("a plan").changes.is_empty());
    assert!(owner.rows(routes::CERTIFICATES, MAIN_ORG).await.expect("certificates").is_empty());
    assert!(records().await.is_empty());

    let domain = AppDomain { domain: "apps.test".parse().expect("a host name") };
    let developer = api.client_with(TokenRole::Developer).await;
    assert_eq!(code(developer.write(routes::DOMAIN_SET, &[], api.id(), &domain).await), Code::Forbidden);
    api.write(routes::DOMAIN_SET, &[], &domain).await.expect("set");
    assert_eq!(api.client(FOREIGN).read(routes::DOMAIN, &[]).await.expect("the domain"), domain);
    let changes = owner.plan(&name("main"), &request).await.expect("a plan").changes;
    let url = changes.iter().find(|change| change.path == "processes.web.env.URL").expect("a change");
    assert_eq!(url.before.as_deref(), Some("http://shop.localhost:8080"));
    assert_eq!(url.after.as_deref(), Some("https://shop.apps.test"));
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    assert_eq!(records().await, ["*.apps.test"]);
}

#[tokio::test]
async fn route_behind_a_local_proxy_needs_no_port_or_certificate() {
    let api = TestServer::start().await;
    api.core.heartbeats().set_acme_off(true);
    let domain = AppDomain { domain: "apps.test".parse().expect("a host name") };
    api.write(routes::DOMAIN_SET, &[], &domain).await.expect("set");
    let mut request = shop(IMAGE);
    request.manifest.routes = vec![Route::new(RouteMode::Http, name("web"), name("http"))];
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");

    for (proxy, url, lacks_certificate) in [
        ("192.0.2.1/32", "https://shop.apps.test:7443", true),
        ("127.0.0.1/32", "https://shop.apps.test", false),
    ] {
        let http = HttpListeners {
            plain: "127.0.0.1:7080".parse().ok(),
            tls: "127.0.0.1:7443".parse().ok(),
            trusted_proxies: [proxy.parse().expect("a network")].into(),
            ..Default::default()
        };
        let ports = Listening { http: Some(http), ..Default::default() };
        api.node(NODE_ONE)
            .renew(&Lease { ports, ..lease(NodeRole::Edge, Generation::ZERO) })
            .await
            .expect("renewed");
        let route = api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status").routes.remove(0);
        assert_eq!((route.url.as_deref(), route.why.is_some()), (Some(url), lacks_certificate));
        let problems = api.owner().read(routes::PROBLEMS, MAIN_ORG).await.expect("a list").problems;
        let is_listed = problems.iter().any(|row| row.fault.check() == holdfast_api::Check::Certificates);
        assert!(lacks_certificate || !is_listed, "{problems:?}");
    }
}
