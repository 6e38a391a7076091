//! Apps that sleep, with real containers: a web server that writes each request into PostgreSQL.

mod faults;
mod hosts;

use crate::support::{CliExt as _, eventually, new_platform, temp_dir, wait_until};
use holdfast_testkit::{Database, PlainResponse, Platform, Programs, Role, get_from_host};
use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    time::Duration,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(130);
/// The memory caps of one stack.
const STACK_MIB: usize = 160;

/// The manifest of a stack. `/cgi-bin/add?TEXT` adds a row, and answers with the text when that is committed. The web server
/// exits unless the database is up at its start. The text ends in the table of the volume.
fn stack(app: &str, layout: &Path, sleep_after: &str) -> String {
    format!(
        r#"app = "{app}"
image = "oci:{layout}:postgres"
sleep_after = "{sleep_after}"
deploy.stable = "200ms"

[processes.web]
memory = "32Mi"
command = ["sh", "-c", "psql -qc 'create table if not exists seen (text text)' && exec busybox httpd -f -p 0.0.0.0:8000 -h /www"]
stop_signal = "SIGTERM"
restart = "no"
env.PGHOST = "db"
ports = [8000]
depends_on = ["db"]
files = [{{ path = "/www/cgi-bin/add", executable = true, content = """
#!/bin/sh
psql -qc "insert into seen values ('$QUERY_STRING')" && printf 'Content-Length: %s\\r\\n\\r\\n%s' "${{#QUERY_STRING}}" "$QUERY_STRING"
""" }}]

[processes.db]
memory = "128Mi"
ports = [5432]
health = {{ type = "exec", command = ["pg_isready", "-h", "127.0.0.1"], timeout = "10s", grace = "2m" }}

[[routes]]
process = "web"

[[volumes]]
name = "data"
process = "db"
path = "/var/lib/postgresql/data"
size = "128Mi"
"#,
        layout = layout.display()
    )
}

/// A route for connections to the web server of a stack.
fn tcp_route(port: u16) -> String {
    format!("\n[[routes]]\nprocess = \"web\"\nmode = \"tcp\"\nlisten = {port}\n")
}

struct Fixture {
    platform: Platform,
    dir: tempfile::TempDir,
}

impl Fixture {
    /// A host with so much memory for instances.
    fn new(memory_mib: usize) -> Self {
        let dir = temp_dir();
        Database::Postgres.build(&dir.path().join("image")).expect("an image");
        let mut platform = new_platform(dir.path());
        platform.run_agent_with(&["--memory", &format!("{memory_mib}Mi")]);
        platform.start().expect("server, agent and edge");
        Self { platform, dir }
    }

    fn stack(&self, app: &str, sleep_after: &str) -> String {
        stack(app, &self.dir.path().join("image"), sleep_after)
    }

    #[track_caller]
    fn deploy(&self, manifest: &str) {
        self.platform.apply(manifest).expect("holdfast starts").success();
    }

    /// Adds a row through the edge. The request must succeed at its first try.
    #[track_caller]
    fn add(&self, app: &str, text: &str) {
        add(self.platform.http_port(), app, text);
    }

    /// The rows of a stack, sorted. Reading them wakes it.
    fn rows(&self, app: &str) -> Vec<String> {
        let output =
            self.platform.run(&["exec", "db", "--app", app, "--", "psql", "-Atc", "select text from seen"]);
        let mut rows: Vec<String> = output.stdout.lines().map(str::to_owned).collect();
        rows.sort();
        rows
    }

    #[track_caller]
    fn wait_until_nothing_runs(&self) {
        wait_until("all instances to stop", || self.platform.running().is_empty());
    }

    /// Waits for a verdict, and returns what `status` prints then.
    #[track_caller]
    fn wait_health(&self, app: &str, health: &str) -> String {
        eventually(&format!("{app} to be {health}"), || {
            let status = self.platform.cli(&["status", "--app", app]).ok()?.combined();
            status.contains(&format!("{app}/prod is {health}")).then_some(status)
        })
    }

    /// The newest event of the log.
    fn last_event(&self, app: &str) -> u64 {
        self.platform.json(&["status", "--app", app])["event"].as_u64().expect("an event")
    }
}

fn get(port: u16, app: &str, text: &str) -> PlainResponse {
    let answer =
        get_from_host(port, &format!("{app}.localhost"), &format!("/cgi-bin/add?{text}"), REQUEST_TIMEOUT);
    answer.expect("an answer")
}

#[track_caller]
fn add(port: u16, app: &str, text: &str) {
    let answer = get(port, app, text);
    assert_eq!((answer.status, &*String::from_utf8_lossy(&answer.body)), (200, text));
}

/// Sends a request on an open connection, and returns the whole response.
fn request_on(mut connection: TcpStream, host: &str, text: &str) -> String {
    connection.set_read_timeout(Some(REQUEST_TIMEOUT)).expect("a socket");
    write!(connection, "GET /cgi-bin/add?{text} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n")
        .expect("sent");
    let mut response = String::new();
    connection.read_to_string(&mut response).expect("a response");
    response
}

/// A count of a long run, or the share that every test run has.
fn count(variable: &str, share: usize) -> usize {
    std::env::var(variable).map_or(share, |text| text.parse().expect("a number"))
}

#[test]
fn request_exec_run_and_deploy_wake_a_stack() {
    let fixture = Fixture::new(1024);
    let platform = &fixture.platform;
    let manifest = fixture.stack("shop", "1s");
    fixture.deploy(&manifest);
    fixture.wait_health("shop", "asleep");
    assert_eq!(platform.running(), []);
    platform.run(&["ps", "--app", "shop"]).stdout_has(&["asleep"]);

    let before = fixture.last_event("shop");
    fixture.add("shop", "request");
    fixture.wait_until_nothing_runs();
    assert_eq!(fixture.last_event("shop"), before, "waking and sleeping write no event");
    let log = platform.run(&["logs", "web", "--app", "shop", "--json"]).stdout;
    let (_, since_sleep) = log.split_once(r#""event":"sleeping""#).expect(&log);
    let (_, since_wake) = since_sleep.split_once(r#""event":"waking""#).expect(&log);
    assert!(since_wake.contains(r#""event":"ready""#), "{log}");

    // The session outlasts `sleep_after`, and its file outlasts the sleep.
    platform.run(&["exec", "web", "--app", "shop", "--", "sh", "-c", "sleep 2; touch /tmp/empty"]);
    fixture.wait_until_nothing_runs();
    platform.run(&["exec", "web", "--app", "shop", "--", "ls", "/tmp"]).stdout_has(&["empty"]);
    fixture.wait_until_nothing_runs();

    let insert = "sleep 2; psql -c \"insert into seen values ('run')\"";
    platform.run(&["run", "web", "--app", "shop", "--", "sh", "-c", insert]);
    fixture.wait_until_nothing_runs();
    fixture.deploy(&manifest.replace("env.PGHOST", "env.NEW = 1\nenv.PGHOST"));
    assert_eq!(fixture.rows("shop"), ["request", "run"]);
}

#[test]
fn backup_and_wrong_password_wake_nothing() {
    let fixture = Fixture::new(1024);
    let platform = &fixture.platform;
    let store = fixture.dir.path().join("store").display().to_string();
    std::fs::create_dir(&store).expect("a directory");
    platform.run_with_input(
        &["volumes", "store", "set", &store, "--password-file", "/dev/stdin"],
        "only for this test",
    );
    let rest = r#"snapshot.before = ["sh", "-c", "psql -Atc 'select text from seen' >$PGDATA/dump"]
backup = { every = "1d", keep = 2, verify = ["grep", "saved", "/var/lib/postgresql/data/dump"] }

[[routes]]
process = "web"
host = "guarded.example"
http.redirect = false
basic_auth = { user = "admin", secret = "PASSWORD" }

[secrets]
generate = ["PASSWORD"]
"#;
    fixture.deploy(&(fixture.stack("shop", "1s") + rest));
    fixture.add("shop", "saved");
    let wakes_while_asleep = || {
        let page =
            platform.agent_metrics_page().ok().filter(|page| page.contains("environments_asleep 1"))?;
        page.lines().find(|line| line.starts_with("holdfast_agent_wakes_total")).map(str::to_owned)
    };
    let before = eventually("the stack to sleep", wakes_while_asleep);
    let to_stranger = get_from_host(platform.http_port(), "guarded.example", "/", REQUEST_TIMEOUT);
    assert_eq!(to_stranger.expect("an answer").status, 401);
    platform.run(&["volumes", "backup", "data", "--app", "shop"]);
    platform.run(&["volumes", "verify", "data", "--app", "shop"]);
    assert_eq!(wakes_while_asleep(), Some(before));
}

#[test]
fn crawlers_monitors_and_maintenance_wake_nothing() {
    let dir = temp_dir();
    let files = [
        ("/www/robots.txt", "Disallow: /private\n", 0o644),
        ("/www/health", "awake", 0o644),
        ("/www/page", "text", 0o644),
    ];
    let image = dir.path().join("image");
    Programs { programs: &["/bin/true"], files: &files, ..Programs::default() }
        .build(&image, "1")
        .expect("an image");
    let mut platform = new_platform(dir.path());
    platform.start().expect("server, agent and edge");
    let fixture = Fixture { platform, dir };
    fixture.deploy(&format!(
        r#"app = "wiki"
        image = "oci:{}:1"
        sleep_after = "1s"
        deploy.stable = "200ms"
        processes.web = {{ memory = "32Mi", ports = [8000], command = ["httpd", "-f", "-p", "8000", "-h", "/www"], stop_grace = "100ms" }}
        routes = [{{ process = "web", while_asleep = [{{ path = "/health", status = 202 }}] }}]"#,
        image.display()
    ));
    let platform = &fixture.platform;
    fixture.wait_health("wiki", "asleep");
    assert_eq!(ask_wiki(platform, "/health"), (202, String::new()));

    // The edge has no answer yet, so this request wakes the app. A monitor that never pauses lets it fall asleep again.
    let robots = (200, files[0].1.to_owned());
    assert_eq!(ask_wiki(platform, "/robots.txt"), robots);
    wait_until("the edge to answer for the app", || {
        let answer = ask_wiki(platform, "/health");
        assert!(answer.0 == 202 || answer == (200, "awake".to_owned()), "{answer:?}");
        answer.0 == 202
    });
    let status = fixture.wait_health("wiki", "asleep");
    assert!(status.contains("last woken") && status.contains("GET wiki.localhost/robots.txt"), "{status}");

    let before = count_of_wakes(platform);
    assert_eq!(ask_wiki(platform, "/robots.txt"), robots);
    platform.run(&["maintenance", "on", "--app", "wiki"]);
    assert_eq!(ask_wiki(platform, "/page").0, 503);
    platform.run(&["maintenance", "off", "--app", "wiki"]);
    assert_eq!(count_of_wakes(platform), before);

    assert_eq!(ask_wiki(platform, "/page").0, 200);
    assert_ne!(count_of_wakes(platform), before);
}

fn ask_wiki(platform: &Platform, path: &str) -> (u16, String) {
    let answer =
        get_from_host(platform.http_port(), "wiki.localhost", path, REQUEST_TIMEOUT).expect("an answer");
    (answer.status, String::from_utf8_lossy(&answer.body).into_owned())
}

fn count_of_wakes(platform: &Platform) -> String {
    let page = platform.agent_metrics_page().expect("metrics");
    page.lines().find(|line| line.starts_with("holdfast_agent_wakes_total")).expect(&page).to_owned()
}

#[test]
fn full_pool_stops_an_idle_stack_and_refuses_while_none_is_idle() {
    let fixture = Fixture::new(STACK_MIB + 100);
    let platform = &fixture.platform;
    fixture.deploy(&(fixture.stack("busy", "1h") + &tcp_route(platform.tcp_port())));
    fixture.deploy(&fixture.stack("other", "1h"));
    fixture.wait_health("busy", "asleep");

    let open = TcpStream::connect(("127.0.0.1", platform.tcp_port())).expect("a connection");
    fixture.wait_health("other", "asleep");
    let to_edge = TcpStream::connect(("127.0.0.1", platform.http_port())).expect("a connection");
    let refusal = request_on(to_edge, "other.localhost", "refused").to_lowercase();
    assert!(refusal.starts_with("http/1.1 503") && refusal.contains("retry-after: "), "{refusal}");
    let status = fixture.wait_health("other", "degraded");
    assert!(status.contains("could not wake"), "{status}");
    assert!(request_on(open, "busy", "open").ends_with("open"));

    fixture.add("other", "served");
    assert_eq!(platform.running().len(), 2);
    fixture.wait_health("other", "healthy");
    assert_eq!(fixture.rows("other"), ["served"]);
}

/// `HOLDFAST_SLEEPERS=200` is the long run, on a host of 4 GB.
#[test]
fn more_stacks_than_fit_are_deployed_at_once_and_answer() {
    let stacks = count("HOLDFAST_SLEEPERS", 3);
    let mut fixture = Fixture::new((STACK_MIB * (stacks - 1)).min(3584));
    let apps: Vec<String> = (0..stacks).map(|number| format!("app{number}")).collect();
    for batch in apps.chunks(5) {
        for app in batch {
            fixture
                .platform
                .apply_with(&fixture.stack(app, "5s"), &["--no-wait"])
                .expect("holdfast starts")
                .success();
        }
        for app in batch {
            fixture.platform.run(&["wait", "healthy", "--app", app]);
        }
    }
    fixture.platform.kill_hard(Role::Server);
    let port = fixture.platform.http_port();
    for batch in apps.chunks(5) {
        std::thread::scope(|scope| {
            batch.iter().for_each(|app| drop(scope.spawn(move || add(port, app, app))))
        });
        assert!(fixture.platform.running().len() < 2 * stacks);
    }
}
