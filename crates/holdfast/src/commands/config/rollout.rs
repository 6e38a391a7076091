//! Staged rollouts of releases, and the clients of a namespace.

use crate::{
    args::declarations::Uses,
    commands::{write::Executed, write_progress},
    context::Context,
    failure::Failure,
    output,
};
use clap::Subcommand;
use holdfast_api::{
    ClientRow, Code, RolloutAct, RolloutAnswer, RolloutRequest, RolloutRow, StageRow, StagesRequest, routes,
};
use holdfast_types::{DurationMs, EventKind, NamespacePath, Stages};
use std::cmp::Ordering;

#[derive(Debug, Subcommand)]
pub enum RolloutVerb {
    /// Show the rollout of a namespace, its stages, and the clients of each
    #[command(add = Uses::READ | Uses::ORG)]
    Show {
        /// The namespace, as in shop/prod
        namespace: NamespacePath,
    },
    /// Advance a rollout to the next stage; after the last one to all clients
    #[command(add = Uses::WRITE | Uses::ORG)]
    Promote {
        /// The namespace, as in shop/prod
        namespace: NamespacePath,
        /// Skip the remaining stages
        #[arg(long)]
        all: bool,
    },
    /// Pause a rollout
    #[command(add = Uses::WRITE | Uses::ORG)]
    Pause {
        /// The namespace, as in shop/prod
        namespace: NamespacePath,
        /// The reason
        #[arg(long, value_name = "TEXT")]
        reason: String,
    },
    /// Resume a paused rollout
    #[command(add = Uses::WRITE | Uses::ORG)]
    Resume {
        /// The namespace, as in shop/prod
        namespace: NamespacePath,
    },
    /// Abort a rollout: all clients get the previous release again
    #[command(add = Uses::WRITE | Uses::ORG)]
    Abort {
        /// The namespace, as in shop/prod
        namespace: NamespacePath,
        /// The reason, for the history
        #[arg(long, value_name = "TEXT", default_value = "")]
        reason: String,
    },
    /// Show or set the default stages of a namespace
    #[command(add = Uses::READ | Uses::WRITE | Uses::ORG)]
    Stages {
        /// The namespace, as in shop/prod
        namespace: NamespacePath,
        /// The stages, as in 'canary-1;10%:10m;50%:30m'; '' for all clients at once
        stages: Option<Stages>,
        /// Delete the namespace's own stages, so that the inherited ones apply
        #[arg(long, conflicts_with = "stages")]
        inherit: bool,
    },
}

/// Whether a write has started a rollout.
pub fn has_started(done: &Executed) -> bool {
    done.receipt.has_event(EventKind::RolloutStarted)
}

/// Runs a subcommand of `config rollout`.
pub async fn run(context: &Context, verb: RolloutVerb) -> Result<(), Failure> {
    // `show` and `stages` return here. The other subcommands act on the current rollout, and share the code below.
    let (namespace, act, why) = match verb {
        RolloutVerb::Show { namespace } => return show(context, &namespace).await,
        RolloutVerb::Stages { namespace, stages: None, inherit: false } => {
            let RolloutAnswer { stages, .. } = read(context, &namespace).await?;
            context.form.print(&StagesRequest { stages: Some(stages.clone()) }, || {
                output::line(&describe_stages(&namespace, &stages))
            });
            return Ok(());
        }
        RolloutVerb::Stages { namespace, stages, .. } => {
            let request = StagesRequest { stages };
            let done = context.write(routes::CONFIG_STAGES, &[&context.org, &namespace], &request).await?;
            return write_progress::print_receipt(context, done).await;
        }
        RolloutVerb::Promote { namespace, all } => {
            let act = if all { RolloutAct::Finish } else { RolloutAct::Promote };
            (namespace, act, String::new())
        }
        RolloutVerb::Pause { namespace, reason } => (namespace, RolloutAct::Pause, reason),
        RolloutVerb::Resume { namespace } => (namespace, RolloutAct::Resume, String::new()),
        RolloutVerb::Abort { namespace, reason } => (namespace, RolloutAct::Abort, reason),
    };

    let Some(rollout) = read(context, &namespace).await?.rollout else {
        let what = format!("there is no rollout of {namespace}");
        return Err(Failure::new(Code::NotFound, what, format!("holdfast config history {namespace}")));
    };

    // Name the release and the stage that were just read, so that the server refuses if the rollout has moved on.
    let request = RolloutRequest { act, release: rollout.release, stage: Some(rollout.stage), why };
    let done = context.write(routes::CONFIG_ROLLOUT_STEP, &[&context.org, &namespace], &request).await?;
    write_progress::print_receipt(context, done).await
}

async fn read(context: &Context, namespace: &NamespacePath) -> Result<RolloutAnswer, Failure> {
    context.read(routes::CONFIG_ROLLOUT, &[&context.org, namespace]).await
}

fn describe_stages(namespace: &NamespacePath, stages: &Stages) -> String {
    if stages.is_empty() {
        format!("releases of {namespace} are rolled out to all clients at once")
    } else {
        format!("releases of {namespace} are rolled out in stages: {stages}")
    }
}

async fn show(context: &Context, namespace: &NamespacePath) -> Result<(), Failure> {
    let answer = read(context, namespace).await?;
    if !context.form.is_text() {
        output::json(&answer);
        return Ok(());
    }

    output::line(&describe_stages(namespace, &answer.stages));
    let Some(rollout) = answer.rollout else {
        output::line("There is no rollout now. All clients have the latest release.");
        return Ok(());
    };
    output::line(&describe(namespace, &rollout));

    let mut rows = Vec::new();
    for (stage, number) in rollout.stages.iter().zip(1..) {
        let state = match rollout.stage.cmp(&number) {
            Ordering::Greater => "done",
            Ordering::Equal => "current",
            Ordering::Less => "",
        };
        let duration = stage.bake.map_or("until promoted".to_owned(), |bake| bake.to_string());
        rows.push(vec![number.to_string(), clients_of(stage), duration, state.to_owned()]);
    }
    output::table(&["STAGE", "CLIENTS", "DURATION", ""], &rows, "");
    Ok(())
}

fn describe(namespace: &NamespacePath, rollout: &RolloutRow) -> String {
    let RolloutRow { release, older, stage, stages, .. } = rollout;
    let next = match (&rollout.paused, rollout.next) {
        (Some(why), _) => format!("paused: {why}"),
        (None, Some(next)) => format!("continues at {} if the clients are healthy", output::time(next)),
        (None, None) => format!("waits for: holdfast config rollout promote {namespace}"),
    };
    let last = stages.len();
    format!("release {release} is in stage {stage} of {last}; other clients have release {older}; {next}")
}

fn clients_of(stage: &StageRow) -> String {
    let mut clients: Vec<String> = stage.clients.iter().map(ToString::to_string).collect();
    if stage.percent > 0 {
        clients.push(format!("{}% of all", stage.percent));
    }
    clients.join(", ")
}

/// `holdfast config clients`, with the number of clients of each release
pub async fn clients(context: &Context, namespace: &NamespacePath) -> Result<(), Failure> {
    let rows = context.rows(routes::CONFIG_CLIENTS, &[&context.org, namespace]).await?;
    let headings = ["CLIENT", "NAMESPACE", "RELEASE", "HEALTH", "REPORTED"];
    output::list(context.form, &rows, &headings, "no client has reported recently", client_cells);
    if context.form.is_text() {
        ClientRow::totals(&rows).iter().for_each(|line| output::line(line));
    }
    Ok(())
}

fn client_cells(row: &ClientRow) -> Vec<String> {
    let release = if row.release == row.wanted {
        row.release.to_string()
    } else {
        format!("{} (should be {})", row.release, row.wanted)
    };
    let health = match &row.trouble {
        Some(trouble) => format!("unhealthy: {trouble}"),
        None => "healthy".to_owned(),
    };
    let age = format!("{} ago", output::span(DurationMs::from_ms(row.age_ms)));
    vec![row.client.to_string(), row.namespace.to_string(), release, health, age]
}
