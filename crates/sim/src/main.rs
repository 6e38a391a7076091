//! Runs many rounds: `SEEDS=2000 holdfast-sim`, or from another first seed with `FROM=n`; of one kind only with
//! `KIND=disk`, `KIND=cluster` or `KIND=hosts`.
//! `ONLY=3,8` runs the first seed's round of a cluster with only these faults, and
//! prints its narrative.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a command line tool that reports how long it took"
)]

use holdfast_sim::{
    cluster::{self, Tally, cluster_round},
    hosts::{self, hosts_round},
};
use std::{collections::BTreeSet, ops::Range, process::ExitCode, sync::Mutex, thread, time::Instant};

/// Lines of a failed round's narrative that are shown.
const LINES: usize = 80;
/// Every counter must be nonzero after this many rounds.
const MANY: u64 = 200;

fn number(variable: &str, default: u64) -> Result<u64, String> {
    match std::env::var(variable) {
        Ok(text) => text.parse().map_err(|_| format!("{variable} wants a number, not {text:?}")),
        Err(_) => Ok(default),
    }
}

/// Rounds on one bad disk. Whether one broke an invariant.
fn disk(seeds: Range<u64>) -> bool {
    match holdfast_sim::rounds(seeds.clone(), None) {
        Ok(tally) => {
            println!("disk, seeds {seeds:?}: every invariant holds; {tally}");
            false
        }
        Err((seed, violation)) => {
            println!("disk, seed {seed}: {violation}\n  again: KIND=disk FROM={seed} make sim SEEDS=1");
            true
        }
    }
}

/// Rounds of clusters, until one breaks an invariant.
fn clusters(seeds: Range<u64>, sum: &Mutex<Tally>) -> bool {
    for seed in seeds {
        let round = cluster_round(seed, None, &None);
        if let Some(violation) = &round.violation {
            println!("cluster, seed {seed}: {violation}");
            let (only, round) = cluster::least(seed, None, violation.invariant);
            tell(&round.story);
            let only: Vec<String> = only.iter().map(u64::to_string).collect();
            let only = only.join(",");
            println!("  again: KIND=cluster FROM={seed} ONLY={only} make sim SEEDS=1");
            println!("  whole: KIND=cluster FROM={seed} make sim SEEDS=1");
            return true;
        }
        let mut sum = sum.lock().expect("no thread panics while it holds this");
        *sum = sum.plus(&round.tally);
    }
    false
}

/// Rounds of hosts, until one breaks an invariant.
fn of_hosts(seeds: Range<u64>, sum: &Mutex<hosts::Tally>) -> bool {
    let lines = if seeds.end - seeds.start == 1 { usize::MAX } else { LINES };
    for seed in seeds {
        let round = hosts_round(seed, None);
        if let Some(violation) = &round.violation {
            round.story[round.story.len().saturating_sub(lines)..]
                .iter()
                .for_each(|line| println!("  {line}"));
            println!("hosts, seed {seed}: {violation}\n  whole: KIND=hosts FROM={seed} make sim SEEDS=1");
            return true;
        }
        let mut sum = sum.lock().expect("no thread panics while it holds this");
        *sum = sum.plus(&round.tally);
    }
    false
}

fn tell(story: &[String]) {
    for line in &story[story.len().saturating_sub(LINES)..] {
        println!("  {line}");
    }
}

/// Runs one cluster round with only these faults and prints its narrative. Returns whether it broke an invariant.
fn only(seed: u64, text: &str) -> Result<bool, String> {
    let numbers = text.split(',').filter(|number| !number.is_empty()).map(str::parse);
    let troubles = numbers.collect::<Result<BTreeSet<u64>, _>>();
    let troubles = troubles.map_err(|_| format!("ONLY wants numbers with commas, not {text:?}"))?;
    let round = cluster_round(seed, None, &Some(troubles));
    tell(&round.story);
    match &round.violation {
        Some(violation) => println!("cluster, seed {seed}: {violation}"),
        None => println!("cluster, seed {seed}: every invariant holds"),
    }
    Ok(round.violation.is_some())
}

/// Prints the totals of all rounds. Returns whether an expected case never occurred.
fn sum_up(kind: &str, count: u64, sum: &dyn std::fmt::Display, never: &[&str]) -> bool {
    println!("{kind}: {sum}");
    if count >= MANY && !never.is_empty() {
        println!("{kind}: in {count} rounds there was never any of {never:?}; the harness is broken");
        return true;
    }
    false
}

/// Shares the seeds among threads; how many of them found something.
fn share(what: &str, seeds: Range<u64>, run: impl Fn(Range<u64>) -> bool + Copy + Send) -> usize {
    let begun = Instant::now();
    let count = seeds.end - seeds.start;
    let threads = thread::available_parallelism().map_or(1, |threads| threads.get() as u64);
    let each = count.div_ceil(threads).max(1);
    let failed = thread::scope(|scope| {
        let part = |thread: u64| {
            let start = (seeds.start + thread * each).min(seeds.end);
            start..(start + each).min(seeds.end)
        };
        let parts: Vec<_> = (0..threads).map(part).map(|part| scope.spawn(move || run(part))).collect();
        parts.into_iter().map(|part| part.join().unwrap_or(true)).filter(|failed| *failed).count()
    });
    let seconds = begun.elapsed().as_secs_f64();
    println!(
        "{what}: {count} rounds in {seconds:.1} s, {:.1} each second",
        count as f64 / seconds.max(0.001)
    );
    failed
}

fn main() -> ExitCode {
    let (seeds, from) = match number("SEEDS", 2000).and_then(|seeds| Ok((seeds, number("FROM", 0)?))) {
        Ok(numbers) => numbers,
        Err(why) => {
            eprintln!("{why}");
            return ExitCode::from(2);
        }
    };
    if let Ok(text) = std::env::var("ONLY") {
        return match only(from, &text) {
            Ok(false) => ExitCode::SUCCESS,
            Ok(true) => ExitCode::FAILURE,
            Err(why) => {
                eprintln!("{why}");
                ExitCode::from(2)
            }
        };
    }
    let kind = std::env::var("KIND").unwrap_or_default();
    let mut failed = 0;
    if !["", "disk", "cluster", "hosts"].contains(&kind.as_str()) {
        eprintln!("KIND wants disk, cluster or hosts, not {kind:?}");
        return ExitCode::from(2);
    }
    if kind.is_empty() || kind == "disk" {
        failed += share("disk", from..from + seeds, disk);
    }
    if kind.is_empty() || kind == "cluster" {
        let sum = Mutex::default();
        failed += share("cluster", from..from + seeds, |seeds| clusters(seeds, &sum));
        let sum = *sum.lock().expect("every thread has ended");
        failed += usize::from(failed == 0 && sum_up("cluster", seeds, &sum, &sum.never()));
    }
    if kind.is_empty() || kind == "hosts" {
        let sum = Mutex::default();
        failed += share("hosts", from..from + seeds, |seeds| of_hosts(seeds, &sum));
        let sum = *sum.lock().expect("every thread has ended");
        failed += usize::from(failed == 0 && sum_up("hosts", seeds, &sum, &sum.never()));
    }
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
