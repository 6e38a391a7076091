//! `demo-run`: runs Holdfast on this machine, causes failures, and counts failed requests.
//!
//! Its files are in `target/demo`, and it uses free loopback ports. At the end it stops everything, also
//! after an error or Ctrl-C, unless it was started with `--keep`. Leftovers of a killed run are removed by
//! the next one. `DEMO_OUTAGE_S` extends the outage of the server. With `--hosts=3` it runs three hosts in
//! network namespaces instead, and with `--app=stack` the app of `examples/stack`. With `--runtime=microvm` the
//! demo app runs in microVMs, and with `--log=postgres` the log is on PostgreSQL. `DEMO_DIR` names another directory.
//!
//! The demo on one host is short, unless it is started with `--full`. With `--no-containers` it runs only
//! servers, which need no privileges.
//!
//! With `--up` it breaks nothing: it runs the first example in `target/up` until Ctrl-C.

mod first_app;
mod many_hosts;
mod no_containers;
mod scenario;
mod secret;
mod stack;
mod standby;
mod summary;
mod volumes;

use holdfast_testkit::{Failure, Outcome, Stamp, clear_host, interrupt_on_signals, report_waits};
use scenario::{Length, Log, Runtime, Scenario};
use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};
use summary::Summary;

/// Seconds for which the server stays down, in the short demo and in the full one.
const SHORT_OUTAGE_S: u64 = 5;
const FULL_OUTAGE_S: u64 = 20;

fn main() -> ExitCode {
    interrupt_on_signals();
    report_waits();

    if has_flag("--no-containers") {
        return no_containers::run();
    }
    if has_flag("--up") {
        return match run_first_app() {
            Ok(()) => ExitCode::SUCCESS,
            Err(failure) => {
                println!("\nHoldfast stopped: {failure}\nlogs: target/up/logs");
                ExitCode::FAILURE
            }
        };
    }

    match run_selected() {
        Ok(violations) if violations.is_empty() => {
            println!("\nthe demo passed");
            // Only the demo of the default app on one host comes in a short and a full version.
            let has_full_version = option("--app=").is_none() && option("--hosts=").as_deref() != Some("3");
            if has_full_version && !has_flag("--full") {
                println!(
                    "This was the short demo. Add FULL=1 to `make demo` for HTTPS, configuration and more."
                );
            }
            ExitCode::SUCCESS
        }
        Ok(violations) => {
            println!("\nthe demo failed:\n  {}", violations.join("\n  "));
            ExitCode::FAILURE
        }
        Err(failure) => {
            println!("\nthe demo stopped: {failure}\nlogs: target/demo/logs");
            ExitCode::FAILURE
        }
    }
}

/// Runs the demo that the arguments select, and returns its failed expectations. Refuses options that do not go
/// together.
fn run_selected() -> Outcome<Vec<String>> {
    let keep = has_flag("--keep");
    let runtime = option("--runtime=").unwrap_or_else(|| "container".to_owned());
    let log = option("--log=").unwrap_or_else(|| "embedded".to_owned());
    let app = option("--app=");
    let hosts = option("--hosts=").unwrap_or_else(|| "1".to_owned());

    // Only the plain demo, with the default app on one host, can use another log or runtime.
    let is_plain = app.is_none() && hosts == "1";
    match log.as_str() {
        "embedded" => {}
        "postgres" if is_plain && runtime == "container" && !keep => {
            return run(keep, Runtime::Container, Log::Postgres);
        }
        "postgres" => {
            return Err(Failure("LOG=postgres works only without APP, HOSTS, RUNTIME and --keep".into()));
        }
        _ => return Err(Failure(format!("there is no log {log}; try LOG=postgres"))),
    }
    match runtime.as_str() {
        "container" if is_plain => return run(keep, Runtime::Container, Log::Embedded),
        "container" => {}
        "microvm" if is_plain => return run(keep, Runtime::MicroVm, Log::Embedded),
        "microvm" => return Err(Failure("RUNTIME=microvm works only without APP and HOSTS".into())),
        _ => return Err(Failure(format!("there is no runtime {runtime}; try RUNTIME=microvm"))),
    }
    if keep {
        return Err(Failure("--keep works only with the plain demo on one host".into()));
    }

    match (app.as_deref(), hosts.as_str()) {
        (None, "3") => run_on_hosts(),
        (Some("stack"), "1") => run_stack(1),
        (Some("stack"), "3") => run_stack(3),
        (None | Some("stack"), other) => {
            Err(Failure(format!("the demo runs on 1 or 3 hosts, not on {other}")))
        }
        (Some(other), _) => Err(Failure(format!("there is no app {other}; try APP=stack"))),
    }
}

fn has_flag(flag: &str) -> bool {
    std::env::args().skip(1).any(|argument| argument == flag)
}

/// The value of the first argument that begins with `prefix`.
fn option(prefix: &str) -> Option<String> {
    std::env::args().find_map(|argument| argument.strip_prefix(prefix).map(str::to_owned))
}

fn run(keep: bool, runtime: Runtime, log: Log) -> Outcome<Vec<String>> {
    let start = Instant::now();
    let (binary, dir) = paths("demo")?;
    clear(&dir)?;

    let length = if has_flag("--full") { Length::Full } else { Length::Short };
    let min_outage_s = if length == Length::Full { FULL_OUTAGE_S } else { SHORT_OUTAGE_S };
    let outage_s: u64 = std::env::var("DEMO_OUTAGE_S").ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    let outage = Duration::from_secs(outage_s.max(min_outage_s));

    let mut scenario = Scenario::prepare(&binary, &dir, outage, runtime, log, length)?;
    let result = scenario.run().and_then(|()| match (runtime, log, length) {
        (Runtime::Container, Log::Embedded, Length::Full) => {
            volumes::run(&binary, &dir, &mut scenario.summary)
        }
        _ => Ok(()),
    });
    scenario.summary.finish(&dir, start.elapsed())?;
    if let Err(failure) = result {
        scenario.platform.stop()?;
        return Err(failure);
    }
    finish(scenario, keep, &dir)
}

/// After a failure the directory stays, because it has the logs.
fn run_first_app() -> Outcome {
    let (binary, dir) = paths("up")?;
    clear(&dir)?;
    first_app::run(&binary, &dir)?;
    fs::remove_dir_all(&dir).map_err(|error| Failure::new(format!("remove {}", dir.display()), error))?;
    println!("   everything is stopped and removed");
    Ok(())
}

fn run_on_hosts() -> Outcome<Vec<String>> {
    let start = Instant::now();
    let (binary, dir) = paths("demo")?;
    clear(&dir)?;
    let mut scenario = many_hosts::Scenario::prepare(&binary, &dir)?;
    let result = scenario.run();
    let mut summary = std::mem::take(&mut scenario.summary);
    drop(scenario);

    let result = result.and_then(|()| standby::run(&binary, &dir.join("standby"), &mut summary));
    summary.finish(&dir, start.elapsed())?;
    result.map(|()| summary.violations())
}

fn run_stack(hosts: usize) -> Outcome<Vec<String>> {
    let start = Instant::now();
    let mut summary = Summary::default();
    let (binary, dir) = paths("demo")?;
    clear(&dir)?;
    let result = stack::run(&binary, &dir, hosts, &mut summary);
    summary.finish(&dir, start.elapsed())?;
    result.map(|()| summary.failed_phases())
}

fn finish(mut scenario: Scenario, keep: bool, dir: &Path) -> Outcome<Vec<String>> {
    let summary: Summary = std::mem::take(&mut scenario.summary);
    if keep {
        println!("left running; to use it: export HOLDFAST_CONFIG={}", dir.join("context.toml").display());
        std::mem::forget(scenario);
    } else {
        scenario.platform.stop()?;
    }
    Ok(summary.violations())
}

/// The `holdfast` program in the same directory as this one, and the directory of this run in `target`.
fn paths(name: &str) -> Outcome<(PathBuf, PathBuf)> {
    let own = std::env::current_exe().map_err(|error| Failure::new("find myself", error))?;
    let binary = own.with_file_name("holdfast");
    if !binary.exists() {
        return Err(Failure("holdfast is not built; run: make demo".into()));
    }
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target");
    let target = target.canonicalize().map_err(|error| Failure::new("find the target directory", error))?;
    Ok((binary, std::env::var_os("DEMO_DIR").map_or_else(|| target.join(name), PathBuf::from)))
}

/// Stops the processes of an earlier run and empties the directory.
fn clear(dir: &Path) -> Outcome {
    for entry in fs::read_dir(dir.join("pids")).into_iter().flatten().flatten() {
        let text = fs::read_to_string(entry.path()).unwrap_or_default();
        let mut fields = text.split_whitespace().map(str::parse::<u64>);
        if let (Some(Ok(pid)), Some(Ok(started))) = (fields.next(), fields.next())
            && let Ok(pid) = u32::try_from(pid)
        {
            Stamp { pid, started }.kill(libc::SIGKILL);
        }
    }
    clear_host(dir)?;
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Failure::new(format!("empty {}", dir.display()), error))
        }
        _ => fs::create_dir_all(dir).map_err(|error| Failure::new(format!("make {}", dir.display()), error)),
    }
}
