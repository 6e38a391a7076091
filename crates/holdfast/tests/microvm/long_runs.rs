//! The long runs of microVMs in `docs/design/long-runs.md`. Only PostgreSQL runs by default, with one kill.

use super::{Fixture, in_microvm};
use crate::{support::CliExt as _, volumes::volume_cluster::VolumeCluster};
use holdfast_testkit::{Database, Outcome, Platform, Process, microvm::first_qemu, now_ms};
use std::{
    process::Command,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    thread,
    time::{Duration, Instant},
};

/// Kills of one instance. Its backoff doubles with each.
const KILLS_PER_INSTANCE: u64 = 5;
const BOOTS_PER_CORE: usize = 4;
const CLOCK_READ_INTERVAL: Duration = Duration::from_secs(10);
const CLOCK_ERROR_MAX_MS: u64 = 1000;

fn count(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

mod servers {
    use crate::apps::{Runtime, test_recipe};

    macro_rules! servers {
        ($($app:ident)*) => {
            $(#[test] #[ignore = "a long run"] fn $app() { test_recipe(stringify!($app), Runtime::MicroVm, |_, _| Ok(())) })*
        };
    }

    servers! { nginx redis django }
}

#[test]
#[ignore = "a long run"]
fn postgres_loses_nothing_in_kills_and_a_power_cut() -> Outcome {
    let database = Database::Postgres;
    let mut cluster = VolumeCluster::with_microvms()?;
    let numbers = cluster.deploy(database)?;
    cluster.hosts.deploy(&in_microvm(&cluster.manifest(database, "1")))?;
    let check = || numbers.wait_written(10).and_then(|()| numbers.check());
    check()?;
    for kill in 1..=count("HOLDFAST_QEMU_KILLS", 1) {
        let qemu = first_qemu(&cluster.hosts.running(0)).expect("it runs");
        qemu.kill(libc::SIGKILL);
        cluster.hosts.wait("QEMU to end", || (!qemu.runs()).then_some(()))?;
        println!("kill {kill}: all {} acknowledged writes are there", check()?);
        if kill.is_multiple_of(KILLS_PER_INSTANCE) {
            cluster.run(&["restart", "--app", database.name()])?;
            check()?;
        }
    }
    // Only this shows that the guest's flushes reach the disk.
    cluster.hosts.kill(0)?;
    cluster.hosts.start(0)?;
    numbers.follow(cluster.hosts.host(0));
    println!("power cut: all {} acknowledged writes are there", check()?);
    Ok(())
}

/// The guests are the load: more of them boot at once than there are cores.
#[test]
#[ignore = "a long run"]
fn boots_on_a_busy_host_all_end() {
    let fixture = Fixture::start(Platform::allow_microvms);
    fixture.apply("shop", &in_microvm("[tasks.boot]\nmemory = '32Mi'\ncommand = ['true']")).success();
    let boots = count("HOLDFAST_BOOTS", 8);
    let begun = AtomicU64::new(0);
    let boot = || {
        let began = Instant::now();
        assert_eq!(fixture.platform.run(&["run", "boot", "--", "echo", "booted"]).stdout, "booted\n");
        began.elapsed()
    };
    let slowest = thread::scope(|scope| {
        let boot_often = || std::iter::from_fn(|| (begun.fetch_add(1, SeqCst) < boots).then(boot)).max();
        let threads: Vec<_> = (0..BOOTS_PER_CORE * cores()).map(|_| scope.spawn(boot_often)).collect();
        threads.into_iter().filter_map(|thread| thread.join().expect("no panic")).max()
    });
    println!("{boots} boots have ended, the slowest after {slowest:?}");
}

#[test]
#[ignore = "a long run"]
fn clock_stays_right_on_a_busy_host() -> Outcome {
    let fixture = Fixture::start(Platform::allow_microvms);
    fixture.apply("shop", &in_microvm(&fixture.web())).success();
    let qemu = fixture.qemu();
    let spin = |_| {
        Process::start(fixture.platform.dir(), "load", Command::new("sh").args(["-c", "while :; do :; done"]))
    };
    let _load = (0..2 * cores()).map(spin).collect::<Outcome<Vec<_>>>()?;
    let began = Instant::now();
    let duration = Duration::from_secs(count("HOLDFAST_CLOCK_SECONDS", 30));
    while began.elapsed() < duration {
        thread::sleep(CLOCK_READ_INTERVAL);
        let before = now_ms();
        let output = fixture.sh("date +%s").exits(0);
        let after = now_ms();
        let seconds: u64 = output.stdout.trim().parse().expect("a number");
        let allowed = (before - CLOCK_ERROR_MAX_MS) / 1000..=(after + CLOCK_ERROR_MAX_MS) / 1000;
        assert!(allowed.contains(&seconds), "{seconds} is not in {allowed:?} after {:?}", began.elapsed());
    }
    assert_eq!(fixture.qemu(), qemu, "it was never restarted");
    Ok(())
}
