//! What the scripts behind `make demo` and `make test` do before they build anything.

use holdfast_testkit::{Process, wait_for};
use std::{
    fs::{self, File},
    os::fd::AsRawFd as _,
    path::Path,
    process::Command,
    time::Duration,
};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a script without the capabilities that a container lacks, and returns all that it printed before it failed.
fn refusal_without_privileges(arguments: &[&str]) -> String {
    let mut command = Command::new("setpriv");
    command.args(["--bounding-set", "-sys_admin,-net_admin", "--inh-caps", "-all", "env"]).args(arguments);
    // A script that wrongly goes on must not start a build.
    command.env("CARGO", "false").current_dir(REPOSITORY);

    let output = command.output().expect("it starts");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert_eq!(output.status.code(), Some(1), "{text}");
    text
}

#[test]
fn continuous_integration_leaves_no_test_out() {
    let text = refusal_without_privileges(&["HOLDFAST_TEST_ALL=1", "scripts/test.sh", "quick"]);
    assert!(text.contains("no test may be left out") && text.contains("CAP_SYS_ADMIN"), "{text}");
}

#[test]
fn demo_that_needs_containers_names_the_obstacle_and_the_way_on() {
    let text = refusal_without_privileges(&["scripts/demo.sh", "--hosts=3"]);
    assert!(text.contains("CAP_SYS_ADMIN and CAP_NET_ADMIN") && text.ends_with("make demo\n"), "{text}");
}

/// Takes the lock of the package lists in `dir`, as a running `apt-get update` does.
fn lock_package_lists(dir: &Path) -> File {
    let lock = File::create(dir.join("lock")).expect("a file");
    // SAFETY: the descriptor is open, and the call takes no pointers.
    assert_eq!(unsafe { libc::lockf(lock.as_raw_fd(), libc::F_TLOCK, 0) }, 0);
    lock
}

/// Updates the package lists in `dir`, from no source.
fn update_package_lists(dir: &Path) -> Command {
    let mut command = Command::new(format!("{REPOSITORY}/scripts/apt.sh"));
    command.args(["update", "-oDir::Etc::sourcelist=/dev/null", "-oDir::Etc::sourceparts=-"]);
    command.arg(format!("-oDir::State::lists={}", dir.display()));
    command.arg(format!("-oDir::Cache={}", dir.display()));
    command
}

#[test]
fn setup_waits_for_the_lock_of_apt() {
    let lists = tempfile::tempdir().expect("a directory");
    let logs = tempfile::tempdir().expect("a directory");
    let lock = lock_package_lists(lists.path());

    let mut apt =
        Process::start(logs.path(), "apt", &mut update_package_lists(lists.path())).expect("it starts");
    let log = apt.log().to_owned();
    apt.wait_until("its message", TIMEOUT, || fs::read_to_string(&log).ok()?.find("waiting up to"))
        .expect("it waits");

    drop(lock);
    let status = wait_for("its exit", TIMEOUT, || apt.ended()).expect("it ends");
    assert!(status.success(), "{:?}", fs::read_to_string(&log));
}

#[test]
fn wait_for_the_lock_of_apt_has_a_bound() {
    let lists = tempfile::tempdir().expect("a directory");
    let _lock = lock_package_lists(lists.path());

    let output = update_package_lists(lists.path()).env("APT_LOCK_SECONDS", "0").output().expect("it starts");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains("still locked"), "{text}");
}
