//! Following logs across releases, and the usage of instances.

use super::{DeployedApp, wait};
use holdfast_testkit::Process;
use std::fs;

#[test]
fn top_logs_and_metrics_name_instances_across_releases() {
    let mut app = DeployedApp::serving();
    assert_instances_are_named(&app);
    let mut command = app.platform.program(env!("CARGO_BIN_EXE_holdfast"));
    command.args(["logs", "--follow", "--app", "demo", "--server", &app.platform.url()]);
    let follower = Process::start(app.dir.path(), "follower", &mut command).expect("it starts");
    let wait_printed =
        |text: &str| wait(text, || fs::read_to_string(follower.log()).ok()?.contains(text).then_some(()));
    wait_printed("demo-app v1 serves");
    app.deploy("v2");
    wait_printed("demo-app v2 serves");
    wait_printed("[holdfast] starting release 2");
    assert_period_has_replaced_instances(&app);
    app.platform.stop().expect("a clean shutdown");
}

fn assert_instances_are_named(app: &DeployedApp) {
    let rows = wait("the usage of all instances", || {
        let rows = app.platform.json(&["top", "--app", "demo"]).as_array()?.clone();
        (rows.len() == 2 && rows.iter().all(|row| row["usage"].is_object())).then_some(rows)
    });
    let id = rows[0]["id"].as_str().expect("an id");
    let usage = &rows[0]["usage"];
    let [memory, limit] = ["memory_bytes", "memory_limit_bytes"].map(|key| usage[key].as_u64().expect(key));
    assert!((64 << 10..limit).contains(&memory), "{usage}");
    let table = app.platform.run(&["top", "--app", "demo"]).stdout;
    assert!(table.lines().any(|line| line.starts_with(id) && line.contains('%')), "{table}");
    let logs = app.platform.run(&["logs", "--app", "demo"]).stdout;
    assert!(logs.contains(&format!("web {id} | ")), "{logs}");
    let page = app.platform.agent_metrics_page().expect("metrics");
    assert!(
        page.contains(&format!("app=\"demo\",env=\"prod\",process=\"web\",id=\"{id}\"}} {limit}\n")),
        "{page}"
    );
}

fn assert_period_has_replaced_instances(app: &DeployedApp) {
    let search = ["--grep", "V1 SERVES", "--grep", "starting"];
    let period = ["logs", "--app", "demo", "--since", "1h", "--until", "2999-01-01T00:00Z"];
    let output = app.platform.run(&[&period[..], &search].concat());

    let lines: Vec<&str> = output.stdout.lines().collect();
    assert!(lines.len() >= 2 && lines.iter().all(|line| line.contains("v1 serves")), "{lines:?}");
    assert!(output.stderr.contains("[holdfast] starting release 1"), "{}", output.stderr);
}
