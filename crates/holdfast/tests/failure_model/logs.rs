//! Following logs across releases.

use super::{DeployedApp, wait};
use holdfast_testkit::Process;
use std::fs;

#[test]
fn log_follow_continues_across_releases() {
    let mut app = DeployedApp::serving();
    let mut command = app.platform.program(env!("CARGO_BIN_EXE_holdfast"));
    command.args(["logs", "--follow", "--app", "demo", "--server", &app.platform.url()]);
    let follower = Process::start(app.dir.path(), "follower", &mut command).expect("it starts");
    let wait_printed =
        |text: &str| wait(text, || fs::read_to_string(follower.log()).ok()?.contains(text).then_some(()));
    wait_printed("demo-app v1 serves");
    app.deploy("v2");
    wait_printed("demo-app v2 serves");
    app.platform.stop().expect("a clean shutdown");
}
