//! `holdfast incidents`: what was broken, from when to when, and where to look.

use super::write_progress;
use crate::{
    args::{
        declarations::{GlobalFlag, Uses},
        time_spec::{Period, When},
    },
    context::Context,
    failure::Failure,
    output,
};
use clap::{Args, Subcommand};
use holdfast_api::{IncidentDetail, IncidentsQuery, SilenceRequest, StateLabel, rounded_duration, routes};
use holdfast_types::{DurationMs, Name, Timestamp};

/// The environments of an incident for which the command of their logs is printed.
const LOG_COMMANDS_MAX: usize = 5;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct IncidentsArgs {
    #[command(subcommand)]
    verb: Option<IncidentsVerb>,
    #[command(flatten)]
    filter: Filter,
}

#[derive(Debug, Args)]
struct Filter {
    /// Leave out what ended before this time, or longer ago than this, as in 12h
    #[arg(long, value_name = "TIME")]
    since: Option<When>,
}

#[derive(Debug, Subcommand)]
enum IncidentsVerb {
    /// List the incidents of the org, or with --app those of one app, newest first
    #[command(add = Uses::READ | Uses::ORG | GlobalFlag::App | GlobalFlag::Env)]
    List(Filter),
    /// Show what was seen, the changes just before, and how to get the logs of that time
    #[command(add = Uses::READ | Uses::ORG)]
    Show {
        /// The number of the incident
        number: u64,
    },
    /// Send no message about an incident for a time
    #[command(add = Uses::WRITE | Uses::ORG)]
    Silence {
        /// The number of the incident
        number: u64,
        /// How long, as in 2h. At most 30d
        #[arg(long = "for", value_name = "DURATION")]
        duration: DurationMs,
    },
    /// End the silence of an incident
    #[command(add = Uses::WRITE | Uses::ORG)]
    Unsilence {
        /// The number of the incident
        number: u64,
    },
}

/// Runs `incidents`. `app` and `env` are the typed flags: the manifest in the folder must not hide a lost host.
pub async fn run(
    context: &Context,
    app: Option<&Name>,
    env: Option<&Name>,
    args: IncidentsArgs,
) -> Result<(), Failure> {
    match args.verb.unwrap_or(IncidentsVerb::List(args.filter)) {
        IncidentsVerb::List(filter) => {
            let Period { since, .. } = Period::resolve(filter.since, None, context.time().await?)?;
            let query = IncidentsQuery { app: app.cloned(), env: env.cloned(), since, ..Default::default() };
            list(context, &query).await
        }
        IncidentsVerb::Show { number } => {
            let incident = context.read(routes::INCIDENT, &[&context.org, &number]).await?;
            context.form.print(&incident, || print_incident(context, &incident));
            Ok(())
        }
        IncidentsVerb::Silence { number, duration } => silence(context, number, duration).await,
        IncidentsVerb::Unsilence { number } => silence(context, number, DurationMs::from_ms(0)).await,
    }
}

async fn list(context: &Context, query: &IncidentsQuery) -> Result<(), Failure> {
    let rows = context.rows_with(routes::INCIDENTS, &[&context.org], query).await?;
    output::rows(context.form, &rows, context.client.time());

    if let Some(newest) = rows.first() {
        let advice = format!("See more of one with: holdfast incidents show {}", newest.number);
        context.form.note(&context.advice(&advice));
    }
    Ok(())
}

async fn silence(context: &Context, number: u64, duration: DurationMs) -> Result<(), Failure> {
    let request = SilenceRequest { duration };
    let done = context.write(routes::INCIDENT_SILENCE, &[&context.org, &number], &request).await?;
    write_progress::print_receipt(context, done).await
}

fn print_incident(context: &Context, incident: &IncidentDetail) {
    let row = &incident.row;
    let now = context.client.time();

    output::line(&format!("Incident {} ({})", row.number, StateLabel::from(row).word));
    output::prose(&format!("  {}", row.summary));
    for line in &incident.details {
        output::prose(&format!("  {line}"));
    }

    output::line("");
    let duration = rounded_duration(row.duration(now));
    print_fact("Began", output::time(row.began));
    match row.ended {
        Some(ended) => print_fact("Ended", format!("{}, after {duration}", output::time(ended))),
        None => print_fact("Open for", duration),
    }
    if row.reopenings > 0 {
        print_fact("Times it came back", row.reopenings);
    }
    print_fact("Failed requests", row.failed_requests);
    print_fact("Exits", row.exits);
    print_fact("Exits for memory", row.memory_kills);
    if let Some(until) = row.silenced_until {
        print_fact("Silenced until", output::time(until));
    }

    print_changes(incident, row.began);
    print_next_steps(context, incident);
}

fn print_fact(name: &str, value: impl std::fmt::Display) {
    output::line(&format!("{name:<19}{value}"));
}

fn print_changes(incident: &IncidentDetail, began: Timestamp) {
    output::line("");
    if incident.changes.is_empty() {
        output::line("No change is known from the day before the incident, or from its own time.");
        return;
    }

    output::line("Changes:");
    for change in &incident.changes {
        let distance = if change.at <= began {
            format!("{} before", rounded_duration(began.since(change.at)))
        } else {
            format!("{} after it began", rounded_duration(change.at.since(began)))
        };
        let actor = change.actor.as_deref().unwrap_or("Holdfast");
        let place = match (&change.subject.app, &change.subject.env) {
            (Some(app), Some(env)) => format!(" in {app}/{env}"),
            _ => String::new(),
        };
        output::line(&format!("  {}  {actor} {}{place} ({distance})", output::time(change.at), change.text));
    }
}

fn print_next_steps(context: &Context, incident: &IncidentDetail) {
    let row = &incident.row;
    let mut period = format!("--since {}", output::time(row.period_start()));
    if let Some(end) = row.period_end() {
        period.push_str(&format!(" --until {}", output::time(end)));
    }

    if !row.envs.is_empty() {
        output::line("");
        output::line("The logs of that time:");
    }
    for label in row.envs.iter().take(LOG_COMMANDS_MAX) {
        let command = format!("holdfast logs --app {} --env {} {period}", label.app, label.env);
        output::line(&format!("  {}", context.advice(&command)));
    }

    if row.ended.is_none()
        && let Some(next) = &incident.next
    {
        output::line("");
        output::line(&context.advice(&format!("Next: {next}")));
    }
}
