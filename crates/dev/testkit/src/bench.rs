//! Shared helpers for the benchmarks of the `holdfast` program.

use std::{env, fs, os::unix::process::CommandExt as _, path::PathBuf, process::Command};

/// Starts this program again in namespaces of its own, where `/proc` shows no other Holdfast. Returns only there.
///
/// # Panics
/// It cannot be started.
pub fn isolate() {
    const ISOLATED: &str = "HOLDFAST_BENCH_ISOLATED";
    if env::var_os(ISOLATED).is_none() {
        let mut isolated = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../scripts/isolate.sh"));
        isolated.env(ISOLATED, "1");
        panic!("{}", isolated.arg(env::current_exe().expect("a program")).args(env::args().skip(1)).exec());
    }
}

/// The path of the peer `haproxy` or `etcd`: the newest version, which `scripts/peers.sh` unpacks. With
/// `HOLDFAST_PEERS=system` it is the version that this machine has installed.
pub fn peer(name: &str) -> String {
    if env::var_os("HOLDFAST_PEERS").is_some_and(|choice| choice == "system") {
        let folder = if name == "haproxy" { "/usr/sbin" } else { "/usr/bin" };
        return format!("{folder}/{name}");
    }
    format!("{}/../../../target/tools/peers/bin/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Prints results, and writes them to `NAME.json` in `HOLDFAST_BENCH_DIR` (default: `target/bench`).
///
/// # Panics
/// The file cannot be written.
pub fn report(name: &str, results: &serde_json::Value) {
    let default = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/bench");
    let dir = PathBuf::from(env::var_os("HOLDFAST_BENCH_DIR").unwrap_or_else(|| default.into()));
    println!("{results:#}");
    fs::create_dir_all(&dir).expect("a directory for figures");
    fs::write(dir.join(format!("{name}.json")), format!("{results:#}\n")).expect("figures are written");
}
