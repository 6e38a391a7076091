//! `upgrade`: starts an upgrade of Holdfast on all hosts, and watches it. The cluster does the work.

use super::confirm::{self, Action, OptionalReasonArgs, quoted};
use super::write_progress;
use crate::{
    args::declarations::{GlobalFlag, Uses},
    context::Context,
    failure::Failure,
    interrupt,
    output::{self, Progress},
};
use clap::{Args, Subcommand};
use holdfast_api::{
    ClientError, Code, Outcome, Problem, routes,
    upgrades::{HostVersion, UpgradeProgress, UpgradeState, UpgradeStatus},
};
use holdfast_types::upgrade::ProgramVersion;
use serde_json::json;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the cluster may be away. That is longer than the only host takes to try a version and go back.
const SILENCE_MAX: Duration = Duration::from_secs(15 * 60);
const STATUS: &str = "holdfast upgrade status";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct UpgradeArgs {
    #[command(subcommand)]
    verb: Option<UpgradeVerb>,
    /// The version to install [default: the newest release]
    #[arg(long, value_name = "VERSION")]
    to: Option<ProgramVersion>,
    /// The same as --to
    #[arg(conflicts_with = "to", value_name = "VERSION")]
    target: Option<ProgramVersion>,
    /// The address below which releases are published [default: the server's setting, or that of the last upgrade]
    #[arg(long, value_name = "URL")]
    release_url: Option<String>,
    #[command(flatten)]
    why: OptionalReasonArgs,
}

#[derive(Debug, Subcommand)]
enum UpgradeVerb {
    /// Show the version on each host, and how far an upgrade has come
    #[command(add = Uses::SERVER | GlobalFlag::Wide | GlobalFlag::Wait)]
    Status,
    /// Stop the running upgrade after the present host
    #[command(add = Uses::WRITE)]
    Stop,
    /// Go back to the version from before the last upgrade
    #[command(add = Uses::WRITE | Uses::WAIT)]
    Rollback(OptionalReasonArgs),
    /// Keep the present version for good, and let it use its new formats
    #[command(alias = "finalize")]
    #[command(add = Uses::WRITE)]
    Finalise(OptionalReasonArgs),
}

/// Runs `upgrade`.
pub async fn run(context: &Context, args: UpgradeArgs) -> Result<(), Failure> {
    match args.verb {
        None => start(context, args.to.or(args.target), args.release_url, args.why).await,
        Some(UpgradeVerb::Status) if context.is_wait_explicit => watch(context).await,
        Some(UpgradeVerb::Status) => {
            let status = context.read(routes::UPGRADE, &[]).await?;
            context.form.print(&status, || print_status(context, &status));
            Ok(())
        }
        Some(UpgradeVerb::Stop) => {
            write_progress::print_receipt(context, context.write(routes::UPGRADE_STOP, &[], &()).await?).await
        }
        Some(UpgradeVerb::Rollback(why)) => {
            let status = context.read(routes::UPGRADE, &[]).await?;
            let to = previous_version(&status)?;
            start(context, Some(to), status.upgrade.map(|last| last.release_url), why).await
        }
        Some(UpgradeVerb::Finalise(why)) => {
            let path = routes::UPGRADE_FINALISE.path().to_owned();
            let action = Action::for_request("upgrade finalise", path, &why.reason);
            confirm::run(context, action, why.confirm).await
        }
    }
}

fn previous_version(status: &UpgradeStatus) -> Result<ProgramVersion, Failure> {
    if let Some(last) = &status.upgrade
        && let Some(previous) = last.from
        && previous < last.to
    {
        return Ok(previous);
    }

    let what = "there is no upgrade to undo";
    let Some(oldest) = status.oldest else { return Err(Failure::new(Code::Conflict, what, STATUS)) };
    let is_above_oldest = running_version(status).is_some_and(|running| oldest < running);
    if !is_above_oldest {
        let what = format!("{what}, and no way back from {oldest}, which is final");
        return Err(Failure::new(Code::Conflict, what, STATUS));
    }

    let next = match status.release_url {
        Some(_) => format!("name a version, as in: holdfast upgrade --to {oldest}"),
        None => format!("install {oldest} on each host yourself, and restart Holdfast there"),
    };
    Err(Failure::new(Code::Conflict, what, next))
}

/// The newest version that a host runs.
fn running_version(status: &UpgradeStatus) -> Option<ProgramVersion> {
    status.hosts.iter().filter_map(|host| host.version).max()
}

/// Has an upgrade confirmed, starts it, and watches it unless `--no-wait` is given.
async fn start(
    context: &Context,
    to: Option<ProgramVersion>,
    release_url: Option<String>,
    why: OptionalReasonArgs,
) -> Result<(), Failure> {
    let mut command = "upgrade".to_owned();
    if let Some(to) = to {
        command.push_str(&format!(" --to {to}"));
    }
    if let Some(url) = &release_url {
        command.push_str(&format!(" --release-url {}", quoted(url)));
    }
    let mut action = Action::for_request(&command, routes::UPGRADE_START.path().to_owned(), &why.reason);
    action.body["to"] = json!(to);
    action.body["release_url"] = json!(release_url);

    let before = context.read(routes::UPGRADE, &[]).await?.upgrade;
    let event = confirm::act(context, action, why.confirm).await?;
    if event.is_none() || !context.wait {
        return Ok(());
    }

    // If the hosts had that version already, the last upgrade is an earlier one.
    let after = context.client.read(routes::UPGRADE, &[]).await;
    if after.is_ok_and(|after| after.upgrade == before) { Ok(()) } else { watch(context).await }
}

/// Polls the upgrade and prints each new step until the upgrade has ended.
///
/// The upgrade also restarts the server that is being polled, so failed reads are tolerated for up to `SILENCE_MAX`.
async fn watch(context: &Context) -> Result<(), Failure> {
    interrupt::set_failure(left_running("Stopped waiting. The upgrade goes on"), context.form);
    let mut progress = Progress::new(context.form);
    let mut printed_steps = BTreeSet::new();
    let started = Instant::now();
    let mut last_answer = started;

    loop {
        match context.client.read(routes::UPGRADE, &[]).await {
            Ok(status) => {
                last_answer = Instant::now();
                for step in status.upgrade.iter().flat_map(steps) {
                    let is_new = printed_steps.insert(step.clone());
                    if is_new && context.form.is_text() {
                        progress.note(&step);
                    }
                }

                // Stop watching as soon as no upgrade is running.
                let state = status.upgrade.as_ref().map(|upgrade| &upgrade.state);
                let Some(UpgradeState::Running { waits_for }) = state else {
                    progress.clear();
                    return report_result(context, &status);
                };
                progress.show(&format!("Waiting for {waits_for}"));
            }
            Err(error) if is_denied(&error) => return Err(Failure::of_read(error)),
            Err(error) if last_answer.elapsed() > SILENCE_MAX => {
                let what = format!("The cluster does not answer ({error}). The upgrade may still go on");
                return Err(left_running(&what));
            }
            Err(_) => progress.show("Waiting for the server to answer again"),
        }

        if context.timeout.is_some_and(|timeout| started.elapsed() > Duration::from(timeout)) {
            return Err(left_running("Timed out. The upgrade goes on"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_denied(error: &ClientError) -> bool {
    matches!(error.code(), Some(Code::Unauthenticated | Code::Forbidden))
}

fn left_running(what: &str) -> Failure {
    let next = format!("{STATUS} --wait");
    let problem = Problem::new(Code::StillGoing, what).with_outcome(Outcome::Executed).with_hint(&next);
    Failure::from(problem).with_text(format!("{what}; follow it with: {next}"))
}

/// The steps that are done, as sentences.
fn steps(upgrade: &UpgradeProgress) -> Vec<String> {
    let backup = upgrade.backup.iter().map(|location| format!("Backed up the log to {location}"));
    backup.chain(upgrade.upgraded.iter().map(|host| format!("{host} runs {}.", upgrade.to))).collect()
}

fn report_result(context: &Context, status: &UpgradeStatus) -> Result<(), Failure> {
    let text = context.advice(&summary(status));
    if let Some(UpgradeProgress { state: UpgradeState::Stopped { why }, to, .. }) = &status.upgrade {
        let problem = Problem::new(Code::Conflict, format!("the upgrade to {to} has stopped. {why}"));
        return Err(Failure::from(problem.with_outcome(Outcome::Executed).with_hint(STATUS)).with_text(text));
    }
    context.form.result(status, || text);
    Ok(())
}

fn print_status(context: &Context, status: &UpgradeStatus) {
    let rows: Vec<Vec<String>> = status.hosts.iter().map(host_cells).collect();
    output::table(&["HOST", "VERSION", ""], &rows, "");
    context.advice(&summary(status)).lines().for_each(output::line);
    if let Some(location) = status.upgrade.as_ref().and_then(|last| last.backup.as_ref()) {
        output::line(&format!("The backup from before the upgrade is in {location}"));
    }
}

fn host_cells(host: &HostVersion) -> Vec<String> {
    let version = host.version.map_or("no answer".to_owned(), |version| version.to_string());
    let mut notes = Vec::new();
    if host.leads {
        notes.push("leader");
    }
    if host.is_installing {
        notes.push("installing");
    }
    vec![host.name.clone(), version, notes.join(", ")]
}

/// Whether a host is behind, and the cluster knows no release for it, or may refuse it because a newer version is final.
fn needs_manual_upgrade(status: &UpgradeStatus) -> bool {
    let lowest = status.hosts.iter().filter_map(|host| host.version).min();
    lowest < running_version(status) && (status.release_url.is_none() || lowest < status.oldest)
}

/// Describes which version the hosts run and how far an upgrade has come, and suggests the next commands.
fn summary(status: &UpgradeStatus) -> String {
    let Some(running) = running_version(status) else {
        return "No host has reported its version yet.".to_owned();
    };
    let last_upgrade = status.upgrade.as_ref();
    if let Some(UpgradeProgress { to, state: UpgradeState::Running { waits_for }, .. }) = last_upgrade {
        return format!("The upgrade to {to} is waiting for {waits_for}.");
    }
    if let Some(host) = status.hosts.iter().find(|host| host.is_installing) {
        return format!("The upgrade has stopped, but {} is still finishing its installation.", host.name);
    }

    // A stopped upgrade no longer matters once all hosts have reached its version.
    if let Some(UpgradeProgress { to, state: UpgradeState::Stopped { why }, .. }) = last_upgrade
        && !all_run(status, *to)
    {
        return stopped_summary(status, running, *to, why);
    }

    let all_run_same_version = all_run(status, running);
    let url_flag = release_url_flag(status);
    let first_line = if all_run_same_version {
        format!("✓ All hosts run Holdfast {running}.")
    } else if needs_manual_upgrade(status) {
        format!(
            "Only some hosts run {running}. Install it on the others yourself, and restart Holdfast there."
        )
    } else if status.hosts.iter().all(|host| host.version.is_some()) {
        format!(
            "Only some hosts run {running}. To upgrade the others: holdfast upgrade --to {running}{url_flag}"
        )
    } else {
        format!(
            "Not every host reports {running}. Once all answer, run: holdfast upgrade --to {running}{url_flag}"
        )
    };
    let mut lines = vec![first_line];

    // Until an upgrade is finalised, the cluster can go back as far as `oldest`.
    if let Some(oldest) = status.oldest
        && all_run_same_version
        && oldest < running
    {
        lines.push("  When you are sure that all is well: holdfast upgrade finalise".to_owned());
        lines.push(match previous_version(status) {
            Ok(previous) => format!("  Until then you can go back to {previous}: holdfast upgrade rollback"),
            Err(_) if status.release_url.is_none() => {
                format!("  Until then you can go back by installing {oldest} on each host.")
            }
            Err(_) => format!("  Until then you can go back: holdfast upgrade --to {oldest}{url_flag}"),
        });
    } else if all_run_same_version && status.has_older_format {
        lines.push(format!("  The features of {running} are off until you run: holdfast upgrade finalise"));
    }

    if let Some(newest) = status.newest.filter(|newest| *newest > running) {
        lines.push(format!("  Version {newest} is available: holdfast upgrade"));
    }
    lines.join("\n")
}

/// Says why the upgrade to the version `to` has stopped, and what can be done now.
fn stopped_summary(status: &UpgradeStatus, running: ProgramVersion, to: ProgramVersion, why: &str) -> String {
    let mut lines = vec![
        format!("✗ The upgrade to {to} has stopped."),
        format!("  {}", output::plain(why)),
        format!("  To try again: holdfast upgrade --to {to}{}", release_url_flag(status)),
    ];
    if running == to {
        lines.push("  To take the upgraded hosts back: holdfast upgrade rollback".to_owned());
    } else if all_run(status, running) {
        lines.push(format!("  To stay with {running}: holdfast upgrade finalise"));
    }
    if let Some(newest) = status.newest.filter(|newest| *newest > to.max(running)) {
        lines.push(format!("  To try the newer version {newest}: holdfast upgrade"));
    }
    lines.join("\n")
}

fn all_run(status: &UpgradeStatus, version: ProgramVersion) -> bool {
    status.hosts.iter().all(|host| host.version == Some(version))
}

/// The flag that repeats the release URL of the last upgrade, if that is not the cluster's own.
fn release_url_flag(status: &UpgradeStatus) -> String {
    match &status.upgrade {
        Some(last) if status.release_url.as_ref() != Some(&last.release_url) => {
            format!(" --release-url {}", quoted(&last.release_url))
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovered_older_backup_is_offered_finalising_and_no_way_back() {
        let host = json!({ "name": "a", "version": "1.1.0", "leads": true, "is_installing": false });
        let status = json!({ "hosts": [host], "oldest": "1.1.0", "has_older_format": true });
        let status: UpgradeStatus = serde_json::from_value(status).expect("a status");

        let text = summary(&status);
        assert!(text.contains("holdfast upgrade finalise") && !text.contains("go back"), "{text}");
        assert!(!summary(&UpgradeStatus { has_older_format: false, ..status }).contains("finalise"));
    }
}
