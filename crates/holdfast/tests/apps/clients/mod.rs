//! Real clients visit two apps under one wildcard certificate: curl, Chromium, gRPC, WebSockets, h2load.
//!
//! The steps share one platform and one image, which take most of the time.

mod browser;

use crate::apps::{TIMEOUT, large_tempdir};
use holdfast_testkit::{
    Authority, Debian, Failure, Outcome, Platform, Process, Role, image::run, program, wait_for,
};
use serde_json::Value;
use std::{fs, net::TcpListener, path::Path, process::Command, thread, time::Instant};

/// The routes of an app; `HOST` stands for its host.
const HTTP: &str = r#"
    { host = "HOST", process = "web", port = "http", http = { access_log = true } },
    { host = "HOST", path = "/socket", process = "web", port = "socket" },
    { host = "HOST", path = "/shop.Shop", process = "web", port = "rpc" },"#;
const PASSTHROUGH: &str = r#"{ host = "HOST", process = "web", port = "http", mode = "tls" }"#;
/// Routes whose mode does not match the protocol of their port.
const WRONG: &str = r#"
    { host = "a.HOST", process = "web", port = "other", mode = "http" },
    { host = "b.HOST", process = "web", port = "rpc", mode = "tls" },"#;

type Step = fn(&Shop) -> Outcome;

struct Shop {
    platform: Platform,
}

#[test]
fn apps_sharing_certificate_are_routed_separately() {
    let dir = large_tempdir();
    let mut shop = Shop::start(dir.path()).expect("it starts");
    let steps: [(&str, Step); 9] = [
        ("doctor", the_doctor_names_a_shared_certificate_and_a_taken_port),
        ("switch", a_host_goes_from_passthrough_to_http),
        ("curl", curl_is_answered_in_both_versions_and_redirected),
        ("gRPC and WebSockets", calls_and_messages_pass_one_by_one),
        ("Chromium", browser::each_app_answers_for_itself),
        ("rolling deploy", no_request_fails_during_a_deploy),
        ("wrong protocols", ports_that_speak_something_else_are_noted),
        ("access log", requests_are_in_the_log_of_their_app),
        ("errors of the edge", edge_logs_its_errors_while_the_app_has_no_instance),
    ];
    for (name, step) in steps {
        let began = Instant::now();
        step(&shop).unwrap_or_else(|why| panic!("{name}: {why}"));
        println!("{name}: {:?}", began.elapsed());
    }
    requests_are_logged_without_server_and_across_a_restart_of_the_agent(&mut shop).expect("logged");
    shop.platform.stop().expect("it stops");
}

impl Shop {
    fn start(dir: &Path) -> Outcome<Self> {
        let mut platform = Platform::new(&program(), dir)?;
        let authority = Authority::new()?;
        authority.write_leaf(&["*.shop.test"], dir)?;
        fs::write(dir.join("ca.pem"), authority.pem()).expect("written");
        let [cert, key] =
            ["cert.pem", "key.pem"].map(|name| fs::read_to_string(dir.join(name)).expect("just written"));
        let image = Debian {
            packages: &["python3-grpcio", "python3-websockets"],
            files: &[
                ("/app.py", include_str!("app.py"), 0o644),
                ("/cert.pem", &cert, 0o644),
                ("/key.pem", &key, 0o644),
            ],
            config: &["--config.cmd", "/usr/bin/python3", "--config.cmd", "/app.py"],
        };
        image.build(&dir.join("images"), "shop")?;
        platform.start()?;
        Ok(Self { platform })
    }

    /// Deploys an app that identifies itself as `name` in its responses.
    fn deploy(&self, app: &str, name: &str, routes: &str) -> Outcome {
        let (scheme, port, other) =
            if routes == PASSTHROUGH { ("https", 8443, 8080) } else { ("http", 8080, 8443) };
        let routes = routes.replace("HOST", &format!("{app}.shop.test"));
        let manifest = format!(
            r#"schema = 1
            app = "{app}"
            image.ref = "oci:{}/images:shop"
            deploy.stable = "1s"
            routes = [{routes}]
            [processes.web]
            memory = "256Mi"
            env.NAME = "{name}"
            health = {{ type = "http", port = "http", scheme = "{scheme}", path = "/", timeout = "10s", grace = "60s" }}
            ports = [
                {{ name = "http", port = {port} }},
                {{ name = "other", port = {other} }},
                {{ name = "socket", port = 8081, protocol = "http" }},
                {{ name = "rpc", port = 50051, protocol = "grpc" }},
            ]"#,
            self.platform.dir().display()
        );
        // The app accepts only its own host names. Without a route to its port, the health check needs one.
        let named = "health = { host = \"probe.shop.test\",";
        let manifest =
            if routes.contains("port = \"http\"") { manifest } else { manifest.replace("health = {", named) };
        self.platform.apply(&manifest)?.executed().map(drop)
    }

    fn url(&self, app: &str, path: &str) -> String {
        format!("https://{app}.shop.test:{}{path}", self.platform.tls_port())
    }

    fn curl(&self, arguments: &[&str]) -> Outcome<String> {
        let mut curl = self.platform.program("curl");
        curl.args(["-sS", "--max-time", "20", "--noproxy", "*", "--cacert", "ca.pem"]);
        run(curl.args(["--connect-to", "::127.0.0.1:"]).args(arguments))
    }

    /// Waits until the output of a command satisfies `is_wanted`, and returns it.
    fn wait_output(&self, command: &[&str], is_wanted: impl Fn(&str) -> bool) -> Outcome<String> {
        let mut last = String::new();
        let waited = wait_for(&command.join(" "), TIMEOUT, || {
            last = self.platform.cli(command).ok()?.stdout;
            is_wanted(&last).then_some(())
        });
        waited.map_err(|why| Failure::new(why, &last)).map(|()| last)
    }
}

fn the_doctor_names_a_shared_certificate_and_a_taken_port(shop: &Shop) -> Outcome {
    let port = shop.platform.http_port();
    let other_program = TcpListener::bind(("127.0.0.1", port)).expect("free without an HTTP route");
    shop.deploy("alpha", "passthrough", PASSTHROUGH)?;
    shop.wait_output(&["doctor"], |output| output.contains("ok         routes    1 in this org"))?;
    shop.deploy("beta", "beta", HTTP)?;
    shop.platform.run(&["certs", "upload", "--cert", "cert.pem", "--key", "key.pem"]);
    let covers = "tls alpha.shop.test of alpha/prod: its certificate for *.shop.test also covers a host of another environment:";
    let output = shop
        .wait_output(&["doctor"], |output| output.contains(covers) && output.contains(&format!(":{port}")))?;
    assert!(
        output.contains("mode = \"http\"") && output.matches("attention  routes").count() == 2,
        "{output}"
    );
    wait_for("HTTPS without the port", TIMEOUT, || shop.curl(&["--fail", &shop.url("beta", "/")]).ok())?;
    drop(other_program);
    shop.wait_output(&["doctor"], |output| !output.contains(&format!(":{port}"))).map(drop)
}

fn a_host_goes_from_passthrough_to_http(shop: &Shop) -> Outcome {
    let get =
        || shop.curl(&["-w", " by %{http_version}", &shop.url("alpha", "/")]).unwrap_or_else(|why| why.0);
    let mut responses = vec![get()];
    thread::scope(|scope| {
        let deploy = scope.spawn(|| shop.deploy("alpha", "alpha", HTTP));
        while !deploy.is_finished() {
            responses.push(get());
        }
        deploy.join().expect("no panic")
    })?;
    responses.push(get());
    responses.dedup();
    assert_eq!(responses, ["passthrough at alpha.shop.test by 1.1", "alpha at alpha.shop.test by 2"]);
    shop.wait_output(&["doctor"], |output| output.contains("ok         routes    6 in this org")).map(drop)
}

fn curl_is_answered_in_both_versions_and_redirected(shop: &Shop) -> Outcome {
    let [alpha, beta] = ["alpha", "beta"].map(|app| shop.url(app, "/"));
    for version in ["1.1", "2"] {
        let flag = format!("--http{version}");
        let output =
            shop.curl(&[&flag, "-w", " by %{http_version}, %{num_connects} new\n", &alpha, &beta, &alpha])?;
        let line = |(app, new)| format!("{app} at {app}.shop.test by {version}, {new} new\n");
        assert_eq!(output, [("alpha", 1), ("beta", 1), ("alpha", 0)].map(line).concat());
        assert_eq!(shop.curl(&[&flag, "-H", "Host: beta.shop.test", &alpha])?, "beta at beta.shop.test");
    }
    let plain = format!("http://beta.shop.test:{}/cart?item=1", shop.platform.http_port());
    let output = shop.curl(&["--location", "-w", " from %{url_effective}", &plain])?;
    assert_eq!(output, format!("beta at beta.shop.test from {}", shop.url("beta", "/cart?item=1")));
    Ok(())
}

fn calls_and_messages_pass_one_by_one(shop: &Shop) -> Outcome {
    let port = shop.platform.tls_port().to_string();
    let output = run(shop.platform.program("/usr/bin/python3").args([
        "-c",
        include_str!("client.py"),
        &port,
        "ca.pem",
    ]))?;
    let lines = "APP unary\nAPP one\nAPP two\n[] OK\nfirst\nNOT_FOUND no such order 7\nUNIMPLEMENTED\nAPP text\nclosed 1000\n";
    assert_eq!(output, ["alpha", "beta"].map(|app| lines.replace("APP", app)).concat());
    Ok(())
}

fn no_request_fails_during_a_deploy(shop: &Shop) -> Outcome {
    let url = shop.url("beta", "/load");
    let edge = format!("--connect-to=127.0.0.1:{}", shop.platform.tls_port());
    let load = |version: &[&str]| {
        let output = run(Command::new("h2load")
            .args(["-n", "400", "-c", "2", "-N", "30", &edge, &url])
            .args(version))?;
        assert!(output.contains("400 succeeded, 0 failed") && output.contains("400 2xx"), "{output}");
        Ok::<_, Failure>(())
    };
    let before: Vec<String> = shop.platform.running().into_iter().map(|one| one.instance).collect();
    // The load runs until the old instance has exited.
    let is_replaced =
        || shop.platform.running().iter().filter(|one| before.contains(&one.instance)).count() == 1;
    thread::scope(|scope| {
        let loads = [["-m", "4"], ["--h1", "-m1"]].map(|version| {
            scope.spawn(move || {
                wait_for("the deploy", TIMEOUT, || {
                    load(&version).map(|()| is_replaced().then_some(())).transpose()
                })?
            })
        });
        shop.deploy("beta", "second beta", HTTP)?;
        loads.into_iter().try_for_each(|load| load.join().expect("no failed request"))
    })?;
    assert_eq!(shop.curl(&[&url])?, "second beta at beta.shop.test");
    Ok(())
}

fn ports_that_speak_something_else_are_noted(shop: &Shop) -> Outcome {
    shop.deploy("wrong", "wrong", WRONG)?;
    let notes = [
        "needs plain HTTP/1.1 at port 8443, and the app speaks TLS",
        "needs TLS at port 50051, and the app speaks plain HTTP/2: its clients get no answer; set mode = \"http\"",
    ];
    shop.wait_output(&["status", "--app", "wrong"], |output| notes.iter().all(|note| output.contains(note)))?;
    shop.wait_output(&["status", "--app", "wrong", "--json"], |output| {
        let status: serde_json::Value = serde_json::from_str(output).unwrap_or_default();
        let mut lines = status["verdict"]["lines"].as_array().into_iter().flatten();
        lines.any(|line| line["fault"]["symptom"] == "wrong_protocol")
    })?;
    shop.wait_output(&["status", "--app", "alpha"], |output| {
        output.contains("alpha") && !output.contains("the route")
    })
    .map(drop)
}

fn requests_are_in_the_log_of_their_app(shop: &Shop) -> Outcome {
    let mut follow = shop.platform.program(env!("CARGO_BIN_EXE_holdfast"));
    follow.args(["logs", "--app", "alpha", "--follow", "--server", &shop.platform.url()]);
    let mut follow = Process::start(shop.platform.dir(), "follow", &mut follow)?;
    let followed = follow.log().to_owned();
    let has = |text| fs::read_to_string(&followed).ok()?.contains(text).then_some(());
    follow.wait_until("earlier requests", TIMEOUT, || has("[access] "))?;
    shop.curl(&[&shop.url("alpha", "/socket/unlogged"), &shop.url("alpha", "/logged")])?;
    follow.wait_until("the request", TIMEOUT, || has("/logged"))?;
    let log = shop.platform.run(&["logs", "--app", "alpha", "--access", "--json"]).stdout;
    assert!(!log.contains("/unlogged") && !log.contains("/load"), "{log}");
    let row: Value = serde_json::from_str(log.lines().last().expect("a line")).expect("JSON");
    assert!(
        row["stream"] == "access" && row["line"].as_str().is_some_and(|line| line.contains("/logged")),
        "{row}"
    );
    shop.wait_output(&["logs", "--app", "beta", "--previous"], |output| output.contains("/load")).map(drop)
}

fn edge_logs_its_errors_while_the_app_has_no_instance(shop: &Shop) -> Outcome {
    shop.platform.run(&["stop", "--app", "beta"]);
    wait_for("the edge to refuse", TIMEOUT, || {
        shop.curl(&[&shop.url("beta", "/")]).ok().filter(|page| page.contains("This app is stopped"))
    })?;

    shop.curl(&[&shop.url("beta", "/closed")])?;
    let search = ["logs", "--app", "beta", "--access", "--grep", "/closed"];
    let line = shop.wait_output(&search, |output| !output.is_empty())?;
    assert!(line.contains("\" 503 0 ") && line.contains("error=\"This app is stopped"), "{line}");
    Ok(())
}

fn requests_are_logged_without_server_and_across_a_restart_of_the_agent(shop: &mut Shop) -> Outcome {
    shop.platform.kill_hard(Role::Server);
    shop.platform.kill_hard(Role::Agent);
    shop.curl(&[&shop.url("alpha", "/alone")])?;
    shop.platform.start_agent()?;
    let mut search = Command::new("sh");
    search
        .args(["-c", "grep -q /alone instances/*/logs/access/current"])
        .current_dir(shop.platform.data(Role::Agent));
    wait_for("the line on the agent's disk", TIMEOUT, || run(&mut search).ok()).map(drop)
}
