//! What a broken app costs: the requests that fail in the deploy of a release that answers 500, and the time from a
//! failure to its message. Writes `incidents.json`. The argument `deploy` or `message` runs only that part.
//!
//! With `HOLDFAST_BEFORE=PROGRAM`, the deploy is also measured with that older build.

use holdfast_testkit::{Platform, Programs, Receiver, bench, get_from_host, program, wait_for};
use serde_json::{Map, Value, json};
use std::{
    env,
    net::TcpListener,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    thread,
    time::{Duration, Instant},
};

const REPLICAS: u32 = 3;
const REQUESTS_PER_SECOND: u32 = 100;
/// The threads that share those requests, so that a slow answer does not lower the rate.
const CLIENTS: u32 = 4;
/// How long an app serves before it breaks.
const WARM_UP: Duration = Duration::from_secs(30);
/// How long failed requests are counted, from the start of the deploy.
const COUNTED: Duration = Duration::from_secs(120);
/// The interval between the requests to each app whose message is timed.
const VISIT_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(300);

/// The apps whose message is timed, each with the script that breaks it.
const FAULTS: [(&str, &str); 3] = [
    ("crash", "touch /data/crash; kill $(cat /tmp/nginx.pid)"),
    ("errors", "touch /data/errors"),
    ("hang", "kill -STOP $(cat /tmp/nginx.pid)"),
];

/// Starts nginx as one process. It answers with `$STATUS`, or with 500 while `/data/errors` exists.
const START: &str = r#"#!/bin/sh
[ ! -e /data/crash ] || exit 1
cat >/tmp/nginx.conf <<END
daemon off; master_process off; pid /tmp/nginx.pid; error_log stderr; events {}
http { access_log off; server { listen 8080; if (-e /data/errors) { return 500; } return $STATUS page; } }
END
exec nginx -c /tmp/nginx.conf
"#;

const IMAGE: Programs<'static> = Programs {
    programs: &["/usr/sbin/nginx"],
    data: &[],
    files: &[
        ("/start.sh", START, 0o755),
        ("/etc/passwd", "root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n", 0o644),
        ("/etc/group", "root:x:0:\nnogroup:x:65534:\n", 0o644),
        ("/var/lib/nginx/.keep", "", 0o644),
    ],
    config: &["--config.env=PATH=/usr/sbin:/usr/bin", "--config.cmd=/start.sh"],
};

/// A manifest that version 1.0 reads too. It has no health check, and the default settings of deploys.
fn manifest(app: &str, layout: &Path, replicas: u32, status: u16) -> String {
    format!(
        "schema = 1
        app = '{app}'
        image.ref = 'oci:{}:nginx'

        [processes.web]
        memory = '32Mi'
        replicas = {replicas}
        ports = [{{ name = 'http', port = 8080 }}]
        env.STATUS = '{status}'

        [[routes]]
        process = 'web'
        port = 'http'
        ",
        layout.display()
    )
}

fn is_served(port: u16, app: &str) -> bool {
    get_from_host(port, &format!("{app}.localhost"), "/", REQUEST_TIMEOUT)
        .is_ok_and(|answer| answer.status == 200)
}

fn deploy(platform: &Platform, app: &str, manifest: &str) {
    platform.apply(manifest).expect("holdfast starts").success();
    wait_for("the app to answer", TIMEOUT, || is_served(platform.http_port(), app).then_some(()))
        .expect("it serves");
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}

/// Deploys a release that answers 500 under load, and counts the requests that fail.
fn failed_requests(program: &Path, dir: &Path, layout: &Path) -> u32 {
    let mut platform = Platform::new(program, dir).expect("a platform");
    platform.start().expect("server, agent and edge");
    deploy(&platform, "shop", &manifest("shop", layout, REPLICAS, 200));

    let port = platform.http_port();
    let start = Instant::now();
    let request_count = REQUESTS_PER_SECOND * (WARM_UP + COUNTED).as_secs() as u32;
    let failed = AtomicU32::new(0);
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let failed = &failed;
            scope.spawn(move || {
                for number in (client..request_count).step_by(CLIENTS as usize) {
                    sleep_until(start + Duration::from_secs(number.into()) / REQUESTS_PER_SECOND);
                    if !is_served(port, "shop") {
                        failed.fetch_add(1, SeqCst);
                    }
                }
            });
        }

        sleep_until(start + WARM_UP);
        assert_eq!(failed.load(SeqCst), 0, "requests have failed before the deploy");
        let broken = manifest("shop", layout, REPLICAS, 500);
        platform.apply_with(&broken, &["--no-wait"]).expect("holdfast starts").success();
    });

    platform.stop().expect("it ends");
    failed.into_inner()
}

fn bad_deploy(dir: &Path, layout: &Path) -> Value {
    let failed = failed_requests(&program(), &dir.join("deploy"), layout);
    let mut row = json!({ "requests": u64::from(REQUESTS_PER_SECOND) * COUNTED.as_secs(), "failed": failed });

    if let Some(before) = env::var_os("HOLDFAST_BEFORE") {
        let failed_before = failed_requests(Path::new(&before), &dir.join("before"), layout);
        row["failed_before"] = json!(failed_before);
        row["ratio"] = json!((f64::from(failed) / f64::from(failed_before) * 1000.0).round() / 1000.0);
    }
    row
}

/// Breaks an app, and returns the seconds until the channel has a message about it; none if no message arrives.
fn seconds_to_message(platform: &Platform, receiver: &Receiver, app: &str, script: &str) -> Option<f64> {
    let start = Instant::now();
    // The instance may end before the command does, so its exit code says nothing.
    platform.cli(&["exec", "web", "--app", app, "--", "sh", "-c", script]).expect("holdfast starts");

    let env = format!("{app}/prod");
    let waited = wait_for("a message", TIMEOUT, || {
        receiver.messages().iter().any(|message| message["env"] == env.as_str()).then_some(())
    });
    waited.ok()?;
    Some((start.elapsed().as_secs_f64() * 10.0).round() / 10.0)
}

fn messages(dir: &Path, layout: &Path) -> Value {
    let mut platform = Platform::new(&program(), &dir.join("message")).expect("a platform");
    platform.serve_with(&["--egress-allow", "127.0.0.0/8"]);
    platform.start().expect("server, agent and edge");
    let receiver = Receiver::start(TcpListener::bind("127.0.0.1:0").expect("a port")).expect("a receiver");
    platform.run_with_input(&["channels", "create", "ops", "--kind", "webhook"], &receiver.url());

    let volume =
        "[[volumes]]\nname = 'data'\nprocess = 'web'\npath = '/data'\nsize = '16Mi'\ndisposable = true\n";
    for (app, _) in FAULTS {
        deploy(&platform, app, &(manifest(app, layout, 1, 200) + volume));
    }

    let port = platform.http_port();
    let is_done = AtomicBool::new(false);
    let mut row = Map::new();
    thread::scope(|scope| {
        for (app, _) in FAULTS {
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(SeqCst) {
                    is_served(port, app);
                    thread::sleep(VISIT_INTERVAL);
                }
            });
        }

        thread::sleep(WARM_UP);
        for (app, script) in FAULTS {
            row.insert(app.to_owned(), json!(seconds_to_message(&platform, &receiver, app, script)));
        }
        is_done.store(true, SeqCst);
    });

    platform.stop().expect("it ends");
    row.into()
}

fn is_given(word: &str) -> bool {
    env::args().any(|argument| argument == word)
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !is_given("--bench") {
        return;
    }
    bench::isolate();
    let dir = tempfile::tempdir().expect("a directory");
    let layout = dir.path().join("image");
    IMAGE.build(&layout, "nginx").expect("an image");

    let mut report =
        json!({ "what": "a broken app: the requests that its deploy fails, and the time to its message" });
    if !is_given("message") {
        report["deploy"] = bad_deploy(dir.path(), &layout);
    }
    if !is_given("deploy") {
        report["seconds_to_message"] = messages(dir.path(), &layout);
    }
    bench::report("incidents", &report);
}
