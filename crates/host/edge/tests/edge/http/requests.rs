//! Which app gets a request, and what it sees of it.

use super::*;
use holdfast_types::{DurationMs, manifest::HttpVersion};

#[tokio::test]
async fn routes_each_request_on_connection_by_host_and_path() {
    let [a, api, b, any, secure] =
        [mirror(1).await, mirror(2).await, mirror(3).await, mirror(4).await, mirror(5).await];
    let site = Site::new(vec![
        route(HOST, &[&a]),
        route("a.shop.test/api", &[&api]),
        route("b.shop.test/only", &[&b]),
        route("*.shop.test", &[&any]),
        tls_route(secure.env, "db.shop.test", vec![secure]),
    ])
    .await;
    for mut client in site.clients().await {
        for (url, app) in [
            ("a.shop.test/", "app 1"),
            ("A.Shop.Test.:8443/apis", "app 1"),
            ("a.shop.test/api", "app 2"),
            ("a.shop.test/api/a%20b//c?d=/../e", "app 2"),
            ("b.shop.test/only/x", "app 3"),
            ("c.shop.test/api", "app 4"),
            ("b.shop.test/", "404"),
            ("db.shop.test/", "421"),
            ("x.c.shop.test/", "421"),
            ("other.test/", "421"),
        ] {
            let response = client.get(url).await;
            assert!(response.text.starts_with(app), "{url}: {response:?}");
            let target = &url[url.find('/').expect("a path")..];
            assert!(
                response.status != 200 || response.text.contains(&format!("GET {target} HTTP/1.1")),
                "{response:?}"
            );
        }
    }
    assert_eq!(site.edge.metric("holdfast_edge_http_unrouted_total{status=\"421\"}"), 6);
    let labels = format!("route=\"{}\",host=\"a.shop.test/api\"", holdfast_types::RouteId::from_u128(2));
    assert_eq!(site.edge.metric(&format!("holdfast_edge_http_requests_total{{{labels},class=\"2xx\"}}")), 4);
    assert_eq!(site.edge.metric(&format!("holdfast_edge_http_response_seconds_count{{{labels}}}")), 4);
    until("leases have reported each request once", || {
        let all = site.control.traffic.lock().expect("not poisoned");
        let id = holdfast_types::RouteId::from_u128(2);
        let counted = all.iter().filter_map(|traffic| traffic.routes.get(&id));
        counted.map(|it| it.requests + it.latency.iter().sum::<u64>()).sum::<u64>() == 4 + 4
    })
    .await;
}

#[tokio::test]
async fn a_connection_serves_only_the_hosts_of_its_certificate() {
    let a = mirror(1).await;
    let b = mirror(2).await;
    let routes = vec![route(HOST, &[&a]), route("b.shop.test", &[&b])];
    let site = Site::new(routes.clone()).await;
    let other = certificate();
    let [mut client, _] = site.clients().await;
    assert_eq!(client.get("b.shop.test/").await.status, 200);
    let mut plan = site.plan(2, routes);
    plan.certificates.insert("b.shop.test".parse().expect("a host"), other.fingerprint.clone());
    site.control.certificates.lock().expect("not poisoned").push(other.clone());
    site.publish(plan).await;
    certificates::until_served(&site.edge, "b.shop.test", &other).await;
    assert_eq!(client.get("b.shop.test/").await.status, 421);
}

#[tokio::test]
async fn replaces_client_supplied_forwarding_headers() {
    let first = mirror(1).await;
    let second = Backend { version: HttpVersion::Http2, ..mirror(2).await };
    let site = Site::new(vec![route(HOST, &[&first]), route("b.shop.test", &[&second])]).await;
    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    for mut client in site.clients().await {
        for (host, line) in
            [(HOST, "POST /x HTTP/1.1"), ("b.shop.test", "POST http://b.shop.test/x HTTP/2.0")]
        {
            let mut request = Request::post(format!("https://{host}/x")).header("traceparent", trace);
            for name in
                ["forwarded", "x-forwarded-for", "x-forwarded-proto", "x-forwarded-prefix", "x-real-ip"]
            {
                request = request.header(name, "claimed").header(name.replace('-', "_"), "claimed");
            }
            let text = client.fetch(request, full("data")).await.text;
            for expected in [
                line,
                &format!("forwarded: for=\\\"[::1]\\\";host=\\\"{host}\\\";proto=https"),
                "x-forwarded-for: ::1",
                "x-forwarded-proto: https",
                &format!("x-forwarded-host: {host}"),
                "x-forwarded-port: 443",
                &format!("traceparent: {trace}"),
                "body Ok(\"data\")",
            ] {
                assert!(text.lines().any(|line| line == expected), "{expected}: {text}");
            }
            assert!(text.contains("x-request-id: ") && !text.contains("claimed"), "{text}");
        }
    }
}

#[tokio::test]
async fn normalizes_requests_for_http1_upstreams() {
    let site = Site::new(vec![route(HOST, &[&mirror(1).await])]).await;
    let [_, mut client] = site.clients().await;
    let request = Request::post("https://a.shop.test/").header("cookie", "a=1").header("cookie", "b=2");
    let text = client.fetch(request, full("")).await.text;
    assert!(text.contains("\ncookie: a=1; b=2\n") && text.contains("\ncontent-length: 0\n"), "{text}");

    let head = "GET / HTTP/1.1\r\nHost: a.shop.test\r\nConnection: close, x-hop\r\nX-Hop: 1\r\nKeep-Alive: timeout=5\r\n";
    let text = site.raw(&format!("{head}Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n")).await;
    assert!(
        text.contains("body Ok(\"ab\")") && !text.contains("x-hop") && !text.contains("keep-alive"),
        "{text}"
    );
    let text = site.raw("GET /old HTTP/1.0\r\nHost: a.shop.test\r\n\r\n").await;
    assert!(text.starts_with("HTTP/1.0 200") && text.contains("GET /old HTTP/1.1"), "{text}");
    let text = site.raw("OPTIONS * HTTP/1.1\r\nHost: a.shop.test\r\nConnection: close\r\n\r\n").await;
    assert!(text.contains("OPTIONS * HTTP/1.1"), "{text}");
}

#[tokio::test]
async fn apps_neither_get_nor_set_the_cookies_of_the_console() {
    let setter = app(2, |_| async {
        let cookies =
            ["a=1", "__Host-holdfast=x; Secure; Path=/", "holdfast-device=x", "holdfast-theme=dark"];
        let response =
            cookies.iter().fold(Response::builder(), |all, cookie| all.header("set-cookie", *cookie));
        response.body(full("")).expect("a response")
    });
    let site =
        Site::new(vec![route(HOST, &[&mirror(1).await]), route("a.shop.test/set", &[&setter.await])]).await;
    for mut client in site.clients().await {
        for (sent, expected) in [
            (&["a=1;b=2"][..], Some("cookie: a=1;b=2")),
            (&["__Host-holdfast=x"], None),
            (
                &["a=ö; holdfast=x", "__Host-holdfast-login=x; b=holdfast"],
                Some(r"cookie: a=\xc3\xb6; b=holdfast"),
            ),
        ] {
            let request = Request::get("https://a.shop.test/");
            let request =
                sent.iter().fold(request, |request, cookie| request.header("cookie", cookie.as_bytes()));
            let text = client.fetch(request, full("")).await.text;
            let received: Vec<_> = text.lines().filter(|line| line.starts_with("cookie:")).collect();
            assert_eq!(received, Vec::from_iter(expected), "{text}");
        }
        let headers = client.get("a.shop.test/set").await.headers;
        assert_eq!(Vec::from_iter(headers.get_all("set-cookie")), ["a=1", "holdfast-theme=dark"]);
    }
}

#[tokio::test]
async fn server_hostnames_are_not_routed_to_apps() {
    let app = mirror(1).await;
    let site = Site::new(["*.shop.test", "one.shop.test/api"].map(|name| route(name, &[&app])).into()).await;
    let [mut client, _] = site.clients().await;
    let mut statuses = async || {
        let mut statuses = Vec::new();
        for url in ["one.shop.test/api", "Two.shop.test./", "a.shop.test/"] {
            statuses.push(client.get(url).await.status);
        }
        statuses
    };
    assert_eq!(statuses().await, [200, 200, 200]);
    let names = ["one.shop.test", "two.shop.test"].map(|name| name.parse().expect("a name"));
    *site.control.server_names.lock().expect("not poisoned") = Some(names.into());
    until("the route is left out", || site.edge.metric("holdfast_edge_plan_left_out") == 1).await;
    assert_eq!(statuses().await, [421, 421, 200], "the wildcard keeps its other names");
    assert!(tls_connect(site.edge.tls(), "two.shop.test", TlsOptions::default()).await.is_err());
}

/// Each case is a minimal example of a rule in the RFC.
#[tokio::test]
async fn rejects_ambiguous_http1_and_http2_requests() {
    let root = mirror(1).await;
    let api = mirror(2).await;
    let site = Site::new(vec![route(HOST, &[&root]), route("a.shop.test/api", &[&api])]).await;
    let get = "GET / HTTP/1.1\r\nHost: a.shop.test\r\n";
    let post = "POST / HTTP/1.1\r\nHost: a.shop.test\r\n";
    for (source, head) in [
        ("9112, 3.2: no Host", "GET / HTTP/1.1\r\n".to_owned()),
        ("9112, 3.2: two Hosts", format!("{get}Host: a.shop.test\r\n")),
        ("9112, 3.2: an invalid Host", "GET / HTTP/1.1\r\nHost: a shop\r\n".into()),
        ("9112, 3.2: another authority", "GET https://b.shop.test/ HTTP/1.1\r\nHost: a.shop.test\r\n".into()),
        ("9112, 3.2.4: * without OPTIONS", "GET * HTTP/1.1\r\nHost: a.shop.test\r\n".into()),
        ("9112, 5.1: space before the colon", format!("{get}Accept : */*\r\n")),
        ("9112, 5.2: a folded line", format!("{get}Accept: text/plain,\r\n text/html\r\n")),
        (
            "9112, 6.1: a coding in HTTP/1.0",
            "POST / HTTP/1.0\r\nHost: a.shop.test\r\nTransfer-Encoding: chunked\r\n".into(),
        ),
        ("9112, 6.1: an unknown coding", format!("{post}Transfer-Encoding: gzip, chunked\r\n")),
        (
            "9112, 6.3: coding and length",
            format!("{post}Content-Length: 5\r\nTransfer-Encoding: chunked\r\n"),
        ),
        ("9112, 6.3: not chunked at last", format!("{post}Transfer-Encoding: gzip\r\n")),
        ("9112, 6.3: two lengths", format!("{post}Content-Length: 5\r\nContent-Length: 6\r\n")),
        ("9112, 6.3: an invalid length", format!("{post}Content-Length: five\r\n")),
        ("9110, 4.2.4: a user", "GET / HTTP/1.1\r\nHost: ann@a.shop.test\r\n".into()),
        ("9110, 4.2.3: dot segments", "GET /api/../x HTTP/1.1\r\nHost: a.shop.test\r\n".into()),
    ] {
        let text = site.raw(&format!("{head}\r\n0\r\n\r\n")).await;
        assert!(text[8..].starts_with(" 400 ") && text.matches("HTTP/1.").count() == 1, "{source}: {text}");
    }
    let get = |url: &str| Request::get(format!("https://{url}"));
    for (source, request) in [
        ("two Hosts", get("a.shop.test/").header("host", HOST).header("host", HOST)),
        ("another authority", get("a.shop.test/").header("host", "b.shop.test")),
        ("two lengths", get("a.shop.test/").header("content-length", 0).header("content-length", 6)),
        ("a user", get("ann@a.shop.test/")),
        ("dot segments", get("a.shop.test/api/../x")),
    ] {
        let [_, mut client] = site.clients().await;
        // HTTP/2 refuses some of them itself, by resetting the stream (RFC 9113, 8.1.1).
        let status = client.send(request, full("")).await.map(|response| response.status());
        assert!(status.as_ref().map_or(true, |status| *status == 400), "{source}: {status:?}");
    }
    assert_eq!(
        site.edge.of("backend_opened_total", root.instance)
            + site.edge.of("backend_opened_total", api.instance),
        0
    );
    assert!(
        site.raw("CONNECT a.shop.test:443 HTTP/1.1\r\nHost: a.shop.test:443\r\n\r\n")
            .await
            .starts_with("HTTP/1.1 501")
    );
}

#[tokio::test]
async fn redirects_http_by_default_and_sends_hsts_only_on_https() {
    let app = mirror(1).await;
    let mut both = route("b.shop.test", &[&app]);
    both.http.redirect = false;
    both.http.hsts = Some(DurationMs::from_secs(300));
    let site = Site::new(vec![route(HOST, &[&app]), both]).await;
    let get = |host: &str| format!("GET /a?b HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    let text = site.plain(&get(HOST)).await;
    assert!(
        text.starts_with("HTTP/1.1 308") && text.contains("Location: https://a.shop.test/a?b\r\n"),
        "{text}"
    );
    let text = site.plain(&get(HOST).replace("/a?b", "/größe")).await;
    assert!(text.contains("Location: https://a.shop.test/größe\r\n"), "{text}");
    let text = site.plain(&get("a.shop.test:8080")).await;
    assert!(text.contains(&format!("https://a.shop.test:{}/a?b\r\n", site.edge.tls().port())), "{text}");
    assert!(site.plain(&get("other.test")).await.starts_with("HTTP/1.1 404"));
    let text = site.plain(&get("b.shop.test")).await;
    assert!(text.contains("x-forwarded-proto: http\n") && !text.contains("Strict-Transport"), "{text}");
    let [mut client, _] = site.clients().await;
    assert_eq!(client.get("b.shop.test/").await.headers["strict-transport-security"], "max-age=300");
    assert!(!client.get("a.shop.test/").await.headers.contains_key("strict-transport-security"));
}

#[tokio::test]
async fn reports_busy_http_port_and_binds_only_while_needed() {
    let other = std::net::TcpListener::bind(loopback(0)).expect("a free port");
    let address = other.local_addr().expect("bound");
    let site =
        Site::with(vec![route(HOST, &[&mirror(1).await])], |config| config.listen_http = Some(address)).await;
    let error = || site.control.lease().and_then(|lease| lease.ports.http?.plain_error);
    until("the lease has the error", || error().is_some_and(|text| text.contains("--http-listen"))).await;
    assert_eq!(site.clients().await[0].get("a.shop.test/").await.status, 200);
    drop(other);
    until("it is bound", || site.edge.handle.http_address() == Some(address) && error().is_none()).await;
    site.publish(site.plan(2, Vec::new())).await;
    until("it is free again", || std::net::TcpListener::bind(address).is_ok()).await;
}
