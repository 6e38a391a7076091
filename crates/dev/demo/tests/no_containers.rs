//! `make demo` on a machine that cannot run containers.

use holdfast_testkit::{Process, clean_command, wait_for};
use std::{
    fs,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(180);

#[test]
fn demo_passes_without_other_programs_and_says_that_no_app_ran() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut demo = start(dir.path());

    let status = wait_for("its exit", TIMEOUT, || demo.ended()).expect("it ends");
    let output = fs::read_to_string(demo.log()).expect("its output");
    assert!(status.success(), "{output}");
    for check in
        ["the watcher prints", "the change was refused", "is the new leader", "the restored server has all"]
    {
        assert!(output.contains(check), "{check}: {output}");
    }
    assert!(output.lines().last().is_some_and(|line| line.starts_with("No app was run")), "{output}");
    assert_nothing_is_left(&demo, dir.path());
}

#[test]
fn demo_cleans_up_at_ctrl_c() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut demo = start(dir.path());
    let log = demo.log().to_owned();
    demo.wait_until("its watcher", TIMEOUT, || fs::read_to_string(&log).ok()?.find("config draft"))
        .expect("it starts a watcher");

    assert!(signal_group(&demo, libc::SIGINT));
    let status = wait_for("its exit", TIMEOUT, || demo.ended()).expect("it ends");
    let output = fs::read_to_string(&log).expect("its output");
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(output.contains("was interrupted") && !output.contains("panicked"), "{output}");
    assert_nothing_is_left(&demo, dir.path());
}

/// The demo's home and temporary directory. It is also its `PATH`, so that the demo finds no other program.
fn home(dir: &Path) -> PathBuf {
    dir.join("home")
}

/// Starts the demo in a process group of its own, as a shell does.
fn start(dir: &Path) -> Process {
    fs::create_dir(home(dir)).expect("a directory");

    let mut command = clean_command(env!("CARGO_BIN_EXE_demo-run"));
    command.arg("--no-containers").process_group(0);
    for variable in ["HOME", "TMPDIR", "PATH"] {
        command.env(variable, home(dir));
    }
    Process::start(dir, "demo", &mut command).expect("it starts")
}

/// Signals the demo and all that it has started. Returns whether there was any such process.
fn signal_group(demo: &Process, signal: i32) -> bool {
    // SAFETY: the system call takes no pointers.
    unsafe { libc::killpg(demo.pid().cast_signed(), signal) == 0 }
}

fn assert_nothing_is_left(demo: &Process, dir: &Path) {
    assert!(!signal_group(demo, 0), "a process is left");

    let files: Vec<_> = fs::read_dir(home(dir)).expect("a directory").collect();
    assert!(files.is_empty(), "{files:?}");
}
