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

/// Explains the environment, or the parts of it whose subject has `what` in it.
pub async fn run(context: &Context, what: Option<&str>) -> Result<(), Failure> {
    let env = context.environment()?;
    let mut explanation = context.read(routes::EXPLAIN, &env.names()).await?;
    if let Some(what) = what {
        let deploy = explanation.lines.iter().find(|line| is_about_deploy(line)).cloned();
        explanation.lines.retain(|line| line.subject.contains(what));
        let process = selected_process(&explanation.placement, what);
        explanation.placement.retain(|row| Some(&row.process) == process.as_ref());

        if explanation.lines.is_empty() {
            explanation.lines = states(context, &env, what).await?;

            // After a failed deploy the old instances look well, and only the deploy explains the verdict.
            if context.form.is_text() && !explanation.lines.iter().any(is_about_deploy) {
                explanation.lines.extend(deploy);
            }
        }
    }

    if !context.form.is_text() {
        output::json(&explanation);
        return Ok(());
    }

    output::line(&explanation.summary);
    // What the user has asked for by name is shown, even if it is only a passing wait.
    if what.is_some() || output::is_verbose() {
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
    reason_lines(line).iter().for_each(|text| output::line(&context.advice(text)));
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

/// Describes the processes, routes and instances that match `what`. It is used if the verdict does not mention them.
async fn states(
    context: &Context,
    env: &EnvironmentName,
    what: &str,
) -> Result<Vec<ExplanationLine>, Failure> {
    let status = context.read(routes::ENV, &env.names()).await?;
    let instances = context.rows(routes::INSTANCES, &env.names()).await?;
    let resources = resources(&status, &instances);

    // An exact name or id takes precedence over a part of one.
    let mut lines = resources.clone();
    lines.retain(|line| line.subject == what || short_id(&line.subject) == what);
    if lines.is_empty() {
        lines = resources.iter().filter(|line| line.subject.contains(what)).cloned().collect();
    }

    // After a failed first deploy no process is declared, and that deploy is the reason.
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
    let message = format!("{env} has no process, instance or route {what:?}; {available}");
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
            why: why.unwrap_or_default(),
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
