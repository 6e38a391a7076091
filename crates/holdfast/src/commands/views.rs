//! `views`

use crate::{
    args::declarations::{GlobalFlag, Uses},
    context::Context,
    failure::Failure,
    output::{self, Form},
};
use clap::Subcommand;
use holdfast_api::{Code, RebuildAnswer, VIEW_VERIFY_TIMEOUT, ViewVerdict, routes};
use holdfast_types::limits;
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub enum ViewsVerb {
    /// List read views
    #[command(add = Uses::READ)]
    List,
    /// Rebuild a view from the first event, and compare it with the present one
    #[command(add = Uses::SERVER)]
    Rebuild {
        /// The view [default: all]
        name: Option<String>,
    },
    /// Compare live and rebuilt views on every server, without replacing any
    #[command(add = Uses::SERVER | GlobalFlag::Wide)]
    Verify,
}

/// Runs a subcommand of `views`.
pub async fn run(context: &Context, verb: Option<ViewsVerb>) -> Result<(), Failure> {
    match verb.unwrap_or(ViewsVerb::List) {
        ViewsVerb::List => context.list(routes::VIEWS, &[]).await,
        ViewsVerb::Rebuild { name: Some(name) } => rebuild(context, vec![name]).await,
        ViewsVerb::Rebuild { name: None } => {
            let rows = context.rows(routes::VIEWS, &[]).await?;
            rebuild(context, rows.into_iter().map(|row| row.name).collect()).await
        }
        ViewsVerb::Verify => verify(context).await,
    }
}

async fn verify(context: &Context) -> Result<(), Failure> {
    // Longer than the server waits for the others, so that it can name those that did not answer.
    let default = Duration::from(VIEW_VERIFY_TIMEOUT) + Duration::from(limits::CLIENT_RESPONSE_TIMEOUT);
    let client = context.client.clone().with_timeout(context.timeout.map_or(default, Duration::from));
    let rows = client.rows(routes::VIEWS_VERIFY, &[]).await.map_err(Failure::of_read)?;
    output::rows(context.form, &rows, client.time());

    let failed: Vec<_> = rows.iter().filter(|row| row.verdict != ViewVerdict::Equal).collect();
    if failed.is_empty() {
        return Ok(());
    }
    let each = failed.iter().map(|row| format!("{} on {} is {}", row.view, row.server, row.verdict.as_str()));
    let what = format!("not every view is verified: {}", each.collect::<Vec<_>>().join(", "));
    if failed.iter().all(|row| row.verdict == ViewVerdict::Unverified) {
        return Err(Failure::new(Code::Unavailable, what, "holdfast cluster status"));
    }
    Err(Failure::local(what).with_hint("keep this output, then on that server: holdfast views rebuild"))
}

/// Rebuilds views from the log. Fails if one of them differs from what the server had before.
async fn rebuild(context: &Context, names: Vec<String>) -> Result<(), Failure> {
    let mut results: Vec<RebuildAnswer> = Vec::new();
    for name in names {
        let result = context.client.start(routes::VIEW_REBUILD, &[&name]).await.map_err(Failure::of_read)?;
        results.push(result);
    }

    match context.form {
        Form::Json => output::outcome_json(&results),
        Form::Text => {
            let rows: Vec<Vec<String>> = results.iter().map(rebuild_cells).collect();
            output::outcome(&output::columns(&["VIEW", "EVENTS", "", "BEFORE", "AFTER"], &rows));
        }
    }

    let different: Vec<&str> = results.iter().filter(|row| !row.equal).map(|row| row.name.as_str()).collect();
    if different.is_empty() {
        return Ok(());
    }
    let what =
        format!("rebuilt from the log, these views differ or are quarantined: {}", different.join(", "));
    Err(Failure::local(what).with_hint("keep the data directory, and report it with: holdfast log verify"))
}

fn rebuild_cells(row: &RebuildAnswer) -> Vec<String> {
    let verdict = match &row.quarantined {
        Some(why) => format!("QUARANTINED: {why}"),
        None if row.equal => "equal".to_owned(),
        None => "DIFFERENT".to_owned(),
    };
    vec![row.name.clone(), row.events.to_string(), verdict, row.before.clone(), row.after.clone()]
}
