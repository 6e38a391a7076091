//! `envs` and `status`

use super::{
    confirm::{self, Action},
    delete::{DeleteArgs, PurgeArgs},
};
use crate::{
    args::declarations::Uses,
    context::Context,
    failure::Failure,
    output::{self, ago},
};
use clap::Subcommand;
use holdfast_api::{
    DeployState, EnvStatus, ExplanationLine, ProcessStatus, RouteRow, VolumeRow, VolumeState, proven_copy,
    routes,
};
use holdfast_types::{Timestamp, image::PinnedImage};

#[derive(Debug, Subcommand)]
pub enum EnvsVerb {
    /// List the environments of the app
    #[command(add = Uses::READ | Uses::APP)]
    List,
    /// Delete an environment with its instances, routes and volumes
    ///
    /// For 48 hours, `holdfast undelete` can bring it back. A preview is deleted for good and without a question, and
    /// its backups are deleted too.
    #[command(add = Uses::WRITE | Uses::APP)]
    Delete {
        #[command(flatten)]
        args: DeleteArgs,
        #[command(flatten)]
        purge: PurgeArgs,
    },
}

pub async fn run(context: &Context, verb: Option<EnvsVerb>) -> Result<(), Failure> {
    let org = &context.org;
    let app = &context.app()?;
    match verb.unwrap_or(EnvsVerb::List) {
        EnvsVerb::List => context.list(routes::ENVS, &[org, app]).await,
        EnvsVerb::Delete { args: DeleteArgs { name, why }, purge } => {
            let command = format!("envs delete {name}{} --app {app} --org {org}", purge.flag());
            let path = routes::ENV_DELETE.filled(&[org, app, &name]);
            let action = Action::for_request(&command, path, &why.reason);
            confirm::run(context, purge.add_to(action).named(format!("{app}/{name}")), why.confirm).await
        }
    }
}

/// Shows the status of the environment or, if no app is selected, a row for each environment of the org.
pub async fn status(context: &Context) -> Result<(), Failure> {
    let Ok(env) = context.environment() else {
        context.list(routes::STATUS, &[&context.org]).await?;
        context.form.note("To see one environment in detail: holdfast status --app APP --env ENV");
        return Ok(());
    };
    let status = context.read(routes::ENV, &env.names()).await?;
    context.form.print(&status, || print_status(context, &status));
    if context.form.is_text()
        && let Ok(git) = context.client.read(routes::GIT, &env.names()).await
    {
        print_paragraph(context, &super::git::summary(&git));
    }
    Ok(())
}

/// Prints the verdict first, then what is deployed, then the processes, routes and volumes.
fn print_status(context: &Context, status: &EnvStatus) {
    let now = context.client.time();
    verdict_lines(context, status).iter().for_each(|line| output::prose(line));
    print_paragraph(context, &release_lines(status, now));
    if output::is_wide() {
        print_table(&status.processes, |rows| output::table_of(rows, now));
        print_table(&status.routes, |rows| output::table_of(rows, now));
        print_table(&status.volumes, |rows| output::table_of(rows, now));
    } else {
        print_table(&status.processes, print_processes);
        print_table(&status.routes, print_routes);
        print_table(&status.volumes, |rows| print_volumes(rows, now));
    }

    for volume in status.volumes.iter().filter(|volume| volume.attachment.is_some()) {
        if let Some([state, restorable]) = volume.database_summary(now) {
            print_paragraph(
                context,
                &[format!("Database {}: {state}", volume.name), format!("  {restorable}")],
            );
        }
    }
    print_paragraph(context, &note_lines(status));
}

fn print_paragraph(context: &Context, lines: &[String]) {
    if !lines.is_empty() {
        output::line("");
        lines.iter().for_each(|line| output::prose(&context.advice(line)));
    }
}

fn print_table<T>(rows: &[T], print: impl FnOnce(&[T])) {
    if !rows.is_empty() {
        output::line("");
        print(rows);
    }
}

/// Returns the lines that say which release is deployed, by whom, and since when. They do not cover a running or
/// failed deploy, which [`verdict_lines`] describes.
fn release_lines(status: &EnvStatus, now: Timestamp) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(serving) = &status.serving {
        let age = ago(serving.at, now);
        lines.push(format!("Release {} was deployed {age} ago by {}.", serving.release, serving.by));
    }

    if let Some(release) = &status.release {
        let has_single_image = release.images.is_empty();
        if has_single_image {
            lines.push(format!("Release {} uses the image {}.", release.number, image_text(&release.image)));
        } else {
            lines.push(format!("Release {} uses these images:", release.number));
        }
        let width = release.images.keys().map(|name| name.as_str().len()).max().unwrap_or_default();
        for (name, image) in &release.images {
            lines.push(format!("  {:width$}  {}", name.as_str(), image_text(image)));
        }
    }

    if let Some(deploy) = &status.deploy
        && deploy.state == DeployState::Succeeded
    {
        if let Some(reason) = &deploy.reason {
            lines.push(format!("The last deploy: {reason}"));
        }
        if let Some(rollback_hint) = &deploy.way_back {
            lines.push(format!("To go back: {rollback_hint}"));
        }
    }

    if let Some(maintenance) = &status.maintenance {
        lines.push(super::maintenance::describe(maintenance, now));
    }
    if let Some(wake) = &status.last_wake {
        lines.push(format!("It was last woken {} ago, by {}.", ago(wake.at, now), wake.cause));
    }

    if let Some(expiry) = status.expires {
        let time_left = expiry.since(now).roughly();
        lines.push(format!("This preview expires in {time_left}, at {}.", output::time(expiry)));
    }

    if output::is_verbose() {
        if let Some(deploy) = &status.deploy {
            lines.push(format!("The last deploy is {} ({}).", deploy.id, deploy.state));
        }
        lines.push(format!("This is the state in the org {} as of event {}.", status.org, status.event));
    }
    lines
}

fn image_text(image: &PinnedImage) -> String {
    let reference = output::id(&image.reference);
    if image.reference.contains('@') {
        reference
    } else {
        format!("{reference} ({})", output::id(&image.digest))
    }
}

fn print_processes(processes: &[ProcessStatus]) {
    let mut rows = Vec::new();
    for process in processes {
        let ready = format!("{}/{}", process.ready, process.desired);
        rows.push(vec![process.process.to_string(), ready, process_state(process)]);
    }
    output::table(&["PROCESS", "READY", "STATE"], &rows, "");
}

/// What the instances of a process are doing. Those that drain are left out, because they are no longer in service.
fn process_state(process: &ProcessStatus) -> String {
    let counts = [
        (process.ready.saturating_sub(process.asleep), "running"),
        (process.asleep, "asleep"),
        (process.starting, "starting"),
        (process.failing, "failing"),
    ];
    let parts: Vec<String> = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, word)| format!("{count} {word}"))
        .collect();
    let running = parts.join(", ");

    let state = match (process.stopped, running.as_str()) {
        (true, _) if process.placed > 0 => "stopping",
        (true, _) => "stopped",
        (false, "") if process.desired == 0 => "scaled to 0",
        (false, "") => "not running",
        (false, running) => running,
    };
    match process.microvm_overhead {
        Some(overhead) => format!("{state} (microvm +{overhead})"),
        None => state.to_owned(),
    }
}

fn print_routes(all: &[RouteRow]) {
    let mut rows = Vec::new();
    for route in all {
        rows.push(vec![route.label(), route.target(), route.state_label().word.to_owned()]);
    }
    output::table(&["ROUTE", "TO", "STATE"], &rows, "");
}

fn print_volumes(volumes: &[VolumeRow], now: Timestamp) {
    let mut rows = Vec::new();
    for volume in volumes {
        let proven = volume.last_proven().and_then(|backup| proven_copy(backup, now));
        rows.push(vec![
            volume.name.clone(),
            volume.state.to_string(),
            volume.size.to_string(),
            output::or_dash(volume.usage()),
            proven.unwrap_or_else(|| "none".to_owned()),
        ]);
    }
    output::table(&["VOLUME", "STATE", "SIZE", "USED", "LAST PROVEN COPY"], &rows, "");
}

/// Returns the "Notes" section: the server's notes, and the problems of routes and volumes. A problem that
/// the status already shows in its verdict is not repeated.
fn note_lines(status: &EnvStatus) -> Vec<String> {
    let mut notes = status.notes.clone();
    for route in &status.routes {
        for text in [&route.why, &route.warning].into_iter().flatten() {
            if !is_in_verdict(status, text) {
                notes.push(format!("route {}: {text}", route.label()));
            }
        }
    }

    for volume in &status.volumes {
        for problem in &volume.problems {
            if !is_in_verdict(status, &problem.what) {
                notes.push(format!("volume {}: {}", volume.name, problem.what));
            }
        }
        if volume.state == VolumeState::Fenced {
            notes.push(volume.after_move.clone().unwrap_or_else(|| fenced_note(volume)));
        }
    }

    if notes.is_empty() {
        return Vec::new();
    }
    let mut lines = vec!["Notes:".to_owned()];
    lines.extend(notes.iter().map(|note| format!("  {note}")));
    lines
}

fn is_in_verdict(status: &EnvStatus, text: &str) -> bool {
    status.verdict.lines.iter().any(|line| line.why.contains(text))
}

fn fenced_note(volume: &VolumeRow) -> String {
    let force = if volume.last_proven().is_none() { " --force" } else { "" };
    format!(
        "The fenced volume {} on {} is the old copy that a restore or an upgrade has replaced. It may be the only \
         copy of its last writes. If you do not need those, free its space with: holdfast volumes delete {}{force}",
        volume.name,
        volume.node,
        output::handle(volume.id)
    )
}

/// The server's verdict, with its reasons and their next steps. `--verbose` adds the waits that pass by themselves.
pub fn verdict_lines(context: &Context, status: &EnvStatus) -> Vec<String> {
    let verdict = &status.verdict;
    let reasons: Vec<&ExplanationLine> =
        if output::is_verbose() { verdict.lines.iter().collect() } else { verdict.reasons().collect() };
    let mut lines = vec![verdict.summary.clone()];
    for reason in reasons {
        lines.extend(super::explain::reason_lines(reason));
        lines.extend(reason.next.iter().map(|next| format!("    next: {next}")));
    }
    lines.iter().map(|line| context.advice_about(Some(&status.app), line)).collect()
}
