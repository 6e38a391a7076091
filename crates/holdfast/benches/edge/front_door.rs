//! Compression and logins, against Caddy with `encode`, and Caddy with oauth2-proxy. Both peers have their defaults, without logs.

use crate::{
    Case, HTTP1, https,
    loads::Load,
    proxies::{Kind, Proxy, SITE, pinned},
};
use holdfast_os::{Clock as _, SystemClock, visit_tickets::TicketKey};
use holdfast_testkit::{Process, Target, get_blocking, image::run};
use holdfast_types::{
    EnvId, EventId, PersonId, RoleScope, RouteId,
    plan::{EdgePlan, RouteMatch},
    visit::{LOGIN_PATH, LoginEvents, LoginPlan, Session, TICKET_TTL, Visitor, VisitorId},
};
use std::{fs, path::Path, process::Command, time::Duration};

/// The name of the route with a login.
pub const PRIVATE_SITE: &str = "private.test";
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const PAGE_BYTES: usize = 100_000;
const ANN: VisitorId = VisitorId::User(PersonId::from_u128(1));
/// Ann's password `sesame`, as `htpasswd -s` writes it.
const HTPASSWD: &str = "ann:{SHA}CEo1Ae3vaEXy8eQZjsOiuBz1xrw=\n";

pub const CASES: [Case; 3] = [
    Case {
        name: "caddy: page for a browser",
        counts_bytes: true,
        load: |proxy| page_load(proxy, "gzip, deflate, br, zstd"),
        ..HTTP1
    },
    Case {
        name: "caddy: page with gzip",
        counts_bytes: true,
        load: |proxy| page_load(proxy, "gzip"),
        ..HTTP1
    },
    Case { name: "caddy: requests after a login", load: visitor_load, ..HTTP1 },
];

/// A page of HTML with prose, code and tables, made from the manual.
pub fn page() -> Vec<u8> {
    let mut page = String::new();
    for name in ["routes", "manifest", "compose", "volumes", "databases", "cli"] {
        let text = fs::read_to_string(format!("{ROOT}/docs/reference/{name}.md")).expect("the manual");
        for (number, line) in text.lines().filter(|line| !line.is_empty()).enumerate() {
            let cells = line.replace('|', "</td><td class=\"cell\">");
            page.push_str(&format!("<div class=\"line\" id=\"{name}-{number}\">{cells}</div>\n"));
        }
    }
    page.as_bytes()[..PAGE_BYTES].to_vec()
}

/// Each connection asks for five pages a second. At full speed the edge would send some of them plain.
fn page_load(proxy: &Proxy, accepted: &str) -> Load {
    let header = format!("accept-encoding: {accepted}");
    Load::h2load(&["--rps=5", "-H", &header], &format!("{}page.html", https(proxy)))
}

fn visitor_load(proxy: &Proxy) -> Load {
    let url = format!("https://{PRIVATE_SITE}:{}", proxy.https);
    assert!(response(proxy, &[&url]).starts_with("HTTP/2 401"), "a stranger is refused");

    let cookie = match proxy.kind {
        Kind::Caddy => {
            let form = format!("{url}/oauth2/sign_in");
            cookie_of(&response(proxy, &["--data", "username=ann&password=sesame", &form]))
        }
        _ => log_in_at_edge(proxy, &url),
    };
    Load::h2load(&["-H", &format!("cookie: {cookie}")], &format!("{url}/"))
}

fn ticket_key() -> TicketKey {
    TicketKey::new(&[1; 32])
}

/// Goes through the login, and signs the ticket in place of the console. Returns the cookie.
fn log_in_at_edge(proxy: &Proxy, url: &str) -> String {
    let redirect = response(proxy, &["--header", "accept: text/html", url]);
    let (_, state) = redirect.split_once("state=").expect("a link to the console");

    let now = SystemClock.now();
    let session = Session {
        visitor: ANN,
        login: LoginEvents { proof: EventId::ZERO, judged: EventId::ZERO },
        env: EnvId::from_u128(1),
        host: PRIVATE_SITE.parse().expect("a name"),
        nonce_hash: state[..64].to_owned(),
        logged_in: now,
        expires: now.plus(TICKET_TTL),
    };
    let link = format!("{url}{LOGIN_PATH}?ticket={}", ticket_key().sign(&session));
    cookie_of(&response(proxy, &["--cookie", &cookie_of(&redirect), &link]))
}

fn response(proxy: &Proxy, arguments: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--insecure", "--noproxy", "*", "--include"]);
    curl.args(["--resolve", &format!("{PRIVATE_SITE}:{}:127.0.0.1", proxy.https)]);
    run(curl.args(arguments)).expect("a response")
}

fn cookie_of(head: &str) -> String {
    let (_, rest) = head.split_once("set-cookie: ").expect(head);
    rest.split(';').next().expect("a first part").to_owned()
}

/// Turns compression on, and adds a copy of the HTTP route that has a login.
pub fn add_to_plan(plan: &mut EdgePlan) {
    let open = plan.routes.values().find(|route| matches!(route.matches, RouteMatch::Http { .. }));
    let mut private = open.expect("an HTTP route").clone();
    private.matches =
        RouteMatch::Http { host: PRIVATE_SITE.parse().expect("a name"), path: Default::default() };
    private.rules.login = true;

    let scope: RoleScope = "env:main/site/prod".parse().expect("a scope");
    let ann = Visitor {
        id: ANN,
        identity: ANN,
        name: "ann".to_owned(),
        scopes: [scope.clone()].into(),
        proofs: [EventId::ZERO].into(),
        reduced: EventId::ZERO,
        expires: None,
        token_hash: None,
    };
    plan.login = Some(LoginPlan {
        console: Some("console.test".parse().expect("a name")),
        public_key: Some(ticket_key().public_key()),
        envs: [(private.env, scope)].into(),
        visitors: vec![ann],
    });

    let fingerprint = plan.certificates.values().next().expect("a certificate").clone();
    plan.certificates.insert(PRIVATE_SITE.parse().expect("a name"), fingerprint);
    plan.routes.insert(RouteId::from_u128(99), private);
    plan.has_1_1_defaults = true;
}

pub fn caddy(dir: &Path, backend: u16, oauth2_proxy: u16, https: u16) -> Command {
    let config = format!(
        "{{
            admin off
            auto_https off
            default_bind 127.0.0.1
        }}
        https://{SITE}:{https} {{
            tls cert.pem key.pem
            encode
            reverse_proxy 127.0.0.1:{backend}
        }}
        https://{PRIVATE_SITE}:{https} {{
            tls cert.pem key.pem
            handle /oauth2/* {{
                reverse_proxy 127.0.0.1:{oauth2_proxy}
            }}
            handle {{
                forward_auth 127.0.0.1:{oauth2_proxy} {{
                    uri /oauth2/auth
                    copy_headers X-Auth-Request-User
                }}
                reverse_proxy 127.0.0.1:{backend}
            }}
        }}"
    );
    fs::write(dir.join("Caddyfile"), config).expect("a file");

    let mut command = pinned(&format!("{ROOT}/target/tools/caddy/bin/caddy"), true);
    command.arg("run").current_dir(dir).env("HOME", dir);
    command
}

/// Its session comes from a file of passwords. That cookie is shorter, and so cheaper to check, than one with a provider's tokens.
pub fn start_oauth2_proxy(dir: &Path, port: u16) -> Process {
    fs::write(dir.join("htpasswd"), HTPASSWD).expect("a file");
    let mut command = pinned(&format!("{ROOT}/target/tools/caddy/bin/oauth2-proxy"), true);
    command.current_dir(dir).arg(format!("--http-address=127.0.0.1:{port}"));
    command.args(["--provider=github", "--client-id=unused", "--client-secret=unused", "--email-domain=*"]);
    command.args(["--htpasswd-file=htpasswd", "--cookie-secret=only-for-this-benchmark-32-bytes"]);
    command.args([
        "--reverse-proxy",
        "--set-xauthrequest",
        "--request-logging=false",
        "--auth-logging=false",
    ]);

    let timeout = Duration::from_secs(30);
    let mut process = Process::start(dir, "oauth2-proxy", &mut command)
        .expect("oauth2-proxy: scripts/setup.sh long installs it");
    process
        .wait_until("an answer", timeout, || get_blocking(&Target::plain(port), "/ping", timeout).ok())
        .expect("it serves");
    process
}
