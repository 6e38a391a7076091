//! `holdfast memory`, and the caps of `holdfast scale`.

use super::write_progress;
use crate::{
    args::{YesArgs, declarations::Uses},
    context::{Context, EnvironmentName},
    failure::Failure,
    output,
    prompt::confirm,
};
use clap::Subcommand;
use holdfast_api::{
    Code, Outcome, Problem,
    memory_caps::{FitCapsRequest, ProcessMemory, SetCapsRequest},
    rounded_size, routes,
};
use holdfast_types::{
    ByteSize, DurationMs, Name,
    limits::{MEMORY_MAX, MEMORY_MIN},
    memory_caps::{CapState, OBSERVATION_MIN, Resize, fitted, is_near},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a command waits for new caps by default. A database has to stop and start within it.
const CHANGE_WAIT: DurationMs = DurationMs::from_secs(300);
/// The interval at which it looks meanwhile. Each look reads a week of graphs.
const CHANGE_POLL: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub enum MemoryVerb {
    /// List the cap and the peak of each process of the org, or with --app of one app
    #[command(add = Uses::READ | Uses::ENV)]
    List,
    /// Lower default caps to what processes use, so that more apps fit
    ///
    /// A process must have run for ten minutes. Its new cap outlives deploys, and it gets its default back when it comes
    /// near that cap. Caps that you have chosen yourself stay as they are.
    #[command(add = Uses::SERVER | Uses::ENV | Uses::WAIT)]
    Fit(YesArgs),
}

/// The value of `scale --memory`. Without a size it means the cap of the manifest.
#[derive(Clone, Copy, Debug)]
pub struct CapArg(Option<ByteSize>);

/// Parses a size or `default`.
pub fn cap_of(text: &str) -> Result<CapArg, String> {
    if text == "default" {
        return Ok(CapArg(None));
    }

    let size = text.parse::<ByteSize>().map_err(|error| error.to_string())?;
    if !(MEMORY_MIN..=MEMORY_MAX).contains(&size) {
        return Err(format!("expected {MEMORY_MIN} to {MEMORY_MAX}"));
    }
    Ok(CapArg(Some(size)))
}

/// Runs `memory`. Only typed flags select an app: the room for the app in this folder has to come from the others.
pub async fn run(context: &Context, verb: Option<MemoryVerb>) -> Result<(), Failure> {
    let mut rows = processes(context).await?;
    rows.retain(|row| {
        context.typed.app.as_ref().is_none_or(|app| *app == row.env.app)
            && context.typed.env.as_ref().is_none_or(|env| *env == row.env.env)
    });
    if rows.is_empty() && context.typed.app.is_some() {
        // This fails with the usual advice if a name is misspelt.
        context.read(routes::ENV_MANIFEST, &context.environment()?.names()).await?;
    }

    if let Some(MemoryVerb::Fit(yes)) = verb {
        return fit(context, rows, yes).await;
    }
    context.form.print(&rows, || print_table(&rows));
    if context.form.is_text() {
        for warning in rows.iter().filter_map(low_cap_warning) {
            context.form.note(&warning);
        }
    }
    if rows.iter().any(|row| row.proposal.is_some()) {
        context.form.note(&format!("To free {}, run: holdfast memory fit", freed(&rows)));
    }
    Ok(())
}

/// Sets the cap of some processes by hand, and waits until their instances have it. An only process need not be named.
pub async fn set(context: &Context, mut names: Vec<Name>, CapArg(size): CapArg) -> Result<(), Failure> {
    let env = context.environment()?;
    if names.is_empty() {
        names.extend(context.read(routes::ENV_MANIFEST, &env.names()).await?.manifest.processes.into_keys());
        if let [first, _, ..] = &names[..] {
            let what = format!("{env} has several processes, and none is named; nothing was done");
            return Err(Failure::usage(what, format!("holdfast scale {first} --memory SIZE")));
        }
    }

    let request = SetCapsRequest { caps: names.iter().map(|name| (name.clone(), size)).collect() };
    let done = context.write(routes::MEMORY_SET, &env.names(), &request).await?;
    write_progress::print_receipt(context, done).await?;

    if context.form.is_text() {
        for row in processes(context).await? {
            if is_named(&row, &env, &names)
                && let Some(warning) = low_cap_warning(&row)
            {
                context.form.note(&warning);
            }
        }
    }

    wait_for_caps(context, |row| is_named(row, &env, &names)).await?;
    Ok(())
}

fn is_named(row: &ProcessMemory, env: &EnvironmentName, processes: &[Name]) -> bool {
    row.env.app == env.app && row.env.env == env.env && processes.contains(&row.process)
}

fn low_cap_warning(row: &ProcessMemory) -> Option<String> {
    let peak = row.peak.filter(|peak| is_near(peak.bytes(), row.cap.bytes()))?;
    Some(format!(
        "warning: {} has needed up to {}, so it may be killed at this cap. {} would leave a margin.",
        name_of(row),
        rounded_size(peak),
        fitted(peak, row.resize)
    ))
}

/// What to do for room before there is a proposal. The example is the default cap that would free most.
fn advice_without_proposal(rows: &[ProcessMemory]) -> String {
    let defaults = rows.iter().filter(|row| !row.is_declared && row.state.is_none());
    let lower = defaults
        .filter_map(|row| Some((row, fitted(row.peak?, row.resize))))
        .filter(|(row, size)| *size < row.cap);
    match lower.max_by_key(|(row, size)| row.cap.bytes() - size.bytes()) {
        Some((ProcessMemory { process, env, .. }, size)) => format!(
            "To make room now, choose a cap yourself. By what it has needed so far, that could be: \
             holdfast scale {process} --memory {size} --app {} --env {}",
            env.app, env.env
        ),
        None => "To choose a cap yourself, run: holdfast scale PROCESS --memory SIZE --app APP".to_owned(),
    }
}

/// Shows the proposed memory caps, applies them after a confirmation, and reports how much memory was freed.
async fn fit(context: &Context, rows: Vec<ProcessMemory>, yes: YesArgs) -> Result<(), Failure> {
    let (proposed, others): (Vec<_>, Vec<_>) = rows.into_iter().partition(|row| row.proposal.is_some());
    if context.form.is_text() && !proposed.is_empty() {
        print_table(&proposed);
    }
    for line in others.iter().chain(&proposed).filter_map(remark) {
        context.form.note(&line);
    }

    if proposed.is_empty() {
        context.form.result(&proposed, || "No default cap can be lowered now.".to_owned());
        context.form.note(&advice_without_proposal(&others));
        return Ok(());
    }
    confirm(yes, &format!("Lower these caps, and free {}?", freed(&proposed)))?;

    // Send one request for each environment. The rows of an environment are adjacent.
    for env_rows in proposed.chunk_by(|left, right| left.env == right.env) {
        let label = env_rows[0].env.clone();
        let env = EnvironmentName { org: context.org.clone(), app: label.app, env: label.env };
        let caps = env_rows.iter().filter_map(|row| Some((row.process.clone(), row.proposal?))).collect();
        context.write(routes::MEMORY_FIT, &env.names(), &FitCapsRequest { caps }).await?;
    }

    // With `--no-wait` this returns immediately, so some caps may still be changing.
    let current = wait_for_caps(context, |row| is_among(row, &proposed)).await?;
    if current.iter().any(|row| is_among(row, &proposed) && row.is_changing) {
        context.form.result(&proposed, || {
            "The caps were accepted. See their progress with: holdfast memory".to_owned()
        });
        return Ok(());
    }

    context.form.result(&proposed, || format!("✓ Freed {}", freed(&proposed)));
    let without_room: Vec<String> = current.iter().filter(|row| row.lacks_room).map(name_of).collect();
    if without_room.is_empty() {
        context.form.note("There is room for a rolling deploy of any of your apps.");
    } else {
        let names = without_room.join(", ");
        context.form.note(&format!("warning: there is still no room for a rolling deploy of {names}"));
    }
    Ok(())
}

fn is_among(process: &ProcessMemory, rows: &[ProcessMemory]) -> bool {
    rows.iter().any(|row| row.env == process.env && row.process == process.process)
}

/// Waits until some processes run with their caps, unless `--no-wait` was given. Returns all processes.
async fn wait_for_caps(
    context: &Context,
    is_meant: impl Fn(&ProcessMemory) -> bool,
) -> Result<Vec<ProcessMemory>, Failure> {
    let deadline = context.deadline(CHANGE_WAIT);
    loop {
        let rows = processes(context).await?;
        let changing: Vec<String> =
            rows.iter().filter(|row| is_meant(row) && row.is_changing).map(name_of).collect();
        if changing.is_empty() || !context.wait {
            return Ok(rows);
        }

        if Instant::now() >= deadline {
            let what = format!(
                "stopped waiting for the new cap of {}. The change goes on, and a lower cap applies once the process fits into it",
                changing.join(", ")
            );
            return Err(Problem::new(Code::StillGoing, what)
                .with_outcome(Outcome::Executed)
                .with_hint("holdfast doctor")
                .into());
        }
        sleep(CHANGE_POLL).await;
    }
}

async fn processes(context: &Context) -> Result<Vec<ProcessMemory>, Failure> {
    Ok(context.read(routes::MEMORY, &[&context.org]).await?.processes)
}

fn name_of(row: &ProcessMemory) -> String {
    format!("{} of {}", row.process, row.env)
}

/// What the proposals would free.
fn freed(rows: &[ProcessMemory]) -> String {
    let mut bytes = 0;
    for row in rows {
        if let Some(proposal) = row.proposal {
            bytes += row.cap.bytes().saturating_sub(proposal.bytes()) * u64::from(row.instances);
        }
    }
    let size = rounded_size(ByteSize::from_bytes(bytes));

    // An environment that is asleep has no memory to free.
    if rows.iter().any(|row| row.may_sleep && row.proposal.is_some()) {
        format!("up to {size}")
    } else {
        size
    }
}

/// What a user should know about a process before caps are lowered.
fn remark(row: &ProcessMemory) -> Option<String> {
    let name = name_of(row);
    if row.proposal.is_some() {
        if row.resize == Resize::Replace {
            return Some(format!("{name} sizes itself by its cap, so it will be restarted."));
        }
        return None;
    }

    if let Some(advice) = row.advice {
        return Some(format!("{name} keeps the {} that you chose, though {advice} would do.", row.cap));
    }
    if matches!(row.state, Some(CapState::Restored | CapState::Reached)) {
        return Some(format!(
            "{name} has outgrown a lowered cap, and gets no new proposal for a week after that."
        ));
    }
    if let Some(warning) = low_cap_warning(row) {
        return Some(warning);
    }

    let is_default = !row.is_declared && row.state != Some(CapState::Manual);
    if is_default && row.instances > 0 && row.observed < OBSERVATION_MIN {
        let state = if row.may_sleep { "awake" } else { "observed" };
        let time = observed(row);
        return Some(format!("{name} has been {state} for {time}, and a proposal needs {OBSERVATION_MIN}."));
    }
    None
}

/// The time of observation in its largest whole unit.
fn observed(row: &ProcessMemory) -> String {
    match row.observed.as_ms() / 60_000 {
        minutes @ ..120 => format!("{minutes}m"),
        minutes @ 120..2880 => format!("{}h", minutes / 60),
        minutes => format!("{}d", minutes / 1440),
    }
}

fn print_table(rows: &[ProcessMemory]) {
    let headings = ["APP", "PROCESS", "RESERVED", "CAP", "PEAK", "OBSERVED", "WOULD FIT"];
    output::table(&headings, &rows.iter().map(cells).collect::<Vec<_>>(), "no processes are deployed");
}

fn cells(row: &ProcessMemory) -> Vec<String> {
    let origin = match row.state {
        Some(CapState::Reached) => "fitted, too low",
        Some(_) if row.is_changing => "being applied",
        Some(CapState::Manual) => "set by hand",
        Some(CapState::Fitted) => "fitted",
        Some(CapState::Restored) => "default again",
        None if row.is_declared => "declared",
        None => "default",
    };
    vec![
        row.env.to_string(),
        row.process.to_string(),
        format!("{}{}", row.reserved, if row.may_sleep { " if awake" } else { "" }),
        format!("{} ({origin})", row.cap),
        output::or_dash(row.peak.map(rounded_size)),
        observed(row),
        output::or_dash(row.proposal.or(row.advice)),
    ]
}
