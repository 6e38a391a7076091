//! What the benchmarks of the `holdfast` program share.

use std::{env, fs, path::PathBuf};

/// The program to measure: `HOLDFAST_PROGRAM`, or else the one that Cargo has built. Tests always get that one.
pub fn program(built: &'static str) -> &'static str {
    let is_bench = env::args().any(|argument| argument == "--bench");
    env::var("HOLDFAST_PROGRAM").ok().filter(|_| is_bench).map_or(built, |path| path.leak())
}

/// Prints figures, and writes them to `NAME.json` in `HOLDFAST_BENCH_DIR`, or else in `target/bench`.
///
/// # Panics
/// The file cannot be written.
pub fn report(name: &str, figures: &serde_json::Value) {
    let default = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/bench");
    let dir = PathBuf::from(env::var_os("HOLDFAST_BENCH_DIR").unwrap_or_else(|| default.into()));
    println!("{figures:#}");
    fs::create_dir_all(&dir).expect("a directory for figures");
    fs::write(dir.join(format!("{name}.json")), format!("{figures:#}\n")).expect("figures are written");
}
