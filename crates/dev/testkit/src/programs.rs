//! Where the built programs are.

use std::{env, ffi::OsStr, path::PathBuf, process::Command};

/// The `holdfast` program that was built with the running one. Benchmarks get `HOLDFAST_PROGRAM` instead, if
/// it is set.
pub fn program() -> PathBuf {
    let is_bench = env::args().any(|argument| argument == "--bench");
    env::var_os("HOLDFAST_PROGRAM").filter(|_| is_bench).map_or_else(|| built("holdfast"), PathBuf::from)
}

/// The web server of the demo's image.
pub fn demo_app() -> PathBuf {
    built("demo-app")
}

/// A command without the `HOLDFAST_` variables of the caller.
pub fn clean_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars().filter(|(name, _)| name.starts_with("HOLDFAST_")) {
        command.env_remove(name);
    }
    command
}

/// Programs are in `target/PROFILE`; tests and benchmarks are in `build/PACKAGE/HASH/out` below it.
fn built(name: &str) -> PathBuf {
    let own = env::current_exe().expect("the path of this program");
    let path = own.ancestors().skip(1).take(5).map(|dir| dir.join(name)).find(|path| path.is_file());
    path.unwrap_or_else(|| panic!("{name} is not built; run: make build"))
}
