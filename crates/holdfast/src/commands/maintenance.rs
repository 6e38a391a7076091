//! `maintenance`

use super::stop_start::finish;
use crate::{
    args::declarations::Uses,
    context::{Context, EnvironmentName},
    failure::Failure,
    output::{self, ago},
};
use clap::{Args, Subcommand};
use holdfast_api::{Code, EnvStatus, MaintenanceStatus, RouteState, routes};
use holdfast_types::{
    DurationMs, EventId, Timestamp,
    maintenance::{Notice, PAGE_BYTES_MAX, RETRY_AFTER},
    manifest::RouteMode,
};
use serde::Serialize;
use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

#[derive(Debug, Subcommand)]
pub enum MaintenanceVerb {
    /// Show whether the site is closed, and the link for your team
    #[command(add = Uses::READ | Uses::ENV)]
    Show,
    /// Give visitors a page with the status 503, and print a link that lets your team see the app
    ///
    /// Nothing is restarted, and deploys go on. Run it again to change the page.
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    On(NoticeArgs),
    /// Let visitors in again
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Off,
}

#[derive(Debug, Args)]
pub struct NoticeArgs {
    /// One line of text for your visitors
    #[arg(long, value_name = "TEXT")]
    message: Option<String>,
    /// Your own page: one HTML file that has its styles and pictures inline
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
    /// When clients are told to try again; the maintenance does not end by itself
    #[arg(long, value_name = "DURATION", default_value_t = RETRY_AFTER)]
    retry_after: DurationMs,
}

/// The JSON output of `maintenance`.
#[derive(Serialize)]
struct Shown<'a> {
    maintenance: Option<&'a MaintenanceStatus>,
    links: &'a [String],
}

pub async fn run(context: &Context, verb: Option<MaintenanceVerb>) -> Result<(), Failure> {
    let env = context.environment()?;
    match verb.unwrap_or(MaintenanceVerb::Show) {
        MaintenanceVerb::Show => show(context, &env).await,
        MaintenanceVerb::On(args) => turn_on(context, &env, args).await,
        MaintenanceVerb::Off => turn_off(context, &env).await,
    }
}

async fn show(context: &Context, env: &EnvironmentName) -> Result<(), Failure> {
    let status = context.read(routes::ENV, &env.names()).await?;
    let maintenance = status.maintenance.as_ref();
    let links = if maintenance.is_some() { read_links(context, env, status.event).await } else { Vec::new() };

    context.form.print(&Shown { maintenance, links: &links }, || match maintenance {
        Some(maintenance) => {
            output::prose(&format!("{env} is in maintenance."));
            output::prose(&describe(maintenance, context.client.time()));
            print_links(&links);
            let command = format!("holdfast maintenance off --app {} --env {}", env.app, env.env);
            output::prose(&context.advice(&format!("End it with: {command}")));
        }
        None => output::prose(&format!("{env} is not in maintenance.")),
    });
    Ok(())
}

async fn turn_on(context: &Context, env: &EnvironmentName, args: NoticeArgs) -> Result<(), Failure> {
    let page = args.page.as_deref().map(read_page).transpose()?;
    let notice = Notice { message: args.message, page: page.map(Into::into), retry_after: args.retry_after };
    let done = context.write(routes::MAINTENANCE_ON, &env.names(), &notice).await?;

    let event = done.receipt.event;
    let summary = format!("✓ Closed {env} to its visitors");
    let result = finish(context, env, done, "closed at every edge", &summary, edges_have_routes).await;

    // The link is needed most when an edge is slow to answer, so it is printed after a wait that failed too.
    if context.form.is_text() {
        print_links(&read_links(context, env, event).await);
    }
    result
}

async fn turn_off(context: &Context, env: &EnvironmentName) -> Result<(), Failure> {
    let done = context.write(routes::MAINTENANCE_OFF, &env.names(), &()).await?;
    let summary = format!("✓ The maintenance of {env} is over");
    finish(context, env, done, "open at every edge", &summary, edges_have_routes).await
}

fn edges_have_routes(status: &EnvStatus) -> bool {
    status.routes.iter().all(|route| route.mode != RouteMode::Http || route.state == RouteState::Active)
}

/// The team's links. If they cannot be read, this says so and the command goes on, because its work is done.
async fn read_links(context: &Context, env: &EnvironmentName, at_least: EventId) -> Vec<String> {
    let client = context.client.clone().at_least(at_least);
    match client.read(routes::MAINTENANCE_LINKS, &env.names()).await {
        Ok(answer) => answer.links,
        Err(error) if error.code() == Some(Code::Forbidden) => {
            context.form.note("note: only those who may deploy get the link that shows the app");
            Vec::new()
        }
        Err(error) => {
            context.form.note(&format!("note: the link for your team cannot be read: {error}"));
            Vec::new()
        }
    }
}

fn print_links(links: &[String]) {
    if !links.is_empty() {
        output::prose("Anyone who opens this link sees the app until the maintenance ends:");
    }
    for link in links {
        output::line(&format!("  {link}"));
    }
}

/// Says who began a maintenance, and what visitors get.
pub(super) fn describe(maintenance: &MaintenanceStatus, now: Timestamp) -> String {
    let shown = match &maintenance.message {
        _ if maintenance.has_own_page => "your own page".to_owned(),
        Some(message) => format!("the message {message:?}"),
        None => "the built-in page".to_owned(),
    };
    format!(
        "The maintenance was turned on {} ago by {}. Visitors get 503 with {shown}.",
        ago(maintenance.since, now),
        maintenance.by
    )
}

fn read_page(path: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(PAGE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    let name = path.display();
    if let Err(error) = read {
        return Err(Failure::usage(
            format!("cannot read the page {name}: {error}"),
            "name an HTML file, or leave out --page",
        ));
    }
    if bytes.len() > PAGE_BYTES_MAX {
        let limit = PAGE_BYTES_MAX >> 10;
        return Err(Failure::usage(
            format!("the page {name} has more than {limit} KiB"),
            "load its pictures from another site",
        ));
    }
    String::from_utf8(bytes)
        .map_err(|_| Failure::usage(format!("the page {name} is not UTF-8"), "save it in that encoding"))
}
