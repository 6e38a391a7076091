//! `scale` and `restart`

use crate::{
    args::YesArgs,
    commands::{
        memory_caps::{self, CapArg},
        stop_start, write_progress,
    },
    context::Context,
    failure::Failure,
    output,
    prompt::{confirm, has_terminal},
};
use holdfast_api::{EnvStatus, RestartRequest, ScaleRequest, routes};
use holdfast_types::Name;
use std::collections::BTreeMap;

/// Parses `PROCESS=N` or `PROCESS`.
pub fn scale_of(text: &str) -> Result<(Name, Option<u32>), String> {
    let (process, replicas) = match text.split_once('=') {
        Some((process, replicas)) => (process, Some(replicas)),
        None => (text, None),
    };
    let process = super::process_name::parse(process).map_err(|error| error.to_string())?;
    let Some(replicas) = replicas else { return Ok((process, None)) };

    let replicas = replicas.parse().map_err(|_| format!("{replicas:?} is not a number of instances"))?;
    if replicas > holdfast_types::limits::REPLICAS {
        return Err(format!(
            "{replicas} instances are more than the limit of {}",
            holdfast_types::limits::REPLICAS
        ));
    }
    Ok((process, Some(replicas)))
}

/// Sets the memory caps of some processes, and then their numbers of instances.
pub async fn scale(
    context: &Context,
    to: Vec<(Name, Option<u32>)>,
    memory: Option<CapArg>,
) -> Result<(), Failure> {
    let counts: Vec<(Name, u32)> =
        to.iter().filter_map(|(process, count)| Some((process.clone(), (*count)?))).collect();

    if let Some(cap) = memory {
        if !counts.is_empty() && (context.has_given_request_id() || !context.form.is_text()) {
            let what = "a cap and a number are two requests, and --request-id and --json are for one; nothing was done";
            return Err(Failure::usage(what, "one command for the cap, and one for the number"));
        }
        memory_caps::set(context, to.into_iter().map(|(process, _)| process).collect(), cap).await?;
    } else if let Some((process, _)) = to.iter().find(|(_, count)| count.is_none()) {
        let what = format!("{process} needs a number of instances, or --memory; nothing was done");
        return Err(Failure::usage(what, format!("holdfast scale {process}=3")));
    }

    if counts.is_empty() { Ok(()) } else { set_counts(context, counts).await }
}

/// Sets how many instances of some processes there are, and waits until there are as many.
async fn set_counts(context: &Context, counts: Vec<(Name, u32)>) -> Result<(), Failure> {
    let env = context.environment()?;
    let mut by_process = BTreeMap::new();
    for (process, replicas) in counts {
        if by_process.contains_key(&process) {
            let what = format!("{process} is named twice; nothing was done");
            return Err(Failure::usage(what, "the same command with one number for each process"));
        }
        by_process.insert(process, replicas);
    }

    let numbers: Vec<String> =
        by_process.iter().map(|(process, count)| format!("{process} to {count}")).collect();
    let summary = format!("✓ Scaled {}", numbers.join(", "));
    let (process, replicas) = by_process.pop_first().expect("the command line requires a process");
    let request = ScaleRequest { process, replicas, others: by_process };
    let done = context.write(routes::SCALE, &env.names(), &request).await?;
    stop_start::finish(context, &env, done, "scaled", &summary, |status| is_scaled(status, &request)).await
}

/// Whether each process of a request has exactly its desired instances, and all of them are ready.
fn is_scaled(status: &EnvStatus, request: &ScaleRequest) -> bool {
    status
        .processes
        .iter()
        .filter(|row| row.process == request.process || request.others.contains_key(&row.process))
        .all(|row| row.ready == row.desired && row.placed == row.desired)
}

/// Replaces instances by new ones of the same release.
pub async fn restart(context: &Context, process: Option<Name>) -> Result<(), Failure> {
    let env = context.environment()?;

    // The list is only needed for warnings, so a failed read is ignored.
    let rows = context.client.rows(routes::INSTANCES, &env.names()).await.unwrap_or_default();
    let mut warnings = Vec::new();
    for row in &rows {
        let is_restarted = process.as_ref().is_none_or(|process| *process == row.process);
        if is_restarted && let Some(loss) = &row.lost_at_restart {
            warnings.push(format!("warning: {} {}: {loss}", row.process, output::id(row.id)));
        }
    }

    if context.form.is_text() && !warnings.is_empty() {
        warnings.iter().for_each(|line| output::note(line));
        // A script only gets the warnings, but a user at a terminal is asked.
        let yes = !has_terminal();
        confirm(YesArgs { yes }, &format!("Restart {env} anyway?"))?;
    }

    let request = RestartRequest { process };
    let done = context.write(routes::RESTART, &env.names(), &request).await?;
    write_progress::finish(context, Some(&env), done).await
}
