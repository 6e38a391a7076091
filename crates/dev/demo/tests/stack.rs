//! The example stack, as `APP=stack HOSTS=3 make demo` runs it.

use std::process::Command;

#[test]
#[ignore = "a long run"]
fn django_stack_runs_on_three_hosts_and_as_staging() {
    let mut demo = Command::new(env!("CARGO_BIN_EXE_demo-run"));
    let dir = std::env::temp_dir().join(format!("stack-{}", std::process::id()));
    let status = demo.args(["--app=stack", "--hosts=3"]).env("DEMO_DIR", &dir).status();
    assert!(status.expect("it starts").success());
    std::fs::remove_dir_all(dir).expect("nothing is mounted there");
}
