//! Without the feature `roles` the program uses no crate that needs Linux. `make laptop` compiles it.

use std::{collections::BTreeSet, process::Command};

const MACOS: &str = "aarch64-apple-darwin";
/// The crates of ours that compile on macOS.
const PORTABLE: &str =
    "acme api archive client compose dockerfile domain dump egress formats manifest oci os tls types";
/// Words in the names of crates for interfaces of Linux.
const LINUX_WORDS: &str = "linux netlink rtnetlink procfs cgroups systemd seccomp libseccomp inotify epoll uring landlock btrfs nftables";

/// The crates of a build that need Linux.
fn linux_only(arguments: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args([
        "tree",
        "--package",
        "holdfast",
        "--locked",
        "--edges",
        "normal,no-proc-macro",
        "--prefix",
        "none",
    ]);
    let output = cargo.args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let needs_linux = |name: &&str| match name.strip_prefix("holdfast-") {
        Some(ours) => !PORTABLE.split(' ').any(|portable| portable == ours),
        None => name.split(['-', '_']).any(|word| LINUX_WORDS.split(' ').any(|linux| linux == word)),
    };
    let tree = String::from_utf8_lossy(&output.stdout);
    tree.lines().filter_map(|line| line.split(' ').next()).filter(needs_linux).map(str::to_owned).collect()
}

#[test]
fn build_without_roles_uses_no_linux_only_crate() {
    assert_eq!(linux_only(&["--target", MACOS, "--no-default-features"]), BTreeSet::new());
    let all = linux_only(&[]);
    assert!(
        all.contains("holdfast-agent") && all.contains("linux-raw-sys"),
        "the check finds nothing: {all:?}"
    );
}
