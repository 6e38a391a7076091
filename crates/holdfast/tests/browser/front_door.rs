//! A colleague uses a site that has a login, through the loss of the server, a maintenance and the end of her role.

use crate::browser::{
    driver::{Browser, Launcher},
    fixture::{Console, PASSWORD},
};
use holdfast_testkit::{Authority, Programs, Role, image::run};
use std::process::Command;

const CONSOLE: &str = "console.corp.test";
const SITE: &str = "notes.corp.test";

/// A page that greets its visitor, and shows the state of its WebSocket and the number of events that it has got.
const APP: &str = r#"
const page = (user) => `<!doctype html><title>Notes</title><h1>Hello ${user}</h1><p id=socket></p><p id=events></p>
  <script>
    const connection = new WebSocket(location.origin.replace("http", "ws") + "/socket");
    connection.onopen = () => socket.textContent = "socket is open";
    connection.onclose = () => socket.textContent = "socket is closed";
    window.count = 0;
    new EventSource("/events").onmessage = () => events.textContent = ++window.count;
  </script><!-- ${"padding ".repeat(1000)} -->`;

const server = require("http").createServer((request, response) => {
  if (request.url === "/events") {
    response.writeHead(200, { "content-type": "text/event-stream" });
    setInterval(() => response.write("data: tick\n\n"), 100);
  } else {
    response.writeHead(200, { "content-type": "text/html" }).end(page(request.headers["holdfast-user"]));
  }
});
server.on("upgrade", (request, socket) => {
  const key = request.headers["sec-websocket-key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
  const accept = require("crypto").hash("sha1", key, "base64");
  socket.on("error", () => {});
  socket.write(`HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-accept: ${accept}\r\n\r\n`);
});
process.on("SIGTERM", () => process.exit());
server.listen(8080);
"#;

/// A platform on which the app serves without a login.
fn start() -> Console {
    let mut console = Console::new();
    let dir = console.dir.path();
    Authority::new().expect("an authority").write_leaf(&[SITE], dir).expect("a certificate");
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| dir.join(name).display().to_string());

    let node = run(Command::new("node").args(["--print", "process.execPath"])).expect("Node.js");
    let node = node.trim();
    let image = Programs { programs: &[node], files: &[("/app.js", APP, 0o644)], ..Programs::default() };
    image.build(&dir.join("image"), "1").expect("an image");

    let manifest = format!(
        r#"app = "notes"
        image = "oci:{}:1"
        deploy.stable = "200ms"
        processes.web = {{ memory = "128Mi", ports = [8080], command = ["{node}", "/app.js"] }}
        routes = [{{ host = "{SITE}", process = "web" }}]"#,
        dir.join("image").display()
    );
    console.platform.serve_with(&["--console-host", CONSOLE]);
    console.platform.start().expect("server, agent and edge");
    console.platform.run(&["certs", "upload", "--cert", &cert, "--key", &key]);
    console.platform.apply(&manifest).expect("it runs").success();
    console
}

fn wait_for_more_events(browser: &Browser) {
    let count = browser.script("return window.count");
    browser.wait_script("further events", &format!("return window.count > {count} + 2"));
}

/// The owner turns the login on in the form of the route.
fn turn_login_on(owner: &Browser, console: &Console) {
    owner.go(&format!("{}/apps/notes/prod/settings", console.platform.url()));
    owner.click("#edit-routes");
    owner.click("#route-0-login");
    owner.assert_accessible("the form of a route");
    owner.click("#route-0-plan");
    owner.wait_in("#plan", "login");
    owner.click("#new-app-deploy");
    owner.wait_in("#rollout [data-state='succeeded']", "release 2");
}

#[test]
fn colleague_logs_in_works_without_a_server_and_is_locked_out() {
    let mut console = start();
    let url = format!("https://{SITE}:{}/today?page=2", console.platform.tls_port());
    console
        .platform
        .run_with_input(&["users", "create", "ann", "--role", "visitor", "--app", "notes"], PASSWORD);
    let owner = console.owner();
    turn_login_on(&owner, &console);

    let flags = [
        "--ignore-certificate-errors",
        "--no-proxy-server",
        "--host-resolver-rules=MAP *.corp.test 127.0.0.1",
    ];
    let ann = Browser::start_with(&Launcher::local(), &flags);
    ann.go(&url);
    ann.wait_text(&format!("Log in to visit {SITE}"));
    ann.enter_password("ann", PASSWORD);
    ann.wait_text("socket is open");
    assert_eq!((ann.url(), ann.text("h1")), (url.clone(), "Hello ann".to_owned()));

    owner.go(&format!("{}/apps/notes/prod/settings", console.platform.url()));
    owner.submit("maintenance-on", &[("message", "Back at two")]);
    owner.wait_in("#maintenance-links", SITE);
    owner.assert_accessible("a maintenance");
    ann.wait_text("socket is closed");
    ann.go(&url);
    ann.wait_text("Back at two");
    ann.go(&owner.text("#maintenance-links"));
    ann.wait_text("socket is open");
    drop(owner);
    console.run("maintenance off --app notes");

    console.platform.kill_hard(Role::Server);
    wait_for_more_events(&ann);
    ann.go(&url);
    ann.wait_text("socket is open");
    assert_eq!(ann.script("return performance.getEntriesByType('navigation')[0].contentEncoding"), "zstd");
    wait_for_more_events(&ann);

    console.platform.start_server().expect("a server");
    console.run("users grant ann --role visitor --app other");
    console.run("users revoke ann --app notes");
    ann.wait_text("socket is closed");
    ann.go(&url);
    ann.enter_password("ann", PASSWORD);
    ann.wait_text("You cannot open this site");
    console.platform.stop().expect("a clean shutdown");
}
