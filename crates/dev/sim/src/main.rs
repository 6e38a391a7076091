//! Runs many rounds: `SEEDS=2000 holdfast-sim`. `FROM=n` sets the first seed. `KIND=disk`, `KIND=cluster`,
//! `KIND=hosts` or `KIND=pairs` selects one kind. `ONLY=3,8` runs the first seed's cluster round with only these faults and
//! prints its timeline.
//!
//! A run continues after a failure. It explains the first of each kind, and ends with one line per kind that
//! lists all failing seeds.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a command line tool that reports how long it took"
)]

use holdfast_sim::{
    Violation,
    cluster::{self, cluster_round},
    hosts::{
        self, hosts_round,
        pairs::{self, pairs_round},
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    panic::{RefUnwindSafe, catch_unwind},
    process::ExitCode,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Instant,
};

/// How many lines of a failed round's timeline are shown.
const LINES: usize = 80;
/// Every counter must be nonzero after this many rounds. The rarest one grows about once in a hundred.
const COVERAGE_MIN_ROUNDS: u64 = 2000;
/// The name of the violation for a round that panicked. Such a round has no timeline.
const PANICKED: &str = "round_panicked";

/// The result of all rounds of one kind.
struct Outcome {
    failures: BTreeMap<u64, Violation>,
    /// The counters that stayed zero.
    never: Vec<&'static str>,
}

impl Outcome {
    /// The lowest failing seed that has a timeline.
    fn first(&self) -> Option<(u64, &'static str)> {
        let mut failures = self.failures.iter().map(|(seed, violation)| (*seed, violation.invariant));
        failures.find(|(_, invariant)| *invariant != PANICKED)
    }
}

fn number(variable: &str, default: u64) -> Result<u64, String> {
    match std::env::var(variable) {
        Ok(text) => text.parse().map_err(|_| format!("{variable} must be a number, not {text:?}")),
        Err(_) => Ok(default),
    }
}

/// Rounds on one bad disk.
fn disks(seeds: &Range<u64>) -> Outcome {
    let (sum, failures) =
        run_all("disk", seeds, holdfast_sim::Tally::plus, |seed| holdfast_sim::round(seed, None));
    println!("disk: {sum}");
    Outcome { failures, never: Vec::new() }
}

/// Rounds of clusters. Only the first failure is shrunk, because that is slow.
fn clusters(seeds: &Range<u64>) -> Outcome {
    let (sum, failures) = run_all("cluster", seeds, cluster::Tally::plus, |seed| {
        let round = cluster_round(seed, None, &None);
        round.violation.map_or(Ok(round.tally), Err)
    });
    println!("cluster: {sum}");
    let outcome = Outcome { failures, never: sum.never() };
    if let Some((seed, invariant)) = outcome.first() {
        println!("cluster, seed {seed}, with the fewest faults:");
        let (only, round) = cluster::shrink(seed, None, invariant);
        print_timeline(&round.timeline, LINES);
        println!("  again: KIND=cluster FROM={seed} ONLY={} make sim SEEDS=1", join(&only, ","));
    }
    outcome
}

/// Rounds of hosts.
fn of_hosts(seeds: &Range<u64>) -> Outcome {
    let (sum, failures) = run_all("hosts", seeds, hosts::Tally::plus, |seed| {
        let round = hosts_round(seed, None);
        round.violation.map_or(Ok(round.tally), Err)
    });
    println!("hosts: {sum}");
    let outcome = Outcome { failures, never: sum.never() };
    if let Some((seed, _)) = outcome.first() {
        println!("hosts, seed {seed}:");
        print_timeline(
            &hosts_round(seed, None).timeline,
            if seeds.end - seeds.start == 1 { usize::MAX } else { LINES },
        );
    }
    outcome
}

/// Rounds of hosts with a database and its standby.
fn of_pairs(seeds: &Range<u64>) -> Outcome {
    let (sum, failures) = run_all("pairs", seeds, pairs::Tally::plus, |seed| {
        let round = pairs_round(seed, None);
        round.violation.map_or(Ok(round.tally), Err)
    });
    println!("pairs: {sum}");
    let outcome = Outcome { failures, never: sum.never() };
    if let Some((seed, _)) = outcome.first() {
        println!("pairs, seed {seed}:");
        print_timeline(
            &pairs_round(seed, None).timeline,
            if seeds.end - seeds.start == 1 { usize::MAX } else { LINES },
        );
    }
    outcome
}

fn join<'a>(numbers: impl IntoIterator<Item = &'a u64>, separator: &str) -> String {
    numbers.into_iter().map(u64::to_string).collect::<Vec<_>>().join(separator)
}

fn print_timeline(timeline: &[String], lines: usize) {
    for line in &timeline[timeline.len().saturating_sub(lines)..] {
        println!("  {line}");
    }
}

/// Runs one cluster round with only these faults and prints its timeline. Returns whether it failed.
fn run_with_selected_faults(seed: u64, text: &str) -> Result<bool, String> {
    let numbers = text.split(',').filter(|number| !number.is_empty()).map(str::parse);
    let troubles = numbers.collect::<Result<BTreeSet<u64>, _>>();
    let troubles = troubles.map_err(|_| format!("ONLY must be comma-separated numbers, not {text:?}"))?;
    let round = cluster_round(seed, None, &Some(troubles));
    print_timeline(&round.timeline, LINES);
    match &round.violation {
        Some(violation) => println!("cluster, seed {seed}: {violation}"),
        None => println!("cluster, seed {seed}: every invariant holds"),
    }
    Ok(round.violation.is_some())
}

/// Prints the summary line of a kind. Returns whether it failed.
fn sum_up(kind: &str, seeds: &Range<u64>, Outcome { failures, never }: &Outcome) -> bool {
    if !failures.is_empty() {
        println!("{kind}, seeds {seeds:?}: {} failed: {}", failures.len(), join(failures.keys(), ", "));
        return true;
    }
    if seeds.end - seeds.start >= COVERAGE_MIN_ROUNDS && !never.is_empty() {
        println!("{kind}, seeds {seeds:?}: never exercised {never:?}; the harness is broken");
        return true;
    }
    println!("{kind}, seeds {seeds:?}: every invariant holds");
    false
}

/// Runs every seed, on all cores. Returns the totals of the rounds that passed, and the violations by seed.
fn run_all<T: Copy + Default + Send>(
    kind: &str,
    seeds: &Range<u64>,
    plus: fn(T, &T) -> T,
    run: impl Fn(u64) -> Result<T, Violation> + RefUnwindSafe + Sync,
) -> (T, BTreeMap<u64, Violation>) {
    let begun = Instant::now();
    let next = AtomicU64::new(seeds.start);
    let results = Mutex::new((T::default(), BTreeMap::new()));

    // Each thread takes the next seed, until none is left.
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }

            let result = catch_panic(&run, seed);
            let (sum, failures) = &mut *results.lock().expect("no thread panics while it holds this");
            match result {
                Ok(tally) => *sum = plus(*sum, &tally),
                Err(violation) => {
                    println!("{kind}, seed {seed}: {violation}");
                    println!("  whole: KIND={kind} FROM={seed} make sim SEEDS=1");
                    failures.insert(seed, violation);
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });

    let count = seeds.end - seeds.start;
    let seconds = begun.elapsed().as_secs_f64();
    println!("{kind}: {count} rounds in {seconds:.1} s, {:.1} per second", count as f64 / seconds.max(0.001));
    results.into_inner().expect("no thread panics while it holds this")
}

/// Runs one round, and reports a panic as a violation.
fn catch_panic<T>(
    run: &(impl Fn(u64) -> Result<T, Violation> + RefUnwindSafe),
    seed: u64,
) -> Result<T, Violation> {
    match catch_unwind(|| run(seed)) {
        Ok(result) => result,
        Err(_) => Err(Violation { invariant: PANICKED, what: "see the message above".to_owned() }),
    }
}

fn main() -> ExitCode {
    match run_from_environment() {
        Ok(has_failed) if has_failed => ExitCode::FAILURE,
        Ok(_) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("{why}");
            ExitCode::from(2)
        }
    }
}

/// Runs the rounds that the environment variables select, and returns whether any round has failed.
///
/// An error describes an invalid variable.
fn run_from_environment() -> Result<bool, String> {
    let count = number("SEEDS", 2000)?;
    let first_seed = number("FROM", 0)?;
    if let Ok(faults) = std::env::var("ONLY") {
        return run_with_selected_faults(first_seed, &faults);
    }

    let kind = std::env::var("KIND").unwrap_or_default();
    if !["", "disk", "cluster", "hosts", "pairs"].contains(&kind.as_str()) {
        return Err(format!("KIND must be disk, cluster, hosts or pairs, not {kind:?}"));
    }

    let seeds = first_seed..first_seed + count;
    let kinds = [
        ("disk", disks as fn(&Range<u64>) -> Outcome),
        ("cluster", clusters),
        ("hosts", of_hosts),
        ("pairs", of_pairs),
    ];
    let mut outcomes = Vec::new();
    for (name, run) in kinds {
        if kind.is_empty() || kind == name {
            outcomes.push((name, run(&seeds)));
        }
    }

    // The summaries come last, after the output of all kinds.
    let mut has_failed = false;
    for (name, outcome) in &outcomes {
        has_failed |= sum_up(name, &seeds, outcome);
    }
    Ok(has_failed)
}
