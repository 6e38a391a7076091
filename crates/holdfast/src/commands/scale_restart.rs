//! `scale` and `restart`

use crate::{
    args::YesArgs,
    commands::{
        memory_caps::{self, CapArg},
        stop_start, write_progress,
    },
    context::{Context, EnvironmentName},
    failure::Failure,
    output,
    prompt::{confirm, has_terminal},
};
use holdfast_api::{EnvStatus, RestartRequest, ScaleRequest, routes};
use holdfast_types::Name;
use std::collections::BTreeMap;

/// Parses `PROCESS=N` or `PROCESS`.
pub fn scale_of(text: &str) -> Result<(Name, Option<u32>), String> {
    let (process, replicas) = text.split_once('=').map_or((text, None), |(name, count)| (name, Some(count)));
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
    yes: YesArgs,
) -> Result<(), Failure> {
    let counts: Vec<(Name, u32)> =
        to.iter().filter_map(|(process, count)| Some((process.clone(), (*count)?))).collect();
    if let Some(cap) = memory {
        if !counts.is_empty() && (context.names_request() || !context.form.is_text()) {
            let what = "a cap and a number are two requests, and --request-id and --json are for one; nothing was done";
            return Err(Failure::usage(what, "one command for the cap, and one for the number"));
        }
        memory_caps::set(context, to.into_iter().map(|(process, _)| process).collect(), cap).await?;
    } else if let Some((process, _)) = to.iter().find(|(_, count)| count.is_none()) {
        let what = format!("{process} needs a number of instances, or --memory; nothing was done");
        return Err(Failure::usage(what, format!("holdfast scale {process}=3")));
    }
    if counts.is_empty() { Ok(()) } else { set_counts(context, counts, yes).await }
}

/// Sets how many instances of some processes there are, and waits until there are as many.
async fn set_counts(context: &Context, counts: Vec<(Name, u32)>, yes: YesArgs) -> Result<(), Failure> {
    let env = context.environment()?;
    let mut others = BTreeMap::new();
    for (process, replicas) in counts {
        if others.insert(process.clone(), replicas).is_some() {
            let what = format!("{process} is named twice; nothing was done");
            return Err(Failure::usage(what, "the same command with one number for each process"));
        }
    }
    // Scripts get the warning of the receipt.
    if !yes.yes && has_terminal() {
        confirm_split_data(context, &env, &others).await?;
    }
    let numbers: Vec<String> =
        others.iter().map(|(process, count)| format!("{process} to {count}")).collect();
    let summary = format!("✓ Scaled {}", numbers.join(", "));
    let (process, replicas) = others.pop_first().expect("the command line requires a process");
    let request = ScaleRequest { process, replicas, others };
    let done = context.write(routes::SCALE, &env.names(), &request).await?;
    let is_named = |process: &Name| *process == request.process || request.others.contains_key(process);
    let is_scaled = |status: &EnvStatus| {
        let mut own = status.processes.iter().filter(|row| is_named(&row.process));
        own.all(|row| row.ready == row.desired && row.placed == row.desired)
    };
    stop_start::finish(context, &env, done, "scaled", &summary, is_scaled).await
}

/// Asks before a process with a volume of its own gets a second instance, which would answer from other data.
async fn confirm_split_data(
    context: &Context,
    env: &EnvironmentName,
    counts: &BTreeMap<Name, u32>,
) -> Result<(), Failure> {
    let status = context.read(routes::ENV, &env.names()).await?;
    if status.volumes.is_empty() {
        return Ok(());
    }
    let manifest = context.read(routes::ENV_MANIFEST, &env.names()).await?.manifest;
    for process in status.processes.iter().filter(|row| row.desired <= 1).map(|row| &row.process) {
        let Some(count @ 2..) = counts.get(process).copied() else { continue };
        let Some(volume) = manifest.volumes_of(process).next() else { continue };
        output::note(&format!(
            "Each instance of {process} gets its own volume {}, with separate data.",
            volume.name
        ));
        output::note("Clients would reach any of them, and not always find the data that you have now.");
        confirm(YesArgs { yes: false }, &format!("Scale {process} to {count} anyway?"))?;
    }
    Ok(())
}

/// Replaces instances by new ones of the same release.
pub async fn restart(context: &Context, process: Option<Name>) -> Result<(), Failure> {
    let env = context.environment()?;
    // Without the list there are no warnings.
    let rows = context.client.rows(routes::INSTANCES, &env.names()).await.unwrap_or_default();
    let restarted = rows.iter().filter(|row| process.as_ref().is_none_or(|process| *process == row.process));
    let lost = restarted.filter_map(|row| Some((row, row.lost_at_restart.as_ref()?)));
    let lost: Vec<String> =
        lost.map(|(row, note)| format!("warning: {} {}: {note}", row.process, output::id(row.id))).collect();
    if context.form.is_text() && !lost.is_empty() {
        lost.iter().for_each(|line| output::note(line));
        // Scripts get the warning, people can change their mind.
        let yes = !has_terminal();
        confirm(YesArgs { yes }, &format!("Restart {env} anyway?"))?;
    }
    let request = RestartRequest { process };
    let done = context.write(routes::RESTART, &env.names(), &request).await?;
    write_progress::finish(context, Some(&env), done).await
}
