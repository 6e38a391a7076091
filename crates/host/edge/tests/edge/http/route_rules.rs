//! Sticky sessions, redirects, stripped prefixes, allowed ranges and passwords, with curl as the client.

use super::*;
use std::{collections::BTreeSet, net::Ipv4Addr};

/// An edge on IPv4, where loopback has many addresses.
async fn site(routes: Vec<EdgeRoute>) -> Site {
    Site::with(routes, |config| config.listen_tls = Some((Ipv4Addr::LOCALHOST, 0).into())).await
}

/// What curl at 127.0.0.`from` prints of a URL, with the head.
async fn curl(site: &Site, from: u8, url: &str, flags: &[&str]) -> String {
    let mut curl = tokio::process::Command::new("curl");
    curl.env("LC_ALL", "C.UTF-8").args(["-sSik", "--path-as-is", "--noproxy", "*"]).args(flags);
    curl.arg("--interface").arg(format!("127.0.0.{from}"));
    curl.arg("--connect-to").arg(format!("::{}", site.edge.tls())).arg(format!("https://{url}"));
    let output = soon(curl.output()).await.expect("curl is installed");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The line in which a [`mirror`] names itself.
fn app_of(output: &str) -> String {
    output.lines().find(|line| line.starts_with("app ")).unwrap_or_else(|| panic!("{output}")).to_owned()
}

#[tokio::test]
async fn sticky_client_gets_the_same_instance_at_every_edge() {
    let all = [mirror(1).await, mirror(2).await, mirror(3).await].map(|one| Backend { env: env(1), ..one });
    let sticky = |backends: Vec<&Backend>| {
        let mut route = route(HOST, &backends);
        route.http.sticky = true;
        vec![route]
    };
    let one = site(sticky(all.iter().collect())).await;
    let other = site(sticky(all.iter().rev().collect())).await;
    let jar = one.dir.path().join("cookies").display().to_string();
    let with_jar = ["-b", jar.as_str(), "-c", jar.as_str()];
    let own = app_of(&curl(&one, 1, HOST, &with_jar).await);
    let mut seen = BTreeSet::new();
    for from in 1..=8 {
        let first = app_of(&curl(&one, from, HOST, &[]).await);
        assert_eq!(app_of(&curl(&other, from, HOST, &[]).await), first, "without a cookie");
        let output = curl(&other, from, HOST, &with_jar).await;
        assert!(app_of(&output) == own && !output.contains("set-cookie"), "{output}");
        seen.insert(first);
    }
    assert!(seen.len() > 1, "addresses are spread");
    let left = all.iter().zip(1..).filter(|(_, number)| own != format!("app {number}"));
    one.publish(one.plan(2, sticky(left.map(|(backend, _)| backend).collect()))).await;
    let next = app_of(&curl(&one, 1, HOST, &with_jar).await);
    assert_ne!(next, own);
    assert_eq!(app_of(&curl(&other, 1, HOST, &with_jar).await), next, "it does not move back");
}

#[tokio::test]
async fn redirect_keeps_path_and_query() {
    let redirect = |name: &str, target: &str| {
        let mut route = route(name, &[]);
        route.rules.redirect_to = Some(target.parse().expect("a target"));
        route
    };
    let site = site(vec![
        route("bücher.shop.test", &[&mirror(1).await]),
        redirect("www.shop.test", "bücher.shop.test"),
        redirect("www.shop.test/old", "https://docs.example:8443/v2"),
    ])
    .await;
    assert_eq!(app_of(&curl(&site, 1, "bücher.shop.test/", &[]).await), "app 1");
    let followed = curl(&site, 1, "www.shop.test//a%20b?c=d", &["-L"]).await;
    assert!(followed.contains("location: https://xn--bcher-kva.shop.test//a%20b?c=d\r\n"), "{followed}");
    assert!(followed.contains("\nGET //a%20b?c=d "), "{followed}");
    for (path, location) in [("/old", "/v2"), ("/old/a?b", "/v2/a?b")] {
        let request = format!("GET {path} HTTP/1.1\r\nHost: www.shop.test\r\nConnection: close\r\n\r\n");
        let response = site.plain(&request).await;
        assert!(response.starts_with("HTTP/1.1 308"), "{response}");
        assert!(
            response.contains(&format!("Location: https://docs.example:8443{location}\r\n")),
            "{response}"
        );
    }
    assert_eq!(site.edge.metric("holdfast_edge_routes_without_backend"), 0);
}

#[tokio::test]
async fn prefix_is_stripped_and_closed_paths_stay_closed() {
    let app = mirror(1).await;
    let mut api = route("a.shop.test/api", &[&app]);
    let mut admin = route("a.shop.test/api/admin", &[&app]);
    api.http.strip_path = true;
    admin.rules.allow_from = Some(["127.0.0.2/32".parse().expect("a range")].into());
    let site = site(vec![api, admin]).await;
    for (from, path, expected) in [
        (1, "/api", "\nGET / "),
        (1, "/api?a=/..", "\nGET /?a=/.. "),
        (1, "/api/a%2Fb//c", "\nGET /a%2Fb//c "),
        (1, "/api/a", "\nx-forwarded-prefix: /api\n"),
        (1, "/api/../api/a", "400 Bad Request"),
        (1, "/api/%2e%2e/api/a", "400 Bad Request"),
        (1, "/api//a/b", "400 Bad Request"),
        (1, "/api/admin", "403 Forbidden"),
        (1, "/api/Admin/a", "403 Forbidden"),
        (1, "/api/a/../admin", "403 Forbidden"),
        (1, "/api/Admin/%2e%2e/a", "400 Bad Request"),
        (1, "/api/a..b", "\nGET /a..b "),
        (2, "/api/admin", "\nGET /api/admin "),
    ] {
        let claims = ["-H", "X-Forwarded-Prefix: /claimed", "-H", "X-Forwarded-For: 127.0.0.2"];
        let output = curl(&site, from, &format!("{HOST}{path}"), &claims).await;
        assert!(output.contains(expected) && !output.contains("claimed"), "{path}: {output}");
    }
}

/// A route for the user `team` with the password `sesame`.
fn with_password(mut route: EdgeRoute) -> EdgeRoute {
    let secret = "PASSWORD".parse().expect("a name");
    route.rules.basic_auth = Some(holdfast_types::manifest::BasicAuth { user: "team".to_owned(), secret });
    route.password = Some(holdfast_os::hash_credentials([7; 32], b"dGVhbTpzZXNhbWU"));
    route
}

#[tokio::test]
async fn password_guards_its_route_and_does_not_reach_the_app() {
    let app = mirror(1).await;
    let admin = with_password(route("a.shop.test/admin", &[&app]));
    let unset = EdgeRoute { password: None, ..with_password(route("a.shop.test/unset", &[&app])) };
    let site = site(vec![route(HOST, &[&app]), admin, unset]).await;
    for (path, user, expected) in [
        ("/admin", "team:sesame", "\nGET /admin "),
        ("/admin", "team:other", "401 Unauthorized"),
        ("/admin", "other:sesame", "401 Unauthorized"),
        ("/Admin", "team:other", "400 Bad Request"),
        ("/a/../admin", "team:other", "400 Bad Request"),
        ("/unset", "team:sesame", "503 Service Unavailable"),
    ] {
        let output = curl(&site, 1, &format!("{HOST}{path}"), &["-u", user]).await;
        assert!(output.contains(expected) && !output.contains("dGVhbTp"), "{path}: {output}");
    }
    let challenge = curl(&site, 1, "a.shop.test/admin", &[]).await.to_lowercase();
    assert!(challenge.contains("www-authenticate: basic "), "{challenge}");
    let plain = site.plain("GET /admin HTTP/1.1\r\nHost: a.shop.test\r\nConnection: close\r\n\r\n").await;
    assert!(plain.starts_with("HTTP/1.1 308"), "{plain}");
}

#[tokio::test]
async fn stopped_app_has_a_page_of_its_own() {
    let stopped = EdgeRoute { is_stopped: true, ..route("a.shop.test/stopped", &[]) };
    let site = site(vec![route(HOST, &[]), stopped]).await;
    let down = curl(&site, 1, HOST, &[]).await.to_lowercase();
    let stopped = curl(&site, 1, "a.shop.test/stopped", &[]).await.to_lowercase();
    assert!(down.contains("503 service unavailable") && down.contains("retry-after"), "{down}");
    assert!(stopped.contains("503 service unavailable") && !stopped.contains("retry-after"), "{stopped}");
}

#[tokio::test]
async fn guesses_are_limited_and_acme_challenges_need_no_password() {
    let routes = vec![with_password(route(HOST, &[&mirror(1).await]))];
    let site = site(routes.clone()).await;
    for number in 0..10 {
        let output = curl(&site, 1, HOST, &["-u", &format!("team:{number}")]).await;
        assert!(output.contains("401 Unauthorized"), "{output}");
    }
    let key_authorization = "token.thumbprint".to_owned();
    let challenge =
        holdfast_types::plan::Challenge { host: HOST.parse().expect("a host"), key_authorization };
    site.publish(EdgePlan { challenges: vec![challenge], ..site.plan(2, routes) }).await;
    let limited = curl(&site, 1, HOST, &["-u", "team:sesame"]).await;
    assert!(limited.contains("429 Too Many Requests"), "a new plan forgets no guess: {limited}");
    assert_eq!(app_of(&curl(&site, 2, HOST, &["-u", "team:sesame"]).await), "app 1");
    let answer = curl(&site, 1, "a.shop.test/.well-known/acme-challenge/token", &[]).await;
    assert!(answer.ends_with("token.thumbprint"), "{answer}");
}

#[tokio::test]
async fn metrics_name_routes_only_with_the_token() {
    let serve_metrics = |config: &mut Config| config.metrics = Some((Ipv4Addr::LOCALHOST, 0).into());
    let site = Site::with(vec![route(HOST, &[&mirror(1).await])], serve_metrics).await;
    until("metrics are served", || site.edge.handle.metrics_address().is_some()).await;
    let address = site.edge.handle.metrics_address().expect("served");
    let get = async |header: &str| {
        let request = format!("GET /metrics HTTP/1.1\r\n{header}\r\n\r\n");
        String::from_utf8_lossy(&send_raw(address, request.as_bytes()).await).into_owned()
    };
    let open = get("Host: edge").await;
    assert!(open.contains("\nholdfast_edge_plan_routes 1\n"), "{open}");
    assert!([HOST, "{route=", "{instance="].iter().all(|label| !open.contains(label)), "{open}");
    let token = std::fs::read_to_string(site.dir.path().join("metrics-token")).expect("a token");
    assert!(get(&format!("Authorization: Bearer {}", token.trim())).await.contains(HOST));
    assert!(get("Authorization: Bearer guess").await.starts_with("HTTP/1.1 401 "));
}
