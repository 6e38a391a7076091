//! `explain`

use super::ps_top;
use crate::{
    context::{Context, EnvironmentName},
    failure::Failure,
    output,
};
use holdfast_api::{Code, EnvStatus, ExplanationLine, InstanceRow, PlacementRow, Problem, RouteRow, routes};
use holdfast_types::{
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
        let is_selected = |row: &&PlacementRow| {
            row.process.as_str().contains(what)
                || row.instances.iter().any(|id| id.to_string().contains(what) || id.short() == what)
        };
        // An exact name of a process is not looked for in ids.
        let exact = explanation.placement.iter().find(|row| row.process.as_str() == what);
        let selected =
            exact.or_else(|| explanation.placement.iter().find(is_selected)).map(|row| row.process.clone());
        explanation.placement.retain(|row| Some(&row.process) == selected.as_ref());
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
    let indent = |index: usize| if index == 0 { "  " } else { "    " };
    parts.iter().enumerate().map(|(index, part)| format!("{}{part}", indent(index))).collect()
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

/// The state of what the verdict does not mention.
async fn states(
    context: &Context,
    env: &EnvironmentName,
    what: &str,
) -> Result<Vec<ExplanationLine>, Failure> {
    let status = context.read(routes::ENV, &env.names()).await?;
    let instances = context.rows(routes::INSTANCES, &env.names()).await?;
    let resources = resources(&status, &instances);
    let mut lines: Vec<ExplanationLine> =
        resources.iter().filter(|it| it.subject == what || short_id(&it.subject) == what).cloned().collect();
    if lines.is_empty() {
        lines = resources.iter().filter(|it| it.subject.contains(what)).cloned().collect();
    }
    // After a failed first deploy no process is declared, and that deploy is the reason.
    if lines.is_empty() && status.processes.is_empty() {
        let all = status.verdict.lines.iter();
        lines = all.filter(|line| is_about_deploy(line)).cloned().collect();
    }
    if lines.is_empty() {
        let known: Vec<String> = resources.iter().map(|it| output::id(&it.subject)).collect();
        let there = if known.is_empty() {
            "the environment is empty".to_owned()
        } else {
            format!("available: {}", known.join(", "))
        };
        let problem = Problem::new(
            Code::NotFound,
            format!("{env} has no process, instance or route {what:?}; {there}"),
        );
        return Err(problem.with_hint("holdfast explain").into());
    }
    Ok(lines)
}

/// The processes, routes and instances of an environment with their state.
fn resources(status: &EnvStatus, instances: &[InstanceRow]) -> Vec<ExplanationLine> {
    let resource = |subject: String, desired: String, actual: String| ExplanationLine {
        subject,
        desired,
        actual,
        ..ExplanationLine::default()
    };
    let processes = status.processes.iter().map(|row| {
        let actual = format!("{} of {} ready", row.ready, row.desired);
        resource(row.process.to_string(), format!("{} wanted", row.desired), actual)
    });
    let routes = status.routes.iter().map(|row| {
        let actual = format!("{} with {} backends", row.state, row.backends.len());
        resource(route_label(row), format!("to {}", row.target()), actual)
    });
    let instances = instances.iter().filter(|row| ps_top::is_present(row)).map(|row| {
        let actual = format!("{} on {}", row.state, row.node);
        let detail = row.detail.as_deref().unwrap_or_default();
        let why = row.reason.map_or_else(String::new, |reason| format!("it {}", reason.predicate(detail)));
        ExplanationLine { why, ..resource(row.id.to_string(), format!("one of {}", row.process), actual) }
    });
    processes.chain(routes).chain(instances).collect()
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
