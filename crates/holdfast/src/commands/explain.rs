//! `explain`

use super::ps_top;
use crate::{
    context::{Context, EnvironmentName},
    failure::Failure,
    output,
};
use holdfast_api::{Code, EnvStatus, ExplanationLine, InstanceRow, PlacementRow, RouteRow, routes};
use holdfast_types::{
    Name,
    env_fault::{DeployFault, EnvFault},
    manifest::RouteMode,
    short_id,
};

/// Explains the state of the selected environment. With a `filter`, explains only the processes, routes and instances
/// whose name or id contains it.
pub async fn run(context: &Context, filter: Option<&str>) -> Result<(), Failure> {
    let env = context.environment()?;
    let mut explanation = context.read(routes::EXPLAIN, &env.names()).await?;

    if let Some(filter) = filter {
        let deploy_line = explanation.lines.iter().find(|line| is_about_deploy(line)).cloned();
        explanation.lines.retain(|line| line.subject.contains(filter));
        let process = selected_process(&explanation.placement, filter);
        explanation.placement.retain(|row| Some(&row.process) == process.as_ref());

        // If the explanation does not mention anything that matches, describe the matching resources instead.
        if explanation.lines.is_empty() {
            explanation.lines = describe_matching(context, &env, filter).await?;

            // Keep the line about the deploy. After a failed deploy the old instances are healthy, so only that line
            // explains the failure.
            if context.form.is_text() && !explanation.lines.iter().any(is_about_deploy) {
                explanation.lines.extend(deploy_line);
            }
        }
    }

    if !context.form.is_text() {
        output::json(&explanation);
        return Ok(());
    }

    output::line(&explanation.summary);
    // `reasons` leaves out short waits and repeated ones. A filter or `--verbose` shows all lines.
    if filter.is_some() || output::is_verbose() {
        explanation.lines.iter().for_each(|line| print_line(context, line));
    } else {
        explanation.reasons().for_each(|line| print_line(context, line));
    }
    print_placement(&explanation.placement);
    Ok(())
}

/// Finds the process that `what` means. Its exact name counts first, then a part of its name or of the id of an
/// instance.
fn selected_process(placement: &[PlacementRow], what: &str) -> Option<Name> {
    if let Some(row) = placement.iter().find(|row| row.process.as_str() == what) {
        return Some(row.process.clone());
    }

    for row in placement {
        let has_instance = row.instances.iter().any(|id| id.to_string().contains(what) || id.short() == what);
        if row.process.as_str().contains(what) || has_instance {
            return Some(row.process.clone());
        }
    }
    None
}

const fn is_about_deploy(line: &ExplanationLine) -> bool {
    matches!(line.fault, Some(EnvFault::Deploy { .. }))
}

/// A reason as indented lines. The causes of a closed route and the ways out of a failed deploy each get their own.
pub(super) fn reason_lines(line: &ExplanationLine) -> Vec<String> {
    let text = line.to_string();
    let parts: Vec<&str> = match &line.fault {
        Some(EnvFault::Deploy { state: DeployFault::Failed, .. }) => clauses(&text),
        Some(fault @ EnvFault::RouteClosed { causes, .. }) if causes.len() > 1 => {
            let headline = text.strip_suffix(fault.why().as_str()).unwrap_or(&text).trim_end();
            std::iter::once(headline).chain(causes.iter().map(|cause| cause.detail.as_str())).collect()
        }
        _ => vec![text.as_str()],
    };

    let mut lines = Vec::new();
    for part in parts {
        let indent = if lines.is_empty() { "  " } else { "    " };
        lines.push(format!("{indent}{part}"));
    }
    lines
}

/// Splits a text at the semicolons that are not in parentheses.
pub(super) fn clauses(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for (end, separator) in text.match_indices("; ") {
        let part = &text[start..end];
        if part.matches('(').count() <= part.matches(')').count() {
            parts.push(part);
            start = end + separator.len();
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Prints a line as a sentence with its next step. `--verbose` adds the states that were compared.
fn print_line(context: &Context, line: &ExplanationLine) {
    reason_lines(line).iter().for_each(|text| output::prose(&context.advice(text)));
    if let Some(next) = &line.next {
        output::line(&format!("    next: {}", context.advice(next)));
    }
    if output::is_verbose() {
        output::line(&format!("    subject: {}", line.subject));
        output::line(&format!("    declared: {}", line.desired));
        output::line(&format!("    actual: {}", line.actual));
        if let Some(event) = line.since_event {
            output::line(&format!("    since: event {event}"));
        }
    }
}

/// Each process node by node. With one node there is no choice to explain.
fn print_placement(rows: &[PlacementRow]) {
    for rows in rows.chunk_by(|one, other| one.process == other.process).filter(|rows| rows.len() > 1) {
        let cut =
            if rows.len() < holdfast_types::limits::EXPLAINED_NODES { "" } else { " (the first nodes only)" };
        output::line("");
        output::line(&format!("Where {} can run{cut}:", rows[0].process));
        let width = rows.iter().map(|row| row.node.as_str().len()).max().unwrap_or(0);
        for row in rows {
            output::line(&format!(
                "  {:width$}  runs {}  {}",
                row.node.as_str(),
                row.instances.len(),
                row.why
            ));
        }
    }
}

/// Describes the processes, routes and instances of `env` whose name or id matches `filter`. Fails if none matches.
async fn describe_matching(
    context: &Context,
    env: &EnvironmentName,
    filter: &str,
) -> Result<Vec<ExplanationLine>, Failure> {
    let status = context.read(routes::ENV, &env.names()).await?;
    let instances = context.rows(routes::INSTANCES, &env.names()).await?;
    let resources = resources(&status, &instances);

    // Look for an exact name or id first, and then for a partial match.
    let mut lines = resources.clone();
    lines.retain(|line| line.subject == filter || short_id(&line.subject) == filter);
    if lines.is_empty() {
        lines = resources.iter().filter(|line| line.subject.contains(filter)).cloned().collect();
    }

    // An environment whose first deploy has failed has no processes, so describe that deploy instead.
    if lines.is_empty() && status.processes.is_empty() {
        lines = status.verdict.lines.iter().filter(|line| is_about_deploy(line)).cloned().collect();
    }
    if !lines.is_empty() {
        return Ok(lines);
    }

    let subjects: Vec<String> = resources.iter().map(|line| output::id(&line.subject)).collect();
    let available = if subjects.is_empty() {
        "the environment is empty".to_owned()
    } else {
        format!("available: {}", subjects.join(", "))
    };
    let message = format!("{env} has no process, instance or route {filter:?}; {available}");
    Err(Failure::new(Code::NotFound, message, "holdfast explain"))
}

/// Lists the processes, routes and instances of an environment, each with its desired and its actual state.
fn resources(status: &EnvStatus, instances: &[InstanceRow]) -> Vec<ExplanationLine> {
    let mut lines = Vec::new();
    for process in &status.processes {
        lines.push(ExplanationLine {
            subject: process.process.to_string(),
            desired: format!("{} wanted", process.desired),
            actual: format!("{} of {} ready", process.ready, process.desired),
            ..ExplanationLine::default()
        });
    }

    for route in &status.routes {
        lines.push(ExplanationLine {
            subject: route_label(route),
            desired: format!("to {}", route.target()),
            actual: format!("{} with {} backends", route.state, route.backends.len()),
            ..ExplanationLine::default()
        });
    }

    for instance in instances.iter().filter(|instance| ps_top::is_present(instance)) {
        let detail = instance.detail.as_deref().unwrap_or_default();
        let why = instance.reason.map(|reason| format!("it {}", reason.predicate(detail)));
        lines.push(ExplanationLine {
            subject: instance.id.to_string(),
            desired: format!("one of {}", instance.process),
            actual: format!("{} on {}", instance.state, instance.node),
            why: why.unwrap_or_else(|| detail.to_owned()),
            ..ExplanationLine::default()
        });
    }
    lines
}

/// The host or the port of a route.
fn route_label(row: &RouteRow) -> String {
    match (&row.host, row.listen) {
        (Some(host), _) => host.to_string(),
        (None, Some(listen)) if row.mode == RouteMode::Udp => format!("{listen}/udp"),
        (None, Some(listen)) => listen.to_string(),
        (None, None) => row.id.to_string(),
    }
}
