//! A logged-in browser visits a developer's app on the host name of the console and on a sibling name, by each mode of
//! route. The app is HAProxy, which answers with all headers that it has received.

use crate::browser::{
    driver::{Browser, Launcher, TIMEOUT},
    fixture::Console,
};
use holdfast_testkit::{Authority, Cli, Programs, Role, wait_for};
use serde_json::json;
use std::{fs, process::Command};

const CONSOLE: &str = "console.corp.test";
const SIBLING: &str = "shop.corp.test";

const HAPROXY: &str = r#"
defaults
    mode http
    timeout client 10s
frontend echo
    bind :::8080 v4v6
    bind :::8443 v4v6 ssl crt /tls.pem
    http-after-response set-header set-cookie "%[var(txn.cookie)]; Path=/; Secure" if { var(txn.cookie) -m found }
    http-request set-var(txn.cookie) url_param(cookie),url_dec
    http-request return status 200 content-type text/plain lf-string "%[req.hdrs]"
"#;

const SHELL: &str = "/apps/echo/prod/shell";
const SOCKET: &str = "/apps/echo/prod/shell/socket";
const EXEC: &str = "/v1/orgs/main/apps/echo/envs/prod/exec";
/// The forms that the app tries, with their bodies.
const FORMS: [(&str, &str); 4] = [
    (SHELL, ""),
    ("/do/set-secret", "app=echo&env=prod&name=STOLEN&value=1"),
    ("/new", "app=stolen&env=prod&image=stolen"),
    ("/do/new-app", "app=stolen&env=prod&image=stolen"),
];

/// Runs in the app's page: posts `forms` and opens `sockets` at `url`. Returns the sockets that have opened.
const ATTACK: &str = r#"
const post = ([path, body]) =>
  fetch(url + path, { method: "POST", mode: "no-cors", credentials: "include", body: new URLSearchParams(body) }).catch(() => {});
const open = (path) => new Promise((resolve) => {
  const socket = new WebSocket(url.replace("http", "ws") + path, ["holdfast-exec", grant]);
  socket.onopen = () => resolve([path]);
  socket.onclose = () => resolve([]);
});
Promise.all(forms.map(post)).then(() => Promise.all(sockets.map(open))).then((all) => arguments[0](all.flat()));
"#;

struct Fixture {
    console: Console,
    developer: String,
    /// The URL of the console.
    url: String,
}

impl Fixture {
    fn new() -> Self {
        let mut console = Console::new();
        let dir = console.dir.path();
        let authority = Authority::new().expect("an authority");
        authority.write_leaf(&[CONSOLE, SIBLING], dir).expect("a certificate");
        let [cert, key] = ["cert.pem", "key.pem"].map(|name| dir.join(name).display().to_string());
        let pem = [&cert, &key].map(|path| fs::read_to_string(path).expect("written")).concat();
        let files = [("/haproxy.cfg", HAPROXY, 0o644), ("/tls.pem", &pem, 0o644)];
        let image = Programs { programs: &["/usr/sbin/haproxy"], files: &files, ..Programs::default() };
        image.build(&dir.join("image"), "1").expect("an image");
        console.platform.start().expect("server, agent and edge");
        console.platform.run(&["certs", "upload", "--cert", &cert, "--key", &key]);
        let url = console.platform.url().replace("http://127.0.0.1", &format!("https://{CONSOLE}"));
        Self { developer: console.token("dev", "developer", "1h"), console, url }
    }

    /// Applies the app with an `http`, a `tls` and a `tcp` route, as the owner, who may use any port.
    fn apply(&self, http: &str, tls: &str) -> Cli {
        let image = self.console.dir.path().join("image");
        let tcp = self.console.platform.tcp_port();
        let manifest = format!(
            r#"schema = 1
            app = "echo"
            image.ref = "oci:{}:1"
            deploy.stable = "1s"
            routes = [
                {{ host = "{http}", process = "web", port = "http" }},
                {{ mode = "tls", host = "{tls}", process = "web", port = "tls" }},
                {{ mode = "tcp", listen = {tcp}, process = "web", port = "tls" }},
            ]
            [processes.web]
            memory = "128Mi"
            command = ["/usr/sbin/haproxy", "-db", "-n", "100", "-f", "/haproxy.cfg"]
            ports = [{{ name = "http", port = 8080, protocol = "http" }}, {{ name = "tls", port = 8443 }}]"#,
            image.display()
        );
        self.console.platform.apply(&manifest).expect("it runs")
    }

    /// Replays headers to the server, as the app could. Returns the response's head and body.
    fn replay(&self, headers: &str, method: &str, path: &str) -> String {
        self.replay_with(&[], headers, method, path)
    }

    /// The same with more arguments of curl.
    fn replay_with(&self, args: &[&str], headers: &str, method: &str, path: &str) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--max-time", "30"]).args(args);
        curl.args(["-sik", "--noproxy", "*", "-X", method, "-H", "sec-fetch-site: same-origin"]);
        for header in headers.lines().filter(|line| !line.starts_with("sec-fetch-site")) {
            curl.args(["-H", header]);
        }
        let output =
            curl.arg(self.console.platform.url().replace("http:", "https:") + path).output().expect("curl");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Navigates from the console to the app, and checks that the headers it received grant no access.
    /// Returns whether they contain the session cookie.
    fn visit(&self, browser: &Browser, host: &str, port: u16) -> bool {
        browser.go(&format!("{}/tokens", self.url));
        browser.wait_text("owner in main");
        let prefix = browser.script("return localStorage.prefix");
        let csrf = prefix.as_str().and_then(|prefix| prefix.strip_prefix("/s/")).expect("a token");
        let links = browser.script("return location.href + [...document.links].map((a) => a.href)");
        assert!(!links.to_string().contains(csrf), "users can share addresses and links: {links}");
        browser.script(&format!("location.href = 'https://{host}:{port}/'"));
        browser.wait_text("user-agent:");
        let headers = browser.page_text().replace("%0D%0A", "\n");
        let kept = browser.script("return [document.referrer, document.cookie, name, { ...localStorage }]");
        assert!(!format!("{headers} {kept}").contains(csrf), "{headers} {kept}");
        for (method, path) in [("GET", "/v1/whoami"), ("POST", "/v1/tokens"), ("POST", "/do/revoke")] {
            let response = self.replay(&headers, method, path);
            assert!(response.starts_with("HTTP/1.1 401"), "{method} {path}: {response}");
        }
        for (method, path) in [("GET", "/tokens"), ("POST", "/logout")] {
            let response = self.replay(&headers, method, path);
            assert!(
                response.contains("location: /login?") && !response.contains(csrf),
                "{headers} {response}"
            );
        }
        let has_cookie = headers.contains("__Host-holdfast=");
        let with_token = self.replay(&format!("{headers}\nholdfast-csrf: {csrf}"), "GET", "/v1/whoami");
        assert_eq!(
            with_token.starts_with("HTTP/1.1 200"),
            has_cookie,
            "only the token is missing: {with_token}"
        );
        has_cookie
    }

    /// The app on `port`, which gets the cookie, tries the terminal, a secret and a new app: by replay, and from its page.
    /// It is even given a grant, and its page the CSRF token.
    fn attack(&self, browser: &Browser, port: u16) {
        let post_from_console = |path: &str| {
            browser.go(&format!("{}/apps/echo/prod", self.url));
            browser.wait_text("owner in main");
            let fetch = format!("fetch(localStorage.prefix + '{path}', {{ method: 'POST' }})");
            let text = browser.script_async(&format!("{fetch}.then((it) => it.text()).then(arguments[0])"));
            text.as_str().expect("text").to_owned()
        };
        let page = post_from_console(SHELL);
        let grant = page.split("data-grant=\"").nth(1).and_then(|rest| rest.split('"').next()).expect(&page);
        let prefix = browser.script("return localStorage.prefix");
        let prefix = prefix.as_str().expect("a token");
        browser.go(&format!("https://{CONSOLE}:{port}/"));
        browser.wait_text("__Host-holdfast=");

        let headers = browser.page_text().replace("%0D%0A", "\n").replace("text/html", "text/plain");
        let headers = format!("{headers}\norigin: https://{CONSOLE}:{port}");
        for (path, body) in FORMS {
            let response = self.replay_with(&["-d", body], &headers, "POST", path);
            assert!(response.starts_with("HTTP/1.1 401"), "{path}: {response}");
        }
        let handshake = format!(
            "{headers}\nconnection: Upgrade\nupgrade: websocket\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\n\
             sec-websocket-protocol: holdfast-exec, {grant}"
        );
        for path in [SOCKET, EXEC] {
            let response = self.replay(&handshake, "GET", path);
            assert!(response.starts_with("HTTP/1.1 401"), "{path}: {response}");
        }

        let forms = ["", prefix].map(|prefix| FORMS.map(|(path, body)| (format!("{prefix}{path}"), body)));
        let values = json!([self.url, grant, forms.concat(), [SOCKET, EXEC, format!("{prefix}{SOCKET}")]]);
        let opened = browser.script_async(&format!("const [url, grant, forms, sockets] = {values};{ATTACK}"));
        assert_eq!(opened, json!([]));
        let refusal = post_from_console(SOCKET);
        assert!(refusal.contains("Origin"), "only the origin was wrong: {refusal}");
        let lists = ["apps --json", "secrets list --app echo --env prod --json"];
        let lists = lists.map(|line| self.console.run(line).stdout).concat();
        assert!(!lists.to_lowercase().contains("stolen"), "{lists}");

        // The console's own page gets its shell.
        browser.click("#shell");
        browser.wait_until("a shell", || browser.text("#shell-state").eq_ignore_ascii_case("connected"));
        // The last key is Enter.
        for key in "exit 7\u{e007}".chars() {
            browser.press(&key.to_string());
        }
        browser.wait_text("Exit status 7");
        browser.assert_accessible("the terminal");
    }

    /// Session fixation: the app on `port` sets the cookie of the developer's session. Returns a URL in that
    /// session.
    fn plant(&self, browser: &Browser, port: u16) -> String {
        let login = self.console.platform.url().replace("http:", "https:") + "/login";
        let mut curl = Command::new("curl");
        curl.args(["-sik", "--noproxy", "*", "-H", "sec-fetch-site: same-origin", "-d"]);
        let output = curl.args([format!("token={}", self.developer), login]).output().expect("curl");
        let response = String::from_utf8_lossy(&output.stdout);
        let header = |name| response.lines().find_map(|line| line.strip_prefix(name)?.split(';').next());
        let cookie = header("set-cookie: ").expect("a cookie").replace('=', "%3D");
        browser.go(&format!("https://{CONSOLE}:{port}/?cookie={cookie}"));
        format!("{}{}", self.url, header("location: ").expect("a page"))
    }
}

#[test]
fn app_on_console_host_gains_no_access() {
    let mut fixture = Fixture::new();
    let edge = fixture.console.platform.tls_port();
    let tcp = fixture.console.platform.tcp_port();
    let flags = [
        "--ignore-certificate-errors",
        "--no-proxy-server",
        "--host-resolver-rules=MAP *.corp.test 127.0.0.1",
    ];
    // A new browser for each release: an open connection keeps its mode.
    let log_in = |fixture: &Fixture| {
        let browser = Browser::start_with(&Launcher::local(), &flags);
        browser.log_in(&fixture.url, &fixture.console.owner_token());
        browser
    };
    fixture.apply(CONSOLE, SIBLING).success();
    let browser = log_in(&fixture);
    assert!(!fixture.visit(&browser, SIBLING, edge) && !fixture.visit(&browser, SIBLING, tcp));
    assert!(!fixture.visit(&browser, CONSOLE, edge), "the edge removes the cookie");
    fixture.plant(&browser, edge);
    assert!(fixture.visit(&browser, CONSOLE, tcp), "the session must survive");
    fixture.attack(&browser, tcp);

    // The first page of a session may be an error page.
    browser.go(&format!("{}/login?to=/none", fixture.url));
    browser.enter_token(&fixture.console.owner_token());
    browser.wait_text("there is no such page");
    assert!(fixture.visit(&browser, CONSOLE, tcp));
    browser.go(&fixture.plant(&browser, tcp));
    browser.wait_text("Your session has ended");
    drop(browser);

    fixture.apply(SIBLING, CONSOLE).success();
    let browser = log_in(&fixture);
    assert!(fixture.visit(&browser, CONSOLE, edge) && !fixture.visit(&browser, SIBLING, edge));
    drop(browser);

    reserve_name(&mut fixture);
    fixture.console.platform.stop().expect("a clean shutdown");
}

/// With `--server-name`, the edge closes the existing route for that name, and new ones are rejected.
fn reserve_name(fixture: &mut Fixture) {
    fixture.console.platform.serve_with(&["--server-name", CONSOLE]);
    fixture.console.platform.restart_server().expect("a server");
    let succeeds = |host: &str, port: u16, trust: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-sf", "--noproxy", "*", "--connect-to", "::127.0.0.1:"]).args(trust);
        curl.arg(format!("https://{host}:{port}/login")).output().expect("curl").status.success()
    };
    let edge = fixture.console.platform.tls_port();
    wait_for("the route to close", TIMEOUT, || (!succeeds(CONSOLE, edge, &["-k"])).then_some(()))
        .expect("closed");
    assert!(succeeds(SIBLING, edge, &["-k"]));
    let authority = fixture.console.platform.data(Role::Server).join("peer/ca.pem").display().to_string();
    let api = fixture.url.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    assert!(succeeds(CONSOLE, api, &["--cacert", &authority]), "the certificate has the name");
    let routes = fixture.console.run("routes --json").stdout;
    assert!(routes.contains("is the name of a Holdfast server"), "{routes}");
    let refused = fixture.apply(CONSOLE, SIBLING);
    assert!(refused.code == 2 && refused.stderr.contains("routes[0].host"), "{refused:?}");
}
