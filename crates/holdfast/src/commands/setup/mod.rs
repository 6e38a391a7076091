//! `setup`: turns a bare server into a host of Holdfast (docs/internals/upgrades.md).
//!
//! ```text
//!   log in ─► check ─► ask ─► install ─► firewall rules ─► start, and log in   (first)
//!                                                       └► join                (join)
//! ```
//!
//! Invariants:
//! - Nothing on the machine changes before all checks have passed and the user has agreed.
//! - Each step looks at what is there, so the same command finishes a run that was interrupted.

mod alerts;
mod args;
mod checks;
mod first;
mod install;
mod join;
mod machine;

pub use args::SetupArgs;

use crate::{args::Global, context::Context, failure::Failure, output};
use holdfast_os::{Clock as _, SystemClock};
use install::{Setup, Source};
use machine::{Machine, StepOutput};
use serde_json::json;

/// Checks that Holdfast can run on a machine, and installs it there as a new cluster. With `--join`, the machine is
/// added to the cluster of `context` instead.
pub async fn run(context: &Context, global: &Global, args: &SetupArgs) -> Result<(), Failure> {
    let form = context.form;
    let mut source = Source::from_args(args)?;
    let cluster = if args.join { Some(join::Cluster::connect(context.clone()).await?) } else { None };

    // A machine that joins gets the version of its cluster.
    if let Some(cluster) = &cluster {
        source.version = cluster.version();
        source.release_url = source.release_url.or(cluster.versions.release_url.clone());
    }

    let machine = Machine::connect(args)?;
    let facts = check(&machine, args, cluster.as_ref())?;
    let warnings = checks::warnings(&facts);
    warnings.iter().for_each(|warning| form.note(&format!("warning: {warning}")));

    let system = facts.get("title").unwrap_or_default();
    let architecture = facts.get("architecture").unwrap_or_default();
    let verdict = format!("Holdfast can run on {} ({system}, {architecture}).", machine.name);
    if args.check {
        let json = json!({ "system": system, "architecture": architecture, "warnings": warnings });
        form.result(&json, || verdict);
        return Ok(());
    }
    form.note(&verdict);

    let setup = Setup { args, form, machine, facts, source };
    // The description is not needed yet. This call only reports a missing package before the user is asked anything.
    setup.describe_packages()?;
    match &cluster {
        Some(cluster) => join::run(&setup, cluster).await,
        None => first::run(&setup, global).await,
    }
}

/// The facts about a machine that has no problem.
fn check(
    machine: &Machine,
    args: &SetupArgs,
    cluster: Option<&join::Cluster>,
) -> Result<StepOutput, Failure> {
    let before = SystemClock.now();
    let facts = machine.step("check the system", &["facts"])?;
    let mut problems = checks::problems(&facts, args, &(before..SystemClock.now()));
    if let Some(cluster) = cluster {
        problems.extend(checks::join_problem(&facts, &cluster.nodes, cluster.version()));
    }
    if problems.is_empty() {
        return Ok(facts);
    }

    let what = format!("Holdfast cannot be set up on {}. Nothing was changed.", machine.name);
    let list: String = problems.iter().map(|problem| format!("\n  - {}", output::plain(problem))).collect();
    let failure = Failure::cannot_start(format!("{what} {}", problems.join(" ")), Some(machine::RUN_AGAIN));
    Err(failure.with_text(format!("✗ {what}{list}")))
}
