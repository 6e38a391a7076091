//! Following logs across releases.

use super::{SOON, Scene};
use holdfast_testkit::{Process, wait_for};
use std::fs;

#[test]
fn followed_logs_go_on_with_the_instances_of_the_next_release() {
    let mut scene = Scene::serving();
    let mut command = scene.platform.program(env!("CARGO_BIN_EXE_holdfast"));
    command.args(["logs", "--follow", "--app", "demo", "--server", &scene.platform.url()]);
    let follower = Process::start(scene.dir.path(), "follower", &mut command).expect("it starts");
    let says = |text: &str| {
        wait_for(text, SOON, || fs::read_to_string(follower.log()).ok()?.contains(text).then_some(()))
            .expect("it is printed");
    };
    says("demo-app v1 serves");
    let next = format!("oci:{}:v2", scene.layout.display());
    scene.apply(&next).expect("an answer").executed().expect("version 2 deployed");
    says("demo-app v2 serves");
    scene.platform.stop().expect("an orderly end");
}
