//! Following logs across releases.

use super::{DeployedApp, TIMEOUT};
use holdfast_testkit::{Process, wait_for};
use std::fs;

#[test]
fn log_follow_continues_across_releases() {
    let mut app = DeployedApp::serving();
    let mut command = app.platform.program(env!("CARGO_BIN_EXE_holdfast"));
    command.args(["logs", "--follow", "--app", "demo", "--server", &app.platform.url()]);
    let follower = Process::start(app.dir.path(), "follower", &mut command).expect("it starts");
    let says = |text: &str| {
        wait_for(text, TIMEOUT, || fs::read_to_string(follower.log()).ok()?.contains(text).then_some(()))
            .expect("it is printed");
    };
    says("demo-app v1 serves");
    let next = format!("oci:{}:v2", app.layout.display());
    app.apply(&next).expect("an answer").executed().expect("version 2 deployed");
    says("demo-app v2 serves");
    app.platform.stop().expect("an orderly end");
}
