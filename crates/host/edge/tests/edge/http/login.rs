//! Routes with a login. The tests sign tickets as a server would.

use super::*;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use holdfast_os::{
    Clock as _, SystemClock,
    visit_tickets::{TicketKey, hash_secret},
};
use holdfast_types::{
    DurationMs, EventId, PersonId, RoleScope, Timestamp, TokenId, hex,
    visit::{LOGIN_PATH, LOGOUT_PATH, LoginEvents, LoginPlan, Session, TICKET_TTL, Visitor, VisitorId},
};
use std::collections::{BTreeMap, BTreeSet};

const ANN: VisitorId = VisitorId::User(PersonId::from_u128(1));
const SCRIPT: VisitorId = VisitorId::Token(TokenId::from_u128(2));
const LOGIN: LoginEvents = LoginEvents { proof: EventId::ZERO, judged: EventId::new(5) };
const TOKEN: &str = "hf_for-visiting";
const NAVIGATION: [(&str, &str); 2] = [("sec-fetch-mode", "navigate"), ("sec-fetch-dest", "document")];

fn encoded(path: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(path)
}

fn scope(app: &str) -> RoleScope {
    let [org, app, env] = ["main", app, "prod"].map(|name| name.parse().expect("a name"));
    RoleScope::Env(org, app, env)
}

/// The environment 1 is `wiki`, and 2 is `blog`. Ann may visit both, and the script only the first.
fn login_plan() -> LoginPlan {
    let ann = Visitor {
        id: ANN,
        identity: ANN,
        name: "ann".to_owned(),
        scopes: BTreeSet::from([scope("wiki"), scope("blog")]),
        proofs: BTreeSet::from([EventId::ZERO]),
        reduced: EventId::ZERO,
        expires: None,
        token_hash: None,
    };
    let script = Visitor {
        id: SCRIPT,
        identity: SCRIPT,
        name: "token:nightly".to_owned(),
        scopes: BTreeSet::from([scope("wiki")]),
        token_hash: Some(hex::encode(hash_secret(TOKEN.as_bytes()))),
        ..ann.clone()
    };
    LoginPlan {
        console: Some("console.test".parse().expect("a host name")),
        public_key: Some(ticket_key().public_key()),
        envs: BTreeMap::from([(env(1), scope("wiki")), (env(2), scope("blog"))]),
        visitors: vec![ann, script],
    }
}

fn closed(name: &str, backend: &Backend) -> EdgeRoute {
    let mut route = route(name, &[backend]);
    route.rules.login = true;
    route
}

async fn site_with(routes: Vec<EdgeRoute>) -> Site {
    let site = Site::new(routes.clone()).await;
    site.replan(routes, |plan| plan.login = Some(login_plan())).await;
    site
}

/// A login that has got as far as the console.
struct Begun {
    /// The cookie with the browser's nonce.
    nonce: String,
    /// What the console would sign for Ann.
    session: Session,
}

impl Begun {
    async fn at(client: &mut Client) -> Self {
        let redirect = client.get_with("/", &NAVIGATION).await;
        let (_, state) =
            redirect.header("location").split_once("&state=").expect("a redirect to the console");
        let now = SystemClock.now();
        let session = Session {
            visitor: ANN,
            login: LOGIN,
            env: env(1),
            host: HOST.parse().expect("a host name"),
            nonce_hash: state[..64].to_owned(),
            logged_in: now,
            expires: now.plus(TICKET_TTL),
        };
        Self { nonce: redirect.cookie(), session }
    }

    async fn finish(&self, client: &mut Client, key: &TicketKey, to: &str) -> Reply {
        let path = format!("{LOGIN_PATH}?ticket={}&to={}", key.sign(&self.session), encoded(to));
        client.get_with(&path, &[("cookie", &self.nonce)]).await
    }
}

/// Logs in with a changed session, and returns its cookie.
async fn log_in_with(client: &mut Client, change: impl FnOnce(&mut Session)) -> String {
    let mut begun = Begun::at(client).await;
    change(&mut begun.session);
    let reply = begun.finish(client, &ticket_key(), "/").await;
    assert_eq!(reply.status, 303, "{}", reply.text);
    reply.cookie()
}

async fn log_in(client: &mut Client) -> String {
    log_in_with(client, |_| ()).await
}

#[tokio::test]
async fn only_navigations_are_redirected_and_none_reaches_the_app() {
    let app = mirror(1).await;
    let site = site_with(vec![closed(HOST, &app)]).await;

    for mut client in site.clients().await {
        let redirect = client.get_with("/notes?page=2", &NAVIGATION).await;
        let location = redirect.header("location");
        assert_eq!((redirect.status, redirect.header("cache-control")), (303, "no-store"));
        assert!(
            location.starts_with("https://console.test/visit?")
                && location.ends_with(&format!("&to={}", encoded("/notes?page=2"))),
            "{location}"
        );

        // A second tab keeps the nonce, so that the first can still finish its login.
        let nonce = redirect.cookie();
        let second = client.get_with("/", &[NAVIGATION[0], ("cookie", &nonce)]).await;
        assert_eq!(second.cookie(), nonce);

        let behind_service_worker = [NAVIGATION[0], ("sec-fetch-dest", "empty")];
        assert_eq!(client.get_with("/", &behind_service_worker).await.status, 303);
        assert_eq!(client.get_with("/", &[("accept", "text/html,*/*")]).await.status, 303);

        for headers in [
            &[("accept", "*/*")][..],
            &[("sec-fetch-mode", "cors"), ("accept", "text/html")],
            &[NAVIGATION[0], ("sec-fetch-dest", "iframe")],
        ] {
            let refusal = client.get_with("/", headers).await;
            assert_eq!((refusal.status, refusal.header("set-cookie")), (401, ""), "{headers:?}");
        }
        assert_eq!(client.fetch(request("/", &NAVIGATION).method("POST"), full("a=b")).await.status, 401);
    }

    assert!(site.upgrade("Accept: text/html\r\n").await.0.starts_with("HTTP/1.1 401"));
    assert_eq!(site.edge.of("backend_opened_total", app.instance), 0);
}

#[tokio::test]
async fn app_gets_the_name_from_the_edge_alone_and_never_the_cookie() {
    let site =
        site_with(vec![closed(HOST, &mirror(1).await), route("a.shop.test/open", &[&mirror(2).await])]).await;
    let forged = ["holdfast-user", "Holdfast_User", "HOLDFAST_USER-ID", "x_forwarded_user", "holdfast.user"];

    for mut client in site.clients().await {
        let cookies = format!("theme=dark; {}", log_in(&mut client).await);
        let mut headers = forged.map(|name| (name, "root")).to_vec();
        headers.push(("cookie", &cookies));

        let seen = client.get_with("/", &headers).await.text;
        for line in [
            "holdfast-user: ann\n",
            "x-forwarded-user: ann\n",
            &format!("holdfast-user-id: {ANN}\n"),
            "cookie: theme=dark\n",
        ] {
            assert!(seen.contains(line), "{line} in {seen}");
        }
        assert!(!seen.contains("root") && !seen.contains("holdfast-visit"), "{seen}");

        let beside = client.get_with("/open", &headers).await.text;
        assert!(
            beside.starts_with("app 2") && !beside.contains("user") && !beside.contains("holdfast-visit"),
            "{beside}"
        );
    }
}

#[tokio::test]
async fn app_sets_no_cookie_of_the_edge_and_no_cache_shares_its_page() {
    let careless = app(1, |_| async {
        let response = Response::builder()
            .header("set-cookie", "__Host-holdfast-visit-nonce=00; Path=/; Secure")
            .header("cache-control", "public, max-age=60, s-maxage=600")
            .header("cdn-cache-control", "max-age=600");
        response.body(full("private")).expect("a response")
    });
    let site = site_with(vec![closed(HOST, &careless.await)]).await;
    let [mut client, _] = site.clients().await;

    let cookie = log_in(&mut client).await;
    let reply = client.get_with("/", &[("cookie", &cookie)]).await;
    assert_eq!((&*reply.text, reply.header("set-cookie")), ("private", ""));
    assert_eq!(
        (reply.header("vary"), reply.header("content-security-policy")),
        ("Sec-Fetch-Site, Sec-Fetch-Mode", "frame-ancestors 'self'")
    );
    assert_eq!(
        (reply.header("cache-control"), reply.header("cdn-cache-control")),
        ("private, max-age=60", "")
    );
}

#[tokio::test]
async fn ticket_needs_its_key_its_browser_its_host_and_its_time() {
    let site = site_with(vec![closed(HOST, &mirror(1).await)]).await;
    let [mut client, _] = site.clients().await;
    let Begun { nonce, session } = Begun::at(&mut client).await;
    let other_browser = Begun::at(&mut client).await.nonce;

    for (nonce, session) in [
        (&other_browser, session.clone()),
        (&nonce, Session { host: "b.shop.test".parse().expect("a host name"), ..session.clone() }),
        (&nonce, Session { env: env(2), ..session.clone() }),
        (&nonce, Session { expires: session.logged_in, ..session.clone() }),
        (&nonce, Session { login: LoginEvents { proof: EventId::new(1), ..LOGIN }, ..session.clone() }),
        (&nonce, Session { visitor: VisitorId::User(PersonId::from_u128(9)), ..session.clone() }),
    ] {
        let begun = Begun { nonce: nonce.clone(), session };
        let reply = begun.finish(&mut client, &ticket_key(), "/").await;
        assert_eq!((reply.status, reply.header("set-cookie")), (403, ""), "{:?}", begun.session);
    }

    let begun = Begun { nonce, session };
    assert_eq!(begun.finish(&mut client, &TicketKey::new(&[8; 32]), "/").await.status, 403);

    // Whatever the path to return to is, the browser stays on this site.
    for (to, path) in
        [("/notes?a=b", "/notes?a=b"), ("//other.test", "//other.test"), ("https://other.test", "/")]
    {
        let reply = begun.finish(&mut client, &ticket_key(), to).await;
        assert_eq!(reply.header("location"), format!("https://{HOST}{path}"));
        let cookie = reply.header("set-cookie");
        assert!(
            cookie.starts_with("__Host-") && cookie.ends_with("; HttpOnly; SameSite=Lax; Secure"),
            "{cookie}"
        );
    }
}

#[tokio::test]
async fn session_opens_no_other_host_or_environment_and_serves_no_other_origin() {
    let wiki = mirror(1).await;
    let site = site_with(vec![
        closed(HOST, &wiki),
        closed("b.shop.test", &wiki),
        closed("a.shop.test/blog", &mirror(2).await),
    ])
    .await;
    let [_, mut client] = site.clients().await;
    let cookie = log_in(&mut client).await;

    let alias = Request::get("https://b.shop.test/").header("cookie", &cookie);
    assert_eq!(client.fetch(alias, full("")).await.status, 401);
    let renamed = cookie.replacen("0001=", "0002=", 1);
    assert_ne!(renamed, cookie);
    assert_eq!(client.get_with("/blog", &[("cookie", &renamed)]).await.status, 401);

    for (headers, status) in [
        (&[("sec-fetch-site", "same-origin"), ("sec-fetch-mode", "cors")][..], 200),
        (&[("sec-fetch-site", "same-site"), NAVIGATION[0], NAVIGATION[1]], 200),
        (&[("sec-fetch-site", "same-site"), ("sec-fetch-mode", "no-cors")], 403),
        (&[("sec-fetch-site", "same-site"), NAVIGATION[0], ("sec-fetch-dest", "iframe")], 403),
        (&[("origin", "https://b.shop.test")], 200),
        (&[("sec-fetch-site", "same-site"), ("referer", "https://b.shop.test/")], 200),
        (&[("origin", "https://b.shop.test:8443")], 403),
        (&[("origin", "http://b.shop.test")], 403),
        (&[("origin", "https://c.shop.test")], 403),
        (&[("origin", "null"), ("referer", "https://b.shop.test/")], 403),
    ] {
        let reply = client.fetch(request("/", headers).header("cookie", &cookie), full("")).await;
        assert_eq!(reply.status, status, "{headers:?}");
    }

    let logout = client.get_with(LOGOUT_PATH, &[("cookie", &cookie)]).await;
    assert!(cookie.starts_with(&logout.cookie()) && logout.header("set-cookie").contains("Max-Age=0;"));
}

#[tokio::test]
async fn public_paths_and_tokens_need_no_session() {
    let mut wiki = closed(HOST, &mirror(1).await);
    wiki.rules.public_paths = ["/hooks".parse().expect("a path")].into();
    let open = route("a.shop.test/open", &[&mirror(3).await]);
    let site = site_with(vec![wiki, closed("a.shop.test/blog", &mirror(2).await), open]).await;
    let [_, mut client] = site.clients().await;

    let hook = client.get_with("/hooks/git", &[("authorization", "Bearer of-the-app")]).await.text;
    assert!(hook.contains("authorization: Bearer of-the-app") && !hook.contains("holdfast-user"), "{hook}");
    for path in ["/hooksmith", "/hooks/../notes", "/hooks/%2e%2e/notes", "/hooks/a%25b", "/hooks/a%09b"] {
        assert!(matches!(client.get_with(path, &[]).await.status, 400 | 401), "{path}");
    }

    let bearer = format!("Bearer {TOKEN}");
    for header in [("holdfast-token", TOKEN), ("authorization", &bearer)] {
        let seen = client.get_with("/", &[header]).await.text;
        assert!(seen.contains("holdfast-user: token:nightly\n") && !seen.contains(TOKEN), "{seen}");
        assert_eq!(client.get_with("/blog", &[header]).await.status, 401);
    }
    assert_eq!(client.get_with("/", &[("holdfast-token", "hf_other")]).await.status, 401);

    let headers = [("x-original-url", "/other"), ("X_Rewrite.URL", "/other")];
    for path in ["/hooks", "/open"] {
        let seen = client.get_with(path, &headers).await.text;
        assert!(seen.starts_with("app") && !seen.contains("/other"), "{seen}");
    }
    let seen = client.get_with("/open", &[("authorization", &bearer)]).await.text;
    assert!(seen.starts_with("app 3") && !seen.contains(TOKEN), "{seen}");
}

#[tokio::test]
async fn revoked_role_ends_the_session_and_its_streams() {
    let routes = vec![closed(HOST, &endless(1).await)];
    let site = site_with(routes.clone()).await;
    let [_, mut client] = site.clients().await;
    let cookie = log_in(&mut client).await;

    let (head, mut socket) = site.upgrade(&format!("Cookie: {cookie}\r\n")).await;
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    let (_, mut of_script) = site.upgrade(&format!("Holdfast-Token: {TOKEN}\r\n")).await;
    let events = client.send(request("/", &[("cookie", &cookie)]), full("")).await.expect("a response");
    soon(check_echo(&mut socket, b"before")).await.expect("an echo");

    let mut without_ann = login_plan();
    without_ann.visitors.remove(0);
    site.replan(routes.clone(), |plan| plan.login = Some(without_ann)).await;

    assert_eq!(read_all(&mut socket).await, "");
    soon(events.into_body().collect()).await.expect_err("cut off");
    assert_eq!(client.get_with("/", &[("cookie", &cookie)]).await.status, 401);
    soon(check_echo(&mut of_script, b"after")).await.expect("other visitors stay");

    // A new role does not bring the old session back.
    let mut granted_again = login_plan();
    granted_again.visitors[0].reduced = LOGIN.judged.next();
    site.replan(routes, |plan| plan.login = Some(granted_again)).await;
    assert_eq!(client.get_with("/", &[("cookie", &cookie)]).await.status, 401);
}

#[tokio::test]
async fn new_login_ends_the_streams_of_strangers_and_no_plan_opens_it_by_mistake() {
    let app = endless(1).await;
    let site = Site::new(vec![route(HOST, &[&app])]).await;
    let (_, mut socket) = site.upgrade("").await;
    soon(check_echo(&mut socket, b"open")).await.expect("an echo");

    // This plan lacks the key and the visitors.
    site.replan(vec![closed(HOST, &app)], |_| ()).await;
    assert_eq!(read_all(&mut socket).await, "");
    let [mut client, _] = site.clients().await;
    assert_eq!(client.get_with("/", &NAVIGATION).await.status, 503);
    assert_eq!(client.get_with("/", &[]).await.status, 401);
}

#[tokio::test]
async fn session_in_use_is_renewed_and_needs_no_server() {
    let site = site_with(vec![closed(HOST, &mirror(1).await)]).await;
    let [mut client, _] = site.clients().await;
    let in_an_hour = SystemClock.now().plus(DurationMs::from_secs(3600));
    let aging = log_in_with(&mut client, |session| session.expires = in_an_hour).await;
    let second = log_in_with(&mut client, |session| session.expires = in_an_hour).await;

    let renewed = soon(async {
        loop {
            let reply = client.get_with("/", &[("cookie", &aging)]).await;
            assert_eq!(reply.status, 200);
            if !reply.cookie().is_empty() {
                return reply.cookie();
            }
        }
    });
    let renewed = renewed.await;
    assert_ne!(renewed, aging);

    site.control.set_up(false);
    for cookie in [&renewed, &second, &second] {
        let reply = client.get_with("/", &[("cookie", cookie)]).await;
        assert_eq!((reply.status, reply.header("set-cookie")), (200, ""));
    }

    until("the edge misses its server", || site.edge.metric("holdfast_edge_control_linked") == 0).await;
    let newcomer = client.get_with("/", &NAVIGATION).await;
    assert!(newcomer.status == 503 && newcomer.text.contains("https://console.test/visit?"), "{newcomer:?}");
}

#[tokio::test]
async fn websocket_ends_when_its_session_expires() {
    let site = site_with(vec![closed(HOST, &endless(1).await)]).await;
    let [mut client, _] = site.clients().await;

    let mut expires = Timestamp::ZERO;
    let cookie = log_in_with(&mut client, |session| {
        expires = session.logged_in.plus(DurationMs::from_secs(4));
        session.expires = expires;
    });
    let cookie = cookie.await;
    site.control.set_up(false);
    let (head, mut socket) = site.upgrade(&format!("Cookie: {cookie}\r\n")).await;
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");

    assert_eq!(read_all(&mut socket).await, "");
    assert!(SystemClock.now() >= expires);
    assert_eq!(client.get_with("/", &[("cookie", &cookie)]).await.status, 401);
}

#[tokio::test]
async fn edge_answers_the_preflights_of_its_own_pages_only() {
    let api = mirror(1).await;
    let other = mirror(2).await;
    let routes = vec![
        closed(HOST, &api),
        route("b.shop.test", &[&api]),
        route("c.shop.test", &[&api]),
        route("c.shop.test/blog", &[&other]),
    ];
    let site = site_with(routes).await;
    let [mut client, _] = site.clients().await;

    for (page, status, allowed) in
        [("https://b.shop.test", 204, "https://b.shop.test"), ("https://c.shop.test", 401, "")]
    {
        let headers = [("origin", page), ("access-control-request-method", "PUT")];
        let preflight = client.fetch(request("/orders", &headers).method("OPTIONS"), full("")).await;
        assert_eq!((preflight.status, preflight.header("access-control-allow-origin")), (status, allowed));

        let refusal = client.get_with("/orders", &headers[..1]).await;
        assert_eq!((refusal.status, refusal.header("access-control-allow-origin")), (401, allowed));
    }
    assert_eq!(site.edge.of("backend_opened_total", api.instance), 0);
}

#[tokio::test]
async fn tabs_that_begin_together_all_finish() {
    let site = site_with(vec![closed(HOST, &mirror(1).await)]).await;
    let [mut client, _] = site.clients().await;
    let tabs = [Begun::at(&mut client).await, Begun::at(&mut client).await];

    // A browser keeps one cookie of each name.
    let jar: BTreeMap<_, _> = tabs.iter().filter_map(|tab| tab.nonce.split_once('=')).collect();
    let nonces: Vec<String> = jar.iter().map(|(name, value)| format!("{name}={value}")).collect();
    for tab in &tabs {
        let tab = Begun { nonce: nonces.join("; "), session: tab.session.clone() };
        assert_eq!(tab.finish(&mut client, &ticket_key(), "/").await.status, 303);
    }
}

#[tokio::test]
async fn round_of_a_login_stays_on_the_hosts_of_its_environment() {
    let wiki = mirror(1).await;
    let routes =
        vec![closed(HOST, &wiki), closed("b.shop.test", &wiki), closed("c.shop.test", &mirror(2).await)];
    let site = site_with(routes).await;
    let [mut client, _] = site.clients().await;
    let step = |via: &str| format!("{LOGIN_PATH}?via={via}&to={}", encoded("/notes"));

    let without_session = client.get_with(&step("b.shop.test"), &NAVIGATION).await;
    assert!(without_session.header("location").starts_with("https://console.test/visit?"));

    let cookie = log_in(&mut client).await;
    for (via, location) in
        [("b.shop.test", "https://b.shop.test/notes"), ("c.shop.test", ""), ("other.test", "")]
    {
        assert_eq!(client.get_with(&step(via), &[("cookie", &cookie)]).await.header("location"), location);
    }
}
